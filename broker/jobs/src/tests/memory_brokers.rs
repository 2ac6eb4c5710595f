//! Three brokers over the topics of a cluster in memory. Each sees a partition through a replica of
//! its own that lags, or without a replica. It asks the leader over a network that loses requests
//! and answers, and delivers some requests late. Leaders change. For a while, a deposed leader
//! behaves as if it still led: it takes appends that nobody else hears of, and answers what it
//! knew.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_catalog::version::{Step, Version};
use streamgauge_cluster::controller::job_gaps::{JobGapChange, JobGaps};
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
use streamgauge_replica::shard::event::TimeBound;
use streamgauge_replica::shard::view::PartitionKey;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use uuid::Uuid;

use crate::partitions::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
use crate::partitions::cluster_log::{ClusterLog, PartitionPlace};
use crate::partitions::log::{Chunk, JobLog, LogError, LogParts};
use crate::partitions::partition_request::{self, Operation};
use crate::partitions::reader::{Liveness, PartitionReader};
use crate::safeguards::budget::StateBudget;
use crate::status::StatusRegistry;
use crate::test_util::Random;
use crate::test_util::memory::{MemoryCluster, MemoryLog};

pub const BROKERS: i32 = 3;
/// Out of a hundred requests, how many are lost, how many get no answer, and how many arrive late.
const LOST: u64 = 2;
const UNANSWERED: u64 = 2;
const LATE: u64 = 2;
const LAG: Duration = Duration::from_millis(15);

/// The state that all brokers share.
pub struct MemoryBrokers {
    pub cluster: Arc<MemoryCluster>,
    /// The number of replicas of each partition.
    replicas: i32,
    state: Mutex<State>,
}

struct State {
    random: Random,
    is_faulty: bool,
    /// A task that follows a leader's positions panics at its next request.
    followers_panic: bool,
    controller: i32,
    jobs: BTreeMap<i32, Arc<StatusRegistry>>,
    leaders: BTreeMap<(Uuid, i32), Leadership>,
    /// The offset up to which each replica knows its partition to be committed.
    known_ends: HashMap<(i32, Uuid, i32), i64>,
}

#[derive(Clone)]
struct Leadership {
    leader: i32,
    epoch: i32,
    /// Nobody leads before this time.
    since: Instant,
    deposed: Option<Arc<Deposed>>,
}

/// A former leader that does not know yet that it was deposed.
struct Deposed {
    broker: i32,
    until: Instant,
    end: i64,
    tips: HashMap<i64, i32>,
}

impl MemoryBrokers {
    pub fn new(cluster: Arc<MemoryCluster>, replicas: i32, seed: u64) -> Arc<MemoryBrokers> {
        Arc::new(MemoryBrokers {
            cluster,
            replicas,
            state: Mutex::new(State {
                random: Random(seed),
                is_faulty: true,
                followers_panic: false,
                controller: 1,
                jobs: BTreeMap::new(),
                leaders: BTreeMap::new(),
                known_ends: HashMap::new(),
            }),
        })
    }

    pub fn broker(self: &Arc<Self>, id: i32) -> Arc<MemoryBroker> {
        Arc::new(MemoryBroker {
            id,
            held: Arc::new(Semaphore::new(3)),
            brokers: Arc::clone(self),
        })
    }

    /// Lets other brokers reach the jobs of this one.
    pub fn connect(&self, id: i32, jobs: &Arc<StatusRegistry>) {
        self.lock().jobs.insert(id, Arc::clone(jobs));
    }

    /// Stops all faults: from now on nothing is lost.
    pub fn heal(&self) {
        self.lock().is_faulty = false;
    }

    /// Lets requests get lost again, or not. Returns the setting before.
    pub fn set_faulty(&self, is_faulty: bool) -> bool {
        std::mem::replace(&mut self.lock().is_faulty, is_faulty)
    }

    /// From now on, or no longer, tasks that follow the positions of a leader panic.
    pub fn let_followers_panic(&self, panic: bool) {
        self.lock().followers_panic = panic;
    }

