//! The logical plan: a query as a tree of relational operators, whose expressions are trees too.
//!
//! SQL and YAML both lower to it, and `physical-plan/tree` turns it into operators. The fields of a
//! [`Declaration`](crate::declaration::Declaration) hold a *flat* query (`flat.rs`), and its `tree`
//! holds any other, *nested* one.

pub mod algebra;
mod binding;
mod changelog;
mod columns;
mod constants;
mod decorrelate;
mod display;
mod elements;
mod fields;
mod fill;
pub mod flat;
pub mod formula;
mod lateness;
mod names;
mod optimize;
mod over;
mod revision;
pub mod series;
mod temporal_filter;
mod time;
mod types;

use streamgauge_common::column::InternalNames;
use streamgauge_formats::decode::naming::{InputName, Schema};
use streamgauge_formats::source::Source;

use crate::declaration::{JoinKind, Pattern, Text, Window};
use crate::event_time::TimeSource;
use crate::expression::CompileError;
pub use crate::expression::{NamedScalar, Scalar, quoted};
pub use columns::{ColumnRef, Role, Source as ColumnSource};
pub use constants::{Elements, ListedRow, ONE_ROW_TOPIC, VALUES_MAX};
pub use decorrelate::{APPLIED, Correlation};
pub use elements::{RecordField, names_in};
pub use fields::{Additions, Distinct, Top};
pub use fill::{Fill, FillBound, FillSide};
pub use over::{Distribution, Exclusion, Frame, FrameUnit, Nth, Offset, Over, OverCall, Trailing};
pub use temporal_filter::TemporalFilter;
pub use time::TimeUse;

/// The maximum number of operators in a plan. Views are inlined, so a short script could otherwise
/// expand to very many.
pub const OPERATORS_MAX: usize = 90;
/// The maximum number of topics that a job reads. A topic that it reads twice counts twice.
pub const INPUTS_MAX: usize = 64;
/// The highest rank that a top-N query can keep.
pub const RANK_MAX: usize = 10_000;

/// The columns that windows add.
pub const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// A query plan, with the settings for writing its rows as result records.
#[derive(Clone, Debug)]
pub struct LogicalPlan {
    pub root: Relation,
    /// The columns that form the record key of results. If empty, the query's default key is used.
    pub key: Vec<String>,
    /// True if the record key is the plain value of its only column instead of a JSON object.
    pub has_raw_key: bool,
    /// True if the key is the PRIMARY KEY of a script's target table, so nothing may be added to
    /// it.
    pub has_primary_key: bool,
    /// The expressions of a computed key, evaluated over the input of the root projection.
    pub key_values: Vec<Scalar>,
    /// True if each result contains the whole record of each joined input, under the input's name.
    pub has_named_records: bool,
    /// True if only late records can revise the result rows, which are otherwise append-only.
    pub has_revised_rows: bool,
}

/// An operator with its inputs.
#[derive(Clone, Debug)]
pub struct Relation {
    pub operator: Operator,
    pub inputs: Vec<Relation>,
    /// The table name or alias that qualifies this relation's columns in the expressions above it.
    pub name: String,
    /// The source position for errors about the operator as a whole.
    pub place: Text,
    /// The typed columns, once the plan is complete. See [`Relation::derive_types`].
    pub types: Option<Vec<InputName>>,
    /// True if a late row makes the operator retract results; see `lateness.rs`.
    pub is_revised: bool,
}

#[derive(Clone, Debug)]
pub enum Operator {
    Scan(Box<Scan>),
    Filter(Scalar),
    TemporalFilter(TemporalFilter),
    Project(Project),
    Unnest(Unnest),
    /// Sets each row's event time to this value. Only in bounded queries, whose watermark is held
    /// back.
    Timed(Scalar),
    /// A window table function, which emits each row once for each window that contains it.
    Windows(Window),
    /// UNION ALL. Its inputs are projections with the same column names.
    Union,
    Join(Join),
    Aggregate(Aggregate),
    Match(Box<Match>),
    Rank(Rank),
    /// Deduplication, which keeps the first row to arrive for each key.
    FirstSeen(Distinct),
    Over(Over),
    Fill(Fill),
    /// Emits rows in event time order, and breaks ties by these keys.
    Sort(Vec<SortKey>),
}

