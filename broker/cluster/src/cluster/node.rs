//! This broker as a cluster member: partition leaders, live brokers, and controller requests.
//!
//! A node does not depend on clients, groups, transactions or jobs. The services that handle client
//! requests are built on top of it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_config::{BrokerConfig, advice};
use streamgauge_process::{clock, logging};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::handle::PartitionHandle;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::{TopicRegistry, is_internal};
use streamgauge_security::Caller;
use streamgauge_security::audit::Audit;
use tokio::sync::watch;
use uuid::Uuid;

use super::auto_upgrade::Readiness;
use super::create_topics;
use super::leaders::Leadership;
use super::producer_ids::ProducerIds;
use super::tiered_topics::check_mirrors;
use super::{Cluster, ClusterAnswer, ClusterRequest, HandOver};
use crate::controller::Controller;
use crate::controller::command::{self, Command, CommandAnswer};
use crate::controller::cordon;
use crate::controller::decide::{Placement, Refusal};
use crate::controller::image::{BrokerAddress, BrokerInfo, Image, Topic};
use crate::controller::mirrors::{self, MirrorUpdate};

/// How long a broker waits for its own image to show a change that the controller has made for it.
const APPLY_PATIENCE: Duration = Duration::from_secs(5);

/// Time between two attempts to register this broker.
const REGISTER_RETRY: Duration = Duration::from_millis(100);
const REGISTER_THROUGH_OTHERS: Duration = Duration::from_secs(3);

/// Retry interval for registering again while a controller of another version has recorded this
/// broker's details differently.
const REGISTER_ANEW: Duration = Duration::from_secs(5);

/// Timeout for another broker to acknowledge a leadership transfer request.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);

/// This broker as a member of its cluster. A standalone broker is a cluster of one.
pub struct Node {
    pub config: Arc<BrokerConfig>,
    pub directory: PathBuf,
    /// True if the file system of `directory` ignores the case of names.
    pub ignores_case: bool,
    pub controller: Controller,
    /// The partitions that have a replica here.
    pub topics: Arc<TopicRegistry>,
    pub producer_ids: ProducerIds,
    pub cluster: Arc<Cluster>,
    pub audit: Arc<Audit>,
    pub stopping: watch::Receiver<bool>,
}

impl Node {
    pub fn id(&self) -> i32 {
        self.config.node_id
    }

    pub fn data_directory(&self) -> &Path {
        &self.directory
    }

    /// Returns when the broker begins to stop.
    pub async fn stopping(&self) {
        let mut stopping = self.stopping.clone();
        // If the sender is gone, the broker has stopped as well.
        drop(stopping.wait_for(|stop| *stop).await);
    }

    /// Returns the brokers for new partitions: the live ones, alternating between racks. Cordoned
    /// brokers are left out.
    ///
    /// The image is an argument because the controller decides while it holds the image's lock.
    pub fn placement(&self, image: &Image) -> Placement {
        let mut by_rack: BTreeMap<Option<String>, Vec<i32>> = BTreeMap::new();
        let mut fenced = Vec::new();
        let cordoned = cordon::cordoned(image);
        for known in image.brokers().filter(|it| !cordoned.contains(&it.node_id)) {
            if self.cluster.is_alive(known.node_id) {
                let rack = by_rack.entry(known.rack.clone()).or_default();
                rack.push(known.node_id);
            } else {
                fenced.push(known.node_id);
            }
        }
        let deepest = by_rack.values().map(Vec::len).max().unwrap_or(0);
        let brokers: Vec<i32> = (0..deepest)
            .flat_map(|depth| by_rack.values().filter_map(move |rack| rack.get(depth)))
            .copied()
            .collect();
        let voters = (image.voters().cloned()).unwrap_or_else(|| self.config.voters());
        // An initial voter that has not registered yet counts as down, so it still gets replicas.
        fenced.extend(voters.iter().filter(|id| image.broker(**id).is_none()));
        let configured = self.config.default_replication_factor;
        let is_stated = (self.config.settings.get("default.replication.factor")).is_some();
        Placement {
            replication_factor_default: match brokers.len() + fenced.len() {
                count @ ..3 if !is_stated => count.min(voters.len()).max(1) as i16,
                _ => configured,
            },
            brokers,
            fenced,
            partitions_default: self.config.num_partitions,
        }
    }

