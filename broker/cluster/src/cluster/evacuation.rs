//! Moves automatically created topics off a broker that is being unregistered.
//!
//! The operator reassigns the topics of clients and jobs. The brokers create the metrics topic and
//! the notifier's topic themselves, so these must not make the unregistration fail.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::logging;
use streamgauge_replica::topics::{ALERT_STATE_TOPIC, METRICS_TOPIC, is_internal_topic};

use super::node::Node;
use crate::controller::cordon::cordoned;
use crate::controller::decide::Placement;
use crate::controller::image::{Image, Topic};
use crate::controller::reassign::{self, Wish};
use crate::controller::record::MetadataRecord;

/// How long to wait for the reassignments. They continue afterwards, and the operator can retry.
const MOVE_TIME_MAX: Duration = Duration::from_secs(20);

impl Node {
    /// Reassigns the automatically created topics away from `broker`, and waits for that. Does
    /// nothing if it is running or has other replicas. This broker must be the controller.
    pub async fn evacuate(self: &Arc<Self>, broker: i32) {
        let mut changes = self.controller.changes();
        let node = Arc::clone(self);
        let decide = move |image: &Image| {
            let mut placement = node.placement(image);
            // The placement omits cordoned brokers, so add this one as fenced if it is down.
            if cordoned(image).contains(&broker) && !node.cluster.is_alive(broker) {
                placement.fenced.push(broker);
            }
            let records = moves(image, &placement, broker);
            let count = records.len();
            (records, count)
        };
        let Ok(partitions @ 1..) = self.controller.write(decide).await else {
            return;
        };
        logging::info!(broker, partitions, "internal topics leave a removed broker");
        let has_replicas = |image: &Image| held_by(image, broker).next().is_some();
        let moving = async {
            while self.controller.read(has_replicas) && changes.changed().await.is_ok() {}
        };
        // Ignore a timeout, because the caller reports any remaining replicas.
        let _ = tokio::time::timeout(MOVE_TIME_MAX, moving).await;
    }
}

fn held_by(image: &Image, broker: i32) -> impl Iterator<Item = &Arc<Topic>> {
    let topics = image.topics();
    topics.filter(move |topic| topic.partitions.iter().any(|it| it.contains(&broker)))
}

fn moves(image: &Image, placement: &Placement, broker: i32) -> Vec<MetadataRecord> {
    let is_automatic = |topic: &Arc<Topic>| {
        [METRICS_TOPIC, ALERT_STATE_TOPIC].contains(&topic.name.as_str())
            && is_internal_topic(&topic.name, topic.topic_id)
    };
    if !placement.fenced.contains(&broker) || !held_by(image, broker).all(is_automatic) {
        return Vec::new();
    }
    let mut records = Vec::new();
    for topic in held_by(image, broker) {
        let (_, replicas) = topic.target(0);
        let mut target: Vec<i32> = replicas.to_vec();
        target.retain(|id| *id != broker);
        if target.is_empty() {
            // This is the only replica. Delete the metrics topic, which the brokers recreate, but
            // not the notifier's topic, whose silences would be lost.
            let topic_id = topic.topic_id;
            let removed = MetadataRecord::TopicRemoved { topic_id };
            records.extend((topic.name == METRICS_TOPIC).then_some(removed));
            continue;
        }
        let spare = placement.brokers.iter().filter(|id| !replicas.contains(id));
        target.extend(spare);
        target.truncate(replicas.len());
        let wish = Wish {
            topic: topic.name.clone(),
            partition: 0,
            target: Some(target),
        };
        records.extend(reassign::alter(image, placement, &wish, true).unwrap_or_default());
    }
    records
}

#[cfg(test)]
mod tests {
    use streamgauge_replica::topics::topic_id_for;
    use uuid::Uuid;

    use super::*;

    /// The moves for broker 1, which is down, in a cluster of four.
    fn moves_of(topics: &[(&str, Uuid, &[i32])]) -> Vec<MetadataRecord> {
        let mut image = Image::default();
        for (name, topic_id, replicas) in topics {
            image.apply(MetadataRecord::Topic {
                name: (*name).to_owned(),
                topic_id: *topic_id,
                partitions: vec![replicas.to_vec()],
                witnesses: Vec::new(),
                configs: Default::default(),
            });
        }
        let placement = Placement {
            brokers: vec![2, 3, 4],
            fenced: vec![1],
            partitions_default: 1,
            replication_factor_default: 1,
        };
        moves(&image, &placement, 1)
    }

    #[test]
    fn only_the_brokers_own_topics_are_moved_and_only_metrics_are_dropped() {
        let random = Uuid::new_v4();
        let own = topic_id_for(METRICS_TOPIC, random);
        let moved = moves_of(&[(METRICS_TOPIC, own, &[1, 2, 3])]);
        assert!(
            matches!(&moved[..], [MetadataRecord::PartitionReassigning { target, .. }]
                if *target == [2, 3, 4]),
            "{moved:?}"
        );
        let dropped = moves_of(&[(METRICS_TOPIC, own, &[1])]);
        assert!(matches!(dropped[..], [MetadataRecord::TopicRemoved { .. }]));
        assert!(moves_of(&[(ALERT_STATE_TOPIC, random, &[1])]).is_empty());
        assert!(moves_of(&[(METRICS_TOPIC, random, &[1])]).is_empty());
        assert!(moves_of(&[(METRICS_TOPIC, own, &[1]), ("orders", random, &[1])]).is_empty());
    }
}
