//! Reads one column of a group, whether its table is packed or not. Each method covers the windows
//! that end after `after` and at or before `until`.

use std::ops::Range;

use super::Group;
use super::block::Block;
use super::codec::{Integers, Numbers};
use super::totals::Totals;

/// A column's values with the ends of their windows, in order.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    pub ends: Vec<i64>,
    pub values: Vec<f64>,
}

impl Samples {
    fn clear(&mut self) {
        self.ends.clear();
        self.values.clear();
    }
}

/// A compressed copy of [`Samples`], for use after the table is unlocked.
#[derive(Debug)]
pub(crate) struct PackedSamples(Vec<(Integers, Numbers)>);

impl PackedSamples {
    pub fn rows(&self) -> usize {
        self.0.iter().map(|(ends, _)| ends.len()).sum()
    }

    pub fn bytes(&self) -> usize {
        let parts = self
            .0
            .iter()
            .map(|(ends, values)| ends.heap_bytes() + values.heap_bytes());
        parts.sum::<usize>() + self.0.capacity() * size_of::<(Integers, Numbers)>()
    }

    pub fn decode(&self) -> Samples {
        let (mut ends, mut values) = (
            Vec::with_capacity(self.rows()),
            Vec::with_capacity(self.rows()),
        );
        for (of_ends, of_values) in &self.0 {
            of_ends.read(0..of_ends.len(), &mut ends);
            of_values.read(0..of_ends.len(), &mut values);
        }
        Samples { ends, values }
    }
}

impl Group {
    /// Returns a compressed copy of a column's samples, or `None` if the table is not packed.
    pub(crate) fn packed_samples(
        &self,
        after: i64,
        until: i64,
        column: usize,
    ) -> Option<PackedSamples> {
        let blocks = self
            .packed
            .as_ref()?
            .within(after, until)
            .filter(|(_, rows)| !rows.is_empty());
        Some(PackedSamples(
            blocks
                .map(|(block, rows)| block.copy_column(rows, column))
                .collect(),
        ))
    }

    pub(crate) fn has_rows(&self, after: i64, until: i64) -> bool {
        let mut blocks = self.blocks(after, until);
        self.rows(after, until).next().is_some() || blocks.any(|(_, rows)| !rows.is_empty())
    }

    pub(crate) fn totals(&self, after: i64, until: i64, column: usize) -> Totals {
        match &self.packed {
            Some(packed) => packed.totals(after, until, column),
            None => Totals::of(self.plain(after, until, column)),
        }
    }

    pub(crate) fn samples(&self, after: i64, until: i64, column: usize) -> Samples {
        let mut all = Samples::default();
        self.scan(after, until, column, &mut Samples::default(), |part| {
            all.ends.extend_from_slice(&part.ends);
            all.values.extend_from_slice(&part.values);
        });
        all
    }

    /// Calls `take` with the samples in order, one block at a time, so that they stay in the CPU
    /// cache. `part` is a scratch buffer.
    pub(crate) fn scan(
        &self,
        after: i64,
        until: i64,
        column: usize,
        part: &mut Samples,
        mut take: impl FnMut(&Samples),
    ) {
        part.clear();
        (part.ends).extend(self.rows(after, until).map(|(window, _)| window.end));
        part.values.extend(self.plain(after, until, column));
        take(part);
        for (block, rows) in self.blocks(after, until) {
            part.clear();
            block.read_ends(rows.clone(), &mut part.ends);
            block.read_column(rows, column, &mut part.values);
            take(part);
        }
    }

    fn blocks(&self, after: i64, until: i64) -> impl Iterator<Item = (&Block, Range<usize>)> {
        (self.packed.iter()).flat_map(move |packed| packed.within(after, until))
    }

    fn plain(&self, after: i64, until: i64, column: usize) -> impl Iterator<Item = f64> {
        let rows = self.rows(after, until);
        rows.map(move |(_, values)| values.get(column).copied().unwrap_or(f64::NAN))
    }
}
