//! Metadata, versions 0 to 13.
//!
//! Topics are requested by name, from version 10 on also by id. Without a list, the response has
//! all topics; in version 0 an empty list means the same. Missing topics are created if both the
//! request and `auto.create.topics.enable` allow it, see
//! [`streamgauge_node::services::auto_creation`]. The metadata log's topic is not shown.
//!
//! A lost broker is omitted at once, except that librdkafka clients get a grace period. From 2.10
//! on, librdkafka stops connecting to a broker that the metadata lacks, but
//! `send_offsets_to_transaction` keeps waiting for it if it was the group's coordinator
//! (librdkafka's issue 5511). While the broker is still listed, the client fails to reach it and
//! looks up the new coordinator.

use std::collections::HashSet;
use std::sync::Arc;

use streamgauge_cluster::cluster::leaders::Leadership;
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_cluster::controller::image::Topic;
use streamgauge_node::services::Broker;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_security::{Operation, Resource};
use uuid::Uuid;

use super::kafka::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use super::kafka::{BrokerId, MetadataRequest, TopicName};
use super::{Context, Peer};

/// First version that supports LISTENER_NOT_FOUND.
const LISTENER_NOT_FOUND_VERSION: i16 = 6;

/// Value of the authorized-operations fields if the client did not ask for them (KIP-430).
pub const OPERATIONS_NOT_ASKED: i32 = i32::MIN;

/// The client's authorized operations on the cluster, or 0 if it lacks Describe on the cluster.
pub fn cluster_operations(context: &Context) -> i32 {
    match context.rights.allow(Operation::Describe, Resource::Cluster) {
        true => context.rights.operations(Resource::Cluster),
        false => 0,
    }
}

pub async fn handle(context: Context, request: MetadataRequest) -> MetadataResponse {
    let broker = &context.broker;
    let version = context.version;
    let wants_all = match &request.topics {
        None => true,
        Some(topics) => version == 0 && topics.is_empty(),
    };
    let unreachable = broker.node.without_listener(&context.peer.listener);
    let mut topics: Vec<MetadataResponseTopic> = if wants_all {
        let all = broker
            .node
            .controller
            .read(|image| image.topics().cloned().collect::<Vec<_>>());
        all.iter()
            .filter(|topic| {
                context
                    .rights
                    .allow(Operation::Describe, Resource::Topic(&topic.name))
            })
            .map(|topic| describe(broker, topic, &unreachable))
            .collect()
    } else {
        named_topics(&context, &request, &unreachable)
    };
    if version < LISTENER_NOT_FOUND_VERSION {
        for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            if partition.error_code == ErrorCode::ListenerNotFound.code() {
                partition.error_code = ErrorCode::LeaderNotAvailable.code();
            }
        }
    }
    if request.include_topic_authorized_operations && version >= 8 {
        for topic in &mut topics {
            if let Some(name) = &topic.name
                && topic.error_code != ErrorCode::TopicAuthorizationFailed.code()
            {
                topic.topic_authorized_operations =
                    context.rights.operations(Resource::Topic(name));
            }
        }
    }
    let include_cluster =
        (8..=10).contains(&version) && request.include_cluster_authorized_operations;
    let cluster_id = broker
        .node
        .controller
        .read(|image| image.cluster_id().to_owned());
    MetadataResponse::default()
        .with_brokers(brokers(broker, &context.peer))
        .with_cluster_id(Some(StrBytes::from_string(cluster_id)))
        .with_controller_id(BrokerId(broker.node.controller.leader()))
        .with_topics(topics)
        .with_cluster_authorized_operations(if include_cluster {
            cluster_operations(&context)
        } else {
            OPERATIONS_NOT_ASKED
        })
}

fn brokers(broker: &Broker, peer: &Peer) -> Vec<MetadataResponseBroker> {
    let grace_ms = match peer.is_librdkafka() {
        true => broker.node.config.lost_broker_grace_ms,
        false => 0,
    };
    let (node, id) = (&broker.node, broker.node.id());
    let mut alive = node.brokers_alive_within(grace_ms);
    // Without a majority, this broker omits itself, so that clients use the other brokers. Add it
    // back for the in-process client, which cannot connect to those.
    if !peer.has_connection() && alive.iter().all(|known| known.node_id != id) {
        alive.extend(node.controller.read(|image| image.broker(id).cloned()));
    }
    let addresses = alive
        .iter()
        .filter_map(|known| known.address_for(&peer.listener));
    let brokers = addresses.map(|known| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(known.node_id))
            .with_host(StrBytes::from_string(known.host))
            .with_port(i32::from(known.port))
            .with_rack(known.rack.map(StrBytes::from_string))
    });
    brokers.collect()
}

