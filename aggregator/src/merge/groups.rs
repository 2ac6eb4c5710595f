//! A table of groups in which each has a small number for as long as it is there.
//!
//! A job can have millions of groups, most of them with a few numbers in one window. So a small
//! group is *packed* while it is not in use: its name and its state are bytes in a single piece of
//! memory. [`Groups::load`] unpacks a group and [`Groups::store`] packs it again, which together
//! takes less time than a visit to memory that is not in the processor's cache. Large groups are
//! *loose*: they stay as they are.
//!
//! Most of the time for a group among millions is spent waiting for memory: for the hash table,
//! then the slot, then the bytes. A processor can wait for many places at once if a short loop asks
//! for them. So callers *fetch* the groups that they need next, which only reads them into the
//! cache.

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use smallvec::SmallVec;

use super::group::{GroupWindows, Shared};
use super::index::{Hash, Index};
use super::state::{StateReader, StateWriter, read_next};
use crate::codec::{Reader, put_bytes};
use crate::window::Window;

/// Groups with more memory than this are loose.
pub(super) const PACKED_BYTES_MAX: usize = 320;

/// The memory that an allocator needs for itself, each time.
const ALLOCATION_BYTES: usize = 8;

/// How many groups are fetched together.
pub(super) const FETCHED_MAX: usize = if cfg!(test) { 3 } else { 64 };

type Fetched<T> = SmallVec<[T; FETCHED_MAX]>;

/// So many groups are in the processor's cache anyway.
const CACHED_MAX: usize = if cfg!(test) { 1 } else { 8_192 };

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

/// See the top of this file.
#[derive(Debug)]
pub(super) struct Groups<G> {
    // The hasher's seed affects only the place in memory; nothing that leaves merge depends on it.
    hasher: RandomState,
    table: Index,
    slots: Vec<Slot<G>>,
    free: Vec<GroupId>,
    /// True if small groups are packed.
    packs: bool,
    /// The packed group that was loaded last.
    loaded: G,
    /// Memory for packing.
    state: Vec<u8>,
    bytes: usize,
}

#[derive(Debug)]
enum Slot<G> {
    /// The name as length-prefixed bytes, the group's next window, what [`GroupWindows::save`]
    /// writes, and up to 15 bytes of no meaning. Nothing at all if the slot is free.
    Packed(Box<[u8]>),
    Loose(Box<Loose<G>>),
}

#[derive(Debug)]
struct Loose<G> {
    name: Box<[u8]>,
    group: G,
    /// The memory that was counted when the group was last stored.
    bytes: usize,
}

impl<G: GroupWindows> Groups<G> {
    /// A table that packs small groups if `packs` is true. If a state can grow without bounds, it
    /// must not be packed each time that a record is added.
    pub fn new(packs: bool) -> Groups<G> {
        Groups {
            hasher: RandomState::default(),
            table: Index::new(),
            slots: Vec::new(),
            free: Vec::new(),
            packs,
            loaded: G::new(),
            state: Vec::new(),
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

    pub fn find(&self, name: &[u8]) -> Option<GroupId> {
        self.table
            .find(self.hash(name), |id| self.name(id) == Some(name))
    }

    fn hash(&self, name: &[u8]) -> Hash {
        Hash::new(self.hasher.hash_one(name))
    }

    pub fn name(&self, id: GroupId) -> Option<&[u8]> {
        name_in(&self.slots, id)
    }

    /// The numbers of all groups.
    pub fn ids(&self) -> Vec<GroupId> {
        let all = (0..self.slots.len()).map(GroupId::from_index);
        all.filter(|id| self.name(*id).is_some()).collect()
    }

    /// Fetches groups; see the top of this file.
    pub fn fetch(&self, ids: impl Iterator<Item = GroupId> + Clone) {
        if !self.are_many() {
            return;
        }
        let slots = ids.filter_map(|id| self.slots.get(id.index()));
        for slot in slots.clone() {
            black_box(matches!(slot, Slot::Packed(_)));
        }
        for slot in slots {
            match slot {
                Slot::Packed(bytes) => touch(bytes),
                Slot::Loose(loose) => touch(&loose.name),
            }
        }
    }

    /// Fetches up to [`FETCHED_MAX`] groups by their names, or the places where they would be.
    /// Returns the groups that were fetched.
    pub fn fetch_named<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Fetched<GroupId> {
        let hashes = self.fetch_places(names);
        let ids: Fetched<_> = hashes
            .iter()
            .filter_map(|hash| self.table.find(*hash, |_| true))
            .collect();
        self.fetch(ids.iter().copied());
        ids
    }

    /// Fetches groups with their keys.
    pub fn fetch_to_report<'k>(&self, groups: impl Iterator<Item = (&'k [u8], GroupId)> + Clone) {
        if self.are_many() {
            groups.clone().for_each(|(key, _)| touch(key));
            self.fetch(groups.map(|(_, id)| id));
        }
    }

