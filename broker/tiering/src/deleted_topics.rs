//! Deletes the objects of deleted topics.
//!
//! When a topic disappears from a broker's metadata, the broker puts a marker into the topic's
//! folder, and the controller deletes the folders that have one. Folders of topics that are merely
//! unknown are kept, since the cluster may have started empty, or from an older backup.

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
/// How often the search is repeated, since an upload may complete after its topic's objects were
/// deleted.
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

/// Records the ids of topics that disappear from the metadata. Does not access the store, so no
/// deletion is missed during an outage.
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

/// The folder for a topic's deletion marker. It is separate, so that a short listing finds the
/// marker.
fn marker_folder(topic_id: &str) -> String {
    format!("{topic_id}/deleted")
}

/// The name of a topic's deletion marker. It includes the epoch, since a topic that was deleted in
/// an earlier epoch may have been restored.
fn marker_name(fence: Fence<'_>, topic_id: &str) -> String {
    format!("{}/{}", marker_folder(topic_id), fence.epoch)
}

/// Puts a deletion marker into the folder of each topic in `deleted` that has objects.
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

/// Deletes a topic's folder if it has this epoch's deletion marker. Returns whether it had one.
pub async fn delete_if_marked(fence: Fence<'_>, topic_id: &str) -> Result<bool, String> {
    let markers = fence.store.list(&marker_folder(topic_id)).await?;
    if !markers.contains(&marker_name(fence, topic_id)) {
        return Ok(false);
    }
    // Delete the marker last, so that another controller can finish an interrupted deletion.
    let mut objects = fence.store.list(topic_id).await?;
    objects.retain(|name| !markers.contains(name));
    fence.delete(objects).await?;
    fence.delete(markers).await?;
    Ok(true)
}

/// Deletes the marked folders of topics that are not in the metadata, and warns once about each
/// unmarked one, as tracked in `reported`. Returns `false` if this broker is no longer the
/// controller.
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
    // Make sure that the image is current, so that it has every live topic in the listing.
    if !images::is_current(node).await {
        return Ok(false);
    }
    keep_strays(&mut folders);
    // Publish the image first, so that a restore cannot bring back a topic without its objects.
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
