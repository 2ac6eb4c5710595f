//! All transactional ids of one partition of `__transaction_state`, with the rules of Kafka's
//! `TransactionCoordinator`.
//!
//! ```text
//!          AddPartitions         EndTxn         markers written          AddPartitions
//!   Empty ──────────────▶ Ongoing ──────▶ Prepare* ─────────────▶ Complete* ─────────────▶ Ongoing
//!     ▲                      │ timed out, or another producer: PrepareAbort with a raised epoch
//!     └── InitProducerId ── (Empty, Complete*)
//! ```
//!
//! Kafka returns CONCURRENT_TRANSACTIONS while a state change is being written. This coordinator
//! instead handles the next request against the changed state, and responds after the change has
//! committed. While markers are being written, both return CONCURRENT_TRANSACTIONS.

use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;

use super::records::TransactionRecord;
use super::state::{
    EPOCH_BUMP_VERSION, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, State, TopicPartition, Transaction,
    is_epoch_exhausted,
};
use crate::coordinator::machine::{self, Entry, Machine, Token};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Settings of the transaction coordinator, by Kafka's names.
#[derive(Debug, Clone)]
pub struct TransactionConfig {
    /// A counter that numbers each round of marker writes, shared by all coordinators that read the
    /// same log. A producer without epoch bumps has the same id and epoch in all its transactions,
    /// so only this number keeps a late `MarkersWritten` from completing the wrong transaction.
    pub writings: Arc<AtomicU64>,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`
    pub abort_interval_ms: i64,
    /// `transactional.id.expiration.ms`
    pub expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`
    pub expiration_interval_ms: i64,
}

/// A producer's id and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// A request to the coordinator of one partition. If it needs a new producer id, as when a
/// producer's epochs are exhausted, the reply is [`Reply::NeedsProducerId`].
#[derive(Debug, Clone)]
pub enum Request {
    Init {
        transactional_id: String,
        timeout_ms: i32,
        /// Id and epoch of the producer, if it has been initialised before.
        known: Option<Producer>,
        new_producer_id: Option<i64>,
    },
    AddPartitions {
        transactional_id: String,
        producer: Producer,
        partitions: Vec<TopicPartition>,
        client_version: i16,
    },
    /// Checks whether the partitions belong to the open transaction.
    Verify {
        transactional_id: String,
        producer: Producer,
        partitions: Vec<TopicPartition>,
    },
    End {
        transactional_id: String,
        producer: Producer,
        committed: bool,
        client_version: i16,
        new_producer_id: Option<i64>,
    },
    /// Aborts a timed-out transaction, with the new producer id that [`Effect::TimeOut`] requested.
    TimeOut {
        transactional_id: String,
        new_producer_id: i64,
    },
    /// Reports that the markers of an [`Effect::WriteMarkers`] have all been written.
    MarkersWritten {
        transactional_id: String,
        writing: u64,
    },
    Describe(String),
    List,
}

/// The response to a [`Request`] of the same kind.
#[derive(Debug)]
pub enum Reply {
    /// The reply to `Init` and `End`: the id and epoch that the producer must use next. `None`
    /// after an `End` without an epoch bump.
    Producer(Result<Option<Producer>, ErrorCode>),
    /// The request must be sent again with a new producer id.
    NeedsProducerId,
    Added(Result<(), ErrorCode>),
    /// Each partition with its error, or with `None` if it is part of the transaction.
    Verified(Result<Vec<(TopicPartition, Option<ErrorCode>)>, ErrorCode>),
    Done,
    Described(Option<Transaction>),
    Listed(Vec<Listed>),
}

/// One entry of a ListTransactions response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub transactional_id: String,
    pub producer_id: i64,
    pub state: State,
    pub start_timestamp_ms: i64,
}

/// Work to be done after the decision has committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write the markers that end a transaction into its partitions, then report it with
    /// [`Request::MarkersWritten`].
    WriteMarkers {
        transactional_id: String,
        producer: Producer,
        committed: bool,
        transaction_version: i16,
        partitions: Vec<TopicPartition>,
        /// The number of this round of marker writes. It supersedes the transaction's earlier
        /// rounds.
        writing: u64,
    },
    /// A transaction has timed out, and a new producer id is needed to abort it.
    TimeOut { transactional_id: String },
}

pub type Decision = machine::Decision<TransactionRecord, Reply, Effect>;

