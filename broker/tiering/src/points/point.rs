//! A save point in the store, and the deletion of earlier ones.
//!
//! ```text
//! points/EPOCH/NUMBER-TIME-ID-BYTES     a SavePoint in JSON
//! points/objects/NUMBER-ID              batches and their index
//! ```
//!
//! Each point is numbered one above the newest listed point. It refers only to objects of that
//! point, and to new ones with its own number. So if no point with the number N refers to a given
//! object with a lower number, no later point will. This holds for the points of a deposed
//! controller too.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::saved_jobs::SavedJob;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_process::ids::base64;
use streamgauge_replica::shard::view::PartitionKey;
use uuid::Uuid;

use crate::document;
use crate::epochs::Fence;
use crate::replaced::Replaced;
use crate::store::Store;

const FOLDER: &str = "points";
const OBJECTS: &str = "points/objects";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavePoint {
    pub number: u64,
    /// The point includes everything that was committed before this time.
    pub time_ms: i64,
    /// The epoch of the cluster that took the point. A restore copies the point into its own
    /// epoch's folder.
    pub epoch: Epoch,
    pub jobs: Vec<SavedJob>,
    pub topics: Vec<SavedTopic>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedTopic {
    #[serde(with = "base64")]
    pub topic_id: Uuid,
    pub keeping: Keeping,
    /// The saved logs, keyed by partition. A partition that is absent was empty.
    pub logs: BTreeMap<i32, SavedLog>,
}

/// Where the records of a topic in a save point are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Keeping {
    /// In the point's own objects. A backup could not be truncated to the point, since compaction
    /// and deletions may have advanced past it.
    Copied,
    /// In a remote log, whose manifest reaches at least to the point.
    Archived,
    /// The records are not saved, but a saved job refers to offsets of the topic.
    Unsaved,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SavedLog {
    pub leader_epoch: i32,
    pub end_offset: i64,
    /// For a job's internal topic: the offset at which the usable checkpoints end. Later
    /// checkpoints may cover outputs that the point lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoints_to: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<LogCopy>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LogCopy {
    pub start_offset: i64,
    /// When the snapshot was taken, by the leader's clock. Records after the copy were appended
    /// later.
    pub taken_ms: i64,
    /// The CRC of the last batch, with which a leader verifies that its log continues the copy.
    pub last_crc: Option<u32>,
    pub objects: Vec<CopiedObject>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedObject {
    /// The number of the first save point that refers to this object.
    pub number: u64,
    pub id: u64,
    pub end_offset: i64,
    pub bytes: u64,
    pub index_bytes: u32,
    /// All records in this object were appended after this time.
    pub since_ms: i64,
}

impl CopiedObject {
    pub fn name(&self) -> String {
        format!("{OBJECTS}/{}-{:016x}", self.number, self.id)
    }
}

impl SavedLog {
    pub fn objects(&self) -> impl Iterator<Item = &CopiedObject> {
        self.copy.iter().flat_map(|it| &it.objects)
    }

    pub fn start_offset(&self) -> i64 {
        self.copy
            .as_ref()
            .map_or(self.end_offset, |it| it.start_offset)
    }

    /// The name of this log's first object that is not in `existing`, if any.
    pub fn missing(&self, existing: &BTreeSet<String>) -> Option<String> {
        self.objects()
            .map(CopiedObject::name)
            .find(|it| !existing.contains(it))
    }
}

impl SavedTopic {
    pub fn keyed_logs(&self) -> impl Iterator<Item = (PartitionKey, &SavedLog)> {
        let topic_id = self.topic_id;
        self.logs
            .iter()
            .map(move |(&index, log)| (PartitionKey { topic_id, index }, log))
    }
}

impl SavePoint {
    pub async fn get(store: &dyn Store, name: &str) -> Result<Self, String> {
        let body = document::get(store, name).await?;
        serde_json::from_slice(&body).map_err(|_| document::damaged(name))
    }

    /// Uploads the save point, and returns the name of its object.
    pub async fn put(&self, fence: Fence<'_>) -> Result<String, String> {
        let body = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let prefix = format!(
            "{FOLDER}/{}/{:020}-{}",
            fence.epoch, self.number, self.time_ms
        );
        document::put(fence.store, &prefix, body).await
    }

    pub fn logs(&self) -> impl Iterator<Item = (PartitionKey, &SavedLog)> {
        self.topics.iter().flat_map(SavedTopic::keyed_logs)
    }

    pub fn objects(&self) -> impl Iterator<Item = &CopiedObject> {
        self.logs().flat_map(|(_, log)| log.objects())
    }
}

/// The numbers and names of an epoch's points, the newest last.
pub async fn list(store: &dyn Store, epoch: Epoch) -> Result<Vec<(u64, String)>, String> {
    let names = store.list(&format!("{FOLDER}/{epoch}")).await?;
    let mut points = Vec::from_iter(
        names
            .into_iter()
            .filter_map(|it| Some((number_of(&it)?, it))),
    );
    points.sort();
    Ok(points)
}

/// The names of all objects, and of the points of all epochs.
pub async fn list_all(store: &dyn Store) -> Result<BTreeSet<String>, String> {
    store.list(FOLDER).await.map(BTreeSet::from_iter)
}

/// Deletes old points and their objects. Keeps the points with the last two numbers, and those
/// replaced within `delay_ms`. `all` is any earlier result of [`list_all`].
pub async fn delete_old(
    fence: Fence<'_>,
    mut all: BTreeSet<String>,
    replaced: &mut Replaced,
    delay_ms: i64,
    now_ms: i64,
) -> Result<(), String> {
    let points = list(fence.store, fence.epoch).await?;
    let newest = points.last().map_or(0, |it| it.0);
    let older = points.iter().filter(|it| it.0 < newest);
    let due = replaced.due(older.clone().map(|it| it.1.clone()), delay_ms, now_ms);
    let recent = older.clone().find(|it| !due.contains(&it.1));
    let Some(&(first_kept, _)) = recent.or(older.clone().next_back()) else {
        return Ok(());
    };
    for (_, name) in points.iter().filter(|it| it.0 == first_kept) {
        for object in SavePoint::get(fence.store, name).await?.objects() {
            all.remove(&object.name());
        }
    }
    all.retain(|name| number_of(name).is_some_and(|it| it < first_kept));
    let (objects, points) = all.into_iter().partition(|it| it.starts_with(OBJECTS));
    fence.delete(points).await?;
    fence.delete(objects).await
}

fn number_of(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.split('-').next()?.parse().ok()
}
