//! The columns of a result that are computed when a window closes: expressions over other result
//! columns, and `having`.
//!
//! An expression may use the window bounds (as the text in the result), the group columns, the
//! aggregates and other expressions, in whatever order they are declared. `window_time` is the last
//! millisecond of the window, as in Flink. Aggregates may also stand inside expressions, as in
//! `sum(a) / count(*)`; the result does not show these. Where a value cannot be
//! computed (a division by zero, a text where a number is needed, more than 38 digits, more than 64
//! KiB of text), it is NULL and counted: a result has no dead-letter topic. `having` lets through
//! the results for which it is true.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_aggregates::accumulator::{Accumulator, LIST_BYTES_MAX};
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Field, Row};
use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::expression::declared::aggregate_type;
use streamgauge_logical_plan::expression::{
    CompileError, Expression, InnerAggregates, NamedScalar, ResultName, StaticType, result_type,
};
use streamgauge_logical_plan::logical;

use super::{Aggregate, GroupColumn};

/// The maximum length of a string that an expression returns. Without it, a hundred columns could
/// each double the previous one by concatenation.
const TEXT_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Debug, Default)]
pub struct ResultColumns {
    /// The columns of `aggregate`, as declared.
    pub columns: Vec<ResultColumn>,
    pub having: Option<Expression>,
    /// The indexes in `columns` of the expressions, in dependency order.
    pub order: Vec<usize>,
    /// The positions in `columns` of the expressions, and of the aggregates that they or `having`
    /// use.
    computed: BTreeSet<usize>,
    /// The number of the plan's aggregates that are result columns. Those nested in expressions
    /// come after them.
    pub shown: usize,
}

#[derive(Clone, Debug)]
pub struct ResultColumn {
    pub name: String,
    pub source: ResultSource,
}

#[derive(Clone, Debug)]
pub enum ResultSource {
    /// The position of the aggregate among the plan's aggregates.
    Aggregate(usize),
    Expression(Expression),
}

/// The text, the field and the error of an invalid column or `having`.
pub type ColumnError<'d> = (&'d Text, String, CompileError);

