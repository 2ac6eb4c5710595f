//! Chooses the log to compact next (`LogCleanerManager.grabFilthiestCompactedLog`).

use std::fmt;
use std::sync::Arc;

use streamgauge_config::TopicConfig;
use streamgauge_storage::log::compaction::Dirt;

use crate::shard::handle::PartitionHandle;
use crate::shard::view::{PartitionKey, PartitionView};
use crate::topics::TopicRegistry;

/// A log that should be compacted.
pub struct Candidate {
    pub topic: Arc<str>,
    pub config: Arc<TopicConfig>,
    pub partition: PartitionHandle,
}

impl Candidate {
    pub fn key(&self) -> PartitionKey {
        self.partition.view().key()
    }
}

impl fmt::Display for Candidate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.topic, self.key().index)
    }
}

/// Returns the dirtiest log that is due for compaction, and the highest dirty ratio of any log that
/// may be chosen.
pub fn dirtiest(
    topics: &TopicRegistry,
    may_choose: impl Fn(&Arc<PartitionView>) -> bool,
    now_ms: i64,
) -> (Option<Candidate>, f64) {
    let mut chosen: Option<(f64, Candidate)> = None;
    let mut dirtiest = 0.0_f64;
    for topic in topics.all() {
        let config = topic.config();
        if !config.cleanup_policy.compact {
            continue;
        }
        for partition in topic.handles() {
            let view = partition.view();
            if !may_choose(view) || view.has_failed() {
                continue;
            }
            let limit = view.last_stable_offset();
            let lag_ms_min = config.min_compaction_lag_ms;
            let dirt = view.reader().dirt(limit, lag_ms_min, now_ms);
            let ratio = dirt.ratio();
            dirtiest = dirtiest.max(ratio);
            let is_dirtier = chosen.as_ref().is_none_or(|(other, _)| ratio > *other);
            if is_dirtier && is_due(&config, &dirt, &partition, now_ms) {
                let candidate = Candidate {
                    topic: Arc::clone(&topic.name),
                    config: Arc::clone(&config),
                    partition,
                };
                chosen = Some((ratio, candidate));
            }
        }
    }
    (chosen.map(|(_, candidate)| candidate), dirtiest)
}

fn is_due(config: &TopicConfig, dirt: &Dirt, partition: &PartitionHandle, now_ms: i64) -> bool {
    let reader = partition.view().reader();
    if reader.has_expired_deletions(config.delete_retention_ms, now_ms) {
        return true;
    }
    if dirt.dirty_bytes == 0 {
        return false;
    }
    if dirt.ratio() > config.min_cleanable_dirty_ratio {
        return true;
    }
    if config.max_compaction_lag_ms == i64::MAX {
        return false;
    }
    let view = partition.view();
    match view.reader().dirty_since(view.last_stable_offset()) {
        Ok(since) => {
            // A future timestamp also counts as due, since the record's age is then unknown.
            let recent = now_ms.saturating_sub(config.max_compaction_lag_ms)..=now_ms;
            since.is_some_and(|since| !recent.contains(&since))
        }
        // Choose the log anyway, so that the compaction reports the error.
        Err(_) => true,
    }
}
