//! What the leader of a tiered or backed-up partition does: it uploads, applies retention,
//! publishes the manifest, and cleans up.
//!
//! An object is uploaded before the Raft entry that refers to it is proposed. Every step starts
//! from the committed state, so after a failure at any point, this leader or another repeats the
//! step.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_config::TopicConfig;
use streamgauge_process::backoff::Backoff;
use streamgauge_process::{blocking, clock, logging};
use streamgauge_storage::log::remote::{Extent, Phase, RemoteLog};
use streamgauge_storage::log::{LogReader, ReadError};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use uuid::Uuid;

use crate::cache::Access;
use crate::cleanup::Cleanup;
use crate::epochs::Fence;
use crate::names::{Folder, random_id};
use crate::object::{Object, Sizes};
use crate::phases::{self, Wanted};
use crate::publisher::{Publisher, UNCHECKED};
use crate::reaches::Reaches;
use crate::reader::Reader;
use crate::replica::Replica;
use crate::retention::Retention;
use crate::throttle::{Throttle, Turn};
use crate::tree;

/// The limit on concurrent uploads, each of which holds its object in memory.
const UPLOADS_MAX: usize = 4;
/// The longest wait for the upload throttle, so that retention and new settings are still applied.
const THROTTLE_WAIT_MAX: Duration = Duration::from_secs(30);
const SWEEPS_MAX: usize = 2;
const SWEEP_INTERVAL_MS: i64 = 24 * 3_600_000;
const SWEEP_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(1), Duration::from_secs(3600)).retrying_at_once();
/// The limit on queued cleanups. The objects of any further ones are left for a sweep to delete.
const CLEANUPS_MAX: usize = 64;

/// State shared by all archivers of a broker.
pub struct Shared {
    pub access: Access,
    pub reader: Arc<Reader>,
    pub sizes: Sizes,
    pub throttle: Throttle,
    pub uploads: Semaphore,
    pub reaches: Reaches,
    /// On the controller: the ids of the topics in the last metadata image that was uploaded.
    pub published_topics: watch::Sender<BTreeSet<Uuid>>,
    sweeps: Semaphore,
}

impl Shared {
    pub fn new(access: Access, cache_bytes: usize, sizes: Sizes, throttle: Throttle) -> Arc<Self> {
        Arc::new(Self {
            reader: Arc::new(Reader::new(&access, cache_bytes)),
            access,
            sizes,
            throttle,
            uploads: Semaphore::new(UPLOADS_MAX),
            reaches: Reaches::default(),
            published_topics: watch::Sender::default(),
            sweeps: Semaphore::new(SWEEPS_MAX),
        })
    }
}

/// An archiver's parameters other than its topic's config.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub epoch: Epoch,
    pub upload_interval_ms: i64,
    pub has_store: bool,
    pub is_always_backed_up: bool,
}

pub struct Archiver<R> {
    shared: Arc<Shared>,
    pub replica: R,
    settings: Settings,
    publisher: Publisher,
    /// The queued cleanups, each with the time at which it is due.
    cleanups: VecDeque<(i64, Cleanup)>,
    next_sweep_ms: i64,
    sweep_backoff: Backoff,
    /// True if the store may have unreferenced objects, which only a sweep can find.
    has_orphans: bool,
    /// Why the last cleanup has failed.
    cleanup_failure: Option<String>,
}

/// The outcome of [`Archiver::step`].
#[derive(Debug, Default)]
pub struct Step {
    /// The state has changed or an upload is throttled, so the next step should follow at once.
    pub has_advanced: bool,
    pub failure: Option<String>,
}

impl<R: Replica + Sync> Archiver<R> {
    pub fn new(shared: Arc<Shared>, replica: R, settings: Settings) -> Self {
        Self {
            shared,
            replica,
            settings,
            publisher: Publisher::new(random_id()),
            cleanups: VecDeque::new(),
            next_sweep_ms: 0,
            sweep_backoff: SWEEP_BACKOFF,
            has_orphans: false,
            cleanup_failure: None,
        }
    }

