//! One group of the consumer protocol (KIP-848), in which the coordinator assigns the partitions.
//!
//! ```text
//! members or topics change -> group epoch + 1 -> new target assignment (`target.rs`)
//!   -> at its heartbeat, each member first revokes, then takes what is free (`reconcile.rs`)
//! ```
//!
//! All persistent state changes through [`ConsumerGroup::replay`]. A failover may keep only a
//! prefix of the records of one decision. That is safe, because the old owner's record releases a
//! partition before the new owner's record takes it, and the target is checked again after loading.

mod assignor;
mod classic;
mod describe;
mod heartbeat;
mod migration;
mod offsets;
mod reconcile;
pub mod records;
#[cfg(test)]
mod simulation;
mod target;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::config::ConsumerConfig;
pub use assignor::Assignor;
pub use heartbeat::{Heartbeat, HeartbeatReply, Refusal, Resolved, Timeouts};
pub use offsets::Committer;
use records::{Assignment, ConsumerRecord, MemberState, Subscription};

/// A topic id and a partition index.
pub type Partition = (Uuid, i32);
pub type Partitions = BTreeSet<Partition>;

/// The memory limit for the subscriptions of one group.
const SUBSCRIPTION_BYTES_MAX: usize = 32 << 20;
/// The memory charged per member besides its subscription, assuming the longest member id.
const MEMBER_BYTES: usize = 1_536;

#[derive(Debug)]
pub struct ConsumerGroup {
    config: ConsumerConfig,
    epoch: i32,
    /// The group epoch that the members' targets belong to.
    target_epoch: i32,
    /// When the target assignment was computed.
    target_ms: i64,
    members: BTreeMap<String, Member>,
    /// Member ids by instance id.
    instances: HashMap<String, String>,
    /// The id of the member that owns each partition, including those it is still revoking.
    owners: HashMap<Partition, String>,
    patterns: BTreeMap<String, Pattern>,
    /// The catalog version at the last check of the target assignment. Reset to `None` when a
    /// subscription or pattern changes.
    checked_version: Option<u64>,
    subscription_bytes: usize,
    /// A lower bound on the members' next deadline. `tick` recomputes the exact value.
    wakeup_ms: i64,
    /// The records that have been applied, and that the coordinator has yet to append.
    written: Vec<ConsumerRecord>,
}

#[derive(Debug, Default)]
struct Member {
    subscription: Subscription,
    assignment: Assignment,
    target: Partitions,
    /// When the member's session timer was last restarted.
    heard_ms: i64,
    session_deadline_ms: i64,
    /// The deadline for revoking partitions or, for a classic member, for joining or syncing.
    rebalance_deadline_ms: Option<i64>,
}

/// The topics that a regular expression matches.
#[derive(Debug)]
struct Pattern {
    topics: BTreeSet<String>,
    /// The catalog version and time at which the pattern was resolved. `None` after a failover.
    resolved: Option<(u64, i64)>,
}

