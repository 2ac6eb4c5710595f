//! Prefilters the records of a top-N query by their sort keys in decoded columns, so that combine
//! builds rows only for the *candidates*. `rows.rs` still sorts those, so a needless candidate
//! costs only time.
//!
//! A record is dropped if it sorts after the cutoff of the rows before its chunk, or after N
//! records of that chunk. The chunk is visited backwards. So for input that is sorted in either
//! direction, one of these two comparisons drops most records.

use std::ops::Range;

use streamgauge_common::bounds::ROW_BYTES_MAX;
use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;
use streamgauge_diagnostics::SortedValues;
use streamgauge_formats::decode::cell::{Cell, Heaps};
use streamgauge_formats::decode::columns::{Block, Outcome, Wanted};
use streamgauge_formats::decode::reading::Reading;
use streamgauge_logical_plan::expression::{Column, Expression};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Kind, Output, Tree};
use streamgauge_sql::OrderKey;

use super::ahead::Piece;
use super::order::{Key, Keys, as_written, compare, is_ambiguous, key_of, owned};

const BLOCK_RECORDS: Knob<usize> = Knob {
    production: 512,
    test: 5,
};
/// The years 1 to 9998. A time in this range is a valid event time, and round-trips through JSON.
const USUAL_TIMES: Range<i64> = -62_135_596_800_000..253_370_764_800_000;

/// The state of a top-N at the start of a chunk.
#[derive(Debug)]
pub(super) struct TopNFilter {
    pub order: Vec<OrderKey>,
    /// The sum of OFFSET and LIMIT; at least 1.
    pub wanted: usize,
    /// The sort keys of the row that currently ranks `wanted`.
    pub cutoff: Option<Keys<'static>>,
    /// Example values of each sort key. A record with a new kind of value is always a candidate, so
    /// that the warnings can report it.
    pub examples: Vec<SortedValues>,
}

/// A record's position: the index of its piece in the chunk, and its index in that piece.
type Place = (usize, usize);