/// A scan of one topic, or of several with the same kind of records.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    pub sources: Vec<Source>,
    pub schema: Schema,
    /// The planner's internal column and input names, which all scans of a query share.
    pub internal: InternalNames,
    /// The regular expression that chooses `sources`.
    pub topic_pattern: Option<Text>,
    /// Further topics discovered by the pattern, each with its index in the bindings' `discovered`.
    pub discovered: Vec<(usize, Source)>,
    pub changelog: ChangelogMode,
    /// True if the declaration sets `changelog` explicitly, so that bindings do not override it.
    pub is_changelog_declared: bool,
    /// True if the upserts are the results of another job's windows.
    pub has_results: bool,
    /// True if those results are single rows instead of windows; see `physical-plan/row_id`.
    pub has_rows: bool,
    /// The columns of PRIMARY KEY.
    pub primary_key: Vec<String>,
    /// The regular expressions that select change events by database and by table.
    pub included: [Option<Text>; 2],
    /// The option `key.format` of a script, for exports.
    pub key_format: Option<String>,
    /// The scan's time attribute, once the script or an operator sets it. Defaults to the job's
    /// `time`.
    pub time: Option<ScanTime>,
    /// True if the field in `time` was inferred to hold times only from its use in an ORDER BY.
    pub is_ordered_by_field: bool,
    /// True if a record whose `time` field is not a valid time falls back to the record timestamp.
    pub has_optional_time: bool,
    /// Set in a subquery that can read an outer query.
    pub outer_names: Option<OuterNames>,
    /// The fields that an ad hoc query treats as outer columns, since its sampled records lack
    /// them.
    pub absent_fields: Vec<String>,
    /// The delay in the table's WATERMARK clause.
    pub out_of_orderness_ms: i64,
    /// True if the table has a WATERMARK clause, unless its emit strategy is `on-event`.
    pub has_periodic_watermarks: bool,
    /// The columns that are `PROCTIME()`.
    pub processing_columns: Vec<String>,
    /// The column in the table's WATERMARK clause.
    pub watermark_column: Option<String>,
}

/// The unqualified names in a subquery that might belong to its outer query. They are read as
/// fields of the subquery's topics, but a name that no record has was probably meant as an outer
/// column.
#[derive(Clone, Debug)]
pub struct OuterNames {
    /// The line and the column of the subquery, which all its scans share.
    pub subquery: (usize, usize),
    /// Maps each name to the outer table that may have it.
    pub tables: std::collections::BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub enum ScanTime {
    Event(TimeSource),
    Processing,
}

/// How a source's records are interpreted: as inserts, upserts or change events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChangelogMode {
    /// Each record inserts a row.
    #[default]
    Append,
    /// Each record replaces the row with its key. A tombstone deletes the row.
    Upsert,
    /// A change event with `before`, `after` and `op`.
    Debezium,
    /// Change events with `data`, `old` and `type`. Only the current planner reads these.
    Maxwell,
    Canal,
}

#[derive(Clone, Debug, Default)]
pub struct Project {
    pub columns: Vec<NamedScalar>,
    /// The inputs without a schema whose fields `*` passes on.
    pub rest: Vec<usize>,
    /// The names of the fields that `*` leaves out.
    pub omitted: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Unnest {
    pub elements: Elements,
    /// The names of the output columns. If empty, the fields of each element are the columns.
    pub columns: Vec<String>,
    /// The column with the element's position, from 1.
    pub ordinality: Option<String>,
    /// True for LEFT JOIN: a row without elements is kept.
    pub is_outer: bool,
}

#[derive(Clone, Debug)]
pub struct Join {
    pub kind: JoinKind,
    pub on: Scalar,
    pub bound: JoinBound,
    /// The input from which a joined row takes its event time. If `None`, it takes the later time.
    pub time_of: Option<usize>,
    /// Whether the lower and the upper end of the interval are strict comparisons. For a strict
    /// end, `bound` holds the last whole millisecond inside the interval.
    pub is_open: [bool; 2],
}

/// The time constraint on which right rows a left row can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinBound {
    None,
    /// Right rows at most `before_ms` before or `after_ms` after the left row.
    Interval {
        before_ms: i64,
        after_ms: i64,
    },
    /// Right rows in the same window as the left row.
    Window,
    /// The versions of right rows that were valid at the left row's event time.
    AsOfEventTime,
    /// The current versions of right rows.
    AsOfProcessingTime,
    /// The closest right row that satisfies the last conjunct of the condition, an inequality with
    /// the left side first. Only in bounded queries.
    Nearest,
}

