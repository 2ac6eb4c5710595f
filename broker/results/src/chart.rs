//! Builds a topic's chart: the values of one column over time, for the largest groups.
//!
//! Time is divided into steps. A step is the distance between two window ends, or a multiple of it
//! if there would otherwise be too many points. Each value belongs to the step in which its window
//! ends. If a step has several windows of a group, `measure` merges them into one value.
//!
//! For a table, a step's value is that of the group's row at the end of the step.

use std::sync::Arc;

use indexmap::IndexMap;
use serde::{Serialize, Serializer};
use streamgauge_logical_plan::declaration::FORGET_AFTER_MS;

use super::filter::{GroupFilter, group_name};
use super::history::History;
use super::measure::{Coverage, Measure};
use super::steps::Steps;
use super::table::Group;
use super::topic::{Merge, ResultTopic};
use super::watched::{Contents, Progress};
use super::{Results, ResultsError};

/// The step widths for sessions and tables, whose results are not aligned to fixed windows.
const SESSION_STEPS_MS: [i64; 16] = [
    1_000, 2_000, 5_000, 10_000, 15_000, 30_000, 60_000, 120_000, 300_000, 600_000, 900_000,
    1_800_000, 3_600_000, 7_200_000, 21_600_000, 86_400_000,
];
/// The most points in a chart of sessions. Narrower steps would show one session each.
const SESSION_POINTS_MAX: i64 = 60;

/// The parameters of a chart.
#[derive(Debug, Clone)]
pub struct ChartQuery {
    /// The position of the column.
    pub column: usize,
    pub from: i64,
    pub to: i64,
    /// The maximum number of groups to show.
    pub groups_max: usize,
    /// The maximum number of steps.
    pub points_max: i64,
    pub filter: GroupFilter,
    pub now_ms: i64,
}

/// A column's value in each time step, for the largest groups. Times are milliseconds since the
/// epoch.
#[derive(Debug, Serialize)]
pub struct Chart {
    /// The length of a window; null for sessions and tables.
    pub window: Option<i64>,
    /// The width of a step.
    pub step: i64,
    /// How the windows of a step are merged; null if each step is one window.
    pub merged: Option<Merge>,
    /// The job's watermark; null if it is not known.
    pub watermark: Option<i64>,
    /// True if the job is receiving no records, so that its watermark does not advance.
    pub is_quiet: bool,
    /// If older results were omitted because there are too many: the time at which the chart's data
    /// begins. Otherwise null.
    pub since: Option<i64>,
    /// The start times of the steps whose windows have closed.
    pub starts: Vec<i64>,
    /// The start times of the steps that may still change.
    pub open: Vec<i64>,
    pub groups: Vec<ChartGroup>,
    /// The number of groups that are not shown.
    pub more: usize,
    /// True if some groups did not fit into memory, and are neither shown nor counted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_groups: bool,
}

#[derive(Debug, Serialize)]
pub struct ChartGroup {
    /// The group's key values as JSON; see `StoredResult::write_group`.
    #[serde(rename = "key")]
    pub values_json: String,
    pub name: String,
    pub labels: IndexMap<String, String>,
    /// One for each of [`Chart::starts`]; null where there is no result.
    pub values: Vec<Number>,
    /// One for each of [`Chart::open`].
    pub open: Vec<Number>,
}

/// A number to serialise as JSON: NaN becomes null, and whole numbers have no decimal point.
#[derive(Debug, Clone, Copy)]
pub struct Number(pub f64);

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        const EXACT: f64 = (1_i64 << 53) as f64;
        match self.0 {
            value if value.fract() == 0.0 && value.abs() < EXACT => {
                serializer.serialize_i64(value as i64)
            }
            value if value.is_finite() => serializer.serialize_f64(value),
            _ => serializer.serialize_none(),
        }
    }
}

impl ChartQuery {
    /// The start of the range to read: the chart needs the windows that end after this time.
    pub fn after_ms(&self, topic: &ResultTopic) -> i64 {
        // Go back two steps: the first may begin before the range, and the last closed window
        // before it may be shown too.
        let (step_ms, _) = self.step(topic);
        self.from.saturating_sub(step_ms.saturating_mul(2))
    }

    /// The end of the range to read: the chart needs the windows that end at or before this time.
    pub fn until_ms(&self, topic: &ResultTopic) -> i64 {
        // The last step may end after the range.
        let (step_ms, _) = self.step(topic);
        self.to.saturating_add(step_ms)
    }

