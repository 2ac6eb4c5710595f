//! Detects partial blindness in a job that can read most of its records: some groups lose their
//! records, a rule's value is missing, or all lookups have started to miss.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use streamgauge_common::blindness::{Cause, NAMED_GROUPS_MAX, Streak};
use streamgauge_diagnostics::{InputHealth, Warning, WarningKind, count_text};
use streamgauge_physical_plan::alert::Coverage;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::{BlindGroup, CombinerCounters};

use super::{Blindness, JobStatus};

const STALLED: &str = "gets only records of past windows (check the clock)";
const WITHOUT_RESULTS: &str = "cannot use some records, and has no more results";

/// Why an alert rule cannot be evaluated for some groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlindRule {
    /// The explanation for users. It contains no record data.
    pub reason: String,
    /// The key columns of the first few affected groups, as JSON.
    pub groups: Vec<String>,
}

#[derive(Debug, Default)]
pub struct BlindSpots {
    /// See `Combiner::blind_groups`.
    pub groups: Option<Vec<BlindGroup>>,
    /// False if the job may leave values NULL on purpose. `None` until combine has started.
    pub expects_values: Option<bool>,
    /// The groups that the rules cover, keyed by internal partition and then indexed by rule.
    coverage: BTreeMap<i32, Vec<Coverage>>,
    /// The rules for which some group has had a value.
    with_values: BTreeSet<usize>,
    lookups: Misses,
    filter: Misses,
    late: Option<u64>,
    has_lost_in_merge: bool,
}

/// Detects streaks of misses from two cumulative counters: attempts and misses.
#[derive(Debug, Default)]
struct Misses {
    counted: (u64, u64),
    streak: Streak,
    /// True once a hit has ended a streak of misses.
    has_recovered: bool,
}

impl Misses {
    /// Takes the latest counters. Returns true if there are new attempts, and all of them missed.
    fn note(&mut self, cause: Cause, (attempts, misses): (u64, u64), now_ms: i64) -> bool {
        let before = std::mem::replace(&mut self.counted, (attempts, misses));
        let misses = misses.saturating_sub(before.1);
        let hits = attempts.saturating_sub(before.0).saturating_sub(misses);
        self.has_recovered |= hits > 0 && self.streak.failures > 0;
        if hits > 0 && self.streak.is_blind(cause) {
            // Discard a streak that was reported as blind, so that it does not raise the normal
            // miss rate.
            self.streak.failures = 0;
        } else if misses > 0 {
            self.streak.fail(misses, now_ms);
        }
        if hits > 0 {
            self.streak.succeed(hits);
        }
        misses > 0 && hits == 0
    }
}

impl BlindSpots {
    pub(super) fn update(
        &mut self,
        status: &JobStatus,
        plan: &Plan,
        counters: &CombinerCounters,
        now_ms: i64,
    ) {
        let counts = status.counts();
        let (lookups, cause) = ((counts.lookups, counts.lookup_misses), Cause::MissedLookups);
        let has_missed = self.lookups.note(cause, lookups, now_ms);
        self.has_lost_in_merge |= has_missed && self.lookups.streak.used_to_succeed(cause);
        // Only jobs that send events flag their late records here. Other jobs know the groups of
        // their late records, or receive such records because of a reset.
        let late = status.merges.values().map(|merge| merge.late).sum();
        let has_late = self.late.replace(late).is_some_and(|before| before < late);
        self.has_lost_in_merge |= has_late && plan.sends_events() && plan.latest.is_none();
        let records = (counters.records_in, counters.left_out_by_where());
        self.filter.note(Cause::LeftOut, records, now_ms);
    }

    pub fn note_lost_in_merge(&mut self) {
        self.has_lost_in_merge = true;
    }

    pub fn take_lost_in_merge(&mut self) -> bool {
        std::mem::take(&mut self.has_lost_in_merge)
    }

    /// The health of the job's table lookups. A job without tables is healthy rather than unknown.
    pub(super) fn input_health_of_lookups(&self, plan: &Plan) -> InputHealth {
        let has_tables = || plan.inputs().iter().any(|(_, time)| time.is_none());
        match self.lookups.streak.input_health(Cause::MissedLookups) {
            InputHealth::Unknown if self.lookups.streak.failures == 0 && !has_tables() => {
                InputHealth::Sees
            }
            input_health => input_health,
        }
    }

    /// True if the lookups may have been missing since before the job's start, which reset the
    /// counts.
    pub fn may_still_miss(&self, plan: &Plan) -> bool {
        !self.lookups.has_recovered
            && !self.lookups.streak.used_to_succeed(Cause::MissedLookups)
            && self.input_health_of_lookups(plan) != InputHealth::Sees
    }

    pub fn set_coverage(&mut self, internal_partition: i32, coverage: Vec<Coverage>) {
        let rules = coverage.iter().enumerate();
        (self.with_values).extend(rules.filter_map(|(rule, it)| it.has_values().then_some(rule)));
        self.coverage.insert(internal_partition, coverage);
    }

