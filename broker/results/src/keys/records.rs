//! Reads the records at the offsets that an index has found.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, Pieces, ReadError};
use streamgauge_protocol::memory::Wait;

use super::runs::{Entry, RowId};
use crate::ResultsError;
use crate::page::Order;
use crate::topic::ResultTopic;

/// The most records that one request reads by their offsets.
const READS_MAX: usize = 16_384;

/// Reads the last record of each row and window that the index has matched to the requested keys.
pub(crate) struct Candidates {
    topic: Arc<ResultTopic>,
    logs: Arc<[PartitionReader]>,
    /// The entries still to read, in reverse order.
    entries: Vec<Entry>,
    /// For each row, ignoring its window: an offset whose record was found to be removed.
    removed: HashMap<(u64, i32, u32), i64>,
    reads: usize,
    /// For each partition, the offsets that the index covers.
    pub offsets: Vec<Range<i64>>,
    /// False if a record with another key in its value may replace one of the candidates.
    pub are_regular: bool,
}

/// The outcome of [`Candidates::next`].
pub(crate) enum Next {
    /// A partition, and a batch with one record.
    Record(i32, Bytes),
    End,
    /// There are too many records to read by offset, so the caller must scan the log.
    TooMany,
}

impl Candidates {
    pub(super) fn new(
        topic: Arc<ResultTopic>,
        logs: Arc<[PartitionReader]>,
        mut entries: Vec<Entry>,
        offsets: Vec<Range<i64>>,
        are_regular: bool,
    ) -> Candidates {
        entries.retain(|(id, offset)| {
            (offsets.get(id.partition as usize)).is_some_and(|it| it.contains(offset))
        });
        entries.sort_unstable_by_key(|(id, offset)| (id.window_end, -id.partition, *offset));
        Candidates {
            topic,
            logs,
            entries,
            removed: HashMap::new(),
            reads: 0,
            offsets,
            are_regular,
        }
    }

    /// Keeps only the windows that end after `after_ms` and at or before `until_ms`, and sets their
    /// order. Without this call, the newest comes first.
    pub fn select_windows(&mut self, after_ms: i64, until_ms: i64, order: Order) {
        (self.entries).retain(|(id, _)| id.window_end > after_ms && id.window_end <= until_ms);
        if order == Order::OldestFirst {
            self.entries.reverse();
        }
    }

    /// Drops the windows that follow `window_end` in `order`.
    pub fn end_with(&mut self, window_end: i64, order: Order) {
        let dropped = self.entries.partition_point(|(id, _)| match order {
            Order::NewestFirst => id.window_end < window_end,
            Order::OldestFirst => id.window_end > window_end,
        });
        self.entries.drain(..dropped);
    }

    pub async fn next(&mut self) -> Result<Next, ResultsError> {
        while let Some((id, offset)) = self.entries.pop() {
            let RowId {
                key,
                partition,
                row,
                ..
            } = id;
            // Skip offsets below one known to be removed: compaction and retention remove a key's
            // records oldest first.
            let removed = self.removed.entry((key, partition, row)).or_insert(-1);
            let log = self.logs.get(partition as usize);
            let Some(log) = log.filter(|_| offset > *removed) else {
                continue;
            };
            self.reads += 1;
            if self.reads > READS_MAX {
                return Ok(Next::TooMany);
            }
            let read = read_record(log, offset).await;
            match read.map_err(|error| self.topic.unreadable(partition, error))? {
                Some((_, Some(batch))) => return Ok(Next::Record(partition, batch)),
                _ => *removed = offset,
            }
        }
        Ok(Next::End)
    }
}

/// Returns the leader epoch of the first batch at or after `offset`, and the record at `offset` as
/// a batch of its own, if it still exists.
pub(super) async fn read_record(
    log: &PartitionReader,
    offset: i64,
) -> Result<Option<(i32, Option<Bytes>)>, LogError> {
    let chunk = match log.read(offset, 1).await {
        Err(LogError::OutOfRange { start_offset, .. }) if offset < start_offset => return Ok(None),
        read => read?,
    };
    // Let other tasks run, since reads from memory never yield.
    tokio::task::consume_budget().await;
    for batch in chunk.slices.into_iter().flat_map(BatchIter::new) {
        let (header, batch) = batch.map_err(LogError::of_batch)?;
        if header.is_internal() || header.last_offset() < offset {
            continue;
        }
        let record = match header.base_offset <= offset && !header.is_control() {
            true => record_in(&batch, offset).map_err(LogError::of_batch)?,
            false => None,
        };
        return Ok(Some((header.partition_leader_epoch, record)));
    }
    Ok(None)
}

/// Extracts the record at `offset` as a batch of its own. The batch's other records, which may be
/// thousands, are not decoded.
fn record_in(batch: &Bytes, offset: i64) -> Result<Option<Bytes>, ReadError> {
    for piece in Pieces::open(batch, Wait::Never)? {
        let piece = piece?;
        let mut records = piece.iter();
        let found = records.find(|it| !it.as_ref().is_ok_and(|it| it.offset < offset));
        match found.transpose()? {
            Some(record) if record.offset == offset => {
                let headers = record.headers.collect::<Result<Vec<_>, _>>()?;
                let mut alone = BatchBuilder::new().base_offset(offset);
                alone.push(record.timestamp, record.key, record.value, &headers);
                return Ok(Some(alone.build()?));
            }
            Some(_) => break,
            None => {}
        }
    }
    Ok(None)
}
