//! Keeps a restored job paused if recomputing would change or repeat its restored results.
//!
//! A restored job has no state, and reads its sources from their start. That is harmless only if it
//! runs the same query on the same records, and its results replace the earlier ones by their keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_catalog::version::{Begin, Position};
use streamgauge_catalog::{catalogue, in_place};
use streamgauge_config::topic::{is_true, job_in};
use streamgauge_config::{
    AGGREGATION_ADOPTED, AGGREGATION_PAUSED, AGGREGATION_PAUSED_REASON, AGGREGATION_RESUME_BLOCKED,
    ConfigMap,
};
use streamgauge_logical_plan::declaration::{Clock, Declaration, Start, StoredJob};
use streamgauge_physical_plan::plan::Plan;

use super::job_resets::{Rejection, check_readers};
use super::job_versions::revisions_of;
use crate::controller::image::{Image, Topic};

/// The topics that are restored with records, by name.
pub type RestoredTopics = BTreeMap<String, RestoredTopic>;

#[derive(Debug, Clone, Copy)]
pub struct RestoredTopic {
    /// Retention has deleted the first records of a partition, or objects are missing.
    pub lacks_records: bool,
    pub is_compacted: bool,
    /// The time of the topic's last upload.
    pub saved_ms: i64,
    /// Records that were appended after this time are known to be lost.
    pub complete_to_ms: i64,
}

/// Blocks the job of a topic if it must not resume, and returns a warning.
pub fn guard(
    lost: &Image,
    topic: &Topic,
    restored: &RestoredTopics,
    configs: &mut ConfigMap,
) -> Option<String> {
    let stored = &topic.configs.job()?;
    let (job, plan) = (catalogue::declaration(stored)?, catalogue::plan(stored));
    let review = Review {
        lost,
        topic,
        restored,
        job,
    };
    let repeated = review.repeated_output(plan.as_deref());
    let is_harmful = repeated.is_some() || restored.contains_key(&topic.name);
    let harm = repeated.or_else(|| {
        let cause = review.other_input(stored, plan.as_ref()?)?;
        Some(format!("compute other results than before, since {cause}"))
    })?;
    let warning = format!("resuming would {harm}");
    let reason =
        format!("it was restored without its state, and {warning}; see docs/operations/restore.md");
    configs.insert(AGGREGATION_PAUSED_REASON.to_owned(), reason);
    if is_harmful {
        configs.insert(AGGREGATION_RESUME_BLOCKED.to_owned(), warning.clone());
    }
    Some(warning)
}

/// Fails if the `new` configs resume a blocked job. The block must be deleted in a separate
/// request, since a tool that replaces all configs would drop both the block and the pause.
pub(super) fn check_resume(topic: &Topic, new: &ConfigMap) -> Result<(), String> {
    let Some(reason) = block_of(&topic.configs).filter(|_| !is_true(new, AGGREGATION_PAUSED))
    else {
        return Ok(());
    };
    Err(format!(
        "the job was restored without its state, and {reason}. Its results stay as they are. \
         docs/operations/restore.md has ways to go on; to accept the change: streamgauge job \
         resume {} --force",
        topic.name
    ))
}

/// Removes the job's resume block for a reset. Fails unless `is_allowed`, which means that the
/// reset is forced or does not do the same harm as resuming.
pub(super) fn unblock_for_reset(
    configs: &mut ConfigMap,
    is_allowed: bool,
) -> Result<(), Rejection> {
    let Some(reason) = block_of(configs) else {
        return Ok(());
    };
    if !is_allowed {
        return Err(Rejection::Harmful(format!(
            "the job was restored without its state, and {reason}. So would this reset"
        )));
    }
    configs
        .retain(|name, _| name != AGGREGATION_RESUME_BLOCKED && name != AGGREGATION_PAUSED_REASON);
    Ok(())
}

fn block_of(configs: &ConfigMap) -> Option<&String> {
    let reason = configs.get(AGGREGATION_RESUME_BLOCKED);
    reason.filter(|it| !it.is_empty() && is_true(configs, AGGREGATION_PAUSED))
}

