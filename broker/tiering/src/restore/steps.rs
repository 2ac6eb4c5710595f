//! The steps of a restore on one broker, which serves no clients meanwhile.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::save_points::overdue_after_ms;
use streamgauge_cluster::controller::decide::Placement;
use streamgauge_cluster::controller::image::{Image, Topic};
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_cluster::controller::store_claim::{Epoch, Restore, StoreClaim};
use streamgauge_config::remote::{accepts_gaps, drill_dir, takes_save_point};
use streamgauge_config::{BrokerLayers, TopicConfig};
use streamgauge_process::ids::to_base64;
use streamgauge_process::{clock, logging};
use streamgauge_replica::shard::partition::log_config;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::log::{Log, LogConfig};
use tokio::time::sleep;

use super::choice::{Choice, PARTITIONS_AT_ONCE, choose};
use super::drill;
use super::log_writer::{Seed, blocking};
use super::plan::Plan;
use super::rewind::{Rewound, candidates, rewind};
use crate::epochs::{Fence, Marker, Markers};
use crate::internal_topics::{Restored, rewrite_of};
use crate::store::{self, Store};
use crate::{document, heartbeat, images};

const NO_METADATA: &str = "the store has no metadata of this cluster";
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The metadata records are written in batches of about this size.
const BATCH_BYTES: usize = 512 << 10;
/// The directory in which a log is written. It is renamed when the log is complete.
const TEMPORARY_DIRECTORY: &str = "restore.tmp";

/// Runs this broker's part of a restore, if one is in progress, and returns when the restore ends.
/// The broker must have registered. `store` overrides the configured store.
pub async fn run(node: &Node, disk: &Arc<dyn Disk>, store: Option<&dyn Store>) {
    let claim_of = || node.controller.read(|image| image.store_claim().clone());
    if claim_of().restore.is_none() {
        return;
    }
    let cluster_id = node.controller.read(|image| image.cluster_id().to_owned());
    logging::info!(%cluster_id, "restoring the cluster from the remote store");
    let configured = store::open(&node.config, &cluster_id);
    let store = store.unwrap_or(&*configured);
    let restorer = Restorer { node, disk, store };
    let (mut progress, mut changes) = (Progress::default(), node.controller.changes());
    let (mut pause, mut logged) = (PAUSE_MIN, None);
    while let StoreClaim {
        epoch,
        restore: Some(restore),
        ..
    } = claim_of()
    {
        let failure = restorer.step(epoch, restore, &mut progress).await.err();
        pause = match &failure {
            Some(_) => PAUSE_MAX.min(2 * pause),
            None => PAUSE_MIN,
        };
        if let Some(reason) = failure.as_ref().filter(|_| failure != logged) {
            logging::warn!(%reason, "the restore cannot go on yet");
        }
        logged = failure;
        tokio::select! {
            biased;
            Ok(()) = changes.changed() => {}
            () = sleep(pause) => {}
        }
    }
    // Wait until all metadata is applied, since the replicas of the last topics may still be
    // opening.
    let high_watermark = node.controller.log().view().high_watermark();
    node.controller.wait_applied(high_watermark).await;
    logging::info!("the restore is complete");
}

/// The results of completed steps, so that this process does not repeat them.
#[derive(Default)]
struct Progress {
    plan: Option<Plan>,
    is_ready: bool,
}

struct Restorer<'a> {
    node: &'a Node,
    disk: &'a Arc<dyn Disk>,
    store: &'a dyn Store,
}

