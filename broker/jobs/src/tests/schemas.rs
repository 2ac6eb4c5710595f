//! Jobs that read and write Avro, with a registry that fails.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use streamgauge_catalog::check::compile;
use streamgauge_common::codec::put_signed;
use streamgauge_formats::schema::{SchemaText, SchemaType};

use super::*;
use crate::source::schemas::SchemaRegistry;

#[derive(Default)]
pub struct MemoryRegistry {
    schemas: Mutex<BTreeMap<i32, String>>,
    is_down: AtomicBool,
}

impl MemoryRegistry {
    /// Each of these schemas has the event's fields after `id` bytes of padding.
    fn add(&self, id: u8) {
        let schema = format!(
            r#"{{"type": "record", "name": "Event", "fields": [
                {{"name": "padding", "type": {{"type": "fixed", "name": "P", "size": {id}}}}},
                {{"name": "t", "type": {{"type": "long", "logicalType": "timestamp-millis"}}}},
                {{"name": "k", "type": "long"}}]}}"#
        );
        self.schemas.lock().unwrap().insert(id.into(), schema);
    }

    fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::SeqCst);
    }

    async fn reach(&self) -> Result<(), String> {
        tokio::time::sleep(Duration::from_millis(5)).await;
        match self.is_down.load(Ordering::SeqCst) {
            true => Err("it is down".to_owned()),
            false => Ok(()),
        }
    }
}

impl SchemaRegistry for MemoryRegistry {
    fn schema(&self, id: i32) -> BoxFuture<'_, Result<Option<SchemaText>, String>> {
        Box::pin(async move {
            self.reach().await?;
            let text = self.schemas.lock().unwrap().get(&id).cloned();
            Ok(text.map(|text| SchemaText {
                is_of_other_records: false,
                versions: Vec::new(),
                schema_type: SchemaType::Avro,
                text,
                references: Vec::new(),
            }))
        })
    }

    fn versions<'a>(
        &'a self,
        _: i32,
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<SchemaText>, String>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn register<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, Result<i32, String>> {
        Box::pin(async { self.reach().await.map(|()| 1000) })
    }
}

/// Each record is a group of its own, so the results show which records were counted.
const AVRO: &str = "\
topic: sums
format: avro
from: { topic: events, format: avro }
time: { field: t, idle_timeout: 400ms }
group_by: [k]
window: { tumbling: 1s }
aggregate: { n: count(*) }
dead_letter: { topic: sums-dead }
";

fn avro_world(seed: u64) -> World {
    let world = World::new(seed, 1, 3);
    world.cluster.alter("sums", AVRO);
    world
}

/// Appends a batch with a record of each of these schemas. A record's `k` is its offset.
fn produce(world: &World, ids: &[u8]) {
    let log = world.cluster.partition("events", 0);
    let mut batch = BatchBuilder::new();
    for (offset, id) in (log.high_watermark()..).zip(ids) {
        let mut value = [vec![0, 0, 0, 0, *id], vec![0; usize::from(*id)]].concat();
        put_signed(&mut value, BASE_MS + offset * 100);
        put_signed(&mut value, offset);
        batch.push(BASE_MS, None, Some(&value), &[]);
    }
    log.append_committed(batch.build().unwrap());
}

/// The offsets in the results. None may be there twice.
fn counted(world: &World) -> BTreeSet<usize> {
    let avro = compile("sums", AVRO).unwrap().avro.unwrap();
    let mut offsets = BTreeSet::new();
    for record in world
        .cluster
        .partitions("sums")
        .iter()
        .flat_map(|log| log.records())
    {
        let result: Value = avro
            .to_json(&record.value.unwrap())
            .unwrap()
            .parse()
            .unwrap();
        assert!(
            result["n"] == 1 && offsets.insert(result["k"].as_u64().unwrap() as usize),
            "{result}"
        );
    }
    offsets
}

fn dead(world: &World) -> BTreeSet<usize> {
    world
        .places("sums-dead")
        .iter()
        .map(|(_, offset)| offset.parse().unwrap())
        .collect()
}

/// Moves the clock past all windows.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(20)).await;
}

#[test]
fn a_job_waits_for_the_registry_and_says_why() {
    let world = &avro_world(0);
    let registry = &world.registry;
    registry.add(1);
    registry.add(2);
    registry.set_down(true);
    world.live(|statuses, stop, supervisor| async move {
        let expect = async |state, reason: &str| {
            settle().await;
            let job = statuses.job("sums").unwrap();
            assert_eq!((job.state, job.restarts), (state, 0), "{job:?}");
            assert!(job.reason.unwrap_or_default().contains(reason), "{reason}");
        };
        expect(JobState::Waiting, "cannot be registered as 'sums-value'").await;
        registry.set_down(false);
        produce(world, &[1, 3]);
        expect(JobState::Running, "").await;

        registry.set_down(true);
        registry.add(3);
        produce(world, &[1, 2, 1, 3]);
        expect(
            JobState::Waiting,
            "schema 2 cannot be fetched from the registry: it is down",
        )
        .await;
        assert_eq!(statuses.job("sums").unwrap().sources[&0].lag, 3);
        assert_eq!(
            counted(world),
            [0].into(),
            "the clock has ended a window with unread records"
        );
        registry.set_down(false);
        expect(JobState::Running, "").await;
        assert_eq!(
            (counted(world), dead(world)),
            ([0, 2, 3, 4, 5].into(), [1].into())
        );

        registry.set_down(true);
        produce(world, &[4]);
        expect(JobState::Waiting, "schema 4").await;
        stop.send_replace(true);
        tokio::time::timeout(Duration::from_secs(1), supervisor)
            .await
            .unwrap()
            .unwrap();
    });
}

#[test]
fn no_record_is_lost_or_counted_twice_through_crashes_and_outages_of_the_registry() {
    const NEVER: u8 = 99;
    for seed in 0..test_scale::count(2, 40) {
        let mut world = avro_world(seed);
        // For each offset: its schema, and the latest schema at the time.
        let mut written = Vec::new();
        for latest in 1..=8 {
            world.registry.add(latest);
            let choices = [1, latest, latest, latest + 1, NEVER];
            let ids: Vec<u8> = (0..8)
                .map(|_| choices[world.random.below(5) as usize])
                .collect();
            produce(&world, &ids);
            written.extend(ids.iter().map(|id| (*id, latest)));
            world.cluster.crash.arm(1 + world.random.below(12) as i64);
            let outage_after = Duration::from_millis(world.random.below(60));
            world.live(|_, _, _| async {
                let outage = async {
                    tokio::time::sleep(outage_after).await;
                    world.registry.set_down(true);
                    tokio::time::sleep(Duration::from_millis(500)).await;
                    world.registry.set_down(false);
                    tokio::time::sleep(Duration::from_secs(1)).await;
                };
                tokio::select! {
                    () = world.cluster.crash.reached.notified() => {}
                    () = outage => {}
                }
            });
            world.registry.set_down(false);
            world.cluster.crash(|| world.random.below(2) as usize);
        }
        world.live(|_, _, _| settle());
        let (counted, dead) = (counted(&world), dead(&world));
        for (offset, (id, latest)) in written.into_iter().enumerate() {
            let fate = (counted.contains(&offset), dead.contains(&offset));
            match id {
                NEVER => assert_eq!(fate, (false, true), "seed {seed}, offset {offset}"),
                _ if id <= latest => {
                    assert_eq!(fate, (true, false), "seed {seed}, offset {offset}")
                }
                // The schema came after its record.
                _ => assert_ne!(fate, (false, false), "seed {seed}, offset {offset}"),
            }
        }
    }
}