    /// The width of a step, and whether a step may have several windows.
    fn step(&self, topic: &ResultTopic) -> (i64, bool) {
        let length_ms = self.to.saturating_sub(self.from).max(1);
        let points_max = self.points_max.max(1);
        let Some(distance_ms) = topic.step_ms(self.from) else {
            let wanted = match topic.is_table() {
                true => (length_ms - 1) / points_max + 1,
                false => length_ms / points_max.min(SESSION_POINTS_MAX),
            };
            let mut known = SESSION_STEPS_MS.into_iter();
            return (known.find(|step| *step >= wanted).unwrap_or(wanted), true);
        };
        let windows = (length_ms - 1) / distance_ms.saturating_mul(points_max) + 1;
        (distance_ms.saturating_mul(windows), windows > 1)
    }
}

impl Results {
    /// Reads the results that a chart needs, and builds it. `expired_until` is the time up to which
    /// retention may have deleted the results of a partition that is now empty.
    pub async fn chart(
        &self,
        topic: &Arc<ResultTopic>,
        query: &ChartQuery,
        expired_until: i64,
    ) -> Result<Chart, ResultsError> {
        let expired = topic
            .plan
            .measures()
            .without_records(query.column)
            .map(|_| expired_until);
        let range = (query.after_ms(topic), query.until_ms(topic));
        let (own, asked) = (Arc::clone(topic), query.clone());
        let make = move |contents: &Contents, history: History| {
            largest_groups(&own, contents, &asked, history)
        };
        (self.read_with_history(topic, range, query.now_ms, expired, make)).await
    }
}

/// Makes the chart from results in memory.
pub fn chart(topic: &ResultTopic, contents: &Contents, query: &ChartQuery) -> Chart {
    largest_groups(topic, contents, query, History::default())
}

/// A warning label for the chart, if its values may differ from running the query over each step's
/// records.
pub fn caveat(topic: &ResultTopic, query: &ChartQuery) -> Option<&'static str> {
    Measure::new(topic, &topic.plan.measures(), query.column).caveat_of_line(Coverage {
        has_groups: false,
        has_windows: query.step(topic).1,
        from_ms: query.after_ms(topic),
    })
}

fn largest_groups(
    topic: &ResultTopic,
    contents: &Contents,
    query: &ChartQuery,
    history: History,
) -> Chart {
    let last_end = contents.table.extent().map(|(_, last)| last);
    let closed_until = closed_until(topic, contents.progress, last_end, query.now_ms);
    let steps = Steps::new(topic, query, history.known_after(contents), closed_until);
    let measure = Measure::new(topic, &topic.plan.measures(), query.column);
    let mut groups: Vec<(f64, &str, &Group)> = contents
        .table
        .groups()
        .filter(|(_, group)| query.filter.takes(&group.labels))
        .filter_map(|(name, group)| Some((measure.rank(topic, &steps, group)?, name, group)))
        .collect();
    let more = groups.len().saturating_sub(query.groups_max);
    groups.sort_unstable_by(|(left, left_name, _), (right, right_name, _)| {
        right
            .total_cmp(left)
            .then_with(|| left_name.cmp(right_name))
    });
    groups.truncate(query.groups_max);
    let lines = groups.into_iter().map(|(_, name, group)| Line {
        values_json: name.to_owned(),
        labels: group.labels.clone(),
        values: measure.line(&contents.table, &[group], &steps),
    });
    let mut lines = Vec::from_iter(lines);
    let is_total = topic.plan.group_by.is_empty() && query.filter.takes(&[]);
    if lines.is_empty()
        && is_total
        && measure.empty.is_some()
        && shows_silence(contents, query, history)
    {
        lines.push(Line {
            values_json: String::new(),
            labels: Box::default(),
            values: vec![None; steps.ends.len()],
        });
    }
    Chart {
        more,
        ..draw(topic, contents, query, &steps, &measure, history, lines)
    }
}

/// Whether to show a total although the range has no results. That requires that the job has
/// reported part of the range, and that alert rules would not have forgotten its groups yet.
pub(super) fn shows_silence(contents: &Contents, query: &ChartQuery, history: History) -> bool {
    let until = |it: Progress| {
        it.reported
            .min(it.watermark.saturating_add(FORGET_AFTER_MS))
    };
    let known = history.known_after(contents)..contents.progress.map_or(i64::MIN, until);
    known.contains(&query.from) && !contents.lacks_groups
}

