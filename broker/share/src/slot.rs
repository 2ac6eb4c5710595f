//! A share-partition on its partition's leader. Requests access it directly, under a mutex that is
//! never held across an `await`. Its task (`leader::task`) does the asynchronous work.
//!
//! Fetches that find no records wait in a queue. Only the first may acquire records, and only it is
//! woken. When it leaves the queue, the next one takes over.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::handle::PartitionHandle;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
use tokio::time::{Instant, timeout_at};

use crate::chunk::{Chunk, offset_limit};
use crate::meters::Meters;
use crate::partition::{Acquired, Claim, Rules, SharePartition};
use crate::sessions::Member;
use crate::snapshot::ShareKey;

/// The lease duration. A committed write proves that no other leader had loaded the state when the
/// write was sent. Fetches that arrive within this time after the send may acquire records.
pub const LEASE: Duration = Duration::from_millis(250);

pub struct Slot {
    pub key: ShareKey,
    pub topic: Arc<str>,
    pub partition: PartitionHandle,
    pub leader_epoch: i32,
    /// `changed`, `locked` and `archiving` wake the slot's task for a new version, an earlier lock
    /// deadline and new dead letters, respectively.
    pub changed: Notify,
    pub locked: Notify,
    pub archiving: Notify,
    pub progress: watch::Sender<Progress>,
    meters: Arc<Meters>,
    inner: Mutex<Inner>,
}

/// The commit progress and the lease of a slot, which requests watch.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    pub committed_version: i64,
    lease_end: Option<Instant>,
    pub is_unloaded: bool,
}

#[derive(Default)]
struct Inner {
    /// `None` while the state is loading, and after it is unloaded.
    state: Option<SharePartition>,
    state_epoch: i64,
    is_unloaded: bool,
    /// The error of a failing load or write of the state.
    failure: Option<Refusal>,
    waiting: VecDeque<Arc<Notify>>,
    /// The cached chunks: the one with the highest offsets, and an earlier one for redeliveries.
    chunks: [Option<(Arc<Chunk>, OwnedSemaphorePermit)>; 2],
    used_ms: i64,
    /// When the slot's task next checks for expired locks.
    timer_ms: i64,
}

/// The next offset that a fetch can acquire.
pub struct Next {
    pub offset: i64,
    /// The chunk with that offset, if it is cached.
    pub chunk: Option<Arc<Chunk>>,
}

/// A fetch's entry in the queue of a slot. Dropping it removes the entry.
pub struct Place {
    slot: Arc<Slot>,
    waiter: Arc<Notify>,
}

impl Slot {
    pub fn new(
        key: ShareKey,
        topic: Arc<str>,
        partition: PartitionHandle,
        leader_epoch: i32,
        meters: Arc<Meters>,
    ) -> Self {
        Self {
            key,
            topic,
            partition,
            leader_epoch,
            changed: Notify::new(),
            locked: Notify::new(),
            archiving: Notify::new(),
            progress: watch::Sender::new(Progress::default()),
            meters,
            inner: Mutex::new(Inner {
                used_ms: clock::steady_ms(),
                ..Inner::default()
            }),
        }
    }

    /// Whether this broker has led the partition ever since the slot was made.
    pub fn is_led(&self) -> bool {
        let view = self.partition.view();
        view.is_serving() && view.leader_epoch() == self.leader_epoch
    }

    pub fn is_current(&self) -> bool {
        self.is_led() && !self.progress.borrow().is_unloaded
    }

    pub fn failure(&self) -> Option<Refusal> {
        self.lock().failure.clone()
    }

    /// Stores an error for fetches. Returns true if the slot had no error before.
    pub fn fail(&self, code: ErrorCode, message: &str) -> bool {
        let failure = Refusal::new(code, message);
        self.lock().failure.replace(failure).is_none()
    }

    pub fn recover(&self) {
        self.lock().failure = None;
    }

    /// The time since the last fetch, or 0 while a fetch is waiting.
    pub fn idle_ms(&self, now_ms: i64) -> i64 {
        self.lock().idle_ms(now_ms)
    }

    pub fn loaded(&self, state_epoch: i64, state: SharePartition) {
        let mut inner = self.lock();
        if !inner.is_unloaded {
            (inner.state, inner.state_epoch) = (Some(state), state_epoch);
            self.pass_turn(&inner);
        }
    }

