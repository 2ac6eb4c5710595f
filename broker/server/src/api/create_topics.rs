//! CreateTopics, versions 2 to 7 (KIP-464 defaults, KIP-525 configs in the response, KIP-516 ids).
//!
//! A topic with an invalid config is not created. The response is sent when the partitions are open
//! and have leaders. For a job that starts at `latest`, the start offsets are fixed before that.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_cluster::cluster::create_topics::create_here;
use streamgauge_cluster::controller::decide::{NewTopic, Refusal};
use streamgauge_cluster::controller::image::Topic;
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET, BrokerConfig, ConfigImage, ConfigMap};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};
use uuid::Uuid;

use super::Context;
use super::configs::{sources_from_latest, sources_of_rules};
use super::describe_configs::{self, RESOURCE_TOPIC};
use super::kafka::create_topics_request::CreatableTopic;
use super::kafka::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult, CreateTopicsResponse,
};
use super::kafka::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use super::kafka::{CreateTopicsRequest, TopicName};

/// First version that supports THROTTLING_QUOTA_EXCEEDED.
const QUOTA_VERSION: i16 = 6;

pub async fn handle(context: Context, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let broker = &context.broker;
    let mut wanted = Vec::with_capacity(request.topics.len());
    let mut answers: BTreeMap<TopicName, CreatableTopicResult> = BTreeMap::new();
    let twice = named_twice(request.topics.iter().map(|topic| &topic.name));
    for topic in request.topics {
        if twice.contains(&topic.name) {
            let refusal = Refusal::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
            answers.insert(topic.name.clone(), refused(topic.name, refusal));
            continue;
        }
        let (name, new) = (topic.name.clone(), new_topic(topic));
        match admit(&context, &new, request.validate_only) {
            Ok(()) => wanted.push(new),
            Err(refusal) => drop(answers.insert(name.clone(), refused(name, refusal))),
        }
    }
    let declared = wanted.iter().filter(|_| !request.validate_only);
    let jobs = declared
        .clone()
        .filter_map(|new| Some((&*new.name, &**new.configs.get(AGGREGATION)?)));
    let of_rules = sources_of_rules(&context, jobs);
    let sources = declared.flat_map(|new| {
        let config = |name| new.configs.get(name).map(String::as_str);
        sources_from_latest(
            &context,
            &new.name,
            config(AGGREGATION),
            config(AGGREGATION_RESET),
        )
    });
    let sources = sources.chain(of_rules).collect();
    let ends = context.source_ends(sources).await;
    let decided = create_here(
        &broker.node,
        &context.peer.caller,
        wanted,
        Some(ends),
        request.validate_only,
    )
    .await;
    for (name, decided) in decided {
        let name = super::metadata::topic_name(&name);
        let answer = match decided {
            Ok(topic) => created(&context, &topic),
            Err(refusal) => refused(name.clone(), refusal),
        };
        answers.insert(name, answer);
    }
    CreateTopicsResponse::default().with_topics(answers.into_values().collect())
}

/// Authorizes the creation of a topic, and charges its partitions to the client's quota.
fn admit(context: &Context, new: &NewTopic, validate_only: bool) -> Result<(), Refusal> {
    if !context.rights.allow(Operation::Create, Resource::Cluster) {
        context.demand(Operation::Create, Resource::Topic(&new.name))?;
    }
    let node = &context.broker.node;
    for (name, value) in &new.configs {
        context.check_config(&new.name, name, Some(value))?;
    }
    if validate_only || node.topics.by_name(&new.name).is_some() {
        return Ok(());
    }
    let asked = match new.partitions {
        -1 if new.assignments.is_empty() => node.config.num_partitions,
        asked => asked,
    };
    let partitions = usize::try_from(asked).unwrap_or(new.assignments.len());
    context
        .account
        .mutate(partitions, context.version >= QUOTA_VERSION)
}

/// The topics that occur more than once in a request. All their entries are rejected.
pub fn named_twice<'a>(names: impl Iterator<Item = &'a TopicName>) -> BTreeSet<TopicName> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).cloned().collect()
}

