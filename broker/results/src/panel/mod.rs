//! Computes the data of a dashboard panel: several columns, combined groups, and an earlier period
//! to compare with.
//!
//! A [`Panel`] has been validated against its topic, so only columns with a recipe are combined.
//! Groups are combined window by window, before the largest are chosen and before windows are
//! merged into steps. A value that would lack some of its results is null.

mod review;
mod shape;

mod series;
mod summary;

#[cfg(test)]
mod query_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use indexmap::IndexMap;
use serde::Serialize;
use streamgauge_aggregates::incomplete::Incomplete;
use streamgauge_logical_plan::declaration::ChartType;

use super::chart::{Chart, ChartQuery, closed_until, shows_silence};
use super::history::History;
use super::table::Group;
use super::topic::ResultTopic;
use super::watched::Contents;
use super::{Results, ResultsError};
pub use review::{ChartedTopic, Review};
use series::Series;
pub use shape::{Panel, PanelOptions};
use summary::Summary;

/// The most values of a variable that are listed.
const VALUES_MAX: usize = 1_000;

#[derive(Debug, Serialize)]
pub struct PanelData {
    /// One series per column, for a line chart or for the trend of a single figure.
    series: Vec<Series>,
    /// The summary of the whole range, for all chart types except lines.
    summary: Option<Summary>,
    /// True if a group of the panel may combine several groups of the topic.
    is_combined: bool,
    /// True if the job leaves out groups by HAVING, so that combined values lack them.
    has_having: bool,
    /// True if some groups did not fit into memory. A combined panel then has no groups.
    lacks_groups: bool,
    /// True if all results of a partition were deleted, and combined values may lack some of them.
    has_emptied_partition: bool,
    #[serde(skip_serializing_if = "Incomplete::is_empty")]
    incomplete: Incomplete,
    watermark: Option<i64>,
    is_quiet: bool,
    /// The keys of the groups that are shown, in order.
    #[serde(skip)]
    keys: Vec<Vec<String>>,
}

impl PanelData {
    /// The chart of the first column, if the thresholds of alert rules apply to its values.
    pub fn uncombined_chart(&self) -> Option<&Chart> {
        let first = self.series.first().map(|series| &series.chart);
        first.filter(|_| !self.is_combined && self.summary.is_none())
    }
}

/// The values that a group column has in some topics, for the picker of a variable.
#[derive(Debug, Default, Serialize)]
pub struct VariableValues {
    values: BTreeSet<Box<str>>,
    /// True if there are further values.
    has_more: bool,
}

/// The topic's groups that are combined into one group of a panel.
type Members<'c> = Vec<&'c Group>;
/// The groups of a panel, keyed by the labels of the columns that they are grouped by, or by the
/// group's name if groups are not combined.
type Selection<'c> = BTreeMap<Vec<&'c str>, Members<'c>>;

impl Results {
    /// Computes the data for all columns of the panel. `expired_until` is the time up to which
    /// retention may have deleted the results of a partition that is now empty.
    pub async fn panel(
        &self,
        panel: &Panel,
        query: &ChartQuery,
        expired_until: i64,
    ) -> Result<PanelData, ResultsError> {
        let (topic, now_ms) = (&panel.topic, query.now_ms);
        let mut query = query.clone();
        if topic.is_table() && panel.kind != ChartType::Line {
            // Query only the current rows, since compaction may have removed earlier ones.
            (query.from, query.to) = (now_ms, now_ms);
        }
        let expired = panel.needs_history().then_some(expired_until);
        let (after_ms, until_ms) = (query.after_ms(topic), query.until_ms(topic));
        let (own, asked) = (panel.clone(), query.clone());
        let current =
            move |contents: &Contents, history: History| own.current(contents, &asked, history);
        let range = (after_ms, until_ms);
        let mut data = (self.read_with_history(topic, range, now_ms, expired, current)).await?;
        data.incomplete = self.incomplete(topic.name()).within(query.from, query.to);
        let Some(shift_ms) = panel.compare_ms.filter(|_| !data.keys.is_empty()) else {
            return Ok(data);
        };
        // Read one extra window on each side, since the shift is rounded to whole windows.
        let margin_ms = topic.step_ms(query.from).unwrap_or(0);
        let after_ms = after_ms.saturating_sub(shift_ms).saturating_sub(margin_ms);
        let until_ms = until_ms.saturating_sub(shift_ms).saturating_add(margin_ms);
        let own = panel.clone();
        let earlier = move |contents: &Contents, history: History| {
            own.compare(&mut data, contents, &query, history);
            data
        };
        (self.read_with_history(topic, (after_ms, until_ms), now_ms, expired, earlier)).await
    }

