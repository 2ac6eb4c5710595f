//! Applies the metadata log to each broker's image, topic registry and shards.

mod read;
mod side_topics;
mod snapshot;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_config::{BrokerLayers, ConfigMap, RETENTION_CLOCK, TopicConfig};
use streamgauge_process::logging;
use streamgauge_replica::shard::event::{Event, WitnessEvent};
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::{Slot, TopicHandle, TopicRegistry};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use uuid::Uuid;

use self::read::MetadataReader;
use self::side_topics::SideTopics;
use super::METADATA_TOPIC;
use super::image::{Image, Topic};
use super::implied_retention;
use super::namesakes::namesakes;
use super::opening::{Members, Opening, Placed, finish, finish_all, target_of};
use super::record::MetadataRecord;
use super::rejoin::Member;
use super::reopen::Reopen;
use super::shared_image::SharedImage;
use super::snapshot::{Contents, Step};
use super::writer::ControllerError;

/// How many times a failed read of the metadata log is retried. A log that is being replaced is
/// briefly unreadable.
const READ_ATTEMPTS_MAX: u32 = 10;
const READ_RETRY: Duration = Duration::from_millis(200);

/// Maximum number of partitions per shard that are being opened at the same time.
const OPENINGS_PER_SHARD_MAX: usize = 32;

/// The pause between two change notifications, for each full hundred topics, up to
/// `NOTIFY_PAUSE_MAX`. Many tasks scan all topics on each notification, so a burst of changes would
/// otherwise take quadratic time. The image itself is always current.
const NOTIFY_PAUSE: Duration = Duration::from_millis(25);
const NOTIFY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Whether a step creates or removes files. Its commit must be persisted before it takes effect.
/// Otherwise, after a restart, an earlier record could be replayed against the wrong files: a topic
/// may reuse the name of a deleted one, and a removed replica may have been added again.
fn has_effects(step: &Step) -> bool {
    match step {
        Step::Apply(record) => matches!(
            record,
            MetadataRecord::Topic { .. }
                | MetadataRecord::PartitionsAdded { .. }
                | MetadataRecord::TopicRemoved { .. }
                | MetadataRecord::DirectoryReplaced { .. }
                // A promoted topic must not be a mirror again after a restart.
                | MetadataRecord::Mirror { .. }
                | MetadataRecord::PartitionReassigning { .. }
                | MetadataRecord::PartitionReassigned { .. }
        ),
        // A snapshot counts too, because the records before it are about to be removed.
        Step::Replace(_) | Step::Confirm(_) => true,
        Step::Pass => false,
    }
}

/// Applies the metadata log; run by one task.
pub struct Applier {
    log: MetadataReader,
    image: SharedImage,
    /// The image of a snapshot, while its partitions are opened.
    incoming: Option<Image>,
    side_topics: SideTopics,
    topics: Arc<TopicRegistry>,
    placed: Placed,
    version: watch::Sender<u64>,
    applied: watch::Sender<i64>,
    contents: watch::Sender<Contents>,
    /// Notified to request removal of the files of deleted topics.
    pub(super) tidying: Arc<Notify>,
    pub(super) member: Member,
}

impl Applier {
    pub(super) fn new(
        log: PartitionHandle,
        image: SharedImage,
        topics: Arc<TopicRegistry>,
        placed: Placed,
        version: watch::Sender<u64>,
        applied: watch::Sender<i64>,
        contents: watch::Sender<Contents>,
    ) -> Self {
        Self {
            member: Member {
                broker: placed.config.node_id,
                directory_id: Uuid::nil(),
            },
            log: MetadataReader::new(log),
            image,
            incoming: None,
            side_topics: SideTopics::default(),
            topics,
            placed,
            version,
            applied,
            contents,
            tidying: Arc::default(),
        }
    }

    /// Builds the image from the records known to be committed. `run` opens its partitions later,
    /// so that the metadata Raft group can respond to other brokers meanwhile.
    ///
    /// Returns the offset up to which the image is complete. That is 0 if the local log begins with
    /// a snapshot that this broker has not fully received yet.
    pub(super) fn read_image(&mut self) -> Result<i64, ControllerError> {
        loop {
            let steps = self.log.read()?;
            if steps.is_empty() {
                return Ok(self.log.complete_to().unwrap_or(0));
            }
            self.image.change(|image| {
                for step in steps {
                    match step {
                        Step::Apply(record) => image.apply(record),
                        Step::Replace(mut snapshot) => {
                            snapshot.own_cores = image.own_cores;
                            *image = snapshot;
                        }
                        Step::Confirm(_) | Step::Pass => {}
                    }
                }
            });
        }
    }

