//! Reads the state of a step's rows into the processor's cache, with overlapping cache misses.

use super::STEP_ROWS;
use super::changes::Changes;
use crate::compiled::tree::{Loaded, Node, Output};
use crate::engine::merge::store::{AnyStore, Cell, Store};

/// The cells of fewer keys stay in the cache anyway.
const KEYS_MIN: usize = if cfg!(test) { 2 } else { 4096 };
/// Keys with a longer column are not found.
const COLUMN_BYTES_MAX: usize = 128;

/// The cells that the first rows of an inbox are likely to need; none unless the key is made of
/// columns. The encoding of a column is nearly always that of its value in a key.
pub(super) fn cells<'s, C: Cell>(
    store: &'s Store<C>,
    key: &[Output],
    node: &Node,
    inbox: &Changes,
) -> Vec<&'s C> {
    let slots = key.iter().map(|output| match output {
        Output::Column(slot) if store.size().groups >= KEYS_MIN => Some(*slot),
        _ => None,
    });
    let Some(slots) = Option::<Vec<_>>::from_iter(slots).filter(|it| !it.is_empty()) else {
        return Vec::new();
    };
    let (mut row, mut bytes) = (Loaded::new(node.names.len(), false), Vec::new());
    let ranges = Vec::from_iter(inbox.iter().take(STEP_ROWS).map(|(head, columns)| {
        row.split(&node.slots[head.side], columns);
        let start = bytes.len();
        for column in slots.iter().map(|slot| row.encoded(*slot)) {
            bytes.extend_from_slice(&column[..column.len().min(COLUMN_BYTES_MAX)]);
        }
        start..bytes.len()
    }));
    let keys = Vec::from_iter(ranges.into_iter().map(|range| &bytes[range]));
    store.get_all(&keys).into_iter().flatten().collect()
}
