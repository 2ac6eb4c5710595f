//! Implements the jobs' cluster and log traits with a broker's partitions and controller.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_catalog::version::{Step, Version, Versions};
use streamgauge_cluster::cluster::append_times::has_append_times;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::{ClusterAnswer, ClusterRequest, vanished};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::NewTopic;
use streamgauge_cluster::controller::features::Feature;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps};
use streamgauge_config::{
    AGGREGATION_DISK_BYTES_MAX, AGGREGATION_MEMORY_BYTES_MAX, AGGREGATION_PAUSED,
    AGGREGATION_PAUSED_REASON, AGGREGATION_STATE_BYTES_MAX, ALL_AGGREGATIONS_PAUSED, BrokerLayers,
    TopicConfig, dynamic_long,
};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::logging;
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
use streamgauge_replica::shard::event::{
    Acks, AppendError, DeleteRecordsError, TimeBound, TimeBoundError,
};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::mirror::SourceEnd;
use streamgauge_replica::shard::tiers::{self, Wanted};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::space::LowDisk;
use streamgauge_replica::topics::compression_of;
use streamgauge_storage::log::ReadError;
use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use uuid::Uuid;

use super::aborted::with_aborted_emptied;
use super::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
use super::cluster_log::{ClusterLog, PartitionPlace};
use super::log::{Chunk, JobLog, LogError, LogParts, NOT_STARTED, Outage};
use super::partition_request::{self, Operation};
use super::reader::{Liveness, PartitionReader};
use crate::safeguards::budget::StateBudget;
use crate::safeguards::crashes::CrashDetector;

fn of_disk(low: LowDisk) -> LogError {
    LogError::Outage(Outage::DiskSpace, low.to_string())
}

fn of_read(error: &ReadError) -> LogError {
    match tiers::RemoteError::of(error) {
        Some(_) => LogError::Outage(Outage::RemoteStore, error.to_string()),
        None => LogError::Failed(error.to_string()),
    }
}

