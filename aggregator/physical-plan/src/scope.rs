//! The part of a job's work for which one of its versions is responsible.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::events::split_source;

/// An offset for each source partition of a version, by input. An input may have none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds(pub Vec<Option<Vec<i64>>>);

impl Bounds {
    /// The bound for a source partition. It is 0 for a partition that was added later.
    #[inline]
    pub fn of(&self, source: i32) -> Option<i64> {
        let (input, partition) = split_source(source);
        let offsets = self.0.get(input)?.as_ref()?;
        Some(
            offsets
                .get(partition.unsigned_abs() as usize)
                .copied()
                .unwrap_or(0),
        )
    }

    fn is_before(&self, source: i32, offset: i64) -> Option<bool> {
        self.of(source).map(|bound| offset < bound)
    }
}

/// Defines which outputs a job version writes. The default is all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The range of window starts, or of record event times, for which the version writes results.
    pub times: Range<i64>,
    /// No window of the version ends after this time.
    pub last_end_ms: i64,
    /// The offsets at which the version stops reading.
    pub reads_to: Bounds,
    /// From these offsets on, the next version reports records outside every version's `times`.
    pub answers_to: Bounds,
    /// Records below these offsets and before `times` are history, and do not count as late.
    pub history_to: Bounds,
    /// The time range and end offsets of each earlier version, which is responsible for those
    /// records. An entry with an empty range holds the offsets up to which this version reads only
    /// to find the last readings of counters.
    pub earlier: Vec<(Range<i64>, Bounds)>,
}

impl Default for Scope {
    fn default() -> Scope {
        Scope {
            times: i64::MIN..i64::MAX,
            last_end_ms: i64::MAX,
            reads_to: Bounds::default(),
            answers_to: Bounds::default(),
            history_to: Bounds::default(),
            earlier: Vec::new(),
        }
    }
}

impl Scope {
    /// True if this version is responsible for reporting the record if it is late.
    pub fn answers_for_late(&self, event_time: i64, source: i32, offset: i64) -> bool {
        if event_time >= self.times.start {
            return event_time < self.times.end;
        }
        let is_read_by_earlier = self.earlier.iter().any(|(times, reads_to)| {
            times.contains(&event_time) && reads_to.is_before(source, offset).unwrap_or(true)
        });
        let is_history = self.history_to.is_before(source, offset).unwrap_or(false);
        self.answers_for_unreadable(source, offset) && !is_read_by_earlier && !is_history
    }

    /// True if this version is responsible for reporting the record if it is unreadable.
    #[inline]
    pub fn answers_for_unreadable(&self, source: i32, offset: i64) -> bool {
        let is_read_again = self.earlier.iter().any(|(times, reads_to)| {
            times.is_empty() && reads_to.is_before(source, offset).unwrap_or(false)
        });
        self.answers_to.is_before(source, offset).unwrap_or(true) && !is_read_again
    }
}
