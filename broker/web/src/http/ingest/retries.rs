//! Recognizes a request of remote write that its sender repeats, so that the partitions that have
//! committed its samples do not get them again. Samples have their own times, so an equal body is
//! never new data.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

const COMMITS_MAX: usize = 65_536;
const AGE_MAX: Duration = Duration::from_secs(300);

/// The hash of a body with its topic, and a partition.
type Commit = (u64, i32);

#[derive(Default)]
pub(super) struct RecentCommits {
    all: HashSet<Commit>,
    by_age: VecDeque<(Instant, Commit)>,
}

impl RecentCommits {
    pub fn contains(&mut self, commit: Commit, now: Instant) -> bool {
        self.expire(now);
        self.all.contains(&commit)
    }

    pub fn insert(&mut self, commit: Commit, now: Instant) {
        if self.all.insert(commit) {
            self.by_age.push_back((now, commit));
        }
        self.expire(now);
    }

    fn expire(&mut self, now: Instant) {
        while let Some((time, commit)) = self.by_age.front()
            && (self.all.len() > COMMITS_MAX || now.duration_since(*time) > AGE_MAX)
        {
            self.all.remove(commit);
            self.by_age.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_forgotten_by_number_and_by_age() {
        let (mut recent, now) = (RecentCommits::default(), Instant::now());
        (0..=COMMITS_MAX as u64).for_each(|hash| recent.insert((hash, 0), now));
        let known = [(0, 0), (1, 0), (1, 1)].map(|it| recent.contains(it, now + AGE_MAX));
        assert_eq!(known, [false, true, false]);
        assert!(!recent.contains((1, 0), now + 2 * AGE_MAX));
    }
}
