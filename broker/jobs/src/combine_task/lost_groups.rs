//! Passes lost groups from upstream jobs to the combiner, and from there to downstream jobs.

use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::CHAIN_JOBS_MAX;
use streamgauge_diagnostics::has_conditional_values;
use streamgauge_physical_plan::plan::Plan;

use super::Running;
use crate::partitions::cluster::JobCluster;

impl Running<'_> {
    /// Updates the combiner with upstream lost groups and losses in merge. Call before a flush.
    pub(super) async fn collect_losses(&mut self, now_ms: i64) {
        self.combiner.track_losses(now_ms);
        if self.dirty {
            self.task.times.fetch_lost_groups(&mut self.combiner).await;
        }
        let (has_lost, may_miss, expecting_rules) = self.task.status.blind_spots(|it| {
            (
                it.take_lost_in_merge(),
                it.may_still_miss(&self.task.plan),
                it.expecting_rules(),
            )
        });
        if has_lost {
            self.combiner.note_lost_in_merge(now_ms);
        }
        self.combiner.assume_earlier_losses(may_miss, now_ms);
        self.combiner.expect_values(expecting_rules);
    }

    /// Publishes the lost groups to downstream jobs, and the blind groups in the job's status. Call
    /// this after a flush, before its batches are appended.
    pub(super) fn publish_lost_groups(&self, now_ms: i64) {
        let groups = Some(self.combiner.lost_groups()).filter(|it| !it.is_empty());
        let json = groups.and_then(|it| serde_json::to_vec(&it).ok());
        self.task
            .derived_times
            .set_lost_groups(json.unwrap_or_default().into());
        let blind = self.combiner.blind_groups(now_ms);
        self.task.status.blind_spots(|it| it.groups = blind);
    }
}

/// True if the plan has alert rules whose input is not expected to be NULL, that is, no subquery or
/// job upstream of their source produces NULLs on purpose.
pub(super) fn expects_values(plan: &Plan, cluster: &dyn JobCluster) -> bool {
    let Some(source) = plan.rules.as_ref().map(|it| it.source()) else {
        return false;
    };
    let sources = |plan: &Plan| {
        Vec::from_iter(
            plan.source_topics()
                .into_iter()
                .filter_map(|it| cluster.derived_topic(it)),
        )
    };
    let mut earlier = sources(source);
    for _ in 0..CHAIN_JOBS_MAX {
        let Some(job) = earlier.pop() else {
            return !has_conditional_values(source, false);
        };
        match catalogue::plan(&job.declaration) {
            Some(plan) if !has_conditional_values(&plan, true) => earlier.extend(sources(&plan)),
            _ => break,
        }
    }
    false
}
