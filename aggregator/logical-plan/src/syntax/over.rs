//! Parses OVER, the definitions of windows, and sort keys.

use std::rc::Rc;

use sqlparser::tokenizer::Token as TokenKind;

use super::build::Word;
use super::cursor::{Cursor, unsupported};
use super::expr::{Expr, Kind, Piece, pieces};
use super::expression::taken;
use super::token::{Token, split, split_at};
use super::{Parser, Refusal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    NoOthers,
    CurrentRow,
    Group,
    Ties,
}

#[derive(Debug)]
pub struct FrameClause {
    /// The word ROWS, RANGE or GROUPS.
    pub word: Word,
    pub start: FrameBound,
    pub end: FrameBound,
    pub exclusion: Option<Exclusion>,
}

#[derive(Debug)]
pub enum FrameBound {
    CurrentRow,
    Unbounded,
    /// An offset from the current row, and the keyword PRECEDING or FOLLOWING.
    Distance(Expr, Word),
}

impl Expr {
    /// Whether a sort key is descending, and whether NULL comes first. As in Flink, NULL is less
    /// than every value by default.
    pub fn direction(&self) -> (bool, bool) {
        match *self.kind() {
            Kind::SortKey {
                is_descending,
                nulls_first,
            } => (is_descending, nulls_first.unwrap_or(!is_descending)),
            _ => (false, true),
        }
    }

    /// The call and the window of a [`Kind::Over`].
    pub fn call_and_window(&self) -> Option<(Expr, &Expr)> {
        let (Kind::Over { .. }, [call @ .., _, Piece::Operand(window)]) =
            (self.kind(), &self.0.parts[..])
        else {
            return None;
        };
        Some((Expr::new(Kind::Call, call.to_vec()), window))
    }
}

impl Parser {
    /// Parses the OVER clause, and any IGNORE or RESPECT NULLS, after a window function's
    /// arguments.
    pub fn over(
        &mut self,
        mut call: Vec<Piece>,
        cursor: &mut Cursor<'_>,
        name: &Token,
    ) -> Result<Expr, Refusal> {
        let is = |part: &Piece, words: &[&str]| part.token().is_some_and(|it| it.is_any(words));
        let mut ignores_nulls = None;
        // DuckDB and BigQuery put IGNORE NULLS and RESPECT NULLS inside the parentheses.
        if let Some(at) = call
            .windows(2)
            .position(|it| is(&it[0], &["IGNORE", "RESPECT"]) && is(&it[1], &["NULLS"]))
        {
            ignores_nulls = Some(is(&call[at], &["IGNORE"]));
            call.drain(at..at + 2);
        }
        if cursor.take("IGNORE NULLS") {
            ignores_nulls = Some(true);
        } else if cursor.take("RESPECT NULLS") && !self.state_format.is_legacy() {
            // The legacy planner ignores RESPECT NULLS.
            ignores_nulls = Some(false);
        }
        call.extend(taken(cursor, 1));
        call.push(Piece::Operand(match cursor.is_at("(") {
            true => self.window(cursor, name)?,
            false => {
                let base = cursor.next("a window")?;
                Expr::new(
                    Kind::Window {
                        base: Some(Word::of(base)),
                        frame: None,
                    },
                    vec![Piece::Token(base.clone())],
                )
            }
        }));
        Ok(Expr::new(Kind::Over { ignores_nulls }, call))
    }

    /// Parses a parenthesised window definition. Errors are reported at `name`.
    pub fn window(&mut self, outer: &mut Cursor<'_>, name: &Token) -> Result<Expr, Refusal> {
        let mut parts = taken(&mut outer.clone(), 1);
        let (head, frame) = split_off(outer.parenthesised()?);
        let mut cursor = Cursor::new(head);
        let base = cursor
            .peek()
            .filter(|_| !cursor.is_at_any(&["PARTITION BY", "ORDER BY"]));
        parts.extend(taken(&mut cursor, usize::from(base.is_some())));
        for (clause, end) in [("PARTITION BY", "ORDER BY"), ("ORDER BY", "PARTITION BY")] {
            if !cursor.is_at(clause) {
                continue;
            }
            parts.extend(taken(&mut cursor, 2));
            let tokens = cursor.expressions(clause, &[end])?;
            let keys = match clause {
                "ORDER BY" => self.sort_keys(tokens, &tokens[0])?,
                _ => self.expressions(tokens, clause, name)?,
            };
            for (at, key) in keys.into_iter().enumerate() {
                parts
                    .extend((at > 0).then(|| Piece::Token(name.sign(TokenKind::Comma).attached())));
                parts.push(Piece::Operand(key));
            }
        }
        if let Some(token) = cursor.peek() {
            return Err(unsupported(token));
        }
        parts.extend(pieces(&outer.tokens[outer.at - 1 - frame.len()..outer.at]));
        let frame = frame
            .first()
            .map(|_| frame_clause(frame).map(Rc::new))
            .transpose()?;
        Ok(Expr::new(
            Kind::Window {
                base: base.map(Word::of),
                frame,
            },
            parts,
        ))
    }

