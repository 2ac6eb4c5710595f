//! Versioned tables, for lookups of a key as of a time. Versions may arrive in any order.
//!
//! A version is kept until the next one is so old that no lookup is expected before it. A lookup
//! before all versions of a key finds nothing, unless earlier versions may have existed. It then
//! returns the oldest known version instead. Earlier versions may have existed if
//!
//! - they were dropped here,
//! - compaction had removed records before the key's first one was read, or
//! - the table has no event times of its own, and was written only after the lookup's time.

mod index;
mod ranges;

use std::collections::VecDeque;
use std::fmt::Debug;
use std::hint::black_box;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_logical_plan::expression::{Domain, Point};

use super::forward::forward;
use super::size::{Extent, StateSize};
use super::store::{AnyStore, Backing, Cache, Cached, Cell, Store, Timers};
use index::Keys;

/// The store numbers of the rows and of the index in runs.
const ROWS: u8 = 0;
const INDEX: u8 = 1;

/// A versioned table. `X` is the [`Cell::Context`] of the operator's other stores.
#[derive(Debug)]
pub struct Table<X> {
    rows: Store<Versions<X>>,
    /// True if lookups use the rows' keys instead of the index.
    is_by_key: bool,
    /// How far behind the watermark lookups are expected.
    kept_ms: i64,
    /// Maps each indexed value to the keys that have versions with it. It is stored in runs, but
    /// not in snapshots. The size of a version includes its share of the index.
    index: Store<Keys>,
    /// True if the indexed values are [`ranges`].
    has_ranges: bool,
    has_gaps: bool,
    /// The earliest Kafka timestamp that was substituted for a missing event time.
    written_from: Option<i64>,
    /// Lookups before this time may miss a dropped row that [`Versions::lacks_earlier`] does not
    /// reveal.
    dropped_to: i64,
}

/// Describes the lookups whose results a new version changes.
pub struct Superseded {
    pub times: Range<i64>,
    /// The indexed value of the preceding version. `None` if lookups are by key.
    pub found_by: Option<Arc<[u8]>>,
}

/// The time of a lookup or of a new version.
#[derive(Clone, Copy)]
pub struct At {
    pub time: i64,
    /// The nanoseconds after `time`, and a function that reads those of a stored version. If
    /// `None`, this time sorts after all versions in the same millisecond.
    pub exact: Option<(u32, NanosOf)>,
}

type NanosOf = fn(&[u8]) -> u32;

impl From<i64> for At {
    fn from(time: i64) -> At {
        At { time, exact: None }
    }
}

/// A new version of a key's row.
pub struct Change<'a> {
    pub key: &'a [u8],
    pub time: i64,
    /// `None` deletes the key.
    pub columns: Option<&'a [u8]>,
    /// The value by which lookups find the row. `None` if no lookup may find it.
    pub found_by: Option<&'a [u8]>,
    /// See [`streamgauge_aggregates::partial::Event::follows_gap`].
    pub follows_gap: bool,
    /// Like `follows_gap`, but only for this version, since a table's tasks send versions in any
    /// order.
    pub may_lack_earlier: bool,
    /// True if the record lacks the time field, so `time` is its Kafka timestamp.
    pub has_substitute_time: bool,
    /// The source partition, if the version comes directly from a record.
    pub partition: Option<i32>,
}

/// The result of one lookup in `Table::find_all`.
#[derive(Clone, Copy)]
pub enum Found<'t> {
    Row(Option<&'t [u8]>),
    /// Several keys have the value, so [`Table::rows_at`] must list the rows.
    Several,
}

/// The versions of a key, in the order of their times.
#[derive(Debug)]
pub(crate) struct Versions<X> {
    versions: VecDeque<Version>,
    lacks_earlier: bool,
    kept_ms: i64,
    bytes: usize,
    context: PhantomData<fn(&X)>,
}

#[derive(Debug)]
struct Version {
    time: i64,
    /// `None` if the key was deleted.
    columns: Option<Arc<[u8]>>,
    /// The value by which the index finds this version. In a table without an index, `Some` hides
    /// the version from lookups.
    indexed: Option<Arc<[u8]>>,
    /// The [`Change::partition`] of a deletion.
    deleted_in: Option<i32>,
}

