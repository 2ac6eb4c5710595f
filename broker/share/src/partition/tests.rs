//! The rules of a share-partition that clients can observe, one at a time.

use std::ops::Range;
use std::sync::Arc;

use streamgauge_protocol::error::ErrorCode;

use super::{Claim, Extent, Rules, SharePartition, parse_acknowledgements};
use crate::snapshot::{Cause, Snapshot};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

const RULES: Rules = Rules {
    lock_duration_ms: 1_000,
    delivery_limit: 5,
    locks_max: 100,
    reads_committed: false,
    may_renew: true,
    has_dead_letters: false,
};

/// A partition over 400 records, in batches of 20 records and 1,000 bytes.
struct Queue {
    state: SharePartition,
    batches: Vec<Extent>,
    session: i64,
    now_ms: i64,
}

impl Queue {
    fn new(rules: Rules) -> Self {
        let batches = (0..400).step_by(20).map(|first| Extent {
            offsets: first..first + 20,
            bytes: 1_000,
        });
        Self {
            state: SharePartition::new(&Snapshot::at(0), 0, rules),
            batches: batches.collect(),
            session: 0,
            now_ms: 0,
        }
    }

    /// The first offset, the end and the delivery count of each range.
    fn fetch(&mut self, mut claim: Claim) -> Vec<(i64, i64, i16)> {
        let acquired = (self.state).acquire(&mut claim, 0..400, &self.batches, self.now_ms);
        let ranges = acquired.into_iter();
        Vec::from_iter(ranges.map(|it| (it.offsets.start, it.offsets.end, it.deliveries)))
    }

    fn take(&mut self, member: &str, records: i64) -> Vec<(i64, i64, i16)> {
        let claim = Claim::new(Arc::from(member), self.session, records, true, usize::MAX);
        self.fetch(claim)
    }

    /// Returns the version that the answer waits for.
    fn ack(&mut self, member: &str, offsets: Range<i64>, types: &[i8]) -> Result<i64, ErrorCode> {
        let batch = (offsets.start, offsets.end - 1, types);
        let parsed = parse_acknowledgements([batch].into_iter(), true).unwrap();
        let outcome = self
            .state
            .acknowledge(member, self.session, &parsed, self.now_ms);
        outcome.map_err(|refusal| refusal.code)
    }

    fn commit(&mut self) {
        let (version, start_offset) = (self.state.version(), self.state.start_offset());
        self.state.committed(version, start_offset);
    }

    fn fail_over(&mut self) {
        self.state = SharePartition::new(&self.state.snapshot(), 0, self.state.rules);
    }
}

#[test]
fn a_fetch_takes_whole_batches_unless_its_limit_is_strict() {
    let mut queue = Queue::new(RULES);
    let claim = |records, bytes| Claim::new(Arc::from("a"), 0, records, false, bytes);
    assert_eq!(queue.take("b", 3), [(0, 3, 1)]);
    assert_eq!(queue.fetch(claim(18, 9_999)), [(3, 20, 1), (20, 40, 1)]);
    assert_eq!(queue.fetch(claim(500, 1)), [(40, 60, 1)]);
    assert_eq!(queue.fetch(claim(500, 1_999)), [(60, 80, 1)]);
    assert!(queue.state.is_committed(), "acquiring writes nothing");
}

#[test]
fn one_held_record_stops_the_window_which_moves_when_its_start_is_committed() {
    let mut queue = Queue::new(RULES);
    assert_eq!(queue.take("a", 500).last(), Some(&(80, 100, 1)));
    queue.ack("a", 1..100, &[ACCEPT]).unwrap();
    queue.commit();
    assert!(queue.take("b", 500).is_empty());
    assert_eq!(queue.state.snapshot().finished_count(), 99);
    queue.ack("a", 0..1, &[ACCEPT]).unwrap();
    assert!(queue.take("b", 1).is_empty());
    queue.commit();
    assert_eq!(queue.take("b", 1), [(100, 101, 1)]);
}

#[test]
fn a_late_acknowledgement_fails_until_the_start_offset_has_passed_it() {
    let mut queue = Queue::new(RULES);
    queue.take("a", 2);
    queue.state.expire(1_000);
    assert_eq!(queue.take("b", 2), [(0, 2, 2)]);
    let invalid = Err(ErrorCode::InvalidRecordState);
    assert_eq!(queue.ack("a", 0..2, &[ACCEPT]), invalid);
    let version = queue.ack("b", 0..2, &[ACCEPT]).unwrap();
    assert_eq!(queue.ack("a", 0..2, &[ACCEPT]), Ok(version), "it waits too");
    assert_eq!(queue.ack("a", 2..3, &[ACCEPT]), invalid);
}

