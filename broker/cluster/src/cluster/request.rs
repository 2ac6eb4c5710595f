//! The requests that brokers send one another, beside Raft's messages. `api::for_brokers` serves
//! them.
//!
//! ```text
//! request   1 │ a command, JSON            to the controller
//!           2 │ a Kafka request, framed    to the controller
//!           3 │ a hand-over, JSON          to the partitions' leader
//!           4 │ a job's request            to the partition's leader: `jobs::partition_request`
//!           5 │ a transaction marker       to the partition's leader: `services::markers`
//!           6 │ is a partition part of     to the transaction's coordinator: `services::verify`
//!             │ a transaction?
//!           7 │ nothing                    to the controller, to learn where the metadata log ends
//!           8 │ a request to a third       to a broker that reaches the third, see `relay`
//!           9 │ a position, JSON           to any broker, for its updates of `leaders`
//!          10 │ a topic, or nothing        to any broker, about the jobs there: `jobs::overview`
//!          11 │ a request, JSON            to any broker, about itself: `monitoring`
//!          12 │ committed offsets          to the partitions' leader: `services::lag`
//!          13 │ nothing                    to any broker: which levels does it know?
//!          14 │ a caller, JSON │ 0 │ as 2  to the controller
//!          15 │ a request, JSON            to a replica of `_schemas`: `registry`
//!          16 │ work for a job, JSON       to the leader of its partitions: `jobs::worker`
//!          17 │ nothing                    to any broker, about its part of the links: `links`
//!          18 │ a request, JSON            to any broker, about its health: `alerting::built_in`
//!          19 │ about a share-partition    to its coordinator or its leader: `share`
//!          20 │ a step, JSON               from the controller: `save_points`
//!          30 │ a generation, JSON         to any broker, even one that starts: `generations`
//!          31 │ a node id, JSON            from an empty broker, to an initial voter: `rejoin`
//! answer    status u8 │ metadata offset i64 │ the command's answer, JSON, or the Kafka response
//! ```
//!
//! The metadata offset is the end of the controller's log after it has carried out the request. A
//! broker's own image shows the change once it has reached that offset.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamgauge_process::ids::base64;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_security::Caller;
use uuid::Uuid;

use super::relay::RELAY;
use crate::controller::command::Command;

const COMMAND: u8 = 1;
// Kind 2 is retired, and must not be used again.
const HAND_OVER: u8 = 3;
const PARTITION: u8 = 4;
const MARKER: u8 = 5;
const VERIFY: u8 = 6;
const CATCH_UP: u8 = 7;
const LEADER_UPDATES: u8 = 9;
const JOBS: u8 = 10;
const MONITORING: u8 = 11;
const LAG: u8 = 12;
const LEVELS: u8 = 13;
const KAFKA_OF: u8 = 14;
const REGISTRY: u8 = 15;
const JOB_WORK: u8 = 16;
const LINKS: u8 = 17;
const HEALTH: u8 = 18;
const SHARE: u8 = 19;
pub(super) const SAVE_POINT: u8 = 20;
pub(super) const GENERATION: u8 = 30;
pub(super) const REJOIN: u8 = 31;

const DONE: u8 = 0;
const NOT_DONE: u8 = 1;

/// A request to the leader of `partitions` to transfer their leadership to broker `to`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandOver {
    pub to: i32,
    partitions: Vec<Led>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Led {
    #[serde(with = "base64")]
    topic: Uuid,
    partition: i32,
}

impl HandOver {
    pub fn new(to: i32, partitions: &[PartitionKey]) -> Self {
        let partitions = partitions.iter().map(|key| Led {
            topic: key.topic_id,
            partition: key.index,
        });
        Self {
            to,
            partitions: partitions.collect(),
        }
    }

    pub fn partitions(&self) -> impl Iterator<Item = PartitionKey> {
        self.partitions.iter().map(|led| PartitionKey {
            topic_id: led.topic,
            index: led.partition,
        })
    }
}

/// A request to another broker.
#[derive(Debug, Clone)]
#[expect(
    clippy::large_enum_variant,
    reason = "requests are few, and none is kept"
)]
pub enum ClusterRequest {
    Command(Command),
    /// A forwarded Kafka request without its length prefix, and its original caller.
    Kafka(Caller, Bytes),
    HandOver(HandOver),
    Partition(Bytes),
    Marker(Bytes),
    Verify(Bytes),
    CatchUp,
    /// See [`super::relay`].
    Relay(Bytes),
    /// See [`super::leader_updates`].
    LeaderUpdates(Bytes),
    Jobs(Bytes),
    JobWork(Bytes),
    Monitoring(Bytes),
    Lag(Bytes),
    Registry(Bytes),
    /// See [`crate::controller::levels`].
    Levels,
    Links,
    Health(Bytes),
    Share(Bytes),
}

/// Why a request from another broker could not be decoded.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableRequest {
    #[error("a request of an unknown kind")]
    Kind,
    #[error("the command cannot be read: {0}")]
    Command(serde_json::Error),
    #[error("the hand-over cannot be read: {0}")]
    HandOver(serde_json::Error),
    #[error("the caller cannot be read: {0}")]
    Caller(serde_json::Error),
}

