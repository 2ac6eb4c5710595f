//! Simulates a mirror of a random source log, with cut responses, lost appends, compaction on both
//! sides, and a source that goes back.

use proptest::prelude::*;
use streamgauge_protocol::batch::mirror::padding;
use streamgauge_protocol::batch::retain::{emptied, retain};
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::messages::ProducerId;
use streamgauge_protocol::messages::fetch_response::AbortedTransaction;

use super::*;

#[derive(Default, Clone)]
struct Source {
    /// The value of new records.
    value: &'static [u8],
    batches: Vec<Bytes>,
    /// The producer, the first offset and the marker's offset.
    aborted: Vec<(i64, i64, i64)>,
    committed: Vec<i64>,
    open: [Vec<i64>; 2],
    end: i64,
}

fn batch(mut builder: BatchBuilder, offsets: std::ops::Range<i64>, value: &[u8]) -> Bytes {
    builder = builder.base_offset(offsets.start);
    offsets.for_each(|offset| builder.push(offset, Some(&offset.to_be_bytes()), Some(value), &[]));
    builder.build().unwrap()
}

fn header(batch: &Bytes) -> BatchHeader {
    parse_verified(batch).unwrap()
}

fn response(records: impl Into<Bytes>) -> PartitionData {
    PartitionData::default()
        .with_high_watermark(i64::MAX)
        .with_records(Some(records.into()))
}

impl Source {
    fn of(batches: Vec<Bytes>) -> Source {
        Source {
            end: header(batches.last().unwrap()).next_offset(),
            batches,
            ..Source::default()
        }
    }

    /// Takes the steps, and ends both transactions in the given ways.
    fn then(mut self, steps: &[(u8, usize)], value: &'static [u8], endings: [u8; 2]) -> Source {
        self.value = value;
        for (kind, producer) in steps.iter().copied().chain(endings.into_iter().zip(0..)) {
            self.step(kind, producer);
        }
        self
    }

    fn step(&mut self, kind: u8, producer: usize) {
        let builder = BatchBuilder::new().producer(producer as i64, 0, 0);
        let offsets = self.end..self.end + 3;
        let batch = match kind {
            0 => return self.end += [2, 5 << 30][producer],
            1 => {
                let whole = batch(builder.compression(Compression::Lz4), offsets, self.value);
                self.committed.push(self.end + 1);
                retain(
                    &BatchRecords::open(&whole, 1 << 20).unwrap(),
                    None,
                    &[false, true, false],
                )
                .unwrap()
            }
            2 | 3 => {
                let records = std::mem::take(&mut self.open[producer]);
                match records.first() {
                    Some(first) if kind == 2 => {
                        self.aborted.push((producer as i64, *first, self.end))
                    }
                    _ => self.committed.extend(records),
                }
                batch(
                    builder.transactional().control(),
                    self.end..self.end + 1,
                    b"marker",
                )
            }
            4 | 5 => {
                self.open[producer].extend(offsets.clone());
                batch(builder.transactional(), offsets, self.value)
            }
            _ => {
                self.committed.extend(offsets.clone());
                batch(builder, offsets, self.value)
            }
        };
        self.end = header(&batch).next_offset();
        self.batches.push(batch);
    }

    fn fetch(&self, offset: i64, more_bytes: usize) -> PartitionData {
        let first = self
            .batches
            .partition_point(|it| header(it).next_offset() <= offset);
        let mut records = self.batches[first..].concat();
        records.truncate(self.batches.get(first).map_or(0, Bytes::len) + more_bytes);
        let aborted = self.aborted.iter().filter(|it| it.2 >= offset).map(|it| {
            AbortedTransaction::default()
                .with_producer_id(ProducerId(it.0))
                .with_first_offset(it.1)
        });
        response(records)
            .with_high_watermark(self.end)
            .with_last_stable_offset(self.end)
            .with_aborted_transactions(Some(aborted.collect()))
    }
}

#[derive(Default)]
struct Mirror {
    log: Vec<Bytes>,
    start: i64,
    end: i64,
    compacted_to: i64,
}

impl Mirror {
    fn of(batches: impl IntoIterator<Item = Bytes>) -> Mirror {
        let mut mirror = Mirror::default();
        mirror.append(batches);
        mirror
    }

    fn cursor(&self) -> Cursor {
        Cursor::new(self.start..self.end)
    }

