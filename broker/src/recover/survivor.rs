//! The data directory of a surviving broker.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use streamgauge_cluster::cluster::generations;
use streamgauge_replica::replication::witness::Testimony;
use streamgauge_replica::shard::core::group_key;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_server::server::core::shard_directory;
use streamgauge_storage::checkpoint::MetaProperties;
use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::hard_state::{self, HardStates, SavedState};
use streamgauge_storage::journal;
use streamgauge_storage::lock::DirectoryLock;
use uuid::Uuid;

use super::{RecoverError, refused};

pub struct Survivor {
    pub id: i32,
    pub directory_id: Option<Uuid>,
    cluster_id: String,
    /// The saved Raft states, indexed by shard. Never empty.
    states: Vec<HardStates>,
    /// For each shard, the journalled appends that could not be written back to their logs.
    pub unrestored: Vec<journal::Unrestored>,
    lock: DirectoryLock,
}

/// Locks the directories, which must be those of different brokers of one cluster.
pub fn open_all(directories: &[PathBuf]) -> Result<Vec<Survivor>, RecoverError> {
    let mut all: Vec<Survivor> = Vec::new();
    for directory in directories {
        let (next, name) = (Survivor::open(directory)?, directory.display());
        if all.iter().any(|other| other.cluster_id != next.cluster_id) {
            return Err(refused(format!("{name} belongs to another cluster")));
        }
        if all.iter().any(|other| other.id == next.id) {
            return Err(refused(format!(
                "{name} is a second directory of broker {}",
                next.id
            )));
        }
        all.push(next);
    }
    all.sort_by_key(|survivor| survivor.id);
    Ok(all)
}

impl Survivor {
    fn open(directory: &Path) -> Result<Self, RecoverError> {
        let properties = MetaProperties::read(&RealDisk, directory)?
            .filter(|_| shard_directory(directory, 0).exists())
            .ok_or_else(|| refused(format!("{} is no data directory", directory.display())))?;
        let lock = DirectoryLock::acquire(directory)?;
        let shards = (0..)
            .map(|number| shard_directory(directory, number))
            .take_while(|shard| hard_state::has_existed(&RealDisk, shard).unwrap_or(false));
        let unrestored = shards
            .clone()
            .map(|shard| journal::replay(&RealDisk, &shard));
        let states = shards.map(|shard| HardStates::open(Arc::new(RealDisk), &shard));
        Ok(Self {
            id: properties.node_id,
            directory_id: streamgauge_process::ids::from_base64(&properties.directory_id),
            cluster_id: properties.cluster_id,
            states: states.collect::<Result<_, _>>()?,
            unrestored: unrestored.collect::<Result<_, _>>()?,
            lock,
        })
    }

    pub fn path(&self, partition: &str) -> PathBuf {
        self.lock.directory().join(partition)
    }

    pub fn state(&self, key: PartitionKey) -> Option<&SavedState> {
        self.states[key.shard(self.states.len())].get(group_key(key))
    }

    /// This broker's saved state as the partition's witness, or the default if it never was one.
    pub fn testimony(&self, key: PartitionKey) -> Testimony {
        let states = &self.states[key.shard(self.states.len())];
        Testimony::from_saved(states.get(Testimony::key(group_key(key))))
    }

    /// Writes a partition's Raft state, which is durable only after [`Self::sync`].
    pub fn save(&mut self, key: PartitionKey, state: SavedState) -> Result<(), RecoverError> {
        let shard = key.shard(self.states.len());
        Ok(self.states[shard].put(group_key(key), state)?)
    }

    pub fn forget_peers(&self) -> Result<(), RecoverError> {
        Ok(generations::forget_peers(&RealDisk, self.lock.directory())?)
    }

    pub fn sync(&mut self) -> Result<(), RecoverError> {
        let mut tickets = self.states.iter_mut().filter_map(HardStates::sync_ticket);
        Ok(tickets.try_for_each(|ticket| ticket.run())?)
    }
}
