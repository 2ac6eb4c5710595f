//! A table of groups in which each has a small number for as long as it is there.
//!
//! A job can have millions of groups, most of them with a few numbers in one window. So a small
//! group is *packed* while it is not in use: its name and its state are bytes in a single piece of
//! memory. [`Groups::load`] unpacks a group and [`Groups::store`] packs it again, which together
//! takes less time than a visit to memory that is not in the processor's cache. Large groups are
//! *loose*: they stay as they are.
//!
//! Most of the time for a group among millions is spent waiting for memory: for the hash table,
//! then for the slot, which has room for most packed groups. A processor can wait for many places
//! at once if a short loop asks for them. So callers *fetch* the groups that they need next, which
//! only reads them into the cache.

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use smallvec::SmallVec;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::testing::Knob;

use super::index::{Hash, Index};
use super::packed::{ALLOCATION_BYTES, Packed};
use super::size::reserve_for;
use super::slots::Slots;

/// Groups with more memory than this are loose.
pub(crate) const PACKED_BYTES_MAX: usize = 320;

/// How many groups are fetched together.
pub(crate) const FETCHED_MAX: usize = if cfg!(test) { 3 } else { 64 };

pub type Fetched<T> = SmallVec<T, FETCHED_MAX>;

/// So many groups are in the processor's cache anyway.
const CACHED_MAX: Knob<usize> = Knob {
    production: 8_192,
    test: 1,
};

/// The number of a group. After the group is removed, another one may get it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId(u32);

impl GroupId {
    /// The numbers are small, and can be the places in a list.
    pub fn index(self) -> usize {
        self.0 as usize
    }

    pub fn from_index(index: usize) -> GroupId {
        GroupId(index as u32)
    }
}

/// The state of a group.
pub(crate) trait Packable {
    /// The part of the job that is needed to pack it.
    type Rules;

    fn empty() -> Self;

    /// Prepares the value for the state of a new group, but keeps its memory.
    fn reset(&mut self);

    /// Approximate memory, besides the value itself.
    fn heap_bytes(&self) -> usize;

    fn pack(&self, rules: &Self::Rules, out: &mut Vec<u8>);

