//! Results in memory: for each group its windows in the order of their ends, and the values of all
//! columns as numbers.
//!
//! For a topic without windows, a group instead has the changes of its row, each as an empty span,
//! and the JSON of its current row. A change is valid until the next one. A deletion is a change
//! whose values are all NaN.
//!
//! A packed table has the same results in compressed blocks (`packed`), without the starts of
//! their windows. It is read through `column`, and never leaves this crate.

mod combinations;

mod column;

mod packed;

mod across;
mod block;

mod codec;
mod totals;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::sync::Mutex;

pub(super) use column::{PackedSamples, Samples};
use combinations::Combinations;
use packed::{Layout, Packed};

/// The results of a topic in memory, by group.
#[derive(Debug, Default)]
pub struct Table {
    columns: usize,
    groups: HashMap<Box<str>, Group>,
    rows: usize,
    /// True if the entries are changes of rows, not windows.
    has_changes: bool,
    /// True if rows with the same group and time coexist, instead of replacing each other.
    has_simultaneous_rows: bool,
    /// True if the JSON of each current row is kept.
    has_texts: bool,
    /// The memory that groups take besides their rows.
    group_bytes: usize,
    /// The number of rows per block; `None` unless the table is packed.
    block_rows: Option<usize>,
    /// The memory of all blocks.
    packed_bytes: usize,
    /// The number of groups ever added to a packed table, from which they get their ids.
    groups_added: usize,
    combinations: Mutex<Combinations>,
}

/// The results of one group.
#[derive(Debug)]
pub struct Group {
    /// The group columns as text.
    pub labels: Box<[Box<str>]>,
    windows: Vec<Span>,
    /// The columns of the first window, then those of the second, and so on. Values that are not
    /// numbers are stored as NaN.
    values: Vec<f64>,
    /// Without windows: the JSON of the current row, or `None` if it is deleted. Empty unless the
    /// table keeps JSON (`has_texts`).
    current: Option<Box<[u8]>>,
    /// The compressed results of a packed table, used instead of `windows` and `values`.
    packed: Option<Box<Packed>>,
}

/// Identifies the record of a result within its topic: the offset times the number of partitions,
/// plus the partition. A packed table uses it to drop the results whose records were deleted from
/// the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin(i64);

impl Origin {
    pub fn new(partition: usize, partitions: usize, offset: i64) -> Origin {
        Origin(
            offset
                .saturating_mul(partitions as i64)
                .saturating_add(partition as i64),
        )
    }
}

/// The start and end of a window, in milliseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub start: i64,
    /// No two windows of a group have the same end, unless the table has simultaneous rows.
    pub end: i64,
}

/// The approximate memory of a group in the hash table and on the heap, without its strings.
const GROUP_BYTES: usize = 160;

/// Only the last change of a row within each period of this length is kept.
const CHANGE_RESOLUTION_MS: i64 = 1_000;

impl Table {
    pub fn new(columns: usize) -> Table {
        Table {
            columns,
            ..Table::default()
        }
    }

    /// Creates a table for a topic in which no row replaces another.
    pub(super) fn of_simultaneous_rows(columns: usize) -> Table {
        Table {
            has_simultaneous_rows: true,
            ..Table::new(columns)
        }
    }

    /// Creates a table for a topic without windows.
    pub(super) fn of_changes(columns: usize) -> Table {
        Table {
            has_changes: true,
            has_texts: true,
            ..Table::new(columns)
        }
    }

    /// Converts an empty table of windows into a packed table.
    pub(super) fn packed(self, block_rows: usize) -> Table {
        Table {
            block_rows: Some(block_rows),
            ..self
        }
    }

