//! The entries of a block, and the hash by which cells are sorted.

use std::hash::Hasher;
use std::ops::Range;

use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned, put_written};

const IS_LIVE: u8 = 1;
const REPLACES: u8 = 2;
/// The offset of the flags in an entry, after the rank.
const FLAGS_AT: usize = 8;

/// The rank and the serial of an entry.
pub type Order = (u64, u64);

/// The secret key of the hash, so that a producer cannot choose keys that fall into one block.
#[derive(Debug, Clone, Copy)]
pub struct HashKey(pub [u64; 2]);

impl HashKey {
    // Use the deprecated `SipHasher`, since `DefaultHasher` has no specified algorithm.
    #[allow(deprecated)]
    #[inline]
    pub fn rank(self, key: &[u8]) -> u64 {
        let mut hasher = std::hash::SipHasher::new_with_keys(self.0[0], self.0[1]);
        hasher.write(key);
        hasher.finish()
    }
}

/// A 16-byte digest that replaces the key of a result, which has over 100 bytes of JSON.
pub(crate) fn key_digest(key: &[u8]) -> [u8; 16] {
    let [high, low] = [0, 1].map(|half| u128::from(HashKey([half, 0]).rank(key)));
    (high << 64 | low).to_le_bytes()
}

/// A cell or a timer, without its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    pub order: Order,
    pub key: &'a [u8],
    /// False for a tombstone.
    pub is_live: bool,
    /// False if no older run has a live version of this entry, so deleting it needs no tombstone.
    pub replaces: bool,
}

impl Entry<'_> {
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>, value: impl FnOnce(&mut Vec<u8>)) {
        self.encode_head(out);
        put_written(out, value);
    }

    /// Encodes the entry up to its value, without the value's length.
    #[inline]
    pub(super) fn encode_head(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.order.0.to_le_bytes());
        out.push((u8::from(self.is_live) * IS_LIVE) | (u8::from(self.replaces) * REPLACES));
        put_unsigned(out, self.order.1);
        put_bytes(out, self.key);
    }
}

/// Where the parts of an entry are in its block.
#[derive(Debug, Clone, Default)]
pub(super) struct Parsed {
    pub order: Order,
    flags: u8,
    pub key: Range<usize>,
    /// The range of the value. The next entry begins where it ends.
    pub value: Range<usize>,
}

impl Parsed {
    #[inline(always)]
    pub fn at(block: &[u8], start: usize) -> Result<Parsed, CodecError> {
        let mut reader = Reader::new("entry", block.get(start..).unwrap_or_default());
        let (rank, flags, serial) = (reader.unsigned64_le()?, reader.byte()?, reader.unsigned()?);
        let mut span = || {
            let length = reader.bytes()?.len();
            let end = block.len() - reader.remaining();
            Ok::<_, CodecError>(end - length..end)
        };
        Ok(Parsed {
            order: (rank, serial),
            flags,
            key: span()?,
            value: span()?,
        })
    }

    #[inline]
    pub fn entry<'b>(&self, block: &'b [u8]) -> Entry<'b> {
        Entry {
            order: self.order,
            key: &block[self.key.clone()],
            is_live: self.flags & IS_LIVE != 0,
            replaces: self.flags & REPLACES != 0,
        }
    }
}

/// The key of an entry that [`Entry::encode`] has just written.
pub(super) fn key_of(encoded: &[u8]) -> &[u8] {
    let mut reader = Reader::new("entry", &encoded[FLAGS_AT + 1..]);
    let key = reader.unsigned().and_then(|_| reader.bytes());
    key.unwrap_or_default()
}
