//! The idempotent and transactional producers of a partition: the rules of Kafka's
//! `ProducerStateManager` and `ProducerAppendInfo` (KIP-98, KIP-360), as a pure state machine.
//!
//! The state has two layers. The *committed* layer is a function of the committed batches in log
//! order, so every replica that has applied the same prefix has the same state. The *in-flight*
//! layer holds the batches that the leader has appended and not yet seen committed. New batches are
//! checked against it. It commits batch by batch, and is dropped as a whole when the leader is
//! deposed.

mod entry;
mod snapshot;
mod verification;

#[cfg(test)]
mod property_tests;

use std::collections::{BTreeMap, HashMap, VecDeque};

use streamgauge_protocol::batch::BatchHeader;
pub use streamgauge_protocol::batch::{TransactionMarker, TransactionResult};
use thiserror::Error;

pub use entry::{
    BATCHES_RETAINED, BatchMetadata, NO_PRODUCER_EPOCH, NO_SEQUENCE, ProducerEntry,
    sequence_before, sequence_follows,
};
pub use snapshot::SnapshotError;
pub use verification::{Verification, VerificationGuard, Verifications};

/// Producer state of one partition.
#[derive(Clone, Debug, Default)]
pub struct ProducerState {
    committed: HashMap<i64, ProducerEntry>,
    /// Maps the first offset of each open transaction in the committed layer to its producer id.
    open_transactions: BTreeMap<i64, i64>,
    /// For each producer with a batch in flight: its entry as it will be once those batches commit.
    tips: HashMap<i64, Tip>,
    in_flight: VecDeque<ProducerBatch>,
    committed_end_offset: i64,
    /// For [`Self::note_past`]: the offset after each producer's last marker.
    past_markers: HashMap<i64, i64>,
}

#[derive(Clone, Debug)]
struct Tip {
    entry: ProducerEntry,
    in_flight_batches: usize,
}

/// The fields of a batch with a producer id that the producer state needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerBatch {
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Sequence of the first record; -1 for markers and for batches written by a coordinator.
    pub base_sequence: i32,
    pub base_offset: i64,
    pub last_offset: i64,
    /// The batch header's max timestamp, in ms; for a marker the marker record's timestamp.
    pub max_timestamp: i64,
    pub kind: ProducerBatchKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerBatchKind {
    Data { is_transactional: bool },
    EndTransaction(TransactionMarker),
}

/// A producer's batches that compaction must keep, so that a replica that rebuilds the producer
/// state from the log alone still finds its last sequence and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastBatch {
    /// The last offset of the oldest batch that the producer may retry.
    Data(i64),
    /// Keep the transaction markers of this epoch; the producer has written no data since.
    Marker(i16),
}

/// The origin of an append. Only a client's sequences are checked (Kafka's `AppendOrigin`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    Client,
    /// A group coordinator on this broker: epochs are checked, sequences are not.
    Coordinator,
    /// A transaction coordinator that ends a transaction. From transaction version 2 on (KIP-890)
    /// it bumps the producer's epoch first, so a marker with an epoch that was seen before is
    /// stale.
    Marker {
        transaction_version: i8,
    },
    /// A link that copies another cluster's batch. The batch keeps its offsets and timestamps.
    Mirror,
}

/// The result of checking a batch before it is appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The batch is new, so append it.
    Append,
    /// A duplicate of a committed batch: respond with success and the original offsets.
    Duplicate(AppendedBatch),
    /// A duplicate of an uncommitted batch: respond when `last_offset` commits, fail if it does
    /// not.
    DuplicateInFlight(AppendedBatch),
    Error(ProducerStateError),
}

/// The offsets and timestamp of the original append of a duplicate batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedBatch {
    pub base_offset: i64,
    pub last_offset: i64,
    /// Max timestamp of the appended batch, in ms.
    pub timestamp: i64,
}

