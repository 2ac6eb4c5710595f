//! Window functions and their frames.

use streamgauge_common::decimal::Decimal;

use super::{Firing, NamedScalar, RankFunction, Scalar, SortKey};
pub use crate::syntax::Exclusion;

/// Adds a column for each call, computed from the rows of a partition.
#[derive(Clone, Debug)]
pub struct Over {
    pub partition_by: Vec<NamedScalar>,
    /// Set if the operator takes any rows, and sorts them itself. Otherwise the rows come in order
    /// and are never retracted.
    pub order_by: Option<Vec<SortKey>>,
    /// Set if it sorts the rows of a stream, and revises its results. In a query that ends, it
    /// waits for the end of its input instead.
    pub firing: Option<Firing>,
    /// On a stream, the `order_by` with which it can revise its results. See `revision.rs`.
    pub order_if_revised: Option<Vec<SortKey>>,
    /// True if it revises its results, and `order_by` is the time of windows.
    pub is_over_windows: bool,
    /// Each with the name of its column. On a stream, either all are LEAD or none is.
    pub calls: Vec<(String, OverCall)>,
}

#[derive(Clone, Debug)]
pub enum OverCall {
    Aggregate {
        call: Scalar,
        frame: Frame,
    },
    /// LEAD has a negative offset.
    Lag {
        value: Scalar,
        offset: i64,
        default: Option<Scalar>,
        skips_nulls: bool,
    },
    Number(RankFunction),
    Distribution(Distribution),
    Nth(Scalar, Nth),
    /// In place of NULL, the value on the line between its neighbours, by the time of ORDER BY.
    Interpolate(Scalar),
}

/// The ranks that depend on the size of the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    PercentRank,
    CumeDist,
    /// With at least one bucket.
    Ntile(usize),
}

/// A row of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nth {
    /// From 0; `None` for the last.
    pub index: Option<usize>,
    pub skips_nulls: bool,
    pub frame: Frame,
}

/// The rows that a function takes. A bound is `None` if it is UNBOUNDED.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub unit: FrameUnit,
    pub start: Option<Offset>,
    pub end: Option<Offset>,
    pub exclusion: Exclusion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnit {
    Rows,
    Range,
    Groups,
}

/// The distance of a bound from the current row. PRECEDING is negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offset {
    CurrentRow,
    /// Of rows or groups.
    Count(i64),
    Number(Decimal),
    Milliseconds(i64),
    Months(i64),
}

/// A frame that a stream can have, in rows or in milliseconds before the current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailing {
    /// True for milliseconds. Rows of the same time share their result.
    pub is_range: bool,
    /// `None` for all earlier rows.
    pub from: Option<i64>,
    pub to: i64,
}

impl Over {
    pub fn new(
        partition_by: Vec<NamedScalar>,
        order_by: Option<Vec<SortKey>>,
        calls: Vec<(String, OverCall)>,
    ) -> Over {
        Over {
            partition_by,
            order_by,
            firing: None,
            order_if_revised: None,
            is_over_windows: false,
            calls,
        }
    }

    /// True if rows of a stream wait for their successors, and take the times of those.
    pub fn waits_for_successors(&self) -> bool {
        let is_lead = |call: &OverCall| matches!(call, OverCall::Lag { offset: ..0, .. });
        self.order_by.is_none() && self.calls.iter().any(|(_, call)| is_lead(call))
    }
}

impl OverCall {
    pub fn frame(&self) -> Option<Frame> {
        match self {
            OverCall::Aggregate { frame, .. } | OverCall::Nth(_, Nth { frame, .. }) => Some(*frame),
            _ => None,
        }
    }
}

impl Frame {
    /// That of a window that names none.
    pub const DEFAULT: Frame = Frame {
        unit: FrameUnit::Range,
        start: None,
        end: Some(Offset::CurrentRow),
        exclusion: Exclusion::NoOthers,
    };

    /// `None` unless a stream can have this frame.
    pub fn trailing(self) -> Option<Trailing> {
        let before = |offset| match offset {
            Offset::CurrentRow => Some(0),
            Offset::Count(after @ ..=0) | Offset::Milliseconds(after @ ..=0) => Some(-after),
            _ => None,
        };
        let to = before(self.end?)?;
        let from = match self.start {
            Some(start) => Some(before(start).filter(|from| *from >= to)?),
            None => None,
        };
        let is_range = self.unit == FrameUnit::Range;
        let is_plain = self.unit != FrameUnit::Groups && self.exclusion == Exclusion::NoOthers;
        is_plain.then_some(Trailing { is_range, from, to })
    }

    /// True if it reaches from the start of the partition to the current row.
    pub fn is_cumulative(self) -> bool {
        (self.trailing()).is_some_and(|it| it.from.is_none() && it.to == 0)
    }

    /// True if a bound is an interval from the value of ORDER BY.
    pub fn has_interval(self) -> bool {
        let mut bounds = self.start.into_iter().chain(self.end);
        bounds.any(|it| matches!(it, Offset::Milliseconds(_) | Offset::Months(_)))
    }

    /// True if a bound is a number that is added to the value of ORDER BY.
    pub fn has_number(self) -> bool {
        let mut bounds = self.start.into_iter().chain(self.end);
        bounds.any(|it| matches!(it, Offset::Number(_)))
    }
}

impl Offset {
    pub fn negated(self) -> Offset {
        match self {
            Offset::CurrentRow => self,
            Offset::Count(count) => Offset::Count(-count),
            Offset::Number(number) => Offset::Number(number.negated()),
            Offset::Milliseconds(ms) => Offset::Milliseconds(-ms),
            Offset::Months(months) => Offset::Months(-months),
        }
    }
}
