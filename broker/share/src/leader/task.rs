//! The task of a share-partition: it loads the state, writes it, expires locks and writes dead
//! letters. It ends when the share-partition is unloaded.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_config::group::OffsetReset;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::tiers;
use streamgauge_replica::topics::SHARE_STATE_TOPIC;
use tokio::time::{Instant, sleep, timeout};

use super::{Leader, dead_letters};
use crate::partition::{Rules, SharePartition};
use crate::slot::{LEASE, Slot};
use crate::snapshot::{NO_START_OFFSET, Snapshot};
use crate::store::messages::{Fence, Operation, Reply, Request};

/// How often a share-partition drops its cached chunks, and checks whether it is idle.
const TICK: Duration = Duration::from_secs(5);
const TICK_MS: i64 = TICK.as_millis() as i64;
/// A share-partition without locks is unloaded after so long without a fetch.
const IDLE_MS_MAX: i64 = 60_000;
/// The minimum delay before a failed load is retried.
const RELOAD_BACKOFF: Duration = Duration::from_millis(500);

struct Task {
    leader: Arc<Leader>,
    slot: Arc<Slot>,
    writer: Fence,
    /// The high watermark at the first fetch, so that `latest` skips no records appended during the
    /// load.
    latest_offset: i64,
}

pub fn spawn(leader: Arc<Leader>, slot: Arc<Slot>, load: i64) {
    let task = Task {
        writer: Fence {
            leader_epoch: slot.leader_epoch,
            load,
        },
        latest_offset: slot.partition.view().high_watermark(),
        leader,
        slot,
    };
    tokio::spawn(async move {
        let mut progress = task.slot.progress.subscribe();
        let unloaded = async {
            drop(progress.wait_for(|progress| progress.is_unloaded).await);
        };
        tokio::select! {
            biased;
            () = unloaded => {}
            () = task.serve() => {}
            () = task.keep_time() => {}
        }
    });
}

/// Unloads and removes the slot when the task ends, even after a panic.
impl Drop for Task {
    fn drop(&mut self) {
        self.slot.unload();
        self.leader.remove(&self.slot);
    }
}

impl Task {
    async fn serve(&self) {
        let Some(state_epoch) = self.load().await else {
            return sleep(RELOAD_BACKOFF).await;
        };
        tokio::select! {
            biased;
            _ = self.write_changes(state_epoch) => {}
            () = dead_letters::run(&self.leader, &self.slot) => {}
        }
    }

    /// Loads the state and returns its epoch. On failure, stores the error in the slot for fetches.
    async fn load(&self) -> Option<i64> {
        let (slot, sent) = (&self.slot, Instant::now());
        let mut state = match self.ask(Operation::Load(self.writer)).await {
            Reply::State(state) => state,
            Reply::Missing => {
                let message = "the share group has not been assigned this partition";
                slot.fail(ErrorCode::UnknownTopicOrPartition, message);
                return None;
            }
            Reply::Fenced(_) | Reply::Done(_) => {
                let message = "a leader with a later epoch has loaded the share-partition";
                self.report(ErrorCode::NotLeaderOrFollower, message);
                return None;
            }
        };
        let config = self.leader.config_of(&slot.key.group);
        if state.snapshot.start_offset == NO_START_OFFSET {
            // Commit the start offset before the first delivery, or the next leader would resolve
            // `latest` anew.
            state.snapshot = Snapshot::at(self.first_offset(config.auto_offset_reset).await?);
            state.version += 1;
            let snapshot = state.snapshot.clone();
            self.write(state.state_epoch, state.version, snapshot)
                .await?;
        }
        let (start_offset, end_offset) = (
            state.snapshot.start_offset,
            slot.partition.view().high_watermark(),
        );
        if start_offset > end_offset && slot.is_led() {
            logging::warn!(
                group = &*slot.key.group,
                topic = &*slot.topic,
                partition = slot.key.partition.index,
                start_offset,
                end_offset,
                "a share group starts after the log's end, and skips the records up to there"
            );
        }
        let loaded = SharePartition::new(&state.snapshot, state.version, Rules::of(&config));
        slot.loaded(state.state_epoch, loaded);
        slot.committed(state.version, start_offset, sent);
        Some(state.state_epoch)
    }

