//! Lowers tables that are not read from a topic: VALUES, series, UNNEST as the first table, and the
//! single row of a SELECT without FROM. See `logical/constants.rs`.

use streamgauge_common::expr::BinaryOperator;
use streamgauge_logical_plan::declaration::{COLUMNS_MAX, Text};
use streamgauge_logical_plan::logical::{
    Elements, ListedRow, NamedScalar, Operator, Relation, Scalar, Unnest, VALUES_MAX,
};
use streamgauge_logical_plan::syntax::{Expr, Kind, Refusal, Table, UnnestClause, Word};

use super::Lowering;
use super::query::Target;
use super::window::check_step;

/// The most constant rows that a bounded query joins by testing each row. Above this, a join by key
/// is faster.
const LISTED_ROWS_MAX: usize = 32;

impl Lowering<'_> {
    pub fn values(
        &mut self,
        word: &Word,
        rows: &[Vec<Expr>],
        target: Target<'_>,
    ) -> Result<Relation, Refusal> {
        let (place, width) = (word.place(), rows.first().map_or(0, Vec::len));
        self.refuse_if_legacy(&place, "VALUES")?;
        self.count(word)?;
        if rows.len() > VALUES_MAX || width > COLUMNS_MAX {
            let reason = format!("VALUES has more than {VALUES_MAX} rows or {COLUMNS_MAX} columns");
            return Err(word.refuse(reason).suggest("put them into a topic"));
        }
        let mut listed = Vec::new();
        for (number, row) in (1..).zip(rows) {
            if row.len() != width {
                let count = row.len();
                return Err(word.refuse(format!(
                    "row {number} has {count} values, but the first has {width}"
                )));
            }
            let values = row
                .iter()
                .map(|it| self.with_parameters(it).map(|it| self.scalar(&it)));
            listed.push(ListedRow {
                conditions: Vec::new(),
                values: values.collect::<Result<_, _>>()?,
            });
        }
        let names = Vec::from_iter((1..=width).map(|number| format!("column{number}")));
        target.named(self.alone(
            Unnest::of_rows(listed, names, &self.internal.free("$row")),
            &place,
        ))
    }

    pub fn one_row(&self, place: &Text) -> Result<Relation, Refusal> {
        self.refuse_if_legacy(place, "SELECT without FROM")?;
        Ok(Relation::one_row(self.has_types, place))
    }

    /// Lowers UNNEST as the first table in FROM. Errors point at `before`, the preceding word.
    pub fn elements(
        &self,
        unnest: &UnnestClause,
        table: &Table,
        before: &Word,
    ) -> Result<Relation, Refusal> {
        if !self.is_bounded && !unnest.list.is_correlated() && !unnest.list.is_constant() {
            let refusal = before.refuse("UNNEST must follow the table with the array");
            return Err(refusal.suggest("write FROM orders CROSS JOIN UNNEST(items) AS item"));
        }
        self.refuse_if_legacy(&before.place(), "UNNEST as the first table")?;
        Ok(self.alone(
            unnest_of(unnest, self.scalar(&unnest.list), table),
            &before.place(),
        ))
    }

    /// Lowers `generate_series(start, stop[, step])`, or `range`, which excludes `stop`. With an
    /// interval as the step, the series is generated as milliseconds after `start`.
    pub fn series(&self, call: &Expr, column: &str) -> Result<Relation, Refusal> {
        let (name, given) = (call.word(), call.arguments().unwrap_or_default());
        let place = name.place();
        self.require_bounded(
            &place,
            &name.text().to_ascii_uppercase(),
            "list the rows with VALUES",
        )?;
        let [start, stop, step] = match &given[..] {
            [stop] => [name.number(0), stop.clone(), name.number(1)],
            [start, stop] => [start.clone(), stop.clone(), name.number(1)],
            [start, stop, step] => [start, stop, step.unnested()].map(Expr::clone),
            _ => {
                return Err(
                    name.refuse(format!("{} takes a start, a stop and a step", name.text()))
                );
            }
        };
        let number = name.column("number");
        let (bounds, value) = if step.word().is("INTERVAL") {
            let (step_ms, unit) = (
                step.interval_ms()?,
                name.node(Kind::Other, "MILLISECOND", &[]),
            );
            check_step(&step, &name, self.zone)?;
            let last = name.call("TIMESTAMPDIFF", &[unit.clone(), start.clone(), stop]);
            (
                [name.number(0), last, name.number(step_ms)],
                name.call("TIMESTAMPADD", &[unit, number.clone(), start]),
            )
        } else {
            ([start, stop, step], number.clone())
        };
        let bounds = bounds.map(|it| self.scalar(&it));
        let unnest = Unnest {
            elements: Elements::List(Scalar::call(&place, "generate_series", &bounds)),
            columns: vec!["number".to_owned()],
            ordinality: None,
            is_outer: false,
        };
        let is_before_stop = self
            .scalar(&number)
            .binary(BinaryOperator::NotEq, &bounds[1]);
        let rows = self
            .alone(unnest, &place)
            .filtered(name.is("RANGE").then_some(is_before_stop));
        Ok(rows.with_only(vec![NamedScalar::new(column, self.scalar(&value))], &place))
    }

    /// Applies `unnest` to a single row, and keeps only the columns that it adds.
    fn alone(&self, unnest: Unnest, place: &Text) -> Relation {
        let mut relation =
            Relation::one_row(self.has_types, place).then(Operator::Unnest(unnest), place);
        relation.name = "$rows".to_owned();
        let all = self.all_of(&relation, place);
        relation.then(Operator::Project(all), place)
    }

    /// Replaces a join with constant rows by a stateless UNNEST, if possible.
    pub(super) fn with_constants(&self, join: Relation) -> Result<Relation, Refusal> {
        Ok(join.with_constants_listed(match self.is_bounded {
            true => LISTED_ROWS_MAX,
            false => VALUES_MAX,
        })?)
    }

    /// In a job, derives the constant rows from the first record of one of its topics. Rejects a
    /// job that reads no topic.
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

/// Builds the operator for an UNNEST table. The caller sets `is_outer` for an outer join.
pub(super) fn unnest_of(clause: &UnnestClause, list: Scalar, table: &Table) -> Unnest {
    let mut columns = table.columns.clone();
    let ordinality =
        (clause.has_ordinality).then(|| columns.pop().unwrap_or_else(|| "ordinality".to_owned()));
    if columns.is_empty() {
        columns.push(table.alias.clone());
    }
    Unnest {
        elements: match clause.is_watermark {
            true => Elements::Watermark,
            false => Elements::List(list),
        },
        columns,
        ordinality,
        is_outer: false,
    }
}
