//! Accounts for a query's working memory. Its permit holds the reservation until the response takes
//! it over.

use std::sync::{Arc, Mutex};

use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage};
use tokio::sync::OwnedSemaphorePermit;

use super::{Labels, PromqlError};
use crate::{Results, lock};

/// A reservation grows in steps of this size.
const STEP_BYTES: usize = 256 << 10;
/// The size of a B-tree node of [`Labels`], and its minimum number of entries after a split.
const NODE_BYTES: usize = 640;
const NODE_ENTRIES: usize = 6;
/// The allocator's overhead for a short string.
pub(super) const TEXT_OVERHEAD_BYTES: usize = 16;

/// A semaphore permit to run a query. It is released when all its clones are dropped.
#[derive(Debug, Clone)]
pub struct QueryPermit {
    _permit: Arc<Option<OwnedSemaphorePermit>>,
    memory: Arc<Memory>,
}

impl Results {
    /// Waits for a permit to run a query. The caller can also hold it during its own work for that
    /// query, such as parsing, but must not wait for a second permit meanwhile.
    pub async fn query_permit(&self) -> QueryPermit {
        let permit = Arc::clone(&self.queries).acquire_owned().await;
        QueryPermit {
            _permit: Arc::new(permit.ok()),
            memory: Arc::default(),
        }
    }
}

#[derive(Debug)]
pub struct Memory(Mutex<Charged>);

#[derive(Debug)]
struct Charged {
    bytes: usize,
    reservation: Reservation,
    shortage: Option<Shortage>,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory(Mutex::new(Charged {
            bytes: 0,
            reservation: BUDGET.nothing(),
            shortage: None,
        }))
    }
}

impl Memory {
    pub fn of(permit: &QueryPermit) -> Arc<Memory> {
        Arc::clone(&permit.memory)
    }

    /// The memory shortage that made the query fail, if any.
    pub fn shortage(&self) -> Option<Shortage> {
        lock(&self.0).shortage
    }

    /// Reserves `bytes` more for the query. A query may use at most half of the budget, which
    /// leaves the rest for cached results and for producers.
    pub(super) fn charge(&self, bytes: usize) -> Result<(), PromqlError> {
        let mut charged = lock(&self.0);
        charged.bytes = charged.bytes.saturating_add(bytes);
        if charged.bytes <= charged.reservation.bytes() {
            return Ok(());
        }
        let wanted = charged.bytes.saturating_add(STEP_BYTES);
        let grown = match wanted > BUDGET.limit() / 2 {
            true => Err(BUDGET.too_large(wanted)),
            false => charged.reservation.try_resize(wanted),
        };
        charged.shortage = grown.err();
        grown.map_err(|shortage| PromqlError::Failed(format!("{shortage}, or select fewer series")))
    }
}

pub(super) fn bytes_of(labels: &Labels) -> usize {
    let texts = labels
        .iter()
        .map(|(name, value)| name.len() + value.len() + 2 * TEXT_OVERHEAD_BYTES);
    labels.len().div_ceil(NODE_ENTRIES) * NODE_BYTES + texts.sum::<usize>()
}
