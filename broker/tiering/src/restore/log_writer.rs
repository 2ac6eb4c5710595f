//! Writes the log with which a restored replica starts.
//!
//! Raft assumes that entries with the same index and term are identical. So the entries depend only
//! on the plan and the objects, and are the same on all replicas.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_process::ids::to_base64;
use streamgauge_process::logging;
use streamgauge_protocol::batch::retain::emptied;
use streamgauge_protocol::batch::{BatchBuilder, BatchHeader, Pieces, StampedBatch};
use streamgauge_protocol::memory::Wait;
use streamgauge_replica::replication::log_storage::InternalKind;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::Term;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::log::remote::{Phase, RemoteLog};
use streamgauge_storage::log::{Entry, Log, LogConfig, LogStart};
use streamgauge_storage::producer_state::ProducerState;

use super::download::{Download, read_object};
use crate::internal_topics::{Restored, Rewrite, describe_commit, is_checkpoint};
use crate::manifest::Manifest;
use crate::phases;
use crate::points::point::SavedLog;
use crate::store::Store;

/// How far a restore raises the leader epoch. The lost cluster may have had elections after its
/// last manifest, and clients ignore a leader with a lower epoch than they have seen.
const SKIPPED_EPOCHS: i32 = 1_000;
const REWRITTEN_BATCH_BYTES: usize = 64 << 10;

type Failure = Box<dyn Error + Send + Sync>;

/// A replica that is to be restored.
pub struct Seed {
    pub key: PartitionKey,
    pub manifest: Manifest,
    /// The log at a save point. If set, it is restored instead of the manifest's records.
    pub saved: Option<SavedLog>,
    pub rewrite: Option<(Rewrite, Arc<Restored>)>,
    pub disk: Arc<dyn Disk>,
    /// The directory for the new log, which must not exist yet.
    pub directory: PathBuf,
    pub config: LogConfig,
    pub now_ms: i64,
}

impl Seed {
    /// Writes the replica's log durably. The log of a tiered partition gets no local records.
    pub async fn write(self, store: &dyn Store) -> Result<(), String> {
        let is_backup = self.manifest.remote.phase == Phase::Backup;
        let mut download = Download::new(store, self.key, &self.manifest.remote);
        let saved = self.saved.clone();
        let mut writer = Writer::new(self);
        if let Some(saved) = saved {
            for it in Vec::from_iter(saved.objects()) {
                let batches = read_object(
                    store,
                    &it.name(),
                    it.bytes,
                    it.index_bytes,
                    saved.start_offset(),
                )
                .await?;
                writer = blocking(move || writer.take(batches).map(|()| writer)).await?;
            }
            if is_backup && writer.seed.rewrite.is_some() {
                let later = RemoteLog {
                    start_offset: saved.end_offset,
                    ..writer.seed.manifest.remote.clone()
                };
                let mut later = Download::new(store, writer.seed.key, &later);
                // Ignore download errors, since these objects are read only for warnings.
                while let Ok(Some(batches)) = later.next_object().await {
                    writer = blocking(move || writer.warn_of_new_groups(batches).map(|()| writer))
                        .await?;
                }
            }
        } else if is_backup {
            while let Some(batches) = download.next_object().await? {
                writer = blocking(move || writer.take(batches).map(|()| writer)).await?;
            }
        }
        blocking(move || writer.finish()).await
    }

    /// The offsets whose records are downloaded.
    fn local_offsets(&self) -> Range<i64> {
        let remote = &self.manifest.remote;
        match &self.saved {
            Some(saved) => saved.start_offset()..saved.end_offset,
            None if remote.phase == Phase::Backup => remote.start_offset..remote.end_offset,
            None => remote.end_offset..remote.end_offset,
        }
    }
}

pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, String> {
    let done = streamgauge_process::blocking::run(work).await;
    let done = done.map_err(|error| error.to_string())?;
    done.map_err(|error| error.to_string())
}

struct Writer {
    seed: Seed,
    /// The log being written. `None` until the offset of its first batch is known.
    log: Option<Log>,
    term: Term,
    /// If the topic is rewritten: the offset, the timestamp and the last value of each key.
    values: BTreeMap<Vec<u8>, (i64, i64, Bytes)>,
}

impl Writer {
    fn new(seed: Seed) -> Self {
        Self {
            seed,
            log: None,
            term: Term(1),
            values: BTreeMap::new(),
        }
    }

    fn take(&mut self, batches: Vec<Bytes>) -> Result<(), Failure> {
        let checkpoints_to = self.seed.saved.as_ref().and_then(|it| it.checkpoints_to);
        for mut batch in batches {
            let header = BatchHeader::parse(&batch)?;
            if self.seed.rewrite.is_some() {
                self.note_values(&header, &batch)?;
                continue;
            }
            if checkpoints_to.is_some_and(|it| header.base_offset >= it) && is_checkpoint(&batch)? {
                batch = emptied(&header)?;
            }
            let start_offset = self.seed.local_offsets().start;
            self.open(start_offset.min(header.base_offset))?;
            self.skip_to(header.base_offset)?;
            self.raise_term(header.partition_leader_epoch);
            self.append_records(batch)?;
        }
        Ok(())
    }

    /// Warns about groups that have offsets only in `batches`, which follow the save point. Those
    /// offsets may be ahead of a lost output, and the group's starting position is unknown, so the
    /// operator must choose one.
    fn warn_of_new_groups(&mut self, batches: Vec<Bytes>) -> Result<(), Failure> {
        let restored = std::mem::take(&mut self.values);
        self.take(batches)?;
        let later = std::mem::replace(&mut self.values, restored);
        for (key, (.., value)) in later.iter().filter(|it| !self.values.contains_key(it.0)) {
            if let Some(commit) = describe_commit(key, value) {
                logging::warn!(
                    ?commit,
                    "a group has no offset in the save point, so auto.offset.reset applies; set \
                     one with streamgauge group reset-offsets before its consumers start"
                );
            }
        }
        Ok(())
    }

