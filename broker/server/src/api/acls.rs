//! DescribeAcls, CreateAcls and DeleteAcls, versions 1 to 3 (KIP-140, KIP-290).
//!
//! Without an authorizer, all three return SECURITY_DISABLED, as in Kafka.

use std::collections::BTreeSet;
use std::net::IpAddr;

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_coordinators::group::coordinator::text;
use streamgauge_process::logging;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::acl::{
    ANY, Acl, AclFilter, CLUSTER_NAME, MATCH, PatternType, Permission, ResourceType, WILDCARD,
};
use streamgauge_security::policy::Change;
use streamgauge_security::{Operation, Policy, Principal, Resource};

use super::kafka::create_acls_request::AclCreation;
use super::kafka::create_acls_response::AclCreationResult;
use super::kafka::delete_acls_request::DeleteAclsFilter;
use super::kafka::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use super::kafka::describe_acls_response::{AclDescription, DescribeAclsResource};
use super::kafka::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use super::{Context, told};

pub async fn describe(context: Context, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let wanted = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let wanted = check(&context, Operation::Describe).and_then(|()| filter(&wanted));
    let policy = context.broker.node.policy();
    let found: Vec<&Acl> = match &wanted {
        Ok(wanted) => policy
            .acls
            .iter()
            .filter(|acl| wanted.matches(acl))
            .collect(),
        Err(_) => Vec::new(),
    };
    let by_pattern = found.chunk_by(|one, next| {
        (one.resource_type, &one.name, one.pattern_type)
            == (next.resource_type, &next.name, next.pattern_type)
    });
    let (code, message) = told(&wanted);
    DescribeAclsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_resources(by_pattern.filter_map(described).collect())
}

pub async fn create(context: Context, request: CreateAclsRequest) -> CreateAclsResponse {
    let allowed = check(&context, Operation::Alter);
    let wanted = request
        .creations
        .iter()
        .map(|creation| allowed.clone().and_then(|()| acl(creation)));
    let wanted: Vec<Result<Acl, Refusal>> = wanted.collect();
    let changes = wanted
        .iter()
        .flatten()
        .cloned()
        .map(Change::AclAdded)
        .collect();
    let written = context.change_policy(|_| (changes, ())).await;
    let results = wanted.into_iter().map(|acl| {
        let (code, message) = told(&acl.and(written.clone()));
        AclCreationResult::default()
            .with_error_code(code)
            .with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

pub async fn delete(context: Context, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let allowed = check(&context, Operation::Alter);
    let filters = request
        .filters
        .iter()
        .map(|wanted| allowed.clone().and_then(|()| filter(wanted)));
    let filters: Vec<Result<AclFilter, Refusal>> = filters.collect();
    let valid: Vec<AclFilter> = filters.iter().flatten().cloned().collect();
    let decide = move |policy: &Policy| {
        let found = policy
            .acls
            .iter()
            .filter(|acl| valid.iter().any(|filter| filter.matches(acl)));
        let found: BTreeSet<Acl> = found.cloned().collect();
        (
            found.iter().cloned().map(Change::AclRemoved).collect(),
            found,
        )
    };
    let removed = context.change_policy(decide).await;
    let results = filters.into_iter().map(|filter| {
        let matching = filter.and_then(|filter| {
            let removed = removed.as_ref().map_err(Clone::clone)?.iter();
            Ok(removed
                .filter(|acl| filter.matches(acl))
                .map(deleted)
                .collect())
        });
        let (code, message) = told(&matching);
        DeleteAclsFilterResult::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_matching_acls(matching.unwrap_or_default())
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}

fn check(context: &Context, operation: Operation) -> Result<(), Refusal> {
    if context.broker.node.config.security.authorizer.is_none() {
        return Err(Refusal::new(
            ErrorCode::SecurityDisabled,
            "No Authorizer is configured on the broker",
        ));
    }
    context.demand(operation, Resource::Cluster)
}

fn invalid(what: &str) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, format!("Invalid {what}"))
}

fn acl(creation: &AclCreation) -> Result<Acl, Refusal> {
    let acl = Acl {
        resource_type: ResourceType::from_code(creation.resource_type)
            .ok_or_else(|| invalid("resource type"))?,
        name: creation.resource_name.to_string(),
        pattern_type: PatternType::from_code(creation.resource_pattern_type)
            .ok_or_else(|| invalid("pattern type"))?,
        principal: Principal::parse(&creation.principal)
            .ok_or_else(|| invalid("principal; expected User:NAME"))?,
        host: creation.host.to_string(),
        operation: Operation::from_code(creation.operation).ok_or_else(|| invalid("operation"))?,
        permission: Permission::from_code(creation.permission_type)
            .ok_or_else(|| invalid("permission type"))?,
    };
    if acl.name.is_empty() {
        return Err(invalid("empty resource name"));
    }
    if acl.resource_type == ResourceType::Cluster && acl.name != CLUSTER_NAME {
        return Err(invalid(&format!(
            "name of the cluster; it is {CLUSTER_NAME}"
        )));
    }
    if acl.host != WILDCARD && acl.host.parse::<IpAddr>().is_err() {
        // Only warn, because Kafka accepts such an ACL too.
        logging::warn!(
            host = acl.host,
            "an ACL applies to nobody: its host is not an IP address"
        );
    }
    Ok(acl)
}

fn filter(wanted: &DeleteAclsFilter) -> Result<AclFilter, Refusal> {
    fn one<T>(code: i8, read: fn(i8) -> Option<T>) -> Result<Option<T>, Refusal> {
        (code != ANY)
            .then(|| read(code).ok_or_else(|| invalid("element in the filter")))
            .transpose()
    }
    let owned = |text: &Option<StrBytes>| text.as_ref().map(ToString::to_string);
    Ok(AclFilter {
        resource_type: one(wanted.resource_type_filter, ResourceType::from_code)?,
        name: owned(&wanted.resource_name_filter),
        finds_covering: wanted.pattern_type_filter == MATCH,
        pattern_type: match wanted.pattern_type_filter {
            MATCH => None,
            code => one(code, PatternType::from_code)?,
        },
        principal: owned(&wanted.principal_filter),
        host: owned(&wanted.host_filter),
        operation: one(wanted.operation, Operation::from_code)?,
        permission: one(wanted.permission_type, Permission::from_code)?,
    })
}

/// Builds the DescribeAcls entry for the ACLs of one resource pattern.
fn described(acls: &[&Acl]) -> Option<DescribeAclsResource> {
    let first = acls.first()?;
    let entries = acls.iter().map(|acl| {
        AclDescription::default()
            .with_principal(text(&acl.principal.to_string()))
            .with_host(text(&acl.host))
            .with_operation(acl.operation as i8)
            .with_permission_type(acl.permission as i8)
    });
    let resource = DescribeAclsResource::default()
        .with_resource_type(first.resource_type as i8)
        .with_resource_name(text(&first.name))
        .with_pattern_type(first.pattern_type as i8);
    Some(resource.with_acls(entries.collect()))
}

fn deleted(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type as i8)
        .with_resource_name(text(&acl.name))
        .with_pattern_type(acl.pattern_type as i8)
        .with_principal(text(&acl.principal.to_string()))
        .with_host(text(&acl.host))
        .with_operation(acl.operation as i8)
        .with_permission_type(acl.permission as i8)
}
