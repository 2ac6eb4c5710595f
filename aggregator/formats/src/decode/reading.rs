//! The possible outcomes when a job reads a source record.

use std::borrow::Cow;
use std::ops::Range;

/// The outcome of splitting a record into rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Split<'a> {
    /// The record is one row.
    Whole,
    /// The values of the record's rows. There are none if its list is empty.
    Rows(Values<'a>),
    /// The record gives no rows, for this reason.
    Unread(Reading),
}

/// The values of rows, as parts of one buffer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Values<'a> {
    pub bytes: Cow<'a, [u8]>,
    pub places: Vec<Range<usize>>,
}

impl Values<'_> {
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.places.iter().map(|it| &self.bytes[it.clone()])
    }

    /// Adds a row, whose bytes `write` appends to the buffer.
    pub fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let bytes = self.bytes.to_mut();
        let start = bytes.len();
        write(bytes);
        self.places.push(start..bytes.len());
    }
}

/// The outcome of evaluating a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reading {
    /// The record counts towards its window.
    Row { event_time: i64 },
    /// The record is an event of a flow. The buffer for the group key instead holds `key_bytes`
    /// bytes that choose the internal partition, followed by the event's payload.
    Event { event_time: i64, key_bytes: usize },
    /// The job's filter excludes the record, but its event time still moves the watermark.
    Filtered { event_time: i64 },
    /// The record has no data and no event time, like the header line of a CSV file.
    Skipped,
    /// The record cannot be read. There are only a few different reasons, and each is counted
    /// separately.
    Bad { reason: Cow<'static, str> },
    /// The record must be read again after the runtime has fetched this schema from the registry.
    NeedsSchema { id: i32 },
}

impl Reading {
    /// The outcome for a record that `where` excludes: `Filtered`, or `Skipped` without an event
    /// time.
    pub fn left_out(event_time: Option<i64>) -> Reading {
        event_time.map_or(Reading::Skipped, |event_time| Reading::Filtered {
            event_time,
        })
    }
}
