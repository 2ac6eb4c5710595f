//! Ensures that partitions with two replicas have a working witness.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::logging;
use tokio::time::Instant;

use super::node::Node;
use crate::controller::image::Image;
use crate::controller::witnesses::mend;

/// Interval of periodic checks, needed because brokers stop and start without a metadata change.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum time between checks. Each scans all partitions, so not every metadata change gets one.
const LOOK_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// A witness is replaced once its broker has been down for longer than a restart takes.
const ABSENCE_MAX: Duration = Duration::from_secs(300);

/// Repairs witness assignments while this broker is the controller. Runs until the broker stops.
pub async fn keep(node: Arc<Node>) {
    let mut metadata = node.controller.changes();
    let mut down_since = BTreeMap::new();
    loop {
        metadata.mark_unchanged();
        let mut down = node.controller.read(|image| node.placement(image)).fenced;
        down_since.retain(|id, _| down.contains(id));
        down.retain(|id| {
            down_since.entry(*id).or_insert_with(Instant::now).elapsed() > ABSENCE_MAX
        });
        if node.controller.is_active() {
            look(&node, down).await;
        }
        let next_look = async {
            tokio::time::sleep(LOOK_INTERVAL_MIN).await;
            drop(tokio::time::timeout(LOOK_INTERVAL, metadata.changed()).await);
        };
        tokio::select! {
            biased;
            () = node.stopping() => return,
            () = next_look => {}
        }
    }
}

async fn look(node: &Arc<Node>, absent: Vec<i32>) {
    let deciding = Arc::clone(node);
    let decide = move |image: &Image| {
        let records = mend(image, &deciding.placement(image), &absent);
        let count = records.len();
        (records, count)
    };
    if node.controller.read(&decide).0.is_empty() {
        return;
    }
    match node.controller.write(decide).await {
        Ok(partitions) => logging::info!(partitions, "partitions get new witnesses"),
        Err(refusal) => logging::debug!(%refusal, "witnesses stay as they are"),
    }
}
