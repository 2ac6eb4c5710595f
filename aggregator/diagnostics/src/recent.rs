//! Decides whether a job is blind: most of its recent records are unreadable or late.
//!
//! "Recent" is measured in records as well as in time, so that it suits busy and quiet topics, and
//! so that a period without records does not change the verdict:
//!
//! - A job **goes blind** when it loses more than half of the records of the last five seconds, or
//!   of the last 100 if that is more. On a quiet topic, records that came five minutes before the
//!   newest no longer count among those 100, except for the last eight. It takes three lost records
//!   at least.
//! - It also goes blind when it has lost every record for 30 seconds, and five at least. A slow
//!   source would take minutes to outweigh its earlier records.
//! - A job **sees** when it loses at most a fifth of the records of the last five seconds, or of
//!   the last five records if that is more. It takes three usable records at least.
//!
//! Between these thresholds, the verdict does not change.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use streamgauge_common::blindness::{Cause, InputHealth};

/// All records that are younger than this count as recent.
const RECENT_MS: i64 = 5_000;
/// This many of the latest records also count as recent, unless older than [`STALE_MS`].
const RECENT_RECORDS: u64 = 100;
const STALE_MS: i64 = 300_000;
/// This many of the latest records count as recent regardless of their age.
const RECENT_RECORDS_MIN: u64 = 8;
/// The minimum number of records over which a recovery is assessed.
const RECOVERY_RECORDS: u64 = 5;
/// The maximum number of spans kept. Each has at least one record, so they cover all recent records
/// unless over 50 spans are added per second.
const SPANS_MAX: usize = 256;

/// A number of records, and how many of them were unreadable or late.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fates {
    pub records: u64,
    pub unreadable: u64,
    pub late: u64,
}

impl Fates {
    pub fn lost(&self) -> u64 {
        self.unreadable.saturating_add(self.late)
    }

    pub fn is_mostly_lost(&self) -> bool {
        self.lost() > self.records / 2
    }

    /// True if the lost records are too few to trigger a notification.
    pub fn is_stray(&self) -> bool {
        !Cause::UnusableRecords.is_reached(self.lost(), 0)
    }

    /// Describes the losses, as in `7 of the last 9 records are late`.
    pub fn text(&self) -> String {
        let fate = match (self.unreadable, self.late) {
            (_, 0) => "unreadable",
            (0, _) => "late",
            _ => "unreadable or late",
        };
        match (self.lost(), self.records) {
            (_, 1) => format!("the last record is {fate}"),
            (lost, records) if lost >= records => {
                format!("all of the last {records} records are {fate}")
            }
            (lost, records) => format!("{lost} of the last {records} records are {fate}"),
        }
    }
}

/// What a job has done since the last call of [`Recent::note`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    pub records: u64,
    /// How many of `records` were behind combine's watermark. Merge decides if they are late.
    pub late_candidates: u64,
    /// `unreadable` and `late` may refer to records that earlier calls reported.
    pub unreadable: u64,
    pub late: u64,
}

/// The records of one [`Progress`].
#[derive(Debug, Clone, Copy)]
struct Span {
    at_ms: i64,
    fates: Fates,
    /// The number of late candidates that merge has not reported as late.
    undecided: u64,
}

/// The recent records of one job.
#[derive(Debug, Default)]
pub struct Recent {
    /// One span for each [`Progress`] with records, the newest first.
    spans: VecDeque<Span>,
    input_health: InputHealth,
}

impl Recent {
    /// Records progress and updates the verdict. Call it even while no records arrive, so that the
    /// records of a burst age out.
    pub fn note(&mut self, progress: Progress, now_ms: i64) {
        if progress.records > 0 {
            self.spans.truncate(SPANS_MAX - 1);
            self.spans.push_front(Span {
                at_ms: now_ms,
                fates: Fates {
                    records: progress.records,
                    ..Fates::default()
                },
                undecided: progress.late_candidates.min(progress.records),
            });
        }
        self.attribute(progress.unreadable, progress.late);
        self.assess(now_ms);
    }