    /// The leader of a partition, its epoch and in-sync replicas, as far as this broker knows.
    pub fn leadership(&self, topic_id: Uuid, index: i32) -> Option<Leadership> {
        let key = PartitionKey { topic_id, index };
        let here = self
            .topics
            .by_id(topic_id)
            .and_then(|topic| topic.partition(index));
        let told = self.cluster.told_leader(key);
        let Some(view) = here.as_ref().map(PartitionHandle::view) else {
            return told;
        };
        let (leader, leader_epoch) = (view.leader(), view.leader_epoch());
        if let Some(told) = &told
            && told.leader_epoch > leader_epoch
        {
            // The reported leader was elected after the local replica last heard from its Raft
            // group. The local replica may have failed, or its disk may be full.
            return Some(told.clone());
        }
        if leader == self.id() && !view.is_serving() {
            // This broker was elected, but does not know yet what is committed.
            return None;
        }
        if leader < 0 {
            // The last known leader may have died. Return it only if a third broker reaches it,
            // which shows that just its link to this broker is down.
            return told.filter(|told| {
                told.leader_epoch == leader_epoch && self.cluster.is_there_for_others(told.leader)
            });
        }
        let in_sync = match told {
            _ if leader == self.id() => view.in_sync().as_ref().clone(),
            Some(told) if told.leader == leader => told.in_sync,
            _ => vec![leader],
        };
        Some(Leadership {
            leader,
            leader_epoch,
            in_sync,
        })
    }

    /// Whether a replica is offline: its broker is not alive, or could not open the replica.
    pub fn is_offline(&self, replica: i32, topic_id: Uuid, index: i32) -> bool {
        if replica == self.id() {
            let topic = self.topics.by_id(topic_id);
            return topic.is_some_and(|topic| topic.is_closed(index));
        }
        let key = PartitionKey { topic_id, index };
        !self.cluster.is_alive(replica) || self.cluster.told_offline(replica, key)
    }

    /// Asks broker `from` to transfer its leadership of these partitions to `to`. No result is
    /// returned: success shows only in `to` becoming the leader.
    pub async fn hand_over(&self, from: i32, to: i32, partitions: Vec<PartitionKey>) {
        let hand_over = HandOver::new(to, &partitions);
        if from == self.id() {
            self.hand_over_here(&hand_over);
            return;
        }
        let request = ClusterRequest::HandOver(hand_over);
        if let Err(error) = self.cluster.ask(from, &request, HAND_OVER_PATIENCE).await {
            logging::debug!(from, %error, "a leader was not reached to hand over");
        }
    }

    /// Transfers the leadership of those listed partitions that this broker leads.
    pub fn hand_over_here(&self, hand_over: &HandOver) {
        for key in hand_over.partitions() {
            let topic = self.topics.by_id(key.topic_id);
            let partition = topic.and_then(|topic| topic.partition(key.index));
            if let Some(partition) = partition.filter(|found| found.view().is_serving()) {
                partition.transfer(Some(hand_over.to));
            }
        }
    }

    /// Gives the partitions that this broker leads back to their preferred replicas, if those are
    /// in sync. Runs until the broker stops.
    pub async fn balance_leaders(self: Arc<Self>) {
        let config = &self.config;
        if !config.auto_leader_rebalance_enable {
            return;
        }
        let interval = config.leader_imbalance_check_interval_seconds;
        let interval = Duration::from_secs(interval.unsigned_abs());
        loop {
            tokio::select! {
                biased;
                () = self.stopping() => return,
                () = tokio::time::sleep(interval) => {}
            }
            let wrong = clock::current().comparison(self.id()).errors;
            let mut led = self.led_for_others();
            led.retain(|(preferred, _)| !wrong.contains_key(preferred));
            for (preferred, partition) in led {
                logging::info!(partition = ?partition.view().key(), preferred, "leadership goes back");
                partition.transfer(Some(preferred));
            }
        }
    }

