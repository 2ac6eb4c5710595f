//! Appends runs to the internal partition, each on its own task: the merger's flushes, the output
//! of compactions, and copies of old chunks.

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

/// The maximum number of chunk appends (of 256 KiB each) in flight for one run.
const IN_FLIGHT_MAX: usize = 8;

/// Polling interval for the replica's positions, since a replica that starts over sends no
/// notification.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for the local replica to catch up. The job then restarts, and its status shows why.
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

/// A finished write, whose chunks are committed and present in the local replica.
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

    /// Cancels the compactions and copies, but not the flushes.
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

    /// Waits for the next write to finish; never resolves if there is none. It is safe to cancel.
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
    /// Appends the chunks that `next` yields. Returns their offsets and the total size of their
    /// batches.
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

    /// Reads a chunk to copy it. Verifies the checksum, so that one replica's corruption does not
    /// spread to all. `None` if the chunk was deleted, as after a compaction of its run.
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

    /// Waits until the local replica has `offset`, since a follower may learn of the commit later
    /// than this writer. `stable_offset` may be the leader's, so the replica must also have caught
    /// up.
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
