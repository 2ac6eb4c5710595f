//! A query's part of the working memory budget, which grows and shrinks with the query.

use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage};
use streamgauge_stream::merge::Merger;

use super::rows::{ROW_BYTES, Row, Rows};
use super::scan::Scan;

/// The base reservation: for a fetch, the rows between combine and merge, and one step's results.
const BASE_BYTES: usize = 12 << 20;
/// The reservation changes in steps of this size.
const STEP_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Memory {
    reservation: Reservation,
    pub keeps_rows: bool,
    kept_bytes: usize,
    /// The first memory shortage that the query encountered.
    pub shortage: Option<Shortage>,
}

impl Memory {
    pub fn new() -> Memory {
        Memory {
            reservation: BUDGET.nothing(),
            keeps_rows: false,
            kept_bytes: 0,
            shortage: None,
        }
    }

    pub fn bytes(&self) -> usize {
        self.reservation.bytes()
    }

    /// Resizes the reservation to the query's memory use. Returns false if the query must end.
    pub fn fit(&mut self, scan: &Scan, merger: &Merger, rows: &Rows, buffer_bytes: usize) -> bool {
        // Add half to the state size, which is an estimate and grows in jumps. Count rows twice, as
        // they are copied for sorting or the response. Queries need no snapshot reserve.
        let state_bytes = (merger.memory_bytes() - merger.operator.reserved_bytes()) / 2 * 3;
        let bytes = BASE_BYTES + scan.bytes() + state_bytes + 2 * (rows.bytes() + self.kept_bytes);
        let bytes = (bytes + buffer_bytes).next_multiple_of(STEP_BYTES);
        if bytes == self.reservation.bytes() {
            return true;
        }
        let in_all = bytes + scan.reserved_bytes();
        // Limit a query to two thirds of the budget, to leave room for producers and links.
        let resized = match bytes > BUDGET.limit() / 3 * 2 {
            false if in_all <= BUDGET.reservation_bytes_max() => self.reservation.try_resize(bytes),
            _ => Err(BUDGET.too_large(in_all)),
        };
        self.shortage = self.shortage.or(resized.err());
        resized.is_ok()
    }

    /// Records a shortage from opening a batch. It becomes permanent if the batch cannot fit beside
    /// the query's own reservation, since a retry would fail too.
    pub fn lacks(&mut self, shortage: Shortage) {
        let in_all = match shortage {
            Shortage::Busy { bytes, .. } => bytes + self.reservation.bytes(),
            _ => 0,
        };
        self.shortage = match in_all > BUDGET.reservation_bytes_max() {
            true => Some(BUDGET.too_large(in_all)),
            false => Some(shortage),
        };
    }

    pub fn note_taken(&mut self, rows: Vec<Row>) -> Vec<Row> {
        if self.keeps_rows {
            self.kept_bytes += rows
                .iter()
                .map(|row| ROW_BYTES + row.json.len())
                .sum::<usize>();
        }
        rows
    }

    pub fn into_kept(mut self) -> Reservation {
        self.reservation.shrink_to(2 * self.kept_bytes);
        self.reservation
    }
}
