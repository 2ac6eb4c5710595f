//! Prefetches the state of a step's rows into the CPU cache, overlapping the cache misses, and
//! requests read-ahead for the part of it that is on disk.

use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::events::KeyColumns;
use streamgauge_physical_plan::tree::{Loaded, Node, Output};

use super::changes::{Changes, Head};
use crate::operators::context::Context;
use crate::operators::executor::{Executor, STEP_ROWS};
use crate::state::store::{AnyStore, Cell, Store};

/// The fewest keys for which to prefetch. The cells of fewer keys stay in the CPU cache anyway.
pub(in crate::operators) const KEYS_MIN: Knob<usize> = Knob {
    production: 4096,
    test: 2,
};
/// The most bytes of a key column used to prefetch. Keys with a longer column are not prefetched.
const COLUMN_BYTES_MAX: usize = 128;
/// The keys of a step's rows are encoded in advance up to this size.
const KEYS_BYTES_MAX: usize = 256 << 10;

/// Encodes the keys of a step's rows into `bytes`, without decoding their other columns. `columns`
/// is indexed by side. A row whose key is empty or missing here needs [`take_encoded`].
pub(in crate::operators) fn plain_keys<'k>(
    columns: &[KeyColumns],
    inbox: &Changes,
    bytes: &'k mut Vec<u8>,
) -> Vec<&'k [u8]> {
    let mut ranges = Vec::with_capacity(STEP_ROWS);
    bytes.clear();
    for (head, row) in inbox.iter().take(STEP_ROWS) {
        let start = bytes.len();
        let encoded = columns[head.side].encode(row, bytes);
        ranges.push(start..encoded.map_or(start, |()| bytes.len()));
        if bytes.len() > KEYS_BYTES_MAX {
            break;
        }
    }
    ranges.into_iter().map(|range| &bytes[range]).collect()
}

/// Like [`plain_keys`] for keys that are computed. A key with a bad value is left empty, so that
/// [`take_encoded`] reports it.
pub(in crate::operators) fn computed_keys<'k>(
    inbox: &Changes,
    context: &Context<'_>,
    bytes: &'k mut Vec<u8>,
    write_key: impl Fn(Head, &Loaded<'_>, &mut Vec<u8>) -> Result<(), String>,
) -> Vec<&'k [u8]> {
    let (mut row, mut key, mut ranges) = (context.loaded(), Vec::new(), Vec::new());
    bytes.clear();
    for (head, columns) in inbox.iter().take(STEP_ROWS) {
        row.load(&context.node.slots[head.side], columns);
        if write_key(head, &row, &mut key).is_err() || row.row.has_bad_values() {
            (row, key) = (context.loaded(), Vec::new());
        }
        ranges.push(bytes.len()..bytes.len() + key.len());
        bytes.extend_from_slice(&key);
        if bytes.len() > KEYS_BYTES_MAX {
            break;
        }
    }
    ranges.into_iter().map(|range| &bytes[range]).collect()
}

/// Like [`Context::feed`], with the [`plain_keys`] of the rows instead of their columns.
#[inline]
pub(in crate::operators) fn feed_keyed(
    inbox: &mut Changes,
    keys: &[&[u8]],
    context: &mut Context<'_>,
    mut take: impl FnMut(&[u8], Head, &[u8], &mut Context<'_>) -> Result<(), String>,
) {
    let mut taken = 0;
    for (at, (head, row)) in inbox.iter().take(STEP_ROWS).enumerate() {
        let key = keys.get(at).copied().unwrap_or_default();
        if let (Err(reason), false) = (take(key, head, row, context), head.is_retraction()) {
            let mut whole = context.loaded();
            whole.load(&context.node.slots[head.side], row);
            let record = context.record(head, &whole);
            context.reporter.unreadable(reason, record);
        }
        taken += usize::from(!std::mem::take(&mut context.is_row_unfinished));
        if context.is_full() {
            break;
        }
    }
    inbox.discard(taken);
}

/// Like [`Executor::take`], for a row whose values are not decoded yet.
pub(in crate::operators) fn take_encoded(
    stage: &mut dyn Executor,
    head: Head,
    row: &[u8],
    context: &mut Context<'_>,
) -> Result<(), String> {
    let (node, mut whole) = (context.node, context.loaded());
    whole.load(&node.slots[head.side], row);
    let outcome = stage.take(head, &whole, context);
    match head.is_retraction() {
        true => _ = (whole.row.take_failures(), whole.row.unconverted.take()),
        false => context.count_failures(&whole, &node.slots[head.side..=head.side]),
    }
    context.count_bad_values(&whole);
    outcome
}

/// Prefetches and returns the in-memory cells that the first rows of an inbox are likely to need.
/// Returns none unless the key is made of plain columns.
pub(in crate::operators) fn cells<'s, C: Cell>(
    store: &'s Store<C>,
    key: &[Output],
    node: &Node,
    inbox: &Changes,
) -> Vec<&'s C> {
    if store.size().groups >= KEYS_MIN.get()
        && let Some(cells) = with_column_keys(key, node, inbox, |keys| store.prefetch(keys))
    {
        return cells;
    }
    read_ahead(store, node, inbox, |head, row, out| {
        Output::encode_key(key, row, head.position, out).ok()
    });
    Vec::new()
}

/// Passes the likely keys of the first rows to `take`, if the key is made of columns. The encoding
/// of a column is nearly always that of its value in a key.
pub(super) fn with_column_keys<T>(
    key: &[Output],
    node: &Node,
    inbox: &Changes,
    take: impl FnOnce(&[&[u8]]) -> T,
) -> Option<T> {
    let slots = key.iter().map(|output| match output {
        Output::Column(slot) => Some(*slot),
        _ => None,
    });
    let slots = Option::<Vec<_>>::from_iter(slots).filter(|it| !it.is_empty())?;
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
    Some(take(&keys))
}

/// Requests read-ahead of the first rows' cells, if the disk is slow enough to justify computing
/// their keys twice.
pub(in crate::operators) fn read_ahead<C: Cell>(
    store: &Store<C>,
    node: &Node,
    inbox: &Changes,
    write_key: impl Fn(Head, &Loaded<'_>, &mut Vec<u8>) -> Option<()>,
) {
    if !store.wants_read_ahead() {
        return;
    }
    let mut row = Loaded::new(node.names.len(), false);
    let keys = Vec::from_iter(inbox.iter().take(STEP_ROWS).filter_map(|(head, columns)| {
        let mut key = Vec::new();
        row.load(&node.slots[head.side], columns);
        write_key(head, &row, &mut key).map(|()| key)
    }));
    store.read_ahead(&Vec::from_iter(keys.iter().map(Vec::as_slice)));
}
