//! The supervisor: keeps the running jobs in step with the derived topics that are declared.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_aggregator::plan::{EventTime, Plan};
use streamgauge_aggregator::watermark::UNORDERED;
use tokio::sync::watch;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
use super::error::JobError;
use super::job::{InputSpec, JobSpec, TimeSpec, run_job};
use super::output::producer_ids;
use super::status::{JobState, StatusCell, StatusRegistry};
use super::{JobsConfig, internal_topic};
use crate::cluster::append_times::without_append_times;
use crate::topics::AGGREGATION_TOPIC_PREFIX;
use streamgauge_aggregator::check::{CHAIN_JOBS_MAX, CompileFailure, SourceTopic, compile_over};

const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// A job that has run for this long is retried with the shortest delay again.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// Follows the metadata until it is told to stop, then stops all jobs cleanly.
pub async fn supervise(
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

/// Returns once a job has become this broker's to run, or has stopped being so.
async fn places_changed(cluster: Arc<dyn JobCluster>, places: Vec<(String, bool)>) {
    loop {
        tokio::time::sleep(PLACES_INTERVAL).await;
        let mut places = places.iter();
        if places.any(|(internal, here)| cluster.runs_here(internal) != *here) {
            return;
        }
    }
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
    jobs: BTreeMap<String, SupervisedJob>,
    tasks: JoinSet<Result<(), JobError>>,
    names: BTreeMap<Id, String>,
    /// When to look again for internal topics to delete; `None` if there are none.
    sweep_at: Option<Instant>,
}

struct SupervisedJob {
    plan: Result<Arc<Plan>, CompileFailure>,
    declaration: String,
    /// The topics that the job's rules depend on, if it has any, as they were when the rules were
    /// compiled. First comes the one whose results are judged.
    judged: Vec<(String, SourceTopic)>,
    running: Option<JobSpec>,
    stop: watch::Sender<bool>,
    /// The spec with which the job failed for good. The job is started again only with another one.
    dead: Option<JobSpec>,
    /// Whether this broker was to run the job when that was last checked.
    runs_here: bool,
    retry_at: Option<Instant>,
    retry_delay: Duration,
    started_at: Option<Instant>,
}

/// How often to check which jobs this broker is to run.
const PLACES_INTERVAL: Duration = Duration::from_millis(100);
/// How often to try to delete internal topics that are no longer needed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Why a job is not started.
enum NotYet {
    /// Another broker is to run the job.
    Elsewhere,
    /// The job has to wait until the metadata changes, for the given reason.
    Waiting(String),
    Paused,
    Failed(String),
    Retry(String),
}

impl Supervisor {
    async fn reconcile(&mut self) {
        let declared = self.cluster.derived_topics();
        let names: BTreeSet<String> = declared.iter().map(|topic| topic.name.clone()).collect();
        // Compile all of them first: a job needs to know the one that makes its source topic.
        for topic in &declared {
            self.compile(topic, &declared);
        }
        for topic in declared {
            self.reconcile_job(topic).await;
        }
        self.drop_undeclared(&names).await;
    }

    fn compile(&mut self, topic: &DerivedTopic, declared: &[DerivedTopic]) {
        let cluster = &self.cluster;
        let find = |source: &str| {
            let mut declared = declared.iter();
            match declared.find(|other| other.name == source) {
                Some(other) => SourceTopic::Derived(other.declaration.clone()),
                None if cluster.topic(source).is_some() => SourceTopic::Plain,
                None => SourceTopic::Missing,
            }
        };
        let job = self
            .jobs
            .entry(topic.name.clone())
            .or_insert_with(SupervisedJob::new);
        // Rules are checked again when the results that they are judged on have changed.
        let mut judged = job.judged.iter();
        let is_judged_anew = judged.any(|(source, known)| find(source) != *known);
        if job.declaration != topic.declaration || is_judged_anew {
            self.statuses.cell(&topic.name).forget_unused_records();
            let judged = RefCell::new(Vec::new());
            let plan = compile_over(&topic.name, &topic.declaration, |source| {
                let found = find(source);
                let mut judged = judged.borrow_mut();
                judged.push((source.to_owned(), found.clone()));
                found
            });
            job.plan = plan.map(Arc::new);
            job.judged = judged.into_inner();
            job.declaration = topic.declaration.clone();
            job.retry_at = None;
            job.retry_delay = RETRY_MIN;
        }
    }

    async fn reconcile_job(&mut self, topic: DerivedTopic) {
        let Some(job) = self.jobs.get_mut(&topic.name) else {
            return;
        };
        if job.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        job.retry_at = None;
        let plan = job.plan.clone();
        let status = self.statuses.cell(&topic.name);
        job.runs_here = self.cluster.runs_here(&internal_topic(&topic.name));
        if !job.runs_here {
            self.hold(&topic.name, NotYet::Elsewhere, &status);
            return;
        }
        let prepared = match plan {
            Ok(plan) => {
                status.update(|status| {
                    status.source_topic.clone_from(&plan.source.topic);
                    status.joined_topics = plan
                        .source_topics()
                        .into_iter()
                        .skip(1)
                        .map(str::to_owned)
                        .collect();
                    status.late_topic.clone_from(&plan.late_topic);
                    status.dead_letter_topic.clone_from(&plan.dead_letter_topic);
                });
                let source_declaration = self.source_declaration(&topic.name);
                let inputs = plan.inputs().into_iter();
                let times: Result<_, _> = inputs
                    .map(|(source, time)| self.time_spec(&plan, &source.topic, time))
                    .collect();
                match times {
                    Ok(times) => prepare(&self.cluster, &topic, &plan, times, source_declaration)
                        .await
                        .map(|spec| (spec, plan)),
                    Err(reason) => Err(reason),
                }
            }
            Err(CompileFailure::Mistakes(mistakes)) => Err(NotYet::Failed(mistakes)),
            Err(CompileFailure::NoSource(reason)) => Err(NotYet::Waiting(reason)),
        };
        match prepared {
            _ if self.cluster.is_paused(&topic.name) => {
                self.hold(&topic.name, NotYet::Paused, &status)
            }
            // The internal topic was only just created, and another broker leads it.
            Ok(_) if !self.cluster.runs_here(&internal_topic(&topic.name)) => {
                self.hold(&topic.name, NotYet::Elsewhere, &status);
            }
            Ok((spec, plan)) => self.start_or_replace(spec, plan, status),
            Err(reason) => self.hold(&topic.name, reason, &status),
        }
    }

    /// The declaration of the topic on whose results a job's rules are judged.
    fn source_declaration(&self, name: &str) -> Option<String> {
        match self.jobs.get(name)?.judged.first()? {
            (_, SourceTopic::Derived(declaration)) => Some(declaration.clone()),
            _ => None,
        }
    }

    fn time_spec(
        &self,
        plan: &Plan,
        source: &str,
        time: Option<&EventTime>,
    ) -> Result<TimeSpec, NotYet> {
        let Some(time) = time else {
            return Ok(TimeSpec::Records);
        };
        if plan.rules.is_some() {
            // Its internal topic is a change of the metadata, after which this is looked at again.
            let internal = self.cluster.topic(&internal_topic(source));
            let internal = internal.ok_or_else(|| {
                let reason = format!("the aggregation that makes topic '{source}' has not begun");
                NotYet::Waiting(reason)
            })?;
            return Ok(TimeSpec::Reports { internal });
        }
        match time {
            EventTime::Processing => return Ok(TimeSpec::Processing),
            EventTime::Append => {
                let is_lacking =
                    self.cluster.topic(source).is_some() && !self.cluster.has_append_times(source);
                return match is_lacking {
                    true => Err(NotYet::Waiting(without_append_times(source))),
                    false => Ok(TimeSpec::Append),
                };
            }
            EventTime::Record | EventTime::Field { .. } => {}
        }
        let disorder_ms = match time.is_end_of_result() {
            true => self.result_disorder_ms(source, &mut (CHAIN_JOBS_MAX + 1)),
            false => None,
        };
        // Until the other job has begun, the records alone tell. Its internal topic is a change of
        // the metadata, after which this is looked at again.
        let internal = self.cluster.topic(&internal_topic(source));
        Ok(match disorder_ms.zip(internal) {
            // Such a job also passes on the records that are behind its watermark.
            Some((_, internal)) if self.plan(source).is_some_and(Plan::is_stateless) => {
                TimeSpec::Results {
                    internal,
                    disorder_ms: UNORDERED,
                    slack_ms: plan.max_out_of_orderness_ms,
                }
            }
            Some((disorder_ms, internal)) => TimeSpec::Results {
                slack_ms: 0,
                internal,
                disorder_ms,
            },
            None => TimeSpec::Records,
        })
    }

    /// How far the results in a derived topic lie behind earlier ones, at most. `None` if no job
    /// makes the topic.
    fn result_disorder_ms(&self, topic: &str, jobs_left: &mut u32) -> Option<i64> {
        let plan = self.plan(topic)?;
        *jobs_left = jobs_left.checked_sub(1)?;
        let of_sources = plan
            .chained_topics()
            .filter_map(|source| self.result_disorder_ms(source, jobs_left));
        Some(plan.result_disorder_ms(of_sources.max().unwrap_or(0)))
    }

    fn plan(&self, topic: &str) -> Option<&Plan> {
        self.jobs.get(topic)?.plan.as_deref().ok()
    }

    fn start_or_replace(&mut self, spec: JobSpec, plan: Arc<Plan>, status: Arc<StatusCell>) {
        let Some(job) = self.jobs.get_mut(&spec.name) else {
            return;
        };
        if let Some(running) = &job.running {
            if *running != spec {
                // The changed job is started once this one has ended.
                if !job.stop.send_replace(true) {
                    tracing::info!(topic = %spec.name, "aggregation is handed over to a changed one");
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
        let name = spec.name.clone();
        let run = run_job(
            spec,
            plan,
            Arc::clone(&self.cluster),
            self.config.clone(),
            status,
            stopped,
        );
        let handle = self.tasks.spawn(run);
        self.names.insert(handle.id(), name);
    }

    /// Stops a job that cannot run now, and records the reason in its status.
    fn hold(&mut self, name: &str, reason: NotYet, status: &StatusCell) {
        let Some(job) = self.jobs.get_mut(name) else {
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
                let reason = format!("it is paused; to go on: streamgauge job resume {name}");
                // Nobody looks at the sources now, so their lag is not known.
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
            tracing::warn!(topic = %name, reason, "aggregation does not run");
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
        let Some(name) = self.names.remove(&id) else {
            return;
        };
        let Some(job) = self.jobs.get_mut(&name) else {
            return;
        };
        let spec = job.running.take();
        let status = self.statuses.cell(&name);
        if spec
            .as_ref()
            .is_some_and(|spec| spec.declaration != job.declaration)
        {
            // The job may have noted some while it was being stopped.
            status.forget_unused_records();
        }
        let Err(error) = result else { return };
        let was_asked = *job.stop.borrow();
        let mut state = JobState::Restarting;
        match &error {
            JobError::Retry(_) if was_asked => return,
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
                tracing::info!(topic = %name, "deleting the state of an earlier topic of this name");
                if let Some(spec) = spec {
                    let cluster = Arc::clone(&self.cluster);
                    let internal = spec.internal.topic_id;
                    self.tasks.spawn(async move {
                        cluster
                            .delete_topic(internal)
                            .await
                            .map_err(JobError::Retry)
                    });
                }
            }
        }
        let reason = error.to_string();
        if status.fail(state, &reason, (self.config.clock)()) {
            tracing::warn!(topic = %name, reason, "aggregation has stopped");
        }
    }

    /// Stops the jobs of topics that no longer exist, and deletes their internal topics. This
    /// includes topics that were left when the broker last stopped.
    async fn drop_undeclared(&mut self, declared: &BTreeSet<String>) {
        let gone: Vec<String> = self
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
                continue;
            }
            self.jobs.remove(&name);
            self.statuses.remove(&name);
        }
        self.sweep_at = None;
        let internal = self.cluster.topics_with_prefix(AGGREGATION_TOPIC_PREFIX);
        // Read the derived topics after the internal ones. An internal topic is created after its
        // derived topic, so if that is missing now, it was deleted.
        let declared = self.cluster.derived_topics();
        let declared: BTreeSet<String> = declared.into_iter().map(|topic| topic.name).collect();
        for (topic, topic_id) in internal {
            let Some(name) = topic.strip_prefix(AGGREGATION_TOPIC_PREFIX) else {
                continue;
            };
            if declared.contains(name) || self.jobs.contains_key(name) {
                continue;
            }
            // The broker that leads the internal topic deletes it. That may become this broker, so
            // keep looking until the topic is gone.
            self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
            if !self.cluster.runs_here(&topic) {
                continue;
            }
            if let Err(reason) = self.cluster.delete_topic(topic_id).await {
                tracing::warn!(
                    topic,
                    reason,
                    "internal topic of a deleted topic cannot be deleted"
                );
            }
        }
    }

    /// For each internal topic, whether this broker was to run its job when that was last checked.
    fn places(&self) -> Vec<(String, bool)> {
        let jobs = self.jobs.iter();
        jobs.map(|(name, job)| (internal_topic(name), job.runs_here))
            .collect()
    }

    fn retry_at(&self) -> Option<Instant> {
        let retries = self.jobs.values().filter_map(|job| job.retry_at);
        retries.chain(self.sweep_at).min()
    }
}

impl SupervisedJob {
    fn new() -> SupervisedJob {
        SupervisedJob {
            plan: Err(CompileFailure::Mistakes(String::new())),
            declaration: String::new(),
            judged: Vec::new(),
            running: None,
            stop: watch::channel(false).0,
            dead: None,
            runs_here: false,
            retry_at: None,
            retry_delay: RETRY_MIN,
            started_at: None,
        }
    }

    fn retry_later(&mut self) {
        if self
            .started_at
            .take()
            .is_some_and(|at| at.elapsed() > STEADY_AFTER)
        {
            self.retry_delay = RETRY_MIN;
        }
        self.retry_at = Some(Instant::now() + self.retry_delay);
        self.retry_delay = (self.retry_delay * 2).min(RETRY_MAX);
    }
}

/// Makes sure that everything exists that the job needs: its topics and its producer ids.
async fn prepare(
    cluster: &Arc<dyn JobCluster>,
    topic: &DerivedTopic,
    plan: &Plan,
    times: Vec<TimeSpec>,
    source_declaration: Option<String>,
) -> Result<JobSpec, NotYet> {
    cluster
        .check_owner(topic.topic_id, plan)
        .map_err(NotYet::Waiting)?;
    let mut inputs = Vec::new();
    for (name, time) in plan.source_topics().into_iter().zip(times) {
        let topic = cluster.topic(name).ok_or_else(|| {
            NotYet::Waiting(format!(
                "source topic '{name}' does not exist; to create it: streamgauge topic create {name}"
            ))
        })?;
        inputs.push(InputSpec { topic, time });
    }
    let partitions = if plan.is_partitioned() {
        topic.partitions
    } else {
        1
    };
    let internal_name = internal_topic(&topic.name);
    let internal = ensure_topic(
        cluster,
        NewJobTopic {
            name: internal_name.clone(),
            partitions,
            replication_factor: topic.replication_factor,
            configs: internal_configs(),
            internal: true,
        },
    )
    .await?;
    if internal.partitions > topic.partitions {
        return Err(NotYet::Failed(format!(
            "topic '{internal_name}' has {} partitions, its derived topic {}",
            internal.partitions, topic.partitions
        )));
    }
    let late = side_topic(cluster, topic, plan.late_topic.as_deref()).await?;
    let dead_letter = side_topic(cluster, topic, plan.dead_letter_topic.as_deref()).await?;
    let first_producer_id = match topic.producer_id {
        Some(first) => first,
        None => cluster
            .assign_producer_ids(topic.topic_id, producer_ids(internal.partitions))
            .await
            .map_err(NotYet::Retry)?,
    };
    Ok(JobSpec {
        name: topic.name.clone(),
        derived: TopicInfo {
            topic_id: topic.topic_id,
            partitions: topic.partitions,
        },
        internal,
        inputs,
        late,
        dead_letter,
        declaration: topic.declaration.clone(),
        source_declaration,
        allowed_lateness_ms: plan.rules.as_ref().map(|_| plan.allowed_lateness_ms),
        first_producer_id,
    })
}

async fn side_topic(
    cluster: &Arc<dyn JobCluster>,
    derived: &DerivedTopic,
    name: Option<&str>,
) -> Result<Option<TopicInfo>, NotYet> {
    let Some(name) = name else { return Ok(None) };
    let new = NewJobTopic {
        name: name.to_owned(),
        partitions: -1,
        replication_factor: derived.replication_factor,
        configs: BTreeMap::new(),
        internal: false,
    };
    ensure_topic(cluster, new).await.map(Some)
}

async fn ensure_topic(
    cluster: &Arc<dyn JobCluster>,
    new: NewJobTopic,
) -> Result<TopicInfo, NotYet> {
    let name = new.name.clone();
    if let Some(there) = cluster.topic(&name) {
        return Ok(there);
    }
    cluster
        .create_topic(new)
        .await
        .map_err(|reason| NotYet::Retry(format!("topic '{name}' cannot be created: {reason}")))?;
    cluster
        .topic(&name)
        .ok_or_else(|| NotYet::Retry(format!("topic '{name}' was created and is not there")))
}

/// Only checkpoints remove records. Segments are small, because only whole ones give their space
/// back.
fn internal_configs() -> BTreeMap<String, String> {
    [
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
        ("segment.bytes", "67108864"),
        ("compression.type", "producer"),
        ("message.timestamp.type", "CreateTime"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into()
}
