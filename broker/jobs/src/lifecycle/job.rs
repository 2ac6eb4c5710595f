//! Runs one version of a job on the job leader: the combine task, the merge tasks or their proxies
//! for other brokers, and the handover task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use streamgauge_catalog::in_place::is_changed;
use streamgauge_catalog::parallelism::{pending_parallelism, unused_parallelism};
use streamgauge_catalog::version::{Clearing, Gate, HandoverPhase};
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::logging;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::clear::{clear, delete_records};
use super::handover::HandoverTask;
use super::start_mark::start_mark;
use crate::clock::{next_tick, progress_ms};
use crate::combine_task::CombineTask;
use crate::error::JobError;
use crate::merge::merge_links::{MergeHandle, MergeLinks, MergeSetup, written_states};
use crate::merge::opening::{JobLogs, Opening, later_stages};
use crate::merge::throttle::throttle;
use crate::partitions::cluster::{JobCluster, TopicInfo};
use crate::partitions::log::{JobLog, Outage};
use crate::remote::merge_place::MergePlace;
use crate::source::remote_store;
use crate::source::schemas::register_results;
use crate::source::source_time::{SourceTime, SourceTimes};
use crate::spec::{JobContext, JobSpec, STOP_TIME_MAX, TimeSpec, begin_anew};
use crate::state::internal::Fence;
use crate::state::scan::{Found, scan};
use crate::status::{Askable, JobState, StatusCell};

/// How often to check whether warnings about late or unreadable records are due.
const REMIND_INTERVAL: Duration = Duration::from_secs(1);

/// How often to check whether the logs of a running job still work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often to fetch the sources' end offsets from their leaders, and how many at a time.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
const CONFIRMS_IN_FLIGHT_MAX: usize = 32;

/// How long a stopping job waits for merge to write the rows held back during a backlog.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(2);

type Tasks = JoinSet<Result<(), JobError>>;

/// Runs a job until it is stopped (`Ok`) or fails. If the job needs a broker upgrade or free disk
/// space, this function does the waiting.
pub async fn run_job(
    spec: JobSpec,
    job: JobContext,
    status: Arc<StatusCell>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    let (topic, cluster) = (spec.name.clone(), Arc::clone(&job.cluster));
    let ended = run(spec, job, Arc::clone(&status), stop.clone());
    let ended = ended.await;
    let wait = |shown: &str, reason: &str| {
        if status.set(JobState::Waiting, Some(shown)) {
            logging::warn!(topic, reason, "aggregation waits");
        }
    };
    match &ended {
        Err(JobError::Waits(reason)) => {
            wait(reason, reason);
            drop(stop.wait_for(|stop| *stop).await);
            return Ok(());
        }
        // Wait for space, since each restart would restore the state only to fail again.
        Err(JobError::Storage(reason, Outage::DiskSpace)) => {
            status.note_outage(Outage::DiskSpace, reason);
            wait(reason, reason);
            while cluster.is_low_on_space() {
                let stopped = stop.wait_for(|stop| *stop);
                if tokio::time::timeout(CHECK_INTERVAL, stopped).await.is_ok() {
                    break;
                }
            }
        }
        // The remote store failed in a search for the job's first offsets or last outputs. Combine
        // handles such outages itself.
        Err(JobError::Storage(reason, outage)) => {
            let shown = remote_store::reason(None);
            status.note_outage(*outage, &shown);
            wait(&shown, reason);
        }
        _ => {}
    }
    ended
}

