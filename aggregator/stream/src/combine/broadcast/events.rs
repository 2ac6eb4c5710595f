//! Runs lookups and projections on events that are not pre-aggregated, and sends the resulting rows
//! as [joined events](streamgauge_physical_plan::tree::JOINED_EVENT).
//!
//! Rows use merge's encoding, so they may have any columns. As in `join.rs`, an event that hits any
//! special case is left undecided, and sent unjoined.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::Event;
use streamgauge_common::bounds::ROW_BYTES_MAX;
use streamgauge_common::testing::Knob;
use streamgauge_formats::decode::columns::Outcome;
use streamgauge_logical_plan::logical::JoinBound;
use streamgauge_physical_plan::events::{KeyColumns, split_source};
use streamgauge_physical_plan::tree::{Calc, JOINED_EVENT, Join, Kind, Loaded, Node, Output, Tree};

use super::Verdicts;
use super::row_list::RowList;
use super::rows::{Found, Rows};
use super::tables::Table;
use crate::combine::Combiner;

/// Deferred events are joined as a batch once they reach this count or `DEFERRED_BYTES_MAX`.
const DEFERRED_MAX: Knob<usize> = Knob {
    production: 256,
    test: 5,
};
const DEFERRED_BYTES_MAX: usize = 256 << 10;
/// An event that joining would enlarge by more than this is sent unjoined, for merge to join.
const GROWTH_BYTES_MAX: usize = 8 << 10;

/// The events of one source partition that are waiting to be joined. Empty between folds.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// For each event: its internal partition, its position, and whether it follows a gap.
    heads: Vec<(i32, Position, bool)>,
    payloads: RowList,
}

struct Joining<'j> {
    tree: &'j Tree,
    events: &'j Deferred,
    outcomes: Vec<Outcome>,
    verdicts: Verdicts,
}

impl Combiner {
    /// True if the next events of a source partition may be sent as joined events.
    pub(in crate::combine) fn joins_events(&self, source: i32) -> bool {
        let tree = self
            .job
            .tree
            .as_ref()
            .filter(|_| self.broadcasting.is_some());
        let way = tree.and_then(|tree| tree.broadcast(split_source(source).0));
        way.is_some_and(|way| way.partials.is_none())
            && (self.sources.get(&source)).is_some_and(|it| it.next_offset < it.admitted_to)
    }

    /// Queues an on-time event for joining. [`Combiner::send_deferred`] must follow in the same
    /// fold.
    pub(in crate::combine) fn defer(&mut self, partition: i32, event: &Event<'_>) {
        let Some(deferred) = self.broadcasting.as_mut().map(|it| &mut it.deferred) else {
            return self.append_event(partition, event);
        };
        (deferred.heads).push((partition, event.position, event.follows_gap));
        deferred.payloads.push(event.payload);
        if deferred.heads.len() >= DEFERRED_MAX.get()
            || deferred.payloads.bytes.len() >= DEFERRED_BYTES_MAX
        {
            self.send_deferred();
        }
    }

    /// Joins the deferred events where possible, and sends them in their original order.
    pub(in crate::combine) fn send_deferred(&mut self) {
        let Some(broadcasting) = &mut self.broadcasting else {
            return;
        };
        let events = std::mem::take(&mut broadcasting.deferred);
        let undecided = || {
            (
                vec![Outcome::Undecided; events.heads.len()],
                RowList::default(),
            )
        };
        let (outcomes, rows) = self.join_events(&events).unwrap_or_else(undecided);
        let mut joined = vec![JOINED_EVENT];
        for (at, &(partition, position, follows_gap)) in events.heads.iter().enumerate() {
            let payload = match outcomes[at] {
                Outcome::Filtered => continue,
                Outcome::Undecided => events.payloads.get(at),
                Outcome::Counts => {
                    joined.truncate(1);
                    joined.extend_from_slice(rows.get(at));
                    &joined[..]
                }
            };
            let event = Event {
                position,
                follows_gap,
                payload,
            };
            self.append_event(partition, &event);
        }
    }

