//! Who may commit and fetch the offsets of a consumer group, and when they expire.

use std::collections::HashSet;

use streamgauge_protocol::error::ErrorCode;

use super::{ConsumerGroup, Member, Partition};

/// The sender of an offset commit.
pub struct Committer<'r> {
    pub member_id: &'r str,
    pub instance_id: Option<&'r str>,
    pub epoch: i32,
}

impl ConsumerGroup {
    pub fn check_commit(
        &self,
        sender: &Committer<'_>,
        api_version: i16,
        partitions: impl Iterator<Item = Partition>,
    ) -> Result<(), ErrorCode> {
        // The sender is an admin client, or a consumer with manually assigned partitions.
        if sender.epoch < 0 && self.is_empty() {
            return Ok(());
        }
        let member = self.member(sender.member_id, sender.instance_id)?;
        if api_version < 9 && !member.is_classic() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        match member.may_commit(sender.epoch, partitions) {
            true => Ok(()),
            false => Err(member.stale_epoch()),
        }
    }

    pub fn check_transactional_commit(
        &self,
        sender: &Committer<'_>,
        partitions: impl Iterator<Item = Partition>,
    ) -> Result<(), ErrorCode> {
        // Producers before KIP-447 send no member id with their commits.
        let is_anonymous = sender.member_id.is_empty() && sender.instance_id.is_none();
        if sender.epoch < 0 && (is_anonymous || self.is_empty()) {
            return Ok(());
        }
        let member = self.member(sender.member_id, sender.instance_id)?;
        match member.may_commit(sender.epoch, partitions) {
            true => Ok(()),
            false => Err(member.stale_epoch()),
        }
    }

    /// Validates the member epoch of an OffsetFetch. Non-members send a negative epoch and pass.
    pub fn check_fetch(&self, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        if epoch < 0 {
            return Ok(());
        }
        let member = self.member(member_id, None)?;
        match member.assignment.epoch == epoch {
            true => Ok(()),
            false => Err(member.stale_epoch()),
        }
    }

    pub fn subscribed_topics(&self) -> HashSet<&str> {
        let names = self.members.values().flat_map(|it| &it.subscription.topics);
        let patterns = self.patterns.values().filter(|_| !self.is_empty());
        names
            .chain(patterns.flat_map(|it| &it.topics))
            .map(String::as_str)
            .collect()
    }

    /// When the group became empty, if it is. Offset retention counts from this time, even for
    /// offsets that were committed earlier.
    pub fn empty_since_ms(&self) -> Option<i64> {
        self.is_empty().then_some(self.target_ms)
    }
}

impl Member {
    /// Whether the member may commit `partitions` at `epoch`. A commit can race with the heartbeat
    /// that raises the epoch, so an older epoch is valid for partitions held since then (KIP-1251).
    fn may_commit(&self, epoch: i32, mut partitions: impl Iterator<Item = Partition>) -> bool {
        let own = &self.assignment;
        let has_held = |partition| {
            let since = own
                .assigned
                .get(&partition)
                .or(own.revoking.get(&partition));
            since.is_some_and(|since| *since <= epoch)
        };
        epoch == own.epoch || epoch < own.epoch && !self.is_classic() && partitions.all(has_held)
    }

    fn stale_epoch(&self) -> ErrorCode {
        match self.is_classic() {
            true => ErrorCode::IllegalGeneration,
            false => ErrorCode::StaleMemberEpoch,
        }
    }
}
