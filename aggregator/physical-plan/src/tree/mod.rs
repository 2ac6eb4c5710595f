//! A logical plan compiled into a tree of operators. `stream/operators/tree` has their state.
//!
//! ```text
//! combine:  record -> filter -> the columns that the query uses -> event | partial
//! merge:    events, partials -> operator -> operator … -> results
//! ```
//!
//! A row between two operators is an insert or a retraction, and has only the columns that the
//! operators above it use. Each operator has its own slots for them.
//!
//! **Delay.** An interval join can emit a row long after the row's time. The operators above it use
//! a watermark that is held back by that delay.

mod broadcast;
mod changes;
mod compile;
mod exact_time;
mod fill;
mod in_place;
mod inputs;
mod join;
mod lateness;
mod legacy;
mod lookup;
mod output;
mod over;
mod partials;
mod results;
mod row;
mod scan;
mod shuffle;
mod signature;
mod span;
mod stages;
mod stateful;
mod stateless;
mod times;
mod ttl;
mod unnest;

use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::encode::ColumnType;
use streamgauge_logical_plan::declaration::{JoinKind, Text};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::logical::{
    Firing, JoinBound, LogicalPlan, RankFunction, RecordField,
};

use crate::events::pattern::Pattern;
use crate::events::{Conditions, Input, JoinKey, Selection, split_source};
use crate::plan::Aggregation;
pub use broadcast::{BROADCAST_COUNTS, Broadcast, JOINED_EVENT};
pub use changes::{Action, Change};
pub use fill::Fill;
pub use in_place::ColumnMap;
pub use lateness::Lateness;
pub use lookup::{Lookup, Origin as TableOrigin, View};
pub use output::Output;
pub use over::{FirstKey, Over, OverCall, Reach};
pub use partials::Partials;
pub use row::Loaded;
pub use scan::{Scan, Upsert};
pub(crate) use shuffle::Shuffle;
pub use stages::{Local, Peers, Reorder, Route, Sorting, Stages, column_at, hash_bytes};
pub use unnest::Elements;

/// The maximum number of overlapping windows if a row is copied into each of its windows.
pub const OVERLAP_MAX: i64 = 1_000;

#[derive(Debug)]
pub struct Tree {
    pub inputs: Vec<Input>,
    /// The logical plan that the tree was compiled from, with its column types.
    pub logical: Option<Arc<LogicalPlan>>,
    /// One scan for each of `inputs`.
    pub scans: Vec<Scan>,
    /// The operators, each after its inputs. A node's index identifies its state in snapshots.
    pub nodes: Vec<Node>,
    /// See [`crate::plan::Plan::is_copartitioned`].
    pub(crate) shuffle: Option<Shuffle>,
    /// The indexes of the nodes that consume tagged partials, indexed by tag.
    pub tagged: Vec<usize>,
    /// The streams whose lookup joins can run in combine.
    pub broadcasts: Vec<Broadcast>,
    /// True if the query scans a single topic once, and no topic pattern can add another.
    pub(crate) has_one_topic: bool,
    /// True if the results are upserts: each replaces the previous one with its key.
    pub updates: bool,
    /// See [`LogicalPlan::has_row_ids`].
    pub has_row_ids: bool,
    /// Set if retention deletes old results. A current row is then rewritten, even if unchanged,
    /// once in each period of this length in which its key receives a record.
    pub rewrite_ms: Option<i64>,
    /// True if any input has `bad_values: null`, which then applies to all expressions.
    pub nulls_bad_values: bool,
    /// The result columns. Empty if the results have the columns of a topic or an aggregation.
    pub columns: Vec<(String, ColumnType)>,
    /// See [`streamgauge_logical_plan::declaration::Declaration::has_legacy_planner`].
    pub has_legacy_planner: bool,
    /// True if the query fits the declaration's fields. `results.rs` lists how its results differ.
    pub is_flat: bool,
    /// Set if the scans compute the results themselves, so that merge only writes them.
    pub selection: Option<Selection>,
    /// The windows of the joins with `same window`.
    pub join_windows: Option<WindowAssigner>,
    /// The canonical text of a flat query's `select` and `key`.
    pub(crate) selection_lines: Vec<String>,
    /// The UNNESTs of record fields, used to warn about fields that no element has.
    pub unnested: Vec<Unnested>,
    pub losers: Losers,
}

