//! A copy of a partition's committed state in the store, from which a restore begins.
//!
//! ```text
//! body    leader epoch i32 | remote log
//! ```

use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::RemoteLog;

use crate::document;
use crate::names::partition_path;
use crate::store::Store;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The epoch of the leader that published the manifest. No batch has a higher leader epoch.
    pub leader_epoch: i32,
    pub remote: RemoteLog,
}

/// The sort key of a partition's states. It includes the start offset, which DeleteRecords moves
/// without a new sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub sequence: u64,
    start_offset: i64,
}

/// The fields parsed from a manifest's name. The newest manifest sorts last.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    pub epoch: Epoch,
    pub version: Version,
    pub author: u64,
    pub name: String,
}

impl Version {
    pub fn of(remote: &RemoteLog) -> Self {
        Self {
            sequence: remote.lineage.sequence,
            start_offset: remote.start_offset,
        }
    }
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        [
            self.leader_epoch.to_be_bytes().to_vec(),
            self.remote.encode(),
        ]
        .concat()
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        let (leader_epoch, remote) = body.split_first_chunk::<4>()?;
        Some(Self {
            leader_epoch: i32::from_be_bytes(*leader_epoch),
            remote: RemoteLog::decode(remote)?,
        })
    }

    pub async fn get(store: &dyn Store, name: &str) -> Result<Self, String> {
        let body = document::get(store, name).await?;
        Self::decode(&body).ok_or_else(|| document::damaged(name))
    }

    /// Uploads the manifest, and returns the name of its object.
    pub async fn put(
        &self,
        store: &dyn Store,
        epoch: Epoch,
        key: PartitionKey,
    ) -> Result<String, String> {
        let (remote, folder) = (&self.remote, folder_of(key));
        let (sequence, author) = (remote.lineage.sequence, remote.lineage.author);
        // The end offset is in the name only as information for the operator.
        let (start, end) = (remote.start_offset, remote.reach());
        let prefix = format!("{folder}/{epoch}/{sequence:020}-{start}-{end}-{author:016x}");
        document::put(store, &prefix, self.encode()).await
    }
}

/// Lists a partition's manifests from all epochs.
pub async fn list(store: &dyn Store, key: PartitionKey) -> Result<Vec<Listed>, String> {
    let names = store.list(&folder_of(key)).await?;
    Ok(names.into_iter().filter_map(parse).collect())
}

fn folder_of(key: PartitionKey) -> String {
    format!("{}/manifests", partition_path(key))
}

pub fn parse(name: String) -> Option<Listed> {
    let mut folders = name.rsplit('/');
    let mut fields = folders.next()?.split('-');
    let epoch = Epoch::parse(folders.next()?)?;
    let version = Version {
        sequence: fields.next()?.parse().ok()?,
        start_offset: fields.next()?.parse().ok()?,
    };
    let author = u64::from_str_radix(fields.nth(1)?, 16).ok()?;
    Some(Listed {
        epoch,
        version,
        author,
        name,
    })
}
