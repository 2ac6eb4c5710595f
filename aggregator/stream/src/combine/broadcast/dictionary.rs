//! Assigns numbers to a table's keys. Short keys are inline, so a lookup reads one memory location.

use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::cell::Cell;

/// Flag on the length in an entry's last byte: the inline key is raw bytes, not a text.
const SHORT_BYTES: u8 = 0x80;
/// The last byte of a long key's entry, which holds its hash and range in [`Dictionary::long`].
const LONG: u8 = 0xff;

/// Maps encoded keys to consecutive numbers, starting at 0.
#[derive(Debug, Default)]
pub struct Dictionary {
    entries: HashTable<Entry>,
    long: Vec<u8>,
    hasher: RandomState,
}

#[derive(Debug)]
#[repr(align(32))]
struct Entry {
    /// An inline key, or a reference to a long one. A short text has the layout of its [`Cell`].
    key: [u8; 16],
    known: Known,
}

/// The data that a dictionary stores for a key.
#[derive(Debug, Clone, Copy)]
pub struct Known {
    pub number: u32,
    /// The key's latest row, valid from time `from`. Storing it here saves most lookups a cache
    /// miss.
    pub row: u32,
    pub from: i64,
}

impl Dictionary {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn bytes(&self) -> usize {
        self.entries.allocation_size() + self.long.capacity()
    }

    /// Looks up the cells that are short texts. The other elements of `found` are left unchanged.
    pub fn find_texts(&self, cells: &[Cell], found: &mut [Option<Known>]) {
        let hash = |cell: &Cell| self.hasher.hash_one(cell.bits());
        // Locate the entries without reading them, then prefetch them in a tight loop so that the
        // cache misses overlap.
        let candidates = cells.iter().map(|it| self.entries.find(hash(it), |_| true));
        let candidates = Vec::from_iter(candidates);
        let first_bytes = candidates.iter().flatten().map(|entry| entry.key[0]);
        black_box(first_bytes.fold(0, |all, byte| all ^ byte));
        for ((cell, candidate), found) in cells.iter().zip(candidates).zip(found) {
            let is_same = |entry: &Entry| u128::from_le_bytes(entry.key) == cell.bits();
            let entry = match candidate {
                _ if !cell.is_short_text() => continue,
                Some(other) if !is_same(other) => self.entries.find(hash(cell), is_same),
                same => same,
            };
            *found = entry.map(|entry| entry.known);
        }
    }

    pub fn find(&self, key: &[u8]) -> Option<Known> {
        let short = short(key);
        let is_same = |entry: &Entry| entry.has(key, short, &self.long);
        let found = self.entries.find(self.hash(key, short), is_same);
        found.map(|entry| entry.known)
    }

    /// Finds or adds a key of less than 16 MiB. A new entry has no cached row.
    pub fn entry(&mut self, key: &[u8]) -> &mut Known {
        let short = short(key);
        let (hash, number) = (self.hash(key, short), self.entries.len() as u32);
        let (long, hasher) = (&mut self.long, &self.hasher);
        let hash_again = |entry: &Entry| match u128::from_le_bytes(entry.key) {
            key if entry.key[15] == LONG => key as u64,
            key => hasher.hash_one(key),
        };
        let is_same = |entry: &Entry| entry.has(key, short, long);
        let found = self.entries.entry(hash, is_same, hash_again);
        let entry = found.or_insert_with(|| {
            let key = short.unwrap_or_else(|| {
                let place = long.len() as u128 | (key.len() as u128) << 32;
                long.extend_from_slice(key);
                u128::from(hash) | place << 64 | u128::from(LONG) << 120
            });
            Entry {
                key: key.to_le_bytes(),
                known: Known {
                    number,
                    row: 0,
                    from: i64::MAX,
                },
            }
        });
        &mut entry.into_mut().known
    }

    pub fn all_mut(&mut self) -> impl Iterator<Item = &mut Known> {
        self.entries.iter_mut().map(|entry| &mut entry.known)
    }

    fn hash(&self, key: &[u8], short: Option<u128>) -> u64 {
        match short {
            Some(short) => self.hasher.hash_one(short),
            None => self.hasher.hash_one(key),
        }
    }
}

impl Entry {
    #[inline]
    fn has(&self, key: &[u8], short: Option<u128>, long: &[u8]) -> bool {
        let own = u128::from_le_bytes(self.key);
        if let Some(short) = short {
            return own == short;
        }
        let (start, length) = (
            (own >> 64) as u32 as usize,
            (own >> 96) as usize & 0xff_ffff,
        );
        self.key[15] == LONG && long.get(start..start + length) == Some(key)
    }
}

/// Converts an encoded key to a cell, if the key is a single short text.
#[inline]
pub(super) fn short_text(key: &[u8]) -> Option<Cell> {
    Cell::of_short_text(text_of(key)?)
}

#[inline]
fn text_of(key: &[u8]) -> Option<&[u8]> {
    let text = Value::encoded_text(key).filter(|text| text.len() == key.len());
    text?.get(5..)
}

#[inline]
fn short(key: &[u8]) -> Option<u128> {
    let (bytes, kind) = match text_of(key) {
        Some(text) => (text, 0),
        None => (key, SHORT_BYTES),
    };
    let mut short = [0; 16];
    short[..15].get_mut(..bytes.len())?.copy_from_slice(bytes);
    short[15] = kind | bytes.len() as u8;
    Some(u128::from_le_bytes(short))
}
