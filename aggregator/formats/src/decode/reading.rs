//! What becomes of a source record when a job reads it.

use std::borrow::Cow;
use std::ops::Range;

/// The outcome of splitting a record into rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Split<'a> {
    /// The record is one row.
    Whole,
    /// The values of the rows. An empty list has none.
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

    /// Adds the row that `write` appends.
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
    /// The record is an event of a flow. In place of the group there is the event's payload, after
    /// `key_bytes` that choose its internal partition.
    Event { event_time: i64, key_bytes: usize },
    /// The job's filter excludes the record, but its event time still moves the watermark.
    Filtered { event_time: i64 },
    /// The record has no data and no event time, like the header line of a CSV file.
    Skipped,
    /// The record cannot be read. There are only a few different reasons, and each is counted
    /// separately.
    Bad { reason: Cow<'static, str> },
    /// The record is to be read again once the runtime has asked the registry for this schema.
    NeedsSchema { id: i32 },
}

impl Reading {
    /// A record that `where` leaves out. It needs no event time.
    pub fn left_out(event_time: Option<i64>) -> Reading {
        event_time.map_or(Reading::Skipped, |event_time| Reading::Filtered {
            event_time,
        })
    }
}
