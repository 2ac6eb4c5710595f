//! Tests that with `allowed_lateness: auto` the results equal their query, in whatever order the
//! records arrive. The oracle is the same job without `auto`, over a sorted copy of the records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_aggregates::incomplete::{Incomplete, Loss};
use streamgauge_catalog::changelog::Changelog;
use streamgauge_catalog::check::{SourceTopic, compile};
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_protocol::batch::BatchBuilder;
use tokio::time::sleep;

use super::brokers::{Lives, runtime};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::runs::Seed;
use super::{BASE_MS, MemoryCluster, Random, World};
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;

pub(super) const AUTO: &str = "allowed_lateness: auto\n";
pub(super) const SUMS: &str =
    "group_by: [k]\nwindow: { tumbling: 1s }\naggregate: { n: count(*), s: sum(v), hi: max(v) }";
const QUERIES: [&str; 9] = [
    SUMS,
    "group_by: [k]\nwindow: { hopping: 3s, every: 1s }\naggregate: { n: count(*), mean: avg(v) }",
    "group_by: [k]\nwindow: { tumbling: 1s }\naggregate: { n: count(*), up: increase(c) }",
    "group_by: [k]\nwindow: { cumulative: 4s, every: 1s }\naggregate: { n: count(distinct v) }",
    "group_by: [k]\nwindow: { tumbling: 2s }\naggregate: { n: count(*) }\nhaving: n % 2 = 1",
    "group_by: [k]\nwindow: { tumbling: 1s }\naggregate: { n: count(*) }\nempty: zero\n\
     forget_after: 3s",
    "group_by: [k]\nwindow: { hopping: 2s, every: 1s }\naggregate: { n: count(*), up: rate(c) }",
    "sql: SELECT window_start, window_end, max(m) AS n FROM (SELECT window_start, window_end, k, \
     sum(v) AS m FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '2' SECOND)) \
     GROUP BY window_start, window_end, k) GROUP BY window_start, window_end",
    "sql: SELECT window_start, window_end, k, n FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY \
     window_start, window_end ORDER BY n DESC, k) AS place FROM (SELECT window_start, window_end, \
     k, sum(v) AS n FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '2' SECOND)) \
     GROUP BY window_start, window_end, k)) WHERE place <= 2",
];
/// All events lie in the 20 s after this time.
pub(super) const FIRST_MS: i64 = BASE_MS - 100_000;

pub(super) fn declaration(query: &str, lateness: &str) -> String {
    let from = if query.starts_with("sql:") {
        ""
    } else {
        "from: { topic: events }\n"
    };
    format!(
        "topic: sums\n{from}{query}\n{lateness}\
             time: {{ field: t, unit: ms, max_out_of_orderness: 0s, idle_timeout: 400ms }}\n"
    )
}

/// A cluster with the job `sums`. If that is an aggregation in YAML, `totals` is its rollup.
pub(super) fn world(seed: u64, partitions: (usize, usize), query: &str, lateness: &str) -> World {
    let mut world = World::new(seed, 1, 1);
    world.lead_ms = 0;
    world.cluster = MemoryCluster::new();
    let (cluster, text) = (&world.cluster, declaration(query, lateness));
    compile("sums", &text).unwrap();
    cluster.limit_caches([Some(0), None, Some(2_000), Some(0), None][seed as usize % 5]);
    cluster.create("events", partitions.0, None);
    cluster.create("sums", partitions.1, Some(&text));
    if !query.starts_with("sql:") {
        let rollup = format!(
            "topic: totals\nfrom: {{ topic: sums }}\ntime: {{ idle_timeout: 400ms }}\n\
             window: {{ hopping: 8s, every: 4s }}\naggregate: {{ n: sum(n) }}\n{lateness}"
        );
        let find = |name: &str| SourceTopic::of((name == "sums").then_some(&*text));
        let upserts = Changelog::of("sums", &find)
            .unwrap()
            .upserts_for(&compile("totals", &rollup).unwrap());
        cluster.create("totals", 1, Some(&rollup));
        cluster.take_upserts("totals", upserts.unwrap());
    }
    world
}

