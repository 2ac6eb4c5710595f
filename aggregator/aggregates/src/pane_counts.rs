//! Counts the records and the losses of each input by pane, to compute the size of each loss.
//!
//! Records that go uncounted can only make a loss look larger.
//!
//! ```text
//! counts   has overflowed u8 | count, each: input unsigned | start, less the last one, signed
//!            | records, filtered, unreadable unsigned
//!            | with unreadable ones: unparsed unsigned | their first, last time signed
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_signed, put_unsigned};
use streamgauge_common::share::Share;

use crate::incomplete::{Loss, LostRange};
use crate::window::WindowAssigner;

/// The maximum number of panes that are counted between two flushes.
pub const PANES_MAX: usize = 4_096;
/// Sessions and jobs without windows are counted by the minute.
const MINUTE_MS: i64 = 60_000;

/// The start of a pane, and the index of an input.
pub type PaneKey = (i64, usize);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PaneCounts {
    pub by_pane: BTreeMap<PaneKey, PaneCount>,
    /// True if a loss went uncounted because `PANES_MAX` was reached.
    pub has_overflowed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PaneCount {
    /// The number of records, including lost ones and excluding filtered ones.
    pub records: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub filtered: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub late: Option<LostRecords>,
    #[serde(skip_serializing_if = "is_default")]
    pub unreadable: Option<LostRecords>,
    /// The number of unreadable records that failed before the filter was applied.
    #[serde(skip_serializing_if = "is_default")]
    pub unparsed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRecords {
    pub count: u64,
    first_ms: i64,
    last_ms: i64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The time range in which `time_ms` is counted: its pane, or its minute if there are no windows.
pub fn counted_span(windows: Option<&WindowAssigner>, time_ms: i64) -> Range<i64> {
    let start = time_ms.saturating_sub(time_ms.rem_euclid(MINUTE_MS));
    match windows.map(|it| it.pane_at(time_ms)) {
        Some(Some(pane)) => pane.span.start()..pane.span.end(),
        Some(None) => time_ms..time_ms,
        None => start..start.saturating_add(MINUTE_MS),
    }
}

impl LostRecords {
    pub fn at(time_ms: i64) -> LostRecords {
        LostRecords {
            count: 1,
            first_ms: time_ms,
            last_ms: time_ms,
        }
    }

    fn plus(self, other: LostRecords) -> LostRecords {
        LostRecords {
            count: self.count.saturating_add(other.count),
            first_ms: self.first_ms.min(other.first_ms),
            last_ms: self.last_ms.max(other.last_ms),
        }
    }
}

impl PaneCount {
    pub fn add(&mut self, other: &PaneCount) {
        let sum =
            |both: [Option<LostRecords>; 2]| both.into_iter().flatten().reduce(LostRecords::plus);
        self.records = self.records.saturating_add(other.records);
        self.filtered = self.filtered.saturating_add(other.filtered);
        self.unparsed = self.unparsed.saturating_add(other.unparsed);
        self.late = sum([self.late, other.late]);
        self.unreadable = sum([self.unreadable, other.unreadable]);
    }

    pub fn has_losses(&self) -> bool {
        self.late.or(self.unreadable).is_some()
    }

    /// The event times of the losses, with their sizes.
    pub fn losses(&self) -> impl Iterator<Item = LostRange> {
        let range = |cause, lost: LostRecords, size| LostRange {
            cause,
            from: lost.first_ms,
            to: lost.last_ms.saturating_add(1),
            size,
        };
        let late = self
            .late
            .map(|it| range(Loss::Late, it, Share::new(it.count, self.records)));
        let unreadable = self.unreadable.map(|it| {
            // Relate unparsed records to all records, including the filtered ones, because a
            // selective filter would have dropped most of them too.
            let shares = [
                Share::new(self.unparsed, self.records.saturating_add(self.filtered)),
                Share::new(it.count.saturating_sub(self.unparsed), self.records),
            ];
            let size = shares.into_iter().flatten().reduce(Share::plus);
            range(
                Loss::Unreadable,
                it,
                size.filter(|_| it.count <= self.records),
            )
        });
        late.into_iter().chain(unreadable)
    }
}

impl PaneCounts {
    pub fn add(&mut self, key: PaneKey, count: &PaneCount) {
        if self.by_pane.len() < PANES_MAX {
            self.by_pane.entry(key).or_default().add(count);
        } else if let Some(known) = self.by_pane.get_mut(&key) {
            known.add(count);
        } else {
            self.has_overflowed |= count.has_losses();
        }
    }

    pub fn add_all(&mut self, other: &PaneCounts) {
        self.has_overflowed |= other.has_overflowed;
        other
            .by_pane
            .iter()
            .for_each(|(key, it)| self.add(*key, it));
    }

    /// Encodes the counts that combine sets, which excludes `late`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.has_overflowed);
        put_unsigned(out, self.by_pane.len() as u64);
        let mut last_start = 0;
        for ((start, input), count) in &self.by_pane {
            put_unsigned(out, *input as u64);
            put_signed(
                out,
                start.wrapping_sub(std::mem::replace(&mut last_start, *start)),
            );
            put_unsigned(out, count.records);
            put_unsigned(out, count.filtered);
            put_unsigned(out, count.unreadable.map_or(0, |it| it.count));
            if let Some(lost) = count.unreadable {
                put_unsigned(out, count.unparsed);
                put_signed(out, lost.first_ms);
                put_signed(out, lost.last_ms);
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<PaneCounts, CodecError> {
        let mut counts = PaneCounts {
            has_overflowed: reader.bool()?,
            ..PaneCounts::default()
        };
        let mut start = 0_i64;
        for _ in 0..reader.count()? {
            let input = reader.unsigned()? as usize;
            start = start.wrapping_add(reader.signed()?);
            let mut pane = PaneCount {
                records: reader.unsigned()?,
                filtered: reader.unsigned()?,
                ..PaneCount::default()
            };
            if let count @ 1.. = reader.unsigned()? {
                pane.unparsed = reader.unsigned()?;
                let (first_ms, last_ms) = (reader.signed()?, reader.signed()?);
                pane.unreadable = Some(LostRecords {
                    count,
                    first_ms,
                    last_ms,
                });
            }
            counts.add((start, input), &pane);
        }
        Ok(counts)
    }
}

/// Counts records by pane during aggregation. Consecutive records of one pane need no lookup.
#[derive(Debug, Default)]
pub struct PaneCounter {
    windows: Option<WindowAssigner>,
    input: usize,
    span: Range<i64>,
    /// The records in `span` that are not in `counts` yet.
    current: PaneCount,
    counts: PaneCounts,
}

impl PaneCounter {
    #[inline]
    pub fn new(windows: Option<WindowAssigner>) -> PaneCounter {
        PaneCounter {
            windows,
            ..PaneCounter::default()
        }
    }

    #[inline]
    pub fn turn_to(&mut self, input: usize) {
        self.counts();
        self.input = input;
    }

    /// True if all of `times` are in the same pane as the last counted record.
    #[inline]
    pub fn is_current(&self, times: &[i64]) -> bool {
        times
            .iter()
            .fold(true, |all, it| all & self.span.contains(it))
    }

    #[inline]
    pub fn count(&mut self, time_ms: i64, records: u64, filtered: u64) {
        if !self.span.contains(&time_ms) {
            self.move_to(time_ms);
        }
        self.current.records += records;
        self.current.filtered += filtered;
    }

    #[inline]
    pub fn count_one(&mut self, time_ms: i64, is_kept: bool) {
        self.count(time_ms, is_kept.into(), (!is_kept).into());
    }

    #[inline]
    pub fn count_unreadable(&mut self, time_ms: i64, is_parsed: bool) {
        self.count_one(time_ms, true);
        self.current.add(&PaneCount {
            unreadable: Some(LostRecords::at(time_ms)),
            unparsed: (!is_parsed).into(),
            ..PaneCount::default()
        });
    }

    #[inline(never)]
    fn move_to(&mut self, time_ms: i64) {
        self.counts();
        self.span = counted_span(self.windows.as_ref(), time_ms);
    }

    /// Flushes `current` and returns all counts. Records between two windows are not counted.
    #[inline]
    pub fn counts(&mut self) -> &mut PaneCounts {
        let current = std::mem::take(&mut self.current);
        if current.records + current.filtered > 0 && !self.span.is_empty() {
            self.counts.add((self.span.start, self.input), &current);
        }
        &mut self.counts
    }
}
