//! Decides how a job reset treats the earlier results, and the jobs that read them.

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_catalog::catalogue;
use streamgauge_catalog::changelog::{Changelog, names_windows_by_timestamp};
use streamgauge_catalog::check::{SourceTopic, reset_clears};
use streamgauge_catalog::version::{Begin, Clearing, Position, Reset, Version};
use streamgauge_config::topic::is_true;
use streamgauge_config::{
    AGGREGATION_ADOPTED, AGGREGATION_RESUME_BLOCKED, CleanupPolicy, ConfigMap, RETENTION_CLOCK,
};
use streamgauge_logical_plan::declaration::{Clock, Declaration, Start, StoredJob};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::Caller;

use super::create_topics::declaration_of;
use super::job_versions::{JobChange, decide, revisions_of};
use super::restored_jobs::unblock_for_reset;
use crate::controller::decide::{Placement, Refusal};
use crate::controller::features::Feature;
use crate::controller::image::{Image, Topic};
use crate::controller::implied_retention::RETENTION_BYTES;
use crate::controller::job_gaps::JobGaps;
use crate::controller::record::MetadataRecord;

/// The suffix of the error message for a [harmful](Rejection::Harmful) reset.
pub const FORCE_HELP: &str = "; help: to recompute anyway, add --force";

/// Why a change of a job is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    Invalid(String),
    /// A reset would lose, falsify or repeat results, and is not forced. Clients get
    /// `POLICY_VIOLATION`.
    Harmful(String),
}

impl From<String> for Rejection {
    fn from(reason: String) -> Rejection {
        Rejection::Invalid(reason)
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        match rejection {
            Rejection::Invalid(reason) => Refusal::new(ErrorCode::InvalidConfig, reason),
            Rejection::Harmful(harm) => Refusal::new(ErrorCode::PolicyViolation, harm + FORCE_HELP),
        }
    }
}

/// A reset request, from a client or caused by a reset of the job's source.
pub(super) struct Request {
    pub reset: Reset,
    /// True if a reset of the source, which replaces all its rows, caused this one. This reset is
    /// then forced if the source's is.
    pub follows_source: bool,
}

impl Request {
    pub fn of_client(reset: Reset) -> Request {
        Request {
            reset,
            follows_source: false,
        }
    }
}

