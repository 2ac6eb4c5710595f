//! Reads a mirror's own batches, so that its cursor can compare them with a response of the source.

use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::blocking::offload;
use streamgauge_protocol::batch::{BatchHeader, BatchIter};
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::messages::fetch_response::PartitionData;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::read::read;
use streamgauge_replica::shard::tiers::Wanted;
use streamgauge_replica::shard::view::PartitionView;

use crate::cursor::{Cursor, CursorError, LocalBatches};
use crate::link::Error;

/// As much as a fetch asks for. One partition is read at a time.
const READ_BYTES_MAX: usize = 2 << 20;
/// The other partitions of the fetcher wait meanwhile. The download goes on for the next attempt.
const REMOTE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Calls [`Cursor::resume`]. All that the cursor has copied must be committed.
pub async fn resume(
    mut cursor: Cursor,
    data: &PartitionData,
    mirror: &PartitionHandle,
) -> Result<(Cursor, Result<Vec<Bytes>, CursorError>), Error> {
    let view = mirror.view();
    let (log_start_offset, end) = (view.log_start_offset(), cursor.next_offset());
    let offset = cursor.fetch_offset().min(end).max(log_start_offset);
    let wanted = Wanted {
        offset,
        bytes_max: READ_BYTES_MAX,
        offset_limit: end,
        at_least_one: true,
        lists_aborted: false,
    };
    let found = mirror
        .tiers()
        .read_checked(wanted, REMOTE_WAIT_MAX)
        .await?
        .read;
    let batches = found.slices.into_iter().flat_map(BatchIter::new);
    let local = LocalBatches {
        batches: batches.collect::<Result<_, _>>()?,
        next_offset: found.next_offset,
        log_start_offset,
        compacted_to: view.reader().compacted_to(),
    };
    let is_compressed = |header: &BatchHeader| header.compression() != Ok(Compression::None);
    let mut source = BatchIter::new(data.records.clone().unwrap_or_default()).flatten();
    let decompresses = source.any(|(header, _)| is_compressed(&header))
        || local.batches.iter().any(|(it, _)| is_compressed(it));
    let data = data.clone();
    let compare = move || {
        let batches = cursor.resume(&data, &local);
        (cursor, batches)
    };
    Ok(match decompresses {
        true => offload(compare).await?,
        false => compare(),
    })
}
