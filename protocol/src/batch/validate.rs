//! Validates a producer's batch before the broker appends it (Kafka's `LogValidator` and
//! `UnifiedLog.analyzeAndValidateRecords`).

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::builder::{assemble_block, write_crc};
use super::header::{
    ATTRIBUTE_LOG_APPEND_TIME, BATCH_HEADER_BYTES, BatchHeader, TimestampType, parse_verified,
};
use super::records::RecordIter;
use super::repack::BlockWriter;
use super::{BatchError, Pieces, ReadError, RecordError};
use crate::compression::{Compression, CompressionError};
use crate::error::ErrorCode;
use crate::memory::{Shortage, Wait};

/// First Produce version whose batches may use zstd (KIP-110).
const PRODUCE_ZSTD_VERSION_MIN: i16 = 7;
/// The maximum decompressed size of a batch, as a multiple of `max.message.bytes`. Kafka has no
/// such limit. It stops decompression bombs, and real data stays below it.
const UNPACK_RATIO_MAX: usize = 128;
/// The maximum decompressed size of a batch, whatever the topic allows. Any reader of accepted
/// batches may have to decompress this much.
pub const UNPACK_BYTES_MAX: usize = 512 << 20;
/// The maximum number of record errors in a response; only the first are listed. A small batch can
/// decompress to millions of records, and an error takes more memory than its record.
pub const RECORD_ERRORS_MAX: usize = 100;

