//! A consumer that reads manually assigned partitions from given offsets.

mod failures;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::logging;
use streamgauge_protocol::batch::header::parse_verified;
use streamgauge_protocol::batch::{BatchError, BatchHeader, BatchIter, HeaderView};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::memory::BUDGET;
use streamgauge_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use streamgauge_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use streamgauge_protocol::messages::{BrokerId, FetchRequest, FetchResponse};
use tokio::time::Instant;

use super::TopicPartition;
use super::cluster::{Client, name_of};
use super::error::{ClientError, check};
use super::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use super::retry::Retry;
use failures::Failures;
pub use failures::ReadFailure;
pub use records::FirstRecords;

/// The last version of Fetch that identifies topics by name rather than by id.
const FETCH_VERSION_MAX: i16 = 12;
/// The offset that ListOffsets returns if no record has the requested timestamp or a later one.
const NO_OFFSET: i64 = -1;
/// The approximate limit for the record bytes in one poll. The rest is fetched again.
const POLL_BYTES_MAX: usize = 128 << 20;

/// Where reading begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartOffset {
    Earliest,
    Latest,
    At(i64),
    /// The first record with this timestamp or a later one; the end if there is none.
    Time(i64),
}

#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// The maximum bytes per fetch response, and per partition in it. A single larger batch is
    /// still returned whole.
    pub fetch_bytes_max: i32,
    pub partition_bytes_max: i32,
    /// Where to resume if the offset is out of range. With `None`, that is an error.
    pub reset: Option<StartOffset>,
    /// Kafka's `read_committed`: skips aborted transactions, and reads only up to the last stable
    /// offset.
    pub reads_committed: bool,
}

impl Default for ConsumerOptions {
    fn default() -> ConsumerOptions {
        ConsumerOptions {
            fetch_bytes_max: 50 * 1024 * 1024,
            partition_bytes_max: 1024 * 1024,
            reset: Some(StartOffset::Latest),
            reads_committed: false,
        }
    }
}

/// A record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumedRecord {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    /// Milliseconds since the epoch.
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<HeaderView>,
}

/// The data batches that one fetch returned for a partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub partition: TopicPartition,
    /// The position before the fetch. The first batch can begin earlier.
    pub offset: i64,
    pub batches: Vec<(BatchHeader, Bytes)>,
}

impl Fetched {
    /// Decodes all records at once. [`FirstRecords`] and [`Fetched::visit`] need less memory.
    pub fn records(&self) -> Result<Vec<ConsumedRecord>, ClientError> {
        let first = FirstRecords::of(std::slice::from_ref(self), usize::MAX)?;
        let busy = || ClientError::of_shortage(&self.partition, BUDGET.busy(0));
        first
            .rest
            .is_empty()
            .then_some(first.records)
            .ok_or_else(busy)
    }
}

/// Reads the partitions that it was assigned.
#[derive(Debug)]
pub struct Consumer {
    pub(super) client: Client,
    options: ConsumerOptions,
    /// Next offset by partition.
    positions: BTreeMap<TopicPartition, i64>,
    retry: Option<Retry>,
    failures: Failures,
    fetches: usize,
    /// The partitions with compaction gaps, which [`Consumer::take_compacted`] returns.
    compacted: BTreeSet<TopicPartition>,
}

impl Consumer {
    pub fn new(client: Client, options: ConsumerOptions) -> Consumer {
        Consumer {
            client,
            options,
            positions: BTreeMap::new(),
            retry: None,
            failures: Failures::default(),
            fetches: 0,
            compacted: BTreeSet::new(),
        }
    }

    pub fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// See [`ConsumerOptions::partition_bytes_max`].
    pub fn set_partition_bytes_max(&mut self, bytes: i32) {
        self.options.partition_bytes_max = bytes;
    }

    /// Adds `partition` to the assignment, to be read from `start`.
    pub async fn assign(
        &mut self,
        partition: TopicPartition,
        start: StartOffset,
    ) -> Result<(), ClientError> {
        let offset = self.offset_of(&partition, start).await?;
        self.failures.forget(&partition);
        self.positions.insert(partition, offset);
        Ok(())
    }

    /// Resolves a start position to an offset in the partition.
    pub async fn offset_of(
        &mut self,
        partition: &TopicPartition,
        start: StartOffset,
    ) -> Result<i64, ClientError> {
        match start {
            StartOffset::At(offset) => Ok(offset),
            StartOffset::Earliest => self.offset_at(partition, EARLIEST_TIMESTAMP).await,
            StartOffset::Latest => self.end_offset(partition).await,
            StartOffset::Time(timestamp) => {
                match self.offset_at(partition, timestamp.max(0)).await? {
                    NO_OFFSET => self.end_offset(partition).await,
                    offset => Ok(offset),
                }
            }
        }
    }

    /// Assigns all partitions of a topic, to be read from `start`.
    pub async fn assign_topic(
        &mut self,
        topic: &str,
        start: StartOffset,
    ) -> Result<(), ClientError> {
        for partition in self.client.partitions_of(topic).await? {
            self.assign(TopicPartition::new(topic, partition), start)
                .await?;
        }
        Ok(())
    }

