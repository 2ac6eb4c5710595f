//! The replica and the series family that a counter's reading belongs to.
//!
//! ```text
//! nothing if both are 0, or 255 | replica u32 LE | family u32 LE
//! ```
//!
//! This encoding precedes an encoded value or the kind of a point, which never begin with 255. It
//! is absent from the state of calls from before metadata.version 33.

use streamgauge_common::codec::{CodecError, Reader};

const TAG: u8 = u8::MAX;

/// Hashes of a reading's replica and series family. Each is 0 unless the call declares it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Provenance {
    /// Distinguishes the senders that report the same series.
    pub replica: u32,
    /// Equal for the series that differ only in their `sparse_labels`.
    pub family: u32,
}

impl Provenance {
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        if self != Provenance::default() {
            out.push(TAG);
            out.extend(self.replica.to_le_bytes());
            out.extend(self.family.to_le_bytes());
        }
    }

    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Provenance, CodecError> {
        let bytes = reader.clone().exact(reader.remaining())?;
        let (provenance, rest) = Provenance::split(bytes);
        reader.exact(bytes.len() - rest.len())?;
        Ok(provenance)
    }

    /// Decodes the provenance at the start of `bytes`, and returns it with the remaining bytes.
    #[inline]
    pub fn split(bytes: &[u8]) -> (Provenance, &[u8]) {
        let Some((&[TAG, a, b, c, d, e, f, g, h], rest)) = bytes.split_first_chunk::<9>() else {
            return (Provenance::default(), bytes);
        };
        let [replica, family] = [[a, b, c, d], [e, f, g, h]].map(u32::from_le_bytes);
        (Provenance { replica, family }, rest)
    }
}
