//! Combines a column of several groups, window by window. For a long range of many groups, this is
//! where a panel spends its time.

use streamgauge_physical_plan::plan::Fold;

use super::{Group, Samples, Table};

impl Table {
    /// Combines `column` over `groups` for each window that ends after `range.0` and at or before
    /// `range.1`. With a `weight`, each value is first multiplied by that column.
    pub(crate) fn by_window(
        &self,
        groups: &[&Group],
        column: usize,
        fold: Fold,
        weight: Option<usize>,
        range: (i64, i64),
    ) -> Samples {
        let products = |group: &Group, after, until| {
            let mut samples = group.samples(after, until, column);
            let weights = weight
                .into_iter()
                .flat_map(|at| group.samples(after, until, at).values);
            (samples.values.iter_mut().zip(weights)).for_each(|(value, weight)| *value *= weight);
            samples
        };
        if let [only] = groups {
            return products(only, range.0, range.1);
        }
        let operation = weight.map_or(fold as usize, |at| usize::MAX - at);
        self.combined(groups, (column, operation), range, |after, until| {
            let (mut combined, mut part) = (Combined::default(), Samples::default());
            for group in groups {
                // Each arm has its own loop, which the compiler can vectorize.
                let mut add = |part: &Samples| match fold {
                    Fold::Sum => combined.add(part, |left, right| Fold::Sum.of(left, right)),
                    Fold::Min => combined.add(part, f64::min),
                    Fold::Max => combined.add(part, f64::max),
                };
                match weight {
                    Some(_) => add(&products(group, after, until)),
                    None => group.scan(after, until, column, &mut part, add),
                }
                combined.finish_group();
            }
            combined.totals
        })
    }
}

#[derive(Default)]
struct Combined {
    totals: Samples,
    /// The index in `totals` at which the current group's next samples are merged.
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
