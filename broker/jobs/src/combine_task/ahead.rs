//! Decides which splits of a backlog to [read ahead](super::read_ahead) on other threads, and
//! collects the results.
//!
//! A partition has a backlog if a full-size chunk ends before the log does, so a job that keeps up
//! never reads ahead. Splits are pre-aggregated as long as that saves work. Otherwise they are only
//! decoded, which is valid for any job.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_physical_plan::events::split_source;
use tokio::time::Instant;

use super::read_ahead::{Origin, PreAggregateOptions, Split, Splits, bytes_of, more_from};
use super::{Running, combine_error};
use crate::error::JobError;
use crate::partitions::log::{Chunk, JobLog, LogError};
use crate::source::losses::Exposure;
use crate::source::shared_reads::{Backlog, JobColumns};

/// How long pre-aggregation is suspended after an attempt that saved no work.
const REST: Duration = Duration::from_secs(1);
/// Splits that stay unused for this long are dropped, to release their memory and files.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct ReadAhead {
    partitions: BTreeMap<i32, Partition>,
    /// Set while the job reads a backlog, with the time of its last read.
    backlog: Option<(Backlog, Instant)>,
    /// The size in memory of a recently read chunk.
    chunk_bytes: usize,
    /// True if the last pre-aggregate saved work. While false, only one runs at a time.
    has_gained: bool,
    rests_until: Option<Instant>,
}

/// A source partition with a backlog.
struct Partition {
    /// The first offset that the combine task has not consumed.
    offset: i64,
    /// The splits being read ahead, and when they were started or last consumed from.
    splits: Option<(Splits, Instant)>,
}

impl Partition {
    fn splits(&self) -> Option<&Splits> {
        self.splits.as_ref().map(|(splits, _)| splits)
    }

    fn count(&self) -> usize {
        self.splits().map_or(0, Splits::count)
    }
}

impl ReadAhead {
    pub fn has_backlog(&self, source: i32) -> bool {
        self.partitions.contains_key(&source)
    }

    /// Drops read-ahead state that was unused for `UNUSED_TIME_MAX`. Call this periodically.
    pub fn expire(&mut self) {
        let is_old = |at: &Instant| at.elapsed() >= UNUSED_TIME_MAX;
        self.backlog.take_if(|(_, at)| is_old(at));
        self.partitions.retain(|_, partition| {
            let splits = partition.splits.as_ref();
            self.backlog.is_some() && !splits.is_some_and(|(_, at)| is_old(at))
        });
    }

    /// Removes and returns the split that starts at `offset`, if `is_wanted` accepts it.
    async fn take(
        &mut self,
        (source, offset): (i32, i64),
        log: &dyn JobLog,
        is_wanted: fn(&Split) -> bool,
    ) -> Option<Split> {
        let partition = self.partitions.get_mut(&source)?;
        let (splits, at) = partition.splits.as_mut()?;
        let mut first = None;
        if partition.offset == offset {
            first = Some(splits.first().await);
        }
        // Also discard the splits if their records were deleted after they were read.
        let Some(first) = first.filter(|it| it.is_some() && offset >= log.start_offset()) else {
            self.partitions.remove(&source);
            return None;
        };
        *at = Instant::now();
        first.take_if(|first| is_wanted(first))
    }
}