/// What happens to a window's rows that cannot reach the top-N above it. This does not affect the
/// results; see `stream/operators/pruning`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Losers {
    /// All rows go to the rank. With the legacy planner, any may become a dead letter on the way.
    Ranked,
    DroppedIfFinal,
    /// Dropped if the window is final, and otherwise stored in blocks. Needs `metadata.version` 33.
    SetAside,
}

/// An UNNEST of a list in the records.
#[derive(Debug)]
pub struct Unnested {
    pub list: RecordField,
    pub alias: String,
    /// The column names that follow the alias.
    pub columns: Vec<String>,
    /// The paths that are read in each element.
    pub read: Vec<String>,
}

#[derive(Debug)]
pub struct Node {
    pub kind: Kind,
    /// The input that consumes this node's rows; `None` for the root.
    pub parent: Option<Edge>,
    /// For each side: the slot of each column of its rows.
    pub slots: [Vec<usize>; 2],
    /// The position of the event time among the columns of each side; see `exact_time.rs`.
    pub time_columns: [Option<usize>; 2],
    /// The column name of each slot, for dead letters. Empty for an unnamed column.
    pub names: Vec<String>,
    /// How far the node's watermark is held back for the delay of its inputs.
    pub delay_ms: i64,
    /// The aggregate functions in the node's state.
    pub functions: Vec<AggregateFunction>,
    /// The source text that warnings about the node point to. `None` for the nodes at the root.
    pub place: Option<Text>,
    /// True if the node is above an aggregation. A value that cannot be computed is then NULL, as
    /// in the aggregation's own columns.
    pub is_over_results: bool,
    /// See [`streamgauge_logical_plan::logical::Relation::is_revised`].
    pub is_revised: bool,
}

/// The input of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Edge {
    pub node: usize,
    pub side: usize,
}

#[derive(Debug)]
pub enum Kind {
    Calc(Arc<Calc>),
    Unnest(Arc<Unnest>),
    Windows(Arc<Windows>),
    /// Turns upserts into inserts and retractions.
    Latest {
        ends_with_window: bool,
    },
    Aggregate(Arc<Aggregate>),
    Rank(Arc<Rank>),
    FirstSeen(Arc<FirstSeen>),
    Sort(Arc<Vec<SortKey>>),
    /// Retracts each row `length_ms` after its event time.
    TemporalFilter {
        length_ms: i64,
    },
    /// Merges the rows of a join's two inputs in event time order, and passes them to the join.
    Interleave,
    Over(Arc<Over>),
    Fill(Arc<Fill>),
    Join(Arc<Join>),
    Match(Arc<Match>),
    /// Writes the results. Each input row holds a result's value and key.
    Sink {
        updates: bool,
    },
}

/// A filter and a projection.
#[derive(Debug, Default)]
pub struct Calc {
    pub filter: Conditions,
    pub outputs: Vec<Output>,
    /// The slots whose latest time becomes the row's event time. If empty, that is unchanged.
    pub time: Vec<usize>,
}

/// An UNNEST. It adds a column for each of `names`, or one for the whole element, and then one for
/// the element's position.
#[derive(Debug)]
pub struct Unnest {
    pub elements: Elements,
    pub names: Vec<String>,
    pub is_outer: bool,
    /// The number of input columns that are copied to the output.
    pub kept: usize,
}

/// Assigns rows to windows, and adds the window's start, end and time as columns.
#[derive(Debug)]
pub struct Windows {
    pub assigner: WindowAssigner,
    /// True if closed windows are skipped, because an operator above has dropped their state.
    pub skips_closed: bool,
}

/// An aggregation. Unless it is the root, its output rows hold the window's start, end and time,
/// the grouping values, the result columns, and the key.
#[derive(Clone, Debug)]
pub struct Aggregate {
    pub aggregation: Aggregation,
    pub windows: Option<WindowAssigner>,
    pub firing: Firing,
    pub takes_retractions: bool,
    pub takes_partials: bool,
    /// True if it reads a column that has no [name](Node::names), such as a record's offset.
    pub reads_metadata: bool,
    pub is_root: bool,
    /// The encoded keys of the groups that emit a row even without input.
    pub totals: Vec<Vec<u8>>,
    pub time_to_live_ms: Option<i64>,
}

