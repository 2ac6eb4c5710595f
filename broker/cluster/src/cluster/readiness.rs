//! Decides whether a broker is ready, which tells a rolling restart to go on to the next one.
//!
//! A broker is ready while it reaches a majority, once its replicas have all been in sync since it
//! started. A replica that falls behind later does not count: a load balancer would then take the
//! broker away from the partitions that it leads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::node::Node;
use crate::controller::image::Topic;

/// Kubernetes waits one second for a probe by default.
const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Debug, Default)]
pub struct Readiness {
    has_caught_up: AtomicBool,
}

impl Readiness {
    /// Returns the reason if the broker is not ready.
    pub async fn check(&self, node: &Node) -> Result<(), String> {
        if !node.reaches_majority() {
            return Err("this broker does not reach a majority of its cluster".to_owned());
        }
        if self.has_caught_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Topics may have been created while this broker was down.
        let metadata = tokio::time::timeout(CONTROLLER_TIMEOUT, node.catch_up()).await;
        if !matches!(metadata, Ok(Ok(()))) {
            return Err("this broker has not caught up with the metadata log yet".to_owned());
        }
        let topics: Vec<_> = (node.controller).read(|image| image.topics().cloned().collect());
        let lagging = topics.iter().flat_map(|topic| lagging(node, topic));
        match lagging.count() {
            0 => {
                self.has_caught_up.store(true, Ordering::Relaxed);
                Ok(())
            }
            count => Err(format!("replicas that are not in sync yet: {count}")),
        }
    }
}

/// The partitions of a topic whose replica here can catch up, but has not.
fn lagging<'a>(node: &'a Node, topic: &'a Topic) -> impl Iterator<Item = i32> + 'a {
    let id = node.id();
    let partitions = (0..).zip(&topic.partitions);
    let lagging = partitions.filter(move |(index, replicas)| {
        // A replica that a reassignment adds is not needed for a majority yet.
        let moved = topic.moved.get(index);
        let moving = moved.and_then(|moved| moved.reassignment.as_ref());
        let is_new = moving.is_some_and(|moving| !moving.previous.contains(&id));
        if !replicas.contains(&id) || is_new {
            return false;
        }
        let has_source = || (replicas.iter()).any(|at| *at != id && node.cluster.is_there(*at));
        let leadership = node.leadership(topic.topic_id, *index);
        !leadership.is_some_and(|known| known.in_sync.contains(&id)) && has_source()
    });
    lagging.map(|(index, _)| index)
}
