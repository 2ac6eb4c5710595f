//! Reads that must not wait for the disk.

use std::sync::Arc;

use streamgauge_protocol::batch::{BatchBuilder, StampedBatch};

use super::index_tests::fill;
use super::*;
use crate::disk::real::RealDisk;
use crate::producer_state::{CompletedTransaction, TransactionResult};

/// Reads one batch as a consumer does, and returns the offset behind it.
fn read_one(reader: &LogReader, offset: i64) -> Result<i64, ReadError> {
    let read = reader.read(offset, 1, reader.log_end_offset(), true)?;
    Ok(read.next_offset)
}

fn read_from_memory(log: &Log, offset: i64) -> Option<i64> {
    let reader = log.reader();
    let read = reader.without_waiting(|reader| read_one(reader, offset));
    read.map(Result::unwrap)
}

fn filled() -> (tempfile::TempDir, Log, Arc<Segment>) {
    // The system's directory for temporary files may be in memory, which no advice empties.
    let program = std::env::current_exe().unwrap();
    let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
    let log = fill(&(Arc::new(RealDisk) as _), directory.path(), 70);
    let sealed = Arc::clone(&log.shared.segments.load()[0]);
    (directory, log, sealed)
}

#[test]
fn a_consumer_of_old_records_needs_the_disk_only_for_its_first_read() {
    let (_directory, log, sealed) = filled();
    assert_eq!(read_from_memory(&log, 0), None, "nothing is mapped yet");
    assert_eq!(read_one(&log.reader(), 5).unwrap(), 6);
    assert_eq!(read_from_memory(&log, 12), None, "its entry is in a file");
    for offset in 6..sealed.next_offset() {
        assert_eq!(read_from_memory(&log, offset), Some(offset + 1));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn records_that_have_left_memory_are_not_waited_for() {
    use rustix::fs::{Advice, fadvise};
    use std::fs::File;

    let (_directory, log, sealed) = filled();
    assert_eq!(read_one(&log.reader(), 0).unwrap(), 1);
    assert_eq!(read_from_memory(&log, 1), Some(2));
    // The system keeps pages that a mapping uses. So the file is mapped anew, and then evicted.
    sealed.unload();
    sealed.read(0, 0, crate::segment::Source::Disk).unwrap();
    fadvise(
        File::open(sealed.path("log")).unwrap(),
        0,
        None,
        Advice::DontNeed,
    )
    .unwrap();
    assert_eq!(read_from_memory(&log, 2), None);
    assert!(log.take_damage().is_none());
    assert_eq!(read_one(&log.reader(), 2).unwrap(), 3);
    assert_eq!(read_from_memory(&log, 3), Some(4));
}

#[test]
fn aborted_transactions_in_a_file_are_not_waited_for() {
    let (_directory, log, _) = filled();
    let aborted = CompletedTransaction {
        producer_id: 1,
        first_offset: 0,
        last_offset: 2,
        last_stable_offset: 3,
        result: TransactionResult::Abort,
    };
    log.note_completed(&aborted).unwrap();
    log.save_aborted().unwrap();
    let look = |reader: &LogReader| Ok(reader.aborted_transactions(0, 3)?.len());
    assert!(log.reader().without_waiting(look).is_none());
    assert_eq!(look(&log.reader()).unwrap(), 1);
    assert_eq!(log.reader().without_waiting(look).unwrap().unwrap(), 1);
}

#[test]
fn segments_that_were_read_only_while_active_are_let_go() {
    let (_directory, mut log, _) = filled();
    for _ in 0..2 * LOADED_SEGMENTS_MAX {
        append_one(&mut log);
        read_one(&log.reader(), log.next_offset() - 1).unwrap();
        log.roll(0).unwrap();
    }
    let segments = log.shared.segments.load_full();
    let mapped = segments.iter().filter(|segment| segment.is_mapped());
    assert_eq!(mapped.count(), LOADED_SEGMENTS_MAX);
}

fn append_one(log: &mut Log) {
    let built = BatchBuilder::new().record(0, None, None).build().unwrap();
    let entry = Entry {
        index: log.last_index().next(),
        term: Term(1),
        batch: StampedBatch::stamp(built, log.next_offset(), Term(1).leader_epoch()).unwrap(),
    };
    log.append(&[entry], 0).unwrap();
}
