//! The record format of an alert topic, shared by its writers and readers. Each record is a state
//! change of one alert.
//!
//! ```text
//! key    {"alert":"RevenueDropped","shop":"amber"}
//! value  {"alert":"RevenueDropped","state":"firing","before":"pending",
//!         "labels":{"shop":"amber","severity":"page"},
//!         "annotations":{"summary":"amber took 12.3 in a minute"},
//!         "value":12.3,"values":{"orders":3,"revenue":12.3},
//!         "expr":"revenue < 100","source":"orders-per-minute",
//!         "window_start":"2026-12-17T10:00:00.000Z","window_end":"2026-12-17T10:01:00.000Z",
//!         "since":"2026-12-17T09:58:00.000Z","fired_at":"2026-12-17T10:01:00.000Z",
//!         "notify":["ops"]}
//! ```
//!
//! All records of an alert have the same key. `value` and `values` are null if there is no data.
//! `reason` is present if something other than the rule's condition ended the alert. An event is a
//! single `firing` record with `"event":true`.
//!
//! In `labels`, both NULL and the empty string are written as `""`. [`Change::read`] distinguishes
//! them by the record key, so the records of every release yield the same alerts.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use humantime::TimestampError;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::ser::Formatter;
use serde_json::{Map, Value};

use super::bounds;
use super::digits::Thresholds;
pub use super::hash::digest;
use super::hash::{HASH_START, hash_labels, hash_text};

/// The label that holds the alert's name, for Alertmanager and compatible tools.
pub const ALERT_NAME: &str = "alertname";
/// An alias of `alertname` that matchers and `group_by` also accept.
pub const ALERT: &str = "alert";
/// The label value for a group column that is NULL.
pub const NULL: &str = "null";
/// The label that lists the NULL group columns, separated by commas. It distinguishes NULL from the
/// string `null`.
pub const NULL_COLUMNS: &str = "__null__";
/// The label that distinguishes events with identical columns.
pub const EVENT_ID: &str = "__event__";
/// The prefix of the `reason` of an alert whose group has expired.
pub const DATA_STOPPED: &str = "the data stopped";
/// The maximum number of an event's columns that become labels.
const EVENT_LABELS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Pending,
    Firing,
    /// The condition no longer holds, but the alert is not over yet.
    Recovering,
    Resolved,
    /// The alert was pending, and ended without firing.
    Inactive,
}

impl State {
    /// True if the alert counts as firing, which includes recovering.
    pub fn is_firing(self) -> bool {
        matches!(self, Self::Firing | Self::Recovering)
    }

    /// Whether the alert is over.
    pub fn is_over(self) -> bool {
        matches!(self, Self::Resolved | Self::Inactive)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
            Self::Recovering => "recovering",
            Self::Resolved => "resolved",
            Self::Inactive => "inactive",
        }
    }
}

/// Milliseconds since the epoch, serialized as RFC 3339 text. [`Time::new`] and deserialization
/// clamp it to the range that such text can represent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(i64);

impl Time {
    /// The end of the year 9999.
    const END_MS: i64 = 253_402_300_799_999;

    pub fn new(milliseconds: i64) -> Time {
        Time(milliseconds.clamp(0, Self::END_MS))
    }

    pub fn milliseconds(self) -> i64 {
        self.0
    }
}

impl fmt::Display for Time {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UNIX_EPOCH + Duration::from_millis(self.0.unsigned_abs());
        humantime::format_rfc3339_millis(time).fmt(formatter)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        let text = String::deserialize(deserializer)?;
        match humantime::parse_rfc3339(&text) {
            Ok(time) => {
                let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
                Ok(Time::new(
                    i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
                ))
            }
            Err(TimestampError::OutOfRange) => Ok(Time::new(0)),
            // Results write years after 9999 with a sign, and even later times as milliseconds.
            Err(_) if text.starts_with('+') => Ok(Time::new(i64::MAX)),
            Err(error) => text
                .parse()
                .map(Time::new)
                .map_err(|_| D::Error::custom(error)),
        }
    }
}

/// The value of an alert record. Only the alert's name and state are required.
///
/// Readers use the default type parameters. A job writes with types that preserve the order of
/// labels and all digits of decimals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(bound(
    deserialize = "Texts: Default + Deserialize<'de>, Json: Default + Deserialize<'de>, \
    Columns: Default + Deserialize<'de>, At: Default + Deserialize<'de>"
))]
pub struct Change<
    Texts = BTreeMap<String, String>,
    Json = Value,
    Columns = Map<String, Value>,
    At = Time,
