//! The lines of a panel: each column over time, for the same groups.

use serde::Serialize;

use super::shape::Panel;
use super::summary::Totals;
use super::{Members, Selection, owned};
use crate::chart::{Chart, ChartQuery, Line, Number, draw};
use crate::history::History;
use crate::measure::Coverage;
use crate::steps::Steps;
use crate::table::{Group, Table};
use crate::watched::Contents;

/// One column of a panel.
#[derive(Debug, Serialize)]
pub(super) struct Series {
    pub column: String,
    #[serde(flatten)]
    pub chart: Chart,
    /// A label for the values, if they may differ from the query over each step's records.
    pub caveat: Option<&'static str>,
    /// For each group, the comparison period's value for each of [`Chart::starts`]. Empty without a
    /// comparison.
    pub previous: Vec<Vec<Number>>,
    /// For a line chart: each group's value over the whole time range.
    pub totals: Option<Totals>,
    /// The start and end time of each closed and open value. Empty if these follow from the chart's
    /// `step` and `window`, which is not the case for cumulative and calendar windows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub periods: Vec<(i64, i64)>,
    /// The end time of each step in [`Chart::starts`].
    #[serde(skip)]
    pub ends: Vec<i64>,
}

impl Panel {
    /// Returns a [`Series`] for each column, and the keys of the shown groups.
    pub(super) fn series(
        &self,
        contents: &Contents,
        selection: &Selection<'_>,
        query: &ChartQuery,
        closed_until: i64,
        history: History,
    ) -> (Vec<Series>, Vec<Vec<String>>) {
        let steps = Steps::new(
            &self.topic,
            query,
            history.known_after(contents),
            closed_until,
        );
        let silent = self.shows_silence(contents, query, history).then_some(0.0);
        let ranked = selection.iter().filter_map(|(key, members)| {
            let size = |group: &&Group| {
                self.columns
                    .first()?
                    .measure
                    .rank(&self.topic, &steps, group)
            };
            let sizes = members.iter().filter_map(size);
            Some((
                sizes.reduce(|sum, size| sum + size).or(silent)?,
                key,
                members,
            ))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by(|(left, ..), (right, ..)| right.total_cmp(left));
        let more = ranked.len().saturating_sub(query.groups_max);
        ranked.truncate(query.groups_max);

        let mut all = Vec::new();
        for column in &self.columns {
            let measure = &column.measure;
            let lines = ranked.iter().map(|(_, key, members)| Line {
                values_json: key.first().copied().unwrap_or_default().to_owned(),
                labels: self.labels(members).into_values().map(Box::from).collect(),
                values: measure.line(&contents.table, members, &steps),
            });
            let (topic, lines) = (&self.topic, lines.collect());
            let mut chart = draw(topic, contents, query, &steps, measure, history, lines);
            chart.more = more;
            if self.by.is_some() {
                // Blank out the oldest totals. Retention deletes from each partition independently,
                // so they may lack groups.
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
                periods: self.periods(&chart, &steps),
                chart,
                caveat: measure.caveat_of_line(Coverage {
                    has_groups: self.by.is_some(),
                    has_windows: steps.are_merged,
                    from_ms: steps
                        .bounds()
                        .0
                        .saturating_sub(self.compare_ms.unwrap_or(0)),
                }),
                previous: Vec::new(),
                totals: None,
            });
        }
        (all, ranked.iter().map(|(_, key, _)| owned(key)).collect())
    }

    fn periods(&self, chart: &Chart, steps: &Steps) -> Vec<(i64, i64)> {
        if steps.are_merged {
            return Vec::new();
        }
        let starts = || chart.starts.iter().chain(&chart.open);
        let periods = Vec::from_iter(starts().filter_map(|start| {
            let end = steps.ends.get(steps.starts.binary_search(start).ok()?)?;
            let window = self.topic.plan.window.next_ending_after(end - 1)?;
            Some((window.start(), *end))
        }));
        let mut both = starts().zip(&periods);
        match both
            .all(|(start, (from, to))| to - start == chart.step && Some(to - from) == chart.window)
        {
            true => Vec::new(),
            false => periods,
        }
    }

    /// Fills `series.previous` with the comparison period's values. It shifts the steps of the
    /// series back in time, so that each has as many windows as its counterpart.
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
            distance_ms: series.ends.first().and_then(|it| self.topic.step_ms(*it)),
            complete: (known_after, i64::MAX),
        };
        let unknown =
            (steps.starts).partition_point(|start| self.topic.next_end(*start) <= known_after);
        for members in groups {
            let values = column.measure.line(table, members, &steps).into_iter();
            let values = values.enumerate().map(|(at, value)| {
                let value = value.or(column.measure.empty).filter(|_| at >= unknown);
                Number(value.unwrap_or(f64::NAN))
            });
            series.previous.push(values.collect());
        }
    }
}
