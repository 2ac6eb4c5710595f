//! Replaces the window results of earlier versions with those of a reset.
//!
//! A result is stale if the last record with its key and timestamp is from an earlier version. It
//! gets a tombstone. Charts identify a result by only a part of its key, so the new result with the
//! same identity follows in the same batch. Results in a staging topic are copied in the same pass,
//! so the topic changes window by window. As in `clear.rs`, one idempotent producer writes all
//! this.
//!
//! If the topic has gained partitions, the copy that follows a tombstone may be in a different
//! partition than the new result. This is recorded in the metadata first, and `copies.rs` then
//! replicates each revision there.
//!
//! Compaction keeps only the last record of a key, so a final round rewrites the newest result of
//! each key that does not include its window.
//!
//! A first read of the topics indexes the timestamp range of each block of records. Each further
//! pass handles as many windows as fit into memory, and reads only their blocks.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_cluster::controller::job_gaps::JobGapChange;
use streamgauge_physical_plan::plan::{RECOMPUTED_HEADER, StoredKey};
use streamgauge_protocol::batch::{BatchBuilder, Header, RecordRef};
use streamgauge_protocol::compression::Compression;

use super::clear::{
    BATCH_BYTES_MAX, LATE, Record, next_sequence, result_log, staged_log, visit_records,
};
use crate::error::JobError;
use crate::merge::output::producer_id;
use crate::partitions::log::JobLog;
use crate::spec::{JobContext, JobSpec};
use crate::state::internal::Replaced;

const PASS_BYTES_MAX: usize = if cfg!(test) { 10_000 } else { 32 << 20 };
const RESULT_OVERHEAD_BYTES: usize = 250;
/// The number of offsets in an index block. Each block takes 40 bytes of memory.
const BLOCK_RECORDS: i64 = if cfg!(test) { 16 } else { 8192 };
pub(super) const RECOMPUTED: [Header<'static>; 1] = [Header {
    key: RECOMPUTED_HEADER,
    value: None,
}];

/// The [time](Round::time_of) of a result and its [group](StoredKey::group).
type Identity = (i64, String);

/// The greatest timestamp of a stale result.
pub async fn newest_stale_ms(
    job: &JobContext,
    spec: &JobSpec,
    replaced: Option<Replaced>,
) -> Result<Option<i64>, JobError> {
    let sweep = Sweep::open(job, spec, replaced, Round::Windows).await?;
    let (mut next, mut newest_ms) = (Some((sweep.first_ms, String::new())), None);
    while let Some(from) = next {
        let pass = sweep.read(from).await?;
        newest_ms = newest_ms.max(pass.newest_stale_ms());
        next = pass.until;
    }
    Ok(newest_ms)
}

