//! Maps Raft entries to their frames' locations (places). The newest places of the active segment
//! are in memory. All others are read a block at a time, so that memory does not grow with the log.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use streamgauge_protocol::batch::BATCH_PREFIX_BYTES;

use super::Log;
use super::append::{entry_count, frame_of, push_place};
use crate::error::{Corruption, StorageError};
use crate::frames::Frames;
use crate::ids::RaftIndex;
use crate::paged::BackingFile;
use crate::raft_index::FramePlace;
use crate::segment::Segment;

/// The spill file for the active segment's older frame locations. Opening a log removes it, like
/// every `.tmp` file.
const PLACES_FILE: &str = "places.tmp";

/// Looks up frame locations, and caches the last block for sequential lookups.
pub(super) struct Places<'a> {
    log: &'a Log,
    block: Option<Block>,
    /// The active segment's frame locations around the last one looked up.
    active: Cow<'a, [FramePlace]>,
}

struct Block {
    segment: Arc<Segment>,
    /// The index within the segment of this block's first frame.
    first: usize,
    places: Vec<FramePlace>,
}

/// The location of a frame, and that of the preceding frame in its segment.
pub(super) struct Found {
    pub place: FramePlace,
    before: FramePlace,
}

impl Found {
    /// The number of Kafka offsets that the frame covers.
    pub fn offsets(&self) -> u32 {
        let before = self.before.relative_next_offset;
        self.place.relative_next_offset.saturating_sub(before)
    }

    /// How many entries the segment has before the frame.
    pub fn entries_before(&self) -> u32 {
        self.before.entries
    }

    /// Whether the frame is a single internal entry, which never had records.
    pub fn is_without_records(&self) -> bool {
        self.offsets() == 0 && self.place.entries - self.before.entries == 1
    }
}

impl<'a> Places<'a> {
    pub fn new(log: &'a Log) -> Self {
        Self {
            log,
            block: None,
            active: Cow::default(),
        }
    }

    /// Finds the frame that holds the entry numbered `ordinal` within `segment`, if it exists.
    pub fn find(
        &mut self,
        segment: &Arc<Segment>,
        ordinal: usize,
    ) -> Result<Option<Found>, StorageError> {
        if Arc::ptr_eq(segment, &self.log.active) {
            let is_before = |place: &FramePlace| place.entries as usize <= ordinal;
            let is_here = self.active.first().is_some_and(is_before)
                && !self.active.last().is_some_and(is_before);
            if !is_here {
                let around = self.log.places.around(is_before);
                self.active = around.map_err(|error| self.log.places_error(error))?;
            }
            let places = &self.active;
            let frame = places.partition_point(is_before);
            return Ok(places.get(frame).map(|place| Found {
                place: *place,
                before: frame
                    .checked_sub(1)
                    .and_then(|before| places.get(before).copied())
                    .unwrap_or_default(),
            }));
        }
        if ordinal >= segment.entry_count() {
            return Ok(None);
        }
        let frame = self.search(segment, ordinal)?;
        let before = match frame.checked_sub(1) {
            Some(before) => self.get(segment, before)?.unwrap_or_default(),
            None => FramePlace::default(),
        };
        let place = self.get(segment, frame)?;
        Ok(place.map(|place| Found { place, before }))
    }

    /// Binary search for the number of the frame that holds entry `ordinal` of a sealed segment.
    fn search(&mut self, segment: &Arc<Segment>, ordinal: usize) -> Result<usize, StorageError> {
        let frames = segment.frame_count();
        if frames == segment.entry_count() {
            return Ok(ordinal);
        }
        let (mut low, mut high) = (0, frames.saturating_sub(1));
        if let Some(block) = &self.block
            && Arc::ptr_eq(segment, &block.segment)
        {
            // Lookups are mostly sequential, so try the cached block first.
            match block.find(ordinal) {
                0 if block.first > 0 => high = high.min(block.first),
                at if at == block.places.len() => low = block.first + at,
                at => return Ok(block.first + at),
            }
        }
        while low < high {
            let block = self.load(segment, low + (high - low) / 2)?;
            match block.find(ordinal) {
                0 if block.first > low => high = block.first,
                at if at > 0 && at == block.places.len() => low = block.first + at,
                at => return Ok(block.first + at),
            }
        }
        Ok(low)
    }

    /// The location of frame number `frame` in a sealed segment.
    fn get(
        &mut self,
        segment: &Arc<Segment>,
        frame: usize,
    ) -> Result<Option<FramePlace>, StorageError> {
        if let Some(block) = &self.block
            && Arc::ptr_eq(segment, &block.segment)
            && let Some(place) = frame
                .checked_sub(block.first)
                .and_then(|at| block.places.get(at))
        {
            return Ok(Some(*place));
        }
        let block = self.load(segment, frame)?;
        let place = frame.checked_sub(block.first);
        Ok(place.and_then(|at| block.places.get(at).copied()))
    }

