//! The transaction coordinator of a broker.
//!
//! A transactional id belongs to one partition of `__transaction_state`, by the hash of its name,
//! and is served by the leader of that partition.

use streamgauge_config::BrokerConfig;
use streamgauge_protocol::error::ErrorCode;

use super::coordinator::{Listed, Producer, Reply, Request, TransactionConfig, TransactionMachine};
use super::ending::{Endings, Surroundings};
use super::state::{TopicPartition, Transaction};
use crate::coordinator::clock::{Clock, shift};
use crate::coordinator::coordinators::{self, Coordinators};
use crate::coordinator::log::CoordinatorLog;
use crate::coordinator::runtime::RuntimeSettings;
use std::sync::{Arc, OnceLock};

/// The size limit of one append. Transaction records are small unless they list many partitions.
const APPEND_BYTES_MAX: usize = 512 * 1_024;
const MAILBOX_REQUESTS_MAX: usize = 1_024;

/// The coordinators of all `__transaction_state` partitions that this broker leads.
pub struct TransactionCoordinator {
    config: TransactionConfig,
    timeout_ms_max: i32,
    clock: Clock,
    coordinators: Coordinators<TransactionMachine>,
    /// Set by `connect` once the broker has been constructed.
    surroundings: OnceLock<Arc<dyn Surroundings>>,
}

impl TransactionCoordinator {
    /// A coordinator that leads no partition yet.
    pub fn new(config: &BrokerConfig, clock: Clock) -> Self {
        let settings = RuntimeSettings {
            append_bytes_max: APPEND_BYTES_MAX,
            commit_timeout_ms: config.request_timeout_ms,
            mailbox_requests_max: MAILBOX_REQUESTS_MAX,
        };
        Self {
            config: TransactionConfig {
                writings: Arc::default(),
                abort_interval_ms: config.transaction_abort_interval_ms,
                expiration_ms: config.transactional_id_expiration_ms,
                expiration_interval_ms: config.transactional_id_expiration_interval_ms,
            },
            timeout_ms_max: config.transaction_max_timeout_ms,
            coordinators: Coordinators::new(
                settings,
                clock.clone(),
                config.transaction_state_log_num_partitions,
            ),
            surroundings: OnceLock::new(),
            clock,
        }
    }

    /// Gives the coordinator access to the cluster. Called once, at start. Until then the
    /// coordinator leads no partition.
    pub fn connect(&self, surroundings: Arc<dyn Surroundings>) {
        // A second call changes nothing.
        let _ = self.surroundings.set(surroundings);
    }

    /// Called when this broker becomes the leader of the partition, in this epoch; see
    /// [`Coordinators::become_leader`].
    pub fn become_leader(&self, partition: i32, epoch: i32, log: Arc<dyn CoordinatorLog>) {
        let Some(surroundings) = self.surroundings.get().cloned() else {
            return;
        };
        let config = self.config.clone();
        self.coordinators
            .become_leader(partition, log, config, |mailbox| {
                let mut endings = Endings::new(surroundings, mailbox, epoch);
                Box::new(move |effect| endings.carry_out(effect))
            });
    }

    /// Called when this broker no longer leads the partition. Waiting requests get NOT_COORDINATOR.
    pub fn resign(&self, partition: i32) {
        self.coordinators.resign(partition);
    }

    /// The partition of a transactional id.
    pub fn partition_for(&self, transactional_id: &str) -> i32 {
        self.coordinators.partition_for(transactional_id)
    }

    /// See [`Coordinators::set_partition_count`].
    pub fn set_partition_count(&self, count: i32) {
        self.coordinators.set_partition_count(count);
    }

    async fn ask(&self, transactional_id: &str, request: Request) -> Result<Reply, ErrorCode> {
        self.coordinators.ask_for(transactional_id, request).await
    }

