//! Decides which jobs are up to date, from the progress that they report.
//!
//! A job is [behind](Cause::Behind) if it has not advanced for too long, or if its delay exceeds by
//! that long the delay that its own and upstream windows explain. An idle job counts as advancing.
//! The job's state only supplies the reason text, so unforeseen causes are detected too.

use std::collections::BTreeMap;
use std::time::Duration;

use streamgauge_common::blindness::Cause;
use streamgauge_jobs::status::progress::Progress;
use streamgauge_jobs::status::{JobState, JobSummary};

use super::Jobs;

/// A job is up to date within this margin. Between it and the threshold for being behind, an alert
/// neither fires nor resolves.
const CURRENT_MS: i64 = 15_000;
/// A job is steady once it has been up to date for this long. That exceeds [`CURRENT_MS`],
/// so a single step forward does not suffice.
const STEADY_MS: i64 = 16_000;
/// The minimum time for which a job is observed before it counts as behind, since its broker may
/// have just resumed.
const OBSERVED_MS_MIN: i64 = 10_000;
/// After a longer gap between observations, the monitor resets, as this broker may be at fault.
const GAP_MS_MAX: i64 = 20_000;

/// Whether a job is up to date. The strings give the reason why it is not, and name the job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pace {
    Current { is_steady: bool },
    Doubtful(String),
    Behind(String),
}

/// Tracks which jobs are up to date. It does no I/O, and its times are from a monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    jobs: BTreeMap<String, (Observed, Pace)>,
    observed_at_ms: i64,
    /// The jobs that read a column which their source lacks, each with the reason.
    pub misfits: BTreeMap<String, String>,
    /// The fields that each rule needs, by alert topic and rule title. Set only while a job in the
    /// rule's chain lacks a field.
    pub needed_fields: BTreeMap<(String, String), super::columns::NeededFields>,
}

#[derive(Debug, Clone, Copy)]
struct Observed {
    since_ms: i64,
    advanced_at_ms: i64,
    current_since_ms: Option<i64>,
    /// The job's delay when an upstream job was last catching up. Cleared once it is made up.
    inherited_delay_ms: Option<i64>,
}

impl Monitor {
    pub fn observe(&mut self, jobs: &Jobs, now_ms: i64) {
        let mut known = std::mem::take(&mut self.jobs);
        if now_ms - std::mem::replace(&mut self.observed_at_ms, now_ms) > GAP_MS_MAX {
            known.clear();
        }
        for (name, job) in jobs {
            let first = Observed {
                since_ms: now_ms,
                advanced_at_ms: now_ms.saturating_sub(stalled_ms(job).unwrap_or(0)),
                current_since_ms: None,
                inherited_delay_ms: None,
            };
            let mut observed = known.remove(name).map_or(first, |(observed, _)| observed);
            let pace = observed.update(job, &chain(name, jobs), now_ms);
            self.jobs.insert(name.clone(), (observed, pace));
        }
    }

    pub(super) fn pace(&self, job: &str) -> Option<&Pace> {
        self.jobs.get(job).map(|(_, pace)| pace)
    }
}

impl Observed {
    fn update(&mut self, job: &JobSummary, chain: &[&JobSummary], now_ms: i64) -> Pace {
        if let Some(stalled_ms) = stalled_ms(job) {
            self.advanced_at_ms = self.advanced_at_ms.max(now_ms.saturating_sub(stalled_ms));
        }
        let stalled_for_ms = now_ms.saturating_sub(self.advanced_at_ms);
        let (delay_ms, expected_ms) = delays_ms(job, chain);
        let excess_ms = delay_ms.saturating_sub(expected_ms);
        let is_too_long = |duration_ms| Cause::Behind.is_reached(1, duration_ms);
        let is_catching_up = |job: &JobSummary| progress(job).is_some_and(|it| it.is_catching_up);
        self.inherited_delay_ms = match chain.iter().skip(1).any(|job| is_catching_up(job)) {
            true => Some(delay_ms),
            false => self.inherited_delay_ms.filter(|inherited_ms| {
                excess_ms > CURRENT_MS && !is_too_long(delay_ms.saturating_sub(*inherited_ms))
            }),
        };
        let is_backfill = is_catching_up(job) || self.inherited_delay_ms.is_some();

        let is_current = job.state == JobState::Running
            && stalled_ms(job).is_some()
            && stalled_for_ms.max(excess_ms) <= CURRENT_MS
            && !is_catching_up(job);
        self.current_since_ms = is_current.then(|| self.current_since_ms.unwrap_or(now_ms));
        if let Some(since_ms) = self.current_since_ms {
            let is_steady = now_ms - since_ms >= STEADY_MS;
            return Pace::Current { is_steady };
        }
        let symptom = match job.state {
            JobState::Running if stalled_for_ms > CURRENT_MS => "makes no progress".to_owned(),
            JobState::Running if stalled_ms(job).is_none() => "is starting".to_owned(),
            JobState::Running if is_backfill => "is catching up".to_owned(),
            JobState::Running => {
                let delay = Duration::from_secs(delay_ms.unsigned_abs() / 1_000);
                format!("is {} behind", humantime::format_duration(delay))
            }
            _ => "does not run".to_owned(),
        };
        let bottleneck = progress(job).map(|it| &it.bottleneck);
        let reason = match job
            .reason
            .as_ref()
            .or(bottleneck)
            .filter(|it| !it.is_empty())
        {
            Some(reason) => format!("job {} {symptom}: {reason}", job.topic),
            None => format!("job {} {symptom}", job.topic),
        };
        let is_behind = is_too_long(stalled_for_ms) || is_too_long(excess_ms) && !is_backfill;
        match is_behind && now_ms - self.since_ms >= OBSERVED_MS_MIN {
            true => Pace::Behind(reason),
            false => Pace::Doubtful(reason),
        }
    }
}

fn progress(job: &JobSummary) -> Option<&Progress> {
    job.progress.as_ref()
}

/// How long the job has had work and done none. `None` if its status does not report that.
fn stalled_ms(job: &JobSummary) -> Option<i64> {
    progress(job)?.stalled_ms
}

/// A job's delay, and how much delay the jobs of its chain explain.
fn delays_ms(job: &JobSummary, chain: &[&JobSummary]) -> (i64, i64) {
    let all = || chain.iter().filter_map(|job| progress(job));
    let delay_ms = progress(job).map_or(0, |own| match all().any(|it| it.waits_for_records) {
        true => own.delay_ms,
        false => own.delay_ms.max(own.result_delay_ms),
    });
    // Accept any delay unless all upstream jobs are reading: only then do they report windows.
    let is_told = |job: &&JobSummary| progress(job).is_some_and(|it| it.stalled_ms.is_some());
    let expected_ms = match chain.iter().skip(1).all(is_told) {
        true => (all().map(|it| it.expected_delay_ms)).fold(0, i64::saturating_add),
        false => delay_ms,
    };
    (delay_ms, expected_ms)
}

/// The job of `topic`, followed by all its upstream jobs in breadth-first order.
pub(crate) fn chain<'j>(topic: &str, jobs: &'j Jobs) -> Vec<&'j JobSummary> {
    let mut chain = Vec::from_iter(jobs.get(topic));
    let mut next = 0;
    while let Some(job) = chain.get(next).copied() {
        let sources = std::iter::once(&job.source_topic).chain(&job.joined_topics);
        for source in sources.filter_map(|source| jobs.get(source)) {
            // Skip jobs already listed, since jobs may read each other's results in a cycle.
            if chain.iter().all(|known| known.topic != source.topic) {
                chain.push(source);
            }
        }
        next += 1;
    }
    chain
}