impl<X: Clone + Debug + Send + 'static> Table<X> {
    pub fn new(is_by_key: bool, kept_ms: i64) -> Table<X> {
        Table {
            rows: Store::default(),
            is_by_key,
            kept_ms,
            index: Store::default(),
            has_ranges: false,
            has_gaps: false,
            written_from: None,
            dropped_to: i64::MIN,
        }
    }

    /// A table whose rows are found by encoded
    /// [`Interval`](streamgauge_logical_plan::expression::Interval)s.
    pub fn of_ranges(kept_ms: i64) -> Table<X> {
        Table {
            has_ranges: true,
            ..Table::new(false, kept_ms)
        }
    }

    pub fn put(&mut self, change: Change<'_>) {
        self.put_at(change.time.into(), change);
    }

    /// Adds a version. `at` is the change's time, optionally with nanoseconds.
    pub fn put_at(&mut self, at: At, change: Change<'_>) {
        let Change { key, time, .. } = change;
        self.has_gaps |= change.follows_gap;
        if change.has_substitute_time {
            self.note_substitute_time(time);
        }
        let indexed = match (self.is_by_key, change.found_by) {
            (false, found_by) => found_by,
            (true, Some(_)) => None,
            (true, None) => change.columns.and(Some(&[][..])),
        };
        let version = Version {
            time,
            columns: change.columns.map(Arc::from),
            indexed: indexed.map(Arc::from),
            deleted_in: change.partition.filter(|_| change.columns.is_none()),
        };
        if let Some(value) = version.indexed.as_ref().filter(|_| !self.is_by_key) {
            update_index(
                (&mut self.index, self.has_ranges),
                value,
                key,
                Keys::add_one,
            );
        }
        self.rows.update(key, |row| {
            row.lacks_earlier |=
                (self.has_gaps || change.may_lack_earlier) && row.versions.is_empty();
            row.kept_ms = self.kept_ms;
            // Drop later deletions from the same partition. A deletion has no time field, and its
            // timestamp may be later than the time of a record that follows it, which it must not
            // delete. Across partitions, times determine the order.
            let is_outdated = |last: &mut Version| {
                let partitions = last.deleted_in.zip(change.partition);
                last.columns.is_none() && last.time > time && partitions.is_none_or(|(a, b)| a == b)
            };
            while let Some(deletion) = row.versions.pop_back_if(is_outdated) {
                row.bytes -= deletion.bytes();
            }
            row.add_at(at, version);
        });
    }

    /// The lookups that a change will affect. Call this before adding the change. `None` if its
    /// columns equal those of the preceding version.
    pub fn superseded_by(&self, at: At, change: &Change<'_>) -> Option<Superseded> {
        let row = self.rows.get(change.key);
        let later = row.map_or(0, |it| it.versions.partition_point(|it| it.is_up_to(at)));
        let version = |at: usize| row?.versions.get(at);
        let before = later.checked_sub(1).and_then(version);
        (before.and_then(|it| it.columns.as_deref()) != change.columns).then(|| Superseded {
            times: at.time..version(later).map_or(i64::MAX, |next| next.time),
            found_by: before
                .and_then(|it| it.indexed.clone())
                .filter(|_| !self.is_by_key),
        })
    }

    /// Returns the time from which lookups are affected by adding or dropping a key's version at
    /// `time`, and the indexed values of the key's versions from then on. Call this before the
    /// change.
    pub fn affected_by(&self, key: &[u8], time: i64) -> (i64, Vec<Arc<[u8]>>) {
        let versions = self.rows.get(key).into_iter().flat_map(|it| &it.versions);
        let before = versions.clone().take_while(|it| it.time < time).count();
        let values = versions.skip(before.saturating_sub(1));
        let values = values.filter_map(|it| it.indexed.clone().filter(|_| !self.is_by_key));
        // A key's first version affects all earlier times, since earlier lookups may fall back to
        // it.
        let has_earlier = before > 0 && self.written_from.is_none_or(|from| from < time);
        (if has_earlier { time } else { i64::MIN }, values.collect())
    }

    /// True if a lookup of this value may need a version that was dropped here.
    pub fn may_have_dropped(&self, value: &[u8], time: At, late_at: i64) -> bool {
        let is_before =
            |row: &Versions<X>| row.versions.front().is_none_or(|it| !it.is_up_to(time));
        if time.time > late_at.saturating_sub(self.kept_ms) {
            return false;
        }
        // Without a row to check, use `dropped_to`: the index has no trace of a dropped version.
        match self.is_by_key.then(|| self.rows.get(value)) {
            Some(Some(row)) if !is_before(row) => false,
            Some(Some(row)) if row.lacks_earlier => true,
            _ => time.time < self.dropped_to,
        }
    }

    /// Notes that versions up to this time may have been dropped before a restart.
    pub fn note_restart(&mut self, time: i64) {
        self.dropped_to = time;
    }

    /// Notes that the table has a version with this substitute time, in any partition.
    pub fn note_substitute_time(&mut self, time: i64) {
        self.written_from = Some(self.written_from.map_or(time, |from| from.min(time)));
    }

    /// The columns of a key's last version up to this time.
    pub fn version_of(&self, key: &[u8], time: At) -> Option<&[u8]> {
        let version = self.version(self.rows.get(key)?, time)?;
        version
            .columns
            .as_deref()
            .filter(|_| version.is_up_to(time))
    }

    /// True if the key's last version exists and is not a deletion.
    pub fn has_row(&self, key: &[u8]) -> bool {
        let last = self.rows.get(key).and_then(|row| row.versions.back());
        last.is_some_and(|version| version.columns.is_some())
    }

    /// If a key's last version is a deletion, and the deleted row is later than `time`, returns the
    /// deletion's time. That row would hide a new version at `time`.
    pub fn deletion_of_later(&self, key: &[u8], time: i64) -> Option<i64> {
        let mut versions = self.rows.get(key)?.versions.iter().rev();
        let deletion = versions.next().filter(|last| last.columns.is_none())?;
        let deleted = versions.find(|version| version.columns.is_some())?;
        (deleted.time > time).then_some(deletion.time)
    }

    /// Drops a key's versions after `time`, stopping at a deletion or where `is_beaten` is false.
    pub fn drop_after(&mut self, key: &[u8], time: At, is_beaten: impl Fn(&[u8]) -> bool) {
        let Some(versions) = self.rows.get(key).map(|row| &row.versions) else {
            return;
        };
        let first = versions.partition_point(|version| version.is_up_to(time));
        let is_dropped = |it: &&Version| it.columns.as_deref().is_some_and(&is_beaten);
        let count = versions.range(first..).take_while(is_dropped).count();
        if count > 0 {
            self.rows.update(key, |row| {
                for version in row.versions.drain(first..first + count) {
                    row.bytes -= version.bytes();
                    version.leave((&mut self.index, self.has_ranges), key);
                }
            });
        }
    }

    /// The rows that a value finds as of a time, in the order of their keys.
    pub fn rows_at<'t>(&'t self, value: &'t [u8], time: At) -> impl Iterator<Item = &'t Arc<[u8]>> {
        let indexed = (!self.is_by_key).then(|| self.index.get(value)).flatten();
        let indexed = indexed.into_iter().flat_map(Keys::iter).map(|(key, _)| key);
        let keys = self.is_by_key.then_some(value).into_iter().chain(indexed);
        keys.filter_map(move |key| self.columns(self.rows.get(key)?, value, time))
    }

    /// The rows whose ranges contain `point` as of `time`, in key order.
    pub fn rows_around(&self, point: Point, time: At) -> impl Iterator<Item = &Arc<[u8]>> {
        let found = ranges::around(&self.index, point).into_iter();
        found.filter_map(move |(key, range)| self.columns(self.rows.get(key)?, range, time))
    }

    /// If the table has ranges but none in `domain`, returns the domain of one of them.
    pub fn other_domain(&self, domain: Domain) -> Option<Domain> {
        ranges::other_domain(&self.index, domain)
    }

    /// Looks up each value as of its time. Each step loops over all values, so that their cache
    /// misses overlap.
    pub fn find_all(&self, values: &[&[u8]], times: &[At]) -> Vec<Found<'_>> {
        let entries = match self.is_by_key {
            true => Vec::new(),
            false => self.index.get_all(values),
        };
        let indexed = Vec::from_iter(entries.iter().map(|keys| match keys {
            Some(Keys::One(key, _)) => &**key,
            _ => &[],
        }));
        let rows = (self.rows).get_all(if self.is_by_key { values } else { &indexed });
        for row in rows.iter().flatten() {
            black_box(row.versions.back().map(|last| last.time));
        }
        let lookups = rows.into_iter().zip(values.iter().zip(times)).enumerate();
        let found = Vec::from_iter(lookups.map(|(at, (row, (value, time)))| {
            if let Some(Some(Keys::Many(..))) = entries.get(at) {
                return Found::Several;
            }
            Found::Row(row.and_then(|row| Some(&**self.columns(row, value, *time)?)))
        }));
        for found in &found {
            if let Found::Row(Some(columns)) = found {
                black_box(columns.first().copied());
            }
        }
        found
    }

    /// The columns of a row as of a time, if `value` finds them.
    #[inline]
    fn columns<'t>(&self, row: &'t Versions<X>, value: &[u8], time: At) -> Option<&'t Arc<[u8]>> {
        let version = self.version(row, time)?;
        let is_found = version.indexed.as_deref() == (!self.is_by_key).then_some(value);
        version.columns.as_ref().filter(|_| is_found)
    }

    #[inline]
    fn version<'t>(&self, row: &'t Versions<X>, time: At) -> Option<&'t Version> {
        let later = row
            .versions
            .partition_point(|version| version.is_up_to(time));
        // Skip leading deletions, so that the result does not depend on whether they have expired.
        if self.written_from.is_some_and(|from| time.time < from)
            && row.versions.range(..later).all(|it| it.columns.is_none())
        {
            return row.versions.get(later);
        }
        let is_known = later > 0 || row.lacks_earlier;
        row.versions
            .get(later.saturating_sub(1))
            .filter(|_| is_known)
    }

    /// Drops the versions that were replaced long enough ago. See [`Store::expire_some`].
    pub fn forget(&mut self, late_at: i64) -> bool {
        self.rows.expire_some(late_at, |key, row| {
            let Some(version) = row.versions.pop_front() else {
                return;
            };
            row.lacks_earlier = version.columns.is_some();
            let ended_at = match row.versions.front() {
                _ if version.columns.is_none() => version.time,
                Some(next) if !self.is_by_key => next.time,
                _ => i64::MIN,
            };
            self.dropped_to = self.dropped_to.max(ended_at);
            row.bytes -= version.bytes();
            version.leave((&mut self.index, self.has_ranges), key);
        })
    }

    /// Appends the part of the state that belongs to no key.
    pub fn encode_head(&self, out: &mut Vec<u8>) {
        put_bool(out, self.has_gaps);
        put_signed(out, self.written_from.unwrap_or(i64::MAX));
    }

    pub fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        self.has_gaps = reader.bool()?;
        self.written_from = Some(reader.signed()?).filter(|from| *from < i64::MAX);
        Ok(())
    }

    /// Applies `change` to the index entry of each version of a key.
    fn change_index(&mut self, key: &[u8], change: fn(&mut Keys, &[u8])) {
        let row = (!self.is_by_key).then(|| self.rows.get(key)).flatten();
        let versions = row.into_iter().flat_map(|row| &row.versions);
        for value in versions.filter_map(|version| version.indexed.as_deref()) {
            update_index((&mut self.index, self.has_ranges), value, key, change);
        }
    }
}

