//! The closed sessions of a job with a floor, as values of [`Blocks`].
//!
//! Time is divided into slices of twice the session gap. A session is stored in the slice in which
//! its span ends, so most sessions that a row touches are in the row's slice or the next. A longer
//! session also has a pointer in its earlier slices.
//!
//! ```text
//! session   span | window | results unsigned | is shown u8 | is long u8
//!           | parts: count, each: span, aggregates bytes
//! pointer   span
//! ```

use std::ops::RangeInclusive;

use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader};

use super::{Bounds, ClosedSession, Part, SessionsOfGroup};
use crate::operators::operator::Reported;
use crate::operators::window::encoding::{StateReader, StateWriter};
use crate::operators::window::group::Archive;
use crate::state::blocks::Blocks;

const WHY: &str = "the job has written the value, and its checksum was right";

#[derive(Debug)]
pub(super) struct ClosedSessions {
    pub blocks: Blocks,
    gap_ms: i64,
    layout: RowLayout,
    /// See [`streamgauge_physical_plan::plan::Plan::keeps_latest_only`].
    keeps_latest_only: bool,
}

/// A session that was taken out of the blocks.
pub(super) struct Reopened {
    pub window: Window,
    reported: Reported,
    parts: Vec<Part>,
}

impl ClosedSessions {
    pub fn new(gap_ms: i64, layout: RowLayout, keeps_latest_only: bool) -> ClosedSessions {
        ClosedSessions {
            blocks: Blocks::default(),
            gap_ms,
            layout,
            keeps_latest_only,
        }
    }

    /// Removes the sessions of a group that touch a span.
    pub fn take(&mut self, group: &[u8], span: Window) -> Vec<Reopened> {
        let mut found = Vec::new();
        for slice in self.slice_of(span.start())..=self.slice_of(span.end()) + 1 {
            self.blocks.read(slice, group, |value| {
                let other = span_of(value, &self.layout);
                if other.start() <= span.end() && span.start() <= other.end() {
                    found.push(other);
                }
            });
        }
        found.sort();
        found.dedup();
        let mut taken = Vec::new();
        for span in found {
            let last = self.slice_of(span.end());
            for slice in self.pointer_slices(span).chain([last]) {
                self.blocks.take(slice, group, |value| {
                    let is_it = span_of(value, &self.layout) == span;
                    if is_it && slice == last {
                        taken.push(Reopened::decode(value, &self.layout).expect(WHY));
                    }
                    is_it
                });
            }
        }
        taken
    }

    fn slice_of(&self, time: i64) -> i64 {
        time.div_euclid(self.gap_ms.saturating_mul(2))
    }

    fn pointer_slices(&self, span: Window) -> RangeInclusive<i64> {
        self.slice_of(span.start())..=self.slice_of(span.end()) - 2
    }

    fn append_to(&mut self, slice: i64, group: &[u8], write: impl FnOnce(&mut StateWriter<'_>)) {
        // Keep the slice for one more gap: a row less than a gap below the floor is still accepted.
        let expiry = || (2 * slice + 3).saturating_mul(self.gap_ms);
        self.blocks.append((slice, expiry), group, |value| {
            write(&mut StateWriter::save(&self.layout, value));
        });
    }
}

impl Archive for ClosedSessions {
    const KEEPS: bool = true;

    fn append_session(&mut self, group: &[u8], session: &ClosedSession<'_>) {
        // Skip parts without aggregates: they are already archived, and only link a long session.
        let parts = || {
            let all = session.group.parts.range(session.parts.clone());
            all.filter_map(|part| Some((part.bounds.span, part.aggregates.as_ref()?)))
        };
        let Some(span) = parts().map(|(span, _)| span).reduce(Window::hull) else {
            return;
        };
        let reported = session.group.reported.get(&session.window);
        let reported = reported.copied().unwrap_or_default();
        self.append_to(self.slice_of(span.end()), group, |writer| {
            writer.window(span);
            writer.reported(session.window, reported);
            writer.flags(u8::from(session.is_long));
            writer.count(parts().count());
            for (span, aggregates) in parts() {
                writer.window(span);
                writer.aggregates(aggregates);
            }
        });
        for slice in self.pointer_slices(span) {
            self.append_to(slice, group, |writer| writer.window(span));
        }
        if self.keeps_latest_only && reported.is_shown {
            (self.blocks).note_result(group, session.window.max_timestamp());
        }
    }
}

fn span_of(value: &[u8], layout: &RowLayout) -> Window {
    let mut reader = Reader::new("closed session", value);
    StateReader::saved(layout, &mut reader).window().expect(WHY)
}

impl Reopened {
    fn decode(value: &[u8], layout: &RowLayout) -> Result<Reopened, CodecError> {
        let mut reader = Reader::new("closed session", value);
        let mut reader = StateReader::saved(layout, &mut reader);
        reader.window()?;
        let ((window, reported), is_long) = (reader.reported()?, reader.flags()? != 0);
        let mut parts = Vec::new();
        for _ in 0..reader.count()? {
            let span = reader.window()?;
            parts.push(Part {
                bounds: Bounds { span, is_long },
                aggregates: Some(reader.aggregates()?),
                has_changed: false,
            });
        }
        Ok(Reopened {
            window,
            reported,
            parts,
        })
    }

    /// Puts the session back into its group's open state, marked as already reported.
    pub fn put_into(self, group: &mut SessionsOfGroup) {
        group.reported.insert(self.window, self.reported);
        for part in self.parts {
            let start = part.bounds.span.start();
            let at = (group.parts).partition_point(|it| it.bounds.span.start() < start);
            // Replace the bounds-only placeholder that a part of a long session may have left.
            if (group.parts.get(at)).is_some_and(|it| it.bounds.span.start() == start)
                && let Some(bounds) = group.parts.remove(at)
            {
                group.bytes = group.bytes.saturating_sub(bounds.bytes());
            }
            group.bytes += part.bytes();
            group.parts.insert(at, part);
        }
    }
}
