//! Creates topics because a client has asked for their metadata, as Kafka's
//! `AutoTopicCreationManager` does.
//!
//! The client gets LEADER_NOT_AVAILABLE, and retries until the topic exists. Kafka 4 returns
//! UNKNOWN_TOPIC_OR_PARTITION instead, on which a KafkaJS consumer fails. The topic is created in
//! the background, once for any number of requests. If the controller would refuse the topic, the
//! client gets that error at once, whereas Kafka 4 only logs it.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::{NewTopic, Refusal, create_topic};
use streamgauge_config::{BrokerLayers, ConfigMap, topic_definition};
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::topics::{GROUP_METADATA_TOPIC, METRICS_TOPIC, TRANSACTION_STATE_TOPIC};
use streamgauge_security::Caller;
use streamgauge_security::audit::Event;
use uuid::Uuid;

use super::Broker;

/// The configs of the topic for Prometheus samples. It is compressed, since samples repeat their
/// labels. Retention is short, since job results keep the history, and so is `segment.ms`, since
/// retention deletes whole segments.
const SAMPLE_CONFIGS: [(&str, &str); 4] = [
    ("compression.type", "zstd"),
    ("compression.zstd.level", "1"),
    ("retention.ms", "172800000"),
    ("segment.ms", "21600000"),
];

/// Maximum number of topics that a broker creates at the same time in this way. Further ones are
/// created when a client asks for them again.
const UNDER_WAY_MAX: usize = 100;

/// The names of the topics that are being created.
#[derive(Debug, Clone, Default)]
pub struct AutoCreations {
    under_way: Arc<Mutex<HashSet<String>>>,
}

/// A guard that keeps a topic's name in `under_way` until it is dropped.
struct Place {
    creations: AutoCreations,
    topic: String,
}

impl AutoCreations {
    /// Reserves the creation of `topic`. `None` if it is already being created, or too many others
    /// are.
    fn take(&self, topic: &str) -> Option<Place> {
        let mut under_way = self.lock();
        if under_way.len() >= UNDER_WAY_MAX || !under_way.insert(topic.to_owned()) {
            return None;
        }
        Some(Place {
            creations: self.clone(),
            topic: topic.to_owned(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        let under_way = self.under_way.lock();
        under_way.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.creations.lock().remove(&self.topic);
    }
}

impl Broker {
    /// Starts to create a topic that does not exist. Returns the error code for the client that
    /// asked for it.
    pub fn auto_create(self: &Arc<Self>, topic: &str, caller: &Arc<Caller>) -> ErrorCode {
        if let Err(refusal) = self.check_new(topic) {
            return refusal.code;
        }
        if let Some(place) = self.auto_creations.take(topic) {
            drop(tokio::spawn(create(
                Arc::clone(self),
                place,
                Arc::clone(caller),
            )));
        }
        ErrorCode::LeaderNotAvailable
    }

    /// Creates a topic with the cluster's defaults for a client that waits for it.
    pub async fn create_for(self: &Arc<Self>, topic: &str, caller: &Caller) -> Result<(), Refusal> {
        self.create_for_ingest(topic, false, caller).await
    }

    /// Like `create_for`, but with the configs for Prometheus samples if `is_for_samples`.
    pub async fn create_for_ingest(
        self: &Arc<Self>,
        topic: &str,
        is_for_samples: bool,
        caller: &Caller,
    ) -> Result<(), Refusal> {
        self.create_for_client(topic, is_for_samples).await?;
        let change = serde_json::json!({ "type": "topic-asked-for", "name": topic });
        self.node.audit.note(caller, Event::Changed { change });
        Ok(())
    }

    /// Checks whether the controller would refuse the topic, as far as this broker knows.
    fn check_new(&self, topic: &str) -> Result<(), Refusal> {
        if [GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC].contains(&topic) {
            return Ok(());
        }
        if topic == METRICS_TOPIC {
            return self.check_metrics_topic();
        }
        let (node, new) = (&self.node, self.new_topic(topic, false));
        let decided = node.controller.read(|image| {
            let placement = node.placement(image);
            create_topic(image, &placement, &new, Uuid::nil())
        });
        match decided {
            // The topic was created a moment ago.
            Err(refusal) if refusal.code == ErrorCode::TopicAlreadyExists => Ok(()),
            decided => decided.map(drop),
        }
    }

    async fn create_for_client(
        self: &Arc<Self>,
        topic: &str,
        is_for_samples: bool,
    ) -> Result<(), Refusal> {
        match topic {
            GROUP_METADATA_TOPIC => return self.coordinate_groups().await,
            TRANSACTION_STATE_TOPIC => return self.coordinate_transactions().await,
            METRICS_TOPIC => return self.create_metrics_topic().await,
            _ => {}
        }
        match self
            .node
            .command(Command::CreateTopic(self.new_topic(topic, is_for_samples)))
            .await
        {
            // Another broker has auto-created the same topic concurrently.
            Err(refusal) if refusal.code == ErrorCode::TopicAlreadyExists => Ok(()),
            created => created.map(drop),
        }
    }

    /// A new topic with the cluster's defaults, plus [`SAMPLE_CONFIGS`] if it is for Prometheus
    /// samples.
    fn new_topic(&self, topic: &str, is_for_samples: bool) -> NewTopic {
        let node = &self.node;
        let mut configs = ConfigMap::new();
        // Match the topic name only if it is set explicitly: a Kafka client may use the default
        // name for other records, and expect the usual retention.
        let is_named = (node
            .config
            .settings
            .get("streamgauge.ingest.prometheus.topic"))
        .is_some()
            && node.config.ingest.prometheus_topic.as_deref() == Some(topic);
        if is_for_samples || is_named {
            configs = node.controller.read(|image| {
                sample_configs(&BrokerLayers::new(image, node.id(), &node.config.settings))
            });
        }
        NewTopic {
            name: topic.to_owned(),
            partitions: -1,
            replication_factor: -1,
            assignments: Vec::new(),
            configs,
            internal: false,
        }
    }
}

async fn create(broker: Arc<Broker>, place: Place, caller: Arc<Caller>) {
    let created = tokio::select! {
        biased;
        () = broker.node.stopping() => return,
        created = broker.create_for(&place.topic, &caller) => created,
    };
    if let Err(refusal) = created {
        logging::warn!(topic = place.topic, %refusal, "a topic that a client asked for was not created");
    }
}

/// The entries of [`SAMPLE_CONFIGS`] for which the operator has set no broker default.
fn sample_configs(layers: &BrokerLayers<'_>) -> ConfigMap {
    let unset = SAMPLE_CONFIGS.into_iter().filter(|(name, _)| {
        let synonyms = topic_definition(name).map_or(&[][..], |it| it.synonyms);
        layers.said(synonyms.iter().map(|it| it.name)).is_empty()
    });
    let owned = unset.map(|(name, value)| (name.to_owned(), value.to_owned()));
    owned.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_created_once_at_a_time_and_not_too_many_are() {
        let creations = AutoCreations::default();
        let orders = creations.take("orders").unwrap();
        assert!(creations.take("orders").is_none());
        drop(orders);
        let orders = creations.take("orders");
        assert!(orders.is_some());
        let others: Vec<_> = (1..UNDER_WAY_MAX)
            .map(|index| creations.take(&format!("other-{index}")).unwrap())
            .collect();
        assert!(creations.take("one-too-many").is_none());
        drop(others);
        assert!(creations.take("one-too-many").is_some());
    }
}
