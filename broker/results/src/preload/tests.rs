//! Packed tables that follow their topic, against plain tables that read all of it anew.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use streamgauge_jobs::log::JobLog;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_logical_plan::declaration::{ChartReduce, ChartType};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::batch::BatchBuilder;

use crate::chart::{Chart, ChartQuery};
use crate::filter::GroupFilter;
use crate::panel::{Panel, PanelOptions, VariableValues};
use crate::promql::metrics::Times;
use crate::promql::{Query, Request};
use crate::watched::{Budget, Packing};
use crate::{Results, lock};

const MINUTE: i64 = 60_000;
const T0: i64 = 20_000 * 86_400_000;
const TUMBLING: &str = "{ tumbling: 1m }";
const COLUMNS: [&str; 5] = ["n", "total", "low", "mean", "newest"];

fn create(cluster: &MemoryCluster, topic: &str, window: &str) {
    let job = format!(
        "topic: {topic}\nfrom: {{ topic: s }}\ntime: record\nwindow: {window}\n\
         group_by: [shop, country]\naggregate: {{ n: count(*), total: sum(x), low: min(x), \
         mean: avg(x), newest: last_value(x) }}\n"
    );
    cluster.create(topic, 2, Some(&job));
}

/// Without a number, the result is retracted. Sums of the values are exact in any order.
fn write(
    cluster: &MemoryCluster,
    topic: &str,
    [shop, country]: [u8; 2],
    minute: i64,
    n: Option<i32>,
) {
    let end = T0 + minute * MINUTE;
    let (from, to) = (timestamp_text(end - MINUTE), timestamp_text(end));
    let key = format!(
        r#""window_start":"{from}","window_end":"{to}","shop":"{shop}","country":"{country}""#
    );
    let value = n.map(|n| {
        let x = |divisor: f64| match n % 7 {
            0 => "null".to_owned(),
            _ => (f64::from(n - 500) / divisor).to_string(),
        };
        let (total, low, mean, newest) = (x(4.0), x(100.0), x(1024.0), x(3.0));
        format!(r#"{{{key},"n":{n},"total":{total},"low":{low},"mean":{mean},"newest":{newest}}}"#)
    });
    let (key, mut batch) = (format!("{{{key}}}"), BatchBuilder::new());
    batch.push(
        end - 1,
        Some(key.as_bytes()),
        value.as_ref().map(String::as_bytes),
        &[],
    );
    let log = cluster.partition(topic, usize::from(shop % 2));
    log.append_committed(batch.build().unwrap());
}

fn packing(cluster: &Arc<MemoryCluster>, block_rows: usize, bytes_max: usize) -> Results {
    let mut results = Results::new(cluster.clone());
    results.packing = Packing {
        block_rows,
        budget: Arc::new(Budget::new(bytes_max)),
        cache: Arc::default(),
    };
    results
}

fn caching(cluster: &Arc<MemoryCluster>, block_rows: usize, directory: &Path) -> Results {
    let results = packing(cluster, block_rows, usize::MAX);
    drop(results.cache_in(directory.to_owned()));
    results
}

fn files(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path())
        .collect()
}

