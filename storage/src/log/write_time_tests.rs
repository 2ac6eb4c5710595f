//! Retention, rolls and compaction of a log that ages by write time.

use std::path::Path;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use streamgauge_protocol::batch::BatchBuilder;

use super::compaction::{Bounds, CompactionSettings, InternalFate, Step, Swap};
use super::write_times::WRITE_TIMES_FILE;
use super::*;
use crate::disk::sim::SimDisk;

const START_MS: i64 = 1_000_000;
const SEGMENT_MS: i64 = 100;
const RETENTION_MS: i64 = 1_000;
const FUTURE_MS: i64 = 1_000 * START_MS;

struct World {
    disk: Arc<dyn Disk>,
    log: Log,
    now_ms: i64,
}

fn directory() -> &'static Path {
    Path::new("/data/results-0")
}

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 400,
        segment_ms: SEGMENT_MS,
        retention_ms: RETENTION_MS,
        ..LogConfig::default()
    }
}

impl World {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let (start, now_ms) = (LogStart::of_new_partition(), START_MS);
        let log = Log::create(Arc::clone(&disk), directory(), config(), start, "", now_ms);
        let mut log = log.unwrap();
        log.age_by_write_time(true);
        Self { disk, log, now_ms }
    }

    fn append(&mut self, key: &str, timestamp: i64) {
        let batch = BatchBuilder::new().record(timestamp, Some(key.as_bytes()), Some(b"value"));
        let entry = Entry {
            index: self.log.last_index().next(),
            term: Term(1),
            batch: StampedBatch::stamp(batch.build().unwrap(), self.log.next_offset(), 0).unwrap(),
        };
        self.log.append(&[entry], self.now_ms).unwrap();
    }

    /// Lets time pass, and then runs a retention check.
    fn check_after(&mut self, ms: i64) {
        self.now_ms += ms;
        let (end, last) = (self.log.next_offset(), self.log.last_index());
        self.log.expire_committed(self.now_ms, end, last).unwrap();
        self.log.save_write_times(end).unwrap();
    }

    fn reopen(&mut self) {
        self.log.close().unwrap();
        let opened = Log::open(Arc::clone(&self.disk), directory(), config(), self.now_ms);
        self.log = opened.unwrap().0;
        self.log.age_by_write_time(true);
    }

    fn compact(&mut self) {
        let settings = CompactionSettings {
            delete_retention_ms: 0,
            lag_ms_min: 0,
            key_bytes_max: 1 << 20,
            load_factor: 0.9,
            internal: |_, _| InternalFate::Goes,
        };
        let bounds = Bounds {
            offset_limit: self.log.next_offset(),
            committed: self.log.last_index(),
            producers: std::collections::HashMap::new(),
            deletions_to: 0,
            now_ms: self.now_ms,
        };
        let Some(mut compaction) = self.log.begin_compaction(&settings, bounds).unwrap() else {
            return;
        };
        loop {
            match compaction.step().unwrap() {
                Step::Worked(_) => {}
                Step::Cleaned(mut cleaned) => {
                    while self.log.swap_in(&mut cleaned).unwrap() == Swap::Sync {
                        cleaned.sync();
                    }
                }
                Step::Done(done) => return self.log.note_compaction(done.compacted_to).unwrap(),
                Step::Gone => panic!("the log is gone"),
            }
        }
    }

    fn offsets(&self) -> Vec<i64> {
        let (low, high) = (self.log.first_index(), self.log.last_index().next());
        let mut offsets = Vec::new();
        for entry in self.log.entries(low, high, u64::MAX).unwrap() {
            let header = entry.batch.header();
            if !header.is_internal() && header.records_count > 0 {
                offsets.push(header.base_offset);
            }
        }
        offsets
    }
}

