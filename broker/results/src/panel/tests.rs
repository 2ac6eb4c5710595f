//! Panels against a naive model, and the charts that are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::documents::{Documents, parse_declarations};
use streamgauge_catalog::version::Versions;
use streamgauge_jobs::log::JobLog;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_logical_plan::declaration::{ChartReduce, ChartType, StateFormat};
use streamgauge_physical_plan::plan::{Fold, timestamp_text};
use streamgauge_protocol::batch::BatchBuilder;

use super::{ChartedTopic, Panel, PanelData, PanelOptions, Review};
use crate::Results;
use crate::chart::{ChartQuery, Number};
use crate::filter::GroupFilter;
use crate::history::History;
use crate::table::{Span, Table};
use crate::topic::ResultTopic;
use crate::topic::tests::topic;
use crate::watched::{Contents, Progress};

const MINUTE: i64 = 60_000;
const T0: i64 = 20_000 * 86_400_000;
/// The minute at which the last window ends.
const LAST: i64 = 100;
const GROUP_COLUMNS: [&str; 2] = ["shop", "country"];
const COLUMNS: &str = "group_by: [shop, country]\naggregate: { n: count(*), high: max(x) }\n";

/// The count and the maximum, by the minute at which the window ends and by group.
type Rows = BTreeMap<(i64, [u8; 2]), [i32; 2]>;

