//! The part of a store that is in [runs](crate::state::sst), and the interface through which the
//! merger manages the cache in front of it.
//!
//! Reads return no errors. A failed read finds nothing and *poisons* the merger, which then
//! discards the outputs of the current portion of work.

use std::cell::RefCell;
use std::iter::Sum;
use std::ops::Add;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed};
use streamgauge_common::testing::Knob;

use super::flush::Flush;
use crate::state::sst::{
    Cursor, Entry, Expired, HashKey, Kind, Merged, Order, Run, RunError, RunId, RunSource,
    SectionId,
};

/// A write-back cache over a [`Cold`].
pub trait Cache {
    fn cold(&mut self) -> &mut Cold;

    fn usage(&self) -> Cached;

    /// Writes changed cells until `out` is full. They count as unchanged from then on.
    fn flush(&mut self, out: &mut Flush<'_>);

    /// Called after each flush, compaction and restore, since the first stored timers may differ.
    fn runs_changed(&mut self) {}

    /// The entries that a compaction may drop. `None` unless cells were flushed with end times.
    fn expired(&self) -> Option<Expired> {
        None
    }

    /// Evicts unchanged cells to reduce the cache to `hot_bytes_max`.
    fn evict(&mut self, hot_bytes_max: usize);

    /// Appends the metadata that lets a restore avoid reading any cells.
    fn save_head(&self, out: &mut Vec<u8>);

    fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError>;
}

/// Statistics of the state that is on disk or can be moved there. All sizes are in-memory sizes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cached {
    /// The number of all cells, in memory or on disk.
    pub cells: usize,
    pub logical_bytes: usize,
    /// The size of the cells that are in memory.
    pub hot_bytes: usize,
    /// The number of cells that need a flush before they can be evicted.
    pub changed_cells: usize,
    pub changed_bytes: usize,
}

impl Cached {
    /// Zeroes `logical_bytes`, for cells that do not count towards their operator's size.
    pub(crate) fn uncounted(self) -> Cached {
        Cached {
            logical_bytes: 0,
            ..self
        }
    }
}

impl Add for Cached {
    type Output = Cached;

    fn add(self, other: Cached) -> Cached {
        Cached {
            cells: self.cells + other.cells,
            logical_bytes: self.logical_bytes + other.logical_bytes,
            hot_bytes: self.hot_bytes + other.hot_bytes,
            changed_cells: self.changed_cells + other.changed_cells,
            changed_bytes: self.changed_bytes + other.changed_bytes,
        }
    }
}

impl Sum for Cached {
    fn sum<I: Iterator<Item = Cached>>(parts: I) -> Cached {
        parts.fold(Cached::default(), Add::add)
    }
}

/// A handle to the runs for an operator or a part of one, with the store number that it uses.
#[derive(Clone, Debug)]
pub struct Backing {
    shared: Arc<Shared>,
    /// The store number: the path of part numbers from the root, each plus one, as base-256 digits.
    store: u32,
}

/// The state that all stores of a merger share.
#[derive(Debug)]
struct Shared {
    source: Arc<dyn RunSource>,
    hash_key: HashKey,
    error: OnceLock<RunError>,
    /// True once all brokers can read cells with [ends](super::slices).
    allows_ends: AtomicBool,
    /// The bytes loaded in this portion of work. Nothing is evicted within a portion, so it ends at
    /// `loaded_bytes_max`.
    loaded_bytes: AtomicUsize,
    loaded_bytes_max: AtomicUsize,
}

impl Backing {
    pub fn new(source: Arc<dyn RunSource>, hash_key: HashKey) -> Backing {
        let shared = Arc::new(Shared {
            source,
            hash_key,
            error: OnceLock::new(),
            allows_ends: AtomicBool::new(false),
            loaded_bytes: AtomicUsize::new(0),
            loaded_bytes_max: AtomicUsize::new(1),
        });
        Backing { shared, store: 0 }
    }

    /// The handle for a nested part. `number` is persisted, and must be below 255. Parts nest at
    /// most four deep.
    pub(crate) fn child(&self, number: u8) -> Backing {
        assert!(number < u8::MAX && self.store >> 24 == 0, "too many parts");
        Backing {
            shared: Arc::clone(&self.shared),
            store: (self.store << 8) | (u32::from(number) + 1),
        }
    }

    pub(crate) fn cold(&self) -> Cold {
        Cold {
            backing: self.clone(),
            runs: Vec::new(),
            sections: Vec::new(),
            timers: Default::default(),
            export: None,
            absent: RefCell::default(),
        }
    }

    pub fn source(&self) -> &Arc<dyn RunSource> {
        &self.shared.source
    }

    pub(crate) fn hash_key(&self) -> HashKey {
        self.shared.hash_key
    }

    pub(crate) fn allow_ends(&self) {
        self.shared.allows_ends.store(true, Relaxed);
    }

    pub(super) fn allows_ends(&self) -> bool {
        self.shared.allows_ends.load(Relaxed)
    }

    /// The error that has poisoned the merger.
    pub(crate) fn error(&self) -> Option<&RunError> {
        self.shared.error.get()
    }