impl JobChange<'_> {
    /// Configures `version` as a reset. Fails if the reset is invalid, or harmful and not forced.
    pub(super) fn make_reset(
        &self,
        version: &mut Version,
        request: &Request,
        declared: &Declaration,
        configs: &mut ConfigMap,
        gaps: &mut JobGaps,
    ) -> Result<(), Rejection> {
        let (image, reset, earlier) = (self.image, &request.reset, self.versions.all());
        let is_adopted = is_true(configs, AGGREGATION_ADOPTED);
        check_position(image, declared, &reset.from)?;
        version.begin = Begin::Reset(reset.from.clone());
        self.choose_clearing(version, reset);
        // A force inherited from the source's reset must not make this job lose windows.
        let takes_parts = reset.is_forced && !request.follows_source;
        // Unless forced, do not replace stale results in an adopted topic, where other producers'
        // records may look like them.
        if let Some(plan) = catalogue::plan(self.new)
            && (reset.is_forced || !is_adopted && !may_have_lost_any_record(image, &plan))
        {
            version.replace_results(&plan, takes_parts);
            let may_stage = image.supports(Feature::ReplacedRows);
            let is_mixed = version.stage_windows(&plan, self.has_changed_keys(), may_stage);
            if is_mixed && self.has_run && !reset.is_forced {
                return Err(Rejection::Harmful(format!(
                    "below metadata.version {}, readers would see the windows of both versions \
                     until this reset has caught up",
                    Feature::ReplacedRows.level()
                )));
            }
        }
        let keeps_results = !version.clears_topic() && reset.from != Position::Earliest;
        unblock_for_reset(configs, reset.is_forced || keeps_results)?;
        if !reset.is_forced {
            self.check_harm(version, reset, is_adopted)?;
        }
        // Take earlier versions into account, as a previous reset may not have finished its
        // backfill.
        let past_to_ms = earlier.iter().filter_map(Version::past_to_ms).max();
        version.written_to_ms = (reset.written_to_ms)
            .and(reset.written_to_ms.max(past_to_ms))
            .filter(|_| image.supports(Feature::ReplacedRows));
        if version.clears_topic() {
            gaps.former_source = None;
        } else if reset.from == Position::Earliest && version.is_replacing_results() {
            let has_all_rows = match request.follows_source {
                true => !reset.is_forced && self.versions.knows_sources(),
                // Inherit the flag from an unfinished reset that this one replaces.
                false => (earlier.last())
                    .is_some_and(|it| it.replaces_all_windows && it.is_replacing_results()),
            };
            version.replaces_all_windows = has_all_rows && gaps.former_source.is_none();
            if let Some(former) = gaps.former_source.as_mut().filter(|_| takes_parts) {
                former.producers_to = 0;
            }
        }
        Ok(())
    }

    fn choose_clearing(&self, version: &mut Version, reset: &Reset) {
        let (image, earlier) = (self.image, self.versions.all());
        let may_replace = image.supports(Feature::ReplacedRows);
        let replaces_rows = reset.replaces_rows && may_replace;
        let jobs = earlier.iter().map(|old| &old.declaration);
        if !self.has_run || !replaces_rows && !reset_clears(self.name, jobs, self.new) {
            return;
        }
        let is_table = |job| catalogue::plan(job).is_some_and(|it| it.maintains_table());
        // When a table becomes a non-table, truncate the log unless jobs read it and need
        // tombstones.
        let ends_table =
            is_table(self.old) && !is_table(self.new) && image.readers(self.name).next().is_none();
        let has_appended_rows = replaces_rows && (self.appends(self.old) || self.appends(self.new))
            || earlier.iter().any(Version::is_rewriting_log);
        // Also truncate the log if keys may change partitions. A tombstone has its row's timestamp,
        // so it cannot be ordered against the row in another partition.
        let moves_rows =
            replaces_rows && !is_table(self.new) && self.versions.spreads_keys(version.partitions);
        match may_replace {
            false => version.set_clearing(Clearing::Tombstones),
            true if ends_table || has_appended_rows || moves_rows => {
                version.set_clearing(Clearing::LogStart)
            }
            true => version.clear_keys(&self.versions),
        }
    }

    /// Whether the job's output is append-only: its rows have no keys by which to replace them.
    fn appends(&self, job: &StoredJob) -> bool {
        catalogue::plan(job).is_some_and(|it| it.writes_records() && !it.writes_upserts())
            && revisions_of(self.image, self.name, job).is_none()
    }

    fn check_harm(
        &self,
        version: &Version,
        reset: &Reset,
        is_adopted: bool,
    ) -> Result<(), Rejection> {
        let (image, name, clears_topic) = (self.image, self.name, version.clears_topic());
        if clears_topic && is_adopted {
            return Err(Rejection::Harmful(format!(
                "a reset deletes every key of '{name}', also those of other producers"
            )));
        }
        if image.topic(name).is_none() || reset.from == Position::Latest {
            return Ok(());
        }
        if self.has_run && !clears_topic && (reset.replaces_rows || self.appends(self.old)) {
            let level = Feature::ReplacedRows.level();
            let when = match reset.replaces_rows {
                true => format!("below metadata.version {level}, a"),
                false => "this".to_owned(),
            };
            let harm = format!("{when} reset would write rows a second time");
            return Err(Rejection::Harmful(harm));
        }
        if version.deletes_records() {
            // Skip the checks of reading jobs, because `follow` resets those too.
            return Ok(());
        }
        // A reset that does not start at `earliest` would interrupt an earlier one that has yet to
        // delete the stale results.
        let interrupts = reset.from != Position::Earliest
            && (self.versions.all().iter()).any(Version::is_replacing_results);
        let has_other_keys = !clears_topic
            && ((!version.is_replacing_results() || interrupts) && self.has_changed_keys()
                || self.may_leave_compacted_windows());
        check_readers(image, name, has_other_keys)?;
        match self.reader_by_key().filter(|_| !clears_topic) {
            Some(reader) => Err(Rejection::Harmful(format!(
                "the job of '{reader}' reads these results, and with key: group would take several \
                 windows for one"
            ))),
            None => Ok(()),
        }
    }

    /// Returns a downstream job that distinguishes this topic's windows by key, if the new keys no
    /// longer identify the window.
    fn reader_by_key(&self) -> Option<&str> {
        let identity = |job: &StoredJob| {
            let plan = catalogue::plan(job).filter(|it| it.keeps_latest_only())?;
            Some(matches!(plan.window, WindowAssigner::Session(_)))
        };
        let (old, new) = (identity(self.old), identity(self.new));
        let before = |topic: &str| declaration_of(self.image, topic);
        let after = |topic: &str| match topic == self.name {
            true => SourceTopic::of(Some(self.new.clone())),
            false => before(topic),
        };
        let is_by_key = |job: &Declaration, source: &String| {
            let origin = Changelog::of(source, &before).and_then(|it| it.chain.into_iter().next());
            let uses_timestamps = old.is_none()
                && Changelog::of(source, &after).is_some_and(|it| it.has_fixed_windows())
                && (names_windows_by_timestamp(job, source)
                    || revisions_of(self.image, &job.topic, &job.stored()).is_some());
            origin.as_ref().unwrap_or(source) == self.name && !uses_timestamps
        };
        let mut jobs = self.image.jobs().filter(|it| it.1.rules.is_empty());
        let (_, reader) = jobs.find(|(_, job)| {
            new.is_some() && new != old && job.sources().any(|it| is_by_key(job, &it.topic))
        })?;
        Some(&reader.topic)
    }
}

