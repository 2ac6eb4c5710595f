//! Reads a mirror's own batches, so that its cursor can compare them with a response of the source.

use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::blocking;
use streamgauge_protocol::batch::{BatchHeader, BatchIter};
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::messages::fetch_response::PartitionData;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::tiers::Wanted;

use crate::cursor::{Cursor, CursorError, LocalBatches};
use crate::link::Error;

/// The same as a fetch's limit per partition. Only one partition is read at a time.
const READ_BYTES_MAX: usize = 2 << 20;

/// Reads the mirror's batches that the cursor compares next. Everything that the cursor has copied
/// must be committed. Does not wait for the remote store, which would delay the fetcher's other
/// partitions.
pub async fn read_own(cursor: &Cursor, mirror: &PartitionHandle) -> Result<LocalBatches, Error> {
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
    let reading = mirror.tiers().read_checked(wanted, Duration::ZERO);
    let found = reading.await?.read;
    let batches = found.slices.into_iter().flat_map(BatchIter::new);
    Ok(LocalBatches {
        batches: batches.collect::<Result<_, _>>()?,
        next_offset: found.next_offset,
        log_start_offset,
        compacted_to: view.reader().compacted_to(),
    })
}

/// Calls [`Cursor::resume`], on a blocking thread if any batch is compressed.
pub async fn resume(
    mut cursor: Cursor,
    data: &PartitionData,
    local: LocalBatches,
) -> Result<(Cursor, Result<Vec<Bytes>, CursorError>), Error> {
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
        true => blocking::run(compare).await?,
        false => compare(),
    })
}
