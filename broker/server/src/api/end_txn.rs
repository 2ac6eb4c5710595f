//! EndTxn, versions 0 to 5 (KIP-98, KIP-890). The response is sent once the outcome is final. The
//! transaction markers are written afterwards.

use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_coordinators::transaction::state::{
    EPOCH_BUMP_VERSION, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::{EndTxnRequest, EndTxnResponse, ProducerId};

/// First version whose clients bump their epoch with each transaction
/// (`TransactionVersion.transactionVersionForEndTxn`).
const BUMP_VERSION: i16 = 5;
/// First version that supports PRODUCER_FENCED.
const FENCED_VERSION: i16 = 2;

pub async fn handle(context: Context, request: EndTxnRequest) -> EndTxnResponse {
    if let Err(code) = context.rights.check(
        Operation::Write,
        Resource::TransactionalId(&request.transactional_id),
    ) {
        return EndTxnResponse::default().with_error_code(code.code());
    }
    let producer = Producer {
        id: request.producer_id.0,
        epoch: request.producer_epoch,
    };
    let client_version = match context.version >= BUMP_VERSION {
        true => EPOCH_BUMP_VERSION,
        false => 0,
    };
    let ended = context.broker.transactions.end(
        &request.transactional_id,
        producer,
        request.committed,
        client_version,
    );
    let (code, next) = match ended.await {
        Ok(next) => (0, next),
        Err(ErrorCode::ProducerFenced) if context.version < FENCED_VERSION => {
            (ErrorCode::InvalidProducerEpoch.code(), None)
        }
        Err(code) => (code.code(), None),
    };
    let next = next.unwrap_or(Producer {
        id: NO_PRODUCER_ID,
        epoch: NO_PRODUCER_EPOCH,
    });
    EndTxnResponse::default()
        .with_error_code(code)
        .with_producer_id(ProducerId(next.id))
        .with_producer_epoch(next.epoch)
}