    /// Applies records as they are committed, until the log is removed. Fails if a record cannot be
    /// read: later records cannot be applied without it.
    pub async fn run(mut self) -> Result<(), ControllerError> {
        self.open_all().await;
        self.publish();
        let changed = Arc::new(Notify::new());
        let tidying = Arc::clone(&self.tidying);
        let mut reopen = Reopen::new(Instant::now());
        let mut attempts = 0;
        let (mut must_notify, mut notify_at) = (false, Instant::now());
        loop {
            let view = Arc::clone(self.log.log().view());
            view.wake(&changed);
            if view.is_deleted() {
                return Ok(());
            }
            let steps = match self.log.read() {
                Ok(steps) => steps,
                Err(ControllerError::Read { offset, reason }) if attempts < READ_ATTEMPTS_MAX => {
                    logging::debug!(offset, reason, "the metadata log is read once more");
                    attempts += 1;
                    tokio::time::sleep(READ_RETRY).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            attempts = 0;
            if steps.is_empty() {
                tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(notify_at), if must_notify => {
                        (must_notify, notify_at) = (false, self.notify());
                    }
                    () = tokio::time::sleep_until(reopen.at()), if !must_notify && self.has_offline() => {
                        self.open_offline().await;
                        reopen.tried(self.has_offline(), Instant::now());
                    }
                    () = changed.notified() => {}
                    () = tidying.notified() => self.remove_strays().await,
                }
                continue;
            }
            if steps.iter().any(has_effects)
                && let Err(error) = self.log.log().save_commit().await
            {
                // The disk is full. Apply the records anyway; they may be applied again after a
                // restart.
                logging::warn!(%error, "what is committed of the metadata could not be saved");
            }
            for step in steps {
                self.take(step).await;
            }
            must_notify = Instant::now() < notify_at;
            if !must_notify {
                notify_at = self.notify();
            }
            self.publish();
        }
    }

    /// Notifies the subscribers of a metadata change. Returns the earliest time to notify again.
    fn notify(&self) -> Instant {
        self.version.send_modify(|version| *version += 1);
        let hundreds = self.image.read(|image| image.topics().count()) / 100;
        let pause = NOTIFY_PAUSE.saturating_mul(u32::try_from(hundreds).unwrap_or(u32::MAX));
        Instant::now() + pause.min(NOTIFY_PAUSE_MAX)
    }

    /// Publishes the applied offset and the summary of the log's contents.
    fn publish(&self) {
        if let Some(offset) = self.log.complete_to() {
            self.applied.send_replace(offset);
        }
        self.contents.send_replace(self.log.contents());
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Apply(record) => self.take_effect(record).await,
            Step::Replace(image) => self.go_on_from(image).await,
            Step::Confirm(image) => {
                let is_same = self.image.read(|known| *known == image);
                debug_assert!(is_same, "a snapshot is the image");
                if !is_same {
                    logging::error!(
                        "the metadata of this broker was not that of the controller; it goes on \
                         with the controller's"
                    );
                    self.go_on_from(image).await;
                }
            }
            Step::Pass => {}
        }
    }

