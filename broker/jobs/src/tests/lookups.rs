//! Tests lookups in combine on three brokers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_catalog::parallelism::lay_out;
use streamgauge_protocol::batch::BatchBuilder;

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, World, internal_topic};
use crate::partitions::log::JobLog;
use crate::state::checkpoint::CheckpointPolicy;
use crate::status::JobStatus;
use crate::test_util::memory::MemoryCluster;

const DECLARATION: &str = "\
topic: sums
from: { topic: events, as: e }
join: [{ table: shops, as: s, on: e.shop = s.key }]
time: { field: t, unit: ms, max_out_of_orderness: 1s, idle_timeout: 1h }
group_by: [s.region]
window: { tumbling: 4s }
aggregate: { total: sum(e.v) }
";
/// The same lookup without an aggregate.
const ENRICHMENT: &str = "\
topic: sums
from: { topic: events, as: e }
join: [{ table: shops, as: s, on: e.shop = s.key }]
time: { field: t, unit: ms, max_out_of_orderness: 1s, idle_timeout: 1h }
where: e.v + s.region > 40
select: [s.region, total: e.v]
";
const SHOPS: u64 = 6;

/// What was written to the topics.
struct Shops {
    cluster: Arc<MemoryCluster>,
    is_aggregated: bool,
    /// The region of each shop from a time on.
    versions: BTreeMap<(u64, i64), u64>,
    /// The time, the shop and the value.
    events: Vec<(i64, u64, u64)>,
}

impl Shops {
    fn new(world: &World, declaration: &str, parallelism: i32, targets: i32) -> Shops {
        let cluster = Arc::clone(&world.cluster);
        cluster.delete("sums");
        cluster.create("shops", 2, None);
        let text = lay_out(&declaration.into(), targets, |_| Some(parallelism));
        cluster.create_job("sums", targets as usize, &text);
        let mut shops = Shops {
            cluster,
            is_aggregated: declaration == DECLARATION,
            versions: BTreeMap::new(),
            events: Vec::new(),
        };
        (1..SHOPS).for_each(|shop| shops.put(shop, BASE_MS - 1, shop % 2));
        shops
    }

    fn put(&mut self, shop: u64, time_ms: i64, region: u64) {
        let (key, row) = (shop.to_string(), json!({ "region": region, "t": time_ms }));
        let row = row.to_string();
        let batch = BatchBuilder::new().record(time_ms, Some(key.as_bytes()), Some(row.as_bytes()));
        let log = self.cluster.partition("shops", shop as usize % 2);
        log.append_committed(batch.build().unwrap());
        self.versions.insert((shop, time_ms), region);
    }

    fn send(&mut self, partition: usize, events: Vec<(i64, u64, u64)>) {
        let mut batch = BatchBuilder::new();
        for (t, shop, v) in &events {
            let json = json!({ "t": t, "shop": shop, "v": v, "note": "-".repeat(100) }).to_string();
            batch.push(*t, None, Some(json.as_bytes()), &[]);
        }
        let log = self.cluster.partition("events", partition);
        log.append_committed(batch.build().unwrap());
        self.events.extend(events);
    }

    /// Ends all windows, and compares the results with a recomputation.
    async fn check(&mut self, what: &str) {
        (0..3).for_each(|at| self.send(at, vec![(BASE_MS + 600_000, SHOPS, 0)]));
        let (mut sums, mut expected) = (BTreeMap::<_, u64>::new(), Vec::new());
        for (time_ms, shop, v) in &self.events {
            let mut versions = self.versions.range((*shop, 0)..=(*shop, *time_ms));
            if let Some((_, region)) = versions.next_back() {
                let group = (time_ms / 4_000, *region);
                if self.is_aggregated {
                    *sums.entry(group).or_default() += v;
                } else if v + region > 40 {
                    expected.push((group, *v));
                }
            }
        }
        expected.extend(sums);
        expected.sort_unstable();
        let found = || {
            let logs = self.cluster.partitions("sums");
            let mut found = Vec::from_iter(logs.iter().flat_map(|it| it.records()).map(|record| {
                let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
                let [region, total] = ["region", "total"].map(|it| value[it].as_u64().unwrap());
                ((record.timestamp / 4_000, region), total)
            }));
            found.sort();
            found
        };
        for _ in 0..60 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if found().len() >= expected.len() {
                break;
            }
        }
        assert_eq!(found(), expected, "{what}");
    }
}

