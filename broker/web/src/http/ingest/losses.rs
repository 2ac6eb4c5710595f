//! Logs the OTLP items and samples that were rejected, because some senders do not report that.
//!
//! A topic's first rejection is logged at once. Later ones are logged as one total per interval.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_ingest::otlp::Rejected;
use streamgauge_process::logging;

const INTERVAL: Duration = Duration::from_secs(10);

/// For each topic with a recent log line, the items that were rejected since.
type Unlogged = BTreeMap<Arc<str>, Option<Rejected>>;

#[derive(Clone, Default)]
pub(super) struct Losses(Arc<Mutex<Unlogged>>);

impl Losses {
    pub fn report(&self, topic: &Arc<str>, rejected: Rejected) {
        let mut unlogged = self.lock();
        match unlogged.get_mut(topic) {
            Some(Some(earlier)) => earlier.items += rejected.items,
            Some(none) => *none = Some(rejected),
            None => {
                unlogged.insert(Arc::clone(topic), None);
                drop(unlogged);
                log(topic, &rejected);
                tokio::spawn(self.clone().log_later_ones(Arc::clone(topic)));
            }
        }
    }

    async fn log_later_ones(self, topic: Arc<str>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let mut unlogged = self.lock();
            let Some(rejected) = unlogged.get_mut(&topic).and_then(Option::take) else {
                unlogged.remove(&topic);
                return;
            };
            drop(unlogged);
            log(&topic, &rejected);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Unlogged> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn log(topic: &str, rejected: &Rejected) {
    let Rejected { items, cause, .. } = rejected;
    logging::warn!(%topic, items, %cause, "items of a request were rejected and are not stored");
}
