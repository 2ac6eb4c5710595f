//! Decides what a change of a derived topic's configs means for the versions of its job.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_config::topic::{is_true, job_in};
use streamgauge_config::{AGGREGATION_ADOPTED, AGGREGATION_DETACH, AGGREGATION_RESET};
use streamgauge_engine::binding::{self, bind, with_bindings_of, with_retention};
use streamgauge_engine::catalogue::{self, Definition};
use streamgauge_engine::changelog::Changelog;
use streamgauge_engine::check::{check_handover, parts_for_new_version, reset_clears};
use streamgauge_engine::declaration::{Clock, Declaration, StateFormat, StoredJob};
use streamgauge_engine::in_place;
use streamgauge_engine::migrate::as_written;
use streamgauge_engine::parallelism::with_layout_of;
use streamgauge_engine::plan::Plan;
use streamgauge_engine::version::{Begin, Position, Reset, Revisions, Version, Versions};
use streamgauge_process::clock;

use super::create_topics::{check_job_cycles, declaration_of};
use super::job_detach::detach;
use super::restored_jobs::{check_resume, unblock_for_reset};
use crate::controller::decide::{Placement, create_partitions};
use crate::controller::features::Feature;
use crate::controller::image::{Image, Topic};
pub use crate::controller::job_steps::{OUTPUT_KINDS, producer_ids};
use crate::controller::job_steps::{default_cleanup_policy, producer_ids_of, with_new_layout};
use crate::controller::record::MetadataRecord;

/// The number of partitions that a declaration adds to its topic, if any.
pub fn added_partitions(topic: &Topic, declaration: &str) -> Option<usize> {
    let declared =
        usize::try_from(catalogue::declaration(StoredJob::new(declaration))?.partitions?).ok()?;
    declared
        .checked_sub(topic.partitions.len())
        .filter(|added| *added > 0)
}