/// Events in the order of their times. `c` is a counter that is reset now and then.
pub(super) fn events(random: &mut Random) -> Vec<Value> {
    let mut counters = [0; 5];
    let event = |at: i64| {
        let k = random.below(5).min(random.below(6)) as usize;
        counters[k] = counters[k] * random.below(10).min(1) + random.below(9);
        json!({ "t": FIRST_MS + at * 200, "k": k, "v": random.below(20), "c": counters[k] })
    };
    (0..100).map(event).collect()
}

pub(super) fn send(cluster: &MemoryCluster, partition: usize, events: &[Value]) {
    let mut batch = BatchBuilder::new();
    for event in events {
        batch.push(BASE_MS, None, Some(event.to_string().as_bytes()), &[]);
    }
    let logs = cluster.partitions("events");
    logs[partition % logs.len()].append_committed(batch.build().unwrap());
}

/// The last value of each key in each partition, without its revision, in a fixed order.
pub(super) fn current(cluster: &MemoryCluster, topic: &str) -> Vec<Value> {
    let mut last = BTreeMap::new();
    for (partition, log) in cluster.partitions(topic).iter().enumerate() {
        last.extend(
            log.records()
                .into_iter()
                .map(|it| ((it.key, partition), it.value)),
        );
    }
    let values = last.into_values().flatten().map(|bytes| {
        let mut value: Value = serde_json::from_slice(&bytes).unwrap();
        value.as_object_mut().unwrap().shift_remove("revision");
        value
    });
    values.collect()
}

pub(super) fn oracle(query: &str, sorted: &[Value]) -> Arc<MemoryCluster> {
    let world = world(1, (1, 1), query, "");
    send(&world.cluster, 0, sorted);
    world.live(|_, _, _| sleep(Duration::from_secs(5)));
    assert!(!current(&world.cluster, "sums").is_empty());
    world.cluster
}

/// Waits until a topic has these results, and its job has one version.
pub(super) async fn converges(cluster: &MemoryCluster, topic: &str, expected: &[Value]) {
    for _ in 0..120 {
        let is_settled = cluster
            .derived_topic(topic)
            .is_none_or(|it| matches!(it.versions.all(), [only] if !only.is_replacing_results()));
        if is_settled && current(cluster, topic) == expected {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(2)).await;
    let found = current(cluster, topic);
    let only = |one: &[Value], other: &[Value]| {
        Value::from_iter(one.iter().filter(|it| !other.contains(it)).take(5).cloned())
    };
    assert!(
        found == expected,
        "{topic} has {} instead of {}",
        only(&found, expected),
        only(expected, &found)
    );
}

/// Reorders as senders with slow clocks, a queue after an outage, or shuffled files do.
pub(super) fn disorder(random: &mut Random, events: &mut [Value]) {
    let delays = [(); 5].map(|()| random.below(8_000) as i64);
    let kind = random.below(4);
    events.sort_by_cached_key(|event| {
        let (time, k) = (event["t"].as_i64().unwrap(), event["k"].as_u64().unwrap());
        match kind {
            0 => time + delays[k as usize],
            1 if k == 0 => time.max(FIRST_MS + 15_000),
            1 => time,
            2 => -time,
            _ => random.below(1_000) as i64,
        }
    });
}

#[test]
fn results_and_rollups_converge_in_any_order_through_kills_and_resets() {
    for seed in super::brokers::seeds_with_quick(3) {
        let _seed = Seed(seed);
        let query = QUERIES[seed as usize % QUERIES.len()];
        let mut world = world(
            seed,
            (1 + seed as usize % 2, 1 + seed as usize / 2 % 2),
            query,
            AUTO,
        );
        let mut events = events(&mut world.random);
        let (cluster, oracle) = (Arc::clone(&world.cluster), oracle(query, &events));
        disorder(&mut world.random, &mut events);
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), BROKERS, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            for (at, chunk) in events.chunks(7).enumerate() {
                send(&cluster, at, chunk);
                if world.random.below(2) == 0 {
                    lives.have_trouble(&mut world.random).await;
                    (1..=BROKERS).for_each(|id| lives.start(id));
                }
                if at == 8 && seed % 7 == 6 {
                    cluster.add_version(
                        "sums",
                        declaration(query, AUTO),
                        0,
                        Begin::Reset(Position::Earliest),
                    );
                }
                sleep(Duration::from_millis(world.random.below(1_500))).await;
            }
            brokers.heal();
            for topic in ["sums", "totals"] {
                converges(&cluster, topic, &current(&oracle, topic)).await;
            }
            assert_eq!(marked(&cluster), Incomplete::default());
        });
    }
}

