//! Appends: the checks before a batch is proposed, and when its producer gets a response.

use std::collections::VecDeque;

use bytes::Bytes;
use streamgauge_config::{TimestampType, TopicConfig};
use streamgauge_protocol::batch::validate::with_timestamps;
use streamgauge_protocol::batch::{BatchHeader, StampedBatch, TimestampType as BatchTimestampType};
use streamgauge_storage::RaftIndex;
use streamgauge_storage::log::Log;
use streamgauge_storage::producer_state::{
    AppendOrigin, ProducerBatch, ProducerBatchKind, ProducerState, ProducerStateError,
    TransactionMarker, Verdict, Verification, VerificationGuard, Verifications,
};

use super::{EARLIER_FAILURE, Life, Partition, Pending};
use crate::replication::group::{GroupError, RaftGroup};
use crate::shard::event::{Acks, Append, AppendError, Appended};
use crate::shard::mirror::read_only;

impl Partition {
    /// Assigns a batch its offset and epoch, and proposes it. Replies at once if the batch is
    /// refused or duplicates a committed one, and otherwise as `acks` requires.
    pub fn append(&mut self, append: Append, now_ms: i64) {
        let Append {
            batch,
            acks,
            origin,
            guard,
            leader_epoch,
            wait_ms_max,
            held,
            reply,
        } = append;
        if leader_epoch.is_some_and(|epoch| epoch != self.view.leader_epoch()) {
            drop(reply.send(Err(AppendError::NotLeader)));
            return;
        }
        let end_before = self.next_offset;
        let claimed = self.claim_space(&batch, acks, origin);
        // Failures to send a reply are ignored: they only mean that the client has disconnected.
        match claimed.and_then(|()| self.propose(batch, acks, (origin, guard), now_ms)) {
            Err(error) => {
                if matches!(
                    error,
                    AppendError::NotLeader
                        | AppendError::NotEnoughReplicas { .. }
                        | AppendError::Storage(_)
                        | AppendError::LowDisk(_)
                ) {
                    self.refusals.note(self.log_end(), now_ms);
                }
                drop(reply.send(Err(error)));
            }
            Ok(Proposed::Done(appended)) => drop(reply.send(Ok(appended))),
            Ok(Proposed::AtCommit { index, appended }) => {
                if self.next_offset > end_before {
                    // Keep the request's resources only for a new batch; a duplicate is not
                    // written.
                    self.held.extend(held);
                }
                let id = self.raft_id;
                let is_alone = self
                    .group()
                    .is_some_and(|it| it.membership().is_sole_voter(id));
                // With `acks=0` an answer is needed, too: silence would be taken for an error, and
                // the connection closed. Only a commit proves that no other voter leads by now.
                if acks == Acks::None || (acks == Acks::Leader && is_alone) {
                    self.unwritten.push((appended, reply));
                } else {
                    self.pending.push_back(Pending {
                        index,
                        acks,
                        appended,
                        deadline_ms: match acks {
                            Acks::All => now_ms.saturating_add(wait_ms_max),
                            // Kafka ignores the request timeout unless `acks=all`, so clients may
                            // send 0.
                            Acks::None | Acks::Leader => i64::MAX,
                        },
                        reply,
                    });
                }
            }
        }
    }