/// Why a batch is rejected. Each variant's comment names the Kafka error code for the client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProducerStateError {
    /// `OUT_OF_ORDER_SEQUENCE_NUMBER`
    #[error(
        "out of order sequence number for producer {producer_id}: {base_sequence} (incoming sequence), \
         {last_sequence} (current last sequence)"
    )]
    OutOfOrderSequence {
        producer_id: i64,
        base_sequence: i32,
        last_sequence: i32,
    },
    /// `OUT_OF_ORDER_SEQUENCE_NUMBER`
    #[error(
        "invalid sequence number for new epoch of producer {producer_id}: {producer_epoch} (request epoch), \
         {base_sequence} (sequence number), {current_epoch} (current producer epoch)"
    )]
    NewEpochNotAtZero {
        producer_id: i64,
        producer_epoch: i16,
        base_sequence: i32,
        current_epoch: i16,
    },
    /// `INVALID_PRODUCER_EPOCH`
    #[error(
        "epoch of producer {producer_id} is {producer_epoch}, which is smaller than the last seen epoch {current_epoch}"
    )]
    InvalidProducerEpoch {
        producer_id: i64,
        producer_epoch: i16,
        current_epoch: i16,
    },
    /// `INVALID_TXN_STATE`
    #[error(
        "expected transactional write from producer {producer_id}, whose transaction is open since offset {first_offset}"
    )]
    InvalidTransactionState { producer_id: i64, first_offset: i64 },
    /// `TRANSACTION_COORDINATOR_FENCED`
    #[error(
        "invalid coordinator epoch for producer {producer_id}: {coordinator_epoch} (marker), {current_epoch} (last seen)"
    )]
    TransactionCoordinatorFenced {
        producer_id: i64,
        coordinator_epoch: i32,
        current_epoch: i32,
    },
}

/// A transaction whose end marker has committed; aborted ones go to the aborted-transaction index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedTransaction {
    pub producer_id: i64,
    pub first_offset: i64,
    /// Offset of the marker.
    pub last_offset: i64,
    pub result: TransactionResult,
    /// The last stable offset after this transaction has ended (a `.txnindex` field).
    pub last_stable_offset: i64,
}

impl ProducerState {
    /// The state of an empty partition, or of one whose log is to be replayed from its start.
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks a batch against everything appended so far, committed or in flight. Changes nothing,
    /// and ignores the offsets in `batch`.
    pub fn check(&self, batch: &ProducerBatch, origin: AppendOrigin) -> Verdict {
        let Some(entry) = self.tip(batch.producer_id) else {
            // The producer was never seen, has expired, or was lost with deleted segments: any
            // sequence is accepted (KIP-360).
            return Verdict::Append;
        };
        if origin == AppendOrigin::Client
            && let Some(original) = entry.find_duplicate(batch)
        {
            let appended = AppendedBatch {
                base_offset: original.base_offset(),
                last_offset: original.last_offset,
                timestamp: original.timestamp,
            };
            return if self.is_in_flight(original.last_offset) {
                Verdict::DuplicateInFlight(appended)
            } else {
                Verdict::Duplicate(appended)
            };
        }
        match entry.validate(batch, origin) {
            Ok(()) => Verdict::Append,
            Err(error) => Verdict::Error(error),
        }
    }

    /// Records a batch that the leader has appended at `batch.base_offset` and not yet committed.
    /// Batches must be added in offset order.
    pub fn append_in_flight(&mut self, batch: ProducerBatch) {
        assert!(
            batch.base_offset >= self.committed_end_offset
                && self
                    .in_flight
                    .back()
                    .is_none_or(|last| last.last_offset < batch.base_offset),
            "in-flight batch at offset {} is not past what came before it",
            batch.base_offset
        );
        let tip = self.tips.entry(batch.producer_id).or_insert_with(|| Tip {
            entry: self
                .committed
                .get(&batch.producer_id)
                .cloned()
                .unwrap_or_else(|| ProducerEntry::new(batch.producer_id)),
            in_flight_batches: 0,
        });
        tip.entry.apply(&batch);
        tip.in_flight_batches += 1;
        self.in_flight.push_back(batch);
    }

    /// Moves every in-flight batch below `high_watermark` to the committed layer. Returns the
    /// transactions that ended, in log order.
    pub fn commit_through(
        &mut self,
        high_watermark: i64,
        now_ms: i64,
    ) -> Vec<CompletedTransaction> {
        let mut completed = Vec::new();
        while let Some(batch) = self.in_flight.front().copied()
            && batch.last_offset < high_watermark
        {
            self.in_flight.pop_front();
            completed.extend(self.apply_to_committed(&batch, now_ms));
            if let Some(tip) = self.tips.get_mut(&batch.producer_id) {
                tip.in_flight_batches -= 1;
                if tip.in_flight_batches == 0 {
                    self.tips.remove(&batch.producer_id);
                }
            }
        }
        self.committed_end_offset = self.committed_end_offset.max(high_watermark);
        completed
    }

