//! The encoding of a merger's state: a stream, cut into chunks that fit into records and have a
//! checksum each.
//!
//! ```text
//! chunk    CRC-32C u32 LE of what follows | level u8 | last u8 | number u32 LE | stream bytes
//! stream   items, each as bytes: the head, then those of the operator of the job's windows
//!          (see operators/window). With runs, an empty item and their manifest (see
//!          state/live_runs) come before the head, and no item has a cell that is in the runs.
//! head     internal partition signed32 | next offset signed | source partitions signed32
//!          | watermark signed | counters: 7 times unsigned
//!          | sources: count, each: an offset range (see partial/mod.rs) from = to,
//!            combiner signed32
//!          | if the merger has several targets: the number of results of each, unsigned
//!          | if the job has several stages: the numbers and waiting items (see merge/exchange)
//!          | if the job has a floor: see merge/floor
//! ```
//!
//! A snapshot is either full or incremental, with only the groups changed since the previous one.
//! Chunks are produced one at a time while merge continues, so a large state is never encoded all
//! at once and does not block processing.

mod legacy;

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::partial::{OffsetRange, put_range, read_range};
use streamgauge_aggregates::watermark::SourceWatermark;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};
use streamgauge_common::levels::{self, Format, LevelError, Levels};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::header::crc32c;
use thiserror::Error;

use super::{Merger, MergerConfig, MergerCounters};
use crate::combine::SourceRange;
use crate::merge::Floor;
use crate::state::size::Extent;
use crate::state::sst::RunSource;

const CHUNK_HEADER_BYTES: usize = 10;

/// The number of items restored together, so that their groups fit in the CPU cache.
const ITEMS_MAX: usize = 64;

/// A chunk is at most this long. Tests have small states and want several chunks.
pub const SNAPSHOT_CHUNK_BYTES_MAX: Knob<usize> = Knob {
    production: 256 * 1024,
    test: 160,
};

/// Why chunks cannot be restored as a snapshot of this merger.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SnapshotError {
    #[error("snapshot chunk {number} is shorter than its header")]
    Truncated { number: usize },
    #[error(transparent)]
    Level(#[from] LevelError),
    #[error("snapshot chunk {number} fails its checksum")]
    Checksum { number: usize },
    #[error("snapshot chunk {number} is missing or out of order")]
    Order { number: usize },
    #[error("snapshot of internal partition {found}, not of {expected}")]
    Partition { expected: i32, found: i32 },
    #[error("snapshot: {0}")]
    Codec(#[from] CodecError),
}

/// A piece of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    pub bytes: Bytes,
    /// True for the last chunk of the snapshot.
    pub is_last: bool,
}

/// A snapshot that is being written.
#[derive(Debug)]
pub struct SnapshotWriter {
    /// The next chunk's number.
    number: u32,
    /// Encoded stream bytes that are not yet in a chunk.
    encoded: Bytes,
}

impl Merger {
    /// False if the next snapshot must have [`Extent::Everything`], as after many removals.
    pub fn can_save_changes(&self) -> bool {
        self.operator.knows_changes() && !self.spill.needs_base
    }

    /// Begins a snapshot of the state after everything below [`Merger::next_offset`]. An
    /// incremental snapshot can be restored only after the previous one, which must be complete.
    ///
    /// With runs, this flushes all changed cells, and the snapshot needs the [`Merger::live_runs`].
    pub fn begin_snapshot(&mut self, extent: Extent) {
        let needs_base = std::mem::take(&mut self.spill.needs_base);
        assert!(
            !needs_base || extent == Extent::Everything,
            "a snapshot would lack removals"
        );
        self.operator.begin_save(extent);
        let mut encoded = Vec::new();
        if let Some(manifest) = self.save_runs() {
            put_bytes(&mut encoded, &[]);
            put_bytes(&mut encoded, &manifest);
        }
        put_bytes(&mut encoded, &self.encode_head());
        self.snapshot = Some(SnapshotWriter {
            number: 0,
            encoded: Bytes::from(encoded),
        });
    }

