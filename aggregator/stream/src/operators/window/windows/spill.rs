//! Spills the panes of a bounded query, whose watermark closes no window before the end of input.
//!
//! Panes are written to an external sort, and read back in time order with a separate watermark. So
//! the query needs no more memory than the equivalent job. A pane that is a whole window needs
//! less: its groups are read back in result order, and are reported a few at a time.
//!
//! ```text
//! item   start signed | end signed | accumulators bytes | group
//! ```

use bytes::Bytes;
use streamgauge_aggregates::partial::{RowBytes, RowTime};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{Reader, put_signed, put_written};
use streamgauge_common::testing::Knob;

use super::{KEYS_BYTES_MIN, Windows};
use crate::operators::operator::{Due, Operator, Reporter};
use crate::operators::window::group::{Archive, GroupWindows};
use crate::operators::window::order::KeyedGroups;
use crate::state::groups::Groups;
use crate::state::pane_spill::PaneSpill;
use crate::state::sst::external_sort::ExternalSort;

/// The number of bytes that are read back between two checks of the limits.
const PORTION_BYTES: Knob<usize> = Knob {
    production: 32 << 10,
    test: 100,
};
/// The first sort id for spilled panes. Lower ids belong to the query's other sorts.
const FIRST_SORT: u64 = 2;

/// The spilled panes of one operator.
#[derive(Debug)]
pub(super) struct Spilled {
    /// The sorted panes. An item is `None` if it is corrupt.
    sort: ExternalSort<Option<SpilledPane>>,
    first_start: i64,
    /// The next pane to restore. Set while the panes are being read back.
    next: Option<SpilledPane>,
    /// The watermark of a report that must be made before `next` is restored.
    due_at: Option<i64>,
    /// The size of the panes that were read back since the last report.
    unreported_bytes: usize,
}

/// A pane that was read back. The field order defines the sort order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SpilledPane {
    start: i64,
    key: String,
    group: Bytes,
    span: Window,
    accumulators: Bytes,
}

impl Spilled {
    pub fn is_returning(&self) -> bool {
        self.next.is_some()
    }

    fn pop(&mut self, reporter: &dyn Reporter) -> Result<Option<SpilledPane>, String> {
        let decode = |item: Bytes| {
            let (mut reader, mut key) = (Reader::new("spilled pane", &item), String::new());
            let span = Window::new(reader.signed().ok()?, reader.signed().ok()?)?;
            let accumulators = item.slice_ref(reader.bytes().ok()?);
            let group = item.slice(item.len() - reader.remaining()..);
            reporter.write_group_key(&group, &mut key);
            Some(SpilledPane {
                start: span.start(),
                key,
                group,
                span,
                accumulators,
            })
        };
        let damaged = || "the query's temporary file is damaged".to_owned();
        let popped = self.sort.pop(decode, Ord::cmp)?;
        popped.map(|pane| pane.ok_or_else(damaged)).transpose()
    }
}

impl<G: GroupWindows, A: Archive> Windows<G, A> {
    /// See [`Operator::spill_panes`].
    pub(super) fn spill(
        &mut self,
        to: &mut PaneSpill,
        write_key: &dyn Fn(&[u8], &mut String),
    ) -> Result<(), String> {
        let is_closed = |it: &Spilled| it.is_returning() || it.sort.is_full();
        let can_spill = !self.has_reported && !self.spilled.as_deref().is_some_and(is_closed);
        if !G::SPILLS || !can_spill || self.groups.bytes() <= to.bytes_min {
            return Ok(());
        }
        to.shortage = to.store.check_room(self.groups.bytes() as u64).err();
        if to.shortage.is_some() {
            return Ok(());
        }
        let mut spilled = self.spilled.take().unwrap_or_else(|| {
            Box::new(Spilled {
                sort: ExternalSort::new(&to.store, FIRST_SORT + to.runs as u64),
                first_start: i64::MAX,
                next: None,
                due_at: None,
                unreported_bytes: 0,
            })
        });
        self.write_run(&mut spilled, write_key)?;
        (self.spilled, to.runs) = (Some(spilled), to.runs + 1);
        Ok(())
    }

