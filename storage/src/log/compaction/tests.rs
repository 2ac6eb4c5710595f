//! Compaction of single logs, and of random histories with losses of power against a model.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use bytes::Bytes;
use proptest::prelude::*;
use streamgauge_protocol::batch::retain::emptied;
use streamgauge_protocol::batch::{
    BatchBuilder, BatchHeader, BatchIter, BatchRecords, StampedBatch, TransactionMarker,
    TransactionResult,
};
use streamgauge_protocol::compression::Compression;

use super::super::remote::{Phase, RemoteLog};
use super::super::{Entry, LogConfig, LogStart};
use super::*;
use crate::disk::sim::{Faults, SimDisk};
use crate::ids::Term;
use crate::producer_state::{ProducerBatch, ProducerState};

const RETENTION_MS: i64 = 1_000;
const NO_OP: u8 = 0;
const SETTING: u8 = 1;
const TIME: u8 = 2;
const STATE: u8 = 5;

fn directory() -> PathBuf {
    PathBuf::from("/data/orders-0")
}

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 900,
        index_interval_bytes: 100,
        ..LogConfig::default()
    }
}

fn settings() -> CompactionSettings {
    CompactionSettings {
        delete_retention_ms: RETENTION_MS,
        lag_ms_min: 0,
        key_bytes_max: 1 << 20,
        load_factor: 0.9,
        internal: |kind, _| match kind {
            NO_OP => InternalFate::Goes,
            TIME => InternalFate::SaysTime,
            STATE => InternalFate::SaysState,
            _ => InternalFate::Stays,
        },
    }
}

/// A log all of whose entries are synced and committed, and what was written to it.
struct World {
    sim: SimDisk,
    log: Log,
    producers: ProducerState,
    sequences: BTreeMap<i64, i32>,
    term: u64,
    now_ms: i64,
    /// Key and value by offset, and the producer if the record is of a transaction.
    written: BTreeMap<i64, (String, Option<String>, Option<i64>)>,
    /// Producer, first offset and marker of each aborted transaction.
    aborted: Vec<(i64, i64, i64)>,
    /// The term of each entry, from index 6 on, and the offset after it.
    entries: Vec<(Term, i64)>,
    under_way: Option<Compaction>,
    /// A new segment that is not quite in the log yet.
    swapping: Option<Box<CleanedSegment>>,
}

type Table = BTreeMap<String, String>;

impl World {
    fn new() -> Self {
        let sim = SimDisk::new();
        let (disk, start) = (Arc::new(sim.clone()), LogStart::of_new_partition());
        let log = Log::create(disk, &directory(), config(), start, "id", 0).unwrap();
        let mut world = Self {
            sim,
            log,
            producers: ProducerState::new(),
            sequences: BTreeMap::new(),
            term: 1,
            now_ms: 10_000,
            written: BTreeMap::new(),
            aborted: Vec::new(),
            entries: Vec::new(),
            under_way: None,
            swapping: None,
        };
        world.sync();
        world
    }

    fn sync(&mut self) {
        if let Some(ticket) = self.log.sync_ticket() {
            ticket.run().unwrap();
            self.log.synced(ticket.scope());
        }
    }

    fn append(&mut self, batch: StampedBatch, marker: Option<TransactionMarker>) {
        let (header, term) = (batch.header(), Term(self.term));
        let index = self.log.last_index().next();
        self.log.append(&[Entry { index, term, batch }], 0).unwrap();
        self.sync();
        self.entries.push((term, header.next_offset()));
        if let Some(batch) = ProducerBatch::from_header(&header, marker)
            && let Some(completed) = self.producers.apply_committed(&batch, self.now_ms)
        {
            self.log.note_completed(&completed).unwrap();
            if completed.result == TransactionResult::Abort {
                let (first, last) = (completed.first_offset, completed.last_offset);
                self.aborted.push((completed.producer_id, first, last));
            }
        }
    }

    fn stamp(&self, batch: Bytes) -> StampedBatch {
        let epoch = Term(self.term).leader_epoch();
        StampedBatch::stamp(batch, self.log.next_offset(), epoch).unwrap()
    }

