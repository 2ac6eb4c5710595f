//! Reads a topic's current settings, and describes the records that a config change would delete.

use std::ops::Range;
use std::time::Duration;

use streamgauge_catalog::binding::with_retention;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_client::{Client, ClientError};
use streamgauge_cluster::cluster::job_retention::default_retention;
use streamgauge_cluster::controller::job_steps::default_cleanup_policy;
use streamgauge_cluster::controller::topic_configs::TopicConfigs;
use streamgauge_config::topic::{is_true, job_in};
use streamgauge_config::{
    AGGREGATION_ADOPTED, BrokerLayers, CleanupPolicy, ConfigMap, RETENTION_CLOCK, StaticSettings,
    is_job_setting,
};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_protocol::error::ErrorCode;

#[derive(Debug, Default)]
pub struct StoredTopic {
    pub partitions: i32,
    pub replication_factor: usize,
    /// All configs, including defaults.
    pub in_force: ConfigMap,
    /// The configs that are set on the topic itself.
    pub overrides: ConfigMap,
}

impl StoredTopic {
    /// `None` if the topic does not exist.
    pub async fn find(client: &mut Client, topic: &str) -> Result<Option<Self>, ClientError> {
        let partitions = match client.describe_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(None);
            }
            described => described?.partitions,
        };
        // Use the smallest replica count, since a partition has extra replicas during reassignment.
        let replicas = partitions.values().map(|it| it.replicas.len());
        let mut stored = StoredTopic {
            partitions: i32::try_from(partitions.len()).unwrap_or(i32::MAX),
            replication_factor: replicas.min().unwrap_or(1),
            ..StoredTopic::default()
        };
        for config in client.describe_topic_configs(topic).await? {
            let Some(value) = config.value else { continue };
            if config.is_own {
                stored.overrides.insert(config.name.clone(), value.clone());
            }
            stored.in_force.insert(config.name, value);
        }
        Ok(Some(stored))
    }

    pub fn job(&self) -> Option<&String> {
        job_in(&self.in_force)
    }

    pub fn is_adopted(&self) -> bool {
        is_true(&self.in_force, AGGREGATION_ADOPTED)
    }

    /// The overrides, without those that come from a job or a reassignment.
    pub fn user_configs(&self) -> ConfigMap {
        let mut implied = TopicConfigs::default();
        if let Some(job) = self.job().filter(|_| !self.is_adopted()) {
            implied.set_job(with_retention(StoredJob::new(job)));
            default_cleanup_policy(None, &mut implied);
            let settings = StaticSettings::default();
            default_retention(&mut implied, &BrokerLayers::of_static(&settings), &|_| {
                SourceTopic::Plain
            });
        }
        let mut configs = self.overrides.clone();
        configs.retain(|name, value| {
            !is_job_setting(name)
                && !name.ends_with(".throttled.replicas")
                && implied.get(name) != Some(value)
        });
        configs
    }
}

/// The number of offsets between the start and the end of each partition, summed. Compaction and
/// transaction markers can make this exceed the number of records.
pub async fn retained_offsets(client: &mut Client, topic: &str) -> Result<i64, ClientError> {
    let sums = offset_sums(client, topic).await?;
    Ok(sums.end.saturating_sub(sums.start))
}

/// The sums of the partitions' start and end offsets.
pub(crate) async fn offset_sums(
    client: &mut Client,
    topic: &str,
) -> Result<Range<i64>, ClientError> {
    let sum = |offsets: Vec<i64>| offsets.into_iter().fold(0, i64::saturating_add);
    let start = sum(offsets_at(client, topic, EARLIEST_TIMESTAMP).await?);
    Ok(start..sum(offsets_at(client, topic, LATEST_TIMESTAMP).await?))
}

/// The greatest timestamp in a topic, up to `max_ms`; 0 if it is empty.
pub(crate) async fn newest_timestamp(
    client: &mut Client,
    topic: &str,
    max_ms: i64,
) -> Result<i64, ClientError> {
    let (mut reached_ms, mut past_ms) = (0, max_ms.saturating_add(1));
    while reached_ms + 1 < past_ms {
        let probe_ms = i64::midpoint(reached_ms, past_ms);
        // ListOffsets returns -1 for a partition with no record at or after that time.
        let offsets = offsets_at(client, topic, probe_ms).await?;
        match offsets.iter().any(|it| *it >= 0) {
            true => reached_ms = probe_ms,
            false => past_ms = probe_ms,
        }
    }
    Ok(reached_ms)
}

async fn offsets_at(
    client: &mut Client,
    topic: &str,
    timestamp: i64,
) -> Result<Vec<i64>, ClientError> {
    let count = client.describe_topic(topic).await?.partitions.len();
    let all = 0..i32::try_from(count).unwrap_or(i32::MAX);
    client.list_offsets(topic, all, timestamp, false).await
}

/// Describes the records that the `new` configs delete and `old` kept. Both include defaults.
pub fn losses(old: &ConfigMap, new: &ConfigMap) -> Vec<String> {
    let policy = |configs: &ConfigMap| {
        CleanupPolicy::parse(
            configs
                .get("cleanup.policy")
                .map_or("delete", String::as_str),
        )
    };
    let limit = |configs: &ConfigMap, name: &str| {
        let limit = configs.get(name)?.trim().parse::<u64>().ok();
        limit.filter(|_| policy(configs).delete)
    };
    let lowered = |name| limit(new, name).filter(|it| limit(old, name).is_none_or(|old| *it < old));
    let age_ms = match old.get(RETENTION_CLOCK) == new.get(RETENTION_CLOCK) {
        true => lowered("retention.ms"),
        false => limit(new, "retention.ms"),
    };
    let mut losses = Vec::new();
    if let Some(age_ms) = age_ms {
        let age = humantime::format_duration(Duration::from_millis(age_ms));
        losses.push(format!(
            "retention deletes the records that are older than {age}"
        ));
    }
    if let Some(bytes) = lowered("retention.bytes") {
        losses.push(format!(
            "retention deletes the oldest records past {bytes} bytes in a partition"
        ));
    }
    if policy(new).compact && !policy(old).compact {
        losses.push("compaction deletes all but the last record of each key, and records without a key are refused".to_owned());
    }
    for name in ["remote.storage.enable", "streamgauge.remote.backup"] {
        if is_true(old, name) && !is_true(new, name) {
            losses.push(format!(
                "without {name}, its records in the remote store are deleted"
            ));
        }
    }
    losses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stricter_configs_lose_records() {
        let configs = |text: &str| {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            ConfigMap::from_iter(pairs.map(|(name, value)| (name.into(), value.into())))
        };
        let compacted = "cleanup.policy=compact retention.ms=1000";
        for (old, new, loss) in [
            ("retention.ms=-1", "retention.ms=60000", "older than 1m"),
            ("retention.ms=5", "retention.ms=60000", ""),
            ("retention.ms=5", "retention.ms=-1", ""),
            ("retention.bytes=9", "retention.bytes=8", "past 8 bytes"),
            (compacted, "retention.ms=1000", "older than 1s"),
            ("cleanup.policy=compact", compacted, ""),
            ("", compacted, "last record of each key"),
            ("remote.storage.enable=true", "", "remote store"),
        ] {
            let said = losses(&configs(old), &configs(new)).concat();
            assert!(
                said.contains(loss) && said.is_empty() == loss.is_empty(),
                "{new}: {said}"
            );
        }
    }
}
