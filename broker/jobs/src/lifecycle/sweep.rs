//! Deletes the window results that earlier versions have left beside those of a reset.
//!
//! A key is stale if its last record is a result of an earlier version. It gets a tombstone. Charts
//! identify a result by less than its key, so the new result with the same identity is then written
//! again, in the same batch. As in `clear.rs`, these are the records of one idempotent producer.
//!
//! If the topic has grown, that copy may lie in another partition than the new result. The metadata
//! learns of it first, so that a later revision of such a window marks it.
//!
//! The topic is read once for the timestamps of its blocks. Each further pass takes as many windows
//! as fit into memory, and reads only their blocks.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_cluster::controller::job_gaps::JobGapChange;
use streamgauge_engine::plan::{RECOMPUTED_HEADER, StoredKey};
use streamgauge_engine::version::{Begin, Position};
use streamgauge_protocol::batch::{BatchBuilder, Header, RecordRef};

use super::clear::{BATCH_BYTES_MAX, LATE, next_sequence, result_log, visit_records};
use crate::error::JobError;
use crate::merge::output::producer_id;
use crate::partitions::log::JobLog;
use crate::spec::{JobContext, JobSpec};
use crate::state::internal::Replaced;

const PASS_BYTES_MAX: usize = if cfg!(test) { 10_000 } else { 32 << 20 };
const RESULT_OVERHEAD_BYTES: usize = 250;
/// A block takes 40 bytes of memory.
const BLOCK_RECORDS: i64 = if cfg!(test) { 16 } else { 8192 };

/// The timestamp of a result and its [group](StoredKey::group). A key without a window has the
/// greatest time.
type Identity = (i64, String);

/// The derived topic, as far as it was written when this was opened.
pub struct Sweep {
    partitions: Vec<Partition>,
    first_producer_id: i64,
    /// Windows that begin before this time keep their results.
    starts_from_ms: i64,
    /// So do those that end by this time, of which the sources have no records.
    first_ms: i64,
    /// The length of the window of a key that does not tell its start.
    reach_ms: i64,
}

struct Partition {
    log: Arc<dyn JobLog>,
    next_sequence: i32,
    /// Offsets with the times of their identities.
    blocks: Vec<(Range<i64>, RangeInclusive<i64>)>,
}

/// The results with one identity.
#[derive(Default)]
struct Results {
    /// The partition, key and timestamp of each.
    stale: Vec<(usize, Bytes, i64)>,
    /// The key, value and timestamp of the new version's.
    current: Option<(Bytes, Bytes, i64)>,
    /// The partition to which the new version writes them.
    partition: Option<usize>,
}

#[derive(Default)]
struct Pass {
    results: BTreeMap<Identity, Results>,
    bytes: usize,
    /// The first identity that did not fit.
    until: Option<Identity>,
}

fn time_of(record: &RecordRef<'_>) -> i64 {
    if record.key.is_some_and(StoredKey::has_window) {
        record.timestamp
    } else {
        i64::MAX
    }
}