    pub(crate) fn begin_portion(&self, loaded_bytes_max: usize) {
        (self.shared.loaded_bytes_max).store(loaded_bytes_max, Relaxed);
        self.shared.loaded_bytes.store(0, Relaxed);
    }

    pub(crate) fn is_portion_over(&self) -> bool {
        let loaded_bytes = self.shared.loaded_bytes.load(Relaxed);
        loaded_bytes >= self.shared.loaded_bytes_max.load(Relaxed) || self.error().is_some()
    }

    fn or_poison<T: Default>(&self, outcome: Result<T, RunError>) -> T {
        outcome.unwrap_or_else(|error| {
            self.shared.error.get_or_init(|| error);
            T::default()
        })
    }

    pub(super) fn section(&self, kind: Kind) -> SectionId {
        let store = self.store;
        SectionId { store, kind }
    }
}

/// The timers of a cell, in the job's event time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timers {
    /// When the cell has output to emit. On an idle stream, the clock can also fire this timer.
    pub deadline: Option<i64>,
    /// When the cell has state to drop. Only the watermark fires this timer.
    pub expiry: Option<i64>,
}

impl Timers {
    /// Sets the deadline to `time`, unless the current deadline is earlier.
    pub fn advance_deadline(&mut self, time: i64) {
        self.deadline = Some(self.deadline.map_or(time, |known| known.min(time)));
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        put_time(out, self.deadline);
        put_time(out, self.expiry);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Timers, CodecError> {
        Ok(Timers {
            deadline: read_time(reader)?,
            expiry: read_time(reader)?,
        })
    }
}

pub(crate) fn put_time(out: &mut Vec<u8>, time: Option<i64>) {
    put_bool(out, time.is_some());
    time.into_iter().for_each(|time| put_signed(out, time));
}

pub(crate) fn read_time(reader: &mut Reader<'_>) -> Result<Option<i64>, CodecError> {
    reader.bool()?.then(|| reader.signed()).transpose()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerKind {
    Deadline,
    Expiry,
}

impl TimerKind {
    pub const BOTH: [TimerKind; 2] = [TimerKind::Deadline, TimerKind::Expiry];

    pub fn of(self, timers: Timers) -> Option<i64> {
        match self {
            TimerKind::Deadline => timers.deadline,
            TimerKind::Expiry => timers.expiry,
        }
    }

    pub(super) fn section(self) -> Kind {
        match self {
            TimerKind::Deadline => Kind::Deadlines,
            TimerKind::Expiry => Kind::Expiries,
        }
    }
}

/// A timer in a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timer<'a> {
    pub time: i64,
    pub serial: u64,
    pub key: &'a [u8],
    /// The cell as of its last flush, or empty; see [`Flush::copies_values`].
    pub value: &'a [u8],
}

/// A cell's serial and timers, which identify its entries in the timer sections.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamp {
    pub serial: u64,
    pub timers: Timers,
}

impl Stamp {
    pub fn order(self, kind: TimerKind) -> Option<Order> {
        Some((kind.of(self.timers)?.abs_diff(i64::MIN), self.serial))
    }
}

/// The cells and timers of one store in the live runs.
#[derive(Debug)]
pub struct Cold {
    pub(super) backing: Backing,
    /// The runs that have cells of this store, the oldest first, and their sections of cells.
    runs: Vec<Arc<Run>>,
    sections: Vec<usize>,
    /// A cursor over the stored timers of each [`TimerKind`]. All timers before it are stale.
    timers: [Merged; 2],
    export: Option<Scan>,
    absent: RefCell<Absent>,
}

/// A direct-mapped cache of ranks that no live run's filter matches. An empty slot holds 0.
#[derive(Debug, Default)]
struct Absent(Vec<u64>);

impl Absent {
    /// The number of cache slots: enough that most keys of a step do not collide.
    const PLACES: Knob<u64> = Knob {
        production: 2_048,
        test: 8,
    };

    fn extend(&mut self, ranks: &[u64]) {
        for &rank in ranks {
            self.0.resize(Absent::PLACES.get() as usize, 0);
            self.0[(rank % Absent::PLACES.get()) as usize] = rank;
        }
    }

    #[inline]
    fn has(&self, rank: u64) -> bool {
        rank != 0 && self.0.get((rank % Absent::PLACES.get()) as usize) == Some(&rank)
    }
}

impl Cold {
    pub fn store(&self) -> u32 {
        self.backing.store
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The number of cells in the runs, including dead ones and tombstones.
    pub(crate) fn entries(&self) -> u64 {
        let all = self.runs.iter().zip(&self.sections);
        all.fold(0, |sum, (run, at)| run.entries(*at).saturating_add(sum))
    }

    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        let rank = self.backing.hash_key().rank(key);
        if self.absent.borrow().has(rank) {
            return None;
        }
        for (run, section) in self.runs.iter().zip(&self.sections).rev() {
            match run.get(*section, rank, key) {
                Ok(None) => {}
                found => return self.backing.or_poison(found)?,
            }
        }
        None
    }

