//! Updates a job's warnings from its counters, and decides whether the job is blind.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_batch::remedy::{cause, remedy_for};
use streamgauge_common::blindness::Cause;
use streamgauge_diagnostics::{
    Conditions, Fates, InputHealth, Progress, Recent, VanishedFields, Warning, WarningKind,
};
use streamgauge_formats::decode::DecodeError;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::clock;
use streamgauge_stream::combine::CombinerCounters;
use streamgauge_stream::merge::RESULT_TOO_LARGE;

use super::ahead::{self, Reading, WatermarkAhead};
use super::blind_spots::BlindSpots;
use super::dropped::DroppedResults;
use super::{JobStatus, progress};

/// How often the sample records are examined while records arrive.
const EXAMINE_INTERVAL_MS: i64 = 1_000;
/// The interval after `HEALTHY_EXAMINATIONS` consecutive examinations without a warning. The
/// samples cover more than this interval.
const HEALTHY_INTERVAL_MS: i64 = 5_000;
const HEALTHY_EXAMINATIONS: u32 = 10;
/// A rule error counts as recent until the job has read this many further results.
const RULE_ERROR_RESULTS: u64 = 1_000;

/// Details on a blind job: one whose recent records mostly reach no result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Blindness {
    #[serde(flatten)]
    pub fates: Fates,
    /// `fates` as a message for users, with the most frequent cause first.
    pub text: String,
}

impl Blindness {
    pub fn new(fates: Fates, reason: Option<&str>) -> Blindness {
        let text = match reason.filter(|_| fates.unreadable > 0) {
            Some(reason) if fates.late > fates.unreadable => format!(
                "{} ({} late; {} unreadable: {reason})",
                fates.text(),
                fates.late,
                fates.unreadable
            ),
            Some(reason) => format!("{} ({reason})", fates.text()),
            None => fates.text(),
        };
        Blindness { fates, text }
    }

    /// Describes a streak of records that were all unreadable or late.
    pub(super) fn of_all(unreadable: u64, late: u64, text: String) -> Blindness {
        let fates = Fates {
            records: unreadable + late,
            unreadable,
            late,
        };
        Blindness { fates, text }
    }
}

/// The values of the job's counters at the last update of [`Health`].
#[derive(Debug, Clone, Copy, Default)]
struct Taken {
    rows: u64,
    late_candidates: u64,
    late: u64,
    rule_errors: u64,
}

/// The health of one version of a job, since this broker began to run it.
#[derive(Debug, Default)]
pub(super) struct Health {
    recent: Recent,
    pub dropped: DroppedResults,
    /// True if a healthy job may write no results: for alert rules, and once HAVING has rejected
    /// one.
    may_be_silent: bool,
    ahead: WatermarkAhead,
    /// The latest result of `ahead`: the number of dropped results, if they make the job blind.
    late_results: Option<u64>,
    pub vanished: VanishedFields,
    pub blind_spots: BlindSpots,
    taken: Taken,
    /// The number of unreadable records since the last update. Tombstones are counted separately,
    /// since they are not errors.
    unreadable: u64,
    tombstones: u64,
    /// Counts of unreadable records by reason, cleared once no recent record is unreadable. Callers
    /// limit the number of distinct reasons.
    reasons: BTreeMap<String, u64>,
    /// The row count at the latest rule error. Errors that merge replays at its start are ignored,
    /// since the rules may have been fixed since.
    rule_error_at: Option<u64>,
    /// The time and the row count of the last examination of the samples.
    examined: Option<(i64, u64)>,
    healthy_examinations: u32,
    /// Merge's conditions at the last examination. They may change even after the last record.
    conditions: Conditions,
    of_records: Vec<Warning>,
    /// The blindness that [`super::recall`] found. It is used until the job has read enough
    /// records.
    recalled: Option<Blindness>,
    pub has_recalled: bool,
}

impl Health {
    pub fn note_unreadable(&mut self, reason: &str, count: u64) {
        if reason == DecodeError::NoValue.kind() {
            self.tombstones += count;
            return;
        }
        if reason == RESULT_TOO_LARGE {
            self.dropped.note_dropped(count);
            return;
        }
        self.unreadable += count;
        *self.reasons.entry(reason.to_owned()).or_default() += count;
    }

    /// True if the samples are due to be examined. A new job is also examined whenever its record
    /// count has doubled, so that warnings appear from its first records on.
    pub fn is_examination_due(
        &self,
        counters: &CombinerCounters,
        conditions: Conditions,
        now_ms: i64,
    ) -> bool {
        let (at_ms, examined) = self.examined.unwrap_or((now_ms, 0));
        let rows = counters.records_in;
        let is_healthy = self.healthy_examinations >= HEALTHY_EXAMINATIONS
            && self
                .vanished
                .input_healths()
                .all(|(_, it)| it == InputHealth::Sees);
        let is_time = now_ms - at_ms
            >= if is_healthy {
                HEALTHY_INTERVAL_MS
            } else {
                EXAMINE_INTERVAL_MS
            };
        let has_news = rows != examined || conditions != self.conditions;
        rows > 0 && has_news && (is_time || rows / 2 >= examined)
    }

