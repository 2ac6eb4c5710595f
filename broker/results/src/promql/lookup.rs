//! Finds series, or the values of a label, without their samples.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::memory::{Memory, QueryPermit, TEXT_OVERHEAD_BYTES, bytes_of};
use super::metrics::{Metric, metrics};
use super::{Labels, PromqlError, Selector};
use crate::blocking::blocking;
use crate::table::Group;
use crate::watched::Contents;
use crate::{Reader, Results, ResultsError};

/// A search for the series that match any selector and have a value from `from_ms` to `to_ms`.
#[derive(Clone)]
pub struct Lookup {
    pub selectors: Arc<[Selector]>,
    pub from_ms: i64,
    pub to_ms: i64,
    pub now_ms: i64,
    /// The maximum number of items to return. The first ones in sort order are kept.
    pub items_max: usize,
}

/// The items found, and the errors of the topics that were skipped.
pub type Found<T> = Result<(BTreeSet<T>, Vec<ResultsError>), PromqlError>;

impl Lookup {
    pub async fn series(&self, results: &Results, permit: &QueryPermit) -> Found<Labels> {
        self.find(
            results,
            permit,
            |metric, group| Some(metric.labels_of(group)),
            bytes_of,
        )
        .await
    }

    pub async fn values(
        &self,
        results: &Results,
        permit: &QueryPermit,
        label: &str,
    ) -> Found<String> {
        let label = label.to_owned();
        let value_of = move |metric: &Metric, group: &Group| {
            Some(metric.label_of(group, &label).to_owned()).filter(|it| !it.is_empty())
        };
        self.find(results, permit, value_of, |it| {
            it.len() + TEXT_OVERHEAD_BYTES
        })
        .await
    }

    async fn find<T: Ord + Send + 'static>(
        &self,
        results: &Results,
        permit: &QueryPermit,
        item_of: impl Fn(&Metric, &Group) -> Option<T> + Clone + Send + 'static,
        bytes_of: fn(&T) -> usize,
    ) -> Found<T> {
        let (mut found, mut failures) = (BTreeSet::new(), Vec::new());
        for metric in metrics(&results.topics()) {
            if !self.selectors.iter().any(|it| metric.may_match(it)) {
                continue;
            }
            let after_ms = self.from_ms.saturating_sub(metric.holds_ms(self.from_ms));
            let refreshed = match results
                .refresh_for(
                    Reader::Labels,
                    &metric.topic,
                    after_ms,
                    self.to_ms,
                    self.now_ms,
                )
                .await
            {
                Ok(refreshed) => refreshed,
                Err(failure) => {
                    if !failures.contains(&failure) {
                        failures.push(failure);
                    }
                    continue;
                }
            };
            let (lookup, permit, item_of) = (self.clone(), permit.clone(), item_of.clone());
            let take = move |contents: &Contents| {
                let groups = contents.table.groups().map(|(_, group)| group);
                let wanted = groups.filter(|group| {
                    lookup.selectors.iter().any(|it| metric.matches(it, group))
                        && metric.has_values(group, lookup.from_ms, lookup.to_ms)
                });
                for item in wanted.filter_map(|group| item_of(&metric, group)) {
                    // Charge twice the item's size, since B-tree nodes may be only half full.
                    let mut bytes = 2 * size_of::<T>() + bytes_of(&item);
                    if !found.insert(item) {
                        continue;
                    }
                    if found.len() > lookup.items_max
                        && let Some(last) = found.pop_last()
                    {
                        bytes = bytes.saturating_sub(2 * size_of::<T>() + bytes_of(&last));
                    }
                    Memory::of(&permit).charge(bytes)?;
                }
                Ok::<_, PromqlError>(found)
            };
            found = blocking(move || refreshed.take(take)).await?;
        }
        Ok((found, failures))
    }
}
