//! The schema registry: Confluent's HTTP API over the topic `_schemas`.
//!
//! ```text
//!   any broker: Request --> leader of _schemas: read the log to its end --> api::decide
//!               Reply   <--                     append the records and await their commit
//! ```
//!
//! This file finds the leader, and `leader` runs there. All other files do no I/O: `api` handles
//! requests against the `store`, which is built from `records`, and `language` implements the rules
//! of Avro, Protobuf and JSON Schema.

mod leader;

mod api;

mod store;

mod records;

mod access;
mod language;
mod request;
mod settings;

mod error;
mod schema;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::{ClusterAnswer, ClusterRequest};
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::decide::NewTopic;
use streamgauge_formats::schema::SchemaText;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::peers::PeerError;
use streamgauge_replica::replication::{broker_id, is_witness, voter_ids};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::SCHEMAS_TOPIC;

pub use error::{Code, Error};
use leader::{Leader, Outcome};
pub use request::{Reply, Request, is_registry_path};

/// Total timeout of a request, including the wait for a leader.
const PATIENCE: Duration = Duration::from_secs(15);
/// Timeout for requesting another broker's latest leader epoch.
const EPOCH_PATIENCE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The topic's maximum batch size, enough for the largest schema that a request can carry.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// One broker's handle to the cluster's schema registry.
pub struct Registry {
    node: Arc<Node>,
    /// The leader task, started by the first request that this broker handles as the leader.
    leader: OnceLock<Leader>,
}

/// A request of one broker's registry to that of another.
#[derive(Serialize, Deserialize)]
enum PeerRequest {
    Request(Request),
    LeaderEpoch,
    WitnessedEpoch,
}

impl Registry {
    pub fn new(node: Arc<Node>) -> Registry {
        Registry {
            node,
            leader: OnceLock::new(),
        }
    }