    fn append(&mut self, batches: impl IntoIterator<Item = Bytes>) {
        for batch in batches {
            let header = header(&batch);
            assert_eq!(header.base_offset, self.end);
            assert!(!header.has_producer_id() && !header.is_transactional());
            self.end = header.next_offset();
            self.log.push(batch);
        }
    }

    /// Passes a response on as the fetcher does. A local read has two batches.
    fn take(&self, cursor: &mut Cursor, data: &PartitionData) -> Result<Vec<Bytes>, CursorError> {
        if !cursor.is_resuming() {
            return cursor.take(data);
        }
        let all = self.log.iter().map(|it| (header(it), it.clone()));
        let mut rest = all.filter(|(it, _)| it.next_offset() > cursor.fetch_offset());
        let local = LocalBatches {
            batches: rest.by_ref().take(2).collect(),
            next_offset: rest.next().map_or(self.end, |(it, _)| it.base_offset),
            log_start_offset: self.start,
            compacted_to: self.compacted_to,
        };
        cursor.resume(data, &local)
    }

    /// Copies the rest of the source with a new cursor.
    fn catch_up(&mut self, source: &Source, more_bytes: usize) -> Result<(), CursorError> {
        let mut cursor = self.cursor();
        for _ in 0..10_000 {
            let batches = match cursor.fetch_offset() {
                offset if offset > source.end => cursor.out_of_range(0, source.end)?,
                offset => self.take(&mut cursor, &source.fetch(offset, more_bytes))?,
            };
            self.append(batches);
            if !cursor.is_resuming() && self.end == source.end {
                return Ok(());
            }
        }
        panic!("the cursor is stuck at offset {}", cursor.fetch_offset());
    }
}

/// The offsets, timestamps and values.
fn records(batches: &[Bytes]) -> Vec<(i64, i64, Option<Vec<u8>>)> {
    let mut found = Vec::new();
    for batch in batches {
        for record in BatchRecords::open(batch, 1 << 20).unwrap().iter() {
            let record = record.unwrap();
            found.push((record.offset, record.timestamp, record.value.map(Vec::from)));
        }
    }
    found
}

fn committed(source: &Source, offsets: Range<i64>) -> Vec<(i64, i64, Option<Vec<u8>>)> {
    let mut all = records(&source.batches);
    all.retain(|(offset, ..)| offsets.contains(offset) && source.committed.contains(offset));
    all
}

/// A batch with one record, or with a tombstone.
fn keyed(offset: i64, key: u8, value: Option<&[u8]>) -> Bytes {
    let builder = BatchBuilder::new().base_offset(offset);
    builder.record(offset, Some(&[key]), value).build().unwrap()
}

/// Compacts batches of one record below `to`. The last batch stays, even if it is empty.
fn compact(batches: &[Bytes], to: i64, removes_tombstones: bool) -> Vec<Bytes> {
    let entry = |batch: &Bytes| {
        let records = BatchRecords::open(batch, 1 << 20).unwrap();
        let record = records.iter().next().map(Result::unwrap);
        record.map(|it| (it.key.map(Vec::from), it.value.is_none()))
    };
    let count = batches.partition_point(|it| header(it).next_offset() <= to);
    let (cleaned, dirty) = batches.split_at(count);
    let left = cleaned.iter().enumerate().filter_map(|(at, batch)| {
        let stays = entry(batch).is_some_and(|(key, is_tombstone)| {
            let mut later = cleaned[at + 1..].iter().filter_map(entry);
            !(later.any(|it| it.0 == key) || is_tombstone && removes_tombstones)
        });
        match stays {
            true => Some(batch.clone()),
            false => (at + 1 == count).then(|| emptied(&header(batch)).unwrap()),
        }
    });
    left.chain(dirty.iter().cloned()).collect()
}

