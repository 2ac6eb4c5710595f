//! InitProducerId, versions 0 to 5 (KIP-98, KIP-360, KIP-890).
//!
//! Without a transactional id every call gives a new producer id at epoch 0, as in Kafka.

use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_coordinators::transaction::state::{NO_PRODUCER_EPOCH, NO_PRODUCER_ID};
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

/// First version that supports PRODUCER_FENCED.
const FENCED_VERSION: i16 = 4;

pub async fn handle(context: Context, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let (id, epoch) = match produce(&context, &request).await {
        Ok(producer) => (producer.id, producer.epoch),
        Err(code) => {
            let code = match code {
                ErrorCode::ProducerFenced if context.version < FENCED_VERSION => {
                    ErrorCode::InvalidProducerEpoch
                }
                code => code,
            };
            return InitProducerIdResponse::default()
                .with_error_code(code.code())
                .with_producer_id(ProducerId(NO_PRODUCER_ID))
                .with_producer_epoch(NO_PRODUCER_EPOCH);
        }
    };
    InitProducerIdResponse::default()
        .with_producer_id(ProducerId(id))
        .with_producer_epoch(epoch)
}

async fn produce(
    context: &Context,
    request: &InitProducerIdRequest,
) -> Result<Producer, ErrorCode> {
    let rights = &context.rights;
    match &request.transactional_id {
        Some(id) => rights.check(Operation::Write, Resource::TransactionalId(id))?,
        None if rights.allow_some_write() => {}
        None => rights.check(Operation::IdempotentWrite, Resource::Cluster)?,
    }
    let broker = &context.broker;
    let known = match (request.producer_id.0, request.producer_epoch) {
        (NO_PRODUCER_ID, NO_PRODUCER_EPOCH) => None,
        (NO_PRODUCER_ID, _) | (_, NO_PRODUCER_EPOCH) => return Err(ErrorCode::InvalidRequest),
        (id, epoch) => Some(Producer { id, epoch }),
    };
    if let Some(id) = &request.transactional_id {
        let timeout_ms = request.transaction_timeout_ms;
        return broker.transactions.init(id, timeout_ms, known).await;
    }
    match broker.node.producer_ids.next(&broker.node).await {
        Ok(id) => Ok(Producer { id, epoch: 0 }),
        Err(refusal) => {
            logging::warn!(%refusal, "no producer ids");
            Err(ErrorCode::CoordinatorLoadInProgress)
        }
    }
}