    pub fn fetch_to_remove(&self, ids: &[GroupId]) {
        if self.are_many() {
            self.fetch(ids.iter().copied());
            self.fetch_places(ids.iter().filter_map(|id| self.name(*id)));
        }
    }

    fn fetch_places<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Fetched<Hash> {
        let hashes: Fetched<_> = names.map(|name| self.hash(name)).collect();
        hashes.iter().for_each(|hash| self.table.fetch(*hash));
        hashes
    }

    /// True if fetching is worth its time.
    pub fn are_many(&self) -> bool {
        self.slots.len() > CACHED_MAX
    }

    /// A group's name and state; `None` if it has been removed. Changes count only once the group
    /// is stored, which must happen before another one is loaded.
    pub fn load(&mut self, id: GroupId, rules: &Shared<G::Assigner>) -> Option<(&[u8], &mut G)> {
        match self.slots.get_mut(id.index())? {
            Slot::Packed(bytes) if bytes.is_empty() => None,
            Slot::Packed(bytes) => {
                let (name, state) = split(bytes);
                unpack(state, rules, &mut self.loaded);
                Some((name, &mut self.loaded))
            }
            Slot::Loose(loose) => Some((&loose.name, &mut loose.group)),
        }
    }

    /// Passes all groups to `visit`, in no particular order.
    pub fn visit(&self, rules: &Shared<G::Assigner>, mut visit: impl FnMut(&G)) {
        let mut unpacked = G::new();
        for slot in &self.slots {
            match slot {
                Slot::Packed(bytes) if bytes.is_empty() => {}
                Slot::Packed(bytes) => {
                    unpack(split(bytes).1, rules, &mut unpacked);
                    visit(&unpacked);
                }
                Slot::Loose(loose) => visit(&loose.group),
            }
        }
    }

    /// The state of a loose group. Groups of a kind that is never packed are all loose.
    pub fn loose(&self, id: GroupId) -> Option<&G> {
        match self.slots.get(id.index())? {
            Slot::Packed(_) => None,
            Slot::Loose(loose) => Some(&loose.group),
        }
    }

    /// The state for a group that is to be inserted.
    pub fn load_new(&mut self) -> &mut G {
        self.loaded.clear();
        &mut self.loaded
    }

    /// The next window of a group, without loading it.
    pub fn next(&self, id: GroupId) -> Option<Window> {
        match self.slots.get(id.index())? {
            Slot::Packed(bytes) if bytes.is_empty() => None,
            Slot::Packed(bytes) => {
                read_next(&mut split(bytes).1).expect("the state was written here")
            }
            Slot::Loose(loose) => loose.group.next(),
        }
    }

