//! Reads the snapshots of the first release. Each is a full snapshot, and no incremental ones
//! follow it. The head and the accumulators are encoded as in the current format.
//!
//! ```text
//! chunk    version u8 = 1 | last u8 | number u32 LE
//!          | CRC-32C u32 LE of the chunk with this field set to 0 | stream bytes
//! stream   head | windows: count, each: start signed, length unsigned,
//!                 groups: count, each: group bytes, accumulators bytes
//! ```

use bytes::Bytes;
use streamgauge_aggregates::partial::{RowBytes, RowTime, read_window};
use streamgauge_common::codec::Reader;
use streamgauge_common::levels::Format;
use streamgauge_protocol::batch::header::crc32c;

use super::{CHUNK_HEADER_BYTES, SnapshotError};
use crate::merge::Merger;

const VERSION: u8 = 1;

/// True for the first chunk of a legacy snapshot. Its chunk number, 0, is where later formats have
/// their level.
pub(super) fn is_first_chunk(chunk: &[u8]) -> bool {
    matches!(chunk, [_, _, 0, 0, 0, 0, ..])
}

impl Merger {
    /// Restores a legacy snapshot into a new, empty merger.
    pub(super) fn restore_legacy(
        &mut self,
        chunks: impl Iterator<Item = Bytes>,
    ) -> Result<(), SnapshotError> {
        let stream = join_chunks(chunks)?;
        let mut reader = Reader::new("snapshot", &stream);
        self.restore_head(&mut reader)?;
        self.operator.finish_restore();
        for _ in 0..reader.count()? {
            let pane = read_window(&mut reader)?;
            for _ in 0..reader.count()? {
                let row = RowBytes {
                    time: RowTime::First,
                    order: 0,
                    pane,
                    group: reader.bytes()?,
                    accumulators: reader.bytes()?,
                };
                self.operator.add(&row, self.watermark)?;
            }
        }
        Ok(reader.finish()?)
    }
}

/// Checks the chunks, and returns their stream.
fn join_chunks(chunks: impl Iterator<Item = Bytes>) -> Result<Vec<u8>, SnapshotError> {
    let (mut stream, mut number, mut is_complete) = (Vec::new(), 0, false);
    for chunk in chunks {
        let Some((header, piece)) = chunk.split_first_chunk::<CHUNK_HEADER_BYTES>() else {
            return Err(SnapshotError::Truncated { number });
        };
        let [version, last, n0, n1, n2, n3, c0, c1, c2, c3] = *header;
        let checked = [&[version, last, n0, n1, n2, n3, 0, 0, 0, 0], piece].concat();
        if crc32c(&checked) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(SnapshotError::Checksum { number });
        }
        if version != VERSION {
            return Err(Format::Snapshots.unreleased(version).into());
        }
        if is_complete || u32::from_le_bytes([n0, n1, n2, n3]) as usize != number {
            return Err(SnapshotError::Order { number });
        }
        stream.extend_from_slice(piece);
        (number, is_complete) = (number + 1, last == 1);
    }
    match is_complete {
        true => Ok(stream),
        false => Err(SnapshotError::Order { number }),
    }
}
