//! The cluster-level client: caches partition leaders, keeps a connection per broker, and retries.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use streamgauge_protocol::codec::{Request, StrBytes};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::metadata_request::MetadataRequestTopic;
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use streamgauge_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use tokio::time::{sleep, timeout};

use super::TopicPartition;
use super::connection::Connection;
use super::error::{ClientError, check};
use super::retry::{Retry, retrying};
use super::security::ClientSecurity;
use super::transport::Transport;

/// The highest Metadata version used. It requests topics by name, and later ones also by id.
const METADATA_VERSION_MAX: i16 = 12;
pub(super) const ANY_VERSION: i16 = i16::MAX;
/// The last version of OffsetCommit that identifies topics by name rather than by id.
pub(super) const OFFSET_COMMIT_VERSION_MAX: i16 = 9;
/// How long to wait for a connection before also trying another broker.
const CONNECTION_PATIENCE: Duration = Duration::from_secs(1);

/// How a client reaches its cluster.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The brokers to connect to first, as `host:port`, separated by commas.
    pub bootstrap_servers: String,
    pub client_id: String,
    pub security: ClientSecurity,
    /// The time limit for one request; Kafka's `request.timeout.ms`.
    pub request_timeout: Duration,
    /// The time limit for an operation with all its retries; Kafka's `default.api.timeout.ms`.
    pub operation_timeout: Duration,
    /// Whether a metadata request may create a missing topic, if the broker's
    /// `auto.create.topics.enable` allows that. Kafka's producers do this by default.
    pub allow_auto_create_topics: bool,
}

impl ClientOptions {
    pub fn new(bootstrap_servers: &str) -> ClientOptions {
        ClientOptions {
            bootstrap_servers: bootstrap_servers.to_owned(),
            client_id: "streamgauge".to_owned(),
            request_timeout: Duration::from_secs(30),
            operation_timeout: Duration::from_secs(60),
            allow_auto_create_topics: false,
            security: ClientSecurity::default(),
        }
    }
}

/// A topic, as a broker describes it.
#[derive(Clone, Debug)]
pub struct TopicMetadata {
    pub name: String,
    pub is_internal: bool,
    /// The partitions, keyed by index.
    pub partitions: BTreeMap<i32, PartitionMetadata>,
}

#[derive(Clone, Debug)]
pub struct PartitionMetadata {
    /// -1 if the partition has no leader at the moment.
    pub leader: i32,
    pub replicas: Vec<i32>,
    pub in_sync: Vec<i32>,
}

/// A topic's setting.
#[derive(Clone, Debug)]
pub struct ConfigEntry {
    pub name: String,
    pub value: Option<String>,
    /// True if the value is set on the topic itself.
    pub is_own: bool,
}

/// Connections to a cluster.
#[derive(Debug)]
pub struct Client {
    pub(super) options: ClientOptions,
    transport: Option<Arc<dyn Transport>>,
    bootstrap: Option<Connection>,
    connections: HashMap<i32, Connection>,
    /// Addresses by broker id, from the last metadata.
    brokers: HashMap<i32, String>,
    controller: i32,
    topics: HashMap<String, TopicMetadata>,
    /// The cache of [`Client::prefetch`], keyed by topic. `None` means that the topic does not
    /// exist.
    pub(super) prefetched: HashMap<String, Option<(TopicMetadata, Vec<ConfigEntry>)>>,
}

impl Client {
    /// Connects to the first bootstrap server that responds, retrying until the operation timeout.
    pub async fn connect(options: ClientOptions) -> Result<Client, ClientError> {
        Client::start(options, None).await
    }

    /// Like [`Client::connect`], but uses `transport`, and ignores the addresses and security
    /// settings in `options`.
    pub async fn connect_through(
        transport: Arc<dyn Transport>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        Client::start(options, Some(transport)).await
    }

    /// A client that connects with its first request.
    pub fn unconnected(options: ClientOptions) -> Client {
        Client {
            options,
            transport: None,
            bootstrap: None,
            connections: HashMap::new(),
            brokers: HashMap::new(),
            controller: -1,
            topics: HashMap::new(),
            prefetched: HashMap::new(),
        }
    }

    /// Like [`Client::connect`], but defers fetching the cluster's metadata until a request needs
    /// it.
    pub async fn open(options: ClientOptions) -> Result<Client, ClientError> {
        let mut client = Client::unconnected(options);
        client.bootstrap = Some(retrying!(client.retry(), client.open_any().await));
        Ok(client)
    }

