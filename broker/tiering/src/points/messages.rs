//! The controller's save point requests to the brokers, in JSON. Each response is a `Result<T,
//! String>`.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points::{self, Progress};
use streamgauge_process::ids::base64;
use streamgauge_replica::shard::view::PartitionKey;
use uuid::Uuid;

use super::point::{Keeping, LogCopy, SavedLog};

/// The most partitions in a message.
pub const PARTITIONS_MAX: usize = 256;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Returns an `Option<Position>` for each partition. The leader takes a snapshot of each log
    /// that is to be copied, once per attempt. A new attempt id cancels the previous attempt.
    Note {
        attempt: u64,
        partitions: Vec<(Key, Keeping)>,
    },
    /// Begins the uploads for the point with this number.
    Save {
        attempt: u64,
        number: u64,
        tasks: Vec<Task>,
    },
    /// Returns the [`Outcome`]s since the last such request.
    Poll { attempt: u64 },
    /// Delivers the save progress. Returns, by topic id, how many of the partitions that the broker
    /// leads have all their records in the store.
    Progress(Progress),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key(#[serde(with = "base64")] pub Uuid, pub i32);

impl From<Key> for PartitionKey {
    fn from(Key(topic_id, index): Key) -> Self {
        Self { topic_id, index }
    }
}

/// A replica's leader epoch, role and committed end offset.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Position {
    pub leader_epoch: i32,
    pub is_leader: bool,
    /// The last stable offset if the log is copied. Otherwise the high watermark, since a
    /// transaction's consumer offsets may be committed before its other markers are.
    pub end_offset: i64,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Task {
    pub key: Key,
    pub keeping: Keeping,
    pub position: Position,
    /// True if too few replicas responded to rule out a newer leader, so this one must prove its
    /// leadership by committing an entry.
    pub needs_proof: bool,
    /// The copy to extend.
    pub previous: Option<SavedLog>,
}

pub type Outcome = (Key, Result<Option<LogCopy>, String>);

/// Sends a request to a broker, and returns its response, or `None` if it does not respond.
pub async fn try_ask<T: DeserializeOwned>(
    node: &Node,
    broker: i32,
    request: &Request,
) -> Option<Result<T, String>> {
    let response: Result<T, String> = save_points::ask(node, broker, request).await?;
    Some(response.map_err(|reason| format!("broker {broker}: {reason}")))
}

pub async fn ask<T: DeserializeOwned>(
    node: &Node,
    broker: i32,
    request: &Request,
) -> Result<T, String> {
    let response = try_ask(node, broker, request).await;
    response.ok_or_else(|| format!("broker {broker} does not respond"))?
}