impl ConsumerGroup {
    pub fn new(config: ConsumerConfig) -> Self {
        Self {
            config,
            epoch: 0,
            target_epoch: 0,
            target_ms: 0,
            members: BTreeMap::new(),
            instances: HashMap::new(),
            owners: HashMap::new(),
            patterns: BTreeMap::new(),
            checked_version: None,
            subscription_bytes: 0,
            wakeup_ms: i64::MAX,
            written: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// When [`tick`](Self::tick) is next needed. The time may be early, never late.
    pub fn next_deadline(&self) -> i64 {
        self.wakeup_ms
    }

    /// Returns the records written since the last call, for the coordinator to append.
    pub fn take_records(&mut self) -> Vec<ConsumerRecord> {
        std::mem::take(&mut self.written)
    }

    /// Applies a record. After compaction, the records of a member may come in any order.
    pub fn replay(&mut self, record: &ConsumerRecord, now_ms: i64) {
        match record {
            ConsumerRecord::Epoch(epoch) => self.epoch = epoch.unwrap_or_default(),
            ConsumerRecord::TargetEpoch(value) => {
                (self.target_epoch, self.target_ms) = value.unwrap_or_default()
            }
            ConsumerRecord::Subscription(id, Some(subscription)) => {
                self.subscribe(id, (**subscription).clone(), now_ms);
            }
            ConsumerRecord::Target(id, Some(target)) => {
                self.member_mut(id, now_ms).target.clone_from(target);
            }
            ConsumerRecord::Assignment(id, Some(assignment)) => {
                self.assign(id, assignment.clone(), now_ms);
            }
            // A member's first tombstone removes it. The other two exist only for log compaction.
            ConsumerRecord::Subscription(id, None)
            | ConsumerRecord::Target(id, None)
            | ConsumerRecord::Assignment(id, None) => {
                if self.members.contains_key(id) {
                    self.assign(id, Assignment::default(), now_ms);
                    self.subscribe(id, Subscription::default(), now_ms);
                    self.members.remove(id);
                }
            }
            ConsumerRecord::Pattern(pattern, topics) => {
                self.checked_version = None;
                let Some(topics) = topics.clone() else {
                    return drop(self.patterns.remove(pattern));
                };
                let resolved = None;
                self.patterns
                    .insert(pattern.clone(), Pattern { topics, resolved });
            }
        }
    }

    /// Returns the member with this id, first creating it with a fresh session if necessary.
    fn member_mut(&mut self, id: &str, now_ms: i64) -> &mut Member {
        let deadline_ms = now_ms.saturating_add(self.config.timeouts.session_ms.into());
        self.members.entry(id.to_owned()).or_insert_with(|| {
            self.wakeup_ms = self.wakeup_ms.min(deadline_ms);
            Member {
                heard_ms: now_ms,
                session_deadline_ms: deadline_ms,
                ..Member::default()
            }
        })
    }

    fn subscribe(&mut self, id: &str, new: Subscription, now_ms: i64) {
        let (instance, bytes) = (new.instance_id.clone(), new.held_bytes());
        let classic_timeout_ms = new.classic.as_ref().map(|it| it.session_timeout_ms);
        let old = std::mem::replace(&mut self.member_mut(id, now_ms).subscription, new);
        self.subscription_bytes = self.subscription_bytes + bytes - old.held_bytes();
        if let Some(instance) = &old.instance_id
            && self.instances.get(instance).is_some_and(|it| it == id)
        {
            self.instances.remove(instance);
        }
        self.instances
            .extend(instance.map(|instance| (instance, id.to_owned())));
        if let Some(timeout_ms) = classic_timeout_ms {
            self.restart_session(id, timeout_ms, now_ms);
        }
        self.checked_version = None;
    }

    fn assign(&mut self, id: &str, new: Assignment, now_ms: i64) {
        let held = Vec::from_iter(new.held().copied());
        let old = std::mem::replace(&mut self.member_mut(id, now_ms).assignment, new);
        for partition in old.held() {
            if self.owners.get(partition).is_some_and(|owner| owner == id) {
                self.owners.remove(partition);
            }
        }
        self.owners
            .extend(held.into_iter().map(|partition| (partition, id.to_owned())));
    }

    fn write(&mut self, record: ConsumerRecord, now_ms: i64) {
        self.replay(&record, now_ms);
        self.written.push(record);
    }

    fn restart_session(&mut self, id: &str, timeout_ms: i32, now_ms: i64) {
        if let Some(member) = self.members.get_mut(id) {
            member.heard_ms = now_ms;
            member.session_deadline_ms = now_ms.saturating_add(timeout_ms.into());
            self.wakeup_ms = self.wakeup_ms.min(member.session_deadline_ms);
        }
    }

    /// Starts the member's rebalance timer if `is_running`, or else stops it. A timer that is
    /// already running keeps its deadline.
    fn time_rebalance(&mut self, id: &str, is_running: bool, now_ms: i64) {
        if let Some(member) = self.members.get_mut(id) {
            let timeout_ms = member.subscription.rebalance_timeout_ms;
            let deadline_ms = member.rebalance_deadline_ms.take();
            let deadline_ms = deadline_ms.unwrap_or(now_ms.saturating_add(timeout_ms.into()));
            if is_running {
                member.rebalance_deadline_ms = Some(deadline_ms);
                self.wakeup_ms = self.wakeup_ms.min(deadline_ms);
            }
        }
    }

    /// Fences the members whose session or rebalance timeout has expired.
    pub fn tick(&mut self, now_ms: i64) {
        let expired = self
            .members
            .iter()
            .filter(|(_, it)| it.deadline() <= now_ms);
        for id in Vec::from_iter(expired.map(|(id, _)| id.clone())) {
            self.remove(&id, now_ms);
        }
        let deadlines = self.members.values().map(Member::deadline);
        self.wakeup_ms = deadlines.min().unwrap_or(i64::MAX);
    }

    /// Removes a member. The new target is computed at the next heartbeat of another member.
    fn remove(&mut self, id: &str, now_ms: i64) {
        self.erase(id, now_ms);
        self.raise_epoch(now_ms);
        if self.is_empty() {
            self.write(
                ConsumerRecord::TargetEpoch(Some((self.epoch, now_ms))),
                now_ms,
            );
        }
    }

    fn erase(&mut self, id: &str, now_ms: i64) {
        self.write(ConsumerRecord::Assignment(id.to_owned(), None), now_ms);
        self.write(ConsumerRecord::Target(id.to_owned(), None), now_ms);
        self.write(ConsumerRecord::Subscription(id.to_owned(), None), now_ms);
    }

    /// Writes the tombstones of the whole group.
    pub fn delete(&mut self, now_ms: i64) {
        for id in Vec::from_iter(self.members.keys().cloned()) {
            self.erase(&id, now_ms);
        }
        for pattern in Vec::from_iter(self.patterns.keys().cloned()) {
            self.write(ConsumerRecord::Pattern(pattern, None), now_ms);
        }
        self.write(ConsumerRecord::TargetEpoch(None), now_ms);
        self.write(ConsumerRecord::Epoch(None), now_ms);
    }

    /// Looks up a member. If `instance` is given, the member must hold that instance id.
    fn member(&self, id: &str, instance: Option<&str>) -> Result<&Member, ErrorCode> {
        match instance.map(|instance| self.instances.get(instance)) {
            Some(None) => Err(ErrorCode::UnknownMemberId),
            Some(Some(holder)) if holder != id => Err(ErrorCode::FencedInstanceId),
            _ => self.members.get(id).ok_or(ErrorCode::UnknownMemberId),
        }
    }

    /// Whether the group stays within its size and memory limits if it adds `subscription` and
    /// drops the subscription of `replaced`.
    fn has_room(&self, replaced: Option<&Member>, subscription: &Subscription) -> bool {
        let freed = replaced.map_or(0, |member| member.subscription.held_bytes());
        let size = self.members.len() + usize::from(replaced.is_none());
        let bytes = self.subscription_bytes - freed + subscription.held_bytes();
        (replaced.is_some() || size <= self.config.group_size_max)
            && bytes + size * MEMBER_BYTES <= SUBSCRIPTION_BYTES_MAX
    }

    /// Gives the partitions of a static member to its successor, which starts at epoch 0.
    fn hand_over(&mut self, from: &str, to: &str, now_ms: i64) {
        let Some(old) = self.members.get(from) else {
            return;
        };
        let (target, assignment) = (old.target.clone(), old.assignment.restarted(0));
        let subscription = Box::new(old.subscription.clone());
        self.erase(from, now_ms);
        self.write(
            ConsumerRecord::Subscription(to.to_owned(), Some(subscription)),
            now_ms,
        );
        self.write(ConsumerRecord::Target(to.to_owned(), Some(target)), now_ms);
        let record = ConsumerRecord::Assignment(to.to_owned(), Some(assignment));
        self.write(record, now_ms);
    }

    fn update_subscription(&mut self, id: &str, subscription: Subscription, now_ms: i64) {
        let old = self.members.get(id).map(|member| &member.subscription);
        if old == Some(&subscription) {
            return;
        }
        if old.is_none_or(|old| {
            old.topics != subscription.topics || old.pattern != subscription.pattern
        }) {
            self.raise_epoch(now_ms);
        }
        let record = ConsumerRecord::Subscription(id.to_owned(), Some(subscription.into()));
        self.write(record, now_ms);
    }
}

impl Member {
    fn deadline(&self) -> i64 {
        let rebalance_ms = self.rebalance_deadline_ms.unwrap_or(i64::MAX);
        self.session_deadline_ms.min(rebalance_ms)
    }

    fn is_classic(&self) -> bool {
        self.subscription.classic.is_some()
    }

    fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.assignment.state == MemberState::Stable && self.assignment.epoch == epoch
    }
}
