//! The retention that jobs imply for a topic if neither the topic nor the broker configures one.
//!
//! | topic | is kept |
//! |---|---|
//! | a table that a job looks up | for ever |
//! | the output of a job | at least as long as that job's sources |
//! | any source of a job | at least until the job has read it, while the disk has room |
//!
//! None of this is stored, so it follows changes of the jobs and of their sources.

use std::collections::BTreeSet;

use streamgauge_config::topic::{inherited_value, is_true};
use streamgauge_config::{AGGREGATION_ADOPTED, BrokerLayers, ConfigMap, topic_definition};

use uuid::Uuid;

use super::image::{Image, Topic};
use super::record::MetadataRecord;

pub const RETENTION_MS: &str = "retention.ms";
pub const RETENTION_BYTES: &str = "retention.bytes";

/// Whether the topic's configs or the broker's settings have a value for this topic config.
pub fn is_stated(name: &str, configs: &ConfigMap, layers: &BrokerLayers<'_>) -> bool {
    let synonyms = topic_definition(name).map_or(&[][..], |it| it.synonyms);
    configs.contains_key(name) || !layers.said(synonyms.iter().map(|it| it.name)).is_empty()
}

/// Returns the retention configs that jobs imply for the topic. They override the defaults.
pub fn implied(image: &Image, layers: &BrokerLayers<'_>, topic: &Topic) -> ConfigMap {
    let mut configs = ConfigMap::new();
    if is_stated(RETENTION_MS, &topic.configs, layers) {
        return configs;
    }
    let default = topic_definition(RETENTION_MS).and_then(|it| inherited_value(it, layers).ok());
    let default_ms = default.and_then(|it| it.to_string().parse().ok());
    let (ms, bytes) = needed(image, topic, DEPTH_MAX);
    let text = |limit: u64| i64::try_from(limit).unwrap_or(-1).to_string();
    if Some(ms) > default_ms {
        configs.insert(RETENTION_MS.to_owned(), text(ms));
        if !is_stated(RETENTION_BYTES, &topic.configs, layers) {
            configs.insert(RETENTION_BYTES.to_owned(), text(bytes));
        }
    }
    configs
}

/// Whether retention waits for the jobs that read the topic.
pub fn awaits_jobs(image: &Image, layers: &BrokerLayers<'_>, topic: &Topic) -> bool {
    let is_stated = |name| is_stated(name, &topic.configs, layers);
    !is_stated(RETENTION_MS)
        && !is_stated(RETENTION_BYTES)
        && image.readers(&topic.name).next().is_some()
}

/// Whether any job reads the topic as a lookup table.
fn is_table(image: &Image, topic: &str) -> bool {
    let mut plans = image.readers(topic).filter_map(|(_, job)| job.plan());
    plans.any(|plan| (plan.inputs().iter()).any(|(it, time)| it.topic == topic && time.is_none()))
}

/// The topics whose retention may depend on this one's configs or job: its sources, the topics
/// downstream, and those downstream of its tables.
pub fn related(image: &Image, topic_id: Uuid) -> BTreeSet<Uuid> {
    let job = image.definition(topic_id).and_then(|it| it.job());
    let sources = job.iter().flat_map(|it| it.sources());
    let sources = Vec::from_iter(sources.filter_map(|it| image.topic(&it.topic)));
    let tables = sources.iter().filter(|it| is_table(image, &it.name));
    let mut next = Vec::from_iter(tables.copied().chain(image.topic_by_id(topic_id)));
    let mut found = BTreeSet::new();
    while let Some(topic) = next.pop() {
        if found.insert(topic.topic_id) {
            next.extend(image.readers(&topic.name).map(|(output, _)| output));
        }
    }
    found.extend(sources.iter().map(|it| it.topic_id));
    found
}

/// Returns records that store unlimited retention on the lookup tables of a job that is about to be
/// deleted. Otherwise their rows could expire before the job is applied again.
pub fn keep_tables(
    image: &Image,
    layers: &BrokerLayers<'_>,
    topic_id: Uuid,
) -> Vec<MetadataRecord> {
    let plan = image.definition(topic_id).and_then(|it| it.plan());
    let inputs = plan.iter().flat_map(|it| it.inputs());
    let tables = inputs.filter(|(_, time)| time.is_none());
    let mut records = Vec::new();
    for table in tables.filter_map(|(source, _)| image.topic(&source.topic)) {
        if !is_stated(RETENTION_MS, &table.configs, layers) {
            let (topic_id, mut configs) = (table.topic_id, table.configs.clone());
            configs.insert(RETENTION_MS.to_owned(), "-1".to_owned());
            records.push(MetadataRecord::TopicConfigs { topic_id, configs });
        }
    }
    records
}

/// The recursion limit of `needed`, since jobs of earlier releases may form a cycle.
const DEPTH_MAX: u8 = 16;

/// The `retention.ms` and `retention.bytes` that the topic needs. `u64::MAX` stands for -1.
fn needed(image: &Image, topic: &Topic, depth: u8) -> (u64, u64) {
    let own = |name| Some(topic.configs.get(name)?.trim().parse::<i64>().ok()? as u64);
    if let Some(ms) = own(RETENTION_MS) {
        return (ms, own(RETENTION_BYTES).unwrap_or(u64::MAX));
    }
    if is_table(image, &topic.name) {
        return (u64::MAX, u64::MAX);
    }
    let job = image.definition(topic.topic_id);
    let job = job.filter(|_| depth > 0 && !is_true(&topic.configs, AGGREGATION_ADOPTED));
    let inputs = job.and_then(|it| it.plan()).map(|it| it.inputs());
    let streams = inputs.iter().flatten().filter(|(_, time)| time.is_some());
    let sources = streams.filter_map(|(source, _)| image.topic(&source.topic));
    let needs = sources.map(|source| needed(image, source, depth - 1));
    needs.max().unwrap_or_default()
}
