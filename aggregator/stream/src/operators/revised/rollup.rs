//! A rollup or a filter directly over the results of another job. Combine evaluates its rows.
//!
//! ```text
//! upserts -> Latest (by the source's key) -> inserts and retractions -> windows, or records
//! ```
//!
//! Nothing waits for the watermark here: the windows keep their rows and compute a changed group
//! again, so the order of the keys does not matter. `share.rs` divides the work among tasks.
//!
//! **A reset of the source** writes results for windows that are closed here. If the job follows
//! the source's watermark, these are dropped and not counted as late, because the broker starts a
//! new version of this job that reads them.
//!
//! Each snapshot item begins with a byte that identifies the store that owns it.

use streamgauge_aggregates::accumulator::decode_all;
use streamgauge_aggregates::partial::{Event, RowBytes, Upsert};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_signed};
use streamgauge_physical_plan::events::Written;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::upserts::Upserts;

use super::keys::{Insert, LatestKeys};
use super::rows::Rules;
use super::share::{RowChange, Share};
use super::windows::RetractingWindows;
use crate::operators::exchange::format::Item;
use crate::operators::operator::{Added, Due, Operator, Reporter};
use crate::state::size::{ClosedShare, ClosedState, Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, Functions, put_item, put_items};

const KEYS: u8 = 0;
const GROUPS: u8 = 1;
const PACKED_KEYS: u8 = 2;
const PACKED_ROWS: u8 = 3;
const OWNERS: [u8; 4] = [KEYS, GROUPS, PACKED_KEYS, PACKED_ROWS];
/// The item with the state that belongs to no key.
const HEAD: u8 = 255;

/// A filter drops a key's state at the latest when it reads a result that is this much newer.
const FILTER_MEMORY_MS: i64 = 3_600_000;

#[derive(Debug)]
pub(crate) struct LatestOperator {
    upserts: Upserts,
    share: Share,
    /// See [`Plan::keeps_closed_windows`].
    keeps_closed: bool,
    watermark: i64,
    keys: LatestKeys,
    /// The rollup's windows; `None` for a filter.
    windows: Option<RetractingWindows>,
    /// For a filter: the keys of results up to this timestamp may have been forgotten.
    forgotten_to: i64,
    /// The latest timestamp of a source record.
    newest: i64,
    /// The first item of the snapshot that is being written.
    head: Option<Vec<u8>>,
}

impl LatestOperator {
    pub fn new(job: &Plan, upserts: Upserts, partition: i32) -> LatestOperator {
        LatestOperator {
            upserts,
            share: Share::new(job, partition),
            keeps_closed: job.keeps_closed_windows(),
            watermark: WATERMARK_MIN,
            keys: LatestKeys::new(job, upserts.key),
            windows: (!job.is_filter()).then(|| {
                RetractingWindows::new(Rules {
                    windows: job.windows(),
                    functions: job.functions.to_vec(),
                    forget_after_ms: job.forget_after_ms,
                })
                .with_slices(job)
            }),
            forgotten_to: WATERMARK_MIN,
            newest: WATERMARK_MIN,
            head: None,
        }
    }

    /// For a filter: writes an upsert's record, and a tombstone for each earlier record of its key
    /// that it does not overwrite.
    fn pass_on(
        &mut self,
        event: &Event<'_>,
        upsert: &Upsert<'_>,
        reporter: &mut dyn Reporter,
    ) -> Result<(), CodecError> {
        let time = event.position.event_time;
        let written = upsert
            .row
            .map(|row| Written::decode(row, time))
            .transpose()?;
        let insert = written.as_ref().map(|_| Insert {
            group: &[],
            expiry: upsert.timestamp,
        });
        let Some(changes) = self.keys.upsert(event.position, upsert, insert, true)? else {
            return Ok(());
        };
        if let Some(key) = upsert.key {
            let may_have_passed = upsert.is_revision || upsert.timestamp <= self.forgotten_to;
            if written.is_none() && !changes.was_known && may_have_passed {
                reporter.write_tombstone(key, upsert.timestamp, Vec::new());
            }
            let earlier = changes
                .retracted
                .iter()
                .map(|row| row.id.position.event_time);
            for timestamp in earlier {
                let is_overwritten =
                    written.is_some() && (timestamp == time || self.keys.has_one_per_key());
                if !is_overwritten {
                    reporter.write_tombstone(key, timestamp, Vec::new());
                }
            }
        }
        if let Some(written) = written {
            reporter.write_single(written);
        }
        Ok(())
    }

