//! The interface between a coordinator's state machine and the task that runs it.

use super::wire::WireError;
use bytes::Bytes;
use streamgauge_protocol::batch::{TransactionMarker, TransactionResult};
use streamgauge_storage::producer_state::VerificationGuard;

/// Identifies a request that awaits its reply, within one partition's coordinator.
pub type Token = u64;

/// The state of one partition's coordinator. It has no clock and no log: the caller passes the time
/// and writes what the machine decides.
pub trait Machine: Sized + Send + 'static {
    /// The coordinator's name in log messages.
    const NAME: &'static str;
    type Settings: Clone + Send + Sync + 'static;
    type Request: Send + 'static;
    type Reply: Send + 'static;
    type Record: LogRecord + Send + 'static;
    /// A side effect to carry out after the commit, in addition to the replies.
    type Effect: Send + 'static;

    /// Creates the initial state, before any record is replayed.
    fn new(settings: Self::Settings, now_ms: i64) -> Self;

    /// Applies an entry that was read back from the log.
    fn replay(&mut self, entry: Entry<Self::Record>, now_ms: i64);

    /// Called when all of the log has been replayed.
    fn loaded(&mut self, now_ms: i64) -> DecisionOf<Self> {
        let _ = now_ms;
        Decision::default()
    }

    /// Handles a request. Its reply is returned with `token` exactly once, in this or a later
    /// decision.
    fn handle(&mut self, request: Self::Request, token: Token, now_ms: i64) -> DecisionOf<Self>;

    /// Does all work that is due.
    fn tick(&mut self, now_ms: i64) -> DecisionOf<Self>;

    /// When [`Self::tick`] is next needed, in milliseconds since the epoch.
    fn next_deadline(&self) -> i64;

    /// Whether a request that arrives while the log is loading is deferred until it has loaded.
    /// Other requests get a retriable error.
    fn waits_for_loading(request: &Self::Request) -> bool {
        let _ = request;
        false
    }
}

/// A machine's [`Decision`].
pub type DecisionOf<M> =
    Decision<<M as Machine>::Record, <M as Machine>::Reply, <M as Machine>::Effect>;

/// Records to append, and the replies and effects to release once these and all earlier records
/// have committed.
#[derive(Debug)]
pub struct Decision<Record, Reply, Effect> {
    pub records: Vec<Record>,
    pub replies: Vec<(Token, Reply)>,
    pub effects: Vec<Effect>,
    pub append: AppendAs,
}

/// How a decision's records enter the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AppendAs {
    /// Batched with the records of the other decisions made at the same time.
    #[default]
    Plain,
    /// As part of a producer's transaction; `guard` proves that the transaction is open. The
    /// records take effect only at the transaction's commit marker.
    Transactional {
        producer_id: i64,
        producer_epoch: i16,
        guard: Option<VerificationGuard>,
    },
    /// As the control batch that ends a transaction; the decision has no records.
    Marker(EndMarker),
}

/// The end of a producer's transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndMarker {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub coordinator_epoch: i32,
    pub result: TransactionResult,
    /// See [``transaction::ending::Marker``].
    pub transaction_version: i8,
}

impl EndMarker {
    /// The content of the control batch.
    pub fn content(&self) -> TransactionMarker {
        TransactionMarker {
            result: self.result,
            coordinator_epoch: self.coordinator_epoch,
        }
    }
}

impl<Record, Reply, Effect> Default for Decision<Record, Reply, Effect> {
    fn default() -> Self {
        Self {
            records: Vec::new(),
            replies: Vec::new(),
            effects: Vec::new(),
            append: AppendAs::Plain,
        }
    }
}

impl<Record, Reply, Effect> Decision<Record, Reply, Effect> {
    /// A decision that only answers and writes nothing.
    pub fn reply(token: Token, reply: Reply) -> Self {
        Self {
            replies: vec![(token, reply)],
            ..Self::default()
        }
    }

    /// Merges in another decision, which must have the same `append` mode.
    pub fn extend(&mut self, other: Self) {
        self.records.extend(other.records);
        self.replies.extend(other.replies);
        self.effects.extend(other.effects);
    }
}

/// An entry that was read back from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry<Record> {
    Record(Record),
    /// A record of a transaction. It is pending until the transaction's marker is read.
    Pending {
        producer_id: i64,
        record: Record,
    },
    Marker {
        producer_id: i64,
        result: TransactionResult,
    },
}

/// A record in the form in which Kafka writes it.
pub trait LogRecord: Sized {
    fn encode_key(&self) -> Bytes;
    /// Encodes the record's value. `None` is a tombstone.
    fn encode_value(&self) -> Option<Bytes>;
    /// Decodes a record. Returns `Ok(None)` for a type that this version does not know. The record
    /// is then skipped, as in Kafka, so that a log written by a newer coordinator still loads.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError>;
    /// Shifts all times in the record by `by_ms`, to convert between the coordinator's clock and
    /// the wall clock; see [`super::clock`]. Coordinators that use only the wall clock need not
    /// implement it.
    fn shift_times(&mut self, by_ms: i64) {
        let _ = by_ms;
    }
}

/// A coordinator record that is malformed, or has an unsupported version.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RecordError {
    #[error("{what} record does not decode: {source}")]
    Malformed {
        what: &'static str,
        source: WireError,
    },
    #[error("{what} record has version {version}, newest known is {newest}")]
    Version {
        what: &'static str,
        version: i16,
        newest: i16,
    },
}
