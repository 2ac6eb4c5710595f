//! What the leader of a tiered partition does: it uploads, applies retention, and cleans up.
//!
//! An object is in the store before the entry that names it is proposed. Every step starts from the
//! committed state, so after a failure at any point, this leader or another simply takes it again.

use std::collections::VecDeque;
use std::sync::Arc;

use streamgauge_config::TopicConfig;
use streamgauge_process::{blocking, logging};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, Phase, RemoteLog};
use streamgauge_storage::log::{LogReader, ReadError};
use tokio::sync::Semaphore;

use crate::cache::Access;
use crate::cleanup::Cleanup;
use crate::names::{Folder, random_id};
use crate::object::{Object, Sizes};
use crate::reader::Reader;
use crate::retention::Retention;
use crate::tree;

/// Each upload has its object in memory.
const UPLOADS_MAX: usize = 4;
const SWEEPS_MAX: usize = 2;
const SWEEP_INTERVAL_MS: i64 = 24 * 3_600_000;
/// Further cleanups are left to a sweep.
const CLEANUPS_MAX: usize = 64;

/// The replica that leads, or believes so.
pub trait Replica {
    fn key(&self) -> PartitionKey;
    fn log(&self) -> &LogReader;
    fn last_stable_offset(&self) -> i64;
    fn config(&self) -> Arc<TopicConfig>;
    /// Whether [`Self::config`] now shows every change that the controller has made.
    fn refresh_config(&self) -> impl Future<Output = bool> + Send;
    /// Whether the state is committed. Otherwise it may be committed later, or never.
    fn propose(&self, remote: RemoteLog) -> impl Future<Output = bool> + Send;
}

/// What the archivers of a broker share.
pub struct Shared {
    pub access: Access,
    pub reader: Arc<Reader>,
    sizes: Sizes,
    uploads: Semaphore,
    sweeps: Semaphore,
}

impl Shared {
    pub fn new(access: Access, cache_bytes: usize, sizes: Sizes) -> Arc<Self> {
        Arc::new(Self {
            reader: Arc::new(Reader::new(&access, cache_bytes)),
            access,
            sizes,
            uploads: Semaphore::new(UPLOADS_MAX),
            sweeps: Semaphore::new(SWEEPS_MAX),
        })
    }
}

pub struct Archiver<R> {
    shared: Arc<Shared>,
    pub replica: R,
    /// Each with the time at which it is due.
    cleanups: VecDeque<(i64, Cleanup)>,
    next_sweep_ms: i64,
    /// The store may have objects that only a sweep can find.
    has_orphans: bool,
    /// Why the last cleanup has failed.
    cleanup_failure: Option<String>,
}

/// The outcome of [`Archiver::step`].
#[derive(Debug, Default)]
pub struct Step {
    /// The state has changed, so another step may find more to do.
    pub has_advanced: bool,
    pub failure: Option<String>,
}

impl<R: Replica + Sync> Archiver<R> {
    pub fn new(shared: Arc<Shared>, replica: R) -> Self {
        Self {
            shared,
            replica,
            cleanups: VecDeque::new(),
            next_sweep_ms: 0,
            has_orphans: false,
            cleanup_failure: None,
        }
    }

    /// Uploads at most one object. Retention, upload and cleanup do not wait for each other's
    /// success.
    pub async fn step(&mut self, now_ms: i64) -> Step {
        let outcomes = match self.change_phase().await {
            Some(outcome) => vec![outcome],
            None => vec![self.expire(now_ms).await, self.upload(now_ms).await],
        };
        self.clean_up(now_ms).await;
        let has_advanced = outcomes.contains(&Ok(true));
        let failure = outcomes.into_iter().find_map(Result::err);
        Step {
            has_advanced,
            failure: failure.or_else(|| self.cleanup_failure.clone()),
        }
    }

