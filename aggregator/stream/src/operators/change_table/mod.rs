//! The current rows of a database's table, from the [`Change`]s of one scan.
//!
//! The changes of a row may be in several partitions: a key moves when its schema changes, and rows
//! without a key and truncations go to any partition. So each change has a [`Stamp`], and the rows
//! depend on the stamps, not on the order of reading. A deleted row leaves a *marker*, which
//! distinguishes an outdated change from a new one. Most rows that fail the filter are markers too.
//!
//! ```text
//! key of an entry   kind u8 | scope bytes | identity
//! head, with runs   rows | markers | unmatched | incomplete, each unsigned
//! ```

mod entry;
mod moves;
mod sequencer;
pub(crate) mod truncation;

use std::collections::VecDeque;
use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_common::testing::Knob;
use streamgauge_formats::decode::change::patched;
use streamgauge_formats::decode::rows::Unread;
use streamgauge_physical_plan::events::{Input, with_numbered_key};
use streamgauge_physical_plan::failures::ChangeFaults;
use streamgauge_physical_plan::tree::{Action, Change, Peers, Stages, Tree, Upsert};

use super::rows::changes::{Changes, Head};
use crate::state::forward::forward;
use crate::state::size::{Extent, StateSize};
use crate::state::store::{AnyStore, Backing, Cache, Cached, Functions, Store};
use entry::{Entry, Image, Stamp};
use moves::Move;
pub(super) use truncation::defer;
use truncation::{Deferred, Truncation};

/// The most markers that a table keeps. The oldest is evicted first.
const MARKERS_MAX: Knob<u64> = Knob {
    production: 32_768,
    test: 64,
};

/// The first byte of an entry's key. A `BAG` counts equal keyless rows, each stored as a `COPY`.
const ROW: u8 = 0;
const BAG: u8 = 1;
const COPY: u8 = 2;
const MOVED: u8 = 3;
const TRUNCATED: u8 = 4;
const UNMATCHED: u8 = 5;
const HAS_DROPPED_ROWS: u8 = 6;
const HAS_GAPS: u8 = 7;

#[derive(Debug, Default)]
pub(super) struct ChangeTable {
    entries: Store<Entry>,
    /// The sum over all entries.
    counts: Counts,
    /// The truncation in progress and the events waiting for it. Both are empty between reports.
    truncation: Option<Truncation>,
    pub(crate) deferred: VecDeque<Deferred>,
    /// Set if the table is sharded by row identity across several tasks.
    peers: Option<Peers>,
    /// The moves that the last event produced for peers, each with the peer's internal partition.
    outgoing: Vec<(i32, Vec<u8>)>,
    /// Set only in a sequencer: the tasks to which it forwards the changes.
    divides_among: Option<Peers>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    /// The number of rows, excluding expendable ones.
    rows: u64,
    markers: u64,
    unmatched: u64,
    incomplete: u64,
}

/// A table's scan input, and the destination for its changed rows.
pub(super) struct Output<'o> {
    pub input: &'o Input,
    pub adds_key: bool,
    pub target: Target<'o>,
}

pub(super) enum Target<'t> {
    /// Takes retractions and inserts.
    Rows(&'t mut Changes),
    /// Takes the events of a lookup's table. With `has_history`, that includes superseded versions.
    Versions {
        events: &'t mut Vec<(Position, Vec<u8>)>,
        has_history: bool,
    },
}

impl ChangeTable {
    /// Returns `None` unless this internal partition receives the scan's events as changes.
    pub fn new(
        tree: &Tree,
        stages: Option<&Arc<Stages>>,
        scan: usize,
        partition: i32,
    ) -> Option<ChangeTable> {
        let takes_versions = stages.is_some_and(|it| {
            it.sequenced[scan].is_some() && it.layout.stage_of(partition) > it.table_stage(scan)
        });
        (tree.scans[scan].has_ordered_changes() && !takes_versions).then(|| ChangeTable {
            peers: stages.and_then(|it| it.peers_of(scan, partition)),
            divides_among: stages.and_then(|it| it.divided_by(scan, partition)),
            ..ChangeTable::default()
        })
    }