/// A group that a chart shows.
pub(super) struct Line {
    pub values_json: String,
    pub labels: Box<[Box<str>]>,
    /// The value of each step; `None` if there is no result.
    pub values: Vec<Option<f64>>,
}

pub(super) fn draw(
    topic: &ResultTopic,
    contents: &Contents,
    query: &ChartQuery,
    steps: &Steps,
    measure: &Measure,
    history: History,
    lines: Vec<Line>,
) -> Chart {
    // A step without a result is known to have had no records only after the first result, and only
    // if no results were deleted.
    let first_end = history.first_end(contents);
    let empty = |(start, end): (&i64, &i64)| {
        let is_known = *end >= first_end && !history.has_lost_from(topic, *start);
        measure.empty.filter(|_| is_known).unwrap_or(f64::NAN)
    };
    let empty = Vec::from_iter(steps.starts.iter().zip(&steps.ends).map(empty));

    let mut chart = Chart {
        window: topic.window_ms(query.to),
        step: steps.step_ms,
        merged: steps.are_merged.then_some(measure.merge),
        watermark: contents.progress.map(|progress| progress.watermark),
        is_quiet: contents.progress.is_some_and(|progress| progress.is_quiet),
        since: contents
            .is_cut
            .then_some(contents.complete_after)
            .filter(|since| *since > query.from),
        starts: Vec::new(),
        open: Vec::new(),
        groups: Vec::new(),
        more: 0,
        lacks_groups: contents.lacks_groups,
    };
    let has_values = |at: usize| {
        lines
            .iter()
            .any(|line| line.values[at].is_some_and(|it| !it.is_nan()))
    };
    let mut shown = Vec::new();
    for (at, end) in steps.ends.iter().enumerate() {
        let start = steps.starts[at];
        let is_closed = *end <= steps.complete.1;
        let known_from = if topic.is_table() { *end } else { start };
        let is_known = !contents.is_cut || known_from >= contents.complete_after;
        if is_closed && is_known {
            chart.starts.push(start);
            shown.push((at, true));
        } else if !is_closed && has_values(at) {
            chart.open.push(start);
            shown.push((at, false));
        }
    }
    for Line {
        values_json,
        labels,
        values,
    } in lines
    {
        let of = |wanted: bool| {
            let shown = shown.iter().filter(|(_, is_closed)| *is_closed == wanted);
            shown
                .map(|(at, _)| Number(values[*at].unwrap_or(empty[*at])))
                .collect()
        };
        chart.groups.push(ChartGroup {
            values_json,
            name: group_name(&labels),
            labels: topic
                .group_columns()
                .map(str::to_owned)
                .zip(labels.iter().map(|label| label.to_string()))
                .collect(),
            values: of(true),
            open: of(false),
        });
    }
    chart
}

/// The time up to which windows have closed, as the last millisecond of those windows.
pub(super) fn closed_until(
    topic: &ResultTopic,
    progress: Option<Progress>,
    last_end: Option<i64>,
    now_ms: i64,
) -> i64 {
    let last = last_end.map_or(i64::MIN, |end| end - 1);
    let reported = progress.map(|progress| progress.reported);
    match topic.has_early_results() {
        _ if topic.is_table() => i64::MAX,
        // Without early results, any result proves that its window has closed.
        false => reported.unwrap_or(i64::MIN).max(last),
        true => reported.unwrap_or(last.min(now_ms.saturating_sub(1))),
    }
}

