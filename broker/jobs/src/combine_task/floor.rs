//! Raises the floor (the time up to which results are final) if late records revise results.

use streamgauge_catalog::version::{Begin, Position, Version};

use super::Running;

impl Running<'_> {
    /// Raises the combiner's floor to the time that merge requests. Call this before a flush.
    pub(super) fn follow_floor(&mut self) {
        if !self.task.plan.has_floor() {
            return;
        }
        self.combiner.release_history(self.limits());
        let wanted_ms = self.task.status.update(|status| {
            let merges = status.merges.values();
            merges.filter_map(|it| it.progress.wanted_floor_ms).max()
        });
        self.combiner.raise_floor(wanted_ms.unwrap_or(i64::MIN));
        // A recomputing source has two results for some windows. The rollup is reset afterwards.
        let (plan, cluster) = (&self.task.plan, &self.task.job.cluster);
        if plan.latest.is_some()
            && let Some(source) = cluster.derived_topic(&plan.source.topic)
            && source
                .versions
                .all()
                .iter()
                .any(Version::is_replacing_results)
        {
            self.combiner.raise_floor(self.combiner.watermark());
        }
        // A version that skipped earlier records starts with its floor at the watermark. Otherwise
        // one late record would replace a complete result.
        let skips_records = match &self.task.spec.version.begin {
            Begin::Reset(position) => *position == Position::Latest,
            Begin::Cut(cut) => cut.close_ms.is_some(),
            Begin::Declared | Begin::Pending => false,
        };
        if skips_records && self.combiner.floor() == Some(i64::MIN) {
            self.combiner.raise_floor(self.combiner.watermark());
        }
    }
}