> {
    pub alert: String,
    pub state: State,
    /// The columns of the group as text, then the labels of the rule.
    #[serde(default)]
    pub labels: Texts,
    #[serde(default)]
    pub annotations: Texts,
    /// The value that `expr` compares.
    #[serde(default)]
    pub value: Json,
    /// The columns of the result that was evaluated. Null if there was none.
    #[serde(default, deserialize_with = "object_or_null")]
    pub values: Columns,
    #[serde(default)]
    pub expr: String,
    /// The topic that was evaluated.
    #[serde(default)]
    pub source: String,
    #[serde(default)]
    pub window_start: At,
    #[serde(default)]
    pub window_end: At,
    /// When the condition first held.
    #[serde(default)]
    pub since: At,
    #[serde(default)]
    pub fired_at: Option<At>,
    /// Why the alert ended, if not because of its rule's condition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// True for an event. It has no duration, so [`Change::read`] sets its state to `Resolved`.
    #[serde(rename = "event", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_event: bool,
    /// True if the alert keeps firing in a window that has no result.
    #[serde(
        rename = "no_data",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub lacks_data: bool,
    /// The names of the receivers to notify.
    #[serde(default)]
    pub notify: Vec<String>,
    /// The group columns without the rule's labels, read from the record's key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub group: BTreeMap<String, String>,
}

impl<Texts: Serialize, Json: Serialize, Columns: Serialize, At: Serialize>
    Change<Texts, Json, Columns, At>
{
    /// Serializes the record's value, adding the previous state as `before`, which readers ignore.
    pub fn write(mut self, before: State) -> String {
        // Omit the group, since readers take it from the record's key.
        self.group.clear();
        let mut json = Vec::with_capacity(512);
        self.serialize(&mut serde_json::Serializer::with_formatter(
            &mut json,
            KeepVerbatim,
        ))
        .expect("an object with string keys can be written to memory");
        // Insert `before` after `state`. The search cannot match inside a string, where quotes are
        // escaped.
        let with_before = format!(r#","before":"{}","labels":"#, before.name());
        String::from_utf8_lossy(&json).replacen(r#","labels":"#, &with_before, 1)
    }
}

/// JSON text that [`Change::write`] embeds verbatim. serde_json's `RawValue` would do the same, but
/// enabling its feature reserves a member name in all JSON that the broker parses.
pub(super) struct Verbatim(pub String);

impl Serialize for Verbatim {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_bytes())
    }
}

struct KeepVerbatim;

impl Formatter for KeepVerbatim {
    fn write_byte_array<W: io::Write + ?Sized>(
        &mut self,
        out: &mut W,
        json: &[u8],
    ) -> io::Result<()> {
        out.write_all(json)
    }
}

impl Change {
    /// Parses an alert record. Returns `None` if it has no value. The error is meant for logging.
    pub fn read(key: Option<&[u8]>, value: Option<&[u8]>) -> Result<Option<Change>, String> {
        let Some(value) = value else {
            return Ok(None);
        };
        let mut change: Change =
            serde_json::from_slice(value).map_err(|error| error.to_string())?;
        let key = key.and_then(|key| serde_json::from_slice::<Map<String, Value>>(key).ok());
        let mut columns = key.unwrap_or_default();
        columns.remove(ALERT);
        change.label_nulls(&columns);
        let columns = columns.into_iter();
        change.group = columns.map(|(name, value)| (name, text(value))).collect();
        if change.is_event {
            change.state = State::Resolved;
            change.label_columns();
        }
        change.truncate();
        Ok(Some(change))
    }

    /// Copies an event's columns into its labels, so that routes and silences can match them.
    fn label_columns(&mut self) {
        let is_label = |(name, value): &(&String, &Value)| {
            !value.is_null() && ![ALERT, ALERT_NAME].contains(&name.as_str())
        };
        for (name, value) in self.values.iter().filter(is_label).take(EVENT_LABELS_MAX) {
            let label = self.labels.entry(name.clone());
            label.or_insert_with(|| text(value.clone()));
        }
    }

