//! Decides whether a job is blind because its topic cannot take most of its results.
//!
//! A result stands for any number of records, so dropped results are compared with written ones.

use std::collections::BTreeMap;

use streamgauge_aggregator::health::{Progress, Recent, Sight};
use streamgauge_aggregator::merge::RESULT_TOO_LARGE;

use super::{Blindness, MergeStatus};

/// The recent results of one job.
#[derive(Debug, Default)]
pub(super) struct DroppedResults {
    recent: Recent,
    /// By internal partition: the results and the dead letters at the last update.
    taken: BTreeMap<i32, (u64, u64)>,
    /// Dropped results wait here for merge's next status, which has those written along with them.
    pending: u64,
}

impl DroppedResults {
    pub fn note_dropped(&mut self, count: u64) {
        self.pending += count;
    }

    pub fn sight(&self) -> Sight {
        self.recent.sight()
    }

    pub fn update(
        &mut self,
        merges: &BTreeMap<i32, MergeStatus>,
        now_ms: i64,
    ) -> Option<Blindness> {
        let (mut written, mut dead_letters) = (0, 0);
        for (partition, merge) in merges {
            let now = (merge.results, merge.dead_letters);
            let before = match self.taken.insert(*partition, now) {
                Some(before) => before,
                None if merge.results == 0 => (0, 0),
                // The counters begin at the job's creation, so they do not tell what is recent.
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
        (self.sight() == Sight::Blind).then(|| {
            let fates = self.recent.fates(now_ms);
            let (lost, results) = (fates.lost(), fates.records);
            let text =
                format!("{lost} of the last {results} results were dropped ({RESULT_TOO_LARGE})");
            Blindness { fates, text }
        })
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
        let merges = BTreeMap::from([(0, merge)]);
        job.update(&merges, second * 1_000).is_some()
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
    fn a_few_dropped_results_and_unreadable_records_make_no_job_blind() {
        let mut job = DroppedResults::default();
        assert!(!is_blind(&mut job, 0, 50, 0));
        job.note_dropped(5);
        assert!(!is_blind(&mut job, 0, 50, 1));
        assert!(!is_blind(&mut job, 100, 55, 2));
    }
}
