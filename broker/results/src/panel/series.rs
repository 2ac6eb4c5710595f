//! The lines of a panel: each column over time, for the same groups.

use serde::Serialize;

use super::across::by_window;
use super::shape::{Panel, PanelColumn};
use super::{Members, Selection, owned};
use crate::chart::{Chart, ChartQuestion, Line, Number, Steps, draw, merge_of};
use crate::history::History;
use crate::table::{Group, Table};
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
            let lines = ranked.iter().map(|(_, key, members)| Line {
                values_json: key.first().copied().unwrap_or_default().to_owned(),
                labels: self.labels(members).into_values().map(Box::from).collect(),
                values: self.line(&contents.table, members, column, &steps),
            });
            let question = ChartQuestion {
                column: column.at,
                ..question.clone()
            };
            let (topic, lines) = (&self.topic, lines.collect());
            let mut chart = draw(topic, contents, &question, closed_until, history, lines);
            chart.more = more;
            if self.by.is_some() {
                // Retention deletes in each partition by itself, so older totals may lack groups.
                let is_partial = |start: &i64| history.has_lost_from(topic, *start);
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
        table: &Table,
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
        let unknown =
            (steps.starts).partition_point(|start| self.topic.next_end(*start) <= known_after);
        for members in groups {
            let values = self
                .line(table, members, column, &steps)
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

    /// The value of a group of the panel for each step; NaN if there is no result.
    fn line(
        &self,
        table: &Table,
        members: &[&Group],
        column: &PanelColumn,
        steps: &Steps,
    ) -> Vec<f64> {
        let Some(across) = self.by.as_ref().and(column.across) else {
            return match members.first() {
                Some(group) => steps.values(&self.topic, column.at, group),
                None => vec![f64::NAN; steps.ends.len()],
            };
        };
        let combine = |after, until| by_window(members, after, until, column.at, across);
        let totals = table.combined(members, (column.at, across as u8), steps.bounds(), combine);
        steps.merge(&totals, merge_of(&self.topic, column.at), &[])
    }
}
