//! Lowers the frame of a window: ROWS, RANGE or GROUPS, its bounds, and EXCLUDE.

use streamgauge_common::decimal::Decimal;
use streamgauge_logical_plan::logical::{Exclusion, Frame, FrameUnit, Offset};
use streamgauge_logical_plan::syntax::{Expr, FrameBound, FrameClause, Refusal, Word};

use super::Lowering;

/// The maximum row offset of a frame bound, LAG or LEAD on a stream.
const STREAM_ROWS_MAX: i64 = 1_000_000;

impl Lowering<'_> {
    /// Lowers a frame clause. On a stream, the frame must be [trailing](Frame::trailing).
    pub fn frame(&self, clause: &FrameClause) -> Result<Frame, Refusal> {
        let FrameClause {
            word, exclusion, ..
        } = clause;
        let unit = match () {
            () if word.is("ROWS") => FrameUnit::Rows,
            () if word.is("RANGE") => FrameUnit::Range,
            () => FrameUnit::Groups,
        };
        let (start, end) = (
            self.bound(&clause.start, unit)?,
            self.bound(&clause.end, unit)?,
        );
        let frame = Frame {
            unit,
            start,
            end,
            exclusion: exclusion.unwrap_or(Exclusion::NoOthers),
        };
        if frame.has_interval() && frame.has_number() {
            return Err(word.refuse("the bounds of RANGE are either numbers or intervals"));
        }
        if frame.trailing().is_none() {
            let (construct, remedy) = why_not_trailing(frame);
            self.require_bounded(&word.place(), construct, remedy)?;
        }
        let has_following =
            matches!(&clause.start, FrameBound::Distance(_, side) if side.is("FOLLOWING"));
        if end != Some(Offset::CurrentRow) || exclusion.is_some() || has_following {
            self.refuse_if_legacy(&word.place(), "a frame with this end")?;
        }
        Ok(frame)
    }

    fn bound(&self, bound: &FrameBound, unit: FrameUnit) -> Result<Option<Offset>, Refusal> {
        let (offset, side) = match bound {
            FrameBound::CurrentRow => return Ok(Some(Offset::CurrentRow)),
            FrameBound::Unbounded => return Ok(None),
            FrameBound::Distance(it, side) if unit == FrameUnit::Range => {
                (self.distance(it, side)?, side)
            }
            FrameBound::Distance(it, side) => (Offset::Count(self.row_count(it)?), side),
        };
        Ok(Some(if side.is("PRECEDING") {
            offset.negated()
        } else {
            offset
        }))
    }

    /// Parses the offset of a RANGE bound, which is a non-negative number or interval.
    fn distance(&self, distance: &Expr, side: &Word) -> Result<Offset, Refusal> {
        let offset = match (
            Decimal::parse_lenient(&distance.text().text),
            distance.interval_months(),
        ) {
            (Ok(number), _) => (number.mantissa() >= 0).then_some(Offset::Number(number)),
            (_, Some(months)) => (months >= 0).then_some(Offset::Months(months)),
            _ => match distance.interval_ms()? {
                // Stored jobs of the legacy planner may have a negative interval; treat it as 0.
                ..0 => self.is_legacy().then_some(Offset::Milliseconds(0)),
                ms => Some(Offset::Milliseconds(ms)),
            },
        };
        offset.ok_or_else(|| side.refuse("the distance of a bound cannot be negative"))
    }

    pub fn row_count(&self, rows: &Expr) -> Result<i64, Refusal> {
        match self.without_parentheses(rows).text().text.parse().ok() {
            Some(count @ 0..=STREAM_ROWS_MAX) => Ok(count),
            Some(count @ 0..) if self.is_bounded => Ok(count),
            _ if self.is_bounded => Err(rows.refuse("expected a whole number of at least 0")),
            _ => Err(rows.refuse(format!(
                "expected a number of rows from 0 to {STREAM_ROWS_MAX}"
            ))),
        }
    }
}

/// The reason why a job cannot have this frame, and the remedy.
fn why_not_trailing(frame: Frame) -> (&'static str, &'static str) {
    let has = |test: fn(Offset) -> bool| frame.start.into_iter().chain(frame.end).any(test);
    let is_later =
        |offset: Offset| matches!(offset, Offset::Count(1..) | Offset::Milliseconds(1..));
    match () {
        () if frame.unit == FrameUnit::Groups => {
            ("GROUPS", "write ROWS, or RANGE with an interval")
        }
        () if frame.exclusion != Exclusion::NoOthers => (
            "EXCLUDE",
            "end the frame before the row, as in ROWS BETWEEN 9 PRECEDING AND 1 PRECEDING",
        ),
        () if frame.has_number() => (
            "RANGE with a number",
            "write an interval, as in RANGE INTERVAL '1' MINUTE PRECEDING",
        ),
        () if has(|it| matches!(it, Offset::Months(_))) => {
            ("RANGE in months", "write the interval in days")
        }
        () if frame.end.is_none() || has(is_later) => (
            "a frame that ends after the row",
            "end it at CURRENT ROW or before, or use LEAD for a later value",
        ),
        () => ("a frame that ends before its start", "swap its bounds"),
    }
}
