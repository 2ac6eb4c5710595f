//! Validates changes of topics. Kafka's `validate_only` checks each against the present metadata,
//! but a job may depend on an earlier change of the same `apply`, such as a new column.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_catalog::check::check_aggregation;
use streamgauge_config::{AGGREGATION, BrokerConfig, BrokerLayers, ConfigMap, TopicConfig};
use streamgauge_logical_plan::declaration::StoredJob;

use super::append_times::check_source_times;
use super::create_topics::{self, check_job_cycles, declaration_of};
use super::job_versions::with_versions;
use super::node::Node;
use super::tiered_topics::check_tiering;
use crate::controller::decide::{NewTopic, Refusal};
use crate::controller::image::Image;
use crate::controller::record::MetadataRecord;

/// A topic to create, or configs to set on one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicChange {
    pub topic: String,
    pub is_new: bool,
    /// The number of partitions. For an existing topic, it is set only if it grows.
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    pub configs: ConfigMap,
}

impl TopicChange {
    pub fn is_empty(&self) -> bool {
        !self.is_new && self.partitions.is_none() && self.configs.is_empty()
    }

    /// The records that the controller would write for this change, given `image`. Does not check
    /// ACLs.
    pub fn decide(&self, node: &Node, image: &Image) -> Result<Vec<MetadataRecord>, String> {
        let (config, placement) = (&node.config, node.placement(image));
        let Some(topic) = image.topic(&self.topic).filter(|_| !self.is_new) else {
            let new = NewTopic {
                name: self.topic.clone(),
                partitions: self.partitions.unwrap_or(-1),
                replication_factor: self.replication_factor.unwrap_or(-1),
                assignments: Vec::new(),
                configs: self.configs.clone(),
                internal: false,
            };
            let (records, outcomes) =
                create_topics::decide(image, node, &placement, vec![new], None, false);
            let refusal = outcomes.into_iter().find_map(|(_, outcome)| outcome.err());
            return refusal.map_or(Ok(records), |refusal| Err(refusal.message));
        };
        let (topic_id, mut configs) = (topic.topic_id, topic.configs.clone());
        configs.extend(self.configs.clone());
        let layers = BrokerLayers::new(image, config.node_id, &config.settings);
        TopicConfig::resolve(&configs, &layers).map_err(|error| error.to_string())?;
        check_config_change(image, config, &self.topic, &topic.configs, &configs)?;
        if let Some(text) = self.configs.get(AGGREGATION) {
            check_job_cycles(image, &BTreeMap::new(), &StoredJob::new(text))?;
        }
        let record = MetadataRecord::TopicConfigs { topic_id, configs };
        with_versions(image, &placement, record, &mut image.next_producer_id())
            .map_err(|rejection| Refusal::from(rejection).message)
    }
}

/// Validates a change of a topic's configs, including its tiering and its job's declaration.
pub fn check_config_change(
    image: &Image,
    config: &BrokerConfig,
    topic: &str,
    old: &ConfigMap,
    new: &ConfigMap,
) -> Result<(), String> {
    let partitions = image.topic(topic).map_or(0, |topic| {
        i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)
    });
    check_tiering(image, config, topic, Some(old), new)?;
    let declaration = |configs: &ConfigMap| configs.get(AGGREGATION).cloned();
    let (old, new) = (declaration(old), declaration(new));
    if new.as_ref().is_some_and(|text| !text.trim().is_empty()) {
        image.check_not_mirror(topic)?;
    }
    check_aggregation(
        topic,
        image.topic(topic).and_then(|it| it.configs.job()).as_ref(),
        new.as_deref(),
        partitions,
        |source| declaration_of(image, source),
    )?;
    match new {
        Some(text) if old.as_ref() != Some(&text) => {
            check_source_times(image, config, topic, &text)
        }
        _ => Ok(()),
    }
}
