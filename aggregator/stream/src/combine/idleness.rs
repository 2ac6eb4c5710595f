//! Idleness: when a source partition without records stops holding back the watermark.
//!
//! A partition is idle once all its records have been read and none has arrived for the job's idle
//! timeout. Records without a usable event time do not count as activity: a device with a wrong
//! clock would otherwise hold all windows open.
//!
//! **The grace period.** A producer's batches for different partitions arrive one after the other.
//! If the first one alone advanced the watermark, the records in the others would be late, although
//! the producer sent them all in order. So an idle partition lets the watermark advance only to
//! where the other partitions were a grace period ago. This always applies, because a burst may
//! also begin while some partitions are active, or just before one becomes idle.
//!
//! A record that arrives within the grace period after a later one is therefore classified as if
//! its partition had never been idle. A job without idle partitions does not wait at all.
//!
//! **Mirrors.** A copy of another cluster's partition may lack records that the original has. Its
//! idle timeout and grace period end only when the copy is known to be complete up to that time.
//!
//! Merge is not involved. While an idle partition holds the watermark back, its offset ranges show
//! it as active, with the combiner's watermark.

use std::collections::VecDeque;

use streamgauge_aggregates::watermark::{SourceWatermark, WATERMARK_MIN, job_watermark};

use super::{CombineError, Combiner, Internal, Source, assigned};

/// The usual grace period. It covers a producer's linger time, a new connection, a few retries at
/// Kafka's default backoff of 100 ms, a slow sync and the lag of a follower.
const GRACE_MS: i64 = 1_000;

/// The grace period after a backlog. Its batches are large and queue up in the producer, so seconds
/// may pass until each partition has had one. This is the Java client's request timeout.
const BACKLOG_GRACE_MS: i64 = 30_000;

/// A burst counts as a backlog if it has at least this many records within the usual grace period,
/// and advances the watermark by more than both grace periods together.
const BACKLOG_RECORDS_MIN: u64 = 1_000;

/// The resolution of grace periods. It bounds the number of [`Advance`]s to about 600.
const STEP_MS: i64 = 50;

/// Tracks the greatest watermark of all source partitions, both currently and a grace period ago.
#[derive(Debug)]
pub(super) struct Grace {
    /// The usual grace period. Like `backlog_ms`, it is capped at the idle timeout.
    usual_ms: i64,
    backlog_ms: i64,
    greatest: i64,
    /// The watermark advances that are still in their grace period, oldest first.
    waiting: VecDeque<Advance>,
    /// The latest watermark advance whose grace period has ended.
    released: Advance,
}

#[derive(Debug, Clone, Copy)]
struct Advance {
    at_ms: i64,
    watermark: i64,
    /// The number of records that the combiner had read at `at_ms`.
    records: u64,
    is_backlog: bool,
}

impl Grace {
    pub fn new(idle_timeout_ms: Option<i64>) -> Grace {
        let timeout_ms = idle_timeout_ms.unwrap_or(0);
        Grace {
            usual_ms: GRACE_MS.min(timeout_ms),
            backlog_ms: BACKLOG_GRACE_MS.min(timeout_ms),
            greatest: WATERMARK_MIN,
            waiting: VecDeque::new(),
            released: Advance {
                at_ms: 0,
                watermark: WATERMARK_MIN,
                records: 0,
                is_backlog: false,
            },
        }
    }

    /// Records a partition's watermark. Its grace period begins with the next [`Grace::update`].
    pub fn raise(&mut self, watermark: i64) {
        self.greatest = self.greatest.max(watermark);
    }

    /// Starts the grace period of the greatest watermark, and releases the advances whose period is
    /// over.
    pub fn update(&mut self, records: u64, now_ms: i64) {
        let at_ms = now_ms.saturating_add((STEP_MS - now_ms.rem_euclid(STEP_MS)) % STEP_MS);
        // Drop advances that lie in the future because the clock was set back.
        while self
            .waiting
            .pop_back_if(|last| last.at_ms > at_ms)
            .is_some()
        {}
        let advance = Advance {
            at_ms,
            watermark: self.greatest,
            records,
            is_backlog: false,
        };
        match self.waiting.back_mut() {
            Some(last) if last.at_ms == at_ms => *last = advance,
            Some(last) if last.watermark == self.greatest => last.records = records,
            None if self.released.watermark == self.greatest => self.released.records = records,
            _ => self.waiting.push_back(advance),
        }
        while self.next_release_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            let is_backlog = self.begins_with_backlog();
            match self.waiting.front_mut() {
                Some(first) if is_backlog && !first.is_backlog => first.is_backlog = true,
                _ => self.released = self.waiting.pop_front().unwrap_or(self.released),
            }
        }
    }

    fn next_release_ms(&self) -> Option<i64> {
        let first = self.waiting.front()?;
        Some(first.at_ms.saturating_add(match first.is_backlog {
            true => self.backlog_ms,
            false => self.usual_ms,
        }))
    }

    /// True if a backlog arrived within the usual grace period of the oldest waiting advance.
    fn begins_with_backlog(&self) -> bool {
        let Some(first) = self.waiting.front() else {
            return false;
        };
        let end_ms = first.at_ms.saturating_add(self.usual_ms);
        let within = self.waiting.iter().take_while(|next| next.at_ms <= end_ms);
        within.last().is_some_and(|last| {
            let moved_ms = last.watermark.saturating_sub(self.released.watermark);
            last.records.saturating_sub(self.released.records) >= BACKLOG_RECORDS_MIN
                && moved_ms > self.usual_ms + self.backlog_ms
        })
    }
}