async fn run(
    spec: JobSpec,
    job: JobContext,
    status: Arc<StatusCell>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    let stopped = {
        let mut stop = stop.clone();
        async move { drop(stop.wait_for(|stop| *stop).await) }
    };
    let config = &job.config;
    let budget_bytes = job.cluster.memory_bytes_max();
    config.reads.limit_to(budget_bytes / 4);
    let (stop_tasks, tasks_stopped) = watch::channel(false);
    let mut tasks = tokio::select! {
        biased;
        () = stopped => return Ok(()),
        started = start(Arc::new(spec), &job, &status, tasks_stopped) => started?,
    };
    let first = loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break Ok(()),
            ended = tasks.join_next() => match outcome(ended) {
                Ok(()) => break Err(JobError::Retry("a task has ended by itself".to_owned())),
                failed => break failed,
            },
            () = next_tick(REMIND_INTERVAL) => status.remind((config.clock)()),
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
    // Tasks that do not end in time are aborted when the `JoinSet` is dropped.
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
    mut spec: Arc<JobSpec>,
    job: &JobContext,
    status: &Arc<StatusCell>,
    stop: watch::Receiver<bool>,
) -> Result<Tasks, JobError> {
    let JobContext {
        plan,
        cluster,
        config,
    } = job;
    let refusal = status.outage().filter(|it| it.0 == Outage::DiskSpace);
    let opening = Opening { cluster, status };
    // Count this job as restoring until its merge tasks exist and hold their own guards.
    let _restoring = cluster.state_budget().begin_restore();
    let (mut sources, mut times) = (BTreeMap::new(), Vec::new());
    for (number, (name, input)) in plan.source_topics().iter().zip(&spec.inputs).enumerate() {
        let time = source_time(cluster, plan, input.time).await?;
        for (partition, log) in (0..).zip(opening.logs(name, input.topic).await?) {
            sources.insert(source_id(number, partition), log);
            times.push((source_id(number, partition), time.clone()));
        }
    }
    let internals = opening.logs(&spec.internal_name(), spec.internal).await?;
    let first_internal = internals
        .first()
        .ok_or_else(|| JobError::Permanent("the internal topic has no partitions".to_owned()))?;
    first_internal.catch_up().await?;
    let found = scan(first_internal).await?;
    check_partitions(&spec, plan, &found)?;
    let logs = opening.job_logs(&spec, plan, internals.clone()).await?;
    // Clear the topic only if the internal log is empty: a start mark proves that it was done.
    if spec.version.clears_topic() && found.end_offset == 0 {
        for log in opening.logs(&spec.name, spec.derived).await? {
            match spec.version.clearing() {
                Clearing::LogStart => delete_records(&log, first_internal).await?,
                Clearing::Tombstones => clear(&log, spec.first_producer_id).await?,
                Clearing::None | Clearing::Staged => {}
            }
        }
    }
    let mark = start_mark(&spec, job, first_internal, &found, &sources).await?;
    if let Some(time_ms) = mark.replaced.and_then(|it| it.whole_from_ms) {
        Arc::make_mut(&mut spec)
            .version
            .skip_windows_before(time_ms);
        status.set_first_whole_window(time_ms);
    }
    let ids = spec.inputs.iter().map(|input| input.topic.topic_id);
    let inputs = ids.zip(plan.source_topics().into_iter().map(str::to_owned));
    let start_offsets = sources.keys().map(|it| (*it, mark.start_offset(*it)));
    let later = later_stages(plan, spec.internal.partitions);
    status.offset_tracker(|offset_tracker| {
        offset_tracker.open(inputs.collect(), start_offsets.collect(), later.clone())
    });
    let (version, partitions) = (&spec.version, spec.internal.partitions);
    let (text, targets) = (&version.declaration, version.partitions);
    let unused = || {
        let widest = spec.inputs.iter().map(|it| it.topic.partitions).max();
        let widest = widest.min(cluster.cores().map(|it| it.max(2)).or(widest));
        unused_parallelism(plan, text, targets, widest, partitions)
    };
    let pending = pending_parallelism(plan, text, targets, partitions);
    status.set_pending_parallelism(pending.or_else(unused));
    let result_schema = register_results(&*config.registry, plan, status).await;
    let topic_ids = spec.input_ids();
    let fence = Fence {
        epoch: spec.version.epoch,
        scope: spec.version.scope(
            plan,
            &topic_ids,
            mark.history_to.of_inputs(&topic_ids, None),
        ),
        next_result_ms: spec.version.end.as_ref().map(|cut| cut.first_result_ms),
        is_last: spec.phase == HandoverPhase::End,
        is_staging: spec.version.is_staging(),
        declaration: Some(spec.version.declaration.clone()).filter(is_changed),
    };
    if fence.epoch > 0 {
        let batch = fence.to_batch((config.clock)())?;
        try_join_all(logs.internals.iter().map(|log| log.append(batch.clone()))).await?;
    }

    // The default is used only if this broker has lost leadership, and so is about to stop the job.
    let derived_times = first_internal.derived_times().unwrap_or_default();
    derived_times.clear();
    let links = MergeLinks::new(&spec, plan, Arc::clone(status), derived_times);
    let has_combine = spec.phase.reads() && spec.gate != Gate::Shut;
    // Keep a disk-full status until combine clears it, since only a write shows whether another
    // broker has space again.
    links
        .pauses
        .set_of_disk(refusal.filter(|_| has_combine).map(|it| it.1));
    links.pauses.show_running();

    let mut tasks = JoinSet::new();
    tasks.spawn(check_logs(
        logs.all().chain(sources.values()).cloned().collect(),
        stop.clone(),
    ));
    tasks.spawn(confirm_sources(
        sources.values().cloned().collect(),
        Arc::clone(status),
        stop.clone(),
    ));
    let setup = MergeSetup {
        spec: JobSpec::clone(&spec),
        start: mark.clone(),
        partition: 0,
        schema_id: result_schema.map(|schema| schema.id),
    };
    let (stop_merges, merges_stop) = watch::channel(false);
    let merges_stop = match plan.holds_back_backlogs() {
        true => merges_stop,
        false => stop.clone(),
    };
    let merges = start_merges(&mut tasks, job, &setup, &logs, &links, found, &merges_stop)?;
    if let Some(layout) = plan.layout().filter(|_| !later.is_empty()) {
        let all = logs.internals.iter().cloned().zip(merges.clone()).collect();
        tasks.spawn(throttle(layout.clone(), all, links.clone(), stop.clone()));
    }
    let (combining, combined) = oneshot::channel();
    if plan.holds_back_backlogs() {
        let release = release_rows(merges.clone(), combined, stop.clone(), stop_merges);
        tasks.spawn(release);
    }
    let handover_task = HandoverTask {
        job: job.clone(),
        spec: Arc::clone(&spec),
        start: Arc::new(mark),
        scope: fence.scope.clone(),
        merges: merges.clone(),
        links: links.clone(),
        watermark_max: watch::Sender::new(match spec.gate {
            Gate::Open => i64::MAX,
            Gate::Before(time_ms) => time_ms.saturating_sub(1),
            Gate::Shut | Gate::Behind(_) => i64::MIN,
        }),
    };
    if has_combine {
        let (mut internals, mut merges) = (logs.internals, merges);
        let first_later = later.start.unsigned_abs() as usize;
        let later = internals.split_off(first_later).into_iter();
        let later = later.zip(merges.split_off(first_later)).collect();
        let combine = CombineTask {
            readers: (config.reads).join_all(spec.inputs.iter().map(|it| it.topic.topic_id), plan),
            job: job.clone(),
            scope: fence.scope,
            watermark_max: handover_task.watermark_max.subscribe(),
            plan: Arc::clone(plan),
            start: Arc::clone(&handover_task.start),
            times: SourceTimes::new(times),
            awaited: links.awaited.subscribe(),
            next_final: links.next_final.subscribe(),
            derived_times: links.derived_times,
            sources,
            internals,
            merges,
            later,
            pauses: links.pauses,
            clock: Arc::clone(&config.clock),
            status: links.status,
            refusals: links.refusals.subscribe(),
            stop: stop.clone(),
            spec,
        };
        tasks.spawn(async move {
            let _combining = combining;
            combine.run().await
        });
    }
    tasks.spawn(handover_task.run(stop));
    Ok(tasks)
}