    /// Writes records; a producer writes them in a transaction if its id is odd.
    fn put(&mut self, producer: Option<i64>, records: &[(u8, bool)], codec: Compression) {
        let transactional = producer.filter(|id| id % 2 == 1);
        let mut builder = BatchBuilder::new().compression(codec);
        if let Some(id) = producer {
            let sequence = self.sequences.entry(id).or_default();
            builder = builder.producer(id, 0, *sequence);
            *sequence += records.len() as i32;
        }
        if transactional.is_some() {
            builder = builder.transactional();
        }
        for (at, (key, has_value)) in records.iter().enumerate() {
            let offset = self.log.next_offset() + at as i64;
            let key = format!("key {key}");
            let value = has_value.then(|| format!("value {offset}"));
            let bytes = value.as_ref().map(String::as_bytes);
            builder.push(self.now_ms, Some(key.as_bytes()), bytes, &[]);
            self.written.insert(offset, (key, value, transactional));
        }
        let batch = self.stamp(builder.build().unwrap());
        self.append(batch, None);
    }

    fn put_one(&mut self, key: u8, has_value: bool) {
        self.put(None, &[(key, has_value)], Compression::None);
    }

    fn end(&mut self, producer: i64, result: TransactionResult) {
        let marker = TransactionMarker {
            result,
            coordinator_epoch: 0,
        };
        let batch = self.stamp(marker.to_batch(producer, 0, self.now_ms).unwrap());
        self.append(batch, Some(marker));
    }

    fn internal(&mut self, kind: u8) {
        let epoch = Term(self.term).leader_epoch();
        let frame = StampedBatch::internal(kind, b"payload", self.log.next_offset(), epoch);
        self.append(frame, None);
    }

    fn stable_offset(&self) -> i64 {
        let end = self.log.next_offset();
        self.producers.first_unstable_offset().unwrap_or(end)
    }

    fn bounds(&self) -> Bounds {
        Bounds {
            offset_limit: self.stable_offset(),
            committed: self.log.last_index(),
            producers: self.producers.last_batches(),
            deletions_to: self.log.reader().compacted_to(),
            now_ms: self.now_ms,
        }
    }

    fn begin(&self, settings: &CompactionSettings) -> Option<Compaction> {
        let begun = self.log.begin_compaction(settings, self.bounds());
        begun.unwrap()
    }

    /// Takes one step of the compaction under way, or begins one. Returns whether it has ended.
    fn compact_some(&mut self, settings: &CompactionSettings) -> Result<bool, StorageError> {
        if let Some(mut cleaned) = self.swapping.take() {
            cleaned.sync();
            match self.log.swap_in(&mut cleaned)? {
                Swap::Sync => self.swapping = Some(cleaned),
                Swap::Done => {}
                Swap::Gone => panic!("the log is here"),
            }
            return Ok(false);
        }
        if self.under_way.is_none() {
            self.under_way = self.begin(settings);
        }
        let Some(compaction) = &mut self.under_way else {
            return Ok(true);
        };
        match compaction.step()? {
            Step::Worked(_) => return Ok(false),
            Step::Cleaned(mut cleaned) => {
                assert_eq!(self.log.swap_in(&mut cleaned)?, Swap::Sync);
                self.swapping = Some(cleaned);
                return Ok(false);
            }
            Step::Done(outcome) => self.log.note_compaction(outcome.compacted_to)?,
            Step::Gone => panic!("the log is here"),
        }
        self.under_way = None;
        Ok(true)
    }

    fn compact(&mut self) {
        while !self.compact_some(&settings()).unwrap() {}
    }

    /// Compacts, while another replica has compacted its log only up to an offset.
    fn compact_to(&mut self, deletions_to: i64) {
        let bounds = Bounds {
            deletions_to,
            ..self.bounds()
        };
        self.under_way = self.log.begin_compaction(&settings(), bounds).unwrap();
        self.compact();
    }

    fn reopen(&mut self) {
        self.under_way = None;
        self.swapping = None;
        let disk: Arc<dyn Disk> = Arc::new(self.sim.clone());
        let (log, report) = Log::open(disk, &directory(), config(), 0).unwrap();
        assert_eq!(report.corruption, None);
        self.log = log;
        self.sync();
        let end = self.log.next_offset();
        let recovered = self.log.recover_producers(end, self.now_ms).unwrap();
        for (producer, sequence) in &self.sequences {
            let known = recovered.tip(*producer).map(|entry| entry.last_sequence());
            assert_eq!(known, Some(sequence - 1), "of producer {producer}");
        }
        assert_eq!(
            recovered.first_unstable_offset(),
            self.producers.first_unstable_offset()
        );
        self.producers = recovered;
    }

