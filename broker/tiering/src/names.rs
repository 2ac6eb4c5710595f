//! The names of objects, below the store's prefix and the cluster's id.
//!
//! ```text
//! TOPIC-ID/PARTITION/GENERATION/BASE-END-ID.log     batches and their index
//! TOPIC-ID/PARTITION/GENERATION/BASE-END-ID.page    a list of extents
//! TOPIC-ID/deleted/marker                           the topic has been deleted
//! ```
//!
//! The ids are random, so no name is used twice, and a deposed leader overwrites nothing.

use streamgauge_process::ids::to_base64;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, RemoteLog};

/// The objects of one generation of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Folder {
    partition: PartitionKey,
    generation: u64,
}

impl Folder {
    pub fn of(partition: PartitionKey, remote: &RemoteLog) -> Self {
        Self {
            partition,
            generation: remote.generation,
        }
    }

    pub fn path(&self) -> String {
        let PartitionKey { topic_id, index } = self.partition;
        format!("{}/{index}/{:016x}", to_base64(topic_id), self.generation)
    }

    pub fn name(&self, extent: &Extent) -> String {
        let (base, end, id) = (extent.base_offset, extent.end_offset, extent.id);
        let suffix = if extent.level == 0 { "log" } else { "page" };
        format!("{}/{base:020}-{end:020}-{id:016x}.{suffix}", self.path())
    }
}

/// The end offset in the name of an object.
pub fn end_offset_of(name: &str) -> Option<i64> {
    let (_, file) = name.rsplit_once('/')?;
    file.split('-').nth(1)?.parse().ok()
}

pub fn random_id() -> u64 {
    // The bits that are fixed in a UUID lie at different places of its halves.
    let (high, low) = streamgauge_process::ids::new_id().as_u64_pair();
    high ^ low
}
