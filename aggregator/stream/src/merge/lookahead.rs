//! Checks whether a job with a TTL can get back under a state limit by applying more batches.
//!
//! Only the waiting batches can advance the watermark that expires the state. So they are *drained*
//! (applied despite the limit) up to one after which all current keys have expired, provided that
//! fewer keys remain afterwards.
//!
//! The remaining keys are estimated by sampling. A drain may still end above the limit, as when
//! other state grows too. Each further drain must leave half as many keys, so draining terminates.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{Event, OffsetRange, Partial, PartialHeader, RowBytes};
use streamgauge_common::codec::CodecError;
use streamgauge_physical_plan::tree::{Edge, Stages, Tree};
use streamgauge_protocol::batch::BatchRecords;

use super::{Merger, decode_batch};
use crate::operators::exchange::format::{Item, Record, is_exchange_record, items};

/// The key count is exact up to about this many keys. Above that, its error is about 2 %.
const SAMPLE_KEYS: usize = 4_096;

/// A summary of the waiting batches, used to decide whether to drain them.
#[derive(Debug)]
pub struct Lookahead {
    /// The latest offset range in the waiting batches, by source partition.
    offset_ranges: BTreeMap<i32, OffsetRange>,
    /// How far the watermark must pass the time of a key for it to expire.
    lifetime_ms: i64,
    /// The latest event time of the keys in the state, as estimated from the watermark.
    held_to: i64,
    /// The maximum of `held_to` and the event times of the waiting rows.
    newest: i64,
    /// The latest time of each sampled key, by its hash. Old keys that cannot matter are dropped.
    keys: HashMap<u64, i64>,
    /// The batches must leave fewer sampled keys than this.
    keys_max: usize,
    /// A key is sampled if its hash has none of these bits.
    mask: u64,
    hasher: RandomState,
    stages: Option<Arc<Stages>>,
}

impl Merger {
    /// Starts a lookahead. Call this when a batch must wait. `None` if no TTL will free state.
    pub fn look_ahead(&self) -> Option<Lookahead> {
        let (held, lifetime_ms) = self.operator.expiring_keys()?;
        let wanted = held.checked_shr(self.budget.drains).filter(|it| *it > 0)?;
        let shift = (wanted / SAMPLE_KEYS).checked_ilog2().unwrap_or(0);
        let disorder_ms = self.job.max_out_of_orderness_ms;
        let held_to = self.watermark.saturating_add(disorder_ms).saturating_add(1);
        Some(Lookahead {
            offset_ranges: BTreeMap::new(),
            lifetime_ms: lifetime_ms.saturating_add(self.job.allowed_lateness_ms),
            held_to,
            newest: held_to,
            keys: HashMap::new(),
            keys_max: wanted >> shift,
            mask: (1 << shift) - 1,
            hasher: RandomState::default(),
            stages: self.job.stages.clone(),
        })
    }

    /// Adds the next waiting batch to `ahead`. Returns true if it is worth
    /// [draining](Merger::set_draining) the waiting batches up to this one.
    pub fn is_worth_draining(&self, batch: &Bytes, ahead: &mut Lookahead) -> bool {
        let Ok(records) = BatchRecords::open(batch, self.config.decompressed_bytes_max) else {
            return false;
        };
        let records = records.iter().map_while(Result::ok);
        let values = Vec::from_iter(records.map(|record| record.value.unwrap_or_default()));
        let Some(tree) = self.job.tree.as_ref() else {
            return false;
        };
        // Ignore decoding errors here: a corrupt batch is reported when it is applied.
        let watermark = if values.first().is_some_and(|it| is_exchange_record(it)) {
            let is_whole = values
                .iter()
                .all(|it| ahead.add_exchanged(tree, it).is_ok());
            let values = values.iter().copied().map(Some);
            (self.watermark_after_exchanged(values, &mut ahead.offset_ranges)).filter(|_| is_whole)
        } else {
            let header = ahead.add_batch(tree, &values).ok();
            header.map(|header| self.watermark_ahead(header, &mut ahead.offset_ranges))
        };
        let Some(watermark) = watermark else {
            return false;
        };
        ahead.leaves_fewer_keys(watermark) && self.frees_state(watermark) && self.may_drain()
    }
}

impl Lookahead {
    /// The watermark at which all keys have expired, including those of the waiting batches.
    pub fn expires_at(&self) -> i64 {
        self.newest.saturating_add(self.lifetime_ms)
    }

    fn add_batch(&mut self, tree: &Tree, values: &[&[u8]]) -> Result<PartialHeader, CodecError> {
        let (header, _, partials) = decode_batch(values)?;
        for partial in partials {
            match partial {
                Partial::Rows(rows) => {
                    for row in rows.iter() {
                        self.add_row(&row?);
                    }
                }
                Partial::Events(events) => {
                    for event in events.iter() {
                        self.add_event(tree, &event?);
                    }
                }
                Partial::LateCandidate(candidate) => self.add_row(&candidate.row),
                Partial::OutOfOrderEvent(it) => self.add_event(tree, &it.event()),
                Partial::DeadLetter(_) => {}
            }
        }
        Ok(header)
    }

    fn add_row(&mut self, row: &RowBytes<'_>) {
        self.add_key(row.group, row.pane.max_timestamp());
    }

    fn add_exchanged(&mut self, tree: &Tree, record: &[u8]) -> Result<(), CodecError> {
        for item in items(Record::decode(record)?.items) {
            match Item::decode(item?)? {
                Item::Row(row) => {
                    let (node, side) = (row.node, row.side);
                    self.add_columns(tree, Some(Edge { node, side }), (row.position, row.columns));
                }
                Item::Partial(_, row) | Item::Labelled(row) => self.add_row(&row),
                Item::Event(event) => self.add_event(tree, &event),
                Item::Whole(_)
                | Item::Source(..)
                | Item::SubstituteTime { .. }
                | Item::Barrier(_) => {}
            }
        }
        Ok(())
    }

    fn add_event(&mut self, tree: &Tree, event: &Event<'_>) {
        let row = (event.position, event.payload);
        let (input, columns) = tree.row_of(row, self.stages.as_deref());
        self.add_columns(tree, input, (event.position, columns));
    }

    fn add_columns(&mut self, tree: &Tree, input: Option<Edge>, row: (Position, &[u8])) {
        let mut key = Vec::new();
        let has_key = tree.state_key(input, row, &mut key);
        self.add_key(if has_key { &key } else { row.1 }, row.0.event_time);
    }

    fn add_key(&mut self, key: &[u8], time: i64) {
        self.newest = self.newest.max(time);
        let hash = self.hasher.hash_one(key);
        if hash & self.mask != 0 {
            return;
        }
        let latest = self.keys.entry(hash).or_insert(time);
        *latest = time.max(*latest);
        if self.keys.len() > 2 * self.keys_max {
            let mut keys = Vec::from_iter(self.keys.drain());
            keys.select_nth_unstable_by_key(self.keys_max, |(_, time)| std::cmp::Reverse(*time));
            self.keys.extend(keys.into_iter().take(self.keys_max));
        }
    }

    fn leaves_fewer_keys(&self, watermark: i64) -> bool {
        let is_left = |time: &&i64| time.saturating_add(self.lifetime_ms) > watermark;
        !is_left(&&self.held_to) && self.keys.values().filter(is_left).count() < self.keys_max
    }
}