    fn note_values(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<(), Failure> {
        if header.is_control() || header.records_count == 0 {
            return Ok(());
        }
        for piece in Pieces::open(batch, Wait::Forever)? {
            let piece = piece?;
            for record in piece.iter() {
                let record = record?;
                let key = record.key.unwrap_or_default().to_vec();
                let (offset, timestamp) = (record.offset, record.timestamp);
                match record.value.map(Bytes::copy_from_slice) {
                    Some(value) => self.values.insert(key, (offset, timestamp, value)),
                    None => self.values.remove(&key),
                };
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(), Failure> {
        let (old, now_ms) = (self.seed.manifest.remote.clone(), self.seed.now_ms);
        let rewrite = self.seed.rewrite.take();
        let (rewrite, offsets) = (
            rewrite.filter(|_| old.phase != Phase::Active),
            self.seed.local_offsets(),
        );
        let start = rewrite.as_ref().map_or(offsets.start, |_| offsets.end);
        self.open(start)?;
        self.skip_to(offsets.end)?;
        let last_epoch = self.seed.saved.as_ref().map_or(0, |it| it.leader_epoch);
        let last_epoch = last_epoch.max(self.seed.manifest.leader_epoch);
        self.raise_term(last_epoch.saturating_add(SKIPPED_EPOCHS));
        if let Some((rewrite, restored)) = &rewrite {
            self.append_values(*rewrite, restored)?;
        }
        // Start a new backup if the restored log may have other records than the old backup.
        let remote = match rewrite.is_some() || self.seed.saved.is_some() {
            true => phases::begin(&old, old.phase, start, self.log()?.next_offset(), now_ms),
            false => old,
        };
        let (end, epoch) = (self.log()?.next_offset(), self.term.leader_epoch());
        let no_op = StampedBatch::internal(InternalKind::NoOp as u8, &[], end, epoch);
        self.append(no_op)?;
        let log = self.log()?;
        let last_index = log.last_index().0;
        log.set_remote(RemoteLog {
            revision: last_index,
            restored_index: last_index,
            lineage: remote.lineage.next(0),
            synced_ms: 0,
            ..remote
        })?;
        // Write an empty producer snapshot, so that recovery need not read the batches. No producer
        // of the lost cluster continues.
        log.write_producer_snapshot(&ProducerState::new(), end)?;
        log.close()?;
        Ok(self.seed.disk.sync_dir(&self.seed.directory)?)
    }

    fn append_values(&mut self, rewrite: Rewrite, restored: &Restored) -> Result<(), Failure> {
        let mut values = Vec::from_iter(std::mem::take(&mut self.values));
        values.sort_by_key(|(_, (offset, ..))| *offset);
        let mut batch = BatchBuilder::new();
        for (key, (_, timestamp, value)) in values {
            if let Some(value) = rewrite(&key, value, restored) {
                batch.push(timestamp, Some(&key[..]), Some(&value[..]), &[]);
            }
            if batch.size_in_bytes() >= REWRITTEN_BATCH_BYTES {
                self.append_records(std::mem::take(&mut batch).build()?)?;
            }
        }
        match batch.records_count() {
            0 => Ok(()),
            _ => self.append_records(batch.build()?),
        }
    }

    /// Creates the log, unless it exists.
    fn open(&mut self, offset: i64) -> Result<(), Failure> {
        if self.log.is_some() {
            return Ok(());
        }
        // Start one index after a new partition's log, so that an empty replica that is added later
        // is behind, and receives the remote log in a snapshot.
        let start = LogStart {
            index: LogStart::of_new_partition().index.next(),
            term: self.term,
            offset,
        };
        let seed = &self.seed;
        let (disk, config) = (Arc::clone(&seed.disk), seed.config.clone());
        let topic_id = to_base64(seed.key.topic_id);
        let log = Log::create(disk, &seed.directory, config, start, &topic_id, seed.now_ms)?;
        self.log = Some(log);
        Ok(())
    }

    fn log(&mut self) -> Result<&mut Log, Failure> {
        Ok(self.log.as_mut().ok_or("the log is not open")?)
    }

    fn raise_term(&mut self, leader_epoch: i32) {
        self.term = self.term.max(Term::from_leader_epoch(leader_epoch));
    }

    /// Advances the log to `offset` with gap frames, in place of records that compaction removed.
    fn skip_to(&mut self, offset: i64) -> Result<(), Failure> {
        loop {
            let from = self.log()?.next_offset();
            if from == offset {
                return Ok(());
            }
            let to = offset.min(from.saturating_add(i32::MAX.into()));
            let gap = StampedBatch::gap(1, from, to, self.term.leader_epoch());
            self.append(gap.ok_or_else(|| format!("its objects overlap at offset {offset}"))?)?;
        }
    }

    fn append_records(&mut self, batch: Bytes) -> Result<(), Failure> {
        let offset = self.log()?.next_offset();
        self.append(StampedBatch::stamp(
            batch,
            offset,
            self.term.leader_epoch(),
        )?)
    }

    fn append(&mut self, batch: StampedBatch) -> Result<(), Failure> {
        let (term, now_ms) = (self.term, self.seed.now_ms);
        let log = self.log()?;
        let index = log.last_index().next();
        Ok(log.append(&[Entry { index, term, batch }], now_ms)?)
    }
}