    /// Replaces or deletes a group's row. If `time_ms` is before the group's previous change, that
    /// change's time is used. Of the changes up to `history_after`, only the last one is kept.
    pub(super) fn change(
        &mut self,
        group: &str,
        labels: impl FnOnce() -> Box<[Box<str>]>,
        time_ms: i64,
        history_after: i64,
        row: Option<(&[u8], impl IntoIterator<Item = f64>)>,
    ) {
        let last = self
            .groups
            .get(group)
            .and_then(|found| found.windows.last());
        let last_ms = last.map(|last| last.end);
        let time_ms = last_ms.map_or(time_ms, |last_ms| last_ms.max(time_ms));
        if row.is_none() && (last_ms.is_none() || time_ms <= history_after) {
            return self.remove_group(group);
        }
        let period = |time_ms: i64| time_ms.saturating_sub(1).div_euclid(CHANGE_RESOLUTION_MS);
        if let Some(last_ms) = last_ms
            && (time_ms <= history_after || period(last_ms) == period(time_ms))
        {
            self.remove(group, last_ms);
        }
        let (json, values) = row.unzip();
        let json = json.map(|json| if self.has_texts { json } else { &[] });
        let span = Span {
            start: time_ms,
            end: time_ms,
        };
        self.put(group, labels, span, values.into_iter().flatten());
        if let Some(found) = self.groups.get_mut(group) {
            self.group_bytes -= found.current().map_or(0, <[u8]>::len);
            self.group_bytes += json.map_or(0, <[u8]>::len);
            found.current = json.map(Box::from);
        }
    }

    pub(super) fn has_texts(&self) -> bool {
        self.has_texts
    }

    /// Drops the JSON of all rows and stops storing it, so that only their numbers are kept.
    pub(super) fn forget_texts(&mut self) {
        self.has_texts = false;
        for json in self
            .groups
            .values_mut()
            .flat_map(|group| &mut group.current)
        {
            self.group_bytes -= std::mem::take(json).len();
        }
    }

    /// Removes arbitrary groups until the table takes at most `bytes_max`.
    pub(super) fn forget_groups(&mut self, bytes_max: usize) {
        let names = Vec::from_iter(self.groups.keys().cloned());
        for name in names {
            if self.bytes() <= bytes_max {
                break;
            }
            self.remove_group(&name);
        }
    }

    fn remove_group(&mut self, group: &str) {
        if let Some(found) = self.groups.remove(group) {
            self.rows -= found.windows.len();
            self.group_bytes -= group_bytes(group, &found.labels);
            self.group_bytes -= found.current().map_or(0, <[u8]>::len);
        }
    }

    /// Adds a result, or replaces the one of the same group and window.
    pub fn put(
        &mut self,
        group: &str,
        labels: impl FnOnce() -> Box<[Box<str>]>,
        window: Span,
        values: impl IntoIterator<Item = f64>,
    ) {
        self.add_group(group, labels);
        let Some(found) = self.groups.get_mut(group) else {
            return;
        };
        let columns = self.columns;
        let padded = values.into_iter().chain(std::iter::repeat(f64::NAN));
        let values = padded.take(columns);
        let position = match self.has_simultaneous_rows {
            true => Err(found.windows.partition_point(|it| it.end <= window.end)),
            false => found.position(window.end),
        };
        match position {
            Ok(at) => {
                found.windows[at] = window;
                let places = &mut found.values[at * columns..(at + 1) * columns];
                places
                    .iter_mut()
                    .zip(values)
                    .for_each(|(place, value)| *place = value);
            }
            Err(at) => {
                found.windows.insert(at, window);
                found.values.splice(at * columns..at * columns, values);
                self.rows += 1;
            }
        }
    }

    /// Like [`Table::put`], but also works for a packed table, which stores `origin`.
    pub(super) fn put_from(
        &mut self,
        origin: Origin,
        group: &str,
        labels: impl FnOnce() -> Box<[Box<str>]>,
        window: Span,
        values: impl IntoIterator<Item = f64>,
    ) {
        let Some(block_rows) = self.block_rows else {
            return self.put(group, labels, window, values);
        };
        let layout = Layout {
            columns: self.columns,
            block_rows,
            has_simultaneous_rows: self.has_simultaneous_rows,
        };
        let padded = values.into_iter().chain(std::iter::repeat(f64::NAN));
        let values = padded.take(self.columns);
        self.add_group(group, labels);
        self.change_packed(group, window.end, |it| {
            it.put(layout, window.end, origin.0, values)
        });
    }