    /// Records [`Event::follows_gap`], and returns whether any gap precedes the event. A task that
    /// awaits moves gets its events out of order, so it uses the flag as its sequencer has set it.
    ///
    /// [`Event::follows_gap`]: streamgauge_aggregates::partial::Event::follows_gap
    pub fn note_gap(&mut self, follows_gap: bool) -> bool {
        if self.peers.as_ref().is_some_and(|it| it.is_sequenced) {
            return follows_gap;
        }
        let had_gaps = self.entries.get(&[HAS_GAPS]).is_some();
        if follows_gap && !had_gaps {
            self.update(&[HAS_GAPS], |entry| *entry = Entry::HasGaps);
        }
        follows_gap || had_gaps
    }

    /// True for a keyless insert that may be a redelivery. The insert is applied anyway, since
    /// equal rows from a snapshot or a COPY look the same.
    pub fn repeats_insert(&mut self, change: &Change<'_>, position: Position) -> bool {
        if !change.is_keyless || !matches!(change.action, Action::Set { .. }) {
            return false;
        }
        let key = key_of(BAG, change.scope(), change.identity);
        let stamp = Stamp::new(change, position);
        matches!(self.entries.get(&key), Some(Entry::Bag(bag)) if bag.has_insert(&stamp))
    }

    /// Applies a change to the table. Fails if a patch results in an unreadable row.
    pub fn apply(
        &mut self,
        change: &Change<'_>,
        mut position: Position,
        out: &mut Output<'_>,
    ) -> Result<(), Unread> {
        position.event_time = change.time.unwrap_or(position.event_time);
        let moving = self.change_rows(change, position, out)?;
        if let Some(to) = change.moves_to() {
            self.pass_on(change.scope(), (to, 0), moving, out);
        }
        if !self.is_truncating() {
            self.drop_markers();
        }
        Ok(())
    }

    /// Updates the affected rows. Returns the move, if the change deletes a row to change its key.
    fn change_rows(
        &mut self,
        change: &Change<'_>,
        position: Position,
        out: &mut Output<'_>,
    ) -> Result<Option<Move>, Unread> {
        let (stamp, table) = (Stamp::new(change, position), change.table);
        let key = key_of(ROW, change.scope(), change.identity);
        let image = Image::of(change, stamp);
        if let Some(Entry::Truncated(truncation)) = self.entries.get(&key_of(TRUNCATED, table, &[]))
            && stamp.precedes(truncation)
        {
            if let Some(image) = image.filter(|_| !change.is_keyless) {
                out.overtaken(&key, Some(&image), Some(truncation.position));
            }
            return Ok(None);
        }
        match (&change.action, image) {
            (Action::Truncate, _) => self.truncate(table, stamp, out),
            (_, image) if change.is_keyless => self.count(change, stamp, image, out),
            (_, Some(image)) => self.set(change, &key, image, out),
            (Action::Patch(description), _) => self.patch(change, &key, description, stamp, out)?,
            (_, None) => return Ok(self.delete(change, &key, stamp, out)),
        }
        Ok(None)
    }

    fn drop_markers(&mut self) {
        while self.counts.markers > MARKERS_MAX.get() {
            let Some(oldest) = self.entries.fire(|_, entry| std::mem::take(entry)) else {
                break;
            };
            self.counts -= oldest.counts();
            self.note_unmatched(oldest.counts().unmatched);
            if oldest.row().is_some() && self.entries.get(&[HAS_DROPPED_ROWS]).is_none() {
                self.update(&[HAS_DROPPED_ROWS], |entry| *entry = Entry::HasDroppedRows);
            }
        }
    }

    fn set(&mut self, change: &Change<'_>, key: &[u8], mut image: Image, out: &mut Output<'_>) {
        self.inherit(change, &mut image, out.input);
        self.update(key, |entry| match entry {
            Entry::Row(current) if image.stamp.precedes(&current.stamp) => {
                out.overtaken(key, Some(&image), None);
                out.complete(key, current, &image);
            }
            Entry::Deleted { stamp, is_matched } if image.stamp.precedes(stamp) => {
                *is_matched = true;
                out.overtaken(key, Some(&image), Some(stamp.position));
            }
            _ => {
                if let Some(old) = entry.row() {
                    image.absorb(old, out.input);
                }
                out.replace(key, entry.row(), Some(&image), image.stamp.position);
                *entry = Entry::Row(image);
            }
        });
    }

