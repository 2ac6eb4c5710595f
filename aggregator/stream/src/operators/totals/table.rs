//! The groups of a running total, and which of them are due to be emitted. Due groups in memory are
//! tracked in a list instead of timers. The list is sorted when a report begins.

use std::cmp::Reverse;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_common::codec::{CodecError, put_bytes};

use super::cache::Spill;
use super::total::{Form, Total};
use crate::operators::aggregate::CHANGED;
use crate::state::groups::{FETCHED_MAX, Fetched, GroupId, Groups};
use crate::state::index::Hash;
use crate::state::size::{Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, Functions};
use crate::state::unsaved::{Next, Unsaved};

/// The size of an entry of [`Table::due`].
pub(super) const DUE_BYTES: usize = size_of::<(u64, GroupId)>();

#[derive(Debug)]
pub struct Table {
    pub form: Form,
    /// The groups that are in memory.
    pub groups: Groups<Total>,
    pub counts: Counts,
    /// The due groups that have no timer in a run, each with its serial.
    pub due: Vec<(u64, GroupId)>,
    /// True if `due` is sorted by descending serial, so the next group to emit is last.
    is_sorted: bool,
    /// Tracks changed groups for snapshots. Unused once `spill` is set.
    unsaved: Unsaved,
    pub spill: Option<Spill>,
    /// True if no more rows arrive after the first report, as in an ad hoc query.
    pub reports_once: bool,
    /// The name and the state of the group that [`Due::Copied`] refers to.
    pub copied: (Vec<u8>, Total),
    /// A reusable buffer for encoding snapshot items.
    accumulators: Vec<Accumulator>,
}

/// The next group to report.
pub enum Due {
    InMemory(GroupId),
    /// The group was decoded from the copy in its timer, and does not enter the cache.
    Copied,
}

/// Counters over all groups, both in memory and on disk.
#[derive(Debug, Default)]
pub struct Counts {
    pub groups: usize,
    pub bytes: usize,
    pub due: usize,
    /// The number of due groups that have never emitted a result.
    pub unreported: usize,
    pub next_serial: u64,
}

/// The properties of a group that affect `Counts`.
#[derive(Clone, Copy, Default)]
struct Status {
    serial: u64,
    is_due: bool,
    is_unreported: bool,
}

impl Status {
    fn of(total: &Total) -> Status {
        Status {
            serial: total.serial,
            is_due: total.is_due,
            is_unreported: total.is_due && total.reported.results == 0,
        }
    }
}

impl Table {
    pub fn new(form: Form) -> Table {
        Table {
            groups: Groups::new(!form.layout.grows()),
            form,
            counts: Counts::default(),
            due: Vec::new(),
            is_sorted: true,
            unsaved: Unsaved::default(),
            spill: None,
            reports_once: false,
            copied: Default::default(),
            accumulators: Vec::new(),
        }
    }

    pub(super) fn unreported(&self) -> usize {
        self.counts.unreported
    }

