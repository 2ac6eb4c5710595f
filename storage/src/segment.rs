//! A log segment: a file of batches, with its indexes and metadata.
//!
//! The log's owner appends. Readers on other threads see only the bytes below [`Segment::end`],
//! which advances after they are written. A sealed segment never changes again.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use streamgauge_protocol::batch::BATCH_HEADER_BYTES;

use crate::aborted::AbortedIndex;
use crate::bookmarks::Bookmarks;
use crate::disk::{Disk, DiskFile, Mapping};
use crate::epochs::EpochEntry;
use crate::error::Corruption;
use crate::frames::Frames;
use crate::ids::RaftIndex;
use crate::paged::BackingFile;
use crate::raft_index::{self, BLOCK_FRAMES, FramePlace, IndexFiles, SegmentSummary};
use crate::segment_index::{OffsetEntry, SparseIndex, TimeEntry};

/// Marks a batch, or a whole segment, that has no timestamp.
pub const NO_TIMESTAMP: i64 = -1;

/// Index interval for indexes that are rebuilt from the log: Kafka's default, since the topic's own
/// setting is not known here.
const REBUILT_INDEX_INTERVAL_BYTES: usize = 4096;

/// The extensions of a segment's files, except the producer snapshot. `log` must be removed last,
/// because opening finds a segment's leftover files through it.
pub const SUFFIXES: [&str; 5] = ["index", "timeindex", "ridx", "txnindex", "log"];

/// The name of a segment's file: its base offset in 20 digits, and a suffix.
pub fn file_name(base_offset: i64, suffix: &str) -> String {
    format!("{base_offset:020}.{suffix}")
}

/// The base offset in a file's name; `None` if this is not a segment's file with this suffix.
pub fn base_offset_of(file_name: &str, suffix: &str) -> Option<i64> {
    let (digits, rest) = file_name.split_once('.')?;
    if rest != suffix || digits.len() != 20 {
        return None;
    }
    digits.parse().ok()
}

/// The position, offsets and timestamp of one appended batch.
#[derive(Debug, Clone, Copy)]
pub struct AppendedFrame {
    pub position: u32,
    pub size: u32,
    /// For an internal frame at the very start of a segment, this is the segment's base offset
    /// minus one. Such frames are not indexed.
    pub last_offset: i64,
    pub next_offset: i64,
    /// The largest timestamp of the batch's records; -1 if there is none.
    pub max_timestamp: i64,
    /// The number of Raft entries that the frame covers.
    pub entries: u32,
    pub is_internal: bool,
}

/// Whether a read may block on the disk, or must be served from memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Disk,
    /// A read that needs the disk fails with [`io::ErrorKind::WouldBlock`].
    Memory,
}

/// A failed write.
#[derive(Debug)]
pub struct WriteFailure {
    pub error: io::Error,
    /// Whether the partial write was fully removed from the file.
    pub undone: bool,
}

pub struct Segment {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    base_offset: i64,
    first_index: RaftIndex,
    /// Open while the segment is active; a sealed one is opened when it is first read.
    file: Mutex<Option<Arc<dyn DiskFile>>>,
    /// The number of bytes that are visible to readers.
    end: AtomicU64,
    next_offset: AtomicI64,
    max_timestamp: AtomicI64,
    max_timestamp_offset: AtomicI64,
    /// See [`Segment::write_times`].
    first_write_ms: AtomicI64,
    last_write_ms: AtomicI64,
    index: RwLock<Option<SparseIndex>>,
    /// Whether the sparse index was rebuilt from the log because its files are lost or corrupt. It
    /// is then never unloaded, since rebuilding reads the whole segment.
    is_index_rebuilt: AtomicBool,
    bookmarks: Bookmarks,
    mapping: ArcSwapOption<Mapping>,
    /// The end of the range that a truncation zeroed. The file must not become shorter than this.
    zeros_end: AtomicU64,
    /// The number of bytes to map, which the file will not exceed.
    reserve_bytes: u64,
    /// Whether the segment takes no more appends.
    sealed: AtomicBool,
    /// Whether the files are held open because they are being replaced; see [`Segment::pin`].
    pinned: AtomicBool,
    /// Counts and checksums of the index files, if they exist and match the segment.
    index_files: Mutex<Option<IndexFiles>>,
    /// The `.ridx` file of a pinned segment.
    places_file: Mutex<Option<Arc<dyn DiskFile>>>,
    /// A sealed segment's frame locations, held in memory if its index files could not be written.
    resident_places: OnceLock<Vec<FramePlace>>,
    /// A sealed segment's first batch timestamp, cached on first use.
    first_time: OnceLock<Option<i64>>,
    /// The aborted transactions that end in this segment.
    aborted: ArcSwap<AbortedIndex>,
}

