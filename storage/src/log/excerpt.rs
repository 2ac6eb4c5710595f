//! Reads entries on another thread, while the owner continues to write the log.

use std::sync::Arc;

use super::places::Places;
use super::{Entry, Log, Shared, compaction};
use crate::error::StorageError;
use crate::ids::RaftIndex;
use crate::paged::Paged;
use crate::segment::Segment;

/// A snapshot of one segment's entries from the index `low` on.
pub struct Excerpt {
    /// A copy of the log that has only this segment.
    log: Log,
    segment: Arc<Segment>,
    low: RaftIndex,
}

impl Excerpt {
    /// Like [`Log::entries`]. An error does not prove corruption, since the owner may have changed
    /// the files. The entries are valid only if [`Log::still_has`] returns true afterwards.
    pub fn read(&self, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        let end = self.segment.first_index().0 + self.log.entry_count_of(&self.segment) as u64;
        self.log.entries(self.low, RaftIndex(end), bytes_max)
    }
}

impl Log {
    /// Takes an excerpt from the entry `low` to the end of its segment. Does no file I/O.
    pub fn excerpt(&self, low: RaftIndex) -> Excerpt {
        let segment = self.segment_of(low);
        self.shared.touch(&segment);
        let segments = vec![Arc::clone(&segment)];
        let log = Self {
            disk: Arc::clone(&self.disk),
            directory: self.directory.clone(),
            config: self.config.clone(),
            shared: Arc::new(Shared::new(segments, self.log_start_offset())),
            compactions: compaction::Gate::default(),
            active: Arc::clone(&self.active),
            places: match Arc::ptr_eq(&segment, &self.active) {
                true => self.places.clone(),
                false => Paged::default(),
            },
            epochs: self.epochs.clone(),
            dirty_files: Vec::new(),
            dirty_directories: Vec::new(),
            tail: None,
            is_excerpt: true,
            ..*self
        };
        Excerpt { log, segment, low }
    }

    /// Whether the excerpt is still valid: its segment was not truncated, replaced or removed.
    pub fn still_has(&self, excerpt: &Excerpt) -> bool {
        self.truncations == excerpt.log.truncations
            && Arc::ptr_eq(&self.segment_of(excerpt.low), &excerpt.segment)
    }

    /// The bytes from an entry to the log's end, if the entry is in the active segment.
    pub fn tail_bytes(&self, low: RaftIndex) -> Option<u64> {
        if low < self.active.first_index() {
            return None;
        }
        let (_, found) = self.frame_with(low, &mut Places::new(self)).ok()?;
        self.active
            .end()
            .checked_sub(u64::from(found?.place.position))
    }
}
