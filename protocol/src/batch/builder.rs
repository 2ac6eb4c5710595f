//! Builds record batches: for our own clients, the derived topics, the coordinators' topics, and
//! recompression.

use bytes::{BufMut, Bytes, BytesMut};

use super::header::{
    ATTRIBUTE_CONTROL, ATTRIBUTE_LOG_APPEND_TIME, ATTRIBUTE_TRANSACTIONAL, BATCH_HEADER_BYTES,
    BATCH_PREFIX_BYTES, BatchHeader, LOG_OVERHEAD_BYTES, MAGIC_V2, NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, TimestampType, crc32c,
};
use super::{BatchError, Header};
use crate::compression::{self, Compression};
use crate::varint;

/// Collects records and writes them as one batch. Records are encoded as they are added, so the
/// builder takes as much memory as the uncompressed batch.
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    base_offset: i64,
    leader_epoch: i32,
    attributes: i16,
    compression: Compression,
    compression_level: Option<i32>,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    base_timestamp: i64,
    max_timestamp: i64,
    count: i32,
    /// Space for the header, followed by the records. Empty until a record is added.
    bytes: Vec<u8>,
}

impl Default for BatchBuilder {
    fn default() -> BatchBuilder {
        BatchBuilder::new()
    }
}

impl BatchBuilder {
    /// An empty builder: no compression, CreateTime, base offset 0, leader epoch -1, no producer.
    pub fn new() -> BatchBuilder {
        BatchBuilder {
            base_offset: 0,
            leader_epoch: -1,
            attributes: 0,
            compression: Compression::None,
            compression_level: None,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            base_sequence: NO_SEQUENCE,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            count: 0,
            bytes: Vec::new(),
        }
    }

    pub fn compression(mut self, compression: Compression) -> BatchBuilder {
        self.compression = compression;
        self
    }

    /// Sets the compression level. `None` selects the codec's default.
    pub fn compression_level(mut self, level: Option<i32>) -> BatchBuilder {
        self.compression_level = level;
        self
    }

    pub fn base_offset(mut self, base_offset: i64) -> BatchBuilder {
        self.base_offset = base_offset;
        self
    }

    pub fn leader_epoch(mut self, leader_epoch: i32) -> BatchBuilder {
        self.leader_epoch = leader_epoch;
        self
    }

    /// Sets the id, epoch and first sequence number of an idempotent producer.
    pub fn producer(
        mut self,
        producer_id: i64,
        producer_epoch: i16,
        base_sequence: i32,
    ) -> BatchBuilder {
        self.producer_id = producer_id;
        self.producer_epoch = producer_epoch;
        self.base_sequence = base_sequence;
        self
    }

    pub fn transactional(mut self) -> BatchBuilder {
        self.attributes |= ATTRIBUTE_TRANSACTIONAL;
        self
    }

    pub fn control(mut self) -> BatchBuilder {
        self.attributes |= ATTRIBUTE_CONTROL;
        self
    }

    pub fn timestamp_type(mut self, timestamp_type: TimestampType) -> BatchBuilder {
        match timestamp_type {
            TimestampType::CreateTime => self.attributes &= !ATTRIBUTE_LOG_APPEND_TIME,
            TimestampType::LogAppendTime => self.attributes |= ATTRIBUTE_LOG_APPEND_TIME,
        }
        self
    }

    /// Adds a record without headers; see [`BatchBuilder::push`] for a builder held by reference.
    pub fn record(
        mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> BatchBuilder {
        self.push(timestamp, key, value, &[]);
        self
    }

    pub fn record_with_headers(
        mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) -> BatchBuilder {
        self.push(timestamp, key, value, headers);
        self
    }

    /// Adds a record; its offset delta is the number of records before it.
    pub fn push(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
    ) {
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        let timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);

        let mut length = 1
            + varint::signed_length(timestamp_delta)
            + varint::signed_length(i64::from(self.count));
        length += nullable_bytes(key)
            + nullable_bytes(value)
            + varint::signed_length(headers.len() as i64);
        for header in headers {
            length += nullable_bytes(Some(header.key.as_bytes())) + nullable_bytes(header.value);
        }

        self.reserve(length + 5);
        let out = &mut self.bytes;
        varint::put_signed(out, length as i64);
        out.put_i8(0);
        varint::put_signed(out, timestamp_delta);
        varint::put_signed(out, i64::from(self.count));
        put_nullable(out, key);
        put_nullable(out, value);
        varint::put_signed(out, headers.len() as i64);
        for header in headers {
            put_nullable(out, Some(header.key.as_bytes()));
            put_nullable(out, header.value);
        }
        self.count += 1;
    }

