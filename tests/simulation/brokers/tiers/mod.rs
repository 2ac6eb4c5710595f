//! A scenario of its own: tiered topics, while the brokers and their [`store`] fail. [`model`]
//! keeps the history of each partition and checks both tiers and [`restores`] after every step,
//! and [`readers`] check what consumers get.

mod readers;
mod writers;

mod model;

mod archive;
mod restores;

pub mod history;
mod store;

use std::sync::Arc;

use streamgauge_node::services::Broker;
use streamgauge_process::ids::to_base64;
use streamgauge_tiering::Sizes;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::host::world_ms;
use crate::tally::{Ended, Tally};
use crate::transfers::{self, Transfers};
use crate::world::World;
use model::{Model, SKEW_MS_MAX, Shared};
pub use store::SimulatedStore;

/// Two clusters, and a single broker.
pub const SEEDS: u64 = 3;

/// The brokers need a URL to accept tiered topics, but never open it.
pub const SETTINGS: [(&str, &str); 4] = [
    ("remote.log.storage.system.enable", "true"),
    ("streamgauge.remote.url", "file:///simulated"),
    ("remote.log.manager.task.interval.ms", "200"),
    ("streamgauge.remote.upload.interval.ms", "2000"),
];

/// As in [`SETTINGS`].
const UPLOAD_INTERVAL_MS: i64 = 2_000;

/// A block has about three batches, and a short run has pages of several levels.
const SIZES: Sizes = Sizes {
    block_bytes: 300,
    object_bytes: 600,
    fan_out: 3,
};

const EXPIRING: &str = "expiring";
const RETENTION_MS: i64 = 6_000;

/// Once there are no more faults, the store catches up within this time.
const PATIENCE_MS: i64 = 60_000;

/// Starts tiered storage on a broker, as `server::start` does.
pub fn start(broker: &Broker, store: SimulatedStore) {
    drop(tokio::spawn(streamgauge_tiering::start_with(
        Arc::clone(&broker.node),
        &broker.shards,
        Arc::new(store),
        SIZES,
        Handle::current(),
    )));
}

struct Run {
    world: World,
    store: SimulatedStore,
    shared: Shared,
    transfers: Arc<Transfers>,
    /// The places in the model of the partitions of [`transfers::TOPIC`].
    transactional: Vec<usize>,
}

pub fn run(seed: u64) -> Ended {
    // With four brokers, three replicas can move.
    let nodes = if seed % SEEDS == 2 { 1 } else { 4 };
    let mut run = Run::new(seed, nodes);
    run.start_clients(nodes);
    // Brokers that work send the most requests, so the store's faults last longer than theirs.
    run.store.lock().set_troubled(true);
    run.wait(6_000);
    run.world.trouble(15_000);
    run.world.settle();
    run.wait(3_000);
    run.store.lock().set_troubled(false);
    run.world.stop_clients();
    run.check_uploads();
    run.check_restore();
    run.check_transactions();
    // The caches are empty after this, and each new leader sweeps.
    run.world.lose_power();
    run.check_archives();
    run.check_topic_deletion();
    Ended {
        tally: run.tally(),
        digest: run.world.digest(),
    }
}

impl Run {
    fn new(seed: u64, nodes: usize) -> Self {
        let (store, shared) = (SimulatedStore::new(!seed), Shared::default());
        let mut world = World::new(seed, nodes);
        let (watched, model) = (store.clone(), shared.clone());
        world.after_each_step(move |world| {
            let mut store = watched.lock();
            store.advance();
            model
                .lock()
                .observe(&Vec::from_iter(world.brokers()), &store);
        });
        world.form_with_store(&store, SKEW_MS_MAX);
        let indexes = 0..transfers::PARTITIONS;
        let transactional = indexes
            .map(|it| shared.add(transfers::TOPIC, it, None))
            .collect();
        Self {
            world,
            store,
            shared,
            transfers: Arc::default(),
            transactional,
        }
    }