/// Fails if the internal topic's partition count does not fit the version's plan.
fn check_partitions(spec: &JobSpec, plan: &Plan, found: &Found) -> Result<(), JobError> {
    let partitions = spec.internal.partitions;
    let fits = match plan.layout() {
        Some(layout) => partitions == layout.partitions(),
        None => partitions <= spec.derived.partitions,
    };
    if fits {
        return Ok(());
    }
    let owner = match &found.unreadable {
        Some(unreadable) => Some(&unreadable.derived_topic_id),
        None => found.start_mark().map(|mark| &mark.derived_topic_id),
    };
    Err(match owner == Some(&spec.derived.topic_id.to_string()) {
        false => JobError::Stale,
        true => JobError::Permanent(format!(
            "topic '{}' has {partitions} partitions, which are not those of the job; {}",
            spec.internal_name(),
            begin_anew(spec, plan)
        )),
    })
}

/// Stops the merge tasks only after combine's last batches, which release the rows that a backlog
/// has held back. The sender of `combined` is dropped when combine has ended.
async fn release_rows(
    merges: Vec<MergeHandle>,
    combined: oneshot::Receiver<()>,
    mut stop: watch::Receiver<bool>,
    stop_merges: watch::Sender<bool>,
) -> Result<(), JobError> {
    drop(stop.wait_for(|stop| *stop).await);
    let applied = async {
        let _ = combined.await;
        written_states(&merges, |_, _| true).await
    };
    // On a timeout, the job's next start writes the held rows.
    drop(tokio::time::timeout(RELEASE_TIME_MAX, applied).await);
    stop_merges.send_replace(true);
    Ok(())
}