    fn unpack(&mut self, rules: &Self::Rules, state: Reader<'_>) -> Result<(), CodecError>;
}

#[derive(Debug)]
pub struct Groups<G> {
    // The hasher's seed affects only the place in memory; nothing that leaves merge depends on it.
    hasher: RandomState,
    table: Index,
    slots: Slots<Slot<G>>,
    /// True if small groups are packed.
    packs: bool,
    /// The packed group that was loaded last.
    loaded: G,
    /// Memory for packing.
    state: Vec<u8>,
    bytes: usize,
    reserved_bytes: usize,
}

#[derive(Debug)]
enum Slot<G> {
    Packed(Packed),
    Loose(Box<Loose<G>>),
}

#[derive(Debug)]
struct Loose<G> {
    name: Box<[u8]>,
    group: G,
    /// The memory that was counted when the group was last stored.
    bytes: usize,
}

impl<G: Packable> Groups<G> {
    /// A table that packs small groups if `packs` is true. If a state can grow without bounds, it
    /// must not be packed each time that a record is added.
    pub fn new(packs: bool) -> Groups<G> {
        Groups {
            hasher: RandomState::default(),
            table: Index::new(),
            slots: Slots::new(),
            packs,
            loaded: G::empty(),
            state: Vec::new(),
            reserved_bytes: 0,
            bytes: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Approximate memory of all groups.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A group's share of [`Groups::bytes`].
    pub fn bytes_of(&self, id: GroupId) -> usize {
        self.slots.get(id).map_or(0, Slot::bytes)
    }

    pub fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    pub fn find(&self, name: &[u8]) -> Option<GroupId> {
        self.find_hashed(self.hash(name), name)
    }

    #[inline(always)]
    pub fn find_hashed(&self, hash: Hash, name: &[u8]) -> Option<GroupId> {
        self.table.find(hash, |id| self.name(id) == Some(name))
    }

    #[inline]
    pub fn hash(&self, name: &[u8]) -> Hash {
        Hash::new(self.hasher.hash_one(name))
    }

    #[inline(always)]
    pub fn name(&self, id: GroupId) -> Option<&[u8]> {
        self.slots.get(id).map(Slot::name)
    }

    /// The numbers of all groups.
    pub fn ids(&self) -> Vec<GroupId> {
        self.slots.iter().map(|(id, _)| id).collect()
    }

    /// Fetches groups; see the top of this file.
    pub fn fetch(&self, ids: impl Iterator<Item = GroupId> + Clone) {
        if !self.are_many() {
            return;
        }
        ids.clone().for_each(|id| self.slots.fetch(id));
        for slot in ids.filter_map(|id| self.slots.get(id)) {
            match slot {
                Slot::Packed(Packed::Short(_)) => {}
                Slot::Packed(Packed::Long(bytes)) => touch(bytes),
                Slot::Loose(loose) => touch(&loose.name),
            }
        }
    }

    /// Fetches up to [`FETCHED_MAX`] groups by their hashes, or the places where they would be.
    /// Returns the groups that were fetched.
    pub fn fetch_hashed(&self, hashes: &[Hash]) -> Fetched<GroupId> {
        if !self.are_many() {
            return Fetched::new();
        }
        hashes.iter().for_each(|hash| self.table.fetch(*hash));
        let ids: Fetched<_> = hashes
            .iter()
            .filter_map(|hash| self.table.find(*hash, |_| true))
            .collect();
        self.fetch(ids.iter().copied());
        ids
    }

    /// True if fetching is worth its time.
    fn are_many(&self) -> bool {
        self.len() > CACHED_MAX.get()
    }

    /// A group's name and state; `None` if it has been removed. Changes count only once the group
    /// is stored, which must happen before another one is loaded.
    pub fn load(&mut self, id: GroupId, rules: &G::Rules) -> Option<(&[u8], &mut G)> {
        match self.slots.get_mut(id)? {
            Slot::Packed(packed) => {
                unpack(packed.state(), rules, &mut self.loaded);
                Some((packed.split().0, &mut self.loaded))
            }
            Slot::Loose(loose) => Some((&loose.name, &mut loose.group)),
        }
    }

    /// Passes all groups to `visit`, in no particular order.
    pub fn visit(&self, rules: &G::Rules, mut visit: impl FnMut(&G)) {
        let mut unpacked = G::empty();
        for (_, slot) in self.slots.iter() {
            match slot {
                Slot::Packed(packed) => {
                    unpack(packed.state(), rules, &mut unpacked);
                    visit(&unpacked);
                }
                Slot::Loose(loose) => visit(&loose.group),
            }
        }
    }

    /// The state of a loose group. Groups of a kind that is never packed are all loose.
    pub fn loose(&self, id: GroupId) -> Option<&G> {
        match self.slots.get(id)? {
            Slot::Packed(_) => None,
            Slot::Loose(loose) => Some(&loose.group),
        }
    }

    /// The state for a group that is to be inserted.
    pub fn load_new(&mut self) -> &mut G {
        self.loaded.reset();
        &mut self.loaded
    }

    /// Reads a part of a group without loading it, from its packed state or else from its value.
    #[inline]
    pub fn peek<T>(
        &self,
        id: GroupId,
        of_packed: impl FnOnce(Reader<'_>) -> T,
        of_loose: impl FnOnce(&G) -> T,
    ) -> Option<T> {
        Some(match self.slots.get(id)? {
            Slot::Packed(packed) => of_packed(packed.state()),
            Slot::Loose(loose) => of_loose(&loose.group),
        })
    }

    /// Takes the changes of the group that was loaded last.
    pub fn store(&mut self, id: GroupId, rules: &G::Rules) {
        let Some(slot) = self.slots.get_mut(id) else {
            return;
        };
        let before = slot.bytes();
        self.reserved_bytes -= slot.reserved_bytes();
        match slot {
            Slot::Packed(packed) if self.packs && is_small(&self.loaded) => {
                pack(&self.loaded, rules, &mut self.state);
                packed.set_state(&self.state);
            }
            Slot::Packed(packed) => {
                let group = std::mem::replace(&mut self.loaded, G::empty());
                *slot = Slot::Loose(Box::new(Loose::new(packed.split().0, group)));
            }
            Slot::Loose(loose) if self.packs && is_small(&loose.group) => {
                pack(&loose.group, rules, &mut self.state);
                *slot = Slot::Packed(Packed::new(&loose.name, &self.state));
            }
            Slot::Loose(loose) => loose.bytes = loose.group.heap_bytes(),
        }
        self.bytes = (self.bytes + slot.bytes()).saturating_sub(before);
        self.reserved_bytes += slot.reserved_bytes();
    }

    /// Adds the group that [`Groups::load_new`] has begun. There must be none of this name.
    pub fn insert(&mut self, name: &[u8], rules: &G::Rules) -> GroupId {
        let slot = if self.packs && is_small(&self.loaded) {
            pack(&self.loaded, rules, &mut self.state);
            Slot::Packed(Packed::new(name, &self.state))
        } else {
            let group = std::mem::replace(&mut self.loaded, G::empty());
            Slot::Loose(Box::new(Loose::new(name, group)))
        };
        self.insert_slot(self.hash(name), slot)
    }

    /// Like [`Groups::insert`], for a state that is packed already.
    pub fn insert_packed(&mut self, hash: Hash, name: &[u8], state: &[u8]) -> GroupId {
        self.insert_slot(hash, Slot::Packed(Packed::new(name, state)))
    }

    /// The name and the state of a group that is packed.
    #[inline]
    pub fn packed(&self, id: GroupId) -> Option<(&[u8], &[u8])> {
        match self.slots.get(id)? {
            Slot::Packed(packed) => Some(packed.split()),
            Slot::Loose(_) => None,
        }
    }

    /// Replaces the state of a packed group. `None` if the group is loose, or `change` declines.
    #[inline]
    pub fn change_packed<'s>(
        &mut self,
        id: GroupId,
        change: impl FnOnce(&[u8]) -> Option<&'s [u8]>,
    ) -> Option<()> {
        let Slot::Packed(packed) = self.slots.get_mut(id)? else {
            return None;
        };
        let before = packed.heap_bytes();
        packed.set_state(change(packed.split().1)?);
        self.bytes = self.bytes + packed.heap_bytes() - before;
        Some(())
    }

    #[inline]
    fn insert_slot(&mut self, hash: Hash, slot: Slot<G>) -> GroupId {
        self.bytes += slot.bytes();
        self.reserved_bytes += slot.reserved_bytes();
        let id = self.slots.insert(slot);
        self.table.insert(hash, id);
        id
    }

    /// Removes groups, and passes each to `removed` with its name.
    pub fn remove(&mut self, ids: &[GroupId], mut removed: impl FnMut(GroupId, &[u8])) {
        // When most groups go, it is less work to list the others anew.
        let lists_anew = ids.len() > CACHED_MAX.get() && ids.len() > self.len() / 3 * 2;
        for ids in ids.chunks(FETCHED_MAX) {
            self.fetch(ids.iter().copied());
            let mut listed = Fetched::new();
            for &id in ids {
                let Some(slot) = self.slots.remove(id) else {
                    continue;
                };
                self.bytes = self.bytes.saturating_sub(slot.bytes());
                self.reserved_bytes -= slot.reserved_bytes();
                removed(id, slot.name());
                if !lists_anew {
                    listed.push((self.hash(slot.name()), id));
                }
            }
            listed.iter().for_each(|(hash, _)| self.table.fetch(*hash));
            listed
                .iter()
                .for_each(|(hash, id)| self.table.remove(*hash, *id));
        }
        if lists_anew {
            self.table.clear();
            for (id, slot) in self.slots.iter() {
                self.table.insert(self.hash(slot.name()), id);
            }
        }
    }
}

impl<G> Slot<G> {
    #[inline(always)]
    fn name(&self) -> &[u8] {
        match self {
            Slot::Packed(packed) => packed.split().0,
            Slot::Loose(loose) => &loose.name,
        }
    }

    #[inline]
    fn reserved_bytes(&self) -> usize {
        match self {
            Slot::Packed(_) => 0,
            Slot::Loose(loose) => reserve_for(loose.bytes),
        }
    }

    /// The memory of the group.
    fn bytes(&self) -> usize {
        // The group's number is in the hash table, in the list of its next window, and among the
        // changes for the next snapshot.
        const NUMBERS_BYTES: usize = 26;
        let in_tables = size_of::<Slot<G>>() + NUMBERS_BYTES;
        match self {
            Slot::Packed(packed) => in_tables + packed.heap_bytes(),
            Slot::Loose(loose) => {
                let name = loose.name.len() + ALLOCATION_BYTES;
                in_tables + size_of::<Loose<G>>() + ALLOCATION_BYTES + name + loose.bytes
            }
        }
    }
}

impl<G: Packable> Loose<G> {
    fn new(name: &[u8], group: G) -> Loose<G> {
        Loose {
            name: name.into(),
            bytes: group.heap_bytes(),
            group,
        }
    }
}

/// Reads a few bytes into the cache. They may lie in two of its lines.
#[inline]
pub(crate) fn touch(bytes: &[u8]) {
    if let [first, .., last] = bytes {
        black_box(first ^ last);
    }
}

fn is_small<G: Packable>(group: &G) -> bool {
    group.heap_bytes() <= PACKED_BYTES_MAX
}

fn pack<G: Packable>(group: &G, rules: &G::Rules, state: &mut Vec<u8>) {
    state.clear();
    group.pack(rules, state);
}

fn unpack<G: Packable>(state: Reader<'_>, rules: &G::Rules, into: &mut G) {
    let unpacked = into.unpack(rules, state);
    unpacked.expect("the state was written here");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_one_line_of_the_cache() {
        assert_eq!(size_of::<Option<Slot<[u64; 20]>>>(), 64);
    }
}
