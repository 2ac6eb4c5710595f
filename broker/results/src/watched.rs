//! The results of a topic in a stretch of time, in memory, for as long as somebody asks for them.
//!
//! There is no task that follows the topic. Whoever asks first reads what is new since the last
//! question, and those who ask a moment later find it done. A question may be given up at any time:
//! the next one goes on from there.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_aggregator::plan::{ResultReader, StoredResult};
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::LogError;
use streamgauge_jobs::reader::PartitionReader;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::ResultsError;
use super::batches::read_results;
use super::table::{Span, Table};
use super::topic::ResultTopic;

/// The most results that are read for one table. Of a longer stretch, the last ones are read.
const RECORDS_MAX: i64 = 2_000_000;
/// A topic without windows is read from its start. A request gives up after so many of its records,
/// and the next one continues.
pub(super) const REPLAYED_MAX: usize = 5_000_000;
const READ_BYTES_MAX: usize = 256 * 1024;
/// News are looked for at most this often.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// How long the job may take to say how far it is.
const PROGRESS_PATIENCE: Duration = Duration::from_secs(1);
/// For about how long a wish for old results is remembered.
const WISH_MEMORY: Duration = Duration::from_secs(60);

/// See the file's head.
pub(super) struct Watched {
    topic: Arc<ResultTopic>,
    logs: Vec<PartitionReader>,
    /// Results end at or before this time; `None` follows the end of the topic.
    until: Option<i64>,
    /// Held by whoever uses the state, so that no task blocks on its mutex.
    turn: Arc<Semaphore>,
    state: Mutex<State>,
    /// [`Contents::complete_after`] after the latest request.
    reach_ms: AtomicI64,
}

/// Contents that stay as they are until they are taken.
pub(super) struct Refreshed {
    watched: Arc<Watched>,
    _turn: Option<OwnedSemaphorePermit>,
}

struct State {
    reader: ResultReader,
    contents: Contents,
    /// By partition. Empty before the first question.
    places: Vec<Place>,
    refreshed_at: Option<Instant>,
    /// The time of the request that reads, and how many records it has read.
    now_ms: i64,
    records_read: usize,
    wishes: Wishes,
    /// The end of the window whose groups did not all fit.
    overfull_end: Option<i64>,
}

/// Where a partition is read.
#[derive(Clone, Copy)]
struct Place {
    next_offset: i64,
    end_offset: i64,
    /// True until the first result is there, if older ones were left out.
    is_cut: bool,
}

impl Place {
    fn records(&self) -> i64 {
        self.end_offset.saturating_sub(self.next_offset).max(0)
    }
}

/// What is in memory of a topic.
pub struct Contents {
    pub table: Table,
    /// The results of all windows that end after this time are there.
    pub complete_after: i64,
    /// True if there are older results that did not fit.
    pub is_cut: bool,
    /// True if there are groups that did not fit.
    pub lacks_groups: bool,
    /// `None` if the job that makes the results does not say.
    pub progress: Option<Progress>,
}

/// How far the results of a topic are complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The job's watermark.
    pub watermark: i64,
    /// Windows that are over at this time have results. On a quiet stream, that is by the clock and
    /// after the watermark.
    pub reported: i64,
    /// True if the job gets no records.
    pub is_quiet: bool,
}

/// How far back somebody wanted to look, at most, in the present minute and in the one before.
struct Wishes {
    since: Instant,
    now_ms: i64,
    before_ms: i64,
}

impl Wishes {
    fn note(&mut self, back_ms: i64) {
        if self.since.elapsed() >= WISH_MEMORY {
            self.since = Instant::now();
            self.before_ms = std::mem::take(&mut self.now_ms);
        }
        self.now_ms = self.now_ms.max(back_ms);
    }
}

