//! The verdicts of the rules on a group's windows that may still be revised.
//!
//! Adjacent windows with equal verdicts share one entry, a run. So a group without results for a
//! day costs no more than one without results for a minute. If the verdicts change too often, the
//! oldest windows are finalised early, and can no longer be revised.

use std::collections::VecDeque;

use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned, put_wide};
use streamgauge_logical_plan::declaration::RULES_MAX;

use super::state::Verdict;

/// The maximum number of runs of equal verdicts kept for a group. They take 32 KB.
const RUNS_MAX: usize = 1_000;
/// The limit on runs if revisions have no time bound. It is lower, since every group may reach it.
const UNTIMED_RUNS_MAX: usize = 64;

/// The verdict of each rule on one window, in two bits per rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdicts(u128);

const _: () = assert!(RULES_MAX * 2 <= 128);

impl Verdicts {
    /// Every rule's verdict is `Unknown`.
    pub const UNKNOWN: Verdicts = Verdicts(u128::MAX);

    /// Every rule's verdict is `Over`, which means no alert.
    pub const OVER: Verdicts = Verdicts(0);

    pub fn set(&mut self, rule: usize, verdict: Verdict) {
        let bits = match verdict {
            Verdict::Over => 0,
            Verdict::Between => 1,
            Verdict::Holds => 2,
            Verdict::Unknown => 3,
        };
        self.0 = self.0 & !(3 << (2 * rule)) | bits << (2 * rule);
    }

    /// A copy with each [`Verdict::Holds`] replaced by [`Verdict::Over`].
    pub fn without_holds(self) -> Verdicts {
        const HIGH_BITS: u128 = u128::MAX / 3 * 2;
        Verdicts(self.0 & !(HIGH_BITS & !(self.0 << 1)))
    }

