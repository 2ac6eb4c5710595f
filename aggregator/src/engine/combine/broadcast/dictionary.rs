//! Numbers the keys of a table. A short key lies in its entry, so that finding it reads one place.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use crate::formats::decode::cell::Cell;
use crate::types::value::Value;

/// In the last byte of an entry, with the length: any other bytes than a text.
const SHORT_BYTES: u8 = 0x80;
/// The entry has the hash, and the place of the bytes in [`Dictionary::long`].
const LONG: u8 = 0xff;

/// Gives encoded keys the numbers from 0 on.
#[derive(Debug, Default)]
pub(super) struct Dictionary {
    entries: HashTable<Entry>,
    long: Vec<u8>,
    hasher: RandomState,
}

#[derive(Debug)]
struct Entry {
    /// A short text is as in its [`Cell`].
    key: [u8; 16],
    number: u32,
}

impl Dictionary {
    pub fn bytes(&self) -> usize {
        self.entries.allocation_size() + self.long.capacity()
    }

    /// The cell must be a short text.
    #[inline]
    pub fn find_text(&self, text: &Cell) -> Option<u32> {
        self.find_short(text.bits())
    }

    #[inline]
    fn find_short(&self, key: u128) -> Option<u32> {
        let is_same = |entry: &Entry| u128::from_le_bytes(entry.key) == key;
        let found = self.entries.find(self.hasher.hash_one(key), is_same);
        found.map(|entry| entry.number)
    }

    pub fn find(&self, key: &[u8]) -> Option<u32> {
        if let Some(short) = short(key) {
            return self.find_short(short);
        }
        let is_same = |entry: &Entry| {
            let place = u128::from_le_bytes(entry.key) >> 64;
            let (start, length) = (place as u32 as usize, (place >> 32) as usize & 0xff_ffff);
            entry.key[15] == LONG && self.long.get(start..start + length) == Some(key)
        };
        let found = self.entries.find(self.hasher.hash_one(key), is_same);
        found.map(|entry| entry.number)
    }

    /// Finds or adds a key of less than 16 MiB.
    pub fn number(&mut self, key: &[u8]) -> u32 {
        if let Some(number) = self.find(key) {
            return number;
        }
        let key = short(key).unwrap_or_else(|| {
            let (hash, start) = (self.hasher.hash_one(key), self.long.len() as u128);
            self.long.extend_from_slice(key);
            u128::from(hash) | start << 64 | (key.len() as u128) << 96 | u128::from(LONG) << 120
        });
        let hash = |entry: &Entry| match u128::from_le_bytes(entry.key) {
            key if entry.key[15] == LONG => key as u64,
            key => self.hasher.hash_one(key),
        };
        let (key, number) = (key.to_le_bytes(), self.entries.len() as u32);
        let entry = Entry { key, number };
        self.entries.insert_unique(hash(&entry), entry, hash);
        number
    }
}

#[inline]
fn short(key: &[u8]) -> Option<u128> {
    let text = Value::encoded_text(key).filter(|text| text.len() == key.len());
    let (bytes, kind) = match text.and_then(|text| text.get(5..)) {
        Some(text) => (text, 0),
        None => (key, SHORT_BYTES),
    };
    let mut short = [0; 16];
    short[..15].get_mut(..bytes.len())?.copy_from_slice(bytes);
    short[15] = kind | bytes.len() as u8;
    Some(u128::from_le_bytes(short))
}
