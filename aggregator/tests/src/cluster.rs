//! The mergers of a job with a layout. They work in random turns, are restored from snapshots, and
//! get the batches of their senders split, repeated, and out of order.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::merge::snapshot::snapshot;
use streamgauge_stream::merge::{Merger, MergerConfig, Outputs};
use streamgauge_stream::state::size::Extent;
use streamgauge_stream::state::sst::MemoryRuns;

use crate::spellings::Random;

pub struct Cluster {
    plan: Arc<Plan>,
    random: Random,
    /// False if no merger is restored, and each batch arrives once.
    has_faults: bool,
    /// Set if the state is on disk, with an empty cache.
    runs: Option<Arc<MemoryRuns>>,
    pub mergers: Vec<Merger>,
    logs: Vec<Vec<Vec<Bytes>>>,
    /// The first times in the batches' offset counts, by partition and offset.
    first_times: BTreeMap<(usize, i64), i64>,
    /// For each partition: the offset up to which it has been applied, also before a restore.
    reached: Vec<i64>,
    /// For each partition: a snapshot of everything, and those of the changes since.
    snapshots: Vec<Vec<Vec<Bytes>>>,
    /// By partition, kind and sequence number.
    written: BTreeMap<(usize, usize, u64), String>,
    /// By key, and by derived partition unless the plan shares those.
    writers: BTreeMap<(Option<Bytes>, usize), usize>,
    pub outputs: Outputs,
}

impl Cluster {
    pub fn new(plan: &Arc<Plan>, seed: u64) -> Cluster {
        Cluster::of(plan, seed, true)
    }

    /// For a run that only gives the expected results.
    pub fn without_faults(plan: &Arc<Plan>) -> Cluster {
        Cluster::of(plan, 0, false)
    }

    fn of(plan: &Arc<Plan>, seed: u64, has_faults: bool) -> Cluster {
        let count = plan.layout().unwrap().partitions() as usize;
        let mut cluster = Cluster {
            plan: Arc::clone(plan),
            random: Random(seed),
            has_faults,
            runs: (seed % 4 == 1).then(|| Arc::new(MemoryRuns::new(200))),
            mergers: Vec::new(),
            logs: vec![Vec::new(); count],
            first_times: BTreeMap::new(),
            reached: vec![0; count],
            snapshots: vec![Vec::new(); count],
            written: BTreeMap::new(),
            writers: BTreeMap::new(),
            outputs: Outputs::default(),
        };
        cluster.mergers = (0..count).map(|at| cluster.restore(at)).collect();
        cluster
    }

    /// See [`Merger::note_first_time`]. The time belongs to the batch that is appended next.
    pub fn note_first_time(&mut self, partition: i32, time_ms: Option<i64>) {
        let at = partition as usize;
        let place = (at, self.logs[at].len() as i64);
        self.first_times.extend(time_ms.map(|it| (place, it)));
    }

    pub fn append(&mut self, partition: i32, records: Vec<Bytes>) {
        self.logs[partition as usize].push(records);
    }

    /// Applies a few batches. With `settles` it applies all, and expects the stages to be drained.
    pub fn work(&mut self, settles: bool) {
        if !settles {
            let turns = self.random.below(3 * self.logs.len() as i64);
            return self.take_turns(turns);
        }
        self.apply_all();
        let first = &self.mergers[0];
        for merger in &self.mergers {
            assert_eq!(merger.source_position(), first.source_position());
            assert_eq!(merger.are_sources_idle(), first.are_sources_idle());
            assert_eq!(merger.exchange_gap(), None);
            assert_eq!(merger.counters().rows_for_closed_windows, 0);
        }
    }

    pub fn apply_all(&mut self) {
        self.take_turns(i64::MAX);
    }

    /// Converts the first stage at the end of its logs. The later ones meet their fences in front
    /// of the exchanges that they have not applied yet.
    pub fn change_plan(&mut self, plan: &Arc<Plan>) {
        self.plan = Arc::clone(plan);
        for at in 0..self.mergers.len() {
            let fence = match (at as i32) < plan.layout().unwrap().sources() {
                true => self.logs[at].len() as i64,
                false => self.reached[at],
            };
            while self.mergers[at].next_offset() < fence {
                self.apply(at);
            }
            self.mergers[at].change_plan(Arc::clone(plan), 0);
            while !self.mergers[at].is_done() {
                let outputs = self.mergers[at].go_on().unwrap();
                self.write(at, outputs);
                self.spill(at);
            }
            self.snapshots[at].clear();
            self.save(at);
        }
    }

