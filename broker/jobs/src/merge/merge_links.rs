//! Creates merge tasks, and connects them to the rest of their job, on any broker.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use streamgauge_aggregates::window::Window;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_replica::shard::derived_times::DerivedTimes;
use streamgauge_stream::combine::SourceRange;
use streamgauge_stream::combine::broadcast::TableSummary;
use streamgauge_stream::merge::MergerConfig;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::exchange::ExchangeLogs;
use super::merge_task::MergeTask;
use super::opening::{later_stages, targets};
use super::output::OutputLogs;
use super::writer_times::WriterTimes;
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::source::schemas::ResultSchema;
use crate::spec::{JobContext, JobSpec};
use crate::state::internal::StartMark;
use crate::status::StatusCell;
use crate::status::pauses::Pauses;
use crate::status::requests::ForecastRequest;

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The description of a merge task, which can be sent to another broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeSetup {
    pub spec: JobSpec,
    pub start: StartMark,
    pub partition: i32,
    /// The registry id of the results' Avro schema.
    pub schema_id: Option<i32>,
}

/// The logs that a merge task reads and writes.
#[derive(Clone)]
pub struct MergeLogs {
    pub internal: Arc<dyn JobLog>,
    /// See [`super::output::output_logs`].
    pub outputs: Vec<Option<OutputLogs>>,
    pub(super) exchanges: ExchangeLogs,
}

/// The channels and shared state through which a merge task reports its progress.
#[derive(Clone)]
pub struct MergeLinks {
    pub status: Arc<StatusCell>,
    pub pauses: Arc<Pauses>,
    /// Everything below this internal offset has been applied.
    pub applied: Arc<AtomicI64>,
    /// The event time that each merge task of a flow is waiting for. Read by combine.
    pub awaited: watch::Sender<Vec<Option<i64>>>,
    /// For each merge task, the next watermark at which its tree emits final results or drops
    /// state.
    pub next_final: watch::Sender<Vec<Option<i64>>>,
    /// The time up to which the results are complete. The tasks update it through `times`.
    pub derived_times: Arc<DerivedTimes>,
    pub times: Arc<WriterTimes>,
    /// Incremented when merge refuses a newly appended batch, which makes combine restart.
    pub refusals: watch::Sender<u64>,
    /// Tasks of internal partitions below this one pause for a later stage; see
    /// [`super::throttle`].
    pub held_below: watch::Sender<i32>,
    /// Notified when any of the values above may have changed.
    pub published: Arc<Notify>,
}

/// The state of a merge task from which a new combiner starts; see `Combiner::set_internal_state`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MergeState {
    #[serde(rename = "covers")]
    pub offset_ranges: Vec<(i32, SourceRange)>,
    pub watermark: i64,
    pub reported_to: i64,
    pub open_panes: Vec<Window>,
    /// See `Merger::newest_result_ms`.
    pub newest_result_ms: Option<i64>,
    /// The epoch of the last fence that was applied.
    pub epoch: u64,
    /// True if all outputs of this state are committed.
    pub is_written: bool,
    /// `SourceCounts::current_at_ms` for each source partition.
    #[serde(default)]
    pub current_at_ms: Vec<(i32, i64)>,
    /// `SourceCounts::table` for each source partition.
    #[serde(default)]
    pub tables: Vec<(i32, TableSummary)>,
    /// See `Merger::source_position`.
    #[serde(default)]
    pub source_position: u64,
    /// See `Merger::floor`.
    #[serde(default)]
    pub floor: Option<i64>,
    /// The latest event time of all sources; see `SourceCounts::newest_ms`.
    #[serde(default)]
    pub newest_ms: Option<i64>,
    /// See `Ledger::newest_by_source`.
    #[serde(default)]
    pub newest_by_source: Vec<(i32, i64)>,
    /// When the last batch was sent; 0 if that is unknown.
    #[serde(default)]
    pub batch_at_ms: i64,
}

/// A handle through which a job's other tasks query a merge task.
#[derive(Clone)]
pub struct MergeHandle {
    pub requests: mpsc::Sender<oneshot::Sender<MergeState>>,
    /// See [`MergeLinks::applied`].
    pub applied: Arc<AtomicI64>,
}

/// Requests each merge task's state, as of when it has applied everything now in its log.
pub async fn states(merges: &[MergeHandle]) -> Result<Vec<MergeState>, JobError> {
    try_join_all(merges.iter().map(MergeHandle::state)).await
}

