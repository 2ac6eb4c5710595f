//! Decodes the next *chunks* of a query's records on several threads.
//!
//! A chunk has pieces (parts of batches) of all partitions in read order, and the query consumes
//! the chunks in that order. So results do not depend on the number of threads or on their timing.
//! As in a job, a chunk is also [pre-aggregated](streamgauge_stream::combine::pre_aggregate) while
//! that saves work. The query's own thread prepares chunks too, so it never waits for a free
//! thread.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_common::testing::Knob;
use streamgauge_formats::decode::cell::Cell;
use streamgauge_formats::decode::columns::{ColumnDecoder, Columns, Head, Outcome, Wanted};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchRecords;
use streamgauge_protocol::batch::pieces::WHOLE_BYTES_MAX;
use streamgauge_stream::combine::pre_aggregate::{PreAggregate, PreAggregateStart, PreAggregator};
use streamgauge_stream::combine::{CombineError, Combiner};

use super::top_n_filter::TopNFilter;

/// The target memory of a chunk, including its decoded columns. One large piece can exceed it.
const CHUNK_BYTES: Knob<usize> = Knob {
    production: 512 << 10,
    test: 8 << 10,
};
/// A top-N chunk gets [`CHUNK_BYTES`] per this many rows of N, since it can yield N candidates.
const ROWS_PER_CHUNK: usize = 16;
/// Pre-aggregation is abandoned if its partials exceed the chunk's size divided by this, because
/// they would cost merge more than they save.
const PARTIALS_DIVISOR: Knob<usize> = Knob {
    production: 16,
    test: 2,
};
/// After pre-aggregation fails, this many chunks are decoded without it.
const RESTING_CHUNKS: Knob<usize> = Knob {
    production: 64,
    test: 1,
};

/// Submits a task to another thread. The task may run immediately, later or never.
pub type Spawn = fn(Box<dyn FnOnce() + Send>);

/// Some or all of the records of one fetched batch.
#[derive(Debug)]
pub(super) struct Piece {
    pub source: i32,
    /// The batch as it was fetched.
    pub batch: Bytes,
    pub records: BatchRecords,
    /// The records before this offset are not read.
    pub from_offset: i64,
    pub columns: Option<Columns>,
    /// The top-N filter's outcome for each record; see [`Combiner::add_candidates`].
    pub outcomes: Option<Vec<Outcome>>,
}

/// A prepared chunk. Its pre-aggregate replaces the pieces, if combine accepts it.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub pieces: VecDeque<Piece>,
    pub pre_aggregate: Option<PreAggregate>,
}

#[derive(Debug)]
pub(super) struct ReadAhead {
    shared: Arc<Shared>,
    /// The number of helper threads, and the function that submits tasks to them.
    pub threads: Option<(usize, Spawn)>,
    pub is_prefiltered: bool,
    /// The pieces of the next chunk, and their memory.
    open: (Vec<Piece>, usize),
    begun: VecDeque<Begun>,
    /// The offset after the last queued piece, keyed by source partition.
    offsets: BTreeMap<i32, i64>,
    chunk_bytes: usize,
    bytes_max: usize,
    /// The number of upcoming chunks for which pre-aggregation is skipped.
    resting: usize,
}

#[derive(Debug)]
struct Begun {
    result: Receiver<Chunk>,
    bytes: usize,
    wants_pre_aggregate: bool,
}

#[derive(Debug)]
struct Shared {
    plan: Arc<Plan>,
    /// The columns to decode for each input; `None` if the query reads whole records.
    wanted: Vec<Option<Arc<Wanted>>>,
    /// For each input: the index of the decoded column for each of its slots.
    places: Vec<Vec<usize>>,
    /// A pool of idle decoder sets, which are reused because they have learned the record layouts.
    decoders: Mutex<Vec<Vec<Option<ColumnDecoder>>>>,
    /// The chunks that no thread has taken yet.
    tasks: Mutex<VecDeque<Task>>,
}

#[derive(Debug)]
struct Task {
    pieces: Vec<Piece>,
    top_n_filter: Option<TopNFilter>,
    /// The start state and the size limit in bytes of the pre-aggregate, if one is wanted.
    pre_aggregate: Option<(PreAggregateStart, usize)>,
    now_ms: i64,
    result: SyncSender<Chunk>,
}

