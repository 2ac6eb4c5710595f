//! A combiner and mergers over logs in memory, which can crash at any point, and an engine that
//! takes one record after the other to compare with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::partial::PartialBatch;
use streamgauge_aggregates::watermark::SourceWatermark;
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::value::Value;
use streamgauge_physical_plan::plan::Plan;

use crate::combine::{Combiner, CombinerConfig};
use crate::merge::snapshot::tests::state;
use crate::merge::{DeadLetterRecord, LateRecord, Merger, MergerConfig, Outputs, ResultRecord};
use crate::state::size::{Extent, StateSize};
use crate::tests::text_job::{FUNCTIONS, TextJob, batch, group_bytes, parse, result_text};

/// Results come in small portions.
const CONFIG: MergerConfig = MergerConfig {
    state_bytes_max: 1 << 30,
    decompressed_bytes_max: 1 << 20,
    results_max: 2,
    targets: 1,
};

/// A step of the test.
#[derive(Debug, Clone)]
pub enum Step {
    /// The combiner reads the next batch of a source: of the one that it picks, or of the given
    /// one.
    Read {
        picked: bool,
        source: usize,
    },
    /// The combiner flushes. The bits say which internal partitions' appends succeed. After a
    /// failed one the combiner starts anew.
    Flush {
        appended: u8,
    },
    /// A batch that was sent before reaches its log again, or for the first time.
    Zombie {
        batch: usize,
    },
    /// An internal partition's merger applies what is new in its log.
    Merge {
        internal: usize,
    },
    /// An internal partition's merger begins a snapshot of everything, or of what has changed. It
    /// writes one chunk after each step, and before each batch that it applies.
    Snapshot {
        internal: usize,
        extent: Extent,
    },
    CrashCombiner,
    /// Another broker, which also believes that it runs the job, continues with its combiner where
    /// that had stopped.
    SwitchCombiner,
    CrashMerger {
        internal: usize,
    },
    /// Time passes. Sources that have been read to their end may become idle.
    Wait,
    /// Records arrive in a source: its next batches.
    Arrive {
        source: usize,
        batches: usize,
    },
}

pub fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (any::<bool>(), 0usize..3).prop_map(|(picked, source)| Step::Read { picked, source }),
        4 => Just(Step::Flush { appended: 0xff }),
        1 => any::<u8>().prop_map(|appended| Step::Flush { appended }),
        1 => (0usize..40).prop_map(|batch| Step::Zombie { batch }),
        3 => (0usize..3).prop_map(|internal| Step::Merge { internal }),
        2 => (0usize..3, prop_oneof![Just(Extent::Everything), Just(Extent::Changes)])
            .prop_map(|(internal, extent)| Step::Snapshot { internal, extent }),
        1 => Just(Step::CrashCombiner),
        1 => Just(Step::SwitchCombiner),
        1 => (0usize..3).prop_map(|internal| Step::CrashMerger { internal }),
        2 => Just(Step::Wait),
        2 => (0usize..3, 1usize..5).prop_map(|(source, batches)| Step::Arrive { source, batches }),
    ]
}

/// The records of one source partition, in batches.
pub type SourceLog = Vec<Vec<String>>;

pub fn source_log() -> impl Strategy<Value = SourceLog> {
    // Event time goes forward by 3 ms a record on average. Now and then a record is further out of
    // order than the bound of 8 ms.
    let record = (
        0i64..7,
        prop_oneof![6 => 0i64..8, 1 => 0i64..60],
        0u8..24,
        -3000i64..3000,
    );
    prop::collection::vec(prop::collection::vec(record, 1..6), 0..14).prop_map(|batches| {
        let mut time = -40;
        let text = |(forward, back, kind, amount): (i64, i64, u8, i64)| {
            time += forward;
            match kind {
                0 => "malformed".to_owned(),
                1 => format!("{},-,1", time - back),
                2 => format!("{},a,", time - back),
                _ => format!(
                    "{},{},{}.{:02}",
                    time - back,
                    ["a", "b", "c", "d", "e"][usize::from(kind % 5)],
                    amount / 100,
                    amount.abs() % 100
                ),
            }
        };
        let mut text = text;
        batches
            .into_iter()
            .map(|batch| batch.into_iter().map(&mut text).collect())
            .collect()
    })
}

