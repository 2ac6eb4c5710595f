//! Decodes results from slices of a log.

use bytes::Bytes;
use streamgauge_jobs::log::LogError;
use streamgauge_physical_plan::plan::{ResultReader, StoredResult};
use streamgauge_protocol::batch::{BatchIter, Pieces};
use streamgauge_protocol::memory::Wait;

/// Calls `take` for each result in `slices`, which must hold whole batches, in log order.
pub(super) fn read_results(
    reader: &mut ResultReader,
    slices: &[Bytes],
    mut take: impl FnMut(&StoredResult<'_>),
) -> Result<(), LogError> {
    for slice in slices {
        for batch in BatchIter::new(slice.clone()) {
            let (header, batch) = batch.map_err(LogError::of_batch)?;
            if header.is_control() || header.is_internal() {
                continue;
            }
            for piece in Pieces::open(&batch, Wait::Never).map_err(LogError::of_batch)? {
                let read = reader.read(&piece.map_err(LogError::of_batch)?, &mut take);
                read.map_err(LogError::of_batch)?;
            }
        }
    }
    Ok(())
}
