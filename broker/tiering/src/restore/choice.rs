//! Chooses the image and the manifests to restore from a cluster's folder. Does not write.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::future::try_join_all;
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_process::ids::{from_base64, to_base64};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::log::remote::{Extent, RemoteLog};

use crate::epochs::Markers;
use crate::images;
use crate::manifest::{self, Manifest};
use crate::names::Folder;
use crate::store::Store;
use crate::store_check::{StoreCheck, load_page};

pub const PARTITIONS_AT_ONCE: usize = 16;
const EARLIER_MANIFESTS_MAX: usize = 64;

pub struct Choice {
    pub image: Image,
    /// The partitions that have records to restore. All others are restored empty.
    pub partitions: BTreeMap<PartitionKey, Chosen>,
    /// The partitions that have a manifest, and that the image lacks. They are not restored.
    pub unknown: BTreeSet<PartitionKey>,
}

#[derive(Debug, Clone)]
pub struct Chosen {
    /// The manifest to restore. Its extents cover its offset range without gaps, and it has no
    /// tail.
    pub manifest: Manifest,
    /// The names of the objects that the store has lost. `manifest` is shortened to exclude them.
    pub missing: Vec<String>,
    /// The remote log with every object that exists. Readers skip the offsets of missing objects,
    /// as in a compacted log.
    pub with_gaps: RemoteLog,
    /// The name of the newest manifest, if it was skipped for a complete earlier one because its
    /// last objects are missing.
    pub skipped: Option<String>,
}

/// Chooses the newest image and manifests of the last active epoch. `None` if there is no such
/// epoch.
pub async fn choose(store: &dyn Store) -> Result<Option<Choice>, String> {
    let Some(epoch) = Markers::list(store).await?.last_active() else {
        return Ok(None);
    };
    let image = images::load(store, epoch).await?;
    let folders = BTreeSet::from_iter(store.top_folders().await?);
    let mut keys = Vec::new();
    for topic in image.topics() {
        let topic_id = topic.topic_id;
        if folders.contains(&to_base64(topic_id)) {
            let indexes = (0..).take(topic.partitions.len());
            keys.extend(indexes.map(|index| PartitionKey { topic_id, index }));
        }
    }
    let mut partitions = BTreeMap::new();
    for keys in keys.chunks(PARTITIONS_AT_ONCE) {
        let choosing = Vec::from_iter(keys.iter().map(|key| choose_partition(store, epoch, *key)));
        let chosen = try_join_all(choosing).await?;
        let chosen = keys.iter().zip(chosen);
        partitions.extend(chosen.filter_map(|(key, chosen)| Some((*key, chosen?))));
    }
    let mut unknown = with_manifests(store, epoch, &folders).await?;
    for key in &keys {
        unknown.remove(key);
    }
    Ok(Some(Choice {
        image,
        partitions,
        unknown,
    }))
}

/// The partitions in these top folders that have a manifest of the epoch.
async fn with_manifests(
    store: &dyn Store,
    epoch: Epoch,
    folders: &BTreeSet<String>,
) -> Result<BTreeSet<PartitionKey>, String> {
    let (mut keys, infix) = (BTreeSet::new(), format!("/manifests/{epoch}/"));
    for folder in folders {
        let Some(topic_id) = from_base64(folder) else {
            continue;
        };
        for name in store.list(folder).await? {
            let index = name
                .split_once(infix.as_str())
                .and_then(|it| it.0.rsplit_once('/'));
            if let Some(index) = index.and_then(|it| it.1.parse().ok()) {
                keys.insert(PartitionKey { topic_id, index });
            }
        }
    }
    Ok(keys)
}

/// Chooses the manifest to restore for a partition. `None` if the epoch has no records of it.
pub async fn choose_partition(
    store: &dyn Store,
    epoch: Epoch,
    key: PartitionKey,
) -> Result<Option<Chosen>, String> {
    let mut listed = manifest::list(store, key).await?;
    listed.retain(|it| it.epoch == epoch);
    listed.sort();
    let Some(newest) = listed.pop() else {
        return Ok(None);
    };
    let Some(chosen) = examine(store, key, &newest.name).await? else {
        return Ok(None);
    };
    // If objects are missing, try earlier manifests, since a copy of a live store may have
    // manifests that are newer than its objects.
    let has_to = chosen
        .with_gaps
        .extents
        .last()
        .map_or(0, |it| it.end_offset);
    let attempts = if chosen.missing.is_empty() {
        0
    } else {
        EARLIER_MANIFESTS_MAX
    };
    for earlier in listed.into_iter().rev().take(attempts) {
        let earlier = examine(store, key, &earlier.name).await?;
        let is_whole =
            |it: &Chosen| it.missing.is_empty() && it.manifest.remote.end_offset >= has_to;
        if let Some(earlier) = earlier.filter(is_whole) {
            return Ok(Some(Chosen {
                skipped: Some(newest.name),
                ..earlier
            }));
        }
    }
    Ok(Some(chosen))
}

