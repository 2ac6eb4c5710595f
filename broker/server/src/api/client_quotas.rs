//! DescribeClientQuotas and AlterClientQuotas, versions 0 and 1 (KIP-546).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_coordinators::group::coordinator::text;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::policy::Change;
use streamgauge_security::quota::{Entity, Name, Quota, Rate};
use streamgauge_security::{Operation, Resource};

use super::kafka::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_request as alter,
    alter_client_quotas_response as altered, describe_client_quotas_response as described,
};
use super::{Context, told};

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

pub async fn describe(
    context: Context,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let entries = entries(&context, &request);
    let (code, message) = told(&entries);
    DescribeClientQuotasResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_entries(entries.ok())
}

fn entries(
    context: &Context,
    request: &DescribeClientQuotasRequest,
) -> Result<Vec<described::EntryData>, Refusal> {
    context.demand(Operation::DescribeConfigs, Resource::Cluster)?;
    let mut wanted = BTreeMap::new();
    for component in &request.components {
        let kind = component.entity_type.as_str();
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err(Refusal::new(
                ErrorCode::UnsupportedVersion,
                format!("Unsupported entity type {kind}"),
            ));
        }
        let name = match (component.match_type, &component._match) {
            (MATCH_EXACT, Some(name)) => Some(name_of(kind, Some(name))?),
            (MATCH_DEFAULT, None) => Some(Name::Default),
            (MATCH_ANY, None) => None,
            _ => return Err(invalid("Only an exact match has a name, and it needs one")),
        };
        if wanted.insert(kind, name).is_some() {
            return Err(invalid(format!(
                "The filter names the entity type {kind} twice"
            )));
        }
    }
    if wanted.contains_key(IP) && wanted.len() > 1 {
        return Err(invalid(
            "An address cannot be combined with a user or a client id",
        ));
    }
    let policy = context.broker.node.policy();
    let found = policy.quotas.0.iter().filter(|(entity, _)| {
        parts(entity)
            .into_iter()
            .all(|(kind, name)| match wanted.get(kind) {
                None => name.is_none() || !request.strict,
                Some(None) => name.is_some(),
                Some(wanted) => wanted == name,
            })
    });
    Ok(found.map(|(entity, rates)| entry(entity, rates)).collect())
}

fn parts(entity: &Entity) -> [(&'static str, &Option<Name>); 3] {
    [
        (USER, &entity.user),
        (CLIENT_ID, &entity.client_id),
        (IP, &entity.ip),
    ]
}

fn entry(entity: &Entity, rates: &BTreeMap<Quota, Rate>) -> described::EntryData {
    let names = parts(entity).into_iter().filter_map(|(kind, name)| {
        let name = match name.as_ref()? {
            Name::Default => None,
            Name::Is(name) => Some(text(name)),
        };
        Some(
            described::EntityData::default()
                .with_entity_type(text(kind))
                .with_entity_name(name),
        )
    });
    let values = rates.iter().map(|(quota, rate)| {
        described::ValueData::default()
            .with_key(text(quota.name()))
            .with_value(rate.per_second())
    });
    described::EntryData::default()
        .with_entity(names.collect())
        .with_values(values.collect())
}

pub async fn alter(
    context: Context,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let allowed = context.demand(Operation::AlterConfigs, Resource::Cluster);
    let outcomes = request
        .entries
        .iter()
        .map(|entry| allowed.clone().and_then(|()| changes(entry)));
    let outcomes: Vec<Result<Vec<Change>, Refusal>> = outcomes.collect();
    let changes = outcomes
        .iter()
        .flatten()
        .flatten()
        .filter(|_| !request.validate_only)
        .cloned()
        .collect();
    let written = context.change_policy(|_| (changes, ())).await;
    let entries = request
        .entries
        .into_iter()
        .zip(outcomes)
        .map(|(entry, outcome)| {
            let entity = entry.entity.into_iter().map(|part| {
                altered::EntityData::default()
                    .with_entity_type(part.entity_type)
                    .with_entity_name(part.entity_name)
            });
            let (code, message) = told(&outcome.and(written.clone()));
            altered::EntryData::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_entity(entity.collect())
        });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn changes(entry: &alter::EntryData) -> Result<Vec<Change>, Refusal> {
    let entity = entity(&entry.entity)?;
    let mut seen = BTreeSet::new();
    let changes = entry.ops.iter().map(|wanted| {
        let key = wanted.key.as_str();
        let quota = entity.quotas().iter().find(|quota| quota.name() == key);
        let quota = *quota.ok_or_else(|| invalid(format!("Invalid configuration key {key}")))?;
        if !seen.insert(quota) {
            return Err(invalid(format!("Duplicate quota key {key}")));
        }
        let may_have_fraction = matches!(quota, Quota::RequestTime | Quota::Mutations);
        let rate = match Rate::new(wanted.value) {
            _ if wanted.remove => None,
            None => return Err(invalid(format!("Quota {key} must be greater than 0"))),
            rate if may_have_fraction || wanted.value.fract() == 0.0 => rate,
            _ => return Err(invalid(format!("Quota {key} must be a whole number"))),
        };
        Ok(Change::Quota {
            entity: entity.clone(),
            quota,
            rate,
        })
    });
    changes.collect()
}

fn entity(parts: &[alter::EntityData]) -> Result<Entity, Refusal> {
    let mut entity = Entity::default();
    for part in parts {
        let kind = part.entity_type.as_str();
        let place = match kind {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            _ => {
                return Err(invalid(format!(
                    "Unhandled client quota entity type: {kind}"
                )));
            }
        };
        if place
            .replace(name_of(kind, part.entity_name.as_deref())?)
            .is_some()
        {
            return Err(invalid(format!("The entity names the type {kind} twice")));
        }
    }
    match parts.is_empty() || entity.ip.is_some() && parts.len() > 1 {
        true => Err(invalid(
            "A quota is for a user, a client id, both, or an address",
        )),
        false => Ok(entity),
    }
}

fn name_of(kind: &str, name: Option<&str>) -> Result<Name, Refusal> {
    match name {
        None => Ok(Name::Default),
        Some(name) if kind == IP => match name.parse::<IpAddr>() {
            Ok(ip) => Ok(Name::Is(ip.to_canonical().to_string())),
            Err(_) => Err(invalid(format!("{name} is not an IP address"))),
        },
        Some(name) => Ok(Name::Is(name.to_owned())),
    }
}

fn invalid(reason: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, reason)
}
