//! Random histories, against a model that keeps each record by itself.

use std::sync::Arc;

use proptest::prelude::*;

use super::acknowledge::Acknowledgement;
use super::{AckType, Claim, Extent, Rules, SharePartition};
use crate::snapshot::{Cause, RunState, Snapshot};

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const LOCK_MS: i64 = 10;

#[derive(Debug, Clone)]
enum Step {
    /// The member, the record limit, and whether that is strict.
    Fetch(usize, i64, bool),
    /// The member, which of its records comes first, the number of offsets, and the type.
    Acknowledge(usize, usize, usize, usize),
    Wait(i64),
    Close(usize),
    DeleteBefore(usize),
    WriteDeadLetters(usize),
    /// Commits the write in flight, and starts the next.
    Write,
    /// Whether the write in flight has been committed.
    FailOver(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..3usize, 1..9i64, any::<bool>()).prop_map(|(a, b, c)| Step::Fetch(a, b, c)),
        8 => (0..3usize, 0..40usize, 1..4usize, 0..5usize)
            .prop_map(|(a, b, c, d)| Step::Acknowledge(a, b, c, d)),
        3 => (1..12i64).prop_map(Step::Wait),
        2 => (0..3usize).prop_map(Step::Close),
        1 => (0..12usize).prop_map(Step::DeleteBefore),
        2 => (1..4usize).prop_map(Step::WriteDeadLetters),
        6 => Just(Step::Write),
        1 => any::<bool>().prop_map(Step::FailOver),
    ]
}

/// A state and a delivery count.
type Stored = (RunState, i16);

const NEW: Stored = (RunState::Available, 0);
const FINISHED: Stored = (RunState::Finished, 0);

#[derive(Debug, Clone, Copy)]
struct Record {
    /// Without the delivery under way.
    stored: Stored,
    /// The holder and the deadline.
    lock: Option<(usize, i64)>,
    /// `None` if the offset has no record.
    batch: Option<usize>,
}

impl Record {
    fn is_available(&self) -> bool {
        self.stored.0 == RunState::Available && self.lock.is_none()
    }

    fn is_held_by(&self, member: usize) -> bool {
        self.lock.is_some_and(|(holder, _)| holder == member)
    }

    fn end_delivery(&mut self, kind: AckType, rules: &Rules) {
        let deliveries = self.stored.1 + 1;
        self.lock = None;
        self.stored = match kind {
            AckType::Release if deliveries < rules.delivery_limit => {
                (RunState::Available, deliveries)
            }
            AckType::Release if rules.has_dead_letters => {
                (RunState::Archiving(Cause::DeliveryLimit), deliveries)
            }
            AckType::Reject if rules.has_dead_letters => {
                (RunState::Archiving(Cause::Rejected), deliveries)
            }
            _ => FINISHED,
        };
    }
}

struct World {
    real: SharePartition,
    rules: Rules,
    batches: Vec<Extent>,
    records: Vec<Record>,
    now_ms: i64,
    /// Versions with their snapshots.
    committed: (i64, Snapshot),
    in_flight: (i64, Snapshot),
}

impl World {
    /// The log consists of runs of offsets, each a batch or a hole.
    fn new(log: &[(usize, bool)], rules: Rules) -> Self {
        let (mut records, mut batches) = (Vec::<Record>::new(), Vec::new());
        for &(length, is_batch) in log {
            let record = Record {
                stored: NEW,
                lock: None,
                batch: is_batch.then_some(batches.len()),
            };
            let offsets = records.len() as i64..(records.len() + length) as i64;
            batches.extend(is_batch.then_some(Extent { offsets, bytes: 1 }));
            records.resize(records.len() + length, record);
        }
        Self {
            real: SharePartition::new(&Snapshot::at(0), 0, rules),
            rules,
            batches,
            records,
            now_ms: 0,
            committed: (0, Snapshot::at(0)),
            in_flight: (0, Snapshot::at(0)),
        }
    }

