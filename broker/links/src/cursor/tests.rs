//! Simulates a mirror of a random source log, with cut responses and lost appends.

use proptest::prelude::*;
use streamgauge_protocol::batch::retain::retain;
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::messages::ProducerId;
use streamgauge_protocol::messages::fetch_response::AbortedTransaction;

use super::*;

#[derive(Default)]
struct Source {
    batches: Vec<Bytes>,
    /// The producer, the first offset and the marker's offset.
    aborted: Vec<(i64, i64, i64)>,
    committed: Vec<i64>,
    open: [Vec<i64>; 2],
    end: i64,
}

fn batch(mut builder: BatchBuilder, offsets: std::ops::Range<i64>, value: &[u8]) -> Bytes {
    builder = builder.base_offset(offsets.start);
    offsets.for_each(|offset| builder.push(offset, Some(b"key"), Some(value), &[]));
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
    fn step(&mut self, kind: u8, producer: usize) {
        let builder = BatchBuilder::new().producer(producer as i64, 0, 0);
        let offsets = self.end..self.end + 3;
        let batch = match kind {
            0 => return self.end += [2, 5 << 30][producer],
            1 => {
                let whole = batch(builder.compression(Compression::Lz4), offsets, b"v");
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
            _ => {
                self.open[producer].extend(offsets.clone());
                batch(builder.transactional(), offsets, b"v")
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
            .with_aborted_transactions(Some(aborted.collect()))
    }
}

proptest! {
    #[test]
    fn a_mirror_has_the_committed_records_at_their_offsets(
        steps in prop::collection::vec((0..6u8, 0..2usize), 0..30),
        fetches in prop::collection::vec((0..500usize, prop::option::of(0..3usize)), 0..20),
        start in 0..3i64,
    ) {
        let mut source = Source::default();
        for (kind, producer) in steps.into_iter().chain([(2, 0), (3, 1)]) {
            source.step(kind, producer);
        }
        let mut cursor = Cursor::new(0, None);
        let mut log = cursor.pad_to(start).unwrap();
        for (bytes, kept) in fetches.into_iter().chain([(1 << 20, None)]) {
            let batches = cursor.take(&source.fetch(cursor.fetch_offset(), bytes)).unwrap();
            log.extend(batches.into_iter().take(kept.unwrap_or(usize::MAX)));
            if kept.is_some() {
                let end = log.last().map_or(0, |it| header(it).next_offset());
                cursor = Cursor::new(end, log.iter().rfind(|it| header(it).records_count > 0).cloned());
            }
        }
        let (mut end, mut found) = (0, Vec::new());
        for batch in &log {
            let header = header(batch);
            prop_assert_eq!(header.base_offset, end);
            prop_assert!(!header.has_producer_id() && !header.is_transactional());
            end = header.next_offset();
            for record in BatchRecords::open(batch, 1 << 20).unwrap().iter() {
                let record = record.unwrap();
                prop_assert_eq!((record.timestamp, record.value), (record.offset, Some(&b"v"[..])));
                found.push(record.offset);
            }
        }
        source.committed.retain(|offset| *offset >= start);
        source.committed.sort_unstable();
        prop_assert_eq!((end, found), (source.end, source.committed));
    }
}

#[test]
fn a_source_that_lost_records_has_diverged_and_one_that_deleted_old_ones_has_not() {
    let cursor = || Cursor::new(5, Some(batch(BatchBuilder::new(), 2..5, b"old")));
    for outcome in [
        cursor().take(&response(batch(BatchBuilder::new(), 4..9, b"new"))),
        cursor().take(&response(batch(
            BatchBuilder::new().control(),
            4..5,
            b"old",
        ))),
        cursor().out_of_range(0, 4),
    ] {
        assert!(
            matches!(outcome, Err(CursorError::Diverged(_))),
            "{outcome:?}"
        );
    }
    assert_eq!(cursor().out_of_range(5, 5), Ok(Vec::new()));
    assert_eq!(
        cursor().out_of_range(8, 9),
        Ok(vec![padding(5, 3).unwrap()])
    );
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
        let mut cursor = Cursor::new(0, None);
        let both = [valid.clone(), invalid.clone()].concat();
        assert_eq!(cursor.take(&response(both)), Ok(vec![valid.clone()]));
        assert!(matches!(
            cursor.take(&response(invalid)),
            Err(CursorError::Invalid(_))
        ));
    }
}

#[test]
fn a_source_that_grows_again_between_two_fetches_is_still_compared() {
    let mut cursor = Cursor::new(5, Some(batch(BatchBuilder::new(), 2..5, b"old")));
    assert_eq!(
        cursor.take(&response("").with_high_watermark(4)),
        Ok(Vec::new())
    );
    assert_eq!(cursor.fetch_offset(), 5);
    let grown = response(batch(BatchBuilder::new(), 4..9, b"new"));
    assert_eq!(cursor.take(&grown), Ok(Vec::new()));
    assert_eq!(cursor.fetch_offset(), 4);
    assert!(matches!(cursor.take(&grown), Err(CursorError::Diverged(_))));
}
