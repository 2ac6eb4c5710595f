//! The groups of a window in the order of their keys.
//!
//! There may be millions of groups, and comparing two keys costs two cache misses. So each entry
//! stores inline the first eight bytes in which the keys differ, and the list is sorted by those.

use std::borrow::Cow;

use crate::state::groups::{FETCHED_MAX, GroupId, touch};

/// The number of eight-byte sort rounds after which ties are resolved by comparing whole keys.
const ROUNDS_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct KeyedGroups {
    keys: String,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    digits: u64,
    /// The key's offset in `keys`. Out of bounds if the key is not stored.
    start: usize,
    length: usize,
    id: GroupId,
}

impl Entry {
    #[inline]
    fn key<'k>(&self, keys: &'k str) -> Option<&'k str> {
        keys.get(self.start..self.start + self.length)
    }

    /// The key as bytes. Unlike [`Entry::key`], this does not access the key's memory.
    #[inline]
    fn bytes<'k>(&self, keys: &'k str) -> Option<&'k [u8]> {
        keys.as_bytes().get(self.start..self.start + self.length)
    }
}

impl KeyedGroups {
    /// Sorts groups by their JSON result key, and removes duplicates. Ties are ordered by `name`,
    /// which returns a group's encoded GROUP BY values.
    ///
    /// The JSON keys include column names, so they can be much larger than those values. Keys
    /// beyond `keys_bytes_max` are not stored, but generated again whenever they are needed.
    pub fn new<N: Ord>(
        ids: impl Iterator<Item = GroupId>,
        count_max: usize,
        keys_bytes_max: usize,
        write_key: impl Fn(GroupId, &mut String),
        name: impl Fn(GroupId) -> N,
    ) -> KeyedGroups {
        let (mut keys, mut entries) = (String::new(), Vec::with_capacity(count_max));
        for id in ids {
            let (mut start, mut length) = (keys.len(), 0);
            if start < keys_bytes_max {
                write_key(id, &mut keys);
                length = keys.len() - start;
                // Reserve exactly, since doubling the capacity could reach twice `keys_bytes_max`.
                if keys.capacity() - keys.len() < length && 2 * keys.capacity() > keys_bytes_max {
                    keys.reserve_exact(keys_bytes_max.saturating_sub(keys.len()) + length);
                }
            } else {
                start += 1;
            }
            entries.push(Entry {
                digits: 0,
                start,
                length,
                id,
            });
        }
        let key = |entry: &Entry| match entry.bytes(&keys) {
            Some(key) => Cow::Borrowed(key),
            None => {
                let mut key = String::new();
                write_key(entry.id, &mut key);
                Cow::Owned(key.into_bytes())
            }
        };
        sort(&mut entries, &key, &name, ROUNDS_MAX);
        entries.dedup_by_key(|entry| entry.id);
        KeyedGroups { keys, entries }
    }

    /// Iterates over the groups from index `place` on, each with its key if that is stored.
    pub fn iter_from(&self, place: usize) -> impl Iterator<Item = (Option<&str>, GroupId)> {
        let entries = self.entries[place..].iter();
        entries.map(|entry| (entry.key(&self.keys), entry.id))
    }

    /// Reads the next keys into the processor's cache, and returns their groups.
    pub fn fetch_from(&self, place: usize) -> impl Iterator<Item = GroupId> + Clone {
        let next = self.entries[place..].iter().take(FETCHED_MAX);
        for entry in next.clone() {
            touch(entry.bytes(&self.keys).unwrap_or_default());
        }
        next.map(|entry| entry.id)
    }
}

fn sort<'k, N: Ord>(
    entries: &mut [Entry],
    key: &impl Fn(&Entry) -> Cow<'k, [u8]>,
    name: &impl Fn(GroupId) -> N,
    rounds: usize,
) {
    if entries.len() <= 4 || rounds == 0 {
        return entries.sort_unstable_by(|left, right| {
            key(left)
                .cmp(&key(right))
                .then_with(|| name(left.id).cmp(&name(right.id)))
        });
    }
    let first = key(&entries[0]);
    let mut common = &*first;
    for key in entries.iter().map(key) {
        if !key.starts_with(common) {
            let equal = common
                .iter()
                .zip(&*key)
                .take_while(|(left, right)| left == right);
            common = &common[..equal.count()];
        }
    }
    for entry in entries.iter_mut() {
        let rest = &key(entry)[common.len()..];
        let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        entry.digits = u64::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded));
    }
    entries.sort_unstable_by_key(|entry| entry.digits);
    for equal in entries.chunk_by_mut(|left, right| left.digits == right.digits) {
        if equal.len() > 1 {
            sort(equal, key, name, rounds - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn groups_come_once_each_by_key_and_then_by_name(
            keys in prop::collection::vec("(a{9}|b{8}|\\x00|é){0,7}", 0..200),
            keys_bytes_max in 0..6_000usize,
        ) {
            let groups = keys.iter().zip((0..).map(GroupId::from_index));
            let ids = groups.clone().chain(groups.clone().step_by(3)).map(|(_, id)| id);
            let write_key = |id: GroupId, out: &mut String| out.push_str(&keys[id.index()]);
            let list = KeyedGroups::new(ids, 0, keys_bytes_max, write_key, Reverse);
            let mut expected: Vec<_> = groups.map(|(key, id)| (key.as_str(), id)).collect();
            expected.sort_by_key(|(key, id)| (*key, Reverse(*id)));
            let listed = list.iter_from(0).map(|(key, id)| (key.unwrap_or(&keys[id.index()]), id));
            prop_assert_eq!(listed.collect::<Vec<_>>(), expected);
        }
    }
}