    fn propose(
        &mut self,
        batch: Bytes,
        acks: Acks,
        (origin, guard): (AppendOrigin, Option<VerificationGuard>),
        now_ms: i64,
    ) -> Result<Proposed, AppendError> {
        let Life::Running(group) = &mut self.life else {
            return Err(AppendError::Storage(EARLIER_FAILURE.to_owned()));
        };
        // Check for a leadership transfer before the producer's sequence. Otherwise, of several
        // batches in flight, the first would be refused for the transfer and the next as out of
        // order. The client might then start a new epoch, in which duplicates are not detected.
        if !self.leads || !group.may_serve() || group.is_handing_over() {
            return Err(AppendError::NotLeader);
        }
        let wanted = replicas_wanted(&self.config, group);
        if acks == Acks::All && wanted > 1 {
            let in_sync = group.in_sync_count();
            if in_sync < wanted {
                return Err(AppendError::NotEnoughReplicas { in_sync, wanted });
            }
        }
        let leader_epoch = group.term().leader_epoch();
        let append_time = match self.config.message_timestamp_type {
            _ if self.config.mirror_link.is_some() => None,
            TimestampType::LogAppendTime => Some(self.append_times.next(group.log(), now_ms)),
            TimestampType::CreateTime => None,
        };
        let batch = match append_time {
            Some(time_ms) => with_timestamps(&batch, BatchTimestampType::LogAppendTime, time_ms)
                .map_err(|error| AppendError::InvalidRecord(error.to_string()))?,
            None => batch,
        };
        let header = BatchHeader::parse(&batch)
            .map_err(|error| AppendError::InvalidRecord(error.to_string()))?;
        let log_append_time_ms = append_time.unwrap_or(-1);
        let log_start_offset = self.view.log_start_offset();
        let placed = |base_offset, last_offset| Appended {
            base_offset,
            last_offset,
            log_append_time_ms,
            log_start_offset,
            leader_epoch,
        };
        let base_offset = self.next_offset;
        match (&self.config.mirror_link, origin) {
            (Some(_), AppendOrigin::Mirror) if header.base_offset == base_offset => {}
            (_, AppendOrigin::Mirror) => return Err(AppendError::PredecessorRefused),
            // Acknowledge a marker on a mirror without writing it: its transaction has no records
            // here, and it must not take an offset.
            (Some(_), AppendOrigin::Marker { .. }) => {
                return Ok(Proposed::Done(placed(base_offset, base_offset - 1)));
            }
            (Some(link), _) => {
                return Err(AppendError::InvalidRecord(read_only(&self.topic, link)));
            }
            (None, _) => {}
        }
        let placed_header = BatchHeader {
            base_offset,
            partition_leader_epoch: leader_epoch,
            ..header
        };
        let marker = marker_of(&header, &batch, origin)?;
        let from_producer = ProducerBatch::from_header(&placed_header, marker);
        if let Some(batch) = &from_producer {
            let tip = self.producers.tip(batch.producer_id);
            if origin == AppendOrigin::Client && self.refusals.may_have_made_gap(batch, tip, now_ms)
            {
                return Err(AppendError::PredecessorRefused);
            }
            match self.producers.check(batch, origin) {
                Verdict::Append => {}
                Verdict::Duplicate(original) => {
                    let appended = placed(original.base_offset, original.last_offset);
                    if acks == Acks::All && wanted > group.majority() {
                        // The original is committed, but perhaps not yet on as many replicas as the
                        // topic's setting wants.
                        let index = RaftIndex(group.next_index().0 - 1);
                        return Ok(Proposed::AtCommit { index, appended });
                    }
                    return Ok(Proposed::Done(appended));
                }
                Verdict::DuplicateInFlight(original) => {
                    return Ok(Proposed::AtCommit {
                        // The original's entry is at or before the last proposed one.
                        index: RaftIndex(group.next_index().0 - 1),
                        appended: placed(original.base_offset, original.last_offset),
                    });
                }
                Verdict::Error(error) => return Err(error.into()),
            }
            check_verified(batch, origin, guard, &self.verifications, &self.producers)?;
        }
        let stamped = StampedBatch::stamp(batch, base_offset, leader_epoch)
            .map_err(|error| AppendError::InvalidRecord(error.to_string()))?;
        let index = group.propose(stamped)?;
        if let Some(batch) = from_producer {
            self.producers.append_in_flight(batch);
            if header.is_transactional() {
                self.verifications.end(batch.producer_id);
            }
        }
        self.next_offset = placed_header.next_offset();
        let records = u64::from(header.records_count.unsigned_abs());
        self.unsynced_messages += records;
        self.view
            .note_appended(records, header.size_in_bytes() as u64);
        Ok(Proposed::AtCommit {
            index,
            appended: placed(base_offset, placed_header.last_offset()),
        })
    }

    /// On a leader: whether writes with `acks=all` cannot succeed until another replica is in sync.
    pub fn lacks_replicas(&self) -> bool {
        let Life::Running(group) = &self.life else {
            return false;
        };
        !group.has_majority_in_sync()
            || group.in_sync_count() < replicas_wanted(&self.config, group)
    }

    /// The log end offset, including proposed batches that are not written yet.
    fn log_end(&self) -> i64 {
        let written = self.log().map_or(0, Log::next_offset);
        written.max(self.next_offset)
    }

    /// Begins a transaction's verification; see [`crate::shard::event::Event::BeginVerification`].
    pub fn begin_verification(
        &mut self,
        wanted: &Verification,
        now_ms: i64,
    ) -> Option<VerificationGuard> {
        if !self.leads {
            return None;
        }
        let tip = self.producers.tip(wanted.producer_id);
        self.verifications.begin(wanted, tip, now_ms)
    }

    /// Checks whether an append would be refused; see [`crate::shard::event::Event::Validate`].
    pub fn validate(
        &self,
        batch: &ProducerBatch,
        origin: AppendOrigin,
        guard: Option<VerificationGuard>,
    ) -> Result<(), AppendError> {
        if !self.leads {
            return Err(AppendError::NotLeader);
        }
        match self.producers.check(batch, origin) {
            Verdict::Error(error) => Err(error.into()),
            _ => check_verified(batch, origin, guard, &self.verifications, &self.producers),
        }
    }

