//! State by key, with timers and snapshots. Each stateful step of a job has its own store.
//!
//! ```text
//! item of a snapshot   store u8 | key bytes | unless the key is gone: serial unsigned, the cell
//! ```
//!
//! A store keeps all its cells in memory and in snapshots until it is attached to runs. It then
//! acts as their [`cache`], with the same behaviour.

mod cache;
mod cold;
mod flush;
mod hot;
mod loaded;
mod slices;
mod timers;

use std::fmt::Debug;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_common::testing::Knob;

use super::size::ClosedState;
use crate::state::groups::{FETCHED_MAX, GroupId};
use crate::state::index::Hash;
use crate::state::size::{Extent, StateSize, reserve_for};
use crate::state::unsaved::{Next, Unsaved};
use cache::Disk;
pub(crate) use cold::{
    Backing, Cache, Cached, Cold, Stamp, TimerKind, Timers, put_time, read_time,
};
pub(crate) use flush::Flush;
use hot::{Hot, Slot, TOMBSTONE};
pub(crate) use slices::Lifetime;

/// The most cells that one call of [`Store::expire_some`] changes in a store with runs.
const EXPIRED_MAX: Knob<usize> = Knob {
    production: 8_192,
    test: 1,
};

/// The state of one key. Between any two portions of work, it may be encoded and decoded again.
pub trait Cell: Debug + Default + Send + 'static {
    /// The part of the job that is needed to decode a cell.
    type Context: Clone + Send + 'static;

    /// The memory overhead of a key in the hash table and the timer queues.
    const OVERHEAD_BYTES: usize = 80;

    /// The cell's timers, or `None` if the cell is empty and can be removed.
    fn timers(&self) -> Option<Timers>;

    /// The approximate heap size. It should be the same after encoding and decoding.
    fn bytes(&self) -> usize;

    /// Prefetches the cell into the CPU cache, if it spans several cache lines.
    fn fetch(&self) {}

    /// Prefetches the start of the cell's heap data, which is encoded and expires first.
    fn fetch_heap(&self) {}

    fn encode(&self, out: &mut Vec<u8>);

    fn decode(context: &Self::Context, reader: &mut Reader<'_>) -> Result<Self, CodecError>;
}

#[derive(Debug, Default)]
pub struct Store<C> {
    hot: Hot<C>,
    disk: Option<Box<Disk<C>>>,
    lifetime: Option<Arc<dyn Lifetime<C>>>,
    next_serial: u64,
    /// The number and the size of all cells, in memory or not.
    cells: usize,
    bytes: usize,
    reserved_bytes: usize,
    /// Tracks changed cells for snapshots. Unused once the store is attached to runs.
    unsaved: Unsaved,
    /// See [`Flush::copies_values`].
    pub copies_values: bool,
}

/// The operations of a store that do not depend on its cell type.
pub(crate) trait AnyStore<Context> {
    fn deadline(&self) -> Option<i64>;
    fn expiry(&self) -> Option<i64>;
    fn size(&self) -> StateSize;
    fn reserved_bytes(&self) -> usize;
    fn knows_changes(&self) -> bool;
    fn early_bytes(&self) -> usize;
    fn begin_save(&mut self, extent: Extent);
    /// The next items of the snapshot, without the number of the store.
    fn save(&mut self) -> Option<Vec<u8>>;
    fn restore(&mut self, context: &Context, item: &[u8]) -> Result<(), CodecError>;
    fn finish_restore(&mut self);

    /// See [`Operator::attach`](crate::operators::operator::Operator::attach), and the two methods
    /// after it.
    fn attach(&mut self, _context: &Context, _backing: &Backing) {}

    fn cached(&self) -> Cached {
        Cached::default()
    }

    fn caches(&mut self, _visit: &mut dyn FnMut(&mut dyn Cache)) {}

