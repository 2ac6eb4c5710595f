//! How far a job is behind the clock, and whether that is abnormal.
//!
//! For most jobs, this is the watermark delay. A job that takes its time from a clock or from
//! another job, as alert rules do, advances its watermark only when a window ends. Such a job is
//! behind only by the time for which a result has been due or a record has waited.

use serde::Serialize;
use streamgauge_jobs::status::JobSummary;
use streamgauge_node::services::Broker;

/// A job is flagged as behind if its delay exceeds its declared waiting time by this much.
const DELAY_MS_MAX: i64 = 30_000;
/// The most jobs to visit when following a job's chain of upstream jobs.
const CHAIN_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Freshness {
    /// How far the job is behind the clock. `None` before its first record.
    pub behind_ms: Option<i64>,
    pub is_behind: bool,
    /// True if the job reads the results of another job, and keeps up with them.
    #[serde(skip)]
    pub follows_source: bool,
}

/// The timing properties of a job, derived from its declaration and those of upstream jobs.
#[derive(Debug, Clone, Copy, Default)]
struct Timing {
    reads_results: bool,
    moves_by_windows: bool,
    /// The total time that these jobs wait for out-of-order records, late records and join
    /// partners.
    wait_ms: i64,
}

impl Freshness {
    pub fn of(broker: &Broker, job: &JobSummary) -> Freshness {
        let chain = std::iter::successors(broker.derived(&job.topic), |derived| {
            broker.derived(&derived.plan.source.topic)
        });
        let mut timing = Timing::default();
        for (depth, derived) in chain.take(CHAIN_MAX).enumerate() {
            let plan = &derived.plan;
            timing.reads_results |= depth > 0;
            timing.moves_by_windows |= depth > 0 || plan.event_time.follows_clock();
            // Count the allowed lateness of upstream jobs: a job may wait for their final results.
            let lateness_ms = if depth > 0 {
                plan.allowed_lateness_ms
            } else {
                0
            };
            // Ignore the out-of-orderness of rules: they run as soon as their source emits a
            // window.
            let disorder_ms = if plan.rules.is_some() {
                0
            } else {
                plan.max_out_of_orderness_ms
            };
            let waits_ms = [disorder_ms, plan.result_delay_ms(), lateness_ms];
            timing.wait_ms = waits_ms
                .into_iter()
                .fold(timing.wait_ms, i64::saturating_add);
        }
        Freshness::with(timing, job)
    }

    fn with(timing: Timing, job: &JobSummary) -> Freshness {
        let progress = job.progress.as_ref().filter(|_| timing.moves_by_windows);
        let waited_ms = progress.and_then(|it| Some(it.overdue_ms?.max(it.delay_ms)));
        let behind_ms = job.watermark_delay_ms.map(|delay_ms| match waited_ms {
            Some(waited_ms) if !job.is_quiet => waited_ms.min(delay_ms),
            _ => delay_ms,
        });
        let allowed_ms = timing.wait_ms.saturating_add(DELAY_MS_MAX);
        let is_behind = !job.is_quiet && behind_ms > Some(allowed_ms);
        Freshness {
            behind_ms,
            is_behind,
            follows_source: timing.reads_results && !is_behind,
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_jobs::status::progress::Progress;

    use super::*;

    /// A job whose watermark is five minutes old.
    fn job(overdue_ms: Option<i64>, delay_ms: i64) -> JobSummary {
        let mut progress = Progress::default();
        (progress.overdue_ms, progress.delay_ms) = (overdue_ms, delay_ms);
        JobSummary {
            watermark_delay_ms: Some(300_000),
            progress: Some(progress),
            ..JobSummary::default()
        }
    }

    #[test]
    fn a_job_is_behind_by_what_it_owes_and_not_by_its_open_window() {
        let quiet = JobSummary {
            is_quiet: true,
            ..job(Some(0), 0)
        };
        for (moves_by_windows, wait_ms, job, behind_ms, is_behind) in [
            (true, 0, job(Some(0), 400), 400, false),
            (true, 0, job(Some(45_000), 400), 45_000, true),
            (true, 30_000, job(Some(45_000), 400), 45_000, false),
            (true, 0, job(Some(0), 90_000), 90_000, true),
            // The job has not begun to read.
            (true, 0, job(None, 0), 300_000, true),
            (false, 0, job(Some(0), 0), 300_000, true),
            (false, 280_000, job(Some(0), 0), 300_000, false),
            (true, 0, quiet, 300_000, false),
        ] {
            let timing = Timing {
                reads_results: false,
                moves_by_windows,
                wait_ms,
            };
            let found = Freshness::with(timing, &job);
            assert_eq!(
                (found.behind_ms, found.is_behind),
                (Some(behind_ms), is_behind),
                "{job:?}"
            );
        }
    }
}
