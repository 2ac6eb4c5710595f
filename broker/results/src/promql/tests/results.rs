//! What the results of jobs and the alerts mean as series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use streamgauge_jobs::test_util::Random;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::batch::BatchBuilder;

use super::*;
use crate::Results;
use crate::promql::{AlertSpan, Request};

/// The minute 0 of these tests.
const T0: i64 = 20_000 * 24 * 60;
const NOW: i64 = 600;
const TUMBLING: &str = "time: record\nwindow: { tumbling: 1m }\nallowed_lateness: 10m\n";
const HOPPING: &str = "time: record\nwindow: { hopping: 5m, every: 1m }\n";

/// The topic `sales`, with results that the test writes.
struct World {
    cluster: Arc<MemoryCluster>,
    results: Results,
    alerts: Vec<AlertSpan>,
    alerts_from_ms: Option<i64>,
}

fn time_ms(minute: i64) -> i64 {
    (T0 + minute) * MINUTE
}

impl World {
    fn new(windows: &str) -> World {
        let declaration = format!(
            "topic: sales\nfrom: {{ topic: orders }}\ngroup_by: [shop]\n{windows}\
             aggregate: {{ revenue: sum(amount) }}\n"
        );
        let cluster = MemoryCluster::new();
        cluster.create("orders", 1, None);
        cluster.create("sales", 1, Some(&declaration));
        World {
            results: Results::new(cluster.clone()),
            cluster,
            alerts: Vec::new(),
            alerts_from_ms: None,
        }
    }

    /// Appends the result of the window that ends at a minute, or retracts it.
    fn write(&self, shop: &str, minute: i64, revenue: Option<u64>) {
        let [start, end] = [minute - 1, minute].map(|minute| timestamp_text(time_ms(minute)));
        let mut fields = format!("\"shop\":\"{shop}\"");
        if !self.results.topic("sales").unwrap().is_table() {
            fields += &format!(",\"window_start\":\"{start}\",\"window_end\":\"{end}\"");
        }
        let key = format!("{{{fields}}}");
        let value = revenue.map(|revenue| format!("{{{fields},\"revenue\":{revenue}}}"));
        let value = value.as_deref().map(str::as_bytes);
        let mut batch = BatchBuilder::new();
        batch.push(time_ms(minute) - 1, Some(key.as_bytes()), value, &[]);
        let log = self.cluster.partition("sales", 0);
        log.append_committed(batch.build().unwrap());
    }

