//! The supervisor: reconciles the running jobs with the declared derived topics.

mod times;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_catalog::binding::unmatched_pattern;
use streamgauge_catalog::check::CompileFailure;
use streamgauge_catalog::version::Version;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::backoff::Backoff;
use streamgauge_process::logging;
use streamgauge_replica::topics::{
    AGGREGATION_TOPIC_PREFIX, aggregation_topic, is_staging_topic, job_of,
};
use tokio::sync::watch;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;
use uuid::Uuid;

use super::discovery::report_new_topics;
use super::job::run_job;
use super::prepare::{Compiled, NotYet, prepare};
use crate::clock::next_tick;
use crate::config::JobsConfig;
use crate::error::JobError;
use crate::partitions::cluster::{DerivedTopic, JobCluster, TopicInfo};
use crate::remote::worker;
use crate::spec::{JobContext, JobSpec, fitted};
use crate::status::verdict::PAUSED;
use crate::status::{JobKey, JobState, StatusCell, StatusRegistry};

const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The restart backoff is reset once a job has run for this long.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// Reconciles jobs with the metadata until `stop` is set, then stops all jobs cleanly.
pub async fn supervise(
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    statuses: Arc<StatusRegistry>,
    stop: watch::Receiver<bool>,
) {
    let worker_task = worker::serve(
        &statuses.inbox,
        Arc::clone(&cluster),
        config.clone(),
        stop.clone(),
    );
    let own = supervise_own(
        Arc::clone(&cluster),
        config.clone(),
        Arc::clone(&statuses),
        stop,
    );
    let follow_uptime = async {
        loop {
            config
                .uptime
                .since(cluster.has_controller(), (config.clock)());
            next_tick(SWEEP_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = follow_uptime => {}
        _ = futures_util::future::join(worker_task, own) => {}
    }
}

async fn supervise_own(
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    statuses: Arc<StatusRegistry>,
    mut stop: watch::Receiver<bool>,
) {
    let mut changes = cluster.changes();
    let mut supervisor = Supervisor {
        cluster,
        config,
        statuses,
        jobs: BTreeMap::new(),
        tasks: JoinSet::new(),
        names: BTreeMap::new(),
        sweep_at: None,
    };
    loop {
        changes.borrow_and_update();
        supervisor.reconcile().await;
        let retry_at = supervisor.retry_at();
        let places = places_changed(Arc::clone(&supervisor.cluster), supervisor.places());
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            changed = changes.changed() => if changed.is_err() { break },
            Some(ended) = supervisor.tasks.join_next_with_id(), if !supervisor.tasks.is_empty() => {
                supervisor.ended(ended);
                while let Some(ended) = supervisor.tasks.try_join_next_with_id() {
                    supervisor.ended(ended);
                }
            }
            () = sleep_until(retry_at), if retry_at.is_some() => {}
            () = places => {}
        }
    }
    for job in supervisor.jobs.values() {
        job.stop.send_replace(true);
    }
    while supervisor.tasks.join_next().await.is_some() {}
}

/// Returns once any job has moved to or away from this broker.
async fn places_changed(cluster: Arc<dyn JobCluster>, places: Vec<(String, bool)>) {
    let are_all_here = places.iter().all(|(_, here)| *here);
    loop {
        let is_settled = are_all_here && cluster.has_one_broker();
        tokio::time::sleep(if is_settled {
            SWEEP_INTERVAL
        } else {
            PLACES_INTERVAL
        })
        .await;
        let mut places = places.iter();
        if places.any(|(internal, here)| cluster.runs_here(internal) != *here) {
            return;
        }
    }
}

fn versions(topics: &[DerivedTopic]) -> Vec<(JobKey, &DerivedTopic, &Version)> {
    let versions = topics.iter().flat_map(|topic| {
        topic
            .versions
            .all()
            .iter()
            .map(move |version| ((topic.name.clone(), version.number), topic, version))
    });
    versions.collect()
}

fn keys(topics: &[DerivedTopic]) -> BTreeSet<JobKey> {
    versions(topics).into_iter().map(|(key, ..)| key).collect()
}

async fn sleep_until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}

