//! Tests joins, patterns and filters in the runtime: through faults on three brokers, by the clock,
//! and in chains of jobs.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::version::Begin;
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::partitioner::partition_for_key;

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, World, header, times, wait_until};
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;
use crate::status::JobState;
use crate::test_util::memory::MemoryCluster;

const FROM: &str =
    "from: { topic: events, as: e }\ntime: { max_out_of_orderness: 1s, idle_timeout: 1h }";
const JOINS: &str = "\
join:
  - { topic: others, as: o, on: e.k = o.k, within: { after: 200ms }, type: left }
  - { table: names, on: e.k = names.key }";
/// The key of the results is that of the join, so each derived partition has an internal one.
const PAIRED: &str = "\
join: [{ topic: others, as: o, on: e.k = o.k, within: { after: 200ms }, type: left }]
select: [a: e._time, b: o._time, c: e.k + 10]
key: [e.k]";
const WITHIN_MS: i64 = 200;

/// Each job has the columns `a`, `b` and `c`.
fn jobs() -> [(&'static str, String); 5] {
    let pattern = "pattern: { by: [k], sequence: [x: true, not y: true], within: 200ms }";
    [
        (
            "joined",
            format!("{JOINS}\nselect: [a: e._time, b: o._time, c: names.name]\nkey: [c]"),
        ),
        (
            "counted",
            format!(
                "{JOINS}\ngroup_by: [c: names.name]\nwindow: {{ tumbling: 2m }}\naggregate: {{ a: count(*), b: count(o.k) }}"
            ),
        ),
        ("last", format!("{pattern}\nselect: [a: _time, b: k, c: 0]")),
        (
            "filtered",
            "where: k = 1\nselect: [a: _time, b: k, c: 0]".to_owned(),
        ),
        ("paired", PAIRED.to_owned()),
    ]
}

/// The results of [`jobs`], given time and key of the records in both topics.
fn expected([events, others]: &[Vec<(i64, u64)>; 2]) -> [Vec<String>; 5] {
    let mut joined = Vec::new();
    for (time, key) in events {
        let fit = others
            .iter()
            .filter(|other| other.1 == *key && (0..=WITHIN_MS).contains(&(other.0 - time)));
        let alone = (fit.clone().count() == 0).then_some(None);
        joined.extend(
            fit.map(|other| Some(other.0))
                .chain(alone)
                .map(|other| json!([time, other, key + 10])),
        );
    }
    let counted = (10..13).map(|name| {
        let rows = joined.iter().filter(|row| row[2] == name);
        json!([
            rows.clone().count(),
            rows.filter(|row| !row[1].is_null()).count(),
            name
        ])
    });
    let counted = counted.filter(|row| row[0] != 0).collect();
    let row = |(time, key): &(i64, u64)| json!([time, key, 0]);
    let is_last = |own: &&(i64, u64)| {
        !events
            .iter()
            .any(|next| next.1 == own.1 && (1..WITHIN_MS).contains(&(next.0 - own.0)))
    };
    let last = events.iter().filter(is_last).map(row).collect();
    let filtered = events
        .iter()
        .filter(|event| event.1 == 1)
        .map(row)
        .collect();
    [joined.clone(), counted, last, filtered, joined].map(sorted)
}

fn sorted(rows: Vec<Value>) -> Vec<String> {
    let mut rows: Vec<String> = rows.iter().map(Value::to_string).collect();
    rows.sort();
    rows
}

fn results(cluster: &MemoryCluster, topic: &str) -> Vec<String> {
    let logs = cluster.partitions(topic);
    let rows = logs.iter().flat_map(|log| log.records()).map(|record| {
        let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
        json!([value["a"], value["b"], value["c"]])
    });
    sorted(rows.collect())
}

fn send(cluster: &MemoryCluster, topic: &str, partition: u64, time_ms: i64, key: u64) {
    let value = json!({ "k": key, "name": key + 10 }).to_string();
    let record = BatchBuilder::new().record(
        time_ms,
        Some(key.to_string().as_bytes()),
        Some(value.as_bytes()),
    );
    cluster
        .partition(topic, partition as usize)
        .append_committed(record.build().unwrap());
}

fn declare(cluster: &MemoryCluster, topic: &str, partitions: usize, fields: &str) {
    cluster.create(
        topic,
        partitions,
        Some(&format!("topic: {topic}\n{fields}\n")),
    );
}

/// With `migrates`, the job begins with the legacy planner, which it may leave in the middle.
fn history(seed: u64, migrates: bool) {
    println!("seed {seed}");
    let mut world = World::new(seed, 2, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.delete("sums");
    cluster.create("others", 2, None);
    cluster.create("names", 2, None);
    (0..3).for_each(|key| send(&cluster, "names", key % 2, 0, key));
    let (kind, partitions) = (seed as usize % 5, 1 + seed as usize / 5 % 3);
    let (topic, fields) = &jobs()[kind];
    declare(&cluster, topic, partitions, &format!("{FROM}\n{fields}"));
    let job = || cluster.derived_topic(topic).unwrap();
    if migrates {
        cluster.hold_migrations(true);
        cluster.alter(topic, StateFormat::LEGACY.apply_to(&job().declaration));
    }
    let sources = ["events", "others"];
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1 + (seed / 15 % 3) as i32, seed);
        let mut lives = Lives::start_all(&brokers, &world);
        let random = &mut world.random;
        let mut sent = [Vec::new(), Vec::new()];
        for round in 0..30 {
            if migrates && round == 3 + seed as i64 % 20 {
                cluster.hold_migrations(false);
            }
            for number in 0..random.below(8) {
                // No two records have the same time.
                let time_ms = BASE_MS + round * 400 + (random.below(50) * 8 + number) as i64;
                let (source, key) = (random.below(2) as usize, random.below(3));
                send(&cluster, sources[source], random.below(2), time_ms, key);
                sent[source].push((time_ms, key));
            }
            lives.have_trouble(random).await;
        }
        brokers.heal();
        (1..=BROKERS).for_each(|id| lives.start(id));
        // A cut after the last record would never be passed.
        let is_cut = |_: &Lives| {
            let newest = job().versions.all().last().cloned().unwrap();
            let stays = matches!(*topic, "last");
            newest.declaration.state_format.is_legacy() == stays && newest.begin != Begin::Pending
        };
        if migrates {
            lives.wait_until("the job has its planner", is_cut).await;
        }
        for source in sources {
            (0..2).for_each(|partition| send(&cluster, source, partition, BASE_MS + 600_000, 9));
        }
        let expected = &expected(&sent)[kind];
        let logs = cluster.partitions(topic);
        let count = || logs.iter().map(JobLog::high_watermark).sum::<i64>();
        lives
            .wait_until(topic, |_| count() >= expected.len() as i64)
            .await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(results(&cluster, topic), *expected, "{topic}");
    });
    for (partition, log) in (0..)
        .zip(cluster.partitions(topic))
        .filter(|_| matches!(*topic, "joined" | "last" | "paired"))
    {
        for record in log.records() {
            assert_eq!(
                partition_for_key(&record.key.unwrap(), partitions as i32),
                partition
            );
        }
    }
}