    /// Reserves capacity for `bytes` more bytes of records.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) {
        let size = self.size_in_bytes();
        self.bytes.reserve(size - self.bytes.len() + bytes);
        self.bytes.resize(size, 0);
    }

    /// How many records have been added.
    #[inline]
    pub fn records_count(&self) -> usize {
        self.count as usize
    }

    /// Size that the batch would have if it were built now without compression.
    #[inline]
    pub fn size_in_bytes(&self) -> usize {
        self.bytes.len().max(BATCH_HEADER_BYTES)
    }

    /// Encodes the batch. Fails if compression fails or the batch overflows its length field.
    pub fn build(mut self) -> Result<Bytes, BatchError> {
        self.reserve(0);
        let mut header = BatchHeader {
            base_offset: self.base_offset,
            batch_length: 0,
            partition_leader_epoch: self.leader_epoch,
            magic: MAGIC_V2,
            crc: 0,
            attributes: self.attributes,
            last_offset_delta: self.count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            base_sequence: self.base_sequence,
            records_count: self.count,
        };
        let mut batch = self.bytes;
        if self.compression != Compression::None {
            let records = &batch[BATCH_HEADER_BYTES..];
            return assemble(header, self.compression, self.compression_level, records);
        }
        header.batch_length = batch_length(batch.len())?;
        batch[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
        write_crc(&mut batch);
        Ok(batch.into())
    }
}

/// Builds a batch from `header` and `records`, compressed with `codec` at `level`. Sets the
/// header's codec bits, length and checksum, and leaves its other fields unchanged.
pub(crate) fn assemble(
    header: BatchHeader,
    codec: Compression,
    level: Option<i32>,
    records: &[u8],
) -> Result<Bytes, BatchError> {
    let compressed;
    let block = match codec {
        Compression::None => records,
        codec => {
            compressed = compression::compress_at(codec, level, records)?;
            &compressed
        }
    };
    assemble_block(header, codec, block)
}

/// Like [`assemble`], for records that are compressed already.
pub(super) fn assemble_block(
    mut header: BatchHeader,
    codec: Compression,
    block: &[u8],
) -> Result<Bytes, BatchError> {
    let size = BATCH_HEADER_BYTES + block.len();
    header.attributes =
        header.attributes & !super::header::ATTRIBUTE_COMPRESSION_MASK | codec.code();
    header.batch_length = batch_length(size)?;
    let mut out = BytesMut::with_capacity(size);
    out.put_slice(&header.to_bytes());
    out.put_slice(block);
    write_crc(&mut out);
    Ok(out.freeze())
}

fn batch_length(size: usize) -> Result<i32, BatchError> {
    i32::try_from(size - LOG_OVERHEAD_BYTES).map_err(|_| BatchError::TooLarge(size))
}

/// Computes the checksum of a whole batch and writes it to the header's CRC field.
pub(crate) fn write_crc(batch: &mut [u8]) {
    let crc = crc32c(&batch[BATCH_PREFIX_BYTES..]);
    batch[BATCH_PREFIX_BYTES - 4..BATCH_PREFIX_BYTES].copy_from_slice(&crc.to_be_bytes());
}

pub(super) fn put_nullable(out: &mut impl BufMut, bytes: Option<&[u8]>) {
    match bytes {
        None => varint::put_signed(out, -1),
        Some(bytes) => {
            varint::put_signed(out, bytes.len() as i64);
            out.put_slice(bytes);
        }
    }
}

pub(super) fn nullable_bytes(bytes: Option<&[u8]>) -> usize {
    match bytes {
        None => 1,
        Some(bytes) => varint::signed_length(bytes.len() as i64) + bytes.len(),
    }
}
