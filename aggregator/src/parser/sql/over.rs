//! Window functions: the calls that OVER follows, and the clause WINDOW.

use super::Refusal;
use super::block::with_aliases;
use super::clauses::{Cursor, has_over, unsupported};
use super::frame;
use super::query::Lowering;
use super::select::{Item, call_end, path_name};
use super::term::{Term, are_equal, arguments, scalar_of, split};
use crate::query::expression::{WINDOW_FUNCTIONS, is_aggregate};
use crate::query::logical::{
    Distribution, Firing, Frame, FrameUnit, NamedScalar, Nth, Operator, Over, OverCall, Rank,
    RankFunction, Relation, Role, SortKey, TimeUse,
};
use crate::types::diagnostic::did_you_mean;
use crate::types::timestamp::interval::has_fixed_length;

/// The most different window functions of one SELECT.
const CALLS_MAX: usize = 64;
/// The name under which `gaps.rs` calls [`OverCall::Interpolate`].
pub(super) const INTERPOLATE: &str = "$interpolate";

/// The window functions of a SELECT.
pub(super) struct Windowed {
    lowering: Lowering,
    /// Those of the clause WINDOW.
    named: Vec<(String, Specification)>,
    calls: Vec<Call>,
}

struct Call {
    column: String,
    /// Without IGNORE NULLS or RESPECT NULLS, which become `ignores_nulls`.
    terms: Vec<Term>,
    ignores_nulls: Option<bool>,
    window: Specification,
}

/// What stands between the parentheses after OVER.
#[derive(Clone)]
struct Specification {
    partition_by: Vec<Term>,
    order_by: Vec<Term>,
    frame: Frame,
}

/// True if the call that ends before this position is that of a window function.
pub(super) fn is_over(terms: &[Term], end: usize) -> bool {
    let rest = Cursor::new(terms.get(end..).unwrap_or_default());
    rest.is_at_any(&["OVER", "IGNORE NULLS OVER", "RESPECT NULLS OVER"])
}

impl Windowed {
    pub(super) fn new(clause: &[Term], lowering: &Lowering) -> Result<Windowed, Refusal> {
        let mut windowed = Windowed {
            lowering: lowering.clone(),
            named: Vec::new(),
            calls: Vec::new(),
        };
        let mut cursor = Cursor::new(clause);
        while let Some(name) = cursor.peek() {
            cursor.at += 1;
            cursor.expect("AS")?;
            let specification = windowed.specification(cursor.parenthesised()?)?;
            let name = name.name().unwrap_or_default().to_owned();
            windowed.named.push((name, specification));
            cursor.take(",");
        }
        Ok(windowed)
    }

    /// Replaces each window function in an expression by the name of a column.
    pub(super) fn extract(&mut self, terms: &[Term]) -> Result<Vec<Term>, Refusal> {
        let (mut written, mut cursor) = (Vec::new(), Cursor::new(terms));
        while let Some(term) = cursor.peek() {
            let start = cursor.at;
            let Some(end) = call_end(terms, start).filter(|end| is_over(terms, *end)) else {
                written.push(term.clone());
                cursor.at += 1;
                continue;
            };
            cursor.at = end;
            let call = self.call(&terms[start..end], &mut cursor)?;
            let known = self.calls.iter().position(|it| it.is_same(&call));
            let at = known.unwrap_or_else(|| {
                self.calls.push(call);
                self.calls.len() - 1
            });
            if at >= CALLS_MAX {
                let reason = format!("a SELECT has at most {CALLS_MAX} window functions");
                return Err(term
                    .refuse(reason)
                    .suggest("divide the query into several jobs"));
            }
            written.push(term.named(&self.calls[at].column));
        }
        Ok(written)
    }

    /// Reads what follows the arguments of a window function.
    fn call(&self, terms: &[Term], cursor: &mut Cursor<'_>) -> Result<Call, Refusal> {
        let (mut terms, mut ignores_nulls) = (terms.to_vec(), None);
        // DuckDB and BigQuery have the words inside the parentheses.
        let is_treatment = |it: &[Term]| it[0].is_any(&["IGNORE", "RESPECT"]) && it[1].is("NULLS");
        if let Some(at) = terms.windows(2).position(is_treatment) {
            let place = terms[at].place();
            (self.lowering).require_level_32(&place, "IGNORE NULLS or RESPECT NULLS here")?;
            ignores_nulls = Some(terms[at].is("IGNORE"));
            terms.drain(at..at + 2);
        }
        if cursor.take("IGNORE NULLS") {
            (self.lowering).require_level_32(&terms[0].place(), "IGNORE NULLS")?;
            ignores_nulls = Some(true);
        } else if cursor.take("RESPECT NULLS") && !self.lowering.has_legacy_planner {
            // The legacy planner has always passed over these words.
            ignores_nulls = Some(false);
        }
        cursor.expect("OVER")?;
        let window = match cursor.is_at("(") {
            true => self.specification(cursor.parenthesised()?)?,
            false => self.specification(std::slice::from_ref(cursor.next("a window")?))?,
        };
        Ok(Call {
            column: format!("${}", self.calls.len() + 1),
            terms,
            ignores_nulls,
            window,
        })
    }

