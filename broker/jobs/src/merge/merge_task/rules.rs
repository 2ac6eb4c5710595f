//! Changes the alert rules through the log, so that a replay evaluates the same ones.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::partitioner::partition_for_key;

use super::{MergeTask, Running};
use crate::error::JobError;
use crate::spec::fitted;
use crate::state::internal::StartMark;

/// Retry interval for appending the task's own alert rules.
const RULES_PAUSE: Duration = Duration::from_secs(1);

impl MergeTask {
    /// True if the task's rules need a result even before the first one, and their only group
    /// belongs to this partition.
    fn expects_result(&self, now_ms: i64) -> bool {
        let rules = self.plan.rules.as_ref();
        rules.is_some_and(|rules| rules.first_expected_window(now_ms).is_some())
            && partition_for_key(
                self.plan.group_key(&[]).as_bytes(),
                self.internal_partitions,
            ) == self.internal_partition
    }

    /// The plan for the alert rules in a start mark.
    pub(super) fn plan_of(&self, mark: &StartMark) -> Result<Arc<Plan>, JobError> {
        if mark.has_rules_of(&self.start) {
            return Ok(Arc::clone(&self.plan));
        }
        let plan = mark.plan(&self.plan.topic, self.start.source_declaration.as_ref());
        let mut plan = plan.map_err(|failure| {
            JobError::Permanent(format!(
                "earlier rules, by which the log still has to be evaluated, cannot be \
                 read: {failure}"
            ))
        })?;
        if let Some(allowed_lateness_ms) = mark.allowed_lateness_ms {
            plan.allowed_lateness_ms = allowed_lateness_ms;
        }
        let upserts = self.plan.latest.as_ref().map(|latest| latest.upserts);
        let history_to_ms = self.plan.rules.as_ref().and_then(|it| it.history_to_ms);
        let plan = fitted(plan, history_to_ms, mark.keeps_extremes);
        Ok(Arc::new(plan.with_upserts(upserts)))
    }
}

impl Running {
    /// Switches the merger to the alert rules in `mark`.
    pub(super) fn take_rules(&mut self, mark: &StartMark) -> Result<(), JobError> {
        let rules = self.rules.as_ref();
        let is_same = rules.is_some_and(|rules| rules.has_rules_of(mark));
        if self.task.plan.rules.is_none() || is_same || self.fence.is_last {
            return Ok(());
        }
        let plan = self.task.plan_of(mark)?;
        let has_no_group = self.merger.state_size().groups == 0;
        let outputs = self.merger.change_rules(plan);
        self.outputs.send(outputs)?;
        if let Some(after_ms) = mark.expects_result_after_ms.filter(|_| has_no_group) {
            let expecting = self.merger.expect_result(after_ms);
            expecting.map_err(|error| JobError::retry("no result can be expected", error))?;
        }
        self.rules = Some(mark.clone());
        Ok(())
    }

    /// True if the merger evaluates the rules that the task was started with.
    pub(super) fn has_own_rules(&self) -> bool {
        let rules = self.rules.as_ref();
        self.task.plan.rules.is_none()
            || self.fence.is_last
            || rules.is_some_and(|rules| rules.has_rules_of(&self.task.start))
    }

    /// Appends the task's own rules to the log if different ones are active at its end.
    pub(super) fn change_rules(&mut self) -> Result<(), JobError> {
        let is_at_end = self.position >= self.task.log.appended_end() && self.merger.is_done();
        if self.has_own_rules() || !is_at_end || self.changing_rules.is_some() {
            return Ok(());
        }
        let now_ms = (self.task.clock)();
        let mark = StartMark {
            expects_result_after_ms: self.task.expects_result(now_ms).then_some(now_ms),
            ..StartMark::clone(&self.task.start)
        };
        let batch = mark.to_rules_batch(now_ms)?;
        let log = Arc::clone(&self.task.log);
        // Delay retries, since another broker may briefly run the job and append its own rules.
        let pause = std::mem::replace(&mut self.rules_pause, RULES_PAUSE);
        self.changing_rules = Some(Box::pin(async move {
            tokio::time::sleep(pause).await;
            log.append(batch).await
        }));
        Ok(())
    }
}