    fn stores(&self) -> impl Iterator<Item = &dyn AnyStore<Functions>> {
        let groups = self.windows.iter().map(|windows| &windows.groups as _);
        let keys = self.keys.packed.iter().map(|(blocks, _)| blocks);
        let rows = self.windows.iter().flat_map(|it| &it.packed);
        let packed = keys
            .chain(rows.map(|it| &it.blocks))
            .map(|it| &it.store as _);
        (std::iter::once(&self.keys.store as &dyn AnyStore<Functions>).chain(groups)).chain(packed)
    }

    /// The cells and the bytes of a store that count towards no limit.
    fn uncounted(&self, store: &dyn AnyStore<Functions>) -> (usize, usize) {
        if !self.keeps_closed {
            return (0, 0);
        }
        let period_ms = (self.windows.as_ref()).map_or(0, |it| it.rules.windows.reach_ms());
        let share = ClosedShare::new(store.expiry(), self.watermark, period_ms);
        let cached = store.cached();
        (share.of(cached.cells), share.of(cached.logical_bytes))
    }

    /// The stores, in the order of [`OWNERS`].
    fn stores_mut(&mut self) -> impl Iterator<Item = &mut dyn AnyStore<Functions>> {
        let mut stores: Vec<&mut dyn AnyStore<Functions>> = vec![&mut self.keys.store];
        if let Some(windows) = &mut self.windows {
            stores.push(&mut windows.groups);
            let keys = self.keys.packed.iter_mut().map(|(blocks, _)| blocks);
            let rows = windows.packed.iter_mut().map(|it| &mut it.blocks);
            stores.extend(
                keys.chain(rows)
                    .map(|it| &mut it.store as &mut dyn AnyStore<Functions>),
            );
        }
        stores.into_iter()
    }
}

impl Operator for LatestOperator {
    fn add(&mut self, _row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        Err(Reader::new("partial row", &[]).invalid("the job takes upserts"))
    }

    fn add_exchanged(&mut self, item: &Item<'_>) -> Result<(), CodecError> {
        match item {
            Item::Barrier(_) => Ok(()),
            _ => Err(Reader::new("exchanged item", &[]).invalid("a rollup takes events")),
        }
    }

    fn add_event(
        &mut self,
        event: &Event<'_>,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Result<Added, CodecError> {
        if let (Share::Groups, Some(windows)) = (&self.share, &mut self.windows) {
            RowChange::decode(event)?.apply(windows, late_at);
            return Ok(Added::Counted);
        }
        let upsert = Upsert::decode(event.payload)?;
        self.newest = self.newest.max(upsert.timestamp);
        let Some(windows) = &mut self.windows else {
            return self
                .pass_on(event, &upsert, reporter)
                .map(|()| Added::Counted);
        };
        let (mut insert, mut accumulators, mut late) = (None, &[][..], None);
        if let Some(row) = upsert.row {
            let mut reader = Reader::new("row of an upsert", row);
            let group = reader.bytes()?;
            accumulators = reader.exact(reader.remaining())?;
            decode_all(&windows.rules.functions, accumulators, &mut Vec::new())?;
            match windows.expiry(group, event.position.event_time, late_at) {
                Ok(expiry) => insert = Some(Insert { group, expiry }),
                // Mark the window as incomplete until the next job version has recomputed it.
                Err(Some(_)) if upsert.may_be_recomputed => {
                    reporter.dropped(event.position.event_time, 0)
                }
                Err(window) => late = window,
            }
        } else if windows.rules.windows.step_ms(0).is_some()
            && let Err(Some(_)) = windows.expiry(&[], event.position.event_time, late_at)
        {
            reporter.dropped(event.position.event_time, 0);
        }
        if let Some(changes) = self.keys.upsert(event.position, &upsert, insert, false)? {
            let retractions = changes.retracted.iter().map(|row| RowChange {
                group: &row.group,
                id: row.id,
                accumulators: None,
            });
            let inserted = insert.zip(changes.inserted).map(|(insert, id)| RowChange {
                group: insert.group,
                id,
                accumulators: Some(accumulators),
            });
            for change in retractions.chain(inserted) {
                self.share.pass_on(&change, windows, late_at, reporter);
            }
        }
        Ok(late.map_or(Added::Counted, Added::Late))
    }

