//! The records of the notifier's log. Keys and values are JSON, and a key's latest value wins.
//!
//! ```text
//! {"alert":"81ac9c0d3f5b7e12"}                              an alert that fires, is pending, or is
//!                                                           over and a notification is pending
//! {"told":{"receiver":"ops","labels":{"alertname":"…"}}}    what a receiver knows of a group
//! {"position":{"topic":"…","partition":0}}                  the next offset of an alert topic
//! {"backfilled":"…"}                                        the end of a topic's history, once read
//! {"dismissed":"81ac9c0d3f5b7e12"}                          an alert that its rule takes for firing
//! {"silence":3}
//! {"sent":"ops"}                                            when a message last reached a receiver
//! ```
//!
//! The value of a posted alert also has the member `posting`.
//!
//! A restore rewrites alerts and positions; see `internal_topics.rs` in `broker/tiering`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamgauge_coordinators::coordinator::machine::{LogRecord, RecordError};
use streamgauge_process::ids::base64;
use streamgauge_process::logging;
use uuid::Uuid;

use super::alert::{AlertId, Change};
use super::due::NotifiedAlerts;
use super::posted::{self, Posting};
use super::silence::Silence;

/// A partition of an alert topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    #[serde(with = "base64")]
    pub topic: Uuid,
    pub partition: i32,
}

/// Identifies a group of alerts that are sent to one receiver in the same messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupKey {
    pub receiver: String,
    /// The group's values for the `group_by` labels, and the id of its route.
    pub labels: BTreeMap<String, String>,
}

/// The label that stores the id of a group's route. An earlier release treats such a group as
/// empty, so routes need no new record format.
pub(crate) const ROUTE: &str = "__route__";
/// The label that marks a group of events, and holds their rule's name. It keeps events and alerts
/// in separate messages.
pub(crate) const EVENTS: &str = "__events__";

impl GroupKey {
    /// Creates a group key. `route` is the route id, or empty if the receiver's own settings apply.
    pub(crate) fn new(receiver: &str, route: &str, mut labels: BTreeMap<String, String>) -> Self {
        match route {
            "" => labels.remove(ROUTE),
            id => labels.insert(ROUTE.to_owned(), id.to_owned()),
        };
        let receiver = receiver.to_owned();
        GroupKey { receiver, labels }
    }

    pub(crate) fn is_of_events(&self) -> bool {
        self.labels.contains_key(EVENTS)
    }

    pub(crate) fn route(&self) -> Option<&str> {
        self.labels.get(ROUTE).map(String::as_str)
    }
}

/// The latest known state of an alert.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Alert {
    pub topic: String,
    #[serde(with = "base64")]
    pub topic_id: Uuid,
    /// When the notifier saw the alert start or stop firing, in milliseconds since the epoch.
    pub changed_at: i64,
    #[serde(with = "shared")]
    pub change: Arc<Change>,
}

impl Alert {
    pub(crate) fn for_history(&self) -> (String, Arc<Change>) {
        (self.topic.clone(), Arc::clone(&self.change))
    }
}

/// An update of the notifier's state. A `None` value is a tombstone for its key.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    Alert(AlertId, Option<Alert>),
    Notified(GroupKey, Option<NotifiedAlerts>),
    Position(Place, Option<i64>),
    Silence(u64, Option<Silence>),
    /// The time of the last delivery to a receiver, in milliseconds since the epoch.
    Sent(String, Option<i64>),
    /// See [`super::state::Event::Backfilled`].
    Backfilled(Uuid, Option<i64>),
    Dismissed(AlertId, Option<Alert>),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Key {
    Alert(AlertId),
    #[serde(rename = "told")]
    Notified(GroupKey),
    Position(Place),
    Silence(u64),
    Sent(String),
    Backfilled(#[serde(with = "base64")] Uuid),
    Dismissed(AlertId),
}

/// Serialises an `Arc<Change>` as a plain `Change`.
mod shared {
    use super::{Arc, Change};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(change: &Change, serializer: S) -> Result<S::Ok, S::Error> {
        change.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<Change>, D::Error> {
        Change::deserialize(deserializer).map(Arc::new)
    }
}

fn json(value: &impl Serialize) -> Bytes {
    // Nothing in these types can fail to serialise.
    Bytes::from(serde_json::to_vec(value).unwrap_or_default())
}

impl LogRecord for Record {
    fn encode_key(&self) -> Bytes {
        json(&match self {
            Self::Alert(id, _) => Key::Alert(*id),
            Self::Notified(group, _) => Key::Notified(group.clone()),
            Self::Position(place, _) => Key::Position(*place),
            Self::Silence(id, _) => Key::Silence(*id),
            Self::Sent(receiver, _) => Key::Sent(receiver.clone()),
            Self::Backfilled(topic, _) => Key::Backfilled(*topic),
            Self::Dismissed(id, _) => Key::Dismissed(*id),
        })
    }

    fn encode_value(&self) -> Option<Bytes> {
        match self {
            Self::Alert(_, value) | Self::Dismissed(_, value) => value.as_ref().map(json),
            Self::Notified(_, value) => value.as_ref().map(json),
            Self::Position(_, value) => value.as_ref().map(json),
            Self::Silence(_, value) => value.as_ref().map(json),
            Self::Sent(_, value) | Self::Backfilled(_, value) => value.as_ref().map(json),
        }
    }

    /// Decodes a record. An unreadable one is logged and skipped, because a duplicate notification
    /// is better than none.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        let read = || -> Result<Record, serde_json::Error> {
            Ok(match serde_json::from_slice(key)? {
                Key::Alert(id) => Record::Alert(id, read_value(value)?),
                Key::Notified(group) => Record::Notified(group, read_value(value)?),
                Key::Position(place) => Record::Position(place, read_value(value)?),
                Key::Silence(id) => Record::Silence(id, read_value(value)?),
                Key::Sent(receiver) => Record::Sent(receiver, read_value(value)?),
                Key::Backfilled(topic) => Record::Backfilled(topic, read_value(value)?),
                Key::Dismissed(id) => Record::Dismissed(id, read_value(value)?),
            })
        };
        let record = read().inspect_err(|error| {
            let key = String::from_utf8_lossy(key);
            logging::warn!(%key, %error, "a record about alerts cannot be read, and is skipped");
        });
        Ok(record.ok())
    }
}

