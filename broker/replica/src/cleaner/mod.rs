//! Compacts the logs of topics with `cleanup.policy=compact`, on threads of its own.
//!
//! A cleaner picks the dirtiest log of this broker, as Kafka's `LogCleanerManager` does, and
//! compacts it in steps (`streamgauge_storage::log::compaction`). The partition's shard only
//! reports what is committed, and swaps in the finished segments. Each replica compacts its own
//! log.

mod choice;
mod pace;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use streamgauge_storage::StorageError;
use streamgauge_storage::log::compaction::{CompactionSettings, Outcome, Step};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::replication::log_storage::fate_of_internal;
use crate::shard::view::{PartitionKey, PartitionView};
use crate::topics::TopicRegistry;
use streamgauge_config::{BrokerConfig, TopicConfig};
use streamgauge_process::clock;
use streamgauge_process::fatal::Failures;
use streamgauge_process::logging;
use streamgauge_process::meters::{Counter, Gauge};

use choice::Candidate;
use pace::Pace;

/// Compacts this broker's logs. Several threads may share one.
pub struct Cleaner {
    topics: Arc<TopicRegistry>,
    config: Arc<BrokerConfig>,
    pace: Pace,
    /// How long to sleep when there is no log to compact (`log.cleaner.backoff.ms`).
    backoff: watch::Sender<Duration>,
    logs: Mutex<Logs>,
    pub meters: CleanerMeters,
}

/// The cleaner's metrics.
#[derive(Debug, Default)]
pub struct CleanerMeters {
    pub runs: Counter,
    pub bytes_before: Counter,
    pub bytes_after: Counter,
    /// The part of the dirtiest log that is not compacted, in percent.
    pub dirty_percent_max: Gauge,
    /// When a thread last looked for a log to compact, in milliseconds since the epoch.
    pub looked_at_ms: Gauge,
    /// This and the next two gauges describe the most recent compaction.
    pub run_ms: Gauge,
    pub recopied_percent: Gauge,
    pub key_memory_percent: Gauge,
    /// Logs that could not be compacted.
    pub given_up: Gauge,
}

/// The logs that no cleaner thread may choose.
#[derive(Default)]
struct Logs {
    /// Logs that a thread is compacting.
    under_way: HashSet<PartitionKey>,
    /// Logs whose compaction failed temporarily. They are retried after all other logs.
    passed_over: HashSet<PartitionKey>,
    /// Logs that cannot be compacted. Each opened replica has its own view, so storing the view
    /// lets a replacement replica be tried again.
    given_up: HashMap<PartitionKey, Weak<PartitionView>>,
}

impl Logs {
    fn may_choose(&self, view: &Arc<PartitionView>) -> bool {
        let key = view.key();
        let given_up = self.given_up.get(&key);
        !self.under_way.contains(&key)
            && !self.passed_over.contains(&key)
            && !given_up.is_some_and(|given_up| std::ptr::eq(given_up.as_ptr(), Arc::as_ptr(view)))
    }
}

/// A guard that stops other threads from choosing a log while this one compacts it.
struct Claim<'a> {
    cleaner: &'a Cleaner,
    key: PartitionKey,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.cleaner.logs().under_way.remove(&self.key);
    }
}

fn millis(ms: i64) -> Duration {
    Duration::from_millis(ms.unsigned_abs())
}

impl Cleaner {
    pub fn new(topics: Arc<TopicRegistry>, config: Arc<BrokerConfig>) -> Self {
        let meters = CleanerMeters::default();
        meters.looked_at_ms.set(clock::now_ms());
        Self {
            topics,
            pace: Pace::new(config.log_cleaner_io_max_bytes_per_second),
            backoff: watch::Sender::new(millis(config.log_cleaner_backoff_ms)),
            config,
            logs: Mutex::default(),
            meters,
        }
    }

    /// Starts the cleaner threads. They end soon after `stopping` becomes true.
    pub fn start(
        self: &Arc<Self>,
        stopping: &watch::Receiver<bool>,
        failures: &Failures,
    ) -> std::io::Result<Vec<JoinHandle<()>>> {
        let start = |number| {
            let (cleaner, stopping) = (Arc::clone(self), stopping.clone());
            let (failures, name) = (failures.clone(), format!("cleaner-{number}"));
            // The work blocks, so it has a thread and a runtime to itself.
            let runtime = tokio::runtime::Builder::new_current_thread()
                .on_thread_park(streamgauge_process::heap::trim)
                .enable_time()
                .build()?;
            std::thread::Builder::new()
                .name(name.clone())
                .spawn(move || {
                    failures.guard(&name, || runtime.block_on(cleaner.run(stopping)));
                })
        };
        (0..self.config.log_cleaner_threads).map(start).collect()
    }

