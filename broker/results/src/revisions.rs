//! Finds the revisions of old windows, which may lie anywhere after their first results.
//!
//! The log's time index stores only maximum timestamps. So readers cache the minimum timestamp of
//! each chunk, and skip the chunks whose windows are all later than the requested range.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use streamgauge_jobs::log::{Chunk, LogError};
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_protocol::batch::{BatchIter, Pieces};
use streamgauge_protocol::memory::Wait;

use super::topic::ResultTopic;

const READ_BYTES_MAX: usize = 256 * 1024;
/// The minimum size of a chunk to index. Smaller chunks occur at the end of a log.
const KEPT_BYTES_MIN: usize = if cfg!(test) { 1 } else { READ_BYTES_MAX / 4 };
/// The index's capacity: about 10 MB, which covers 25 GB of results. A full index is cleared.
const CHUNKS_MAX: usize = 100_000;

/// A topic id, a partition and the offset at which a chunk begins.
type Start = (u128, usize, i64);

/// The end offset and the minimum timestamp of each indexed chunk, for all topics.
#[derive(Default)]
pub(super) struct RevisionIndex(Mutex<BTreeMap<Start, (i64, i64)>>);

impl RevisionIndex {
    /// Reads the next chunk. It may be empty if none of its windows ends by `until_ms`.
    pub async fn read(
        &self,
        topic: &ResultTopic,
        (partition, log): (usize, &PartitionReader),
        offset: i64,
        until_ms: i64,
    ) -> Result<Chunk, LogError> {
        if until_ms == i64::MAX || !topic.has_distant_revisions() {
            return log.read(offset, READ_BYTES_MAX).await;
        }
        let start = |offset| (topic.derived.topic_id.as_u128(), partition, offset);
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = lock()
            .range(start(i64::MIN)..=start(offset))
            .next_back()
            .map(|(_, it)| *it);
        let known = before.filter(|(end, _)| *end > offset);
        if let Some((next_offset, _)) = known.filter(|(_, least_ms)| *least_ms >= until_ms) {
            return Ok(Chunk {
                slices: Vec::new(),
                next_offset,
                stable_offset: next_offset,
            });
        }
        let mut chunk = log.read(offset, READ_BYTES_MAX).await?;
        if known.is_none()
            && let Some(least_ms) = least_timestamp(&chunk.slices)
        {
            if chunk.slices.iter().map(Bytes::len).sum::<usize>() >= KEPT_BYTES_MIN {
                let mut chunks = lock();
                if chunks.len() >= CHUNKS_MAX {
                    chunks.clear();
                }
                chunks.insert(start(offset), (chunk.next_offset, least_ms));
            }
            if least_ms >= until_ms {
                chunk.slices.clear();
            }
        }
        Ok(chunk)
    }
}

/// The minimum record timestamp. `None` if a batch is unreadable; its reader reports that later.
fn least_timestamp(slices: &[Bytes]) -> Option<i64> {
    let mut least_ms = i64::MAX;
    for batch in slices.iter().cloned().flat_map(BatchIter::new) {
        let (header, batch) = batch.ok()?;
        if header.is_control() || header.is_internal() {
            continue;
        }
        for piece in Pieces::open(&batch, Wait::Never).ok()? {
            for record in piece.ok()?.iter() {
                least_ms = least_ms.min(record.ok()?.timestamp);
            }
        }
    }
    Some(least_ms)
}