    /// Adds to `found` the values of a group column within the query's time range and group filter.
    pub async fn collect_values(
        &self,
        topic: &Arc<ResultTopic>,
        group_column: usize,
        query: &ChartQuery,
        found: &mut VariableValues,
    ) -> Result<(), ResultsError> {
        let (after_ms, until_ms) = (query.after_ms(topic), query.until_ms(topic));
        let filter = query.filter.clone();
        let collect = move |contents: &Contents| {
            let mut found = VariableValues {
                has_more: contents.lacks_groups,
                ..VariableValues::default()
            };
            let groups = contents.table.groups();
            for (_, group) in groups.filter(|(_, group)| filter.takes(&group.labels)) {
                let has_results = group.current().is_some() || group.has_rows(after_ms, until_ms);
                if let Some(label) = group.labels.get(group_column).filter(|_| has_results) {
                    found.add(label.clone());
                }
            }
            found
        };
        let own = (self.read_for_chart(topic, after_ms, until_ms, query.now_ms, collect)).await?;
        found.has_more |= own.has_more;
        own.values.into_iter().for_each(|value| found.add(value));
        Ok(())
    }
}

impl VariableValues {
    fn add(&mut self, value: Box<str>) {
        self.values.insert(value);
        if self.values.len() > VALUES_MAX {
            self.values.pop_last();
            self.has_more = true;
        }
    }
}

impl Panel {
    fn current(&self, contents: &Contents, query: &ChartQuery, history: History) -> PanelData {
        let mut selection = self.select(contents, query);
        if selection.is_empty() && self.shows_silence(contents, query, history) {
            // The only group of a topic has an empty name.
            selection.insert(Vec::from_iter(self.by.is_none().then_some("")), Vec::new());
        }
        let closed_until = self.closed_until(contents, query.now_ms);
        let is_combined = self.by.is_some();
        let after_ms = query.after_ms(&self.topic);
        let after_ms = after_ms.saturating_sub(self.compare_ms.unwrap_or(0));
        let mut data = PanelData {
            series: Vec::new(),
            summary: None,
            is_combined,
            has_having: is_combined && self.topic.plan.results.having.is_some(),
            lacks_groups: contents.lacks_groups,
            has_emptied_partition: is_combined && after_ms < history.emptied_until,
            watermark: contents.progress.map(|progress| progress.watermark),
            is_quiet: contents.progress.is_some_and(|progress| progress.is_quiet),
            keys: Vec::new(),
            incomplete: Incomplete::default(),
        };
        if self.kind != ChartType::Line {
            let (summary, keys) = self.summary(contents, &selection, query, closed_until, history);
            (data.summary, data.keys) = (Some(summary), keys);
            let is_single = data.keys.len() == 1 && self.columns.len() == 1;
            if self.kind != ChartType::Figure || !is_single || self.topic.is_table() {
                return data;
            }
            selection.retain(|key, _| data.keys.iter().any(|shown| shown == key));
        }
        let (mut series, keys) = self.series(contents, &selection, query, closed_until, history);
        if self.kind == ChartType::Line {
            data.keys.clone_from(&keys);
            let lines = members_of(&selection, &keys);
            let totals = self.totals(contents, &lines, query, closed_until, history);
            (series.iter_mut().zip(totals)).for_each(|(it, totals)| it.totals = totals);
        }
        // Omit a figure's trend unless it is for the same group as the figure.
        if keys == data.keys {
            data.series = series;
        }
        data
    }