impl Sweep {
    pub async fn open(
        job: &JobContext,
        spec: &JobSpec,
        replaced: Option<Replaced>,
    ) -> Result<Sweep, JobError> {
        let reach_ms = job.plan.window.reach_ms();
        let mut first_ms = replaced.map_or(i64::MAX, |it| it.first_ms);
        let (first_producer_id, mut partitions) = (spec.first_producer_id, Vec::new());
        // Sessions have no first window. One that begins after the missing records lacks none.
        let after_missing_ms = replaced
            .and_then(|it| it.missing_to_ms)
            .map_or(i64::MIN, |it| it.saturating_add(1));
        let starts_from_ms = match (spec.version.times().start, &spec.version.begin) {
            (i64::MIN, Begin::Reset(Position::Time(time_ms))) => after_missing_ms.max(*time_ms),
            (from_ms, _) => after_missing_ms.max(from_ms),
        };
        for partition in 0..spec.derived.partitions {
            let log = result_log(job, spec, partition)?;
            // The sequence comes first. If another broker appends after it, the log refuses ours.
            let last = log
                .last_sequence(producer_id(first_producer_id, 0, LATE))
                .await?;
            log.catch_up().await?;
            let mut blocks: Vec<(Range<i64>, RangeInclusive<i64>)> = Vec::new();
            let start = match starts_from_ms {
                ..=0 => 0,
                time_ms => log.offset_at(time_ms).await?,
            };
            visit_records(&*log, start..log.stable_offset(), |producer_id, record| {
                if producer_id >= first_producer_id {
                    first_ms = first_ms.min(record.timestamp);
                }
                let (offset, time) = (record.offset, time_of(record));
                match blocks
                    .last_mut()
                    .filter(|it| offset < it.0.start + BLOCK_RECORDS)
                {
                    Some((offsets, times)) => {
                        (offsets.end, *times) = (
                            offset + 1,
                            time.min(*times.start())..=time.max(*times.end()),
                        )
                    }
                    None => blocks.push((offset..offset + 1, time..=time)),
                }
            })
            .await?;
            partitions.push(Partition {
                log,
                next_sequence: last.map_or(0, next_sequence),
                blocks,
            });
        }
        Ok(Sweep {
            reach_ms,
            partitions,
            first_producer_id,
            starts_from_ms,
            first_ms,
        })
    }

    /// The greatest timestamp of a stale result.
    pub async fn newest_stale_ms(&self) -> Result<Option<i64>, JobError> {
        let (mut next, mut newest_ms) = (Some((self.first_ms, String::new())), None);
        while let Some(from) = next {
            let pass = self.read(from).await?;
            newest_ms = newest_ms.max(pass.newest_stale_ms());
            next = pass.until;
        }
        Ok(newest_ms)
    }

    /// Deletes the stale results. The new version must write nothing meanwhile.
    pub async fn delete(mut self, job: &JobContext, spec: &JobSpec) -> Result<(), JobError> {
        let producer_id = producer_id(self.first_producer_id, 0, LATE);
        let (mut next, mut has_moved) = (Some((self.first_ms, String::new())), false);
        while let Some(from) = next {
            let pass = self.read(from).await?;
            has_moved |= pass.results.values().any(Results::has_moved);
            if let Some(to_ms) = pass.newest_stale_ms().filter(|_| has_moved) {
                let version = spec.version.number;
                let moved = JobGapChange::Moved { version, to_ms };
                let storing = job.cluster.change_gaps(spec.derived.topic_id, moved);
                storing.await.map_err(JobError::Retry)?;
            }
            for (index, partition) in self.partitions.iter_mut().enumerate() {
                partition.delete(index, producer_id, &pass).await?;
            }
            next = pass.until;
        }
        Ok(())
    }

    async fn read(&self, from: Identity) -> Result<Pass, JobError> {
        let mut pass = Pass::default();
        for (index, partition) in self.partitions.iter().enumerate() {
            for (offsets, times) in &partition.blocks {
                if *times.end() < from.0 || *times.start() > pass.time_max() {
                    continue;
                }
                visit_records(&*partition.log, offsets.clone(), |producer_id, record| {
                    let time = time_of(record);
                    let key = record
                        .key
                        .filter(|_| (from.0..=pass.time_max()).contains(&time));
                    let Some(key) = key.and_then(StoredKey::parse) else {
                        return;
                    };
                    let identity = (time, key.group());
                    if identity >= from {
                        pass.update(identity, |it| {
                            self.take(it, (index, producer_id), &key, record)
                        });
                    }
                })
                .await?;
            }
        }
        Ok(pass)
    }

