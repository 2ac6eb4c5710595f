//! Decides what compaction retains of each frame, by the rules of Kafka's `Cleaner`.
//!
//! - A record stays if it is the newest of its key. Records without a key go.
//! - Records of aborted transactions go at once. A batch of a committed transaction becomes a batch
//!   outside of transactions, so that nobody needs the marker to know its end.
//! - Deletions (records without a value) and markers stay for `delete.retention.ms` after they were
//!   first compacted. The batch's header says when that time ends. So a reader that begins at the
//!   start hears of a deletion if it is not slower. They also stay until all replicas have
//!   compacted their logs past them ([`Bounds::deletions_to`]): any other replica could still have
//!   what they end, and keep it for ever.
//! - The last five batches of each known producer stay, maybe without records, since it may send
//!   any of them again. Whoever knows the producer from the log alone then still tells duplicates
//!   from new batches. Kafka keeps only the last one.
//! - The last frame with a time stays, too, maybe without records. A new leader goes on from there
//!   if the topic has append times.
//! - The last batch stays, maybe without records, since clients read only up to the last batch that
//!   they get.
//!
//! [`Bounds::deletions_to`]: super::Bounds::deletions_to

use std::cell::Cell;
use std::collections::HashMap;

use bytes::Bytes;
use streamgauge_protocol::batch::repack::retain;
use streamgauge_protocol::batch::retain::{emptied, without_transaction};
use streamgauge_protocol::batch::{
    BATCH_HEADER_BYTES, BatchHeader, GAP_KIND, Pieces, ReadError, RecordRef,
};
use streamgauge_protocol::memory::Wait;

use super::keys::Keys;
use super::{Bounds, CompactionSettings, Deletions};
use crate::aborted::AbortedTransaction;
use crate::producer_state::LastBatch;

/// The minimum retry delay for removing expired tombstones that another replica still needs.
const RETRY_MS_MIN: i64 = 10_000;

/// How compaction treats an internal entry, which is one that never had records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalFate {
    /// Always retained, because replicas that catch up need it.
    Stays,
    /// Carries a timestamp. Retained until a later frame carries one.
    SaysTime,
    Goes,
    /// Carries a complete state. Retained until the next `SaysState` frame replaces it.
    SaysState,
}

/// Classifies an internal frame by its kind and payload.
pub type InternalRule = fn(u8, &[u8]) -> InternalFate;

/// What compaction retains of a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Left {
    All,
    /// The frame is replaced by this batch, which covers the same offsets.
    Part(Bytes),
    Nothing,
}

/// Identifies a source frame by its segment's base offset and its position in that segment.
pub type FrameId = (i64, u64);

/// The compaction rules, with the state that they collect while the log is scanned.
pub struct Rules {
    pub keys: Keys,
    /// The key map covers all records below this offset. Later records are retained.
    pub known_to: i64,
    now_ms: i64,
    delete_retention_ms: i64,
    internal: InternalRule,
    producers: HashMap<i64, LastBatch>,
    /// Tombstones and transaction markers at or above this offset are retained.
    deletions_to: i64,
    /// First and last offset of each aborted transaction, by producer.
    aborted: HashMap<i64, Vec<(i64, i64)>>,
    /// The offset of each producer's last marker in the part that was not compacted before.
    ended: HashMap<i64, i64>,
    /// The last scanned frame that carries a timestamp.
    last_time: Option<FrameId>,
    /// The last scanned `SaysState` frame.
    last_state: Option<FrameId>,
    /// The last scanned frame that is not internal, and so occupies offsets.
    last_batch: Option<FrameId>,
    /// Whether the keys of at least one whole batch are in the key map.
    has_keys: bool,
    /// The latest delete horizon among the retained tombstones.
    last_horizon_ms: Cell<Option<i64>>,
}

impl Rules {
    pub fn new(keys: Keys, known_to: i64, settings: &CompactionSettings, bounds: Bounds) -> Self {
        Self {
            keys,
            known_to,
            now_ms: bounds.now_ms,
            delete_retention_ms: settings.delete_retention_ms,
            internal: settings.internal,
            producers: bounds.producers,
            deletions_to: bounds.deletions_to,
            aborted: HashMap::new(),
            ended: HashMap::new(),
            last_time: None,
            last_state: None,
            last_batch: None,
            has_keys: false,
            last_horizon_ms: Cell::new(None),
        }
    }

