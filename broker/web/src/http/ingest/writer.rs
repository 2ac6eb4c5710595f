//! Receives, converts and appends the body of an authorized request. Creates the topic if needed.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use streamgauge_config::{BrokerLayers, TopicConfig};
use streamgauge_ingest::otlp::Signal;
use streamgauge_ingest::{
    Batches, Destination, Error, Format, decode_remote_write, decode_request,
};
use streamgauge_node::services::Broker;
use streamgauge_node::services::account::Account;
use streamgauge_node::services::produce::{Producer, validation_rules};
use streamgauge_process::clock;
use streamgauge_protocol::batch::Header;
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::event::Held;
use streamgauge_replica::topics::TopicHandle;
use streamgauge_security::quota::Quota;
use streamgauge_security::{Operation, Rights};
use tokio::time::Instant;

use super::Ingest;
use super::memory::{Converted, Received, Upload};
use super::response::{Rejection, Written};
use super::route::{Payload, Wanted};

/// How long a request waits for its commit. This is long enough for a leader election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The most partitions that one request appends to at a time.
const PARTITIONS_AT_ONCE: usize = 64;
const OTLP_GZIP_LEVEL: i32 = 2;

pub(super) struct Writer<'a> {
    pub ingest: &'a Ingest,
    pub broker: &'a Arc<Broker>,
    pub rights: Rights,
    pub account: Account,
    pub wanted: Wanted,
}

