//! Truncates a table in portions, since it may be larger than memory.
//!
//! Rows are removed in key order, because a replay must emit them in the same order. Runs are not
//! sorted that way, so each pass over the table lists the next keys that fit into memory.
//!
//! Events that would reach the same inbox or lookup table are deferred until the truncation ends.
//! The next report refills the inbox before each step, so that the steps are the same as if it had
//! all retractions from the start.

use std::collections::BinaryHeap;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::Event;
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::tree::{Kind, Tree};

use super::entry::{Entry, Stamp};
use super::{BAG, ChangeTable, MOVED, Output, ROW, TRUNCATED, key_of};

/// The memory for the keys of one pass.
const KEYS_BYTES_MAX: Knob<usize> = Knob {
    production: 32 << 20,
    test: 16 << 10,
};
/// The total size of the entries that one portion of a truncation removes.
const PORTION_BYTES: Knob<usize> = Knob {
    production: 256 << 10,
    test: 400,
};
/// The estimated size of an entry, excluding its row.
const ENTRY_BYTES: usize = 256;

type Key = SmallVec<u8, 24>;

#[derive(Debug)]
pub(super) struct Truncation {
    table: Box<[u8]>,
    stamp: Stamp,
    /// The remaining keys from the last pass, in reverse order.
    keys: Vec<Key>,
    /// The key with which the next pass begins, if one is needed.
    next_pass: Option<Key>,
}

/// An event that waits for a truncation.
#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) position: Position,
    follows_gap: bool,
    payload: Box<[u8]>,
    pub(crate) late_at: i64,
}

impl Deferred {
    fn new(event: &Event<'_>, late_at: i64) -> Deferred {
        Deferred {
            position: event.position,
            follows_gap: event.follows_gap,
            payload: event.payload.into(),
            late_at,
        }
    }

    pub(crate) fn event(&self) -> Event<'_> {
        Event {
            position: self.position,
            follows_gap: self.follows_gap,
            payload: &self.payload,
        }
    }
}

impl ChangeTable {
    pub(super) fn truncate(&mut self, table: &[u8], stamp: Stamp, out: &mut Output<'_>) {
        self.truncation = Some(Truncation {
            table: table.into(),
            stamp,
            keys: Vec::new(),
            next_pass: Some(Key::new()),
        });
        self.go_on(out);
    }

    pub fn is_truncating(&self) -> bool {
        self.truncation.is_some()
    }

    /// Defers the changes that follow the truncation within the same event.
    pub fn defer_rest(&mut self, rest: &Event<'_>, late_at: i64) {
        self.deferred.push_front(Deferred::new(rest, late_at));
    }

    /// Removes the next portion of rows, if the table is being truncated.
    pub fn go_on(&mut self, out: &mut Output<'_>) {
        let Some(mut truncation) = self.truncation.take() else {
            return;
        };
        let (stamp, mut bytes) = (truncation.stamp, 0);
        while bytes < PORTION_BYTES.get() {
            if let Some(first) = truncation.next_pass.take_if(|_| truncation.keys.is_empty()) {
                (truncation.keys, truncation.next_pass) = self.list_keys(&first, &stamp);
            }
            let Some(key) = truncation.keys.pop() else {
                let key = key_of(TRUNCATED, &truncation.table, &[]);
                self.update(&key, |entry| *entry = Entry::Truncated(stamp));
                return self.drop_markers();
            };
            let copies = self.update(&key, |entry| {
                bytes += ENTRY_BYTES + entry.row().map_or(0, |image| image.row.len());
                if let Entry::Bag(_) = entry {
                    return entry.change_bag(|bag| bag.truncate(&stamp));
                }
                out.replace(&key, std::mem::take(entry).row(), None, stamp.position);
                (0, 0)
            });
            self.drop_copies(&key, copies, stamp, out);
        }
        self.truncation = Some(truncation);
    }

    /// Lists the smallest keys from `first` on that a truncation affects, in descending order. Also
    /// returns the smallest key that did not fit into memory.
    fn list_keys(&self, first: &[u8], truncation: &Stamp) -> (Vec<Key>, Option<Key>) {
        let bytes_of = |key: &Key| size_of::<Key>() + usize::from(key.spilled()) * key.len();
        let (mut keys, mut bytes, mut next) = (BinaryHeap::<Key>::new(), 0, None::<Key>);
        self.entries.for_each(|key, entry| {
            let is_ended = entry.stamp().is_some_and(|it| it.is_ended_by(truncation));
            let is_affected = matches!(key.first(), Some(&(ROW | BAG | MOVED)))
                && (is_ended || matches!(entry, Entry::Bag(_)));
            if !is_affected || key < first || next.as_deref().is_some_and(|next| key > next) {
                return;
            }
            let key = Key::from(key);
            bytes += bytes_of(&key);
            keys.push(key);
            while bytes > KEYS_BYTES_MAX.get() && keys.len() > 1 {
                next = keys.pop();
                bytes -= next.as_ref().map_or(0, bytes_of);
            }
        });
        let mut keys = keys.into_vec();
        keys.sort_unstable_by(|one, other| other.cmp(one));
        (keys, next)
    }
}

/// Where the rows of a scan go.
#[derive(PartialEq)]
pub(crate) enum Destination {
    Inbox(usize),
    LookupTable(usize),
}

pub(crate) fn destination(tree: &Tree, scan: usize) -> Destination {
    let scan = &tree.scans[scan];
    let (at, node) = (scan.parent.node, &tree.nodes[scan.parent.node]);
    match (scan.has_ordered_changes(), &node.kind, node.parent) {
        (true, Kind::Join(_), _) => Destination::LookupTable(at),
        (true, _, Some(above)) => Destination::Inbox(above.node),
        _ if scan.view.is_some() => Destination::LookupTable(at),
        _ => Destination::Inbox(at),
    }
}

/// Defers the event and returns true if a table with the same destination is being truncated.
#[inline]
pub(in crate::operators) fn defer(
    tree: &Tree,
    tables: &mut [Option<ChangeTable>],
    event: &Event<'_>,
    late_at: i64,
) -> bool {
    let scan = split_source(event.position.partition).0;
    for (other, table) in tables.iter_mut().enumerate() {
        if let Some(table) = table.as_mut().filter(|it| it.is_truncating())
            && destination(tree, other) == destination(tree, scan)
        {
            table.deferred.push_back(Deferred::new(event, late_at));
            return true;
        }
    }
    false
}