#[test]
fn flows_are_exact_through_changes_of_leaders_and_lost_answers() {
    seeds().for_each(|seed| history(seed, false));
}

#[test]
fn flows_are_exact_while_they_leave_the_legacy_planner() {
    seeds().for_each(|seed| history(seed, true));
}

#[test]
fn a_job_keeps_the_legacy_planner_while_it_is_paused_or_if_its_table_has_lost_rows() {
    let mut world = times::World::with_lead();
    for topic in ["events", "others", "names"] {
        world.cluster.create(topic, 1, None);
        send(&world.cluster, topic, 0, BASE_MS, 1);
    }
    for (topic, fields) in [&jobs()[1], &jobs()[3]] {
        let text = StateFormat::LEGACY.apply_to(format!("topic: {topic}\n{FROM}\n{fields}"));
        world.cluster.create_job(topic, 1, &text);
    }
    world.cluster.hold_migrations(true);
    world.live(|cluster, statuses| async move {
        let is_legacy = |job| {
            cluster
                .derived_topic(job)
                .unwrap()
                .declaration
                .state_format
                .is_legacy()
        };
        wait_until(|| results(&cluster, "filtered").len() == 1, &statuses).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(cluster.partition("names", 0).delete_records(1));
        cluster.set_paused("filtered", true);
        cluster.hold_migrations(false);
        // The held request is repeated after a pause.
        tokio::time::sleep(Duration::from_secs(90)).await;
        assert!(is_legacy("filtered") && is_legacy("counted"));
        let advice = statuses.job("counted").unwrap().advice.concat();
        assert!(advice.contains("job reset counted --from"), "{advice}");
        cluster.set_paused("filtered", false);
        wait_until(|| !is_legacy("filtered"), &statuses).await;
    });
}

