//! Takes a single SELECT over topics apart into the fields of the YAML form, so that both forms of
//! a job have the same plan and the same state. What those fields cannot say is refused with
//! [`Refusal::needs_tree`].

use super::clauses::{Clauses, Grouping};
use super::grouping::{Grouped, has_aggregate};
use super::joins::{Inputs, Missing};
use super::term::{Term, text_of};
use super::window::{Kind, declared};
use super::{Refusal, recognize, select, text_of_topic};
use crate::query::declaration::{Column, JoinKind, Pattern, Text, Window, Within};

/// A statement as the fields of a declaration.
#[derive(Clone, Debug, Default)]
pub(in crate::parser) struct Statement {
    /// The source topic.
    pub(in crate::parser) topic: Text,
    /// The source's name in expressions, if there are joins.
    pub(in crate::parser) alias: Option<String>,
    /// `None` if nothing in the statement goes by a time column of the source.
    pub(in crate::parser) time: Option<TimeColumn>,
    pub(in crate::parser) joins: Vec<Joined>,
    pub(in crate::parser) predicate: Option<Text>,
    pub(in crate::parser) pattern: Option<Pattern>,
    /// See [`crate::query::declaration::Declaration::select`].
    pub(in crate::parser) select: Option<Vec<Column>>,
    pub(in crate::parser) group_by: Vec<Column>,
    pub(in crate::parser) window: Option<Window>,
    pub(in crate::parser) aggregate: Vec<Column>,
    pub(in crate::parser) having: Option<Text>,
    /// True if a column has its name from a path such as `labels['app-tier']`, or from its position.
    pub(in crate::parser) has_name_of_key: bool,
}

/// The field with the event time; `None` for the record timestamp.
#[derive(Clone, Debug)]
pub(in crate::parser) struct TimeColumn(pub(in crate::parser) Option<Text>);

/// The parts of a [`crate::query::declaration::Join`] that a statement gives.
#[derive(Clone, Debug)]
pub(in crate::parser) struct Joined {
    pub(in crate::parser) topic: Text,
    pub(in crate::parser) alias: String,
    /// `None` for a table.
    pub(in crate::parser) time: Option<TimeColumn>,
    pub(in crate::parser) on: Text,
    pub(in crate::parser) kind: JoinKind,
    pub(in crate::parser) within: Within,
}

pub(super) fn read(clauses: &Clauses<'_>) -> Result<Statement, Refusal> {
    let from = &clauses.from;
    let mut statement = Statement {
        topic: text_of_topic(&from.table.topic),
        alias: (!from.joins.is_empty()).then(|| from.table.alias.clone()),
        ..Statement::default()
    };
    if let Some(recognize) = &from.recognize {
        recognize::read(clauses, recognize, &mut statement)?;
        return Ok(statement);
    }
    let mut inputs = Inputs::new(from);
    let predicate = inputs.join(
        &from.joins,
        clauses.predicate.unwrap_or_default(),
        &mut statement,
    )?;
    let predicate = Some(predicate.as_slice()).filter(|terms| !terms.is_empty());
    match &clauses.grouping {
        Some(grouping) => aggregation(clauses, grouping, predicate, &mut inputs, &mut statement)?,
        None => selection(clauses, predicate, &inputs, &mut statement)?,
    }
    statement.time = inputs.first_time().map(time_column).transpose()?;
    Ok(statement)
}

/// Reads a statement that writes each record.
fn selection(
    clauses: &Clauses<'_>,
    predicate: Option<&[Term]>,
    inputs: &Inputs<'_>,
    statement: &mut Statement,
) -> Result<(), Refusal> {
    let table = &clauses.from.table;
    if has_aggregate(clauses.selected) {
        return Err(clauses
            .select
            .refuse("the statement has no windows")
            .needs_tree());
    }
    if let Some(function) = &table.function {
        if statement
            .joins
            .iter()
            .all(|join| join.within != Within::SameWindow)
        {
            let refusal = function
                .window
                .name
                .refuse("the windows are neither aggregated nor joined");
            return Err(refusal
                .suggest("add GROUP BY window_start, window_end")
                .needs_tree());
        }
        statement.window = Some(declared(&function.window, function.offset_ms)?);
    }
    let text = |terms: &[Term]| {
        inputs
            .with_window(terms, Missing::IsNull)
            .map(|terms| text_of(&terms))
    };
    statement.predicate = predicate.map(text).transpose()?;
    let columns = statement.select.insert(Vec::new());
    if statement.joins.is_empty() && select::is_star(clauses.selected, &table.names()) {
        return Ok(());
    }
    for item in select::items(&inputs.normal(clauses.selected))? {
        statement.has_name_of_key |= item.has_name_of_key();
        columns.push(Column {
            name: item.name()?,
            expression: text(item.terms)?,
        });
    }
    if select::has_duplicate(columns.iter().map(|column| &column.name)) {
        return Err(clauses
            .select
            .refuse("two columns have the same name")
            .needs_tree());
    }
    Ok(())
}

/// Reads a statement with GROUP BY.
fn aggregation(
    clauses: &Clauses<'_>,
    grouping: &Grouping<'_>,
    predicate: Option<&[Term]>,
    inputs: &mut Inputs<'_>,
    statement: &mut Statement,
) -> Result<(), Refusal> {
    let mut function = clauses.from.table.function.clone();
    let normal = |terms: &[Term]| inputs.with_window(&inputs.normal(terms), Missing::IsRefused);
    if let Some(function) = &mut function {
        if function.window.kind == Kind::Session && !statement.joins.is_empty() {
            let refusal = function
                .window
                .name
                .refuse("sessions cannot be formed before a join");
            return Err(
                refusal.suggest("join the topics themselves, and write SESSION in GROUP BY")
            );
        }
        function.window.time = normal(&function.window.time)?;
        for terms in &mut function.partition_by {
            *terms = inputs.normal(terms);
        }
    }
    let grouped = Grouped::read(&normal(grouping.by)?, function.as_ref(), grouping.word)?;
    let Some(window) = grouped.window.clone() else {
        return Err(grouping.word.refuse("GROUP BY has no window").needs_tree());
    };
    let selected = normal(clauses.selected)?;
    let items = select::items(&selected)?;
    statement.has_name_of_key = grouped.has_name_of_key(&items);
    let predicate = predicate.map(|terms| inputs.with_window(terms, Missing::IsRefused));
    let predicate = predicate
        .transpose()?
        .map(|terms| grouped.names().over_records(&terms));
    let having = grouping.having.map(normal).transpose()?;
    let aggregate = grouped.into_results(&items, having.as_deref(), clauses.select)?;
    statement.predicate = predicate.transpose()?;
    statement.group_by = aggregate.group_by;
    statement.window = aggregate.window;
    statement.aggregate = aggregate.columns;
    statement.having = aggregate.having;
    match function {
        Some(_) => Ok(()),
        None => inputs.go_by(&window.time, &window.name),
    }
}

pub(super) fn time_column(terms: &[Term]) -> Result<TimeColumn, Refusal> {
    match terms {
        [name] if name.is("_timestamp") => Ok(TimeColumn(None)),
        [name, ..] if name.is("PROCTIME") => {
            Err(name.refuse("PROCTIME() is no field").needs_tree())
        }
        terms => Ok(TimeColumn(Some(text_of(terms)))),
    }
}
