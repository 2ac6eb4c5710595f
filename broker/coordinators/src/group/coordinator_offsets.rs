//! Committing, fetching and removing offsets: the part of [`PartitionCoordinator`] that Kafka has
//! in `OffsetMetadataManager`.

use super::classic::{GroupState, Token};
use super::consumer::Committer;
use super::coordinator::{Decision, DeletedTopic, PartitionCoordinator, Reply, text};
use super::offsets::tombstone;
use super::records::{CoordinatorRecord, OffsetCommitKey, OffsetCommitValue};
use crate::coordinator::machine::{AppendAs, EndMarker, Entry, Machine};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::error::code_of;
use streamgauge_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use streamgauge_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use streamgauge_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use streamgauge_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use streamgauge_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use streamgauge_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    TopicName, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use streamgauge_storage::producer_state::VerificationGuard;
use uuid::Uuid;

/// The maximum size of one commit's records, which form one batch. It equals the default of
/// `max.message.bytes`, which limits commits in Kafka.
const COMMIT_BYTES_MAX: usize = 1024 * 1024;
/// Upper bound for the size of a record without its strings.
const COMMIT_OVERHEAD_BYTES: usize = 80;

/// Rejects an oversized commit before building its records. Every record contains the group id, so
/// a small request can produce a very large batch.
fn check_size<'a>(
    group_id: &str,
    offsets: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<(), ErrorCode> {
    let sizes = offsets.map(|(topic, metadata)| {
        COMMIT_OVERHEAD_BYTES + group_id.len() + topic.len() + metadata.map_or(0, str::len)
    });
    match sizes.sum::<usize>() <= COMMIT_BYTES_MAX {
        true => Ok(()),
        false => Err(ErrorCode::InvalidCommitOffsetSize),
    }
}

/// An offset as a client commits it.
struct Committed<'a> {
    group_id: &'a str,
    topic: &'a str,
    topic_id: Uuid,
    partition: i32,
    offset: i64,
    leader_epoch: i32,
    metadata: Option<&'a str>,
    timestamp_ms: i64,
    expire_timestamp_ms: Option<i64>,
}