    pub fn sort_keys(&mut self, tokens: &[Token], place: &Token) -> Result<Vec<Expr>, Refusal> {
        let is_whole =
            |value: &[Token]| value.last().is_some_and(|it| it.kind != TokenKind::Period);
        let key = |key: &[Token]| {
            let (value, nulls_first) = match key {
                [value @ .., nulls, end] if nulls.is("NULLS") && is_whole(value) => {
                    (value, Some(end.is("FIRST")))
                }
                value => (value, None),
            };
            let (value, is_descending) = match value {
                [value @ .., order]
                    if order.is_any(&["ASC", "DESC"]) && (value.is_empty() || is_whole(value)) =>
                {
                    (value, order.is("DESC"))
                }
                value => (value, false),
            };
            let first = value
                .first()
                .ok_or_else(|| place.refuse("ORDER BY has an empty column"))?;
            let parts = [
                vec![Piece::Operand(self.expression(value, first)?)],
                pieces(&key[value.len()..]),
            ];
            Ok(Expr::new(
                Kind::SortKey {
                    is_descending,
                    nulls_first,
                },
                parts.concat(),
            ))
        };
        split(tokens).into_iter().map(key).collect()
    }
}

/// Splits a window definition before its frame clause. ROWS, RANGE and GROUPS are not reserved
/// words, so they begin a frame only if a bound follows.
fn split_off(tokens: &[Token]) -> (&[Token], &[Token]) {
    const BOUNDS: [&str; 4] = ["BETWEEN", "UNBOUNDED", "CURRENT", "INTERVAL"];
    let mut start = 0;
    for part in split_at(tokens, |token| token.is_any(&["ROWS", "RANGE", "GROUPS"])) {
        let is_bound =
            |token: &Token| token.is_any(&BOUNDS) || matches!(token.kind, TokenKind::Number(..));
        if start > 0 && part.first().is_some_and(is_bound) {
            return tokens.split_at(start - 1);
        }
        start += part.len() + 1;
    }
    (tokens, &[])
}

fn frame_clause(tokens: &[Token]) -> Result<FrameClause, Refusal> {
    let mut cursor = Cursor::new(tokens);
    let word = Word::of(cursor.next("ROWS or RANGE")?);
    let has_end = cursor.take("BETWEEN");
    let (start, mut end) = (
        frame_bound(&mut cursor, "PRECEDING")?,
        FrameBound::CurrentRow,
    );
    if has_end {
        cursor.expect("AND")?;
        end = frame_bound(&mut cursor, "FOLLOWING")?;
    }
    let exclusions = [
        ("EXCLUDE CURRENT ROW", Exclusion::CurrentRow),
        ("EXCLUDE GROUP", Exclusion::Group),
        ("EXCLUDE TIES", Exclusion::Ties),
        ("EXCLUDE NO OTHERS", Exclusion::NoOthers),
    ];
    let exclusion = exclusions
        .into_iter()
        .find(|(words, _)| cursor.take(words))
        .map(|it| it.1);
    let frame = FrameClause {
        word,
        start,
        end,
        exclusion,
    };
    cursor
        .peek()
        .map_or(Ok(frame), |token| Err(unsupported(token)))
}

/// Parses one bound of a frame. `open_side` is the only direction allowed after UNBOUNDED.
fn frame_bound(cursor: &mut Cursor<'_>, open_side: &str) -> Result<FrameBound, Refusal> {
    if cursor.take("CURRENT ROW") {
        return Ok(FrameBound::CurrentRow);
    }
    let distance = Expr::leaf(
        Kind::Literal,
        cursor.until("the frame", &["PRECEDING", "FOLLOWING"])?,
    );
    let side = cursor.next("PRECEDING or FOLLOWING")?;
    match distance.is("UNBOUNDED") {
        true if side.is(open_side) => Ok(FrameBound::Unbounded),
        true => Err(side.refuse(format!("this bound can only be UNBOUNDED {open_side}"))),
        false => Ok(FrameBound::Distance(distance, Word::of(side))),
    }
}