/// Applies `change` to the index entries for `value`, the indexed value of one version of `key`.
fn update_index(
    (index, has_ranges): (&mut Store<Keys>, bool),
    value: &[u8],
    key: &[u8],
    change: fn(&mut Keys, &[u8]),
) {
    let mut update = |value: &[u8], entry: &[u8]| index.update(value, |keys| change(keys, entry));
    match has_ranges {
        true => ranges::entries(value, key, update),
        false => update(value, key),
    }
}

impl<X: Clone + Debug + Send + 'static> AnyStore<X> for Table<X> {
    forward!(rows: deadline, expiry, knows_changes, early_bytes, save, finish_restore);

    fn size(&self) -> StateSize {
        self.rows.size()
    }

    fn reserved_bytes(&self) -> usize {
        let of_index = self.index.is_cached().then(|| self.index.reserved_bytes());
        self.rows.reserved_bytes() + of_index.unwrap_or(0)
    }

    fn begin_save(&mut self, extent: Extent) {
        self.rows.begin_save(extent);
    }

    fn restore(&mut self, context: &X, item: &[u8]) -> Result<(), CodecError> {
        let key = Reader::new("snapshot of a key", item).bytes()?;
        self.change_index(key, Keys::remove);
        self.rows.restore(context, item)?;
        self.change_index(key, Keys::add_one);
        Ok(())
    }

    fn attach(&mut self, context: &X, backing: &Backing) {
        self.rows.attach(context, &backing.child(ROWS));
        self.index.attach(&(), &backing.child(INDEX));
    }

    fn cached(&self) -> Cached {
        let of_index = Cached {
            cells: 0,
            logical_bytes: 0,
            ..self.index.cached()
        };
        self.rows.cached() + of_index
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        self.rows.caches(visit);
        self.index.caches(visit);
    }
}

