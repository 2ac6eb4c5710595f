//! State by key, with timers and snapshots. Each stateful step of a job has its own store.
//!
//! ```text
//! item of a snapshot   store u8 | key bytes | unless the key is gone: serial unsigned, the cell
//! ```

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use crate::engine::merge::budget::reserve_for;
use crate::engine::merge::groups::GroupId;
use crate::engine::merge::operator::{Extent, StateSize};
use crate::engine::merge::unsaved::{Next, Unsaved};
use crate::types::codec::{CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned};

/// The memory of a key in the table and among the timers.
const KEY_OVERHEAD_BYTES: usize = 80;

/// The state of one key.
pub(super) trait Cell: Debug + Default + Send {
    /// The part of the job that is needed to decode a cell.
    type Context;

    /// `None` if the cell holds nothing, so that it can go.
    fn timers(&self) -> Option<Timers>;

    /// Approximate memory, besides the value itself.
    fn bytes(&self) -> usize;

    fn encode(&self, out: &mut Vec<u8>);

    fn decode(context: &Self::Context, reader: &mut Reader<'_>) -> Result<Self, CodecError>;
}

/// The times, on the job's watermark, at which a cell is to be looked at.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timers {
    /// The cell has something to pass on. On a quiet stream, the clock reaches this time too.
    pub deadline: Option<i64>,
    /// The cell has something to drop. Only the watermark reaches this time.
    pub expiry: Option<i64>,
}

impl Timers {
    /// Moves the deadline to this time, unless it is earlier.
    pub fn advance_deadline(&mut self, time: i64) {
        self.deadline = Some(self.deadline.map_or(time, |known| known.min(time)));
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        put_time(out, self.deadline);
        put_time(out, self.expiry);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Timers, CodecError> {
        Ok(Timers {
            deadline: read_time(reader)?,
            expiry: read_time(reader)?,
        })
    }
}

pub(super) fn put_time(out: &mut Vec<u8>, time: Option<i64>) {
    put_bool(out, time.is_some());
    time.into_iter().for_each(|time| put_signed(out, time));
}

pub(super) fn read_time(reader: &mut Reader<'_>) -> Result<Option<i64>, CodecError> {
    reader.bool()?.then(|| reader.signed()).transpose()
}

/// Timers of the same time are in the order in which their keys came. That order is in snapshots,
/// unlike the numbers of the slots.
type TimerQueue = BTreeSet<(i64, u64, GroupId)>;

/// See the top of this file.
#[derive(Debug, Default)]
pub(super) struct Store<C> {
    // The hasher's seed affects only the place in memory.
    hasher: RandomState,
    table: HashTable<GroupId>,
    slots: Vec<Slot<C>>,
    free: Vec<GroupId>,
    deadlines: TimerQueue,
    expiries: TimerQueue,
    next_serial: u64,
    bytes: usize,
    reserved_bytes: usize,
    unsaved: Unsaved,
}

#[derive(Debug, Default)]
struct Slot<C> {
    key: SmallVec<[u8; 23]>,
    serial: u64,
    cell: C,
}

/// The part of a store that does not depend on its cells.
pub(super) trait AnyStore<Context> {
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
}

impl<C: Cell> Store<C> {
    /// The memory of a key, beside its bytes and those of its cell.
    pub const KEY_BYTES: usize = size_of::<Slot<C>>() + KEY_OVERHEAD_BYTES;

    pub fn get(&self, key: &[u8]) -> Option<&C> {
        self.find(key).map(|id| &self.slots[id.index()].cell)
    }

    /// Like [`Store::get`] for each key, but with their cache misses overlapping.
    pub fn get_all(&self, keys: &[&[u8]]) -> Vec<Option<&C>> {
        let hashes = Vec::from_iter(keys.iter().map(|key| self.hasher.hash_one(key)));
        let likely = Vec::from_iter(
            hashes
                .iter()
                .filter_map(|it| self.table.find(*it, |_| true)),
        );
        for id in likely {
            std::hint::black_box(self.slots[id.index()].key.len());
        }
        let ids = keys
            .iter()
            .zip(hashes)
            .map(|(key, hash)| self.find_hashed(key, hash));
        ids.map(|id| Some(&self.slots[id?.index()].cell)).collect()
    }

    /// All cells with their keys, in no certain order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &C)> {
        let slots = self.table.iter().map(|id| &self.slots[id.index()]);
        slots.map(|slot| (&*slot.key, &slot.cell))
    }

    /// The keys whose deadline is at or before `time`, the earliest first.
    pub fn due_keys(&self, time: i64) -> impl Iterator<Item = (&[u8], &C)> {
        let due = self
            .deadlines
            .iter()
            .take_while(move |(at, ..)| *at <= time);
        due.map(|(.., id)| &self.slots[id.index()])
            .map(|slot| (&*slot.key, &slot.cell))
    }

