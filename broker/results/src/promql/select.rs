//! Turns results into the series that a selector returns.
//!
//! Over incomplete input, a range function would return a plausible but wrong number. So a range
//! selector fails if the broker lacks some of its results, while an instant selector returns gaps
//! and a warning.

use std::collections::BTreeSet;

use streamgauge_physical_plan::plan::timestamp_text;

use super::PromqlError;
use super::budget::Budget;
use super::function::Property;
use super::metrics::Metric;
use super::plan::{Read, Shape};
use super::selector::Selector;
use super::value::{Labels, LazySeries, RangeSeries, Series};
use crate::ResultsError;
use crate::chart::closed_until;
use crate::table::PackedSamples;
use crate::topic::Merge;
use crate::watched::Contents;

/// The series that one selector returns, in `instant` or `range` depending on its [`Shape`].
#[derive(Debug, Default)]
pub(super) struct Selected {
    pub instant: Vec<Series>,
    pub range: Vec<LazySeries>,
    pub warnings: BTreeSet<String>,
}

/// The period during which a sample is the current value of its series.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validity {
    /// How long a sample stays valid after its timestamp, unless a later one replaces it.
    pub holds_ms: i64,
    /// The series has no value before this time.
    pub from_ms: i64,
}

impl Validity {
    pub const UNTIL_CHANGED: Validity = Validity {
        holds_ms: i64::MAX,
        from_ms: i64::MIN,
    };
}

impl Selected {
    /// Adds a series unless it has no value. `samples` must be in time order. A sample without a
    /// value ends the validity of the previous one, like Prometheus' staleness marker.
    pub fn add(
        &mut self,
        labels: Labels,
        samples: impl Iterator<Item = (i64, Option<f64>)>,
        validity: Validity,
        read: &Read,
        budget: &Budget,
    ) -> Result<(), PromqlError> {
        let last_ms = read.times.last_ms();
        let samples = samples.take_while(|(time_ms, _)| *time_ms <= last_ms);
        if let Shape::RangeMs(range_ms) = read.shape {
            let start_ms = read.times.start_ms.saturating_sub(range_ms);
            let samples = samples.filter_map(|(time_ms, value)| Some((time_ms, value?)));
            let samples = samples.skip_while(|(time_ms, _)| *time_ms <= start_ms);
            let series = RangeSeries::new(labels, samples);
            budget.select(series.values.len())?;
            if !series.values.is_empty() {
                budget.hold(&series.labels)?;
                self.range.push(LazySeries::Decoded(series));
            }
            return Ok(());
        }
        let mut samples = samples.peekable();
        if samples.peek().is_none() {
            return Ok(());
        }
        let mut latest = None;
        let values = Vec::from_iter(read.times.iter().map(|step_ms| {
            while let Some(sample) = samples.next_if(|(time_ms, _)| *time_ms <= step_ms) {
                latest = Some(sample);
            }
            let (time_ms, value) = latest.filter(|_| step_ms >= validity.from_ms)?;
            let value = value.filter(|_| step_ms.saturating_sub(validity.holds_ms) < time_ms)?;
            Some(match read.shape {
                Shape::Timestamps => time_ms as f64 / 1000.0,
                _ => value,
            })
        }));
        if values.iter().any(Option::is_some) {
            budget.select(values.len())?;
            budget.hold(&labels)?;
            self.instant.push(Series { labels, values });
        }
        Ok(())
    }

    /// Like [`Selected::add`], for compressed samples that are already limited to the read's times.
    fn add_packed(
        &mut self,
        labels: Labels,
        samples: PackedSamples,
        validity: Validity,
        read: &Read,
        budget: &Budget,
    ) -> Result<(), PromqlError> {
        if !matches!(read.shape, Shape::RangeMs(_)) {
            budget.select_packed(samples.rows(), 0)?;
            let samples = samples.decode();
            let values = samples
                .values
                .into_iter()
                .map(|it| Some(it).filter(|it| !it.is_nan()));
            return self.add(
                labels,
                samples.ends.into_iter().zip(values),
                validity,
                read,
                budget,
            );
        }
        if samples.rows() > 0 {
            budget.select_packed(samples.rows(), samples.bytes())?;
            budget.hold(&labels)?;
            self.range.push(LazySeries::Packed(labels, samples));
        }
        Ok(())
    }

    pub fn sort(&mut self) {
        (self.instant).sort_by(|left, right| left.labels.cmp(&right.labels));
        (self.range).sort_by(|left, right| left.labels().cmp(right.labels()));
    }
}

impl Metric {
    /// The read needs the results of the windows that end after the returned time.
    pub(super) fn needed_after_ms(&self, read: &Read) -> i64 {
        let start_ms = read.times.start_ms;
        start_ms.saturating_sub(match read.shape {
            Shape::RangeMs(range_ms) => range_ms,
            Shape::Values | Shape::Timestamps => self.holds_ms(start_ms),
        })
    }

