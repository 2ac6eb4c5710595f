//! Sectors that the disk of one replica cannot read.

use std::path::PathBuf;
use std::sync::Arc;

use streamgauge_storage::StorageError;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::disk::sim::SimDisk;
use tokio::sync::oneshot;

use super::event::{Acks, Event, OpenPartition};
use super::replica_tests::{Trio, open_shard, work_off};

const SEGMENT: &str = "00000000000000000000.log";

/// Three replicas with a record, and the directory of the leader's.
fn start() -> (Trio, SimDisk, PathBuf) {
    let disk = SimDisk::new();
    let mut trio = Trio::start_configured(|_| (), |_| Arc::new(disk.clone()));
    trio.append(Acks::All, 1_000).try_recv().unwrap().unwrap();
    let directory = trio.directory.path().join("0/t-0");
    (trio, disk, directory)
}

#[test]
fn a_replica_that_a_consumer_cannot_read_leaves_once_the_others_are_a_majority() {
    let (mut trio, disk, directory) = start();
    disk.lose_sector(&directory.join(SEGMENT), 0);
    for is_one_away in [true, false] {
        trio.nodes[2].is_cut_off = is_one_away;
        trio.run(40_000);
        assert!(trio.nodes[0].view.reader().read(0, 100, 1, true).is_err());
        trio.run(5_000);
        assert_eq!(trio.nodes[0].view.is_damaged(), !is_one_away);
        assert!(trio.nodes.iter().any(|node| node.view.is_serving()));
    }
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
        founders: vec![0, 1, 2],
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
