//! `approx_count_distinct(x)`: an exact count for few values, then HyperLogLog.
//!
//! Up to [`HASHES_MAX`] distinct values, the sketch keeps their 64-bit hashes and counts exactly.
//! Beyond that, each hash only raises one of 4,096 registers, and the standard error is 1.6 % (1.04
//! / √4096). Both forms depend only on the set of values, so the result does not depend on the
//! order in which values arrived or sketches were merged. (The estimators that Apache DataSketches
//! uses while it collects do depend on that order.)
//!
//! The estimate is the one of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches", 2017, algorithm 6: it needs no tables, and only operations that IEEE 754 defines to
//! the last bit, so all brokers agree.
//!
//! Encoding: 0, count, hashes u64 LE, ascending | 1, the registers, one byte each. The hash is part
//! of the format: FNV-1a over the canonical encoding of the value, then the finalizer of
//! MurmurHash3.

use streamgauge_common::codec::{CodecError, Reader, put_unsigned};
use streamgauge_common::value::Value;

use super::sorted::Multiset;

const INDEX_BITS: u32 = 12;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest value of a register, reached when all hash bits after the index are zero.
const RANK_MAX: usize = (64 - INDEX_BITS + 1) as usize;
/// The limit for exact counting. This many hashes take as much memory as the registers.
const HASHES_MAX: usize = REGISTERS / 8;
/// A larger `scratch` buffer is freed after use. Most values need a fraction of this size.
const SCRATCH_BYTES_MAX: usize = 128;

#[derive(Debug, Clone, Default)]
pub struct DistinctSketch {
    state: State,
    /// Holds the encoding of a value while it is hashed.
    scratch: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    /// The distinct hashes, in ascending order.
    Hashes(Vec<u64>),
    Registers(Box<[u8; REGISTERS]>),
}

impl Default for State {
    fn default() -> State {
        State::Hashes(Vec::new())
    }
}

impl DistinctSketch {
    pub fn add(&mut self, value: &Value<'_>) {
        if value.is_null() {
            return;
        }
        self.scratch.clear();
        value.encode(&mut self.scratch);
        self.state.add(hash(&self.scratch));
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
    }

    pub fn merge(&mut self, other: DistinctSketch) {
        let (mut larger, smaller) = match (std::mem::take(&mut self.state), other.state) {
            (own @ State::Hashes(_), other @ State::Registers(_)) => (other, own),
            (own, other) => (own, other),
        };
        match (&mut larger, smaller) {
            (State::Registers(registers), State::Registers(others)) => {
                for (register, other) in registers.iter_mut().zip(others.iter()) {
                    *register = (*register).max(*other);
                }
            }
            (larger, State::Hashes(hashes)) => {
                hashes.into_iter().for_each(|hash| larger.add(hash));
            }
            (State::Hashes(_), State::Registers(_)) => {
                debug_assert!(false, "registers were put on the left");
            }
        }
        self.state = larger;
    }

