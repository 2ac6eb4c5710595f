//! Rows that lie one after another in one allocation.
//!
//! ```text
//! row   position | columns bytes
//! ```

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{Reader, put_bytes};

/// The usual size of a position and a length.
pub(super) const HEAD_BYTES: usize = 16;

/// A row with its position.
pub type Row<'r> = (Position, &'r [u8]);

#[inline]
pub(in crate::operators) fn put_row(out: &mut Vec<u8>, (position, columns): Row<'_>) {
    // Reserve at once, or a new buffer would be reallocated several times for its first row.
    out.reserve(HEAD_BYTES + columns.len());
    position.encode(out);
    put_bytes(out, columns);
}

/// Iterates over packed rows. It stops silently at a malformed row, so validate stored bytes first.
pub(in crate::operators) fn rows_in(bytes: &[u8]) -> impl Iterator<Item = Row<'_>> {
    let mut reader = Reader::new("packed rows", bytes);
    std::iter::from_fn(move || {
        let position = (!reader.is_empty()).then(|| Position::decode(&mut reader))?;
        Some((position.ok()?, reader.bytes().ok()?))
    })
}
