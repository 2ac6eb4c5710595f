//! DescribeQuorum, versions 0 to 2 (KIP-595, KIP-836, KIP-853): the replicas of the metadata log.
//!
//! The controller handles this request, and other brokers forward it there. Brokers that do not
//! vote are observers. As in Kafka, any partition other than the metadata log's is reported as
//! unknown.

use streamgauge_cluster::controller::METADATA_TOPIC;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::event::ReplicaPosition;
use streamgauge_security::{Operation, Resource};
use uuid::Uuid;

use super::Context;
use super::kafka::describe_quorum_response::{
    DescribeQuorumResponse, Listener, Node, PartitionData, ReplicaState, TopicData,
};
use super::kafka::{BrokerId, DescribeQuorumRequest};

/// The name under which the inter-broker listener is reported.
const LISTENER: &str = "CONTROLLER";

pub async fn handle(context: Context, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    if let Err(code) = context.rights.check(Operation::Describe, Resource::Cluster) {
        return DescribeQuorumResponse::default()
            .with_error_code(code.code())
            .with_error_message(None);
    }
    let broker = &context.broker;
    let is_valid = matches!(request.topics.as_slice(), [topic]
        if topic.topic_name.as_str() == METADATA_TOPIC
            && matches!(topic.partitions.as_slice(), [partition] if partition.partition_index == 0));
    if !is_valid {
        return unknown_partitions(request);
    }
    let positions = match broker.node.controller.is_active() {
        true => broker.node.controller.log().replicas().await,
        false => None,
    };
    let Some(positions) = positions else {
        return DescribeQuorumResponse::default()
            .with_error_code(ErrorCode::NotLeaderOrFollower.code())
            .with_error_message(Some(StrBytes::from_static_str(
                "this broker does not lead the metadata log",
            )));
    };
    let now_ms = clock::now_ms();
    let (voters, observers): (Vec<_>, Vec<_>) =
        positions.iter().partition(|position| position.is_voter);
    let states = |positions: Vec<&ReplicaPosition>| {
        let states = positions.into_iter();
        states
            .map(|position| replica(broker, position, now_ms))
            .map(|state| match context.version >= 2 {
                true => state,
                false => state.with_replica_directory_id(Uuid::nil()),
            })
            .collect()
    };
    let partition = PartitionData::default()
        .with_leader_id(BrokerId(broker.node.id()))
        .with_leader_epoch(broker.node.controller.leader_epoch())
        .with_high_watermark(broker.node.controller.log().view().high_watermark())
        .with_current_voters(states(voters))
        .with_observers(states(observers));
    let nodes = match context.version >= 2 {
        true => nodes(broker),
        false => Vec::new(),
    };
    DescribeQuorumResponse::default()
        .with_topics(vec![
            TopicData::default()
                .with_topic_name(super::metadata::topic_name(METADATA_TOPIC))
                .with_partitions(vec![partition]),
        ])
        .with_nodes(nodes)
}

fn replica(broker: &Broker, position: &ReplicaPosition, now_ms: i64) -> ReplicaState {
    let ago = |ms: Option<i64>| ms.map_or(-1, |ms| now_ms - ms);
    let directory_id = broker
        .node
        .registered(position.broker)
        .map_or(Uuid::nil(), |known| known.directory_id);
    ReplicaState::default()
        .with_replica_id(BrokerId(position.broker))
        .with_replica_directory_id(directory_id)
        .with_log_end_offset(position.log_end_offset)
        .with_last_fetch_timestamp(ago(position.heard_ms_ago))
        .with_last_caught_up_timestamp(ago(position.caught_up_ms_ago))
}

fn nodes(broker: &Broker) -> Vec<Node> {
    let voters = broker.node.voters();
    let addresses = voters.into_iter().filter_map(|id| {
        let registered = broker.node.registered(id).and_then(|known| known.peer);
        let configured = || {
            broker
                .node
                .config
                .controller_quorum_voters
                .get(&id)
                .cloned()
        };
        Some((id, registered.or_else(configured)?))
    });
    addresses
        .map(|(id, address)| {
            let (host, port) = address.rsplit_once(':').unwrap_or((&address, "0"));
            Node::default()
                .with_node_id(BrokerId(id))
                .with_listeners(vec![
                    Listener::default()
                        .with_name(StrBytes::from_static_str(LISTENER))
                        .with_host(StrBytes::from_string(host.to_owned()))
                        .with_port(port.parse().unwrap_or(0)),
                ])
        })
        .collect()
}

fn unknown_partitions(request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            PartitionData::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(ErrorCode::UnknownTopicOrPartition.code())
        });
        TopicData::default()
            .with_topic_name(topic.topic_name)
            .with_partitions(partitions.collect())
    });
    DescribeQuorumResponse::default().with_topics(topics.collect())
}