/// Returns a record that creates a topic or sets its configs, after those that must precede it.
pub fn with_versions(
    image: &Image,
    placement: &Placement,
    mut record: MetadataRecord,
    next_producer_id: &mut i64,
) -> Result<Vec<MetadataRecord>, String> {
    let (name, topic_id, partitions, configs) = match &mut record {
        MetadataRecord::Topic {
            name,
            topic_id,
            partitions,
            configs,
            ..
        } => (&*name, *topic_id, partitions.len(), configs),
        MetadataRecord::TopicConfigs { topic_id, configs } => {
            let topic = image
                .topic_by_id(*topic_id)
                .ok_or("the topic was deleted")?;
            (&topic.name, *topic_id, topic.partitions.len(), configs)
        }
        _ => return Ok(vec![record]),
    };
    if is_true(configs, AGGREGATION_DETACH) {
        return detach(image, name, configs.clone());
    }
    configs.remove(AGGREGATION_DETACH);
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    let reset = configs
        .remove(AGGREGATION_RESET)
        .filter(|text| !text.trim().is_empty());
    let reset = reset.map(|text| text.parse::<Reset>()).transpose()?;
    let is_forced = reset.as_ref().is_some_and(|it| it.is_forced);
    let replaces_rows = reset.as_ref().is_some_and(|it| it.replaces_rows);
    let written_to_ms = reset.as_ref().and_then(|it| it.written_to_ms);
    let reset = reset.map(|it| it.from);
    if let Some(topic) = image
        .topic_by_id(topic_id)
        .filter(|it| job_in(&it.configs).is_some())
    {
        check_resume(topic, configs)?;
        // Only `false` or a detachment ends an adoption, since the topic is then compacted.
        if let Some((name, value)) = topic.configs.get_key_value(AGGREGATION_ADOPTED) {
            configs.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    let Some(new) = job_in(configs) else {
        return match reset {
            Some(_) => Err(format!("no job writes topic '{name}'")),
            None => Ok(vec![record]),
        };
    };
    let topic = image.topic_by_id(topic_id);
    let old = topic.and_then(|topic| topic.configs.job());
    let new = &job_for(image, name, new, partitions, reset.is_some())?;
    configs.set_job(new.clone());
    default_cleanup_policy(topic.map(|topic| &topic.configs), configs);
    let old = old.as_ref().unwrap_or(new);
    let stored = image.versions_of(topic_id);
    let mut versions = stored.map_or_else(
        || Versions::first(old.clone(), partitions),
        |stored| Versions::clone(stored),
    );
    if let (None, None, Some(revisions)) = (topic, &reset, revisions_of(image, name, new)) {
        let begin = Begin::Declared;
        let mut first = Version::new(new.clone(), partitions, Some(*next_producer_id), begin);
        first.revisions = Some(revisions);
        *next_producer_id = next_producer_id.saturating_add(producer_ids_of(new, partitions));
        let (next_producer_id, versions) = (*next_producer_id, Versions::of(first));
        return Ok(vec![
            MetadataRecord::ProducerIds { next_producer_id },
            MetadataRecord::JobVersions { topic_id, versions },
            record,
        ]);
    }
    if reset.is_none()
        && (old == new || parts_for_new_version(name, old, new, partitions).is_empty())
    {
        versions.amend(new.clone());
        let amended = (stored.is_some() && old != new)
            .then_some(MetadataRecord::JobVersions { topic_id, versions });
        return Ok(amended.into_iter().chain([record]).collect());
    }
    if reset.is_none() && in_place::is_changed(new) {
        versions.change_in_place(new.clone());
        return Ok(vec![
            MetadataRecord::JobVersions { topic_id, versions },
            record,
        ]);
    }
    let definition = Definition::of(new);
    let declared = definition.declaration().map_err(|it| it.to_string())?;
    // The change would begin the reset again, which nobody has asked for.
    if let (None, [_, .., newest]) = (&reset, versions.all())
        && let Begin::Reset(from) = &newest.begin
    {
        return Err(format!(
            "a reset from {from} is under way; wait until it has caught up, or add --from"
        ));
    }
    let has_run = stored.is_some() || topic.is_some_and(|it| it.aggregation_producer_id.is_some());
    if reset.is_none() && has_run {
        check_handover(name, old, new).map_err(|refusal| {
            match in_place::obstacle(name, old, &new.text, partitions) {
                Some(why) => format!("the state cannot be kept, because {why}; {refusal}"),
                None => refusal,
            }
        })?;
    }
    let earlier = versions.all().iter().map(|old| &old.declaration);
    let may_replace = image.supports(Feature::ReplacedRows);
    if replaces_rows && has_run && !may_replace && !is_forced {
        return Err(format!(
            "below metadata.version {}, a reset writes the job's rows beside its earlier ones; if \
             that does no harm, add --force",
            Feature::ReplacedRows.level()
        ));
    }
    let replaces_rows = replaces_rows && has_run && may_replace;
    let clears_topic =
        replaces_rows || reset.is_some() && has_run && reset_clears(name, earlier, new);
    if clears_topic && !is_forced && is_true(configs, AGGREGATION_ADOPTED) {
        return Err(format!(
            "a reset deletes every key of '{name}', also those of other producers; if that does \
             no harm, use job reset --force, or else give the job another topic"
        ));
    }
    // Another planner changes no keys.
    let changed = parts_for_new_version(name, &new.state_format.apply_to(old), new, partitions);
    let changes_keys = changed
        .iter()
        .any(|part| matches!(&**part, "group_by" | "window" | "key"));
    let plan = definition.plan();
    // In an adopted topic, other producers' records may look like stale results.
    let may_delete = is_forced
        || !is_true(configs, AGGREGATION_ADOPTED)
            && !plan
                .as_ref()
                .is_some_and(|it| may_have_lost_any_record(image, it));
    let replacing = plan
        .as_ref()
        .filter(|it| may_delete && !it.writes_records());
    if let Some(position) = &reset {
        check_position(image, declared, position)?;
        let keeps_results = !clears_topic && *position != Position::Earliest;
        unblock_for_reset(configs, is_forced || keeps_results)?;
        if !is_forced && topic.is_some() && *position != Position::Latest {
            // A narrower reset would end the one that has yet to delete the stale results.
            let interrupts = *position != Position::Earliest
                && versions.all().iter().any(Version::is_replacing_results);
            // The tombstone of a key without a window deletes only its last window for a rollup.
            let is_by_group = [old, new]
                .iter()
                .any(|it| catalogue::plan(*it).is_some_and(|it| it.keeps_latest_only()));
            let has_other_keys = !clears_topic
                && (replacing.is_none() || interrupts || is_by_group)
                && (changes_keys || versions.has_changed_keys);
            check_readers(image, name, has_other_keys)?;
        }
    }
    let wanted = declared.partitions.unwrap_or(partitions);
    let growth = topic
        .filter(|_| wanted > partitions)
        .map(|topic| create_partitions(image, topic, placement, wanted, None));
    let growth = growth.transpose().map_err(|refusal| refusal.message)?;
    let mut revisions = revisions_of(image, name, new);
    if let (None, Some(revisions)) = (&reset, &mut revisions) {
        // A cut computes nothing anew, so it does not make up for a reset of the source.
        let before = versions.all().last().and_then(|old| old.revisions);
        revisions.origin_version =
            before.map_or(revisions.origin_version, |old| old.origin_version);
    }
    let ends_gaps = reset.is_some() && has_run;
    let mut version = Version::new(
        new.clone(),
        wanted,
        Some(*next_producer_id),
        reset.map_or(Begin::Pending, Begin::Reset),
    );
    (version.revisions, version.clears_topic) = (revisions, clears_topic);
    let appends = |job: &StoredJob| {
        catalogue::plan(job).is_some_and(|it| it.writes_records() && !it.writes_upserts())
            && revisions_of(image, name, job).is_none()
    };
    let is_table = |job: &StoredJob| catalogue::plan(job).is_some_and(|it| it.maintains_table());
    // Only the readers of a table take its tombstones.
    let ends_table = clears_topic
        && may_replace
        && is_table(old)
        && !is_table(new)
        && (image.jobs()).all(|(_, job)| job.sources().all(|it| it.topic != *name));
    version.deletes_records = ends_table || replaces_rows && (appends(old) || appends(new));
    // An earlier reset may not have got through its history.
    let past_to_ms = versions.all().iter().filter_map(Version::past_to_ms).max();
    version.written_to_ms = written_to_ms
        .and(written_to_ms.max(past_to_ms))
        .filter(|_| may_replace);
    let keeps_rows = clears_topic
        && may_replace
        && version.begin != Begin::Reset(Position::Latest)
        && is_table(new)
        && (versions.all().iter()).all(|it| it.partitions == wanted && is_table(&it.declaration));
    match replacing {
        _ if keeps_rows => version.clear_last(),
        Some(plan) => version.replace_results(plan, is_forced),
        None => {}
    }
    versions.add(version, plan.map(Arc::as_ref))?;
    versions.note_reset();
    versions.has_changed_keys = !clears_topic && (versions.has_changed_keys || changes_keys);
    if !has_run {
        versions.forget_earlier();
    }
    *next_producer_id = next_producer_id.saturating_add(producer_ids_of(new, wanted));
    let newest = versions.all().last().filter(|_| ends_gaps);
    let gaps = newest.map(|newest| MetadataRecord::JobGaps {
        topic_id,
        gaps: image.job_gaps(topic_id).reset(newest.number),
    });
    // The versions come first: without them, the old state would be taken for the new
    // declaration's.
    let first = [
        MetadataRecord::ProducerIds {
            next_producer_id: *next_producer_id,
        },
        MetadataRecord::JobVersions { topic_id, versions },
    ];
    let first = first.into_iter().chain(gaps);
    Ok(first.chain(growth).chain([record]).collect())
}

/// The job that a topic gets if the text `new` is applied now. A job keeps its bindings, its
/// layout and its state format as long as it keeps its state.
pub fn job_for(
    image: &Image,
    name: &str,
    new: &str,
    partitions: i32,
    is_reset: bool,
) -> Result<StoredJob, String> {
    let old = image.topic(name).and_then(|topic| topic.configs.job());
    let job = match image.supports(Feature::ValueDefaults) {
        true => StoredJob::new(as_written(new)),
        false => StateFormat::LEVEL_34.apply_to(as_written(new)),
    };
    let kept = old.as_ref().filter(|_| !is_reset);
    if let Some(same) = kept.filter(|old| old.text == job.text) {
        return Ok(same.clone());
    }
    let find = |source: &str| declaration_of(image, source);
    let with_defaults = |job| match image.supports(Feature::RevisedRows) {
        true => binding::with_defaults(job, &find),
        false => binding::with_defaults_of_level_34(job, &find),
    };
    // A job that drops late records says so, unless it is still to get that field.
    let is_unstated = !image.supports(Feature::RevisedRows)
        && kept.is_some_and(|old| with_defaults(old.clone()) != *old);
    let has_defaults = |job: &StoredJob| {
        is_unstated
            || parts_for_new_version(name, job, &with_defaults(job.clone()), partitions).is_empty()
    };
    let continued = kept.and_then(|old| with_bindings_of(name, old, &job.text, partitions));
    let continued = continued.or_else(|| {
        let old = kept.filter(|_| may_change_in_place(image, name))?;
        in_place::accepted_job(name, old, &job.text, partitions)
    });
    if let Some(continued) = continued.filter(has_defaults) {
        return Ok(continued);
    }
    let topics = Vec::from_iter(image.topics().map(|topic| topic.name.as_str()));
    let bound = bind(&job, topics.into_iter(), &find)?;
    if bound != job {
        check_job_cycles(image, &BTreeMap::new(), &bound)?;
    }
    let bound = with_defaults(bound);
    if image.supports(Feature::RevisedRows) {
        binding::check_lateness(&bound, &find)?;
    }
    // A pattern that is only written differently is bound anew, but the state stays where it is.
    for bound in [&bound, &with_retention(bound.clone())] {
        if let Some(old) = kept
            && parts_for_new_version(name, old, bound, partitions).is_empty()
        {
            return Ok(in_place::continuing(old, with_layout_of(old, bound)));
        }
    }
    let declared = catalogue::declaration(&bound).and_then(|job| job.partitions);
    let targets = declared.unwrap_or(partitions);
    let bound = with_retention(bound);
    let upserts = revisions_of(image, name, &bound).map(|it| it.upserts);
    Ok(with_new_layout(image, &bound, upserts, targets))
}

/// True if a job has state, and no handover is under way.
fn may_change_in_place(image: &Image, name: &str) -> bool {
    let is_settled = |topic: &Arc<Topic>| match image.versions_of(topic.topic_id) {
        Some(versions) => versions.all().len() == 1,
        None => topic.aggregation_producer_id.is_some(),
    };
    image.topic(name).is_some_and(is_settled)
}

/// [`job_for`] with the partitions that the topic has. The controller refuses a text that cannot
/// be bound, so such a one is returned as it is.
pub fn job_as_bound(image: &Image, name: &str, new: &str, is_reset: bool) -> StoredJob {
    let partitions = image.topic(name).map_or(1, |topic| topic.partitions.len());
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    job_for(image, name, new, partitions, is_reset).unwrap_or_else(|_| StoredJob::new(new))
}

/// True if compaction may have removed records of any window of the plan.
fn may_have_lost_any_record(image: &Image, plan: &Plan) -> bool {
    let mut streams = plan.inputs().into_iter().filter(|(_, time)| time.is_some());
    streams.any(|(source, _)| {
        let policy = image
            .topic(&source.topic)
            .and_then(|it| it.configs.get("cleanup.policy"));
        policy.is_some_and(|it| it.contains("compact"))
            && Changelog::of(&source.topic, &|it| declaration_of(image, it))
                .is_none_or(|it| it.is_keyed_by_group)
    })
}

fn check_position(
    image: &Image,
    declared: &Declaration,
    position: &Position,
) -> Result<(), String> {
    let source = &declared.from.topic;
    let count = image
        .topic(source)
        .map_or(usize::MAX, |source| source.partitions.len());
    Err(match position {
        _ if !declared.rules.is_empty() => {
            "receivers would be notified of past alerts; to try rules on the past, use alert test"
                .to_owned()
        }
        Position::Latest => return Ok(()),
        _ if declared.time.clock == Some(Clock::Processing) => {
            "with time: processing, all earlier records would count as arriving now".to_owned()
        }
        Position::Time(time_ms) if *time_ms > clock::now_ms() => {
            format!("{position} is in the future")
        }
        Position::Offsets(offsets) => match offsets
            .iter()
            .map(|(partition, _)| partition.unsigned_abs() as usize)
            .max()
        {
            Some(last) if last >= count => format!("topic '{source}' has no partition {last}"),
            _ => return Ok(()),
        },
        _ => return Ok(()),
    })
}

/// How a new version of a job takes the revisions of its source; `None` if it appends.
pub(super) fn revisions_of(
    image: &Image,
    topic: &str,
    declaration: &StoredJob,
) -> Option<Revisions> {
    let plan = catalogue::plan(declaration).filter(|it| it.topic == topic)?;
    let changelog = Changelog::of(&plan.source.topic, &|source| declaration_of(image, source))?;
    let origin = image.topic(changelog.chain.first()?)?;
    let versions = image.versions_of(origin.topic_id);
    Some(Revisions {
        upserts: changelog.upserts_for(&plan)?,
        origin_version: versions.map_or(1, |versions| versions.settled_number()),
    })
}

/// Fails if a job would count the results of a reset beside those that they replace. Alert rules
/// do not. Nor do jobs that take revisions, unless the new results have other keys; but these jobs
/// then write their own results again.
pub(super) fn check_readers(
    image: &Image,
    topic: &str,
    has_other_keys: bool,
) -> Result<(), String> {
    let mut rewritten = vec![topic.to_owned()];
    let mut next = 0;
    while let Some(source) = rewritten.get(next).cloned() {
        next += 1;
        for (_, job) in image.jobs().filter(|it| it.1.rules.is_empty()) {
            if job.sources().all(|read| read.topic != source) || rewritten.contains(&job.topic) {
                continue;
            }
            // By a clock, a recomputed result falls into another window than the one before it.
            let takes_revisions = revisions_of(image, &job.topic, &job.stored()).is_some()
                && (job.select.is_some() || job.time.clock.is_none())
                || catalogue::plan(job.stored())
                    .is_some_and(|plan| plan.maintains_table() && plan.reads_as_changelog(&source));
            if has_other_keys || !takes_revisions {
                let why = match has_other_keys {
                    true => ", since those of earlier groups or windows stay",
                    false => "",
                };
                return Err(format!(
                    "the job of '{}' reads these results and would count them twice{why}; if that \
                     does no harm, add --force",
                    job.topic
                ));
            }
            rewritten.push(job.topic.clone());
        }
    }
    Ok(())
}
