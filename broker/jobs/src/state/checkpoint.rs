//! Writes checkpoints into the internal partition, and knows when the next one is due.
//!
//! Most checkpoints hold only what has changed since the one before; see [`super::internal`]. A new
//! base is due once the log has got twice as much since the last one as that took. So bases cost at
//! most half as much as everything else in the log, and a restart reads some three times the
//! state.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use streamgauge_aggregator::snapshot::SnapshotChunk;

use super::internal::{CheckpointMeta, chunk_batch};
use super::scan::Chain;
use crate::error::JobError;
use crate::partitions::log::{JobLog, LogError};

/// How many chunks (of 256 KiB) may be unanswered at once.
const IN_FLIGHT_MAX: usize = 8;

/// When checkpoints are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// A checkpoint is due after this many bytes of the internal log, or after twice as many as the
    /// last one took if that is more. A saved group takes as long to restore as a row to replay, so
    /// more checkpoints would hardly shorten a restart.
    pub applied_bytes: usize,
    /// A checkpoint is also due this long after the last one, if anything was applied since.
    pub interval_ms: i64,
    /// Up to this size, a state also waits for as many bytes of the log as it takes in memory.
    /// While a state grows, the last checkpoint says too little about the cost of the next one.
    pub state_bytes_max: usize,
}

impl Default for CheckpointPolicy {
    /// 16 MiB, a minute, 128 MiB.
    fn default() -> CheckpointPolicy {
        CheckpointPolicy {
            applied_bytes: 16 << 20,
            interval_ms: 60_000,
            state_bytes_max: 128 << 20,
        }
    }
}

/// Makes one checkpoint after another.
pub struct Checkpoints {
    policy: CheckpointPolicy,
    log: Arc<dyn JobLog>,
    /// Since the last checkpoint.
    applied_bytes: usize,
    last_bytes: usize,
    last_at_ms: i64,
    /// `None` until there is a checkpoint.
    chain: Option<ChainInLog>,
    writing: Option<Writing>,
}

/// The checkpoints that a restart needs.
struct ChainInLog {
    latest_id: u64,
    /// Where the base begins.
    base_offset: i64,
    base_bytes: usize,
    /// The bytes that the log got since, from combine and from checkpoints.
    later_bytes: usize,
}

/// A checkpoint that is not complete yet.
struct Writing {
    id: u64,
    is_base: bool,
    /// The state has everything below this offset.
    state_offset: i64,
    /// Where the checkpoint begins, once that is known.
    offset: Option<i64>,
    bytes: usize,
    next_number: u32,
    has_last_chunk: bool,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<i64, LogError>>>,
    cutting: Option<BoxFuture<'static, Result<(), LogError>>>,
}

impl Checkpoints {
    /// `chain` is what the state was restored from.
    pub fn new(
        policy: CheckpointPolicy,
        log: Arc<dyn JobLog>,
        chain: Option<&Chain>,
        now_ms: i64,
    ) -> Checkpoints {
        Checkpoints {
            policy,
            log,
            applied_bytes: 0,
            last_bytes: chain.map_or(0, |chain| chain.latest().bytes),
            last_at_ms: now_ms,
            // Changes cannot follow a legacy checkpoint, so the next one is a base.
            chain: chain
                .filter(|chain| !chain.latest().meta.start.is_legacy())
                .map(|chain| ChainInLog {
                    latest_id: chain.latest().meta.id,
                    base_offset: chain.base().offset,
                    base_bytes: chain.base().bytes,
                    later_bytes: chain.later_bytes(),
                }),
            writing: None,
        }
    }

