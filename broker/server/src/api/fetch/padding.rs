//! Hides the padding of mirror topics, which is batches without records, from old Fetch versions.
//!
//! kafka-go's `Reader` fetches with version 10 at most. It panics at two empty batches in a row,
//! and returns to offset 1 if a response has nothing else. All clients tolerate an offset gap
//! before a record, so padding there is omitted. Padding at the end of the log is replaced by a
//! commit marker, so that consumers reach that end.
//!
//! kafka-go passes markers to the application. So if the source had no marker there, the marker's
//! record gets an offset below the fetch offset, which every client ignores. Only the offset range
//! of its batch covers the padding.

use bytes::{Bytes, BytesMut};
use streamgauge_links::padding::{is_empty, may_replace_marker};
use streamgauge_protocol::batch::header::{
    NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_TIMESTAMP, crc32c,
};
use streamgauge_protocol::batch::{
    BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchError, BatchHeader, BatchIter, TransactionMarker,
    TransactionResult,
};
use streamgauge_storage::log::{ReadError, ReadSlices};

/// The first version whose clients get padding as it is stored.
pub const PADDING_VERSION: i16 = 11;
/// After this many reads that return only padding, a marker is sent to advance the consumer.
const READS_MAX: usize = 64;

/// Reads with the padding removed. Calls `read_at`, which reads below `offset_limit`, until it
/// returns records or reaches that limit.
pub async fn read_without<T, F>(
    fetch_offset: i64,
    offset_limit: i64,
    read_at: impl Fn(i64) -> F,
) -> Result<(ReadSlices, T), ReadError>
where
    F: Future<Output = Result<(ReadSlices, T), ReadError>>,
{
    let (mut offset, mut reads) = (fetch_offset, 0);
    let mut tail = Tail {
        marker_offset: None,
        leader_epoch: -1,
    };
    loop {
        let (mut read, rest) = read_at(offset).await?;
        reads += 1;
        for slice in std::mem::take(&mut read.slices) {
            tail.strip(&slice, &mut read.slices);
        }
        let (end, has_records) = (read.next_offset, !read.slices.is_empty());
        let is_last = end >= offset_limit || end == offset || reads == READS_MAX;
        if !has_records && !is_last {
            offset = end;
            continue;
        }
        let hidden = (!has_records && end > fetch_offset).then_some(fetch_offset - 1);
        if let Some(at) = tail.marker_offset.or(hidden).filter(|_| is_last) {
            let marker = marker(at, end, tail.leader_epoch).map_err(std::io::Error::other)?;
            read.slices.push(marker);
        }
        read.bytes = read.slices.iter().map(Bytes::len).sum();
        return Ok((read, rest));
    }
}

/// Tracks the padding that follows the last records read.
struct Tail {
    /// The last offset in this padding at which the source cluster may have a transaction marker.
    marker_offset: Option<i64>,
    leader_epoch: i32,
}

impl Tail {
    /// Adds the pieces of `slice` between its empty batches to `kept`.
    fn strip(&mut self, slice: &Bytes, kept: &mut Vec<Bytes>) {
        let (mut from, mut to) = (0, 0);
        // Stop at a corrupt batch and keep the rest, so that the consumer detects the corruption.
        for (header, batch) in BatchIter::new(slice.clone()).map_while(Result::ok) {
            self.leader_epoch = header.partition_leader_epoch;
            if is_empty(&header) {
                kept.extend((from < to).then(|| slice.slice(from..to)));
                from = to + batch.len();
            } else {
                self.marker_offset = None;
            }
            if may_replace_marker(&header) {
                self.marker_offset = Some(header.last_offset());
            }
            to += batch.len();
        }
        kept.extend((from < slice.len()).then(|| slice.slice(from..)));
    }
}

/// Builds a batch that covers the offsets from `offset` to before `end`. Its only record is a
/// commit marker at `offset`, without a producer id.
fn marker(offset: i64, end: i64, leader_epoch: i32) -> Result<Bytes, BatchError> {
    let marker = TransactionMarker {
        result: TransactionResult::Commit,
        coordinator_epoch: 0,
    };
    let batch = marker.to_batch(NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_TIMESTAMP)?;
    let mut header = BatchHeader {
        base_offset: offset,
        partition_leader_epoch: leader_epoch,
        last_offset_delta: i32::try_from(end - 1 - offset).unwrap_or(i32::MAX),
        ..BatchHeader::parse(&batch)?
    };
    let mut batch = BytesMut::from(batch);
    batch[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    header.crc = crc32c(&batch[BATCH_PREFIX_BYTES..]);
    batch[..BATCH_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    Ok(batch.freeze())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use streamgauge_protocol::batch::BatchBuilder;
    use streamgauge_protocol::batch::header::parse_verified;
    use streamgauge_protocol::batch::mirror::padding;
    use streamgauge_protocol::batch::retain::emptied;

    use super::*;

    /// Two offsets for each letter: `r`ecords, `p`adding without a cause, or an `e`mptied batch.
    fn log(letters: &str) -> Vec<Bytes> {
        let batches = (0..).step_by(2).zip(letters.chars()).map(|(base, letter)| {
            let builder = BatchBuilder::new().base_offset(base);
            let records = builder.record(5, None, None).record(5, None, None).build();
            match letter {
                'r' => records,
                'p' => padding(base, 2),
                _ => emptied(&parse_verified(&records.unwrap()).unwrap()),
            }
        });
        batches.map(Result::unwrap).collect()
    }

    fn fetch(log: &[Bytes], offset: i64, batches_max: usize) -> Vec<BatchHeader> {
        let read_at = |offset: i64| async move {
            let first = offset as usize / 2;
            let end = log.len().min(first + batches_max);
            let read = ReadSlices {
                slices: vec![log[first..end].concat().into()],
                next_offset: 2 * end as i64,
                ..ReadSlices::default()
            };
            Ok((read, ()))
        };
        let read = read_without(offset, 2 * log.len() as i64, read_at).now_or_never();
        let batches = BatchIter::new(read.unwrap().unwrap().0.slices.concat().into());
        let verified = batches.map(|it| parse_verified(&it.unwrap().1).unwrap());
        verified.collect()
    }

    #[test]
    fn from_any_offset_a_consumer_gets_each_record_once_and_reaches_the_end() {
        let short = (0..3usize.pow(5)).map(|number| {
            String::from_iter((0..5).map(|at| ['r', 'p', 'e'][number / 3usize.pow(at) % 3]))
        });
        let long = ["p", "e"].map(|letter| letter.repeat(READS_MAX + 2) + "r");
        for letters in short.chain(long) {
            let (log, end) = (log(&letters), 2 * letters.len() as i64);
            let letter_at = |offset: i64| letters.as_bytes()[offset as usize / 2];
            for (start, batches_max) in (0..10).flat_map(|at| [(at, 1), (at, 2), (at, 99)]) {
                let (mut offset, mut records) = (start, Vec::new());
                while offset < end {
                    let headers = fetch(&log, offset, batches_max);
                    assert!(!headers.is_empty(), "{letters} at {offset}");
                    for header in headers {
                        assert!(header.records_count > 0 && header.next_offset() > offset);
                        if !header.is_control() {
                            records.extend(header.base_offset.max(offset)..header.next_offset());
                        } else if header.base_offset >= offset {
                            assert_eq!(letter_at(header.base_offset), b'p', "{letters}");
                        }
                        offset = header.next_offset();
                    }
                }
                let expected = Vec::from_iter((start..end).filter(|at| letter_at(*at) == b'r'));
                assert_eq!((offset, records), (end, expected), "{letters} from {start}");
            }
        }
    }
}
