//! Stores the state that only late records need, such as closed windows, in blocks by time.
//!
//! Nearly all entries are written once and never read. Entries that end at the same time are
//! therefore appended to one *block*, which is a single cell with a single timer. A full block is
//! split by the next bits of its keys' hashes. Values are opaque bytes.
//!
//! ```text
//! key     depth u8 | end i64 BE | the low bits of the hash u32 BE
//! block   expiry signed | is split u8 | entries bytes
//! entry   group bytes | value bytes
//! ```
//!
//! With `key: group`, the key `255 | group` has an empty block that expires with the group's latest
//! result.

use streamgauge_common::codec::{CodecError, Reader, put_bool, put_bytes, put_signed, put_written};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::tree::hash_bytes;

use super::store::{Cell, Functions, Store, Timers};

const BLOCK_BYTES_MAX: Knob<usize> = Knob {
    production: 4096,
    test: 40,
};
const BITS_PER_DEPTH: u8 = 3;
const DEPTH_MAX: u8 = 8;
const LATEST: u8 = 255;

/// The first byte of a snapshot item: `OPEN` for open windows, `CLOSED` for blocks.
pub(crate) const OPEN: u8 = 0;
pub(crate) const CLOSED: u8 = 1;

#[derive(Debug, Default)]
pub(crate) struct Blocks {
    pub store: Store<Block>,
    /// The depth of the last block written. It is tried first, since the next is usually the same.
    depth: u8,
    /// A reusable buffer for encoding an entry.
    entry: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct Block {
    expiry: Option<i64>,
    is_split: bool,
    entries: Vec<u8>,
}

impl Blocks {
    /// Visits a group's values in the order in which they were appended.
    pub fn read(&self, end: i64, group: &[u8], mut visit: impl FnMut(&[u8])) {
        let hash = hash_bytes(group);
        let mut is_split_at = |depth| {
            self.store.peek(&key(depth, end, hash), |block| {
                let own = entries(&block.entries).filter(|it| is_same(it.0, group));
                own.for_each(|(_, value, _)| visit(value));
                block.is_split
            })
        };
        if is_split_at(self.depth) != Some(false) {
            (0..=DEPTH_MAX).find(|depth| is_split_at(*depth) != Some(true));
        }
    }

    /// Removes those of a group's values for which `takes` returns true.
    pub fn take(&mut self, end: i64, group: &[u8], mut takes: impl FnMut(&[u8]) -> bool) {
        let hash = hash_bytes(group);
        self.depth = self.leaf_depth(end, hash);
        self.store.update(&key(self.depth, end, hash), |block| {
            let (mut at, mut kept) = (0, 0);
            loop {
                let next = entries(&block.entries[at..]).next();
                let Some((name, value, whole)) = next else {
                    return block.entries.truncate(kept);
                };
                let (is_taken, end) = (is_same(name, group) && takes(value), at + whole.len());
                if !is_taken && kept < at {
                    block.entries.copy_within(at..end, kept);
                }
                (kept, at) = (if is_taken { kept } else { kept + end - at }, end);
            }
        });
    }

    /// Removes and returns a group's only value. If there is none, the block is not marked changed.
    pub fn remove(&mut self, end: i64, group: &[u8]) -> Option<Vec<u8>> {
        let mut found = None;
        self.read(end, group, |value| found = Some(value.to_vec()));
        found.inspect(|_| self.take(end, group, |_| true))
    }

    /// The size of a group's block as a multiple of `BLOCK_BYTES_MAX`, rounded down, plus one.
    pub fn oversize(&self, end: i64, group: &[u8]) -> u64 {
        let hash = hash_bytes(group);
        let block = self.store.get(&key(self.leaf_depth(end, hash), end, hash));
        block.map_or(0, |it| it.entries.len() / BLOCK_BYTES_MAX.get()) as u64 + 1
    }

    /// Appends a value for a group. `expiry` returns the floor at which values of this `end`
    /// expire.
    #[inline]
    pub fn append(
        &mut self,
        (end, expiry): (i64, impl FnOnce() -> i64),
        group: &[u8],
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut entry = std::mem::take(&mut self.entry);
        put_bytes(&mut entry, group);
        put_written(&mut entry, write);
        self.append_encoded((end, expiry), hash_bytes(group), &entry);
        entry.clear();
        entry.shrink_to(BLOCK_BYTES_MAX.get());
        self.entry = entry;
    }

    /// The latest timestamp that was passed to [`Blocks::note_result`] for the group.
    pub fn latest_result(&self, group: &[u8]) -> Option<i64> {
        self.store.get(&[&[LATEST], group].concat())?.expiry
    }

    pub fn note_result(&mut self, group: &[u8], timestamp: i64) {
        let raise = |block: &mut Block| block.expiry = block.expiry.max(Some(timestamp));
        self.store.update(&[&[LATEST], group].concat(), raise);
    }