    /// True if the panel's only group is shown even without a result in the range.
    fn shows_silence(&self, contents: &Contents, query: &ChartQuery, history: History) -> bool {
        let is_total = match &self.by {
            Some(by) => by.is_empty(),
            None => self.topic.plan.group_by.is_empty() && query.filter.takes(&[]),
        };
        let has_zeros = self.columns.iter().any(|it| it.measure.empty.is_some());
        is_total && has_zeros && shows_silence(contents, query, history)
    }

    /// Adds the values of the earlier period, whose results are in `contents`, to `data`.
    fn compare(
        &self,
        data: &mut PanelData,
        contents: &Contents,
        query: &ChartQuery,
        history: History,
    ) {
        let selection = self.select(contents, query);
        let members = members_of(&selection, &data.keys);
        // If groups did not fit into memory, treat all values as unknown: a missing group would
        // look like one without records.
        let known_after = match contents.lacks_groups {
            true => i64::MAX,
            false => history.known_after(contents),
        };
        for series in &mut data.series {
            self.compare_series(series, &contents.table, &members, known_after);
        }
        if let Some(summary) = &mut data.summary {
            self.compare_summary(summary, &contents.table, &members, known_after);
        }
    }

    fn select<'c>(&self, contents: &'c Contents, query: &ChartQuery) -> Selection<'c> {
        let mut selection = Selection::new();
        if self.by.is_some() && contents.lacks_groups {
            return selection;
        }
        let groups = contents.table.groups();
        for (name, group) in groups.filter(|(_, group)| query.filter.takes(&group.labels)) {
            let key = match &self.by {
                Some(by) => by.iter().map(|at| label(group, *at)).collect(),
                None => vec![name],
            };
            selection.entry(key).or_default().push(group);
        }
        selection
    }

    /// The time up to which the results of all windows have arrived, as their last millisecond.
    fn closed_until(&self, contents: &Contents, now_ms: i64) -> i64 {
        match contents.progress {
            // Use the job's progress: one group's result does not imply that the others' have
            // arrived.
            Some(progress) if self.by.is_some() || self.kind != ChartType::Line => {
                progress.reported
            }
            progress => {
                let last_end = contents.table.extent().map(|(_, last)| last);
                closed_until(&self.topic, progress, last_end, now_ms)
            }
        }
    }

    /// The names and values of the columns by which a panel's group is grouped.
    fn labels(&self, members: &[&Group]) -> IndexMap<String, String> {
        let names: Vec<&str> = self.topic.group_columns().collect();
        let kept = (self.by.clone()).unwrap_or_else(|| (0..names.len()).collect());
        let labels = kept.into_iter().filter_map(|at| {
            let value = label(members.first()?, at);
            Some(((*names.get(at)?).to_owned(), value.to_owned()))
        });
        labels.collect()
    }

    /// Maps a window end to the earlier period. The result is rounded to the nearest window end,
    /// since calendar windows differ in length.
    fn earlier(&self, end_ms: i64) -> i64 {
        let shifted = end_ms.saturating_sub(self.compare_ms.unwrap_or(0));
        let half = self.topic.step_ms(shifted).map(|step| step - step / 2);
        half.map_or(shifted, |half| {
            self.topic.next_end(shifted.saturating_sub(half))
        })
    }
}

fn members_of<'c>(selection: &Selection<'c>, keys: &'c [Vec<String>]) -> Vec<Members<'c>> {
    let members = keys.iter().map(|key| {
        let key = Vec::from_iter(key.iter().map(String::as_str));
        selection.get(&key).cloned().unwrap_or_default()
    });
    members.collect()
}

fn label(group: &Group, at: usize) -> &str {
    group.labels.get(at).map_or("", |label| label)
}

fn owned(key: &[&str]) -> Vec<String> {
    key.iter().map(|part| (*part).to_owned()).collect()
}