    /// Returns the schema with this id and its references; `None` if no schema has the id. With
    /// `subjects`, it includes the [versions](SchemaText::versions) of the first of them that has
    /// the schema, or else of its only subject.
    pub async fn schema(&self, id: i32, subjects: &[String]) -> Result<Option<SchemaText>, Error> {
        let path = ["schemas", "ids", &id.to_string(), "bundle"];
        let mut request = Request::own("GET", &path, String::new());
        (request.parameters).extend(subjects.iter().map(|it| ("reader".to_owned(), it.clone())));
        match self.answer(request).await {
            Ok(body) => serde_json::from_str(&body).map_err(Error::store),
            Err(error) if error.is(Code::SchemaNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Registers an Avro schema unless the subject has it already, and returns its id.
    pub async fn register_avro(&self, subject: &str, schema: &str) -> Result<i32, Error> {
        let body = json!({ "schema": schema }).to_string();
        let request = Request::own("POST", &["subjects", subject, "versions"], body);
        let answer: Value = self.answer(request).await?.parse().map_err(Error::store)?;
        i32::deserialize(&answer["id"]).map_err(Error::store)
    }

    /// Handles a request. The reply reflects every change that any broker has already acknowledged.
    pub async fn answer(&self, request: Request) -> Reply {
        let mut obstacle = "its leader does not answer".to_owned();
        let trying = async {
            loop {
                match self.attempt(&request).await {
                    Outcome::Answered(reply) => return reply,
                    // Do not retry: deleting the latest version twice would delete another one.
                    Outcome::Unknown(reason) if request.method == "DELETE" => {
                        let message =
                            format!("The deletion may or may not have happened: {reason}");
                        return Err(Error::new(Code::ForwardingFailed, message));
                    }
                    Outcome::NotDone(reason) | Outcome::Unknown(reason) => obstacle = reason,
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            reply = trying => return reply,
            () = tokio::time::sleep(PATIENCE) => {}
            () = self.node.stopping() => obstacle = "this broker stops".to_owned(),
        }
        let message = format!("The topic {SCHEMAS_TOPIC} is not available: {obstacle}. Try again");
        Err(Error::new(Code::Timeout, message))
    }

    /// Handles a `PeerRequest` from another broker.
    pub async fn serve(&self, peer_request: &[u8]) -> Bytes {
        let answer = match serde_json::from_slice(peer_request) {
            Ok(PeerRequest::Request(request)) => json!(self.attempt_here(request).await),
            Ok(PeerRequest::LeaderEpoch) => json!(self.epoch_here()),
            Ok(PeerRequest::WitnessedEpoch) => json!(self.witnessed_epoch().await),
            Err(_) => return ClusterAnswer::not_done(),
        };
        ClusterAnswer::done(
            self.node.controller.applied_offset(),
            answer.to_string().as_bytes(),
        )
    }

    async fn attempt(&self, request: &Request) -> Outcome {
        if self.node.topics.by_name(SCHEMAS_TOPIC).is_none() {
            return self.attempt_without_topic(request).await;
        }
        let Some(leader) = self.leading_broker() else {
            return Outcome::NotDone("it has no leader".to_owned());
        };
        if leader == self.node.id() {
            return self.attempt_here(request.clone()).await;
        }
        let replaced = async {
            while self.leading_broker().is_none_or(|now| now == leader) {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = self.ask(leader, PeerRequest::Request(request.clone()), PATIENCE) => answer,
            () = replaced => return Outcome::Unknown("the leader has changed".to_owned()),
        };
        match answer {
            Ok(Some(outcome)) => outcome,
            Ok(None) => Outcome::NotDone(format!("broker {leader} starts, or has no registry")),
            Err(
                error @ (PeerError::Disconnected { .. }
                | PeerError::Timeout { .. }
                | PeerError::Failed { .. }),
            ) => Outcome::Unknown(error.to_string()),
            Err(error) => Outcome::NotDone(error.to_string()),
        }
    }

    /// Handles a request as an empty registry. Only a request that writes records creates the
    /// topic.
    async fn attempt_without_topic(&self, request: &Request) -> Outcome {
        let node = &self.node;
        if let Err(refusal) = node.catch_up().await {
            return Outcome::NotDone(refusal.message);
        }
        if node.topics.by_name(SCHEMAS_TOPIC).is_none() {
            let decision = leader::decide(node, Arc::default(), request.clone()).await;
            if decision.records.is_empty() {
                return Outcome::Answered(decision.reply);
            }
            if let Err(refusal) = node.command(Command::CreateTopic(self.new_topic())).await
                && refusal.code != ErrorCode::TopicAlreadyExists
            {
                return Outcome::NotDone(refusal.message);
            }
        }
        Outcome::NotDone("it has just been created".to_owned())
    }

    fn new_topic(&self) -> NewTopic {
        let configs = [
            ("cleanup.policy", "compact".to_owned()),
            ("max.message.bytes", BATCH_BYTES_MAX.to_string()),
        ];
        let wanted = self.node.config.offsets_topic_replication_factor;
        NewTopic {
            name: SCHEMAS_TOPIC.to_owned(),
            partitions: 1,
            replication_factor: self.node.replicas_at_most(wanted),
            assignments: Vec::new(),
            configs: configs.map(|(name, value)| (name.to_owned(), value)).into(),
            internal: false,
        }
    }

    async fn attempt_here(&self, request: Request) -> Outcome {
        let leader = self
            .leader
            .get_or_init(|| Leader::start(Arc::clone(&self.node)));
        match self.epoch_here() {
            Some(epoch) if self.is_newest(epoch).await => leader.ask(request, epoch).await,
            _ => Outcome::NotDone("its leader reaches no majority of its replicas".to_owned()),
        }
    }

    /// Whether a majority of the voters has no later epoch. Without this check, a paused or
    /// partitioned leader would report its successor's ids as unknown, and readers would drop
    /// records.
    async fn is_newest(&self, epoch: i32) -> bool {
        let groups = self.node.controller.read(|image| {
            let topic = image.topic(SCHEMAS_TOPIC)?;
            let target = voter_ids(topic.target(0).1, topic.witness(0));
            Some(match topic.reassignment(0) {
                Some(moving) => vec![voter_ids(&moving.previous, None), target],
                None => vec![target],
            })
        });
        for replicas in groups.unwrap_or_default() {
            let known_to = |voter: u64| async move {
                let broker = broker_id(voter);
                let peer_request = match (broker == self.node.id(), is_witness(voter)) {
                    (true, false) => return Some(epoch),
                    (true, true) => return self.witnessed_epoch().await,
                    (false, false) => PeerRequest::LeaderEpoch,
                    (false, true) => PeerRequest::WitnessedEpoch,
                };
                self.ask(broker, peer_request, EPOCH_PATIENCE).await.ok()?
            };
            let mut missing = replicas.len() / 2 + 1;
            let mut answers: FuturesUnordered<_> = replicas.into_iter().map(known_to).collect();
            while let Some(known) = answers.next().await {
                missing -= usize::from(known.is_some_and(|known| known <= epoch));
                if missing == 0 {
                    return true;
                }
            }
        }
        false
    }

    async fn witnessed_epoch(&self) -> Option<i32> {
        let topic_id = self.node.topics.by_name(SCHEMAS_TOPIC)?.topic_id;
        let group = PartitionKey { topic_id, index: 0 };
        self.node.controller.witnessed_epoch(group).await
    }

    fn epoch_here(&self) -> Option<i32> {
        let partition = self.node.topics.by_name(SCHEMAS_TOPIC)?.partition(0)?;
        Some(partition.view().leader_epoch())
    }

    fn leading_broker(&self) -> Option<i32> {
        let topic = self.node.topics.by_name(SCHEMAS_TOPIC)?;
        Some(self.node.leadership(topic.topic_id, 0)?.leader)
    }

    async fn ask<T: serde::de::DeserializeOwned>(
        &self,
        broker: i32,
        peer_request: PeerRequest,
        time_max: Duration,
    ) -> Result<Option<T>, PeerError> {
        let request = ClusterRequest::Registry(json!(peer_request).to_string().into());
        let answer =
            ClusterAnswer::decode(self.node.cluster.ask(broker, &request, time_max).await?);
        Ok(answer.and_then(|answer| serde_json::from_slice(&answer.payload).ok()))
    }
}