    /// The labels to display to users: all except the internal event id.
    pub fn shown_labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.labels.iter().filter(|(name, _)| *name != EVENT_ID)
    }

    /// True if the alert has ended because its group had no results for `forget_after`.
    pub fn has_expired(&self) -> bool {
        (self.reason.as_ref()).is_some_and(|it| it.starts_with(DATA_STOPPED))
    }

    fn label_nulls(&mut self, columns: &Map<String, Value>) {
        let mut nulls = Vec::new();
        for (name, _) in columns.iter().filter(|(_, value)| value.is_null()) {
            if let Some(label) = self.labels.get_mut(name).filter(|label| label.is_empty()) {
                NULL.clone_into(label);
                nulls.push(name.as_str());
            }
        }
        if !nulls.is_empty() {
            nulls.sort_unstable();
            self.labels.insert(NULL_COLUMNS.to_owned(), nulls.join(","));
        }
    }

    /// True if `label` is a group column whose value is NULL.
    pub fn is_null(&self, label: &str) -> bool {
        let nulls = self.labels.get(NULL_COLUMNS);
        nulls.is_some_and(|nulls| nulls.split(',').any(|name| name == label))
    }

    /// Applies the size limits of [`bounds`], which records from applications or earlier releases
    /// may exceed. String values have the same limit as an annotation.
    pub fn truncate(&mut self) {
        for text in self.labels.values_mut().chain(self.group.values_mut()) {
            *text = bounds::label(text);
        }
        let bytes_max = bounds::annotation_bytes_max(self.annotations.len());
        for text in self.annotations.values_mut() {
            *text = bounds::truncated(text, bytes_max);
        }
        for value in self.values.values_mut().chain([&mut self.value]) {
            if let Value::String(text) = value {
                *text = bounds::truncated(text, bounds::ANNOTATION_BYTES_MAX);
            }
        }
    }

    /// The value of a label. `alert` and `alertname` return the alert's name.
    pub fn label(&self, name: &str) -> Option<&str> {
        if matches!(name, ALERT | ALERT_NAME) {
            return Some(&self.alert);
        }
        self.labels.get(name).map(String::as_str)
    }

    /// All labels, including the alert's name as `alertname`, as in Alertmanager.
    pub fn all_labels(&self) -> BTreeMap<&str, &str> {
        let labels = self.labels.iter();
        let labels = labels.map(|(name, value)| (name.as_str(), value.as_str()));
        labels.chain([(ALERT_NAME, self.alert.as_str())]).collect()
    }

    /// A hash of the alert's name and labels, equal to Alertmanager's fingerprint. It is stable for
    /// the alert's lifetime, so that receivers can recognise repeated notifications.
    pub fn fingerprint(&self) -> String {
        format!("{:016x}", hash_labels(HASH_START, &self.all_labels()))
    }

    /// When the alert began to fire or, if it has not fired, when its condition first held.
    pub fn began_at(&self) -> Time {
        self.fired_at.unwrap_or(self.since)
    }

    /// The `summary` or `description` annotation, or else the condition and its current value.
    pub fn summary(&self) -> String {
        let written = ["summary", "description"].into_iter();
        let mut written = written.filter_map(|name| self.annotations.get(name));
        match written.find(|text| !text.is_empty()) {
            Some(text) => text.clone(),
            None if self.value.is_null() || self.is_event => self.expr.clone(),
            None => format!("{}, now {}", self.expr, self.value_text(&self.value)),
        }
    }

    /// Like [`text`], but rounds a number, keeping enough digits to distinguish it from thresholds.
    pub fn value_text(&self, value: &Value) -> String {
        let columns = self.values.iter().map(|it| (it.0.as_str(), it.1.as_f64()));
        text_beside(value, &Thresholds::of(&self.expr, columns))
    }
}

fn object_or_null<'de, D: Deserializer<'de>, Columns: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<Columns, D::Error> {
    let object = Option::deserialize(deserializer)?;
    Ok(object.unwrap_or_default())
}

/// Formats a value for display: a string without its quotes, anything else as JSON.
pub fn text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// Like [`text`], but rounds a number, keeping enough digits to distinguish it from the numbers in
/// `condition`. For the values of an alert, use [`Change::value_text`].
pub fn rounded_for(value: &Value, condition: &str) -> String {
    text_beside(value, &Thresholds::of(condition, std::iter::empty()))
}

fn text_beside(value: &Value, thresholds: &Thresholds) -> String {
    match value.as_f64().filter(|_| value.is_f64()) {
        Some(number) => thresholds.text(&streamgauge_common::value::Value::Double(number)),
        None => text(value.clone()),
    }
}

/// Identifies an alert in the cluster: a hash of its topic, its name and its labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AlertId(u64);

impl AlertId {
    pub fn new(topic: &str, change: &Change) -> AlertId {
        let hash = hash_labels(hash_text(HASH_START, topic), &change.all_labels());
        // Earlier releases gave an alert the id `hash`, whether a group column was NULL or empty.
        // An empty string gets a different id, so that `LegacyIds` can recognise those alerts.
        match change.group.values().any(String::is_empty) {
            true => AlertId(hash_text(hash, "")),
            false => AlertId(hash),
        }
    }
}

/// Serializes as hex text, since not all JSON parsers preserve 64-bit numbers.
impl Serialize for AlertId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", self.0))
    }
}

impl<'de> Deserialize<'de> for AlertId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AlertId, D::Error> {
        let text = String::deserialize(deserializer)?;
        let id = u64::from_str_radix(&text, 16).map_err(D::Error::custom)?;
        Ok(AlertId(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_needs_only_a_name_and_a_state() {
        let read = |value: &str| Change::read(None, Some(value.as_bytes()));
        let least = r#"{"alert":"Silence","state":"firing","values":null,"more":1}"#;
        assert_eq!(read(least).unwrap().unwrap().began_at(), Time(0));
        for (since, expected) in [
            ("1950-01-01T00:00:00.000Z", 0),
            ("+012345-01-01T00:00:00.000Z", Time::END_MS),
            ("999999999999999999", Time::END_MS),
        ] {
            let text = format!(r#"{{"alert":"a","state":"firing","since":"{since}"}}"#);
            assert_eq!(
                read(&text).unwrap().unwrap().since,
                Time(expected),
                "{since}"
            );
        }
        assert_eq!(Change::read(None, None), Ok(None));
        for wrong in [
            "{}",
            "[]",
            "",
            r#"{"alert":"a","state":"loud"}"#,
            r#"{"alert":"a","state":"firing","since":"yesterday"}"#,
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
