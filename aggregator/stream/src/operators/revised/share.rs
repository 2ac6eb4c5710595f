//! The share of a rollup that one task has. With stages, the tasks that keep the source's keys send
//! each insert and retraction as an event to the task of its group. With sessions, each task has
//! some groups and the keys of their rows.
//!
//! ```text
//! event   index unsigned | group bytes | accumulators optional bytes, none for a retraction
//! ```

use std::sync::Arc;

use streamgauge_aggregates::partial::Event;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_optional_bytes, put_unsigned};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Route, Stages};

use super::rows::RowId;
use super::windows::RetractingWindows;
use crate::operators::exchange::format::Item;
use crate::operators::operator::Reporter;

#[derive(Debug)]
pub(super) enum Share {
    /// The task has both its groups and the source keys of their rows.
    All,
    /// The task has some source keys, and sends their rows to the groups' tasks by this route.
    Keys(Arc<Stages>, Route),
    /// The task has some groups, or none if it only gathers results.
    Groups,
}

/// An insert or a retraction.
pub(super) struct RowChange<'a> {
    pub group: &'a [u8],
    pub id: RowId,
    /// `None` for a retraction.
    pub accumulators: Option<&'a [u8]>,
}

impl Share {
    pub fn new(job: &Plan, partition: i32) -> Share {
        let staged = job
            .stages
            .as_ref()
            .and_then(|it| Some((it, it.normalized.first()?.as_ref()?)));
        match staged {
            None => Share::All,
            Some((stages, _)) if partition >= stages.layout.sources() => Share::Groups,
            Some((stages, route)) => Share::Keys(Arc::clone(stages), route.clone()),
        }
    }

    /// Applies a change to the task's own windows, or sends it to the task of its group.
    pub fn pass_on(
        &self,
        change: &RowChange<'_>,
        windows: &mut RetractingWindows,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) {
        let (Share::Keys(stages, route), Some(outbox)) = (self, reporter.outbox()) else {
            return change.apply(windows, late_at);
        };
        let (position, mut payload) = (change.id.position, Vec::new());
        put_unsigned(&mut payload, change.id.index);
        put_bytes(&mut payload, change.group);
        put_optional_bytes(&mut payload, change.accumulators);
        let event = Event {
            position,
            follows_gap: false,
            payload: &payload,
        };
        let number = route.partition(&stages.tree, position, change.group);
        outbox.send(stages.layout.sources() + number, &Item::Event(event));
    }
}

impl<'a> RowChange<'a> {
    pub fn decode(event: &Event<'a>) -> Result<RowChange<'a>, CodecError> {
        let mut reader = Reader::new("row of a rollup", event.payload);
        let id = RowId {
            position: event.position,
            index: reader.unsigned()?,
        };
        Ok(RowChange {
            id,
            group: reader.bytes()?,
            accumulators: reader.optional_bytes()?,
        })
    }

    pub fn apply(&self, windows: &mut RetractingWindows, late_at: i64) {
        match self.accumulators {
            Some(accumulators) => windows.insert(self.group, self.id, accumulators, late_at),
            None => windows.retract(self.group, self.id, late_at),
        }
    }
}
