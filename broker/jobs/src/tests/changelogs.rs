//! Tests rollups and tables of change events in several tasks, through faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::changelog::{UpsertKey, Upserts};
use streamgauge_catalog::parallelism::{lay_out_over, layout_of};
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_protocol::batch::{BatchBuilder, Header};
use tokio::time::sleep;

use super::brokers::{Lives, runtime};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::stages::few_seeds;
use super::trees::{QUERIES, send, sorted, sums_of};
use super::{BASE_MS, World};
use crate::partitions::cluster::JobCluster;
use crate::test_util::Random;
use crate::test_util::memory::MemoryCluster;

const UPSERTS: Upserts = Upserts {
    key: UpsertKey::KeyAndTimestamp,
    lag_ms: None,
};

/// A job whose results have the columns `a` and `b`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Job {
    Rollup,
    /// A rollup with sessions.
    Sessions,
    /// The rows of a database's table.
    Rows,
    /// Their number for each `body`.
    Counts,
    /// The same in a window, which is closed as soon as the last change is read.
    Windows,
    /// The `body` that each primary key finds after the last change.
    Lookups,
}

impl Job {
    fn is_rollup(self) -> bool {
        matches!(self, Job::Rollup | Job::Sessions)
    }
}

fn jobs() -> impl Iterator<Item = (u64, Job)> {
    let others = [Job::Rollup, Job::Rows, Job::Counts];
    let sessions = few_seeds().filter(|seed| seed % 3 == 0);
    (few_seeds().map(move |seed| (seed, others[seed as usize % 3])))
        .chain(sessions.map(|seed| (seed, Job::Sessions)))
        .chain(few_seeds().map(|seed| (seed, [Job::Windows, Job::Lookups][seed as usize % 2])))
        // Both partitions of the table have unread changes when the orders arrive.
        .chain([(29, Job::Lookups)])
}

/// The job's source: the last result of each time and key, or the `body` of each row.
struct Source {
    job: Job,
    results: BTreeMap<(i64, u64), u64>,
    rows: BTreeMap<u64, u64>,
    events: u64,
}

impl Source {
    /// Creates the topic `out` with its job.
    fn new(job: Job, cluster: &MemoryCluster) -> Source {
        let source = Source {
            job,
            results: BTreeMap::new(),
            rows: BTreeMap::new(),
            events: 0,
        };
        cluster.delete("sums");
        cluster.create("orders", 1, None);
        cluster.create_job("out", 1, source.declaration());
        if job.is_rollup() {
            cluster.take_upserts("out", UPSERTS);
        }
        source
    }

    fn declaration(&self) -> StoredJob {
        let table = "from: { topic: events, changelog: debezium }";
        let rollup = "from: { topic: events }\n\
                      time: { max_out_of_orderness: 3s, idle_timeout: 1h }\n\
                      where: k < 9\ngroup_by: [a: v % 3]\naggregate: { b: sum(v) }";
        let (fields, stages) = match self.job {
            Job::Rollup => (
                format!("{rollup}\nwindow: {{ tumbling: 1s }}"),
                vec![3, 3, 1],
            ),
            Job::Sessions => (
                format!("{rollup}\nwindow: {{ session: 500ms }}"),
                vec![3, 1],
            ),
            Job::Rows => (
                format!("{table}\nsql: SELECT id AS a, body AS b FROM events"),
                vec![3],
            ),
            Job::Counts => (
                format!("{table}\ngroup_by: [a: body]\naggregate: {{ b: count(*) }}"),
                vec![3, 3],
            ),
            Job::Windows => (
                format!(
                    "{table}\ntime: {{ idle_timeout: 1h }}\nwhere: id < 9\n\
                     group_by: [a: body]\nwindow: {{ tumbling: 1m }}\naggregate: {{ b: count(*) }}"
                ),
                vec![1, 3, 3, 1],
            ),
            Job::Lookups => (
                "sql: CREATE TABLE events (id INT, body STRING) WITH ('format' = 'debezium-json'); \
                 SELECT o.k AS a, d.body AS b FROM orders o \
                 JOIN events FOR SYSTEM_TIME AS OF PROCTIME() AS d ON o.k = d.id"
                    .to_owned(),
                vec![3, 3, 3, 1],
            ),
        };
        let upserts = self.job.is_rollup().then_some(UPSERTS);
        let text = lay_out_over(
            &format!("topic: out\n{fields}\n").into(),
            upserts,
            1,
            |_| Some(3),
        );
        assert_eq!(layout_of(&text).map(|it| it.stages), Some(stages));
        text
    }

