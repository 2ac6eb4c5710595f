//! Finds the lookups that combine can do itself: those on the way from a stream to an aggregate.
//! `engine/combine/broadcast` does them.
//!
//! The tree keeps all its nodes. Such an aggregate takes tagged partials beside its rows.

use std::borrow::Cow;

use super::scan::Changes;
use super::{Join, Kind, Loaded, Node, Output, Partials, Scan, TableOrigin, Tree, View};
use crate::query::logical::Firing;
use crate::types::bounds::check_row;
use crate::windowing::accumulator::Position;

/// The source partition of the event in which combine tells merge how many rows it has joined.
///
/// ```text
/// lookups, misses unsigned | until the end, each: node, rows kept, rows left out unsigned
/// ```
pub(crate) const BROADCAST_COUNTS: i32 = i32::MIN;

/// The way from a scan to an aggregate.
#[derive(Debug)]
pub(crate) struct Broadcast {
    pub scan: usize,
    /// The projections and lookups, in their order.
    pub steps: Vec<usize>,
    /// The inputs that are the tables of these lookups.
    pub tables: Vec<usize>,
    pub aggregate: usize,
    /// The pre-aggregation, whose expressions read the slots of the aggregate's node.
    pub partials: Partials,
    /// True if a row meets the versions that arrive until the watermark passes its time.
    pub awaits_versions: bool,
}

impl Tree {
    pub(crate) fn broadcast(&self, input: usize) -> Option<&Broadcast> {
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
        if scan.wanted(input).is_none() || self.is_in_table(Some(scan.parent)) {
            return None;
        }
        let (mut steps, mut tables, mut is_sorted) = (Vec::new(), Vec::new(), false);
        for edge in self.edges_from(Some(scan.parent)) {
            let node = &self.nodes[edge.node];
            if edge.side != 0 || node.delay_ms != 0 || node.is_over_results {
                return None;
            }
            match &node.kind {
                Kind::Sort(keys) if keys.is_empty() => is_sorted = true,
                Kind::Calc(calc) if calc.time.is_empty() && calc.outputs.iter().all(has_cells) => {
                    steps.push(edge.node);
                }
                Kind::Join(join) => {
                    tables.push(self.table_of(edge.node, join)?);
                    steps.push(edge.node);
                }
                Kind::Aggregate(it) if !it.takes_retractions && !tables.is_empty() => {
                    let takes_any_order = match &it.windows {
                        Some(windows) => !windows.is_session(),
                        None => it.firing == Firing::Continuous && it.time_to_live_ms.is_none(),
                    };
                    let tag = self.tagged.iter().position(|at| *at == edge.node)?;
                    return takes_any_order.then_some(Broadcast {
                        scan: number,
                        steps,
                        tables,
                        aggregate: edge.node,
                        partials: Partials {
                            aggregation: it.aggregation.clone(),
                            windows: it.windows.clone(),
                            tag: Some(u8::try_from(tag).ok()?),
                        },
                        // A clock passes a record's time at once.
                        awaits_versions: is_sorted && !input.event_time.follows_clock(),
                    });
                }
                _ => return None,
            }
        }
        None
    }

    /// The input of a lookup's table, if that is one topic whose records are the versions.
    fn table_of(&self, node: usize, join: &Join) -> Option<usize> {
        let is_of_table = |(_, it): &(usize, &Scan)| it.parent.node == node && it.parent.side == 1;
        let mut scans = self.scans.iter().enumerate().filter(is_of_table);
        let (number, scan) = scans.next().filter(|_| scans.next().is_none())?;
        let has_versions = matches!(join.lookup.as_ref()?.origin, TableOrigin::Records)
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
