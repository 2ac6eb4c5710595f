//! Decides where a job is blind although it can read most of its records: in some groups, in the
//! value of a rule, or because its lookups have all begun to miss.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use streamgauge_engine::alert::Coverage;
use streamgauge_engine::combine::{BlindGroup, CombinerCounters};
use streamgauge_engine::health::{Fates, Sight, Warning, WarningKind, count_text};
use streamgauge_engine::job::Job;
use streamgauge_engine::plan::Plan;

use super::{Blindness, JobStatus};

const NAMED_MAX: usize = 10;
/// A run of misses counts after so many hits, once it has as many misses and has lasted so long.
const RUN_MIN: u64 = 10;
const RUN_MS: i64 = 30_000;
/// A filter for rarer records than one in so many may well pass none.
const LEFT_OUT_PER_PASSED_MAX: u64 = 10;

/// Why a rule cannot see some groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BlindRule {
    /// It quotes no record.
    pub reason: String,
    /// The columns of the first groups, as JSON.
    pub groups: Vec<String>,
}

/// See the top of this file.
#[derive(Debug, Default)]
pub struct BlindSpots {
    /// See `Combiner::blind_groups`.
    pub groups: Option<Vec<BlindGroup>>,
    /// False if any value may be NULL on purpose. `None` until combine has started.
    pub expects_values: Option<bool>,
    /// By internal partition, and then by rule.
    coverage: BTreeMap<i32, Vec<Coverage>>,
    /// The rules for which some group has had a value.
    with_values: BTreeSet<usize>,
    lookups: Misses,
    filter: Misses,
    late: Option<u64>,
    has_lost_in_merge: bool,
}

/// Follows two counters, of attempts and of the misses among them.
#[derive(Debug, Default)]
struct Misses {
    counted: (u64, u64),
    /// These two are up to the last hit.
    hits: u64,
    misses: u64,
    /// The misses since then, and the times of the first and of the last.
    run: u64,
    run_ms: (i64, i64),
    /// True once a hit has ended a run.
    has_recovered: bool,
}

impl Misses {
    /// Returns true if there are new attempts, and all have missed.
    fn note(&mut self, attempts: u64, misses: u64, now_ms: i64) -> bool {
        let before = std::mem::replace(&mut self.counted, (attempts, misses));
        let (attempts, misses) = (
            attempts.saturating_sub(before.0),
            misses.saturating_sub(before.1),
        );
        if attempts > misses {
            // A run that was reported does not make misses usual.
            self.misses += if self.has_stopped(1) {
                0
            } else {
                self.run + misses
            };
            self.has_recovered |= self.run > 0;
            (self.hits, self.run) = (self.hits + attempts - misses, 0);
        } else if misses > 0 {
            self.run_ms = (if self.run == 0 { now_ms } else { self.run_ms.0 }, now_ms);
            self.run += misses;
        }
        misses > 0 && self.run > 0
    }

    fn used_to_hit(&self, misses_per_hit: u64) -> bool {
        self.hits >= RUN_MIN && self.misses <= self.hits.saturating_mul(misses_per_hit)
    }

    fn has_stopped(&self, misses_per_hit: u64) -> bool {
        self.used_to_hit(misses_per_hit)
            && self.run >= RUN_MIN
            && self.run_ms.1 - self.run_ms.0 >= RUN_MS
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
        let has_missed = self
            .lookups
            .note(counts.lookups, counts.lookup_misses, now_ms);
        self.has_lost_in_merge |= has_missed && self.lookups.used_to_hit(1);
        // Other jobs know the groups of their late records, or get them from a reset.
        let late = status.merges.values().map(|merge| merge.late).sum();
        let has_late = self.late.replace(late).is_some_and(|before| before < late);
        self.has_lost_in_merge |= has_late && plan.sends_events() && plan.latest.is_none();
        self.filter
            .note(counters.records_in, counters.left_out_by_where(), now_ms);
    }

    pub fn note_lost_in_merge(&mut self) {
        self.has_lost_in_merge = true;
    }

    pub fn take_lost_in_merge(&mut self) -> bool {
        std::mem::take(&mut self.has_lost_in_merge)
    }

    /// True if the job has lookups, and the last ones since its start have not hit.
    fn awaits_hit(&self, plan: &Plan) -> bool {
        let has_tables = || plan.inputs().iter().any(|(_, time)| time.is_none());
        self.lookups.run > 0 || self.lookups.hits == 0 && has_tables()
    }

    /// True if the lookups may have begun to miss before the job's start, which reset the counts.
    pub fn may_still_miss(&self, plan: &Plan) -> bool {
        !self.lookups.has_recovered && !self.lookups.used_to_hit(1) && self.awaits_hit(plan)
    }

