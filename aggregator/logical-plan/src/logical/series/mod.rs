//! Derives the key and the time of a query's rows, so that alert rules and charts can read them as
//! time series. `operators.rs` and `join.rs` derive them for each operator from its inputs.
//!
//! Readers take a row's time from its record's timestamp, and its key from its columns. A revision
//! replaces the record with the same key, and a tombstone has nothing but that key. So if a query
//! revises its rows, each series and window must have a record key of its own.

mod join;
mod operators;

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_formats::decode::naming::Origin;
use streamgauge_formats::decode::{PathStep, Projection};

use super::columns::Source;
use super::formula::{AggregatedRows, Formula};
use super::{Aggregate, ColumnRef, Operator, Relation, Role, Scalar, Scan, WINDOW_COLUMNS};
use crate::expression::AggregateCall;

/// The rows of a job as time series.
#[derive(Clone, Debug)]
pub struct Series {
    /// The columns that name a series, each with its place in the key of a tombstone.
    pub key: Vec<(String, Vec<PathStep>)>,
    /// The other columns, each with the aggregate of the row's window whose value it is.
    pub values: Vec<(String, Option<AggregateCall>)>,
    /// The formula of each of `values`.
    pub formulas: Vec<Formula>,
    /// `None` if the rows come at any time.
    pub windows: Option<WindowAssigner>,
    /// If rows are revised: the place of the window's end or time in the key of a tombstone.
    pub window_in_key: Option<(Vec<PathStep>, Role)>,
    /// True if a series has at most one row in a window.
    pub is_unique: bool,
    /// True if a window without a row had no records.
    pub is_complete: bool,
    pub kind: RowKind,
}

/// What a row means to an alert rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowKind {
    /// The value of a series, from a window or from OVER. It holds until the next one.
    Sample,
    /// Something that happened to a key, such as a match of a pattern.
    KeyedEvent,
    /// An event that belongs to no series. `select *` may have passed on columns of any name.
    Event { has_unknown_columns: bool },
}

/// The results of another job that a scan reads.
pub struct Upstream {
    pub series: Series,
    /// True if the scan's event time is the timestamp of the results.
    pub keeps_time: bool,
}

/// What the derivation needs to know beyond the operators.
pub struct Context<'c> {
    /// `None` for a topic whose records are no time series.
    pub upstream: &'c dyn Fn(&Scan) -> Option<Upstream>,
    /// Compiles the columns of an aggregation.
    pub formulas: &'c dyn Fn(&Aggregate, &mut Projection, &AggregatedRows) -> Vec<Formula>,
    /// The columns of the declared `key`.
    pub key: &'c [String],
    pub has_raw_key: bool,
    /// True if a record can replace or delete an earlier one.
    pub revises: bool,
    /// True if the event times are those of a clock, so that no operator needs to order them.
    pub follows_clock: bool,
    pub has_legacy_planner: bool,
    /// True if events without a key or an order will do.
    pub takes_events: bool,
}

/// A value, named by the operator that makes it. Columns that only pass it on are equal to it.
#[derive(Clone, Debug, PartialEq)]
struct Lineage {
    operator: *const Relation,
    column: String,
}

#[derive(Clone, Debug)]
struct KeyPart {
    /// As the query spells it.
    name: String,
    /// Any of these has its value.
    columns: Vec<Lineage>,
    /// Its place in the [key of the row](Origin::RowKey).
    path: Vec<PathStep>,
}

#[derive(Clone, Debug)]
enum Key {
    /// Holds the reason.
    Missing(&'static str),
    /// The equalities of a join. Any other key takes their place.
    Joined(Vec<KeyPart>),
    /// Several rows can have this key at one time.
    Shared(Vec<KeyPart>),
    /// One row in a window has this key.
    Unique(Vec<KeyPart>),
}

/// What is known of the rows of a relation.
#[derive(Clone, Debug)]
pub struct Rows {
    key: Key,
    /// Set while each row has the last millisecond of one of these windows as its time.
    windows: Option<WindowAssigner>,
    /// The columns with the bounds of that window.
    bounds: Vec<(Lineage, Role)>,
    window_in_key: Option<(Vec<PathStep>, Role)>,
    /// True if no row follows a watermark that has passed it, except within a known lateness.
    follows_watermark: bool,
    is_complete: bool,
    /// True for all rows of OVER. After a filter, none may follow that ends an alert.
    are_samples: bool,
    aggregates: Vec<(Lineage, AggregateCall)>,
    formulas: Vec<(Lineage, Formula)>,
    /// The fields that topics without a schema are known to have.
    fields: Vec<(String, Lineage)>,
    /// The columns that hold a time of any kind.
    times: Vec<Lineage>,
}

const NO_ORDER: &str = "its rows are single records in the order of their arrival; help: aggregate \
                        them in a window, or add a window function with PARTITION BY and ORDER BY \
                        a time";

impl Relation {
    /// Call this on the root. An error says why the rows are no time series, and what to add.
    pub fn series(&self, context: &Context<'_>) -> Result<Series, String> {
        let rows = self.rows(context).map_err(str::to_owned)?;
        match self.keyed_series(&rows, context) {
            Err(_) if context.takes_events && rows.are_events() => Ok(self.events(&rows)),
            series => series,
        }
    }

