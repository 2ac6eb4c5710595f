//! Finds the cluster to restore among the folders of the store.

use std::sync::Arc;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_config::BrokerConfig;
use streamgauge_config::remote::{
    DRILL_DIR, RESTORE, RESTORE_FORCE, URL, drill_dir, is_restore_forced,
};
use streamgauge_process::logging;
use tokio::time::sleep;

use super::drill;
use crate::epochs::Markers;
use crate::store::{ConfiguredStore, Store};
use crate::{heartbeat, images};

/// A folder at the root of a file system. It is skipped, since only the administrator may list it.
const LOST_AND_FOUND: &str = "lost+found";
const NAMED_CLUSTERS_MAX: usize = 10;

/// Returns the id of the cluster that `cluster.id` names, or else of the only one in the store.
/// Fails if a restore would take the store away from a running cluster.
pub async fn find_cluster(config: &BrokerConfig) -> Result<String, String> {
    let store_of = |id: &str| ConfiguredStore::of(config, id);
    let folders = match &config.cluster_id {
        Some(id) => vec![id.clone()],
        None => store_of("").top_folders().await?,
    };
    let mut found = Vec::new();
    for id in folders {
        if id == LOST_AND_FOUND {
            continue;
        }
        let store = store_of(&id);
        if let Some(epoch) = Markers::list(&store).await?.last_active() {
            // Load the image here, so that an unreadable one is detected before any cluster is
            // fenced.
            let topics = images::load(&store, epoch).await?.topics().count();
            found.push((id, topics, epoch));
        }
    }
    match (found.as_slice(), &config.cluster_id) {
        ([(id, _, epoch)], _) => {
            match drill_dir(&config.settings) {
                Some(directory) => drill::prepare(config, directory).await?,
                None if is_restore_forced(&config.settings) => {}
                None => check_has_stopped(&store_of(id), *epoch).await?,
            }
            Ok(id.clone())
        }
        ([], Some(id)) => Err(format!(
            "the store has no cluster with the id {id}; check cluster.id and {URL}"
        )),
        ([], None) => Err(format!(
            "the store has no cluster; check {URL}, or start a new cluster without {RESTORE}"
        )),
        (several, _) => {
            let described = several
                .iter()
                .map(|(id, n, _)| format!("{id} ({n} topics)"));
            Err(format!(
                "the store has several clusters; set cluster.id to one of {}",
                Vec::from_iter(described).join(", ")
            ))
        }
    }
}

async fn check_has_stopped(store: &dyn Store, epoch: Epoch) -> Result<(), String> {
    let folder = heartbeat::folder_of(epoch);
    let known = heartbeat::read(store, &folder).await?;
    if known.is_empty() {
        logging::warn!(
            "the store has no heartbeats, so it is unknown whether its cluster still runs"
        );
    }
    match heartbeat::is_alive(store, &folder, &known).await? {
        false => Ok(()),
        true => Err(format!(
            "the cluster of this store is running. Stop it; or rehearse the restore beside it, \
             with {DRILL_DIR}; or take its store away, with {RESTORE_FORCE}=true"
        )),
    }
}

/// Warns once if this broker is the controller of a new cluster and the store holds other clusters,
/// since the operator may have intended a restore. A cluster is new if it was not restored, and has
/// only internal topics at this call.
pub(crate) fn warn_of_other_clusters(node: Arc<Node>) -> impl Future<Output = ()> {
    let (own, is_new) = node.controller.read(|image| {
        let is_empty = image.topics().all(|topic| topic.name.starts_with('_'));
        let is_new = is_empty && !image.store_claim().began_with_restore();
        (image.cluster_id().to_owned(), is_new)
    });
    async move {
        if !is_new || node.config.remote().store.is_none() {
            return;
        }
        let interval = node.config.remote().task_interval;
        let others = loop {
            // Retry errors silently, since the task that publishes the metadata reports a failing
            // store.
            if node.controller.is_active()
                && let Ok(others) = other_clusters(&node, &own).await
            {
                break others;
            }
            sleep(interval).await;
        };
        if !others.is_empty() {
            let clusters = others.join(", ");
            logging::warn!(
                %clusters,
                "this cluster is new, and the remote store has other clusters. To restore one of \
                 them instead, stop all brokers, and start them on empty data directories with \
                 streamgauge.remote.restore=true and its id as cluster.id"
            );
        }
    }
}

async fn other_clusters(node: &Node, own: &str) -> Result<Vec<String>, String> {
    let store_of = |id: &str| ConfiguredStore::of(&node.config, id);
    let (folders, mut others) = (store_of("").top_folders().await?, Vec::new());
    for id in folders {
        if id == own || others.len() == NAMED_CLUSTERS_MAX {
            continue;
        }
        // Ignore errors, since a folder that belongs to someone else may be unreadable.
        let markers = Markers::list(&store_of(&id)).await;
        if markers.is_ok_and(|it| it.last_active().is_some()) {
            others.push(id);
        }
    }
    Ok(others)
}