impl Source {
    /// Raises `idle_to` to `watermark`, once the partition is known to be complete up to `now_ms`.
    fn release(&mut self, watermark: i64, now_ms: i64) {
        // Discard a pending release that lies in the future because the clock was set back.
        let earlier = self
            .next_idle_to
            .take()
            .filter(|(_, at_ms)| *at_ms <= now_ms);
        for (watermark, at_ms) in earlier.into_iter().chain([(watermark, now_ms)]) {
            if at_ms <= self.complete_at_ms {
                self.idle_to = self.idle_to.max(watermark);
            } else if watermark > self.idle_to {
                self.next_idle_to.get_or_insert((watermark, at_ms));
            }
        }
    }

    /// Makes the job's watermark wait for a table's watermark, but only while that advances.
    /// Otherwise, a table whose rows are rewritten with their old times would stall the job for
    /// ever.
    pub(super) fn expect_versions_after(&mut self, watermark: i64, now_ms: i64) {
        if watermark > self.versions_to {
            self.versions_to = watermark;
            (self.expects_versions, self.active_at_ms) = (true, now_ms);
        }
    }

    /// The time up to which a table is assumed to have received all its row versions.
    pub(super) fn versions_max(&self) -> i64 {
        match self.expects_versions {
            true => self.versions_to.max(self.state.watermark),
            false => i64::MAX,
        }
    }

    /// The partition keeps the job's watermark at or below this.
    pub(super) fn watermark_max(&self) -> i64 {
        match self.state.idle {
            true => (self.state.watermark.max(self.idle_to)).min(self.versions_max()),
            false => self.state.watermark,
        }
    }

    /// The watermark and idle flag to send in the partition's offset ranges. `watermark` is the
    /// combiner's; for `unheld`, see [`Combiner::unheld_watermark`].
    pub(super) fn covered_state(&self, watermark: i64, unheld: i64) -> SourceWatermark {
        match self.state.idle && self.watermark_max() < unheld {
            true => SourceWatermark {
                watermark: self.state.watermark.max(watermark),
                idle: false,
            },
            false => self.state,
        }
    }
}

impl Combiner {
    /// Marks a partition as active because it has unread records. It then holds back the watermark
    /// again, so that reading other partitions first cannot make its records late.
    pub fn has_unread(&mut self, source_partition: i32) -> Result<(), CombineError> {
        let source = assigned(&mut self.sources, source_partition)?;
        source.state.idle = false;
        (source.is_quiet, source.is_caught_up) = (false, false);
        Ok(())
    }

    /// Marks a partition as active because records are about to arrive. It then holds back the
    /// watermark for at least the idle timeout.
    pub fn expect_records(
        &mut self,
        source_partition: i32,
        now_ms: i64,
    ) -> Result<(), CombineError> {
        self.has_unread(source_partition)?;
        if let Some(source) = self.sources.get_mut(&source_partition) {
            source.active_at_ms = now_ms;
        }
        Ok(())
    }

    /// Call this repeatedly while the partition is fully read. After the idle timeout, each call
    /// lets the watermark advance to where the other partitions were a grace period ago.
    pub fn caught_up(&mut self, source_partition: i32, now_ms: i64) -> Result<(), CombineError> {
        self.all_caught_up(&[source_partition], now_ms)
    }

    /// [`Combiner::caught_up`] for several partitions, with one pass over all of them.
    pub fn all_caught_up(&mut self, partitions: &[i32], now_ms: i64) -> Result<(), CombineError> {
        if !partitions.is_empty() {
            self.grace.update(self.counters.records_in, now_ms);
        }
        let mut has_idle = false;
        for partition in partitions {
            has_idle |= self.update_idleness(*partition, now_ms)?;
        }
        if has_idle {
            self.advance_watermark_of_job();
        }
        Ok(())
    }

    /// Marks a stream partition as read to its end. Unlike [`Combiner::caught_up`], this never
    /// makes the partition idle.
    pub fn note_end(&mut self, source_partition: i32) {
        if let Some(source) = self.sources.get_mut(&source_partition) {
            source.is_caught_up = source.hold.is_none();
        }
    }