fn new_topic(topic: CreatableTopic) -> NewTopic {
    NewTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: topic
            .assignments
            .into_iter()
            .map(|assignment| {
                let brokers = assignment.broker_ids.iter().map(|broker| broker.0);
                (assignment.partition_index, brokers.collect())
            })
            .collect(),
        configs: topic
            .configs
            .into_iter()
            .filter_map(|config| Some((config.name.to_string(), config.value?.to_string())))
            .collect(),
        internal: false,
    }
}

fn created(context: &Context, topic: &Topic) -> CreatableTopicResult {
    let result = CreatableTopicResult::default()
        .with_name(super::metadata::topic_name(&topic.name))
        .with_topic_id(topic.topic_id)
        .with_error_message(None);
    if !context
        .rights
        .allow(Operation::DescribeConfigs, Resource::Topic(&topic.name))
    {
        return result.with_topic_config_error_code(ErrorCode::TopicAuthorizationFailed.code());
    }
    let node = &context.broker.node;
    let configs = node
        .controller
        .read(|image| configs(image, &node.config, topic));
    let replicas = topic.partitions.first().map_or(0, Vec::len);
    result
        .with_num_partitions(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(replicas).unwrap_or(i16::MAX))
        .with_configs(Some(configs))
}

/// A view of the image's settings with `topic` added, since a `validate_only` request does not
/// create it. This avoids copying the image, which is slow with many topics.
struct WithTopic<'a> {
    image: &'a dyn ConfigImage,
    topic: &'a Topic,
}

impl ConfigImage for WithTopic<'_> {
    fn knows_broker(&self, broker: i32) -> bool {
        self.image.knows_broker(broker)
    }

    fn topic_overrides(&self, topic: &str) -> Option<&ConfigMap> {
        match topic == self.topic.name {
            true => Some(&self.topic.configs),
            false => self.image.topic_overrides(topic),
        }
    }

    fn broker_overrides(&self, broker: Option<i32>) -> Option<&ConfigMap> {
        self.image.broker_overrides(broker)
    }
}

/// The configs of a new topic, as DescribeConfigs would list them.
fn configs(
    image: &dyn ConfigImage,
    config: &BrokerConfig,
    topic: &Topic,
) -> Vec<CreatableTopicConfigs> {
    let request = DescribeConfigsRequest::default().with_resources(vec![
        DescribeConfigsResource::default()
            .with_resource_type(RESOURCE_TOPIC)
            .with_resource_name(StrBytes::from_string(topic.name.clone())),
    ]);
    describe_configs::describe(&request, &WithTopic { image, topic }, config)
        .results
        .into_iter()
        .flat_map(|result| result.configs)
        .map(|config| {
            CreatableTopicConfigs::default()
                .with_name(config.name)
                .with_value(config.value)
                .with_read_only(config.read_only)
                .with_config_source(config.config_source)
                .with_is_sensitive(config.is_sensitive)
        })
        .collect()
}

fn refused(name: TopicName, refusal: Refusal) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_name(name)
        .with_topic_id(Uuid::nil())
        .with_error_code(refusal.code.code())
        .with_error_message(Some(StrBytes::from_string(refusal.message)))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_configs(None)
        .with_topic_config_error_code(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::config_fixture::{Image, config};

    #[test]
    fn a_topic_that_is_not_in_the_image_is_described_by_its_own_configs_and_the_brokers() {
        let image = Image::new().broker(None, &[("message.max.bytes", "2000")]);
        let topic = Topic {
            name: "new".to_owned(),
            topic_id: Uuid::nil(),
            partitions: Vec::new(),
            configs: BTreeMap::from([("retention.ms".to_owned(), "5".to_owned())]).into(),
            founding_witnesses: Vec::new(),
            aggregation_producer_id: None,
            moved: BTreeMap::new(),
        };
        let configs = configs(&image, &config(""), &topic);
        let value = |name: &str| {
            let config = configs.iter().find(|config| config.name.as_str() == name)?;
            config.value.as_ref().map(|value| value.to_string())
        };
        assert_eq!(value("retention.ms").as_deref(), Some("5"));
        assert_eq!(value("max.message.bytes").as_deref(), Some("2000"));
    }
}