    fn specification(&self, terms: &[Term]) -> Result<Specification, Refusal> {
        let (head, frame) = frame::split_off(terms);
        let mut cursor = Cursor::new(head);
        let mut found = Specification {
            partition_by: Vec::new(),
            order_by: Vec::new(),
            frame: Frame::DEFAULT,
        };
        if let Some(name) = cursor.peek()
            && !cursor.is_at_any(&["PARTITION BY", "ORDER BY"])
        {
            let known = self.named.iter().find(|it| name.name() == Some(&it.0));
            let refusal = || name.refuse(format!("WINDOW defines no '{}'", name.text()));
            (found, cursor.at) = (known.ok_or_else(refusal)?.1.clone(), 1);
        }
        if cursor.take("PARTITION BY") {
            found.partition_by = cursor.until("PARTITION BY", &["ORDER BY"])?.to_vec();
        }
        if cursor.take("ORDER BY") {
            found.order_by = cursor.until("ORDER BY", &["PARTITION BY"])?.to_vec();
        }
        if let Some(term) = cursor.peek() {
            return Err(unsupported(term));
        }
        if !frame.is_empty() {
            found.frame = self.lowering.frame(frame)?;
        }
        Ok(found)
    }

    /// In a query that ends, lets the calls read the columns of SELECT by their aliases. A name
    /// must be known to be no column of the input, as it is after GROUP BY.
    pub(super) fn resolve_aliases<'t>(
        &mut self,
        items: impl Iterator<Item = Item<'t>>,
        input: &Relation,
    ) -> Result<(), Refusal> {
        let scope = input.scope();
        if !self.lowering.is_bounded || scope.iter().any(|it| !it.schema.is_closed) {
            return Ok(());
        }
        let is_free = |item: &Item<'_>| {
            let mut columns = scope.iter().flat_map(|it| &it.schema.columns);
            let is_keyword = |it: &Term| {
                it.is_any(&["FIRST", "LAST", "MONTH", "YEAR"]) || has_fixed_length(it.text())
            };
            !has_over(item.terms)
                && !item.alias.is_some_and(is_keyword)
                && columns.all(|name| *name != item.any_name())
        };
        let items = Vec::from_iter(items.filter(is_free));
        for call in &mut self.calls {
            let window = &mut call.window;
            for terms in [&mut window.partition_by, &mut window.order_by] {
                *terms = with_aliases(terms, &items)?;
            }
            let (name, rest) = call.terms.split_at(1);
            call.terms = [name, &with_aliases(rest, &items)?].concat();
        }
        Ok(())
    }

    /// Adds the columns that [`Windowed::extract`] has named.
    pub(super) fn apply(self, mut relation: Relation) -> Result<Relation, Refusal> {
        let (lowering, mut calls) = (self.lowering, Vec::new());
        for call in self.calls {
            calls.push((call.lowered(&lowering)?, call));
        }
        // A rank may drop rows, which the other functions must have seen. On a stream, LEAD changes
        // the times of the rows, by which the others go.
        let step = |call: &OverCall| match call {
            OverCall::Lag { offset: ..0, .. } if !lowering.is_bounded => 2,
            OverCall::Number(_) => 1,
            _ => 0,
        };
        // An interval converts the key of ORDER BY to a time.
        let converts =
            |call: &OverCall| lowering.is_bounded && call.frame().is_some_and(Frame::has_interval);
        calls.sort_by_key(|(call, _)| step(call));
        while !calls.is_empty() {
            let (first, written) = calls.remove(0);
            let is_top = !lowering.is_bounded && matches!(first, OverCall::Number(_));
            let alike = calls.extract_if(.., |(call, other)| {
                let is_alike = (step(call), converts(call)) == (step(&first), converts(&first));
                !is_top && is_alike && other.window.has_rows_of(&written.window)
            });
            let mut own = Vec::from_iter(alike.map(|(call, other)| (other.column, call)));
            own.insert(0, (written.column.clone(), first));
            let name = &written.terms[0];
            let partition_by = partitions(&written.window.partition_by, name)?;
            let over = Over::new(
                partition_by,
                Some(sort_keys(&written.window.order_by)?),
                own,
            );
            relation = match lowering.is_bounded {
                true => relation.then(Operator::Over(over), &name.place()),
                false => on_stream(relation, over, name, &lowering)?,
            };
        }
        Ok(relation)
    }
}

