//! The controller broadcasts the times up to which each topic and the cluster are saved.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points::progress;
use streamgauge_cluster::cluster::tiered_topics::takes_backup;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_config::remote::URL;
use streamgauge_config::topic::job_in;
use streamgauge_process::clock;
use streamgauge_process::ids::to_base64;
use tokio::time::sleep;

use super::messages::{Request, ask};
use super::point::{Keeping, SavePoint};
use crate::archiver::Shared;
use crate::images;
use crate::internal_topics::is_always_backed_up;
use crate::phases::is_uploaded;

/// Broadcasts the progress periodically while this broker is the controller. It does not access the
/// store, so it can also report a store that hangs or is not configured.
pub async fn run(node: Arc<Node>, shared: Arc<Shared>) {
    let config = node.config.remote();
    loop {
        if coordinated_epoch(&node).is_some() {
            if config.store.is_none() {
                progress(&node).obstacle = Some(format!(
                    "the controller, broker {}, has no {URL}",
                    node.id()
                ));
            }
            exchange(&node, &shared).await;
        }
        sleep(config.task_interval).await;
    }
}

/// The cluster's epoch, or `None` unless this broker is the controller of a cluster with save
/// points.
pub fn coordinated_epoch(node: &Node) -> Option<Epoch> {
    images::epoch_of(node).filter(|_| node.controller.is_active())
}

pub fn note_point(node: &Node, point: &SavePoint) {
    let mut progress = progress(node);
    let before = std::mem::take(&mut *progress);
    progress.cluster_ms = Some(point.time_ms);
    for topic in point
        .topics
        .iter()
        .filter(|it| it.keeping != Keeping::Unsaved)
    {
        let known = before.of_topic(topic.topic_id).flatten();
        progress.advance(topic.topic_id, known.max(Some(point.time_ms)));
    }
}

/// Sends the progress to all brokers, and updates it from their responses. A topic that a restore
/// does not truncate at the save point counts as saved up to now if the store has its metadata and
/// all its records.
pub async fn exchange(node: &Node, shared: &Shared) {
    let (time_ms, request) = (clock::now_ms(), Request::Progress(progress(node).clone()));
    let mut brokers = node.controller.read(|image| image.broker_ids());
    brokers.retain(|id| node.cluster.is_there(*id));
    let asking = Vec::from_iter(
        brokers
            .iter()
            .map(|id| ask::<BTreeMap<String, i32>>(node, *id, &request)),
    );
    let counts = Vec::from_iter(join_all(asking).await.into_iter().flatten());
    for topic in node.topics.all() {
        let is_plain = node.controller.read(|image| {
            let is_derived = image
                .topic(&topic.name)
                .is_some_and(|it| job_in(&it.configs).is_some());
            takes_backup(image, &topic.name) && !is_derived
        });
        if is_plain && is_uploaded(topic.config().tiering) && !is_always_backed_up(&topic.name) {
            let id = to_base64(topic.topic_id);
            let saved: i32 = counts.iter().filter_map(|it| it.get(&id)).sum();
            let is_saved = saved == topic.partition_count()
                && shared.published_topics.borrow().contains(&topic.topic_id);
            progress(node).advance(topic.topic_id, is_saved.then_some(time_ms));
        }
    }
}
