//! Every batch that a partition has ever committed, and the checks of reads against them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use streamgauge_protocol::batch::{BatchHeader, BatchIter, TransactionMarker, TransactionResult};
use streamgauge_replica::shard::view::PartitionView;

#[derive(Default)]
pub struct History {
    /// From offset 0 on, without a gap.
    batches: Vec<Batch>,
    /// The places in `batches` of each producer's open transaction.
    open: BTreeMap<i64, Vec<usize>>,
    first_kept: i64,
}

pub struct Batch {
    pub header: BatchHeader,
    pub bytes: Bytes,
    pub kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Outside a transaction, or in one that was committed.
    Committed,
    Open,
    Aborted {
        marker_offset: i64,
    },
    Marker(TransactionResult),
}

impl History {
    pub fn end(&self) -> i64 {
        self.batches.last().map_or(0, |it| it.header.next_offset())
    }

    /// The first offset that neither retention nor DeleteRecords may have removed.
    pub fn first_kept(&self) -> i64 {
        self.first_kept
    }

    pub fn has_open_transaction(&self) -> bool {
        !self.open.is_empty()
    }

    /// The batches that have one of these offsets.
    pub fn within(&self, offsets: Range<i64>) -> &[Batch] {
        let is_before = |it: &Batch| it.header.next_offset() <= offsets.start;
        let rest = &self.batches[self.batches.partition_point(is_before)..];
        &rest[..rest.partition_point(|it| it.header.base_offset < offsets.end)]
    }

    /// Appends what this replica has committed beyond the history's end.
    pub fn copy_committed(&mut self, view: &PartitionView) {
        let (log, limit) = (view.reader(), view.high_watermark());
        while (log.log_start_offset()..limit).contains(&self.end()) {
            let read = log.read(self.end(), 1 << 20, limit, true);
            let read = read.expect("a log can be read");
            assert!(read.bytes > 0, "a log ends before its high watermark");
            for slice in read.slices {
                self.append(slice);
            }
        }
    }

    pub fn append(&mut self, batches: Bytes) {
        for batch in BatchIter::new(batches) {
            let (header, bytes) = batch.expect("a batch");
            assert_eq!(header.base_offset, self.end(), "a log has no gap");
            let kind = if header.is_control() {
                let marker = TransactionMarker::of_batch(&bytes).expect("a marker");
                self.end_transaction(&header, marker.result);
                Kind::Marker(marker.result)
            } else if header.is_transactional() {
                let places = self.open.entry(header.producer_id).or_default();
                places.push(self.batches.len());
                Kind::Open
            } else {
                Kind::Committed
            };
            self.batches.push(Batch {
                header,
                bytes,
                kind,
            });
        }
    }

    fn end_transaction(&mut self, marker: &BatchHeader, result: TransactionResult) {
        let marker_offset = marker.base_offset;
        for place in self.open.remove(&marker.producer_id).unwrap_or_default() {
            self.batches[place].kind = match result {
                TransactionResult::Commit => Kind::Committed,
                TransactionResult::Abort => Kind::Aborted { marker_offset },
            };
        }
    }

    /// Lets the records before `offset` go.
    pub fn release(&mut self, offset: i64) {
        self.first_kept = self.first_kept.max(offset);
    }

    /// Lets the first batches go, as far as they are from before `time_ms`.
    pub fn expire(&mut self, time_ms: i64) {
        let kept = self.within(self.first_kept..i64::MAX).iter();
        let expired = kept.take_while(|it| it.header.max_timestamp < time_ms);
        if let Some(end) = expired.map(|it| it.header.next_offset()).max() {
            self.release(end);
        }
    }

    /// Checks that these are the bytes of the batch with `offset` and of those right after it, and
    /// returns these batches.
    pub fn check_read(&self, offset: i64, batches: Bytes) -> Result<&[Batch], String> {
        let found: Result<Vec<_>, _> = BatchIter::new(batches).collect();
        let found = found.map_err(|error| error.to_string())?;
        let committed = self.within(offset..i64::MAX);
        for (place, (header, bytes)) in found.iter().enumerate() {
            let expected = committed.get(place);
            if expected.is_none_or(|it| it.bytes != *bytes) {
                let expected = expected.map(|it| it.header);
                return Err(format!("{header:?} is in the place of {expected:?}"));
            }
        }
        Ok(&committed[..found.len()])
    }
}

/// Checks that a consumer with `read_committed` keeps exactly the committed ones of these batches.
/// It has been told the first offsets and the producer ids of the `aborted` transactions.
pub fn check_isolation(batches: &[Batch], mut aborted: BTreeSet<(i64, i64)>) -> Result<(), String> {
    let mut skipped = BTreeSet::<i64>::new();
    for Batch { header, kind, .. } in batches {
        let later = aborted.split_off(&(header.next_offset(), i64::MIN));
        let begun = std::mem::replace(&mut aborted, later);
        skipped.extend(begun.into_iter().map(|(_, producer_id)| producer_id));
        let is_skipped = skipped.contains(&header.producer_id);
        match (*kind, is_skipped) {
            (Kind::Marker(TransactionResult::Abort), _) => {
                skipped.remove(&header.producer_id);
            }
            (Kind::Marker(_), _) | (Kind::Committed, false) | (Kind::Aborted { .. }, true) => {}
            _ => {
                let verb = if is_skipped { "skips" } else { "keeps" };
                let offset = header.base_offset;
                return Err(format!("read_committed {verb} {offset}, which is {kind:?}"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::{BatchBuilder, NO_SEQUENCE};

    use super::*;

    /// Producer 7 aborts offset 0, commits offset 2, and leaves offset 4 open.
    fn history() -> History {
        let mut history = History::default();
        for offset in 0..5 {
            let batch = BatchBuilder::new().base_offset(offset);
            let batch = batch.producer(7, 0, NO_SEQUENCE).transactional();
            let key = [0, 0, 0, u8::from(offset == 3)];
            let batch = if offset % 2 == 1 {
                batch.control()
            } else {
                batch
            };
            let batch = batch.record(offset, Some(&key), Some(&[0; 6]));
            history.append(batch.build().unwrap());
        }
        history
    }

    #[test]
    fn a_gap_is_found() {
        let history = history();
        let read = |offset, places: &[usize]| {
            let bytes = places
                .iter()
                .flat_map(|at| history.batches[*at].bytes.clone());
            history.check_read(offset, bytes.collect()).map(<[_]>::len)
        };
        assert_eq!(read(1, &[1, 2]), Ok(2));
        assert!(read(0, &[1, 2]).is_err() && read(1, &[1, 3]).is_err());
    }

    #[test]
    fn a_wrong_list_of_aborted_transactions_is_found() {
        let history = history();
        let is_right = |end, aborted: &[(i64, i64)]| {
            check_isolation(history.within(0..end), aborted.iter().copied().collect()).is_ok()
        };
        assert!(is_right(4, &[(0, 7)]));
        assert!(!is_right(4, &[]));
        assert!(!is_right(4, &[(0, 7), (2, 7)]));
        assert!(!is_right(5, &[(0, 7)]));
    }
}
