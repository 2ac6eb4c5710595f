//! Caches a topic's results for a time range, for as long as they are requested.
//!
//! No background task tails the topic. A request reads the records appended since the previous one,
//! and requests shortly after it reuse that work. Requests are cancel safe: the next one resumes
//! the work.
//!
//! A packed (compressed) table holds far more results, and may be kept for as long as the broker
//! runs. So it is updated on blocking threads, drops results that are deleted from the log, and
//! shares a [`Budget`] with the other packed tables.

mod budget;
mod progress;
mod saving;
mod state;
mod sweep;

mod contents;

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::{Chunk, LogError};
use streamgauge_jobs::reader::PartitionReader;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::ResultsError;
use super::blocking::blocking;
use super::cache::Cache;
use super::revisions::RevisionIndex;
use super::topic::ResultTopic;
pub(super) use budget::Budget;
pub use contents::{Contents, Progress};
pub(super) use progress::progress;
use state::{Place, State};
pub(super) use sweep::sweep;

/// The maximum number of results to load into one table. If a range has more, the newest are read.
const RECORDS_MAX: i64 = 2_000_000;
const PACKED_RECORDS_MAX: i64 = 10_000_000;
/// The maximum number of records that one request reads from a topic without windows, which is read
/// from its start. The request then fails, and the next one resumes from there.
pub(super) const REPLAYED_MAX: usize = 5_000_000;

const READS_IN_FLIGHT_MAX: usize = 16;
/// The minimum interval between checks for new records.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// How often a packed table checks the start offsets of its partitions.
const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between reloads of a packed table that did not fit. A reload also needs
/// free memory.
const RELOAD_INTERVAL: Duration = Duration::from_secs(600);

/// The block size, memory budget and disk cache of a packed table.
#[derive(Clone)]
pub(super) struct Packing {
    pub block_rows: usize,
    pub budget: Arc<Budget>,
    pub cache: Arc<OnceLock<Arc<Cache>>>,
}

/// The results that a request needs from a table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    /// The request needs the results of the windows that end after this time.
    pub after_ms: i64,
    /// If the table must be reloaded, load this much extra history for later requests.
    pub spare_ms: i64,
    pub now_ms: i64,
    /// The memory limit of a table that is not packed.
    pub bytes_max: usize,
}

/// The permit for exclusive access to the state. Work on a blocking thread holds a clone, so the
/// permit stays held if the request is cancelled.
type Turn = Arc<Option<OwnedSemaphorePermit>>;

/// The cached results of a topic in one time range.
pub(super) struct Watched {
    topic: Arc<ResultTopic>,
    logs: Vec<PartitionReader>,
    revisions: Arc<RevisionIndex>,
    /// Only windows that end at or before this time are cached; `None` tails the topic.
    until: Option<i64>,
    packing: Option<Packing>,
    /// Serialises access to `state`, so that no task blocks on its mutex.
    turn: Arc<Semaphore>,
    state: Mutex<State>,
    /// [`Contents::complete_after`] after the latest request.
    reach_ms: AtomicI64,
    /// The time up to which the job was last requested to emit windows.
    requested_ms: AtomicI64,
    /// The size of a packed table, for its budget.
    bytes: AtomicUsize,
}

/// Refreshed contents. This holds the [`Turn`], so they cannot change until they are read.
pub(super) struct Refreshed {
    watched: Arc<Watched>,
    _turn: Turn,
}

