//! Tests changes in place through faults on three brokers, and as the cure for a limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::parallelism::{lay_out, layout_of};
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_protocol::batch::BatchBuilder;

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, World, times, wait_until};
use crate::status::JobState;
use crate::test_util::memory::MemoryCluster;

const KEYS: u64 = 6;
/// The columns before and after `n` and `s`, which always stay.
const COLUMNS: [(&str, &str); 3] = [("", ""), ("hi: max(v), ", ""), ("", ", c: count(v)")];
const TTLS: [&str; 3] = ["", "forget_after: 10m", "forget_after: 20m"];

fn total((before, after): (&str, &str), rest: &str) -> String {
    format!(
        "topic: out\nfrom: {{ topic: events }}\ntime: {{ idle_timeout: 1h }}\ngroup_by: [k]\n\
         aggregate: {{ {before}n: count(*), s: sum(v){after} }}\n{rest}"
    )
}

fn send(cluster: &MemoryCluster, partition: u64, time_ms: i64, k: u64, v: u64) {
    let value = json!({ "k": k, "v": v }).to_string();
    let batch = BatchBuilder::new().record(BASE_MS + time_ms, None, Some(value.as_bytes()));
    let log = cluster.partition("events", partition as usize);
    log.append_committed(batch.build().unwrap());
}

/// The rows by `k`. A key keeps its partition, and no result repeats the one before or goes back.
fn rows(cluster: &MemoryCluster) -> BTreeMap<u64, Value> {
    let mut rows = BTreeMap::new();
    for log in cluster.partitions("out") {
        let mut own = BTreeMap::<u64, Value>::new();
        for record in log.records() {
            let key: Value = serde_json::from_slice(&record.key.unwrap()).unwrap();
            let k = key["k"].as_u64().unwrap();
            let Some(value) = record.value else {
                assert!(own.remove(&k).is_some(), "{k} has no row");
                continue;
            };
            let row: Value = serde_json::from_slice(&value).unwrap();
            if let Some(old) = own.insert(k, row.clone()) {
                assert!(
                    old != row && old["n"].as_u64() <= row["n"].as_u64(),
                    "{old} {row}"
                );
            }
        }
        assert!(
            own.into_iter()
                .all(|(k, row)| rows.insert(k, row).is_none())
        );
    }
    rows
}

async fn expect_counts(cluster: &MemoryCluster, expected: &BTreeMap<u64, [u64; 2]>, seed: u64) {
    let counts = || {
        let rows = rows(cluster).into_iter();
        let counts = rows.map(|(k, row)| (k, ["n", "s"].map(|it| row[it].as_u64().unwrap())));
        BTreeMap::from_iter(counts)
    };
    for _ in 0..60 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if counts() == *expected {
            break;
        }
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(counts(), *expected, "JOBS_SEED={seed}");
}

#[test]
fn a_total_stays_exact_through_changes_in_place_and_faults() {
    for seed in seeds() {
        println!("seed {seed}");
        let mut world = World::new(seed, 2, 1);
        let cluster = Arc::clone(&world.cluster);
        cluster.delete("sums");
        let partitions = 1 + seed as i32 / 3 % 3;
        let first = total(COLUMNS[0], TTLS[seed as usize % 2]);
        let first = match seed % 3 {
            0 => first.as_str().into(),
            1 => StateFormat::LEGACY.apply_to(&first),
            _ => lay_out(&first.as_str().into(), partitions, |_| Some(2)),
        };
        cluster.create_job("out", partitions as usize, &first);
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1 + (seed / 9 % 3) as i32, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let (random, mut expected) = (&mut world.random, BTreeMap::<u64, [u64; 2]>::new());
            for round in 0..30 {
                for _ in 0..random.below(6) {
                    let (k, v) = (random.below(KEYS), random.below(30));
                    send(&cluster, random.below(2), round * 400, k, v);
                    let [n, s] = expected.entry(k).or_default();
                    (*n, *s) = (*n + 1, *s + v);
                }
                if random.below(4) == 0 {
                    let [columns, ttl] = [(); 2].map(|()| random.below(3) as usize);
                    cluster.change_in_place("out", &total(COLUMNS[columns], TTLS[ttl]));
                }
                lives.have_trouble(random).await;
            }
            brokers.heal();
            (1..=BROKERS).for_each(|id| lives.start(id));
            expect_counts(&cluster, &expected, seed).await;

            // A column that is added now has exactly the records from now on.
            cluster.change_in_place("out", &total(("", ", lo: min(v)"), TTLS[1]));
            send(&cluster, 0, 20_000, 0, 77);
            let [n, s] = expected.entry(0).or_default();
            (*n, *s) = (*n + 1, *s + 77);
            tokio::time::sleep(Duration::from_secs(5)).await;
            expect_counts(&cluster, &expected, seed).await;
            for (k, row) in rows(&cluster).into_iter().filter(|(k, _)| *k > 0) {
                assert_eq!(row.get("lo"), Some(&Value::Null), "JOBS_SEED={seed}: {k}");
            }
            (0..2).for_each(|at| send(&cluster, at, 1_800_000, KEYS, 1));
            expect_counts(&cluster, &[(KEYS, [2, 2])].into(), seed).await;
        });
    }
}

