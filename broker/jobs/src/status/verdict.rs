//! Sums a job up in one line, which the commands and the web UI all show.

use std::fmt;

use serde::{Deserialize, Serialize};
use streamgauge_engine::health::WarningKind;
use streamgauge_engine::share::Share;

use super::{Account, JobState, JobSummary};
use crate::account::RecentCounts;

/// `Display` gives a line such as `healthy: 5 s behind, 0.1 % unreadable`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `healthy`, `degraded`, `failing`, `no results`, `no new results`, or the state of a job
    /// that does not run.
    pub health: String,
    /// The problems, the largest first, and then the other facts.
    pub details: Vec<String>,
}

const HEALTHY: &str = "healthy";

impl Verdict {
    /// `is_behind` is true if the job's declaration does not explain its delay.
    pub fn of(job: &JobSummary, behind_ms: Option<i64>, is_behind: bool) -> Verdict {
        let verdict = |health: &str, details| Verdict {
            health: health.to_owned(),
            details,
        };
        let reason = job.reason.as_deref().and_then(|it| it.lines().next());
        let mut problems = Vec::from_iter(reason.map(str::to_owned));
        // A filter that finds nothing is often what its author hopes for.
        let (of_filters, warnings): (Vec<_>, Vec<_>) = job.warnings.iter().partition(|it| {
            matches!(
                it.kind,
                WarningKind::AllLeftOutByWhere | WarningKind::AllLeftOutByHaving
            )
        });
        problems.extend(warnings.iter().map(|it| it.summary.clone()));
        if job.state != JobState::Running {
            return verdict(state_name(job.state), problems);
        }
        if let Some(blindness) = &job.blindness {
            problems.retain(|it| *it != blindness.text);
            problems.insert(0, blindness.text.clone());
            return verdict("failing", problems);
        }
        let mut facts = Vec::new();
        let latest = job.progress.as_ref().map(|it| it.latest);
        for (share, cause) in losses(latest.unwrap_or_default()) {
            let list = if share.is_minor() {
                &mut facts
            } else {
                &mut problems
            };
            list.push(format!("{share} {cause}"));
        }
        let delay = delay_text(job, behind_ms);
        match is_behind {
            true => problems.push(delay),
            false => facts.insert(0, delay),
        }
        let (health, first) = match of_filters.first() {
            _ if !problems.is_empty() => ("degraded", problems),
            Some(filter) if job.results == 0 => ("no results", vec![filter.summary.clone()]),
            Some(filter) => ("no new results", vec![filter.summary.clone()]),
            None => (HEALTHY, Vec::new()),
        };
        verdict(health, [first, facts].concat())
    }

    pub fn is_healthy(&self) -> bool {
        self.health == HEALTHY
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.details.is_empty() {
            true => formatter.write_str(&self.health),
            false => write!(formatter, "{}: {}", self.health, self.details.join(", ")),
        }
    }
}

/// The largest first.
fn losses(counts: RecentCounts) -> Vec<(Share, &'static str)> {
    let RecentCounts {
        records,
        late,
        failed,
        filtered,
        unreadable,
        invalid,
    } = counts;
    let of_all = Share::new(unreadable + failed, records + filtered + unreadable);
    // A selective filter must not dilute the loss of the records that it keeps.
    let of_kept = Share::new(invalid + failed, records + invalid).filter(|it| !it.is_minor());
    let unreadable = of_all.filter(|it| !it.is_minor()).or(of_kept).or(of_all);
    let shares = [
        (unreadable, "unreadable"),
        (Share::new(late, records), "late"),
    ];
    let mut losses = Vec::from_iter(
        shares
            .into_iter()
            .filter_map(|(it, cause)| Some((it?, cause))),
    );
    losses.sort_by_key(|(share, _)| std::cmp::Reverse(share.lost));
    losses
}

fn delay_text(job: &JobSummary, behind_ms: Option<i64>) -> String {
    let Some(behind_ms) = behind_ms.filter(|_| !job.is_quiet) else {
        return match job.lag {
            _ if job.lag_unknown => "starting".to_owned(),
            0 if account_of(job).is_some_and(|it| it.end_offset == 0) => {
                "no records yet".to_owned()
            }
            0 if account_of(job).is_some_and(|it| it.end_offset == it.before_start) => {
                "no records since this version began".to_owned()
            }
            0 => "up to date".to_owned(),
            lag => format!("{lag} records behind"),
        };
    };
    let side = if behind_ms <= -1_000 {
        "ahead"
    } else {
        "behind"
    };
    match behind_ms.unsigned_abs() / 1_000 {
        0 => "up to date".to_owned(),
        seconds @ ..120 => format!("{seconds} s {side}"),
        seconds @ ..7_200 => format!("{} min {side}", seconds / 60),
        seconds @ ..172_800 => format!("{} h {side}", seconds / 3_600),
        seconds => format!("{} d {side}", seconds / 86_400),
    }
}

/// The counts of a job's current version, which survive restarts. `None` while it does not read.
pub fn account_of(job: &JobSummary) -> Option<Account> {
    job.progress.as_ref()?.account
}

pub fn state_name(state: JobState) -> &'static str {
    match state {
        JobState::Running => "running",
        JobState::Restarting => "restarting",
        JobState::Waiting => "waiting",
        JobState::Failed => "failed",
        JobState::Paused => "paused",
        JobState::Unknown => "unknown",
        JobState::Elsewhere => "elsewhere",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::progress::Progress;

    fn verdict(
        [records, late, filtered, unreadable, invalid]: [u64; 5],
        is_behind: bool,
    ) -> String {
        let latest = RecentCounts {
            records,
            late,
            failed: 0,
            filtered,
            unreadable,
            invalid,
        };
        let job = JobSummary {
            state: JobState::Running,
            progress: Some(Progress {
                latest,
                ..Progress::default()
            }),
            ..JobSummary::default()
        };
        Verdict::of(&job, Some(5_400), is_behind).to_string()
    }

    #[test]
    fn a_job_is_degraded_from_one_percent_and_names_its_largest_problem_first() {
        for (counts, expected) in [
            ([999, 0, 0, 1, 0], "healthy: 5 s behind, 0.1 % unreadable"),
            (
                [990, 1, 0, 10, 0],
                "degraded: 1 % unreadable, 5 s behind, 0.1 % late",
            ),
            (
                [900, 270, 0, 100, 0],
                "degraded: 30 % late, 10 % unreadable, 5 s behind",
            ),
            ([5, 0, 4_990, 5, 0], "healthy: 5 s behind, 0.1 % unreadable"),
            ([5, 0, 4_990, 5, 5], "degraded: 50 % unreadable, 5 s behind"),
        ] {
            assert_eq!(verdict(counts, false), expected);
        }
        assert_eq!(verdict([9, 0, 0, 0, 0], true), "degraded: 5 s behind");
    }
}
