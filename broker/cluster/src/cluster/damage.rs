//! Asks the controller to replace corrupt local replicas.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::logging;
use uuid::Uuid;

use super::node::Node;
use crate::controller::command::Command;

/// Time between two searches for damaged replicas. A search follows a change of partitions, and
/// the last one if it found any: the controller knows which replacements are under way.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the broker stops.
pub async fn report(node: Arc<Node>) {
    let mut changes = node.cluster.changes.subscribe();
    loop {
        changes.mark_unchanged();
        let mut is_damaged = false;
        for topic in node.topics.all() {
            for partition in topic.damaged() {
                is_damaged = true;
                let replica = topic.partition(partition);
                let votes = replica.is_some_and(|replica| !replica.view().has_failed());
                if votes && !is_dispensable(&node, topic.topic_id, partition) {
                    continue;
                }
                let command = Command::ReplicaDamaged {
                    topic_id: topic.topic_id,
                    partition,
                    broker: node.id(),
                };
                if let Err(refusal) = node.command(command).await {
                    logging::debug!(%refusal, "a damaged replica could not be told of yet");
                }
            }
        }
        let next_look = async {
            if !is_damaged {
                // The sender lives as long as the broker does.
                drop(changes.changed().await);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        };
        tokio::select! {
            biased;
            () = node.stopping() => return,
            () = next_look => {}
        }
    }
}

/// Whether the partition does not move, and all its other replicas are in sync. Until then, the
/// replica here counts for `min.insync.replicas`, and is the second copy of all records but a few.
fn is_dispensable(node: &Node, topic_id: Uuid, partition: i32) -> bool {
    let Some(led) = node.leadership(topic_id, partition) else {
        return false;
    };
    node.controller.read(|image| {
        image.topic_by_id(topic_id).is_some_and(|topic| {
            let (_, replicas) = topic.target(partition);
            let mut others = replicas.iter().filter(|id| **id != node.id());
            topic.reassignment(partition).is_none() && others.all(|id| led.in_sync.contains(id))
        })
    })
}
