//! A table in memory, through everything that reads it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use streamgauge_jobs::test_util::Random;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::batch::BatchBuilder;

use super::*;
use crate::chart::{Chart, ChartQuery, chart};
use crate::list::Order;
use crate::promql::metrics::Times;
use crate::promql::{PromqlError, Query, Value};

const MINUTE: i64 = 60_000;
const T0: i64 = 20_000 * 86_400_000;
const NOW: i64 = T0 + 60 * MINUTE;

const DECLARATION: &str = "\
topic: totals
from: { topic: moves }
group_by: [item]
aggregate: { stock: sum(n) }
";

/// A table with rows that the test writes.
struct World {
    cluster: Arc<MemoryCluster>,
    results: Results,
    topic: Arc<ResultTopic>,
}

impl World {
    /// The table may take about `bytes_max` bytes of memory.
    fn new(partitions: usize, bytes_max: usize) -> World {
        World::of(DECLARATION, partitions, bytes_max)
    }

    fn of(declaration: &str, partitions: usize, bytes_max: usize) -> World {
        let cluster = MemoryCluster::new();
        cluster.create("moves", 1, None);
        cluster.create("totals", partitions, Some(declaration));
        let mut results = Results::new(cluster.clone());
        results.bytes_max = bytes_max * crate::TABLES_MIN;
        World {
            topic: results.topic("totals").unwrap(),
            results,
            cluster,
        }
    }

    /// Appends rows: each an item, a minute and a stock. Without a stock, the row is deleted.
    async fn write(&self, partition: usize, rows: &[(i64, i64, Option<i64>)]) {
        let mut batch = BatchBuilder::new();
        for (item, minute, stock) in rows {
            let key = format!("{{\"item\":{item}}}");
            let value = stock.map(|stock| format!("{{\"item\":{item},\"stock\":{stock}}}"));
            let value = value.as_deref().map(str::as_bytes);
            batch.push(T0 + minute * MINUTE, Some(key.as_bytes()), value, &[]);
        }
        let log = self.cluster.partition("totals", partition);
        log.append_committed(batch.build().unwrap());
        tokio::time::advance(Duration::from_secs(1)).await;
    }

    /// The items and stocks of all pages, and the total of the last page.
    async fn list(&self, mut request: ListQuery) -> (Vec<(i64, i64)>, Option<usize>) {
        let mut found = Vec::new();
        loop {
            let page = self.results.list_rows(&self.topic, request.clone(), NOW);
            let Rows { list, total } = page.await.unwrap();
            for row in &list.results {
                let row: Json = serde_json::from_slice(row).unwrap();
                let number = |name: &str| row[name].as_i64().unwrap();
                found.push((number("item"), number("stock")));
            }
            if list.next.is_none() {
                return (found, total);
            }
            request.place = list.next;
        }
    }

    /// A chart between two minutes, with a step for each.
    async fn chart(&self, from: i64, to: i64) -> Chart {
        let request = ChartQuery {
            column: 0,
            from: T0 + from * MINUTE,
            to: T0 + to * MINUTE,
            groups_max: 3,
            points_max: to - from,
            filter: GroupFilter::default(),
            now_ms: NOW,
        };
        let draw = |contents: &Contents| chart(&self.topic, contents, &request);
        let after_ms = request.after_ms(&self.topic);
        let chart = (self.results).read(&self.topic, after_ms, request.to, NOW, draw);
        chart.await.unwrap()
    }

    /// The values of an expression with one series, at each minute from `from` on.
    async fn query(&self, text: &str, from: i64) -> Result<Vec<Option<f64>>, PromqlError> {
        let times = Times {
            start_ms: T0 + from * MINUTE,
            step_ms: MINUTE,
            count: (61 - from) as usize,
        };
        let query = Query::parse(text).unwrap();
        match self.results.evaluate(&query, times, NOW).await? {
            Value::Vector(mut series) => Ok(series.remove(0).values),
            other => panic!("{other:?}"),
        }
    }
}

fn all(results_max: usize) -> ListQuery {
    ListQuery {
        after_ms: i64::MIN,
        until_ms: i64::MAX,
        order: Order::NewestFirst,
        results_max,
        place: None,
        filter: GroupFilter::default(),
    }
}

fn lines(chart: &Chart) -> Vec<String> {
    let lines = chart.groups.iter().map(|group| {
        let values = serde_json::to_string(&group.values).unwrap();
        format!("{} {values}", group.name)
    });
    lines.collect()
}

#[tokio::test(start_paused = true)]
async fn pages_have_the_last_value_of_each_key_whatever_fits_into_memory() {
    let mut scanned = 0;
    for seed in 0..test_scale::count(8, 60) {
        let mut random = Random(seed);
        let partitions = 1 + random.below(3) as usize;
        let world = World::new(partitions, [1 << 20, 9_000, 2_000][seed as usize % 3]);
        let mut model = BTreeMap::new();
        for round in 0..4 {
            for n in 0..random.below(60) as i64 {
                let item = random.below(30) as i64;
                let stock = (random.below(4) > 0).then_some(round * 100 + n);
                // Timestamps are in any order, and some are ahead of the clock.
                let row = (item, random.below(70) as i64, stock);
                world.write(item as usize % partitions, &[row]).await;
                model.insert(item, stock);
            }
            let rows = model.iter();
            let rows = Vec::from_iter(rows.filter_map(|(item, stock)| Some((*item, (*stock)?))));
            let (found, total) = world.list(all(1 + random.below(20) as usize)).await;
            assert_eq!(found, rows, "seed {seed}");
            assert!(total.is_none_or(|total| total == rows.len()), "seed {seed}");
            assert!(total.is_some() || seed % 3 > 0, "seed {seed}");
            scanned += usize::from(total.is_none());
        }
    }
    assert!(scanned > 0);
}