    /// Compacts one log after another until `stopping` is true. Blocks the thread briefly at times.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        if !self.config.log_cleaner_enable {
            return;
        }
        // Start with a backoff, so that partitions and jobs recover before a large compaction.
        let mut had_work = false;
        while !*stopping.borrow_and_update() {
            let work = async {
                if !had_work {
                    self.back_off().await;
                }
                had_work = self.compact_dirtiest().await;
            };
            tokio::select! {
                biased;
                changed = stopping.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = work => {}
            }
        }
    }

    /// Sets the dynamic value of `log.cleaner.backoff.ms`, or with `None` restores the static one.
    /// It also applies to waits in progress.
    pub fn set_backoff_ms(&self, dynamic_ms: Option<i64>) {
        let next = millis(dynamic_ms.unwrap_or(self.config.log_cleaner_backoff_ms));
        self.backoff
            .send_if_modified(|backoff| std::mem::replace(backoff, next) != next);
    }

    async fn back_off(&self) {
        let (begun, mut backoff) = (Instant::now(), self.backoff.subscribe());
        loop {
            let left = backoff.borrow_and_update().saturating_sub(begun.elapsed());
            if tokio::time::timeout(left, backoff.changed()).await.is_err() {
                return;
            }
        }
    }

    fn logs(&self) -> MutexGuard<'_, Logs> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compacts the dirtiest log that is due. Returns false if there was none.
    async fn compact_dirtiest(&self) -> bool {
        let now_ms = clock::now_ms();
        self.meters.looked_at_ms.set(now_ms);
        // Compaction lags and tombstone retention are ages, so they need a reliable clock.
        if !clock::may_expire() {
            return false;
        }
        let candidate = {
            // Hold the lock until the log is claimed, so that no other thread chooses it.
            let mut logs = self.logs();
            logs.given_up.retain(|_, view| view.strong_count() > 0);
            self.meters.given_up.set(logs.given_up.len() as i64);
            let (candidate, dirtiest) =
                choice::dirtiest(&self.topics, |view| logs.may_choose(view), now_ms);
            if logs.passed_over.is_empty() {
                self.meters.dirty_percent_max.set((dirtiest * 100.0) as i64);
            }
            match &candidate {
                Some(candidate) => drop(logs.under_way.insert(candidate.key())),
                None => logs.passed_over.clear(),
            }
            candidate
        };
        let Some(candidate) = candidate else {
            return false;
        };
        let key = candidate.key();
        let _claim = Claim { cleaner: self, key };
        let begun = Instant::now();
        match self.compact(&candidate).await {
            Ok(Some(outcome)) => self.note(&candidate, &outcome, begun.elapsed()),
            // Retry later: the log has changed since it was chosen (it may have been deleted), or
            // it currently accepts no writes.
            Ok(None) => drop(self.logs().passed_over.insert(key)),
            Err(error) if error.lacks_room() => {
                logging::warn!(partition = %candidate, %error, "the log could not be compacted");
                // Try the other logs first: they may need less disk space, and free some.
                self.logs().passed_over.insert(key);
            }
            Err(error) => {
                logging::error!(
                    partition = %candidate,
                    %error,
                    "the log cannot be compacted, and grows until the broker is started again"
                );
                let view = candidate.partition.view();
                self.logs().given_up.insert(key, Arc::downgrade(view));
                if matches!(error, StorageError::Corrupt(_)) {
                    candidate.partition.damaged(error);
                }
            }
        }
        true
    }

    async fn compact(&self, candidate: &Candidate) -> Result<Option<Outcome>, StorageError> {
        let partition = &candidate.partition;
        let settings = self.settings(&candidate.config);
        let Some(mut compaction) = partition.begin_compaction(settings).await? else {
            return Ok(None);
        };
        loop {
            match compaction.step()? {
                Step::Worked(bytes) => self.pace.spend(bytes).await,
                Step::Cleaned(cleaned) => {
                    if !partition.swap_in(cleaned).await? {
                        return Ok(None);
                    }
                }
                Step::Done(outcome) => {
                    partition.compacted(outcome.compacted_to);
                    return Ok(Some(outcome));
                }
                Step::Gone => return Ok(None),
            }
        }
    }

    fn settings(&self, topic: &TopicConfig) -> CompactionSettings {
        let threads = self.config.log_cleaner_threads.max(1) as u64;
        CompactionSettings {
            delete_retention_ms: topic.delete_retention_ms,
            lag_ms_min: topic.min_compaction_lag_ms,
            key_bytes_max: self.config.log_cleaner_dedupe_buffer_size / threads,
            load_factor: self.config.log_cleaner_io_buffer_load_factor,
            internal: fate_of_internal,
        }
    }

    fn note(&self, candidate: &Candidate, outcome: &Outcome, took: Duration) {
        let Outcome {
            compacted_to,
            bytes_before,
            bytes_after,
            key_utilization,
        } = *outcome;
        let run_ms = i64::try_from(took.as_millis()).unwrap_or(i64::MAX);
        logging::info!(
            partition = %candidate,
            compacted_to,
            bytes_before,
            bytes_after,
            run_ms,
            "compacted a log"
        );
        let meters = &self.meters;
        meters.runs.add(1);
        meters.bytes_before.add(bytes_before);
        meters.bytes_after.add(bytes_after);
        meters.run_ms.set(run_ms);
        let percent = |part: f64| (part * 100.0) as i64;
        let recopied = bytes_after as f64 / bytes_before.max(1) as f64;
        meters.recopied_percent.set(percent(recopied));
        meters.key_memory_percent.set(percent(key_utilization));
    }
}