    pub fn expire(&mut self, floor: i64) {
        while !self.expire_some(floor) {}
    }

    /// See [`Store::expire_some`].
    pub fn expire_some(&mut self, floor: i64) -> bool {
        (self.store).expire_some(floor, |_, block| *block = Block::default())
    }

    #[inline]
    fn append_encoded(
        &mut self,
        (end, expiry): (i64, impl FnOnce() -> i64),
        hash: u64,
        entry: &[u8],
    ) {
        let has_room = |block: Option<&Block>| {
            block.is_some_and(|it| {
                !it.is_split && it.entries.len() + entry.len() <= BLOCK_BYTES_MAX.get()
            })
        };
        let extend = |block: &mut Block| block.entries.extend_from_slice(entry);
        if self
            .store
            .update_if(&key(self.depth, end, hash), has_room, extend)
        {
            return;
        }
        let depth = self.leaf_depth(end, hash);
        let expiry = Some(expiry());
        let overflow = self.store.update(&key(depth, end, hash), |block| {
            // An already oversized block usually holds one group, so compare only its first entry.
            let compared = match block.entries.len() > BLOCK_BYTES_MAX.get() {
                true => 1,
                false => usize::MAX,
            };
            extend(block);
            block.expiry = expiry;
            block.is_split = block.entries.len() > BLOCK_BYTES_MAX.get()
                && depth < DEPTH_MAX
                && (entries(&block.entries).take(compared))
                    .any(|(group, ..)| hash_bytes(group) != hash);
            block.is_split.then(|| std::mem::take(&mut block.entries))
        });
        self.depth = depth;
        let Some(overflow) = overflow else { return };
        let mut parts: [(u64, Vec<u8>); 1 << BITS_PER_DEPTH] = Default::default();
        for (group, _, whole) in entries(&overflow) {
            let hash = hash_bytes(group);
            let part =
                &mut parts[(hash >> (depth * BITS_PER_DEPTH)) as usize % (1 << BITS_PER_DEPTH)];
            part.0 = hash;
            part.1.extend_from_slice(whole);
        }
        for (hash, entries) in parts.into_iter().filter(|it| !it.1.is_empty()) {
            let part = Block {
                expiry,
                is_split: false,
                entries,
            };
            self.store
                .update(&key(depth + 1, end, hash), |block| *block = part);
        }
    }

    /// The depth of the block that has, or would get, the entries with this hash.
    fn leaf_depth(&self, end: i64, hash: u64) -> u8 {
        if self
            .store
            .get(&key(self.depth, end, hash))
            .is_some_and(|it| !it.is_split)
        {
            return self.depth;
        }
        let is_leaf = |depth: &u8| {
            self.store
                .get(&key(*depth, end, hash))
                .is_none_or(|it| !it.is_split)
        };
        (0..DEPTH_MAX).find(is_leaf).unwrap_or(DEPTH_MAX)
    }
}

/// Rounds an arbitrary time up to a block's `end`, so that about a second of values share blocks.
pub(crate) fn end_of_block(time: i64) -> i64 {
    time | 1023
}

#[inline]
fn key(depth: u8, end: i64, hash: u64) -> [u8; 13] {
    let mut key = [depth; 13];
    let bits = hash as u32 & ((1 << (depth * BITS_PER_DEPTH)) - 1);
    key[1..9].copy_from_slice(&end.to_be_bytes());
    key[9..].copy_from_slice(&bits.to_be_bytes());
    key
}

/// Iterates over a block's entries, yielding the group, the value and the whole encoded entry.
#[inline]
fn entries(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8], &[u8])> {
    std::iter::from_fn(
        #[inline(always)]
        move || {
            let mut reader = Reader::new("closed window", bytes);
            let (group, value) = (reader.bytes().ok()?, reader.bytes().ok()?);
            let whole = bytes.split_off(..bytes.len() - reader.remaining())?;
            Some((group, value, whole))
        },
    )
}

/// Compares two group names. Names usually differ at the end, so checking that first avoids
/// `memcmp`.
#[inline]
fn is_same(group: &[u8], other: &[u8]) -> bool {
    group.last_chunk::<4>() == other.last_chunk() && group == other
}

impl Cell for Block {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        self.expiry.map(|_| Timers {
            deadline: None,
            expiry: self.expiry,
        })
    }

    fn bytes(&self) -> usize {
        self.entries.len()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.expiry.unwrap_or_default());
        put_bool(out, self.is_split);
        put_bytes(out, &self.entries);
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Block, CodecError> {
        Ok(Block {
            expiry: Some(reader.signed()?),
            is_split: reader.bool()?,
            entries: reader.bytes()?.to_vec(),
        })
    }
}
