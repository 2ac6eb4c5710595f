//! Finds the cluster to restore among the folders of the store.

use streamgauge_config::BrokerConfig;
use streamgauge_config::remote::{RESTORE, URL};

use crate::epochs::Markers;
use crate::images;
use crate::store::{ConfiguredStore, Store};

/// The root of a file system has this folder, which only its administrator may list.
const LOST_AND_FOUND: &str = "lost+found";

/// Returns the id of the cluster that `cluster.id` names, or else of the only one in the store.
pub async fn find_cluster(config: &BrokerConfig) -> Result<String, String> {
    let store_of = |id: &str| ConfiguredStore::new(config.remote().store, id.to_owned());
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
            // An image that cannot be read is noticed before any cluster is fenced.
            let topics = images::load(&store, epoch).await?.topics().count();
            found.push((id, topics));
        }
    }
    match (found.as_slice(), &config.cluster_id) {
        ([(id, _)], _) => Ok(id.clone()),
        ([], Some(id)) => Err(format!(
            "the store has no cluster with the id {id}; check cluster.id and {URL}"
        )),
        ([], None) => Err(format!(
            "the store has no cluster; check {URL}, or start a new cluster without {RESTORE}"
        )),
        (several, _) => {
            let described = several.iter().map(|(id, n)| format!("{id} ({n} topics)"));
            Err(format!(
                "the store has several clusters; set cluster.id to one of {}",
                Vec::from_iter(described).join(", ")
            ))
        }
    }
}
