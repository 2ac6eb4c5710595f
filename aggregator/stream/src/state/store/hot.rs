//! The cells of a store that are in memory, by key and by their timers.

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use smallvec::SmallVec;
use streamgauge_common::codec::{put_bytes, put_unsigned};

use super::cold::TimerKind;
use super::timers::TimerQueue;
use super::{Cell, Store, Timers};
use crate::state::groups::{Fetched, GroupId};
use crate::state::index::{Hash, Index};

/// Slots are allocated in pages of this size, so that a growing store copies none of them.
const PAGE_SLOTS: usize = if cfg!(test) { 4 } else { 1024 };

const INLINE_KEY_BYTES: usize = 23;

/// The serial that marks a slot as a tombstone, which hides a deleted cell in the runs.
pub(super) const TOMBSTONE: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Hot<C> {
    // The random seed affects only the table's memory layout.
    hasher: RandomState,
    table: Index,
    pages: Vec<Vec<Slot<C>>>,
    free: Vec<GroupId>,
    /// The timer queues, indexed by [`TimerKind`].
    queues: [TimerQueue; 2],
}

#[derive(Debug, Default)]
pub struct Slot<C> {
    pub key: SmallVec<u8, INLINE_KEY_BYTES>,
    pub serial: u64,
    pub cell: C,
}

impl<C> Default for Hot<C> {
    fn default() -> Hot<C> {
        Hot {
            hasher: RandomState::default(),
            table: Index::new(),
            pages: Vec::new(),
            free: Vec::new(),
            queues: Default::default(),
        }
    }
}

impl<C: Cell> Hot<C> {
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// The exclusive upper bound of the slot ids.
    pub fn end(&self) -> usize {
        self.table.len() + self.free.len()
    }

    /// The slots that are in use.
    pub fn ids(&self) -> impl Iterator<Item = GroupId> + use<C> {
        let mut is_used = vec![true; self.end()];
        self.free.iter().for_each(|id| is_used[id.index()] = false);
        let used = is_used.into_iter().enumerate().filter(|(_, it)| *it);
        used.map(|(at, _)| GroupId::from_index(at))
    }

    #[inline]
    pub fn slot(&self, id: GroupId) -> &Slot<C> {
        &self.pages[id.index() / PAGE_SLOTS][id.index() % PAGE_SLOTS]
    }

    #[inline]
    pub fn slot_mut(&mut self, id: GroupId) -> &mut Slot<C> {
        &mut self.pages[id.index() / PAGE_SLOTS][id.index() % PAGE_SLOTS]
    }