/// The transactional ids of one partition.
#[derive(Debug)]
pub struct TransactionMachine {
    config: TransactionConfig,
    transactions: HashMap<String, Transaction>,
    /// The current round of marker writes for each transactional id whose transaction is ending.
    writings: HashMap<String, u64>,
    next_abort_check_ms: i64,
    next_expiration_check_ms: i64,
}

impl Machine for TransactionMachine {
    const NAME: &'static str = "transaction coordinator";
    type Settings = TransactionConfig;
    type Request = Request;
    type Reply = Reply;
    type Record = TransactionRecord;
    type Effect = Effect;

    fn new(config: TransactionConfig, now_ms: i64) -> Self {
        Self {
            next_abort_check_ms: now_ms.saturating_add(config.abort_interval_ms),
            next_expiration_check_ms: now_ms.saturating_add(config.expiration_interval_ms),
            transactions: HashMap::new(),
            writings: HashMap::new(),
            config,
        }
    }

    fn replay(&mut self, entry: Entry<TransactionRecord>, _now_ms: i64) {
        // The transaction log itself contains no transactions.
        let Entry::Record(record) = entry else {
            return;
        };
        match record.value {
            Some(value) => self.transactions.insert(record.transactional_id, value),
            None => self.transactions.remove(&record.transactional_id),
        };
    }

    /// Carries out decisions, also those of an earlier coordinator.
    fn loaded(&mut self, _now_ms: i64) -> Decision {
        let ending = self.transactions.iter();
        let ending = ending.filter(|(_, transaction)| transaction.state.is_ending());
        let ending: Vec<String> = ending.map(|(id, _)| id.clone()).collect();
        let effects = ending.iter().filter_map(|id| self.write_markers(id));
        Decision {
            effects: effects.collect(),
            ..Decision::default()
        }
    }

    fn handle(&mut self, request: Request, token: Token, now_ms: i64) -> Decision {
        match request {
            Request::Init {
                transactional_id,
                timeout_ms,
                known,
                new_producer_id,
            } => {
                let decided = self.init(
                    &transactional_id,
                    timeout_ms,
                    known,
                    new_producer_id,
                    now_ms,
                );
                self.changed(transactional_id, decided, token)
            }
            Request::AddPartitions {
                transactional_id,
                producer,
                partitions,
                client_version,
            } => {
                let decided = self.add_partitions(
                    &transactional_id,
                    producer,
                    partitions,
                    client_version,
                    now_ms,
                );
                self.changed(transactional_id, decided, token)
            }
            Request::Verify {
                transactional_id,
                producer,
                partitions,
            } => {
                let verified = self.verify(&transactional_id, producer, partitions);
                Decision::reply(token, Reply::Verified(verified))
            }
            Request::End {
                transactional_id,
                producer,
                committed,
                client_version,
                new_producer_id,
            } => {
                let decided = match client_version >= EPOCH_BUMP_VERSION {
                    true => self.end_and_bump(
                        &transactional_id,
                        producer,
                        committed,
                        client_version,
                        new_producer_id,
                        now_ms,
                    ),
                    false => self.end(
                        &transactional_id,
                        producer,
                        committed,
                        client_version,
                        now_ms,
                    ),
                };
                self.changed(transactional_id, decided, token)
            }
            Request::TimeOut {
                transactional_id,
                new_producer_id,
            } => {
                let late = self.transactions.get(&transactional_id);
                let late = late.filter(|transaction| is_timed_out(transaction, now_ms));
                let decided = match late {
                    Some(late) => Decided::to(late.fenced(new_producer_id, now_ms), Reply::Done),
                    None => Decided::answer(Reply::Done),
                };
                self.changed(transactional_id, decided, token)
            }
            Request::MarkersWritten {
                transactional_id,
                writing,
            } => {
                let is_awaited = self.writings.get(&transactional_id) == Some(&writing);
                let ended = self.transactions.get(&transactional_id);
                let decided = match ended.filter(|_| is_awaited) {
                    Some(ended) => {
                        let completed = ended.completed(now_ms);
                        self.writings.remove(&transactional_id);
                        Decided::to(completed, Reply::Done)
                    }
                    // Ignore a duplicate message, or one from an earlier round of marker writes.
                    None => Decided::answer(Reply::Done),
                };
                self.changed(transactional_id, decided, token)
            }
            Request::Describe(transactional_id) => {
                let found = self.transactions.get(&transactional_id).cloned();
                Decision::reply(token, Reply::Described(found))
            }
            Request::List => {
                let all = self.transactions.iter();
                let all = all.map(|(id, transaction)| Listed {
                    transactional_id: id.clone(),
                    producer_id: transaction.producer_id,
                    state: transaction.state,
                    start_timestamp_ms: transaction.start_timestamp_ms,
                });
                Decision::reply(token, Reply::Listed(all.collect()))
            }
        }
    }