struct Supervisor {
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    statuses: Arc<StatusRegistry>,
    jobs: BTreeMap<JobKey, SupervisedJob>,
    tasks: JoinSet<Result<(), JobError>>,
    names: BTreeMap<Id, JobKey>,
    /// When to check again for internal topics to delete and stuck versions to abandon.
    sweep_at: Option<Instant>,
}

struct SupervisedJob {
    /// The derived topic's id, which changes if the topic is deleted and recreated.
    topic_id: Uuid,
    compiled: Compiled,
    /// Since when the version has been unable to run in its `End` phase.
    stuck_since: Option<Instant>,
    running: Option<JobSpec>,
    stop: watch::Sender<bool>,
    /// The spec with which the job failed permanently. It restarts only if the spec changes.
    dead: Option<JobSpec>,
    /// Whether the job was assigned to this broker at the last check.
    runs_here: bool,
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// When the job last tried to leave the legacy planner.
    migrated_at: Option<Instant>,
    started_at: Option<Instant>,
}

/// How often to check which jobs are assigned to this broker.
const PLACES_INTERVAL: Duration = Duration::from_millis(100);
/// How often to try to delete internal topics that are no longer needed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

impl Supervisor {
    async fn reconcile(&mut self) {
        self.sweep_at = None;
        let declared = self.cluster.derived_topics();
        // Compile all jobs first, since a job needs the plan of the job that writes its source.
        for (key, topic, version) in versions(&declared) {
            self.compile(&key, topic, version);
            let gaps = self.cluster.job_gaps(topic.topic_id);
            let (former, producer_id) = (
                &gaps.former_source,
                version.producer_id.or(topic.producer_id),
            );
            self.statuses.cell(&key).update(|status| {
                status.former_source = former.as_ref().map(|it| it.topic.clone());
                status.has_read_former_source =
                    (former.as_ref().zip(producer_id)).is_some_and(|(it, id)| id < it.producers_to);
                status.is_aside = topic.versions.front().number != version.number;
                status.keeps_earlier_results = version.keeps_earlier_results();
                status.handover = topic.versions.describe(version.number);
            });
            self.statuses
                .cell(&key)
                .offset_tracker(|offset_tracker| offset_tracker.gaps = gaps);
        }
        for (key, topic, version) in versions(&declared) {
            self.reconcile_job(&key, topic, version).await;
            self.give_up_if_stuck(&key, topic, version).await;
        }
        self.migrate_next(&declared).await;
        self.drop_undeclared(&keys(&declared)).await;
    }

    fn compile(&mut self, key: &JobKey, topic: &DerivedTopic, version: &Version) {
        let compile = || Compiled::new(&*self.cluster, &key.0, version);
        let job = self
            .jobs
            .entry(key.clone())
            .or_insert_with(|| SupervisedJob::new(topic.topic_id, compile()));
        if job.topic_id != topic.topic_id {
            // Detach the status: the deleted topic's job keeps updating it while it stops.
            self.statuses.remove(key);
            job.stop.send_replace(true);
            *job = SupervisedJob {
                running: job.running.take(),
                ..SupervisedJob::new(topic.topic_id, compile())
            };
        }
        if !job.compiled.is_current(&*self.cluster, version) {
            self.statuses.cell(key).forget_unused_records();
            job.compiled = compile();
            job.retry_at = None;
            job.backoff.reset();
        }
    }

