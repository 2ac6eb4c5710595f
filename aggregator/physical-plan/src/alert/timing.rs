//! Decides when the windows of a group are evaluated, if late records revise the source.
//!
//! The watermark follows the fastest producer, so for a slower one, a window that has ended may
//! still be empty or incomplete. The evaluation of a group's newest window, and of the empty ones
//! after it, is therefore delayed in these cases:
//!
//! - **Lag.** If the newest result arrives after its window is over, it waits for the next result.
//!   Without one, the windows are evaluated as much later as the group was behind, plus a margin.
//! - **Less than a window of lag.** If a revision has changed the verdicts on the newest window,
//!   the next one waits for one more window. That goes on as long as it changes the verdicts.
//! - **Batches.** A sender that was behind a moment ago keeps its lag, though a result is on time.
//! - **A clock that stands or steps back.** While records revise the group's earlier windows, its
//!   empty ones wait. If the group then skips them, they change no alert.
//! - **An outage of brokers.** Senders have queues to replay, or are stuck until their requests
//!   time out, so any window may lack records. An empty window waits if it would change an alert,
//!   and another one if it raises an alert that an empty one would raise too.
//! - **Old records on an idle source.** The clock has passed all their windows, but the source
//!   emits the last one only when it is idle again. Empty windows wait for that report.
//!
//! All times come from the internal log, so a replay makes the same decisions.

use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed};

use super::history::Verdicts;
use super::{RuleEvaluator, Rules};

/// Windows added to a group's lag: one for rounding, and one for the newest window to fill.
const MARGIN_WINDOWS: i64 = 2;
/// In a backlog, a group whose last result is older than this counts as stopped, not lagging.
const ASSUMED_LAG_MS_MAX: i64 = 180_000;
/// The interval for checking a held window again, since timers fire only by event time.
const RECHECK_MS: i64 = 5_000;

/// The value of `held_to` while waiting for producers after a broker outage. No watermark reaches
/// it: the broker's clock ends that wait, through [`Timing::release`].
pub const HELD_FOR_PRODUCERS: i64 = i64::MAX / 4;

/// The largest lag attributed to batching. A producer further behind is replaying a queue.
const BATCH_MS_MAX: i64 = 900_000;
/// Bounds on how long a revision delays empty windows, which is otherwise one window length.
const REVISED_MS: (i64, i64) = (1_500, 300_000);

/// The watermarks and clock time of the batch that merge is applying.
#[derive(Clone, Copy, Debug)]
pub struct BatchTimes {
    /// The watermark before the batch.
    pub watermark: i64,
    /// The time up to which windows have ended, by watermark or clock, before and after the batch.
    pub over_before: i64,
    pub over_after: i64,
    pub clock_ms: i64,
    /// True while producers may still have records queued because of a broker outage.
    pub awaits_producers: bool,
}

/// The window of a group that is evaluated next.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub window: Window,
    pub has_result: bool,
    /// True if no later window has a result to evaluate.
    pub is_last: bool,
}

/// The evaluation delays of one group; see the module documentation. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// The delay of the empty windows after the newest result.
    lag_ms: i64,
    /// The delay of the newest result.
    wait_ms: i64,
    /// True if a revision of the last window changed the verdicts of its first result.
    was_misled: bool,
    /// The verdicts on the first result of a window that is delayed because of `was_misled`.
    first: Option<Verdicts>,
    /// No new window is evaluated before this event time.
    held_to: Option<i64>,
    /// The lag does not shrink for the windows that begin before this time.
    lag_kept_to: Option<i64>,
    /// The broker's clock time at the last revision of a window that had ended.
    revised_at_ms: Option<i64>,
    /// How long revisions have delayed the evaluation of the group's empty windows.
    stalled_ms: i64,
}

fn length_ms(window: Window) -> i64 {
    window.end().saturating_sub(window.start())
}

impl Timing {
    pub fn lag_ms(&self) -> i64 {
        self.lag_ms
    }

