//! The reserve: a ballast file that is shrunk to make room for the writes that deletions need when
//! another program has filled the disk. Its content is meaningless, and earlier releases ignore it.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use streamgauge_storage::disk::{Disk, DiskFile};

const FILE_NAME: &str = "disk.reserve";

pub(super) struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// `None` until the file has been created.
    file: Option<Arc<dyn DiskFile>>,
    bytes: i64,
}

impl Reserve {
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let path = directory.join(FILE_NAME);
        let file = disk.open(&path).ok();
        let bytes = file.as_ref().and_then(|file| file.len().ok());
        Self {
            disk,
            path,
            file,
            bytes: super::signed(bytes.unwrap_or(0)),
        }
    }

    pub fn bytes(&self) -> i64 {
        self.bytes
    }

    /// Extends the file by `bytes`. After an error, the reserve is unchanged.
    pub fn grow(&mut self, bytes: i64) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(self.disk.create(&self.path)?),
        };
        let end = self.bytes.unsigned_abs();
        file.write_at(end, &[IoSlice::new(&noise(end, bytes))])
            .inspect_err(|_| drop(file.set_len(end)))?;
        self.bytes += bytes;
        Ok(())
    }

    /// Shrinks the file by up to `bytes`. Returns whether any space was freed.
    pub fn shrink(&mut self, bytes: i64) -> bool {
        let left = (self.bytes - bytes).max(0);
        let file = self.file.as_ref().filter(|_| left < self.bytes);
        let has_shrunk = file.is_some_and(|file| file.set_len(left.unsigned_abs()).is_ok());
        if has_shrunk {
            self.bytes = left;
        }
        has_shrunk
    }
}

/// Pseudo-random filler. Zeros would take no space on a compressing file system, or after `tar
/// --sparse`.
fn noise(seed: u64, bytes: i64) -> Vec<u8> {
    let mut noise = vec![0; usize::try_from(bytes).unwrap_or(0)];
    let mut state = seed ^ 0x9e37_79b9_7f4a_7c15;
    for word in noise.as_chunks_mut().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
    noise
}
