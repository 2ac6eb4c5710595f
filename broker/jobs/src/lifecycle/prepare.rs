//! Prepares what a job version needs before it can start.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use streamgauge_catalog::binding::{appended_table, rebind};
use streamgauge_catalog::catalogue;
use streamgauge_catalog::changelog::Changelog;
use streamgauge_catalog::check::{
    CompileFailure, SourceTopic, compile_over, compile_skipping_rules, parts_for_new_version,
};
use streamgauge_catalog::parallelism::laid_out;
use streamgauge_catalog::version::{Begin, HandoverPhase, Migration, Version};
use streamgauge_cluster::cluster::job_versions::producer_ids;
use streamgauge_cluster::controller::features::Feature;
use streamgauge_logical_plan::declaration::{Limits, StoredJob};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_replica::topics::{METRICS_TOPIC, aggregation_topic, staging_topic};

use crate::partitions::cluster::{DerivedTopic, JobCluster, NewJobTopic, TopicInfo};
use crate::spec::{InputSpec, JobSpec, TimeSpec};
use crate::status::reset_advice;

/// Why a job is not started.
pub enum NotYet {
    /// Another broker is to run the job.
    Elsewhere,
    /// The job has to wait until the metadata changes, for the given reason.
    Waiting(String),
    Paused,
    Failed(String),
    Retry(String),
}

/// A compiled declaration.
pub struct Compiled {
    pub plan: Result<Arc<Plan>, CompileFailure>,
    pub declaration: StoredJob,
    /// See [`JobSpec::source_declaration`].
    pub source_declaration: Option<StoredJob>,
    /// Describes the upserts in the job's source, if it has any.
    pub changelog: Option<Changelog>,
    /// Set if the job's sources would resolve differently now. An error is why they cannot resolve.
    pub rebinding: Option<Result<(), String>>,
    /// See [`appended_table`].
    pub appended_table: Option<String>,
    /// An error message, if the plan's stages do not match the version's layout.
    pub(super) misfit: Option<String>,
    /// The migration from the legacy planner. Computed lazily, since it compiles two more plans.
    pub(super) migration: OnceLock<Option<Migration>>,
    /// See [`Migration::misread_expressions`].
    pub(super) misread: OnceLock<Vec<String>>,
    /// The topics that the job's rules or the fields above depend on, as of compile time.
    evaluated: Vec<(String, [SourceTopic; 2])>,
}

impl Compiled {
    pub fn new(cluster: &dyn JobCluster, topic: &str, version: &Version) -> Compiled {
        let mut compiled = Compiled::of_job(cluster, topic, &version.declaration);
        let Some(plan) = compiled
            .plan
            .as_mut()
            .ok()
            .filter(|plan| plan.rules.is_none())
        else {
            return compiled;
        };
        let evaluated = RefCell::new(BTreeMap::new());
        let find = |source: &str| {
            let mut evaluated = evaluated.borrow_mut();
            let found = evaluated.entry(source.to_owned());
            let [_, next] = found.or_insert_with(|| present_and_next(cluster, source));
            next.clone()
        };
        if plan.can_take_upserts() {
            *plan = Arc::new(Plan::clone(plan).with_upserts(version.upserts()));
            compiled.changelog = Changelog::of(&plan.source.topic, &find);
        }
        let text = &version.declaration;
        let mut sources = plan.source_topics().into_iter();
        if sources.any(|source| matches!(find(source), SourceTopic::Derived(_))) {
            compiled.appended_table = appended_table(plan, text, &find);
            compiled.rebinding = match rebind(text, &find) {
                Ok(bound) => (bound != *text).then_some(Ok(())),
                Err(reason) => Some(Err(reason)),
            };
        }
        match laid_out(Plan::clone(plan), text) {
            Ok(laid_out) => *plan = Arc::new(laid_out),
            // Keep the error for later: a job that has not begun can still get a new layout.
            Err(reason) => compiled.misfit = Some(reason),
        }
        compiled.evaluated = Vec::from_iter(evaluated.into_inner());
        compiled
    }

