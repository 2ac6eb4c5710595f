//! The state machine of one alert (one rule for one group), advanced window by window.
//!
//! ```text
//!             holds            for `for`                over, for `keep_firing_for`
//!  inactive ---------> pending ---------> firing <----> recovering ---------> inactive
//!      ^                  |        holds ^   \__________________________________/
//!      +------------------+              |           over, if nothing keeps it
//!         does not hold
//! ```
//!
//! A window counts from the end of the window before it to its own end, in event time. So a
//! condition that has held in three windows of a minute has held for three minutes. The row of a
//! table counts from the instant at which it is evaluated.

use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::codec::{CodecError, Reader, put_signed};

use super::change::State;

/// The phase of an alert's life cycle.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Inactive,
    /// The condition holds, but not for long enough yet.
    Pending,
    Firing,
    /// The condition no longer holds, but `recover` or `keep_firing_for` delays resolution.
    Recovering,
}

impl Phase {
    /// True if the alert has fired and is not resolved yet.
    pub fn is_up(self) -> bool {
        matches!(self, Phase::Firing | Phase::Recovering)
    }

    pub fn name(self) -> &'static str {
        State::from(self).name()
    }
}

impl From<Phase> for State {
    fn from(phase: Phase) -> State {
        match phase {
            Phase::Inactive => State::Inactive,
            Phase::Pending => State::Pending,
            Phase::Firing => State::Firing,
            Phase::Recovering => State::Recovering,
        }
    }
}

/// The result of evaluating a rule on a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The condition holds.
    Holds,
    /// Neither the condition nor `recover` holds.
    Between,
    /// The condition does not hold, and `recover` does not prevent the alert from resolving.
    Over,
    /// The rule cannot be decided, so the alert's state does not change.
    Unknown,
}

/// A rule's `for` and `keep_firing_for` durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    pub for_ms: i64,
    pub keep_firing_for_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AlertState {
    pub phase: Phase,
    /// When the condition first held. Like the other times, 0 while the alert is inactive.
    pub since_ms: i64,
    /// When the alert began to fire; 0 while it is pending.
    pub fired_at_ms: i64,
    /// The end of the last window that kept the alert active. `keep_firing_for` counts from here.
    kept_to_ms: i64,
}

impl AlertState {
    /// Creates the state of a firing alert.
    pub(super) fn fired(since_ms: i64, fired_at_ms: i64, kept_to_ms: i64) -> AlertState {
        AlertState {
            phase: Phase::Firing,
            since_ms,
            fired_at_ms,
            kept_to_ms,
        }
    }

    /// True if the alert has fired on the early result of a window that ends after `time_ms`.
    pub(super) fn is_ahead_of(self, time_ms: Option<i64>) -> bool {
        self.phase.is_up() && Some(self.kept_to_ms) > time_ms
    }

    /// The state after one more window.
    #[must_use]
    pub fn after(self, patience: Patience, window: Window, verdict: Verdict) -> AlertState {
        self.between(patience, window.start(), window.end(), verdict)
    }

    /// Returns the state after a table row is evaluated at `now_ms`. The previous verdict applies
    /// until then; `was_over` is true if it was [`Verdict::Over`].
    #[must_use]
    pub fn at(
        mut self,
        patience: Patience,
        now_ms: i64,
        was_over: bool,
        verdict: Verdict,
    ) -> AlertState {
        if self.phase.is_up() && !was_over {
            self.kept_to_ms = now_ms;
        }
        self.between(patience, now_ms, now_ms, verdict)
    }

