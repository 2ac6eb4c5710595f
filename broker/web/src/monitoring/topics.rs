//! The routes that list and describe topics, with their size and throughput.

use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::save_points;
use streamgauge_node::services::Broker;
use streamgauge_replica::topics::{TopicHandle, is_internal};
use streamgauge_security::{Operation, Resource, Rights};

use super::listing::Wanted;
use super::partial::{Silent, gather, missing_for, partial};
use super::request::Scope;
use super::{Answer, ApiRequest, Problem, json};
use crate::availability::Trouble;

/// The statistics of a topic, summed over the partitions that a broker leads.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Led {
    /// Records per second, or `None` if the rate is not known yet.
    per_second: Option<f64>,
    bytes: u64,
    /// The sum over the partitions of high watermark minus log start offset.
    #[serde(default)]
    offsets: i64,
    /// The state of each partition, if requested. This field is only sent between brokers.
    #[serde(default, skip_serializing_if = "HashMap::is_empty")]
    states: HashMap<i32, LedPartition>,
}

impl Led {
    fn add(&mut self, other: Led) {
        self.bytes += other.bytes;
        self.offsets += other.offsets;
        self.states.extend(other.states);
        self.per_second = match (self.per_second, other.per_second) {
            (Some(one), Some(two)) => Some(one + two),
            (one, two) => one.or(two),
        };
    }
}

/// A topic as clients of the API see it.
#[derive(Debug, Serialize)]
struct TopicLine {
    name: String,
    partitions: i32,
    replicas: usize,
    /// This field, `bytes` and `offsets` are `None` while any partition's data is missing.
    per_second: Option<f64>,
    bytes: Option<u64>,
    offsets: Option<i64>,
    offline: usize,
    under_replicated: usize,
    /// -1 if records are kept whatever their age.
    retention_ms: i64,
    is_compacted: bool,
    /// The source topic, if this is a derived topic.
    source: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror_link: Option<String>,
    description: Option<String>,
    /// True if the last result of each key is a current row, which `results` lists.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_rows: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<Backup>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_states: Option<Vec<PartitionLine>>,
}

#[derive(Debug, Serialize)]
struct PartitionLine {
    partition: i32,
    replicas: Vec<i32>,
    /// The leader's view of the partition. `None` if no broker responds as its leader.
    #[serde(flatten)]
    led: Option<LedPartition>,
}

/// A partition as its leader sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LedPartition {
    leader: i32,
    in_sync: Vec<i32>,
    start: i64,
    /// The high watermark.
    end: i64,
    bytes: u64,
}

/// A topic's backup status: up to when a restore from the remote store would recover it.
#[derive(Debug, Serialize)]
struct Backup {
    is_enabled: bool,
    saved_ms: Option<i64>,
    cluster_saved_ms: Option<i64>,
}

/// `GET /api/topics?filter=&limit=`: lists the topics, highest record rate first. Internal topics
/// are included only if the filter starts with `__`.
pub(super) async fn list(
    broker: &Arc<Broker>,
    rights: &Rights,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let wanted = Wanted::of(request)?;
    let mut here = led_here(broker, |name| {
        wanted.matches(name) && (wanted.names_internal_topics() || !is_internal(name))
    });
    if request.scope == Scope::Broker {
        return json(&here);
    }
    let silent = add_others(broker, request, &mut here).await;
    let mut topics = broker.node.topics.all();
    topics.retain(|topic| wanted.names_internal_topics() || !topic.is_internal());
    topics.retain(|topic| rights.allow(Operation::Describe, Resource::Topic(&topic.name)));
    let flow = |topic: &TopicHandle| {
        let led = here.get(&*topic.name);
        led.and_then(|led| led.per_second).unwrap_or_default()
    };
    topics.sort_by(|one, other| {
        let by_flow = flow(other).total_cmp(&flow(one));
        by_flow.then_with(|| one.name.cmp(&other.name))
    });
    let listed = wanted.take(topics, |topic| &topic.name);
    let mut all_missing = Silent::new();
    let listed = listed.map(|topic| {
        let missing = missing_for(broker, &topic.name, &silent);
        all_missing.extend(&missing);
        line(broker, &topic, &here, &missing)
    });
    partial(&listed, &all_missing)
}

/// `GET /api/topics/TOPIC?partitions=N`: describes a topic and its first N partitions.
pub(super) async fn describe(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    name: &str,
) -> Result<Answer, Problem> {
    let mut here = led_here(broker, |other| other == name);
    let count = request.number("partitions")?;
    let count = count.map(|count| i32::try_from(count.max(0)).unwrap_or(i32::MAX));
    if let (Some(count), Some(led)) = (count, here.get_mut(name)) {
        led.states = states_here(broker, &*find(broker, name)?, count);
    }
    if request.scope == Scope::Broker {
        return json(&here);
    }
    let topic = find(broker, name)?;
    let silent = add_others(broker, request, &mut here).await;
    let missing = missing_for(broker, name, &silent);
    let mut line = line(broker, &topic, &here, &missing);
    let mut states = here.remove(name).unwrap_or_default().states;
    line.partition_states = broker.node.controller.read(|image| {
        let assigned = (0..count?).zip(&image.topic_by_id(topic.topic_id)?.partitions);
        let lines = assigned.map(|(partition, replicas)| PartitionLine {
            partition,
            replicas: replicas.clone(),
            led: states.remove(&partition),
        });
        Some(lines.collect())
    });
    partial(&line, &missing)
}

