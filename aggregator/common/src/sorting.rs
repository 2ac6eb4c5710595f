//! Sorts large rows, or rows with heap-allocated keys, without moving or reading most of them.

use std::cmp::Ordering;

/// Returns the indexes of `count` rows in sorted order. The sort is stable.
///
/// Rows with different values of `prefix` must be ordered by them as by `compare`, which breaks
/// ties. If any row has no prefix, only `compare` is used.
pub fn sorted_positions<P: Copy + Default + Ord>(
    count: usize,
    prefix: impl Fn(usize) -> Option<P>,
    compare: impl Fn(usize, usize) -> Ordering,
) -> Vec<usize> {
    let mut sorted = Vec::with_capacity(count);
    sorted.extend((0..count).map_while(|at| Some((prefix(at)?, at))));
    if sorted.len() < count {
        sorted = Vec::from_iter((0..count).map(|at| (P::default(), at)));
    }
    sorted.sort_unstable();
    for ties in sorted.chunk_by_mut(|one, next| one.0 == next.0) {
        ties.sort_by(|one, other| compare(one.1, other.1));
    }
    Vec::from_iter(sorted.into_iter().map(|(_, at)| at))
}

/// Returns the rows at `positions`, in that order. Each position may occur only once.
pub fn permuted<T>(rows: Vec<T>, positions: impl Iterator<Item = usize>) -> Vec<T> {
    let mut rows = Vec::from_iter(rows.into_iter().map(Some));
    let mut taken = Vec::with_capacity(positions.size_hint().0);
    taken.extend(positions.filter_map(|at| rows.get_mut(at)?.take()));
    taken
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn the_order_is_that_of_a_stable_sort(rows: Vec<(u8, bool)>, without_prefix in 0..400_usize) {
            let prefix = |at: usize| (at != without_prefix).then(|| rows[at].0 / 16);
            let by_number = |one: usize, other: usize| rows[one].0.cmp(&rows[other].0);
            let positions = sorted_positions(rows.len(), prefix, by_number);
            let mut expected = rows.clone();
            expected.sort_by_key(|it| it.0);
            prop_assert_eq!(permuted(rows, positions.into_iter()), expected);
        }
    }
}
