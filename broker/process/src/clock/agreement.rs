//! Compares this broker's clock with those of the others. No broker takes its time from another:
//! their clocks only decide whether it follows a jump of its own clock, and whether it may delete
//! data by age.
//!
//! Each clock is represented by its lead: its offset from this broker's steady (monotonic) clock. A
//! lead changes only when that clock is set, so it stays valid while its broker is unreachable.

use std::collections::{BTreeMap, BTreeSet};

/// Two clocks disagree if they differ by at least this much.
const ERROR_MS: u64 = 60_000;
/// System clock changes below this size are always followed. They are common in virtual machines.
const JUMP_MS: u64 = 5_000;
/// Expiry pauses this long after a clock jump, since work in progress may use the earlier time.
const SETTLE_MS: i64 = 5_000;
/// Expiry pauses this long after a forward jump if there is no other clock to compare with. A
/// broker waits equally long for the first clock reading from another broker.
const PROBATION_MS: i64 = 600_000;

pub struct Agreement {
    /// The offset of the broker's time from the steady clock.
    pub lead_ms: i64,
    system_lead_ms: i64,
    others: BTreeMap<i32, i64>,
    /// The steady time since which the cluster has had other brokers.
    others_since_ms: Option<i64>,
    pub jumps: u64,
    jumped_at_ms: i64,
    /// The steady time of the last jump of [`ERROR_MS`] or more. Smaller jumps need no probation.
    on_probation_since_ms: i64,
    /// The last `lead_ms` that stayed in effect for a whole probation period.
    proven_lead_ms: i64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The brokers whose system clocks are wrong.
    pub errors: BTreeMap<i32, ClockError>,
    /// True if this broker's time disagrees with the majority of the clocks.
    pub is_outvoted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockError {
    /// How far the clock is ahead. Negative for a slow clock.
    pub ahead_ms: i64,
    /// True if `ahead_ms` is relative to the majority's time; otherwise, to this broker's time.
    pub has_majority: bool,
}

impl Agreement {
    pub const fn new() -> Agreement {
        Agreement {
            lead_ms: 0,
            system_lead_ms: 0,
            others: BTreeMap::new(),
            others_since_ms: None,
            jumps: 0,
            jumped_at_ms: i64::MIN,
            on_probation_since_ms: i64::MIN,
            proven_lead_ms: 0,
        }
    }

    pub fn compare_with(&mut self, others: &BTreeSet<i32>, steady_ms: i64) {
        let since_ms = self.others_since_ms.unwrap_or(steady_ms);
        self.others_since_ms = (!others.is_empty()).then_some(since_ms);
        self.others.retain(|broker, _| others.contains(broker));
    }

    /// Stops waiting for the first clock reading from another broker.
    pub fn stop_waiting(&mut self) {
        self.others_since_ms = self.others_since_ms.and(Some(i64::MIN));
    }

    pub fn hear(&mut self, broker: i32, lead_ms: i64) {
        self.others.insert(broker, lead_ms);
    }

    /// Takes a system clock reading and follows it, unless at least half of all clocks are nearer
    /// to the time from before its jump. Returns the size of the jump, if there is a new one.
    pub fn observe(&mut self, system_lead_ms: i64, steady_ms: i64) -> Option<i64> {
        let set_ms = system_lead_ms - std::mem::replace(&mut self.system_lead_ms, system_lead_ms);
        let is_against = |it: &i64| it.abs_diff(self.lead_ms) < it.abs_diff(system_lead_ms);
        if system_lead_ms.abs_diff(self.lead_ms) < JUMP_MS {
            self.lead_ms = system_lead_ms;
        } else if 2 * self.leads().filter(is_against).count() < self.leads().count() {
            if steady_ms.saturating_sub(self.on_probation_since_ms) >= PROBATION_MS {
                self.proven_lead_ms = self.lead_ms;
            }
            match agree(system_lead_ms, self.lead_ms) {
                true => self.proven_lead_ms += system_lead_ms - self.lead_ms,
                false => self.on_probation_since_ms = steady_ms,
            }
            (self.lead_ms, self.jumped_at_ms) = (system_lead_ms, steady_ms);
            self.jumps += 1;
        }
        (set_ms.unsigned_abs() >= JUMP_MS).then_some(set_ms)
    }

