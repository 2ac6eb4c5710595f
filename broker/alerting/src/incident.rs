//! Incidents that ended before a notification could be sent.
//!
//! An alert may be shorter than `group_wait`. It may also fire and resolve almost at once, because
//! its source delivers minutes of data at a time, or its job is catching up. Its receivers then get
//! a single notification, of a resolved alert.

use super::alert::{Change, State};
use super::blind::RECOVERED;
use super::posted::is_posted;
use super::silence::Silence;

/// How long such an incident is sent to an Alertmanager as firing, since it forwards only firing
/// alerts. This exceeds the sum of its default `group_wait` and `group_interval`.
pub const HELD_MS: i64 = 6 * 60_000;
/// The `reason` in the message about an alert that resolved before it was notified.
const REASON: &str = "it resolved before it could be notified";

/// The time bounds within which an incident counts as historical; see [`super::backfill`].
#[derive(Debug, Clone, Copy)]
pub struct Past {
    pub to_ms: i64,
    /// The earliest event time of the records that have arrived since the backfill began.
    pub arrived_from_ms: Option<i64>,
}

impl Past {
    fn has(self, end: &Change) -> bool {
        // Compare the start as well as the end, since the window of an event may be empty.
        let (start_ms, end_ms) = (
            end.window_start.milliseconds(),
            end.window_end.milliseconds(),
        );
        start_ms < self.to_ms
            && (self.arrived_from_ms).is_none_or(|it| start_ms < it && end_ms <= it)
    }
}

/// For how long the alert fired, in event time.
pub fn duration_ms(end: &Change) -> i64 {
    end.window_end.milliseconds() - end.began_at().milliseconds()
}

/// True if the change is an event or ends an incident, and is neither historical nor silenced. A
/// `reason` other than expiry or recovery means that somebody ended the alert. Posted alerts arrive
/// live, so they have no such incidents.
pub fn needs_notification<'s>(
    end: &Change,
    mut silences: impl Iterator<Item = &'s Silence>,
    (past, now_ms): (Option<Past>, i64),
) -> bool {
    let (began_ms, ended_ms) = (end.began_at().milliseconds(), end.window_end.milliseconds());
    let covers = |silence: &Silence| silence.starts_at <= began_ms && ended_ms <= silence.ends_at;
    end.state == State::Resolved
        && !is_posted(end)
        && (end.has_expired() || end.reason.as_deref().is_none_or(|it| it == RECOVERED))
        && end.fired_at.is_some()
        && !past.is_some_and(|it| it.has(end))
        && !silences.any(|it| (it.is_active(now_ms) || covers(it)) && it.matches(end))
}

/// Copies the end of an incident, with a `reason` that says that its start was never notified.
pub fn unnotified(end: &Change) -> Change {
    Change {
        reason: Some(match &end.reason {
            Some(reason) if end.has_expired() => format!("{reason}; {REASON}"),
            _ => REASON.to_owned(),
        }),
        ..end.clone()
    }
}

pub fn is_unnotified(change: &Change) -> bool {
    (change.reason.as_ref()).is_some_and(|it| it.ends_with(REASON))
}
