//! Finds the lookups that combine can do itself: those that a stream meets before any other
//! operator with state. `stream/combine/broadcast` does them.
//!
//! The tree keeps all its nodes. An aggregate behind such lookups takes tagged partials beside its
//! rows. Any other operator gets *joined events*, which pass the lookups unchanged:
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

/// The source partition of the event in which combine tells merge how many rows it has joined.
///
/// ```text
/// lookups, misses unsigned | until the end, each: node, rows kept, rows left out unsigned
/// ```
pub const BROADCAST_COUNTS: i32 = i32::MIN;

/// The way from a scan through its lookups.
#[derive(Debug)]
pub struct Broadcast {
    pub scan: usize,
    /// The projections and lookups, in their order.
    pub steps: Vec<usize>,
    /// The inputs that are the tables of these lookups.
    pub tables: Vec<usize>,
    /// The input at the end of the way.
    pub consumer: Edge,
    /// Set if the consumer takes a pre-aggregation, whose expressions read the consumer's slots.
    pub partials: Option<Partials>,
    /// True if a row meets the versions that arrive until the watermark passes its time.
    pub awaits_versions: bool,
}

impl Broadcast {
    /// The steps that a joined event has taken. They end at the first exchange, because the event
    /// goes to the partition of its record.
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
    /// True if its rows can be pre-aggregated, as far as its input and its windows decide that.
    pub fn has_panes(&self) -> bool {
        !self.takes_retractions
            && match &self.windows {
                Some(windows) => !windows.is_session(),
                None => self.firing == Firing::Continuous,
            }
    }
}

impl Calc {
    /// False if it only copies columns, so that they need not be decoded.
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
        // The internal log has the tags, so neither a TTL nor a discovered topic may change them.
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
                        // A clock passes a record's time at once.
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

    /// `None` unless the node is an aggregate that takes joined rows in any order. With a TTL, a
    /// row that does not wait for the watermark could keep a group from expiring.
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

    /// The input of a lookup's table, if that is one topic whose records are the versions.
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
    /// The columns that the view makes of a row. `None` if it leaves the row out, or fails.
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