/// A record as stored in the log, including the extra fields of a posted alert.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    pub record: Record,
    /// Set only if `record` is a posted alert.
    pub posting: Option<Posting>,
}

#[derive(Serialize, Deserialize)]
struct PostedAlert {
    #[serde(flatten)]
    alert: Alert,
    posting: Posting,
}

impl From<Record> for Stored {
    fn from(record: Record) -> Stored {
        let posting = None;
        Stored { record, posting }
    }
}

impl LogRecord for Stored {
    fn encode_key(&self) -> Bytes {
        self.record.encode_key()
    }

    fn encode_value(&self) -> Option<Bytes> {
        match (&self.record, self.posting.clone()) {
            (Record::Alert(_, Some(alert)), Some(posting)) => {
                let alert = alert.clone();
                Some(json(&PostedAlert { alert, posting }))
            }
            (record, _) => record.encode_value(),
        }
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        Ok(
            Record::decode(key, value)?.and_then(|record| match &record {
                Record::Alert(_, Some(alert)) if alert.topic_id == posted::TOPIC_ID => {
                    let posting = Some(read_value::<PostedAlert>(value).ok()??.posting);
                    Some(Stored { record, posting })
                }
                _ => Some(record.into()),
            }),
        )
    }
}

fn read_value<T: DeserializeOwned>(value: Option<&[u8]>) -> Result<Option<T>, serde_json::Error> {
    value.map(serde_json::from_slice).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::State;
    use crate::alert::tests::change;
    use crate::matcher::{Dialect, Matcher};

    #[test]
    fn records_read_back_as_they_were_written() {
        let change = change("amber", State::Firing);
        let id = AlertId::new("shop-alerts", &change);
        let group = GroupKey {
            receiver: "ops".to_owned(),
            labels: [("shop".to_owned(), "amber".to_owned())].into(),
        };
        let place = Place {
            topic: Uuid::from_u128(7),
            partition: 3,
        };
        let alert = Alert {
            topic: "shop-alerts".to_owned(),
            topic_id: place.topic,
            changed_at: 5,
            change: Arc::new(change),
        };
        let notified = NotifiedAlerts {
            firing: [id].into(),
            at: 6,
            error: Some("down".to_owned()),
            ..NotifiedAlerts::default()
        };
        let silence = Silence {
            matchers: vec![
                Matcher::parse("shop=~\"a|b\"").unwrap(),
                Matcher::equal("alert", "Low"),
                Matcher::equal("", "Low").on("alert", Dialect::Alertmanager),
            ],
            starts_at: 1,
            ends_at: 2,
            by: "mara".to_owned(),
            comment: String::new(),
        };
        for record in [
            Record::Dismissed(id, Some(alert.clone())),
            Record::Backfilled(place.topic, Some(4)),
            Record::Alert(id, Some(alert)),
            Record::Alert(id, None),
            Record::Notified(group.clone(), Some(notified)),
            Record::Notified(group, None),
            Record::Position(place, Some(9)),
            Record::Silence(3, Some(silence)),
            Record::Sent("ops".to_owned(), Some(8)),
        ] {
            let (key, value) = (record.encode_key(), record.encode_value());
            let read = Record::decode(&key, value.as_deref());
            assert_eq!(read, Ok(Some(record)));
        }
        assert_eq!(Record::decode(b"{\"newer\":1}", Some(b"{}")), Ok(None));
        assert_eq!(Record::decode(b"{\"silence\":1}", Some(b"{}")), Ok(None));
    }
}