#[test]
fn a_late_record_revises_the_later_windows_that_the_clock_has_emitted() {
    let event = |at: i64, k: u8| json!({ "t": FIRST_MS + at, "k": k, "c": at });
    for (query, k) in [(QUERIES[2], 0), (QUERIES[5], 1)] {
        let sorted = [event(100, 0), event(1_100, k), event(3_100, 0)];
        let expected = current(&oracle(query, &sorted), "sums");
        for lateness in [AUTO, "allowed_lateness: 1m\n"] {
            let world = world(1, (1, 1), query, lateness);
            let cluster = &world.cluster;
            cluster.delete("totals");
            send(cluster, 0, &[event(100, 0), event(3_100, 0)]);
            world.live(|_, _, _| async {
                sleep(Duration::from_secs(5)).await;
                send(cluster, 0, &sorted[1..2]);
                converges(cluster, "sums", &expected).await;
            });
        }
    }
}

fn marked(cluster: &MemoryCluster) -> Incomplete {
    cluster
        .job_gaps(cluster.topic("sums").unwrap().topic_id)
        .incomplete()
}

#[test]
fn each_window_equals_its_query_or_is_marked_until_a_reset_repairs_it() {
    for seed in super::brokers::seeds_with_quick(3) {
        let _seed = Seed(seed);
        let query = QUERIES[seed as usize % QUERIES.len()];
        let mut world = world(seed, (1, 1 + seed as usize % 2), query, "");
        let mut events = events(&mut world.random);
        let (cluster, expected) = (
            Arc::clone(&world.cluster),
            current(&oracle(query, &events), "sums"),
        );
        cluster.delete("totals");
        let has_expiry = seed % 4 == 2;
        // Records that expire unread are in order, so the marks between their neighbours suffice.
        for delay in [6, 25].into_iter().filter(|_| !has_expiry) {
            let from = 25 + world.random.below(45) as usize;
            events[from..from + delay].rotate_left(1);
        }

        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), BROKERS, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            for (at, chunk) in events.chunks(20).enumerate() {
                send(&cluster, 0, chunk);
                if at == 0 {
                    lives
                        .wait_until("a result", |_| !current(&cluster, "sums").is_empty())
                        .await;
                } else if at == 3 && has_expiry {
                    cluster
                        .partition("events", 0)
                        .delete_records(80)
                        .await
                        .unwrap();
                }
                lives.have_trouble(&mut world.random).await;
                (1..=BROKERS).for_each(|id| lives.start(id));
            }
            brokers.heal();
            let plan = compile("sums", declaration(query, "")).unwrap();
            let is_marked = |result: &Value| {
                let end = read_timestamp(result["window_end"].as_str().unwrap()).unwrap();
                let (stored, mut marked) = (marked(&cluster), Incomplete::default());
                for it in stored
                    .ranges()
                    .iter()
                    .filter(|it| it.cause != Loss::Indirect)
                {
                    marked.add(it.cause, it.from, it.to);
                }
                marked.add_all(&plan.dependent_windows(&marked));
                !marked.within(end - 1, end).is_empty()
            };
            let unmarked = |all: &[Value]| {
                BTreeSet::from_iter(all.iter().filter(|it| !is_marked(it)).map(Value::to_string))
            };
            let agrees = || {
                !marked(&cluster).is_empty()
                    && unmarked(&current(&cluster, "sums")) == unmarked(&expected)
            };
            lives
                .wait_until("only marked windows differ", |_| agrees())
                .await;
            if !has_expiry {
                assert!(!unmarked(&expected).is_empty());
                cluster.recompute("sums", &declaration(query, AUTO));
                lives
                    .wait_until("no marks", |_| marked(&cluster).is_empty())
                    .await;
                lives
                    .wait_until("all results", |_| {
                        unmarked(&current(&cluster, "sums")) == unmarked(&expected)
                    })
                    .await;
            }
        });
    }
}

