//! When a receiver is notified, with the names and meaning of Alertmanager's settings.

use std::collections::BTreeMap;

use super::alert::Change;
use super::matcher::Dialect;

/// The interval at which alerts are resent to an Alertmanager. It treats an alert as resolved after
/// [`REFRESHED_FOR_MS`] without a refresh.
pub const REFRESH_INTERVAL_MS: i64 = 60_000;
pub const REFRESHED_FOR_MS: i64 = 4 * REFRESH_INTERVAL_MS;
/// How long a resolved alert is resent to an Alertmanager, in case that was unreachable.
pub const RESOLVED_KEPT_MS: i64 = 15 * 60_000;

/// The grouping and timing settings of one receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    pub manner: Manner,
    /// Alerts with equal values for these labels share a message.
    pub group_by: GroupBy,
    /// How long the first message of a group waits for more alerts.
    pub group_wait_ms: i64,
    /// The minimum time between two messages of a group, other than repeats.
    pub group_interval_ms: i64,
    /// The time after which a message is repeated if nothing has changed.
    pub repeat_interval_ms: i64,
    pub send_resolved: bool,
    /// As in Alertmanager, an alert that fires for less than `group_wait` is not sent.
    pub drops_short_alerts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// The receiver gets a message about what has changed in a group.
    Messages,
    /// The receiver periodically gets all alerts and groups them itself, as an Alertmanager
    /// expects.
    Refreshed,
    /// The receiver gets nothing.
    Discarded,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupBy {
    Labels(Vec<String>),
    /// Every alert is a group of its own. Written as `...`.
    Everything,
}

/// Alertmanager's defaults.
impl Default for Policy {
    fn default() -> Policy {
        Policy {
            manner: Manner::Messages,
            group_by: GroupBy::Labels(Vec::new()),
            group_wait_ms: 30_000,
            group_interval_ms: 5 * 60_000,
            repeat_interval_ms: 4 * 3_600_000,
            send_resolved: true,
            drops_short_alerts: true,
        }
    }
}

impl Policy {
    /// The defaults for a native receivers file. Alerts are grouped by name and severity, so a page
    /// is neither delayed by a ticket nor merged into its incident. Short alerts are sent too.
    pub fn native() -> Policy {
        Policy {
            group_by: GroupBy::Labels(["alert", "severity"].map(str::to_owned).into()),
            drops_short_alerts: false,
            ..Policy::default()
        }
    }

    /// Returns the labels that identify the alert's group, with the alert's name as `alertname`.
    pub fn group_of(&self, change: &Change) -> BTreeMap<String, String> {
        self.group_in(Dialect::Native, change)
    }

    pub(crate) fn group_in(&self, dialect: Dialect, change: &Change) -> BTreeMap<String, String> {
        let named = |name: &String| {
            let value = dialect.label(change, name)?.to_owned();
            Some((dialect.label_name(name).to_owned(), value))
        };
        match (self.manner, &self.group_by) {
            (Manner::Refreshed, _) => BTreeMap::new(),
            (_, GroupBy::Labels(labels)) => labels.iter().filter_map(named).collect(),
            (_, GroupBy::Everything) => {
                let labels = change.all_labels().into_iter();
                let owned = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
                owned.collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::State;
    use crate::alert::tests::change;

    #[test]
    fn alerts_are_grouped_by_the_labels_that_they_have() {
        let by = |labels: &[&str]| {
            let labels = labels.iter().map(|&label| label.to_owned()).collect();
            let policy = Policy {
                group_by: GroupBy::Labels(labels),
                ..Policy::default()
            };
            policy.group_of(&change("amber", State::Firing))
        };
        assert!(by(&[]).is_empty());
        let expected = [("alertname", "RevenueDropped"), ("shop", "amber")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(by(&["alert", "shop", "team"]), expected.into());
    }
}
