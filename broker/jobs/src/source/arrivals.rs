//! Lets one job watch a topic for all that read the same event time from it.
//!
//! A windowed aggregation has no result until a record nears the end of a window. So only the
//! *watcher* reads each record as it commits. The others sleep until it has seen their event time,
//! or a block of records. They also read before each flush, so a watcher that stalls delays them by
//! one flush interval at most. No result depends on any of this.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::Notify;
use uuid::Uuid;

/// Sleeping jobs are woken after so many records, or so many for each partition if that is more.
const BLOCK_RECORDS: i64 = 512;
const PARTITION_RECORDS: i64 = 8;
/// A watcher that has not reached the topic's end for this long is replaced.
const LEASE_MS: u64 = 2_000;

/// The topics of a broker's jobs, each with an event time.
#[derive(Default)]
pub(super) struct Topics(BTreeMap<(Uuid, String), Weak<Mutex<Topic>>>);

#[derive(Default)]
struct Topic {
    /// The number of the watcher, and when it was last at the topic's end.
    watcher: Option<(u64, i64)>,
    /// The greatest event time that the watcher has read.
    newest_ms: Option<i64>,
    /// By partition: the offset up to which the watcher has read, and when.
    read: BTreeMap<i32, (i64, i64)>,
    /// The number of records since all jobs were woken.
    records: i64,
    /// By the event time that wakes them, and their numbers.
    sleeping: BTreeMap<(i64, u64), Arc<Notify>>,
}

/// One job's subscription.
pub(crate) struct Arrivals {
    topic: Arc<Mutex<Topic>>,
    number: u64,
    /// The job's key among the sleeping ones.
    wake_at_ms: i64,
    pub woken: Arc<Notify>,
}

/// The way in which a job learns of new records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It reads them as they commit, for all jobs.
    Watches,
    /// It waits for [`Arrivals::woken`].
    Sleeps,
    /// It reads them as they commit, because its event time has come.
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
    /// Call this at the topic's end. The job has read event times up to `newest_ms`, and must read
    /// at once from `wake_at_ms` on.
    pub fn role(&mut self, newest_ms: i64, wake_at_ms: i64, now_ms: i64) -> Role {
        let before = (
            std::mem::replace(&mut self.wake_at_ms, wake_at_ms),
            self.number,
        );
        let mut topic = self.lock();
        topic.sleeping.remove(&before);
        // A watcher that has missed an event time may be unable to read these records.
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

    /// Call this while the job cannot read records as they commit. Another one then watches.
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
