//! Verifies with a transaction's coordinator that a partition is part of the transaction (KIP-890).
//!
//! ```text
//! request   transactional id u16 length │ bytes │ producer id i64 │ producer epoch i16 │
//!           topic u16 length │ bytes │ partition i32 │ add u8
//! answer    Kafka's error code i16
//! ```
//!
//! Numbers are big-endian.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_coordinators::transaction::coordinator::Producer;
use streamgauge_coordinators::transaction::state::EPOCH_BUMP_VERSION;
use streamgauge_protocol::error::{ErrorCode, code_of};
use streamgauge_replica::topics::TRANSACTION_STATE_TOPIC;
use streamgauge_storage::producer_state::VerificationGuard;

use super::Broker;

#[derive(Debug, Clone, PartialEq, Eq)]
struct VerifyRequest {
    transactional_id: String,
    producer: Producer,
    topic: String,
    partition: i32,
    adds: bool,
}

/// Checks that the producer's transaction is open in this epoch and contains the partition. With
/// `add` the partition becomes part of the transaction (transaction version 2).
///
/// Errors: those that the coordinator returns, and NOT_COORDINATOR or COORDINATOR_NOT_AVAILABLE
/// while the coordinator moves.
pub async fn verify(
    broker: &Arc<Broker>,
    transactional_id: &str,
    producer: Producer,
    topic: &str,
    partition: i32,
    add: bool,
) -> Result<(), ErrorCode> {
    let verification = VerifyRequest {
        transactional_id: transactional_id.to_owned(),
        producer,
        topic: topic.to_owned(),
        partition,
        adds: add,
    };
    let known = broker.node.controller.read(|image| {
        image
            .topic(TRANSACTION_STATE_TOPIC)
            .map(|topic| topic.topic_id)
    });
    // Without that topic no transaction has ever been begun in this cluster.
    let topic_id = known.ok_or(ErrorCode::InvalidProducerIdMapping)?;
    let led = broker
        .node
        .leadership(
            topic_id,
            broker.transactions.partition_for(transactional_id),
        )
        .ok_or(ErrorCode::CoordinatorNotAvailable)?;
    if led.leader == broker.node.id() {
        return ask_here(broker, verification).await;
    }
    if led.leader < 0 {
        return Err(ErrorCode::CoordinatorNotAvailable);
    }
    let request = ClusterRequest::Verify(encode(&verification));
    let patience = Duration::from_millis(broker.node.config.request_timeout_ms.unsigned_abs());
    let cluster = &broker.node.cluster;
    cluster.ask_code(led.leader, &request, patience).await
}

/// Maximum number of guards that one request verifies with the coordinator. One marker, and hence a
/// second guard, is normal. A client that keeps writing markers must not hold up a request for
/// ever.
const GUARDS_MAX: usize = 8;

/// Finds the verification guard to append with. The partition issues a guard, the coordinator
/// verifies the transaction, and then the guard is read again: the marker of the producer's
/// previous transaction may have been written meanwhile, which invalidates the first guard. Once
/// the coordinator has confirmed the transaction, no other marker arrives.
#[derive(Debug, Default)]
pub struct GuardSearch {
    asked_for: Option<VerificationGuard>,
    asked: usize,
}

/// The next step of a [`GuardSearch`].
#[derive(Debug, PartialEq, Eq)]
pub enum Search {
    /// Verify with the coordinator, then read the partition's guard again.
    Ask,
    /// Append with this guard, or with none if the transaction is already open in the partition.
    Found(Option<VerificationGuard>),
}

impl GuardSearch {
    /// Decides the next step, given the partition's current guard.
    pub fn look(&mut self, given_out: Option<VerificationGuard>) -> Search {
        let is_done =
            given_out.is_none() || given_out == self.asked_for || self.asked >= GUARDS_MAX;
        if is_done {
            return Search::Found(given_out);
        }
        self.asked_for = given_out;
        self.asked += 1;
        Search::Ask
    }
}

/// Handles a verification request from another broker.
pub async fn serve(broker: &Arc<Broker>, request: Bytes) -> Bytes {
    let code = match decode(request) {
        Some(verification) => ask_here(broker, verification).await.err(),
        None => Some(ErrorCode::InvalidRequest),
    };
    Bytes::copy_from_slice(&code_of(code).to_be_bytes())
}

