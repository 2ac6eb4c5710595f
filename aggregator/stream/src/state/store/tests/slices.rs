//! Tests expiry by time slices against a store that has all its cells in memory.

use super::*;

/// Each byte of a text is a row that expires at its value.
#[derive(Debug)]
struct ByRow;

impl Lifetime<Text> for ByRow {
    fn end(&self, cell: &Text) -> Option<i64> {
        cell.text.iter().max().map(|it| i64::from(*it))
    }

    fn expire(&self, cell: &mut Text, time: i64) {
        cell.text.retain(|row| i64::from(*row) > time);
        cell.expiry = cell.text.iter().min().map(|it| i64::from(*it));
    }
}

pub fn store() -> Store<Text> {
    Store::with_lifetime(Arc::new(ByRow))
}

impl Store<Text> {
    fn set_rows(&mut self, key: &[u8], rows: &[u8], deadline: Option<i64>) -> Text {
        let (text, expiry) = (rows.to_vec(), rows.iter().min().map(|it| i64::from(*it)));
        self.update(key, |it| {
            std::mem::replace(
                it,
                Text {
                    text,
                    deadline,
                    expiry,
                },
            )
        })
    }

    /// Operators fire the deadlines that are due before they expire anything.
    fn fire_until(&mut self, time: i64) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        while self.deadline().is_some_and(|first| first <= time) {
            keys.extend(self.fire(|key, cell| {
                cell.deadline = None;
                key.to_vec()
            }));
        }
        keys
    }

    fn cells(&self) -> BTreeMap<Vec<u8>, Text> {
        let mut all = BTreeMap::new();
        self.for_each(|key, cell| assert_eq!(all.insert(key.to_vec(), cell.clone()), None));
        all
    }
}

impl Rig {
    fn compact(&mut self, scope: CompactionScope) {
        self.commit();
        self.begin_compaction(scope);
        while !self.compactions.is_empty() {
            self.finish_compaction(0);
        }
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn time_slices_change_neither_cells_nor_deadlines(
        actions in prop::collection::vec((action(), prop::collection::vec(0..16u8, 0..4)), 0..300),
        upgraded_at in 0..80usize,
    ) {
        let (mut rig, mut exact, mut now) = (Rig::new(300), store(), 2u8);
        for (number, (action, rows)) in actions.into_iter().enumerate() {
            if number >= upgraded_at {
                rig.runs.backing.allow_ends();
            }
            match action {
                // Some rows are late, and a cell may end earlier than it did before.
                Action::Set(key, cell) => {
                    let rows = Vec::from_iter(rows.iter().map(|it| now + it - 2));
                    let deadline = cell.deadline.map(|it| it + i64::from(now));
                    let set = |store: &mut Store<Text>| store.set_rows(&[key], &rows, deadline);
                    prop_assert_eq!(set(&mut rig.store), set(&mut exact));
                }
                Action::Get(key) => prop_assert_eq!(rig.store.get(&[key]), exact.get(&[key])),
                Action::Scan => prop_assert_eq!(rig.store.cells(), exact.cells()),
                Action::Fire(_) | Action::Expire(_) | Action::DueKeys(_) => {
                    now = 200.min(now + rows.len() as u8);
                    let time = i64::from(now);
                    prop_assert_eq!(rig.store.fire_until(time), exact.fire_until(time));
                    exact.drop_expired(time);
                    while !rig.store.drop_expired(time) {
                        if number % 2 == 0 {
                            rig.flush(usize::MAX);
                            rig.store.evict(0);
                        }
                    }
                    prop_assert!(rig.store.expiry().is_none_or(|next| next > time));
                }
                other => act(&mut rig, &mut Model::default(), number, other),
            }
            let (store, uncached) = (&rig.store, rig.store.disk.as_ref().unwrap().uncached);
            let cached = store.hot.ids().filter_map(|id| store.hot.slot(id).live());
            prop_assert_eq!(store.cells, cached.count() + uncached);
            prop_assert!(store.cells >= exact.cells && store.bytes >= exact.bytes);
            prop_assert!(uncached > 0 || store.size() == exact.size());
            prop_assert_eq!(store.deadline(), exact.deadline());
            prop_assert_eq!(rig.runs.backing.error(), None);
        }
        rig.reopen();
        prop_assert_eq!(rig.store.cells(), exact.cells());
        while !rig.store.drop_expired(i64::from(now) + 13) {}
        prop_assert_eq!((rig.store.size(), rig.store.expiry()), Default::default());
        rig.reopen();
        rig.compact(CompactionScope::All);
        prop_assert_eq!(rig.runs.infos(), []);
    }
}

#[test]
fn cells_expire_without_a_read_or_a_write_and_their_run_is_dropped_unread() {
    for is_cached in [true, false] {
        let mut rig = Rig::new(1 << 10);
        rig.runs.backing.allow_ends();
        rig.store.drop_expired(0);
        for end in [10, 100] {
            (0..200).for_each(|key| _ = rig.store.set_rows(&[end, key], &[end], None));
            rig.flush(usize::MAX);
        }
        if !is_cached {
            rig.reopen();
        }
        let newer = rig.runs.infos()[1];
        while !rig.store.drop_expired(10) {}
        assert!(!rig.flush(usize::MAX));
        rig.compact(CompactionScope::Due);
        assert_eq!((rig.runs.infos(), rig.reads()), (vec![newer], 0));
        assert_eq!((rig.store.cells, rig.store.expiry()), (200, Some(100)));
    }
}

#[test]
fn a_lifetime_changes_no_stored_byte_until_ends_are_allowed() {
    let [plain, with_lifetime] = [Store::default(), store()].map(|store| {
        let mut rig = Rig {
            store,
            ..Rig::new(1 << 10)
        };
        rig.store.attach(&(), &rig.runs.backing.child(0));
        (1..9).for_each(|key| _ = rig.store.set_rows(&[key], &[key, 9], None));
        rig.store.drop_expired(0);
        rig.flush(usize::MAX);
        let chunks = rig.runs.chunks.clone();
        rig.compact(CompactionScope::All);
        (chunks, rig.runs.manifest(&mut |it| rig.store.caches(it)))
    });
    assert_eq!(plain, with_lifetime);
}

#[test]
fn cells_that_were_flushed_without_a_watermark_expire_one_by_one() {
    let mut rig = Rig::new(1 << 10);
    rig.runs.backing.allow_ends();
    (1..=30).for_each(|key| _ = rig.store.set_rows(&[key], &[key], None));
    rig.reopen();
    while !rig.store.drop_expired(23) {}
    assert_eq!(rig.store.cells, 7);
}
