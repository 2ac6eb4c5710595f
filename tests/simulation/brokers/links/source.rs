//! The source of the link: a model of two brokers that speaks Kafka's protocol.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use bytes::Bytes;
use streamgauge_client::Transport;
use streamgauge_links::config::Connector;
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame::{
    FRAME_SIZE_BYTES, decode_request, encode_response, take_request_header,
};
use streamgauge_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use streamgauge_protocol::messages::fetch_request::FetchPartition;
use streamgauge_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use streamgauge_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use streamgauge_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use streamgauge_protocol::messages::{
    BrokerId, DescribeConfigsRequest, DescribeConfigsResponse, FetchRequest, FetchResponse,
    ListOffsetsRequest, ListOffsetsResponse, MetadataRequest, MetadataResponse,
};
use streamgauge_tests::random::Random;
use uuid::Uuid;

use super::log::Log;
use crate::client::text;
use crate::host::sleep_ms;

const EARLIEST: i64 = -2;
/// The `config_source` of a value that the topic sets.
const TOPIC_CONFIG: i8 = 1;

pub struct Topic {
    pub name: &'static str,
    /// Nil if the source is too old for topic ids and leader epochs.
    pub id: Uuid,
    pub configs: BTreeMap<&'static str, String>,
    pub partitions: Vec<Log>,
}

pub struct State {
    pub topics: Vec<Topic>,
    /// A restart closes all connections.
    pub restarts: u64,
    pub is_down: bool,
    pub random: Random,
}

#[derive(Clone)]
pub struct Source(Arc<Mutex<State>>);

impl Source {
    pub fn new(state: State) -> Source {
        Source(Arc::new(Mutex::new(state)))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Source")
    }
}

impl Connector for Source {
    fn connect(&self, address: &str) -> Arc<dyn Transport> {
        Arc::new(Connection {
            source: self.clone(),
            broker: usize::from(address.starts_with("source-1")),
            restarts: AtomicU64::new(self.state().restarts),
        })
    }
}

#[derive(Debug)]
struct Connection {
    source: Source,
    broker: usize,
    /// A client keeps its transport, so one error stands for the loss of its connection.
    restarts: AtomicU64,
}

impl Transport for Connection {
    fn call(
        &self,
        _: Option<i32>,
        request: Bytes,
    ) -> Pin<Box<dyn Future<Output = io::Result<Bytes>> + Send + '_>> {
        Box::pin(async move {
            self.travel().await;
            let response = self.respond(request).await?;
            self.travel().await;
            Ok(response.slice(FRAME_SIZE_BYTES..))
        })
    }
}

impl Connection {
    async fn travel(&self) {
        let ms = self.source.state().random.below(15);
        sleep_ms(ms).await;
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.source.state();
        let known = self.restarts.swap(state.restarts, Ordering::Relaxed);
        match state.is_down || known != state.restarts {
            true => Err(io::ErrorKind::ConnectionReset.into()),
            false => Ok(state),
        }
    }

    async fn respond(&self, mut body: Bytes) -> io::Result<Bytes> {
        let (header, api) = take_request_header(&mut body).expect("a request");
        let (id, version) = (header.correlation_id, header.api_version);
        let response = match header.api_key {
            MetadataRequest::KEY => encode_response(id, version, &self.state()?.metadata()),
            DescribeConfigsRequest::KEY => {
                let request = decode_request(api, version, body).expect("a request");
                encode_response(id, version, &self.state()?.describe_configs(&request))
            }
            ListOffsetsRequest::KEY => {
                let request = decode_request(api, version, body).expect("a request");
                encode_response(id, version, &self.state()?.list_offsets(&request))
            }
            FetchRequest::KEY => {
                let request = decode_request(api, version, body).expect("a request");
                encode_response(id, version, &self.fetch(&request).await?)
            }
            key => panic!("the source does not serve the API {key}"),
        };
        Ok(response.expect("a valid response"))
    }