    /// Aborts transactions that have been open for too long, and removes ids that have not been
    /// used for a long time.
    fn tick(&mut self, now_ms: i64) -> Decision {
        let mut decision = Decision::default();
        if now_ms >= self.next_abort_check_ms {
            self.next_abort_check_ms = now_ms.saturating_add(self.config.abort_interval_ms);
            let mut fenced = Vec::new();
            for (transactional_id, transaction) in &mut self.transactions {
                if !is_timed_out(transaction, now_ms) {
                    continue;
                }
                logging::info!(%transactional_id, "a transaction has timed out");
                if transaction.is_epoch_exhausted() {
                    decision.effects.push(Effect::TimeOut {
                        transactional_id: transactional_id.clone(),
                    });
                    continue;
                }
                *transaction = transaction.fenced(NO_PRODUCER_ID, now_ms);
                decision.records.push(TransactionRecord {
                    transactional_id: transactional_id.clone(),
                    value: Some(transaction.clone()),
                });
                fenced.push(transactional_id.clone());
            }
            let effects = fenced.iter().filter_map(|id| self.write_markers(id));
            decision.effects.extend(effects);
        }
        if now_ms >= self.next_expiration_check_ms {
            self.next_expiration_check_ms =
                now_ms.saturating_add(self.config.expiration_interval_ms);
            let oldest_ms = now_ms.saturating_sub(self.config.expiration_ms);
            self.transactions.retain(|transactional_id, transaction| {
                let stays =
                    !transaction.may_expire() || transaction.last_update_timestamp_ms > oldest_ms;
                if !stays {
                    decision.records.push(TransactionRecord {
                        transactional_id: transactional_id.clone(),
                        value: None,
                    });
                }
                stays
            });
        }
        decision
    }

    fn next_deadline(&self) -> i64 {
        self.next_abort_check_ms.min(self.next_expiration_check_ms)
    }
}

/// The new state of a transactional id, if it changes, and the reply.
struct Decided {
    next: Option<Transaction>,
    reply: Reply,
}

impl Decided {
    fn answer(reply: Reply) -> Self {
        Self { next: None, reply }
    }

    fn to(next: Transaction, reply: Reply) -> Self {
        Self {
            next: Some(next),
            reply,
        }
    }

    fn refused(error: ErrorCode) -> Self {
        Self::answer(Reply::Producer(Err(error)))
    }
}

impl TransactionMachine {
    /// Applies `decided` and builds the decision: the reply, a record of any new state, and the
    /// marker writes if the transaction is ending.
    fn changed(&mut self, transactional_id: String, decided: Decided, token: Token) -> Decision {
        let mut decision = Decision::reply(token, decided.reply);
        let Some(next) = decided.next else {
            return decision;
        };
        let is_ending = next.state.is_ending();
        decision.records.push(TransactionRecord {
            transactional_id: transactional_id.clone(),
            value: Some(next.clone()),
        });
        self.transactions.insert(transactional_id.clone(), next);
        if is_ending {
            decision
                .effects
                .extend(self.write_markers(&transactional_id));
        }
        decision
    }

    /// Starts a new round of writing markers for a transaction whose end was decided.
    fn write_markers(&mut self, transactional_id: &str) -> Option<Effect> {
        let transaction = self.transactions.get(transactional_id)?;
        let writing = self.config.writings.fetch_add(1, Ordering::Relaxed);
        self.writings.insert(transactional_id.to_owned(), writing);
        Some(Effect::WriteMarkers {
            transactional_id: transactional_id.to_owned(),
            producer: producer_of(transaction),
            committed: transaction.state == State::PrepareCommit,
            transaction_version: transaction.client_version,
            partitions: transaction.partitions.iter().cloned().collect(),
            writing,
        })
    }

