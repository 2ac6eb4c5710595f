//! Opens and removes replicas. The shard makes the decisions and keeps the saved states. Blocking
//! tasks do the file I/O, which after a crash includes a scan of the active segment.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use raft::eraftpb::{ConfState, HardState};
use streamgauge_process::logging;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::hard_state::{self, SavedState};
use streamgauge_storage::journal::Unrestored;
use streamgauge_storage::log::{Log, LogStart};
use streamgauge_storage::{Corruption, StorageError};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::{Lane, Shard, ShardSettings, group_key};
use crate::replication::group::{Parts, RaftGroup};
use crate::replication::membership::Membership;
use crate::replication::{raft_id, voter_ids};
use crate::shard::event::{OpenPartition, OpenedPartition, PartitionId};
use crate::shard::partition::{Partition, log_config};
use crate::shard::view::{PartitionKey, PartitionView};
use crate::space::{Purpose, Space};

/// Held while opening a partition whose topic name differs from another only in case, so that two
/// shards cannot create the same directory.
static NAMESAKES: Mutex<()> = Mutex::new(());

impl Shard {
    pub(super) fn open_partition(
        &mut self,
        open: OpenPartition,
        namesakes: Vec<Uuid>,
        joins_after: u64,
        now_ms: i64,
    ) {
        let key = open.key;
        if self.has_failed || self.left_behind.contains(&key) {
            drop(open.reply.send(Err(StorageError::Failed)));
            return;
        }
        let saved = self.hard_states.get(group_key(key)).cloned();
        let is_unknown = saved.is_none();
        let was_removed = saved.as_ref().is_some_and(|saved| saved.voters.is_empty());
        let mut saved = saved.unwrap_or_default();
        saved.joins_after = saved.joins_after.max(joins_after);
        if saved.voters.is_empty() {
            // Start with the initial voters. A replica that joins later learns the membership
            // changes since, including its own, from the log or a snapshot. Until then it does not
            // campaign, and at most votes for others.
            saved.voters = voter_ids(&open.initial_voters, open.founding_witness);
        }
        let id = PartitionId(self.next_id);
        self.next_id += 1;
        // Register the partition as detached, so that Raft messages are queued instead of dropped.
        self.by_key.insert(key, id);
        self.mark_detached(id, open.directory.clone());
        let opening = Opening {
            disk: Arc::clone(&self.disk),
            settings: self.settings.clone(),
            space: self.guard.space.clone(),
            has_damage: Arc::clone(&self.has_damage),
            saved,
            is_unknown,
            was_removed,
            namesakes,
            unrestored: Arc::clone(&self.unrestored),
            journal_key: self.settings.seed.wrapping_add(u64::from(id.0) << 32),
        };
        self.blocking_task(Lane::Files, move || {
            let started = opening.start(&open, now_ms);
            move |shard: &mut Self, now_ms| {
                let opened = started.and_then(|partition| shard.take_in(id, partition, opening));
                if opened.is_err() {
                    shard.by_key.remove(&key);
                }
                drop(open.reply.send(opened));
                shard.mark_attached(id, now_ms);
            }
        });
    }

    fn take_in(
        &mut self,
        id: PartitionId,
        partition: Partition,
        opening: Opening,
    ) -> Result<OpenedPartition, StorageError> {
        if self.has_failed {
            return Err(StorageError::Failed);
        }
        let view = Arc::clone(&partition.view);
        // From here on, the files of a removed replica count again. A log that a crash has left
        // without a state must get one before its recovery point.
        let has_entries = partition.log().is_some_and(has_own_entries);
        if opening.was_removed || (opening.is_unknown && has_entries) {
            self.save_now(view.key(), opening.saved)?;
        }
        let has_peers = partition.has_peers();
        self.put_in(id, Box::new(partition));
        self.awake.insert(id);
        Ok(OpenedPartition {
            id,
            view,
            has_peers,
        })
    }