    fn headers(&self) -> Vec<BatchHeader> {
        let (first, end) = (self.log.first_index(), self.log.last_index().next());
        let mut entries = self.log.entries(first, end, u64::MAX).unwrap();
        assert_eq!(entries.len(), self.entries.len());
        entries.dedup_by_key(|entry| entry.batch.header().base_offset);
        let batches = entries.iter().map(|entry| entry.batch.header());
        batches.filter(|header| !header.is_internal()).collect()
    }

    fn records_left(&self) -> i32 {
        let headers = self.headers();
        headers.iter().map(|header| header.records_count).sum()
    }

    /// What a reader of committed transactions finds below the last stable offset.
    fn check(&self) {
        let limit = self.stable_offset();
        assert_eq!(
            read_table(self, &self.log.reader(), limit),
            self.table(limit)
        );
        for (index, (term, next_offset)) in (6..).zip(&self.entries) {
            let index = RaftIndex(index);
            assert_eq!(self.log.term(index), Ok(*term));
            let after = self.log.offset_after(index).unwrap();
            assert!(after >= *next_offset, "{after} after {index:?}");
        }
        let last = self.log.last_index();
        assert_eq!(self.log.offset_after(last).unwrap(), self.log.next_offset());
        let stubs = self.log.entry_stubs(RaftIndex(6), last.next()).unwrap();
        assert_eq!(stubs.len(), self.entries.len());
    }

    fn table(&self, limit: i64) -> Table {
        let mut table = Table::new();
        for (offset, (key, value, producer)) in self.written.range(..limit) {
            if !self.is_aborted(*offset, *producer) {
                put_into(&mut table, key, value.as_deref());
            }
        }
        table
    }

    fn is_aborted(&self, offset: i64, producer: Option<i64>) -> bool {
        let aborted = self.aborted.iter();
        producer.is_some_and(|producer| {
            aborted
                .clone()
                .any(|(of, first, last)| *of == producer && (*first..=*last).contains(&offset))
        })
    }
}

fn put_into(table: &mut Table, key: &str, value: Option<&str>) {
    match value {
        Some(value) => drop(table.insert(key.to_owned(), value.to_owned())),
        None => drop(table.remove(key)),
    }
}

/// Reads a log from its start, as a consumer with `read_committed` does. Each record must be as it
/// was written.
fn read_table(world: &World, reader: &LogReader, limit: i64) -> Table {
    let mut table = Table::new();
    let mut offset = reader.log_start_offset();
    while offset < limit {
        let read = reader.read(offset, 400, limit, true).unwrap();
        assert!(read.next_offset > offset, "the reader is stuck at {offset}");
        // Clients skip the records of a producer from the first offset of an aborted transaction
        // on, until they find an abort marker. librdkafka waits for one marker for each
        // transaction.
        let mut aborted: BTreeMap<i64, VecDeque<i64>> = BTreeMap::new();
        for transaction in reader
            .aborted_transactions(offset, read.next_offset)
            .unwrap()
        {
            let of_producer = aborted.entry(transaction.producer_id).or_default();
            of_producer.push_back(transaction.first_offset);
        }
        for batch in read.slices.iter().cloned().flat_map(BatchIter::new) {
            let (header, batch) = batch.unwrap();
            let begun = aborted.get_mut(&header.producer_id);
            let begun = begun.filter(|begun| {
                begun
                    .front()
                    .is_some_and(|first| *first <= header.base_offset)
            });
            if header.is_control() {
                let marker = TransactionMarker::of_batch(&batch).unwrap();
                if let Some(begun) = begun
                    && marker.result == TransactionResult::Abort
                {
                    begun.pop_front();
                }
                continue;
            }
            if begun.is_some() && header.is_transactional() {
                continue;
            }
            for record in BatchRecords::open(&batch, 1 << 20).unwrap().iter() {
                let record = record.unwrap();
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                let (key, value) = (text(record.key.unwrap()), record.value.map(text));
                let (wrote_key, wrote_value, _) = &world.written[&record.offset];
                assert_eq!((wrote_key, wrote_value), (&key, &value));
                put_into(&mut table, &key, value.as_deref());
            }
        }
        offset = read.next_offset;
    }
    table
}