#[test]
fn without_space_the_floor_rises_and_each_record_is_counted_or_late() {
    let mut world = world(
        0,
        (1, 1),
        SUMS,
        &format!("{AUTO}late: {{ topic: sums-late }}\n"),
    );
    world.cluster.delete("totals");
    world.cluster.set_disk(20_000, usize::MAX);
    let (events, cluster) = (events(&mut world.random), &world.cluster);
    world.live(|_, _, _| async {
        for _ in 0..2 {
            send(cluster, 0, &events);
            sleep(Duration::from_secs(20)).await;
        }
    });
    let late = world.places("sums-late").len();
    assert!((1..95).contains(&late), "{late}");
    let mut counted = [&events[..], &events[late..]].concat();
    counted.sort_by_key(|event| event["t"].as_i64());
    assert_eq!(
        current(cluster, "sums"),
        current(&oracle(SUMS, &counted), "sums")
    );
}

#[test]
fn a_recomputation_leaves_only_its_own_results_and_replaces_no_window_by_a_part() {
    let changes = [
        ("[k]", "[k, v]"),
        ("1s }", "2s }"),
        ("group_by", "where: k <> 0\ngroup_by"),
        ("group_by: [k]", ""),
        ("sum(v)", "sum(c)"),
    ];
    for seed in super::brokers::seeds_with_quick(3) {
        let _seed = Seed(seed);
        let (old, new) = changes[seed as usize % changes.len()];
        let (changed, has_expired) = (SUMS.replace(old, new), seed % 2 == 1);
        let lateness = if seed % 3 == 1 { "" } else { AUTO };
        let mut world = world(seed, (1, 1 + seed as usize / 2 % 2), SUMS, lateness);
        let (mut events, cluster) = (events(&mut world.random), Arc::clone(&world.cluster));
        cluster.delete("totals");
        // Retention deletes the records of the first 5.4 s, so the windows from 6 s on are whole.
        let (kept, recomputed) = events.split_at(if has_expired { 30 } else { 0 });
        let both = oracle(&changed, recomputed);
        if has_expired {
            for it in oracle(SUMS, kept).partition("sums", 0).records() {
                let record = BatchBuilder::new().record(
                    it.timestamp,
                    it.key.as_deref(),
                    it.value.as_deref(),
                );
                both.partition("sums", 0)
                    .append_committed(record.build().unwrap());
            }
        } else if lateness == AUTO {
            disorder(&mut world.random, &mut events);
        }
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), BROKERS, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            events[..54].chunks(27).for_each(|it| send(&cluster, 0, it));
            lives
                .wait_until("the first results", |it| {
                    it.running().is_some_and(|job| {
                        super::has_read_everything(&cluster, &job)
                            && !current(&cluster, "sums").is_empty()
                    })
                })
                .await;
            if has_expired {
                cluster
                    .partition("events", 0)
                    .delete_records(27)
                    .await
                    .unwrap();
            }
            cluster.recompute("sums", &declaration(&changed, lateness));
            for chunk in events[54..].chunks(4) {
                send(&cluster, 0, chunk);
                lives.have_trouble(&mut world.random).await;
                (1..=BROKERS).for_each(|id| lives.start(id));
            }
            brokers.heal();
            converges(&cluster, "sums", &current(&both, "sums")).await;
        });
    }
}