    fn between(self, patience: Patience, start_ms: i64, end_ms: i64, verdict: Verdict) -> Self {
        let kept = |phase| AlertState {
            phase,
            kept_to_ms: end_ms,
            ..self
        };
        match (self.phase, verdict) {
            (_, Verdict::Unknown) => self,
            (Phase::Inactive | Phase::Pending, Verdict::Holds) => {
                let since_ms = match self.phase {
                    Phase::Inactive => start_ms,
                    _ => self.since_ms,
                };
                let has_lasted = end_ms.saturating_sub(since_ms) >= patience.for_ms;
                let (phase, fired_at_ms) = match has_lasted {
                    true => (Phase::Firing, end_ms),
                    false => (Phase::Pending, 0),
                };
                AlertState {
                    phase,
                    since_ms,
                    fired_at_ms,
                    kept_to_ms: end_ms,
                }
            }
            (Phase::Inactive | Phase::Pending, _) => AlertState::default(),
            (_, Verdict::Holds) => kept(Phase::Firing),
            (_, Verdict::Between) => kept(Phase::Recovering),
            (_, Verdict::Over) => {
                let over_for_ms = end_ms.saturating_sub(self.kept_to_ms);
                match over_for_ms >= patience.keep_firing_for_ms {
                    true => AlertState::default(),
                    false => AlertState {
                        phase: Phase::Recovering,
                        ..self
                    },
                }
            }
        }
    }

    /// Returns the state after all windows in `span`, if each has the same `verdict`. Calls
    /// `changed` with every window that changes the phase, and the state after it.
    #[must_use]
    pub(super) fn through(
        mut self,
        patience: Patience,
        windows: &WindowAssigner,
        span: Window,
        verdict: Verdict,
        mut changed: impl FnMut(Window, AlertState),
    ) -> AlertState {
        let mut from_ms = span.start();
        while from_ms < span.end() {
            let next = self.next_change(patience, windows, from_ms, verdict);
            let next = next.filter(|window| window.end() <= span.end());
            let same_to_ms = next.map_or(span.end(), |window| window.start());
            // Windows that leave the phase as it is count like a single long one.
            if let Some(same) = Window::new(from_ms, same_to_ms) {
                self = self.after(patience, same, verdict);
            }
            let Some(window) = next else { break };
            self = self.after(patience, window, verdict);
            changed(window, self);
            from_ms = window.end();
        }
        self
    }

    /// Returns the first window from `from_ms` on that changes the phase, if every window has the
    /// same `verdict`.
    pub fn next_change(
        self,
        patience: Patience,
        windows: &WindowAssigner,
        from_ms: i64,
        verdict: Verdict,
    ) -> Option<Window> {
        // Finds the first window after `from_ms` that ends at or after `time_ms`.
        let ending_at = |time_ms: i64| {
            let before_ms = time_ms.saturating_sub(1);
            windows.next_ending_after(before_ms.max(from_ms))
        };
        match (self.phase, verdict) {
            (_, Verdict::Unknown)
            | (Phase::Inactive, Verdict::Between | Verdict::Over)
            | (Phase::Firing, Verdict::Holds)
            | (Phase::Recovering, Verdict::Between) => None,
            (Phase::Pending, Verdict::Holds) => {
                ending_at(self.since_ms.saturating_add(patience.for_ms))
            }
            (Phase::Recovering, Verdict::Over) => {
                ending_at(self.kept_to_ms.saturating_add(patience.keep_firing_for_ms))
            }
            _ => ending_at(from_ms),
        }
    }

