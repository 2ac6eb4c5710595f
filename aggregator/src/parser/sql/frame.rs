//! Reads the frame of a window: ROWS, RANGE or GROUPS, its bounds, and EXCLUDE.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{Cursor, unsupported};
use super::interval::interval;
use super::query::Lowering;
use super::term::{Term, split_at, text_of};
use crate::query::logical::{Exclusion, Frame, FrameUnit, Offset};
use crate::types::decimal::Decimal;
use crate::types::timestamp::interval::months;

/// The most rows that a frame, LAG or LEAD reaches on a stream.
const STREAM_ROWS_MAX: i64 = 1_000_000;

/// Splits the definition of a window before its frame. The units are no reserved words.
pub(super) fn split_off(terms: &[Term]) -> (&[Term], &[Term]) {
    const BOUNDS: [&str; 4] = ["BETWEEN", "UNBOUNDED", "CURRENT", "INTERVAL"];
    let mut start = 0;
    for part in split_at(terms, |term| term.is_any(&["ROWS", "RANGE", "GROUPS"])) {
        let is_bound =
            |term: &Term| term.is_any(&BOUNDS) || matches!(term.token, Token::Number(..));
        if start > 0 && part.first().is_some_and(is_bound) {
            return terms.split_at(start - 1);
        }
        start += part.len() + 1;
    }
    (terms, &[])
}

impl Lowering {
    /// On a stream, refuses the frames that are not [trailing](Frame::trailing).
    pub(super) fn frame(&self, terms: &[Term]) -> Result<Frame, Refusal> {
        let mut cursor = Cursor::new(terms);
        let word = cursor.next("ROWS or RANGE")?;
        let unit = match () {
            () if word.is("ROWS") => FrameUnit::Rows,
            () if word.is("RANGE") => FrameUnit::Range,
            () => FrameUnit::Groups,
        };
        let has_end = cursor.take("BETWEEN");
        let start = self.bound(&mut cursor, unit, "PRECEDING")?;
        let mut end = Some(Offset::CurrentRow);
        if has_end {
            cursor.expect("AND")?;
            end = self.bound(&mut cursor, unit, "FOLLOWING")?;
        }
        let exclusions = [
            ("EXCLUDE CURRENT ROW", Exclusion::CurrentRow),
            ("EXCLUDE GROUP", Exclusion::Group),
            ("EXCLUDE TIES", Exclusion::Ties),
            ("EXCLUDE NO OTHERS", Exclusion::NoOthers),
        ];
        let exclusion = exclusions.into_iter().find(|(words, _)| cursor.take(words));
        if let Some(term) = cursor.peek() {
            return Err(unsupported(term));
        }
        let frame = Frame {
            unit,
            start,
            end,
            exclusion: exclusion.map_or(Exclusion::NoOthers, |(_, it)| it),
        };
        if frame.has_interval() && frame.has_number() {
            return Err(word.refuse("the bounds of RANGE are either numbers or intervals"));
        }
        if frame.trailing().is_none() {
            let (construct, remedy) = why_not_trailing(frame);
            self.require_bounded(&word.place(), construct, remedy)?;
        }
        let has_following = terms.iter().any(|term| term.is("FOLLOWING"));
        if end != Some(Offset::CurrentRow) || exclusion.is_some() || has_following {
            self.require_level_32(&word.place(), "a frame with this end")?;
        }
        Ok(frame)
    }

    /// `open_side` is the only word that UNBOUNDED can have in this bound.
    fn bound(
        &self,
        cursor: &mut Cursor<'_>,
        unit: FrameUnit,
        open_side: &str,
    ) -> Result<Option<Offset>, Refusal> {
        if cursor.take("CURRENT ROW") {
            return Ok(Some(Offset::CurrentRow));
        }
        let distance = cursor.until("the frame", &["PRECEDING", "FOLLOWING"])?;
        let side = cursor.next("PRECEDING or FOLLOWING")?;
        let offset = match distance {
            [word] if word.is("UNBOUNDED") && side.is(open_side) => return Ok(None),
            [word] if word.is("UNBOUNDED") => {
                return Err(side.refuse(format!("this bound can only be UNBOUNDED {open_side}")));
            }
            _ if unit != FrameUnit::Range => Offset::Count(self.row_count(distance, side)?),
            _ => self.distance(distance, side)?,
        };
        Ok(Some(match side.is("PRECEDING") {
            true => offset.negated(),
            false => offset,
        }))
    }

    /// The number or the interval in a bound of RANGE.
    fn distance(&self, terms: &[Term], side: &Term) -> Result<Offset, Refusal> {
        let in_months = match terms {
            [_, value, unit] => value.string().zip(Some((unit, unit))),
            [_, value, from, _, to] => value.string().zip(Some((from, to))),
            _ => None,
        };
        let in_months = in_months.and_then(|(it, (from, to))| months(it, from.text(), to.text()));
        let offset = match (Decimal::parse_lenient(&text_of(terms).text), in_months) {
            (Ok(number), _) => (number.mantissa() >= 0).then_some(Offset::Number(number)),
            (_, Some(months)) => (months >= 0).then_some(Offset::Months(months)),
            _ => match interval(terms, side)? {
                // Stored jobs of the legacy planner may have such a bound.
                ..0 => self.has_legacy_planner.then_some(Offset::Milliseconds(0)),
                ms => Some(Offset::Milliseconds(ms)),
            },
        };
        offset.ok_or_else(|| side.refuse("the distance of a bound cannot be negative"))
    }

    /// `place` is that of the error if there are no terms.
    pub(super) fn row_count(&self, terms: &[Term], place: &Term) -> Result<i64, Refusal> {
        let count = text_of(terms).text.parse().ok();
        let place = terms.first().unwrap_or(place);
        match count {
            Some(count @ 0..=STREAM_ROWS_MAX) => Ok(count),
            Some(count @ 0..) if self.is_bounded => Ok(count),
            _ if self.is_bounded => Err(place.refuse("expected a whole number from 0 on")),
            _ => Err(place.refuse(format!(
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