impl ClusterRequest {
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        match self {
            Self::Command(command) => {
                bytes.put_u8(COMMAND);
                // Strings and numbers cannot fail to serialise.
                bytes.extend(serde_json::to_vec(command).unwrap_or_default());
            }
            Self::Kafka(caller, frame) => {
                bytes.put_u8(KAFKA_OF);
                bytes.extend(serde_json::to_vec(caller).unwrap_or_default());
                bytes.put_u8(0);
                bytes.extend_from_slice(frame);
            }
            Self::Partition(request) => {
                bytes.put_u8(PARTITION);
                bytes.extend_from_slice(request);
            }
            Self::Marker(request) => {
                bytes.put_u8(MARKER);
                bytes.extend_from_slice(request);
            }
            Self::Verify(request) => {
                bytes.put_u8(VERIFY);
                bytes.extend_from_slice(request);
            }
            Self::CatchUp => bytes.put_u8(CATCH_UP),
            Self::Levels => bytes.put_u8(LEVELS),
            Self::Links => bytes.put_u8(LINKS),
            Self::Relay(request) => {
                bytes.put_u8(RELAY);
                bytes.extend_from_slice(request);
            }
            Self::LeaderUpdates(known) => {
                bytes.put_u8(LEADER_UPDATES);
                bytes.extend_from_slice(known);
            }
            Self::JobWork(request) => {
                bytes.put_u8(JOB_WORK);
                bytes.extend_from_slice(request);
            }
            Self::Jobs(topic) => {
                bytes.put_u8(JOBS);
                bytes.extend_from_slice(topic);
            }
            Self::Monitoring(body) => {
                bytes.put_u8(MONITORING);
                bytes.extend_from_slice(body);
            }
            Self::Registry(body) => {
                bytes.put_u8(REGISTRY);
                bytes.extend_from_slice(body);
            }
            Self::Health(body) => {
                bytes.put_u8(HEALTH);
                bytes.extend_from_slice(body);
            }
            Self::Share(request) => {
                bytes.put_u8(SHARE);
                bytes.extend_from_slice(request);
            }
            Self::Lag(offsets) => {
                bytes.put_u8(LAG);
                bytes.extend_from_slice(offsets);
            }
            Self::HandOver(hand_over) => {
                bytes.put_u8(HAND_OVER);
                bytes.extend(serde_json::to_vec(hand_over).unwrap_or_default());
            }
        }
        bytes.freeze()
    }

    pub fn decode(mut bytes: Bytes) -> Result<Self, UnreadableRequest> {
        let kind = bytes.try_get_u8().map_err(|_| UnreadableRequest::Kind)?;
        Ok(match kind {
            COMMAND => {
                let command = serde_json::from_slice(&bytes);
                Self::Command(command.map_err(UnreadableRequest::Command)?)
            }
            KAFKA_OF => {
                let mut parts = bytes.splitn(2, |byte| *byte == 0);
                let caller = serde_json::from_slice(parts.next().unwrap_or_default());
                let frame = bytes.slice_ref(parts.next().unwrap_or_default());
                Self::Kafka(caller.map_err(UnreadableRequest::Caller)?, frame)
            }
            HAND_OVER => {
                let hand_over = serde_json::from_slice(&bytes);
                Self::HandOver(hand_over.map_err(UnreadableRequest::HandOver)?)
            }
            PARTITION => Self::Partition(bytes),
            MARKER => Self::Marker(bytes),
            VERIFY => Self::Verify(bytes),
            CATCH_UP => Self::CatchUp,
            RELAY => Self::Relay(bytes),
            LEADER_UPDATES => Self::LeaderUpdates(bytes),
            JOB_WORK => Self::JobWork(bytes),
            JOBS => Self::Jobs(bytes),
            MONITORING => Self::Monitoring(bytes),
            REGISTRY => Self::Registry(bytes),
            HEALTH => Self::Health(bytes),
            SHARE => Self::Share(bytes),
            LAG => Self::Lag(bytes),
            LEVELS => Self::Levels,
            LINKS => Self::Links,
            _ => return Err(UnreadableRequest::Kind),
        })
    }
}

/// Encodes a request that a broker must serve even while starting, and that is therefore not a
/// [`ClusterRequest`].
pub(super) fn encode_json(kind: u8, request: &impl Serialize) -> Bytes {
    let mut bytes = vec![kind];
    // Strings and numbers cannot fail to serialise.
    bytes.extend(serde_json::to_vec(request).unwrap_or_default());
    bytes.into()
}

/// Decodes a JSON request. `None` if the payload is of another `kind`, or is malformed.
pub(super) fn decode_json<T: DeserializeOwned>(kind: u8, payload: &[u8]) -> Option<T> {
    serde_json::from_slice(payload.strip_prefix(&[kind])?).ok()
}

/// An answer from another broker.
#[derive(Debug, Clone)]
pub struct ClusterAnswer {
    pub metadata_offset: i64,
    pub payload: Bytes,
}

impl ClusterAnswer {
    /// Decodes a response. `None` if the other broker failed, or is no longer the leader.
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let rest = bytes.strip_prefix(&[DONE])?;
        let (offset, payload) = rest.split_first_chunk::<8>()?;
        Some(Self {
            metadata_offset: i64::from_be_bytes(*offset),
            payload: bytes.slice_ref(payload),
        })
    }

    /// The answer to a request that was carried out.
    pub fn done(metadata_offset: i64, payload: &[u8]) -> Bytes {
        let mut bytes = BytesMut::with_capacity(payload.len() + 9);
        bytes.put_u8(DONE);
        bytes.put_i64(metadata_offset);
        bytes.extend_from_slice(payload);
        bytes.freeze()
    }

    /// The response to a request that this broker cannot carry out at present. The sender retries.
    pub fn not_done() -> Bytes {
        Bytes::from_static(&[NOT_DONE])
    }
}