impl ReadAhead {
    /// `bytes_max` limits the memory of the queued chunks. With 0, one piece is read at a time.
    pub fn new(plan: &Arc<Plan>, top_n_filter: Option<TopNFilter>, bytes_max: usize) -> ReadAhead {
        let prefiltered = top_n_filter.and_then(|it| Some((it.wanted_columns(plan)?, it.wanted)));
        let wanted = Vec::from_iter((0..plan.inputs().len()).map(|input| match &prefiltered {
            Some((wanted, _)) => wanted.get(input).cloned().map(Arc::new),
            None => plan.wanted_of(input).map(Arc::new),
        }));
        let places = |it: &Option<Arc<Wanted>>| it.as_ref().and_then(|it| it.columns_of(it));
        let scale = prefiltered
            .as_ref()
            .map_or(1, |(_, rows)| rows / ROWS_PER_CHUNK);
        // Never pre-aggregate `approx_top_k`: its estimates depend on how the input is split.
        let nodes = plan.tree.iter().flat_map(|tree| &tree.nodes);
        let mut functions = nodes.flat_map(|node| &node.functions);
        let is_divisible = !functions.any(|it| matches!(it, AggregateFunction::ApproxTopK { .. }));
        ReadAhead {
            shared: Arc::new(Shared {
                plan: Arc::clone(plan),
                places: wanted
                    .iter()
                    .map(|it| places(it).unwrap_or_default())
                    .collect(),
                wanted,
                decoders: Mutex::default(),
                tasks: Mutex::default(),
            }),
            threads: None,
            is_prefiltered: prefiltered.is_some(),
            open: Default::default(),
            begun: VecDeque::new(),
            offsets: BTreeMap::new(),
            chunk_bytes: CHUNK_BYTES.get() * scale.clamp(1, 8),
            bytes_max,
            // Do not pre-aggregate the first chunk: that would leave only one sample for warnings.
            resting: if is_divisible && prefiltered.is_none() {
                1
            } else {
                usize::MAX
            },
        }
    }

    pub fn is_empty(&self) -> bool {
        self.begun.is_empty()
    }

    /// The memory of the chunks and their pre-aggregates. A large piece is reserved separately.
    pub fn bytes(&self) -> usize {
        let begun: usize = self.begun.iter().map(|it| it.bytes).sum();
        2 * (begun + self.open.1).min(self.bytes_max)
    }

    pub fn has_room(&self) -> bool {
        let chunks_max = self.threads.map_or(1, |(count, _)| 2 * (count + 1));
        self.begun.len() < chunks_max && self.bytes() < 2 * self.bytes_max
    }

    /// Adds a piece to the next chunk. Returns true if the chunk is then full.
    pub fn push(&mut self, mut piece: Piece) -> bool {
        let header = piece.records.header();
        let offset = self
            .offsets
            .entry(piece.source)
            .or_insert(piece.from_offset);
        piece.from_offset = *offset;
        *offset = header.next_offset().max(*offset);
        let width = self.shared.places_of(piece.source).len() + 1;
        let record_bytes = size_of::<Head>() + width * size_of::<Cell>();
        self.open.1 += size_of::<Piece>()
            + piece.records.as_bytes().len()
            + usize::try_from(header.records_count).unwrap_or(0) * record_bytes;
        self.open.0.push(piece);
        self.open.1 >= self.chunk_bytes
    }

    /// Queues the next chunk for decoding, unless it is empty.
    pub fn begin(
        &mut self,
        combiner: &Combiner,
        top_n_filter: impl FnOnce() -> Option<TopNFilter>,
        now_ms: i64,
    ) {
        let (pieces, bytes) = std::mem::take(&mut self.open);
        if pieces.is_empty() {
            return;
        }
        let may_pre_aggregate =
            self.threads.is_some() && self.resting == 0 && bytes <= WHOLE_BYTES_MAX;
        let sources = may_pre_aggregate.then(|| sources_of(&pieces));
        let sources =
            sources.filter(|all| all.iter().all(|it| combiner.may_pre_aggregate_ahead(*it)));
        let pre_aggregate = sources.map(|sources| {
            let has_partials = sources.iter().any(|it| combiner.pre_aggregates(*it));
            let divisor = if has_partials {
                PARTIALS_DIVISOR.get()
            } else {
                1
            };
            (
                combiner.pre_aggregate_start(&sources),
                bytes.max(CHUNK_BYTES.get()) / divisor,
            )
        });
        self.resting = self.resting.saturating_sub(1);
        let (sender, result) = sync_channel(1);
        self.begun.push_back(Begun {
            result,
            bytes,
            wants_pre_aggregate: pre_aggregate.is_some(),
        });
        let top_n_filter = self.is_prefiltered.then(top_n_filter).flatten();
        lock(&self.shared.tasks).push_back(Task {
            pieces,
            top_n_filter,
            pre_aggregate,
            now_ms,
            result: sender,
        });
        if let Some((_, spawn)) = self.threads.filter(|_| self.begun.len() > 1) {
            let shared = Arc::downgrade(&self.shared);
            spawn(Box::new(move || {
                while shared.upgrade().is_some_and(|it| it.run_next()) {}
            }));
        }
    }

