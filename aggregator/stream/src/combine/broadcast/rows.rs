//! The row versions of a broadcast table, as cells or encoded. A lookup returns the row that
//! `state/table` would return for an on-time record, or `Found::Unsure`.
//!
//! Merge forgets a deleted key when the watermark passes the deletion. So if versions arrive out of
//! order around a deletion, its result depends on their timing, and this copy returns `Unsure`.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use smallvec::SmallVec;
use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Field;
use streamgauge_formats::decode::cell::{Cell, Heap};
use streamgauge_physical_plan::events::tuple::load_column;

use super::dictionary::{Dictionary, Known, short_text};
use super::row_list::RowList;
use super::summary::TableSummary;

/// If more keys than this have had the same join value, its lookups are left to merge.
const HOLDERS_MAX: usize = 8;
/// The most later versions that inserting an out-of-order version may shift.
const SHIFTED_MAX: usize = 1_024;
/// The minimum number of new versions between two prunings of old ones.
const PRUNED_MIN: Knob<usize> = Knob {
    production: 4_096,
    test: 4,
};

/// The most distinct short rows that are deduplicated, which keeps them in the CPU cache.
const SHARED_ROWS_MAX: Knob<usize> = Knob {
    production: 4_096,
    test: 4,
};
const SHARED_BYTES_MAX: usize = 256;
/// The byte that encodes a [`Cell::LOOKUP_KEY`] column. No real column begins with it.
const KEY_MARK: u8 = 255;

/// The row number of a version that fails a filter or has no join value.
const HIDDEN: u32 = u32::MAX - 1;
const DELETED: u32 = u32::MAX;

#[derive(Debug)]
pub struct Rows {
    /// The number of cells of a row.
    width: usize,
    numbers: Dictionary,
    keys: Vec<Key>,
    /// An index on the join value. `None` if lookups use the table's primary key.
    index: Option<Index>,
    /// For each join value number: the internal partition of its events plus 1, or 0 if unknown.
    routes: Vec<AtomicU16>,
    has_routes: AtomicBool,
    cells: Vec<Cell>,
    pub heap: Heap,
    /// The rows in encoded form. Present only if this table is used to produce joined events.
    encoded: Option<RowList>,
    row_count: u32,
    /// Maps encoded columns to a row number, so that identical versions share one row.
    shared: Dictionary,
    /// The current number of versions, and (`pruned_to`) the number after the last pruning.
    versions: usize,
    pruned_to: usize,
    /// Lookups before this time are `Unsure`, since the versions valid then may be missing.
    sure_from: i64,
    /// The earliest substitute time given to a version without an event time.
    written_from: i64,
    /// True if merge has versions that the topic has lost.
    is_partial: bool,
    /// True if a key has had versions in several partitions, so their order is not reproducible.
    is_mixed: bool,
    /// The number of keys whose latest row is not known.
    doubts: usize,
    /// The sum of the checksums of each key's latest row. See [`TableSummary::rows`].
    checksum: u64,
}

#[derive(Debug, Default)]
struct Index {
    values: Dictionary,
    /// For each join value, the numbers of the keys that have had it.
    holders: Vec<SmallVec<u32, 4>>,
}

#[derive(Debug)]
struct Key {
    /// The key's versions, sorted by time. Only the last one can be a deletion.
    versions: SmallVec<Version, 1>,
    /// Lookups of this key before this time are `Unsure`, as with [`Rows::sure_from`].
    sure_from: i64,
    /// The checksum of the latest version; 0 for a deletion.
    checksum: u64,
    source: i32,
}

#[derive(Debug, Clone, Copy)]
struct Version {
    time: i64,
    row: u32,
    /// The dictionary number of this version's join value.
    value: u32,
}

/// A new version of a key.
pub struct Change<'a> {
    pub source: i32,
    pub key: &'a [u8],
    pub time: i64,
    pub content: Content<'a>,
    pub has_substitute_time: bool,
    pub checksum: u64,
}

#[derive(Clone, Copy)]
pub enum Content<'a> {
    /// The encoded columns, and the join value if lookups do not use the primary key.
    Row(&'a [u8], &'a [u8]),
    Hidden,
    Deleted,
}

/// The outcome of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Row(u32),
    Nothing,
    Unsure,
}