    /// Applies a batch that is already committed: on a follower, and when the log is replayed. No
    /// batch may be in flight. Nothing is checked, since the leader did that before the append.
    pub fn apply_committed(
        &mut self,
        batch: &ProducerBatch,
        now_ms: i64,
    ) -> Option<CompletedTransaction> {
        assert!(
            self.in_flight.is_empty(),
            "batch at offset {} applied past {} batches in flight",
            batch.base_offset,
            self.in_flight.len()
        );
        let completed = self.apply_to_committed(batch, now_ms);
        self.committed_end_offset = self.committed_end_offset.max(batch.last_offset + 1);
        completed
    }

    /// Returns the transaction that `batch` ends, if any, for a batch that the state already
    /// covers. This is needed if the log begins before the leader's snapshot, which does not list
    /// completed transactions. Batches must be passed in offset order.
    ///
    /// The transaction's first offset is unknown too, so the offset after the producer's previous
    /// marker is used. That is safe, since the producer wrote nothing else in between.
    pub fn note_past(&mut self, batch: &ProducerBatch) -> Option<CompletedTransaction> {
        let ProducerBatchKind::EndTransaction(marker) = batch.kind else {
            return None;
        };
        let ended_before = self
            .past_markers
            .insert(batch.producer_id, batch.last_offset + 1);
        Some(CompletedTransaction {
            producer_id: batch.producer_id,
            first_offset: ended_before.unwrap_or(0),
            last_offset: batch.last_offset,
            result: marker.result,
            // Use 0, so that readers keep searching: unknown transactions may have been open since
            // any offset.
            last_stable_offset: 0,
        })
    }

    /// Discards all in-flight batches, because the leader was deposed or the append was lost.
    pub fn drop_in_flight(&mut self) {
        self.in_flight.clear();
        self.tips.clear();
    }

    /// Discards the in-flight batches at `offset` and above, whose appends were lost. The earlier
    /// ones are in the log and will be committed.
    pub fn drop_in_flight_from(&mut self, offset: i64) {
        let mut kept = std::mem::take(&mut self.in_flight);
        self.tips.clear();
        kept.retain(|batch| batch.last_offset < offset);
        for batch in kept {
            self.append_in_flight(batch);
        }
    }

    /// Removes producers that were inactive for `producer_id_expiration_ms`
    /// (`producer.id.expiration.ms`), except those with an open transaction or a batch in flight.
    /// Returns how many were removed. Unlike in Kafka, age counts from when the batch was applied,
    /// not from its timestamp, so a producer of old records keeps its duplicate detection.
    pub fn expire(&mut self, now_ms: i64, producer_id_expiration_ms: i64) -> usize {
        let before = self.committed.len();
        let tips = &self.tips;
        self.committed.retain(|producer_id, entry| {
            entry.current_transaction_first_offset.is_some()
                || tips.contains_key(producer_id)
                || now_ms.saturating_sub(entry.last_seen_ms) < producer_id_expiration_ms
        });
        before - self.committed.len()
    }

    /// Records that offsets below `log_start_offset` are deleted. Producers are kept (KIP-360), and
    /// so are open transactions that began there, since their remaining records are still
    /// undecided.
    pub fn advance_log_start(&mut self, log_start_offset: i64) {
        self.committed_end_offset = self.committed_end_offset.max(log_start_offset);
    }

    /// First offset of the oldest open transaction in the committed layer; it may lie before the
    /// log's start.
    pub fn first_unstable_offset(&self) -> Option<i64> {
        self.open_transactions.keys().next().copied()
    }

    /// The last stable offset of a log that begins at `log_start_offset`, if all batches below
    /// `high_watermark` are applied (`UnifiedLog.lastStableOffset`). `None` while batches past
    /// `high_watermark` are applied, too: it is unknown then which transactions were open there.
    pub fn last_stable_offset(&self, log_start_offset: i64, high_watermark: i64) -> Option<i64> {
        if self.committed_end_offset > high_watermark {
            return None;
        }
        let first_unstable = self.first_unstable_offset().unwrap_or(high_watermark);
        Some(first_unstable.max(log_start_offset).min(high_watermark))
    }

