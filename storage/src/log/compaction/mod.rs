//! Log compaction, which retains only the newest record of each key.
//!
//! A [`Compaction`] processes the sealed, committed segments of one log in steps, on any thread. It
//! first maps each key in the uncompacted part to its newest offset. Then it rewrites the segments,
//! oldest first, and merges small neighbours. The log's owner swaps the finished segments in
//! ([`Log::swap_in`]) in order, because a tombstone must not be removed before the records that it
//! deletes. The compacting thread does the syncs, so that the owner does not wait for the disk.
//!
//! Offsets and Raft indexes never change. A batch that loses some of its records still covers the
//! same offsets. Consecutive removed entries of the same term are replaced by one placeholder
//! frame, a gap ([`StampedBatch::gap`]). So every entry keeps its index and term, frames stay
//! contiguous, and the log needs space only for what is retained.
//!
//! ```text
//! NNN.log.cleaned, NNN.txnindex.cleaned, …   a new segment, until it is swapped in
//! compaction-checkpoint                      0 | offset up to which the log is compacted | crc32
//! ```
//!
//! [`StampedBatch::gap`]: streamgauge_protocol::batch::StampedBatch::gap

mod deletions;
mod keys;
mod rewrite;
mod rules;
mod swap;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use streamgauge_protocol::batch::{self, BATCH_PREFIX_BYTES};

use super::append::{ENTRIES_MAX, RELATIVE_OFFSET_MAX};
use super::{Log, LogReader, Shared};
use crate::disk::{Disk, DiskFile};
use crate::epochs::EpochTable;
use crate::error::{Corruption, StorageError};
use crate::frames::{Frame, Frames};
use crate::ids::RaftIndex;
use crate::producer_state::LastBatch;
use crate::segment::Segment;

pub(super) use deletions::Deletions;
use keys::Keys;
use rewrite::Rewrite;
use rules::Rules;
pub use rules::{InternalFate, InternalRule};
pub(super) use swap::{CHECKPOINT_FILE, read_checkpoint};
pub use swap::{CleanedSegment, Dirt, Swap};

/// The file name suffix of a compacted segment that is not swapped in yet.
pub(super) const ENDING: &str = ".cleaned";

/// A step reads about this many bytes, or one batch.
const STEP_BYTES: usize = if cfg!(test) { 300 } else { 1024 * 1024 };

/// How a log is to be compacted.
#[derive(Debug, Clone)]
pub struct CompactionSettings {
    /// How long tombstones are retained (`delete.retention.ms`).
    pub delete_retention_ms: i64,
    /// Records younger than this are not compacted (`min.compaction.lag.ms`).
    pub lag_ms_min: i64,
    /// The memory limit for the key map.
    pub key_bytes_max: u64,
    /// The fraction of the key map's slots that may be used before it counts as full.
    pub load_factor: f64,
    pub internal: InternalRule,
}

/// The partition state that limits a compaction, captured by the log's owner at its start.
#[derive(Debug)]
pub struct Bounds {
    /// The last stable offset. Only records below it are compacted.
    pub offset_limit: i64,
    pub committed: RaftIndex,
    pub producers: HashMap<i64, LastBatch>,
    /// The offset up to which all replicas, including this one, have compacted their logs. Later
    /// tombstones and transaction markers are retained.
    pub deletions_to: i64,
    pub now_ms: i64,
}

/// The result of a step.
pub enum Step {
    /// The step read and wrote this many bytes.
    Worked(usize),
    /// Swap this segment in before the next step; see [`Log::swap_in`].
    Cleaned(Box<CleanedSegment>),
    /// All segments are swapped in. Pass the outcome's offset to [`Log::note_compaction`].
    Done(Outcome),
    /// The log's files are gone.
    Gone,
}

/// The result of a finished compaction.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Outcome {
    /// The log is compacted up to this offset.
    pub compacted_to: i64,
    pub bytes_before: u64,
    pub bytes_after: u64,
    /// The fraction of the key map that was used.
    pub key_utilization: f64,
}

