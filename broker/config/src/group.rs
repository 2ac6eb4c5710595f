//! Per-group settings of consumer groups (KIP-848) and share groups (KIP-932). Each numeric one
//! overrides the broker setting of the same name with the prefix `group.`, within the broker's
//! bounds.

use jiff::SpanRelativeTo;
use jiff::fmt::temporal::SpanParser;

use super::broker_table::broker_definition;
use super::definition::{ConfigType, Definition, Validator};
use super::settings::{BrokerLayers, ConfigMap, StaticSettings};

pub const HEARTBEAT_INTERVAL: &str = "consumer.heartbeat.interval.ms";
pub const SESSION_TIMEOUT: &str = "consumer.session.timeout.ms";
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
pub(super) const DEAD_LETTER_COPY: &str = "errors.deadletterqueue.copy.record.enable";
pub(super) const AUTO_OFFSET_RESET: &str = "share.auto.offset.reset";
pub(super) const ISOLATION_LEVEL: &str = "share.isolation.level";
pub(super) const RENEW_ENABLE: &str = "share.renew.acknowledge.enable";

/// The maximum number of groups that can have their own settings.
pub const GROUPS_MAX: usize = 10_000;

/// The names of a numeric group setting, and of the broker settings with its default and bounds.
#[derive(Clone, Copy)]
pub(super) struct Bounded {
    pub name: &'static str,
    pub default: &'static str,
    pub min: &'static str,
    pub max: &'static str,
}

const CONSUMER_HEARTBEAT_INTERVAL: Bounded = Bounded {
    name: HEARTBEAT_INTERVAL,
    default: "group.consumer.heartbeat.interval.ms",
    min: "group.consumer.min.heartbeat.interval.ms",
    max: "group.consumer.max.heartbeat.interval.ms",
};
const CONSUMER_SESSION_TIMEOUT: Bounded = Bounded {
    name: SESSION_TIMEOUT,
    default: "group.consumer.session.timeout.ms",
    min: "group.consumer.min.session.timeout.ms",
    max: "group.consumer.max.session.timeout.ms",
};
pub(super) const ASSIGNMENT_INTERVAL: Bounded = Bounded {
    name: "share.assignment.interval.ms",
    default: "group.share.assignment.interval.ms",
    min: "group.share.min.assignment.interval.ms",
    max: "group.share.max.assignment.interval.ms",
};
pub(super) const DELIVERY_COUNT_LIMIT: Bounded = Bounded {
    name: "share.delivery.count.limit",
    default: "group.share.delivery.count.limit",
    min: "group.share.min.delivery.count.limit",
    max: "group.share.max.delivery.count.limit",
};
pub(super) const SHARE_HEARTBEAT_INTERVAL: Bounded = Bounded {
    name: "share.heartbeat.interval.ms",
    default: "group.share.heartbeat.interval.ms",
    min: "group.share.min.heartbeat.interval.ms",
    max: "group.share.max.heartbeat.interval.ms",
};
pub(super) const RECORD_LOCKS: Bounded = Bounded {
    name: "share.partition.max.record.locks",
    default: "group.share.partition.max.record.locks",
    min: "group.share.min.partition.max.record.locks",
    max: "group.share.max.partition.max.record.locks",
};
pub(super) const RECORD_LOCK_DURATION: Bounded = Bounded {
    name: "share.record.lock.duration.ms",
    default: "group.share.record.lock.duration.ms",
    min: "group.share.min.record.lock.duration.ms",
    max: "group.share.max.record.lock.duration.ms",
};
pub(super) const SHARE_SESSION_TIMEOUT: Bounded = Bounded {
    name: "share.session.timeout.ms",
    default: "group.share.session.timeout.ms",
    min: "group.share.min.session.timeout.ms",
    max: "group.share.max.session.timeout.ms",
};

const CONSUMER_NUMBERS: [Bounded; 2] = [CONSUMER_HEARTBEAT_INTERVAL, CONSUMER_SESSION_TIMEOUT];
pub(super) const SHARE_NUMBERS: [Bounded; 6] = [
    ASSIGNMENT_INTERVAL,
    DELIVERY_COUNT_LIMIT,
    SHARE_HEARTBEAT_INTERVAL,
    RECORD_LOCKS,
    RECORD_LOCK_DURATION,
    SHARE_SESSION_TIMEOUT,
];

const fn number(bounded: Bounded, min: i64, documentation: &'static str) -> Definition {
    let validator = Validator::AtLeast(min);
    Definition::new(
        bounded.name,
        ConfigType::Int,
        None,
        validator,
        documentation,
    )
}

