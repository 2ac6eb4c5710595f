//! Keeps a partition's manifest at its committed state, and notices if the log has gone back.

use streamgauge_process::logging;
use streamgauge_storage::log::remote::{Lineage, Phase, RemoteLog};

use crate::epochs::Fence;
use crate::manifest::{self, Manifest, Version};
use crate::phases::is_incomplete;
use crate::replica::Replica;

pub struct Publisher {
    /// See [`Lineage::author`].
    author: u64,
    published: Option<Version>,
}

impl Publisher {
    pub fn new(author: u64) -> Self {
        Self {
            author,
            published: None,
        }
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
        let (key, version) = (replica.key(), Version::of(remote));
        if self.published == Some(version) {
            return Ok(true);
        }
        if remote.phase == Phase::Off || is_incomplete(remote, replica.last_stable_offset()) {
            return Ok(false);
        }
        let mut listed = manifest::list(fence.store, key).await?;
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
        if !fence.may_publish().await? {
            return Ok(false);
        }
        if newest < Some(version) {
            let manifest = Manifest {
                leader_epoch: replica.leader_epoch(),
                remote: remote.clone(),
            };
            manifest.put(fence.store, fence.epoch, key).await?;
        }
        self.published = Some(version);
        listed.retain(|it| (it.epoch, it.version) < (fence.epoch, version));
        let older = Vec::from_iter(listed.into_iter().map(|it| it.name));
        fence.delete(older).await?;
        Ok(true)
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
