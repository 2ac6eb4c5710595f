//! Tests a store over runs against a naive map.

mod slices;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::state::live_runs::LiveRuns;
use crate::state::sst::{Compaction, CompactionScope, MemoryRuns, RunError, RunId, RunSource};

#[derive(Clone, Debug, Default, PartialEq)]
struct Text {
    /// Empty if the cell is.
    text: Vec<u8>,
    deadline: Option<i64>,
    expiry: Option<i64>,
}

impl Cell for Text {
    type Context = ();

    fn timers(&self) -> Option<Timers> {
        let (deadline, expiry) = (self.deadline, self.expiry);
        (!self.text.is_empty()).then_some(Timers { deadline, expiry })
    }

    fn bytes(&self) -> usize {
        self.text.len()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.text);
        put_time(out, self.deadline);
        put_time(out, self.expiry);
    }

    fn decode(_: &(), reader: &mut Reader<'_>) -> Result<Text, CodecError> {
        Ok(Text {
            text: reader.bytes()?.to_vec(),
            deadline: read_time(reader)?,
            expiry: read_time(reader)?,
        })
    }
}

impl Store<Text> {
    fn expire(&mut self, time: i64, mut change: impl FnMut(&[u8], &mut Text)) {
        while !self.expire_some(time, &mut change) {}
    }
}

/// Counts reads and hints.
#[derive(Debug)]
struct Source {
    runs: MemoryRuns,
    read: Mutex<Vec<(RunId, u32, Range<usize>)>>,
    hinted: Mutex<Vec<(RunId, u32, Range<usize>)>>,
}

impl RunSource for Source {
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String> {
        self.read.lock().unwrap().push((run, chunk, range.clone()));
        self.runs.read(run, chunk, range)
    }

    fn wants_read_ahead(&self) -> bool {
        true
    }

    fn read_ahead(&self, run: RunId, chunk: u32, range: Range<usize>) {
        self.hinted.lock().unwrap().push((run, chunk, range));
    }

    fn chunk_bytes(&self) -> usize {
        self.runs.chunk_bytes()
    }
}

struct Rig {
    store: Store<Text>,
    runs: LiveRuns,
    source: Arc<Source>,
    compactions: Vec<Compaction>,
    restarts: u128,
}

impl Rig {
    fn new(chunk_bytes: usize) -> Rig {
        let source = Arc::new(Source {
            runs: MemoryRuns::new(chunk_bytes),
            read: Mutex::default(),
            hinted: Mutex::default(),
        });
        let (mut store, runs) = (slices::store(), LiveRuns::new(source.clone(), 0));
        store.attach(&(), &runs.backing.child(0));
        Rig {
            store,
            runs,
            source,
            compactions: Vec::new(),
            restarts: 0,
        }
    }

    fn put(&mut self, key: u32, expiry: Option<i64>) {
        self.store.update(&key.to_be_bytes(), |cell| {
            (cell.text, cell.expiry) = (key.to_string().into(), expiry)
        });
    }

    fn flush(&mut self, bytes_max: usize) -> bool {
        (self.runs).flush(&mut |visit| self.store.caches(visit), bytes_max)
    }

    fn commit(&mut self) {
        while let Some(chunk) = self.runs.chunks.pop_front() {
            self.source.runs.add(&chunk);
            if chunk.is_last {
                self.runs.commit(chunk.run);
            }
        }
    }

    fn begin_compaction(&mut self, scope: CompactionScope) {
        let compaction = (self.runs).begin_compaction(&mut |visit| self.store.caches(visit), scope);
        self.compactions.extend(compaction);
    }

    fn finish_compaction(&mut self, at: usize) {
        let mut compaction = self.compactions.remove(at);
        while let Some(chunk) = compaction.next_chunk().unwrap() {
            self.source.runs.add(&chunk);
        }
        (self.runs).finish_compaction(&mut |visit| self.store.caches(visit), compaction);
    }

