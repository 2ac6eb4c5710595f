//! Asks the controller to replace corrupt local replicas.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::logging;
use uuid::Uuid;

use super::node::Node;
use crate::controller::command::Command;

/// The interval between scans for corrupt replicas. A scan runs after a partition change, or if the
/// last scan found any. Reports can repeat, as the controller tracks ongoing replacements.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// Reports corrupt local replicas to the controller, until the broker stops.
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
                // This cannot fail, because the sender lives as long as the broker does.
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

/// Whether the local replica can be replaced: the partition is not being reassigned, and all other
/// replicas are in sync. Until then, it counts towards `min.insync.replicas`, and is a second copy
/// of nearly all records.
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
