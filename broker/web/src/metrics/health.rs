//! Metrics of the broker's threads, requests, memory and disk, and of the cluster if this broker is
//! its controller.

use streamgauge_cluster::cluster::node::Node;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_replica::topics;

use super::families as f;
use super::process::{self, Disk, Process};
use super::text::Text;
use crate::availability::{all_topics, live_leader};

/// The values of Kafka's `BrokerState`.
const RUNNING: i32 = 3;
const STOPPING: i32 = 6;

/// Cluster-wide counts, which only the active controller reports.
#[derive(Default)]
struct Cluster {
    topics: usize,
    partitions: usize,
    without_leader: usize,
    not_led_by_preferred: usize,
}

impl Cluster {
    fn read(node: &Node) -> Cluster {
        let topics = all_topics(node);
        let mut cluster = Cluster {
            topics: topics.len(),
            ..Cluster::default()
        };
        for topic in topics {
            cluster.partitions += topic.partitions.len();
            for (index, replicas) in (0..).zip(&topic.partitions) {
                match live_leader(node, &topic, index) {
                    None => cluster.without_leader += 1,
                    Some(led) if replicas.first() != Some(&led.leader) => {
                        cluster.not_led_by_preferred += 1;
                    }
                    Some(_) => {}
                }
            }
        }
        cluster
    }
}

/// Writes the metrics of live brokers, if this broker is the active controller.
pub fn write_as_exporter(text: &mut Text<'_>, node: &Node) {
    if !node.controller.is_active() {
        return;
    }
    let brokers = node.brokers_alive();
    text.family(&f::BROKERS);
    text.value(&[], brokers.len());
    text.family(&f::BROKER_INFO);
    for broker in brokers {
        let address = format!("{}:{}", broker.host, broker.port);
        text.value(&[broker.node_id.into(), (&*address).into()], 1);
    }
}

pub fn write_as_kafka(text: &mut Text<'_>, broker: &Broker) {
    let node = &broker.node;
    let changes = &node.cluster.changes;
    text.family(&f::IN_SYNC_SHRINKS);
    text.value(&[], changes.in_sync_shrinks.get());
    text.family(&f::IN_SYNC_EXPANDS);
    text.value(&[], changes.in_sync_expands.get());

    let is_controller = node.controller.is_active();
    let cluster = match is_controller {
        true => Cluster::read(node),
        false => Cluster::default(),
    };
    for (family, count) in [
        (&f::ACTIVE_CONTROLLER, usize::from(is_controller)),
        (&f::TOPIC_COUNT, cluster.topics),
        (&f::PARTITION_COUNT, cluster.partitions),
        (&f::OFFLINE_PARTITIONS, cluster.without_leader),
        (&f::PREFERRED_IMBALANCE, cluster.not_led_by_preferred),
    ] {
        text.family(family);
        text.value(&[], count);
    }
    text.family(&f::BROKER_STATE);
    let is_stopping = *node.stopping.borrow();
    text.value(&[], if is_stopping { STOPPING } else { RUNNING });

    text.family(&f::CONNECTIONS);
    for (listener, open) in broker.meters.connections() {
        text.value(&[(&*listener).into()], open);
    }
    let (newest, recent) = {
        let history = broker.meters.history();
        (history.newest(), history.recent_times())
    };
    if let Some(newest) = newest {
        text.family(&f::NETWORK_IDLE);
        text.value(&[], newest.network_idle);
        text.family(&f::HANDLERS_IDLE);
        text.value(&[], newest.shards_idle);
    }

    let cleaner = &broker.cleaner.meters;
    for (family, value) in [
        (&f::CLEANER_DIRTY, cleaner.dirty_percent_max.get()),
        (
            &f::CLEANER_LOOKED,
            clock::now_ms().saturating_sub(cleaner.looked_at_ms.get()),
        ),
        (&f::CLEANER_GIVEN_UP, cleaner.given_up.get()),
        (&f::CLEANER_RECOPIED, cleaner.recopied_percent.get()),
        (&f::CLEANER_RUN_SECONDS, cleaner.run_ms.get() / 1_000),
        (&f::CLEANER_MEMORY, cleaner.key_memory_percent.get()),
    ] {
        text.family(family);
        text.value(&[], value);
    }

    let requests = broker.meters.requests.read();
    text.family(&f::REQUESTS);
    for (api, times) in &requests {
        text.value(&[(*api).into()], times.total.count());
    }
    text.family(&f::REQUEST_MS);
    for (api, times) in &requests {
        let recent = recent.iter().find(|(other, _)| other == api);
        let recent = recent.map(|(_, times)| times.total.clone());
        text.summary_ms(&[(*api).into()], &recent.unwrap_or_default(), &times.total);
    }
}

