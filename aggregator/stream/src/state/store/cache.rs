//! A store as a write-back cache over runs.
//!
//! ```text
//! value in a run   counted size unsigned | serial unsigned | the cell
//! head             cells unsigned | their size unsigned | next serial unsigned | the owner's bytes
//!                  | if cells have ends: see `slices.rs`
//! ```
//!
//! The timer queues hold the timers of the cells in memory. The cell with the earliest timer of
//! each kind always stays in memory, so the head of a queue is the earliest timer of the whole
//! store. A cell with an [`End`] has no expiry timer in the runs, and no tombstone cancels its
//! deadlines.
//!
//! Eviction uses the CLOCK algorithm, and runs between portions of work. It skips changed cells,
//! and cells so large that reading them for each batch would stall the job.

use std::cell::Cell as Shared;
use std::collections::VecDeque;
use std::fmt::{self, Debug};
use std::sync::Arc;

use smallvec::SmallVec;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_common::testing::Knob;

use super::cold::{Cache, Cached, Cold, Stamp, TimerKind};
use super::flush::Flush;
use super::hot::{Slot, TOMBSTONE};
use super::loaded::{Loaded, LoadedCells};
use super::slices::{Lifetime, Slices};
use super::{Cell, Store};
use crate::state::groups::{FETCHED_MAX, GroupId};
use crate::state::index::Hash;
use crate::state::size::reserve_for;
use crate::state::sst::{End, Expired};

/// The runs have a cell with this key.
const STORED: u8 = 1;
/// The slot is dirty: it has changed since it was last flushed.
const CHANGED: u8 = 2;
/// The cell was used since the hand of the clock last passed it.
const USED: u8 = 4;
/// The slot's id is in [`Disk::added`], possibly from an earlier key in the same slot.
const LISTED: u8 = 8;
/// The cell in the runs has an end, which is in [`Disk::ends`].
const ENDS: u8 = 16;

/// The number of free slots that the store may keep before it is shrunk.
const SPARE_SLOTS_MAX: Knob<usize> = Knob {
    production: 4096,
    test: 4,
};

type Decode<C> = Box<dyn Fn(&mut Reader<'_>) -> Result<C, CodecError> + Send>;

/// The additional state of a store that is attached to runs.
pub(super) struct Disk<C> {
    pub cold: Cold,
    decode: Decode<C>,
    loaded: LoadedCells<C>,
    /// The flags of each slot, indexed by slot id.
    marks: Vec<Shared<u8>>,
    ends: Vec<End>,
    lifetime: Option<Arc<dyn Lifetime<C>>>,
    pub slices: Slices,
    /// The number of cells that are only on disk. If it is 0, lookups skip the runs.
    pub uncached: usize,
    /// The changed slots whose keys are absent from the runs, or are stored there with an end.
    added: VecDeque<GroupId>,
    /// The other changed slots, each with its timers in the runs.
    replaced: VecDeque<(GroupId, Stamp)>,
    /// The slot index at which the CLOCK eviction continues.
    hand: usize,
    /// The size of the cells that are too large to evict. The other sizes here exclude them.
    large_bytes: usize,
    hot_bytes: usize,
    changed_bytes: usize,
    changed_cells: usize,
    /// See [`Store::head`].
    pub head: Option<Vec<u8>>,
}

impl<C> Debug for Disk<C> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Disk");
        fields.field("store", &self.cold.store()).finish()
    }
}

/// The part of a cell's size that eviction can free.
#[inline]
fn evictable(bytes: usize) -> usize {
    if reserve_for(bytes) > 0 { 0 } else { bytes }
}

impl<C: Cell> Disk<C> {
    pub fn new(cold: Cold, context: C::Context, lifetime: Option<Arc<dyn Lifetime<C>>>) -> Disk<C> {
        Disk {
            cold,
            decode: Box::new(move |reader| C::decode(&context, reader)),
            loaded: LoadedCells::new(),
            marks: Vec::new(),
            ends: Vec::new(),
            lifetime,
            slices: Slices::new(),
            uncached: 0,
            added: VecDeque::new(),
            replaced: VecDeque::new(),
            hand: 0,
            large_bytes: 0,
            hot_bytes: 0,
            changed_bytes: 0,
            changed_cells: 0,
            head: None,
        }
    }

