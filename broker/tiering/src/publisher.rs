//! Publishes a partition's committed state as its manifest, and detects a log that was rolled back.

use std::ops::Range;
use std::time::Duration;

use streamgauge_process::backoff::Backoff;
use streamgauge_process::logging;
use streamgauge_storage::log::remote::{Lineage, Phase, RemoteLog};

use crate::epochs::{Fence, Marker};
use crate::manifest::{self, Manifest, Version};
use crate::phases::is_incomplete;
use crate::replaced::Replaced;
use crate::replica::Replica;

const HOLD_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(1), Duration::from_secs(300)).retrying_at_once();

/// The author id shared by all leaders that have not yet compared the log with the store's
/// manifests. Sharing it keeps [`Lineage::since`] at the point where the log may have diverged from
/// the store's history, however many of them commit. No manifest has this author.
pub const UNCHECKED: u64 = u64::MAX;

pub struct Publisher {
    /// See [`Lineage::author`].
    author: u64,
    /// True once a listing of the manifests has shown only predecessors of the log's state.
    is_checked: bool,
    /// The last published version. While it is set, `listed` caches the partition's manifests, and
    /// the store is not listed again.
    published: Option<Version>,
    listed: Vec<manifest::Listed>,
    replaced: Replaced,
    /// The error of the last attempt, if it found the store on hold.
    hold: Option<String>,
    /// The backoff period, during which `check_hold` returns `hold` without a request to the store.
    pause_ms: Range<i64>,
    backoff: Backoff,
}

impl Publisher {
    pub fn new(author: u64) -> Self {
        Self {
            author,
            is_checked: false,
            published: None,
            listed: Vec::new(),
            replaced: Replaced::default(),
            hold: None,
            pause_ms: 0..0,
            backoff: HOLD_BACKOFF,
        }
    }

    /// The author of the next state.
    pub fn author(&self) -> u64 {
        match self.is_checked {
            true => self.author,
            false => UNCHECKED,
        }
    }

    /// Fails if the store was found on hold and the backoff for retrying [`Self::publish`] has not
    /// ended.
    pub fn check_hold(&mut self, now_ms: i64) -> Result<(), String> {
        match &self.hold {
            Some(reason) if self.pause_ms.contains(&now_ms) => return Err(reason.clone()),
            Some(_) => {
                let delay_ms = self.backoff.next_wait_ms();
                self.pause_ms = now_ms..now_ms.saturating_add(delay_ms);
            }
            None => self.backoff.reset(),
        }
        self.hold = None;
        Ok(())
    }

    /// Makes the next call of [`Self::publish`] list the store's manifests instead of using the
    /// cache.
    pub fn forget(&mut self) {
        self.published = None;
    }

    /// Uploads the manifest of `remote` if needed. Returns whether a restore would now get this
    /// state or a later one.
    pub async fn publish<R: Replica + Sync>(
        &mut self,
        replica: &R,
        fence: Fence<'_>,
        remote: &RemoteLog,
    ) -> Result<bool, String> {
        let key = replica.key();
        if self.published == Some(Version::of(remote)) {
            return Ok(true);
        }
        if remote.phase == Phase::Off || is_incomplete(remote, replica.last_stable_offset()) {
            return Ok(false);
        }
        let mut listed = match self.published.take() {
            Some(_) => std::mem::take(&mut self.listed),
            None => manifest::list(fence.store, key).await?,
        };
        let (mut foreign, mut newest) = (None, None);
        for other in listed.iter().filter(|it| it.epoch == fence.epoch) {
            if remote
                .lineage
                .excludes(other.version.sequence, other.author)
            {
                foreign = foreign.max(Some(other));
            }
            newest = newest.max(Some(other.version));
        }
        if let Some(foreign) = foreign {
            self.overtake(replica, fence, remote, foreign).await?;
            return Ok(false);
        }
        let markers = fence.check().await?;
        self.is_checked = true;
        if let Err(reason) = markers.check_not_held(fence.epoch) {
            self.hold = Some(reason.clone());
            return Err(reason);
        }
        if !markers.has(fence.epoch, Marker::Active) {
            return Ok(false);
        }
        let Some(remote) = self.with_author(replica, remote).await else {
            return Ok(false);
        };
        let version = Version::of(&remote);
        if newest < Some(version) {
            let manifest = Manifest {
                leader_epoch: replica.leader_epoch(),
                remote,
            };
            let name = manifest.put(fence.store, fence.epoch, key).await?;
            listed.extend(manifest::parse(name));
        }
        self.published = Some(version);
        let earlier = listed.iter().filter(|it| it.epoch < fence.epoch);
        if let Some(replaced) = earlier.max().filter(|_| newest.is_none()) {
            logging::warn!(
                manifest = replaced.name,
                "a new partition replaces the manifest of one that was not restored; the objects \
                 of that one stay until the topic is deleted"
            );
        }
        self.listed = listed;
        Ok(true)
    }

    /// Deletes the manifests that were replaced at least `delay_ms` ago.
    pub async fn delete_replaced(
        &mut self,
        fence: Fence<'_>,
        delay_ms: i64,
        now_ms: i64,
    ) -> Result<(), String> {
        let older = self
            .listed
            .iter()
            .filter(|it| (it.epoch, Some(it.version)) < (fence.epoch, self.published));
        let due = self
            .replaced
            .due(older.map(|it| it.name.clone()), delay_ms, now_ms);
        fence.delete(due.clone()).await?;
        self.listed.retain(|it| !due.contains(&it.name));
        Ok(())
    }

    /// Returns the state to publish. If its author is [`UNCHECKED`], it is first committed again
    /// with this leader as its author.
    async fn with_author<R: Replica + Sync>(
        &self,
        replica: &R,
        remote: &RemoteLog,
    ) -> Option<RemoteLog> {
        if remote.lineage.author != UNCHECKED {
            return Some(remote.clone());
        }
        let lineage = remote.lineage.next(self.author);
        let next = RemoteLog {
            lineage,
            ..remote.clone()
        };
        if !replica.propose(next).await {
            return None;
        }
        let current = replica.log().remote()?;
        let is_complete = !is_incomplete(&current, replica.last_stable_offset());
        (current.lineage == lineage && is_complete).then(|| RemoteLog::clone(&current))
    }

    /// Handles a `foreign` manifest, which is not in this log's history. Unless a later leader
    /// wrote it, the log was rolled back, so this puts the store on hold and continues the log's
    /// sequence after the manifest's.
    async fn overtake<R: Replica + Sync>(
        &self,
        replica: &R,
        fence: Fence<'_>,
        remote: &RemoteLog,
        foreign: &manifest::Listed,
    ) -> Result<(), String> {
        // Propose the same state as a no-op, which commits only if it was the latest during the
        // listing.
        if !replica.propose(remote.clone()).await {
            return Ok(());
        }
        fence.hold().await?;
        logging::warn!(
            manifest = foreign.name,
            "the remote store has a later state of a partition than its log; the store is on hold"
        );
        let Some(current) = replica.log().remote() else {
            return Ok(());
        };
        let last = foreign.version.sequence.max(current.lineage.sequence);
        let sequence = last.saturating_add(1);
        let next = RemoteLog {
            lineage: Lineage {
                sequence,
                author: self.author,
                since: sequence,
            },
            ..RemoteLog::clone(&current)
        };
        // Ignore a failure: the next step finds the manifest again, and retries.
        replica.propose(next).await;
        Ok(())
    }
}
