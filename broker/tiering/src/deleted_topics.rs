//! The controller deletes the objects of topics that no longer exist.
//!
//! It finds them by listing the store, so a deletion survives an outage and a change of controller
//! without a record in the metadata.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_process::ids::from_base64;
use streamgauge_process::logging;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::cache::Access;
use crate::store::Store;

const SUBJECT: &str = "the search for objects of deleted topics";
/// An upload may arrive after its topic's objects were deleted.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3_600);

pub async fn run(node: Arc<Node>, access: Access, interval: Duration) {
    let mut known = HashSet::new();
    let mut searched_at: Option<Instant> = None;
    loop {
        let topics = topic_ids(&node);
        if !known.is_subset(&topics) {
            searched_at = None;
        }
        known = topics;
        if !node.controller.is_active() {
            searched_at = None;
            access.status.clear(SUBJECT);
        } else if searched_at.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL) {
            match delete_strays(&node, &*access.store).await {
                Ok(is_done) => {
                    searched_at = is_done.then(Instant::now);
                    access.status.clear(SUBJECT);
                }
                Err(reason) => access.status.fail(SUBJECT, &reason, None),
            }
        }
        sleep(interval).await;
    }
}

fn topic_ids(node: &Node) -> HashSet<Uuid> {
    (node.controller).read(|image| image.topics().map(|topic| topic.topic_id).collect())
}

/// Returns `false` if this broker is not the controller any more.
async fn delete_strays(node: &Node, store: &dyn Store) -> Result<bool, String> {
    let mut folders = store.top_folders().await?;
    let keep_strays = |folders: &mut Vec<String>| {
        let topics = topic_ids(node);
        folders.retain(|name| from_base64(name).is_some_and(|id| !topics.contains(&id)));
    };
    keep_strays(&mut folders);
    if folders.is_empty() {
        return Ok(true);
    }
    // A deposed controller may not know the newest topics. This entry changes nothing, and its
    // commit proves that the metadata log here has every topic that the listing could show.
    let log = node.controller.log();
    if log.delete_records(0).await.is_err() {
        return Ok(false);
    }
    let high_watermark = log.view().high_watermark();
    node.controller.wait_applied(high_watermark).await;
    if node.controller.applied_offset() < high_watermark {
        return Ok(false);
    }
    keep_strays(&mut folders);
    for topic_id in folders {
        store.delete_all(&topic_id).await?;
        logging::info!(%topic_id, "the objects of a deleted topic were removed");
    }
    Ok(true)
}