    /// Compiles a job. Alert rules are compiled against the source's current version, or against
    /// its next version if only that has their columns. If neither fits, the rules that no longer
    /// fit are skipped.
    fn of_job(cluster: &dyn JobCluster, topic: &str, declaration: &StoredJob) -> Compiled {
        let compile = |which: usize| {
            let evaluated = RefCell::new(Vec::new());
            let plan = compile_over(topic, declaration, |source| {
                let found = present_and_next(cluster, source);
                evaluated
                    .borrow_mut()
                    .push((source.to_owned(), found.clone()));
                found[which].clone()
            });
            let evaluated = evaluated.into_inner();
            Compiled {
                plan: plan.map(Arc::new),
                declaration: declaration.clone(),
                source_declaration: evaluated
                    .first()
                    .and_then(|(_, found)| match &found[which] {
                        SourceTopic::Derived(declaration) => Some(declaration.clone()),
                        _ => None,
                    }),
                changelog: None,
                rebinding: None,
                appended_table: None,
                misfit: None,
                migration: OnceLock::new(),
                misread: OnceLock::new(),
                evaluated,
            }
        };
        let present = compile(0);
        let (Err(_), Some((source, [SourceTopic::Derived(now), SourceTopic::Derived(later)]))) =
            (&present.plan, present.evaluated.first())
        else {
            return present;
        };
        let mut next = compile(1);
        if next.plan.is_err()
            && let Ok(plan) = compile_skipping_rules(topic, declaration, |source| {
                let [present, _] = present_and_next(cluster, source);
                present
            })
            // Check that the source has not changed since the first compilation.
            && present_and_next(cluster, source)[0] == SourceTopic::Derived(now.clone())
        {
            let plan = Ok(Arc::new(plan));
            return Compiled { plan, ..present };
        }
        let parts = parts_for_new_version(source, now, later, i32::MAX);
        if next.plan.is_ok()
            && parts
                .iter()
                .any(|part| matches!(&**part, "group_by" | "window" | "format"))
        {
            let reason = format!(
                "the rules fit the next version of '{source}', which has not taken over yet"
            );
            next.plan = Err(CompileFailure::NoSource(reason));
        }
        next
    }

    /// False if the job must be recompiled, because its declaration or a source has changed.
    pub fn is_current(&self, cluster: &dyn JobCluster, version: &Version) -> bool {
        let latest = self.plan.as_ref().map(|plan| plan.latest.as_ref());
        self.declaration == version.declaration
            && !latest.is_ok_and(|latest| latest.map(|latest| latest.upserts) != version.upserts())
            && self
                .evaluated
                .iter()
                .all(|(source, known)| present_and_next(cluster, source) == *known)
    }
}

pub(super) fn present_and_next(cluster: &dyn JobCluster, topic: &str) -> [SourceTopic; 2] {
    match cluster.derived_topic(topic) {
        Some(topic) => [
            topic.versions.front().declaration.clone(),
            topic.declaration,
        ]
        .map(SourceTopic::Derived),
        None if cluster.topic(topic).is_some() => [SourceTopic::Plain, SourceTopic::Plain],
        None => [SourceTopic::Missing, SourceTopic::Missing],
    }
}

