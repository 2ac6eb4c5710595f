//! Tests tables, ranks, OVER and joins of changing rows through faults on three brokers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::binding::bind;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::parallelism::lay_out;
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_protocol::batch::BatchBuilder;

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, World, times};
use crate::partitions::cluster::JobCluster;
use crate::test_util::Random;
use crate::test_util::memory::MemoryCluster;

const TABLES: &str = "\
CREATE TABLE events (k INT, v INT, ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3), \
WATERMARK FOR t AS t - INTERVAL '1' SECOND) \
WITH ('connector' = 'kafka', 'scan.startup.mode' = 'earliest-offset'); \
CREATE TABLE prices (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) \
WITH ('connector' = 'upsert-kafka'); \
CREATE VIEW e AS SELECT * FROM events WHERE k < 9;";
const KEYS: u64 = 4;

/// What was sent: the events in the order of their times, and the current prices.
#[derive(Default)]
pub(super) struct Sent {
    pub events: Vec<Event>,
    prices: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy)]
pub(super) struct Event {
    pub ms: i64,
    pub k: u64,
    pub v: u64,
}

/// A query with the columns `a` and `b`, and the rows that it must have.
#[derive(Clone, Copy)]
pub(super) struct Query {
    pub sql: &'static str,
    pub is_append_only: bool,
    pub rows: fn(&Sent) -> Vec<Value>,
}

pub(super) static QUERIES: [Query; 7] = [
    Query {
        sql: "SELECT k AS a, SUM(v) AS b FROM events WHERE k < 9 GROUP BY k HAVING SUM(v) % 3 > 0",
        is_append_only: false,
        rows: |sent| {
            let sums = sent.sums().into_iter().filter(|(_, sum)| sum % 3 > 0);
            sums.map(|row| json!(row)).collect()
        },
    },
    Query {
        sql: "SELECT s % 2 AS a, SUM(s) AS b FROM (SELECT SUM(v) AS s FROM e GROUP BY k) \
              GROUP BY s % 2",
        is_append_only: false,
        rows: |sent| {
            let sums = sums_of(sent.sums().into_values().map(|sum| (sum % 2, sum)));
            sums.into_iter().map(|row| json!(row)).collect()
        },
    },
    Query {
        sql: "SELECT a, b FROM (SELECT s AS b, ROW_NUMBER() OVER (ORDER BY s) AS a FROM \
              (SELECT COUNT(*) * 100 + v AS s FROM e GROUP BY v)) WHERE a <= 5",
        is_append_only: false,
        rows: |sent| {
            let counts = sums_of(sent.events.iter().map(|it| (it.v, 1)));
            let mut scores = Vec::from_iter(counts.into_iter().map(|(v, n)| n * 100 + v));
            scores.sort();
            (1..=5).zip(scores).map(|row| json!(row)).collect()
        },
    },
    Query {
        sql: "CREATE TABLE out (a INT, b BIGINT) WITH ('connector' = 'kafka'); \
              INSERT INTO out SELECT v, ms FROM \
              (SELECT *, ROW_NUMBER() OVER (PARTITION BY v ORDER BY t) AS n FROM e) WHERE n = 1",
        is_append_only: true,
        rows: |sent| {
            let first = BTreeMap::from_iter(sent.events.iter().rev().map(|it| (it.v, it.ms)));
            first.into_iter().map(|row| json!(row)).collect()
        },
    },
    Query {
        sql: "SELECT ms AS a, LAG(v) OVER (PARTITION BY k ORDER BY t) AS b FROM e",
        is_append_only: true,
        rows: |sent| {
            let mut last = BTreeMap::new();
            let events = sent.events.iter();
            Vec::from_iter(events.map(|it| json!([it.ms, last.insert(it.k, it.v)])))
        },
    },
    Query {
        sql: "SELECT e.k AS a, SUM(e.v * p.v) AS b FROM e JOIN prices AS p ON e.k = p.k \
              GROUP BY e.k",
        is_append_only: false,
        rows: |sent| {
            let sums = sent.sums().into_iter();
            let priced = sums.filter_map(|(k, sum)| Some(json!([k, sum * sent.prices.get(&k)?])));
            priced.collect()
        },
    },
    Query {
        sql: "SELECT MAX(s) AS a, SUM(s) AS b FROM (SELECT window_start, window_end, SUM(v) AS s \
              FROM TABLE(TUMBLE(TABLE e, DESCRIPTOR(t), INTERVAL '1' SECOND)) \
              GROUP BY window_start, window_end)",
        is_append_only: false,
        rows: |sent| {
            let sums = sums_of(sent.events.iter().map(|it| (it.ms as u64 / 1000, it.v)));
            vec![json!([sums.values().max(), sums.values().sum::<u64>()])]
        },
    },
];

