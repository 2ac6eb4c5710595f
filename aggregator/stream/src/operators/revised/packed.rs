//! The rows of a rollup in [`Blocks`], which are written once and dropped whole. A group's cell
//! then has one row for each pane: their total, or a mark that it must be computed from the blocks.
//!
//! ```text
//! value   position | index unsigned | accumulators optional bytes, none for a retraction
//! ```

use std::collections::BTreeSet;

use streamgauge_aggregates::accumulator::{Position, encode_all};
use streamgauge_aggregates::window::{Pane, Window};
use streamgauge_common::codec::{CodecError, Reader, put_optional_bytes, put_unsigned};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::tree::hash_bytes;

use super::rows::{GroupRows, RowId, Rules, total_of};
use crate::state::blocks::Blocks;

/// The number of time parts into which a pane's rows are divided. Only the current one is written.
const PARTS: Knob<i64> = Knob {
    production: 64,
    test: 3,
};
/// The largest total that is updated row by row. A larger one, such as a set, would cost more to
/// decode for each row than to recompute.
const TOTAL_BYTES_MAX: Knob<usize> = Knob {
    production: 512,
    test: 40,
};

#[derive(Debug, Default)]
pub(super) struct PackedRows {
    pub blocks: Blocks,
}

impl PackedRows {
    /// Stores a row, or its retraction if there are no accumulators.
    pub fn add(&mut self, pane: Pane, group: &[u8], id: RowId, accumulators: Option<&[u8]>) {
        let step_ms = part_ms(pane.span);
        let end =
            pane.span.start() + (id.position.event_time - pane.span.start()) / step_ms * step_ms;
        let place = (end, || pane.last.max_timestamp());
        self.blocks.append(place, group, |out| {
            id.position.encode(out);
            put_unsigned(out, id.index);
            put_optional_bytes(out, accumulators);
        });
        // Purge retracted rows with a probability of 1 / oversize, as a one-group block cannot be
        // split.
        let draw = || hash_bytes(&id.position.offset.to_le_bytes());
        if accumulators.is_none() && draw() % self.blocks.oversize(end, group) == 0 {
            let retracted = self.retracted(end, group);
            let is_gone = |value: &[u8]| decode(value).is_ok_and(|it| retracted.contains(&it.0));
            self.blocks.take(end, group, is_gone);
        }
    }

    /// Recomputes, from the blocks, the pane totals that are marked as stale in a group's cell.
    pub fn refresh(&self, rules: &Rules, group: &[u8], rows: &mut GroupRows) {
        let times = Vec::from_iter(rows.times_from(i64::MIN));
        for pane in times.into_iter().filter_map(|it| rules.windows.pane_at(it)) {
            let [total, mark] = ids_of(pane.span);
            if !rows.remove(mark) {
                continue;
            }
            let mut valid = Vec::new();
            let (start, end) = (pane.span.start(), pane.span.end());
            for end in (start..end).step_by(part_ms(pane.span) as usize) {
                let (mut inserted, mut retracted) = (Vec::new(), BTreeSet::new());
                self.blocks.read(end, group, |value| match decode(value) {
                    Ok((id, Some(row))) => inserted.push((id, row.to_vec())),
                    Ok((id, None)) => _ = retracted.insert(id),
                    Err(error) => debug_assert!(false, "{error}"),
                });
                inserted.retain(|(id, _)| !retracted.contains(id));
                inserted.sort_by_key(|(id, _)| *id);
                // Fold after each block, so that only the total of the earlier blocks stays in
                // memory.
                let parts = valid.iter().chain(inserted.iter().map(|(_, row)| row));
                valid = Vec::from_iter(encoded_total(rules, parts.map(Vec::as_slice)));
            }
            valid.iter().for_each(|it| rows.insert(total, it));
        }
    }

    fn retracted(&self, end: i64, group: &[u8]) -> BTreeSet<RowId> {
        let mut ids = BTreeSet::new();
        self.blocks.read(end, group, |value| {
            ids.extend(
                decode(value)
                    .ok()
                    .filter(|it| it.1.is_none())
                    .map(|it| it.0),
            );
        });
        ids
    }
}

/// Adds a row to its pane's total. Marks the total as stale instead after a retraction, or if it is
/// large.
pub(super) fn change_total(rules: &Rules, rows: &mut GroupRows, pane: Window, row: Option<&[u8]>) {
    let [id, mark] = ids_of(pane);
    let known = rows.between(id..=id).next().map(|(_, total)| total);
    let is_cheap = !rows.contains(mark) && known.is_none_or(|it| it.len() <= TOTAL_BYTES_MAX.get());
    let total = row.filter(|_| is_cheap).and_then(|row| match known {
        Some(known) => encoded_total(rules, [known, row].into_iter()),
        None => Some(row.to_vec()),
    });
    rows.remove(id);
    match total {
        Some(total) => rows.insert(id, &total),
        None => rows.insert(mark, &[]),
    }
}

/// The row ids of a pane's total, and of the mark that replaces it while it is stale.
fn ids_of(pane: Window) -> [RowId; 2] {
    let first = RowId::first_at(pane.start());
    [first, RowId { index: 1, ..first }]
}

fn part_ms(pane: Window) -> i64 {
    (pane.end() - pane.start()) / PARTS.get() + 1
}

fn encoded_total<'r>(rules: &Rules, rows: impl Iterator<Item = &'r [u8]>) -> Option<Vec<u8>> {
    let mut encoded = Vec::new();
    encode_all(&total_of(rules, rows)?, &mut encoded);
    Some(encoded)
}

fn decode(value: &[u8]) -> Result<(RowId, Option<&[u8]>), CodecError> {
    let mut reader = Reader::new("row of a rollup", value);
    let (position, index) = (Position::decode(&mut reader)?, reader.unsigned()?);
    Ok((RowId { position, index }, reader.optional_bytes()?))
}