/// A top-N or a deduplication. It adds the rank as a column.
#[derive(Clone, Debug)]
pub struct Rank {
    pub partition_by: Vec<Output>,
    pub order_by: Vec<SortKey>,
    pub function: RankFunction,
    pub limit: usize,
    pub firing: Firing,
    pub takes_retractions: bool,
    /// False if nothing reads the rank, so that a row need not be revised when its rank changes.
    pub shows_rank: bool,
    /// True if the later row wins a tie, as when sorting by descending event or arrival time.
    pub prefers_later: bool,
    /// True if the first sort key is the processing time, and the rows are never retracted.
    pub is_by_arrival: bool,
    /// True if a temporal join needs all versions, and not only the last one of a batch.
    pub emits_each_change: bool,
    pub time_to_live_ms: Option<i64>,
}

#[derive(Clone, Debug)]
pub struct SortKey {
    pub value: Output,
    /// `value` as a typed expression, for warnings. `None` if it failed to compile.
    pub expression: Option<Expression>,
    pub is_descending: bool,
    pub nulls_first: bool,
    /// True if times are compared at full precision, and `infinity` counts as a time unless its
    /// type is STRING. False with the legacy planner.
    pub is_exact: bool,
    /// True if an epoch number counts as a time, so that the later row wins a tie.
    pub may_be_epoch: bool,
    /// True if a numeric string is sorted as a number.
    pub orders_numbers: bool,
}

#[derive(Debug)]
pub struct FirstSeen {
    pub by: Vec<Output>,
    pub within_ms: Option<i64>,
    pub passes_nulls: bool,
}

impl FirstSeen {
    /// True if `passes_nulls` is set and the encoded key has a NULL, so the row is no duplicate.
    #[inline]
    pub fn lacks_key(&self, mut key: &[u8]) -> bool {
        while let Some(length) = Value::encoded_length(key).filter(|_| self.passes_nulls) {
            if key.starts_with(&[0]) {
                return true;
            }
            key = key.get(length..).unwrap_or_default();
        }
        false
    }
}

/// A join. Its output rows have the left side's columns, followed by the right side's.
#[derive(Debug)]
pub struct Join {
    pub kind: JoinKind,
    pub bound: JoinBound,
    pub keys: [JoinKey; 2],
    pub residual: Conditions,
    /// With [`JoinBound::Nearest`]: the operand of each side, as a key that sorts the nearest
    /// right row last.
    pub nearest: Vec<SortKey>,
    pub time_of: Option<usize>,
    /// For an interval with exact times: whether its lower and its upper bound are exclusive.
    pub is_open: Option<[bool; 2]>,
    /// True if the join may retract a row that it has emitted unmatched.
    pub updates: bool,
    /// True if the input rows of each report arrive in event time order.
    pub is_interleaved: bool,
    /// Set for a temporal join, unless it has the legacy planner's state.
    pub lookup: Option<Lookup>,
    /// The slot of the right row's key in its table, if a temporal join needs it.
    pub right_key_slot: Option<usize>,
    /// True if the table's versions may use their record timestamps in place of a time field.
    pub has_substitute_times: bool,
    /// How long a row is kept after the time of its last possible match; `None` means for ever.
    pub kept_ms: Option<i64>,
}

/// A pattern. Its matches are JSON objects.
#[derive(Debug)]
pub struct Match {
    pub pattern: Arc<Pattern>,
    /// The pattern's canonical text.
    pub lines: Vec<String>,
    /// The paths in a match that become output columns. These follow the match's key and, if the
    /// node is revised, the text that identifies the match's first event.
    pub paths: Vec<Vec<PathStep>>,
    /// True if a row's time is `MATCH_ROWTIME()`, not the time at which the match became final.
    pub has_last_event_time: bool,
}

impl Kind {
    pub fn is_stateless(&self) -> bool {
        matches!(
            self,
            Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_) | Kind::Sink { .. }
        )
    }
}