    /// Returns the oldest queued chunk, if any. Runs queued tasks while waiting for it.
    pub fn take(&mut self) -> Result<Option<Chunk>, String> {
        let Some(first) = self.begun.pop_front() else {
            return Ok(None);
        };
        let chunk = loop {
            if let Ok(chunk) = first.result.try_recv() {
                break chunk;
            }
            if !self.shared.run_next() {
                break (first.result.recv()).map_err(|_| "a thread of the query has panicked")?;
            }
        };
        if first.wants_pre_aggregate && chunk.pre_aggregate.is_none() {
            self.resting = RESTING_CHUNKS.get();
        }
        Ok(Some(chunk))
    }

    /// Drops all chunks.
    pub fn clear(&mut self) {
        lock(&self.shared.tasks).clear();
        self.begun.clear();
    }

    /// Passes a piece to the combiner. Returns false if it stopped before the end of the piece.
    pub fn fold(
        &self,
        piece: &Piece,
        combiner: &mut Combiner,
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        combiner.has_unread(piece.source)?;
        self.shared.fold(piece, combiner, now_ms)
    }
}

impl Shared {
    fn places_of(&self, source: i32) -> &[usize] {
        self.places
            .get(split_source(source).0)
            .map_or(&[], Vec::as_slice)
    }

    /// Prepares the next queued chunk. Returns false if the queue is empty.
    fn run_next(&self) -> bool {
        let Some(mut task) = lock(&self.tasks).pop_front() else {
            return false;
        };
        self.decode(&mut task.pieces);
        if let Some(top_n_filter) = task.top_n_filter {
            top_n_filter.apply(&self.plan, &self.places, &mut task.pieces);
        }
        let pre_aggregate =
            (task.pre_aggregate).and_then(|it| self.pre_aggregate(it, &task.pieces, task.now_ms));
        if pre_aggregate.is_some() {
            task.pieces
                .iter_mut()
                .for_each(|piece| piece.columns = None);
        }
        let pieces = task.pieces.into();
        // Ignore a send error: the query may have ended in the meantime.
        drop(task.result.send(Chunk {
            pieces,
            pre_aggregate,
        }));
        true
    }

    fn decode(&self, pieces: &mut [Piece]) {
        let spare = lock(&self.decoders).pop();
        let mut decoders = spare.unwrap_or_else(|| {
            let inputs = self.plan.inputs().into_iter().zip(&self.wanted);
            Vec::from_iter(inputs.map(|((source, _), wanted)| {
                Some(ColumnDecoder::new(
                    &source.format,
                    wanted.clone()?,
                    &self.plan.schemas,
                ))
            }))
        });
        for piece in pieces {
            if let Some(Some(decoder)) = decoders.get_mut(split_source(piece.source).0)
                && piece.records.as_bytes().len() <= WHOLE_BYTES_MAX
                && piece.records.header().next_offset() > piece.from_offset
            {
                piece.columns = decoder.decode_piece(&piece.records);
            }
        }
        lock(&self.decoders).push(decoders);
    }

    /// Pre-aggregates a chunk. `None` if that fails or saves no work. The query's thread then
    /// aggregates the pieces itself, and reports any error in them.
    fn pre_aggregate(
        &self,
        (start, bytes_max): (PreAggregateStart, usize),
        pieces: &[Piece],
        now_ms: i64,
    ) -> Option<PreAggregate> {
        let mut pre_aggregator = PreAggregator::new(Arc::clone(&self.plan), start);
        for turn in pieces.chunk_by(|one, other| one.source == other.source) {
            let fits = pre_aggregator.read(turn[0].source, |combiner| {
                combiner.skip_to(turn[0].source, turn[0].from_offset)?;
                Ok(turn.iter().all(|piece| {
                    matches!(self.fold(piece, combiner, now_ms), Ok(true))
                        && combiner.pending_bytes() <= bytes_max
                }))
            });
            fits.ok()?.then_some(())?;
        }
        Some(pre_aggregator.finish()).filter(PreAggregate::saves_work)
    }

    fn fold(
        &self,
        piece: &Piece,
        combiner: &mut Combiner,
        now_ms: i64,
    ) -> Result<bool, CombineError> {
        let (source, places) = (piece.source, self.places_of(piece.source));
        Ok(match (&piece.columns, &piece.outcomes) {
            (Some(columns), Some(outcomes)) => {
                combiner.add_candidates(source, columns, places, outcomes, now_ms)?
            }
            (Some(columns), None) => {
                combiner
                    .add_columns(source, columns, places, now_ms)?
                    .complete
            }
            (None, _) => combiner.add_piece(source, &piece.records, now_ms)?.complete,
        })
    }
}

pub(super) fn sources_of<'p>(pieces: impl IntoIterator<Item = &'p Piece>) -> Vec<i32> {
    Vec::from_iter(BTreeSet::from_iter(pieces.into_iter().map(|it| it.source)))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
