//! Decides when the windows of a group are evaluated, if the source has `allowed_lateness: auto`.
//!
//! The watermark follows the fastest sender. For a slower one, a window that is over may still be
//! empty or half filled. So the group's newest window, and the empty ones after it, may wait:
//!
//! - **Lag.** If the newest result arrives after its window is over, it waits for the next result.
//!   Without one, the windows are evaluated as much later as the group was behind, plus a margin.
//! - **Less than a window of lag.** If a revision has changed the verdicts on the newest window,
//!   the next one waits for one more window. That goes on as long as it changes the verdicts.
//! - **Outage.** If an evaluation is overdue by the broker's clock, senders may have queues to
//!   replay. Windows from before the recovery then change no alert for a while.
//!
//! All times come from the internal log, so a replay decides the same.

use super::history::Verdicts;
use super::{Judge, Rules};
use crate::types::codec::{CodecError, Reader, put_bool, put_signed};
use crate::windowing::window::Window;

/// The lag is measured in whole windows, and the newest window needs one more to fill.
const MARGIN_WINDOWS: i64 = 2;
/// A group whose last result in a backlog is older than this counts as stopped.
const ASSUMED_LAG_MS_MAX: i64 = 180_000;
/// An evaluation is overdue this long after the idle timeout, by which a quiet stream delays it.
const OVERDUE_MS_MIN: i64 = 5_000;
const IDLE_TIMEOUT_MS_MAX: i64 = 60_000;
/// After an outage, senders get as long as it has lasted, up to this time.
const RECOVERY_MS_MAX: i64 = 120_000;
/// Timers go by event time, so a held window is looked at again at this interval.
const RECHECK_MS: i64 = 5_000;

/// The times of the batch that merge applies.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct BatchTimes {
    /// The watermark before the batch.
    pub(crate) watermark: i64,
    /// The time up to which windows are over, also by the clock: before the batch, and after it.
    pub(crate) over_before: i64,
    pub(crate) over_after: i64,
    pub(crate) clock_ms: i64,
}

/// The window of a group that is evaluated next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub window: Window,
    pub has_result: bool,
    /// True if no later window has a result to evaluate.
    pub is_last: bool,
}

/// See the top of this file. The default lets nothing wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timing {
    /// The delay of the empty windows after the newest result.
    lag_ms: i64,
    /// The delay of the newest result.
    wait_ms: i64,
    /// True if the first result of the last window gave other verdicts than its revision.
    was_misled: bool,
    /// The verdicts on the first result of the window that waits for that reason.
    first: Option<Verdicts>,
    /// The broker's time at which the next evaluation is expected.
    expected_at_ms: Option<i64>,
    recovery: Option<Recovery>,
    /// No new window is evaluated before this event time.
    held_to: Option<i64>,
}

/// The time after an outage, by the broker's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Recovery {
    from_ms: i64,
    until_ms: i64,
}

fn length_ms(window: Window) -> i64 {
    window.end().saturating_sub(window.start())
}

impl Timing {
    pub fn lag_ms(&self) -> i64 {
        self.lag_ms
    }