#[test]
fn a_record_stays_for_the_retention_time_whatever_its_timestamp() {
    for timestamp in [-1, 0, START_MS, FUTURE_MS] {
        let mut world = World::new();
        world.append("a", timestamp);
        world.check_after(RETENTION_MS / 2);
        world.reopen();
        world.check_after(RETENTION_MS / 2);
        assert_eq!(world.offsets(), [0], "{timestamp}");
        world.check_after(1);
        assert_eq!(world.log.log_start_offset(), 1, "{timestamp}");
    }
}

#[test]
fn by_the_newest_record_both_the_clock_and_the_timestamps_must_have_passed() {
    let mut world = World::new();
    world.log.age_by_newest_record(true);
    world.append("a", 0);
    world.check_after(10 * RETENTION_MS);
    world.append("b", RETENTION_MS);
    world.check_after(SEGMENT_MS + 1);
    assert_eq!(world.offsets(), [0, 1]);
    // A backfill passes years in a moment.
    world.append("c", 100 * RETENTION_MS);
    world.check_after(0);
    assert_eq!(world.offsets(), [1, 2]);
    world.check_after(10 * RETENTION_MS);
    assert_eq!(world.offsets(), [2]);
}

#[test]
fn a_small_table_stays_small_and_a_growing_one_gets_few_segments() {
    for (keys, bytes_max) in [(20, 200 << 10), (usize::MAX, u64::MAX)] {
        let mut world = World::new();
        world.log.configure(LogConfig {
            delete: false,
            ..LogConfig::default()
        });
        world.log.roll_early(true);
        for number in 0..600 {
            world.append(&format!("{:0>2000}", number % keys), 0);
            world.now_ms += 2_000;
            if keys == 20 {
                world.compact();
            }
            let segments = world.log.shared.segments.load();
            let bytes: u64 = segments.iter().map(|segment| segment.end()).sum();
            assert!(bytes < bytes_max && segments.len() <= 6, "{keys}: {bytes}");
        }
    }
}

#[test]
fn a_log_whose_start_follows_its_end_frees_its_disk_space() {
    // As in a job's internal topic: 60 KB a minute, and then a checkpoint that replaces them.
    for (moves_start, bytes_max, rolls) in [(true, 5 << 18, 3..=4), (false, u64::MAX, 0..=0)] {
        let mut world = World::new();
        world.log.configure(LogConfig::default());
        world.log.age_by_write_time(false);
        let mut base_offsets = vec![0];
        for _ in 0..70 {
            (0..3).for_each(|_| world.append(&"k".repeat(20_000), world.now_ms));
            if moves_start {
                let start = world.log.next_offset() - 1;
                world.log.set_log_start_offset(start).unwrap();
            }
            world.check_after(60_000);
            assert!(world.log.size_in_bytes() < bytes_max);
            base_offsets.push(world.log.active_base_offset());
        }
        base_offsets.dedup();
        assert!(
            rolls.contains(&(base_offsets.len() - 1)),
            "{base_offsets:?}"
        );
    }
}

#[test]
fn records_without_a_saved_time_count_as_written_at_the_opening() {
    for is_lost in [false, true] {
        let mut world = World::new();
        world.append("a", 0);
        world.check_after(0);
        match is_lost {
            true => world
                .disk
                .remove_file(&directory().join(WRITE_TIMES_FILE))
                .unwrap(),
            false => world.append("b", 0),
        }
        world.now_ms += 10 * RETENTION_MS;
        world.reopen();
        world.check_after(RETENTION_MS);
        assert_eq!(world.log.log_start_offset(), 0);
        world.reopen();
        world.check_after(1);
        assert!(world.offsets().is_empty());
    }
}

#[test]
fn a_record_does_not_inherit_the_time_of_a_lost_one_at_its_offset() {
    let mut world = World::new();
    world.append("a", 0);
    world.check_after(0);
    world.log.truncate_from(world.log.last_index()).unwrap();
    world.now_ms += 10 * RETENTION_MS;
    world.reopen();
    world.append("b", 0);
    world.reopen();
    world.check_after(RETENTION_MS);
    assert_eq!(world.offsets(), [0]);
}