    /// The partitions that this broker leads although another broker has the preferred replica, and
    /// that replica is in sync.
    fn led_for_others(&self) -> Vec<(i32, PartitionHandle)> {
        let declared: Vec<_> = self
            .controller
            .read(|image| image.topics().cloned().collect());
        let mut found = Vec::new();
        for topic in declared {
            let Some(handle) = self.topics.by_id(topic.topic_id) else {
                continue;
            };
            for (index, replicas) in (0..).zip(&topic.partitions) {
                let preferred = replicas
                    .first()
                    .copied()
                    .filter(|first| *first != self.id());
                if let (Some(preferred), Some(partition)) = (preferred, handle.partition(index))
                    && partition.view().is_serving()
                    && partition.view().in_sync().contains(&preferred)
                {
                    found.push((preferred, partition));
                }
            }
        }
        found
    }

    /// Logs a warning for each topic setting that does not have the effect it seems to have.
    pub fn advise_on(&self, topic: &Topic) {
        if is_internal(&topic.name) {
            return;
        }
        let voters = (0..)
            .zip(&topic.partitions)
            .map(|(index, replicas)| replicas.len() + usize::from(topic.witness(index).is_some()));
        for advice in advice::on_topic(&topic.configs, voters.min().unwrap_or(0)) {
            logging::warn!(topic = topic.name, "{advice}");
        }
    }

    /// The registration of a broker in the metadata image.
    pub fn registered(&self, broker: i32) -> Option<BrokerInfo> {
        self.controller.read(|image| image.broker(broker).cloned())
    }

    /// The address of a broker for clients of that listener; `None` if it does not have the
    /// listener.
    pub fn address_of(&self, broker: i32, listener: &str) -> Option<BrokerAddress> {
        self.controller
            .read(|image| image.broker(broker)?.address_for(listener))
    }

    /// The brokers that do not have that listener, so that its clients cannot reach them.
    pub fn without_listener(&self, listener: &str) -> Vec<i32> {
        self.controller.read(|image| {
            let without = image
                .brokers()
                .filter(|known| known.address_for(listener).is_none());
            without.map(|known| known.node_id).collect()
        })
    }

    /// Whether this broker reaches a majority of the controller's voters. If not, its view of the
    /// leaders and of the live brokers is unreliable.
    pub fn reaches_majority(&self) -> bool {
        let voters = self.voters();
        let reached = voters.iter().filter(|id| self.cluster.is_alive(**id));
        reached.count() > voters.len() / 2
    }

    /// The live brokers to report to clients.
    ///
    /// Clients forget brokers that a response omits, so a broker counts as alive if any other
    /// broker reaches it. Without a majority, this broker cannot determine which are alive. It then
    /// lists all brokers but itself, because a client that knew only this broker would never
    /// contact another.
    pub fn brokers_alive(&self) -> Vec<BrokerInfo> {
        self.brokers_alive_within(0)
    }

    /// Like [`Self::brokers_alive`], plus the brokers that disconnected within the last `time_ms`.
    pub fn brokers_alive_within(&self, time_ms: i64) -> Vec<BrokerInfo> {
        let cluster = &self.cluster;
        let counts = |id| cluster.is_there(id) || cluster.was_alive_within(id, time_ms);
        let has_majority = self.reaches_majority();
        self.controller.read(|image| {
            image
                .brokers()
                .filter(|known| match has_majority {
                    true => counts(known.node_id),
                    false => known.node_id != self.id(),
                })
                .cloned()
                .collect()
        })
    }