pub struct World {
    pub job: Arc<Plan>,
    pub sources: Vec<SourceLog>,
    /// How many batches of each source have arrived.
    pub arrived: Vec<usize>,
    pub internals: Vec<InternalPartition>,
    pub combiner: Combiner,
    pub combiner_id: i32,
    /// The combiner of the broker that is inactive at the moment.
    pub other_combiner: Option<Combiner>,
    pub sent: Vec<PartialBatch>,
    pub now_ms: i64,
    /// The event time of the record that ends each source.
    pub end_ms: i64,
    pub refused: bool,
    /// Makes a batch from the texts of its records, given the first one's offset.
    pub batch: fn(i64, &[&str]) -> Bytes,
}

pub struct InternalPartition {
    pub log: Vec<Vec<Bytes>>,
    pub merger: Merger,
    pub applied: usize,
    pub saved: Saved,
    /// The snapshot that is being written.
    pub saving: Option<Saved>,
    pub results: Vec<ResultRecord>,
    pub late: Vec<LateRecord>,
    pub dead_letters: Vec<DeadLetterRecord>,
}

/// A snapshot of everything and those with changes after it.
#[derive(Clone, Default)]
pub struct Saved {
    /// The number of batches that the state has.
    pub applied: usize,
    pub snapshots: Vec<Vec<Bytes>>,
}

impl InternalPartition {
    pub fn new(job: &Arc<Plan>, index: usize, sources: usize) -> InternalPartition {
        InternalPartition {
            log: Vec::new(),
            merger: Merger::new(job.clone(), index as i32, sources as i32, CONFIG),
            applied: 0,
            saved: Saved::default(),
            saving: None,
            results: Vec::new(),
            late: Vec::new(),
            dead_letters: Vec::new(),
        }
    }

    /// True if a batch was refused.
    pub fn merge(&mut self) -> bool {
        let mut refused = false;
        while self.applied < self.log.len() {
            self.save_some();
            let values = &self.log[self.applied];
            let base: usize = self.log[..self.applied].iter().map(Vec::len).sum();
            let slices: Vec<&[u8]> = values.iter().map(|value| &value[..]).collect();
            let outputs = self
                .merger
                .apply(base as i64, (base + slices.len()) as i64, &slices)
                .unwrap();
            self.applied += 1;
            refused |= outputs.refused.is_some();
            self.append(outputs);
            while !self.merger.is_done() {
                let more = self.merger.go_on().unwrap();
                self.append(more);
            }
        }
        refused
    }

    /// Appends the outputs that the output topics do not have yet. Those that are there already
    /// must be equal.
    pub fn append(&mut self, outputs: Outputs) {
        fn each<T: PartialEq + std::fmt::Debug>(
            topic: &mut Vec<T>,
            outputs: Vec<T>,
            sequence: impl Fn(&T) -> u64,
        ) {
            for output in outputs {
                match topic.get(sequence(&output) as usize) {
                    Some(there) => assert_eq!(there, &output, "a replay gives another output"),
                    None => {
                        assert_eq!(sequence(&output), topic.len() as u64, "a gap");
                        topic.push(output);
                    }
                }
            }
        }
        each(&mut self.results, outputs.results, |result| result.sequence);
        each(&mut self.late, outputs.late, |late| late.sequence);
        each(&mut self.dead_letters, outputs.dead_letters, |letter| {
            letter.sequence
        });
    }

    pub fn begin_snapshot(&mut self, extent: Extent) {
        if self.saving.is_some() {
            return;
        }
        let mut saved = self.saved.clone();
        let extent = match saved.snapshots.is_empty() {
            true => Extent::Everything,
            false => extent,
        };
        if extent == Extent::Everything {
            saved.snapshots.clear();
        }
        saved.snapshots.push(Vec::new());
        saved.applied = self.applied;
        self.merger.begin_snapshot(extent);
        self.saving = Some(saved);
    }

    pub fn save_some(&mut self) {
        let Some(saved) = &mut self.saving else {
            return;
        };
        let chunk = self.merger.next_chunk().unwrap();
        saved.snapshots.last_mut().unwrap().push(chunk.bytes);
        if chunk.is_last {
            self.saved = self.saving.take().unwrap();
        }
    }