    pub fn stalled_ms(&self) -> i64 {
        self.stalled_ms
    }

    /// Returns the target's window shifted by its delay. Evaluation is due when that window ends.
    pub fn due(&self, evaluator: &RuleEvaluator, target: Target) -> Window {
        let delay_ms = match (target.is_last, target.has_result) {
            _ if evaluator.has_evaluated(target.window) => return target.window,
            (true, true) => self.wait_ms,
            (true, false) => self.lag_ms,
            (false, _) => 0,
        };
        let end = target
            .window
            .end()
            .saturating_add(delay_ms)
            .max(self.held_to.unwrap_or(i64::MIN));
        Window::new(end.saturating_sub(length_ms(target.window)), end).unwrap_or(target.window)
    }

    /// Ends the wait for producers after a broker outage.
    pub fn release(&mut self) {
        self.held_to.take_if(|it| *it == HELD_FOR_PRODUCERS);
    }

    /// Updates the delays when a result arrives for the group's newest window.
    pub fn note_newest(
        &mut self,
        rules: &Rules,
        evaluator: &mut RuleEvaluator,
        window: Window,
        times: BatchTimes,
    ) {
        if evaluator.seen_to() >= Some(window.end()) {
            self.revised_at_ms = Some(times.clock_ms);
            return;
        }
        (self.held_to, self.revised_at_ms) = (None, None);
        let step_ms = length_ms(window).max(1);
        if std::mem::take(&mut self.stalled_ms) >= step_ms {
            evaluator.skip_silence();
        }
        let kept_ms = if Some(window.start()) < self.lag_kept_to {
            self.lag_ms
        } else {
            0
        };
        let with_margin = |ms: i64| (ms / step_ms + MARGIN_WINDOWS).saturating_mul(step_ms);
        let behind_ms = times.over_before.saturating_sub(window.max_timestamp());
        if behind_ms < 0 {
            self.wait_ms = 0;
            // In a backlog, every result arrives before its window has ended. A recent one may be
            // from a slow producer, so use its age as the lag.
            let is_backlog = times.over_after >= window.max_timestamp().saturating_add(step_ms);
            let age_ms = times.clock_ms.saturating_sub(window.end());
            if (is_backlog || times.over_before == i64::MIN)
                && (0..ASSUMED_LAG_MS_MAX).contains(&age_ms)
            {
                self.lag_ms = with_margin(age_ms);
            } else if !is_backlog && evaluator.seen_to().is_some() {
                self.lag_ms = kept_ms;
            }
        } else if behind_ms > rules.forget_after_ms {
            (self.lag_ms, self.wait_ms) = (0, 0);
        } else {
            self.lag_ms = with_margin(behind_ms);
            // Delay the result only if the watermark, not just the clock, has passed the window: a
            // faster producer may then have closed it early. A single row is always complete.
            let is_cut = window.is_closed_at(times.watermark) && !rules.source.has_irregular_rows();
            self.wait_ms = if is_cut { self.lag_ms } else { 0 };
            if self.lag_ms >= kept_ms {
                let is_batch = behind_ms <= BATCH_MS_MAX && !times.awaits_producers;
                self.lag_kept_to = is_batch.then(|| times.over_before.saturating_add(self.lag_ms));
            }
            self.lag_ms = self.lag_ms.max(kept_ms);
            evaluator.withdraw_silence(rules, window);
        }
    }

