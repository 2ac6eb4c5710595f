//! Finds the lookup joins that can run in combine: those that a stream reaches before any other
//! stateful operator. `stream/combine/broadcast` executes them.
//!
//! The tree keeps all its nodes. An aggregate after such lookups accepts tagged partials as well as
//! rows. Any other operator receives *joined events*, which the lookup nodes forward unchanged:
//!
//! ```text
//! joined event   u8 = 255 | the row that the last step emits
//! ```

use std::borrow::Cow;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::bounds::check_row;
use streamgauge_logical_plan::logical::Firing;

use super::scan::Changes;
use super::stages::depends_on_order;
use super::{
    Aggregate, Calc, Edge, Join, Kind, Loaded, Node, Output, Partials, Scan, Stages, TableOrigin,
    Tree, View,
};

/// The first byte of a joined event. No column begins with it.
pub const JOINED_EVENT: u8 = 255;

/// The reserved source id of the event in which combine reports its join counts to merge.
///
/// ```text
/// lookups, misses unsigned | until the end, each: node, rows kept, rows left out unsigned
/// ```
pub const BROADCAST_COUNTS: i32 = i32::MIN;

/// The path from a scan through the lookups that combine can run.
#[derive(Debug)]
pub struct Broadcast {
    pub scan: usize,
    /// The projection and lookup nodes on the path, in order.
    pub steps: Vec<usize>,
    /// The inputs that are the tables of these lookups.
    pub tables: Vec<usize>,
    /// The operator input that receives the rows at the end of the path.
    pub consumer: Edge,
    /// Set if combine can pre-aggregate for the consumer. The expressions read the consumer's
    /// slots.
    pub partials: Option<Partials>,
    /// True if a row must wait for table versions until the watermark passes its time.
    pub awaits_versions: bool,
}

impl Broadcast {
    /// The steps that combine has applied to a joined event. They stop at the first exchange,
    /// because the event is sent to the partition of its source record.
    pub fn joined_steps(&self, stages: Option<&Stages>) -> &[usize] {
        let Some(stages) = stages else {
            return &self.steps;
        };
        let first = stages.places[stages.tree.scans[self.scan].parent.node].stage;
        let steps = self.steps.iter();
        let in_stage = steps.take_while(|at| stages.places[**at].stage == first);
        &self.steps[..in_stage.count()]
    }
}

impl Aggregate {
    /// True if the aggregate's input and windows allow its rows to be pre-aggregated.
    pub fn has_panes(&self) -> bool {
        !self.takes_retractions
            && match &self.windows {
                Some(windows) => !windows.is_session(),
                None => self.firing == Firing::Continuous,
            }
    }
}

impl Calc {
    /// False if the projection only copies columns, which then need not be decoded.
    #[inline]
    pub fn reads_values(&self) -> bool {
        let is_copy = |output| matches!(output, &Output::Column(_));
        !(self.filter.is_empty() && self.time.is_empty() && self.outputs.iter().all(is_copy))
    }
}

impl Tree {
    #[inline]
    pub fn broadcast(&self, input: usize) -> Option<&Broadcast> {
        self.broadcasts.iter().find(|it| it.scan == input)
    }

    pub(super) fn find_broadcasts(&mut self) {
        let is_lookup = |node: &Node| matches!(&node.kind, Kind::Join(it) if it.lookup.is_some());
        if !self.nodes.iter().any(is_lookup) || self.join_windows.is_some() {
            return;
        }
        // Tag every aggregate over rows: tags are stored in the internal log, so they must not
        // change with a TTL or a newly discovered topic.
        let nodes = self.nodes.iter().enumerate();
        let of_rows = nodes.filter_map(|(at, node)| match &node.kind {
            Kind::Aggregate(it) if !it.takes_partials => Some(at),
            _ => None,
        });
        self.tagged.extend(of_rows);
        let found = (0..self.scans.len()).filter_map(|scan| self.find_broadcast(scan));
        self.broadcasts = found.collect();
    }

