//! The windows of all groups, and which of them are due.
//!
//! Each group tracks its own windows ([`GroupWindows`]), including the one that it must report
//! next. `due` indexes the groups by that window, so a report's cost is proportional to its output.

mod spill;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_aggregates::accumulator::aggregates::Aggregates;
use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::partial::{LossMark, RowBytes};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_bytes};
use streamgauge_physical_plan::alert::{BatchTimes, Coverage, Forecast, HELD_FOR_PRODUCERS, Rules};

use super::encoding::{StateReader, StateWriter};
use super::group::{Archive, GroupReporter, GroupWindows, Shared};
use super::order::KeyedGroups;
use super::shortcut::Shortcut;
use crate::operators::operator::{Added, Due, Operator, Reported, Reporter};
use crate::state::groups::{FETCHED_MAX, Fetched, GroupId, Groups};
use crate::state::index::Hash;
pub(crate) use crate::state::pane_spill::PaneSpill;
use crate::state::size::{Extent, StateSize};
use crate::state::unsaved::{Next, Unsaved};
use spill::Spilled;

/// The memory limit for sorting a window's group keys is this plus a quarter of the state size.
const KEYS_BYTES_MIN: usize = 16 << 20;

/// The capacity to which the buffer for snapshot items is shrunk after each item.
const ITEM_BYTES_KEPT: usize = 1 << 20;

/// A window that is being reported, its groups, and how many of them are done.
type Reporting = (Window, KeyedGroups, usize);

#[derive(Debug)]
pub(crate) struct Windows<G: GroupWindows, A: Archive = ()> {
    pub archive: A,
    pub shared: Shared<G::Assigner>,
    groups: Groups<G>,
    /// Groups by the window that they must report next. An entry is stale if the group's next
    /// window has changed since.
    due: BTreeMap<Window, Vec<GroupId>>,
    /// Groups that have nothing to report, by the time when they can be dropped.
    idle: BTreeMap<i64, Vec<GroupId>>,
    /// The window at which a paused [`Operator::report`] resumes.
    reporting: Option<Reporting>,
    /// Set during a change of alert rules: the new rules, all groups, and how many are done.
    changing: Option<(G::Assigner, KeyedGroups, usize)>,
    /// The groups of `reporting` that are to be removed once the window is done.
    ended: Vec<GroupId>,
    /// The last open window that the current [`Operator::report`] pass has begun to emit.
    open_reported: Option<Window>,
    /// False until the first window is reported. Until then, groups hold only their panes.
    has_reported: bool,
    spilled: Option<Box<Spilled>>,
    unsaved: Unsaved,
    shortcut: Shortcut,
    /// A reusable buffer for a snapshot item.
    item: Vec<u8>,
    /// A reusable buffer for the accumulators that are reported.
    accumulators: Vec<Accumulator>,
}

/// The next action for a group.
enum Task {
    Report(Window),
    /// Check the group again at this time, when it may have expired.
    Wait(i64),
    /// Drop the group, since no record can change its results any more.
    Drop,
}

impl<G: GroupWindows> Windows<G> {
    pub fn new(assigner: G::Assigner, layout: RowLayout) -> Windows<G> {
        Windows::with_archive(assigner, layout, ())
    }
}

impl<G: GroupWindows, A: Archive> Windows<G, A> {
    pub fn with_archive(assigner: G::Assigner, layout: RowLayout, archive: A) -> Windows<G, A> {
        Windows {
            archive,
            groups: Groups::new(G::PACKS && !layout.grows()),
            shared: Shared {
                read_from: None,
                assigner,
                layout,
                times: None,
                losses: None,
            },
            due: BTreeMap::new(),
            idle: BTreeMap::new(),
            reporting: None,
            changing: None,
            ended: Vec::new(),
            open_reported: None,
            has_reported: false,
            spilled: None,
            unsaved: Unsaved::default(),
            shortcut: Shortcut::default(),
            item: Vec::new(),
            accumulators: Vec::new(),
        }
    }

    /// Returns the named group, if it has open state, with the shared state and the archive.
    pub fn look_at(&mut self, name: &[u8]) -> (Option<&G>, &Shared<G::Assigner>, &A) {
        let loaded = self
            .groups
            .find(name)
            .and_then(|id| self.groups.load(id, &self.shared));
        (
            loaded.map(|(_, group)| &*group),
            &self.shared,
            &self.archive,
        )
    }

