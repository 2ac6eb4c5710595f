//! The supervisor: keeps the running jobs in step with the derived topics that are declared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_aggregator::binding::unmatched_pattern;
use streamgauge_aggregator::check::{CHAIN_JOBS_MAX, CompileFailure};
use streamgauge_aggregator::job::Emission;
use streamgauge_aggregator::plan::{EventTime, Plan};
use streamgauge_aggregator::version::{Duty, Migration, Step, Version};
use streamgauge_aggregator::watermark::UNORDERED;
use streamgauge_cluster::cluster::append_times::{of_mirror, without_append_times};
use streamgauge_process::logging;
use streamgauge_replica::space::is_refusal;
use streamgauge_replica::topics::{AGGREGATION_TOPIC_PREFIX, aggregation_topic, job_of};
use tokio::sync::watch;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use super::discovery::report_new_topics;
use super::job::run_job;
use super::migration;
use super::prepare::{Compiled, NotYet, prepare, present_and_next};
use super::replan::replan;
use crate::config::JobsConfig;
use crate::error::JobError;
use crate::partitions::cluster::{DerivedTopic, JobCluster, TopicInfo};
use crate::remote::guest;
use crate::spec::{JobContext, JobSpec, TimeSpec};
use crate::status::{JobKey, JobState, StatusCell, StatusRegistry};

/// A version that is to end is given up once it has waited for something this long.
const ENDING_PATIENCE: Duration = Duration::from_secs(10);
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// A job that has run for this long is retried with the shortest delay again.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// Follows the metadata until it is told to stop, then stops all jobs cleanly.
pub async fn supervise(
    cluster: Arc<dyn JobCluster>,
    config: JobsConfig,
    statuses: Arc<StatusRegistry>,
    stop: watch::Receiver<bool>,
) {
    let guests = guest::serve(
        &statuses.inbox,
        Arc::clone(&cluster),
        config.clone(),
        stop.clone(),
    );
    futures_util::future::join(
        guests,
        supervise_own(cluster, config, Arc::clone(&statuses), stop),
    )
    .await;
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
    /// When to look again for internal topics to delete, and for versions to give up.
    sweep_at: Option<Instant>,
}

struct SupervisedJob {
    compiled: Compiled,
    /// Since when the version, which is to end, has been waiting.
    stuck_since: Option<Instant>,
    running: Option<JobSpec>,
    stop: watch::Sender<bool>,
    /// The spec with which the job failed for good. The job is started again only with another one.
    dead: Option<JobSpec>,
    /// Whether this broker was to run the job when that was last checked.
    runs_here: bool,
    retry_at: Option<Instant>,
    retry_delay: Duration,
    /// When the job last tried to leave the legacy planner.
    migrated_at: Option<Instant>,
    started_at: Option<Instant>,
}

/// How often to check which jobs this broker is to run.
const PLACES_INTERVAL: Duration = Duration::from_millis(100);
/// How often to try to delete internal topics that are no longer needed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

impl Supervisor {
    async fn reconcile(&mut self) {
        self.sweep_at = None;
        let declared = self.cluster.derived_topics();
        // Compile all of them first: a job needs to know the one that makes its source topic.
        for (key, topic, version) in versions(&declared) {
            self.compile(&key, version);
            let changelog = self
                .jobs
                .get(&key)
                .and_then(|job| job.compiled.changelog.as_ref());
            let appends_revisions = changelog.is_some() && !self.cluster.may_write_upserts();
            self.statuses.cell(&key).update(|status| {
                status.is_aside = topic.versions.front().number != version.number;
                status.handover = topic.versions.describe(version.number);
                status.appends_revisions = appends_revisions;
            });
            let gaps = self.cluster.job_gaps(topic.topic_id);
            self.statuses.cell(&key).books(|books| books.gaps = gaps);
        }
        for (key, topic, version) in versions(&declared) {
            self.reconcile_job(&key, topic, version).await;
            self.give_up_if_stuck(&key, topic, version).await;
        }
        self.migrate_next(&declared).await;
        self.drop_undeclared(&keys(&declared)).await;
    }

