//! The links of this broker, with the clients and the metadata that their tasks share.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use streamgauge_client::connection::Connection;
use streamgauge_client::{
    Client, ClientError, ClientOptions, CommittedOffset, TopicPartition, Transport,
};
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::image::Topic;
use streamgauge_cluster::controller::mirrors::{Mirror, MirrorChange, MirrorState};
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::MetadataResponse;
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use uuid::Uuid;

use crate::board::{Board, Failure, Reporter, lock};
use crate::config::LinkConfig;

/// The error of a link's task. It is only displayed and retried, so its type does not matter.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The offsets that this broker knows to be copies of the source's, by group and local partition.
pub type Copies = BTreeMap<String, BTreeMap<TopicPartition, CommittedOffset>>;

pub const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The links that are configured on this broker.
#[derive(Default)]
pub struct Links {
    pub(crate) by_name: Mutex<BTreeMap<String, Arc<Link>>>,
    pub(crate) problem: Mutex<Option<String>>,
    /// The transport to this cluster's own Kafka APIs; `None` while the broker starts or stops.
    pub(crate) transport: Mutex<Option<Arc<dyn Transport>>>,
}

impl Links {
    pub(crate) fn get(&self, name: &str) -> Option<Arc<Link>> {
        lock(&self.by_name).get(name).cloned()
    }

    /// Connects a client to this cluster, for work on a mirror whose link may no longer be
    /// configured.
    pub(crate) async fn connect_locally(&self) -> Result<Client, Error> {
        let transport = lock(&self.transport).clone();
        let transport = transport.ok_or("the broker is starting or stopping")?;
        Ok(Client::connect_through(transport, ClientOptions::new("")).await?)
    }

    /// The receivers of a link's alert.
    pub fn receivers(&self, name: &str) -> Vec<String> {
        self.get(name)
            .map_or_else(Vec::new, |link| link.config.notify.clone())
    }

    /// The errors of the last failed reload of the links file; `None` once a reload succeeds.
    pub fn problem(&self) -> Option<String> {
        lock(&self.problem).clone()
    }
}

pub struct Link {
    pub name: String,
    pub config: LinkConfig,
    pub node: Arc<Node>,
    /// The transport to this cluster's own Kafka APIs.
    pub transport: Arc<dyn Transport>,
    pub board: Arc<Board>,
    /// The group offsets copied so far. The lock is held while copying, so that an older periodic
    /// copy cannot overwrite a promotion's.
    pub copies: tokio::sync::Mutex<Copies>,
}

impl Link {
    pub fn options(&self) -> ClientOptions {
        ClientOptions {
            client_id: format!("streamgauge-link-{}", self.name),
            security: self.config.security.clone(),
            request_timeout: Duration::from_secs(10),
            operation_timeout: Duration::from_secs(3),
            ..ClientOptions::new(&self.config.bootstrap_servers)
        }
    }

    pub async fn connect(&self) -> Result<Client, ClientError> {
        let Some(connector) = &self.config.connector else {
            return Client::connect(self.options()).await;
        };
        let transport = connector.connect(&self.config.bootstrap_servers);
        Client::connect_through(transport, self.options()).await
    }

    /// Connects to one broker of the source.
    pub async fn connect_to(&self, address: &str) -> Result<Connection, ClientError> {
        let options = self.options();
        match &self.config.connector {
            Some(connector) => Ok(Connection::through(
                connector.connect(address),
                None,
                &options,
            )),
            None => Connection::open(address, &options).await,
        }
    }

    /// Connects to the source, retrying until it succeeds. The client then reconnects by itself.
    pub async fn connect_patiently(&self, reporter: &Reporter) -> Client {
        loop {
            match self.connect().await {
                Ok(client) => return client,
                Err(error) => reporter.fail(Failure::of_link(error)),
            }
            tokio::time::sleep(4 * RETRY_BACKOFF).await;
        }
    }

    pub async fn connect_locally(&self) -> Result<Client, ClientError> {
        Client::connect_through(Arc::clone(&self.transport), self.options()).await
    }

    pub fn active_mirrors(&self) -> Vec<Mirrored> {
        let mut mirrors = Mirrored::all(&self.node);
        mirrors.retain(|it| it.mirror.link == self.name && it.mirror.state == MirrorState::Active);
        mirrors
    }