    /// Archives a group's closed panes, which it would otherwise keep for longer while idle.
    pub fn archive_group(&mut self, name: &[u8], late_at: i64) {
        if self.groups.find(name).is_some() {
            self.change_group(name, late_at, |_, _| {});
        }
    }

    /// Applies `change` to the named group, which is created if necessary, and reschedules it.
    pub fn change_group(
        &mut self,
        name: &[u8],
        late_at: i64,
        change: impl FnOnce(&mut G, &G::Assigner),
    ) {
        let known = self.groups.find(name);
        let id = known.unwrap_or_else(|| {
            self.groups.load_new();
            self.groups.insert(name, &self.shared)
        });
        match known {
            Some(id) => self.note_change(id),
            None => _ = self.unsaved.note_change(id),
        }
        let Some((_, group)) = self.groups.load(id, &self.shared) else {
            return;
        };
        let (assigner, before) = (&self.shared.assigner, group.next());
        group.forget(assigner, late_at, name, &mut self.archive);
        change(group, assigner);
        let (is_listed, task) = (
            before.is_some() && group.next() == before,
            Task::of(group, assigner, late_at),
        );
        self.groups.store(id, &self.shared);
        if !is_listed {
            self.schedule(id, task);
        }
    }

    /// Prefetches the named groups into the CPU cache, and returns the hashes of their names.
    fn fetch_named<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Fetched<Hash> {
        let hashes: Fetched<_> = names.map(|name| self.groups.hash(name)).collect();
        self.unsaved
            .fetch(self.groups.fetch_hashed(&hashes).iter().copied());
        hashes
    }

    #[inline(always)]
    fn add_hashed(
        &mut self,
        row: &RowBytes<'_>,
        hash: Hash,
        late_at: i64,
    ) -> Result<Added, CodecError> {
        let id = self.groups.find_hashed(hash, row.group);
        if self.shortcut.serves::<G>(&self.shared, row.pane, late_at)
            && self.add_packed(row, hash, id).is_some()
        {
            return Ok(Added::Counted);
        }
        self.add_unpacked(row, id, late_at)
    }

    fn add_unpacked(
        &mut self,
        row: &RowBytes<'_>,
        id: Option<GroupId>,
        late_at: i64,
    ) -> Result<Added, CodecError> {
        let assigner = &self.shared.assigner;
        let Some(id) = id else {
            let group = self.groups.load_new();
            if let Some(window) = group.late_window(assigner, row.pane, late_at)? {
                return Ok(Added::Late(window));
            }
            let aggregates = Aggregates::decode(&self.shared.layout, row.accumulators)?;
            self.archive.note_row(row, late_at);
            group.add(&self.shared, row.pane, aggregates, late_at);
            let next = group.next();
            let id = self.groups.insert(row.group, &self.shared);
            self.unsaved.note_change(id);
            if let Some(window) = next {
                self.schedule(id, Task::Report(window));
            }
            return Ok(Added::Counted);
        };
        self.note_change(id);
        let Some((name, group)) = self.groups.load(id, &self.shared) else {
            return Ok(Added::Counted);
        };
        let assigner = &self.shared.assigner;
        // Drop closed state first, so that the row is not merged into it.
        group.forget(assigner, late_at, name, &mut self.archive);
        if let Some(window) = group.late_window(assigner, row.pane, late_at)? {
            self.groups.store(id, &self.shared);
            return Ok(Added::Late(window));
        }
        let aggregates = Aggregates::decode(&self.shared.layout, row.accumulators)?;
        self.archive.note_row(row, late_at);
        let before = group.next();
        group.add(&self.shared, row.pane, aggregates, late_at);
        let next = group.next();
        self.groups.store(id, &self.shared);
        if let Some(window) = next.filter(|next| before != Some(*next)) {
            self.schedule(id, Task::Report(window));
        }
        Ok(Added::Counted)
    }

    /// Adds a row by the [`Shortcut`], if that is possible.
    #[inline(always)]
    fn add_packed(&mut self, row: &RowBytes<'_>, hash: Hash, id: Option<GroupId>) -> Option<()> {
        let Some(id) = id else {
            let state = self.shortcut.add(&self.shared, row, None)?;
            let id = self.groups.insert_packed(hash, row.group, state);
            self.unsaved.note_change(id);
            self.schedule(id, Task::Report(row.pane));
            return Some(());
        };
        self.note_change(id);
        self.groups.change_packed(id, |state| {
            self.shortcut.add(&self.shared, row, Some(state))
        })
    }