    /// Initialises the producer of a transactional id, for the first time or again.
    pub async fn init(
        &self,
        transactional_id: &str,
        timeout_ms: i32,
        known: Option<Producer>,
    ) -> Result<Producer, ErrorCode> {
        if transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        if !(1..=self.timeout_ms_max).contains(&timeout_ms) {
            return Err(ErrorCode::InvalidTransactionTimeout);
        }
        let request = |new_producer_id| Request::Init {
            transactional_id: transactional_id.to_owned(),
            timeout_ms,
            known,
            new_producer_id,
        };
        let producer = self.producer(transactional_id, request).await?;
        producer.ok_or(ErrorCode::UnknownServerError)
    }

    /// Ends a transaction. From [`super::state::EPOCH_BUMP_VERSION`], returns the id and epoch that
    /// the producer must use next.
    pub async fn end(
        &self,
        transactional_id: &str,
        producer: Producer,
        committed: bool,
        client_version: i16,
    ) -> Result<Option<Producer>, ErrorCode> {
        if transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let request = |new_producer_id| Request::End {
            transactional_id: transactional_id.to_owned(),
            producer,
            committed,
            client_version,
            new_producer_id,
        };
        self.producer(transactional_id, request).await
    }

    /// Sends the request, and sends it again with a new producer id if one is needed.
    async fn producer(
        &self,
        transactional_id: &str,
        request: impl Fn(Option<i64>) -> Request,
    ) -> Result<Option<Producer>, ErrorCode> {
        let mut reply = self.ask(transactional_id, request(None)).await?;
        if matches!(reply, Reply::NeedsProducerId) {
            let surroundings = self.surroundings.get();
            let surroundings = surroundings.ok_or(ErrorCode::CoordinatorNotAvailable)?;
            let new_producer_id = surroundings.new_producer_id().await?;
            let again = request(Some(new_producer_id));
            reply = self.ask(transactional_id, again).await?;
        }
        match reply {
            Reply::Producer(result) => result,
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Adds partitions to a producer's transaction, and begins one if none is open.
    pub async fn add_partitions(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<TopicPartition>,
        client_version: i16,
    ) -> Result<(), ErrorCode> {
        if transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let request = Request::AddPartitions {
            transactional_id: transactional_id.to_owned(),
            producer,
            partitions,
            client_version,
        };
        match self.ask(transactional_id, request).await? {
            Reply::Added(result) => result,
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Checks that partitions belong to the producer's open transaction. Returns each partition
    /// with its error, or with `None` if it belongs.
    pub async fn verify(
        &self,
        transactional_id: &str,
        producer: Producer,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<(TopicPartition, Option<ErrorCode>)>, ErrorCode> {
        if transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let request = Request::Verify {
            transactional_id: transactional_id.to_owned(),
            producer,
            partitions,
        };
        match self.ask(transactional_id, request).await? {
            Reply::Verified(result) => result,
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// The state of a transactional id, with its timestamps converted to wall-clock time.
    pub async fn describe(&self, transactional_id: &str) -> Result<Transaction, ErrorCode> {
        if transactional_id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let request = Request::Describe(transactional_id.to_owned());
        match self.ask(transactional_id, request).await? {
            Reply::Described(found) => {
                let mut found = found.ok_or(ErrorCode::TransactionalIdNotFound)?;
                found.shift_times(self.clock.wall_ahead_ms());
                Ok(found)
            }
            _ => Err(ErrorCode::UnknownServerError),
        }
    }

    /// Lists the transactional ids that this broker coordinates, with wall-clock timestamps.
    pub async fn list(&self) -> Result<Vec<Listed>, ErrorCode> {
        let mut all = Vec::new();
        for mailbox in self.coordinators.all() {
            match coordinators::ask(Some(mailbox), Request::List).await {
                Ok(Reply::Listed(listed)) => all.extend(listed),
                Ok(_) => return Err(ErrorCode::UnknownServerError),
                // The partition has moved meanwhile, and is listed by its new leader.
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => return Err(error),
            }
        }
        let wall_ahead_ms = self.clock.wall_ahead_ms();
        for listed in &mut all {
            shift(&mut listed.start_timestamp_ms, wall_ahead_ms);
        }
        Ok(all)
    }
}

#[cfg(test)]
#[path = "service_tests.rs"]
mod tests;
