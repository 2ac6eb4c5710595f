//! The SQL form of a declaration: a SELECT in place of `join`, `where`, `pattern`, `select`,
//! `group_by`, `window`, `aggregate` and `having`.
//!
//! ```sql
//! SELECT shop, TUMBLE_END(order_time, INTERVAL '1' MINUTE) AS minute, SUM(amount) AS revenue
//! FROM orders
//! WHERE status = 'paid'
//! GROUP BY shop, TUMBLE(order_time, INTERVAL '1' MINUTE)
//! ```
//!
//! The statement is taken apart into the fields of the YAML form, so that both forms of a job have
//! the same plan. Only the clauses are read here. Their expressions stay SQL texts, whose parts
//! know their places in the file, and are compiled like any other.
//!
//! The clauses are not read by `sqlparser`: its tree has a place for everything that any database
//! understands, and each part that a job cannot do would have to be looked for and refused.

mod clauses;
mod condition;
mod from;
mod interval;
mod joins;
mod recognize;
mod select;
mod term;
mod window;

use sqlparser::tokenizer::Token;

use crate::query::declaration::window::OVERLAP_MAX;
use crate::query::declaration::{
    COLUMNS_MAX, Column, JoinKind, Pattern, Text, Window, WindowKind, Within,
};
use crate::query::expression::is_aggregate;
use crate::windowing::window::Length;
use clauses::{Clauses, Grouping};
use joins::{Inputs, Missing};
use select::Names;
use term::{Term, split, text_of};
use window::{Kind, WINDOW_COLUMNS, WindowCall, group_window};

/// The longest interval of a join or a pattern: 100 years.
const REACH_MS_MAX: i64 = 36_525 * 86_400_000;

/// A statement as the fields of a declaration.
#[derive(Clone, Debug, Default)]
pub(super) struct Statement {
    /// The source topic.
    pub(super) topic: Text,
    /// The source's name in expressions, if there are joins.
    pub(super) alias: Option<String>,
    /// `None` if nothing in the statement goes by a time column of the source.
    pub(super) time: Option<TimeColumn>,
    pub(super) joins: Vec<Joined>,
    pub(super) predicate: Option<Text>,
    pub(super) pattern: Option<Pattern>,
    /// See [`crate::query::declaration::Declaration::select`].
    pub(super) select: Option<Vec<Column>>,
    pub(super) group_by: Vec<Column>,
    pub(super) window: Option<Window>,
    pub(super) aggregate: Vec<Column>,
    pub(super) having: Option<Text>,
    /// True if a column has its name from a path such as `labels['app-tier']`.
    pub(super) has_name_of_key: bool,
}

/// The field with the event time; `None` for the record timestamp.
#[derive(Clone, Debug)]
pub(super) struct TimeColumn(pub(super) Option<Text>);

/// The parts of a [`crate::query::declaration::Join`] that a statement gives.
#[derive(Clone, Debug)]
pub(super) struct Joined {
    pub(super) topic: Text,
    pub(super) alias: String,
    /// `None` for a table.
    pub(super) time: Option<TimeColumn>,
    pub(super) on: Text,
    pub(super) kind: JoinKind,
    pub(super) within: Within,
}

/// The part of a statement that cannot be run, its place in the file, and the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) line: usize,
    pub(super) column: usize,
    pub(super) reason: String,
    pub(super) suggestion: Option<String>,
}

impl Refusal {
    fn suggest(mut self, suggestion: impl Into<String>) -> Refusal {
        self.suggestion = Some(suggestion.into());
        self
    }
}

