//! The consumer group APIs: authorizes each request, and passes it to the group coordinator
//! ([`streamgauge_coordinators::group::service`]).

use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::delete_groups_response::DeletableGroupResult;
use super::kafka::describe_groups_response::DescribedGroup;
use super::kafka::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use super::metadata::OPERATIONS_NOT_ASKED;

pub async fn join(context: Context, request: JoinGroupRequest) -> JoinGroupResponse {
    match context
        .rights
        .check(Operation::Read, Resource::Group(&request.group_id))
    {
        Ok(()) => {
            context
                .broker
                .groups
                .join_group(context.info(), request)
                .await
        }
        Err(code) => JoinGroupResponse::default().with_error_code(code.code()),
    }
}

pub async fn sync(context: Context, request: SyncGroupRequest) -> SyncGroupResponse {
    match context
        .rights
        .check(Operation::Read, Resource::Group(&request.group_id))
    {
        Ok(()) => {
            context
                .broker
                .groups
                .sync_group(context.info(), request)
                .await
        }
        Err(code) => SyncGroupResponse::default().with_error_code(code.code()),
    }
}

pub async fn heartbeat(context: Context, request: HeartbeatRequest) -> HeartbeatResponse {
    match context
        .rights
        .check(Operation::Read, Resource::Group(&request.group_id))
    {
        Ok(()) => context.broker.groups.heartbeat(request).await,
        Err(code) => HeartbeatResponse::default().with_error_code(code.code()),
    }
}

pub async fn leave(context: Context, request: LeaveGroupRequest) -> LeaveGroupResponse {
    match context
        .rights
        .check(Operation::Read, Resource::Group(&request.group_id))
    {
        Ok(()) => {
            context
                .broker
                .groups
                .leave_group(context.info(), request)
                .await
        }
        Err(code) => LeaveGroupResponse::default().with_error_code(code.code()),
    }
}

pub async fn describe(
    context: Context,
    mut request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let denied = take_denied(&context, Operation::Describe, &mut request.groups);
    let mut response = context
        .broker
        .groups
        .describe_groups(context.info(), request)
        .await;
    for group in &mut response.groups {
        if group.authorized_operations != OPERATIONS_NOT_ASKED {
            group.authorized_operations &=
                context.rights.operations(Resource::Group(&group.group_id));
        }
    }
    response.groups.extend(denied.into_iter().map(|id| {
        DescribedGroup::default()
            .with_group_id(id)
            .with_error_code(ErrorCode::GroupAuthorizationFailed.code())
    }));
    response
}

pub async fn list(context: Context, request: ListGroupsRequest) -> ListGroupsResponse {
    let mut response = context
        .broker
        .groups
        .list_groups(context.info(), request)
        .await;
    let may_see = |resource: Resource<'_>| context.rights.allow(Operation::Describe, resource);
    if !may_see(Resource::Cluster) {
        response
            .groups
            .retain(|group| may_see(Resource::Group(&group.group_id)));
    }
    response
}

pub async fn delete(context: Context, mut request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let denied = take_denied(&context, Operation::Delete, &mut request.groups_names);
    for group in &request.groups_names {
        context.note_deletion("group", group.as_str().into());
    }
    let mut response = context.broker.groups.delete_groups(request).await;
    response.results.extend(denied.into_iter().map(|id| {
        DeletableGroupResult::default()
            .with_group_id(id)
            .with_error_code(ErrorCode::GroupAuthorizationFailed.code())
    }));
    // Only NON_EMPTY_GROUP gets a message. For other codes, clients show their own text.
    for result in &mut response.results {
        result.error_message = (result.error_code == ErrorCode::NonEmptyGroup.code())
            .then(|| "The group is not empty. Stop its members first.".into());
    }
    response
}

fn take_denied(context: &Context, operation: Operation, groups: &mut Vec<GroupId>) -> Vec<GroupId> {
    groups
        .extract_if(.., |id| {
            context
                .rights
                .check(operation, Resource::Group(id))
                .is_err()
        })
        .collect()
}