    fn take_turns(&mut self, turns: i64) {
        for _ in 0..turns {
            let is_behind =
                |at: &usize| self.mergers[*at].next_offset() < self.logs[*at].len() as i64;
            let behind = Vec::from_iter((0..self.logs.len()).filter(is_behind));
            if behind.is_empty() {
                break;
            }
            let at = behind[self.random.below(behind.len() as i64) as usize];
            self.apply(at);
            match self.random.below(16) {
                _ if !self.has_faults => {}
                0..3 => self.save(at),
                3 => self.mergers[at] = self.restore(at),
                _ => {}
            }
        }
    }

    fn apply(&mut self, at: usize) {
        let offset = self.mergers[at].next_offset();
        self.reached[at] = self.reached[at].max(offset + 1);
        let times = self.first_times.range((at, 0)..=(at, offset));
        self.mergers[at].note_first_time(times.map(|(_, time)| *time).min());
        let records = self.logs[at][offset as usize].clone();
        let values = Vec::from_iter(records.iter().map(|record| &record[..]));
        let mut next = Some(self.mergers[at].apply(offset, offset + 1, &values).unwrap());
        while let Some(outputs) = next {
            self.write(at, outputs);
            for batch in self.mergers[at].take_exchanged() {
                let (to, records) = (batch.internal_partition, batch.records);
                let (first, rest) = records.split_at(1);
                match self.random.below(8) {
                    _ if !self.has_faults => {}
                    0 if !rest.is_empty() => self.append(to, rest.to_vec()),
                    1 => self.append(to, first.to_vec()),
                    _ => {}
                }
                self.append(to, records);
            }
            self.spill(at);
            let merger = &mut self.mergers[at];
            next = (!merger.is_done()).then(|| merger.go_on().unwrap());
        }
    }

    fn write(&mut self, at: usize, outputs: Outputs) {
        assert_eq!(outputs.refused, None);
        let writers = self.plan.layout().unwrap().writers();
        for mut result in outputs.results {
            assert!(writers.contains(&(at as i32)));
            if self.plan.writes_own_partition() {
                result.target = at - writers.start as usize;
            }
            let shares = self.plan.shares_derived_partitions();
            if !shares || result.key.is_some() {
                let owned = (result.key.clone().filter(|_| shares), result.target);
                assert_eq!(*self.writers.entry(owned).or_insert(at), at, "{result:?}");
            }
            if self.is_new((at, 2 + result.target, result.sequence), &result) {
                self.outputs.results.push(result);
            }
        }
        for late in outputs.late {
            if self.is_new((at, 0, late.sequence), &late) {
                self.outputs.late.push(late);
            }
        }
        for letter in outputs.dead_letters {
            if self.is_new((at, 1, letter.sequence), &letter) {
                self.outputs.dead_letters.push(letter);
            }
        }
    }

    /// A replay must give each number the same output.
    fn is_new(&mut self, number: (usize, usize, u64), output: &impl Debug) -> bool {
        let before = self.written.insert(number, format!("{output:?}"));
        assert!(before.iter().all(|it| *it == self.written[&number]));
        before.is_none()
    }

    fn save(&mut self, at: usize) {
        let (merger, snapshots) = (&mut self.mergers[at], &mut self.snapshots[at]);
        if !(1..3).contains(&snapshots.len()) || !merger.can_save_changes() {
            *snapshots = vec![snapshot(merger, Extent::Everything)];
        } else {
            snapshots.push(snapshot(merger, Extent::Changes));
        }
        self.spill(at);
    }

    fn spill(&mut self, at: usize) {
        let (merger, Some(runs)) = (&mut self.mergers[at], &self.runs) else {
            return;
        };
        merger.set_cache_bytes_max(0);
        while merger.flush() {}
        while let Some(chunk) = merger.next_run_chunk() {
            runs.add(&chunk);
            if chunk.is_last {
                merger.run_committed(chunk.run);
            }
        }
    }

    fn restore(&mut self, at: usize) -> Merger {
        let config = MergerConfig {
            targets: match self.plan.writes_own_partition() {
                true => 1,
                false => self.plan.layout().unwrap().targets as usize,
            },
            results_max: [2, 2_000][self.random.below(2) as usize],
            ..MergerConfig::default()
        };
        let (plan, snapshots) = (Arc::clone(&self.plan), self.snapshots[at].clone());
        let seed = self.random.below(i64::MAX) as u128;
        let restored = match self.runs.clone() {
            Some(runs) => Merger::restore_with_runs(plan, at as i32, config, snapshots, runs, seed),
            None => Merger::restore(plan, at as i32, config, snapshots),
        };
        restored.unwrap()
    }
}
