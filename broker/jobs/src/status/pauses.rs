//! Tracks why a job's tasks are paused, for its status. A merge task pauses while its state is at
//! its limit, and backpressure soon stops combine too. Nothing is lost, and nothing restarts.
//! Combine itself pauses while it cannot fetch a schema or a record from the remote store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_process::logging;

use super::{JobState, StatusCell};
use crate::partitions::log::Outage;

/// The key in `Pauses::reasons` for a full disk. It sorts after the merge tasks' partitions.
const DISK: i32 = i32::MAX - 1;

/// The reasons why a job's merge tasks are paused, keyed by internal partition.
pub struct Pauses {
    topic: String,
    status: Arc<StatusCell>,
    reasons: Mutex<BTreeMap<i32, String>>,
    /// See [`Pauses::set_cause_of_state`].
    cause_of_state: Mutex<Option<String>>,
}

impl Pauses {
    pub fn new(topic: String, status: Arc<StatusCell>) -> Pauses {
        Pauses {
            topic,
            status,
            reasons: Mutex::default(),
            cause_of_state: Mutex::default(),
        }
    }

    /// Sets the reason why a merge task is paused, or clears it with `None`.
    pub fn set(&self, internal_partition: i32, reason: Option<String>) {
        let is_known = self
            .reasons
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&internal_partition)
            == reason.as_ref();
        if is_known {
            return;
        }
        self.show(|reasons| match reason {
            Some(reason) => drop(reasons.insert(internal_partition, reason)),
            None => drop(reasons.remove(&internal_partition)),
        });
    }

    /// Sets the reason why combine is paused, or clears it with `None`.
    pub fn set_of_combine(&self, reason: Option<String>) {
        const NO_PARTITION: i32 = -1;
        self.set(NO_PARTITION, reason);
    }

    /// Sets the reason while combine waits for the remote store; `None` after a successful read.
    pub(crate) fn set_of_store(&self, reason: Option<String>) {
        const STORE: i32 = -2;
        if let Some(reason) = &reason {
            self.status.note_outage(Outage::RemoteStore, reason);
        }
        self.set(STORE, reason);
    }

    /// Sets the reason while the job waits for a link; `None` once its mirrors are up to date.
    pub(crate) fn set_of_link(&self, reason: Option<String>) {
        // Use the highest key, so that other reasons are shown first: they need an operator.
        self.set(i32::MAX, reason);
    }

    /// Sets the reason if the job's last attempt failed on a full disk; `None` if this one has not.
    pub(crate) fn set_of_disk(&self, reason: Option<String>) {
        self.set(DISK, reason);
    }

    /// Sets an explanation for unusually large state, which is shown while a merge task is paused.
    pub(crate) fn set_cause_of_state(&self, cause: Option<String>) {
        let earlier = std::mem::replace(&mut *self.cause_of_state(), cause.clone());
        if earlier != cause {
            self.show(|_| {});
        }
    }

    pub(crate) fn has_cause_of_state(&self) -> bool {
        self.cause_of_state().is_some()
    }

    fn cause_of_state(&self) -> MutexGuard<'_, Option<String>> {
        let cause = self.cause_of_state.lock();
        cause.unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the job's state to running, unless a task is already paused.
    pub fn show_running(&self) {
        self.show(|_| {});
    }

    fn show(&self, change: impl FnOnce(&mut BTreeMap<i32, String>)) {
        // Hold the lock until the status is set, so that concurrent changes are published in order.
        let mut reasons = self.reasons.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut reasons);
        match reasons.iter().next() {
            Some((partition, reason)) => {
                let reason = match &*self.cause_of_state() {
                    Some(cause) if (0..DISK).contains(partition) => format!("{reason}. {cause}"),
                    _ => reason.clone(),
                };
                if self.status.set(JobState::Waiting, Some(&reason)) {
                    logging::warn!(topic = %self.topic, reason, "aggregation pauses");
                }
            }
            None => {
                if self.status.set(JobState::Running, None) {
                    logging::info!(topic = %self.topic, "aggregation runs");
                }
            }
        }
    }
}