/// The candidates of a chunk so far.
#[derive(Default)]
struct Findings {
    /// The best records so far. There are fewer than twice `wanted`.
    leaders: Vec<(Keys<'static>, Place)>,
    /// At least `wanted` of the best records sort no later than these keys.
    bound: Option<Keys<'static>>,
    /// Values whose kind has no example yet, each with its sort key's index and its record's
    /// position.
    unknown: Vec<(usize, Value<'static>, Place)>,
}

/// A named column of the results.
enum Member<'t> {
    Slot(usize),
    Computed(&'t Expression),
}

/// The columns of the results. `None` unless each result is a projection of one record.
fn members(tree: &Tree) -> Option<Vec<(&str, Member<'_>)>> {
    if let Some(selection) = &tree.selection {
        return Some(Vec::from_iter(selection.value.iter().map(|(name, it)| {
            (
                &**name,
                it.field_slot().map_or(Member::Computed(it), Member::Slot),
            )
        })));
    }
    let [projection, sink] = &tree.nodes[..] else {
        return None;
    };
    let (Kind::Calc(calc), Kind::Sink { updates: false }) = (&projection.kind, &sink.kind) else {
        return None;
    };
    let [Output::Object { members, .. }, Output::Column(_)] = &calc.outputs[..] else {
        return None;
    };
    let shown = members.iter().filter(|it| !matches!(it.1, Output::Omitted));
    let shown = shown.map(|(name, output)| match output {
        Output::Column(slot) => Some((&**name, Member::Slot(*slot))),
        Output::Expression(_, it) => Some((&**name, Member::Computed(it))),
        _ => None,
    });
    let takes_all = calc.filter.is_empty() && tree.scans.iter().all(|it| it.parent.node == 0);
    takes_all.then(|| shown.collect())?
}

impl TopNFilter {
    /// The columns to decode of each input. `None` if the plan cannot be prefiltered.
    pub fn wanted_columns(&self, plan: &Plan) -> Option<Vec<Wanted>> {
        let tree = plan.tree.as_deref().filter(|_| plan.latest.is_none())?;
        let members = members(tree)?;
        let is_member = |key: &OrderKey| members.iter().any(|it| it.0 == key.column);
        let inputs = tree.inputs.iter().zip(&tree.scans);
        let wanted = inputs.map(|(input, scan)| match tree.selection {
            Some(_) => scan.wanted(input),
            None => input.wanted_fields(scan.filter.as_ref()),
        });
        self.order.iter().all(is_member).then(|| wanted.collect())?
    }

    /// Decides for each record of the decoded pieces whether it is a candidate. `places` has, for
    /// each input, the indexes of its decoded columns.
    pub fn apply(mut self, plan: &Plan, places: &[Vec<usize>], pieces: &mut [Piece]) -> Option<()> {
        let tree = plan.tree.as_deref()?;
        let (members, mut found) = (members(tree)?, Findings::default());
        for (number, piece) in pieces.iter_mut().enumerate().rev() {
            let Some(columns) = &piece.columns else {
                continue;
            };
            let (at, partition) = split_source(piece.source);
            let (input, filter) = (&tree.inputs[at], tree.scans[at].filter.as_ref());
            let unread = columns.positions(piece.from_offset..i64::MAX);
            let outcomes = piece.outcomes.insert(vec![Outcome::Undecided; unread.end]);
            for start in unread.clone().step_by(BLOCK_RECORDS.get()).rev() {
                let range = start..unread.end.min(start + BLOCK_RECORDS.get());
                let topic = &input.source.topic;
                let mut block = columns.block(topic, partition, &places[at], range.clone());
                let keys = input.evaluate(&mut block, filter, |it| self.keys(&members, it));
                self.adapt_cutoff(&block.heaps, &keys);
                self.visit(&mut block, &keys, (number, start), &mut found);
                outcomes[range].copy_from_slice(&block.outcomes);
            }
        }
        self.cut(&mut found);
        let mut candidates = Vec::from_iter(found.leaders.into_iter().map(|(_, place)| place));
        candidates.sort_unstable();
        if found.bound.is_some() && !are_readable(plan, pieces, &candidates) {
            let outcomes = pieces.iter_mut().flat_map(|it| &mut it.outcomes);
            outcomes.for_each(|it| it.fill(Outcome::Undecided));
        }
        for (key, value, place) in found.unknown.into_iter().rev() {
            let is_new = self.examples[key].add(&value, value.instant().is_some());
            candidates.extend(is_new.then_some(place));
        }
        for (piece, record) in candidates {
            pieces[piece].outcomes.as_mut()?[record] = Outcome::Undecided;
        }
        Some(())
    }

    /// Evaluates the sort keys over a block. The other result columns are computed too, since a
    /// record is unreadable if one of them fails.
    fn keys<'c>(&self, members: &[(&str, Member<'_>)], block: &mut Block<'c>) -> Vec<Column<'c>> {
        let mut keys = vec![Column::default(); self.order.len()];
        for (name, member) in members.iter().rev() {
            let is_key = self.order.iter().any(|key| key.column == *name);
            let cells = match member {
                Member::Slot(_) if !is_key => continue,
                Member::Slot(slot) => block.fields[*slot].clone(),
                Member::Computed(expression) => expression.values(block),
            };
            block.require(&cells, |cell, _| cell.is_exact());
            let own = keys.iter_mut().zip(&self.order);
            for (key, _) in own.filter(|(_, key)| key.column == *name) {
                key.clone_from(&cells);
            }
        }
        keys
    }

