//! What an archiver needs of its partition.

use std::sync::Arc;

use streamgauge_config::TopicConfig;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::LogReader;
use streamgauge_storage::log::remote::RemoteLog;

/// The replica that leads, or believes so.
pub trait Replica {
    fn key(&self) -> PartitionKey;
    fn log(&self) -> &LogReader;
    fn last_stable_offset(&self) -> i64;
    fn leader_epoch(&self) -> i32;
    fn config(&self) -> Arc<TopicConfig>;
    /// Whether [`Self::config`] now shows every change that the controller has made.
    fn refresh_config(&self) -> impl Future<Output = bool> + Send;
    /// Whether the state is committed. Otherwise it may be committed later, or never.
    fn propose(&self, remote: RemoteLog) -> impl Future<Output = bool> + Send;
}