fn named_topics(
    context: &Context,
    request: &MetadataRequest,
    unreachable: &[i32],
) -> Vec<MetadataResponseTopic> {
    let broker = &context.broker;
    let asked = request.topics.as_deref().unwrap_or_default();
    let may_see = |topic: &str| {
        context
            .rights
            .check(Operation::Describe, Resource::Topic(topic))
    };
    let mut seen = HashSet::new();
    let mut answers = Vec::with_capacity(asked.len());
    let mut missing = Vec::new();
    for topic in asked {
        let by_id = (!topic.topic_id.is_nil()).then_some(topic.topic_id);
        if let Some(topic_id) = by_id {
            if seen.insert((None, topic_id)) {
                let found = broker
                    .node
                    .controller
                    .read(|image| image.topic_by_id(topic_id).cloned());
                answers.push(match found {
                    Some(found) => match may_see(&found.name) {
                        Ok(()) => describe(broker, &found, unreachable),
                        Err(code) => unknown_id(topic_id).with_error_code(code.code()),
                    },
                    None => unknown_id(topic_id),
                });
            }
            continue;
        }
        let Some(name) = &topic.name else {
            answers.push(failed(None, ErrorCode::InvalidTopicException));
            continue;
        };
        if !seen.insert((Some(name.clone()), Uuid::nil())) {
            continue;
        }
        if let Err(code) = may_see(name) {
            answers.push(failed(Some(name.clone()), code));
            continue;
        }
        match broker
            .node
            .controller
            .read(|image| image.topic(name).cloned())
        {
            Some(found) => answers.push(describe(broker, &found, unreachable)),
            None => missing.push(name.clone()),
        }
    }
    // Before version 4, requests have no flag for auto-creation, and clients expect it.
    let may_create = (context.version < 4 || request.allow_auto_topic_creation)
        && broker.node.config.auto_create_topics_enable;
    answers.extend(missing.into_iter().map(|name| {
        let allowed = match may_create {
            true => context
                .rights
                .check_here_or_on_cluster(Operation::Create, &name),
            false => Ok(()),
        };
        let code = match allowed.and(check_topic_name(&name).map_err(|refusal| refusal.code)) {
            Err(code) => code,
            Ok(()) if may_create => {
                let partitions = broker.node.config.num_partitions.unsigned_abs() as usize;
                match context.account.mutate(partitions, true) {
                    Ok(()) => broker.auto_create(&name, &context.peer.caller),
                    Err(_) => ErrorCode::UnknownTopicOrPartition,
                }
            }
            Ok(()) => ErrorCode::UnknownTopicOrPartition,
        };
        failed(Some(name), code)
    }));
    answers
}

/// Builds a topic's metadata for a client. `unreachable` has the brokers that lack the client's
/// listener: their replicas are reported as offline, and the partitions they lead as leaderless.
pub fn describe(broker: &Broker, topic: &Arc<Topic>, unreachable: &[i32]) -> MetadataResponseTopic {
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let partitions = (0..count)
        .map(|index| {
            let replicas = topic.replicas_told(index);
            let brokers: Vec<BrokerId> = replicas.iter().copied().map(BrokerId).collect();
            let offline: Vec<BrokerId> = replicas
                .iter()
                .filter(|replica| {
                    unreachable.contains(replica)
                        || broker.node.is_offline(**replica, topic.topic_id, index)
                })
                .copied()
                .map(BrokerId)
                .collect();
            let answer = MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_replica_nodes(brokers)
                .with_offline_replicas(offline);
            match broker.node.leadership(topic.topic_id, index) {
                Some(led) if unreachable.contains(&led.leader) => answer
                    .with_error_code(ErrorCode::ListenerNotFound.code())
                    .with_leader_id(BrokerId(-1))
                    .with_leader_epoch(led.leader_epoch)
                    .with_isr_nodes(in_sync(led.in_sync, &replicas)),
                Some(led) if broker.node.cluster.is_there(led.leader) => answer
                    .with_leader_id(BrokerId(led.leader))
                    .with_leader_epoch(led.leader_epoch)
                    .with_isr_nodes(in_sync(led.in_sync, &replicas)),
                lost => answer
                    .with_error_code(ErrorCode::LeaderNotAvailable.code())
                    .with_leader_id(BrokerId(-1))
                    .with_leader_epoch(last_epoch(broker, lost, topic.topic_id, index)),
            }
        })
        .collect();
    MetadataResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.topic_id)
        .with_is_internal(streamgauge_replica::topics::is_internal_topic(
            &topic.name,
            topic.topic_id,
        ))
        .with_partitions(partitions)
        .with_topic_authorized_operations(OPERATIONS_NOT_ASKED)
}

/// The leader epoch to report for a leaderless partition: the last known leader's, or else 0.
///
/// With -1, clients would forget their epoch, and librdkafka can then skip records. The local Raft
/// term is not used either: it may be ahead of the leader's, so clients would ignore that leader.
fn last_epoch(broker: &Broker, lost: Option<Leadership>, topic_id: Uuid, index: i32) -> i32 {
    let key = PartitionKey { topic_id, index };
    let last = lost.or_else(|| broker.node.cluster.told_leader(key));
    last.map_or(0, |last| last.leader_epoch)
}

/// The ISR to report. It omits members that are not among the reported `replicas`: an earlier
/// reassignment was adding them, and they will be removed again.
fn in_sync(members: Vec<i32>, replicas: &[i32]) -> Vec<BrokerId> {
    let told = members.into_iter().filter(|id| replicas.contains(id));
    told.map(BrokerId).collect()
}

fn failed(name: Option<TopicName>, code: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic::default()
        .with_error_code(code.code())
        // The name cannot be null before version 12; Kafka then sends an empty one.
        .with_name(Some(name.unwrap_or_default()))
        .with_topic_authorized_operations(OPERATIONS_NOT_ASKED)
}

fn unknown_id(topic_id: Uuid) -> MetadataResponseTopic {
    MetadataResponseTopic::default()
        .with_error_code(ErrorCode::UnknownTopicId.code())
        .with_name(None)
        .with_topic_id(topic_id)
        .with_topic_authorized_operations(OPERATIONS_NOT_ASKED)
}

/// Converts a topic name to the protocol's type.
pub fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}
