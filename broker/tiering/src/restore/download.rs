//! Reads the batches of a remote log in order, as a log without transactions would have them.

use std::collections::BTreeMap;

use bytes::Bytes;
use streamgauge_protocol::batch::retain::{emptied, without_transaction};
use streamgauge_protocol::batch::{BatchHeader, BatchIter};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, RemoteLog};

use crate::document;
use crate::names::Folder;
use crate::object::Index;
use crate::store::Store;
use crate::store_check::load_page;

/// A sequential reader that resolves transactions, since a marker may lie after the last object.
/// Aborted batches are emptied, and the other transactional batches become non-transactional.
pub struct Download<'a> {
    store: &'a dyn Store,
    folder: Folder,
    start_offset: i64,
    /// The unread extents, in reverse order.
    extents: Vec<Extent>,
}

impl<'a> Download<'a> {
    /// Starts reading `remote`. Ignores its tail, since a chosen manifest has none.
    pub fn new(store: &'a dyn Store, key: PartitionKey, remote: &RemoteLog) -> Self {
        Self {
            store,
            folder: Folder::of(key, remote),
            start_offset: remote.start_offset,
            extents: remote.extents.iter().rev().copied().collect(),
        }
    }

    /// Returns the batches of the next object. The first batch may begin before the start offset.
    pub async fn next_object(&mut self) -> Result<Option<Vec<Bytes>>, String> {
        while let Some(extent) = self.extents.pop() {
            if extent.end_offset <= self.start_offset {
                continue;
            }
            if extent.level > 0 {
                let page = load_page(self.store, self.folder, &extent).await?;
                self.extents.extend(page.iter().rev());
                continue;
            }
            let name = self.folder.name(&extent);
            let batches = read_object(
                self.store,
                &name,
                extent.bytes,
                extent.index_bytes,
                self.start_offset,
            );
            return batches.await.map(Some);
        }
        Ok(None)
    }
}

/// Downloads an object, and returns its batches that end after `start_offset`.
pub async fn read_object(
    store: &dyn Store,
    name: &str,
    batch_bytes: u64,
    index_bytes: u32,
    start_offset: i64,
) -> Result<Vec<Bytes>, String> {
    let content = document::read(store, name, batch_bytes + u64::from(index_bytes)).await?;
    batches_of(&content.into(), batch_bytes, start_offset).ok_or_else(|| document::damaged(name))
}

/// Verifies an object, and returns its batches with transactions resolved. `None` if it is corrupt.
fn batches_of(content: &Bytes, batch_bytes: u64, start_offset: i64) -> Option<Vec<Bytes>> {
    let index = Index::decode(content.get(usize::try_from(batch_bytes).ok()?..)?)?;
    let aborted = index.aborted.iter();
    let aborted: BTreeMap<(i64, i64), i64> = aborted
        .map(|it| ((it.producer_id, it.last_offset), it.first_offset))
        .collect();
    let is_aborted = |header: &BatchHeader| {
        let own = (header.producer_id, header.base_offset)..=(header.producer_id, i64::MAX);
        let next_aborted = aborted.range(own).next();
        next_aborted.is_some_and(|(_, first_offset)| *first_offset <= header.last_offset())
    };
    let mut batches = Vec::new();
    for place in &index.blocks {
        let [from, to] = [place.bytes.start, place.bytes.end].map(usize::try_from);
        let block = content.get(from.ok()?..to.ok()?)?;
        if crc32fast::hash(block) != place.crc {
            return None;
        }
        for batch in BatchIter::new(content.slice_ref(block)) {
            let (header, batch) = batch.ok()?;
            if header.next_offset() <= start_offset {
                continue;
            }
            batches.push(match header.is_transactional() && !header.is_control() {
                true if is_aborted(&header) => padding(&header)?,
                true => without_transaction(&batch).ok()?,
                false => batch,
            });
        }
    }
    Some(batches)
}

/// An empty batch that replaces an aborted one. It has no producer or timestamp, since jobs treat
/// any other empty batch as the result of compaction.
pub fn padding(header: &BatchHeader) -> Option<Bytes> {
    let header = BatchHeader {
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        max_timestamp: -1,
        ..*header
    };
    without_transaction(&emptied(&header).ok()?).ok()
}
