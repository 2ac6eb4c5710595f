//! Incidents that were over before the notifier could notify them.
//!
//! An alert may be shorter than `group_wait`. Or it fires and resolves within a moment, because its
//! source delivers minutes at a time, or its job catches up. Its receivers are then notified once,
//! of an alert that is over.

use super::alert::{Change, State};
use super::blind::RECOVERED;
use super::posted::is_posted;
use super::silence::Silence;

/// An Alertmanager passes on only what fires, so it gets such an incident as firing for this long.
/// That exceeds its default `group_wait` and `group_interval` together.
pub const HELD_MS: i64 = 6 * 60_000;
/// The `reason` of such an alert in a message.
const REASON: &str = "it resolved before it could be notified";

/// The bounds within which an incident is history; see [`super::backfill`].
#[derive(Debug, Clone, Copy)]
pub struct Past {
    pub to_ms: i64,
    /// The least event time of the records that have arrived since.
    pub arrived_from_ms: Option<i64>,
}

impl Past {
    fn has(self, end: &Change) -> bool {
        // The window of an event may be empty.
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

/// True if the change is an event or ends an incident, and nobody has silenced it. Any other
/// `reason` than these says that somebody has ended the alert. Posted alerts arrive live, so they
/// have no such incidents.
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

/// The end of an incident, for a receiver that has not heard of its beginning.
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