    pub fn is_followed(&self) -> bool {
        self.lead_ms == self.system_lead_ms
    }

    /// The steady time from which ages count again.
    pub fn expires_from_ms(&self) -> i64 {
        let is_right = |majority_ms| agree(majority_ms, self.system_lead_ms);
        if !self.majority_ms().is_some_and(is_right) {
            return i64::MAX;
        }
        if let Some(since_ms) = self.others_since_ms.filter(|_| self.others.is_empty()) {
            return since_ms.max(self.jumped_at_ms) + PROBATION_MS;
        }
        let is_ahead = self.lead_ms - self.proven_lead_ms >= ERROR_MS.cast_signed();
        let settled_ms = self.jumped_at_ms + SETTLE_MS;
        match is_ahead && self.leads().count() == 1 {
            true => settled_ms.max(self.on_probation_since_ms + PROBATION_MS),
            false => settled_ms,
        }
    }

    /// How far the broker's time may be behind the correct time, or 0 if by less than a minute.
    pub fn behind_ms(&self) -> i64 {
        let right_ms = match self.leads().count() {
            1 => None,
            _ => self.majority_ms().or(self.leads().max()),
        };
        let wrong = right_ms.filter(|it| !agree(*it, self.lead_ms));
        wrong.map_or(0, |it| it.saturating_sub(self.lead_ms).max(0))
    }

    pub fn comparison(&self, own_id: i32) -> Comparison {
        let majority_ms = self.majority_ms();
        let right_ms = majority_ms.unwrap_or(self.lead_ms);
        let others = self.others.iter().map(|(id, lead_ms)| (*id, *lead_ms));
        let all = others.chain([(own_id, self.system_lead_ms)]);
        let error = |lead_ms: i64| ClockError {
            ahead_ms: lead_ms.saturating_sub(right_ms),
            has_majority: majority_ms.is_some(),
        };
        let wrong = all.filter(|(_, lead_ms)| !agree(*lead_ms, right_ms));
        Comparison {
            errors: wrong.map(|(id, lead_ms)| (id, error(lead_ms))).collect(),
            is_outvoted: !agree(self.lead_ms, right_ms),
        }
    }

    /// The median of the system clocks, if more than half agree with it.
    fn majority_ms(&self) -> Option<i64> {
        let mut leads = Vec::from_iter(self.leads());
        leads.sort_unstable();
        let median_ms = *leads.get(leads.len() / 2)?;
        let agreeing = leads.iter().filter(|it| agree(**it, median_ms));
        (2 * agreeing.count() > leads.len()).then_some(median_ms)
    }

