//! Reports completed partition reassignments to the controller.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::logging;
use uuid::Uuid;

use super::node::Node;
use crate::controller::command::Command;

/// Polling interval while any reassignment is in progress.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A reassignment of a locally led partition whose Raft group has reached the new membership.
struct Settled {
    topic_id: Uuid,
    partition: i32,
    epoch: u64,
}

/// Reports each completed reassignment of a locally led partition, until the broker stops.
pub async fn report(node: Arc<Node>) {
    let mut metadata = node.controller.changes();
    loop {
        metadata.borrow_and_update();
        let (moving, settled) = look(&node);
        for Settled {
            topic_id,
            partition,
            epoch,
        } in settled
        {
            let command = Command::PartitionSettled {
                topic_id,
                partition,
                epoch,
            };
            if let Err(refusal) = node.command(command).await {
                logging::debug!(%refusal, "the end of a move could not be told yet");
            }
        }
        tokio::select! {
            biased;
            () = node.stopping() => return,
            changed = metadata.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = tokio::time::sleep(LOOK_INTERVAL), if moving => {}
        }
    }
}

/// Returns whether any reassignment is in progress, and the completed ones that this broker leads.
fn look(node: &Node) -> (bool, Vec<Settled>) {
    let moving: Vec<_> = node.controller.read(|image| {
        image
            .topics()
            .flat_map(|topic| {
                let moves = topic.reassignments();
                moves.map(|(index, _)| (topic.topic_id, index, topic.target(index).0))
            })
            .collect()
    });
    let is_moving = !moving.is_empty();
    let settled = moving
        .into_iter()
        .filter_map(|(topic_id, partition, epoch)| {
            let here = node.topics.by_id(topic_id)?.partition(partition)?;
            let is_done = here.view().is_serving() && here.view().settled() == epoch;
            is_done.then_some(Settled {
                topic_id,
                partition,
                epoch,
            })
        });
    (is_moving, settled.collect())
}
