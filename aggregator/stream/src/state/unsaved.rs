//! Tracks which groups the next snapshot needs, and which the current one has yet to write.
//!
//! A snapshot of a large state takes a while, and merge continues meanwhile. So a group that is
//! about to change is written first, if the snapshot does not have it yet. The snapshot thus has
//! each group's state as of the moment when it began.

use streamgauge_common::codec::{put_bytes, put_written};

use super::groups::GroupId;
use super::size::Extent;

/// The group has changed since the present snapshot began, and is in `changed`.
const CHANGED: u8 = 1;
/// The group is, or will be, in the current snapshot or an earlier one.
const SAVED: u8 = 2;
/// The present snapshot still has to write the group.
const DUE: u8 = 4;
/// A group with this id exists.
const THERE: u8 = 8;

/// The size limit for the names of removed groups, which could otherwise take as much memory as a
/// large window that has closed. Beyond it, they are dropped, and the next snapshot must be full.
const GONE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Unsaved {
    /// The flags of each group, indexed by group id.
    marks: Vec<u8>,
    /// The ids of the changed groups, each listed once. An id may have been reused since.
    changed: Vec<GroupId>,
    /// The removal items for groups that are in a snapshot but no longer exist.
    gone: Vec<u8>,
    has_dropped_gone: bool,
    present: Present,
}

/// The rest of the snapshot that is being written.
#[derive(Debug, Default)]
struct Present {
    gone: Vec<u8>,
    /// The items of groups that were written early, because they were about to change.
    early: Vec<u8>,
    due: Vec<GroupId>,
}

/// The next thing to write.
pub(crate) enum Next {
    /// Complete encoded items.
    Items(Vec<u8>),
    Group(GroupId),
}

impl Unsaved {
    /// Notes that a group is about to change, or is new. Returns true if it must be written first;
    /// see [`Unsaved::write_early`].
    #[inline]
    pub fn note_change(&mut self, id: GroupId) -> bool {
        let mark = self.mark(id);
        let was_due = *mark & DUE != 0;
        let is_news = *mark & CHANGED == 0;
        *mark = (*mark | CHANGED | THERE) & !DUE;
        if is_news {
            self.changed.push(id);
        }
        was_due
    }

    /// Records that a group is removed. Call [`Unsaved::note_change`] first.
    pub fn note_removal(&mut self, id: GroupId, name: &[u8]) {
        let mark = self.mark(id);
        let was_saved = *mark & SAVED != 0;
        *mark &= CHANGED;
        if !was_saved || self.has_dropped_gone {
            return;
        }
        if self.gone.len() + name.len() > GONE_BYTES_MAX {
            (self.gone, self.has_dropped_gone) = (Vec::new(), true);
        } else {
            put_written(&mut self.gone, |item| put_bytes(item, name));
        }
    }

    pub fn knows_changes(&self) -> bool {
        !self.has_dropped_gone
    }

    /// Adds the item of a group that is about to change to the current snapshot.
    pub fn write_early(&mut self, item: &[u8]) {
        put_bytes(&mut self.present.early, item);
    }

    pub fn early_bytes(&self) -> usize {
        self.present.early.len()
    }

    /// Begins a snapshot.
    pub fn begin(&mut self, extent: Extent) {
        let mut due = std::mem::take(&mut self.changed);
        let mut gone = std::mem::take(&mut self.gone);
        if let Extent::Everything = extent {
            due = (0..self.marks.len()).map(GroupId::from_index).collect();
            (gone, self.has_dropped_gone) = (Vec::new(), false);
        }
        assert!(self.knows_changes(), "a snapshot would lack removals");
        due.retain(|id| {
            let mark = self.mark(*id);
            let is_there = *mark & THERE != 0;
            *mark = if is_there { THERE | SAVED | DUE } else { 0 };
            is_there
        });
        self.present = Present {
            gone,
            early: Vec::new(),
            due,
        };
    }

    /// Clears all recorded changes, because the state equals the last snapshot.
    pub fn set_saved(&mut self) {
        self.changed = Vec::new();
        (self.gone, self.has_dropped_gone) = (Vec::new(), false);
        for mark in &mut self.marks {
            *mark = if *mark & THERE != 0 { THERE | SAVED } else { 0 };
        }
    }

    /// Returns the next part of the current snapshot, or `None` if it is complete. A group's
    /// removal precedes a new group with the same name.
    pub fn next(&mut self) -> Option<Next> {
        let present = &mut self.present;
        if !present.gone.is_empty() {
            return Some(Next::Items(std::mem::take(&mut present.gone)));
        }
        if !present.early.is_empty() {
            return Some(Next::Items(std::mem::take(&mut present.early)));
        }
        while let Some(id) = self.present.due.pop() {
            let mark = self.mark(id);
            if *mark & DUE != 0 {
                *mark &= !DUE;
                return Some(Next::Group(id));
            }
        }
        None
    }

    /// The next `count` groups to write, for prefetching. Empty except once every `count` groups.
    pub fn upcoming(&self, count: usize) -> impl Iterator<Item = GroupId> + Clone {
        let due = &self.present.due;
        let count = if due.len().is_multiple_of(count) {
            count
        } else {
            0
        };
        due.iter().rev().take(count).copied()
    }

    /// Prefetches the groups' marks into the CPU cache; see [`super::groups`].
    pub fn fetch(&self, ids: impl Iterator<Item = GroupId>) {
        for mark in ids.filter_map(|id| self.marks.get(id.index())) {
            std::hint::black_box(*mark);
        }
    }

    #[inline]
    fn mark(&mut self, id: GroupId) -> &mut u8 {
        let at = id.index();
        if at >= self.marks.len() {
            self.marks.resize(at + 1, 0);
        }
        &mut self.marks[at]
    }
}