    async fn start(
        options: ClientOptions,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Client, ClientError> {
        let mut client = Client::unconnected(options);
        client.transport = transport;
        retrying!(client.retry(), client.refresh(Some(&[])).await);
        Ok(client)
    }

    /// A client for the same cluster, with connections of its own.
    pub(super) fn fork(&self) -> Client {
        Client {
            options: self.options.clone(),
            transport: self.transport.clone(),
            bootstrap: None,
            connections: HashMap::new(),
            brokers: self.brokers.clone(),
            controller: self.controller,
            topics: self.topics.clone(),
            prefetched: HashMap::new(),
        }
    }

    /// Returns the longest remaining quota throttle time of any connection.
    pub fn throttle_time(&self) -> Duration {
        let connections = self.connections.values().chain(&self.bootstrap);
        let times = connections.map(Connection::throttle_time);
        times.max().unwrap_or_default()
    }

    pub(super) fn retry(&self) -> Retry {
        Retry::within(self.options.operation_timeout)
    }

    /// Returns the metadata of all topics, sorted by name.
    pub async fn list_topics(&mut self) -> Result<Vec<TopicMetadata>, ClientError> {
        let mut topics = retrying!(self.retry(), self.refresh(None).await);
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Returns a topic's metadata, or an error if the topic does not exist.
    pub async fn describe_topic(&mut self, topic: &str) -> Result<TopicMetadata, ClientError> {
        if let Some(known) = self.prefetched.get(topic) {
            return Ok(known.as_ref().ok_or_else(|| unknown(topic))?.0.clone());
        }
        let mut retry = self.retry();
        loop {
            match self.refresh(Some(&[topic])).await {
                Ok(topics) => {
                    return topics.into_iter().next().ok_or_else(|| unknown(topic));
                }
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    return Err(error);
                }
                Err(error) => retry.after(error).await?,
            }
        }
    }

    /// Returns a topic's partition indexes, from the cache or the cluster. Retries, because a new
    /// topic may take a moment to appear in the metadata.
    pub async fn partitions_of(&mut self, topic: &str) -> Result<Vec<i32>, ClientError> {
        let mut retry = self.retry();
        loop {
            if let Some(known) = self.topics.get(topic) {
                return Ok(known.partitions.keys().copied().collect());
            }
            if let Err(error) = self.refresh(Some(&[topic])).await {
                retry.after(error).await?;
            }
        }
    }

    /// The broker that leads the partition. Fails with `LeaderNotAvailable` if there is none at the
    /// moment.
    pub(super) async fn leader_of(
        &mut self,
        partition: &TopicPartition,
    ) -> Result<i32, ClientError> {
        if let Some(leader) = self.known_leader(partition) {
            return Ok(leader);
        }
        self.refresh(Some(&[&partition.topic])).await?;
        self.known_leader(partition)
            .ok_or_else(|| ClientError::Refused {
                what: partition.to_string(),
                code: ErrorCode::LeaderNotAvailable,
                message: None,
            })
    }

    fn known_leader(&self, partition: &TopicPartition) -> Option<i32> {
        let topic = self.topics.get(&partition.topic)?;
        let leader = topic.partitions.get(&partition.partition)?.leader;
        self.brokers.contains_key(&leader).then_some(leader)
    }

    /// Drops a topic's cached metadata, so that the next use fetches it again.
    pub(super) fn forget(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// Sends a request to any broker and returns its response.
    pub(super) async fn call_any<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let time_max = self.options.request_timeout;
        let mut connection = match self.bootstrap.take() {
            Some(connection) => connection,
            None => self.open_any().await?,
        };
        let response = connection
            .call_or_reopen(request, version_max, time_max)
            .await?;
        self.bootstrap = Some(connection);
        Ok(response)
    }

    /// Sends a request to the controller, as changes to the cluster require, and returns the
    /// response.
    pub async fn call_controller<R: Request>(
        &mut self,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        if !self.brokers.contains_key(&self.controller) {
            self.refresh(Some(&[])).await?;
        }
        let asked = self.controller;
        match self.call_broker(asked, request, version_max).await {
            // The request was never sent and the controller has changed, so try the new one.
            Err(ClientError::Unreachable { .. }) if self.controller != asked => {}
            outcome => return outcome,
        }
        self.call_broker(self.controller, request, version_max)
            .await
    }

    /// Sends a request to `broker` and returns its response, without retries.
    pub async fn call_broker<R: Request>(
        &mut self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let time_max = self.options.request_timeout;
        let mut connection = self.take(broker).await?;
        let response = connection
            .call_or_reopen(request, version_max, time_max)
            .await;
        // An unsupported request is never sent, so the connection remains usable.
        if matches!(response, Ok(_) | Err(ClientError::Unsupported { .. })) {
            self.connections.insert(broker, connection);
        }
        response
    }

    pub(super) async fn serves<R: Request>(
        &mut self,
        broker: i32,
        version: i16,
    ) -> Result<bool, ClientError> {
        let connection = self.take(broker).await?;
        let (_, served) = connection.version_of::<R>(version)?;
        self.connections.insert(broker, connection);
        Ok(served == version)
    }

    /// Sends each request to its broker concurrently, and waits for all responses. The brokers must
    /// be distinct.
    pub(super) async fn call_each<R: Request>(
        &mut self,
        requests: Vec<(i32, R)>,
        version_max: i16,
        time_max: Duration,
    ) -> Vec<(i32, Result<R::Response, ClientError>)> {
        let mut calls = Vec::with_capacity(requests.len());
        let mut answers = Vec::with_capacity(requests.len());
        for (broker, request) in requests {
            match self.take(broker).await {
                Err(error) => answers.push((broker, Err(error))),
                Ok(mut connection) => calls.push(async move {
                    let answer = connection
                        .call_or_reopen(&request, version_max, time_max)
                        .await;
                    (broker, connection, answer)
                }),
            }
        }
        for (broker, connection, answer) in join_all(calls).await {
            if answer.is_ok() {
                self.connections.insert(broker, connection);
            }
            answers.push((broker, answer));
        }
        answers
    }

    /// Sends a request that has no response: a produce request with `acks=0`.
    pub(super) async fn send_broker<R: Request>(
        &mut self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<(), ClientError> {
        let mut connection = self.take(broker).await?;
        connection.send(request, version_max).await?;
        self.connections.insert(broker, connection);
        Ok(())
    }

    /// Removes a broker's connection from the pool, or opens one. The caller puts it back, so a
    /// call that fails or is cancelled leaves no broken connection in the pool.
    async fn take(&mut self, broker: i32) -> Result<Connection, ClientError> {
        if let Some(connection) = self.connections.remove(&broker) {
            return Ok(connection);
        }
        if !self.brokers.contains_key(&broker) {
            self.refresh(Some(&[])).await?;
        }
        let Some(address) = self.brokers.get(&broker).cloned() else {
            return Err(ClientError::Refused {
                what: format!("broker {broker}"),
                code: ErrorCode::BrokerNotAvailable,
                message: None,
            });
        };
        if let Some(transport) = self.transport.clone() {
            return Ok(Connection::through(transport, Some(broker), &self.options));
        }
        let options = self.options.clone();
        // Box both futures, so that two handshakes do not enlarge the future of every request.
        tokio::select! {
            opened = Box::pin(Connection::open(&address, &options)) => opened,
            () = Box::pin(self.until_gone(broker, &address)) => Err(ClientError::Unreachable {
                servers: address.clone(),
                reason: format!("the cluster no longer has broker {broker} there"),
            }),
        }
    }

    /// Returns once the metadata no longer has the broker at that address.
    async fn until_gone(&mut self, broker: i32, address: &str) {
        while self.brokers.get(&broker).is_some_and(|it| it == address) {
            sleep(CONNECTION_PATIENCE).await;
            // Use a new connection, because the existing one may be to the unresponsive broker.
            self.bootstrap = None;
            drop(self.metadata(Some(&[])).await);
        }
    }

    /// Connects to the first address that responds. A slow attempt continues while the next begins.
    async fn open_any(&self) -> Result<Connection, ClientError> {
        if let Some(transport) = self.transport.clone() {
            return Ok(Connection::through(transport, None, &self.options));
        }
        // Obtain the login secret first, so that a token failure is not reported as a broker's.
        if let Some(login) = &self.options.security.login {
            login.secret().await?;
        }
        let mut reasons = Vec::new();
        let bootstrap = self.options.bootstrap_servers.split(',').map(str::trim);
        let known = self.brokers.values().map(String::as_str);
        let mut tried = HashSet::from([""]);
        let addresses = Vec::from_iter(bootstrap.chain(known).filter(|it| tried.insert(*it)));
        let mut addresses = addresses.into_iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            if let Some(address) = addresses.next() {
                attempts.push(Connection::open(address, &self.options));
            }
            let opened = match timeout(CONNECTION_PATIENCE, attempts.next()).await {
                Ok(Some(opened)) => opened,
                Ok(None) => break,
                Err(_) => continue,
            };
            match opened {
                Ok(connection) => return Ok(connection),
                // Fail at once, because the other brokers would reject the login too.
                Err(error @ (ClientError::Refused { .. } | ClientError::Invalid { .. })) => {
                    return Err(error);
                }
                Err(ClientError::Io { source, .. })
                    if source.kind() == ErrorKind::ConnectionRefused =>
                {
                    reasons.push(source.kind().to_string());
                }
                Err(error) => reasons.push(error.to_string()),
            }
        }
        reasons.dedup();
        Err(ClientError::Unreachable {
            servers: self.options.bootstrap_servers.clone(),
            reason: reasons.join("; "),
        })
    }

    /// Fetches the metadata of the brokers and of `topics` (`None` means all), without retries.
    pub async fn metadata(
        &mut self,
        topics: Option<&[&str]>,
    ) -> Result<MetadataResponse, ClientError> {
        let asked = topics.map(|topics| {
            let one =
                |topic: &&str| MetadataRequestTopic::default().with_name(Some(name_of(topic)));
            topics.iter().map(one).collect()
        });
        let request = MetadataRequest::default()
            .with_topics(asked)
            .with_allow_auto_topic_creation(self.options.allow_auto_create_topics);
        let response: MetadataResponse = self.call_any(&request, METADATA_VERSION_MAX).await?;
        self.controller = response.controller_id.0;
        let told = |id: &i32| {
            response
                .brokers
                .iter()
                .any(|broker| broker.node_id.0 == *id)
        };
        self.brokers.retain(|id, _| told(id));
        self.connections.retain(|id, _| told(id));
        for broker in &response.brokers {
            let address = format!("{}:{}", broker.host, broker.port);
            let id = broker.node_id.0;
            if self.brokers.insert(id, address.clone()) != Some(address) {
                self.connections.remove(&id);
            }
        }
        Ok(response)
    }

    /// Refreshes the cached metadata of `topics`. Fails if the response has an error for any of
    /// them.
    pub(super) async fn refresh(
        &mut self,
        topics: Option<&[&str]>,
    ) -> Result<Vec<TopicMetadata>, ClientError> {
        let response = self.metadata(topics).await?;
        response
            .topics
            .into_iter()
            .map(|it| self.learn_topic(it))
            .collect()
    }

    pub(super) fn learn_topic(
        &mut self,
        topic: MetadataResponseTopic,
    ) -> Result<TopicMetadata, ClientError> {
        let name = topic.name.map(|name| name.to_string()).unwrap_or_default();
        self.prefetched.remove(&name);
        if topic.error_code != 0 {
            self.topics.remove(&name);
        }
        check(topic.error_code, || format!("topic {name}"), None)?;
        let partitions = topic.partitions.into_iter().map(|partition| {
            let ids = |nodes: Vec<streamgauge_protocol::messages::BrokerId>| {
                nodes.into_iter().map(|node| node.0).collect()
            };
            let metadata = PartitionMetadata {
                leader: partition.leader_id.0,
                replicas: ids(partition.replica_nodes),
                in_sync: ids(partition.isr_nodes),
            };
            (partition.partition_index, metadata)
        });
        let metadata = TopicMetadata {
            name: name.clone(),
            is_internal: topic.is_internal,
            partitions: partitions.collect(),
        };
        self.topics.insert(name, metadata.clone());
        Ok(metadata)
    }

    /// The ids of all brokers, in order.
    pub fn broker_ids(&self) -> Vec<i32> {
        let mut ids: Vec<i32> = self.brokers.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Caches a broker's address from a FindCoordinator response.
    pub(super) fn learn_broker(&mut self, id: i32, address: String) {
        if self.brokers.insert(id, address.clone()) != Some(address) {
            self.connections.remove(&id);
        }
    }
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn name_of(topic: &str) -> TopicName {
    TopicName(text(topic))
}

pub(super) fn unknown(topic: &str) -> ClientError {
    ClientError::Refused {
        what: format!("topic {topic}"),
        code: ErrorCode::UnknownTopicOrPartition,
        message: None,
    }
}
