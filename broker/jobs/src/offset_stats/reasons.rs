//! Counts unreadable records by reason, with the latest example of each.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_stream::combine::{BAD_REASONS_MAX, BadRecord};

pub(crate) type Reasons = BTreeMap<String, UnreadableRecords>;

/// The records that could not be read for one reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnreadableRecords {
    pub count: u64,
    /// Advice for the operator about these records.
    pub remedy: String,
    pub latest: RecordExample,
}

/// An example of a late or unreadable source record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordExample {
    pub partition: i32,
    pub offset: i64,
    /// The record's Kafka timestamp.
    pub timestamp_ms: i64,
    /// The beginning of the value; `None` if there is none.
    pub value: Option<String>,
}

impl From<&BadRecord> for RecordExample {
    fn from(record: &BadRecord) -> RecordExample {
        let value = record.value_bytes.map(|bytes| {
            let mut text = String::from_utf8_lossy(&record.value).into_owned();
            if bytes > record.value.len() {
                // The truncation may have split a UTF-8 character.
                text.truncate(text.trim_end_matches(char::REPLACEMENT_CHARACTER).len());
                text.push('…');
            }
            text
        });
        RecordExample {
            partition: record.source_partition,
            offset: record.offset,
            timestamp_ms: record.timestamp,
            value,
        }
    }
}

/// Adds to the count of a reason. Returns the reason under which the records were counted.
pub(crate) fn count_reason<'r>(
    known: &mut Reasons,
    reason: &'r str,
    count: u64,
    latest: RecordExample,
) -> &'r str {
    let has_room = known.len() < BAD_REASONS_MAX || known.contains_key(reason);
    let reason = if has_room { reason } else { "other reasons" };
    let records = known.entry(reason.to_owned()).or_default();
    (records.count, records.latest) = (records.count.saturating_add(count), latest);
    reason
}
