//! The newest offset of each key, in bounded memory (Kafka's `SkimpyOffsetMap`).
//!
//! Keys are kept as hashes of 128 bits. Two keys with the same hash would lose a record, so the
//! hashes are seeded at random: nobody can choose keys that collide.

use std::hash::{BuildHasher, RandomState};

/// The two halves of a key's hash, and its offset plus one. A free slot is all zeros.
type Slot = [u64; 3];

const SLOT_BYTES: u64 = size_of::<Slot>() as u64;

/// An open-addressing table with linear probing.
pub struct Keys {
    slots: Vec<Slot>,
    used: usize,
    load_factor: f64,
    hashes: [RandomState; 2],
}

impl Keys {
    /// A table for at most `records` keys that takes at most `bytes_max` bytes.
    pub fn new(records: u64, bytes_max: u64, load_factor: f64) -> Self {
        let load_factor = load_factor.clamp(0.1, 0.95);
        let wanted = (records as f64 / load_factor) as u64 + 2;
        let slots = wanted.min(bytes_max / SLOT_BYTES).max(2);
        Self {
            slots: vec![[0; 3]; usize::try_from(slots).unwrap_or(2)],
            used: 0,
            load_factor,
            hashes: [RandomState::new(), RandomState::new()],
        }
    }

    /// Sets a key's offset. Offsets must be added in order. Returns `false` if the table is full.
    #[must_use]
    pub fn put(&mut self, key: &[u8], offset: i64) -> bool {
        let hash = self.hash(key);
        let at = self.slot_of(hash);
        let Some(slot) = self.slots.get_mut(at) else {
            return false;
        };
        if slot[2] == 0 {
            if self.used as f64 + 1.0 > self.load_factor * self.slots.len() as f64 {
                return false;
            }
            self.used += 1;
        }
        self.slots[at] = [hash[0], hash[1], offset.unsigned_abs() + 1];
        true
    }

    /// The newest offset that was added for a key.
    pub fn newest(&self, key: &[u8]) -> Option<i64> {
        let slot = self.slots.get(self.slot_of(self.hash(key)))?;
        i64::try_from(slot[2].checked_sub(1)?).ok()
    }

    /// Doubles the table's size. Used only if the keys of a single batch do not fit.
    pub fn grow(&mut self) {
        let larger = vec![[0; 3]; self.slots.len() * 2];
        for slot in std::mem::replace(&mut self.slots, larger) {
            if slot[2] != 0 {
                let at = self.slot_of([slot[0], slot[1]]);
                self.slots[at] = slot;
            }
        }
    }

    /// The fraction of slots in use.
    pub fn utilization(&self) -> f64 {
        self.used as f64 / self.slots.len() as f64
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        [self.hashes[0].hash_one(key), self.hashes[1].hash_one(key)]
    }

    /// The slot that holds a hash, or the free one where it belongs. There is always a free slot.
    fn slot_of(&self, hash: [u64; 2]) -> usize {
        let count = self.slots.len();
        let mut at = ((u128::from(hash[0]) * count as u128) >> 64) as usize;
        loop {
            let slot = &self.slots[at];
            if slot[2] == 0 || slot[..2] == hash {
                return at;
            }
            at = (at + 1) % count;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_offset_of_a_key_counts() {
        let mut keys = Keys::new(1_000, 1 << 20, 0.9);
        for offset in 0..3_000 {
            let key = (offset % 1_000).to_string();
            assert!(keys.put(key.as_bytes(), offset));
        }
        for key in 0..1_000 {
            assert_eq!(keys.newest(key.to_string().as_bytes()), Some(2_000 + key));
        }
        assert_eq!(keys.newest(b"another"), None);
    }

    #[test]
    fn a_full_table_takes_known_keys_and_can_grow() {
        let mut keys = Keys::new(1_000, 100 * SLOT_BYTES, 0.9);
        let fitting = (0..1_000).find(|key: &i64| !keys.put(&key.to_be_bytes(), *key));
        assert_eq!(fitting, Some(90));
        assert!(keys.put(&7i64.to_be_bytes(), 91));
        keys.grow();
        assert!(keys.put(&90i64.to_be_bytes(), 92));
        assert_eq!(keys.newest(&7i64.to_be_bytes()), Some(91));
        assert_eq!(keys.newest(&89i64.to_be_bytes()), Some(89));
    }
}
