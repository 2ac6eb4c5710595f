//! The warnings of `apply` about late records. They prefer the running job's count of dropped
//! records, since a dry run samples only a few.

use std::collections::BTreeMap;
use std::time::Duration;

use streamgauge_batch::dry_run::Outcome;
use streamgauge_client::Client;
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::plan::Plan;
use tokio::time::Instant;

use super::life::newest_version;
use super::report::warn_about;

/// The longest time that `apply` waits for a new version to read the stored records.
const WAIT_MAX: Duration = Duration::from_secs(3);
const LOOK_INTERVAL: Duration = Duration::from_millis(25);

/// A dry run's findings on late records.
pub(super) struct Tried {
    plan: Plan,
    advice: Option<String>,
    has_records: bool,
}

impl Tried {
    /// Extracts the findings from a dry run. `is_cut` is true if it read only part of the sources.
    pub fn new(plan: Plan, outcome: &Outcome, is_cut: bool) -> Tried {
        let count = outcome.counters.records_in;
        let advice = outcome.on_late_records(&plan);
        Tried {
            advice: advice.map(|advice| match is_cut {
                true => format!("in a trial on the newest {count} records: {advice}"),
                false => advice,
            }),
            has_records: count > 0,
            plan,
        }
    }
}

/// The jobs as they were before `apply` changed them.
pub(super) struct Jobs {
    is_dry_run: bool,
    /// Each job's earlier status and whether `apply` recomputes it, by topic.
    before: BTreeMap<String, (JobStatus, bool)>,
}

impl Jobs {
    pub fn new(is_dry_run: bool) -> Jobs {
        let before = BTreeMap::new();
        Jobs { is_dry_run, before }
    }

    pub async fn look_up(&mut self, client: &mut Client, job: &Declaration, is_recomputed: bool) {
        if job.rules.is_empty()
            && let Some(status) = newest_version(client, &job.topic).await
        {
            self.before
                .insert(job.topic.clone(), (status, is_recomputed));
        }
    }

    /// Advice on the late records that a job has dropped or will drop. Waits for the job until
    /// `end` at most.
    pub async fn advice(&self, client: &mut Client, tried: Tried, end: Instant) -> Option<String> {
        let plan = &tried.plan;
        let version = match self.before.get(&plan.topic) {
            Some((status, false)) => return status.on_late_records(plan),
            before => before.map_or(0, |(status, _)| status.version),
        };
        if self.is_dry_run || !tried.has_records || plan.holds_history() || !plan.can_be_late() {
            return tried.advice;
        }
        let end = end.min(Instant::now() + WAIT_MAX);
        match caught_up(client, &plan.topic, version, end).await {
            Ok(status) => status.on_late_records(plan),
            Err(status) => {
                let advice = status.and_then(|status| status.on_late_records(plan));
                let advice =
                    advice.map(|advice| format!("the job is still reading; so far: {advice}"));
                advice.or(tried.advice)
            }
        }
    }
}

/// Waits until the job version after `before` has processed the records that existed at its start,
/// and returns its status. If it fails, pauses or times out, `Err` has its last status, if any.
async fn caught_up(
    client: &mut Client,
    topic: &str,
    before: u32,
    end: Instant,
) -> Result<JobStatus, Option<Box<JobStatus>>> {
    let mut stored = None;
    loop {
        let status = newest_version(client, topic).await;
        let Some(status) = status.filter(|it| it.state != JobState::Paused) else {
            return Err(None);
        };
        let is_new = status.version > before;
        // `end_offset` is 0 until the job has read the end offsets of its sources.
        let account = status.account.filter(|it| is_new && it.end_offset > 0);
        if let Some(account) = account
            && account.end_offset.saturating_sub(account.waiting)
                >= *stored.get_or_insert(account.end_offset)
        {
            return Ok(status);
        }
        if Instant::now() >= end || status.state == JobState::Failed {
            return Err(is_new.then(|| Box::new(status)));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

pub(super) fn warn(topic: &str, advice: Option<String>) {
    if let Some(advice) = advice {
        warn_about(topic, advice);
    }
}
