//! An interval index for tables whose rows are ranges. It uses the same store as a value index.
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
use streamgauge_logical_plan::expression::containment::domain_of;
use streamgauge_logical_plan::expression::{Domain, Interval, Point};

use super::index::Keys;
use crate::state::store::Store;

const RANGE_BYTES: usize = 33;
const LEVELS: &[u8] = &[];

/// Calls `visit` with each index key under which a row's range is stored, and the entry for it.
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

/// If the index has ranges but none in `domain`, returns the domain of one of them.
pub(super) fn other_domain(index: &Store<Keys>, domain: Domain) -> Option<Domain> {
    let (first, _) = levels(index).next()?;
    levels(index).all(|it| it.0 != domain).then_some(first)
}

/// The key and the range of each version whose range contains `point`, in key order.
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
