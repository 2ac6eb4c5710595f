//! Produce requests of transactional producers (KIP-98, KIP-890).
//!
//! Before a transaction's first batch is appended to a partition, the transaction coordinator
//! verifies that the transaction is open and contains the partition. From version 12 on, the
//! coordinator adds a missing partition (transaction version 2). Meanwhile the requests of one
//! connection keep their order, as in Kafka, which reads a request only after responding to the
//! previous one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_node::services::verify::{GuardSearch, Search, verify};
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};
use streamgauge_storage::producer_state::{Verification, VerificationGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::super::Context;
use super::super::kafka::produce_request::ProduceRequest;
use super::{Failure, find_topic};

/// First version whose clients bump their epoch with each transaction, and rely on the partition
/// leaders to add partitions to it.
const ADDS_PARTITIONS_VERSION: i16 = 12;
/// First version that supports TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION: i16 = 11;

/// A queue that keeps a connection's transactional requests in order.
#[derive(Debug, Clone, Default)]
pub struct Turns(Arc<Order>);

#[derive(Debug, Default)]
struct Order {
    last: Mutex<Option<oneshot::Receiver<()>>>,
    pauses: AtomicUsize,
}

/// While this exists, the connection reads no further request.
pub(super) struct Pause(Arc<Order>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.pauses.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A request's position in the queue of its connection's transactional requests.
pub struct Turn {
    before: Option<oneshot::Receiver<()>>,
    /// Dropping this lets the next request proceed.
    _own: oneshot::Sender<()>,
}

impl Turns {
    pub(super) fn pause(&self) -> Pause {
        self.0.pauses.fetch_add(1, Ordering::Relaxed);
        Pause(Arc::clone(&self.0))
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.0.pauses.load(Ordering::Relaxed) > 0
    }

    /// Adds a request to the end of the queue.
    pub fn take(&self) -> Turn {
        let (own, next) = oneshot::channel();
        let mut last = self.0.last.lock().unwrap_or_else(PoisonError::into_inner);
        Turn {
            before: last.replace(next),
            _own: own,
        }
    }
}

impl Turn {
    /// Waits until all earlier requests have been sent to their partitions, or were cancelled.
    pub async fn comes(&mut self) {
        if let Some(before) = &mut self.before {
            // Nothing is ever sent: the wait ends when the other end is dropped.
            let _ = before.await;
        }
        self.before = None;
    }
}

/// For each batch, keyed by the indexes of its topic and partition in the request: the verification
/// guard for the append, or the reason for rejecting the batch.
pub type Verified = HashMap<(usize, usize), Result<Option<VerificationGuard>, Failure>>;

/// Whether a request without a transactional id holds transactional batches.
pub fn lacks_transactional_id(request: &ProduceRequest) -> bool {
    request.transactional_id.is_none()
        && headers(request).any(|(_, header)| header.is_transactional())
}

/// Verifies every partition of a transactional request.
pub async fn verified(context: &Context, request: &ProduceRequest) -> Result<Verified, Failure> {
    let Some(transactional_id) = &request.transactional_id else {
        return Ok(Verified::new());
    };
    let batches: Vec<_> = headers(request)
        .filter(|(_, header)| header.is_transactional())
        .collect();
    if !batches.is_empty() {
        let id = Resource::TransactionalId(transactional_id);
        context
            .rights
            .check(Operation::Write, id)
            .map_err(Failure::new)?;
    }
    let producer = |header: &BatchHeader| (header.producer_id, header.producer_epoch);
    if batches
        .windows(2)
        .any(|pair| matches!(pair, [(_, a), (_, b)] if producer(a) != producer(b)))
    {
        return Err(Failure::saying(
            ErrorCode::InvalidProducerIdMapping,
            "Transactional records contained more than one producer ID",
        ));
    }
    let asking = batches.into_iter().map(|(place, header)| async move {
        (
            place,
            verify_partition(context, request, transactional_id, place, &header).await,
        )
    });
    Ok(join_all(asking).await.into_iter().collect())
}

/// The header of each partition's batch, with its topic and partition indexes in the request.
fn headers(request: &ProduceRequest) -> impl Iterator<Item = ((usize, usize), BatchHeader)> + '_ {
    let topics = request.topic_data.iter().enumerate();
    topics.flat_map(|(topic, data)| {
        let partitions = data.partition_data.iter().enumerate();
        partitions.filter_map(move |(at, partition)| {
            let header = BatchHeader::parse(partition.records.as_ref()?).ok()?;
            Some(((topic, at), header))
        })
    })
}

async fn verify_partition(
    context: &Context,
    request: &ProduceRequest,
    transactional_id: &str,
    (topic_at, partition_at): (usize, usize),
    header: &BatchHeader,
) -> Result<Option<VerificationGuard>, Failure> {
    // Skip verification for a partition that is not on this broker. The append rejects it later.
    let found = request.topic_data.get(topic_at).and_then(|data| {
        let index = data.partition_data.get(partition_at)?.index;
        let topic = find_topic(context, data).ok()?;
        let partition = topic.partition(index)?;
        (!topic.is_internal()).then_some((topic, index, partition))
    });
    let Some((topic, index, partition)) = found else {
        return Ok(None);
    };
    let adds = context.version >= ADDS_PARTITIONS_VERSION;
    let wanted = Verification {
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        supports_epoch_bump: adds,
    };
    let config = &context.broker.node.config;
    let millis = |setting: i64| Duration::from_millis(setting.unsigned_abs());
    let backoff = millis(config.add_partitions_to_txn_retry_backoff_ms);
    let patience = Instant::now() + millis(config.add_partitions_to_txn_retry_backoff_max_ms);
    let producer = Producer {
        id: header.producer_id,
        epoch: header.producer_epoch,
    };
    let broker = &context.broker;
    let mut search = GuardSearch::default();
    loop {
        if let Search::Found(guard) = search.look(partition.begin_verification(wanted).await) {
            return Ok(guard);
        }
        let verified = verify(broker, transactional_id, producer, &topic.name, index, adds);
        match verified.await {
            Ok(()) => {}
            Err(ErrorCode::ConcurrentTransactions)
                // Retry while the coordinator is still completing the previous transaction.
                if adds && Instant::now() + backoff < patience =>
            {
                tokio::time::sleep(backoff).await;
                search = GuardSearch::default();
            }
            Err(code) => return Err(not_verified(code, context.version)),
        }
    }
}

/// Maps a verification error to one that a producer of this version retries correctly (Kafka's
/// `ReplicaManager` and `AddPartitionsToTxnManager`).
fn not_verified(code: ErrorCode, version: i16) -> Failure {
    let adds = version >= ADDS_PARTITIONS_VERSION;
    match code {
        ErrorCode::InvalidTxnState => {
            Failure::saying(code, "Partition was not added to the transaction")
        }
        ErrorCode::ProducerFenced => Failure::new(ErrorCode::InvalidProducerEpoch),
        ErrorCode::TransactionAbortable if version < ABORTABLE_VERSION => {
            Failure::new(ErrorCode::InvalidTxnState)
        }
        ErrorCode::ConcurrentTransactions if adds => Failure::new(code),
        ErrorCode::ConcurrentTransactions
        | ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => Failure::saying(
            ErrorCode::NotEnoughReplicas,
            format!(
                "Unable to verify the partition has been added to the transaction. Underlying error: {code}"
            ),
        ),
        _ => Failure::new(code),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn older_clients_are_told_to_try_again_in_their_terms() {
        let told = |code, version| not_verified(code, version).code;
        use ErrorCode::{
            ConcurrentTransactions, InvalidProducerEpoch, InvalidTxnState, NotCoordinator,
            NotEnoughReplicas, ProducerFenced, TransactionAbortable,
        };
        assert_eq!(told(ConcurrentTransactions, 11), NotEnoughReplicas);
        assert_eq!(told(ConcurrentTransactions, 12), ConcurrentTransactions);
        assert_eq!(told(NotCoordinator, 13), NotEnoughReplicas);
        assert_eq!(told(ProducerFenced, 13), InvalidProducerEpoch);
        assert_eq!(told(TransactionAbortable, 10), InvalidTxnState);
        assert_eq!(told(TransactionAbortable, 11), TransactionAbortable);
        assert_eq!(told(InvalidTxnState, 12), InvalidTxnState);
    }

    #[tokio::test]
    async fn requests_go_on_in_the_order_in_which_they_came() {
        let turns = Turns::default();
        let (mut first, mut second, mut third) = (turns.take(), turns.take(), turns.take());
        first.comes().await;
        assert!(
            second.comes().now_or_never().is_none(),
            "the first is not done"
        );
        assert!(third.comes().now_or_never().is_none());
        drop(first);
        second.comes().await;
        assert!(third.comes().now_or_never().is_none());
        drop(second);
        third.comes().await;
    }
}
