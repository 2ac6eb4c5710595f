//! Writes records and a group's offsets in one transaction.
//!
//! After an error, the caller must start a new producer with the same id, and reread the offsets.
//! The new producer fences this one and ends its transaction.
//!
//! A quota throttles the connection that exceeded it, possibly for longer than the transaction
//! timeout. So records use separate connections, and a transaction can commit while they are
//! throttled.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::blocking;
use streamgauge_protocol::batch::{BatchBuilder, Header};
use streamgauge_protocol::codec::Request;
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use streamgauge_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use streamgauge_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ProduceRequest, ProducerId, TransactionalId, TxnOffsetCommitRequest,
};
use tokio::time::{Instant, sleep};

use super::TopicPartition;
use super::cluster::{Client, name_of, text};
use super::consumer::ConsumedRecord;
use super::error::{ClientError, check};

/// Batches use gzip, which every client reads, while other codecs need add-ons. Without
/// compression, a record could exceed the target's size limit.
const GZIP_LEVEL: i32 = 1;
/// The highest version of transaction requests. Later ones belong to transaction protocol version 2
/// (KIP-890), which older brokers lack.
const TRANSACTION_VERSION_MAX: i16 = 3;
const PRODUCE_VERSION_MAX: i16 = 9;
const TRANSACTION_TIMEOUT_MS: i32 = 60_000;
/// The maximum batch size. Only a batch with a single record may exceed it.
const BATCH_BYTES_MAX: usize = 256 << 10;
const BATCH_BYTES_MIN: usize = 1 << 10;
/// After this time, [`TransactionalProducer::commit_some`] begins no further batch.
const WRITE_TIME_MAX: Duration = Duration::from_secs(15);
/// Under a quota, batches shrink until the throttle time after each is below this.
const PAUSE_WANTED_MAX: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub struct TransactionalProducer {
    client: Client,
    /// A separate client for produce requests, so that their throttling does not delay commits.
    writer: Client,
    /// The transactional id, which is also the id of the group that stores the offsets.
    id: TransactionalId,
    producer_id: ProducerId,
    epoch: i16,
    /// The cached broker id of each coordinator, indexed by [`Coordinator`].
    coordinators: [Option<i32>; 2],
    sequences: HashMap<TopicPartition, i32>,
    /// The batch size limit, halved until batches fit the topic's `max.message.bytes`.
    batch_bytes_max: usize,
    /// A second batch size limit, which adapts to the quota's throttle times.
    quota_bytes_max: usize,
}

/// The key types of FindCoordinator.
#[derive(Clone, Copy)]
enum Coordinator {
    Group = 0,
    Transaction = 1,
}

