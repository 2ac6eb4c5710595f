//! The notifier's status report: active alerts, who has been notified, and delivery failures.

use std::collections::BTreeMap;
use std::sync::Arc;

use uuid::Uuid;

use super::alert::{Change, State as AlertState};
use super::blind::is_about_rule;
use super::message::Severity;
use super::recipients::Recipients;
use super::silence::Silence;
use super::state::State;
use super::template::runbook;

/// A snapshot of the notifier's status. Times are in milliseconds since the epoch.
#[derive(Debug, Default)]
pub struct Overview {
    /// The active alerts, most important first, up to the requested number.
    pub alerts: Vec<Shown>,
    /// The number of firing alerts, including silenced ones.
    pub firing: usize,
    pub pending: usize,
    pub silences: BTreeMap<u64, Silence>,
    /// The status of each receiver that is configured, or that a firing alert names.
    pub receivers: BTreeMap<String, Health>,
    /// The number of alerts dropped at the notifier's limits, of which nobody is notified.
    pub left_out: u64,
}

/// An active (firing or pending) alert.
#[derive(Debug)]
pub struct Shown {
    pub topic: String,
    pub change: Arc<Change>,
    /// The id of the matching silence that ends last.
    pub silence: Option<u64>,
    /// The receivers that have been notified of the alert, each with the time of the last message.
    pub notified: BTreeMap<String, i64>,
    pub recipients: Recipients,
    /// The URL of the alert's runbook.
    pub runbook: Option<String>,
    pub can_dismiss: bool,
}

/// The delivery status of a receiver.
#[derive(Debug, Default)]
pub struct Health {
    pub is_configured: bool,
    /// The time of the last successful delivery.
    pub sent_at: Option<i64>,
    /// The number of messages awaiting delivery.
    pub waiting: usize,
    /// The latest delivery error. It is cleared when a message or a test is delivered.
    pub error: Option<String>,
    pub failing_since: Option<i64>,
    /// The number of failed attempts since this broker became the notifier's leader.
    pub failures: u64,
}

impl State {
    /// Builds the status report, listing at most `alerts_max` alerts.
    pub fn overview(&self, alerts_max: usize, now_ms: i64) -> Overview {
        let going_on = self.alerts.iter();
        let going_on = going_on.filter(|(_, alert)| !alert.change.state.is_over());
        let count = |is_wanted: fn(AlertState) -> bool| {
            let alerts = going_on.clone();
            alerts
                .filter(|(_, alert)| is_wanted(alert.change.state))
                .count()
        };
        let (firing, pending) = (
            count(AlertState::is_firing),
            count(|state| state == AlertState::Pending),
        );
        let mut ranked: Vec<_> = going_on
            .map(|(id, alert)| {
                let silence = self.silence_over(&alert.change, now_ms);
                let is_loud = alert.change.state.is_firing() && silence.is_none();
                // Sort the most recent alerts first.
                let age = std::cmp::Reverse(alert.change.began_at());
                let severity = severity(&alert.change);
                (
                    !is_loud,
                    !alert.change.state.is_firing(),
                    severity,
                    age,
                    id,
                    silence,
                )
            })
            .collect();
        ranked.sort();
        let shown = ranked.into_iter().take(alerts_max);
        let alerts = shown.filter_map(|(.., id, silence)| {
            let alert = self.alerts.get(id)?;
            let destinations = self.destinations(&alert.change).into_iter();
            let notified = destinations.filter_map(|to| {
                let key = self.group_at(to, &alert.change)?;
                let notified = &self.groups.get(&key)?.notified;
                notified
                    .firing
                    .contains(id)
                    .then(|| (to.name.to_owned(), notified.at))
            });
            Some(Shown {
                topic: alert.topic.clone(),
                can_dismiss: alert.can_be_dismissed(),
                change: Arc::clone(&alert.change),
                silence,
                notified: notified.collect(),
                recipients: self.recipients(Some(*id), &alert.change, now_ms),
                runbook: runbook(&alert.change),
            })
        });
        Overview {
            alerts: alerts.collect(),
            firing,
            pending,
            silences: self
                .silences
                .iter()
                .filter(|(_, silence)| now_ms < silence.ends_at)
                .map(|(id, silence)| (*id, silence.clone()))
                .collect(),
            receivers: self.receivers(now_ms),
            left_out: self.admission.left_out(now_ms).count as u64,
        }
    }

    /// Returns the firing `RuleBlind` and `ResultsIncomplete` alerts, keyed by alert topic id.
    pub fn blind_alerts(&self) -> BTreeMap<Uuid, Vec<Arc<Change>>> {
        let mut by_topic: BTreeMap<Uuid, Vec<Arc<Change>>> = BTreeMap::new();
        for alert in self.alerts.values() {
            if alert.change.state.is_firing() && is_about_rule(&alert.change) {
                let of_topic = by_topic.entry(alert.topic_id).or_default();
                of_topic.push(Arc::clone(&alert.change));
            }
        }
        by_topic
    }

    pub(super) fn receivers(&self, now_ms: i64) -> BTreeMap<String, Health> {
        let mut receivers: BTreeMap<String, Health> = BTreeMap::new();
        for name in self.policies.keys() {
            let health = receivers.entry(name.clone()).or_default();
            health.is_configured = true;
            health.sent_at = self.sent.get(name).copied();
            if let Some(receiver) = self.receiver_states.get(name) {
                health.failures = receiver.failures;
                health.failing_since = receiver.failing.as_ref().map(|it| it.since);
                health.error = receiver.failing.as_ref().map(|it| it.reason.clone());
            }
        }
        for alert in self.alerts.values() {
            for name in alert
                .change
                .notify
                .iter()
                .filter(|_| alert.change.state.is_firing())
            {
                if !self.has_receiver(name) {
                    receivers.entry(name.clone()).or_default().waiting += 1;
                }
            }
        }
        for (key, group) in &self.groups {
            let Some(health) = receivers.get_mut(&key.receiver) else {
                continue;
            };
            if group.notified.error.is_some() || group.due_at <= now_ms {
                health.waiting += 1;
            }
            if group.notified.error.is_some() {
                health.error.clone_from(&group.notified.error);
                // Fall back to the stored attempt time, as the failure may predate this leadership.
                health.failing_since.get_or_insert(group.notified.tried_at);
            }
        }
        receivers
    }
}

/// Returns the severity for sorting. It recognises more low severities than [`Severity::of`], where
/// they would lower the severity sent to PagerDuty.
fn severity(change: &Change) -> Severity {
    let label = change.label("severity").unwrap_or_default();
    match label.to_ascii_lowercase().as_str() {
        "warn" | "medium" | "minor" => Severity::Warning,
        "none" | "low" | "notice" | "debug" => Severity::Info,
        _ => Severity::of(change),
    }
}
