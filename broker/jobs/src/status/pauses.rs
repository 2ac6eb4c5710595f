//! The pauses of a job's merge tasks, for the job's status. A merge task pauses while its state is
//! at its limit. It then applies nothing more, so combine soon stops reading too. Nothing is lost,
//! and nothing restarts. Combine itself pauses while it cannot get a schema or a remote record.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_process::logging;

use super::{JobState, StatusCell};
use crate::partitions::log::Outage;

/// Stands for a partition, after those of the merge tasks.
const DISK: i32 = i32::MAX - 1;

/// Why merge tasks of a job pause, by internal partition.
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

    /// Notes that a merge task pauses, or with `None` that it goes on.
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

    /// Notes that combine pauses, or with `None` that it goes on.
    pub fn set_of_combine(&self, reason: Option<String>) {
        const NO_PARTITION: i32 = -1;
        self.set(NO_PARTITION, reason);
    }

    /// Notes that combine waits for the remote store, or with `None` that it has read from there.
    pub(crate) fn set_of_store(&self, reason: Option<String>) {
        const STORE: i32 = -2;
        if let Some(reason) = &reason {
            self.status.note_outage(Outage::RemoteStore, reason);
        }
        self.set(STORE, reason);
    }

    /// Notes that the job waits for a link, or with `None` that its mirrors are up to date.
    pub(crate) fn set_of_link(&self, reason: Option<String>) {
        // Other reasons come first, since they need an operator.
        self.set(i32::MAX, reason);
    }

    /// Notes that a full disk has refused the job's last attempt, or with `None` that this one has
    /// not been refused.
    pub(crate) fn set_of_disk(&self, reason: Option<String>) {
        self.set(DISK, reason);
    }

    /// Notes why the state may be larger than usual. It is shown while a merge task pauses.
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

    /// Shows that the job runs, unless a merge task pauses already.
    pub fn show_running(&self) {
        self.show(|_| {});
    }

    fn show(&self, change: impl FnOnce(&mut BTreeMap<i32, String>)) {
        // The lock is held until the status is set, so that the last change is the one that stays.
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