    pub(super) fn delete_partition(
        &mut self,
        id: PartitionId,
        lives_on: Option<u64>,
        reply: oneshot::Sender<()>,
    ) {
        let Some(mut partition) = self.take_out(id) else {
            let _ = reply.send(());
            return;
        };
        let key = partition.view.key();
        if lives_on.is_some() {
            self.watch.disavow();
        }
        self.by_key.remove(&key);
        self.syncs.abandon(id);
        if let Some(journal) = &mut self.journal {
            journal.release_segments();
        }
        let directory = partition.directory.clone();
        partition.delete(lives_on.is_some());
        let is_forgotten = self.forget(key, &directory, lives_on);
        let disk = Arc::clone(&self.disk);
        self.blocking_task(Lane::Files, move || {
            // Drop the partition first, which stops the cleaner from creating new files.
            drop(partition);
            let is_gone = is_forgotten && remove_files(&*disk, &directory, lives_on);
            move |shard: &mut Self, now_ms| {
                if !is_gone {
                    shard.left_behind.insert(key);
                }
                let _ = reply.send(());
                shard.mark_attached(id, now_ms);
            }
        });
    }

    /// Finishes a removal that a crash interrupted.
    pub(super) fn remove_leftovers(&mut self, key: PartitionKey, directory: &Path, epoch: u64) {
        let topic_id = streamgauge_process::ids::to_base64(key.topic_id);
        let saved = self.hard_states.get(group_key(key));
        // Count a corrupt directory as a leftover: that may be why the replica was moved away.
        let is_left = match Log::topic_id(&*self.disk, directory) {
            Ok(found) => found == Some(topic_id) || saved.is_some_and(SavedState::has_progress),
            Err(error) => matches!(error, StorageError::Corrupt(_)),
        };
        // A saved state without voters means that the removal was interrupted. With voters, a new
        // replica has been created here since.
        let has_come_again = saved.is_some_and(|saved| {
            saved.joins_after > 0 && saved.joins_after >= epoch && !saved.voters.is_empty()
        });
        if is_left && !has_come_again && !self.by_key.contains_key(&key) {
            let is_gone = self.forget(key, directory, Some(epoch))
                && remove_files(&*self.disk, directory, Some(epoch));
            if !is_gone {
                self.left_behind.insert(key);
            }
        }
    }

    /// Removes the directories of deleted topics that remain after a disk or broker failure.
    pub(super) fn remove_strays(&self, directory: &Path, topics: &HashSet<String>) {
        let names = match self.disk.list(directory) {
            Ok(names) => names,
            Err(error) => {
                logging::warn!(directory = %directory.display(), %error, "it cannot be tidied up");
                return;
            }
        };
        for name in names {
            let is_partition = |index: &str| index.parse::<u32>().is_ok();
            let topic = name
                .rsplit_once('-')
                .filter(|(topic, index)| is_partition(index) && !topics.contains(*topic));
            let path = directory.join(&name);
            let is_gone = |found| matches!(found, Ok(Some(id)) if !topics.contains::<String>(&id));
            if topic.is_none() || !is_gone(Log::topic_id(&*self.disk, &path)) {
                continue;
            }
            match Log::remove(&*self.disk, &path) {
                Ok(()) => logging::info!(partition = name, "removed the files of a deleted topic"),
                Err(error) => {
                    logging::warn!(partition = name, %error, "a deleted topic's files remain");
                }
            }
        }
    }

    /// Saves that a replica is gone. Returns whether its files may be removed.
    fn forget(&mut self, key: PartitionKey, directory: &Path, lives_on: Option<u64>) -> bool {
        let saved = match lives_on {
            Some(_) if self.has_failed => Err(StorageError::Failed),
            Some(epoch) => {
                // The replica's vote still counts. It has no members until it is founded again.
                let state = self.hard_states.get(group_key(key));
                let vote = SavedState {
                    term: state.map_or(0, |state| state.term),
                    vote: state.map_or(0, |state| state.vote),
                    joins_after: epoch,
                    ..SavedState::default()
                };
                self.save_now(key, vote)
            }
            None => {
                // Only log a failure, as on a full disk. Topic ids are never reused, so the stale
                // state is harmless, and the next start removes it.
                if let Err(error) = self.hard_states.remove(group_key(key)) {
                    logging::warn!(%error, "a deleted partition's Raft state remains");
                }
                Ok(())
            }
        };
        if let Err(error) = &saved {
            logging::error!(directory = %directory.display(), %error, "a replica's files remain");
        }
        saved.is_ok()
    }
}