    /// Joins the events, returning an outcome and a row for each. `None` if merge must join them
    /// all.
    fn join_events(&mut self, events: &Deferred) -> Option<(Vec<Outcome>, RowList)> {
        let (job, source) = (Arc::clone(&self.job), events.heads.first()?.1.partition);
        let (tree, state) = (job.tree.as_ref()?, self.sources.get(&source)?);
        let way = tree.broadcast(split_source(source).0)?;
        let broadcasting = self.broadcasting.as_mut()?;
        let offsets = state.covered_max..state.admitted_to;
        let horizon = broadcasting.horizon_of(way);
        let outcomes = events.heads.iter().map(|(_, position, _)| {
            match offsets.contains(&position.offset) && position.event_time <= horizon {
                true => Outcome::Counts,
                false => Outcome::Undecided,
            }
        });
        let mut joining = Joining {
            tree,
            events,
            outcomes: outcomes.collect(),
            verdicts: Vec::new(),
        };
        let steps = way.joined_steps(job.stages.as_ref().map(Arc::as_ref));
        let rows = joining.take_steps(steps, &way.tables, &broadcasting.tables.read())?;
        let mut earliest_ms = i64::MAX;
        for (at, (_, position, _)) in events.heads.iter().enumerate() {
            match joining.outcomes[at] {
                Outcome::Undecided => joining.verdicts.iter_mut().for_each(|it| it.1[at] = None),
                _ => earliest_ms = earliest_ms.min(position.event_time),
            }
        }
        if earliest_ms < i64::MAX {
            broadcasting.count(&joining.verdicts, 0..events.heads.len(), earliest_ms);
        }
        Some((joining.outcomes, rows))
    }
}

