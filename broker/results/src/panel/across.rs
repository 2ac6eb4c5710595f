//! Combines a column of several groups, window by window. For a long range of many groups, this is
//! where a panel spends its time.

use super::shape::Combine;
use crate::table::{Group, Samples};

/// Covers the windows that end after `after` and at or before `until`.
pub(super) fn by_window(
    groups: &[&Group],
    after: i64,
    until: i64,
    column: usize,
    across: Combine,
) -> Samples {
    let (mut combined, mut part) = (Combined::default(), Samples::default());
    for group in groups {
        // Each arm has its own loop, which the compiler can vectorize.
        group.scan(after, until, column, &mut part, |part| match across {
            Combine::Sum => combined.add(part, |left, right| Combine::Sum.of(left, right)),
            Combine::Min => combined.add(part, f64::min),
            Combine::Max => combined.add(part, f64::max),
        });
        combined.finish_group();
    }
    combined.totals
}

#[derive(Default)]
struct Combined {
    totals: Samples,
    /// The first of the totals that the current group has not passed.
    next: usize,
    /// The windows of the current group that no earlier group has.
    added: Vec<(i64, f64)>,
}

impl Combined {
    fn add(&mut self, part: &Samples, combine: impl Fn(f64, f64) -> f64) {
        let Samples { ends, values } = &mut self.totals;
        let (mut at, len) = (self.next, part.ends.len());
        // Usually, all groups have the same windows.
        if ends.get(at..at + len) == Some(&part.ends[..]) {
            let both = values[at..].iter_mut().zip(&part.values);
            both.for_each(|(total, value)| *total = combine(*total, *value));
            self.next += len;
            return;
        }
        for (&end, &value) in part.ends.iter().zip(&part.values) {
            while ends.get(at).is_some_and(|other| *other < end) {
                at += 1;
            }
            if ends.get(at) == Some(&end) {
                values[at] = combine(values[at], value);
                at += 1;
            } else {
                self.added.push((end, value));
            }
        }
        self.next = at;
    }

    fn finish_group(&mut self) {
        self.next = 0;
        if self.added.is_empty() {
            return;
        }
        let Samples { ends, values } = std::mem::take(&mut self.totals);
        let mut all = Vec::from_iter(ends.into_iter().zip(values).chain(self.added.drain(..)));
        // The stable sort merges the two runs in linear time.
        all.sort_by_key(|(end, _)| *end);
        (self.totals.ends, self.totals.values) = all.into_iter().unzip();
    }
}
