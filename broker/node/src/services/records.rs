//! Formats records for display, as text that is truncated if it is long.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_formats::decode::split_schema_id;
use streamgauge_jobs::log::{JobLog, LogError};
use streamgauge_protocol::batch::{BatchIter, BatchRecords, Pieces, ReadError, RecordRef};
use streamgauge_protocol::memory::Wait;
use streamgauge_replica::shard::handle::PartitionHandle;

/// The longest key, value or header that is shown whole.
const TEXT_BYTES_MAX: usize = 4 * 1024;
/// The number of bytes that are shown of binary data.
const BINARY_BYTES_MAX: usize = 48;
/// The longest value that is decoded by its schema.
pub(super) const ENCODED_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 20;
const READ_BYTES_MAX: usize = 1 << 20;

/// A record as it is shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownRecord {
    pub partition: i32,
    pub offset: i64,
    pub time_ms: i64,
    pub key: Option<String>,
    /// `None` for a tombstone.
    pub value: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<(String, Option<String>)>,
    /// The schema id and payload, if the value appears to begin with a schema id.
    #[serde(skip)]
    pub encoded: Option<(i32, Bytes)>,
}

impl ShownRecord {
    pub fn new(partition: i32, record: &RecordRef<'_>) -> ShownRecord {
        let headers = record.headers.map_while(Result::ok).take(HEADERS_MAX);
        let value = record
            .value
            .filter(|value| value.len() <= ENCODED_BYTES_MAX);
        let encoded = value.and_then(|value| split_schema_id(value).ok());
        ShownRecord {
            encoded: encoded.map(|(id, payload)| (id, Bytes::copy_from_slice(payload))),
            partition,
            offset: record.offset,
            time_ms: record.timestamp,
            key: record.key.map(text),
            value: record.value.map(text),
            headers: headers
                .map(|header| (text(header.key.as_bytes()), header.value.map(text)))
                .collect(),
        }
    }
}

/// Formats bytes for display: UTF-8 as text, anything else in hexadecimal. Truncates long input.
pub fn text(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
    let (text, is_whole) = match std::str::from_utf8(shown) {
        Ok(text) => (text, shown.len() == bytes.len()),
        // The truncation may have split a multi-byte character.
        Err(error) if shown.len() < bytes.len() && error.error_len().is_none() => {
            let whole = &shown[..error.valid_up_to()];
            (std::str::from_utf8(whole).unwrap_or_default(), false)
        }
        Err(_) => return hexadecimal(bytes),
    };
    match is_whole {
        true => text.to_owned(),
        false => format!("{text}… ({} bytes)", bytes.len()),
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    let digits = bytes.iter().take(BINARY_BYTES_MAX);
    let digits: String = digits.map(|byte| format!("{byte:02x} ")).collect();
    let more = if bytes.len() > BINARY_BYTES_MAX {
        "… "
    } else {
        ""
    };
    format!("{digits}{more}({} bytes)", bytes.len())
}

/// Reads the committed records in an offset range, in whole batches up to `bytes_max` bytes but at
/// least one batch. Returns the batches and the offset after them.
pub async fn read(
    partition: &PartitionHandle,
    offsets: Range<i64>,
    bytes_max: usize,
) -> Result<(Vec<Bytes>, i64), LogError> {
    let mut batches = Vec::new();
    let mut bytes = 0;
    let mut next = offsets.start;
    while next < offsets.end && bytes < bytes_max {
        let wanted = READ_BYTES_MAX.min(bytes_max - bytes);
        let chunk = JobLog::read(partition, next, wanted).await?;
        if chunk.next_offset <= next {
            break;
        }
        next = chunk.next_offset;
        bytes += chunk.slices.iter().map(Bytes::len).sum::<usize>();
        batches.extend(chunk.slices);
    }
    Ok((batches, next))
}

/// Like [`pieces`], but leaves out what cannot be read.
pub fn open(batches: &[Bytes], offsets: &Range<i64>) -> impl Iterator<Item = BatchRecords> {
    pieces(batches, offsets).flatten()
}

/// Iterates over the pieces of the batches that overlap `offsets`. This blocks while it waits for
/// working memory, so drop each piece before taking the next.
pub fn pieces(
    batches: &[Bytes],
    offsets: &Range<i64>,
) -> impl Iterator<Item = Result<BatchRecords, ReadError>> {
    let slices = batches.iter().cloned();
    let batches = slices.flat_map(|slice| BatchIter::new(slice).map_while(Result::ok));
    let wanted = batches.filter(|(header, _)| {
        !header.is_control()
            && header.next_offset() > offsets.start
            && header.base_offset < offsets.end
    });
    let pieces = wanted.flat_map(|(_, batch)| {
        let opened = Pieces::open(&batch, Wait::Bounded);
        let failure = opened.as_ref().err().cloned().map(Err);
        let pieces = opened.into_iter().flatten();
        pieces.map(|it| it.map_err(ReadError::from)).chain(failure)
    });
    pieces.filter(|piece| !matches!(piece, Ok(it) if it.header().next_offset() <= offsets.start))
}

/// The records of a batch that belong to the range.
pub fn within<'a>(
    batch: &'a BatchRecords,
    offsets: &Range<i64>,
) -> impl Iterator<Item = RecordRef<'a>> {
    let records = batch.iter().map_while(Result::ok);
    records.filter(|record| offsets.contains(&record.offset))
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;

    #[test]
    fn long_text_is_cut_between_characters_and_bytes_are_shown_as_numbers() {
        assert_eq!(text("é".as_bytes()), "é");
        let long = "é".repeat(TEXT_BYTES_MAX);
        let shown = text(format!("x{long}").as_bytes());
        assert!(shown.ends_with("é… (8193 bytes)"), "{shown}");
        assert_eq!(text(&[0, 255]), "00 ff (2 bytes)");
        assert!(text(&[255; 100]).ends_with("ff … (100 bytes)"));
    }

    #[test]
    fn only_the_records_of_the_range_are_seen() {
        let mut batch = BatchBuilder::new().base_offset(10);
        for time in 0..5 {
            batch = batch.record(time, None, Some(b"v"));
        }
        let batches = [batch.build().unwrap()];
        let seen = |offsets: Range<i64>| -> Vec<i64> {
            let batches = open(&batches, &offsets);
            let seen = batches.flat_map(|batch| {
                let records = within(&batch, &offsets).map(|record| record.offset);
                records.collect::<Vec<_>>()
            });
            seen.collect()
        };
        assert_eq!(seen(12..14), [12, 13]);
        assert_eq!(seen(15..20), [0; 0]);
    }
}