    pub fn input_health(&self) -> InputHealth {
        self.input_health
    }

    /// The number of recent records, and how many of them were unreadable or late.
    pub fn fates(&self, now_ms: i64) -> Fates {
        let newest_ms = self.spans.front().map_or(now_ms, |span| span.at_ms);
        let spans = self.spans.iter().map(|span| {
            let wanted = match newest_ms.saturating_sub(span.at_ms) < STALE_MS {
                true => RECENT_RECORDS,
                false => RECENT_RECORDS_MIN,
            };
            (span.at_ms, span.fates, wanted)
        });
        newest(spans, now_ms)
    }

    /// Attributes losses to the newest records that can account for them. Any surplus is dropped,
    /// since after a restart merge recounts records that an earlier combiner read.
    fn attribute(&mut self, mut unreadable: u64, mut late: u64) {
        for span in &mut self.spans {
            let now_late = late.min(span.undecided);
            span.undecided -= now_late;
            span.fates.late += now_late;
            late -= now_late;
            let usable = span.fates.records - span.fates.lost() - span.undecided;
            let now_unreadable = unreadable.min(usable);
            span.fates.unreadable += now_unreadable;
            unreadable -= now_unreadable;
        }
    }

    fn assess(&mut self, now_ms: i64) {
        // Exclude undecided late candidates, which are no evidence of a recovery.
        let decided = self.spans.iter().map(|span| {
            let records = span.fates.records - span.undecided;
            let fates = Fates {
                records,
                ..span.fates
            };
            (span.at_ms, fates, RECOVERY_RECORDS)
        });
        let latest = newest(decided, now_ms);
        let usable = latest.records.saturating_sub(latest.lost());
        // A recovery needs as many usable records as going blind needs lost ones.
        if Cause::UnusableRecords.is_reached(usable, 0) && latest.lost() <= latest.records / 5 {
            if self.input_health == InputHealth::Blind {
                self.forget_before(latest.records);
            }
            self.input_health = InputHealth::Sees;
            return;
        }
        let fates = self.fates(now_ms);
        if fates.is_mostly_lost() && !fates.is_stray() {
            self.input_health = InputHealth::Blind;
        } else if let Some(spans) = self.lost_run() {
            // Drop the older spans, so that the reported share covers only the run of losses.
            self.spans.truncate(spans);
            self.input_health = InputHealth::Blind;
        }
    }

    /// The length of the run of newest spans that lost every record, if it makes the job blind.
    fn lost_run(&self) -> Option<usize> {
        let spans = self.spans.iter();
        let run = spans.take_while(|span| span.fates.lost() == span.fates.records);
        let run: Vec<&Span> = run.collect();
        let length_ms = run.first()?.at_ms.saturating_sub(run.last()?.at_ms);
        let records: u64 = run.iter().map(|span| span.fates.records).sum();
        Cause::NothingUsable
            .is_reached(records, length_ms)
            .then_some(run.len())
    }

    /// Keeps only the spans within the newest `records`. Otherwise, after a recovery, one lost
    /// record together with the old losses would make the job blind again.
    fn forget_before(&mut self, records: u64) {
        let mut total = 0;
        self.spans.retain(|span| {
            total += span.fates.records - span.undecided;
            total <= records
        });
    }
}

