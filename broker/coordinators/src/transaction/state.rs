//! One transactional id: its producer, and its open or last transaction (`TransactionMetadata`).

use crate::coordinator::clock::shift;
use std::collections::BTreeSet;

/// The sentinel values for a missing producer id and a missing epoch.
pub const NO_PRODUCER_ID: i64 = -1;
pub const NO_PRODUCER_EPOCH: i16 = -1;
/// The start timestamp when no transaction has begun.
pub const NO_TIMESTAMP: i64 = -1;

/// A partition by topic name and index.
pub type TopicPartition = (String, i32);

/// The state of a transaction, as stored in the log (Kafka's `TransactionState`). Kafka's `Dead`
/// and `PrepareEpochFence` are omitted, because they are transient and never reach the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// No transaction has been begun since the producer was initialised.
    Empty,
    Ongoing,
    /// The commit is decided, and its markers are being written to the partitions.
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

impl State {
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    pub fn id(self) -> i8 {
        match self {
            Self::Empty => 0,
            Self::Ongoing => 1,
            Self::PrepareCommit => 2,
            Self::PrepareAbort => 3,
            Self::CompleteCommit => 4,
            Self::CompleteAbort => 5,
        }
    }

    pub fn from_id(id: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.id() == id)
    }

    /// The name that clients are shown.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether markers are still being written.
    pub fn is_ending(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }
}

/// From this version on a producer's epoch is raised with each of its transactions (KIP-890,
/// `TransactionVersion.supportsEpochBump`).
pub const EPOCH_BUMP_VERSION: i16 = 2;

/// A transactional id with its producer and its open or last transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub producer_id: i64,
    /// The producer id before the last change.
    pub previous_producer_id: i64,
    /// The producer id that takes over when the transaction is complete, because the epochs of the
    /// current one are exhausted.
    pub next_producer_id: i64,
    pub producer_epoch: i16,
    /// The producer's epoch before the last bump, used to recognise a retried request. As in Kafka,
    /// it is not stored in the log.
    pub last_producer_epoch: i16,
    pub timeout_ms: i32,
    pub state: State,
    pub partitions: BTreeSet<TopicPartition>,
    pub start_timestamp_ms: i64,
    pub last_update_timestamp_ms: i64,
    /// Transaction version that the client used when it last changed the state.
    pub client_version: i16,
}

impl Transaction {
    /// Adds `by_ms` to the timestamps; see [`crate::coordinator::clock`].
    pub fn shift_times(&mut self, by_ms: i64) {
        shift(&mut self.start_timestamp_ms, by_ms);
        shift(&mut self.last_update_timestamp_ms, by_ms);
    }

    /// A transactional id that is used for the first time.
    pub fn new(producer_id: i64, now_ms: i64) -> Self {
        Self {
            producer_id,
            previous_producer_id: NO_PRODUCER_ID,
            next_producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            last_producer_epoch: NO_PRODUCER_EPOCH,
            timeout_ms: 0,
            state: State::Empty,
            partitions: BTreeSet::new(),
            start_timestamp_ms: NO_TIMESTAMP,
            last_update_timestamp_ms: now_ms,
            client_version: 0,
        }
    }

    /// Whether the producer has used up its epochs. The last epoch is reserved for fencing.
    pub fn is_epoch_exhausted(&self) -> bool {
        is_epoch_exhausted(self.producer_epoch)
    }

    /// Whether the transactional id may expire, which requires that no transaction is in progress.
    pub fn may_expire(&self) -> bool {
        matches!(
            self.state,
            State::Empty | State::CompleteCommit | State::CompleteAbort
        )
    }

    /// The state after a producer was initialised again, at its start or after an error; `None` if
    /// the producer is fenced. `expected_epoch` is the epoch that the producer has, if it has one
    /// (KIP-360).
    pub fn initialized(
        &self,
        timeout_ms: i32,
        expected_epoch: Option<i16>,
        now_ms: i64,
    ) -> Option<Self> {
        let bumped = self.producer_epoch.checked_add(1)?;
        let (producer_epoch, last_producer_epoch) = match expected_epoch {
            None => (bumped, NO_PRODUCER_EPOCH),
            Some(expected)
                if self.producer_epoch == NO_PRODUCER_EPOCH || expected == self.producer_epoch =>
            {
                (bumped, self.producer_epoch)
            }
            // A retry after a lost response. If another producer had been initialised in between,
            // `last_producer_epoch` would be `NO_PRODUCER_EPOCH`.
            Some(expected) if expected == self.last_producer_epoch => {
                (self.producer_epoch, self.last_producer_epoch)
            }
            Some(_) => return None,
        };
        Some(Self {
            producer_epoch,
            last_producer_epoch,
            ..self.empty(timeout_ms, now_ms)
        })
    }

