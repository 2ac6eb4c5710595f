//! Tables: the versions of each key, for lookups as of a tuple's time.
//!
//! A version is kept until the next one is so old that no tuple is expected before it. A tuple that
//! is older than all versions of a key finds nothing, unless earlier versions may have existed.
//! Then the oldest known one stands in for them. That is so if
//!
//! - they were dropped here,
//! - compaction had removed records before the key's first one was read, or
//! - the table has no event times of its own, and was written only after the tuple's time.

use std::collections::{BTreeMap, VecDeque};
use std::hint::black_box;
use std::sync::Arc;

use super::join::{Side, encode_key, is_pair};
use crate::compiled::flow::tuple::Tuple;
use crate::compiled::flow::{Flow, JoinStage, TableChange};
use crate::engine::merge::store::{Cell, Store, Timers};
use crate::types::codec::{
    CodecError, Reader, put_bool, put_optional_bytes, put_signed, put_unsigned,
};
use crate::windowing::partial::Event;

/// See the top of this file.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub rows: Store<Versions>,
    index: Index,
    has_gaps: bool,
    /// The earliest of the times that stand in for missing event times.
    written_from: Option<i64>,
}

/// For a join on other columns than the key: which keys have versions with which values, and how
/// many. Snapshots do not have this.
type Index = BTreeMap<(Arc<[u8]>, Box<[u8]>), usize>;

/// The versions of a key, in the order of their times.
#[derive(Debug, Default)]
pub(super) struct Versions {
    versions: VecDeque<Version>,
    lacks_earlier: bool,
    /// How far behind the watermark tuples are expected.
    kept_ms: i64,
    bytes: usize,
}

#[derive(Debug)]
struct Version {
    time: i64,
    /// `None` if the key was deleted.
    columns: Option<Arc<[u8]>>,
    /// The value by which the index finds this version.
    indexed: Option<Arc<[u8]>>,
}

impl Table {
    /// Takes a version. If its join key cannot be computed, nothing will find it.
    pub fn put(
        &mut self,
        flow: &Flow,
        stage: &JoinStage,
        event: &Event<'_>,
        change: &TableChange<'_>,
    ) -> Result<(), String> {
        let time = event.position.event_time;
        self.has_gaps |= event.follows_gap;
        if change.has_substitute_time {
            self.written_from = Some(self.written_from.map_or(time, |from| from.min(time)));
        }
        let columns = change.columns.map(Arc::from);
        let mut value = Vec::new();
        let has_value = match columns.clone().filter(|_| !stage.is_by_record_key) {
            Some(columns) => stage.right_key.encode(
                &flow.columns_of(&Tuple::new(event.position, columns)).row,
                &mut value,
            ),
            None => Ok(false),
        };
        let indexed = (has_value == Ok(true)).then(|| Arc::from(value));
        let version = Version {
            time,
            columns,
            indexed,
        };
        version.enter(change.key, &mut self.index);
        self.rows.update(change.key, |row| {
            row.lacks_earlier |= self.has_gaps && row.versions.is_empty();
            row.kept_ms = stage.delay_ms + flow.grace_ms().unwrap_or(0);
            // A deletion has no time field, and its timestamp may be later than the time of what
            // follows it. It must not delete that.
            let is_outdated = |last: &mut Version| last.columns.is_none() && last.time > time;
            while let Some(deletion) = row.versions.pop_back_if(is_outdated) {
                row.bytes -= deletion.bytes();
            }
            row.add(version);
        });
        has_value.map(drop)
    }