    fn compile(&mut self, key: &JobKey, version: &Version) {
        let compile = || Compiled::new(&*self.cluster, &key.0, version);
        let job = self
            .jobs
            .entry(key.clone())
            .or_insert_with(|| SupervisedJob::new(compile()));
        if !job.compiled.is_current(&*self.cluster, version) {
            self.statuses.cell(key).forget_unused_records();
            job.compiled = compile();
            job.retry_at = None;
            job.retry_delay = RETRY_MIN;
        }
    }

    async fn reconcile_job(&mut self, key: &JobKey, topic: &DerivedTopic, version: &Version) {
        // A source may have been created while the jobs before this one were prepared.
        self.compile(key, version);
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };
        if job.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        job.retry_at = None;
        let plan = job.compiled.plan.clone();
        let source_declaration = job.compiled.source_declaration.clone();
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
        if self.asks_for_replan(key, topic, version).await {
            return;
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
                    .map(|spec| (spec, plan)),
                    Err(reason) => Err(reason),
                }
            }
            Err(CompileFailure::Mistakes(mistakes)) => Err(NotYet::Failed(mistakes)),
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

    /// A job that has not begun is bound to the sources that it has now. One that has begun must
    /// not add up the records of a source that has become a table.
    async fn check_bindings(
        &mut self,
        key: &JobKey,
        topic: &DerivedTopic,
        version: &Version,
    ) -> Result<(), NotYet> {
        let is_newest = topic.versions.all().last() == Some(version);
        let Some(job) = self.jobs.get(key).filter(|_| is_newest) else {
            return Ok(());
        };
        let name = &topic.name;
        let may_rebind = topic.versions.is_only(version.number)
            && self.cluster.may_write_upserts()
            && self
                .cluster
                .topic(&aggregation_topic(name, version.number))
                .is_none();
        // Until such a job begins, it may be bound anew and become a table.
        let is_unsettled = |source: &&str| {
            self.plan(source)
                .is_some_and(|plan| plan.writes_records() && plan.rules.is_none())
                && self.internal_of(source).is_none()
        };
        let sources = job
            .compiled
            .plan
            .iter()
            .flat_map(|plan| plan.source_topics());
        if let Some(source) = sources.filter(|_| may_rebind).find(is_unsettled) {
            let reason = format!("the job that makes topic '{source}' has not begun");
            return Err(NotYet::Waiting(reason));
        }
        match (job.compiled.rebinding.clone(), &job.compiled.appended_table) {
            (Some(possible), _) if may_rebind => {
                possible.map_err(NotYet::Waiting)?;
                let taking = self.cluster.step(topic.topic_id, version, Step::Rebind);
                taking.await.map_err(NotYet::Retry)?;
                self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
                Err(NotYet::Waiting(
                    "the job is planned anew for its sources".to_owned(),
                ))
            }
            (_, Some(table)) => Err(NotYet::Waiting(format!(
                "source topic '{table}' has become a table, whose records replace each other; to \
                 read it as one: streamgauge job reset {name} --from earliest"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns true if the controller has replaced the version; see [`replan`].
    async fn asks_for_replan(
        &mut self,
        key: &JobKey,
        topic: &DerivedTopic,
        version: &Version,
    ) -> bool {
        let compiled = self.jobs.get(key).map(|job| &job.compiled);
        let compiled = compiled.filter(|_| topic.versions.all().last() == Some(version));
        let Some(Compiled {
            plan: Ok(plan),
            changelog: Some(changelog),
            ..
        }) = compiled
        else {
            return false;
        };
        let asking = async {
            let now_ms = (self.config.clock)();
            let Some(step) = replan(&*self.cluster, topic, plan, changelog, now_ms).await? else {
                return Ok(false);
            };
            logging::info!(
                topic = topic.name,
                ?step,
                "a new version takes the source's revisions"
            );
            let taking = self.cluster.step(topic.topic_id, version, step);
            taking.await.map(|()| true)
        };
        let asked: Result<bool, String> = asking.await;
        if asked != Ok(false) {
            self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
        }
        asked.unwrap_or_else(|reason| {
            logging::warn!(
                topic = topic.name,
                reason,
                "no new version can take the source's revisions"
            );
            false
        })
    }

    /// Asks the controller to move one job from the legacy planner, and says why others stay.
    ///
    /// A move restarts the job and the rules over it, which only the next round of the supervisor
    /// completes. So all moves in one round would stop these jobs until the last was stored.
    async fn migrate_next(&mut self, declared: &[DerivedTopic]) {
        let cluster = Arc::clone(&self.cluster);
        let is_stopping = |job: &SupervisedJob| job.running.is_some() && *job.stop.borrow();
        if !cluster.may_migrate() || self.jobs.values().any(is_stopping) {
            return;
        }
        for (key, topic, version) in versions(declared) {
            let status = self.statuses.cell(&key);
            let is_only = topic.versions.all().len() == 1;
            let Some(job) = self.jobs.get_mut(&key).filter(|it| is_only && it.runs_here) else {
                status.update(|status| status.advice.clear());
                continue;
            };
            let planned = *job.compiled.migration.get_or_init(|| {
                Migration::of(&topic.name, version, &|source| {
                    let [_, next] = present_and_next(&*cluster, source);
                    next
                })
            });
            let (Ok(plan), Some(planned)) = (job.compiled.plan.clone(), planned) else {
                status.update(|status| status.advice.clear());
                continue;
            };
            if let Migration::Impossible(reason) = planned {
                let advice = migration::advice(&plan, reason);
                status.update(|status| status.advice = vec![advice]);
                continue;
            }
            if job.running.is_none() {
                continue;
            }
            self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
            // A job that cannot name its cut would be left with two versions.
            let runs = status.update(|status| status.state) == JobState::Running;
            if !runs || job.migrated_at.is_some_and(|at| at.elapsed() < RETRY_MAX) {
                continue;
            }
            job.migrated_at = Some(Instant::now());
            match migration::checked(&*cluster, &plan, planned).await {
                checked @ Some(Migration::Impossible(_)) => job.compiled.migration = checked.into(),
                Some(how) => {
                    logging::info!(topic = topic.name, ?how, "a job gets the current planner");
                    if let Err(reason) = cluster.step(topic.topic_id, version, Step::Rebind).await {
                        logging::warn!(topic = topic.name, reason, "the job keeps its planner");
                    }
                    return;
                }
                None => {}
            }
        }
    }

    /// Later versions do not wait for one whose source is gone, or which cannot even end.
    async fn give_up_if_stuck(&mut self, key: &JobKey, topic: &DerivedTopic, version: &Version) {
        let is_newest = topic.versions.all().last() == Some(version);
        let Some(job) = self
            .jobs
            .get_mut(key)
            .filter(|job| job.runs_here && !is_newest)
        else {
            return;
        };
        self.sweep_at = Some(Instant::now() + SWEEP_INTERVAL);
        let (state, lacks_space) = self.statuses.cell(key).update(|status| {
            let lacks_space = status.reason.as_deref().is_some_and(is_refusal);
            (status.state, lacks_space)
        });
        let is_stuck = topic.versions.duty(version.number) == Duty::End
            && !lacks_space
            && !matches!(state, JobState::Running | JobState::Paused);
        job.stuck_since = is_stuck.then(|| job.stuck_since.unwrap_or_else(Instant::now));
        let cannot_run = match &job.compiled.plan {
            Ok(plan) => plan
                .source_topics()
                .iter()
                .any(|source| self.cluster.topic(source).is_none()),
            Err(_) => true,
        };
        // Without its cut, the next version would write everything again. Only a reset may do that.
        let owes_cut = matches!(topic.versions.duty(version.number), Duty::NameCut(_))
            && self
                .cluster
                .topic(&aggregation_topic(&topic.name, version.number))
                .is_some();
        if cannot_run && !owes_cut
            || job
                .stuck_since
                .is_some_and(|since| since.elapsed() >= ENDING_PATIENCE)
        {
            logging::warn!(
                topic = topic.name,
                version = version.number,
                "a version that cannot run is given up"
            );
            if let Err(reason) = self
                .cluster
                .step(topic.topic_id, version, Step::GiveUp)
                .await
            {
                logging::warn!(
                    topic = topic.name,
                    reason,
                    "the controller does not take that"
                );
            }
        }
    }

    /// The internal topic of the job that makes a topic, once that job has begun.
    fn internal_of(&self, topic: &str) -> Option<TopicInfo> {
        self.cluster
            .topic(&self.cluster.derived_topic(topic)?.internal_topic())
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
        if plan.rules.is_some() && !plan.has_rules_over_table() {
            // Its internal topic is a change of the metadata, after which this is looked at again.
            let internal = self.internal_of(source);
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
                    true if self.cluster.mirror_link(source).is_some() => {
                        Err(NotYet::Waiting(of_mirror(source)))
                    }
                    true => Err(NotYet::Waiting(without_append_times(source))),
                    false => Ok(TimeSpec::Append),
                };
            }
            EventTime::Record | EventTime::Field { .. } => {}
        }
        let lag_ms = plan
            .latest
            .as_ref()
            .and_then(|latest| latest.upserts.lag_ms);
        let disorder_ms = match time.is_end_of_result() || lag_ms.is_some() {
            true => self.result_disorder_ms(source, &mut (CHAIN_JOBS_MAX + 1)),
            false => None,
        };
        // Until the other job has begun, the records alone tell. Its internal topic is a change of
        // the metadata, after which this is looked at again.
        let internal = self.internal_of(source);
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
                slack_ms: lag_ms.unwrap_or(0),
                internal,
                disorder_ms: match lag_ms {
                    Some(_) if !plan.writes_records() && self.is_unordered(source) => UNORDERED,
                    None if plan.reads_as_changelog(source) && self.is_unordered(source) => {
                        UNORDERED
                    }
                    _ => disorder_ms.saturating_add(lag_ms.unwrap_or(0)),
                },
            },
            None => TimeSpec::Records,
        })
    }

    /// The results of a reset follow those that they replace, however old these are. Early results
    /// follow the fastest source partition, however far that is ahead of the watermark. The rows
    /// that a backlog has held back have any of its times.
    fn is_unordered(&self, topic: &str) -> bool {
        let derived = self.cluster.derived_topic(topic);
        derived.is_some_and(|derived| derived.versions.has_recomputed)
            || (self.plan(topic)).is_some_and(|plan| {
                plan.emission != Emission::OnClose || plan.holds_back_backlogs()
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
                    format!("it is paused; to go on: streamgauge job resume {name}")
                });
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
        let status = self.statuses.cell(&key);
        let (name, version) = key;
        if spec
            .as_ref()
            .is_some_and(|spec| spec.version.declaration != job.compiled.declaration)
        {
            // The job may have noted some while it was being stopped.
            status.forget_unused_records();
        }
        let Err(error) = result else { return };
        let was_asked = *job.stop.borrow();
        let mut state = JobState::Restarting;
        match &error {
            JobError::Retry(_) if was_asked => return,
            // The job has not failed, and its status says what it waits for.
            JobError::Retry(reason) if is_refusal(reason) => return job.retry_later(),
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
            logging::warn!(topic = %name, version, reason, "aggregation has stopped");
        }
    }

    /// Stops the jobs of topics that no longer exist, and deletes their internal topics. This
    /// includes topics that were left when the broker last stopped.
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
        let declared = keys(&self.cluster.derived_topics());
        for (topic, topic_id) in internal {
            let key = job_of(&topic).map(|(name, number)| (name.to_owned(), number));
            if key.is_none_or(|key| declared.contains(&key) || self.jobs.contains_key(&key)) {
                continue;
            }
            // The broker that leads the internal topic deletes it. That may become this broker, so
            // keep looking until the topic is gone.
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

    /// For each internal topic, whether this broker was to run its job when that was last checked.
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
    fn new(compiled: Compiled) -> SupervisedJob {
        SupervisedJob {
            compiled,
            stuck_since: None,
            running: None,
            stop: watch::channel(false).0,
            dead: None,
            runs_here: false,
            retry_at: None,
            retry_delay: RETRY_MIN,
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
            self.retry_delay = RETRY_MIN;
        }
        self.retry_at = Some(Instant::now() + self.retry_delay);
        self.retry_delay = (self.retry_delay * 2).min(RETRY_MAX);
    }
}
