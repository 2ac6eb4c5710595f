//! Replicates revisions of a window's result to the partitions that hold a copy of it.
//!
//! When a reset moves a key to another partition, `sweep.rs` leaves a copy of each of its windows
//! in the old one: consumers read partitions in any order, so a tombstone there could delete the
//! new result. For the same reason, each revision must also update the copy. The job's tasks never
//! write the key to the old partition, so they need not pause for this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchBuilder, RecordRef};
use tokio::sync::Notify;

use super::clear::{BATCH_BYTES_MAX, LATE, Record, next_sequence, result_log, visit_records};
use super::sweep::RECOMPUTED;
use crate::error::JobError;
use crate::merge::output::producer_id;
use crate::partitions::log::JobLog;
use crate::spec::{JobContext, JobSpec};

/// The number of a partition's offsets whose revisions are replicated in one pass.
const PASS_OFFSETS: i64 = if cfg!(test) { 3 } else { 16_384 };
/// How long to batch revisions, since each pass reads the topic from the oldest one onwards.
const PASS_INTERVAL: Duration = Duration::from_secs(1);

/// The timestamp and the key of a result.
type Identity = (i64, Bytes);
/// The last record that the job's tasks have written for each result; `None` for a tombstone.
type Revisions = BTreeMap<Identity, Option<Record>>;

pub(super) struct Copies<'v> {
    job: &'v JobContext,
    spec: &'v JobSpec,
    /// Each derived partition, with the offset up to which its revisions were replicated.
    logs: Vec<(Arc<dyn JobLog>, Option<i64>)>,
    /// The greatest timestamp of a result that can have a copy.
    moved_to_ms: i64,
}

impl<'v> Copies<'v> {
    /// Opens the derived partitions. Returns `None` if the version has moved no key.
    pub fn open(job: &'v JobContext, spec: &'v JobSpec) -> Result<Option<Self>, JobError> {
        let gaps = job.cluster.job_gaps(spec.derived.topic_id);
        let Some(moved_to_ms) = gaps.moved_to_ms(spec.version.number) else {
            return Ok(None);
        };
        let logs = (0..spec.derived.partitions).map(|it| Ok((result_log(job, spec, it)?, None)));
        Ok(Some(Copies {
            job,
            spec,
            logs: logs.collect::<Result<_, JobError>>()?,
            moved_to_ms,
        }))
    }

    /// Updates the copies whenever the topic gets new records. Returns only on an error.
    pub async fn keep_current(&mut self) -> Result<(), JobError> {
        let waiter = Arc::new(Notify::new());
        loop {
            self.logs.iter().for_each(|(log, _)| log.wake(&waiter));
            self.update().await?;
            waiter.notified().await;
            tokio::time::sleep(PASS_INTERVAL).await;
        }
    }

    /// Replicates all revisions that are currently in the topic.
    pub async fn update(&mut self) -> Result<(), JobError> {
        for partition in 0..self.logs.len() {
            let (log, read_to) = self.logs[partition].clone();
            log.catch_up().await?;
            let end = log.stable_offset();
            let mut from = match read_to {
                Some(offset) => offset,
                None => self.first_revision(&*log, end).await?,
            };
            while from < end {
                let (mut revised, next) = (Revisions::new(), end.min(from + PASS_OFFSETS));
                visit_records(&*log, from..next, |writer, record| {
                    let identity = self.identity(record).filter(|_| self.is_task(writer));
                    revised.extend(identity.map(|it| (it, None)));
                })
                .await?;
                // Repeat until nothing is stale: a log drops our batch as a duplicate if a deposed
                // leader has used the same sequence numbers.
                while self.repeat(partition, from, &mut revised).await? {}
                from = next;
            }
            self.logs[partition].1 = Some(end);
        }
        Ok(())
    }