    fn reopen(&mut self) {
        while self.flush(usize::MAX) {}
        self.commit();
        let manifest = self.runs.manifest(&mut |visit| self.store.caches(visit));
        let listed = self.runs.infos();
        (self.source.runs).retain(|id| listed.iter().any(|run| run.id == id));
        self.restarts += 1;
        let (runs, heads) = LiveRuns::open(&manifest, self.source.clone(), self.restarts).unwrap();
        (self.store, self.runs, self.compactions) = (slices::store(), runs, Vec::new());
        self.store.attach(&(), &self.runs.backing.child(0));
        let restored = (self.runs).restore_stores(&mut |visit| self.store.caches(visit), heads);
        restored.unwrap();
    }

    fn reads(&self) -> usize {
        std::mem::take(&mut *self.source.read.lock().unwrap()).len()
    }
}

#[derive(Clone, Debug)]
enum Action {
    Set(u8, Text),
    Get(u8),
    Fire(Option<i64>),
    Expire(i64),
    DueKeys(i64),
    Scan,
    Flush(usize),
    Commit,
    Evict(usize),
    BeginCompaction(CompactionScope),
    FinishCompaction(usize),
    Reopen,
}

fn action() -> impl Strategy<Value = Action> {
    let time = || prop::option::of(prop_oneof![9 => -3..4i64, 1 => Just(i64::MIN)]);
    let length = prop_oneof![3 => Just(0), 8 => 1..9usize, 1 => Just(700)];
    let cell =
        (length, any::<u8>(), time(), time()).prop_map(|(length, byte, deadline, expiry)| {
            let text = vec![byte; length];
            Text {
                text,
                deadline,
                expiry,
            }
        });
    prop_oneof![
        30 => (0..24u8, cell).prop_map(|(key, cell)| Action::Set(key, cell)),
        5 => (0..24u8).prop_map(Action::Get),
        4 => time().prop_map(Action::Fire),
        2 => (-4..3i64).prop_map(Action::Expire),
        1 => (-4..3i64).prop_map(Action::DueKeys),
        1 => Just(Action::Scan),
        10 => prop_oneof![Just(usize::MAX), 1..99usize].prop_map(Action::Flush),
        6 => Just(Action::Commit),
        6 => prop_oneof![Just(0), 0..2000usize].prop_map(Action::Evict),
        5 => Just(Action::BeginCompaction(CompactionScope::Due)),
        2 => (0..2_000u64).prop_map(|it| Action::BeginCompaction(CompactionScope::DueWithin(it))),
        1 => Just(Action::BeginCompaction(CompactionScope::All)),
        3 => (0..2usize).prop_map(Action::FinishCompaction),
        1 => Just(Action::Reopen),
    ]
}

/// The cells, each with the number of the action that has added its key.
#[derive(Default)]
struct Model(BTreeMap<u8, (usize, Text)>);

impl Model {
    fn due(&self, kind: TimerKind, until: i64) -> Vec<(i64, usize, u8)> {
        let timers = self.0.iter().filter_map(|(key, (serial, cell))| {
            let time = kind.of(cell.timers()?).filter(|time| *time <= until)?;
            Some((time, *serial, *key))
        });
        let mut timers = Vec::from_iter(timers);
        timers.sort();
        timers
    }

    fn keys(&self, kind: TimerKind, until: i64) -> Vec<u8> {
        self.due(kind, until).iter().map(|it| it.2).collect()
    }
}

