//! Decides for how long a combine task sleeps, and whether a commit wakes it.

use std::ops::Range;
use std::sync::Arc;

use streamgauge_catalog::version::{Gate, HandoverPhase};
use streamgauge_stream::combine::Combiner;
use tokio::sync::Notify;

use super::{CombineTask, QUIET_TICK_MS, Running, WAIT_MS_MAX};
use crate::source::arrivals::{Arrivals, Role};
use crate::spec::TimeSpec;

/// A job wakes this long (in event time) before a window can close, to read the remaining records
/// in time.
const HEAD_START_MS: i64 = 50;

/// Jobs at rest align flushes to this many slots per interval, to share wake-ups and syncs.
pub(super) const PHASES: i64 = 10;

pub(super) struct Pacing {
    /// Set if reading the job's records can be deferred until a window is about to close.
    arrivals: Option<Arrivals>,
    /// True for alert rules over windows, which set a timer for each window's end.
    has_timer: bool,
    /// The greatest event time that the task has read.
    newest_ms: i64,
    /// When the task last received records, a response about source time, or a new `wanted_ms`.
    pub active_at_ms: i64,
    /// The event time that a downstream job is waiting for.
    pub wanted_ms: Option<i64>,
    /// True while the task defers reading, so newly committed source records do not wake it.
    pub is_asleep: bool,
    /// True while no window is about to end.
    is_at_rest: bool,
    /// With `time: append`, the time from which a window is about to close, even without records.
    pub closes_at_ms: i64,
    /// Whether all sources have a local replica, and when that was checked. The end offset of a
    /// remote partition is tracked only while the task waits for its commits.
    is_local: (bool, i64),
}

impl Pacing {
    pub fn new(task: &CombineTask, combiner: &Combiner, has_mirrors: bool, now_ms: i64) -> Pacing {
        let spec = &task.spec;
        let is_steady = spec.phase == HandoverPhase::Run
            && spec.gate == Gate::Open
            && spec.version.end.is_none();
        let input = spec.inputs.first().filter(|_| is_steady && !has_mirrors);
        let of_records = input.filter(|it| matches!(it.time, TimeSpec::Records | TimeSpec::Append));
        let watched = of_records.zip(combiner.deferrable_time());
        Pacing {
            arrivals: watched
                .map(|(it, time)| task.job.config.reads.arrivals(it.topic.topic_id, time)),
            has_timer: input.is_some_and(|it| matches!(it.time, TimeSpec::Reports { .. })),
            newest_ms: i64::MIN,
            active_at_ms: now_ms,
            wanted_ms: None,
            is_asleep: false,
            is_at_rest: false,
            closes_at_ms: i64::MAX,
            is_local: (false, i64::MIN),
        }
    }

    /// Notified when a sleeping task must read.
    pub fn woken(&self) -> Arc<Notify> {
        self.arrivals
            .as_ref()
            .map(|it| Arc::clone(&it.woken))
            .unwrap_or_default()
    }
}

impl Running<'_> {
    pub(super) fn note_read(&mut self, partition: i32, offsets: Range<i64>, now_ms: i64) {
        let pacing = &mut self.pacing;
        pacing.active_at_ms = now_ms;
        if let Some(arrivals) = &pacing.arrivals {
            pacing.newest_ms = pacing.newest_ms.max(self.combiner.newest_ms(partition));
            let at_ms = arrivals.note_read(partition, offsets, pacing.newest_ms, now_ms);
            if pacing.is_asleep {
                self.combiner.note_arrival(partition, at_ms);
            }
        }
    }

    /// Decides whether the task sleeps through commits. Call this when there is nothing to read.
    /// Returns true if it has just woken, and so must subscribe to commits and check again.
    pub(super) fn pace(&mut self, is_held_back: bool, now_ms: i64) -> bool {
        let pacing = &mut self.pacing;
        let has_settled = now_ms.saturating_sub(pacing.active_at_ms) > WAIT_MS_MAX;
        let Some(arrivals) = &mut pacing.arrivals else {
            pacing.is_at_rest = pacing.has_timer && has_settled;
            return false;
        };
        if now_ms.abs_diff(pacing.is_local.1) >= WAIT_MS_MAX.unsigned_abs() {
            pacing.is_local = (
                self.task.sources.values().all(|it| it.parts().is_some()),
                now_ms,
            );
        }
        let wake_at_ms = self
            .combiner
            .closing_event_ms()
            .saturating_sub(HEAD_START_MS);
        let follows_clock = self.task.plan.event_time.follows_clock();
        pacing.closes_at_ms = if follows_clock { wake_at_ms } else { i64::MAX };
        let role = if is_held_back || self.delegation.is_active() || self.store_wait.is_some() {
            arrivals.resign();
            Role::Closes
        } else {
            match arrivals.role(pacing.newest_ms, wake_at_ms, now_ms) {
                _ if now_ms >= pacing.closes_at_ms => Role::Closes,
                Role::Sleeps if !pacing.is_local.0 => Role::Watches,
                role => role,
            }
        };
        // A quiet job does not sleep, since its next record matters to downstream jobs.
        let is_quiet = self.combiner.is_quiet();
        pacing.is_at_rest = if is_quiet {
            has_settled
        } else {
            role != Role::Closes
        };
        let was_asleep =
            std::mem::replace(&mut pacing.is_asleep, role == Role::Sleeps && !is_quiet);
        was_asleep && !pacing.is_asleep
    }

    /// The deadline for the next flush, which marks idle sources and sends empty offset ranges.
    pub(super) fn tick_at_ms(&self) -> i64 {
        let after = |interval_ms: i64| self.flushed_at_ms.saturating_add(interval_ms);
        if !self.pacing.is_at_rest {
            return if self.dirty {
                i64::MAX
            } else {
                after(QUIET_TICK_MS)
            };
        }
        let hold_ms = self.task.job.config.flush_interval_ms;
        let interval_ms = if self.pacing.is_asleep || self.dirty {
            hold_ms
        } else {
            WAIT_MS_MAX
        };
        let by_interval = after(interval_ms);
        let by_interval =
            by_interval.saturating_sub(by_interval.rem_euclid((interval_ms / PHASES).max(1)));
        by_interval.min(self.combiner.closing_clock_ms(self.flushed_at_ms))
    }
}
