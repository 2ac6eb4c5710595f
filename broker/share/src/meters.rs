//! What this broker has done for share groups since it started. Most numbers count offsets.

use streamgauge_process::meters::Counter;

use crate::partition::{AckType, Counts};

#[derive(Debug, Default)]
pub struct Meters {
    pub acquired: Counter,
    acknowledged: [Counter; AckType::ALL.len()],
    pub expired: Counter,
    /// Released at the delivery limit.
    pub exhausted: Counter,
    /// Deleted from the log before they were finished.
    pub deleted: Counter,
    pub dead_letters: Counter,
    /// Archived without their dead letter, since its topic cannot take it.
    pub dead_letters_dropped: Counter,
    /// Attempts to write dead letters that have failed and are repeated.
    pub dead_letter_errors: Counter,
    pub state_writes: Counter,
    /// Loads and writes of state that were not committed in time and are repeated.
    pub state_errors: Counter,
}

impl Meters {
    /// By the name of the acknowledgement type.
    pub fn acknowledged(&self) -> [(&'static str, u64); AckType::ALL.len()] {
        AckType::ALL.map(|kind| (kind.name(), self.acknowledged[kind as usize].get()))
    }

    pub(crate) fn add(&self, counts: &Counts) {
        let others = [
            (&self.acquired, counts.acquired),
            (&self.expired, counts.expired),
            (&self.exhausted, counts.exhausted),
            (&self.deleted, counts.deleted),
        ];
        let acknowledged = self.acknowledged.iter().zip(counts.acknowledged);
        for (counter, count) in acknowledged.chain(others).filter(|(_, count)| *count > 0) {
            counter.add(count);
        }
    }
}
