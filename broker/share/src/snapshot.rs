//! The durable part of a share-partition's state, which survives a change of leader.
//!
//! ```text
//! key        group, compact string │ topic id, 16 bytes │ partition i32
//! snapshot   start offset i64 │ run count + 1, varint │ runs
//! run        length: high and low 32 bits, a varint each │ deliveries × 4 + state, varint
//! ```

use std::sync::Arc;

use streamgauge_coordinators::coordinator::wire::{Reader, WireError, Writer};
use streamgauge_replica::shard::view::PartitionKey;
use uuid::Uuid;

/// The start offset of a group that has not fetched from the partition yet.
pub const NO_START_OFFSET: i64 = -1;

/// Identifies a share-partition by its group and its topic partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    pub group: Arc<str>,
    pub partition: PartitionKey,
}

/// The durable state of a share-partition, without locks. Offsets after the last run are
/// undelivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The first offset that is not finished.
    pub start_offset: i64,
    /// Contiguous offset ranges from the start offset on.
    pub runs: Vec<Run>,
}

/// Consecutive offsets in the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    pub length: i64,
    pub state: RunState,
    pub deliveries: i16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunState {
    Available,
    /// Accepted or archived.
    Finished,
    /// The record's dead letter has yet to be written.
    Archiving(Cause),
}

/// Why a record gets a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Rejected,
    DeliveryLimit,
}

impl ShareKey {
    pub fn new(group: &str, partition: PartitionKey) -> Self {
        let group = Arc::from(group);
        Self { group, partition }
    }

    pub fn write(&self, out: &mut Writer) {
        out.compact_string(&self.group);
        out.raw(self.partition.topic_id.as_bytes());
        out.int32(self.partition.index);
    }

    pub fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let group = input.compact_string()?;
        let topic_id = Uuid::from_u64_pair(input.int64()? as u64, input.int64()? as u64);
        let index = input.int32()?;
        Ok(Self::new(&group, PartitionKey { topic_id, index }))
    }
}

impl Snapshot {
    /// A snapshot in which nothing from `start_offset` on has been delivered.
    pub fn at(start_offset: i64) -> Self {
        let runs = Vec::new();
        Self { start_offset, runs }
    }

    /// The number of finished offsets after the start offset.
    pub fn finished_count(&self) -> i64 {
        let finished = self.runs.iter().filter(|it| it.state == RunState::Finished);
        finished.map(|run| run.length).sum()
    }

    pub fn write(&self, out: &mut Writer) {
        out.int64(self.start_offset);
        out.unsigned_varint(self.runs.len() as u32 + 1);
        for run in &self.runs {
            let state = match run.state {
                RunState::Available => 0,
                RunState::Finished => 1,
                RunState::Archiving(Cause::Rejected) => 2,
                RunState::Archiving(Cause::DeliveryLimit) => 3,
            };
            out.unsigned_varint((run.length >> 32) as u32);
            out.unsigned_varint(run.length as u32);
            out.unsigned_varint(u32::from(run.deliveries.unsigned_abs()) * 4 + state);
        }
    }

    pub fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let mut snapshot = Self::at(input.int64()?);
        let mut end = snapshot.start_offset;
        for _ in 0..input.compact_count()? {
            let (high, low) = (input.unsigned_varint()?, input.unsigned_varint()?);
            let length = (i64::from(high) << 32) | i64::from(low);
            let next = end.checked_add(length).filter(|next| *next > end);
            end = next.ok_or(WireError::Length)?;
            let packed = input.unsigned_varint()?;
            snapshot.runs.push(Run {
                length,
                state: match packed % 4 {
                    0 => RunState::Available,
                    1 => RunState::Finished,
                    2 => RunState::Archiving(Cause::Rejected),
                    _ => RunState::Archiving(Cause::DeliveryLimit),
                },
                deliveries: i16::try_from(packed / 4).map_err(|_| WireError::Length)?,
            });
        }
        Ok(snapshot)
    }
}
