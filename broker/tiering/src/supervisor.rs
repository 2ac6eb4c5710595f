//! Runs an [`Archiver`] for each tiered or backed-up partition that this broker leads.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::tiered_topics::takes_backup;
use streamgauge_config::TopicConfig;
use streamgauge_config::remote::{copy_rate, fetch_rate};
use streamgauge_process::clock;
use streamgauge_replica::shard::handle::{PartitionHandle, ShardHandle};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_storage::log::LogReader;
use streamgauge_storage::log::remote::{Phase, RemoteLog};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::archiver::{Archiver, Settings, Shared};
use crate::cache::Access;
use crate::internal_topics::is_always_backed_up;
use crate::object::Sizes;
use crate::points::{coordinator, participant, progress};
use crate::replica::Replica;
use crate::store::gated::{Gate, Gated};
use crate::store::paced::Paced;
use crate::store::{self, Store};
use crate::throttle::Throttle;
use crate::{deleted_topics, epochs, heartbeat, images, restore};

const THREADS: usize = 2;
/// The limit on blocking threads. Each request to a hung file system occupies one.
const BLOCKING_THREADS_MAX: usize = 64;

/// Enables remote reads for the partitions of `shards`, and returns the tiering task. A broker
/// without a store needs the task too, to report tiered partitions that it cannot serve, and to end
/// their tiering.
pub fn start(
    node: Arc<Node>,
    shards: &[ShardHandle],
) -> io::Result<impl Future<Output = ()> + use<>> {
    let config = node.config.remote();
    let threads = config
        .store
        .as_ref()
        .map(|_| Threads::start())
        .transpose()?;
    let runtime = threads.as_ref().and_then(|it| it.0.as_ref());
    let runtime = runtime.map_or_else(Handle::current, |it| it.handle().clone());
    let cluster_id = node.controller.read(|image| image.cluster_id().to_owned());
    let (store, has_store) = (
        store::open(&node.config, &cluster_id),
        config.store.is_some(),
    );
    let gate = watch::Sender::new(if has_store { Gate::Pending } else { Gate::Open });
    let gated = Arc::new(Gated {
        store: Arc::clone(&store),
        gate: gate.subscribe(),
    });
    let warning = restore::warn_of_other_clusters(Arc::clone(&node));
    let running = start_with(Arc::clone(&node), shards, gated, Sizes::default(), runtime);
    Ok(async move {
        let heartbeats = async {
            if has_store {
                heartbeat::run(&node, &*store, &gate).await;
            }
        };
        futures_util::future::join3(running, warning, heartbeats).await;
        drop(threads);
    })
}

/// Like [`start`], with a store that takes the place of the configured one, as in the simulator.
/// Uploads and downloads run on `runtime`.
pub fn start_with(
    node: Arc<Node>,
    shards: &[ShardHandle],
    store: Arc<dyn Store>,
    sizes: Sizes,
    runtime: Handle,
) -> impl Future<Output = ()> + use<> {
    let config = node.config.remote();
    let downloads = Throttle::new({
        let node = Arc::clone(&node);
        move || (node.controller).read(|image| fetch_rate(image, node.id(), &node.config.settings))
    });
    let access = Access {
        store: Arc::new(Paced::start(
            store,
            epochs::FOLDER,
            downloads,
            config.task_interval,
            &runtime,
        )),
        status: Arc::clone(node.topics.remote_status()),
        runtime,
    };
    let throttle = Throttle::new({
        let node = Arc::clone(&node);
        move || (node.controller).read(|image| copy_rate(image, node.id(), &node.config.settings))
    });
    let shared = Shared::new(access.clone(), config.cache_bytes, sizes, throttle);
    for shard in shards {
        shard.attach_remote(Arc::clone(&shared.reader) as _);
    }
    let (interval, has_store) = (config.task_interval, config.store.is_some());
    async move {
        let (mut points, runtime) = (JoinSet::new(), &shared.access.runtime);
        points.spawn_on(
            participant::run(Arc::clone(&node), Arc::clone(&shared)),
            runtime,
        );
        points.spawn_on(
            progress::run(Arc::clone(&node), Arc::clone(&shared)),
            runtime,
        );
        if has_store {
            points.spawn_on(
                coordinator::run(Arc::clone(&node), Arc::clone(&shared)),
                runtime,
            );
        }
        let deleting = futures_util::future::join(
            images::run(
                Arc::clone(&node),
                access.clone(),
                interval,
                &shared.published_topics,
            ),
            deleted_topics::run(Arc::clone(&node), access, interval),
        );
        tokio::select! {
            biased;
            () = supervise(&node, &shared, interval) => {}
            _ = deleting, if has_store => {}
        }
    }
}

/// A separate runtime, so that signatures, checksums and TLS for whole objects do not delay the
/// threads that serve clients.
struct Threads(Option<Runtime>);

