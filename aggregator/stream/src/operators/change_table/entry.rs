//! The entries of a table of changes, and their encoding in snapshots.

use std::collections::{BTreeMap, HashSet};

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_common::testing::Knob;
use streamgauge_physical_plan::events::Input;
use streamgauge_physical_plan::tree::{Action, Change};

use super::Counts;
use super::moves::Moves;
use crate::state::store::{Cell, Functions, Timers};

/// The most deletes that a bag keeps for matching with inserts from other partitions.
const BAG_DELETES_MAX: Knob<usize> = Knob {
    production: 256,
    test: 32,
};

#[derive(Debug, Default)]
pub enum Entry {
    #[default]
    Gone,
    Row(Image),
    /// The marker of a deleted row. `is_matched` is false until an earlier row of its key is read.
    Deleted {
        stamp: Stamp,
        is_matched: bool,
    },
    /// A marker that holds the rows whose primary key has changed to or from this entry's key.
    Moves(Moves),
    /// Equal rows without a key. It counts as a marker while it has no rows.
    Bag(Bag),
    /// The latest truncation of a table.
    Truncated(Stamp),
    /// The number of changes that have matched no row, and have no marker.
    Unmatched(u64),
    /// Present once an expendable row has been dropped, so that a delete need not match a row.
    HasDroppedRows,
    /// Present if records of the topic were missing, so that a key may have had earlier versions.
    HasGaps,
}

/// The position of a change in the order of its table's changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamp {
    /// See [`Change::order`].
    pub order: [i64; 5],
    pub position: Position,
    /// A hash of the table's name, or 0 if the event has none.
    table: u64,
}

/// A version of a row.
#[derive(Clone, Debug, Default)]
pub struct Image {
    pub stamp: Stamp,
    pub row: Vec<u8>,
    /// The members that the row's change omitted, each with the stamp of the change that supplied
    /// its value, if any.
    pub kept: BTreeMap<String, Option<Stamp>>,
    pub document: Option<Box<str>>,
    pub has_substitute_time: bool,
    /// See [`Action::Set`]. An expendable row counts as a marker.
    pub is_expendable: bool,
}

/// The changes of equal rows without a key, in their order.
#[derive(Debug, Default)]
pub struct Bag {
    inserts: Vec<Stamp>,
    deletes: Vec<Stamp>,
    /// The number of `deletes` that match no insert.
    unmatched: usize,
    /// The number of older, evicted deletes that matched no insert.
    dropped_unmatched: u64,
}

impl Stamp {
    pub fn new(change: &Change<'_>, position: Position) -> Stamp {
        // Snapshots have the hash, so it must not change. This is FNV-1 from an offset of 0.
        let mix = |hash: u64, byte: &u8| hash.wrapping_mul(0x100_0000_01b3) ^ u64::from(*byte);
        Stamp {
            order: change.order,
            position,
            table: change.table.iter().fold(0, mix),
        }
    }

    /// True if the truncation follows this change and they do not name different tables.
    pub fn is_ended_by(&self, truncation: &Stamp) -> bool {
        let tables = [self.table, truncation.table];
        self.precedes(truncation) && (tables[0] == tables[1] || tables.contains(&0))
    }

    /// True if this change is before `other`. Within a partition, offsets decide. Otherwise the
    /// first `order` field that is known in both and differs decides; if none does, neither
    /// precedes.
    pub fn precedes(&self, other: &Stamp) -> bool {
        if self.position.partition == other.position.partition {
            return self.position.offset < other.position.offset;
        }
        let mut numbers = self.order.into_iter().zip(other.order);
        let first = numbers.find(|(own, other)| own != other && *own != 0 && *other != 0);
        first.is_some_and(|(own, other)| own < other)
    }

    fn record(&self) -> (i32, i64) {
        (self.position.partition, self.position.offset)
    }

    /// True if both changes have the same position in the database's log, as far as it is known.
    fn repeats(&self, other: &Stamp) -> bool {
        self.order[1..4] == other.order[1..4]
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.order.iter().for_each(|it| put_signed(out, *it));
        self.position.encode(out);
        put_unsigned(out, self.table);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Stamp, CodecError> {
        let mut order = [0; 5];
        for number in &mut order {
            *number = reader.signed()?;
        }
        Ok(Stamp {
            order,
            position: Position::decode(reader)?,
            table: reader.unsigned()?,
        })
    }
}

impl Image {
    /// The row version that a change sets; `None` for any other action.
    pub fn of(change: &Change<'_>, stamp: Stamp) -> Option<Image> {
        let Action::Set {
            has_substitute_time,
            is_expendable,
            document,
            unchanged,
        } = &change.action
        else {
            return None;
        };
        Some(Image {
            stamp,
            row: change.row.to_vec(),
            kept: unchanged.iter().map(|it| ((*it).into(), None)).collect(),
            document: document.map(Box::from),
            has_substitute_time: *has_substitute_time,
            is_expendable: *is_expendable,
        })
    }