    /// Passes on a tuple with each row that fits. The table is the input with the number `input`.
    /// Returns whether the table has a row with the tuple's key; `None` if that key is NULL.
    pub fn look_up(
        &self,
        flow: &Flow,
        input: usize,
        tuple: &Tuple,
        value: &mut Vec<u8>,
        pass_on: &mut impl FnMut(Tuple),
    ) -> Result<Option<bool>, String> {
        let stage = &flow.joins[input - 1];
        let mut is_found = None;
        let mut is_alone = stage.kind.keeps_left();
        if encode_key(flow, stage, Side::Left, tuple, value)? {
            is_found = Some(false);
            let indexed: Option<Arc<[u8]>> = (!stage.is_by_record_key).then(|| value[..].into());
            let by_index = indexed.iter().flat_map(|value| {
                let entries = self.index.range((Arc::clone(value), Box::default())..);
                entries.map_while(move |((other, key), _)| (other == value).then_some(&**key))
            });
            let keys = by_index.chain(stage.is_by_record_key.then_some(&value[..]));
            let versions = keys.filter_map(|key| self.version(self.rows.get(key)?, tuple.time()));
            let versions = versions.filter(|version| version.indexed == indexed);
            for columns in versions.filter_map(|version| version.columns.clone()) {
                is_found = Some(true);
                let pair = tuple.clone().with_part(input, columns);
                if is_pair(flow, stage, &pair)? {
                    is_alone = false;
                    pass_on(pair);
                }
            }
        }
        if is_alone {
            pass_on(tuple.clone());
        }
        Ok(is_found)
    }

    /// The columns of the row with each key, as of each time.
    pub fn rows_at(&self, keys: &[&[u8]], times: impl Iterator<Item = i64>) -> Vec<Option<&[u8]>> {
        // The short loops only read into the cache what the next one needs.
        let rows = self.rows.get_all(keys);
        for row in rows.iter().flatten() {
            black_box(row.versions.back().map(|last| last.time));
        }
        let found = rows.into_iter().zip(times);
        let found = found.map(|(row, time)| self.version(row?, time)?.columns.as_deref());
        let found = Vec::from_iter(found);
        for columns in found.iter().flatten() {
            black_box(columns.first().copied());
        }
        found
    }

    fn version<'t>(&self, row: &'t Versions, time: i64) -> Option<&'t Version> {
        let later = row.versions.partition_point(|version| version.time <= time);
        let is_known =
            later > 0 || row.lacks_earlier || self.written_from.is_some_and(|from| time < from);
        row.versions
            .get(later.saturating_sub(1))
            .filter(|_| is_known)
    }

    /// Drops the versions that were replaced long enough ago.
    pub fn forget(&mut self, late_at: i64) {
        self.rows.expire(late_at, |key, row| {
            let Some(version) = row.versions.pop_front() else {
                return;
            };
            row.lacks_earlier = version.columns.is_some();
            row.bytes -= version.bytes();
            let Some(entry) = version.indexed.map(|value| (value, Box::from(key))) else {
                return;
            };
            match self.index.get_mut(&entry) {
                Some(count @ 2..) => *count -= 1,
                _ => _ = self.index.remove(&entry),
            }
        });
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

    pub fn rebuild_index(&mut self) {
        for (key, row) in self.rows.iter() {
            for version in &row.versions {
                version.enter(key, &mut self.index);
            }
        }
    }
}

impl Version {
    fn enter(&self, key: &[u8], index: &mut Index) {
        if let Some(value) = &self.indexed {
            *index.entry((Arc::clone(value), key.into())).or_default() += 1;
        }
    }

    fn bytes(&self) -> usize {
        let columns = self
            .columns
            .as_ref()
            .map_or(0, |columns| columns.len() + 32);
        size_of::<Version>() + columns + self.indexed.as_ref().map_or(0, |value| value.len() + 128)
    }
}

impl Versions {
    fn add(&mut self, version: Version) {
        self.bytes += version.bytes();
        if self.versions.is_empty() {
            self.versions.reserve_exact(1);
        }
        let at = self
            .versions
            .partition_point(|other| other.time <= version.time);
        self.versions.insert(at, version);
    }
}

impl Cell for Versions {
    type Context = Flow;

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
            put_optional_bytes(out, version.indexed.as_deref());
        }
    }

    fn decode(_: &Flow, reader: &mut Reader<'_>) -> Result<Versions, CodecError> {
        let mut row = Versions {
            lacks_earlier: reader.bool()?,
            kept_ms: reader.signed()?,
            ..Versions::default()
        };
        for _ in 0..reader.count()? {
            row.add(Version {
                time: reader.signed()?,
                columns: reader.optional_bytes()?.map(Arc::from),
                indexed: reader.optional_bytes()?.map(Arc::from),
            });
        }
        Ok(row)
    }
}
