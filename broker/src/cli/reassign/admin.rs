//! The admin requests of `broker remove` and `broker rebalance`. None of them retries.

use std::collections::BTreeMap;

use streamgauge_client::{Client, ClientError, TopicPartition};
use streamgauge_cluster::controller::METADATA_TOPIC;
use streamgauge_config::{ConfigMap, ConfigSource};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use streamgauge_protocol::messages::describe_configs_request::DescribeConfigsResource;
use streamgauge_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use streamgauge_protocol::messages::describe_quorum_response::ReplicaState;
use streamgauge_protocol::messages::elect_leaders_request::TopicPartitions;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    AddRaftVoterRequest, AlterPartitionReassignmentsRequest, BrokerId, DescribeConfigsRequest,
    DescribeQuorumRequest, ElectLeadersRequest, IncrementalAlterConfigsRequest,
    RemoveRaftVoterRequest, TopicName, UnregisterBrokerRequest,
};
use uuid::Uuid;

/// How long the controller may wait for an election or a new voter.
const TIMEOUT_MS: i32 = 10_000;
const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;

#[derive(Clone, Copy)]
pub(super) enum Resource<'a> {
    /// The cluster-wide dynamic broker configs.
    Defaults,
    Broker(i32),
    Topic(&'a str),
}

impl Resource<'_> {
    fn key(self) -> (i8, StrBytes) {
        match self {
            Resource::Defaults => (RESOURCE_BROKER, text("")),
            Resource::Broker(id) => (RESOURCE_BROKER, text(&id.to_string())),
            Resource::Topic(name) => (RESOURCE_TOPIC, text(name)),
        }
    }

    fn what(self) -> String {
        match self {
            Resource::Defaults => "the cluster's configs".to_owned(),
            Resource::Broker(id) => format!("the configs of broker {id}"),
            Resource::Topic(name) => format!("the configs of topic {name}"),
        }
    }
}

/// An operation of IncrementalAlterConfigs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Set(String),
    Delete,
    Append(String),
    Subtract(String),
}

pub(super) type Edits = Vec<(&'static str, Edit)>;

/// The voters and observers of the metadata quorum, with their directory ids.
pub(super) struct Quorum {
    pub voters: BTreeMap<i32, Uuid>,
    pub observers: BTreeMap<i32, Uuid>,
}

/// Reads the named configs of a resource. For a broker, a value inherited from the cluster-wide
/// defaults is returned as empty.
pub(super) async fn configs(
    client: &mut Client,
    resource: Resource<'_>,
    names: &[&str],
) -> Result<ConfigMap, ClientError> {
    let (kind, name) = resource.key();
    let asked = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(name)
        .with_configuration_keys(Some(names.iter().map(|name| text(name)).collect()));
    let request = DescribeConfigsRequest::default().with_resources(vec![asked]);
    let (response, skipped) = match resource {
        Resource::Broker(id) => (
            client.call_broker(id, &request, 4).await?,
            Some(ConfigSource::DynamicDefaultBroker as i8),
        ),
        _ => (client.call_controller(&request, 4).await?, None),
    };
    let mut configs = ConfigMap::new();
    for result in response.results {
        check(&resource.what(), result.error_code, result.error_message)?;
        for entry in result.configs {
            let value = entry.value.filter(|_| Some(entry.config_source) != skipped);
            configs.insert(
                entry.name.to_string(),
                value.unwrap_or_default().to_string(),
            );
        }
    }
    Ok(configs)
}

/// Applies the edits atomically. With no edits, it only checks the permission.
pub(super) async fn alter(
    client: &mut Client,
    resource: Resource<'_>,
    edits: Edits,
) -> Result<(), ClientError> {
    let is_check = edits.is_empty();
    let configs = edits.into_iter().map(|(name, edit)| {
        let (operation, value) = match edit {
            Edit::Set(value) => (0, Some(value)),
            Edit::Delete => (1, None),
            Edit::Append(value) => (2, Some(value)),
            Edit::Subtract(value) => (3, Some(value)),
        };
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(operation)
            .with_value(value.map(StrBytes::from_string))
    });
    let (kind, name) = resource.key();
    let altered = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(name)
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![altered])
        .with_validate_only(is_check);
    for result in client.call_controller(&request, 1).await?.responses {
        check(&resource.what(), result.error_code, result.error_message)?;
    }
    Ok(())
}

