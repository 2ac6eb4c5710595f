//! The rules for when a group's receiver is notified next.
//!
//! A group needs a message if an alert fires that its receiver has not been notified of, or if an
//! alert has resolved that the receiver still considers firing. Such changes wait for `group_wait`,
//! so that alerts which occur together are sent together, and until `group_interval` has passed
//! since the last message. Without changes, the message is repeated after `repeat_interval`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::alert::AlertId;
use super::policy::{Manner, Policy, REFRESH_INTERVAL_MS, RESOLVED_KEPT_MS};
use super::silence::Hush;

/// The due time of a group for which nothing is scheduled.
pub const NEVER: i64 = i64::MAX;

/// The backoff after a failed delivery. It doubles with each further failure.
const PAUSE_MS: i64 = 2_000;
const PAUSE_MS_MAX: i64 = 5 * 60_000;

/// What the receiver of a group has been notified of. This is persisted in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedAlerts {
    /// The alerts that the receiver considers firing.
    pub firing: BTreeSet<AlertId>,
    /// Alerts that the receiver may or may not consider firing, because it is unknown whether a
    /// message about them arrived. The receiver is notified again if such an alert fires, and also
    /// if it has resolved.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub maybe: BTreeSet<AlertId>,
    /// The alerts in `maybe` that fired and resolved before any message was sent.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unnotified: BTreeSet<AlertId>,
    /// The time of the last message that arrived, in milliseconds since the epoch.
    pub at: i64,
    /// The number of attempts since `at`, all of which failed or got no response.
    #[serde(default)]
    pub tries: u32,
    #[serde(default)]
    pub tried_at: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The number of events that await a message, beyond those that it shows as examples.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: usize,
    /// Set for `group_interval` after a message that has left out events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_flooded: bool,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// An alert of the group.
#[derive(Debug, Clone, Copy)]
pub struct Member {
    pub id: AlertId,
    pub is_firing: bool,
    /// When the notifier observed that the alert started or stopped firing.
    pub changed_at: i64,
    pub hush: Hush,
}

impl NotifiedAlerts {
    /// Whether the receiver must be notified when the alert resolves.
    pub fn awaits_end(&self, id: AlertId) -> bool {
        self.firing.contains(&id) || self.maybe.contains(&id)
    }

    /// The alerts that the receiver may consider firing, without timestamps and retry counts.
    pub(crate) fn awaited(&self) -> NotifiedAlerts {
        NotifiedAlerts {
            maybe: &self.firing | &self.maybe,
            ..NotifiedAlerts::default()
        }
    }

    /// Whether there is no state to persist.
    pub fn is_empty(&self) -> bool {
        self.firing.is_empty() && self.maybe.is_empty() && self.tries == 0 && !self.is_flooded
    }

    /// Keeps only the alerts for which `is_kept` returns true.
    pub fn retain(&mut self, is_kept: impl Fn(&AlertId) -> bool) {
        self.firing.retain(&is_kept);
        self.unnotified.retain(&is_kept);
        self.maybe.retain(is_kept);
    }

    /// The earliest time for a retry after a failed delivery, or `i64::MIN` if none has failed.
    fn retry_at(&self, pause_ms_max: i64) -> i64 {
        if self.tries == 0 {
            return i64::MIN;
        }
        let doublings = (self.tries - 1).min(16);
        self.tried_at + (PAUSE_MS << doublings).min(pause_ms_max)
    }

    /// The earliest time for the next message about a flood of events.
    pub fn flooded_until(&self, policy: &Policy) -> Option<i64> {
        (self.is_flooded).then(|| self.at + policy.group_interval_ms)
    }

    /// The time at which to check the group again. A message is due if it is not in the future.
    pub fn due_at(
        &self,
        policy: &Policy,
        members: impl Iterator<Item = Member>,
        now_ms: i64,
    ) -> i64 {
        let due_at = match policy.manner {
            Manner::Messages => {
                let due_at = self.message_due_at(policy, members);
                let calm_at = self.flooded_until(policy).filter(|it| *it > now_ms);
                return calm_at.unwrap_or(due_at);
            }
            Manner::Discarded => return NEVER,
            Manner::Refreshed => self.refresh_due_at(members, now_ms),
        };
        // Cap the backoff at the refresh interval, or the Alertmanager's alerts would expire.
        due_at.max(self.retry_at(REFRESH_INTERVAL_MS))
    }

    fn message_due_at(&self, policy: &Policy, members: impl Iterator<Item = Member>) -> i64 {
        let (mut changes_at, mut repeat_at, mut look_at) = (NEVER, NEVER, NEVER);
        for member in members {
            let ended_at = match member.hush {
                Hush::Lasts { until, .. } => {
                    look_at = look_at.min(until);
                    continue;
                }
                Hush::Over(ended_at) => ended_at,
            };
            let is_notified = self.firing.contains(&member.id);
            let needs_notification = match member.is_firing {
                true => !is_notified,
                false => self.awaits_end(member.id),
            };
            if needs_notification {
                changes_at = changes_at.min(member.changed_at + policy.group_wait_ms);
            } else if is_notified {
                // Notify again when a silence ends, as whoever silenced the alert expects.
                let again_at = ended_at.filter(|ended_at| *ended_at > self.at);
                changes_at = changes_at.min(again_at.unwrap_or(NEVER));
                repeat_at = repeat_at.min(self.at + policy.repeat_interval_ms);
            }
        }
        if changes_at != NEVER && !self.firing.is_empty() {
            changes_at = changes_at.max(self.at + policy.group_interval_ms);
        }
        let message_at = changes_at.min(repeat_at).max(self.retry_at(PAUSE_MS_MAX));
        message_at.min(look_at)
    }

    fn refresh_due_at(&self, members: impl Iterator<Item = Member>, now_ms: i64) -> i64 {
        let due_at = members.map(|member| match member.hush {
            _ if is_refreshed(&member, now_ms) => {
                match member.is_firing == self.firing.contains(&member.id) {
                    true => self.at + REFRESH_INTERVAL_MS,
                    false => member.changed_at,
                }
            }
            Hush::Lasts { until, .. } if member.is_firing => until,
            _ => NEVER,
        });
        due_at.min().unwrap_or(NEVER)
    }
}

/// Whether the alert must be sent to a downstream Alertmanager.
///
/// A silence suppresses only alerts that began during it. An alert that the Alertmanager already
/// has is still refreshed, or the Alertmanager would report it as resolved.
pub fn is_refreshed(member: &Member, now_ms: i64) -> bool {
    match member.hush {
        _ if !member.is_firing => now_ms < member.changed_at + RESOLVED_KEPT_MS,
        Hush::Lasts { since, .. } => member.changed_at < since,
        Hush::Over(_) => true,
    }
}