/// Compaction moves the batches of a later term in front of the recovery point's position.
#[test]
fn an_old_recovery_point_does_not_make_a_compacted_segment_corrupt() {
    let mut world = World::new();
    (0..4).for_each(|_| world.put_one(1, true));
    world.log.write_recovery_point().unwrap();
    world.term += 1;
    (0..30).for_each(|_| world.put_one(1, true));
    world.compact();
    // The entry index is not synced, so a loss of power may tear it.
    let index = directory().join(crate::segment::file_name(0, "ridx"));
    crate::disk::Disk::remove_file(&world.sim, &index).unwrap();
    world.reopen();
    world.check();
}

#[test]
fn of_each_key_the_newest_record_stays_and_disk_use_follows_the_keys() {
    let mut world = World::new();
    for round in 0..400 {
        world.put_one(round as u8 % 5, true);
    }
    let before = world.log.size_in_bytes();
    world.compact();
    world.check();
    let active = world.log.active_base_offset();
    let in_active = world.log.next_offset() - active;
    assert!(i64::from(world.records_left()) <= 5 + in_active);
    // What is left of each old segment takes one frame. The next time, these become one segment.
    assert!(world.log.size_in_bytes() < before / 8, "{before}");
    (0..40).for_each(|round| world.put_one(round % 5, true));
    world.compact();
    world.check();
    let active = world.log.active_base_offset();
    assert!(world.log.size_in_bytes() < 2_500);
    assert_eq!(world.log.reader().compacted_to(), active);
    // One more time changes nothing, and opening the log neither.
    assert!(world.begin(&settings()).is_none());
    let size = world.log.size_in_bytes();
    world.reopen();
    world.check();
    assert_eq!(world.log.size_in_bytes(), size);
    assert_eq!(world.log.reader().compacted_to(), active);
}

#[test]
fn a_compacted_log_is_scanned_as_well_as_it_is_read_by_its_index() {
    let mut world = World::new();
    for round in 0..200u8 {
        world.term += u64::from(round % 60 == 0);
        world.put_one(round % 7 * (round % 3), true);
        world.internal(if round % 40 == 0 { SETTING } else { NO_OP });
    }
    world.compact();
    let (first, end) = (world.log.first_index(), world.log.last_index().next());
    let entries = world.log.entries(first, end, u64::MAX).unwrap();
    let settings = |entries: &[Entry]| {
        let internal = entries
            .iter()
            .filter_map(|entry| entry.batch.internal_payload());
        internal.filter(|(kind, _)| *kind == SETTING).count()
    };
    assert_eq!(settings(&entries), 5, "what replicas must hear of stays");
    for name in world.sim.list(&directory()).unwrap() {
        if name.ends_with("ridx") || name.ends_with("index") {
            world.sim.remove_file(&directory().join(name)).unwrap();
        }
    }
    world.reopen();
    world.check();
    assert_eq!(world.log.entries(first, end, u64::MAX).unwrap(), entries);
}

#[test]
fn deletions_stay_until_readers_had_time_to_see_them() {
    let mut world = World::new();
    world.put_one(1, true);
    world.put_one(1, false);
    let fill = |world: &mut World| (0..60).for_each(|_| world.put_one(9, true));
    let has_deletion = |world: &World| {
        let limit = world.log.next_offset();
        let read = world.log.reader().read(0, usize::MAX, limit, true).unwrap();
        let (header, _) = BatchIter::new(read.slices[0].clone())
            .next()
            .unwrap()
            .unwrap();
        header.base_offset == 1
    };
    fill(&mut world);
    world.compact();
    assert!(
        has_deletion(&world),
        "its time begins when it is first compacted"
    );
    world.now_ms += RETENTION_MS - 1;
    fill(&mut world);
    world.compact();
    assert!(has_deletion(&world));
    world.now_ms += 1;
    fill(&mut world);
    world.compact();
    assert!(!has_deletion(&world));
    world.check();
}

