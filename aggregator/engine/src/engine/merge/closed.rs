//! The closed panes of a job with a floor, in a store that can lie on disk.
//!
//! Nearly all of them are written once and never read. So the groups of a pane share *blocks*, to
//! which they are appended, and a block is one cell with one timer. A full block is split by the
//! next bits of its groups' hashes.
//!
//! An entry has the aggregates of the pane that ends at the block's time, the result count of the
//! window that ends then, or both. Later entries of a group replace what they have.
//!
//! ```text
//! key     depth u8 | end i64 BE | the low bits of the hash u32 BE
//! block   expiry signed | is split u8 | entries bytes
//! entry   group bytes | value bytes
//! value   results * 8 + flags (1 has aggregates, 2 has results, 4 is shown) unsigned | aggregates
//! ```
//!
//! With `key: group`, the key `255 | group` has an empty block that expires with the group's latest
//! result.

use super::group::Archive;
use super::operator::Reported;
use super::store::{AnyStore, Cell, Store, Timers};
use crate::compiled::tree::hash_bytes;
use crate::types::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned, put_written,
};
use crate::windowing::accumulator::aggregates::Aggregates;
use crate::windowing::accumulator::row::RowLayout;
use crate::windowing::window::WindowAssigner;

const BLOCK_BYTES_MAX: usize = if cfg!(test) { 40 } else { 4096 };
const BITS_PER_DEPTH: u8 = 3;
const DEPTH_MAX: u8 = 8;
const LATEST: u8 = 255;

#[derive(Debug)]
pub(super) struct ClosedPanes {
    pub blocks: Store<Block>,
    /// See [`crate::compiled::job::Job::keeps_latest_only`].
    keeps_latest_only: bool,
    windows: WindowAssigner,
    layout: RowLayout,
    /// Counters need the panes so far before the windows that can be revised.
    look_back_ms: i64,
    /// The depth of the last block that was written. The next one mostly has the same.
    depth: u8,
    /// Memory for an entry.
    entry: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Block {
    expiry: Option<i64>,
    is_split: bool,
    entries: Vec<u8>,
}

/// The state of a group at the end of one pane.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub aggregates: Option<Aggregates>,
    pub reported: Option<Reported>,
}

impl ClosedPanes {
    pub fn new(
        windows: WindowAssigner,
        layout: RowLayout,
        look_back_ms: i64,
        keeps_latest_only: bool,
    ) -> ClosedPanes {
        ClosedPanes {
            blocks: Store::default(),
            keeps_latest_only,
            windows,
            layout,
            look_back_ms,
            depth: 0,
            entry: Vec::new(),
        }
    }

    pub fn get(&self, end: i64, group: &[u8]) -> Entry {
        let hash = hash_bytes(group);
        let read = |block: &Block| (!block.is_split).then(|| block.read(group, &self.layout));
        if let Some(Some(entry)) = self.blocks.peek(&key(self.depth, end, hash), read) {
            return entry;
        }
        let mut blocks =
            (0..=DEPTH_MAX).map_while(|depth| self.blocks.peek(&key(depth, end, hash), read));
        blocks.find_map(|entry| entry).unwrap_or_default()
    }

    /// Changes an entry, and drops the earlier versions of it.
    pub fn update<T>(&mut self, end: i64, group: &[u8], change: impl FnOnce(&mut Entry) -> T) -> T {
        let hash = hash_bytes(group);
        self.depth = self.leaf_depth(end, hash);
        let take = |block: &mut Block| block.take(group, &self.layout);
        let mut entry = self.blocks.update(&key(self.depth, end, hash), take);
        let outcome = change(&mut entry);
        self.append(end, group, entry.aggregates.as_ref(), entry.reported);
        outcome
    }

    /// True if the group has shown a window that ends later. This needs `keeps_latest_only`.
    pub fn has_later_result(&self, end: i64, group: &[u8]) -> bool {
        let latest = self.blocks.get(&[&[LATEST], group].concat());
        latest.is_some_and(|block| block.expiry >= Some(end))
    }

    /// No pane ends before this time.
    pub fn first_end(&self) -> i64 {
        let kept_ms = self.windows.reach_ms().saturating_add(self.look_back_ms);
        (self.blocks.expiry()).map_or(i64::MAX, |expiry| expiry.saturating_sub(kept_ms))
    }

    pub fn expire(&mut self, floor: i64) {
        while !self
            .blocks
            .expire_some(floor, |_, block| *block = Block::default())
        {}
    }