    /// The groups of a packed table, each encoded for [`Table::restore_group`].
    pub(super) fn encoded_groups(&self) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        self.groups.iter().map(|(name, group)| {
            let blocks = group.packed.as_ref().map_or(&[][..], |it| it.blocks());
            postcard::to_vec(&(name, &group.labels, blocks)).map_err(io::Error::other)
        })
    }

    pub(super) fn restore_group(&mut self, encoded: &[u8]) -> io::Result<()> {
        let (name, labels, blocks): (&str, _, _) =
            postcard::from_bytes(encoded).map_err(io::Error::other)?;
        self.add_group(name, || labels);
        self.change_packed(name, i64::MIN, |it| it.restore(blocks));
        Ok(())
    }

    fn add_group(&mut self, group: &str, labels: impl FnOnce() -> Box<[Box<str>]>) {
        if !self.groups.contains_key(group) {
            let labels = labels();
            self.group_bytes += group_bytes(group, &labels);
            let new = Group {
                labels,
                windows: Vec::new(),
                values: Vec::new(),
                current: None,
                packed: None,
            };
            self.groups.insert(group.into(), new);
        }
    }

    fn change_packed(&mut self, group: &str, end: i64, change: impl FnOnce(&mut Packed)) {
        self.note_change(end);
        if let Some(Group { packed, .. }) = self.groups.get_mut(group) {
            let packed = packed.get_or_insert_with(|| {
                self.groups_added += 1;
                Box::new(Packed::new(self.groups_added))
            });
            self.rows -= packed.rows();
            self.packed_bytes -= packed.bytes();
            change(packed);
            self.rows += packed.rows();
            self.packed_bytes += packed.bytes();
        }
    }

    /// Removes the results of a packed table whose records lie before the start offsets of their
    /// partitions.
    pub(super) fn forget_deleted(&mut self, start_offsets: &[i64]) {
        let partitions = start_offsets.len() as i64;
        self.retain_packed(|_, origin| {
            let start = start_offsets.get((origin % partitions) as usize);
            start.is_none_or(|start| origin / partitions >= *start)
        });
    }

    /// Keeps the results for which `keeps(end, origin)` is true, and removes empty groups.
    fn retain_packed(&mut self, keeps: impl Fn(i64, i64) -> bool) {
        (self.rows, self.packed_bytes) = (0, 0);
        self.combinations = Mutex::default();
        self.groups.retain(|name, Group { labels, packed, .. }| {
            let packed = packed.get_or_insert_default();
            packed.retain(&keeps);
            if packed.rows() == 0 {
                self.group_bytes -= group_bytes(name, labels);
                return false;
            }
            self.rows += packed.rows();
            self.packed_bytes += packed.bytes();
            true
        });
    }

    /// Retracts a result like [`Table::remove`]. Among simultaneous rows, it removes only one row
    /// that has these `values`.
    pub(super) fn take_back(&mut self, group: &str, end: i64, values: impl Iterator<Item = f64>) {
        if !self.has_simultaneous_rows {
            return self.remove(group, end);
        }
        let (values, width) = (Vec::from_iter(values), self.columns);
        let is_it = |row: &[f64]| {
            let mut pairs = row.iter().zip(&values);
            pairs.all(|(one, other)| one == other || one.is_nan() && other.is_nan())
        };
        if self.block_rows.is_some() {
            return self.change_packed(group, end, |it| it.remove_one(end, width, is_it));
        }
        let Some(found) = self.groups.get_mut(group) else {
            return;
        };
        let first = found.windows.partition_point(|it| it.end < end);
        let mut rows = (first..found.windows.len()).take_while(|at| found.windows[*at].end == end);
        if let Some(at) = rows.find(|at| is_it(&found.values[at * width..][..width])) {
            found.remove(at..at + 1, width);
            self.rows -= 1;
        }
    }

    /// Removes a retracted result.
    pub fn remove(&mut self, group: &str, window_end: i64) {
        if self.block_rows.is_some() {
            return self.change_packed(group, window_end, |packed| packed.remove(window_end));
        }
        if let Some(found) = self.groups.get_mut(group)
            && let Ok(at) = found.position(window_end)
        {
            found.remove(at..at + 1, self.columns);
            self.rows -= 1;
        }
    }

    /// Removes the windows that end at or before `time_ms`, and the groups that become empty. A
    /// row's change that is still current at that time is kept.
    pub fn forget_until(&mut self, time_ms: i64) {
        if self.block_rows.is_some() {
            return self.retain_packed(|end, _| end > time_ms);
        }
        let (columns, rows, group_bytes_all) =
            (self.columns, &mut self.rows, &mut self.group_bytes);
        let has_changes = self.has_changes;
        self.groups.retain(|name, group| {
            let mut old = group.windows.partition_point(|span| span.end <= time_ms);
            if has_changes && (old < group.windows.len() || group.current.is_some()) {
                old = old.saturating_sub(1);
            }
            group.remove(0..old, columns);
            *rows -= old;
            if group.windows.is_empty() {
                *group_bytes_all -= group_bytes(name, &group.labels);
            }
            !group.windows.is_empty()
        });
    }

    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// The groups by their names, in no particular order.
    pub fn groups(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The approximate memory in use.
    pub fn bytes(&self) -> usize {
        if self.block_rows.is_some() {
            return self.packed_bytes + self.group_bytes;
        }
        self.rows * (size_of::<Span>() + self.columns * size_of::<f64>()) + self.group_bytes
    }

    /// The ends of the first and the last window.
    pub fn extent(&self) -> Option<(i64, i64)> {
        let ends = self.groups.values().filter_map(|group| {
            let plain = group.windows.first().zip(group.windows.last());
            let plain = plain.map(|(first, last)| (first.end, last.end));
            plain.or_else(|| group.packed.as_ref()?.extent())
        });
        ends.reduce(|(first, last), (start, end)| (first.min(start), last.max(end)))
    }
}

