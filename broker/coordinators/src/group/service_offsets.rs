//! The offset APIs of [`GroupCoordinator`]. Topics are looked up here, by name or (from version 10
//! on) by id, so that the coordinator of a partition gets both the name and the id.
//!
//! As in Kafka, offsets are keyed by topic name and stored with the topic id. If a topic is deleted
//! and recreated, offsets left from the old topic are not returned for the new one. Kafka does this
//! only for version 10; this broker does it for every version.

use super::coordinator::{Reply, Request, RequestInfo, text};
use super::service::{GroupCoordinator, unexpected};
use std::collections::{HashMap, HashSet};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use streamgauge_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use streamgauge_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use streamgauge_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use streamgauge_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use streamgauge_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
};

impl GroupCoordinator {
    /// Handles OffsetCommit 2-10. Unknown topics and partitions fail individually. A group error is
    /// returned for every partition.
    pub async fn offset_commit(
        &self,
        info: RequestInfo,
        mut request: OffsetCommitRequest,
    ) -> OffsetCommitResponse {
        let by_id = info.api_version >= 10;
        let mut response = OffsetCommitResponse::default();
        let mut known = Vec::new();
        for mut topic in std::mem::take(&mut request.topics) {
            let (id, mut unknown) = (topic.topic_id, ErrorCode::UnknownTopicOrPartition);
            let count = if by_id {
                unknown = ErrorCode::UnknownTopicId;
                let name = self.topics.topic_name(id);
                topic.name = TopicName(text(name.as_deref().unwrap_or_default()));
                name.and_then(|name| self.topics.partition_count(&name))
            } else {
                topic.topic_id = self.topics.topic_id(&topic.name).unwrap_or_default();
                self.topics.partition_count(&topic.name)
            };
            let exists = |index: i32| count.is_some_and(|count| (0..count).contains(&index));
            let (good, bad): (Vec<_>, Vec<_>) = topic
                .partitions
                .drain(..)
                .partition(|p| exists(p.partition_index));
            if count.is_some() {
                unknown = ErrorCode::UnknownTopicOrPartition;
            }
            if !bad.is_empty() {
                let bad = topic.clone().with_partitions(bad);
                response.topics.push(failed_commit(&bad, unknown));
            }
            if !good.is_empty() {
                topic.partitions = good;
                known.push(topic);
            }
        }
        if !known.is_empty() {
            request.topics = known.clone();
            let group_id = request.group_id.clone();
            match self
                .ask_group(
                    &group_id,
                    Request::CommitOffsets {
                        request,
                        api_version: info.api_version,
                    },
                )
                .await
            {
                Ok(Reply::CommitOffsets(committed)) => response.topics.extend(committed.topics),
                other => {
                    // As in Kafka, pass the coordinator's error on, so that the client retries or
                    // looks up the coordinator again.
                    let error = unexpected(other);
                    response
                        .topics
                        .extend(known.iter().map(|topic| failed_commit(topic, error)));
                }
            }
        }
        merge_topics(&mut response.topics);
        for topic in &mut response.topics {
            if by_id {
                topic.name = TopicName::default();
            } else {
                topic.topic_id = uuid::Uuid::nil();
            }
        }
        response
    }

    /// The offsets of one group, for [`fetch_each`].
    pub async fn fetch_group(
        &self,
        mut group: OffsetFetchRequestGroup,
        version: i16,
        require_stable: bool,
    ) -> OffsetFetchResponseGroup {
        let by_id = version >= 10;
        let all = group.topics.is_none();
        let mut unknown = Vec::new();
        if let Some(topics) = &mut group.topics {
            name_partitions_once(topics);
            for mut topic in std::mem::take(topics) {
                if !by_id {
                    topic.topic_id = self.topics.topic_id(&topic.name).unwrap_or_default();
                    topics.push(topic);
                    continue;
                }
                match self.topics.topic_name(topic.topic_id) {
                    Some(name) => topics.push(topic.with_name(TopicName(text(&name)))),
                    None => unknown.push(topic),
                }
            }
        }
        let group_id = group.group_id.clone();
        let request = Request::FetchOffsets {
            group,
            require_stable,
        };
        let mut fetched = match self.ask_group(&group_id, request).await {
            Ok(Reply::FetchOffsets(fetched)) => fetched,
            other => {
                let code = unexpected(other).code();
                return OffsetFetchResponseGroup::default()
                    .with_group_id(group_id)
                    .with_error_code(code);
            }
        };
        if fetched.error_code != 0 {
            return fetched;
        }
        if all {
            fetched.topics = self.living(fetched.topics, by_id);
        }
        let unknown_id = ErrorCode::UnknownTopicId.code();
        fetched.topics.extend(failed_fetch(unknown, unknown_id));
        for topic in &mut fetched.topics {
            if by_id {
                topic.name = TopicName::default();
            } else {
                topic.topic_id = uuid::Uuid::nil();
            }
        }
        fetched
    }

    /// Drops the offsets of earlier topics whose name has been reused. Offsets of a topic that no
    /// longer exists are kept only if the response identifies topics by name.
    fn living(
        &self,
        topics: Vec<OffsetFetchResponseTopics>,
        by_id: bool,
    ) -> Vec<OffsetFetchResponseTopics> {
        let mut living: Vec<OffsetFetchResponseTopics> = Vec::with_capacity(topics.len());
        for mut topic in topics {
            match self.topics.topic_id(&topic.name) {
                Some(id) if topic.topic_id.is_nil() || topic.topic_id == id => topic.topic_id = id,
                None if !by_id => {}
                _ => continue,
            }
            // Merge a topic's adjacent entries for offsets stored with and without an id.
            match living.last_mut().filter(|last| last.name == topic.name) {
                Some(last) => last.partitions.extend(topic.partitions),
                None => living.push(topic),
            }
        }
        living
    }