    /// Acknowledges the pending appends that are committed and on as many replicas as they require.
    pub(super) fn answer_held(&mut self) {
        let Life::Running(group) = &self.life else {
            return;
        };
        if self.pending.is_empty() {
            return;
        }
        let committed = group.committed();
        let wanted = replicas_wanted(&self.config, group);
        // A majority holds every committed entry.
        let majority_will_do = wanted <= group.majority();
        let mut at = 0;
        while let Some(next) = self.pending.get(at).filter(|it| it.index <= committed) {
            let is_majority_enough = majority_will_do || next.acks != Acks::All;
            if !is_majority_enough && group.holders_count(next.index) < wanted {
                at += 1;
            } else if let Some(pending) = self.pending.remove(at) {
                drop(pending.reply.send(Ok(pending.appended)));
            }
        }
    }

    /// Fails the pending appends that have timed out, or that are committed while too few replicas
    /// are in sync. Their batches stay in the log.
    pub(super) fn refuse_overdue(&mut self, now_ms: i64) {
        let Life::Running(group) = &self.life else {
            return;
        };
        if self.pending.is_empty() {
            return;
        }
        let committed = group.committed();
        let wanted = replicas_wanted(&self.config, group);
        let too_few = wanted > 1 && group.in_sync_count() < wanted;
        let mut waiting = VecDeque::with_capacity(self.pending.len());
        for pending in self.pending.drain(..) {
            let is_committed = pending.index <= committed;
            let error = if is_committed && (too_few || pending.deadline_ms <= now_ms) {
                AppendError::NotEnoughReplicasAfterAppend { wanted }
            } else if pending.deadline_ms <= now_ms {
                AppendError::TimedOut
            } else {
                waiting.push_back(pending);
                continue;
            };
            drop(pending.reply.send(Err(error)));
        }
        self.pending = waiting;
    }
}

enum Proposed {
    Done(Appended),
    AtCommit {
        index: RaftIndex,
        appended: Appended,
    },
}

/// The marker in a control batch, which only a transaction coordinator may write.
fn marker_of(
    header: &BatchHeader,
    batch: &Bytes,
    origin: AppendOrigin,
) -> Result<Option<TransactionMarker>, AppendError> {
    let invalid = |reason: &str| Err(AppendError::InvalidRecord(reason.to_owned()));
    match (header.is_control(), origin) {
        (false, AppendOrigin::Marker { .. }) => invalid("a marker stands in a control batch"),
        (false, _) => Ok(None),
        (true, AppendOrigin::Marker { .. }) => match TransactionMarker::of_batch(batch) {
            Some(marker) => Ok(Some(marker)),
            None => invalid("a control batch without a readable marker"),
        },
        (true, _) => invalid("only a transaction coordinator writes control batches"),
    }
}

/// Checks that a transactional batch belongs to a transaction that is open in this partition, or
/// that the coordinator has verified (KIP-890).
fn check_verified(
    batch: &ProducerBatch,
    origin: AppendOrigin,
    guard: Option<VerificationGuard>,
    verifications: &Verifications,
    producers: &ProducerState,
) -> Result<(), AppendError> {
    let ProducerBatchKind::Data {
        is_transactional: true,
    } = batch.kind
    else {
        return Ok(());
    };
    let tip = producers.tip(batch.producer_id);
    if !verifications.allows(batch, tip, guard) {
        return Err(AppendError::InvalidTxnState(
            "the transaction has not been verified with its coordinator".to_owned(),
        ));
    }
    if origin == AppendOrigin::Client {
        verifications.check_sequence(batch, tip)?;
    }
    Ok(())
}

impl From<ProducerStateError> for AppendError {
    fn from(error: ProducerStateError) -> Self {
        let text = error.to_string();
        match error {
            ProducerStateError::OutOfOrderSequence { .. }
            | ProducerStateError::NewEpochNotAtZero { .. } => Self::OutOfOrderSequence(text),
            ProducerStateError::InvalidProducerEpoch { .. } => Self::InvalidProducerEpoch(text),
            ProducerStateError::InvalidTransactionState { .. } => Self::InvalidTxnState(text),
            ProducerStateError::TransactionCoordinatorFenced { .. } => {
                Self::TransactionCoordinatorFenced(text)
            }
        }
    }
}

impl From<GroupError> for AppendError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::NotLeader => Self::NotLeader,
            other => Self::Storage(other.to_string()),
        }
    }
}

/// The number of replicas that must be in sync and hold a batch for `acks=all`:
/// `min.insync.replicas`, capped at the number of voting replicas.
pub(super) fn replicas_wanted(config: &TopicConfig, group: &RaftGroup) -> usize {
    usize::try_from(config.min_insync_replicas)
        .unwrap_or(1)
        .min(group.voters_count())
}
