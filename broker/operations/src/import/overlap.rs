//! Decides which rows of a file the topic has already, where their event times overlap. No I/O.
//!
//! Two exports of one table share all rows of their common period, except at its ends. The logs of
//! two hosts share none. Anything between is unclear: a row may have changed, or be equal by
//! chance.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::value::RawValue;

/// Maximum number of overlapping rows to compare, for the file and for the topic each.
pub(super) const ROWS_MAX: usize = 20_000_000;

/// Hashes a row's JSON, ignoring column order, NULL columns and trailing zeros in fractions. The
/// hash is stable only within one run of the program.
pub(super) fn digest(json: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    let Ok(columns) = serde_json::from_slice::<BTreeMap<String, &RawValue>>(json) else {
        json.hash(&mut hasher);
        return hasher.finish();
    };
    for (name, value) in columns.iter().filter(|it| it.1.get() != "null") {
        let text = value.get();
        let text = match text.contains('.') && !text.contains(['e', 'E']) {
            true => text.trim_end_matches('0').trim_end_matches('.'),
            false => text,
        };
        (name, text).hash(&mut hasher);
    }
    hasher.finish()
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Overlap {
    /// The numbers of the rows that the topic has.
    Known(BTreeSet<u64>),
    /// Both sides have rows, and none are equal.
    Disjoint,
    /// Some rows are equal, but both sides also have rows of their own.
    Unclear { equal: usize, rows: usize },
}

/// Compares a file's rows with the `stored` digests. `own` has each row's number and digest. Rows
/// up to number `imported` were already imported from this file, and are excluded on both sides.
pub(super) fn compare(
    own: &[(u64, u64)],
    imported: u64,
    stored: impl Iterator<Item = u64>,
) -> Overlap {
    let mut copies = HashMap::<u64, usize>::new();
    stored.for_each(|digest| *copies.entry(digest).or_default() += 1);
    let mut known = BTreeSet::new();
    for (number, digest) in own {
        if let Some(left @ 1..) = copies.get_mut(digest) {
            *left -= 1;
            known.extend(Some(*number).filter(|it| *it > imported));
        }
    }
    let (equal, rows) = (known.len(), own.iter().filter(|it| it.0 > imported).count());
    match equal {
        _ if equal == rows || copies.values().all(|left| *left == 0) => Overlap::Known(known),
        0 => Overlap::Disjoint,
        _ => Overlap::Unclear { equal, rows },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_rows_are_known_unless_both_sides_have_their_own() {
        let compared = |own: &[u64], stored: &[u64]| {
            let own = Vec::from_iter((1..).zip(own.iter().copied()));
            compare(&own, 0, stored.iter().copied())
        };
        let known = |numbers: &[u64]| Overlap::Known(numbers.iter().copied().collect());
        assert_eq!(compared(&[7, 8], &[1, 2]), Overlap::Disjoint);
        assert_eq!(compared(&[9, 1, 2], &[2, 1]), known(&[2, 3]));
        assert_eq!(compared(&[1, 2], &[0, 1, 2]), known(&[1, 2]));
        assert_eq!(compared(&[1, 1, 1], &[1, 1]), known(&[1, 2]));
        assert_eq!(
            compared(&[1, 5], &[1, 2]),
            Overlap::Unclear { equal: 1, rows: 2 }
        );
        let grown = compare(&[(1, 7), (2, 8)], 1, [1, 7].into_iter());
        assert_eq!(grown, Overlap::Disjoint);
    }

    #[test]
    fn rows_are_equal_whatever_their_spelling() {
        let row = digest(br#"{"a":20,"b":"1.0"}"#);
        assert_eq!(row, digest(br#"{"b":"1.0","c":null,"a":20.00}"#));
        assert_ne!(row, digest(br#"{"a":2,"b":"1.0"}"#));
        assert_ne!(row, digest(br#"{"a":20,"b":"1"}"#));
    }
}
