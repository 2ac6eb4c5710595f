//! The trait through which the job runtime accesses cluster metadata, so that it can run against
//! the real controller or an in-memory cluster.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use streamgauge_catalog::version::{Step, Version, Versions};
use streamgauge_cluster::controller::features::Feature;
use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::compression::Compression;
use streamgauge_replica::topics::aggregation_topic;
use streamgauge_stream::merge::MergerConfig;
use tokio::sync::{OwnedSemaphorePermit, watch};
use uuid::Uuid;

use super::log::JobLog;
use super::reader::PartitionReader;
use crate::safeguards::budget::StateBudget;
use crate::safeguards::crashes::CrashDetector;

/// Reads topic metadata, and requests changes to it.
pub trait JobCluster: Send + Sync + 'static {
    /// A receiver that is notified whenever the metadata changes.
    fn changes(&self) -> watch::Receiver<u64>;

    /// Every topic with a declaration.
    fn derived_topics(&self) -> Vec<DerivedTopic>;

    /// The topic of this name, if it has a declaration.
    fn derived_topic(&self, name: &str) -> Option<DerivedTopic> {
        let mut topics = self.derived_topics().into_iter();
        topics.find(|topic| topic.name == name)
    }

    /// Topics whose names begin with `prefix`, with their ids.
    fn topics_with_prefix(&self, prefix: &str) -> Vec<(String, Uuid)>;

    fn topic(&self, name: &str) -> Option<TopicInfo>;

    /// Resolves once the local metadata has all changes that clients may already have seen. Times
    /// out after a while, so that jobs keep running without a controller.
    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// True if the topic's records are timestamped with the log append time.
    fn has_append_times(&self, topic: &str) -> bool;

    /// The link that fills a topic, if it is a mirror.
    fn mirror_link(&self, _topic: &str) -> Option<String> {
        None
    }

    /// True if this broker is known to be the only one, so that no leader can be deposed.
    fn has_one_broker(&self) -> bool {
        false
    }

    /// True if this broker knows of a controller, and so of a majority.
    fn has_controller(&self) -> bool {
        true
    }

    fn supports(&self, _feature: Feature) -> bool {
        true
    }

    /// The log of a partition; `None` if the partition does not exist.
    fn log(&self, topic_id: Uuid, partition: i32) -> Option<Arc<dyn JobLog>>;

    /// A reader for occasional access to a partition. If that does not exist, every request fails.
    fn reader(&self, topic_id: Uuid, partition: i32) -> PartitionReader;

    /// True if this broker should run the job with this internal topic.
    fn runs_here(&self, internal_topic: &str) -> bool;

    /// The partition's leader, which does the jobs' work on it. `None` if there is no leader.
    fn worker(&self, topic_id: Uuid, partition: i32) -> Option<i32>;

    /// Sends a request of [`crate::remote::worker`] to another broker.
    fn ask(
        &self,
        broker: i32,
        request: Bytes,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Acquires a permit for a long poll to another broker. `None` if too many are in flight.
    fn hold_request(&self) -> Option<OwnedSemaphorePermit>;

    /// Reports a step of a version to the controller. It is no error if the step is outdated.
    fn step(
        &self,
        topic_id: Uuid,
        version: &Version,
        step: Step,
    ) -> BoxFuture<'static, Result<(), String>>;

    /// The memory limit for the state of one internal partition on this broker. May change with the
    /// metadata.
    fn state_bytes_max(&self) -> usize {
        MergerConfig::default().state_bytes_max
    }

    /// The memory limit for the state of all jobs on this broker. May change with the metadata.
    fn memory_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// The disk limit for all internal logs on this broker. May change with the metadata.
    fn disk_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// The bytes that can be written before this broker's free disk space reaches its minimum.
    fn disk_room_bytes(&self) -> u64 {
        u64::MAX
    }

    /// True if this broker's free disk space is below its minimum, so that it refuses records.
    fn is_low_on_space(&self) -> bool {
        false
    }

    /// The budget that tracks the state size of all jobs on this broker.
    fn state_budget(&self) -> Arc<StateBudget> {
        Arc::default()
    }

    /// Tracks what this broker's jobs are working on, to attribute a crash to one of them.
    fn crash_detector(&self) -> Arc<CrashDetector> {
        Arc::default()
    }

    /// The largest result size that a derived topic accepts. `None` if the topic is unknown.
    fn result_bytes_max(&self, _topic: &str) -> Option<usize> {
        None
    }

    /// The codec of a topic's `compression.type`, and its level.
    fn compression(&self, _topic: &str) -> (Compression, Option<i32>) {
        (Compression::None, None)
    }

    /// False if the controller never replans a job to match its sources.
    fn replans_jobs(&self) -> bool {
        true
    }

    /// The number of CPU cores, which bounds the default parallelism of a new version.
    fn cores(&self) -> Option<i32> {
        None
    }

    /// True if the topic's `cleanup.policy` has `compact`.
    fn is_compacted(&self, _topic: &str) -> bool {
        false
    }

    /// The topic's `delete.retention.ms`, if it is compacted.
    fn tombstone_retention_ms(&self, _topic: &str) -> Option<i64> {
        None
    }

    /// The broker's `transaction.max.timeout.ms`.
    fn transaction_timeout_ms_max(&self) -> i64 {
        900_000
    }

    /// The offset at which mirroring started, if the topic is or was a mirror.
    fn mirror_start(&self, _topic_id: Uuid, _partition: i32) -> Option<i64> {
        None
    }

    /// True if the cluster began with a restore, which may have left gaps in any topic.
    fn was_restored(&self) -> bool {
        false
    }

    /// The offsets that a link's source deleted before they were copied, in order.
    fn mirror_gaps(&self, _topic_id: Uuid, _partition: i32) -> Vec<Range<i64>> {
        Vec::new()
    }

    /// The stored gaps (missed records and incomplete windows) of a derived topic's job.
    fn job_gaps(&self, _topic_id: Uuid) -> Arc<JobGaps> {
        Arc::default()
    }

    /// Stores a change to the gaps of a derived topic's job in the metadata.
    fn change_gaps(
        &self,
        _topic_id: Uuid,
        _change: JobGapChange,
    ) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(std::future::ready(Err("gaps cannot be stored".to_owned())))
    }

    /// True if the job of a derived topic must not run on this broker.
    fn is_paused(&self, _topic: &str) -> bool {
        false
    }

    /// Why a job is paused, with the remedy, unless an operator has paused it.
    fn pause_reason(&self, _topic: &str) -> Option<String> {
        None
    }

    /// True if this broker does no work for other brokers' jobs.
    fn refuses_work(&self) -> bool {
        false
    }

    /// Checks that a derived topic's owner may read and write the topics that its job uses.
    fn check_owner(&self, _topic_id: Uuid, _plan: &Plan) -> Result<(), String> {
        Ok(())
    }

    /// True if the owner of a derived topic may read this source.
    fn may_read(&self, _topic_id: Uuid, _source: &str) -> bool {
        true
    }

    /// Creates a topic. It is no error if the topic exists already.
    fn create_topic(&self, new: NewJobTopic) -> BoxFuture<'static, Result<(), String>>;

    /// Deletes a topic. It is no error if the topic does not exist.
    fn delete_topic(&self, topic_id: Uuid) -> BoxFuture<'static, Result<(), String>>;

    /// Reserves a block of `count` producer ids for a derived topic, in the metadata, and returns
    /// the first one. A topic that has a block already keeps it.
    fn assign_producer_ids(
        &self,
        topic_id: Uuid,
        count: i64,
    ) -> BoxFuture<'static, Result<i64, String>>;
}

/// A topic with a declaration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DerivedTopic {
    pub name: String,
    pub topic_id: Uuid,
    pub partitions: i32,
    pub replication_factor: i16,
    /// The config `aggregation`.
    pub declaration: StoredJob,
    /// The first of the topic's producer ids, if it has any.
    pub producer_id: Option<i64>,
    pub versions: Arc<Versions>,
}

impl DerivedTopic {
    /// The internal topic of the version that writes the newest results.
    pub fn internal_topic(&self) -> String {
        aggregation_topic(&self.name, self.versions.front().number)
    }
}

/// A topic's current id and number of partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicInfo {
    #[serde(with = "streamgauge_process::ids::base64")]
    pub topic_id: Uuid,
    pub partitions: i32,
}

/// A topic that a job needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewJobTopic {
    pub name: String,
    /// -1 means the broker's default.
    pub partitions: i32,
    /// -1 means the broker's default.
    pub replication_factor: i16,
    pub configs: BTreeMap<String, String>,
    pub internal: bool,
}