    #[inline]
    pub fn note_use(&self, id: GroupId) {
        // Skip the marking before the first flush, when nothing can be evicted.
        if !self.cold.is_empty() {
            self.marks[id.index()].update(|mark| mark | USED);
        }
    }

    /// Marks a new slot, whose key is not in the runs, for the next flush.
    pub fn note_added(&mut self, id: GroupId, bytes: usize) {
        if self.mark(id).replace(CHANGED | USED | LISTED) & LISTED == 0 {
            self.added.push_back(id);
        }
        self.changed_cells += 1;
        self.resize_changed(0, bytes);
    }

    /// Marks a cell that is about to change for the next flush.
    #[inline]
    pub fn note_change(&mut self, id: GroupId, stamp: Stamp, bytes: usize) {
        let mark = self.marks[id.index()].get_mut();
        let before = *mark;
        *mark |= CHANGED | USED;
        if before & CHANGED != 0 {
            return;
        }
        self.changed_cells += 1;
        self.changed_bytes += evictable(bytes);
        if before & ENDS == 0 {
            return self.replaced.push_back((id, stamp));
        }
        self.slices.remove(self.ends[id.index()], bytes);
        if before & LISTED == 0 {
            *mark |= LISTED;
            self.added.push_back(id);
        }
    }

    /// Marks a slot as clean: equal to its cell in the runs.
    fn note_stored(&mut self, id: GroupId, end: Option<End>) {
        let stored = STORED | end.map_or(0, |_| ENDS);
        self.mark(id).update(|it| (it & (LISTED | USED)) | stored);
        if let Some(end) = end {
            self.ends.resize(self.marks.len(), End::default());
            self.ends[id.index()] = end;
        }
    }

    /// Notes that a changed cell is deleted. Returns true if its slot must stay as a tombstone.
    pub fn note_removal(&mut self, id: GroupId) -> bool {
        let mark = self.marks[id.index()].get_mut();
        let has_ended = *mark & ENDS != 0 && self.ends[id.index()].time <= self.slices.horizon;
        let is_stored = *mark & STORED != 0 && !has_ended;
        if !is_stored {
            *mark &= LISTED;
            self.changed_cells -= 1;
        }
        is_stored
    }

    #[inline]
    pub fn resize_changed(&mut self, before: usize, after: usize) {
        self.resize(before, after);
        self.changed_bytes = self.changed_bytes - evictable(before) + evictable(after);
    }

    #[inline]
    fn resize(&mut self, before: usize, after: usize) {
        let large = |bytes| bytes - evictable(bytes);
        self.hot_bytes = self.hot_bytes - evictable(before) + evictable(after);
        self.large_bytes = self.large_bytes - large(before) + large(after);
    }

    fn mark(&mut self, id: GroupId) -> &Shared<u8> {
        if id.index() >= self.marks.len() {
            self.marks.resize(id.index() + 1, Shared::new(0));
        }
        &self.marks[id.index()]
    }

    /// Looks up a key that has no slot in the runs, and keeps the cell in `loaded`.
    pub fn get(&self, hash: Hash, key: &[u8]) -> Option<&C> {
        if self.uncached == 0 {
            return None;
        }
        let known = self.loaded.find(hash, key);
        let loaded = known.or_else(|| Some(self.loaded.insert(hash, self.read(key)?)))?;
        Some(&loaded.slot.cell)
    }

    fn read(&self, key: &[u8]) -> Option<Loaded<C>> {
        let loaded = self.decoded(key, &self.cold.get(key)?)?;
        self.cold.note_loaded(loaded.counted_bytes);
        Some(loaded)
    }