impl Watched {
    pub(super) fn new(
        topic: Arc<ResultTopic>,
        cluster: &dyn JobCluster,
        revisions: Arc<RevisionIndex>,
        until: Option<i64>,
        packing: Option<Packing>,
    ) -> Arc<Watched> {
        let watched = Arc::new(Watched {
            logs: topic.logs(cluster),
            revisions,
            until,
            packing,
            turn: Arc::new(Semaphore::new(1)),
            reach_ms: AtomicI64::new(i64::MAX),
            requested_ms: AtomicI64::new(i64::MIN),
            bytes: AtomicUsize::new(0),
            state: Mutex::new(State::new(&topic)),
            topic,
        });
        if let Some(packing) = &watched.packing {
            packing.budget.add(&watched);
        }
        watched
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_of(&self, topic: &Arc<ResultTopic>) -> bool {
        // Equal derived topics suffice, except for a series view, which depends on other topics
        // too.
        let is_plain = |it: &ResultTopic| !it.plan.is_series_view();
        Arc::ptr_eq(&self.topic, topic)
            || self.topic.derived == topic.derived && is_plain(&self.topic) && is_plain(topic)
    }

    pub(super) fn is_table(&self) -> bool {
        self.topic.is_table()
    }

    /// True if, after the latest request, the table had all windows that end after `after_ms`.
    pub(super) fn reaches(&self, after_ms: i64) -> bool {
        self.reach_ms.load(Ordering::Relaxed) <= after_ms
    }

    /// False until the table has been loaded, and while it is being reloaded.
    pub(super) fn is_loaded(&self) -> bool {
        self.reaches(i64::MAX - 1)
    }

    /// Reads new records, and reloads the table if it lacks wanted history. Afterwards the contents
    /// cover the wanted range, unless that exceeds the limits.
    pub(super) async fn refresh(
        self: Arc<Self>,
        cluster: &dyn JobCluster,
        wanted: Wanted,
    ) -> Result<Refreshed, ResultsError> {
        let turn = Arc::new(Arc::clone(&self.turn).acquire_owned().await.ok());
        // Record the range first, so that if this request is cancelled, the next one does not evict
        // what it has loaded.
        self.lock().note_wish(wanted.after_ms, wanted.now_ms);
        if self.must_begin(wanted.after_ms) {
            self.reach_ms.store(i64::MAX, Ordering::Relaxed);
            let after_ms = wanted.after_ms.saturating_sub(wanted.spare_ms);
            if !self.restore(&turn, cluster, wanted).await {
                self.begin(&turn, after_ms).await?;
            }
        }
        let refreshed_at = self.lock().refreshed_at;
        if refreshed_at.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL) {
            // Read the progress first, so that the fetch includes all results that it covers.
            let progress = progress(&self.topic, cluster, i64::MIN).await;
            self.read_on(&turn, wanted).await?;
            self.follow_deletions(&turn).await?;
            self.save_if_due(&turn, cluster, wanted.now_ms).await;
            let mut state = self.lock();
            state.contents.progress = progress;
            state.refreshed_at = Some(Instant::now());
        }
        let finishing = self.change(&turn, move |watched, state| {
            if state.shrunk_at.is_none() {
                state.lost_bytes = 0;
            }
            if watched.until.is_none() {
                state.forget_unwanted(wanted.after_ms, wanted.now_ms);
            }
            state.release_memory();
        });
        finishing.await;
        let complete_after = self.lock().contents.complete_after;
        self.reach_ms.store(complete_after, Ordering::Relaxed);
        Ok(Refreshed {
            watched: self,
            _turn: turn,
        })
    }

    /// True if the table must be loaded from scratch: it lacks wanted results, and they may fit.
    fn must_begin(&self, after_ms: i64) -> bool {
        let state = self.lock();
        let has_room_again = || {
            let is_due = (state.shrunk_at).is_some_and(|at| at.elapsed() >= RELOAD_INTERVAL);
            is_due
                && (self.packing.as_ref())
                    .is_some_and(|it| it.budget.has_room_for(state.lost_bytes))
        };
        let lacks_results = state.places.is_empty() || state.contents.complete_after > after_ms;
        lacks_results && (!state.contents.is_cut || has_room_again())
    }