    fn leads(&self) -> impl Iterator<Item = i64> {
        let others = self.others.values().copied();
        others.chain([self.system_lead_ms])
    }
}

fn agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) < ERROR_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const JUMPS: [i64; 4] = [300_000, -2 * HOUR, 365 * 24 * HOUR, -365 * 24 * HOUR];

    /// Broker 1, which has heard these leads of brokers 2 and up.
    fn among(leads: &[i64]) -> Agreement {
        let mut agreement = Agreement::new();
        agreement.compare_with(&(2..).take(leads.len()).collect(), 0);
        for (broker, lead_ms) in (2..).zip(leads) {
            agreement.hear(broker, *lead_ms);
        }
        agreement
    }

    fn errors(agreement: &Agreement) -> Vec<(i32, i64)> {
        let errors = agreement.comparison(1).errors.into_iter();
        errors.map(|(id, error)| (id, error.ahead_ms)).collect()
    }

    #[test]
    fn a_jump_away_from_the_others_is_not_followed_and_expires_nothing() {
        for (by_ms, others) in JUMPS.into_iter().flat_map(|it| [(it, 1), (it, 2), (it, 4)]) {
            let mut agreement = among(&vec![0; others]);
            assert_eq!(agreement.observe(by_ms, 0), Some(by_ms));
            assert_eq!((agreement.lead_ms, agreement.jumps), (0, 0));
            assert_eq!(agreement.expires_from_ms(), i64::MAX);
            assert_eq!(errors(&agreement), [(1, by_ms)]);
            assert!(!agreement.comparison(1).is_outvoted);
            agreement.observe(0, 30_000);
            assert!(agreement.expires_from_ms() < 0 && errors(&agreement).is_empty());
        }
    }

    #[test]
    fn a_jump_of_the_majority_is_followed_once_it_is_heard() {
        let mut agreement = among(&[0, 0]);
        agreement.observe(HOUR, 0);
        agreement.hear(2, HOUR);
        assert_eq!(agreement.observe(HOUR, 100), None);
        assert_eq!((agreement.lead_ms, agreement.jumps), (HOUR, 1));
        assert_eq!(agreement.expires_from_ms(), 100 + SETTLE_MS);
        assert_eq!(errors(&agreement), [(3, -HOUR)]);
    }

    #[test]
    fn a_clock_that_is_wrong_from_the_start_expires_nothing_until_it_is_corrected() {
        for by_ms in JUMPS {
            let mut agreement = Agreement::new();
            agreement.compare_with(&[2, 3].into(), 0);
            assert_eq!(agreement.expires_from_ms(), PROBATION_MS);
            for broker in [2, 3] {
                agreement.hear(broker, -by_ms);
                assert_eq!(agreement.expires_from_ms(), i64::MAX);
                assert_eq!(agreement.behind_ms(), (-by_ms).max(0));
            }
            assert!(agreement.comparison(1).is_outvoted);
            agreement.observe(-by_ms, 0);
            assert_eq!((agreement.lead_ms, agreement.behind_ms()), (-by_ms, 0));
            assert_eq!(agreement.expires_from_ms(), SETTLE_MS);
        }
    }

    #[test]
    fn a_broker_that_waits_for_no_answer_expires_at_once() {
        let mut agreement = Agreement::new();
        agreement.compare_with(&[2, 3].into(), 0);
        agreement.stop_waiting();
        agreement.compare_with(&[2, 3].into(), 1);
        assert!(agreement.expires_from_ms() < 0);
        agreement.observe(HOUR, 10);
        assert_eq!(agreement.expires_from_ms(), 10 + PROBATION_MS);
    }

    #[test]
    fn a_broker_without_other_clocks_follows_a_jump_and_waits_before_it_expires_by_it() {
        for by_ms in JUMPS {
            let mut agreement = among(&[]);
            assert!(agreement.expires_from_ms() < 0);
            agreement.observe(by_ms, 0);
            assert_eq!(agreement.lead_ms, by_ms);
            let wait_ms = if by_ms > 0 { PROBATION_MS } else { SETTLE_MS };
            assert_eq!(agreement.expires_from_ms(), wait_ms);
            agreement.observe(0, 30_000);
            assert_eq!(agreement.expires_from_ms(), 30_000 + SETTLE_MS);
            assert_eq!(agreement.comparison(1), Comparison::default());
        }
    }

    #[test]
    fn small_steps_forward_do_not_stop_the_expiry_of_a_single_broker() {
        let mut agreement = among(&[]);
        for minute in 1..30 {
            agreement.observe(minute * 10_000, minute * 60_000);
            assert_eq!(agreement.expires_from_ms(), minute * 60_000 + SETTLE_MS);
        }
    }

    #[test]
    fn a_removed_broker_has_no_vote() {
        let mut agreement = among(&[HOUR]);
        assert_eq!(agreement.expires_from_ms(), i64::MAX);
        agreement.compare_with(&BTreeSet::new(), 0);
        assert!(agreement.expires_from_ms() < 0);
    }
}