    /// Restores the merger from its complete snapshots. Its state must be that of a merger that has
    /// applied the same batches.
    pub fn crash(&mut self, job: &Arc<Plan>, index: usize, sources: usize) {
        self.saving = None;
        let new = || {
            let config = CONFIG;
            Merger::new(job.clone(), index as i32, sources as i32, config)
        };
        self.applied = self.saved.applied;
        self.merger = new();
        if self.saved.snapshots.is_empty() {
            return;
        }
        let restore = || {
            let snapshots = self.saved.snapshots.clone();
            let config = CONFIG;
            Merger::restore(job.clone(), index as i32, config, snapshots).unwrap()
        };
        let mut replayed = new();
        let mut base = 0;
        for values in &self.log[..self.applied] {
            let slices: Vec<&[u8]> = values.iter().map(|value| &value[..]).collect();
            let end = base + slices.len() as i64;
            replayed.apply(base, end, &slices).unwrap();
            while !replayed.is_done() {
                replayed.go_on().unwrap();
            }
            base = end;
        }
        assert_eq!(state(&mut restore()), state(&mut replayed));
        self.merger = restore();
    }
}

impl World {
    pub fn over(
        job: impl Into<Arc<Plan>>,
        sources: Vec<SourceLog>,
        internals: usize,
        batch: fn(i64, &[&str]) -> Bytes,
    ) -> World {
        let mut job: Arc<Plan> = job.into();
        Arc::make_mut(&mut job).clock_lead_ms = i64::MAX;
        let combiner = Combiner::new(
            job.clone(),
            CombinerConfig::new(internals as i32, sources.len() as i32),
        );
        let internals = (0..internals)
            .map(|index| InternalPartition::new(&job, index, sources.len()))
            .collect();
        let mut world = World {
            job,
            arrived: sources.iter().map(Vec::len).collect(),
            sources,
            internals,
            combiner,
            combiner_id: 0,
            other_combiner: None,
            sent: Vec::new(),
            now_ms: 0,
            end_ms: 1_000_000,
            refused: false,
            batch,
        };
        world.start_combiner();
        world
    }

    pub fn start_combiner(&mut self) {
        self.combiner = self.new_combiner();
        self.refused = false;
    }

    /// Makes a combiner that knows what the mergers have.
    pub fn new_combiner(&mut self) -> Combiner {
        let config = CombinerConfig {
            combiner_id: self.combiner_id,
            ..CombinerConfig::new(self.internals.len() as i32, self.sources.len() as i32)
        };
        let mut combiner = Combiner::new(self.job.clone(), config);
        combiner.omit_unchanged_ranges();
        for (index, internal) in self.internals.iter_mut().enumerate() {
            internal.merge();
            let merger = &internal.merger;
            combiner
                .set_internal_state(
                    index as i32,
                    merger.offset_ranges(),
                    merger.watermark(),
                    merger.open_panes(),
                )
                .unwrap();
        }
        for source in 0..self.sources.len() {
            combiner.assign_source(source as i32, 1, 0, self.now_ms);
        }
        combiner
    }

    /// The batch that contains the offset, or the next one after it.
    pub fn batch_at(&self, source: usize, offset: i64) -> Option<Bytes> {
        let mut base = 0;
        for values in self.sources[source].iter().take(self.arrived[source]) {
            let end = base + values.len() as i64;
            if end > offset {
                let values: Vec<&str> = values.iter().map(String::as_str).collect();
                return Some((self.batch)(base, &values));
            }
            base = end;
        }
        None
    }

    pub fn unread(&self) -> Vec<i32> {
        let sources = 0..self.sources.len() as i32;
        sources
            .filter(|source| {
                self.batch_at(
                    *source as usize,
                    self.combiner.next_offset(*source).unwrap(),
                )
                .is_some()
            })
            .collect()
    }

