//! The index of one topic: a log-structured merge tree from each row to the offset of its last
//! record, which may be a tombstone.
//!
//! ```text
//! <topic id>/manifest   CRC-32 u32 | `Manifest` in postcard
//! <topic id>/<name>     a run
//! ```
//!
//! The manifest records the offsets that the runs cover. Later entries are only in memory, and are
//! read from the log again after a restart. Methods that access files block.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::log::LogError;
use streamgauge_logical_plan::migrate::cache_key;
use streamgauge_physical_plan::plan::{KeyReader, ResultReader, StoredResult};
use streamgauge_protocol::batch::{BatchIter, BatchRecords, Pieces, ReadError};
use streamgauge_protocol::memory::Wait;
use uuid::Uuid;

use super::runs::{Entries, Entry, RowId, Run, merge};
use crate::ResultsError;
use crate::topic::ResultTopic;

/// The index format version. Change it with the file layout, the hashes or the normalization of
/// keys.
const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest";
/// The in-memory entries are flushed to a run after this many records. They take up to 1 MiB.
const UNSAVED_RECORDS_MAX: usize = if cfg!(test) { 7 } else { 16_384 };
/// An index with fewer entries than this is never rebuilt because of its growth.
const REBUILT_ENTRIES_MIN: usize = if cfg!(test) { 30 } else { 250_000 };

/// An error in reading the topic, or in accessing the index's files.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Topic(#[from] ResultsError),
    #[error(transparent)]
    Files(#[from] io::Error),
}

pub(super) struct Index {
    topic: Arc<ResultTopic>,
    cluster: Arc<dyn JobCluster>,
    directory: PathBuf,
    reader: ResultReader,
    keys: Keys,
    manifest: Manifest,
    recent: BTreeMap<RowId, i64>,
    unsaved_records: usize,
    /// True if this is the topic's current index, the only one that may write the manifest. False
    /// before `open`, and while this index is being built to replace the current one.
    is_published: bool,
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    /// The settings with which the index was built; see [`meaning`].
    meaning: String,
    /// The secret of the hash, so that no producer can choose keys that collide.
    secret: (u64, u64),
    partitions: Vec<Progress>,
    /// The runs, oldest first. Each is at least about twice as large as the next.
    runs: Vec<Run>,
    /// The number of entries when the index first reached the end of the topic.
    built_entries: Option<usize>,
}

/// How far a partition has been indexed.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    pub next_offset: i64,
    /// The last entry and the leader epoch of its batch, which verify that the log is still the
    /// same.
    pub last: Option<(Entry, i32)>,
    /// The offset after the last irregular record: one that is not a result, or whose key columns
    /// differ from those in its value. Such a record may replace a row that is indexed under
    /// another key.
    pub irregular_end: i64,
}

/// Computes the `RowId` of each result.
struct Keys {
    reader: KeyReader,
    has_windows: bool,
    has_sessions: bool,
    of_value: Vec<u8>,
    of_key: Vec<u8>,
    group: String,
}

/// A fingerprint of all settings that determine how the topic's records are indexed.
pub(super) fn meaning(topic: &ResultTopic) -> String {
    let (partitions, versions) = (topic.derived.partitions, &topic.derived.versions);
    let skips_groups = versions.has_recomputed && versions.has_changed_keys;
    let (columns, text) = (&topic.key_columns, cache_key(&versions.front().declaration));
    format!("{FORMAT} {partitions} {skips_groups} {columns:?} {text}")
}

impl Index {
    /// Creates an empty index, which leaves the topic's existing files alone until it is
    /// [published](Index::publish).
    pub fn new(topic: &Arc<ResultTopic>, cluster: &Arc<dyn JobCluster>, directory: &Path) -> Index {
        Index {
            reader: topic.reader(),
            keys: Keys {
                reader: KeyReader::new(&topic.key_columns),
                has_windows: !topic.is_table(),
                has_sessions: !topic.is_table() && topic.step_ms(0).is_none(),
                of_value: Vec::new(),
                of_key: Vec::new(),
                group: String::new(),
            },
            manifest: Manifest {
                meaning: meaning(topic),
                secret: Uuid::new_v4().as_u64_pair(),
                partitions: Vec::from_iter(
                    (0..topic.derived.partitions).map(|_| Progress::default()),
                ),
                runs: Vec::new(),
                built_entries: None,
            },
            topic: Arc::clone(topic),
            cluster: Arc::clone(cluster),
            directory: directory.to_owned(),
            recent: BTreeMap::new(),
            unsaved_records: 0,
            is_published: false,
        }
    }

