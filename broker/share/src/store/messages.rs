//! The records of `__share_group_state`, and the requests between brokers about share-partitions.
//!
//! ```text
//! record key     type i16 = 1000 │ key
//! record value   version i16 = 0 │ state
//! state          state epoch i64 │ metadata offset i64 │ writer │ version i64 │ snapshot
//! writer         leader epoch i32 │ load i64
//! request        key │ kind i16 │ the fields of the operation
//! reply          kind i16 │ the fields of the reply
//! ```
//!
//! [`crate::snapshot`] defines the key and the snapshot. These are not Kafka's formats, and the
//! record type is one that Kafka does not use, so that Kafka's formatter does not misread them.

use bytes::Bytes;
use streamgauge_coordinators::coordinator::machine::{LogRecord, RecordError};
use streamgauge_coordinators::coordinator::wire::{Reader, WireError, Writer};

use crate::snapshot::{ShareKey, Snapshot};

const RECORD_TYPE: i16 = 1000;
const RECORD_VERSION: i16 = 0;

/// A fencing token for one load of a share-partition by its leader. It fences all lower tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fence {
    pub leader_epoch: i32,
    /// Grows with each load on that leader.
    pub load: i64,
}

/// The coordinator's stored state of a share-partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// Changes when the state is created or reset.
    pub state_epoch: i64,
    /// A metadata offset after the topic's creation. If an image this recent lacks the topic, it
    /// was deleted.
    pub metadata_offset: i64,
    /// The token of the only load that may write.
    pub writer: Fence,
    /// Orders the writes of `writer`.
    pub version: i64,
    pub snapshot: Snapshot,
}

/// A record of `__share_group_state`. A state of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record(pub ShareKey, pub Option<State>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub key: ShareKey,
    pub operation: Operation,
}

/// An operation on a share-partition's state. Each may be duplicated or arrive out of order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Read,
    /// Creates the state unless it exists.
    Initialize {
        metadata_offset: i64,
    },
    /// Creates the state, or replaces it if its epoch is `state_epoch`.
    Reset {
        state_epoch: i64,
        metadata_offset: i64,
        start_offset: i64,
    },
    Delete {
        state_epoch: i64,
    },
    /// Reads the state, and makes the caller its only writer.
    Load(Fence),
    /// Stores the snapshot if `version` is newer. Otherwise only verifies that the caller may still
    /// write.
    Write {
        state_epoch: i64,
        writer: Fence,
        version: i64,
        snapshot: Snapshot,
    },
    /// Asks the partition's leader to unload its state if that is older than `state_epoch`.
    Invalidate {
        state_epoch: i64,
    },
    /// Asks the partition's leader to load the state, which has pending dead letters. Earlier
    /// releases ignore this.
    Resume,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Success, with the state epoch after the operation.
    Done(i64),
    State(State),
    /// The group has no state for the partition.
    Missing,
    /// The state has another epoch or writer. Holds the current state epoch.
    Fenced(i64),
}

impl Fence {
    pub const NONE: Self = Self {
        leader_epoch: -1,
        load: 0,
    };

    fn write(self, out: &mut Writer) {
        out.int32(self.leader_epoch);
        out.int64(self.load);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self {
            leader_epoch: input.int32()?,
            load: input.int64()?,
        })
    }
}

impl State {
    fn write(&self, out: &mut Writer) {
        out.int64(self.state_epoch);
        out.int64(self.metadata_offset);
        self.writer.write(out);
        out.int64(self.version);
        self.snapshot.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self {
            state_epoch: input.int64()?,
            metadata_offset: input.int64()?,
            writer: Fence::read(input)?,
            version: input.int64()?,
            snapshot: Snapshot::read(input)?,
        })
    }
}

impl LogRecord for Record {
    fn encode_key(&self) -> Bytes {
        let mut out = Writer::default();
        out.int16(RECORD_TYPE);
        self.0.write(&mut out);
        out.finish()
    }

    fn encode_value(&self) -> Option<Bytes> {
        let mut out = Writer::default();
        out.int16(RECORD_VERSION);
        self.1.as_ref()?.write(&mut out);
        Some(out.finish())
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        let what = "share-partition state";
        let malformed = |source| RecordError::Malformed { what, source };
        let mut key = Reader::new(key);
        if key.int16().map_err(malformed)? != RECORD_TYPE {
            return Ok(None);
        }
        let key = ShareKey::read(&mut key).map_err(malformed)?;
        let Some(mut value) = value.map(Reader::new) else {
            return Ok(Some(Self(key, None)));
        };
        let version = value.int16().map_err(malformed)?;
        if version != RECORD_VERSION {
            return Err(RecordError::Version {
                what,
                version,
                newest: RECORD_VERSION,
            });
        }
        let state = State::read(&mut value).map_err(malformed)?;
        Ok(Some(Self(key, Some(state))))
    }
}

fn put(out: &mut Writer, kind: i16, fields: &[i64]) {
    out.int16(kind);
    for field in fields {
        out.int64(*field);
    }
}

impl Request {
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        self.key.write(&mut out);
        match self.operation {
            Operation::Read => put(&mut out, 0, &[]),
            Operation::Initialize { metadata_offset } => put(&mut out, 1, &[metadata_offset]),
            Operation::Reset {
                state_epoch,
                metadata_offset,
                start_offset,
            } => put(&mut out, 2, &[state_epoch, metadata_offset, start_offset]),
            Operation::Delete { state_epoch } => put(&mut out, 3, &[state_epoch]),
            Operation::Load(writer) => {
                put(&mut out, 4, &[]);
                writer.write(&mut out);
            }
            Operation::Write {
                state_epoch,
                writer,
                version,
                ref snapshot,
            } => {
                put(&mut out, 5, &[state_epoch, version]);
                writer.write(&mut out);
                snapshot.write(&mut out);
            }
            Operation::Invalidate { state_epoch } => put(&mut out, 6, &[state_epoch]),
            Operation::Resume => put(&mut out, 7, &[]),
        }
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let input = &mut Reader::new(bytes);
        let key = ShareKey::read(input)?;
        let operation = match input.int16()? {
            0 => Operation::Read,
            1 => Operation::Initialize {
                metadata_offset: input.int64()?,
            },
            2 => Operation::Reset {
                state_epoch: input.int64()?,
                metadata_offset: input.int64()?,
                start_offset: input.int64()?,
            },
            3 => Operation::Delete {
                state_epoch: input.int64()?,
            },
            4 => Operation::Load(Fence::read(input)?),
            5 => Operation::Write {
                state_epoch: input.int64()?,
                version: input.int64()?,
                writer: Fence::read(input)?,
                snapshot: Snapshot::read(input)?,
            },
            6 => Operation::Invalidate {
                state_epoch: input.int64()?,
            },
            7 => Operation::Resume,
            _ => return Err(WireError::Length),
        };
        Ok(Self { key, operation })
    }
}

impl Reply {
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        match self {
            Self::Done(state_epoch) => put(&mut out, 0, &[*state_epoch]),
            Self::State(state) => {
                put(&mut out, 1, &[]);
                state.write(&mut out);
            }
            Self::Missing => put(&mut out, 2, &[]),
            Self::Fenced(state_epoch) => put(&mut out, 3, &[*state_epoch]),
        }
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let input = &mut Reader::new(bytes);
        match input.int16()? {
            0 => input.int64().map(Self::Done),
            1 => State::read(input).map(Self::State),
            2 => Ok(Self::Missing),
            3 => input.int64().map(Self::Fenced),
            _ => Err(WireError::Length),
        }
    }
}
