//! Which groups the next snapshot needs, and which of them the present one still has to write.
//!
//! A snapshot of a large state takes a while, and merge goes on meanwhile. So a group that is about
//! to change is written first, if the snapshot does not have it yet. Each group then has the state
//! of the moment at which the snapshot began.

use streamgauge_common::codec::{put_bytes, put_written};

use super::groups::GroupId;
use super::size::Extent;

/// The group has changed since the present snapshot began, and is in `changed`.
const CHANGED: u8 = 1;
/// The present snapshot, or one before it, has the group or will get it.
const SAVED: u8 = 2;
/// The present snapshot still has to write the group.
const DUE: u8 = 4;
/// There is a group with this number.
const THERE: u8 = 8;

/// When a large window closes, the names of its groups would take as much memory as it did. Past
/// this size they are dropped, and the next snapshot has to have everything.
const GONE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Unsaved {
    /// By the group's number.
    marks: Vec<u8>,
    /// Each number is in it once. A group may have got the number of another that has gone.
    changed: Vec<GroupId>,
    /// The items of groups that a snapshot has and that are no longer there.
    gone: Vec<u8>,
    has_dropped_gone: bool,
    present: Present,
}

/// The rest of the snapshot that is being written.
#[derive(Debug, Default)]
struct Present {
    gone: Vec<u8>,
    /// Items of groups that have changed since.
    early: Vec<u8>,
    due: Vec<GroupId>,
}

/// The next thing to write.
pub(crate) enum Next {
    /// Whole items.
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

    /// Notes that a group is removed. [`Unsaved::note_change`] comes before.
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

    /// Takes the item of a group that is about to change.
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

    /// Forgets all changes: a snapshot has the state as it is.
    pub fn set_saved(&mut self) {
        self.changed = Vec::new();
        (self.gone, self.has_dropped_gone) = (Vec::new(), false);
        for mark in &mut self.marks {
            *mark = if *mark & THERE != 0 { THERE | SAVED } else { 0 };
        }
    }

    /// Returns what comes next in the present snapshot; `None` if everything is written. A name
    /// that is gone comes before a new group of this name.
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

    /// The groups that are written next, once in `count` groups; otherwise none.
    pub fn upcoming(&self, count: usize) -> impl Iterator<Item = GroupId> + Clone {
        let due = &self.present.due;
        let count = if due.len().is_multiple_of(count) {
            count
        } else {
            0
        };
        due.iter().rev().take(count).copied()
    }

    /// Reads the marks of groups into the cache; see [`super::groups`].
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
