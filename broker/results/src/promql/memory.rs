//! The working memory of a query, which its permit holds until the response has taken it over.

use std::sync::{Arc, Mutex};

use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage};
use tokio::sync::OwnedSemaphorePermit;

use super::{Labels, PromqlError};
use crate::{Results, lock};

/// A reservation grows in steps of this size.
const STEP_BYTES: usize = 256 << 10;
/// A node of [`Labels`], and the entries that it has at least after a split.
const NODE_BYTES: usize = 640;
const NODE_ENTRIES: usize = 6;
/// What the allocator adds to a short text.
pub(super) const TEXT_OVERHEAD_BYTES: usize = 16;

/// A place among the queries that may run at a time. It is free once all its clones are dropped.
#[derive(Debug, Clone)]
pub struct QueryPermit {
    _permit: Arc<Option<OwnedSemaphorePermit>>,
    memory: Arc<Memory>,
}

impl Results {
    /// Waits until another query may run. With the permit, a caller can also bound its own work
    /// for that query, such as parsing. It must not wait for a second one meanwhile.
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

    /// Why the query has failed, if that was for memory.
    pub fn shortage(&self) -> Option<Shortage> {
        lock(&self.0).shortage
    }

    /// A query leaves half of the budget to its cached results, and to producers.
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