    /// True if all records have been read, and no table is known to lack versions.
    pub(super) fn is_caught_up(&self) -> bool {
        let is_current = |(partition, source): (&i32, &Source)| {
            source.is_caught_up && (!self.job.is_table(*partition) || source.idle_to == i64::MAX)
        };
        self.is_sole() && self.sources.iter().all(is_current)
    }

    /// Marks a fully read partition as idle if it is a table or has timed out, and then returns
    /// true.
    fn update_idleness(
        &mut self,
        source_partition: i32,
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        let is_table = self.job.is_table(source_partition);
        let source = assigned(&mut self.sources, source_partition)?;
        if source.hold.is_some() {
            return Ok(false);
        }
        source.is_caught_up = true;
        let quiet_ms = now_ms
            .min(source.complete_at_ms)
            .saturating_sub(source.active_at_ms);
        let timeout_ms = self.job.idle_timeout_ms();
        let has_timed_out = timeout_ms.is_some_and(|timeout_ms| quiet_ms >= timeout_ms);
        source.expects_versions &= !has_timed_out;
        if is_table || has_timed_out {
            source.state.idle = true;
            source.is_quiet = !source.expects_versions;
            source.release(self.grace.released.watermark, now_ms);
        }
        Ok(is_table || has_timed_out)
    }

    /// Records that a mirror's log has all records that its source had at `time_ms`. `i64::MAX`
    /// means that the partition is not a mirror.
    pub fn set_complete_at(&mut self, source_partition: i32, time_ms: i64) {
        let Some(source) = self.sources.get_mut(&source_partition) else {
            return;
        };
        if self.job.is_table(source_partition) {
            // A mirrored table also holds back the watermark, since rows may still be in transit.
            source.idle_to = match (time_ms, source.idle_to) {
                (i64::MAX, _) => i64::MAX,
                (_, i64::MAX) => self.watermark,
                (_, idle_to) => idle_to,
            };
        }
        source.complete_at_ms = time_ms;
    }

    /// Lets the watermark advance past mirrored tables. Call this when their logs have all rows
    /// that preceded the records read so far.
    pub fn release_tables(&mut self) {
        for (partition, source) in &mut self.sources {
            if self.job.is_table(*partition) {
                source.idle_to = source.idle_to.max(self.grace.greatest);
            }
        }
    }

    /// The latest time at which all partitions are known to have been idle together.
    pub(super) fn quiet_until(&self, now_ms: i64) -> Option<i64> {
        let complete_at = self.sources.values().map(|source| source.complete_at_ms);
        let complete_at_ms = complete_at.min().unwrap_or(i64::MAX);
        let timeout_ms = self.job.idle_timeout_ms().unwrap_or(0);
        let are_quiet = self.sources.iter().all(|(partition, source)| {
            let idle_at_ms = source.active_at_ms.saturating_add(timeout_ms);
            source.is_quiet && (idle_at_ms <= complete_at_ms || self.job.is_table(*partition))
        });
        are_quiet.then_some(now_ms.min(complete_at_ms))
    }

    /// When to call [`Combiner::caught_up`] again because a grace period ends; `None` if no idle
    /// partition waits for that.
    pub fn grace_ends_at_ms(&self) -> Option<i64> {
        let mut sources = self.sources.values();
        let waits = sources.any(|source| source.state.idle && source.idle_to < i64::MAX);
        self.grace.next_release_ms().filter(|_| waits)
    }

    /// The initial value of [`Source::idle_to`]. After a restart, a partition that was idle in
    /// merge gets the whole idle timeout again, since its producers may be looking for a new
    /// leader.
    pub(super) fn first_idle_to(&self, source_partition: i32) -> i64 {
        if self.job.is_table(source_partition) || self.job.idle_timeout_ms().is_none() {
            return i64::MAX;
        }
        // Use the minimum: an internal partition that missed a batch may still need earlier
        // records.
        let reached = self.internals.iter().map(|internal| internal.watermark);
        reached.min().unwrap_or(WATERMARK_MIN)
    }

    /// The watermark that offset ranges would give `internal` without grace periods. It includes
    /// the ranges already sent, which after a crash may be ahead of this combiner.
    pub(super) fn unheld_watermark(&self, internal: &Internal) -> i64 {
        let states = self.sources.iter().map(|(partition, source)| {
            let mut state = source.state;
            if let Some(sent) = internal.sent.get(partition) {
                state.raise(sent.state.watermark);
            }
            state
        });
        job_watermark(states).unwrap_or(WATERMARK_MIN)
    }

    pub(super) fn advance_watermark_of_job(&mut self) {
        let unheld = job_watermark(self.sources.values().map(|source| source.state));
        let held = self.sources.values().map(Source::watermark_max).min();
        self.watermark = self
            .watermark
            .max(unheld.min(held).unwrap_or(WATERMARK_MIN));
    }
}
