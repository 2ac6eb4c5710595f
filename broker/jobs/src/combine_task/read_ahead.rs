//! Reads, decodes and pre-aggregates the next *splits* of a backlog on other tasks.
//!
//! A partition's tasks read their chunks sequentially, each starting where the previous one ended.
//! The chunks are thus those that the combine task would read, and jobs can still share them. All
//! other work runs in parallel. Dropping a split loses only the time spent on it.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::{self, BoxFuture, FutureExt};
use streamgauge_physical_plan::events::split_source;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_stream::combine::fold::ahead::{PreAggregateAhead, PreAggregatorAhead};
use streamgauge_stream::combine::{CombineError, Combiner};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::partitions::log::{Chunk, JobLog};
use crate::source::losses::Exposure;
use crate::source::shared_reads::{ChunkReader, JobColumns, Undecoded};
use crate::spec::JobContext;

/// The result of one read-ahead task.
pub enum Split {
    /// A chunk that was read from this offset.
    Decoded(i64, (Chunk, Option<JobColumns>)),
    PreAggregated(Box<PreAggregated>),
}

pub struct PreAggregated {
    pub pre_aggregate: PreAggregateAhead,
    pub chunks: usize,
    /// The size in memory of the largest chunk.
    pub chunk_bytes: usize,
    /// False if pre-aggregation stopped early, so `pre_aggregate` covers only part of the split.
    pub is_whole: bool,
    /// The offset of the next split, unless this one has reached the end of the log.
    pub more_from: Option<i64>,
}

/// Options for pre-aggregating a split of up to `chunks_max` chunks.
pub struct PreAggregateOptions {
    pub pre_aggregator: PreAggregatorAhead,
    pub chunks_max: usize,
    pub exposure: Exposure,
}

/// The partition that splits are read from.
pub struct Origin {
    pub job: JobContext,
    pub log: Arc<dyn JobLog>,
    pub reader: ChunkReader,
    pub source: i32,
    /// The offset at which the job's scope ends.
    pub end_offset: i64,
}

/// Consecutive splits of one partition. Dropping this ends their tasks.
pub struct Splits {
    origin: Arc<Origin>,
    tasks: VecDeque<Task>,
    /// The first split, once its task has ended.
    first: Option<Split>,
    /// Resolves to the offset after the last split, or to `None` at the end of the log.
    end: Start,
}

type Start = BoxFuture<'static, Option<i64>>;

struct Task {
    handle: JoinHandle<Option<Split>>,
    is_pre_aggregate: bool,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl Splits {
    pub fn new(origin: Origin, offset: i64) -> Splits {
        Splits {
            origin: Arc::new(origin),
            tasks: VecDeque::new(),
            first: None,
            end: future::ready(Some(offset)).boxed(),
        }
    }

    pub fn count(&self) -> usize {
        self.tasks.len() + usize::from(self.first.is_some())
    }

    pub fn has_pre_aggregate(&self) -> bool {
        self.tasks.iter().any(|task| task.is_pre_aggregate)
    }

    /// Starts a task for one more split. Without `options`, it decodes one chunk.
    pub fn extend(&mut self, options: Option<PreAggregateOptions>) {
        let (ended, end) = oneshot::channel();
        let start = std::mem::replace(&mut self.end, end.map(Result::ok).boxed());
        let (origin, is_pre_aggregate) = (Arc::clone(&self.origin), options.is_some());
        let handle = tokio::spawn(async move {
            let chunks_max = options.as_ref().map_or(1, |it| it.chunks_max);
            let (mut chunks, more_from) = origin.read(start.await?, chunks_max).await;
            match more_from {
                Some(offset) => _ = ended.send(offset),
                None => drop(ended),
            }
            let Some(options) = options.filter(|_| !chunks.is_empty()) else {
                let (offset, chunk) = chunks.pop()?;
                return Some(Split::Decoded(offset, origin.reader.decode(chunk).await));
            };
            let pre_aggregated = origin.pre_aggregate(options, chunks, more_from).await;
            Some(Split::PreAggregated(Box::new(pre_aggregated)))
        });
        self.tasks.push_back(Task {
            handle,
            is_pre_aggregate,
        });
    }

    /// Waits for the first split. `None` if the log ends before it, or cannot be read.
    pub async fn first(&mut self) -> &mut Option<Split> {
        if self.first.is_none()
            && let Some(mut task) = self.tasks.pop_front()
        {
            // Ignore a panic: the combine task then reads the same records, and reports it.
            self.first = (&mut task.handle).await.ok().flatten();
        }
        &mut self.first
    }
}

impl Origin {
    /// Reads up to `count` chunks. Returns each with its offset, and the next offset if more
    /// records are available.
    async fn read(&self, mut offset: i64, count: usize) -> (Vec<(i64, Undecoded)>, Option<i64>) {
        let mut chunks = Vec::with_capacity(count);
        while chunks.len() < count {
            let (partition, now_ms) = (split_source(self.source).1, (self.job.config.clock)());
            let reading = self.reader.open(&*self.log, partition, offset, now_ms);
            let Ok(read) = reading.await else {
                return (chunks, None);
            };
            let next = more_from(read.chunk(), offset, self.end_offset);
            chunks.push((offset, read));
            match next {
                Some(next) => offset = next,
                None => return (chunks, None),
            }
        }
        (chunks, Some(offset))
    }