#[test]
fn expired_deletions_leave_a_log_that_gets_no_more_records() {
    for is_reopened in [false, true] {
        let mut world = World::new();
        (0..5).for_each(|key| world.put_one(key, false));
        (0..60).for_each(|_| world.put_one(9, true));
        world.compact();
        let (before, compacted_to) = (world.records_left(), world.log.compacted_to());
        if is_reopened {
            world.reopen();
        }
        let is_due = |world: &World| {
            let reader = world.log.reader();
            reader.has_expired_deletions(RETENTION_MS, world.now_ms)
        };
        assert!(!is_due(&world));
        world.now_ms += RETENTION_MS;
        assert!(is_due(&world));
        // Another replica has not compacted them yet.
        world.compact_to(0);
        assert!(!is_due(&world) && world.records_left() == before);
        world.now_ms += 10 * RETENTION_MS;
        world.compact();
        assert_eq!(world.records_left(), before - 5);
        assert_eq!(world.log.compacted_to(), compacted_to);
        world.now_ms += 100 * RETENTION_MS;
        assert!(!is_due(&world));
        world.check();
    }
}

#[test]
fn records_of_aborted_transactions_go_first_and_their_markers_later() {
    let mut world = World::new();
    world.put(Some(1), &[(1, true), (2, true)], Compression::None);
    world.end(1, TransactionResult::Abort);
    world.put(Some(3), &[(1, true)], Compression::None);
    world.end(3, TransactionResult::Commit);
    // These producers write something later, so that nothing here is among their last five.
    world.put(Some(1), &[(3, true)], Compression::None);
    for _ in 0..4 {
        world.put(Some(1), &[(5, true)], Compression::None);
    }
    world.end(1, TransactionResult::Commit);
    world.put(Some(3), &[(4, true)], Compression::None);
    world.end(3, TransactionResult::Commit);
    let fill = |world: &mut World| (0..60).for_each(|_| world.put_one(9, true));
    let first_batches = |world: &World| {
        let headers = world.headers().into_iter();
        let batches = headers.map(|header| (header.base_offset, header.is_transactional()));
        batches
            .take_while(|(offset, _)| *offset < 6)
            .collect::<Vec<_>>()
    };
    fill(&mut world);
    world.compact();
    let without_aborted = [(2, true), (3, false), (4, true), (5, false)];
    assert_eq!(first_batches(&world), without_aborted);
    world.check();
    world.now_ms += RETENTION_MS - 1;
    fill(&mut world);
    world.compact();
    assert_eq!(first_batches(&world), without_aborted);
    world.now_ms += 1;
    fill(&mut world);
    world.compact();
    assert_eq!(first_batches(&world), [(3, false), (5, false)]);
    world.check();
}

#[test]
fn deletions_and_markers_stay_until_all_replicas_have_compacted_them() {
    let mut world = World::new();
    world.put_one(1, true);
    world.put_one(1, false);
    world.put(Some(1), &[(2, true)], Compression::None);
    world.end(1, TransactionResult::Commit);
    world.put(Some(1), &[(3, true)], Compression::None);
    world.end(1, TransactionResult::Commit);
    let first_offsets = |world: &World| {
        let headers = world.headers().into_iter();
        let offsets = headers.map(|header| header.base_offset);
        offsets.take_while(|offset| *offset < 5).collect::<Vec<_>>()
    };
    for (deletions_to, left) in [(0, vec![1, 2, 3, 4]), (2, vec![2, 3, 4]), (4, vec![2, 4])] {
        for _ in 0..2 {
            world.now_ms += RETENTION_MS;
            (0..60).for_each(|_| world.put_one(9, true));
            world.compact_to(deletions_to);
        }
        assert_eq!(first_offsets(&world), left);
        world.check();
    }
}

#[test]
fn a_deletion_stays_until_the_backup_has_it() {
    let mut world = World::new();
    world.put_one(1, true);
    world.put_one(1, false);
    for (revision, end_offset, is_left) in [(1, 1, true), (2, 2, false)] {
        let backup = RemoteLog {
            phase: Phase::Backup,
            revision,
            end_offset,
            ..RemoteLog::default()
        };
        world.log.set_remote(backup).unwrap();
        for _ in 0..3 {
            world.now_ms += RETENTION_MS;
            (0..60).for_each(|_| world.put_one(9, true));
            world.compact();
        }
        assert_eq!(world.headers()[0].base_offset == 1, is_left);
        world.check();
    }
}