impl Running<'_> {
    /// Adds a read-ahead pre-aggregate of the partition's next records to the combiner. Returns
    /// false if the caller must read those records itself.
    pub(super) async fn add_pre_aggregate_ahead(
        &mut self,
        log: &dyn JobLog,
        source: i32,
        now_ms: i64,
    ) -> Result<bool, JobError> {
        let offset = self.combiner.next_offset(source).unwrap_or(0);
        let is_pre_aggregate = |it: &Split| matches!(it, Split::PreAggregated(_));
        let taken = self
            .ahead
            .take((source, offset), log, is_pre_aggregate)
            .await;
        let Some(Split::PreAggregated(pre_aggregated)) = taken else {
            return Ok(false);
        };
        // Partitions are normally interleaved chunk by chunk. With several partitions, reject a
        // multi-chunk pre-aggregate with leftovers, as it could change which records are late.
        let is_aligned = pre_aggregated.chunks == 1 || self.task.sources.len() == 1;
        let is_fit = is_aligned || !pre_aggregated.pre_aggregate.has_leftovers();
        let saves_work = pre_aggregated.pre_aggregate.saves_work();
        // Look up unknown schema ids again for leftovers; see `has_doubtful_dead_letters`.
        self.task.plan.schemas.forget_unknown();
        let is_taken = is_fit
            && (self.combiner)
                .add_pre_aggregate_ahead(pre_aggregated.pre_aggregate, now_ms)
                .map_err(combine_error)?;
        self.dirty |= is_taken;
        let (ahead, is_passed) = (&mut self.ahead, is_taken && pre_aggregated.is_whole);
        ahead.has_gained = is_passed && saves_work;
        if !ahead.has_gained {
            ahead.rests_until = Some(Instant::now() + REST);
        }
        ahead.chunk_bytes = pre_aggregated.chunk_bytes;
        self.read_ahead(source, pre_aggregated.more_from.filter(|_| is_passed));
        Ok(is_taken)
    }

    /// Like `Readers::read`, but uses a chunk that was read ahead if there is one.
    pub(super) async fn read_chunk(
        &mut self,
        log: &dyn JobLog,
        source: i32,
        offset: i64,
        now_ms: i64,
    ) -> Result<(Chunk, Option<JobColumns>), LogError> {
        let read = match self.ahead.take((source, offset), log, |_| true).await {
            Some(Split::Decoded(from, read)) if from == offset => read,
            _ => {
                self.ahead.partitions.remove(&source);
                self.task.readers.read(log, source, offset, now_ms).await?
            }
        };
        self.ahead.chunk_bytes = bytes_of(&read);
        let end_offset = self.combiner.end_offset(source);
        let has_backlog = self.ahead.partitions.contains_key(&source)
            || self.task.readers.is_full_size(self.ahead.chunk_bytes);
        let more_from = more_from(&read.0, offset, end_offset);
        self.read_ahead(source, more_from.filter(|_| has_backlog));
        Ok(read)
    }

    /// Starts read-ahead splits, up to the job's quota. `more_from` is the offset at which the
    /// backlog of `source` continues, if it has one.
    fn read_ahead(&mut self, source: i32, more_from: Option<i64>) {
        let is_remote = self.delegation.has_worker(source) && self.combiner.may_delegate(source);
        let ahead = &mut self.ahead;
        let known = ahead.partitions.remove(&source);
        if let Some(offset) = more_from.filter(|_| !is_remote) {
            let splits = known.and_then(|it| it.splits);
            let splits = splits.filter(|(splits, _)| splits.count() > 0);
            (ahead.partitions).insert(source, Partition { offset, splits });
        }
        let backlog = ahead.backlog.take().map(|(backlog, _)| backlog);
        if ahead.partitions.is_empty() {
            return;
        }
        let backlog = backlog.unwrap_or_else(|| self.task.readers.begin_backlog());
        let share = backlog.share(ahead.chunk_bytes);
        ahead.backlog = Some((backlog, Instant::now()));
        let begun: usize = ahead.partitions.values().map(Partition::count).sum();
        for _ in begun..share.splits {
            // Prefer partitions with fewer splits. On a tie, `source` is last: it was just read.
            let rank = |(at, it): (&i32, &Partition)| (it.count(), *at == source);
            let partitions = self.ahead.partitions.iter();
            let least = partitions.clone().map(rank).min();
            let next = partitions.filter(|it| Some(rank(*it)) == least);
            let next = Vec::from_iter(next.map(|(at, _)| *at));
            let Some(next) = self.combiner.pick(&next) else {
                return;
            };
            self.begin_split(next, share.pre_aggregate_chunks);
        }
    }

    fn begin_split(&mut self, source: i32, pre_aggregate_chunks: usize) -> Option<()> {
        let (options, task) = (self.options(source, pre_aggregate_chunks), &*self.task);
        let log = task.sources.get(&source)?;
        let partition = self.ahead.partitions.get_mut(&source)?;
        let (splits, _) = partition.splits.get_or_insert_with(|| {
            let origin = Origin {
                job: task.job.clone(),
                log: Arc::clone(log),
                reader: task.readers.of(source),
                source,
                end_offset: self.combiner.end_offset(source),
            };
            (Splits::new(origin, partition.offset), Instant::now())
        });
        splits.extend(options);
        Some(())
    }

    /// The options to pre-aggregate a partition's next split, or `None` to only decode it.
    fn options(&self, source: i32, pre_aggregate_chunks: usize) -> Option<PreAggregateOptions> {
        let ahead = &self.ahead;
        let mut begun = ahead.partitions.values().filter_map(Partition::splits);
        if ahead.rests_until.is_some_and(|it| Instant::now() < it)
            || !ahead.has_gained && begun.any(Splits::has_pre_aggregate)
        {
            return None;
        }
        let pre_aggregates = self.combiner.pre_aggregates(source);
        // Not near a state limit: a multi-chunk pre-aggregate keeps more windows open at once.
        if pre_aggregates && self.may_reach_limit() {
            return None;
        }
        let pre_aggregator = self.combiner.pre_aggregator_ahead(source)?;
        let (task, input) = (&*self.task, split_source(source).0);
        let topic = *task.plan.source_topics().get(input)?;
        let topic_id = task.spec.inputs.get(input)?.topic.topic_id;
        Some(PreAggregateOptions {
            pre_aggregator,
            chunks_max: if pre_aggregates {
                pre_aggregate_chunks
            } else {
                1
            },
            exposure: Exposure::of(&*task.job.cluster, topic, topic_id),
        })
    }
}