    /// The target is evaluated when the returned window is over.
    pub fn due(&self, judge: &Judge, target: Target) -> Window {
        let delay_ms = match (target.is_last, target.has_result) {
            _ if judge.has_judged(target.window) => return target.window,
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

    /// Call this first whenever a batch reaches the group.
    pub fn detect_outage(&mut self, rules: &Rules, times: BatchTimes) {
        let overdue_ms = self
            .expected_at_ms
            .map_or(0, |it| times.clock_ms.saturating_sub(it));
        let usual_ms = rules.source.idle_timeout_ms.min(IDLE_TIMEOUT_MS_MAX) + OVERDUE_MS_MIN;
        // Where time only moves in bursts, a window must not be held again and again.
        if overdue_ms > usual_ms && self.held_to.is_none() {
            self.recovery = Some(Recovery {
                from_ms: times.clock_ms,
                until_ms: times
                    .clock_ms
                    .saturating_add(overdue_ms.min(RECOVERY_MS_MAX)),
            });
        }
        self.recovery
            .take_if(|it| !(it.from_ms..it.until_ms).contains(&times.clock_ms));
    }

    /// Call this last, with the result of [`Timing::due`].
    pub fn expect(&mut self, due: Option<Window>, times: BatchTimes) {
        let left_ms = due.map(|it| it.max_timestamp().saturating_sub(times.over_after).max(0));
        self.expected_at_ms = left_ms.map(|it| times.clock_ms.saturating_add(it));
    }

    /// Takes the arrival of a result that no result of a later window has preceded.
    pub fn note_newest(
        &mut self,
        rules: &Rules,
        judge: &mut Judge,
        window: Window,
        times: BatchTimes,
    ) {
        if judge.seen_to() >= Some(window.end()) {
            return;
        }
        self.held_to = None;
        let step_ms = length_ms(window).max(1);
        let with_margin = |ms: i64| (ms / step_ms + MARGIN_WINDOWS).saturating_mul(step_ms);
        let behind_ms = times.over_before.saturating_sub(window.max_timestamp());
        if behind_ms < 0 {
            self.wait_ms = 0;
            // In a backlog, all results arrive before their windows are over. A recent one may be
            // that of a slow sender.
            let is_backlog = times.over_after >= window.max_timestamp().saturating_add(step_ms);
            let age_ms = times.clock_ms.saturating_sub(window.end());
            if (is_backlog || times.over_before == i64::MIN)
                && (0..ASSUMED_LAG_MS_MAX).contains(&age_ms)
            {
                self.lag_ms = with_margin(age_ms);
            } else if !is_backlog && judge.seen_to().is_some() {
                self.lag_ms = 0;
            }
        } else if behind_ms > rules.forget_after_ms {
            (self.lag_ms, self.wait_ms) = (0, 0);
        } else {
            self.lag_ms = with_margin(behind_ms);
            // If only the clock has passed the window, no other sender has cut it short.
            self.wait_ms = if window.is_closed_at(times.watermark) {
                self.lag_ms
            } else {
                0
            };
            judge.withdraw_silence(rules, window);
        }
    }

    /// Returns false if a target that is due has to wait longer. [`Timing::due`] then tells a time
    /// after `over_at`.
    pub fn admit(
        &mut self,
        (rules, judge): (&Rules, &Judge),
        group: &[u8],
        (target, result): (Target, Option<&str>),
        over_at: i64,
    ) -> bool {
        let window = target.window;
        let verdicts = || judge.preview(rules, group, window, result);
        if judge.has_judged(window) {
            self.was_misled |=
                judge.seen_to() == Some(window.end()) && verdicts() != judge.verdicts(window);
            return true;
        }
        let is_newest = target.is_last && target.has_result;
        if self.recovery.is_some_and(|it| window.start() < it.from_ms)
            && (is_newest || !target.has_result)
            && judge.would_change(rules, window, verdicts())
        {
            self.held_to = Some(over_at.saturating_add(RECHECK_MS));
            return false;
        }
        self.held_to = None;
        let has_just_ended = over_at < window.max_timestamp().saturating_add(length_ms(window));
        if is_newest && self.was_misled && has_just_ended {
            self.first = self.first.or_else(|| Some(verdicts()));
            self.wait_ms = length_ms(window);
            return false;
        }
        if let Some(first) = self.first.take() {
            self.was_misled = first != verdicts();
        }
        true
    }

    /// ```text
    /// lag signed | wait signed | was misled u8 | has first u8, its verdicts wide
    /// | expected at, recovery from, recovery until, held to: each is set u8, the time signed
    /// ```
    pub fn save(&self, out: &mut Vec<u8>) {
        put_signed(out, self.lag_ms);
        put_signed(out, self.wait_ms);
        put_bool(out, self.was_misled);
        put_bool(out, self.first.is_some());
        self.first.iter().for_each(|it| it.save(out));
        let (from_ms, until_ms) = self.recovery.map(|it| (it.from_ms, it.until_ms)).unzip();
        for time in [self.expected_at_ms, from_ms, until_ms, self.held_to] {
            put_bool(out, time.is_some());
            time.iter().for_each(|it| put_signed(out, *it));
        }
    }

    pub fn restore(reader: &mut Reader<'_>) -> Result<Timing, CodecError> {
        let time = |reader: &mut Reader<'_>| reader.bool()?.then(|| reader.signed()).transpose();
        Ok(Timing {
            lag_ms: reader.signed()?,
            wait_ms: reader.signed()?,
            was_misled: reader.bool()?,
            first: reader
                .bool()?
                .then(|| Verdicts::restore(reader))
                .transpose()?,
            expected_at_ms: time(reader)?,
            recovery: time(reader)?
                .zip(time(reader)?)
                .map(|(from_ms, until_ms)| Recovery { from_ms, until_ms }),
            held_to: time(reader)?,
        })
    }
}
