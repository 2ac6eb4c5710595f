//! Reads a batch from a client or another cluster, within the working memory budget.
//!
//! A few kilobytes can decompress to hundreds of megabytes. So a large batch is streamed in pieces
//! of whole records, and needs only the memory of its largest record. A first pass measures that
//! record, so that all memory is reserved before the first piece is returned. Snappy, and zstd with
//! a large window, gain nothing from streaming: they are decompressed whole, and then split.

use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::sync::Arc;

use bytes::Bytes;

use super::header::ATTRIBUTE_COMPRESSION_MASK;
use super::records::{offset_delta_of, record_bytes};
use super::validate::UNPACK_BYTES_MAX;
use super::{BATCH_HEADER_BYTES, BatchError, BatchHeader, BatchRecords};
use crate::compression::{self, Compression, CompressionError, Decoder};
use crate::memory::{self, BUDGET, Reservation, Shortage, UNRESERVED_BYTES_MAX, Wait};

/// A batch whose records decompress to at most this size is returned as one piece.
pub const WHOLE_BYTES_MAX: usize = 8 << 20;
/// The target piece size for batches over `WHOLE_BYTES_MAX`. A larger record is a piece by itself.
const PIECE_BYTES: usize = 1 << 20;
/// Memory reserved while streaming, for the decoder's window or blocks and the pieces in use.
const STREAM_BYTES: usize = 16 << 20;

/// Why a batch cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Batch(BatchError),
    #[error("a batch cannot be read: {0}")]
    Memory(#[from] Shortage),
}

impl<E: Into<BatchError>> From<E> for ReadError {
    fn from(error: E) -> ReadError {
        ReadError::Batch(error.into())
    }
}

/// Iterates over a batch in pieces of whole records. Drop each piece before taking the next.
///
/// A piece has the batch's header, but no codec, and its own record count and last offset. The last
/// piece ends where the batch does, and may be empty.
pub struct Pieces {
    header: BatchHeader,
    /// The batch's record bytes, compressed with `codec`.
    block: Bytes,
    /// The batch's codec if it is streamed, or else `Compression::None`.
    codec: Compression,
    /// The size of the largest piece if the batch is streamed, or else 0.
    piece_bytes_max: usize,
    memory: Option<Arc<Reservation>>,
    decoder: Option<Decoder<'static>>,
    /// Decompressed bytes that have not yet been returned in a piece.
    rest: Bytes,
    /// The number of records not yet returned. `None` after the last piece.
    records_left: Option<i32>,
}

impl Pieces {
    /// Opens one whole batch. The checksum is not verified.
    pub fn open(batch: &Bytes, wait: Wait) -> Result<Pieces, ReadError> {
        Pieces::open_up_to(batch, UNPACK_BYTES_MAX, wait)
    }

    pub(super) fn open_up_to(
        batch: &Bytes,
        bytes_max: usize,
        wait: Wait,
    ) -> Result<Pieces, ReadError> {
        let mut memory = BUDGET.nothing();
        loop {
            memory = match Pieces::attempt(batch, bytes_max, memory) {
                Err(ReadError::Memory(Shortage::Busy { bytes, .. })) if wait != Wait::Never => {
                    BUDGET.reserve_blocking(bytes, wait)?
                }
                opened => return opened,
            };
        }
    }

    /// Like [`Pieces::open`], but awaits memory. The calling task must hold no reservation, and
    /// must be allowed to occupy its thread for a long time.
    pub async fn open_waiting(batch: &Bytes) -> Result<Pieces, ReadError> {
        let mut memory = BUDGET.nothing();
        loop {
            memory = match Pieces::attempt(batch, UNPACK_BYTES_MAX, memory) {
                Err(ReadError::Memory(Shortage::Busy { bytes, .. })) => {
                    BUDGET.reserve(bytes).await?
                }
                opened => return opened,
            };
        }
    }

