//! Results of topics in memory, through everything that reads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_jobs::test_util::Random;
use streamgauge_jobs::test_util::memory::MemoryCluster;
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_protocol::batch::BatchBuilder;

use super::filter::GroupFilter;
use super::follow::{Begin, Position};
use super::list::{ListQuery, Order};
use super::promql::metrics::Times;
use super::promql::{Query, Value};
use super::{Results, ResultsError};

const MINUTE: i64 = 60_000;
const T0: i64 = 20_000 * 86_400_000;

const DECLARATION: &str = "\
topic: sums
from: { topic: events }
time: record
group_by: [shop]
window: { tumbling: 1m }
aggregate: { n: count(*) }
allowed_lateness: 3m
";

/// A derived topic with results that the test writes.
struct World {
    cluster: Arc<MemoryCluster>,
    results: Results,
}

impl World {
    fn new(partitions: usize) -> World {
        let cluster = MemoryCluster::new();
        cluster.create("events", 1, None);
        cluster.create("sums", partitions, Some(DECLARATION));
        World {
            results: Results::new(cluster.clone()),
            cluster,
        }
    }

    /// Appends results: each a shop, the minute at which its window ends, and a count. Without a
    /// count, the result is taken back.
    fn write(&self, partition: usize, results: &[(&str, i64, Option<i64>)]) {
        let mut batch = BatchBuilder::new();
        for (shop, end, count) in results {
            let end = T0 + end * MINUTE;
            let bounds = format!(
                "\"window_start\":\"{}\",\"window_end\":\"{}\"",
                timestamp_text(end - MINUTE),
                timestamp_text(end)
            );
            let key = format!("{{\"shop\":\"{shop}\",{bounds}}}");
            let value = count.map(|n| format!("{{{bounds},\"shop\":\"{shop}\",\"n\":{n}}}"));
            let value = value.as_ref().map(|value| value.as_bytes());
            batch.push(end - 1, Some(key.as_bytes()), value, &[]);
        }
        let log = self.cluster.partition("sums", partition);
        log.append_committed(batch.build().unwrap());
    }

    /// The counts by shop and minute, for windows that end after one minute and up to another.
    async fn table(&self, after: i64, until: i64, now: i64) -> BTreeMap<(String, i64), f64> {
        let topic = self.results.topic("sums").unwrap();
        let (after_ms, until_ms) = (T0 + after * MINUTE, T0 + until * MINUTE);
        let now_ms = T0 + now * MINUTE;
        let read = self
            .results
            .read(&topic, after_ms, until_ms, now_ms, |contents| {
                assert!(contents.complete_after <= after_ms && !contents.is_cut);
                let mut found = BTreeMap::new();
                for (_, group) in contents.table.groups() {
                    for (window, values) in group.rows(after_ms, until_ms) {
                        let place = (group.labels[0].to_string(), (window.end - T0) / MINUTE);
                        found.insert(place, values[0]);
                    }
                }
                found
            });
        read.await.unwrap()
    }
}

fn counts(counts: &[(&str, i64, i64)]) -> BTreeMap<(String, i64), f64> {
    let counts = counts.iter();
    let counts = counts.map(|(shop, end, n)| (((*shop).to_owned(), *end), *n as f64));
    counts.collect()
}

