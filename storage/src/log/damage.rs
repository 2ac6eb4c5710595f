//! Reports corruption that readers find (unreadable sectors, changed bytes) to the log's owner.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::{Log, LogReader, ReadError};
use crate::error::Corruption;

#[derive(Default)]
pub(super) struct Damage {
    found: Mutex<Option<Corruption>>,
    alarm: OnceLock<Arc<AtomicBool>>,
}

impl Log {
    /// Registers a flag that readers set when they find corruption. Many logs may share one flag.
    pub fn on_damage(&self, alarm: Arc<AtomicBool>) {
        drop(self.shared.damage.alarm.set(alarm));
    }

    /// Takes the corruption that a reader has found since the last call, if any.
    pub fn take_damage(&self) -> Option<Corruption> {
        let found = &self.shared.damage.found;
        found.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl LogReader {
    /// Converts an I/O error to a `ReadError`. Corruption is also reported to the log's owner.
    pub(super) fn failed(&self, error: io::Error) -> ReadError {
        let Damage { found, alarm } = &self.shared.damage;
        if let Some(damage) = Corruption::within(&error) {
            *found.lock().unwrap_or_else(PoisonError::into_inner) = Some(damage.clone());
            if let Some(alarm) = alarm.get() {
                alarm.store(true, Ordering::Release);
            }
        }
        ReadError::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::index_tests::{check_against, config, entries, fill};
    use super::*;
    use crate::StorageError;
    use crate::disk::Disk;
    use crate::disk::real::RealDisk;
    use crate::disk::sim::SimDisk;

    /// Reads as a consumer does, and returns the offset at which that fails.
    fn read_to_the_damage(log: &Log) -> i64 {
        let (mut offset, end) = (0, log.next_offset());
        while let Ok(read) = log.reader().read(offset, 1 << 20, end, true) {
            offset = read.next_offset;
            assert!(offset < end, "everything was read");
        }
        offset
    }

    fn is_damaged_for_followers(log: &Log) -> bool {
        let read = log.entries(log.first_index(), log.last_index().next(), u64::MAX);
        matches!(read, Err(StorageError::Corrupt(_)))
    }

    /// The kernel treats a page behind a file's end like one that the disk cannot read.
    #[test]
    fn a_mapped_page_that_is_gone_is_an_error_and_no_signal() {
        for segment in 0..2 {
            let directory = tempfile::tempdir().unwrap();
            let log = fill(&(Arc::new(RealDisk) as _), directory.path(), 70);
            entries(&log);
            let segment = Arc::clone(&log.shared.segments.load()[segment]);
            segment.file().unwrap().set_len(0).unwrap();
            assert_eq!(read_to_the_damage(&log), segment.base_offset());
            assert_eq!(log.take_damage().unwrap().file, segment.path("log"));
            assert!(is_damaged_for_followers(&log));
        }
    }

    #[test]
    fn a_lost_sector_takes_only_its_own_records_and_is_no_torn_tail() {
        let (sim, directory) = (SimDisk::new(), Path::new("/data/orders-0"));
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let log = fill(&disk, directory, 40);
        sim.lose_sector(&log.active.path("log"), 2);
        assert_eq!(read_to_the_damage(&log), 12);
        assert!(log.reader().read(30, 1 << 20, 31, true).is_ok());
        assert!(is_damaged_for_followers(&log));
        let opened = Log::open(disk, directory, config(), 0);
        assert!(matches!(opened, Err(StorageError::Corrupt(_))));
    }

    #[test]
    fn indexes_with_a_lost_sector_are_made_again() {
        for suffix in ["index", "timeindex", "ridx"] {
            let sim = SimDisk::new();
            let log = fill(&(Arc::new(sim.clone()) as _), Path::new("/data/t-0"), 70);
            let expected = entries(&log);
            let sealed = Arc::clone(&log.shared.segments.load()[0]);
            sealed.unload();
            sim.lose_sector(&sealed.path(suffix), 0);
            check_against(&log, &expected);
        }
    }
}
