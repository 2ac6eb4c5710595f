//! The encoding of the internal log and of snapshots: varints, length-prefixed bytes, and a reader
//! that validates all input.
//!
//! ```text
//! unsigned   LEB128, at most 10 bytes          signed     zigzag, then LEB128
//! wide       zigzag LEB128 of an i128          bytes      unsigned length, then the bytes
//! optional   0, or 1 and the item              u8         one byte
//! ```
//!
//! The writers append to a `Vec<u8>`. The [`Reader`] checks every length against the remaining
//! bytes, so that a corrupt record can neither cause a panic nor allocate more than its own size.

use bytes::Bytes;
use streamgauge_protocol::varint;
use thiserror::Error;

use crate::levels::LevelError;

pub use streamgauge_protocol::varint::push as put_unsigned;

/// Why bytes of the internal log or of a snapshot could not be read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CodecError {
    #[error("{what}: the bytes end too early")]
    Truncated { what: &'static str },
    #[error("{what}: {value} is not a known code")]
    UnknownCode { what: &'static str, value: u64 },
    #[error("{what}: a number does not fit its type")]
    Overflow { what: &'static str },
    #[error("{what}: not UTF-8")]
    NotUtf8 { what: &'static str },
    #[error("{what}: {count} bytes are left over")]
    LeftOver { what: &'static str, count: usize },
    #[error("{what}: {detail}")]
    Invalid { what: &'static str, detail: String },
    #[error(transparent)]
    Level(#[from] LevelError),
}

#[inline(always)]
pub fn put_signed(out: &mut Vec<u8>, value: i64) {
    put_unsigned(out, varint::zigzag(value));
}

pub fn put_wide(out: &mut Vec<u8>, value: i128) {
    let mut value = ((value << 1) ^ (value >> 127)) as u128;
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_unsigned(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Like [`put_bytes`], for the bytes that `write` appends.
#[inline]
pub fn put_written(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    // Reserve one byte for the length, which nearly always suffices.
    let start = out.len();
    out.push(0);
    write(out);
    match u8::try_from(out.len() - start - 1) {
        Ok(length @ 0..0x80) => out[start] = length,
        _ => {
            let bytes = out.split_off(start + 1);
            out.truncate(start);
            put_bytes(out, &bytes);
        }
    }
}

#[inline]
pub fn put_optional_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None => out.push(0),
        Some(bytes) => {
            out.push(1);
            put_bytes(out, bytes);
        }
    }
}

#[inline]
pub fn put_bool(out: &mut Vec<u8>, value: bool) {
    out.push(u8::from(value));
}

/// A common prefix of up to 16 bytes, stored as a `u128` so that one comparison matches it.
#[derive(Debug, Clone, Copy)]
pub struct Prefix {
    bits: u128,
    mask: u128,
    length: usize,
}

impl Prefix {
    #[inline]
    pub fn new(bytes: &[u8]) -> Option<Prefix> {
        let (mut bits, length) = ([0; 16], bytes.len());
        bits.get_mut(..length)?.copy_from_slice(bytes);
        let mask = !u128::MAX.unbounded_shl(8 * length as u32);
        Some(Prefix {
            bits: u128::from_le_bytes(bits),
            mask,
            length,
        })
    }
}

/// Reads what the `put_…` functions wrote, front to back.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader. `what` describes the bytes in error messages.
    #[inline(always)]
    pub fn new(what: &'static str, bytes: &'a [u8]) -> Reader<'a> {
        Reader { what, rest: bytes }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Skips the prefix and returns true if the bytes begin with it.
    #[inline(always)]
    pub fn skip(&mut self, prefix: &Prefix) -> bool {
        let is_there = match self.rest.first_chunk() {
            Some(first) => u128::from_le_bytes(*first) & prefix.mask == prefix.bits,
            None => self
                .rest
                .starts_with(&prefix.bits.to_le_bytes()[..prefix.length]),
        };
        if is_there {
            self.rest = &self.rest[prefix.length..];
        }
        is_there
    }

    /// Returns an error unless everything has been read.
    #[inline(always)]
    pub fn finish(self) -> Result<(), CodecError> {
        match self.rest.len() {
            0 => Ok(()),
            count => Err(CodecError::LeftOver {
                what: self.what,
                count,
            }),
        }
    }

    #[inline(always)]
    pub fn byte(&mut self) -> Result<u8, CodecError> {
        let [first, rest @ ..] = self.rest else {
            return Err(CodecError::Truncated { what: self.what });
        };
        self.rest = rest;
        Ok(*first)
    }

    #[inline(always)]
    pub fn bool(&mut self) -> Result<bool, CodecError> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(self.unknown(u64::from(other))),
        }
    }

    #[inline(always)]
    pub fn unsigned(&mut self) -> Result<u64, CodecError> {
        match varint::take(&mut self.rest) {
            Some(value) => Ok(value),
            None if self.rest.len() < varint::BYTES_MAX => {
                Err(CodecError::Truncated { what: self.what })
            }
            None => Err(CodecError::Overflow { what: self.what }),
        }
    }

    #[inline(always)]
    pub fn signed(&mut self) -> Result<i64, CodecError> {
        self.unsigned().map(varint::unzigzag)
    }

    pub fn wide(&mut self) -> Result<i128, CodecError> {
        if let Ok(value) = self.signed() {
            return Ok(value.into());
        }
        let mut value = 0u128;
        for shift in (0..128).step_by(7) {
            let byte = self.byte()?;
            let bits = u128::from(byte & 0x7f);
            if shift == 126 && bits > 3 {
                return Err(CodecError::Overflow { what: self.what });
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(((value >> 1) as i128) ^ -((value & 1) as i128));
            }
        }
        Err(CodecError::Overflow { what: self.what })
    }

    /// Reads eight bytes, little-endian.
    #[inline]
    pub fn unsigned64_le(&mut self) -> Result<u64, CodecError> {
        let (bytes, rest) = self
            .rest
            .split_first_chunk::<8>()
            .ok_or(CodecError::Truncated { what: self.what })?;
        self.rest = rest;
        Ok(u64::from_le_bytes(*bytes))
    }

    #[inline(always)]
    pub fn unsigned32(&mut self) -> Result<u32, CodecError> {
        u32::try_from(self.unsigned()?).map_err(|_| CodecError::Overflow { what: self.what })
    }

    #[inline(always)]
    pub fn signed32(&mut self) -> Result<i32, CodecError> {
        i32::try_from(self.signed()?).map_err(|_| CodecError::Overflow { what: self.what })
    }

    /// Reads a count of items that take at least one byte each; a count greater than the number of
    /// bytes left is an error.
    #[inline(always)]
    pub fn count(&mut self) -> Result<usize, CodecError> {
        let count = self.unsigned()?;
        match usize::try_from(count) {
            Ok(count) if count <= self.rest.len() => Ok(count),
            _ => Err(CodecError::Truncated { what: self.what }),
        }
    }

    #[inline(always)]
    pub fn exact(&mut self, length: usize) -> Result<&'a [u8], CodecError> {
        if length > self.rest.len() {
            return Err(CodecError::Truncated { what: self.what });
        }
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(taken)
    }

    #[inline(always)]
    pub fn bytes(&mut self) -> Result<&'a [u8], CodecError> {
        let length = self.count()?;
        self.exact(length)
    }

    #[inline]
    pub fn owned_bytes(&mut self) -> Result<Bytes, CodecError> {
        self.bytes().map(Bytes::copy_from_slice)
    }

    pub fn optional_bytes(&mut self) -> Result<Option<&'a [u8]>, CodecError> {
        if self.bool()? {
            self.bytes().map(Some)
        } else {
            Ok(None)
        }
    }

    pub fn text(&mut self) -> Result<&'a str, CodecError> {
        std::str::from_utf8(self.bytes()?).map_err(|_| CodecError::NotUtf8 { what: self.what })
    }

    pub fn unknown(&self, value: u64) -> CodecError {
        CodecError::UnknownCode {
            what: self.what,
            value,
        }
    }

    pub fn invalid(&self, detail: impl Into<String>) -> CodecError {
        CodecError::Invalid {
            what: self.what,
            detail: detail.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(64))]

        #[test]
        fn a_prefix_is_skipped_only_if_all_its_bytes_are_there(
            bytes in prop::collection::vec(0..2u8, 16..20), length in 0..=16usize,
        ) {
            let prefix = Prefix::new(&bytes[..length]).unwrap();
            for at in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[at] ^= 0x80;
                for other in [&changed[..], &bytes[..at]] {
                    let mut reader = Reader::new("test", other);
                    let rest = reader.skip(&prefix).then_some(reader.rest);
                    prop_assert_eq!(rest, other.strip_prefix(&bytes[..length]));
                }
            }
        }

        #[test]
        fn everything_written_is_read_back(a: u64, b: i64, c: i128, d: Vec<u8>, e: Option<Vec<u8>>, f: bool) {
            let mut out = Vec::new();
            put_unsigned(&mut out, a);
            put_signed(&mut out, b);
            put_wide(&mut out, c);
            put_bytes(&mut out, &d);
            put_optional_bytes(&mut out, e.as_deref());
            put_bool(&mut out, f);
            let mut reader = Reader::new("test", &out);
            prop_assert_eq!(reader.unsigned().unwrap(), a);
            prop_assert_eq!(reader.signed().unwrap(), b);
            prop_assert_eq!(reader.wide().unwrap(), c);
            prop_assert_eq!(reader.bytes().unwrap(), &d[..]);
            prop_assert_eq!(reader.optional_bytes().unwrap(), e.as_deref());
            prop_assert_eq!(reader.bool().unwrap(), f);
            reader.finish().unwrap();
        }
    }

    #[test]
    fn extreme_numbers_survive() {
        let powers = (0..63).flat_map(|power| [-1 << power, (1 << power) - 1, 1 << power]);
        for value in powers.chain([i64::MIN, i64::MAX]) {
            let mut out = Vec::new();
            put_signed(&mut out, value);
            put_wide(&mut out, i128::from(value));
            put_wide(&mut out, if value < 0 { i128::MIN } else { i128::MAX });
            let mut reader = Reader::new("test", &out);
            assert_eq!(reader.signed(), Ok(value));
            assert_eq!(reader.wide(), Ok(i128::from(value)));
            assert_eq!(
                reader.wide(),
                Ok(if value < 0 { i128::MIN } else { i128::MAX })
            );
            // Also where no other bytes follow.
            let mut out = Vec::new();
            put_signed(&mut out, value);
            assert_eq!(Reader::new("test", &out).signed(), Ok(value));
            assert_eq!(Reader::new("test", &out).wide(), Ok(value.into()));
        }
    }

    #[test]
    fn a_length_beyond_the_bytes_is_an_error_and_not_an_allocation() {
        let mut out = Vec::new();
        put_unsigned(&mut out, u64::MAX);
        assert!(matches!(
            Reader::new("test", &out).bytes(),
            Err(CodecError::Truncated { .. })
        ));
        assert!(matches!(
            Reader::new("test", &[0xff; 11]).unsigned(),
            Err(CodecError::Overflow { .. })
        ));
        assert!(matches!(
            Reader::new("test", &[0x80]).unsigned(),
            Err(CodecError::Truncated { .. })
        ));
    }
}