    fn events(&self, rows: &Rows) -> Series {
        let names = self.outputs(rows).into_iter().map(|(name, _)| (name, None));
        let has_unknown_columns =
            !matches!(&self.operator, Operator::Project(it) if it.rest.is_empty());
        Series {
            values: names.collect(),
            kind: RowKind::Event {
                has_unknown_columns,
            },
            ..rows.keyed(Vec::new(), None, true)
        }
    }

    fn keyed_series(&self, rows: &Rows, context: &Context<'_>) -> Result<Series, String> {
        if context.revises && rows.windows.is_none() {
            return Err(
                "it revises rows that do not have the time of a window; help: aggregate the \
                        records in a window first, and then order and join by window_time"
                    .to_owned(),
            );
        }
        if !rows.follows_watermark && !context.follows_clock {
            return Err(NO_ORDER.to_owned());
        }
        let mut columns = self.outputs(rows);
        let mut series = match context.key {
            [] => rows.by_own_key(&columns, context)?,
            _ => rows.by_declared_key(&columns, context)?,
        };
        series.is_unique &= series.windows.is_some();
        series.window_in_key.take_if(|_| !context.revises);
        columns.retain(|(name, _)| {
            !WINDOW_COLUMNS.contains(&name.as_str()) && series.key.iter().all(|it| it.0 != *name)
        });
        // A chart begins with the first column.
        columns.sort_by_key(|(_, column)| rows.times.contains(column));
        series.formulas = Vec::from_iter(columns.iter().map(|it| match series.is_unique {
            true => rows.formula(&it.1),
            false => Formula::Unknown,
        }));
        series
            .values
            .extend(columns.into_iter().map(|(name, column)| {
                let call = rows.aggregates.iter().find(|it| it.0 == column);
                let call = call.filter(|_| series.is_unique);
                (name, call.map(|(_, call)| call.clone()))
            }));
        match series.values.is_empty() {
            true => Err(
                "its rows have no column beside their key and time; help: select the values by name"
                    .to_owned(),
            ),
            false => Ok(series),
        }
    }

    /// The columns of the results that are known by name.
    fn outputs(&self, rows: &Rows) -> Vec<(String, Lineage)> {
        let names = self.scope().into_iter().flat_map(|it| it.schema.columns);
        let mut columns = Vec::from_iter(names.map(|name| (name.clone(), self.named(&name))));
        if matches!(&self.operator, Operator::Project(it) if it.rest.len() == 1) {
            let of_key = rows.key.parts().iter().flat_map(|part| {
                (part.columns.iter()).map(|column| (part.name.clone(), column.clone()))
            });
            for (name, column) in rows.fields.iter().cloned().chain(of_key) {
                if self.named(&name) == column && columns.iter().all(|it| it.0 != name) {
                    columns.push((name, column));
                }
            }
        }
        // Alert records and labels spell the names of columns without escapes.
        let needs_escape = |letter: char| letter.is_control() || "\"\\".contains(letter);
        columns.retain(|(name, _)| !name.contains(needs_escape));
        columns
    }

    fn named(&self, name: &str) -> Lineage {
        self.lineage(&ColumnRef::Of(0, Origin::named(name)))
    }

    fn lineage_of(&self, expression: &Scalar) -> Lineage {
        self.lineage(&self.column(expression))
    }

