//! The hash table that maps a group's name to its id.
//!
//! It uses linear probing, and each entry stores the hash with the id. So a lookup usually reads
//! one cache line, whose address can be prefetched, and the table grows without reading any names.
//! A general-purpose table needs two cache lines, and does not expose their addresses.

use std::num::NonZeroU32;

use super::groups::GroupId;

#[derive(Debug)]
pub struct Index {
    /// The buckets. Their number is a power of two, and at least a quarter of them are free.
    places: Vec<Option<(Hash, GroupId)>>,
    len: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hash(NonZeroU32);

impl Hash {
    pub fn new(hash: u64) -> Hash {
        // Mix the bits: fast hashes of similar names are too uneven for linear probing.
        let mixed = (hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        Hash(NonZeroU32::new(mixed as u32).unwrap_or(NonZeroU32::MIN))
    }
}

impl Index {
    pub fn new() -> Index {
        Index {
            places: vec![None; 4],
            len: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Prefetches the buckets at which a search for this hash begins.
    #[inline]
    pub fn fetch(&self, hash: Hash) {
        let home = self.home(hash);
        std::hint::black_box([home, self.wrapped(home + 2)].map(|at| self.places[at].is_some()));
    }

    #[inline]
    pub fn find(&self, hash: Hash, is_wanted: impl Fn(GroupId) -> bool) -> Option<GroupId> {
        self.places[self.search(hash, is_wanted)].map(|(_, id)| id)
    }

    /// Adds a group, which must not be in the table yet.
    pub fn insert(&mut self, hash: Hash, id: GroupId) {
        self.len += 1;
        if self.len > self.places.len() / 4 * 3 {
            let larger = vec![None; 2 * self.places.len()];
            for (hash, id) in std::mem::replace(&mut self.places, larger)
                .into_iter()
                .flatten()
            {
                self.put(hash, id);
            }
        }
        self.put(hash, id);
    }

    pub fn remove(&mut self, hash: Hash, id: GroupId) {
        let mut gap = self.search(hash, |other| other == id);
        if self.places[gap].take().is_none() {
            return;
        }
        self.len -= 1;
        // Probing stops at an empty bucket, so shift back the entries whose probe crosses the gap.
        let mut at = self.wrapped(gap + 1);
        while let Some((hash, _)) = self.places[at] {
            let distance = |from| self.wrapped(at.wrapping_sub(from));
            if distance(self.home(hash)) >= distance(gap) {
                self.places.swap(gap, at);
                gap = at;
            }
            at = self.wrapped(at + 1);
        }
    }

    /// Removes all groups, and keeps room for as many.
    pub fn clear(&mut self) {
        self.places
            .truncate((2 * self.len).next_power_of_two().max(4));
        self.places.shrink_to_fit();
        self.places.fill(None);
        self.len = 0;
    }

    fn put(&mut self, hash: Hash, id: GroupId) {
        let free = self.search(hash, |_| false);
        self.places[free] = Some((hash, id));
    }

    /// The bucket of the wanted entry, or the free bucket where it would be inserted.
    #[inline]
    fn search(&self, hash: Hash, is_wanted: impl Fn(GroupId) -> bool) -> usize {
        let mut at = self.home(hash);
        while self.places[at].is_some_and(|(other, id)| other != hash || !is_wanted(id)) {
            at = self.wrapped(at + 1);
        }
        at
    }

    fn home(&self, hash: Hash) -> usize {
        self.wrapped(hash.0.get() as usize)
    }

    fn wrapped(&self, place: usize) -> usize {
        place & (self.places.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn an_index_has_what_was_inserted_and_not_removed(
            hashes in prop::collection::vec(0..60u64, 40),
            changes in prop::collection::vec(0..40usize, 0..200),
        ) {
            let (mut index, mut is_there) = (Index::new(), [false; 40]);
            let entry = |at: usize| (Hash::new(hashes[at]), GroupId::from_index(at));
            for changed in changes {
                let (hash, id) = entry(changed);
                is_there[changed] ^= true;
                match is_there[changed] {
                    true => index.insert(hash, id),
                    false => index.remove(hash, id),
                }
                let found = std::array::from_fn(entry)
                    .map(|(hash, id)| index.find(hash, |other| other == id).is_some());
                prop_assert_eq!(found, is_there);
                prop_assert_eq!(index.len(), found.iter().filter(|found| **found).count());
            }
        }
    }
}