    /// Returns true if a due target may be evaluated, and false if it must wait longer.
    /// [`Timing::due`] then returns a time after `over_at`.
    pub fn admit(
        &mut self,
        (rules, evaluator): (&Rules, &RuleEvaluator),
        group: &[u8],
        (target, result): (Target, Option<&str>),
        (over_at, times): (i64, BatchTimes),
    ) -> bool {
        let (window, clock_ms) = (target.window, times.clock_ms);
        let verdicts = || evaluator.preview(rules, group, window, result);
        if evaluator.has_evaluated(window) {
            self.was_misled |= evaluator.seen_to() == Some(window.end())
                && verdicts() != evaluator.verdicts(window);
            return true;
        }
        let is_newest = target.is_last && target.has_result;
        let is_silence = target.is_last && !target.has_result;
        if times.awaits_producers
            && (is_silence && evaluator.would_change(rules, window, verdicts())
                || evaluator.would_raise_if_empty(rules, group, window, verdicts()))
        {
            self.held_to = Some(HELD_FOR_PRODUCERS);
            return false;
        }
        let since_ms = clock_ms - length_ms(window).clamp(REVISED_MS.0, REVISED_MS.1);
        let is_live = over_at.abs_diff(clock_ms) <= BATCH_MS_MAX.unsigned_abs();
        if is_silence && is_live && self.revised_at_ms > Some(since_ms) {
            // Count only the time for which the windows are held: they may have been overdue
            // before.
            let recheck_ms = RECHECK_MS.min(length_ms(window));
            self.stalled_ms += self.held_to.map_or(0, |_| recheck_ms);
            self.held_to = Some(over_at.saturating_add(recheck_ms.max(2)));
            return false;
        }
        (self.held_to, self.stalled_ms) = (None, 0);
        let has_just_ended = over_at < window.max_timestamp().saturating_add(length_ms(window));
        if is_newest && self.was_misled && has_just_ended {
            self.first = self.first.or_else(|| Some(verdicts()));
            self.wait_ms = length_ms(window);
            return false;
        }
        if let Some(first) = self.first.take() {
            self.was_misled = first != verdicts();
        }
        let behind_ms = times.over_before.saturating_sub(window.max_timestamp());
        if is_newest && behind_ms > rules.forget_after_ms && times.over_before > times.watermark {
            self.held_to = Some(over_at.saturating_add(RECHECK_MS));
        }
        true
    }

    /// ```text
    /// lag, wait, stalled signed | was misled u8 | has first u8, its verdicts wide
    /// | an unused time, held for producers, an unused one, held to, an unused one, lag kept to,
    ///   revised at: each is set u8, the time signed
    /// | up to level 34: at most two unused times, signed
    /// ```
    pub fn save(&self, out: &mut Vec<u8>) {
        put_signed(out, self.lag_ms);
        put_signed(out, self.wait_ms);
        put_signed(out, self.stalled_ms);
        put_bool(out, self.was_misled);
        put_bool(out, self.first.is_some());
        self.first.iter().for_each(|it| it.save(out));
        // Write a hold for producers as the second time, which release 0.1.6 ignores on its own.
        // That release would never end such a hold.
        for time in [
            None,
            self.held_to.filter(|it| *it == HELD_FOR_PRODUCERS),
            None,
            self.held_to.filter(|it| *it != HELD_FOR_PRODUCERS),
            None,
            self.lag_kept_to,
            self.revised_at_ms,
        ] {
            put_bool(out, time.is_some());
            time.iter().for_each(|it| put_signed(out, *it));
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Timing, CodecError> {
        let time = |reader: &mut Reader<'_>| reader.bool()?.then(|| reader.signed()).transpose();
        let timing = Timing {
            lag_ms: reader.signed()?,
            wait_ms: reader.signed()?,
            stalled_ms: reader.signed()?,
            was_misled: reader.bool()?,
            first: reader
                .bool()?
                .then(|| Verdicts::restore(reader))
                .transpose()?,
            held_to: {
                let [_, second, _, held_to] =
                    [time(reader)?, time(reader)?, time(reader)?, time(reader)?];
                held_to.or(second.filter(|it| *it == HELD_FOR_PRODUCERS))
            },
            lag_kept_to: time(reader).and_then(|_| time(reader))?,
            revised_at_ms: time(reader)?,
        };
        reader.exact(reader.remaining())?;
        Ok(timing)
    }
}