    pub fn set_coverage(&mut self, internal_partition: i32, coverage: Vec<Coverage>) {
        let with_values = coverage
            .iter()
            .enumerate()
            .filter(|(_, it)| it.has_values());
        self.with_values.extend(with_values.map(|(rule, _)| rule));
        self.coverage.insert(internal_partition, coverage);
    }

    fn coverage_of(&self, rule: usize) -> Coverage {
        let mut total = Coverage::default();
        self.coverage
            .values()
            .filter_map(|it| it.get(rule))
            .for_each(|it| total.add(it));
        total
    }

    /// See `Combiner::expect_values`.
    pub fn expecting_rules(&self) -> u64 {
        let optional = self
            .with_values
            .iter()
            .filter(|it| self.coverage_of(**it).is_optional());
        let all = if self.expects_values == Some(true) {
            u64::MAX
        } else {
            0
        };
        optional.fold(all, |bits, rule| bits & !(1 << rule))
    }

    /// By title. `None` until the rules have restored their state.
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
            let ((count, groups), fate) =
                match coverage.without_values(self.with_values.contains(&at)) {
                    found @ (1.., _) if expecting >> at & 1 == 1 => (
                        found,
                        format!(
                            "has records but no value of {}",
                            Vec::from_iter(columns).join(" or ")
                        ),
                    ),
                    _ if coverage.stalled().0 > 0 => (
                        coverage.stalled(),
                        "gets only records of past windows (check the clock)".to_owned(),
                    ),
                    _ => (
                        coverage.without_results(),
                        "cannot use some records, and has no more results".to_owned(),
                    ),
                };
            let reason = format!(
                "job {source} {fate} for {}",
                count_text(count as u64, "group")
            );
            (count > 0).then(|| {
                (
                    title.to_owned(),
                    BlindRule {
                        reason,
                        groups: groups.to_vec(),
                    },
                )
            })
        });
        Some(blind.collect())
    }

    pub(super) fn named_groups(&self) -> Vec<String> {
        let groups = self.groups.iter().flatten().take(NAMED_MAX);
        groups.map(|it| it.columns.clone()).collect()
    }

    /// Each cause with its verdict. Alerts store these names, so they must not change.
    pub(super) fn sights(&self, plan: &Plan) -> [(String, Sight); 2] {
        let of_groups = match self.groups.as_deref() {
            None => Sight::Unknown,
            Some([]) => Sight::Sees,
            Some(_) => Sight::Blind,
        };
        let of_lookups = match self.lookups.has_stopped(1) {
            true => Sight::Blind,
            false if self.awaits_hit(plan) => Sight::Unknown,
            false => Sight::Sees,
        };
        [
            ("blind groups".to_owned(), of_groups),
            ("missed lookups".to_owned(), of_lookups),
        ]
    }

    pub(super) fn blindness(&self) -> Option<Blindness> {
        if self.lookups.has_stopped(1) {
            let records = self.lookups.run;
            return Some(Blindness {
                fates: Fates {
                    records,
                    unreadable: records,
                    late: 0,
                },
                text: format!(
                    "the last {records} table lookups have all missed, unlike earlier ones"
                ),
            });
        }
        let groups = self.groups.as_ref().filter(|it| !it.is_empty())?;
        let late: u64 = groups.iter().map(|it| it.late).sum();
        let unreadable: u64 = groups.iter().map(|it| it.unreadable).sum();
        let fate = match (unreadable, late) {
            (0, _) => "late",
            (_, 0) => "unreadable or too far ahead",
            _ => "late, unreadable or too far ahead",
        };
        Some(Blindness {
            fates: Fates {
                records: late + unreadable,
                unreadable,
                late,
            },
            text: format!(
                "all recent records of {} are {fate}",
                count_text(groups.len() as u64, "group")
            ),
        })
    }

    /// A filter may have good reason to pass nothing, so this notifies nobody.
    pub(super) fn warning(&self) -> Option<Warning> {
        self.filter.has_stopped(LEFT_OUT_PER_PASSED_MAX).then(|| {
            let summary = format!("where has left out the last {} records", self.filter.run);
            let text = format!("{summary}; if that is unexpected, compare it with the newest ones");
            Warning {
                kind: WarningKind::AllLeftOutByWhere,
                summary,
                text,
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
                    lookups.note(all, missed, all as i64 * 1_000);
                }
                lookups.has_stopped(1)
            }))
        };
        assert_eq!(
            verdicts(&[1, 99, 99, 99, 1, 99]),
            [false, true, true, true, false, true]
        );
        assert_eq!(verdicts(&[99, 4, 4, 99]), [false; 4]);
    }
}
