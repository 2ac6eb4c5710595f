//! The index of a table whose rows are ranges, in the same store as an index of values.
//!
//! The *level* of a range is the least even number of bits that holds its length. Each level
//! divides the ordinals into cells of that size, so a range overlaps at most two cells, and a cell
//! overlaps at most five disjoint ranges of its level. A lookup reads one cell of each level that
//! has ranges.
//!
//! ```text
//! range   domain u8 | low u128 | high u128                      all big-endian
//! cell    domain u8 | level u8 | ordinal >> level u128     has  range | key of the row
//! levels  the empty key                                    has  domain u8 | level u8
//! ```

use smallvec::SmallVec;

use super::index::Keys;
use crate::engine::merge::store::Store;
use crate::query::expression::{Domain, Interval, Point};

const RANGE_BYTES: usize = 33;
const LEVELS: &[u8] = &[];

impl Interval {
    pub(in crate::engine::merge) fn encode(self, out: &mut Vec<u8>) {
        out.push(self.domain as u8);
        out.extend_from_slice(&self.low.to_be_bytes());
        out.extend_from_slice(&self.high.to_be_bytes());
    }

    pub(in crate::engine::merge) fn decode(bytes: &[u8]) -> Option<Interval> {
        let (domain, bounds) = bytes.split_first()?;
        let (low, rest) = bounds.split_first_chunk()?;
        Some(Interval {
            domain: domain_of(*domain)?,
            low: u128::from_be_bytes(*low),
            high: u128::from_be_bytes(*rest.first_chunk()?),
        })
    }

    /// The [buckets](Point::bucket) of the values that it may have, also after a conversion.
    pub(in crate::engine::merge) fn buckets(self) -> impl Iterator<Item = u8> {
        let (own, of_texts) = match bucket_bits(self.domain) {
            Some(bits) => (
                self.low >> bits..=self.high >> bits,
                self.domain == Domain::Number,
            ),
            None => (0..=u128::MAX, false),
        };
        let own = own.take(1 << u8::BITS).map(|bucket| bucket as u8);
        own.chain(of_texts.then_some(0))
    }
}

impl Point {
    /// The key under which a lookup is remembered. Neighbouring values share it, so that a changed
    /// range concerns few keys.
    pub(in crate::engine::merge) fn bucket(self) -> u8 {
        bucket_bits(self.domain).map_or(0, |bits| (self.ordinal >> bits) as u8)
    }
}

/// A bucket has a /24, a /48, or numbers with six equal digits. Times and texts have one bucket.
fn bucket_bits(domain: Domain) -> Option<u32> {
    match domain {
        Domain::Ipv4 => Some(8),
        Domain::Ipv6 => Some(80),
        Domain::Number => Some(32),
        Domain::Time | Domain::Text => None,
    }
}

fn domain_of(number: u8) -> Option<Domain> {
    use Domain::{Ipv4, Ipv6, Number, Text, Time};
    let all = [Ipv4, Ipv6, Number, Time, Text];
    all.into_iter().find(|it| *it as u8 == number)
}

/// Passes on each key of the index that has a row's range, with the entry there.
pub(super) fn entries(range: &[u8], key: &[u8], mut visit: impl FnMut(&[u8], &[u8])) {
    let Some(Interval { domain, low, high }) = Interval::decode(range) else {
        return;
    };
    let level = (high - low).bit_width().next_multiple_of(2) as u8;
    visit(LEVELS, &[domain as u8, level]);
    let [first, last] = [low, high].map(|ordinal| cell(Point { domain, ordinal }, level));
    let entry = [range, key].concat();
    visit(&first, &entry);
    if last != first {
        visit(&last, &entry);
    }
}

fn cell(point: Point, level: u8) -> [u8; 18] {
    let mut key = [level; 18];
    key[0] = point.domain as u8;
    let number = point.ordinal.checked_shr(level.into()).unwrap_or(0);
    key[2..].copy_from_slice(&number.to_be_bytes());
    key
}

fn levels(index: &Store<Keys>) -> impl Iterator<Item = (Domain, u8)> {
    let entries = index.get(LEVELS).into_iter().flat_map(Keys::iter);
    entries.filter_map(|(entry, _)| Some((domain_of(*entry.first()?)?, *entry.get(1)?)))
}

/// The domain of some range, if none has this one.
pub(super) fn other_domain(index: &Store<Keys>, domain: Domain) -> Option<Domain> {
    let (first, _) = levels(index).next()?;
    levels(index).all(|it| it.0 != domain).then_some(first)
}

/// The key and the range of each version whose range has the point, in the order of the keys.
pub(super) fn around(index: &Store<Keys>, point: Point) -> SmallVec<(&[u8], &[u8]), 4> {
    let mut found = SmallVec::new();
    for (_, level) in levels(index).filter(|it| it.0 == point.domain) {
        let entries = index
            .get(&cell(point, level))
            .into_iter()
            .flat_map(Keys::iter);
        let entries = entries.filter_map(|(entry, _)| entry.split_at_checked(RANGE_BYTES));
        let has_point = |it: Interval| (it.low..=it.high).contains(&point.ordinal);
        let entries = entries.filter(|(range, _)| Interval::decode(range).is_some_and(has_point));
        found.extend(entries.map(|(range, key)| (key, range)));
    }
    found.sort_unstable();
    found
}
