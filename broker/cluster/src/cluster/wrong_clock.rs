//! Keeps a broker with a wrong clock from leading.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::clock;

use super::node::Node;

/// Transfers this broker's leaderships while the majority finds its clock wrong, since a leader
/// uses its clock to validate and timestamp records, and to run jobs. Runs until the broker stops.
pub async fn hand_over(node: Arc<Node>) {
    loop {
        tokio::select! {
            biased;
            () = node.stopping() => return,
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        let clocks = clock::current().comparison(node.id());
        if !clocks.is_outvoted {
            continue;
        }
        let is_right = |id: &i32| *id != node.id() && !clocks.errors.contains_key(id);
        for partition in node.topics.all().iter().flat_map(|topic| topic.handles()) {
            let view = partition.view();
            let successor = view.in_sync().iter().copied().find(is_right);
            if successor.is_some() && view.is_serving() {
                partition.transfer(successor);
            }
        }
    }
}
