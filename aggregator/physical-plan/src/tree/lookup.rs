//! Compiles the right side of a temporal join: a table with the versions of each key.
//!
//! A changelog of inserts and retractions orders versions only by arrival. So where the rows are
//! already versions, the join consumes them directly and applies the view's filters and projections
//! to each one. Their arrival order then does not matter.

use std::sync::Arc;

use streamgauge_common::timestamp::TimeReading;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::{FlowColumn, Origin as Place};
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::event_time::{EventTime, TimeSource};
use streamgauge_logical_plan::expression::Containment;
use streamgauge_logical_plan::logical::{
    self, ChangelogMode, JoinBound, Operator, RankFunction, Relation, Scalar, ScanTime, TimeUse,
};

use super::compile::{Compiler, Need, Stream, Wanted};
use super::{Calc, Kind, Lateness, Node, Output, Rank};
use crate::events::may_have_time;

/// The table of a temporal join.
#[derive(Debug)]
pub struct Lookup {
    pub origin: Origin,
    /// True if the join's key is the key of the table's records, and nothing else.
    pub is_by_key: bool,
    /// How far left rows are expected to lag behind the watermark.
    pub kept_ms: i64,
    /// If set, the first sort key of [`Origin::Latest`] counts as a time only if this parses it.
    pub optional_time: Option<TimeReading>,
    /// Set if the join has no equality key, and looks up rows by range containment instead.
    pub range: Option<Containment>,
}

/// Where the versions of a table come from.
#[derive(Debug)]
pub enum Origin {
    /// The records of changelog topics. Each of their scans has a [`View`].
    Records,
    /// The input rows of a rank that keeps one row per key, with their column count.
    Latest(Arc<Rank>, usize, View),
    /// The inserts and retractions of any other relation.
    Changes,
}

/// The filters and projections between a version and the join, each with its number of slots.
#[derive(Debug, Default)]
pub struct View(pub Vec<(Arc<Calc>, usize)>);

/// The kind of [`Origin`] that a table's relation supports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Records,
    Latest,
    Changes,
}

/// How the condition of a lookup finds the rows of its table.
pub(super) struct Access {
    /// True if the join's key is the key of the table's records.
    pub is_on_key: bool,
    /// See [`Need::decodes_key`].
    pub decodes_key: bool,
    pub range: Option<Containment>,
}

/// The time source of a lookup's stream, and the alias that may qualify its time field.
#[derive(Clone)]
pub(super) struct StreamTime(TimeSource, String);

impl Shape {
    pub fn of(table: &Relation, bound: JoinBound) -> Shape {
        let is_of_records = table.all().iter().all(|relation| match &relation.operator {
            Operator::Scan(scan) => scan.changelog != ChangelogMode::Append,
            other => matches!(
                other,
                Operator::Filter(_) | Operator::Project(_) | Operator::Union
            ),
        });
        let mut below = table;
        while let Operator::Filter(_) | Operator::Project(_) = below.operator {
            below = &below.inputs[0];
        }
        match &below.operator {
            _ if is_of_records => Shape::Records,
            Operator::Rank(rank) if bound == JoinBound::AsOfEventTime => {
                match keeps_latest(rank, &below.inputs[0]) {
                    true => Shape::Latest,
                    false => Shape::Changes,
                }
            }
            _ => Shape::Changes,
        }
    }
}

/// True if a rank keeps one row per key, ordered by the input's event time column.
fn keeps_latest(rank: &logical::Rank, input: &Relation) -> bool {
    let has_times = |scan: &logical::Scan| matches!(scan.time, Some(ScanTime::Event(_)));
    let is_time = |key: &logical::SortKey| {
        let offset_ms = input.clone().go_by(&key.expression, TimeUse::Exact);
        let is_latest = key.is_descending || input.scans().any(|scan| scan.has_optional_time);
        is_latest && input.scans().all(has_times) && matches!(offset_ms, Ok(0))
    };
    (rank.limit, rank.function) == (Some(1), RankFunction::RowNumber)
        && rank.firing == logical::Firing::Continuous
        && !input.updates()
        && rank.order_by.first().is_some_and(is_time)
}

