//! Counts how long this broker has run while all brokers support the highest feature level.
//!
//! Each broker counts separately, and the level is raised when all countdowns have ended. So the
//! count needs no record in the metadata log, and no handover between controllers. It adds up
//! intervals of a monotonic clock: neither downtime nor a jump of the wall clock shortens the wait.

/// The cap on one counted interval. A longer interval means that the process was suspended.
const INTERVAL_MS_MAX: i64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Countdown {
    counted_ms: i64,
    /// The time of the last observation, if all brokers were upgraded then.
    counted_to_ms: Option<i64>,
}

impl Countdown {
    /// Continues the count of an earlier process.
    pub fn resume(counted_ms: i64) -> Self {
        Self {
            counted_ms: counted_ms.max(0),
            counted_to_ms: None,
        }
    }

    /// Adds the time since the last call to the count. Resets the count instead unless
    /// `are_all_upgraded`, which means that every registered broker supports the highest level.
    pub fn observe(&mut self, are_all_upgraded: bool, now_ms: i64) {
        if !are_all_upgraded {
            *self = Self::resume(0);
            return;
        }
        let interval_ms = now_ms.saturating_sub(self.counted_to_ms.unwrap_or(now_ms));
        let interval_ms = interval_ms.clamp(0, INTERVAL_MS_MAX);
        self.counted_ms = self.counted_ms.saturating_add(interval_ms);
        self.counted_to_ms = Some(now_ms);
    }

    pub fn counted_ms(&self) -> i64 {
        self.counted_ms
    }

    /// The remaining part of `delay_ms`. `None` while a broker is not upgraded, or if the delay is
    /// negative, which disables the automatic upgrade.
    pub fn remaining_ms(&self, delay_ms: i64) -> Option<i64> {
        (self.counted_to_ms.is_some() && delay_ms >= 0).then(|| (delay_ms - self.counted_ms).max(0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// Observes an upgraded cluster each minute, from `from_ms` on.
    fn run(countdown: &mut Countdown, from_ms: i64, minutes: i64) {
        (0..=minutes).for_each(|minute| countdown.observe(true, from_ms + minute * 60_000));
    }

    #[test]
    fn a_day_is_counted_across_a_restart_and_without_the_downtime() {
        let mut countdown = Countdown::resume(0);
        run(&mut countdown, 0, 1_000);
        let mut countdown = Countdown::resume(countdown.counted_ms());
        run(&mut countdown, 7 * DAY_MS, 439);
        assert_eq!(countdown.remaining_ms(DAY_MS), Some(60_000));
        countdown.observe(true, 7 * DAY_MS + 440 * 60_000);
        assert_eq!(countdown.remaining_ms(DAY_MS), Some(0));
    }

    #[test]
    fn a_rollback_starts_the_day_again() {
        let mut countdown = Countdown::resume(DAY_MS);
        countdown.observe(false, 0);
        assert_eq!(countdown.remaining_ms(0), None);
        countdown.observe(true, 1_000);
        assert_eq!(countdown.remaining_ms(DAY_MS), Some(DAY_MS));
    }

    #[test]
    fn a_negative_delay_holds_the_level_and_the_count_goes_on() {
        let mut countdown = Countdown::resume(0);
        run(&mut countdown, 0, 1_440);
        assert_eq!(countdown.remaining_ms(-1), None);
        assert_eq!(countdown.remaining_ms(DAY_MS), Some(0));
    }

    #[derive(Debug, Clone)]
    enum Event {
        Pass(i64),
        Jump(i64),
        Restart,
        Rollback,
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            8 => (0..=INTERVAL_MS_MAX).prop_map(Event::Pass),
            1 => (-DAY_MS..DAY_MS).prop_map(Event::Jump),
            1 => Just(Event::Restart),
            1 => Just(Event::Rollback),
        ]
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]
        #[test]
        fn the_count_is_the_running_time_since_the_last_rollback(
            events in prop::collection::vec(event(), 0..60),
        ) {
            let (mut countdown, mut clock_ms) = (Countdown::resume(0), 0);
            let (mut ran_ms, mut jumps) = (0, 0);
            countdown.observe(true, clock_ms);
            for event in events {
                match event {
                    Event::Pass(ms) => (clock_ms, ran_ms) = (clock_ms + ms, ran_ms + ms),
                    Event::Jump(ms) => (clock_ms, jumps) = (clock_ms + ms, jumps + 1),
                    Event::Restart => {
                        countdown = Countdown::resume(countdown.counted_ms());
                        clock_ms += DAY_MS;
                    }
                    Event::Rollback => {
                        countdown.observe(false, clock_ms);
                        (ran_ms, jumps) = (0, 0);
                    }
                }
                countdown.observe(true, clock_ms);
                let expected = ran_ms..=ran_ms + jumps * INTERVAL_MS_MAX;
                prop_assert!(expected.contains(&countdown.counted_ms()));
            }
        }
    }
}