    fn load(&mut self, segment: &Arc<Segment>, frame: usize) -> Result<&Block, StorageError> {
        let (first, places) = self.log.places_around(segment, frame)?;
        Ok(self.block.insert(Block {
            segment: Arc::clone(segment),
            first,
            places,
        }))
    }
}

impl Block {
    /// The number of frames in this block that end before the entry `ordinal`.
    fn find(&self, ordinal: usize) -> usize {
        self.places
            .partition_point(|place| place.entries as usize <= ordinal)
    }
}

impl Log {
    /// How many entries the active segment holds.
    pub(super) fn active_entries(&self) -> usize {
        self.places.last().map_or(0, |last| last.entries as usize)
    }

    /// Moves the older parts of the active segment's indexes from memory to files. If that fails,
    /// the next append tries again.
    pub(super) fn page_out(&mut self) {
        let backing_file = || BackingFile {
            disk: Arc::clone(&self.disk),
            path: self.directory.join(PLACES_FILE),
        };
        if let Err(error) = self
            .places
            .page_out(backing_file)
            .and_then(|()| self.active.page_out_index())
        {
            tracing::warn!(directory = %self.directory.display(), %error, "indexes stay in memory");
        }
    }

    pub(super) fn places_error(&self, error: io::Error) -> StorageError {
        StorageError::io("read", &self.directory.join(PLACES_FILE), error)
    }

    /// Loads the locations of all frames in a sealed segment.
    pub(super) fn all_places(
        &self,
        segment: &Arc<Segment>,
    ) -> Result<Vec<FramePlace>, StorageError> {
        let count = segment.frame_count();
        let mut all = Vec::with_capacity(count);
        while all.len() < count {
            let (first, places) = self.places_around(segment, all.len())?;
            if first != all.len() || places.is_empty() {
                let reason = "its entry index ends early".to_owned();
                return Err(corrupt(segment, 0, reason));
            }
            all.extend(places);
        }
        Ok(all)
    }

    fn places_around(
        &self,
        segment: &Arc<Segment>,
        frame: usize,
    ) -> Result<(usize, Vec<FramePlace>), StorageError> {
        let found = segment
            .places_around(frame)
            .map_err(|error| StorageError::io("read", &segment.path("ridx"), error))?;
        match found {
            Some(found) => Ok(found),
            None if self.is_excerpt => Err(corrupt(segment, 0, "its entry index is lost".into())),
            None => Ok((0, self.rebuild_places(segment)?)),
        }
    }

    /// Rebuilds a sealed segment's entry index by scanning its log file. The checks of term, offset
    /// order and batch checksum together cover every byte that an index entry's checksum covers.
    fn rebuild_places(&self, segment: &Arc<Segment>) -> Result<Vec<FramePlace>, StorageError> {
        let path = segment.path("log");
        tracing::warn!(log = %path.display(), "making a lost or damaged entry index again");
        let mut places = Vec::new();
        let mut next_offset = segment.base_offset();
        let mut frames = Frames::new(segment, 0, usize::MAX);
        let failed = |error| StorageError::io("read", &path, error);
        while let Some(frame) = frames.next().map_err(failed)? {
            let bytes = frame.bytes();
            let (prefix, body) = bytes.split_at(BATCH_PREFIX_BYTES.min(bytes.len()));
            let index = RaftIndex(segment.first_index().0 + entry_count(&places) as u64);
            let term = self.term(index).map(|term| term.leader_epoch());
            let is_right = frame.header.base_offset == next_offset
                && Ok(frame.header.partition_leader_epoch) == term
                && frame.header.verify_crc(body).is_ok();
            if !is_right {
                let reason = "a batch in a sealed segment is damaged".to_owned();
                return Err(corrupt(segment, frame.position, reason));
            }
            let appended = frame_of(frame.position, &frame.header);
            let prefix_crc = crc32fast::hash(prefix);
            push_place(&mut places, &appended, segment.base_offset(), prefix_crc);
            next_offset = frame.header.next_offset();
        }
        if next_offset != segment.next_offset() || entry_count(&places) != segment.entry_count() {
            let reason = "a sealed segment does not hold what it did".to_owned();
            return Err(corrupt(segment, segment.end(), reason));
        }
        let epochs = self.epochs.since(segment.first_index());
        // Load the sparse index while the checksums of its old files are known.
        segment.with_index(|_| ());
        // Write no index for a pinned segment: its file names belong to another segment.
        if segment.is_pinned() || segment.write_index_files(epochs, &places).is_err() {
            segment.set_resident_places(places.clone());
        }
        Ok(places)
    }
}

fn corrupt(segment: &Segment, position: u64, reason: String) -> StorageError {
    StorageError::Corrupt(Corruption {
        file: segment.path("log"),
        position,
        reason,
    })
}
