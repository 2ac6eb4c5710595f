//! Derives the key and the time of a query's rows, so that alert rules and charts can read them as
//! time series. `operators.rs` and `join.rs` derive them for each operator from its inputs.
//!
//! Readers take a row's time from its record's timestamp, and its key from its columns. A revision
//! replaces the record with the same key, and a tombstone contains only that key. So if a query
//! revises its rows, each pair of series and window needs a distinct record key.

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
    /// The columns that identify a series, each with its path in a tombstone's record key.
    pub key: Vec<(String, Vec<PathStep>)>,
    /// The other columns, each with the window aggregate that computes it, if there is one.
    pub values: Vec<(String, Option<AggregateCall>)>,
    /// The formula of each of `values`.
    pub formulas: Vec<Formula>,
    /// The windows of the rows. `None` if their times are not aligned to windows.
    pub windows: Option<WindowAssigner>,
    /// If rows are revised: the path of the window's end or time in a tombstone's record key.
    pub window_in_key: Option<(Vec<PathStep>, Role)>,
    /// True if a series has at most one row in a window.
    pub is_unique: bool,
    /// True if a missing row means that its window had no records.
    pub is_complete: bool,
    pub kind: RowKind,
}

/// What a row means to an alert rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowKind {
    /// A value of a series, from a window or from OVER. It is valid until the next sample.
    Sample,
    /// An event with a key, such as a match of a pattern.
    KeyedEvent,
    /// An event that belongs to no series. After `select *`, it may have unknown columns.
    Event { has_unknown_columns: bool },
}

/// The results of another job that a scan reads.
pub struct Upstream {
    pub series: Series,
    /// True if the scan uses the record timestamp of the results as its event time.
    pub keeps_time: bool,
}

/// The inputs, other than the operators, for deriving the series of a job.
pub struct Context<'c> {
    /// Looks up the job results that a scan reads. `None` if its topic is not a time series.
    pub upstream: &'c dyn Fn(&Scan) -> Option<Upstream>,
    /// Compiles the columns of an aggregation into formulas.
    pub formulas: &'c dyn Fn(&Aggregate, &mut Projection, &AggregatedRows) -> Vec<Formula>,
    /// The columns of the declared `key`.
    pub key: &'c [String],
    pub has_raw_key: bool,
    /// True if a record can replace or delete an earlier one.
    pub revises: bool,
    /// True if event time comes from a clock, so that no operator needs to sort the rows.
    pub follows_clock: bool,
    pub has_legacy_planner: bool,
    /// True if the caller also accepts events that have no key or order.
    pub takes_events: bool,
}

/// Identifies a value by the operator that produces it. Columns that only forward the value have
/// the same lineage.
#[derive(Clone, Debug, PartialEq)]
struct Lineage {
    operator: *const Relation,
    column: String,
}

#[derive(Clone, Debug)]
struct KeyPart {
    /// The name as written in the query.
    name: String,
    /// The columns that hold this part's value. Any one of them can be used.
    columns: Vec<Lineage>,
    /// The path of this part in the [key of the row](Origin::RowKey).
    path: Vec<PathStep>,
}

#[derive(Clone, Debug)]
enum Key {
    /// The rows have no key, for the given reason.
    Missing(&'static str),
    /// A fallback key made of a join's equality columns. Any other key replaces it.
    Joined(Vec<KeyPart>),
    /// Several rows with the same time can have this key.
    Shared(Vec<KeyPart>),
    /// At most one row in a window has this key.
    Unique(Vec<KeyPart>),
}

/// The derived properties of a relation's rows, such as their key and windows.
#[derive(Clone, Debug)]
pub struct Rows {
    key: Key,
    /// Set if each row's time is the last millisecond of one of these windows.
    windows: Option<WindowAssigner>,
    /// The columns that hold the bounds of a row's window.
    bounds: Vec<(Lineage, Role)>,
    window_in_key: Option<(Vec<PathStep>, Role)>,
    /// True if no row arrives behind the watermark by more than a known lateness.
    follows_watermark: bool,
    is_complete: bool,
    /// True for the unfiltered rows of OVER. A filter may drop the row that would resolve an alert.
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
    /// Derives the time series of a query; call it on the root. An error explains why the rows are
    /// not a time series, and what to add.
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
        // Move time columns to the end, because a chart initially shows the first column.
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

    /// The output columns whose names are known, each with its lineage.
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
        // Drop names that need escaping, since alert records and labels write them unescaped.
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
            // Also match by name: after a full join, a window bound is a COALESCE of both sides.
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