    /// The offset at which to start searching for revisions. Before it, the version's results are
    /// in time order, so the reset itself has copied them. It precedes the results with the last
    /// such timestamp, which may have been revised since.
    async fn first_revision(&self, log: &dyn JobLog, end: i64) -> Result<i64, JobError> {
        let (mut newest_ms, mut first, mut is_in_order) = (i64::MIN, end, true);
        visit_records(log, 0..end, |writer, record| {
            if self.is_task(writer) && record.timestamp <= self.moved_to_ms && is_in_order {
                is_in_order = record.timestamp >= newest_ms;
                if record.timestamp > newest_ms {
                    (newest_ms, first) = (record.timestamp, record.offset);
                }
            } else if writer == self.producer_id() {
                // The reset has ended, so any later result in the range is a revision.
                is_in_order = false;
                first = first.min(record.offset);
            }
        })
        .await?;
        Ok(first)
    }

    /// Updates the copies of the `revised` results to their last record in `partition` at or after
    /// offset `from`. Returns true if anything was written.
    async fn repeat(
        &self,
        partition: usize,
        from: i64,
        revised: &mut Revisions,
    ) -> Result<bool, JobError> {
        let Some(&(oldest_ms, _)) = revised.keys().next() else {
            return Ok(false);
        };
        // Read the sequences first, so that our appends fail if another broker appends meanwhile.
        let mut sequences = Vec::new();
        for (log, _) in &self.logs {
            let last = log.last_sequence(self.producer_id()).await?;
            sequences.push(last.map_or(0, next_sequence));
        }
        let own = &*self.logs[partition].0;
        own.catch_up().await?;
        visit_records(own, from..own.stable_offset(), |writer, record| {
            let identity = self.identity(record).filter(|_| self.is_task(writer));
            if let Some(last) = identity.and_then(|it| revised.get_mut(&it)) {
                *last = Record::copy_of(record);
            }
        })
        .await?;
        let (logs, mut has_written) = (self.logs.iter().zip(sequences).enumerate(), false);
        for (_, ((log, _), sequence)) in logs.filter(|it| it.0 != partition) {
            log.catch_up().await?;
            let offsets = log.offset_at(oldest_ms.max(0)).await?..log.stable_offset();
            let mut stale = BTreeMap::new();
            visit_records(&**log, offsets, |writer, record| {
                let identity = self
                    .identity(record)
                    .filter(|_| writer == self.producer_id());
                if let Some((identity, last)) = identity.and_then(|it| revised.get_key_value(&it)) {
                    match record.value == last.as_ref().and_then(Record::value) {
                        true => stale.remove(identity),
                        false => stale.insert(identity, last.as_ref()),
                    };
                }
            })
            .await?;
            has_written |= !stale.is_empty();
            self.write(&**log, sequence, stale).await?;
        }
        Ok(has_written)
    }

    async fn write(
        &self,
        log: &dyn JobLog,
        mut sequence: i32,
        mut revisions: BTreeMap<&Identity, Option<&Record>>,
    ) -> Result<(), JobError> {
        let (codec, level) = self.job.cluster.compression(&self.spec.name);
        while !revisions.is_empty() {
            let mut batch = BatchBuilder::new().producer(self.producer_id(), 0, sequence);
            while batch.size_in_bytes() < BATCH_BYTES_MAX
                && let Some(((timestamp, key), record)) = revisions.pop_first()
            {
                match record {
                    Some(record) => record.push(key, &RECOMPUTED, &mut batch),
                    None => batch.push(*timestamp, Some(key), None, &RECOMPUTED),
                }
                sequence = next_sequence(sequence);
            }
            let batch = batch.compression(codec).compression_level(level).build();
            let failed = |error| JobError::retry("a revision cannot be repeated", error);
            log.append(batch.map_err(failed)?).await?;
        }
        Ok(())
    }

    /// The record's timestamp and key, or `None` if it cannot have a copy.
    fn identity(&self, record: &RecordRef<'_>) -> Option<Identity> {
        let key = record
            .key
            .filter(|_| record.timestamp <= self.moved_to_ms)?;
        Some((record.timestamp, Bytes::copy_from_slice(key)))
    }

    fn producer_id(&self) -> i64 {
        producer_id(self.spec.first_producer_id, 0, LATE)
    }

    /// True if `writer` is the producer id of one of this version's tasks. Ids are allocated in
    /// ascending order.
    fn is_task(&self, writer: i64) -> bool {
        writer >= self.spec.first_producer_id && writer != self.producer_id()
    }
}
