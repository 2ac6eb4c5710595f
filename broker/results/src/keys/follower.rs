//! Keeps a topic's key index up to date with its logs.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use streamgauge_process::logging;
use streamgauge_protocol::batch::Pieces;
use streamgauge_protocol::memory::Wait;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, timeout_at};

use super::index::{Failure, Index};
use super::records::{Candidates, read_record};
use crate::ResultsError;
use crate::blocking::blocking;
use crate::topic::ResultTopic;

const READ_BYTES_MAX: usize = 256 << 10;
/// A request waits this long for the index to reach the end of the topic.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// If catching up takes longer than this, the log ends are fetched again, since compaction may have
/// replaced records with later ones meanwhile. It is also the time slice of background indexing.
const ROUND_TIME: Duration = Duration::from_millis(250);
/// An index is not used for this long after two consecutive file errors.
const RETRY_BACKOFF: Duration = Duration::from_secs(60);
/// The most rows and windows that one request gets from the index.
const ENTRIES_MAX: usize = 65_536;

pub(super) struct Follower {
    pub topic: Arc<ResultTopic>,
    cluster: Arc<dyn JobCluster>,
    directory: PathBuf,
    logs: Arc<[PartitionReader]>,
    state: Arc<Mutex<State>>,
}

struct State {
    index: Index,
    /// False until an index that was loaded from disk has been verified against the logs.
    is_verified: bool,
    failed_at: Option<Instant>,
    unused_until: Instant,
}

/// An owned guard, so that work on a blocking thread keeps the lock if its request is cancelled.
type Locked = OwnedMutexGuard<State>;

