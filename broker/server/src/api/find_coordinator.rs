//! FindCoordinator 0-6 (KIP-699: several keys from version 4 on), for groups and transactions.
//! Share groups use the group key type. The key type for Kafka's share coordinator, which only
//! Kafka's brokers use, gets INVALID_REQUEST.

use streamgauge_cluster::controller::image::BrokerAddress;
use streamgauge_process::logging;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::find_coordinator_response::Coordinator;
use streamgauge_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use streamgauge_replica::topics::{GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC};
use streamgauge_security::{Operation, Resource, Rights};

use super::Context;

const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;

/// The kinds of keys that have a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Group,
    Transaction,
}

impl Kind {
    /// The kind for the request's `key_type`, if it is supported. Version 0 supports only groups.
    fn of(request: &FindCoordinatorRequest) -> Option<Self> {
        match request.key_type {
            KEY_TYPE_GROUP => Some(Self::Group),
            KEY_TYPE_TRANSACTION => Some(Self::Transaction),
            _ => None,
        }
    }
}

/// Handles FindCoordinator. As in Kafka, the first lookup creates the coordinators' topic.
pub async fn handle(context: Context, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let broker = &context.broker;
    let coordinated = match Kind::of(&request) {
        Some(Kind::Transaction) => broker.coordinate_transactions().await,
        _ => broker.coordinate_groups().await,
    };
    if let Err(refusal) = coordinated {
        logging::warn!(%refusal, "the topic of the coordinators could not be created");
    }
    answer(&context, &request, |kind, key| {
        let (topic, partition) = match kind {
            Kind::Group => (GROUP_METADATA_TOPIC, broker.groups.partition_for(key)),
            Kind::Transaction => {
                let partition = broker.transactions.partition_for(key);
                (TRANSACTION_STATE_TOPIC, partition)
            }
        };
        let node = &broker.node;
        let topic = node.controller.read(|image| image.topic(topic).cloned())?;
        let led = node.leadership(topic.topic_id, partition)?;
        node.address_of(led.leader, &context.peer.listener)
    })
}

/// Builds the response. `leader_of` returns the leader of the partition that a group or a
/// transactional id belongs to, or `None` while there is no leader or no topic.
fn answer(
    context: &Context,
    request: &FindCoordinatorRequest,
    leader_of: impl Fn(Kind, &str) -> Option<BrokerAddress>,
) -> FindCoordinatorResponse {
    let (kind, version) = (Kind::of(request), context.version);
    let find = |key: &StrBytes| find(&context.rights, key, kind, &leader_of);
    let mut response = FindCoordinatorResponse::default();
    if version >= 4 {
        response.coordinators = request.coordinator_keys.iter().map(find).collect();
        return response;
    }
    let found = find(&request.key);
    response
        .with_error_code(found.error_code)
        .with_error_message(found.error_message.filter(|_| version >= 1))
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

fn find(
    rights: &Rights,
    key: &StrBytes,
    kind: Option<Kind>,
    leader_of: impl Fn(Kind, &str) -> Option<BrokerAddress>,
) -> Coordinator {
    let failed = |error: ErrorCode, message: &'static str| {
        Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(-1))
            .with_port(-1)
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_static_str(message)))
    };
    let Some(kind) = kind else {
        return failed(
            ErrorCode::InvalidRequest,
            "this broker knows coordinators of groups and transactions only",
        );
    };
    let resource = match kind {
        Kind::Group => Resource::Group(key),
        Kind::Transaction => Resource::TransactionalId(key),
    };
    if let Err(code) = rights.check(Operation::Describe, resource) {
        return failed(code, "Authorization failed.");
    }
    let Some(broker) = leader_of(kind, key) else {
        return failed(
            ErrorCode::CoordinatorNotAvailable,
            "the coordinator's partition has no leader",
        );
    };
    Coordinator::default()
        .with_key(key.clone())
        .with_node_id(BrokerId(broker.node_id))
        .with_host(StrBytes::from_string(broker.host))
        .with_port(i32::from(broker.port))
}
