//! Rejects declaring a job on a topic that has other producers' records, for every client.

use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_config::AGGREGATION_ADOPTED;
use streamgauge_config::topic::{is_true, job_in};
use streamgauge_jobs::BrokerCluster;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::declared::ADOPTION_REFUSED;
use streamgauge_protocol::error::ErrorCode;

use super::describe_configs::RESOURCE_TOPIC;
use super::kafka::incremental_alter_configs_request::AlterConfigsResource;

pub(super) async fn check(
    node: &Arc<Node>,
    resource: &AlterConfigsResource,
) -> Result<(), Refusal> {
    let name = resource.resource_name.as_str();
    // Skip mirror topics, for which the controller rejects a job in any case.
    let topic = node.controller.read(|image| {
        image.check_not_mirror(name).ok()?;
        image.topic(name).cloned()
    });
    let is_topic = resource.resource_type == RESOURCE_TOPIC;
    let Some(topic) = topic.filter(|it| is_topic && job_in(&it.configs).is_none()) else {
        return Ok(());
    };
    let mut configs = topic.configs.clone();
    for config in &resource.configs {
        let value = config.value.as_deref().unwrap_or_default();
        configs.insert(config.name.to_string(), value.to_owned());
    }
    if job_in(&configs).is_none() || is_true(&configs, AGGREGATION_ADOPTED) {
        return Ok(());
    }
    let cluster = BrokerCluster::new(Arc::clone(node));
    for partition in (0..).take(topic.partitions.len()) {
        let log = cluster.reader(topic.topic_id, partition);
        let offsets = tokio::try_join!(log.offset_at(i64::MIN), log.offset_at(i64::MAX));
        let (start, end) = offsets.map_err(|error| {
            let reason =
                format!("it is unknown whether partition {partition} has records: {error}");
            Refusal::new(ErrorCode::LeaderNotAvailable, reason)
        })?;
        if start < end {
            return Err(Refusal::new(ErrorCode::PolicyViolation, ADOPTION_REFUSED));
        }
    }
    Ok(())
}
