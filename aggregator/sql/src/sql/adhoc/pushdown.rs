//! Derives from WHERE the partitions, offsets and timestamps that a query needs to scan.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use streamgauge_logical_plan::syntax::{Expr, Select, TableSource, WindowFunction};

use crate::sql::lower::conjuncts;

const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

/// Bounds on the records that a query must scan. WHERE is still applied to those records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanBounds {
    partitions: RangeInclusive<i64>,
    /// The partitions listed in `_partition IN (…)`, if there is such a condition.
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

    /// Narrows the bounds by one conjunct of WHERE. Returns `None` if it is not a bound.
    fn narrow(&mut self, condition: &Expr, zone: Option<&str>) -> Option<()> {
        let operands = condition.operands();
        let (column, operand, is_mirrored) = match operands[..] {
            [column, operand, ..] if column.is_column() => (column.as_field(), operand, false),
            [operand, column] if column.is_column() => (column.as_field(), operand, true),
            _ => return None,
        };
        let column = ["_partition", "_offset", "_timestamp"]
            .into_iter()
            .find(|it| column.is(it))?;
        let value = |it: &Expr| match it.number() {
            Some(number) => number.parse().ok(),
            None => (column == "_timestamp").then(|| it.to_scalar(zone).constant_time(zone))?,
        };
        let allowed = match (condition.operator(), is_mirrored) {
            ("=", _) => value(operand)?..=value(operand)?,
            ("<", false) | (">", true) => i64::MIN..=value(operand)?.checked_sub(1)?,
            ("<=", false) | (">=", true) => i64::MIN..=value(operand)?,
            (">", false) | ("<", true) => value(operand)?.checked_add(1)?..=i64::MAX,
            (">=", false) | ("<=", true) => value(operand)?..=i64::MAX,
            ("BETWEEN", false) => value(operand)?..=value(operands.get(2)?)?,
            ("IN", false) => {
                let values: BTreeSet<i64> = operand
                    .arguments()?
                    .iter()
                    .map(value)
                    .collect::<Option<_>>()?;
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

/// Derives the scan bounds from WHERE. Unrestricted unless WHERE directly filters one topic.
pub(super) fn scan_bounds(select: &Select, zone: Option<&str>) -> ScanBounds {
    let (from, mut bounds) = (&select.from, ScanBounds::default());
    if from.joins.is_empty()
        && from.recognize.is_none()
        && matches!(from.table.source, TableSource::Named(..))
        && from
            .table
            .windows()
            .is_none_or(|it| it.window.kind != WindowFunction::Session)
        && !select.has_subquery()
    {
        for part in conjuncts(select.predicate.as_ref()) {
            bounds.narrow(&part, zone);
        }
    }
    bounds
}
