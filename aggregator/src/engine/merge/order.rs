//! The groups of a window in the order of their keys.
//!
//! There may be millions, and to compare two keys is to wait for memory twice. So the list is
//! sorted by eight bytes of each key that lie in the list itself: the first in which keys differ.

use super::groups::{FETCHED_MAX, GroupId, touch};

/// Keys that are still equal after so many rounds of eight bytes are compared as a whole.
const ROUNDS_MAX: usize = 4;

/// See the top of this file.
#[derive(Debug)]
pub(super) struct KeyedGroups {
    keys: String,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    digits: u64,
    start: usize,
    length: usize,
    id: GroupId,
}

impl Entry {
    fn key<'k>(&self, keys: &'k str) -> &'k [u8] {
        &keys.as_bytes()[self.start..][..self.length]
    }
}

impl KeyedGroups {
    pub fn with_capacity(groups: usize) -> KeyedGroups {
        KeyedGroups {
            keys: String::new(),
            entries: Vec::with_capacity(groups),
        }
    }

    /// Adds a group. The function appends its key.
    pub fn push(&mut self, id: GroupId, write_key: impl FnOnce(&mut String)) {
        let start = self.keys.len();
        write_key(&mut self.keys);
        self.entries.push(Entry {
            digits: 0,
            start,
            length: self.keys.len() - start,
            id,
        });
    }

    /// Sorts by key, then by name. A group that was added twice stays once.
    pub fn sort<N: Ord>(&mut self, name: impl Fn(GroupId) -> N) {
        sort(&mut self.entries, &self.keys, &name, ROUNDS_MAX);
        self.entries.dedup_by_key(|entry| entry.id);
    }

    /// The keys and the groups from a place in the list on.
    pub fn iter_from(&self, place: usize) -> impl Iterator<Item = (&str, GroupId)> {
        self.entries[place..].iter().map(|entry| {
            (
                &self.keys[entry.start..entry.start + entry.length],
                entry.id,
            )
        })
    }

    /// Reads the next keys into the processor's cache, and returns their groups.
    pub fn fetch_from(&self, place: usize) -> impl Iterator<Item = GroupId> + Clone {
        let next = self.entries[place..].iter().take(FETCHED_MAX);
        next.clone().for_each(|entry| touch(entry.key(&self.keys)));
        next.map(|entry| entry.id)
    }
}

fn sort<N: Ord>(entries: &mut [Entry], keys: &str, name: &impl Fn(GroupId) -> N, rounds: usize) {
    if entries.len() <= 4 || rounds == 0 {
        return entries.sort_unstable_by(|left, right| {
            left.key(keys)
                .cmp(right.key(keys))
                .then_with(|| name(left.id).cmp(&name(right.id)))
        });
    }
    let mut common = entries[0].key(keys);
    for key in entries.iter().map(|entry| entry.key(keys)) {
        if !key.starts_with(common) {
            let equal = common
                .iter()
                .zip(key)
                .take_while(|(left, right)| left == right);
            common = &common[..equal.count()];
        }
    }
    for entry in entries.iter_mut() {
        let rest = &entry.key(keys)[common.len()..];
        let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        entry.digits = u64::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded));
    }
    entries.sort_unstable_by_key(|entry| entry.digits);
    for equal in entries.chunk_by_mut(|left, right| left.digits == right.digits) {
        if equal.len() > 1 {
            sort(equal, keys, name, rounds - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn groups_come_once_each_by_key_and_then_by_name(
            keys in prop::collection::vec("(a{9}|b{8}|\\x00|é){0,7}", 0..200),
        ) {
            let groups = keys.iter().zip((0..).map(GroupId::from_index));
            let mut list = KeyedGroups::with_capacity(0);
            for (key, id) in groups.clone().chain(groups.clone().step_by(3)) {
                list.push(id, |out| out.push_str(key));
            }
            list.sort(Reverse);
            let mut expected: Vec<_> = groups.map(|(key, id)| (key.as_str(), id)).collect();
            expected.sort_by_key(|(key, id)| (*key, Reverse(*id)));
            prop_assert_eq!(list.iter_from(0).collect::<Vec<_>>(), expected);
        }
    }
}