    /// Applies retention, uploads at most one object, and cleans up. If one of these fails, the
    /// others still run.
    pub async fn step(&mut self, now_ms: i64) -> Step {
        let mut outcomes = match self.change_phase(now_ms).await {
            Some(is_committed) => vec![Ok(is_committed)],
            None => vec![self.expire(now_ms).await, self.upload(now_ms).await],
        };
        outcomes.push(self.publish_and_clean_up(now_ms).await);
        let has_advanced = outcomes.contains(&Ok(true));
        let failure = outcomes.into_iter().find_map(Result::err);
        Step {
            has_advanced,
            failure: failure.or_else(|| self.cleanup_failure.clone()),
        }
    }

    /// Begins or ends tiering or a backup. Returns whether the change was committed, or `None` if
    /// the phase stays the same.
    async fn change_phase(&mut self, now_ms: i64) -> Option<bool> {
        let old = self.replica.log().remote().unwrap_or_else(|| {
            Arc::new(RemoteLog {
                generation: random_id(),
                ..RemoteLog::default()
            })
        });
        let phase = phases::next_phase(&old, self.wanted())?;
        if matches!(phase, Phase::Deleting | Phase::Off) {
            // Confirm with a refreshed config, since stale metadata could predate the current
            // phase.
            let is_refreshed = self.replica.refresh_config().await;
            if !is_refreshed || phases::next_phase(&old, self.wanted()) != Some(phase) {
                return None;
            }
        }
        Some(self.begin(old, phase, now_ms).await)
    }

    fn wanted(&self) -> Wanted {
        let config = self.replica.config();
        let tiering = config.tiering;
        let local_bytes = self.replica.log().size_in_bytes();
        Wanted {
            tiering,
            is_backed_up: tiering.is_backed_up || self.settings.is_always_backed_up,
            has_store: self.settings.has_store,
            backup_bytes_max: match config.cleanup_policy.compact {
                true => 2 * local_bytes + self.shared.sizes.block_bytes as u64,
                false => u64::MAX,
            },
        }
    }

    /// Commits the first state of `phase`. A later sweep deletes the previous phase's objects.
    async fn begin(&mut self, old: Arc<RemoteLog>, phase: Phase, now_ms: i64) -> bool {
        let start = self.replica.log().log_start_offset();
        let next = phases::begin(
            &old,
            phase,
            start,
            self.replica.last_stable_offset(),
            now_ms,
        );
        self.next_sweep_ms = 0;
        self.publisher.forget();
        self.commit(&old, next, now_ms).await
    }

    /// Proposes the state that follows `old`. See [`Replica::propose`].
    async fn commit(&mut self, old: &Arc<RemoteLog>, mut next: RemoteLog, now_ms: i64) -> bool {
        next.lineage = old.lineage.next(self.publisher.author());
        let drops_tail = old.tail.is_some() && old.tail != next.tail;
        let is_committed = self.replica.propose(next).await;
        if is_committed && drops_tail {
            self.schedule(Cleanup::Tail(Arc::clone(old)), now_ms);
        }
        is_committed
    }

    async fn expire(&mut self, now_ms: i64) -> Result<bool, String> {
        let (log, config) = (self.replica.log(), self.replica.config());
        let Some(old) = log.remote().filter(|it| it.is_live()) else {
            return Ok(false);
        };
        let mut remote = RemoteLog::clone(&old);
        if remote.phase == Phase::Backup {
            remote.start_offset = remote.start_offset.max(log.log_start_offset());
        } else if config.tiering.is_copy_disabled {
            // Clear `complete_at`: uploads are disabled, so deletions would wait for it for ever.
            remote.complete_at = 0;
        }
        let local_max_timestamp = match config.ages_by_newest_record {
            true => max_timestamp(log.clone()).await?,
            false => None,
        };
        let retention = Retention {
            config: &config,
            remote: &remote,
            local_bytes: log.bytes_from(remote.end_offset),
            local_max_timestamp,
            now_ms: clock::expiry_ms(now_ms),
        };
        let folder = Folder::of(self.replica.key(), &remote);
        let retained = retention.apply(folder, &self.shared.reader).await?;
        let next = retained.unwrap_or(remote);
        if next == *old {
            return Ok(false);
        }
        // Recheck the store's manifests before deleting, since a copy of this cluster may need the
        // objects.
        self.publisher.forget();
        let position = next.start_position;
        let is_committed = self.commit(&old, next, now_ms).await;
        match is_committed {
            true => self.schedule(Cleanup::Expired(old, position), now_ms),
            false => self.has_orphans = true,
        }
        Ok(is_committed)
    }

