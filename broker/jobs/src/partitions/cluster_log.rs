//! A partition's log, whichever broker leads the partition.
//!
//! Committed records are read from the local replica if there is one, even a follower. Appends and
//! requests go to the leader. Only an up-to-date replica supplies the log's end offset: one that is
//! catching up or cut off from its leader counts as absent. A background task then polls the
//! leader's high watermark, with long polls while there are waiters. While the leader does not
//! respond either, the log is not serving, so that it is not mistaken for an idle one.
//!
//! Appends to a remote leader are queued. One request is in flight at a time, and carries all
//! queued batches, so they arrive in order. After an error it is unknown what was appended, so the
//! caller must check the log.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_replica::shard::derived_times::{DerivedTime, DerivedTimes};
use streamgauge_replica::shard::event::TimeBound;
use streamgauge_replica::shard::mirror::SourceEnd;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::log::{Chunk, JobLog, LogError, LogParts};
use super::partition_request::{self, Operation, Positions};
use super::reader::{PATIENCE, PartitionReader};

/// An append request gets no more batches once it has this many bytes.
const APPEND_BYTES_MAX: usize = 4 << 20;

/// Timeout for an append request to a remote leader.
const APPEND_PATIENCE: Duration = Duration::from_secs(10);

/// The long-poll timeout: how long the leader may wait for its positions to change.
const WAIT_MS: u32 = 1_000;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often to poll the leader's positions while there are no waiters.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The leader's positions count as current for this long.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(3);

type Queued = (Bytes, oneshot::Sender<Result<i64, LogError>>);

/// One broker's access to a partition: its local replica and its leader.
pub trait PartitionPlace: Send + Sync + 'static {
    /// The replica on this broker, if any. It is serving only if it is the leader.
    fn replica(&self) -> Option<Arc<dyn JobLog>>;

    /// The broker that leads the partition, if it is another one.
    fn leader(&self) -> Option<i32>;

    /// Sends an operation to the leader. If no response arrives, it may still have been executed.
    fn ask(
        &self,
        leader: i32,
        operation: &Operation,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LogError>>;
}

struct Shared {
    reader: PartitionReader,
    /// The last known positions, from the leader or from the local replica.
    told: Mutex<Option<Positions>>,
    /// When the leader last reported its positions.
    answered_at: Mutex<Option<Instant>>,
    /// Appends below this offset have been acknowledged.
    appended_end: AtomicI64,
    waiters: Mutex<Vec<Arc<Notify>>>,
    /// Notified when a waiter is registered.
    is_waited_for: Notify,
    /// Notified when a caller finds that neither the local replica nor the leader has current
    /// positions.
    is_unknown: Notify,
}

