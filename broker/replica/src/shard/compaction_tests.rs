//! Replicas that compact their logs, each for itself, and some that catch up.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords};
use streamgauge_storage::disk::sim::SimDisk;
use streamgauge_storage::log::compaction::{CompactionSettings, Step, Swap};
use tokio::sync::oneshot;

use super::event::Event;
use super::replica_tests::Trio;
use crate::replication::log_storage::fate_of_internal;

type Table = BTreeMap<String, String>;

fn start() -> Trio {
    let configure = |config: &mut streamgauge_config::TopicConfig| {
        config.cleanup_policy.compact = true;
        config.segment_bytes = 2_000;
    };
    Trio::start_configured(configure, |_| Arc::new(SimDisk::new()))
}

/// Writes rounds of five keys with an idempotent producer.
fn write(trio: &mut Trio, node: usize, rounds: std::ops::Range<i32>) {
    for round in rounds {
        let (key, value) = (format!("key {}", round % 5), format!("value {round}"));
        let offset = put(trio, node, round, &key, Some(&value));
        assert_eq!(offset, i64::from(round));
    }
}

/// Writes one record, or deletes a key, and returns the offset.
fn put(trio: &mut Trio, node: usize, sequence: i32, key: &str, value: Option<&str>) -> i64 {
    let mut batch = BatchBuilder::new().producer(7, 0, sequence);
    let value = value.map(str::as_bytes);
    batch.push(trio.now_ms, Some(key.as_bytes()), value, &[]);
    let mut answer = trio.append_to(node, batch.build().unwrap(), |_| {});
    answer.try_recv().unwrap().unwrap().base_offset
}

fn lead(trio: &mut Trio, from: usize, to: usize) {
    let (partition, now_ms) = (trio.nodes[from].id, trio.now_ms);
    let to_broker = i32::try_from(to).ok();
    let transfer = Event::Transfer {
        partition,
        to: to_broker,
    };
    trio.nodes[from].shard.handle(transfer, now_ms);
    trio.run(2_000);
    assert!(trio.nodes[to].view.is_serving());
}

fn compact(trio: &mut Trio, node: usize) {
    let now_ms = trio.now_ms;
    let node = &mut trio.nodes[node];
    let settings = CompactionSettings {
        delete_retention_ms: 0,
        lag_ms_min: 0,
        key_bytes_max: 1 << 20,
        load_factor: 0.9,
        internal: fate_of_internal,
    };
    let (reply, mut begun) = oneshot::channel();
    let partition = node.id;
    let begin = Event::BeginCompaction {
        partition,
        settings,
        reply,
    };
    node.shard.handle(begin, now_ms);
    let mut compaction = begun.try_recv().unwrap().unwrap().unwrap();
    loop {
        match compaction.step().unwrap() {
            Step::Worked(_) => {}
            Step::Cleaned(mut cleaned) => loop {
                let (reply, mut swapped) = oneshot::channel();
                let swap = Event::SwapIn {
                    partition,
                    cleaned,
                    reply,
                };
                node.shard.handle(swap, now_ms);
                let (returned, swapped) = swapped.try_recv().unwrap();
                if swapped.unwrap() == Swap::Done {
                    break;
                }
                cleaned = returned;
                cleaned.sync();
            },
            Step::Done(outcome) => {
                let up_to = outcome.compacted_to;
                node.shard
                    .handle(Event::Compacted { partition, up_to }, now_ms);
                return;
            }
            Step::Gone => panic!("the log is here"),
        }
    }
}

/// The newest value of each key, and how many records there are.
fn table(trio: &Trio, node: usize) -> (Table, usize) {
    let view = &trio.nodes[node].view;
    let (mut table, mut count) = (Table::new(), 0);
    let mut offset = 0;
    while offset < view.high_watermark() {
        let read = view
            .reader()
            .read(offset, 1_000, view.high_watermark(), true);
        let read = read.unwrap();
        for batch in read.slices.into_iter().flat_map(BatchIter::new) {
            let batch = BatchRecords::open(&batch.unwrap().1, 1_000).unwrap();
            for record in batch.iter().map(Result::unwrap) {
                let text = |bytes: &[u8]| String::from_utf8(bytes.into()).unwrap();
                let key = text(record.key.unwrap());
                match record.value.map(text) {
                    Some(value) => drop(table.insert(key, value)),
                    None => drop(table.remove(&key)),
                }
                count += 1;
            }
        }
        assert!(read.next_offset > offset);
        offset = read.next_offset;
    }
    (table, count)
}

