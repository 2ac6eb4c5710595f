//! Treats the groups in memory as a cache of the groups in sorted runs on disk.
//!
//! A due group is in the table's `due` list until the next flush, and has a timer in a run after
//! that. So the list never outgrows the changed groups, even if a backlog delays their results.
//!
//! In a run, timers are sorted in emission order, and groups by hash. In an ad hoc query, each
//! timer holds a copy of its group, so emitting the results is one scan of the timers. Only a group
//! that is larger than a block needs a lookup.
//!
//! ```text
//! head   groups | bytes | due groups | unreported groups | next serial, each unsigned
//! ```

use streamgauge_aggregates::accumulator::Accumulator;
use streamgauge_common::codec::{CodecError, Reader, put_unsigned};

use super::table::{Counts, DUE_BYTES, Due, Table};
use super::total::{Form, Total, timers};
use crate::state::groups::{FETCHED_MAX, Fetched, GroupId};
use crate::state::store::{AnyStore, Cache, Cached, Cold, Flush, Stamp, TimerKind};

/// The group is in [`Spill::changed`].
const CHANGED: u8 = 1;
/// The group is stored in a run.
const STORED: u8 = 2;
/// The group's stored copy is marked as due.
const STORED_DUE: u8 = 4;
/// The group has changed again since the eviction's clock hand last passed it.
const REUSED: u8 = 8;

#[derive(Debug)]
pub struct Spill {
    cold: Cold,
    /// The flags of each group, indexed by group id. 0 for an unused id.
    marks: Vec<u8>,
    /// The groups that the next flush writes.
    changed: Vec<GroupId>,
    changed_bytes: usize,
    /// The clock hand: the index in `marks` at which the next eviction continues.
    hand: usize,
}

impl Spill {
    pub fn new(cold: Cold) -> Spill {
        Spill {
            cold,
            marks: Vec::new(),
            changed: Vec::new(),
            changed_bytes: 0,
            hand: 0,
        }
    }

    pub fn prefetch<'n>(
        &self,
        in_memory: impl Iterator<Item = GroupId>,
        others: impl Iterator<Item = &'n [u8]>,
    ) {
        for mark in in_memory.filter_map(|id| self.marks.get(id.index())) {
            std::hint::black_box(*mark);
        }
        self.cold.read_ahead(others);
    }

    /// Marks a group that is new or about to change for the next flush. `bytes` returns its size.
    #[inline]
    pub fn note_change(&mut self, id: GroupId, bytes: impl FnOnce() -> usize) {
        let mark = self.mark(id);
        if *mark & CHANGED == 0 {
            *mark |= if *mark == 0 {
                CHANGED
            } else {
                CHANGED | REUSED
            };
            self.changed.push(id);
            self.changed_bytes += bytes();
        }
    }

    pub fn has_changed(&self, id: GroupId) -> bool {
        (self.marks.get(id.index())).is_some_and(|mark| mark & CHANGED != 0)
    }

    #[inline]
    pub fn note_growth(&mut self, bytes: isize) {
        self.changed_bytes = self.changed_bytes.saturating_add_signed(bytes);
    }

    /// The next item of an export; see [`Cold::next_export`].
    pub fn next_export(&mut self, form: &Form, memory: &mut Vec<Accumulator>) -> Option<Vec<u8>> {
        let ((name, value), mut total) = (self.cold.next_export()?, Total::default());
        let decoded = total.decode_from(form, value);
        let item = decoded.map(|_| total.item(name, form, memory));
        item.map_err(|error| self.cold.fail(error)).ok()
    }

    pub fn usage(&self, table: &Table) -> Cached {
        let (size, due_bytes) = (table.size(), table.due.len() * DUE_BYTES);
        Cached {
            cells: size.groups,
            logical_bytes: size.bytes,
            hot_bytes: table.groups.bytes() + due_bytes,
            changed_cells: self.changed.len(),
            changed_bytes: self.changed_bytes + due_bytes,
        }
    }

    #[inline]
    fn mark(&mut self, id: GroupId) -> &mut u8 {
        if id.index() >= self.marks.len() {
            self.marks.resize(id.index() + 1, 0);
        }
        &mut self.marks[id.index()]
    }

    /// Chooses a group to evict, by the clock algorithm. There must be an unchanged one.
    fn next_victim(&mut self) -> GroupId {
        loop {
            let at = self.hand % self.marks.len();
            self.hand = at + 1;
            let mark = &mut self.marks[at];
            if *mark & (STORED | CHANGED | REUSED) == STORED {
                *mark = 0;
                return GroupId::from_index(at);
            }
            *mark &= !REUSED;
        }
    }
}

fn stored_mark(is_due: bool) -> u8 {
    if is_due { STORED | STORED_DUE } else { STORED }
}

impl Table {
    /// The groups that the next flush writes.
    pub fn changed(&self) -> Vec<GroupId> {
        (self.spill.as_ref()).map_or_else(Vec::new, |it| it.changed.clone())
    }

