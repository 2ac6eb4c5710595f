//! Tests that snapshots are restored exactly, and that damaged ones are refused.

use std::collections::BTreeSet;

use super::*;
use crate::combine::{Combiner, CombinerConfig};
use crate::tests::text_job::{TextJob, batch};

fn merger(groups: usize) -> Merger {
    let job = TextJob::new(10, 0).plan();
    let mut combiner = Combiner::new(job.clone(), CombinerConfig::new(1, 1));
    combiner.assign_source(0, 1, 0, 0);
    let values: Vec<String> = (0..groups)
        .map(|group| format!("{},shop {group},1.5", 15 + group % 5))
        .collect();
    let values: Vec<&str> = ["1,early,1", "what?"]
        .into_iter()
        .chain(values.iter().map(String::as_str))
        .collect();
    combiner.add_batch(0, &batch(0, &values), 0).unwrap();
    let mut merger = Merger::new(job, 0, 1, MergerConfig::default());
    for partial in combiner.flush(5000) {
        let values: Vec<&[u8]> = partial.records.iter().map(|value| &value[..]).collect();
        let outputs = merger.apply(0, values.len() as i64, &values).unwrap();
        assert_eq!((outputs.results.len(), outputs.dead_letters.len()), (1, 1));
    }
    merger
}

/// The items of a snapshot of everything. Equal states have equal ones.
pub fn state(merger: &mut Merger) -> BTreeSet<Vec<u8>> {
    let mut items = BTreeSet::new();
    read_items(snapshot(merger, Extent::Everything), |some| {
        assert!(some.iter().all(|item| items.insert(item.to_vec())), "twice");
        Ok(())
    })
    .unwrap();
    items
}

fn restore(chunks: Vec<Bytes>) -> Result<Merger, SnapshotError> {
    let job = TextJob::new(10, 0).plan();
    Merger::restore(job, 0, MergerConfig::default(), [chunks])
}

#[test]
fn a_restored_merger_is_the_one_that_was_saved() {
    let mut saved = merger(5000);
    let chunks = snapshot(&mut saved, Extent::Everything);
    assert!(
        chunks.len() > 1
            && chunks
                .iter()
                .all(|chunk| chunk.len() <= SNAPSHOT_CHUNK_BYTES_MAX.get()),
        "{} chunks",
        chunks.len()
    );
    let mut restored = restore(chunks).unwrap();
    assert_eq!(state(&mut restored), state(&mut saved));
    assert_eq!(
        (
            restored.watermark(),
            restored.next_offset(),
            restored.counters()
        ),
        (saved.watermark(), saved.next_offset(), saved.counters())
    );
    assert_eq!(restored.state_size(), saved.state_size());
    assert!(restored.offset_ranges().eq(saved.offset_ranges()));
}

#[test]
fn an_empty_merger_can_be_saved() {
    let mut empty = Merger::new(TextJob::new(10, 0).plan(), 0, 3, MergerConfig::default());
    let chunks = snapshot(&mut empty, Extent::Everything);
    assert_eq!(restore(chunks).unwrap().source_partition_count, 3);
}

#[test]
fn missing_swapped_and_damaged_chunks_are_refused() {
    let chunks = snapshot(&mut merger(9000), Extent::Everything);
    assert!(chunks.len() > 2);
    assert!(matches!(
        restore(chunks[..1].to_vec()),
        Err(SnapshotError::Order { number: 1 })
    ));
    assert!(matches!(
        restore(chunks[1..].to_vec()),
        Err(SnapshotError::Order { number: 0 })
    ));
    assert!(matches!(
        restore(Vec::new()),
        Err(SnapshotError::Order { number: 0 })
    ));
    let mut damaged = chunks[0].to_vec();
    damaged[100] ^= 1;
    assert!(matches!(
        restore(vec![damaged.into()]),
        Err(SnapshotError::Checksum { number: 0 })
    ));
    assert!(matches!(
        restore(vec![Bytes::from_static(b"\x01")]),
        Err(SnapshotError::Truncated { number: 0 })
    ));
    let other = Merger::restore(
        TextJob::new(10, 0).plan(),
        1,
        MergerConfig::default(),
        [chunks],
    );
    assert!(matches!(
        other,
        Err(SnapshotError::Partition {
            expected: 1,
            found: 0
        })
    ));
}
