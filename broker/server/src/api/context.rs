//! A handler's context: the broker, the client, its rights and its quotas.

use std::collections::BTreeSet;
use std::sync::Arc;

use streamgauge_catalog::binding::unmatched_pattern;
use streamgauge_catalog::catalogue;
use streamgauge_catalog::version::Offsets;
use streamgauge_cluster::cluster::job_versions::job_as_bound;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_cluster::controller::image::Image;
use streamgauge_cluster::controller::record::MetadataRecord;
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET};
use streamgauge_coordinators::group::coordinator::RequestInfo;
use streamgauge_jobs::BrokerCluster;
use streamgauge_jobs::source_ends::source_ends;
use streamgauge_node::services::Broker;
use streamgauge_node::services::account::Account;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame::RequestHeader;
use streamgauge_protocol::versions::{API_VERSIONS, Api};
use streamgauge_replica::shard::event::Held;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_security::audit::Event;
use streamgauge_security::policy::Change;
use streamgauge_security::{Operation, Policy, Resource, Rights};

use super::Peer;

#[derive(Clone)]
pub struct Context {
    pub broker: Arc<Broker>,
    pub peer: Peer,
    pub rights: Rights,
    pub account: Account,
    pub version: i16,
    pub correlation_id: i32,
    pub client_id: Option<String>,
    /// The request's memory reservation, which is released when the last reference is dropped.
    pub memory: Option<Held>,
}

impl Context {
    pub(super) fn new(
        broker: &Arc<Broker>,
        peer: &Peer,
        api: &Api,
        header: RequestHeader,
        memory: Option<Held>,
    ) -> Self {
        let policy = broker.node.policy();
        let client_id = header.client_id.as_deref();
        Self {
            broker: Arc::clone(broker),
            peer: peer.clone(),
            rights: broker.node.rights(&policy, &peer.caller, api.name),
            account: match api.key {
                // No quota: unauthenticated clients may send this request, under any client id.
                API_VERSIONS => Account::default(),
                _ => Account::of(broker, &policy, &peer.caller, client_id.unwrap_or_default()),
            },
            version: header.api_version,
            correlation_id: header.correlation_id,
            client_id: client_id.map(str::to_owned),
            memory,
        }
    }

    /// The client details that the group coordinator needs.
    pub(super) fn info(&self) -> RequestInfo {
        RequestInfo {
            client_id: self.client_id.clone().unwrap_or_default(),
            client_host: format!("/{}", self.peer.caller.host),
            api_version: self.version,
        }
    }

    /// Authorizes an operation, then looks up the topic. So an unauthorized client cannot learn
    /// whether the topic exists.
    pub(super) fn topic(
        &self,
        operation: Operation,
        name: &str,
    ) -> Result<Arc<TopicHandle>, ErrorCode> {
        self.rights.check(operation, Resource::Topic(name))?;
        self.unchecked_topic(name)
    }

    /// Looks up a topic without authorization, for a handler that has done its own check.
    pub(super) fn unchecked_topic(&self, name: &str) -> Result<Arc<TopicHandle>, ErrorCode> {
        let topic = self.broker.node.topics.by_name(name);
        topic.ok_or(ErrorCode::UnknownTopicOrPartition)
    }

    pub(super) fn topic_by_id(
        &self,
        operation: Operation,
        id: uuid::Uuid,
    ) -> Result<Arc<TopicHandle>, ErrorCode> {
        let topic = self
            .broker
            .node
            .topics
            .by_id(id)
            .ok_or(ErrorCode::UnknownTopicId)?;
        self.rights.check(operation, Resource::Topic(&topic.name))?;
        Ok(topic)
    }

    /// Authorizes an operation. The error has a message, for responses that can carry one.
    pub(super) fn demand(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Refusal> {
        let checked = self.rights.check(operation, resource);
        checked.map_err(|code| Refusal::new(code, self.rights.lack(operation, resource)))
    }

    /// If this topic config declares or resets a job, checks that the client has the permissions to
    /// own that job. The job checks its owner again whenever the metadata changes.
    pub(super) fn check_config(
        &self,
        topic: &str,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), Refusal> {
        let node = &self.broker.node;
        let before = node
            .controller
            .read(|image| image.topic(topic)?.configs.get(AGGREGATION).cloned());
        let text = match (name, value, before.as_deref()) {
            (AGGREGATION, Some(new), before) if before != Some(new) => new,
            // Check a reset too: it may add records to the results that the owner has excluded.
            (AGGREGATION_RESET, Some(position), Some(before)) if !position.is_empty() => before,
            _ => return Ok(()),
        };
        // An invalid declaration is not checked here, because the controller rejects it.
        let is_reset = name == AGGREGATION_RESET;
        let job = node
            .controller
            .read(|image| job_as_bound(image, topic, text, is_reset));
        if let Some(declared) = catalogue::declaration(&job) {
            let side_topics = declared.late.iter().chain(&declared.dead_letter);
            let written: Vec<&str> = [topic]
                .into_iter()
                .chain(side_topics.map(|side| &*side.topic))
                .collect();
            let mut read: Vec<&str> = declared.sources().map(|source| &*source.topic).collect();
            // Skip patterns that are not resolved yet. The job runtime checks their topics later.
            if unmatched_pattern(&job).is_some() {
                read.retain(|source| !declared.is_topic_pattern(source));
            }
            let mut checked = node.check_job(&self.rights, &read, &written);
            // A pattern needs Describe on the cluster: it is matched against all topics, so the
            // response would reveal their names.
            if !declared.topic_patterns().is_empty()
                && !self.rights.allow(Operation::Describe, Resource::Cluster)
            {
                let principal = &self.rights.caller().principal;
                checked = Err(format!("{principal} lacks Describe on the cluster"));
            }
            checked.map_err(|lack| {
                Refusal::new(
                    ErrorCode::TopicAuthorizationFailed,
                    format!("{lack}, which the job needs"),
                )
            })?;
        }
        Ok(())
    }

    /// The end offsets of these topics, for jobs that start at `latest`.
    pub(super) async fn source_ends(&self, topics: BTreeSet<String>) -> Offsets {
        let cluster = BrokerCluster::new(Arc::clone(&self.broker.node));
        source_ends(&cluster, topics).await
    }

    /// Audits that the client is about to delete something that is not stored in the metadata.
    pub(super) fn note_deletion(&self, what: &str, of: serde_json::Value) {
        let change = serde_json::json!({ "type": "deletion-request", what: of });
        self.broker
            .node
            .audit
            .note(&self.peer.caller, Event::Changed { change });
    }

    /// Changes the metadata on the client's behalf.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&Image) -> (Vec<MetadataRecord>, T) + Send + 'static,
    ) -> Result<T, Refusal> {
        self.broker.node.write_for(&self.peer.caller, decide).await
    }

    pub(super) async fn change_policy<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&Policy) -> (Vec<Change>, T) + Send + 'static,
    ) -> Result<T, Refusal> {
        self.broker
            .node
            .change_policy(&self.peer.caller, decide)
            .await
    }
}
