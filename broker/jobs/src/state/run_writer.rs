//! Appends runs to the internal partition, each on a task of its own: those that the merger has
//! flushed, those that compactions make, and copies of old chunks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesOrdered, StreamExt};
use streamgauge_process::blocking;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_stream::state::sst::{Compaction, RunChunk, RunError, RunId};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::internal::{ChunkAt, RunPlace, read_run_chunk, run_chunk_batch};
use super::run_reader::RunReader;
use crate::clock::Clock;
use crate::error::JobError;
use crate::partitions::log::{JobLog, LogError};

/// How many chunks (of 256 KiB) of one run may be unanswered at once.
const IN_FLIGHT_MAX: usize = 8;

/// A replica that starts over notifies nobody; only its positions show it.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// After this long, the job restarts, and shows that it waits for a replica.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(30);

/// The runs that are being written. Dropping this cancels them, and leaves their chunks in the log
/// until its start passes them.
pub struct RunWriter {
    target: Target,
    flushes: JoinSet<Result<Written, JobError>>,
    compactions: JoinSet<Result<Written, JobError>>,
    copies: JoinSet<Result<Written, JobError>>,
}

#[derive(Clone)]
struct Target {
    log: Arc<dyn JobLog>,
    reader: Arc<RunReader>,
    clock: Clock,
}

/// Chunks that are committed, and in the replica here.
pub struct Written {
    pub bytes: usize,
    pub content: Content,
}

pub enum Content {
    Flush(RunPlace),
    Compaction(RunPlace, Box<Compaction>),
    Copies(Vec<ChunkAt>),
}

impl RunWriter {
    pub fn new(log: Arc<dyn JobLog>, reader: Arc<RunReader>, clock: Clock) -> RunWriter {
        RunWriter {
            target: Target { log, reader, clock },
            flushes: JoinSet::new(),
            compactions: JoinSet::new(),
            copies: JoinSet::new(),
        }
    }

    pub fn flush(&mut self, id: RunId, chunks: Vec<RunChunk>) {
        let (target, mut chunks) = (self.target.clone(), chunks.into_iter());
        self.flushes.spawn(async move {
            let (place, bytes) = target.write(id, || Ok(chunks.next())).await?;
            let content = Content::Flush(place);
            Ok(Written { bytes, content })
        });
    }

    pub fn compact(&mut self, mut compaction: Compaction) {
        let target = self.target.clone();
        self.compactions.spawn(async move {
            let id = compaction.id();
            let next = || blocking::in_place(|| compaction.next_chunk());
            let (place, bytes) = target.write(id, next).await?;
            let content = Content::Compaction(place, Box::new(compaction));
            Ok(Written { bytes, content })
        });
    }

    pub fn copy(&mut self, chunks: Vec<ChunkAt>) {
        let target = self.target.clone();
        self.copies.spawn(async move { target.copy(chunks).await });
    }

    /// Cancels all but the flushes.
    pub fn cancel_maintenance(&mut self) {
        (self.compactions, self.copies) = (JoinSet::new(), JoinSet::new());
    }

    pub fn is_copying(&self) -> bool {
        !self.copies.is_empty()
    }

    pub fn compactions(&self) -> usize {
        self.compactions.len()
    }

    pub fn is_flushing(&self) -> bool {
        !self.flushes.is_empty()
    }

    /// Waits for the next run; for ever if none is being written. The future may be dropped.
    pub async fn next(&mut self) -> Result<Written, JobError> {
        let ended = tokio::select! {
            biased;
            Some(ended) = self.flushes.join_next() => ended,
            Some(ended) = self.compactions.join_next() => ended,
            Some(ended) = self.copies.join_next() => ended,
            else => std::future::pending().await,
        };
        ended.map_err(|error| JobError::retry("a task that writes state has failed", error))?
    }
}