    /// Runs `change` on the state. For a packed table, it does so on a blocking thread, and then
    /// enforces the shared memory budget.
    async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        turn: &Turn,
        change: impl FnOnce(&Watched, &mut State) -> T + Send + 'static,
    ) -> T {
        let Some(Packing { budget, .. }) = self.packing.clone() else {
            return change(self, &mut self.lock());
        };
        let (watched, turn) = (Arc::clone(self), Arc::clone(turn));
        let changing = blocking(move || {
            let _turn = turn;
            let mut state = watched.lock();
            let value = change(&watched, &mut state);
            let bytes = state.contents.table.bytes();
            watched.bytes.store(bytes, Ordering::Relaxed);
            state.contents.table.size_cache(budget.part_for(bytes));
            drop(state);
            for (table, bytes_max) in budget.oversized() {
                // Skip tables that other requests are using. They shrink at their next change.
                let turn = table.turn.try_acquire();
                if turn.is_ok() || Arc::ptr_eq(&table, &watched) {
                    table.shrink(bytes_max);
                }
            }
            value
        });
        changing.await
    }

    /// Evicts results until the table fits into `bytes_max`. The caller must hold the [`Turn`].
    fn shrink(&self, bytes_max: usize) {
        let mut state = self.lock();
        let before = state.contents.table.bytes();
        state.fit(bytes_max);
        state.release_memory();
        let after = state.contents.table.bytes();
        state.lost_bytes = (state.lost_bytes).saturating_add(before.saturating_sub(after));
        state.shrunk_at = Some(Instant::now());
        self.bytes.store(after, Ordering::Relaxed);
        (self.reach_ms).fetch_max(state.contents.complete_after, Ordering::Relaxed);
    }

    /// Clears the table, and sets the offsets from which to load the windows after `after_ms`.
    async fn begin(self: &Arc<Self>, turn: &Turn, after_ms: i64) -> Result<(), ResultsError> {
        let places = self.logs.iter().map(|log| self.place(log, after_ms));
        let mut places = self.of_all(join_all(places).await)?;
        let total: i64 = places.iter().map(|(place, _)| place.records()).sum();
        let block_rows = self.packing.as_ref().map(|packing| packing.block_rows);
        let records_max = block_rows.map_or(RECORDS_MAX, |_| PACKED_RECORDS_MAX);
        let is_cut = total > records_max && !self.is_table();
        for (place, log_end) in &mut places {
            if is_cut {
                // Read the same fraction of each partition, so that all start at about the same
                // time.
                let kept = i128::from(place.records()) * i128::from(records_max);
                let kept = i64::try_from(kept / i128::from(total)).unwrap_or(records_max);
                place.next_offset = place.end_offset - kept;
                place.is_cut = true;
            }
            if place.end_offset >= *log_end || self.topic.has_distant_revisions() {
                // Read to the end of the log, since later records may be new results or revisions.
                place.end_offset = i64::MAX;
            }
        }
        let beginning = self.change(turn, move |watched, state| {
            let contents = Contents {
                is_cut,
                ..Contents::new(&watched.topic, after_ms, block_rows)
            };
            state.begin(
                places.into_iter().map(|(place, _)| place).collect(),
                contents,
            );
        });
        beginning.await;
        Ok(())
    }

    /// Returns the offset range of a partition's wanted results, and its log end offset.
    async fn place(&self, log: &PartitionReader, after_ms: i64) -> Result<(Place, i64), LogError> {
        // A result's timestamp is the last millisecond of its window. A topic without windows is
        // read from its start, because a current row may be anywhere in it.
        let from_ms = if self.is_table() { i64::MIN } else { after_ms };
        let next_offset = log.offset_at(from_ms).await?;
        let log_end = log.offset_at(i64::MAX).await?;
        let end_offset = match self.until {
            // Only the first results count towards the record limit. `begin` then extends the range
            // to include the revisions.
            Some(until) if self.topic.has_distant_revisions() => log.offset_at(until).await?,
            Some(until) if !self.is_table() => self.topic.end_with_revisions(log, until).await?,
            _ => log_end,
        };
        let place = Place {
            start_offset: next_offset,
            next_offset,
            end_offset: end_offset.max(next_offset),
            is_cut: false,
        };
        Ok((place, log_end))
    }

    /// Reads chunks from the partitions in round-robin order, until all are fully read.
    async fn read_on(self: &Arc<Self>, turn: &Turn, wanted: Wanted) -> Result<(), ResultsError> {
        self.lock().begin_request(wanted.now_ms);
        let mut unread = Vec::from_iter(0..self.logs.len());
        while !unread.is_empty() {
            let next = Vec::from_iter(unread.drain(..unread.len().min(READS_IN_FLIGHT_MAX)));
            let chunks = join_all(next.iter().map(|at| self.read_chunk(*at))).await;
            for (at, chunk) in next.into_iter().zip(chunks) {
                let unreadable = |error| self.topic.unreadable(at as i32, error);
                let Some(chunk) = chunk.map_err(unreadable)? else {
                    continue;
                };
                let taking = self.change(turn, move |watched, state| {
                    state.take_chunk(watched, at, &chunk, wanted.bytes_max)
                });
                taking.await.map_err(unreadable)?;
                if self.is_table() && self.lock().records_read > REPLAYED_MAX {
                    return Err(ResultsError::Loading(self.topic.name().to_owned()));
                }
                unread.push(at);
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Reads a partition's next chunk. Returns `None` at the end of its wanted range.
    async fn read_chunk(&self, at: usize) -> Result<Option<Chunk>, LogError> {
        let place = self.lock().places.get(at).copied();
        let place = place.filter(|place| place.records() > 0);
        let (Some(log), Some(place)) = (self.logs.get(at), place) else {
            return Ok(None);
        };
        let until_ms = self.until.unwrap_or(i64::MAX);
        let reading = self
            .revisions
            .read(&self.topic, (at, log), place.next_offset, until_ms);
        let chunk = match reading.await {
            // The oldest results have been deleted, so skip to the log start offset.
            Err(LogError::OutOfRange { start_offset, .. }) => {
                self.lock().trimmed_at = Instant::now();
                Chunk {
                    slices: Vec::new(),
                    next_offset: start_offset,
                    stable_offset: start_offset,
                }
            }
            read => read?,
        };
        Ok((chunk.next_offset > place.next_offset).then_some(chunk))
    }

    /// Removes from a packed table the results that retention or a client has deleted. An unpacked
    /// table is instead marked for reloading if a reset has deleted its rows.
    async fn follow_deletions(self: &Arc<Self>, turn: &Turn) -> Result<(), ResultsError> {
        let checked_at = self.lock().deletions_checked_at;
        let versions = self.topic.derived.versions.all();
        if self.packing.is_none() && !versions.iter().any(|it| it.deletes_records())
            || checked_at.is_some_and(|it| it.elapsed() < DELETION_CHECK_INTERVAL)
        {
            return Ok(());
        }
        let starts = join_all(self.logs.iter().map(|log| log.offset_at(i64::MIN))).await;
        let starts = self.of_all(starts)?;
        let forgetting = self.change(turn, move |watched, state| {
            let mut has_moved = false;
            for (place, start) in state.places.iter_mut().zip(&starts) {
                has_moved |= *start > place.start_offset;
                place.start_offset = place.start_offset.max(*start);
            }
            if has_moved && watched.packing.is_none() {
                state.places.clear();
            } else if has_moved {
                state.contents.table.forget_deleted(&starts);
                (state.trimmed_at, state.is_saved_stale) = (Instant::now(), true);
            }
        });
        forgetting.await;
        self.lock().deletions_checked_at = Some(Instant::now());
        Ok(())
    }

    /// Collects the values of all partitions, or returns the first partition's error.
    fn of_all<T>(&self, partitions: Vec<Result<T, LogError>>) -> Result<Vec<T>, ResultsError> {
        let values = (0..).zip(partitions).map(|(partition, value)| {
            value.map_err(|error| self.topic.unreadable(partition, error))
        });
        values.collect()
    }
}

impl Refreshed {
    pub(super) fn is_packed(&self) -> bool {
        self.watched.packing.is_some()
    }

    /// The time after which the contents are complete; `i64::MAX` if they lack groups.
    pub(super) fn reach_ms(&self) -> i64 {
        let contents = &self.watched.lock().contents;
        if contents.lacks_groups {
            i64::MAX
        } else {
            contents.complete_after
        }
    }

    /// When deletions from the log were last applied to the contents. A `History` must be newer
    /// than this to include them all.
    pub(super) fn trimmed_at(&self) -> Instant {
        self.watched.lock().trimmed_at
    }

    pub(super) fn take<T>(self, take: impl FnOnce(&Contents) -> T) -> T {
        take(&self.watched.lock().contents)
    }
}
