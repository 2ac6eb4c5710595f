//! Finds offline and under-replicated partitions, from this broker's view of the cluster.

use std::sync::Arc;

use streamgauge_cluster::cluster::leaders::Leadership;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::image::Topic;

pub fn all_topics(node: &Node) -> Vec<Arc<Topic>> {
    (node.controller).read(|image| image.topics().cloned().collect())
}

/// Returns a partition's leadership, or `None` if it is offline. The leader must be reachable,
/// because a dead broker stays the last known leader of a partition with no other replica.
pub fn live_leader(node: &Node, topic: &Topic, index: i32) -> Option<Leadership> {
    let leadership = node.leadership(topic.topic_id, index);
    leadership.filter(|led| node.cluster.is_there(led.leader))
}

/// The indexes of a topic's offline and under-replicated partitions.
#[derive(Debug, Default)]
pub struct Trouble {
    pub offline: Vec<i32>,
    pub under_replicated: Vec<i32>,
}

impl Trouble {
    pub fn of(node: &Node, topic: &Topic) -> Trouble {
        let mut trouble = Trouble::default();
        for (index, _) in (0..).zip(&topic.partitions) {
            let Some(led) = live_leader(node, topic, index) else {
                trouble.offline.push(index);
                continue;
            };
            // As in Kafka, a replica that a reassignment is adding does not count as missing.
            let (replicas, adding) = (topic.replicas_told(index), topic.adding(index));
            let is_missing = |id: &i32| !led.in_sync.contains(id) && !adding.contains(id);
            if replicas.iter().any(is_missing) {
                trouble.under_replicated.push(index);
            }
        }
        trouble
    }
}