#[test]
fn lookups_are_exact_through_changes_of_leaders_and_of_the_table() {
    let jobs = |seed: u64| {
        [
            (DECLARATION, seed, 1),
            (ENRICHMENT, seed, 1 + seed as i32 % 2),
        ]
    };
    for (declaration, seed, targets) in seeds().step_by(7).flat_map(jobs) {
        let mut world = World::new(seed, 3, 1);
        let mut shops = Shops::new(&world, declaration, 1 + (seed % 3) as i32, targets);
        runtime().block_on(async {
            let replicas = 1 + (seed / 3 % 3) as i32;
            let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), replicas, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let random = &mut world.random;
            for round in 1..=14 {
                let now_ms = BASE_MS + round * 500;
                for partition in 0..3 {
                    let events = (0..1 + random.below(6)).map(|_| {
                        let time_ms = now_ms - random.below(500) as i64;
                        (time_ms, random.below(SHOPS), 1 + random.below(99))
                    });
                    shops.send(partition, events.collect());
                }
                if round % 7 > 0 {
                    lives.have_trouble(random).await;
                    continue;
                }
                // A table without a watermark holds back nothing while it cannot be read.
                brokers.heal();
                (1..=BROKERS).for_each(|id| lives.start(id));
                tokio::time::sleep(Duration::from_secs(8)).await;
                lives
                    .wait_until("it runs", |it| it.running().is_some())
                    .await;
                if random.below(4) == 0 {
                    let log = shops.cluster.partition("shops", 0);
                    let is_read = |it: &Lives| {
                        it.running().is_some_and(|job| {
                            job.merges
                                .values()
                                .all(|merge| merge.watermark_ms >= now_ms - 1_500)
                        })
                    };
                    lives.wait_until("merge has the table", is_read).await;
                    log.delete_records(1).await.unwrap();
                }
                // This version comes after records that it applies to.
                shops.put(random.below(SHOPS), now_ms - 900, random.below(3));
                tokio::time::sleep(Duration::from_secs(3)).await;
                brokers.set_faulty(round < 14);
            }
            shops.check(&format!("JOBS_SEED={seed}")).await;
        });
    }
}

/// Runs a backlog. Returns the internal bytes for each source byte, and the job's status.
fn backlog(declaration: &str, rows: u64, memory_bytes: usize) -> (f64, JobStatus) {
    // This seed has caches of the usual size. Tiny ones would write the table again and again.
    let mut world = World::new(3, 3, 1);
    world.policy = CheckpointPolicy::default();
    world.cluster.set_memory_bytes_max(memory_bytes);
    let mut shops = Shops::new(&world, declaration, 3, 1);
    (100..rows).for_each(|shop| shops.put(shop, BASE_MS, 0));
    for batch in 0..90 {
        let times = (batch * 400..batch * 400 + 400).map(|at| BASE_MS + at);
        let events = times.map(|time_ms| (time_ms, time_ms as u64 % SHOPS, 1));
        shops.send(batch as usize % 3, events.collect());
    }
    (0..3).for_each(|at| shops.send(at, vec![(BASE_MS + 500_000, SHOPS, 0)]));
    let job = runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), 1, 1);
        brokers.heal();
        let lives = Lives::start_all(&brokers, &world);
        tokio::time::sleep(Duration::from_secs(3)).await;
        shops.check("a backlog").await;
        lives.running().unwrap()
    });
    let lookups = job.merges.values().map(|merge| merge.observed.lookups);
    assert_eq!(lookups.sum::<u64>(), 36_003);
    let bytes = |topic: &str| {
        let logs = world.cluster.partitions(topic);
        let records = logs.iter().flat_map(|log| log.records());
        let values = records.filter_map(|record| record.value);
        values.map(|value| value.len() as f64).sum::<f64>()
    };
    let share = bytes(&internal_topic("sums")) / bytes("events");
    (share, job)
}

#[test]
fn every_broker_looks_up_its_own_partitions_and_copies_no_stream() {
    for declaration in [DECLARATION, ENRICHMENT] {
        let (share, job) = backlog(declaration, 200, usize::MAX);
        assert!(share < 0.02, "{share} internal bytes for each source byte");
        let delegated = job.combine.delegated;
        assert!(
            delegated[&2] > 9_000 && delegated[&3] > 9_000,
            "{delegated:?}"
        );
        assert!(!job.advice.concat().contains("is shuffled"));
        assert!(!job.advice.concat().contains("keeps all rows"));
    }
}

#[test]
fn a_large_table_that_each_task_keeps_whole_gets_advice() {
    let mut world = World::new(3, 3, 1);
    world.policy = CheckpointPolicy::default();
    let mut shops = Shops::new(&world, ENRICHMENT, 3, 2);
    (100..3_000).for_each(|shop| shops.put(shop, BASE_MS, 0));
    // The result of this record follows the whole table.
    shops.send(0, vec![(BASE_MS, 1, 50)]);
    let advice = runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), 1, 1);
        brokers.heal();
        let lives = Lives::start_all(&brokers, &world);
        shops.check("a large table").await;
        lives.running().unwrap().advice.concat()
    });
    assert!(
        advice.contains("keeps all rows of 'shops'") && advice.contains("Declare a parallelism"),
        "{advice}"
    );
}

#[test]
fn a_job_goes_on_where_the_copy_of_its_table_has_no_room() {
    let (share, job) = backlog(DECLARATION, 20_000, 10 << 20);
    let advice = job.advice.concat();
    assert!(
        advice.contains("'shops' is shuffled") && advice.contains("memory.max.bytes"),
        "{advice}"
    );
    assert!(share > 0.2, "{share} internal bytes for each source byte");
}