    /// Runs a command on the controller, which may be another broker. Waits until the local
    /// metadata image shows the result.
    pub async fn command(self: &Arc<Self>, command: Command) -> Result<Option<i64>, Refusal> {
        let answer = match self.controller.is_active() {
            true => self.run_command(command).await,
            false => {
                let answer = self
                    .ask_controller(&ClusterRequest::Command(command))
                    .await?;
                serde_json::from_slice(&answer).map_err(|error| {
                    Refusal::new(ErrorCode::UnknownServerError, error.to_string())
                })?
            }
        };
        answer.into_result()
    }

    /// Sends a request to the controller, and waits for the local image to show the result.
    pub async fn ask_controller(&self, request: &ClusterRequest) -> Result<Bytes, Refusal> {
        let answer = self.ask_controller_only(request).await?;
        let applied = self.controller.wait_applied(answer.metadata_offset);
        // If the local image still lags after the timeout, return the response anyway.
        let _ = tokio::time::timeout(APPLY_PATIENCE, applied).await;
        Ok(answer.payload)
    }

    /// Like [`Self::ask_controller`], but does not wait for the local image to show the result.
    async fn ask_controller_only(
        &self,
        request: &ClusterRequest,
    ) -> Result<ClusterAnswer, Refusal> {
        let not_there = |message: String| Refusal::new(ErrorCode::NotController, message);
        let leader = self.controller.leader();
        if leader < 0 || leader == self.id() {
            return Err(not_there("the cluster has no controller; ask again".into()));
        }
        let time_max = Duration::from_millis(self.config.request_timeout_ms.unsigned_abs());
        let answer = self
            .cluster
            .ask(leader, request, time_max)
            .await
            .map_err(|error| not_there(error.to_string()))?;
        ClusterAnswer::decode(answer)
            .ok_or_else(|| not_there("the controller is changing; ask again".into()))
    }

    /// Removes the remaining local files of deleted topics. First waits for the local image to
    /// catch up with the controller, since a stale image could lack a topic whose files already
    /// exist here.
    pub async fn remove_strays(self: Arc<Self>) {
        loop {
            let known_to = match self.controller.is_active() {
                true => Ok(self.controller.applied_offset()),
                false => {
                    let answer = self.ask_controller_only(&ClusterRequest::CatchUp).await;
                    answer.map(|answer| answer.metadata_offset)
                }
            };
            if let Ok(known_to) = known_to {
                self.controller.wait_applied(known_to).await;
                return self.controller.remove_strays();
            }
            tokio::select! {
                biased;
                () = self.stopping() => return,
                () = tokio::time::sleep(REGISTER_RETRY) => {}
            }
        }
    }

    /// Queries a running broker for the feature levels that it supports. Its registration is not
    /// enough, because the broker may have been downgraded since it registered.
    pub async fn readiness_of(&self, broker: i32) -> Option<Readiness> {
        let time_max = Duration::from_millis(self.config.request_timeout_ms.unsigned_abs());
        let asked = self.cluster.ask(broker, &ClusterRequest::Levels, time_max);
        let answer = ClusterAnswer::decode(asked.await.ok()?)?;
        serde_json::from_slice(&answer.payload).ok()
    }

    /// Waits until the local image shows all changes that the controller made before this call.
    pub async fn catch_up(&self) -> Result<(), Refusal> {
        if !self.controller.is_active() {
            self.ask_controller(&ClusterRequest::CatchUp).await?;
        }
        Ok(())
    }

    /// The controller's voters.
    pub fn voters(&self) -> Vec<i32> {
        let named = self.controller.read(|image| image.voters().cloned());
        named.unwrap_or_else(|| self.config.voters())
    }