    /// Decodes a stored cell, without what has expired since its flush. `None` if it has ended.
    pub fn decoded(&self, key: &[u8], value: &[u8]) -> Option<Loaded<C>> {
        let (end, value) = End::split(value).map_or((None, value), |it| (Some(it.0), it.1));
        let horizon = self.slices.horizon;
        if end.is_some_and(|end| end.time <= horizon) {
            return None;
        }
        let decode = || {
            let mut reader = Reader::new("cell", value);
            let (counted_bytes, serial) = (reader.unsigned()? as usize, reader.unsigned()?);
            let (key, mut cell) = (SmallVec::from(key), (self.decode)(&mut reader)?);
            if let Some(lifetime) = end.and(self.lifetime.as_ref())
                && (cell.timers().and_then(|it| it.expiry)).is_some_and(|it| it <= horizon)
            {
                lifetime.expire(&mut cell, horizon);
            }
            if serial == TOMBSTONE || cell.timers().is_none() {
                return Err(reader.invalid("it is empty"));
            }
            reader.finish()?;
            Ok(Loaded {
                slot: Slot { key, serial, cell },
                counted_bytes,
                end,
            })
        };
        decode().map_err(|error| self.cold.fail(error)).ok()
    }

    /// The next cell of an export, as a length-prefixed item of a snapshot.
    pub fn next_export(&mut self) -> Option<Vec<u8>> {
        loop {
            let (key, value) = self.cold.next_export()?;
            let (key, value) = (key.to_vec(), value.to_vec());
            if let Some(loaded) = self.decoded(&key, &value) {
                let mut items = Vec::new();
                put_bytes(&mut items, &loaded.slot.item());
                return Some(items);
            }
        }
    }
}

impl<C: Cell> Store<C> {
    /// The slot of a key, which is read from the runs if need be. It may be a tombstone.
    #[inline]
    pub fn load(&mut self, hash: Hash, key: &[u8]) -> Option<GroupId> {
        self.adopt_loaded();
        if let Some(id) = self.hot.find(hash, key) {
            return Some(id);
        }
        let disk = self.disk.as_ref().filter(|disk| disk.uncached > 0)?;
        let loaded = disk.read(key)?;
        self.adopt(hash, loaded)
    }

    /// Moves the cells that [`Store::get`] has read into slots. Call this before any change.
    #[inline]
    pub(super) fn adopt_loaded(&mut self) {
        if let Some(disk) = self.disk.as_mut().filter(|disk| !disk.loaded.is_empty()) {
            for loaded in disk.loaded.take() {
                self.adopt(self.hot.hash(&loaded.slot.key), loaded);
            }
        }
    }

    fn adopt(&mut self, hash: Hash, loaded: Loaded<C>) -> Option<GroupId> {
        let disk = self.disk.as_mut()?;
        let (stamp, bytes) = (loaded.slot.stamp(), loaded.slot.bytes());
        let Slot { key, serial, cell } = loaded.slot;
        let id = self.hot.insert(hash, &key, serial, cell);
        disk.uncached = disk.uncached.saturating_sub(1);
        disk.note_stored(id, loaded.end);
        disk.note_use(id);
        disk.resize(0, loaded.counted_bytes);
        self.reserved_bytes += reserve_for(bytes);
        // The size differs if part of the cell has expired, or another release measured it.
        if bytes != loaded.counted_bytes {
            self.bytes = self.bytes.saturating_sub(loaded.counted_bytes) + bytes;
            disk.note_change(id, stamp, loaded.counted_bytes);
            disk.resize_changed(loaded.counted_bytes, bytes);
        }
        Some(id)
    }

    /// Loads the cell with the first timer of a kind, unless it is in memory.
    #[inline]
    pub(super) fn load_first(&mut self, kind: TimerKind) {
        while let Some(key) = self.key_before_first(kind) {
            let hash = self.hot.hash(&key);
            match self.copy_in_first_timer(kind) {
                Some(copy) => self.adopt(hash, copy),
                None => self.load(hash, &key),
            };
            // If the stored timer is still the earliest, its cell no longer has it, so skip it.
            if let (Some(_), Some(disk)) = (self.key_before_first(kind), &mut self.disk) {
                disk.cold.pop_timer(kind, |key| self.hot.has(key));
            }
        }
    }

    /// Decodes the cell from the first stored timer, if that has a copy and the cell is not in
    /// memory.
    fn copy_in_first_timer(&mut self, kind: TimerKind) -> Option<Loaded<C>> {
        self.adopt_loaded();
        let disk = self.disk.as_ref()?;
        let timer = disk.cold.first_timer(kind)?;
        if timer.value.is_empty() || self.hot.has(timer.key) {
            return None;
        }
        let copy = disk.decoded(timer.key, timer.value)?;
        disk.cold.note_loaded(copy.counted_bytes);
        Some(copy)
    }

