//! A split block Bloom filter: all bits for a rank (a key's hash) are in one CPU cache line.

/// Gives a false positive rate of about 1 in 400.
const BITS_PER_KEY: usize = 14;
const LINE_BYTES: usize = size_of::<Line>();

#[derive(Debug)]
pub struct Filter(Vec<Line>);

#[derive(Debug, Clone, Copy, Default)]
#[repr(align(32))]
pub struct Line([u32; 8]);

impl Line {
    #[inline]
    pub fn may_have(&self, rank: u64) -> bool {
        let words = self.0.iter().zip(bits_of(rank));
        words.fold(0, |missing, (word, bit)| missing | (bit & !word)) == 0
    }

    /// Reads the line into the processor's cache.
    #[inline]
    pub fn fetch(&self) {
        std::hint::black_box(self.0[0]);
    }
}

impl Filter {
    pub fn of(ranks: &[u64]) -> Filter {
        let lines = (ranks.len() * BITS_PER_KEY).div_ceil(8 * LINE_BYTES);
        let mut filter = Filter(vec![Line::default(); lines]);
        for &rank in ranks {
            let at = filter.line_of(rank);
            for (word, bit) in filter.0[at].0.iter_mut().zip(bits_of(rank)) {
                *word |= bit;
            }
        }
        filter
    }

    #[inline]
    pub fn may_have(&self, rank: u64) -> bool {
        self.line(rank).is_some_and(|line| line.may_have(rank))
    }

    #[inline]
    pub fn line(&self, rank: u64) -> Option<&Line> {
        self.0.get(self.line_of(rank))
    }

    /// The index of a rank's line. Uses the low bits, as a partition's ranks share their high bits.
    #[inline]
    fn line_of(&self, rank: u64) -> usize {
        ((u64::from(rank as u32) * self.0.len() as u64) >> 32) as usize
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        for word in self.0.iter().flat_map(|line| line.0) {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }

    pub fn decode(bytes: &[u8]) -> Filter {
        let lines = bytes.as_chunks::<LINE_BYTES>().0.iter().map(|line| {
            let words = line.as_chunks::<4>().0;
            Line(std::array::from_fn(|at| u32::from_le_bytes(words[at])))
        });
        Filter(lines.collect())
    }
}

/// The bits that a rank sets: one in each word of a line.
#[inline]
fn bits_of(rank: u64) -> [u32; 8] {
    const SALTS: [u32; 8] = [
        0x9e37_79b1,
        0x85eb_ca77,
        0xc2b2_ae3d,
        0x27d4_eb2f,
        0x1656_67b1,
        0xcc9e_2d51,
        0x1b87_3593,
        0x7feb_352d,
    ];
    let middle = (rank >> 16) as u32;
    SALTS.map(|salt| 1 << (middle.wrapping_mul(salt) >> 27))
}
