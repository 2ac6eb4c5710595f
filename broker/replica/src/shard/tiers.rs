//! Reads a partition's local segments and its records in the remote store as one log.
//!
//! Offsets below the local log start are read through a [`RemoteReader`], which serves them from
//! its cache and downloads in the background. A store failure is an I/O error, never "out of
//! range".

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::blocking;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_storage::AbortedTransaction;
use streamgauge_storage::log::remote::{RemoteLog, find_record};
use streamgauge_storage::log::{LogReader, ReadError, ReadSlices, TimestampOffset};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::read::{self, Committed};
use super::view::PartitionKey;

/// How long one read or search waits for the store. The download continues afterwards. A broker
/// that forwards the request uses a longer timeout, so that it receives the real error.
pub const WAIT_MAX: Duration = Duration::from_secs(3);

/// Reads partitions' records from the remote store.
pub trait RemoteReader: Send + Sync {
    /// The first block that matches `seek`, if any. Never waits: if a download is needed, it
    /// returns [`RemoteError::Pending`] and notifies `waiter` later.
    fn block(
        &self,
        key: PartitionKey,
        remote: &RemoteLog,
        seek: Seek,
        waiter: &Arc<Notify>,
    ) -> Result<Option<Block>, RemoteError>;
}

/// Selects the blocks that end after `offset` and contain a timestamp of at least `time_ms`.
#[derive(Debug, Clone, Copy)]
pub struct Seek {
    pub offset: i64,
    pub time_ms: i64,
    /// Objects that begin at or after this offset are ignored.
    pub offset_limit: i64,
    /// Whether the caller is likely to need the next blocks too.
    pub reads_ahead: bool,
}

/// A block of whole batches from the remote store, whose checksum has been verified.
pub struct Block {
    pub batches: Bytes,
    pub end_offset: i64,
    /// Includes every aborted transaction that has a batch here.
    pub aborted: Arc<[AbortedTransaction]>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    #[error("the remote store cannot be read: it has not answered in time")]
    Pending,
    #[error("the remote store cannot be read: {0}")]
    Failed(String),
}

impl RemoteError {
    /// The remote store error inside a `ReadError`, if it has one.
    pub fn of(error: &ReadError) -> Option<&Self> {
        match error {
            ReadError::Io(error) => error.get_ref()?.downcast_ref(),
            ReadError::OffsetOutOfRange { .. } => None,
        }
    }
}

/// The arguments of [`LogReader::read`].
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    pub offset: i64,
    pub bytes_max: usize,
    pub offset_limit: i64,
    pub at_least_one: bool,
    /// Whether to list the aborted transactions. The limit must then be a last stable offset.
    pub lists_aborted: bool,
}

/// A reader over a partition's local log and its remote tier.
#[derive(Clone, Copy)]
pub struct Tiers<'a> {
    key: PartitionKey,
    local: &'a LogReader,
    remote: Option<&'a dyn RemoteReader>,
}

impl<'a> Tiers<'a> {
    pub fn new(
        key: PartitionKey,
        local: &'a LogReader,
        remote: Option<&'a dyn RemoteReader>,
    ) -> Self {
        Self { key, local, remote }
    }

    /// Reads batches for code that processes the records: verifies the checksums of local batches
    /// too, and waits for the store for up to `wait_max`.
    pub async fn read_checked(
        self,
        wanted: Wanted,
        wait_max: Duration,
    ) -> Result<Committed, ReadError> {
        let waiter = Arc::new(Notify::new());
        let deadline = Instant::now() + wait_max;
        loop {
            let read = self.try_read_checked(wanted, &waiter).await;
            if !may_retry(read.as_ref().err(), &waiter, deadline).await {
                return read;
            }
        }
    }

    /// Like [`Self::try_read`], but verifies the checksums of local batches too.
    pub async fn try_read_checked(
        self,
        wanted: Wanted,
        waiter: &Arc<Notify>,
    ) -> Result<Committed, ReadError> {
        let local = &self.local.checking();
        let tiers = Tiers { local, ..self };
        tiers.try_read(wanted, waiter).await
    }

