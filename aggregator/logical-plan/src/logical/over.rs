//! Window functions and their frames.

use streamgauge_common::decimal::Decimal;

use super::{Firing, NamedScalar, RankFunction, Scalar, SortKey};
pub use crate::syntax::Exclusion;

/// Adds a column for each call, computed from the rows of a partition.
#[derive(Clone, Debug)]
pub struct Over {
    pub partition_by: Vec<NamedScalar>,
    /// If set, the operator accepts any input and sorts it by these keys. Otherwise the input must
    /// be ordered and append-only.
    pub order_by: Option<Vec<SortKey>>,
    /// Set if the operator sorts a stream and revises its results. In a bounded query, it waits for
    /// the end of its input instead.
    pub firing: Option<Firing>,
    /// On a stream, the `order_by` to use if the operator has to revise results. See `revision.rs`.
    pub order_if_revised: Option<Vec<SortKey>>,
    /// True if the operator revises its results and is ordered by window time.
    pub is_over_windows: bool,
    /// The calls, each with its output column name. On a stream, either all or none are LEAD.
    pub calls: Vec<(String, OverCall)>,
}

#[derive(Clone, Debug)]
pub enum OverCall {
    Aggregate {
        call: Scalar,
        frame: Frame,
    },
    /// LAG, or LEAD if `offset` is negative.
    Lag {
        value: Scalar,
        offset: i64,
        default: Option<Scalar>,
        skips_nulls: bool,
    },
    Number(RankFunction),
    Distribution(Distribution),
    Nth(Scalar, Nth),
    /// Replaces NULL by linear interpolation between its neighbours, using the ORDER BY time.
    Interpolate(Scalar),
}

/// The ranks that depend on the size of the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distribution {
    PercentRank,
    CumeDist,
    /// NTILE with this number of buckets, which is at least one.
    Ntile(usize),
}

/// Selects one row of a frame, for FIRST_VALUE, LAST_VALUE and NTH_VALUE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nth {
    /// The 0-based index in the frame, or `None` for the last row.
    pub index: Option<usize>,
    pub skips_nulls: bool,
    pub frame: Frame,
}

/// The frame of rows over which a window function is computed. An UNBOUNDED bound is `None`.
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
    /// A number of rows or groups.
    Count(i64),
    Number(Decimal),
    Milliseconds(i64),
    Months(i64),
}

/// A frame that is supported on streams, with bounds in rows or milliseconds before the current
/// row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailing {
    /// True for a RANGE frame in milliseconds, in which rows with the same time share their result.
    pub is_range: bool,
    /// The distance back to the start of the frame, or `None` for UNBOUNDED PRECEDING.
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

    /// True for LEAD on a stream: each row waits for its successor, and takes that row's event
    /// time.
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
    /// The default frame: RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW.
    pub const DEFAULT: Frame = Frame {
        unit: FrameUnit::Range,
        start: None,
        end: Some(Offset::CurrentRow),
        exclusion: Exclusion::NoOthers,
    };

    /// Converts this frame to a trailing one. `None` if streams do not support it.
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

    /// True if the frame extends from the start of the partition to the current row.
    pub fn is_cumulative(self) -> bool {
        (self.trailing()).is_some_and(|it| it.from.is_none() && it.to == 0)
    }

    /// True if a bound is a time interval relative to the ORDER BY value.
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