impl JobLog for PartitionHandle {
    fn append(&self, batch: Bytes) -> BoxFuture<'static, Result<i64, LogError>> {
        let pending = PartitionHandle::append(self, batch, Acks::All);
        Box::pin(async move {
            match pending.answer().await {
                Ok(appended) => Ok(appended.base_offset),
                Err(
                    AppendError::NotLeader
                    | AppendError::PredecessorRefused
                    | AppendError::UnknownPartition,
                ) => Err(LogError::NotLeader),
                Err(AppendError::LowDisk(low)) => Err(of_disk(low)),
                Err(error) => Err(LogError::Failed(error.to_string())),
            }
        })
    }

    fn read(&self, offset: i64, bytes_max: usize) -> BoxFuture<'static, Result<Chunk, LogError>> {
        let partition = self.clone();
        Box::pin(async move {
            let view = partition.view();
            let stable_offset = view.last_stable_offset();
            let wanted = Wanted {
                offset,
                bytes_max,
                offset_limit: stable_offset,
                at_least_one: true,
                lists_aborted: true,
            };
            match partition
                .tiers()
                .read_checked(wanted, tiers::WAIT_MAX)
                .await
            {
                Ok(committed) => Ok(Chunk {
                    next_offset: committed.read.next_offset,
                    slices: with_aborted_emptied(committed),
                    stable_offset,
                }),
                Err(ReadError::OffsetOutOfRange {
                    offset,
                    log_start_offset,
                    ..
                }) => Err(LogError::OutOfRange {
                    offset,
                    start_offset: log_start_offset,
                }),
                Err(error) => Err(of_read(&error)),
            }
        })
    }

    fn parts(&self) -> Option<Arc<dyn LogParts>> {
        Some(Arc::new(self.view().reader().parts()))
    }

    fn offset_at(&self, time_ms: i64) -> BoxFuture<'static, Result<i64, LogError>> {
        let partition = self.clone();
        Box::pin(async move {
            let view = partition.view();
            let (start, stable_offset) = (view.log_start_offset(), view.last_stable_offset());
            if time_ms == i64::MIN && start < view.reader().log_start_offset() {
                // Avoid the remote store: readers of recent records make this request too.
                return Ok(start);
            }
            let (log, deadline) = (partition.tiers(), Instant::now() + tiers::WAIT_MAX);
            match log
                .offset_for_timestamp(time_ms, stable_offset, deadline)
                .await
            {
                Ok(found) => Ok(found.map_or(stable_offset, |found| found.offset)),
                Err(error) => Err(of_read(&error)),
            }
        })
    }

    fn stable_offset(&self) -> i64 {
        self.view().last_stable_offset()
    }

    fn high_watermark(&self) -> i64 {
        self.view().high_watermark()
    }

    fn start_offset(&self) -> i64 {
        self.view().log_start_offset()
    }

    fn leader_epoch(&self) -> i32 {
        self.view().leader_epoch()
    }

    fn is_serving(&self) -> bool {
        self.view().is_serving()
    }

    fn time_bound(&self, wanted_ms: i64) -> BoxFuture<'static, Result<TimeBound, LogError>> {
        let partition = self.clone();
        Box::pin(async move {
            let bound = partition.bound_time(wanted_ms).await;
            bound.map_err(|error| match error {
                TimeBoundError::NotLeader => LogError::NotLeader,
                TimeBoundError::LowDisk(low) => of_disk(low),
                other => LogError::Failed(other.to_string()),
            })
        })
    }

    fn derived_time(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<DerivedTime, LogError>> {
        let times = self.view().derived_times();
        let time = times.ask(derived_partition, wanted_ms);
        let time = time.ok_or_else(|| LogError::Failed(NOT_STARTED.to_owned()));
        Box::pin(std::future::ready(time))
    }

    fn derived_times(&self) -> Option<Arc<DerivedTimes>> {
        let view = self.view();
        view.is_serving().then(|| Arc::clone(view.derived_times()))
    }

    fn source_end(&self) -> BoxFuture<'static, Option<SourceEnd>> {
        Box::pin(std::future::ready(self.view().source_end()))
    }

    fn source_ends(&self) -> BoxFuture<'static, Option<(SourceEnd, i64)>> {
        let view = self.view();
        let end = view.source_end();
        let ends = end.map(|end| (end, view.source_stable_offset().min(end.offset)));
        Box::pin(std::future::ready(ends))
    }

    fn wake(&self, waiter: &Arc<Notify>) {
        self.view().wake(waiter);
    }

    fn delete_records(&self, before_offset: i64) -> BoxFuture<'static, Result<(), LogError>> {
        let partition = self.clone();
        Box::pin(async move {
            match PartitionHandle::delete_records(&partition, before_offset).await {
                Ok(_) => Ok(()),
                Err(DeleteRecordsError::NotLeader) => Err(LogError::NotLeader),
                Err(error) => Err(LogError::Failed(error.to_string())),
            }
        })
    }

    fn last_sequence(&self, producer_id: i64) -> BoxFuture<'static, Result<Option<i32>, LogError>> {
        let partition = self.clone();
        Box::pin(async move {
            let producers = partition.producers().await.ok_or(LogError::NotLeader)?;
            let found = producers
                .iter()
                .find(|producer| producer.producer_id == producer_id);
            // The sequence is negative if the producer's batches had none.
            Ok(found
                .map(|producer| producer.last_sequence())
                .filter(|last| *last >= 0))
        })
    }
}

/// A broker's access to one partition, whether it is local or remote.
struct BrokerPartition {
    node: Arc<Node>,
    key: PartitionKey,
    long_polls: Arc<Semaphore>,
}

impl PartitionPlace for BrokerPartition {
    fn replica(&self) -> Option<Arc<dyn JobLog>> {
        let topic = self.node.topics.by_id(self.key.topic_id)?;
        let replica = topic.partition(self.key.index)?;
        // Treat a corrupt follower as absent, so that reads go to the leader's intact copy.
        if replica.view().is_damaged() && !replica.view().is_serving() {
            return None;
        }
        Some(Arc::new(replica))
    }