/// Starts reassignments, or cancels those with the target `None`. It skips partitions that have
/// been deleted or changed meanwhile; the caller's next read of the cluster state shows them.
pub(super) async fn reassign(
    client: &mut Client,
    targets: &[(TopicPartition, Option<Vec<i32>>)],
    may_change_factor: bool,
) -> Result<(), ClientError> {
    let topics = targets.iter().map(|(id, target)| {
        let replicas = target
            .clone()
            .map(|ids| ids.into_iter().map(BrokerId).collect());
        let partition = ReassignablePartition::default()
            .with_partition_index(id.partition)
            .with_replicas(replicas);
        ReassignableTopic::default()
            .with_name(TopicName(text(&id.topic)))
            .with_partitions(vec![partition])
    });
    let request = AlterPartitionReassignmentsRequest::default()
        .with_allow_replication_factor_change(may_change_factor)
        .with_topics(topics.collect());
    let response = client.call_controller(&request, 1).await?;
    check(
        "reassigning partitions",
        response.error_code,
        response.error_message,
    )?;
    let outdated = [
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::NoReassignmentInProgress,
        ErrorCode::InvalidReplicationFactor,
    ];
    for topic in response.responses {
        for it in topic.partitions {
            if !outdated.iter().any(|code| code.code() == it.error_code) {
                let id = TopicPartition::new(&topic.name, it.partition_index);
                check(&id.to_string(), it.error_code, it.error_message)?;
            }
        }
    }
    Ok(())
}

/// Holds preferred leader elections. The caller's next read of the cluster state shows their
/// results.
pub(super) async fn elect(client: &mut Client, ids: &[TopicPartition]) -> Result<(), ClientError> {
    let topics = ids.iter().map(|id| {
        TopicPartitions::default()
            .with_topic(TopicName(text(&id.topic)))
            .with_partitions(vec![id.partition])
    });
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(topics.collect()))
        .with_timeout_ms(TIMEOUT_MS);
    let response = client.call_controller(&request, 2).await?;
    check("electing leaders", response.error_code, None)
}

pub(super) async fn quorum(client: &mut Client) -> Result<Quorum, ClientError> {
    const WHAT: &str = "the metadata quorum";
    let log = TopicData::default()
        .with_topic_name(TopicName(text(METADATA_TOPIC)))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![log]);
    let response = client.call_controller(&request, 2).await?;
    check(WHAT, response.error_code, response.error_message)?;
    let mut partitions = response.topics.into_iter().flat_map(|it| it.partitions);
    let log = partitions.next().ok_or_else(|| ClientError::Invalid {
        what: WHAT.to_owned(),
        reason: "it is missing from the broker's response".to_owned(),
    })?;
    check(WHAT, log.error_code, log.error_message)?;
    let member = |state: &ReplicaState| (state.replica_id.0, state.replica_directory_id);
    Ok(Quorum {
        voters: log.current_voters.iter().map(member).collect(),
        observers: log.observers.iter().map(member).collect(),
    })
}

pub(super) async fn add_voter(
    client: &mut Client,
    id: i32,
    directory: Uuid,
) -> Result<(), ClientError> {
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(TIMEOUT_MS)
        .with_voter_id(id)
        .with_voter_directory_id(directory);
    let response = client.call_controller(&request, 0).await?;
    check(
        &format!("adding voter {id}"),
        response.error_code,
        response.error_message,
    )
}

pub(super) async fn remove_voter(
    client: &mut Client,
    id: i32,
    directory: Uuid,
) -> Result<(), ClientError> {
    let request = RemoveRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_voter_id(id)
        .with_voter_directory_id(directory);
    let response = client.call_controller(&request, 0).await?;
    check(
        &format!("removing voter {id}"),
        response.error_code,
        response.error_message,
    )
}

pub(super) async fn unregister(client: &mut Client, id: i32) -> Result<(), ClientError> {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
    let response = client.call_controller(&request, 0).await?;
    check(
        &format!("unregistering broker {id}"),
        response.error_code,
        response.error_message,
    )
}

pub(super) fn check(what: &str, code: i16, message: Option<StrBytes>) -> Result<(), ClientError> {
    match code.err() {
        None => Ok(()),
        Some(code) => Err(ClientError::Refused {
            what: what.to_owned(),
            code,
            message: message.map(|message| message.to_string()),
        }),
    }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