    fn expand(&self, snapshot: &Snapshot) -> Vec<Stored> {
        let mut stored = vec![FINISHED; snapshot.start_offset as usize];
        for run in &snapshot.runs {
            let end = stored.len() + run.length as usize;
            stored.resize(end, (run.state, run.deliveries));
        }
        assert!(stored.len() <= self.records.len());
        stored.resize(self.records.len(), NEW);
        stored
    }

    fn start(&self) -> usize {
        let records = self.records.iter();
        records.take_while(|it| it.stored == FINISHED).count()
    }

    fn release(&mut self, is_released: impl Fn((usize, i64)) -> bool) {
        for record in &mut self.records {
            if record.lock.is_some_and(&is_released) {
                record.end_delivery(AckType::Release, &self.rules);
            }
        }
    }

    fn fetch(&mut self, member: usize, records_max: i64, is_strict: bool) {
        let mut claim = Claim::new(Arc::from(MEMBERS[member]), 0, records_max, is_strict, 1_000);
        let log = 0..self.records.len() as i64;
        let acquired = (self.real).acquire(&mut claim, log, &self.batches, self.now_ms);
        let mut found = Vec::new();
        for range in acquired {
            found.extend(range.offsets.map(|at| (at as usize, range.deliveries)));
        }
        assert_eq!(found, self.expected_fetch(member, records_max, is_strict));
    }

    fn expected_fetch(
        &mut self,
        member: usize,
        mut left: i64,
        mut is_strict: bool,
    ) -> Vec<(usize, i16)> {
        let limit = self.rules.delivery_limit;
        let near = ((limit + 1) / 2).max(2);
        let window_end = (self.committed.1.start_offset + self.rules.locks_max) as usize;
        let mut taken: Vec<(usize, i16)> = Vec::new();
        for at in 0..window_end.min(self.records.len()) {
            let record = self.records[at];
            if !record.is_available() {
                continue;
            }
            if record.batch.is_none() {
                for hole in self.records[at..]
                    .iter_mut()
                    .take_while(|it| it.batch.is_none())
                {
                    hole.stored = FINISHED;
                }
                continue;
            }
            let before = record.stored.1;
            if let Some((previous, _)) = taken.last() {
                let previous = self.records[*previous];
                let mixes = before != previous.stored.1 && before.max(previous.stored.1) >= near;
                if mixes || (left <= 0 && (is_strict || previous.batch != record.batch)) {
                    break;
                }
            } else if before >= near {
                let halved = (left >> (before - near + 1)).max(1);
                (left, is_strict) = (if before + 1 == limit { 1 } else { halved }, true);
            }
            self.records[at].lock = Some((member, self.now_ms + LOCK_MS));
            taken.push((at, before + 1));
            left -= 1;
        }
        taken
    }