#[test]
fn only_the_last_frame_with_a_state_stays() {
    let mut world = World::new();
    let mut last = world.log.last_index();
    for _ in 0..5 {
        world.put_one(1, true);
        world.internal(STATE);
        last = world.log.last_index();
    }
    (0..60).for_each(|_| world.put_one(9, true));
    world.compact();
    let (first, end) = (world.log.first_index(), world.log.last_index().next());
    let mut stubs = world.log.entry_stubs(first, end).unwrap();
    stubs.retain(|stub| matches!(stub.internal, Some((STATE, _))));
    assert_eq!(Vec::from_iter(stubs.iter().map(|stub| stub.index)), [last]);
    world.check();
}

#[test]
fn the_last_batch_stays_so_that_readers_come_to_the_end() {
    let mut world = World::new();
    for _ in 0..3 {
        // The topic has not always been compacted: its records have no keys.
        let batch = BatchBuilder::new().record(world.now_ms, None, Some(b"value"));
        let batch = world.stamp(batch.build().unwrap());
        world.append(batch, None);
    }
    world.internal(TIME);
    world.log.roll(world.now_ms).unwrap();
    world.compact();
    let headers = world.headers().into_iter();
    let left = headers.map(|header| (header.base_offset, header.records_count));
    assert_eq!(left.collect::<Vec<_>>(), [(2, 0)]);
    world.check();
}

#[test]
fn records_are_compacted_at_a_certain_age() {
    let mut world = World::new();
    let early_ms = world.now_ms;
    let header = BatchBuilder::new().producer(2, 0, 0).record(1, None, None);
    let header = BatchHeader::parse(&header.build().unwrap()).unwrap();
    let without_records = world.stamp(emptied(&header).unwrap());
    world.append(without_records, None);
    (0..60).for_each(|_| world.put_one(1, true));
    let late = world.log.next_offset();
    world.now_ms += 500;
    (0..60).for_each(|_| world.put_one(1, true));
    let due_since = |world: &World| world.log.reader().dirty_since(i64::MAX).unwrap();
    assert_eq!(due_since(&world), Some(early_ms));

    let lagging = CompactionSettings {
        lag_ms_min: 300,
        ..settings()
    };
    while !world.compact_some(&lagging).unwrap() {}
    let compacted_to = world.log.reader().compacted_to();
    assert!((1..=late).contains(&compacted_to), "{compacted_to}");
    let headers = world.headers().into_iter();
    let kept = headers.filter(|header| header.base_offset >= late);
    assert_eq!(kept.count(), 60);
    world.check();
    world.now_ms += 300;
    while !world.compact_some(&lagging).unwrap() {}
    assert_eq!(due_since(&world), None);
    world.check();
}

#[test]
fn retention_ends_a_compaction_whose_segments_it_removes() {
    let mut world = World::new();
    (0..200).for_each(|round| world.put_one(round % 3, true));
    let mut compaction = world.begin(&settings()).unwrap();
    compaction.step().unwrap();
    let start = world.log.active_base_offset();
    world.log.set_log_start_offset(start).unwrap();
    let limit = world.log.next_offset();
    let removed = world.log.expire(world.now_ms, limit).unwrap();
    assert!(!removed.is_empty());
    let ended = loop {
        match compaction.step() {
            Ok(Step::Worked(_)) => {}
            ended => break ended,
        }
    };
    assert!(matches!(ended, Ok(Step::Gone)));
}

#[test]
fn a_reader_keeps_the_old_segments_that_it_has_begun_with() {
    let mut world = World::new();
    for round in 0..100 {
        world.put_one(round % 3, true);
        world.put(Some(1), &[(7, true)], Compression::None);
        world.end(1, TransactionResult::Abort);
    }
    let old = world.log.shared.segments.load().as_ref().clone();
    let reader = LogReader::new(Arc::new(Shared::new(old, 0)));
    let limit = world.log.next_offset();
    world.compact();
    let count = |reader: &LogReader| reader.read(0, usize::MAX, limit, true).unwrap().bytes;
    assert!(count(&reader) > count(&world.log.reader()));
    assert_eq!(read_table(&world, &reader, limit), world.table(limit));
}