impl Segment {
    /// An empty segment on a new file.
    pub fn create(
        disk: Arc<dyn Disk>,
        directory: &Path,
        base_offset: i64,
        first_index: RaftIndex,
        reserve_bytes: u64,
    ) -> io::Result<Self> {
        let file = disk.create(&directory.join(file_name(base_offset, "log")))?;
        let summary = SegmentSummary {
            base_offset,
            first_index,
            log_bytes: 0,
            next_offset: base_offset,
            max_timestamp: NO_TIMESTAMP,
            max_timestamp_offset: -1,
        };
        let segment = Self::with_summary(disk, directory, &summary, reserve_bytes);
        segment.keep_file(file);
        segment.set_index(SparseIndex::default());
        Ok(segment)
    }

    /// A segment that already exists; its file and indexes are opened when needed.
    pub fn with_summary(
        disk: Arc<dyn Disk>,
        directory: &Path,
        summary: &SegmentSummary,
        reserve_bytes: u64,
    ) -> Self {
        Self {
            disk,
            directory: directory.to_owned(),
            base_offset: summary.base_offset,
            first_index: summary.first_index,
            file: Mutex::new(None),
            end: AtomicU64::new(summary.log_bytes),
            next_offset: AtomicI64::new(summary.next_offset),
            max_timestamp: AtomicI64::new(summary.max_timestamp),
            max_timestamp_offset: AtomicI64::new(summary.max_timestamp_offset),
            first_write_ms: AtomicI64::new(NO_TIMESTAMP),
            last_write_ms: AtomicI64::new(NO_TIMESTAMP),
            index: RwLock::new(None),
            is_index_rebuilt: AtomicBool::new(false),
            bookmarks: Bookmarks::default(),
            mapping: ArcSwapOption::empty(),
            zeros_end: AtomicU64::new(0),
            reserve_bytes,
            sealed: AtomicBool::new(false),
            pinned: AtomicBool::new(false),
            index_files: Mutex::new(None),
            places_file: Mutex::new(None),
            resident_places: OnceLock::new(),
            first_time: OnceLock::new(),
            aborted: ArcSwap::from_pointee(AbortedIndex::empty()),
        }
    }

    pub fn base_offset(&self) -> i64 {
        self.base_offset
    }

    pub fn first_index(&self) -> RaftIndex {
        self.first_index
    }

    pub fn path(&self, suffix: &str) -> PathBuf {
        self.directory.join(file_name(self.base_offset, suffix))
    }

    /// Builds the corruption error for invalid bytes at `position` of the segment's log file.
    pub fn damage(&self, position: u64, reason: impl ToString) -> io::Error {
        let (file, reason) = (self.path("log"), reason.to_string());
        io::Error::new(
            io::ErrorKind::InvalidData,
            Corruption {
                file,
                position,
                reason,
            },
        )
    }

    pub fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    pub fn next_offset(&self) -> i64 {
        self.next_offset.load(Ordering::Acquire)
    }

