//! The coordinators of all partitions of one internal topic that this broker leads.

use super::clock::Clock;
use super::log::CoordinatorLog;
use super::machine::Machine;
use super::runtime::{self, EffectSink, Envelope, RuntimeSettings};
use std::collections::HashMap;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use tokio::sync::{mpsc, oneshot};

/// The sender for requests to one partition's coordinator.
pub type Mailbox<M> = mpsc::Sender<Envelope<M>>;

/// The coordinators of an internal topic: one task for each partition that this broker leads.
pub struct Coordinators<M: Machine> {
    settings: RuntimeSettings,
    clock: Clock,
    partitions: RwLock<HashMap<i32, Mailbox<M>>>,
    /// Number of partitions of the topic, over which the ids are spread.
    partition_count: AtomicI32,
}

impl<M: Machine> Coordinators<M> {
    /// Creates an empty set of coordinators. `partition_count` is the number of partitions with
    /// which the topic will be created if it does not exist.
    pub fn new(settings: RuntimeSettings, clock: impl Into<Clock>, partition_count: i32) -> Self {
        Self {
            partition_count: AtomicI32::new(partition_count),
            settings,
            clock: clock.into(),
            partitions: RwLock::default(),
        }
    }

    /// Sets the topic's actual partition count. It overrides the configured one, because an id must
    /// map to the same partition for as long as the topic exists.
    pub fn set_partition_count(&self, count: i32) {
        let before = self.partition_count.swap(count, Ordering::Relaxed);
        if before != count {
            logging::warn!(
                topic = count,
                settings = before,
                "the topic of the {}s has another number of partitions than the settings say; the topic's counts",
                M::NAME
            );
        }
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock.clone()
    }

    /// The partition that an id belongs to.
    pub fn partition_for(&self, id: &str) -> i32 {
        partition_for(id, self.partition_count.load(Ordering::Relaxed))
    }

    /// Called when this broker becomes the leader of the partition. Starts the partition's task,
    /// which loads the log first, and replaces a task of an earlier leadership. Must be called
    /// within a tokio runtime.
    ///
    /// `effects` builds the sink for the coordinator's side effects. It is passed a sender for
    /// follow-up requests to that coordinator.
    pub fn become_leader(
        &self,
        partition: i32,
        log: Arc<dyn CoordinatorLog>,
        machine: M::Settings,
        effects: impl FnOnce(mpsc::WeakSender<Envelope<M>>) -> EffectSink<M>,
    ) {
        let (sender, mailbox) = mpsc::channel(self.settings.mailbox_requests_max.max(1));
        tokio::spawn(runtime::run(
            log,
            machine,
            self.settings.clone(),
            self.clock.clone(),
            effects(sender.downgrade()),
            mailbox,
        ));
        self.partitions
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(partition, sender);
    }

    /// Called when this broker no longer leads the partition. Waiting requests get NOT_COORDINATOR.
    pub fn resign(&self, partition: i32) {
        self.partitions
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&partition);
    }

    /// The mailboxes of all coordinators on this broker.
    pub fn all(&self) -> Vec<Mailbox<M>> {
        self.partitions
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }

    /// The partitions whose coordinators are on this broker.
    pub fn partitions(&self) -> Vec<i32> {
        self.partitions
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .keys()
            .copied()
            .collect()
    }

    /// Sends a request to the coordinator of `id`, and returns its reply.
    pub async fn ask_for(&self, id: &str, request: M::Request) -> Result<M::Reply, ErrorCode> {
        self.ask(self.partition_for(id), request).await
    }

    /// Sends a request to a partition's coordinator. Fails with NOT_COORDINATOR if it is not local.
    pub async fn ask(&self, partition: i32, request: M::Request) -> Result<M::Reply, ErrorCode> {
        let mailbox = self
            .partitions
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&partition)
            .cloned();
        ask(mailbox, request).await
    }
}

/// Sends a request to `mailbox` and awaits the reply. Fails with NOT_COORDINATOR if it is gone.
pub async fn ask<M: Machine>(
    mailbox: Option<Mailbox<M>>,
    request: M::Request,
) -> Result<M::Reply, ErrorCode> {
    let mailbox = mailbox.ok_or(ErrorCode::NotCoordinator)?;
    let (answer, reply) = oneshot::channel();
    mailbox
        .send(Envelope { request, answer })
        .await
        .map_err(|_| ErrorCode::NotCoordinator)?;
    // The task ends when its last sender is gone, so do not hold one while waiting.
    drop(mailbox);
    reply.await.map_err(|_| ErrorCode::NotCoordinator)?
}

/// The partition of `count` that an id belongs to: the absolute value of Java's `String.hashCode`,
/// modulo the count.
pub fn partition_for(id: &str, count: i32) -> i32 {
    let hash = id.encode_utf16().fold(0i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    // As in Kafka's `Utils.abs`, `i32::MIN` maps to 0.
    hash.checked_abs().unwrap_or(0) % count.max(1)
}
