//! Deletes the objects of deleted topics.
//!
//! A broker that sees a topic leave its metadata puts a marker into the topic's folder, and the
//! controller deletes the folders that have one. A folder of an unknown topic is not enough: the
//! cluster may have started empty, or from an older backup.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_process::ids::from_base64;
use streamgauge_process::logging;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::cache::Access;
use crate::epochs::Fence;
use crate::images;

const SUBJECT: &str = "the search for objects of deleted topics";
/// An upload may arrive after its topic's objects were deleted.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3_600);
const WATCH_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A broker remembers this many of the latest deletions.
const DELETIONS_MAX: usize = 100_000;

pub async fn run(node: Arc<Node>, access: Access, interval: Duration) {
    let (sender, receiver) = watch::channel(VecDeque::new());
    tokio::join!(
        note_deletions(&node, sender, interval.min(WATCH_INTERVAL_MAX)),
        search(&node, &access, receiver, interval)
    );
}

/// Never waits for the store, so an outage hides no deletion.
async fn note_deletions(node: &Node, deletions: watch::Sender<VecDeque<Uuid>>, pause: Duration) {
    let mut changes = node.controller.changes();
    let mut known = topic_ids(node);
    while changes.changed().await.is_ok() {
        let topics = topic_ids(node);
        if !known.is_subset(&topics) {
            deletions.send_modify(|ids| {
                ids.extend(known.difference(&topics).copied());
                let excess = ids.len().saturating_sub(DELETIONS_MAX);
                ids.drain(..excess);
            });
        }
        known = topics;
        sleep(pause).await;
    }
}

async fn search(
    node: &Node,
    access: &Access,
    mut deletions: watch::Receiver<VecDeque<Uuid>>,
    interval: Duration,
) {
    let mut reported = HashSet::new();
    let mut searched_at: Option<Instant> = None;
    let mut was_controller = false;
    loop {
        let is_controller = node.controller.is_active();
        if is_controller != was_controller || deletions.has_changed().unwrap_or(false) {
            searched_at = None;
        }
        was_controller = is_controller;
        if searched_at.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL)
            && let Some(epoch) = images::epoch_of(node)
        {
            let store = &*access.store;
            let fence = Fence { store, epoch };
            let deleted: HashSet<Uuid> = deletions.borrow_and_update().iter().copied().collect();
            let outcome = match mark(fence, &deleted).await {
                Ok(()) if is_controller => delete_strays(node, fence, &mut reported).await,
                marked => marked.map(|()| true),
            };
            match outcome {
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

/// The marker has its own folder, so that a short listing finds it.
fn marker_folder(topic_id: &str) -> String {
    format!("{topic_id}/deleted")
}

/// A topic that an earlier epoch has deleted may have been restored.
fn marker_name(fence: Fence<'_>, topic_id: &str) -> String {
    format!("{}/{}", marker_folder(topic_id), fence.epoch)
}

/// Marks the folders of those `deleted` topics that have objects.
pub async fn mark(fence: Fence<'_>, deleted: &HashSet<Uuid>) -> Result<(), String> {
    if deleted.is_empty() {
        return Ok(());
    }
    fence.check().await?;
    for topic_id in fence.store.top_folders().await? {
        if from_base64(&topic_id).is_some_and(|id| deleted.contains(&id)) {
            let name = marker_name(fence, &topic_id);
            let content = Bytes::from_static(b"deleted\n");
            fence.store.put(&name, content).await?;
        }
    }
    Ok(())
}

/// Returns `false`, and deletes nothing, if the folder has no marker.
pub async fn delete_if_marked(fence: Fence<'_>, topic_id: &str) -> Result<bool, String> {
    let markers = fence.store.list(&marker_folder(topic_id)).await?;
    if !markers.contains(&marker_name(fence, topic_id)) {
        return Ok(false);
    }
    // The marker goes last, so that another controller can finish the deletion.
    let mut objects = fence.store.list(topic_id).await?;
    objects.retain(|name| !markers.contains(name));
    fence.delete(objects).await?;
    fence.delete(markers).await?;
    Ok(true)
}

/// Returns `false` if this broker is not the controller any more. `reported` has the unknown
/// folders that the log has named.
async fn delete_strays(
    node: &Node,
    fence: Fence<'_>,
    reported: &mut HashSet<String>,
) -> Result<bool, String> {
    let mut folders = fence.store.top_folders().await?;
    let keep_strays = |folders: &mut Vec<String>| {
        let topics = topic_ids(node);
        folders.retain(|name| from_base64(name).is_some_and(|id| !topics.contains(&id)));
    };
    keep_strays(&mut folders);
    if folders.is_empty() {
        return Ok(true);
    }
    // The image must have every topic that the listing could show.
    if !images::is_current(node).await {
        return Ok(false);
    }
    keep_strays(&mut folders);
    // A restore must not bring back a topic without its objects.
    if !images::publish(node, fence).await? {
        return Ok(false);
    }
    reported.retain(|name| folders.contains(name));
    for topic_id in folders {
        if delete_if_marked(fence, &topic_id).await? {
            logging::info!(%topic_id, "the objects of a deleted topic were removed");
        } else if reported.insert(topic_id.clone()) {
            logging::warn!(
                %topic_id,
                "the remote store has a folder of an unknown topic; delete it if nobody needs it"
            );
        }
    }
    Ok(true)
}
