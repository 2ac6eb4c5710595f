//! TxnOffsetCommit, versions 0 to 6 (KIP-98, KIP-447, KIP-890, KIP-1319): offsets that are
//! committed within a transaction, and take effect when it commits.

use std::collections::{HashMap, HashSet};

use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_node::services::verify::{GuardSearch, Search, verify};
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::GROUP_METADATA_TOPIC;
use streamgauge_security::{Operation, Resource};
use streamgauge_storage::producer_state::{
    AppendOrigin, ProducerBatch, Verification, VerificationGuard,
};
use uuid::Uuid;

use super::Context;
use super::kafka::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use super::kafka::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use super::kafka::{TopicName, TxnOffsetCommitRequest, TxnOffsetCommitResponse};

/// First version that names topics by id and supports GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH.
const TOPIC_ID_VERSION: i16 = 6;
/// First version in which this request itself adds the offsets partition to the transaction.
const ADDS_PARTITION_VERSION: i16 = 5;
/// First version that supports TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION: i16 = 4;
/// Clients before this version may crash on COORDINATOR_LOAD_IN_PROGRESS (KAFKA-7296).
const LOADING_VERSION: i16 = 2;
/// The sequence number in batches that a coordinator writes.
const NO_SEQUENCE: i32 = -1;

pub async fn handle(
    context: Context,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let allowed = check_ids(&context, &request);
    let (mut ids, mut unknown) = (HashMap::new(), Vec::new());
    if context.version >= TOPIC_ID_VERSION {
        request.topics.retain_mut(|topic| {
            let Some(known) = context.broker.node.topics.by_id(topic.topic_id) else {
                let code = allowed.err().unwrap_or(ErrorCode::UnknownTopicId);
                unknown.push(failed(topic, code).with_topic_id(topic.topic_id));
                return false;
            };
            ids.insert(known.name.to_string(), topic.topic_id);
            topic.name = StrBytes::from_string(known.name.to_string()).into();
            true
        });
    }
    let mut response = handle_named(&context, request, allowed, &ids).await;
    for topic in &mut response.topics {
        topic.topic_id = ids.get(topic.name.as_str()).copied().unwrap_or_default();
    }
    response.topics.splice(..0, unknown);
    response
}

/// Authorizes the client for the transactional id and the group.
fn check_ids(context: &Context, request: &TxnOffsetCommitRequest) -> Result<(), ErrorCode> {
    let transaction = Resource::TransactionalId(&request.transactional_id);
    context.rights.check(Operation::Write, transaction)?;
    context
        .rights
        .check(Operation::Read, Resource::Group(&request.group_id))
}

/// Handles a request whose topics all have names. `ids` has any topic ids that the client sent.
async fn handle_named(
    context: &Context,
    mut request: TxnOffsetCommitRequest,
    allowed: Result<(), ErrorCode>,
    ids: &HashMap<String, Uuid>,
) -> TxnOffsetCommitResponse {
    let rights = &context.rights;
    let mut denied = Vec::new();
    request.topics.retain(|topic| {
        let checked =
            allowed.and_then(|()| rights.check(Operation::Read, Resource::Topic(&topic.name)));
        checked
            .map_err(|code| denied.push(failed(topic, code)))
            .is_ok()
    });
    let (known, unknown) = split(context, std::mem::take(&mut request.topics));
    let mut answered: Vec<_> = unknown
        .iter()
        .map(|topic| failed(topic, ErrorCode::UnknownTopicOrPartition))
        .chain(denied)
        .collect();
    if !known.is_empty() {
        request.topics = known;
        let topics = match commit(context, request.clone(), ids).await {
            Ok(response) => response.topics,
            Err(code) => {
                let code = told(code, context.version);
                let topics = request.topics.iter();
                topics.map(|topic| failed(topic, code)).collect()
            }
        };
        answered.extend(topics);
    }
    TxnOffsetCommitResponse::default().with_topics(merged(answered))
}

/// Splits the request into partitions that exist and partitions that do not.
fn split(
    context: &Context,
    topics: Vec<TxnOffsetCommitRequestTopic>,
) -> (
    Vec<TxnOffsetCommitRequestTopic>,
    Vec<TxnOffsetCommitRequestTopic>,
) {
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    for topic in topics {
        let count = context
            .broker
            .node
            .controller
            .read(|image| image.topic(&topic.name).map(|topic| topic.partitions.len()));
        let exists = |index: i32| {
            usize::try_from(index).is_ok_and(|index| count.is_some_and(|count| index < count))
        };
        let name = topic.name;
        let (there, not_there): (Vec<_>, Vec<_>) = topic
            .partitions
            .into_iter()
            .partition(|partition| exists(partition.partition_index));
        for (partitions, to) in [(there, &mut known), (not_there, &mut unknown)] {
            if !partitions.is_empty() {
                let topic = TxnOffsetCommitRequestTopic::default().with_name(name.clone());
                to.push(topic.with_partitions(partitions));
            }
        }
    }
    (known, unknown)
}

