//! The APIs of share groups on [`GroupCoordinator`], and its link to the store of their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use streamgauge_config::ConfigImage;
use streamgauge_config::share::{ShareConfig, ShareGroupConfig};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::share_group_describe_response::DescribedGroup;
use streamgauge_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use streamgauge_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use tokio::sync::mpsc::WeakSender;
use uuid::Uuid;

use super::groups::{ShareReply, ShareRequest, StoreJob};
use super::members::{Heartbeat, JOIN_EPOCH, LEAVE_EPOCH, Limits, topic_bytes};
use super::partitions::{Changes, Failures, Outcomes, time_left};
use crate::coordinator::coordinators;
use crate::coordinator::runtime::{EffectSink, Envelope};
use crate::group::GroupCoordinator;
use crate::group::consumer::{Partition, Partitions, Refusal};
use crate::group::coordinator::{RequestInfo, text};
use crate::group::kinds::{AllGroups, AnyReply, AnyRequest};
use crate::group::service_consumer::ID_BYTES_MAX;
use crate::group::topics::by_topic;

/// The maximum heartbeat interval for a member whose assignment is about to change.
const PROVISIONAL_INTERVAL_MS: i32 = 500;

/// The store for the state of share groups: start offsets and records in flight.
pub trait ShareStore: Send + Sync + 'static {
    /// Applies `changes` and returns their outcomes. No change may start later than `time_max`
    /// after this call.
    fn apply(
        &self,
        group_id: String,
        changes: Changes,
        time_max: Duration,
    ) -> BoxFuture<'static, Outcomes>;
}

/// A topic for which a share group has been assigned partitions, or has had offsets set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownTopic {
    pub name: String,
    pub id: Uuid,
    /// In ascending order. Includes partitions that are still being initialised and have no state.
    pub partitions: Vec<i32>,
}

/// The broker's settings and state store for share groups.
pub(in crate::group) struct Host {
    config: ShareConfig,
    store: Arc<dyn ShareStore>,
}

impl GroupCoordinator {
    /// Enables share groups. Call it once, before this broker leads an offsets partition.
    pub fn connect_share_groups(&self, config: ShareConfig, store: Arc<dyn ShareStore>) {
        self.share.get_or_init(|| Host { config, store });
    }

    /// A share group's settings. Returns `None` while the broker is starting, during which no other
    /// share group method may be called.
    pub fn share_group_config(
        &self,
        image: &dyn ConfigImage,
        group_id: &str,
    ) -> Option<ShareGroupConfig> {
        let host = self.share.get()?;
        Some(host.config.of_group(image, group_id))
    }

    /// Handles ShareGroupHeartbeat version 1.
    pub async fn share_group_heartbeat(
        &self,
        info: RequestInfo,
        request: ShareGroupHeartbeatRequest,
        config: &ShareGroupConfig,
    ) -> Result<ShareGroupHeartbeatResponse, Refusal> {
        validate(&request, self.config.consumer.subscription_bytes_max)?;
        let topics = request.subscribed_topic_names.as_ref();
        let heartbeat = ShareRequest::Heartbeat(Heartbeat {
            member_id: request.member_id.to_string(),
            member_epoch: request.member_epoch,
            rack_id: request.rack_id.as_ref().map(ToString::to_string),
            client_id: info.client_id,
            client_host: info.client_host,
            topics: topics.map(|names| names.iter().map(|it| it.to_string()).collect()),
            session_timeout_ms: config.session_timeout_ms,
            assignment_interval_ms: config.assignment_interval_ms,
        });
        let reply = self.ask_share(&request.group_id, heartbeat).await?;
        let ShareReply::Heartbeat(accepted) = reply else {
            return Err(wrong_reply());
        };
        let interval_ms = match accepted.is_provisional {
            true => config.heartbeat_interval_ms.min(PROVISIONAL_INTERVAL_MS),
            false => config.heartbeat_interval_ms,
        };
        Ok(ShareGroupHeartbeatResponse::default()
            .with_member_id(Some(request.member_id))
            .with_member_epoch(accepted.epoch)
            .with_heartbeat_interval_ms(interval_ms)
            .with_assignment(accepted.assignment.as_ref().map(assignment_of)))
    }

    /// Describes one group for ShareGroupDescribe.
    pub async fn describe_share_group(&self, group_id: &str) -> Result<DescribedGroup, Refusal> {
        match self.ask_share(group_id, ShareRequest::Describe).await? {
            ShareReply::Described(described) => Ok(described.with_group_id(text(group_id).into())),
            _ => Err(wrong_reply()),
        }
    }

    /// A group's topics, sorted by name. Omits deleted topics and topics whose state is being
    /// deleted.
    pub async fn share_group_topics(&self, group_id: &str) -> Result<Vec<KnownTopic>, Refusal> {
        let ShareReply::Topics(topics) = self.ask_share(group_id, ShareRequest::Topics).await?
        else {
            return Err(wrong_reply());
        };
        let mut known = Vec::new();
        for (id, topic) in topics {
            if !topic.is_deleting && self.topics.topic_name(id).is_some() {
                known.push(KnownTopic {
                    partitions: topic.ready.union(&topic.pending).copied().collect(),
                    name: topic.name,
                    id,
                });
            }
        }
        known.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(known)
    }