    fn attempt(
        batch: &Bytes,
        bytes_max: usize,
        mut memory: Reservation,
    ) -> Result<Pieces, ReadError> {
        let (header, codec, block) = parts(batch)?;
        if let Some(records) = small(codec, &block, bytes_max, &mut memory)? {
            return Ok(Pieces::whole(header, records, memory));
        }
        if let Some(decoder) = compression::stream(codec, &block[..])? {
            let piece_bytes_max = largest_record(codec, decoder, bytes_max)?.max(PIECE_BYTES);
            grow(&mut memory, STREAM_BYTES + piece_bytes_max)?;
            let mut pieces = Pieces::whole(header, Bytes::new(), BUDGET.nothing());
            (pieces.block, pieces.codec) = (block.clone(), codec);
            (pieces.piece_bytes_max, pieces.memory) = (piece_bytes_max, Some(Arc::new(memory)));
            pieces.rewind()?;
            return Ok(pieces);
        }
        let mut room = WHOLE_BYTES_MAX;
        loop {
            let next = (2 * room).min(bytes_max);
            // Double the buffer size, but try the batch's full share of the budget before exceeding
            // it.
            room = match next.min(share()) {
                allowed if allowed > room => allowed,
                _ => next,
            };
            grow(&mut memory, room)?;
            if let Some(records) = decompress(codec, &block, room, bytes_max, &mut memory)? {
                return Ok(Pieces::whole(header, records, memory));
            }
        }
    }

    /// Opens a batch, or returns `None` if that would take long or have to wait for memory.
    pub(super) fn open_quickly(
        batch: &Bytes,
        bytes_max: usize,
    ) -> Result<Option<Pieces>, ReadError> {
        let (header, codec, block) = parts(batch)?;
        let mut memory = BUDGET.nothing();
        match small(codec, &block, bytes_max, &mut memory) {
            Err(ReadError::Memory(_)) => Ok(None),
            records => Ok(records?.map(|records| Pieces::whole(header, records, memory))),
        }
    }

    fn whole(header: BatchHeader, records: Bytes, memory: Reservation) -> Pieces {
        Pieces {
            header,
            block: records.clone(),
            codec: Compression::None,
            piece_bytes_max: 0,
            memory: (memory.bytes() > 0).then(|| Arc::new(memory)),
            decoder: None,
            rest: records,
            records_left: Some(header.records_count),
        }
    }

    /// The header of the whole batch.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The number of bytes that this batch has reserved from the memory budget.
    pub fn reserved_bytes(&self) -> usize {
        self.memory.as_ref().map_or(0, |memory| memory.bytes())
    }

    /// Restarts the iteration at the first piece.
    pub fn rewind(&mut self) -> Result<(), BatchError> {
        (self.records_left, self.decoder) = (Some(self.header.records_count), None);
        self.decoder = compression::stream(self.codec, Cursor::new(self.block.clone()))?;
        self.rest = match self.decoder {
            Some(_) => Bytes::new(),
            None => self.block.clone(),
        };
        Ok(())
    }

    fn cut(&mut self, records_left: i32) -> Result<BatchRecords, BatchError> {
        let mut header = BatchHeader {
            attributes: self.header.attributes & !ATTRIBUTE_COMPRESSION_MASK,
            records_count: records_left,
            ..self.header
        };
        self.fill(PIECE_BYTES)?;
        let (mut last, mut end, mut count) = (0, 0, 0);
        if self.codec != Compression::None || self.block.len() > WHOLE_BYTES_MAX {
            self.fill(record_bytes(&self.rest).unwrap_or(0))?;
            while let Some(bytes) = self.rest.get(end..).and_then(record_bytes)
                && end + bytes <= self.rest.len()
                && (count == 0 || end + bytes <= PIECE_BYTES)
            {
                (last, end, count) = (end, end + bytes, count + 1);
            }
        }
        // Return malformed bytes as a last piece, so that iterating over it reports the error.
        let records = match self.rest.get(last..end).and_then(offset_delta_of) {
            Some(delta) if count <= records_left => {
                header.records_count = count;
                header.last_offset_delta = delta.min(header.last_offset_delta);
                self.records_left = Some(records_left - count);
                self.rest.split_to(end)
            }
            _ => std::mem::take(&mut self.rest),
        };
        Ok(BatchRecords::new(
            header,
            match &self.memory {
                Some(memory) => memory::attach(records, Arc::clone(memory)),
                None => records,
            },
        ))
    }