    async fn reconcile_job(&mut self, key: &JobKey, topic: &DerivedTopic, version: &Version) {
        // Compile again: a source may have been created while earlier jobs were prepared.
        self.compile(key, topic, version);
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        if job.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        job.retry_at = None;
        let plan = job.compiled.plan.clone();
        let source_declaration = job.compiled.source_declaration.clone();
        let misfit = job.compiled.misfit.clone();
        let status = self.statuses.cell(key);
        let internal = aggregation_topic(&topic.name, version.number);
        job.runs_here = self.cluster.runs_here(&internal);
        if !job.runs_here {
            self.hold(key, NotYet::Elsewhere, &status);
            return;
        }
        let reported = report_new_topics(&*self.cluster, topic, version).await;
        if let Err(reason) = &reported {
            logging::warn!(
                topic = topic.name,
                reason,
                "new source topics are not added"
            );
            self.sweep_at.get_or_insert(Instant::now() + RETRY_MAX);
        }
        if let Some(waiting) = unmatched_pattern(&version.declaration) {
            let reason = reported.err().unwrap_or(waiting);
            return self.hold(key, NotYet::Waiting(reason), &status);
        }
        if let Err(reason) = self.check_bindings(key, topic, version).await {
            return self.hold(key, reason, &status);
        }
        match self.asks_for_replan(key, topic, version).await {
            Ok(false) => {}
            Ok(true) => return,
            Err(reason) => return self.hold(key, reason, &status),
        }
        if let Some(reason) = misfit {
            return self.hold(key, NotYet::Failed(reason), &status);
        }
        let prepared = match plan {
            Ok(plan) => {
                status.name_topics(&plan);
                let inputs = plan.inputs().into_iter();
                let times: Result<_, _> = inputs
                    .map(|(source, time)| self.time_spec(&plan, &source.topic, time))
                    .collect();
                match times {
                    Ok(times) => prepare(
                        &self.cluster,
                        topic,
                        version,
                        &plan,
                        times,
                        source_declaration,
                    )
                    .await
                    .map(|spec| match plan.rules {
                        Some(_) => {
                            let plan = fitted(
                                Plan::clone(&plan),
                                version.history_to_ms(),
                                spec.keeps_extremes,
                            );
                            (spec, Arc::new(plan))
                        }
                        None => (spec, plan),
                    }),
                    Err(reason) => Err(reason),
                }
            }
            Err(CompileFailure::Invalid(validation_errors)) => {
                Err(NotYet::Failed(validation_errors))
            }
            Err(CompileFailure::NoSource(reason)) => Err(NotYet::Waiting(reason)),
        };
        let is_outdated = || {
            self.cluster
                .derived_topic(&topic.name)
                .is_none_or(|now| now.versions != topic.versions)
        };
        match prepared {
            _ if self.cluster.is_paused(&topic.name) => self.hold(key, NotYet::Paused, &status),
            // The internal topic was only just created, and another broker leads it.
            Ok(_) if !self.cluster.runs_here(&internal) => {
                self.hold(key, NotYet::Elsewhere, &status)
            }
            // A version that has ended meanwhile must not begin again in a new internal topic.
            Ok(_) if is_outdated() => {}
            Ok((spec, plan)) => self.start_or_replace(key, spec, plan, status),
            Err(reason) => self.hold(key, reason, &status),
        }
    }

    /// The internal topic of the job that writes `topic`, once that job has begun.
    fn internal_of(&self, topic: &str) -> Option<TopicInfo> {
        self.cluster
            .topic(&self.cluster.derived_topic(topic)?.internal_topic())
    }

    fn plan(&self, topic: &str) -> Option<&Plan> {
        let number = self.cluster.derived_topic(topic)?.versions.front().number;
        self.jobs
            .get(&(topic.to_owned(), number))?
            .compiled
            .plan
            .as_deref()
            .ok()
    }