    /// The key of the first stored timer, if that is before all timers in memory.
    #[inline]
    fn key_before_first(&self, kind: TimerKind) -> Option<SmallVec<u8, 64>> {
        let stored = self.disk.as_ref()?.cold.first_timer(kind)?;
        let first = self.hot.queue(kind).first();
        let is_before = first.is_none_or(|it| (stored.time, stored.serial) < (it.0, it.1));
        is_before.then(|| SmallVec::from(stored.key))
    }

    /// Loads all cells whose deadline is at or before `time`.
    pub(super) fn load_due(&mut self, time: i64) {
        let kind = TimerKind::Deadline;
        while let Some(timer) = (self.disk.as_ref()).and_then(|it| it.cold.first_timer(kind))
            && timer.time <= time
        {
            let key = timer.key.to_vec();
            let id = self.load(self.hot.hash(&key), &key);
            let Some(disk) = &mut self.disk else { return };
            // Mark the cell as changed, so that the next flush rewrites the timer popped below.
            if let Some(id) = id {
                let slot = self.hot.slot(id);
                disk.note_change(id, slot.stamp(), slot.bytes());
            }
            disk.cold.pop_timer(kind, |key| self.hot.has(key));
        }
    }

    fn disk_mut(&mut self) -> &mut Disk<C> {
        let disk = self.disk.as_mut();
        disk.expect("only an attached store is visited as a cache")
    }

    /// Writes a changed slot.
    fn flush_slot(&mut self, id: GroupId, stored: Option<Stamp>, out: &mut Flush<'_>) {
        let (Some(disk), slot) = (&mut self.disk, self.hot.slot(id)) else {
            return;
        };
        let (mark, bytes) = (&disk.marks[id.index()], slot.bytes());
        disk.changed_cells -= 1;
        disk.changed_bytes -= evictable(bytes);
        if let (None, Some(stored)) = (slot.live(), stored) {
            out.delete(&slot.key, stored);
            mark.update(|mark| mark & LISTED);
            disk.resize(bytes, 0);
            self.hot.remove(id);
            return;
        }
        if evictable(bytes) == 0 {
            out.reserve_large(bytes);
        }
        let value = |value: &mut Vec<u8>| {
            put_unsigned(value, bytes as u64);
            put_unsigned(value, slot.serial);
            slot.cell.encode(value);
        };
        let stamp = slot.stamp();
        let may_end = |expiry| out.allows_ends() && !disk.slices.needs_timer(expiry);
        let lifetime =
            (disk.lifetime.as_ref()).filter(|_| stamp.timers.expiry.is_some_and(may_end));
        let end = lifetime.and_then(|it| it.end(&slot.cell));
        let end = end.map(|time| disk.slices.add(time, bytes));
        disk.note_stored(id, end);
        match end {
            Some(end) => out.put_until(end, &slot.key, stored, stamp, value),
            None => out.put(&slot.key, stored, stamp, value),
        }
    }

    fn shrink_if_sparse(&mut self) {
        let Some(disk) = self.disk.as_mut().filter(|disk| disk.changed_cells == 0) else {
            return;
        };
        if self.hot.end() > 4 * self.hot.len() + SPARE_SLOTS_MAX.get() {
            let (marks, ends) = (
                std::mem::take(&mut disk.marks),
                std::mem::take(&mut disk.ends),
            );
            for (new, old) in self.hot.ids().enumerate() {
                let end = (marks[old.index()].get() & ENDS != 0).then(|| ends[old.index()]);
                disk.note_stored(GroupId::from_index(new), end);
            }
            self.hot.shrink();
            (disk.added, disk.replaced) = Default::default();
        }
    }
}

impl<C: Cell> Slot<C> {
    fn stamp(&self) -> Stamp {
        Stamp {
            serial: self.serial,
            timers: self.cell.timers().unwrap_or_default(),
        }
    }
}