    /// When the tombstones retained so far expire, if there are any.
    pub(super) fn deletions(&self) -> Deletions {
        let last_ms = self.last_horizon_ms.get();
        last_ms.map_or(Deletions::None, Deletions::ExpireAt)
    }

    fn note_deletion(&self, header: &BatchHeader) {
        let horizon_ms = match header.has_delete_horizon() {
            false => self.horizon_ms(),
            true if header.base_timestamp > self.now_ms => header.base_timestamp,
            true => (self.horizon_ms()).max(self.now_ms.saturating_add(RETRY_MS_MIN)),
        };
        self.last_horizon_ms
            .set(self.last_horizon_ms.get().max(Some(horizon_ms)));
    }

    /// Registers the log's aborted transactions, which must be in the order of their markers.
    pub fn learn_of_aborted(&mut self, aborted: &[AbortedTransaction]) {
        for transaction in aborted {
            let of_producer = self.aborted.entry(transaction.producer_id).or_default();
            of_producer.push((transaction.first_offset, transaction.last_offset));
        }
    }

    /// Adds a frame's keys to the key map. Returns `false` if they do not all fit.
    pub fn note(
        &mut self,
        id: FrameId,
        header: &BatchHeader,
        batch: &Bytes,
    ) -> Result<bool, ReadError> {
        if header.is_internal() {
            match self.fate(batch) {
                InternalFate::SaysTime => self.last_time = Some(id),
                InternalFate::SaysState => self.last_state = Some(id),
                InternalFate::Stays | InternalFate::Goes => {}
            }
        } else if !header.is_control() && header.records_count > 0 && !self.is_aborted(header) {
            for piece in Pieces::open(batch, Wait::Forever)? {
                for record in piece?.iter() {
                    let record = record?;
                    let Some(key) = record.key else {
                        continue;
                    };
                    while !self.keys.put(key, record.offset) {
                        if self.has_keys {
                            return Ok(false);
                        }
                        // Grow the map, or one large batch would block compaction for ever.
                        self.keys.grow();
                    }
                }
            }
            self.has_keys = true;
        } else if header.is_control() {
            self.ended.insert(header.producer_id, header.base_offset);
        }
        if !header.is_internal() {
            self.last_time = Some(id);
            self.last_batch = Some(id);
        }
        self.known_to = self.known_to.max(header.next_offset());
        Ok(true)
    }

    /// Decides what to retain of a frame.
    pub fn classify(
        &self,
        id: FrameId,
        header: &BatchHeader,
        batch: &Bytes,
    ) -> Result<Left, ReadError> {
        if header.base_offset >= self.known_to {
            return Ok(Left::All);
        }
        let is_it = |last: Option<FrameId>| last.is_none_or(|last| last == id);
        let is_last_time = is_it(self.last_time);
        if header.is_internal() {
            return Ok(match self.fate(batch) {
                InternalFate::Stays => Left::All,
                InternalFate::SaysTime if is_last_time => Left::All,
                InternalFate::SaysState if is_it(self.last_state) => Left::All,
                InternalFate::SaysTime | InternalFate::SaysState | InternalFate::Goes => {
                    Left::Nothing
                }
            });
        }
        let must_stay = is_last_time || is_it(self.last_batch) || self.is_last_of_producer(header);
        match header.is_control() {
            true => self.classify_marker(header, batch, must_stay),
            false => self.classify_records(header, batch, must_stay),
        }
    }

    fn fate(&self, frame: &Bytes) -> InternalFate {
        match frame
            .get(BATCH_HEADER_BYTES..)
            .and_then(<[u8]>::split_first)
        {
            Some((&GAP_KIND, _)) => InternalFate::Goes,
            Some((kind, payload)) => (self.internal)(*kind, payload),
            None => InternalFate::Stays,
        }
    }