/// Returns the state of each partition below index `count` that this broker leads.
fn states_here(broker: &Broker, topic: &TopicHandle, count: i32) -> HashMap<i32, LedPartition> {
    let states = (0..count.min(topic.partition_count())).filter_map(|index| {
        let partition = topic.partition(index)?;
        let view = partition.view();
        let state = view.is_serving().then(|| LedPartition {
            leader: broker.node.id(),
            in_sync: view.in_sync().to_vec(),
            start: view.log_start_offset(),
            end: view.high_watermark(),
            bytes: view.reader().size_of_both_tiers(),
        });
        Some((index, state?))
    });
    states.collect()
}

pub(super) fn find(broker: &Broker, name: &str) -> Result<Arc<TopicHandle>, Problem> {
    let topic = broker.node.topics.by_name(name);
    topic.ok_or_else(|| Problem::not_found(format!("topic '{name}' does not exist")))
}

fn line(
    broker: &Broker,
    topic: &TopicHandle,
    led: &HashMap<String, Led>,
    missing: &Silent,
) -> TopicLine {
    let led = led.get(&*topic.name).filter(|_| missing.is_empty());
    let derived = broker.derived(&topic.name);
    let config = topic.config();
    let declared =
        (broker.node.controller).read(|image| image.topic_by_id(topic.topic_id).cloned());
    let trouble = declared.as_ref().map(|it| Trouble::of(&broker.node, it));
    let trouble = trouble.unwrap_or_default();
    // Read a mirror's retention from the metadata. The link applies it, so the log's config has
    // none.
    let retention_of_mirror = broker.node.controller.read(|image| {
        image.mirror_link(topic.topic_id)?;
        let configs = &image.topic_by_id(topic.topic_id)?.configs;
        configs.get("retention.ms")?.trim().parse().ok()
    });
    let backup = save_points::are_expected(&broker.node).then(|| {
        let progress = save_points::progress(&broker.node);
        let saved = progress.of_topic(topic.topic_id);
        Backup {
            is_enabled: saved.is_some() || config.tiering.uploads() || config.tiering.is_backed_up,
            saved_ms: saved.flatten(),
            cluster_saved_ms: progress.cluster_ms,
        }
    });
    TopicLine {
        backup,
        name: topic.name.to_string(),
        partitions: topic.partition_count(),
        replicas: declared.map_or(0, |it| it.replication_factor()),
        per_second: led.and_then(|led| led.per_second),
        bytes: led.map(|led| led.bytes),
        offsets: led.map(|led| led.offsets),
        offline: trouble.offline.len(),
        under_replicated: trouble.under_replicated.len(),
        partition_states: None,
        retention_ms: match config.cleanup_policy.delete {
            true => retention_of_mirror.unwrap_or(config.retention_ms),
            false => -1,
        },
        is_compacted: config.cleanup_policy.compact,
        mirror_link: broker
            .node
            .controller
            .read(|image| image.mirror_link(topic.topic_id).map(str::to_owned)),
        source: derived
            .as_ref()
            .map(|derived| derived.plan.source.topic.clone()),
        has_rows: derived.as_ref().is_some_and(|it| it.plan.writes_rows()),
        description: derived.and_then(|derived| derived.description.clone()),
    }
}

fn led_here(broker: &Broker, is_wanted: impl Fn(&str) -> bool) -> HashMap<String, Led> {
    let flows = broker.flows.per_second();
    let mut found = HashMap::new();
    for topic in broker.node.topics.all() {
        if !is_wanted(&topic.name) {
            continue;
        }
        let mut partitions = topic.handles();
        partitions.retain(|partition| partition.view().is_serving());
        if partitions.is_empty() {
            continue;
        }
        let sizes = partitions
            .iter()
            .map(|partition| partition.view().reader().size_of_both_tiers());
        let offsets = (partitions.iter().map(|partition| partition.view()))
            .map(|view| view.high_watermark() - view.log_start_offset());
        let per_second = flows
            .as_ref()
            .map(|flows| flows.get(&topic.topic_id).copied().unwrap_or_default());
        let led = Led {
            per_second,
            bytes: sizes.sum(),
            offsets: offsets.sum(),
            states: HashMap::new(),
        };
        found.insert(topic.name.to_string(), led);
    }
    found
}

async fn add_others(
    broker: &Broker,
    request: &ApiRequest,
    here: &mut HashMap<String, Led>,
) -> Silent {
    let (others, silent) = gather::<HashMap<String, Led>>(broker, request).await;
    for (name, led) in others.into_iter().flatten() {
        here.entry(name).or_default().add(led);
    }
    silent
}