    /// Handles InitProducerId, like Kafka's `prepareInitProducerIdTransit`.
    fn init(
        &self,
        transactional_id: &str,
        timeout_ms: i32,
        known: Option<Producer>,
        new_producer_id: Option<i64>,
        now_ms: i64,
    ) -> Decided {
        let created;
        let current = match (self.transactions.get(transactional_id), new_producer_id) {
            (Some(current), _) => current,
            (None, Some(new_producer_id)) => {
                created = Transaction::new(new_producer_id, now_ms);
                &created
            }
            (None, None) => return Decided::answer(Reply::NeedsProducerId),
        };
        if current.state.is_ending() {
            return Decided::refused(ErrorCode::ConcurrentTransactions);
        }
        let is_current = |known: Producer| {
            // The transactional id is new or has expired, so any producer is accepted.
            current.producer_epoch == NO_PRODUCER_EPOCH
                || known.id == current.producer_id
                // The producer still uses its old id, because the response with the new one was
                // lost.
                || (known.id == current.previous_producer_id && is_epoch_exhausted(known.epoch))
        };
        if known.is_some_and(|known| !is_current(known)) {
            return Decided::refused(ErrorCode::ProducerFenced);
        }
        if current.state == State::Ongoing {
            // Fence the earlier producer and abort its transaction. No producer receives the bumped
            // epoch, because the caller must retry.
            let reply = Reply::Producer(Err(ErrorCode::ConcurrentTransactions));
            return match next_producer_id(current, new_producer_id) {
                Some(next) => Decided::to(current.fenced(next, now_ms), reply),
                None => Decided::answer(Reply::NeedsProducerId),
            };
        }
        let known_epoch = known.map(|known| known.epoch);
        let rotates = current.is_epoch_exhausted()
            && known_epoch.is_none_or(|epoch| epoch == current.producer_epoch);
        let next = match (rotates, new_producer_id) {
            (true, None) => return Decided::answer(Reply::NeedsProducerId),
            (true, Some(new)) => current.rotated(new, timeout_ms, known.is_some(), now_ms),
            (false, _) => match current.initialized(timeout_ms, known_epoch, now_ms) {
                Some(next) => next,
                None => return Decided::refused(ErrorCode::ProducerFenced),
            },
        };
        let producer = producer_of(&next);
        Decided::to(next, Reply::Producer(Ok(Some(producer))))
    }

    /// Handles AddPartitionsToTxn, like Kafka's `handleAddPartitionsToTransaction`.
    fn add_partitions(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<TopicPartition>,
        client_version: i16,
        now_ms: i64,
    ) -> Decided {
        let refused = |error| Decided::answer(Reply::Added(Err(error)));
        let Some(current) = self.transactions.get(transactional_id) else {
            return refused(ErrorCode::InvalidProducerIdMapping);
        };
        // Check this before the id: the producer may already be using `next_producer_id`.
        if current.state.is_ending() {
            return refused(ErrorCode::ConcurrentTransactions);
        }
        if current.producer_id != producer.id {
            return refused(ErrorCode::InvalidProducerIdMapping);
        }
        if current.producer_epoch != producer.epoch {
            return refused(ErrorCode::ProducerFenced);
        }
        let has_all = partitions
            .iter()
            .all(|partition| current.partitions.contains(partition));
        if current.state == State::Ongoing && has_all {
            return Decided::answer(Reply::Added(Ok(())));
        }
        let next = current.with_partitions(partitions, client_version, now_ms);
        Decided::to(next, Reply::Added(Ok(())))
    }