/// A [`JobLog`] that works wherever the partition's leader is; see the module documentation.
pub struct ClusterLog {
    shared: Arc<Shared>,
    queue: mpsc::UnboundedSender<Queued>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for ClusterLog {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl ClusterLog {
    /// Creates the log and spawns its tasks. Must be called within a tokio runtime.
    pub fn new(reader: PartitionReader) -> Self {
        let shared = Arc::new(Shared {
            reader,
            told: Mutex::default(),
            answered_at: Mutex::default(),
            appended_end: AtomicI64::new(0),
            waiters: Mutex::default(),
            is_waited_for: Notify::new(),
            is_unknown: Notify::new(),
        });
        shared.tell(shared.positions());
        let (queue, queued) = mpsc::unbounded_channel();
        let tasks = [
            tokio::spawn(send_appends(Arc::clone(&shared), queued)),
            tokio::spawn(follow(Arc::clone(&shared))),
        ];
        Self {
            shared,
            queue,
            tasks,
        }
    }
}

impl Shared {
    fn local(&self) -> Option<Arc<dyn JobLog>> {
        self.reader.current_replica()
    }

    fn led_here(&self) -> Option<Arc<dyn JobLog>> {
        self.reader.led_here()
    }

    async fn ask(&self, operation: &Operation, time_max: Duration) -> Result<Bytes, LogError> {
        self.reader.ask(operation, time_max).await
    }

    fn told(&self) -> Option<Positions> {
        *self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell(&self, positions: Option<Positions>) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = *told != positions;
        *told = positions;
        drop(told);
        if is_news {
            self.wake_waiters();
        }
    }

    /// Stores the positions that the leader has just reported, and wakes waiters if needed.
    fn take_answer(&self, positions: Positions) {
        let was_answered = self.is_answered();
        self.tell(Some(positions));
        *(self.answered_at.lock()).unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        if !was_answered {
            self.wake_waiters();
        }
    }

    fn is_answered(&self) -> bool {
        let answered_at = *(self.answered_at.lock()).unwrap_or_else(PoisonError::into_inner);
        answered_at.is_some_and(|at| at.elapsed() < ANSWER_AGE_MAX)
    }

    fn wake_waiters(&self) {
        let waiters =
            std::mem::take(&mut *self.waiters.lock().unwrap_or_else(PoisonError::into_inner));
        for waiter in waiters {
            waiter.notify_one();
        }
    }

    fn has_waiters(&self) -> bool {
        let waiters = self.waiters.lock().unwrap_or_else(PoisonError::into_inner);
        waiters.iter().any(|waiter| Arc::strong_count(waiter) > 1)
    }

    /// A lower bound on the leader's positions: the maximum of its report and the local replica's.
    fn positions(&self) -> Option<Positions> {
        let own = self.reader.replica().map(|it| Positions::of(&*it));
        own.into_iter()
            .chain(self.told())
            .reduce(|own, told| Positions {
                start_offset: own.start_offset.max(told.start_offset),
                high_watermark: own.high_watermark.max(told.high_watermark),
                stable_offset: own.stable_offset.max(told.stable_offset),
                leader_epoch: own.leader_epoch.max(told.leader_epoch),
            })
    }

    fn note_appended(&self, end: i64) {
        self.appended_end.fetch_max(end, Ordering::AcqRel);
    }

    async fn catch_up(&self) -> Result<(), LogError> {
        let goal = self.reader.positions().await?;
        // Record the leader's positions, since even an in-sync follower can lag by up to 30 s.
        self.tell(Some(goal));
        let changed = Arc::new(Notify::new());
        loop {
            let Some(replica) = self.local() else {
                self.take_answer(goal);
                return Ok(());
            };
            replica.wake(&changed);
            if replica.stable_offset() >= goal.stable_offset {
                return Ok(());
            }
            if !self.reader.has_leader_elsewhere() && !replica.is_serving() {
                return Err(LogError::NotLeader);
            }
            // Poll as well, since a replica that starts over sends no notification.
            drop(tokio::time::timeout(RETRY_DELAY, changed.notified()).await);
        }
    }
}

async fn send_appends(shared: Arc<Shared>, mut queued: mpsc::UnboundedReceiver<Queued>) {
    while let Some(first) = queued.recv().await {
        let mut bytes = first.0.len();
        let mut taken = vec![first];
        while bytes < APPEND_BYTES_MAX
            && let Ok(next) = queued.try_recv()
        {
            bytes += next.0.len();
            taken.push(next);
        }
        let batches: Vec<Bytes> = taken.iter().map(|(batch, _)| batch.clone()).collect();
        let count = batches.len();
        let operation = Operation::Append(batches);
        let answer = shared.ask(&operation, APPEND_PATIENCE).await;
        let appended = answer.and_then(|answer| partition_request::appended(answer, count));
        match appended {
            Ok(offsets) => {
                for ((_, reply), offset) in taken.into_iter().zip(offsets) {
                    shared.note_appended(offset + 1);
                    drop(reply.send(Ok(offset)));
                }
            }
            Err(error) => {
                // Appends queued in the meantime fail too: they would follow batches that may be
                // missing.
                while let Ok(next) = queued.try_recv() {
                    taken.push(next);
                }
                for (_, reply) in taken {
                    drop(reply.send(Err(error.clone())));
                }
            }
        }
    }
}

/// Polls the leader's positions while there is no up-to-date local replica.
async fn follow(shared: Arc<Shared>) {
    loop {
        if shared.local().is_some() {
            // Remember the positions, in case the replica is moved to another broker.
            shared.tell(shared.positions());
            drop(tokio::time::timeout(LOOK_INTERVAL, shared.is_unknown.notified()).await);
            continue;
        }
        let known = shared.told();
        let may_wait = shared.has_waiters() && shared.is_answered();
        let wait_ms = if may_wait { WAIT_MS } else { 0 };
        let request = Operation::Positions {
            high_watermark: known.map_or(-1, |known| known.high_watermark),
            leader_epoch: known.map_or(-1, |known| known.leader_epoch),
            wait_ms,
        };
        let answer = shared.ask(&request, PATIENCE).await;
        match answer.and_then(partition_request::positions) {
            Ok(positions) => shared.take_answer(positions),
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
        if !shared.has_waiters() {
            let waited_for = shared.is_waited_for.notified();
            drop(tokio::time::timeout(LOOK_INTERVAL, waited_for).await);
        }
    }
}

impl JobLog for ClusterLog {
    fn append(&self, batch: Bytes) -> BoxFuture<'static, Result<i64, LogError>> {
        let shared = Arc::clone(&self.shared);
        if let Some(here) = shared.led_here() {
            let pending = here.append(batch);
            return Box::pin(async move {
                let offset = pending.await?;
                shared.note_appended(offset + 1);
                Ok(offset)
            });
        }
        let (reply, answer) = oneshot::channel();
        drop(self.queue.send((batch, reply)));
        Box::pin(async move { answer.await.unwrap_or(Err(LogError::NotLeader)) })
    }

    fn read(&self, offset: i64, bytes_max: usize) -> BoxFuture<'static, Result<Chunk, LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let reader = &shared.reader;
            reader.read_with(reader.replica(), offset, bytes_max).await
        })
    }

    fn parts(&self) -> Option<Arc<dyn LogParts>> {
        self.shared.local()?.parts()
    }

    fn catch_up(&self) -> BoxFuture<'static, Result<(), LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            tokio::time::timeout(PATIENCE, shared.catch_up())
                .await
                .unwrap_or_else(|_| {
                    let reason = "the replica here does not catch up with its leader";
                    Err(LogError::Failed(reason.to_owned()))
                })
        })
    }

    fn offset_at(&self, time_ms: i64) -> BoxFuture<'static, Result<i64, LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.reader.offset_at(time_ms).await })
    }

    fn stable_offset(&self) -> i64 {
        let positions = self.shared.positions();
        positions.map_or(0, |positions| positions.stable_offset)
    }

    fn appended_end(&self) -> i64 {
        let appended = self.shared.appended_end.load(Ordering::Acquire);
        appended.max(self.stable_offset())
    }

    fn high_watermark(&self) -> i64 {
        let positions = self.shared.positions();
        positions.map_or(0, |positions| positions.high_watermark)
    }

    fn start_offset(&self) -> i64 {
        let positions = self.shared.positions();
        positions.map_or(0, |positions| positions.start_offset)
    }

    fn leader_epoch(&self) -> i32 {
        let positions = self.shared.positions();
        positions.map_or(-1, |positions| positions.leader_epoch)
    }

    fn is_serving(&self) -> bool {
        let shared = &self.shared;
        let Some(replica) = shared.local() else {
            let is_answered = shared.is_answered();
            if !is_answered {
                shared.is_unknown.notify_one();
            }
            return is_answered && shared.reader.has_leader_elsewhere();
        };
        replica.is_serving() || shared.reader.has_leader_elsewhere()
    }

    fn time_bound(&self, wanted_ms: i64) -> BoxFuture<'static, Result<TimeBound, LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            if let Some(here) = shared.led_here() {
                return here.time_bound(wanted_ms).await;
            }
            let operation = Operation::TimeBound { wanted_ms };
            partition_request::time_bound(shared.ask(&operation, PATIENCE).await?)
        })
    }

    fn derived_time(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<DerivedTime, LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let reader = &shared.reader;
            reader.derived_time(derived_partition, wanted_ms).await
        })
    }

    fn derived_progress(
        &self,
        derived_partition: i32,
        wanted_ms: i64,
    ) -> BoxFuture<'static, Result<(DerivedTime, Bytes), LogError>> {
        if let Some(here) = self.shared.led_here() {
            return here.derived_progress(derived_partition, wanted_ms);
        }
        let (shared, operation) = (
            Arc::clone(&self.shared),
            Operation::DerivedTime {
                derived_partition,
                wanted_ms,
            },
        );
        Box::pin(async move {
            partition_request::derived_progress(shared.ask(&operation, PATIENCE).await?)
        })
    }

    fn derived_times(&self) -> Option<Arc<DerivedTimes>> {
        self.shared.led_here()?.derived_times()
    }

    fn source_end(&self) -> BoxFuture<'static, Option<SourceEnd>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.reader.source_end().await })
    }

    fn source_ends(&self) -> BoxFuture<'static, Option<(SourceEnd, i64)>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.reader.source_ends().await })
    }

    fn check(&self) -> Result<(), LogError> {
        // The tasks run as long as the log exists, unless they panic.
        match self.tasks.iter().any(JoinHandle::is_finished) {
            true => Err(LogError::Failed(
                "a task that follows a partition has panicked".to_owned(),
            )),
            false => Ok(()),
        }
    }

    fn wake(&self, waiter: &Arc<Notify>) {
        if let Some(replica) = self.shared.reader.replica() {
            replica.wake(waiter);
        }
        let mut waiters = self
            .shared
            .waiters
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if !waiters.iter().any(|other| Arc::ptr_eq(other, waiter)) {
            waiters.retain(|other| Arc::strong_count(other) > 1);
            waiters.push(Arc::clone(waiter));
            self.shared.is_waited_for.notify_one();
        }
    }

    fn delete_records(&self, before_offset: i64) -> BoxFuture<'static, Result<(), LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            if let Some(here) = shared.led_here() {
                return here.delete_records(before_offset).await;
            }
            let operation = Operation::Delete { before_offset };
            partition_request::deleted(shared.ask(&operation, PATIENCE).await?)
        })
    }

    fn last_sequence(&self, producer_id: i64) -> BoxFuture<'static, Result<Option<i32>, LogError>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            if let Some(here) = shared.led_here() {
                return here.last_sequence(producer_id).await;
            }
            let operation = Operation::LastSequence { producer_id };
            partition_request::last_sequence(shared.ask(&operation, PATIENCE).await?)
        })
    }
}