fn steps(kinds: Range<u8>, count_max: usize) -> impl Strategy<Value = Vec<(u8, usize)>> {
    prop::collection::vec((kinds, 0..2usize), 0..count_max)
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_mirror_has_the_committed_records_at_their_offsets(
        steps in steps(0..7, 30),
        fetches in prop::collection::vec((0..500usize, prop::option::of(0..3usize)), 0..20),
        start in 0..3i64,
    ) {
        let source = Source::default().then(&steps, b"v", [2, 3]);
        let mut mirror = Mirror::of(Cursor::new(0..0).skip_to(start).unwrap());
        mirror.start = start;
        let mut cursor = mirror.cursor();
        for (bytes, kept) in fetches {
            let data = source.fetch(cursor.fetch_offset(), bytes);
            let batches = mirror.take(&mut cursor, &data).unwrap();
            mirror.append(batches.into_iter().take(kept.unwrap_or(usize::MAX)));
            if kept.is_some() {
                cursor = mirror.cursor();
            }
        }
        mirror.catch_up(&source, 1 << 20).unwrap();
        prop_assert_eq!(records(&mirror.log), committed(&source, start..source.end));
    }

    #[test]
    fn a_source_that_went_back_stops_the_mirror_exactly_if_their_records_differ(
        (kept, lost, new) in (steps(0..7, 12), steps(2..7, 8), steps(2..7, 12)),
        endings in [[2..4u8, 2..4u8], [2..4u8, 2..4u8]],
        bytes in 0..300usize,
    ) {
        let mut common = Source::default();
        kept.into_iter().for_each(|(kind, producer)| common.step(kind, producer));
        let before = common.clone().then(&lost, b"lost", endings[0]);
        let after = common.then(&new, b"new", endings[1]);
        let mut mirror = Mirror::default();
        mirror.catch_up(&before, bytes).unwrap();
        let continues =
            after.end >= before.end && committed(&after, 0..before.end) == records(&mirror.log);
        match mirror.catch_up(&after, bytes) {
            Ok(()) => prop_assert_eq!(records(&mirror.log), committed(&after, 0..after.end)),
            Err(error) => prop_assert!(!continues && matches!(error, CursorError::Diverged(_))),
        }
    }

    #[test]
    fn compaction_of_the_mirror_or_of_any_replica_of_the_source_does_not_stop_it(
        entries in prop::collection::vec((0..4u8, any::<bool>()), 1..30),
        [first, second, local] in [(0..35i64, any::<bool>()), (0..35i64, any::<bool>()),
            (0..35i64, any::<bool>())],
        copied in 0..30usize,
        bytes in 0..300usize,
    ) {
        let all = (0..).zip(entries).map(|(offset, (key, is_value))| {
            keyed(offset, key, is_value.then_some(b"v"))
        });
        let all = Vec::from_iter(all);
        let replica = |(to, removes_tombstones)| Source::of(compact(&all, to, removes_tombstones));
        let mut whole = Mirror::default();
        whole.catch_up(&replica(first), bytes).unwrap();
        let mut mirror = Mirror::of(whole.log.into_iter().take(copied));
        mirror.log = compact(&mirror.log, local.0, local.1);
        prop_assert_eq!(mirror.catch_up(&replica(second), bytes), Ok(()));
    }
}

#[track_caller]
fn assert_diverged<T: std::fmt::Debug>(outcome: Result<T, CursorError>) {
    let has_diverged = matches!(outcome, Err(CursorError::Diverged(_)));
    assert!(has_diverged, "{outcome:?}");
}

fn plain(offsets: Range<i64>, value: &[u8]) -> Bytes {
    batch(BatchBuilder::new(), offsets, value)
}

#[test]
fn a_source_that_lost_records_has_diverged_and_one_that_deleted_old_ones_has_not() {
    let mirror = Mirror::of([plain(0..5, b"old")]);
    let marker = batch(BatchBuilder::new().control(), 4..5, b"old");
    for changed in [plain(4..9, b"new"), marker] {
        assert_diverged(mirror.take(&mut mirror.cursor(), &response(changed)));
    }
    assert_diverged(mirror.cursor().out_of_range(0, 4));
    assert_eq!(mirror.cursor().out_of_range(5, 5), Ok(Vec::new()));
    let deleted = Padding::from(Cause::Deletion).to_batch(5, 3).unwrap();
    assert_eq!(mirror.cursor().out_of_range(8, 9), Ok(vec![deleted]));
}

#[test]
fn what_is_left_after_a_deletion_is_still_compared() {
    let mirror = Mirror::of([plain(0..5, b"old")]);
    let mut cursor = mirror.cursor();
    assert_eq!(cursor.out_of_range(3, 9), Ok(Vec::new()));
    assert_eq!(cursor.fetch_offset(), 3);
    assert_diverged(mirror.take(&mut cursor, &response(plain(3..9, b"new"))));
}