    /// Takes the changes of the group that was loaded last.
    pub fn store(&mut self, id: GroupId, rules: &Shared<G::Assigner>) {
        let Some(slot) = self.slots.get_mut(id.index()) else {
            return;
        };
        let before = slot.bytes();
        match slot {
            Slot::Packed(bytes) if self.packs && is_small(&self.loaded) => {
                pack(&self.loaded, rules, &mut self.state);
                replace_state(bytes, &self.state);
            }
            Slot::Packed(bytes) => {
                let group = std::mem::replace(&mut self.loaded, G::new());
                *slot = Slot::Loose(Box::new(Loose::new(split(bytes).0, group)));
            }
            Slot::Loose(loose) if self.packs && is_small(&loose.group) => {
                pack(&loose.group, rules, &mut self.state);
                *slot = Slot::Packed(packed(&loose.name, &self.state));
            }
            Slot::Loose(loose) => loose.bytes = loose.group.bytes(),
        }
        self.bytes = (self.bytes + slot.bytes()).saturating_sub(before);
    }

    /// Adds the group that [`Groups::load_new`] has begun. There must be none of this name.
    pub fn insert(&mut self, name: &[u8], rules: &Shared<G::Assigner>) -> GroupId {
        let slot = if self.packs && is_small(&self.loaded) {
            pack(&self.loaded, rules, &mut self.state);
            Slot::Packed(packed(name, &self.state))
        } else {
            let group = std::mem::replace(&mut self.loaded, G::new());
            Slot::Loose(Box::new(Loose::new(name, group)))
        };
        self.insert_slot(name, slot)
    }

    /// Like [`Groups::insert`], for a state that is packed already.
    pub fn insert_packed(&mut self, name: &[u8], state: &[u8]) -> GroupId {
        self.insert_slot(name, Slot::Packed(packed(name, state)))
    }

    /// The name and the state of a group that is packed.
    #[inline]
    pub fn packed(&self, id: GroupId) -> Option<(&[u8], &[u8])> {
        match self.slots.get(id.index())? {
            Slot::Packed(bytes) if !bytes.is_empty() => {
                let (name, state) = split(bytes);
                Some((name, &bytes[bytes.len() - state.remaining()..]))
            }
            _ => None,
        }
    }

    /// Replaces the state of a packed group. `None` if the group is loose, or `change` declines.
    #[inline]
    pub fn change_packed<'s>(
        &mut self,
        id: GroupId,
        change: impl FnOnce(&[u8]) -> Option<&'s [u8]>,
    ) -> Option<()> {
        let Slot::Packed(bytes) = self.slots.get_mut(id.index())? else {
            return None;
        };
        let before = bytes.len();
        let state = change(&bytes[before - split(bytes).1.remaining()..])?;
        replace_state(bytes, state);
        self.bytes = self.bytes + bytes.len() - before;
        Some(())
    }

    #[inline]
    fn insert_slot(&mut self, name: &[u8], slot: Slot<G>) -> GroupId {
        self.bytes += slot.bytes();
        let slots = &mut self.slots;
        let id = match self.free.pop() {
            Some(id) => {
                slots[id.index()] = slot;
                id
            }
            None => {
                slots.push(slot);
                GroupId::from_index(slots.len() - 1)
            }
        };
        self.table.insert(self.hash(name), id);
        id
    }

    pub fn remove(&mut self, id: GroupId) {
        let Some(name) = name_in(&self.slots, id) else {
            return;
        };
        self.table.remove(self.hash(name), id);
        let slot = std::mem::replace(&mut self.slots[id.index()], Slot::Packed(Box::default()));
        self.bytes = self.bytes.saturating_sub(slot.bytes());
        self.free.push(id);
    }
}

impl<G> Slot<G> {
    /// The memory of the group, if there is one.
    fn bytes(&self) -> usize {
        // The group's number is in the hash table, in the list of its next window, and among the
        // changes for the next snapshot.
        const NUMBERS_BYTES: usize = 26;
        let in_tables = size_of::<Slot<G>>() + NUMBERS_BYTES;
        match self {
            Slot::Packed(bytes) if bytes.is_empty() => 0,
            Slot::Packed(bytes) => in_tables + bytes.len() + ALLOCATION_BYTES,
            Slot::Loose(loose) => {
                let name = loose.name.len() + ALLOCATION_BYTES;
                in_tables + size_of::<Loose<G>>() + ALLOCATION_BYTES + name + loose.bytes
            }
        }
    }
}