#[test]
fn a_replica_that_was_away_catches_up_from_a_compacted_log_and_can_lead() {
    let mut trio = start();
    write(&mut trio, 0, 0..7);
    trio.nodes[2].is_cut_off = true;
    write(&mut trio, 0, 7..300);
    compact(&mut trio, 0);
    compact(&mut trio, 1);
    let (expected, left) = table(&trio, 0);
    assert_eq!(expected.len(), 5);
    assert!(left < 60, "{left} records are left");

    trio.nodes[2].is_cut_off = false;
    trio.run(5_000);
    assert_eq!(trio.nodes[2].view.high_watermark(), 300);
    let (caught_up, count) = table(&trio, 2);
    assert_eq!(caught_up, expected);
    assert!(count < 60 + 7, "{count} records came over");

    // It knows the last batch of the producer, although it never saw most of them.
    lead(&mut trio, 0, 2);
    write(&mut trio, 2, 299..400);
    for node in [0, 1, 2] {
        trio.run(500);
        compact(&mut trio, node);
        assert_eq!(table(&trio, node).0, table(&trio, 2).0);
        assert_eq!(trio.nodes[node].view.high_watermark(), 400);
    }
}

/// The first leader has compacted its log, and the second one has not. So the replica gets the
/// first entries of a gap, and then batches whose offsets are gone already.
#[test]
fn a_replica_goes_on_in_the_middle_of_a_gap_when_the_leader_changes() {
    let mut trio = start();
    trio.nodes[2].is_cut_off = true;
    write(&mut trio, 0, 0..300);
    compact(&mut trio, 0);
    let (expected, _) = table(&trio, 0);
    (trio.nodes[2].is_cut_off, trio.nodes[2].appends_left) = (false, 3);
    trio.run(1_000);
    let end = trio.nodes[2].view.reader().log_end_offset();
    assert!((1..300).contains(&end), "{end}");
    (trio.nodes[2].is_cut_off, trio.nodes[2].appends_left) = (false, usize::MAX);
    trio.nodes[0].is_cut_off = true;
    trio.run(8_000);
    assert!(trio.nodes[1].view.is_serving());
    assert_eq!(trio.nodes[2].view.high_watermark(), 300);
    assert_eq!(table(&trio, 2).0, expected);
}

/// A replica misses a deletion while it is away. The others must not forget the deletion before
/// that replica has heard of it.
#[test]
fn deleted_keys_do_not_come_back_with_a_replica_that_was_away() {
    let mut trio = start();
    write(&mut trio, 0, 0..5);
    trio.run(1_000);
    trio.nodes[2].is_cut_off = true;
    put(&mut trio, 0, 5, "key 1", None);
    let write_others = |trio: &mut Trio, rounds: std::ops::Range<i32>| {
        for round in rounds {
            put(trio, 0, round, "another", Some("value"));
        }
    };
    let has_deletion = |trio: &Trio| {
        let view = &trio.nodes[0].view;
        let read = view.reader().read(5, 1, view.high_watermark(), true);
        let read = read.unwrap();
        let batch = BatchIter::new(read.slices[0].clone()).next();
        batch.unwrap().unwrap().0.base_offset == 5
    };
    for round in 0..3 {
        write_others(&mut trio, 6 + 50 * round..56 + 50 * round);
        trio.run(1_000);
        compact(&mut trio, 0);
        compact(&mut trio, 1);
    }
    assert!(has_deletion(&trio));
    trio.nodes[2].is_cut_off = false;
    trio.run(5_000);
    lead(&mut trio, 0, 2);
    assert_eq!(table(&trio, 2).0.get("key 1"), None);
    lead(&mut trio, 2, 0);
    // Once all replicas have compacted it, the deletion may go.
    for round in 3..6 {
        write_others(&mut trio, 6 + 50 * round..56 + 50 * round);
        trio.run(1_000);
        (0..3).for_each(|node| compact(&mut trio, node));
    }
    assert!(!has_deletion(&trio));
    for node in 0..3 {
        assert_eq!(table(&trio, node).0, table(&trio, 0).0);
    }
}