    async fn upload(&mut self, now_ms: i64) -> Result<bool, String> {
        let (log, config) = (self.replica.log().clone(), self.replica.config());
        // Read the local start before the remote state. Otherwise local retention under a newer
        // state could move the start past the end of the state read here.
        let local_start = log.log_start_offset();
        let Some(remote) = log.remote().filter(|it| it.is_live()) else {
            return Ok(false);
        };
        if remote.end_offset < local_start {
            return Ok(self.skip_to(&remote, local_start, now_ms).await);
        }
        let stable = self.replica.last_stable_offset();
        let settled = log.settled_offset(oldest_local_ms(&config, now_ms));
        let settled = settled.min(stable);
        let age_ms = now_ms.saturating_sub(remote.synced_ms);
        let is_late = !(0..self.settings.upload_interval_ms).contains(&age_ms)
            || remote.reach() < self.shared.reaches.wanted(self.replica.key());
        let may_upload = remote.phase == Phase::Backup || config.tiering.uploads();
        let end = phases::upload_end(&remote, settled, stable, is_late);
        let Some(end) = end.filter(|_| may_upload) else {
            return Ok(false);
        };
        let (mut next, offsets) = (RemoteLog::clone(&remote), remote.end_offset..end);
        if config.cleanup_policy.compact && remote.reach() < remote.complete_at {
            // Raise `complete_at`, since compaction may have dropped a key's record in favour of
            // one that was appended after the backup began.
            next.complete_at = remote.complete_at.max(settled);
        }
        let shared = Arc::clone(&self.shared);
        let Some(turn) = self.await_turn(&shared).await else {
            return Ok(true);
        };
        self.fence(&shared).check().await?;
        let permit = shared.uploads.acquire().await;
        let sizes = shared.sizes;
        let read = blocking::run(move || Object::read(&log, offsets, sizes)).await;
        let object = match read.map_err(|error| error.to_string())? {
            Ok(object) if object.end_offset > next.end_offset => object,
            Ok(_) | Err(ReadError::OffsetOutOfRange { .. }) => return Ok(false),
            Err(error) => return Err(error.to_string()),
        };
        turn.charge(object.batch_bytes + object.index_bytes);
        // A small object that neither local retention nor compaction needs becomes the tail, which
        // later uploads replace until it has the size of a block.
        let is_tail = settled <= remote.end_offset
            && phases::may_be_tail(&remote)
            && object.end_offset == end
            && (1..sizes.block_bytes).contains(&object.batch_bytes);
        if object.end_offset >= stable {
            next.synced_ms = now_ms;
        }
        let had_orphans = std::mem::replace(&mut self.has_orphans, true);
        self.put(object, is_tail, &mut next, now_ms).await?;
        drop(permit);
        // Check the fence again: if the store was unmounted meanwhile, the object went into the
        // empty mount point.
        self.fence(&shared).confirm().await?;
        self.has_orphans = false;
        let is_committed = self.commit(&remote, next, now_ms).await;
        self.has_orphans |= !is_committed;
        if is_committed && had_orphans {
            self.next_sweep_ms = now_ms;
        }
        Ok(is_committed)
    }

