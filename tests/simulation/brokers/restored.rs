//! A scenario of its own: the cluster is lost twice at random moments, and restored from its store.
//! The jobs must then equal a recomputation over the surviving orders, although their source has
//! lost its beginning, and a transactional application must skip nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};
use streamgauge_protocol::messages::produce_request::PartitionProduceData;
use streamgauge_replica::shard::handle::PartitionHandle;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::host::world_ms;
use crate::tally::{Ended, Tally};
use crate::tiers::SimulatedStore;
use crate::topics::ensure;
use crate::transfers::{self, Transfers};
use crate::windows::{producer_id, send};
use crate::world::World;

const KEYS: i64 = 4;
const PATIENCE_MS: i64 = 90_000;
const LARGE: &str = "topic: large\nfrom: { topic: orders }\nwhere: v > 2";

/// A table's name and query, and the key and the amount that an order adds to its column `n`.
type Table = (&'static str, &'static str, fn(Order) -> (i64, i64));

const TABLES: [Table; 4] = [
    (
        "total",
        "from: { topic: orders }\ngroup_by: [k]\naggregate: { n: sum(v) }",
        |order| order,
    ),
    (
        "large-count",
        "from: { topic: large }\ngroup_by: [k]\naggregate: { n: count(*) }",
        |(k, v)| (k, i64::from(v > 2)),
    ),
    (
        "revenue",
        "from: { topic: orders, as: o }\njoin: [{ table: prices, as: p, on: o.item = p._key }]\n\
         group_by: [k: o.k]\naggregate: { n: sum(p.price) }",
        |(k, _)| (k, k + 1),
    ),
    (
        "staged",
        "parallelism: 2\nsql: SELECT k, sum(c) AS n FROM (SELECT mod(v, 3) AS k, count(*) AS c \
         FROM orders GROUP BY v) GROUP BY k",
        |(_, v)| (v % 3, 1),
    ),
];

/// `k` and `v`.
type Order = (i64, i64);
/// Those that were sent to a partition, by offset.
type Orders = Arc<Mutex<Vec<Order>>>;

struct Run {
    world: World,
    store: SimulatedStore,
    orders: [Orders; 2],
    transfers: Arc<Transfers>,
}

pub fn run(seed: u64) -> Ended {
    let mut run = Run {
        world: World::new(seed, if seed.is_multiple_of(4) { 1 } else { 3 }),
        store: SimulatedStore::new(!seed),
        orders: Default::default(),
        transfers: Arc::default(),
    };
    let store = run.store.clone();
    run.world.after_each_step(move |_| store.lock().advance());
    run.world.form_with_backups(&run.store);
    run.operate(|client| declare(client, seed));
    run.add_orders_and_compare();
    run.await_save_point();
    let first = partition(&run.world, "orders", 0).expect("a leader");
    run.operate(|_| async move { assert!(first.delete_records(-1).await.unwrap() > 0) });
    let mut clients = Vec::from_iter((1..=transfers::PRODUCERS).map(|number| {
        let transfers = Arc::clone(&run.transfers);
        run.world
            .spawn(|client| transfers::transfer(client, transfers, number))
    }));
    for round in 0..2 {
        clients.extend(run.start_producers(usize::MAX));
        // Otherwise the second restore may find only the point that the first one has taken.
        if round == 0 || seed % 3 != 2 {
            run.await_save_point();
        }
        run.store.lock().set_troubled(seed % 2 == 1);
        run.world.trouble((seed + round) % 2 * seed * 1_237 % 6_000);
        clients.drain(..).for_each(|it| it.abort());
        run.restore();
        if round == 1 || seed % 3 != 2 {
            run.compare();
            run.add_orders_and_compare();
        }
    }
    let tally = Tally {
        transactions_committed: run.transfers.tally().0,
        ..Tally::default()
    };
    Ended {
        tally,
        digest: run.world.digest(),
    }
}

impl Run {
    fn restore(&mut self) {
        self.world.lose_cluster();
        self.store.lock().set_troubled(false);
        self.world.settle();
        self.world.await_health();
        for (index, orders) in (0..).zip(&self.orders) {
            let end = end_of(&self.world, "orders", index).expect("a leader");
            orders.lock().unwrap().truncate(end);
        }
        let values = (0..transfers::PARTITIONS).map(|it| self.world.read(transfers::TOPIC, it));
        let values = Vec::from_iter(values);
        for number in 1..=transfers::PRODUCERS {
            let transfers = Arc::clone(&self.transfers);
            self.operate(|client| {
                transfers::check_restored(client, transfers, number, values.clone())
            });
        }
    }

    fn start_producers(&mut self, batches: usize) -> Vec<JoinHandle<()>> {
        let all = (0..).zip(self.orders.clone());
        Vec::from_iter(all.map(|(index, orders)| {
            self.world
                .spawn(|client| produce(client, index, orders, batches))
        }))
    }

    fn add_orders_and_compare(&mut self) {
        let producers = self.start_producers(4);
        self.world.until("the orders are sent", |_| {
            producers.iter().all(JoinHandle::is_finished)
        });
        self.compare();
    }