    fn lineage(&self, column: &ColumnRef) -> Lineage {
        if let Source::Input(input, below) = self.source_of(column)
            && let Some(input) = self.inputs.get(input)
        {
            return input.lineage(&below);
        }
        Lineage {
            operator: self,
            column: match column {
                ColumnRef::Of(input, origin) => format!("{input} {origin:?}"),
                ColumnRef::Expression(it) | ColumnRef::TimeField(_, it) => it.text.clone(),
            },
        }
    }
}

impl Rows {
    fn by_own_key(
        &self,
        columns: &[(String, Lineage)],
        context: &Context<'_>,
    ) -> Result<Series, String> {
        let selected = |part: &KeyPart| {
            let column = columns.iter().find(|it| part.columns.contains(&it.1))?;
            Some((column.0.clone(), part.path.clone()))
        };
        let declare = format!(
            "declare the columns that name a series, as in key: [host{}]",
            if context.revises { ", window_end" } else { "" }
        );
        let mut key = Vec::new();
        match &self.key {
            Key::Missing(cause) => return Err(format!("{cause}; {declare}")),
            Key::Joined(_) | Key::Shared(_) if context.revises => {
                return Err(format!(
                    "it revises its rows, and a series may have several in a window; help: \
                     {declare}"
                ));
            }
            Key::Joined(parts) | Key::Shared(parts) | Key::Unique(parts) => {
                for part in parts {
                    let column = selected(part).ok_or_else(|| {
                        let name = &part.name;
                        format!(
                            "its rows lack their key '{name}'; help: select it as it is, or \
                             {declare}"
                        )
                    })?;
                    if key.iter().all(|(name, _)| *name != column.0) {
                        key.push(column);
                    }
                }
            }
        }
        let is_unique = matches!(self.key, Key::Unique(_));
        Ok(self.keyed(key, self.window_in_key.clone(), is_unique))
    }

    fn by_declared_key(
        &self,
        columns: &[(String, Lineage)],
        context: &Context<'_>,
    ) -> Result<Series, String> {
        let (mut key, mut values, mut window_in_key) = (Vec::new(), Vec::new(), None);
        for name in context.key {
            let Some((_, column)) = columns.iter().find(|it| it.0 == *name) else {
                return Err(format!(
                    "its rows lack their key '{name}'; help: select it by that name"
                ));
            };
            // After a full join, a bound is the COALESCE of two.
            match self.role(column).or(role_named(name)) {
                Some(Role::WindowStart) => {}
                Some(role) => window_in_key = Some((member(name), role)),
                None if self.times.contains(column) => {}
                None => {
                    key.push((name.clone(), member(name)));
                    values.push(column);
                }
            }
        }
        if context.revises && (window_in_key.is_none() || context.has_raw_key) {
            return Err(
                "the rows of a window replace those of the window before; help: select window_end, \
                        and add it to key"
                    .to_owned(),
            );
        }
        let is_declared = |part: &KeyPart| part.columns.iter().any(|it| values.contains(&it));
        let is_whole = matches!(&self.key, Key::Unique(parts) if parts.iter().all(is_declared));
        Ok(self.keyed(key, window_in_key, context.revises || is_whole))
    }

    fn keyed(
        &self,
        key: Vec<(String, Vec<PathStep>)>,
        window_in_key: Option<(Vec<PathStep>, Role)>,
        is_unique: bool,
    ) -> Series {
        Series {
            key,
            values: Vec::new(),
            formulas: Vec::new(),
            windows: self.windows.clone(),
            window_in_key,
            is_unique,
            is_complete: self.is_complete,
            kind: match self.are_events() {
                true => RowKind::KeyedEvent,
                false => RowKind::Sample,
            },
        }
    }

    fn are_events(&self) -> bool {
        self.windows.is_none() && !self.are_samples
    }

    fn formula(&self, column: &Lineage) -> Formula {
        let known = self.formulas.iter().rfind(|it| it.0 == *column);
        known.map(|it| it.1.clone()).unwrap_or_default()
    }

    fn role(&self, column: &Lineage) -> Option<Role> {
        let bound = self.bounds.iter().find(|(bound, _)| bound == column);
        bound.map(|(_, role)| *role)
    }
}

impl Key {
    fn parts(&self) -> &[KeyPart] {
        match self {
            Key::Missing(_) => &[],
            Key::Joined(parts) | Key::Shared(parts) | Key::Unique(parts) => parts,
        }
    }
}

fn member(name: &str) -> Vec<PathStep> {
    vec![PathStep::Field(name.to_owned())]
}

/// The roles of [`WINDOW_COLUMNS`].
const ROLES: [Role; 3] = [Role::WindowStart, Role::WindowEnd, Role::WindowTime];

fn role_named(name: &str) -> Option<Role> {
    let mut roles = WINDOW_COLUMNS.iter().zip(ROLES);
    roles.find_map(|(known, role)| (*known == name).then_some(role))
}