impl Version {
    #[inline]
    fn is_up_to(&self, at: At) -> bool {
        match at.exact {
            Some((nanos, nanos_of)) if self.time == at.time => {
                self.columns.as_deref().map_or(0, nanos_of) <= nanos
            }
            _ => self.time <= at.time,
        }
    }

    /// Takes this version of a key out of the index.
    fn leave(self, index: (&mut Store<Keys>, bool), key: &[u8]) {
        if let Some(value) = self.indexed {
            update_index(index, &value, key, Keys::remove);
        }
    }

    fn bytes(&self) -> usize {
        let columns = self
            .columns
            .as_ref()
            .map_or(0, |columns| columns.len() + 32);
        size_of::<Version>() + columns + self.indexed.as_ref().map_or(0, |value| value.len() + 192)
    }
}

impl<X> Default for Versions<X> {
    fn default() -> Versions<X> {
        Versions {
            versions: VecDeque::new(),
            lacks_earlier: false,
            kept_ms: 0,
            bytes: 0,
            context: PhantomData,
        }
    }
}

impl<X> Versions<X> {
    fn add(&mut self, version: Version) {
        self.add_at(version.time.into(), version);
    }

    fn add_at(&mut self, time: At, version: Version) {
        self.bytes += version.bytes();
        if self.versions.is_empty() {
            self.versions.reserve_exact(1);
        }
        let at = self.versions.partition_point(|other| other.is_up_to(time));
        self.versions.insert(at, version);
    }
}