impl Writer<'_> {
    pub async fn write(&self, upload: &mut Upload) -> Result<Written, Rejection> {
        let body = Arc::new(self.ingest.memory.receive(upload).await?);
        let sent_bytes = body.bytes.len();
        self.account.charge(Quota::ProducedBytes, sent_bytes as f64);
        let topic = match self.topic() {
            Some(topic) => topic,
            None => self.create(&body).await?,
        };
        topic.check_writable().map_err(Rejection::invalid)?;
        let any = Producer::any_partition(&self.broker.node, &topic);
        let (config, count) = (topic.config(), topic.partition_count());
        let (converted, memory) = self.convert(&body, &config, count, any).await?;
        let Converted {
            batches,
            hash,
            rejected,
            accepted,
        } = converted;
        drop(body);
        // Also charge the growth, so that a compressed body counts with its size in the log.
        let growth = batches.bytes.saturating_sub(sent_bytes);
        self.account.charge(Quota::ProducedBytes, growth as f64);
        let hash = hash.map(|it| self.ingest.hasher.hash_one((it, topic.topic_id, count)));
        let written = self.append(&topic, batches, hash, &memory).await?;
        if let Some(rejected) = &rejected {
            self.ingest.losses.report(&topic.name, rejected.clone());
        }
        Ok(Written {
            rejected,
            accepted,
            ..written
        })
    }

    fn topic(&self) -> Option<Arc<TopicHandle>> {
        self.broker.node.topics.by_name(&self.wanted.topic)
    }

    /// Looks up the topic after catching up on metadata, in case another broker just created it.
    async fn latest_topic(&self) -> Result<Option<Arc<TopicHandle>>, Rejection> {
        let caught_up = self.broker.node.catch_up().await;
        caught_up.map_err(|refusal| Rejection::unavailable(refusal.message))?;
        Ok(self.topic())
    }

    /// Auto-creates the topic, under the same conditions as for a Kafka producer's Metadata
    /// request, and only if the new topic would accept the body.
    async fn create(&self, body: &Arc<Received>) -> Result<Arc<TopicHandle>, Rejection> {
        let (node, name) = (&self.broker.node, &self.wanted.topic);
        if let Some(topic) = self.latest_topic().await? {
            return Ok(topic);
        }
        let may_create = || (self.rights).check_here_or_on_cluster(Operation::Create, name);
        if !node.config.auto_create_topics_enable || may_create().is_err() {
            return Err(Rejection::unknown_topic(name));
        }
        let (defaults, _) = node.controller.read(|image| {
            let layers = BrokerLayers::new(image, node.id(), &node.config.settings);
            TopicConfig::resolve_valid(&Default::default(), &layers)
        });
        let partitions = node.config.num_partitions;
        drop(self.convert(body, &defaults, partitions, 0).await?);

        let _creating = self.ingest.creating.lock().await;
        if let Some(topic) = self.topic() {
            return Ok(topic);
        }
        let allowed = self.account.mutate(partitions as usize, true);
        allowed.map_err(|_| Rejection::throttled(self.account.pause()))?;
        let is_for_samples = matches!(self.wanted.payload, Payload::RemoteWrite(_));
        let created = (self
            .broker
            .create_for_ingest(name, is_for_samples, self.rights.caller()))
        .await;
        created.map_err(|refusal| {
            let reason = format!("topic {name} could not be created: {}", refusal.message);
            match refusal.code {
                ErrorCode::InvalidTopicException | ErrorCode::PolicyViolation => {
                    Rejection::invalid(reason)
                }
                _ => Rejection::unavailable(reason),
            }
        })?;
        let topic = self.latest_topic().await?;
        topic.ok_or_else(|| Rejection::unavailable(format!("topic {name} is being created")))
    }

    async fn convert(
        &self,
        body: &Arc<Received>,
        config: &TopicConfig,
        partition_count: i32,
        any_partition: i32,
    ) -> Result<(Converted, Held), Rejection> {
        let (wanted, account) = (self.wanted.clone(), self.account.clone());
        let partition = wanted.partition.unwrap_or(any_partition);
        if !(0..partition_count).contains(&partition) {
            let last = partition_count - 1;
            let reason = format!("the topic has partitions 0 to {last}, but not {partition}");
            return Err(Error::UnknownPartition(reason).into());
        }
        let mut rules = validation_rules(config, i16::MAX);
        // Compress OTLP by default, because each record repeats its resource attributes. All Kafka
        // clients read gzip without an add-on.
        if rules.compression.is_none()
            && matches!(wanted.payload, Payload::Records(Format::Otlp(..)))
        {
            (rules.compression, rules.compression_level) =
                (Some(Compression::Gzip), Some(OTLP_GZIP_LEVEL));
        }
        let destination = Destination {
            partition_count,
            partition,
            is_partition_fixed: wanted.partition.is_some(),
            rules,
            now_ms: clock::now_ms(),
        };
        let (is_compressed, hasher) = (wanted.codec.is_some(), self.ingest.hasher.clone());
        let convert = move |body: &[u8], bytes_max| {
            account.timed(|| decode(body, &wanted, &destination, bytes_max, &hasher))
        };
        self.ingest
            .memory
            .convert(body, is_compressed, convert)
            .await
    }

    async fn append(
        &self,
        topic: &TopicHandle,
        batches: Batches,
        hash: Option<u64>,
        memory: &Held,
    ) -> Result<Written, Rejection> {
        let (node, producer) = (&self.broker.node, &self.ingest.producer);
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let is_of_logs = matches!(
            self.wanted.payload,
            Payload::Records(Format::Otlp(Signal::Logs, _))
        );
        let mut appends = stream::iter(batches.by_partition)
            .map(|(index, batches)| async move {
                let commit = match hash {
                    // Ignore the partition for logs: they have no keys, so a retry may pick
                    // another.
                    Some(hash) => {
                        let key = (hash, if is_of_logs { -1 } else { index });
                        self.ingest.recent.lock().await.commit(key, Instant::now())
                    }
                    None => Default::default(),
                };
                // The lock makes a retry wait for an earlier attempt that is still running.
                let mut is_committed = commit.lock().await;
                if *is_committed {
                    // Skip the duplicate. OTLP and remote write responses need no offsets.
                    return (index, Ok(Vec::new()));
                }
                let producing = producer.produce(node, topic, index, &batches, deadline, memory);
                let offsets = producing.await;
                *is_committed = offsets.is_ok();
                topic.served().produced(1, offsets.is_err().into());
                let ranges = offsets.map(|offsets| {
                    let pairs = offsets.into_iter().zip(&batches);
                    let ranges = pairs.map(|(base, batch)| base..base + i64::from(batch.records));
                    ranges.collect()
                });
                (index, ranges)
            })
            .buffer_unordered(PARTITIONS_AT_ONCE);
        let mut written = Written {
            topic: Arc::clone(&topic.name),
            offsets: Default::default(),
            order: batches.order,
            rejected: None,
            accepted: Default::default(),
        };
        while let Some((index, ranges)) = appends.next().await {
            let ranges = ranges.map_err(|reason| {
                Rejection::unavailable(format!(
                    "partition {index} of {} did not commit the records: {reason}; some may have \
                     been written, and are then duplicated by a retry",
                    topic.name
                ))
            })?;
            written.offsets.insert(index, ranges);
        }
        Ok(written)
    }
}

fn decode(
    body: &[u8],
    wanted: &Wanted,
    to: &Destination,
    bytes_max: usize,
    hasher: &RandomState,
) -> Result<Converted, Error> {
    let (batches, accepted, rejected, has_times) = match &wanted.payload {
        Payload::RemoteWrite(version) => {
            let (batches, accepted, rejected) = decode_remote_write(body, *version, to, bytes_max)?;
            (batches, accepted, rejected, true)
        }
        Payload::Records(format) => {
            let headers = Vec::from_iter(wanted.headers.iter().map(|(key, value)| Header {
                key,
                value: Some(value),
            }));
            let it = decode_request(body, wanted.codec, format, to, bytes_max, &headers)?;
            (it.batches, Default::default(), it.rejected, it.has_times)
        }
    };
    Ok(Converted {
        batches,
        hash: has_times.then(|| hasher.hash_one(body)),
        rejected,
        accepted,
    })
}