impl Restorer<'_> {
    async fn step(
        &self,
        epoch: Option<Epoch>,
        restore: Restore,
        progress: &mut Progress,
    ) -> Result<(), String> {
        let (node, store) = (self.node, self.store);
        let is_controller = node.controller.is_active();
        let (Some(epoch), Some(name)) = (epoch, restore.plan) else {
            return match is_controller {
                true => self.decide(epoch).await,
                false => Ok(()),
            };
        };
        let fence = Fence { store, epoch };
        if progress.plan.is_none() {
            let body = document::get(store, &name).await?;
            progress.plan = Plan::decode(&body);
        }
        let plan = progress.plan.as_ref();
        let plan = plan.ok_or_else(|| document::damaged(&name))?;
        if !progress.is_ready && plan.brokers.contains(&node.id()) {
            self.prepare(fence, plan).await?;
            progress.is_ready = true;
        }
        match is_controller {
            true => self.apply(fence, plan, restore.applied).await,
            false => Ok(()),
        }
    }

    /// Commits a new epoch if there is none yet. Otherwise builds, uploads and commits the plan.
    async fn decide(&self, epoch: Option<Epoch>) -> Result<(), String> {
        let (node, store) = (self.node, self.store);
        let placement = self.placement()?;
        let Some(epoch) = epoch else {
            let markers = Markers::list(store).await?;
            images::claim(node, markers.next_epoch()).await;
            return Ok(());
        };
        let fence = Fence { store, epoch };
        fence.mark(Marker::Claimed).await?;
        let lost = fence.check().await?.last_active();
        let lost = lost.ok_or(NO_METADATA)?;
        let (choice, rewound) = self.choose(lost).await?;
        let heartbeats = heartbeat::read(store, &heartbeat::folder_of(lost)).await?;
        let cluster = node.controller.read(Image::clone);
        let body = Plan::new(
            choice,
            rewound,
            &heartbeats,
            &node.config.settings,
            cluster,
            &placement,
            clock::now_ms(),
        )?
        .encode()?;
        let prefix = format!("{}/plan", images::folder_of(epoch));
        let name = document::put(store, &prefix, body).await?;
        // Keep an earlier controller's plan, since brokers may already have started on it.
        let name_plan = move |claim: &mut StoreClaim| {
            if let Some(restore) = &mut claim.restore {
                restore.plan.get_or_insert(name);
            }
        };
        images::change_claim(node, name_plan).await;
        Ok(())
    }

    async fn choose(&self, lost: Epoch) -> Result<(Choice, Rewound), String> {
        let (store, settings) = (self.store, &self.node.config.settings);
        let (mut points, is_drill) = (
            candidates(store, lost).await?,
            drill_dir(settings).is_some(),
        );
        if !takes_save_point(settings) {
            points.clear();
        }
        if let Some(newest) = points.first().filter(|_| is_drill) {
            drill::copy_point(store, newest).await?;
            points.truncate(1);
        }
        let mut choice = choose(store).await?.ok_or(NO_METADATA)?;
        if is_drill {
            drill::copy_tails(store, &mut choice).await?;
        }
        if accepts_gaps(settings) {
            for chosen in choice.partitions.values_mut() {
                chosen.manifest.remote = chosen.with_gaps.clone();
            }
        }
        let rewound = rewind(store, &mut choice, points, overdue_after_ms(self.node)).await?;
        Ok((choice, rewound))
    }

    /// The brokers for replica placement: all initial voters. Fails until they have all started.
    fn placement(&self) -> Result<Placement, String> {
        let (node, mut absent) = (self.node, self.node.config.voters());
        let mut placement = node.controller.read(|image| node.placement(image));
        placement.fenced.clear();
        placement.brokers.retain(|id| absent.contains(id));
        absent.retain(|id| !placement.brokers.contains(id));
        match absent.is_empty() {
            true => Ok(placement),
            false => Err(format!("it waits for the brokers {absent:?} to start")),
        }
    }

    /// Writes the logs of this broker's replicas, and then puts its ready marker into the store.
    async fn prepare(&self, fence: Fence<'_>, plan: &Plan) -> Result<(), String> {
        let (id, restored) = (self.node.id(), Arc::new(plan.restored()));
        for key in plan.manifests.keys() {
            let Some(topic) = restored.image.topic_by_id(key.topic_id) else {
                continue;
            };
            let index = usize::try_from(key.index).unwrap_or(usize::MAX);
            if topic
                .partitions
                .get(index)
                .is_some_and(|it| it.contains(&id))
            {
                let seeded = self.seed(plan, &restored, topic, *key).await;
                seeded.map_err(|reason| format!("partition {}-{index}: {reason}", topic.name))?;
            }
        }
        let name = self.ready_name(fence.epoch, id);
        let name = name.ok_or("this broker is not registered")?;
        fence
            .store
            .put(&name, Bytes::from_static(b"ready\n"))
            .await?;
        plan.report(&restored);
        Ok(())
    }

    async fn seed(
        &self,
        plan: &Plan,
        restored: &Arc<Restored>,
        topic: &Topic,
        key: PartitionKey,
    ) -> Result<(), String> {
        let node = self.node;
        // Skip a topic that already exists, since the shards own its logs.
        let exists = (node.controller).read(|image| image.topic_by_id(key.topic_id).is_some());
        let Some(manifest) = plan.manifests.get(&key).filter(|_| !exists) else {
            return Ok(());
        };
        let directory = node.directory.join(format!("{}-{}", topic.name, key.index));
        let temporary = node.directory.join(TEMPORARY_DIRECTORY);
        let (disk, paths) = (
            Arc::clone(self.disk),
            (temporary.clone(), directory.clone()),
        );
        let is_done = blocking(move || {
            if disk.exists(&paths.0)? {
                disk.remove_dir_all(&paths.0)?;
            }
            Ok(Log::topic_id(&*disk, &paths.1)? == Some(to_base64(key.topic_id)))
        });
        if !is_done.await? {
            let seed = Seed {
                key,
                manifest: manifest.clone(),
                saved: plan.saved_log(key).cloned(),
                rewrite: rewrite_of(&topic.name, key.topic_id)
                    .map(|rewrite| (rewrite, Arc::clone(restored))),
                disk: Arc::clone(self.disk),
                directory: temporary.clone(),
                config: self.log_config(&restored.image, topic),
                now_ms: clock::now_ms(),
            };
            seed.write(self.store).await?;
        }
        let disk = Arc::clone(self.disk);
        blocking(move || Ok(rename_durably(&*disk, &temporary, &directory)?)).await
    }

    fn log_config(&self, image: &Image, topic: &Topic) -> LogConfig {
        let layers = BrokerLayers::new(image, self.node.id(), &self.node.config.settings);
        log_config(&TopicConfig::resolve_valid(&topic.configs, &layers).0)
    }

    /// The name of a broker's ready marker. It includes the directory id, so a broker that has
    /// since lost its disk no longer counts as ready.
    fn ready_name(&self, epoch: Epoch, broker: i32) -> Option<String> {
        let directory_id = (self.node.controller).read(|image| image.directory_of(broker))?;
        let (folder, directory_id) = (images::folder_of(epoch), to_base64(directory_id));
        Some(format!("{folder}/ready-{directory_id}"))
    }

    /// Commits the next batch of the plan's records once all brokers are ready. The first `applied`
    /// records are already in the log.
    async fn apply(&self, fence: Fence<'_>, plan: &Plan, applied: usize) -> Result<(), String> {
        let listed = fence.store.list(&images::folder_of(fence.epoch)).await?;
        let mut late = plan.brokers.clone();
        late.retain(|id| {
            let name = self.ready_name(fence.epoch, *id);
            name.is_none_or(|name| !listed.contains(&name))
        });
        if !late.is_empty() {
            return Err(format!(
                "it waits for the brokers {late:?} to write their logs"
            ));
        }
        fence.check().await?;
        if applied == 0 {
            adopt(fence, plan).await?;
        }
        let (total, mut bytes) = (plan.records.len(), 0);
        let batch = plan.records.iter().skip(applied).take_while(|record| {
            let has_room = bytes < BATCH_BYTES;
            bytes += record.encode().len();
            has_room
        });
        let mut records: Vec<MetadataRecord> = batch.cloned().collect();
        let decide = move |image: &Image| {
            let mut claim = image.store_claim().clone();
            let Some(restore) = claim.restore.as_mut().filter(|it| it.applied == applied) else {
                return (Vec::new(), ());
            };
            restore.applied += records.len();
            claim.restore.take_if(|restore| restore.applied >= total);
            records.push(MetadataRecord::StoreClaim { claim });
            (records, ())
        };
        let written = self.node.controller.write(decide).await;
        written.map_err(|refusal| refusal.message)
    }
}

/// Copies the manifests and the save point into the new epoch before it becomes active, so that a
/// later restore finds them.
async fn adopt(fence: Fence<'_>, plan: &Plan) -> Result<(), String> {
    if plan.lacks_objects {
        fence.hold().await?;
    }
    if let Some(point) = &plan.point {
        point.put(fence).await?;
    }
    let manifests = Vec::from_iter(plan.manifests.iter().filter(|it| it.1.remote.is_live()));
    for manifests in manifests.chunks(PARTITIONS_AT_ONCE) {
        let mut putting = Vec::new();
        for &(key, manifest) in manifests {
            putting.push(manifest.put(fence.store, fence.epoch, *key));
        }
        try_join_all(putting).await?;
    }
    Ok(())
}

/// Renames `from` if it exists, and always syncs the parent directory. An earlier process may have
/// been killed between the rename and the sync.
fn rename_durably(disk: &dyn Disk, from: &Path, to: &Path) -> std::io::Result<()> {
    if disk.exists(from)? {
        disk.rename(from, to)?;
    }
    to.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
}
