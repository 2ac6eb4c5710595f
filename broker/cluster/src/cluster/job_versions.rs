//! Decides what a change of a derived topic's configs means for the versions of its job.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_catalog::binding::{self, bind, with_bindings_of, with_retention};
use streamgauge_catalog::catalogue::{self, Definition};
use streamgauge_catalog::changelog::Changelog;
use streamgauge_catalog::check::{check_handover, parts_for_new_version};
use streamgauge_catalog::in_place;
use streamgauge_catalog::parallelism::with_layout_of;
use streamgauge_catalog::version::{Begin, Reset, Revisions, Version, Versions};
use streamgauge_config::topic::{is_true, job_in};
use streamgauge_config::{AGGREGATION_ADOPTED, AGGREGATION_DETACH, AGGREGATION_RESET};
use streamgauge_logical_plan::declaration::{StateFormat, StoredJob};
use streamgauge_logical_plan::migrate::as_written;
use uuid::Uuid;

use super::create_topics::{check_job_cycles, declaration_of};
use super::job_detach::detach;
use super::job_resets::{Rejection, Request, follow};
use super::restored_jobs::check_resume;
use crate::controller::decide::{Placement, create_partitions};
use crate::controller::features::Feature;
use crate::controller::image::{Image, Topic};
use crate::controller::job_gaps::{FormerSource, JobGaps};
pub use crate::controller::job_steps::{OUTPUT_KINDS, producer_ids};
use crate::controller::job_steps::{default_cleanup_policy, producer_ids_of, with_new_layout};
use crate::controller::record::MetadataRecord;
use crate::controller::topic_configs::TopicConfigs;

/// The number of partitions that a declaration adds to its topic, if any.
pub fn added_partitions(topic: &Topic, declaration: &str) -> Option<usize> {
    let declared =
        usize::try_from(catalogue::declaration(StoredJob::new(declaration))?.partitions?).ok()?;
    declared
        .checked_sub(topic.partitions.len())
        .filter(|added| *added > 0)
}

/// Takes a record that creates a topic or sets its configs, and returns it preceded by the job
/// version records that it requires.
pub fn with_versions(
    image: &Image,
    placement: &Placement,
    record: MetadataRecord,
    next_producer_id: &mut i64,
) -> Result<Vec<MetadataRecord>, Rejection> {
    decide(image, placement, record, None, next_producer_id)
}