    /// Begins or ends tiering. `None` if it goes on.
    async fn change_phase(&mut self) -> Option<Result<bool, String>> {
        let (replica, old) = (&self.replica, self.replica.log().remote());
        let local_start = replica.log().log_start_offset();
        let must_end = |remote: &RemoteLog| {
            let tiering = replica.config().tiering;
            // The controller has required remote.log.delete.on.disable, which may be gone again.
            !tiering.is_enabled || (tiering.is_copy_disabled && remote.extents.is_empty())
        };
        let next = match old.as_deref() {
            Some(remote) if remote.phase == Phase::Active => {
                // Outdated metadata could be from before tiering began.
                if !(must_end(remote) && replica.refresh_config().await && must_end(remote)) {
                    return None;
                }
                RemoteLog {
                    phase: Phase::Deleting,
                    start_offset: local_start,
                    start_position: remote.end_position,
                    extents: Vec::new(),
                    ..remote.clone()
                }
            }
            Some(remote) if remote.phase == Phase::Deleting => {
                self.cleanups.clear();
                self.cleanup_failure = None;
                let folder = Folder::of(replica.key(), remote).path();
                if let Err(reason) = self.shared.access.store.delete_all(&folder).await {
                    return Some(Err(reason));
                }
                RemoteLog {
                    phase: Phase::Off,
                    ..remote.clone()
                }
            }
            _ if !replica.config().tiering.uploads() => return Some(Ok(false)),
            off => RemoteLog {
                phase: Phase::Active,
                revision: off.map_or(0, |it| it.revision),
                generation: random_id(),
                start_offset: local_start,
                end_offset: local_start,
                start_position: 0,
                end_position: 0,
                extents: Vec::new(),
            },
        };
        Some(Ok(replica.propose(next).await))
    }

    async fn expire(&mut self, now_ms: i64) -> Result<bool, String> {
        let (log, config) = (self.replica.log(), self.replica.config());
        let Some(remote) = log.active_remote() else {
            return Ok(false);
        };
        let local_max_timestamp = match config.ages_by_newest_record {
            true => max_timestamp(log.clone()).await?,
            false => None,
        };
        let retention = Retention {
            config: &config,
            remote: &remote,
            local_bytes: log.bytes_from(remote.end_offset),
            local_max_timestamp,
            now_ms,
        };
        let folder = Folder::of(self.replica.key(), &remote);
        let Some(next) = retention.apply(folder, &self.shared.reader).await? else {
            return Ok(false);
        };
        let position = next.start_position;
        let is_committed = self.replica.propose(next).await;
        match is_committed && self.cleanups.len() < CLEANUPS_MAX {
            true => self.schedule(Cleanup::Expired(remote, position), now_ms),
            false => self.has_orphans = true,
        }
        Ok(is_committed)
    }

    async fn upload(&mut self, now_ms: i64) -> Result<bool, String> {
        let (log, config) = (self.replica.log().clone(), self.replica.config());
        // In this order, a local start that the state has allowed cannot seem to lie after its end.
        let local_start = log.log_start_offset();
        let Some(remote) = log.active_remote() else {
            return Ok(false);
        };
        let mut next = RemoteLog::clone(&remote);
        if next.end_offset < local_start {
            // DeleteRecords has removed these records, or retention before tiering began. The
            // start moves too, since readers would skip a gap without an error.
            next.end_offset = local_start;
            next.start_offset = next.start_offset.max(local_start);
            let is_committed = self.replica.propose(next).await;
            if is_committed && remote.start_offset < local_start {
                let folder = Folder::of(self.replica.key(), &remote).path();
                logging::warn!(
                    %folder,
                    from = remote.start_offset,
                    to = local_start,
                    "the log start offset of a tiered partition has moved, since retention had \
                     removed these records from its new leader before tiering began"
                );
            }
            return Ok(is_committed);
        }
        let due_to = log.settled_offset(oldest_local_ms(&config, now_ms));
        let offsets = next.end_offset..due_to.min(self.replica.last_stable_offset());
        if offsets.is_empty() || !config.tiering.uploads() {
            return Ok(false);
        }
        let shared = Arc::clone(&self.shared);
        let permit = shared.uploads.acquire().await;
        let sizes = shared.sizes;
        let read = blocking::run(move || Object::read(&log, offsets, sizes)).await;
        let object = match read.map_err(|error| error.to_string())? {
            Ok(object) if object.end_offset > next.end_offset => object,
            Ok(_) | Err(ReadError::OffsetOutOfRange { .. }) => return Ok(false),
            Err(error) => return Err(error.to_string()),
        };
        let had_orphans = std::mem::replace(&mut self.has_orphans, true);
        self.put(object, &mut next, now_ms).await?;
        drop(permit);
        let is_committed = self.replica.propose(next).await;
        if is_committed {
            self.has_orphans = false;
            if had_orphans {
                self.next_sweep_ms = now_ms;
            }
        }
        Ok(is_committed)
    }