#[test]
fn a_replica_that_has_deleted_less_does_not_stop_the_mirror() {
    let mut mirror = Mirror::of([plain(0..5, b"v")]);
    mirror.append(mirror.cursor().out_of_range(20, 20).unwrap());
    let source = Source::of(vec![plain(0..5, b"v"), plain(5..22, b"v")]);
    assert_eq!(mirror.catch_up(&source, 0), Ok(()));
}

#[test]
fn padding_without_a_cause_is_compared_however_much_of_it_there_is() {
    let padded = (5..205).map(|offset| padding(offset, 1).unwrap());
    let mut mirror = Mirror::of([plain(0..5, b"v")].into_iter().chain(padded));
    let markers = (6..210).map(|at| batch(BatchBuilder::new().control(), at..at + 1, b"marker"));
    let kept = [plain(0..5, b"v"), plain(5..6, b"new")];
    let source = Source::of(kept.into_iter().chain(markers).collect());
    assert_diverged(mirror.catch_up(&source, 500));
}

#[test]
fn compaction_on_either_side_does_not_hide_a_source_that_went_back() {
    let old = Vec::from_iter((0..40).map(|offset| keyed(offset, offset as u8, Some(b"old"))));
    let mut changed = old[..3].to_vec();
    changed.extend([keyed(3, 3, Some(b"new")), keyed(50, 4, Some(b"new"))]);
    assert_diverged(Mirror::of(old).catch_up(&Source::of(changed), 0));

    let old = [
        keyed(0, 0, Some(b"v")),
        keyed(1, 1, None),
        keyed(2, 2, None),
    ];
    let mut mirror = Mirror::of(old.clone());
    (mirror.log, mirror.compacted_to) = (compact(&old, 3, true), 3);
    let changed = vec![old[0].clone(), keyed(1, 1, Some(b"v")), keyed(2, 2, None)];
    assert_diverged(mirror.catch_up(&Source::of(changed), 0));
}

#[test]
fn a_batch_across_the_end_or_a_lower_high_watermark_starts_a_verification() {
    for sign in [
        response(plain(3..9, b"new")),
        response("").with_high_watermark(4),
    ] {
        let mut cursor = Cursor::new(0..0);
        let mirror = Mirror::of(cursor.take(&response(plain(0..5, b"old"))).unwrap());
        assert_eq!(cursor.take(&sign), Ok(Vec::new()));
        assert_diverged(mirror.take(&mut cursor, &response(plain(3..9, b"new"))));
    }
}

#[test]
fn copying_ends_before_an_invalid_batch() {
    let valid = batch(BatchBuilder::new(), 0..1, b"v");
    let mut corrupt = batch(BatchBuilder::new(), 1..2, b"v").to_vec();
    corrupt[65] ^= 1;
    let mut endless = corrupt.clone();
    endless[8] = 0x7f;
    let invalid = [padding(1, 0), padding(-5, 9), padding(i64::MAX, 2)].map(Result::unwrap);
    for invalid in invalid.into_iter().chain([corrupt.into(), endless.into()]) {
        let mut cursor = Cursor::new(0..0);
        let both = [valid.clone(), invalid.clone()].concat();
        assert_eq!(cursor.take(&response(both)), Ok(vec![valid.clone()]));
        assert!(matches!(
            cursor.take(&response(invalid)),
            Err(CursorError::Invalid(_))
        ));
    }
}

#[test]
fn a_wrong_checksum_is_reported_with_its_offset() {
    let mut corrupt = batch(BatchBuilder::new(), 7..8, b"v").to_vec();
    corrupt[65] ^= 1;
    let error = Cursor::new(0..0).take(&response(corrupt)).unwrap_err();
    let expected = "the batch at offset 7 is corrupt";
    assert!(error.to_string().starts_with(expected), "{error}");
}

#[test]
fn a_source_that_grows_again_between_two_fetches_is_still_compared() {
    let mirror = Mirror::of([plain(0..5, b"old")]);
    let mut cursor = mirror.cursor();
    let short = response("").with_high_watermark(4);
    assert_eq!(mirror.take(&mut cursor, &short), Ok(Vec::new()));
    assert_eq!(cursor.fetch_offset(), 5);
    let grown = response(plain(4..9, b"new"));
    assert_eq!(mirror.take(&mut cursor, &grown), Ok(Vec::new()));
    assert_eq!(cursor.fetch_offset(), 0);
    assert_diverged(mirror.take(&mut cursor, &grown));
}
