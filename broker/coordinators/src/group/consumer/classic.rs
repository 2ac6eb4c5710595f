//! Members of the classic protocol in a consumer group, during a rolling upgrade or rollback.
//!
//! A classic member's generation is its member epoch. JoinGroup acts as a heartbeat that reports
//! the owned partitions, and SyncGroup returns the member's assignment. There is no group leader,
//! and members do not wait for each other.

use std::collections::BTreeSet;

use bytes::Bytes;
use streamgauge_protocol::error::ErrorCode;

use super::records::{ClassicMember, MemberState, Subscription};
use super::{ConsumerGroup, Member, Partitions};
use crate::coordinator::wire::{Reader, WireError, Writer};
use crate::group::classic::{JoinReply, Joined, PROTOCOLS_MAX, SyncReply, SyncRequest, Synced};
use crate::group::config::Migration;
use crate::group::member::{JoinRequest, Protocol};
use crate::group::topics::Catalog;

pub(super) const PROTOCOL_TYPE: &str = "consumer";

impl ConsumerGroup {
    pub fn classic_join(
        &mut self,
        request: JoinRequest,
        catalog: &Catalog,
        now_ms: i64,
    ) -> JoinReply {
        let id = match request.member_id.as_str() {
            "" => format!(
                "{}-{}",
                request
                    .group_instance_id
                    .as_ref()
                    .unwrap_or(&request.client_id),
                request.new_member_suffix
            ),
            id => id.to_owned(),
        };
        let member_id = request.member_id.clone();
        match self.admit(&id, request, catalog, now_ms) {
            Ok(joined) => JoinReply::Joined(joined),
            Err(error @ ErrorCode::MemberIdRequired) => JoinReply::Failed {
                error,
                member_id: id,
            },
            Err(error) => JoinReply::Failed { error, member_id },
        }
    }

    fn admit(
        &mut self,
        id: &str,
        request: JoinRequest,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<Joined, ErrorCode> {
        let inconsistent = ErrorCode::InconsistentGroupProtocol;
        if request.protocol_type != PROTOCOL_TYPE
            || request.protocols.len() > PROTOCOLS_MAX
            || self.config.migration == Migration::Disabled
        {
            return Err(inconsistent);
        }
        let protocol = self
            .common_protocol(&request.protocols)
            .ok_or(inconsistent)?
            .clone();
        let read =
            ClassicSubscription::read(&protocol.metadata, catalog).map_err(|_| inconsistent)?;
        // The member id is stored in record keys, as a string with an `i16` length.
        if i16::try_from(id.len()).is_err() {
            return Err(ErrorCode::InvalidRequest);
        }
        let instance = request.group_instance_id.as_deref();
        let replaced = match (instance, request.member_id.is_empty()) {
            (None, true) if request.requires_known_member_id => {
                return Err(ErrorCode::MemberIdRequired);
            }
            (None, _) if self.members.get(id).is_none_or(Member::is_classic) => None,
            (Some(instance), true) => self.instances.get(instance).cloned(),
            _ => self.classic_member(id, instance).map(|_| None)?,
        };
        let session_timeout_ms = request.session_timeout_ms;
        let subscription = Subscription {
            instance_id: request.group_instance_id,
            client_id: request.client_id,
            client_host: request.client_host,
            topics: read.topics,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            classic: Some(ClassicMember {
                session_timeout_ms,
                protocols: request.protocols,
            }),
            ..Subscription::default()
        };
        if subscription.held_bytes() > self.config.subscription_bytes_max {
            return Err(ErrorCode::InvalidRequest);
        }
        if !self.has_room(
            self.members.get(replaced.as_deref().unwrap_or(id)),
            &subscription,
        ) {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if let Some(predecessor) = replaced {
            self.hand_over(&predecessor, id, now_ms);
        }
        self.update_subscription(id, subscription, now_ms);
        self.update_target(catalog, now_ms);
        self.reconcile(id, Some(&read.owned), now_ms);
        self.restart_session(id, session_timeout_ms, now_ms);
        // The member has joined, so restart its rebalance timeout for the SyncGroup request.
        self.time_rebalance(id, false, now_ms);
        self.time_rebalance(id, true, now_ms);
        Ok(Joined {
            generation: self.member_mut(id, now_ms).assignment.epoch,
            protocol_type: Some(PROTOCOL_TYPE.to_owned()),
            protocol: Some(protocol.name),
            leader: String::new(),
            member_id: id.to_owned(),
            skip_assignment: false,
            members: Vec::new(),
        })
    }

    /// The first protocol in `offered` that all classic members support.
    pub(super) fn common_protocol<'p>(&self, offered: &'p [Protocol]) -> Option<&'p Protocol> {
        let classic = || {
            self.members
                .values()
                .flat_map(|it| &it.subscription.classic)
        };
        let is_common = |one: &&Protocol| {
            classic().all(|member| member.protocols.iter().any(|other| other.name == one.name))
        };
        offered.iter().find(is_common)
    }