pub(super) fn sums_of(pairs: impl Iterator<Item = (u64, u64)>) -> BTreeMap<u64, u64> {
    let mut sums = BTreeMap::new();
    pairs.for_each(|(key, value)| *sums.entry(key).or_default() += value);
    sums
}

impl Sent {
    fn sums(&self) -> BTreeMap<u64, u64> {
        sums_of(self.events.iter().map(|it| (it.k, it.v)))
    }

    /// Sends a few events, and sets or deletes a price.
    pub fn round(&mut self, cluster: &MemoryCluster, round: i64, random: &mut Random) {
        for number in 0..random.below(8) {
            // No two events have the same time.
            let ms = BASE_MS + round * 400 + (random.below(50) * 8 + number) as i64;
            let (k, v) = (random.below(KEYS), random.below(30));
            send(cluster, "events", random.below(2), ms, k, Some(v));
            self.events.push(Event { ms, k, v });
        }
        self.events.sort_by_key(|event| event.ms);
        let (k, price) = (random.below(KEYS), Some(random.below(5)).filter(|v| *v > 0));
        send(cluster, "prices", k % 2, BASE_MS + round * 400, k, price);
        self.prices.remove(&k);
        self.prices.extend(price.map(|price| (k, price)));
    }
}

pub(super) fn send(
    cluster: &MemoryCluster,
    topic: &str,
    partition: u64,
    ms: i64,
    k: u64,
    v: Option<u64>,
) {
    let value = v.map(|v| json!({ "k": k, "v": v, "ms": ms }).to_string());
    let (key, value) = (k.to_string(), value.as_deref().map(str::as_bytes));
    let batch = BatchBuilder::new().record(ms, Some(key.as_bytes()), value);
    let log = cluster.partition(topic, partition as usize);
    log.append_committed(batch.build().unwrap());
}

impl Query {
    pub fn declaration(&self) -> String {
        let sql = json!(format!("{TABLES} {}", self.sql));
        format!("topic: out\ntime: {{ idle_timeout: 1h }}\nsql: {sql}\n")
    }

    /// The rows in the topic, after all upserts. Each tombstone must delete a row.
    pub fn results(&self, cluster: &MemoryCluster) -> Vec<String> {
        let mut rows = BTreeMap::new();
        let logs = cluster.partitions("out");
        for (number, record) in logs.iter().flat_map(|log| log.records()).enumerate() {
            let key = (self.is_append_only.then_some(number), record.key);
            match record.value {
                Some(value) => {
                    let value: Value = serde_json::from_slice(&value).unwrap();
                    rows.insert(key, json!([value["a"], value["b"]]));
                }
                None => assert!(rows.remove(&key).is_some(), "{key:?} has no row"),
            }
        }
        sorted(rows.into_values())
    }
}

pub(super) fn sorted(rows: impl IntoIterator<Item = Value>) -> Vec<String> {
    let mut rows = Vec::from_iter(rows.into_iter().map(|row| row.to_string()));
    rows.sort();
    rows
}

/// Runs `query` with this parallelism. After each round, `next` may name one that replaces it: by a
/// reset, or at a cutover if its results are final.
pub(super) fn history(
    seed: u64,
    parallelism: i32,
    mut query: &'static Query,
    next: impl Fn(&mut Random) -> Option<&'static Query>,
) {
    println!("seed {seed}");
    let mut world = World::new(seed, 2, 1);
    let cluster = Arc::clone(&world.cluster);
    cluster.delete("sums");
    cluster.create("prices", 2, None);
    let targets = 1 + seed as usize % 3;
    let declare = |query: &Query| match parallelism {
        1 => query.declaration().into(),
        _ => lay_out(&query.declaration().into(), targets as i32, |_| {
            Some(parallelism)
        }),
    };
    cluster.create_job("out", targets, declare(query));
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&cluster), 1 + (seed / 3 % 3) as i32, seed);
        let mut lives = Lives::start_all(&brokers, &world);
        let (random, mut sent) = (&mut world.random, Sent::default());
        for round in 0..30 {
            sent.round(&cluster, round, random);
            let begin = match query.is_append_only {
                true => Begin::Pending,
                false => Begin::Reset(Position::Earliest),
            };
            if let Some(next) = next(random)
                && cluster.add_version("out", declare(next), 0, begin)
            {
                query = next;
            }
            lives.have_trouble(random).await;
        }
        brokers.heal();
        (1..=BROKERS).for_each(|id| lives.start(id));
        (0..2).for_each(|at| send(&cluster, "events", at, BASE_MS + 600_000, 9, Some(0)));
        let expected = sorted((query.rows)(&sent));
        let versions = || cluster.derived_topic("out").unwrap().versions.all().len();
        for _ in 0..60 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if versions() == 1 && query.results(&cluster) == expected {
                break;
            }
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        let found = query.results(&cluster);
        assert_eq!(found, expected, "JOBS_SEED={seed}: {}", query.sql);
        assert_eq!(versions(), 1, "JOBS_SEED={seed}");
        let is_through = |lives: &Lives| {
            let account = lives.running_job("out").and_then(|job| job.account);
            account.is_some_and(|it| it.waiting + it.late + it.unreadable + it.uncounted == 0)
        };
        let what = format!("JOBS_SEED={seed}: every record is accounted for");
        lives.wait_until(&what, is_through).await;
    });
}