    fn take(
        &self,
        results: &mut Results,
        (partition, writer): (usize, i64),
        stored: &StoredKey,
        record: &RecordRef<'_>,
    ) {
        let (key, timestamp) = (
            Bytes::copy_from_slice(record.key.unwrap_or_default()),
            record.timestamp,
        );
        results
            .stale
            .retain(|it| (it.0, &it.1) != (partition, &key));
        // The cluster gives out producer ids in ascending order.
        if (0..self.first_producer_id).contains(&writer) {
            let is_recomputed = timestamp >= self.first_ms
                && stored
                    .window_start()
                    .unwrap_or(timestamp.saturating_sub(self.reach_ms - 1))
                    >= self.starts_from_ms;
            // A version that was still running may have deleted the new result.
            if is_recomputed && (record.value.is_some() || results.current.is_some()) {
                results.stale.push((partition, key, timestamp));
            }
        } else if writer >= 0 && writer != producer_id(self.first_producer_id, 0, LATE) {
            results.partition = Some(partition);
            match record.value {
                Some(value) => {
                    results.current = Some((key, Bytes::copy_from_slice(value), timestamp))
                }
                None => drop(results.current.take_if(|it| it.0 == key)),
            }
        }
    }
}

impl Partition {
    async fn delete(
        &mut self,
        index: usize,
        producer_id: i64,
        pass: &Pass,
    ) -> Result<(), JobError> {
        let headers = [Header {
            key: RECOMPUTED_HEADER,
            value: None,
        }];
        let has_stale = |it: &&Results| it.stale.iter().any(|it| it.0 == index);
        let mut left = Vec::from_iter(pass.results.values().filter(has_stale).rev());
        while !left.is_empty() {
            let mut batch = BatchBuilder::new().producer(producer_id, 0, self.next_sequence);
            while batch.size_in_bytes() < BATCH_BYTES_MAX
                && let Some(Results { stale, current, .. }) = left.pop()
            {
                let deleted = stale
                    .iter()
                    .filter(|it| it.0 == index && current.as_ref().is_none_or(|new| new.0 != it.1));
                let tombstones = deleted.map(|(_, key, timestamp)| (key, None, timestamp));
                let again = current
                    .iter()
                    .map(|(key, value, timestamp)| (key, Some(&**value), timestamp));
                for (key, value, timestamp) in tombstones.chain(again) {
                    batch.push(*timestamp, Some(key), value, &headers);
                    self.next_sequence = next_sequence(self.next_sequence);
                }
            }
            let batch = batch
                .build()
                .map_err(|error| JobError::retry("stale results cannot be deleted", error))?;
            self.log.append(batch).await?;
        }
        Ok(())
    }
}

impl Results {
    fn has_moved(&self) -> bool {
        (self.partition).is_some_and(|new| self.stale.iter().any(|it| it.0 != new))
    }

    fn bytes(&self) -> usize {
        let stale = self.stale.iter().map(|it| 2 * it.1.len());
        let current = self.current.iter().map(|it| 2 * it.0.len() + it.1.len());
        stale
            .chain(current)
            .map(|bytes| bytes + RESULT_OVERHEAD_BYTES)
            .sum()
    }
}

impl Pass {
    fn newest_stale_ms(&self) -> Option<i64> {
        let stale = self.results.values().flat_map(|it| &it.stale);
        stale.map(|(.., timestamp)| *timestamp).max()
    }

    fn time_max(&self) -> i64 {
        self.until.as_ref().map_or(i64::MAX, |until| until.0)
    }

    fn update(&mut self, identity: Identity, change: impl FnOnce(&mut Results)) {
        if self.until.as_ref().is_some_and(|until| identity >= *until) {
            return;
        }
        let mut results = self.results.remove(&identity).unwrap_or_default();
        self.bytes -= results.bytes();
        change(&mut results);
        self.bytes += results.bytes();
        if results.bytes() > 0 {
            self.results.insert(identity, results);
        }
        while self.bytes > PASS_BYTES_MAX
            && self.results.len() > 1
            && let Some((last, results)) = self.results.pop_last()
        {
            self.bytes -= results.bytes();
            self.until = Some(last);
        }
    }
}