    fn round(&mut self, cluster: &MemoryCluster, round: i64, random: &mut Random) {
        for _ in 0..random.below(8) {
            match self.job {
                Job::Rollup | Job::Sessions => self.revise(cluster, round, random),
                _ => self.change(cluster, random),
            }
        }
    }

    /// Writes a result, which may move to another group, or its tombstone.
    fn revise(&mut self, cluster: &MemoryCluster, round: i64, random: &mut Random) {
        let (ms, k) = (
            BASE_MS + (round - random.below(4) as i64) * 400,
            random.below(3),
        );
        let v = Some(random.below(30)).filter(|v| *v > 3);
        send(cluster, "events", k % 2, ms, k, v);
        self.results.remove(&(ms, k));
        self.results.extend(v.map(|v| ((ms, k), v)));
    }

    /// Inserts or deletes a row, truncates the table, or changes a primary key.
    fn change(&mut self, cluster: &MemoryCluster, random: &mut Random) {
        let (id, other, kind) = (random.below(8), random.below(8), random.below(30));
        let insert =
            |id: u64, body: String| json!({ "op": "c", "after": { "id": id, "body": body } });
        let delete = json!({ "op": "d", "before": { "id": id } });
        match self.rows.remove(&id) {
            _ if kind == 0 => {
                self.rows.clear();
                self.send(cluster, other, json!({ "op": "t" }), None);
            }
            None => {
                self.rows.insert(id, other);
                self.send(cluster, id, insert(id, format!("b{other}")), None);
            }
            Some(body) if other != id && !self.rows.contains_key(&other) => {
                self.rows.insert(other, body);
                self.send(cluster, id, delete, Some(other));
                let kept = "__debezium_unavailable_value".to_owned();
                self.send(cluster, other, insert(other, kept), None);
            }
            Some(_) => self.send(cluster, id, delete, None),
        }
    }

    fn send(&mut self, cluster: &MemoryCluster, id: u64, mut event: Value, new_id: Option<u64>) {
        self.events += 1;
        event["source"] = json!({ "table": "t", "ts_ms": 1, "lsn": self.events });
        let key_of = |id: u64| json!({ "id": id }).to_string();
        let (key, new_key, value) = (key_of(id), new_id.map(key_of), event.to_string());
        let headers = Vec::from_iter(new_key.iter().map(|key| Header {
            key: "__debezium.newkey",
            value: Some(key.as_bytes()),
        }));
        let mut batch = BatchBuilder::new();
        batch.push(
            BASE_MS,
            Some(key.as_bytes()),
            Some(value.as_bytes()),
            &headers,
        );
        let log = cluster.partition("events", id as usize % 2);
        log.append_committed(batch.build().unwrap());
    }