    pub fn note_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes;
        if let Some(chain) = &mut self.chain {
            chain.later_bytes += bytes;
        }
    }

    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub fn is_due(&self, state_bytes: usize, now_ms: i64) -> bool {
        let bytes = self
            .policy
            .applied_bytes
            .max(self.last_bytes.saturating_mul(2))
            .max(state_bytes.min(self.policy.state_bytes_max));
        !self.is_writing()
            && self.is_wanted()
            && (self.applied_bytes >= bytes || now_ms >= self.due_at_ms())
    }

    /// True if anything was applied since the last checkpoint.
    pub fn is_wanted(&self) -> bool {
        self.applied_bytes > 0
    }

    /// When the interval since the last checkpoint is over.
    pub fn due_at_ms(&self) -> i64 {
        self.last_at_ms.saturating_add(self.policy.interval_ms)
    }

    /// The checkpoint whose changes the next one is to hold; `None` if the next one is to be a
    /// base.
    pub fn predecessor(&self) -> Option<u64> {
        let chain = self.chain.as_ref()?;
        let is_long = chain.later_bytes >= chain.base_bytes.saturating_mul(2);
        // Another broker that also ran the job may have cut the log for its own chain.
        let is_cut = self.log.start_offset() > chain.base_offset;
        (!is_long && !is_cut).then_some(chain.latest_id)
    }

    /// Begins to write a checkpoint. Its chunks follow; see [`Checkpoints::wants_chunk`].
    pub fn begin(&mut self, meta: &CheckpointMeta, now_ms: i64) -> Result<(), JobError> {
        assert!(!self.is_writing(), "a checkpoint within another");
        let batch = meta.to_batch(now_ms)?;
        let mut writing = Writing {
            id: meta.id,
            is_base: meta.after.is_none(),
            state_offset: meta.state_offset,
            offset: None,
            bytes: batch.len(),
            next_number: 0,
            has_last_chunk: false,
            in_flight: FuturesOrdered::new(),
            cutting: None,
        };
        writing.in_flight.push_back(self.log.append(batch));
        self.writing = Some(writing);
        self.last_at_ms = now_ms;
        self.applied_bytes = 0;
        Ok(())
    }

    /// True if the checkpoint that is being written can take a chunk now.
    pub fn wants_chunk(&self) -> bool {
        let writing = self.writing.as_ref();
        writing.is_some_and(|writing| {
            !writing.has_last_chunk && writing.in_flight.len() < IN_FLIGHT_MAX
        })
    }

    pub fn add_chunk(&mut self, chunk: &SnapshotChunk, now_ms: i64) -> Result<(), JobError> {
        if let Some(writing) = &mut self.writing {
            let batch = chunk_batch(writing.id, writing.next_number, chunk, now_ms)?;
            writing.next_number += 1;
            writing.has_last_chunk = chunk.is_last;
            writing.bytes += batch.len();
            writing.in_flight.push_back(self.log.append(batch));
        }
        Ok(())
    }

    /// Waits for the next answer. After the last one, moves the start of the log up to what a
    /// restart needs. Poll this only while a checkpoint is being written. The future may be dropped
    /// at any await.
    pub async fn advance(&mut self) -> Result<(), JobError> {
        let Some(writing) = &mut self.writing else {
            return Ok(());
        };
        if let Some(answer) = writing.in_flight.next().await {
            let offset = answer
                .map_err(|error| JobError::retry("a checkpoint cannot be appended", error))?;
            writing.offset.get_or_insert(offset);
        }
        if !writing.has_last_chunk || !writing.in_flight.is_empty() {
            return Ok(());
        }
        let offset = writing.offset.unwrap_or(writing.state_offset);
        let base_offset = match &self.chain {
            Some(chain) if !writing.is_base => chain.base_offset,
            _ => offset,
        };
        let log = &self.log;
        let needed_from = base_offset.min(writing.state_offset);
        let cutting = writing
            .cutting
            .get_or_insert_with(|| log.delete_records(needed_from));
        cutting
            .await
            .map_err(|error| JobError::retry("the internal log cannot be cut", error))?;
        if let Some(writing) = self.writing.take() {
            self.complete(&writing, base_offset);
        }
        Ok(())
    }

    fn complete(&mut self, writing: &Writing, base_offset: i64) {
        self.last_bytes = writing.bytes;
        match &mut self.chain {
            Some(chain) if !writing.is_base => {
                chain.latest_id = writing.id;
                chain.later_bytes += writing.bytes;
            }
            chain => {
                *chain = Some(ChainInLog {
                    latest_id: writing.id,
                    base_offset,
                    base_bytes: writing.bytes,
                    // Little was applied since it began.
                    later_bytes: self.applied_bytes,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_util::memory::MemoryLog;

    #[test]
    fn a_large_state_waits_for_more_of_the_log_but_not_beyond_its_bound_or_the_interval() {
        let policy = CheckpointPolicy {
            applied_bytes: 10,
            interval_ms: 1_000,
            state_bytes_max: 100,
        };
        let mut checkpoints = Checkpoints::new(policy, Arc::new(MemoryLog::default()), None, 0);
        checkpoints.note_applied(50);
        assert!(checkpoints.is_due(50, 0));
        assert!(!checkpoints.is_due(51, 0));
        assert!(checkpoints.is_due(51, 1_000));
        checkpoints.note_applied(50);
        assert!(checkpoints.is_due(usize::MAX, 0));
    }
}
