//! Deletes the rows that earlier versions have left in a topic that a reset computes anew.
//!
//! Each key whose last record is a row of an earlier version gets a tombstone. Those versions have
//! ended, so these keys and their order are fixed, and the tombstones are the records of one
//! idempotent producer. A broker that is deposed while it clears can therefore only repeat what its
//! successor has written, and never deletes a row of the new version.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_engine::row_id::{REPLACES_HEADER, has_row_id};
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, Header, Pieces, RecordRef};

use crate::error::JobError;
use crate::merge::output::{producer_id, without_generation};
use crate::partitions::log::JobLog;
use crate::spec::{JobContext, JobSpec};

/// The memory for the keys of one pass over a partition. More keys take more passes.
const KEYS_BYTES_MAX: usize = if cfg!(test) { 200 } else { 32 << 20 };
const KEY_OVERHEAD_BYTES: usize = 80;
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

/// The kind of output whose producer id writes the tombstones. Late records go to another topic.
pub(super) const LATE: usize = 1;

pub(super) fn result_log(
    job: &JobContext,
    spec: &JobSpec,
    partition: i32,
) -> Result<Arc<dyn JobLog>, JobError> {
    let offline = || format!("partition {partition} of '{}' is offline", spec.name);
    (job.cluster.log(spec.derived.topic_id, partition)).ok_or_else(|| JobError::Retry(offline()))
}

/// Clears one partition of a derived topic for the version with this first producer id.
pub async fn clear(log: &Arc<dyn JobLog>, first_producer_id: i64) -> Result<(), JobError> {
    let producer_id = producer_id(first_producer_id, 0, LATE);
    let mut from = Bytes::new();
    loop {
        // The sequence comes first. If another broker appends after it, the log refuses ours.
        let last = log.last_sequence(producer_id).await?;
        log.catch_up().await?;
        let rows = Rows::read(log, first_producer_id, from).await?;
        if log.last_sequence(producer_id).await? != last {
            let reason = "another broker deletes the rows of the earlier version";
            return Err(JobError::Retry(reason.to_owned()));
        }
        let mut sequence = last.map_or(0, next_sequence);
        let mut keys = rows.by_key.iter().peekable();
        while keys.peek().is_some() {
            let mut batch = BatchBuilder::new().producer(producer_id, 0, sequence);
            while batch.size_in_bytes() < BATCH_BYTES_MAX
                && let Some((key, Row { timestamp, json })) = keys.next()
            {
                let replaced = json.as_deref().map(|json| Header {
                    key: REPLACES_HEADER,
                    value: Some(json),
                });
                batch.push(*timestamp, Some(key), None, replaced.as_slice());
                sequence = next_sequence(sequence);
            }
            let batch = batch.build();
            let batch = batch.map_err(|error| JobError::retry("rows cannot be deleted", error))?;
            log.append(batch).await?;
        }
        match rows.until {
            Some(until) => from = until,
            None => return Ok(()),
        }
    }
}

/// Clears one partition of rows that were appended. `internal` is the new version's first log.
pub async fn delete_records(
    log: &Arc<dyn JobLog>,
    internal: &Arc<dyn JobLog>,
) -> Result<(), JobError> {
    log.catch_up().await?;
    let end = log.high_watermark();
    // The version writes its start mark before any row, also on another broker.
    internal.catch_up().await?;
    if internal.high_watermark() > 0 {
        return Err(JobError::Retry(
            "another broker has begun the version".to_owned(),
        ));
    }
    Ok(log.delete_records(end).await?)
}

pub(super) fn next_sequence(sequence: i32) -> i32 {
    sequence.wrapping_add(1) & i32::MAX
}

/// The rows of earlier versions in a range of keys.
#[derive(Default)]
struct Rows {
    by_key: BTreeMap<Bytes, Row>,
    bytes: usize,
    /// The first key that did not fit.
    until: Option<Bytes>,
}

/// What a tombstone repeats of its row.
struct Row {
    /// It names the window for a rollup.
    timestamp: i64,
    /// For a single row, which charts and rules take back by its columns.
    json: Option<Bytes>,
}

impl Row {
    fn of(record: &RecordRef<'_>) -> Option<Row> {
        let value = record.value?;
        let has_json = record.key.is_some_and(has_row_id) && value.starts_with(b"{");
        Some(Row {
            timestamp: record.timestamp,
            json: has_json.then(|| Bytes::copy_from_slice(value)),
        })
    }

    fn bytes(&self, key: &[u8]) -> usize {
        key.len() + self.json.as_ref().map_or(0, Bytes::len) + KEY_OVERHEAD_BYTES
    }
}

impl Rows {
    async fn read(
        log: &Arc<dyn JobLog>,
        first_producer_id: i64,
        from: Bytes,
    ) -> Result<Rows, JobError> {
        let mut rows = Rows::default();
        visit_records(
            &**log,
            log.start_offset()..log.stable_offset(),
            |producer_id, record| {
                if let Some(key) = record.key.filter(|key| **key >= *from) {
                    // The cluster gives out producer ids in ascending order.
                    let earlier = (producer_id < first_producer_id).then_some(record);
                    rows.set(key, earlier.and_then(Row::of));
                }
            },
        )
        .await?;
        Ok(rows)
    }

    fn set(&mut self, key: &[u8], row: Option<Row>) {
        if let Some(replaced) = self.by_key.remove(key) {
            self.bytes -= replaced.bytes(key);
        }
        let is_in_range = self.until.as_deref().is_none_or(|until| key < until);
        if let Some(row) = row.filter(|_| is_in_range) {
            self.bytes += row.bytes(key);
            self.by_key.insert(Bytes::copy_from_slice(key), row);
        }
        while self.bytes > KEYS_BYTES_MAX
            && self.by_key.len() > 1
            && let Some((last, row)) = self.by_key.pop_last()
        {
            self.bytes -= row.bytes(&last);
            self.until = Some(last);
        }
    }
}

/// Passes on the records at these offsets, each with the first generation of its producer id.
pub(super) async fn visit_records(
    log: &dyn JobLog,
    offsets: Range<i64>,
    mut visit: impl FnMut(i64, &RecordRef<'_>),
) -> Result<(), JobError> {
    let mut offset = offsets.start.max(log.start_offset());
    while offset < offsets.end {
        let chunk = log.read(offset, READ_BYTES_MAX).await?;
        for batch in chunk.slices.iter().cloned().flat_map(BatchIter::new) {
            let (header, batch) = batch.map_err(unreadable)?;
            if header.is_internal() || header.is_control() {
                continue;
            }
            for piece in Pieces::open_waiting(&batch).await.map_err(unreadable)? {
                for record in piece.map_err(unreadable)?.iter() {
                    let record = record.map_err(unreadable)?;
                    if offsets.contains(&record.offset) {
                        visit(without_generation(header.producer_id), &record);
                    }
                }
            }
        }
        offset = match chunk.read_to(offset) {
            next if next > offset => next,
            _ => return Err(unreadable("the partition's leader has changed")),
        };
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn unreadable(error: impl std::fmt::Display + 'static) -> JobError {
    JobError::retry("the rows of the earlier version cannot be read", error)
}