    /// Fills in omitted members from an earlier version, unless they already come from a later one.
    /// Returns the previous row if any member was filled in.
    pub fn absorb(&mut self, earlier: &Image, input: &Input) -> Option<Vec<u8>> {
        let taken = self.kept.iter().filter_map(|(name, own)| {
            let offered = *earlier.kept.get(name).unwrap_or(&Some(earlier.stamp));
            let offered = offered.filter(|it| own.is_none_or(|own| !it.precedes(&own)))?;
            Some((name.clone(), Some(offered)))
        });
        let taken = Some(Vec::from_iter(taken)).filter(|taken| !taken.is_empty())?;
        let names = HashSet::from_iter(taken.iter().map(|(name, _)| &**name));
        let row = input.with_members(&self.row, &earlier.row, &names);
        check_row(row.len()).ok()?;
        self.kept.extend(taken);
        Some(std::mem::replace(&mut self.row, row))
    }

    /// Sets the stamp, and attributes all the values that the row has to that change.
    pub fn restamp(&mut self, stamp: Stamp) {
        self.stamp = stamp;
        self.kept.retain(|_, from| from.is_none());
    }

    pub fn bytes(&self) -> usize {
        let kept = self.kept.keys().map(|name| name.len() + 1_024);
        self.row.len() + 16 + self.document.as_ref().map_or(0, |it| it.len()) + kept.sum::<usize>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.stamp.encode(out);
        put_bytes(out, &self.row);
        put_optional_bytes(out, self.document.as_deref().map(str::as_bytes));
        put_bool(out, self.has_substitute_time);
        put_bool(out, self.is_expendable);
        put_unsigned(out, self.kept.len() as u64);
        for (name, from) in &self.kept {
            put_bytes(out, name.as_bytes());
            put_bool(out, from.is_some());
            from.iter().for_each(|from| from.encode(out));
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Image, CodecError> {
        let mut image = Image {
            stamp: Stamp::decode(reader)?,
            row: reader.bytes()?.to_vec(),
            document: (reader.optional_bytes()?).map(|it| String::from_utf8_lossy(it).into()),
            has_substitute_time: reader.bool()?,
            is_expendable: reader.bool()?,
            kept: BTreeMap::new(),
        };
        for _ in 0..reader.count()? {
            let name = reader.text()?.to_owned();
            let from = reader.bool()?.then(|| Stamp::decode(reader)).transpose()?;
            image.kept.insert(name, from);
        }
        Ok(image)
    }
}

impl Bag {
    pub fn add(&mut self, stamp: Stamp, is_insert: bool) {
        let list = match is_insert {
            true => &mut self.inserts,
            false => &mut self.deletes,
        };
        list.insert(list.partition_point(|it| !stamp.precedes(it)), stamp);
        if self.deletes.len() > BAG_DELETES_MAX.get() {
            let oldest = self.deletes.remove(0);
            match self.inserts_before(&oldest).checked_sub(1) {
                Some(latest) => _ = self.inserts.remove(latest),
                None => self.dropped_unmatched += 1,
            }
        }
    }

    /// True if a recent insert from another record has the same, known database log position.
    pub fn has_insert(&self, stamp: &Stamp) -> bool {
        let mut recent = self.inserts.iter().rev().take(BAG_DELETES_MAX.get());
        stamp.order[2..4] != [0, 0]
            && recent.any(|it| it.repeats(stamp) && it.record() != stamp.record())
    }

    pub fn truncate(&mut self, truncation: &Stamp) {
        self.inserts.retain(|it| !it.is_ended_by(truncation));
        self.deletes.retain(|it| !it.is_ended_by(truncation));
        self.dropped_unmatched = 0;
    }

    /// Counts the inserts before a delete. An update's own insert comes after its delete.
    fn inserts_before(&self, delete: &Stamp) -> usize {
        (self.inserts).partition_point(|it| !delete.precedes(it) && it.record() != delete.record())
    }

    fn recount(&mut self) {
        let deletes = self.deletes.iter().zip(1_usize..);
        let lacking = deletes.map(|(it, count)| count.saturating_sub(self.inserts_before(it)));
        self.unmatched = lacking.max().unwrap_or(0);
    }

    fn rows(&self) -> usize {
        (self.inserts.len() + self.unmatched).saturating_sub(self.deletes.len())
    }

    /// The number of unmatched deletes, excluding duplicate deliveries.
    fn unmatched(&self) -> u64 {
        let deletes = self
            .deletes
            .iter()
            .enumerate()
            .filter(|_| self.unmatched > 0);
        let repeated = deletes.filter(|(at, it)| self.deletes[..*at].iter().any(|o| it.repeats(o)));
        self.unmatched.saturating_sub(repeated.count()) as u64 + self.dropped_unmatched
    }
}

impl Entry {
    pub fn row(&self) -> Option<&Image> {
        match self {
            Entry::Row(image) => Some(image),
            _ => None,
        }
    }

    /// The stamp of the latest change, if this entry belongs to a row with a key.
    pub fn stamp(&self) -> Option<&Stamp> {
        match self {
            Entry::Row(image) => Some(&image.stamp),
            Entry::Moves(moves) => moves.latest(),
            Entry::Deleted { stamp, .. } => Some(stamp),
            _ => None,
        }
    }

    /// Applies `change` to the entry's bag. Returns the bag's row counts before and after.
    pub fn change_bag(&mut self, change: impl FnOnce(&mut Bag)) -> (usize, usize) {
        let mut bag = match std::mem::take(self) {
            Entry::Bag(bag) => bag,
            _ => Bag::default(),
        };
        let before = bag.rows();
        change(&mut bag);
        bag.recount();
        let after = bag.rows();
        if !bag.inserts.is_empty() || !bag.deletes.is_empty() {
            *self = Entry::Bag(bag);
        }
        (before, after)
    }

    fn is_marker(&self) -> bool {
        match self {
            Entry::Deleted { .. } | Entry::Moves(_) => true,
            Entry::Row(image) => image.is_expendable,
            Entry::Bag(bag) => bag.rows() == 0,
            _ => false,
        }
    }

    pub fn counts(&self) -> Counts {
        let is_incomplete = |image: &Image| image.kept.values().any(Option::is_none);
        Counts {
            rows: self.row().is_some_and(|it| !it.is_expendable).into(),
            markers: self.is_marker().into(),
            unmatched: match self {
                Entry::Deleted { is_matched, .. } => (!is_matched).into(),
                Entry::Bag(bag) => bag.unmatched(),
                Entry::Unmatched(count) => *count,
                _ => 0,
            },
            incomplete: self.row().is_some_and(is_incomplete).into(),
        }
    }
}

impl Cell for Entry {
    type Context = Functions;

    /// Gives markers a deadline only to queue them for eviction. No clock triggers it.
    fn timers(&self) -> Option<Timers> {
        (!matches!(self, Entry::Gone)).then(|| Timers {
            deadline: self.is_marker().then_some(0),
            expiry: None,
        })
    }

    fn bytes(&self) -> usize {
        match self {
            Entry::Row(image) => image.bytes(),
            Entry::Moves(moves) => moves.bytes(),
            Entry::Bag(bag) => (bag.inserts.len() + bag.deletes.len() + 4) * size_of::<Stamp>(),
            _ => 0,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Entry::Gone => {}
            Entry::Row(image) => {
                out.push(0);
                image.encode(out);
            }
            Entry::Moves(moves) => {
                out.push(1);
                moves.encode(out);
            }
            Entry::Deleted { stamp, is_matched } => {
                out.push(2);
                stamp.encode(out);
                put_bool(out, *is_matched);
            }
            Entry::Bag(bag) => {
                out.push(3);
                for stamps in [&bag.inserts, &bag.deletes] {
                    put_unsigned(out, stamps.len() as u64);
                    stamps.iter().for_each(|stamp| stamp.encode(out));
                }
                put_unsigned(out, bag.dropped_unmatched);
            }
            Entry::Truncated(stamp) => {
                out.push(4);
                stamp.encode(out);
            }
            Entry::Unmatched(count) => {
                out.push(5);
                put_unsigned(out, *count);
            }
            Entry::HasDroppedRows => out.push(6),
            Entry::HasGaps => out.push(7),
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Entry, CodecError> {
        let stamps = |reader: &mut Reader<'_>| {
            Result::<_, CodecError>::from_iter((0..reader.count()?).map(|_| Stamp::decode(reader)))
        };
        Ok(match reader.byte()? {
            0 => Entry::Row(Image::decode(reader)?),
            1 => Entry::Moves(Moves::decode(reader)?),
            2 => Entry::Deleted {
                stamp: Stamp::decode(reader)?,
                is_matched: reader.bool()?,
            },
            3 => {
                let mut bag = Bag {
                    inserts: stamps(reader)?,
                    deletes: stamps(reader)?,
                    dropped_unmatched: reader.unsigned()?,
                    unmatched: 0,
                };
                bag.recount();
                Entry::Bag(bag)
            }
            4 => Entry::Truncated(Stamp::decode(reader)?),
            5 => Entry::Unmatched(reader.unsigned()?),
            6 => Entry::HasDroppedRows,
            7 => Entry::HasGaps,
            other => return Err(reader.unknown(other.into())),
        })
    }
}