fn chart_query(from: i64, to: i64, now: i64) -> ChartQuery {
    ChartQuery {
        column: 0,
        from: T0 + from * MINUTE,
        to: T0 + to * MINUTE,
        groups_max: 3,
        points_max: 400,
        filter: GroupFilter::default(),
        now_ms: T0 + now * MINUTE,
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Writes or retracts a group's results from a minute on.
    Write([u8; 2], i64, Vec<Option<i32>>),
    /// Deletes this many records of a partition.
    Delete(usize, i64),
    Recreate,
    /// Restarts, after flipping this bit of the cache's files, or cutting them there.
    Restart(Option<(usize, bool)>),
    Ask(PanelOptions, ChartQuery),
}

fn asks() -> impl Strategy<Value = Step> {
    let by = prop::sample::subsequence(vec!["shop".to_owned(), "country".to_owned()], 0..=2);
    let shape = (prop::sample::select(ChartType::NAMED), by, any::<bool>());
    let columns = prop::sample::subsequence(Vec::from(COLUMNS.map(str::to_owned)), 1..=2);
    let time = (0..60i64, 1..60i64, prop::option::of(1..30i64));
    let points = prop::sample::select(vec![400, 13, 3]);
    let shop = prop::option::weighted(0.3, 0..3u8);
    (shape, columns, time, points, shop).prop_map(|(shape, columns, time, points_max, shop)| {
        let (((_, kind), by, takes_last), (from, length, shift)) = (shape, time);
        let has_totals = columns.iter().all(|it| COLUMNS[..3].contains(&&**it));
        let each = || vec!["shop".to_owned(), "country".to_owned()];
        let chart_query = ChartQuery {
            column: COLUMNS.iter().position(|it| *it == columns[0]).unwrap(),
            points_max,
            filter: GroupFilter {
                values: Vec::from_iter(shop.map(|shop| (0, shop.to_string()))),
                part: None,
            },
            ..chart_query(from, from + length, 120)
        };
        let options = PanelOptions {
            kind,
            columns,
            by: Some(if has_totals { by } else { each() }),
            compare_ms: shift.map(|shift| shift * MINUTE),
            reduce: [ChartReduce::Auto, ChartReduce::Last][usize::from(takes_last)],
        };
        Step::Ask(options, chart_query)
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let values = prop::collection::vec(prop::option::weighted(0.85, 1..1000i32), 1..40);
    let step = prop_oneof![
        12 => ([0..3u8, 0..2u8], 1..60i64, values)
            .prop_map(|(group, minute, values)| Step::Write(group, minute, values)),
        2 => (0..2usize, 1..30i64).prop_map(|(partition, count)| Step::Delete(partition, count)),
        1 => Just(Step::Recreate),
        4 => prop::option::weighted(0.3, any::<(usize, bool)>()).prop_map(Step::Restart),
        8 => asks(),
    ];
    prop::collection::vec(step, 10..40)
}

/// The panel, the chart, the values of a variable, and PromQL.
async fn answers(results: &Results, options: &PanelOptions, chart_query: &ChartQuery) -> String {
    let topic = results.topic("t").unwrap();
    let panel = match Panel::new(Arc::clone(&topic), options) {
        Ok(panel) => Some(results.panel(&panel, chart_query, T0).await.unwrap()),
        // Sessions have no last window in common.
        Err(_) => None,
    };
    let chart = results.chart(&topic, chart_query, T0).await.unwrap();
    let mut values = VariableValues::default();
    let collecting = results.collect_values(&topic, 1, chart_query, &mut values);
    collecting.await.unwrap();
    let mut promql = Vec::new();
    for (query, count) in [
        ("t_total", 9),
        ("avg_over_time(t_low{shop='1'}[7m])", 9),
        ("absent_over_time(t_mean[2m])", 9),
        ("t_newest[20m]", 1),
    ] {
        let times = Times {
            start_ms: chart_query.from,
            step_ms: 3 * MINUTE,
            count,
        };
        let (query, request) = (
            Query::parse(query).unwrap(),
            Request::new(times, chart_query.now_ms),
        );
        promql.push(format!(
            "{:?}",
            results.execute(&query, request).await.unwrap()
        ));
    }
    serde_json::to_string(&(panel, chart, values, promql)).unwrap()
}

async fn compare(window: &str, block_rows: usize, steps: Vec<Step>) {
    let cluster = MemoryCluster::new();
    create(&cluster, "t", window);
    let directory = tempfile::tempdir().unwrap();
    let mut packed = caching(&cluster, block_rows, directory.path());
    for step in steps {
        match step {
            Step::Write(group, first, values) => {
                for (minute, n) in (first..).zip(values) {
                    write(&cluster, "t", group, minute, n);
                }
            }
            Step::Delete(partition, count) => {
                let log = cluster.partition("t", partition);
                let start = log.stable_offset().min(log.start_offset() + count);
                log.delete_records(start).await.unwrap();
            }
            Step::Restart(damage) => {
                for (path, (bit, cuts)) in files(directory.path()).iter().zip(damage.iter().cycle())
                {
                    let mut bytes = std::fs::read(path).unwrap();
                    let at = bit / 8 % bytes.len();
                    match cuts {
                        true => bytes.truncate(at + 1),
                        false => bytes[at] ^= 1 << (bit % 8),
                    }
                    std::fs::write(path, bytes).unwrap();
                }
                packed = caching(&cluster, block_rows, directory.path());
            }
            Step::Recreate => {
                cluster.delete("t");
                create(&cluster, "t", window);
            }
            Step::Ask(options, chart_query) => {
                let now_ms = chart_query.now_ms;
                tokio::time::advance(Duration::from_secs(5)).await;
                packed.preload("t", &[], now_ms).await.unwrap();
                let plain = Results::new(cluster.clone());
                let topic = plain.topic("t").unwrap();
                plain.read(&topic, 0, now_ms, now_ms, |_| ()).await.unwrap();
                assert_eq!(
                    answers(&packed, &options, &chart_query).await,
                    answers(&plain, &options, &chart_query).await
                );
                assert_eq!(lock(&packed.tables).plain_count(), 0);
                assert_eq!(plain.packing.budget.used_bytes(), 0);
            }
        }
    }
}

proptest! {
    #![proptest_config(test_scale::cases(64))]

    #[test]
    fn a_preloaded_topic_answers_like_one_that_is_read_anew(
        window in prop::sample::select(vec![
            TUMBLING,
            "{ tumbling: 1m }\nemit: on_change",
            "{ hopping: 3m, every: 1m }",
            "{ session: 1m }",
        ]),
        block_rows in 1..20usize,
        steps in steps(),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(compare(window, block_rows, steps));
    }
}

const LAST: i64 = 2_500;

/// Each topic has one group with a count of 1 in every so many minutes.
fn cluster_with(topics: &[(&str, usize)]) -> Arc<MemoryCluster> {
    let cluster = MemoryCluster::new();
    for (topic, every) in topics {
        create(&cluster, topic, TUMBLING);
        for minute in (1..=LAST).step_by(*every) {
            write(&cluster, topic, [0, 0], minute, Some(1));
        }
    }
    cluster
}

async fn whole_chart(results: &Results, topic: &str) -> Chart {
    let (topic, chart_query) = (results.topic(topic).unwrap(), chart_query(0, LAST, LAST));
    results.chart(&topic, &chart_query, T0).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_largest_table_gives_way_and_says_so_until_there_is_room_again() {
    let cluster = cluster_with(&[("large", 1), ("other", 1), ("small", 20)]);
    let unlimited = packing(&cluster, 16, usize::MAX);
    whole_chart(&unlimited, "large").await;
    let large_bytes = unlimited.packing.budget.used_bytes();

    let bytes_max = large_bytes * 5 / 4;
    let results = packing(&cluster, 16, bytes_max);
    assert_eq!(whole_chart(&results, "large").await.since, None);
    assert_eq!(whole_chart(&results, "small").await.since, None);
    whole_chart(&results, "other").await;
    assert!(results.packing.budget.used_bytes() <= bytes_max);
    assert_eq!(whole_chart(&results, "small").await.since, None);
    for topic in ["large", "other"] {
        let chart = whole_chart(&results, topic).await;
        assert!(chart.starts[0] >= chart.since.unwrap());
        let windows = (chart.step / MINUTE) as f64;
        assert!(chart.groups[0].values.iter().all(|it| it.0 == windows));
    }

    for _ in 0..20 {
        assert!(whole_chart(&results, "large").await.since.is_some());
        tokio::time::sleep(Duration::from_secs(30)).await;
    }
    assert_eq!(whole_chart(&results, "large").await.since, None);
    assert_eq!(results.packing.budget.used_bytes(), large_bytes);
}

#[tokio::test(start_paused = true)]
async fn a_cached_history_is_read_again_when_the_table_follows_a_deletion() {
    let cluster = cluster_with(&[("t", 1)]);
    let results = Results::new(cluster.clone());
    results.preload("t", &[], T0 + LAST * MINUTE).await.unwrap();
    tokio::time::advance(Duration::from_secs(4)).await;
    whole_chart(&results, "t").await;
    let log = cluster.partition("t", 0);
    log.delete_records(1_000).await.unwrap();
    tokio::time::advance(Duration::from_secs(2)).await;
    let cached = whole_chart(&results, "t").await;
    let fresh = whole_chart(&Results::new(cluster.clone()), "t").await;
    let [cached, fresh] = [cached, fresh].map(|it| serde_json::to_string(&it).unwrap());
    assert_eq!(cached, fresh);
}

#[tokio::test]
async fn a_request_completes_a_load_that_was_cancelled_at_any_point() {
    let cluster = cluster_with(&[("t", 1)]);
    for polls in 0.. {
        let results = Results::new(cluster.clone());
        let mut loading = Box::pin(results.preload("t", &[], T0 + LAST * MINUTE));
        let (mut left, mut is_loaded) = (polls, false);
        std::future::poll_fn(|context| {
            is_loaded = loading.as_mut().poll(context).is_ready();
            left -= 1;
            match is_loaded || left < 0 {
                true => std::task::Poll::Ready(()),
                false => std::task::Poll::Pending,
            }
        })
        .await;
        drop(loading);
        let chart = whole_chart(&results, "t").await;
        let steps = chart.groups[0].values.iter().chain(&chart.groups[0].open);
        let total: f64 = steps.map(|it| it.0).filter(|it| !it.is_nan()).sum();
        assert_eq!((total, chart.since), (LAST as f64, None), "{polls}");
        if is_loaded {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_reads_on_from_the_cache_only_if_the_log_ends_as_it_did() {
    let directory = tempfile::tempdir().unwrap();
    // Each cluster has the same topic id. Only a scan would see the counts before the last.
    let total = async |count: i32, last: i32| {
        let cluster = cluster_with(&[]);
        create(&cluster, "t", TUMBLING);
        for minute in 1..=50 {
            write(
                &cluster,
                "t",
                [0, 0],
                minute,
                Some(if minute < 50 { count } else { last }),
            );
        }
        let chart = whole_chart(&caching(&cluster, 16, directory.path()), "t").await;
        let steps = chart.groups[0].values.iter().chain(&chart.groups[0].open);
        steps.map(|it| it.0 as i64).sum::<i64>()
    };
    assert_eq!(
        [total(1, 1).await, total(2, 1).await, total(2, 2).await],
        [50, 50, 100]
    );

    assert_eq!(files(directory.path()).len(), 1);
    let cleaning = Results::new(cluster_with(&[])).cache_in(directory.path().to_owned());
    tokio::time::timeout(Duration::from_secs(40), cleaning)
        .await
        .unwrap_err();
    assert!(files(directory.path()).is_empty());
}

#[tokio::test(start_paused = true)]
async fn deleted_results_leave_the_cache_and_the_others_return() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster_with(&[("t", 1), ("u", 1)]);
    let results = caching(&cluster, 16, directory.path());
    let preload = async |topic, now| {
        results
            .preload(topic, &[], T0 + now * MINUTE)
            .await
            .unwrap()
    };
    let files_after_sweep = async || {
        let sweeping = results.cache_in(directory.path().to_owned());
        let swept = tokio::time::timeout(Duration::from_secs(40), sweeping);
        swept.await.unwrap_err();
        files(directory.path()).len()
    };
    preload("t", LAST).await;
    preload("u", LAST).await;
    assert_eq!(files_after_sweep().await, 2);

    cluster.partition("t", 0).delete_records(1).await.unwrap();
    assert_eq!(files_after_sweep().await, 1);
    preload("t", LAST + 11).await;
    assert_eq!(files_after_sweep().await, 2);

    // The file is older than the tombstones that compaction keeps.
    cluster.set_compacted("u", MINUTE);
    assert_eq!(files_after_sweep().await, 1);
}