    fn coverage_of(&self, rule: usize) -> Coverage {
        let mut total = Coverage::default();
        let parts = self.coverage.values().filter_map(|it| it.get(rule));
        parts.for_each(|it| total.add(it));
        total
    }

    /// A bit mask of the rules whose columns are expected to have values; see
    /// `Combiner::expect_values`.
    pub fn expecting_rules(&self) -> u64 {
        let all = u64::MAX * u64::from(self.expects_values == Some(true));
        let rules = self.with_values.iter();
        let optional = rules.filter(|it| self.coverage_of(**it).is_optional());
        optional.fold(all, |bits, rule| bits & !(1 << rule))
    }

    /// The rules that are blind for some groups, keyed by title. `None` until the rules have
    /// restored their state.
    pub(super) fn blind_rules(
        &self,
        plan: &Plan,
        merges: usize,
    ) -> Option<BTreeMap<String, BlindRule>> {
        self.expects_values
            .filter(|_| self.coverage.len() >= merges.max(1))?;
        let (source, expecting) = (&plan.source.topic, self.expecting_rules());
        let rules = plan.rules.as_ref()?.columns_by_rule().enumerate();
        let blind = rules.filter_map(|(at, (title, columns))| {
            let coverage = self.coverage_of(at);
            let columns = Vec::from_iter(columns).join(" or ");
            let no_value = format!("has records but no value of {columns}");
            let ((count, groups), fate) =
                match coverage.without_values(self.with_values.contains(&at)) {
                    found @ (1.., _) if expecting >> at & 1 == 1 => (found, &*no_value),
                    _ if coverage.stalled().0 > 0 => (coverage.stalled(), STALLED),
                    _ => (coverage.without_results(), WITHOUT_RESULTS),
                };
            let (groups, of) = (groups.to_vec(), count_text(count as u64, "group"));
            let reason = format!("job {source} {fate} for {of}");
            (count > 0).then(|| (title.to_owned(), BlindRule { reason, groups }))
        });
        Some(blind.collect())
    }

    pub(super) fn named_groups(&self) -> Vec<String> {
        let groups = self.groups.iter().flatten().take(NAMED_GROUPS_MAX);
        groups.map(|it| it.columns.clone()).collect()
    }

    pub(super) fn input_health_of_groups(&self) -> InputHealth {
        match self.groups.as_deref() {
            None => InputHealth::Unknown,
            Some([]) => InputHealth::Sees,
            Some(_) => InputHealth::Blind,
        }
    }

    pub(super) fn of_lookups(&self) -> Blindness {
        let count = self.lookups.streak.failures;
        let text = format!("the last {count} table lookups have all missed, unlike earlier ones");
        Blindness::of_all(count, 0, text)
    }

    pub(super) fn of_groups(&self) -> Blindness {
        let groups = self.groups.as_deref().unwrap_or_default();
        let late: u64 = groups.iter().map(|it| it.late).sum();
        let unreadable: u64 = groups.iter().map(|it| it.unreadable).sum();
        let fate = match (unreadable, late) {
            (0, _) => "late",
            (_, 0) => "unreadable or too far ahead",
            _ => "late, unreadable or too far ahead",
        };
        let groups = count_text(groups.len() as u64, "group");
        let text = format!("all recent records of {groups} are {fate}");
        Blindness::of_all(unreadable, late, text)
    }

    /// A warning if `where` has rejected all recent records. That may be intended, so it raises no
    /// alert.
    pub(super) fn warning(&self) -> Option<Warning> {
        let streak = self.filter.streak;
        streak.is_blind(Cause::LeftOut).then(|| {
            let summary = format!("where has left out the last {} records", streak.failures);
            let text = format!("{summary}; if that is unexpected, compare it with the newest ones");
            Warning {
                kind: WarningKind::AllLeftOutByWhere,
                summary,
                text,
                ..Warning::default()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lookups_that_mostly_hit_can_stop_and_they_can_do_so_again() {
        // Each phase has 40 lookups, one a second, of which every nth hits.
        let verdicts = |phases: &[u64]| {
            let (mut lookups, mut all, mut missed) = (Misses::default(), 0, 0);
            Vec::from_iter(phases.iter().map(|nth| {
                for at in 1..=40 {
                    (all, missed) = (all + 1, missed + u64::from(at % nth != 0));
                    lookups.note(Cause::MissedLookups, (all, missed), all as i64 * 1_000);
                }
                lookups.streak.is_blind(Cause::MissedLookups)
            }))
        };
        assert_eq!(
            verdicts(&[1, 99, 99, 99, 1, 99]),
            [false, true, true, true, false, true]
        );
        assert_eq!(verdicts(&[99, 4, 4, 99]), [false; 4]);
    }
}