#[test]
fn segments_roll_by_write_time_also_across_restarts() {
    let mut world = World::new();
    for timestamp in [0, FUTURE_MS, 0] {
        world.append("a", timestamp);
        world.check_after(SEGMENT_MS / 2);
        world.reopen();
    }
    assert_eq!(world.log.active_base_offset(), 0);
    world.append("a", 0);
    assert_eq!(world.log.active_base_offset(), 3);
}

#[test]
fn the_compaction_lags_count_from_the_write() {
    for timestamp in [0, FUTURE_MS] {
        let mut world = World::new();
        world.append("a", timestamp);
        world.log.roll_if_old(START_MS + SEGMENT_MS + 1).unwrap();
        let reader = world.log.reader();
        assert_eq!(reader.dirty_since(1).unwrap(), Some(START_MS));
        assert_eq!(reader.dirt(1, 500, START_MS + 499).dirty_bytes, 0);
        assert!(reader.dirt(1, 500, START_MS + 500).dirty_bytes > 0);
        assert_eq!(reader.first_written_since(START_MS), Some(0));
        assert_eq!(reader.first_written_since(START_MS + 1), None);
    }
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    /// The newest record of a key stays for `retention.ms`, and no record outlives that by more
    /// than the span of a segment.
    #[test]
    fn records_expire_by_their_write_time_through_compactions_and_restarts(
        steps in vec(
            (0..8_u8, 0..12_u8, prop_oneof![0..START_MS, 0..FUTURE_MS], 0..80_i64),
            1..150,
        ),
    ) {
        let (mut world, mut written) = (World::new(), Vec::new());
        for (action, key, timestamp, pause_ms) in steps {
            match action {
                0 => world.reopen(),
                1 => world.compact(),
                _ => {
                    // Most records have the same key, so that compaction empties segments.
                    let key = key.saturating_sub(8);
                    world.append(&key.to_string(), timestamp);
                    written.push((key, world.now_ms));
                }
            }
            world.check_after(pause_ms);
            let offsets = world.offsets();
            for (at, (key, written_ms)) in written.iter().enumerate() {
                let (age_ms, is_kept) = (world.now_ms - written_ms, offsets.contains(&(at as i64)));
                let is_newest = written[at + 1..].iter().all(|(other, _)| other != key);
                prop_assert!(is_kept || !is_newest || age_ms > RETENTION_MS, "{at} is lost");
                prop_assert!(!is_kept || age_ms <= RETENTION_MS + SEGMENT_MS, "{at} is kept");
            }
        }
    }
}

#[test]
fn a_future_timestamp_does_not_keep_uploaded_records_on_the_disk() {
    let mut world = World::new();
    world.log.age_by_write_time(false);
    world.log.await_uploads(true);
    world.append("a", FUTURE_MS);
    assert_eq!(world.log.reader().settled_offset(START_MS + 1), 1);
    let uploaded = remote::RemoteLog {
        phase: remote::Phase::Active,
        end_offset: 1,
        ..Default::default()
    };
    world.log.set_remote(uploaded).unwrap();
    world.check_after(RETENTION_MS + 1);
    assert_eq!(world.log.log_start_offset(), 1);
}

#[test]
fn a_snapshot_outlasts_compaction_and_retention() {
    for is_compacted in [false, true] {
        let mut world = World::new();
        (0..30).for_each(|_| world.append("a", START_MS));
        world.reopen();
        let snapshot = world.log.reader().snapshot();
        if is_compacted {
            world.compact();
        }
        world.check_after(RETENTION_MS + 1);
        assert_eq!(world.log.log_start_offset(), 30);
        for offset in 0..30 {
            assert_eq!(
                snapshot.read(offset, 1, 30, true).unwrap().next_offset,
                offset + 1
            );
        }
    }
}