    /// Prefetches the named groups for the lookups that follow, and returns their hashes.
    pub(super) fn prefetch<'n>(
        &self,
        names: impl Iterator<Item = &'n [u8]> + Clone,
    ) -> Fetched<Hash> {
        let hashes: Fetched<_> = names.clone().map(|name| self.groups.hash(name)).collect();
        let fetched = self.groups.fetch_hashed(&hashes).into_iter();
        match &self.spill {
            Some(spill) => {
                let all = names.zip(&hashes);
                let missing =
                    all.filter(|(it, hash)| self.groups.find_hashed(**hash, it).is_none());
                spill.prefetch(fetched, missing.map(|(name, _)| name));
            }
            None => self.unsaved.fetch(fetched),
        }
        hashes
    }

    /// Looks up a group by name, and loads it from a run if it is not in memory.
    pub fn find(&mut self, name: &[u8]) -> Option<GroupId> {
        self.find_hashed(self.groups.hash(name), name)
    }

    #[inline]
    pub(super) fn find_hashed(&mut self, hash: Hash, name: &[u8]) -> Option<GroupId> {
        let in_memory = self.groups.find_hashed(hash, name);
        in_memory.or_else(|| self.load(name))
    }

    /// Adds a group that [`Table::find`] has not found.
    pub fn insert(&mut self, name: &[u8], fill: impl FnOnce(&mut Total)) {
        let (bytes_before, total) = (self.groups.bytes(), self.groups.load_new());
        total.serial = self.counts.next_serial;
        fill(total);
        let status = Status::of(total);
        let id = self.groups.insert(name, &self.form.layout);
        let bytes = self.groups.bytes() - bytes_before;
        match &mut self.spill {
            Some(spill) => spill.note_change(id, || bytes),
            None => _ = self.unsaved.note_change(id),
        }
        self.counts.groups += 1;
        self.counts.bytes += bytes;
        self.count(id, Status::default(), status);
    }

    #[inline]
    pub fn change(&mut self, id: GroupId, change: impl FnOnce(&[u8], &mut Total, &Form)) {
        if let Some(spill) = &mut self.spill {
            spill.note_change(id, || self.groups.bytes_of(id));
        } else if self.unsaved.note_change(id) {
            let item = self.item(id);
            self.unsaved.write_early(&item);
        }
        let bytes_before = self.groups.bytes();
        let Some((name, total)) = self.groups.load(id, &self.form.layout) else {
            return;
        };
        let before = Status::of(total);
        change(name, total, &self.form);
        let after = Status::of(total);
        self.groups.store(id, &self.form.layout);
        let growth = self.groups.bytes().wrapping_sub(bytes_before) as isize;
        self.counts.bytes = self.counts.bytes.saturating_add_signed(growth);
        if let Some(spill) = &mut self.spill {
            spill.note_growth(growth);
        }
        self.count(id, before, after);
    }

    /// Emits a due group through `report`, like [`Table::change`]. With `reports_once`, a group
    /// that is already stored in a run is not written again.
    #[inline]
    pub(super) fn report(&mut self, due: Due, report: impl FnOnce(&[u8], &mut Total, &Form)) {
        let has_changed = |id| self.spill.as_ref().is_some_and(|it| it.has_changed(id));
        let group = match due {
            Due::InMemory(id) if !self.reports_once || has_changed(id) => {
                return self.change(id, report);
            }
            Due::InMemory(id) => self.groups.load(id, &self.form.layout),
            Due::Copied => Some((&self.copied.0[..], &mut self.copied.1)),
        };
        if let Some((name, total)) = group {
            let (before, counts) = (Status::of(total), &mut self.counts);
            report(name, total, &self.form);
            counts.due = counts.due.saturating_sub(before.is_due.into());
            counts.unreported = counts
                .unreported
                .saturating_sub(before.is_unreported.into());
        }
    }

    #[inline]
    fn count(&mut self, id: GroupId, before: Status, after: Status) {
        let counts = &mut self.counts;
        counts.due = (counts.due + usize::from(after.is_due)).saturating_sub(before.is_due.into());
        counts.unreported = (counts.unreported + usize::from(after.is_unreported))
            .saturating_sub(before.is_unreported.into());
        counts.next_serial = counts.next_serial.max(after.serial.saturating_add(1));
        if after.is_due && !before.is_due {
            self.due.push((after.serial, id));
            self.is_sorted = false;
        }
    }

    /// Takes the first group to report. The caller must change it so that it is no longer due.
    pub(super) fn pop_due(&mut self) -> Option<Due> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.due.sort_unstable_by_key(|it| Reverse(it.0));
        }
        let listed = self.due.last().map(|(serial, _)| *serial);
        if let Some(due) = self.pop_stored_due(listed) {
            return Some(due);
        }
        if self.due.len().is_multiple_of(FETCHED_MAX) {
            let next = self.due.iter().rev().take(FETCHED_MAX);
            self.groups.fetch(next.map(|(_, id)| *id));
        }
        if self.due.is_empty() {
            self.due.shrink_to(1 << 16);
        }
        self.due.pop().map(|(_, id)| Due::InMemory(id))
    }

    pub(super) fn is_due(&mut self, id: GroupId) -> bool {
        let group = self.groups.load(id, &self.form.layout);
        group.is_some_and(|(_, total)| total.is_due)
    }

    fn item(&mut self, id: GroupId) -> Vec<u8> {
        let group = self.groups.load(id, &self.form.layout);
        let item = group.map(|(name, total)| total.item(name, &self.form, &mut self.accumulators));
        item.unwrap_or_default()
    }
}

impl AnyStore<Functions> for Table {
    fn deadline(&self) -> Option<i64> {
        (self.counts.due > 0).then_some(CHANGED)
    }

    fn expiry(&self) -> Option<i64> {
        None
    }

    fn size(&self) -> StateSize {
        StateSize {
            windows: 0,
            groups: self.counts.groups,
            bytes: self.counts.bytes + self.counts.due * DUE_BYTES,
        }
    }

    fn reserved_bytes(&self) -> usize {
        self.groups.reserved_bytes()
    }

    fn knows_changes(&self) -> bool {
        true
    }

    fn early_bytes(&self) -> usize {
        self.unsaved.early_bytes()
    }

    fn begin_save(&mut self, extent: Extent) {
        self.unsaved.begin(extent);
    }

    fn save(&mut self) -> Option<Vec<u8>> {
        let item = match self.unsaved.next() {
            Some(Next::Items(items)) => return Some(items),
            Some(Next::Group(id)) => {
                self.groups.fetch(self.unsaved.upcoming(FETCHED_MAX));
                self.item(id)
            }
            None => (self.spill.as_mut()?).next_export(&self.form, &mut self.accumulators)?,
        };
        let mut items = Vec::new();
        put_bytes(&mut items, &item);
        Some(items)
    }

    fn restore(&mut self, _: &Functions, item: &[u8]) -> Result<(), CodecError> {
        let (name, restored) = Total::of_item(item, &self.form)?;
        match self.find(name) {
            // A later snapshot replaces the group.
            Some(id) => self.change(id, |_, total, _| *total = restored),
            None => self.insert(name, |total| *total = restored),
        }
        Ok(())
    }

    fn finish_restore(&mut self) {
        self.unsaved.set_saved();
        // Deduplicate and filter `due`: a group may be due in several snapshots, but not the last.
        let mut due = std::mem::take(&mut self.due);
        due.sort_unstable_by_key(|it| Reverse(it.0));
        due.dedup();
        due.retain(|(_, id)| self.is_due(*id));
        self.due = due;
    }

    fn attach(&mut self, _: &Functions, backing: &Backing) {
        let spill = self.spill.insert(Spill::new(backing.cold()));
        for id in self.groups.ids() {
            spill.note_change(id, || self.groups.bytes_of(id));
        }
        self.unsaved = Unsaved::default();
    }

    fn cached(&self) -> Cached {
        let spill = self.spill.as_ref();
        spill.map_or_else(Cached::default, |spill| spill.usage(self))
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        if self.spill.is_some() {
            visit(self);
        }
    }
}