    fn patch(
        &mut self,
        change: &Change<'_>,
        key: &[u8],
        description: &str,
        mut stamp: Stamp,
        out: &mut Output<'_>,
    ) -> Result<(), Unread> {
        let (old, document) = match self.entries.get(key) {
            Some(entry) if entry.stamp().is_some_and(|it| stamp.precedes(it)) => return Ok(()),
            Some(Entry::Row(Image {
                row,
                document: Some(document),
                ..
            })) => (row, document),
            _ => {
                self.note_unmatched(1);
                return Ok(());
            }
        };
        let document = patched(document, description, |it| out.input.reads_member(it))?;
        let (rows, row) = ([change.row, old], &mut stamp.position.event_time);
        let (columns, time) = out.input.row_of_document(&document, rows, *row)?;
        *row = time;
        let image = Image {
            stamp,
            row: columns,
            document: Some(document.into()),
            ..Image::default()
        };
        self.set(change, key, image, out);
        Ok(())
    }

    fn delete(
        &mut self,
        change: &Change<'_>,
        key: &[u8],
        stamp: Stamp,
        out: &mut Output<'_>,
    ) -> Option<Move> {
        let needs_no_row = matches!(change.action, Action::Tombstone)
            || self.entries.get(&[HAS_DROPPED_ROWS]).is_some();
        let old = self.update(key, |entry| {
            if entry.stamp().is_some_and(|latest| stamp.precedes(latest)) {
                out.overtaken(key, None, Some(stamp.position));
                return Entry::Gone;
            }
            out.replace(key, entry.row(), None, stamp.position);
            let is_matched = match entry {
                Entry::Gone => needs_no_row,
                Entry::Deleted { is_matched, .. } => *is_matched,
                _ => true,
            };
            std::mem::replace(entry, Entry::Deleted { stamp, is_matched })
        });
        let row = match old {
            Entry::Row(row) => Some(row),
            _ => None,
        };
        self.depart(change, (stamp, change.moves_to()?), row)
    }

    /// Adds a row without a key, or deletes one.
    fn count(
        &mut self,
        change: &Change<'_>,
        stamp: Stamp,
        image: Option<Image>,
        out: &mut Output<'_>,
    ) {
        let key = key_of(BAG, change.scope(), change.identity);
        let (before, after) = self.update(&key, |entry| {
            entry.change_bag(|bag| bag.add(stamp, image.is_some()))
        });
        if let Some(mut image) = image.filter(|_| after > before) {
            if out.adds_key && after > 1 {
                image.row = with_numbered_key(&image.row, after);
            }
            let key = key_of_copy(&key, after);
            self.update(&key, |entry| {
                out.replace(&key, entry.row(), Some(&image), stamp.position);
                *entry = Entry::Row(image);
            });
        }
        self.drop_copies(&key, (before, after), stamp, out);
    }

    fn drop_copies(
        &mut self,
        bag: &[u8],
        (before, after): (usize, usize),
        stamp: Stamp,
        out: &mut Output<'_>,
    ) {
        for number in (after + 1..=before).rev() {
            let key = key_of_copy(bag, number);
            let old = self.update(&key, std::mem::take);
            out.replace(&key, old.row(), None, stamp.position);
        }
    }

    /// Adds to the count of changes that matched no row and can no longer be matched later.
    fn note_unmatched(&mut self, count: u64) {
        if count > 0 {
            self.update(&[UNMATCHED], |entry| {
                *entry = Entry::Unmatched(entry.counts().unmatched + count);
            });
        }
    }

    fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut Entry) -> T) -> T {
        let counted = |entry: &mut Entry| (entry.counts(), change(entry), entry.counts());
        let (before, outcome, after) = self.entries.update(key, counted);
        self.counts += after;
        self.counts -= before;
        if after.markers > before.markers {
            // Reinsert the marker to queue it last: equal deadlines fire in insertion order.
            let marker = self.entries.update(key, std::mem::take);
            self.entries.update(key, |entry| *entry = marker);
        }
        outcome
    }

    pub fn faults(&self) -> ChangeFaults {
        ChangeFaults {
            unmatched: self.counts.unmatched,
            incomplete: self.counts.incomplete,
        }
    }

    /// The number of entries that `limits.groups_per_partition` does not count: all but the rows.
    pub fn uncounted(&self) -> usize {
        let entries = self.size().groups;
        entries.saturating_sub(self.counts.rows as usize)
    }
}