    /// Makes a random replica the leader of a random partition. It may be the one that led before.
    pub fn change_a_leader(&self) {
        let all = self.cluster.all();
        let mut state = self.lock();
        let (topic_id, partition, log) = &all[state.random.below(all.len() as u64) as usize];
        let before = state.leadership(*topic_id, *partition);
        let rank = state.random.below(self.replicas.unsigned_abs().into()) as i32;
        let kept = state.random.below(4) as usize;
        let unaware = Duration::from_millis(state.random.below(1500));
        let leaderless = Duration::from_millis(state.random.below(400));
        let leadership = Leadership {
            leader: replica_of(*partition, rank),
            epoch: before.epoch + 1,
            since: Instant::now() + leaderless,
            deposed: Some(Arc::new(Deposed {
                broker: before.leader,
                until: Instant::now() + unaware,
                end: log.stable_offset(),
                tips: log.committed_tips(),
            })),
        };
        state.leaders.insert((*topic_id, *partition), leadership);
        drop(state);
        log.change_leader(kept);
    }

    pub fn change_controller(&self) {
        let mut state = self.lock();
        state.controller = 1 + state.random.below(BROKERS.unsigned_abs().into()) as i32;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replica(self: &Arc<Self>, broker: i32, key: PartitionKey) -> Option<Replica> {
        let has_one = (0..self.replicas).any(|rank| replica_of(key.index, rank) == broker);
        has_one.then_some(())?;
        Some(Replica {
            brokers: Arc::clone(self),
            broker,
            key,
            log: self.cluster.find(key.topic_id, key.index)?,
        })
    }

    fn leadership(&self, key: PartitionKey) -> Leadership {
        self.lock().leadership(key.topic_id, key.index)
    }

    /// The partition's leader, as far as this broker knows.
    fn known_leader(&self, broker: i32, key: PartitionKey) -> Option<i32> {
        self.cluster.find(key.topic_id, key.index)?;
        let now = self.leadership(key);
        if now.deposed_is(broker).is_some() {
            return Some(broker);
        }
        (now.since <= Instant::now()).then_some(now.leader)
    }
}

/// The broker with a partition's replica of this rank. The replica of rank 0 leads at first.
fn replica_of(partition: i32, rank: i32) -> i32 {
    (partition + rank) % BROKERS + 1
}

impl State {
    fn leadership(&mut self, topic_id: Uuid, partition: i32) -> Leadership {
        let first = Leadership {
            leader: replica_of(partition, 0),
            epoch: 1,
            since: Instant::now(),
            deposed: None,
        };
        let known = self.leaders.entry((topic_id, partition));
        known.or_insert(first).clone()
    }
}

impl Leadership {
    /// The state that this broker had as the leader, if it was deposed and does not know it yet.
    fn deposed_is(&self, broker: i32) -> Option<&Deposed> {
        let deposed = self.deposed.as_deref()?;
        (deposed.broker == broker && Instant::now() < deposed.until).then_some(deposed)
    }

    fn leads(&self, broker: i32) -> bool {
        self.leader == broker && self.since <= Instant::now() && self.deposed_is(broker).is_none()
    }
}

/// A partition's replica on a broker.
#[derive(Clone)]
struct Replica {
    brokers: Arc<MemoryBrokers>,
    broker: i32,
    key: PartitionKey,
    log: MemoryLog,
}

impl Replica {
    fn leadership(&self) -> Leadership {
        self.brokers.leadership(self.key)
    }

    fn leads(&self) -> bool {
        self.leadership().leads(self.broker)
    }
}

impl JobLog for Replica {
    fn append(&self, batch: Bytes) -> BoxFuture<'static, Result<i64, LogError>> {
        if self.leads() {
            return self.log.append(batch);
        }
        let until = self.leadership();
        let until = until.deposed_is(self.broker).map(|deposed| deposed.until);
        Box::pin(async move {
            if let Some(until) = until {
                tokio::time::sleep_until(until).await;
            }
            Err(LogError::NotLeader)
        })
    }

