//! Alerts that other programs post, as Prometheus does to an Alertmanager.
//!
//! Like the built-in alerts, they have no topic and are written directly to the notifier's state.
//! They are identified by their labels alone, regardless of the sender or the receiving broker.
//! `state/postings.rs` decides when they resolve.

use std::collections::BTreeMap;
use std::sync::Arc;

use percent_encoding::utf8_percent_encode;
use serde::{Deserialize, Serialize};
use streamgauge_cluster::built_in_alert;
use uuid::Uuid;

use super::alert::{ALERT_NAME, AlertId, Change, bounds};
use super::template::URL;

/// The placeholder alert topic and source topic of posted alerts. It is not a valid topic name.
pub const TOPIC: &str = "(posted)";
pub(crate) const TOPIC_ID: Uuid = Uuid::max();

/// The maximum number of labels per alert, and separately of annotations.
const ENTRIES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 1_024;
const URL_BYTES_MAX: usize = 16 << 10;
/// The maximum length of a link, so that it fits in chat messages.
const LINK_BYTES_MAX: usize = 3_000;

pub fn is_posted(change: &Change) -> bool {
    change.source == TOPIC
}

/// An alert as posted by its sender. Times are in milliseconds since the epoch.
#[derive(Debug, Clone, Default)]
pub struct Posted {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    pub starts_at: Option<i64>,
    pub ends_at: Option<i64>,
    pub generator_url: String,
}

impl Posted {
    /// Validates the alert and converts it to a firing change, truncated to the usual size limits.
    /// The error message is returned to the sender.
    pub(crate) fn firing(&self, now_ms: i64) -> Result<Change, String> {
        let mut labels = self.labels.clone();
        labels.retain(|_, value| !value.is_empty());
        if labels.is_empty() {
            return Err("it needs a label with a value, such as alertname".to_owned());
        }
        if labels.len().max(self.annotations.len()) > ENTRIES_MAX {
            return Err(format!(
                "it has more than {ENTRIES_MAX} labels or annotations"
            ));
        }
        let mut names = labels.keys().chain(self.annotations.keys());
        if names.any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
            return Err(format!(
                "the name of a label or an annotation must have 1 to {NAME_BYTES_MAX} bytes"
            ));
        }
        if self.ends_at.is_some() && self.ends_at < self.starts_at {
            return Err("endsAt is before startsAt".to_owned());
        }
        let name = bounds::label(&labels.remove(ALERT_NAME).unwrap_or_default());
        // Clamp the start to the current time, because the sender's clock may be ahead.
        let start = self.starts_at.unwrap_or(now_ms).min(now_ms);
        let mut change = Change {
            annotations: self.annotations.clone(),
            source: TOPIC.to_owned(),
            ..built_in_alert::firing(&name, labels, String::new(), None, start, start)
        };
        change.truncate();
        Ok(change)
    }

    /// Builds the alert's stored `Posting`. Without `ends_at`, it expires after `timeout_ms`.
    pub(crate) fn posting(&self, timeout_ms: i64, now_ms: i64) -> Posting {
        let url = Some(&self.generator_url).filter(|url| url.len() <= URL_BYTES_MAX);
        Posting {
            updated_at: now_ms,
            ends_at: self.ends_at.unwrap_or(now_ms.saturating_add(timeout_ms)),
            generator_url: url.cloned().unwrap_or_default(),
        }
    }
}

/// The stored fields of a posted alert besides its [`Change`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Posting {
    pub updated_at: i64,
    pub ends_at: i64,
    pub generator_url: String,
}

/// The result of a request that posts alerts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The index of each invalid alert, and its error.
    pub invalid: Vec<(usize, String)>,
    /// The number of new alerts dropped at the notifier's limits.
    pub left_out: usize,
    /// The number of firing alerts that are not routed to any receiver.
    pub unrouted: usize,
}

/// The `generatorURL`s of posted alerts, which link back to their senders.
#[derive(Debug, Clone, Default)]
pub struct GeneratorUrls(pub(crate) BTreeMap<AlertId, Arc<Posting>>);

impl GeneratorUrls {
    /// Returns the URL as posted, which may be empty, or `None` if the alert was not posted.
    pub fn raw(&self, change: &Change) -> Option<&str> {
        let id = is_posted(change).then(|| AlertId::new(TOPIC, change))?;
        Some(&self.0.get(&id)?.generator_url)
    }

    /// Returns the URL, percent-encoded for use in markup. `None` if it is too long or not HTTP(S).
    pub fn link(&self, change: &Change) -> Option<String> {
        let is_http = |url: &&str| url.starts_with("https://") || url.starts_with("http://");
        let link = utf8_percent_encode(self.raw(change).filter(is_http)?, URL).to_string();
        (link.len() <= LINK_BYTES_MAX).then_some(link)
    }
}