/// Spawns a merge task or its proxy for each internal partition. `first` and `found` belong to the
/// first partition.
fn start_merges(
    tasks: &mut Tasks,
    job: &JobContext,
    first: &MergeSetup,
    logs: &JobLogs,
    links: &MergeLinks,
    found: Found,
    stop: &watch::Receiver<bool>,
) -> Result<Vec<MergeHandle>, JobError> {
    let (mut handles, mut askable, mut found) = (Vec::new(), Vec::new(), Some(found));
    for partition in 0..first.spec.internal.partitions {
        let setup = MergeSetup {
            partition,
            ..first.clone()
        };
        let links = MergeLinks {
            applied: Arc::default(),
            ..links.clone()
        };
        let (logs, stop) = (logs.of_merge(&setup, &job.plan)?, stop.clone());
        let (requests_tx, requests) = mpsc::channel(4);
        let (forecast_requests_tx, forecast_requests) = mpsc::channel(4);
        askable.push(forecast_requests_tx);
        handles.push(MergeHandle {
            requests: requests_tx,
            applied: Arc::clone(&links.applied),
        });
        // Alert rule tasks always run locally: they get few records, and serve the UI's forecasts.
        if partition == 0 || job.plan.rules.is_some() {
            tasks.spawn(
                setup
                    .task(job, logs, links, requests, forecast_requests, stop)
                    .run(found.take()),
            );
        } else {
            let job = job.clone();
            tasks.spawn(
                MergePlace {
                    job,
                    setup,
                    logs,
                    links,
                    stop,
                }
                .run(requests),
            );
        }
    }
    links.status.set_askable(Askable {
        plan: Arc::clone(&job.plan),
        merges: askable,
    });
    Ok(handles)
}

async fn source_time(
    cluster: &Arc<dyn JobCluster>,
    plan: &Plan,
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
        TimeSpec::Interleaved { internal, slack_ms } => SourceTime::Interleaved {
            job: first(internal)?,
            slack_ms,
        },
        TimeSpec::Reports { internal } => {
            let finality = plan.rules.as_ref().map(|rules| rules.source().finality());
            SourceTime::Reports(first(internal)?, finality.unwrap_or_default())
        }
    })
}

/// Periodically records when the local source replicas were last caught up with their leaders. A
/// stalled or leaderless replica would otherwise look like an idle source.
async fn confirm_sources(
    sources: Vec<Arc<dyn JobLog>>,
    status: Arc<StatusCell>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), JobError> {
    let confirming = async {
        loop {
            let (asked_at_ms, mut are_confirmed) = (progress_ms(), true);
            for logs in sources.chunks(CONFIRMS_IN_FLIGHT_MAX) {
                let asking = Vec::from_iter(logs.iter().map(|log| log.catch_up()));
                are_confirmed = are_confirmed && try_join_all(asking).await.is_ok();
            }
            if are_confirmed {
                status.note_sources_confirmed(asked_at_ms);
            }
            next_tick(match are_confirmed {
                true => CONFIRM_INTERVAL,
                false => CHECK_INTERVAL,
            })
            .await;
        }
    };
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        () = confirming => {}
    }
    Ok(())
}

/// Checks the logs periodically until the job is stopped, and fails if one of them has failed. A
/// task that waits for such a log would wait for ever.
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
            () = next_tick(CHECK_INTERVAL) => {}
        }
    }
}
