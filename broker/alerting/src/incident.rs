//! Incidents that were over before the notifier could notify them.
//!
//! An alert may be shorter than `group_wait`. Or it fires and resolves within a moment, because its
//! source delivers minutes at a time, or its job catches up. Its receivers are then notified once,
//! of an alert that is over.

use super::alert::{Change, State};
use super::blind::RECOVERED;
use super::posted::is_posted;
use super::silence::Silence;

/// An incident that ended longer ago is history.
const RECENT_MS: i64 = 3_600_000;
/// An Alertmanager passes on only what fires, so it gets such an incident as firing for this long.
/// That exceeds its default `group_wait` and `group_interval` together.
pub const HELD_MS: i64 = 6 * 60_000;
/// The `reason` of such an alert in a message.
const REASON: &str = "it resolved before it could be notified";

/// For how long the alert fired, in event time.
pub fn duration_ms(end: &Change) -> i64 {
    end.window_end.milliseconds() - end.began_at().milliseconds()
}

/// True if the change ends a recent incident that nobody has silenced. An alert that ends with a
/// `reason` was ended by somebody or has expired, so its duration says nothing. The exception is a
/// blind rule that has recovered. Posted alerts arrive live, so they have no such incidents.
pub fn is_news<'s>(
    end: &Change,
    mut silences: impl Iterator<Item = &'s Silence>,
    now_ms: i64,
) -> bool {
    let (began_ms, ended_ms) = (end.began_at().milliseconds(), end.window_end.milliseconds());
    let covers = |silence: &Silence| silence.starts_at <= began_ms && ended_ms <= silence.ends_at;
    end.state == State::Resolved
        && !is_posted(end)
        && end.reason.as_deref().is_none_or(|it| it == RECOVERED)
        && end.fired_at.is_some()
        && now_ms - ended_ms <= RECENT_MS
        && !silences.any(|it| (it.is_active(now_ms) || covers(it)) && it.matches(end))
}

/// The end of an incident, for a receiver that has not heard of its beginning.
pub fn unnotified(end: &Change) -> Change {
    Change {
        reason: Some(REASON.to_owned()),
        ..end.clone()
    }
}

pub fn is_unnotified(change: &Change) -> bool {
    change.reason.as_deref() == Some(REASON)
}