impl Watched {
    pub(super) fn new(
        topic: Arc<ResultTopic>,
        cluster: &dyn JobCluster,
        until: Option<i64>,
    ) -> Watched {
        Watched {
            logs: topic.logs(cluster),
            until,
            turn: Arc::new(Semaphore::new(1)),
            reach_ms: AtomicI64::new(i64::MAX),
            state: Mutex::new(State {
                reader: ResultReader::new(&topic.plan),
                contents: Contents::new(&topic, i64::MAX),
                places: Vec::new(),
                refreshed_at: None,
                now_ms: 0,
                records_read: 0,
                wishes: Wishes {
                    since: Instant::now(),
                    now_ms: 0,
                    before_ms: 0,
                },
                overfull_end: None,
            }),
            topic,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_of(&self, topic: &Arc<ResultTopic>) -> bool {
        Arc::ptr_eq(&self.topic, topic)
    }

    pub(super) fn is_table(&self) -> bool {
        self.topic.is_table()
    }

    /// True if the latest request found everything that ends after this time.
    pub(super) fn reaches(&self, after_ms: i64) -> bool {
        self.reach_ms.load(Ordering::Relaxed) <= after_ms
    }

    /// Reads what is new. The contents then go back to `after_ms` unless that is too much, and take
    /// about `bytes_max` bytes at most.
    pub(super) async fn refresh(
        self: Arc<Self>,
        cluster: &dyn JobCluster,
        after_ms: i64,
        now_ms: i64,
        bytes_max: usize,
    ) -> Result<Refreshed, ResultsError> {
        let turn = Arc::clone(&self.turn).acquire_owned().await.ok();
        if self.lock().must_begin(after_ms) {
            // Somebody else may want a little more of what is followed. The past has its bounds.
            let more_ms = match self.until {
                None => now_ms.saturating_sub(after_ms).max(0) / 8,
                Some(_) => 0,
            };
            self.begin(after_ms.saturating_sub(more_ms)).await?;
        }
        let refreshed_at = self.lock().refreshed_at;
        if refreshed_at.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL) {
            // The progress comes first: the results of which it speaks are then certainly read.
            let progress = progress(&self.topic, cluster).await;
            self.read_on(bytes_max, now_ms).await?;
            let mut state = self.lock();
            state.contents.progress = progress;
            state.refreshed_at = Some(Instant::now());
        }
        let mut state = self.lock();
        if self.until.is_none() {
            state.forget_unwanted(after_ms, now_ms);
        }
        (self.reach_ms).store(state.contents.complete_after, Ordering::Relaxed);
        drop(state);
        Ok(Refreshed {
            watched: self,
            _turn: turn,
        })
    }

    /// Starts anew, with what ends after `after_ms`.
    async fn begin(&self, after_ms: i64) -> Result<(), ResultsError> {
        let places = self.logs.iter().map(|log| self.place(log, after_ms));
        let mut places = self.of_all(join_all(places).await)?;
        let total: i64 = places.iter().map(|(place, _)| place.records()).sum();
        let is_cut = total > RECORDS_MAX && !self.is_table();
        for (place, log_end) in &mut places {
            if is_cut {
                // The same share of each partition goes back to about the same time.
                let kept = i128::from(place.records()) * i128::from(RECORDS_MAX);
                let kept = i64::try_from(kept / i128::from(total)).unwrap_or(RECORDS_MAX);
                place.next_offset = place.end_offset - kept;
                place.is_cut = true;
            }
            if place.end_offset >= *log_end {
                // What comes later is wanted as well, be it new results or revisions.
                place.end_offset = i64::MAX;
            }
        }
        let mut state = self.lock();
        state.places = places.into_iter().map(|(place, _)| place).collect();
        state.refreshed_at = None;
        state.overfull_end = None;
        state.contents = Contents {
            is_cut,
            ..Contents::new(&self.topic, after_ms)
        };
        Ok(())
    }

    /// Where the wanted results of a partition are, and the end of its log.
    async fn place(&self, log: &PartitionReader, after_ms: i64) -> Result<(Place, i64), LogError> {
        // The timestamp of a result is the last millisecond of its window. A current row may be
        // anywhere.
        let from_ms = if self.is_table() { i64::MIN } else { after_ms };
        let next_offset = log.offset_at(from_ms).await?;
        let log_end = log.offset_at(i64::MAX).await?;
        let end_offset = match self.until {
            Some(until) if !self.is_table() => self.topic.end_with_revisions(log, until).await?,
            _ => log_end,
        };
        let place = Place {
            next_offset,
            end_offset: end_offset.max(next_offset),
            is_cut: false,
        };
        Ok((place, log_end))
    }

    async fn read_on(&self, bytes_max: usize, now_ms: i64) -> Result<(), ResultsError> {
        self.lock().begin_request(now_ms);
        let partitions = (0..self.logs.len()).map(|at| self.read_partition(at, bytes_max));
        self.of_all(join_all(partitions).await)?;
        match self.has_read_enough() {
            true => Err(ResultsError::Loading(self.topic.name().to_owned())),
            false => Ok(()),
        }
    }

    fn has_read_enough(&self) -> bool {
        self.is_table() && self.lock().records_read > REPLAYED_MAX
    }

    async fn read_partition(&self, at: usize, bytes_max: usize) -> Result<(), LogError> {
        let place = || self.lock().places.get(at).copied();
        while let (Some(log), Some(place)) = (self.logs.get(at), place())
            && place.records() > 0
            && !self.has_read_enough()
        {
            let read = log.read(place.next_offset, READ_BYTES_MAX).await;
            let next_offset = match read {
                Ok(chunk) => {
                    let mut state = self.lock();
                    if self.is_table() {
                        let offset = place.next_offset;
                        state.take_changes(&chunk.slices, offset, self.until, bytes_max)?;
                    } else {
                        state.take(at, &chunk.slices, self.until)?;
                        state.overfull_end = state.contents.fit(bytes_max).or(state.overfull_end);
                    }
                    chunk.next_offset
                }
                // The oldest results were removed meanwhile.
                Err(LogError::OutOfRange { start_offset, .. }) => start_offset,
                Err(error) => return Err(error),
            };
            if next_offset <= place.next_offset {
                return Ok(());
            }
            if let Some(place) = self.lock().places.get_mut(at) {
                place.next_offset = next_offset;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// The values of all partitions, or the error of one of them.
    fn of_all<T>(&self, partitions: Vec<Result<T, LogError>>) -> Result<Vec<T>, ResultsError> {
        let values = (0..).zip(partitions).map(|(partition, value)| {
            value.map_err(|error| self.topic.unreadable(partition, error))
        });
        values.collect()
    }
}

impl Refreshed {
    pub(super) fn take<T>(self, take: impl FnOnce(&Contents) -> T) -> T {
        take(&self.watched.lock().contents)
    }
}

impl State {
    /// True if older results must be read, and may fit.
    fn must_begin(&self, after_ms: i64) -> bool {
        let lacks_results = self.places.is_empty() || self.contents.complete_after > after_ms;
        lacks_results && !self.contents.is_cut
    }

    fn begin_request(&mut self, now_ms: i64) {
        (self.now_ms, self.records_read) = (now_ms, 0);
    }

    /// Applies the records of a topic without windows, from an offset on.
    fn take_changes(
        &mut self,
        slices: &[bytes::Bytes],
        offset: i64,
        until: Option<i64>,
        bytes_max: usize,
    ) -> Result<(), LogError> {
        let mut group = String::new();
        read_results(&mut self.reader, slices, |result| {
            self.records_read += 1;
            // A row whose event time is ahead of the clock is current all the same.
            let time_ms = result.timestamp().min(self.now_ms);
            if result.offset >= offset && until.is_none_or(|until| time_ms <= until) {
                self.contents.take_change(result, time_ms, &mut group);
                if self.contents.table.bytes() > bytes_max {
                    self.contents.shrink_changes(bytes_max);
                }
            }
        })
    }

    fn take(
        &mut self,
        at: usize,
        slices: &[bytes::Bytes],
        until: Option<i64>,
    ) -> Result<(), LogError> {
        let (contents, overfull_end) = (&mut self.contents, &mut self.overfull_end);
        let mut place = self.places.get_mut(at);
        let mut group = String::new();
        read_results(&mut self.reader, slices, |result| {
            if let Some(place) = &mut place
                && std::mem::take(&mut place.is_cut)
            {
                contents.complete_after = contents.complete_after.max(result.window_end);
            }
            if until.is_none_or(|until| result.window_end <= until) {
                // A later window may have fewer groups, and takes the memory of the overfull one.
                if let Some(end) = overfull_end.take_if(|end| *end < result.window_end) {
                    contents.forget_until(end);
                    (contents.is_cut, contents.lacks_groups) = (true, false);
                }
                contents.take(result, &mut group);
            }
        })
    }

    /// Forgets what nobody has wanted for a while.
    fn forget_unwanted(&mut self, after_ms: i64, now_ms: i64) {
        self.wishes.note(now_ms.saturating_sub(after_ms).max(0));
        let wanted_ms = self.wishes.now_ms.max(self.wishes.before_ms);
        let kept_after = now_ms.saturating_sub(wanted_ms.saturating_add(wanted_ms / 4));
        let unwanted_ms = kept_after.saturating_sub(self.contents.complete_after);
        // Each time costs as much as a look at all groups.
        if unwanted_ms > wanted_ms / 4 {
            self.contents.forget_until(kept_after);
            // What is missing now may well fit, and is read again on request.
            self.contents.is_cut = false;
            let forgotten = self.overfull_end.take_if(|end| *end <= kept_after);
            self.contents.lacks_groups &= forgotten.is_none();
        }
    }
}

impl Contents {
    fn new(topic: &ResultTopic, complete_after: i64) -> Contents {
        Contents {
            table: match topic.is_table() {
                true => Table::of_changes(topic.columns.len()),
                false if topic.plan.has_simultaneous_rows() => {
                    Table::of_simultaneous_rows(topic.columns.len())
                }
                false => Table::new(topic.columns.len()),
            },
            complete_after,
            is_cut: false,
            lacks_groups: false,
            progress: None,
        }
    }

    /// `group` is memory to write in.
    fn take(&mut self, result: &StoredResult<'_>, group: &mut String) {
        if result.window_end <= self.complete_after {
            return;
        }
        group.clear();
        result.write_group(group);
        if result.value.is_none() {
            return self.table.remove(group, result.window_end);
        }
        if self.lacks_groups && !self.table.has_group(group) {
            return;
        }
        let labels = || result.labels();
        let window = Span {
            start: result.window_start.unwrap_or(result.window_end),
            end: result.window_end,
        };
        self.table.put(group, labels, window, result.numbers());
    }

    fn take_change(&mut self, result: &StoredResult<'_>, time_ms: i64, group: &mut String) {
        group.clear();
        result.write_group(group);
        if !self.lacks_groups || self.table.has_group(group) {
            let row = result.value.map(|json| (json, result.numbers()));
            let labels = || result.labels();
            self.table
                .change(group, labels, time_ms, self.complete_after, row);
        }
    }

    /// Frees at least an eighth of the memory, by giving up the oldest changes, then the texts of
    /// rows, then rows.
    fn shrink_changes(&mut self, bytes_max: usize) {
        let wanted_bytes = bytes_max / 8 * 7;
        while self.table.bytes() > wanted_bytes
            && let Some((first, last)) = self.table.extent()
            && last > self.complete_after
        {
            let first = first.max(self.complete_after);
            self.is_cut = true;
            let quarter_ms = last.saturating_sub(first) / 4 + 1;
            self.forget_until(first.saturating_add(quarter_ms).min(last));
        }
        if self.table.bytes() > wanted_bytes {
            self.table.forget_texts();
        }
        if self.table.bytes() > wanted_bytes {
            self.lacks_groups = true;
            self.table.forget_groups(wanted_bytes);
        }
    }

    fn forget_until(&mut self, time_ms: i64) {
        self.table.forget_until(time_ms);
        self.complete_after = self.complete_after.max(time_ms);
    }

    /// Gives up the oldest windows if the contents take too much memory, and new groups if even the
    /// last window takes too much. In that case, returns its end.
    fn fit(&mut self, bytes_max: usize) -> Option<i64> {
        while self.table.bytes() > bytes_max
            && let Some((first, last)) = self.table.extent()
        {
            if first == last {
                self.lacks_groups = true;
                return Some(last);
            }
            self.is_cut = true;
            self.forget_until(first + (last - first) / 4);
        }
        None
    }
}

/// Asks the job that makes the results.
pub(super) async fn progress(topic: &ResultTopic, cluster: &dyn JobCluster) -> Option<Progress> {
    let internal = cluster.topic(&topic.derived.internal_topic())?;
    let job = cluster.reader(internal.topic_id, 0);
    let partitions = 0..topic.derived.partitions;
    let times = join_all(partitions.map(|partition| job.derived_time(partition, i64::MIN)));
    let times = tokio::time::timeout(PROGRESS_PATIENCE, times).await.ok()?;
    let times: Result<Vec<_>, LogError> = times.into_iter().collect();
    let times = times.ok()?;
    let (watermark, reported) = topic.plan.finality().complete_to(
        times.iter().map(|time| time.watermark_ms).min()?,
        times.iter().map(|time| time.reported_ms).min()?,
    );
    let progress = Progress {
        watermark,
        reported,
        is_quiet: times.iter().all(|time| time.is_quiet),
    };
    // Before the first record, there is no watermark.
    (progress.watermark > i64::MIN).then_some(progress)
}