/// Removes a replica's files, and returns whether that succeeded. Readers' mappings stay valid.
fn remove_files(disk: &dyn Disk, directory: &Path, lives_on: Option<u64>) -> bool {
    let removed = match lives_on {
        Some(_) => Log::remove(disk, directory),
        // Topic ids are never reused, so this removal need not be durable.
        None => disk.remove_dir_all(directory).map_err(StorageError::from),
    };
    if let Err(error) = &removed {
        logging::warn!(directory = %directory.display(), %error, "deleted partition's files remain");
    }
    removed.is_ok()
}

/// The parts of a shard that another thread needs to open a replica.
struct Opening {
    disk: Arc<dyn Disk>,
    settings: ShardSettings,
    space: Option<Arc<Space>>,
    has_damage: Arc<AtomicBool>,
    saved: SavedState,
    /// The shard has no saved state of the replica.
    is_unknown: bool,
    /// An earlier replica of the partition was moved away from this broker.
    was_removed: bool,
    /// The other topics whose names differ from this one's only in case.
    namesakes: Vec<Uuid>,
    unrestored: Arc<Unrestored>,
    journal_key: u64,
}

impl Opening {
    fn open_log(&self, open: &OpenPartition, now_ms: i64) -> Result<Log, StorageError> {
        let OpenPartition {
            key,
            topic,
            directory,
            config,
            ..
        } = open;
        let log_config = log_config(config);
        let topic_id = streamgauge_process::ids::to_base64(key.topic_id);
        let _turn = (!self.namesakes.is_empty())
            .then(|| NAMESAKES.lock().unwrap_or_else(PoisonError::into_inner));
        if self.saved.has_progress() {
            Log::expect(&*self.disk, directory, &topic_id)?;
        }
        let exists = self.disk.exists(directory)?;
        let was_removed = self.was_removed;
        let is_other =
            !was_removed && Log::topic_id(&*self.disk, directory)?.as_ref() != Some(&topic_id);
        if exists && (was_removed || is_other) {
            self.check_is_leftover(directory)?;
            // The files are from an older topic of the same name, from a creation that a crash
            // interrupted, or from a replica that was moved away. The new replica has not written
            // to them.
            logging::warn!(
                %topic,
                partition = key.index,
                was_removed,
                "removed files that do not count any more"
            );
            Log::remove(&*self.disk, directory)?;
        }
        let exists = self.disk.exists(directory)?;
        let log = if exists {
            self.unrestored.restore(&*self.disk, directory)?;
            let (mut log, report) =
                Log::open(Arc::clone(&self.disk), directory, log_config, now_ms)?;
            if report.truncated_bytes > 0 {
                logging::warn!(
                    %topic,
                    partition = key.index,
                    bytes = report.truncated_bytes,
                    "cut a torn tail off the log"
                );
            }
            if let Some(corruption) = report.corruption {
                return Err(StorageError::Corrupt(corruption));
            }
            self.check_has_state(&log, directory)?;
            log.use_journal(self.journal_key);
            // The records found here are served at once, and after a crash of the process alone
            // they may be in the page cache only.
            if let Some(ticket) = log.sync_ticket() {
                ticket.run()?;
                log.synced(ticket.scope());
            }
            log
        } else {
            self.check_has_space(open)?;
            let mut log = Log::create(
                Arc::clone(&self.disk),
                directory,
                log_config,
                LogStart::of_new_partition(),
                &topic_id,
                now_ms,
            )?;
            log.use_journal(self.journal_key);
            log
        };
        Ok(log)
    }

    /// Fails if the replica has lost its saved term and vote, unless it is the only voter. They are
    /// made durable before the log's first recovery point, so a log that has one must have them.
    fn check_has_state(&self, log: &Log, directory: &Path) -> Result<(), StorageError> {
        let was_synced = || Log::recovery_point(&*self.disk, directory).position > 0;
        let is_alone = self.saved.voters == [raft_id(self.settings.broker_id)];
        if !self.is_unknown || is_alone || !has_own_entries(log) || !was_synced() {
            return Ok(());
        }
        Err(StorageError::Corrupt(Corruption {
            file: self.settings.directory.join(hard_state::FILE_NAME),
            position: 0,
            reason: format!("it lacks the state of {}", directory.display()),
        }))
    }