    fn leader(&self) -> Option<i32> {
        let known = self.node.leadership(self.key.topic_id, self.key.index)?;
        (known.leader != self.node.id()).then_some(known.leader)
    }

    fn ask(
        &self,
        leader: i32,
        operation: &Operation,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LogError>> {
        let node = Arc::clone(&self.node);
        let key = self.key;
        let mut operation = operation.clone();
        let long_polls = Arc::clone(&self.long_polls);
        Box::pin(async move {
            let mut long_poll = None;
            if let Operation::Positions { wait_ms, .. } = &mut operation
                && *wait_ms > 0
            {
                long_poll = long_polls.try_acquire().ok();
                if long_poll.is_none() {
                    tokio::time::sleep(SHORT_POLL_INTERVAL).await;
                    *wait_ms = 0;
                }
            }
            let request = ClusterRequest::Partition(partition_request::encode(key, &operation));
            let answer = node.cluster.ask(leader, &request, time_max).await;
            drop(long_poll);
            answer.map_err(|error| LogError::Failed(error.to_string()))
        })
    }
}

impl Liveness for BrokerPartition {
    fn is_current(&self) -> bool {
        let (node, PartitionKey { topic_id, index }) = (&self.node, self.key);
        let replica = node
            .topics
            .by_id(topic_id)
            .and_then(|it| it.partition(index));
        let Some((replica, known)) = replica.zip(node.leadership(topic_id, index)) else {
            return false;
        };
        let view = replica.view();
        let is_in_sync =
            || known.in_sync.contains(&node.id()) && node.cluster.is_alive(known.leader);
        known.leader_epoch == view.leader_epoch()
            && (view.is_serving() || view.follows() && is_in_sync())
    }

    fn has_stuck_clients(&self, of_this_partition: bool) -> bool {
        vanished::has_stuck_clients(&self.node.cluster, of_this_partition.then_some(self.key))
    }
}

/// The limit on concurrent long polls to other brokers, which leaves a peer capacity for other
/// requests. Beyond it, short polls are used instead.
const LONG_POLLS_MAX: usize = 128;
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The jobs' view of a node.
pub struct BrokerCluster {
    node: Arc<Node>,
    long_polls: Arc<Semaphore>,
    /// The number of metadata catch-up attempts that have started.
    catch_ups: AtomicU64,
    /// Locked during a catch-up attempt, so that all waiting jobs share the next one.
    caught_up: Mutex<CaughtUp>,
    /// The memory that the process may use, if that is known.
    memory_bytes: Option<usize>,
    budget: Arc<StateBudget>,
    crashes: Arc<CrashDetector>,
}

#[derive(Default)]
struct CaughtUp {
    /// The number of the last finished attempt.
    attempt: u64,
    failed_at: Option<Instant>,
}

/// Timeout for requesting the metadata log's end offset from the controller.
const CONTROLLER_PATIENCE: Duration = Duration::from_secs(1);
/// Timeout for this broker to apply the metadata log up to that end offset.
const APPLY_PATIENCE: Duration = Duration::from_secs(10);
/// After a failed catch-up, jobs use the local metadata for this long without retrying.
const CATCH_UP_BACKOFF: Duration = Duration::from_secs(5);
/// Retry interval for pausing a job that may have crashed the broker.
const PAUSE_RETRY: Duration = Duration::from_millis(200);

impl BrokerCluster {
    pub fn new(node: Arc<Node>) -> BrokerCluster {
        BrokerCluster {
            node,
            long_polls: Arc::new(Semaphore::new(LONG_POLLS_MAX)),
            catch_ups: AtomicU64::new(0),
            caught_up: Mutex::default(),
            memory_bytes: None,
            budget: Arc::default(),
            crashes: Arc::default(),
        }
    }

