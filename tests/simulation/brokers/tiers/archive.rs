//! Checks the store against the newest committed state of a partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, RemoteLog};
use streamgauge_tiering::{Folder, decode_page};

use super::history::{Batch, History, Kind};
use super::store;

#[derive(Default)]
pub struct Archive {
    /// The newest that any replica has shown.
    pub state: Option<Arc<RemoteLog>>,
    /// The objects and pages that hold the offsets of that state.
    pub named: BTreeSet<String>,
    /// Objects with an aborted batch whose marker lies after their end.
    pub split_aborts: u64,
    /// The store's number of deletions at the last check of this state.
    checked_at: Option<u64>,
}

impl Archive {
    pub fn note(&mut self, state: Arc<RemoteLog>) {
        // DeleteRecords moves the start without a new revision.
        let order = |it: &Arc<RemoteLog>| (it.revision, it.start_offset);
        if self.state.as_ref().map(order) < Some(order(&state)) {
            (self.state, self.checked_at) = (Some(state), None);
        }
    }

    /// Every offset of the state and of its tail must be in an object that it names, and that
    /// exists. Only another state or a deletion can change that.
    pub fn check(
        &mut self,
        key: PartitionKey,
        history: &History,
        store: &store::State,
    ) -> Result<(), String> {
        let deletions = Some(store.tally.objects_deleted);
        let Some(state) = self.state.clone().filter(|_| self.checked_at != deletions) else {
            return Ok(());
        };
        self.checked_at = deletions;
        let verified = std::mem::take(&mut self.named);
        let mut covered_to = state.start_offset;
        let mut stack = Vec::from_iter(state.extents.iter().chain(&state.tail).rev().copied());
        while let Some(extent) = stack.pop() {
            if extent.end_offset <= state.start_offset {
                continue;
            }
            if extent.base_offset > covered_to {
                break;
            }
            let name = Folder::of(key, &state).name(&extent);
            let Some(content) = store.objects.get(&name) else {
                return Err(format!("the store lacks {name}"));
            };
            if extent.level > 0 {
                let page = decode_page(content).ok_or_else(|| format!("{name} is no page"))?;
                stack.extend(page.iter().rev().copied());
            } else {
                if !verified.contains(&name) {
                    let checked = self.check_object(&extent, content, history);
                    checked.map_err(|reason| format!("{name}: {reason}"))?;
                }
                covered_to = extent.end_offset;
            }
            self.named.insert(name);
        }
        match covered_to < state.reach() {
            true => Err(format!("no object has offset {covered_to} of {state:?}")),
            false => Ok(()),
        }
    }

    fn check_object(
        &mut self,
        extent: &Extent,
        content: &Bytes,
        history: &History,
    ) -> Result<(), String> {
        let batches = content.slice(..extent.bytes as usize);
        let batches = history.check_read(extent.base_offset, batches)?;
        let end = batches.last().map(|it| it.header.next_offset());
        if end != Some(extent.end_offset) {
            return Err(format!("its batches end at {end:?}"));
        }
        let is_split = |it: &Batch| match it.kind {
            Kind::Aborted { marker_offset } => marker_offset >= extent.end_offset,
            _ => false,
        };
        self.split_aborts += u64::from(batches.iter().any(is_split));
        Ok(())
    }
}
