//! Compares a partition's remote log with the objects in its folder, to find missing and orphaned
//! ones.

use std::collections::BTreeSet;

use streamgauge_storage::log::remote::{Extent, RemoteLog};

use crate::names::{Folder, sequence_of};
use crate::store::Store;
use crate::tree::{self, Page};

pub struct StoreCheck {
    /// The remote log's objects in order, each with whether it exists. A missing page is listed in
    /// place of its objects.
    pub objects: Vec<(Extent, bool)>,
    /// The objects and pages that neither this state of the remote log nor a later one references.
    pub orphans: Vec<String>,
}

impl StoreCheck {
    pub async fn of(store: &dyn Store, folder: Folder, remote: &RemoteLog) -> Result<Self, String> {
        let mut listed = BTreeSet::from_iter(store.list(&folder.path()).await?);
        let (mut stack, mut objects) = (remote.extents.clone(), Vec::new());
        stack.extend(remote.tail);
        stack.reverse();
        let mut lacks_page = false;
        while let Some(extent) = stack.pop() {
            if extent.end_position() <= remote.start_position {
                continue;
            }
            let exists = listed.remove(&folder.name(&extent));
            if extent.level > 0 && exists {
                let page = load_page(store, folder, &extent).await?;
                stack.extend(page.iter().rev());
            } else {
                lacks_page |= extent.level > 0;
                objects.push((extent, exists));
            }
        }
        let last = remote.lineage.sequence;
        // The objects of a missing page would look like orphans.
        listed.retain(|name| !lacks_page && sequence_of(name).is_some_and(|it| it <= last));
        let orphans = Vec::from_iter(listed);
        Ok(Self { objects, orphans })
    }

    pub fn missing(&self) -> Vec<Extent> {
        let missing = self.objects.iter().filter(|(_, exists)| !exists);
        missing.map(|(extent, _)| *extent).collect()
    }
}

/// Loads a page without the readers' cache, from which a walk over all pages would evict
/// everything.
pub async fn load_page(store: &dyn Store, folder: Folder, page: &Extent) -> Result<Page, String> {
    let name = folder.name(page);
    let content = store.get(&name, 0..u64::from(page.index_bytes)).await?;
    tree::decode_page(&content).ok_or_else(|| format!("object {name} is damaged"))
}
