//! Deduplicates retried OTLP and remote write requests, so that partitions that have committed the
//! records do not get them again. These records carry their own timestamps, so an identical body is
//! never new data.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

const COMMITS_MAX: usize = 65_536;
const AGE_MAX: Duration = Duration::from_secs(300);

/// A hash of the request body and topic, and a partition index.
type Key = (u64, i32);

/// True once the records are committed. The request that is appending them holds the lock.
pub(super) type Commit = Arc<Mutex<bool>>;

#[derive(Default)]
pub(super) struct RecentCommits {
    all: HashMap<Key, Commit>,
    by_age: VecDeque<(Instant, Key)>,
}

impl RecentCommits {
    pub fn commit(&mut self, key: Key, now: Instant) -> Commit {
        while let Some((time, oldest)) = self.by_age.front()
            && (self.all.len() > COMMITS_MAX || now.duration_since(*time) > AGE_MAX)
        {
            self.all.remove(oldest);
            self.by_age.pop_front();
        }
        let commit = self.all.entry(key).or_insert_with(|| {
            self.by_age.push_back((now, key));
            Commit::default()
        });
        Arc::clone(commit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_forgotten_by_number_and_by_age() {
        let (mut recent, now) = (RecentCommits::default(), Instant::now());
        for hash in 0..=COMMITS_MAX as u64 {
            *recent.commit((hash, 0), now).try_lock().unwrap() = true;
        }
        let mut is_known = |key, at| *recent.commit(key, at).try_lock().unwrap();
        let known = [(1, 0), (0, 0), (1, 1)].map(|it| is_known(it, now + AGE_MAX));
        assert_eq!(known, [true, false, false]);
        assert!(!is_known((9, 0), now + 2 * AGE_MAX));
    }
}
