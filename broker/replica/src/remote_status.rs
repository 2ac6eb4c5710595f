//! The traffic and the failures of the remote store, for metrics and the built-in alert.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_process::logging;
use streamgauge_process::meters::Counter;
use tokio::time::Instant;

/// The maximum number of failures that are stored. Further ones are only counted.
const FAILURES_MAX: usize = 1_000;

#[derive(Default)]
pub struct RemoteStatus {
    pub uploaded_bytes: Counter,
    pub downloaded_bytes: Counter,
    pub errors: Counter,
    /// The total time for which uploads have waited for the throttle.
    pub throttled_ms: Counter,
    cached_bytes: AtomicU64,
    /// The current failures, keyed by the `subject` that failed.
    failures: Mutex<BTreeMap<String, Failure>>,
}

struct Failure {
    reason: String,
    /// When the failure expires; `None` if it lasts until a success clears it.
    ends_at: Option<Instant>,
}

impl RemoteStatus {
    /// Records a failure. With a `lifetime`, it expires unless it is recorded again.
    pub fn fail(&self, subject: &str, reason: &str, lifetime: Option<Duration>) {
        self.errors.add(1);
        let mut failures = self.current();
        if !failures.contains_key(subject) {
            if failures.len() >= FAILURES_MAX {
                return;
            }
            logging::warn!(subject, reason, "the remote store fails");
        }
        let failure = Failure {
            reason: reason.to_owned(),
            ends_at: lifetime.map(|lifetime| Instant::now() + lifetime),
        };
        failures.insert(subject.to_owned(), failure);
    }

    /// Updates the total of cached bytes after one of the caches has changed size.
    pub fn note_cached(&self, bytes_before: u64, bytes: u64) {
        let change = bytes.wrapping_sub(bytes_before);
        self.cached_bytes.fetch_add(change, Ordering::Relaxed);
    }

    pub fn cached_bytes(&self) -> u64 {
        self.cached_bytes.load(Ordering::Relaxed)
    }

    pub fn clear(&self, subject: &str) {
        self.current().remove(subject);
    }

    /// Describes the first current failure and counts the others; `None` if there are none.
    pub fn failure(&self) -> Option<String> {
        let failures = self.current();
        let (subject, Failure { reason, .. }) = failures.first_key_value()?;
        Some(match failures.len() - 1 {
            0 => format!("{subject}: {reason}"),
            more => format!("{subject} and {more} more: {reason}"),
        })
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<String, Failure>> {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        failures.retain(|_, failure| failure.ends_at.is_none_or(|end| end > now));
        failures
    }
}
