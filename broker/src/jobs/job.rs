//! Runs one job: its combine task and its merge tasks, over the logs of its topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use streamgauge_aggregator::change::{Change, check_change};
use streamgauge_aggregator::check::{SourceTopic, compile_over};
use streamgauge_aggregator::declaration::Start;
use streamgauge_aggregator::flow::source_id;
use streamgauge_aggregator::levels::Levels;
use streamgauge_aggregator::merge::MergerConfig;
use streamgauge_aggregator::plan::Plan;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use uuid::Uuid;

use super::cluster::{JobCluster, TopicInfo};
use super::combine_task::CombineTask;
use super::error::JobError;
use super::internal::{JoinedStart, StartMark};
use super::log::JobLog;
use super::merge_task::{MergeHandle, MergeTask};
use super::output::{OutputLogs, output_logs};
use super::pauses::Pauses;
use super::scan::{Found, scan};
use super::schemas::register_results;
use super::source_time::{SourceTime, SourceTimes};
use super::status::{Askable, JobState, StatusCell};
use super::{Clock, JobsConfig, internal_topic};

/// How long the other tasks of a job may take to end once one has ended.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);

/// How often to check whether a partition has a leader.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// After this long without a leader, the job's status says that the job waits for one. Elections
/// take less.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);

/// How often a running job may have something for the log.
const REMIND_INTERVAL: Duration = Duration::from_secs(1);

/// How often to check whether the logs of a running job still work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Everything that a job depends on. If any of it changes, the job is restarted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobSpec {
    /// The derived topic.
    pub name: String,
    pub derived: TopicInfo,
    pub internal: TopicInfo,
    /// In the order of [`Plan::inputs`].
    pub inputs: Vec<InputSpec>,
    pub late: Option<TopicInfo>,
    pub dead_letter: Option<TopicInfo>,
    pub declaration: String,
    /// The declaration of the source topic, if that has results on which alert rules are judged.
    pub source_declaration: Option<String>,
    /// See [`StartMark::allowed_lateness_ms`].
    pub allowed_lateness_ms: Option<i64>,
    pub first_producer_id: i64,
}

/// A topic that a job reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InputSpec {
    pub topic: TopicInfo,
    pub time: TimeSpec,
}

/// The source of knowledge about event times to come; see [`SourceTime`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeSpec {
    Records,
    Append,
    Processing,
    /// The job with this internal topic.
    Results {
        internal: TopicInfo,
        disorder_ms: i64,
        slack_ms: i64,
    },
    /// The same job, for alerts; see [`SourceTime::Reports`].
    Reports {
        internal: TopicInfo,
    },
}

/// Runs a job until it is stopped (`Ok`) or cannot go on. A job that has to wait for an upgrade of
/// this broker does that here.
pub async fn run_job(
    spec: JobSpec,
    plan: Arc<Plan>,
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    status: Arc<StatusCell>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    let topic = spec.name.clone();
    let ended = run(
        spec,
        plan,
        cluster,
        config,
        Arc::clone(&status),
        stop.clone(),
    );
    match ended.await {
        Err(JobError::Waits(reason)) => {
            if status.set(JobState::Waiting, Some(&reason)) {
                tracing::warn!(topic, reason, "aggregation waits");
            }
            drop(stop.wait_for(|stop| *stop).await);
            Ok(())
        }
        ended => ended,
    }
}

async fn run(
    spec: JobSpec,
    plan: Arc<Plan>,
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    status: Arc<StatusCell>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    let stopped = {
        let mut stop = stop.clone();
        async move { drop(stop.wait_for(|stop| *stop).await) }
    };
    let pauses = Arc::new(Pauses::new(spec.name.clone(), Arc::clone(&status)));
    let (tasks, stop_tasks) = tokio::select! {
        biased;
        () = stopped => return Ok(()),
        started = start(&spec, plan, &cluster, &config, &status, &pauses) => started?,
    };
    let mut tasks = tasks;
    pauses.show_running();
    let first = loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break Ok(()),
            ended = tasks.join_next() => match outcome(ended) {
                Ok(()) => break Err(JobError::Retry("a task has ended by itself".to_owned())),
                failed => break failed,
            },
            () = tokio::time::sleep(REMIND_INTERVAL) => status.remind((config.clock)()),
        }
    };
    stop_tasks.send_replace(true);
    let rest = async {
        let mut result = Ok(());
        while let Some(ended) = tasks.join_next().await {
            result = result.and(outcome(Some(ended)));
        }
        result
    };
    // Tasks that do not end in time are dropped with the set.
    let rest = tokio::time::timeout(STOP_TIME_MAX, rest)
        .await
        .unwrap_or(Ok(()));
    status.remind((config.clock)());
    first.and(rest)
}