    fn classify_marker(
        &self,
        header: &BatchHeader,
        batch: &Bytes,
        must_stay: bool,
    ) -> Result<Left, ReadError> {
        if !header.has_delete_horizon() {
            let pieces = Pieces::open(batch, Wait::Forever)?;
            let is_kept = vec![true; usize::try_from(header.records_count).unwrap_or(0)];
            return retain(pieces, Some(self.horizon_ms()), &is_kept).map(Left::Part);
        }
        Ok(match must_stay || !self.may_expire(header) {
            true => Left::All,
            false => Left::Nothing,
        })
    }

    /// Whether a batch's tombstones or transaction marker may be removed.
    fn may_expire(&self, header: &BatchHeader) -> bool {
        header.has_delete_horizon()
            && self.now_ms >= header.base_timestamp
            && header.next_offset() <= self.deletions_to
    }

    fn classify_records(
        &self,
        header: &BatchHeader,
        batch: &Bytes,
        must_stay: bool,
    ) -> Result<Left, ReadError> {
        let left = self.classify_keys(header, batch, must_stay)?;
        let has_ended = |marker: &i64| *marker > header.base_offset;
        if !header.is_transactional() || !self.ended.get(&header.producer_id).is_some_and(has_ended)
        {
            return Ok(left);
        }
        Ok(match left {
            Left::All => Left::Part(without_transaction(batch)?),
            Left::Part(part) => Left::Part(without_transaction(&part)?),
            Left::Nothing => Left::Nothing,
        })
    }

    fn classify_keys(
        &self,
        header: &BatchHeader,
        batch: &Bytes,
        must_stay: bool,
    ) -> Result<Left, ReadError> {
        if header.records_count == 0 {
            return Ok(match must_stay {
                true => Left::All,
                false => Left::Nothing,
            });
        }
        let mut pieces = Pieces::open(batch, Wait::Forever)?;
        let is_aborted = self.is_aborted(header);
        let deletions_stay = !self.may_expire(header);
        let (mut is_kept, mut has_deletion) = (Vec::new(), false);
        for piece in &mut pieces {
            for record in piece?.iter() {
                let record = record?;
                let stays = !is_aborted && self.stays(&record, deletions_stay);
                has_deletion |= stays && record.value.is_none();
                is_kept.push(stays);
            }
        }
        if !is_kept.contains(&true) {
            return match must_stay {
                true => Ok(Left::Part(emptied(header)?)),
                false => Ok(Left::Nothing),
            };
        }
        if has_deletion {
            self.note_deletion(header);
        }
        let needs_horizon = has_deletion && !header.has_delete_horizon();
        if !needs_horizon && !is_kept.contains(&false) {
            return Ok(Left::All);
        }
        let horizon_ms = needs_horizon.then(|| self.horizon_ms());
        pieces.rewind()?;
        retain(pieces, horizon_ms, &is_kept).map(Left::Part)
    }

    fn stays(&self, record: &RecordRef<'_>, deletions_stay: bool) -> bool {
        let Some(key) = record.key else {
            return false;
        };
        let newest = self.keys.newest(key);
        newest.is_none_or(|newest| record.offset >= newest)
            && (record.value.is_some() || deletions_stay)
    }

    fn horizon_ms(&self) -> i64 {
        self.now_ms.saturating_add(self.delete_retention_ms)
    }

    fn is_aborted(&self, header: &BatchHeader) -> bool {
        if !header.is_transactional() {
            return false;
        }
        let Some(transactions) = self.aborted.get(&header.producer_id) else {
            return false;
        };
        // A producer's transactions are ordered and do not overlap, so binary search works.
        let at = transactions.partition_point(|(_, last)| *last < header.base_offset);
        let next = transactions.get(at);
        next.is_some_and(|(first, _)| *first <= header.base_offset)
    }

    fn is_last_of_producer(&self, header: &BatchHeader) -> bool {
        match self.producers.get(&header.producer_id) {
            Some(LastBatch::Data(last_offset)) => {
                header.last_offset() >= *last_offset && !header.is_control()
            }
            Some(LastBatch::Marker(epoch)) => {
                header.is_control() && header.producer_epoch == *epoch
            }
            None => false,
        }
    }
}
