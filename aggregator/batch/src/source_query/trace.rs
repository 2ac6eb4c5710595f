//! Traces a value in a job's results down to the scans whose records it was computed from.

use std::ops::Range;

use streamgauge_common::expr::{Expr, Literal};
use streamgauge_formats::decode::naming::{Metadata, Origin};
use streamgauge_logical_plan::declaration::{Text, WindowKind};
use streamgauge_logical_plan::expression::dialect::{standard_aggregate, standard_root};
use streamgauge_logical_plan::logical::{
    Aggregate, ColumnRef, ColumnSource, Distinct, Firing, Operator, Over, OverCall, Relation,
    Scalar,
};

/// The maximum number of paths from a result value to the scans. There is one for each combination
/// of an aggregate that the value uses and a UNION branch.
const SELECTIONS_MAX: usize = 128;
/// The aggregates for which the query lists the records with the largest arguments first.
const OF_LARGEST: [&str; 7] = [
    "max",
    "avg",
    "median",
    "percentile",
    "percentile_disc",
    "percentile_upper",
    "approx_percentile",
];

/// A subset of a relation's rows. All expressions refer to that relation's columns.
#[derive(Clone)]
pub struct Selection<'p> {
    /// The relation that the trace has reached. It is a scan once the trace is complete.
    pub scan: &'p Relation,
    /// The event-time range of the selected rows.
    pub times: Range<i64>,
    /// The job's conditions, in the order in which it applies them.
    pub conditions: Vec<Scalar>,
    /// Each grouping key, with the JSON text of its value.
    pub group: Vec<(Scalar, String)>,
    /// The filter conditions of the aggregate calls.
    pub filters: Vec<Scalar>,
    /// The text of `filters`, as written in the job.
    pub filter: Option<String>,
    /// The expression to sort the rows by, in descending order.
    pub order: Option<Scalar>,
    /// The job's deduplication, if a query can reproduce it.
    pub distinct: Option<Deduplication>,
    /// True if the job has a deduplication that a query cannot reproduce.
    pub has_duplicates: bool,
    pub notes: Vec<String>,
    /// The columns that the value is computed from.
    columns: Vec<Scalar>,
    level: Level,
}

#[derive(Clone)]
pub struct Deduplication {
    pub keys: Vec<Scalar>,
    pub within_ms: Option<i64>,
    pub passes_nulls: bool,
    /// True if deduplication keeps the record with the earliest event time, not the first to
    /// arrive.
    pub is_sorted: bool,
    /// How many of the selection's last `conditions` apply after the deduplication.
    pub later_conditions: usize,
}

/// Which operators lie between the traced relation and the job's results.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    /// No aggregation.
    Results,
    /// An aggregation that groups by the bounds of windows assigned by its input.
    Windows,
    /// An aggregation that assigns its own windows.
    Records,
    /// An aggregation over a union, whose branches must all have the same filters.
    Union,
}

pub(super) fn selections<'p>(
    root: &'p Relation,
    column: &str,
    group: &[(&str, &str)],
    times: Range<i64>,
) -> Result<Vec<Selection<'p>>, String> {
    let named = |name: &str| Scalar::column(&root.place, &[name]);
    let keys = group
        .iter()
        .map(|(name, json)| (named(name), (*json).to_owned()));
    let mut open = vec![Selection {
        scan: root,
        times,
        conditions: Vec::new(),
        group: keys.collect(),
        filters: Vec::new(),
        filter: None,
        order: None,
        distinct: None,
        has_duplicates: false,
        notes: Vec::new(),
        columns: vec![named(column)],
        level: Level::Results,
    }];
    let mut found = Vec::new();
    while let Some(selection) = open.pop() {
        match selection.scan.operator {
            Operator::Scan(_) if selection.level == Level::Results => {
                return Err("the job does not aggregate records in windows".to_owned());
            }
            Operator::Scan(_) => found.push(selection),
            _ => open.extend(selection.below()?.into_iter().rev()),
        }
        if found.len() + open.len() > SELECTIONS_MAX {
            return Err("the value has too many aggregates; choose one of its columns".to_owned());
        }
    }
    Ok(found)
}