    /// Stores the object and the pages that it completes, and adds it to `remote`.
    async fn put(&self, object: Object, remote: &mut RemoteLog, now_ms: i64) -> Result<(), String> {
        let extent = Extent {
            level: 0,
            id: random_id(),
            base_offset: std::mem::replace(&mut remote.end_offset, object.end_offset),
            end_offset: object.end_offset,
            position: remote.end_position,
            bytes: object.batch_bytes as u64,
            index_bytes: (object.content.len() - object.batch_bytes) as u32,
            max_timestamp: object.max_timestamp,
            uploaded_ms: now_ms,
        };
        if extent.bytes == 0 {
            return Ok(());
        }
        remote.end_position = extent.end_position();
        let pages = tree::append(&mut remote.extents, extent, self.shared.sizes.fan_out);
        let folder = Folder::of(self.replica.key(), remote);
        let Access { store, status, .. } = &self.shared.access;
        for (extent, content) in [(extent, object.content)].into_iter().chain(pages) {
            let bytes = content.len() as u64;
            store.put(&folder.name(&extent), content).await?;
            status.uploaded_bytes.add(bytes);
        }
        Ok(())
    }

    /// Readers on other replicas may still use an earlier state, so a cleanup waits. After a
    /// failure it does not, since only its success ends the alert.
    fn schedule(&mut self, cleanup: Cleanup, now_ms: i64) {
        let delay_ms = match (&cleanup, &self.cleanup_failure) {
            (Cleanup::Sweep(_), Some(_)) => 0,
            _ => self.replica.config().tiering.delete_delay_ms,
        };
        let due_ms = now_ms.saturating_add(delay_ms);
        self.cleanups.push_back((due_ms, cleanup));
    }

    async fn clean_up(&mut self, now_ms: i64) {
        let has_sweep = (self.cleanups.iter()).any(|(_, it)| matches!(it, Cleanup::Sweep(_)));
        if !has_sweep
            && now_ms >= self.next_sweep_ms
            && let Some(remote) = self.replica.log().active_remote()
        {
            self.next_sweep_ms = now_ms.saturating_add(SWEEP_INTERVAL_MS);
            self.schedule(Cleanup::Sweep(remote), now_ms);
        }
        while let Some((_, cleanup)) = self.cleanups.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
            let (shared, is_sweep) = (&self.shared, matches!(cleanup, Cleanup::Sweep(_)));
            let _permit = match is_sweep {
                true => Some(shared.sweeps.acquire().await),
                false => None,
            };
            let folder = Folder::of(self.replica.key(), cleanup.state());
            let run = cleanup.run(folder, &*shared.access.store, &shared.reader);
            let failure = match run.await {
                Ok(missing) => missing.first().map(|name| {
                    let count = missing.len();
                    format!("{count} of its objects are missing, the first of them {name}")
                }),
                Err(reason) => Some(reason),
            };
            if failure.is_some() {
                self.next_sweep_ms = now_ms;
            }
            if failure.is_some() || is_sweep {
                self.cleanup_failure = failure;
            }
        }
    }
}

/// The search may read from the disk.
async fn max_timestamp(log: LogReader) -> Result<Option<i64>, String> {
    let search = blocking::run(move || log.max_timestamp(log.log_end_offset()));
    let found = search.await.map_err(|error| error.to_string())?;
    let found = found.map_err(|error| error.to_string())?;
    Ok(found.map(|it| it.timestamp))
}

/// The active segment is uploaded only if local retention waits for it: if it is older than this.
fn oldest_local_ms(config: &TopicConfig, now_ms: i64) -> i64 {
    match (config.local_retention_bytes(), config.local_retention_ms()) {
        (0, _) => i64::MAX,
        (_, age_ms @ 0..) => now_ms.saturating_sub(age_ms),
        _ => 0,
    }
}
