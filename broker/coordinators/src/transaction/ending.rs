//! Carries out what the transaction coordinator has decided and committed: writes the markers of
//! ending transactions, and reports when all of them are written.

use streamgauge_process::backoff::Backoff;
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;

use super::coordinator::{Effect, Request, TransactionMachine};
use super::state::TopicPartition;
use crate::coordinator::coordinators;
use crate::coordinator::runtime::Envelope;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

/// The backoff for retries. It starts short, because a new leader is usually known soon.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// Maximum number of markers of one transaction that are written at the same time.
const MARKERS_AT_A_TIME_MAX: usize = 256;

/// A marker that ends a producer's transaction in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    pub producer_id: i64,
    /// From transaction version 2 on, this is greater than the epoch of the transaction's batches.
    pub producer_epoch: i16,
    /// The leader epoch of the coordinator's partition, used to fence a deposed coordinator.
    pub coordinator_epoch: i32,
    pub committed: bool,
    /// 0 and 1: the client keeps its epoch; 2: the coordinator raises it with each transaction
    /// (KIP-890).
    pub transaction_version: i8,
}

/// The services that the transaction coordinator needs from its broker.
pub trait Surroundings: Send + Sync + 'static {
    /// Writes a marker into a partition, on the broker that leads it. Returns when the marker is
    /// committed.
    fn write_marker(
        &self,
        partition: TopicPartition,
        marker: Marker,
    ) -> BoxFuture<'static, Result<(), ErrorCode>>;
    /// Whether the partition certainly does not exist any more.
    fn is_gone(&self, partition: TopicPartition) -> BoxFuture<'static, bool>;
    /// Allocates a producer id that has never been used.
    fn new_producer_id(&self) -> BoxFuture<'static, Result<i64, ErrorCode>>;
}

/// The tasks of one partition's coordinator in one leader epoch. They are aborted when this is
/// dropped.
pub struct Endings {
    surroundings: Arc<dyn Surroundings>,
    mailbox: mpsc::WeakSender<Envelope<TransactionMachine>>,
    /// The leader epoch of the coordinator's partition.
    coordinator_epoch: i32,
    running: HashMap<String, AbortHandle>,
}

impl Endings {
    pub fn new(
        surroundings: Arc<dyn Surroundings>,
        mailbox: mpsc::WeakSender<Envelope<TransactionMachine>>,
        coordinator_epoch: i32,
    ) -> Self {
        Self {
            surroundings,
            mailbox,
            coordinator_epoch,
            running: HashMap::new(),
        }
    }

    /// Starts the work for an effect. Must be called within a tokio runtime.
    pub fn carry_out(&mut self, effect: Effect) {
        let (surroundings, mailbox) = (Arc::clone(&self.surroundings), self.mailbox.clone());
        let epoch = self.coordinator_epoch;
        let (transactional_id, task) = match effect {
            Effect::TimeOut { transactional_id } => {
                let id = transactional_id.clone();
                let task = tokio::spawn(async move {
                    // On an error, give up: the next timeout check finds the transaction again.
                    if let Ok(new_producer_id) = surroundings.new_producer_id().await {
                        let request = Request::TimeOut {
                            transactional_id,
                            new_producer_id,
                        };
                        let _ = coordinators::ask(mailbox.upgrade(), request).await;
                    }
                });
                (id, task)
            }
            Effect::WriteMarkers {
                transactional_id,
                producer,
                committed,
                transaction_version,
                partitions,
                writing,
            } => {
                let marker = Marker {
                    producer_id: producer.id,
                    producer_epoch: producer.epoch,
                    coordinator_epoch: epoch,
                    committed,
                    transaction_version: i8::try_from(transaction_version).unwrap_or(i8::MAX),
                };
                let id = transactional_id.clone();
                let task = tokio::spawn(async move {
                    if write_all(&surroundings, partitions, marker).await {
                        tell(&mailbox, transactional_id, writing).await;
                    }
                });
                (id, task)
            }
        };
        // Drop the handles of finished tasks, since a handle keeps its task's memory allocated.
        if self.running.len() == self.running.capacity() {
            self.running.retain(|_, task| !task.is_finished());
            self.running.reserve(self.running.len());
        }
        // A coordinator that reloads its log repeats the same effect. Abort the earlier task,
        // because a late marker from it would end the producer's next transaction.
        if let Some(before) = self.running.insert(transactional_id, task.abort_handle()) {
            before.abort();
        }
    }
}

impl Drop for Endings {
    fn drop(&mut self) {
        for task in self.running.values() {
            task.abort();
        }
    }
}

/// Sends `MarkersWritten` to the coordinator, retrying until it succeeds or the coordinator is
/// gone.
async fn tell(
    mailbox: &mpsc::WeakSender<Envelope<TransactionMachine>>,
    transactional_id: String,
    writing: u64,
) {
    let mut backoff = RETRY_BACKOFF;
    loop {
        let request = Request::MarkersWritten {
            transactional_id: transactional_id.clone(),
            writing,
        };
        match coordinators::ask(mailbox.upgrade(), request).await {
            Ok(_) | Err(ErrorCode::NotCoordinator) => return,
            // Retry. If the coordinator reloads its log meanwhile, it has the markers rewritten.
            Err(error) => logging::debug!(?error, "a coordinator did not hear of markers"),
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

/// Writes the marker to all partitions. Returns false if another coordinator has taken over the
/// transaction.
async fn write_all(
    surroundings: &Arc<dyn Surroundings>,
    partitions: Vec<TopicPartition>,
    marker: Marker,
) -> bool {
    let mut waiting = partitions.into_iter();
    let mut writing: FuturesUnordered<_> = waiting
        .by_ref()
        .take(MARKERS_AT_A_TIME_MAX)
        .map(|partition| write(surroundings, partition, marker))
        .collect();
    while let Some(is_written) = writing.next().await {
        if !is_written {
            return false;
        }
        if let Some(partition) = waiting.next() {
            writing.push(write(surroundings, partition, marker));
        }
    }
    true
}

async fn write(
    surroundings: &Arc<dyn Surroundings>,
    partition: TopicPartition,
    marker: Marker,
) -> bool {
    let mut backoff = RETRY_BACKOFF;
    loop {
        let written = surroundings.write_marker(partition.clone(), marker).await;
        match written {
            Ok(()) => return true,
            Err(ErrorCode::TransactionCoordinatorFenced) => {
                logging::info!(
                    ?partition,
                    ?marker,
                    "another coordinator ends this transaction"
                );
                return false;
            }
            Err(ErrorCode::InvalidProducerEpoch) => {
                // The partition has a later epoch of this producer, so the transaction is no longer
                // open there.
                logging::info!(?partition, ?marker, "the producer has gone on already");
                return true;
            }
            Err(ErrorCode::UnknownTopicOrPartition)
                if surroundings.is_gone(partition.clone()).await =>
            {
                return true;
            }
            Err(error) => {
                logging::debug!(?partition, ?marker, ?error, "a marker is tried again");
            }
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}
