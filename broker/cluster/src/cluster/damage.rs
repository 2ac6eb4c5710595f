//! Has replicas replaced whose files are damaged here.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::logging;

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
