//! Varints as in Kafka, Protobuf and Avro: seven bits per byte, least significant first. Signed
//! numbers are zigzag-encoded.

use bytes::BufMut;

/// The length of the longest varint.
pub const BYTES_MAX: usize = 10;
/// The length of the longest 32-bit varint.
const BYTES_MAX_32: usize = 5;

/// A mask of the continuation bits of eight varint bytes.
const MORE: u64 = 0x8080_8080_8080_8080;
/// A mask of the low seven bits of every second byte.
const LOW_SEVENS: u64 = 0x007f_007f_007f_007f;

/// Consumes a varint from the start of `bytes`. `None` if it is truncated or exceeds 64 bits.
#[inline(always)]
pub fn take(bytes: &mut &[u8]) -> Option<u64> {
    let (value, length) = match **bytes {
        [value @ ..0x80, ..] => (value.into(), 1),
        [low, high @ ..0x80, ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, 2),
        _ => decode(bytes),
    };
    *bytes = bytes.get(length..)?;
    Some(value)
}

/// Like [`take`], for at most 32 bits in at most five bytes.
#[inline(always)]
pub fn take32(bytes: &mut &[u8]) -> Option<u32> {
    let before = bytes.len();
    let value = take(bytes).filter(|_| before - bytes.len() <= BYTES_MAX_32)?;
    value.try_into().ok()
}

#[inline(always)]
pub fn take_signed(bytes: &mut &[u8]) -> Option<i64> {
    take(bytes).map(unzigzag)
}

/// Like [`take`], for a source that gives one byte at a time.
pub fn read<E>(mut next: impl FnMut() -> Result<u8, E>) -> Result<Option<u64>, E> {
    let mut bytes = [0; BYTES_MAX];
    for byte in &mut bytes {
        *byte = next()?;
        if *byte < 0x80 {
            break;
        }
    }
    Ok(take(&mut &bytes[..]))
}

/// Returns the first varint's value and length. The length is `usize::MAX` if it is invalid. Such a
/// pair is returned in registers, and lets the caller keep its slice in registers too.
fn decode(bytes: &[u8]) -> (u64, usize) {
    if let Some(word) = bytes.first_chunk().copied().map(u64::from_le_bytes)
        && let ends @ 1.. = !word & MORE
    {
        // Mask off the bytes after the varint, then reverse the steps of `push_long`.
        let bytes = word & (ends ^ (ends - 1)) & !MORE;
        let quarters = bytes & LOW_SEVENS | (bytes >> 1) & LOW_SEVENS << 7;
        let halves = quarters & 0x3fff_0000_3fff | (quarters >> 2) & 0x3fff_0000_3fff << 14;
        let value = halves & 0x0fff_ffff | (halves >> 4) & 0x0fff_ffff << 28;
        return (value, ends.trailing_zeros() as usize / 8 + 1);
    }
    let mut value = 0;
    for (at, &byte) in bytes.iter().enumerate().take(BYTES_MAX) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        // Reject overflow: the tenth byte may hold only one bit of a 64-bit value.
        if byte < 0x80 && (at + 1 < BYTES_MAX || byte <= 1) {
            return (value, at + 1);
        }
    }
    (0, usize::MAX)
}

#[inline]
pub fn put(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

#[inline]
pub fn put_signed(out: &mut impl BufMut, value: i64) {
    put(out, zigzag(value));
}

/// A faster [`put`]. It may make the vector reserve seven bytes more than it needs.
#[inline(always)]
pub fn push(out: &mut Vec<u8>, value: u64) {
    if value < 0x80 {
        out.push(value as u8);
    } else if value < 1 << 21 {
        // Write two or three bytes without a branch, which the processor could mispredict.
        let (value, has_third) = (value as u32, value >= 1 << 14);
        let bytes = value & 0x7f | (value << 1) & 0x7f00 | (value << 2) & 0x7f_0000;
        let end = out.len() + 2 + usize::from(has_third);
        out.extend_from_slice(&(bytes | 0x80 | u32::from(has_third) << 15).to_le_bytes());
        out.truncate(end);
    } else {
        push_long(out, value);
    }
}

fn push_long(out: &mut Vec<u8>, value: u64) {
    if value >= 1 << 56 {
        return put(out, value);
    }
    // Encode all bytes at once: split the bits into groups of 28, then 14, then 7 per byte.
    let halves = value & 0x0fff_ffff | (value & 0x0fff_ffff << 28) << 4;
    let quarters = halves & 0x3fff_0000_3fff | (halves & 0x3fff_0000_3fff << 14) << 2;
    let bytes = quarters & LOW_SEVENS | (quarters & LOW_SEVENS << 7) << 1;
    let more = MORE & ((1 << (8 * (length(value) - 1))) - 1);
    let end = out.len() + length(value);
    out.extend_from_slice(&(bytes | more).to_le_bytes());
    out.truncate(end);
}

/// The number of bytes in the shortest varint encoding of `value`.
#[inline]
pub fn length(value: u64) -> usize {
    (u64::BITS - (value | 1).leading_zeros()).div_ceil(7) as usize
}

#[inline]
pub fn signed_length(value: i64) -> usize {
    length(zigzag(value))
}

#[inline(always)]
pub fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

#[inline(always)]
pub fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn all_readers_read_what_all_writers_write(
            bits: u64,
            shift in 0..64_u32,
            after in proptest::collection::vec(any::<u8>(), 0..10),
        ) {
            let (value, mut bytes, mut pushed) = (bits >> shift, Vec::new(), Vec::new());
            put(&mut bytes, value);
            push(&mut pushed, value);
            prop_assert_eq!(&bytes, &pushed);
            prop_assert_eq!(bytes.len(), length(value));
            prop_assert_eq!(take(&mut &bytes[..bytes.len() - 1]), None);
            bytes.extend(&after);
            let (mut rest, mut each) = (&bytes[..], bytes.iter().copied());
            prop_assert_eq!((take(&mut rest), rest), (Some(value), &after[..]));
            prop_assert_eq!(take32(&mut &bytes[..]), value.try_into().ok());
            prop_assert_eq!(read(|| each.next().ok_or(())), Ok(Some(value)));
            prop_assert_eq!(each.len(), after.len());
            prop_assert_eq!(zigzag(unzigzag(value)), value);
        }
    }

    #[test]
    fn a_number_that_is_too_long_is_none() {
        let ending = |length: usize, last: u8| [vec![0x80; length - 1], vec![last]].concat();
        assert_eq!(take(&mut &ending(10, 1)[..]), Some(1 << 63));
        assert_eq!(take(&mut &ending(10, 2)[..]), None);
        assert_eq!(take(&mut &ending(11, 0)[..]), None);
        assert_eq!(take32(&mut &ending(5, 0)[..]), Some(0));
        assert_eq!(take32(&mut &ending(6, 0)[..]), None);
    }
}
