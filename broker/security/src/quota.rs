//! Quotas, and which of them applies to a client (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612).

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A resource of which a client may use only so much each second, on each broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Quota {
    ProducedBytes,
    FetchedBytes,
    /// Hundredths of a second that a thread works on requests.
    RequestTime,
    /// Partitions that are created or deleted.
    Mutations,
    Connections,
}

impl Quota {
    pub fn name(self) -> &'static str {
        match self {
            Self::ProducedBytes => "producer_byte_rate",
            Self::FetchedBytes => "consumer_byte_rate",
            Self::RequestTime => "request_percentage",
            Self::Mutations => "controller_mutation_rate",
            Self::Connections => "connection_creation_rate",
        }
    }
}

/// An amount for each second: finite, and more than nothing.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Rate(f64);

impl Eq for Rate {}

impl Rate {
    pub fn new(per_second: f64) -> Option<Self> {
        (per_second.is_finite() && per_second > 0.0).then_some(Self(per_second))
    }

    pub fn per_second(self) -> f64 {
        self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Name {
    /// Stands for each one that has no quota under its own name.
    Default,
    Is(String),
}

/// The clients that a quota is for: by user, by client id, by both, or by address.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entity {
    pub user: Option<Name>,
    pub client_id: Option<Name>,
    pub ip: Option<Name>,
}

impl Entity {
    /// The quotas that can be set for the entity.
    pub fn quotas(&self) -> &'static [Quota] {
        use Quota::*;
        match self.ip {
            Some(_) => &[Connections],
            None => &[ProducedBytes, FetchedBytes, RequestTime, Mutations],
        }
    }
}

/// A quota in force. All clients with the same user and client id here share it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Share<'a> {
    pub rate: Rate,
    pub user: Option<&'a str>,
    pub client_id: Option<&'a str>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Quotas(pub BTreeMap<Entity, BTreeMap<Quota, Rate>>);

impl Quotas {
    /// The quotas of a client. The most specific entity wins, and the user counts before the id.
    pub fn of_client<'a>(&self, user: &'a str, client_id: &'a str) -> BTreeMap<Quota, Share<'a>> {
        let mut found = BTreeMap::new();
        if self.0.is_empty() {
            return found;
        }
        let choices = |name: &str| [Some(Name::Is(name.to_owned())), Some(Name::Default), None];
        let mut entity = Entity::default();
        for by_user in choices(user) {
            entity.user = by_user;
            for by_id in choices(client_id) {
                entity.client_id = by_id;
                for (quota, rate) in self.0.get(&entity).into_iter().flatten() {
                    found.entry(*quota).or_insert(Share {
                        rate: *rate,
                        user: entity.user.is_some().then_some(user),
                        client_id: entity.client_id.is_some().then_some(client_id),
                    });
                }
            }
        }
        found
    }

    /// How many connections an address may open each second.
    pub fn of_address(&self, ip: IpAddr) -> Option<Rate> {
        [Name::Is(ip.to_string()), Name::Default]
            .into_iter()
            .find_map(|name| {
                let entity = Entity {
                    ip: Some(name),
                    ..Entity::default()
                };
                self.0.get(&entity)?.get(&Quota::Connections).copied()
            })
    }
}
