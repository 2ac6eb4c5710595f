//! AddOffsetsToTxn, versions 0 to 4 (KIP-98): adds the offsets partition of a group to a
//! transaction. Clients that bump their epoch with each transaction do not send this request;
//! TxnOffsetCommit adds the partition for them.

use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_process::logging;
use streamgauge_protocol::error::{ErrorCode, code_of};
use streamgauge_replica::topics::GROUP_METADATA_TOPIC;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

/// First version that supports PRODUCER_FENCED.
const FENCED_VERSION: i16 = 2;

pub async fn handle(context: Context, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let rights = &context.rights;
    let allowed = rights
        .check(
            Operation::Write,
            Resource::TransactionalId(&request.transactional_id),
        )
        .and_then(|()| rights.check(Operation::Read, Resource::Group(&request.group_id)));
    if let Err(code) = allowed {
        return AddOffsetsToTxnResponse::default().with_error_code(code.code());
    }
    let broker = &context.broker;
    let partition = broker.groups.partition_for(&request.group_id);
    let producer = Producer {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let partitions = vec![(GROUP_METADATA_TOPIC.to_owned(), partition)];
    // Create the offsets topic if necessary, so that the transaction's markers can be written to
    // it.
    let added = match broker.coordinate_groups().await {
        Ok(()) => {
            let id = &request.transactional_id;
            let added = broker
                .transactions
                .add_partitions(id, producer, partitions, 0);
            added.await
        }
        Err(refusal) => {
            logging::warn!(%refusal, "the offsets topic could not be created");
            Err(ErrorCode::CoordinatorNotAvailable)
        }
    };
    let error = match added.err() {
        Some(ErrorCode::ProducerFenced) if context.version < FENCED_VERSION => {
            Some(ErrorCode::InvalidProducerEpoch)
        }
        error => error,
    };
    AddOffsetsToTxnResponse::default().with_error_code(code_of(error))
}