/// Creates the job's missing topics and producer ids, and returns its spec.
pub async fn prepare(
    cluster: &Arc<dyn JobCluster>,
    topic: &DerivedTopic,
    version: &Version,
    plan: &Plan,
    times: Vec<TimeSpec>,
    source_declaration: Option<StoredJob>,
) -> Result<JobSpec, NotYet> {
    cluster
        .check_owner(topic.topic_id, plan)
        .map_err(NotYet::Waiting)?;
    // A job gets its producer ids when it first starts.
    let has_started = topic.producer_id.is_some();
    let reset = reset_advice(&topic.name, plan);
    let mut inputs = Vec::new();
    for (name, time) in plan.source_topics().into_iter().zip(times) {
        let topic = cluster.topic(name).ok_or_else(|| {
            let remedy = match name == METRICS_TOPIC {
                true => "the brokers create it with their first metrics, or log why not, unless \
                         streamgauge.metrics.topic.interval.ms is 0"
                    .to_owned(),
                false if has_started => format!(
                    "to create it: `streamgauge topic create {name}`; if the job has read a \
                     topic of that name before, it then fails; {reset}"
                ),
                false => {
                    format!("if the name is right, create it: `streamgauge topic create {name}`")
                }
            };
            NotYet::Waiting(format!("source topic '{name}' does not exist; {remedy}"))
        })?;
        inputs.push(InputSpec { topic, time });
    }
    if version.begin == Begin::Pending || version.partitions > topic.partitions {
        return Err(NotYet::Waiting(
            "the version before has not handed over yet".to_owned(),
        ));
    }
    if version.clears_topic()
        && !version.is_staging()
        && topic.versions.all().first() != Some(version)
    {
        return Err(NotYet::Waiting(
            "the version before has not ended yet".to_owned(),
        ));
    }
    let phase = topic.versions.phase(version.number);
    let has_begun = (cluster.topic(&aggregation_topic(&topic.name, version.number))).is_some();
    // Do not start while a source is being rewritten: the version would also read the old rows, or
    // mistake some of the new rows for all of them.
    let is_rewritten = |source: &&str| {
        let source = cluster.derived_topic(source);
        source.is_some_and(|it| it.versions.all().iter().any(Version::is_rewriting_log))
    };
    if !has_begun
        && phase != HandoverPhase::End
        && plan.rules.is_none()
        && let Some(source) = plan.source_topics().into_iter().find(is_rewritten)
    {
        let reason = format!("the job that writes topic '{source}' recomputes its rows");
        return Err(NotYet::Waiting(reason));
    }
    let partitions = match plan.layout() {
        Some(layout) => layout.partitions(),
        None if plan.is_partitioned() || plan.is_copartitioned() => version.partitions,
        None => 1,
    };
    // An existing internal topic is kept, even if the version's joins could now be partitioned.
    let internal = ensure_topic(
        cluster,
        NewJobTopic {
            name: aggregation_topic(&topic.name, version.number),
            partitions,
            replication_factor: topic.replication_factor,
            configs: internal_configs(),
            internal: true,
        },
    )
    .await?;
    let staging = staging(cluster, topic, version).await?;
    // Allocate ids for the larger partition count, since the internal topic may still belong to an
    // earlier derived topic of this name.
    let ids = producer_ids(internal.partitions.max(partitions));
    let late = side_topic(cluster, topic, plan.late_topic.as_deref()).await?;
    let dead_letter = side_topic(cluster, topic, plan.dead_letter_topic.as_deref()).await?;
    let first_producer_id = match version.producer_id.or(topic.producer_id) {
        Some(first) => first,
        None => cluster
            .assign_producer_ids(topic.topic_id, ids)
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
        staging,
        inputs,
        late,
        dead_letter,
        version: version.clone(),
        limits: limits(topic, version, plan),
        phase,
        gate: topic.versions.gate(version.number),
        source_declaration,
        allowed_lateness_ms: plan.rules.as_ref().map(|_| plan.allowed_lateness_ms),
        upstream_declarations: (plan.rules.as_ref())
            .map(|rules| rules.upstream_declarations())
            .unwrap_or_default(),
        keeps_extremes: plan.rules.as_ref().is_some_and(|it| it.keep_extremes())
            && cluster.supports(Feature::AnomalyExtremes),
        first_producer_id,
    })
}

/// The limits of each internal partition of a version.
fn limits(topic: &DerivedTopic, version: &Version, plan: &Plan) -> Limits {
    let is_outdated = version.declaration.text != topic.declaration.text;
    let limits = match is_outdated.then(|| catalogue::declaration(&topic.declaration)) {
        Some(Some(newest)) => plan.limits.max(newest.limits),
        _ => plan.limits,
    };
    // Scale the limits if a rollup's single task holds the groups of all derived partitions.
    let has_one_task = plan.layout().is_none_or(|it| it.partitions() == 1);
    let shares = match plan.latest.is_some() && !plan.is_partitioned() && has_one_task {
        true => version.partitions.unsigned_abs() as usize,
        false => 1,
    };
    let of_all = |limit: usize| limit.saturating_mul(shares);
    Limits {
        state_bytes: limits.state_bytes.map(of_all),
        groups: limits.groups.map(of_all),
    }
}

/// Creates the version's staging topic, if it needs one. For a table, compaction bounds its size.
/// Window results are not compacted, since their keys may omit the window.
async fn staging(
    cluster: &Arc<dyn JobCluster>,
    derived: &DerivedTopic,
    version: &Version,
) -> Result<Option<TopicInfo>, NotYet> {
    if !version.is_staging() {
        return Ok(None);
    }
    let mut configs = internal_configs();
    if version.clears_topic() {
        configs.insert("cleanup.policy".to_owned(), "compact".to_owned());
    }
    let new = NewJobTopic {
        name: staging_topic(&derived.name, version.number),
        partitions: version.partitions,
        replication_factor: derived.replication_factor,
        configs,
        internal: true,
    };
    ensure_topic(cluster, new).await.map(Some)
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

/// The configs of internal topics. Only checkpoints remove records. Segments are small, because
/// disk space is freed only in whole segments.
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