    pub fn assigned(&self) -> Vec<TopicPartition> {
        self.positions.keys().cloned().collect()
    }

    pub fn unassign_all(&mut self) {
        self.positions.clear();
        self.failures = Failures::default();
    }

    /// Returns the partitions with a storage error, or another error that has lasted longer than an
    /// election. Polls return no error for them until the operation timeout.
    pub fn failures(&self) -> Vec<ReadFailure> {
        self.failures.lasting(Instant::now())
    }

    /// The offset of the log's end.
    pub async fn end_offset(&mut self, partition: &TopicPartition) -> Result<i64, ClientError> {
        self.offset_at(partition, LATEST_TIMESTAMP).await
    }

    /// The offset from which a partition is read next; `None` if it is not assigned.
    pub fn position(&self, partition: &TopicPartition) -> Option<i64> {
        self.positions.get(partition).copied()
    }

    /// Returns the partitions in which polls have skipped compacted offsets since the last call.
    pub fn take_compacted(&mut self) -> BTreeSet<TopicPartition> {
        std::mem::take(&mut self.compacted)
    }

    /// Waits up to `wait` for records. Each partition's records come in order. If brokers fail, it
    /// gives up after the client's operation timeout.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        let first = FirstRecords::of(&self.poll_batches(wait).await?, POLL_BYTES_MAX)?;
        self.positions.extend(first.rest);
        Ok(first.records)
    }

    /// Like [`Consumer::poll`], but returns the batches without decoding their records.
    pub async fn poll_batches(&mut self, wait: Duration) -> Result<Vec<Fetched>, ClientError> {
        if self.positions.is_empty() {
            tokio::time::sleep(wait).await;
            return Ok(Vec::new());
        }
        let mut records = Vec::new();
        let outcome = self.fetch(wait, &mut records).await.inspect_err(|_| {
            // Rewind the positions, so that the next poll refetches the batches discarded here.
            let starts = records.iter().map(|it| (it.partition.clone(), it.offset));
            self.positions.extend(starts);
        });
        match outcome? {
            None => self.retry = None,
            Some(error) => {
                let within = self.client.options.operation_timeout;
                let mut retry = self.retry.take().unwrap_or_else(|| Retry::within(within));
                if records.iter().all(|it| it.batches.is_empty()) {
                    retry.after(error).await?;
                }
                self.retry = Some(retry);
            }
        }
        Ok(records)
    }

    /// Sends one fetch to each leader. A retriable error is returned as `Ok(Some(error))`.
    async fn fetch(
        &mut self,
        wait: Duration,
        records: &mut Vec<Fetched>,
    ) -> Result<Option<ClientError>, ClientError> {
        let mut failed = None;
        let mut topics: BTreeMap<i32, Vec<FetchTopic>> = BTreeMap::new();
        let positions: Vec<_> = self.positions.clone().into_iter().collect();
        let mut asked = Vec::with_capacity(positions.len());
        for (partition, offset) in positions {
            match self.client.leader_of(&partition).await {
                Ok(leader) => {
                    let topics = topics.entry(leader).or_default();
                    add_partition(topics, &partition, offset, self.options.partition_bytes_max);
                    asked.push((leader, partition, offset));
                }
                Err(error) if error.is_retriable() => {
                    self.failures.note(&partition, offset, &error);
                    failed = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        let wait_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        let turn = self.fetches;
        self.fetches += 1;
        let requests = topics.into_iter().map(|(leader, mut topics)| {
            // Rotate the order, since only the first partition with records may exceed the byte
            // limits.
            let count = topics.len();
            topics.rotate_left(turn % count);
            for FetchTopic { partitions, .. } in &mut topics {
                let first = turn / count % partitions.len();
                partitions.rotate_left(first);
            }
            let request = FetchRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_max_wait_ms(wait_ms)
                .with_min_bytes(1)
                .with_isolation_level(self.options.reads_committed.into())
                .with_max_bytes(self.options.fetch_bytes_max)
                .with_session_epoch(-1)
                .with_topics(topics);
            (leader, request)
        });
        let time_max = wait + self.client.options.request_timeout;
        let answers = self
            .client
            .call_each(requests.collect(), FETCH_VERSION_MAX, time_max)
            .await;
        for (leader, answer) in answers {
            match answer {
                Ok(response) => {
                    if let Some(error) = self.take(response, records).await? {
                        failed = Some(error);
                    }
                }
                Err(error) if error.is_retriable() => {
                    let topics: Vec<String> =
                        self.positions.keys().map(|p| p.topic.clone()).collect();
                    topics.iter().for_each(|topic| self.client.forget(topic));
                    for (_, partition, offset) in asked.iter().filter(|it| it.0 == leader) {
                        self.failures.note(partition, *offset, &error);
                    }
                    failed = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(failed)
    }

    async fn take(
        &mut self,
        response: FetchResponse,
        records: &mut Vec<Fetched>,
    ) -> Result<Option<ClientError>, ClientError> {
        check(response.error_code, || "a fetch".to_owned(), None)?;
        let mut failed = None;
        for topic in response.responses {
            for data in topic.partitions {
                let partition = TopicPartition::new(topic.topic.as_str(), data.partition_index);
                match check(data.error_code, || partition.to_string(), None) {
                    Ok(()) => records.extend(self.take_batches(partition, data)?),
                    Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                        let Some(reset) = self.options.reset else {
                            return Err(error);
                        };
                        logging::warn!(%partition, ?reset, "the offset is out of the log's range");
                        self.assign(partition, reset).await?;
                    }
                    Err(error) if error.is_retriable() => {
                        self.client.forget(&partition.topic);
                        if let Some(offset) = self.position(&partition) {
                            self.failures.note(&partition, offset, &error);
                        }
                        failed = Some(error);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(failed)
    }

    fn take_batches(
        &mut self,
        partition: TopicPartition,
        data: PartitionData,
    ) -> Result<Option<Fetched>, ClientError> {
        let Some(position) = self.positions.get_mut(&partition) else {
            return Ok(None);
        };
        let (offset, mut batches) = (*position, Vec::new());
        let mut aborted = Aborted::new(data.aborted_transactions.unwrap_or_default());
        for batch in BatchIter::new(data.records.unwrap_or_default()) {
            let verified = batch.and_then(|(_, bytes)| Ok((parse_verified(&bytes)?, bytes)));
            let (header, bytes) = match verified {
                Ok(batch) => batch,
                // Brokers may truncate the last batch at the response's byte limit.
                Err(BatchError::Truncated { .. }) => break,
                // Return the valid batches first. The next fetch starts at this batch and reports
                // it.
                Err(_) if *position > offset => break,
                Err(error @ BatchError::Crc { .. }) => {
                    return Err(ClientError::Invalid {
                        what: partition.to_string(),
                        reason: format!("the batch at offset {offset} is corrupt: {error}"),
                    });
                }
                Err(error) => return Err(ClientError::of_batch(&partition, error)),
            };
            let is_aborted = aborted.has(&header);
            if header.next_offset() <= *position {
                continue;
            }
            if header.base_offset > *position || header.records_count <= header.last_offset_delta {
                self.compacted.insert(partition.clone());
            }
            *position = header.next_offset();
            if !header.is_control() && !is_aborted {
                batches.push((header, bytes));
            }
        }
        let end = match self.options.reads_committed {
            true => data.last_stable_offset,
            false => data.high_watermark,
        };
        let withholds_records = *position == offset && offset < end;
        self.failures.note_answer(&partition, withholds_records);
        Ok(Some(Fetched {
            partition,
            offset,
            batches,
        }))
    }

    async fn offset_at(
        &mut self,
        partition: &TopicPartition,
        timestamp: i64,
    ) -> Result<i64, ClientError> {
        let (topic, committed) = (&partition.topic, self.options.reads_committed);
        let only = partition.partition..partition.partition.saturating_add(1);
        let offsets = self.client.list_offsets(topic, only, timestamp, committed);
        Ok(offsets.await?.pop().unwrap_or(NO_OFFSET))
    }
}

/// Tracks the aborted transactions in one partition's fetch response.
pub struct Aborted {
    /// The aborted transactions not yet reached, in descending order of first offset.
    ahead: Vec<AbortedTransaction>,
    /// The producers that are in an aborted transaction at the current offset.
    producers: BTreeSet<i64>,
}

impl Aborted {
    pub fn new(mut ahead: Vec<AbortedTransaction>) -> Aborted {
        ahead.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        Aborted {
            ahead,
            producers: BTreeSet::new(),
        }
    }

    /// Whether the batch belongs to an aborted transaction. Call this for every batch, in order.
    pub fn has(&mut self, batch: &BatchHeader) -> bool {
        while let Some(begun) = self
            .ahead
            .pop_if(|next| next.first_offset <= batch.last_offset())
        {
            self.producers.insert(begun.producer_id.0);
        }
        if batch.is_control() {
            self.producers.remove(&batch.producer_id);
        }
        batch.is_transactional() && self.producers.contains(&batch.producer_id)
    }
}

fn add_partition(
    topics: &mut Vec<FetchTopic>,
    partition: &TopicPartition,
    offset: i64,
    bytes_max: i32,
) {
    let asked = FetchPartition::default()
        .with_partition(partition.partition)
        .with_current_leader_epoch(-1)
        .with_fetch_offset(offset)
        .with_log_start_offset(-1)
        .with_partition_max_bytes(bytes_max);
    match topics.last_mut() {
        Some(last) if last.topic.as_str() == partition.topic => last.partitions.push(asked),
        _ => topics.push(
            FetchTopic::default()
                .with_topic(name_of(&partition.topic))
                .with_partitions(vec![asked]),
        ),
    }
}
