//! A table's secondary index: maps a value to the keys that have versions with that value.
//!
//! ```text
//! cell   keys: count, each: key bytes | number of versions unsigned
//! ```

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};

use crate::state::store::{Cell, Timers};

/// The overhead of a key in a B-tree that is two thirds full, including its allocation.
const KEY_BYTES: usize = 56;

/// Keys, each with its number of versions.
#[derive(Debug, Default)]
pub(super) enum Keys {
    #[default]
    None,
    One(Box<[u8]>, usize),
    /// Several keys, and their total length in bytes.
    Many(BTreeMap<Box<[u8]>, usize>, usize),
}

impl Keys {
    /// Iterates over the keys in sorted order, each with its number of versions.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], usize)> {
        let (one, many) = match self {
            Keys::None => (None, None),
            Keys::One(key, count) => (Some((key, count)), None),
            Keys::Many(all, _) => (None, Some(all)),
        };
        let all = one.into_iter().chain(many.into_iter().flatten());
        all.map(|(key, count)| (&**key, *count))
    }

    pub fn add_one(&mut self, key: &[u8]) {
        self.add(key, 1);
    }

    /// Adds `versions` to the version count of a key.
    fn add(&mut self, key: &[u8], versions: usize) {
        match self {
            Keys::None => *self = Keys::One(key.into(), versions),
            Keys::One(only, count) if **only == *key => *count += versions,
            Keys::One(only, count) => {
                let length = only.len() + key.len();
                let both = [(std::mem::take(only), *count), (key.into(), versions)];
                *self = Keys::Many(both.into(), length);
            }
            Keys::Many(all, length) => {
                let count = all.entry(key.into()).or_insert_with(|| {
                    *length += key.len();
                    0
                });
                *count += versions;
            }
        }
    }

    /// Decrements the version count of a key, and removes the key at zero.
    pub fn remove(&mut self, key: &[u8]) {
        match self {
            Keys::One(_, count @ 2..) => *count -= 1,
            Keys::None | Keys::One(..) => *self = Keys::None,
            Keys::Many(all, length) => {
                match all.get_mut(key) {
                    Some(count @ 2..) => *count -= 1,
                    _ => *length -= all.remove(key).map_or(0, |_| key.len()),
                }
                if let (1, Some((only, count))) = (all.len(), all.first_key_value()) {
                    *self = Keys::One(only.clone(), *count);
                }
            }
        }
    }

    fn count(&self) -> usize {
        match self {
            Keys::None => 0,
            Keys::One(..) => 1,
            Keys::Many(all, _) => all.len(),
        }
    }
}

impl Cell for Keys {
    type Context = ();

    fn timers(&self) -> Option<Timers> {
        (self.count() > 0).then(Timers::default)
    }

    fn bytes(&self) -> usize {
        match self {
            Keys::None => 0,
            Keys::One(key, _) => key.len(),
            Keys::Many(all, length) => all.len() * KEY_BYTES + length,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.count() as u64);
        for (key, versions) in self.iter() {
            put_bytes(out, key);
            put_unsigned(out, versions as u64);
        }
    }

    fn decode(_: &(), reader: &mut Reader<'_>) -> Result<Keys, CodecError> {
        let mut keys = Keys::None;
        for _ in 0..reader.count()? {
            keys.add(reader.bytes()?, reader.unsigned32()? as usize);
        }
        Ok(keys)
    }
}
