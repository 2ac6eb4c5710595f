//! The group coordinator of a broker: every group API as an async method that takes and returns the
//! messages of Kafka's protocol.
//!
//! A group belongs to one partition of `__consumer_offsets` (by Kafka's rule, see
//! [`GroupCoordinator::partition_for`]), and is served by that partition's leader. The broker
//! reports leadership changes by calling `become_leader` and `resign`.

use super::classic::{JoinReply, Joined};
use super::config::GroupConfig;
use super::coordinator::{DeletedTopic, GroupReport, Reply, Request, RequestInfo, text};
use super::kinds::{AllGroups, AnyRequest};
use super::share::service::Host;
use super::topics::{Catalog, TopicLookup};
use crate::coordinator::clock::Clock;
use crate::coordinator::coordinators::{self, Coordinators, Mailbox};
use crate::coordinator::log::CoordinatorLog;
use crate::coordinator::machine::EndMarker;
use crate::coordinator::runtime::RuntimeSettings;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::delete_groups_response::DeletableGroupResult;
use streamgauge_protocol::messages::describe_groups_response::DescribedGroup;
use streamgauge_protocol::messages::join_group_response::JoinGroupResponseMember;
use streamgauge_protocol::messages::leave_group_request::MemberIdentity;
use streamgauge_protocol::messages::leave_group_response::MemberResponse;
use streamgauge_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse, SyncGroupRequest,
    SyncGroupResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use streamgauge_storage::producer_state::VerificationGuard;
use uuid::Uuid;

/// The maximum number of groups in one `Report` request, so that reporting does not delay the
/// coordinator's clients for long.
const REPORTED_AT_ONCE: usize = 100;

/// The group coordinators of all offsets partitions that this broker leads.
pub struct GroupCoordinator {
    pub(super) config: GroupConfig,
    pub(super) topics: Arc<dyn TopicLookup>,
    pub(super) coordinators: Coordinators<AllGroups>,
    pub(super) share: OnceLock<Host>,
    /// The cached topic catalog, with the version of `topics` at its last refresh.
    catalog: Mutex<(Option<i64>, Arc<Catalog>)>,
}

impl GroupCoordinator {
    /// A coordinator that leads no partition yet.
    pub fn new(config: GroupConfig, topics: Arc<dyn TopicLookup>, clock: impl Into<Clock>) -> Self {
        let settings = RuntimeSettings {
            append_bytes_max: config.append_bytes_max,
            commit_timeout_ms: config.commit_timeout_ms,
            mailbox_requests_max: config.mailbox_requests_max,
        };
        Self {
            coordinators: Coordinators::new(settings, clock, config.offsets_topic_partitions),
            config,
            topics,
            share: OnceLock::new(),
            catalog: Mutex::default(),
        }
    }

    /// Called when this broker becomes the leader of an offsets partition; see
    /// [`Coordinators::become_leader`].
    pub fn become_leader(&self, partition: i32, log: Arc<dyn CoordinatorLog>) {
        let settings = (self.config.clone(), self.share_limits());
        self.coordinators
            .become_leader(partition, log, settings, |mailbox| self.job_sink(mailbox));
    }

    /// Called when this broker no longer leads the partition. Waiting requests of its groups get
    /// NOT_COORDINATOR.
    pub fn resign(&self, partition: i32) {
        self.coordinators.resign(partition);
    }

    /// The offsets partition of a group.
    pub fn partition_for(&self, group_id: &str) -> i32 {
        self.coordinators.partition_for(group_id)
    }

    /// See [`Coordinators::set_partition_count`].
    pub fn set_partition_count(&self, count: i32) {
        self.coordinators.set_partition_count(count);
    }

    /// Removes the committed offsets of deleted topics on this broker. Call it on every broker.
    pub async fn topics_deleted(&self, topics: Vec<DeletedTopic>) {
        // A coordinator that is still loading handles the request afterwards. If a partition has
        // moved, its new leader is notified of the deletion too.
        let asked = self
            .coordinators
            .all()
            .into_iter()
            .map(|mailbox| ask(mailbox, Request::TopicsDeleted(topics.clone())));
        futures_util::future::join_all(asked).await;
    }

    /// Commits offsets within a verified transaction. The request's topics must exist and have the
    /// ids in `topic_ids`. Returns the error codes of TxnOffsetCommit 0-5.
    pub async fn commit_in_transaction(
        &self,
        request: TxnOffsetCommitRequest,
        topic_ids: HashMap<String, Uuid>,
        guard: Option<VerificationGuard>,
    ) -> Result<TxnOffsetCommitResponse, ErrorCode> {
        let mut response = self.commit_by_topic_id(request, topic_ids, guard).await?;
        let newer = [ErrorCode::GroupIdNotFound, ErrorCode::StaleMemberEpoch].map(|it| it.code());
        for partition in response.topics.iter_mut().flat_map(|it| &mut it.partitions) {
            if newer.contains(&partition.error_code) {
                partition.error_code = ErrorCode::IllegalGeneration.code();
            }
        }
        Ok(response)
    }

