//! Window functions: the calls that OVER follows, and the clause WINDOW.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::{Cursor, unsupported};
use super::interval::interval;
use super::select::{call_end, path_name};
use super::term::{Term, are_equal, arguments, scalar_of, split, text_of};
use crate::query::expression::is_aggregate;
use crate::query::logical::{
    Firing, Frame, NamedScalar, Operator, Over, OverCall, Rank, RankFunction, Relation, Role,
    SortKey, TimeUse,
};

/// The most rows before the current one that a frame or LAG reaches.
const ROWS_MAX: usize = 1_000_000;

/// The window functions of a SELECT.
pub(super) struct Windowed {
    /// Those of the clause WINDOW.
    named: Vec<(String, Specification)>,
    /// Each with the name of its column.
    calls: Vec<(String, Vec<Term>, Specification)>,
}

/// The most different window functions of one SELECT.
const CALLS_MAX: usize = 64;

/// What stands between the parentheses after OVER.
#[derive(Clone)]
struct Specification {
    partition_by: Vec<Term>,
    order_by: Vec<Term>,
    frame: Frame,
}

impl Windowed {
    pub(super) fn new(clause: &[Term]) -> Result<Windowed, Refusal> {
        let mut windowed = Windowed {
            named: Vec::new(),
            calls: Vec::new(),
        };
        let mut cursor = Cursor::new(clause);
        while let Some(name) = cursor.peek() {
            cursor.at += 1;
            cursor.expect("AS")?;
            let specification = windowed.specification(cursor.parenthesised()?)?;
            windowed
                .named
                .push((name.name().unwrap_or_default().to_owned(), specification));
            cursor.take(",");
        }
        Ok(windowed)
    }

    /// Replaces each window function in an expression by the name of a column.
    pub(super) fn extract(&mut self, terms: &[Term]) -> Result<Vec<Term>, Refusal> {
        let (mut written, mut cursor) = (Vec::new(), Cursor::new(terms));
        while let Some(term) = cursor.peek() {
            let (start, end) = (cursor.at, call_end(terms, cursor.at));
            cursor.at = end.unwrap_or(start);
            if let Some(ignore) = cursor.peek().filter(|_| cursor.is_at("IGNORE NULLS OVER")) {
                let refusal = ignore.refuse("IGNORE NULLS is not supported");
                return Err(refusal.suggest("FIRST_VALUE and LAST_VALUE skip NULL without it"));
            }
            let Some(end) =
                end.filter(|_| cursor.take("OVER") || cursor.take("RESPECT NULLS OVER"))
            else {
                written.push(term.clone());
                cursor.at = start + 1;
                continue;
            };
            let specification = match cursor.is_at("(") {
                true => self.specification(cursor.parenthesised()?)?,
                false => self.specification(std::slice::from_ref(cursor.next("a window")?))?,
            };
            let call = &terms[start..end];
            let is_same = |(_, other, of_other): &(String, Vec<Term>, Specification)| {
                are_equal(other, call)
                    && of_other.has_rows_of(&specification)
                    && of_other.frame == specification.frame
            };
            let at = self.calls.iter().position(is_same).unwrap_or_else(|| {
                self.calls.push((
                    format!("${}", self.calls.len() + 1),
                    call.to_vec(),
                    specification,
                ));
                self.calls.len() - 1
            });
            if at >= CALLS_MAX {
                let reason = format!("a SELECT has at most {CALLS_MAX} window functions");
                return Err(term
                    .refuse(reason)
                    .suggest("divide the query into several jobs"));
            }
            written.push(term.named(&self.calls[at].0));
        }
        Ok(written)
    }