    /// Loads the index from the topic's files, unless there are none or they belong to another job.
    pub fn open(&mut self) -> io::Result<()> {
        match fs::read(self.directory.join(MANIFEST)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => {
                let bytes = read?;
                let parts = bytes.split_first_chunk();
                let parts =
                    parts.filter(|(crc, rest)| **crc == crc32fast::hash(rest).to_le_bytes());
                let (_, bytes) = parts.ok_or_else(|| io::Error::other("a checksum is wrong"))?;
                // Compare `meaning` first, since the rest of the manifest may have another format.
                if postcard::from_bytes::<&str>(bytes).is_ok_and(|it| it == self.manifest.meaning) {
                    self.manifest = postcard::from_bytes(bytes).map_err(io::Error::other)?;
                }
            }
        }
        for progress in &mut self.manifest.partitions {
            progress.next_offset = progress.last.map_or(0, |((_, offset), _)| offset + 1);
        }
        self.is_published = true;
        self.remove_other_files();
        Ok(())
    }

    /// Resets the index to empty, and deletes its files.
    pub fn clear(&mut self) {
        *self = Index::new(&self.topic, &self.cluster, &self.directory);
        self.is_published = true;
        self.remove_other_files();
    }

    /// Saves this index as the topic's current one, and deletes the files of its predecessor.
    pub fn publish(&mut self) -> io::Result<()> {
        self.is_published = true;
        self.save()?;
        self.remove_other_files();
        Ok(())
    }

    /// An id that changes whenever the index is cleared or rebuilt.
    pub fn id(&self) -> (u64, u64) {
        self.manifest.secret
    }

    pub fn is_published(&self) -> bool {
        self.is_published
    }

    /// Deletes the files in the directory that do not belong to this index. The next call retries a
    /// failed deletion.
    pub fn remove_other_files(&self) {
        let runs = &self.manifest.runs;
        let mut own = Vec::from_iter(runs.iter().map(|run| run.path(&self.directory)));
        own.extend((!runs.is_empty()).then(|| self.directory.join(MANIFEST)));
        let files = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        for path in files.map(|it| it.path()).filter(|it| !own.contains(it)) {
            drop(fs::remove_file(path));
        }
    }

    pub fn partitions(&self) -> &[Progress] {
        &self.manifest.partitions
    }

    /// Records the index's size when it first reaches the end of its topic. Later calls do nothing.
    pub fn note_built(&mut self) {
        let entries = self.manifest.runs.iter().map(|run| run.entries).sum();
        self.manifest.built_entries.get_or_insert(entries);
    }

    /// Whether the index should be rebuilt: true once each time its size has doubled. Only a
    /// rebuild drops the entries of records that compaction and retention have removed.
    pub fn take_rebuild(&mut self) -> bool {
        let entries = self.manifest.runs.first().map_or(0, |run| run.entries);
        let built = self.manifest.built_entries.as_mut();
        let built = built.filter(|built| entries > REBUILT_ENTRIES_MIN.max(2 * **built));
        built.map(|built| *built = entries).is_some()
    }

    /// Indexes the records of `slices`, which cover `offsets`.
    pub fn add(
        &mut self,
        partition: i32,
        offsets: Range<i64>,
        slices: &[Bytes],
    ) -> Result<(), Failure> {
        let topic = Arc::clone(&self.topic);
        let unreadable = |error: ReadError| topic.unreadable(partition, LogError::of_batch(error));
        for batch in slices.iter().cloned().flat_map(BatchIter::new) {
            let (header, batch) = batch.map_err(|error| unreadable(error.into()))?;
            if header.is_control() || header.is_internal() {
                continue;
            }
            for piece in Pieces::open(&batch, Wait::Never).map_err(unreadable)? {
                let piece = piece.map_err(|error| unreadable(error.into()))?;
                let (entries, is_regular) =
                    self.entries_of(partition, &piece).map_err(unreadable)?;
                if !is_regular {
                    self.change(partition, |it| it.irregular_end = header.next_offset());
                }
                for entry in entries.into_iter().filter(|it| it.1 >= offsets.start) {
                    self.insert(entry, header.partition_leader_epoch)?;
                }
            }
        }
        self.change(partition, |it| it.next_offset = offsets.end);
        Ok(())
    }

    /// The index entries for the records of `piece`, and whether all of them are regular; see
    /// [`Progress::irregular_end`].
    pub fn entries_of(
        &mut self,
        partition: i32,
        piece: &BatchRecords,
    ) -> Result<(Vec<Entry>, bool), ReadError> {
        let (mut entries, mut regular, mut records) = (Vec::new(), 0, piece.iter().flatten());
        self.reader.read(piece, |result| {
            let record = records.find(|it| it.offset == result.offset);
            let timestamp = record.map_or(0, |it| it.timestamp);
            if let Some((id, is_regular)) =
                self.keys.row_of(self.manifest.secret, result, timestamp)
            {
                entries.push((RowId { partition, ..id }, result.offset));
                regular += i32::from(is_regular);
            }
        })?;
        Ok((entries, regular == piece.header().records_count))
    }