    /// Encoding: phase u8 | unless inactive: since signed, fired at signed, kept to signed.
    pub fn save(&self, out: &mut Vec<u8>) {
        out.push(self.phase as u8);
        if self.phase != Phase::Inactive {
            put_signed(out, self.since_ms);
            put_signed(out, self.fired_at_ms);
            put_signed(out, self.kept_to_ms);
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<AlertState, CodecError> {
        let phase = match reader.byte()? {
            0 => return Ok(AlertState::default()),
            1 => Phase::Pending,
            2 => Phase::Firing,
            3 => Phase::Recovering,
            other => return Err(reader.unknown(u64::from(other))),
        };
        Ok(AlertState {
            phase,
            since_ms: reader.signed()?,
            fired_at_ms: reader.signed()?,
            kept_to_ms: reader.signed()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The phases after each window of a minute, given what the rule says of them: `h`olds,
    /// `b`etween, `o`ver, `u`nknown.
    fn phases(patience: Patience, verdicts: &str) -> Vec<&'static str> {
        let mut state = AlertState::default();
        let windows = (0..).map(|minute| Window::new(minute, minute + 1).unwrap());
        let step = |(verdict, window)| {
            let verdict = match verdict {
                'h' => Verdict::Holds,
                'b' => Verdict::Between,
                'u' => Verdict::Unknown,
                _ => Verdict::Over,
            };
            state = state.after(patience, window, verdict);
            state.phase.name()
        };
        verdicts.chars().zip(windows).map(step).collect()
    }

    const AT_ONCE: Patience = Patience {
        for_ms: 0,
        keep_firing_for_ms: 0,
    };

    #[test]
    fn without_for_an_alert_fires_and_resolves_with_its_window() {
        assert_eq!(phases(AT_ONCE, "oho"), ["inactive", "firing", "inactive"]);
    }

    #[test]
    fn a_condition_must_hold_for_the_whole_time_of_for() {
        let patience = Patience {
            for_ms: 3,
            ..AT_ONCE
        };
        let expected = ["pending", "pending", "inactive", "pending", "pending"];
        assert_eq!(phases(patience, "hhohh"), expected);
        assert_eq!(phases(patience, "hhh"), ["pending", "pending", "firing"]);
        let state = [0, 1, 2]
            .iter()
            .fold(AlertState::default(), |state, start| {
                let window = Window::new(*start, start + 1).unwrap();
                state.after(patience, window, Verdict::Holds)
            });
        assert_eq!((state.since_ms, state.fired_at_ms), (0, 3));
    }

    #[test]
    fn keep_firing_for_bridges_short_pauses() {
        let patience = Patience {
            keep_firing_for_ms: 3,
            ..AT_ONCE
        };
        let expected = [
            "firing",
            "recovering",
            "recovering",
            "firing",
            "recovering",
            "recovering",
            "inactive",
        ];
        assert_eq!(phases(patience, "hoohooo"), expected);
    }

    #[test]
    fn an_alert_stays_up_until_it_has_recovered() {
        let expected = ["firing", "recovering", "firing", "recovering", "inactive"];
        assert_eq!(phases(AT_ONCE, "hbhbo"), expected);
        // What is between the thresholds starts no alert.
        assert_eq!(phases(AT_ONCE, "bb"), ["inactive", "inactive"]);
    }

    #[test]
    fn without_knowledge_an_alert_stays_as_it_is() {
        let patience = Patience {
            for_ms: 2,
            ..AT_ONCE
        };
        let expected = ["inactive", "pending", "pending", "firing", "firing"];
        assert_eq!(phases(patience, "uhuhu"), expected);
    }

    #[test]
    fn many_windows_at_once_are_the_same_as_one_after_the_other() {
        let windows = WindowAssigner::tumbling(10, 0).unwrap();
        let verdicts = [
            Verdict::Holds,
            Verdict::Between,
            Verdict::Over,
            Verdict::Unknown,
        ];
        for (for_ms, keep_firing_for_ms) in [(0, 0), (10, 25), (35, 10), (60, 60), (200, 5)] {
            let patience = Patience {
                for_ms,
                keep_firing_for_ms,
            };
            // All pairs of verdicts, each for one to nine windows.
            for case in 0..16 * 81 {
                let runs = [
                    (verdicts[case % 4], case / 16 % 9 + 1),
                    (verdicts[case / 4 % 4], case / 144 % 9 + 1),
                ];
                let start = AlertState::default().after(
                    patience,
                    Window::new(0, 10).unwrap(),
                    verdicts[case % 3],
                );
                let (mut one_by_one, mut at_once) = (start, start);
                let (mut expected, mut changes) = (Vec::new(), Vec::new());
                let mut from_ms = 10;
                for (verdict, count) in runs {
                    let to_ms = from_ms + 10 * count as i64;
                    let span = Window::new(from_ms, to_ms).unwrap();
                    let note = |window, state| changes.push((window, state));
                    at_once = at_once.through(patience, &windows, span, verdict, note);
                    while from_ms < to_ms {
                        let window = Window::new(from_ms, from_ms + 10).unwrap();
                        let before = one_by_one.phase;
                        one_by_one = one_by_one.after(patience, window, verdict);
                        if one_by_one.phase != before {
                            expected.push((window, one_by_one));
                        }
                        from_ms += 10;
                    }
                    assert_eq!(at_once, one_by_one, "{patience:?} {runs:?}");
                }
                assert_eq!(changes, expected, "{patience:?} {runs:?}");
            }
        }
    }
}