    /// Marks a group as changed, and saves it first if a snapshot in progress still needs it. Call
    /// this before loading the group to change it.
    #[inline(always)]
    fn note_change(&mut self, id: GroupId) {
        if self.unsaved.note_change(id) {
            self.encode_group(id);
            self.unsaved.write_early(&self.item);
            self.clear_item();
        }
    }

    /// Encodes a group as a snapshot item in `self.item`: its name as bytes, then its saved state.
    /// In the item of a removed group, nothing follows the name.
    fn encode_group(&mut self, id: GroupId) {
        if let Some((name, group)) = self.groups.load(id, &self.shared) {
            put_bytes(&mut self.item, name);
            group.save(&mut StateWriter::save(&self.shared.layout, &mut self.item));
        }
    }

    fn clear_item(&mut self) {
        self.item.clear();
        self.item.shrink_to(ITEM_BYTES_KEPT);
    }

    fn remove(&mut self, id: GroupId) {
        self.note_change(id);
        self.groups
            .remove(&[id], |id, name| self.unsaved.note_removal(id, name));
    }

    /// Removes the groups in `ended`. They were reported in key order, but are removed in id order,
    /// in which they are adjacent in memory.
    fn remove_ended(&mut self) {
        let mut ended = std::mem::take(&mut self.ended);
        ended.sort_unstable();
        self.groups
            .remove(&ended, |id, name| self.unsaved.note_removal(id, name));
    }

