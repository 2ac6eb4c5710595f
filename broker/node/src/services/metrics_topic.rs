//! Creates the topic to which the brokers append their own metrics.

use std::sync::Arc;

use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::METRICS_TOPIC;

use super::Broker;
use super::coordinators::internal_topic;

/// The topic's `retention.bytes` is 1% of the disk size, clamped to these bounds.
const RETENTION_BYTES_MAX: u64 = 256 << 20;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
const DAY_MS: u64 = 86_400_000;

impl Broker {
    /// Fails if this broker's configuration disables the metrics topic.
    pub(super) fn check_metrics_topic(&self) -> Result<(), Refusal> {
        let node = &self.node;
        let refuse = |reason: String| Err(Refusal::new(ErrorCode::InvalidTopicException, reason));
        if node.config.self_monitoring().metrics_topic_interval_ms == 0 {
            return refuse("streamgauge.metrics.topic.interval.ms is 0".to_owned());
        }
        Ok(())
    }

    /// Creates the metrics topic. Also succeeds if it already exists.
    pub async fn create_metrics_topic(self: &Arc<Self>) -> Result<(), Refusal> {
        self.check_metrics_topic()?;
        let node = &self.node;
        let disk = self.notifier.machine().disk;
        let retention_bytes = disk
            .map_or(RETENTION_BYTES_MAX, |disk| disk.size_bytes() / 100)
            .clamp(SEGMENT_BYTES_MIN, RETENTION_BYTES_MAX);
        let segment_bytes = (retention_bytes / 8).max(SEGMENT_BYTES_MIN);
        // Set these configs explicitly, since the cluster's defaults are meant for other topics.
        let configs = [
            ("cleanup.policy", "delete".to_owned()),
            ("compression.type", "producer".to_owned()),
            ("max.message.bytes", (1 << 20).to_string()),
            ("min.insync.replicas", "1".to_owned()),
            ("retention.bytes", retention_bytes.to_string()),
            ("retention.ms", (7 * DAY_MS).to_string()),
            ("segment.bytes", segment_bytes.to_string()),
            ("segment.ms", DAY_MS.to_string()),
        ];
        let replicas = node.replicas_at_most(node.config.offsets_topic_replication_factor);
        let new = internal_topic(METRICS_TOPIC, 1, replicas, configs);
        match node.command(Command::CreateTopic(new)).await {
            Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists => Err(refusal),
            _ => Ok(()),
        }
    }
}