    /// OffsetDelete 0 (KIP-496). Offsets of topics that the group still consumes are kept.
    pub async fn offset_delete(&self, mut request: OffsetDeleteRequest) -> OffsetDeleteResponse {
        let mut unknown = Vec::new();
        for topic in &mut request.topics {
            let count = self.topics.partition_count(&topic.name).unwrap_or(0);
            let mut answer = OffsetDeleteResponseTopic::default().with_name(topic.name.clone());
            topic.partitions.retain(|partition| {
                let index = partition.partition_index;
                let exists = (0..count).contains(&index);
                if !exists {
                    let code = ErrorCode::UnknownTopicOrPartition.code();
                    let failed = OffsetDeleteResponsePartition::default()
                        .with_partition_index(index)
                        .with_error_code(code);
                    answer.partitions.push(failed);
                }
                exists
            });
            if !answer.partitions.is_empty() {
                unknown.push(answer);
            }
        }
        request.topics.retain(|topic| !topic.partitions.is_empty());
        let group_id = request.group_id.clone();
        match self
            .ask_group(&group_id, Request::DeleteOffsets(request))
            .await
        {
            Ok(Reply::DeleteOffsets(response)) if response.error_code != 0 => response,
            Ok(Reply::DeleteOffsets(mut response)) => {
                for failed in unknown {
                    // Clients read only one entry per topic, so add the failed partitions to the
                    // existing entry.
                    let same = response.topics.iter_mut().find(|t| t.name == failed.name);
                    match same {
                        Some(topic) => topic.partitions.extend(failed.partitions),
                        None => response.topics.push(failed),
                    }
                }
                response
            }
            other => OffsetDeleteResponse::default().with_error_code(unexpected(other).code()),
        }
    }
}

/// OffsetFetch 1-10. From version 8 on, several groups can be fetched at once.
pub async fn fetch_each<F: Future<Output = OffsetFetchResponseGroup>>(
    version: i16,
    request: OffsetFetchRequest,
    fetch_group: impl Fn(OffsetFetchRequestGroup) -> F,
) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default();
    if version >= 8 {
        // Ignore duplicate group ids, as `fetch_group` ignores duplicate partitions.
        let mut asked = HashSet::new();
        let groups = request.groups.into_iter();
        for group in groups.filter(|group| asked.insert(group.group_id.clone())) {
            let fetched = fetch_group(group);
            response.groups.push(fetched.await);
        }
        return response;
    }
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter();
        let topics = topics.map(|topic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name)
                .with_partition_indexes(topic.partition_indexes)
        });
        topics.collect()
    });
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(request.group_id)
        .with_topics(topics);
    let asked = group.topics.clone().unwrap_or_default();
    let mut fetched = fetch_group(group).await;
    // Version 1 has no error field for the group, so each partition carries the error.
    if version >= 2 {
        response.error_code = fetched.error_code;
    } else if fetched.error_code != 0 {
        fetched.topics = failed_fetch(asked, fetched.error_code);
    }
    response.topics = fetched
        .topics
        .into_iter()
        .map(|topic| single_group_topic(topic, version))
        .collect();
    response
}

pub fn failed_commit(
    topic: &OffsetCommitRequestTopic,
    error: ErrorCode,
) -> OffsetCommitResponseTopic {
    let mut failed = OffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_topic_id(topic.topic_id);
    for partition in &topic.partitions {
        let index = partition.partition_index;
        let answer = OffsetCommitResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.code());
        failed.partitions.push(answer);
    }
    failed
}

/// Merges the entries of one topic: clients expect each topic once, even if some of its partitions
/// failed early.
fn merge_topics(topics: &mut Vec<OffsetCommitResponseTopic>) {
    let mut places = HashMap::new();
    let mut merged: Vec<OffsetCommitResponseTopic> = Vec::with_capacity(topics.len());
    for topic in topics.drain(..) {
        let place = *places
            .entry((topic.name.clone(), topic.topic_id))
            .or_insert(merged.len());
        match merged.get_mut(place) {
            Some(first) => first.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }
    *topics = merged;
}

/// Removes duplicate partitions from a request. The response would repeat the offset's metadata for
/// each duplicate, so a small request could cause a huge response.
fn name_partitions_once(topics: &mut [OffsetFetchRequestTopics]) {
    let mut named: HashMap<_, HashSet<i32>> = HashMap::new();
    for topic in topics {
        let key = (topic.name.clone(), topic.topic_id);
        let named = named.entry(key).or_default();
        topic.partition_indexes.retain(|index| named.insert(*index));
    }
}

pub fn failed_fetch(
    topics: Vec<OffsetFetchRequestTopics>,
    code: i16,
) -> Vec<OffsetFetchResponseTopics> {
    let failed = topics.into_iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|index| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(*index)
                .with_committed_offset(-1)
                .with_committed_leader_epoch(-1)
                .with_metadata(Some(text("")))
                .with_error_code(code)
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic.name)
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    });
    failed.collect()
}

fn single_group_topic(topic: OffsetFetchResponseTopics, version: i16) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|partition| {
        let epoch = if version >= 5 {
            partition.committed_leader_epoch
        } else {
            -1
        };
        OffsetFetchResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_committed_offset(partition.committed_offset)
            .with_committed_leader_epoch(epoch)
            .with_metadata(partition.metadata)
            .with_error_code(partition.error_code)
    });
    OffsetFetchResponseTopic::default()
        .with_name(topic.name)
        .with_partitions(partitions.collect())
}