    /// Adds the size of a cell that was read from the runs to the bytes loaded in this portion.
    pub(crate) fn note_loaded(&self, bytes: usize) {
        self.backing.shared.loaded_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn is_portion_over(&self) -> bool {
        self.backing.is_portion_over()
    }

    /// Probes the filters for keys that will be read soon, and caches those that no run has. If the
    /// source wants read-ahead hints, sends it the blocks of the other keys.
    pub(crate) fn read_ahead<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if self.is_empty() {
            return;
        }
        let mut ranks = Vec::from_iter(keys.map(|key| self.backing.hash_key().rank(key)));
        let wants_hints = self.wants_read_ahead();
        for (run, section) in self.runs.iter().zip(&self.sections).rev() {
            let likely = (self.backing).or_poison(run.take_likely(*section, &mut ranks));
            for rank in likely.into_iter().filter(|_| wants_hints) {
                self.backing.or_poison(run.read_ahead(*section, rank));
            }
        }
        self.absent.borrow_mut().extend(&ranks);
    }

    pub(crate) fn wants_read_ahead(&self) -> bool {
        !self.is_empty() && self.backing.source().wants_read_ahead()
    }

    /// Poisons the merger, because a value does not decode.
    pub fn fail(&self, error: CodecError) {
        self.backing.or_poison(Err(RunError::Undecodable(error)))
    }

    /// The first stored timer that no tombstone cancels. Its cell may have changed since the flush.
    #[inline]
    pub(crate) fn first_timer(&self, kind: TimerKind) -> Option<Timer<'_>> {
        let (Entry { order, key, .. }, value) = self.timers[kind as usize].first()?;
        Some(Timer {
            time: i64::MIN.wrapping_add_unsigned(order.0),
            serial: order.1,
            key,
            value,
        })
    }

    /// Permanently skips the first timer, which must be stale. Reads ahead the cells of the next
    /// timers, unless they are cached.
    pub(crate) fn pop_timer(&mut self, kind: TimerKind, is_cached: impl Fn(&[u8]) -> bool) {
        let timers = &mut self.timers[kind as usize];
        let outcome = timers.advance().and_then(|()| timers.skip_tombstones());
        self.backing.or_poison(outcome);
        if let Some(keys) = self.timers[kind as usize].keys_of_new_block()
            && self.wants_read_ahead()
        {
            self.read_ahead(keys.filter(|key| !is_cached(key)));
        }
    }

    /// The position of the first timer that may be valid, for each run that has one.
    pub(crate) fn timer_places(&self, kind: TimerKind) -> Vec<(RunId, Order)> {
        let cursors = self.timers[kind as usize].cursors().iter();
        cursors.map(|it| (it.run(), it.order())).collect()
    }

    /// Replaces the live runs, given oldest first. `added` has the [timer
    /// positions](Cold::timer_places) in the new runs, by [`TimerKind`].
    pub(crate) fn set_runs(&mut self, runs: &[Arc<Run>], added: &[Vec<(RunId, Order)>; 2]) {
        self.absent.take();
        let backing = &self.backing;
        let with_cells = |run: &Arc<Run>| {
            let section = run.section(backing.section(Kind::Cells))?;
            Some((Arc::clone(run), section))
        };
        (self.runs, self.sections) = runs.iter().filter_map(with_cells).unzip();
        for ((kind, timers), added) in TimerKind::BOTH.iter().zip(&mut self.timers).zip(added) {
            let mut known = std::mem::take(timers).into_cursors();
            let cursors = runs.iter().filter_map(|run| {
                if let Some(at) = known.iter().position(|it| it.run() == run.id) {
                    return Some(known.swap_remove(at));
                }
                let (_, from) = added.iter().find(|(id, _)| *id == run.id)?;
                backing.or_poison(Cursor::seek(run, backing.section(kind.section()), *from))
            });
            *timers = Merged::new(cursors.collect());
            backing.or_poison(timers.skip_tombstones());
        }
    }

    /// Scans all cells as of their last flush, in unspecified order.
    pub fn scan(&self) -> Scan {
        let merged = Merged::scan(&self.runs, self.backing.section(Kind::Cells));
        Scan {
            backing: self.backing.clone(),
            merged: self.backing.or_poison(merged),
            has_begun: false,
        }
    }

    /// Starts a scan of all cells for [`Cold::next_export`]. All changes must be flushed first.
    pub(crate) fn begin_export(&mut self) {
        self.export = Some(self.scan());
    }

    pub(crate) fn next_export(&mut self) -> Option<(&[u8], &[u8])> {
        self.export.as_mut()?.next_cell()
    }
}

/// See [`Cold::scan`].
#[derive(Debug)]
pub struct Scan {
    backing: Backing,
    merged: Merged,
    has_begun: bool,
}

impl Scan {
    /// Returns the key and the value of the next live cell.
    pub fn next_cell(&mut self) -> Option<(&[u8], &[u8])> {
        if std::mem::replace(&mut self.has_begun, true) {
            self.backing.or_poison(self.merged.advance());
        }
        self.backing.or_poison(self.merged.skip_tombstones());
        let (entry, value) = self.merged.first()?;
        Some((entry.key, value))
    }
}
