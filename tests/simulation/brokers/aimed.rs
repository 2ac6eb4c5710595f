//! Faults of the network at moments that chance would seldom hit.
//!
//! - A coordinator decides the end of a transaction, and loses its partition before the decision is
//!   replicated. Its other messages arrive, so markers that it sent too early would be written.
//! - A job is told that its append has failed, and finds nothing of it in the log. The append
//!   arrives all the same, just before the one that was sent in its place.

use std::collections::BTreeMap;

use bytes::Bytes;
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_jobs::partition_request;
use streamgauge_jobs::partition_request::Operation;
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::messages::EndTxnRequest;
use streamgauge_replica::peers::GroupMessage;
use streamgauge_tests::random::Random;
use uuid::Uuid;

/// Long enough for the others to elect a new leader.
const MUTED_MS: u64 = 4_000;

pub fn is_aimed(seed: u64) -> bool {
    seed % 4 == 2
}

pub struct Aims {
    random: Random,
    /// The id of `__transaction_state`.
    state_topic: Uuid,
    /// The broker whose Raft messages about that topic are lost, and until when.
    muted: (usize, u64),
    /// Requests that are still to arrive, by their partitions.
    strays: BTreeMap<(Uuid, i32), Bytes>,
}

/// The fate of a request between brokers.
pub enum Delivery {
    Usual,
    /// The sender gets an error.
    Strays,
    /// This earlier request arrives first.
    After(Bytes),
}

impl Aims {
    pub fn new(seed: u64, state_topic: Uuid) -> Self {
        Self {
            random: Random::new(seed),
            state_topic,
            muted: (0, 0),
            strays: BTreeMap::new(),
        }
    }

    pub fn note_client_request(&mut self, broker: usize, frame: &[u8], now_ms: u64) {
        let ends_transaction = frame.starts_with(&EndTxnRequest::KEY.to_be_bytes());
        if ends_transaction && now_ms >= self.muted.1 && self.random.one_in(2) {
            self.muted = (broker, now_ms + MUTED_MS);
        }
    }

    pub fn loses(&self, from: usize, message: &GroupMessage, now_ms: u64) -> bool {
        let (muted, until_ms) = self.muted;
        from == muted && now_ms < until_ms && message.group.topic_id == self.state_topic
    }

    pub fn delivery(&mut self, payload: &Bytes) -> Delivery {
        let Ok(ClusterRequest::Partition(request)) = ClusterRequest::decode(payload.clone()) else {
            return Delivery::Usual;
        };
        let Some((key, Operation::Append(_))) = partition_request::decode(request) else {
            return Delivery::Usual;
        };
        let partition = (key.topic_id, key.index);
        match self.strays.remove(&partition) {
            Some(stray) => Delivery::After(stray),
            None if self.random.one_in(4) => {
                self.strays.insert(partition, payload.clone());
                Delivery::Strays
            }
            None => Delivery::Usual,
        }
    }
}
