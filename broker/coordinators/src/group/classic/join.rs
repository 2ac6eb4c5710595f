//! Joining a classic group: as a new member, as a known member that joins again, or in place of a
//! static member.

use super::{ClassicGroup, Effects, GroupState, JoinReply, JoinTimer, Joined, Token};
use super::{HELD_RECORDS_MAX, NEW_MEMBER_JOIN_TIMEOUT_MS, PENDING_MEMBERS_MAX, PROTOCOLS_MAX};
use crate::group::member::{JoinRequest, Member};
use streamgauge_protocol::error::ErrorCode;

impl ClassicGroup {
    /// Handles a JoinGroup request. The reply goes to `effects`, at once or when the join phase
    /// ends.
    pub fn join(&mut self, request: JoinRequest, token: Token, now_ms: i64, effects: &mut Effects) {
        if let Err(error) = self.check_join(&request) {
            self.refuse_join(error, request.member_id, token, now_ms, effects);
            return;
        }
        if request.member_id.is_empty() {
            self.join_new(request, token, now_ms, effects);
        } else if self.pending_members.contains_key(&request.member_id) {
            let member_id = request.member_id.clone();
            self.add_member(request, member_id, token, now_ms, effects);
        } else {
            self.join_existing(request, token, now_ms, effects);
        }
    }

    pub(super) fn refuse_join(
        &mut self,
        error: ErrorCode,
        mut member_id: String,
        token: Token,
        now_ms: i64,
        effects: &mut Effects,
    ) {
        if error == ErrorCode::GroupMaxSizeReached {
            // The group is full, so remove the member and clear its id.
            self.pending_members.remove(&member_id);
            self.remove_member(&member_id, effects);
            if self.state == GroupState::PreparingRebalance {
                self.complete_join_if_all_joined(now_ms, effects);
            }
            member_id = String::new();
        }
        effects.fail_join(token, error, member_id);
    }