impl ResultColumns {
    /// Compiles the result columns and `having`. `aggregates` are the columns already compiled as
    /// aggregates, with their canonical texts. Aggregates nested in expressions are added to
    /// `inner`.
    pub fn compile<'d>(
        declaration: &'d logical::Aggregate,
        group_by: &[GroupColumn],
        aggregates: &[(&Aggregate, &String)],
        inner: &mut InnerAggregates<'_>,
    ) -> Result<ResultColumns, Vec<ColumnError<'d>>> {
        let declared = &declaration.columns;
        let diagnostic = |at: usize, error| {
            let column = &declared[at];
            (
                &*column.expression,
                format!("aggregate.{}", column.name),
                error,
            )
        };
        let is_untyped = inner.projection.naming.is_untyped();
        let types = declared_types(group_by, aggregates, is_untyped);
        let mut names = names(declaration, group_by, aggregates, &types);
        let first = names.len() - declared.len();
        let order = in_order_of_use(declared, aggregates, &names, inner).map_err(|errors| {
            let diagnostics = errors.into_iter().map(|(at, error)| diagnostic(at, error));
            diagnostics.collect::<Vec<_>>()
        })?;

        let mut sources: Vec<Option<ResultSource>> = declared
            .iter()
            .map(|column| {
                let mut aggregates = aggregates.iter();
                aggregates
                    .position(|(aggregate, _)| aggregate.name == column.name)
                    .map(ResultSource::Aggregate)
            })
            .collect();
        let mut diagnostics = Vec::new();
        let mut used: BTreeSet<usize> = order.iter().map(|at| first + at).collect();
        for at in &order {
            match declared[*at].expression.compile_over_results(&names, inner) {
                Ok((expression, slots)) => {
                    used.extend(slots);
                    names[first + at].static_type = Some(expression.static_type());
                    names[first + at].declared = match expression.declared_type() {
                        DeclaredType::Instant { .. } => &DeclaredType::INSTANT,
                        DeclaredType::Date => &DeclaredType::Date,
                        _ => &DeclaredType::Unknown,
                    };
                    sources[*at] = Some(ResultSource::Expression(expression));
                }
                Err(error) => diagnostics.push(diagnostic(*at, error)),
            }
        }
        let having = declaration.having.as_ref().and_then(|having| {
            let compiled =
                having
                    .compile_over_results(&names, inner)
                    .and_then(|(expression, slots)| {
                        expression.must_be_condition()?;
                        used.extend(slots);
                        Ok(expression)
                    });
            compiled
                .map_err(|error| diagnostics.push((&**having, "having".to_string(), error)))
                .ok()
        });
        if !diagnostics.is_empty() {
            return Err(diagnostics);
        }
        if let (Some(column), []) = (declared.first(), aggregates)
            && inner.calls.is_empty()
        {
            let error = CompileError::new("needs at least one aggregate beside the expressions");
            return Err(vec![(&*column.expression, "aggregate".to_string(), error)]);
        }
        let columns = declared.iter().zip(sources).filter_map(|(column, source)| {
            let name = column.name.clone();
            source.map(|source| ResultColumn { name, source })
        });
        Ok(ResultColumns {
            columns: columns.collect(),
            having,
            order,
            computed: used
                .into_iter()
                .filter_map(|slot| slot.checked_sub(first))
                .collect(),
            shown: aggregates.len(),
        })
    }

    /// The lines of the plan's canonical text for the expressions and `having`. These affect no
    /// accumulator, but are included so that a topic never mixes results of different meanings.
    pub fn texts(&self) -> impl Iterator<Item = String> {
        let expressions = self
            .columns
            .iter()
            .filter_map(|column| match &column.source {
                ResultSource::Aggregate(_) => None,
                ResultSource::Expression(expression) => {
                    Some(format!("aggregate {} = {}", column.name, expression.text()))
                }
            });
        let having = self
            .having
            .iter()
            .map(|having| format!("having {}", having.text()));
        expressions.chain(having)
    }

    /// True if a result holds nothing but its group and its aggregates.
    pub fn is_plain(&self) -> bool {
        self.order.is_empty() && self.having.is_none()
    }

    /// Computes the expressions and the aggregates that they use. Returns `None` if `having`
    /// rejects the result. `leading` holds the window's start, end and time, and the group columns.
    /// `failed` is called with the number of values that could not be computed, and a reason.
    pub fn evaluate<'a>(
        &'a self,
        leading: Vec<Value<'a>>,
        accumulators: &'a [Accumulator],
        failed: &mut dyn FnMut(u64, String),
    ) -> Option<ComputedColumns<'a>> {
        let first = leading.len();
        let mut fields: Vec<Field<'a>> = leading.into_iter().map(Field::Value).collect();
        let columns = self.columns.iter().enumerate();
        fields.extend(columns.map(|(at, column)| {
            let accumulator = match column.source {
                ResultSource::Aggregate(index) if self.computed.contains(&at) => {
                    accumulators.get(index)
                }
                _ => None,
            };
            Field::Value(accumulator.map_or(Value::Null, Accumulator::result))
        }));
        let inner = accumulators.get(self.shown..).unwrap_or_default();
        fields.extend(inner.iter().map(|inner| Field::Value(inner.result())));
        // Limit arrays, maps and bytes to the maximum list size, or to the largest input if larger.
        let given_bytes = fields.iter().map(|field| match field {
            Field::Value(value) => value.payload_bytes(),
            _ => 0,
        });
        let collection_bytes_max = given_bytes.fold(LIST_BYTES_MAX, usize::max);
        let mut row = Row::new();
        row.fields = fields;
        row.errors_are_null = true;
        let mut note = |row: &Row<'_>, name: &str| {
            for (count, reason) in row
                .unconverted
                .take()
                .into_iter()
                .chain(row.take_failures())
            {
                failed(count, format!("{name}: {reason}"));
            }
        };
        for at in &self.order {
            let ResultColumn { name, source } = &self.columns[*at];
            if let ResultSource::Expression(expression) = source {
                let value = expression.evaluate(&row).unwrap_or(Value::Null);
                let bytes_max = match value {
                    Value::String(_) => TEXT_BYTES_MAX,
                    _ => collection_bytes_max,
                };
                let is_too_long =
                    value.payload_bytes() > bytes_max && row.tolerate(&"the value is too long");
                let value = if is_too_long { Value::Null } else { value };
                row.fields[first + at] = Field::Value(value.into_owned());
                note(&row, name);
            }
        }
        let passes = self
            .having
            .as_ref()
            .is_none_or(|having| having.evaluate_predicate(&row).unwrap_or(false));
        note(&row, "having");
        passes.then_some(ComputedColumns {
            row,
            first,
            columns: self,
        })
    }
}

/// Calls `failed` for each aggregate that is NULL despite having values, as after an overflow.
#[inline]
pub(super) fn note_overflows(
    aggregates: &[Aggregate],
    accumulators: &[Accumulator],
    failed: &mut dyn FnMut(u64, String),
) {
    for (aggregate, accumulator) in aggregates.iter().zip(accumulators) {
        if let Some(reason) = accumulator.failure() {
            failed(1, format!("{}: {reason}", aggregate.name));
        }
    }
}

/// The values of the columns that were computed for expressions and `having`.
pub struct ComputedColumns<'a> {
    row: Row<'a>,
    first: usize,
    columns: &'a ResultColumns,
}

impl ComputedColumns<'_> {
    /// See [`Row::estimates`].
    pub(super) fn has_estimate(&self) -> bool {
        self.row.estimates.get() > 0
    }

    /// The value of a column, given its position in [`ResultColumns::columns`]. `None` for an
    /// aggregate that no expression uses.
    #[inline]
    pub fn value(&self, at: usize) -> Option<&Value<'_>> {
        match self.row.field(self.first + at) {
            Field::Value(value) if self.columns.computed.contains(&at) => Some(value),
            _ => None,
        }
    }
}

