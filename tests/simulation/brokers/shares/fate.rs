//! What is known of one record in one group, and what the protocol promises for it.
//!
//! A request takes effect at an unknown time between its sending and its answer. So a check fails
//! only if no such time would explain the answers.

use crate::tally::Tally;

pub const LOCK_MS: i64 = 1_500;
pub const DELIVERY_LIMIT: i16 = 3;

/// With their numbers on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ack {
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Confirmed,
    Refused,
    Unknown,
}

/// One broker's leadership of a partition. Locks last only while this stays the same.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The last epoch in which the broker has served.
    pub epoch: i32,
    pub is_serving: bool,
    pub changes: u32,
}

/// A request for one partition, and its answer.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub member: u32,
    pub node: usize,
    pub sent_ms: i64,
    pub answered_ms: i64,
    pub before: Leadership,
    pub after: Leadership,
}

#[derive(Debug)]
struct Lock {
    fetch: Call,
    /// The lock does not expire earlier.
    expires_ms: i64,
    /// When the member first did something that may end the lock.
    given_up_ms: i64,
}

#[derive(Debug, Default)]
pub struct Fate {
    locks: Vec<Lock>,
    /// The confirmed acceptances and rejections.
    finishes: Vec<Call>,
    /// The one of these that certainly came from the holder. A late one succeeds too, without any
    /// effect, once the start offset has passed the record.
    verdict: Option<Ack>,
    may_be_accepted: bool,
    may_be_rejected: bool,
    /// The highest delivery count that the record may have had.
    deliveries: i16,
}

impl Call {
    /// Whether one broker has led without a break from the start to the end of both calls.
    fn has_leader_of(&self, other: &Call) -> bool {
        let seen = [self.after, other.before, other.after];
        self.node == other.node && seen == [self.before; 3]
    }

    /// Whether this fetch must have known of that confirmed acknowledgement. A later leader must,
    /// whenever it was asked: its load fences the writes of earlier ones. Any other must if the
    /// fetch was sent after the confirmation: by then, the leases of earlier leaders have ended.
    fn must_know(&self, finish: &Call) -> bool {
        self.before.epoch > finish.after.epoch || self.sent_ms > finish.answered_ms
    }
}

impl Fate {
    pub fn acquire(&mut self, fetch: Call, count: i16, tally: &mut Tally) -> Result<(), String> {
        if !(1..=DELIVERY_LIMIT).contains(&count) {
            return Err(format!("has the delivery count {count}"));
        }
        let expires_ms = fetch.sent_ms + LOCK_MS;
        let overlaps = |lock: &&Lock| {
            lock.fetch.has_leader_of(&fetch)
                && lock.expires_ms.min(lock.given_up_ms) > fetch.answered_ms
                && expires_ms > lock.fetch.answered_ms
        };
        if let Some(lock) = self.locks.iter().find(overlaps) {
            return Err(format!("has two holders: {lock:?} and {fetch:?}"));
        }
        if let Some(finish) = self.finishes.iter().find(|it| fetch.must_know(it)) {
            return Err(comes_again(&fetch, finish));
        }
        if let Some(last) = self.locks.last() {
            let has_expired = last.given_up_ms == i64::MAX && last.fetch.has_leader_of(&fetch);
            tally.share_expired += u64::from(has_expired);
            tally.share_failed_over += u64::from(last.fetch.after.epoch < fetch.before.epoch);
        }
        self.deliveries = self.deliveries.max(count);
        self.locks.push(Lock {
            fetch,
            expires_ms,
            given_up_ms: i64::MAX,
        });
        Ok(())
    }

    /// A fetch without an answer may have acquired the record, and outlasted the lock.
    pub fn allow_unseen_delivery(&mut self) {
        self.deliveries += 1;
    }

    pub fn give_up(&mut self, member: u32, node: usize, now_ms: i64) {
        for lock in &mut self.locks {
            if (lock.fetch.member, lock.fetch.node) == (member, node) {
                lock.given_up_ms = lock.given_up_ms.min(now_ms);
            }
        }
    }

    pub fn acknowledge(
        &mut self,
        call: Call,
        ack: Ack,
        outcome: Outcome,
        tally: &mut Tally,
    ) -> Result<(), String> {
        self.may_be_accepted |= ack == Ack::Accept && outcome != Outcome::Refused;
        self.may_be_rejected |= ack == Ack::Reject && outcome != Outcome::Refused;
        tally.share_refused += u64::from(outcome == Outcome::Refused);
        if outcome != Outcome::Confirmed {
            return Ok(());
        }
        let held = self.locks.iter_mut().rfind(|lock| {
            lock.fetch.member == call.member
                && lock.fetch.has_leader_of(&call)
                && lock.expires_ms > call.answered_ms
        });
        match (ack, held) {
            (Ack::Renew, Some(lock)) => {
                lock.expires_ms = call.sent_ms + LOCK_MS;
                tally.share_renewed += 1;
            }
            (Ack::Renew | Ack::Release, _) => {}
            (Ack::Accept | Ack::Reject, held) => {
                self.verdict = held.map(|_| ack).or(self.verdict);
                self.finishes.push(call);
                tally.share_accepted += u64::from(ack == Ack::Accept);
                if let Some(lock) = self.locks.iter().find(|it| it.fetch.must_know(&call)) {
                    return Err(comes_again(&lock.fetch, &call));
                }
            }
        }
        Ok(())
    }

