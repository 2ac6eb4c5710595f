//! A piece of a partition's log that has been read and verified once, and serves many fetches.
//!
//! The broker acts on the headers of batches, and consumers reject a batch with a wrong checksum.
//! So without the check, one damaged replica could finish records that nobody has seen.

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

/// A larger batch is a chunk of its own.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Smaller batches are cheaper to send whole than to cut.
const CUT_BYTES_MIN: usize = 4 << 10;

pub struct Chunk {
    /// Every batch with a record to deliver among these offsets is here.
    pub offsets: Range<i64>,
    pub reads_committed: bool,
    pub bytes: usize,
    pub extents: Vec<Extent>,
    /// One for each extent.
    batches: Vec<(Bytes, OnceLock<Option<IndexedBatch>>)>,
}

/// The offset below which a group reads.
pub fn offset_limit(view: &PartitionView, reads_committed: bool) -> i64 {
    match reads_committed {
        true => view.last_stable_offset(),
        false => view.high_watermark(),
    }
}

impl Chunk {
    /// Does not wait for the remote store, but has `waiter` notified when its download ends.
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

    /// Adds the batches with the acquired records to `records`. A large batch is cut down to them
    /// if that needs no decompression.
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