impl<'p> Selection<'p> {
    /// Traces one operator down: returns the selections of its inputs that produce these rows.
    fn below(mut self) -> Result<Vec<Selection<'p>>, String> {
        let (relation, is_result) = (self.scan, self.level == Level::Results);
        let refuse = |what: &str| Err(format!("the job {what}"));
        match &relation.operator {
            Operator::Aggregate(aggregate) => return self.aggregated(aggregate),
            Operator::Union if !is_result => self.level = Level::Union,
            // Ignore filters above the aggregation: the result exists, so it has passed them.
            Operator::Filter(_) | Operator::Rank(_) | Operator::Fill(_) if is_result => {}
            Operator::Filter(condition) => self.conditions.insert(0, condition.clone()),
            Operator::Over(over) if is_result => self.take_arguments(over),
            Operator::FirstSeen(distinct) if !is_result => return self.deduplicated(distinct),
            Operator::Windows(_) if self.level == Level::Windows => self.level = Level::Records,
            Operator::Project(_) | Operator::Sort(_) | Operator::FirstSeen(_) => {}
            Operator::Join(_) => {
                return refuse("has a join or a subquery in an expression, so its rows are pairs");
            }
            Operator::Unnest(_) => {
                return refuse("makes several rows of a record, by UNNEST or by grouping sets");
            }
            Operator::TemporalFilter(_) => {
                return refuse("keeps only the records of a moving period");
            }
            Operator::Match(_) => return refuse("detects a pattern, so its rows are matches"),
            Operator::Union => return refuse("unites the results of several queries"),
            _ => return refuse("aggregates rows that a rank, OVER or another window has changed"),
        }
        let inputs = relation.inputs.iter();
        inputs.map(|input| self.clone().lowered(input)).collect()
    }

    fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    fn deduplicated(mut self, distinct: &Distinct) -> Result<Vec<Selection<'p>>, String> {
        let input = self.scan.inputs.first().ok_or("the job has no source")?;
        // Drop conditions on the row number alone. It is always 1 and the result exists, so they
        // hold.
        let is_number = |it: &Scalar| {
            distinct.column.is_some() && self.scan.column(it).name() == distinct.column.as_deref()
        };
        let is_true = |it: &Scalar| matches!(&it.columns()[..], [only] if is_number(only));
        let conditions = self.conditions.iter().flat_map(Scalar::conjuncts);
        self.conditions = conditions.filter(|it| !is_true(it)).collect();
        let mut below = self.lowered(input)?;
        below.keep_duplicates();
        below.distinct = Some(Deduplication {
            keys: Vec::from_iter(distinct.by.iter().map(|it| it.expression.clone())),
            within_ms: distinct.within_ms,
            passes_nulls: distinct.passes_nulls,
            is_sorted: matches!(input.operator, Operator::Sort(_)),
            later_conditions: below.conditions.len(),
        });
        Ok(vec![below])
    }

    /// Drops the deduplication, which a flat query cannot reproduce, and adds a note about that.
    pub fn keep_duplicates(&mut self) {
        if self.distinct.take().is_some() {
            self.has_duplicates = true;
            self.note(
                "The job removes duplicates before it aggregates. The query lists them all.".into(),
            );
        }
    }

    /// Replaces the columns that OVER computes by their arguments.
    fn take_arguments(&mut self, over: &Over) {
        for column in std::mem::take(&mut self.columns) {
            let resolved = self.scan.column(&column);
            let mut calls = over.calls.iter();
            let Some((_, call)) = calls.find(|it| resolved.name() == Some(&it.0)) else {
                self.columns.push(column);
                continue;
            };
            self.note(
                "The value also depends on other rows, through OVER. The query lists only the \
                 records of this window and group."
                    .into(),
            );
            if let OverCall::Aggregate { call: value, .. }
            | OverCall::Lag { value, .. }
            | OverCall::Nth(value, _)
            | OverCall::Interpolate(value) = call
            {
                self.columns.extend(value.columns());
            }
        }
    }

    /// Traces through an aggregation: one selection per aggregate call, and one for the whole
    /// group.
    fn aggregated(mut self, aggregate: &Aggregate) -> Result<Vec<Selection<'p>>, String> {
        if aggregate.firing == Firing::Continuous {
            return Err("the job aggregates without a window".to_owned());
        }
        if self.level == Level::Union {
            return Err("the job unites the results of several aggregations".to_owned());
        }
        if self.level != Level::Results && aggregate.having.is_some() {
            return Err("an inner aggregation of the job has HAVING".to_owned());
        }
        if self.level == Level::Records {
            self.times = inner_times(aggregate, &self.times)
                .ok_or("the job aggregates the results of windows that are not tumbling")?;
        }
        self.keep_duplicates();
        self.level = match aggregate.window {
            Some(_) => Level::Records,
            None => Level::Windows,
        };
        let input = self.scan.inputs.first().ok_or("the job has no source")?;
        let columns = std::mem::take(&mut self.columns);
        let names = columns.iter().map(|it| self.scan.column(it));
        let calls = calls(
            aggregate,
            names.filter_map(|it| Some(it.name()?.to_owned())),
        );
        let whole = self.lowered(input)?;
        let mut all = Vec::from_iter(calls.iter().map(|call| whole.clone().of_call(call)));
        all.push(whole);
        Ok(all)
    }

    fn of_call(mut self, call: &Scalar) -> Selection<'p> {
        let Ok(Expr::Call(written)) = call.tree() else {
            return self;
        };
        let function = standard_aggregate(written).unwrap_or_else(|| (**written).clone());
        let name = function.name.to_ascii_lowercase();
        let argument = function.values().first().map(|it| call.part(it));
        let own = argument.as_ref().and_then(|it| condition_in(&name, it));
        let written = function.filter.as_ref().map(|it| call.part(it));
        self.filters.extend(written.iter().chain(&own).cloned());
        let texts = written.iter().chain(&own).map(|it| it.text.clone());
        let texts = Vec::from_iter(texts.chain(self.filter.take()));
        self.filter = match texts.len() {
            0 | 1 => texts.first().cloned(),
            _ => Some(format!("({})", texts.join(") AND ("))),
        };
        self.columns = argument.iter().flat_map(Scalar::columns).collect();
        self.order = argument.filter(|_| own.is_none() && OF_LARGEST.contains(&name.as_str()));
        self
    }

    /// Moves the selection down to `input`, and rewrites all its expressions in terms of that
    /// input.
    fn lowered(mut self, input: &'p Relation) -> Result<Selection<'p>, String> {
        let relation = std::mem::replace(&mut self.scan, input);
        if let Operator::Filter(_) | Operator::Sort(_) = relation.operator {
            return Ok(self);
        }
        let keys = self.group.iter_mut().map(|(key, _)| key);
        for it in keys.chain(&mut self.conditions).chain(&mut self.filters) {
            *it = lowered(relation, input, it).ok_or_else(|| {
                format!(
                    "the job selects rows by `{}`, which no source record has",
                    it.text
                )
            })?;
        }
        if let Some(distinct) = &mut self.distinct {
            let keys = distinct.keys.iter().map(|it| lowered(relation, input, it));
            match Option::<Vec<Scalar>>::from_iter(keys) {
                Some(keys) => distinct.keys = keys,
                None => self.keep_duplicates(),
            }
        }
        self.order = self.order.and_then(|it| lowered(relation, input, &it));
        let columns = std::mem::take(&mut self.columns);
        let values = columns.iter().filter_map(|it| lowered(relation, input, it));
        for column in values.flat_map(|it| it.columns()) {
            if self.columns.iter().all(|known| known.text != column.text) {
                self.columns.push(column);
            }
        }
        Ok(self)
    }
}