    /// Calls `look` with the state. `None` if the state is not loaded.
    pub fn read<T>(&self, look: impl FnOnce(&SharePartition) -> T) -> Option<T> {
        self.lock().state.as_ref().map(look)
    }

    /// Applies `change` to the state, and wakes a fetch that can proceed. `None` if the state is
    /// not loaded.
    pub fn update<T>(&self, change: impl FnOnce(&mut SharePartition) -> T) -> Option<T> {
        let mut inner = self.lock();
        let result = self.change(&mut inner, change);
        self.pass_turn(&inner);
        result
    }

    /// Records the commit of `version` and renews the lease from `sent`, which must not be later
    /// than the write's first attempt.
    pub fn committed(&self, version: i64, start_offset: i64, sent: Instant) {
        let mut inner = self.lock();
        let Some(state) = &mut inner.state else {
            return;
        };
        state.committed(version, start_offset);
        if state.dead_letters().next().is_some() {
            self.archiving.notify_one();
        }
        for cached in &mut inner.chunks {
            cached.take_if(|(chunk, _)| chunk.offsets.end <= start_offset);
        }
        self.progress.send_modify(|progress| {
            progress.committed_version = version;
            progress.lease_end = Some(sent + LEASE);
        });
        self.pass_turn(&inner);
    }

    /// Whether the lease covers a fetch that arrived at `arrival`. If not, requests a renewal and
    /// waits for it until `deadline`, unless writes are failing. The check uses the arrival time
    /// rather than the current time, so that commits slower than the lease do not stop delivery.
    pub async fn has_lease(&self, arrival: Instant, deadline: Option<Instant>) -> bool {
        let mut progress = self.progress.subscribe();
        loop {
            let seen = *progress.borrow_and_update();
            if seen.is_unloaded || Some(arrival) < seen.lease_end {
                return !seen.is_unloaded;
            }
            self.change(&mut self.lock(), SharePartition::demand_write);
            let Some(deadline) = deadline.filter(|_| self.failure().is_none()) else {
                return false;
            };
            if timeout_at(deadline, progress.changed()).await.is_err() {
                return false;
            }
        }
    }

    /// Sets and returns the time of the next lock check: the earliest lock deadline, at most
    /// `latest_ms`.
    pub fn set_timer(&self, latest_ms: i64) -> i64 {
        let mut inner = self.lock();
        let deadline_ms = inner.state.as_ref().and_then(|it| it.next_deadline_ms());
        inner.timer_ms = deadline_ms.map_or(latest_ms, |it| it.min(latest_ms));
        inner.timer_ms
    }

    /// Drops the state with its locks. Waiting fetches load it anew.
    pub fn unload(&self) {
        self.unload_if(|_| true);
    }

    pub fn unload_if_older_than(&self, state_epoch: i64) {
        // Also cancel a load in progress, which may have read an older state.
        self.unload_if(|inner| inner.state.is_none() || inner.state_epoch < state_epoch);
    }

    pub fn unload_if_idle(&self, now_ms: i64, idle_ms_max: i64) {
        self.unload_if(|inner| {
            let is_at_rest = inner.state.as_ref().is_none_or(SharePartition::is_at_rest);
            is_at_rest && inner.idle_ms(now_ms) >= idle_ms_max
        });
    }

    /// The first offset at or after `from` that this fetch could acquire. `None` if there is none,
    /// or if another fetch is first in the queue.
    pub fn next(&self, waiter: &Arc<Notify>, from: i64, rules: Rules, now_ms: i64) -> Option<Next> {
        let (mut inner, view) = (self.lock(), self.partition.view());
        inner.used_ms = now_ms;
        match inner.waiting.front() {
            Some(first) if Arc::ptr_eq(first, waiter) => view.wake(waiter),
            Some(_) => return None,
            None => {}
        }
        let offset = self.change(&mut inner, |state| {
            state.rules = rules;
            state.skip_deleted(view.log_start_offset());
            state.next_offset(from)
        })??;
        let mut chunks = inner.chunks.iter().flatten().map(|(chunk, _)| chunk);
        let chunk = chunks.find(|chunk| {
            chunk.offsets.contains(&offset) && chunk.reads_committed == rules.reads_committed
        });
        (offset < offset_limit(view, rules.reads_committed)).then(|| Next {
            offset,
            chunk: chunk.cloned(),
        })
    }