/// Plans window functions in a job, where they have one ascending key or are ranks with a limit.
fn on_stream(
    mut relation: Relation,
    mut over: Over,
    name: &Term,
    lowering: &Lowering,
) -> Result<Relation, Refusal> {
    let (order_by, place) = (over.order_by.take().unwrap_or_default(), name.place());
    let Some(key) = order_by.first() else {
        let refusal = name.refuse("OVER needs ORDER BY in a job or with --follow");
        return Err(refusal.suggest(
            "add ORDER BY with the time column, or with what is ranked; for the total of a \
             partition, join a GROUP BY",
        ));
    };
    let has_one_key = !key.is_descending && order_by.len() == 1;
    // Any field of a topic may hold times, so a sign says that it is meant as a number.
    if has_one_key && key.expression.text.starts_with(['+', '-']) && !lowering.has_legacy_planner {
        return Ok(relation.with_over_by_number(over, key.clone(), &place)?);
    }
    if let [(column, OverCall::Number(function))] = over.calls.as_slice() {
        let rank = Rank {
            partition_by: over.partition_by,
            order_by,
            function: *function,
            limit: None,
            column: column.clone(),
            firing: Firing::Continuous,
        };
        return Ok(relation.ranked(rank, &place));
    }
    let time = &key.expression;
    if !has_one_key {
        let reason = "OVER takes only one key, ascending, in a job or with --follow";
        return Err(Refusal::at(time, reason).suggest(
            "rows with equal keys are in the order of partitions and offsets; negate a number \
             to reverse its order",
        ));
    }
    let is_by_arrival = relation.role_of(time) == Some(Role::ProcessingTime);
    for (_, call) in &mut over.calls {
        let OverCall::Aggregate { frame, .. } = call else {
            continue;
        };
        match frame.unit {
            FrameUnit::Range if !frame.is_cumulative() => {
                _ = relation.go_by(time, TimeUse::Order)?
            }
            FrameUnit::Range if is_by_arrival => frame.unit = FrameUnit::Rows,
            _ => {}
        }
    }
    let firing = relation.firing_per(&over.partition_by);
    Ok(relation.with_over(over, key.clone(), firing, &place)?)
}

impl Specification {
    fn has_rows_of(&self, other: &Specification) -> bool {
        are_equal(&self.partition_by, &other.partition_by)
            && are_equal(&self.order_by, &other.order_by)
    }
}

impl Call {
    fn is_same(&self, other: &Call) -> bool {
        are_equal(&self.terms, &other.terms)
            && self.ignores_nulls == other.ignores_nulls
            && self.window.has_rows_of(&other.window)
            && self.window.frame == other.window.frame
    }

    fn lowered(&self, lowering: &Lowering) -> Result<OverCall, Refusal> {
        let call = self.function(lowering)?;
        let (name, order_by) = (&self.terms[0], &self.window.order_by);
        let has_distance = |frame: Frame| frame.has_interval() || frame.has_number();
        if call.frame().is_some_and(has_distance) && ordered_terms(order_by)?.len() != 1 {
            let refusal = name.refuse("RANGE with a distance needs exactly one key in ORDER BY");
            return Err(refusal.suggest("order by the column that is measured, or write ROWS"));
        }
        let (construct, remedy) = match &call {
            OverCall::Distribution(_) => (
                name.text().to_ascii_uppercase(),
                "compare with PERCENTILE of a window, or keep the first rows with RANK() … <= 10",
            ),
            OverCall::Nth(..) if name.is("NTH_VALUE") => (
                "NTH_VALUE".to_owned(),
                "use LAG(x, n) for an earlier row, or FIRST_VALUE",
            ),
            OverCall::Nth(..) => (
                "RESPECT NULLS".to_owned(),
                "leave it out to skip NULL, or use LAG or COALESCE",
            ),
            OverCall::Lag {
                offset: ..0,
                skips_nulls: true,
                ..
            } => (
                "IGNORE NULLS in LEAD".to_owned(),
                "leave those rows out with WHERE, or use LAG, which gives the later row the same step",
            ),
            OverCall::Interpolate(_) => ("interpolate".to_owned(), "leave it out"),
            _ => return Ok(call),
        };
        lowering.require_bounded(&name.place(), &construct, remedy)?;
        Ok(call)
    }