struct Review<'a> {
    lost: &'a Image,
    topic: &'a Topic,
    restored: &'a RestoredTopics,
    job: Arc<Declaration>,
}

impl Review<'_> {
    fn begins_at_end(&self) -> bool {
        match self.job.rules.is_empty() {
            true => self.job.time.clock == Some(Clock::Processing),
            false => self.job.from.start == Start::Latest,
        }
    }

    /// Describes the restored records that resuming would write again or delete, if any. `plan` is
    /// `None` for alert rules.
    fn repeated_output(&self, plan: Option<&Plan>) -> Option<String> {
        let (job, has_records) = (&self.job, |topic: &String| {
            self.restored.contains_key(topic)
        });
        let has_results = has_records(&self.topic.name);
        if has_results
            && plan.is_some_and(Plan::maintains_table)
            && is_true(&self.topic.configs, AGGREGATION_ADOPTED)
        {
            return Some("delete the keys of other producers".to_owned());
        }
        // A derived source counts even if it is restored empty, because its own job refills it.
        let is_derived = |topic: &str| {
            self.lost
                .topic(topic)
                .is_some_and(|it| job_in(&it.configs).is_some())
        };
        if self.begins_at_end()
            || !job
                .sources()
                .any(|it| has_records(&it.topic) || is_derived(&it.topic))
        {
            return None;
        }
        let mut side_topics = job.late.iter().chain(&job.dead_letter);
        if let Some(side) = side_topics.find(|side| has_records(&side.topic)) {
            return Some(format!("write the records of '{}' twice", side.topic));
        }
        let harm = match plan {
            _ if !has_results => return None,
            None => "record past alerts twice, and notify again",
            Some(plan) if appends(plan) => "write its records twice",
            Some(_) => {
                check_readers(self.lost, &self.topic.name, false).err()?;
                "write its results again, and a downstream job would count them twice"
            }
        };
        Some(harm.to_owned())
    }

    /// Returns the reason, if any, why a recomputation would read different input than the lost
    /// job.
    fn other_input(&self, stored: &StoredJob, plan: &Plan) -> Option<String> {
        if self.begins_at_end() {
            return plan
                .maintains_table()
                .then(|| "it counts by the clock, and begins empty".to_owned());
        }
        if appends(plan) {
            return None;
        }
        let versions = self.lost.versions_of(self.topic.topic_id);
        let begin = versions
            .and_then(|it| it.all().last())
            .map_or(&Begin::Declared, |it| &it.begin);
        let has_changed =
            in_place::is_changed(stored) || versions.is_some_and(|it| it.has_changed_keys);
        if has_changed || matches!(begin, Begin::Pending | Begin::Cut(_)) {
            return Some("its query was changed after it began".to_owned());
        }
        let takes_revisions = revisions_of(self.lost, &self.topic.name, stored).is_some();
        let saved_ms = self
            .restored
            .get(&self.topic.name)
            .map_or(0, |it| it.saved_ms);
        plan.inputs().into_iter().find_map(|(source, time)| {
            let topic = &source.topic;
            let began_later = match begin {
                Begin::Reset(position) => *position != Position::Earliest,
                _ => source.start == Start::Latest,
            };
            let needs_history =
                !(takes_revisions || plan.maintains_table() && plan.reads_as_table(topic));
            let cause = match self.restored.get(topic) {
                None => "has come back empty",
                Some(it) if it.lacks_records => "lacks earlier records",
                Some(it) if it.complete_to_ms < saved_ms => "has lost its last records",
                Some(_) if began_later => "has records from before the job began",
                Some(_) if time.is_none() => "is a table, whose rows may have changed",
                Some(it) if it.is_compacted && needs_history => "is compacted",
                Some(_) => return None,
            };
            Some(format!("its source '{topic}' {cause}"))
        })
    }
}

fn appends(plan: &Plan) -> bool {
    plan.writes_records() && !plan.writes_upserts()
}