fn group_bytes(name: &str, labels: &[Box<str>]) -> usize {
    let text: usize = labels.iter().map(|label| label.len() + 32).sum();
    GROUP_BYTES + name.len() + text
}

impl Group {
    /// Searches for the window with this end, like `binary_search`. It checks the last window
    /// first, since most results are for the newest one.
    fn position(&self, end: i64) -> Result<usize, usize> {
        match self.windows.last() {
            Some(last) if last.end == end => Ok(self.windows.len() - 1),
            Some(last) if last.end > end => {
                self.windows.binary_search_by(|span| span.end.cmp(&end))
            }
            _ => Err(self.windows.len()),
        }
    }

    fn remove(&mut self, rows: std::ops::Range<usize>, columns: usize) {
        self.values.drain(rows.start * columns..rows.end * columns);
        self.windows.drain(rows);
    }

    /// Without windows: the JSON of the current row; `None` if it is deleted.
    pub(super) fn current(&self) -> Option<&[u8]> {
        self.current.as_deref()
    }

    /// The end of the last window, or the time of the last change.
    pub(super) fn last_ms(&self) -> Option<i64> {
        self.windows.last().map(|span| span.end)
    }

    /// Without windows: a column's value at a time. `None` if there is no row then, or no number.
    pub(super) fn value_at(&self, time_ms: i64, column: usize) -> Option<f64> {
        let columns = self.values.len() / self.windows.len().max(1);
        let changes = self.windows.partition_point(|span| span.end <= time_ms);
        let values = self
            .values
            .chunks(columns.max(1))
            .nth(changes.checked_sub(1)?)?;
        values.get(column).copied().filter(|value| !value.is_nan())
    }

    /// The windows that end after `after` and at or before `until`, each with its values.
    pub fn rows(&self, after: i64, until: i64) -> impl Iterator<Item = (Span, &[f64])> {
        let from = self.windows.partition_point(|span| span.end <= after);
        let to = self.windows.partition_point(|span| span.end <= until);
        let columns = self.values.len() / self.windows.len().max(1);
        (from..to.max(from)).map(move |at| {
            let values = &self.values[at * columns..(at + 1) * columns];
            (self.windows[at], values)
        })
    }
}