/// Steps with another key that precede a total by `k`. Each record gives one row.
const BEFORE_TOTALS: [&str; 3] = [
    "join: [{ topic: shops, as: o, on: e.shop = o.shop, within: unbounded }]",
    "join: [{ table: shops, as: o, on: e.shop = o.key }]",
    "distinct: { by: [e.id] }",
];

#[test]
fn a_total_in_a_later_stage_stays_exact_while_aggregates_come_and_go() {
    for seed in seeds().step_by(2) {
        let mut world = World::new(seed, 2, 1);
        let cluster = Arc::clone(&world.cluster);
        let staged = |(before, after): (&str, &str)| {
            format!(
                "topic: out\nfrom: {{ topic: events, as: e }}\n{}\nwhere: e.k >= 0\n\
                 group_by: [k: e.k]\ntime: {{ idle_timeout: 1h, max_out_of_orderness: 0s }}\n\
                 aggregate: {{ {}n: count(*), s: sum(e.v){} }}\n",
                BEFORE_TOTALS[seed as usize / 2 % 3],
                before.replace("(v)", "(e.v)"),
                after.replace("(v)", "(e.v)"),
            )
        };
        let append = |topic: &str, partition: u64, time_ms: i64, key: u64, value: Value| {
            let (key, value) = (key.to_string(), value.to_string());
            let (key, value) = (Some(key.as_bytes()), Some(value.as_bytes()));
            let batch = BatchBuilder::new().record(BASE_MS + time_ms, key, value);
            let log = cluster.partition(topic, partition as usize);
            log.append_committed(batch.build().unwrap());
        };
        cluster.delete("sums");
        cluster.create("shops", 1, None);
        (0..5).for_each(|shop| append("shops", 0, -1, shop, json!({ "shop": shop })));
        let first = lay_out(&staged(COLUMNS[0]).into(), 2, |_| Some(3));
        assert_eq!(layout_of(&first).unwrap().stages, [3, 3]);
        cluster.create_job("out", 2, &first);
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1 + (seed / 6 % 3) as i32, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let (random, mut expected) = (&mut world.random, BTreeMap::<u64, [u64; 2]>::new());
            let mut later = BTreeMap::<u64, u64>::new();
            for round in 0..24_u64 {
                for id in (0..random.below(6)).map(|at| 10 * round + at) {
                    let (k, v) = (random.below(KEYS), random.below(30));
                    let value = json!({ "id": id, "shop": id % 5, "k": k, "v": v });
                    append("events", random.below(2), round as i64 * 400, id, value);
                    let [n, s] = expected.entry(k).or_default();
                    (*n, *s) = (*n + 1, *s + v);
                    *later.entry(k).or_default() += u64::from(round >= 16) * (v + 1);
                }
                if round < 15 && random.below(3) == 0 {
                    cluster.change_in_place("out", &staged(COLUMNS[random.below(3) as usize]));
                }
                lives.have_trouble(random).await;
                if round != 15 && round != 23 {
                    continue;
                }
                // These give no row, but move the watermark that a lookup waits for.
                for partition in 0..2 {
                    append("events", partition, round as i64 * 400 + 1, 0, json!({}));
                }
                brokers.heal();
                (1..=BROKERS).for_each(|id| lives.start(id));
                expect_counts(&cluster, &expected, seed).await;
                // This aggregate has exactly the later records, whatever faults follow.
                cluster.change_in_place("out", &staged(("later: sum(e.v + 1), ", "")));
                tokio::time::sleep(Duration::from_secs(5)).await;
                brokers.set_faulty(round == 15);
            }
            for (k, row) in rows(&cluster) {
                let found = row["later"].as_u64().unwrap_or(0);
                assert_eq!(found, later[&k], "JOBS_SEED={seed}: {k}");
            }
        });
    }
}

#[test]
fn a_ttl_in_place_ends_the_wait_at_a_limit() {
    let mut world = times::World::with_lead();
    let limited = total(COLUMNS[0], "limits: { groups_per_partition: 20 }\n");
    world.cluster.create("events", 1, None);
    world.cluster.create("out", 1, Some(&limited));
    world.live(|cluster, statuses| async move {
        let state = || statuses.job("out").unwrap_or_default().state;
        for k in 0..40 {
            send(&cluster, 0, k as i64 * 1_000, k, 1);
            send(&cluster, 0, k as i64 * 1_000, 100, 1);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(state(), JobState::Waiting);
        cluster.change_in_place("out", &format!("{limited}forget_after: 5s"));
        wait_until(|| rows(&cluster).contains_key(&39), &statuses).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let rows = rows(&cluster);
        assert_eq!((state(), rows.len()), (JobState::Running, 7));
        assert_eq!(rows[&100]["n"], 40);
    });
}
