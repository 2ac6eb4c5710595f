//! Settings of the group coordinator, with Apache Kafka's defaults (`GroupCoordinatorConfig`,
//! `OffsetConfig`).

use super::consumer::{Assignor, Timeouts};

/// The group coordinator's settings. Field names follow Kafka's, with the unit last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`
    pub session_timeout_ms_min: i32,
    /// `group.max.session.timeout.ms`
    pub session_timeout_ms_max: i32,
    /// `group.initial.rebalance.delay.ms`: how long a new group waits for more members before its
    /// first generation.
    pub initial_rebalance_delay_ms: i64,
    /// `group.max.size`
    pub group_size_max: usize,
    /// Maximum size of the record that describes a generation of a group, with every member's
    /// metadata and assignment. In Kafka the offsets topic's `max.message.bytes` (1 MiB) is the
    /// bound.
    pub group_record_bytes_max: usize,
    /// `offset.metadata.max.bytes` (Kafka counts UTF-16 units)
    pub offset_metadata_max: usize,
    /// `offsets.retention.minutes`
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`
    pub offsets_retention_check_interval_ms: i64,
    /// `offsets.commit.timeout.ms`: how long a reply waits for its records to commit before the
    /// client gets a retriable error.
    pub commit_timeout_ms: i64,
    /// `offsets.topic.num.partitions`; must never change while the topic lives.
    pub offsets_topic_partitions: i32,
    /// Maximum size of a batch that the coordinator appends. Only a single larger record may exceed
    /// it. Keep it well below the offsets topic's `max.message.bytes`.
    pub append_bytes_max: usize,
    /// The mailbox capacity of each offsets partition. When it is full, further requests wait for
    /// room.
    pub mailbox_requests_max: usize,
    pub consumer: ConsumerConfig,
}

/// The settings for groups of the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// `group.consumer.session.timeout.ms` and `group.consumer.heartbeat.interval.ms`
    pub timeouts: Timeouts,
    /// `group.consumer.max.size`
    pub group_size_max: usize,
    /// `group.consumer.assignors`; the first is the default.
    pub assignors: Vec<Assignor>,
    /// `group.consumer.migration.policy`
    pub migration: Migration,
    /// `group.consumer.regex.refresh.interval.ms`
    pub pattern_refresh_ms: i64,
    /// The maximum memory for one member's subscription.
    pub subscription_bytes_max: usize,
}

/// The ways in which a group with members may change its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Migration {
    Bidirectional,
    Upgrade,
    Downgrade,
    Disabled,
}

impl Migration {
    pub(super) fn allows_upgrade(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Upgrade)
    }

    pub(super) fn allows_downgrade(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Downgrade)
    }
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            timeouts: Timeouts {
                session_ms: 45_000,
                heartbeat_interval_ms: 5_000,
            },
            group_size_max: i32::MAX as usize,
            assignors: vec![Assignor::Uniform, Assignor::Range],
            migration: Migration::Bidirectional,
            pattern_refresh_ms: 600_000,
            subscription_bytes_max: 1 << 20,
        }
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_ms_min: 6_000,
            session_timeout_ms_max: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            group_size_max: i32::MAX as usize,
            group_record_bytes_max: 8 << 20,
            offset_metadata_max: 4_096,
            offsets_retention_ms: 7 * 24 * 60 * 60 * 1_000,
            offsets_retention_check_interval_ms: 600_000,
            commit_timeout_ms: 5_000,
            offsets_topic_partitions: 50,
            append_bytes_max: 512 * 1_024,
            mailbox_requests_max: 1_024,
            consumer: ConsumerConfig::default(),
        }
    }
}
