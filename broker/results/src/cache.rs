//! The disk cache that keeps packed tables across restarts. Any of its files may be missing or
//! corrupt, in which case the table is read from its topic.
//!
//! ```text
//! <topic id>   frames, each: length u32 | CRC-32 of all payloads so far u32 | payload
//!              the first has the format, and the last is empty
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::Mutex;

use uuid::Uuid;

use crate::lock;

/// The first payload of each file. A file with another format is treated as corrupt.
const FORMAT: &[u8] = b"streamgauge results 1";

/// A directory with one cache file per topic. All methods block.
pub(crate) struct Cache {
    directory: PathBuf,
    /// The limit on the total size of the files, beyond which the oldest are deleted.
    bytes_max: u64,
    /// Held while files are written or deleted.
    changing: Mutex<()>,
}

/// Reads the payloads of a cache file.
pub(crate) struct Frames {
    file: BufReader<File>,
    checksum: crc32fast::Hasher,
    pub file_bytes: u64,
}

impl Cache {
    pub fn new(directory: PathBuf, bytes_max: usize) -> Cache {
        Cache {
            directory,
            bytes_max: bytes_max as u64,
            changing: Mutex::default(),
        }
    }

    pub fn open(&self, topic_id: Uuid) -> io::Result<Frames> {
        let file = File::open(self.path(topic_id))?;
        let mut frames = Frames {
            file_bytes: file.metadata()?.len(),
            file: BufReader::new(file),
            checksum: crc32fast::Hasher::new(),
        };
        match frames.read()?.as_deref() {
            Some(FORMAT) => Ok(frames),
            _ => Err(io::Error::other("it has another format")),
        }
    }

    /// Replaces a topic's file. No payload may be empty. Nothing is synced.
    pub fn write(
        &self,
        topic_id: Uuid,
        payloads: impl Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        let _changing = lock(&self.changing);
        let unfinished = self.directory.join("unfinished");
        let write = || {
            fs::create_dir_all(&self.directory)?;
            let (mut file, mut checksum) = (
                BufWriter::new(File::create(&unfinished)?),
                crc32fast::Hasher::new(),
            );
            for payload in [Ok(FORMAT.to_vec())]
                .into_iter()
                .chain(payloads)
                .chain([Ok(Vec::new())])
            {
                let payload = payload?;
                let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
                checksum.update(&payload);
                file.write_all(
                    [length, checksum.clone().finalize()]
                        .map(u32::to_le_bytes)
                        .as_flattened(),
                )?;
                file.write_all(&payload)?;
            }
            file.flush()?;
            fs::rename(&unfinished, self.path(topic_id))
        };
        let written = write();
        self.retain(|path| *path != unfinished);
        written
    }

    /// Deletes the files of all topics except `topic_ids`.
    pub fn keep_only(&self, topic_ids: impl Iterator<Item = Uuid>) {
        let _changing = lock(&self.changing);
        let paths = BTreeSet::from_iter(topic_ids.map(|it| self.path(it)));
        self.retain(|path| paths.contains(path));
    }

    /// Deletes a topic's file if `condition` holds. No file is written between the check and the
    /// deletion.
    pub fn delete_if(&self, topic_id: Uuid, condition: impl FnOnce() -> bool) {
        let _changing = lock(&self.changing);
        if condition() {
            let file = self.path(topic_id);
            self.retain(|path| *path != file);
        }
    }

    /// Deletes all files except the newest wanted ones that fit in `bytes_max`. The next call
    /// retries a failed deletion.
    fn retain(&self, is_wanted: impl Fn(&PathBuf) -> bool) {
        let entries = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        let mut files = Vec::from_iter(entries.filter_map(|entry| {
            let metadata = entry.metadata().ok().filter(|it| it.is_file())?;
            Some((metadata.modified().ok(), metadata.len(), entry.path()))
        }));
        files.sort_unstable();
        let mut bytes_left = self.bytes_max;
        for (_, bytes, path) in files.into_iter().rev() {
            match bytes_left.checked_sub(bytes).filter(|_| is_wanted(&path)) {
                Some(left) => bytes_left = left,
                None => drop(fs::remove_file(path)),
            }
        }
    }

    fn path(&self, topic_id: Uuid) -> PathBuf {
        self.directory.join(topic_id.simple().to_string())
    }
}

impl Frames {
    /// Reads and verifies the next payload; `None` after the last.
    pub fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut head = [[0; 4]; 2];
        self.file.read_exact(head.as_flattened_mut())?;
        let ([length, checksum], mut payload) = (head.map(u32::from_le_bytes), Vec::new());
        self.file
            .by_ref()
            .take(length.into())
            .read_to_end(&mut payload)?;
        self.checksum.update(&payload);
        if self.checksum.clone().finalize() != checksum {
            return Err(io::Error::other("its checksum is wrong"));
        }
        Ok(Some(payload).filter(|it| !it.is_empty()))
    }
}