fn cluster_with(window: &str, rows: &Rows) -> Arc<MemoryCluster> {
    let cluster = MemoryCluster::new();
    let job = format!("topic: t\nfrom: {{ topic: s }}\ntime: record\nwindow: {window}\n{COLUMNS}");
    cluster.create("s", 1, None);
    cluster.create("t", 2, Some(&job));
    for ((minute, [shop, country]), [n, high]) in rows {
        let end = T0 + minute * MINUTE;
        let (from, to) = (timestamp_text(end - MINUTE), timestamp_text(end));
        let key = format!(
            r#""window_start":"{from}","window_end":"{to}","shop":"{shop}","country":"{country}""#
        );
        let value = format!(r#"{{{key},"n":{n},"high":{high}}}"#);
        let (key, mut batch) = (format!("{{{key}}}"), BatchBuilder::new());
        batch.push(end - 1, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
        let log = cluster.partition("t", usize::from(shop % 2));
        log.append_committed(batch.build().unwrap());
    }
    cluster
}

fn query(from: i64, to: i64) -> ChartQuery {
    ChartQuery {
        column: 0,
        from: T0 + from * MINUTE,
        to: T0 + to * MINUTE,
        groups_max: 5,
        points_max: 400,
        filter: GroupFilter::default(),
        now_ms: T0 + LAST * MINUTE,
    }
}

fn options(kind: ChartType, by: &[&str]) -> PanelOptions {
    PanelOptions {
        kind,
        columns: vec!["n".to_owned(), "high".to_owned()],
        by: Some(by.iter().map(|name| (*name).to_owned()).collect()),
        ..PanelOptions::default()
    }
}

async fn ask(cluster: Arc<MemoryCluster>, options: &PanelOptions, query: &ChartQuery) -> PanelData {
    ask_of(Results::new(cluster), options, query).await
}

async fn ask_of(results: Results, options: &PanelOptions, query: &ChartQuery) -> PanelData {
    let panel = Panel::new(results.topic("t").unwrap(), options).unwrap();
    // The retention explains no deletion.
    let data = results.panel(&panel, query, T0).await;
    data.unwrap()
}

fn known(numbers: &[Number]) -> Vec<Option<f64>> {
    let numbers = numbers.iter().map(|number| number.0);
    numbers.map(|it| (!it.is_nan()).then_some(it)).collect()
}

#[derive(Debug, Clone)]
struct Case {
    rows: Rows,
    /// The minute at which the first window ends.
    first: i64,
    overlaps: bool,
    by: Vec<usize>,
    shop: Option<u8>,
    from: i64,
    to: i64,
    is_past: bool,
    shift: i64,
    groups_max: usize,
    points_max: i64,
    takes_last: bool,
    is_packed: bool,
}

fn cases() -> impl Strategy<Value = Case> {
    let row = ((1..=LAST, [0..3u8, 0..3u8]), [1..50i32, -50..50i32]);
    let by = prop::sample::select(vec![vec![], vec![0], vec![1], vec![0, 1]]);
    let points_max = prop::sample::select(vec![400, 13, 7, 3]);
    let data = (prop::collection::vec(row, 0..150), 1..40i64, any::<bool>());
    let time = (0..70i64, 1..=30i64, any::<bool>(), 1..45i64);
    let shape = (by, prop::option::of(0..3u8), 1..4usize, points_max);
    (data, time, shape, any::<[bool; 2]>()).prop_map(
        |(data, time, shape, [takes_last, is_packed])| {
            let ((rows, first, overlaps), (from, length, is_past, shift)) = (data, time);
            let (by, shop, groups_max, points_max) = shape;
            // One group has a result in every window, so that the history has one clear start.
            let steady = (first..=LAST).map(|minute| ((minute, [9, 9]), [1, 0]));
            let rows = rows.into_iter().filter(|((minute, _), _)| *minute >= first);
            Case {
                rows: rows.chain(steady).collect(),
                first,
                overlaps,
                by,
                shop,
                from,
                to: from + length,
                is_past,
                shift,
                groups_max,
                points_max,
                takes_last,
                is_packed,
            }
        },
    )
}

impl Case {
    fn ask(&self, kind: ChartType) -> PanelData {
        let window = match self.overlaps {
            true => "{ hopping: 3m, every: 1m }",
            false => "{ tumbling: 1m }",
        };
        let by = Vec::from_iter(self.by.iter().map(|at| GROUP_COLUMNS[*at]));
        let options = PanelOptions {
            compare_ms: Some(self.shift * MINUTE),
            reduce: [ChartReduce::Auto, ChartReduce::Last][usize::from(self.takes_last)],
            ..options(kind, &by)
        };
        let query = ChartQuery {
            groups_max: self.groups_max,
            points_max: self.points_max,
            filter: GroupFilter {
                values: Vec::from_iter(self.shop.map(|shop| (0, shop.to_string()))),
                part: None,
            },
            now_ms: T0 + if self.is_past { 10_000 } else { LAST } * MINUTE,
            ..query(self.from, self.to)
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut results = Results::new(cluster_with(window, &self.rows));
            if self.is_packed {
                (results.plain_windows_max, results.packing.block_rows) = (0, 8);
            }
            ask_of(results, &options, &query).await
        })
    }

    /// The name of the group under which a result is shown, if it passes the filter.
    fn name(&self, group: [u8; 2]) -> Option<String> {
        let kept = Vec::from_iter(self.by.iter().map(|at| group[*at].to_string()));
        let name = if kept.is_empty() {
            "all".to_owned()
        } else {
            kept.join(" · ")
        };
        self.shop.is_none_or(|it| it == group[0]).then_some(name)
    }

    /// The value of the windows that end after one minute and up to another.
    fn value(&self, name: &str, column: usize, after: i64, until: i64) -> Option<f64> {
        let rows = self.rows.iter().filter(|((minute, group), _)| {
            after < *minute && *minute <= until && self.name(*group).as_deref() == Some(name)
        });
        let rows = Vec::from_iter(rows.map(|((minute, _), values)| (*minute, values[column])));
        // Counts of overlapping windows cannot be added, so the last one stands for them.
        let last = rows.iter().map(|(minute, _)| *minute).max();
        let counts = |minute: i64| column == 1 || !self.overlaps || Some(minute) == last;
        let values = rows.iter().filter(|it| counts(it.0)).map(|it| it.1);
        match column {
            0 => Some(f64::from(values.sum::<i32>())),
            _ => values.max().map(f64::from),
        }
    }

    fn earlier_value(&self, name: &str, column: usize, after: i64, until: i64) -> Option<f64> {
        let (after, until) = (after - self.shift, until - self.shift);
        (self.value(name, column, after, until)).filter(|_| after + 1 >= self.first)
    }
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn each_step_of_a_line_has_all_its_results_now_and_earlier(case in cases()) {
        let data = case.ask(ChartType::Line);
        prop_assert_eq!(data.series.len(), 2);
        for (column, series) in data.series.iter().enumerate() {
            let step = series.chart.step / MINUTE;
            prop_assert_eq!(series.caveat.is_some(), case.overlaps && step > 1);
            let starts = series.chart.starts.iter().map(|start| (start - T0) / MINUTE);
            let starts = Vec::from_iter(starts);
            if case.to >= case.first && case.to + step <= LAST {
                prop_assert!(starts[0] <= case.from && starts[starts.len() - 1] + step >= case.to);
                prop_assert!(case.shop.is_some() || !series.chart.groups.is_empty());
            }
            prop_assert_eq!(series.previous.len(), series.chart.groups.len());
            for (group, previous) in series.chart.groups.iter().zip(&series.previous) {
                let now = starts.iter().map(|start| {
                    let value = case.value(&group.name, column, *start, start + step);
                    value.filter(|_| start + step >= case.first)
                });
                prop_assert_eq!(known(&group.values), Vec::from_iter(now));
                let earlier = |start: &i64| {
                    case.earlier_value(&group.name, column, *start, start + step)
                };
                prop_assert_eq!(known(previous), Vec::from_iter(starts.iter().map(earlier)));
            }
        }
    }

    #[test]
    fn a_summary_has_the_largest_groups_with_all_their_results(case in cases()) {
        let summary = case.ask(ChartType::Table).summary.unwrap();
        let after = case.from.max(case.first - 1);
        let after_of = |column: usize| match case.takes_last || (case.overlaps && column == 0) {
            true => case.to - 1,
            false => after,
        };
        let rows = case.rows.keys().filter(|(minute, _)| after < *minute && *minute <= case.to);
        let names = BTreeSet::from_iter(rows.filter_map(|(_, group)| case.name(*group)));
        let mut names = Vec::from_iter(names);
        let size = |name: &String| case.value(name, 0, after_of(0), case.to).unwrap();
        names.sort_by(|left, right| size(right).total_cmp(&size(left)));
        prop_assert_eq!(summary.more, names.len().saturating_sub(case.groups_max));
        names.truncate(case.groups_max);
        let shown = Vec::from_iter(summary.groups.iter().map(|group| group.name.clone()));
        prop_assert_eq!(shown, names);
        for group in &summary.groups {
            let now = [0, 1].map(|at| case.value(&group.name, at, after_of(at), case.to));
            let earlier =
                [0, 1].map(|at| case.earlier_value(&group.name, at, after_of(at), case.to));
            prop_assert_eq!(known(&group.values), now);
            prop_assert_eq!(known(&group.previous), earlier);
            prop_assert_eq!(summary.is_partial, after > case.from);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_total_covers_a_time_that_one_partition_has_lost() {
    let rows = (1..=LAST).flat_map(|minute| [0, 1].map(|shop| ((minute, [shop, 0]), [1, 0])));
    let cluster = cluster_with("{ tumbling: 1m }", &rows.collect());
    let deleting = cluster.partition("t", 1).delete_records(94);
    deleting.await.unwrap();
    let compared = |kind| PanelOptions {
        compare_ms: Some(2 * MINUTE),
        ..options(kind, &[])
    };
    let query = query(92, LAST);
    let line = ask(cluster.clone(), &compared(ChartType::Line), &query).await;
    let from = |minute| Vec::from_iter((93..=LAST).map(|end| (end >= minute).then_some(2.0)));
    assert_eq!(known(&line.series[0].chart.groups[0].values), from(96));
    assert_eq!(known(&line.series[0].previous[0]), from(98));
    let figure = ask(cluster, &compared(ChartType::Figure), &query).await;
    let summary = figure.summary.unwrap();
    assert!(summary.is_partial);
    assert_eq!(summary.columns[0].from, Some(T0 + 95 * MINUTE));
    assert_eq!(known(&summary.groups[0].values)[0], Some(10.0));
    assert_eq!(known(&summary.groups[0].previous)[0], None);
}

#[tokio::test(start_paused = true)]
async fn a_line_has_no_zeros_where_its_partition_has_lost_results() {
    let rows = (1..=LAST).flat_map(|minute| [0, 1].map(|shop| ((minute, [shop, 0]), [1, 0])));
    let cluster = cluster_with("{ tumbling: 1m }", &rows.collect());
    let deleting = cluster.partition("t", 1).delete_records(94);
    deleting.await.unwrap();
    let (options, query) = (PanelOptions::default(), query(92, LAST));
    let panel = ask(cluster.clone(), &options, &query).await;
    let results = Results::new(cluster);
    let chart = results
        .chart(&results.topic("t").unwrap(), &query, T0)
        .await;
    for chart in [&panel.series[0].chart, &chart.unwrap()] {
        let expected = (93..=LAST).map(|end| (end >= 95).then_some(1.0));
        assert_eq!(known(&chart.groups[1].values), Vec::from_iter(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_total_is_marked_if_a_partition_has_lost_all_its_results() {
    let rows = (1..=LAST).flat_map(|minute| [0, 1].map(|shop| ((minute, [shop, 0]), [1, 0])));
    let cluster = cluster_with("{ tumbling: 1m }", &rows.collect());
    for (deleted, is_marked) in [(LAST - 1, false), (LAST, true)] {
        let deleting = cluster.partition("t", 1).delete_records(deleted);
        deleting.await.unwrap();
        for kind in [ChartType::Line, ChartType::Figure, ChartType::Bars] {
            let data = ask(cluster.clone(), &options(kind, &[]), &query(92, LAST)).await;
            assert_eq!(data.has_emptied_partition, is_marked, "{kind:?}");
        }
    }
}

/// The shop of the second partition has results only in the first ten minutes.
fn cluster_with_closed_shop() -> Arc<MemoryCluster> {
    let open = (1..=LAST).map(|minute| ((minute, [0, 0]), [1, 0]));
    let closed = (1..=10).map(|minute| ((minute, [1, 0]), [1, 0]));
    cluster_with("{ tumbling: 1m }", &open.chain(closed).collect())
}

/// The total from one minute until another, which is now, while retention keeps so many minutes.
/// With 0, it keeps all.
async fn total_with_retention(results: &Results, from: i64, now: i64, kept: i64) -> PanelData {
    // No history of an earlier request is cached.
    tokio::time::advance(Duration::from_secs(6)).await;
    let panel = Panel::new(results.topic("t").unwrap(), &options(ChartType::Line, &[])).unwrap();
    let query = ChartQuery {
        now_ms: T0 + now * MINUTE,
        ..query(from, now)
    };
    let expired_until = T0 + (now - kept) * MINUTE;
    let data = results.panel(&panel, &query, expired_until).await;
    data.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_retention_has_emptied_marks_no_total() {
    for (kept, is_marked) in [(80, false), (95, true)] {
        let cluster = cluster_with_closed_shop();
        let results = Results::new(cluster.clone());
        assert!(
            !total_with_retention(&results, 92, LAST, kept)
                .await
                .has_emptied_partition
        );
        // A retention of 95 minutes explains only half of this.
        let deleting = cluster.partition("t", 1).delete_records(10);
        deleting.await.unwrap();
        for from in [0, 92] {
            let data = total_with_retention(&results, from, LAST, kept).await;
            assert_eq!(data.has_emptied_partition, is_marked, "{kept} {from}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn totals_are_whole_from_the_time_at_which_a_partition_was_seen_empty() {
    for kept in [0, 80] {
        let cluster = cluster_with_closed_shop();
        let deleting = cluster.partition("t", 1).delete_records(10);
        deleting.await.unwrap();
        let results = Results::new(cluster);
        assert!(
            total_with_retention(&results, 52, 60, kept)
                .await
                .has_emptied_partition
        );
        assert!(
            total_with_retention(&results, 52, LAST, kept)
                .await
                .has_emptied_partition
        );
        let later = total_with_retention(&results, 92, LAST, kept).await;
        assert!(!later.has_emptied_partition, "{kept}");
        let values = known(&later.series[0].chart.groups[0].values);
        assert_eq!(values, [Some(1.0); 8], "{kept}");
    }
}

/// Two shops have a count of 1 in each of these windows, but the second lacks the last one.
fn contents(minutes: &[i64], reported: i64) -> Contents {
    let mut table = Table::new(2);
    for (shop, minutes) in [("a", minutes), ("b", &minutes[..minutes.len() - 1])] {
        for end in minutes.iter().map(|minute| T0 + minute * MINUTE) {
            let labels = || Box::from([shop.into(), "NL".into()]);
            table.put(shop, labels, Span { start: end, end }, [1.0, 0.0]);
        }
    }
    let reported = T0 + reported * MINUTE - 1;
    Contents {
        table,
        complete_after: 0,
        is_cut: false,
        lacks_groups: false,
        progress: Some(Progress {
            watermark: reported,
            reported,
            is_quiet: false,
        }),
    }
}

/// The total of a figure, whether it is open, and whether it is partial.
fn total(window: &str, contents: &Contents, from: i64) -> Option<(f64, bool, bool)> {
    let topic = Arc::new(topic(&format!("window: {window}\n{COLUMNS}")));
    let panel = Panel::new(topic, &options(ChartType::Figure, &[])).unwrap();
    let data = panel.current(contents, &query(from, LAST), History::default());
    let summary = data.summary.unwrap();
    let total = summary.groups.first()?.values[0].0;
    Some((total, summary.is_open, summary.is_partial))
}

#[test]
fn a_total_leaves_out_what_is_not_all_in_memory() {
    let of = |contents: &Contents| total("{ tumbling: 1m }", contents, 96);
    let mut contents = contents(&[97, 98, 99, 100], 99);
    assert_eq!(of(&contents), Some((6.0, false, false)));
    (contents.is_cut, contents.complete_after) = (true, T0 + 98 * MINUTE);
    assert_eq!(of(&contents), Some((2.0, false, true)));
    contents.lacks_groups = true;
    assert_eq!(of(&contents), None);
}

#[test]
fn a_total_is_zero_in_a_range_without_results_once_the_job_has_reported_it() {
    let of = |reported| total("{ tumbling: 1m }", &contents(&[10, 11], reported), 90);
    assert_eq!((of(99), of(11)), (Some((0.0, false, false)), None));
}

#[test]
fn the_default_column_of_a_total_is_a_plain_aggregate() {
    let columns = "group_by: [shop]\naggregate: { per_second: n / 60, n: count(*) }";
    let topic = Arc::new(topic(&format!("window: {{ tumbling: 1m }}\n{columns}\n")));
    let mut options = options(ChartType::Figure, &[]);
    options.columns.clear();
    assert_eq!(Panel::new(topic, &options).unwrap().first_column(), 1);
}

#[test]
fn a_line_has_the_periods_of_windows_that_differ_in_length() {
    let periods = |window: &str| {
        let topic = Arc::new(topic(&format!("window: {window}\n{COLUMNS}")));
        let panel = Panel::new(topic, &PanelOptions::default()).unwrap();
        let mut data = panel.current(&contents(&[60, 61], 99), &query(59, 61), History::default());
        data.series.remove(0).periods
    };
    let expected = [(0, 60), (60, 61)].map(|(from, to)| (T0 + from * MINUTE, T0 + to * MINUTE));
    assert_eq!(periods("{ cumulative: 1h, every: 1m }"), expected);
    assert!(periods("{ hopping: 3m, every: 1m }").is_empty());
}

#[test]
fn a_range_within_one_window_has_the_open_window_or_the_last_one() {
    let early = "{ tumbling: 1h }\nemit: on_change";
    let open = contents(&[60, 120], 95);
    assert_eq!(total(early, &open, 90), Some((1.0, true, false)));
    assert_eq!(total(early, &open, 50), Some((2.0, false, false)));
    let closed = contents(&[0, 60], 95);
    let found = total("{ tumbling: 1h }", &closed, 90);
    assert_eq!(found, Some((1.0, false, false)));
}

#[test]
fn a_week_before_a_local_day_is_a_local_day_across_a_change_of_the_clocks() {
    let window = "window: { tumbling: 1d, time_zone: Europe/Berlin }";
    let options = PanelOptions {
        compare_ms: Some(7 * 24 * 60 * MINUTE),
        ..options(ChartType::Line, &[])
    };
    let panel = Panel::new(Arc::new(topic(&format!("{window}\n{COLUMNS}"))), &options).unwrap();
    let time = |text: &str| text.parse::<jiff::Timestamp>().unwrap().as_millisecond();
    for (end, earlier) in [
        ("2026-04-01T00:00+02:00", "2026-03-25T00:00+01:00"),
        ("2026-10-28T00:00+01:00", "2026-10-21T00:00+02:00"),
    ] {
        assert_eq!(panel.earlier(time(end)), time(earlier));
    }
}

const JOBS: &str = "\
topic: windows
from: { topic: s }
time: record
group_by: [shop, host]
window: { tumbling: 1m }
aggregate:
  n: count(*)
  total: sum(x)
  low: min(x)
  mean: avg(x)
  share: total / n
  p99: approx_percentile(x, 0.99)
  users: count(distinct u)
  amounts: sum(distinct x)
  newest: last_value(x)
configs: { retention.ms: 604800000 }
---
topic: rows
from: { topic: s }
group_by: [shop]
aggregate: { n: count(*) }
having: n > 1
---
topic: sessions
from: { topic: s }
time: record
group_by: [shop]
window: { session: 1m }
aggregate: { n: count(*) }
---
topic: sets
sql: SELECT shop, host, count(*) AS n FROM s GROUP BY ROLLUP (shop, host)
---
topic: steps
sql: SELECT host, x - LAG(x) OVER (PARTITION BY host ORDER BY _timestamp) AS step FROM s
";

/// The errors and warnings of a dashboard with one chart.
fn review(rest: &str) -> String {
    let jobs = parse_declarations(JOBS, "jobs").unwrap();
    let text = format!("dashboard: d\ncharts:\n  - {rest}\n");
    let dashboard = match Documents::parse(&text, "f") {
        Ok(mut documents) => documents.dashboards.remove(0),
        Err(errors) => return format!("error {}", errors[0]),
    };
    let review = Review::of(&dashboard, "f", |topic| {
        let job = jobs.iter().find(|job| job.topic == topic)?;
        Some(ChartedTopic::declared(job, |_| SourceTopic::Plain, None).unwrap())
    });
    let errors = review.errors.iter().map(|error| format!("error {error}"));
    let warnings = review.warnings.iter().map(|it| format!("warning {it}"));
    Vec::from_iter(errors.chain(warnings)).join("\n")
}

#[test]
fn only_columns_with_an_exact_total_are_combined() {
    for column in ["n", "total", "low", "share", "mean"] {
        let chart = format!("{{ topic: windows, column: {column}, by: [shop] }}");
        assert_eq!(review(&chart), "");
    }
    for column in ["p99", "users", "amounts", "newest"] {
        let chart = |rest| {
            review(&format!(
                "{{ topic: windows, columns: [n, {column}], {rest} }}"
            ))
        };
        let found = chart("by: shop");
        let start = format!("error f:3:5: chart 1: column {column} of topic windows cannot be");
        assert!(found.starts_with(&start), "{found}");
        assert!(found.ends_with("in a job with group_by: [shop]"), "{found}");
        assert!(chart("type: figure").contains("write by: [shop, host]"));
        assert_eq!(chart("type: figure, by: [host, shop]"), "");
    }
}

#[test]
fn a_chart_that_does_not_fit_its_topic_is_refused_or_warned_of() {
    for (chart, start, part) in [
        ("windows, by: [shpo]", "error", "are [shop, host]"),
        ("windows, columns: [m]", "error", "no column m"),
        ("windows, column: m", "warning", "no column m"),
        (
            "windows, column: n, columns: [n]",
            "error",
            "cannot be combined",
        ),
        ("windows, columns: [n, n]", "error", "twice"),
        ("windows, unit: { m: EUR }", "error", "unit names m"),
        ("windows, unit: currency", "error", "such as EUR"),
        ("windows, compare: 10s", "error", "shorter than"),
        ("windows, compare: 1M", "error", "minutes or months"),
        ("windows, compare: 1w", "warning", "too short"),
        ("windows, largest: 11", "error", "1 to 10"),
        (
            "windows }\nvariables: [shpo]\n#",
            "warning",
            "filters nothing",
        ),
        ("windows, stack: true, column: mean", "warning", "no total"),
        ("windows, stack: true, zero: false", "error", "at zero"),
        ("windows, stack: true, type: bars", "error", "type: line"),
        ("windows, zero: 5", "error", "not one of true, false"),
        (
            "windows }\nrange: { from: now-1h, to: now",
            "error",
            "must be a time",
        ),
        (
            "windows }\nrange: { from: 2026-01-02, to: 2026-01-01",
            "error",
            "before to",
        ),
        ("rows, compare: 1d", "error", "compacted"),
        ("rows, by: []", "error", "compacted"),
        ("rows, type: figure", "warning", "HAVING"),
        ("sessions, type: figure, reduce: last", "error", "in common"),
        ("sets, type: bars, by: [shop]", "error", "topic sets"),
        ("steps, type: bars, by: [shop]", "error", "are [host]"),
    ] {
        let found = review(&format!("{{ topic: {chart} }}"));
        let is_expected = found.starts_with(start) && found.contains(part);
        assert!(is_expected, "{chart}: {found}");
    }
    for chart in [
        "windows, compare: 6d, type: table, largest: 50, by: []",
        "windows, stack: true",
        "sessions, type: figure, compare: 1h",
        "missing, by: [x] }\nvariables: [x]\n#",
    ] {
        assert_eq!(review(&format!("{{ topic: {chart} }}")), "", "{chart}");
    }
}

#[test]
fn increases_are_added_over_time_only_if_no_step_lies_between_windows() {
    for (window, is_legacy, is_total) in [
        ("{ tumbling: 1m }", false, true),
        ("{ tumbling: 1d, time_zone: Europe/Berlin }", false, true),
        ("{ tumbling: 1m }", true, false),
        ("{ hopping: 1m, every: 5m }", false, false),
    ] {
        let text = format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: record\nwindow: {window}\n\
             aggregate: {{ n: increase(x) }}\n"
        );
        let format = if is_legacy {
            StateFormat::LEGACY
        } else {
            StateFormat::CURRENT
        };
        let mut derived = topic(&format!("window: {window}\n{COLUMNS}")).derived;
        derived.versions = Versions::first(format.apply_to(text), 1).into();
        let topic = Arc::new(ResultTopic::new(derived).unwrap());
        let panel = Panel::new(Arc::clone(&topic), &PanelOptions::default()).unwrap();
        let along = panel.columns[0]
            .measure
            .over_windows
            .as_ref()
            .and_then(|it| it.fold);
        assert_eq!(along, is_total.then_some(Fold::Sum), "{window}");
        for (reduce, is_warned) in [("", !is_total), ("reduce: last", false)] {
            let text = format!("dashboard: d\ncharts: [{{ topic: t, type: figure, {reduce} }}]\n");
            let dashboard = &Documents::parse(&text, "f").unwrap().dashboards[0];
            let find = |_: &str| Some(ChartedTopic::new(Arc::clone(&topic), None));
            let warnings = Review::of(dashboard, "f", find).warnings.join("\n");
            assert_eq!(warnings.contains("misses the steps"), is_warned, "{window}");
        }
    }
}

#[test]
fn the_count_and_the_sum_of_a_histogram_have_totals() {
    let totals = |window: &str, expression: &str| {
        let topic = Arc::new(topic(&format!(
            "window: {window}\ngroup_by: [shop]\naggregate:\n  h: histogram_increase(*)\n  \
             all: histogram_merge(x)\n  newest: last_value(x)\n  n: {expression}\n"
        )));
        let options = PanelOptions {
            columns: vec!["n".to_owned()],
            ..PanelOptions::default()
        };
        let column = Panel::new(topic, &options).unwrap().columns.remove(0);
        [column.measure.over_groups, column.measure.over_windows]
            .map(|it| it.and_then(|it| it.fold) == Some(Fold::Sum))
    };
    for (expression, is_total) in [
        ("histogram_count(h)", true),
        ("HISTOGRAM_SUM(h)", true),
        ("histogram_count(\"all\")", true),
        ("histogram_count(histogram_increase(*))", true),
        ("histogram_sum(Histogram_Merge(y))", true),
        (
            "histogram_count(histogram_increase(*) filter (where a = ')'))",
            true,
        ),
        ("histogram_count(newest)", false),
        ("histogram_quantile(0.5, h)", false),
        ("histogram_sum(h) / histogram_count(h)", false),
        (
            "histogram_sum(histogram_merge(y)) / histogram_count(h)",
            false,
        ),
    ] {
        let found = totals("{ tumbling: 1m }", expression);
        assert_eq!(found, [is_total; 2], "{expression}");
        let found = totals("{ hopping: 3m, every: 1m }", expression);
        assert_eq!(found, [is_total, false], "{expression}");
    }
}

#[test]
fn a_column_of_text_is_no_default() {
    let columns = "aggregate: { name: max(upper(page)), n: count(*), high: max(x) }";
    let topic = Arc::new(topic(&format!("window: {{ tumbling: 1m }}\n{columns}\n")));
    let names = |kind| {
        let options = PanelOptions {
            kind,
            ..PanelOptions::default()
        };
        let panel = Panel::new(Arc::clone(&topic), &options).unwrap();
        Vec::from_iter(panel.columns.into_iter().map(|column| column.name))
    };
    assert_eq!(names(ChartType::Figure), ["n"]);
    assert_eq!(names(ChartType::Table), ["n", "high"]);
}