    /// Returns the next chunk of the current snapshot; `None` after the last one. Batches may be
    /// applied between chunks. After a [`Merger::run_error`], the last chunk is never returned.
    pub fn next_chunk(&mut self) -> Option<SnapshotChunk> {
        if self.run_error().is_some() {
            return None;
        }
        let writer = self.snapshot.as_mut()?;
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES_MAX.get());
        chunk.resize(CHUNK_HEADER_BYTES, 0);
        let mut is_last = false;
        while chunk.len() < SNAPSHOT_CHUNK_BYTES_MAX.get() {
            let room = SNAPSHOT_CHUNK_BYTES_MAX.get() - chunk.len();
            if writer.encoded.is_empty() {
                let mut encoded = Vec::new();
                self.operator.save(&mut encoded, room);
                if encoded.is_empty() {
                    is_last = true;
                    break;
                }
                writer.encoded = Bytes::from(encoded);
            }
            let piece = writer.encoded.split_to(room.min(writer.encoded.len()));
            chunk.extend_from_slice(&piece);
        }
        seal_chunk(&mut chunk, writer.number, is_last);
        writer.number += 1;
        if is_last {
            self.snapshot = None;
        }
        Some(SnapshotChunk {
            bytes: Bytes::from(chunk),
            is_last,
        })
    }

    /// The memory for state that was encoded early because merge changed it during the snapshot.
    /// Write out more chunks before this grows large.
    pub fn snapshot_bytes(&self) -> usize {
        self.operator.early_bytes()
    }

    /// Restores a merger from a full snapshot and the incremental ones after it. The chunks must be
    /// in their original order.
    pub fn restore<C: IntoIterator<Item = Bytes>>(
        job: Arc<Plan>,
        internal_partition: i32,
        config: MergerConfig,
        snapshots: impl IntoIterator<Item = C>,
    ) -> Result<Merger, SnapshotError> {
        let mut merger = Merger::new(job, internal_partition, 0, config);
        merger.restore_chain(snapshots, |_, _| {
            Err(Reader::new("snapshot", &[]).invalid("its state is in runs"))
        })?;
        Ok(merger)
    }

    /// Like [`Merger::restore`] followed by [`Merger::use_runs`], but also accepts snapshots that
    /// list runs. `source` must serve the last snapshot's runs. This reads only their first timers,
    /// and sets [`Merger::run_error`] if that fails.
    pub fn restore_with_runs<C: IntoIterator<Item = Bytes>>(
        job: Arc<Plan>,
        internal_partition: i32,
        config: MergerConfig,
        snapshots: impl IntoIterator<Item = C>,
        source: Arc<dyn RunSource>,
        seed: u128,
    ) -> Result<Merger, SnapshotError> {
        let mut merger = Merger::new(job, internal_partition, 0, config);
        merger.restore_chain(snapshots, |merger, manifest| {
            merger.restore_runs(manifest, Arc::clone(&source), seed)
        })?;
        merger.use_runs(source, seed);
        Ok(merger)
    }

    /// Restores the snapshots in order, then calls `open_runs` with the last one's manifest, if
    /// any.
    fn restore_chain<C: IntoIterator<Item = Bytes>>(
        &mut self,
        snapshots: impl IntoIterator<Item = C>,
        open_runs: impl FnOnce(&mut Self, &[u8]) -> Result<(), CodecError>,
    ) -> Result<(), SnapshotError> {
        let mut manifest = None;
        for chunks in snapshots {
            let mut chunks = chunks.into_iter().peekable();
            if chunks
                .peek()
                .is_some_and(|first| legacy::is_first_chunk(first))
            {
                return self.restore_legacy(chunks);
            }
            let (mut has_head, mut is_manifest_next) = (false, false);
            read_items(chunks, |mut items| {
                while !has_head && let Some(item) = items.split_off_first() {
                    if std::mem::replace(&mut is_manifest_next, item.is_empty()) {
                        manifest = Some(item.to_vec());
                    } else if !item.is_empty() {
                        has_head = true;
                        let mut reader = Reader::new("snapshot", item);
                        self.restore_head(&mut reader)?;
                        reader.finish()?;
                    }
                }
                self.operator.expect_items(items);
                items
                    .iter()
                    .try_for_each(|item| Ok(self.operator.restore(item)?))
            })?;
        }
        if let Some(manifest) = manifest {
            open_runs(self, &manifest)?;
        }
        self.operator.set_watermark(self.watermark);
        self.operator.finish_restore();
        Ok(())
    }

    fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), SnapshotError> {
        let found = reader.signed32()?;
        if found != self.internal_partition {
            return Err(SnapshotError::Partition {
                expected: self.internal_partition,
                found,
            });
        }
        self.next_offset = reader.signed()?;
        self.source_partition_count = reader.signed32()?;
        self.watermark = reader.signed()?;
        self.counters = MergerCounters {
            batches: reader.unsigned()?,
            batches_refused: reader.unsigned()?,
            rows: reader.unsigned()?,
            results: reader.unsigned()?,
            late: reader.unsigned()?,
            dead_letters: reader.unsigned()?,
            rows_for_closed_windows: reader.unsigned()?,
        };
        self.sources.clear();
        for _ in 0..reader.count()? {
            let offset_range = read_range(reader)?;
            let known = SourceRange {
                leader_epoch: offset_range.leader_epoch,
                to_offset: offset_range.to_offset,
                state: SourceWatermark {
                    watermark: offset_range.watermark,
                    idle: offset_range.idle,
                },
                combiner_id: reader.signed32()?,
            };
            self.sources.insert(offset_range.source_partition, known);
        }
        match &mut self.sequences[..] {
            [only] => *only = self.counters.results,
            several => {
                for sequence in several {
                    *sequence = reader.unsigned()?;
                }
            }
        }
        self.restore_exchange(reader)?;
        if let Some(floor) = &mut self.floor {
            *floor = Floor::decode(reader)?;
        }
        Ok(())
    }

    fn encode_head(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_signed(&mut out, i64::from(self.internal_partition));
        put_signed(&mut out, self.next_offset);
        put_signed(&mut out, i64::from(self.source_partition_count));
        put_signed(&mut out, self.watermark);
        let MergerCounters {
            batches,
            batches_refused,
            rows,
            results,
            late,
            dead_letters,
            rows_for_closed_windows,
        } = self.counters;
        for counter in [
            batches,
            batches_refused,
            rows,
            results,
            late,
            dead_letters,
            rows_for_closed_windows,
        ] {
            put_unsigned(&mut out, counter);
        }
        put_unsigned(&mut out, self.sources.len() as u64);
        for (partition, known) in &self.sources {
            let offset_range = OffsetRange {
                source_partition: *partition,
                leader_epoch: known.leader_epoch,
                from_offset: known.to_offset,
                to_offset: known.to_offset,
                watermark: known.state.watermark,
                idle: known.state.idle,
                initial: false,
            };
            put_range(&mut out, &offset_range);
            put_signed(&mut out, i64::from(known.combiner_id));
        }
        if self.sequences.len() > 1 {
            for sequence in &self.sequences {
                put_unsigned(&mut out, *sequence);
            }
        }
        self.encode_exchange(&mut out);
        self.floor.iter().for_each(|floor| floor.encode(&mut out));
        out
    }
}