    /// Closes the windows, and returns the rows that the job must be left with.
    fn finish(&self, cluster: &MemoryCluster) -> Vec<String> {
        let named = |body: u64| format!("b{body}");
        if self.job.is_rollup() {
            (0..2).for_each(|at| send(cluster, "events", at, BASE_MS + 600_000, 9, Some(0)));
        }
        if self.job == Job::Windows {
            for id in [100, 101] {
                let event = json!({ "op": "c", "after": { "id": id } }).to_string();
                let key = id.to_string();
                let batch = BatchBuilder::new().record(
                    BASE_MS + 600_000,
                    Some(key.as_bytes()),
                    Some(event.as_bytes()),
                );
                let log = cluster.partition("events", id % 2);
                log.append_committed(batch.build().unwrap());
            }
        }
        if self.job == Job::Lookups {
            (0..8).for_each(|id| send(cluster, "orders", 0, BASE_MS + 600_000, id, Some(0)));
        }
        match self.job {
            Job::Rollup => {
                let groups = self.results.iter();
                let sums = sums_of(groups.map(|((ms, _), v)| (*ms as u64 / 1000 * 3 + v % 3, *v)));
                sorted(sums.into_iter().map(|(group, sum)| json!([group % 3, sum])))
            }
            Job::Sessions => {
                // The time of each group's last row, and the start of its session.
                let mut open = BTreeMap::new();
                let groups = self.results.iter().map(|(&(ms, _), v)| {
                    let (last, start) = open.entry(v % 3).or_insert((ms, ms));
                    if std::mem::replace(last, ms) + 500 < ms {
                        *start = ms;
                    }
                    (*start as u64 * 3 + v % 3, *v)
                });
                let sums = sums_of(groups);
                sorted(sums.into_iter().map(|(group, sum)| json!([group % 3, sum])))
            }
            Job::Rows | Job::Lookups => {
                sorted(self.rows.iter().map(|(id, it)| json!([id, named(*it)])))
            }
            Job::Counts | Job::Windows => {
                let counts = sums_of(self.rows.values().map(|body| (*body, 1)));
                sorted(counts.into_iter().map(|(it, n)| json!([named(it), n])))
            }
        }
    }
}

#[test]
fn changelogs_in_tasks_are_exact_through_changes_of_leaders_and_resets() {
    for (seed, job) in jobs() {
        let mut world = World::new(seed, 2, 1);
        let cluster = Arc::clone(&world.cluster);
        let mut source = Source::new(job, &cluster);
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), 3, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let random = &mut world.random;
            for round in 0..25 {
                source.round(&cluster, round, random);
                if !job.is_rollup() && random.below(12) == 0 {
                    let reset = Begin::Reset(Position::Earliest);
                    cluster.add_version("out", source.declaration(), 0, reset);
                }
                lives.have_trouble(random).await;
            }
            brokers.heal();
            (1..=BROKERS).for_each(|id| lives.start(id));
            let expected = source.finish(&cluster);
            let versions = || cluster.derived_topic("out").unwrap().versions.all().len();
            for _ in 0..60 {
                sleep(Duration::from_secs(1)).await;
                if versions() == 1 && QUERIES[0].results(&cluster) == expected {
                    break;
                }
            }
            sleep(Duration::from_secs(3)).await;
            let found = QUERIES[0].results(&cluster);
            assert_eq!(found, expected, "JOBS_SEED={seed}: {:?}", source.job);
        });
    }
}

#[test]
fn changelogs_in_tasks_are_exact_through_crashes_at_any_append() {
    for (seed, job) in jobs() {
        let mut world = World::new(seed, 2, 1);
        let cluster = Arc::clone(&world.cluster);
        let mut source = Source::new(job, &cluster);
        for round in 0..15 {
            source.round(&cluster, round, &mut world.random);
            cluster.crash.arm(1 + world.random.below(60) as i64);
            cluster.crash.arm_failure(world.random.below(80) as i64);
            world.has_rival = world.random.below(3) == 0;
            let time = Duration::from_millis(world.random.below(1500));
            world.live(|_, _, _| async {
                drop(tokio::time::timeout(time, cluster.crash.reached.notified()).await);
            });
            cluster.crash(|| world.random.below(4) as usize);
        }
        cluster.crash.arm_failure(0);
        world.has_rival = false;
        let expected = source.finish(&cluster);
        world.live(|_, _, _| sleep(Duration::from_secs(5)));
        let found = QUERIES[0].results(&cluster);
        assert_eq!(found, expected, "JOBS_SEED={seed}: {:?}", source.job);
    }
}