    pub fn classic_sync(
        &mut self,
        request: &SyncRequest,
        catalog: &Catalog,
        now_ms: i64,
    ) -> SyncReply {
        let (id, instance) = (&request.member_id, request.group_instance_id.as_deref());
        let member = self.keep_alive(id, instance, request.generation, now_ms)?;
        let current = &member.assignment;
        let (epoch, is_revoking) = (current.epoch, current.state == MemberState::Unrevoked);
        let assignment = encode_assignment(member, catalog);
        let is_outdated = epoch < self.target_epoch && !is_revoking;
        self.time_rebalance(id, is_outdated, now_ms);
        match is_outdated {
            true => Err(ErrorCode::RebalanceInProgress),
            false => Ok(Synced {
                protocol_type: request.protocol_type.clone(),
                protocol: request.protocol.clone(),
                assignment,
            }),
        }
    }

    /// Handles a classic Heartbeat. Returns `RebalanceInProgress` if a rejoin would change the
    /// member's partitions or epoch.
    pub fn classic_heartbeat(
        &mut self,
        id: &str,
        instance: Option<&str>,
        generation: i32,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<(), ErrorCode> {
        self.keep_alive(id, instance, generation, now_ms)?;
        self.update_target(catalog, now_ms);
        let member = self.classic_member(id, instance)?;
        let must_join = generation < self.epoch
            || match member.assignment.state {
                MemberState::Stable => false,
                MemberState::Unrevoked => true,
                MemberState::Unreleased => member.target.iter().all(|it| self.is_free_for(id, it)),
            };
        if must_join {
            self.time_rebalance(id, true, now_ms);
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    /// Handles LeaveGroup. Admin clients also use it to remove members of either protocol, and may
    /// identify them by instance id alone.
    pub fn classic_leave(
        &mut self,
        id: &str,
        instance: Option<&str>,
        now_ms: i64,
    ) -> Result<(), ErrorCode> {
        let holder = instance
            .and_then(|it| self.instances.get(it))
            .filter(|_| id.is_empty());
        let id = holder.map_or(id, String::as_str).to_owned();
        self.member(&id, instance)?;
        self.remove(&id, now_ms);
        Ok(())
    }

    fn classic_member(&self, id: &str, instance: Option<&str>) -> Result<&Member, ErrorCode> {
        let member = Some(self.member(id, instance)?).filter(|it| it.is_classic());
        member.ok_or(ErrorCode::UnknownMemberId)
    }

    fn keep_alive(
        &mut self,
        id: &str,
        instance: Option<&str>,
        generation: i32,
        now_ms: i64,
    ) -> Result<&Member, ErrorCode> {
        let member = self.classic_member(id, instance)?;
        if member.assignment.epoch != generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if let Some(classic) = &member.subscription.classic {
            self.restart_session(id, classic.session_timeout_ms, now_ms);
        }
        self.classic_member(id, instance)
    }
}

/// The fields of a `ConsumerProtocolSubscription` that the coordinator uses.
pub(super) struct ClassicSubscription {
    pub topics: BTreeSet<String>,
    /// The partitions that the member owns. Empty in version 0, whose members revoke all partitions
    /// before they join.
    pub owned: Partitions,
}

impl ClassicSubscription {
    pub fn read(metadata: &[u8], catalog: &Catalog) -> Result<Self, WireError> {
        let mut reader = Reader::new(metadata);
        let version = reader.int16()?;
        let topics = (0..reader.count()?)
            .map(|_| reader.string())
            .collect::<Result<_, _>>()?;
        let mut owned = Partitions::new();
        if version >= 1 {
            skip_user_data(&mut reader)?;
            owned = read_partitions(&mut reader, catalog)?;
        }
        Ok(Self { topics, owned })
    }
}

/// The partitions of a `ConsumerProtocolAssignment`, and whether it has user data.
pub(super) fn read_assignment(
    bytes: &[u8],
    catalog: &Catalog,
) -> Result<(Partitions, bool), WireError> {
    if bytes.is_empty() {
        return Ok(Default::default());
    }
    let mut reader = Reader::new(bytes);
    reader.int16()?;
    Ok((
        read_partitions(&mut reader, catalog)?,
        skip_user_data(&mut reader)? > 0,
    ))
}

/// Encodes the member's partitions as a `ConsumerProtocolAssignment` of version 0. Later versions
/// add no fields.
pub(super) fn encode_assignment(member: &Member, catalog: &Catalog) -> Bytes {
    let topics = Vec::from_iter(catalog.named(member.assignment.assigned.keys()));
    let mut writer = Writer::default();
    writer.int16(0);
    writer.int32(topics.len() as i32);
    for (_, name, partitions) in topics {
        writer.string(name);
        writer.int32(partitions.len() as i32);
        partitions.into_iter().for_each(|index| writer.int32(index));
    }
    writer.int32(-1);
    writer.finish()
}

/// Skips the user data field and returns its length.
fn skip_user_data(reader: &mut Reader<'_>) -> Result<usize, WireError> {
    let length = reader.nullable_count_of(false)?.unwrap_or(0);
    (0..length).try_for_each(|_| reader.int8().map(drop))?;
    Ok(length)
}

/// Reads a list of topic partitions, omitting those that do not exist.
fn read_partitions(reader: &mut Reader<'_>, catalog: &Catalog) -> Result<Partitions, WireError> {
    let mut partitions = Partitions::new();
    for _ in 0..reader.count()? {
        let topic = catalog.topic(&reader.string()?);
        for _ in 0..reader.count()? {
            let index = reader.int32()?;
            let topic = topic.filter(|(_, count)| (0..*count).contains(&index));
            partitions.extend(topic.map(|(id, _)| (id, index)));
        }
    }
    Ok(partitions)
}