impl Target {
    /// Returns the size of the run's batches too.
    async fn write(
        &self,
        id: RunId,
        mut next: impl FnMut() -> Result<Option<RunChunk>, RunError>,
    ) -> Result<(RunPlace, usize), JobError> {
        let (mut in_flight, mut offsets) = (FuturesOrdered::new(), Vec::new());
        let (mut bytes, mut has_more) = (0, true);
        loop {
            if has_more && in_flight.len() < IN_FLIGHT_MAX {
                match next() {
                    Ok(Some(chunk)) => {
                        let batch = run_chunk_batch(&chunk, (self.clock)())?;
                        bytes += batch.len();
                        in_flight.push_back(self.log.append(batch));
                    }
                    Ok(None) => has_more = false,
                    Err(error) => return Err(self.reader.failure(&error).await),
                }
            } else if let Some(answer) = in_flight.next().await {
                offsets.push(answer.map_err(unwritten)?);
            } else {
                break;
            }
        }
        if let Some(last) = offsets.last() {
            self.wait_for_replica(*last).await?;
        }
        Ok((RunPlace::new(id.0, offsets), bytes))
    }

    async fn copy(&self, chunks: Vec<ChunkAt>) -> Result<Written, JobError> {
        let (mut copies, mut bytes) = (Vec::new(), 0);
        for some in chunks.chunks(IN_FLIGHT_MAX) {
            let mut in_flight = Vec::new();
            for at in some {
                if let Some(chunk) = self.read(*at).await? {
                    let batch = run_chunk_batch(&chunk, (self.clock)())?;
                    bytes += batch.len();
                    in_flight.push((*at, self.log.append(batch)));
                }
            }
            for (at, answer) in in_flight {
                let offset = answer.await.map_err(unwritten)?;
                copies.push(ChunkAt { offset, ..at });
            }
        }
        if let Some(last) = copies.iter().map(|it| it.offset).max() {
            self.wait_for_replica(last).await?;
        }
        let content = Content::Copies(copies);
        Ok(Written { bytes, content })
    }

    /// Verifies the batch's checksum, or the copy would take the damage of one replica to all.
    /// `None` if the log was cut, as after a compaction of the chunk's run.
    async fn read(&self, at: ChunkAt) -> Result<Option<RunChunk>, JobError> {
        let slices = match self.log.read(at.offset, 1).await {
            Ok(read) => read.slices,
            Err(LogError::OutOfRange { start_offset, .. }) if at.offset < start_offset => {
                return Ok(None);
            }
            Err(error) => return Err(JobError::retry("the state cannot be read", error)),
        };
        let batches = slices.into_iter().flat_map(BatchIter::new);
        let mut chunks = (batches.map_while(Result::ok)).filter_map(|it| read_run_chunk(&it.1));
        let chunk = chunks.find(|chunk| (chunk.run, chunk.number) == (at.run, at.number));
        let missing = || JobError::corrupt(at.offset, "it is not the listed chunk of a run");
        chunk.map(Some).ok_or_else(missing)
    }

    /// A follower learns of a commit after the writer. The log's end may be that of the leader, so
    /// it shows what the replica has only once that is current and has caught up.
    async fn wait_for_replica(&self, offset: i64) -> Result<(), JobError> {
        let (changed, log) = (Arc::new(Notify::new()), &self.log);
        let waiting = async {
            loop {
                log.wake(&changed);
                if log.stable_offset() > offset
                    && log.catch_up().await.is_ok()
                    && log.parts().is_some()
                {
                    return;
                }
                drop(tokio::time::timeout(LOOK_INTERVAL, changed.notified()).await);
            }
        };
        let waited = tokio::time::timeout(REPLICA_WAIT_MAX, waiting).await;
        waited.map_err(|_| JobError::Retry("the replica with the job's state lags".to_owned()))
    }
}

fn unwritten(error: LogError) -> JobError {
    JobError::retry("the state cannot be written to disk", error)
}