/// Replaces the stale window results in the derived topic. The new version must not write
/// meanwhile.
pub async fn replace_windows(
    job: &JobContext,
    spec: &JobSpec,
    replaced: Option<Replaced>,
) -> Result<(), JobError> {
    let mut sweep = Sweep::open(job, spec, replaced, Round::Windows).await?;
    sweep.write(job, spec).await?;
    if sweep.has_keys_without_window {
        let mut sweep = Sweep::open(job, spec, replaced, Round::Newest).await?;
        sweep.write(job, spec).await?;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    Windows,
    /// Visits each key that has no window, with all its results.
    Newest,
}

impl Round {
    /// The time in a record's identity, or `None` if this round skips the record.
    fn time_of(self, record: &RecordRef<'_>) -> Option<i64> {
        match self {
            Round::Windows => Some(record.timestamp),
            Round::Newest => (!StoredKey::has_window(record.key?)).then_some(i64::MAX),
        }
    }
}

/// An index of the staging and derived topics, as of the time when it was opened.
struct Sweep {
    round: Round,
    /// The partitions of the staging topic come first.
    partitions: Vec<Partition>,
    first_producer_id: i64,
    has_keys_without_window: bool,
    /// Windows that begin before this time keep their results.
    starts_from_ms: i64,
    /// Windows that end by this time also keep their results: the sources have no records for them.
    first_ms: i64,
    /// The window length to assume for a key that does not include its window's start.
    reach_ms: i64,
}

struct Partition {
    index: i32,
    is_staged: bool,
    log: Arc<dyn JobLog>,
    next_sequence: i32,
    /// The offset range of each block, with the range of its records' identity times.
    blocks: Vec<(Range<i64>, RangeInclusive<i64>)>,
}

/// The results with one identity.
#[derive(Default)]
struct Results {
    /// The partition, key and timestamp of each stale result.
    stale: Vec<(i32, Bytes, i64)>,
    current: Option<Current>,
}

/// The new version's result.
struct Current {
    partition: i32,
    key: Bytes,
    record: Record,
    /// True if the result has yet to be written to its partition of the derived topic.
    is_due: bool,
}

#[derive(Default)]
struct Pass {
    results: BTreeMap<Identity, Results>,
    bytes: usize,
    /// The first identity that exceeded the memory limit, at which the next pass starts.
    until: Option<Identity>,
}

impl Sweep {
    async fn open(
        job: &JobContext,
        spec: &JobSpec,
        replaced: Option<Replaced>,
        round: Round,
    ) -> Result<Sweep, JobError> {
        // Sessions have no first whole window, but any that starts after the missing records is
        // whole.
        let after_missing_ms = replaced
            .and_then(|it| it.missing_to_ms)
            .map_or(i64::MIN, |it| it.saturating_add(1));
        let mut sweep = Sweep {
            round,
            partitions: Vec::new(),
            first_producer_id: spec.first_producer_id,
            has_keys_without_window: false,
            starts_from_ms: match (spec.version.times().start, &spec.version.begin) {
                (i64::MIN, Begin::Reset(Position::Time(time_ms))) => after_missing_ms.max(*time_ms),
                (from_ms, _) => after_missing_ms.max(from_ms),
            },
            first_ms: replaced.map_or(i64::MAX, |it| it.first_ms),
            reach_ms: job.plan.window.reach_ms(),
        };
        if let Some(staging) = spec.staging {
            for index in 0..staging.partitions {
                let log = staged_log(job, staging, index)?;
                sweep.add(index, true, log).await?;
            }
        }
        for index in 0..spec.derived.partitions {
            let log = result_log(job, spec, index)?;
            sweep.add(index, false, log).await?;
        }
        Ok(sweep)
    }

    async fn add(
        &mut self,
        index: i32,
        is_staged: bool,
        log: Arc<dyn JobLog>,
    ) -> Result<(), JobError> {
        // Read the sequence first, so that our append fails if another broker appends meanwhile.
        let last = log.last_sequence(self.producer_id()).await?;
        log.catch_up().await?;
        let mut blocks: Vec<(Range<i64>, RangeInclusive<i64>)> = Vec::new();
        let start = match self.starts_from_ms {
            time_ms @ 1.. if !is_staged => log.offset_at(time_ms).await?,
            _ => 0,
        };
        visit_records(&*log, start..log.stable_offset(), |producer_id, record| {
            if producer_id >= self.first_producer_id {
                self.first_ms = self.first_ms.min(record.timestamp);
                self.has_keys_without_window |= Round::Newest.time_of(record).is_some();
            }
            let (offset, Some(time)) = (record.offset, self.round.time_of(record)) else {
                return;
            };
            match (blocks.last_mut()).filter(|it| offset < it.0.start + BLOCK_RECORDS) {
                Some((offsets, times)) => {
                    offsets.end = offset + 1;
                    *times = time.min(*times.start())..=time.max(*times.end());
                }
                None => blocks.push((offset..offset + 1, time..=time)),
            }
        })
        .await?;
        self.partitions.push(Partition {
            index,
            is_staged,
            log,
            next_sequence: last.map_or(0, next_sequence),
            blocks,
        });
        Ok(())
    }

    fn producer_id(&self) -> i64 {
        producer_id(self.first_producer_id, 0, LATE)
    }

    async fn write(&mut self, job: &JobContext, spec: &JobSpec) -> Result<(), JobError> {
        let (producer_id, compression) = (self.producer_id(), job.cluster.compression(&spec.name));
        let is_copying = self.round == Round::Windows && spec.staging.is_some();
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
            for partition in self.partitions.iter_mut().filter(|it| !it.is_staged) {
                (partition.write(producer_id, compression, is_copying, &pass)).await?;
            }
            next = pass.until;
        }
        Ok(())
    }

    async fn read(&self, from: Identity) -> Result<Pass, JobError> {
        let mut pass = Pass::default();
        for partition in &self.partitions {
            for (offsets, times) in &partition.blocks {
                if *times.end() < from.0 || *times.start() > pass.time_max() {
                    continue;
                }
                visit_records(&*partition.log, offsets.clone(), |writer, record| {
                    let time = self.round.time_of(record);
                    let time = time.filter(|it| (from.0..=pass.time_max()).contains(it));
                    let Some((time, key)) = time.zip(record.key.and_then(StoredKey::parse)) else {
                        return;
                    };
                    let identity = (time, key.group());
                    if identity >= from {
                        pass.update(identity, |it| {
                            self.take(it, partition, writer, &key, record)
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
        partition: &Partition,
        writer: i64,
        stored: &StoredKey,
        record: &RecordRef<'_>,
    ) {
        let (index, timestamp) = (partition.index, record.timestamp);
        let key = Bytes::copy_from_slice(record.key.unwrap_or_default());
        results.stale.retain(|it| (it.0, &it.1) != (index, &key));
        // Producer ids are allocated in ascending order.
        let is_earlier = (0..self.first_producer_id).contains(&writer);
        if writer >= self.first_producer_id && writer != self.producer_id() {
            results.current.take_if(|it| it.key == key);
            let current = Record::copy_of(record).map(|record| Current {
                partition: index,
                key,
                record,
                is_due: partition.is_staged,
            });
            results.current = current.or(results.current.take());
            return;
        }
        let current = results.current.as_mut().filter(|_| writer >= 0);
        if let Some(it) = current.filter(|it| (it.partition, &it.key) == (index, &key)) {
            let is_same = record.value.is_some() && timestamp == it.record.timestamp;
            it.is_due = is_earlier || !is_same;
        }
        let start_ms = stored.window_start();
        let start_ms = start_ms.unwrap_or(timestamp.saturating_sub(self.reach_ms - 1));
        let is_recomputed = timestamp >= self.first_ms && start_ms >= self.starts_from_ms;
        // A version that was still running may have deleted the new result.
        let matters = record.value.is_some() || results.current.is_some();
        if self.round == Round::Windows && is_earlier && is_recomputed && matters {
            results.stale.push((index, key, timestamp));
        }
    }
}

impl Partition {
    async fn write(
        &mut self,
        producer_id: i64,
        (codec, level): (Compression, Option<i32>),
        is_copying: bool,
        pass: &Pass,
    ) -> Result<(), JobError> {
        let index = self.index;
        let is_due = |it: &Current| it.is_due && it.partition == index;
        let has_work = |it: &&Results| {
            it.stale.iter().any(|it| it.0 == index) || it.current.as_ref().is_some_and(is_due)
        };
        let mut left = Vec::from_iter(pass.results.values().filter(has_work).rev());
        while !left.is_empty() {
            let mut batch = BatchBuilder::new().producer(producer_id, 0, self.next_sequence);
            while batch.size_in_bytes() < BATCH_BYTES_MAX
                && let Some(Results { stale, current }) = left.pop()
            {
                for (partition, key, timestamp) in stale {
                    if *partition == index && current.as_ref().is_none_or(|it| it.key != key) {
                        batch.push(*timestamp, Some(key), None, &RECOMPUTED);
                        self.next_sequence = next_sequence(self.next_sequence);
                    }
                }
                if let Some(current) = current {
                    // Alert rules skip `RECOMPUTED` records, so omit it on a staged result's first
                    // copy.
                    let is_first = is_copying && is_due(current);
                    let headers = if is_first { &[][..] } else { &RECOMPUTED };
                    current.record.push(&current.key, headers, &mut batch);
                    self.next_sequence = next_sequence(self.next_sequence);
                }
            }
            let batch = batch.compression(codec).compression_level(level).build();
            let failed = |error| JobError::retry("stale results cannot be replaced", error);
            self.log.append(batch.map_err(failed)?).await?;
        }
        Ok(())
    }
}

impl Results {
    fn has_moved(&self) -> bool {
        (self.current.as_ref()).is_some_and(|new| self.stale.iter().any(|it| it.0 != new.partition))
    }

    fn bytes(&self) -> usize {
        let stale = self.stale.iter().map(|it| 2 * it.1.len());
        let current = (self.current.iter()).map(|it| 2 * it.key.len() + it.record.bytes());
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