    pub fn step(&mut self, step: &Step) {
        self.now_ms += 10;
        let internals = self.internals.len();
        match *step {
            Step::Read { picked, source } => {
                let unread = self.unread();
                let given = unread.get(source % unread.len().max(1)).copied();
                let Some(source) = (if picked {
                    self.combiner.pick(&unread)
                } else {
                    given
                }) else {
                    return;
                };
                let bytes = self
                    .batch_at(source as usize, self.combiner.next_offset(source).unwrap())
                    .unwrap();
                assert!(
                    self.combiner
                        .add_batch(source, &bytes, self.now_ms)
                        .unwrap()
                        .complete
                );
            }
            Step::Flush { appended } => {
                let mut lost = false;
                for batch in self.combiner.flush(self.now_ms) {
                    if appended & (1 << batch.internal_partition) != 0 {
                        self.internals[batch.internal_partition as usize]
                            .log
                            .push(batch.records.clone());
                    } else {
                        lost = true;
                    }
                    self.sent.push(batch);
                }
                if lost {
                    self.start_combiner();
                }
            }
            Step::Zombie { batch } => {
                if let Some(batch) = self.sent.get(batch) {
                    self.internals[batch.internal_partition as usize]
                        .log
                        .push(batch.records.clone());
                }
            }
            Step::Merge { internal } => {
                self.refused |= self.internals[internal % internals].merge()
            }
            Step::Snapshot { internal, extent } => {
                self.internals[internal % internals].begin_snapshot(extent);
            }
            Step::CrashCombiner => self.start_combiner(),
            Step::SwitchCombiner => {
                self.combiner_id = 1 - self.combiner_id;
                let other = self.other_combiner.take();
                let other = other.unwrap_or_else(|| self.new_combiner());
                self.other_combiner = Some(std::mem::replace(&mut self.combiner, other));
            }
            Step::CrashMerger { internal } => {
                let index = internal % internals;
                self.internals[index].crash(&self.job, index, self.sources.len());
            }
            Step::Arrive { source, batches } => {
                let source = source % self.sources.len();
                let arrived = self.arrived[source] + batches;
                self.arrived[source] = arrived.min(self.sources[source].len());
            }
            Step::Wait => {
                self.now_ms += 600;
                let unread = self.unread();
                for source in
                    (0..self.sources.len() as i32).filter(|source| !unread.contains(source))
                {
                    self.combiner.caught_up(source, self.now_ms).unwrap();
                }
            }
        }
        self.internals
            .iter_mut()
            .for_each(InternalPartition::save_some);
        if self.refused {
            self.start_combiner();
        }
    }

    /// Tells the combiner which sources have unread records, as the runtime does before each read.
    pub fn look(&mut self) {
        let unread = self.unread();
        for source in &unread {
            self.combiner.has_unread(*source).unwrap();
        }
        for source in (0..self.sources.len() as i32).filter(|source| !unread.contains(source)) {
            self.combiner.caught_up(source, self.now_ms).unwrap();
        }
    }

    /// A producer's records arrive as one batch for each of their sources, the last source first.
    /// `steps` follow each batch, except waits and the batches of a deposed combiner. The outdated
    /// offset ranges of these may call a source idle, which makes its records late but loses none.
    pub fn burst(&mut self, records: &[(usize, String)], steps: &[Step]) {
        let mut sources = Vec::new();
        for (source, _) in records.iter().rev() {
            if !sources.contains(source) {
                sources.push(*source);
            }
        }
        for source in sources {
            let own = records.iter().filter(|(to, _)| *to == source);
            self.sources[source].push(own.map(|(_, text)| text.clone()).collect());
            self.arrived[source] += 1;
            for step in steps {
                if matches!(
                    step,
                    Step::Wait | Step::SwitchCombiner | Step::Zombie { .. }
                ) {
                    continue;
                }
                self.look();
                self.step(step);
            }
        }
    }

    /// Ends every source with a record that closes all windows, and runs everything to its end:
    /// until all mergers have this watermark.
    pub fn finish_with(&mut self, last: &str, watermark: i64) {
        for source in &mut self.sources {
            source.push(vec![last.to_owned()]);
        }
        self.arrived = self.sources.iter().map(Vec::len).collect();
        self.now_ms = self.now_ms.max(2_000_000);
        for _ in 0..1000 {
            while !self.unread().is_empty() {
                self.step(&Step::Read {
                    picked: true,
                    source: 0,
                });
            }
            self.now_ms += 5000;
            self.step(&Step::Flush { appended: 0xff });
            for internal in 0..self.internals.len() {
                self.step(&Step::Merge { internal });
            }
            if self.unread().is_empty()
                && self
                    .internals
                    .iter()
                    .all(|internal| internal.merger.watermark() == watermark)
            {
                return;
            }
        }
        panic!("the pipeline does not come to its end");
    }
}

