//! The merge task of one internal partition: restores the state, replays the log, applies newly
//! committed batches, sends outputs and writes checkpoints.

mod applying;
mod checkpointing;
mod cleaning;
mod in_place;
mod limits;
mod publishing;
mod relief;
mod rules;
mod runs;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use streamgauge_catalog::version::Version;
use streamgauge_logical_plan::declaration::Limits;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::merge::{Merger, MergerConfig};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::exchange::ExchangeLogs;
use super::merge_links::{MergeLinks, MergeState};
use super::output::{OutputLogs, OutputWriter};
use crate::config::Clock;
use crate::error::JobError;
use crate::offset_stats::LedgerWriter;
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::{JobLog, LogError};
use crate::safeguards::budget::Share;
use crate::safeguards::crashes::Activity;
use crate::source::schemas::ResultSchema;
use crate::state::checkpoint::{CheckpointPolicy, Checkpoints};
use crate::state::internal::{Fence, StartMark};
use crate::state::scan::{Found, scan};
use crate::status::limits::DiskUse;
use crate::status::requests::ForecastRequest;
use relief::Pause;

/// How often a task that waits for memory checks whether other jobs have freed some.
const BUDGET_INTERVAL: Duration = Duration::from_secs(1);

/// Metadata changes wake a task at most this often, since every new job notifies all others.
const SETTINGS_INTERVAL: Duration = Duration::from_millis(500);

/// The inputs and dependencies of a merge task.
pub struct MergeTask {
    pub plan: Arc<Plan>,
    pub internal_partition: i32,
    pub internal_partitions: i32,
    pub source_partitions: i32,
    pub start: Arc<StartMark>,
    pub(super) version: Version,
    pub log: Arc<dyn JobLog>,
    /// The logs for results, late records and dead letters.
    pub output_logs: Vec<Option<OutputLogs>>,
    pub(super) result_schema: Option<ResultSchema>,
    pub first_producer_id: i64,
    pub config: MergerConfig,
    /// Provides the broker's limits, such as how much memory the state may use.
    pub cluster: Arc<dyn JobCluster>,
    pub policy: CheckpointPolicy,
    pub clock: Clock,
    pub requests: mpsc::Receiver<oneshot::Sender<MergeState>>,
    /// Requests for an anomaly rule's forecast, which charts display.
    pub forecast_requests: mpsc::Receiver<ForecastRequest>,
    pub links: MergeLinks,
    pub limits: Limits,
    pub broker_id: i32,
    /// The derived partitions to which the task writes. Only the last stage has any.
    pub targets: Range<i32>,
    pub(super) exchange_logs: ExchangeLogs,
    /// True if the task's input is exchanges from an earlier stage, not batches from combine.
    pub is_later_stage: bool,
    pub stop: watch::Receiver<bool>,
}

struct Running {
    task: MergeTask,
    merger: Merger,
    outputs: OutputWriter,
    checkpoints: Checkpoints,
    runs: runs::Runs,
    cleaning: cleaning::Cleaning,
    ledger_writer: LedgerWriter,
    /// The timestamp of the last batch.
    batch_at_ms: i64,
    /// When the coverage of the rules was last published.
    covered_at_ms: i64,
    /// The next internal offset to read.
    position: i64,
    /// Batches below this offset are replayed; nobody is notified if they are refused.
    live_from: i64,
    fence: Fence,
    /// The result size limit from the last batch. Exchanges forward it to the last stage.
    result_bytes_max: usize,
    waiting: Vec<(i64, oneshot::Sender<MergeState>)>,
    /// Set while the state is too large for the next batch.
    pause: Option<Pause>,
    /// True while the state is too large for the rest of the last batch.
    is_interrupted: bool,
    share: Share,
    /// The number of replicas of the internal partition.
    replicas: usize,
    /// This and `disk` are as of the last [`Running::update_limits`].
    cache_bytes_max: usize,
    disk: DiskUse,
    /// The rows that the merger had counted at the last checkpoint.
    checkpointed_rows: u64,
    restored_at: Instant,
    /// See [`Share::awaits_restores`].
    awaits_restores: bool,
    activity: Arc<Activity>,
    /// A separate crash-detector activity, since checkpoints are written in the middle of batches.
    checkpoint_activity: Arc<Activity>,
    /// Batches below this offset are applied even if the state is full, because the last of them
    /// closes a window.
    relief_at: i64,
    /// Like `relief_at`, but because more keys expire by this offset than the batches add.
    drain_to: i64,
    /// The alert rules that the merger evaluates. `None` if the job has none, or until they are
    /// read from the log.
    rules: Option<StartMark>,
    /// The in-flight append of the task's own alert rules, if any.
    changing_rules: Option<BoxFuture<'static, Result<i64, LogError>>>,
    /// The delay before the next append of the alert rules.
    rules_pause: Duration,
}

impl MergeTask {
    /// Runs until it is stopped. `found` is the result of [`crate::state::scan::scan`], if the log
    /// has already been scanned.
    pub fn run(self, found: Option<Found>) -> impl Future<Output = Result<(), JobError>> {
        let restoring = self.cluster.state_budget().begin_restore();
        self.restore_and_run(found, restoring)
    }

