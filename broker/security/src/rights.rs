//! Authorizes one caller's operations, against the ACLs as they were when its request began.

use std::sync::Arc;

use streamgauge_protocol::error::ErrorCode;

use super::acl::Permission;
use super::audit::{Audit, Event};
use super::{Caller, Operation, Policy, Principal, Resource};

/// The settings of a broker that enforces ACLs.
#[derive(Debug, Clone, Default)]
pub struct Authorizer {
    pub super_users: Vec<Principal>,
    /// `allow.everyone.if.no.acl.found`
    pub allows_without_acl: bool,
}

/// A caller's permissions. Checks take no lock, so they may run while the metadata is locked.
#[derive(Clone)]
pub struct Rights {
    caller: Arc<Caller>,
    /// `None` if the caller may do everything.
    bounds: Option<Bounds>,
}

#[derive(Clone)]
struct Bounds {
    policy: Arc<Policy>,
    without_acl: Permission,
    audit: Arc<Audit>,
    request: &'static str,
}

impl Rights {
    /// `request` names what the caller is doing, for the audit.
    pub fn new(
        authorizer: Option<&Authorizer>,
        policy: &Arc<Policy>,
        audit: &Arc<Audit>,
        caller: &Arc<Caller>,
        request: &'static str,
    ) -> Self {
        let principal = &caller.principal;
        let authorizer = authorizer.filter(|authorizer| {
            !principal.is_broker() && !authorizer.super_users.contains(principal)
        });
        Self {
            caller: Arc::clone(caller),
            bounds: authorizer.map(|authorizer| Bounds {
                policy: Arc::clone(policy),
                without_acl: match authorizer.allows_without_acl {
                    true => Permission::Allow,
                    false => Permission::Deny,
                },
                audit: Arc::clone(audit),
                request,
            }),
        }
    }

    pub fn caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    /// Whether the caller may do everything, so that nothing needs to be looked up.
    pub fn are_unlimited(&self) -> bool {
        self.bounds.is_none()
    }

    /// Authorizes without logging a denial. Use it to filter lists, or when another permission
    /// would also suffice.
    pub fn allow(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.bounds.as_ref().is_none_or(|bounds| {
            let verdict = bounds
                .policy
                .acls
                .authorize(&self.caller, operation, resource);
            verdict.unwrap_or(bounds.without_acl) == Permission::Allow
        })
    }

    /// Authorizes access to a resource that the caller has named. A denial is logged and audited.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        match &self.bounds {
            Some(bounds) if !self.allow(operation, resource) => {
                let denied = Event::Denied {
                    request: bounds.request,
                    operation,
                    resource: resource.to_string(),
                };
                bounds.audit.note(&self.caller, denied);
                Err(resource.denial())
            }
            _ => Ok(()),
        }
    }

    /// Authorizes creating or deleting a topic, by a permission on the topic or on the cluster.
    pub fn check_here_or_on_cluster(
        &self,
        operation: Operation,
        topic: &str,
    ) -> Result<(), ErrorCode> {
        match self.allow(operation, Resource::Cluster) {
            true => Ok(()),
            false => self.check(operation, Resource::Topic(topic)),
        }
    }

    /// The error message for a permission that the caller lacks.
    pub fn lack(&self, operation: Operation, resource: Resource<'_>) -> String {
        format!(
            "{} lacks the right {operation:?} on {resource}",
            self.caller.principal
        )
    }

    /// Whether there is a topic that the caller could write to.
    pub fn allow_some_write(&self) -> bool {
        let by_acls = |bounds: &Bounds| bounds.policy.acls.allow_some_write(&self.caller);
        // No topic has this name, so only wildcards and the default apply to it.
        self.allow(Operation::Write, Resource::Topic("\0"))
            || self.bounds.as_ref().is_some_and(by_acls)
    }

    /// The operations that the caller may do on a resource, one bit for each (KIP-430).
    pub fn operations(&self, resource: Resource<'_>) -> i32 {
        let operations = resource.operations().iter();
        let allowed = operations.filter(|operation| self.allow(**operation, resource));
        allowed.fold(0, |bits, operation| bits | 1 << *operation as i8)
    }
}
