//! ConsumerGroupHeartbeat, by which a member joins, subscribes, reports its partitions and leaves.
//! A refused heartbeat changes nothing, and an unchanged one writes nothing.

use std::collections::BTreeSet;

use streamgauge_protocol::error::ErrorCode;

use super::records::{ConsumerRecord, MemberState, Subscription};
use super::target::SUBSCRIBED_PARTITIONS_MAX;
use super::{ConsumerGroup, Member, Partitions};
use crate::group::topics::Catalog;

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// The epoch of a static member that leaves temporarily. The member keeps its partitions until its
/// session expires.
pub(super) const AWAY_EPOCH: i32 = -2;
/// The maximum number of distinct subscription patterns in one group.
const PATTERNS_MAX: usize = 100;

/// The content of a heartbeat. `None` means that a field is unchanged.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    pub member_id: String,
    pub member_epoch: i32,
    pub instance_id: Option<String>,
    pub rack_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_timeout_ms: Option<i32>,
    pub topics: Option<BTreeSet<String>>,
    pub pattern: Option<String>,
    pub assignor: Option<String>,
    pub owned: Option<Partitions>,
    pub session_timeout_ms: i32,
    /// The pattern's topics, set when the heartbeat is retried after [`HeartbeatReply::Resolve`].
    pub resolved: Option<Resolved>,
}

/// The topics that a pattern matches in a version of the catalog.
#[derive(Clone, Debug)]
pub struct Resolved {
    pub pattern: String,
    pub topics: BTreeSet<String>,
    pub version: u64,
}

/// The session timeout and the heartbeat interval of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    pub session_ms: i32,
    pub heartbeat_interval_ms: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeartbeatReply {
    Accepted {
        epoch: i32,
        /// The assigned partitions, or `None` if the member has already received them.
        assignment: Option<Partitions>,
    },
    /// The heartbeat was not applied. The caller must resolve this pattern to topics and retry.
    Resolve(String),
}

/// An error with its message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal(pub ErrorCode, pub String);