    /// Rejects a range selector over a table. Compaction removes earlier rows without a trace, so
    /// the result would depend on when compaction last ran.
    pub(super) fn check_shape(&self, read: &Read) -> Result<(), PromqlError> {
        if !self.topic.is_table() || !matches!(read.shape, Shape::RangeMs(_)) {
            return Ok(());
        }
        Err(PromqlError::Failed(format!(
            "{} has no ranges, because topic {} is a table and does not keep earlier values; \
             query a job with a tumbling or cumulative window",
            self.name,
            self.topic.name()
        )))
    }

    /// Adds this metric's series that match the selector to `selected`.
    pub(super) fn select(
        &self,
        contents: &Contents,
        selector: &Selector,
        read: &Read,
        now_ms: i64,
        budget: &Budget,
        selected: &mut Selected,
    ) -> Result<(), PromqlError> {
        let warnings = [self.check_complete(contents, read)?, self.misuse(read)];
        selected.warnings.extend(warnings.into_iter().flatten());
        let (mut after_ms, mut validity) = (i64::MIN, Validity::UNTIL_CHANGED);
        if self.topic.is_table() {
            // Return no values before this time, for which only some rows are cached.
            validity.from_ms = contents.complete_after;
        } else {
            after_ms = self.needed_after_ms(read);
            validity.holds_ms = self.holds_ms(read.times.start_ms);
        }
        let last_end = contents.table.extent().map(|(_, last)| last);
        let closed = closed_until(&self.topic, contents.progress, last_end, now_ms);
        for (_, group) in contents.table.groups() {
            budget.check_cancelled()?;
            if !self.matches(selector, group) {
                continue;
            }
            let until_ms = closed.saturating_add(1).min(read.times.last_ms());
            if let Some(samples) = group.packed_samples(after_ms, until_ms, self.column) {
                selected.add_packed(self.labels_of(group), samples, validity, read, budget)?;
                continue;
            }
            let rows = group.rows(after_ms, until_ms);
            let samples = rows.map(|(window, columns)| {
                let value = columns.get(self.column).copied();
                (window.end, value.filter(|value| !value.is_nan()))
            });
            selected.add(self.labels_of(group), samples, validity, read, budget)?;
        }
        Ok(())
    }

    /// Fails, or returns a warning, if results that a read needs did not fit into memory.
    fn check_complete(
        &self,
        contents: &Contents,
        read: &Read,
    ) -> Result<Option<String>, PromqlError> {
        let topic = self.topic.name();
        let needed_after_ms = match self.topic.is_table() {
            true if contents.lacks_groups => {
                return Err(ResultsError::TooLarge(topic.to_owned()).into());
            }
            true => read.times.start_ms,
            false => self.needed_after_ms(read),
        };
        let reason = if contents.lacks_groups {
            format!(
                "a window of topic {topic} has more groups than fit into memory; query a job with \
                 fewer groups, such as a rollup or a top-N"
            )
        } else if contents.complete_after > needed_after_ms {
            format!(
                "only the results of topic {topic} after {} fit into memory; choose a shorter \
                 time, or query a rollup with longer windows",
                timestamp_text(contents.complete_after)
            )
        } else {
            return Ok(None);
        };
        match read.usage.is_in_subquery || matches!(read.shape, Shape::RangeMs(_)) {
            true => Err(PromqlError::Failed(reason)),
            false => Ok(Some(reason)),
        }
    }

    /// Returns a warning if the query uses this metric in a valid but probably unintended way.
    fn misuse(&self, read: &Read) -> Option<String> {
        let name = &self.name;
        if self.topic.is_table() {
            return read.usage.is_in_subquery.then(|| {
                format!("{name} is a table, and compaction may have removed its earlier values")
            });
        }
        let column = self.topic.columns.get(self.column);
        let windows_are_disjoint = column.filter(|column| column.adds_up)?.merge == Merge::Sum;
        match read.usage.consumer {
            Property::ExpectsCounter if windows_are_disjoint => Some(format!(
                "{name} is no counter, because it starts at 0 in each window; use sum_over_time \
                 for an increase, and divide that by the range's seconds for a rate"
            )),
            Property::AddsSamples if !windows_are_disjoint => Some(format!(
                "the windows of {name} overlap, so sum_over_time counts records several times"
            )),
            Property::AddsSamples if !matches!(read.shape, Shape::RangeMs(_)) => Some(format!(
                "a subquery can repeat or skip windows of {name}; to count each once, apply \
                 sum_over_time to a range such as {name}[1h], and aggregate its result"
            )),
            _ => None,
        }
    }
}
