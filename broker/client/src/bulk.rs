//! Describes many topics in few requests, to save round trips.

use std::collections::{BTreeMap, HashMap};

use streamgauge_protocol::error::ErrorCode::UnknownTopicOrPartition;
use streamgauge_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsTopic,
};
use streamgauge_protocol::messages::{BrokerId, ListOffsetsRequest};

pub use super::admin::ByTopic;
use super::admin::ConfigEntry;
use super::cluster::{ANY_VERSION, Client, name_of};
use super::error::{ClientError, check};

/// The maximum number of topics per request. Each topic's configs take about 2 KiB in a response.
const DESCRIBED_TOPICS_MAX: usize = 250;
const LEFT_OUT: &str = "it is missing from the broker's response";

impl Client {
    /// Fetches and caches the metadata and configs of these topics. [`Client::describe_topic`] and
    /// [`Client::describe_topic_configs`] use the cache until the next call. A topic that cannot be
    /// described is not cached, so that those methods report its error.
    pub async fn prefetch(&mut self, topics: &[&str]) {
        self.prefetched.clear();
        for chunk in topics.chunks(DESCRIBED_TOPICS_MAX) {
            let (Ok(metadata), Ok(mut configs)) = (
                self.metadata(Some(chunk)).await,
                self.request_configs(chunk, None).await,
            ) else {
                return;
            };
            for topic in metadata.topics {
                let name = topic
                    .name
                    .as_ref()
                    .map(|it| it.to_string())
                    .unwrap_or_default();
                let is_unknown = |it: &ClientError| it.code() == Some(UnknownTopicOrPartition);
                let described = match (self.learn_topic(topic), configs.remove(&name)) {
                    (Ok(topic), Some(Ok(configs))) => Some((topic, configs)),
                    (Err(one), Some(Err(other))) if is_unknown(&one) && is_unknown(&other) => None,
                    _ => continue,
                };
                self.prefetched.insert(name, described);
            }
        }
    }

    /// Like [`Client::describe_topic_configs`], for many topics.
    pub async fn describe_configs_of(
        &mut self,
        topics: &[&str],
    ) -> Result<ByTopic<Vec<ConfigEntry>>, ClientError> {
        let mut all = ByTopic::new();
        for chunk in topics.chunks(DESCRIBED_TOPICS_MAX) {
            match self.request_configs(chunk, None).await {
                // Some Kafka-compatible services do not implement DescribeConfigs.
                Err(error @ ClientError::Unsupported { .. }) => {
                    return Ok(complete(topics, all, &error.to_string()));
                }
                described => all.extend(described?),
            }
        }
        Ok(complete(topics, all, LEFT_OUT))
    }

    /// Like [`Client::list_offsets`] with `read_uncommitted`, for all partitions of many topics.
    /// It makes one request to each leader, and does not retry.
    pub async fn list_offsets_of(
        &mut self,
        topics: &[&str],
        timestamp: i64,
    ) -> Result<ByTopic<Vec<i64>>, ClientError> {
        let metadata = self.metadata(Some(topics)).await?;
        let named = metadata.topics.iter();
        let named = Vec::from_iter(named.filter_map(|it| Some((it.name.as_ref()?.as_str(), it))));
        let mut by_leader = BTreeMap::<i32, BTreeMap<&str, Vec<_>>>::new();
        for (name, topic) in &named {
            for partition in topic.partitions.iter().filter(|it| it.leader_id.0 >= 0) {
                let asked = ListOffsetsPartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_current_leader_epoch(-1)
                    .with_timestamp(timestamp);
                let of_leader = by_leader.entry(partition.leader_id.0).or_default();
                of_leader.entry(name).or_default().push(asked);
            }
        }
        let requests = Vec::from_iter(by_leader.into_iter().map(|(leader, asked)| {
            let asked = asked.into_iter().map(|(name, partitions)| {
                ListOffsetsTopic::default()
                    .with_name(name_of(name))
                    .with_partitions(partitions)
            });
            let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1));
            (leader, request.with_topics(asked.collect()))
        }));
        let time_max = self.options.request_timeout;
        let mut answers = HashMap::new();
        for (_, response) in self.call_each(requests, ANY_VERSION, time_max).await {
            for topic in response?.topics {
                for it in topic.partitions {
                    let id = (topic.name.to_string(), it.partition_index);
                    answers.insert(id, (it.error_code, it.offset));
                }
            }
        }
        let all = named.into_iter().map(|(name, topic)| {
            let offsets = (0..).take(topic.partitions.len()).map(|index: i32| {
                let what = || format!("{name}-{index}");
                let (code, offset) = answers.get(&(name.to_owned(), index)).ok_or_else(|| {
                    let reason = "it has no leader".to_owned();
                    ClientError::Invalid {
                        what: what(),
                        reason,
                    }
                })?;
                check(*code, what, None).map(|()| *offset)
            });
            let checked = check(topic.error_code, || format!("topic {name}"), None);
            (name.to_owned(), checked.and_then(|()| offsets.collect()))
        });
        Ok(complete(topics, all.collect(), LEFT_OUT))
    }
}

/// Adds an error with `reason` for each of `topics` that has no result in `all`.
fn complete<T>(topics: &[&str], mut all: ByTopic<T>, reason: &str) -> ByTopic<T> {
    for topic in topics {
        all.entry((*topic).to_owned()).or_insert_with(|| {
            Err(ClientError::Invalid {
                what: format!("topic {topic}"),
                reason: reason.to_owned(),
            })
        });
    }
    all
}
