//! The byte layout of a packed group; see [`super::groups`].
//!
//! ```text
//! the name, as length-prefixed bytes | the state | some bytes of no meaning
//! ```

use streamgauge_common::codec::{Reader, put_bytes};

/// With its tag, a short group fills one line of the processor's cache.
const SHORT_BYTES: usize = 63;

/// The allocator's overhead for each allocation.
pub(super) const ALLOCATION_BYTES: usize = 8;

#[derive(Debug)]
pub(crate) enum Packed {
    Short([u8; SHORT_BYTES]),
    Long(Box<[u8]>),
}

impl Packed {
    #[inline]
    pub fn new(name: &[u8], state: &[u8]) -> Packed {
        if name.len() + state.len() < SHORT_BYTES {
            let mut bytes = [0; SHORT_BYTES];
            bytes[0] = name.len() as u8;
            bytes[1..][..name.len()].copy_from_slice(name);
            bytes[1 + name.len()..][..state.len()].copy_from_slice(state);
            return Packed::Short(bytes);
        }
        let prefix = (usize::BITS - name.len().leading_zeros())
            .div_ceil(7)
            .max(1);
        let length = padded(prefix as usize + name.len() + state.len());
        let mut bytes = Vec::with_capacity(length);
        put_bytes(&mut bytes, name);
        bytes.extend_from_slice(state);
        bytes.resize(length, 0);
        Packed::Long(bytes.into())
    }

    /// Splits the bytes into the name and the rest: the state and any padding.
    #[inline(always)]
    pub fn split(&self) -> (&[u8], &[u8]) {
        match self {
            Packed::Short([length, rest @ ..]) => rest.split_at(usize::from(*length)),
            Packed::Long(bytes) => split_long(bytes),
        }
    }

    #[inline(always)]
    pub fn state(&self) -> Reader<'_> {
        Reader::new("packed group", self.split().1)
    }

    #[inline(always)]
    pub fn set_state(&mut self, state: &[u8]) {
        let room = self.split().1.len();
        let bytes = match self {
            Packed::Short(bytes) => &mut bytes[..],
            Packed::Long(bytes) => bytes,
        };
        let start = bytes.len() - room;
        if padded(start + state.len()) == bytes.len() {
            bytes[start..][..state.len()].copy_from_slice(state);
        } else {
            *self = Packed::new(self.split().0, state);
        }
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match self {
            Packed::Short(_) => 0,
            Packed::Long(bytes) => bytes.len() + ALLOCATION_BYTES,
        }
    }
}

fn split_long(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut reader = Reader::new("packed group", bytes);
    let name = reader.bytes().expect("the name was written here");
    (name, &bytes[bytes.len() - reader.remaining()..])
}

/// Rounds a length up to the usable size of its allocation, so that most long groups can grow in
/// place. Allocators hand out multiples of 16 bytes, including their own overhead.
#[inline]
fn padded(length: usize) -> usize {
    match length {
        ..=SHORT_BYTES => SHORT_BYTES,
        _ => (length + ALLOCATION_BYTES).next_multiple_of(16) - ALLOCATION_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_keeps_its_name_while_its_state_grows_and_shrinks() {
        for length in [0, 1, 61, 62, 63, 127, 128, 16_383, 16_384] {
            let name = vec![7; length];
            let mut packed = Packed::new(&name, &[]);
            for length in (0..100).chain((0..100).rev()) {
                let state = vec![length; length.into()];
                packed.set_state(&state);
                assert_eq!(packed.split().0, name);
                assert!(packed.split().1.starts_with(&state));
                assert_eq!(packed.heap_bytes(), Packed::new(&name, &state).heap_bytes());
            }
        }
    }

    #[test]
    fn long_groups_fill_what_allocators_give_out() {
        for (state, heap) in [(61, 0), (62, 80), (70, 80), (71, 96)] {
            assert_eq!(Packed::new(b"a", &vec![0; state]).heap_bytes(), heap);
        }
    }
}