    fn report(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool {
        let Some(windows) = &mut self.windows else {
            let by_records = self.newest.saturating_sub(FILTER_MEMORY_MS);
            let by_watermark = self.upserts.lag_ms.map_or(WATERMARK_MIN, |_| late_at);
            self.forgotten_to = self.forgotten_to.max(by_records).max(by_watermark);
            return self.keys.forget(self.forgotten_to, |_| None);
        };
        if !windows.report(due, reporter) || !windows.forget(late_at) {
            return false;
        }
        let is_done = (self.keys).forget(late_at, |row| windows.kept_until(&row.group, row.id));
        windows.is_expiring = !is_done;
        is_done
    }

    fn set_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
    }

    fn has_due(&self, over_at: i64, late_at: i64) -> bool {
        let mut expiries = self.stores().filter_map(|store| store.expiry());
        self.next_due().is_some_and(|time| time <= over_at) || expiries.any(|time| time <= late_at)
    }

    fn next_due(&self) -> Option<i64> {
        self.windows.as_ref()?.groups.deadline()
    }

    fn open_panes(&self) -> Vec<Window> {
        // No panes are listed, because combine uses `next_due` for this operator.
        Vec::new()
    }

    fn newest_result_ms(&self) -> Option<i64> {
        let is_chained_rollup = self.windows.is_some() && self.upserts.lag_ms.is_some();
        (is_chained_rollup && self.newest > WATERMARK_MIN).then_some(self.newest)
    }

    fn size(&self) -> StateSize {
        let counted = |store: &dyn AnyStore<Functions>| {
            let (size, (cells, bytes)) = (store.size(), self.uncounted(store));
            (size.groups - cells, size.bytes - bytes)
        };
        StateSize {
            windows: usize::from(self.next_due().is_some()),
            // Count only the groups: the declared limit does not apply to the source's keys.
            groups: self.windows.as_ref().map_or(0, |it| counted(&it.groups).0),
            bytes: self.stores().map(|store| counted(store).1).sum(),
        }
    }

    fn closed_state(&self) -> ClosedState {
        let Some(windows) = self.windows.as_ref().filter(|_| self.keeps_closed) else {
            return ClosedState::default();
        };
        let keys = self.keys.store.as_closed();
        let bytes_max = windows.closed_bytes_max().map(|bytes| bytes + keys.bytes);
        let all = self.stores().map(|store| store.as_closed());
        ClosedState {
            bytes_max,
            ..all.fold(ClosedState::default(), ClosedState::plus)
        }
    }

    fn begin_save(&mut self, extent: Extent) {
        let mut head = Vec::new();
        put_signed(&mut head, self.forgotten_to);
        put_signed(&mut head, self.newest);
        self.head = Some(head);
        self.stores_mut().for_each(|store| store.begin_save(extent));
    }

    fn save(&mut self, out: &mut Vec<u8>, bytes: usize) {
        if let Some(head) = self.head.take() {
            put_item(out, HEAD, &head);
        }
        for (owner, store) in OWNERS.into_iter().zip(self.stores_mut()) {
            while out.len() < bytes
                && let Some(items) = store.save()
            {
                put_items(out, owner, &items);
            }
        }
    }

    fn reserved_bytes(&self) -> usize {
        self.stores().map(|store| store.reserved_bytes()).sum()
    }

    fn knows_changes(&self) -> bool {
        self.stores().all(|store| store.knows_changes())
    }

    fn early_bytes(&self) -> usize {
        self.stores().map(|store| store.early_bytes()).sum()
    }

    fn restore(&mut self, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of upserts", item);
        let owner = reader.byte()?;
        if owner == HEAD {
            (self.forgotten_to, self.newest) = (reader.signed()?, reader.signed()?);
            return reader.finish();
        }
        let item = reader.exact(reader.remaining())?;
        match self.stores_mut().nth(owner.into()) {
            Some(store) => store.restore(&Functions::new(), item),
            None => Err(reader.unknown(owner.into())),
        }
    }

    fn finish_restore(&mut self) {
        self.stores_mut().for_each(|store| store.finish_restore());
    }

    fn attach(&mut self, backing: &Backing) {
        for (owner, store) in OWNERS.into_iter().zip(self.stores_mut()) {
            store.attach(&Functions::new(), &backing.child(owner));
        }
    }

    fn cached(&self) -> Cached {
        let mut all: Cached = self.stores().map(|store| store.cached()).sum();
        all.logical_bytes -= self.stores().map(|it| self.uncounted(it).1).sum::<usize>();
        all
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        self.stores_mut().for_each(|store| store.caches(visit));
    }
}
