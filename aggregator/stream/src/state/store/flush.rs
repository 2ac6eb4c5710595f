//! Writes the changed cells of one store, and their timers, into a run.

use super::cold::{Backing, Cold, Stamp, TimerKind};
use crate::state::sst::{End, Entry, Kind, Unsorted, Writer};

/// Collects the changed cells of one store for a run. Each key may be written only once.
#[derive(Debug)]
pub struct Flush<'f> {
    backing: Backing,
    writer: &'f mut Writer,
    bytes_max: usize,
    cells_left: &'f mut usize,
    cells: Unsorted,
    /// The latest end of the cells that have one.
    end: Option<i64>,
    has_cell_without_end: bool,
    /// The timer entries, indexed by [`TimerKind`].
    timers: [Unsorted; 2],
    /// True if the timers get copies of small values. Only for runs that no checkpoint lists.
    pub(crate) copies_values: bool,
}

impl<'f> Flush<'f> {
    /// Begins the flush of one store. `bytes_max` limits the size of the whole run.
    pub fn new(
        cold: &Cold,
        writer: &'f mut Writer,
        bytes_max: usize,
        cells_left: &'f mut usize,
    ) -> Flush<'f> {
        Flush {
            backing: cold.backing.clone(),
            writer,
            bytes_max,
            cells_left,
            cells: Unsorted::default(),
            end: None,
            has_cell_without_end: false,
            timers: Default::default(),
            copies_values: false,
        }
    }

    /// Reserves buffer space for `bytes` of cells, up to the run's limit, to avoid reallocation.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        let room = self.bytes_max.saturating_sub(self.writer.bytes());
        self.cells.reserve(bytes.min(room));
    }

    /// Reserves buffer space for one large cell, which may exceed the run's limit.
    pub(crate) fn reserve_large(&mut self, bytes: usize) {
        self.cells.reserve(bytes);
    }

    pub fn is_full(&self) -> bool {
        let own = self.cells.bytes() + self.timers[0].bytes() + self.timers[1].bytes();
        *self.cells_left == 0 || self.writer.bytes() + own >= self.bytes_max
    }

    /// Writes a cell and its timers. `stored` is the stamp of the key's cell in the runs, if any.
    pub fn put(
        &mut self,
        key: &[u8],
        stored: Option<Stamp>,
        now: Stamp,
        value: impl FnOnce(&mut Vec<u8>),
    ) {
        self.has_cell_without_end = true;
        self.write(key, stored, Some(now), value);
    }

    pub(super) fn allows_ends(&self) -> bool {
        self.backing.allows_ends()
    }

    /// Like [`Flush::put`], with an end instead of the expiry timer.
    pub(super) fn put_until(
        &mut self,
        end: End,
        key: &[u8],
        stored: Option<Stamp>,
        mut now: Stamp,
        value: impl FnOnce(&mut Vec<u8>),
    ) {
        (self.end, now.timers.expiry) = (self.end.max(Some(end.time)), None);
        self.write(key, stored, Some(now), |out| {
            end.encode(out);
            value(out);
        });
    }

    pub(crate) fn delete(&mut self, key: &[u8], stored: Stamp) {
        self.write(key, Some(stored), None, |_| {});
    }

    fn write(
        &mut self,
        key: &[u8],
        stored: Option<Stamp>,
        now: Option<Stamp>,
        value: impl FnOnce(&mut Vec<u8>),
    ) {
        let entry = |order, is_live, replaces| Entry {
            order,
            key,
            is_live,
            replaces,
        };
        *self.cells_left = self.cells_left.saturating_sub(1);
        let order = (self.backing.hash_key().rank(key), 0);
        let value = (self.cells).push(entry(order, now.is_some(), stored.is_some()), value);
        let is_copied = self.copies_values && self.writer.is_small(value);
        let copy = if is_copied { value } else { &[] };
        for (kind, timers) in TimerKind::BOTH.into_iter().zip(&mut self.timers) {
            let [old, new] = [stored, now].map(|stamp| stamp?.order(kind));
            if let Some(order) = old.filter(|_| old != new) {
                timers.push(entry(order, false, true), |_| {});
            }
            // Write an unchanged timer too: its stored entry may have been skipped as stale
            // meanwhile.
            if let Some(order) = new {
                timers.push(entry(order, true, old == new), |out| {
                    out.extend_from_slice(copy)
                });
            }
        }
    }

    pub fn finish(self) {
        let backing = &self.backing;
        let [deadlines, expiries] = &self.timers;
        self.writer.reserve(&[&self.cells, deadlines, expiries]);
        self.writer
            .add_all(backing.section(Kind::Cells), self.cells);
        let end = self.end.filter(|_| !self.has_cell_without_end);
        self.writer.set_end(backing.section(Kind::Cells), end);
        for (kind, timers) in TimerKind::BOTH.into_iter().zip(self.timers) {
            self.writer.add_all(backing.section(kind.section()), timers);
        }
    }
}