    /// The largest timestamp of the segment's batches and the last offset of the batch that has it.
    pub fn max_timestamp(&self) -> (i64, i64) {
        (
            self.max_timestamp.load(Ordering::Acquire),
            self.max_timestamp_offset.load(Ordering::Acquire),
        )
    }

    /// When this replica wrote the segment's first and last batch; [`NO_TIMESTAMP`] if it has none.
    pub fn write_times(&self) -> (i64, i64) {
        (
            self.first_write_ms.load(Ordering::Relaxed),
            self.last_write_ms.load(Ordering::Relaxed),
        )
    }

    /// Extends the segment's write times with those of newly added batches.
    pub fn note_writes(&self, (first_ms, last_ms): (i64, i64)) {
        if self.first_write_ms.load(Ordering::Relaxed) == NO_TIMESTAMP {
            self.first_write_ms.store(first_ms, Ordering::Relaxed);
        }
        self.last_write_ms.fetch_max(last_ms, Ordering::Relaxed);
    }

    pub fn summary(&self) -> SegmentSummary {
        let (max_timestamp, max_timestamp_offset) = self.max_timestamp();
        SegmentSummary {
            base_offset: self.base_offset,
            first_index: self.first_index,
            log_bytes: self.end(),
            next_offset: self.next_offset(),
            max_timestamp,
            max_timestamp_offset,
        }
    }

