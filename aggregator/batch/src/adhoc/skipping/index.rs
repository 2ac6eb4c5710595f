//! A broker's index of one field in one partition: the value bounds of each zone (offset range).

use std::ops::Range;

use serde::{Deserialize, Serialize};
use streamgauge_logical_plan::expression::ranges::Extent;

/// An index build ends a zone with the batch that brings it to this size. The newest zones stay
/// this small, since most queries read one zone of each partition.
pub(super) const ZONE_BYTES_MIN: u64 = if cfg!(test) { 200 } else { 32 << 10 };
/// The size up to which zones are merged once four times as much newer data follows them.
pub(super) const ZONE_BYTES: u64 = if cfg!(test) { 200 } else { 256 << 10 };
/// The maximum bytes of one index build. An index grows backwards, but each build reads forwards.
const STEP_BYTES_MAX: u64 = 128 * ZONE_BYTES;
/// A zone above `ZONE_BYTES` is at most 1/512 of its topic's newer data, and 1/16 of its
/// partition's.
const TOPIC_DIVISOR: u64 = 512;
const PARTITION_DIVISOR: u64 = 16;
const PAGE_ZONES_MAX: usize = 4096;

/// Bounds on the committed records of consecutive batches. They stay valid if records are removed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Zone {
    pub offsets: Range<i64>,
    /// The size of the batches that have records.
    pub bytes: u64,
    pub max_timestamp: i64,
    /// The minimum and maximum for each kind of value in the field.
    pub values: Vec<Extent>,
}

impl Zone {
    pub(super) fn empty(offsets: Range<i64>) -> Zone {
        Zone {
            offsets,
            bytes: 0,
            max_timestamp: i64::MIN,
            values: Vec::new(),
        }
    }
}

/// A partition's zones, in offset order and without overlaps. Ranges not yet queried are holes.
#[derive(Debug, Default)]
pub struct BoundsIndex(Vec<Zone>);

impl BoundsIndex {
    /// The consecutive indexed zones at the end of `offsets`, the newest first, until they add up
    /// to `bytes`.
    pub fn page(&self, offsets: &Range<i64>, bytes: u64) -> Vec<&Zone> {
        let (mut page, mut end, mut found) = (Vec::new(), offsets.end, 0);
        let older = self.0.iter().rev();
        let older = older.skip_while(|it| it.offsets.start >= offsets.end);
        for zone in older.take(PAGE_ZONES_MAX) {
            if zone.offsets.end < end || end <= offsets.start || found >= bytes {
                break;
            }
            (end, found) = (zone.offsets.start, found + zone.bytes);
            page.push(zone);
        }
        page
    }

    /// The offsets to index next to complete the result of `page`. `None` if it is complete.
    pub fn missing(&self, offsets: &Range<i64>, bytes: u64) -> Option<Range<i64>> {
        let page = self.page(offsets, bytes);
        let end = page.last().map_or(offsets.end, |it| it.offsets.start);
        let found: u64 = page.iter().map(|it| it.bytes).sum();
        if end <= offsets.start || found >= bytes || page.len() == PAGE_ZONES_MAX {
            return None;
        }
        let step = (bytes - found).clamp(ZONE_BYTES, STEP_BYTES_MAX);
        let count = offsets.end.abs_diff(end).saturating_mul(step) / found.max(ZONE_BYTES / 16);
        let start = end.saturating_sub_unsigned(count.max(1));
        Some(start.max(offsets.start).max(self.hole_at(end - 1).1.start)..end)
    }

    /// For an unindexed offset: the position at which to insert its zones, and the hole around it.
    fn hole_at(&self, offset: i64) -> (usize, Range<i64>) {
        let at = self.0.partition_point(|it| it.offsets.start <= offset);
        let before = at.checked_sub(1).and_then(|at| self.0.get(at));
        let end = self.0.get(at).map_or(i64::MAX, |it| it.offsets.start);
        (at, before.map_or(i64::MIN, |it| it.offsets.end)..end)
    }

    /// Inserts the zones of an index build that began at `offset`, clipped to the hole there.
    pub fn insert(&mut self, offset: i64, mut zones: Vec<Zone>) {
        let (at, hole) = self.hole_at(offset);
        zones.retain_mut(|it| {
            it.offsets = it.offsets.start.max(hole.start)..it.offsets.end.min(hole.end);
            !it.offsets.is_empty()
        });
        self.0.splice(at..at, zones);
    }

    /// Merges older zones, so that their number grows with the logarithm of the log's size.
    pub fn coarsen(&mut self, partitions: u64) {
        let divisor = (TOPIC_DIVISOR / partitions.max(1)).max(PARTITION_DIVISOR);
        let mut newer: u64 = self.0.iter().skip(1).map(|it| it.bytes).sum();
        self.0.dedup_by(|next, kept| {
            newer -= next.bytes;
            let usual = (newer / 4).clamp(ZONE_BYTES_MIN, ZONE_BYTES);
            let merges = kept.offsets.start >= 0
                && kept.offsets.end == next.offsets.start
                && kept.bytes + next.bytes <= usual.max(newer / divisor);
            if merges {
                (kept.offsets.end, kept.bytes) = (next.offsets.end, kept.bytes + next.bytes);
                kept.max_timestamp = kept.max_timestamp.max(next.max_timestamp);
                next.values
                    .iter()
                    .for_each(|it| it.add_to(&mut kept.values));
            }
            merges
        });
    }

    /// Records that the log starts at `start`, with an empty zone before it that is never merged.
    pub fn start_at(&mut self, start: i64) {
        self.0.retain(|it| it.offsets.start >= start);
        self.0.insert(0, Zone::empty(-1..start));
    }

    /// Drops the zones from `start` on if they total more than the log's actual `bytes`, as after
    /// compaction. Stale sizes would make a scan limit truncate a query that fits.
    pub fn check_size(&mut self, start: i64, bytes: u64) {
        let at = self.0.partition_point(|it| it.offsets.start < start);
        if self.0.iter().skip(at).map(|it| it.bytes).sum::<u64>() > bytes {
            self.0.truncate(at);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let values: usize = self.0.iter().map(|it| it.values.capacity()).sum();
        self.0.capacity() * size_of::<Zone>() + values * size_of::<Extent>()
    }
}