/// Sums the spans of the last [`RECENT_MS`]. An older span is added, pro rata, only until the sum
/// has as many records as the third item of its tuple.
fn newest(spans: impl Iterator<Item = (i64, Fates, u64)>, now_ms: i64) -> Fates {
    let mut sum = Fates::default();
    for (at_ms, fates, wanted) in spans.filter(|(_, fates, _)| fates.records > 0) {
        let taken = match now_ms.saturating_sub(at_ms) < RECENT_MS {
            true => fates.records,
            false => fates.records.min(wanted.saturating_sub(sum.records)),
        };
        let share =
            |count: u64| (count as f64 * taken as f64 / fates.records as f64).round() as u64;
        let unreadable = share(fates.unreadable);
        sum.records += taken;
        sum.unreadable += unreadable;
        sum.late += share(fates.lost()).saturating_sub(unreadable);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays steps such as `900u` (unreadable), `5g` (good), `3c` (late candidates), `3l` (merge
    /// finds them late) and `60s` (silence). Each step with records takes 100 ms.
    fn input_healths(script: &str) -> Vec<InputHealth> {
        let (mut recent, mut now_ms) = (Recent::default(), 0);
        let steps = script.split(' ').map(|step| {
            let (count, what) = step.split_at(step.len() - 1);
            let count: u64 = count.parse().unwrap();
            let of = |wanted: &str| if wanted.contains(what) { count } else { 0 };
            now_ms += 100 + 1_000 * of("s") as i64;
            let progress = Progress {
                records: of("guc"),
                late_candidates: of("c"),
                unreadable: of("u"),
                late: of("l"),
            };
            recent.note(progress, now_ms);
            recent.input_health()
        });
        steps.collect()
    }

    fn check(script: &str, expected: InputHealth) {
        assert_eq!(input_healths(script).last(), Some(&expected), "{script}");
    }

    #[test]
    fn a_job_that_loses_most_records_is_blind_at_once_and_through_any_silence() {
        for script in ["900u", "5u", "1u 1u 1u", "5c 5l", "2g 2u 2c 2l"] {
            check(script, InputHealth::Blind);
            check(&format!("{script} 86400s"), InputHealth::Blind);
        }
    }

    #[test]
    fn stray_records_make_no_job_blind() {
        for script in [
            "1u",
            "1u 600s 1u 600s",
            "1u 5g",
            "3g 3600s 1u 3600s",
            "1000g 60s 20u 60s",
            "100000g 500u 100000g",
            "50c 60s",
        ] {
            assert!(
                !input_healths(script).contains(&InputHealth::Blind),
                "{script}"
            );
        }
    }

    #[test]
    fn good_records_of_the_past_do_not_hide_bad_ones() {
        check("1000000g 900u", InputHealth::Sees);
        check("1000000g 900u 5s", InputHealth::Blind);
        check("1000000g 600s 5u", InputHealth::Blind);
    }

    #[test]
    fn a_job_sees_again_with_a_few_good_records_and_stays_so() {
        check("900u 10s 1g", InputHealth::Blind);
        check("900u 5g 5s", InputHealth::Sees);
        check("900u 10s 4g 1u 10s", InputHealth::Sees);
        check("900u 10s 5g 1u 1u 10s", InputHealth::Sees);
        check("900u 10s 5g 10s 9u", InputHealth::Blind);
    }

    #[test]
    fn a_slow_source_is_blind_once_all_its_records_are_lost_for_half_a_minute() {
        let after_good = |steps: &str, times: usize| format!("1000g 9s{}", steps.repeat(times));
        check(&after_good(" 1c 1l 3s", 8), InputHealth::Sees);
        check(&after_good(" 1c 1l 3s", 11), InputHealth::Blind);
        check(&after_good(" 1u 20s", 4), InputHealth::Sees);
        check(&after_good(" 1u 20s", 5), InputHealth::Blind);
        check(&after_good(" 1u 3s 1u 3s 1g 3s", 10), InputHealth::Sees);
        check(&(after_good(" 1u 3s", 11) + " 9s 5g"), InputHealth::Sees);
    }

    #[test]
    fn records_that_may_be_late_are_no_recovery() {
        let input_healths = input_healths("9c 9l 60s 9c 60s 9l");
        assert!(
            input_healths[1..]
                .iter()
                .all(|input_health| *input_health == InputHealth::Blind)
        );
    }

    #[test]
    fn late_records_that_merge_replays_are_not_recent() {
        check("900l", InputHealth::Unknown);
        check("5g 900l", InputHealth::Sees);
    }

    #[test]
    fn memory_is_bounded() {
        let mut recent = Recent::default();
        for now_ms in 0..10_000 {
            let progress = Progress {
                records: 1,
                ..Progress::default()
            };
            recent.note(progress, now_ms);
        }
        assert_eq!(recent.spans.len(), SPANS_MAX);
    }
}