    async fn pre_aggregate(
        &self,
        options: PreAggregateOptions,
        chunks: Vec<(i64, Undecoded)>,
        more_from: Option<i64>,
    ) -> PreAggregated {
        let (job, source, mut pre_aggregator) = (&self.job, self.source, options.pre_aggregator);
        let activity = job.cluster.crash_detector().activity(&job.plan.topic, 0);
        let (count, mut chunk_bytes, mut is_whole) = (chunks.len(), 0, true);
        for (offset, chunk) in chunks {
            let partition = split_source(source).1;
            let lost = (options.exposure).lost(&*job.cluster, partition, chunk.chunk(), offset);
            // Stop at removed records. The combine task decides whether the job needed them.
            is_whole = lost.await.is_empty();
            if !is_whole {
                break;
            }
            let (read, now_ms) = (self.reader.decode(chunk).await, (job.config.clock)());
            chunk_bytes = chunk_bytes.max(bytes_of(&read));
            let added = activity.during("combine", source, offset, || {
                pre_aggregator.read(offset, |it| add_chunk(it, source, offset, &read, now_ms))
            });
            // Stop on an error. The combine task then reads the batch in pieces, or reports it.
            is_whole = matches!(added, Ok(true));
            if !is_whole {
                break;
            }
            tokio::task::yield_now().await;
        }
        PreAggregated {
            pre_aggregate: pre_aggregator.finish(),
            chunks: count,
            chunk_bytes,
            is_whole,
            more_from,
        }
    }
}

/// The offset after a chunk, if more records were available when it was read.
pub fn more_from(chunk: &Chunk, offset: i64, end_offset: i64) -> Option<i64> {
    let next = chunk.read_to(offset);
    (offset < next && next < chunk.stable_offset.min(end_offset)).then_some(next)
}

/// The size in memory of a chunk and its decoded columns.
pub fn bytes_of((chunk, decoded): &(Chunk, Option<JobColumns>)) -> usize {
    let of_columns = decoded.as_ref().map(|it| it.columns.bytes());
    of_columns.unwrap_or_else(|| chunk.slices.iter().map(|slice| slice.len()).sum())
}

/// Adds a chunk that was read from `offset` to a pre-aggregator's combiner. Returns false if the
/// combiner stopped before the end of the chunk.
fn add_chunk(
    combiner: &mut Combiner,
    source: i32,
    offset: i64,
    (chunk, decoded): &(Chunk, Option<JobColumns>),
    now_ms: i64,
) -> Result<bool, CombineError> {
    let mut slices = &chunk.slices[..];
    if let Some(JobColumns { columns, places }) = decoded {
        let added = combiner.add_columns(source, columns, places, now_ms)?;
        if !added.complete {
            return Ok(false);
        }
        slices = columns.rest();
    }
    for batch in slices.iter().cloned().flat_map(BatchIter::new) {
        let (_, batch) = batch.map_err(|error| CombineError::Batch {
            partition: source,
            base_offset: offset,
            error,
        })?;
        if !combiner.add_batch(source, &batch, now_ms)?.complete {
            return Ok(false);
        }
    }
    combiner.skip_to(source, chunk.read_to(offset))?;
    Ok(true)
}
