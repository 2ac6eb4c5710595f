//! Summarises a job's health in one line, for the CLI and the web UI.

use std::fmt;

use serde::{Deserialize, Serialize};
use streamgauge_common::message::Message;
use streamgauge_common::share::Share;
use streamgauge_diagnostics::WarningKind;

use super::{Account, JobState, JobStatus, JobSummary};
use crate::offset_stats::{Filtered, RecentCounts};

/// A job's health summary. `Display` gives a line such as `healthy: 5 s behind, 0.1 % unreadable`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `healthy`, `degraded`, `failing`, `no results`, `no new results`, or the state of a job
    /// that does not run.
    pub health: String,
    /// The problems, the largest first, and then the other facts.
    pub details: Vec<String>,
    /// The remedy for the problem, if there is one, with its commands in backticks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
}

const HEALTHY: &str = "healthy";
const DEGRADED: &str = "degraded";
const LATE: &str = "late";
/// The reason of a job that an operator has paused.
pub(crate) const PAUSED: &str = "it is paused";
const COMMAND: &str = "`streamgauge ";

impl Verdict {
    /// Summarises a job. `is_behind` is true if its delay exceeds what its declaration explains.
    pub fn of(job: &JobSummary, behind_ms: Option<i64>, is_behind: bool) -> Verdict {
        let progress = job.progress.as_ref();
        let losses = losses(progress.map(|it| it.latest).unwrap_or_default());
        let reason = progress
            .and_then(|it| it.reason.as_ref())
            .or(job.reason.as_ref());
        let (cause, help) = reason
            .and_then(|it| it.lines().next())
            .map(split_help)
            .unzip();
        let help = help.flatten().or_else(|| help_with_losses(job, &losses));
        let verdict = |health: &str, details| Verdict {
            health: health.to_owned(),
            details,
            help,
        };
        let mut problems = Vec::from_iter(cause.filter(|it| it != PAUSED));
        // A filter that matches nothing is often intended, so its warning does not count as a
        // problem.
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
        for (share, cause) in losses {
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
            _ if !problems.is_empty() => (DEGRADED, problems),
            Some(filter) if job.results == 0 => ("no results", vec![filter.summary.clone()]),
            Some(filter) => ("no new results", vec![filter.summary.clone()]),
            None => (HEALTHY, Vec::new()),
        };
        verdict(health, [first, facts].concat())
    }

    /// Adds a problem that was detected outside the job.
    pub fn add(&mut self, problem: Message) {
        if self.is_healthy() {
            DEGRADED.clone_into(&mut self.health);
            self.details.insert(0, problem.text);
        } else {
            self.details.push(problem.text);
        }
        self.help = self.help.take().or(problem.help);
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

/// Splits a reason into its cause and its remedy, which starts at the clause with the first
/// command.
fn split_help(reason: &str) -> (String, Option<String>) {
    let before = reason.split_once(COMMAND);
    if let Some((cause, _)) = before.and_then(|(it, _)| it.rsplit_once("; ")) {
        let help = reason.strip_prefix(&format!("{cause}; "));
        return (cause.to_owned(), help.map(str::to_owned));
    }
    let Message { text, help, .. } = Message::error(reason);
    (text, help)
}

/// Removes the backticks around commands, because scripts extract commands from a job's reason and
/// advice, and append their own options.
pub(super) fn unmark_commands(text: &mut String) {
    while let Some((before, after)) = text.split_once(COMMAND) {
        *text = format!("{before}streamgauge {}", after.replacen('`', "", 1));
    }
}

fn help_with_losses(job: &JobSummary, losses: &[(Share, &str)]) -> Option<String> {
    let topic = &job.topic;
    if job.missed_records > 0 {
        return Some(format!(
            "to accept the gap: `streamgauge job accept-gap {topic}`"
        ));
    }
    let is_late = matches!(losses, [(share, LATE), ..] if !share.is_minor());
    (is_late && job.state == JobState::Running)
        .then(|| format!("follow the advice on late records in `streamgauge job describe {topic}`"))
}

/// The shares of unreadable and of late records, the largest first.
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
    // Also compute the share among the records that pass the filter, so that a selective filter
    // does not dilute it.
    let of_kept = Share::new(invalid + failed, records + invalid).filter(|it| !it.is_minor());
    let unreadable = of_all.filter(|it| !it.is_minor()).or(of_kept).or(of_all);
    let shares = [
        (unreadable, "unreadable"),
        (Share::new(late, records), LATE),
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

/// The [`Filtered`] counts of the job's current version. They survive restarts.
pub fn filtered_of(job: &JobStatus) -> Filtered {
    let stored = job.progress.as_ref().and_then(|it| it.filtered);
    stored.unwrap_or_else(|| Filtered {
        skipped: job.combine.skipped,
        results: job.counts().left_out_by_having,
    })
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