#[tokio::test(start_paused = true)]
async fn a_table_follows_its_topic_and_goes_back_further_when_asked() {
    let world = World::new(2);
    world.write(0, &[("amber", 1, Some(1)), ("amber", 50, Some(2))]);
    world.write(1, &[("birch", 50, Some(3)), ("birch", 51, Some(4))]);
    let first = [("amber", 50, 2), ("birch", 50, 3), ("birch", 51, 4)];
    assert_eq!(world.table(45, 60, 51).await, counts(&first));

    world.write(0, &[("amber", 51, Some(5)), ("amber", 50, Some(6))]);
    world.write(1, &[("birch", 51, None)]);
    assert_eq!(
        world.table(45, 60, 51).await,
        counts(&first),
        "a moment ago"
    );
    tokio::time::advance(super::FORGET_AFTER / 2).await;
    let next = [("amber", 50, 6), ("amber", 51, 5), ("birch", 50, 3)];
    assert_eq!(world.table(45, 60, 51).await, counts(&next));
    assert_eq!(world.table(0, 60, 51).await.len(), 4);

    tokio::time::sleep(super::FORGET_AFTER * 2).await;
    assert!(super::lock(&world.results.tables).known.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_past_is_read_by_itself_with_its_revisions() {
    let world = World::new(1);
    for end in 1..500 {
        world.write(0, &[("amber", end, Some(end))]);
        if end > 2 {
            world.write(0, &[("amber", end - 2, Some(-end))]);
        }
    }
    let found = world.table(300, 303, 500).await;
    let expected = [
        ("amber", 301, -303),
        ("amber", 302, -304),
        ("amber", 303, -305),
    ];
    assert_eq!(found, counts(&expected));
    let topic = world.results.topic("sums").unwrap();
    let (after_ms, until_ms) = (T0 + 300 * MINUTE, T0 + 303 * MINUTE);
    let rows = world
        .results
        .read(&topic, after_ms, until_ms, T0 + 500 * MINUTE, |contents| {
            contents.table.rows()
        });
    assert!(rows.await.unwrap() < 6, "the rest is not in memory");
}

#[tokio::test(start_paused = true)]
async fn a_new_topic_of_the_same_name_has_its_own_results() {
    let world = World::new(1);
    world.write(0, &[("amber", 50, Some(1))]);
    assert_eq!(world.table(45, 60, 51).await.len(), 1);
    world.cluster.delete("sums");
    assert!(matches!(
        world.results.topic("sums"),
        Err(ResultsError::NoTopic(_))
    ));
    assert!(matches!(
        world.results.topic("events"),
        Err(ResultsError::NotDerived(_))
    ));
    world.cluster.create("sums", 1, Some(DECLARATION));
    assert!(world.table(45, 60, 51).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn pages_have_every_result_once_and_in_order() {
    for seed in 0..test_scale::count(5, 40) {
        let mut random = Random(seed);
        let partitions = 1 + random.below(3) as usize;
        let world = World::new(partitions);
        let mut model = BTreeMap::new();
        let mut now = 10;
        for n in 0..random.below(150) as i64 {
            // Pauses, and revisions up to the allowed lateness.
            now += [0, 0, 0, 0, 1, 1, 2, 90][random.below(8) as usize];
            let end = now - [0, 0, 0, 1, 2, 3][random.below(6) as usize];
            let shop = random.below(5) as usize;
            let count = (random.below(10) > 0).then_some(n);
            let name = ["a", "b", "c", "d", "e"][shop];
            world.write(shop % partitions, &[(name, end, count)]);
            model.insert((end, name), count);
        }
        let after = random.below(60) as i64;
        let until = after + random.below(200) as i64;
        let order = match random.below(2) {
            0 => Order::NewestFirst,
            _ => Order::OldestFirst,
        };
        let only = (random.below(3) == 0).then_some("b");
        model.retain(|(end, name), count| {
            *end > after
                && *end <= until
                && count.is_some()
                && only.is_none_or(|only| *name == only)
        });
        let mut expected: Vec<(i64, &str, i64)> = Vec::new();
        expected.extend(
            model
                .iter()
                .map(|((end, name), count)| (*end, *name, count.unwrap())),
        );
        if order == Order::NewestFirst {
            expected.sort_by_key(|(end, name, _)| (-end, *name));
        }

        let topic = world.results.topic("sums").unwrap();
        let mut list_query = ListQuery {
            after_ms: T0 + after * MINUTE,
            until_ms: T0 + until * MINUTE,
            order,
            results_max: 1 + random.below(20) as usize,
            place: None,
            filter: GroupFilter {
                values: only.map(|only| (0, only.to_owned())).into_iter().collect(),
                part: None,
            },
        };
        let mut found = Vec::new();
        loop {
            let page = world
                .results
                .list(&topic, list_query.clone())
                .await
                .unwrap();
            assert!(page.results.len() <= list_query.results_max);
            for result in &page.results {
                let value: serde_json::Value = serde_json::from_slice(result).unwrap();
                found.push(value["n"].as_i64().unwrap());
            }
            let Some(next) = page.next else { break };
            list_query.place = Some(next);
        }
        let expected: Vec<i64> = expected.iter().map(|(.., count)| *count).collect();
        assert_eq!(found, expected, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_ends_while_a_job_writes_results_from_before_its_range() {
    let world = World::new(1);
    world.write(0, &[("amber", 1, Some(1))]);
    let topic = world.results.topic("sums").unwrap();
    let list_query = ListQuery {
        after_ms: T0 + 50 * MINUTE,
        until_ms: i64::MAX,
        order: Order::NewestFirst,
        results_max: 1,
        place: None,
        filter: GroupFilter::default(),
    };
    // The listing yields after its first read.
    let writing = async { world.write(0, &[("amber", 2, Some(2))]) };
    let (list, ()) = tokio::join!(world.results.list(&topic, list_query), writing);
    assert!(list.unwrap().results.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_follower_goes_on_where_it_was() {
    let world = World::new(2);
    world.write(0, &[("amber", 1, Some(1))]);
    let topic = world.results.topic("sums").unwrap();
    let follow = |begin| world.results.follow(&topic, begin, GroupFilter::default());
    let mut follower = follow(Begin::Now).await.unwrap();
    world.write(1, &[("birch", 2, Some(2)), ("birch", 3, Some(3))]);
    world.write(0, &[("amber", 2, None)]);
    let mut texts = Vec::new();
    let mut positions = Vec::new();
    for _ in 0..3 {
        let result = follower.next().await.unwrap();
        texts.push((
            String::from_utf8(result.text.to_vec()).unwrap(),
            result.is_taken_back,
        ));
        positions.push(result.position);
    }
    assert!(
        texts[0].0.starts_with("{\"shop\":\"amber\"") && texts[0].1,
        "{texts:?}"
    );
    assert!(texts[2].0.ends_with("\"n\":3}") && !texts[2].1, "{texts:?}");

    let position = Position::read(&positions[1].to_string(), 2).unwrap();
    let mut again = follow(Begin::At(position)).await.unwrap();
    assert_eq!(again.next().await.unwrap().position, positions[2]);
    let mut old = follow(Begin::After(i64::MIN)).await.unwrap();
    assert!(old.next().await.unwrap().text.ends_with(b"\"n\":1}"));
}

#[tokio::test(start_paused = true)]
async fn expressions_read_the_topics_that_they_name() {
    let world = World::new(2);
    world.write(0, &[("amber", 50, Some(1)), ("amber", 51, Some(2))]);
    world.write(1, &[("birch", 50, Some(3)), ("birch", 51, Some(4))]);
    let query = Query::parse("sum(sums_n) - sum(sums_n offset 1m)").unwrap();
    let times = Times {
        start_ms: T0 + 51 * MINUTE,
        step_ms: MINUTE,
        count: 1,
    };
    let value = world
        .results
        .evaluate(&query, times, times.start_ms)
        .await
        .unwrap();
    let Value::Vector(series) = value else {
        panic!("{value:?}")
    };
    assert_eq!(series[0].values, [Some(2.0)]);
}

#[tokio::test]
async fn a_revision_is_found_after_any_number_of_later_windows() {
    let world = World::new(1);
    world
        .cluster
        .alter("sums", DECLARATION.replace("3m", "auto"));
    for from in (0..6_000).step_by(500) {
        world.write(
            0,
            &Vec::from_iter((from..from + 500).map(|minute| ("a", minute, Some(1)))),
        );
    }
    world.write(
        0,
        &[("a", 6_000, Some(1)), ("a", 2, Some(7)), ("a", 3, None)],
    );
    assert_eq!(world.table(1, 3, 6_001).await[&("a".to_owned(), 2)], 7.0);
    let topic = world.results.topic("sums").unwrap();
    for order in [Order::NewestFirst, Order::OldestFirst] {
        let list_query = ListQuery {
            after_ms: T0 + MINUTE,
            until_ms: T0 + 3 * MINUTE,
            order,
            results_max: 5,
            place: None,
            filter: GroupFilter::default(),
        };
        let results = world
            .results
            .list(&topic, list_query)
            .await
            .unwrap()
            .results;
        assert!(
            matches!(&results[..], [only] if only.ends_with(b":7}")),
            "{results:?}"
        );
    }
}
