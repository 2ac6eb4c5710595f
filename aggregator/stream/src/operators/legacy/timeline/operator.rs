//! The timeline's implementation of `Operator`, the interface that the merger uses.
//!
//! Each snapshot item begins with a byte that identifies its owner: the number of a stage,
//! [`WINDOWS`] or [`HEAD`].

use std::sync::Arc;

use streamgauge_aggregates::partial::{Event, RowBytes};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_signed};
use streamgauge_physical_plan::events::tuple::Tuple;
use streamgauge_physical_plan::events::{TableChange, split_source};

use super::{Stage, Timeline};
use crate::operators::operator::{Added, Due, Operator, Reporter};
use crate::state::size::{Extent, StateSize};
use crate::state::store::{Backing, Cache, Cached, put_item, put_items};

const WINDOWS: u8 = 254;
/// The item with the state that belongs to no key.
const HEAD: u8 = 255;

impl Operator for Timeline {
    fn add(&mut self, _row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        Err(Reader::new("partial row", &[]).invalid("the job takes events"))
    }

    fn add_event(
        &mut self,
        event: &Event<'_>,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Result<Added, CodecError> {
        let (flow, time) = (&*self.flow, event.position.event_time);
        let (input, _) = split_source(event.position.partition);
        if input >= flow.inputs.len() {
            return Err(Reader::new("event", &[]).invalid("the job has no such input"));
        }
        if let Stage::Table(table) = &mut self.stages[input] {
            let change = TableChange::decode(event.payload)?;
            if let Err(reason) = table.add(flow, &flow.joins[input - 1], event, &change) {
                let tuple = Tuple::new(event.position, change.columns.unwrap_or_default().into());
                reporter.unreadable(reason, flow.record_of(&tuple));
            }
            return Ok(Added::Counted);
        }
        if time <= late_at
            && let Some(span) = flow.late_span(time, late_at)
        {
            return Ok(Added::Late(span));
        }
        let Stage::Queue(entry) = &mut self.stages[0] else {
            unreachable!("the first stage is the entry")
        };
        let Some(windows) = &flow.join_windows else {
            entry.push_plain(event.position, event.payload);
            return Ok(Added::Counted);
        };
        let mut tuple = Tuple::new(event.position, Arc::from(event.payload));
        let pane = windows.pane_at(time);
        let mut after = late_at.saturating_add(1);
        while let Some(window) = pane.and_then(|pane| windows.first_ending_after(&pane, after)) {
            (tuple.window, after) = (Some(window), window.end());
            entry.push(time, tuple.clone());
        }
        Ok(Added::Counted)
    }

    fn report(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool {
        if !self.is_expiring {
            if !self.advance(due.over_at, reporter) {
                return false;
            }
            self.flush_rows();
            let due = Due {
                over_at: self.delayed(due.over_at),
                ..due
            };
            if !self.windows.report(due, self.delayed(late_at), reporter) {
                return false;
            }
        }
        self.is_expiring = !self.forget(late_at);
        if self.is_expiring {
            return false;
        }
        self.late_at = late_at;
        if let Some(observed) = reporter.observed() {
            observed.bad_values += self.flow.take_bad_values();
        }
        true
    }

    fn has_due(&self, over_at: i64, late_at: i64) -> bool {
        let mut expiries = self
            .stages
            .iter()
            .filter_map(|stage| stage.store().expiry());
        self.first_deadline()
            .is_some_and(|(time, _)| time <= over_at)
            || expiries.any(|time| time <= late_at)
            || self
                .windows
                .has_due(self.delayed(over_at), self.delayed(late_at))
    }

    fn next_due(&self) -> Option<i64> {
        let of_windows = self
            .windows
            .next_due()
            .map(|time| time.saturating_add(self.flow.result_delay_ms()));
        let of_stages = self.first_deadline().map(|(time, _)| time);
        of_stages.into_iter().chain(of_windows).min()
    }

    fn open_panes(&self) -> Vec<Window> {
        // No panes are listed, because combine uses `next_due` for a timeline.
        Vec::new()
    }

    fn size(&self) -> StateSize {
        let mut size = self.windows.size();
        size.bytes += size_of_val(&*self.work);
        for of_stage in self.stages.iter().map(|stage| stage.store().size()) {
            size.groups += of_stage.groups;
            size.bytes += of_stage.bytes;
        }
        size
    }

    fn begin_save(&mut self, extent: Extent) {
        let mut head = Vec::new();
        put_signed(&mut head, self.late_at);
        for stage in &mut self.stages {
            stage.store_mut().begin_save(extent);
            if let Stage::Table(table) = stage {
                table.encode_head(&mut head);
            }
        }
        self.head = Some(head);
        self.windows.begin_save(extent);
    }

    fn save(&mut self, out: &mut Vec<u8>, bytes: usize) {
        if let Some(head) = self.head.take() {
            put_item(out, HEAD, &head);
        }
        for (owner, stage) in (0..).zip(&mut self.stages) {
            while out.len() < bytes
                && let Some(items) = stage.store_mut().save()
            {
                put_items(out, owner, &items);
            }
        }
        let mut items = Vec::new();
        self.windows
            .save(&mut items, bytes.saturating_sub(out.len()));
        put_items(out, WINDOWS, &items);
    }

    fn reserved_bytes(&self) -> usize {
        let of_stages = self
            .stages
            .iter()
            .map(|stage| stage.store().reserved_bytes());
        self.windows.reserved_bytes() + of_stages.sum::<usize>()
    }

    fn knows_changes(&self) -> bool {
        let mut stages = self.stages.iter();
        self.windows.knows_changes() && stages.all(|stage| stage.store().knows_changes())
    }

    fn early_bytes(&self) -> usize {
        let of_stages = self.stages.iter().map(|stage| stage.store().early_bytes());
        self.windows.early_bytes() + of_stages.sum::<usize>()
    }

    fn restore(&mut self, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a timeline", item);
        let owner = reader.byte()?;
        if owner == HEAD {
            self.late_at = reader.signed()?;
            for stage in &mut self.stages {
                if let Stage::Table(table) = stage {
                    table.restore_head(&mut reader)?;
                }
            }
            return reader.finish();
        }
        let item = reader.exact(reader.remaining())?;
        match self.stages.get_mut(usize::from(owner)) {
            Some(stage) => stage.store_mut().restore(&self.setting, item),
            None if owner == WINDOWS => self.windows.restore(item),
            None => Err(reader.unknown(owner.into())),
        }
    }

    fn finish_restore(&mut self) {
        for stage in &mut self.stages {
            stage.store_mut().finish_restore();
        }
        self.windows.finish_restore();
    }

    fn attach(&mut self, backing: &Backing) {
        for (owner, stage) in (0..WINDOWS).zip(&mut self.stages) {
            (stage.store_mut()).attach(&self.setting, &backing.child(owner));
        }
    }

    fn cached(&self) -> Cached {
        self.stages.iter().map(|stage| stage.store().cached()).sum()
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        for stage in &mut self.stages {
            stage.store_mut().caches(visit);
        }
    }
}
