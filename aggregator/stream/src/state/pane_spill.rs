//! The temporary storage for the windows of a query that ends.

use std::sync::Arc;

use crate::state::sst::external_sort::{BUFFER_BYTES, SpillStore};

/// The temporary storage of all windows of a query.
#[derive(Debug)]
pub struct PaneSpill {
    pub store: Arc<dyn SpillStore>,
    /// An operator with less state keeps it.
    pub(crate) bytes_min: usize,
    pub runs: usize,
    /// Why the store had no room when it was last asked.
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

    /// The memory of the buffers.
    pub fn bytes(&self) -> usize {
        self.runs * BUFFER_BYTES
    }
}