    /// A producer's committed entry.
    pub fn committed(&self, producer_id: i64) -> Option<&ProducerEntry> {
        self.committed.get(&producer_id)
    }

    /// A producer's entry as it will be once everything in flight commits.
    pub fn tip(&self, producer_id: i64) -> Option<&ProducerEntry> {
        self.tips
            .get(&producer_id)
            .map(|tip| &tip.entry)
            .or_else(|| self.committed.get(&producer_id))
    }

    /// All committed entries, in no order (DescribeProducers, metrics).
    pub fn entries(&self) -> impl Iterator<Item = &ProducerEntry> {
        self.committed.values()
    }

    /// The batches that compaction must keep, keyed by producer id.
    pub fn last_batches(&self) -> HashMap<i64, LastBatch> {
        let last = self.committed.values().map(|entry| {
            let last = match entry.batches.front() {
                Some(batch) => LastBatch::Data(batch.last_offset),
                None => LastBatch::Marker(entry.producer_epoch),
            };
            (entry.producer_id, last)
        });
        last.collect()
    }

    /// The number of producers in the committed layer.
    pub fn producer_count(&self) -> usize {
        self.committed.len()
    }

    /// How many batches are in flight.
    pub fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// Every batch below this offset has been applied to the committed layer; a snapshot of the
    /// state carries this offset in its file name.
    pub fn committed_end_offset(&self) -> i64 {
        self.committed_end_offset
    }

    fn is_in_flight(&self, last_offset: i64) -> bool {
        self.in_flight
            .front()
            .is_some_and(|first| last_offset >= first.base_offset)
    }

    fn apply_to_committed(
        &mut self,
        batch: &ProducerBatch,
        now_ms: i64,
    ) -> Option<CompletedTransaction> {
        let entry = self
            .committed
            .entry(batch.producer_id)
            .or_insert_with(|| ProducerEntry::new(batch.producer_id));
        let first_offset_before = entry.current_transaction_first_offset;
        entry.apply(batch);
        entry.last_seen_ms = entry.last_seen_ms.max(now_ms);
        match (first_offset_before, entry.current_transaction_first_offset) {
            (None, Some(first_offset)) => {
                self.open_transactions
                    .insert(first_offset, batch.producer_id);
                None
            }
            (Some(first_offset), None) => {
                self.open_transactions.remove(&first_offset);
                let ProducerBatchKind::EndTransaction(marker) = batch.kind else {
                    return None;
                };
                Some(CompletedTransaction {
                    producer_id: batch.producer_id,
                    first_offset,
                    last_offset: batch.last_offset,
                    result: marker.result,
                    last_stable_offset: self
                        .first_unstable_offset()
                        .unwrap_or(batch.last_offset + 1),
                })
            }
            _ => None,
        }
    }
}

impl ProducerBatch {
    /// Builds the batch from a validated header. `marker` is the content of a control batch's one
    /// record. `None` if the batch has no producer id, or is a control batch without `marker`.
    pub fn from_header(header: &BatchHeader, marker: Option<TransactionMarker>) -> Option<Self> {
        let kind = match (header.is_control(), marker) {
            _ if !header.has_producer_id() => return None,
            (true, None) => return None,
            (true, Some(marker)) => ProducerBatchKind::EndTransaction(marker),
            (false, _) => ProducerBatchKind::Data {
                is_transactional: header.is_transactional(),
            },
        };
        Some(Self {
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
            base_sequence: header.base_sequence,
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            max_timestamp: header.max_timestamp,
            kind,
        })
    }

    /// A transactional batch that a coordinator writes on a producer's behalf. It has no sequence,
    /// and no offsets yet.
    pub fn unsequenced(producer_id: i64, producer_epoch: i16) -> Self {
        Self {
            producer_id,
            producer_epoch,
            base_sequence: NO_SEQUENCE,
            base_offset: -1,
            last_offset: -1,
            max_timestamp: -1,
            kind: ProducerBatchKind::Data {
                is_transactional: true,
            },
        }
    }

    /// Sequence of the batch's last record; -1 if it has no sequence.
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence < 0 {
            return NO_SEQUENCE;
        }
        // `last_offset - base_offset` is the header's last offset delta, which the batch's
        // validation has bounded to 0..=i32::MAX.
        entry::sequence_after(
            self.base_sequence,
            (self.last_offset - self.base_offset) as i32,
        )
    }
}

#[cfg(test)]
mod tests;