impl TransactionalProducer {
    /// Fences earlier producers with this id, and waits until their transaction has ended.
    pub async fn start(client: Client, id: &str) -> Result<Self, ClientError> {
        let mut producer = TransactionalProducer {
            writer: client.fork(),
            client,
            id: TransactionalId(text(id)),
            producer_id: ProducerId(-1),
            epoch: -1,
            coordinators: [None; 2],
            sequences: HashMap::new(),
            batch_bytes_max: BATCH_BYTES_MAX,
            quota_bytes_max: BATCH_BYTES_MAX,
        };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(producer.id.clone()))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let response = producer
            .call(Coordinator::Transaction, &request, |it| it.error_code)
            .await?;
        (producer.producer_id, producer.epoch) = (response.producer_id, response.producer_epoch);
        if let Some(broker) = producer.coordinators[Coordinator::Transaction as usize]
            && !producer.client.has_stable_offsets(broker).await?
        {
            return Err(ClientError::Invalid {
                what: format!("broker {broker}"),
                reason: "exactly-once delivery needs Kafka 2.5 or later".to_owned(),
            });
        }
        Ok(producer)
    }

    pub fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// The producer id in the headers of the batches.
    pub fn producer_id(&self) -> i64 {
        self.producer_id.0
    }

    /// Returns the remaining throttle time for producing, which delays the next transaction.
    pub fn throttle_time(&self) -> Duration {
        self.writer.throttle_time()
    }

    /// In one transaction, writes `records` to `topic` and commits `offsets` for its partitions.
    /// Commits early if a quota throttles it or time runs short. Committed records are removed from
    /// `records`. For a partition with records left, it commits the offset of the first of them
    /// instead of the one in `offsets`. Returns the committed offsets.
    pub async fn commit_some(
        &mut self,
        topic: &str,
        records: &mut BTreeMap<i32, Vec<ConsumedRecord>>,
        offsets: &[(i32, i64)],
        metadata: &str,
    ) -> Result<Vec<(i32, i64)>, ClientError> {
        // When throttled, the transaction writes to only one partition. Add only that one, because
        // every added partition gets a marker.
        let pause = self.throttle_time();
        let count = if pause.is_zero() { records.len() } else { 1 };
        sleep(pause).await;
        let deadline = Instant::now() + WRITE_TIME_MAX;
        if !records.is_empty() {
            self.add_partitions(topic, records.keys().copied().take(count).collect())
                .await?;
        }
        'writing: for (index, rest) in records.iter_mut().take(count) {
            let partition = TopicPartition::new(topic, *index);
            while !rest.is_empty() {
                let written = self.write_batch(&partition, rest).await?;
                rest.drain(..written);
                if !self.throttle_time().is_zero() || Instant::now() > deadline {
                    break 'writing;
                }
            }
        }
        records.retain(|_, rest| !rest.is_empty());
        let offsets = Vec::from_iter(offsets.iter().map(|&(index, offset)| {
            let next = records.get(&index).and_then(|rest| rest.first());
            (index, next.map_or(offset, |record| record.offset))
        }));
        self.end(topic, &offsets, metadata).await?;
        Ok(offsets)
    }

    /// Produces one batch from the start of `records`, and returns its record count.
    async fn write_batch(
        &mut self,
        partition: &TopicPartition,
        records: &[ConsumedRecord],
    ) -> Result<usize, ClientError> {
        let count = loop {
            let (batch, count) = self.next_batch(partition, records).await?;
            match self.produce(partition, batch).await {
                Err(error) if error.code() == Some(ErrorCode::MessageTooLarge) && count > 1 => {
                    self.batch_bytes_max /= 2;
                }
                produced => break produced.map(|()| count)?,
            }
        };
        let sequence = self.sequences.entry(partition.clone()).or_default();
        *sequence = sequence.wrapping_add(count as i32) & i32::MAX;
        self.quota_bytes_max = resized(self.quota_bytes_max, self.throttle_time());
        Ok(count)
    }

    async fn end(
        &mut self,
        topic: &str,
        offsets: &[(i32, i64)],
        metadata: &str,
    ) -> Result<(), ClientError> {
        self.add_offsets(topic, offsets, metadata).await?;
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_committed(true);
        self.call(Coordinator::Transaction, &request, |it| it.error_code)
            .await?;
        Ok(())
    }

    async fn add_partitions(&mut self, topic: &str, indexes: Vec<i32>) -> Result<(), ClientError> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(name_of(topic))
            .with_partitions(indexes);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(self.producer_id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let calling = self.call(Coordinator::Transaction, &request, |response| {
            let topics = response.results_by_topic_v3_and_below.iter();
            let partitions = topics.flat_map(|topic| &topic.results_by_partition);
            first_error(partitions.map(|it| it.partition_error_code))
        });
        calling.await.map(drop)
    }

    /// Builds one batch from the start of `records`, and returns it with its record count.
    async fn next_batch(
        &mut self,
        partition: &TopicPartition,
        records: &[ConsumedRecord],
    ) -> Result<(Bytes, usize), ClientError> {
        let invalid = |error: &dyn std::error::Error| ClientError::Invalid {
            what: partition.to_string(),
            reason: error.to_string(),
        };
        let sequence = self.sequences.get(partition).unwrap_or(&0);
        let mut batch = BatchBuilder::new()
            .compression(Compression::Gzip)
            .compression_level(Some(GZIP_LEVEL))
            .producer(self.producer_id.0, self.epoch, *sequence)
            .transactional();
        let bytes_max = self.batch_bytes_max.min(self.quota_bytes_max);
        for record in records {
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            let mut bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
            let mut headers = Vec::with_capacity(record.headers.len());
            for header in &record.headers {
                let key = str::from_utf8(&header.key).map_err(|error| invalid(&error))?;
                let value = header.value.as_deref();
                bytes += key.len() + value.map_or(0, <[u8]>::len);
                headers.push(Header { key, value });
            }
            if batch.records_count() > 0 && batch.size_in_bytes() + bytes > bytes_max {
                break;
            }
            batch.push(record.timestamp, key, value, &headers);
        }
        let count = batch.records_count();
        let built = blocking::run(move || batch.build()).await;
        let built = built.map_err(|error| invalid(&error))?;
        Ok((built.map_err(|error| invalid(&error))?, count))
    }

    async fn produce(
        &mut self,
        partition: &TopicPartition,
        batch: Bytes,
    ) -> Result<(), ClientError> {
        let data = PartitionProduceData::default()
            .with_index(partition.partition)
            .with_records(Some(batch));
        let topic = TopicProduceData::default()
            .with_name(name_of(&partition.topic))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_acks(-1)
            .with_timeout_ms(TRANSACTION_TIMEOUT_MS / 2)
            .with_topic_data(vec![topic]);
        let (leader, writer) = (self.writer.leader_of(partition).await?, &mut self.writer);
        let response = match writer
            .call_broker(leader, &request, PRODUCE_VERSION_MAX)
            .await
        {
            // Retry once, as the broker may have closed an idle socket. It deduplicates by
            // sequence.
            Err(ClientError::Io { .. }) => {
                writer
                    .call_broker(leader, &request, PRODUCE_VERSION_MAX)
                    .await?
            }
            response => response?,
        };
        let answers = response
            .responses
            .iter()
            .flat_map(|it| &it.partition_responses);
        let message = answers.clone().find_map(|it| it.error_message.as_deref());
        let code = first_error(answers.map(|it| it.error_code));
        check(code, || partition.to_string(), message.map(str::to_owned))
    }

    async fn add_offsets(
        &mut self,
        topic: &str,
        offsets: &[(i32, i64)],
        metadata: &str,
    ) -> Result<(), ClientError> {
        let group = GroupId(self.id.0.clone());
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group.clone());
        self.call(Coordinator::Transaction, &request, |it| it.error_code)
            .await?;
        let partitions = offsets.iter().map(|(index, offset)| {
            TxnOffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(text(metadata)))
        });
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(name_of(topic))
            .with_partitions(partitions.collect());
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group)
            .with_topics(vec![topic]);
        let calling = self.call(Coordinator::Group, &request, |response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(partitions.map(|it| it.error_code))
        });
        calling.await.map(drop)
    }

    /// Sends a request to the `kind` coordinator, and retries while that is busy or has moved.
    async fn call<R: Request>(
        &mut self,
        kind: Coordinator,
        request: &R,
        code_of: fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        const NOUN: &str = "transactional id";
        let (known, id) = (&mut self.coordinators[kind as usize], self.id.as_str());
        let mut retry = self.client.retry();
        loop {
            let Some(broker) = *known else {
                match self.client.find_coordinator(kind as i8, NOUN, id).await {
                    Ok(broker) => *known = Some(broker),
                    Err(error) => retry.after(error).await?,
                }
                continue;
            };
            let response = self
                .client
                .call_broker(broker, request, TRANSACTION_VERSION_MAX)
                .await?;
            let Err(error) = check(code_of(&response), || format!("{NOUN} {id}"), None) else {
                return Ok(response);
            };
            if error.code() != Some(ErrorCode::ConcurrentTransactions) {
                *known = None;
            }
            retry.after(error).await?;
        }
    }
}

/// Returns the next batch size limit, given the throttle time `pause` that the last batch caused.
fn resized(bytes: usize, pause: Duration) -> usize {
    let bytes = match pause {
        _ if pause > PAUSE_WANTED_MAX => bytes / 2,
        _ if pause < PAUSE_WANTED_MAX / 4 => bytes * 2,
        _ => bytes,
    };
    bytes.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
}

/// Returns the first non-zero error code, or 0. No codes at all give `UnknownServerError`.
fn first_error(codes: impl Iterator<Item = i16>) -> i16 {
    let first = codes.min_by_key(|code| *code == 0);
    first.unwrap_or(ErrorCode::UnknownServerError.code())
}