    /// The segment's file, which is opened first if necessary.
    pub fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(file) = &*file {
            return Ok(Arc::clone(file));
        }
        let opened = self.disk.open(&self.path("log"))?;
        *file = Some(Arc::clone(&opened));
        Ok(opened)
    }

    pub fn keep_file(&self, opened: Arc<dyn DiskFile>) {
        *self.file.lock().unwrap_or_else(PoisonError::into_inner) = Some(opened);
    }

    /// Marks the segment as taking no more appends and closes its file; a mapping stays valid.
    pub fn seal(&self) {
        self.sealed.store(true, Ordering::Release);
        self.release_file();
    }

    pub fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire)
    }

    /// Keeps the segment readable while its files are renamed, replaced or removed, by opening or
    /// loading everything that readers need. `ending` is the extra suffix on the index files'
    /// names.
    pub fn pin(&self, ending: &str) -> io::Result<()> {
        self.pinned.store(true, Ordering::Release);
        self.file()?;
        self.with_index(|_| ());
        self.aborted_entries()?;
        let places = match self.disk.open(&self.path(&format!("ridx{ending}"))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            places => Some(places?),
        };
        *self.kept_places() = places;
        Ok(())
    }

    /// Undoes [`Self::pin`], once the segment's files have their final names.
    pub fn unpin(&self) {
        self.pinned.store(false, Ordering::Release);
        *self.kept_places() = None;
        self.unload();
    }

    pub fn is_pinned(&self) -> bool {
        self.pinned.load(Ordering::Acquire)
    }

    fn kept_places(&self) -> MutexGuard<'_, Option<Arc<dyn DiskFile>>> {
        self.places_file
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn release_file(&self) {
        // Lock before checking the pin, or this could close the file that `pin` has just opened.
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.is_pinned() {
            *file = None;
        }
    }

    /// Releases a sealed segment's mapping, file and indexes, which the next read loads again.
    /// Bytes that readers already hold stay valid.
    pub fn unload(&self) {
        if self.is_pinned() {
            return;
        }
        self.mapping.store(None);
        self.release_file();
        self.aborted().unload();
        if self.index_files().is_some() && !self.is_index_rebuilt.load(Ordering::Relaxed) {
            *self.index.write().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    pub fn index_files(&self) -> Option<IndexFiles> {
        *self
            .index_files
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_index_files(&self, files: Option<IndexFiles>) {
        *self
            .index_files
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = files;
    }

    /// Copies `zeros_end` from another `Segment` for the same file.
    pub fn keep_zeros_of(&self, other: &Self) {
        let zeros_end = other.zeros_end.load(Ordering::Relaxed);
        self.zeros_end.fetch_max(zeros_end, Ordering::Relaxed);
    }

    pub fn aborted(&self) -> Arc<AbortedIndex> {
        self.aborted.load_full()
    }

    /// Sets the aborted transaction index, shared with another `Segment` or found by recovery.
    pub fn share_aborted(&self, aborted: Arc<AbortedIndex>) {
        self.aborted.store(aborted);
    }

    pub fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    pub fn set_index(&self, index: SparseIndex) {
        *self.index.write().unwrap_or_else(PoisonError::into_inner) = Some(index);
    }

    /// Writes slices at the segment's end. Readers see them only after [`Self::publish`].
    pub fn write(&self, slices: &[IoSlice<'_>]) -> Result<(), WriteFailure> {
        let nothing_written = |error| WriteFailure {
            error,
            undone: true,
        };
        let file = self.file().map_err(nothing_written)?;
        let end = self.end();
        file.write_at(end, slices).map_err(|error| {
            // Durably undo a partial write. It must not reappear after a power failure, once other
            // entries have been acknowledged in its place.
            let zeros_end = self.zeros_end.load(Ordering::Relaxed).max(end);
            let undone = file
                .set_len(zeros_end)
                .and_then(|()| self.zero_behind(zeros_end));
            WriteFailure {
                error,
                undone: undone.is_ok(),
            }
        })
    }

    /// Writes zeros from the segment's end up to position `to`, and syncs.
    pub fn zero_behind(&self, to: u64) -> io::Result<()> {
        static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
        let file = self.file()?;
        let to = self.zeros_end.fetch_max(to, Ordering::Relaxed).max(to);
        let mut position = self.end();
        while position < to {
            let count =
                usize::try_from(to - position).map_or(ZEROS.len(), |left| left.min(ZEROS.len()));
            file.write_at(position, &[IoSlice::new(&ZEROS[..count])])?;
            position += count as u64;
        }
        file.sync_data()
    }

    /// Makes frames that were written at the end visible to readers. They must be in order.
    pub fn publish(
        &self,
        frames: &[AppendedFrame],
        index_interval_bytes: u32,
        bytes_since_index: &mut u32,
    ) {
        let mut index = self.index.write().unwrap_or_else(PoisonError::into_inner);
        let index = index.get_or_insert_default();
        let mut end = self.end();
        let mut next_offset = self.next_offset();
        for frame in frames {
            end = u64::from(frame.position) + u64::from(frame.size);
            next_offset = frame.next_offset;
            if frame.is_internal {
                // Internal frames are not indexed, but count towards the interval to keep scans
                // short.
                *bytes_since_index = bytes_since_index.saturating_add(frame.size);
                continue;
            }
            if *bytes_since_index > index_interval_bytes {
                index.push_offset(OffsetEntry {
                    relative_offset: self.relative(frame.last_offset),
                    position: frame.position,
                });
                self.push_time(index);
                *bytes_since_index = 0;
            }
            *bytes_since_index = bytes_since_index.saturating_add(frame.size);
            if frame.max_timestamp > self.max_timestamp.load(Ordering::Relaxed) {
                self.max_timestamp_offset
                    .store(frame.last_offset, Ordering::Release);
                self.max_timestamp
                    .store(frame.max_timestamp, Ordering::Release);
            }
        }
        self.end.store(end, Ordering::Release);
        self.next_offset.store(next_offset, Ordering::Release);
    }

    fn push_time(&self, index: &mut SparseIndex) {
        self.push_time_of(index, self.max_timestamp());
    }

    fn push_time_of(&self, index: &mut SparseIndex, (timestamp, offset): (i64, i64)) {
        if timestamp != NO_TIMESTAMP {
            index.push_time(TimeEntry {
                timestamp,
                relative_offset: self.relative(offset),
            });
        }
    }

    fn relative(&self, offset: i64) -> u32 {
        u32::try_from(offset - self.base_offset).unwrap_or(u32::MAX)
    }

    /// Moves the end back to that of `summary` and drops index entries beyond it. The caller has
    /// made sure that no reader uses the bytes past the new end.
    pub fn truncate_to(&self, summary: &SegmentSummary) {
        let mut index = self.index.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = &mut *index {
            let position = u32::try_from(summary.log_bytes).unwrap_or(u32::MAX);
            index.truncate(self.relative(summary.next_offset), position);
        }
        self.bookmarks.clear();
        self.end.store(summary.log_bytes, Ordering::Release);
        self.next_offset
            .store(summary.next_offset, Ordering::Release);
        self.max_timestamp
            .store(summary.max_timestamp, Ordering::Release);
        self.max_timestamp_offset
            .store(summary.max_timestamp_offset, Ordering::Release);
    }

    /// Writes the index files of a segment that takes no more appends.
    pub fn write_index_files(
        &self,
        epochs: &[EpochEntry],
        places: &[FramePlace],
    ) -> io::Result<()> {
        self.write_index_files_as("", epochs, places)?;
        if let Some(index) = &mut *self.index.write().unwrap_or_else(PoisonError::into_inner) {
            index.rely_on(|suffix| self.backing_file(suffix));
        }
        Ok(())
    }

    /// Moves older entries of the active segment's sparse index to its files.
    pub fn page_out_index(&self) -> io::Result<()> {
        match &mut *self.index.write().unwrap_or_else(PoisonError::into_inner) {
            Some(index) => index.page_out(|suffix| self.backing_file(suffix)),
            None => Ok(()),
        }
    }

    fn backing_file(&self, suffix: &str) -> BackingFile {
        BackingFile {
            disk: Arc::clone(&self.disk),
            path: self.path(suffix),
        }
    }

    /// Like [`Self::write_index_files`], but appends `ending` to the file names.
    pub fn write_index_files_as(
        &self,
        ending: &str,
        epochs: &[EpochEntry],
        places: &[FramePlace],
    ) -> io::Result<()> {
        let (offsets, times) = {
            let mut index = self.index.write().unwrap_or_else(PoisonError::into_inner);
            let index = index.get_or_insert_default();
            // Add a final time index entry that covers the whole segment, as Kafka does on a roll.
            self.push_time(index);
            (index.encode_offsets(), index.encode_times())
        };
        self.write_file(&format!("index{ending}"), &offsets)?;
        self.write_file(&format!("timeindex{ending}"), &times)?;
        let (ridx, files) = raft_index::encode(&self.summary(), epochs, places, &offsets, &times);
        self.write_file(&format!("ridx{ending}"), &ridx)?;
        self.set_index_files(Some(files));
        self.is_index_rebuilt.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn write_file(&self, suffix: &str, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.create(&self.path(suffix))?;
        file.write_at(0, &[IoSlice::new(bytes)])
    }

    pub fn is_mapped(&self) -> bool {
        self.mapping.load().is_some()
    }

    #[cfg(test)]
    pub fn is_loaded(&self) -> bool {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        index.is_some() || self.mapping.load().is_some()
    }

    #[cfg(test)]
    pub fn has_open_file(&self) -> bool {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.is_some()
    }

    /// How many entries a sealed segment holds.
    pub fn entry_count(&self) -> usize {
        match self.resident_places.get() {
            Some(places) => places.last().map_or(0, |last| last.entries as usize),
            None => self.index_files().map_or(0, |files| files.entries),
        }
    }

    /// How many frames a sealed segment holds.
    pub fn frame_count(&self) -> usize {
        match self.resident_places.get() {
            Some(places) => places.len(),
            None => self.index_files().map_or(0, |files| files.frames),
        }
    }

    /// Reads the block of a sealed segment's frame locations that includes frame number `frame`.
    /// Returns the number of its first frame and the locations; `None` if they must be rebuilt.
    pub fn places_around(&self, frame: usize) -> io::Result<Option<(usize, Vec<FramePlace>)>> {
        let first = frame - frame % BLOCK_FRAMES;
        if let Some(places) = self.resident_places.get() {
            let to = places.len().min(first + BLOCK_FRAMES);
            let block = places.get(first..to).unwrap_or_default();
            return Ok(Some((first, block.to_vec())));
        }
        let Some(files) = self.index_files() else {
            return Ok(None);
        };
        let kept = self.kept_places().clone();
        let file = match kept.map_or_else(|| self.disk.open(&self.path("ridx")), Ok) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let block = raft_index::read_block(&*file, &files, frame)?;
        Ok(block.map(|block| (first, block)))
    }

    pub fn set_resident_places(&self, places: Vec<FramePlace>) {
        drop(self.resident_places.set(places));
    }

    /// The cached result of `find_first_time`, if there is one. Does no file I/O.
    pub fn known_first_time(&self) -> Option<Option<i64>> {
        self.first_time.get().copied()
    }

    /// Reads and caches the timestamp of the first batch in a sealed segment that has one.
    pub fn find_first_time(&self) -> io::Result<Option<i64>> {
        let mut frames = Frames::new(self, 0, BATCH_HEADER_BYTES);
        while let Some(frame) = frames.next()? {
            let time = frame.header.largest_timestamp();
            if !frame.header.is_internal() && time != NO_TIMESTAMP {
                return Ok(*self.first_time.get_or_init(|| Some(time)));
            }
        }
        Ok(*self.first_time.get_or_init(|| None))
    }

    /// The position at which to begin a scan for an offset.
    pub fn position_before(&self, offset: i64, source: Source) -> io::Result<u32> {
        let relative = self.relative(offset.max(self.base_offset));
        if let Some(position) = self.bookmarks.position_before(relative) {
            return Ok(position);
        }
        if source == Source::Disk {
            return Ok(self.with_index(|index| index.position_before(relative)));
        }
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        let position = index
            .as_ref()
            .and_then(|index| index.position_from_memory(relative));
        position.ok_or_else(|| io::ErrorKind::WouldBlock.into())
    }

    /// Bookmarks the last batch of a read, so that a read from `next_offset` needs no index lookup.
    pub fn note_read(&self, position: u64, next_offset: i64) {
        if let Ok(position) = u32::try_from(position) {
            self.bookmarks.note(self.relative(next_offset), position);
        }
    }

    /// Runs `look` on the sparse index. If the index is not in memory, it is read from its files;
    /// if these are lost or damaged, it is rebuilt from the log.
    pub fn with_index<T>(&self, look: impl FnOnce(&SparseIndex) -> T) -> T {
        {
            let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
            if let Some(index) = &*index {
                return look(index);
            }
        }
        let loaded = self.load_index().unwrap_or_else(|| {
            tracing::warn!(log = %self.path("log").display(), "made lost or damaged indexes again");
            self.is_index_rebuilt.store(true, Ordering::Relaxed);
            self.rebuild_index()
        });
        let mut index = self.index.write().unwrap_or_else(PoisonError::into_inner);
        look(index.get_or_insert(loaded))
    }

    fn load_index(&self) -> Option<SparseIndex> {
        let files = self.index_files()?;
        let offsets = read_whole(&*self.disk, &self.path("index")).ok()?;
        let times = read_whole(&*self.disk, &self.path("timeindex")).ok()?;
        let as_written = crc32fast::hash(&offsets) == files.offset_index_crc
            && crc32fast::hash(&times) == files.time_index_crc;
        if !as_written {
            return None;
        }
        let mut index = SparseIndex::decode(&offsets, &times, self.end())?;
        index.rely_on(|suffix| self.backing_file(suffix));
        Some(index)
    }

    /// Builds the sparse index by scanning the log. Corruption ends the index early, and is
    /// reported only when a reader reaches it.
    fn rebuild_index(&self) -> SparseIndex {
        let mut index = SparseIndex::default();
        let mut bytes_since_index = 0;
        let mut largest = (NO_TIMESTAMP, -1);
        let mut frames = Frames::new(self, 0, usize::MAX);
        while let Ok(Some(frame)) = frames.next() {
            let header = frame.header;
            if header.is_internal() {
                bytes_since_index += frame.size();
                continue;
            }
            if bytes_since_index > REBUILT_INDEX_INTERVAL_BYTES {
                index.push_offset(OffsetEntry {
                    relative_offset: self.relative(header.last_offset()),
                    position: u32::try_from(frame.position).unwrap_or(u32::MAX),
                });
                self.push_time_of(&mut index, largest);
                bytes_since_index = 0;
            }
            bytes_since_index += frame.size();
            if header.largest_timestamp() > largest.0 {
                largest = (header.largest_timestamp(), header.last_offset());
            }
        }
        self.push_time_of(&mut index, largest);
        index
    }

    /// Reads at most `bytes_max` published bytes from `position` on. Returns a buffer's start
    /// position in the file, and the buffer. It ends with those bytes, but may begin before
    /// `position`.
    pub fn read(
        &self,
        position: u64,
        bytes_max: usize,
        source: Source,
    ) -> io::Result<(u64, Bytes)> {
        let end = self.end();
        if position >= end {
            return Ok((position, Bytes::new()));
        }
        let count = usize::try_from(end - position).map_or(bytes_max, |left| left.min(bytes_max));
        if source == Source::Memory {
            let (mapping, from) = (self.mapping.load(), usize::try_from(position).ok());
            let found = mapping.as_ref().zip(from);
            let bytes = found.and_then(|(mapping, from)| mapping.loaded(from..from + count));
            return Ok((0, bytes.ok_or(io::ErrorKind::WouldBlock)?));
        }
        if let Some(mapping) = self.mapping(end)?
            && let Ok(from) = usize::try_from(position)
            && let Some(bytes) = mapping.load(from..from + count)
        {
            return Ok((0, bytes));
        }
        let mut buffer = vec![0; count];
        self.file()?
            .read_at(position, &mut buffer)
            .map_err(|error| Corruption::mark(error, &self.path("log"), position))?;
        Ok((position, buffer.into()))
    }

    fn mapping(&self, end: u64) -> io::Result<Option<Arc<Mapping>>> {
        if let Some(mapping) = self.mapping.load_full()
            && mapping.reaches(end)
        {
            return Ok(Some(mapping));
        }
        let mapped = self.file()?.map(self.reserve_bytes.max(end));
        Ok(mapped.map(|bytes| {
            let bytes = Arc::new(bytes);
            self.mapping.store(Some(Arc::clone(&bytes)));
            if self.is_sealed() {
                self.release_file();
            }
            bytes
        }))
    }

    /// Removes the segment's files. Bytes that readers already hold stay valid.
    pub fn remove_files(&self) -> io::Result<()> {
        self.remove("snapshot")?;
        self.remove_replaced_files()
    }

    /// Like [`Self::remove_files`], for a segment that was merged into another. Keeps the producer
    /// snapshot at its base offset, which is still valid.
    pub fn remove_replaced_files(&self) -> io::Result<()> {
        SUFFIXES.iter().try_for_each(|suffix| self.remove(suffix))
    }

    fn remove(&self, suffix: &str) -> io::Result<()> {
        match self.disk.remove_file(&self.path(suffix)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Reads a small file.
pub fn read_whole(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    file.read_at(0, &mut bytes)
        .map_err(|error| Corruption::mark(error, path, 0))?;
    Ok(bytes)
}

/// Replaces a small file as a whole: the new one is written beside it and renamed over it. The
/// change is durable only after the directory is synced; a crash before that leaves the old file or
/// the new one.
pub fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file = disk.create(&temporary)?;
    file.write_at(0, &[IoSlice::new(bytes)])?;
    file.sync_data()?;
    disk.rename(&temporary, path)
}
