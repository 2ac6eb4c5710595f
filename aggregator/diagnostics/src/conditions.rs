//! Counts the rows that a merge task's conditions keep and drop, to warn of one that is never true.

use serde::{Deserialize, Serialize};
use streamgauge_physical_plan::observed::{Observed, Place};
use streamgauge_stream::combine::CombinerCounters;
use streamgauge_stream::merge::Merger;

/// The outcomes of the conditions in an operator tree's nodes, since the merger was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conditions {
    /// A bit set of the nodes that have kept a row. If two nodes share a bit, at worst a warning is
    /// missed.
    kept: u64,
    /// The first node that has dropped rows and kept none, and the number of rows that it dropped.
    never_true: Option<(usize, u64)>,
}

impl Conditions {
    pub fn of(merger: &Merger) -> Conditions {
        let (mut observed, mut conditions) = (Observed::default(), Conditions::default());
        merger.operator.add_observed(&mut observed);
        for (place, passage) in observed.passages {
            match place {
                Place::Node(at) if passage.kept > 0 => conditions.kept |= bit(at),
                Place::Node(at) if passage.left_out > 0 => {
                    conditions.never_true.get_or_insert((at, passage.left_out));
                }
                _ => {}
            }
        }
        conditions
    }

    /// Combines the counts of all partitions of a job.
    pub fn total(partitions: impl Iterator<Item = Conditions> + Clone) -> Conditions {
        let kept = partitions.clone().fold(0, |all, it| all | it.kept);
        let unmet = partitions.filter_map(|it| it.never_true);
        let unmet = unmet.filter(|(at, _)| kept & bit(*at) == 0);
        let never_true = unmet.clone().map(|(at, _)| at).min().map(|first| {
            let rows = unmet.filter(|(at, _)| *at == first).map(|(_, rows)| rows);
            (first, rows.fold(0, u64::saturating_add))
        });
        Conditions { kept, never_true }
    }

    /// A copy of combine's `counters` that includes the never-true condition, for
    /// [`crate::of_records`]. `None` if there is no such condition.
    pub fn added_to(&self, counters: &CombinerCounters) -> Option<CombinerCounters> {
        let (at, rows) = self.never_true?;
        let mut counters = counters.clone();
        let passage = counters.observed.passages.entry(Place::Node(at));
        passage.or_default().left_out += rows;
        Some(counters)
    }
}

fn bit(node: usize) -> u64 {
    1 << (node % 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_never_true_only_if_no_partition_has_kept_a_row() {
        let partition = |kept, never_true| Conditions { kept, never_true };
        let total = |all: &[Conditions]| Conditions::total(all.iter().copied()).never_true;
        let (one, other) = (partition(0, Some((1, 3))), partition(0, Some((1, 4))));
        assert_eq!(total(&[one, other, partition(0, None)]), Some((1, 7)));
        assert_eq!(total(&[one, partition(bit(1), None)]), None);
        assert_eq!(total(&[one, partition(bit(1), Some((2, 5)))]), Some((2, 5)));
    }
}
