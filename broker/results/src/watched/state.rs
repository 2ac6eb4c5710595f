//! How far each partition has been read, and how its records change the contents.

use std::time::Duration;

use streamgauge_jobs::log::{Chunk, LogError, Outage};
use streamgauge_physical_plan::plan::ResultReader;
use streamgauge_protocol::memory::{BUDGET, CacheCharge, Shortage};
use tokio::time::Instant;

use super::saving::Saved;
use super::{Contents, Watched};
use crate::batches::read_results;
use crate::table::Origin;
use crate::topic::ResultTopic;

/// Approximately how long old results are kept after the last request for them.
const WISH_MEMORY: Duration = Duration::from_secs(60);

pub(super) struct State {
    reader: ResultReader,
    pub contents: Contents,
    memory: CacheCharge,
    /// The read position of each partition. Empty before the first query.
    pub places: Vec<Place>,
    pub refreshed_at: Option<Instant>,
    /// The time of the current request, and the number of records that it has read.
    now_ms: i64,
    pub records_read: usize,
    wishes: Wishes,
    /// The end of the window whose groups did not all fit into memory.
    pub overfull_end: Option<i64>,
    pub deletions_checked_at: Option<Instant>,
    pub saved: Saved,
    /// True if results were deleted since the last save, so the sweep will delete the file.
    pub is_saved_stale: bool,
    /// When a packed table last had to shrink.
    pub shrunk_at: Option<Instant>,
    /// The bytes that a packed table has evicted since it last fitted. A reload that does not fit
    /// adds to this, so the next one needs more free memory.
    pub lost_bytes: usize,
    /// When the logs' start offsets were last applied to the contents. A `History` read before then
    /// may not reflect the results that were dropped.
    pub trimmed_at: Instant,
}

/// The offset range to read from a partition, and the current position in it.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The table has no results from before this offset.
    pub start_offset: i64,
    pub next_offset: i64,
    pub end_offset: i64,
    /// True if older results were skipped. Reset when the first result has been read.
    pub is_cut: bool,
}

impl Place {
    pub fn records(&self) -> i64 {
        self.end_offset.saturating_sub(self.next_offset).max(0)
    }
}

/// The longest lookback requested in the current minute and in the previous one.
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

impl State {
    pub fn new(topic: &ResultTopic) -> State {
        State {
            reader: topic.reader(),
            contents: Contents::new(topic, i64::MAX, None),
            memory: BUDGET.cache_charge(),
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
            deletions_checked_at: Some(Instant::now()),
            saved: Saved::default(),
            is_saved_stale: false,
            shrunk_at: None,
            lost_bytes: 0,
            trimmed_at: Instant::now(),
        }
    }

    /// Replaces the contents and read positions, to start a new load.
    pub fn begin(&mut self, places: Vec<Place>, contents: Contents) {
        (self.places, self.contents, self.saved) = (places, contents, Saved::default());
        (self.refreshed_at, self.shrunk_at, self.overfull_end) = (None, None, None);
        self.trimmed_at = Instant::now();
    }

    pub fn begin_request(&mut self, now_ms: i64) {
        (self.now_ms, self.records_read) = (now_ms, 0);
    }

    pub fn take_chunk(
        &mut self,
        watched: &Watched,
        at: usize,
        chunk: &Chunk,
        bytes_max: usize,
    ) -> Result<(), LogError> {
        let offset = self.places.get(at).map_or(0, |place| place.next_offset);
        if watched.is_table() {
            self.take_changes(&chunk.slices, offset, watched.until, bytes_max)?;
        } else {
            self.take(at, &chunk.slices, offset, watched.until)?;
            if watched.packing.is_none() {
                self.fit(bytes_max);
            }
        }
        if let Some(place) = self.places.get_mut(at) {
            place.next_offset = chunk.next_offset;
        }
        self.charge()
            .map_err(|shortage| LogError::Outage(Outage::WorkingMemory, shortage.to_string()))
    }

    /// Charges the table to the working memory budget. It adds 50%, because the table's size
    /// excludes the spare capacity of its vectors and its cached totals.
    pub fn charge(&mut self) -> Result<(), Shortage> {
        self.memory.set(self.contents.table.bytes() / 2 * 3)
    }

    /// Releases unused working memory. Call this after the table may have shrunk.
    pub fn release_memory(&mut self) {
        // Ignore the result: only growing the charge can fail.
        let _ = self.charge();
    }

    pub fn fit(&mut self, bytes_max: usize) {
        self.overfull_end = self.contents.fit(bytes_max).or(self.overfull_end);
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
            // Clamp to the clock: a row whose event time is in the future is still current.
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
        offset: i64,
        until: Option<i64>,
    ) -> Result<(), LogError> {
        let (contents, overfull_end) = (&mut self.contents, &mut self.overfull_end);
        let partitions = self.places.len();
        let mut place = self.places.get_mut(at);
        let mut group = String::new();
        read_results(&mut self.reader, slices, |result| {
            // Skip records before `offset`: the first batch may begin with deleted records.
            if result.offset < offset {
                return;
            }
            if let Some(place) = &mut place
                && std::mem::take(&mut place.is_cut)
            {
                contents.complete_after = contents.complete_after.max(result.window_end);
            }
            if until.is_none_or(|until| result.window_end <= until) {
                // Evict the overfull window to make room for this later one, which may fit.
                if let Some(end) = overfull_end.take_if(|end| *end < result.window_end) {
                    contents.forget_until(end);
                    (contents.is_cut, contents.lacks_groups) = (true, false);
                }
                contents.take(
                    result,
                    Origin::new(at, partitions, result.offset),
                    &mut group,
                );
            }
        })
    }

    pub fn note_wish(&mut self, after_ms: i64, now_ms: i64) {
        self.wishes.note(now_ms.saturating_sub(after_ms).max(0));
    }

    /// Evicts the results that have not been requested recently.
    pub fn forget_unwanted(&mut self, after_ms: i64, now_ms: i64) {
        self.note_wish(after_ms, now_ms);
        let wanted_ms = self.wishes.now_ms.max(self.wishes.before_ms);
        let kept_after = now_ms.saturating_sub(wanted_ms.saturating_add(wanted_ms / 4));
        let unwanted_ms = kept_after.saturating_sub(self.contents.complete_after);
        // Evict only once there is enough to remove, since each eviction scans all groups.
        if unwanted_ms > wanted_ms / 4 {
            self.contents.forget_until(kept_after);
            // The evicted results may well fit into memory, so let a request reload them.
            self.contents.is_cut = false;
            let forgotten = self.overfull_end.take_if(|end| *end <= kept_after);
            self.contents.lacks_groups &= forgotten.is_none();
        }
    }
}
