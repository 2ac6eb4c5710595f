//! The readiness check, which a rolling restart waits for before it restarts the next broker.
//!
//! A broker is ready while it reaches a majority, once all its replicas have caught up after its
//! start. A replica that falls behind later is ignored: otherwise a load balancer would cut clients
//! off from the partitions that the broker leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use streamgauge_replica::peers::directory::replacement_epoch;

use super::node::Node;
use crate::controller::image::Topic;

/// Timeout for catching up with the controller. Kubernetes' default probe timeout is 1 s.
const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(800);

/// For this long after the start, an unreachable broker does not count as down, since it may not
/// have connected yet.
const CONNECT_TIME: Duration = Duration::from_secs(15);
const PARTITIONS_NAMED: usize = 3;

#[derive(Debug)]
pub struct Readiness {
    started: Instant,
    has_caught_up: AtomicBool,
}

impl Readiness {
    pub fn new(started: Instant) -> Readiness {
        Readiness {
            started,
            has_caught_up: AtomicBool::new(false),
        }
    }

    /// Returns the reason if the broker is not ready.
    pub async fn check(&self, node: &Node) -> Result<(), String> {
        if !node.reaches_majority() {
            return Err("this broker does not reach a majority of its cluster".to_owned());
        }
        if self.has_caught_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Catch up with the metadata first: topics may have been created while this broker was
        // down.
        let metadata = tokio::time::timeout(CONTROLLER_TIMEOUT, node.catch_up()).await;
        if !matches!(metadata, Ok(Ok(()))) {
            return Err("this broker has not caught up with the metadata log yet".to_owned());
        }
        let topics: Vec<_> = (node.controller).read(|image| image.topics().cloned().collect());
        check_rejoined(node, &topics)?;
        let is_connected = self.started.elapsed() > CONNECT_TIME;
        let is_down = |broker| is_connected && !node.cluster.is_there(broker);
        let mut lagging = topics.iter().flat_map(|topic| {
            let partitions = (0..).zip(&topic.partitions);
            let lagging = partitions.filter(|(index, replicas)| {
                let others = replicas.iter().filter(|replica| **replica != node.id());
                let has_source = others.copied().any(|replica| !is_down(replica));
                has_source && replicas.contains(&node.id()) && is_lagging(node, topic, *index)
            });
            lagging.map(|(index, _)| (&topic.name, index))
        });
        let first = lagging.by_ref().take(PARTITIONS_NAMED);
        let first: Vec<_> = first.map(|(name, at)| format!("{name}-{at}")).collect();
        if first.is_empty() {
            self.has_caught_up.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let count = first.len() + lagging.count();
        let first = first.join(", ");
        Err(format!(
            "replicas that are not in sync yet: {count}, such as {first}"
        ))
    }
}

/// Fails if this broker has lost a disk, and a Raft group has yet to add it again.
fn check_rejoined(node: &Node, topics: &[Arc<Topic>]) -> Result<(), String> {
    let (controller, id) = (&node.controller, node.id());
    let epoch = replacement_epoch(controller.directory_id());
    if epoch == 0 {
        return Ok(());
    }
    let log = controller.log().view();
    // One batch of records removes a lost member and adds its successor. Require that all committed
    // records are applied, or `topics` may reflect only half of that batch.
    if log.settled() <= epoch || controller.applied_offset() < log.high_watermark() {
        return Err("this broker has not caught up with the metadata log yet".to_owned());
    }
    let count = controller.read(|image| {
        let left_of = |topic: &Arc<Topic>| {
            let indexes = (0..).take(topic.partitions.len());
            let is_left = |at: &i32| image.rejoins.is_rebuilding(topic, *at, id);
            indexes.filter(is_left).count()
        };
        topics.iter().map(left_of).sum::<usize>()
    });
    match count {
        0 => Ok(()),
        _ => Err(format!("partitions to rebuild after a lost disk: {count}")),
    }
}

/// Whether this broker's replica of a partition is needed for a majority, but is not in sync.
fn is_lagging(node: &Node, topic: &Topic, index: i32) -> bool {
    let moved = topic.moved.get(&index);
    let moving = moved.and_then(|moved| moved.reassignment.as_ref());
    let is_new = moving.is_some_and(|moving| !moving.previous.contains(&node.id()));
    let leadership = node.leadership(topic.topic_id, index);
    !is_new && !leadership.is_some_and(|known| known.in_sync.contains(&node.id()))
}