    /// Like [`Operator::report`], but does not drop idle groups.
    fn report_due(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool {
        let mut reports = 0;
        while self.reporting.is_some() || self.begin_next(due, reporter) {
            let Some((window, groups, mut done)) = self.reporting.take() else {
                break;
            };
            let is_full = groups.iter_from(done).any(|(key, id)| {
                if done % FETCHED_MAX == 0 {
                    let next = groups.fetch_from(done);
                    self.unsaved.fetch(next.clone());
                    self.groups.fetch(next);
                }
                let key = &*self.key_of(key, id, reporter);
                let is_last = window.is_closed_at(late_at);
                if !is_last
                    || self
                        .report_packed(id, key, window, due.over_at, reporter)
                        .is_none()
                {
                    self.report_group(id, key, due.over_at, late_at, reporter);
                }
                (done, reports) = (done + 1, reports + 1);
                reporter.is_full(reports)
            });
            if is_full {
                self.reporting = Some((window, groups, done));
                return false;
            }
            self.remove_ended();
        }
        self.open_reported = None;
        true
    }

    /// Sets `reporting` to the next due window and its groups in key order. False if none is due.
    fn begin_next(&mut self, due: Due, reporter: &dyn Reporter) -> bool {
        loop {
            let first = self.due.first_key_value().map(|(window, _)| *window);
            let over = first.filter(|window| window.is_closed_at(due.over_at));
            let open = || {
                let from = self.open_reported.map_or(Bound::Unbounded, Bound::Excluded);
                let (window, _) = self.due.range((from, Bound::Unbounded)).next()?;
                let is_wanted = !reporter.keeps_latest_only()
                    || G::latest_open(&self.shared.assigner, due.over_at)
                        .is_none_or(|latest| *window <= latest);
                is_wanted.then_some(*window)
            };
            let Some(window) = over.or_else(|| due.and_open.then(open).flatten()) else {
                return false;
            };
            let mut ids = self.due.remove(&window).unwrap_or_default();
            if over.is_none() {
                self.open_reported = Some(window);
                ids.retain(|id| self.groups.next(*id) == Some(window));
                let has_records = |id: &mut GroupId| {
                    let group = self.groups.load(*id, &self.shared);
                    group.is_some_and(|(_, group)| group.has_records_in_next())
                };
                let wanted = ids.extract_if(.., has_records).collect();
                let empty = std::mem::replace(&mut ids, wanted);
                if !empty.is_empty() {
                    self.due.insert(window, empty);
                }
            }
            if !ids.is_empty() {
                let is_due = |id| self.groups.next(id) == Some(window);
                self.reporting = Some((window, self.in_order(&ids, is_due, reporter), 0));
                self.has_reported = true;
                return true;
            }
        }
    }

    fn in_order(
        &self,
        ids: &[GroupId],
        is_wanted: impl Fn(GroupId) -> bool,
        reporter: &dyn Reporter,
    ) -> KeyedGroups {
        let name = |id: GroupId| self.groups.name(id).unwrap_or_default();
        let fetched = ids.chunks(FETCHED_MAX).flat_map(|ids| {
            self.groups.fetch(ids.iter().copied());
            ids.iter().copied().filter(|id| is_wanted(*id))
        });
        // `KeyedGroups` removes duplicates, which arise if an earlier window became due meanwhile.
        KeyedGroups::new(
            fetched,
            ids.len(),
            KEYS_BYTES_MIN + self.groups.bytes() / 4,
            |id, key| reporter.write_group_key(name(id), key),
            name,
        )
    }

    /// A group's key: `kept` if [`KeyedGroups`] has stored it, otherwise generated again.
    #[inline]
    fn key_of<'k>(
        &self,
        kept: Option<&'k str>,
        id: GroupId,
        reporter: &dyn Reporter,
    ) -> Cow<'k, str> {
        kept.map(Cow::Borrowed).unwrap_or_else(|| {
            let mut key = String::new();
            reporter.write_group_key(self.groups.name(id).unwrap_or_default(), &mut key);
            Cow::Owned(key)
        })
    }

    /// Reports a closed window through the [`Shortcut`], and queues the group for removal. `None`
    /// if the shortcut does not apply.
    #[inline]
    fn report_packed(
        &mut self,
        id: GroupId,
        group_key: &str,
        window: Window,
        over_at: i64,
        reporter: &mut dyn Reporter,
    ) -> Option<()> {
        self.note_change(id);
        let (name, state) = self.groups.packed(id)?;
        let aggregates = self
            .shortcut
            .only_aggregates::<G>(&self.shared, window, state)?;
        let mut reporter = GroupReporter {
            reporter,
            layout: &self.shared.layout,
            group: name,
            group_key,
            accumulators: &mut self.accumulators,
            over_at,
        };
        let reported = reporter.report(window, aggregates, Reported::default());
        self.archive
            .append(window.end(), name, Some(aggregates), Some(reported));
        self.ended.push(id);
        Some(())
    }

    fn report_group(
        &mut self,
        id: GroupId,
        group_key: &str,
        over_at: i64,
        late_at: i64,
        reporter: &mut dyn Reporter,
    ) {
        self.note_change(id);
        let Some((name, group)) = self.groups.load(id, &self.shared) else {
            return;
        };
        let mut reporter = GroupReporter {
            reporter,
            layout: &self.shared.layout,
            group: name,
            group_key,
            accumulators: &mut self.accumulators,
            over_at,
        };
        group.report(&self.shared, late_at, &mut reporter);
        group.forget(&self.shared.assigner, late_at, name, &mut self.archive);
        let task = Task::of(group, &self.shared.assigner, late_at);
        if !matches!(task, Task::Drop) {
            self.groups.store(id, &self.shared);
        }
        self.schedule(id, task);
    }

    fn schedule(&mut self, id: GroupId, task: Task) {
        match task {
            Task::Report(window) => {
                list(self.due.entry(window).or_default(), id, self.groups.len());
            }
            Task::Wait(time) => {
                let idle = self.idle.entry(time).or_default();
                // Avoid listing the group again each time that its window is reported.
                if idle.last() != Some(&id) {
                    list(idle, id, self.groups.len());
                }
            }
            Task::Drop => self.remove(id),
        }
    }

    /// Schedules a group from scratch, after a change that may have replaced all its windows.
    fn schedule_anew(&mut self, id: GroupId) {
        let group = self.groups.load(id, &self.shared);
        let task = group.map(|(_, group)| Task::of(group, &self.shared.assigner, i64::MIN));
        if let Some(task) = task {
            self.schedule(id, task);
        }
    }

    /// Drops groups that no record can change any more.
    fn forget(&mut self, late_at: i64) {
        while let Some(entry) = self.idle.first_entry()
            && *entry.key() <= late_at
        {
            let has_counters = self.shared.layout.own.iter().any(|it| it.is_counter());
            for id in entry.remove() {
                if has_counters || A::KEEPS {
                    self.forget_closed(id, late_at);
                }
                let group = self.groups.load(id, &self.shared);
                let task = group.map(|(_, group)| Task::of(group, &self.shared.assigner, late_at));
                // A group with a window to report is already listed in `due`.
                if let Some(task @ (Task::Wait(_) | Task::Drop)) = task {
                    self.schedule(id, task);
                }
            }
        }
    }

    /// Reduces a group whose windows are all closed to the last readings of its counters.
    fn forget_closed(&mut self, id: GroupId, late_at: i64) {
        let group = self.groups.load(id, &self.shared);
        let task = group.map(|(_, group)| Task::of(group, &self.shared.assigner, late_at));
        if !matches!(task, Some(Task::Drop)) {
            return;
        }
        self.note_change(id);
        if let Some((name, group)) = self.groups.load(id, &self.shared) {
            group.forget(&self.shared.assigner, late_at, name, &mut self.archive);
            self.groups.store(id, &self.shared);
        }
    }
}