    /// Sets the process's memory limit and the crash detector, for the instance that runs jobs.
    pub fn with_safeguards(
        self,
        memory_bytes: Option<usize>,
        crashes: Arc<CrashDetector>,
    ) -> BrokerCluster {
        BrokerCluster {
            memory_bytes,
            crashes,
            ..self
        }
    }

    /// Pauses, cluster-wide, the jobs that may have crashed this broker. Until that is committed to
    /// the metadata, they are paused only locally.
    pub async fn pause_suspects(self: Arc<Self>) {
        for job in self.crashes.suspects() {
            let Some(reason) = self.crashes.suspicion(&job, self.node.id()) else {
                continue;
            };
            logging::warn!(topic = job, reason, "pausing a job");
            while let Some(topic) = self.topic(&job).filter(|_| !self.is_paused_by_config(&job)) {
                let (topic_id, reason) = (topic.topic_id, reason.clone());
                if let Err(refusal) = self
                    .node
                    .command(Command::PauseJob { topic_id, reason })
                    .await
                {
                    logging::debug!(topic = job, %refusal, "the job is paused only on this broker");
                }
                tokio::time::sleep(PAUSE_RETRY).await;
            }
            self.crashes.forget(&job);
        }
    }

    /// The value of a config that a topic overrides.
    fn override_of(&self, topic: &str, name: &str) -> Option<String> {
        let controller = &self.node.controller;
        controller.read(|image| image.topic(topic)?.configs.get(name).cloned())
    }

    fn is_paused_by_config(&self, topic: &str) -> bool {
        let paused = self.override_of(topic, AGGREGATION_PAUSED);
        paused.is_some_and(|paused| paused.trim().eq_ignore_ascii_case("true"))
    }

    fn topic_config(&self, topic: &str) -> Option<TopicConfig> {
        let node = &self.node;
        node.controller.read(|image| {
            let layers = BrokerLayers::new(image, node.id(), &node.config.settings);
            Some(TopicConfig::resolve_valid(&image.topic(topic)?.configs, &layers).0)
        })
    }

    /// The current value of a dynamic setting, or `at_start` if it has not been changed.
    fn dynamic_setting(&self, name: &str, at_start: i64) -> i64 {
        let node = &self.node;
        let changed = node
            .controller
            .read(|image| dynamic_long(image, node.id(), name));
        changed.unwrap_or(at_start)
    }

    fn is_only_broker(&self) -> bool {
        let brokers = self.node.controller.read(|image| image.brokers().count());
        self.node.config.voters().len() == 1 && brokers <= 1
    }

    /// Waits until the local metadata has caught up with the controller. Returns false if the
    /// controller does not respond, or on a timeout.
    async fn await_metadata(&self) -> bool {
        let (node, controller) = (&self.node, &self.node.controller);
        let mut end_offset = controller.log().view().high_watermark();
        let mut is_answered = true;
        let leader = controller.leader();
        if leader >= 0 && leader != node.id() {
            let asking = node
                .cluster
                .ask(leader, &ClusterRequest::CatchUp, CONTROLLER_PATIENCE);
            match asking.await.ok().and_then(ClusterAnswer::decode) {
                Some(answer) => end_offset = end_offset.max(answer.metadata_offset),
                None => is_answered = false,
            }
        }
        let applying = tokio::time::timeout(APPLY_PATIENCE, controller.wait_applied(end_offset));
        applying.await.is_ok() && is_answered
    }

    fn place(&self, key: PartitionKey) -> BrokerPartition {
        BrokerPartition {
            node: Arc::clone(&self.node),
            key,
            long_polls: Arc::clone(&self.long_polls),
        }
    }
}

fn partitions(topic: &Topic) -> i32 {
    i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)
}

fn derived(image: &Image, topic: &Topic) -> Option<DerivedTopic> {
    let declaration = topic.configs.job()?;
    let replicas = topic.replication_factor();
    Some(DerivedTopic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: partitions(topic),
        replication_factor: i16::try_from(replicas).unwrap_or(i16::MAX),
        declaration: declaration.clone(),
        producer_id: topic.aggregation_producer_id,
        versions: image
            .versions_of(topic.topic_id)
            .cloned()
            .unwrap_or_else(|| Arc::new(Versions::first(declaration.clone(), partitions(topic)))),
    })
}