    /// Checks a record that the start offset has passed. `has_letter` is `None` in a group without
    /// a dead-letter topic.
    pub fn check_end(
        &self,
        is_deleted: bool,
        has_letter: Option<bool>,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let is_exhausted = self.deliveries >= DELIVERY_LIMIT;
        let may_be_archived =
            (self.may_be_rejected || is_exhausted) && self.verdict != Some(Ack::Accept);
        let may_be_gone = (self.may_be_accepted || is_deleted) && self.verdict != Some(Ack::Reject);
        let problem = match (has_letter, may_be_archived) {
            (Some(true), true) => {
                tally.share_rejected += u64::from(self.verdict == Some(Ack::Reject));
                tally.share_exhausted += u64::from(!self.may_be_rejected);
                return Ok(());
            }
            (Some(true), false) => "has a dead letter without a cause",
            (None, true) => return Ok(()),
            _ if may_be_gone => {
                tally.share_overtaken += u64::from(!self.may_be_accepted);
                return Ok(());
            }
            (_, true) => "lacks its dead letter",
            (_, false) => "was skipped",
        };
        Err(format!("{problem}: {self:?}"))
    }
}

fn comes_again(fetch: &Call, finish: &Call) -> String {
    format!("comes again after a confirmed acknowledgement: {fetch:?} after {finish:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call that takes 10 ms. The broker with the index of the epoch leads.
    fn call(member: u32, epoch: i32, sent_ms: i64) -> Call {
        let leadership = Leadership {
            epoch,
            ..Leadership::default()
        };
        Call {
            member,
            node: epoch as usize,
            sent_ms,
            answered_ms: sent_ms + 10,
            before: leadership,
            after: leadership,
        }
    }

    fn acquires(fate: &mut Fate, fetch: Call) -> bool {
        fate.acquire(fetch, 1, &mut Tally::default()).is_ok()
    }

    fn confirms(fate: &mut Fate, call: Call, ack: Ack) -> bool {
        let result = fate.acknowledge(call, ack, Outcome::Confirmed, &mut Tally::default());
        result.is_ok()
    }

    /// Member 1 has acquired the record in epoch 2 at time 0, and acknowledged it at time 100.
    fn after(ack: Option<Ack>) -> Fate {
        let mut fate = Fate::default();
        assert!(acquires(&mut fate, call(1, 2, 0)));
        if ack.is_some_and(|ack| ack != Ack::Renew) {
            fate.give_up(1, 2, 100);
        }
        assert!(ack.is_none_or(|ack| confirms(&mut fate, call(1, 2, 100), ack)));
        fate
    }

    #[test]
    fn a_second_holder_or_a_second_delivery_is_found() {
        for (ack, epoch, sent_ms, is_allowed) in [
            (None, 2, 200, false),
            (None, 2, LOCK_MS, true),
            (None, 3, 200, true),
            (Some(Ack::Renew), 2, LOCK_MS, false),
            (Some(Ack::Release), 2, 200, true),
            (Some(Ack::Accept), 1, 105, true),
            (Some(Ack::Accept), 1, 200, false),
            (Some(Ack::Accept), 2, 200, false),
            (Some(Ack::Reject), 3, 50, false),
        ] {
            let is_passed = acquires(&mut after(ack), call(2, epoch, sent_ms));
            assert_eq!(is_passed, is_allowed, "{ack:?} {epoch} {sent_ms}");
        }
    }

    #[test]
    fn a_confirmation_by_a_fenced_leader_is_found() {
        let mut fate = after(None);
        assert!(acquires(&mut fate, call(2, 3, 50)));
        assert!(!confirms(&mut fate, call(1, 2, 100), Ack::Accept));
    }

    #[test]
    fn a_wrong_end_is_found() {
        for (ack, is_deleted, has_letter, is_right) in [
            (Ack::Release, false, None, false),
            (Ack::Release, true, Some(false), true),
            (Ack::Accept, false, Some(false), true),
            (Ack::Accept, false, Some(true), false),
            (Ack::Reject, false, None, true),
            (Ack::Reject, false, Some(true), true),
            (Ack::Reject, true, Some(false), false),
        ] {
            let end = after(Some(ack)).check_end(is_deleted, has_letter, &mut Tally::default());
            assert_eq!(end.is_ok(), is_right, "{ack:?} {is_deleted} {has_letter:?}");
        }
    }
}