    /// Reads batches from either tier, without waiting for the store. After
    /// [`RemoteError::Pending`], `waiter` is notified when it is time to retry.
    pub async fn try_read(
        self,
        mut wanted: Wanted,
        waiter: &Arc<Notify>,
    ) -> Result<Committed, ReadError> {
        loop {
            if wanted.offset < self.local.log_start_offset() {
                let found = self.try_read_remote(wanted, waiter)?;
                let read = &found.read;
                if read.bytes > 0 || read.limited || read.next_offset <= wanted.offset {
                    return Ok(found);
                }
                // Skip a range of offsets whose records were compacted away before the upload.
                wanted.offset = read.next_offset;
                continue;
            }
            let found = self.read_local(wanted).await;
            // Retry from the store if retention has meanwhile removed the segment, or just its
            // aborted transactions.
            if wanted.offset >= self.local.log_start_offset() || self.local.remote().is_none() {
                return found;
            }
        }
    }

    async fn read_local(self, wanted: Wanted) -> Result<Committed, ReadError> {
        let Wanted {
            offset,
            bytes_max,
            offset_limit: limit,
            at_least_one,
            lists_aborted,
        } = wanted;
        if lists_aborted {
            return read::read_committed(self.local, offset, bytes_max, limit, at_least_one).await;
        }
        let read = read::read(self.local, offset, bytes_max, limit, at_least_one).await?;
        let aborted = Vec::new();
        Ok(Committed { read, aborted })
    }

    /// Like [`Self::try_read`], for an offset below the local log start. The result may skip
    /// offsets and contain no records.
    fn try_read_remote(self, wanted: Wanted, waiter: &Arc<Notify>) -> Result<Committed, ReadError> {
        let (offset, local_start) = (wanted.offset, self.local.log_start_offset());
        let out_of_range = |log_start_offset| ReadError::OffsetOutOfRange {
            offset,
            log_start_offset,
            log_end_offset: self.local.log_end_offset(),
        };
        let remote = match self.local.active_remote() {
            Some(remote) if offset < remote.start_offset => {
                return Err(out_of_range(remote.start_offset.min(local_start)));
            }
            Some(remote) if offset < remote.end_offset => remote,
            // Retention removed these records locally before the topic was tiered.
            _ => return Err(out_of_range(local_start)),
        };
        let seek = Seek {
            offset,
            time_ms: i64::MIN,
            offset_limit: wanted.offset_limit,
            // Do not read ahead for a one-byte read, which needs only one batch.
            reads_ahead: wanted.bytes_max > 1,
        };
        let block = match offset < wanted.offset_limit {
            true => self.block(&remote, seek, waiter)?,
            false => None,
        };
        let block = block.unwrap_or_else(|| Block {
            batches: Bytes::new(),
            end_offset: remote.end_offset,
            aborted: Arc::default(),
        });
        block.cut(wanted)
    }

    /// The first record below `offset_limit` whose timestamp is at least `time_ms`. Waits for the
    /// store until `deadline`.
    pub async fn offset_for_timestamp(
        self,
        time_ms: i64,
        offset_limit: i64,
        deadline: Instant,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        loop {
            let local_start = self.local.log_start_offset();
            let seek = Seek {
                offset: self.local.earliest_offset(),
                time_ms,
                offset_limit: offset_limit.min(local_start),
                reads_ahead: false,
            };
            if let Some(found) = self.search_remote(seek, deadline).await? {
                return Ok(Some(found).filter(|found| found.offset < offset_limit));
            }
            let local = self.local.clone();
            let found = run_search(move || local.offset_for_timestamp(time_ms, offset_limit)).await;
            // Search again if a local segment was removed meanwhile, since it may hold an earlier
            // match.
            if local_start == self.local.log_start_offset() || self.local.remote().is_none() {
                return found;
            }
        }
    }

