//! Finds the partitions, offsets and times outside of which WHERE is true for no record.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::clauses::Clauses;
use super::condition::{conjuncts, cut};
use super::term::{Term, normalised, scalar_of, split};
use super::window::Kind;

const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

/// The records that a query needs. WHERE still applies to those that are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanBounds {
    partitions: RangeInclusive<i64>,
    /// The partitions of an IN list.
    listed: Option<BTreeSet<i64>>,
    pub offsets: RangeInclusive<i64>,
    /// Record timestamps.
    pub times: RangeInclusive<i64>,
}

impl Default for ScanBounds {
    fn default() -> ScanBounds {
        ScanBounds {
            partitions: ALL,
            listed: None,
            offsets: ALL,
            times: ALL,
        }
    }
}

impl ScanBounds {
    pub fn has_partition(&self, partition: i32) -> bool {
        let partition = i64::from(partition);
        self.partitions.contains(&partition)
            && self
                .listed
                .as_ref()
                .is_none_or(|it| it.contains(&partition))
    }

    /// Takes one of the conditions that AND connects. Returns `None` if it is no bound.
    fn narrow(&mut self, condition: &[Term]) -> Option<()> {
        let operators = ["<", "<=", "=", ">", ">=", "BETWEEN", "IN"];
        let (left, operator, right) = cut(condition, &operators)?;
        let (column, operand, is_mirrored) = match (left, right) {
            ([column], operand) if column.name().is_some() => (column.name()?, operand, false),
            (operand, [column]) => (column.name()?, operand, true),
            _ => return None,
        };
        let value = |terms: &[Term]| literal(terms, column == "_timestamp");
        let allowed = match (operator.text().to_ascii_uppercase().as_str(), is_mirrored) {
            ("=", _) => value(operand)?..=value(operand)?,
            ("<", false) | (">", true) => i64::MIN..=value(operand)?.checked_sub(1)?,
            ("<=", false) | (">=", true) => i64::MIN..=value(operand)?,
            (">", false) | ("<", true) => value(operand)?.checked_add(1)?..=i64::MAX,
            (">=", false) | ("<=", true) => value(operand)?..=i64::MAX,
            ("BETWEEN", false) => {
                let (low, _, high) = cut(operand, &["AND"])?;
                value(low)?..=value(high)?
            }
            ("IN", false) => {
                let list = operand.get(1..operand.len().checked_sub(1)?)?;
                let values: BTreeSet<i64> =
                    split(list).into_iter().map(value).collect::<Option<_>>()?;
                let hull = *values.first()?..=*values.last()?;
                if column == "_partition" {
                    self.listed = Some(values);
                }
                hull
            }
            _ => return None,
        };
        let range = match column {
            "_partition" => &mut self.partitions,
            "_offset" => &mut self.offsets,
            "_timestamp" => &mut self.times,
            _ => return None,
        };
        *range = *range.start().max(allowed.start())..=*range.end().min(allowed.end());
        Some(())
    }
}

/// There are bounds only if WHERE directly filters the records of one topic.
pub(super) fn scan_bounds(clauses: &Clauses<'_>) -> ScanBounds {
    let (from, mut bounds) = (&clauses.from, ScanBounds::default());
    let function = from.table.function.as_ref();
    if from.joins.is_empty()
        && from.recognize.is_none()
        && from.table.subquery.is_none()
        && function.is_none_or(|it| it.window.kind != Kind::Session)
        && !clauses.has_subquery()
    {
        let condition = normalised(clauses.predicate.unwrap_or_default(), &from.table.names());
        for part in conjuncts(&condition) {
            bounds.narrow(part);
        }
    }
    bounds
}

fn literal(terms: &[Term], is_time: bool) -> Option<i64> {
    match terms {
        [number] if number.string().is_none() => number.text().parse().ok(),
        [first, ..] if is_time => scalar_of(terms).constant_time(first.zone()),
        _ => None,
    }
}