    pub fn note_examination(
        &mut self,
        warnings: Vec<Warning>,
        rows: u64,
        conditions: Conditions,
        now_ms: i64,
    ) {
        self.healthy_examinations = if warnings.is_empty() {
            self.healthy_examinations.saturating_add(1)
        } else {
            0
        };
        (self.of_records, self.conditions) = (warnings, conditions);
        self.examined = Some((now_ms, rows));
    }

    pub fn note_recalled(&mut self, blindness: Option<Blindness>, warnings: Vec<Warning>) {
        self.recalled = blindness;
        if self.examined.is_none() {
            self.of_records = warnings;
        }
    }

    /// Takes the latest counters, and updates `input_health` and `blindness` in the status.
    pub fn update(
        &mut self,
        status: &mut JobStatus,
        plan: &Plan,
        counters: &CombinerCounters,
        now_ms: i64,
    ) {
        let now = Taken {
            rows: counters.records_in,
            late_candidates: counters.late_candidates,
            late: status.merges.values().map(|merge| merge.late).sum(),
            rule_errors: status.counts().rule_errors,
        };
        let (wall_ms, watermark_ms) = (clock::now_ms(), status.combine.watermark_ms);
        let reads_results = plan.rules.is_some() || plan.latest.is_some();
        self.may_be_silent = plan.rules.is_some() || status.counts().left_out_by_having > 0;
        let mut progress = self.progress(now);
        if reads_results {
            // Ignore late results: a reset of the upstream job rewrites old results that this job
            // already had in time. If the watermark is in the future, though, they must not count
            // as a recovery.
            progress.late = 0;
            if watermark_ms <= wall_ms {
                progress.late_candidates = 0;
            }
        }
        self.recent.note(progress, now_ms);
        if !self.reasons.is_empty() && self.recent.fates(now_ms).unreadable == 0 {
            self.reasons.clear();
        }
        let late = status.latest_late.filter(|_| reads_results);
        self.late_results = late.and_then(|late| {
            self.ahead.note(Reading {
                wall_ms,
                watermark_ms,
                late: now.late,
                late_time_ms: late.event_time_ms,
            })
        });
        self.dropped.update(&status.merges, now_ms);
        self.blind_spots.update(status, plan, counters, now_ms);
        let blind = self.signals(plan).find(|it| it.1 == InputHealth::Blind);
        status.input_health = blind.map_or(self.recent.input_health(), |_| InputHealth::Blind);
        status.blindness = match blind.map(|it| it.0) {
            Some(Cause::DroppedResults) => Some(self.dropped.blindness(now_ms)),
            Some(Cause::FutureWatermark) => self.late_results.map(|it| ahead::blindness(plan, it)),
            Some(Cause::MissedLookups) => Some(self.blind_spots.of_lookups()),
            Some(Cause::LostGroup) => Some(self.blind_spots.of_groups()),
            Some(Cause::MissingField) => (self.vanished.warnings().next())
                .map(|(warning, records)| Blindness::of_all(records, 0, warning.summary)),
            _ => self.blindness(status, plan, now_ms),
        };
    }

    /// Each possible cause of blindness, with its state and the affected field, if any. The status
    /// reports the first one that is blind.
    fn signals(&self, plan: &Plan) -> impl Iterator<Item = (Cause, InputHealth, &str)> {
        let (of_records, spots) = (self.recent.input_health(), &self.blind_spots);
        // While the whole job is blind, do not report its groups or lookups as further causes.
        let of_part = |input_health| match of_records {
            InputHealth::Blind => InputHealth::Unknown,
            _ => input_health,
        };
        let of_watermark = self
            .late_results
            .map_or(InputHealth::Sees, |_| InputHealth::Blind);
        let whole = [
            (Cause::UnusableRecords, of_records, ""),
            (Cause::DroppedResults, self.dropped.input_health(), ""),
            (Cause::FutureWatermark, of_watermark, ""),
            (
                Cause::MissedLookups,
                of_part(spots.input_health_of_lookups(plan)),
                "",
            ),
            (
                Cause::LostGroup,
                of_part(spots.input_health_of_groups()),
                "",
            ),
        ];
        let fields = self.vanished.input_healths();
        (whole.into_iter())
            .chain(fields.map(|(field, input_health)| (Cause::MissingField, input_health, field)))
    }