/// All group settings, sorted by name. One without a default inherits the broker's value.
#[rustfmt::skip]
pub static GROUP_DEFINITIONS: &[Definition] = &[
    number(CONSUMER_HEARTBEAT_INTERVAL, 1,
        "The interval at which members of the consumer protocol send heartbeats."),
    number(CONSUMER_SESSION_TIMEOUT, 1,
        "The time without a heartbeat after which a member of the consumer protocol is removed."),
    Definition::new(DEAD_LETTER_COPY, ConfigType::Boolean, Some("false"), Validator::Any,
        "Whether a dead letter has the key and the value of its record, in addition to the \
         headers that locate it."),
    Definition::new(DEAD_LETTER_TOPIC, ConfigType::String, Some(""), Validator::Any,
        "The topic to which a share group writes rejected records and those that reach the \
         delivery count limit. If empty, they are only archived."),
    number(ASSIGNMENT_INTERVAL, 0,
        "The minimum time between two assignments of a share group."),
    Definition::new(AUTO_OFFSET_RESET, ConfigType::String, Some("latest"), Validator::Any,
        "Where a share group starts in a partition that is new to it: latest, earliest, or \
         by_duration: with an ISO 8601 duration, such as by_duration:PT1H."),
    number(DELIVERY_COUNT_LIMIT, 2,
        "The maximum number of times that a record is delivered to a share group."),
    number(SHARE_HEARTBEAT_INTERVAL, 1,
        "The interval at which members of a share group send heartbeats."),
    Definition::new(ISOLATION_LEVEL, ConfigType::String, Some("read_uncommitted"),
        Validator::OneOf(&["read_committed", "read_uncommitted"]),
        "With read_committed, a share group gets no records of open or aborted transactions."),
    number(RECORD_LOCKS, 100,
        "How many records from a partition's start offset on a share group can have in flight."),
    number(RECORD_LOCK_DURATION, 1_000,
        "How long a member of a share group holds a record before it can be delivered again."),
    Definition::new(RENEW_ENABLE, ConfigType::Boolean, Some("true"), Validator::Any,
        "Whether members of a share group can renew their locks."),
    number(SHARE_SESSION_TIMEOUT, 1,
        "The time without a heartbeat after which a member of a share group is removed."),
];

/// Where a share group starts in a partition for which it has no start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Latest,
    Earliest,
    /// At the first record that is at most this old.
    ByDurationMs(i64),
}

impl OffsetReset {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            _ => duration_ms(text.strip_prefix("by_duration:")?).map(Self::ByDurationMs),
        }
    }
}

/// Parses `PnDTnHnMn.nS` into milliseconds. As in Java's `Duration`, days are the largest unit.
fn duration_ms(text: &str) -> Option<i64> {
    let span = SpanParser::new().parse_span(text).ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    let is_valid = span.get_weeks() == 0 && !duration.is_negative();
    is_valid.then(|| duration.as_millis().try_into().ok())?
}

pub fn group_definition(name: &str) -> Option<&'static Definition> {
    GROUP_DEFINITIONS.iter().find(|known| known.name == name)
}

/// The value of a numeric setting, if the group overrides it.
pub fn own_value(overrides: &ConfigMap, name: &str) -> Option<i32> {
    overrides.get(name)?.trim().parse().ok()
}

/// The broker's default for a numeric group setting, or 0 if the setting is not numeric.
pub fn default_value(broker: &StaticSettings, name: &str) -> i64 {
    let definition = broker_definition(&format!("group.{name}"));
    definition.map_or(0, |definition| broker_value(broker, definition.name))
}

/// The text of a setting for groups that have not set it.
pub fn inherited_text(definition: &Definition, broker: &BrokerLayers<'_>) -> Option<String> {
    match broker_definition(&format!("group.{}", definition.name)) {
        Some(default) => broker.value(default.name).map(|value| value.to_string()),
        None => definition.default.map(str::to_owned),
    }
}

fn broker_value(broker: &StaticSettings, name: &str) -> i64 {
    let value = broker.value(name).and_then(|value| value.as_integer());
    value.unwrap_or_default()
}

/// Validates all settings of a group. The caller checks the characters of a dead-letter topic.
pub fn check(overrides: &ConfigMap, broker: &StaticSettings) -> Result<(), String> {
    for (name, text) in overrides {
        check_text(name, text)?;
    }
    for Bounded { name, min, max, .. } in CONSUMER_NUMBERS.into_iter().chain(SHARE_NUMBERS) {
        let (low, high) = (broker_value(broker, min), broker_value(broker, max));
        if own_value(overrides, name).is_some_and(|own| !(low..=high).contains(&i64::from(own))) {
            return Err(format!(
                "{name} must be from {low} ({min}) to {high} ({max})"
            ));
        }
    }
    let value = |name| own_value(overrides, name).map_or(default_value(broker, name), i64::from);
    for (heartbeat, session) in [
        (HEARTBEAT_INTERVAL, SESSION_TIMEOUT),
        (SHARE_HEARTBEAT_INTERVAL.name, SHARE_SESSION_TIMEOUT.name),
    ] {
        let is_set = overrides.contains_key(heartbeat) || overrides.contains_key(session);
        if is_set && value(heartbeat) >= value(session) {
            return Err(format!("{session} must be greater than {heartbeat}"));
        }
    }
    Ok(())
}

fn check_text(name: &str, text: &str) -> Result<(), String> {
    let definition = group_definition(name).ok_or_else(|| {
        let known = Vec::from_iter(GROUP_DEFINITIONS.iter().map(|known| known.name));
        let known = known.join(", ");
        format!("Unknown group config name: {name}; known are {known}")
    })?;
    definition.parse(text).map_err(|error| error.to_string())?;
    let reason = match name {
        AUTO_OFFSET_RESET if OffsetReset::parse(text.trim()).is_none() => {
            "The value must be earliest, latest, or by_duration: with a duration such as PT1H"
        }
        DEAD_LETTER_TOPIC if text.trim().starts_with("__") => {
            "The name must not start with __, which marks internal topics"
        }
        _ => return Ok(()),
    };
    Err(definition.invalid(text, reason).to_string())
}
