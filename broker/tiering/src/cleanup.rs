//! Deletes the objects that are not part of a partition's log.
//!
//! Both ways are safe with any state that was once committed, so they need no leadership: a later
//! state adds only objects and pages that end after this state's end.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use streamgauge_storage::log::remote::{Extent, RemoteLog};

use crate::names::{Folder, end_offset_of};
use crate::reader::Reader;
use crate::store::Store;

pub enum Cleanup {
    /// The objects of a state that end at or before a position, after retention has removed them.
    Expired(Arc<RemoteLog>, u64),
    /// Whatever else the store lists: failed uploads, and what another leader did not get to.
    Sweep(Arc<RemoteLog>),
}

impl Cleanup {
    pub fn state(&self) -> &RemoteLog {
        let (Self::Expired(remote, _) | Self::Sweep(remote)) = self;
        remote
    }

    /// Returns the names of the objects that the state has and the store does not.
    pub async fn run(
        &self,
        folder: Folder,
        store: &dyn Store,
        reader: &Reader,
    ) -> Result<Vec<String>, String> {
        let remote = self.state();
        let end = match self {
            Self::Expired(_, position) => *position,
            Self::Sweep(_) => remote.end_position,
        };
        let extents = ending_in(remote.start_position..end, remote, folder, reader).await?;
        let mut names: BTreeSet<String> = extents.iter().map(|it| folder.name(it)).collect();
        let unwanted = match self {
            Self::Expired(..) => std::mem::take(&mut names).into_iter().collect(),
            Self::Sweep(_) => {
                let mut listed = store.list(&folder.path()).await?;
                listed.retain(|name| {
                    let end = end_offset_of(name);
                    !names.remove(name) && end.is_some_and(|end| end <= remote.end_offset)
                });
                listed
            }
        };
        store.delete(unwanted).await?;
        Ok(names.into_iter().collect())
    }
}

/// The objects and pages whose last byte has one of these positions.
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
