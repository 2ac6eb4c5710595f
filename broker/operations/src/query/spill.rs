//! The temporary file of a query whose state exceeds its memory.
//!
//! The file is created when it is needed, and has no name. So the system frees it when the query
//! is dropped, or the process is killed. It has a slot for each chunk, and reuses free slots.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use streamgauge_batch::adhoc::SpillStore;
use streamgauge_stream::state::sst::{RUN_CHUNK_BYTES, RunChunk, RunId, RunSource};

const SLOT_BYTES: u64 = RUN_CHUNK_BYTES as u64;

/// The directory for a session's temporary files.
#[derive(Clone, Debug)]
pub(super) struct SpillDirectory {
    pub path: PathBuf,
    /// Free space that queries must not use. A query stops spilling at half of the remaining space.
    pub reserved_bytes: u64,
    /// The remedy that the error for a full disk suggests.
    pub advice: &'static str,
}

impl Default for SpillDirectory {
    fn default() -> SpillDirectory {
        SpillDirectory {
            path: std::env::temp_dir(),
            reserved_bytes: 0,
            advice: "set TMPDIR to another directory, raise --max-memory",
        }
    }
}

#[derive(Debug)]
pub(super) struct SpillFile {
    directory: SpillDirectory,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    file: Option<File>,
    bytes: u64,
    /// The file position of each chunk of each run.
    runs: BTreeMap<RunId, Vec<u64>>,
    free: Vec<u64>,
}

impl SpillFile {
    pub fn new(directory: SpillDirectory) -> SpillFile {
        SpillFile {
            directory,
            slots: Mutex::default(),
        }
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open<'f>(&self, file: &'f mut Option<File>) -> io::Result<&'f File> {
        Ok(match file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&self.directory.path)?),
        })
    }

    /// Fails unless the disk has `bytes` free, in addition to the reserved space.
    fn require_free(&self, file: &File, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(file)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        match bytes <= free.saturating_sub(self.directory.reserved_bytes) {
            true => Ok(()),
            false => Err(io::Error::other("the disk is too full")),
        }
    }

    fn explain(&self, error: io::Error) -> String {
        let (path, advice) = (self.directory.path.display(), self.directory.advice);
        format!(
            "the query exceeds its memory, and cannot write a temporary file in {path}: {error}; \
             help: {advice}, or narrow the query"
        )
    }
}

impl SpillStore for SpillFile {
    fn check_room(&self, bytes: u64) -> Result<(), String> {
        let slots = &mut *self.slots();
        let growth = (bytes + SLOT_BYTES).saturating_sub(slots.free.len() as u64 * SLOT_BYTES);
        let file = self.open(&mut slots.file);
        let checked = file.and_then(|file| self.require_free(file, slots.bytes + 2 * growth));
        checked.map_err(|error| self.explain(error))
    }

    fn write(&self, chunk: &RunChunk) -> Result<(), String> {
        let slots = &mut *self.slots();
        let position = slots.free.pop().unwrap_or(slots.bytes);
        slots.bytes = slots.bytes.max(position + SLOT_BYTES);
        slots.runs.entry(chunk.run).or_default().push(position);
        let written = self.open(&mut slots.file).and_then(|file| {
            self.require_free(file, SLOT_BYTES)?;
            file.write_all_at(&chunk.bytes, position)
        });
        written.map_err(|error| self.explain(error))
    }

    fn remove(&self, run: RunId) {
        let slots = &mut *self.slots();
        slots
            .free
            .extend(slots.runs.remove(&run).unwrap_or_default());
    }
}

impl RunSource for SpillFile {
    fn read(&self, run: RunId, chunk: u32, range: Range<usize>) -> Result<Bytes, String> {
        let (slots, mut bytes) = (self.slots(), vec![0; range.len()]);
        let position = slots.runs.get(&run).and_then(|it| it.get(chunk as usize));
        let (file, position) = slots
            .file
            .as_ref()
            .zip(position)
            .ok_or("there is no such chunk")?;
        match file.read_exact_at(&mut bytes, position + range.start as u64) {
            Ok(()) => Ok(bytes.into()),
            Err(error) => Err(format!(
                "a temporary file in {}: {error}",
                self.directory.path.display()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(run: u64, number: u32, text: &'static str) -> RunChunk {
        RunChunk {
            run: RunId(run),
            number,
            is_last: false,
            bytes: text.into(),
        }
    }

    #[test]
    fn the_file_has_no_name_and_reuses_the_slots_of_removed_runs() {
        let directory = tempfile::tempdir().unwrap();
        let file = SpillFile::new(SpillDirectory {
            path: directory.path().to_owned(),
            ..SpillDirectory::default()
        });
        file.write(&chunk(1, 0, "gone")).unwrap();
        file.write(&chunk(2, 0, "first")).unwrap();
        file.remove(RunId(1));
        file.write(&chunk(2, 1, "second")).unwrap();
        assert_eq!(
            [0, 1].map(|it| file.read(RunId(2), it, 1..4).unwrap()),
            ["irs", "eco"]
        );
        assert!(file.read(RunId(1), 0, 0..1).is_err());
        assert_eq!(file.slots().bytes, 2 * SLOT_BYTES);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn the_reserved_space_stays_free() {
        let file = SpillFile::new(SpillDirectory {
            reserved_bytes: u64::MAX,
            ..SpillDirectory::default()
        });
        let error = file.write(&chunk(1, 0, "x")).unwrap_err();
        assert_eq!(file.check_room(1).as_ref(), Err(&error));
        assert!(
            error.contains("too full") && error.contains("TMPDIR"),
            "{error}"
        );
    }
}