impl Rank {
    /// True for a first-row deduplication without a TTL, whose losing rows can be dropped early.
    pub fn keeps_first_for_ever(&self) -> bool {
        let is_ascending = self.order_by.first().is_some_and(|it| !it.is_descending);
        self.limit == 1 && is_ascending && !self.takes_retractions && self.time_to_live_ms.is_none()
    }

    /// True if the rank only re-keys the rows of unbounded state below it by a declared key.
    pub fn materializes_upserts(&self) -> bool {
        self.order_by.is_empty() && self.prefers_later
    }
}

impl Tree {
    /// True unless the tree is a lone aggregate (a plain window or table), for which combine can
    /// determine when results are due.
    pub fn takes_events(&self) -> bool {
        !self.is_lone_aggregate()
    }

    /// True if an operator waits for the watermark of this source partition.
    pub fn waits(&self, source: i32) -> bool {
        self.scans
            .get(split_source(source).0)
            .is_some_and(|scan| scan.waits)
    }

    /// How long after the watermark passes a time the job may still write results for that time.
    pub fn result_delay_ms(&self) -> i64 {
        self.nodes.last().map_or(0, |root| root.delay_ms)
    }

    /// The nodes from the root down to the aggregation whose rows are the job's results, with only
    /// projections and filters between. Their conditions count as `having`.
    pub fn last_aggregation(&self) -> Vec<usize> {
        self.down_to_aggregation(self.nodes.len().checked_sub(1))
    }

    /// The nodes from `next` down to an aggregation, with only projections and filters between.
    /// Empty if `next` does not consume the results of exactly one aggregation.
    pub fn down_to_aggregation(&self, mut next: Option<usize>) -> Vec<usize> {
        let mut nodes = Vec::new();
        while let Some(at) = next {
            nodes.push(at);
            match self.nodes[at].kind {
                Kind::Aggregate(_) => return nodes,
                Kind::Calc(_) | Kind::Latest { .. } | Kind::Sink { .. } => {}
                _ => break,
            }
            let is_input =
                |below: &usize| self.nodes[*below].parent.is_some_and(|it| it.node == at);
            let mut inputs = (0..at).filter(is_input);
            let has_scans = self.scans.iter().any(|scan| scan.parent.node == at);
            next = inputs
                .next()
                .filter(|_| inputs.next().is_none() && !has_scans);
        }
        Vec::new()
    }

    /// The aggregation that feeds the `Latest` node `at`, if its windows are made of panes.
    pub fn windows_below(&self, at: usize) -> Option<&Arc<Aggregate>> {
        let below = &self.nodes[at.checked_sub(1)?];
        let (Kind::Aggregate(it), Kind::Latest { .. }) = (&below.kind, &self.nodes[at].kind) else {
            return None;
        };
        let has_panes = it.firing == Firing::PerWindow && !it.windows.as_ref()?.is_session();
        (has_panes && below.parent?.node == at).then_some(it)
    }

    /// The canonical text of the patterns.
    pub fn pattern_lines(&self) -> Vec<String> {
        let lines = self.nodes.iter().flat_map(|node| match &node.kind {
            Kind::Match(found) => found.lines.clone(),
            _ => Vec::new(),
        });
        lines.collect()
    }

    /// True if no operator keeps rows.
    pub fn is_stateless(&self) -> bool {
        self.nodes.iter().all(|node| node.kind.is_stateless())
    }

    /// How far a record may lag behind the watermark and still be accepted by the interval joins.
    pub fn grace_ms(&self) -> i64 {
        let graces = self.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Join(join) => join.bound.grace_ms(),
            _ => None,
        });
        graces.fold(0, i64::saturating_add)
    }

    /// The maximum distance between the time of a result and that of the record which completes it,
    /// counting only windows and intervals.
    pub fn reach_ms(&self) -> i64 {
        let reaches = self.nodes.iter().map(|node| match &node.kind {
            Kind::Windows(windows) if !self.is_flat => windows.assigner.reach_ms(),
            Kind::Aggregate(aggregate) if !aggregate.is_root => aggregate
                .windows
                .as_ref()
                .map_or(0, WindowAssigner::reach_ms),
            Kind::Match(found) => found.pattern.within_ms.unwrap_or(0),
            _ => 0,
        });
        reaches.fold(self.result_delay_ms(), i64::saturating_add)
    }
}