pub fn write(text: &mut Text<'_>, broker: &Broker) {
    text.family(&f::BUILD_INFO);
    text.value(&[env!("CARGO_PKG_VERSION").into()], 1);
    text.family(&f::REQUEST_SECONDS);
    for (api, times) in broker.meters.requests.read() {
        text.histogram(&[api.into()], &times.busy);
    }
    text.family(&f::REQUEST_BYTES);
    text.value(&[], broker.meters.request_bytes.get());
    text.family(&f::INGEST_REQUESTS);
    for ((api, status), count) in broker.meters.ingest_requests() {
        text.value(&[api.into(), i32::from(status).into()], count);
    }
    text.family(&f::REPLICA_REPAIRS);
    text.value(&[], topics::repairs(&broker.node.topics));
    let cleaner = &broker.cleaner.meters;
    for (family, counter) in [
        (&f::COMPACTIONS, &cleaner.runs),
        (&f::COMPACTED_BYTES, &cleaner.bytes_before),
        (&f::COMPACTED_LEFT_BYTES, &cleaner.bytes_after),
    ] {
        text.family(family);
        text.value(&[], counter.get());
    }

    let shards = || (0_i32..).zip(&broker.shards);
    text.family(&f::SHARD_TURN_SECONDS);
    for (number, shard) in shards() {
        text.histogram(&[number.into()], &shard.meters().turns.read());
    }
    text.family(&f::SHARD_QUEUE);
    for (number, shard) in shards() {
        text.value(&[number.into()], shard.queue_length());
    }
    text.family(&f::SYNC_SECONDS);
    for (number, shard) in shards() {
        text.histogram(&[number.into()], &shard.meters().syncs.read());
    }
    text.family(&f::CERTIFICATE_EXPIRY);
    for it in broker.notifier.machine().certificates {
        let labels = [&it.listener, &it.store, &it.subject, &it.serial];
        text.value(
            &labels.map(|it| it.as_str().into()),
            it.not_after_ms / 1_000,
        );
    }
    write_process(text, broker);
}

fn write_process(text: &mut Text<'_>, broker: &Broker) {
    let process = Process::read();
    if let Some(used_bytes) = streamgauge_process::heap::used_bytes() {
        text.family(&f::HEAP);
        text.value(&[], used_bytes);
    }
    let budget = &streamgauge_protocol::memory::BUDGET;
    let working = budget.usage();
    for (family, value) in [
        (&f::WORKING_BYTES, working.used_bytes),
        (&f::WORKING_CACHED_BYTES, budget.cached_bytes()),
        (&f::WORKING_BYTES_MAX, working.limit_bytes),
        (&f::WORKING_WAITING, working.waiting),
    ] {
        text.family(family);
        text.value(&[], value as u64);
    }
    text.family(&f::MEMORY);
    text.value(&[], process.private_bytes);
    if let Some(disk) = Disk::of(broker.node.data_directory()) {
        text.family(&f::DISK_SIZE);
        text.value(&[], disk.size_bytes);
        text.family(&f::DISK_FREE);
        text.value(&[], disk.free_bytes);
    }
    let space = broker.node.cluster.space.get();
    text.family(&f::DISK_LOW);
    text.value(&[], u64::from(space.is_some_and(|space| space.is_low())));
    text.family(&f::DISK_FLOOR);
    text.value(&[], space.map_or(0, |space| space.floor_bytes()));
    text.family(&f::CPU_SECONDS);
    text.value(&[], process.cpu_seconds);
    text.family(&f::RESIDENT_BYTES);
    text.value(&[], process.resident_bytes);
    text.family(&f::VIRTUAL_BYTES);
    text.value(&[], process.virtual_bytes);
    text.family(&f::OPEN_FILES);
    text.value(&[], process::open_files());
    if let Some(files_max) = process::open_files_max() {
        text.family(&f::OPEN_FILES_MAX);
        text.value(&[], files_max);
    }
    text.family(&f::START_TIME);
    text.value(&[], broker.meters.started_at_ms as f64 / 1_000.0);
}