/// A compaction of one log that is under way.
pub struct Compaction {
    files: Files,
    shared: Arc<Shared>,
    epochs: EpochTable,
    segment_bytes: u64,
    /// The maximum time span of a merged segment. Retention removes only whole segments.
    span_ms_max: i64,
    index_interval_bytes: u32,
    /// The segments still to compact, oldest first. Rewritten ones are removed from this list, so
    /// that their files can be released.
    segments: Vec<Arc<Segment>>,
    /// The base offset of the first segment.
    start: i64,
    /// The offset up to which the log was compacted before.
    dirty_from: i64,
    rules: Rules,
    phase: Phase,
    outcome: Outcome,
}

/// The maximum number of segments merged into one. Their files are all open at once.
const GROUP_SEGMENTS_MAX: usize = 128;

enum Phase {
    /// Loads the aborted transactions. `segment` is the first one to scan for keys.
    Begun { segment: usize, offset_limit: i64 },
    /// Builds the key map, continuing at `position` in `segment`.
    Noting { segment: usize, position: u64 },
    /// Rewrites the segments.
    Rewriting { rewrite: Option<Box<Rewrite>> },
}

/// Creates files in a log's directory, but only while that log exists.
#[derive(Clone)]
struct Files {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    is_open: Arc<Mutex<bool>>,
}

/// A guard held by a log. Once it is dropped, compactions create no more files in the log's
/// directory, which may be about to be removed.
pub(super) struct Gate(Arc<Mutex<bool>>);

impl Default for Gate {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(true)))
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = false;
    }
}

impl Files {
    fn are_open(&self) -> bool {
        *self.is_open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a file; `None` if the log is gone. An existing file of that name is unlinked rather
    /// than truncated, since an earlier compaction may still have it open.
    fn create(&self, name: &str) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let is_open = self.is_open.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_open {
            return Ok(None);
        }
        let path = self.directory.join(name);
        match self.disk.remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        self.disk.create(&path).map(Some)
    }
}

impl Log {
    /// Begins to compact the log; `None` if nothing in it has become compactable or has expired.
    pub fn begin_compaction(
        &self,
        settings: &CompactionSettings,
        mut bounds: Bounds,
    ) -> Result<Option<Compaction>, StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        bounds.deletions_to = bounds.deletions_to.min(self.backup_end_offset());
        let reader = self.reader();
        let mut segments =
            reader.compactable(bounds.offset_limit, settings.lag_ms_min, bounds.now_ms);
        // Offsets do not tell whether entries without records are committed.
        while let Some(last) = segments.last()
            && last.first_index().0 + last.entry_count() as u64 > bounds.committed.0 + 1
        {
            segments.pop();
        }
        let compacted_to = reader.compacted_to();
        let (Some(first), Some(last)) = (segments.first(), segments.last()) else {
            return Ok(None);
        };
        let (start, end) = (first.base_offset(), last.next_offset());
        let dirty_from = if end > compacted_to {
            compacted_to
        } else if reader.has_expired_deletions(settings.delete_retention_ms, bounds.now_ms) {
            // Rescan the last segment, since the rules need to identify the last batch.
            last.base_offset()
        } else {
            return Ok(None);
        };
        let records = u64::try_from(end - dirty_from.max(start)).unwrap_or(0);
        let keys = Keys::new(records, settings.key_bytes_max, settings.load_factor);
        let first_dirty = segments.partition_point(|segment| segment.next_offset() <= dirty_from);
        Ok(Some(Compaction {
            files: Files {
                disk: Arc::clone(&self.disk),
                directory: self.directory.clone(),
                is_open: Arc::clone(&self.compactions.0),
            },
            shared: Arc::clone(&self.shared),
            epochs: self.epochs.clone(),
            segment_bytes: self.config.segment_bytes,
            span_ms_max: if self.config.delete {
                self.config.segment_ms
            } else {
                i64::MAX
            },
            index_interval_bytes: self.config.index_interval_bytes,
            segments,
            start,
            dirty_from,
            phase: Phase::Begun {
                segment: first_dirty,
                offset_limit: bounds.offset_limit,
            },
            rules: Rules::new(keys, dirty_from.max(start), settings, bounds),
            outcome: Outcome {
                compacted_to,
                ..Outcome::default()
            },
        }))
    }
}

