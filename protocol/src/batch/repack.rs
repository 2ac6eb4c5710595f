//! Rewrites a batch from its [`Pieces`], with streaming compression.

use std::io::{self, Write};

use bytes::{Bytes, BytesMut};

use super::builder::assemble_block;
use super::header::{ATTRIBUTE_DELETE_HORIZON, NO_TIMESTAMP, TimestampType};
use super::pieces::{Pieces, ReadError};
use super::retain::{emptied, put_record_start};
use super::{BatchHeader, RecordRef};
use crate::compression::{self, Compression, Encoder};
use crate::memory::{BUDGET, Reservation, Shortage, UNRESERVED_BYTES_MAX};
use crate::varint;

/// Like [`super::retain::retain`], but streams the records from `pieces`.
pub fn retain(
    pieces: Pieces,
    delete_horizon_ms: Option<i64>,
    is_kept: &[bool],
) -> Result<Bytes, ReadError> {
    let mut header = *pieces.header();
    if let Some(horizon_ms) = delete_horizon_ms {
        header.attributes |= ATTRIBUTE_DELETE_HORIZON;
        header.base_timestamp = horizon_ms;
    }
    let mut is_kept = is_kept.iter();
    filter(pieces, header, |_| is_kept.next() == Some(&true))
}

/// Rewrites the batch without its first `skipped` offsets.
pub fn suffix(pieces: Pieces, skipped: i32) -> Result<Bytes, ReadError> {
    let mut header = *pieces.header();
    header.base_offset = header.base_offset.saturating_add(skipped.into());
    header.last_offset_delta = header.last_offset_delta.saturating_sub(skipped);
    header.max_timestamp = match header.timestamp_type() {
        TimestampType::CreateTime => NO_TIMESTAMP,
        TimestampType::LogAppendTime => header.max_timestamp,
    };
    filter(pieces, header, |record| record.offset >= header.base_offset)
}

/// Builds a batch from `header` and the records for which `is_kept` returns true.
pub(super) fn filter(
    pieces: Pieces,
    mut header: BatchHeader,
    mut is_kept: impl FnMut(&RecordRef<'_>) -> bool,
) -> Result<Bytes, ReadError> {
    let codec = header.compression()?;
    let mut writer = BlockWriter::new(codec, None, usize::MAX)?;
    let (mut count, mut largest, mut fields) = (0, NO_TIMESTAMP, BytesMut::new());
    for piece in pieces {
        for record in piece?.iter() {
            let record = record?;
            if !is_kept(&record) {
                continue;
            }
            // Stream the record field by field, because it can be too large to copy.
            put_record_start(&mut fields, &header, &record);
            for part in [record.key, record.value] {
                varint::put_signed(&mut fields, part.map_or(-1, |part| part.len() as i64));
                writer.write(&fields)?;
                writer.write(part.unwrap_or_default())?;
                fields.clear();
            }
            varint::put_signed(&mut fields, record.headers.declared_count() as i64);
            writer.write(&fields)?;
            writer.write(record.headers.as_bytes())?;
            fields.clear();
            (count, largest) = (count + 1, largest.max(record.timestamp));
        }
    }
    header.records_count = count;
    if count == 0 {
        return Ok(emptied(&header)?);
    }
    if header.timestamp_type() == TimestampType::CreateTime {
        header.max_timestamp = largest;
    }
    Ok(assemble_block(header, codec, &writer.finish()?.bytes)?)
}

/// Compresses the records of a batch.
pub(super) struct BlockWriter {
    codec: Compression,
    encoder: io::BufWriter<Encoder<Block>>,
}

/// A buffer of compressed records. Beyond `bytes_max`, writes only increase `length`.
pub(super) struct Block {
    pub bytes: Vec<u8>,
    pub length: usize,
    bytes_max: usize,
    memory: Result<Reservation, Shortage>,
}

impl BlockWriter {
    pub fn new(
        codec: Compression,
        level: Option<i32>,
        bytes_max: usize,
    ) -> Result<BlockWriter, ReadError> {
        let block = Block {
            bytes: Vec::new(),
            length: 0,
            bytes_max,
            memory: Ok(BUDGET.nothing()),
        };
        let encoder = Encoder::new(codec, level, block);
        let encoder = encoder.map_err(|error| compression::failed(codec, &error))?;
        let encoder = io::BufWriter::new(encoder);
        Ok(BlockWriter { codec, encoder })
    }

    pub fn write(&mut self, records: &[u8]) -> Result<(), ReadError> {
        let written = self.encoder.write_all(records);
        Ok(written.map_err(|error| compression::failed(self.codec, &error))?)
    }

    pub fn finish(self) -> Result<Block, ReadError> {
        let encoder = self.encoder.into_inner().map_err(|it| it.into_error());
        let block = encoder.and_then(Encoder::finish);
        let block = block.map_err(|error| compression::failed(self.codec, &error))?;
        match block.memory {
            Err(shortage) if block.length <= block.bytes_max => Err(shortage.into()),
            _ => Ok(block),
        }
    }
}

impl Write for Block {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.length += bytes.len();
        if self.length > self.bytes_max {
            return Ok(bytes.len());
        }
        // Reserve three times the length: the buffer doubles, and is later copied into the batch.
        if self.length > self.bytes.capacity().max(2 * UNRESERVED_BYTES_MAX)
            && let Ok(memory) = &mut self.memory
            && let Err(shortage) = memory.try_grow_to(3 * self.length)
        {
            self.memory = Err(shortage);
        }
        if self.memory.is_ok() {
            self.bytes.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