impl<X: Clone + Debug + Send + 'static> Cell for Versions<X> {
    type Context = X;

    fn timers(&self) -> Option<Timers> {
        let first = self.versions.front()?;
        let needless_from = match first.columns {
            None => Some(first.time),
            Some(_) => self.versions.get(1).map(|next| next.time),
        };
        Some(Timers {
            deadline: None,
            expiry: needless_from.map(|time| time.saturating_add(self.kept_ms)),
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.lacks_earlier);
        put_signed(out, self.kept_ms);
        put_unsigned(out, self.versions.len() as u64);
        for version in &self.versions {
            put_signed(out, version.time);
            put_optional_bytes(out, version.columns.as_deref());
            // A deletion has no indexed value, so that field stores its partition instead.
            let partition = version.deleted_in.map(i32::to_be_bytes);
            let partition = partition.as_ref().map(|it| &it[..]);
            put_optional_bytes(out, version.indexed.as_deref().or(partition));
        }
    }

    fn decode(_: &X, reader: &mut Reader<'_>) -> Result<Versions<X>, CodecError> {
        let mut row = Versions {
            lacks_earlier: reader.bool()?,
            kept_ms: reader.signed()?,
            ..Versions::default()
        };
        for _ in 0..reader.count()? {
            let (time, columns) = (reader.signed()?, reader.optional_bytes()?);
            let last = reader.optional_bytes()?;
            let partition = last.filter(|_| columns.is_none());
            row.add(Version {
                time,
                columns: columns.map(Arc::from),
                indexed: columns.and(last).map(Arc::from),
                deleted_in: partition.and_then(|it| it.try_into().ok().map(i32::from_be_bytes)),
            });
        }
        Ok(row)
    }
}

#[cfg(test)]
mod tests {
    use super::{Change, Table};

    #[test]
    fn the_expiry_of_a_leading_deletion_changes_no_lookup() {
        let mut table = Table::<()>::new(true, 0);
        for (time, columns) in [(76, None), (110, Some(&b"row"[..]))] {
            table.put(Change {
                key: b"a",
                time,
                columns,
                found_by: Some(b"a"),
                follows_gap: false,
                may_lack_earlier: false,
                has_substitute_time: columns.is_some(),
                partition: None,
            });
        }
        for watermark in [0, 100] {
            table.forget(watermark);
            assert_eq!(table.rows_at(b"a", 109.into()).count(), 1, "{watermark}");
        }
    }
}
