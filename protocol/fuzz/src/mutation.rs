//! Random corruption of valid input. The same seed gives the same result on every machine.

pub use super::random::Random;

/// Length and count values in the protocol's encodings, mostly invalid, to write into the input.
const CLAIMS: [&[u8]; 10] = [
    b"\x7f\xff\xff\xff",
    b"\xff\xff\xff\xff",
    b"\x80\x00\x00\x00",
    b"\x00\x0f\xff\xff",
    b"\x7f\xff",
    b"\xff\xff",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\x07",
    b"\x80\x80\x04",
    b"\x00",
];

/// Applies one to four random mutations to `bytes`, never before position `from`.
pub fn damage(bytes: &mut Vec<u8>, from: usize, random: &mut Random) {
    for _ in 0..=random.below(4) {
        if bytes.len() <= from {
            return;
        }
        let at = from + random.size_below(bytes.len() - from);
        match random.below(7) {
            0 => bytes[at] = random.number() as u8,
            1 => bytes[at] ^= 1 << random.below(8),
            2 => bytes.truncate(at),
            3 => {
                let claim = CLAIMS[random.size_below(CLAIMS.len())];
                let end = (at + claim.len()).min(bytes.len());
                bytes[at..end].copy_from_slice(&claim[..end - at]);
            }
            4 => {
                let noise = random.size_below(16);
                let noise = random.bytes(noise);
                bytes.splice(at..at, noise);
            }
            5 => {
                let end = at + random.size_below(bytes.len() - at);
                bytes.drain(at..end);
            }
            _ => {
                let end = at + random.size_below((bytes.len() - at).min(64));
                let again = bytes[at..end].to_vec();
                bytes.splice(at..at, again);
            }
        }
    }
}