    /// Describes the whole store as state that is kept down to the floor.
    fn as_closed(&self) -> ClosedState {
        ClosedState {
            bytes: self.size().bytes,
            expiry: self.expiry(),
            ..ClosedState::default()
        }
    }
}

impl<C: Cell> Store<C> {
    /// The fixed memory cost of a key, excluding the key's bytes and its cell's heap size.
    pub const KEY_BYTES: usize = size_of::<Slot<C>>() + C::OVERHEAD_BYTES;

    /// A store whose cells expire only through [`Store::drop_expired`], and on disk by [`slices`].
    pub fn with_lifetime(lifetime: Arc<impl Lifetime<C> + 'static>) -> Store<C> {
        Store {
            lifetime: Some(lifetime),
            ..Store::default()
        }
    }

    pub fn get(&self, key: &[u8]) -> Option<&C> {
        self.get_hashed(self.hot.hash(key), key)
    }

    /// Like [`Store::get`], but a cell from the runs is not cached.
    pub fn peek<T>(&self, key: &[u8], look: impl FnOnce(&C) -> T) -> Option<T> {
        if let Some(id) = self.hot.find(self.hot.hash(key), key) {
            return self.hot.slot(id).live().map(look);
        }
        let disk = self.disk.as_ref().filter(|disk| disk.uncached > 0)?;
        Some(look(&disk.decoded(key, &disk.cold.get(key)?)?.slot.cell))
    }

    /// Like [`Store::get`] for each key, but with their cache misses and disk reads overlapping.
    pub fn get_all(&self, keys: &[&[u8]]) -> Vec<Option<&C>> {
        let all = keys.iter().zip(self.fetch(keys).0);
        all.map(|(key, hash)| self.get_hashed(hash, key)).collect()
    }

    /// Prefetches these keys without waiting for the disk. Returns their cells that are in memory.
    /// After a rare hash collision, a cell may belong to another key.
    pub fn prefetch(&self, keys: &[&[u8]]) -> Vec<&C> {
        let ids = self.fetch(keys).1.into_iter().flatten();
        ids.filter_map(|id| self.hot.slot(id).live()).collect()
    }

    /// Like [`Store::prefetch`], but does nothing unless disk read-ahead would help.
    pub fn read_ahead(&self, keys: &[&[u8]]) {
        if self.wants_read_ahead() {
            self.fetch(keys);
        }
    }

    /// True once the store is attached to runs.
    pub fn is_cached(&self) -> bool {
        self.disk.is_some()
    }

    /// True if cells are on disk, and reading them one by one is slow. See [`Store::prefetch`].
    pub fn wants_read_ahead(&self) -> bool {
        (self.disk.as_ref()).is_some_and(|disk| disk.uncached > 0 && disk.cold.wants_read_ahead())
    }

    /// Returns the hash of each key, and its likely slot.
    fn fetch(&self, keys: &[&[u8]]) -> (Vec<Hash>, Vec<Option<GroupId>>) {
        let hashes = Vec::from_iter(keys.iter().map(|key| self.hot.hash(key)));
        let found = self.hot.fetch(&hashes);
        if let Some(disk) = self.disk.as_ref().filter(|disk| disk.uncached > 0) {
            let missing = keys.iter().zip(&found).filter(|(_, id)| id.is_none());
            disk.cold.read_ahead(missing.map(|(key, _)| *key));
        }
        (hashes, found)
    }

    #[inline]
    fn get_hashed(&self, hash: Hash, key: &[u8]) -> Option<&C> {
        let Some(id) = self.hot.find(hash, key) else {
            return self.disk.as_ref()?.get(hash, key);
        };
        if let Some(disk) = &self.disk {
            disk.note_use(id);
        }
        self.hot.slot(id).live()
    }