#[test]
fn a_join_by_the_key_of_its_results_is_partitioned_unless_it_began_in_one_partition() {
    for internal_partitions in [3, 1] {
        let mut world = times::World::with_lead();
        for topic in ["events", "others"] {
            world.cluster.create(topic, 1, None);
            (0..9).for_each(|key| send(&world.cluster, topic, 0, BASE_MS, key));
            send(&world.cluster, topic, 0, BASE_MS + 600_000, 9);
        }
        if internal_partitions == 1 {
            world.cluster.create("__aggregation-paired", 1, None);
        }
        declare(&world.cluster, "paired", 3, &format!("{FROM}\n{PAIRED}"));
        // In later formats, undeclared keys of different types match, so a layout divides the join.
        let job = world.cluster.derived_topic("paired").unwrap().declaration;
        world
            .cluster
            .alter("paired", StateFormat::LEVEL_34.apply_to(&job));
        world.live(|cluster, statuses| async move {
            wait_until(|| results(&cluster, "paired").len() == 9, &statuses).await;
            let internals = cluster.partitions("__aggregation-paired");
            assert_eq!(internals.len(), internal_partitions);
            for (partition, log) in (0..).zip(cluster.partitions("paired")) {
                let mut keys = log.records().into_iter().map(|record| record.key.unwrap());
                assert!(keys.all(|key| partition_for_key(&key, 3) == partition));
            }
        });
    }
}

#[test]
fn absence_is_reported_on_time_without_a_further_record_also_after_a_restart() {
    for time in ["append", "processing", "{ idle_timeout: 1s }"] {
        let mut world = times::World::with_lead();
        world.cluster.create("events", 2, None);
        let pattern = "pattern: { sequence: [x: k = 1, not y: k = 2], within: 30s }";
        declare(
            &world.cluster,
            "alone",
            2,
            &format!("from: {{ topic: events }}\ntime: {time}\n{pattern}"),
        );
        world.live(|cluster, _| async move {
            send(&cluster, "events", 0, BASE_MS, 1);
            tokio::time::sleep(Duration::from_secs(20)).await;
        });
        world.live(|cluster, _| async move {
            tokio::time::sleep(Duration::from_millis(9_990)).await;
            assert_eq!(results(&cluster, "alone").len(), 0, "{time}");
            tokio::time::sleep(Duration::from_millis(500)).await;
            assert_eq!(results(&cluster, "alone").len(), 1, "{time}");
        });
    }
}

#[test]
fn a_job_over_the_records_of_a_flow_misses_none() {
    let alone = "join: [{ topic: clicks, as: o, on: e.k = o.name, within: 5s, type: left }]";
    for flow in ["where: k < 9", alone] {
        let mut world = times::World::with_lead();
        world.cluster.create("clicks", 2, None);
        for number in 0..60 {
            send(
                &world.cluster,
                "clicks",
                number % 2,
                BASE_MS - 60_000 + number as i64 * 500,
                number % 3,
            );
        }
        declare(
            &world.cluster,
            "a-flow",
            1,
            &format!("from: {{ topic: clicks, as: e }}\n{flow}"),
        );
        let count = "from: { topic: a-flow }\ntime: record\nwindow: { tumbling: 1s }\naggregate: { a: count(*) }";
        declare(&world.cluster, "counts", 1, count);
        world.live(|cluster, statuses| async move {
            wait_until(
                || results(&cluster, "counts") == ["[2,null,null]"; 30],
                &statuses,
            )
            .await;
        });
    }
}

#[test]
fn a_job_names_the_joined_topic_that_it_waits_for_or_cannot_read() {
    let mut world = times::World::with_lead();
    world.cluster.create("events", 1, None);
    let fields = "from: { topic: events }\ntime: append\njoin: [{ table: names, on: k = names.key }]\n\
                  select: [a: names.name / k]\ndead_letter: { topic: dead }";
    declare(&world.cluster, "named", 1, fields);
    world.live(|cluster, statuses| async move {
        let job = || statuses.job("named").unwrap_or_default();
        wait_until(
            || {
                job()
                    .reason
                    .is_some_and(|reason| reason.contains("'names' does not exist"))
            },
            &statuses,
        )
        .await;
        cluster.create("names", 2, None);
        let keyless = BatchBuilder::new().record(0, None, Some(b"{}"));
        cluster
            .partition("names", 1)
            .append_committed(keyless.build().unwrap());
        send(&cluster, "names", 0, 0, 0);
        send(&cluster, "events", 0, 0, 0);
        wait_until(|| job().unreadable.len() == 2, &statuses).await;
        assert_eq!(job().unreadable["a: /: division by zero"].count, 1);
        let dead = || cluster.partition("dead", 0).records();
        wait_until(|| dead().len() == 2, &statuses).await;
        let place = ["topic", "partition"]
            .map(|part| header(&dead()[0], &format!("streamgauge.source.{part}")));
        assert_eq!(place, ["names", "1"]);
    });
}

