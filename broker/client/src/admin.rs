//! Operations that change and describe topics and groups.

use std::collections::BTreeMap;

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use streamgauge_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use streamgauge_protocol::messages::describe_configs_request::DescribeConfigsResource;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    ConsumerGroupDescribeRequest, CreatePartitionsRequest, CreateTopicsRequest,
    DeleteTopicsRequest, DescribeConfigsRequest, DescribeGroupsRequest, GroupId,
    IncrementalAlterConfigsRequest, ListGroupsRequest, OffsetFetchRequest,
};

pub use super::cluster::ConfigEntry;
use super::cluster::{ANY_VERSION, Client, name_of, text, unknown};
use super::error::{ClientError, check};
use super::range_assignor::decode_assignment;
use super::retry::retrying;
use super::{CommittedOffset, TopicPartition};

const RESOURCE_TOPIC: i8 = 2;
/// The last version of DeleteTopics that identifies topics by name rather than by id.
const DELETE_TOPICS_VERSION_MAX: i16 = 5;
/// The last version of OffsetFetch that takes a single group.
const OFFSET_FETCH_VERSION_MAX: i16 = 7;
const CONFIG_SET: i8 = 0;
const CONFIG_DELETE: i8 = 1;
/// `ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG`.
const SOURCE_TOPIC: i8 = 1;

/// A topic to be created.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    pub name: String,
    /// `None` means the broker's default.
    pub partitions: Option<i32>,
    /// `None` means the broker's default.
    pub replication_factor: Option<i16>,
    pub configs: Vec<(String, String)>,
}

/// The result for each requested topic, keyed by name.
pub type ByTopic<T> = BTreeMap<String, Result<T, ClientError>>;

#[derive(Clone, Debug)]
pub struct ListedGroup {
    pub group: String,
    pub state: String,
    pub protocol_type: String,
}

#[derive(Clone, Debug)]
pub struct DescribedGroup {
    pub group: String,
    pub state: String,
    pub protocol: String,
    pub members: Vec<GroupMember>,
}

#[derive(Clone, Debug)]
pub struct GroupMember {
    pub member_id: String,
    pub client_id: String,
    pub host: String,
    pub partitions: Vec<TopicPartition>,
}

impl Client {
    /// Creates a topic. With `validate_only`, the broker only validates the request.
    pub async fn create_topic(
        &mut self,
        topic: &NewTopic,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let mut all = self
            .create_topics(std::slice::from_ref(topic), validate_only)
            .await?;
        all.remove(&topic.name).unwrap_or(Ok(()))
    }

