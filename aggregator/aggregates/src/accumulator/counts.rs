//! A multiset of values in their canonical encoding. A short value is stored inline in the hash
//! table, so that counting it touches one cache line.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use streamgauge_common::value::Value;

/// The longest value that is stored inline in a key. The key's last byte holds its length.
const SHORT_BYTES_MAX: usize = 15;
/// As a key's last byte, marks a start (8 bytes) and a length (4 bytes) in [`Counts::long`].
const LONG: u8 = u8::MAX;

#[derive(Debug, Clone, Default)]
pub struct Counts {
    hasher: RandomState,
    table: HashTable<Entry>,
    long: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    key: [u8; 16],
    times: u64,
}

impl Counts {
    pub fn with_capacity(values: usize) -> Counts {
        Counts {
            table: HashTable::with_capacity(values),
            ..Counts::default()
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    #[inline]
    pub fn add(&mut self, value: &Value<'_>) {
        if let Some(short) = value.encode_short() {
            return self.add_short(short);
        }
        let start = self.long.len();
        value.encode(&mut self.long);
        match short_key(&self.long[start..]) {
            Some(key) => {
                self.long.truncate(start);
                self.count_short(key, 1);
            }
            None => self.count_last(start, 1),
        }
    }

    /// Counts a value in the form that [`Value::encode_short`] returns.
    #[inline]
    pub fn add_short(&mut self, (bytes, length): (u128, usize)) {
        self.count_short(bytes | (length as u128) << 120, 1);
    }

    pub fn add_encoded(&mut self, value: &[u8], times: u64) {
        if let Some(key) = short_key(value) {
            return self.count_short(key, times);
        }
        let start = self.long.len();
        self.long.extend_from_slice(value);
        self.count_last(start, times);
    }

    pub fn merge(&mut self, other: &Counts) {
        for entry in &other.table {
            match entry.key {
                [.., LONG] => self.add_encoded(entry.value(&other.long), entry.times),
                key => self.count_short(u128::from_le_bytes(key), entry.times),
            }
        }
    }

    /// The values with their counts. The order differs from process to process.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let entries = self.table.iter();
        entries.map(|entry| (entry.value(&self.long), entry.times))
    }

    /// Like [`Counts::iter`], sorted by the encoded bytes.
    pub fn sorted(&self) -> impl Iterator<Item = (&[u8], u64)> {
        // Compare the first 15 bytes as an integer, which decides most comparisons.
        let prefixed = self.table.iter().map(|entry| {
            let prefix = match entry.key {
                [.., LONG] => entry.value(&self.long).first_chunk(),
                _ => Some(&entry.key),
            };
            (prefix.map_or(0, |it| u128::from_be_bytes(*it) >> 8), entry)
        });
        let mut entries = Vec::from_iter(prefixed);
        entries.sort_unstable_by(|(left, one), (right, other)| {
            let by_bytes = || one.value(&self.long).cmp(other.value(&self.long));
            left.cmp(right).then_with(by_bytes)
        });
        let entries = entries.into_iter();
        entries.map(|(_, entry)| (entry.value(&self.long), entry.times))
    }

    /// Approximate heap size. It uses the length of `long`, because the capacity depends on the
    /// merge order and could differ in a replay.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        // A slot has an entry and a control byte, and an eighth of the slots stays empty.
        const ENTRY_BYTES: usize = (size_of::<Entry>() + 1) * 8 / 7 + 1;
        self.table.capacity() * ENTRY_BYTES + self.long.len().next_power_of_two()
    }

    #[inline]
    fn count_short(&mut self, key: u128, times: u64) {
        let (hash, key) = (self.hasher.hash_one(key), key.to_le_bytes());
        match self.table.find_mut(hash, |entry| entry.key == key) {
            Some(entry) => entry.times = entry.times.saturating_add(times),
            None => self.insert(hash, Entry { key, times }),
        }
    }

    /// Counts the value just appended to `long` at `start`, and removes its bytes unless it is new.
    fn count_last(&mut self, start: usize, times: u64) {
        let value = &self.long[start..];
        let hash = self.hasher.hash_one(value);
        if let Some(entry) = self
            .table
            .find_mut(hash, |it| it.value(&self.long) == value)
        {
            entry.times = entry.times.saturating_add(times);
            return self.long.truncate(start);
        }
        let key = start as u128 | (value.len() as u128) << 64 | u128::from(LONG) << 120;
        let key = key.to_le_bytes();
        self.insert(hash, Entry { key, times });
    }

    #[inline]
    fn insert(&mut self, hash: u64, entry: Entry) {
        self.table.insert_unique(hash, entry, |it| match it.key {
            [.., LONG] => self.hasher.hash_one(it.value(&self.long)),
            key => self.hasher.hash_one(u128::from_le_bytes(key)),
        });
    }
}

impl Entry {
    #[inline]
    fn value<'e>(&'e self, long: &'e [u8]) -> &'e [u8] {
        let bits = u128::from_le_bytes(self.key);
        match self.key {
            [.., LONG] => &long[bits as u64 as usize..][..(bits >> 64) as u32 as usize],
            [.., length] => &self.key[..length.into()],
        }
    }
}

#[inline]
fn short_key(value: &[u8]) -> Option<u128> {
    let length = Some(value.len()).filter(|length| *length <= SHORT_BYTES_MAX)?;
    // Two overlapping loads are faster than a variable-length copy.
    let bytes = match value.first_chunk().zip(value.last_chunk()) {
        Some((first, last)) => {
            let [first, last] = [first, last].map(|it| u128::from(u64::from_le_bytes(*it)));
            first | last << (8 * (length - 8))
        }
        None => (value.iter().rev()).fold(0, |all, byte| all << 8 | u128::from(*byte)),
    };
    Some(bytes | (length as u128) << 120)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn any_value() -> impl Strategy<Value = Value<'static>> {
        prop_oneof![
            (-2..300i64).prop_map(Value::Int),
            (-4..4i32).prop_map(|halves| Value::Double(f64::from(halves) / 2.0)),
            "(aaaaaaaa)?[a\0é]{0,4}".prop_map(|text| Value::String(text.into())),
            any::<bool>().prop_map(Value::Bool),
        ]
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn counts_are_those_of_a_sorted_map(
            values in prop::collection::vec((any_value(), any::<bool>()), 0..200),
        ) {
            let (mut counts, mut map) = (Counts::default(), BTreeMap::new());
            for (value, is_encoded) in values {
                let mut bytes = Vec::new();
                value.encode(&mut bytes);
                match is_encoded {
                    true => counts.add_encoded(&bytes, 1),
                    false => counts.add(&value),
                }
                *map.entry(bytes).or_insert(0) += 1;
            }
            let expected = Vec::from_iter(map.iter().map(|(bytes, times)| (&bytes[..], *times)));
            prop_assert_eq!(Vec::from_iter(counts.sorted()), expected);
        }
    }
}
