//! Lowers the tables that a query makes itself: VALUES, series, UNNEST without a table before it,
//! and the one row of a SELECT without FROM. See `logical/constants.rs`.

use sqlparser::ast::BinaryOperator;
use sqlparser::tokenizer::Token;

use super::Refusal;
use super::condition::without_parentheses;
use super::from::{Generated, Table, Unnest as UnnestClause};
use super::interval::interval;
use super::query::{Definition, Lowering, Named, Target, rename};
use super::subquery::has_parameter;
use super::term::{Term, arguments, closing, scalar_of, split};
use super::zone::check_step;
use crate::query::declaration::{COLUMNS_MAX, Text};
use crate::query::logical::{
    Elements, ListedRow, NamedScalar, Operator, Project, Relation, Scalar, Unnest, VALUES_MAX,
};

/// A query that ends joins more constant rows than this by their keys, which is faster than
/// trying each of them.
const LISTED_ROWS_MAX: usize = 32;

impl Lowering {
    /// `rows` are the terms after the word VALUES.
    pub(super) fn values(
        &mut self,
        word: &Term,
        rows: &[Term],
        known: &[Definition<'_>],
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        let place = word.place();
        self.require_level_32(&place, "VALUES")?;
        self.count(word)?;
        let rows = Vec::from_iter(split(rows).into_iter().map(values_of));
        let width = rows.first().map_or(0, Vec::len);
        if rows.len() > VALUES_MAX || width > COLUMNS_MAX {
            let reason = format!("VALUES has more than {VALUES_MAX} rows or {COLUMNS_MAX} columns");
            return Err(word.refuse(reason).suggest("put them into a topic"));
        }
        for (number, row) in (1..).zip(&rows) {
            if row.iter().any(|value| value.is_empty()) {
                return Err(word.refuse(format!("row {number} of VALUES lacks a value")));
            }
            if row.len() != width {
                let count = row.len();
                let reason = format!("row {number} has {count} values, but the first has {width}");
                return Err(word.refuse(reason));
            }
        }
        let rows = Vec::from_iter(rows.into_iter().map(|row| ListedRow {
            conditions: Vec::new(),
            values: Vec::from_iter(row.into_iter().map(scalar_of)),
        }));
        let names = Vec::from_iter((1..=width).map(|number| format!("column{number}")));
        let mut relation = alone(Unnest::of_rows(rows, names, "$row"), known, &place);
        if !target.names.is_empty() {
            rename(&mut relation, target.names, "the list of its columns")?;
        }
        Ok(relation)
    }

    /// `None` for a topic, a view or a subquery. `before` is the word that leads to the table.
    pub(super) fn generated(
        &self,
        table: &Table<'_>,
        before: &Term,
        known: &[Definition<'_>],
    ) -> Result<Option<Relation>, Refusal> {
        Ok(Some(match (table.generated, &table.unnest) {
            (Some(Generated::OneRow), _) => {
                self.require_level_32(&before.place(), "SELECT without FROM")?;
                one_row(known, &before.place())
            }
            (Some(Generated::Series(name, terms)), _) => {
                let remedy = "list the rows with VALUES";
                self.require_bounded(&name.place(), &name.text().to_ascii_uppercase(), remedy)?;
                series(name, terms, &table.alias, known)?
            }
            (None, Some(unnest)) if self.is_bounded || !reads_fields(unnest) => {
                self.require_level_32(&before.place(), "UNNEST as the first table")?;
                elements(unnest, table, before, known)
            }
            (None, Some(_)) => {
                let refusal = before.refuse("UNNEST must follow the table with the array");
                return Err(refusal.suggest("write FROM orders CROSS JOIN UNNEST(items) AS item"));
            }
            (None, None) => return Ok(None),
        }))
    }

    /// Lets a join with constant rows do without state, if it can.
    pub(super) fn with_constants(&self, join: Relation) -> Result<Relation, Refusal> {
        Ok(join.with_constants_listed(match self.is_bounded {
            true => LISTED_ROWS_MAX,
            false => VALUES_MAX,
        })?)
    }

    /// Gives the constant rows of a job their source. Refuses a job that reads no topic.
    pub(super) fn supply_constants(&self, root: &mut Relation) -> Result<(), Refusal> {
        if !self.is_bounded {
            root.open_constants();
        }
        let Some(row) = root.all().into_iter().find(|it| it.is_one_row()) else {
            return Ok(());
        };
        let remedy = "join the rows with a topic, or write them to one with streamgauge produce";
        self.require_bounded(&row.place, "a statement without a topic", remedy)
    }
}

/// True if the list names a column, other than one of an outer query.
fn reads_fields(unnest: &UnnestClause<'_>) -> bool {
    !has_parameter(unnest.list) && !scalar_of(unnest.list).columns().is_empty()
}

/// The values of `(1, 2)`, `ROW(1, 2)` or `1`.
fn values_of(row: &[Term]) -> Vec<&[Term]> {
    match row {
        [open, inner @ .., _]
            if open.token == Token::LParen && closing(row, 0) == Some(row.len() - 1) =>
        {
            split(inner)
        }
        [word, ..] if word.is("ROW") => arguments(row).map_or(vec![row], split),
        _ => vec![row],
    }
}

fn one_row(known: &[Definition<'_>], place: &Text) -> Relation {
    let has_types = known.iter().any(|(_, it)| matches!(it, Named::Table(_)));
    Relation::one_row(has_types, place)
}

/// A table with only the columns that an UNNEST adds.
fn alone(unnest: Unnest, known: &[Definition<'_>], place: &Text) -> Relation {
    let mut relation = one_row(known, place).then(Operator::Unnest(unnest), place);
    relation.name = "$rows".to_owned();
    let all = relation.star(None, place).unwrap_or_default();
    relation.then(Operator::Project(all), place)
}

fn elements(
    unnest: &UnnestClause<'_>,
    table: &Table<'_>,
    before: &Term,
    known: &[Definition<'_>],
) -> Relation {
    let unnest = unnest.lowered(scalar_of(unnest.list), table);
    alone(unnest, known, &before.place())
}

/// `generate_series(start, stop[, step])`, or `range`, which leaves out `stop`. With an interval
/// as the step, the series counts the milliseconds after `start`.
fn series(
    name: &Term,
    terms: &[Term],
    column: &str,
    known: &[Definition<'_>],
) -> Result<Relation, Refusal> {
    let place = name.place();
    let (zero, one) = (Scalar::number(&place, 0), Scalar::number(&place, 1));
    let (start, stop, step) = match split(terms)[..] {
        [stop] => (zero.clone(), scalar_of(stop), None),
        [start, stop] => (scalar_of(start), scalar_of(stop), None),
        [start, stop, step] => (scalar_of(start), scalar_of(stop), Some(step)),
        _ => return Err(name.refuse(format!("{} takes a start, a stop and a step", name.text()))),
    };
    let number = Scalar::column(&place, &["number"]);
    let (bounds, value) = match step.map(without_parentheses) {
        Some(step @ [word, ..]) if word.is("INTERVAL") => {
            let step_ms = name.sign(Token::Number(interval(step, name)?.to_string(), false));
            check_step(step, name)?;
            let zoned = |time: Scalar| match name.zone() {
                Some(zone) => time.in_time_zone(zone),
                None => time,
            };
            let unit = Scalar::word(&place, None, "MILLISECOND");
            let last = [unit.clone(), start.clone(), stop];
            let last = Scalar::call(&place, "TIMESTAMPDIFF", &last);
            let time = Scalar::call(&place, "TIMESTAMPADD", &[unit, number.clone(), start]);
            ([zero, zoned(last), scalar_of(&[step_ms])], zoned(time))
        }
        step => ([start, stop, step.map_or(one, scalar_of)], number.clone()),
    };
    let unnest = Unnest {
        elements: Elements::List(Scalar::call(&place, "generate_series", &bounds)),
        columns: vec!["number".to_owned()],
        ordinality: None,
        is_outer: false,
    };
    let is_before_stop = number.binary(BinaryOperator::NotEq, &bounds[1]);
    let project = Project {
        columns: vec![NamedScalar::new(column, value)],
        rest: Vec::new(),
        omitted: Vec::new(),
    };
    Ok(alone(unnest, known, &place)
        .filtered(name.is("RANGE").then_some(is_before_stop))
        .then(Operator::Project(project), &place))
}