    /// Visits all cells with their keys, in unspecified order. This reads all cells on disk.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], &C)) {
        for slot in self.hot.ids().map(|id| self.hot.slot(id)) {
            slot.live().into_iter().for_each(|it| visit(&slot.key, it));
        }
        let Some(disk) = &self.disk else { return };
        let mut scan = disk.cold.scan();
        while let Some((key, value)) = scan.next_cell() {
            if self.hot.find(self.hot.hash(key), key).is_none()
                && let Some(loaded) = disk.decoded(key, value)
            {
                visit(key, &loaded.slot.cell);
            }
        }
    }

    /// The keys whose deadline is at or before `time`, the earliest first. This loads them all.
    pub fn due_keys(&mut self, time: i64) -> impl Iterator<Item = (&[u8], &C)> {
        self.load_due(time);
        let hot = &self.hot;
        let due = hot.queue(TimerKind::Deadline).up_to(time).into_iter();
        due.map(|(.., id)| hot.slot(id))
            .map(|slot| (&*slot.key, &slot.cell))
    }

    /// Changes the cell of a key. The cell of a new key is empty.
    pub fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut C) -> T) -> T {
        let hash = self.hot.hash(key);
        let found = self.load(hash, key);
        self.update_found(hash, key, found, change)
    }

    /// Like [`Store::update`], but only if `is_wanted` returns true, which is also the result.
    /// Otherwise the cell is not marked as changed.
    pub fn update_if(
        &mut self,
        key: &[u8],
        is_wanted: impl FnOnce(Option<&C>) -> bool,
        change: impl FnOnce(&mut C),
    ) -> bool {
        let hash = self.hot.hash(key);
        let found = self.load(hash, key);
        let is_wanted = is_wanted(found.and_then(|id| self.hot.slot(id).live()));
        if is_wanted {
            self.update_found(hash, key, found, change);
        } else if let (Some(disk), Some(id)) = (&self.disk, found) {
            disk.note_use(id);
        }
        is_wanted
    }

    #[inline]
    fn update_found<T>(
        &mut self,
        hash: Hash,
        key: &[u8],
        found: Option<GroupId>,
        change: impl FnOnce(&mut C) -> T,
    ) -> T {
        if let Some(id) = found.filter(|id| self.hot.slot(*id).live().is_some()) {
            return self.change(id, |_, cell| change(cell));
        }
        let mut cell = C::default();
        let outcome = change(&mut cell);
        self.insert(hash, key, found, self.next_serial, cell);
        outcome
    }

    /// Changes the cell with the first deadline. The change must move that deadline.
    pub fn fire<T>(&mut self, change: impl FnOnce(&[u8], &mut C) -> T) -> Option<T> {
        self.adopt_loaded();
        let (.., id) = self.hot.queue(TimerKind::Deadline).first()?;
        Some(self.change(id, change))
    }

    /// Calls `change` on each cell whose expiry is due at `time`. It must drop the expired state.
    /// With runs, this stops after as many cells as may wait for a flush, and returns false if some
    /// are left.
    pub fn expire_some(&mut self, time: i64, mut change: impl FnMut(&[u8], &mut C)) -> bool {
        self.adopt_loaded();
        let mut count = 0usize;
        while let Some((expiry, _, id)) = self.hot.queue(TimerKind::Expiry).first()
            && expiry <= time
        {
            let is_over = |it: &Disk<C>| count == EXPIRED_MAX.get() || it.cold.is_portion_over();
            if count > 0 && self.disk.as_deref().is_some_and(is_over) {
                return false;
            }
            self.change(id, &mut change);
            if count.is_multiple_of(FETCHED_MAX) {
                self.hot.fetch_expiring(time);
            }
            count += 1;
        }
        true
    }

    /// Like [`Store::expire_some`], using the store's [`Lifetime`] to expire cells. If this returns
    /// false, no cell may change before the next call.
    pub fn drop_expired(&mut self, time: i64) -> bool {
        let Some(lifetime) = self.lifetime.clone() else {
            return true;
        };
        if let Some(slices) = self.disk.as_mut().map(|disk| &mut disk.slices)
            && slices.horizon <= time
        {
            (slices.horizon, slices.is_expiring) = (time, true);
        }
        let is_done = self.expire_some(time, |_, cell| lifetime.expire(cell, time));
        if let Some(disk) = self.disk.as_mut().filter(|_| is_done) {
            disk.slices.is_expiring = false;
            for slice in disk.slices.take_ended() {
                disk.uncached = disk.uncached.saturating_sub(slice.cells);
                self.cells = self.cells.saturating_sub(slice.cells);
                self.bytes = self.bytes.saturating_sub(slice.bytes);
            }
        }
        is_done
    }

    /// Like [`Store::expire_some`], but only for the first expired cell. False if there is none.
    pub fn expire_first(&mut self, time: i64, change: impl FnOnce(&[u8], &mut C)) -> bool {
        self.adopt_loaded();
        let first = self.hot.queue(TimerKind::Expiry).first();
        let due = first.filter(|(expiry, ..)| *expiry <= time);
        due.map(|(.., id)| self.change(id, change)).is_some()
    }

    /// Sets extra bytes that snapshots store with the list of runs. Does nothing without runs.
    pub fn set_head(&mut self, head: Vec<u8>) {
        if let Some(disk) = &mut self.disk {
            disk.head = Some(head);
        }
    }

    /// See [`Store::set_head`]. After a restore, this is `None` unless the cells are in runs.
    pub fn head(&self) -> Option<&[u8]> {
        self.disk.as_ref()?.head.as_deref()
    }

    /// Adds the cell of a key that has none. The key may have a tombstone.
    #[inline(always)]
    fn insert(&mut self, hash: Hash, key: &[u8], tombstone: Option<GroupId>, serial: u64, cell: C) {
        let Some(timers) = cell.timers() else { return };
        let bytes = Self::KEY_BYTES + key.len() + cell.bytes();
        self.cells += 1;
        self.bytes += bytes;
        self.reserved_bytes += reserve_for(bytes);
        self.next_serial = self.next_serial.max(serial.saturating_add(1));
        match (&mut self.disk, tombstone) {
            (None, _) => {
                _ = self
                    .unsaved
                    .note_change(self.hot.insert(hash, key, serial, cell))
            }
            (Some(disk), None) => disk.note_added(self.hot.insert(hash, key, serial, cell), bytes),
            (Some(disk), Some(id)) => {
                let slot = self.hot.slot_mut(id);
                disk.resize_changed(slot.bytes(), bytes);
                (slot.serial, slot.cell) = (serial, cell);
                self.hot.move_timers(id, Timers::default(), timers);
            }
        }
    }

    fn change<T>(&mut self, id: GroupId, change: impl FnOnce(&[u8], &mut C) -> T) -> T {
        let slot = self.hot.slot_mut(id);
        let (serial, timers) = (slot.serial, slot.cell.timers().unwrap_or_default());
        let before = slot.bytes();
        match &mut self.disk {
            Some(disk) => disk.note_change(id, Stamp { serial, timers }, before),
            None if self.unsaved.note_change(id) => self.unsaved.write_early(&slot.item()),
            None => {}
        }
        let outcome = change(&slot.key, &mut slot.cell);
        self.note_change(id, before, timers);
        outcome
    }

    /// The non-generic part of [`Store::change`]: updates sizes and timers, and removes an empty
    /// cell.
    fn note_change(&mut self, id: GroupId, before: usize, old: Timers) {
        let slot = self.hot.slot(id);
        let new = slot.cell.timers();
        let (after, timers) = (new.map_or(0, |_| slot.bytes()), new.unwrap_or_default());
        self.bytes = self.bytes.saturating_sub(before) + after;
        self.reserved_bytes = self.reserved_bytes - reserve_for(before) + reserve_for(after);
        self.hot.move_timers(id, old, timers);
        if let Some(disk) = &mut self.disk {
            disk.resize_changed(before, after);
        }
        if new.is_none() {
            self.remove(id);
        }
        for kind in TimerKind::BOTH {
            if kind.of(old).is_some() && kind.of(old) != kind.of(timers) {
                self.load_first(kind);
            }
        }
    }

    fn remove(&mut self, id: GroupId) {
        self.cells = self.cells.saturating_sub(1);
        let Some(disk) = &mut self.disk else {
            self.unsaved.note_removal(id, &self.hot.slot(id).key);
            return self.hot.remove(id);
        };
        if disk.note_removal(id) {
            let slot = self.hot.slot_mut(id);
            (slot.serial, slot.cell) = (TOMBSTONE, C::default());
            disk.resize_changed(0, slot.bytes());
        } else {
            self.hot.remove(id);
        }
    }
}