impl World {
    pub fn new(job: TextJob, sources: Vec<SourceLog>, internals: usize) -> World {
        World::over(job.plan(), sources, internals, batch)
    }

    /// Ends every source with a record that closes all windows, and runs everything to its end.
    pub fn finish(&mut self) {
        let last = format!("{},-,", self.end_ms);
        self.finish_with(&last, self.end_ms - 1 - self.job.max_out_of_orderness_ms);
    }

    /// Every record with its source and offset.
    pub fn records(&self) -> impl Iterator<Item = ((i32, i64), &str)> {
        self.sources
            .iter()
            .enumerate()
            .flat_map(|(source, batches)| {
                batches
                    .iter()
                    .flatten()
                    .enumerate()
                    .map(move |(offset, text)| ((source as i32, offset as i64), text.as_str()))
            })
    }

    pub fn late(&self) -> BTreeSet<(i32, i64)> {
        let late = self.internals.iter().flat_map(|internal| &internal.late);
        let mut seen = BTreeSet::new();
        for late in late {
            assert!(
                seen.insert((late.record.source_partition, late.record.offset)),
                "{late:?} twice"
            );
            assert!(late.window.is_closed_at(self.job.late_at(late.watermark)));
        }
        seen
    }

    /// The dead letters with their reasons. No record may be there twice.
    pub fn dead(&self) -> BTreeMap<(i32, i64), &str> {
        let letters = self
            .internals
            .iter()
            .flat_map(|internal| &internal.dead_letters);
        let mut dead = BTreeMap::new();
        for DeadLetterRecord { letter, .. } in letters {
            let place = (letter.record.source_partition, letter.record.offset);
            let before = dead.insert(place, letter.reason.as_str());
            assert_eq!(before, None, "{letter:?} twice");
        }
        dead
    }

    /// The last result of each key: its revision, and its text without that. Revisions must be
    /// numbered without gaps.
    pub fn last_results(&self) -> BTreeMap<Bytes, (usize, String)> {
        let mut last: BTreeMap<Bytes, (usize, String)> = BTreeMap::new();
        for result in self.internals.iter().flat_map(|internal| &internal.results) {
            let value = result.value.clone().expect("nothing is taken back");
            let text = result_text(&value);
            let (text, revision) = match text.split_once(" revision ") {
                Some((text, revision)) => (text, revision.parse().unwrap()),
                None => (&*text, 0),
            };
            let text = text.to_owned();
            let before = last.insert(result.key.clone().unwrap(), (revision, text));
            let expected = before.as_ref().map_or(0, |(revision, _)| revision + 1);
            assert_eq!(revision, expected, "{result:?} after {before:?}");
        }
        last
    }

    /// The last result of each key without its revision. Results that were taken back are left out.
    pub fn final_results(&self) -> BTreeMap<Bytes, String> {
        let mut last = BTreeMap::new();
        for result in self.internals.iter().flat_map(|internal| &internal.results) {
            let before = match &result.value {
                None => last.remove(result.key.as_ref().unwrap()),
                Some(value) => {
                    let text = result_text(value);
                    let text = text.split(" revision ").next().unwrap();
                    last.insert(result.key.clone().unwrap(), text.to_owned())
                }
            };
            assert!(
                before.is_some() || result.value.is_some(),
                "{result:?} takes nothing back"
            );
        }
        last
    }