    /// Checks that partitions belong to the open transaction, like Kafka's
    /// `handleVerifyPartitionsInTransaction`.
    fn verify(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<(TopicPartition, Option<ErrorCode>)>, ErrorCode> {
        let current = self.transactions.get(transactional_id);
        let current = current.ok_or(ErrorCode::InvalidProducerIdMapping)?;
        if current.producer_id != producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if current.producer_epoch != producer.epoch {
            return Err(ErrorCode::ProducerFenced);
        }
        if current.state.is_ending() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        let verified = partitions.into_iter().map(|partition| {
            let is_part = current.partitions.contains(&partition);
            let error = (!is_part).then_some(ErrorCode::TransactionAbortable);
            (partition, error)
        });
        Ok(verified.collect())
    }

    /// Handles EndTxn without an epoch bump, like Kafka's `endTransactionWithTV1`. The producer
    /// keeps its epoch, so a retry can be recognised only from the transaction's state.
    fn end(
        &self,
        transactional_id: &str,
        producer: Producer,
        committed: bool,
        client_version: i16,
        now_ms: i64,
    ) -> Decided {
        let Some(current) = self.transactions.get(transactional_id) else {
            return Decided::refused(ErrorCode::InvalidProducerIdMapping);
        };
        if current.producer_id != producer.id {
            return Decided::refused(ErrorCode::InvalidProducerIdMapping);
        }
        if current.producer_epoch != producer.epoch {
            return Decided::refused(ErrorCode::ProducerFenced);
        }
        match (current.state, committed) {
            (State::PrepareCommit | State::PrepareAbort, _) => {
                Decided::refused(ErrorCode::ConcurrentTransactions)
            }
            (State::Ongoing, _) => Decided::to(
                current.prepared(committed, client_version, NO_PRODUCER_ID, now_ms),
                Reply::Producer(Ok(None)),
            ),
            (State::CompleteCommit, true) | (State::CompleteAbort, false) => {
                Decided::answer(Reply::Producer(Ok(None)))
            }
            (State::Empty | State::CompleteCommit | State::CompleteAbort, _) => {
                invalid_end(transactional_id, current, committed)
            }
        }
    }

    /// Handles EndTxn with an epoch bump, like Kafka's `endTransaction`. Every transaction ends
    /// with a new epoch, so a retry is recognised by its old epoch.
    fn end_and_bump(
        &self,
        transactional_id: &str,
        producer: Producer,
        committed: bool,
        client_version: i16,
        new_producer_id: Option<i64>,
        now_ms: i64,
    ) -> Decided {
        let Some(current) = self.transactions.get(transactional_id) else {
            return Decided::refused(ErrorCode::InvalidProducerIdMapping);
        };
        // Check this before the id: the producer may already be using `next_producer_id`.
        if current.state.is_ending() {
            return Decided::refused(ErrorCode::ConcurrentTransactions);
        }
        let is_same_epoch = producer.epoch == current.producer_epoch;
        let repeats_over_rotation = current.previous_producer_id == producer.id
            && producer.epoch == i16::MAX - 1
            && current.producer_epoch == 0;
        let repeats =
            repeats_over_rotation || producer.epoch.checked_add(1) == Some(current.producer_epoch);
        if current.producer_id != producer.id && !repeats_over_rotation {
            return Decided::refused(ErrorCode::InvalidProducerIdMapping);
        }
        let is_complete = matches!(current.state, State::CompleteCommit | State::CompleteAbort);
        if !(is_same_epoch || is_complete && repeats) {
            return Decided::refused(ErrorCode::ProducerFenced);
        }
        match (current.state, committed) {
            (State::CompleteCommit, true) | (State::CompleteAbort, false) if repeats => {
                return Decided::answer(Reply::Producer(Ok(Some(producer_of(current)))));
            }
            (State::CompleteCommit | State::CompleteAbort, _) if repeats => {
                return invalid_end(transactional_id, current, committed);
            }
            (State::Empty | State::CompleteCommit | State::CompleteAbort, true) => {
                return invalid_end(transactional_id, current, committed);
            }
            // Either a transaction is open, or the producer aborts without having added a
            // partition. Both cases bump the epoch.
            _ => {}
        }
        let Some(next) = next_producer_id(current, new_producer_id) else {
            return Decided::answer(Reply::NeedsProducerId);
        };
        let next = current.prepared(committed, client_version, next, now_ms);
        let producer = producer_of(&next.completed(now_ms));
        Decided::to(next, Reply::Producer(Ok(Some(producer))))
    }
}

fn invalid_end(transactional_id: &str, current: &Transaction, committed: bool) -> Decided {
    logging::warn!(%transactional_id, state = current.state.name(), committed, "a transaction cannot end so");
    Decided::refused(ErrorCode::InvalidTxnState)
}

fn producer_of(transaction: &Transaction) -> Producer {
    Producer {
        id: transaction.producer_id,
        epoch: transaction.producer_epoch,
    }
}

/// The producer id to switch to after the transaction, or [`NO_PRODUCER_ID`] to keep the current
/// one. `None` if a new id is needed but was not supplied.
fn next_producer_id(current: &Transaction, new_producer_id: Option<i64>) -> Option<i64> {
    match current.is_epoch_exhausted() {
        true => new_producer_id,
        false => Some(NO_PRODUCER_ID),
    }
}

fn is_timed_out(transaction: &Transaction, now_ms: i64) -> bool {
    let timeout_ms = i64::from(transaction.timeout_ms);
    transaction.state == State::Ongoing
        && transaction.start_timestamp_ms.saturating_add(timeout_ms) < now_ms
}

#[cfg(test)]
#[path = "coordinator_tests.rs"]
mod tests;
