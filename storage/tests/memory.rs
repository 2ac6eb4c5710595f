//! The heap that a log takes while its active segment fills with small batches. This test has a
//! program of its own, because it counts all allocations.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use streamgauge_protocol::batch::{BatchBuilder, StampedBatch};
use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::log::{Entry, Log, LogConfig, LogStart};
use streamgauge_storage::{RaftIndex, Term};

/// A thousand partitions are to fit into 300 MiB, with room for the rest of the broker.
const HEAP_BYTES_MAX: usize = 200 * 1024;

static HEAP_BYTES: AtomicUsize = AtomicUsize::new(0);

struct Counting;

// SAFETY: both calls are passed on as they are.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HEAP_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Appends a hundred batches of about 200 bytes, each with one record at the time of its offset.
fn append(log: &mut Log) {
    let places = (log.last_index().next().0..).zip(log.next_offset()..);
    let entries = places.take(100).map(|(index, offset)| {
        let batch = BatchBuilder::new().record(offset, None, Some(&[7; 130]));
        Entry {
            index: RaftIndex(index),
            term: Term(1),
            batch: StampedBatch::stamp(batch.build().unwrap(), offset, 0).unwrap(),
        }
    });
    log.append(&entries.collect::<Vec<_>>(), 0).unwrap();
}

#[test]
fn a_half_full_segment_of_small_batches_takes_little_memory() {
    let directory = tempfile::tempdir().unwrap();
    let (path, config) = (directory.path(), LogConfig::default);
    let before = HEAP_BYTES.load(Ordering::Relaxed);
    let check = |log: &Log, when: &str| {
        let (reader, end) = (log.reader(), log.next_offset());
        for offset in (0..end).step_by(9_973) {
            let index = RaftIndex(log.first_index().0 + offset as u64);
            let entries = log.entries(index, index.next(), 1).unwrap();
            assert_eq!(entries[0].batch.header().base_offset, offset);
            assert_eq!(
                reader.read(offset, 1, end, true).unwrap().next_offset,
                offset + 1
            );
            let at = reader.offset_for_timestamp(offset, end).unwrap();
            assert_eq!(at.unwrap().offset, offset);
        }
        let bytes = HEAP_BYTES.load(Ordering::Relaxed).saturating_sub(before);
        println!("{when}: {bytes} bytes for {end} batches");
        assert!(bytes < HEAP_BYTES_MAX, "{when}: {bytes} bytes");
    };
    let start = LogStart::of_new_partition();
    let mut log = Log::create(Arc::new(RealDisk), path, config(), start, "id", 0).unwrap();
    while log.size_in_bytes() < config().segment_bytes / 2 {
        append(&mut log);
    }
    check(&log, "written");
    let open = || Log::open(Arc::new(RealDisk), path, config(), 0).unwrap().0;
    log = open();
    check(&log, "opened after a crash");
    log.close().unwrap();
    log = open();
    check(&log, "opened after a stop");
    log.roll_if_old(i64::MAX).unwrap();
    check(&log, "sealed");
}
