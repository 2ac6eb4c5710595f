//! The group coordinator's part of the broker's settings.

use streamgauge_config::BrokerConfig;
use streamgauge_coordinators::group::config::{ConsumerConfig, GroupConfig, Migration};
use streamgauge_coordinators::group::consumer::{Assignor, Timeouts};
use streamgauge_process::logging;

pub(super) fn group_config(config: &BrokerConfig) -> GroupConfig {
    GroupConfig {
        session_timeout_ms_min: config.group_min_session_timeout_ms,
        session_timeout_ms_max: config.group_max_session_timeout_ms,
        initial_rebalance_delay_ms: config.group_initial_rebalance_delay_ms,
        group_size_max: config.group_max_size,
        offset_metadata_max: config.offset_metadata_max_bytes,
        offsets_retention_ms: config.offsets_retention_minutes.saturating_mul(60_000),
        offsets_retention_check_interval_ms: config.offsets_retention_check_interval_ms,
        offsets_topic_partitions: config.offsets_topic_num_partitions,
        commit_timeout_ms: config.offsets_commit_timeout_ms,
        consumer: consumer_config(config),
        ..GroupConfig::default()
    }
}

fn consumer_config(config: &BrokerConfig) -> ConsumerConfig {
    let defaults = ConsumerConfig::default();
    let assignors = config.group_consumer_assignors.iter().filter_map(|name| {
        Assignor::named(name).or_else(|| {
            logging::warn!(
                name,
                "group.consumer.assignors: skipping an assignor that is neither uniform nor range"
            );
            None
        })
    });
    let assignors = Some(Vec::from_iter(assignors)).filter(|known| !known.is_empty());
    ConsumerConfig {
        timeouts: Timeouts {
            session_ms: config.group_consumer_session_timeout_ms,
            heartbeat_interval_ms: config.group_consumer_heartbeat_interval_ms,
        },
        group_size_max: config.group_consumer_max_size,
        assignors: assignors.unwrap_or(defaults.assignors),
        migration: match config.group_consumer_migration_policy.as_str() {
            "upgrade" => Migration::Upgrade,
            "downgrade" => Migration::Downgrade,
            "disabled" => Migration::Disabled,
            _ => Migration::Bidirectional,
        },
        pattern_refresh_ms: config.group_consumer_regex_refresh_interval_ms,
        ..defaults
    }
}
