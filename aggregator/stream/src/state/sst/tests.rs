//! Tests of the format and of the policy. `state/store/tests` has those of reads and reopening.

use std::sync::Arc;

use streamgauge_common::codec::Reader;

use super::compaction::first_of_tier;
use super::filter::Filter;
use super::*;

const CELLS: SectionId = SectionId {
    store: 1,
    kind: Kind::Cells,
};

/// Commits a run whose keys are also their values.
fn write(id: u64, runs: &Arc<MemoryRuns>, cells: &[(u64, Vec<u8>)]) -> Run {
    let source: Arc<dyn RunSource> = runs.clone();
    let (mut writer, mut unsorted) = (Writer::new(RunId(id), &source), Unsorted::default());
    for (rank, key) in cells {
        let entry = Entry {
            order: (*rank, 0),
            key,
            is_live: true,
            replaces: false,
        };
        unsorted.push(entry, |value| value.extend(key));
    }
    writer.add_all(CELLS, unsorted);
    let (run, mut directory) = (writer.finish().unwrap(), Vec::new());
    run.chunks().for_each(|chunk| runs.add(&chunk));
    run.encode_directory(&mut directory);
    Run::open(&mut Reader::new("directory", &directory), &source).unwrap()
}

#[test]
fn the_hash_is_siphash_2_4() {
    let key = HashKey([0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908]);
    assert_eq!(key.rank(&Vec::from_iter(0..15)), 0xa129_ca61_49be_45e5);
}

#[test]
fn keys_with_the_same_hash_are_all_found() {
    let cells = Vec::from_iter((0..200).map(|key| (u64::from(key % 3), vec![key; 9])));
    let run = write(1, &Arc::new(MemoryRuns::new(64)), &cells);
    for (rank, key) in &cells {
        assert_eq!(run.get(0, *rank, key), Ok(Some(Some(key.clone().into()))));
    }
    assert_eq!(run.get(0, 1, b"other"), Ok(None));
}

#[test]
fn the_chunk_of_another_run_and_a_missing_one_are_errors() {
    let runs = Arc::new(MemoryRuns::default());
    let [first, second] = [1, 2].map(|id| write(id, &runs, &[(5, vec![7])]));
    runs.add(&RunChunk {
        run: second.id,
        number: 0,
        is_last: true,
        bytes: first.read(0..first.bytes).unwrap(),
    });
    runs.retain(|id| id == second.id);
    let errors = [first, second].map(|run| run.get(0, 5, &[7]).unwrap_err());
    assert!(matches!(
        errors,
        [RunError::Unreadable { .. }, RunError::Damaged { .. }]
    ));
}

#[test]
fn a_filter_passes_few_absent_keys_and_an_index_takes_about_two_bytes_a_key() {
    let rank = |key: u32| HashKey([1, 2]).rank(&key.to_le_bytes());
    // The ranks of a partition agree in their high bits.
    let ranks = Vec::from_iter((0..40_000).map(|key| rank(key) >> 12));
    let (present, absent) = ranks.split_at(20_000);
    let filter = Filter::of(present);
    assert!(present.iter().all(|rank| filter.may_have(*rank)));
    let passed = absent.iter().filter(|it| filter.may_have(**it)).count();
    assert!(passed < 100, "{passed} of 20,000");
    let cells = Vec::from_iter((0..20_000).map(|key| (rank(key), vec![0; 20])));
    let bytes = write(1, &Arc::default(), &cells).index_bytes();
    assert!(bytes < 20_000 * 26 / 10, "{bytes} bytes");
}

#[test]
fn the_policy_bounds_both_the_runs_and_the_rewrites() {
    for size_of in [|_| 100, |at| 1 + at * 7919 % 200, |at| 2_000 - at] as [fn(u64) -> u64; 3] {
        let (mut sizes, mut rewritten) = (Vec::new(), 0);
        for at in 0..1_000 {
            sizes.push(size_of(at));
            while let Some(first) = first_of_tier(&sizes) {
                let merged: u64 = sizes.drain(first..).sum();
                sizes.push(merged);
                rewritten += merged;
            }
            assert!(sizes.len() <= 20, "{sizes:?}");
        }
        assert!(rewritten <= 6 * sizes.iter().sum::<u64>(), "{rewritten}");
    }
}

#[test]
fn a_merge_gives_each_large_value_whole_between_small_ones() {
    let runs = Arc::new(MemoryRuns::new(64));
    let cell = |rank: u64, length| (rank, vec![rank as u8; length]);
    let older = [cell(1, 300), cell(2, 3), cell(3, 900), cell(5, 400)];
    let newer = [cell(1, 300), cell(3, 900), cell(4, 2), cell(6, 500)];
    let inputs = [(1, &older), (2, &newer)].map(|(id, cells)| Arc::new(write(id, &runs, cells)));
    let (mut merged, mut found) = (Merged::scan(&inputs, CELLS).unwrap(), Vec::new());
    while let Some((entry, value)) = merged.first() {
        found.push((entry.order.0, value.to_vec()));
        merged.advance().unwrap();
    }
    let expected = std::collections::BTreeSet::from_iter(older.into_iter().chain(newer));
    assert_eq!(found, Vec::from_iter(expected));
}