    async fn fetch(&self, request: &FetchRequest) -> io::Result<FetchResponse> {
        let response = self.state()?.fetch(self.broker, request);
        let has_news = |it: &PartitionData| {
            it.error_code != 0 || it.records.as_ref().is_some_and(|it| !it.is_empty())
        };
        let topics = &response.responses;
        if topics.iter().any(|it| it.partitions.iter().any(has_news)) {
            return Ok(response);
        }
        sleep_ms(request.max_wait_ms.unsigned_abs().into()).await;
        Ok(self.state()?.fetch(self.broker, request))
    }
}

impl State {
    pub fn topic(&self, name: &str) -> &Topic {
        let found = self.topics.iter().find(|it| it.name == name);
        found.expect("a topic of the source")
    }

    fn metadata(&self) -> MetadataResponse {
        let brokers = [0, 1].map(|id| {
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(id))
                .with_host(text(&format!("source-{id}")))
                .with_port(9092)
        });
        let topics = self.topics.iter().map(|topic| {
            let partitions = (0..).zip(&topic.partitions).map(|(index, log)| {
                MetadataResponsePartition::default()
                    .with_partition_index(index)
                    .with_leader_id(BrokerId(log.leader as i32))
                    .with_leader_epoch(if topic.id.is_nil() { -1 } else { log.epoch })
                    .with_replica_nodes(vec![BrokerId(0), BrokerId(1)])
            });
            MetadataResponseTopic::default()
                .with_name(Some(text(topic.name)))
                .with_topic_id(topic.id)
                .with_partitions(partitions.collect())
        });
        MetadataResponse::default()
            .with_cluster_id(Some(text("source")))
            .with_controller_id(BrokerId(0))
            .with_brokers(brokers.into())
            .with_topics(topics.collect())
    }

    fn describe_configs(&self, request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
        let results = request.resources.iter().map(|resource| {
            let configs = self.topic(&resource.resource_name).configs.iter();
            let configs = configs.map(|(name, value)| {
                DescribeConfigsResourceResult::default()
                    .with_name(text(name))
                    .with_value(Some(text(value)))
                    .with_config_source(TOPIC_CONFIG)
            });
            DescribeConfigsResult::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_configs(configs.collect())
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }

    fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let topics = request.topics.iter().map(|asked| {
            let partitions = asked.partitions.iter().map(|it| {
                let log = &self.topic(&asked.name).partitions[it.partition_index as usize];
                let offset = match (it.timestamp, request.isolation_level) {
                    (EARLIEST, _) => log.replicas[log.leader].start,
                    (_, 0) => log.end(),
                    _ => log.stable_end(),
                };
                ListOffsetsPartitionResponse::default()
                    .with_partition_index(it.partition_index)
                    .with_offset(offset)
            });
            ListOffsetsTopicResponse::default()
                .with_name(asked.name.clone())
                .with_partitions(partitions.collect())
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn fetch(&mut self, broker: usize, request: &FetchRequest) -> FetchResponse {
        let batches_max = *self.random.one_of(&[1, 3, 100, 100]);
        let topics = request.topics.iter().map(|asked| {
            let is_asked = |it: &&mut Topic| match it.id.is_nil() {
                true => it.name == asked.topic.as_str(),
                false => it.id == asked.topic_id,
            };
            let topic = self.topics.iter_mut().find(is_asked).expect("a topic");
            let partitions = asked.partitions.iter().map(|it| {
                let log = &mut topic.partitions[it.partition as usize];
                let failed =
                    |code: ErrorCode| PartitionData::default().with_error_code(code.code());
                let data = read(log, broker, it, batches_max).unwrap_or_else(failed);
                data.with_partition_index(it.partition)
            });
            FetchableTopicResponse::default()
                .with_topic(asked.topic.clone())
                .with_topic_id(asked.topic_id)
                .with_partitions(partitions.collect())
        });
        FetchResponse::default().with_responses(topics.collect())
    }
}

fn read(
    log: &mut Log,
    broker: usize,
    asked: &FetchPartition,
    batches_max: usize,
) -> Result<PartitionData, ErrorCode> {
    if log.leader != broker {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    if (0..log.epoch).contains(&asked.current_leader_epoch) {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    log.fetch_offset = asked.fetch_offset;
    let data = log.fetch(asked.fetch_offset, batches_max);
    data.ok_or(ErrorCode::OffsetOutOfRange)
}