    fn function(&self, lowering: &Lowering) -> Result<OverCall, Refusal> {
        let (name, frame) = (&self.terms[0], self.window.frame);
        let function = name.name().unwrap_or_default().to_ascii_lowercase();
        if function.starts_with("histogram_") && is_aggregate(&function) {
            let refusal = name.refuse(format!("{function} is not supported in OVER"));
            return Err(refusal.suggest("group by a hopping window: HOP(…)"));
        }
        let is_end = matches!(&*function, "first_value" | "last_value");
        let skips_nulls = self.ignores_nulls.unwrap_or(is_end);
        let keeps_nulls = self.ignores_nulls == Some(false);
        // Unlike the aggregate, the row of a frame can also have an object.
        let picks_row = is_end && lowering.is_bounded && arguments(&self.terms).is_some();
        if is_aggregate(&function) && !keeps_nulls && !picks_row {
            let call = scalar_of(&self.terms);
            return Ok(OverCall::Aggregate { call, frame });
        }
        if is_aggregate(&function) && !is_end {
            let refusal = name.refuse(format!("{function} cannot have RESPECT NULLS"));
            return Err(refusal.suggest("aggregates skip NULL; replace it with COALESCE"));
        }
        let Some(inner) = arguments(&self.terms) else {
            return Err(name.refuse("FILTER needs an aggregate that skips NULL"));
        };
        let mut given = split(inner);
        given.retain(|_| !inner.is_empty());
        let from_one = |terms: &[Term]| {
            let count = usize::try_from(lowering.row_count(terms, name)?).ok();
            let count = count.filter(|count| *count > 0);
            count.ok_or_else(|| name.refuse(format!("{function} counts from 1")))
        };
        let nth = |value: &[Term], index| {
            let nth = Nth {
                index,
                skips_nulls,
                frame,
            };
            OverCall::Nth(scalar_of(value), nth)
        };
        Ok(match (&*function, given.as_slice()) {
            _ if given.iter().any(|it| it.is_empty()) => return Err(usage(name, &function)),
            ("row_number", []) => OverCall::Number(RankFunction::RowNumber),
            ("rank", []) => OverCall::Number(RankFunction::Rank),
            ("dense_rank", []) => OverCall::Number(RankFunction::DenseRank),
            ("percent_rank", []) => OverCall::Distribution(Distribution::PercentRank),
            ("cume_dist", []) => OverCall::Distribution(Distribution::CumeDist),
            ("ntile", [count]) => OverCall::Distribution(Distribution::Ntile(from_one(count)?)),
            ("first_value", [value]) => nth(value, Some(0)),
            ("last_value", [value]) => nth(value, None),
            ("nth_value", [value, place]) => nth(value, Some(from_one(place)? - 1)),
            (INTERPOLATE, [value]) => OverCall::Interpolate(scalar_of(value)),
            ("lag" | "lead", [value, rest @ ..]) if rest.len() <= 2 => {
                let (sign, distance) = match rest.first() {
                    Some([minus, count @ ..]) if minus.text() == "-" => {
                        (-1, lowering.row_count(count, name)?)
                    }
                    Some(count) => (1, lowering.row_count(count, name)?),
                    None => (1, 1),
                };
                let direction = if function == "lead" { -1 } else { 1 };
                if sign < 0 || direction < 0 {
                    lowering.require_level_32(&name.place(), "LEAD")?;
                }
                OverCall::Lag {
                    value: scalar_of(value),
                    offset: direction * sign * distance,
                    default: rest.get(1).map(|terms| scalar_of(terms)),
                    skips_nulls,
                }
            }
            _ => return Err(usage(name, &function)),
        })
    }
}

/// The error for wrong arguments, or for a function that is not known.
fn usage(name: &Term, function: &str) -> Refusal {
    let it = function.to_ascii_uppercase();
    let forms = match function {
        "lag" | "lead" => format!("{it}(x), {it}(x, rows) or {it}(x, rows, default)"),
        "first_value" | "last_value" => format!("{it}(x)"),
        "nth_value" => format!("{it}(x, n)"),
        "ntile" => format!("{it}(buckets)"),
        _ if WINDOW_FUNCTIONS.contains(&function) => format!("{it}()"),
        _ => {
            let known = || {
                format!(
                    "known are the aggregates, and {}",
                    WINDOW_FUNCTIONS.join(", ")
                )
            };
            let refusal = name.refuse(format!("{it}(…) OVER is not supported"));
            return refusal.suggest(did_you_mean(function, WINDOW_FUNCTIONS).unwrap_or_else(known));
        }
    };
    name.refuse(format!("{it} is written {forms}"))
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