#[test]
fn a_busy_table_does_not_hold_back_a_quiet_stream() {
    let mut world = times::World::with_lead();
    world.cluster.create("events", 1, None);
    world.cluster.create("names", 1, None);
    declare(
        &world.cluster,
        "named",
        1,
        "from: { topic: events }\njoin: [{ table: names, on: k = names.key }]",
    );
    world.live(|cluster, _| async move {
        send(&cluster, "events", 0, BASE_MS, 0);
        for _ in 0..120 {
            send(&cluster, "names", 0, 0, 0);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(results(&cluster, "named").len(), 1);
    });
}

#[test]
fn a_full_flow_goes_on_when_its_records_expire_unless_it_is_far_too_large() {
    let pattern = "pattern: { by: [k], sequence: [x: true, not y: true], within: 5s }";
    let join = "join: [{ topic: clicks, as: o, on: e.k = o.k, within: 5s }]";
    for (flow, percent) in [(pattern, 90), (pattern, 70), (join, 90), (join, 70)] {
        let mut world = times::World::with_lead();
        // Otherwise the broker's limit moves the state to disk.
        world.cluster.hide_parts(true);
        world.cluster.create("clicks", 1, None);
        let from = "from: { topic: clicks, as: e }\ntime: { idle_timeout: 1h }";
        declare(&world.cluster, "full", 1, &format!("{from}\n{flow}"));
        world.live(|cluster, statuses| async move {
            let job = || statuses.job("full").unwrap_or_default();
            let settle = || tokio::time::sleep(Duration::from_secs(5));
            (0..50).for_each(|key| send(&cluster, "clicks", 0, BASE_MS, key));
            send(&cluster, "clicks", 0, BASE_MS + 100, 50);
            settle().await;
            let bytes = job().merges[&0].state_bytes;
            cluster.set_state_bytes_max(bytes * percent / 100);
            send(&cluster, "clicks", 0, BASE_MS + 100, 51);
            wait_until(|| job().state == JobState::Waiting, &statuses).await;
            send(&cluster, "clicks", 0, BASE_MS + 20_000, 52);
            settle().await;
            if percent < 80 {
                assert_eq!(
                    (job().state, job().merges[&0].state_bytes),
                    (JobState::Waiting, bytes)
                );
                cluster.set_state_bytes_max(2 * bytes);
                settle().await;
            }
            assert_eq!(job().state, JobState::Running, "{flow}");
            assert_eq!(results(&cluster, "full").len(), 52, "{flow}");
            assert!(job().merges[&0].state_bytes < bytes / 4, "{flow}");
        });
    }
}

#[test]
fn a_lookup_by_processing_time_finds_every_row_for_a_backlog() {
    for seed in 0..4 {
        let mut world = World::new(seed, 3, 1);
        let cluster = Arc::clone(&world.cluster);
        cluster.delete("sums");
        cluster.create("names", 2, None);
        (0..6).for_each(|key| send(&cluster, "names", key % 2, BASE_MS, key));
        (0..60).for_each(|at| send(&cluster, "events", at % 3, BASE_MS + at as i64, at % 6));
        let sql = "sql: SELECT e.k AS a, n.name AS b, 0 AS c FROM events e \
                   LEFT JOIN names FOR SYSTEM_TIME AS OF PROCTIME() AS n ON e.k = n.k";
        declare(&cluster, "found", 1, sql);
        if seed % 2 == 1 {
            let declaration = cluster.derived_topic("found").unwrap().declaration;
            cluster.alter("found", StateFormat::LEGACY.apply_to(&declaration));
        }
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), 3, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            for _ in 0..3 {
                lives.have_trouble(&mut world.random).await;
            }
            brokers.heal();
            (1..=BROKERS).for_each(|id| lives.start(id));
            let log = cluster.partition("found", 0);
            let has_all = |_: &Lives| log.high_watermark() >= 60;
            lives.wait_until("all records are joined", has_all).await;
        });
        let expected = (0..60).map(|at| json!([at % 6, at % 6 + 10, 0]));
        assert_eq!(results(&cluster, "found"), sorted(expected.collect()));
    }
}
