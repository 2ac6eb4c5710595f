//! A scenario of its own: two share groups consume one topic while the brokers fail. The
//! [`members`] report their requests to the [`model`], and [`fate`] has the rules for one record.

mod members;
mod operators;
mod session;

mod model;

mod fate;

use std::sync::Arc;

use streamgauge_replica::topics::SHARE_STATE_TOPIC;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::host::world_ms;
use crate::tally::Ended;
use crate::transfers::{self, PARTITIONS, TOPIC};
use crate::world::World;
use fate::{DELIVERY_LIMIT, LOCK_MS};
use model::{GROUPS, Shared};

/// Two clusters, and a single broker.
pub const SEEDS: u64 = 3;

/// More than there are partitions, so that members compete for records.
const MEMBERS_PER_GROUP: usize = 3;
const STATE_PARTITIONS: i32 = 2;

/// The brokers' settings. Locks and sessions expire often in a short run.
pub fn settings() -> [(&'static str, String); 7] {
    [
        ("group.share.record.lock.duration.ms", LOCK_MS),
        ("group.share.delivery.count.limit", DELIVERY_LIMIT.into()),
        ("group.share.partition.max.record.locks", 100),
        ("group.share.heartbeat.interval.ms", 700),
        ("group.share.session.timeout.ms", 4_000),
        ("group.share.assignment.interval.ms", 200),
        (
            "share.coordinator.state.topic.num.partitions",
            STATE_PARTITIONS.into(),
        ),
    ]
    .map(|(name, value)| (name, value.to_string()))
}

struct Run {
    world: World,
    shared: Shared,
}

pub fn run(seed: u64) -> Ended {
    let nodes = if seed % SEEDS == 2 { 1 } else { 3 };
    let mut run = Run::new(seed, nodes);
    run.start_clients(seed);
    run.await_deliveries();
    run.world.trouble(12_000);
    run.world.settle();
    if nodes == 1 {
        run.world.lose_power();
        run.await_deliveries();
    } else {
        // Deposed leaders go on serving, and their last writes arrive late.
        run.depose(SHARE_STATE_TOPIC, (seed % STATE_PARTITIONS as u64) as i32);
        for index in (0..PARTITIONS).rev() {
            run.depose(TOPIC, index);
        }
    }
    run.world.stop_clients();
    Ended {
        tally: run.shared.lock().tally.clone(),
        digest: run.world.digest(),
    }
}

impl Run {
    fn new(seed: u64, nodes: usize) -> Self {
        let (mut world, shared) = (World::new(seed, nodes), Shared::new(nodes));
        let model = shared.clone();
        world.after_each_step(move |world| model.lock().observe(world.brokers()));
        world.form_with_share_groups();
        Self { world, shared }
    }

    fn start_clients(&mut self, seed: u64) {
        let setup = self.world.spawn(operators::set_up);
        self.world
            .until("the groups are configured", |_| setup.is_finished());
        self.world.await_health();
        let producer = 1 + (seed % u64::from(transfers::PRODUCERS)) as u32;
        let mut writers = vec![
            self.spawn(|client, _| transfers::transfer(client, Arc::default(), producer)),
            self.spawn(operators::delete_records),
        ];
        for index in 0..PARTITIONS {
            writers.push(self.spawn(|client, _| operators::produce(client, index)));
        }
        let mut members = Vec::new();
        for group in 0..GROUPS.len() {
            for _ in 0..MEMBERS_PER_GROUP {
                members.push(self.spawn(|client, shared| members::consume(client, shared, group)));
            }
        }
        self.spawn(|client, shared| operators::audit(client, shared, writers, members));
    }

    /// Cuts the leader of a partition off until it has a successor, and a moment longer.
    fn depose(&mut self, topic: &str, index: i32) {
        let epoch = |world: &World| {
            let topic = world.brokers().find_map(|it| it.node.topics.by_name(topic));
            Some(world.leader(topic?.topic_id, index)?.view().leader_epoch())
        };
        self.await_deliveries();
        self.world.until("the partition has one leader", |world| {
            world.leading_node(topic, index).is_some()
        });
        let (node, old_epoch) = (self.world.leading_node(topic, index), epoch(&self.world));
        self.world.isolate(node.expect("a leader"));
        self.world
            .until("another broker leads", |world| epoch(world) > old_epoch);
        let end_ms = world_ms() + 1_000;
        self.world
            .until("time has passed", |_| world_ms() >= end_ms);
        self.world.settle();
    }

    /// Waits until members have accepted some more records, so that a fault meets them at work.
    fn await_deliveries(&mut self) {
        let accepted = || self.shared.lock().tally.share_accepted;
        let wanted = accepted() + 20;
        self.world
            .until("records are accepted", |_| accepted() >= wanted);
    }

    fn spawn<F>(&mut self, task: impl FnOnce(Client, Shared) -> F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = self.shared.clone();
        self.world.spawn(|client| task(client, shared))
    }
}