impl Task {
    fn of<G: GroupWindows>(group: &G, assigner: &G::Assigner, late_at: i64) -> Task {
        if let Some(next) = group.next() {
            return Task::Report(next);
        }
        let close = group.last_close(assigner).filter(|time| *time > late_at);
        close.map_or(Task::Drop, Task::Wait)
    }
}

impl<G: GroupWindows, A: Archive> Operator for Windows<G, A> {
    fn add(&mut self, row: &RowBytes<'_>, late_at: i64) -> Result<Added, CodecError> {
        self.add_hashed(row, self.groups.hash(row.group), late_at)
    }

    fn add_all(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        let mut late = 0;
        for (row, hash) in rows
            .iter()
            .zip(self.fetch_named(rows.iter().map(|row| row.group)))
        {
            late += u64::from(self.add_hashed(row, hash, late_at)? != Added::Counted);
        }
        Ok(late)
    }

    fn set_times(&mut self, times: Option<BatchTimes>) {
        self.shared.times = times;
        while times.is_some_and(|it| !it.awaits_producers)
            && let Some(held) = self.due.last_entry()
            && held.key().end() == HELD_FOR_PRODUCERS
        {
            for id in held.remove() {
                self.note_change(id);
                let Some((_, group)) = self.groups.load(id, &self.shared) else {
                    continue;
                };
                group.release(&self.shared.assigner);
                self.groups.store(id, &self.shared);
                self.schedule_anew(id);
            }
        }
    }

    fn set_read_from(&mut self, time_ms: i64) {
        self.shared.read_from = Some(time_ms);
    }

    fn set_losses(&mut self, losses: Option<LossMark>) {
        self.shared.losses = losses;
    }

    fn coverage(&self) -> Vec<Coverage> {
        let mut coverage = Vec::new();
        for id in self.groups.ids() {
            if let Some((name, group)) = self.groups.name(id).zip(self.groups.loose(id)) {
                group.add_coverage(&self.shared.assigner, name, &mut coverage);
            }
        }
        coverage
    }

    fn expect_items(&self, items: &[&[u8]]) {
        for items in items.chunks(FETCHED_MAX) {
            self.fetch_named(
                items
                    .iter()
                    .filter_map(|item| Reader::new("item", item).bytes().ok()),
            );
        }
    }