#[derive(Clone, Debug, Default)]
pub struct Aggregate {
    pub group_by: Vec<NamedScalar>,
    pub window: Option<Window>,
    /// Aggregates, and expressions over them.
    pub columns: Vec<NamedScalar>,
    pub having: Option<Scalar>,
    pub firing: Firing,
    /// The numbers of the empty grouping sets, which have a row even without input. That row has
    /// the number in the last `group_by` column, and NULL in the others.
    pub totals: Vec<i64>,
}

/// When a stateful operator emits its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Firing {
    /// After each batch. The state has no window at whose end it could be dropped.
    #[default]
    Continuous,
    /// At the end of each window, by the watermark or by the clock, and again for late rows.
    PerWindow,
    /// Once for each window, when nothing can revise it.
    Final,
}

#[derive(Clone, Debug)]
pub struct Match {
    pub pattern: Pattern,
    /// The pattern's partition key. `conditions` has the condition of each step.
    pub by: Vec<NamedScalar>,
    pub conditions: Vec<Scalar>,
    pub columns: Vec<NamedScalar>,
}

#[derive(Clone, Debug)]
pub struct Rank {
    pub partition_by: Vec<NamedScalar>,
    pub order_by: Vec<SortKey>,
    pub function: RankFunction,
    /// The highest rank that is kept. `None` until the outer query gives it.
    pub limit: Option<usize>,
    /// The name of the column with the rank.
    pub column: String,
    pub firing: Firing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RankFunction {
    RowNumber,
    Rank,
    DenseRank,
}

#[derive(Clone, Debug)]
pub struct SortKey {
    pub expression: Scalar,
    pub is_descending: bool,
    pub nulls_first: bool,
}

/// Why a plan cannot run.
#[derive(Clone, Debug)]
pub struct PlanError {
    pub place: Box<Text>,
    pub reason: String,
    pub suggestion: Option<String>,
}

impl PlanError {
    pub fn new(place: &Text, reason: impl Into<String>, suggestion: impl Into<String>) -> Self {
        PlanError {
            place: Box::new(place.clone()),
            reason: reason.into(),
            suggestion: Some(suggestion.into()),
        }
    }

    /// Converts the compile error of an expression at `place`.
    pub fn of(place: &Text, error: CompileError) -> Self {
        PlanError {
            place: Box::new(place.clone()),
            reason: error.reason,
            suggestion: error.suggestion,
        }
    }

    /// The error for a construct that needs a bounded query. `remedy` suggests an alternative.
    pub fn unbounded(place: &Text, construct: &str, remedy: &str) -> Self {
        let reason = format!("{construct} needs a query that ends, not a job or --follow");
        PlanError::new(place, reason, remedy)
    }
}

impl LogicalPlan {
    /// Creates a plan whose results use the query's default key.
    pub fn new(root: Relation) -> LogicalPlan {
        LogicalPlan {
            root,
            key: Vec::new(),
            has_raw_key: false,
            has_primary_key: false,
            key_values: Vec::new(),
            has_named_records: false,
            has_revised_rows: false,
        }
    }
}

impl Operator {
    /// The operator's expressions that may contain subqueries.
    pub fn expressions_mut(&mut self) -> Vec<&mut Scalar> {
        fn of_columns(columns: &mut [NamedScalar]) -> impl Iterator<Item = &mut Scalar> {
            columns.iter_mut().map(|column| &mut column.expression)
        }
        match self {
            Operator::Filter(value) | Operator::Timed(value) => vec![value],
            Operator::Join(join) => vec![&mut join.on],
            Operator::Project(project) => of_columns(&mut project.columns).collect(),
            Operator::Aggregate(it) => {
                Vec::from_iter(of_columns(&mut it.group_by).chain(of_columns(&mut it.columns)))
            }
            Operator::Rank(rank) => {
                let keys = rank.order_by.iter_mut().map(|key| &mut key.expression);
                of_columns(&mut rank.partition_by).chain(keys).collect()
            }
            Operator::Over(over) => {
                let mut all = Vec::from_iter(of_columns(&mut over.partition_by));
                all.extend(
                    over.order_by
                        .iter_mut()
                        .flatten()
                        .map(|key| &mut key.expression),
                );
                for (_, call) in &mut over.calls {
                    match call {
                        OverCall::Aggregate { call: value, .. }
                        | OverCall::Nth(value, _)
                        | OverCall::Interpolate(value) => all.push(value),
                        OverCall::Lag { value, default, .. } => {
                            all.push(value);
                            all.extend(default);
                        }
                        OverCall::Number(_) | OverCall::Distribution(_) => {}
                    }
                }
                all
            }
            Operator::Unnest(unnest) => match &mut unnest.elements {
                Elements::List(list) => vec![list],
                Elements::Rows(rows) => rows.iter_mut().flat_map(|row| &mut row.values).collect(),
                Elements::Watermark => Vec::new(),
            },
            _ => Vec::new(),
        }
    }
}

impl Relation {
    pub fn scan(scan: Scan, name: &str, place: &Text) -> Relation {
        Relation {
            operator: Operator::Scan(Box::new(scan)),
            inputs: Vec::new(),
            name: name.to_owned(),
            place: place.clone(),
            types: None,
            is_revised: false,
        }
    }

