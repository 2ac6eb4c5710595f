//! The part of a store that lies in [runs](crate::state::sst), and what the merger needs of the
//! cache in front of it.
//!
//! A read cannot fail for its caller. It finds nothing and *poisons* the merger, which then
//! discards the outputs of the portion.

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

    /// `None` unless cells have been flushed with their ends.
    fn expired(&self) -> Option<Expired> {
        None
    }

    /// Drops unchanged cells.
    fn evict(&mut self, hot_bytes_max: usize);

    /// Appends what a restore needs so that it reads no cells.
    fn save_head(&self, out: &mut Vec<u8>);

    fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError>;
}

/// The state that is, or can go, on disk. All sizes are those in memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cached {
    /// In memory or not.
    pub cells: usize,
    pub logical_bytes: usize,
    /// In memory.
    pub hot_bytes: usize,
    /// Needs a flush before it can be evicted.
    pub changed_cells: usize,
    pub changed_bytes: usize,
}

impl Cached {
    /// The same for cells that are no part of their operator's size.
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

/// Gives an operator, or a part of one, its place in the runs.
#[derive(Clone, Debug)]
pub struct Backing {
    shared: Arc<Shared>,
    /// The numbers of the parts from the root down, each plus one, as the digits of base 256.
    store: u32,
}

/// The same for all stores of a merger.
#[derive(Debug)]
struct Shared {
    source: Arc<dyn RunSource>,
    hash_key: HashKey,
    error: OnceLock<RunError>,
    /// True once all brokers can read cells with [ends](super::slices).
    allows_ends: AtomicBool,
    /// Nothing is evicted within a portion of work, so it ends once it has loaded enough.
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

    /// The place of a part. Its number is stored, and below 255. Parts nest four deep.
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

/// The times, on the job's watermark, at which a cell is to be looked at.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timers {
    /// The cell has something to pass on. On a quiet stream, the clock reaches this time too.
    pub deadline: Option<i64>,
    /// The cell has something to drop. Only the watermark reaches this time.
    pub expiry: Option<i64>,
}

impl Timers {
    /// Moves the deadline to this time, unless it is earlier.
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

/// What the timer sections have of a cell.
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
    /// By [`TimerKind`]. All timers before these places are stale.
    timers: [Merged; 2],
    export: Option<Scan>,
    absent: RefCell<Absent>,
}

/// Some ranks that pass the filter of no live run, in a direct-mapped cache. Free places have 0.
#[derive(Debug, Default)]
struct Absent(Vec<u64>);

impl Absent {
    /// Most keys of a step get a place of their own.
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

    /// Counts memory that a cell from the runs takes.
    pub(crate) fn note_loaded(&self, bytes: usize) {
        self.backing.shared.loaded_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn is_portion_over(&self) -> bool {
        self.backing.is_portion_over()
    }

    /// Probes the filters for keys that will be read soon, and remembers those that no run has. If
    /// the source wants hints, it gets the blocks of the others.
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

    /// The first timer that no run cancels. The cell may have changed since its last flush.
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

    /// Skips the first timer for good. It must be stale. The cells of the next timers are read
    /// ahead, except those that are cached.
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

    /// The place of the first timer that may be valid, for each run that has any.
    pub(crate) fn timer_places(&self, kind: TimerKind) -> Vec<(RunId, Order)> {
        let cursors = self.timers[kind as usize].cursors().iter();
        cursors.map(|it| (it.run(), it.order())).collect()
    }

    /// Takes the live runs, the oldest first. `added` has the [places](Cold::timer_places) in new
    /// ones, by [`TimerKind`].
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

    /// All cells as of their last flush, in no certain order.
    pub fn scan(&self) -> Scan {
        let merged = Merged::scan(&self.runs, self.backing.section(Kind::Cells));
        Scan {
            backing: self.backing.clone(),
            merged: self.backing.or_poison(merged),
            has_begun: false,
        }
    }

    /// Makes [`Cold::next_export`] give all cells. None may wait for a flush.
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
    /// The key and the value.
    pub fn next_cell(&mut self) -> Option<(&[u8], &[u8])> {
        if std::mem::replace(&mut self.has_begun, true) {
            self.backing.or_poison(self.merged.advance());
        }
        self.backing.or_poison(self.merged.skip_tombstones());
        let (entry, value) = self.merged.first()?;
        Some((entry.key, value))
    }
}