    fn read(&self, offset: i64, bytes_max: usize) -> BoxFuture<'static, Result<Chunk, LogError>> {
        let stable_offset = self.stable_offset();
        let read = self.log.read(offset, bytes_max);
        Box::pin(async move {
            let mut chunk = read.await?;
            // Drop the batches that the follower does not know to be committed. What it knows ends
            // with a whole batch.
            let parse = |batch: &Bytes| streamgauge_protocol::batch::BatchHeader::parse(batch);
            while let Some(header) = chunk.slices.last().map(|last| parse(last).unwrap())
                && header.next_offset() > stable_offset
            {
                chunk.slices.pop();
                chunk.next_offset = header.base_offset.min(stable_offset);
            }
            chunk.stable_offset = stable_offset;
            Ok(chunk)
        })
    }

    fn parts(&self) -> Option<Arc<dyn LogParts>> {
        self.log.parts()
    }

    fn offset_at(&self, time_ms: i64) -> BoxFuture<'static, Result<i64, LogError>> {
        self.log.offset_at(time_ms)
    }

    fn stable_offset(&self) -> i64 {
        let end = self.log.stable_offset();
        let leadership = self.leadership();
        if leadership.leads(self.broker) {
            return end;
        }
        if let Some(deposed) = leadership.deposed_is(self.broker) {
            return deposed.end;
        }
        let mut state = self.brokers.lock();
        let hears = !state.is_faulty || state.random.below(2) == 0;
        let key = (self.broker, self.key.topic_id, self.key.index);
        let known = state.known_ends.entry(key).or_default();
        if hears {
            *known = end;
        }
        *known
    }

    fn high_watermark(&self) -> i64 {
        self.stable_offset()
    }

    fn start_offset(&self) -> i64 {
        self.log.start_offset().min(self.stable_offset())
    }

    fn leader_epoch(&self) -> i32 {
        let leadership = self.leadership();
        match leadership.deposed_is(self.broker) {
            Some(_) => leadership.epoch - 1,
            None => leadership.epoch,
        }
    }

    fn is_serving(&self) -> bool {
        let leadership = self.leadership();
        self.log.is_serving()
            && (leadership.leads(self.broker) || leadership.deposed_is(self.broker).is_some())
    }

    fn time_bound(&self, wanted_ms: i64) -> BoxFuture<'static, Result<TimeBound, LogError>> {
        match self.leads() {
            true => self.log.time_bound(wanted_ms),
            false => Box::pin(std::future::ready(Err(LogError::NotLeader))),
        }
    }

    fn derived_time(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<DerivedTime, LogError>> {
        self.log.derived_time(derived_partition, wanted_ms)
    }

    fn derived_times(&self) -> Option<Arc<DerivedTimes>> {
        self.log.derived_times()
    }

    fn wake(&self, waiter: &Arc<Notify>) {
        self.log.wake(waiter);
        if !self.leads() {
            let waiter = Arc::downgrade(waiter);
            tokio::spawn(async move {
                tokio::time::sleep(LAG).await;
                if let Some(waiter) = waiter.upgrade() {
                    waiter.notify_one();
                }
            });
        }
    }

    fn delete_records(&self, before_offset: i64) -> BoxFuture<'static, Result<(), LogError>> {
        match self.leads() {
            true => self.log.delete_records(before_offset),
            false => Box::pin(std::future::ready(Err(LogError::NotLeader))),
        }
    }

    fn last_sequence(&self, producer_id: i64) -> BoxFuture<'static, Result<Option<i32>, LogError>> {
        let leadership = self.leadership();
        if let Some(deposed) = leadership.deposed_is(self.broker) {
            let last = deposed.tips.get(&producer_id).copied();
            return Box::pin(std::future::ready(Ok(last)));
        }
        match leadership.leads(self.broker) {
            true => self.log.last_sequence(producer_id),
            false => Box::pin(std::future::ready(Err(LogError::NotLeader))),
        }
    }
}