    /// Adds the actual and possible causes of blindness to `progress`. Alerts store these names, so
    /// they must not change.
    pub fn report_causes(&self, progress: &mut progress::Progress, plan: &Plan) {
        for (cause, input_health, field) in
            self.signals(plan).filter(|it| it.1 != InputHealth::Sees)
        {
            let name = match cause {
                Cause::UnusableRecords => "unreadable or late records".to_owned(),
                Cause::DroppedResults => self.dropped.cause(),
                Cause::MissedLookups => "missed lookups".to_owned(),
                Cause::LostGroup => "blind groups".to_owned(),
                Cause::MissingField => format!("{}`{field}`", progress::Progress::MISSING_FIELD),
                _ => continue,
            };
            (progress.blind_causes)
                .extend((input_health == InputHealth::Blind).then(|| name.clone()));
            progress.possible_causes.insert(match cause {
                Cause::DroppedResults => self.dropped.possible_cause(self.may_be_silent),
                _ => name,
            });
        }
    }

    /// The warnings for a status, the most serious first.
    pub fn warnings(&self, status: &JobStatus, plan: &Plan) -> Vec<Warning> {
        let mut warnings = self.of_records.clone();
        warnings.extend(self.vanished.warnings().map(|(warning, _)| warning));
        // Skip the counters if there are no source positions: the job is not running, so they may
        // belong to another declaration.
        if !status.sources.is_empty() {
            warnings.extend(streamgauge_diagnostics::of_counts(plan, &status.counts()));
            let mut failures = streamgauge_stream::merge::Failures::default();
            let mut faults = streamgauge_stream::merge::ChangeFaults::default();
            for merge in status.merges.values() {
                failures.add(&merge.progress.failures);
                faults.add(merge.progress.change_faults);
            }
            warnings.extend(streamgauge_diagnostics::of_failures(&failures));
            warnings.extend(streamgauge_diagnostics::of_mixed_series(&failures));
            warnings.extend(streamgauge_diagnostics::of_inaccuracies(&failures));
            warnings.extend(streamgauge_diagnostics::of_change_faults(faults));
        }
        warnings.extend(streamgauge_diagnostics::of_skipped_rules(plan));
        warnings.extend(self.blind_spots.warning());
        let since_error = self
            .rule_error_at
            .map(|at| self.taken.rows.saturating_sub(at));
        let names_rules = warnings.iter().any(|it| it.kind == WarningKind::RuleError);
        // Report a recent rule error even if the samples missed its result, such as one group's
        // among many.
        if !names_rules && since_error.is_some_and(|results| results < RULE_ERROR_RESULTS) {
            for warning in &mut warnings {
                if warning.kind == WarningKind::EarlierRuleErrors {
                    warning.kind = WarningKind::RuleError;
                }
            }
        }
        warnings.sort_by_key(|warning| warning.kind);
        warnings
    }

    fn progress(&mut self, now: Taken) -> Progress {
        let mut before = std::mem::replace(&mut self.taken, now);
        if now.rows < before.rows {
            // The row count went back, so this is a new combiner, whose counters start at 0.
            (before.rows, before.late_candidates) = (0, 0);
        }
        if now.rule_errors > before.rule_errors && now.rows > 0 {
            self.rule_error_at = Some(now.rows);
        }
        let tombstones = std::mem::take(&mut self.tombstones);
        Progress {
            records: (now.rows - before.rows).saturating_sub(tombstones),
            late_candidates: now.late_candidates.saturating_sub(before.late_candidates),
            unreadable: std::mem::take(&mut self.unreadable),
            late: now.late.saturating_sub(before.late),
        }
    }

    fn blindness(&self, status: &JobStatus, plan: &Plan, now_ms: i64) -> Option<Blindness> {
        let fates = self.recent.fates(now_ms);
        // If every record so far was lost, mark the job as blind even after one or two. An alert
        // needs more.
        let has_read_none = status.combine.watermark_ms == i64::MIN
            && fates.records > 0
            && fates.lost() == fates.records;
        match self.recent.input_health() {
            InputHealth::Sees => None,
            InputHealth::Unknown if !has_read_none => self.recalled.clone(),
            InputHealth::Blind | InputHealth::Unknown => {
                let reason = self.reasons.iter().max_by_key(|(_, count)| **count);
                let reason = reason.map(|(reason, _)| cause(reason, &remedy_for(plan, reason)));
                Some(Blindness::new(fates, reason))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;

    use super::*;

    #[test]
    fn a_blind_job_names_its_largest_cause_first() {
        let plan = compile("t", "topic: t\nfrom: { topic: s }\n").unwrap();
        let text = |late: u64| {
            let (mut health, mut status) = (Health::default(), JobStatus::default());
            health.note_unreadable("frequent", 5);
            health.note_unreadable("rare", 1);
            status.merges.entry(0).or_default().late = late;
            let counters = CombinerCounters {
                records_in: 6 + late,
                late_candidates: late,
                ..CombinerCounters::default()
            };
            health.update(&mut status, &plan, &counters, 0);
            status.blindness.unwrap().text
        };
        assert!(text(0).ends_with("unreadable (frequent)"));
        assert!(text(48).ends_with("(48 late; 6 unreadable: frequent)"));
    }
}