impl Joining<'_> {
    /// Runs the projections and lookups in `steps`. Returns a row per event, which is empty if the
    /// event is filtered or undecided. `inputs` has the table of each lookup step.
    fn take_steps(
        &mut self,
        steps: &[usize],
        inputs: &[usize],
        tables: &BTreeMap<usize, Table>,
    ) -> Option<RowList> {
        let (tree, events, mut inputs) = (self.tree, self.events, inputs.iter());
        let mut last: Option<RowList> = None;
        for &at in steps {
            let (node, rows) = (&tree.nodes[at], last.as_ref().unwrap_or(&events.payloads));
            let next = match &node.kind {
                Kind::Calc(calc) => self.project((at, node), calc, rows),
                Kind::Join(join) => {
                    let table = tables.get(inputs.next()?)?;
                    let (versions, has_gaps) = (table.rows.as_ref().ok()?, table.summary.has_gaps);
                    let found = self.find(node, join, rows, versions, has_gaps);
                    self.pair((at, node), join, rows, versions, &found)
                }
                _ => return None,
            };
            last = Some(next);
        }
        last
    }

    fn project(&mut self, (at, node): (usize, &Node), calc: &Calc, rows: &RowList) -> RowList {
        let (events, reads_values) = (self.events, calc.reads_values());
        let (mut row, mut text) = (loaded(self.tree, node), String::new());
        let mut verdicts = vec![None; events.heads.len()];
        let next = self.emit(|event, out| {
            match reads_values {
                true => row.load(&node.slots[0], rows.get(event)),
                false => row.split(&node.slots[0], rows.get(event)),
            }
            let mut outcome = calc.filter.hold(&row.row, "where").ok();
            verdicts[event] = outcome;
            let (position, end_max) = (events.heads[event].1, out.len() + events.bytes_max(event));
            let write = |output: &Output| {
                output.write(&row, position, &mut text, out).is_ok() && out.len() <= end_max
            };
            if outcome == Some(true) && !calc.outputs.iter().all(write) {
                outcome = None;
            }
            has_no_bad_values(&row).then_some(outcome).flatten()
        });
        if !calc.filter.is_empty() {
            self.verdicts.push((Some(at), verdicts));
        }
        next
    }

    /// Looks up each left row. The result is `None` if it has no key, or is filtered or undecided.
    /// All keys are encoded first, so that the cache misses of the lookups overlap.
    fn find(
        &mut self,
        node: &Node,
        join: &Join,
        lefts: &RowList,
        table: &Rows,
        has_gaps: bool,
    ) -> Vec<Option<Found>> {
        let columns = KeyColumns::of(&join.keys[0], &node.slots[0]);
        let (mut row, mut has_keys) = (loaded(self.tree, node), vec![false; self.outcomes.len()]);
        let keys = self.emit(|event, out| {
            let (left, start) = (lefts.get(event), out.len());
            has_keys[event] = (columns.as_ref()).is_some_and(|it| it.encode(left, out).is_some());
            if !has_keys[event] {
                out.truncate(start);
                row.load(&node.slots[0], left);
                let encoded = join.keys[0].encode(&row.row, out).ok();
                has_keys[event] = has_no_bad_values(&row).then_some(encoded).flatten()?;
            }
            Some(true)
        });
        let is_timed = join.bound == JoinBound::AsOfEventTime;
        let found = self.events.heads.iter().enumerate().map(|(event, head)| {
            let is_looked_up = has_keys[event] && self.outcomes[event] == Outcome::Counts;
            let time = if is_timed {
                head.1.event_time
            } else {
                i64::MIN
            };
            is_looked_up.then(|| table.find(table.values().find(keys.get(event)), time, has_gaps))
        });
        found.collect()
    }

    fn pair(
        &mut self,
        (at, node): (usize, &Node),
        join: &Join,
        lefts: &RowList,
        table: &Rows,
        found: &[Option<Found>],
    ) -> RowList {
        let (mut row, mut verdicts) = (loaded(self.tree, node), vec![None; found.len()]);
        let next = self.emit(|event, out| {
            let left = lefts.get(event);
            let mut right = match found[event] {
                Some(Found::Row(right)) => Some(table.encoded(right)?),
                Some(Found::Unsure) => return None,
                Some(Found::Nothing) | None => None,
            };
            if let Some(columns) = right.filter(|_| !join.residual.is_empty()) {
                row.load(&node.slots[0], left);
                row.load(&node.slots[1], columns);
                let holds = join.residual.hold(&row.row, "on").ok();
                let holds = has_no_bad_values(&row).then_some(holds).flatten()?;
                (verdicts[event], right) = (Some(holds), holds.then_some(columns));
            }
            out.extend_from_slice(left);
            match right {
                Some(columns) => out.extend_from_slice(columns),
                // Pad the right side with NULLs, each encoded as one zero byte.
                None => out.resize(out.len() + node.slots[1].len(), 0),
            }
            Some(right.is_some() || join.kind.keeps_left())
        });
        let hits = found.iter().map(|it| it.map(|it| it != Found::Nothing));
        self.verdicts.push((None, hits.collect()));
        if !join.residual.is_empty() {
            self.verdicts.push((Some(at), verdicts));
        }
        next
    }

    /// Calls `write` to append the row of each remaining event, and updates the event's outcome.
    /// `write` returns whether the row is kept, or `None` to leave the event to merge.
    fn emit(&mut self, mut write: impl FnMut(usize, &mut Vec<u8>) -> Option<bool>) -> RowList {
        let mut rows = RowList::default();
        for (event, outcome) in self.outcomes.iter_mut().enumerate() {
            let start = rows.bytes.len();
            if *outcome == Outcome::Counts {
                let is_kept = write(event, &mut rows.bytes);
                let fits = rows.bytes.len() - start <= self.events.bytes_max(event);
                *outcome = match is_kept {
                    Some(true) if fits => Outcome::Counts,
                    Some(false) => Outcome::Filtered,
                    _ => Outcome::Undecided,
                };
            }
            if *outcome != Outcome::Counts {
                rows.bytes.truncate(start);
            }
            rows.end_row();
        }
        rows
    }
}

impl Deferred {
    /// The size limit for the rows computed from an event.
    fn bytes_max(&self, event: usize) -> usize {
        (self.payloads.get(event).len() + GROWTH_BYTES_MAX).min(ROW_BYTES_MAX)
    }
}

/// An empty row for evaluating `node`, with the same settings as in merge.
fn loaded<'r>(tree: &Tree, node: &Node) -> Loaded<'r> {
    let mut row = Loaded::new(node.names.len(), tree.nulls_bad_values);
    row.has_current_planner = true;
    row
}

/// False if a bad value was replaced by NULL since the last call. Merge must count such values.
fn has_no_bad_values(row: &Loaded<'_>) -> bool {
    !row.row.take_counts()
}