impl JobCluster for BrokerCluster {
    fn has_controller(&self) -> bool {
        self.node.controller.leader() >= 0
    }

    fn supports(&self, feature: Feature) -> bool {
        self.node.controller.read(|image| image.supports(feature))
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.node.controller.changes()
    }

    fn derived_topics(&self) -> Vec<DerivedTopic> {
        self.node.controller.read(|image| {
            image
                .topics()
                .filter_map(|topic| derived(image, topic))
                .collect()
        })
    }

    fn derived_topic(&self, name: &str) -> Option<DerivedTopic> {
        let controller = &self.node.controller;
        controller.read(|image| image.topic(name).and_then(|topic| derived(image, topic)))
    }

    fn topics_with_prefix(&self, prefix: &str) -> Vec<(String, Uuid)> {
        self.node.controller.read(|image| {
            image
                .topics_from(prefix)
                .take_while(|topic| topic.name.starts_with(prefix))
                .map(|topic| (topic.name.clone(), topic.topic_id))
                .collect()
        })
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.node.controller.read(|image| {
            image.topic(name).map(|topic| TopicInfo {
                topic_id: topic.topic_id,
                partitions: partitions(topic),
            })
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // A single broker is always up to date: clients get their metadata from its image.
            if self.is_only_broker() {
                return;
            }
            let begun_before = self.catch_ups.load(Ordering::SeqCst);
            let mut last = self.caught_up.lock().await;
            let backs_off = last
                .failed_at
                .is_some_and(|at| at.elapsed() < CATCH_UP_BACKOFF);
            if last.attempt > begun_before || backs_off {
                return;
            }
            let attempt = self.catch_ups.fetch_add(1, Ordering::SeqCst) + 1;
            let has_failed = !self.await_metadata().await;
            if has_failed {
                logging::debug!("jobs go on with metadata that may be out of date");
            }
            *last = CaughtUp {
                attempt,
                failed_at: has_failed.then(Instant::now),
            };
        })
    }

    fn has_append_times(&self, topic: &str) -> bool {
        let node = &self.node;
        let found = node
            .controller
            .read(|image| has_append_times(image, &node.config, topic));
        found == Some(true)
    }

    fn mirror_link(&self, topic: &str) -> Option<String> {
        self.node
            .topics
            .by_name(topic)?
            .config()
            .mirror_link
            .clone()
    }

    fn has_one_broker(&self) -> bool {
        self.node.controller.read(|image| image.broker_ids().len()) == 1
    }

    fn log(&self, topic_id: Uuid, partition: i32) -> Option<Arc<dyn JobLog>> {
        if self.is_only_broker() {
            // Use the local replica directly, since no other broker can be the leader.
            let handle = self.node.topics.by_id(topic_id)?.partition(partition)?;
            return Some(Arc::new(handle));
        }
        self.node.topics.by_id(topic_id)?;
        Some(Arc::new(ClusterLog::new(self.reader(topic_id, partition))))
    }

    fn reader(&self, topic_id: Uuid, partition: i32) -> PartitionReader {
        PartitionReader::with_liveness(self.place(PartitionKey {
            topic_id,
            index: partition,
        }))
    }

    fn cores(&self) -> Option<i32> {
        self.node.controller.read(|image| image.cores())
    }

    fn is_compacted(&self, topic: &str) -> bool {
        self.topic_config(topic)
            .is_some_and(|config| config.cleanup_policy.compact)
    }

    fn tombstone_retention_ms(&self, topic: &str) -> Option<i64> {
        let config = self.topic_config(topic)?;
        (config.cleanup_policy.compact).then_some(config.delete_retention_ms)
    }

    fn transaction_timeout_ms_max(&self) -> i64 {
        i64::from(self.node.config.transaction_max_timeout_ms)
    }