/// Implements `with_versions`. If set, `request` overrides the config `aggregation.reset`.
pub(super) fn decide(
    image: &Image,
    placement: &Placement,
    mut record: MetadataRecord,
    request: Option<Request>,
    next_producer_id: &mut i64,
) -> Result<Vec<MetadataRecord>, Rejection> {
    let (name, topic_id, partitions, configs) = match &mut record {
        MetadataRecord::Topic {
            name,
            topic_id,
            partitions,
            configs,
            ..
        } => (name.clone(), *topic_id, partitions.len(), configs),
        MetadataRecord::TopicConfigs { topic_id, configs } => {
            let topic = image.topic_by_id(*topic_id);
            let topic = topic.ok_or_else(|| "the topic was deleted".to_owned())?;
            (
                topic.name.clone(),
                *topic_id,
                topic.partitions.len(),
                configs,
            )
        }
        _ => return Ok(vec![record]),
    };
    if is_true(configs, AGGREGATION_DETACH) {
        return Ok(detach(image, &name, configs.clone())?);
    }
    configs.remove(AGGREGATION_DETACH);
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    let reset = configs
        .remove(AGGREGATION_RESET)
        .filter(|text| !text.trim().is_empty());
    let reset = reset.map(|text| text.parse::<Reset>()).transpose()?;
    let request = request.or(reset.map(Request::of_client));
    let topic = image.topic_by_id(topic_id);
    if let Some(topic) = topic.filter(|it| job_in(&it.configs).is_some()) {
        check_resume(topic, configs)?;
        // Keep `aggregation.adopted` if it is omitted. Only `false` or a detachment ends an
        // adoption, because the topic is then compacted.
        if let Some((name, value)) = topic.configs.get_key_value(AGGREGATION_ADOPTED) {
            configs.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    let Some(new) = job_in(configs) else {
        return match request {
            Some(_) => Err(format!("no job writes topic '{name}'").into()),
            None => Ok(vec![record]),
        };
    };
    let new = &job_for(image, &name, new, partitions, request.is_some())?;
    configs.set_job(new.clone());
    default_cleanup_policy(topic.map(|topic| &topic.configs), configs);
    let old = topic.and_then(|topic| topic.configs.job());
    let old = old.as_ref().unwrap_or(new);
    let stored = image.versions_of(topic_id);
    let change = JobChange {
        image,
        name: &name,
        topic_id,
        partitions,
        old,
        new,
        versions: stored.map_or_else(
            || Versions::first(old.clone(), partitions),
            |stored| Versions::clone(stored),
        ),
        has_run: stored.is_some() || topic.is_some_and(|it| it.aggregation_producer_id.is_some()),
    };
    if request.is_none()
        && let Some(mut records) = change.without_handover(next_producer_id)
    {
        records.push(record);
        return Ok(records);
    }
    let mut records = change.hand_over(placement, request.as_ref(), configs, next_producer_id)?;
    let deletes_records = records.iter().any(|record| {
        matches!(record, MetadataRecord::JobVersions { versions, .. }
            if versions.all().last().is_some_and(Version::deletes_records))
    });
    records.push(record);
    match request.filter(|_| deletes_records) {
        Some(request) => follow(image, placement, &name, records, &request, next_producer_id),
        None => Ok(records),
    }
}

/// A change from a topic's current job, `old`, to the job `new`.
pub(super) struct JobChange<'a> {
    pub image: &'a Image,
    pub name: &'a str,
    topic_id: Uuid,
    partitions: i32,
    pub old: &'a StoredJob,
    pub new: &'a StoredJob,
    /// The job's versions before the change.
    pub versions: Versions,
    pub has_run: bool,
}

impl JobChange<'_> {
    /// Returns the records for a job that is new or keeps its version. `None` if it needs a
    /// handover.
    fn without_handover(&self, next_producer_id: &mut i64) -> Option<Vec<MetadataRecord>> {
        let (image, topic_id, old, new) = (self.image, self.topic_id, self.old, self.new);
        if image.topic_by_id(topic_id).is_none()
            && let Some(revisions) = revisions_of(image, self.name, new)
        {
            let producer_id = Some(*next_producer_id);
            let mut first = Version::new(new, self.partitions, producer_id, Begin::Declared);
            first.revisions = Some(revisions);
            let versions = Versions::of(first);
            return Some(vec![
                reserve_producer_ids(new, self.partitions, next_producer_id),
                MetadataRecord::JobVersions { topic_id, versions },
            ]);
        }
        let mut versions = self.versions.clone();
        if old == new || parts_for_new_version(self.name, old, new, self.partitions).is_empty() {
            if old == new || image.versions_of(topic_id).is_none() {
                return Some(Vec::new());
            }
            versions.amend(new.clone());
        } else if in_place::is_changed(new) {
            versions.change_in_place(new.clone());
        } else {
            return None;
        }
        Some(vec![MetadataRecord::JobVersions { topic_id, versions }])
    }

    /// Returns the records that add a version: a reset if requested, or else a handover at a cut.
    fn hand_over(
        &self,
        placement: &Placement,
        request: Option<&Request>,
        configs: &mut TopicConfigs,
        next_producer_id: &mut i64,
    ) -> Result<Vec<MetadataRecord>, Rejection> {
        let (image, topic_id) = (self.image, self.topic_id);
        let definition = Definition::of(self.new);
        let declared = definition.declaration().map_err(|it| it.to_string())?;
        let wanted = declared.partitions.unwrap_or(self.partitions);
        let mut version = Version::new(self.new, wanted, Some(*next_producer_id), Begin::Pending);
        version.revisions = revisions_of(image, self.name, self.new);
        let former_source = self.former_source(*next_producer_id);
        let mut gaps = JobGaps::clone(&image.job_gaps(topic_id));
        gaps.former_source = former_source.or(gaps.former_source);
        match request {
            Some(request) => {
                self.make_reset(&mut version, request, declared, configs, &mut gaps)?
            }
            None => self.make_cut(&mut version)?,
        }
        let topic = image.topic_by_id(topic_id);
        let growth = topic
            .filter(|_| wanted > self.partitions)
            .map(|topic| create_partitions(image, topic, placement, wanted, None));
        let growth = growth.transpose().map_err(|refusal| refusal.message)?;
        let (mut versions, clears_topic) = (self.versions.clone(), version.clears_topic());
        versions.add(version, definition.plan().map(Arc::as_ref))?;
        versions.note_reset();
        versions.has_changed_keys = !clears_topic && self.has_changed_keys();
        if let Some(request) = request.filter(|it| it.follows_source) {
            // End the earlier versions, which would count the source's new rows on top of the old.
            versions.end_earlier();
            if request.reset.is_forced && !clears_topic {
                versions.forget_sources();
            }
        }
        if !self.has_run {
            versions.forget_earlier();
        }
        if let Some(newest) = versions.all().last().filter(|_| request.is_some()) {
            gaps = gaps.reset(newest.number);
        }
        let has_new_gaps = self.has_run && gaps != *image.job_gaps(topic_id);
        let gaps = has_new_gaps.then_some(MetadataRecord::JobGaps { topic_id, gaps });
        // Write the versions before the configs, or the old state would be mistaken for the new
        // declaration's.
        let first = [
            reserve_producer_ids(self.new, wanted, next_producer_id),
            MetadataRecord::JobVersions { topic_id, versions },
        ];
        Ok(first.into_iter().chain(gaps).chain(growth).collect())
    }

    fn make_cut(&self, version: &mut Version) -> Result<(), String> {
        let (name, old, new) = (self.name, self.old, self.new);
        // Reject the change during a reset, because it would restart the reset unintentionally.
        if let [_, .., newest] = self.versions.all()
            && let Begin::Reset(from) = &newest.begin
        {
            return Err(format!(
                "a reset from {from} is under way; wait until it has caught up, or add --from"
            ));
        }
        if self.has_run {
            check_handover(name, old, new).map_err(|refusal| {
                match in_place::obstacle(name, old, &new.text, self.partitions) {
                    Some(why) => format!("the state cannot be kept, because {why}; {refusal}"),
                    None => refusal,
                }
            })?;
        }
        // Keep `origin_version`: a handover recomputes nothing, so results stay outdated after a
        // reset of the source.
        let before = self.versions.all().last().and_then(|old| old.revisions);
        if let Some((revisions, before)) = version.revisions.as_mut().zip(before) {
            revisions.origin_version = before.origin_version;
        }
        Ok(())
    }

    /// Returns a source topic that the old job reads and the new one does not. `producers_to` is
    /// the new version's first producer id.
    fn former_source(&self, producers_to: i64) -> Option<FormerSource> {
        let [old, new] = [self.old, self.new].map(catalogue::declaration);
        let (old, new) = (old?, new?);
        let mut topics = old.sources().map(|source| &source.topic);
        let topic = topics.find(|topic| {
            self.image.topic(topic).is_some() && new.sources().all(|it| it.topic != **topic)
        })?;
        Some(FormerSource {
            topic: topic.clone(),
            producers_to,
        })
    }

    /// Whether the new job may not rewrite some windows that compaction has removed from the topic.
    /// Those get no tombstone, so the topic's readers would keep them.
    pub fn may_leave_compacted_windows(&self) -> bool {
        let topic = self.image.topic(self.name);
        let policy = topic.and_then(|it| it.configs.get("cleanup.policy"));
        let old = self.new.state_format.apply_to(self.old);
        let changed = parts_for_new_version(self.name, &old, self.new, self.partitions);
        policy.is_some_and(|it| it.contains("compact"))
            && catalogue::plan(self.old).is_some_and(|it| it.keeps_latest_only())
            && changed.iter().any(|part| part != "aggregate")
    }

    /// Whether the new job's grouping, window or key differs from that of an earlier version.
    pub fn has_changed_keys(&self) -> bool {
        // Compare in the same state format, because a different planner alone changes no keys.
        let old = self.new.state_format.apply_to(self.old);
        let changed = parts_for_new_version(self.name, &old, self.new, self.partitions);
        self.versions.has_changed_keys
            || (changed.iter()).any(|part| matches!(&**part, "group_by" | "window" | "key"))
    }
}

fn reserve_producer_ids(job: &StoredJob, partitions: i32, next: &mut i64) -> MetadataRecord {
    *next = next.saturating_add(producer_ids_of(job, partitions));
    MetadataRecord::ProducerIds {
        next_producer_id: *next,
    }
}

/// Returns the stored job that results from applying the declaration `new` to a topic. A job keeps
/// its bindings, layout and state format as long as it keeps its state.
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
    // A job that drops late records must declare `allowed_lateness`. Exempt an existing job that
    // gets that field only when `metadata.version` is raised.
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
    // If a pattern is merely spelt differently, rebind it but keep the job's state and layout.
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

/// Calls [`job_for`] with the topic's current partition count. A declaration that cannot be bound
/// is returned unchanged, since the controller rejects it.
pub fn job_as_bound(image: &Image, name: &str, new: &str, is_reset: bool) -> StoredJob {
    let partitions = image.topic(name).map_or(1, |topic| topic.partitions.len());
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
    job_for(image, name, new, partitions, is_reset).unwrap_or_else(|_| StoredJob::new(new))
}

/// Returns how a new job version consumes its source's revised results, or `None` if it treats the
/// source as append-only.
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
