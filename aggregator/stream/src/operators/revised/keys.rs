//! The step `Latest`: keeps the last record of each key of the source, and turns an upsert into the
//! retraction of that record's rows and the insertion of the new one's.
//!
//! ```text
//! cell   records: count, each: timestamp signed | partition, offset signed | expiry signed
//!                              | rows: count, each: event time signed | group bytes
//! ```
//!
//! A rollup that packs its source's results has each cell as a value in [`Blocks`] instead.

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::Upsert;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::codec::{
    CodecError, Reader, put_bytes, put_optional_bytes, put_signed, put_unsigned,
};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::upserts::UpsertKey;

use super::rows::RowId;
use crate::state::blocks::{Blocks, end_of_block};
use crate::state::sst::key_digest;
use crate::state::store::{Cell, Functions, Store, Timers};

#[derive(Debug)]
pub(super) struct LatestKeys {
    pub store: Store<Records>,
    /// Set if keys are packed: their blocks, and the rollup's windows, which decide when a block
    /// expires.
    pub packed: Option<(Blocks, WindowAssigner)>,
    key: UpsertKey,
}

/// The row that an upsert inserts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Insert<'a> {
    pub group: &'a [u8],
    /// The watermark from which the row is no longer needed.
    pub expiry: i64,
}

/// The parts of an inserted row that are needed to retract it.
#[derive(Debug)]
pub struct Inserted {
    pub id: RowId,
    pub group: Box<[u8]>,
}

/// The effect of an upsert.
#[derive(Debug, Default)]
pub struct Changes {
    pub retracted: Vec<Inserted>,
    pub inserted: Option<RowId>,
    /// True if the upsert replaces a record that is in the state.
    pub was_known: bool,
}

/// The last records of a key. Only sessions with `key: group` have several.
#[derive(Debug, Default)]
pub(super) struct Records(SmallVec<Record, 1>);

#[derive(Debug)]
struct Record {
    timestamp: i64,
    partition: i32,
    offset: i64,
    expiry: i64,
    rows: Vec<Inserted>,
    /// The memory of the rows.
    bytes: usize,
}

impl LatestKeys {
    pub fn new(job: &Plan, key: UpsertKey) -> LatestKeys {
        LatestKeys {
            store: Store::default(),
            packed: (job.packs_upserts()).then(|| (Blocks::default(), job.windows())),
            key,
        }
    }

    fn update<T>(
        &mut self,
        key: &[u8],
        timestamp: i64,
        change: impl FnOnce(&mut Records) -> T,
    ) -> Result<T, CodecError> {
        let Some((blocks, windows)) = &mut self.packed else {
            return Ok(self.store.update(key, change));
        };
        let (name, end) = (key_digest(key), end_of_block(timestamp));
        let decode = |it: Vec<u8>| Records::decode(&Functions::new(), &mut Reader::new("key", &it));
        let mut records = blocks
            .remove(end, &name)
            .map(decode)
            .transpose()?
            .unwrap_or_default();
        let outcome = change(&mut records);
        // Add 1 ms: the block's event times are at most `window_end`, which follows the record
        // timestamp.
        let expiry = || end.saturating_add(1).saturating_add(windows.reach_ms());
        if !records.0.is_empty() {
            blocks.append((end, expiry), &name, |out| records.encode(out));
        }
        Ok(outcome)
    }

    /// True if a record replaces the one with its key, whatever their timestamps.
    pub fn has_one_per_key(&self) -> bool {
        self.key == UpsertKey::Key
    }

