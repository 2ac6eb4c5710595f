//! Measures a reader's lag as a duration, whatever the cause of the lag.
//!
//! A reader has a [`Cursor`] in each of its queues. [`Lag`] records the queues' ends at some past
//! instants, as *markers*. The reader is complete up to the last marker whose ends it has passed.

use std::collections::VecDeque;

/// Markers are 1/`PRECISION` of the lag apart, which is also the error of the measurement.
const PRECISION: i64 = 16;
/// The maximum number of markers, which is enough for a stall of years.
const MARKERS_MAX: usize = 320;

/// A reader's position in a queue, and the queue's end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor {
    pub position: i64,
    pub end: i64,
}

impl Cursor {
    pub fn new(position: i64, end: i64) -> Cursor {
        Cursor { position, end }
    }

    pub fn is_at_end(self) -> bool {
        self.position >= self.end
    }
}

#[derive(Debug, Default)]
pub struct Lag {
    /// Past instants, each with the queues' ends at that time, oldest first.
    markers: VecDeque<(i64, Vec<i64>)>,
    complete_at_ms: Option<i64>,
}

impl Lag {
    /// Records the reader's positions. `ends_at_ms` is the time at which the queues' ends were
    /// valid, if known.
    pub fn note(&mut self, cursors: &[Cursor], ends_at_ms: Option<i64>) {
        self.markers.retain(|(_, ends)| ends.len() == cursors.len());
        let is_at_end = cursors.iter().all(|cursor| cursor.is_at_end());
        if let Some(at_ms) = ends_at_ms.filter(|at_ms| is_at_end || self.is_marker_due(*at_ms)) {
            let ends = cursors.iter().map(|cursor| cursor.end);
            self.markers.push_back((at_ms, ends.collect()));
        }
        // Clamp to the current end, since a queue that was reset ends before its old markers.
        let is_passed = |(_, ends): &(i64, Vec<i64>)| {
            let mut pairs = cursors.iter().zip(ends);
            pairs.all(|(cursor, end)| cursor.position >= cursor.end.min(*end))
        };
        if let Some(last) = self.markers.iter().rposition(is_passed) {
            let passed = self.markers.drain(..=last).map(|(at_ms, _)| at_ms);
            self.complete_at_ms = self.complete_at_ms.max(passed.max());
        }
    }

    fn is_marker_due(&self, at_ms: i64) -> bool {
        let (Some((oldest_ms, _)), Some((newest_ms, _))) =
            (self.markers.front(), self.markers.back())
        else {
            return true;
        };
        self.markers.len() < MARKERS_MAX && at_ms - newest_ms > (at_ms - oldest_ms) / PRECISION
    }

    /// The time up to which the reader has read everything; `None` until it has passed a marker.
    pub fn complete_at_ms(&self) -> Option<i64> {
        self.complete_at_ms
    }
}

/// Tracks when a reader last advanced in a queue, or had nothing to read.
#[derive(Debug, Clone, Copy)]
pub struct Advance {
    /// The furthest position. A reader that restarts and repeats its work does not advance.
    reached: i64,
    pub at_ms: i64,
}

impl Advance {
    pub fn new(cursor: Cursor, now_ms: i64) -> Advance {
        Advance {
            reached: cursor.position,
            at_ms: now_ms,
        }
    }

    pub fn note(&mut self, cursor: Cursor, end_at_ms: Option<i64>, now_ms: i64) {
        if cursor.position > self.reached {
            *self = Advance::new(cursor, now_ms);
        } else if cursor.end < self.reached {
            self.reached = cursor.position;
        }
        if let Some(at_ms) = end_at_ms.filter(|_| cursor.is_at_end()) {
            self.at_ms = self.at_ms.max(at_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        /// Each step appends to two queues and reads from them.
        #[test]
        fn a_reader_is_never_called_more_complete_than_it_is(
            steps in prop::collection::vec([(0..4i64, 0..5i64), (0..4i64, 0..5i64)], 1..200),
        ) {
            let (mut lag, mut cursors) = (Lag::default(), [Cursor::default(); 2]);
            let mut history = Vec::new();
            for (now_ms, step) in (0..).zip(steps) {
                for (cursor, (appended, read)) in cursors.iter_mut().zip(step) {
                    cursor.end += appended;
                    cursor.position = cursor.end.min(cursor.position + read);
                }
                history.push(cursors.map(|cursor| cursor.end));
                lag.note(&cursors, Some(now_ms));
                let is_passed = |ends: &[i64; 2]| {
                    cursors[0].position >= ends[0] && cursors[1].position >= ends[1]
                };
                let exact = history.iter().rposition(is_passed).map(|at| at as i64);
                prop_assert!(lag.complete_at_ms() <= exact);
                prop_assert!(exact < Some(now_ms) || lag.complete_at_ms() == exact);
                prop_assert!(lag.markers.len() <= MARKERS_MAX);
            }
        }
    }

    #[test]
    fn a_reader_that_repeats_its_work_does_not_advance() {
        let mut advance = Advance::new(Cursor::new(0, 9), 0);
        for (now_ms, position) in (1..).zip([5, 0, 3, 5]) {
            advance.note(Cursor::new(position, 9), Some(now_ms), now_ms);
        }
        assert_eq!(advance.at_ms, 1);
    }
}