impl<G: GroupWindows> Loose<G> {
    fn new(name: &[u8], group: G) -> Loose<G> {
        Loose {
            name: name.into(),
            bytes: group.bytes(),
            group,
        }
    }
}

/// Reads a few bytes into the cache. They may lie in two of its lines.
#[inline]
fn touch(bytes: &[u8]) {
    if let [first, .., last] = bytes {
        black_box(first ^ last);
    }
}

fn is_small<G: GroupWindows>(group: &G) -> bool {
    group.bytes() <= PACKED_BYTES_MAX
}

fn pack<G: GroupWindows>(group: &G, rules: &Shared<G::Assigner>, state: &mut Vec<u8>) {
    state.clear();
    group.save(&mut StateWriter::pack(&rules.layout, group.next(), state));
}

fn unpack<G: GroupWindows>(mut state: Reader<'_>, rules: &Shared<G::Assigner>, into: &mut G) {
    into.clear();
    StateReader::packed(&rules.layout, &mut state)
        .and_then(|mut reader| into.restore(&rules.assigner, &mut reader))
        .expect("the state was written here");
}

#[inline]
fn replace_state(bytes: &mut Box<[u8]>, state: &[u8]) {
    let (name, old) = split(bytes);
    let start = bytes.len() - old.remaining();
    let end = start + state.len();
    if padded(end) == bytes.len() {
        bytes[start..end].copy_from_slice(state);
    } else {
        *bytes = packed(name, state);
    }
}

fn packed(name: &[u8], state: &[u8]) -> Box<[u8]> {
    let length = padded(name_bytes(name) + state.len());
    let mut bytes = Vec::with_capacity(length);
    put_bytes(&mut bytes, name);
    bytes.extend_from_slice(state);
    bytes.resize(length, 0);
    bytes.into()
}

/// The length of a name with its prefix.
fn name_bytes(name: &[u8]) -> usize {
    let prefix = (usize::BITS - name.len().leading_zeros())
        .div_ceil(7)
        .max(1);
    prefix as usize + name.len()
}

/// Allocators give out memory in steps of 16 bytes, of which they need some themselves. If packed
/// groups use the whole of it, most can grow in place.
fn padded(length: usize) -> usize {
    (length + ALLOCATION_BYTES).next_multiple_of(16).max(32) - ALLOCATION_BYTES
}

/// The name in a packed group, and its state.
#[inline(always)]
fn split(bytes: &[u8]) -> (&[u8], Reader<'_>) {
    let mut reader = Reader::new("packed group", bytes);
    let name = reader.bytes().expect("the name was written here");
    (name, reader)
}

#[inline]
fn name_in<G>(slots: &[Slot<G>], id: GroupId) -> Option<&[u8]> {
    match slots.get(id.index())? {
        Slot::Packed(bytes) if bytes.is_empty() => None,
        Slot::Packed(bytes) => Some(split(bytes).0),
        Slot::Loose(loose) => Some(&loose.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_takes_no_more_memory_than_its_bytes_need() {
        assert_eq!(size_of::<Slot<[u64; 20]>>(), 16);
    }

    #[test]
    fn packed_groups_fill_what_allocators_give_out() {
        for (length, whole) in [(1, 24), (24, 24), (25, 40), (40, 40), (41, 56)] {
            assert_eq!(padded(length), whole);
        }
    }

    #[test]
    fn names_of_any_length_are_found_again() {
        for length in [0, 1, 127, 128, 16_383, 16_384] {
            let name = vec![7; length];
            let bytes = packed(&name, &[1, 2, 3]);
            let (found, mut state) = split(&bytes);
            assert_eq!(found, name);
            assert_eq!(state.exact(3).unwrap(), [1, 2, 3]);
            assert_eq!(bytes.len(), padded(name_bytes(&name) + 3));
        }
    }
}