/// Rewrites an expression over `relation` in terms of `input`. `None` if the relation computes one
/// of the expression's columns from several rows.
fn lowered(relation: &Relation, input: &Relation, expression: &Scalar) -> Option<Scalar> {
    expression.with_columns(&mut |name| {
        let column = relation.column(name);
        let below = match relation.source_of(&column) {
            ColumnSource::Here => return None,
            ColumnSource::Input(_, below) => below,
            ColumnSource::Inputs => column,
        };
        match below {
            ColumnRef::Of(_, Origin::EventTime) => None,
            ColumnRef::Of(at, origin) => reference(input, at, &origin, name),
            ColumnRef::Expression(it) | ColumnRef::TimeField(_, it) => Some(it),
        }
    })
}

/// Like [`Relation::name_of`], but also supports record headers.
pub(super) fn reference(
    relation: &Relation,
    input: usize,
    origin: &Origin,
    place: &Text,
) -> Option<Scalar> {
    match origin {
        Origin::Own(Metadata::Header(name)) => Some(Scalar::call(
            place,
            "header",
            &[Scalar::string(place, name)],
        )),
        _ => relation.name_of(input, origin, place),
    }
}

/// The span of the tumbling windows whose last milliseconds lie in `times`.
fn inner_times(aggregate: &Aggregate, times: &Range<i64>) -> Option<Range<i64>> {
    let window = aggregate.window.as_ref();
    let window = window.filter(|it| matches!(it.kind, WindowKind::Tumbling { .. }))?;
    let windows = window.assigner()?;
    let start_at = |time| Some(windows.pane_at(time)?.last.start());
    Some(start_at(times.start)?..start_at(times.end)?)
}

