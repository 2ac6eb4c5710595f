//! Compares the end of a mirror with its source, which may have lost records and reused offsets.
//!
//! If both logs have the same record at an offset, they agree up to that offset. So the comparison
//! covers a window of offsets that ends at the mirror's end. The window doubles until it has such a
//! record or reaches the start of either log. It then grows once more, to the first offset of any
//! transaction that either side aborts in it, since a lost marker affects earlier records.
//!
//! If the source has a committed record where the mirror has none, the padding's [`Cause`]
//! determines whether the logs have diverged.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchHeader, Pieces, RecordRef};
use streamgauge_protocol::memory::Wait;
use streamgauge_protocol::messages::fetch_response::PartitionData;

use super::{CursorError, Fetched, compare};
use crate::padding::{Cause, Padding};

const FIRST_WINDOW_OFFSETS: i64 = 8;
/// The maximum number of missing keys to track. One that stays missing is enough to stop the
/// mirror.
const MISSING_KEYS_MAX: usize = 1_000;

/// The batches of the mirror's own log, starting at the fetch offset.
#[derive(Default)]
pub struct LocalBatches {
    pub batches: Vec<(BatchHeader, Bytes)>,
    /// The end of the range that was read. Earlier offsets that no batch covers were removed by
    /// compaction.
    pub next_offset: i64,
    pub log_start_offset: i64,
    pub compacted_to: i64,
}

impl LocalBatches {
    fn overlapping(&self, offsets: Range<i64>) -> impl Iterator<Item = &(BatchHeader, Bytes)> {
        let first = self
            .batches
            .partition_point(|(it, _)| it.next_offset() <= offsets.start);
        let rest = self.batches.iter().skip(first);
        rest.take_while(move |(it, _)| it.base_offset < offsets.end)
    }

    /// Why the mirror has no record at `offset`; `None` if it lies inside a batch with records.
    fn cause_at(&self, offset: i64) -> Option<Cause> {
        let header = self.overlapping(offset..offset + 1).next().map(|it| &it.0);
        match header.and_then(Padding::of) {
            // Below `compacted_to`, padding without a cause may really be a compacted batch without
            // timestamps.
            Some(it) if it.cause != Cause::Unknown || offset >= self.compacted_to => Some(it.cause),
            _ if header.is_some_and(|it| it.records_count > 0) => None,
            _ => Some(Cause::Compaction),
        }
    }
}

pub struct Verification {
    window: Range<i64>,
    /// The later one of the two logs' start offsets.
    floor: i64,
    next_offset: i64,
    has_match: bool,
    /// The first offset of the window's aborted transactions; `None` once the window has grown to
    /// it.
    aborted_from: Option<i64>,
    /// The offset of a source record after the last match, where the mirror has padding without a
    /// cause.
    conflict: Option<i64>,
    /// The offsets of source records after the last match that the mirror can lack only through
    /// compaction, by key hash. A later record with the key, even past the window, confirms that.
    missing: HashMap<u64, i64>,
    /// The offset of a missing record that is fetched again, in case the source has compacted it
    /// since.
    suspect: Option<i64>,
}

impl Verification {
    /// Starts a verification of a mirror that has these offsets; `None` if there are none.
    pub fn of(offsets: Range<i64>) -> Option<Verification> {
        let from = offsets.start.max(offsets.end - FIRST_WINDOW_OFFSETS);
        (!offsets.is_empty()).then(|| Verification {
            window: from..offsets.end,
            floor: offsets.start,
            next_offset: from,
            has_match: false,
            aborted_from: Some(from),
            conflict: None,
            missing: HashMap::new(),
            suspect: None,
        })
    }

    pub fn fetch_offset(&self) -> i64 {
        self.next_offset
    }