    /// Like [`Self::initialized`], but with a new producer id, since the epochs of the old one are
    /// exhausted.
    pub fn rotated(
        &self,
        new_producer_id: i64,
        timeout_ms: i32,
        is_known: bool,
        now_ms: i64,
    ) -> Self {
        Self {
            producer_id: new_producer_id,
            producer_epoch: 0,
            last_producer_epoch: match is_known {
                true => self.producer_epoch,
                false => NO_PRODUCER_EPOCH,
            },
            ..self.empty(timeout_ms, now_ms)
        }
    }

    fn empty(&self, timeout_ms: i32, now_ms: i64) -> Self {
        Self {
            previous_producer_id: self.producer_id,
            timeout_ms,
            state: State::Empty,
            partitions: BTreeSet::new(),
            start_timestamp_ms: NO_TIMESTAMP,
            last_update_timestamp_ms: now_ms,
            ..self.clone()
        }
    }

    /// The state after adding `partitions`, which must precede the producer's writes to them.
    pub fn with_partitions(
        &self,
        partitions: impl IntoIterator<Item = TopicPartition>,
        client_version: i16,
        now_ms: i64,
    ) -> Self {
        let mut next = Self {
            previous_producer_id: self.producer_id,
            state: State::Ongoing,
            last_update_timestamp_ms: now_ms,
            client_version,
            ..self.clone()
        };
        if self.state != State::Ongoing {
            next.start_timestamp_ms = now_ms;
        }
        next.partitions.extend(partitions);
        next
    }

    /// The state after deciding to commit or abort. With epoch bumps, the markers carry the
    /// producer's next epoch. If that is the last epoch, the producer switches to
    /// `next_producer_id`.
    pub fn prepared(
        &self,
        committed: bool,
        client_version: i16,
        next_producer_id: i64,
        now_ms: i64,
    ) -> Self {
        let mut next = Self {
            previous_producer_id: self.producer_id,
            next_producer_id,
            state: match committed {
                true => State::PrepareCommit,
                false => State::PrepareAbort,
            },
            last_update_timestamp_ms: now_ms,
            client_version,
            ..self.clone()
        };
        if client_version >= EPOCH_BUMP_VERSION {
            // Saturate at the last epoch, so that an abort still succeeds and the transactional id
            // can be used again.
            next.producer_epoch = self.producer_epoch.saturating_add(1);
            next.last_producer_epoch = self.producer_epoch;
        }
        if self.state != State::Ongoing {
            // No transaction was begun, but one that ends must have a start time.
            next.start_timestamp_ms = now_ms;
        }
        next
    }

    /// Like [`Self::prepared`], for an abort by the coordinator. Always bumps the epoch, to fence
    /// the producer.
    pub fn fenced(&self, next_producer_id: i64, now_ms: i64) -> Self {
        self.prepared(false, EPOCH_BUMP_VERSION, next_producer_id, now_ms)
    }

    /// The state after all markers were written.
    pub fn completed(&self, now_ms: i64) -> Self {
        let mut next = Self {
            previous_producer_id: self.producer_id,
            next_producer_id: NO_PRODUCER_ID,
            state: match self.state {
                State::PrepareCommit => State::CompleteCommit,
                _ => State::CompleteAbort,
            },
            partitions: BTreeSet::new(),
            last_update_timestamp_ms: now_ms,
            ..self.clone()
        };
        if self.client_version >= EPOCH_BUMP_VERSION && self.next_producer_id != NO_PRODUCER_ID {
            next.producer_id = self.next_producer_id;
            next.producer_epoch = 0;
        }
        next
    }
}

/// Whether a client's epoch can no longer be bumped (Kafka's `isEpochExhausted`).
pub fn is_epoch_exhausted(epoch: i16) -> bool {
    epoch >= i16::MAX - 1
}
