//! Scans the event times of unread [history](super::history) for out-of-order records.
//!
//! The log is cut into [`ScanSplit`]s, which can be read in parallel. The [`TimeScan`] adds them in
//! offset order. It keeps at most one entry for each split, and none for ordered history.

use std::collections::VecDeque;
use std::ops::Range;

use streamgauge_formats::decode::member_times::visit_member_times;
use streamgauge_formats::decode::reading::{Reading, Split};
use streamgauge_physical_plan::plan::{PlainTime, Plan, Scratch};
use streamgauge_protocol::batch::{BatchRecords, RecordRef};

/// The positions of out-of-order records in an offset range of a source partition.
#[derive(Debug)]
pub struct TimeScan {
    /// The limits on the watermark, in ascending order of both offset and watermark.
    pub(super) watermark_holds: VecDeque<WatermarkHold>,
    latest_ms: i64,
    /// The latest event time, ignoring times that are too far ahead to advance the watermark.
    pub(super) latest_usable_ms: i64,
    disorder_ms: i64,
    /// 1 for jobs with sessions, else 0. With 1, a record with the same time as an earlier one
    /// counts as out of order, since the earlier one may close a session that the record would
    /// extend.
    margin_ms: i64,
}

/// The watermark must stay at or below `watermark_max` until `to_offset` is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WatermarkHold {
    pub to_offset: i64,
    pub watermark_max: i64,
}

/// A summary of the event times of consecutive records of a source partition.
#[derive(Debug, Clone)]
pub struct ScanSplit {
    source: i32,
    offsets: Range<i64>,
    usable_to_ms: i64,
    margin_ms: i64,
    /// The least event time of an unfiltered record. `least_behind_ms` covers only out-of-order
    /// ones.
    least_ms: i64,
    least_behind_ms: i64,
    latest_ms: i64,
    latest_usable_ms: i64,
    disorder_ms: i64,
    missing_schema: Option<i32>,
    /// The least event time including filtered records. Set only by [`ScanSplit::decoding_all`].
    least_of_all_ms: Option<i64>,
}

impl TimeScan {
    /// Starts a scan. `latest_ms` is an upper bound on the event times before the scanned range.
    pub fn new(plan: &Plan, latest_ms: i64) -> TimeScan {
        TimeScan {
            watermark_holds: VecDeque::new(),
            latest_ms,
            latest_usable_ms: latest_ms,
            disorder_ms: 0,
            margin_ms: plan.has_sessions().into(),
        }
    }

    /// Creates an empty split, which can be filled before the earlier ones are complete.
    pub fn split(&self, plan: &Plan, source: i32, offsets: Range<i64>, now_ms: i64) -> ScanSplit {
        ScanSplit {
            source,
            offsets,
            usable_to_ms: now_ms.saturating_add(plan.max_ahead_ms),
            margin_ms: self.margin_ms,
            least_ms: i64::MAX,
            least_behind_ms: i64::MAX,
            latest_ms: self.latest_ms,
            latest_usable_ms: i64::MIN,
            disorder_ms: 0,
            missing_schema: None,
            least_of_all_ms: None,
        }
    }

    /// Adds the next split in offset order.
    pub fn add(&mut self, split: &ScanSplit) {
        let behind_ms = match split.least_ms.saturating_sub(self.margin_ms) < self.latest_ms {
            true => split.least_ms,
            false => split.least_behind_ms,
        };
        let disorder_ms = self.latest_usable_ms.saturating_sub(split.least_ms);
        self.disorder_ms = self.disorder_ms.max(disorder_ms).max(split.disorder_ms);
        self.latest_ms = self.latest_ms.max(split.latest_ms);
        self.latest_usable_ms = self.latest_usable_ms.max(split.latest_usable_ms);
        if behind_ms == i64::MAX {
            return;
        }
        let watermark_max = behind_ms.saturating_sub(1 + self.margin_ms);
        let is_implied = |it: &mut WatermarkHold| it.watermark_max >= watermark_max;
        while self.watermark_holds.pop_back_if(is_implied).is_some() {}
        self.watermark_holds.push_back(WatermarkHold {
            to_offset: split.offsets.end,
            watermark_max,
        });
    }

    /// The maximum out-of-orderness of the scanned records.
    pub fn disorder_ms(&self) -> i64 {
        self.disorder_ms
    }
}

