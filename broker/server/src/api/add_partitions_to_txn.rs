//! AddPartitionsToTxn, versions 0 to 5 (KIP-98, KIP-890): adds partitions to a transaction, or
//! checks that they are part of it.
//!
//! A client's request has one transaction. From version 4 on, Kafka's brokers batch several. The
//! brokers of this cluster use their own request instead (`services::verify`).

use std::collections::HashMap;

use futures_util::future::join_all;
use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_coordinators::transaction::state::{EPOCH_BUMP_VERSION, TopicPartition};
use streamgauge_protocol::error::{ErrorCode, code_of};
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use super::kafka::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use super::kafka::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, TopicName};

/// First version that batches several transactions.
const BATCH_VERSION: i16 = 4;
/// First version whose clients bump their epoch with each transaction
/// (`TransactionVersion.transactionVersionForAddPartitionsToTxn`).
const BUMP_VERSION: i16 = 5;
/// First version that supports PRODUCER_FENCED.
const FENCED_VERSION: i16 = 2;

pub async fn handle(
    context: Context,
    mut request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    if context.version >= BATCH_VERSION
        && let Err(code) = context
            .rights
            .check(Operation::ClusterAction, Resource::Cluster)
    {
        return AddPartitionsToTxnResponse::default().with_error_code(code.code());
    }
    if context.version < BATCH_VERSION {
        request.transactions = vec![
            AddPartitionsToTxnTransaction::default()
                .with_transactional_id(request.v3_and_below_transactional_id)
                .with_producer_id(request.v3_and_below_producer_id)
                .with_producer_epoch(request.v3_and_below_producer_epoch)
                .with_topics(request.v3_and_below_topics),
        ];
    }
    let results = request
        .transactions
        .into_iter()
        .map(|transaction| one(&context, transaction));
    let results = join_all(results).await;
    if context.version >= BATCH_VERSION {
        return AddPartitionsToTxnResponse::default().with_results_by_transaction(results);
    }
    let topics = results.into_iter().flat_map(|result| result.topic_results);
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
}

async fn one(
    context: &Context,
    transaction: AddPartitionsToTxnTransaction,
) -> AddPartitionsToTxnResult {
    let AddPartitionsToTxnTransaction {
        transactional_id,
        topics,
        ..
    } = &transaction;
    // Skip this check for later versions: brokers send those, after authorizing their clients.
    let may_write = |resource: Resource<'_>| match context.version < BATCH_VERSION {
        true => context.rights.check(Operation::Write, resource),
        false => Ok(()),
    };
    let refusal = |topic: &AddPartitionsToTxnTopic, index: i32| {
        let exists = context.broker.node.controller.read(|image| {
            let index = usize::try_from(index).ok()?;
            image.topic(&topic.name)?.partitions.get(index).map(|_| ())
        });
        may_write(Resource::Topic(&topic.name))
            .and(exists.ok_or(ErrorCode::UnknownTopicOrPartition))
            .err()
    };
    let is_refused = |topic: &AddPartitionsToTxnTopic| {
        topic
            .partitions
            .iter()
            .any(|index| refusal(topic, *index).is_some())
    };
    let results = if let Err(code) = may_write(Resource::TransactionalId(transactional_id)) {
        results_of(topics, |_, _| Some(code))
    } else if topics.iter().any(is_refused) {
        // The partitions of a transaction are added all together or not at all.
        results_of(topics, |topic, index| {
            refusal(topic, index).or(Some(ErrorCode::OperationNotAttempted))
        })
    } else {
        let errors = ask(context, &transaction).await;
        results_of(topics, |topic, index| {
            let error = match &errors {
                Ok(errors) => errors.get(&(topic.name.to_string(), index)).copied(),
                Err(error) => Some(*error),
            };
            match error {
                Some(ErrorCode::ProducerFenced) if context.version < FENCED_VERSION => {
                    Some(ErrorCode::InvalidProducerEpoch)
                }
                error => error,
            }
        })
    };
    AddPartitionsToTxnResult::default()
        .with_transactional_id(transactional_id.clone())
        .with_topic_results(results)
}

/// Has the coordinator add or verify the partitions. Returns the errors of individual partitions,
/// or one error for the whole transaction.
async fn ask(
    context: &Context,
    transaction: &AddPartitionsToTxnTransaction,
) -> Result<HashMap<TopicPartition, ErrorCode>, ErrorCode> {
    let producer = Producer {
        id: transaction.producer_id.0,
        epoch: transaction.producer_epoch,
    };
    let partitions: Vec<TopicPartition> = transaction
        .topics
        .iter()
        .flat_map(|topic| {
            let indexes = topic.partitions.iter();
            indexes.map(|index| (topic.name.to_string(), *index))
        })
        .collect();
    let coordinator = &context.broker.transactions;
    let id = &transaction.transactional_id;
    if transaction.verify_only {
        let verified = coordinator.verify(id, producer, partitions).await?;
        let wrong = verified.into_iter();
        return Ok(wrong.filter_map(|(at, error)| Some((at, error?))).collect());
    }
    let client_version = match context.version >= BUMP_VERSION {
        true => EPOCH_BUMP_VERSION,
        false => 0,
    };
    coordinator
        .add_partitions(id, producer, partitions, client_version)
        .await?;
    Ok(HashMap::new())
}

fn results_of(
    topics: &[AddPartitionsToTxnTopic],
    error: impl Fn(&AddPartitionsToTxnTopic, i32) -> Option<ErrorCode>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let results = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code_of(error(topic, *index)))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(TopicName(topic.name.0.clone()))
            .with_results_by_partition(partitions.collect())
    });
    results.collect()
}
