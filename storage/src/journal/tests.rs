use proptest::prelude::*;
use streamgauge_protocol::batch::{BatchBuilder, StampedBatch};

use super::*;
use crate::Term;
use crate::disk::sim::{Faults, SimDisk};
use crate::log::{Entry, Log, LogConfig, LogStart, RecoveryReport};

const SHARD: &str = "/data/shard";
const LOGS: [&str; 2] = ["/data/t-0", "/data/t-1"];

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 4_000,
        ..LogConfig::default()
    }
}

struct Rig {
    disk: SimDisk,
    journal: Journal,
    logs: [Log; 2],
    term: Term,
}

impl Rig {
    fn new() -> Self {
        let disk = SimDisk::new();
        let mut keys = (0..).step_by(1_000);
        let logs = LOGS.map(|path| {
            let (disk, start) = (Arc::new(disk.clone()), LogStart::of_new_partition());
            let mut log = Log::create(disk, path.as_ref(), config(), start, "id", 0).unwrap();
            log.use_journal(keys.next().unwrap());
            log.sync_ticket().unwrap().run().unwrap();
            log
        });
        let journal = Journal::create(Arc::new(disk.clone()), SHARD.as_ref(), 3_000).unwrap();
        Self {
            disk,
            journal,
            logs,
            term: Term(1),
        }
    }

    fn append(&mut self, log: usize, bytes: usize) {
        let (log, term) = (&mut self.logs[log], self.term);
        let batch = BatchBuilder::new()
            .record(0, None, Some(&vec![7; bytes]))
            .build()
            .unwrap();
        let batch = StampedBatch::stamp(batch, log.next_offset(), term.leader_epoch()).unwrap();
        log.append(
            &[Entry {
                index: log.last_index().next(),
                term,
                batch,
            }],
            0,
        )
        .unwrap();
    }

    /// Returns how many logs went through the journal.
    fn sync(&mut self) -> usize {
        let mut fitting = Vec::new();
        for log in &mut self.logs {
            let Some(ticket) = log.sync_ticket() else {
                continue;
            };
            log.synced(ticket.cover());
            match ticket.fits_journal() && self.journal.has_room() {
                true => fitting.push(ticket),
                false => ticket.run().unwrap(),
            }
        }
        let count = fitting.len();
        if count > 0 {
            self.journal.write(fitting, 0).run().unwrap();
            self.journal.written();
        }
        count
    }

    fn replay(&self) -> Unrestored {
        replay(&self.disk, SHARD.as_ref()).unwrap()
    }

    fn reopen(&self) -> [(Log, RecoveryReport); 2] {
        assert!(self.replay().is_empty());
        LOGS.map(|path| Log::open(Arc::new(self.disk.clone()), path.as_ref(), config(), 0).unwrap())
    }

    fn assert_nothing_is_lost(&self, mut random: impl FnMut() -> u64) {
        let entries = |log: &Log| {
            log.entries(log.first_index(), log.last_index().next(), u64::MAX)
                .unwrap()
        };
        let expected = self.logs.each_ref().map(|log| (entries(log), None));
        self.disk.crash(&mut random);
        // Power fails again right after the start has emptied the journal.
        self.replay();
        self.disk.remove_dir_all(SHARD.as_ref()).unwrap();
        self.disk.crash(&mut random);
        assert_eq!(
            self.reopen()
                .map(|(log, report)| (entries(&log), report.corruption)),
            expected
        );
    }
}

#[test]
fn appends_to_several_logs_are_durable_after_one_write_and_one_sync() {
    let mut rig = Rig::new();
    [0, 1, 0].into_iter().for_each(|log| rig.append(log, 10));
    let before = rig.disk.operations();
    assert_eq!((rig.sync(), rig.disk.operations() - before), (2, 2));
    rig.assert_nothing_is_lost(|| 0);
}