impl Threads {
    fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .thread_name("tiering")
            .worker_threads(THREADS)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .enable_all()
            .build()?;
        Ok(Self(Some(runtime)))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

async fn supervise(node: &Arc<Node>, shared: &Arc<Shared>, interval: Duration) {
    let mut tasks: HashMap<PartitionKey, JoinHandle<()>> = HashMap::new();
    let config = node.config.remote();
    let has_store = config.store.is_some();
    // Wake all archivers with one tick, so that their listings and deletions are batched.
    let tick = watch::Sender::new(());
    loop {
        tick.send_replace(());
        tasks.retain(|_, task| !task.is_finished());
        shared.reaches.retain(|key| {
            let partition = node
                .topics
                .by_id(key.topic_id)
                .and_then(|it| it.partition(key.index));
            partition.is_some_and(|it| it.view().is_serving())
        });
        // Wait for an epoch. The controller claims one only once the feature level allows remote
        // logs.
        let Some(epoch) = images::epoch_of(node) else {
            sleep(interval).await;
            continue;
        };
        for topic in node.topics.all() {
            let settings = Settings {
                epoch,
                upload_interval_ms: config.upload_interval_ms,
                has_store,
                is_always_backed_up: has_store && is_always_backed_up(&topic.name),
            };
            for partition in topic.handles() {
                if !needs_archiver(node, &topic, &partition, settings) {
                    continue;
                }
                tasks.entry(partition.view().key()).or_insert_with(|| {
                    let led = Led {
                        node: Arc::clone(node),
                        topic: Arc::clone(&topic),
                        partition,
                    };
                    let archiver = Archiver::new(Arc::clone(shared), led, settings);
                    let archiving = archive(archiver, settings, tick.subscribe());
                    shared.access.runtime.spawn(archiving)
                });
            }
            tokio::task::coop::consume_budget().await;
        }
        let _ = timeout(interval, shared.reaches.is_wanted.notified()).await;
    }
}

fn needs_archiver(
    node: &Node,
    topic: &TopicHandle,
    partition: &PartitionHandle,
    settings: Settings,
) -> bool {
    let (view, tiering) = (partition.view(), topic.config().tiering);
    let is_backed_up = tiering.is_backed_up
        && node
            .controller
            .read(|image| takes_backup(image, &topic.name));
    // Do not back up empty partitions: most of those of `__consumer_offsets` never get a record.
    let needs_backup =
        (is_backed_up || settings.is_always_backed_up) && view.last_stable_offset() > 0;
    let has_objects = || {
        view.reader()
            .remote()
            .is_some_and(|it| it.phase != Phase::Off)
    };
    view.is_serving() && (tiering.uploads() || needs_backup || has_objects())
}

async fn archive(mut archiver: Archiver<Led>, settings: Settings, mut tick: watch::Receiver<()>) {
    let led = &archiver.replica;
    let subject = format!("partition {}-{}", led.topic.name, led.key().index);
    let (node, leader_epoch) = (Arc::clone(&led.node), led.partition.view().leader_epoch());
    let status = node.topics.remote_status();
    // Stop when the leader epoch changes. Another leader may have deleted objects, which makes the
    // queued cleanups stale.
    let is_needed = |led: &Led| {
        needs_archiver(&led.node, &led.topic, &led.partition, settings)
            && led.partition.view().leader_epoch() == leader_epoch
    };
    // Also stop after a clock jump, so that a new archiver restarts its delays.
    let jumps = clock::jumps();
    while is_needed(&archiver.replica) && clock::jumps() == jumps {
        let step = archiver.step(clock::now_ms()).await;
        match &step.failure {
            Some(reason) => status.fail(&subject, reason, None),
            None => status.clear(&subject),
        }
        if !step.has_advanced {
            tokio::select! {
                biased;
                () = node.stopping() => break,
                Ok(()) = tick.changed() => {}
            }
        }
    }
    status.clear(&subject);
}

struct Led {
    node: Arc<Node>,
    topic: Arc<TopicHandle>,
    partition: PartitionHandle,
}

impl Replica for Led {
    fn key(&self) -> PartitionKey {
        self.partition.view().key()
    }

    fn log(&self) -> &LogReader {
        self.partition.view().reader()
    }

    fn last_stable_offset(&self) -> i64 {
        self.partition.view().last_stable_offset()
    }

    fn leader_epoch(&self) -> i32 {
        self.partition.view().leader_epoch()
    }

    fn config(&self) -> Arc<TopicConfig> {
        self.topic.config()
    }

    async fn refresh_config(&self) -> bool {
        self.node.catch_up().await.is_ok()
    }

    async fn propose(&self, remote: RemoteLog) -> bool {
        self.partition.propose_remote(remote).await
    }
}
