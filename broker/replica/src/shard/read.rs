//! Reads a partition's log for consumers: on the calling thread if the records are in memory, and
//! on a blocking thread if they must be read from disk.

use std::collections::HashMap;

use bytes::Bytes;
use streamgauge_process::blocking;
use streamgauge_protocol::batch::{BatchHeader, BatchIter};
use streamgauge_storage::AbortedTransaction;
use streamgauge_storage::log::{LogReader, ReadError, ReadSlices};

use super::view::PartitionView;

/// Reads batches below `offset_limit`; see [`LogReader::read`].
pub async fn read(
    reader: &LogReader,
    offset: i64,
    bytes_max: usize,
    offset_limit: i64,
    at_least_one: bool,
) -> Result<ReadSlices, ReadError> {
    let look = move |reader: &LogReader| reader.read(offset, bytes_max, offset_limit, at_least_one);
    without_blocking(reader, look, |read| read).await
}

/// The offset of the first record below `offset_limit` whose timestamp is at least `time_ms`. The
/// search runs on a blocking thread, since it may read from disk. It ignores the remote tier; see
/// [`super::tiers`].
pub async fn offset_at(
    view: &PartitionView,
    time_ms: i64,
    offset_limit: i64,
) -> Result<Option<i64>, ReadError> {
    let reader = view.reader().clone();
    let look = move || reader.offset_for_timestamp(time_ms, offset_limit);
    match blocking::run(look).await {
        Ok(found) => Ok(found?.map(|found| found.offset)),
        Err(error) => Err(ReadError::Io(std::io::Error::other(error))),
    }
}

/// The result of a `read_committed` read: the batches, and the aborted transactions among them.
#[derive(Debug)]
pub struct Committed {
    pub read: ReadSlices,
    /// The aborted transactions that may have a batch among those that were read.
    pub aborted: Vec<AbortedTransaction>,
}

/// Reads batches and their aborted transactions, below a last stable offset taken from the view.
pub async fn read_committed(
    reader: &LogReader,
    offset: i64,
    bytes_max: usize,
    last_stable_offset: i64,
    at_least_one: bool,
) -> Result<Committed, ReadError> {
    let look = move |reader: &LogReader| {
        let read = reader.read(offset, bytes_max, last_stable_offset, at_least_one)?;
        let aborted = match read.slices.is_empty() {
            true => Vec::new(),
            false => reader.aborted_transactions(offset, read.next_offset)?,
        };
        Ok(Committed { read, aborted })
    };
    without_blocking(reader, look, |committed| &committed.read).await
}

async fn without_blocking<T: Send + 'static>(
    reader: &LogReader,
    look: impl Fn(&LogReader) -> Result<T, ReadError> + Send + 'static,
    read_of: fn(&T) -> &ReadSlices,
) -> Result<T, ReadError> {
    if let Some(found) = reader.without_waiting(&look) {
        let read = found.as_ref().map(read_of);
        if read.is_ok_and(|read| read.limited && read.bytes > 0) {
            // Yield, since the caller will read again at once and must not monopolise the thread.
            tokio::task::yield_now().await;
        }
        return found;
    }
    let reader = reader.clone();
    match tokio::task::spawn_blocking(move || look(&reader)).await {
        Ok(read) => read,
        Err(error) => Err(ReadError::Io(std::io::Error::other(error))),
    }
}

impl Committed {
    /// Returns the batches without those of aborted transactions, for readers on this broker; Kafka
    /// clients filter them themselves. Transaction markers are kept.
    pub fn into_slices(self) -> Vec<Bytes> {
        if self.aborted.is_empty() {
            return self.read.slices;
        }
        let mut by_producer: HashMap<i64, Vec<(i64, i64)>> = HashMap::new();
        for aborted in &self.aborted {
            let transactions = by_producer.entry(aborted.producer_id).or_default();
            transactions.push((aborted.first_offset, aborted.last_offset));
        }
        let is_aborted = |header: &BatchHeader| {
            let transactions = by_producer.get(&header.producer_id);
            header.is_transactional()
                && !header.is_control()
                && transactions.is_some_and(|transactions| {
                    transactions
                        .iter()
                        .any(|(first, last)| (*first..=*last).contains(&header.base_offset))
                })
        };
        let slices = self.read.slices.into_iter();
        slices
            .flat_map(|slice| without(&is_aborted, &slice))
            .collect()
    }
}

/// The pieces of `slice` between the batches that are left out.
fn without(is_left_out: &impl Fn(&BatchHeader) -> bool, slice: &Bytes) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let (mut from, mut to) = (0, 0);
    // Stop at a corrupt batch and keep the rest, so that the reader detects the corruption.
    for (header, batch) in BatchIter::new(slice.clone()).map_while(Result::ok) {
        let end = to + batch.len();
        if is_left_out(&header) {
            pieces.push(slice.slice(from..to));
            from = end;
        }
        to = end;
    }
    pieces.push(slice.slice(from..));
    pieces.retain(|piece| !piece.is_empty());
    pieces
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use futures_util::FutureExt;
    use streamgauge_protocol::batch::{
        BatchBuilder, StampedBatch, TransactionMarker, TransactionResult,
    };
    use streamgauge_storage::Term;
    use streamgauge_storage::disk::sim::SimDisk;
    use streamgauge_storage::log::{Entry, Log, LogConfig, LogStart};

    use super::*;

    #[tokio::test]
    async fn a_reader_of_a_backlog_in_memory_lets_other_tasks_run() {
        let (disk, start) = (Arc::new(SimDisk::new()), LogStart::of_new_partition());
        let directory = Path::new("/data/t-0");
        let mut log = Log::create(disk, directory, LogConfig::default(), start, "id", 0).unwrap();
        for offset in 0..2 {
            let built = BatchBuilder::new().record(0, None, None).build().unwrap();
            let entry = Entry {
                index: log.last_index().next(),
                term: Term(1),
                batch: StampedBatch::stamp(built, offset, 0).unwrap(),
            };
            log.append(&[entry], 0).unwrap();
        }
        let reader = log.reader();
        for (offset, gives_way) in [(0, true), (1, false)] {
            let all = read(&reader, offset, 1, 2, true).now_or_never();
            let committed = read_committed(&reader, offset, 1, 2, true).now_or_never();
            assert_eq!([all.is_none(), committed.is_none()], [gives_way; 2]);
        }
    }

    #[test]
    fn batches_of_aborted_transactions_are_left_out_and_no_others() {
        let data = |offset: i64, producer: i64| {
            let batch = BatchBuilder::new().base_offset(offset);
            let batch = batch.producer(producer, 0, 0).transactional();
            batch.record(0, None, Some(b"v")).build().unwrap()
        };
        let plain = BatchBuilder::new()
            .base_offset(3)
            .record(0, None, None)
            .build()
            .unwrap();
        let marker = TransactionMarker {
            result: TransactionResult::Abort,
            coordinator_epoch: 0,
        };
        let marker = marker.to_batch(1, 0, 0).unwrap();
        let batches = [
            data(0, 1),
            data(1, 2),
            data(2, 1),
            plain,
            marker,
            data(5, 1),
        ];
        let slice = Bytes::from(batches.concat());
        let committed = Committed {
            read: ReadSlices {
                slices: vec![slice],
                ..ReadSlices::default()
            },
            aborted: vec![AbortedTransaction {
                producer_id: 1,
                first_offset: 0,
                last_offset: 4,
                last_stable_offset: 5,
            }],
        };
        let [_, other, _, plain, marker, next] = &batches;
        let kept = [&other[..], plain, marker, next].concat();
        assert_eq!(committed.into_slices().concat(), kept);
    }
}