impl<C: Cell> AnyStore<C::Context> for Store<C> {
    fn deadline(&self) -> Option<i64> {
        Some(self.hot.queue(TimerKind::Deadline).first()?.0)
    }

    fn expiry(&self) -> Option<i64> {
        let cached = self.hot.queue(TimerKind::Expiry).first().map(|it| it.0);
        let disk = self.disk.as_ref().filter(|disk| disk.uncached > 0);
        let stored = disk.and_then(|disk| disk.slices.first_end());
        cached.into_iter().chain(stored).min()
    }

    fn size(&self) -> StateSize {
        StateSize {
            windows: 0,
            groups: self.cells,
            bytes: self.bytes,
        }
    }

    fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    fn knows_changes(&self) -> bool {
        self.unsaved.knows_changes()
    }

    fn early_bytes(&self) -> usize {
        self.unsaved.early_bytes()
    }

    fn begin_save(&mut self, extent: Extent) {
        self.unsaved.begin(extent);
    }

    fn save(&mut self) -> Option<Vec<u8>> {
        if let Some(disk) = &mut self.disk {
            return disk.next_export();
        }
        Some(match self.unsaved.next()? {
            Next::Items(items) => items,
            Next::Group(id) => {
                let mut items = Vec::new();
                put_bytes(&mut items, &self.hot.slot(id).item());
                items
            }
        })
    }

