//! Finds the block for an offset or a time: through the pages to an object, and through its index.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_replica::shard::tiers::{Block, RemoteError, RemoteReader, Seek};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, RemoteLog};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cache::{Access, Cache, Part};
use crate::names::Folder;
use crate::object::{BLOCK_BYTES, BlockPlace, Index};
use crate::tree::{self, Page};

const BLOCKS_AHEAD_MAX: usize = 24;
/// The number of requests into which read-ahead is split. It is small, since each request costs the
/// server about as much as a few MiB of data, and S3 charges for each.
const RUNS_AHEAD: usize = 3;
/// How long after its last read a partition keeps its share of the read-ahead budget.
const READER_LIFETIME: Duration = Duration::from_secs(30);

/// Reads remote logs through separate caches for pages, indexes and blocks. A read needs one of
/// each at once, so they must not evict each other.
pub struct Reader {
    pages: Arc<Cache<Page>>,
    indexes: Arc<Cache<Arc<Index>>>,
    blocks: Arc<Cache<Bytes>>,
    /// How many blocks all partitions together may read ahead.
    ahead_budget: usize,
    last_reads: Mutex<HashMap<PartitionKey, Instant>>,
}

impl Reader {
    pub fn new(access: &Access, cache_bytes: usize) -> Self {
        let sixteenth = cache_bytes / 16;
        Self {
            pages: Cache::new(access.clone(), sixteenth),
            indexes: Cache::new(access.clone(), sixteenth),
            blocks: Cache::new(access.clone(), 14 * sixteenth),
            ahead_budget: cache_bytes / 3 / BLOCK_BYTES,
            last_reads: Mutex::default(),
        }
    }

    /// Returns a page, and waits for its download if it is not cached.
    pub async fn load_page(&self, folder: Folder, extent: &Extent) -> Result<Page, String> {
        let waiter = Arc::new(Notify::new());
        loop {
            match self.page(folder, extent, Some(&waiter)) {
                Ok(page) => return Ok(page),
                Err(RemoteError::Pending) => waiter.notified().await,
                Err(RemoteError::Failed(reason)) => return Err(reason),
            }
        }
    }

    fn page(
        &self,
        folder: Folder,
        extent: &Extent,
        waiter: Option<&Arc<Notify>>,
    ) -> Result<Page, RemoteError> {
        let part = Part {
            name: folder.name(extent),
            bytes: 0..u64::from(extent.index_bytes),
        };
        self.pages.get(part, waiter, |it| tree::decode_page(&it))
    }

    /// Returns the name and the index of the first object that matches `seek`.
    fn object(
        &self,
        folder: Folder,
        remote: &RemoteLog,
        seek: Seek,
        waiter: Option<&Arc<Notify>>,
    ) -> Result<Option<(String, Arc<Index>)>, RemoteError> {
        let admits = |it: &Extent| {
            it.end_offset > seek.offset
                && it.base_offset < seek.offset_limit
                && it.max_timestamp >= seek.time_ms
        };
        let load = |extent: &Extent| self.page(folder, extent, waiter);
        let Some(object) = tree::first_object(&remote.extents, &admits, &load)? else {
            return Ok(None);
        };
        let name = folder.name(&object);
        let part = Part {
            name: name.clone(),
            bytes: object.bytes..object.bytes + u64::from(object.index_bytes),
        };
        let decode = |content: Bytes| Index::decode(&content).map(Arc::new);
        Ok(Some((name, self.indexes.get(part, waiter, decode)?)))
    }

    fn batches(
        &self,
        name: &str,
        place: &BlockPlace,
        waiter: &Arc<Notify>,
    ) -> Result<Bytes, RemoteError> {
        let part = Part {
            name: name.to_owned(),
            bytes: place.bytes.clone(),
        };
        self.blocks.get(part, Some(waiter), verifier(place.crc))
    }

    /// Starts downloading the blocks from `seek` on. All partitions that are being read share a
    /// third of the cache for this, so that a backfill of many partitions does not evict its own
    /// blocks.
    fn read_ahead(&self, key: PartitionKey, remote: &RemoteLog, mut seek: Seek) {
        let readers = {
            let mut reads = self
                .last_reads
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            reads.retain(|_, at| at.elapsed() < READER_LIFETIME);
            reads.insert(key, Instant::now());
            reads.len()
        };
        let mut left = (self.ahead_budget / readers).min(BLOCKS_AHEAD_MAX);
        let run_blocks = (left / RUNS_AHEAD).max(1);
        while left > 0
            && let Ok(Some((name, index))) =
                self.object(Folder::of(key, remote), remote, seek, None)
        {
            let from = seek.offset;
            // Runs of blocks have fixed positions in an object, so each is requested whole and only
            // once.
            for run in index.blocks.chunks(run_blocks) {
                let later = run.iter().filter(|it| it.end_offset > from);
                let later = Vec::from_iter(later.map(|it| (it.bytes.clone(), verifier(it.crc))));
                let Some(rest) = left.checked_sub(later.len()) else {
                    return;
                };
                left = rest;
                if !later.is_empty() {
                    self.blocks.read_ahead(&name, later);
                }
            }
            match index.blocks.last() {
                Some(last) if last.end_offset > from => seek.offset = last.end_offset,
                _ => return,
            }
        }
    }
}

fn verifier(crc: u32) -> impl FnOnce(Bytes) -> Option<Bytes> + Send + 'static {
    move |block: Bytes| (crc32fast::hash(&block) == crc).then_some(block)
}

impl RemoteReader for Reader {
    fn block(
        &self,
        key: PartitionKey,
        remote: &RemoteLog,
        mut seek: Seek,
        waiter: &Arc<Notify>,
    ) -> Result<Option<Block>, RemoteError> {
        let folder = Folder::of(key, remote);
        while let Some((name, index)) = self.object(folder, remote, seek, Some(waiter))? {
            let admits =
                |it: &&BlockPlace| it.end_offset > seek.offset && it.max_timestamp >= seek.time_ms;
            let Some(place) = index.blocks.iter().find(admits) else {
                // Skip to the next object: this one's matching timestamps all lie before the
                // offset.
                let end = index.blocks.last().map(|it| it.end_offset);
                let damaged = || RemoteError::Failed(format!("object {name} has other offsets"));
                seek.offset = end.filter(|end| *end > seek.offset).ok_or_else(damaged)?;
                continue;
            };
            let (batches, end_offset) = (self.batches(&name, place, waiter), place.end_offset);
            if seek.reads_ahead {
                seek.offset = end_offset;
                self.read_ahead(key, remote, seek);
            }
            return Ok(Some(Block {
                batches: batches?,
                end_offset,
                aborted: Arc::clone(&index.aborted),
            }));
        }
        Ok(None)
    }
}
