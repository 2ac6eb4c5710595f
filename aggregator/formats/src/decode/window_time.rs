//! The column `window_time` of a job's results. It is not stored in records, but computed as one
//! millisecond before `window_end`.

use streamgauge_common::timestamp::{TimeReading, timestamp_text};
use streamgauge_common::value::Value;

use super::cell::Cell;
use super::columns::{Block, Outcome};
use super::{Field, PathStep, Projection, Row};

pub(super) const WINDOW_TIME: &str = "window_time";
pub(super) const WINDOW_END: &str = "window_end";

/// The slots of `window_time` and `window_end`.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowTime {
    time: usize,
    pub end: usize,
}

impl WindowTime {
    /// Adds `window_end` to a projection that reads `window_time`. `None` for any other projection.
    pub fn new(projection: &mut Projection) -> Option<WindowTime> {
        let path = |name: &str| [PathStep::Field(name.to_owned())];
        let time = (projection.paths.iter()).position(|it| *it == path(WINDOW_TIME))?;
        let end = projection.slot(&path(WINDOW_END));
        Some(WindowTime { time, end })
    }

    /// Computes `window_time` from `window_end`, unless the record has its own `window_time`.
    pub fn fill_row(self, row: &mut Row<'_>) {
        let (Field::Value(Value::Null), Field::Value(end)) =
            (row.field(self.time), row.field(self.end))
        else {
            return;
        };
        let end_ms = TimeReading::default().read(end, row.record.timestamp);
        if let (Ok(end_ms), Some(field)) = (end_ms, row.fields.get_mut(self.time)) {
            *field = Field::Value(Value::String(timestamp_text(end_ms - 1).into()));
            // Make the layout reset this field for the next record, which would otherwise inherit
            // it.
            row.layouts.note_clearing();
        }
    }

    /// Marks records without `window_time` as undecided, so [`WindowTime::fill_row`] handles them.
    pub fn fill_block(self, block: &mut Block<'_>) {
        let cells = block.fields.get(self.time).map_or(&[][..], |it| &it[..]);
        for (cell, outcome) in cells.iter().zip(&mut block.outcomes) {
            if *cell == Cell::NULL {
                *outcome = Outcome::Undecided;
            }
        }
    }
}