    fn acknowledge(&mut self, member: usize, pick: usize, count: usize, kind: AckType) {
        let end = self.records.len();
        let held = (0..end).filter(|at| self.records[*at].is_held_by(member));
        let first = held.cycle().nth(pick).unwrap_or(pick % end);
        let end = end.min(first + count);
        let offsets = first as i64..end as i64;
        let acknowledgements = [Acknowledgement { offsets, kind }];
        let outcome = (self.real).acknowledge(MEMBERS[member], 0, &acknowledgements, self.now_ms);
        let open = first.max(self.start()).min(end)..end;
        let open = &mut self.records[open];
        assert_eq!(outcome.is_ok(), open.iter().all(|it| it.is_held_by(member)));
        let Ok(version) = outcome else {
            return;
        };
        assert!(kind == AckType::Renew || version == self.real.version());
        for record in open {
            match kind {
                AckType::Renew => record.lock = Some((member, self.now_ms + LOCK_MS)),
                _ => record.end_delivery(kind, &self.rules),
            }
        }
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Fetch(member, records_max, strict) => self.fetch(member, records_max, strict),
            Step::Acknowledge(member, pick, count, kind) => {
                self.acknowledge(member, pick, count, AckType::ALL[kind]);
            }
            Step::Wait(time_ms) => {
                self.now_ms += time_ms;
                let now_ms = self.now_ms;
                self.real.expire(now_ms);
                self.release(|(_, deadline_ms)| deadline_ms <= now_ms);
            }
            Step::Close(member) => {
                self.real.release_all_of(MEMBERS[member], 0);
                self.release(|(holder, _)| holder == member);
            }
            Step::DeleteBefore(distance) => {
                let end = self.records.len().min(self.start() + distance);
                self.real.skip_deleted(end as i64);
                for record in self.records[..end]
                    .iter_mut()
                    .filter(|it| it.is_available())
                {
                    record.stored = FINISHED;
                }
            }
            Step::WriteDeadLetters(count) => {
                let letters = Vec::from_iter(self.real.dead_letters().take(count));
                self.real.archive(&letters);
                for letter in letters {
                    self.records[letter.offset as usize].stored = FINISHED;
                }
            }
            Step::Write => {
                let next = (self.real.version(), self.real.snapshot());
                self.committed = std::mem::replace(&mut self.in_flight, next);
                (self.real).committed(self.committed.0, self.committed.1.start_offset);
            }
            Step::FailOver(is_committed) => {
                match is_committed {
                    true => self.committed = self.in_flight.clone(),
                    false => self.in_flight = self.committed.clone(),
                }
                self.real = SharePartition::new(&self.committed.1, self.committed.0, self.rules);
                let stored = self.expand(&self.committed.1);
                for (record, stored) in self.records.iter_mut().zip(stored) {
                    (record.stored, record.lock) = (stored, None);
                }
            }
        }
        self.compare();
    }

    fn compare(&self) {
        let stored = Vec::from_iter(self.records.iter().map(|it| it.stored));
        let (snapshot, committed) = (self.real.snapshot(), self.expand(&self.committed.1));
        assert_eq!(self.expand(&snapshot), stored);
        assert_eq!(snapshot.start_offset, self.start() as i64);
        assert!(snapshot.runs.len() as i64 <= self.rules.locks_max + 1);
        assert!(!self.real.is_committed() || stored == committed);
        let deadlines = self.records.iter().filter_map(|it| Some(it.lock?.1));
        assert_eq!(self.real.next_deadline_ms(), deadlines.min());
        let due = (0..stored.len()).filter(|at| {
            matches!(stored[*at].0, RunState::Archiving(_)) && stored[*at] == committed[*at]
        });
        let letters = self.real.dead_letters().map(|it| it.offset as usize);
        assert_eq!(Vec::from_iter(letters), Vec::from_iter(due));
    }

    /// One member accepts all that it gets.
    fn drain(&mut self) {
        self.apply(&Step::Wait(LOCK_MS));
        for _ in 0..=self.records.len() {
            for step in [
                Step::Write,
                Step::Write,
                Step::WriteDeadLetters(1),
                Step::Fetch(0, 1, true),
            ] {
                self.apply(&step);
            }
            if self.real.next_deadline_ms().is_some() {
                self.acknowledge(0, 0, 1, AckType::Accept);
            }
        }
    }
}

proptest! {
    #![proptest_config(test_scale::cases(128))]

    #[test]
    fn spans_behave_like_single_records_and_every_record_ends(
        log in proptest::collection::vec((1..7usize, proptest::bool::weighted(0.8)), 1..12),
        (delivery_limit, locks_max, has_dead_letters) in (2..7i16, 1..16i64, any::<bool>()),
        steps in proptest::collection::vec(step(), 0..120),
    ) {
        let rules = Rules {
            lock_duration_ms: LOCK_MS,
            delivery_limit,
            locks_max,
            reads_committed: false,
            may_renew: true,
            has_dead_letters,
        };
        let mut world = World::new(&log, rules);
        for step in &steps {
            world.apply(step);
        }
        world.drain();
        prop_assert_eq!(world.real.start_offset(), world.records.len() as i64);
    }
}