    /// Encodes the verdicts as one wide (128-bit) integer.
    pub fn save(self, out: &mut Vec<u8>) {
        put_wide(out, self.0 as i128);
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Verdicts, CodecError> {
        Ok(Verdicts(reader.wide()? as u128))
    }

    pub fn get(self, rule: usize) -> Verdict {
        match self.0 >> (2 * rule) & 3 {
            0 => Verdict::Over,
            1 => Verdict::Between,
            2 => Verdict::Holds,
            _ => Verdict::Unknown,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct History {
    /// The start time of the first window.
    from_ms: i64,
    runs: VecDeque<Run>,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    /// The end of the run's last window. The run begins where the previous one ends.
    to_ms: i64,
    verdicts: Verdicts,
}

impl History {
    /// The start time of the first window.
    pub fn begin_ms(&self) -> i64 {
        self.from_ms
    }

    /// Sets the start time of an empty history.
    pub fn begin_at(&mut self, from_ms: i64) {
        self.from_ms = from_ms;
    }

    /// Appends the windows from the end of the history up to `to_ms`. An empty history starts at
    /// `from_ms`.
    pub fn push(&mut self, from_ms: i64, to_ms: i64, verdicts: Verdicts) {
        if self.runs.is_empty() {
            self.from_ms = from_ms;
        }
        match self.runs.back_mut() {
            Some(last) if last.verdicts == verdicts => last.to_ms = to_ms,
            _ => self.runs.push_back(Run { to_ms, verdicts }),
        }
    }

    /// Prepends the windows in `span`, which must end where the history begins.
    pub fn push_front(&mut self, span: Window, verdicts: Verdicts) {
        let first = self.runs.front();
        if first.is_none_or(|first| first.verdicts != verdicts) {
            let to_ms = span.end();
            self.runs.push_front(Run { to_ms, verdicts });
        }
        self.from_ms = span.start();
    }

    /// Replaces the verdicts of one window.
    pub fn replace(&mut self, window: Window, verdicts: Verdicts) {
        let at = self.position(window);
        let Some(run) = self.runs.get(at).copied() else {
            return;
        };
        if run.verdicts == verdicts {
            return;
        }
        let start_ms = match at.checked_sub(1) {
            Some(before) => self.runs[before].to_ms,
            None => self.from_ms,
        };
        self.runs.remove(at);
        if run.to_ms > window.end() {
            self.runs.insert(at, run);
        }
        let to_ms = window.end();
        self.runs.insert(at, Run { to_ms, verdicts });
        if start_ms < window.start() {
            let to_ms = window.start();
            let verdicts = run.verdicts;
            self.runs.insert(at, Run { to_ms, verdicts });
        }
        for at in (at.saturating_sub(1)..at + 3).rev() {
            let next = self.runs.get(at + 1).map(|next| next.verdicts);
            if next.is_some() && self.runs.get(at).map(|run| run.verdicts) == next {
                self.runs.remove(at);
            }
        }
    }

    /// The verdicts of a window.
    pub fn verdicts(&self, window: Window) -> Verdicts {
        let run = self.runs.get(self.position(window));
        run.map_or(Verdicts::UNKNOWN, |run| run.verdicts)
    }

    /// The time ranges whose windows have equal verdicts, in order.
    pub fn runs(&self) -> impl Iterator<Item = (Window, Verdicts)> + '_ {
        let mut from_ms = self.from_ms;
        self.runs.iter().filter_map(move |run| {
            let span = Window::new(from_ms, run.to_ms)?;
            from_ms = run.to_ms;
            Some((span, run.verdicts))
        })
    }

    /// Removes and returns the oldest run, or its part before `to_ms`, which must be a window's
    /// end.
    pub fn settle_next(&mut self, to_ms: i64) -> Option<(Window, Verdicts)> {
        let first = *self.runs.front()?;
        let span = Window::new(self.from_ms, first.to_ms.min(to_ms))?;
        self.from_ms = span.end();
        if first.to_ms <= to_ms {
            self.runs.pop_front();
        }
        Some((span, first.verdicts))
    }

    /// True if the history has more runs than its limit.
    pub fn is_too_long(&self, has_group_time: bool) -> bool {
        self.runs.len()
            > if has_group_time {
                UNTIMED_RUNS_MAX
            } else {
                RUNS_MAX
            }
    }

    /// Drops the windows that end after this time.
    pub fn truncate(&mut self, to_ms: i64) {
        let at = self.runs.partition_point(|run| run.to_ms < to_ms);
        self.runs.truncate(at + usize::from(to_ms > self.from_ms));
        if let Some(last) = self.runs.back_mut() {
            last.to_ms = last.to_ms.min(to_ms);
        }
    }

    fn position(&self, window: Window) -> usize {
        self.runs.partition_point(|run| run.to_ms < window.end())
    }

    pub fn heap_bytes(&self) -> usize {
        self.runs.len() * size_of::<Run>()
    }

    /// Encoding: from signed | runs: count, each: length unsigned, verdicts wide.
    pub fn save(&self, out: &mut Vec<u8>) {
        put_signed(out, self.from_ms);
        put_unsigned(out, self.runs.len() as u64);
        let mut from_ms = self.from_ms;
        for run in &self.runs {
            put_unsigned(out, run.to_ms.abs_diff(from_ms));
            run.verdicts.save(out);
            from_ms = run.to_ms;
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<History, CodecError> {
        let from_ms = reader.signed()?;
        let mut runs = VecDeque::new();
        let mut to_ms = from_ms;
        for _ in 0..reader.count()? {
            let length = reader.unsigned()?;
            to_ms = to_ms
                .checked_add_unsigned(length)
                .ok_or_else(|| reader.invalid("windows past the end of time"))?;
            let verdicts = Verdicts::restore(reader)?;
            runs.push_back(Run { to_ms, verdicts });
        }
        Ok(History { from_ms, runs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(history: &History) -> String {
        let outcome = history.runs().map(|(span, verdicts)| {
            let verdict = match verdicts.get(3) {
                Verdict::Holds => "holds",
                Verdict::Between => "between",
                Verdict::Over => "over",
                Verdict::Unknown => "unknown",
            };
            format!("{} {verdict}", span.start())
        });
        outcome.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn windows_are_replaced_added_before_and_settled() {
        let window = |start| Window::new(start, start + 10).unwrap();
        let mut holds = Verdicts::OVER;
        holds.set(3, Verdict::Holds);
        let mut history = History::default();
        history.push(20, 30, Verdicts::OVER);
        history.push(30, 60, Verdicts::OVER);
        assert_eq!(history.runs.len(), 1);
        history.replace(window(40), holds);
        assert_eq!(outcome(&history), "20 over, 40 holds, 50 over");
        history.replace(window(20), holds);
        history.replace(window(50), holds);
        assert_eq!(outcome(&history), "20 holds, 30 over, 40 holds");
        assert_eq!(history.verdicts(window(30)), Verdicts::OVER);
        history.push_front(window(10), Verdicts::UNKNOWN);
        history.push_front(window(0), holds);
        let all = "0 holds, 10 unknown, 20 holds, 30 over, 40 holds";
        assert_eq!(outcome(&history), all);

        let mut bytes = Vec::new();
        history.save(&mut bytes);
        let mut reader = Reader::new("history", &bytes);
        history = History::restore(&mut reader).unwrap();
        assert_eq!(outcome(&history), all);

        let mut settled = Vec::new();
        while let Some((span, _)) = history.settle_next(50) {
            settled.push((span.start(), span.end()));
        }
        assert_eq!(settled, [(0, 10), (10, 20), (20, 30), (30, 40), (40, 50)]);
        assert_eq!(outcome(&history), "50 holds");
        assert!(history.settle_next(50).is_none());
        while history.settle_next(100).is_some() {}
        assert!(history.runs.is_empty());
    }
}