    /// False once a mirror is stopped, promoted or deleted.
    pub fn is_active(&self, topic_id: Uuid) -> bool {
        self.node.controller.read(|image| {
            let mirror = image.mirror(topic_id);
            mirror.is_some_and(|it| it.state == MirrorState::Active)
        })
    }

    /// Stops a mirror permanently, and returns the reason for its status. If the controller is
    /// unreachable, the next round retries.
    pub async fn stop_mirror(&self, topic: &Topic, cause: &str) -> String {
        let reason = format!(
            "{cause}; the mirror has stopped and keeps its records. Delete it to mirror the topic \
             again, or run: streamgauge link promote {} --force",
            topic.name
        );
        let stopped = MirrorChange::State(MirrorState::Stopped {
            reason: reason.clone(),
        });
        drop(change_mirror(&self.node, topic.topic_id, stopped).await);
        reason
    }

    /// Checks that a topic in the source's metadata is still the one that the mirror copies.
    pub async fn check_source<'m>(
        &self,
        mirrored: &Mirrored,
        metadata: &MetadataResponse,
        found: Option<&'m MetadataResponseTopic>,
    ) -> Result<&'m MetadataResponseTopic, Error> {
        let Mirrored { topic, mirror } = mirrored;
        let cluster_id = metadata.cluster_id.as_deref().unwrap_or_default();
        if cluster_id != mirror.source_cluster_id {
            return Err(format!(
                "it mirrors cluster {}, but bootstrap.servers leads to cluster {cluster_id}; \
                 correct the address, or delete the mirror",
                mirror.source_cluster_id
            )
            .into());
        }
        let found = found.ok_or("the source's metadata leaves it out")?;
        match found.error_code.err() {
            None => {}
            Some(ErrorCode::UnknownTopicOrPartition) => {
                return Err(
                    "it no longer exists on the source; delete the mirror, or promote it \
                            with --force"
                        .into(),
                );
            }
            Some(code) => return Err(refusal(code).into()),
        }
        let ids = [mirror.source_topic_id, found.topic_id];
        if mirror.source_topic_id != found.topic_id && !ids.contains(&Uuid::nil()) {
            let cause = "it was deleted and created again on the source";
            return Err(self.stop_mirror(topic, cause).await.into());
        }
        Ok(found)
    }
}

/// A topic that is or was a mirror.
#[derive(Clone)]
pub struct Mirrored {
    pub topic: Arc<Topic>,
    pub mirror: Arc<Mirror>,
}

impl Mirrored {
    pub fn all(node: &Node) -> Vec<Mirrored> {
        node.controller.read(|image| {
            let mirrors = image.mirrors().map(|(topic, mirror)| Mirrored {
                topic: Arc::clone(topic),
                mirror: Arc::clone(mirror),
            });
            mirrors.collect()
        })
    }

    pub fn named(node: &Node, name: &str) -> Option<Mirrored> {
        node.controller.read(|image| {
            let topic = Arc::clone(image.topic(name)?);
            let mirror = Arc::clone(image.mirror(topic.topic_id)?);
            Some(Mirrored { topic, mirror })
        })
    }

    /// The topic's name in requests to the source. Users see its local name.
    pub fn source_name(&self) -> &str {
        self.mirror
            .source_topic
            .as_ref()
            .unwrap_or(&self.topic.name)
    }
}

pub fn topics_by_name(metadata: &MetadataResponse) -> HashMap<&str, &MetadataResponseTopic> {
    let topics = metadata.topics.iter();
    topics
        .filter_map(|it| Some((it.name.as_ref()?.as_str(), it)))
        .collect()
}

pub async fn change_mirror(
    node: &Arc<Node>,
    topic_id: Uuid,
    change: MirrorChange,
) -> Result<(), String> {
    let done = node.command(Command::Mirror { topic_id, change }).await;
    done.map(drop).map_err(|refusal| refusal.message)
}

/// The message for an error code of the source.
pub fn refusal(code: ErrorCode) -> String {
    match code {
        ErrorCode::TopicAuthorizationFailed => {
            format!("the source answers {code:?}; grant the link's user Read on the topic")
        }
        _ => format!("the source answers {code:?}"),
    }
}

pub fn count<T>(partitions: &[T]) -> i32 {
    i32::try_from(partitions.len()).unwrap_or(i32::MAX)
}

pub fn offset_of(offsets: &[i64], partition: i32) -> Option<i64> {
    offsets.get(usize::try_from(partition).ok()?).copied()
}