impl Rows {
    pub fn new(width: usize, is_encoded: bool, is_by_key: bool) -> Rows {
        Rows {
            width,
            numbers: Dictionary::default(),
            keys: Vec::new(),
            index: (!is_by_key).then(Index::default),
            routes: Vec::new(),
            has_routes: AtomicBool::new(false),
            cells: Vec::new(),
            heap: Heap::default(),
            encoded: is_encoded.then(RowList::default),
            row_count: 0,
            shared: Dictionary::default(),
            versions: 0,
            pruned_to: 0,
            sure_from: i64::MIN,
            written_from: i64::MAX,
            is_partial: false,
            is_mixed: false,
            doubts: 0,
            checksum: 0,
        }
    }

    /// The approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let of_index = self.index.as_ref().map_or(0, |index| {
            index.values.bytes() + index.holders.capacity() * size_of::<SmallVec<u32, 4>>()
        });
        let spilled = self.versions.saturating_sub(self.keys.len());
        (self.numbers.bytes() + self.shared.bytes() + self.heap.bytes() + of_index)
            + self.keys.capacity() * (size_of::<Key>() + size_of::<AtomicU16>())
            + self.cells.capacity() * size_of::<Cell>()
            + self.encoded.as_ref().map_or(0, RowList::memory_bytes)
            + spilled * 2 * size_of::<Version>()
    }

    /// The checksum for [`TableSummary::rows`], or `None` if some key's latest row is unknown.
    pub fn checksum(&self) -> Option<u64> {
        (self.doubts == 0).then_some(self.checksum)
    }

    /// Adds a version of a key. Returns false if this copy can no longer be trusted for any lookup.
    pub fn put(&mut self, change: &Change<'_>, deleted_ms: &mut i64) -> bool {
        let (time, number) = (change.time, self.numbers.entry(change.key).number);
        if number as usize == self.keys.len() {
            self.keys.push(Key {
                versions: SmallVec::new(),
                sure_from: i64::MIN,
                checksum: 0,
                source: change.source,
            });
        }
        if change.has_substitute_time {
            self.written_from = self.written_from.min(time);
        }
        let version = self.add_content(number, change);
        let key = &mut self.keys[number as usize];
        self.is_mixed |= key.source != change.source;
        self.versions -= key.versions.len();
        let was_deleted = key.versions.last().is_some_and(|it| it.row == DELETED);
        if was_deleted {
            key.versions.pop();
        }
        // In a partial copy, merge may have had a later row of this key that a deletion hides.
        let lacks_rows = self.is_partial && (was_deleted || key.versions.is_empty());
        let is_sure = !lacks_rows || time >= *deleted_ms;
        let (was_in_doubt, at) = (key.sure_from == i64::MAX, key.after(time));
        match key.versions.get(at) {
            None => {
                if was_deleted || was_in_doubt {
                    key.sure_from = time;
                }
                self.checksum = self.checksum.wrapping_sub(key.checksum);
                key.checksum = change.checksum;
                match key.versions.last() {
                    last if version.row == DELETED => {
                        *deleted_ms = last.map_or(*deleted_ms, |it| it.time.max(*deleted_ms));
                        key.checksum = 0;
                    }
                    // Keep the oldest version, since it also serves lookups before its time.
                    Some(_) if key.versions.len() == 1 && time > i64::MIN => {}
                    Some(last) if last.time == time => _ = key.versions.pop(),
                    _ => {}
                }
                self.checksum = self.checksum.wrapping_add(key.checksum);
                key.versions.push(version);
            }
            Some(_) if was_deleted => key.sure_from = i64::MAX,
            Some(next) if version.row == DELETED || key.versions.len() - at > SHIFTED_MAX => {
                key.sure_from = key.sure_from.max(next.time);
            }
            Some(_) => key.versions.insert(at, version),
        }
        self.versions += key.versions.len();
        self.doubts += usize::from(key.sure_from == i64::MAX);
        self.doubts -= usize::from(was_in_doubt);
        if self.index.is_none() {
            key.note_latest(self.numbers.entry(change.key));
        }
        is_sure
    }

    fn add_content(&mut self, key: u32, change: &Change<'_>) -> Version {
        let (time, content) = (change.time, change.content);
        let (mut row, mut value) = (HIDDEN, key);
        if let Content::Row(columns, found_by) = content {
            let text = self.index.as_ref().map_or(change.key, |_| found_by);
            row = match self.encoded.is_none() && short_text(text).is_some() {
                true => self.add_row(&without_key(columns, text)),
                false => self.add_row(columns),
            };
            if let Some(index) = &mut self.index {
                value = index.add(found_by, key);
            }
        } else if let Content::Deleted = content {
            row = DELETED;
        }
        let values = (self.index.as_ref()).map_or(self.keys.len(), |it| it.holders.len());
        self.routes.resize_with(values, AtomicU16::default);
        Version { time, row, value }
    }

    fn add_row(&mut self, mut columns: &[u8]) -> u32 {
        let row = self.row_count;
        if columns.len() <= SHARED_BYTES_MAX {
            if let Some(known) = self.shared.find(columns) {
                return known.row;
            }
            if self.shared.len() < SHARED_ROWS_MAX.get() {
                self.shared.entry(columns).row = row;
            }
        }
        if let Some(encoded) = &mut self.encoded {
            encoded.push(columns);
        }
        for _ in 0..self.width {
            if let [KEY_MARK, rest @ ..] = columns {
                columns = rest;
                self.cells.push(Cell::LOOKUP_KEY);
                continue;
            }
            let mut field = Field::Object;
            let cell = match (load_column(&mut columns, &mut field), &field) {
                (Some(_), Field::Value(value)) => self.heap.put_value(value),
                _ => Cell::UNDECIDED,
            };
            self.cells.push(cell);
        }
        self.row_count += 1;
        row
    }

    /// Drops the versions superseded at `watermark`, but only once enough have accumulated.
    pub fn prune(&mut self, watermark: i64) {
        let held = self.versions.max(self.row_count as usize);
        if held < 2 * self.pruned_to.max(self.keys.len()) + PRUNED_MIN.get() {
            return;
        }
        let (cells, heap) = (
            std::mem::take(&mut self.cells),
            std::mem::take(&mut self.heap),
        );
        let encoded = self.encoded.as_mut().map(std::mem::take);
        (self.row_count, self.versions) = (0, 0);
        for key in &mut self.keys {
            // Keep the row before a deletion, to check whether later versions arrive in order.
            let is_replaced = |it: &Version| it.time <= watermark && it.row != DELETED;
            let replaced = key.versions.partition_point(is_replaced).saturating_sub(1);
            key.versions.drain(..replaced);
            key.versions.shrink_to_fit();
            self.versions += key.versions.len();
            for version in key.versions.iter_mut().filter(|it| it.row < HIDDEN) {
                let row = &cells[version.row as usize * self.width..][..self.width];
                self.cells.extend(row.iter().map(|cell| {
                    let value = heap.value(cell);
                    value.map_or(*cell, |value| self.heap.put_value(&value))
                }));
                if let (Some(old), Some(new)) = (&encoded, &mut self.encoded) {
                    new.push(old.get(version.row as usize));
                }
                (version.row, self.row_count) = (self.row_count, self.row_count + 1);
            }
        }
        if self.index.is_none() {
            for known in self.numbers.all_mut() {
                self.keys[known.number as usize].note_latest(known);
            }
        }
        (self.pruned_to, self.shared) = (self.versions, Dictionary::default());
        self.sure_from = self.sure_from.max(watermark);
    }

    /// Checks rows reloaded from the topic against merge's summary. `history` is the checksum of
    /// all reloaded versions. Returns false if the rows cannot be used.
    pub fn verify(&mut self, history: u64, of_merge: &TableSummary) -> bool {
        let rows = self.checksum().zip(of_merge.rows);
        let has_same_rows = rows.map(|(own, wanted)| own == wanted);
        if history == of_merge.history && !std::mem::take(&mut self.is_mixed) {
            return has_same_rows != Some(false);
        }
        (self.is_partial, self.is_mixed) = (true, false);
        self.sure_from = self.sure_from.max(of_merge.newest_ms);
        has_same_rows == Some(true)
    }

    /// The dictionary of join values, which are the primary keys unless there is an index.
    pub fn values(&self) -> &Dictionary {
        self.index.as_ref().map_or(&self.numbers, |it| &it.values)
    }

    /// Finds the row that is valid at `time` for `value`, an entry of [`Rows::values`].
    #[inline]
    pub fn find(&self, value: Option<Known>, time: i64, has_gaps: bool) -> Found {
        let value = match value {
            _ if time < self.sure_from => return Found::Unsure,
            None => return Found::Nothing,
            Some(known) if time < known.from || known.from == i64::MAX => known.number,
            Some(known) if known.row < HIDDEN => return Found::Row(known.row),
            Some(_) => return Found::Nothing,
        };
        let Some(index) = &self.index else {
            return self.find_in(value, value, time, has_gaps);
        };
        let holders = &index.holders[value as usize];
        if holders.len() > HOLDERS_MAX {
            return Found::Unsure;
        }
        let all = holders.iter();
        let mut all = all.map(|key| self.find_in(*key, value, time, has_gaps));
        match all.find(|found| *found != Found::Nothing) {
            None => Found::Nothing,
            // Leave a record with several matches to merge, which emits a row for each.
            Some(_) if all.any(|found| found != Found::Nothing) => Found::Unsure,
            Some(only) => only,
        }
    }

    #[inline]
    fn find_in(&self, key: u32, value: u32, time: i64, has_gaps: bool) -> Found {
        let key = &self.keys[key as usize];
        let version = match key.versions.last() {
            _ if time < key.sure_from => return Found::Unsure,
            Some(last) if last.time <= time => last,
            _ => match key.after(time).checked_sub(1) {
                Some(at) => &key.versions[at],
                None if self.is_partial => return Found::Unsure,
                None if time < self.written_from && self.written_from < i64::MAX => {
                    &key.versions[0]
                }
                None if has_gaps => return Found::Unsure,
                None => return Found::Nothing,
            },
        };
        match version.row < HIDDEN && version.value == value {
            true => Found::Row(version.row),
            false => Found::Nothing,
        }
    }

    #[inline]
    pub fn cell(&self, row: u32, column: usize) -> Cell {
        self.cells[row as usize * self.width + column]
    }

    #[inline]
    pub fn encoded(&self, row: u32) -> Option<&[u8]> {
        Some(self.encoded.as_ref()?.get(row as usize))
    }

    /// The cached internal partition for events with this join value, if any.
    #[inline]
    pub fn route(&self, value: u32) -> Option<u16> {
        // Check the flag first, which saves a cache miss in a single-task job, where no routes are
        // set.
        if !self.has_routes.load(Ordering::Relaxed) {
            return None;
        }
        let route = self.routes[value as usize].load(Ordering::Relaxed);
        route.checked_sub(1)
    }

    pub fn set_route(&self, value: u32, partition: u16) {
        if !self.has_routes.load(Ordering::Relaxed) {
            self.has_routes.store(true, Ordering::Relaxed);
        }
        self.routes[value as usize].store(partition.wrapping_add(1), Ordering::Relaxed);
    }
}

/// Marks the columns that repeat the key, so that rows which differ only in these are shared.
fn without_key(mut columns: &[u8], key: &[u8]) -> SmallVec<u8, 128> {
    let mut marked = SmallVec::new();
    while let Some((column, rest)) =
        Value::encoded_length(columns).and_then(|length| columns.split_at_checked(length))
    {
        match column == key {
            true => marked.push(KEY_MARK),
            false => marked.extend(column),
        }
        columns = rest;
    }
    marked.extend(columns);
    marked
}

impl Index {
    fn add(&mut self, value: &[u8], key: u32) -> u32 {
        let number = self.values.entry(value).number;
        if number as usize == self.holders.len() {
            self.holders.push(SmallVec::new());
        }
        let holders = &mut self.holders[number as usize];
        if holders.len() <= HOLDERS_MAX && !holders.contains(&key) {
            holders.push(key);
        }
        number
    }
}

impl Key {
    fn note_latest(&self, known: &mut Known) {
        if let Some(last) = self.versions.last() {
            (known.row, known.from) = (last.row, last.time.max(self.sure_from));
        }
    }

    /// The position of the first version after this time.
    fn after(&self, time: i64) -> usize {
        self.versions.partition_point(|it| it.time <= time)
    }
}