    /// Takes the records of the only source one after the other, each into all of its windows that
    /// are not over yet. Returns the results by key, and the late records.
    pub fn results_one_by_one(&self) -> (BTreeMap<Bytes, String>, BTreeSet<(i32, i64)>) {
        let mut watermark = SourceWatermark::NEW;
        let mut late = BTreeSet::new();
        let mut groups: BTreeMap<(Window, &str), Vec<Accumulator>> = BTreeMap::new();
        for (place, text) in self.records() {
            let Some((time, group, amount)) = parse(Some(text.as_bytes())) else {
                continue;
            };
            let late_at = self.job.late_at(watermark.watermark);
            watermark.observe(time, self.job.max_out_of_orderness_ms);
            let Some(pane) = self.job.window.pane_at(time).filter(|_| group != "-") else {
                continue;
            };
            let amount = amount.map_or(Value::Null, Value::from_decimal);
            if let WindowAssigner::Session(_) = self.job.window {
                let mut session = pane.span;
                let mut accumulators = Vec::from(FUNCTIONS.map(Accumulator::new));
                accumulators.iter_mut().for_each(|each| each.add(&amount));
                let touching: Vec<_> = groups
                    .keys()
                    .filter(|(other, name)| {
                        let touches =
                            other.start() <= session.end() && session.start() <= other.end();
                        *name == group && touches && !other.is_closed_at(late_at)
                    })
                    .copied()
                    .collect();
                for key in touching {
                    session = session.hull(key.0);
                    let others = groups.remove(&key).unwrap();
                    for (accumulator, other) in accumulators.iter_mut().zip(others) {
                        assert!(accumulator.merge(other));
                    }
                }
                if session.is_closed_at(late_at) {
                    late.insert(place);
                } else {
                    groups.insert((session, group), accumulators);
                }
                continue;
            }
            let mut window = Some(pane.first);
            let mut counts = false;
            while let Some(open) = window {
                if !open.is_closed_at(late_at) {
                    counts = true;
                    let accumulators = groups.entry((open, group));
                    let accumulators =
                        accumulators.or_insert_with(|| FUNCTIONS.map(Accumulator::new).into());
                    accumulators.iter_mut().for_each(|each| each.add(&amount));
                }
                window = self.job.window.first_ending_after(&pane, open.end());
            }
            if !counts {
                late.insert(place);
            }
        }
        let results = groups
            .into_iter()
            .map(|((window, group), accumulators)| self.result(group, window, &accumulators));
        (results.collect(), late)
    }

    /// The key and the text of a result.
    fn result(&self, group: &str, window: Window, accumulators: &[Accumulator]) -> (Bytes, String) {
        let group = group_bytes(group);
        let key = self.job.result_key(self.job.group_key(&group), window);
        let value = self.job.result_value(&group, window, 0, accumulators);
        (key.into(), result_text(&value.unwrap()))
    }

    pub fn check_against_recomputation(&self) {
        let late = self.late();
        let dead = self.dead();
        let mut bad = BTreeSet::new();
        let mut expected: BTreeMap<(Window, String), (usize, Vec<Accumulator>)> = BTreeMap::new();
        for (place, text) in self.records() {
            match parse(Some(text.as_bytes())) {
                None => assert!(bad.insert(place)),
                Some((_, "-", _)) => {}
                Some(_) if late.contains(&place) => {}
                Some(_)
                    if dead
                        .get(&place)
                        .is_some_and(|reason| reason.contains("ahead")) =>
                {
                    assert!(self.job.max_ahead_ms < i64::MAX && bad.insert(place));
                }
                Some((time, group, amount)) => {
                    let window = self.job.window.pane_at(time).unwrap().span;
                    let (records, accumulators) = expected
                        .entry((window, group.to_owned()))
                        .or_insert_with(|| (0, FUNCTIONS.map(Accumulator::new).into()));
                    *records += 1;
                    let amount = amount.map_or(Value::Null, Value::from_decimal);
                    accumulators
                        .iter_mut()
                        .for_each(|accumulator| accumulator.add(&amount));
                }
            }
        }
        let mut found = self.last_results();
        for ((window, group), (records, accumulators)) in expected {
            let (key, value) = self.result(&group, window, &accumulators);
            let (revision, last) = found.remove(&key[..]).expect("a result");
            assert_eq!(last, value);
            assert!(revision < records, "{last:?} was reported without need");
        }
        assert_eq!(found, BTreeMap::new());
        assert_eq!(dead.into_keys().collect::<BTreeSet<_>>(), bad);
        for internal in &self.internals {
            assert_eq!(internal.merger.counters().rows_for_closed_windows, 0);
            assert_eq!(internal.merger.state_size(), StateSize::default());
        }
    }
}
