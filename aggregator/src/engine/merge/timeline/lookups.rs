//! The fast path of a flow whose joins all look up the stream's fields by the keys of tables.
//!
//! It takes a run of events at once. Each step of a lookup is a short loop over the run, so the
//! processor waits for many cache misses together. An event with an unusual key ends the run, and
//! takes the general path.

use super::queue::tuple_of;
use super::table::Table;
use super::{Stage, Timeline, emit};
use crate::compiled::flow::tuple::Columns;
use crate::compiled::flow::{Flow, JoinStage};
use crate::engine::merge::operator::Reporter;
use crate::engine::merge::queue::Buffered;

/// The most events in a run.
const RUN_EVENTS: usize = if cfg!(test) { 3 } else { 128 };

/// The outcome of one lookup.
#[derive(Clone, Copy)]
enum Found<'t> {
    NullKey,
    Nothing,
    Row(&'t [u8]),
}

impl Timeline {
    /// Takes the first events that are due at `over_at` to the sink, and returns their number.
    pub(super) fn look_up_run(&mut self, over_at: i64, reporter: &mut dyn Reporter) -> usize {
        let flow = &*self.flow;
        let [Stage::Queue(entry), tables @ ..] = &mut self.stages[..] else {
            return 0;
        };
        let events = entry.first_rows(over_at, RUN_EVENTS);
        let tables = tables.iter().zip(&flow.joins);
        let found = Vec::from_iter(tables.map(|(stage, join)| match stage {
            Stage::Table(table) => look_up(table, join, events, &mut self.key),
            _ => Vec::new(),
        }));
        let usual = found.iter().map(Vec::len).min().unwrap_or(0);
        let (mut columns, mut taken) = (Columns::new(flow), 0);
        for (at, event) in events[..usual].iter().enumerate() {
            taken += 1;
            let found = found.iter().map(|of_table| of_table[at]);
            if !load(flow, event, found.clone(), &mut columns, reporter) {
                continue;
            }
            let (position, fold) = (event.position, &mut self.fold);
            let emitted = match flow.filter.hold(&columns.row, "where") {
                Ok(true) => emit(flow, position, None, &columns, fold, reporter),
                other => other.map(drop),
            };
            if let Err(reason) = emitted {
                let mut tuple = tuple_of(position, &event.row);
                for (input, found) in (1..).zip(found) {
                    if let Found::Row(row) = found {
                        tuple = tuple.with_part(input, row.into());
                    }
                }
                reporter.unreadable(reason, flow.record_of(&tuple));
            }
            if self.fold.is_full() || reporter.is_full(0) {
                break;
            }
        }
        drop(columns);
        entry.discard(taken);
        if self.fold.is_full() {
            self.flush_rows();
        }
        taken
    }
}

/// Has one entry for each event before the first with an unusual key.
fn look_up<'t>(
    table: &'t Table,
    join: &JoinStage,
    events: &[Buffered],
    bytes: &mut Vec<u8>,
) -> Vec<Found<'t>> {
    bytes.clear();
    let mut ranges = Vec::with_capacity(events.len());
    ranges.extend(events.iter().map_while(|event| {
        let start = bytes.len();
        let has_key = join
            .left_fields
            .as_ref()?
            .encode(|_| Some(&event.row), bytes)?;
        Some((start..bytes.len(), has_key))
    }));
    let keys = Vec::from_iter(ranges.iter().map(|(range, _)| &bytes[range.clone()]));
    let times = events.iter().map(|event| event.position.event_time);
    let rows = table.rows_at(&keys, times).into_iter().zip(&ranges);
    rows.map(|(row, (_, has_key))| match has_key {
        true => row.map_or(Found::Nothing, Found::Row),
        false => Found::NullKey,
    })
    .collect()
}

/// Loads the columns of an event and its rows. Returns false if an inner join drops the event.
fn load<'a>(
    flow: &'a Flow,
    event: &'a Buffered,
    found: impl Iterator<Item = Found<'a>>,
    columns: &mut Columns<'a>,
    reporter: &mut dyn Reporter,
) -> bool {
    columns.replace(&flow.inputs[0], Some(&event.row));
    for ((input, join), found) in flow.inputs[1..].iter().zip(&flow.joins).zip(found) {
        let row = match found {
            Found::Row(row) => Some(row),
            Found::NullKey | Found::Nothing => None,
        };
        if let (Found::Row(_) | Found::Nothing, Some(observed)) = (found, reporter.observed()) {
            observed.lookups += 1;
            observed.lookup_misses += u64::from(row.is_none());
        }
        if row.is_none() && !join.kind.keeps_left() {
            return false;
        }
        columns.replace(input, row);
    }
    true
}