    /// Acquires records among `offsets` of the chunk. Also returns whether the next available
    /// offset lies beyond them.
    pub fn acquire(
        &self,
        member: &Member,
        claim: &mut Claim,
        chunk: &Chunk,
        offsets: Range<i64>,
    ) -> (Vec<Acquired>, bool) {
        let mut inner = self.lock();
        // Check this under the lock, so that the release at the session's end misses no records.
        if member.is_closed() {
            return Default::default();
        }
        let now_ms = clock::steady_ms();
        let Some((acquired, next, deadline_ms)) = self.change(&mut inner, |state| {
            let acquired = state.acquire(claim, offsets.clone(), &chunk.extents, now_ms);
            let deadline_ms = now_ms + state.rules.lock_duration_ms;
            (acquired, state.next_offset(offsets.start), deadline_ms)
        }) else {
            return Default::default();
        };
        if deadline_ms < inner.timer_ms {
            inner.timer_ms = deadline_ms;
            self.locked.notify_one();
        }
        (acquired, next.is_some_and(|next| next >= offsets.end))
    }

    /// Caches the chunk. `memory` is the permit for its size in the broker's cache.
    pub fn cache(&self, chunk: &Arc<Chunk>, memory: OwnedSemaphorePermit) {
        let mut inner = self.lock();
        let [furthest, earlier] = &mut inner.chunks;
        let new = Some((Arc::clone(chunk), memory));
        let is_further = (furthest.as_ref()).is_none_or(|it| it.0.offsets.end <= chunk.offsets.end);
        *earlier = match is_further {
            true => std::mem::replace(furthest, new),
            false => new,
        };
    }

    /// Drops the cached chunks, which keep their segment files alive even after retention deletes
    /// them.
    pub fn clear_cache(&self) {
        self.lock().chunks = Default::default();
    }

    pub fn enqueue(self: &Arc<Self>, waiter: &Arc<Notify>) -> Place {
        let mut inner = self.lock();
        inner.waiting.push_back(Arc::clone(waiter));
        if inner.is_unloaded {
            waiter.notify_one();
        } else if inner.waiting.len() == 1 {
            // Check again, since records may have become available after the fetch last checked.
            self.pass_turn(&inner);
        }
        Place {
            slot: Arc::clone(self),
            waiter: Arc::clone(waiter),
        }
    }

    fn change<T>(
        &self,
        inner: &mut Inner,
        change: impl FnOnce(&mut SharePartition) -> T,
    ) -> Option<T> {
        let state = inner.state.as_mut()?;
        let version = state.version();
        let result = change(state);
        if state.version() != version {
            self.changed.notify_one();
        }
        let counts = std::mem::take(&mut state.counts);
        if counts.deleted > 0 {
            logging::warn!(
                group = &*self.key.group,
                topic = &*self.topic,
                partition = self.key.partition.index,
                offsets = counts.deleted,
                "records were deleted before a share group had finished them"
            );
        }
        self.meters.add(&counts);
        Some(result)
    }

    /// Wakes the first queued fetch if records are available or leadership is lost, and registers
    /// it to be woken by appends.
    fn pass_turn(&self, inner: &Inner) {
        let Some(first) = inner.waiting.front() else {
            return;
        };
        let view = self.partition.view();
        view.wake(first);
        let has_records = inner.state.as_ref().is_some_and(|state| {
            let limit = offset_limit(view, state.rules.reads_committed);
            let next = state.next_offset(state.start_offset());
            next.is_some_and(|next| next < limit)
        });
        if has_records || !self.is_led() {
            first.notify_one();
        }
    }

    fn unload_if(&self, is_due: impl FnOnce(&Inner) -> bool) {
        let mut inner = self.lock();
        if inner.is_unloaded || !is_due(&inner) {
            return;
        }
        (inner.is_unloaded, inner.state, inner.chunks) = (true, None, Default::default());
        self.progress
            .send_modify(|progress| progress.is_unloaded = true);
        for waiter in &inner.waiting {
            waiter.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn idle_ms(&self, now_ms: i64) -> i64 {
        match self.waiting.is_empty() {
            true => now_ms - self.used_ms,
            false => 0,
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut inner = self.slot.lock();
        let at = (inner.waiting.iter()).position(|waiter| Arc::ptr_eq(waiter, &self.waiter));
        if let Some(at) = at {
            inner.waiting.remove(at);
        }
        if at == Some(0) {
            self.slot.pass_turn(&inner);
        }
    }
}