    /// Waits for the upload throttle, or returns `None` on timeout. Always-backed-up topics, such
    /// as committed offsets and schemas, bypass it so that a backlog of records cannot delay them.
    async fn await_turn<'a>(&self, shared: &'a Shared) -> Option<Turn<'a>> {
        if self.settings.is_always_backed_up {
            return Some(Turn::default());
        }
        let turn = shared.throttle.turn(&shared.access.status.throttled_ms);
        timeout(THROTTLE_WAIT_MAX, turn).await.ok()
    }

    /// Advances the remote log to `start`, after DeleteRecords or retention has removed records
    /// before their upload. The remote start moves too, since readers would skip a gap without an
    /// error.
    async fn skip_to(&mut self, remote: &Arc<RemoteLog>, start: i64, now_ms: i64) -> bool {
        let mut next = RemoteLog::clone(remote);
        (next.start_offset, next.end_offset) = (next.start_offset.max(start), start);
        (next.tail, next.complete_at) = (None, remote.complete_at.max(remote.reach()));
        let is_committed = self.commit(remote, next, now_ms).await;
        if is_committed && remote.phase == Phase::Active && remote.start_offset < start {
            let folder = Folder::of(self.replica.key(), remote).path();
            logging::warn!(
                %folder,
                from = remote.start_offset,
                to = start,
                "the log start offset of a tiered partition has moved, since retention had \
                 removed these records from its new leader before tiering began"
            );
        }
        is_committed
    }

    /// Stores the object and the pages that it completes, and adds it to `remote`.
    async fn put(
        &self,
        object: Object,
        is_tail: bool,
        remote: &mut RemoteLog,
        now_ms: i64,
    ) -> Result<(), String> {
        let extent = Extent {
            level: 0,
            id: random_id(),
            sequence: remote.lineage.next(self.publisher.author()).sequence,
            base_offset: remote.end_offset,
            end_offset: object.end_offset,
            position: remote.end_position,
            bytes: object.batch_bytes as u64,
            index_bytes: object.index_bytes as u32,
            max_timestamp: object.max_timestamp,
            uploaded_ms: clock::write_ms(now_ms),
        };
        remote.tail = is_tail.then_some(extent);
        let mut pages = Vec::new();
        if !is_tail {
            (remote.end_offset, remote.end_position) = (extent.end_offset, extent.end_position());
            if extent.bytes == 0 {
                return Ok(());
            }
            pages = tree::append(&mut remote.extents, extent, self.shared.sizes.fan_out);
        }
        let folder = Folder::of(self.replica.key(), remote);
        let Access { store, status, .. } = &self.shared.access;
        let pages = pages.into_iter().map(|(extent, page)| (extent, vec![page]));
        for (extent, parts) in [(extent, object.parts)].into_iter().chain(pages) {
            let bytes = parts.iter().map(|part| part.len() as u64).sum();
            store.put_parts(&folder.name(&extent), parts).await?;
            status.uploaded_bytes.add(bytes);
        }
        Ok(())
    }

    /// Queues a cleanup with a delay, since readers on other replicas may still use an earlier
    /// state. A sweep after a failed cleanup is due at once, since only its success resolves the
    /// alert.
    fn schedule(&mut self, cleanup: Cleanup, now_ms: i64) {
        if !cleanup.is_sweep() && self.cleanups.len() >= CLEANUPS_MAX {
            self.has_orphans = true;
            return;
        }
        let delay_ms = match (&cleanup, &self.cleanup_failure) {
            (Cleanup::Sweep(_), Some(_)) => 0,
            _ => self.replica.config().tiering.delete_delay_ms,
        };
        let due_ms = now_ms.saturating_add(delay_ms);
        self.cleanups.push_back((due_ms, cleanup));
    }

    /// Publishes the manifest, and then runs the cleanups that are due. Nothing is deleted while
    /// the newest manifest in the store may refer to it.
    async fn publish_and_clean_up(&mut self, now_ms: i64) -> Result<bool, String> {
        let Some(remote) = self.replica.log().remote() else {
            return Ok(false);
        };
        self.publisher.check_hold(now_ms)?;
        let shared = Arc::clone(&self.shared);
        let fence = self.fence(&shared);
        let sweep = self.cleanups.iter().find(|(_, it)| it.is_sweep());
        match sweep.map(|(at_ms, _)| *at_ms) {
            // Recheck the manifests before a sweep, or it could delete the objects of a copy of
            // this cluster as orphans.
            Some(at_ms) if at_ms <= now_ms => self.publisher.forget(),
            None if now_ms >= self.next_sweep_ms && remote.is_live() => {
                self.next_sweep_ms = now_ms.saturating_add(SWEEP_INTERVAL_MS);
                self.schedule(Cleanup::Sweep(Arc::clone(&remote)), now_ms);
                self.publisher.forget();
            }
            _ => {}
        }
        let publishing = self.publisher.publish(&self.replica, fence, &remote);
        if !publishing.await? {
            return Ok(false);
        }
        let key = self.replica.key();
        if remote.is_live() {
            shared
                .reaches
                .note_published(key, remote.reach().max(remote.start_offset));
            let delay_ms = self.replica.config().tiering.delete_delay_ms;
            self.publisher
                .delete_replaced(fence, delay_ms, now_ms)
                .await?;
            return Ok(self.clean_up(&shared, now_ms).await);
        }
        shared.reaches.note_published(key, 0);
        self.publisher.delete_replaced(fence, 0, now_ms).await?;
        if remote.lineage.author == UNCHECKED {
            // The publisher has committed a successor to this state, so continue in the next step.
            return Ok(true);
        }
        self.cleanups.clear();
        self.cleanup_failure = None;
        let folder = Folder::of(self.replica.key(), &remote);
        let sweep = Cleanup::Sweep(Arc::clone(&remote));
        sweep.run(folder, fence, &shared.reader).await?;
        Ok(self.begin(remote, Phase::Off, now_ms).await)
    }

    /// Runs the cleanups that are due. Returns whether the remote log state has changed.
    async fn clean_up(&mut self, shared: &Shared, now_ms: i64) -> bool {
        let fence = self.fence(shared);
        while let Some((_, cleanup)) = self.cleanups.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
            let _permit = match cleanup.is_sweep() {
                true => Some(shared.sweeps.acquire().await),
                false => None,
            };
            let (state, key) = (cleanup.state(), self.replica.key());
            let folder = Folder::of(key, state);
            let failure = match cleanup.run(folder, fence, &shared.reader).await {
                Ok(missing) if is_replaceable(state, &missing) => {
                    self.cleanup_failure = None;
                    // Stop here, since further cleanups must wait for the next manifest.
                    return self.upload_again(state, now_ms).await;
                }
                Ok(missing) => missing.first().map(|extent| {
                    let (count, name) = (missing.len(), folder.name(extent));
                    format!("{count} of its objects are missing, the first of them {name}")
                }),
                Err(reason) => Some(reason),
            };
            match (failure.is_some(), cleanup.is_sweep()) {
                (true, true) => {
                    let delay_ms = self.sweep_backoff.next_wait_ms();
                    self.next_sweep_ms = now_ms.saturating_add(delay_ms);
                }
                (true, false) if self.cleanup_failure.is_none() => self.next_sweep_ms = now_ms,
                (false, true) => self.sweep_backoff.reset(),
                (_, false) => {}
            }
            if failure.is_some() || cleanup.is_sweep() {
                self.cleanup_failure = failure;
            }
        }
        false
    }

    /// Resets the backup, or drops the tail, so that it is uploaded again. Called when a sweep of
    /// the state `swept` finds objects missing.
    async fn upload_again(&mut self, swept: &RemoteLog, now_ms: i64) -> bool {
        self.next_sweep_ms = now_ms;
        let Some(remote) = self.replica.log().remote() else {
            return false;
        };
        let is_backup = (swept.phase, remote.phase) == (Phase::Backup, Phase::Backup);
        if !is_backup && (remote.tail.is_none() || remote.tail != swept.tail) {
            return false;
        }
        let folder = Folder::of(self.replica.key(), &remote).path();
        logging::warn!(%folder, "objects are missing from the store, and are uploaded again");
        if is_backup {
            return self.begin(remote, Phase::Backup, now_ms).await;
        }
        let mut next = RemoteLog::clone(&remote);
        (next.tail, next.synced_ms) = (None, 0);
        self.commit(&remote, next, now_ms).await
    }

    fn fence<'a>(&self, shared: &'a Shared) -> Fence<'a> {
        Fence {
            store: &*shared.access.store,
            epoch: self.settings.epoch,
        }
    }
}

/// Whether objects of this state are missing, and the local log has all their records.
fn is_replaceable(state: &RemoteLog, missing: &[Extent]) -> bool {
    !missing.is_empty() && (state.phase == Phase::Backup || missing == state.tail.as_slice())
}

/// The log's largest timestamp. Runs as blocking work, since the search may read from the disk.
async fn max_timestamp(log: LogReader) -> Result<Option<i64>, String> {
    let search = blocking::run(move || log.max_timestamp(log.log_end_offset()));
    let found = search.await.map_err(|error| error.to_string())?;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.map(|it| it.timestamp))
}

/// The cutoff time of local retention. The active segment must be uploaded for local retention only
/// if its newest record is older than this.
fn oldest_local_ms(config: &TopicConfig, now_ms: i64) -> i64 {
    match (config.local_retention_bytes(), config.local_retention_ms()) {
        (0, _) => i64::MAX,
        (_, age_ms @ 0..) => now_ms.saturating_sub(age_ms),
        _ => 0,
    }
}
