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
    /// A handle for each log, as if they were on two shards.
    journals: [Journal; 2],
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
            journals: [journal.share(), journal],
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
        let tickets = Vec::from_iter((0..2).filter_map(|log| self.queue(log)));
        for ticket in &tickets {
            ticket.run().unwrap();
        }
        tickets.len()
    }

    /// Syncs a log itself, or else returns the journal's ticket for that.
    fn queue(&mut self, log: usize) -> Option<SyncTicket> {
        let (log, journal) = (&mut self.logs[log], &mut self.journals[log]);
        let ticket = log.sync_ticket()?;
        log.synced(ticket.scope());
        if ticket.fits_journal() && journal.has_room() {
            return Some(journal.write(vec![ticket], 0));
        }
        ticket.run().unwrap();
        None
    }

    fn finish(&self, ticket: &mut Option<SyncTicket>) {
        if let Some(ticket) = ticket.take() {
            ticket.run().unwrap();
        }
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
fn appends_on_several_shards_are_durable_after_one_write_and_one_sync() {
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

#[test]
fn a_failed_sync_fails_the_tickets_of_all_its_blocks() {
    let mut rig = Rig::new();
    [0, 1].into_iter().for_each(|log| rig.append(log, 10));
    let tickets = [0, 1].map(|log| rig.queue(log).unwrap());
    rig.disk.set_faults(Faults {
        fail_syncs: true,
        ..Faults::default()
    });
    assert!(tickets[0].run().is_err());
    rig.disk.set_faults(Faults::default());
    assert!(tickets[1].run().is_err());
}

#[test]
fn no_shard_frees_or_writes_a_file_after_another_has_failed() {
    let mut rig = Rig::new();
    rig.append(0, 10);
    rig.sync();
    rig.journals[0].retire();
    assert!(!rig.journals[1].has_room() && rig.journals[1].checkpoint(i64::MAX).is_none());
}

#[test]
fn a_file_grows_within_its_bound_during_a_checkpoint_and_shrinks_afterwards() {
    let mut rig = Rig::new();
    let fill = |rig: &mut Rig| {
        rig.append(0, 700);
        rig.sync()
    };
    fill(&mut rig);
    let checkpoint = rig.journals[1].checkpoint(i64::MAX).unwrap();
    (0..200).for_each(|_| _ = fill(&mut rig));
    let file = rig
        .disk
        .open(&Path::new(SHARD).join(FILE_NAMES[1]))
        .unwrap();
    let bound = 3_000 * GROWTH_MAX;
    assert!((bound..bound + 2_000).contains(&file.len().unwrap()));
    checkpoint.run().unwrap();
    rig.journals[1].checkpointed();
    rig.journals[0].checkpoint(0).unwrap().run().unwrap();
    assert_eq!(file.len().unwrap(), 0);
    rig.assert_nothing_is_lost(|| 0);
}

#[test]
fn the_journal_of_a_later_shard_is_removed_only_once_it_has_restored_its_logs() {
    let mut rig = Rig::new();
    rig.append(1, 10);
    rig.sync();
    rig.disk.crash(&mut || 0);
    let replay = |fail_writes, others: &Unrestored| {
        rig.disk.set_faults(Faults {
            fail_writes,
            ..Faults::default()
        });
        let unrestored = replay_and_remove(&rig.disk, SHARD.as_ref(), others).unwrap();
        let file = Path::new(SHARD).join(FILE_NAMES[0]);
        (unrestored, rig.disk.exists(&file).unwrap())
    };
    let (failed, is_kept) = replay(true, &Unrestored::default());
    assert!(is_kept && !failed.is_empty());
    let (inherited, is_kept) = replay(false, &failed);
    assert!(!is_kept && !inherited.is_empty());
    assert_eq!(rig.reopen()[1].0.next_offset(), 1);
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn a_loss_of_power_neither_loses_synced_entries_nor_brings_cut_ones_back(
        steps in prop::collection::vec((0..16, 0..2usize, 1..700usize), 1..80),
        chances in prop::collection::vec(any::<u64>(), 17),
    ) {
        let (mut rig, mut checkpoint, mut queued) = (Rig::new(), None, [None, None]);
        for (step, log, number) in steps {
            match step {
                0 if rig.logs[log].next_offset() > 0 => {
                    let last = rig.logs[log].last_index();
                    rig.logs[log].truncate_from(last).unwrap();
                    rig.term.0 += 1;
                }
                1 => checkpoint = rig.journals[log].checkpoint(number as i64 * 30).or(checkpoint),
                2 => if let Some(ticket) = checkpoint.take() {
                    ticket.run().unwrap();
                    rig.journals[log].checkpointed();
                },
                3..7 => {
                    let fail_writes = number % 10 == 0;
                    rig.disk.set_faults(Faults { fail_writes, ..Faults::default() });
                    rig.finish(&mut queued[log]);
                    rig.disk.set_faults(Faults::default());
                }
                7..10 if queued[log].is_none() => queued[log] = rig.queue(log),
                10 if number % 4 == 0 => rig.journals[log].release_space(),
                _ => rig.append(log, number),
            }
        }
        (0..2).for_each(|log| rig.finish(&mut queued[log]));
        rig.sync();
        let mut chances = chances.into_iter().cycle();
        rig.assert_nothing_is_lost(|| chances.next().unwrap());
    }
}