    fn compare(&mut self) {
        let orders = self
            .orders
            .each_ref()
            .map(|it| it.lock().unwrap().clone())
            .concat();
        let deadline_ms = world_ms() + PATIENCE_MS;
        while let Some(difference) = difference(&self.world, &orders) {
            assert!(
                world_ms() < deadline_ms,
                "{difference}; {}",
                self.world.state()
            );
            let next_ms = world_ms() + 500;
            self.world
                .until("time has passed", |_| world_ms() >= next_ms);
        }
    }

    /// The second new point has begun after this call.
    fn await_save_point(&mut self) {
        let newest = || {
            self.store
                .lock()
                .objects
                .range("points/".to_owned().."points/o".to_owned())
                .next_back()
                .map(|it| it.0.clone())
        };
        for _ in 0..2 {
            let before = newest();
            self.world
                .until("there is a new save point", |_| newest() > before);
        }
    }

    fn operate<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(Client) -> F) {
        let task = self.world.spawn(task);
        self.world
            .until("the client is done", |_| task.is_finished());
    }
}

/// With some seeds, the source and the results of the filter are tiered.
async fn declare(mut client: Client, seed: u64) {
    let tiered = (
        "remote.storage.enable",
        if seed % 5 < 2 { "true" } else { "false" },
    );
    ensure(&mut client, transfers::TOPIC, transfers::PARTITIONS, &[]).await;
    ensure(&mut client, "orders", 2, &[tiered]).await;
    ensure(&mut client, "prices", 1, &[("cleanup.policy", "compact")]).await;
    let mut prices = BatchBuilder::new();
    for k in 0..KEYS {
        let (item, price) = (format!("i{k}"), json!({ "price": k + 1 }).to_string());
        prices.push(
            world_ms(),
            Some(item.as_bytes()),
            Some(price.as_bytes()),
            &[],
        );
    }
    send(&mut client, "prices", data(0, prices)).await;
    ensure(&mut client, "large", 1, &[("aggregation", LARGE), tiered]).await;
    for (name, query, _) in TABLES {
        ensure(
            &mut client,
            name,
            1,
            &[
                ("aggregation", &format!("topic: {name}\n{query}")),
                ("segment.ms", "2000"),
            ],
        )
        .await;
    }
}

async fn produce(mut client: Client, index: i32, orders: Orders, batches: usize) {
    let producer_id = producer_id(&mut client).await;
    for sequence in (0..).take(batches) {
        client.pause(150).await;
        let [k, v] = [KEYS, 9].map(|it| client.random.below(it as u64) as i64);
        orders.lock().unwrap().push((k, v));
        let value = json!({ "k": k, "v": v, "item": format!("i{k}") }).to_string();
        let batch = BatchBuilder::new().producer(producer_id, 0, sequence);
        send(
            &mut client,
            "orders",
            data(
                index,
                batch.record(world_ms(), None, Some(value.as_bytes())),
            ),
        )
        .await;
    }
}

fn data(index: i32, batch: BatchBuilder) -> PartitionProduceData {
    PartitionProduceData::default()
        .with_index(index)
        .with_records(batch.build().ok())
}

fn difference(world: &World, orders: &[Order]) -> Option<String> {
    let (found, large) = (
        end_of(world, "large", 0),
        orders.iter().filter(|it| it.1 > 2).count(),
    );
    if found != Some(large) {
        return Some(format!(
            "the filter has {found:?} records instead of {large}"
        ));
    }
    TABLES.into_iter().find_map(|(name, _, added)| {
        let (mut expected, mut found) = (BTreeMap::new(), rows(world, name));
        for (key, amount) in orders.iter().copied().map(added).filter(|it| it.1 > 0) {
            *expected.entry(key).or_default() += amount;
        }
        found.retain(|_, amount| *amount != 0);
        (found != expected).then(|| format!("{name} has {found:?} instead of {expected:?}"))
    })
}

fn rows(world: &World, table: &str) -> BTreeMap<i64, i64> {
    let mut rows = BTreeMap::new();
    for batch in world.batches(table, 0) {
        for record in BatchRecords::open(&batch, 1 << 20)
            .unwrap()
            .iter()
            .flatten()
        {
            let row = record
                .value
                .map(|it| serde_json::from_slice::<Value>(it).unwrap());
            rows.insert(record.key.map(<[u8]>::to_vec), row);
        }
    }
    let rows = rows.into_values().flatten();
    rows.map(|it| (it["k"].as_i64().unwrap(), it["n"].as_i64().unwrap()))
        .collect()
}

fn partition(world: &World, topic: &str, index: i32) -> Option<PartitionHandle> {
    let topic = world
        .brokers()
        .find_map(|it| it.node.topics.by_name(topic))?;
    world.leader(topic.topic_id, index)
}

fn end_of(world: &World, topic: &str, index: i32) -> Option<usize> {
    partition(world, topic, index).map(|it| it.view().high_watermark() as usize)
}