    /// Decompresses until `rest` has `bytes` bytes, or the stream ends.
    fn fill(&mut self, bytes: usize) -> Result<(), BatchError> {
        let bytes = bytes.min(self.piece_bytes_max);
        let Some(decoder) = self.decoder.as_mut().filter(|_| self.rest.len() < bytes) else {
            return Ok(());
        };
        let mut filled = Vec::with_capacity(bytes);
        filled.extend_from_slice(&self.rest);
        let mut wanted = decoder.take((bytes - filled.len()) as u64);
        let read = wanted.read_to_end(&mut filled);
        read.map_err(|error| compression::of_decoder(self.codec, &error))?;
        self.rest = filled.into();
        Ok(())
    }
}

impl Iterator for Pieces {
    type Item = Result<BatchRecords, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let records_left = self.records_left.take()?;
        Some(self.cut(records_left))
    }
}

impl fmt::Debug for Pieces {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Pieces({:?})", self.header)
    }
}

fn parts(batch: &Bytes) -> Result<(BatchHeader, Compression, Bytes), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let (needed, available) = (header.size_in_bytes(), batch.len());
    if available < needed {
        return Err(BatchError::Truncated { needed, available });
    }
    if header.is_internal() {
        return Ok((header, Compression::None, Bytes::new()));
    }
    let block = batch.slice(BATCH_HEADER_BYTES..needed);
    Ok((header, header.compression()?, block))
}

/// Decompresses a block whole. Returns `None` if the output would exceed [`WHOLE_BYTES_MAX`].
fn small(
    codec: Compression,
    block: &Bytes,
    bytes_max: usize,
    memory: &mut Reservation,
) -> Result<Option<Bytes>, ReadError> {
    if codec == Compression::None {
        return Ok(Some(block.clone()));
    }
    // Try a small block without a reservation first. A larger one is unlikely to fit, and would be
    // decompressed twice.
    if block.len() <= UNRESERVED_BYTES_MAX / 8
        && let Some(records) = decompress(codec, block, UNRESERVED_BYTES_MAX, bytes_max, memory)?
    {
        return Ok(Some(records));
    }
    grow(memory, STREAM_BYTES)?;
    Ok(decompress(
        codec,
        block,
        WHOLE_BYTES_MAX,
        bytes_max,
        memory,
    )?)
}

/// Decompresses `block` into at most `room` bytes. Returns `None` if that is too little and
/// `bytes_max` allows a retry with more.
fn decompress(
    codec: Compression,
    block: &[u8],
    room: usize,
    bytes_max: usize,
    memory: &mut Reservation,
) -> Result<Option<Bytes>, CompressionError> {
    match compression::decompress(codec, block, room.min(bytes_max)) {
        Err(CompressionError::TooLarge { .. }) if room < bytes_max => Ok(None),
        records => {
            let records = records?;
            memory.shrink_to(records.capacity());
            Ok(Some(records.into()))
        }
    }
}

/// The most memory that one batch may reserve. The rest is left for the query that reads it.
fn share() -> usize {
    BUDGET.limit() / 4 * 3
}

fn grow(memory: &mut Reservation, bytes: usize) -> Result<(), Shortage> {
    if bytes > STREAM_BYTES && bytes > share() {
        return Err(BUDGET.too_large(bytes));
    }
    memory.try_grow_to(bytes)?;
    memory::check_allocatable(bytes)
}