    fn mirror_start(&self, topic_id: Uuid, partition: i32) -> Option<i64> {
        self.node.controller.read(|image| {
            let offsets = &image.mirror(topic_id)?.start_offsets;
            Some(
                offsets
                    .get(usize::try_from(partition).ok()?)
                    .copied()
                    .unwrap_or(0),
            )
        })
    }

    fn was_restored(&self) -> bool {
        self.node
            .controller
            .read(|image| image.store_claim().began_with_restore())
    }

    fn mirror_gaps(&self, topic_id: Uuid, partition: i32) -> Vec<Range<i64>> {
        let controller = &self.node.controller;
        controller.read(|image| image.mirror_gaps(topic_id, partition).collect())
    }

    fn job_gaps(&self, topic_id: Uuid) -> Arc<JobGaps> {
        self.node.controller.read(|image| image.job_gaps(topic_id))
    }

    fn change_gaps(
        &self,
        topic_id: Uuid,
        change: JobGapChange,
    ) -> BoxFuture<'static, Result<(), String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let done = node.command(Command::JobGaps { topic_id, change }).await;
            done.map(drop).map_err(|refusal| refusal.message)
        })
    }

    fn result_bytes_max(&self, topic: &str) -> Option<usize> {
        let config = self.topic_config(topic)?;
        config.max_message_bytes.try_into().ok()
    }

    fn compression(&self, topic: &str) -> (Compression, Option<i32>) {
        let config = self.node.topics.by_name(topic).map(|it| it.config());
        let (codec, level) = config.map(|it| compression_of(&it)).unwrap_or_default();
        (codec.unwrap_or(Compression::None), level)
    }

    fn is_paused(&self, topic: &str) -> bool {
        self.is_paused_by_config(topic) || self.pause_reason(topic).is_some()
    }

    fn pause_reason(&self, topic: &str) -> Option<String> {
        let broker = self.node.id();
        if self.refuses_work() {
            return Some(format!(
                "broker {broker} was started with {ALL_AGGREGATIONS_PAUSED}=true; restart it without \
                 that setting"
            ));
        }
        if self.is_paused_by_config(topic) {
            let reason = self.override_of(topic, AGGREGATION_PAUSED_REASON);
            let reason = reason.filter(|reason| !reason.is_empty())?;
            return Some(format!(
                "{reason}; to resume it: `streamgauge job resume {topic}`"
            ));
        }
        let reason = self.crashes.suspicion(topic, broker)?;
        Some(format!(
            "{reason}; to resume, stop that broker cleanly and start it again"
        ))
    }

    fn refuses_work(&self) -> bool {
        self.node.config.all_aggregations_paused
    }

    fn check_owner(&self, topic_id: Uuid, plan: &Plan) -> Result<(), String> {
        let node = &self.node;
        let owner = node.controller.read(|image| image.owner_of(topic_id));
        let written = [&plan.topic]
            .into_iter()
            .chain(&plan.late_topic)
            .chain(&plan.dead_letter_topic);
        let written: Vec<&str> = written.map(String::as_str).collect();
        let checked = node.check_job(
            &node.rights(&node.policy(), &owner, "job"),
            &plan.source_topics(),
            &written,
        );
        checked.map_err(|lack| format!("its owner {lack}; grant that with streamgauge acl add, or let another user change the declaration"))
    }

    fn may_read(&self, topic_id: Uuid, source: &str) -> bool {
        let node = &self.node;
        let owner = node.controller.read(|image| image.owner_of(topic_id));
        node.job_may_read(&node.rights(&node.policy(), &owner, "job"), source)
    }

    fn runs_here(&self, internal_topic: &str) -> bool {
        let node = &self.node;
        match self.topic(internal_topic) {
            Some(internal) => node
                .leadership(internal.topic_id, 0)
                .is_some_and(|known| known.leader == node.id()),
            // The topic does not exist yet, so the active controller runs the job and creates it.
            None => node.controller.is_active(),
        }
    }

    fn worker(&self, topic_id: Uuid, partition: i32) -> Option<i32> {
        self.node
            .leadership(topic_id, partition)
            .map(|known| known.leader)
    }

    fn ask(
        &self,
        broker: i32,
        request: Bytes,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let (node, request) = (Arc::clone(&self.node), ClusterRequest::JobWork(request));
        Box::pin(async move {
            node.cluster
                .ask(broker, &request, time_max)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn hold_request(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.long_polls).try_acquire_owned().ok()
    }

    fn step(
        &self,
        topic_id: Uuid,
        version: &Version,
        step: Step,
    ) -> BoxFuture<'static, Result<(), String>> {
        let node = Arc::clone(&self.node);
        let command = Command::JobStep {
            topic_id,
            version: version.number,
            epoch: version.epoch,
            step,
        };
        Box::pin(async move {
            node.command(command)
                .await
                .map(drop)
                .map_err(|refusal| refusal.message)
        })
    }

    fn state_bytes_max(&self) -> usize {
        let at_start = self.node.config.aggregation_state_bytes_max;
        let bytes = self.dynamic_setting(AGGREGATION_STATE_BYTES_MAX, at_start);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    fn is_low_on_space(&self) -> bool {
        let space = self.node.cluster.space.get();
        space.is_some_and(|space| space.is_low())
    }

    fn memory_bytes_max(&self) -> usize {
        let at_start = self.node.config.aggregation_memory_bytes_max;
        let bytes = self.dynamic_setting(AGGREGATION_MEMORY_BYTES_MAX, at_start);
        // Default to a quarter of the memory: state sizes are estimates, the budget has a reserve,
        // and the rest of the broker needs memory too.
        let by_default = self.memory_bytes.map_or(usize::MAX, |bytes| bytes / 4);
        usize::try_from(bytes).unwrap_or(by_default)
    }

    fn disk_bytes_max(&self) -> usize {
        let node = &self.node;
        let at_start = node.config.aggregation_disk_bytes_max();
        let at_start = at_start.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        let bytes = self.dynamic_setting(AGGREGATION_DISK_BYTES_MAX, at_start);
        usize::try_from(bytes).unwrap_or_else(|_| {
            // Default to half of the disk, leaving the rest for topics.
            let bytes = node.cluster.space.get().map(|it| it.disk_bytes() / 2);
            bytes.map_or(usize::MAX, |it| usize::try_from(it).unwrap_or(usize::MAX))
        })
    }

    fn disk_room_bytes(&self) -> u64 {
        let space = self.node.cluster.space.get();
        space.map_or(u64::MAX, |space| space.room_bytes())
    }

    fn state_budget(&self) -> Arc<StateBudget> {
        Arc::clone(&self.budget)
    }

    fn crash_detector(&self) -> Arc<CrashDetector> {
        Arc::clone(&self.crashes)
    }

    fn create_topic(&self, new: NewJobTopic) -> BoxFuture<'static, Result<(), String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let new = NewTopic {
                name: new.name,
                partitions: new.partitions,
                replication_factor: new.replication_factor,
                assignments: Vec::new(),
                configs: new.configs,
                internal: new.internal,
            };
            match node.command(Command::CreateTopic(new)).await {
                Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists => {
                    Err(refusal.message)
                }
                _ => Ok(()),
            }
        })
    }

    fn delete_topic(&self, topic_id: Uuid) -> BoxFuture<'static, Result<(), String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let done = node.command(Command::DeleteTopic { topic_id }).await;
            done.map(|_| ()).map_err(|refusal| refusal.message)
        })
    }

    fn assign_producer_ids(
        &self,
        topic_id: Uuid,
        count: i64,
    ) -> BoxFuture<'static, Result<i64, String>> {
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let command = Command::AssignAggregationProducers { topic_id, count };
            match node.command(command).await {
                Ok(Some(first)) => Ok(first),
                Ok(None) => Err("the controller gave no producer ids".to_owned()),
                Err(refusal) => Err(refusal.message),
            }
        })
    }
}