fn outcome(
    ended: Option<Result<Result<(), JobError>, tokio::task::JoinError>>,
) -> Result<(), JobError> {
    match ended {
        None => Ok(()),
        Some(Ok(result)) => result,
        Some(Err(error)) => Err(JobError::retry("a task has failed", error)),
    }
}

async fn start(
    spec: &JobSpec,
    plan: Arc<Plan>,
    cluster: &Arc<dyn JobCluster>,
    config: &JobsConfig,
    status: &Arc<StatusCell>,
    pauses: &Arc<Pauses>,
) -> Result<(JoinSet<Result<(), JobError>>, watch::Sender<bool>), JobError> {
    let opening = Opening { cluster, status };
    let internal_name = internal_topic(&spec.name);
    let (mut sources, mut times) = (BTreeMap::new(), Vec::new());
    for (number, (name, input)) in plan.source_topics().iter().zip(&spec.inputs).enumerate() {
        let time = source_time(cluster, input.time).await?;
        for (partition, log) in (0..).zip(opening.logs(name, input.topic).await?) {
            sources.insert(source_id(number, partition), log);
            times.push((source_id(number, partition), time.clone()));
        }
    }
    let internals = opening.logs(&internal_name, spec.internal).await?;
    let derived = opening.logs(&spec.name, spec.derived).await?;
    let late = opening.side_logs(&plan.late_topic, spec.late).await?;
    let dead_letter = opening
        .side_logs(&plan.dead_letter_topic, spec.dead_letter)
        .await?;
    let first_internal = internals
        .first()
        .ok_or_else(|| JobError::Permanent("the internal topic has no partitions".to_owned()))?;
    first_internal.catch_up().await?;
    let found = scan(first_internal).await?;
    let mark = start_mark(spec, &plan, first_internal, &found, &sources, &config.clock).await?;
    let mark = Arc::new(mark);
    let result_schema = register_results(&*config.registry, &plan, status).await;
    let mut found_first = Some(found);

    // If this broker leads the first internal partition no longer, the job is about to be stopped.
    let derived_times = first_internal.derived_times().unwrap_or_default();
    derived_times.clear();

    let (stop_tasks, stop) = watch::channel(false);
    let (refused_tx, refused) = mpsc::channel(1);
    let (awaited_tx, awaited) = watch::channel(vec![None; internals.len()]);
    let mut tasks = JoinSet::new();
    let all = [&internals, &derived, &late, &dead_letter];
    let all = all
        .into_iter()
        .flatten()
        .chain(sources.values())
        .cloned()
        .collect();
    tasks.spawn(check_logs(all, stop.clone()));
    let mut merges = Vec::with_capacity(internals.len());
    let mut askable = Vec::with_capacity(internals.len());
    for (index, log) in internals.iter().enumerate() {
        let (requests_tx, requests) = mpsc::channel(4);
        let (questions_tx, questions) = mpsc::channel(4);
        askable.push(questions_tx);
        let applied = Arc::new(AtomicI64::new(0));
        merges.push(MergeHandle {
            requests: requests_tx,
            applied: Arc::clone(&applied),
        });
        let results = match plan.is_partitioned() {
            true => derived.get(index..=index).unwrap_or_default(),
            false => &derived,
        };
        let output_logs = output_logs(results, shared(&late, index), shared(&dead_letter, index))?;
        let task = MergeTask {
            plan: Arc::clone(&plan),
            internal_partition: i32::try_from(index).unwrap_or(i32::MAX),
            source_partitions: i32::try_from(sources.len()).unwrap_or(i32::MAX),
            start: Arc::clone(&mark),
            log: Arc::clone(log),
            output_logs,
            result_schema: result_schema.clone(),
            first_producer_id: spec.first_producer_id,
            config: MergerConfig {
                targets: results.len(),
                ..config.merger
            },
            awaited: awaited_tx.clone(),
            cluster: Arc::clone(cluster),
            pauses: Arc::clone(pauses),
            policy: config.checkpoints,
            clock: Arc::clone(&config.clock),
            status: Arc::clone(status),
            requests,
            questions,
            applied,
            derived_times: Arc::clone(&derived_times),
            refused: refused_tx.clone(),
            stop: stop.clone(),
        };
        let found: Option<Found> = found_first.take();
        tasks.spawn(async move {
            let found = match found {
                Some(found) => found,
                None => {
                    task.log.catch_up().await?;
                    scan(&task.log).await?
                }
            };
            task.run(found).await
        });
    }
    status.set_askable(Askable {
        plan: Arc::clone(&plan),
        merges: askable,
    });
    let combine = CombineTask {
        plan,
        combiner_id: config.broker_id,
        start: mark,
        times: SourceTimes::new(times),
        awaited,
        derived_times,
        sources,
        internals,
        merges,
        registry: Arc::clone(&config.registry),
        pauses: Arc::clone(pauses),
        flush_interval_ms: config.flush_interval_ms,
        clock: Arc::clone(&config.clock),
        status: Arc::clone(status),
        refused,
        stop,
    };
    tasks.spawn(combine.run());
    Ok((tasks, stop_tasks))
}

