//! Decides the records that delete a job and keep its topic.

use streamgauge_config::topic::job_in;
use streamgauge_config::{BrokerLayers, RETENTION_CLOCK, StaticSettings, is_job_setting};
use streamgauge_replica::topics::job_of;

use crate::controller::image::Image;
use crate::controller::implied_retention::{implied, keep_tables};
use crate::controller::record::MetadataRecord;
use crate::controller::topic_configs::TopicConfigs;

/// Returns the records that remove the job of topic `name`. The topic keeps its cleanup policy and
/// retention, so that no record expires sooner.
pub(super) fn detach(
    image: &Image,
    name: &str,
    mut configs: TopicConfigs,
) -> Result<Vec<MetadataRecord>, String> {
    let topic = image.topic(name).filter(|it| job_in(&it.configs).is_some());
    let topic = topic.ok_or_else(|| format!("no job writes topic '{name}'"))?;
    let (topic_id, settings) = (topic.topic_id, StaticSettings::default());
    let layers = BrokerLayers::new(image, -1, &settings);
    for (name, value) in implied(image, &layers, topic) {
        configs.entry(name).or_insert(value);
    }
    // Set the clock to `write`, because without a job `auto` would expire results by event time.
    let is_auto = configs
        .get(RETENTION_CLOCK)
        .is_none_or(|it| it.trim() == "auto");
    if is_auto {
        configs.insert(RETENTION_CLOCK.to_owned(), "write".to_owned());
    }
    configs.retain(|name, _| !is_job_setting(name));
    let mut records = keep_tables(image, &layers, topic_id);
    records.push(MetadataRecord::TopicConfigs { topic_id, configs });
    // Delete the job's internal topics, so that a later job does not inherit its state.
    for internal in image.topics() {
        if job_of(&internal.name).is_some_and(|(job, _)| job == name) {
            let topic_id = internal.topic_id;
            records.push(MetadataRecord::TopicRemoved { topic_id });
        }
    }
    Ok(records)
}
