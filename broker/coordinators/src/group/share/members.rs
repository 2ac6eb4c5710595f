//! One share group. Members use heartbeats to join, subscribe, receive their partitions and leave.
//! A refused heartbeat changes nothing, and an unchanged one writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::TopicName;
use streamgauge_protocol::messages::share_group_describe_response::{
    self as described, DescribedGroup, TopicPartitions,
};
use uuid::Uuid;

use super::assignor::{self, Pools};
use super::partitions::KnownPartitions;
use super::records::{Assignment, Part, Subscription};
use crate::group::consumer::{Partitions, Refusal};
use crate::group::coordinator::text;
use crate::group::topics::Catalog;

pub const JOIN_EPOCH: i32 = 0;
pub const LEAVE_EPOCH: i32 = -1;
/// The memory limit for the subscriptions of one group.
const SUBSCRIPTION_BYTES_MAX: usize = 32 << 20;

/// The broker's settings for all share groups.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub group_size_max: usize,
    /// The session timeout of members that have not yet sent this coordinator a heartbeat.
    pub session_timeout_ms: i32,
    /// How long a group without members and without state is kept.
    pub retention_ms: i64,
}

/// The content of a heartbeat, and the group's settings. `None` means that a field is unchanged.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    pub member_id: String,
    pub member_epoch: i32,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: Option<BTreeSet<String>>,
    pub session_timeout_ms: i32,
    pub assignment_interval_ms: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub epoch: i32,
    /// The assigned partitions, or `None` if the member has already received them.
    pub assignment: Option<Partitions>,
    /// True if the targets are out of date or a store job is running, so the assignment may change.
    pub is_provisional: bool,
}

#[derive(Debug)]
pub struct ShareGroup {
    limits: Limits,
    epoch: i32,
    /// The group epoch that the members' targets belong to.
    target_epoch: i32,
    members: BTreeMap<String, Member>,
    pub known: KnownPartitions,
    /// The catalog version for which the targets were computed. `None` after any other change.
    checked_version: Option<u64>,
    /// The targets are not computed again before this time.
    assignable_ms: i64,
    /// A lower bound on the next session expiry. `expire_members` recomputes the exact value.
    wakeup_ms: i64,
    empty_since_ms: i64,
    /// The records that have been applied, and that the coordinator has yet to append.
    pub written: Vec<Part>,
}

#[derive(Debug, Default)]
struct Member {
    subscription: Subscription,
    assignment: Assignment,
    target: Partitions,
    session_deadline_ms: i64,
}

