//! Deletes or replaces the rows of earlier versions in a topic that a reset recomputes.
//!
//! For each key, this writes its last row from the staging topic, if any, or else a tombstone if
//! its last record is a row of an earlier version. Those versions have ended and the new one is
//! paused, so the keys and their order are fixed, and one idempotent producer writes all records. A
//! deposed leader can therefore only repeat its successor's writes, and never overwrites a later
//! row of the new version.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_physical_plan::row_id::{REPLACES_HEADER, has_row_id};
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, Header, Pieces, RecordRef};
use streamgauge_protocol::compression::Compression;

use crate::error::JobError;
use crate::merge::output::{producer_id, without_generation};
use crate::partitions::cluster::TopicInfo;
use crate::partitions::log::JobLog;
use crate::spec::{JobContext, JobSpec};

/// The memory for the rows of one pass over a partition. More rows take more passes.
const KEYS_BYTES_MAX: usize = if cfg!(test) { 600 } else { 64 << 20 };
const KEY_OVERHEAD_BYTES: usize = 200;
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;
const READ_BYTES_MAX: usize = 256 << 10;

/// The output kind whose producer id is reused here. Its own late records go to another topic.
pub(super) const LATE: usize = 1;

pub(super) fn result_log(
    job: &JobContext,
    spec: &JobSpec,
    partition: i32,
) -> Result<Arc<dyn JobLog>, JobError> {
    let offline = || format!("partition {partition} of '{}' is offline", spec.name);
    (job.cluster.log(spec.derived.topic_id, partition)).ok_or_else(|| JobError::Retry(offline()))
}

pub(super) fn staged_log(
    job: &JobContext,
    staging: TopicInfo,
    partition: i32,
) -> Result<Arc<dyn JobLog>, JobError> {
    let offline = || JobError::Retry("the staging topic is offline".to_owned());
    (job.cluster.log(staging.topic_id, partition)).ok_or_else(offline)
}

/// Writes tombstones for a derived partition's rows from producers before `first_producer_id`.
pub async fn clear(log: &Arc<dyn JobLog>, first_producer_id: i64) -> Result<(), JobError> {
    let replacement = Replacement {
        log,
        staged: None,
        first_producer_id,
        compression: (Compression::None, None),
    };
    replacement.write(|_| true).await
}

/// Replaces all rows of the derived topic with those of the staging topic.
pub(super) async fn replace_rows(
    job: &JobContext,
    spec: &JobSpec,
    staging: TopicInfo,
) -> Result<(), JobError> {
    // If keys change partitions, write all tombstones in a first round, so that a key is deleted in
    // its old partition before it appears in the new one.
    let rounds: [fn(&Key) -> bool; 2] = [|key| key.staged.is_none(), |_| true];
    for is_due in rounds
        .into_iter()
        .skip(usize::from(!spec.version.moves_keys()))
    {
        for partition in 0..staging.partitions {
            let replacement = Replacement {
                log: &result_log(job, spec, partition)?,
                staged: Some(staged_log(job, staging, partition)?),
                first_producer_id: spec.first_producer_id,
                compression: job.cluster.compression(&spec.name),
            };
            replacement.write(is_due).await?;
        }
    }
    Ok(())
}

/// The replacement of the rows in one partition of the derived topic.
struct Replacement<'a> {
    log: &'a Arc<dyn JobLog>,
    staged: Option<Arc<dyn JobLog>>,
    first_producer_id: i64,
    compression: (Compression, Option<i32>),
}

impl Replacement<'_> {
    async fn write(&self, is_due: fn(&Key) -> bool) -> Result<(), JobError> {
        let (log, (codec, level)) = (self.log, self.compression);
        let producer_id = producer_id(self.first_producer_id, 0, LATE);
        let mut from = Bytes::new();
        loop {
            // Read the sequence first, so that our append fails if another broker appends
            // meanwhile.
            let last = log.last_sequence(producer_id).await?;
            let keys = self.read(from).await?;
            if log.last_sequence(producer_id).await? != last {
                let reason = "another broker deletes the rows of the earlier version";
                return Err(JobError::Retry(reason.to_owned()));
            }
            let mut sequence = last.map_or(0, next_sequence);
            let due = keys.by_key.iter().filter(|(_, key)| is_due(key));
            let mut due = Vec::from_iter(due).into_iter().peekable();
            while due.peek().is_some() {
                let mut batch = BatchBuilder::new().producer(producer_id, 0, sequence);
                while let Some((key, records)) = due.next_if(|(key, records)| {
                    let bytes = batch.size_in_bytes() + records.bytes(key);
                    batch.records_count() == 0 || bytes < BATCH_BYTES_MAX
                }) {
                    if let Some(record) = records.staged.as_ref().or(records.tombstone.as_ref()) {
                        record.push(key, &[], &mut batch);
                        sequence = next_sequence(sequence);
                    }
                }
                let batch = batch.compression(codec).compression_level(level).build();
                let failed = |error| JobError::retry("rows cannot be replaced", error);
                log.append(batch.map_err(failed)?).await?;
            }
            match keys.until {
                Some(until) => from = until,
                None => return Ok(()),
            }
        }
    }

    /// Collects the keys from `from` onwards that still need a staged row or a tombstone.
    async fn read(&self, from: Bytes) -> Result<Keys, JobError> {
        let (mut keys, first_producer_id) = (Keys::default(), self.first_producer_id);
        if let Some(staged) = &self.staged {
            staged.catch_up().await?;
            visit_records(
                &**staged,
                0..staged.stable_offset(),
                |producer_id, record| {
                    if producer_id >= first_producer_id {
                        keys.update(record, &from, |key| key.staged = Record::copy_of(record));
                    }
                },
            )
            .await?;
        }
        self.log.catch_up().await?;
        visit_records(
            &**self.log,
            0..self.log.stable_offset(),
            |producer_id, record| {
                // Producer ids are allocated in ascending order.
                let is_earlier = producer_id < first_producer_id;
                keys.update(record, &from, |key| {
                    key.staged
                        .take_if(|_| !is_earlier && record.value.is_some());
                    let is_left = is_earlier && key.staged.is_none();
                    key.tombstone = is_left.then_some(record).and_then(Record::tombstone_of);
                });
            },
        )
        .await?;
        Ok(keys)
    }
}