#[test]
fn a_recomputation_replaces_each_window_of_a_key_without_window() {
    let changes = [
        ("[k]", "[k, v]"),
        ("1s }", "2s }"),
        (
            "group_by",
            &*format!("where: t < {}\ngroup_by", FIRST_MS + 9_000),
        ),
    ]
    .map(|(old, new)| format!("{}\nkey: group", SUMS.trim_end().replace(old, new)));
    // The last record of each key and timestamp.
    let windows = |cluster: &MemoryCluster| {
        let records = cluster.partition("sums", 0).records().into_iter();
        let last = BTreeMap::from_iter(records.map(|it| ((it.key, it.timestamp), it.value)));
        Vec::from_iter(
            last.into_iter()
                .filter_map(|(id, value)| value.and(Some(id))),
        )
    };
    for seed in super::brokers::seeds_with_quick(3) {
        let _seed = Seed(seed);
        let changed = &changes[seed as usize % changes.len()];
        let query = format!("{}\nkey: group", SUMS.trim_end());
        let mut world = world(seed, (1, 1), &query, "");
        let (events, cluster) = (events(&mut world.random), Arc::clone(&world.cluster));
        cluster.delete("totals");
        let expected = oracle(changed, &events);
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), BROKERS, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            send(&cluster, 0, &events[..70]);
            (lives.wait_until("the first results", |_| windows(&cluster).len() > 20)).await;
            cluster.recompute("sums", &declaration(changed, ""));
            for chunk in events[70..].chunks(4) {
                send(&cluster, 0, chunk);
                lives.have_trouble(&mut world.random).await;
                (1..=BROKERS).for_each(|id| lives.start(id));
            }
            brokers.heal();
            converges(&cluster, "sums", &current(&expected, "sums")).await;
            assert_eq!(windows(&cluster), windows(&expected));
            assert_eq!(marked(&cluster), Incomplete::default());
        });
    }
}

#[test]
fn a_recomputation_deletes_no_result_whose_records_have_expired() {
    for window in [
        "{ tumbling: 1s }",
        "{ session: 300ms }",
        "{ hopping: 4s, every: 1s }\nkey: group",
    ] {
        let query = format!(
            "where: v >= 0\n{}",
            SUMS.replace("{ tumbling: 1s }", window)
        );
        let mut world = world(1, (1, 1), &query, "");
        let (mut events, cluster) = (events(&mut world.random), &world.cluster);
        cluster.delete("totals");
        events[49]["k"] = json!("quiet afterwards");
        events[52] = json!({ "t": FIRST_MS - 86_400_000, "v": -1 });
        events.chunks(50).for_each(|it| send(cluster, 0, it));
        world.live(|_, _, _| async {
            sleep(Duration::from_secs(5)).await;
            let before = current(cluster, "sums");
            cluster
                .partition("events", 0)
                .delete_records(50)
                .await
                .unwrap();
            cluster.recompute("sums", &declaration(&query, ""));
            converges(cluster, "sums", &before).await;
        });
    }
}

/// Waits until these causes mark the window of a time.
async fn is_marked_with(cluster: &MemoryCluster, time_ms: i64, causes: &[Loss]) {
    let found = || {
        let marks = marked(cluster).within(time_ms, time_ms + 1);
        Vec::from_iter(marks.ranges().iter().map(|it| it.cause))
    };
    for _ in 0..60 {
        if found() != causes {
            sleep(Duration::from_secs(1)).await;
        }
    }
    assert_eq!(found(), causes, "{:?}", marked(cluster));
}

#[test]
fn a_revision_that_a_later_result_of_its_key_keeps_out_is_marked() {
    for window in ["{ tumbling: 1s }", "{ session: 300ms }"] {
        let query = SUMS.trim_end().replace("{ tumbling: 1s }", window) + "\nkey: group";
        let mut world = world(1, (1, 1), &query, AUTO);
        let (mut events, cluster) = (events(&mut world.random), &world.cluster);
        cluster.delete("totals");
        events.sort_by_key(|it| it["t"].as_i64());
        send(cluster, 0, &events);
        world.live(|_, _, _| async {
            sleep(Duration::from_secs(20)).await;
            assert_eq!(marked(cluster), Incomplete::default());
            send(cluster, 0, &events[..1]);
            sleep(Duration::from_secs(40)).await;
            let marks = marked(cluster);
            assert!(
                marks.ranges().iter().any(|it| it.cause == Loss::Late),
                "{window}"
            );
        });
    }
}