impl ScanSplit {
    /// Adds a batch of records, or a piece of one. Records outside the split's offsets are skipped.
    pub fn add(&mut self, plan: &Plan, records: &BatchRecords) {
        let header = records.header();
        let is_within =
            header.base_offset < self.offsets.end && header.next_offset() > self.offsets.start;
        if !is_within || self.least_of_all_ms.is_none() && self.add_if_ordered(plan, records) {
            return;
        }
        let (mut scratch, mut group) = (Scratch::default(), Vec::new());
        scratch.begin_batch(records.as_bytes());
        let (source, may_split) = (self.source, plan.may_split(self.source));
        let timed = |reading, event: &[u8]| match (reading, plan.tree.as_ref()) {
            (Reading::Event { .. }, Some(tree)) if tree.lacks_time(source, event) => {
                Reading::Skipped
            }
            (reading, _) => reading,
        };
        for record in records.iter().map_while(Result::ok) {
            if !self.offsets.contains(&record.offset) {
                continue;
            }
            match may_split.then(|| plan.split_with_keys(source, &record).0) {
                None | Some(Split::Whole) => {
                    group.clear();
                    let reading = timed(
                        plan.read(source, &record, i64::MIN, &mut scratch, &mut group),
                        &group,
                    );
                    self.add_reading(record.offset, &reading);
                }
                Some(Split::Unread(reading)) => self.add_reading(record.offset, &reading),
                Some(Split::Rows(values)) => {
                    let mut own = std::mem::take(&mut scratch).reuse();
                    own.begin_batch(&values.bytes);
                    for value in values.iter() {
                        let row = RecordRef {
                            value: Some(value),
                            ..record
                        };
                        group.clear();
                        let reading = timed(
                            plan.read(source, &row, i64::MIN, &mut own, &mut group),
                            &group,
                        );
                        self.add_reading(record.offset, &reading);
                    }
                    scratch = own.reuse();
                }
            }
        }
    }

    /// Disables the fast path, as [`ScanSplit::least_time`] requires.
    #[must_use]
    pub fn decoding_all(self) -> ScanSplit {
        ScanSplit {
            least_of_all_ms: Some(i64::MAX),
            ..self
        }
    }

    /// The least event time and the maximum out-of-orderness. Requires `decoding_all`.
    pub fn least_time(&self) -> Option<(i64, i64)> {
        Some((
            self.least_of_all_ms.filter(|it| *it < i64::MAX)?,
            self.disorder_ms,
        ))
    }

    /// The offset after the split.
    pub fn end_offset(&self) -> i64 {
        self.offsets.end
    }

    /// The id of a missing schema, if the split ended early at a record that needs it.
    pub fn missing_schema(&self) -> Option<i32> {
        self.missing_schema
    }

    /// The fast path, which scans for times without decoding records. It finds all event times, and
    /// possibly other times. Returns false, and changes nothing, unless they are all in order.
    fn add_if_ordered(&mut self, plan: &Plan, records: &BatchRecords) -> bool {
        let (mut first_ms, mut latest_ms) = (i64::MAX, self.latest_ms);
        let mut has_ties = false;
        let mut take = |time_ms: i64| {
            first_ms = first_ms.min(time_ms);
            has_ties |= time_ms == latest_ms;
            time_ms >= std::mem::replace(&mut latest_ms, time_ms)
        };
        let is_ordered = match plan.plain_time(self.source) {
            None => false,
            Some(PlainTime::Timestamp) => {
                (records.iter()).all(|it| it.is_ok_and(|it| take(it.timestamp)))
            }
            Some(PlainTime::Member(name, reading)) => {
                visit_member_times(records.as_bytes(), name, reading, take)
            }
        };
        if !is_ordered || latest_ms > self.usable_to_ms {
            return false;
        }
        if first_ms < i64::MAX {
            self.least_ms = self.least_ms.min(first_ms);
            (self.latest_ms, self.latest_usable_ms) = (latest_ms, latest_ms);
        }
        if has_ties && self.margin_ms > 0 {
            self.least_behind_ms = self.least_behind_ms.min(first_ms);
        }
        true
    }

    fn add_reading(&mut self, offset: i64, reading: &Reading) {
        let time_ms = match *reading {
            Reading::Row { event_time } | Reading::Event { event_time, .. } => {
                self.least_ms = self.least_ms.min(event_time);
                if event_time.saturating_sub(self.margin_ms) < self.latest_ms {
                    self.least_behind_ms = self.least_behind_ms.min(event_time);
                }
                let disorder_ms = self.latest_usable_ms.saturating_sub(event_time);
                self.disorder_ms = self.disorder_ms.max(disorder_ms);
                event_time
            }
            // A filtered record cannot be late, but it moves the watermark.
            Reading::Filtered { event_time } => event_time,
            Reading::NeedsSchema { id } => {
                (self.offsets.end, self.missing_schema) = (offset, Some(id));
                return;
            }
            Reading::Skipped | Reading::Bad { .. } => return,
        };
        if let Some(least_ms) = &mut self.least_of_all_ms {
            *least_ms = time_ms.min(*least_ms);
            self.disorder_ms = self
                .disorder_ms
                .max(self.latest_usable_ms.saturating_sub(time_ms));
        }
        // Include times that are too far ahead, as they may be valid when the job reads them.
        self.latest_ms = self.latest_ms.max(time_ms);
        if time_ms <= self.usable_to_ms {
            self.latest_usable_ms = self.latest_usable_ms.max(time_ms);
        }
    }
}
