//! Temporary storage for the windows of a bounded query.

use std::sync::Arc;

use crate::state::sst::external_sort::{BUFFER_BYTES, SpillStore};

/// The temporary storage of all windows of a query.
#[derive(Debug)]
pub struct PaneSpill {
    pub store: Arc<dyn SpillStore>,
    /// An operator with at most this much state does not spill.
    pub(crate) bytes_min: usize,
    pub runs: usize,
    /// The error of the last check for room in the store, if it failed.
    pub shortage: Option<String>,
}

impl PaneSpill {
    pub fn new(store: Arc<dyn SpillStore>, bytes_min: usize) -> PaneSpill {
        PaneSpill {
            store,
            bytes_min,
            runs: 0,
            shortage: None,
        }
    }

    /// The total size of the runs' read buffers.
    pub fn bytes(&self) -> usize {
        self.runs * BUFFER_BYTES
    }
}
