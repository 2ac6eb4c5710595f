//! Turns the handover steps that job versions report into metadata records.

use streamgauge_catalog::binding;
use streamgauge_catalog::catalogue::{self, Definition};
use streamgauge_catalog::changelog::Upserts;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::cycle::fed_by;
use streamgauge_catalog::parallelism::{lay_out_in_order, lay_out_on, layout_of, with_layout_of};
use streamgauge_catalog::version::{
    Begin, Migration, Position, Revisions, Step, Version, Versions,
};
use streamgauge_config::AGGREGATION_ADOPTED;
use streamgauge_config::topic::is_true;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_replica::topics::aggregation_topic;
use uuid::Uuid;

use super::features::Feature;
use super::image::{Image, Topic};
pub use super::job_cleanup::default_cleanup_policy;
use super::record::MetadataRecord;

/// The number of kinds of output: results, late records and dead letters.
pub const OUTPUT_KINDS: usize = 3;

/// How many producer ids a version of a job needs.
pub fn producer_ids(internal_partitions: i32) -> i64 {
    i64::from(internal_partitions) * OUTPUT_KINDS as i64
}

/// [`producer_ids`] for a version of this job whose derived topic has `partitions` partitions.
pub(crate) fn producer_ids_of(job: &StoredJob, partitions: i32) -> i64 {
    let of_stages = layout_of(job).map_or(0, |layout| layout.partitions());
    producer_ids(partitions.max(of_stages))
}

/// Returns the job with a new physical plan, for a version that is about to start and that reads
/// its source with these `upserts`.
pub(crate) fn with_new_layout(
    image: &Image,
    job: &StoredJob,
    upserts: Option<Upserts>,
    partitions: i32,
) -> StoredJob {
    lay_out_on(image.cores(), job, upserts, partitions, |it| {
        partitions_of(image, it)
    })
}

fn partitions_of(image: &Image, topic: &str) -> Option<i32> {
    i32::try_from(image.topic(topic)?.partitions.len()).ok()
}

/// The records for a step of the version with this number and epoch; none if it is outdated.
pub(super) fn take_step(
    image: &Image,
    topic_id: Uuid,
    (number, epoch): (u32, u64),
    step: Step,
) -> Result<Vec<MetadataRecord>, String> {
    if let Step::Replan { revisions, from } = step {
        return replan(image, topic_id, (number, epoch), revisions, from);
    }
    if step == Step::Rebind {
        return rebind(image, topic_id, number);
    }
    if let Step::Discover(topics) = step {
        return discover(image, topic_id, number, topics);
    }
    let record = image.versions_of(topic_id).and_then(|versions| {
        let mut versions = Versions::clone(versions);
        versions
            .step(number, epoch, step)
            .then_some(MetadataRecord::JobVersions { topic_id, versions })
    });
    Ok(record.into_iter().collect())
}

fn rebind(image: &Image, topic_id: Uuid, number: u32) -> Result<Vec<MetadataRecord>, String> {
    let (topic, ref old) = job_of(image, topic_id)?;
    let stored = image.versions_of(topic_id);
    let is_only = stored
        .as_ref()
        .is_none_or(|versions| versions.is_only(number));
    let has_begun = image
        .topic(&aggregation_topic(&topic.name, number))
        .is_some();
    if has_begun {
        return Ok(migrate(image, topic, old, number).unwrap_or_default());
    }
    if !is_only {
        return Ok(Vec::new());
    }
    let new = binding::rebind(old, &|source| declaration_of(image, source))?;
    let mut versions = versions_of(image, topic, old);
    let partitions = versions.front().partitions;
    let new = with_new_layout(image, &new, versions.front().upserts(), partitions);
    let count = producer_ids_of(&new, partitions);
    let has_ids = stored.is_some() || topic.aggregation_producer_id.is_some();
    let mut records = amend(image, topic, new.clone());
    if has_ids && count > producer_ids_of(old, partitions) {
        // The version has written nothing, so it can switch to a larger block of producer ids.
        let first = image.next_producer_id();
        versions.amend(new);
        if let Some(only) = versions.newest_mut() {
            only.producer_id = Some(first);
        }
        records.retain(|record| !matches!(record, MetadataRecord::JobVersions { .. }));
        let next_producer_id = first.saturating_add(count);
        let before = [
            MetadataRecord::ProducerIds { next_producer_id },
            MetadataRecord::JobVersions { topic_id, versions },
        ];
        records.splice(..0, before);
    }
    Ok(records)
}

/// The records that move a job to the current planner, if this version is its only one.
fn migrate(
    image: &Image,
    topic: &Topic,
    old: &StoredJob,
    number: u32,
) -> Option<Vec<MetadataRecord>> {
    let (topic_id, producer_id) = (topic.topic_id, image.next_producer_id());
    let mut versions = versions_of(image, topic, old);
    let version = versions.get(number)?;
    let partitions = version.partitions;
    let find = |source: &str| declaration_of(image, source);
    let migration = Migration::of(&topic.name, version, &find)?;
    let new = versions.migrate(migration, producer_id)?;
    if migration == Migration::InPlace {
        return Some(amend(image, topic, new));
    }
    // The new version begins without state, so it can have stages.
    let new = lay_out_in_order(&new, partitions, |source| partitions_of(image, source));
    versions.amend(new.clone());
    let next_producer_id = producer_id.saturating_add(producer_ids_of(&new, partitions));
    let mut configs = topic.configs.clone();
    configs.set_job(new);
    Some(vec![
        MetadataRecord::ProducerIds { next_producer_id },
        MetadataRecord::JobVersions { topic_id, versions },
        MetadataRecord::TopicConfigs { topic_id, configs },
    ])
}