impl super::Tree {
    /// Finds a topic that a temporal join looks up by record timestamp although the stream uses a
    /// time field, because a view has ranked or aggregated the topic's rows.
    pub(crate) fn table_without_versions(&self) -> Option<&str> {
        let takes_changes = |edge: super::Edge| {
            matches!(&self.nodes[edge.node].kind, Kind::Join(join)
            if edge.side == 1 && join.bound == JoinBound::AsOfEventTime
                && join.lookup.as_ref().is_some_and(|it| matches!(it.origin, Origin::Changes)))
        };
        let mut streams = self.inputs.iter().filter(|it| !it.is_table);
        streams.find(|it| matches!(it.event_time, EventTime::Field { .. }))?;
        let (table, _) = self.inputs.iter().zip(&self.scans).find(|(input, scan)| {
            matches!(input.event_time, EventTime::Record)
                && self.edges_from(Some(scan.parent)).any(takes_changes)
        })?;
        Some(&table.source.topic)
    }
}

impl StreamTime {
    /// Returns a table's event time, and [`crate::events::Input::lacks_time`]. It uses the stream's
    /// time field if the table's records can have it, and otherwise the record timestamp.
    pub fn of_table(&self, source: &Source, projection: &mut Projection) -> (EventTime, bool) {
        let (StreamTime(time, name), mut timed) = (self, projection.clone());
        let inputs = timed.naming.inputs.iter_mut();
        inputs.for_each(|input| input.name.clone_from(name));
        if may_have_time(time, source, &timed)
            && let Ok(event_time) = EventTime::compile(time, &mut timed)
        {
            timed.naming.inputs.clone_from(&projection.naming.inputs);
            *projection = timed;
            return (event_time, false);
        }
        (EventTime::Record, time.field.is_some())
    }
}