    fn insert(&mut self, (id, offset): Entry, leader_epoch: i32) -> io::Result<()> {
        self.recent.insert(id, offset);
        self.change(id.partition, |it| {
            (it.next_offset, it.last) = (offset + 1, Some(((id, offset), leader_epoch)));
        });
        self.unsaved_records += 1;
        match self.unsaved_records < UNSAVED_RECORDS_MAX {
            true => Ok(()),
            false => self.save(),
        }
    }

    fn change(&mut self, partition: i32, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = self.manifest.partitions.get_mut(partition as usize) {
            change(progress);
        }
    }

    /// Writes the in-memory entries to a new run, merged with the runs that are not much larger.
    fn save(&mut self) -> io::Result<()> {
        if self.cluster.is_low_on_space() {
            return Err(io::Error::other("the disk is low on space"));
        }
        let directory = &self.directory;
        fs::create_dir_all(directory)?;
        let (runs, mut count, mut merged) =
            (&mut self.manifest.runs, self.recent.len(), Vec::new());
        while let Some(run) = runs.pop_if(|run| run.entries <= 2 * count) {
            count += run.entries;
            merged.push(run);
        }
        let entries = read(&self.recent, merged.iter(), directory, (0, u64::MAX))?;
        runs.push(Run::write(directory, entries, count)?);
        (self.recent, self.unsaved_records) = (BTreeMap::new(), 0);
        if self.is_published {
            let bytes = postcard::to_vec(&self.manifest).map_err(io::Error::other)?;
            let (checksum, unfinished) = (crc32fast::hash(&bytes), directory.join("unfinished"));
            fs::write(&unfinished, [&checksum.to_le_bytes(), &bytes[..]].concat())?;
            fs::rename(unfinished, directory.join(MANIFEST))?;
        }
        (merged.iter()).try_for_each(|run| fs::remove_file(run.path(directory)))
    }

    /// The entries of these normalized keys. `None` if there are more than `entries_max`.
    pub fn find(&self, keys: &[Vec<u8>], entries_max: usize) -> io::Result<Option<Vec<Entry>>> {
        let mut found = Vec::new();
        for key in keys {
            let (key, runs) = (hash(self.manifest.secret, &[key]), &self.manifest.runs);
            for entry in read(&self.recent, runs.iter().rev(), &self.directory, (key, key))? {
                if found.len() == entries_max {
                    return Ok(None);
                }
                found.push(entry?);
            }
        }
        Ok(Some(found))
    }
}

/// The merged entries whose key hashes are in `first..=last`. `runs` must be ordered newest first.
fn read<'e>(
    recent: &'e BTreeMap<RowId, i64>,
    mut runs: impl Iterator<Item = &'e Run>,
    directory: &Path,
    (first, last): (u64, u64),
) -> io::Result<Entries<'e>> {
    let least = RowId {
        key: first,
        window_end: i64::MIN,
        ..RowId::default()
    };
    let recent = recent.range(least..).take_while(move |it| it.0.key <= last);
    let recent: Entries<'e> = Box::new(recent.map(|(id, offset)| Ok((*id, *offset))));
    runs.try_fold(recent, |newer, run| {
        Ok(merge(run.read(directory, first, last)?, newer))
    })
}

impl Keys {
    /// The id of a result's row, and whether the record's key agrees with its value.
    ///
    /// Listings identify a row by its group and window, and queries by its record's key and
    /// timestamp. Two records get the same id only if they are the same row by both definitions.
    fn row_of(
        &mut self,
        secret: (u64, u64),
        result: &StoredResult<'_>,
        timestamp: i64,
    ) -> Option<(RowId, bool)> {
        if !(self.reader).read(result.value.or(result.key), &mut self.of_value) {
            return None;
        }
        let is_regular =
            self.reader.read(result.key, &mut self.of_key) && self.of_key == self.of_value;
        self.group.clear();
        result.write_group(&mut self.group);
        let (window_end, lag_ms) = match self.has_windows {
            true => (result.window_end, result.window_end.wrapping_sub(timestamp)),
            false => (0, 0),
        };
        // Include a session's start, since a session also replaces those that end within it.
        let start = result.window_start.filter(|_| self.has_sessions);
        let parts: [&[u8]; 4] = [
            result.key.unwrap_or_default(),
            self.group.as_bytes(),
            &lag_ms.to_le_bytes(),
            &start.unwrap_or(0).to_le_bytes(),
        ];
        let id = RowId {
            key: hash(secret, &[&self.of_value]),
            partition: 0,
            row: hash(secret, &parts) as u32,
            window_end,
        };
        Some((id, is_regular))
    }
}

// The deprecated `SipHasher` is used because, unlike its successor, it has a specified algorithm.
#[allow(deprecated)]
fn hash(secret: (u64, u64), parts: &[&[u8]]) -> u64 {
    let mut hasher = std::hash::SipHasher::new_with_keys(secret.0, secret.1);
    for part in parts {
        hasher.write(&(part.len() as u64).to_le_bytes());
        hasher.write(part);
    }
    hasher.finish()
}
