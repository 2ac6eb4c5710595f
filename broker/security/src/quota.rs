//! Quotas, and which of them applies to a client (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612).

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A kind of quota. Each limits a client's use of a resource per second, on each broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Quota {
    ProducedBytes,
    FetchedBytes,
    /// Request handling time, as a percentage of one thread.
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

/// A rate per second, which is finite and positive.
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
    /// Matches every user, client id or address that has no quota under its own name.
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

/// The quota that applies to a client. All clients with the same `user` and `client_id` share it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Share<'a> {
    pub rate: Rate,
    pub user: Option<&'a str>,
    pub client_id: Option<&'a str>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Quotas(pub BTreeMap<Entity, BTreeMap<Quota, Rate>>);

impl Quotas {
    /// Resolves a client's quotas. The most specific entity wins, and the user takes precedence
    /// over the client id.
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