#[tokio::test(start_paused = true)]
async fn rows_are_found_by_group_and_by_the_time_of_their_last_change() {
    let world = World::new(1, 1 << 20);
    let rows = [(1, 5, Some(1)), (2, 6, Some(2)), (1, 50, Some(3))];
    world.write(0, &rows).await;
    let recent = ListQuery {
        after_ms: T0 + 10 * MINUTE,
        ..all(9)
    };
    assert_eq!(world.list(recent).await, (vec![(1, 3)], Some(1)));
    let filter = GroupFilter {
        values: vec![(0, "2".to_owned())],
        part: None,
    };
    let row = world.results.cached_row(&world.topic, &filter, NOW).await;
    assert_eq!(row.unwrap().unwrap(), "{\"item\":2,\"stock\":2}");
    let second = ListQuery { filter, ..all(9) };
    assert_eq!(world.list(second).await, (vec![(2, 2)], Some(1)));
}

#[tokio::test(start_paused = true)]
async fn a_value_holds_until_its_row_changes_or_is_deleted() {
    let world = World::new(1, 1 << 20);
    let rows = [
        (1, -9_000, Some(4)),
        (2, 3, Some(70)),
        (3, 57, Some(5)),
        (4, 4, Some(99)),
        (4, 5, None),
        (2, 58, None),
        (3, 59, Some(6)),
    ];
    world.write(0, &rows).await;
    let now = world.chart(55, 60).await;
    let expected = [
        "3 [null,5,5,6,6]",
        "1 [4,4,4,4,4]",
        "2 [70,70,null,null,null]",
    ];
    assert_eq!(lines(&now), expected);
    assert_eq!((now.window, now.step, now.more), (None, MINUTE, 0));
    let past = ["2 [null,70,70,70]", "1 [4,4,4,4]", "4 [null,null,99,null]"];
    assert_eq!(lines(&world.chart(1, 5).await), past);
    let sums = world.query("sum(totals_stock)", 56).await.unwrap();
    assert_eq!(sums, [74.0, 79.0, 9.0, 10.0, 10.0].map(Some));
}

#[tokio::test(start_paused = true)]
async fn history_is_given_up_before_rows_and_missing_rows_are_reported() {
    let world = World::new(1, 8_000);
    for minute in 1..=60 {
        let rows = Vec::from_iter((0..10).map(|item| (item, minute, Some(minute))));
        world.write(0, &rows).await;
    }
    let recent = world.chart(0, 60).await;
    assert!(recent.since.is_some() && !recent.lacks_groups);
    assert!(lines(&recent)[0].ends_with(",59,60]"), "{recent:?}");
    assert_eq!(world.list(all(99)).await.1, Some(10));
    let sum = world.query("sum(totals_stock)", 60).await;
    assert_eq!(sum, Ok(vec![Some(600.0)]));
    let early = world.query("sum(totals_stock)", 1).await.unwrap();
    assert_eq!((early[0], early[59]), (None, Some(600.0)));

    let rows = Vec::from_iter((10..200).map(|item| (item, 60, Some(1))));
    world.write(0, &rows).await;
    assert!(world.chart(0, 60).await.lacks_groups);
    let error = world.query("sum(totals_stock)", 60).await.unwrap_err();
    assert!(error.to_string().contains("too many rows"), "{error}");
    assert_eq!(world.list(all(99)).await.0.len(), 200);
    let bytes = |contents: &Contents| contents.table.bytes();
    let bytes = world.results.read_rows(&world.topic, NOW, bytes).await;
    assert!(bytes.unwrap() <= 8_000);
}

#[tokio::test(start_paused = true)]
async fn the_newest_window_of_a_top_n_comes_first() {
    for bytes_max in [1 << 20, 1_000] {
        let top = "time: record\nwindow: { tumbling: 1m }\ntop: { n: 10, by: stock }\n";
        let world = World::of(&format!("{DECLARATION}{top}"), 1, bytes_max);
        let mut batch = BatchBuilder::new();
        for (minute, rank) in [(1, 1), (1, 2), (2, 10), (2, 1), (2, 2), (3, 1)] {
            let end_ms = T0 + minute * MINUTE;
            let end = timestamp_text(end_ms);
            let key = format!("{{\"window_end\":\"{end}\",\"rank\":{rank}}}");
            let value = format!("{{\"item\":{minute},\"stock\":{rank}}}");
            let value = Some(value.as_bytes());
            batch.push(end_ms - 1, Some(key.as_bytes()), value, &[]);
        }
        let log = world.cluster.partition("totals", 0);
        log.append_committed(batch.build().unwrap());
        let newest = [(3, 1), (2, 1), (2, 2), (2, 10), (1, 1), (1, 2)];
        assert_eq!(world.list(all(2)).await.0, newest);
        let oldest = ListQuery {
            after_ms: T0 + MINUTE,
            order: Order::OldestFirst,
            ..all(2)
        };
        let (rows, total) = world.list(oldest).await;
        assert_eq!(rows, [(2, 1), (2, 2), (2, 10), (3, 1)]);
        assert_eq!(total.is_some(), bytes_max > 1_000);
    }
}

#[test]
fn numbers_in_keys_are_ordered_by_value() {
    let names = [
        "", "9", "10", "a", "a2é", "a02", "a10", "a10b3", "a10b20", "b",
    ];
    let keys = names.map(|name| natural_order(name, &mut String::new()).to_owned());
    assert!(keys.is_sorted_by(|left, right| left < right), "{keys:?}");
}