impl Steps {
    pub fn new(
        topic: &ResultTopic,
        query: &ChartQuery,
        known_after: i64,
        closed_until: i64,
    ) -> Steps {
        let (step_ms, are_merged) = query.step(topic);
        let windows = &topic.plan.window;
        let next_window = |time: i64| windows.next_ending_after(time).map(|window| window.end());
        // Align merged steps as windows of that size would be, independently of the range.
        let anchor = next_window(0).zip(topic.step_ms(0));
        let anchor = anchor.map_or(0, |(end, distance)| end - distance);
        let next_end = |time: i64| match are_merged {
            true => {
                let before = time.saturating_sub(anchor).div_euclid(step_ms);
                Some(anchor.saturating_add((before + 1).saturating_mul(step_ms)))
            }
            false => next_window(time),
        };
        let mut steps = Steps {
            step_ms,
            are_merged,
            starts: Vec::new(),
            ends: Vec::new(),
            distance_ms: topic.step_ms(query.from),
            complete: (known_after, closed_until.saturating_add(1)),
        };
        let horizon = query.to.min(query.now_ms);
        let over_by = closed_until.saturating_add(1).min(query.to);
        let mut last_over = None;
        let mut time = query.from.saturating_sub(step_ms.saturating_mul(2));
        while let Some(end) = next_end(time)
            && end.saturating_sub(step_ms) < horizon
            && steps.ends.len() as i64 <= query.points_max.max(1).saturating_add(2)
        {
            if end > query.from {
                // If no window in the range has closed, also show the last closed one before it.
                let before = last_over.take().filter(|_| end > over_by);
                before
                    .into_iter()
                    .for_each(|before| steps.push(before, time));
                steps.push(end, time);
            } else if end <= over_by {
                last_over = Some(end);
            }
            time = end;
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::{Span, Table};
    use super::super::topic::tests::topic;
    use super::*;

    const MINUTE: i64 = 60_000;
    /// The beginning of a day.
    const T0: i64 = 20_000 * 86_400_000;

    fn contents(rows: &[(&str, i64, [f64; 2])], size: i64, watermark: i64) -> Contents {
        let mut table = Table::new(3);
        for (group, end, values) in rows {
            let end = T0 + end * MINUTE;
            let window = Span {
                start: end - size * MINUTE,
                end,
            };
            // All records have a value, so the first column is also the count of the average.
            let numbers = [values[0], values[1], values[0]];
            table.put(group, || Box::from([(*group).into()]), window, numbers);
        }
        Contents {
            table,
            complete_after: 0,
            is_cut: false,
            lacks_groups: false,
            progress: Some(Progress {
                watermark: T0 + watermark * MINUTE - 1,
                reported: T0 + watermark * MINUTE - 1,
                is_quiet: false,
            }),
        }
    }

    fn query(from: i64, to: i64) -> ChartQuery {
        ChartQuery {
            column: 0,
            from: T0 + from * MINUTE,
            to: T0 + to * MINUTE,
            groups_max: 2,
            points_max: 400,
            filter: GroupFilter::default(),
            now_ms: T0 + 60 * MINUTE,
        }
    }

    fn minutes(times: &[i64]) -> Vec<i64> {
        times.iter().map(|time| (time - T0) / MINUTE).collect()
    }

    fn values(numbers: &[Number]) -> Vec<Option<f64>> {
        let numbers = numbers.iter().map(|number| number.0);
        numbers
            .map(|number| (!number.is_nan()).then_some(number))
            .collect()
    }

    const COLUMNS: &str = "group_by: [shop]\naggregate: { n: count(*), mean: avg(x) }\n";

    #[test]
    fn a_percentile_shows_the_slowest_groups_and_not_the_busiest() {
        for column in ["approx_percentile(x, 0.99)", "round(median(x) * 1000)"] {
            let columns = COLUMNS.replace("avg(x)", &format!("'{column}'"));
            let topic = topic(&format!("window: {{ tumbling: 1m }}\n{columns}"));
            let rows = [
                ("amber", 58, [900.0, 1.0]),
                ("birch", 58, [90.0, 2.0]),
                ("cedar", 58, [1.0, 50.0]),
            ];
            let asked = ChartQuery {
                column: 1,
                ..query(55, 60)
            };
            let made = chart(&topic, &contents(&rows, 1, 59), &asked);
            assert_eq!(
                Vec::from_iter(made.groups.iter().map(|it| &*it.name)),
                ["cedar", "birch"]
            );
        }
    }

    #[test]
    fn the_largest_groups_come_first_and_missing_counts_are_zero() {
        let topic = topic(&format!("window: {{ tumbling: 1m }}\n{COLUMNS}"));
        let rows = [
            ("amber", 57, [5.0, 1.0]),
            ("amber", 59, [2.0, 3.0]),
            ("birch", 58, [9.0, 2.0]),
            ("cedar", 58, [1.0, 50.0]),
        ];
        let contents = contents(&rows, 1, 59);
        let made = chart(&topic, &contents, &query(55, 60));
        assert_eq!(minutes(&made.starts), [55, 56, 57, 58]);
        assert!(made.open.is_empty() && made.merged.is_none());
        assert_eq!(
            (made.step, made.window, made.more),
            (MINUTE, Some(MINUTE), 1)
        );
        let names: Vec<&str> = made.groups.iter().map(|group| &*group.name).collect();
        assert_eq!(names, ["birch", "amber"]);
        assert_eq!(made.groups[0].labels["shop"], "birch");
        let amber = [None, Some(5.0), Some(0.0), Some(2.0)];
        assert_eq!(values(&made.groups[1].values), amber);

        let means = ChartQuery {
            column: 1,
            ..query(55, 60)
        };
        let made = chart(&topic, &contents, &means);
        assert_eq!(made.groups[0].name, "birch", "by the number of records");
        assert_eq!(
            values(&made.groups[1].values),
            [None, Some(1.0), None, Some(3.0)]
        );
    }

    #[test]
    fn there_are_never_more_steps_than_points() {
        let topic = topic(&format!("window: {{ tumbling: 1m }}\n{COLUMNS}"));
        let rows: Vec<_> = (1..=60)
            .map(|end| ("a", end, [end as f64, end as f64]))
            .collect();
        let contents = contents(&rows, 1, 60);
        for (points_max, step) in [(400, 1), (60, 1), (59, 2), (10, 6), (1, 60)] {
            let query = ChartQuery {
                points_max,
                ..query(0, 60)
            };
            let made = chart(&topic, &contents, &query);
            assert_eq!(made.step, step * MINUTE, "{points_max}");
            let sum: f64 = values(&made.groups[0].values).into_iter().flatten().sum();
            let open: f64 = values(&made.groups[0].open).into_iter().flatten().sum();
            assert_eq!(sum + open, 60.0 * 61.0 / 2.0, "{points_max}");
        }
        let query = ChartQuery {
            points_max: 20,
            column: 1,
            ..query(0, 60)
        };
        let made = chart(&topic, &contents, &query);
        assert_eq!(made.merged, Some(Merge::Mean));
        // The last three minutes, weighted by their records.
        let weighted = (58..=60).map(|n| f64::from(n * n)).sum::<f64>() / 177.0;
        let last = values(&made.groups[0].values).last().copied().flatten();
        assert!(
            (last.unwrap() - weighted).abs() < 1e-9,
            "{last:?} {weighted}"
        );
    }

    #[test]
    fn a_window_that_is_not_over_is_open_if_it_has_early_results() {
        let window = "window: { tumbling: 10m }\nemit: on_change\n";
        let topic = topic(&format!("{window}{COLUMNS}"));
        let rows = [("a", 50, [5.0, 1.0]), ("a", 60, [2.0, 1.0])];
        let made = chart(&topic, &contents(&rows, 10, 50), &query(45, 60));
        assert_eq!(
            (minutes(&made.starts), minutes(&made.open)),
            (vec![40], vec![50])
        );
        assert_eq!(values(&made.groups[0].open), [Some(2.0)]);
        let made = chart(&topic, &contents(&rows[..1], 10, 50), &query(45, 60));
        assert!(made.open.is_empty(), "there is no result yet");
    }

    #[test]
    fn the_last_window_is_there_however_narrow_the_range() {
        let topic = topic(&format!("window: {{ tumbling: 30m }}\n{COLUMNS}"));
        let rows = [("a", 0, [1.0, 1.0]), ("a", 30, [5.0, 1.0])];
        let made = chart(&topic, &contents(&rows, 30, 55), &query(50, 55));
        assert_eq!(minutes(&made.starts), [0]);
        assert_eq!(values(&made.groups[0].values), [Some(5.0)]);
    }

    #[test]
    fn sessions_are_shown_where_they_end() {
        let topic = topic(&format!("window: {{ session: 1m }}\n{COLUMNS}"));
        let rows = [("a", 50, [5.0, 1.0]), ("a", 51, [2.0, 1.0])];
        let made = chart(&topic, &contents(&rows, 1, 52), &query(0, 60));
        assert_eq!((made.window, made.step), (None, MINUTE));
        let found = values(&made.groups[0].values);
        assert_eq!(found.iter().flatten().sum::<f64>(), 7.0);
        assert_eq!(made.starts.len(), found.len());
    }
}