    /// Applies one committed record. Partitions are opened before they appear in the image, and
    /// deleted only after they have been removed from it.
    async fn take_effect(&mut self, record: MetadataRecord) {
        let removed = match &record {
            MetadataRecord::Topic { .. } => {
                let topic = Topic::created_by(record.clone()).map(Arc::new);
                self.open_topics(topic.as_slice()).await;
                None
            }
            MetadataRecord::PartitionsAdded {
                topic_id,
                partitions,
                witnesses,
            } => {
                self.grow_topic(*topic_id, partitions, witnesses).await;
                None
            }
            MetadataRecord::PartitionReassigning {
                topic_id,
                partition,
                target,
                witness,
                ..
            } => {
                self.take_up(*topic_id, *partition, target, *witness).await;
                None
            }
            MetadataRecord::TopicRemoved { topic_id } => Some(*topic_id),
            _ => None,
        };
        let moved = match &record {
            MetadataRecord::PartitionReassigned {
                topic_id,
                partition,
                ..
            } => Some((*topic_id, *partition)),
            _ => None,
        };
        let reconfigured = match &record {
            MetadataRecord::TopicConfigs { topic_id, .. }
            | MetadataRecord::Mirror { topic_id, .. } => Some(*topic_id),
            _ => None,
        };
        let all_reconfigured = matches!(record, MetadataRecord::BrokerConfigs { .. });
        let of_job = match &record {
            MetadataRecord::Topic { topic_id, .. }
            | MetadataRecord::TopicConfigs { topic_id, .. }
            | MetadataRecord::JobVersions { topic_id, .. }
            | MetadataRecord::TopicRemoved { topic_id } => Some(*topic_id),
            _ => None,
        };
        let related = |image: &Image| of_job.map(|id| implied_retention::related(image, id));
        let mut others = self.image.read(related).unwrap_or_default();
        let side_topics = match &record {
            MetadataRecord::Topic {
                topic_id, configs, ..
            }
            | MetadataRecord::TopicConfigs { topic_id, configs } => {
                self.side_topics.update(*topic_id, Some(configs))
            }
            MetadataRecord::TopicRemoved { topic_id } => self.side_topics.update(*topic_id, None),
            _ => Vec::new(),
        };
        self.image.change(|image| image.apply(record));
        if let Some(topic_id) = removed {
            self.remove_topic(topic_id).await;
        }
        if let Some((topic_id, partition)) = moved {
            self.give_up(topic_id, partition).await;
        }
        let id_of = |name: &String| self.image.read(|image| Some(image.topic(name)?.topic_id));
        others.extend(self.image.read(related).into_iter().flatten());
        others.extend(side_topics.iter().filter_map(id_of).chain(reconfigured));
        for topic_id in others {
            self.reconfigure(topic_id);
        }
        if all_reconfigured {
            for topic in self.topics.all() {
                self.reconfigure(topic.topic_id);
            }
        }
    }

    async fn open_all(&mut self) {
        self.side_topics = self.image.read(SideTopics::of);
        let topics: Vec<Arc<Topic>> = self.image.read(|image| image.topics().cloned().collect());
        for topic in &topics {
            self.remove_leftovers(topic);
        }
        self.open_topics(&topics).await;
    }

    /// Opens this broker's replicas of these topics, a bounded number of partitions at a time:
    /// enough for the shards to work in parallel, and few enough that they still handle other
    /// brokers' messages.
    async fn open_topics(&self, topics: &[Arc<Topic>]) {
        for topic_id in topics.iter().map(|topic| topic.topic_id) {
            self.placed
                .tell_witnesses(|| WitnessEvent::Admit { topic_id });
        }
        let at_once = OPENINGS_PER_SHARD_MAX * self.placed.shards.len().max(1);
        let mut under_way = VecDeque::new();
        let mut finishing = topics.iter();
        let mut slots = Vec::new();
        for topic in topics {
            let config = self.topic_config(topic);
            let name: Arc<str> = Arc::from(topic.name.as_str());
            for (index, replicas) in (0..).zip(&topic.partitions) {
                let here = replicas.contains(&self.placed.config.node_id);
                let key = PartitionKey {
                    topic_id: topic.topic_id,
                    index,
                };
                under_way.push_back(here.then(|| {
                    let members = Members::of(topic, index);
                    self.open(&name, key, Arc::clone(&config), members)
                }));
                if under_way.len() >= at_once
                    && let Some(opening) = under_way.pop_front()
                {
                    slots.push(finish(opening).await);
                    self.register_opened(&mut finishing, &mut slots);
                }
            }
        }
        for opening in under_way {
            slots.push(finish(opening).await);
            self.register_opened(&mut finishing, &mut slots);
        }
    }

    /// Opens a replica without touching the files of a topic whose name differs only in case.
    fn open(
        &self,
        topic: &Arc<str>,
        key: PartitionKey,
        config: Arc<TopicConfig>,
        members: Members,
    ) -> Opening {
        let look = |image: &Image| (namesakes(image, topic), self.member.joins_after(image, key));
        let (others, joins_after) = match &self.incoming {
            Some(image) => look(image),
            None => self.image.read(look),
        };
        let ids = others.into_iter().map(|(_, id)| id).collect();
        self.placed
            .open(topic, key, config, members, ids, joins_after)
    }

    /// Registers the next topic if `slots` has an entry for each of its partitions.
    fn register_opened(&self, next: &mut std::slice::Iter<'_, Arc<Topic>>, slots: &mut Vec<Slot>) {
        let is_complete = |topic: &Arc<Topic>| topic.partitions.len() <= slots.len();
        let Some(topic) = next.as_slice().first().filter(|topic| is_complete(topic)) else {
            return;
        };
        next.next();
        let handle = TopicHandle::new(
            Arc::from(topic.name.as_str()),
            topic.topic_id,
            self.topic_config(topic),
            std::mem::take(slots),
        );
        self.topics.insert(Arc::new(handle));
    }

