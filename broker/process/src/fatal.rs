//! Ends a broker that has lost an essential part: a shard, the metadata's writer or applier, or a
//! task that keeps the broker in step with its cluster.
//!
//! Such a broker would keep accepting connections, and respond wrongly or never. Each essential
//! part therefore runs under a guard that reports its panic here, and `server::serve` ends the
//! process at the first report. It closes nothing first: the data directory survives `kill -9`.
//! Tests and simulators run brokers in their own process, and decide for themselves what a report
//! means.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The failure of an essential part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{part} has failed: {reason}")]
pub struct Failure {
    pub part: String,
    /// The message of the panic, or the error with which the part ended.
    pub reason: String,
}

/// Collects the failures of one broker. Clones share them.
#[derive(Debug, Clone)]
pub struct Failures {
    first: watch::Sender<Option<Failure>>,
}

impl Default for Failures {
    fn default() -> Self {
        Self {
            first: watch::Sender::new(None),
        }
    }
}

impl Failures {
    /// Reports a failure. Only the first counts, since later ones tend to follow from it.
    pub fn report(&self, part: &str, reason: impl ToString) {
        self.first.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert_with(|| Failure {
                part: part.to_owned(),
                reason: reason.to_string(),
            });
            is_first
        });
    }

    /// Runs the body of a thread, and reports its panic.
    pub fn guard(&self, part: &str, body: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
            self.report(part, message(&*panic));
        }
    }

    /// Wraps a task so that its panic is reported. Dropping the task does not count as a failure.
    pub fn guarded<F: Future<Output = ()>>(
        &self,
        part: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let failures = self.clone();
        async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                failures.report(part, message(&*panic));
            }
        }
    }

    /// Spawns a task whose panic is reported. Must be called within a tokio runtime.
    pub fn spawn(
        &self,
        part: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        tokio::spawn(self.guarded(part, task))
    }

    /// The first failure, if there has been one.
    pub fn heard(&self) -> Option<Failure> {
        self.first.borrow().clone()
    }

    /// Waits until a part has failed, and returns the first failure.
    pub async fn first(&self) -> Failure {
        let mut reports = self.first.subscribe();
        loop {
            if let Some(failure) = self.heard() {
                return failure;
            }
            // This cannot fail, since `self` holds the sender.
            drop(reports.changed().await);
        }
    }
}

/// The message of a panic that was caught.
pub fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("a panic without a message")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_panic_is_reported_with_its_part_and_message() {
        let failures = Failures::default();
        let heard = tokio::spawn({
            let failures = failures.clone();
            async move { failures.first().await }
        });
        let offset = 7;
        failures
            .spawn(
                "applier",
                async move { panic!("offset {offset} went back") },
            )
            .await
            .unwrap();
        failures.guard("shard-0", || panic!("follows from that"));
        let expected = Failure {
            part: "applier".into(),
            reason: "offset 7 went back".into(),
        };
        assert_eq!(heard.await.unwrap(), expected);
        assert_eq!(failures.first().await, expected, "late ones hear it too");
    }

    #[tokio::test]
    async fn parts_that_end_or_are_stopped_have_not_failed() {
        let failures = Failures::default();
        failures.guard("shard-0", || {});
        failures.spawn("writer", async {}).await.unwrap();
        let endless = failures.spawn("applier", std::future::pending());
        endless.abort();
        assert!(endless.await.unwrap_err().is_cancelled());
        assert_eq!(failures.heard(), None);
    }
}