/// Clears a partition of append-only rows by advancing its log start offset. `internal` is the new
/// version's first internal partition.
pub async fn delete_records(
    log: &Arc<dyn JobLog>,
    internal: &Arc<dyn JobLog>,
) -> Result<(), JobError> {
    log.catch_up().await?;
    let end = log.high_watermark();
    // A version writes its start mark before any row, so an empty log proves that it has not begun
    // on any broker.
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

/// The keys in one range that need a record written.
#[derive(Default)]
struct Keys {
    by_key: BTreeMap<Bytes, Box<Key>>,
    bytes: usize,
    /// The first key that exceeded the memory limit, at which the next pass starts.
    until: Option<Bytes>,
}

/// The record to write for a key.
#[derive(Default)]
struct Key {
    staged: Option<Record>,
    tombstone: Option<Record>,
}

/// A record without its key.
pub(super) struct Record {
    pub timestamp: i64,
    value: Option<Box<[u8]>>,
    headers: Vec<(String, Option<Box<[u8]>>)>,
}

impl Record {
    /// Copies a row. Returns `None` for a tombstone.
    pub fn copy_of(row: &RecordRef<'_>) -> Option<Record> {
        let headers = row.headers.flatten();
        Some(Record {
            timestamp: row.timestamp,
            value: Some(row.value?.into()),
            headers: Vec::from_iter(headers.map(|it| (it.key.to_owned(), it.value.map(Box::from)))),
        })
    }

    /// Builds the tombstone for a row. It keeps the row's timestamp, by which a rollup finds the
    /// window. For a row with a row id, a header carries the old value, since charts and rules
    /// retract such a row by its columns.
    fn tombstone_of(row: &RecordRef<'_>) -> Option<Record> {
        let value = row.value?;
        let has_json = row.key.is_some_and(has_row_id) && value.starts_with(b"{");
        let replaced = has_json.then(|| (REPLACES_HEADER.to_owned(), Some(value.into())));
        Some(Record {
            timestamp: row.timestamp,
            value: None,
            headers: Vec::from_iter(replaced),
        })
    }

    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    pub fn bytes(&self) -> usize {
        let parts = self.headers.iter().map(|it| &it.1).chain([&self.value]);
        parts.flatten().map(|it| it.len()).sum()
    }

    pub fn push(&self, key: &[u8], more_headers: &[Header<'_>], batch: &mut BatchBuilder) {
        let headers = self.headers.iter().map(|(key, value)| Header {
            key,
            value: value.as_deref(),
        });
        let headers = Vec::from_iter(headers.chain(more_headers.iter().copied()));
        batch.push(self.timestamp, Some(key), self.value.as_deref(), &headers);
    }
}

impl Key {
    fn bytes(&self, key: &[u8]) -> usize {
        let records = self.staged.iter().chain(&self.tombstone);
        key.len() + records.map(Record::bytes).sum::<usize>() + KEY_OVERHEAD_BYTES
    }
}

impl Keys {
    fn update(&mut self, record: &RecordRef<'_>, from: &[u8], change: impl FnOnce(&mut Key)) {
        let until = self.until.as_deref();
        let is_in_range = |key: &&[u8]| *key >= from && until.is_none_or(|until| *key < until);
        let Some(key) = record.key.filter(is_in_range) else {
            return;
        };
        let known = self.by_key.remove(key);
        self.bytes -= known.as_ref().map_or(0, |it| it.bytes(key));
        let mut records = known.unwrap_or_default();
        change(&mut records);
        if records.staged.is_some() || records.tombstone.is_some() {
            self.bytes += records.bytes(key);
            self.by_key.insert(Bytes::copy_from_slice(key), records);
        }
        while self.bytes > KEYS_BYTES_MAX
            && self.by_key.len() > 1
            && let Some((last, records)) = self.by_key.pop_last()
        {
            self.bytes -= records.bytes(&last);
            self.until = Some(last);
        }
    }
}

/// Calls `visit` for each record in `offsets`, with its producer id without the generation.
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
