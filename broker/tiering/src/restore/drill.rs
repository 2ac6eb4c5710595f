//! A drill is a restore whose writes go to a separate directory. The original cluster never sees
//! the drill's epoch, and continues to upload and delete.

use std::fs;
use std::path::PathBuf;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_config::BrokerConfig;
use streamgauge_config::remote::{DRILL_DIR, StoreConfig};
use streamgauge_process::blocking;
use streamgauge_replica::shard::view::PartitionKey;

use super::choice::{Choice, Chosen, choose_partition};
use crate::document;
use crate::epochs::{Marker, Markers};
use crate::names::Folder;
use crate::object::Sizes;
use crate::points::point::{self, SavePoint};
use crate::store::{Store, drill_store};

const CHOICE_ATTEMPTS: usize = 10;

/// Creates the drill's directory, and checks that it is outside the store and empty. Objects of an
/// earlier drill would be restored instead of the original's.
pub(super) async fn prepare(config: &BrokerConfig, directory: PathBuf) -> Result<(), String> {
    let store = config.remote().store;
    let preparing = blocking::run(move || {
        let failed =
            |error: std::io::Error| format!("{DRILL_DIR}: {}: {error}", directory.display());
        let absolute = std::path::absolute(&directory).map_err(failed)?;
        if matches!(store, Some(StoreConfig::Folder(folder)) if absolute.starts_with(&folder)) {
            return Err(format!("{DRILL_DIR} must be outside of the store"));
        }
        fs::create_dir_all(&directory).map_err(failed)?;
        match fs::read_dir(&directory).map_err(failed)?.next() {
            None => Ok(()),
            Some(_) => Err(format!(
                "{DRILL_DIR} has files; a new drill needs an empty directory"
            )),
        }
    });
    preparing.await.map_err(|error| error.to_string())?
}

/// Fails if a drill directory is set for a cluster that did not start as a drill in it, since the
/// setting would divert that cluster's uploads.
pub async fn check_is_drill(node: &Node) -> Result<(), String> {
    let (id, epoch) = node
        .controller
        .read(|it| (it.cluster_id().to_owned(), it.store_claim().epoch));
    let Some(store) = drill_store(&node.config, &id) else {
        return Ok(());
    };
    let markers = Markers::list(&store).await.ok();
    match markers
        .zip(epoch)
        .is_some_and(|(it, epoch)| it.has(epoch, Marker::Claimed))
    {
        true => Ok(()),
        false => Err(
            "this cluster did not begin as a drill in that directory; remove the setting, \
                      or start on an empty data directory"
                .to_owned(),
        ),
    }
}

/// Copies each partition's tail into the drill's directory, since the original cluster's next
/// upload replaces it. If a partition's objects are already gone, its manifest is chosen again.
pub(super) async fn copy_tails(store: &dyn Store, choice: &mut Choice) -> Result<(), String> {
    let Some(epoch) = Markers::list(store).await?.last_active() else {
        return Ok(());
    };
    for (key, chosen) in &mut choice.partitions {
        let mut copied = copy_tail(store, *key, chosen).await;
        for _ in 1..CHOICE_ATTEMPTS {
            if copied.is_ok() && chosen.missing.is_empty() {
                break;
            }
            if let Ok(Some(newer)) = choose_partition(store, epoch, *key).await {
                *chosen = newer;
                copied = copy_tail(store, *key, chosen).await;
            }
        }
        copied?;
    }
    Ok(())
}

async fn copy_tail(store: &dyn Store, key: PartitionKey, chosen: &Chosen) -> Result<(), String> {
    let (remote, bytes_max) = (&chosen.manifest.remote, Sizes::default().block_bytes as u64);
    let Some(tail) = remote
        .extents
        .last()
        .filter(|it| it.level == 0 && it.bytes < bytes_max)
    else {
        return Ok(());
    };
    let name = Folder::of(key, remote).name(tail);
    let content = document::read(store, &name, tail.bytes + u64::from(tail.index_bytes)).await?;
    store.put(&name, content.into()).await
}

/// Copies the objects of a save point, beginning with the newest, which the original deletes first.
pub(super) async fn copy_point(store: &dyn Store, point: &SavePoint) -> Result<(), String> {
    let existing = point::list_all(store).await?;
    let mut objects = Vec::from_iter(point.objects().filter(|it| existing.contains(&it.name())));
    objects.sort_by_key(|it| it.number);
    while let Some(object) = objects.pop() {
        let (name, bytes) = (object.name(), object.bytes + u64::from(object.index_bytes));
        store
            .put(&name, document::read(store, &name, bytes).await?.into())
            .await?;
    }
    Ok(())
}