impl ShareGroup {
    pub fn new(limits: Limits, now_ms: i64) -> Self {
        Self {
            limits,
            epoch: 0,
            target_epoch: 0,
            members: BTreeMap::new(),
            known: KnownPartitions::default(),
            checked_version: None,
            assignable_ms: i64::MIN,
            wakeup_ms: i64::MAX,
            empty_since_ms: now_ms,
            written: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    /// Applies a record. After compaction, the records of a member may come in any order.
    pub fn replay(&mut self, part: Part, now_ms: i64) {
        match part {
            Part::Epoch(epoch) => self.epoch = epoch.unwrap_or_default(),
            Part::Subscription(id, Some(subscription)) => {
                self.member_mut(id, now_ms).subscription = subscription;
            }
            Part::Subscription(id, None) => drop(self.members.remove(&id)),
            Part::Assignment(id, Some(assignment)) => {
                let member = self.member_mut(id, now_ms);
                member.target.clone_from(&assignment.partitions);
                member.assignment = assignment;
            }
            // This tombstone exists only for log compaction.
            Part::Assignment(_, None) => {}
            Part::Topics(topics) => self.known.topics = topics.unwrap_or_default(),
        }
    }

    /// Called when all of the log has been replayed.
    pub fn loaded(&mut self, now_ms: i64) {
        self.target_epoch = self.epoch;
        self.known.loaded(now_ms);
    }

    /// Returns the member with this id, first creating it with a fresh session if necessary.
    fn member_mut(&mut self, id: String, now_ms: i64) -> &mut Member {
        let deadline_ms = now_ms.saturating_add(self.limits.session_timeout_ms.into());
        self.members.entry(id).or_insert_with(|| {
            self.wakeup_ms = self.wakeup_ms.min(deadline_ms);
            Member {
                session_deadline_ms: deadline_ms,
                ..Member::default()
            }
        })
    }

    pub fn write(&mut self, part: Part, now_ms: i64) {
        self.replay(part.clone(), now_ms);
        self.written.push(part);
    }

    pub fn heartbeat(
        &mut self,
        request: Heartbeat,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<Accepted, Refusal> {
        self.check_sender(&request)?;
        if request.member_epoch == LEAVE_EPOCH {
            self.remove(request.member_id, now_ms);
            return Ok(Accepted {
                epoch: LEAVE_EPOCH,
                assignment: None,
                is_provisional: false,
            });
        }
        self.subscribe(&request, catalog, now_ms)?;
        self.update_targets(catalog, request.assignment_interval_ms, now_ms);

        let (id, epoch) = (request.member_id, self.target_epoch);
        let deadline_ms = now_ms.saturating_add(request.session_timeout_ms.into());
        self.wakeup_ms = self.wakeup_ms.min(deadline_ms);
        let member = self.member_mut(id.clone(), now_ms);
        member.session_deadline_ms = deadline_ms;
        // Clients send all fields after an error, so resend the assignment if `topics` is set.
        let is_needed = request.member_epoch != epoch || request.topics.is_some();
        let assignment = is_needed.then(|| member.target.clone());
        if member.assignment.epoch != epoch {
            let told = Assignment {
                epoch,
                previous_epoch: request.member_epoch,
                partitions: member.target.clone(),
            };
            self.write(Part::Assignment(id, Some(told)), now_ms);
        }
        Ok(Accepted {
            epoch,
            assignment,
            is_provisional: self.checked_version != Some(catalog.version()) || self.known.is_busy(),
        })
    }

    fn check_sender(&self, request: &Heartbeat) -> Result<(), Refusal> {
        let (id, epoch) = (&request.member_id, request.member_epoch);
        let size_max = self.limits.group_size_max;
        match self.members.get(id).map(|member| &member.assignment) {
            None if epoch != JOIN_EPOCH => Err(Refusal(
                ErrorCode::UnknownMemberId,
                format!("member {id} is not in the group; it may have been removed"),
            )),
            None if self.members.len() >= size_max => Err(Refusal(
                ErrorCode::GroupMaxSizeReached,
                format!("the share group has {size_max} members, which is group.share.max.size"),
            )),
            Some(told) if epoch > 0 && epoch != told.epoch && epoch != told.previous_epoch => {
                let message = format!("the member epoch is {}, not {epoch}; rejoin", told.epoch);
                Err(Refusal(ErrorCode::FencedMemberEpoch, message))
            }
            _ => Ok(()),
        }
    }

    fn subscribe(
        &mut self,
        request: &Heartbeat,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        let id = &request.member_id;
        let old = self.members.get(id).map(|member| &member.subscription);
        if old.is_some() && request.topics.is_none() && request.rack_id.is_none() {
            return Ok(());
        }
        let topics = request.topics.as_ref().or(old.map(|old| &old.topics));
        let rack_id = request.rack_id.as_ref();
        let new = Subscription {
            rack_id: rack_id.or_else(|| old?.rack_id.as_ref()).cloned(),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
            topics: topics.cloned().unwrap_or_default(),
        };
        if old == Some(&new) {
            return Ok(());
        }
        if old.is_none_or(|old| old.topics != new.topics) {
            self.check_room(id, &new.topics, catalog)?;
            self.raise_epoch(now_ms);
        }
        self.write(Part::Subscription(id.clone(), Some(new)), now_ms);
        Ok(())
    }

    /// Checks that the group stays within its limits if member `id` subscribes to `topics`.
    fn check_room(
        &self,
        id: &str,
        topics: &BTreeSet<String>,
        catalog: &Catalog,
    ) -> Result<(), Refusal> {
        let others = self.members.iter().filter(|(other, _)| *other != id);
        let others = others.flat_map(|(_, member)| &member.subscription.topics);
        let bytes = others.clone().chain(topics).map(|it| topic_bytes(it));
        if bytes.sum::<usize>() > SUBSCRIPTION_BYTES_MAX {
            let message = "the subscriptions of the share group would take more than 32 MiB";
            return Err(Refusal(ErrorCode::GroupMaxSizeReached, message.to_owned()));
        }
        let existing = |name: &String| catalog.topic(name);
        let present = others.filter_map(existing);
        self.known
            .check_room(present, topics.iter().filter_map(existing))
    }

    /// Marks the targets as outdated and raises the group epoch, at most once per computation of
    /// the targets.
    pub fn raise_epoch(&mut self, now_ms: i64) {
        self.checked_version = None;
        if self.epoch <= self.target_epoch {
            let epoch = self.target_epoch.saturating_add(1);
            self.write(Part::Epoch(Some(epoch)), now_ms);
        }
    }

    /// Makes the first heartbeat at or after `at_ms` recompute the targets.
    pub fn reassign_from(&mut self, at_ms: i64) {
        (self.checked_version, self.assignable_ms) = (None, at_ms);
    }

    /// Assigns the partitions that have share state, and starts initialising the others. Returns at
    /// once unless something has changed.
    fn update_targets(&mut self, catalog: &Catalog, interval_ms: i32, now_ms: i64) {
        // Epoch 0 is reserved for joining, so compute the first targets without delay.
        let must_wait = now_ms < self.assignable_ms && self.target_epoch > 0;
        if must_wait || self.checked_version == Some(catalog.version()) {
            return;
        }
        let subscribers = self.subscribers(catalog);
        self.initialize(subscribers.keys().copied(), catalog, now_ms);
        let mut pools = Pools::new();
        for ((id, _), members) in subscribers {
            let pool = pools.entry(members).or_default();
            pool.extend(self.known.ready(id));
        }
        let previous = Vec::from_iter(self.members.values().map(|member| &member.target));
        let targets = assignor::assign(pools, &previous);
        if self.target_epoch == 0 || previous.into_iter().ne(&targets) {
            self.raise_epoch(now_ms);
        }
        for (member, target) in self.members.values_mut().zip(targets) {
            member.target = target;
        }
        self.target_epoch = self.epoch;
        self.checked_version = Some(catalog.version());
        self.assignable_ms = now_ms.saturating_add(interval_ms.into());
    }

    /// The indexes of the members that subscribe to each topic, keyed by topic id and partition
    /// count.
    pub fn subscribers(&self, catalog: &Catalog) -> BTreeMap<(Uuid, i32), Vec<usize>> {
        let mut subscribers: BTreeMap<(Uuid, i32), Vec<usize>> = BTreeMap::new();
        for (at, member) in self.members.values().enumerate() {
            let names = member.subscription.topics.iter();
            for topic in names.filter_map(|name| catalog.topic(name)) {
                subscribers.entry(topic).or_default().push(at);
            }
        }
        subscribers
    }

    fn remove(&mut self, id: String, now_ms: i64) {
        self.write(Part::Assignment(id.clone(), None), now_ms);
        self.write(Part::Subscription(id, None), now_ms);
        self.raise_epoch(now_ms);
        self.empty_since_ms = now_ms;
    }

    /// When [`Self::tick`] is next needed. The time may be early, never late.
    pub fn next_deadline(&self) -> i64 {
        let own_ms = self.wakeup_ms.min(self.expiry_ms());
        own_ms.min(self.known.next_deadline())
    }

    fn expiry_ms(&self) -> i64 {
        match self.is_empty() && self.known.is_empty() {
            true => self.empty_since_ms.saturating_add(self.limits.retention_ms),
            false => i64::MAX,
        }
    }

    pub fn tick(&mut self, catalog: &Catalog, now_ms: i64) {
        self.expire_members(now_ms);
        self.resume_changes(catalog, now_ms);
        if self.expiry_ms() <= now_ms {
            self.erase(now_ms);
        }
    }

    fn expire_members(&mut self, now_ms: i64) {
        let members = self.members.iter();
        let expired = members.filter(|(_, member)| member.session_deadline_ms <= now_ms);
        for id in Vec::from_iter(expired.map(|(id, _)| id.clone())) {
            self.remove(id, now_ms);
        }
        let deadlines = self.members.values().map(|it| it.session_deadline_ms);
        self.wakeup_ms = deadlines.min().unwrap_or(i64::MAX);
    }

    /// Writes the tombstones of a group without members and without state.
    pub fn erase(&mut self, now_ms: i64) {
        self.write(Part::Topics(None), now_ms);
        self.write(Part::Epoch(None), now_ms);
    }

    pub fn describe(&self, catalog: &Catalog) -> DescribedGroup {
        let members = self.members.iter().map(|(id, member)| {
            let own = &member.subscription;
            let topics = own.topics.iter().map(|name| TopicName(text(name)));
            let assigned = catalog.named(member.assignment.partitions.iter());
            let assigned = assigned.map(|(id, name, partitions)| {
                TopicPartitions::default()
                    .with_topic_id(id)
                    .with_topic_name(TopicName(text(name)))
                    .with_partitions(partitions)
            });
            let assignment = described::Assignment::default();
            described::Member::default()
                .with_member_id(text(id))
                .with_rack_id(own.rack_id.as_deref().map(text))
                .with_member_epoch(member.assignment.epoch)
                .with_client_id(text(&own.client_id))
                .with_client_host(text(&own.client_host))
                .with_subscribed_topic_names(topics.collect())
                .with_assignment(assignment.with_topic_partitions(assigned.collect()))
        });
        DescribedGroup::default()
            .with_group_state(text(self.state()))
            .with_group_epoch(self.epoch)
            .with_assignment_epoch(self.target_epoch)
            .with_assignor_name(text(assignor::NAME))
            .with_members(members.collect())
    }
}

/// The memory that a topic takes in a subscription.
pub fn topic_bytes(name: &str) -> usize {
    size_of::<String>() + name.len()
}
