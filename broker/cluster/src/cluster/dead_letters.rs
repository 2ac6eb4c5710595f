//! This broker's recent failures to write dead letters. Share-partitions record them, and the
//! built-in alerts read them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How long a failure is reported, since a dropped dead letter leaves no lasting state to check.
const RETENTION_MS: i64 = 15 * 60_000;
const GROUPS_MAX: usize = 20;

/// The latest failure of each share group, with its time on the steady clock.
#[derive(Debug, Default)]
pub struct DeadLetterFailures(Mutex<BTreeMap<String, (i64, String)>>);

impl DeadLetterFailures {
    /// Records a failure. At `GROUPS_MAX`, new groups are ignored, so existing alerts do not flap.
    pub fn note(&self, group: &str, failure: String, now_ms: i64) {
        let mut groups = self.unexpired(now_ms);
        if groups.len() < GROUPS_MAX || groups.contains_key(group) {
            groups.insert(group.to_owned(), (now_ms, failure));
        }
    }

    pub fn by_group(&self, now_ms: i64) -> BTreeMap<String, String> {
        let groups = self.unexpired(now_ms);
        let failures = groups
            .iter()
            .map(|(group, it)| (group.clone(), it.1.clone()));
        failures.collect()
    }

    fn unexpired(&self, now_ms: i64) -> MutexGuard<'_, BTreeMap<String, (i64, String)>> {
        let mut groups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        groups.retain(|_, (at_ms, _)| now_ms - *at_ms < RETENTION_MS);
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_bounded_and_expire_after_the_last_one() {
        let failures = DeadLetterFailures::default();
        for group in 0..=GROUPS_MAX {
            failures.note(&group.to_string(), "first".to_owned(), 0);
        }
        failures.note("0", "last".to_owned(), 5);
        assert_eq!(failures.by_group(5).len(), GROUPS_MAX);
        let left = BTreeMap::from([("0".to_owned(), "last".to_owned())]);
        assert_eq!(failures.by_group(RETENTION_MS), left);
        assert!(failures.by_group(RETENTION_MS + 5).is_empty());
    }
}