    /// Like [`Client::create_topic`], for several topics in one request.
    pub async fn create_topics(
        &mut self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> Result<ByTopic<()>, ClientError> {
        let creatable = topics.iter().map(|topic| {
            let configs = topic.configs.iter().map(|(name, value)| {
                CreatableTopicConfig::default()
                    .with_name(text(name))
                    .with_value(Some(text(value)))
            });
            CreatableTopic::default()
                .with_name(name_of(&topic.name))
                .with_num_partitions(topic.partitions.unwrap_or(-1))
                .with_replication_factor(topic.replication_factor.unwrap_or(-1))
                .with_configs(configs.collect())
        });
        let request = CreateTopicsRequest::default()
            .with_topics(creatable.collect())
            .with_timeout_ms(self.timeout_ms())
            .with_validate_only(validate_only);
        let results = self.call_controller(&request, ANY_VERSION).await?.topics;
        let all = results.into_iter().map(|result| {
            let topic = result.name.to_string();
            let message = result.error_message.map(|message| message.to_string());
            let checked = check(result.error_code, || format!("topic {topic}"), message);
            (topic, checked)
        });
        Ok(all.collect())
    }

    pub(super) async fn request_configs(
        &mut self,
        topics: &[&str],
        names: Option<&[&str]>,
    ) -> Result<ByTopic<Vec<ConfigEntry>>, ClientError> {
        let resources = topics.iter().map(|topic| {
            DescribeConfigsResource::default()
                .with_resource_type(RESOURCE_TOPIC)
                .with_resource_name(text(topic))
                .with_configuration_keys(names.map(|all| all.iter().map(|it| text(it)).collect()))
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let results = self.call_any(&request, ANY_VERSION).await?.results;
        let all = results.into_iter().map(|result| {
            let topic = result.resource_name.to_string();
            let message = result.error_message.map(|message| message.to_string());
            let entries = result.configs.into_iter().map(|config| ConfigEntry {
                name: config.name.to_string(),
                value: config.value.map(|value| value.to_string()),
                is_own: config.config_source == SOURCE_TOPIC,
            });
            let checked = check(result.error_code, || format!("topic {topic}"), message);
            (topic, checked.map(|()| entries.collect()))
        });
        Ok(all.collect())
    }

    pub async fn delete_topic(&mut self, topic: &str) -> Result<(), ClientError> {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![name_of(topic)])
            .with_timeout_ms(self.timeout_ms());
        let response = self
            .call_controller(&request, DELETE_TOPICS_VERSION_MAX)
            .await?;
        for result in response.responses {
            let message = result.error_message.map(|message| message.to_string());
            check(result.error_code, || format!("topic {topic}"), message)?;
        }
        self.forget(topic);
        Ok(())
    }

    /// Raises a topic's number of partitions to `count`.
    pub async fn create_partitions(&mut self, topic: &str, count: i32) -> Result<(), ClientError> {
        self.request_partitions(topic, count, false).await
    }

    /// Checks that [`Client::create_partitions`] would succeed.
    pub async fn validate_partitions(
        &mut self,
        topic: &str,
        count: i32,
    ) -> Result<(), ClientError> {
        self.request_partitions(topic, count, true).await
    }

    async fn request_partitions(
        &mut self,
        topic: &str,
        count: i32,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let partitions = CreatePartitionsTopic::default()
            .with_name(name_of(topic))
            .with_count(count)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![partitions])
            .with_validate_only(validate_only)
            .with_timeout_ms(self.timeout_ms());
        let response = self.call_controller(&request, ANY_VERSION).await?;
        for result in response.results {
            let message = result.error_message.map(|message| message.to_string());
            check(result.error_code, || format!("topic {topic}"), message)?;
        }
        self.forget(topic);
        Ok(())
    }

    /// Returns all configs of a topic, in the broker's order.
    pub async fn describe_topic_configs(
        &mut self,
        topic: &str,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        self.describe_named_configs(topic, None).await
    }

    /// Returns at least the topic configs in `names`, or all for `None`. Requesting only a few is
    /// far cheaper for the broker.
    pub async fn describe_named_configs(
        &mut self,
        topic: &str,
        names: Option<&[&str]>,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        if let Some(known) = self.prefetched.get(topic) {
            return Ok(known.as_ref().ok_or_else(|| unknown(topic))?.1.clone());
        }
        let mut all = self.request_configs(&[topic], names).await?;
        all.remove(topic).unwrap_or(Ok(Vec::new()))
    }

    /// Changes settings of a topic; `None` puts a setting back to its default.
    pub async fn alter_topic_configs(
        &mut self,
        topic: &str,
        changes: &[(String, Option<String>)],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let configs = changes.iter().map(|(name, value)| {
            let operation = if value.is_some() {
                CONFIG_SET
            } else {
                CONFIG_DELETE
            };
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(operation)
                .with_value(value.as_deref().map(text))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(RESOURCE_TOPIC)
            .with_resource_name(text(topic))
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource])
            .with_validate_only(validate_only);
        let response = self.call_controller(&request, ANY_VERSION).await?;
        for result in response.responses {
            let message = result.error_message.map(|message| message.to_string());
            check(result.error_code, || format!("topic {topic}"), message)?;
        }
        Ok(())
    }

    /// Lists the groups of all brokers, sorted by name.
    pub async fn list_groups(&mut self) -> Result<Vec<ListedGroup>, ClientError> {
        self.refresh(Some(&[])).await?;
        let mut groups = Vec::new();
        for broker in self.broker_ids() {
            let response = self
                .call_broker(broker, &ListGroupsRequest::default(), ANY_VERSION)
                .await?;
            check(
                response.error_code,
                || "the list of groups".to_owned(),
                None,
            )?;
            groups.extend(response.groups.into_iter().map(|group| ListedGroup {
                group: group.group_id.to_string(),
                state: group.group_state.to_string(),
                protocol_type: group.protocol_type.to_string(),
            }));
        }
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        Ok(groups)
    }

    pub async fn describe_group(&mut self, group: &str) -> Result<DescribedGroup, ClientError> {
        Ok(retrying!(self.retry(), self.ask_group(group).await))
    }

    async fn ask_group(&mut self, group: &str) -> Result<DescribedGroup, ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        if let Some(described) = self.ask_consumer_group(coordinator, group).await? {
            return Ok(described);
        }
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
        let response = self.call_broker(coordinator, &request, ANY_VERSION).await?;
        let Some(described) = response.groups.into_iter().next() else {
            return Err(ClientError::Refused {
                what: format!("group {group}"),
                code: ErrorCode::GroupIdNotFound,
                message: None,
            });
        };
        let message = described.error_message.map(|message| message.to_string());
        check(described.error_code, || format!("group {group}"), message)?;
        let members = described.members.into_iter().map(|member| GroupMember {
            member_id: member.member_id.to_string(),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
            partitions: decode_assignment(member.member_assignment).unwrap_or_default(),
        });
        Ok(DescribedGroup {
            group: group.to_owned(),
            state: described.group_state.to_string(),
            protocol: described.protocol_data.to_string(),
            members: members.collect(),
        })
    }

