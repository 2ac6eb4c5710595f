//! Random policy changes, for property tests in this crate and its dependents.

use proptest::prelude::*;
use proptest::sample::select;

use super::acl::{Acl, PatternType, Permission, ResourceType};
use super::policy::Change;
use super::quota::{Entity, Name, Quota, Rate};
use super::scram::{Credential, Hash};
use super::{Operation, Principal};

pub fn change() -> impl Strategy<Value = Change> {
    let credential = |(user, is_set): (String, bool)| Change::Credential {
        credential: is_set.then(|| Credential::decoy(Hash::Sha256, b"", &user)),
        hash: Hash::Sha256,
        user,
    };
    prop_oneof![
        acl().prop_map(Change::AclAdded),
        acl().prop_map(Change::AclRemoved),
        ("[xy]", any::<bool>()).prop_map(credential),
        (0..3).prop_map(|rate| quota(Some(Name::Default), None, f64::from(rate) / 2.0)),
    ]
}

fn acl() -> impl Strategy<Value = Acl> {
    let parts = (
        "[ab]{1,3}|\\*",
        select(PatternType::EACH),
        "[xy*]",
        select(Permission::EACH),
    );
    parts.prop_map(|(name, pattern_type, user, permission)| Acl {
        resource_type: ResourceType::Topic,
        name,
        pattern_type,
        principal: Principal::user(&user),
        host: "*".to_owned(),
        operation: Operation::Write,
        permission,
    })
}

pub(crate) fn quota(user: Option<Name>, client_id: Option<Name>, rate: f64) -> Change {
    Change::Quota {
        entity: Entity {
            user,
            client_id,
            ip: None,
        },
        quota: Quota::ProducedBytes,
        rate: Rate::new(rate),
    }
}