fn act(rig: &mut Rig, model: &mut Model, number: usize, action: Action) {
    let store = &mut rig.store;
    match action {
        Action::Set(key, cell) => {
            let old = store.update(&[key], |it| std::mem::replace(it, cell.clone()));
            let (serial, expected) = model.0.remove(&key).unwrap_or((number, Text::default()));
            assert_eq!(old, expected);
            if !cell.text.is_empty() {
                model.0.insert(key, (serial, cell));
            }
        }
        Action::Get(key) => {
            let expected = [key, key + 1, key].map(|key| model.0.get(&key).map(|it| &it.1));
            assert_eq!(store.get_all(&[&[key], &[key + 1], &[key]]), expected);
        }
        Action::Fire(next) => {
            let fired = store.fire(|key, cell| {
                cell.deadline = next;
                key[0]
            });
            let expected = model.keys(TimerKind::Deadline, i64::MAX);
            assert_eq!(fired.as_ref(), expected.first());
            if let Some((_, cell)) = fired.and_then(|key| model.0.get_mut(&key)) {
                cell.deadline = next;
            }
        }
        Action::Expire(time) => {
            let mut expired = Vec::new();
            store.expire(time, |key, cell| {
                expired.push(key[0]);
                cell.text.clear();
            });
            assert_eq!(expired, model.keys(TimerKind::Expiry, time));
            model.0.retain(|key, _| !expired.contains(key));
        }
        Action::DueKeys(time) => {
            let due = Vec::from_iter(store.due_keys(time).map(|(key, _)| key[0]));
            assert_eq!(due, model.keys(TimerKind::Deadline, time));
        }
        Action::Scan => {
            let mut all = BTreeMap::new();
            store.for_each(|key, cell| assert_eq!(all.insert(key[0], cell.clone()), None));
            assert!(all.iter().eq(model.0.iter().map(|(key, it)| (key, &it.1))));
        }
        Action::Flush(bytes_max) => _ = rig.flush(bytes_max),
        Action::Commit => rig.commit(),
        Action::Evict(bytes_max) => store.evict(bytes_max),
        Action::BeginCompaction(scope) => rig.begin_compaction(scope),
        Action::FinishCompaction(at) if at < rig.compactions.len() => rig.finish_compaction(at),
        Action::FinishCompaction(_) => {}
        Action::Reopen => rig.reopen(),
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_store_over_runs_behaves_like_a_map_with_timers(
        actions in prop::collection::vec(action(), 0..300),
        chunk_bytes in prop_oneof![Just(24), Just(300), Just(1 << 18)],
        copies_values: bool,
    ) {
        let (mut rig, mut model) = (Rig::new(chunk_bytes), Model::default());
        let last = [Action::Reopen, Action::Scan, Action::Expire(9)];
        for (number, action) in actions.into_iter().chain(last).enumerate() {
            rig.store.copies_values = copies_values;
            act(&mut rig, &mut model, number, action);
            // A later run may have a key that this finds to be absent.
            rig.store.prefetch(&[&[(number % 24) as u8], &[(number * 7 % 24) as u8]]);
            let (store, usage) = (&rig.store, rig.store.usage());
            let firsts = TimerKind::BOTH.map(|it| Some(model.due(it, i64::MAX).first()?.0));
            prop_assert_eq!([store.deadline(), store.expiry()], firsts);
            let sizes = model.0.values().map(|it| Store::<Text>::KEY_BYTES + 1 + it.1.bytes());
            prop_assert_eq!((usage.cells, usage.logical_bytes), (model.0.len(), sizes.sum()));
            let hot = store.hot.ids().map(|id| store.hot.slot(id).bytes());
            prop_assert_eq!(usage.hot_bytes, hot.sum::<usize>());
            prop_assert_eq!(usage.changed_cells == 0, usage.changed_bytes == 0);
            prop_assert_eq!(rig.runs.backing.error(), None);
        }
    }
}

#[test]
fn a_restart_reads_only_the_first_timer_and_absent_keys_read_no_blocks() {
    let mut rig = Rig::new(16 << 10);
    (0..10_000).for_each(|key| rig.put(key, Some(key.into())));
    rig.store.expire(999, |_, cell| cell.text.clear());
    rig.reopen();
    // An index and a block, of timers and of cells. Each may span two chunks.
    assert!((4..=8).contains(&rig.reads()));
    let size = rig.store.size();
    assert_eq!((rig.store.expiry(), size.groups), (Some(1_000), 9_000));
    assert!((10_000..20_000u32).all(|key| rig.store.get(&key.to_be_bytes()).is_none()));
    let reads = rig.reads();
    assert!(reads < 100, "{reads} reads");
}

#[test]
fn the_blocks_of_prefetched_keys_are_hinted_at_before_they_are_read() {
    let mut rig = Rig::new(16 << 10);
    (0..500).for_each(|key| rig.put(key, None));
    rig.reopen();
    let keys = [7u32, 77, 177].map(u32::to_be_bytes);
    let keys = keys.each_ref().map(|key| &key[..]);
    rig.store.read_ahead(&keys);
    rig.reads();
    assert!(keys.iter().all(|key| rig.store.get(key).is_some()));
    let read = rig.source.read.lock().unwrap();
    assert!(read.len() >= 3 && *read == *rig.source.hinted.lock().unwrap());
}

#[test]
fn most_cells_that_expire_are_hinted_at() {
    let mut rig = Rig::new(16 << 10);
    (0..500).for_each(|key| rig.put(key, Some(key.into())));
    rig.reopen();
    rig.store.expire(500, |_, cell| cell.text.clear());
    assert!(rig.source.hinted.lock().unwrap().len() >= 450);
}

#[test]
fn nothing_holds_the_memory_of_a_committed_run() {
    let mut rig = Rig::new(1 << 18);
    rig.put(1, Some(5));
    rig.flush(usize::MAX);
    let chunk = rig.runs.chunks.pop_front().unwrap();
    rig.runs.commit(chunk.run);
    assert!(chunk.bytes.is_unique());
}

#[test]
fn runs_whose_cells_have_all_expired_are_compacted_to_nothing() {
    let mut rig = Rig::new(1 << 10);
    (0..500).for_each(|key| rig.put(key, Some(5)));
    rig.reopen();
    rig.store.expire(5, |_, cell| cell.text.clear());
    rig.reopen();
    rig.begin_compaction(CompactionScope::Due);
    rig.finish_compaction(0);
    assert_eq!((rig.runs.infos(), rig.runs.index_bytes), (Vec::new(), 0));
}

#[test]
fn any_damaged_byte_poisons_the_store_and_gives_no_wrong_cell() {
    let mut rig = Rig::new(100);
    (0..8).for_each(|key| rig.put(key, Some(key.into())));
    rig.flush(usize::MAX);
    let chunks = Vec::from(rig.runs.chunks.clone());
    rig.commit();
    let manifest = rig.runs.manifest(&mut |visit| rig.store.caches(visit));
    let places = chunks
        .iter()
        .flat_map(|it| (0..it.bytes.len()).map(move |at| (it, at)));
    for (chunk, at) in places {
        let (mut damaged, mut bytes) = (chunk.clone(), chunk.bytes.to_vec());
        bytes[at] ^= 1 << (at % 8);
        damaged.bytes = bytes.into();
        rig.source.runs.add(&damaged);
        let (mut runs, heads) = LiveRuns::open(&manifest, rig.source.clone(), 1).unwrap();
        let mut store = Store::<Text>::default();
        store.attach(&(), &runs.backing.child(0));
        let restored = runs.restore_stores(&mut |visit| store.caches(visit), heads);
        restored.unwrap();
        let mut compaction = runs
            .begin_compaction(&mut |_| {}, CompactionScope::All)
            .unwrap();
        let failed =
            std::iter::from_fn(|| compaction.next_chunk().transpose()).find(Result::is_err);
        assert!(matches!(failed, Some(Err(RunError::Damaged { .. }))));
        store.expire(9, |key, cell| {
            assert_eq!(
                std::mem::take(&mut cell.text),
                key[3].to_string().as_bytes()
            );
        });
        let error = runs.backing.error();
        assert!(matches!(error, Some(RunError::Damaged { .. })), "{at}");
        rig.source.runs.add(chunk);
    }
}

#[test]
fn a_damaged_list_of_runs_causes_no_panic() {
    let mut rig = Rig::new(100);
    (0..8).for_each(|key| rig.put(key, Some(key.into())));
    rig.reopen();
    let manifest = rig.runs.manifest(&mut |visit| rig.store.caches(visit));
    let mut refused = 0;
    for (at, byte) in (0..manifest.len()).flat_map(|at| [0, 1, 0x7f, 0xff].map(|it| (at, it))) {
        let mut damaged = manifest.clone();
        damaged[at] = byte;
        let Ok((mut runs, heads)) = LiveRuns::open(&damaged, rig.source.clone(), 1) else {
            refused += 1;
            continue;
        };
        let mut store = Store::<Text>::default();
        store.attach(&(), &runs.backing.child(0));
        _ = runs.restore_stores(&mut |visit| store.caches(visit), heads);
        store.expire(9, |_, cell| cell.text.clear());
    }
    assert!(refused > 0);
}