    async fn first_offset(&self, reset: OffsetReset) -> Option<i64> {
        let (partition, latest) = (&self.slot.partition, self.latest_offset);
        let time_ms = match reset {
            OffsetReset::Latest => return Some(latest),
            OffsetReset::Earliest => return Some(partition.view().log_start_offset()),
            OffsetReset::ByDurationMs(age_ms) => clock::now_ms().saturating_sub(age_ms).max(0),
        };
        let (log, deadline) = (partition.tiers(), Instant::now() + tiers::WAIT_MAX);
        match log.offset_for_timestamp(time_ms, latest, deadline).await {
            Ok(found) => Some(found.map_or(latest, |found| found.offset)),
            Err(error) => {
                let message = format!("the start offset cannot be found: {error}");
                self.report(ErrorCode::KafkaStorageError, &message);
                None
            }
        }
    }

    /// Writes state changes, one write at a time; changes made meanwhile share the next write.
    /// Returns when another load has fenced this one, or the state has been reset or deleted.
    async fn write_changes(&self, state_epoch: i64) -> Option<()> {
        let slot = &self.slot;
        let changes = |state: &SharePartition| {
            (!state.is_committed()).then(|| (state.version(), state.snapshot()))
        };
        if slot.leader_epoch > 0 {
            // Wait until the previous leader's lease has ended, since it may still be delivering.
            // The margin is for clock drift.
            sleep(LEASE + LEASE / 5).await;
        }
        loop {
            if let Some((version, snapshot)) = slot.read(changes)? {
                let (start_offset, sent) = (snapshot.start_offset, Instant::now());
                self.write(state_epoch, version, snapshot).await?;
                self.leader.meters.state_writes.add(1);
                slot.committed(version, start_offset, sent);
            } else if timeout(TICK, slot.changed.notified()).await.is_err()
                && slot.idle_ms(clock::steady_ms()) <= TICK_MS
            {
                // Check for a reset with a no-op write. The notification of a reset can be lost,
                // and a group at the log's end would otherwise never write.
                let nothing = Snapshot::at(NO_START_OFFSET);
                self.write(state_epoch, 0, nothing).await?;
            }
        }
    }

    /// Writes the snapshot to the share coordinator. `None` if this load may no longer write.
    async fn write(&self, state_epoch: i64, version: i64, snapshot: Snapshot) -> Option<()> {
        let write = Operation::Write {
            state_epoch,
            writer: self.writer,
            version,
            snapshot,
        };
        matches!(self.ask(write).await, Reply::Done(_)).then_some(())
    }

    /// Sends the operation to the share coordinator, and retries until it gets a reply.
    async fn ask(&self, operation: Operation) -> Reply {
        let (store, key) = (&self.leader.store, self.slot.key.clone());
        let request = Request { key, operation };
        let mut has_failed = false;
        loop {
            if let Ok(reply) = timeout(store.write_timeout, store.ask(&request)).await {
                if has_failed {
                    self.slot.recover();
                }
                return reply;
            }
            has_failed = true;
            self.leader.meters.state_errors.add(1);
            let message = format!("its partition of {SHARE_STATE_TOPIC} is not available");
            self.report(ErrorCode::KafkaStorageError, &message);
        }
    }

    fn report(&self, code: ErrorCode, reason: &str) {
        let slot = &self.slot;
        if slot.fail(code, reason) {
            logging::warn!(
                group = &*slot.key.group,
                topic = &*slot.topic,
                partition = slot.key.partition.index,
                reason,
                "a share-partition is not served"
            );
        }
    }

    /// Expires locks and unloads an idle slot. Returns when this broker no longer leads the
    /// partition.
    async fn keep_time(&self) {
        let slot = &self.slot;
        let mut tick_ms = clock::steady_ms() + TICK_MS;
        while slot.is_led() {
            let now_ms = clock::steady_ms();
            let rules = Rules::of(&self.leader.config_of(&slot.key.group));
            slot.update(|state| {
                state.rules = rules;
                state.expire(now_ms);
            });
            if now_ms >= tick_ms {
                tick_ms = now_ms + TICK_MS;
                slot.clear_cache();
                slot.unload_if_idle(now_ms, IDLE_MS_MAX);
            }
            let wait_ms = (slot.set_timer(tick_ms) - now_ms).max(1).unsigned_abs();
            let _ = timeout(Duration::from_millis(wait_ms), slot.locked.notified()).await;
        }
    }
}
