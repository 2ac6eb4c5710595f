//! Checks whether a topic uses `LogAppendTime`, which aggregations with `time: append` require.

use streamgauge_catalog::catalogue;
use streamgauge_config::{BrokerConfig, BrokerLayers, TimestampType, TopicConfig};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::EventTime;

use crate::controller::image::Image;

/// Whether the topic's records have log append times. `None` if the topic does not exist.
pub fn has_append_times(image: &Image, config: &BrokerConfig, topic: &str) -> Option<bool> {
    let topic = image.topic(topic)?;
    if image.mirror_link(topic.topic_id).is_some() {
        return Some(false);
    }
    let layers = BrokerLayers::new(image, config.node_id, &config.settings);
    let (config, _) = TopicConfig::resolve_valid(&topic.configs, &layers);
    Some(config.message_timestamp_type == TimestampType::LogAppendTime)
}

/// Returns the error message, with a fix, for a source topic that lacks `LogAppendTime`.
pub fn without_append_times(source: &str) -> String {
    format!(
        "time: append needs message.timestamp.type=LogAppendTime on the source topic '{source}'; \
         to set it: streamgauge topic alter {source} --config message.timestamp.type=LogAppendTime"
    )
}

/// Like [`without_append_times`], for a source topic that is a mirror.
pub fn of_mirror(source: &str) -> String {
    format!(
        "time: append is not possible on the mirror '{source}', whose records keep the timestamps \
         of the source cluster; use time: record"
    )
}

/// Rejects a declaration with `time: append` if its source topic lacks append times. A source topic
/// that does not exist yet is accepted, and the job waits for it.
pub fn check_source_times(
    image: &Image,
    config: &BrokerConfig,
    topic: &str,
    declaration: &str,
) -> Result<(), String> {
    let Some(plan) = catalogue::plan(StoredJob::new(declaration)).filter(|it| it.topic == topic)
    else {
        return Ok(());
    };
    for (source, time) in plan.inputs() {
        if matches!(time, Some(EventTime::Append))
            && has_append_times(image, config, &source.topic) == Some(false)
        {
            return Err(match image.check_not_mirror(&source.topic) {
                Ok(()) => without_append_times(&source.topic),
                Err(_) => of_mirror(&source.topic),
            });
        }
    }
    Ok(())
}
