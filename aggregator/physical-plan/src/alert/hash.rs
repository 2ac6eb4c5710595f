//! 64-bit FNV-1a hashing of names and values, each terminated by the byte 255.

use std::collections::BTreeMap;

pub const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;
const HASH_PRIME: u64 = 0x0000_0100_0000_01b3;

/// A stable hash of `text`, as 16 hex digits.
pub fn digest(text: &str) -> String {
    format!("{:016x}", hash_text(HASH_START, text))
}

#[inline]
pub fn hash_text(hash: u64, text: &str) -> u64 {
    let bytes = text.bytes().chain([255]);
    bytes.fold(hash, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(HASH_PRIME)
    })
}

pub fn hash_labels(hash: u64, labels: &BTreeMap<&str, &str>) -> u64 {
    labels.iter().fold(hash, |hash, (name, value)| {
        hash_text(hash_text(hash, name), value)
    })
}
