//! The ACLs, users and quotas of a cluster, and the metadata log records that change them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::acl::{Acl, Acls};
use super::quota::{Entity, Quota, Quotas, Rate};
use super::scram::{Credential, Hash};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Policy {
    pub acls: Acls,
    /// The credentials for SCRAM, by user.
    pub users: BTreeMap<String, BTreeMap<Hash, Credential>>,
    pub quotas: Quotas,
    /// The secret from which all brokers derive the same decoy SCRAM salt for an unknown user.
    pub decoy_secret: Option<[u8; 24]>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    AclAdded(Acl),
    AclRemoved(Acl),
    DecoySecret([u8; 24]),
    /// Sets a credential, or removes it.
    Credential {
        user: String,
        hash: Hash,
        credential: Option<Credential>,
    },
    /// Sets a quota, or removes it.
    Quota {
        entity: Entity,
        quota: Quota,
        rate: Option<Rate>,
    },
}

impl Change {
    /// The change as JSON, without its secrets.
    pub fn shown(&self) -> Value {
        match self {
            Self::Credential {
                user,
                hash,
                credential,
            } => {
                json!({ "credential": { "user": user, "hash": hash, "is_set": credential.is_some() } })
            }
            Self::DecoySecret(_) => json!("decoy-secret"),
            Self::AclAdded(_) | Self::AclRemoved(_) | Self::Quota { .. } => json!(self),
        }
    }
}

impl Policy {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::DecoySecret(secret) => self.decoy_secret = Some(secret),
            Change::AclAdded(acl) => self.acls.insert(acl),
            Change::AclRemoved(acl) => self.acls.remove(&acl),
            Change::Credential {
                user,
                hash,
                credential,
            } => set(&mut self.users, user, hash, credential),
            Change::Quota {
                entity,
                quota,
                rate,
            } => set(&mut self.quotas.0, entity, quota, rate),
        }
    }

    /// The changes that rebuild this policy from an empty one.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let Self {
            acls,
            users,
            quotas,
            decoy_secret,
        } = self;
        let users = users.iter().flat_map(|(user, credentials)| {
            credentials
                .iter()
                .map(|(hash, credential)| Change::Credential {
                    user: user.clone(),
                    hash: *hash,
                    credential: Some(credential.clone()),
                })
        });
        let quotas = quotas.0.iter().flat_map(|(entity, rates)| {
            rates.iter().map(|(quota, rate)| Change::Quota {
                entity: entity.clone(),
                quota: *quota,
                rate: Some(*rate),
            })
        });
        acls.iter()
            .cloned()
            .map(Change::AclAdded)
            .chain(users)
            .chain(quotas)
            .chain(decoy_secret.map(Change::DecoySecret))
    }
}

/// Sets or removes a value in a map of maps, and leaves no empty map behind.
fn set<O: Ord, K: Ord, V>(
    maps: &mut BTreeMap<O, BTreeMap<K, V>>,
    owner: O,
    key: K,
    value: Option<V>,
) {
    let mut map = maps.remove(&owner).unwrap_or_default();
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
    if !map.is_empty() {
        maps.insert(owner, map);
    }
}
