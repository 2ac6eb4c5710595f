//! Gives internal topics more replicas when brokers join.
//!
//! A single broker creates these topics with one replica each. Once there are enough brokers for
//! the configured number, the controller adds the others. It skips manually reassigned partitions.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::replica_count::replicas_at_most;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_cluster::controller::reassign;
use streamgauge_process::logging;
use streamgauge_replica::topics::{
    ALERT_STATE_TOPIC, AUDIT_TOPIC, GROUP_METADATA_TOPIC, LINK_ALERTS_TOPIC, METRICS_TOPIC,
    SCHEMAS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC, is_internal, is_internal_topic,
    job_of,
};

use super::Broker;

/// Interval of the periodic check, needed because a broker can return without a metadata change.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

impl Broker {
    /// Adds missing replicas while this broker is the active controller. Runs until it stops.
    pub async fn add_internal_replicas(self: Arc<Self>) {
        let mut metadata = self.node.controller.changes();
        loop {
            metadata.borrow_and_update();
            if self.node.controller.is_active() && self.lacks_replicas() {
                let broker = Arc::clone(&self);
                let decide = move |image: &Image| {
                    let placement = broker.node.placement(image);
                    let mut records = Vec::new();
                    let mut growing = image
                        .topics()
                        .filter(|topic| is_internal(&topic.name))
                        .map(|topic| topic.reassignments().count())
                        .sum();
                    for (topic, factor) in broker.wanted_replicas(image) {
                        let grown = reassign::grow(image, topic, &placement, factor, growing);
                        growing += grown.len();
                        records.extend(grown);
                    }
                    let count = records.len();
                    (records, count)
                };
                match self.node.controller.write(decide).await {
                    Ok(0) => {}
                    Ok(partitions) => {
                        logging::info!(partitions, "internal topics get more replicas");
                    }
                    Err(refusal) => logging::debug!(%refusal, "internal topics stay as they are"),
                }
            }
            tokio::select! {
                biased;
                () = self.node.stopping() => return,
                changed = metadata.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    fn lacks_replicas(&self) -> bool {
        self.node.controller.read(|image| {
            let mut topics = self.wanted_replicas(image);
            topics.any(|(topic, factor)| reassign::lacking(topic, factor).next().is_some())
        })
    }

    /// Returns the internal topics, each with its target replication factor.
    fn wanted_replicas<'a>(
        &'a self,
        image: &'a Image,
    ) -> impl Iterator<Item = (&'a Arc<Topic>, usize)> {
        let registered = image.brokers().count();
        image.topics().filter_map(move |topic| {
            let config = &self.node.config;
            let factor = match topic.name.as_str() {
                GROUP_METADATA_TOPIC | ALERT_STATE_TOPIC | LINK_ALERTS_TOPIC | AUDIT_TOPIC
                | SCHEMAS_TOPIC => config.offsets_topic_replication_factor,
                METRICS_TOPIC if is_internal_topic(&topic.name, topic.topic_id) => {
                    config.offsets_topic_replication_factor
                }
                SHARE_STATE_TOPIC if is_internal_topic(&topic.name, topic.topic_id) => {
                    config.share().state_topic_replication_factor
                }
                TRANSACTION_STATE_TOPIC => config.transaction_state_log_replication_factor,
                name => {
                    // A job's internal topic gets as many replicas as its derived topic.
                    let derived = image.topic(job_of(name)?.0)?;
                    // Count the target replicas, since a moving partition has both old and new.
                    let replicas = (0..)
                        .zip(&derived.partitions)
                        .map(|(index, _)| derived.target(index).1.len());
                    return Some((topic, replicas.min()?));
                }
            };
            let factor = replicas_at_most(factor, 0, registered);
            Some((topic, usize::from(factor.unsigned_abs())))
        })
    }
}