    /// Fails if there is too little disk space for a new replica. Opening is retried later.
    fn check_has_space(&self, open: &OpenPartition) -> Result<(), StorageError> {
        // The metadata log is exempt, since the broker cannot start without it.
        let Some(space) = self.space.as_ref().filter(|_| open.may_be_removed) else {
            return Ok(());
        };
        if space.is_tight() {
            // Measure the free space again: small files take whole blocks, which the estimate
            // ignores.
            space.update();
        }
        match space.admits(Purpose::NewReplica, 0) {
            true => Ok(()),
            false => Err(StorageError::DiskFull {
                path: open.directory.clone(),
            }),
        }
    }

    /// Fails if a directory that is about to be removed is in use under another name.
    fn check_is_leftover(&self, directory: &Path) -> Result<(), StorageError> {
        let is_of = |id: &Uuid| {
            let found = Log::topic_id(&*self.disk, directory)?;
            Ok::<_, StorageError>(found == Some(streamgauge_process::ids::to_base64(*id)))
        };
        let mut owner = None;
        if self.disk.exists(&directory.join(hard_state::FILE_NAME))? {
            owner = Some("the Raft state of a shard");
        }
        for namesake in &self.namesakes {
            if is_of(namesake)? {
                owner =
                    Some("a topic whose name differs only in case, which this file system ignores");
            }
        }
        owner.map_or(Ok(()), |owner| {
            let reason = format!("it holds {owner}; delete this topic and choose another name");
            Err(StorageError::Io {
                action: "create a partition in",
                path: directory.to_owned(),
                source: io::Error::new(io::ErrorKind::AlreadyExists, reason),
            })
        })
    }

    fn start(&self, open: &OpenPartition, now_ms: i64) -> Result<Partition, StorageError> {
        let key = open.key;
        let log = self.open_log(open, now_ms)?;
        let (hard_state, membership) = restored(&self.saved);
        let own_id = raft_id(self.settings.broker_id);
        let committed = RaftGroup::recovered_commit(own_id, &log, &hard_state, &membership)?;
        let producers = log.recover_producers(log.offset_after(committed)?, now_ms)?;
        log.on_damage(Arc::clone(&self.has_damage));
        let high_watermark = log.log_start_offset();
        let joins_after = membership.joins_after;
        let view = Arc::new(PartitionView::of_replica(
            key,
            log.reader(),
            high_watermark,
            joins_after,
            Arc::clone(&self.settings.changes),
        ));
        let mut partition = Partition::start(
            Arc::clone(&open.topic),
            open.directory.clone(),
            view,
            Arc::clone(&open.config),
            own_id,
            self.settings.seed
                ^ (key.topic_id.as_u128() as u64)
                ^ u64::from(key.index.unsigned_abs()),
            open.initial_voters.first() == Some(&self.settings.broker_id),
            Parts {
                log,
                hard_state,
                membership,
            },
            producers,
            now_ms,
        )
        .map_err(|error| StorageError::Raft(error.to_string()))?;
        if open.may_be_removed {
            partition.may_be_removed();
        }
        partition.aim_at(open.target.clone());
        partition.take_quotas(Arc::clone(&self.settings.quotas));
        partition.limit_messages(self.settings.message_bytes_max);
        if let Some(space) = &self.space {
            partition.guard_space(Arc::clone(space));
        }
        Ok(partition)
    }
}

/// Whether the replica has appended entries to its log, beyond those from a restore.
fn has_own_entries(log: &Log) -> bool {
    let restored = log.remote().map_or(0, |remote| remote.restored_index);
    log.last_index().0 > restored.max(LogStart::of_new_partition().index.0)
}

fn restored(saved: &SavedState) -> (HardState, Membership) {
    let hard_state = HardState {
        term: saved.term,
        vote: saved.vote,
        commit: saved.commit,
        ..HardState::default()
    };
    let conf = ConfState {
        voters: saved.voters.clone(),
        learners: saved.learners.clone(),
        voters_outgoing: saved.voters_outgoing.clone(),
        learners_next: saved.learners_next.clone(),
        auto_leave: saved.auto_leave,
        ..ConfState::default()
    };
    let membership = Membership {
        conf,
        index: saved.conf_index,
        settled: saved.settled,
        joins_after: saved.joins_after,
    };
    (hard_state, membership)
}