async fn source_time(
    cluster: &Arc<dyn JobCluster>,
    spec: TimeSpec,
) -> Result<SourceTime, JobError> {
    let first = |internal: TopicInfo| {
        let first = cluster.log(internal.topic_id, 0);
        first.ok_or_else(|| {
            JobError::Retry("the internal topic of the source's job is offline".to_owned())
        })
    };
    Ok(match spec {
        TimeSpec::Records => SourceTime::Records,
        TimeSpec::Append => SourceTime::Append,
        TimeSpec::Processing => SourceTime::Processing,
        TimeSpec::Results {
            internal,
            disorder_ms,
            slack_ms,
        } => SourceTime::Results {
            job: first(internal)?,
            disorder_ms,
            slack_ms,
        },
        TimeSpec::Reports { internal } => SourceTime::Reports(first(internal)?),
    })
}

/// Runs until the job is told to stop, and fails if one of the logs does. A task that waits for
/// such a log would wait for ever.
async fn check_logs(
    logs: Vec<Arc<dyn JobLog>>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    loop {
        for log in &logs {
            log.check()?;
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return Ok(()),
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Returns the start mark in the log, with the declaration that the job has now. Writes a mark if
/// the job begins now.
async fn start_mark(
    spec: &JobSpec,
    plan: &Plan,
    log: &Arc<dyn JobLog>,
    found: &Found,
    sources: &BTreeMap<i32, Arc<dyn JobLog>>,
    clock: &Clock,
) -> Result<StartMark, JobError> {
    if let Some(unreadable) = &found.unreadable {
        return Err(
            match unreadable.derived_topic_id == id_text(spec.derived.topic_id) {
                true => JobError::level(&spec.name, unreadable.error),
                false => JobError::Stale,
            },
        );
    }
    if let Some(mark) = found.start_mark() {
        return continued(spec, plan, mark);
    }
    if found.end_offset > 0 {
        return Err(JobError::Permanent(
            "the internal topic does not say where the job began: records were deleted from it"
                .to_owned(),
        ));
    }
    let inputs = plan.inputs().into_iter().zip(&spec.inputs).enumerate();
    let starts = inputs.map(|(number, ((source, _), input))| {
        let logs = sources.range(source_id(number, 0)..source_id(number + 1, 0));
        let offsets = logs.map(|(_, log)| match source.start {
            Start::Earliest => log.start_offset(),
            Start::Latest => log.stable_offset(),
        });
        JoinedStart {
            topic_id: id_text(input.topic.topic_id),
            start_offsets: offsets.collect(),
        }
    });
    let mut joined: Vec<JoinedStart> = starts.collect();
    let from = joined.remove(0);
    let mark = StartMark {
        derived_topic_id: id_text(spec.derived.topic_id),
        source_topic_id: from.topic_id,
        declaration: spec.declaration.clone(),
        source_declaration: spec.source_declaration.clone(),
        allowed_lateness_ms: spec.allowed_lateness_ms,
        start_offsets: from.start_offsets,
        joined,
        levels: Levels::KNOWN,
    };
    log.append(mark.to_batch((clock)())?).await?;
    // Read the mark back, because another broker may have begun the job at the same time.
    log.catch_up().await?;
    let found = scan(log).await?;
    let mark = found
        .start_mark()
        .ok_or_else(|| JobError::Retry("the job's beginning is not in its log yet".to_owned()))?;
    continued(spec, plan, mark)
}

/// Checks that the job may go on from the state to which the mark belongs. Returns the mark that
/// the next checkpoints get.
fn continued(spec: &JobSpec, plan: &Plan, mark: &StartMark) -> Result<StartMark, JobError> {
    if !mark.is_of_derived(spec.derived.topic_id) {
        return Err(JobError::Stale);
    }
    check_declaration(spec, plan, &mark.declaration)?;
    for (number, (name, input)) in plan.source_topics().iter().zip(&spec.inputs).enumerate() {
        if !mark.is_of_source(number, input.topic.topic_id) {
            return Err(JobError::Permanent(format!(
                "source topic '{name}' was deleted and created again; delete topic '{}' and create it again to begin anew",
                spec.name
            )));
        }
    }
    Ok(StartMark {
        declaration: spec.declaration.clone(),
        source_declaration: spec.source_declaration.clone(),
        allowed_lateness_ms: spec.allowed_lateness_ms,
        ..mark.clone()
    })
}

/// Checks that the state of an earlier declaration means the same under the present one. This
/// program compiles both, so it does not matter which version wrote the state.
fn check_declaration(spec: &JobSpec, plan: &Plan, earlier: &str) -> Result<(), JobError> {
    if earlier == spec.declaration {
        return Ok(());
    }
    let begin_anew = format!("delete topic '{}' and create it again", spec.name);
    let find = |_: &str| SourceTopic::of(spec.source_declaration.as_deref());
    let earlier = compile_over(&spec.name, earlier, find).map_err(|mistakes| {
        JobError::Permanent(format!(
            "the state was made under a declaration that this version does not understand; {begin_anew}: {mistakes}"
        ))
    })?;
    match check_change(&earlier, plan) {
        Change::None | Change::Compatible => Ok(()),
        Change::NeedsFreshState(parts) => Err(JobError::Permanent(format!(
            "the state was made under another declaration, which differs in {}; {begin_anew}",
            parts.join(", ")
        ))),
        Change::Refused(reason) => Err(JobError::Permanent(format!("{reason}; or {begin_anew}"))),
    }
}

fn id_text(id: Uuid) -> String {
    id.to_string()
}

/// Several internal partitions may share a partition of a side topic; each has its own producer id
/// there.
fn shared(logs: &[Arc<dyn JobLog>], index: usize) -> Option<OutputLogs> {
    let at = index % logs.len().max(1);
    let target = Arc::clone(logs.get(at)?);
    let others = logs.iter().enumerate().filter(|(other, _)| *other != at);
    Some(OutputLogs {
        target,
        others: others.map(|(_, log)| Arc::clone(log)).collect(),
    })
}

/// Opens the logs of a job's topics.
struct Opening<'a> {
    cluster: &'a Arc<dyn JobCluster>,
    status: &'a StatusCell,
}

impl Opening<'_> {
    /// The logs of the topic for late records or dead letters, if the job has one.
    async fn side_logs(
        &self,
        name: &Option<String>,
        topic: Option<TopicInfo>,
    ) -> Result<Vec<Arc<dyn JobLog>>, JobError> {
        match (name, topic) {
            (Some(name), Some(topic)) => self.logs(name, topic).await,
            _ => Ok(Vec::new()),
        }
    }

    /// The logs of all partitions, once they have leaders.
    async fn logs(&self, name: &str, topic: TopicInfo) -> Result<Vec<Arc<dyn JobLog>>, JobError> {
        let mut logs = Vec::new();
        for partition in 0..topic.partitions {
            let log = self.cluster.log(topic.topic_id, partition).ok_or_else(|| {
                JobError::Retry(format!(
                    "partition {partition} of topic '{name}' is offline"
                ))
            })?;
            self.wait_for_leader(&*log, name, partition).await?;
            logs.push(log);
        }
        Ok(logs)
    }

    async fn wait_for_leader(
        &self,
        log: &dyn JobLog,
        name: &str,
        partition: i32,
    ) -> Result<(), JobError> {
        let notify = Arc::new(Notify::new());
        let began = Instant::now();
        loop {
            log.wake(&notify);
            if log.is_serving() {
                return Ok(());
            }
            log.check()?;
            if began.elapsed() >= LEADER_PATIENCE {
                let reason = format!("partition {partition} of topic '{name}' has no leader");
                if self.status.set(JobState::Waiting, Some(&reason)) {
                    let topic = self.status.read().name;
                    tracing::warn!(topic, reason, "aggregation waits");
                }
            }
            // Nobody is notified when a leader on another broker becomes known.
            drop(tokio::time::timeout(LOOK_INTERVAL, notify.notified()).await);
        }
    }
}