/// Reads a stream to its end and returns the size of its largest record. It counts the bytes
/// actually present, so a false length field cannot inflate the result.
fn largest_record(
    codec: Compression,
    decoder: Decoder<'_>,
    bytes_max: usize,
) -> Result<usize, CompressionError> {
    let failed = |error: io::Error| compression::of_decoder(codec, &error);
    let mut stream = BufReader::with_capacity(128 << 10, decoder);
    let (mut total, mut largest) = (0, 0);
    // For the current record: its length field, the bytes read, and the bytes still expected.
    let (mut length, mut read, mut missing) = (Vec::new(), 0, 0);
    loop {
        let mut chunk = stream.fill_buf().map_err(failed)?;
        let chunk_bytes = chunk.len();
        total += chunk_bytes;
        if total > bytes_max {
            let limit = bytes_max;
            return Err(CompressionError::TooLarge { codec, limit });
        }
        if chunk.is_empty() {
            return Ok(largest);
        }
        while let Some((first, after)) = chunk.split_first() {
            if missing > 0 {
                let skipped = chunk.len().min(missing);
                (read, missing) = (read + skipped, missing - skipped);
                largest = largest.max(read);
                chunk = chunk.get(skipped..).unwrap_or_default();
                continue;
            }
            chunk = after;
            length.push(*first);
            if *first < 0x80 || length.len() == 5 {
                read = length.len();
                missing = record_bytes(&length).map_or(0, |bytes| bytes - read);
                length.clear();
            }
        }
        stream.consume(chunk_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;
    use crate::batch::repack::filter;
    use crate::batch::{BatchBuilder, RecordView};

    fn batch(codec: Compression, sizes: &[usize]) -> Bytes {
        let mut batch = BatchBuilder::new().base_offset(7).compression(codec);
        for (time, size) in (0..).zip(sizes) {
            batch.push(time, Some(b"k"), Some(&vec![time as u8; *size]), &[]);
        }
        batch.build().unwrap()
    }

    fn with_block(batch: &Bytes, codec: Compression, block: &[u8]) -> Bytes {
        let mut header = BatchHeader::parse(batch).unwrap();
        header.attributes |= codec.code();
        header.batch_length = (BATCH_HEADER_BYTES - 12 + block.len()) as i32;
        [&header.to_bytes()[..], block].concat().into()
    }

    fn read(pieces: &mut Pieces) -> Result<Vec<RecordView>, BatchError> {
        let mut records = Vec::new();
        for piece in pieces {
            for view in piece?.views() {
                records.push(view?);
            }
        }
        Ok(records)
    }

    fn read_whole(batch: &Bytes) -> Result<Vec<RecordView>, BatchError> {
        let records = BatchRecords::open(batch, UNPACK_BYTES_MAX)?;
        Ok(records.views().collect::<Result<_, _>>()?)
    }

    #[test]
    fn a_stream_takes_the_memory_of_its_largest_record() {
        let batch = batch(Compression::Zstd, &[500_000; 60]);
        let pieces = Pieces::open(&batch, Wait::Never).unwrap();
        assert_eq!(pieces.reserved_bytes(), STREAM_BYTES + PIECE_BYTES);
        let sizes = pieces.map(|piece| piece.unwrap().as_bytes().len());
        assert!(sizes.max().unwrap() <= PIECE_BYTES);
        let refused = Pieces::open_up_to(&batch, 20 << 20, Wait::Never).unwrap_err();
        assert!(refused.to_string().contains("more than 20971520 bytes"));
    }

    #[test]
    fn a_large_zstd_window_is_not_allocated() {
        for sizes in [&[10][..], &[3 << 20; 4]] {
            let plain = batch(Compression::None, sizes);
            let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
            encoder.window_log(27).unwrap();
            encoder.write_all(&plain[BATCH_HEADER_BYTES..]).unwrap();
            let block = encoder.finish().unwrap();
            let stream = compression::stream(Compression::Zstd, &block[..]);
            assert!(stream.unwrap().is_none());
            let wide = with_block(&plain, Compression::Zstd, &block);
            let mut pieces = Pieces::open(&wide, Wait::Never).unwrap();
            assert!(pieces.reserved_bytes() < 2 * plain.len());
            assert!(read(&mut pieces) == read_whole(&plain));
        }
    }

    proptest! {
        #![proptest_config(test_scale::cases(12))]
        #[test]
        fn pieces_have_the_records_and_the_errors_of_the_whole_batch(
            codec in prop::sample::select(Compression::ALL.to_vec()),
            sizes in prop::collection::vec(prop_oneof![0..300usize, 0..3_000_000usize], 12..24),
            cut in 1..2_000_000usize,
        ) {
            let intact = batch(codec, &sizes);
            let mut expected = read_whole(&intact).unwrap();
            let mut pieces = Pieces::open(&intact, Wait::Never).unwrap();
            prop_assert!(read(&mut pieces).unwrap() == expected);

            pieces.rewind().unwrap();
            let header = *pieces.header();
            let odd = filter(pieces, header, |record| record.offset % 2 == 1).unwrap();
            expected.retain(|record| record.offset % 2 == 1);
            prop_assert!(read_whole(&odd).unwrap() == expected);

            let plain = batch(Compression::None, &sizes);
            let records = &plain[BATCH_HEADER_BYTES..];
            let block = compression::compress(codec, &records[..records.len().saturating_sub(cut)]);
            let damaged = with_block(&plain, codec, &block.unwrap());
            prop_assert!(read(&mut Pieces::open(&damaged, Wait::Never).unwrap()).is_err());
        }
    }
}