    /// Makes this relation the only input of an operator.
    pub fn then(self, operator: Operator, place: &Text) -> Relation {
        Relation {
            operator,
            name: self.name.clone(),
            inputs: vec![self],
            place: place.clone(),
            types: None,
            is_revised: false,
        }
    }

    /// Inserts an operator between this one and its input at index `input`.
    fn insert_below(&mut self, input: usize, operator: Operator) {
        let below = self.inputs.remove(input).then(operator, &self.place);
        self.inputs.insert(input, below);
    }

    /// This relation and all its descendants, in pre-order.
    pub fn all(&self) -> Vec<&Relation> {
        let below = self.inputs.iter().flat_map(Relation::all);
        std::iter::once(self).chain(below).collect()
    }

    /// All scans in this subtree, in the order of the job's inputs.
    pub fn scans(&self) -> impl Iterator<Item = &Scan> {
        let all = self.all().into_iter();
        all.filter_map(|relation| match &relation.operator {
            Operator::Scan(scan) => Some(&**scan),
            _ => None,
        })
    }

    /// Calls `visit` with each scan and its name, in the order of [`Relation::scans`].
    pub fn visit_scans(&mut self, visit: &mut impl FnMut(&mut Scan, &str)) {
        if let Operator::Scan(scan) = &mut self.operator {
            visit(scan, &self.name);
        }
        for input in &mut self.inputs {
            input.visit_scans(visit);
        }
    }

    pub fn patterns(&mut self) -> Vec<&mut Pattern> {
        let mut all = Vec::from_iter(self.inputs.iter_mut().flat_map(Relation::patterns));
        if let Operator::Match(found) = &mut self.operator {
            all.push(&mut found.pattern);
        }
        all
    }

    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        let mut discovered = Vec::from_iter(self.scans().flat_map(|scan| &scan.discovered));
        discovered.sort_by_key(|(position, _)| *position);
        let first = self.scans().flat_map(|scan| &scan.sources);
        first.chain(discovered.into_iter().map(|(_, source)| source))
    }
}

impl SortKey {
    /// Creates a sort key in which, as in Flink, NULL is less than every value.
    pub fn new(expression: Scalar, is_descending: bool) -> SortKey {
        SortKey {
            expression,
            is_descending,
            nulls_first: !is_descending,
        }
    }
}

impl JoinBound {
    /// How far a row may be behind the watermark and still find all its matches: half the interval,
    /// as in Flink. `None` unless the bound is an interval.
    pub fn grace_ms(self) -> Option<i64> {
        Some(self.length_ms()? / 2)
    }

    /// The length of the join interval. `None` for any other bound.
    pub fn length_ms(self) -> Option<i64> {
        match self {
            JoinBound::Interval {
                before_ms,
                after_ms,
            } => Some((before_ms + after_ms).max(0)),
            _ => None,
        }
    }
}