    /// Runs a command on this broker, which must be the controller.
    pub async fn run_command(self: &Arc<Self>, command: Command) -> CommandAnswer {
        if let Command::CreateTopic(new) = command {
            return match create_topics::create_here(self, &Caller::broker(), vec![new], None, false)
                .await
                .pop()
            {
                Some((_, Err(refusal))) => CommandAnswer::refused(refusal),
                _ => CommandAnswer::Done,
            };
        }
        if let Command::Mirror { topic_id, change } = command {
            let node = Arc::clone(self);
            let decide = move |image: &Image| {
                let placement = node.placement(image);
                let records =
                    mirrors::decide(image, &placement, node.ignores_case, topic_id, change);
                match records.and_then(|records| check_mirrors(image, &node.config, records)) {
                    Ok(records) => (records, CommandAnswer::Done),
                    Err(refusal) => (Vec::new(), CommandAnswer::refused(refusal)),
                }
            };
            let decided = self.write_for(&Caller::broker(), decide).await;
            return decided.unwrap_or_else(CommandAnswer::refused);
        }
        let decided = self
            .controller
            .write(move |image| command::decide(image, command))
            .await;
        decided.unwrap_or_else(CommandAnswer::refused)
    }

    /// Updates a mirror. This broker must be the controller.
    pub async fn update_mirror(self: &Arc<Self>, update: MirrorUpdate) -> Result<(), Refusal> {
        let node = Arc::clone(self);
        let decide = move |image: &Image| {
            let records = update.decide(image, &node.placement(image));
            match records.and_then(|records| check_mirrors(image, &node.config, records)) {
                Ok(records) => (records, Ok(())),
                Err(refusal) => (Vec::new(), Err(refusal)),
            }
        };
        self.write_for(&Caller::broker(), decide).await?
    }

    /// Registers this broker with the cluster, and retries until that succeeds. The cluster refuses
    /// a broker whose node id belongs to another data directory, and one of another version that
    /// cannot read what the others write.
    pub async fn register(self: &Arc<Self>, info: &BrokerInfo) -> Result<(), Refusal> {
        let mut registering =
            std::pin::pin!(super::quorum::with_warnings(self.register_directly(info)));
        // Also try to join through other brokers: a broker that was removed receives no metadata,
        // so it cannot find the controller.
        let through_others = async {
            loop {
                tokio::time::sleep(REGISTER_THROUGH_OTHERS).await;
                let known = self.controller.read(|image| image.broker_ids());
                if super::quorum::try_join(&self.cluster, &self.config, info, &known).await? {
                    return Ok::<(), Refusal>(());
                }
            }
        };
        tokio::select! {
            biased;
            registered = &mut registering => return registered,
            joined = through_others => joined?,
        }
        registering.await
    }

    async fn register_directly(self: &Arc<Self>, info: &BrokerInfo) -> Result<(), Refusal> {
        loop {
            let command = Command::RegisterBroker(info.clone());
            match self.command(command).await {
                Ok(_) => return Ok(()),
                Err(refusal) if refusal.is_of_registration() => return Err(refusal),
                Err(refusal) => logging::debug!(%refusal, "not registered yet"),
            }
            tokio::select! {
                biased;
                () = self.stopping() => return Ok(()),
                () = tokio::time::sleep(REGISTER_RETRY) => {}
            }
        }
    }

    /// Registers this broker again whenever its registration differs from `info`, which happens
    /// when an older controller drops fields that it does not support. Runs until the broker stops.
    pub async fn stay_registered(self: Arc<Self>, info: BrokerInfo) {
        let mut changes = self.controller.changes();
        loop {
            changes.borrow_and_update();
            let known = self.registered(self.id());
            let differs = known.is_some_and(|known| known != info);
            if differs && let Err(refusal) = self.register(&info).await {
                logging::error!(%refusal, "this broker cannot be registered as it is");
            }
            tokio::select! {
                biased;
                () = self.stopping() => return,
                changed = changes.changed(), if !differs => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = tokio::time::sleep(REGISTER_ANEW), if differs => {}
            }
        }
    }
}
