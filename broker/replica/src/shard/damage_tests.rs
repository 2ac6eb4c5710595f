//! Flipped bits and unreadable sectors in one replica.

use std::path::PathBuf;
use std::sync::Arc;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::disk::sim::SimDisk;
use streamgauge_storage::{Corruption, StorageError};
use tokio::sync::oneshot;

use super::event::{Acks, Event, OpenPartition};
use super::replica_tests::{Node, Trio, open_shard, work_off};

const SEGMENT: &str = "00000000000000000000.log";

/// Three replicas with a record, and the directory of the leader's.
fn start() -> (Trio, SimDisk, PathBuf) {
    let disk = SimDisk::new();
    let mut trio = Trio::start_configured(|_| (), |_| Arc::new(disk.clone()));
    trio.append(Acks::All, 1_000).try_recv().unwrap().unwrap();
    let directory = trio.directory.path().join("0/t-0");
    (trio, disk, directory)
}

/// Flips a bit in the last record of that node's replica.
fn flip_last_record(trio: &Trio, disk: &SimDisk, node: usize) {
    let segment = trio.directory.path().join(format!("{node}/t-0/{SEGMENT}"));
    let bytes = trio.nodes[node].view.reader().size_in_bytes() as usize;
    disk.flip_bit(&segment, 8 * (bytes - 2));
}

/// The node that commits a record now, if any does.
fn writer(trio: &mut Trio) -> Option<usize> {
    let leader = trio.nodes.iter().position(|it| it.view.is_serving())?;
    let batch = BatchBuilder::new().record(trio.now_ms, None, None).build();
    let mut answer = trio.append_to(leader, batch.unwrap(), |_| ());
    matches!(answer.try_recv(), Ok(Ok(_))).then_some(leader)
}

#[test]
fn a_leader_that_cannot_read_for_a_new_replica_lets_the_sound_one_rebuild_it() {
    let (mut trio, disk, _) = start();
    flip_last_record(&trio, &disk, 0);
    trio.nodes[2].is_cut_off = true;
    (0..2).for_each(|node| trio.assign(node, 1, &[0, 1]));
    trio.run(5_000);
    trio.replace(2, 1, 2, &[0, 1, 2]);
    trio.nodes[2].is_cut_off = false;
    (0..2).for_each(|node| trio.assign(node, 2, &[0, 1, 2]));
    trio.run(5_000);
    assert_eq!(writer(&mut trio), Some(1));
    assert!(trio.nodes[0].view.is_damaged());
    assert_eq!(trio.nodes[2].view.high_watermark(), 2);
}

#[test]
fn whoever_finds_damage_the_replica_votes_on_and_a_sound_one_leads() {
    type Finder = fn(&mut Trio, usize);
    let consumer: Finder = |trio, node| {
        assert!(trio.nodes[node].view.reader().read(0, 9, 1, true).is_err());
    };
    let cleaner: Finder = |trio, node| {
        let damage = StorageError::Corrupt(Corruption {
            file: SEGMENT.into(),
            position: 0,
            reason: "unreadable".into(),
        });
        let Node { shard, id, .. } = &mut trio.nodes[node];
        let partition = *id;
        shard.handle(Event::Damaged { partition, damage }, trio.now_ms);
    };
    for find in [consumer, cleaner] {
        for (victim, is_one_away) in [(0, false), (0, true), (1, false), (1, true)] {
            let (mut trio, disk, _) = start();
            // New entries go to later sectors.
            (0..20).for_each(|_| assert_eq!(writer(&mut trio), Some(0)));
            trio.hibernate();
            trio.nodes[2].is_cut_off = is_one_away;
            trio.run(5_000);
            let segment = format!("{victim}/t-0/{SEGMENT}");
            disk.lose_sector(&trio.directory.path().join(segment), 0);
            find(&mut trio, victim);
            trio.run(5_000);
            let (case, view) = ((victim, is_one_away), &trio.nodes[victim].view);
            assert!(view.is_damaged() && !view.has_failed(), "{case:?}");
            let leader = writer(&mut trio);
            assert!(leader.is_some_and(|it| it != victim), "{case:?}");
        }
    }
}

#[test]
fn a_damaged_replica_that_is_given_the_leadership_again_passes_it_on() {
    let (mut trio, disk, _) = start();
    flip_last_record(&trio, &disk, 1);
    let reader = trio.nodes[1].view.reader().checking();
    assert!(reader.read(0, 100, 1, true).is_err());
    // This move has broker 0 hand over to the first replica that stays.
    (0..3).for_each(|node| trio.assign(node, 1, &[1, 2]));
    trio.run(10_000);
    assert_eq!(writer(&mut trio), Some(2));
    assert_eq!(*trio.nodes[2].view.in_sync(), [1, 2]);
}

#[test]
fn a_leader_that_cannot_read_what_only_it_holds_lets_the_others_go_on() {
    let (mut trio, disk, _) = start();
    (1..3).for_each(|node| trio.nodes[node].is_cut_off = true);
    drop(trio.append(Acks::All, 1_000));
    flip_last_record(&trio, &disk, 0);
    (1..3).for_each(|node| trio.nodes[node].is_cut_off = false);
    trio.run(60_000);
    assert!(trio.nodes[0].view.is_damaged());
    assert!(writer(&mut trio).is_some_and(|leader| leader != 0));
}

#[test]
fn a_flipped_bit_reaches_no_reader_in_the_broker_and_has_the_replica_replaced() {
    // The last byte belongs to a record, and the eighth to the offset of the first frame.
    for place in [|bytes| bytes - 1, |_| 7] {
        let (mut trio, disk, directory) = start();
        let reader = trio.nodes[0].view.reader().checking();
        disk.flip_bit(
            &directory.join(SEGMENT),
            8 * place(reader.size_in_bytes() as usize) + 4,
        );
        assert!(reader.read(0, 100, 1, true).is_err());
        trio.run(5_000);
        assert!(trio.nodes[0].view.is_damaged());
    }
}

#[test]
fn a_committed_entry_that_cannot_be_read_ends_the_replica_and_not_the_shard() {
    let (mut trio, disk, directory) = start();
    disk.lose_sector(&directory.join(SEGMENT), 0);
    let (reply, mut answer) = oneshot::channel();
    let deletion = Event::DeleteRecords {
        partition: trio.nodes[0].id,
        before_offset: 1,
        reply,
    };
    trio.nodes[0].shard.handle(deletion, trio.now_ms);
    trio.run(100);
    assert!(answer.try_recv().unwrap().is_err());
    assert!(trio.nodes[0].view.is_damaged());
}

#[test]
fn a_log_whose_topic_id_cannot_be_read_is_not_taken_for_a_leftover() {
    let (trio, disk, directory) = start();
    disk.lose_sector(&directory.join("partition.metadata"), 0);
    let mut shard = open_shard(Arc::new(disk.clone()), directory.parent().unwrap(), 0);
    let (reply, mut opened) = oneshot::channel();
    let open = OpenPartition {
        key: trio.nodes[0].view.key(),
        topic: "t".into(),
        directory: directory.clone(),
        config: Arc::clone(&trio.config),
        initial_voters: vec![0, 1, 2],
        target: Default::default(),
        founding_witness: None,
        may_be_removed: true,
        reply,
    };
    shard.handle(Event::Open(Box::new(open)), 0);
    work_off(&mut shard, 0);
    assert!(matches!(
        opened.try_recv(),
        Ok(Err(StorageError::Corrupt(_)))
    ));
    assert!(
        !disk
            .open(&directory.join(SEGMENT))
            .unwrap()
            .is_empty()
            .unwrap()
    );
}
