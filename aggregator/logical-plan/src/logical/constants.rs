//! Rows that come from no topic: VALUES, a SELECT without FROM, and a series.
//!
//! They are computed from the only row of [`ONE_ROW_TOPIC`], which a bounded query supplies itself.
//! Where possible, a join with constant rows becomes an [`Unnest`], which is stateless and
//! preserves the event times of the other side. Elsewhere, a job computes them from an *opening
//! row*: the first result of counting the records of one of its topics.

use streamgauge_common::declared::DeclaredType;
use streamgauge_formats::decode::naming::Schema;
use streamgauge_formats::source::Source;

use super::{
    Aggregate, ChangelogMode, ColumnRef, Distinct, JoinBound, NamedScalar, Operator, PlanError,
    Relation, Scalar, Scan, Unnest,
};
use crate::declaration::Text;

/// A virtual single-row topic, from which an ad hoc query computes its constant rows.
pub const ONE_ROW_TOPIC: &str = "__streamgauge_one_row";
/// The maximum number of rows in VALUES.
pub const VALUES_MAX: usize = 1_000;
/// Limit on the total expression text that inlining constant rows into one join may generate.
const WRITTEN_BYTES_MAX: usize = 1 << 20;

/// A row that an [`Unnest`] joins to each row of its input. Its expressions are over that input.
#[derive(Clone, Debug, Default)]
pub struct ListedRow {
    /// The row is left out unless all of these hold.
    pub conditions: Vec<Scalar>,
    pub values: Vec<Scalar>,
}

/// The elements that an [`Unnest`] joins to each row.
#[derive(Clone, Debug)]
pub enum Elements {
    /// The elements of an array, or the entries of a map.
    List(Scalar),
    Rows(Vec<ListedRow>),
    /// One row, holding the current watermark at the time that the input row arrives.
    Watermark,
}

impl Unnest {
    /// Creates an unnest of listed rows. `ordinality` names the column with each row's number.
    pub fn of_rows(rows: Vec<ListedRow>, columns: Vec<String>, ordinality: &str) -> Unnest {
        Unnest {
            elements: Elements::Rows(rows),
            columns,
            ordinality: Some(ordinality.to_owned()),
            is_outer: false,
        }
    }
}

impl Relation {
    /// A relation with one row and no columns. With `has_types`, expressions over it use the
    /// arithmetic of declared tables.
    pub fn one_row(has_types: bool, place: &Text) -> Relation {
        let types = has_types.then(|| ("$none".to_owned(), DeclaredType::BIGINT));
        let scan = Scan {
            sources: vec![Source {
                topic: ONE_ROW_TOPIC.to_owned(),
                ..Source::default()
            }],
            schema: Schema {
                is_closed: true,
                types: Vec::from_iter(types),
                ..Schema::default()
            },
            ..Scan::default()
        };
        Relation::scan(scan, "", place)
    }

    pub fn is_one_row(&self) -> bool {
        let is_meant = |source: &Source| source.topic == ONE_ROW_TOPIC;
        matches!(&self.operator, Operator::Scan(scan) if scan.sources.iter().any(is_meant))
    }

    pub fn is_opening_row(&self) -> bool {
        let is_total = |it: &Relation| matches!(it.operator, Operator::Aggregate(_));
        matches!(&self.operator, Operator::FirstSeen(it) if it.by.is_empty() && it.column.is_none())
            && self.inputs.iter().all(is_total)
    }

    /// Replaces each [single-row scan](Relation::one_row) by an opening row: the first result of
    /// counting a topic's records. Does nothing if the plan reads no topic.
    pub fn open_constants(&mut self) {
        let topics = self.all().into_iter().filter(|it| it.inputs.is_empty());
        // Prefer an append-only topic, since counting a changelog would keep its rows in state.
        let is_changelog =
            |it: &&Relation| it.scans().any(|it| it.changelog != ChangelogMode::Append);
        let topic = topics
            .filter(|it| !it.is_one_row())
            .min_by_key(is_changelog);
        if let Some(mut topic) = topic.cloned() {
            topic.visit_scans(&mut |scan, _| scan.outer_names = None);
            self.open_with(&topic);
        }
    }

    fn open_with(&mut self, topic: &Relation) {
        if !self.is_one_row() {
            return self.inputs.iter_mut().for_each(|it| it.open_with(topic));
        }
        let count = Aggregate {
            columns: vec![NamedScalar::new("$rows", Scalar::row_count(&self.place))],
            ..Aggregate::default()
        };
        self.inputs = vec![topic.clone().then(Operator::Aggregate(count), &self.place)];
        self.operator = Operator::FirstSeen(Distinct {
            by: Vec::new(),
            within_ms: None,
            column: None,
            passes_nulls: false,
        });
    }

