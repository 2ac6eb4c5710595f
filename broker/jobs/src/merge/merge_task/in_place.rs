//! Changes a job in place at a fence, so that a replay applies each batch under the same plan.

use std::sync::Arc;

use streamgauge_catalog::in_place::{earlier_plan, shortens_ttl};
use streamgauge_physical_plan::plan::Plan;

use super::{MergeTask, Running};
use crate::error::JobError;
use crate::state::internal::Fence;

impl MergeTask {
    /// The plan for the batches that follow a fence.
    pub(super) fn plan_after(&self, fence: &Fence) -> Result<Arc<Plan>, JobError> {
        let text = fence.declaration.as_ref();
        let text = text.unwrap_or(&self.start.declaration);
        if *text == self.version.declaration {
            return Ok(Arc::clone(&self.plan));
        }
        // The fence is newer than our metadata, so results would get an outdated schema.
        if fence.epoch > self.version.epoch {
            let reason = "the metadata here lacks a change of the job";
            return Err(JobError::Retry(reason.to_owned()));
        }
        let plan = earlier_plan(&self.plan.topic, text, &self.version.declaration);
        let plan = plan.map_err(|errors| {
            JobError::Permanent(format!(
                "an earlier declaration, which the job's state still has, cannot be read: \
                 {errors}"
            ))
        })?;
        Ok(match plan.state_text() == self.plan.state_text() {
            true => Arc::clone(&self.plan),
            false => Arc::new(plan),
        })
    }
}

impl Running {
    /// True if the state may have to be converted at this fence.
    pub(super) fn may_convert_at(&self, fence: &Fence) -> bool {
        fence.declaration.is_some() && fence.epoch > self.fence.epoch
    }

    /// Starts converting the state if the fence changes the plan. Call only between checkpoints.
    pub(super) fn take_plan(&mut self, fence: &Fence, written_at_ms: i64) -> Result<(), JobError> {
        let plan = self.task.plan_after(fence)?;
        self.may_read_runs(|merger| merger.change_plan(plan, written_at_ms));
        self.write_flushed()
    }

    /// True if a later fence shortens the TTL, and so can shrink a state that is too large.
    pub(super) fn shortens_ttl_at(&self, fence: &Fence) -> Result<bool, JobError> {
        Ok(self.may_convert_at(fence)
            && self.merger.may_drain()
            && shortens_ttl(self.merger.plan(), &*self.task.plan_after(fence)?))
    }
}
