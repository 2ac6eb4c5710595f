//! A range of a partition's log that is read and verified once, and serves many fetches.
//!
//! Checksums are verified here because the broker acts on batch headers, while consumers reject a
//! corrupt batch. Otherwise one corrupt replica could finish records that no consumer has received.

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::batch::excerpt::IndexedBatch;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::tiers::Wanted;
use streamgauge_replica::shard::view::PartitionView;
use streamgauge_storage::log::ReadError;
use tokio::sync::Notify;

use crate::partition::{Acquired, Extent};

/// The maximum size of a chunk. A larger batch is a chunk of its own.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Batches below this size are sent whole, which is cheaper than extracting the acquired records.
const CUT_BYTES_MIN: usize = 4 << 10;

pub struct Chunk {
    /// The offsets covered. The chunk holds every batch with a deliverable record in this range.
    pub offsets: Range<i64>,
    pub reads_committed: bool,
    pub bytes: usize,
    pub extents: Vec<Extent>,
    /// The batch of each entry in `extents`, with a lazily built index of its records.
    batches: Vec<(Bytes, OnceLock<Option<IndexedBatch>>)>,
}

/// The offset below which a group may read, according to its isolation level.
pub fn offset_limit(view: &PartitionView, reads_committed: bool) -> i64 {
    match reads_committed {
        true => view.last_stable_offset(),
        false => view.high_watermark(),
    }
}

impl Chunk {
    /// Reads a chunk from `offset` on. Instead of waiting for the remote store, it fails and has
    /// `waiter` notified when the download ends.
    pub async fn read(
        partition: &PartitionHandle,
        offset: i64,
        reads_committed: bool,
        waiter: &Arc<Notify>,
    ) -> Result<Self, ReadError> {
        let wanted = Wanted {
            offset,
            bytes_max: CHUNK_BYTES,
            offset_limit: offset_limit(partition.view(), reads_committed),
            at_least_one: true,
            lists_aborted: reads_committed,
        };
        let found = partition.tiers().try_read_checked(wanted, waiter).await?;
        let mut chunk = Self {
            offsets: offset..found.read.next_offset,
            reads_committed,
            bytes: found.read.bytes,
            extents: Vec::new(),
            batches: Vec::new(),
        };
        for batch in found.into_slices().into_iter().flat_map(BatchIter::new) {
            let (header, batch) = batch.map_err(io::Error::other)?;
            if header.records_count > 0 && !header.is_control() {
                chunk.extents.push(Extent {
                    offsets: header.base_offset..header.next_offset(),
                    bytes: batch.len(),
                });
                chunk.batches.push((batch, OnceLock::new()));
            }
        }
        Ok(chunk)
    }

    /// Adds the batches with the acquired records to `records`. A large batch is trimmed to the
    /// acquired records if that needs no decompression.
    pub fn copy_to(&self, acquired: &[Acquired], records: &mut Vec<Bytes>) {
        for of_batch in acquired.chunk_by(|one, next| one.batch == next.batch) {
            let (first, last) = (&of_batch[0], &of_batch[of_batch.len() - 1]);
            let offsets = first.offsets.start..last.offsets.end;
            let (batch, indexed) = &self.batches[first.batch];
            if batch.len() >= CUT_BYTES_MIN
                && offsets != self.extents[first.batch].offsets
                && let Some(indexed) = indexed.get_or_init(|| IndexedBatch::of(batch))
                && let Some(excerpt) = indexed.excerpt(offsets)
            {
                records.extend(excerpt);
            } else {
                records.push(batch.clone());
            }
        }
    }
}
