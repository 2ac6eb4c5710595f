//! The settings of single consumer groups (KIP-848). Each overrides the broker setting of the same
//! name after `group.`, within bounds that the broker sets.

use super::definition::{ConfigType, Definition, Validator};
use super::settings::{ConfigMap, StaticSettings};

pub const HEARTBEAT_INTERVAL: &str = "consumer.heartbeat.interval.ms";
pub const SESSION_TIMEOUT: &str = "consumer.session.timeout.ms";

/// The most groups that have settings.
pub const GROUPS_MAX: usize = 10_000;

/// Sorted by name.
pub static GROUP_DEFINITIONS: &[Definition] = &[
    Definition::new(
        HEARTBEAT_INTERVAL,
        ConfigType::Int,
        None,
        Validator::AtLeast(1),
        "The interval at which members of the consumer protocol send heartbeats.",
    ),
    Definition::new(
        SESSION_TIMEOUT,
        ConfigType::Int,
        None,
        Validator::AtLeast(1),
        "The time without a heartbeat after which a member of the consumer protocol is removed.",
    ),
];

pub fn group_definition(name: &str) -> Option<&'static Definition> {
    GROUP_DEFINITIONS.iter().find(|known| known.name == name)
}

/// The value that a group has set.
pub fn own_value(overrides: &ConfigMap, name: &str) -> Option<i32> {
    overrides.get(name)?.trim().parse().ok()
}

/// The value for groups that have not set one.
pub fn default_value(broker: &StaticSettings, name: &str) -> i64 {
    broker_value(broker, &format!("group.{name}"))
}

fn broker_value(broker: &StaticSettings, name: &str) -> i64 {
    let value = broker.value(name).and_then(|value| value.as_integer());
    value.unwrap_or_default()
}

/// Validates all settings of a group.
pub fn check(overrides: &ConfigMap, broker: &StaticSettings) -> Result<(), String> {
    for (name, text) in overrides {
        let definition = group_definition(name).ok_or_else(|| {
            format!("Unknown group config name: {name}; known are {HEARTBEAT_INTERVAL} and {SESSION_TIMEOUT}")
        })?;
        let value = definition.parse(text).map_err(|error| error.to_string())?;
        let (min, max) = match definition.name {
            SESSION_TIMEOUT => (
                "group.consumer.min.session.timeout.ms",
                "group.consumer.max.session.timeout.ms",
            ),
            _ => (
                "group.consumer.min.heartbeat.interval.ms",
                "group.consumer.max.heartbeat.interval.ms",
            ),
        };
        let range = broker_value(broker, min)..=broker_value(broker, max);
        if value
            .as_integer()
            .is_none_or(|value| !range.contains(&value))
        {
            let (low, high) = range.into_inner();
            return Err(format!(
                "{name} must be from {low} ({min}) to {high} ({max})"
            ));
        }
    }
    let value = |name| own_value(overrides, name).map_or(default_value(broker, name), i64::from);
    match overrides.is_empty() || value(HEARTBEAT_INTERVAL) < value(SESSION_TIMEOUT) {
        true => Ok(()),
        false => Err(format!(
            "{SESSION_TIMEOUT} must be greater than {HEARTBEAT_INTERVAL}"
        )),
    }
}