struct MemoryPlace {
    brokers: Arc<MemoryBrokers>,
    broker: i32,
    key: PartitionKey,
}

impl Liveness for MemoryPlace {
    /// A broker hears of a later leader epoch from the other brokers, before its replica does.
    fn is_current(&self) -> bool {
        let leadership = self.brokers.leadership(self.key);
        leadership.deposed_is(self.broker).is_none()
    }
}

impl PartitionPlace for MemoryPlace {
    fn replica(&self) -> Option<Arc<dyn JobLog>> {
        let replica = self.brokers.replica(self.broker, self.key)?;
        Some(Arc::new(replica))
    }

    fn leader(&self) -> Option<i32> {
        let leader = self.brokers.known_leader(self.broker, self.key)?;
        (leader != self.broker).then_some(leader)
    }

    fn ask(
        &self,
        leader: i32,
        operation: &Operation,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LogError>> {
        // Other requests about positions come from somebody who knows none.
        if let Operation::Positions { high_watermark, .. } = operation
            && *high_watermark >= 0
        {
            assert!(!self.brokers.lock().followers_panic, "as the test wants");
        }
        let brokers = Arc::clone(&self.brokers);
        let request = partition_request::encode(self.key, operation);
        let serve = async move {
            let replica =
                |key| -> Option<Arc<dyn JobLog>> { Some(Arc::new(brokers.replica(leader, key)?)) };
            partition_request::serve_from(replica, request).await
        };
        self.brokers.send(serve, time_max)
    }
}

impl MemoryBrokers {
    /// Carries a request and its answer over the network.
    fn send(
        &self,
        serve: impl Future<Output = Bytes> + Send + 'static,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LogError>> {
        let (fate, delay) = {
            let mut state = self.lock();
            let fate = match state.is_faulty {
                true => state.random.below(100),
                false => 100,
            };
            let delay = match fate {
                0..LATE => state.random.below(4000),
                _ => state.random.below(4),
            };
            (fate, Duration::from_millis(delay))
        };
        let lost = || Err(LogError::Failed("no answer".to_owned()));
        Box::pin(async move {
            if fate < LATE {
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    serve.await;
                });
                return lost();
            }
            tokio::time::sleep(delay).await;
            if fate < LATE + LOST {
                return lost();
            }
            let answer = tokio::time::timeout(time_max, serve).await;
            match answer {
                Ok(answer) if fate >= LATE + LOST + UNANSWERED => Ok(answer),
                _ => lost(),
            }
        })
    }
}

/// The jobs' view of one of the brokers.
pub struct MemoryBroker {
    id: i32,
    held: Arc<Semaphore>,
    brokers: Arc<MemoryBrokers>,
}

impl MemoryBroker {
    fn place(&self, topic_id: Uuid, partition: i32) -> MemoryPlace {
        MemoryPlace {
            brokers: Arc::clone(&self.brokers),
            broker: self.id,
            key: PartitionKey {
                topic_id,
                index: partition,
            },
        }
    }

    /// Has the controller carry out a command: sometimes late, and sometimes only after the caller
    /// has given up.
    fn command(
        &self,
        command: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> BoxFuture<'static, Result<(), String>> {
        let (delay, patience) = {
            let mut state = self.brokers.lock();
            let delay = match state.is_faulty && state.random.below(3) == 0 {
                true => state.random.below(2000),
                false => 0,
            };
            (delay, state.random.below(2000))
        };
        Box::pin(async move {
            let done = tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                command.await
            });
            match tokio::time::timeout(Duration::from_millis(patience), done).await {
                Ok(done) => done.map_err(|error| error.to_string())?,
                Err(_) => Err("the controller does not respond".to_owned()),
            }
        })
    }
}

impl JobCluster for MemoryBroker {
    fn replans_jobs(&self) -> bool {
        false
    }

