//! The built-in alerts, by which a cluster reports on its brokers, partitions and jobs.
//!
//! ```text
//! Observation -> findings -> timers -> changes of alerts
//! ```
//!
//! [`findings`] determines the problems at one moment. [`timers`] decides when a problem has lasted
//! long enough to fire, or has been absent long enough to resolve. Neither has I/O or a clock;
//! `monitor` runs them.
//!
//! These alerts have no topic, because a topic is one more thing that can be down. Their changes go
//! straight into the notifier's state, which a new leader takes over.

pub(crate) mod findings;
mod machine;
pub(crate) mod timers;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use machine::{Certificate, DiskUsage, Machine};
use streamgauge_cluster::built_in_alert::LINK_DOWN;
use uuid::Uuid;

use crate::alert::Change;

/// The placeholder for the alert topic's name in built-in alerts. It is not a valid topic name.
pub const TOPIC: &str = "(built-in)";
pub(crate) const TOPIC_ID: Uuid = Uuid::nil();

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    BrokerDown,
    PartitionsOffline,
    PartitionsUnderReplicated,
    DiskNearlyFull,
    CertificateExpiring,
    JobStopped,
    JobNearLimit,
    NotifierDown,
    RemoteStoreFailing,
    DeadLettersFailing,
    ReceiverFailing,
    BackupBehind,
    ClockSkewed,
    AlertsLeftOut,
}

/// Each kind with its name, its severity, and the label that names its subject.
#[rustfmt::skip]
const KINDS: [(Kind, &str, &str, &str); 14] = [
    (Kind::BrokerDown, "BrokerDown", "critical", "broker"),
    (Kind::PartitionsOffline, "PartitionsOffline", "critical", "broker"),
    (Kind::PartitionsUnderReplicated, "PartitionsUnderReplicated", "warning", "broker"),
    (Kind::DiskNearlyFull, "DiskNearlyFull", "critical", "broker"),
    (Kind::CertificateExpiring, "CertificateExpiring", "warning", "broker"),
    (Kind::JobStopped, "JobStopped", "critical", "job"),
    (Kind::JobNearLimit, "JobNearLimit", "warning", "job"),
    (Kind::NotifierDown, "NotifierDown", "critical", "topic"),
    (Kind::RemoteStoreFailing, "RemoteStoreFailing", "critical", "broker"),
    (Kind::DeadLettersFailing, "DeadLettersFailing", "critical", "broker"),
    (Kind::ReceiverFailing, "ReceiverFailing", "critical", "receiver"),
    (Kind::BackupBehind, "BackupBehind", "critical", "store"),
    (Kind::ClockSkewed, "ClockSkewed", "critical", "broker"),
    (Kind::AlertsLeftOut, "AlertsLeftOut", "critical", "topic"),
];

impl Kind {
    fn named(name: &str) -> Option<Kind> {
        KINDS.iter().find(|row| row.1 == name).map(|row| row.0)
    }

    pub fn name(self) -> &'static str {
        KINDS[self as usize].1
    }

    fn severity(self) -> &'static str {
        KINDS[self as usize].2
    }

    fn subject_label(self) -> &'static str {
        KINDS[self as usize].3
    }
}

/// Identifies an alert. Nothing in it changes while the alert fires.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    kind: Kind,
    /// The labels without the severity.
    group: BTreeMap<String, String>,
}

impl Key {
    fn new(kind: Kind, subject: impl ToString) -> Key {
        let group = [(kind.subject_label().to_owned(), subject.to_string())].into();
        Key { kind, group }
    }

    /// The key of a change's alert. `None` for an unknown kind of alert, from a later release.
    fn of(change: &Change) -> Option<Key> {
        Some(Key {
            kind: Kind::named(&change.alert)?,
            group: change.group.clone(),
        })
    }

    fn subject(&self) -> Option<&String> {
        self.group.get(self.kind.subject_label())
    }
}

/// True for a built-in alert and `LinkDown`, but not for the alert of a rule with such a name.
pub(crate) fn is_brokers_own(change: &Change) -> bool {
    change.source.is_empty() && (change.alert == LINK_DOWN || Kind::named(&change.alert).is_some())
}

/// The receiver that a `ReceiverFailing` alert is about; `None` for any other alert.
pub(crate) fn failing_receiver(change: &Change) -> Option<&String> {
    let kind = Kind::ReceiverFailing;
    if change.alert != kind.name() || !is_brokers_own(change) {
        return None;
    }
    change.labels.get(kind.subject_label())
}