    #[inline]
    pub fn queue(&self, kind: TimerKind) -> &TimerQueue {
        &self.queues[kind as usize]
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> Hash {
        Hash::new(self.hasher.hash_one(key))
    }

    #[inline]
    pub fn find(&self, hash: Hash, key: &[u8]) -> Option<GroupId> {
        self.table.find(hash, |id| *self.slot(id).key == *key)
    }

    pub fn has(&self, key: &[u8]) -> bool {
        self.find(self.hash(key), key).is_some()
    }

    /// Prefetches the slots that expire next, and their hash table buckets, into the CPU cache.
    pub fn fetch_expiring(&self, time: i64) {
        let ids = self.queue(TimerKind::Expiry).likely_next(time);
        let slots = self.fetch_slots(ids);
        let hashes = slots.iter().map(|slot| self.hash(&slot.key));
        for hash in Fetched::from_iter(hashes) {
            self.table.fetch(hash);
        }
    }

    /// Reads a few slots and their cells into the processor's cache, with overlapping misses.
    pub fn fetch_slots(&self, ids: impl Iterator<Item = GroupId>) -> Fetched<&Slot<C>> {
        let slots = Fetched::from_iter(ids.map(|id| self.slot(id)));
        slots.iter().for_each(|slot| slot.fetch());
        slots.iter().for_each(|slot| slot.cell.fetch_heap());
        slots
    }

    /// Prefetches the slots of these hashes into the CPU cache. Returns the likely slot of each.
    /// Keys are not compared, so after a rare hash collision it is another key's slot.
    pub fn fetch(&self, hashes: &[Hash]) -> Vec<Option<GroupId>> {
        hashes.iter().for_each(|hash| self.table.fetch(*hash));
        let likely = Vec::from_iter(hashes.iter().map(|it| self.table.find(*it, |_| true)));
        likely
            .iter()
            .flatten()
            .for_each(|id| self.slot(*id).fetch());
        // Also prefetch the most recently freed slots, which the missing keys will reuse.
        let missing = likely.iter().filter(|id| id.is_none()).count();
        let free = self.free.iter().rev().take(missing);
        free.for_each(|id| self.slot(*id).fetch());
        likely
    }

    /// Adds a slot for a key, which must not have one yet.
    #[inline(always)]
    pub fn insert(&mut self, hash: Hash, key: &[u8], serial: u64, cell: C) -> GroupId {
        let id = self.free.pop().unwrap_or_else(|| {
            let id = GroupId::from_index(self.table.len());
            match self.pages.last_mut().filter(|it| it.len() < PAGE_SLOTS) {
                Some(page) => page.push(Slot::default()),
                None => self.pages.push(vec![Slot::default()]),
            }
            id
        });
        let timers = cell.timers().unwrap_or_default();
        // Write the key in place, since moving a key that was just copied would stall the CPU.
        let slot = self.slot_mut(id);
        (slot.serial, slot.cell) = (serial, cell);
        if key.len() <= INLINE_KEY_BYTES {
            slot.key = SmallVec::from([0; INLINE_KEY_BYTES]);
            slot.key.truncate(key.len());
            slot.key.copy_from_slice(key);
        } else {
            slot.key = SmallVec::from(key);
        }
        self.table.insert(hash, id);
        self.move_timers(id, Timers::default(), timers);
        id
    }

    /// Removes a slot, with the timers that its cell has now.
    pub fn remove(&mut self, id: GroupId) {
        let timers = self.slot(id).cell.timers().unwrap_or_default();
        self.move_timers(id, timers, Timers::default());
        self.table.remove(self.hash(&self.slot(id).key), id);
        *self.slot_mut(id) = Slot::default();
        self.free.push(id);
    }

    #[inline(always)]
    pub fn move_timers(&mut self, id: GroupId, before: Timers, after: Timers) {
        for kind in TimerKind::BOTH {
            let (before, after) = (kind.of(before), kind.of(after));
            if before == after {
                continue;
            }
            let serial = self.slot(id).serial;
            let queue = &mut self.queues[kind as usize];
            if before.is_some() {
                queue.remove(id);
            }
            if let Some(time) = after {
                queue.insert((time, serial, id));
            }
        }
    }

    /// Frees the memory of unused slots. This renumbers the remaining slots from 0.
    pub fn shrink(&mut self) {
        let mut old = std::mem::take(self);
        for id in old.ids() {
            let slot = std::mem::take(old.slot_mut(id));
            self.insert(self.hash(&slot.key), &slot.key, slot.serial, slot.cell);
        }
    }
}

impl<C: Cell> Slot<C> {
    #[inline]
    pub fn bytes(&self) -> usize {
        Store::<C>::KEY_BYTES + self.key.len() + self.cell.bytes()
    }

    /// Reads the fields that each change needs into the processor's cache.
    #[inline(always)]
    fn fetch(&self) {
        black_box((self.key.first().copied(), self.serial));
        self.cell.fetch();
    }

    /// The slot's cell, or `None` if the slot is a tombstone.
    #[inline]
    pub fn live(&self) -> Option<&C> {
        (self.serial != TOMBSTONE).then_some(&self.cell)
    }

    pub fn item(&self) -> Vec<u8> {
        let mut item = Vec::new();
        put_bytes(&mut item, &self.key);
        put_unsigned(&mut item, self.serial);
        self.cell.encode(&mut item);
        item
    }
}