async fn commit(
    context: &Context,
    request: TxnOffsetCommitRequest,
    given_ids: &HashMap<String, Uuid>,
) -> Result<TxnOffsetCommitResponse, ErrorCode> {
    if request.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let guard = verified(context, &request).await?;
    let names: HashSet<String> = request
        .topics
        .iter()
        .map(|topic| topic.name.to_string())
        .collect();
    let mut topic_ids: HashMap<_, _> = context.broker.node.controller.read(|image| {
        let ids = names.into_iter();
        let ids = ids.filter_map(|name| image.topic(&name).map(|topic| (name, topic.topic_id)));
        ids.collect()
    });
    // Prefer the client's topic ids, so that a topic recreated meanwhile does not inherit the
    // offset.
    topic_ids.extend(given_ids.clone());
    let groups = &context.broker.groups;
    match context.version >= TOPIC_ID_VERSION {
        true => groups.commit_by_topic_id(request, topic_ids, guard).await,
        false => {
            groups
                .commit_in_transaction(request, topic_ids, guard)
                .await
        }
    }
}

/// Verifies with the transaction coordinator that the group's offsets partition is part of the
/// transaction, before the transaction's first batch is written to that partition.
async fn verified(
    context: &Context,
    request: &TxnOffsetCommitRequest,
) -> Result<Option<VerificationGuard>, ErrorCode> {
    let broker = &context.broker;
    let index = broker.groups.partition_for(&request.group_id);
    let partition = broker
        .node
        .topics
        .by_name(GROUP_METADATA_TOPIC)
        .and_then(|topic| topic.partition(index))
        .filter(|partition| partition.view().is_serving())
        .ok_or(ErrorCode::NotCoordinator)?;
    let adds = context.version >= ADDS_PARTITION_VERSION;
    let producer = Producer {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let wanted = Verification {
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        base_sequence: NO_SEQUENCE,
        supports_epoch_bump: adds,
    };
    let id = &request.transactional_id;
    let mut search = GuardSearch::default();
    let guard = loop {
        match search.look(partition.begin_verification(wanted).await) {
            Search::Ask => verify(broker, id, producer, GROUP_METADATA_TOPIC, index, adds).await?,
            Search::Found(guard) => break guard,
        }
    };
    let batch = ProducerBatch::unsequenced(producer.id, producer.epoch);
    let validated = partition.validate(batch, AppendOrigin::Coordinator, guard);
    validated.await.map_err(|error| error.code())?;
    Ok(guard)
}

/// Maps an error to one that clients of this version retry correctly, like Kafka's
/// `CoordinatorOperationExceptionHelper`.
fn told(code: ErrorCode, version: i16) -> ErrorCode {
    let code = match code {
        ErrorCode::NetworkException => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION => {
            ErrorCode::InvalidTxnState
        }
        code => code,
    };
    match code {
        ErrorCode::CoordinatorLoadInProgress if version < LOADING_VERSION => {
            ErrorCode::CoordinatorNotAvailable
        }
        code => code,
    }
}

fn failed(topic: &TxnOffsetCommitRequestTopic, code: ErrorCode) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(code.code())
    });
    TxnOffsetCommitResponseTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(partitions.collect())
}

/// Merges the entries of one topic, since clients expect each topic once.
fn merged(topics: Vec<TxnOffsetCommitResponseTopic>) -> Vec<TxnOffsetCommitResponseTopic> {
    let mut places: HashMap<TopicName, usize> = HashMap::new();
    let mut merged: Vec<TxnOffsetCommitResponseTopic> = Vec::new();
    for topic in topics {
        let place = *places.entry(topic.name.clone()).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(first) => first.partitions.extend(topic.partitions),
            None => merged.push(topic),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_clients_are_told_in_their_terms() {
        use ErrorCode::{
            CoordinatorLoadInProgress, CoordinatorNotAvailable, InvalidTxnState, NetworkException,
            NotCoordinator, NotLeaderOrFollower, TransactionAbortable,
        };
        assert_eq!(told(NetworkException, 5), CoordinatorLoadInProgress);
        assert_eq!(told(NetworkException, 1), CoordinatorNotAvailable);
        assert_eq!(told(TransactionAbortable, 3), InvalidTxnState);
        assert_eq!(told(TransactionAbortable, 4), TransactionAbortable);
        assert_eq!(told(NotCoordinator, 0), NotCoordinator);
        assert_eq!(told(NotLeaderOrFollower, 5), NotCoordinator);
    }
}