/// Waits for each merge task in turn until its outputs are committed and `is_ready` accepts its
/// state, given the earlier tasks' states. Stages are in partition order, so everything that was in
/// the first stage's logs has then passed through all stages.
pub async fn written_states(
    merges: &[MergeHandle],
    is_ready: impl Fn(&[MergeState], &MergeState) -> bool,
) -> Result<Vec<MergeState>, JobError> {
    let mut found = Vec::new();
    while let Some(merge) = merges.get(found.len()) {
        let state = merge.state().await?;
        match state.is_written && is_ready(&found, &state) {
            true => found.push(state),
            false => tokio::time::sleep(LOOK_INTERVAL).await,
        }
    }
    Ok(found)
}

impl MergeHandle {
    async fn state(&self) -> Result<MergeState, JobError> {
        loop {
            let (reply, answer) = oneshot::channel();
            let sent = self.requests.send(reply).await;
            sent.map_err(|_| JobError::Retry("a merge task has ended".to_owned()))?;
            // Retry if the request is dropped, which happens when the task moves to another broker.
            if let Ok(state) = answer.await {
                return Ok(state);
            }
        }
    }
}

impl MergeSetup {
    pub fn task(
        &self,
        job: &JobContext,
        logs: MergeLogs,
        links: MergeLinks,
        requests: mpsc::Receiver<oneshot::Sender<MergeState>>,
        forecast_requests: mpsc::Receiver<ForecastRequest>,
        stop: watch::Receiver<bool>,
    ) -> MergeTask {
        let (spec, schema) = (&self.spec, self.schema_id.zip(job.plan.avro.clone()));
        let targets = targets(spec, &job.plan, self.partition);
        let later = later_stages(&job.plan, spec.internal.partitions);
        MergeTask {
            plan: Arc::clone(&job.plan),
            internal_partition: self.partition,
            internal_partitions: spec.internal.partitions,
            source_partitions: spec.inputs.iter().map(|input| input.topic.partitions).sum(),
            start: Arc::new(self.start.clone()),
            version: spec.version.clone(),
            log: logs.internal,
            output_logs: logs.outputs,
            result_schema: schema.map(|(id, avro)| ResultSchema { id, avro }),
            first_producer_id: spec.first_producer_id,
            config: MergerConfig {
                targets: targets.len().max(1),
                ..job.config.merger
            },
            cluster: Arc::clone(&job.cluster),
            policy: job.config.checkpoints,
            clock: Arc::clone(&job.config.clock),
            limits: spec.limits,
            broker_id: job.config.broker_id,
            targets,
            exchange_logs: logs.exchanges,
            is_later_stage: later.contains(&self.partition),
            links,
            requests,
            forecast_requests,
            stop,
        }
    }
}

impl MergeLinks {
    pub fn new(
        spec: &JobSpec,
        plan: &Plan,
        status: Arc<StatusCell>,
        derived_times: Arc<DerivedTimes>,
    ) -> MergeLinks {
        let no_times =
            || watch::channel(vec![None; spec.internal.partitions.unsigned_abs() as usize]).0;
        MergeLinks {
            pauses: Arc::new(Pauses::new(spec.name.clone(), Arc::clone(&status))),
            status,
            applied: Arc::default(),
            awaited: no_times(),
            next_final: no_times(),
            times: Arc::new(WriterTimes::new(spec, plan, Arc::clone(&derived_times))),
            derived_times,
            refusals: watch::channel(0).0,
            held_below: watch::channel(0).0,
            published: Arc::default(),
        }
    }

    pub fn set_awaited(&self, partition: i32, next_due: Option<i64>, next_final: Option<i64>) {
        for (times, time) in [(&self.awaited, next_due), (&self.next_final, next_final)] {
            times.send_if_modified(|times| {
                let own = times.get_mut(partition.unsigned_abs() as usize);
                own.is_some_and(|own| std::mem::replace(own, time) != time)
            });
        }
    }

    pub fn hold_below(&self, partition: i32) {
        let changes = |held: &mut i32| std::mem::replace(held, partition) != partition;
        self.held_below.send_if_modified(changes);
    }

    pub fn note_refusal(&self) {
        self.refusals.send_modify(|refusals| *refusals += 1);
    }
}