#[test]
fn acknowledgements_are_applied_all_or_none() {
    let mut queue = Queue::new(RULES);
    queue.take("a", 2);
    queue.take("b", 1);
    let outcomes = [3, 4].map(|end| queue.ack("a", 0..end, &[ACCEPT]).unwrap_err());
    let expected = [ErrorCode::InvalidRecordState, ErrorCode::InvalidRequest];
    assert_eq!((outcomes, queue.state.version()), (expected, 0));
}

#[test]
fn a_renewal_moves_the_deadline_if_the_group_allows_it() {
    let mut queue = Queue::new(RULES);
    queue.take("a", 2);
    queue.now_ms = 900;
    assert_eq!(queue.ack("a", 1..2, &[RENEW]), Ok(0));
    queue.state.expire(1_000);
    assert_eq!(queue.state.next_deadline_ms(), Some(1_900));
    queue.state.rules.may_renew = false;
    let refused = queue.ack("a", 1..2, &[RENEW]);
    assert_eq!(refused, Err(ErrorCode::InvalidRecordState));
}

#[test]
fn after_a_failover_a_released_record_has_its_count_and_a_locked_one_comes_again() {
    let mut queue = Queue::new(RULES);
    queue.take("a", 4);
    queue.ack("a", 0..3, &[RELEASE, ACCEPT, REJECT]).unwrap();
    queue.fail_over();
    assert_eq!(queue.take("b", 2), [(0, 1, 2), (3, 4, 1)]);
}

#[test]
fn a_closed_session_releases_earlier_locks_but_none_that_a_later_one_acquired_or_renewed() {
    let mut queue = Queue::new(RULES);
    for session in 1..=3 {
        queue.session = session;
        queue.take("a", 2);
    }
    queue.ack("a", 3..4, &[RENEW]).unwrap();
    queue.state.release_all_of("a", 2);
    assert_eq!(queue.take("b", 4), [(0, 3, 2), (6, 7, 1)]);
}

#[test]
fn deliveries_shrink_near_the_limit_and_the_last_has_one_record() {
    let mut queue = Queue::new(RULES);
    for (end, deliveries) in [(16, 1), (16, 2), (16, 3), (8, 4), (1, 5)] {
        assert_eq!(queue.take("a", 16), [(0, end, deliveries)]);
        queue.state.release_all_of("a", 0);
    }
    assert_eq!(queue.state.start_offset(), 1);
    assert_eq!(queue.state.counts.exhausted, 1);
}

#[test]
fn offsets_without_records_are_finished_however_many_they_are() {
    let mut queue = Queue::new(RULES);
    queue.batches.drain(1..19);
    assert_eq!(queue.take("a", 500), [(0, 20, 1)]);
    queue.ack("a", 0..20, &[ACCEPT]).unwrap();
    queue.commit();
    assert_eq!(queue.take("a", 500), [(380, 400, 1)]);
}

#[test]
fn a_record_that_retention_overtakes_can_still_be_rejected_by_its_holder() {
    let mut queue = Queue::new(Rules {
        has_dead_letters: true,
        ..RULES
    });
    queue.take("a", 1);
    queue.state.skip_deleted(300);
    assert_eq!(queue.state.counts.deleted, 299);
    queue.ack("a", 0..1, &[REJECT]).unwrap();
    assert_eq!(queue.state.dead_letters().count(), 0, "not committed yet");
    queue.fail_over();
    let letters = Vec::from_iter(queue.state.dead_letters());
    let found = letters
        .iter()
        .map(|it| (it.offset, it.deliveries, it.cause));
    assert_eq!(Vec::from_iter(found), [(0, 1, Cause::Rejected)]);
    queue.state.archive(&letters);
    assert_eq!(queue.state.snapshot(), Snapshot::at(300));
}

#[test]
fn malformed_batches_are_refused() {
    let refuses = |batches: &[(i64, i64, &[i8])], renews| {
        parse_acknowledgements(batches.iter().copied(), renews).is_err()
    };
    assert!(!refuses(&[(0, 1, &[0, 4]), (2, i64::MAX - 1, &[1])], true));
    assert!(refuses(&[(0, 1, &[0, 4])], false));
    assert!(refuses(&[(0, 5, &[1]), (5, 6, &[1])], true));
    let many = vec![ACCEPT; 100_001];
    let wrong: [(i64, i64, &[i8]); 8] = [
        (-1, 0, &[1]),
        (3, 2, &[1]),
        (0, i64::MAX, &[1]),
        (0, 0, &[]),
        (0, 2, &[1, 1]),
        (0, 0, &[5]),
        (0, 0, &[-1]),
        (0, 100_000, &many),
    ];
    assert!(wrong.into_iter().all(|batch| refuses(&[batch], true)));
}