#[test]
fn keys_that_do_not_fit_into_memory_are_left_for_the_next_time() {
    let mut world = World::new();
    for round in 0..600u64 {
        world.put_one((round * 7 % 200) as u8, true);
    }
    let small = CompactionSettings {
        key_bytes_max: 24 * 50,
        ..settings()
    };
    let mut rounds = 0;
    while let Some(compaction) = world.begin(&small) {
        world.under_way = Some(compaction);
        while !world.compact_some(&small).unwrap() {}
        world.check();
        rounds += 1;
    }
    assert!((5..30).contains(&rounds), "{rounds}");
    world.compact();
    assert!(world.records_left() < 300, "{}", world.records_left());
}

#[test]
fn a_deleted_log_ends_its_compaction() {
    let mut world = World::new();
    (0..100).for_each(|round| world.put_one(round % 3, true));
    let mut compaction = world.begin(&settings()).unwrap();
    compaction.step().unwrap();
    drop(world.log);
    assert!(matches!(compaction.step(), Ok(Step::Gone)));
}

#[derive(Debug, Clone)]
enum Operation {
    Put(Option<i64>, Vec<(u8, bool)>, usize),
    End(i64, bool),
    Internal(u8),
    NewTerm,
    Wait(i64),
    Compact(usize),
    /// The power fails after so many changes to the disk, while the log is compacted.
    Crash(u64, u64),
    Reopen,
}

fn operation() -> impl Strategy<Value = Operation> {
    let producer = prop::option::weighted(0.4, 1..5i64);
    let records = prop::collection::vec((0..12u8, prop::bool::weighted(0.8)), 1..5);
    prop_oneof![
        20 => (producer, records, 0..5usize)
            .prop_map(|(producer, records, codec)| Operation::Put(producer, records, codec)),
        4 => (0..2i64, any::<bool>()).prop_map(|(id, commit)| Operation::End(id * 2 + 1, commit)),
        2 => (0..3u8).prop_map(Operation::Internal),
        1 => Just(Operation::NewTerm),
        1 => (1..800i64).prop_map(Operation::Wait),
        6 => (1..40usize).prop_map(Operation::Compact),
        2 => (0..60u64, any::<u64>()).prop_map(|(after, seed)| Operation::Crash(after, seed)),
        1 => Just(Operation::Reopen),
    ]
}

fn xorshift(seed: u64) -> impl FnMut() -> u64 {
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    }
}

impl World {
    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Put(producer, records, codec) => {
                self.put(*producer, records, Compression::ALL[*codec]);
            }
            Operation::End(producer, commit) => {
                let result = match commit {
                    true => TransactionResult::Commit,
                    false => TransactionResult::Abort,
                };
                if self.producers.tip(*producer).is_some() {
                    self.end(*producer, result);
                }
            }
            Operation::Internal(kind) => self.internal(*kind),
            Operation::NewTerm => self.term += 1,
            Operation::Wait(ms) => self.now_ms += ms,
            Operation::Compact(steps) => {
                for _ in 0..*steps {
                    self.compact_some(&settings()).unwrap();
                }
            }
            Operation::Crash(after, seed) => {
                self.sim.set_faults(Faults {
                    stop_after: Some(*after),
                    ..Faults::default()
                });
                while let Ok(false) = self.compact_some(&settings()) {}
                // A process that dies removes no files.
                std::mem::forget((self.under_way.take(), self.swapping.take()));
                self.sim.crash(&mut xorshift(*seed));
                self.reopen();
            }
            Operation::Reopen => self.reopen(),
        }
    }
}

proptest! {
    #![proptest_config(test_scale::cases(200))]

    #[test]
    fn a_reader_from_the_start_always_finds_the_same_table(
        operations in prop::collection::vec(operation(), 10..150),
    ) {
        let mut world = World::new();
        for operation in &operations {
            world.apply(operation);
            world.check();
        }
        world.compact();
        world.check();
    }
}