impl Compaction {
    /// Does a bounded amount of work. After an error, drop the compaction: the log is unchanged,
    /// except for the segments already swapped in.
    pub fn step(&mut self) -> Result<Step, StorageError> {
        // Check whether retention has removed the next segment. Reading it would not fail, because
        // removed segments stay readable for snapshot readers.
        let next = self.segments.first().map(|it| it.base_offset());
        let first = self
            .shared
            .segments
            .load()
            .first()
            .map(|it| it.base_offset());
        if !self.files.are_open() || next.is_some() && next < first {
            return Ok(Step::Gone);
        }
        match self.go_on() {
            Err(_) if self.has_lost_files() => Ok(Step::Gone),
            stepped => stepped,
        }
    }

    /// Whether files that the compaction needs have been removed. Neither retention nor log removal
    /// waits for a running compaction.
    fn has_lost_files(&self) -> bool {
        let segments = self.shared.segments.load();
        let first = segments.first().map(|first| first.base_offset());
        !self.files.are_open() || first.is_none_or(|first| first > self.start)
    }

    fn go_on(&mut self) -> Result<Step, StorageError> {
        match &mut self.phase {
            Phase::Begun {
                segment,
                offset_limit,
            } => {
                let (segment, offset_limit) = (*segment, *offset_limit);
                self.learn_of_aborted(offset_limit)?;
                self.phase = Phase::Noting {
                    segment,
                    position: 0,
                };
                Ok(Step::Worked(0))
            }
            Phase::Noting { segment, position } => {
                let (segment, position) = (*segment, *position);
                self.note_keys(segment, position)
            }
            Phase::Rewriting { rewrite } => {
                let rewrite = rewrite.take();
                self.rewrite(rewrite)
            }
        }
    }

    fn learn_of_aborted(&mut self, offset_limit: i64) -> Result<(), StorageError> {
        let reader = LogReader::new(Arc::clone(&self.shared));
        let aborted = reader
            .aborted_transactions(self.start, offset_limit)
            .map_err(|error| {
                let directory = &self.files.directory;
                StorageError::io(
                    "read the aborted transactions of",
                    directory,
                    io::Error::other(error),
                )
            })?;
        self.rules.learn_of_aborted(&aborted);
        Ok(())
    }