/// The declared types of the groups and the aggregates, by name.
fn declared_types<'c>(
    group_by: &'c [GroupColumn],
    aggregates: &[(&'c Aggregate, &String)],
    is_untyped: bool,
) -> BTreeMap<&'c str, DeclaredType> {
    let groups = group_by.iter();
    let groups = groups.map(|group| (&*group.name, group.expression.declared_type()));
    let aggregates = aggregates.iter().map(|(it, _)| {
        (
            &*it.name,
            aggregate_type(it.function, it.argument.as_ref(), is_untyped),
        )
    });
    groups.chain(aggregates).collect()
}

/// The names that expressions may use, in the order of a result's columns.
fn names<'d>(
    declaration: &'d logical::Aggregate,
    group_by: &[GroupColumn],
    aggregates: &[(&Aggregate, &'d String)],
    types: &'d BTreeMap<&str, DeclaredType>,
) -> Vec<ResultName<'d>> {
    let name = |name: &'d str, static_type, aggregate| ResultName {
        name,
        static_type,
        declared: types.get(name).unwrap_or(&DeclaredType::Unknown),
        aggregate,
    };
    let mut names = Vec::from(logical::WINDOW_COLUMNS.map(|bound| ResultName {
        declared: &DeclaredType::INSTANT,
        ..name(bound, Some(StaticType::String), None)
    }));
    names.extend(declaration.group_by.iter().map(|column| {
        let known = group_by.iter().find(|known| known.name == column.name);
        let static_type = known.map_or(StaticType::Unknown, |known| known.expression.static_type());
        name(&column.name, Some(static_type), None)
    }));
    names.extend(declaration.columns.iter().map(|column| {
        let mut aggregates = aggregates.iter();
        match aggregates.find(|(known, _)| known.name == column.name) {
            None => name(&column.name, Some(StaticType::Unknown), None),
            Some((known, text)) => {
                let static_type = result_type(known.function, known.argument.as_ref());
                name(&column.name, static_type, Some(text.as_str()))
            }
        }
    }));
    // Hide a window column if a declared column shadows it, or if there is no window.
    for at in 0..3 {
        let is_hidden = names.iter().skip(3).any(|name| name.name == names[at].name);
        if is_hidden || declaration.window.is_none() {
            names[at].name = "";
        }
    }
    names
}

/// Sorts the expression columns in dependency order, and returns their indexes in `declared`.
fn in_order_of_use(
    declared: &[NamedScalar],
    aggregates: &[(&Aggregate, &String)],
    names: &[ResultName<'_>],
    inner: &mut InnerAggregates<'_>,
) -> Result<Vec<usize>, Vec<(usize, CompileError)>> {
    let first = names.len() - declared.len();
    let mut uses: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    let mut diagnostics = Vec::new();
    for (at, column) in declared.iter().enumerate() {
        let mut known = aggregates.iter();
        if known.any(|(known, _)| known.name == column.name) {
            continue;
        }
        match column.expression.compile_over_results(names, inner) {
            Ok((_, used)) => {
                let used = used.into_iter().filter_map(|slot| slot.checked_sub(first));
                uses.insert(at, used.collect());
            }
            Err(error) => diagnostics.push((at, error)),
        }
    }
    if !diagnostics.is_empty() {
        return Err(diagnostics);
    }
    let mut order = Vec::new();
    while !uses.is_empty() {
        let is_ready = |used: &BTreeSet<usize>| !used.iter().any(|at| uses.contains_key(at));
        let Some(ready) = uses.iter().find(|(_, used)| is_ready(used)) else {
            let (at, path) = cycle(declared, &uses);
            let error = CompileError::new(format!("depends on itself: {path}"));
            return Err(vec![(at, error)]);
        };
        let at = *ready.0;
        uses.remove(&at);
        order.push(at);
    }
    Ok(order)
}

/// Finds a dependency cycle. Returns a column in it and the path, such as `a → b → a`. Every column
/// in `uses` must depend on a column in `uses`.
fn cycle(declared: &[NamedScalar], uses: &BTreeMap<usize, BTreeSet<usize>>) -> (usize, String) {
    let mut path: Vec<usize> = Vec::new();
    let mut next = uses.keys().next().copied();
    while let Some(at) = next {
        let known = path.iter().position(|before| *before == at);
        path.push(at);
        if let Some(start) = known {
            let names: Vec<&str> = path[start..]
                .iter()
                .map(|at| &*declared[*at].name)
                .collect();
            return (at, names.join(" → "));
        }
        next = uses[&at]
            .iter()
            .copied()
            .find(|used| uses.contains_key(used));
    }
    (0, String::new())
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::ResultColumns { columns, having, shown } }
}