    #[inline]
    fn append_encoded(&mut self, end: i64, hash: u64, entry: &[u8]) {
        let has_room = |block: Option<&Block>| {
            block
                .is_some_and(|it| !it.is_split && it.entries.len() + entry.len() <= BLOCK_BYTES_MAX)
        };
        let extend = |block: &mut Block| block.entries.extend_from_slice(entry);
        if self
            .blocks
            .update_if(&key(self.depth, end, hash), has_room, extend)
        {
            return;
        }
        let depth = self.leaf_depth(end, hash);
        let last = self
            .windows
            .pane_at(end - 1)
            .map_or(end, |it| it.last.end());
        let expiry = Some((last - 1).saturating_add(self.look_back_ms));
        let overflow = self.blocks.update(&key(depth, end, hash), |block| {
            extend(block);
            block.expiry = expiry;
            block.is_split = block.entries.len() > BLOCK_BYTES_MAX
                && depth < DEPTH_MAX
                && entries(&block.entries).any(|(group, ..)| hash_bytes(group) != hash);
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
            self.blocks
                .update(&key(depth + 1, end, hash), |block| *block = part);
        }
    }

    /// The depth of the block that has, or would get, the entries with this hash.
    fn leaf_depth(&self, end: i64, hash: u64) -> u8 {
        if self
            .blocks
            .get(&key(self.depth, end, hash))
            .is_some_and(|it| !it.is_split)
        {
            return self.depth;
        }
        let is_leaf = |depth: &u8| {
            self.blocks
                .get(&key(*depth, end, hash))
                .is_none_or(|it| !it.is_split)
        };
        (0..DEPTH_MAX).find(is_leaf).unwrap_or(DEPTH_MAX)
    }
}

impl Archive for ClosedPanes {
    const KEEPS: bool = true;

    #[inline]
    fn append(
        &mut self,
        end: i64,
        group: &[u8],
        aggregates: Option<&Aggregates>,
        reported: Option<Reported>,
    ) {
        let of_results = reported.map_or(0, |it| {
            u64::from(it.results) << 3 | u64::from(it.is_shown) << 2 | 2
        });
        let mut entry = std::mem::take(&mut self.entry);
        put_bytes(&mut entry, group);
        put_written(&mut entry, |value| {
            put_unsigned(value, of_results | u64::from(aggregates.is_some()));
            aggregates
                .iter()
                .for_each(|it| it.encode(&self.layout, value));
        });
        self.append_encoded(end, hash_bytes(group), &entry);
        entry.clear();
        entry.shrink_to(BLOCK_BYTES_MAX);
        self.entry = entry;
        if self.keeps_latest_only && reported.is_some_and(|it| it.is_shown) {
            let raise = |block: &mut Block| block.expiry = block.expiry.max(Some(end - 1));
            self.blocks.update(&[&[LATEST], group].concat(), raise);
        }
    }
}

#[inline]
fn key(depth: u8, end: i64, hash: u64) -> [u8; 13] {
    let mut key = [depth; 13];
    let bits = hash as u32 & ((1 << (depth * BITS_PER_DEPTH)) - 1);
    key[1..9].copy_from_slice(&end.to_be_bytes());
    key[9..].copy_from_slice(&bits.to_be_bytes());
    key
}

/// The group, the value and all bytes of each entry.
#[inline]
fn entries(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8], &[u8])> {
    std::iter::from_fn(
        #[inline(always)]
        move || {
            let mut reader = Reader::new("closed pane", bytes);
            let (group, value) = (reader.bytes().ok()?, reader.bytes().ok()?);
            let whole = bytes.split_off(..bytes.len() - reader.remaining())?;
            Some((group, value, whole))
        },
    )
}

/// Groups mostly differ at their ends, which saves the call of `memcmp`.
#[inline]
fn is_same(group: &[u8], other: &[u8]) -> bool {
    group.last_chunk::<4>() == other.last_chunk() && group == other
}

impl Block {
    fn read(&self, group: &[u8], layout: &RowLayout) -> Entry {
        let mut entry = Entry::default();
        for (_, value, _) in entries(&self.entries).filter(|it| is_same(it.0, group)) {
            entry.apply(value, layout);
        }
        entry
    }

    fn take(&mut self, group: &[u8], layout: &RowLayout) -> Entry {
        let (mut entry, mut at) = (Entry::default(), 0);
        loop {
            let found = entries(&self.entries[at..]).find(|(name, _, whole)| {
                at += whole.len();
                is_same(name, group)
            });
            let Some((_, value, whole)) = found else {
                return entry;
            };
            entry.apply(value, layout);
            let range = at - whole.len()..at;
            at = range.start;
            self.entries.drain(range);
        }
    }
}

impl Entry {
    fn apply(&mut self, value: &[u8], layout: &RowLayout) {
        const WHY: &str = "the job has written the entry, and its checksum was right";
        let mut reader = Reader::new("closed pane", value);
        let flags = reader.unsigned().expect(WHY);
        if flags & 2 != 0 {
            self.reported = Some(Reported {
                results: (flags >> 3) as u32,
                is_shown: flags & 4 != 0,
            });
        }
        if flags & 1 != 0 {
            let rest = &value[value.len() - reader.remaining()..];
            self.aggregates = Some(Aggregates::decode(layout, rest).expect(WHY));
        }
    }
}

impl Cell for Block {
    type Context = ();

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

    fn decode((): &(), reader: &mut Reader<'_>) -> Result<Block, CodecError> {
        Ok(Block {
            expiry: Some(reader.signed()?),
            is_split: reader.bool()?,
            entries: reader.bytes()?.to_vec(),
        })
    }
}