#[test]
fn a_large_append_is_not_written_twice() {
    let mut rig = Rig::new();
    rig.append(0, Tail::BYTES_MAX);
    assert_eq!(rig.sync(), 0);
}

#[test]
fn a_log_that_was_closed_needs_no_journal() {
    let mut rig = Rig::new();
    rig.append(0, 10);
    rig.sync();
    rig.logs[0].close().unwrap();
    rig.disk.remove_dir_all(SHARD.as_ref()).unwrap();
    rig.assert_nothing_is_lost(|| 0);
}

#[test]
fn a_log_that_cannot_be_restored_is_named_and_restored_at_the_next_try() {
    let mut rig = Rig::new();
    rig.append(1, 10);
    rig.sync();
    rig.disk.crash(&mut || 0);
    rig.disk.set_faults(Faults {
        fail_writes: true,
        ..Faults::default()
    });
    let unrestored = rig.replay();
    let restore = || LOGS.map(|log| unrestored.restore(&rig.disk, log.as_ref()).is_ok());
    assert_eq!(restore(), [true, false]);
    rig.disk.set_faults(Faults::default());
    assert_eq!(restore(), [true, true]);
    rig.disk.remove_dir_all(SHARD.as_ref()).unwrap();
    assert_eq!(rig.reopen()[1].0.next_offset(), 1);
}

#[test]
fn a_lost_sector_of_the_journal_damages_only_the_logs_that_needed_it() {
    let mut rig = Rig::new();
    for log in [0, 1] {
        rig.append(log, 10);
        rig.sync();
    }
    rig.logs[0].write_recovery_point().unwrap();
    let point = Path::new(LOGS[0]).join("recovery-point-checkpoint");
    rig.disk.open(&point).unwrap().sync_data().unwrap();
    rig.disk.crash(&mut || 0);
    rig.disk
        .lose_sector(&Path::new(SHARD).join(FILE_NAMES[0]), 0);
    let found = rig
        .reopen()
        .map(|(log, report)| (log.next_offset(), report.corruption.is_some()));
    assert_eq!(found, [(0, true), (1, false)]);
}

#[test]
fn a_hole_before_a_later_copy_is_no_torn_tail() {
    let mut rig = Rig::new();
    for log in [0, 1, 0] {
        rig.append(log, 10);
        rig.sync();
    }
    rig.disk.crash(&mut || 0);
    rig.disk
        .flip_bit(&Path::new(SHARD).join(FILE_NAMES[0]), 800);
    let restored = LOGS.map(|log| rig.replay().restore(&rig.disk, log.as_ref()));
    assert!(matches!(restored, [Err(StorageError::Corrupt(_)), Ok(())]));
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_loss_of_power_neither_loses_synced_entries_nor_brings_cut_ones_back(
        steps in prop::collection::vec((0..12, 0..2usize, 1..700usize), 1..80),
        chances in prop::collection::vec(any::<u64>(), 17),
    ) {
        let (mut rig, mut checkpoint) = (Rig::new(), None);
        for (step, log, number) in steps {
            match step {
                0 if rig.logs[log].next_offset() > 0 => {
                    let last = rig.logs[log].last_index();
                    rig.logs[log].truncate_from(last).unwrap();
                    rig.term.0 += 1;
                }
                1 => checkpoint = rig.journal.checkpoint(number as i64 * 30).or(checkpoint),
                2 => if let Some(ticket) = checkpoint.take() {
                    ticket.run().unwrap();
                    rig.journal.checkpointed();
                },
                3..7 => {
                    let fail_writes = number % 10 == 0;
                    rig.disk.set_faults(Faults { fail_writes, ..Faults::default() });
                    rig.sync();
                    rig.disk.set_faults(Faults::default());
                }
                _ => rig.append(log, number),
            }
        }
        rig.sync();
        let mut chances = chances.into_iter().cycle();
        rig.assert_nothing_is_lost(|| chances.next().unwrap());
    }
}
