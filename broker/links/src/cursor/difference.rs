//! Compares a batch of the source with the mirror's copy.

use bytes::Bytes;
use streamgauge_protocol::batch::{
    BATCH_HEADER_BYTES, BatchHeader, BatchRecords, Pieces, ReadError,
};
use streamgauge_protocol::memory::Wait;

/// The first offset at which the two batches have different records. The batches are decompressed
/// only if one side has rewritten its batch.
pub(super) fn first_difference(source: &Bytes, local: &Bytes) -> Result<Option<i64>, ReadError> {
    // Compare header fields instead of checksums, which differ because a mirror removes the
    // producer.
    let meaning = |batch: &Bytes| {
        BatchHeader::parse(batch).map(|it| {
            let times = (it.timestamp_type(), it.base_timestamp, it.max_timestamp);
            (it.base_offset, times, it.compression())
        })
    };
    if meaning(source)? == meaning(local)?
        && source.get(BATCH_HEADER_BYTES..) == local.get(BATCH_HEADER_BYTES..)
    {
        return Ok(None);
    }
    // Never wait for working memory here, since the response already holds some.
    let mut sources = Pieces::open(source, Wait::Never)?;
    let mut locals = Pieces::open(local, Wait::Never)?;
    let (mut source, mut local) = (sources.next().transpose()?, locals.next().transpose()?);
    while let (Some(theirs), Some(ours)) = (&source, &local) {
        if let Some(offset) = within_pieces(theirs, ours) {
            return Ok(Some(offset));
        }
        let (behind, pieces) = match theirs.header().last_offset() < ours.header().last_offset() {
            true => (&mut source, &mut sources),
            false => (&mut local, &mut locals),
        };
        drop(behind.take());
        *behind = pieces.next().transpose()?;
    }
    Ok(None)
}

fn within_pieces(source: &BatchRecords, local: &BatchRecords) -> Option<i64> {
    let mut theirs = source.iter().map_while(Result::ok).peekable();
    for ours in local.iter().map_while(Result::ok) {
        while let Some(it) = theirs.next_if(|it| it.offset <= ours.offset) {
            if it.offset == ours.offset
                && (it.timestamp, it.key, it.value) != (ours.timestamp, ours.key, ours.value)
            {
                return Some(it.offset);
            }
        }
    }
    None
}
