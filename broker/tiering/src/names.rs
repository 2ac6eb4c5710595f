//! The names of objects, below the store's prefix and the cluster's id.
//!
//! ```text
//! TOPIC-ID/PARTITION/GENERATION/BASE-END-SEQUENCE-ID.log      batches and their index
//! TOPIC-ID/PARTITION/GENERATION/BASE-END-SEQUENCE-ID.backup   the same, of a backup
//! TOPIC-ID/PARTITION/GENERATION/BASE-END-SEQUENCE-ID.page     a list of extents
//! TOPIC-ID/PARTITION/manifests/EPOCH/SEQUENCE-START-END-AUTHOR-ID-BYTES
//! TOPIC-ID/deleted/EPOCH                                      the topic has been deleted
//! metadata/EPOCH/image-NUMBER-ID-BYTES
//! metadata/EPOCH/plan-ID-BYTES, ready-DIRECTORY-ID            during a restore
//! heartbeats/EPOCH/DIRECTORY-ID/SESSION-SEQUENCE-ID-BYTES
//! points/…                                                    see points/point.rs
//! epochs/EPOCH.claimed, .active, .held
//! ```
//!
//! The ids are random, so no name is ever reused, and a deposed leader overwrites nothing.

use streamgauge_process::ids::to_base64;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, Phase, RemoteLog};

/// The objects of one generation of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Folder {
    partition: PartitionKey,
    generation: u64,
    is_backup: bool,
}

impl Folder {
    pub fn of(partition: PartitionKey, remote: &RemoteLog) -> Self {
        Self {
            partition,
            generation: remote.generation,
            is_backup: remote.phase == Phase::Backup,
        }
    }

    pub fn path(&self) -> String {
        format!(
            "{}/{:016x}",
            partition_path(self.partition),
            self.generation
        )
    }

    pub fn name(&self, extent: &Extent) -> String {
        let (base, end) = (extent.base_offset, extent.end_offset);
        let (path, sequence, id) = (self.path(), extent.sequence, extent.id);
        let suffix = match extent.level {
            0 if self.is_backup => "backup",
            0 => "log",
            _ => "page",
        };
        format!("{path}/{base:020}-{end:020}-{sequence}-{id:016x}.{suffix}")
    }
}

pub fn partition_path(key: PartitionKey) -> String {
    format!("{}/{}", to_base64(key.topic_id), key.index)
}

/// The sequence in the name of an object or a page.
pub fn sequence_of(name: &str) -> Option<u64> {
    let (_, file) = name.rsplit_once('/')?;
    file.split('-').nth(2)?.parse().ok()
}

pub fn random_id() -> u64 {
    // XOR the halves: a UUID's fixed bits are at different positions in each, so all 64 are random.
    let (high, low) = streamgauge_process::ids::new_id().as_u64_pair();
    high ^ low
}