async fn ask_here(broker: &Broker, verification: VerifyRequest) -> Result<(), ErrorCode> {
    let coordinator = &broker.transactions;
    let partitions = vec![(verification.topic, verification.partition)];
    let (id, producer) = (&verification.transactional_id, verification.producer);
    if verification.adds {
        return coordinator
            .add_partitions(id, producer, partitions, EPOCH_BUMP_VERSION)
            .await;
    }
    let verified = coordinator.verify(id, producer, partitions).await?;
    match verified.into_iter().next() {
        Some((_, None)) => Ok(()),
        Some((_, Some(error))) => Err(error),
        None => Err(ErrorCode::UnknownServerError),
    }
}

fn encode(verification: &VerifyRequest) -> Bytes {
    let mut bytes = BytesMut::new();
    put_text(&mut bytes, &verification.transactional_id);
    bytes.put_i64(verification.producer.id);
    bytes.put_i16(verification.producer.epoch);
    put_text(&mut bytes, &verification.topic);
    bytes.put_i32(verification.partition);
    bytes.put_u8(u8::from(verification.adds));
    bytes.freeze()
}

/// Writes a string with a `u16` length prefix. Transactional ids and topic names always fit, since
/// their fields in Kafka's requests are no longer.
fn put_text(bytes: &mut BytesMut, text: &str) {
    bytes.put_u16(u16::try_from(text.len()).unwrap_or(u16::MAX));
    bytes.put_slice(text.as_bytes());
}

fn decode(mut bytes: Bytes) -> Option<VerifyRequest> {
    let verification = VerifyRequest {
        transactional_id: take_text(&mut bytes)?,
        producer: Producer {
            id: bytes.try_get_i64().ok()?,
            epoch: bytes.try_get_i16().ok()?,
        },
        topic: take_text(&mut bytes)?,
        partition: bytes.try_get_i32().ok()?,
        adds: bytes.try_get_u8().ok()? != 0,
    };
    bytes.is_empty().then_some(verification)
}

fn take_text(bytes: &mut Bytes) -> Option<String> {
    let length = usize::from(bytes.try_get_u16().ok()?);
    if length > bytes.len() {
        return None;
    }
    String::from_utf8(bytes.split_to(length).to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use streamgauge_storage::producer_state::{ProducerBatch, Verification, Verifications};

    use super::*;

    /// The marker of the previous transaction comes late: its coordinator has already said that the
    /// transaction commits.
    #[test]
    fn a_guard_that_a_marker_has_made_void_is_not_taken() {
        let mut verifications = Verifications::default();
        let wanted = Verification {
            producer_id: 9,
            producer_epoch: 2,
            base_sequence: 0,
            supports_epoch_bump: true,
        };
        let mut search = GuardSearch::default();
        let first = verifications.begin(&wanted, None, 0);
        assert_eq!(search.look(first), Search::Ask);
        verifications.end(9);
        let second = verifications.begin(&wanted, None, 0);
        assert_eq!(search.look(second), Search::Ask, "it is another");
        let again = verifications.begin(&wanted, None, 0);
        assert_eq!(search.look(again), Search::Found(second));
        let batch = ProducerBatch::unsequenced(9, 2);
        assert!(!verifications.allows(&batch, None, first));
        assert!(verifications.allows(&batch, None, second));
        assert_eq!(GuardSearch::default().look(None), Search::Found(None));
    }

    #[test]
    fn markers_without_end_keep_no_request() {
        let mut verifications = Verifications::default();
        let wanted = Verification {
            producer_id: 9,
            producer_epoch: 2,
            base_sequence: 0,
            supports_epoch_bump: true,
        };
        let mut search = GuardSearch::default();
        let asked = (0..100).take_while(|_| {
            let given_out = verifications.begin(&wanted, None, 0);
            verifications.end(9);
            search.look(given_out) == Search::Ask
        });
        assert_eq!(asked.count(), GUARDS_MAX);
    }

    #[test]
    fn requests_read_back_as_they_were_written_and_no_others_do() {
        let verification = VerifyRequest {
            transactional_id: "t".into(),
            producer: Producer { id: 9, epoch: 2 },
            topic: "orders".into(),
            partition: 4,
            adds: true,
        };
        let bytes = encode(&verification);
        assert_eq!(decode(bytes.clone()), Some(verification));
        for length in 0..bytes.len() {
            assert_eq!(decode(bytes.slice(..length)), None, "{length} bytes");
        }
        assert_eq!(decode([&bytes[..], &[0]].concat().into()), None);
    }
}