pub(super) fn read(sql: &Text) -> Result<Statement, Refusal> {
    let terms = term::read(sql)?;
    if terms.is_empty() {
        return Err(Refusal {
            line: sql.line,
            column: sql.column,
            reason: "holds no statement".to_string(),
            suggestion: None,
        });
    }
    let clauses = Clauses::read(&terms)?;
    let from = &clauses.from;
    let mut statement = Statement {
        topic: text_of_topic(&from.table.topic),
        alias: (!from.joins.is_empty()).then(|| from.table.alias.clone()),
        ..Statement::default()
    };
    if let Some(recognize) = &from.recognize {
        recognize::read(&clauses, recognize, &mut statement)?;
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
        Some(grouping) => aggregation(&clauses, grouping, predicate, &mut inputs, &mut statement)?,
        None => selection(&clauses, predicate, &inputs, &mut statement)?,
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
    let is_call =
        |pair: &[Term]| pair[1].token == Token::LParen && pair[0].name().is_some_and(is_aggregate);
    if clauses.selected.windows(2).any(is_call) {
        let refusal = clauses
            .select
            .refuse("the statement has no GROUP BY, so no windows");
        return Err(
            refusal.suggest("add GROUP BY TUMBLE(order_time, INTERVAL '1' MINUTE) or the like")
        );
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
            return Err(refusal.suggest("add GROUP BY window_start, window_end"));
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
    let function = &clauses.from.table.function;
    let normal = |terms: &[Term]| inputs.with_window(&inputs.normal(terms), Missing::IsRefused);
    let groups = normal(grouping.by)?;
    let (mut window, mut groups) = read_groups(&groups, function.is_some(), grouping.word)?;
    let mut offset_ms = 0;
    if let Some(function) = function {
        if function.window.kind == Kind::Session && !statement.joins.is_empty() {
            let refusal = function
                .window
                .name
                .refuse("sessions cannot be formed before a join");
            return Err(
                refusal.suggest("join the topics themselves, and write SESSION in GROUP BY")
            );
        }
        let time = normal(&function.window.time)?;
        window = Some(WindowCall {
            time,
            ..function.window.clone()
        });
        offset_ms = function.offset_ms;
        let partitions = function.partition_by.iter();
        let partitions: Vec<Vec<Term>> = partitions.map(|terms| inputs.normal(terms)).collect();
        check_partitions(&function.window, &partitions, &groups)?;
    }
    let Some(window) = window else {
        return Err(grouping.word.refuse("GROUP BY has no window").suggest(
            "add one, such as TUMBLE(order_time, INTERVAL '1' MINUTE), or read \
             TABLE(TUMBLE(…)) and group by window_start and window_end",
        ));
    };

    let selected = normal(clauses.selected)?;
    let items = select::items(&selected)?;
    select::name_groups(&items, &mut groups)?;
    statement.has_name_of_key = select::has_name_of_key(&items, &groups);
    let names = Names {
        groups: &groups,
        window: &window,
        has_window_columns: function.is_some(),
    };
    let aggregate = select::columns(&items, &names)?;
    if aggregate.is_empty() {
        let refusal = clauses.select.refuse("SELECT has no aggregate");
        return Err(refusal.suggest("add one, such as COUNT(*) AS orders"));
    }
    let predicate = predicate
        .map(|terms| inputs.with_window(terms, Missing::IsRefused))
        .transpose()?;
    let predicate = predicate.map(|terms| names.over_records(&terms));
    let having = grouping.having.map(normal).transpose()?;
    let having = having.map(|terms| names.over_results(&terms));
    let group_by = groups.iter().map(|group| {
        Ok(Column {
            name: group.name.clone().unwrap_or_default(),
            expression: names.over_records(&group.terms)?,
        })
    });
    statement.predicate = predicate.transpose()?;
    statement.group_by = group_by.collect::<Result<_, _>>()?;
    statement.window = Some(declared(&window, offset_ms)?);
    statement.aggregate = aggregate;
    statement.having = having.transpose()?;
    match function {
        Some(_) => Ok(()),
        None => inputs.go_by(&window.time, &window.name),
    }
}

/// A column of GROUP BY.
#[derive(Clone, Debug)]
struct Group {
    terms: Vec<Term>,
    /// The name in the result; `None` until SELECT is read.
    name: Option<String>,
}

/// Reads GROUP BY: the group window, if there is one, and the other columns.
fn read_groups(
    terms: &[Term],
    has_table_function: bool,
    clause: &Term,
) -> Result<(Option<WindowCall>, Vec<Group>), Refusal> {
    let mut window = None;
    let mut window_columns = Vec::new();
    let mut groups: Vec<Group> = Vec::new();
    let items = split(terms);
    if items.len() > COLUMNS_MAX {
        return Err(clause.refuse(format!("GROUP BY has more than {COLUMNS_MAX} columns")));
    }
    for item in items {
        let Some(first) = item.first() else {
            return Err(clause.refuse("GROUP BY has an empty column"));
        };
        if first.is_any(&["GROUPING", "ROLLUP", "CUBE", "ALL", "DISTINCT"]) && item.len() > 1 {
            let name = first.text().to_ascii_uppercase();
            return Err(first.refuse(format!("{name} is not supported in GROUP BY")));
        }
        if let Some(found) = group_window(item)? {
            if window.is_some() || has_table_function {
                return Err(first.refuse("there can be only one window"));
            }
            window = Some(found);
            continue;
        }
        let window_column = match item {
            [name] if has_table_function => WINDOW_COLUMNS.iter().find(|known| name.is(known)),
            _ => None,
        };
        if let Some(column) = window_column {
            window_columns.push(*column);
            continue;
        }
        if let (Token::Number(..), 1) = (&first.token, item.len()) {
            let refusal = first.refuse("GROUP BY takes no positions");
            return Err(refusal.suggest("name the column"));
        }
        if !groups
            .iter()
            .any(|known| term::are_equal(&known.terms, item))
        {
            groups.push(Group {
                terms: item.to_vec(),
                name: None,
            });
        }
    }
    let has_bounds =
        window_columns.contains(&"window_start") && window_columns.contains(&"window_end");
    if has_table_function && !has_bounds {
        let refusal = clause.refuse("GROUP BY needs both window_start and window_end");
        return Err(refusal.suggest("without them, a group would never be complete"));
    }
    Ok((window, groups))
}

/// Sessions are formed for each group, so the partitions of the table function must be the groups.
fn check_partitions(
    window: &WindowCall,
    partitions: &[Vec<Term>],
    groups: &[Group],
) -> Result<(), Refusal> {
    let is_group = |terms: &Vec<Term>| {
        let mut groups = groups.iter();
        groups.any(|group| term::are_equal(&group.terms, terms))
    };
    let are_groups = partitions.len() == groups.len() && partitions.iter().all(is_group);
    if window.kind != Kind::Session || are_groups {
        return Ok(());
    }
    let columns: Vec<String> = groups
        .iter()
        .map(|group| text_of(&group.terms).text)
        .collect();
    let refusal = window.name.refuse(
        "the sessions are formed for each group, but PARTITION BY and GROUP BY have different \
         columns",
    );
    Err(refusal.suggest(match columns.as_slice() {
        [] => "leave out PARTITION BY".to_string(),
        [column] => format!("write PARTITION BY {column} after the table's name"),
        columns => format!(
            "write PARTITION BY ({}) after the table's name",
            columns.join(", ")
        ),
    }))
}

/// Kafka's topic names may have dots, so `shop.orders` without quotes names one topic.
fn text_of_topic(terms: &[Term]) -> Text {
    let mut topic = text_of(terms);
    topic.text = terms
        .iter()
        .map(|term| term.name().unwrap_or("."))
        .collect();
    topic
}

fn time_column(terms: &[Term]) -> Result<TimeColumn, Refusal> {
    match terms {
        [name] if name.is("_timestamp") => Ok(TimeColumn(None)),
        [name, ..] if name.is("PROCTIME") => {
            Err(name.refuse("PROCTIME() is not supported: windows go by the time of the records"))
        }
        terms => Ok(TimeColumn(Some(text_of(terms)))),
    }
}

/// The window as a declaration has it. As in Flink, a day has 24 hours here, and a week begins on
/// the weekday of the epoch.
fn declared(window: &WindowCall, offset_ms: i64) -> Result<Window, Refusal> {
    let refuse = |reason: &str| {
        let reason = format!("{}: {reason}", window.kind.name());
        window.name.refuse(reason)
    };
    if window.durations.iter().any(|duration| *duration <= 0) {
        return Err(refuse("the intervals must be greater than 0"));
    }
    if let [every, size] = window.durations[..]
        && size / every > OVERLAP_MAX
    {
        let reason = "the first interval is so short that a record would be in more than 100,000 \
                      windows";
        return Err(refuse(reason));
    }
    let time = Length::Time;
    let (kind, period_ms) = match (window.kind, &window.durations[..]) {
        (Kind::Tumble, &[size]) => (WindowKind::Tumbling { size: time(size) }, size),
        (Kind::Hop, &[every, size]) => {
            let kind = WindowKind::Hopping {
                size: time(size),
                every: time(every),
            };
            (kind, every)
        }
        (Kind::Cumulate, &[every, size]) if every > size => {
            return Err(refuse(
                "the first interval must not be longer than the second",
            ));
        }
        (Kind::Cumulate, &[every, size]) => {
            let kind = WindowKind::Cumulative {
                size: time(size),
                every: time(every),
            };
            (kind, size)
        }
        (Kind::Session, &[gap_ms]) => {
            let max_ms = None;
            (WindowKind::Session { gap_ms, max_ms }, gap_ms)
        }
        _ => return Err(refuse("has the wrong number of intervals")),
    };
    Ok(Window {
        kind,
        // Flink takes offsets of either sign; only the rest after whole periods matters.
        offset_ms: offset_ms.rem_euclid(period_ms),
        time_zone: None,
    })
}

#[cfg(test)]
mod tests;