    /// Compares a fetch response with the local batches. Returns true once the source is known to
    /// continue the mirror.
    pub(super) fn take(
        &mut self,
        data: &PartitionData,
        source: &[Fetched],
        local: &LocalBatches,
    ) -> Result<bool, CursorError> {
        let starts = data.log_start_offset.max(local.log_start_offset);
        self.floor = self.floor.max(starts);
        self.next_offset = self.next_offset.max(self.floor);
        let theirs = data.aborted_transactions.iter().flatten();
        let ours = local.batches.iter();
        let ours = ours.filter_map(|(it, _)| Padding::of(it)?.aborted_from);
        let firsts = theirs.map(|it| it.first_offset).chain(ours);
        self.aborted_from = self.aborted_from.map(|from| firsts.fold(from, i64::min));

        let known_to = match local.next_offset < self.window.end {
            true => local.next_offset,
            false => i64::MAX,
        };
        for batch in source {
            let end = batch.header.next_offset();
            self.next_offset = self.next_offset.max(batch.header.base_offset);
            if self.next_offset >= self.window.end && self.missing.is_empty() {
                break;
            }
            let offsets = self.next_offset..end.min(known_to);
            if !offsets.is_empty() {
                self.next_offset = offsets.end;
                self.take_batch(batch, offsets, local)?;
            }
            if end > known_to {
                break;
            }
        }
        self.conclude(data.last_stable_offset)
    }

    fn take_batch(
        &mut self,
        source: &Fetched,
        mut offsets: Range<i64>,
        local: &LocalBatches,
    ) -> Result<(), CursorError> {
        let header = &source.header;
        let has_records = source.is_visible && header.records_count > 0;
        let overlapping = local.overlapping(offsets.clone());
        for ours in overlapping.filter(|(it, _)| it.records_count > 0) {
            compare(ours, header, source.is_visible.then_some(&source.batch))?;
            // Batches match if their last offsets agree, which compaction preserves. Two
            // uncompacted batches need only overlap, since some services rebatch records.
            let is_whole = |it: &BatchHeader| it.records_count > it.last_offset_delta;
            let is_same = header.last_offset() == ours.0.last_offset();
            if has_records && (is_same || is_whole(header) && is_whole(&ours.0)) {
                (self.has_match, self.conflict) = (true, None);
                self.missing.clear();
                offsets.start = ours.0.next_offset();
            }
        }
        let is_past_window = offsets.start >= self.window.end && self.missing.is_empty();
        if !has_records || offsets.is_empty() || is_past_window {
            return Ok(());
        }
        // Never wait for working memory here, since the response already holds some.
        for piece in Pieces::open(&source.batch, Wait::Never)? {
            for record in piece?.iter().map_while(Result::ok) {
                if offsets.contains(&record.offset) {
                    self.take_missing(&record, local)?;
                }
            }
        }
        Ok(())
    }

    /// Checks a committed source record that lies outside all matched batches.
    fn take_missing(
        &mut self,
        record: &RecordRef<'_>,
        local: &LocalBatches,
    ) -> Result<(), CursorError> {
        let mut hasher = DefaultHasher::new();
        record.key.hash(&mut hasher);
        let key = hasher.finish();
        self.missing.remove(&key);
        if record.offset >= self.window.end {
            return Ok(());
        }
        // Compaction also removes tombstones, and records without a key.
        let is_value = record.key.is_some() && record.value.is_some();
        match local.cause_at(record.offset) {
            Some(Cause::Transactions) => return Err(diverged(record.offset)),
            Some(Cause::Unknown) => self.conflict = self.conflict.or(Some(record.offset)),
            Some(Cause::Compaction) if is_value && self.missing.len() < MISSING_KEYS_MAX => {
                self.missing.insert(key, record.offset);
            }
            _ => {}
        }
        Ok(())
    }

    fn conclude(&mut self, last_stable_offset: i64) -> Result<bool, CursorError> {
        let Range { start, end } = self.window;
        if self.next_offset < end {
            return Ok(false);
        }
        if let Some(offset) = self.conflict {
            return Err(diverged(offset));
        }
        if let Some(offset) = self.missing.values().copied().min() {
            if self.next_offset >= last_stable_offset {
                if self.suspect.replace(offset) == Some(offset) {
                    return Err(diverged(offset));
                }
                self.next_offset = offset;
                self.missing.clear();
            }
            return Ok(false);
        }
        let wanted = match self.has_match {
            true => self.aborted_from.take().unwrap_or(start),
            false => start - (end - start),
        };
        self.next_offset = wanted.max(self.floor);
        self.window.start = self.next_offset;
        Ok(self.next_offset >= start)
    }
}

fn diverged(offset: i64) -> CursorError {
    CursorError::Diverged(format!(
        "the source's end went back, and it now has a committed record at offset {offset}, where \
         the mirror has none"
    ))
}