    /// Changes the cell of a key. The cell of a new key is empty.
    pub fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut C) -> T) -> T {
        if let Some(id) = self.find(key) {
            return self.change(id, |_, cell| change(cell));
        }
        let mut cell = C::default();
        let outcome = change(&mut cell);
        self.insert(key, self.next_serial, cell);
        outcome
    }

    /// Changes the cell with the first deadline. The change must move that deadline.
    pub fn fire<T>(&mut self, change: impl FnOnce(&[u8], &mut C) -> T) -> Option<T> {
        let (.., id) = *self.deadlines.first()?;
        Some(self.change(id, change))
    }

    /// Changes the cells that have something to drop at `time`. The change must drop it.
    pub fn expire(&mut self, time: i64, mut change: impl FnMut(&[u8], &mut C)) {
        while let Some(&(.., id)) = self.expiries.first().filter(|(expiry, ..)| *expiry <= time) {
            self.change(id, &mut change);
        }
    }

    #[inline]
    fn find(&self, key: &[u8]) -> Option<GroupId> {
        self.find_hashed(key, self.hasher.hash_one(key))
    }

    #[inline]
    fn find_hashed(&self, key: &[u8], hash: u64) -> Option<GroupId> {
        let is_it = |id: &GroupId| *self.slots[id.index()].key == *key;
        self.table.find(hash, is_it).copied()
    }

    fn insert(&mut self, key: &[u8], serial: u64, cell: C) {
        let Some(timers) = cell.timers() else { return };
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            GroupId::from_index(self.slots.len() - 1)
        });
        let slot = Slot {
            key: SmallVec::from_slice(key),
            serial,
            cell,
        };
        self.bytes += slot.bytes();
        self.reserved_bytes += reserve_for(slot.bytes());
        self.slots[id.index()] = slot;
        self.next_serial = self.next_serial.max(serial + 1);
        let hash = |id: &GroupId| self.hasher.hash_one(&*self.slots[id.index()].key);
        self.table.insert_unique(hash(&id), id, hash);
        self.unsaved.note_change(id);
        self.move_timers(id, Timers::default(), timers);
    }

    fn change<T>(&mut self, id: GroupId, change: impl FnOnce(&[u8], &mut C) -> T) -> T {
        let slot = &mut self.slots[id.index()];
        if self.unsaved.note_change(id) {
            self.unsaved.write_early(&slot.item());
        }
        let before = slot.cell.timers().unwrap_or_default();
        let bytes_before = slot.bytes();
        let outcome = change(&slot.key, &mut slot.cell);
        let after = slot.cell.timers();
        let bytes = after.map_or(0, |_| slot.bytes());
        self.bytes = self.bytes - bytes_before + bytes;
        self.reserved_bytes = self.reserved_bytes - reserve_for(bytes_before) + reserve_for(bytes);
        self.move_timers(id, before, after.unwrap_or_default());
        if after.is_none() {
            let Slot { key, .. } = std::mem::take(&mut self.slots[id.index()]);
            if let Ok(entry) = self
                .table
                .find_entry(self.hasher.hash_one(&*key), |other| *other == id)
            {
                entry.remove();
            }
            self.unsaved.note_removal(id, &key);
            self.free.push(id);
        }
        outcome
    }

    fn move_timers(&mut self, id: GroupId, before: Timers, after: Timers) {
        let serial = self.slots[id.index()].serial;
        for (queue, before, after) in [
            (&mut self.deadlines, before.deadline, after.deadline),
            (&mut self.expiries, before.expiry, after.expiry),
        ] {
            if before != after {
                if let Some(time) = before {
                    queue.remove(&(time, serial, id));
                }
                queue.extend(after.map(|time| (time, serial, id)));
            }
        }
    }
}

impl<C: Cell> Slot<C> {
    fn bytes(&self) -> usize {
        Store::<C>::KEY_BYTES + self.key.len() + self.cell.bytes()
    }

    fn item(&self) -> Vec<u8> {
        let mut item = Vec::new();
        put_bytes(&mut item, &self.key);
        put_unsigned(&mut item, self.serial);
        self.cell.encode(&mut item);
        item
    }
}

impl<C: Cell> AnyStore<C::Context> for Store<C> {
    fn deadline(&self) -> Option<i64> {
        self.deadlines.first().map(|(time, ..)| *time)
    }

    fn expiry(&self) -> Option<i64> {
        self.expiries.first().map(|(time, ..)| *time)
    }

    fn size(&self) -> StateSize {
        StateSize {
            windows: 0,
            groups: self.table.len(),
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
        Some(match self.unsaved.next()? {
            Next::Items(items) => items,
            Next::Group(id) => {
                let mut items = Vec::new();
                put_bytes(&mut items, &self.slots[id.index()].item());
                items
            }
        })
    }

    fn restore(&mut self, context: &C::Context, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a key", item);
        let key = reader.bytes()?;
        self.update(key, |cell| *cell = C::default());
        if !reader.is_empty() {
            let serial = reader.unsigned()?;
            self.insert(key, serial, C::decode(context, &mut reader)?);
        }
        reader.finish()
    }

    fn finish_restore(&mut self) {
        self.unsaved.set_saved();
    }
}

/// Appends length-prefixed items, each with its owner.
pub(super) fn put_items(out: &mut Vec<u8>, owner: u8, items: &[u8]) {
    let mut reader = Reader::new("items", items);
    while let Ok(item) = reader.bytes() {
        put_item(out, owner, item);
    }
}

pub(super) fn put_item(out: &mut Vec<u8>, owner: u8, item: &[u8]) {
    put_unsigned(out, item.len() as u64 + 1);
    out.push(owner);
    out.extend_from_slice(item);
}