impl ConsumerGroup {
    pub fn heartbeat(
        &mut self,
        request: Heartbeat,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<HeartbeatReply, Refusal> {
        let id = request.member_id.as_str();
        let known = self.sender(&request)?;
        if let (LEAVE_EPOCH | AWAY_EPOCH, Some((_, member))) = (request.member_epoch, known) {
            let away = member.assignment.restarted(AWAY_EPOCH);
            match request.member_epoch {
                LEAVE_EPOCH => self.remove(id, now_ms),
                _ => self.write(
                    ConsumerRecord::Assignment(id.to_owned(), Some(away)),
                    now_ms,
                ),
            }
            self.time_rebalance(id, false, now_ms);
            return Ok(HeartbeatReply::Accepted {
                epoch: request.member_epoch,
                assignment: None,
            });
        }
        let member = known.map(|(_, member)| member);
        let subscription = request.changed_subscription(member);
        if subscription
            .as_ref()
            .is_some_and(|it| !self.has_room(member, it))
        {
            let message =
                "the group has reached group.consumer.max.size, or 32 MiB of subscriptions";
            return Err(Refusal(ErrorCode::GroupMaxSizeReached, message.to_owned()));
        }
        let current = subscription.as_ref().or(member.map(|it| &it.subscription));
        let pattern = current.map_or("", |it| &it.pattern);
        // As in Kafka, a member that joins gets its named topics before those of a new pattern.
        let is_deferred = !self.patterns.contains_key(pattern)
            && request.member_epoch == JOIN_EPOCH
            && current.is_some_and(|it| !it.topics.is_empty());
        let resolved = request.resolved.filter(|it| it.pattern == pattern);
        if self.needs_resolving(pattern, catalog, now_ms)? && resolved.is_none() {
            return Ok(HeartbeatReply::Resolve(pattern.to_owned()));
        }
        let fits = |it| self.can_assign(member, it, resolved.as_ref(), catalog);
        if !subscription.as_ref().is_none_or(fits) {
            let message = format!(
                "the different subscriptions of the group would have more than \
                 {SUBSCRIBED_PARTITIONS_MAX} partitions together; give members the same \
                 subscription, or split the group"
            );
            return Err(Refusal(ErrorCode::GroupMaxSizeReached, message));
        }

        if let Some(predecessor) = known.map(|(it, _)| it).filter(|it| *it != id) {
            self.hand_over(&predecessor.clone(), id, now_ms);
        }
        if let Some(resolved) = resolved.filter(|_| !is_deferred) {
            self.update_pattern(resolved, now_ms);
        }
        if let Some(subscription) = subscription {
            self.update_subscription(id, subscription, now_ms);
        }
        self.update_target(catalog, now_ms);
        let has_changed = self.reconcile(id, request.owned.as_ref(), now_ms);
        self.restart_session(id, request.session_timeout_ms, now_ms);
        let assignment = &self.member_mut(id, now_ms).assignment;
        // Clients send all fields after an error or a lost response, so resend the assignment.
        let is_full = request.rebalance_timeout_ms.is_some() && request.owned.is_some();
        let is_needed = has_changed || is_full || request.member_epoch != assignment.epoch;
        let reply = HeartbeatReply::Accepted {
            epoch: assignment.epoch,
            assignment: is_needed.then(|| assignment.assigned.keys().copied().collect()),
        };
        let is_revoking = assignment.state == MemberState::Unrevoked;
        self.time_rebalance(id, is_revoking, now_ms);
        Ok(reply)
    }

    /// Validates the heartbeat's sender. Returns the id and state of that member, or of the static
    /// member that it replaces. `None` for a new member.
    fn sender(&self, request: &Heartbeat) -> Result<Option<(&String, &Member)>, Refusal> {
        let (id, instance) = (&request.member_id, request.instance_id.as_deref());
        if request.member_epoch == JOIN_EPOCH {
            let holder = instance.and_then(|instance| self.instances.get(instance));
            return match self.members.get_key_value(holder.unwrap_or(id)) {
                Some((other, it))
                    if other != id && !it.is_classic() && it.assignment.epoch != AWAY_EPOCH =>
                {
                    let message = format!(
                        "member {other} still has this group.instance.id; stop it, or wait until \
                         its session expires"
                    );
                    Err(Refusal(ErrorCode::UnreleasedInstanceId, message))
                }
                known => Ok(known),
            };
        }
        let member = self
            .member(id, instance)
            .and_then(|member| match member.is_classic() {
                true => Err(ErrorCode::UnknownMemberId),
                false => Ok(member),
            });
        let member = member.map_err(|code| {
            Refusal(
                code,
                format!("member {id} has been removed from the group, or replaced"),
            )
        })?;
        let current = &member.assignment;
        // Accept the previous epoch too: the response with the current one may have been lost.
        let holds = |it| current.assigned.contains_key(it) || current.revoking.contains_key(it);
        let is_retry = request.member_epoch == current.previous_epoch
            && request
                .owned
                .as_ref()
                .is_some_and(|it| it.iter().all(holds));
        if request.member_epoch > 0 && request.member_epoch != current.epoch && !is_retry {
            let message = format!(
                "the member epoch is {}, not {}; give up all partitions and rejoin",
                current.epoch, request.member_epoch
            );
            return Err(Refusal(ErrorCode::FencedMemberEpoch, message));
        }
        Ok(self.members.get_key_value(id))
    }

    fn needs_resolving(
        &self,
        pattern: &str,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<bool, Refusal> {
        match self.patterns.get(pattern) {
            _ if pattern.is_empty() => Ok(false),
            // Also refresh periodically, because the member's permissions may have changed.
            Some(known) => Ok(known.resolved.is_none_or(|(version, at_ms)| {
                version != catalog.version() || now_ms - at_ms >= self.config.pattern_refresh_ms
            })),
            None if self
                .used_patterns()
                .iter()
                .filter(|it| **it != pattern)
                .count()
                < PATTERNS_MAX =>
            {
                Ok(true)
            }
            None => Err(Refusal(
                ErrorCode::GroupMaxSizeReached,
                format!("the group has {PATTERNS_MAX} different patterns already"),
            )),
        }
    }

    fn update_pattern(&mut self, resolved: Resolved, now_ms: i64) {
        let Resolved {
            pattern,
            topics,
            version,
        } = resolved;
        if self.patterns.get(&pattern).map(|it| &it.topics) != Some(&topics) {
            self.write(
                ConsumerRecord::Pattern(pattern.clone(), Some(topics)),
                now_ms,
            );
        }
        if let Some(known) = self.patterns.get_mut(&pattern) {
            known.resolved = Some((version, now_ms));
        }
    }
}

impl Heartbeat {
    /// The member's subscription with this heartbeat's fields applied. `None` if the heartbeat has
    /// no subscription fields.
    fn changed_subscription(&self, member: Option<&Member>) -> Option<Subscription> {
        let has_fields = self.rebalance_timeout_ms.is_some()
            || self.topics.is_some()
            || [&self.pattern, &self.assignor, &self.rack_id]
                .iter()
                .any(|it| it.is_some());
        if !has_fields {
            return None;
        }
        // A joining member sends its whole subscription, so ignore the old one.
        let member = member.filter(|_| self.member_epoch != JOIN_EPOCH);
        let old = member.map(|it| it.subscription.clone()).unwrap_or_default();
        Some(Subscription {
            instance_id: self.instance_id.clone().or(old.instance_id),
            rack_id: self.rack_id.clone().or(old.rack_id),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            topics: self.topics.clone().unwrap_or(old.topics),
            pattern: self.pattern.clone().unwrap_or(old.pattern),
            rebalance_timeout_ms: self
                .rebalance_timeout_ms
                .unwrap_or(old.rebalance_timeout_ms),
            assignor: self.assignor.clone().or(old.assignor),
            classic: None,
        })
    }
}
