//! Deletes the objects that are not part of a partition's log.
//!
//! Every kind of cleanup is safe with any state that was ever committed, so none needs leadership:
//! a later state adds only objects and pages with a higher sequence. The manifest of that state, or
//! of a later one, must be in the store.

use std::ops::Range;
use std::sync::Arc;

use streamgauge_storage::log::remote::{Extent, RemoteLog};

use crate::epochs::Fence;
use crate::names::Folder;
use crate::reader::Reader;
use crate::store_check::StoreCheck;

pub enum Cleanup {
    /// The objects of a state that end at or before a position, after retention has removed them.
    Expired(Arc<RemoteLog>, u64),
    /// The tail of a state, after the next state has replaced it.
    Tail(Arc<RemoteLog>),
    /// All listed objects that the state does not need: failed uploads, and another leader's
    /// leftovers.
    Sweep(Arc<RemoteLog>),
}

impl Cleanup {
    pub fn state(&self) -> &RemoteLog {
        let (Self::Expired(remote, _) | Self::Tail(remote) | Self::Sweep(remote)) = self;
        remote
    }

    pub fn is_sweep(&self) -> bool {
        matches!(self, Self::Sweep(_))
    }

    /// Deletes the objects. A sweep also returns the state's extents that are missing from the
    /// store.
    pub async fn run(
        &self,
        folder: Folder,
        fence: Fence<'_>,
        reader: &Reader,
    ) -> Result<Vec<Extent>, String> {
        let unwanted = match self {
            Self::Expired(remote, end) => {
                ending_in(remote.start_position..*end, remote, folder, reader).await?
            }
            Self::Tail(remote) => Vec::from_iter(remote.tail),
            Self::Sweep(remote) => {
                let check = StoreCheck::of(fence.store, folder, remote).await?;
                let missing = check.missing();
                fence.delete(check.orphans).await?;
                return Ok(missing);
            }
        };
        let names = Vec::from_iter(unwanted.iter().map(|it| folder.name(it)));
        fence.delete(names).await?;
        Ok(Vec::new())
    }
}

/// Returns the objects and pages whose last byte lies within `positions`.
async fn ending_in(
    positions: Range<u64>,
    remote: &RemoteLog,
    folder: Folder,
    reader: &Reader,
) -> Result<Vec<Extent>, String> {
    let (mut stack, mut found) = (remote.extents.clone(), Vec::new());
    while let Some(extent) = stack.pop() {
        if extent.end_position() <= positions.start || extent.position >= positions.end {
            continue;
        }
        if extent.level > 0 {
            stack.extend(reader.load_page(folder, &extent).await?.iter());
        }
        if extent.end_position() <= positions.end {
            found.push(extent);
        }
    }
    Ok(found)
}
