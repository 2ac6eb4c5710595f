//! Messages in versions that the message crate does not have yet, in the crate's own types where
//! these have all fields.
//!
//! [`Newer`] uses the crate for the versions that it has, and handles later ones here. When the
//! crate catches up, a message leaves this module and nothing else changes.

mod api_versions;
mod delete_groups;
mod log_dirs;
mod markers;
mod offsets;
mod share_delivery;
mod share_offsets;
#[cfg(test)]
mod share_tests;
mod txn_offsets;
mod voters;

pub use api_versions::AddressedApiVersions;
pub use log_dirs::Cordonable;
pub use markers::{TxnMarker, TxnMarkers};
pub use share_delivery::{ShareAcknowledge, ShareAcknowledged, ShareFetch};
pub use share_offsets::{
    DescribedShareOffsets, ShareGroupOffsets, SharePartitionOffset, ShareTopicOffsets,
};
pub use txn_offsets::WithTopicIds;
pub use voters::VoterAddition;

use anyhow::{Result, bail, ensure};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Encodable, StrBytes};
use uuid::Uuid;

/// A message that can also be read or written in versions that the message crate does not have.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Newer<M>(pub M);

/// The most elements for which an array is allocated before they are read.
const PREALLOCATED_MAX: usize = 1_024;

/// Gives the versions, all flexible, to a request and its response, so that clients can use them.
macro_rules! flexible_messages {
    (@message $message:ty, $header:literal, $min:literal, $max:literal) => {
        impl $crate::codec::Message for $message {
            const VERSIONS: $crate::codec::VersionRange = $crate::codec::VersionRange {
                min: $min,
                max: $max,
            };
            const DEPRECATED_VERSIONS: Option<$crate::codec::VersionRange> = None;
        }

        impl $crate::codec::HeaderVersion for $message {
            fn header_version(_: i16) -> i16 {
                $header
            }
        }
    };
    ($request:ty, $response:ty, $min:literal, $max:literal) => {
        flexible_messages!(@message $request, 2, $min, $max);
        flexible_messages!(@message $response, 1, $min, $max);
    };
}
use flexible_messages;

use crate::varint;

fn uuid<B: ByteBuf>(buf: &mut B) -> Result<Uuid> {
    Ok(Uuid::from_u128(buf.try_get_u128()?))
}

pub(crate) fn unsigned_varint<B: ByteBuf>(buf: &mut B) -> Result<u32> {
    let value = varint::read(|| buf.try_get_u8())?.and_then(|it| it.try_into().ok());
    value.ok_or_else(|| anyhow::anyhow!("a varint has more than 32 bits"))
}

pub(crate) fn put_unsigned_varint<B: ByteBufMut>(buf: &mut B, value: u32) {
    varint::put(buf, value.into());
}

/// Writes a compact length, which is one more than the count itself.
fn put_length<B: ByteBufMut>(buf: &mut B, length: usize) -> Result<()> {
    let length = u32::try_from(length)?.saturating_add(1);
    put_unsigned_varint(buf, length);
    Ok(())
}

fn put_nullable_string<B: ByteBufMut>(buf: &mut B, string: Option<&str>) -> Result<()> {
    match string {
        Some(string) => {
            put_length(buf, string.len())?;
            buf.put_slice(string.as_bytes());
        }
        None => buf.put_u8(0),
    }
    Ok(())
}

fn put_array<B: ByteBufMut>(buf: &mut B, elements: &[impl Encodable], version: i16) -> Result<()> {
    put_length(buf, elements.len())?;
    elements.iter().try_for_each(|it| it.encode(buf, version))
}

/// The size of a small message, found by encoding it.
fn encoded_size(message: &impl Encodable, version: i16) -> Result<usize> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes, version)?;
    Ok(bytes.len())
}

/// The length of a string or an array; `None` for null.
pub(crate) fn compact_length<B: ByteBuf>(buf: &mut B) -> Result<Option<usize>> {
    let length = unsigned_varint(buf)?.checked_sub(1);
    Ok(length.map(|length| length as usize))
}

pub(crate) fn nullable_string<B: ByteBuf>(buf: &mut B) -> Result<Option<StrBytes>> {
    let Some(length) = compact_length(buf)? else {
        return Ok(None);
    };
    Ok(Some(StrBytes::from_utf8(buf.try_get_bytes(length)?)?))
}

fn string<B: ByteBuf>(buf: &mut B) -> Result<StrBytes> {
    match nullable_string(buf)? {
        Some(string) => Ok(string),
        None => bail!("a string is null that must not be"),
    }
}

/// Reads a compact array. The guard has already bounded the count, but this function does not rely
/// on that: the count must fit the bytes that remain.
fn nullable_array<T, B: ByteBuf>(
    buf: &mut B,
    mut element: impl FnMut(&mut B) -> Result<T>,
) -> Result<Option<Vec<T>>> {
    let Some(count) = compact_length(buf)? else {
        return Ok(None);
    };
    ensure!(
        count <= buf.remaining(),
        "an array of {count} elements does not fit the bytes that remain"
    );
    let mut elements = Vec::with_capacity(count.min(PREALLOCATED_MAX));
    for _ in 0..count {
        elements.push(element(buf)?);
    }
    Ok(Some(elements))
}

fn array<T, B: ByteBuf>(buf: &mut B, element: impl FnMut(&mut B) -> Result<T>) -> Result<Vec<T>> {
    match nullable_array(buf, element)? {
        Some(elements) => Ok(elements),
        None => bail!("an array is null that must not be"),
    }
}

/// Passes over tagged fields: none is defined in the messages of this module.
pub(crate) fn skip_tags<B: ByteBuf>(buf: &mut B) -> Result<()> {
    for _ in 0..unsigned_varint(buf)? {
        let _tag = unsigned_varint(buf)?;
        let size = unsigned_varint(buf)?;
        buf.try_get_bytes(size as usize)?;
    }
    Ok(())
}