    /// Moves the panes of all groups from memory to a new sorted run.
    fn write_run(
        &mut self,
        spilled: &mut Spilled,
        write_key: &dyn Fn(&[u8], &mut String),
    ) -> Result<(), String> {
        let layout = &self.shared.layout;
        let mut groups =
            std::mem::replace(&mut self.groups, Groups::new(G::PACKS && !layout.grows()));
        (self.due, self.unsaved) = Default::default();
        let name = |id| groups.name(id).unwrap_or_default();
        let key = |id, key: &mut String| write_key(name(id), key);
        let keys_bytes_max = KEYS_BYTES_MIN + groups.bytes() / 4;
        let ids = groups.ids().into_iter();
        let keyed = KeyedGroups::new(ids, groups.len(), keys_bytes_max, key, name);
        let ids = Vec::from_iter(keyed.iter_from(0).map(|(_, id)| id));
        drop(keyed);
        let (mut encoded, mut panes) = (Vec::new(), Vec::with_capacity(ids.len()));
        for id in ids {
            let group = groups.load(id, &self.shared);
            for (span, aggregates) in group.iter().flat_map(|(_, group)| group.panes()) {
                let from = encoded.len();
                put_signed(&mut encoded, span.start());
                put_signed(&mut encoded, span.end());
                put_written(&mut encoded, |out| aggregates.encode(layout, out));
                panes.push((span.start(), from, encoded.len(), id));
                spilled.first_start = spilled.first_start.min(span.start());
            }
        }
        panes.sort_unstable();
        let items = (panes.into_iter())
            .map(|(_, from, to, id)| [&encoded[from..to], groups.name(id).unwrap_or_default()]);
        spilled.sort.add_run(items)
    }

    /// Once a spilled pane may be due, reads all panes back, one portion in each call, and reports
    /// the windows that they complete. Returns false if panes remain.
    pub(super) fn unspill(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool {
        let first_due = self.next_due().unwrap_or(i64::MAX);
        let is_due = |it: &Spilled| due.and_open || it.first_start.min(first_due) <= due.over_at;
        let Some(mut spilled) = self.spilled.take_if(|it| is_due(it)) else {
            return true;
        };
        match self.read_portion(&mut spilled, late_at, reporter) {
            Ok(()) => self.spilled = spilled.is_returning().then_some(spilled),
            Err(reason) => reporter.fail_query(&reason),
        }
        self.spilled.is_none()
    }

    fn read_portion(
        &mut self,
        spilled: &mut Spilled,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Result<(), String> {
        if !spilled.is_returning() {
            self.write_run(spilled, &|group, key| reporter.write_group_key(group, key))?;
            spilled.next = spilled.pop(reporter)?;
        }
        let mut bytes = 0;
        while let Some(pane) = spilled.next.take() {
            let is_reported = spilled.due_at.is_none_or(|time| {
                let (over_at, and_open) = (time.min(late_at), false);
                self.report_due(Due { over_at, and_open }, over_at, reporter)
            });
            if !is_reported || bytes >= PORTION_BYTES.get() {
                spilled.next = Some(pane);
                break;
            }
            self.forget(watermark_before(&pane).min(late_at));
            let row = RowBytes {
                time: RowTime::First,
                order: 0,
                pane: pane.span,
                group: &pane.group,
                accumulators: &pane.accumulators,
            };
            self.add(&row, WATERMARK_MIN).map_err(|it| it.to_string())?;
            let size = size_of::<Window>() + row.group.len() + row.accumulators.len();
            bytes += size;
            spilled.next = spilled.pop(reporter)?;
            spilled.unreported_bytes += size;
            let is_window = G::is_whole_window(&self.shared.assigner, pane.span);
            spilled.due_at = spilled.next.as_ref().and_then(|next| {
                let ends_pane = next.start > pane.start;
                let ends_portion =
                    spilled.unreported_bytes >= PORTION_BYTES.get() && next.group != pane.group;
                match is_window {
                    true => (ends_pane || ends_portion).then(|| pane.span.max_timestamp()),
                    false => ends_pane.then(|| watermark_before(next)),
                }
            });
            if spilled.due_at.is_some() {
                spilled.unreported_bytes = 0;
            }
        }
        Ok(())
    }
}

/// The watermark to use before restoring `pane`. It keeps a session that ends at the pane's start
/// open, so that the two merge. SQL sessions have no maximum length, so none is cut afterwards.
fn watermark_before(pane: &SpilledPane) -> i64 {
    pane.start.saturating_sub(2)
}