    /// Converts the cutoff, which was parsed from JSON, to a double if its column has doubles. That
    /// compares faster.
    fn adapt_cutoff(&mut self, heaps: &Heaps<'_>, cells: &[Column<'_>]) {
        for ((value, _), cells) in self.cutoff.iter_mut().flatten().zip(cells) {
            let mut present = cells.iter().filter_map(|it| heaps.value(it));
            if matches!(value, Value::Int(_) | Value::Decimal(_))
                && matches!(present.find(|it| !it.is_null()), Some(Value::Double(_)))
                && let Some(double) = value.to_json().parse().ok().map(Value::Double)
                && as_written(&double).total_cmp(value).is_eq()
            {
                *value = double;
            }
        }
    }

    fn visit(
        &self,
        block: &mut Block<'_>,
        cells: &[Column<'_>],
        first: Place,
        found: &mut Findings,
    ) {
        let mut keys = Vec::<Key<'_>>::with_capacity(cells.len());
        let outcomes = block.outcomes.iter_mut().enumerate().rev();
        for (at, outcome) in outcomes.filter(|(_, it)| **it == Outcome::Counts) {
            let place = (first.0, first.1 + at);
            keys.clear();
            for (key, (cells, examples)) in cells.iter().zip(&self.examples).enumerate() {
                let value = as_in_results(&block.heaps, &cells[at]);
                let time = value.exact_instant();
                if examples.lacks(&value, time.is_some()) {
                    (found.unknown).push((key, value.reborrow().into_owned(), place));
                }
                keys.push(key_of(&self.order[key], value, time));
            }
            let against = |other: &Keys<'_>| compare(&self.order, &keys, other);
            if is_ambiguous(&keys) {
                *outcome = Outcome::Undecided;
            } else if found.bound.as_ref().is_none_or(|it| against(it).is_le())
                && self.cutoff.as_ref().is_none_or(|it| against(it).is_lt())
            {
                found.leaders.push((owned(&keys), place));
                if found.leaders.len() / 2 >= self.wanted {
                    self.cut(found);
                }
            }
        }
    }

    /// Keeps only the `wanted` best records. The earlier record wins a tie.
    fn cut(&self, found: &mut Findings) {
        if found.leaders.len() > self.wanted {
            let (_, last, _) = (found.leaders)
                .select_nth_unstable_by(self.wanted - 1, |one, other| {
                    compare(&self.order, &one.0, &other.0).then(one.1.cmp(&other.1))
                });
            found.bound = Some(last.0.clone());
            found.leaders.truncate(self.wanted);
        }
    }
}

/// Converts a cell to a value that sorts in the same way as the cell's JSON in the results.
#[inline]
fn as_in_results<'h>(heaps: &'h Heaps<'_>, cell: &'h Cell) -> Value<'h> {
    let value = heaps.value(cell).unwrap_or(Value::Null);
    match value {
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Decimal(_) | Value::String(_) => {
            value
        }
        Value::Timestamp(time) if USUAL_TIMES.contains(&time) => value,
        // A decimal holds all digits of these doubles, so unequal ones stay unequal.
        Value::Double(it) if (1e-15..1e30).contains(&it.abs()) || it.to_bits() == 0 => value,
        _ => as_written(&value),
    }
}

/// True if every one of `records`, given in ascending order, is sure to produce a row. The decoded
/// columns do not reveal whether a record is too large or too deeply nested to produce one.
fn are_readable(plan: &Plan, pieces: &[Piece], records: &[Place]) -> bool {
    let (mut scratch, mut event) = (Default::default(), Vec::new());
    records
        .chunk_by(|one, other| one.0 == other.0)
        .all(|records| {
            let piece = &pieces[records[0].0];
            let Some(mut record_at) = piece.columns.as_ref().map(|it| it.cursor()) else {
                return false;
            };
            records.iter().all(|(_, at)| {
            event.clear();
            let read = plan.read(piece.source, &record_at(*at), 0, &mut scratch, &mut event);
            matches!(read, Reading::Event { event_time, .. } if USUAL_TIMES.contains(&event_time))
                && event.len() <= ROW_BYTES_MAX / 8
        })
        })
}
