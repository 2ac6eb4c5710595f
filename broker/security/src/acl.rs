//! Access control lists, evaluated as Kafka's `StandardAuthorizer` does (KIP-11, KIP-290, KIP-801).
//!
//! An ACL allows or denies an operation on some resources to a principal at a host. A Deny ACL
//! overrides any Allow ACL. The discriminants of all enums are Kafka's protocol codes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use streamgauge_protocol::error::ErrorCode;

use super::{Caller, Principal};

/// Matches every resource, user or host.
pub const WILDCARD: &str = "*";
/// The name of the only resource of the type `Cluster`.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// In the protocol's ACL filters, this code matches every variant of an enum.
pub const ANY: i8 = 1;
/// The pattern type of a filter that finds all ACLs which apply to a name.
pub const MATCH: i8 = 2;

macro_rules! coded {
    ($name:ident { $($variant:ident = $code:literal),* $(,)? }) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[repr(i8)]
        pub enum $name {
            $($variant = $code),*
        }

        impl $name {
            pub const EACH: &[Self] = &[$(Self::$variant),*];

            pub fn from_code(code: i8) -> Option<Self> {
                Self::EACH.iter().copied().find(|known| *known as i8 == code)
            }
        }
    };
}

coded!(ResourceType {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
    DelegationToken = 6,
    User = 7,
});
coded!(PatternType { Literal = 3, Prefixed = 4 });
coded!(Permission { Deny = 2, Allow = 3 });
coded!(Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
    TwoPhaseCommit = 15,
});

/// A resource that a client wants to access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
}

impl<'a> Resource<'a> {
    pub fn parts(self) -> (ResourceType, &'a str) {
        match self {
            Self::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
            Self::Topic(name) => (ResourceType::Topic, name),
            Self::Group(name) => (ResourceType::Group, name),
            Self::TransactionalId(name) => (ResourceType::TransactionalId, name),
        }
    }

    /// The error code for a client that is not authorized to access the resource.
    pub fn denial(self) -> ErrorCode {
        match self {
            Self::Cluster => ErrorCode::ClusterAuthorizationFailed,
            Self::Topic(_) => ErrorCode::TopicAuthorizationFailed,
            Self::Group(_) => ErrorCode::GroupAuthorizationFailed,
            Self::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
        }
    }

