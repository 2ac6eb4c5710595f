//! Settings of the broker and of topics, with the names, types and defaults of Kafka.
//!
//! `definition` describes one setting, and `topic_table` and `broker_table` list all of them.
//! `settings` has their text form in layers, `topic` and `broker` their typed form. `load` gathers
//! them from their sources. `advice` warns of settings that are valid and do not do what their user
//! expects.

pub mod advice;

// These import each other.
pub mod broker;
pub mod ingest;
mod kafka;
pub mod load;
pub mod query;
pub mod registry;
pub mod remote;
pub mod security;
pub mod share;

pub mod client_metrics;
pub mod group;
pub mod topic;

pub mod settings;

mod broker_table;

mod topic_table;

pub mod definition;
pub mod properties;
mod throttled_replicas;
mod yaml;

#[cfg(test)]
mod tests;

pub use broker::{BrokerConfig, Listener, LogFormat, local_hostname};
pub use broker_table::{
    AGGREGATION_DISK_BYTES_MAX, AGGREGATION_MEMORY_BYTES_MAX, AGGREGATION_STATE_BYTES_MAX, ALIASES,
    ALL_AGGREGATIONS_PAUSED, AUTO_UPGRADE_DELAY, BROKER_DEFINITIONS, CATCH_UP_RATE_MIN,
    CONNECTION_OVERRIDES, DISK_FREE_BYTES_MIN, FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE,
    broker_definition, has_effect, is_dynamic, is_dynamic_only, is_of_listeners,
};
pub use broker_table::{CORDONED_BROKERS, REASSIGNMENT_OWNER, REASSIGNMENT_STATE};
pub use definition::{ConfigType, ConfigValue, Definition, InvalidValue, Validator};
pub use load::{ConfigError, ConfigLoader, ConfigProblem, ENVIRONMENT_PREFIX};
pub use settings::{
    BrokerLayers, ConfigImage, ConfigMap, ConfigSource, Origin, StaticSettings, StaticValue,
    dynamic_long,
};
pub use throttled_replicas::ThrottledReplicas;
pub use topic::{
    CleanupPolicy, CompressionType, Flush, Tiering, TimestampType, TopicConfig, TopicConfigError,
    inherited_value,
};
pub use topic_table::{
    AGGREGATION, AGGREGATION_ADOPTED, AGGREGATION_DETACH, AGGREGATION_PAUSED,
    AGGREGATION_PAUSED_REASON, AGGREGATION_RESET, AGGREGATION_RESUME_BLOCKED, AGGREGATION_ROW_IDS,
    RETENTION_CLOCK, Synonym, TOPIC_DEFINITIONS, TopicDefinition, is_job_setting, topic_definition,
};