    /// The result in short, and its warnings.
    async fn query(&self, text: &str, minute: i64, count: usize) -> (String, String) {
        let query = Query::parse(text).unwrap();
        let mut request = Request::new(minutes(T0 + minute, count), time_ms(NOW));
        request.alerts.clone_from(&self.alerts);
        request.alerts_from_ms = self.alerts_from_ms;
        match self.results.execute(&query, request).await {
            Ok(evaluation) => (short(Ok(evaluation.data)), evaluation.warnings.concat()),
            Err(error) => (error.to_string(), String::new()),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sum_over_time_has_the_latest_revision_of_each_window_once() {
    for seed in 0..test_scale::count(3, 20) {
        let mut random = Random(seed);
        let world = World::new(TUMBLING);
        let mut model = BTreeMap::new();
        for newest in NOW - 60..=NOW {
            for _ in 0..random.below(4) {
                let shop = ["amber", "birch"][random.below(2) as usize];
                let minute = newest - random.below(5) as i64;
                let revenue = (random.below(6) > 0).then(|| 1 + random.below(100));
                world.write(shop, minute, revenue);
                model.insert((minute, shop), revenue);
            }
            if random.below(6) > 0 {
                continue;
            }
            tokio::time::advance(Duration::from_secs(1)).await;
            let (end, length) = (newest - random.below(9) as i64, 1 + random.below(70) as i64);
            let within = model.range((end - length + 1, "")..(end + 1, ""));
            let sum: u64 = within.filter_map(|(_, revenue)| *revenue).sum();
            let query = format!("sum(sum_over_time(sales_revenue[{length}m])) or vector(0)");
            let expected = (format!(": {sum}"), String::new());
            assert_eq!(world.query(&query, end, 1).await, expected, "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_has_no_early_result() {
    let world = World::new(&format!("{TUMBLING}emit: on_change\n"));
    world.write("amber", NOW, Some(1));
    world.write("amber", NOW + 1, Some(10));
    let (sums, _) = world
        .query("sum_over_time(sales_revenue[1h])", NOW, 2)
        .await;
    assert_eq!(sums, "amber: 1 1");
}

#[tokio::test(start_paused = true)]
async fn a_range_fails_if_its_results_do_not_fit() {
    let mut world = World::new(TUMBLING);
    world.results.bytes_max = 4_000 * crate::TABLES_MIN;
    for minute in 1..=NOW {
        world.write("amber", minute, Some(1));
    }
    let (packed, _) = world
        .query("sum_over_time(sales_revenue[9h])", NOW, 1)
        .await;
    assert_eq!(packed, "amber: 540");
    crate::lock(&world.results.tables).known.clear();
    world.results.packing.budget = Arc::new(crate::watched::Budget::new(0));
    for range in ["[9h]", "[9h:1m]"] {
        let query = format!("max_over_time(sales_revenue{range})");
        let (refusal, _) = world.query(&query, NOW, 1).await;
        assert!(refusal.contains("query a rollup"), "{refusal}");
    }
    let (values, warning) = world.query("sales_revenue", 1, NOW as usize).await;
    assert!(
        values.contains(": - ") && values.ends_with(" 1"),
        "{values}"
    );
    assert!(warning.contains("fit into memory"), "{warning}");

    // A dashboard keeps the topic in memory, and longer ranges that fit still work.
    for _ in 0..5 {
        tokio::time::advance(Duration::from_secs(31)).await;
        let (sum, _) = world
            .query("sum_over_time(sales_revenue[5m])", NOW, 1)
            .await;
        assert_eq!(sum, "amber: 5");
    }
    let (sum, _) = world
        .query("sum_over_time(sales_revenue[1h])", NOW, 1)
        .await;
    assert_eq!(sum, "amber: 60");
}

/// The window that ends at this minute has too many groups.
async fn overfull(minute: i64) -> World {
    let mut world = World::new(TUMBLING);
    world.results.bytes_max = 4_000 * crate::TABLES_MIN;
    world.results.packing.budget = Arc::new(crate::watched::Budget::new(0));
    for shop in 0..100 {
        world.write(&format!("shop-{shop}"), minute, Some(1));
    }
    let (refusal, _) = world
        .query("sum_over_time(sales_revenue[1h])", NOW, 1)
        .await;
    assert!(refusal.contains("a job with fewer groups"), "{refusal}");
    world
}

#[tokio::test(start_paused = true)]
async fn ranges_after_a_window_with_too_many_groups_are_complete() {
    let world = overfull(NOW - 2).await;
    world.write("amber", NOW - 1, Some(3));
    world.write("birch", NOW, Some(4));
    tokio::time::advance(Duration::from_secs(1)).await;
    let sum = |range: &str| format!("sum(sum_over_time(sales_revenue[{range}]))");
    assert_eq!(world.query(&sum("2m"), NOW, 1).await.0, ": 7");
    let (refusal, _) = world.query(&sum("3m"), NOW, 1).await;
    assert!(refusal.contains("choose a shorter time"), "{refusal}");

    // Without a later result, the window leaves memory once nobody asks for it.
    let (world, mut answer) = (overfull(NOW - 30).await, None);
    for _ in 0..5 {
        tokio::time::advance(Duration::from_secs(31)).await;
        answer = Some(world.query(&sum("2m"), NOW, 1).await);
    }
    assert_eq!(answer, Some((String::new(), String::new())));
}

#[tokio::test(start_paused = true)]
async fn a_table_has_values_but_no_ranges() {
    let world = World::new("");
    world.write("amber", 10, Some(5));
    world.write("amber", NOW - 2, Some(7));
    let (age, _) = world
        .query("time() - timestamp(sales_revenue)", NOW, 1)
        .await;
    assert!(age.starts_with("amber: 120.00"), "{age}");
    let (refusal, _) = world.query("increase(sales_revenue[1h])", NOW, 1).await;
    assert!(refusal.contains("sales is a table"), "{refusal}");
    let (least, warning) = world
        .query("min_over_time(sales_revenue[1h:])", NOW, 1)
        .await;
    assert_eq!(least, "amber: 5");
    assert!(warning.contains("compaction"), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn functions_that_do_not_suit_a_column_get_a_warning() {
    for (windows, query, expected) in [
        (TUMBLING, "rate(sales_revenue[5m])", "is no counter"),
        (
            TUMBLING,
            "sum_over_time(sum(sales_revenue)[1h:])",
            "repeat or skip",
        ),
        (TUMBLING, "sum_over_time((sales_revenue > bool 5)[1h:])", ""),
        (TUMBLING, "deriv(sales_revenue[5m]) + sales_revenue", ""),
        (HOPPING, "sum_over_time(sales_revenue[1h])", "overlap"),
        (HOPPING, "max_over_time(sales_revenue[1h])", ""),
    ] {
        let (_, warning) = World::new(windows).query(query, NOW, 1).await;
        assert!(warning.contains(expected), "{query}: {warning}");
        assert_eq!(warning.is_empty(), expected.is_empty(), "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn extreme_times_do_not_overflow() {
    let mut world = World::new(TUMBLING);
    world.write("amber", NOW, Some(1));
    world.alerts = vec![AlertSpan::new([], "firing", time_ms(NOW), None)];
    for shift in [
        "offset 1e30",
        "offset -1e30",
        "@ 1e30",
        "@ -1e30 offset 1e30",
    ] {
        for range in ["[1e30]", "[1m]", "[1e30:1e30]", "[1m:1s]", "[1e30:1ms]"] {
            for metric in ["sales_revenue", "ALERTS"] {
                let inner = format!("predict_linear({metric}{range} {shift}, 1)");
                let query = format!("count({metric} {shift} or rate({inner}[2m:] {shift})) < 0");
                let (result, _) = world.query(&query, NOW, 3).await;
                assert!(
                    result.is_empty() || result.contains("steps"),
                    "{query}: {result}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_alert_is_1_while_its_state_lasts() {
    let mut world = World::new(TUMBLING);
    world.write("amber", NOW, Some(7));
    let span =
        |shop, state, from_ms, to_ms| AlertSpan::new([("shop", shop)], state, from_ms, to_ms);
    let ago = |minutes: i64| time_ms(NOW - minutes);
    world.alerts = vec![
        span("amber", "pending", ago(3), Some(ago(2))),
        span("amber", "firing", ago(2), None),
        span("amber", "firing", ago(1), Some(ago(0))),
        span("birch", "firing", ago(2) + 1_000, Some(ago(2) + 2_000)),
    ];
    for (query, expected) in [
        (
            "ALERTS",
            "ALERTS,firing,amber: - 1 1 1; ALERTS,pending,amber: 1 - - -",
        ),
        (
            "count_over_time(ALERTS{alertstate='firing'}[2m])",
            "firing,amber: - 1 2 2; firing,birch: - - 1 1",
        ),
        (
            "sales_revenue and on (shop) ALERTS",
            "sales_revenue,amber: - - - 7",
        ),
        ("{shop='amber'}", "sales_revenue,amber: - - - 7"),
    ] {
        assert_eq!(world.query(query, NOW - 3, 4).await.0, expected, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn alerts_before_the_start_of_their_history_get_a_warning() {
    let mut world = World::new(TUMBLING);
    for (from, query, is_warned) in [
        (NOW - 10, "ALERTS offset 10m", false),
        (NOW - 10, "ALERTS offset 11m", true),
        (NOW - 10, "count_over_time(ALERTS[10m])", false),
        (NOW - 10, "count_over_time(ALERTS[11m])", true),
        (NOW - 10, "count_over_time(ALERTS[1h:])", true),
        (NOW - 10, "count_over_time(sales_revenue[1h])", false),
        (NOW + 10, "ALERTS", false),
    ] {
        world.alerts_from_ms = Some(time_ms(from));
        let (_, warning) = world.query(query, NOW, 1).await;
        assert_eq!(warning.contains("alert history"), is_warned, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_permit_serves_its_query_and_is_free_when_its_last_clone_is_dropped() {
    let results = World::new(TUMBLING).results;
    let permit = || results.query_permit().now_or_never();
    let permits = Vec::from_iter(std::iter::from_fn(permit).take(100));
    assert_eq!(permits.len(), crate::QUERIES_MAX);
    let (query, request) = (Query::parse("1").unwrap(), Request::new(minutes(T0, 1), 0));
    let executing = results.execute_with(&permits[0], &query, request);
    assert!(executing.await.is_ok());
    let _clone = permits[0].clone();
    drop(permits);
    let permits = Vec::from_iter(std::iter::from_fn(permit).take(100));
    assert_eq!(permits.len(), crate::QUERIES_MAX - 1);
}

#[test]
fn a_query_leaves_its_worker_free_and_stops_when_it_is_dropped() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let world = World::new(TUMBLING);
        // This would take days, and the next query needs the only blocking thread.
        let endless = "sum_over_time(quantile_over_time(0.5, vector(time())[5d:1s])[5d:1s])";
        let mut endless = Box::pin(world.query(endless, NOW, 1));
        assert!((&mut endless).now_or_never().is_none());
        drop(endless);
        assert_eq!(world.query("1 + 1", NOW, 1).await.0, "2");
    });
}

#[tokio::test(start_paused = true)]
async fn a_selector_whose_metric_no_job_produces_gets_a_warning() {
    let world = World::new(TUMBLING);
    for (query, expected) in [
        ("absent(up)", "the metric 'up'; PromQL"),
        ("count(up == 0) or vector(0)", "raw samples need a job"),
        ("sales_revenu[5m]", "did you mean 'sales_revenue'?"),
        ("revenue", "did you mean 'sales_revenue'?"),
        ("alerts", "did you mean 'ALERTS'?"),
        ("{__name__=~'node_.+'}", "matches no metric"),
        ("{job='node'}", "matches no metric"),
    ] {
        let (_, warnings) = world.query(query, NOW, 1).await;
        assert!(warnings.contains(expected), "{query}: {warnings}");
    }
    for query in ["sales_revenue{shop='none'}", "{shop='none'}", "ALERTS", "1"] {
        assert_eq!(world.query(query, NOW, 1).await.1, "", "{query}");
    }
}