    /// Removes what is left of replicas that were moved away, if their removal was interrupted.
    fn remove_leftovers(&self, topic: &Topic) {
        for index in topic.moved.keys().copied() {
            let replicas = usize::try_from(index)
                .ok()
                .and_then(|at| topic.partitions.get(at));
            let key = PartitionKey {
                topic_id: topic.topic_id,
                index,
            };
            if replicas.is_some_and(|replicas| !replicas.contains(&self.placed.config.node_id)) {
                self.remove_files(topic, key);
            }
        }
    }

    /// Removes the files of deleted topics. The applier must do this, because it opens a topic's
    /// partitions before the image shows the topic. It waits for the removal, because the files of
    /// a topic opened meanwhile would be mistaken for strays.
    async fn remove_strays(&self) {
        // The metadata log is not a topic in the image. Admit it explicitly to keep its Raft votes.
        let topic_id = super::METADATA_TOPIC_ID;
        self.placed
            .tell_witnesses(|| WitnessEvent::Admit { topic_id });
        self.placed.tell_witnesses(|| WitnessEvent::ForgetStrays);
        // Also match by topic id: a case-insensitive file system may list a directory under another
        // spelling.
        let both = |name: &str, id| [name.to_owned(), streamgauge_process::ids::to_base64(id)];
        let mut topics: HashSet<String> = self.image.read(|image| {
            let topics = image.topics();
            topics
                .flat_map(|topic| both(&topic.name, topic.topic_id))
                .collect()
        });
        topics.extend(both(METADATA_TOPIC, topic_id));
        if let Some(shard) = self.placed.shards.first() {
            let (reply, done) = oneshot::channel();
            shard.send(Event::RemoveStrays {
                directory: self.placed.directory.clone(),
                topics,
                reply,
            });
            drop(done.await);
        }
    }

    /// Removes the files of a replica that is not open and no longer belongs here.
    fn remove_files(&self, topic: &Topic, key: PartitionKey) {
        if let Some(shard) = self.placed.shard(key) {
            shard.send(Event::RemoveLeftovers {
                key,
                directory: self.placed.directory(&topic.name, key.index),
                epoch: topic.settled(key.index),
            });
        }
    }

    async fn grow_topic(&self, topic_id: Uuid, added: &[Vec<i32>], witnesses: &[Option<i32>]) {
        let Some(topic) = self.topics.by_id(topic_id) else {
            return;
        };
        let first = topic.partition_count();
        let openings = (first..)
            .zip(added.iter().enumerate())
            .map(|(index, (at, replicas))| {
                if !replicas.contains(&self.placed.config.node_id) {
                    return None;
                }
                let key = PartitionKey { topic_id, index };
                Some(self.open(
                    &topic.name,
                    key,
                    topic.config(),
                    Members::of_initial_voters(
                        replicas.clone(),
                        witnesses.get(at).copied().flatten(),
                    ),
                ))
            })
            .collect();
        let added = finish_all(openings).await;
        self.topics.add_partitions(&topic, added);
    }

    async fn remove_topic(&self, topic_id: Uuid) {
        let Some(topic) = self.topics.remove(topic_id) else {
            return;
        };
        self.placed.tell_witnesses(|| WitnessEvent::Forget {
            topic_id,
            partitions: topic.partition_count(),
        });
        // Delete one at a time, so that the file system keeps serving others. This waits only until
        // the file names are removed; large files are freed later.
        for partition in topic.handles() {
            partition.delete(None).await;
        }
    }

    /// Starts a partition's reassignment locally. An open replica gets the new target. If there is
    /// none and this broker is in `target`, a replica is opened.
    async fn take_up(&self, topic_id: Uuid, index: i32, target: &[i32], witness: Option<i32>) {
        let (Some(mut topic), Some(handle)) =
            (self.declared(topic_id), self.topics.by_id(topic_id))
        else {
            return;
        };
        topic.reassign(index, target.to_vec(), witness, None);
        if let Some(partition) = handle.partition(index) {
            partition.assign(target_of(&topic, index));
            return;
        }
        // No replica is open here. Open one if it is assigned, even if an earlier attempt failed.
        if !target.contains(&self.placed.config.node_id) {
            return;
        }
        let key = PartitionKey { topic_id, index };
        let members = Members::of(&topic, index);
        let opening = self.open(&handle.name, key, handle.config(), members);
        let slot = opening.finish_or_offline().await;
        self.topics.set_slot(&handle, index, slot);
    }