impl Follower {
    pub fn new(
        topic: &Arc<ResultTopic>,
        cluster: &Arc<dyn JobCluster>,
        directory: PathBuf,
    ) -> Self {
        let state = State {
            index: Index::new(topic, cluster, &directory),
            is_verified: false,
            failed_at: None,
            unused_until: Instant::now(),
        };
        Follower {
            logs: topic.logs(&**cluster).into(),
            topic: Arc::clone(topic),
            cluster: Arc::clone(cluster),
            directory,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Looks up normalized keys among all currently committed records. `None` if the caller must
    /// scan the log.
    pub async fn find(&self, keys: Vec<Vec<u8>>) -> Result<Option<Candidates>, ResultsError> {
        let (keys, deadline) = (Arc::new(keys), Instant::now() + WAIT_MAX);
        loop {
            let Some((state, starts)) = self.caught_up(deadline).await? else {
                return Ok(None);
            };
            let keys = Arc::clone(&keys);
            let (state, found) = with_index(state, move |it| it.find(&keys, ENTRIES_MAX)).await;
            let entries = match found {
                Ok(entries) => entries,
                Err(error) => {
                    self.discard(state, &error).await;
                    continue;
                }
            };
            let partitions = || state.index.partitions().iter().zip(&starts);
            let offsets = partitions().map(|(it, start)| *start..it.next_offset.max(*start));
            let are_regular = partitions().all(|(it, start)| it.irregular_end <= *start);
            let (topic, logs) = (Arc::clone(&self.topic), Arc::clone(&self.logs));
            let new =
                |entries| Candidates::new(topic, logs, entries, offsets.collect(), are_regular);
            return Ok(entries.map(new));
        }
    }

    /// Indexes new records for one time slice, so that requests have little catching up to do.
    /// Returns true if more remain. Log errors are ignored here; requests report them.
    pub async fn maintain(self: Arc<Self>) -> bool {
        match self.caught_up(Instant::now() + ROUND_TIME).await {
            Ok(Some((mut state, _))) => {
                if state.index.take_rebuild() {
                    let id = state.index.id();
                    drop(state);
                    self.rebuild(id).await;
                }
                false
            }
            outcome => matches!(outcome, Err(ResultsError::Loading(_))),
        }
    }

    /// Builds a new index from the logs. The old one, identified by `id`, serves requests until the
    /// new one has caught up.
    async fn rebuild(self: Arc<Self>, id: (u64, u64)) {
        let new = Follower::new(&self.topic, &self.cluster, self.directory.clone());
        let building = async {
            let state = Arc::clone(&new.state).lock_owned().await;
            let (state, read) = new.read_on(state, &new.offsets().await?, None).await;
            read.map(|_| state)
        };
        let built = building.await;
        if Arc::strong_count(&self) == 1 {
            // The index was closed, and another one may own the directory.
            return;
        }
        let mut state = Arc::clone(&self.state).lock_owned().await;
        match built {
            // Discard the new index: the old one was cleared meanwhile, which deleted the new one's
            // files.
            _ if state.index.id() != id => {}
            Ok(mut built) => {
                built.index.note_built();
                std::mem::swap(&mut state.index, &mut built.index);
                if let (state, Err(error)) = with_index(state, Index::publish).await {
                    self.discard(state, &error).await;
                }
                return;
            }
            Err(error) => {
                let topic = self.topic.name();
                logging::warn!(topic, %error, "cannot rebuild the index of keys");
            }
        }
        with_index(state, |it| it.remove_other_files()).await;
    }

    /// Brings the index up to the end of the topic, and returns it with each partition's start
    /// offset. `None` while the index is unused after file errors.
    async fn caught_up(
        &self,
        deadline: Instant,
    ) -> Result<Option<(Locked, Vec<i64>)>, ResultsError> {
        loop {
            let (began, mut offsets) = (Instant::now(), self.offsets().await?);
            let locking = timeout_at(deadline, Arc::clone(&self.state).lock_owned());
            let mut state = locking.await.map_err(|_| self.loading())?;
            if Instant::now() < state.unused_until {
                return Ok(None);
            }
            if !state.index.is_published() {
                let opened;
                (state, opened) = with_index(state, Index::open).await;
                if let Err(error) = opened {
                    self.discard(state, &error).await;
                    continue;
                }
            }
            if is_ahead(&state.index, &offsets) {
                // Fetch the offsets again: usually another request has just indexed newer records.
                offsets = self.offsets().await?;
            }
            if is_ahead(&state.index, &offsets) || !self.verify(&mut state, &offsets).await? {
                logging::info!(
                    topic = self.topic.name(),
                    "the index of keys is of another log"
                );
                (state, ()) = with_index(state, Index::clear).await;
            }
            state.is_verified = true;
            match self.read_on(state, &offsets, Some(deadline)).await {
                (_, Ok(true)) if began.elapsed() > ROUND_TIME => {}
                (mut state, Ok(_)) => {
                    state.index.note_built();
                    return Ok(Some((state, offsets.iter().map(|it| it.start).collect())));
                }
                (state, Err(Failure::Files(error))) => self.discard(state, &error).await,
                (_, Err(Failure::Topic(error))) => return Err(error),
            }
        }
    }

    /// The range of committed offsets of each partition, according to its leader.
    async fn offsets(&self) -> Result<Vec<Range<i64>>, ResultsError> {
        let positions = join_all(self.logs.iter().map(PartitionReader::positions)).await;
        let offsets = (0..).zip(positions).map(|(partition, positions)| {
            let positions = positions.map_err(|error| self.topic.unreadable(partition, error))?;
            Ok(positions.start_offset..positions.stable_offset)
        });
        offsets.collect()
    }

    /// Checks that the index matches the logs. False if a restore or a recovery may have reused the
    /// indexed offsets for other records. Two logs with a batch of the same leader epoch at or
    /// after an offset are equal up to there.
    async fn verify(
        &self,
        state: &mut State,
        offsets: &[Range<i64>],
    ) -> Result<bool, ResultsError> {
        if state.is_verified {
            return Ok(true);
        }
        let partitions = state.index.partitions().to_vec();
        for ((progress, log), offsets) in partitions.iter().zip(self.logs.iter()).zip(offsets) {
            let Some((entry, epoch)) = progress.last.filter(|it| it.0.1 >= offsets.start) else {
                continue;
            };
            let (partition, offset) = (entry.0.partition, entry.1);
            let read = read_record(log, offset).await;
            let mut has_entry = |batch| {
                let pieces = Pieces::open(&batch, Wait::Never).ok();
                let records = pieces.and_then(|mut it| it.next()?.ok());
                let found = records.and_then(|it| state.index.entries_of(partition, &it).ok());
                found.is_some_and(|(entries, _)| entries == [entry])
            };
            let read = read.map_err(|error| self.topic.unreadable(partition, error))?;
            if !read.is_some_and(|(own, record)| own == epoch && record.is_none_or(&mut has_entry))
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Indexes the records up to the ends of `offsets`. Returns whether there were any.
    async fn read_on(
        &self,
        mut state: Locked,
        offsets: &[Range<i64>],
        deadline: Option<Instant>,
    ) -> (Locked, Result<bool, Failure>) {
        let mut has_read = false;
        for ((partition, log), offsets) in (0..).zip(self.logs.iter()).zip(offsets) {
            let progress = state.index.partitions().get(partition as usize);
            let mut offset = progress.map_or(0, |it| it.next_offset).max(offsets.start);
            while offset < offsets.end {
                if deadline.is_some_and(|it| Instant::now() >= it) {
                    return (state, Err(self.loading().into()));
                }
                let (next, slices) = match log.read(offset, READ_BYTES_MAX).await {
                    Ok(chunk) if chunk.read_to(offset) > offset => {
                        (chunk.read_to(offset), chunk.slices)
                    }
                    Err(LogError::OutOfRange { start_offset, .. }) if start_offset > offset => {
                        (start_offset, Vec::new())
                    }
                    read => {
                        let error = read.err().unwrap_or(LogError::NotLeader);
                        return (state, Err(self.topic.unreadable(partition, error).into()));
                    }
                };
                let added;
                (state, added) =
                    with_index(state, move |it| it.add(partition, offset..next, &slices)).await;
                if let Err(failure) = added {
                    return (state, Err(failure));
                }
                (offset, has_read) = (next, true);
            }
        }
        (state, Ok(has_read))
    }

    /// Clears the index after a file error. After repeated errors, suspends it for `RETRY_BACKOFF`.
    async fn discard(&self, mut state: Locked, error: &io::Error) {
        let (topic, now) = (self.topic.name(), Instant::now());
        if (state.failed_at.replace(now)).is_some_and(|at| now < at + 2 * RETRY_BACKOFF) {
            state.unused_until = now + RETRY_BACKOFF;
            logging::warn!(topic, %error, "the index of keys fails, so reads by key scan the log");
        } else {
            logging::info!(topic, %error, "the index of keys is built again");
        }
        with_index(state, Index::clear).await;
    }

    fn loading(&self) -> ResultsError {
        ResultsError::Loading(self.topic.name().to_owned())
    }
}

fn is_ahead(index: &Index, offsets: &[Range<i64>]) -> bool {
    let mut partitions = index.partitions().iter().zip(offsets);
    partitions.any(|(progress, offsets)| progress.next_offset > offsets.end.max(offsets.start))
}

async fn with_index<T: Send + 'static>(
    mut state: Locked,
    work: impl FnOnce(&mut Index) -> T + Send + 'static,
) -> (Locked, T) {
    let working = blocking(move || {
        let value = work(&mut state.index);
        (state, value)
    });
    working.await
}