    fn find_broadcast(&self, number: usize) -> Option<Broadcast> {
        let (scan, input) = (&self.scans[number], &self.inputs[number]);
        if scan.is_changelog() || input.is_table || self.is_in_table(Some(scan.parent)) {
            return None;
        }
        let (mut steps, mut tables) = (Vec::new(), Vec::new());
        let (mut is_sorted, mut awaits_versions) = (false, false);
        let mut has_columns = scan.wanted(input).is_some();
        for edge in self.edges_from(Some(scan.parent)) {
            let node = &self.nodes[edge.node];
            let is_plain = edge.side == 0 && node.delay_ms == 0 && !node.is_over_results;
            match &node.kind {
                Kind::Sort(keys) if is_plain && keys.is_empty() => {
                    is_sorted = true;
                    continue;
                }
                Kind::Calc(calc) if is_plain && calc.time.is_empty() => {
                    has_columns &= calc.outputs.iter().all(has_cells);
                    steps.push(edge.node);
                    continue;
                }
                Kind::Join(join) if is_plain && !node.is_revised => {
                    if let Some(table) = self.table_of(edge.node, join) {
                        // With clock time there is no wait: the clock passes a record's time at
                        // once.
                        awaits_versions = is_sorted && !input.event_time.follows_clock();
                        tables.push(table);
                        steps.push(edge.node);
                        continue;
                    }
                }
                _ => {}
            }
            let partials = self.partials_for(edge.node);
            return (!tables.is_empty()).then_some(Broadcast {
                scan: number,
                steps,
                tables,
                consumer: edge,
                partials: partials.filter(|_| is_plain && has_columns),
                awaits_versions,
            });
        }
        None
    }

    /// The pre-aggregation for `node`; `None` unless it is an aggregate that accepts joined rows in
    /// any order. A TTL rules that out: a row that skips the watermark wait could keep a group from
    /// expiring.
    fn partials_for(&self, node: usize) -> Option<Partials> {
        let Kind::Aggregate(it) = &self.nodes[node].kind else {
            return None;
        };
        let tag = self.tagged.iter().position(|at| *at == node)?;
        let tag = u8::try_from(tag).ok()?;
        let expires = it.windows.is_none() && it.time_to_live_ms.is_some();
        let is_ordered = it.aggregation.functions.iter().any(depends_on_order);
        (it.has_panes() && !expires && !is_ordered).then(|| Partials {
            aggregation: it.aggregation.clone(),
            windows: it.windows.clone(),
            tag: Some(tag),
        })
    }

    /// The input number of a lookup's table, if it is one topic whose records are the row versions.
    fn table_of(&self, node: usize, join: &Join) -> Option<usize> {
        let is_of_table = |(_, it): &(usize, &Scan)| it.parent.node == node && it.parent.side == 1;
        let mut scans = self.scans.iter().enumerate().filter(is_of_table);
        let (number, scan) = scans.next().filter(|_| scans.next().is_none())?;
        let lookup = join.lookup.as_ref().filter(|it| it.range.is_none())?;
        let has_versions = matches!(lookup.origin, TableOrigin::Records)
            && matches!(scan.changes, Changes::Upserts);
        has_versions.then_some(number)
    }
}

/// True if the output can be computed for a block of records.
fn has_cells(output: &Output) -> bool {
    matches!(
        output,
        Output::Column(_) | Output::Expression(..) | Output::Constant(_) | Output::Time
    )
}

impl View {
    /// Applies the view to a row. Returns `None` if the row is filtered out or evaluation fails.
    #[inline]
    pub fn columns<'r>(
        &self,
        row: &'r [u8],
        position: Position,
        nulls_bad_values: bool,
    ) -> Option<Cow<'r, [u8]>> {
        let (mut bytes, mut text) = (Cow::Borrowed(row), String::new());
        for (calc, width) in &self.0 {
            let (mut row, mut next) = (Loaded::new(*width, nulls_bad_values), Vec::new());
            row.load(&Vec::from_iter(0..*width), &bytes);
            calc.filter.hold(&row.row, "where").ok().filter(|it| *it)?;
            for output in &calc.outputs {
                output.write(&row, position, &mut text, &mut next).ok()?;
                check_row(next.len()).ok()?;
            }
            drop(row);
            bytes = next.into();
        }
        Some(bytes)
    }
}