    /// Describes a group that uses the consumer protocol (KIP-848). Returns `None` for other
    /// groups.
    async fn ask_consumer_group(
        &mut self,
        coordinator: i32,
        group: &str,
    ) -> Result<Option<DescribedGroup>, ClientError> {
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(group))]);
        let response = match self.call_broker(coordinator, &request, ANY_VERSION).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            other => other?,
        };
        let other_kind =
            [ErrorCode::GroupIdNotFound, ErrorCode::UnsupportedVersion].map(|it| it.code());
        let described = response
            .groups
            .into_iter()
            .find(|it| !other_kind.contains(&it.error_code));
        let Some(described) = described else {
            return Ok(None);
        };
        let message = described.error_message.map(|message| message.to_string());
        check(described.error_code, || format!("group {group}"), message)?;
        let members = described.members.iter().map(|member| {
            let partitions = member.assignment.topic_partitions.iter().flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|index| TopicPartition::new(&topic.topic_name, *index))
            });
            GroupMember {
                member_id: member.member_id.to_string(),
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                partitions: partitions.collect(),
            }
        });
        Ok(Some(DescribedGroup {
            group: group.to_owned(),
            state: described.group_state.to_string(),
            protocol: described.assignor_name.to_string(),
            members: members.collect(),
        }))
    }

    /// All offsets that a group has committed.
    pub async fn committed_offsets(
        &mut self,
        group: &str,
    ) -> Result<Vec<(TopicPartition, i64)>, ClientError> {
        let committed = self.fetch_offsets(group, true).await?.into_iter();
        Ok(committed.map(|(id, it)| (id, it.offset)).collect())
    }

    /// Like [`Client::committed_offsets`]. `require_stable` waits for open transactions to end.
    pub async fn fetch_offsets(
        &mut self,
        group: &str,
        require_stable: bool,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, ClientError> {
        Ok(retrying!(
            self.retry(),
            self.ask_committed(group, require_stable).await
        ))
    }

    /// Whether the broker supports `require_stable` in OffsetFetch, which Kafka 2.5 introduced.
    pub(super) async fn has_stable_offsets(&mut self, broker: i32) -> Result<bool, ClientError> {
        self.serves::<OffsetFetchRequest>(broker, 7).await
    }

    async fn ask_committed(
        &mut self,
        group: &str,
        require_stable: bool,
    ) -> Result<BTreeMap<TopicPartition, CommittedOffset>, ClientError> {
        let coordinator = self.find_group_coordinator(group).await?;
        let require_stable = require_stable && self.has_stable_offsets(coordinator).await?;
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(None)
            .with_require_stable(require_stable);
        let response = self
            .call_broker(coordinator, &request, OFFSET_FETCH_VERSION_MAX)
            .await?;
        check(response.error_code, || format!("group {group}"), None)?;
        let mut offsets = BTreeMap::new();
        for topic in response.topics {
            for partition in topic.partitions {
                let id = TopicPartition::new(topic.name.as_str(), partition.partition_index);
                check(
                    partition.error_code,
                    || format!("group {group}, {id}"),
                    None,
                )?;
                if partition.committed_offset >= 0 {
                    offsets.insert(
                        id,
                        CommittedOffset {
                            offset: partition.committed_offset,
                            metadata: partition.metadata.unwrap_or_default().to_string(),
                        },
                    );
                }
            }
        }
        Ok(offsets)
    }

    fn timeout_ms(&self) -> i32 {
        i32::try_from(self.options.request_timeout.as_millis()).unwrap_or(i32::MAX)
    }
}