    /// Finds the opening row of any constant rows that a regular join keeps in its state.
    pub fn stored_constants(&self) -> Option<&Relation> {
        let is_regular = |it: &&Relation| matches!(&it.operator, Operator::Join(it) if it.bound == JoinBound::None);
        let joins = self.all().into_iter().filter(is_regular);
        joins.flat_map(Relation::all).find(|it| it.is_opening_row())
    }

    /// True if the relation has only constant rows that [`Relation::with_constants_listed`] can
    /// inline.
    pub fn is_constant(&self) -> bool {
        let mut budget = WRITTEN_BYTES_MAX;
        self.constant_rows(&mut budget).is_some()
    }

    /// Replaces an inner or a left join with at most `rows_max` constant rows by an [`Unnest`].
    pub fn with_constants_listed(mut self, rows_max: usize) -> Result<Relation, PlanError> {
        let (Operator::Join(join), [left, right]) = (&self.operator, &self.inputs[..]) else {
            return Ok(self);
        };
        let mut budget = WRITTEN_BYTES_MAX;
        let is_regular = join.bound == JoinBound::None && !join.kind.keeps_right();
        let rows = is_regular.then(|| right.constant_rows(&mut budget));
        let Some(mut rows) = rows.flatten().filter(|rows| rows.len() <= rows_max) else {
            return Ok(self);
        };
        self.inputs_of(&join.on)
            .map_err(|error| PlanError::of(&join.on, error))?;
        let width = left.scope().len();
        let Some(on) = self.for_each_row(&join.on, width, &rows, &mut budget) else {
            return Ok(self);
        };
        for (row, on) in rows.iter_mut().zip(on) {
            row.conditions.push(on);
        }
        let Some(table) = right.scope().pop() else {
            return Ok(self);
        };
        self.operator = Operator::Unnest(Unnest {
            is_outer: join.kind.keeps_left(),
            ..Unnest::of_rows(rows, table.schema.columns, "$row")
        });
        self.name = table.name;
        self.inputs.truncate(1);
        Ok(self)
    }

    /// The rows of the last input in the scope, if the whole relation is made of constants.
    fn constant_rows(&self, budget: &mut usize) -> Option<Vec<ListedRow>> {
        match (&self.operator, &self.inputs[..]) {
            _ if self.is_one_row() => Some(vec![ListedRow::default()]),
            (Operator::Unnest(unnest), [input]) if input.is_one_row() && !unnest.is_outer => {
                let Elements::Rows(rows) = &unnest.elements else {
                    return None;
                };
                // Reject values that read a column, whose name would resolve to the join's other
                // side.
                let mut values = rows.iter().flat_map(|row| &row.values);
                let is_constant = |it| input.columns_of(it).is_ok_and(|read| read.is_empty());
                values.all(is_constant).then(|| rows.clone())
            }
            (Operator::Filter(condition), [input]) => {
                let (mut rows, last) = (input.constant_rows(budget)?, input.scope().len() - 1);
                let conditions = input.for_each_row(condition, last, &rows, budget)?;
                for (row, condition) in rows.iter_mut().zip(conditions) {
                    row.conditions.push(condition);
                }
                Some(rows)
            }
            (Operator::Project(project), [input]) => {
                let (below, last) = (input.constant_rows(budget)?, input.scope().len() - 1);
                let mut rows = Vec::from_iter(below.iter().map(|row| ListedRow {
                    conditions: row.conditions.clone(),
                    values: Vec::new(),
                }));
                for column in &project.columns {
                    let values = input.for_each_row(&column.expression, last, &below, budget)?;
                    for (row, value) in rows.iter_mut().zip(values) {
                        row.values.push(value);
                    }
                }
                Some(rows)
            }
            (Operator::Union, parts) => {
                let parts = parts.iter().map(|part| part.constant_rows(budget));
                Some(parts.collect::<Option<Vec<_>>>()?.concat())
            }
            _ => None,
        }
    }

    /// Returns a copy of `expression` for each of `rows`, with the columns of input number `table`
    /// replaced by that row's values. `None` on failure, or if the text exceeds `budget`.
    fn for_each_row(
        &self,
        expression: &Scalar,
        table: usize,
        rows: &[ListedRow],
        budget: &mut usize,
    ) -> Option<Vec<Scalar>> {
        let columns = self.scope().into_iter().nth(table)?.schema.columns;
        let mut positions = Vec::new();
        for name in expression.columns() {
            positions.push(match self.column(&name) {
                ColumnRef::Of(input, _) if input != table => None,
                own => Some(columns.iter().position(|it| own.name() == Some(it))?),
            });
        }
        let mut written = Vec::new();
        for row in rows {
            let mut positions = positions.iter();
            let one = expression.with_columns(&mut |name| match positions.next()? {
                Some(at) => row.values.get(*at).cloned(),
                None => Some(name.clone()),
            })?;
            *budget = budget.checked_sub(one.text.len())?;
            written.push(one);
        }
        Some(written)
    }
}
