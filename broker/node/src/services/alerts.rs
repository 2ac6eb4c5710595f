//! Locates the cluster's alert notifier, and creates its state topic.

use std::sync::Arc;

use streamgauge_alerting::topics::alert_topics;
use streamgauge_cluster::controller::decide::{NewTopic, Refusal};
use streamgauge_process::logging;
use streamgauge_replica::topics::ALERT_STATE_TOPIC;

use super::Broker;
use super::coordinators::internal_topic;

/// A small segment size, because disk space is reclaimed only in whole segments.
const SEGMENT_BYTES: &str = "16777216";

/// Which broker runs the notifier, which sends alert notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotifierPlace {
    /// The cluster has not needed a notifier yet, so its topic does not exist.
    Nowhere,
    Here,
    On(i32),
    /// The notifier's partition has no leader.
    Lost,
}

impl Broker {
    pub fn notifier_place(&self) -> NotifierPlace {
        match self.notifier.standby_broker() {
            Some(broker) if broker == self.node.id() => return NotifierPlace::Here,
            Some(broker) => return NotifierPlace::On(broker),
            None => {}
        }
        let Some(topic) = self.node.topics.by_name(ALERT_STATE_TOPIC) else {
            return NotifierPlace::Nowhere;
        };
        match self.node.leadership(topic.topic_id, 0) {
            Some(known) if known.leader == self.node.id() => NotifierPlace::Here,
            Some(known) => NotifierPlace::On(known.leader),
            None => NotifierPlace::Lost,
        }
    }

    /// Raises the built-in alerts until the broker stops.
    pub async fn raise_built_in_alerts(self: Arc<Self>) {
        let topic = self.alert_state_topic(self.node.config.offsets_topic_replication_factor);
        tokio::select! {
            biased;
            () = self.node.stopping() => {}
            () = self.notifier.monitor(&self.node, &self.jobs, topic) => {}
        }
    }

    /// Creates the notifier's topic once there is an alert topic or a receiver. Only the active
    /// controller does this, in a background task.
    pub(super) fn notify_of_alerts(self: &Arc<Self>) {
        let (node, receivers) = (&self.node, self.notifier.receivers());
        let is_needed = node.controller.is_active()
            && node.topics.by_name(ALERT_STATE_TOPIC).is_none()
            && (!alert_topics(node, &receivers.topics).is_empty()
                // Wait until all voters have registered, which they have not while the cluster
                // forms.
                || receivers.need_notifier()
                    && node.voters().iter().all(|id| node.registered(*id).is_some()));
        if !is_needed {
            return;
        }
        let broker = Arc::clone(self);
        drop(tokio::spawn(async move {
            if let Err(refusal) = broker.create_notifier().await {
                logging::warn!(%refusal, "nobody is told of alerts: the topic {ALERT_STATE_TOPIC} is missing");
            }
        }));
    }

    /// Makes sure that the notifier's topic exists. Its leader starts the notifier by itself.
    pub async fn create_notifier(self: &Arc<Self>) -> Result<(), Refusal> {
        if self.node.topics.by_name(ALERT_STATE_TOPIC).is_none() {
            // Use the offsets topic's replication factor, since alert state should be as durable as
            // offsets.
            let wanted = self.node.config.offsets_topic_replication_factor;
            let new = self.alert_state_topic(wanted);
            self.create_internal(new, wanted).await?;
        }
        self.follow_coordinators();
        Ok(())
    }

    /// The definition of the notifier's topic. Retention is off, since the notifier itself deletes
    /// obsolete records.
    fn alert_state_topic(&self, wanted: i16) -> NewTopic {
        let configs = [
            ("cleanup.policy", "delete".to_owned()),
            ("retention.ms", "-1".to_owned()),
            ("retention.bytes", "-1".to_owned()),
            ("segment.bytes", SEGMENT_BYTES.to_owned()),
            ("compression.type", "producer".to_owned()),
            // Allow large records: a receiver's notification state for a whole alert group is one
            // record.
            ("max.message.bytes", "8388608".to_owned()),
        ];
        internal_topic(
            ALERT_STATE_TOPIC,
            1,
            self.node.replicas_at_most(wanted),
            configs,
        )
    }
}