    /// Like `commit_in_transaction`, but returns the error codes of TxnOffsetCommit 6.
    pub async fn commit_by_topic_id(
        &self,
        request: TxnOffsetCommitRequest,
        topic_ids: HashMap<String, Uuid>,
        guard: Option<VerificationGuard>,
    ) -> Result<TxnOffsetCommitResponse, ErrorCode> {
        let group_id = request.group_id.clone();
        let request = Request::CommitInTransaction {
            request,
            topic_ids,
            guard,
        };
        match self.ask_group(&group_id, request).await {
            Ok(Reply::CommitInTransaction(response)) => Ok(response),
            other => Err(unexpected(other)),
        }
    }

    /// Writes the end of a transaction into an offsets partition that this broker leads. The
    /// transaction's offsets take effect if it was committed, and are dropped if not.
    pub async fn end_transaction(
        &self,
        partition: i32,
        marker: EndMarker,
    ) -> Result<(), ErrorCode> {
        let request = Request::EndTransaction(marker);
        match self.ask_partition(partition, request).await {
            Ok(Reply::EndTransaction) => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    pub(super) async fn ask_group(
        &self,
        group_id: &str,
        request: Request,
    ) -> Result<Reply, ErrorCode> {
        self.ask_partition(self.partition_for(group_id), request)
            .await
    }

    async fn ask_partition(&self, partition: i32, request: Request) -> Result<Reply, ErrorCode> {
        let request = AnyRequest::Consumer(request);
        let reply = self.coordinators.ask(partition, request).await?;
        reply.for_consumer()
    }

    pub(super) async fn ask_with_catalog(
        &self,
        group_id: &str,
        request: Request,
    ) -> Result<Reply, ErrorCode> {
        let request = Request::WithCatalog(self.catalog(), Box::new(request));
        self.ask_group(group_id, request).await
    }

    pub(super) fn catalog(&self) -> Arc<Catalog> {
        let mut cached = self.catalog.lock().unwrap_or_else(PoisonError::into_inner);
        let (compared, catalog) = &mut *cached;
        let version = self.topics.version();
        if compared.replace(version) != Some(version)
            && let Some(updated) = catalog.updated(self.topics.all())
        {
            *catalog = Arc::new(updated);
        }
        Arc::clone(catalog)
    }

    /// Handles JoinGroup 0-9. Returns when the new generation begins.
    pub async fn join_group(
        &self,
        info: RequestInfo,
        request: JoinGroupRequest,
    ) -> JoinGroupResponse {
        let version = info.api_version;
        // Copy the ids, so that they do not keep the request's buffer alive during the wait.
        let (group_id, member_id) = (request.group_id.to_string(), request.member_id.to_string());
        let new_member_suffix = uuid::Uuid::new_v4().to_string();
        let reply = match self
            .ask_with_catalog(
                &group_id,
                Request::Join {
                    info,
                    request,
                    new_member_suffix,
                },
            )
            .await
        {
            Ok(Reply::Join(reply)) => reply,
            Ok(_) => JoinReply::Failed {
                error: ErrorCode::UnknownServerError,
                member_id,
            },
            Err(error) => JoinReply::Failed { error, member_id },
        };
        join_response(reply, version)
    }

    /// Handles SyncGroup 0-5. Returns when the leader's assignment has committed.
    pub async fn sync_group(
        &self,
        info: RequestInfo,
        request: SyncGroupRequest,
    ) -> SyncGroupResponse {
        let named = request.protocol_name.is_some() && request.protocol_type.is_some();
        if info.api_version >= 5 && !named {
            let code = ErrorCode::InconsistentGroupProtocol.code();
            return SyncGroupResponse::default().with_error_code(code);
        }
        // Copy the id, so that it does not keep the request's buffer alive during the wait.
        let group_id = request.group_id.to_string();
        let synced = match self
            .ask_with_catalog(&group_id, Request::Sync(request))
            .await
        {
            Ok(Reply::Sync(synced)) => synced,
            // Make the client rejoin: the rebalance was lost with the coordinator's state, and
            // clients do not expect COORDINATOR_LOAD_IN_PROGRESS here.
            Err(ErrorCode::CoordinatorLoadInProgress) => Err(ErrorCode::RebalanceInProgress),
            other => Err(unexpected(other)),
        };
        match synced {
            Ok(synced) => SyncGroupResponse::default()
                .with_protocol_type(synced.protocol_type.as_deref().map(text))
                .with_protocol_name(synced.protocol.as_deref().map(text))
                .with_assignment(synced.assignment),
            Err(error) => SyncGroupResponse::default().with_error_code(error.code()),
        }
    }

    /// Heartbeat 0-4 (KIP-345). REBALANCE_IN_PROGRESS tells a member to join again.
    pub async fn heartbeat(&self, request: HeartbeatRequest) -> HeartbeatResponse {
        let group_id = request.group_id.clone();
        let error = match self
            .ask_with_catalog(&group_id, Request::Heartbeat(request))
            .await
        {
            Ok(Reply::Heartbeat(Ok(()))) => 0,
            Ok(Reply::Heartbeat(Err(error))) => error.code(),
            // Report success: loading renews all sessions, so clients need not rejoin.
            Err(ErrorCode::CoordinatorLoadInProgress) => 0,
            other => unexpected(other).code(),
        };
        HeartbeatResponse::default().with_error_code(error)
    }

    /// LeaveGroup 0-5. From version 3 on, several members can leave at once.
    pub async fn leave_group(
        &self,
        info: RequestInfo,
        mut request: LeaveGroupRequest,
    ) -> LeaveGroupResponse {
        let single = info.api_version <= 2;
        if single {
            request.members =
                vec![MemberIdentity::default().with_member_id(request.member_id.clone())];
        }
        let (group_id, members) = (request.group_id.clone(), request.members.clone());
        let results = match self.ask_group(&group_id, Request::Leave(request)).await {
            Ok(Reply::Leave(Ok(results))) => results,
            Ok(Reply::Leave(Err(error))) => {
                return LeaveGroupResponse::default().with_error_code(error.code());
            }
            other => {
                return LeaveGroupResponse::default().with_error_code(unexpected(other).code());
            }
        };
        let code =
            |result: &Result<(), ErrorCode>| result.as_ref().err().map_or(0, ErrorCode::code);
        let mut response = LeaveGroupResponse::default();
        if single {
            response.error_code = results.first().map_or(0, code);
            return response;
        }
        for (member, result) in members.into_iter().zip(&results) {
            response.members.push(
                MemberResponse::default()
                    .with_member_id(member.member_id)
                    .with_group_instance_id(member.group_instance_id)
                    .with_error_code(code(result)),
            );
        }
        response
    }

    /// Handles DescribeGroups 0-6 (KIP-430). An unknown group has the state `Dead`, and from
    /// version 6 is also an error (KIP-1043).
    pub async fn describe_groups(
        &self,
        info: RequestInfo,
        mut request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let mut seen = HashSet::new();
        request
            .groups
            .retain(|group_id| seen.insert(group_id.clone()));
        let mut response = DescribeGroupsResponse::default();
        for group_id in request.groups {
            let mut described = match self
                .ask_group(&group_id, Request::Describe(group_id.clone()))
                .await
            {
                Ok(Reply::Describe(Some(described))) => described,
                Ok(Reply::Describe(None)) => missing_group(group_id, info.api_version),
                other => DescribedGroup::default()
                    .with_group_id(group_id)
                    .with_error_code(unexpected(other).code()),
            };
            if request.include_authorized_operations
                && info.api_version >= 3
                && described.error_code == 0
            {
                described.authorized_operations = GROUP_OPERATIONS;
            }
            response.groups.push(described);
        }
        response
    }

    /// ListGroups 0-5, for the partitions that this broker leads. Filters ignore case, as in Kafka.
    pub async fn list_groups(
        &self,
        info: RequestInfo,
        request: ListGroupsRequest,
    ) -> ListGroupsResponse {
        let mut response = ListGroupsResponse::default();
        for mailbox in self.coordinators.all() {
            match ask(mailbox, Request::List).await {
                Ok(Reply::List(groups)) => response.groups.extend(groups),
                Err(ErrorCode::NotCoordinator) => {}
                other => {
                    let code = unexpected(other).code();
                    return ListGroupsResponse::default().with_error_code(code);
                }
            }
        }
        let passes = |filter: &[streamgauge_protocol::codec::StrBytes], value: &str| {
            filter.is_empty()
                || filter
                    .iter()
                    .any(|wanted| wanted.eq_ignore_ascii_case(value))
        };
        response.groups.retain(|group| {
            passes(&request.states_filter, &group.group_state)
                && passes(&request.types_filter, &group.group_type)
        });
        for group in &mut response.groups {
            if info.api_version < 4 {
                group.group_state = Default::default();
            }
            if info.api_version < 5 {
                group.group_type = Default::default();
            }
        }
        response
    }

    /// Returns a report for each group that this broker coordinates, except share groups and groups
    /// whose partition is still loading.
    pub async fn reports(&self) -> Vec<GroupReport> {
        let mut reports = Vec::new();
        for partition in self.coordinators.partitions() {
            let Ok(Reply::List(groups)) = self.ask_partition(partition, Request::List).await else {
                continue;
            };
            for groups in groups.chunks(REPORTED_AT_ONCE) {
                let ids = groups.iter().map(|group| group.group_id.to_string());
                let request = Request::Report(ids.collect());
                if let Ok(Reply::Report(some)) = self.ask_partition(partition, request).await {
                    reports.extend(some);
                }
            }
        }
        reports
    }

    /// The share groups that this broker coordinates, except those whose partition is being loaded.
    pub async fn share_group_ids(&self) -> Vec<String> {
        let mut ids = Vec::new();
        for partition in self.coordinators.partitions() {
            if let Ok(Reply::List(groups)) = self.ask_partition(partition, Request::List).await {
                let share = groups.iter().filter(|it| it.group_type.as_str() == "share");
                ids.extend(share.map(|group| group.group_id.to_string()));
            }
        }
        ids
    }

    /// DeleteGroups 0-3 (KIP-229). Only groups without members can be deleted.
    pub async fn delete_groups(&self, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
        let mut response = DeleteGroupsResponse::default();
        for group_id in request.groups_names {
            let error = match self
                .ask_group(&group_id, Request::Delete(group_id.clone()))
                .await
            {
                Ok(Reply::Delete(Ok(()))) => 0,
                Ok(Reply::Delete(Err(error))) => error.code(),
                other => unexpected(other).code(),
            };
            response.results.push(
                DeletableGroupResult::default()
                    .with_group_id(group_id)
                    .with_error_code(error),
            );
        }
        response
    }
}

/// A bit set of all `AclOperation` codes that apply to a group, as in Kafka's
/// `AclEntry.supportedOperations`. The caller clears those that the client is not authorised for.
const GROUP_OPERATIONS: i32 = 1 << 3 // READ
    | 1 << 6 // DELETE
    | 1 << 8 // DESCRIBE
    | 1 << 10 // DESCRIBE_CONFIGS
    | 1 << 11; // ALTER_CONFIGS

async fn ask(mailbox: Mailbox<AllGroups>, request: Request) -> Result<Reply, ErrorCode> {
    let reply = coordinators::ask(Some(mailbox), AnyRequest::Consumer(request)).await?;
    reply.for_consumer()
}

/// The error in `answer`, or UNKNOWN_SERVER_ERROR if it is a reply of the wrong kind.
pub(super) fn unexpected(answer: Result<Reply, ErrorCode>) -> ErrorCode {
    answer.err().unwrap_or(ErrorCode::UnknownServerError)
}

fn missing_group(group_id: GroupId, version: i16) -> DescribedGroup {
    let described = DescribedGroup::default()
        .with_group_id(group_id.clone())
        .with_group_state(text("Dead"));
    if version < 6 {
        return described;
    }
    let message = format!("Group {} not found.", group_id.as_str());
    described
        .with_error_code(ErrorCode::GroupIdNotFound.code())
        .with_error_message(Some(text(&message)))
}

fn join_response(reply: JoinReply, version: i16) -> JoinGroupResponse {
    // Before version 7 the protocol's name cannot be null.
    let no_name = if version >= 7 {
        None
    } else {
        Some(Default::default())
    };
    match reply {
        JoinReply::Failed { error, member_id } => JoinGroupResponse::default()
            .with_error_code(error.code())
            .with_generation_id(-1)
            .with_protocol_name(no_name)
            .with_member_id(text(&member_id)),
        JoinReply::Joined(joined) => joined_response(joined, version),
    }
}

fn joined_response(joined: Joined, version: i16) -> JoinGroupResponse {
    let mut response = JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_type(
            joined
                .protocol_type
                .as_deref()
                .filter(|_| version >= 7)
                .map(text),
        )
        .with_protocol_name(Some(text(joined.protocol.as_deref().unwrap_or_default())))
        .with_leader(text(&joined.leader))
        .with_skip_assignment(joined.skip_assignment && version >= 9)
        .with_member_id(text(&joined.member_id));
    for (member_id, instance, metadata) in joined.members {
        let instance = instance.as_deref().filter(|_| version >= 5).map(text);
        response.members.push(
            JoinGroupResponseMember::default()
                .with_member_id(text(&member_id))
                .with_group_instance_id(instance)
                .with_metadata(metadata),
        );
    }
    response
}

#[cfg(test)]
#[path = "service_tests.rs"]
mod tests;
