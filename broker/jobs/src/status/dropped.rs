//! Detects a job that is blind because most of its results are too large for its topic.
//!
//! A result can cover any number of records, so dropped results are compared with written results
//! rather than with records.

use std::collections::BTreeMap;

use streamgauge_diagnostics::{InputHealth, Progress, Recent};
use streamgauge_stream::merge::RESULT_TOO_LARGE;

use super::{Blindness, MergeStatus};

const CAUSE: &str = "dropped results";

/// Tracks how many of a job's recent results were dropped.
#[derive(Debug, Default)]
pub(super) struct DroppedResults {
    recent: Recent,
    /// For each internal partition: the counts of results and dead letters at the last update.
    taken: BTreeMap<i32, (u64, u64)>,
    /// Dropped results that are not counted until merge's next status, which has the results
    /// written with them.
    pending: u64,
    /// The size limit of a result.
    bytes_max: Option<usize>,
}

impl DroppedResults {
    pub fn note_dropped(&mut self, count: u64) {
        self.pending += count;
    }

    /// Sets the result size limit. If it rises, forgets the results dropped under the old limit.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        let before = self.bytes_max.replace(bytes_max);
        if before.is_some_and(|before| before < bytes_max) {
            (self.recent, self.pending) = (Recent::default(), 0);
        }
    }

    /// The name of the blindness cause, with the current limit. Alerts store it, so it must not
    /// change.
    pub fn cause(&self) -> String {
        match self.bytes_max {
            Some(bytes_max) => format!("{CAUSE} (over {bytes_max} bytes)"),
            None => CAUSE.to_owned(),
        }
    }

    /// The blindness cause that remains possible until the job writes results. A job that is silent
    /// when healthy may never write one, so its cause names the limit, and a new limit rules it
    /// out.
    pub fn possible_cause(&self, may_be_silent: bool) -> String {
        match may_be_silent {
            true => self.cause(),
            false => CAUSE.to_owned(),
        }
    }

    pub fn input_health(&self) -> InputHealth {
        self.recent.input_health()
    }

    pub fn update(&mut self, merges: &BTreeMap<i32, MergeStatus>, now_ms: i64) {
        let (mut written, mut dead_letters) = (0, 0);
        for (partition, merge) in merges {
            let now = (merge.results, merge.dead_letters);
            let before = match self.taken.insert(*partition, now) {
                Some(before) => before,
                None if merge.results == 0 => (0, 0),
                // Use the first counters only as a baseline: they count from the job's creation.
                None => {
                    self.pending = 0;
                    now
                }
            };
            written += now.0.saturating_sub(before.0);
            dead_letters += now.1.saturating_sub(before.1);
        }
        let dropped = self.pending.min(dead_letters);
        self.pending -= dropped;
        let progress = Progress {
            records: written + dropped,
            unreadable: dropped,
            ..Progress::default()
        };
        self.recent.note(progress, now_ms);
    }

    pub fn blindness(&self, now_ms: i64) -> Blindness {
        let fates = self.recent.fates(now_ms);
        let (lost, results) = (fates.lost(), fates.records);
        let text =
            format!("{lost} of the last {results} results were dropped ({RESULT_TOO_LARGE})");
        Blindness { fates, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_blind(job: &mut DroppedResults, results: u64, dead_letters: u64, second: i64) -> bool {
        let merge = MergeStatus {
            results,
            dead_letters,
            ..MergeStatus::default()
        };
        job.update(&BTreeMap::from([(0, merge)]), second * 1_000);
        job.input_health() == InputHealth::Blind
    }

    #[test]
    fn a_job_is_blind_while_its_results_are_dropped() {
        let mut job = DroppedResults::default();
        for window in 1..=3 {
            job.note_dropped(1);
            assert_eq!(
                is_blind(&mut job, 0, window, 10 * window as i64),
                window == 3
            );
        }
        assert!(!is_blind(&mut job, 5, 3, 60));
    }

    #[test]
    fn a_higher_limit_rules_out_dropped_results_only_if_the_job_may_be_silent() {
        let mut job = DroppedResults::default();
        job.set_bytes_max(100);
        job.note_dropped(3);
        assert!(is_blind(&mut job, 0, 3, 1));
        let cause = job.cause();
        assert!(cause.starts_with(&job.possible_cause(true)));
        job.set_bytes_max(1_000);
        assert!(!is_blind(&mut job, 0, 3, 2));
        assert!(!cause.starts_with(&job.possible_cause(true)));
        assert!(cause.starts_with(&job.possible_cause(false)));
    }

    #[test]
    fn a_few_dropped_results_and_unreadable_records_make_no_job_blind() {
        let mut job = DroppedResults::default();
        assert!(!is_blind(&mut job, 0, 50, 0));
        job.note_dropped(5);
        assert!(!is_blind(&mut job, 0, 50, 1));
        assert!(!is_blind(&mut job, 100, 55, 2));
    }
}
