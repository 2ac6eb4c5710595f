//! Lets one job watch a topic for new records on behalf of all jobs that read it with the same
//! event time field.
//!
//! A windowed aggregation has no result until a record nears the end of a window. So only one job,
//! the *watcher*, reads each record as it commits. The others sleep until the watcher has read the
//! event time that they wait for, or a block of records. They also read before each flush, so a
//! stalled watcher delays them by one flush interval at most. This affects only latency, not
//! results.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::Notify;
use uuid::Uuid;

/// Sleeping jobs are woken after `BLOCK_RECORDS` records, or after `PARTITION_RECORDS` per
/// partition if that is more.
const BLOCK_RECORDS: i64 = 512;
const PARTITION_RECORDS: i64 = 8;
/// A watcher that has not reached the topic's end for this long is replaced.
const LEASE_MS: u64 = 2_000;

/// The topics that this broker's jobs watch, keyed by topic id and event time definition.
#[derive(Default)]
pub(super) struct Topics(BTreeMap<(Uuid, String), Weak<Mutex<Topic>>>);

#[derive(Default)]
struct Topic {
    /// The watcher's subscription number, and when it last reached the topic's end.
    watcher: Option<(u64, i64)>,
    /// The greatest event time that the watcher has read.
    newest_ms: Option<i64>,
    /// For each partition: the offset up to which the watcher has read, and the time of that read.
    read: BTreeMap<i32, (i64, i64)>,
    /// The number of records that the watcher has read since it last woke all jobs.
    records: i64,
    /// The sleeping jobs, keyed by the event time that wakes them and their subscription number.
    sleeping: BTreeMap<(i64, u64), Arc<Notify>>,
}

/// One job's subscription.
pub(crate) struct Arrivals {
    topic: Arc<Mutex<Topic>>,
    number: u64,
    /// The event time that wakes this job; part of its key in `Topic::sleeping`.
    wake_at_ms: i64,
    pub woken: Arc<Notify>,
}

/// The way in which a job learns of new records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The job reads records as they commit, and wakes the other jobs.
    Watches,
    /// The job waits for [`Arrivals::woken`].
    Sleeps,
    /// The job reads records as they commit, because one of its windows is about to close.
    Closes,
}

impl Topics {
    pub fn subscribe(&mut self, topic_id: Uuid, event_time: String, number: u64) -> Arrivals {
        self.0.retain(|_, topic| topic.strong_count() > 0);
        let known = self.0.entry((topic_id, event_time)).or_default();
        let topic = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&topic);
        Arrivals {
            topic,
            number,
            wake_at_ms: 0,
            woken: Arc::default(),
        }
    }
}

impl Arrivals {
    /// Returns the role of a job that has reached the topic's end. The job has read event times up
    /// to `newest_ms`, and must read without delay from event time `wake_at_ms` on.
    pub fn role(&mut self, newest_ms: i64, wake_at_ms: i64, now_ms: i64) -> Role {
        let before = (
            std::mem::replace(&mut self.wake_at_ms, wake_at_ms),
            self.number,
        );
        let mut topic = self.lock();
        topic.sleeping.remove(&before);
        // Also replace a watcher that is behind this job's event time: it may be unable to decode
        // these records.
        let is_watched = topic.newest_ms >= Some(newest_ms)
            && topic.watcher.is_some_and(|(number, at_ms)| {
                number != self.number && now_ms.abs_diff(at_ms) < LEASE_MS
            });
        if !is_watched {
            topic.watcher = Some((self.number, now_ms));
            topic.newest_ms = Some(newest_ms);
            topic.wake_up_to(newest_ms);
        }
        if topic.newest_ms.max(Some(newest_ms)) >= Some(wake_at_ms) {
            return Role::Closes;
        }
        if !is_watched {
            return Role::Watches;
        }
        topic
            .sleeping
            .insert((wake_at_ms, self.number), Arc::clone(&self.woken));
        Role::Sleeps
    }

    /// Notes that the job has read these offsets. Returns the time by which they had all arrived.
    pub fn note_read(
        &self,
        partition: i32,
        offsets: std::ops::Range<i64>,
        newest_ms: i64,
        now_ms: i64,
    ) -> i64 {
        let mut topic = self.lock();
        if topic
            .watcher
            .is_none_or(|(number, _)| number != self.number)
        {
            let read = topic
                .read
                .get(&partition)
                .filter(|(end, _)| *end >= offsets.end);
            return read.map_or(now_ms, |(_, at_ms)| *at_ms);
        }
        topic.read.insert(partition, (offsets.end, now_ms));
        topic.newest_ms = topic.newest_ms.max(Some(newest_ms));
        topic.records += offsets.end - offsets.start;
        if topic.records >= BLOCK_RECORDS.max(PARTITION_RECORDS * topic.read.len() as i64) {
            topic.records = 0;
            topic.wake_up_to(i64::MAX);
        }
        topic.wake_up_to(newest_ms);
        now_ms
    }

    /// Gives up the job's role while it cannot read records as they commit. If it was the watcher,
    /// wakes the other jobs so that one of them takes over.
    pub fn resign(&self) {
        let mut topic = self.lock();
        topic.sleeping.remove(&(self.wake_at_ms, self.number));
        if topic
            .watcher
            .take_if(|(number, _)| *number == self.number)
            .is_some()
        {
            topic.wake_up_to(i64::MAX);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Topic> {
        self.topic.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.resign();
    }
}

impl Topic {
    fn wake_up_to(&mut self, time_ms: i64) {
        while let Some(first) = self
            .sleeping
            .first_entry()
            .filter(|it| it.key().0 <= time_ms)
        {
            first.remove().notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_job_sleeps_until_its_time_or_a_block_has_come_or_nobody_watches() {
        let mut topics = Topics::default();
        let [mut first, mut second, mut other] = [(1, "t"), (2, "t"), (3, "u")]
            .map(|(number, time)| topics.subscribe(Uuid::nil(), time.to_owned(), number));
        let is_woken = |job: &Arrivals| job.woken.notified().now_or_never().is_some();
        let roles = [&mut first, &mut second, &mut other].map(|it| it.role(0, 100, 0));
        assert_eq!(roles, [Role::Watches, Role::Sleeps, Role::Watches]);

        first.note_read(0, 0..1, 99, 5);
        assert!(!is_woken(&second));
        first.note_read(0, 1..2, 100, 7);
        assert!(is_woken(&second));
        assert_eq!(second.role(0, 100, 9), Role::Closes);
        assert_eq!(
            [2, 3].map(|end| second.note_read(0, 0..end, 100, 9)),
            [7, 9]
        );

        assert_eq!(second.role(100, 200, 9), Role::Sleeps);
        first.note_read(0, 2..BLOCK_RECORDS, 100, 9);
        assert!(is_woken(&second));

        assert_eq!(second.role(100, 200, LEASE_MS as i64), Role::Watches);
        assert_eq!(first.role(100, 200, LEASE_MS as i64), Role::Sleeps);
        assert_eq!(first.role(101, 200, LEASE_MS as i64), Role::Watches);
        assert_eq!(second.role(100, 200, LEASE_MS as i64), Role::Sleeps);
        drop(first);
        assert!(is_woken(&second));
    }
}
