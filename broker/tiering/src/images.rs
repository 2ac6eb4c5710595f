//! The controller claims the cluster's folder of the store, and keeps the metadata image there.
//!
//! ```text
//! body    the image's pieces in JSON, one a line
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::image::{Image, Piece};
use streamgauge_cluster::controller::levels::{KNOWN, METADATA_VERSION};
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_cluster::controller::store_claim::{Epoch, StoreClaim};
use streamgauge_config::{BrokerLayers, ConfigMap, TopicConfig};
use streamgauge_process::{clock, logging};
use tokio::sync::watch;
use tokio::time::sleep;
use uuid::Uuid;

use crate::cache::Access;
use crate::document;
use crate::epochs::{Fence, Marker, Markers};
use crate::replaced::Replaced;
use crate::store::Store;

const SUBJECT: &str = "the metadata";
const FOLDER: &str = "metadata";
/// A new cluster raises [`StoreClaim::image_base`] to this once its marker is in the store.
const MARKED_BASE: u64 = 1;

/// The state of this broker's uploads as the controller.
#[derive(Default)]
struct Published {
    /// The metadata log offset of the last image that it uploaded.
    offset: Option<i64>,
    replaced: Replaced,
}

/// Keeps the metadata image in the store current while this broker is the controller. Sends the
/// topic ids of each uploaded image to `topics`.
pub async fn run(
    node: Arc<Node>,
    access: Access,
    interval: Duration,
    topics: &watch::Sender<BTreeSet<Uuid>>,
) {
    let mut published = Published::default();
    loop {
        let outcome = match node.controller.is_active() {
            true => maintain(&node, &*access.store, &mut published, topics).await,
            false => Ok(()),
        };
        match outcome {
            Ok(()) => access.status.clear(SUBJECT),
            Err(reason) => access.status.fail(SUBJECT, &reason, None),
        }
        sleep(interval).await;
    }
}

/// How long a replaced image or save point stays: the default of `file.delete.delay.ms`.
pub fn delete_delay_ms(node: &Node) -> i64 {
    node.controller.read(|image| {
        let layers = BrokerLayers::new(image, node.id(), &node.config.settings);
        TopicConfig::resolve_valid(&ConfigMap::new(), &layers)
            .0
            .tiering
            .delete_delay_ms
    })
}

/// The cluster's epoch, or `None` until its marker has been put into the store. From then on, a
/// store without the marker is not the cluster's store. A restore puts its marker before any broker
/// serves.
pub fn epoch_of(node: &Node) -> Option<Epoch> {
    node.controller.read(|image| {
        let claim = image.store_claim();
        let is_marked = claim.image_base >= MARKED_BASE || claim.began_with_restore();
        claim.epoch.filter(|_| is_marked)
    })
}

/// Commits a new epoch, puts its marker, and commits that the marker exists. Each step is
/// idempotent.
async fn begin_epoch(node: &Node, store: &dyn Store) -> Result<(), String> {
    let claimed = || node.controller.read(|image| image.store_claim().epoch);
    if claimed().is_none() {
        let markers = Markers::list(store).await?;
        markers.check(None)?;
        claim(node, markers.next_epoch()).await;
    }
    if let Some(epoch) = claimed() {
        Fence { store, epoch }.take_folder().await?;
        let raise = |claim: &mut StoreClaim| claim.image_base = claim.image_base.max(MARKED_BASE);
        change_claim(node, raise).await;
    }
    Ok(())
}

async fn maintain(
    node: &Node,
    store: &dyn Store,
    published: &mut Published,
    topics: &watch::Sender<BTreeSet<Uuid>>,
) -> Result<(), String> {
    if epoch_of(node).is_none() {
        begin_epoch(node, store).await?;
    }
    let Some(epoch) = epoch_of(node) else {
        return Ok(());
    };
    let (fence, offset) = (Fence { store, epoch }, node.controller.applied_offset());
    let ids = node
        .controller
        .read(|image| image.topics().map(|it| it.topic_id).collect());
    let is_there = published.offset == Some(offset) && fence.may_publish().await?;
    if !is_there && publish(node, fence).await? {
        published.offset = Some(offset);
        topics.send_replace(ids);
    } else if !is_there || published.replaced.is_empty() {
        return Ok(());
    }
    // Delete the replaced images, and the files left by a restore, once their delay has passed.
    let mut listed = store.list(FOLDER).await?;
    let newest = (epoch, newest_of(&listed, epoch).map(|it| it.0));
    listed.retain(|name| parse(name).is_some_and(|it| it < newest));
    let due = published.replaced.due(
        listed.into_iter(),
        delete_delay_ms(node),
        clock::steady_ms(),
    );
    fence.delete(due).await
}

/// Commits the epoch, unless the cluster has one. Returns false if this is not the controller.
pub async fn claim(node: &Node, epoch: Epoch) -> bool {
    change_claim(node, move |claim| claim.epoch = claim.epoch.or(Some(epoch))).await
}