    fn specification(&self, terms: &[Term]) -> Result<Specification, Refusal> {
        const PARTS: [&str; 9] = [
            "ORDER BY",
            "ROWS BETWEEN",
            "RANGE BETWEEN",
            "ROWS UNBOUNDED",
            "RANGE UNBOUNDED",
            "RANGE INTERVAL",
            "ROWS CURRENT",
            "RANGE CURRENT",
            "GROUPS BETWEEN",
        ];
        // `ROWS 5 PRECEDING` has no two keywords in a row.
        let is_short_frame =
            |pair: &[Term]| pair[0].is("ROWS") && matches!(pair[1].token, Token::Number(..));
        let (head, short) = terms.split_at(
            terms
                .windows(2)
                .position(is_short_frame)
                .unwrap_or(terms.len()),
        );
        let mut cursor = Cursor::new(head);
        let mut found = Specification {
            partition_by: Vec::new(),
            order_by: Vec::new(),
            frame: Frame::Range(None),
        };
        if let Some(name) = cursor
            .peek()
            .filter(|_| !cursor.is_at("PARTITION BY") && !cursor.is_at_any(&PARTS))
        {
            let known = self
                .named
                .iter()
                .find(|(known, _)| name.name() == Some(known));
            let refusal = || name.refuse(format!("WINDOW defines no '{}'", name.text()));
            (found, cursor.at) = (known.ok_or_else(refusal)?.1.clone(), 1);
        }
        if cursor.take("PARTITION BY") {
            found.partition_by = cursor.until("PARTITION BY", &PARTS)?.to_vec();
        }
        if cursor.take("ORDER BY") {
            found.order_by = cursor.until("ORDER BY", &PARTS)?.to_vec();
        }
        let rest = [cursor.rest(), short].concat();
        if !rest.is_empty() {
            found.frame = frame(&rest)?;
        }
        Ok(found)
    }

    /// Adds the columns that [`Windowed::extract`] has named.
    pub(super) fn apply(mut self, mut relation: Relation) -> Result<Relation, Refusal> {
        // A rank may drop rows, which the other functions must have seen.
        self.calls
            .sort_by_key(|(_, call, _)| rank_function(call).is_some());
        while let Some((name, call, specification)) = self.calls.first().cloned() {
            let place = call[0].place();
            let partition_by = partitions(&specification.partition_by, &call[0])?;
            let order_by = sort_keys(&specification.order_by)?;
            if order_by.is_empty() {
                let refusal = call[0].refuse("OVER needs ORDER BY");
                return Err(
                    refusal.suggest("add ORDER BY with the time column, or with what is ranked")
                );
            }
            if let Some(function) = rank_function(&call) {
                let firing = Firing::Continuous;
                let rank = Rank {
                    partition_by,
                    order_by,
                    function,
                    limit: None,
                    column: name,
                    firing,
                };
                relation = relation.ranked(rank, &place);
                self.calls.remove(0);
                continue;
            }
            let [
                SortKey {
                    expression: time,
                    is_descending: false,
                    ..
                },
            ] = order_by.as_slice()
            else {
                let refusal = Refusal::at(
                    &order_by[0].expression,
                    "OVER takes only the time column, ascending",
                );
                return Err(refusal
                    .suggest("rows of one time are taken in the order of partitions and offsets"));
            };
            let is_by_arrival = relation.role_of(time) == Some(Role::ProcessingTime);
            let own = self.calls.extract_if(.., |(_, call, other)| {
                rank_function(call).is_none() && other.has_rows_of(&specification)
            });
            let mut calls = Vec::new();
            for (name, call, Specification { mut frame, .. }) in own {
                match frame {
                    Frame::Range(None) if is_by_arrival => frame = Frame::Rows(None),
                    Frame::Range(Some(_)) => _ = relation.go_by(time, TimeUse::Order)?,
                    _ => {}
                }
                calls.push((name, over_call(&call, frame)?));
            }
            let over = Operator::Over(Over {
                partition_by,
                calls,
            });
            relation = relation.in_order_of(time, "OVER")?.then(over, &place);
        }
        Ok(relation)
    }
}

impl Specification {
    fn has_rows_of(&self, other: &Specification) -> bool {
        are_equal(&self.partition_by, &other.partition_by)
            && are_equal(&self.order_by, &other.order_by)
    }
}

fn frame(terms: &[Term]) -> Result<Frame, Refusal> {
    let mut cursor = Cursor::new(terms);
    let unit = cursor.next("ROWS or RANGE")?;
    if !unit.is_any(&["ROWS", "RANGE"]) {
        return Err(unsupported(unit));
    }
    let has_end = cursor.take("BETWEEN");
    let start = match cursor.take("CURRENT ROW") {
        true => None,
        false => Some(cursor.until("the frame", &["PRECEDING", "FOLLOWING"])?),
    };
    let is_past = start.is_none() || cursor.take("PRECEDING");
    if !is_past || has_end && !cursor.take("AND CURRENT ROW") || cursor.peek().is_some() {
        let refusal = cursor
            .peek()
            .unwrap_or(unit)
            .refuse("a frame must end at the current row");
        return Err(refusal.suggest("write ROWS BETWEEN 9 PRECEDING AND CURRENT ROW or the like"));
    }
    Ok(match (unit.is("ROWS"), start) {
        (true, Some([word])) if word.is("UNBOUNDED") => Frame::Rows(None),
        (false, Some([word])) if word.is("UNBOUNDED") => Frame::Range(None),
        (true, start) => Frame::Rows(Some(start.map_or(Ok(0), |terms| rows(terms, unit))?)),
        (false, start) => Frame::Range(Some(
            start.map_or(Ok(0), |terms| interval(terms, unit))?.max(0),
        )),
    })
}

