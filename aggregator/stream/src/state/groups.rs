//! A table of groups, in which each group has a small id that is stable until it is removed.
//!
//! A job can have millions of groups, most of them with a few numbers in one window. So a small
//! group is *packed* while it is not in use: its name and its state are bytes in a single piece of
//! memory. [`Groups::load`] unpacks a group and [`Groups::store`] packs it again, which together is
//! faster than one CPU cache miss. Large groups are *loose*: they stay unpacked.
//!
//! With millions of groups, most of a lookup's time goes to two cache misses: one in the hash
//! table, and one for the slot, which holds most packed groups inline. The CPU overlaps many misses
//! if a short loop causes them. So callers *fetch* (prefetch) the groups that they need next.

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

/// Groups with a larger heap size are not packed.
pub(crate) const PACKED_BYTES_MAX: usize = 320;

/// The number of groups that are prefetched together.
pub(crate) const FETCHED_MAX: usize = if cfg!(test) { 3 } else { 64 };

pub type Fetched<T> = SmallVec<T, FETCHED_MAX>;

/// Up to this many groups fit in the CPU cache, so prefetching them is skipped.
const CACHED_MAX: Knob<usize> = Knob {
    production: 8_192,
    test: 1,
};

/// The id of a group. It may be reused after the group is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId(u32);

impl GroupId {
    /// The id as an index. Ids are small, so they can index a `Vec`.
    pub fn index(self) -> usize {
        self.0 as usize
    }

    pub fn from_index(index: usize) -> GroupId {
        GroupId(index as u32)
    }
}

/// The state of a group, which can be packed into bytes.
pub(crate) trait Packable {
    /// The job settings that are needed to pack and unpack the state.
    type Rules;

    fn empty() -> Self;

    /// Resets the state for a new group, but keeps its allocations.
    fn reset(&mut self);

    /// The approximate heap size.
    fn heap_bytes(&self) -> usize;

    fn pack(&self, rules: &Self::Rules, out: &mut Vec<u8>);

    fn unpack(&mut self, rules: &Self::Rules, state: Reader<'_>) -> Result<(), CodecError>;
}

#[derive(Debug)]
pub struct Groups<G> {
    // The random seed affects only the table's memory layout, not any output of merge.
    hasher: RandomState,
    table: Index,
    slots: Slots<Slot<G>>,
    /// True if small groups are packed.
    packs: bool,
    /// The unpacked state of the packed group that was loaded last.
    loaded: G,
    /// A reusable buffer for packing.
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
    /// The group's heap size when it was last stored.
    bytes: usize,
}

impl<G: Packable> Groups<G> {
    /// Creates a table that packs small groups if `packs` is true. Pass false for state that can
    /// grow without bound, which must not be repacked for each record.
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

    /// The ids of all groups.
    pub fn ids(&self) -> Vec<GroupId> {
        self.slots.iter().map(|(id, _)| id).collect()
    }

    /// Prefetches the groups into the CPU cache, if the table is large.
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

    /// Prefetches up to [`FETCHED_MAX`] groups by hash, or the buckets where they would be
    /// inserted. Returns the ids of the prefetched groups.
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

    /// True if the table is large enough for prefetching to help.
    fn are_many(&self) -> bool {
        self.len() > CACHED_MAX.get()
    }

    /// Returns a group's name and state, or `None` if it has been removed. To keep changes, call
    /// `store` before loading another group.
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

    /// Returns an empty state to fill in before calling `insert`.
    pub fn load_new(&mut self) -> &mut G {
        self.loaded.reset();
        &mut self.loaded
    }

    /// Reads from a group without loading it: with `of_packed` if it is packed, else `of_loose`.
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

    /// Writes back the changes to the group that was loaded last.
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

    /// Adds the state from [`Groups::load_new`] as a new group. The name must not exist yet.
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

    /// Replaces the state of a packed group. `None` if the group is loose, or `change` returns
    /// `None`.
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
        // When most groups are removed, it is faster to rebuild the index from the rest.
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

    /// The group's size in memory, including its table entries.
    fn bytes(&self) -> usize {
        // The cost of the group's id in the hash table, in the list of its next window, and in the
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

/// Prefetches a short slice by reading both ends, since it may span two cache lines.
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