    /// Loads a group that is not in memory from the runs. `None` if they do not have it.
    pub fn load(&mut self, name: &[u8]) -> Option<GroupId> {
        let spill = self.spill.as_mut().filter(|it| !it.cold.is_empty())?;
        let (value, total) = (spill.cold.get(name)?, self.groups.load_new());
        let counted = total.decode_from(&self.form, &value);
        let (counted, is_due) = (
            counted.map_err(|it| spill.cold.fail(it)).ok()?,
            total.is_due,
        );
        let id = self.groups.insert(name, &self.form.layout);
        *spill.mark(id) = stored_mark(is_due);
        // Decoded accumulators may have less spare capacity than those that were written.
        let bytes = self.groups.bytes_of(id);
        spill.cold.note_loaded(bytes);
        if bytes != counted {
            self.counts.bytes = (self.counts.bytes + bytes).saturating_sub(counted);
            spill.note_change(id, || bytes);
        }
        Some(id)
    }

    /// Pops the first due group whose timer is in a run, unless its serial is at or above `listed`,
    /// the first serial in the in-memory list.
    pub(super) fn pop_stored_due(&mut self, listed: Option<u64>) -> Option<Due> {
        loop {
            let cold = &self.spill.as_ref()?.cold;
            let timer = cold.first_timer(TimerKind::Deadline)?;
            if listed.is_some_and(|serial| serial <= timer.serial) {
                return None;
            }
            // Prefer the group in memory, which may be newer than the timer's copy.
            let due = if timer.value.is_empty() || self.groups.find(timer.key).is_some() {
                let name = timer.key.to_vec();
                let id = self.find(&name).filter(|id| self.is_due(*id));
                id.map(Due::InMemory)
            } else {
                let (name, total) = &mut self.copied;
                timer.key.clone_into(name);
                let decoded = total.decode_from(&self.form, timer.value);
                decoded.map_err(|error| cold.fail(error)).ok()?;
                Some(Due::Copied)
            };
            let is_cached = |name: &[u8]| self.groups.find(name).is_some();
            (self.spill.as_mut()?.cold).pop_timer(TimerKind::Deadline, is_cached);
            if due.is_some() {
                return due;
            }
        }
    }
}

impl Cache for Table {
    fn cold(&mut self) -> &mut Cold {
        &mut self
            .spill
            .as_mut()
            .expect("only an attached table is visited")
            .cold
    }

    fn usage(&self) -> Cached {
        self.cached()
    }

    fn flush(&mut self, out: &mut Flush<'_>) {
        let Some(spill) = &mut self.spill else { return };
        out.copies_values = self.reports_once;
        while !out.is_full()
            && let Some(id) = spill.changed.pop()
        {
            if spill.changed.len().is_multiple_of(FETCHED_MAX) {
                let next = spill.changed.iter().rev().take(FETCHED_MAX);
                self.groups.fetch(next.copied());
            }
            let bytes = self.groups.bytes_of(id);
            spill.changed_bytes = spill.changed_bytes.saturating_sub(bytes);
            let Some((name, total)) = self.groups.load(id, &self.form.layout) else {
                continue;
            };
            let stamp = |is_due| Stamp {
                serial: total.serial,
                timers: timers(is_due),
            };
            let mark = spill.mark(id);
            let stored = (*mark & STORED != 0).then(|| stamp(*mark & STORED_DUE != 0));
            out.put(name, stored, stamp(total.is_due), |value| {
                total.encode(&self.form, bytes, value);
            });
            *mark = *mark & REUSED | stored_mark(total.is_due);
        }
        self.due.retain(|(_, id)| *spill.mark(*id) & CHANGED != 0);
    }

    fn evict(&mut self, hot_bytes_max: usize) {
        let Some(spill) = &mut self.spill else { return };
        let hot_bytes = self.groups.bytes() + self.due.len() * DUE_BYTES;
        let mut excess = hot_bytes.saturating_sub(hot_bytes_max);
        while excess > 0 && self.groups.len() > spill.changed.len() {
            let (unchanged, mut victims) =
                (self.groups.len() - spill.changed.len(), Fetched::new());
            while excess > 0 && victims.len() < unchanged.min(FETCHED_MAX) {
                let id = spill.next_victim();
                excess = excess.saturating_sub(self.groups.bytes_of(id));
                victims.push(id);
            }
            self.groups.remove(&victims, |_, _| {});
        }
    }

    fn save_head(&self, out: &mut Vec<u8>) {
        let counts = &self.counts;
        for count in [counts.groups, counts.bytes, counts.due, counts.unreported] {
            put_unsigned(out, count as u64);
        }
        put_unsigned(out, counts.next_serial);
    }

    fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        self.counts = Counts {
            groups: reader.unsigned()? as usize,
            bytes: reader.unsigned()? as usize,
            due: reader.unsigned()? as usize,
            unreported: reader.unsigned()? as usize,
            next_serial: reader.unsigned()?,
        };
        Ok(())
    }
}