#[test]
fn trees_are_exact_through_changes_of_leaders_and_lost_answers() {
    seeds().for_each(|seed| history(seed, 1, &QUERIES[seed as usize % QUERIES.len()], |_| None));
}

#[test]
fn a_reset_of_a_table_leaves_only_the_rows_of_the_last_query() {
    seeds().for_each(|seed| reset_tables(seed, 1));
}

pub(super) fn reset_tables(seed: u64, parallelism: i32) {
    let table = |number: u64| {
        let tables = QUERIES.iter().filter(|query| !query.is_append_only);
        tables.cycle().nth(number as usize).unwrap()
    };
    let reset = |random: &mut Random| (random.below(8) == 0).then(|| table(random.below(5)));
    history(seed, parallelism, table(seed % 5), reset);
}

#[test]
fn topics_that_a_pattern_discovers_count_once_through_faults() {
    let script = "topic: out\nsql: CREATE TABLE events (k INT, v INT) WITH ('connector' = 'kafka', \
        'topic-pattern' = 'shop.*'); CREATE TABLE prices (k INT, v INT, PRIMARY KEY (k) NOT \
        ENFORCED) WITH ('connector' = 'upsert-kafka'); SELECT e.k AS a, SUM(e.v * p.v) AS b \
        FROM events AS e JOIN prices AS p ON e.k = p.k GROUP BY e.k";
    let unmatched = bind(&script.into(), [].into_iter(), &|_| SourceTopic::Plain).unwrap();
    for seed in seeds() {
        let mut world = World::new(seed, 2, 1);
        let cluster = Arc::clone(&world.cluster);
        cluster.delete("sums");
        cluster.create("prices", 1, None);
        cluster.create_job("out", 1, &unmatched);
        (0..KEYS).for_each(|k| send(&cluster, "prices", 0, BASE_MS, k, Some(2)));
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), 3, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let (random, mut sent) = (&mut world.random, Vec::new());
            for round in 0..12 {
                let topic = format!("shop{}", random.below(1 + round / 4));
                let (k, v) = (random.below(KEYS), random.below(30));
                cluster.create(&topic, 1, None);
                send(&cluster, &topic, 0, BASE_MS, k, Some(v));
                sent.push((k, 2 * v));
                lives.have_trouble(random).await;
            }
            brokers.heal();
            (1..=BROKERS).for_each(|id| lives.start(id));
            let expected = sorted(sums_of(sent.into_iter()).into_iter().map(|row| json!(row)));
            for _ in 0..60 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                if QUERIES[0].results(&cluster) == expected {
                    break;
                }
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(QUERIES[0].results(&cluster), expected, "JOBS_SEED={seed}");
        });
    }
}

#[test]
fn the_state_of_a_quiet_stream_expires_if_its_time_is_known() {
    for time in ["append", "processing"] {
        let mut world = times::World::new();
        world.cluster.create("events", 2, None);
        let table = format!(
            "topic: out\nfrom: {{ topic: events }}\ntime: {time}\ngroup_by: [a: k]\n\
             aggregate: {{ b: sum(v) }}\nforget_after: 30s\n"
        );
        world.cluster.create("out", 1, Some(&table));
        world.live(|cluster, _| async move {
            send(&cluster, "events", 0, BASE_MS, 1, Some(5));
            tokio::time::sleep(Duration::from_secs(29)).await;
            assert_eq!(QUERIES[0].results(&cluster), ["[1,5]"], "{time}");
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert_eq!(QUERIES[0].results(&cluster), [""; 0], "{time}");
        });
    }
}