    fn restore(&mut self, context: &C::Context, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a key", item);
        let key = reader.bytes()?;
        self.update(key, |cell| *cell = C::default());
        if !reader.is_empty() {
            let (hash, serial) = (self.hot.hash(key), reader.unsigned()?);
            if serial == TOMBSTONE {
                return Err(reader.unknown(serial));
            }
            let cell = C::decode(context, &mut reader)?;
            self.insert(hash, key, self.hot.find(hash, key), serial, cell);
        }
        reader.finish()
    }

    fn finish_restore(&mut self) {
        self.unsaved.set_saved();
    }

    fn attach(&mut self, context: &C::Context, backing: &Backing) {
        let mut disk = Disk::new(backing.cold(), context.clone(), self.lifetime.clone());
        for id in self.hot.ids() {
            disk.note_added(id, self.hot.slot(id).bytes());
        }
        (self.disk, self.unsaved) = (Some(Box::new(disk)), Unsaved::default());
    }

    fn cached(&self) -> Cached {
        self.usage()
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        if self.disk.is_some() {
            visit(self);
        }
    }
}

/// Appends length-prefixed snapshot items, inserting the `owner` byte at the start of each.
pub(crate) fn put_items(out: &mut Vec<u8>, owner: u8, items: &[u8]) {
    let mut reader = Reader::new("items", items);
    while let Ok(item) = reader.bytes() {
        put_item(out, owner, item);
    }
}

pub(crate) fn put_item(out: &mut Vec<u8>, owner: u8, item: &[u8]) {
    put_unsigned(out, item.len() as u64 + 1);
    out.push(owner);
    out.extend_from_slice(item);
}

/// What an operator needs to decode its state.
pub(crate) type Functions = Vec<AggregateFunction>;

#[cfg(test)]
mod tests;