    pub fn result(&self) -> Value<'static> {
        Value::Int(match &self.state {
            State::Hashes(hashes) => hashes.len() as i64,
            State::Registers(registers) => {
                let mut with_rank = [0; RANK_MAX + 1];
                for rank in registers.iter() {
                    with_rank[usize::from(*rank)] += 1;
                }
                estimate(&with_rank).round() as i64
            }
        })
    }

    /// Approximate heap size. It ignores capacities, which would differ in a decoded sketch.
    pub fn heap_bytes(&self) -> usize {
        let state_bytes = match &self.state {
            State::Hashes(hashes) => hashes.len().next_power_of_two() * size_of::<u64>(),
            State::Registers(_) => REGISTERS,
        };
        size_of::<DistinctSketch>() + SCRATCH_BYTES_MAX / 4 + state_bytes
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match &self.state {
            State::Hashes(hashes) => {
                out.push(0);
                put_unsigned(out, hashes.len() as u64);
                for hash in hashes {
                    out.extend_from_slice(&hash.to_le_bytes());
                }
            }
            State::Registers(registers) => {
                out.push(1);
                out.extend_from_slice(&registers[..]);
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<DistinctSketch, CodecError> {
        let mut sketch = DistinctSketch::default();
        match reader.byte()? {
            0 => {
                for _ in 0..reader.count()? {
                    sketch.state.add(reader.unsigned64_le()?);
                }
            }
            1 => {
                let mut registers = Box::new([0; REGISTERS]);
                registers.copy_from_slice(reader.exact(REGISTERS)?);
                if registers.iter().any(|rank| usize::from(*rank) > RANK_MAX) {
                    return Err(reader.invalid("a register out of range"));
                }
                sketch.state = State::Registers(registers);
            }
            other => return Err(reader.unknown(u64::from(other))),
        }
        Ok(sketch)
    }
}

impl State {
    fn add(&mut self, hash: u64) {
        match self {
            State::Hashes(hashes) => {
                let Err(at) = hashes.binary_search(&hash) else {
                    return;
                };
                hashes.insert(at, hash);
                if hashes.len() > HASHES_MAX {
                    let mut registers = Box::new([0; REGISTERS]);
                    hashes.iter().for_each(|hash| raise(&mut registers, *hash));
                    *self = State::Registers(registers);
                }
            }
            State::Registers(registers) => raise(registers, hash),
        }
    }
}

/// A sketch from which values can be removed. It keeps all hashes. The smallest hash that maps to a
/// register determines that register's value.
#[derive(Debug)]
pub(super) struct SlidingSketch {
    hashes: Multiset<u64>,
    /// The number of registers with each value.
    with_rank: [u32; RANK_MAX + 1],
}

impl Default for SlidingSketch {
    fn default() -> SlidingSketch {
        let mut with_rank = [0; RANK_MAX + 1];
        with_rank[0] = REGISTERS as u32;
        let hashes = Multiset::default();
        SlidingSketch { hashes, with_rank }
    }
}

impl SlidingSketch {
    pub fn change(&mut self, value: &Value<'_>, is_removal: bool) {
        if value.is_null() {
            return;
        }
        let mut encoded = Vec::new();
        value.encode(&mut encoded);
        let hash = hash(&encoded);
        self.with_rank[self.register_of(hash)] -= 1;
        self.hashes.change(hash, 1, is_removal);
        self.with_rank[self.register_of(hash)] += 1;
    }

    /// The value of the register to which a hash belongs.
    fn register_of(&self, hash: u64) -> usize {
        let rest = u64::MAX >> INDEX_BITS;
        let least = self
            .hashes
            .counts()
            .range((hash & !rest)..=(hash | rest))
            .next();
        least.map_or(0, |(hash, _)| rank_of(*hash))
    }

    pub fn result(&self) -> Value<'static> {
        Value::Int(match self.hashes.counts().len() {
            count @ ..=HASHES_MAX => count as i64,
            _ => estimate(&self.with_rank).round() as i64,
        })
    }
}

fn raise(registers: &mut [u8; REGISTERS], hash: u64) {
    let index = (hash >> (64 - INDEX_BITS)) as usize;
    registers[index] = registers[index].max(rank_of(hash) as u8);
}

fn rank_of(hash: u64) -> usize {
    ((hash << INDEX_BITS).leading_zeros() as usize + 1).min(RANK_MAX)
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// Estimates the distinct count, given the number of registers with each value.
fn estimate(with_rank: &[u32; RANK_MAX + 1]) -> f64 {
    /// 1 / (2 ln 2)
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let count = REGISTERS as f64;
    let mut sum = count * tau(1.0 - f64::from(with_rank[RANK_MAX]) / count);
    for registers_of_rank in with_rank[1..RANK_MAX].iter().rev() {
        sum = 0.5 * (sum + f64::from(*registers_of_rank));
    }
    sum += count * sigma(f64::from(with_rank[0]) / count);
    ALPHA * count * count / sum
}

/// Ertl's correction term for the registers that are still zero.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut weight, mut sum) = (1.0, x);
    loop {
        x *= x;
        let before = sum;
        sum += x * weight;
        weight += weight;
        if sum == before {
            return sum;
        }
    }
}

/// Ertl's correction term for the registers that are saturated.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut weight, mut sum) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = sum;
        weight *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * weight;
        if sum == before {
            return sum / 3.0;
        }
    }
}
