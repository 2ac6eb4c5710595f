//! Appends runs to the internal partition, each on a task of its own: those that the merger has
//! flushed, and those that compactions make.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesOrdered, StreamExt};
use streamgauge_aggregator::runs::{Compaction, RunChunk, RunError, RunId};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::internal::{RunPlace, run_chunk_batch};
use super::run_reader::RunReader;
use crate::clock::Clock;
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::partitions::parts::blocking;

/// How many chunks (of 256 KiB) of one run may be unanswered at once.
const IN_FLIGHT_MAX: usize = 8;

/// A replica that starts over notifies nobody; only its positions show it.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The runs that are being written. Dropping this cancels them, and leaves their chunks in the log
/// until its start passes them.
pub struct RunWriter {
    target: Target,
    flushes: JoinSet<Result<Written, JobError>>,
    compactions: JoinSet<Result<Written, JobError>>,
}

#[derive(Clone)]
struct Target {
    log: Arc<dyn JobLog>,
    reader: Arc<RunReader>,
    clock: Clock,
}

/// A run that is committed, and in the replica here.
pub struct Written {
    pub place: RunPlace,
    pub bytes: usize,
    /// `None` for a flush.
    pub compaction: Option<Compaction>,
}

impl RunWriter {
    pub fn new(log: Arc<dyn JobLog>, reader: Arc<RunReader>, clock: Clock) -> RunWriter {
        RunWriter {
            target: Target { log, reader, clock },
            flushes: JoinSet::new(),
            compactions: JoinSet::new(),
        }
    }

    pub fn flush(&mut self, id: RunId, chunks: Vec<RunChunk>) {
        let (target, mut chunks) = (self.target.clone(), chunks.into_iter());
        self.flushes
            .spawn(async move { target.write(id, || Ok(chunks.next())).await });
    }

    pub fn compact(&mut self, mut compaction: Compaction) {
        let target = self.target.clone();
        self.compactions.spawn(async move {
            let id = compaction.id();
            let next = || blocking(|| compaction.next_chunk());
            let written = target.write(id, next).await?;
            Ok(Written {
                compaction: Some(compaction),
                ..written
            })
        });
    }

    pub fn cancel_compactions(&mut self) {
        self.compactions = JoinSet::new();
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
            else => std::future::pending().await,
        };
        ended.map_err(|error| JobError::retry("a task that writes state has failed", error))?
    }
}

impl Target {
    async fn write(
        &self,
        id: RunId,
        mut next: impl FnMut() -> Result<Option<RunChunk>, RunError>,
    ) -> Result<Written, JobError> {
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
                let failed = |error| JobError::retry("the state cannot be written to disk", error);
                offsets.push(answer.map_err(failed)?);
            } else {
                break;
            }
        }
        if let Some(last) = offsets.last() {
            self.wait_for_replica(*last).await;
        }
        Ok(Written {
            place: RunPlace::new(id.0, offsets),
            bytes,
            compaction: None,
        })
    }

    /// A follower learns of a commit after the writer.
    async fn wait_for_replica(&self, offset: i64) {
        let changed = Arc::new(Notify::new());
        loop {
            self.log.wake(&changed);
            if self.log.stable_offset() > offset {
                return;
            }
            drop(tokio::time::timeout(LOOK_INTERVAL, changed.notified()).await);
        }
    }
}