    /// The operations that exist for the resource.
    #[rustfmt::skip]
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Cluster => &[
                Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs,
                IdempotentWrite,
            ],
            Self::Topic(_) => &[
                Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs,
            ],
            Self::Group(_) => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::TransactionalId(_) => &[Write, Describe, TwoPhaseCommit],
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (resource_type, name) = self.parts();
        write!(formatter, "{resource_type:?}:{name}")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    pub resource_type: ResourceType,
    pub name: String,
    pub pattern_type: PatternType,
    pub principal: Principal,
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

impl Acl {
    /// Whether the ACL's resource pattern matches `name`.
    fn covers(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Whether the ACL applies to this caller and operation. Permission to use a resource implies
    /// permission to describe it, but a denial applies only to the operation that it names.
    fn concerns(&self, caller: &Caller, wanted: Operation) -> bool {
        use Operation::*;
        let is_implied = matches!(
            (self.operation, wanted),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        let is_operation = [All, wanted].contains(&self.operation)
            || is_implied && self.permission == Permission::Allow;
        let Principal { kind, name } = &self.principal;
        is_operation
            && *kind == caller.principal.kind
            && (*name == caller.principal.name || &**name == WILDCARD)
            && (self.host == WILDCARD || self.host.parse::<IpAddr>() == Ok(caller.host))
    }
}

/// Selects ACLs to list or to delete. A field that is `None` matches any ACL.
#[derive(Debug, Clone, Default)]
pub struct AclFilter {
    pub resource_type: Option<ResourceType>,
    pub name: Option<String>,
    /// Whether to also match the prefixed and wildcard ACLs that apply to `name`.
    pub finds_covering: bool,
    pub pattern_type: Option<PatternType>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl AclFilter {
    pub fn matches(&self, acl: &Acl) -> bool {
        fn is<T: PartialEq>(wanted: &Option<T>, found: &T) -> bool {
            wanted.as_ref().is_none_or(|wanted| wanted == found)
        }
        let is_name = match &self.name {
            Some(name) if self.finds_covering => acl.covers(name),
            name => is(name, &acl.name),
        };
        is_name
            && is(&self.resource_type, &acl.resource_type)
            && is(&self.pattern_type, &acl.pattern_type)
            && is(&self.host, &acl.host)
            && is(&self.operation, &acl.operation)
            && is(&self.permission, &acl.permission)
            && is(&self.principal, &acl.principal.to_string())
    }
}

type ByName = BTreeMap<Vec<u8>, BTreeSet<Acl>>;

/// All ACLs of a cluster, indexed by resource name so that authorization skips unrelated ones.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Acls(BTreeMap<ResourceType, ByName>);

impl Acls {
    pub fn insert(&mut self, acl: Acl) {
        let by_name = self.0.entry(acl.resource_type).or_default();
        by_name
            .entry(acl.name.clone().into_bytes())
            .or_default()
            .insert(acl);
    }

    pub fn remove(&mut self, acl: &Acl) {
        let by_name = self.0.entry(acl.resource_type).or_default();
        if let Some(named) = by_name.get_mut(acl.name.as_bytes())
            && named.remove(acl)
            && named.is_empty()
        {
            by_name.remove(acl.name.as_bytes());
        }
        self.0.retain(|_, by_name| !by_name.is_empty());
    }

    /// Iterates over all ACLs. Those with the same resource pattern are adjacent.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.0.values().flat_map(ByName::values).flatten()
    }

    /// Evaluates the ACLs for an operation. Returns `None` if the resource has no ACLs at all.
    pub fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<Permission> {
        let (resource_type, name) = resource.parts();
        let mut verdict = None;
        for acl in covering(self.0.get(&resource_type)?, name) {
            match (acl.concerns(caller, operation), acl.permission) {
                (true, Permission::Deny) => return Some(Permission::Deny),
                (true, Permission::Allow) => verdict = Some(Permission::Allow),
                (false, _) => verdict = verdict.or(Some(Permission::Deny)),
            }
        }
        verdict
    }

    /// Whether the ACLs let the caller write to some topic (KIP-679).
    pub fn allow_some_write(&self, caller: &Caller) -> bool {
        let topics = self.0.get(&ResourceType::Topic).into_iter();
        let acls = topics.flat_map(ByName::values).flatten();
        acls.filter(|acl| acl.concerns(caller, Operation::Write))
            .any(|acl| {
                // Test a prefix with a topic that no other ACL names: real names cannot contain
                // NUL.
                let example = match acl.pattern_type {
                    PatternType::Literal => acl.name.clone(),
                    PatternType::Prefixed => format!("{}\0", acl.name),
                };
                self.authorize(caller, Operation::Write, Resource::Topic(&example))
                    == Some(Permission::Allow)
            })
    }
}

/// The ACLs that apply to a resource name: literal, prefixed and wildcard matches.
fn covering<'a>(by_name: &'a ByName, name: &'a str) -> impl Iterator<Item = &'a Acl> {
    let mut rest = name.as_bytes();
    // Find the keys that are prefixes of `name`. Each step takes the greatest key up to `rest`. Any
    // remaining prefix is no longer than the common prefix of that key and `rest`.
    let prefixes = std::iter::from_fn(move || {
        while !rest.is_empty() {
            let up_to = (Bound::Unbounded, Bound::Included(rest));
            let (key, acls) = by_name.range::<[u8], _>(up_to).next_back()?;
            let common = key.iter().zip(rest).take_while(|(a, b)| a == b).count();
            if common == key.len() {
                rest = rest.get(..common.saturating_sub(1))?;
                return Some(acls);
            }
            rest = rest.get(..common)?;
        }
        None
    });
    let candidates = prefixes.chain(by_name.get(WILDCARD.as_bytes())).flatten();
    candidates.filter(move |acl| acl.covers(name))
}
