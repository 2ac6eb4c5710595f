//! The working memory for evaluating a large record.
//!
//! The row size limits apply only after a field has been copied, and a record can be hundreds of
//! megabytes long. Fields that the plan does not read are skipped without a copy.

use streamgauge_protocol::batch::BatchRecords;
use streamgauge_protocol::batch::pieces::WHOLE_BYTES_MAX;
use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage};

use super::Plan;
use crate::events::split_source;

/// The copies of a field: one to unescape it, and two for the row buffer, which doubles.
const COPIES: usize = 3;

impl Plan {
    /// Reserves memory, without waiting, for the field copies made while reading `piece`. The
    /// caller already holds `held_bytes` of the budget.
    pub fn reserve_for_copies(
        &self,
        source: i32,
        piece: &BatchRecords,
        held_bytes: usize,
    ) -> Result<Reservation, Shortage> {
        if piece.as_bytes().len() <= WHOLE_BYTES_MAX {
            return Ok(BUDGET.nothing());
        }
        let input = split_source(source).0;
        // Count only the fields read if a record is forwarded whole: its size is checked first.
        let passes_on = self.selection().is_some_and(|it| it.value.is_empty());
        let reads_fields = passes_on || self.wanted_of(input).is_some();
        let decoder = self.decoders().get(input).copied();
        let read = piece.iter().flatten().map(|record| {
            let value = record.value.unwrap_or_default();
            let decoder = decoder.filter(|_| reads_fields);
            record.key.map_or(0, <[u8]>::len)
                + decoder.map_or(value.len(), |it| it.bytes_read(value))
        });
        let bytes = COPIES * read.max().unwrap_or(0);
        match held_bytes + bytes > BUDGET.reservation_bytes_max() {
            true => Err(BUDGET.too_large(held_bytes + bytes)),
            false => BUDGET.try_reserve_at_once(bytes),
        }
    }
}
