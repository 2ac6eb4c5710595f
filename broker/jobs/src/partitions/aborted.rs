//! Replaces aborted batches in a read with empty ones, so that their offsets are not mistaken for
//! those of compacted records.

use bytes::Bytes;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::batch::retain::emptied;
use streamgauge_replica::shard::read::Committed;

/// The slices of a read, with an empty batch in the place of each aborted one.
pub(super) fn with_aborted_emptied(committed: Committed) -> Vec<Bytes> {
    if committed.aborted.is_empty() {
        return committed.into_slices();
    }
    let headers = |slice: &Bytes| {
        let batches = BatchIter::new(slice.clone()).map_while(Result::ok);
        batches.map(|(header, _)| header)
    };
    let all = Vec::from_iter(committed.read.slices.iter().flat_map(headers));
    let (mut all, mut slices) = (all.into_iter(), Vec::new());
    for kept in committed.into_slices() {
        let mut kept_headers = headers(&kept);
        if let Some(first) = kept_headers.next() {
            let aborted = all.by_ref().take_while(|header| *header != first);
            slices.extend(aborted.filter_map(|header| emptied(&header).ok()));
            all.by_ref().take(kept_headers.count()).for_each(drop);
        }
        slices.push(kept);
    }
    slices.extend(all.filter_map(|header| emptied(&header).ok()));
    slices
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;
    use streamgauge_storage::AbortedTransaction;
    use streamgauge_storage::log::ReadSlices;

    use super::*;

    #[test]
    fn every_batch_stays_in_its_place_and_only_the_aborted_ones_lose_their_records() {
        // Each bit says whether a batch is of the producer that has aborted.
        for aborted in 0..1 << 5 {
            let batches = Vec::from_iter((0..5).map(|offset| {
                let batch = BatchBuilder::new().base_offset(offset);
                let batch = batch.producer(aborted >> offset & 1, 0, 0).transactional();
                batch.record(0, None, Some(b"v")).build().unwrap()
            }));
            let committed = Committed {
                read: ReadSlices {
                    slices: vec![batches[..3].concat().into(), batches[3..].concat().into()],
                    ..ReadSlices::default()
                },
                aborted: vec![AbortedTransaction {
                    producer_id: 1,
                    first_offset: 0,
                    last_offset: 9,
                    last_stable_offset: 10,
                }],
            };
            let slices = with_aborted_emptied(committed).into_iter();
            let headers = slices.flat_map(BatchIter::new).map(|it| it.unwrap().0);
            let found = headers.map(|it| (it.base_offset, i64::from(it.records_count)));
            let expected = (0..5).map(|offset| (offset, 1 - (aborted >> offset & 1)));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
        }
    }
}