    /// Applies an upsert. Returns `None` if a later record has already replaced it. A record
    /// without a row is kept only if `keeps_empty`.
    pub fn upsert(
        &mut self,
        position: Position,
        upsert: &Upsert<'_>,
        insert: Option<Insert<'_>>,
        keeps_empty: bool,
    ) -> Result<Option<Changes>, CodecError> {
        let mut key = Vec::new();
        put_optional_bytes(&mut key, upsert.key);
        match (upsert.key, self.key) {
            // A keyless record comes from a client and replaces nothing, so key it by position.
            (None, _) => position.encode(&mut key),
            (Some(_), UpsertKey::KeyAndTimestamp) => put_signed(&mut key, upsert.timestamp),
            (Some(_), UpsertKey::Key | UpsertKey::Session) => {}
        }
        let replaced = match self.key {
            UpsertKey::Session => upsert.replaces_from..=upsert.timestamp,
            UpsertKey::Key | UpsertKey::KeyAndTimestamp => i64::MIN..=i64::MAX,
        };
        self.update(&key, upsert.timestamp, |Records(records)| {
            let is_replaced = |record: &Record| replaced.contains(&record.timestamp);
            let order = |record: &Record| {
                (record.partition == position.partition)
                    .then(|| record.offset.cmp(&position.offset))
            };
            let is_later = |record: &Record| order(record).is_some_and(|order| order.is_gt());
            if records
                .iter()
                .any(|record| is_replaced(record) && is_later(record))
            {
                return None;
            }
            let mut changes = Changes::default();
            let mut record = Record::new(position, upsert.timestamp);
            while let Some(at) = records.iter().position(is_replaced) {
                let earlier = records.remove(at);
                changes.was_known = true;
                match order(&earlier).is_some_and(|order| order.is_eq()) {
                    // With `unnest`, this is another row of the same record.
                    true => record = earlier,
                    false => changes.retracted.extend(earlier.rows),
                }
            }
            if let Some(insert) = insert {
                record.expiry = match record.rows.is_empty() {
                    true => insert.expiry,
                    false => record.expiry.max(insert.expiry),
                };
                changes.inserted = Some(record.add(position.event_time, insert.group));
            }
            if keeps_empty || !record.rows.is_empty() {
                records.push(record);
            }
            Some(changes)
        })
    }

    /// Drops the records that have expired at `time`. `kept_until` gives a later time for a row
    /// that is still in use. See [`Store::expire_some`].
    pub fn forget(&mut self, time: i64, kept_until: impl Fn(&Inserted) -> Option<i64>) -> bool {
        if let Some((blocks, _)) = &mut self.packed {
            return blocks.expire_some(time);
        }
        self.store.expire_some(time, |_, Records(records)| {
            records.retain_mut(|record| {
                if record.expiry <= time {
                    let until = record.rows.iter().filter_map(&kept_until).max();
                    record.expiry = until.unwrap_or(record.expiry);
                }
                record.expiry > time
            });
        })
    }
}

impl Record {
    fn new(position: Position, timestamp: i64) -> Record {
        Record {
            timestamp,
            partition: position.partition,
            offset: position.offset,
            expiry: timestamp,
            rows: Vec::new(),
            bytes: 0,
        }
    }

    fn add(&mut self, event_time: i64, group: &[u8]) -> RowId {
        let id = RowId {
            position: Position {
                event_time,
                partition: self.partition,
                offset: self.offset,
            },
            index: self.rows.len() as u64,
        };
        if self.rows.is_empty() {
            self.rows.reserve_exact(1);
        }
        let group = Box::<[u8]>::from(group);
        self.bytes += size_of::<Inserted>() + group.len() + 16;
        self.rows.push(Inserted { id, group });
        id
    }
}

impl Cell for Records {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let expiry = self.0.iter().map(|record| record.expiry).min()?;
        Some(Timers {
            deadline: None,
            expiry: Some(expiry),
        })
    }

    fn bytes(&self) -> usize {
        let spilled = self.0.len().saturating_sub(1) * size_of::<Record>();
        spilled + self.0.iter().map(|record| record.bytes).sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.0.len() as u64);
        for record in &self.0 {
            for number in [
                record.timestamp,
                record.partition.into(),
                record.offset,
                record.expiry,
            ] {
                put_signed(out, number);
            }
            put_unsigned(out, record.rows.len() as u64);
            for row in &record.rows {
                put_signed(out, row.id.position.event_time);
                put_bytes(out, &row.group);
            }
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Records, CodecError> {
        let mut records = Records::default();
        for _ in 0..reader.count()? {
            let mut record = Record {
                timestamp: reader.signed()?,
                partition: reader.signed32()?,
                offset: reader.signed()?,
                expiry: reader.signed()?,
                rows: Vec::new(),
                bytes: 0,
            };
            for _ in 0..reader.count()? {
                record.add(reader.signed()?, reader.bytes()?);
            }
            records.0.push(record);
        }
        Ok(records)
    }
}