/// Also resets the jobs that read `source`, whose reset deletes records without tombstones. Their
/// metadata records are inserted into `records` before the last one.
pub(super) fn follow(
    image: &Image,
    placement: &Placement,
    source: &str,
    mut records: Vec<MetadataRecord>,
    request: &Request,
    next_producer_id: &mut i64,
) -> Result<Vec<MetadataRecord>, Rejection> {
    let is_forced = request.reset.is_forced;
    let reads = |job: &Declaration| job.sources().any(|it| it.topic == source);
    let readers = image
        .jobs()
        .filter(|(_, job)| job.rules.is_empty() && reads(job));
    let (mut after, last) = (None, records.len().saturating_sub(1));
    for (topic_id, job) in readers {
        let Some((topic, plan)) = image
            .topic_by_id(topic_id)
            .zip(catalogue::plan(job.stored()))
        else {
            continue;
        };
        match obstacle(image, topic, job, &plan, source, is_forced) {
            Some(_) if is_forced => continue,
            Some(why) => return Err(counted_twice(job, &format!(", since {why}"))),
            None => {}
        }
        // Bind the reading job against the image as it will be after the source's reset.
        let after = after.get_or_insert_with(|| {
            let mut after = image.clone();
            records.iter().for_each(|it| after.apply(it.clone()));
            after
        });
        let request = Request {
            reset: Reset {
                from: Position::Earliest,
                is_forced,
                replaces_rows: plan.writes_records() && !plan.maintains_table(),
                written_to_ms: None,
            },
            follows_source: true,
        };
        let configs = topic.configs.clone();
        let unchanged = MetadataRecord::TopicConfigs { topic_id, configs };
        let mut own = decide(after, placement, unchanged, Some(request), next_producer_id)?;
        own.retain(|record| {
            !matches!(record, MetadataRecord::TopicConfigs { topic_id, configs }
                if image.topic_by_id(*topic_id).is_some_and(|it| it.configs == *configs))
        });
        // Keep the job's owner, or changed bindings would transfer it to the reset's author.
        if let Some(MetadataRecord::TopicConfigs { topic_id: id, .. }) = own.last()
            && *id == topic_id
        {
            let owner = Caller::clone(&image.owner_of(topic_id));
            records.push(MetadataRecord::Owner { topic_id, owner });
        }
        records.extend(own);
    }
    if let Some(tail) = records.get_mut(last..) {
        tail.rotate_left(1);
    }
    Ok(records)
}

/// Returns why resetting this job would not reproduce its results, even though `source` is fully
/// rewritten. `None` if the reset is safe.
fn obstacle(
    image: &Image,
    topic: &Topic,
    job: &Declaration,
    plan: &Plan,
    source: &str,
    is_forced: bool,
) -> Option<&'static str> {
    let config = |topic: &str, name: &str| Some(image.topic(topic)?.configs.get(name)?.as_str());
    let policy =
        |topic: &str| CleanupPolicy::parse(config(topic, "cleanup.policy").unwrap_or("delete"));
    // The controller does not know log start offsets, so assume that other inputs have lost
    // records. A lookup input that is only compacted is safe, as it needs only each key's last row.
    let may_lack_records = plan.inputs().into_iter().any(|(input, time)| {
        input.topic != source && (time.is_some() || policy(&input.topic).delete)
    });
    let may_lose_rows = policy(source).compact && !plan.reads_as_changelog(source)
        || config(source, RETENTION_BYTES).is_some_and(|it| it != "-1")
        || config(source, RETENTION_CLOCK) == Some("record");
    // Windowed jobs are exempt, because they keep the results that they cannot recompute.
    let has_other_rows = (plan.writes_records() || plan.maintains_table())
        && (image.job_gaps(topic.topic_id).former_source.is_some()
            || (image.versions_of(topic.topic_id)).is_some_and(|it| !it.knows_sources()));
    Some(match () {
        () if job.time.clock.is_some() => "it goes by the clock",
        () if job.from.start == Start::Latest => "it starts at the latest record",
        () if may_lack_records || !job.topic_patterns().is_empty() => "it also reads other topics",
        () if is_true(&topic.configs, AGGREGATION_ADOPTED) => "it has adopted its topic",
        () if topic.configs.contains_key(AGGREGATION_RESUME_BLOCKED) => "it has no state",
        () if is_forced => return None,
        () if may_lose_rows => "they may be deleted before it has read them",
        () if has_other_rows => "it has results of earlier sources",
        () => return None,
    })
}