    fn state_budget(&self) -> Arc<StateBudget> {
        self.brokers.cluster.state_budget()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.brokers.cluster.changes()
    }

    fn derived_topics(&self) -> Vec<DerivedTopic> {
        self.brokers.cluster.derived_topics()
    }

    fn topics_with_prefix(&self, prefix: &str) -> Vec<(String, Uuid)> {
        self.brokers.cluster.topics_with_prefix(prefix)
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.brokers.cluster.topic(name)
    }

    fn has_append_times(&self, topic: &str) -> bool {
        self.brokers.cluster.has_append_times(topic)
    }

    fn log(&self, topic_id: Uuid, partition: i32) -> Option<Arc<dyn JobLog>> {
        self.brokers.cluster.find(topic_id, partition)?;
        let place = self.place(topic_id, partition);
        Some(Arc::new(ClusterLog::new(PartitionReader::with_liveness(
            place,
        ))))
    }

    fn reader(&self, topic_id: Uuid, partition: i32) -> PartitionReader {
        PartitionReader::with_liveness(self.place(topic_id, partition))
    }

    fn runs_here(&self, internal_topic: &str) -> bool {
        match self.topic(internal_topic) {
            Some(internal) => {
                let key = PartitionKey {
                    topic_id: internal.topic_id,
                    index: 0,
                };
                self.brokers.known_leader(self.id, key) == Some(self.id)
            }
            None => self.brokers.lock().controller == self.id,
        }
    }

    fn worker(&self, topic_id: Uuid, index: i32) -> Option<i32> {
        self.brokers
            .known_leader(self.id, PartitionKey { topic_id, index })
    }

    fn ask(
        &self,
        broker: i32,
        request: Bytes,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let jobs = self
            .brokers
            .lock()
            .jobs
            .get(&broker)
            .cloned()
            .unwrap_or_default();
        let answer = self
            .brokers
            .send(async move { jobs.inbox.serve(request).await }, time_max);
        Box::pin(async move { answer.await.map_err(|error| error.to_string()) })
    }

    fn hold_request(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.held).try_acquire_owned().ok()
    }

    fn step(
        &self,
        topic_id: Uuid,
        version: &Version,
        step: Step,
    ) -> BoxFuture<'static, Result<(), String>> {
        let (cluster, version) = (Arc::clone(&self.brokers.cluster), version.clone());
        self.command(async move { cluster.step(topic_id, &version, step).await })
    }

    fn tombstone_retention_ms(&self, topic: &str) -> Option<i64> {
        self.brokers.cluster.tombstone_retention_ms(topic)
    }

    fn memory_bytes_max(&self) -> usize {
        self.brokers.cluster.memory_bytes_max()
    }

    fn job_gaps(&self, topic_id: Uuid) -> Arc<JobGaps> {
        self.brokers.cluster.job_gaps(topic_id)
    }

    fn change_gaps(
        &self,
        topic_id: Uuid,
        change: JobGapChange,
    ) -> BoxFuture<'static, Result<(), String>> {
        let cluster = Arc::clone(&self.brokers.cluster);
        self.command(async move { cluster.change_gaps(topic_id, change).await })
    }

    fn is_paused(&self, topic: &str) -> bool {
        self.brokers.cluster.is_paused(topic)
    }

    fn create_topic(&self, new: NewJobTopic) -> BoxFuture<'static, Result<(), String>> {
        let cluster = Arc::clone(&self.brokers.cluster);
        self.command(async move { cluster.create_topic(new).await })
    }

    fn delete_topic(&self, topic_id: Uuid) -> BoxFuture<'static, Result<(), String>> {
        let cluster = Arc::clone(&self.brokers.cluster);
        self.command(async move { cluster.delete_topic(topic_id).await })
    }

    fn assign_producer_ids(
        &self,
        topic_id: Uuid,
        count: i64,
    ) -> BoxFuture<'static, Result<i64, String>> {
        self.brokers.cluster.assign_producer_ids(topic_id, count)
    }
}