/// Applies `change` to the store claim and commits it. Returns false if this is not the controller.
pub async fn change_claim(
    node: &Node,
    change: impl FnOnce(&mut StoreClaim) + Send + 'static,
) -> bool {
    let decide = move |image: &Image| {
        let mut claim = image.store_claim().clone();
        change(&mut claim);
        let is_new = claim != *image.store_claim();
        let record = is_new.then_some(MetadataRecord::StoreClaim { claim });
        (Vec::from_iter(record), ())
    };
    node.controller.write(decide).await.is_ok()
}

/// Uploads the current metadata image. Returns whether a restore would now get it or a later one.
pub async fn publish(node: &Node, fence: Fence<'_>) -> Result<bool, String> {
    // Read the image in a controller write, which runs only between two batches of records.
    let controller = node.controller.clone();
    let look = move |image: &Image| {
        let number = number_of(image, controller.applied_offset());
        (Vec::new(), (number, image.clone()))
    };
    let Ok((number, image)) = node.controller.write(look).await else {
        return Ok(false);
    };
    let listed = fence.store.list(FOLDER).await?;
    let newest = newest_of(&listed, fence.epoch).map(|(number, _)| number);
    if let Some(later) = newest.filter(|newest| *newest > number) {
        overtake(node, fence, later).await?;
        return Ok(false);
    }
    let markers = fence.check().await?;
    markers.check_not_held(fence.epoch)?;
    if newest < Some(number) {
        let prefix = format!("{}/image-{number:020}", folder_of(fence.epoch));
        document::put(fence.store, &prefix, encode(&image)?).await?;
    }
    if !markers.has(fence.epoch, Marker::Active) {
        fence.mark(Marker::Active).await?;
    }
    Ok(true)
}

/// Handles a store whose newest image, number `later`, is ahead of ours. Unless a later controller
/// wrote it, the metadata log was rolled back, so this puts the store on hold and continues the
/// image numbers after `later`.
async fn overtake(node: &Node, fence: Fence<'_>, later: u64) -> Result<(), String> {
    if !is_current(node).await {
        return Ok(());
    }
    let offset = node.controller.applied_offset();
    if later <= node.controller.read(|image| number_of(image, offset)) {
        return Ok(());
    }
    fence.hold().await?;
    logging::warn!("the remote store has later metadata than this cluster; the store is on hold");
    let base = later.saturating_add(1);
    let raise = move |claim: &mut StoreClaim| claim.image_base = claim.image_base.max(base);
    change_claim(node, raise).await;
    Ok(())
}

/// Whether the local image includes everything that any controller committed before this call. A
/// deposed controller may lack the newest records.
pub async fn is_current(node: &Node) -> bool {
    // Prove leadership by committing a no-op entry.
    let log = node.controller.log();
    if log.delete_records(0).await.is_err() {
        return false;
    }
    let high_watermark = log.view().high_watermark();
    node.controller.wait_applied(high_watermark).await;
    node.controller.applied_offset() >= high_watermark
}

/// Downloads and decodes the newest metadata image of an epoch.
pub async fn load(store: &dyn Store, epoch: Epoch) -> Result<Image, String> {
    let folder = folder_of(epoch);
    let listed = store.list(&folder).await?;
    let none = || format!("the store has no image of the metadata in {folder}");
    let (_, name) = newest_of(&listed, epoch).ok_or_else(none)?;
    let body = document::get(store, name).await?;
    decode(&body).map_err(|reason| format!("object {name} cannot be read: {reason}"))
}

/// The folder that holds an epoch's images and the files of its restore.
pub fn folder_of(epoch: Epoch) -> String {
    format!("{FOLDER}/{epoch}")
}

fn number_of(image: &Image, offset: i64) -> u64 {
    let base = image.store_claim().image_base;
    base.saturating_add(offset.unsigned_abs())
}

fn newest_of(names: &[String], epoch: Epoch) -> Option<(u64, &String)> {
    let images = names.iter().filter_map(|name| match parse(name)? {
        (own, Some(number)) if own == epoch => Some((number, name)),
        _ => None,
    });
    images.max()
}

/// The epoch of a file, and its number if it is an image.
fn parse(name: &str) -> Option<(Epoch, Option<u64>)> {
    let mut folders = name.rsplit('/');
    let image = folders.next()?.strip_prefix("image-");
    let number = image.and_then(|rest| rest.split('-').next()?.parse().ok());
    Some((Epoch::parse(folders.next()?)?, number))
}

fn encode(image: &Image) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    for piece in image.pieces() {
        serde_json::to_writer(&mut body, &piece).map_err(|error| error.to_string())?;
        body.push(b'\n');
    }
    Ok(body)
}

fn decode(body: &[u8]) -> Result<Image, String> {
    let mut image = Image::default();
    for piece in serde_json::Deserializer::from_slice(body).into_iter::<Piece>() {
        image.add(piece.map_err(|error| error.to_string())?);
        if image.level() > KNOWN.max {
            let level = image.level();
            return Err(format!(
                "it has {METADATA_VERSION} {level}; restore it with the release that has written it"
            ));
        }
    }
    Ok(image)
}
