//! Keeps a partition's manifest at its committed state, and notices if the log has gone back.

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

/// The author of all leaders that have not compared the log with the store's manifests yet. As they
/// share it, [`Lineage::since`] stays where the log may have left the store's history, however many
/// of them commit. No manifest has this author.
pub const UNCHECKED: u64 = u64::MAX;

pub struct Publisher {
    /// See [`Lineage::author`].
    author: u64,
    /// A listing has shown only predecessors of the log's state.
    is_checked: bool,
    /// While this is set, `listed` has the partition's manifests, and the store is not asked.
    published: Option<Version>,
    listed: Vec<manifest::Listed>,
    replaced: Replaced,
    /// The error of the last attempt, if it found the store on hold.
    hold: Option<String>,
    /// The times at which that error is repeated without a request.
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

    /// Fails while the store was on hold, and it is too early to call [`Self::publish`] again.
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

    /// Makes the next call of [`Self::publish`] look at the store in any case.
    pub fn forget(&mut self) {
        self.published = None;
    }

    /// Returns whether a restore takes this state or a later one.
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

    /// The state to publish. One of [`UNCHECKED`] is first committed again with this author.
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

    /// The store has a state that this log does not know. Unless it is that of a later leader, the
    /// log has gone back: the store is put on hold, and the log's states continue after that one.
    async fn overtake<R: Replica + Sync>(
        &self,
        replica: &R,
        fence: Fence<'_>,
        remote: &RemoteLog,
        foreign: &manifest::Listed,
    ) -> Result<(), String> {
        // This changes nothing, and commits only if the state was the latest during the listing.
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
        // After a failure, the next step finds the manifest again.
        replica.propose(next).await;
        Ok(())
    }
}