/// The stored versions of a job or, if there are none, a first version of `declaration`.
fn versions_of(image: &Image, topic: &Topic, declaration: &StoredJob) -> Versions {
    let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    image.versions_of(topic.topic_id).map_or_else(
        || Versions::first(declaration, partitions),
        |stored| Versions::clone(stored),
    )
}

/// Adds newly matched topics to a job's sources, except those that would form a cycle of jobs.
fn discover(
    image: &Image,
    topic_id: Uuid,
    number: u32,
    mut topics: Vec<String>,
) -> Result<Vec<MetadataRecord>, String> {
    let (topic, ref old) = job_of(image, topic_id)?;
    let versions = image.versions_of(topic_id);
    if versions.is_some_and(|it| it.all().last().map(|newest| newest.number) != Some(number)) {
        return Ok(Vec::new());
    }
    let definition = Definition::of(old);
    let job = definition.declaration().map_err(|it| it.to_string())?;
    let fed = fed_by(job, image.jobs().map(|it| &**it.1));
    topics.retain(|topic| image.topic(topic).is_some() && !fed.contains(topic));
    let new = binding::discover(job, &topics, &|source| declaration_of(image, source))?;
    Ok(amend(image, topic, new))
}

/// The records that replace the bindings of a job's newest version with those of `declaration`.
fn amend(image: &Image, topic: &Topic, declaration: StoredJob) -> Vec<MetadataRecord> {
    let (topic_id, mut configs) = (topic.topic_id, topic.configs.clone());
    if configs.job().as_ref() == Some(&declaration) {
        return Vec::new();
    }
    let amended = image.versions_of(topic_id).map(|stored| {
        let mut versions = Versions::clone(stored);
        versions.amend(declaration.clone());
        MetadataRecord::JobVersions { topic_id, versions }
    });
    configs.set_job(declaration);
    default_cleanup_policy(Some(&topic.configs), &mut configs);
    let record = MetadataRecord::TopicConfigs { topic_id, configs };
    amended.into_iter().chain([record]).collect()
}

/// A derived topic and its declaration.
fn job_of(image: &Image, topic_id: Uuid) -> Result<(&Topic, StoredJob), String> {
    let topic = image.topic_by_id(topic_id).ok_or("the topic was deleted")?;
    let declaration = topic.configs.job();
    Ok((topic, declaration.ok_or("no job writes the topic")?))
}

/// Describes a topic as a source of jobs: whether it exists, its own job, and if it is compacted.
pub fn declaration_of(image: &Image, name: &str) -> SourceTopic {
    image.topic(name).map_or(SourceTopic::Missing, |source| {
        let policy = source.configs.get("cleanup.policy");
        SourceTopic::of(source.configs.job())
            .compacted_if(policy.is_some_and(|it| it.contains("compact")))
    })
}

fn replan(
    image: &Image,
    topic_id: Uuid,
    reporter: (u32, u64),
    revisions: Revisions,
    from: Option<Position>,
) -> Result<Vec<MetadataRecord>, String> {
    let (topic, ref declaration) = job_of(image, topic_id)?;
    let mut versions = versions_of(image, topic, declaration);
    let newest = versions.all().last();
    let Some(old) = newest
        .filter(|old| (old.number, old.epoch) == reporter)
        .cloned()
    else {
        return Ok(Vec::new());
    };
    // A version creates its internal topic before it reads anything.
    let has_begun = versions.all().len() > 1
        || image
            .topic(&aggregation_topic(&topic.name, old.number))
            .is_some()
        || matches!(old.begin, Begin::Cut(_))
        || old.is_replacing_results();
    let begin = match has_begun {
        true => from.map_or(Begin::Pending, Begin::Reset),
        false => old.begin,
    };
    let producer_id = image.next_producer_id();
    let plan = catalogue::plan(&old.declaration);
    let upserts = Some(revisions.upserts);
    let job = with_new_layout(image, &old.declaration, upserts, old.partitions);
    let count = producer_ids_of(&job, old.partitions);
    let mut configs = topic.configs.clone();
    configs.set_job(with_layout_of(&job, declaration));
    let mut new = Version::new(job, old.partitions, Some(producer_id), begin);
    new.revisions = Some(revisions);
    new.latest = old.latest.filter(|_| !has_begun);
    let may_delete = !is_true(&configs, AGGREGATION_ADOPTED);
    if let Some(plan) = plan.as_ref().filter(|_| may_delete) {
        new.replace_results(plan, false);
        let may_stage = image.supports(Feature::ReplacedRows);
        new.stage_windows(plan, versions.has_changed_keys, may_stage);
    }
    versions.add(new, plan.as_deref())?;
    versions.note_reset();
    if !has_begun {
        versions.forget_earlier();
    }
    let mut records = vec![
        MetadataRecord::ProducerIds {
            next_producer_id: producer_id.saturating_add(count),
        },
        MetadataRecord::JobVersions { topic_id, versions },
    ];
    if configs != topic.configs {
        records.push(MetadataRecord::TopicConfigs { topic_id, configs });
    }
    Ok(records)
}