    /// Sets start offsets of a group without members, which is created if it does not exist. All
    /// partitions must exist.
    pub async fn reset_share_offsets(
        &self,
        group_id: &str,
        offsets: BTreeMap<Partition, i64>,
    ) -> Result<Failures, Refusal> {
        if group_id.is_empty() {
            let message = "the group id is empty".to_owned();
            return Err(Refusal(ErrorCode::InvalidGroupId, message));
        }
        self.change(group_id, ShareRequest::Reset(offsets)).await
    }

    /// Deletes an empty group's state for these topics. Failed deletions are retried in the
    /// background.
    pub async fn delete_share_offsets(
        &self,
        group_id: &str,
        topic_ids: BTreeSet<Uuid>,
    ) -> Result<Failures, Refusal> {
        let request = ShareRequest::DeleteTopics(topic_ids);
        self.change(group_id, request).await
    }

    async fn change(&self, group_id: &str, request: ShareRequest) -> Result<Failures, Refusal> {
        match self.ask_share(group_id, request).await? {
            ShareReply::Changed(failures) => Ok(failures),
            _ => Err(wrong_reply()),
        }
    }

    async fn ask_share(
        &self,
        group_id: &str,
        request: ShareRequest,
    ) -> Result<ShareReply, Refusal> {
        let request = AnyRequest::Share(group_id.to_owned(), Some(self.catalog()), request);
        match self.coordinators.ask_for(group_id, request).await {
            Ok(AnyReply::Share(reply)) => reply,
            Ok(AnyReply::Consumer(_)) => Err(wrong_reply()),
            Err(error) => Err(Refusal(error, String::new())),
        }
    }

    /// The limits for share groups. Before `connect_share_groups`, they allow no new share group,
    /// but keep those that are in the log.
    pub(in crate::group) fn share_limits(&self) -> Limits {
        let config = self.share.get().map(|host| &host.config);
        let defaults = config.map(|config| config.resolve(&BTreeMap::new()));
        let session_ms = defaults.map(|defaults| defaults.session_timeout_ms);
        Limits {
            group_size_max: config.map_or(0, |config| config.group_size_max),
            session_timeout_ms: session_ms.unwrap_or(self.config.consumer.timeouts.session_ms),
            retention_ms: self.config.offsets_retention_ms,
        }
    }

    /// Returns a sink that runs the store jobs of one offsets partition and sends their outcomes to
    /// its mailbox.
    pub(in crate::group) fn job_sink(
        &self,
        mailbox: WeakSender<Envelope<AllGroups>>,
    ) -> EffectSink<AllGroups> {
        let store = self.share.get().map(|host| Arc::clone(&host.store));
        let clock = self.coordinators.clock();
        Box::new(move |job: StoreJob| {
            // Without a store, drop the job. The coordinator times it out.
            let Some(store) = &store else { return };
            let (group_id, started_ms, mailbox) = (job.group_id, job.started_ms, mailbox.clone());
            let time_max = time_left(started_ms, clock.now_ms());
            let applying = store.apply(group_id.clone(), job.changes, time_max);
            drop(tokio::spawn(async move {
                let ended = ShareRequest::JobEnded {
                    started_ms,
                    outcomes: applying.await,
                };
                // Ignore errors: a later coordinator finds the partitions still pending in the log.
                let request = AnyRequest::Share(group_id, None, ended);
                drop(coordinators::ask(mailbox.upgrade(), request).await);
            }));
        })
    }
}

fn validate(request: &ShareGroupHeartbeatRequest, topic_bytes_max: usize) -> Result<(), Refusal> {
    let ids = || request.rack_id.iter().chain([&request.member_id]);
    let topics = request.subscribed_topic_names.as_deref();
    let topics = topics.unwrap_or_default();
    let faults = [
        (request.group_id.trim().is_empty(), "the group id is empty"),
        (
            ids().any(|id| id.trim().is_empty() || id.len() > ID_BYTES_MAX),
            "the member id and the rack must have 1 to 1024 bytes each",
        ),
        (
            request.member_epoch < LEAVE_EPOCH,
            "the member epoch is below -1",
        ),
        (
            request.member_epoch == JOIN_EPOCH && topics.is_empty(),
            "a member must give its topics when it joins",
        ),
        (
            topics.iter().map(|it| topic_bytes(it)).sum::<usize>() > topic_bytes_max,
            "the list of topics is too long",
        ),
    ];
    match faults.into_iter().find(|(is_so, _)| *is_so) {
        Some((_, message)) => Err(Refusal(ErrorCode::InvalidRequest, message.to_owned())),
        None => Ok(()),
    }
}

fn assignment_of(partitions: &Partitions) -> Assignment {
    let topics = by_topic(partitions.iter()).into_iter();
    let topics = topics.map(|(id, partitions)| {
        TopicPartitions::default()
            .with_topic_id(id)
            .with_partitions(partitions)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

fn wrong_reply() -> Refusal {
    Refusal(ErrorCode::UnknownServerError, String::new())
}