fn counted_twice(reader: &Declaration, why: &str) -> Rejection {
    Rejection::Harmful(format!(
        "the job of '{}' reads these results and would count them twice{why}",
        reader.topic
    ))
}

/// Whether compaction of a source topic may have removed records from any of the plan's windows.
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

/// Fails if a downstream job would count a reset's results in addition to those that they replace.
/// Alert rules are safe. So are jobs that accept revisions, unless the new results have different
/// keys; these jobs rewrite their own results, so their readers are checked too.
pub(super) fn check_readers(
    image: &Image,
    topic: &str,
    has_other_keys: bool,
) -> Result<(), Rejection> {
    let mut rewritten = vec![topic.to_owned()];
    let mut next = 0;
    while let Some(source) = rewritten.get(next).cloned() {
        next += 1;
        for (_, job) in image.jobs().filter(|it| it.1.rules.is_empty()) {
            if job.sources().all(|read| read.topic != source) || rewritten.contains(&job.topic) {
                continue;
            }
            // Clock-based windows cannot apply revisions: a recomputed result falls into another
            // window.
            let takes_revisions = revisions_of(image, &job.topic, &job.stored()).is_some()
                && (job.select.is_some() || job.time.clock.is_none())
                || catalogue::plan(job.stored())
                    .is_some_and(|plan| plan.maintains_table() && plan.reads_as_changelog(&source));
            if has_other_keys || !takes_revisions {
                let why = match has_other_keys {
                    true => ", since those of earlier groups or windows stay",
                    false => "",
                };
                return Err(counted_twice(job, why));
            }
            rewritten.push(job.topic.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use streamgauge_config::{AGGREGATION, AGGREGATION_RESET};
    use uuid::Uuid;

    use super::*;
    use crate::cluster::job_versions::with_versions;

    #[test]
    fn windows_get_other_keys_only_by_force_where_they_cannot_be_staged() {
        let (topic_id, level) = (Uuid::from_u128(10), Feature::ReplacedRows.level());
        let placement = Placement {
            brokers: vec![1],
            fenced: Vec::new(),
            partitions_default: 1,
            replication_factor_default: 1,
        };
        let configs = |group: &str, reset: &str| {
            let job = format!(
                "{{ topic: t, from: {{ topic: s }}, time: record, window: {{ tumbling: 1m }}, \
                 group_by: [{group}], aggregate: {{ n: count(*) }} }}"
            );
            let pairs = [(AGGREGATION, &*job), (AGGREGATION_RESET, reset)];
            ConfigMap::from_iter(pairs.map(|it| (it.0.to_owned(), it.1.to_owned()))).into()
        };
        for (level, group, reset, is_refused) in [
            (level - 1, "b", "earliest", true),
            (level - 1, "b", "force earliest", false),
            (level - 1, "a", "earliest", false),
            (level, "b", "earliest", false),
        ] {
            let mut image = Image::default();
            image.apply(MetadataRecord::Level { level });
            let created = MetadataRecord::Topic {
                name: "t".to_owned(),
                topic_id,
                partitions: vec![vec![1]],
                witnesses: Vec::new(),
                configs: configs("a", "earliest"),
            };
            let records = with_versions(&image, &placement, created, &mut 0).unwrap();
            records.into_iter().for_each(|it| image.apply(it));
            let configs = configs(group, reset);
            let change = MetadataRecord::TopicConfigs { topic_id, configs };
            let refusal = with_versions(&image, &placement, change, &mut 100).err();
            let is_harmful = refusal.map(|it| matches!(it, Rejection::Harmful(_)));
            assert_eq!(
                is_harmful,
                is_refused.then_some(true),
                "{level}, {group}, {reset}"
            );
        }
    }
}
