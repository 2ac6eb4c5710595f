//! What an archiver needs of its partition.

use std::sync::Arc;

use streamgauge_config::TopicConfig;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::LogReader;
use streamgauge_storage::log::remote::RemoteLog;

/// The replica that is, or believes itself to be, the partition's leader.
pub trait Replica {
    fn key(&self) -> PartitionKey;
    fn log(&self) -> &LogReader;
    fn last_stable_offset(&self) -> i64;
    fn leader_epoch(&self) -> i32;
    fn config(&self) -> Arc<TopicConfig>;
    /// Catches up with the controller. Returns whether [`Self::config`] now reflects all its
    /// changes.
    fn refresh_config(&self) -> impl Future<Output = bool> + Send;
    /// Proposes a state, and returns whether it was committed. If not, it may still be committed
    /// later.
    fn propose(&self, remote: RemoteLog) -> impl Future<Output = bool> + Send;
}