impl<C: Cell> Cache for Store<C> {
    fn cold(&mut self) -> &mut Cold {
        &mut self.disk_mut().cold
    }

    fn usage(&self) -> Cached {
        self.disk.as_ref().map_or(Cached::default(), |disk| Cached {
            cells: self.cells,
            logical_bytes: self.bytes.saturating_sub(disk.large_bytes),
            hot_bytes: disk.hot_bytes,
            changed_cells: disk.changed_cells,
            changed_bytes: disk.changed_bytes,
        })
    }

    fn flush(&mut self, out: &mut Flush<'_>) {
        self.adopt_loaded();
        out.copies_values = self.copies_values;
        for count in 0usize.. {
            let Some(disk) = self.disk.as_mut().filter(|_| !out.is_full()) else {
                break;
            };
            if count.is_multiple_of(FETCHED_MAX) {
                let replaced = disk.replaced.iter().map(|(id, _)| *id);
                let next = disk.added.iter().copied().chain(replaced);
                self.hot.fetch_slots(next.take(FETCHED_MAX));
            }
            if let Some(id) = disk.added.pop_front() {
                let mark = disk.marks[id.index()].get_mut();
                *mark &= !LISTED;
                if *mark & (CHANGED | STORED) == CHANGED {
                    self.flush_slot(id, None, out);
                } else if *mark & (CHANGED | ENDS) == CHANGED | ENDS {
                    self.flush_slot(id, Some(Stamp::default()), out);
                }
            } else if let Some((id, stored)) = disk.replaced.pop_front() {
                self.flush_slot(id, Some(stored), out);
            } else {
                break;
            }
        }
    }

    fn runs_changed(&mut self) {
        self.adopt_loaded();
        for kind in TimerKind::BOTH {
            self.load_first(kind);
        }
    }

    fn expired(&self) -> Option<Expired> {
        let disk = self.disk.as_ref().filter(|disk| disk.slices.is_used)?;
        let places = disk.cold.timer_places(TimerKind::Deadline).into_iter();
        Some(Expired {
            horizon: disk.slices.horizon,
            first_deadline: places.map(|it| it.1).min().unwrap_or((u64::MAX, u64::MAX)),
        })
    }

    fn evict(&mut self, hot_bytes_max: usize) {
        self.adopt_loaded();
        let Some(disk) = &mut self.disk else { return };
        let firsts = TimerKind::BOTH.map(|kind| Some(self.hot.queue(kind).first()?.2));
        // Sweep twice, since the first pass may only clear the `USED` flags.
        for _ in 0..2 * disk.marks.len() {
            if disk.hot_bytes <= hot_bytes_max.max(disk.changed_bytes) {
                break;
            }
            disk.hand = Some(disk.hand + 1)
                .filter(|next| *next < disk.marks.len())
                .unwrap_or(0);
            let (id, mark) = (GroupId::from_index(disk.hand), &disk.marks[disk.hand]);
            let flags = mark.replace(mark.get() & !USED) & !(LISTED | ENDS);
            if flags != STORED || firsts.contains(&Some(id)) {
                continue;
            }
            if let bytes @ 1.. = evictable(self.hot.slot(id).bytes()) {
                mark.update(|mark| mark & LISTED);
                disk.hot_bytes -= bytes;
                disk.uncached += 1;
                self.hot.remove(id);
            }
        }
        self.shrink_if_sparse();
    }

    fn save_head(&self, out: &mut Vec<u8>) {
        for number in [self.cells as u64, self.bytes as u64, self.next_serial] {
            put_unsigned(out, number);
        }
        put_bytes(out, self.head().unwrap_or_default());
        self.disk.iter().for_each(|disk| disk.slices.encode(out));
    }

    fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        if self.cells > 0 {
            return Err(reader.invalid("a store has cells both in runs and in the snapshot"));
        }
        (self.cells, self.bytes) = (reader.unsigned()? as usize, reader.unsigned()? as usize);
        self.next_serial = reader.unsigned()?;
        self.disk_mut().head = Some(reader.bytes()?.to_vec());
        self.disk_mut().uncached = self.cells;
        self.disk_mut().slices.restore(reader)
    }
}