    fn start_clients(&mut self, nodes: usize) {
        let mut places = self.transactional.clone();
        places.push(self.shared.add(EXPIRING, 0, Some(RETENTION_MS)));
        self.operate(|mut client, _| async move {
            writers::create(&mut client, transfers::TOPIC, transfers::PARTITIONS, None).await;
            writers::create(&mut client, EXPIRING, 1, Some(RETENTION_MS)).await;
        });
        for number in 1..=transfers::PRODUCERS {
            let transfers = Arc::clone(&self.transfers);
            self.spawn(|client, _| transfers::transfer(client, transfers, number));
        }
        for &place in &places {
            self.spawn(|client, shared| writers::produce(client, shared, place));
            self.spawn(|client, shared| readers::sample(client, shared, places.clone()));
        }
        // The first partition keeps all its records.
        let trimmed = self.transactional[1];
        self.spawn(|client, shared| writers::delete_records(client, shared, trimmed));
        self.spawn(writers::create_and_delete);
        if nodes > 1 {
            self.spawn(|client, shared| writers::move_replicas(client, shared, places, nodes));
        }
    }

    /// All records must get to the store and leave the disks.
    fn check_uploads(&mut self) {
        self.world.await_health();
        self.await_end_of(|model, store| {
            let is_busy = !store.is_idle();
            let backlog = model.find(|partition| partition.backlog());
            backlog.or_else(|| is_busy.then(|| "requests are under way".to_owned()))
        });
    }

    /// A restore must give the whole of each log.
    fn check_restore(&mut self) {
        self.await_within(UPLOAD_INTERVAL_MS, |model, _| {
            model.find(|partition| partition.restore_lag())
        });
        self.shared.lock().check_whole_restore(&self.store.lock());
    }

    /// Readers were compared with the markers in the history. This compares those with what the
    /// producers were told.
    fn check_transactions(&self) {
        let model = self.shared.lock();
        let committed = Vec::from_iter(self.transactional.iter().map(|place| {
            let batches = model.partitions[*place].history.within(0..i64::MAX).iter();
            let batches = batches.filter(|it| it.header.is_transactional());
            transfers::Reader::of(batches.map(|it| it.bytes.clone())).committed
        }));
        if let Err(violation) = self.transfers.check(&committed) {
            panic!("{violation}");
        }
    }

    /// The store must have all that is kept, and in the end nothing else.
    fn check_archives(&mut self) {
        for place in self.transactional.clone() {
            self.operate(|client, shared| readers::scan(client, shared, place));
        }
        self.await_end_of(|model, store| model.find(|partition| partition.garbage(store)));
    }

    /// Without faults, a deleted topic leaves no object. A slower broker may mark its folder once
    /// more, until the controller's next search. Earlier markers must be gone.
    fn check_topic_deletion(&mut self) {
        self.world.await_health();
        let topic_id = self.shared.lock().partitions[self.transactional[0]].topic_id;
        let folder = to_base64(topic_id.expect("the topic was created"));
        self.operate(|mut client, shared| async move {
            writers::delete(&mut client, &shared, transfers::TOPIC).await;
        });
        self.await_end_of(|_, store| {
            let mut names = store.objects.keys();
            let left = names.find(|it| it.starts_with(&folder) != it.contains("/deleted/"));
            left.map(|name| format!("a deleted topic has left {name}"))
        });
    }

    fn tally(&self) -> Tally {
        let model = self.shared.lock();
        let archives = model.partitions.iter().map(|it| &it.archive);
        let mut tally = model.tally.clone();
        tally.add(&self.store.lock().tally);
        tally.split_aborts = archives.map(|it| it.split_aborts).sum();
        (tally.transactions_committed, tally.transactions_aborted) = self.transfers.tally();
        tally
    }

    fn spawn<F>(&mut self, task: impl FnOnce(Client, Shared) -> F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = self.shared.clone();
        self.world.spawn(|client| task(client, shared))
    }

    /// Runs a client to its end.
    fn operate<F>(&mut self, task: impl FnOnce(Client, Shared) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.spawn(task);
        self.world
            .until("the client is done", |_| task.is_finished());
    }

    fn wait(&mut self, duration_ms: i64) {
        let end_ms = world_ms() + duration_ms;
        self.world
            .until("time has passed", |_| world_ms() >= end_ms);
    }

    /// Lets time pass until `problem` finds nothing.
    fn await_end_of(&mut self, problem: impl Fn(&Model, &store::State) -> Option<String>) {
        self.await_within(PATIENCE_MS, problem);
    }

    fn await_within(
        &mut self,
        duration_ms: i64,
        problem: impl Fn(&Model, &store::State) -> Option<String>,
    ) {
        let deadline_ms = world_ms() + duration_ms;
        self.world.until("the store has caught up", |world| {
            let Some(problem) = problem(&self.shared.lock(), &self.store.lock()) else {
                return true;
            };
            assert!(world_ms() < deadline_ms, "{problem}; {}", world.state());
            false
        });
    }
}