    pub(super) fn check_join(&self, request: &JoinRequest) -> Result<(), ErrorCode> {
        if request.protocols.len() > PROTOCOLS_MAX {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if !self.accepts(&request.member_id, request.group_instance_id.as_deref())
            || !self.has_room_for(request)
        {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if !self.supports_protocols(request) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let is_pending = self.pending_members.contains_key(&request.member_id);
        // Only dynamic members get pending ids, so a static member with one must still be
        // validated.
        if request.member_id.is_empty() || is_pending && request.group_instance_id.is_none() {
            return Ok(());
        }
        self.validate_member(&request.member_id, request.group_instance_id.as_deref())
    }

    pub(super) fn accepts(&self, member_id: &str, instance: Option<&str>) -> bool {
        let known = self.members.get(member_id);
        let replaces = instance.is_some_and(|instance| self.static_members.contains_key(instance));
        match self.state {
            GroupState::Empty => true,
            GroupState::PreparingRebalance => {
                known.is_some_and(Member::is_awaiting_join)
                    || self.awaiting_join_count() < self.limits.group_size_max
            }
            _ => known.is_some() || replaces || self.members.len() < self.limits.group_size_max,
        }
    }

    /// Whether the memory of all members and their protocols stays within its limit after this
    /// join.
    fn has_room_for(&self, request: &JoinRequest) -> bool {
        let instance = request.group_instance_id.as_ref();
        let others = self.members.values().filter(|member| {
            let is_replaced = instance.is_some() && member.group_instance_id.as_ref() == instance;
            member.member_id != request.member_id && !is_replaced
        });
        let others_bytes: usize = others.map(Member::held_bytes).sum();
        others_bytes + request.held_bytes() <= HELD_RECORDS_MAX * self.limits.record_bytes_max
    }

    pub(super) fn supports_protocols(&self, request: &JoinRequest) -> bool {
        if request.protocol_type.is_empty() || request.protocols.is_empty() {
            return false;
        }
        if self.state == GroupState::Empty {
            return true;
        }
        if self.protocol_type.as_deref() != Some(request.protocol_type.as_str()) {
            return false;
        }
        let common = self.common_protocols();
        let mut offered = request.protocols.iter();
        self.members.is_empty() || offered.any(|protocol| common.contains(protocol.name.as_str()))
    }

    pub(super) fn join_new(
        &mut self,
        request: JoinRequest,
        token: Token,
        now_ms: i64,
        effects: &mut Effects,
    ) {
        let prefix = request
            .group_instance_id
            .as_deref()
            .unwrap_or(&request.client_id);
        let member_id = format!("{prefix}-{}", request.new_member_suffix);
        let replaced = request
            .group_instance_id
            .as_ref()
            .and_then(|instance| self.static_members.get(instance));
        if let Some(old_member_id) = replaced.cloned() {
            self.replace_static_member(request, &old_member_id, member_id, token, now_ms, effects);
        } else if request.group_instance_id.is_none() && request.requires_known_member_id {
            if self.pending_members.len() >= PENDING_MEMBERS_MAX {
                let error = ErrorCode::GroupMaxSizeReached;
                let member_id = String::new();
                effects.fail_join(token, error, member_id);
                return;
            }
            let until_ms = now_ms + i64::from(request.session_timeout_ms);
            self.pending_members.insert(member_id.clone(), until_ms);
            self.wake_by(until_ms);
            let error = ErrorCode::MemberIdRequired;
            effects.fail_join(token, error, member_id);
        } else {
            self.add_member(request, member_id, token, now_ms, effects);
        }
    }

    pub(super) fn join_existing(
        &mut self,
        request: JoinRequest,
        token: Token,
        now_ms: i64,
        effects: &mut Effects,
    ) {
        let member_id = request.member_id.clone();
        let is_leader = self.leader.as_deref() == Some(member_id.as_str());
        let unchanged = self
            .members
            .get(&member_id)
            .is_some_and(|m| m.protocols == request.protocols);
        match self.state {
            // The member may have missed the response to its first join, so send it again.
            GroupState::CompletingRebalance if unchanged => {
                self.answer_current(&member_id, is_leader, token, effects)
            }
            // A follower that joins again unchanged keeps its assignment.
            GroupState::Stable if unchanged && !is_leader => {
                self.answer_current(&member_id, false, token, effects)
            }
            GroupState::Empty => {
                let error = ErrorCode::UnknownMemberId;
                effects.fail_join(token, error, member_id);
            }
            _ => {
                self.update_member(&member_id, request, token, effects);
                self.rebalance_or_complete_join(now_ms, effects);
            }
        }
    }

    pub(super) fn answer_current(
        &self,
        member_id: &str,
        with_members: bool,
        token: Token,
        effects: &mut Effects,
    ) {
        let joined = self.joined(member_id, with_members);
        effects.joins.push((token, JoinReply::Joined(joined)));
    }

    pub(super) fn joined(&self, member_id: &str, with_members: bool) -> Joined {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let members = self.members.values().filter(|_| with_members);
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: member_id.to_owned(),
            skip_assignment: false,
            members: members
                .map(|m| {
                    (
                        m.member_id.clone(),
                        m.group_instance_id.clone(),
                        m.metadata(protocol),
                    )
                })
                .collect(),
        }
    }

    pub(super) fn add_member(
        &mut self,
        request: JoinRequest,
        member_id: String,
        token: Token,
        now_ms: i64,
        effects: &mut Effects,
    ) {
        if matches!(self.join_timer, Some(JoinTimer::Initial { .. })) {
            self.new_member_added = true;
        }
        self.pending_members.remove(&member_id);
        if self.members.is_empty() {
            self.protocol_type = Some(request.protocol_type.clone());
        }
        if let Some(instance) = &request.group_instance_id {
            self.static_members
                .insert(instance.clone(), member_id.clone());
        }
        self.leader.get_or_insert_with(|| member_id.clone());
        let mut member = Member::joining(request, &member_id, token);
        member.session_deadline_ms = Some(now_ms + NEW_MEMBER_JOIN_TIMEOUT_MS);
        self.members.insert(member_id, member);
        self.wake_by(now_ms + NEW_MEMBER_JOIN_TIMEOUT_MS);
        self.rebalance_or_complete_join(now_ms, effects);
    }

    pub(super) fn update_member(
        &mut self,
        member_id: &str,
        request: JoinRequest,
        token: Token,
        effects: &mut Effects,
    ) {
        let Some(member) = self.members.get_mut(member_id) else {
            return;
        };
        member.update(&request);
        if let Some(earlier) = member.awaiting_join.replace(token) {
            let error = ErrorCode::RebalanceInProgress;
            effects.fail_join(earlier, error, member_id.to_owned());
        }
    }

    /// Replaces a static member that has rejoined without its member id, under a new id (KIP-345).
    pub(super) fn replace_static_member(
        &mut self,
        request: JoinRequest,
        old_member_id: &str,
        member_id: String,
        token: Token,
        now_ms: i64,
        effects: &mut Effects,
    ) {
        let old_leader = self.leader.clone().unwrap_or_default();
        let was_leader = old_leader == old_member_id;
        let skips = request.supports_skip_assignment;
        let Some((index, _, mut member)) = self.members.swap_remove_full(old_member_id) else {
            return;
        };
        if let Some(waiting) = member.awaiting_join.take() {
            let error = ErrorCode::FencedInstanceId;
            effects.fail_join(waiting, error, old_member_id.to_owned());
        }
        if let Some(waiting) = member.awaiting_sync.take() {
            effects
                .syncs
                .push((waiting, Err(ErrorCode::FencedInstanceId)));
        }
        member.member_id = member_id.clone();
        member.update(&request);
        if let Some(instance) = &member.group_instance_id {
            self.static_members
                .insert(instance.clone(), member_id.clone());
        }
        if self.pending_sync.remove(old_member_id) {
            self.pending_sync.insert(member_id.clone());
        }
        let (last, _) = self.members.insert_full(member_id.clone(), member);
        self.members.swap_indices(index, last);
        if was_leader {
            self.leader = Some(member_id.clone());
        }
        self.restart_session(&member_id, now_ms);

        let record = self.metadata_record();
        let goes_on = self.state == GroupState::Stable && self.fits(&record);
        if goes_on && self.select_protocol() == self.protocol {
            // The other members are unaffected: store the new id with the old assignment, without a
            // rebalance.
            self.subscribed_topics = self.read_subscribed_topics();
            effects.records.push(record);
            let mut joined = self.joined(&member_id, was_leader && skips);
            joined.skip_assignment = was_leader && skips;
            if was_leader && !skips {
                // Return the old id as the leader, because an older client would compute a new
                // assignment if it saw itself as the leader.
                joined.leader = old_leader;
            }
            effects.joins.push((token, JoinReply::Joined(joined)));
            return;
        }
        if let Some(member) = self.members.get_mut(&member_id) {
            member.awaiting_join = Some(token);
        }
        self.rebalance_or_complete_join(now_ms, effects);
    }
}