    /// The first record with the largest timestamp (KIP-734).
    pub async fn max_timestamp(
        self,
        offset_limit: i64,
        deadline: Instant,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let local = self.local.clone();
        let found = run_search(move || local.max_timestamp(offset_limit)).await?;
        let Some(remote) = self.local.active_remote() else {
            return Ok(found);
        };
        // Binary search for the largest timestamp, starting with two guesses. Usually the first
        // finds a record and the second none. But the largest timestamp of an extent or a segment
        // may belong to a record outside the log's offsets.
        let extents_ms = remote.extents.iter().map(|extent| extent.max_timestamp);
        let known_ms = extents_ms.fold(found.map_or(0, |found| found.timestamp), i64::max);
        let mut guesses = [known_ms, known_ms.saturating_add(1)].into_iter();
        let (mut largest, mut low_ms, mut high_ms) = (None, 0_i64, i64::MAX);
        while low_ms <= high_ms {
            let guess = guesses.next().filter(|it| (low_ms..=high_ms).contains(it));
            let time_ms = guess.unwrap_or(low_ms + (high_ms - low_ms) / 2);
            let search = self.offset_for_timestamp(time_ms, offset_limit, deadline);
            match search.await? {
                Some(found) if found.timestamp == i64::MAX => return Ok(Some(found)),
                Some(found) => (largest, low_ms) = (Some(found), found.timestamp + 1),
                None => high_ms = time_ms - 1,
            }
        }
        Ok(largest)
    }

    async fn search_remote(
        self,
        mut seek: Seek,
        deadline: Instant,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let waiter = Arc::new(Notify::new());
        while seek.offset < seek.offset_limit
            && let Some(remote) = self.local.active_remote()
        {
            seek.offset = seek.offset.max(remote.start_offset);
            let block = self.block(&remote, seek, &waiter);
            if may_retry(block.as_ref().err(), &waiter, deadline).await {
                continue;
            }
            let Some(block) = block? else { break };
            let find = move || Ok(find_record(block.batches, seek.offset, seek.time_ms)?);
            if let Some(found) = run_search(find).await? {
                return Ok(Some(found));
            }
            seek.offset = block.end_offset;
        }
        Ok(None)
    }

    fn block(
        self,
        remote: &RemoteLog,
        seek: Seek,
        waiter: &Arc<Notify>,
    ) -> Result<Option<Block>, ReadError> {
        let found = match self.remote {
            Some(reader) => reader.block(self.key, remote, seek, waiter),
            // The remote reader is not attached yet, because the broker is starting.
            None => Err(RemoteError::Failed("it is not open yet".to_owned())),
        };
        found.map_err(|error| ReadError::Io(io::Error::other(error)))
    }
}

impl Block {
    /// Trims the block to the batches that the same read of the local log would return.
    fn cut(self, wanted: Wanted) -> Result<Committed, ReadError> {
        let mut read = ReadSlices {
            next_offset: wanted.offset,
            ..ReadSlices::default()
        };
        let (mut skipped, mut is_used_up) = (0, true);
        for batch in BatchIter::new(self.batches.clone()) {
            let (header, batch) = batch.map_err(io::Error::other)?;
            if header.last_offset() < wanted.offset {
                skipped += batch.len();
                continue;
            }
            let fits = read.bytes + batch.len() <= wanted.bytes_max
                || (read.bytes == 0 && wanted.at_least_one);
            if !fits || header.last_offset() >= wanted.offset_limit {
                read.limited = header.last_offset() < wanted.offset_limit;
                is_used_up = false;
                break;
            }
            read.bytes += batch.len();
            read.next_offset = header.next_offset();
        }
        if is_used_up {
            let end_offset = self.end_offset.min(wanted.offset_limit);
            read.next_offset = read.next_offset.max(end_offset);
            read.limited = read.bytes > 0 && read.next_offset < wanted.offset_limit;
        }
        let mut aborted = Vec::new();
        if read.bytes > 0 {
            let batches = self.batches.slice(skipped..skipped + read.bytes);
            read.slices.push(batches);
            let listed = self.aborted.iter().filter(|it| {
                wanted.lists_aborted
                    && it.last_offset >= wanted.offset
                    && it.first_offset < read.next_offset
            });
            aborted.extend(listed);
        }
        Ok(Committed { read, aborted })
    }
}

/// If `error` is a pending download, waits for it and returns whether it finished by `deadline`.
/// Otherwise returns false.
async fn may_retry(error: Option<&ReadError>, waiter: &Notify, deadline: Instant) -> bool {
    error.and_then(RemoteError::of) == Some(&RemoteError::Pending)
        && timeout_at(deadline, waiter.notified()).await.is_ok()
}

/// Runs a search on a blocking thread, since it may read from disk and decompress batches.
async fn run_search<T: Send + 'static>(
    search: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let found = blocking::run(search).await;
    found.map_err(io::Error::other)?
}
