//! Splits conditions into conjuncts, and finds the time bounds in a join condition.

use streamgauge_logical_plan::syntax::{Expr, REACH_MS_MAX, Refusal};

use super::Lowering;

pub(super) const COMPARISONS: [&str; 5] = ["<", "<=", ">", ">=", "="];

/// Splits a condition at AND. Only an OR keeps its parentheses.
pub(crate) fn conjuncts(condition: Option<&Expr>) -> Vec<Expr> {
    let Some(condition) = condition else {
        return Vec::new();
    };
    let inner = condition.unnested();
    match inner.operator() {
        "OR" => vec![condition.clone()],
        "AND" => inner
            .operands()
            .into_iter()
            .map(Some)
            .flat_map(conjuncts)
            .collect(),
        _ => vec![inner.clone()],
    }
}

/// Connects conditions with AND.
pub(crate) fn conjunction(parts: &[Expr]) -> Option<Expr> {
    let operand = |part: &Expr| match parts.len() > 1 && part.operator() == "OR" {
        true => part.word().nested(part.spaced()),
        false => part.spaced(),
    };
    Some(
        parts
            .last()?
            .word()
            .infix("AND", &Vec::from_iter(parts.iter().map(operand))),
    )
}

/// The bounds that a join's condition puts on the time of the right side.
pub(super) struct TimeRange<'e> {
    pub left: &'e Expr,
    pub right: &'e Expr,
    pub before_ms: i64,
    pub after_ms: i64,
    pub is_open: [bool; 2],
    /// The rest of the condition.
    pub rest: Option<Expr>,
}

/// A comparison that means `low + gap_ms <= high`, provided that both columns are times.
struct Bound<'e> {
    low: &'e Expr,
    high: &'e Expr,
    gap_ms: i64,
    is_strict: bool,
    /// True if the comparison has an INTERVAL, which shows that the columns are times.
    has_interval: bool,
    /// The bound as a standalone condition.
    condition: Expr,
}

impl Lowering<'_> {
    /// Extracts the time range from a join's conjuncts. `None` unless both ends are bounded.
    pub(super) fn time_range<'e>(
        &self,
        parts: &'e [Expr],
        is_right: impl Fn(&Expr) -> bool,
    ) -> Option<TimeRange<'e>> {
        let all: Vec<Vec<Bound<'_>>> = parts
            .iter()
            .map(|part| self.bounds(part))
            .collect::<Result<_, _>>()
            .ok()?;
        // Topics have no schemas, so only an INTERVAL shows which columns are the times.
        let mut timed = all.iter().flatten().filter(|bound| bound.has_interval);
        let first = timed.find(|bound| is_right(bound.low) != is_right(bound.high))?;
        let (left, right) = if is_right(first.high) {
            (first.low, first.high)
        } else {
            (first.high, first.low)
        };
        let is = |bound: &Bound<'_>, low, high| {
            self.is_same(bound.low, low) && self.is_same(bound.high, high)
        };
        let slack_ms = |low, high| {
            all.iter()
                .flatten()
                .filter(|bound| is(bound, low, high))
                .map(|bound| (-bound.gap_ms, bound.is_strict))
                .min()
        };
        let mut rest = Vec::new();
        for (part, bounds) in parts.iter().zip(&all) {
            let others = bounds
                .iter()
                .filter(|bound| !is(bound, left, right) && !is(bound, right, left));
            match others.clone().count() == bounds.len() {
                true => rest.push(part.clone()),
                false => rest.extend(others.map(|bound| bound.condition.clone())),
            }
        }
        let (before, after) = (slack_ms(left, right)?, slack_ms(right, left)?);
        Some(TimeRange {
            left,
            right,
            before_ms: before.0,
            after_ms: after.0,
            is_open: [before.1, after.1],
            rest: conjunction(&rest),
        })
    }

    /// Parses a comparison of columns, optionally shifted by intervals. Empty for other conditions.
    fn bounds<'e>(&self, condition: &'e Expr) -> Result<Vec<Bound<'e>>, Refusal> {
        let pairs = match (condition.operator(), &condition.operands()[..]) {
            ("<" | "<=", &[low, high]) | (">" | ">=", &[high, low]) => vec![(low, high)],
            ("=", &[left, right]) => vec![(left, right), (right, left)],
            ("BETWEEN", &[value, low, high]) => vec![(low, value), (value, high)],
            _ => Vec::new(),
        };
        let (is_strict, mut bounds) = (matches!(condition.operator(), "<" | ">"), Vec::new());
        for (lower, higher) in pairs {
            let Some(((low, low_ms), (high, high_ms))) =
                self.shifted(lower)?.zip(self.shifted(higher)?)
            else {
                return Ok(Vec::new());
            };
            bounds.push(Bound {
                low,
                high,
                gap_ms: low_ms.unwrap_or(0) - high_ms.unwrap_or(0) + i64::from(is_strict),
                is_strict,
                has_interval: low_ms.or(high_ms).is_some(),
                condition: lower.word().infix(
                    if is_strict { "<" } else { "<=" },
                    &[lower.clone(), higher.clone()],
                ),
            });
        }
        Ok(bounds)
    }

    /// Reads `o.time` or `o.time - INTERVAL '4' HOUR`: the column, and its shift in milliseconds.
    fn shifted<'e>(&self, value: &'e Expr) -> Result<Option<(&'e Expr, Option<i64>)>, Refusal> {
        let value = value.unnested();
        let Some(sides) = value.sides(&["+", "-"]) else {
            return Ok(value.is_path().then_some((value, None)));
        };
        let [column, shift] = sides.map(|it| self.without_parentheses(it));
        if !column.is_path() || !shift.word().is("INTERVAL") {
            return Ok(None);
        }
        let shift_ms = shift.interval_ms()?;
        if shift_ms.abs() > REACH_MS_MAX {
            return Err(shift.refuse("the interval is longer than 100 years"));
        }
        Ok(Some((
            column,
            Some(if value.operator() == "+" {
                shift_ms
            } else {
                -shift_ms
            }),
        )))
    }
}