    fn report(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool {
        let is_done = (self.spilled.is_none() || self.unspill(due, late_at, reporter))
            && self.report_due(due, late_at, reporter);
        if is_done {
            self.forget(late_at);
            self.archive.report_missed(reporter);
        }
        is_done
    }

    fn set_watermark(&mut self, watermark: i64) {
        self.archive.set_watermark(watermark);
    }

    fn spill_panes(
        &mut self,
        to: &mut PaneSpill,
        write_key: &dyn Fn(&[u8], &mut String),
    ) -> Result<(), String> {
        self.spill(to, write_key)
    }

    fn holds_back_rows(&self) -> bool {
        self.spilled.as_deref().is_some_and(Spilled::is_returning)
    }

    fn has_due(&self, over_at: i64, late_at: i64) -> bool {
        let due = self.due.first_key_value();
        let idle = self.idle.first_key_value();
        due.is_some_and(|(window, _)| window.is_closed_at(over_at))
            || idle.is_some_and(|(time, _)| *time <= late_at)
    }

    fn next_due(&self) -> Option<i64> {
        self.due.keys().next().map(Window::max_timestamp)
    }

    fn open_panes(&self) -> Vec<Window> {
        let mut panes = BTreeSet::new();
        let assigner = &self.shared.assigner;
        self.groups
            .visit(&self.shared, |group| group.open_panes(assigner, &mut panes));
        panes.into_iter().collect()
    }

    fn size(&self) -> StateSize {
        StateSize {
            windows: self.due.len(),
            groups: self.groups.len(),
            bytes: self.groups.bytes(),
        }
    }

    fn reserved_bytes(&self) -> usize {
        self.groups.reserved_bytes()
    }

    fn forecast_at(&self, group: &[u8], alert: &str, starts_ms: &[i64]) -> Option<Vec<Forecast>> {
        // Return `None` during a change of rules, when some groups still have the old ones.
        let id = self.groups.find(group).filter(|_| self.changing.is_none());
        let group = self.groups.loose(id?)?;
        group.forecast_at(&self.shared.assigner, alert, starts_ms)
    }

    fn change_rules(&mut self, rules: &Arc<Rules>, reporter: &mut dyn Reporter) {
        let Some(later) = G::with_rules(rules) else {
            return;
        };
        let groups = self.in_order(&self.groups.ids(), |_| true, reporter);
        self.changing = Some((later, groups, 0));
    }

    fn finish_rules(&mut self, reporter: &mut dyn Reporter) -> bool {
        let Some((later, groups, done)) = self.changing.take() else {
            return true;
        };
        let mut stopped_at = None;
        for (done, (key, id)) in (done..).zip(groups.iter_from(done)) {
            if reporter.is_full(0) {
                stopped_at = Some(done);
                break;
            }
            let key = &*self.key_of(key, id, reporter);
            self.note_change(id);
            let Some((name, group)) = self.groups.load(id, &self.shared) else {
                continue;
            };
            let mut reporter = GroupReporter {
                reporter: &mut *reporter,
                layout: &self.shared.layout,
                group: name,
                group_key: key,
                accumulators: &mut self.accumulators,
                over_at: i64::MIN,
            };
            group.change_rules(&self.shared.assigner, &later, &mut reporter);
            self.groups.store(id, &self.shared);
        }
        if let Some(done) = stopped_at {
            self.changing = Some((later, groups, done));
            return false;
        }
        self.shared.assigner = later;
        // Rebuild `due`, since stale entries would show windows as due that no group waits for.
        self.due.clear();
        for (_, id) in groups.iter_from(0) {
            self.schedule_anew(id);
        }
        true
    }

    fn begin_save(&mut self, extent: Extent) {
        self.unsaved.begin(extent);
    }

    fn save(&mut self, out: &mut Vec<u8>, bytes: usize) {
        while out.len() < bytes
            && let Some(next) = self.unsaved.next()
        {
            match next {
                Next::Items(mut items) => out.append(&mut items),
                Next::Group(id) => {
                    self.groups.fetch(self.unsaved.upcoming(FETCHED_MAX));
                    self.encode_group(id);
                    put_bytes(out, &self.item);
                    self.clear_item();
                }
            }
        }
    }

    fn knows_changes(&self) -> bool {
        self.unsaved.knows_changes()
    }

    fn early_bytes(&self) -> usize {
        self.unsaved.early_bytes()
    }

    fn restore(&mut self, item: &[u8]) -> Result<(), CodecError> {
        let mut reader = Reader::new("snapshot of a group", item);
        let name = reader.bytes()?;
        if let Some(id) = self.groups.find(name) {
            self.remove(id);
        }
        if reader.is_empty() {
            return Ok(());
        }
        let group = self.groups.load_new();
        let mut state = StateReader::saved(&self.shared.layout, &mut reader);
        group.restore(&self.shared.assigner, &mut state)?;
        let id = self.groups.insert(name, &self.shared);
        self.unsaved.note_change(id);
        reader.finish()
    }

    fn finish_restore(&mut self) {
        self.unsaved.set_saved();
        self.archive.finish_restore();
        for id in self.groups.ids() {
            match self.groups.next(id) {
                Some(window) => self.schedule(id, Task::Report(window)),
                None => self.schedule_anew(id),
            }
        }
    }
}

/// Appends a group to a list that may already contain it. Removes duplicates when the list reaches
/// twice the number of groups.
fn list(ids: &mut Vec<GroupId>, id: GroupId, groups: usize) {
    if ids.len() >= 64 && ids.len() >= 2 * groups {
        ids.sort_unstable();
        ids.dedup();
    }
    ids.push(id);
}
