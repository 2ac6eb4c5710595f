//! Appends a merger's exchanges to the internal partitions of later stages, and of its peers.
//!
//! A receiver applies each numbered item of a sender once, and ignores everything after a gap. An
//! exchange therefore needs no producer id: any error ends the task, and the next task resends the
//! output of its replay. A checkpoint must thus wait until the exchanges before it are committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use streamgauge_stream::merge::ExchangeBatch;

use crate::error::JobError;
use crate::partitions::log::{JobLog, LogError};
use crate::state::internal::partials_batch;

/// The maximum number of records in a batch. Each is about 32 KiB.
const RECORDS_MAX: usize = 32;

/// The logs that receive exchanges, keyed by internal partition.
pub type ExchangeLogs = BTreeMap<i32, Arc<dyn JobLog>>;

/// An in-flight append: the batch's size, and a future for its offset.
pub type Appending = (usize, BoxFuture<'static, Result<i64, LogError>>);

#[derive(Default)]
pub struct Exchange {
    logs: ExchangeLogs,
    /// The offset of the last committed batch, by receiver.
    committed: BTreeMap<i32, i64>,
}

impl Exchange {
    pub fn new(logs: ExchangeLogs) -> Exchange {
        let committed = BTreeMap::new();
        Exchange { logs, committed }
    }

    /// Starts appending an exchange to its receiver's log. `result_bytes_max` is forwarded from the
    /// batch that the sender has applied.
    pub fn append(
        &self,
        batch: &ExchangeBatch,
        result_bytes_max: usize,
        now_ms: i64,
    ) -> Result<Vec<Appending>, JobError> {
        let partition = batch.internal_partition;
        let log = self.logs.get(&partition).ok_or_else(|| {
            JobError::Permanent(format!("internal partition {partition} takes no exchanges"))
        })?;
        let result_bytes_max = Some(result_bytes_max).filter(|bytes| *bytes < usize::MAX);
        let append = |records| {
            let batch = partials_batch(records, None, 0, result_bytes_max, now_ms)?;
            Ok((batch.len(), log.append(batch)))
        };
        batch.records.chunks(RECORDS_MAX).map(append).collect()
    }

    /// Records a committed append. Call this in append order. Fails if batches were reordered, as
    /// can happen during a leader change, since the receiver would ignore the one that overtook.
    pub fn note_committed(&mut self, receiver: i32, offset: i64) -> Result<(), JobError> {
        match self.committed.insert(receiver, offset) > Some(offset) {
            true => Err(JobError::Retry(format!(
                "internal partition {receiver} has taken two exchanges out of order"
            ))),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_has_overtaken_another_ends_the_task() {
        let mut exchange = Exchange::default();
        for (receiver, offset) in [(1, 5), (2, 0), (1, 9)] {
            assert_eq!(exchange.note_committed(receiver, offset), Ok(()));
        }
        assert!(exchange.note_committed(1, 7).is_err());
    }
}