/// Fills in the header of a chunk.
fn seal_chunk(chunk: &mut [u8], number: u32, is_last: bool) {
    chunk[4] = Levels::KNOWN.snapshots;
    chunk[5] = u8::from(is_last);
    chunk[6..CHUNK_HEADER_BYTES].copy_from_slice(&number.to_le_bytes());
    let checksum = crc32c(&chunk[4..]);
    chunk[..4].copy_from_slice(&checksum.to_le_bytes());
}

/// Validates a chunk, including its number. Returns its stream bytes and whether it is the last.
fn open_chunk(chunk: &[u8], number: usize) -> Result<(&[u8], bool), SnapshotError> {
    let Some((header, piece)) = chunk.split_first_chunk::<CHUNK_HEADER_BYTES>() else {
        return Err(SnapshotError::Truncated { number });
    };
    let [c0, c1, c2, c3, level, last, n0, n1, n2, n3] = *header;
    if crc32c(&chunk[4..]) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(SnapshotError::Checksum { number });
    }
    levels::check(Format::Snapshots, level)?;
    if level < Levels::KNOWN.snapshots {
        return Err(Format::Snapshots.unreleased(level).into());
    }
    if u32::from_le_bytes([n0, n1, n2, n3]) as usize != number {
        return Err(SnapshotError::Order { number });
    }
    Ok((piece, last == 1))
}

/// Checks the chunks, and passes the items of the stream to `take`.
fn read_items(
    chunks: impl IntoIterator<Item = Bytes>,
    mut take: impl FnMut(&[&[u8]]) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    // The beginning of an item whose end is in a later chunk.
    let mut rest = Vec::new();
    let mut number = 0;
    let mut is_complete = false;
    for chunk in chunks {
        if is_complete {
            return Err(SnapshotError::Order { number });
        }
        let (piece, is_last) = open_chunk(&chunk, number)?;
        rest.extend_from_slice(piece);
        let mut reader = Reader::new("snapshot", &rest);
        let mut items = Vec::new();
        loop {
            let mut ahead = reader.clone();
            match ahead.bytes() {
                Ok(item) => items.push(item),
                Err(CodecError::Truncated { .. }) => break,
                Err(error) => return Err(error.into()),
            }
            reader = ahead;
        }
        items.chunks(ITEMS_MAX).try_for_each(&mut take)?;
        let taken = rest.len() - reader.remaining();
        rest.drain(..taken);
        is_complete = is_last;
        number += 1;
    }
    match (is_complete, rest.is_empty()) {
        (false, _) => Err(SnapshotError::Order { number }),
        (true, true) => Ok(()),
        (true, false) => Err(CodecError::Truncated { what: "snapshot" }.into()),
    }
}

/// Takes a whole snapshot at once, which only tests can afford.
pub fn snapshot(merger: &mut Merger, extent: Extent) -> Vec<Bytes> {
    merger.begin_snapshot(extent);
    let chunks = std::iter::from_fn(|| merger.next_chunk());
    chunks.map(|chunk| chunk.bytes).collect()
}

#[cfg(test)]
pub(crate) mod tests;
