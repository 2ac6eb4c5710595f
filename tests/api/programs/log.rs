//! Writes a partition's log, opens it again and reads it.

use std::sync::Arc;

use streamgauge_protocol::batch::{BatchBuilder, BatchIter, BatchRecords, StampedBatch};
use streamgauge_storage::Term;
use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::log::{Entry, Log, LogConfig, LogStart, ReadError};

#[test]
fn a_log_returns_what_was_appended_before_it_was_closed() {
    let directory = tempfile::tempdir().unwrap();
    let (path, disk) = (directory.path(), Arc::new(RealDisk));
    let config = LogConfig {
        retention_ms: -1,
        ..LogConfig::default()
    };
    let start = LogStart::of_new_partition();
    let mut log = Log::create(disk.clone(), path, config.clone(), start, "id", 0).unwrap();
    for (time_ms, value) in [(1_000, "first"), (2_000, "second"), (3_000, "third")] {
        let batch = BatchBuilder::new().record(time_ms, None, Some(value.as_bytes()));
        let entry = Entry {
            index: log.last_index().next(),
            term: Term(1),
            batch: StampedBatch::stamp(batch.build().unwrap(), log.next_offset(), 0).unwrap(),
        };
        log.append(&[entry], time_ms).unwrap();
    }
    let ticket = log.sync_ticket().unwrap();
    ticket.run().unwrap();
    log.synced(ticket.cover());
    assert_eq!(log.unsynced_bytes(), 0);
    log.close().unwrap();

    let (log, _report) = Log::open(disk, path, config, 4_000).unwrap();
    let (reader, end) = (log.reader(), log.next_offset());
    let slices = reader.read(1, 1 << 20, end, true).unwrap().slices;
    let mut read = Vec::new();
    for batch in slices.into_iter().flat_map(BatchIter::new) {
        let (_header, bytes) = batch.unwrap();
        for record in BatchRecords::open(&bytes, 1 << 20).unwrap().views() {
            let record = record.unwrap();
            read.push((record.offset, record.value.unwrap()));
        }
    }
    assert_eq!(read, [(1, "second".into()), (2, "third".into())]);
    let found = reader.offset_for_timestamp(2_500, end).unwrap();
    assert_eq!(found.unwrap().offset, 2);
    let beyond = reader.read(9, 1 << 20, end, true);
    assert!(matches!(beyond, Err(ReadError::OffsetOutOfRange { .. })));
}
