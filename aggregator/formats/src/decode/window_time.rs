//! The column `window_time` of a job's results. No record has it: it is the millisecond before the
//! record's `window_end`.

use streamgauge_common::timestamp::{TimeReading, timestamp_text};
use streamgauge_common::value::Value;

use super::cell::Cell;
use super::columns::{Block, Outcome};
use super::{Field, PathStep, Projection, Row};

pub(super) const WINDOW_TIME: &str = "window_time";
pub(super) const WINDOW_END: &str = "window_end";

/// The slots of the two columns.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowTime {
    time: usize,
    pub end: usize,
}

impl WindowTime {
    /// `None` unless the projection reads the column.
    pub fn new(projection: &mut Projection) -> Option<WindowTime> {
        let path = |name: &str| [PathStep::Field(name.to_owned())];
        let time = (projection.paths.iter()).position(|it| *it == path(WINDOW_TIME))?;
        let end = projection.slot(&path(WINDOW_END));
        Some(WindowTime { time, end })
    }

    /// A record with a `window_time` of its own keeps that.
    pub fn fill_row(self, row: &mut Row<'_>) {
        let (Field::Value(Value::Null), Field::Value(end)) =
            (row.field(self.time), row.field(self.end))
        else {
            return;
        };
        let end_ms = TimeReading::default().read(end, row.record.timestamp);
        if let (Ok(end_ms), Some(field)) = (end_ms, row.fields.get_mut(self.time)) {
            *field = Field::Value(Value::String(timestamp_text(end_ms - 1).into()));
            // A layout sets only the fields that its records have.
            row.layouts.note_clearing();
        }
    }

    /// Leaves the records that lack the column to [`WindowTime::fill_row`].
    pub fn fill_block(self, block: &mut Block<'_>) {
        let cells = block.fields.get(self.time).map_or(&[][..], |it| &it[..]);
        for (cell, outcome) in cells.iter().zip(&mut block.outcomes) {
            if *cell == Cell::NULL {
                *outcome = Outcome::Undecided;
            }
        }
    }
}