/// The aggregate calls in the named columns and in the columns that they use, from left to right.
fn calls(aggregate: &Aggregate, names: impl Iterator<Item = String>) -> Vec<Scalar> {
    fn visit(aggregate: &Aggregate, name: &str, seen: &mut Vec<String>, calls: &mut Vec<Scalar>) {
        let column = aggregate.columns.iter().find(|it| it.name == name);
        let Some(column) = column.filter(|_| seen.iter().all(|it| it != name)) else {
            return;
        };
        seen.push(name.to_owned());
        for part in column.expression.aggregates_and_columns() {
            match part.column_name() {
                Some(name) => visit(aggregate, name, seen, calls),
                _ => calls.push(part),
            }
        }
    }
    let (mut seen, mut calls) = (Vec::new(), Vec::new());
    names.for_each(|name| visit(aggregate, &name, &mut seen, &mut calls));
    calls
}

/// Extracts the condition in an aggregate's argument, such as `c` in `sum(CASE WHEN c THEN 1 END)`.
fn condition_in(function: &str, argument: &Scalar) -> Option<Scalar> {
    if function == "count_if" {
        return Some(argument.clone());
    }
    let tree = standard_root(argument.tree().ok()?);
    let branches = match &tree {
        Expr::Literal(..) => return None,
        Expr::Case {
            operand: None,
            branches,
            otherwise,
            ..
        } => match branches.as_slice() {
            [(when, then)] => Some((when, then, otherwise.as_deref())),
            _ => None,
        },
        Expr::Call(call) if call.name.eq_ignore_ascii_case("if") => match call.values()[..] {
            [condition, result, otherwise] => Some((condition, result, Some(otherwise))),
            _ => None,
        },
        _ => None,
    };
    let adds_nothing = |value: &Expr| match value {
        Expr::Literal(literal, _) => match literal {
            Literal::Number { digits: number, .. } => {
                matches!(function, "sum" | "avg") && number.chars().all(|it| "0.".contains(it))
            }
            other => *other == Literal::Null,
        },
        _ => false,
    };
    match branches.filter(|(_, _, otherwise)| otherwise.is_none_or(adds_nothing)) {
        Some((condition, result, _))
            if function != "count"
                || matches!(result, Expr::Literal(..)) && !adds_nothing(result) =>
        {
            Some(argument.part(condition))
        }
        _ => (function == "count").then(|| {
            let value = argument.operand().unwrap_or_else(|_| tree.clone());
            argument.part(&value.null_test(true))
        }),
    }
}
