//! The lines of a panel: each column over time, for the same groups.

use serde::Serialize;

use super::history::History;
use super::shape::{Combine, Panel, PanelColumn};
use super::{Members, Selection, owned};
use crate::chart::{Chart, ChartQuestion, Number, Steps, draw};
use crate::table::{Group, Span, Table};
use crate::topic::Merge;
use crate::watched::Contents;

/// One column of a panel.
#[derive(Debug, Serialize)]
pub(super) struct Series {
    pub column: String,
    #[serde(flatten)]
    pub chart: Chart,
    /// For each group, the earlier value of each of [`Chart::starts`]. Empty without a comparison.
    pub previous: Vec<Vec<Number>>,
    /// The end of each of [`Chart::starts`].
    #[serde(skip)]
    pub ends: Vec<i64>,
}

impl Panel {
    /// Also returns the keys of the shown groups.
    pub(super) fn series(
        &self,
        contents: &Contents,
        selection: &Selection<'_>,
        question: &ChartQuestion,
        closed_until: i64,
        history: History,
    ) -> (Vec<Series>, Vec<Vec<String>>) {
        let steps = Steps::new(&self.topic, question, closed_until);
        let ranked = selection.iter().filter_map(|(key, members)| {
            let size = |group: &&Group| steps.rank(&self.topic, self.first_column(), group);
            let sizes = members.iter().filter_map(size);
            Some((sizes.reduce(|sum, size| sum + size)?, key, members))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by(|(left, ..), (right, ..)| right.total_cmp(left));
        let more = ranked.len().saturating_sub(question.groups_max);
        ranked.truncate(question.groups_max);

        let mut all = Vec::new();
        for column in &self.columns {
            let combine = |members: &[&Group]| self.combined(members, column, &steps);
            let tables = Vec::from_iter(ranked.iter().map(|(_, _, members)| combine(members)));
            let groups = ranked.iter().zip(&tables).filter_map(|(ranked, table)| {
                let (size, key, members) = ranked;
                let name = key.first().copied().unwrap_or_default();
                Some((*size, name, one_group(members, table.as_ref())?))
            });
            let question = ChartQuestion {
                column: column.at,
                ..question.clone()
            };
            let groups = Vec::from_iter(groups);
            let mut chart = draw(&self.topic, contents, &question, closed_until, &groups);
            chart.more = more;
            if self.by.is_some() {
                // Retention deletes in each partition by itself, so older totals may lack groups.
                let is_partial = |start: &i64| self.next_end(*start) <= history.deleted_until;
                let partial = chart.starts.partition_point(is_partial);
                for (group, (_, _, members)) in chart.groups.iter_mut().zip(&ranked) {
                    group.labels = self.labels(members);
                    let values = group.values.iter_mut().take(partial);
                    values.for_each(|value| *value = Number(f64::NAN));
                }
            }
            let end = |start: &i64| steps.ends.get(steps.starts.binary_search(start).ok()?);
            all.push(Series {
                column: column.name.clone(),
                ends: chart.starts.iter().filter_map(end).copied().collect(),
                chart,
                previous: Vec::new(),
            });
        }
        (all, ranked.iter().map(|(_, key, _)| owned(key)).collect())
    }

    /// Moves the steps of the series back, so that each has as many windows as its counterpart.
    pub(super) fn compare_series(
        &self,
        series: &mut Series,
        groups: &[Members<'_>],
        known_after: i64,
    ) {
        let Some(column) = self.columns.iter().find(|it| it.name == series.column) else {
            return;
        };
        let moved = |times: &[i64]| times.iter().map(|time| self.earlier(*time)).collect();
        let steps = Steps {
            step_ms: series.chart.step,
            are_merged: series.chart.merged.is_some(),
            starts: moved(&series.chart.starts),
            ends: moved(&series.ends),
        };
        let merge = series.chart.merged.unwrap_or(Merge::Last);
        let unknown = (steps.starts).partition_point(|start| self.next_end(*start) <= known_after);
        for members in groups {
            let table = self.combined(members, column, &steps);
            let values = match one_group(members, table.as_ref()) {
                Some(group) => steps.merge(group, merge, column.at, self.topic.records_column),
                None => vec![f64::NAN; steps.ends.len()],
            };
            let values = values
                .into_iter()
                .enumerate()
                .map(|(at, value)| match value {
                    _ if at < unknown => Number(f64::NAN),
                    value if value.is_nan() && column.is_zero_without_records => Number(0.0),
                    value => Number(value),
                });
            series.previous.push(values.collect());
        }
    }

    /// A table whose only group has the combined column of each window. `None` if the panel
    /// combines no groups.
    fn combined(&self, members: &[&Group], column: &PanelColumn, steps: &Steps) -> Option<Table> {
        let across = self.by.as_ref().and(column.across)?;
        let (after, until) = (steps.starts.first(), steps.ends.last());
        let (after, until) = (after.copied().unwrap_or(0), until.copied().unwrap_or(0));
        let (mut totals, mut scratch) = (Vec::new(), Vec::new());
        for group in members {
            let rows = group.rows(after, until);
            let rows = rows.filter_map(|(span, values)| Some((span.end, *values.get(column.at)?)));
            add_rows(&totals, rows, across, &mut scratch);
            std::mem::swap(&mut totals, &mut scratch);
        }
        let labels = self.labels(members);
        let labels = || labels.values().map(|label| Box::from(&**label)).collect();
        let mut table = Table::new(column.at + 1);
        for (end, total) in totals {
            let values = std::iter::repeat_n(f64::NAN, column.at).chain([total]);
            table.put("", labels, Span { start: end, end }, values);
        }
        Some(table)
    }
}

/// The combined group if there is one, and otherwise the only member.
fn one_group<'g>(members: &[&'g Group], combined: Option<&'g Table>) -> Option<&'g Group> {
    match combined {
        Some(table) => table.groups().next().map(|(_, group)| group),
        None => members.first().copied(),
    }
}

/// Merges two lists of window ends with values, each in the order of its ends.
fn add_rows(
    totals: &[(i64, f64)],
    rows: impl Iterator<Item = (i64, f64)>,
    across: Combine,
    merged: &mut Vec<(i64, f64)>,
) {
    merged.clear();
    let mut totals = totals.iter().copied().peekable();
    for (end, value) in rows {
        while let Some(before) = totals.next_if(|(other, _)| *other < end) {
            merged.push(before);
        }
        let total = totals.next_if(|(other, _)| *other == end);
        let total = total.map_or(value, |(_, total)| across.of(total, value));
        merged.push((end, total));
    }
    merged.extend(totals);
}