    async fn restore_and_run(
        self,
        found: Option<Found>,
        restoring: Arc<()>,
    ) -> Result<(), JobError> {
        let found = match found {
            Some(found) => found,
            None => {
                self.log.catch_up().await?;
                scan(&self.log).await?
            }
        };
        let latest = found.chain.as_ref().map(|chain| &chain.latest().meta);
        if latest.is_some_and(|meta| meta.has_runs()) && self.log.parts().is_none() {
            drop(restoring);
            return self.wait_for_replica().await;
        }
        let mut running = Running::restore(self, found).await?;
        running.note_live_runs();
        running.update_limits();
        running.examine_log();
        drop(restoring);
        let mut result = running.run().await;
        if let Some(error) = running.merger.run_error().cloned() {
            result = Err(running.runs.reader.failure(&error).await);
        }
        // Wait for all in-flight outputs, so that the next task finds the final sequence numbers.
        let drained = running.outputs.drain().await;
        result.and(drained)
    }
}

impl Running {
    fn follow_compression(&mut self) {
        let (plan, cluster) = (&self.task.plan, &self.task.cluster);
        let topics = [
            Some(&plan.topic),
            plan.late_topic.as_ref(),
            plan.dead_letter_topic.as_ref(),
        ];
        self.outputs.compression = topics.map(|it| cluster.compression(it.unwrap_or(&plan.topic)));
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let notify = Arc::new(Notify::new());
        let mut stop = self.task.stop.clone();
        let mut settings = self.task.cluster.changes();
        let mut settings_due_at = Instant::now();
        let mut held_below = self.task.links.held_below.subscribe();
        loop {
            if *stop.borrow_and_update() {
                return self.finish().await;
            }
            settings.borrow_and_update();
            self.task.log.wake(&notify);
            let was_behind = self.is_behind_with_runs();
            let has_applied = self.apply_available().await?;
            self.update_limits();
            if !has_applied {
                self.change_rules()?;
                self.fit_cache();
            }
            let has_flushed = self.maintain_runs()?;
            let progressed =
                has_applied || has_flushed || (was_behind && !self.is_behind_with_runs());
            // Publish the ledger before responding, so that a handover sees the version's gaps.
            if let Some(ledger) = self.ledger_writer.take_change() {
                let status = &self.task.links.status;
                status.set_losses(
                    self.task.internal_partition,
                    self.ledger_writer.losses.report(),
                );
                status.set_ledger(self.task.internal_partition, ledger);
                self.publish_coverage();
            }
            self.answer_requests();
            self.publish();
            if self.is_checkpoint_due() {
                self.begin_checkpoint().await?;
            }
            self.write_chunks()?;
            if progressed {
                // Let other tasks run between two chunks.
                tokio::task::yield_now().await;
            }
            let now_ms = (self.task.clock)();
            let due_in = self.checkpoints.due_at_ms() - now_ms;
            // Poll less often mid-batch: no checkpoint can begin, and the batch may be waiting for
            // a limit or a later stage.
            let least_ms = if self.merger.is_done() { 1 } else { 100 };
            let due = Duration::from_millis(due_in.max(least_ms).unsigned_abs());
            let follows_others = self.pause.is_some()
                || self.is_interrupted
                || self.awaits_restores
                || self.runs.is_obstructed()
                || self.has_large_cache();
            tokio::select! {
                biased;
                changed = stop.changed() => if changed.is_err() { return self.finish().await; },
                Some(reply) = self.task.requests.recv() => {
                    self.waiting.retain(|(_, reply)| !reply.is_closed());
                    if self.task.is_later_stage {
                        // Catch up first, since the tasks that append here may run on other
                        // brokers.
                        self.task.log.catch_up().await?;
                    }
                    // Respond once the task reaches this offset, which follows all acknowledged
                    // appends.
                    self.waiting.push((self.task.log.appended_end(), reply));
                }
                Some(forecast_request) = self.task.forecast_requests.recv() => {
                    let ForecastRequest { group, alert, starts_ms, reply } = forecast_request;
                    // The requester may have gone away.
                    drop(reply.send(self.merger.forecast_at(&group, &alert, &starts_ms)));
                }
                answered = self.outputs.next_answer(), if !self.outputs.is_drained() => answered?,
                changed = answer_of(&mut self.changing_rules), if self.changing_rules.is_some() => {
                    // The rules take effect when their batch is read back from the log.
                    changed?;
                }
                written = self.checkpoints.advance(now_ms), if self.checkpoints.is_appending() => {
                    written?;
                    self.forget_dead_runs();
                }
                written = self.runs.writer.next() => self.take_run(written?)?,
                () = std::future::ready(()), if progressed => {}
                () = notify.notified() => {}
                Ok(()) = changed_from(&mut settings, settings_due_at) => settings_due_at = Instant::now() + SETTINGS_INTERVAL,
                Ok(()) = held_below.changed() => {}
                () = tokio::time::sleep(BUDGET_INTERVAL), if follows_others => {}
                () = tokio::time::sleep(due), if self.checkpoints.is_wanted() && !self.checkpoints.is_writing() => {}
            }
        }
    }
}

async fn changed_from(
    settings: &mut watch::Receiver<u64>,
    at: Instant,
) -> Result<(), watch::error::RecvError> {
    if Instant::now() < at {
        tokio::time::sleep_until(at).await;
    }
    settings.changed().await
}

/// Waits for the in-flight append of alert rules, if there is one.
async fn answer_of(
    append: &mut Option<BoxFuture<'static, Result<i64, LogError>>>,
) -> Result<(), JobError> {
    if let Some(appending) = append {
        let answer = appending.await;
        *append = None;
        answer.map_err(|error| JobError::retry("the rules cannot be appended", error))?;
    }
    Ok(())
}