impl PartitionCoordinator {
    pub(super) fn commit_offsets(
        &mut self,
        request: &OffsetCommitRequest,
        api_version: i16,
        token: Token,
        now_ms: i64,
    ) -> Decision {
        let group_id = request.group_id.to_string();
        let mut decision = Decision::default();
        let generation = request.generation_id_or_member_epoch;
        let instance = request.group_instance_id.as_deref();
        let checked = self.with_group(&group_id, &mut decision, |group, _| {
            group.check_offset_commit(&request.member_id, instance, generation, now_ms)
        });
        let checked = checked.or_else(|| {
            let sender = Committer {
                member_id: &request.member_id,
                instance_id: instance,
                epoch: generation,
            };
            let partitions = request.topics.iter().flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|it| (topic.topic_id, it.partition_index))
            });
            Some(self.consumer_groups.get(&group_id)?.check_commit(
                &sender,
                api_version,
                partitions,
            ))
        });
        // The result if the group does not exist. Generation -1 is accepted: it comes from a
        // consumer with manually assigned partitions, or from an admin client.
        let unknown = match generation {
            ..0 => Ok(()),
            // KIP-848 introduced this error; older clients do not expect it.
            _ if api_version >= 9 => Err(ErrorCode::GroupIdNotFound),
            _ => Err(ErrorCode::IllegalGeneration),
        };
        let offsets = request.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions
                .map(|partition| (topic.name.as_str(), partition.committed_metadata.as_deref()))
        });
        let checked = checked
            .unwrap_or(unknown)
            .and_then(|()| check_size(&group_id, offsets));
        let expire_timestamp_ms = Some(request.retention_time_ms)
            .filter(|ms| *ms >= 0)
            .map(|ms| now_ms.saturating_add(ms));
        let mut response = OffsetCommitResponse::default();
        for topic in &request.topics {
            let mut answer = OffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_topic_id(topic.topic_id);
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let committed = checked.and_then(|()| {
                    self.offset_commit(Committed {
                        group_id: &group_id,
                        topic: &topic.name,
                        topic_id: topic.topic_id,
                        partition: index,
                        offset: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch,
                        metadata: partition.committed_metadata.as_deref(),
                        timestamp_ms: now_ms,
                        expire_timestamp_ms,
                    })
                });
                answer.partitions.push(
                    OffsetCommitResponsePartition::default()
                        .with_partition_index(index)
                        .with_error_code(code_of(committed.as_ref().err().copied())),
                );
                decision.records.extend(committed);
            }
            response.topics.push(answer);
        }
        self.apply(&decision.records, now_ms);
        decision
            .replies
            .push((token, Reply::CommitOffsets(response)));
        decision
    }

    /// Commits offsets within a transaction, like Kafka's
    /// `OffsetMetadataManager.commitTransactionalOffset`. The records are appended as part of the
    /// transaction, and take effect at its commit marker.
    pub(super) fn commit_in_transaction(
        &mut self,
        request: &TxnOffsetCommitRequest,
        topic_ids: &HashMap<String, Uuid>,
        guard: Option<VerificationGuard>,
        token: Token,
        now_ms: i64,
    ) -> Decision {
        let group_id = request.group_id.as_str();
        let generation = request.generation_id_or_member_epoch;
        let (member_id, instance_id) = (&*request.member_id, request.group_instance_id.as_deref());
        let checked = match (
            self.groups.get(group_id),
            self.consumer_groups.get(group_id),
        ) {
            (Some(group), _) => {
                group.check_transactional_commit(member_id, instance_id, generation)
            }
            (_, Some(group)) => {
                let sender = Committer {
                    member_id,
                    instance_id,
                    epoch: generation,
                };
                let partitions = request.topics.iter().flat_map(|topic| {
                    let id = topic_ids
                        .get(topic.name.as_str())
                        .copied()
                        .unwrap_or_default();
                    topic
                        .partitions
                        .iter()
                        .map(move |it| (id, it.partition_index))
                });
                group.check_transactional_commit(&sender, partitions)
            }
            _ if generation < 0 => Ok(()),
            _ => Err(ErrorCode::GroupIdNotFound),
        };
        let offsets = request.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions
                .map(|partition| (topic.name.as_str(), partition.committed_metadata.as_deref()))
        });
        let checked = checked.and_then(|()| check_size(group_id, offsets));
        let producer_id = request.producer_id.0;
        let mut decision = Decision {
            append: AppendAs::Transactional {
                producer_id,
                producer_epoch: request.producer_epoch,
                guard,
            },
            ..Decision::default()
        };
        let mut response = TxnOffsetCommitResponse::default();
        for topic in &request.topics {
            let mut answer = TxnOffsetCommitResponseTopic::default().with_name(topic.name.clone());
            let topic_id = topic_ids
                .get(topic.name.as_str())
                .copied()
                .unwrap_or_default();
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let committed = checked.and_then(|()| {
                    self.offset_commit(Committed {
                        group_id,
                        topic: &topic.name,
                        topic_id,
                        partition: index,
                        offset: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch,
                        metadata: partition.committed_metadata.as_deref(),
                        timestamp_ms: now_ms,
                        expire_timestamp_ms: None,
                    })
                });
                answer.partitions.push(
                    TxnOffsetCommitResponsePartition::default()
                        .with_partition_index(index)
                        .with_error_code(code_of(committed.as_ref().err().copied())),
                );
                decision.records.extend(committed);
            }
            response.topics.push(answer);
        }
        for record in decision.records.clone() {
            self.replay(
                Entry::Pending {
                    producer_id,
                    record,
                },
                now_ms,
            );
        }
        decision
            .replies
            .push((token, Reply::CommitInTransaction(response)));
        decision
    }

    fn offset_commit(&self, committed: Committed<'_>) -> Result<CoordinatorRecord, ErrorCode> {
        let metadata = committed.metadata.unwrap_or_default();
        if metadata.encode_utf16().count() > self.config.offset_metadata_max {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
        Ok(CoordinatorRecord::OffsetCommit {
            key: OffsetCommitKey {
                group_id: committed.group_id.to_owned(),
                topic: committed.topic.to_owned(),
                partition: committed.partition,
            },
            value: Some(OffsetCommitValue {
                offset: committed.offset,
                leader_epoch: committed.leader_epoch,
                metadata: metadata.to_owned(),
                commit_timestamp_ms: committed.timestamp_ms,
                expire_timestamp_ms: committed.expire_timestamp_ms,
                topic_id: committed.topic_id,
            }),
        })
    }

    /// Ends a transaction that may have pending offsets here.
    pub(super) fn end_transaction(
        &mut self,
        marker: EndMarker,
        token: Token,
        now_ms: i64,
    ) -> Decision {
        let entry = Entry::Marker {
            producer_id: marker.producer_id,
            result: marker.result,
        };
        self.replay(entry, now_ms);
        Decision {
            append: AppendAs::Marker(marker),
            ..Decision::reply(token, Reply::EndTransaction)
        }
    }

    /// Handles OffsetFetch. Offsets of a deleted topic are not returned for a new topic of the same
    /// name. If the client requests all topics, the response lists a topic name once per topic id
    /// with committed offsets, and the caller selects the current id.
    ///
    /// With `require_stable`, a partition that has an offset in an open transaction returns
    /// `UnstableOffsetCommit`, so that the client retries (KIP-447).
    pub(super) fn fetch_offsets(
        &self,
        request: &OffsetFetchRequestGroup,
        require_stable: bool,
    ) -> OffsetFetchResponseGroup {
        let group_id = request.group_id.as_str();
        let show = |topic: &str, index: i32, value: Option<&OffsetCommitValue>| {
            if require_stable && self.pending.has(group_id, topic, index) {
                let code = ErrorCode::UnstableOffsetCommit.code();
                return fetched(index, None).with_error_code(code);
            }
            fetched(index, value)
        };
        let mut response =
            OffsetFetchResponseGroup::default().with_group_id(request.group_id.clone());
        let member_id = request.member_id.as_deref().unwrap_or_default();
        if let Some(group) = self.consumer_groups.get(group_id)
            && let Err(error) = group.check_fetch(member_id, request.member_epoch)
        {
            return response.with_error_code(error.code());
        }
        let Some(topics) = &request.topics else {
            for (name, partitions) in self.offsets.topics(group_id) {
                let mut by_id: BTreeMap<Uuid, Vec<_>> = BTreeMap::new();
                for (index, value) in partitions {
                    let same = by_id.entry(value.topic_id).or_default();
                    same.push(show(name, *index, Some(value)));
                }
                for (topic_id, partitions) in by_id {
                    let topic = OffsetFetchResponseTopics::default()
                        .with_name(TopicName(text(name)))
                        .with_topic_id(topic_id)
                        .with_partitions(partitions);
                    response.topics.push(topic);
                }
            }
            return response;
        };
        for wanted in topics {
            let mut topic = OffsetFetchResponseTopics::default()
                .with_name(wanted.name.clone())
                .with_topic_id(wanted.topic_id);
            for index in &wanted.partition_indexes {
                let value = self.offsets.get(group_id, &wanted.name, *index);
                let value = value.filter(|value| value.may_be_of(wanted.topic_id));
                topic.partitions.push(show(&wanted.name, *index, value));
            }
            response.topics.push(topic);
        }
        response
    }

    pub(super) fn delete_offsets(
        &mut self,
        request: &OffsetDeleteRequest,
        token: Token,
        now_ms: i64,
    ) -> Decision {
        let group_id = request.group_id.as_str();
        let mut response = OffsetDeleteResponse::default();
        let error = match self.groups.get(group_id) {
            _ if group_id.is_empty() => Some(ErrorCode::InvalidGroupId),
            None if self.consumer_groups.contains_key(group_id) => None,
            None => Some(ErrorCode::GroupIdNotFound),
            Some(group)
                if group.state() != GroupState::Empty
                    && group.protocol_type() != Some("consumer") =>
            {
                Some(ErrorCode::NonEmptyGroup)
            }
            Some(_) => None,
        };
        if let Some(error) = error {
            return Decision::reply(
                token,
                Reply::DeleteOffsets(response.with_error_code(error.code())),
            );
        }
        let group = self.groups.get(group_id);
        let consumed = self
            .consumer_groups
            .get(group_id)
            .map(|it| it.subscribed_topics());
        let mut records = Vec::new();
        for topic in &request.topics {
            let in_use = group.is_some_and(|group| group.is_subscribed_to(&topic.name))
                || consumed
                    .as_ref()
                    .is_some_and(|it| it.contains(topic.name.as_str()));
            let error = if in_use {
                ErrorCode::GroupSubscribedToTopic.code()
            } else {
                0
            };
            let mut answer = OffsetDeleteResponseTopic::default().with_name(topic.name.clone());
            for partition in &topic.partitions {
                let index = partition.partition_index;
                answer.partitions.push(
                    OffsetDeleteResponsePartition::default()
                        .with_partition_index(index)
                        .with_error_code(error),
                );
                let is_known = self.offsets.get(group_id, &topic.name, index).is_some()
                    || self.pending.has(group_id, &topic.name, index);
                if !in_use && is_known {
                    records.push(tombstone(group_id, &topic.name, index));
                }
            }
            response.topics.push(answer);
        }
        self.apply(&records, now_ms);
        Decision {
            records,
            ..Decision::reply(token, Reply::DeleteOffsets(response))
        }
    }

    /// Removes the committed and pending offsets of deleted topics.
    pub fn forget_topics(&mut self, topics: &BTreeSet<DeletedTopic>, now_ms: i64) -> Decision {
        let mut decision = Decision::default();
        if topics.is_empty() {
            return decision;
        }
        let mut deleted: HashMap<&str, Vec<Uuid>> = HashMap::new();
        for topic in topics {
            deleted.entry(&topic.name).or_default().push(topic.id);
        }
        let ids: Vec<String> = self.offsets.group_ids().cloned().collect();
        for group_id in ids {
            let gone = self.offsets.tombstones(&group_id, |topic, _, value| {
                let ids = deleted.get(topic);
                ids.is_some_and(|ids| ids.iter().any(|id| value.may_be_of(*id)))
            });
            decision.records.extend(gone);
        }
        let is_gone = |key: &OffsetCommitKey, value: &OffsetCommitValue| {
            let ids = deleted.get(key.topic.as_str());
            ids.is_some_and(|ids| ids.iter().any(|id| value.may_be_of(*id)))
                && self
                    .offsets
                    .get(&key.group_id, &key.topic, key.partition)
                    .is_none()
        };
        let pending: BTreeSet<&OffsetCommitKey> = self
            .pending
            .offsets()
            .filter(|(key, value)| is_gone(key, value))
            .map(|(key, _)| key)
            .collect();
        let pending = pending
            .into_iter()
            .map(|key| tombstone(&key.group_id, &key.topic, key.partition));
        decision.records.extend(pending);
        self.apply(&decision.records, now_ms);
        decision
    }

    pub(super) fn expire_offsets(&mut self, now_ms: i64) -> Vec<CoordinatorRecord> {
        let mut records = Vec::new();
        let ids: Vec<String> = self.groups.keys().cloned().collect();
        for group_id in ids {
            let Some(group) = self.groups.get(&group_id) else {
                continue;
            };
            let mut expired =
                self.offsets
                    .expired(&group_id, group, self.config.offsets_retention_ms, now_ms);
            expired.retain(|record| match record {
                CoordinatorRecord::OffsetCommit { key, .. } => {
                    !self.pending.has(&group_id, &key.topic, key.partition)
                }
                _ => true,
            });
            let unused = group.is_unused() && !self.pending.has_any(&group_id);
            self.apply(&expired, now_ms);
            records.extend(expired);
            if unused && self.offsets.is_empty(&group_id) {
                let tombstone = CoordinatorRecord::GroupMetadata {
                    group_id,
                    value: None,
                };
                self.replay_record(&tombstone, now_ms);
                records.push(tombstone);
            }
        }
        records
    }
}

fn fetched(index: i32, value: Option<&OffsetCommitValue>) -> OffsetFetchResponsePartitions {
    let partition = OffsetFetchResponsePartitions::default().with_partition_index(index);
    match value {
        Some(value) => partition
            .with_committed_offset(value.offset)
            .with_committed_leader_epoch(value.leader_epoch)
            .with_metadata(Some(text(&value.metadata))),
        None => partition
            .with_committed_offset(-1)
            .with_committed_leader_epoch(-1)
            .with_metadata(Some(text(""))),
    }
}