async fn examine(
    store: &dyn Store,
    key: PartitionKey,
    name: &str,
) -> Result<Option<Chosen>, String> {
    let mut manifest = Manifest::get(store, name).await?;
    let remote = &mut manifest.remote;
    if !remote.is_live() {
        return Ok(None);
    }
    let folder = Folder::of(key, remote);
    let mut objects = StoreCheck::of(store, folder, remote).await?.objects;
    objects.retain(|(object, _)| object.end_offset > remote.start_offset);
    if let Some(tail) = remote.tail.take() {
        remote.extents.push(tail);
        (remote.end_offset, remote.end_position) = (tail.end_offset, tail.end_position());
    }
    remote.end_offset = remote.end_offset.max(remote.start_offset);
    remote.complete_at = 0;
    let lost_first = objects.iter().take_while(|(_, exists)| !exists).count();
    let (before, after) = objects.split_at(lost_first);
    if let Some((last, _)) = before.last() {
        (remote.start_offset, remote.start_position) = (last.end_offset, last.end_position());
    }
    let start = remote.start_position;
    remote.extents.retain(|it| it.end_position() > start);
    let holes = Vec::from_iter(after.iter().filter(|(_, exists)| !exists).map(|it| it.0));
    let mut with_gaps = remote.clone();
    for hole in &holes {
        remove(
            store,
            folder,
            &mut with_gaps,
            hole.base_offset..hole.end_offset,
        )
        .await?;
    }
    if let Some(hole) = holes.first() {
        cut_before(store, folder, remote, *hole).await?;
    }
    let missing = objects.iter().filter(|(_, exists)| !exists);
    let missing = missing.map(|(object, _)| folder.name(object)).collect();
    Ok(Some(Chosen {
        manifest,
        missing,
        with_gaps,
        skipped: None,
    }))
}

/// Truncates `remote` by removing the extent `first` and all later ones.
pub async fn cut_before(
    store: &dyn Store,
    folder: Folder,
    remote: &mut RemoteLog,
    first: Extent,
) -> Result<(), String> {
    (remote.end_offset, remote.end_position) = (first.base_offset, first.position);
    remove(store, folder, remote, first.base_offset..i64::MAX).await
}

/// Removes the extents within `offsets` from `remote`. A page that partly overlaps them is replaced
/// by its remaining children.
async fn remove(
    store: &dyn Store,
    folder: Folder,
    remote: &mut RemoteLog,
    offsets: Range<i64>,
) -> Result<(), String> {
    let mut stack = Vec::from_iter(remote.extents.drain(..).rev());
    while let Some(it) = stack.pop() {
        if it.end_position() <= remote.start_position {
            continue;
        }
        if it.end_offset <= offsets.start || it.base_offset >= offsets.end {
            remote.extents.push(it);
        } else if it.level > 0 && (it.base_offset < offsets.start || it.end_offset > offsets.end) {
            stack.extend(load_page(store, folder, &it).await?.iter().rev());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;
    use crate::tests::memory_store::{FIRST_EPOCH, MemoryStore};

    #[tokio::test]
    async fn the_manifests_of_an_epoch_are_found_without_the_image() {
        let (store, topic_id) = (MemoryStore::claimed(), Uuid::from_u128(7));
        let (topic, other) = (to_base64(topic_id), Epoch { number: 1, id: 2 });
        for (index, epoch) in [(0, FIRST_EPOCH), (1, other), (12, FIRST_EPOCH)] {
            store.insert(
                &format!("{topic}/{index}/manifests/{epoch}/a"),
                Bytes::new(),
            );
        }
        store.insert(&format!("{topic}/3/0/a.log"), Bytes::new());
        let folders = BTreeSet::from_iter(store.top_folders().await.unwrap());
        let found = with_manifests(&store, FIRST_EPOCH, &folders).await.unwrap();
        let expected = [0, 12].map(|index| PartitionKey { topic_id, index });
        assert_eq!(found, BTreeSet::from(expected));
    }
}