impl AnyStore<Functions> for ChangeTable {
    forward!(entries: deadline, expiry, reserved_bytes, knows_changes, early_bytes, save);

    fn size(&self) -> StateSize {
        self.entries.size()
    }

    fn begin_save(&mut self, extent: Extent) {
        let (mut head, all) = (Vec::new(), self.counts);
        for count in [all.rows, all.markers, all.unmatched, all.incomplete] {
            put_unsigned(&mut head, count);
        }
        self.entries.set_head(head);
        self.entries.begin_save(extent);
    }

    fn restore(&mut self, functions: &Functions, item: &[u8]) -> Result<(), CodecError> {
        self.entries.restore(functions, item)
    }

    fn finish_restore(&mut self) {
        self.entries.finish_restore();
        let saved = self.entries.head().and_then(|it| Counts::decode(it).ok());
        self.counts = saved.unwrap_or_else(|| {
            let mut counts = Counts::default();
            self.entries.for_each(|_, entry| counts += entry.counts());
            counts
        });
    }

    fn attach(&mut self, functions: &Functions, backing: &Backing) {
        self.entries.attach(functions, backing);
    }

    fn cached(&self) -> Cached {
        self.entries.cached()
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        self.entries.caches(visit);
    }
}

impl Output<'_> {
    /// Emits the change of a key's row. `at` is the position of its cause.
    fn replace(&mut self, key: &[u8], old: Option<&Image>, new: Option<&Image>, at: Position) {
        match &mut self.target {
            Target::Rows(rows) => {
                if let Some(Image { stamp, row, .. }) = old {
                    rows.push(Head::retraction(stamp.position, at.event_time), &[row]);
                }
                if let Some(Image { stamp, row, .. }) = new {
                    rows.push(Head::insert(stamp.position), &[row]);
                }
            }
            Target::Versions { events, .. } => {
                let row = new.map(|it| (&it.row[..], it.has_substitute_time));
                events.push((at, Upsert::encode(key, row)));
            }
        }
    }

    /// Fills in the current row's omitted members from an earlier version, and emits the change.
    fn complete(&mut self, key: &[u8], current: &mut Image, earlier: &Image) {
        if let Some(row) = current.absorb(earlier, self.input) {
            let (stamp, new) = (current.stamp, Some(&*current));
            let old = Image {
                stamp,
                row,
                ..Image::default()
            };
            self.replace(key, Some(&old), new, stamp.position);
        }
    }

    /// Emits an already superseded row and the deletion that ended it, if the target keeps history.
    fn overtaken(&mut self, key: &[u8], row: Option<&Image>, deletion: Option<Position>) {
        if !matches!(self.target, Target::Versions { has_history, .. } if has_history) {
            return;
        }
        if let Some(row) = row {
            self.replace(key, None, Some(row), row.stamp.position);
        }
        if let Some(position) = deletion {
            self.replace(key, None, None, position);
        }
    }
}

impl Counts {
    fn decode(head: &[u8]) -> Result<Counts, CodecError> {
        let mut reader = Reader::new("counts of a table", head);
        Ok(Counts {
            rows: reader.unsigned()?,
            markers: reader.unsigned()?,
            unmatched: reader.unsigned()?,
            incomplete: reader.unsigned()?,
        })
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.rows += other.rows;
        self.markers += other.markers;
        self.unmatched += other.unmatched;
        self.incomplete += other.incomplete;
    }
}

impl SubAssign for Counts {
    fn sub_assign(&mut self, other: Counts) {
        self.rows -= other.rows;
        self.markers -= other.markers;
        self.unmatched -= other.unmatched;
        self.incomplete -= other.incomplete;
    }
}

fn key_of(kind: u8, table: &[u8], identity: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(4 + table.len() + identity.len());
    key.push(kind);
    put_bytes(&mut key, table);
    key.extend_from_slice(identity);
    key
}

fn key_of_copy(bag: &[u8], number: usize) -> Vec<u8> {
    [&[COPY], bag, &(number as u64).to_le_bytes()].concat()
}