/// The settings of a topic, and the request's version, that decide which batches are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValidationRules {
    /// `max.message.bytes`: the maximum size of a batch.
    pub batch_bytes_max: usize,
    /// `compression.type`: `None` for `producer`, which keeps the codec of each batch.
    pub compression: Option<Compression>,
    /// `compression.gzip.level` or `compression.zstd.level`, whichever matches `compression`.
    /// `None` selects the codec's default.
    pub compression_level: Option<i32>,
    /// `message.timestamp.type`
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`
    pub timestamp_after_max_ms: i64,
    /// `cleanup.policy` has `compact`: every record needs a key.
    pub compacted: bool,
    /// The version of the Produce request.
    pub produce_version: i16,
}

/// A batch that may be appended, rewritten if the topic's settings require it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidatedBatch {
    pub batch: Bytes,
    pub header: BatchHeader,
    pub max_timestamp: i64,
    /// Offset delta of the record that has `max_timestamp`.
    pub offset_of_max_timestamp_delta: i32,
    pub records_count: i32,
}

/// Why a batch was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidationError {
    #[error("batch of {bytes} bytes is larger than max.message.bytes {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error(transparent)]
    Corrupt(BatchError),
    #[error("{0}")]
    Invalid(String),
    #[error("magic {0} is not supported; only 2 is")]
    Magic(i8),
    #[error("zstd needs Produce version {PRODUCE_ZSTD_VERSION_MIN} or later")]
    ZstdVersion,
    #[error("one or more records have been rejected: no key on a compacted topic")]
    MissingKeys { records: BTreeMap<i32, String> },
    #[error("one or more records have been rejected due to invalid timestamp")]
    Timestamps { records: BTreeMap<i32, String> },
}

impl ValidationError {
    /// The error code for the partition in the Produce response.
    pub fn code(&self) -> ErrorCode {
        match self {
            ValidationError::TooLarge { .. } => ErrorCode::MessageTooLarge,
            ValidationError::Corrupt(_) => ErrorCode::CorruptMessage,
            ValidationError::Invalid(_)
            | ValidationError::Magic(_)
            | ValidationError::MissingKeys { .. } => ErrorCode::InvalidRecord,
            ValidationError::ZstdVersion => ErrorCode::UnsupportedCompressionType,
            ValidationError::Timestamps { .. } => ErrorCode::InvalidTimestamp,
        }
    }

    /// The error message for each invalid record, by its index in the batch (KIP-467). At most
    /// [`RECORD_ERRORS_MAX`] entries.
    pub fn record_errors(&self) -> Option<&BTreeMap<i32, String>> {
        match self {
            ValidationError::MissingKeys { records } | ValidationError::Timestamps { records } => {
                Some(records)
            }
            _ => None,
        }
    }
}

/// Validates one batch. The caller must ensure that it is the only one in the `records` field. A
/// memory shortage is reported as `Invalid`; [`validate_waiting`] reports it separately.
pub fn validate(
    batch: Bytes,
    rules: &ValidationRules,
    now_ms: i64,
) -> Result<ValidatedBatch, ValidationError> {
    validate_waiting(&batch, rules, now_ms, Wait::Never)
        .unwrap_or_else(|shortage| Err(ValidationError::Invalid(shortage.to_string())))
}

/// Like [`validate`], but waits for memory according to `wait`. The outer error means that there
/// was not enough memory to validate the batch.
pub fn validate_waiting(
    batch: &Bytes,
    rules: &ValidationRules,
    now_ms: i64,
    wait: Wait,
) -> Result<Result<ValidatedBatch, ValidationError>, Shortage> {
    let checked = check_frame(batch, rules).map_err(Fault::Invalid);
    let opened = checked.and_then(|()| {
        let opened = Pieces::open_up_to(batch, unpacked_bytes_max(rules), wait);
        opened.map_err(|error| Fault::of(error, rules))
    });
    Fault::split(opened.and_then(|pieces| accept(batch, pieces, rules, now_ms)))
}

/// Like [`validate`], for a thread that must not block. `None` if the batch decompresses to more
/// than a few megabytes, or has to wait for memory.
pub fn validate_quickly(
    batch: &Bytes,
    rules: &ValidationRules,
    now_ms: i64,
) -> Option<Result<ValidatedBatch, ValidationError>> {
    if let Err(error) = check_frame(batch, rules) {
        return Some(Err(error));
    }
    let opened = Pieces::open_quickly(batch, unpacked_bytes_max(rules)).transpose()?;
    let opened = opened.map_err(|error| Fault::of(error, rules));
    Fault::split(opened.and_then(|pieces| accept(batch, pieces, rules, now_ms))).ok()
}

enum Fault {
    Invalid(ValidationError),
    Memory(Shortage),
}

impl Fault {
    fn of(error: ReadError, rules: &ValidationRules) -> Fault {
        match error {
            ReadError::Memory(shortage) => Fault::Memory(shortage),
            ReadError::Batch(BatchError::Compression(CompressionError::TooLarge {
                limit, ..
            })) => Fault::Invalid(ValidationError::TooLarge {
                bytes: limit,
                limit: rules.batch_bytes_max,
            }),
            ReadError::Batch(error) => Fault::corrupt(error),
        }
    }

    fn corrupt(error: BatchError) -> Fault {
        Fault::Invalid(ValidationError::Corrupt(error))
    }

    fn split<T>(outcome: Result<T, Fault>) -> Result<Result<T, ValidationError>, Shortage> {
        match outcome {
            Ok(value) => Ok(Ok(value)),
            Err(Fault::Invalid(error)) => Ok(Err(error)),
            Err(Fault::Memory(shortage)) => Err(shortage),
        }
    }
}

fn unpacked_bytes_max(rules: &ValidationRules) -> usize {
    let bytes = rules.batch_bytes_max.saturating_mul(UNPACK_RATIO_MAX);
    bytes.min(UNPACK_BYTES_MAX)
}

/// Runs the checks that need no decompression: size, checksum, header fields and codec.
fn check_frame(batch: &Bytes, rules: &ValidationRules) -> Result<(), ValidationError> {
    if batch.len() > rules.batch_bytes_max {
        return Err(ValidationError::TooLarge {
            bytes: batch.len(),
            limit: rules.batch_bytes_max,
        });
    }
    let header = parse_verified(batch).map_err(|error| match error {
        BatchError::Magic(magic) => ValidationError::Magic(magic),
        error => ValidationError::Corrupt(error),
    })?;
    check_header(&header, batch.len())?;
    let codec = header
        .compression()
        .map_err(|error| ValidationError::Invalid(error.to_string()))?;
    if codec == Compression::Zstd && rules.produce_version < PRODUCE_ZSTD_VERSION_MIN {
        return Err(ValidationError::ZstdVersion);
    }
    Ok(())
}

/// Checks the records, and applies the topic's codec and timestamp type.
fn accept(
    batch: &Bytes,
    mut pieces: Pieces,
    rules: &ValidationRules,
    now_ms: i64,
) -> Result<ValidatedBatch, Fault> {
    let header = *pieces.header();
    let codec = header.compression().map_err(Fault::corrupt)?;
    let checked = check_records(&mut pieces, rules, now_ms);
    let (max_timestamp, max_delta) = checked.map_err(Fault::Invalid)?;

    let append_time = rules.timestamp_type == TimestampType::LogAppendTime;
    // With LogAppendTime, all records have the same timestamp. Report the last record as the one
    // with the maximum timestamp.
    let (max_timestamp, max_delta) = if append_time {
        (now_ms, header.last_offset_delta)
    } else {
        (max_timestamp, max_delta)
    };
    let rewritten = match rules.compression {
        Some(wanted) if wanted != codec => {
            let mut header = header;
            header.max_timestamp = max_timestamp;
            if append_time {
                header.attributes |= ATTRIBUTE_LOG_APPEND_TIME;
            }
            let mut recompress = || {
                let level = rules.compression_level;
                let mut writer = BlockWriter::new(wanted, level, rules.batch_bytes_max)?;
                pieces.rewind()?;
                for piece in &mut pieces {
                    writer.write(piece?.as_bytes())?;
                }
                writer.finish()
            };
            let block = recompress().map_err(|error| Fault::of(error, rules))?;
            let (bytes, limit) = (BATCH_HEADER_BYTES + block.length, rules.batch_bytes_max);
            if bytes > limit {
                return Err(Fault::Invalid(ValidationError::TooLarge { bytes, limit }));
            }
            assemble_block(header, wanted, &block.bytes).map_err(Fault::corrupt)?
        }
        _ if append_time || header.max_timestamp != max_timestamp => {
            with_timestamps(batch, rules.timestamp_type, max_timestamp).map_err(Fault::corrupt)?
        }
        _ => batch.clone(),
    };
    let header = BatchHeader::parse(&rewritten).map_err(Fault::corrupt)?;
    Ok(ValidatedBatch {
        batch: rewritten,
        header,
        max_timestamp,
        offset_of_max_timestamp_delta: max_delta,
        records_count: header.records_count,
    })
}

/// Copies a whole batch with a new timestamp type and maximum timestamp, and updates the checksum.
pub fn with_timestamps(
    batch: &Bytes,
    timestamp_type: TimestampType,
    max_timestamp: i64,
) -> Result<Bytes, BatchError> {
    let mut header = BatchHeader::parse(batch)?;
    header.max_timestamp = max_timestamp;
    match timestamp_type {
        TimestampType::CreateTime => header.attributes &= !ATTRIBUTE_LOG_APPEND_TIME,
        TimestampType::LogAppendTime => header.attributes |= ATTRIBUTE_LOG_APPEND_TIME,
    }
    let mut out = BytesMut::from(&batch[..]);
    out[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    write_crc(&mut out);
    Ok(out.freeze())
}

fn check_header(header: &BatchHeader, bytes: usize) -> Result<(), ValidationError> {
    let invalid = |reason: String| Err(ValidationError::Invalid(reason));
    if header.size_in_bytes() != bytes {
        return invalid(format!(
            "batch of {} bytes stands in {bytes} bytes; exactly one is allowed",
            header.size_in_bytes()
        ));
    }
    if header.is_internal() || header.is_control() {
        return invalid("clients are not allowed to write control records".to_owned());
    }
    if header.has_delete_horizon() {
        return invalid("clients are not allowed to set the delete horizon".to_owned());
    }
    if header.timestamp_type() == TimestampType::LogAppendTime {
        let reason = "producers must not set the timestamp type to LogAppendTime";
        return Err(ValidationError::Timestamps {
            records: BTreeMap::from([(0, reason.to_owned())]),
        });
    }
    if header.records_count <= 0 || header.last_offset_delta != header.records_count - 1 {
        return invalid(format!(
            "{} records do not go with last offset delta {}",
            header.records_count, header.last_offset_delta
        ));
    }
    if header
        .base_offset
        .checked_add(i64::from(header.last_offset_delta))
        .is_none()
    {
        return invalid(format!("base offset {} overflows", header.base_offset));
    }
    if header.has_producer_id() && (header.producer_epoch < 0 || header.base_sequence < 0) {
        return invalid(format!(
            "producer {} with epoch {} and sequence {}",
            header.producer_id, header.producer_epoch, header.base_sequence
        ));
    }
    Ok(())
}

/// Validates every record. Returns the greatest timestamp and the offset delta of the first record
/// that has it.
fn check_records(
    pieces: &mut Pieces,
    rules: &ValidationRules,
    now_ms: i64,
) -> Result<(i64, i32), ValidationError> {
    let oldest = now_ms.saturating_sub(rules.timestamp_before_max_ms);
    let newest = now_ms.saturating_add(rules.timestamp_after_max_ms);
    let check_times = rules.timestamp_type == TimestampType::CreateTime;
    let (mut max_timestamp, mut max_delta) = (i64::MIN, 0);
    let (mut keyless, mut untimely) = (BTreeMap::new(), BTreeMap::new());
    let malformed = |error: RecordError| ValidationError::Invalid(error.to_string());
    let mut indexes = 0i32..;
    for piece in pieces {
        let piece = piece.map_err(ValidationError::Corrupt)?;
        // Use base offset 0 instead of the producer's, so that a record's offset is its delta. Use
        // attributes 0 (CreateTime), so that the producer's timestamps are checked.
        let plain = BatchHeader {
            base_offset: 0,
            attributes: 0,
            ..*piece.header()
        };
        for (record, index) in RecordIter::new(&plain, piece.as_bytes()).zip(&mut indexes) {
            let record = record.map_err(malformed)?;
            if record.offset != i64::from(index) {
                return Err(ValidationError::Invalid(format!(
                    "record {index} has offset delta {}",
                    record.offset
                )));
            }
            for header in record.headers {
                header.map_err(malformed)?;
            }
            if rules.compacted && record.key.is_none() && keyless.len() < RECORD_ERRORS_MAX {
                keyless.insert(
                    index,
                    "Compacted topic cannot accept message without key.".to_owned(),
                );
            }
            let timestamp = record.timestamp;
            // -1 means "no timestamp", which Kafka accepts.
            let timely = timestamp == -1 || (oldest..=newest).contains(&timestamp);
            if check_times && !timely && untimely.len() < RECORD_ERRORS_MAX {
                untimely.insert(
                    index,
                    format!("Timestamp {timestamp} is not between {oldest} and {newest}."),
                );
            }
            if timestamp > max_timestamp {
                (max_timestamp, max_delta) = (timestamp, index);
            }
        }
    }
    if !keyless.is_empty() {
        return Err(ValidationError::MissingKeys { records: keyless });
    }
    if !untimely.is_empty() {
        return Err(ValidationError::Timestamps { records: untimely });
    }
    Ok((max_timestamp, max_delta))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchBuilder;
    use crate::batch::BatchRecords;

    const RULES: ValidationRules = ValidationRules {
        batch_bytes_max: 1 << 20,
        compression: None,
        compression_level: None,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: 1000,
        compacted: false,
        produce_version: 9,
    };

    fn batch() -> BatchBuilder {
        BatchBuilder::new()
            .record(100, Some(b"k"), Some(b"v"))
            .record(300, None, Some(b"w"))
            .record(200, None, None)
    }

    #[test]
    fn a_good_batch_passes_untouched() {
        for codec in Compression::ALL {
            let bytes = batch().compression(codec).build().unwrap();
            let valid = validate(bytes.clone(), &RULES, 1000).unwrap();
            assert_eq!(valid.batch, bytes);
            assert_eq!(
                (
                    valid.max_timestamp,
                    valid.offset_of_max_timestamp_delta,
                    valid.records_count
                ),
                (300, 1, 3)
            );
        }
    }

    #[test]
    fn recompression_and_append_time_keep_the_records_and_mend_the_checksum() {
        let rules = ValidationRules {
            compression: Some(Compression::Zstd),
            timestamp_type: TimestampType::LogAppendTime,
            ..RULES
        };
        let valid = validate(batch().build().unwrap(), &rules, 5000).unwrap();
        parse_verified(&valid.batch).unwrap();
        assert_eq!(valid.header.compression(), Ok(Compression::Zstd));
        let records = BatchRecords::open(&valid.batch, 4096).unwrap();
        assert!(
            records
                .iter()
                .all(|record| record.unwrap().timestamp == 5000)
        );
        assert_eq!(records.iter().count(), 3);
    }

    #[test]
    fn each_refusal_has_kafkas_code_and_names_its_records() {
        let good = batch().build().unwrap();
        let mut torn = good.to_vec();
        torn[70] ^= 1;
        assert_eq!(
            validate(torn.into(), &RULES, 0).unwrap_err().code(),
            ErrorCode::CorruptMessage
        );
        let small = ValidationRules {
            batch_bytes_max: 10,
            ..RULES
        };
        assert_eq!(
            validate(good.clone(), &small, 0).unwrap_err().code(),
            ErrorCode::MessageTooLarge
        );
        let control = batch().control().build().unwrap();
        assert_eq!(
            validate(control, &RULES, 1000).unwrap_err().code(),
            ErrorCode::InvalidRecord
        );
        let zstd = batch().compression(Compression::Zstd).build().unwrap();
        let old = ValidationRules {
            produce_version: 6,
            ..RULES
        };
        assert_eq!(
            validate(zstd, &old, 1000).unwrap_err().code(),
            ErrorCode::UnsupportedCompressionType
        );

        let compacted = ValidationRules {
            compacted: true,
            ..RULES
        };
        let error = validate(good.clone(), &compacted, 1000).unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidRecord);
        assert_eq!(
            error
                .record_errors()
                .unwrap()
                .keys()
                .copied()
                .collect::<Vec<_>>(),
            [1, 2]
        );
        let strict = ValidationRules {
            timestamp_after_max_ms: 50,
            ..RULES
        };
        let error = validate(good, &strict, 200).unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidTimestamp);
        assert_eq!(
            error
                .record_errors()
                .unwrap()
                .keys()
                .copied()
                .collect::<Vec<_>>(),
            [1]
        );
    }
}