fn rows(terms: &[Term], before: &Term) -> Result<usize, Refusal> {
    let count = text_of(terms)
        .text
        .parse()
        .ok()
        .filter(|count| *count <= ROWS_MAX);
    let place = terms.first().unwrap_or(before);
    count.ok_or_else(|| place.refuse(format!("expected a number of rows from 0 to {ROWS_MAX}")))
}

fn rank_function(call: &[Term]) -> Option<RankFunction> {
    let all = [
        RankFunction::RowNumber,
        RankFunction::Rank,
        RankFunction::DenseRank,
    ];
    let has_no_arguments = arguments(call).is_some_and(<[Term]>::is_empty);
    all.into_iter()
        .find(|function| call[0].is(function.name()) && has_no_arguments)
}

fn over_call(call: &[Term], frame: Frame) -> Result<OverCall, Refusal> {
    let name = &call[0];
    if name.name().is_some_and(is_aggregate) {
        return Ok(OverCall::Aggregate {
            call: scalar_of(call),
            frame,
        });
    }
    if !name.is("LAG") {
        let refusal = name.refuse(format!(
            "{}(…) OVER is not supported",
            name.text().to_ascii_uppercase()
        ));
        return Err(
            refusal.suggest("known are the aggregates, LAG, ROW_NUMBER(), RANK() and DENSE_RANK()")
        );
    }
    match split(arguments(call).unwrap_or_default()).as_slice() {
        [value, rest @ ..] if !value.is_empty() && rest.len() <= 2 => Ok(OverCall::Lag {
            value: scalar_of(value),
            offset: rest.first().map_or(Ok(1), |terms| rows(terms, name))?,
            default: rest.get(1).map(|terms| scalar_of(terms)),
        }),
        _ => Err(name.refuse("LAG is written LAG(x), LAG(x, rows) or LAG(x, rows, default)")),
    }
}

/// The columns of PARTITION BY, with the names that they have in the keys of results.
fn partitions(terms: &[Term], call: &Term) -> Result<Vec<NamedScalar>, Refusal> {
    let mut columns: Vec<NamedScalar> = Vec::new();
    for terms in split(terms).into_iter().filter(|_| !terms.is_empty()) {
        if terms.is_empty() {
            return Err(call.refuse("PARTITION BY has an empty column"));
        }
        let expression = scalar_of(terms);
        let name = path_name(terms).filter(|name| columns.iter().all(|other| other.name != *name));
        columns.push(NamedScalar {
            name: name.unwrap_or_else(|| expression.text.clone()),
            expression,
        });
    }
    Ok(columns)
}

/// Reads the terms after ORDER BY.
pub(super) fn sort_keys(terms: &[Term]) -> Result<Vec<SortKey>, Refusal> {
    Ok(ordered_terms(terms)?
        .into_iter()
        .map(|(_, key)| key)
        .collect())
}

/// The keys of ORDER BY, each with the terms of its expression, which are not empty.
pub(super) fn ordered_terms<'t>(terms: &'t [Term]) -> Result<Vec<(&'t [Term], SortKey)>, Refusal> {
    let key = |key: &'t [Term]| {
        let (key, nulls_first) = match key {
            [key @ .., nulls, end] if nulls.is("NULLS") => (key, Some(end.is("FIRST"))),
            key => (key, None),
        };
        let (key, is_descending) = match key {
            [key @ .., order] if order.is_any(&["ASC", "DESC"]) => (key, order.is("DESC")),
            key => (key, false),
        };
        if key.is_empty() {
            return Err(terms[0].refuse("ORDER BY has an empty column"));
        }
        let mut sort = SortKey::new(scalar_of(key), is_descending);
        sort.nulls_first = nulls_first.unwrap_or(sort.nulls_first);
        Ok((key, sort))
    };
    split(terms)
        .into_iter()
        .filter(|_| !terms.is_empty())
        .map(key)
        .collect()
}