    fn has_offline(&self) -> bool {
        let all = self.topics.all();
        all.iter().any(|topic| !topic.offline().is_empty())
    }

    /// Tries again to open partitions that are offline: the disk may have room by now, or the
    /// process may be able to open more files.
    async fn open_offline(&self) {
        for handle in self.topics.all() {
            let Some(topic) = self.declared(handle.topic_id) else {
                continue;
            };
            for index in handle.offline() {
                let key = PartitionKey {
                    topic_id: handle.topic_id,
                    index,
                };
                let members = Members::of(&topic, index);
                let opening = self.open(&handle.name, key, handle.config(), members);
                let slot = opening.finish_or_offline().await;
                self.topics.set_slot(&handle, index, slot);
            }
        }
    }

    /// Completes a reassignment locally: removes this broker's replica if it is no longer assigned.
    async fn give_up(&self, topic_id: Uuid, index: i32) {
        let (Some(topic), Some(handle)) = (self.declared(topic_id), self.topics.by_id(topic_id))
        else {
            return;
        };
        if topic.target(index).1.contains(&self.placed.config.node_id) {
            return;
        }
        let partition = handle.partition(index);
        let epoch = topic.settled(index);
        if let Some(partition) = &partition
            && partition.view().has_come_after(epoch)
        {
            // Keep the replica, since a later record added it again. This record is being replayed
            // because its commit had not been persisted before a restart.
            return;
        }
        self.topics.set_slot(&handle, index, Slot::Elsewhere);
        if let Some(partition) = partition {
            logging::info!(topic = %handle.name, partition = index, "replica moved away");
            partition.delete(Some(epoch)).await;
        } else {
            // The replica could not be opened, so only remove its files. The shard does that before
            // it handles any later request to open a replica.
            self.remove_files(&topic, PartitionKey { topic_id, index });
        }
    }

    fn declared(&self, topic_id: Uuid) -> Option<Topic> {
        let topic = self
            .image
            .read(|image| image.topic_by_id(topic_id).cloned());
        topic.map(|topic| topic.as_ref().clone())
    }

    fn reconfigure(&self, topic_id: Uuid) {
        let declared = self
            .image
            .read(|image| image.topic_by_id(topic_id).cloned());
        if let (Some(declared), Some(handle)) = (declared, self.topics.by_id(topic_id)) {
            handle.configure(self.topic_config(&declared));
        }
    }

    /// The topic's effective config. Settings are checked before they are logged, but another
    /// version of the program may have accepted what this one refuses. Such a setting is left out
    /// with a warning, and all others stay in force.
    fn topic_config(&self, topic: &Topic) -> Arc<TopicConfig> {
        let config = &self.placed.config;
        let (mut resolved, refused) = self.image.read(|image| {
            let layers = BrokerLayers::new(image, config.node_id, &config.settings);
            let jobs = self.incoming.as_ref().unwrap_or(image);
            let mut configs = implied_retention::implied(jobs, &layers, topic);
            configs.extend(ConfigMap::clone(&topic.configs));
            let (mut resolved, refused) = TopicConfig::resolve_valid(&configs, &layers);
            // A tiered log need not wait for jobs: it deletes only records that the remote store
            // has.
            resolved.awaits_jobs =
                !resolved.tiering.uploads() && implied_retention::awaits_jobs(jobs, &layers, topic);
            (resolved, refused)
        });
        for error in refused {
            logging::warn!(topic = %topic.name, %error, "a topic's setting is ignored");
        }
        let clock = topic.configs.get(RETENTION_CLOCK);
        resolved.ages_by_write_time |=
            clock.is_none_or(|it| it.trim() == "auto") && self.side_topics.contains(&topic.name);
        self.image.read(|image| {
            let image = self.incoming.as_ref().unwrap_or(image);
            resolved.mirror_link = image.mirror_link(topic.topic_id).map(str::to_owned);
            let mirror = image.mirror(topic.topic_id);
            for (name, limit) in [
                ("retention.ms", &mut resolved.retention_ms),
                ("retention.bytes", &mut resolved.retention_bytes),
            ] {
                if mirror.is_some_and(|it| it.defers_retention(topic, name)) {
                    *limit = -1;
                }
            }
        });
        Arc::new(resolved)
    }
}

#[cfg(test)]
mod tests;