    fn note_keys(&mut self, number: usize, from: u64) -> Result<Step, StorageError> {
        let Some(segment) = self.segments.get(number).cloned() else {
            self.begin_rewriting();
            return Ok(Step::Worked(0));
        };
        self.shared.touch(&segment);
        let relative = u32::try_from(self.dirty_from - segment.base_offset()).unwrap_or(0);
        let from = match from {
            0 => u64::from(segment.with_index(|index| index.position_before(relative))),
            from => from,
        };
        let mut frames = Frames::new(&segment, from, usize::MAX);
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let next = frames.next().map_err(|error| unread(&segment, error))?;
            let Some(frame) = next else {
                self.phase = Phase::Noting {
                    segment: number + 1,
                    position: 0,
                };
                return Ok(Step::Worked(bytes));
            };
            bytes += frame.size();
            self.phase = Phase::Noting {
                segment: number,
                position: frame.position + frame.size() as u64,
            };
            if frame.header.next_offset() <= self.dirty_from {
                continue;
            }
            let id = (segment.base_offset(), frame.position);
            let noted = self.rules.note(id, &frame.header, &frame.bytes());
            if !noted.map_err(|error| unreadable(&segment, &frame, &error))? {
                // The key map is full. Leave the remaining records for the next compaction.
                self.begin_rewriting();
                break;
            }
        }
        Ok(Step::Worked(bytes))
    }

    fn begin_rewriting(&mut self) {
        let known_to = self.rules.known_to;
        self.segments
            .retain(|segment| segment.base_offset() < known_to);
        self.phase = Phase::Rewriting { rewrite: None };
    }

    fn rewrite(&mut self, rewrite: Option<Box<Rewrite>>) -> Result<Step, StorageError> {
        let Some(mut rewrite) = rewrite else {
            if self.segments.is_empty() {
                *self.shared.deletions() = self.rules.deletions();
                self.outcome.compacted_to = self.outcome.compacted_to.max(self.rules.known_to);
                self.outcome.key_utilization = self.rules.keys.utilization();
                return Ok(Step::Done(self.outcome));
            }
            let group = self.segments.drain(..self.group_size()).collect();
            let begun = Rewrite::begin(&self.files, group, self.index_interval_bytes)?;
            let Some(rewrite) = begun else {
                return Ok(Step::Gone);
            };
            let rewrite = Some(Box::new(rewrite));
            self.phase = Phase::Rewriting { rewrite };
            return Ok(Step::Worked(0));
        };
        let bytes = rewrite.go_on(&self.rules, &self.epochs, &self.shared)?;
        if bytes > 0 {
            let rewrite = Some(rewrite);
            self.phase = Phase::Rewriting { rewrite };
            return Ok(Step::Worked(bytes));
        }
        let (before, after) = rewrite.sizes();
        self.outcome.bytes_before += before;
        self.outcome.bytes_after += after;
        Ok(match rewrite.finish(&self.epochs)? {
            Some(cleaned) => Step::Cleaned(Box::new(cleaned)),
            None => Step::Worked(0),
        })
    }

    /// The number of leading segments to merge: as many as fit into one, and at least one.
    fn group_size(&self) -> usize {
        let Some(first) = self.segments.first() else {
            return 0;
        };
        let (mut bytes, mut oldest_ms) = (0, i64::MAX);
        let fitting = self
            .segments
            .iter()
            .take(GROUP_SEGMENTS_MAX)
            .take_while(|segment| {
                let time_ms = self.shared.newest_time(segment);
                if time_ms >= 0 {
                    oldest_ms = oldest_ms.min(match self.shared.ages_by_write_time() {
                        true => segment.write_times().0,
                        false => time_ms,
                    });
                }
                bytes += segment.end();
                let end = segment.first_index().0 + segment.entry_count() as u64;
                bytes <= self.segment_bytes
                    && time_ms.saturating_sub(oldest_ms) <= self.span_ms_max
                    && segment.next_offset() - first.base_offset() <= RELATIVE_OFFSET_MAX
                    && end - first.first_index().0 <= ENTRIES_MAX
            });
        fitting.count().max(1)
    }
}

/// Converts a failure to read a sealed segment's next frame into a corruption or I/O error.
fn unread(segment: &Segment, error: io::Error) -> StorageError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            StorageError::Corrupt(Corruption {
                file: segment.path("log"),
                position: 0,
                reason: error.to_string(),
            })
        }
        _ => StorageError::io("read", &segment.path("log"), error),
    }
}

/// The error for a frame whose records cannot be decoded or recompressed. If its checksum matches,
/// all replicas have the same bytes, so it is not reported as corruption.
fn unreadable(segment: &Segment, frame: &Frame, error: &batch::ReadError) -> StorageError {
    let bytes = frame.bytes();
    let body = bytes.get(BATCH_PREFIX_BYTES..).unwrap_or_default();
    let (path, position) = (segment.path("log"), frame.position);
    if let batch::ReadError::Memory(shortage) = error
        && shortage.is_temporary()
    {
        let source = std::io::Error::new(std::io::ErrorKind::OutOfMemory, *shortage);
        return StorageError::io("compact", &path, source);
    }
    match frame.header.verify_crc(body) {
        Ok(()) => StorageError::NotCompacted {
            path,
            reason: format!("the batch at position {position}: {error}"),
        },
        Err(damage) => StorageError::Corrupt(Corruption {
            file: path,
            position,
            reason: damage.to_string(),
        }),
    }
}
