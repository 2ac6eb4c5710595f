//! A cache that finds pending rows by their group's cells, without encoding the group.
//!
//! It is a trie stored in hash tables. The pane selects a child of the root, each group column
//! selects the next node, and the last step yields the row. So any number of columns is looked up
//! by the same short loop, one column at a time.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use streamgauge_common::testing::Knob;
use streamgauge_formats::decode::cell::{Cell, Heaps};

const STEPS_MAX: Knob<usize> = Knob {
    production: 24 << 10,
    test: 24,
};
const TEXT_BYTES_MAX: usize = 1 << 20;
/// If groups rarely repeat, the cache is skipped for this many records before it is tried again.
const PAUSE_RECORDS: Knob<usize> = Knob {
    production: 32 * STEPS_MAX.production,
    test: 30,
};

/// The root of the trie, whose children are the panes.
pub(super) const ROOT: u32 = 0;

#[derive(Debug, Default)]
pub(in crate::combine) struct KnownRows {
    by_cell: HashMap<Step, u32, RandomState>,
    by_text: HashTable<TextStep>,
    texts: Vec<u8>,
    last_node: u32,
    /// The number of records looked up since the trie was last cleared.
    records: usize,
    pause_left: usize,
}

#[derive(Debug, PartialEq, Eq)]
struct Step(Cell, u32);

impl Hash for Step {
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // Multiply the node, so that small differences in nodes and cells do not cancel in the XOR.
        let node = u64::from(self.1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        hasher.write_u128(self.0.bits() ^ u128::from(node) << 64);
    }
}

#[derive(Debug)]
struct TextStep {
    from: u32,
    to: u32,
    start: u32,
    end: u32,
}

impl TextStep {
    #[inline]
    fn key<'t>(&self, texts: &'t [u8]) -> (u32, &'t [u8]) {
        (self.from, &texts[self.start as usize..self.end as usize])
    }
}

impl KnownRows {
    /// Clears the cache, and pauses it if it had few hits. Call this when pending rows are drained.
    pub fn clear(&mut self) {
        let steps = self.by_cell.len() + self.by_text.len();
        if steps > STEPS_MAX.get() / 4 && self.records < steps + steps / 2 {
            self.pause_left = PAUSE_RECORDS.get();
        }
        self.by_cell.clear();
        self.by_text.clear();
        self.texts.clear();
        (self.last_node, self.records) = (ROOT, 0);
    }

    /// Clears the cache if it exceeds its size limits, which invalidates all existing nodes.
    pub(super) fn keep_bounds(&mut self) {
        if self.by_cell.len() + self.by_text.len() > STEPS_MAX.get()
            || self.texts.len() > TEXT_BYTES_MAX
            || self.last_node as usize > STEPS_MAX.get()
        {
            self.clear();
        }
    }

    /// Counts the next `records` records, and returns false if the cache is paused for them.
    pub(super) fn is_of_use(&mut self, records: usize) -> bool {
        self.pause_left = self.pause_left.saturating_sub(records);
        if self.pause_left == 0 {
            self.records += records;
        }
        self.pause_left == 0
    }

    /// Finds or adds the child of node `from` for `cell`.
    #[inline]
    pub(super) fn node(&mut self, from: u32, cell: &Cell, heaps: &Heaps<'_>) -> u32 {
        self.find(from, cell, heaps).unwrap_or_else(|| {
            self.last_node += 1;
            self.insert(from, cell, heaps, self.last_node);
            self.last_node
        })
    }

    /// Advances each record, an index into `cells` with a node, to that node's child. Stops at the
    /// first cache miss, and returns the records from there on.
    #[inline(never)]
    pub(super) fn follow<'r>(
        &self,
        records: &'r mut [(u32, u32)],
        cells: &[Cell],
        heaps: &Heaps<'_>,
    ) -> &'r mut [(u32, u32)] {
        let mut known = 0;
        for (at, node) in records.iter_mut() {
            let Some(next) = self.find(*node, &cells[*at as usize], heaps) else {
                break;
            };
            *node = next;
            known += 1;
        }
        &mut records[known..]
    }

    #[inline(always)]
    fn find(&self, from: u32, cell: &Cell, heaps: &Heaps<'_>) -> Option<u32> {
        match cell.is_whole() {
            true => self.by_cell.get(&Step(*cell, from)).copied(),
            false => self.find_text(from, heaps.text(cell)?),
        }
    }

    #[inline(never)]
    fn find_text(&self, from: u32, text: &[u8]) -> Option<u32> {
        let hash = self.by_cell.hasher().hash_one((from, text));
        let step = self
            .by_text
            .find(hash, |step| step.key(&self.texts) == (from, text))?;
        Some(step.to)
    }

    /// Adds an edge that a lookup has missed. Byte strings and long decimals are not cached.
    pub(super) fn insert(&mut self, from: u32, cell: &Cell, heaps: &Heaps<'_>, to: u32) {
        if cell.is_whole() {
            self.by_cell.insert(Step(*cell, from), to);
        } else if let Some(text) = heaps.text(cell) {
            let start = self.texts.len() as u32;
            self.texts.extend_from_slice(text);
            let step = TextStep {
                from,
                to,
                start,
                end: self.texts.len() as u32,
            };
            let hash = |step: &TextStep| self.by_cell.hasher().hash_one(step.key(&self.texts));
            self.by_text.insert_unique(hash(&step), step, hash);
        }
    }
}