impl Compiler<'_> {
    /// Compiles the right side of a temporal join. Returns the lookup, and the nodes and scans that
    /// feed the join.
    pub(super) fn table(
        &mut self,
        join: &Relation,
        bound: JoinBound,
        shape: Shape,
        wanted: &[Wanted],
        access: Access,
        above: &Need,
    ) -> (Lookup, Stream) {
        let (table, first) = (
            &join.inputs[1],
            (self.tree.scans.len(), self.tree.nodes.len()),
        );
        let need = Need {
            decodes_key: access.decodes_key,
            ..self.table_need(join, bound, shape)
        };
        let rows = self.relation(table, wanted, need);
        let (origin, rows) = self.take_table(shape, first, rows);
        let mut is_by_key = false;
        if let [only] = &mut self.tree.scans[first.0..] {
            let has_one_topic = table.scans().all(|scan| !scan.has_several_topics());
            is_by_key = access.is_on_key && has_one_topic && only.may_have_join_key();
            only.has_join_key = is_by_key;
        }
        // Left rows may be behind the watermark by the grace period of the joins around the lookup.
        let below = join.inputs[0].all().into_iter();
        let below = below.filter_map(|relation| match &relation.operator {
            Operator::Join(join) => join.bound.grace_ms(),
            _ => None,
        });
        let above = match above.lateness {
            Some(Lateness::After(grace_ms @ 1..)) => Some(grace_ms),
            _ => None,
        };
        let kept_ms = below
            .chain(above)
            .min()
            .filter(|_| bound == JoinBound::AsOfEventTime);
        let mut inputs = self.tree.scans.iter().zip(&self.tree.inputs).skip(first.0);
        let optional_time = inputs.find_map(|(scan, input)| match &input.event_time {
            EventTime::Field { reading, .. } if scan.has_optional_time => Some(reading.clone()),
            _ => None,
        });
        let lookup = Lookup {
            range: access.range,
            optional_time,
            origin,
            is_by_key,
            kept_ms: kept_ms.unwrap_or(0),
        };
        (lookup, rows)
    }

    /// Rejects a view that selects rows by the lookup's time field, but is not versioned by it.
    pub(super) fn check_versions(&mut self, relation: &Relation, join: &logical::Join) {
        let table = &relation.inputs[1];
        if join.bound != JoinBound::AsOfEventTime
            || !self.state_format.has_exact_times()
            || table.scans().any(|it| it.time.is_some())
        {
            return;
        }
        let times = self.time_fields(&relation.inputs[0], 0);
        for below in table.all() {
            let is_time = |key: &Scalar| match key.as_column() {
                Some(FlowColumn::Of(input, Place::Path(path))) => {
                    times.iter().any(|it| it.path == path)
                        || !times.is_empty()
                            && below.inputs[0]
                                .typed_scope(false)
                                .get(input)
                                .is_some_and(|it| it.schema.type_at(&path).is_time())
                }
                _ => false,
            };
            let keys = match &below.operator {
                Operator::Rank(rank) if rank.limit > Some(1) => {
                    Vec::from_iter(rank.order_by.first().map(|it| it.expression.clone()))
                }
                Operator::Aggregate(it) => it
                    .columns
                    .iter()
                    .filter_map(|it| it.expression.choosing_key())
                    .collect(),
                _ => Vec::new(),
            };
            if let Some(key) = keys.into_iter().find(is_time) {
                let reason = format!(
                    "FOR SYSTEM_TIME AS OF cannot find the versions of this view by '{0}'; help: \
                     keep one row of each key, with QUALIFY ROW_NUMBER() OVER (PARTITION BY … \
                     ORDER BY {0} DESC) = 1",
                    key.text
                );
                self.refuse(&key, "sql", reason);
            }
        }
    }

    fn table_need(&self, join: &Relation, bound: JoinBound, shape: Shape) -> Need {
        let is_timed = bound == JoinBound::AsOfEventTime;
        let mut streams = join.inputs[0].all().into_iter();
        let stream_time = streams.find_map(|relation| match &relation.operator {
            Operator::Scan(scan) => Some(StreamTime(
                self.time_of(scan),
                self.time_alias(relation, scan)
                    .unwrap_or_default()
                    .to_owned(),
            )),
            _ => None,
        });
        Need {
            is_table: true,
            stream_time: stream_time.filter(|_| is_timed && shape == Shape::Records),
            awaits_versions: is_timed,
            ..Need::default()
        }
    }

    /// Moves the nodes of the table just compiled into its join, as far as `shape` allows. `first`
    /// holds the indexes of the table's first scan and node. Returns the origin of the versions,
    /// and the scans and nodes that still feed the join.
    fn take_table(
        &mut self,
        shape: Shape,
        first: (usize, usize),
        rows: Stream,
    ) -> (Origin, Stream) {
        let (first_scan, first_node) = first;
        let nodes = &mut self.tree.nodes;
        let is_calc = |node: &Node| matches!(node.kind, Kind::Calc(_));
        let below = nodes.iter().rposition(|node| !is_calc(node)).unwrap_or(0);
        match (shape, nodes.get(below).map(|node| &node.kind)) {
            (Shape::Records, _) => {
                for scan in &mut self.tree.scans[first_scan..] {
                    scan.view = Some(View::above(nodes, scan.parent.node));
                }
                nodes.truncate(first_node);
                let scans = Vec::from_iter(first_scan..self.tree.scans.len());
                (
                    Origin::Records,
                    Stream {
                        scans,
                        ..Stream::default()
                    },
                )
            }
            (Shape::Latest, Some(Kind::Rank(rank))) => {
                let (rank, width) = (Arc::clone(rank), nodes[below].names.len());
                let columns = (0..width).map(Output::Column);
                let ranked = Calc {
                    outputs: columns.chain([Output::Constant(Value::Int(1))]).collect(),
                    ..Calc::default()
                };
                let mut view = View::above(nodes, below);
                view.0.insert(0, (Arc::new(ranked), width));
                nodes.truncate(below);
                let scans = &self.tree.scans;
                let is_input = |at: &usize| nodes[*at].parent.is_some_and(|it| it.node == below);
                let rows = Stream {
                    scans: Vec::from_iter(
                        (first_scan..scans.len()).filter(|at| scans[*at].parent.node == below),
                    ),
                    nodes: Vec::from_iter((first_node..below).filter(is_input)),
                    ..rows
                };
                (Origin::Latest(rank, width, view), rows)
            }
            _ => (Origin::Changes, rows),
        }
    }
}

impl View {
    /// Collects the filters and projections on the path from node `first` to the last node.
    fn above(nodes: &[Node], first: usize) -> View {
        let way = std::iter::successors(nodes.get(first), |node| nodes.get(node.parent?.node));
        let steps = way.filter_map(|node| match &node.kind {
            Kind::Calc(calc) => Some((Arc::clone(calc), node.names.len())),
            _ => None,
        });
        View(steps.collect())
    }
}