    fn start_or_replace(
        &mut self,
        key: &JobKey,
        spec: JobSpec,
        plan: Arc<Plan>,
        status: Arc<StatusCell>,
    ) {
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        if let Some(running) = &job.running {
            if *running != spec {
                // The changed job is started once this one has ended.
                if !job.stop.send_replace(true) {
                    logging::info!(topic = %spec.name, "aggregation is handed over to a changed one");
                }
            }
            return;
        }
        if job.dead.as_ref() == Some(&spec) {
            return;
        }
        job.dead = None;
        let (stop, stopped) = watch::channel(false);
        job.stop = stop;
        job.running = Some(spec.clone());
        job.started_at = Some(Instant::now());
        let context = JobContext {
            plan,
            cluster: Arc::clone(&self.cluster),
            config: self.config.clone(),
        };
        let handle = self.tasks.spawn(run_job(spec, context, status, stopped));
        self.names.insert(handle.id(), key.clone());
    }

    /// Stops a job that cannot run now, and records the reason in its status.
    fn hold(&mut self, key: &JobKey, reason: NotYet, status: &StatusCell) {
        let (name, version) = key;
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        if job.running.is_some() {
            job.stop.send_replace(true);
        }
        let now_ms = (self.config.clock)();
        let (is_news, reason) = match reason {
            NotYet::Elsewhere => {
                job.dead = None;
                status.forget_unused_records();
                status.set(JobState::Elsewhere, None);
                return;
            }
            NotYet::Paused => {
                let reason = self.cluster.pause_reason(name).unwrap_or_else(|| {
                    format!("{PAUSED}; to resume it: `streamgauge job resume {name}`")
                });
                // Clear the source statuses, since a paused job does not track its lag.
                status.update(|status| status.sources.clear());
                (
                    job.running.is_none() && status.set(JobState::Paused, Some(&reason)),
                    reason,
                )
            }
            NotYet::Waiting(reason) => (status.set(JobState::Waiting, Some(&reason)), reason),
            NotYet::Failed(reason) => (status.set(JobState::Failed, Some(&reason)), reason),
            NotYet::Retry(reason) => {
                job.retry_later();
                (status.fail(JobState::Restarting, &reason, now_ms), reason)
            }
        };
        if is_news {
            logging::warn!(topic = %name, version, reason, "aggregation does not run");
        }
    }

    fn ended(&mut self, ended: Result<(Id, Result<(), JobError>), tokio::task::JoinError>) {
        let (id, result) = match ended {
            Ok(ended) => ended,
            Err(error) => (
                error.id(),
                Err(JobError::retry("the job's task has failed", error)),
            ),
        };
        let Some(key) = self.names.remove(&id) else {
            return;
        };
        let Some(job) = self.jobs.get_mut(&key) else {
            return;
        };
        let spec = job.running.take();
        if (spec.as_ref()).is_some_and(|spec| spec.derived.topic_id != job.topic_id) {
            return;
        }
        let status = self.statuses.cell(&key);
        let (name, version) = key;
        if spec
            .as_ref()
            .is_some_and(|spec| spec.version.declaration != job.compiled.declaration)
        {
            // Discard unused records that the old declaration's job reported while stopping.
            status.forget_unused_records();
        }
        let Err(error) = result else { return };
        let was_asked = *job.stop.borrow();
        let mut state = JobState::Restarting;
        match &error {
            JobError::Retry(_) | JobError::Storage(..) if was_asked => return,
            // A storage outage is not a job failure, and the status already reports it.
            JobError::Storage(..) => return job.retry_later(),
            JobError::Retry(_) => {
                job.retry_later();
                status.update(|status| status.restarts += 1);
            }
            JobError::Permanent(_) | JobError::Waits(_) => {
                state = match &error {
                    JobError::Waits(_) => JobState::Waiting,
                    _ => JobState::Failed,
                };
                job.dead = spec;
            }
            JobError::Stale => {
                // The old internal topic is deleted below, in a task of its own. The job is then
                // retried.
                job.retry_later();
                job.dead = None;
                logging::info!(topic = %name, "deleting the state of an earlier topic of this name");
                if let Some(spec) = spec {
                    let cluster = Arc::clone(&self.cluster);
                    let internal = spec.internal.topic_id;
                    self.tasks.spawn(async move {
                        if let Err(reason) = cluster.delete_topic(internal).await {
                            let topic = spec.internal_name();
                            logging::warn!(
                                topic,
                                reason,
                                "internal topic of a deleted topic cannot be deleted"
                            );
                        }
                        Ok(())
                    });
                }
                status.set(JobState::Waiting, Some(&error.to_string()));
                return;
            }
        }
        let reason = error.to_string();
        if status.fail(state, &reason, (self.config.clock)()) {
            logging::warn!(topic = %name, version, reason, "aggregation has stopped");
        }
    }