#[test]
fn a_revision_reaches_the_copy_in_an_old_partition() {
    let mut world = world(1, (1, 1), SUMS, AUTO);
    let (events, cluster) = (events(&mut world.random), &world.cluster);
    cluster.delete("totals");
    send(cluster, 0, &events);
    let values = || BTreeSet::from_iter(current(cluster, "sums").iter().map(Value::to_string));
    world.live(|_, _, _| async {
        sleep(Duration::from_secs(5)).await;
        let before = values();
        assert!(cluster.add_version("sums", declaration(SUMS, AUTO), 3, Begin::Pending));
        sleep(Duration::from_secs(5)).await;
        cluster.recompute("sums", &declaration(SUMS, AUTO));
        sleep(Duration::from_secs(20)).await;
        assert_eq!(
            (&values(), marked(cluster)),
            (&before, Incomplete::default())
        );

        for late in [&events[..5], &events[..60]] {
            let earlier = values();
            send(cluster, 0, late);
            sleep(Duration::from_secs(20)).await;
            // A stale copy would be one more value.
            assert_eq!((values().len(), values() == earlier), (before.len(), false));
            assert_eq!(marked(cluster), Incomplete::default());
        }

        let revised = values();
        cluster.recompute("sums", &declaration(SUMS, AUTO));
        sleep(Duration::from_secs(20)).await;
        assert_eq!(values().len(), revised.len());
    });
}

#[test]
fn the_copies_of_windows_and_sessions_end_as_the_results_over_all_records() {
    let sessions = "group_by: [k]\nwindow: { session: 700ms }\naggregate: { n: count(*) }";
    let values = |cluster: &MemoryCluster| {
        BTreeSet::from_iter(current(cluster, "sums").iter().map(Value::to_string))
    };
    for (seed, query) in (1..).zip([sessions, sessions, QUERIES[1], QUERIES[4]]) {
        let mut world = world(seed, (1, 1), query, AUTO);
        let (events, cluster) = (events(&mut world.random), &world.cluster);
        let expected = values(&oracle(query, &events));
        let part = |at: usize| Vec::from_iter(events.iter().skip(at).step_by(2).cloned());
        cluster.delete("totals");
        send(cluster, 0, &part(1));
        world.live(|_, _, _| async {
            sleep(Duration::from_secs(5)).await;
            let reset = Begin::Reset(Position::Latest);
            assert!(cluster.add_version("sums", declaration(query, AUTO), 3, reset));
            sleep(Duration::from_secs(5)).await;
            cluster.recompute("sums", &declaration(query, AUTO));
            sleep(Duration::from_secs(20)).await;
            for late in part(0).chunks(20) {
                send(cluster, 0, late);
                sleep(Duration::from_secs(10)).await;
            }
            assert_eq!(values(cluster), expected, "{seed}: {query}");
        });
    }
}

#[test]
fn a_missed_record_marks_every_window_that_was_open_to_it() {
    for (lateness, causes) in [(AUTO, &[Loss::Indirect][..]), ("", &[])] {
        let mut world = world(1, (1, 1), SUMS, lateness);
        let (events, cluster) = (events(&mut world.random), &world.cluster);
        cluster.delete("totals");
        send(cluster, 0, &events[1..50]);
        world.live(|_, _, _| async {
            sleep(Duration::from_secs(5)).await;
            send(cluster, 0, &events[..1]);
            let source = cluster.partition("events", 0);
            source.delete_records(50).await.unwrap();
            is_marked_with(cluster, BASE_MS + 60_000, &[Loss::Indirect]).await;
            is_marked_with(cluster, FIRST_MS, causes).await;
        });
    }
}

#[test]
fn a_paused_job_shows_its_latest_marks() {
    let mut world = world(1, (1, 1), SUMS, "");
    let (events, cluster) = (events(&mut world.random), &world.cluster);
    cluster.delete("totals");
    send(cluster, 0, &events);
    world.live(|_, _, _| async {
        // The interval between the writes of marks grows.
        for late in events[..50].chunks(5) {
            send(cluster, 0, late);
            sleep(Duration::from_secs(1)).await;
        }
        cluster.set_paused("sums", true);
        is_marked_with(cluster, FIRST_MS + 9_000, &[Loss::Late]).await;
    });
}
