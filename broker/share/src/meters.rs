//! This broker's share group counters since it started. Most of them count offsets.

use streamgauge_process::meters::Counter;

use crate::partition::{AckType, Counts};

#[derive(Debug, Default)]
pub struct Meters {
    pub acquired: Counter,
    acknowledged: [Counter; AckType::ALL.len()],
    pub expired: Counter,
    /// Offsets that were released after reaching the delivery limit.
    pub exhausted: Counter,
    /// Offsets that were deleted from the log before they were finished.
    pub deleted: Counter,
    pub dead_letters: Counter,
    /// Records archived without a dead letter, because the dead-letter topic cannot accept it.
    pub dead_letters_dropped: Counter,
    /// Failed attempts to write dead letters, which are retried.
    pub dead_letter_errors: Counter,
    pub state_writes: Counter,
    /// Loads and writes of state that timed out and were retried.
    pub state_errors: Counter,
}

impl Meters {
    /// The number of acknowledged offsets for each acknowledgement type, with the type's name.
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