    /// Stops the jobs of topics that no longer exist, and deletes their internal topics, including
    /// any left over from before the broker's last shutdown.
    async fn drop_undeclared(&mut self, declared: &BTreeSet<JobKey>) {
        let gone: Vec<JobKey> = self
            .jobs
            .keys()
            .filter(|name| !declared.contains(*name))
            .cloned()
            .collect();
        for name in gone {
            let Some(job) = self.jobs.get(&name) else {
                continue;
            };
            if job.running.is_some() {
                job.stop.send_replace(true);
                self.statuses
                    .cell(&name)
                    .update(|status| status.is_aside = true);
                continue;
            }
            self.jobs.remove(&name);
            self.statuses.remove(&name);
        }
        let internal = self.cluster.topics_with_prefix(AGGREGATION_TOPIC_PREFIX);
        // Read the derived topics after the internal ones. An internal topic is created after its
        // derived topic, so if that is missing now, it was deleted.
        let topics = self.cluster.derived_topics();
        let (declared, all) = (keys(&topics), versions(&topics).into_iter());
        let staging = BTreeSet::from_iter(all.filter(|it| it.2.is_staging()).map(|it| it.0));
        for (topic, topic_id) in internal {
            let key = job_of(&topic).map(|(name, number)| (name.to_owned(), number));
            let is_needed = |key: JobKey| match is_staging_topic(&topic) {
                true => staging.contains(&key) || self.is_writing_staged(&key),
                false => declared.contains(&key) || self.jobs.contains_key(&key),
            };
            if key.is_none_or(is_needed) {
                continue;
            }
            // Only the internal topic's leader deletes it. Leadership may move to this broker, so
            // keep checking until the topic is gone.
            self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
            if !self.cluster.runs_here(&topic) {
                continue;
            }
            if let Err(reason) = self.cluster.delete_topic(topic_id).await {
                logging::warn!(
                    topic,
                    reason,
                    "internal topic of a deleted topic cannot be deleted"
                );
            }
        }
    }

    fn is_writing_staged(&self, key: &JobKey) -> bool {
        let running = self.jobs.get(key).and_then(|job| job.running.as_ref());
        running.is_some_and(|spec| spec.staging.is_some())
    }

    /// For each internal topic, whether its job was assigned to this broker at the last check.
    fn places(&self) -> Vec<(String, bool)> {
        let jobs = self.jobs.iter();
        jobs.map(|((name, number), job)| (aggregation_topic(name, *number), job.runs_here))
            .collect()
    }

    fn retry_at(&self) -> Option<Instant> {
        let retries = self.jobs.values().filter_map(|job| job.retry_at);
        retries.chain(self.sweep_at).min()
    }
}

impl SupervisedJob {
    fn new(topic_id: Uuid, compiled: Compiled) -> SupervisedJob {
        SupervisedJob {
            topic_id,
            compiled,
            stuck_since: None,
            running: None,
            stop: watch::channel(false).0,
            dead: None,
            runs_here: false,
            retry_at: None,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            migrated_at: None,
            started_at: None,
        }
    }

    fn retry_later(&mut self) {
        if self
            .started_at
            .take()
            .is_some_and(|at| at.elapsed() > STEADY_AFTER)
        {
            self.backoff.reset();
        }
        self.retry_at = Some(Instant::now() + self.backoff.next_wait());
    }
}
