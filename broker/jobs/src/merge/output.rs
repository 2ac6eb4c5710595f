//! Appends a merger's outputs to the derived topic and its side topics, each output exactly once.
//!
//! Every internal partition has a producer id of its own for each kind of output. So each pair of
//! producer id and partition has one writer, although late topics may have fewer partitions than
//! the job, and late records and dead letters may share a topic. An output's sequence is the number
//! of outputs before it, modulo 2^31. That depends on the internal log alone.
//!
//! A partition accepts any first sequence from an unknown producer. So the first batch is sent
//! alone, and later ones wait until it is committed: if two were in flight and the first were lost,
//! the partition would accept the second in its place. From then on, under any leader, the
//! partition rejects gaps and outputs that another broker has already written.
//!
//! A partition for late records or dead letters may lack some outputs, because the declaration
//! named another topic or none at the time, or because they went to another partition before the
//! topic grew. The partition would reject the sequence gap, so the job continues there with a
//! producer id of the next *generation*, which is new to the partition.
//!
//! A late record or dead letter is the source's record, with key, value, timestamp and headers as
//! they were. These headers follow:
//!
//! - `streamgauge.reason`: why the record is here;
//! - `streamgauge.source.topic`, `.partition`, `.offset`: where the record came from;
//! - `streamgauge.event.time`, `.window.start`, `.window.end`, `.watermark` (late records only):
//!   milliseconds since the epoch, as text.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_cluster::cluster::job_versions::OUTPUT_KINDS;
use streamgauge_formats::decode::Row;
use streamgauge_physical_plan::events::split_source;
use streamgauge_protocol::batch::{BatchBuilder, BatchIter, Header};
use streamgauge_protocol::compression::Compression;
use streamgauge_stream::merge::{ExchangeBatch, LateRecord, Merger, Outputs};
use tokio::time::Instant;

use super::exchange::{Exchange, ExchangeLogs};
use crate::error::JobError;
use crate::partitions::log::{JobLog, LogError};
use crate::source::schemas::ResultSchema;
use crate::state::internal::CheckpointMeta;

/// A batch of outputs is closed at this size.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// The uncompressed size limit of a compressed batch. Readers decompress a batch of this size
/// without reserving memory.
const COMPRESSED_BATCH_BYTES_MAX: usize = 120 * 1024;
/// The merger pauses while this many bytes of outputs are unacknowledged.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
const READ_BYTES_MAX: usize = 1 << 20;
/// How long after an append a partition is sure to remember the producer; see
/// `producer.id.expiration.ms`.
const KNOWN_FOR: Duration = Duration::from_secs(60);

/// The producer id for one kind of output of an internal partition, taken from the job's block.
pub fn producer_id(first: i64, internal_partition: i32, kind: usize) -> i64 {
    first + i64::from(internal_partition) * OUTPUT_KINDS as i64 + kind as i64
}

/// The distance between a producer id's generations. Ids are allocated from 0, and never reach it.
const GENERATION_STEP: i64 = 1 << 47;

/// Strips the generation from a producer id, leaving the id that the cluster allocated.
pub fn without_generation(producer_id: i64) -> i64 {
    producer_id % GENERATION_STEP
}

fn of_generation(producer_id: i64, generation: u16) -> i64 {
    producer_id + i64::from(generation) * GENERATION_STEP
}

/// The logs that one kind of output of one internal partition goes to.
#[derive(Clone)]
pub struct OutputLogs {
    pub target: Arc<dyn JobLog>,
    /// Logs that may hold earlier outputs, from before the topic got more partitions.
    pub others: Vec<Arc<dyn JobLog>>,
}

/// Orders an internal partition's output logs by *place* (their index): the first result log, late
/// records, dead letters, then the other result logs. A task uses one producer id for all its
/// derived partitions. Only the last stage has results.
pub fn output_logs(
    results: &[Arc<dyn JobLog>],
    late: Option<OutputLogs>,
    dead_letters: Option<OutputLogs>,
) -> Vec<Option<OutputLogs>> {
    let mut results = results.iter().map(|log| {
        Some(OutputLogs {
            target: Arc::clone(log),
            others: Vec::new(),
        })
    });
    let first = [results.next().flatten(), late, dead_letters];
    first.into_iter().chain(results).collect()
}

/// The number of a merger's outputs so far, in the order of [`output_logs`].
pub fn output_counts(merger: &Merger) -> Vec<u64> {
    let mut counts = merger.sequences().to_vec();
    counts.splice(
        1..1,
        [merger.counters().late, merger.counters().dead_letters],
    );
    counts
}

fn kind_of(place: usize) -> usize {
    if place < OUTPUT_KINDS { place } else { 0 }
}

fn place_of_result(target: usize) -> usize {
    if target == 0 {
        0
    } else {
        OUTPUT_KINDS - 1 + target
    }
}

/// Writes the outputs of one internal partition.
pub struct OutputWriter {
    /// The output logs, in the order of [`output_logs`]. With `None`, outputs are only counted.
    targets: Vec<Option<Target>>,
    generations: [u16; OUTPUT_KINDS],
    source_topics: Vec<String>,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<Sent, LogError>>>,
    /// The size of all unacknowledged batches, including those queued behind a first batch.
    in_flight_bytes: usize,
    /// The number of batches that have been committed.
    answered: i64,
    schema: Option<ResultSchema>,
    exchange: Exchange,
    /// The codec and the level of each kind of output.
    pub(super) compression: [(Compression, Option<i32>); OUTPUT_KINDS],
}

struct Target {
    log: Arc<dyn JobLog>,
    producer_id: i64,
    /// The number of outputs that the log has or that were sent to it.
    sent: u64,
    builder: BatchBuilder,
    /// When the log last acknowledged a batch, and so certainly had the producer's state.
    known_at: Option<Instant>,
    /// The number of batches in flight.
    batches: usize,
    /// Batches queued until the log has state for the producer.
    waiting: VecDeque<Bytes>,
}

/// A batch that was sent.
struct Sent {
    to: Destination,
    bytes: usize,
}

enum Destination {
    Place(usize),
    Exchange { receiver: i32, offset: i64 },
}

impl OutputWriter {
    /// Opens the writer, after finding out how many outputs each log already has. `logs` comes from
    /// [`output_logs`], and `counts` from [`output_counts`] at the checkpoint.
    pub async fn open(
        logs: Vec<Option<OutputLogs>>,
        first_producer_id: i64,
        internal_partition: i32,
        source_topics: Vec<String>,
        counts: Vec<u64>,
        checkpoint: Option<&CheckpointMeta>,
    ) -> Result<OutputWriter, JobError> {
        let mut targets: Vec<_> = logs.iter().map(|_| None).collect();
        let mut generations = [0; OUTPUT_KINDS];
        let known = checkpoint.map(|checkpoint| &checkpoint.output_generations);
        for (generation, known) in generations.iter_mut().zip(known.into_iter().flatten()) {
            *generation = *known;
        }
        let output_ends = checkpoint.map_or(&[][..], |checkpoint| &checkpoint.output_ends);
        for (place, (logs, count)) in logs.into_iter().zip(counts).enumerate() {
            let Some(OutputLogs {
                target: log,
                others,
            }) = logs
            else {
                continue;
            };
            let kind = kind_of(place);
            let may_have_gaps = kind > 0;
            let mut sent_before = count;
            if may_have_gaps {
                let id = producer_id(first_producer_id, internal_partition, kind);
                let from = generations[kind];
                (generations[kind], sent_before) =
                    find_generation(&log, &others, id, from, count).await?;
            }
            let first_producer_id = of_generation(first_producer_id, generations[kind]);
            let producer_id = producer_id(first_producer_id, internal_partition, kind);
            let mut last = log.last_sequence(producer_id).await?;
            if last.is_none() {
                let from = output_ends.get(place).copied().flatten().unwrap_or(0);
                last = find_last_sequence(&log, producer_id, from).await?;
                // Ignore an old sequence: a partition that has expired the producer accepts a gap.
                last = last.filter(|last| !may_have_gaps || count_after(count, *last).is_some());
            }
            if kind == 0 {
                // Catch up, so that [`OutputWriter::results_end`] covers all results that the
                // leader has counted.
                log.catch_up().await?;
            }
            let sent = last.map_or(Some(count), |last| count_after(count, last));
            let lost = || {
                // Retry, since the response may also have come from a deposed leader.
                JobError::Retry(format!(
                    "the partition of producer {producer_id} ends before output {count}, which a checkpoint says was committed: it has lost records"
                ))
            };
            let sent = sent.ok_or_else(lost)?.max(sent_before);
            targets[place] = Some(Target {
                log,
                producer_id,
                sent,
                builder: BatchBuilder::new(),
                known_at: None,
                batches: 0,
                waiting: VecDeque::new(),
            });
        }
        Ok(OutputWriter {
            targets,
            generations,
            source_topics,
            in_flight: FuturesOrdered::new(),
            in_flight_bytes: 0,
            answered: 0,
            schema: None,
            exchange: Exchange::default(),
            compression: [(Compression::None, None); OUTPUT_KINDS],
        })
    }

    /// Sets the schema with which results are written in Avro, if any.
    pub(super) fn with_schema(self, schema: Option<ResultSchema>) -> OutputWriter {
        OutputWriter { schema, ..self }
    }

    pub(super) fn with_exchange(self, logs: ExchangeLogs) -> OutputWriter {
        let exchange = Exchange::new(logs);
        OutputWriter { exchange, ..self }
    }

    /// Sends rows to a later stage. They count as outputs until they are committed.
    pub(super) fn send_exchange(
        &mut self,
        batch: &ExchangeBatch,
        result_bytes_max: usize,
        now_ms: i64,
    ) -> Result<(), JobError> {
        let receiver = batch.internal_partition;
        for (bytes, answer) in self.exchange.append(batch, result_bytes_max, now_ms)? {
            self.in_flight_bytes += bytes;
            self.in_flight.push_back(Box::pin(async move {
                let offset = answer.await?;
                let to = Destination::Exchange { receiver, offset };
                Ok(Sent { to, bytes })
            }));
        }
        Ok(())
    }

    /// Sends the outputs, skipping those that the logs already have.
    pub fn send(&mut self, outputs: Outputs) -> Result<(), JobError> {
        let mut row = Row::new();
        // Reserve the batch's capacity at once, to avoid copying it as it grows.
        if let [Some(only), _, _] = &mut self.targets[..] {
            let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
            let sizes = outputs
                .results
                .iter()
                .map(|result| length(&result.key) + length(&result.value) + 16);
            only.builder
                .reserve(sizes.sum::<usize>().min(2 * BATCH_BYTES_MAX));
        }
        for result in &outputs.results {
            let encoded = self.schema.as_ref().zip(result.value.as_deref());
            let encoded =
                encoded.map(|(schema, json)| schema.avro.encode(schema.id, json, &mut row));
            let encoded = encoded.transpose().map_err(|reason| {
                JobError::Permanent(format!("a result cannot be written in Avro: {reason}"))
            })?;
            self.add(place_of_result(result.target), result.sequence, |builder| {
                // The header names were valid UTF-8 when the job read them.
                let headers = result.headers.iter().map(|(name, value)| Header {
                    key: std::str::from_utf8(name).unwrap_or_default(),
                    value: value.as_deref(),
                });
                builder.push(
                    result.timestamp,
                    result.key.as_deref(),
                    encoded.as_deref().or(result.value.as_deref()),
                    &headers.collect::<Vec<_>>(),
                );
            })?;
        }
        let source_topics = std::mem::take(&mut self.source_topics);
        for late in &outputs.late {
            self.add(1, late.sequence, |builder| {
                push_source_record(builder, &source_topics, &late.record, &late_headers(late));
            })?;
        }
        for dead in &outputs.dead_letters {
            let reason = [("streamgauge.reason", dead.letter.reason.clone())];
            self.add(2, dead.sequence, |builder| {
                push_source_record(builder, &source_topics, &dead.letter.record, &reason);
            })?;
        }
        self.source_topics = source_topics;
        for place in 0..self.targets.len() {
            self.close_batch(place)?;
        }
        Ok(())
    }

    /// Counts the results as written without sending them. The log accepts any sequence for the
    /// first result after them.
    pub(super) fn skip_results(&mut self, outputs: &mut Outputs) {
        for result in outputs.results.drain(..) {
            if let Some(Some(target)) = self.targets.get_mut(place_of_result(result.target)) {
                target.sent = target.sent.max(result.sequence + 1);
            }
        }
    }

    /// True while too many bytes are unacknowledged for more outputs to be produced.
    pub fn is_full(&self) -> bool {
        self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
    }

    pub fn is_drained(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// The number of committed batches, and the number in flight.
    pub fn batches(&self) -> (i64, usize) {
        (self.answered, self.in_flight.len())
    }

    /// Waits for the next acknowledgement. Poll this only while a batch is in flight.
    pub async fn next_answer(&mut self) -> Result<(), JobError> {
        if let Some(answer) = self.in_flight.next().await {
            let sent =
                answer.map_err(|error| JobError::retry("outputs cannot be appended", error))?;
            self.in_flight_bytes = self.in_flight_bytes.saturating_sub(sent.bytes);
            self.answered += 1;
            let place = match sent.to {
                Destination::Place(place) => place,
                Destination::Exchange { receiver, offset } => {
                    return self.exchange.note_committed(receiver, offset);
                }
            };
            if let Some(target) = self.targets[place].as_mut() {
                target.batches -= 1;
                target.known_at = Some(Instant::now());
            }
            self.send_waiting(place);
        }
        Ok(())
    }

    /// The end offset of the results in a target's log, or `None` while any output is in flight.
    pub fn results_end(&self, target: usize) -> Option<i64> {
        let target = self.targets.get(place_of_result(target))?.as_ref()?;
        let end = target.log.appended_end().max(target.log.high_watermark());
        self.is_drained().then_some(end)
    }

    /// Waits until all sent batches are acknowledged.
    pub async fn drain(&mut self) -> Result<(), JobError> {
        while !self.is_drained() {
            self.next_answer().await?;
        }
        Ok(())
    }

    /// The value for [`crate::state::internal::CheckpointMeta::output_ends`]. All outputs must have
    /// been acknowledged.
    pub fn ends(&self) -> Vec<Option<i64>> {
        self.targets
            .iter()
            .map(|target| target.as_ref().map(|target| target.log.high_watermark()))
            .collect()
    }

    /// The value for [`CheckpointMeta::output_generations`].
    pub fn generations(&self) -> Vec<u16> {
        self.generations.to_vec()
    }

    fn add(
        &mut self,
        place: usize,
        sequence: u64,
        push: impl FnOnce(&mut BatchBuilder),
    ) -> Result<(), JobError> {
        let Some(target) = self.targets.get_mut(place).and_then(Option::as_mut) else {
            return Ok(());
        };
        let next = target.sent + target.builder.records_count() as u64;
        if sequence < next {
            return Ok(());
        }
        if sequence > next {
            return Err(JobError::Permanent(format!(
                "output {sequence} of producer {} would leave a gap after {next}: its partition has lost records",
                target.producer_id
            )));
        }
        if target.builder.records_count() == 0 {
            let builder = std::mem::take(&mut target.builder);
            target.builder = builder.producer(target.producer_id, 0, sequence_of(sequence));
        }
        push(&mut target.builder);
        let bytes_max = match self.compression[kind_of(place)] {
            (Compression::None, _) => BATCH_BYTES_MAX,
            _ => COMPRESSED_BATCH_BYTES_MAX,
        };
        if target.builder.size_in_bytes() >= bytes_max {
            self.close_batch(place)?;
        }
        Ok(())
    }

    fn close_batch(&mut self, place: usize) -> Result<(), JobError> {
        let Some(target) = self.targets.get_mut(place).and_then(Option::as_mut) else {
            return Ok(());
        };
        let records = target.builder.records_count();
        if records == 0 {
            return Ok(());
        }
        let (codec, level) = self.compression[kind_of(place)];
        let batch = std::mem::take(&mut target.builder)
            .compression(codec)
            .compression_level(level)
            .build()
            .map_err(|error| JobError::retry("a batch of outputs cannot be written", error))?;
        target.sent += records as u64;
        self.in_flight_bytes += batch.len();
        target.waiting.push_back(batch);
        self.send_waiting(place);
        Ok(())
    }

    /// Sends waiting batches: all of them if the log knows the producer, otherwise one at a time.
    fn send_waiting(&mut self, place: usize) {
        let Some(target) = self.targets.get_mut(place).and_then(Option::as_mut) else {
            return;
        };
        let is_known = target.known_at.is_some_and(|at| at.elapsed() < KNOWN_FOR);
        while (is_known || target.batches == 0)
            && let Some(batch) = target.waiting.pop_front()
        {
            let bytes = batch.len();
            let answer = target.log.append(batch);
            target.batches += 1;
            self.in_flight.push_back(Box::pin(async move {
                let to = Destination::Place(place);
                answer.await.map(|_| Sent { to, bytes })
            }));
        }
    }
}

/// The sequence of the output that has `count` outputs before it.
fn sequence_of(count: u64) -> i32 {
    (count & 0x7fff_ffff) as i32
}

/// The number of outputs in a log whose last output has `last_sequence`. Sequences wrap around, so
/// this is the smallest matching count that is not below `at_least`. Returns `None` if that is 2^30
/// or more ahead, which means that the log has fewer than `at_least` outputs.
fn count_after(at_least: u64, last_sequence: i32) -> Option<u64> {
    let next = (i64::from(last_sequence) + 1) as u64 & 0x7fff_ffff;
    let more = next.wrapping_sub(at_least) & 0x7fff_ffff;
    (more < 1 << 30).then_some(at_least + more)
}

/// Finds a generation of `producer_id`, starting at `from`, with which `log` accepts the output
/// after the first `count`. Skips one that any of `others` would refuse, unless some log has the
/// latest output under it. Also returns how many outputs `log` and `others` have.
async fn find_generation(
    log: &Arc<dyn JobLog>,
    others: &[Arc<dyn JobLog>],
    producer_id: i64,
    from: u16,
    count: u64,
) -> Result<(u16, u64), JobError> {
    let mut sent = count;
    for generation in from..=u16::MAX {
        let producer_id = of_generation(producer_id, generation);
        let mut has_old = false;
        let mut has_latest = false;
        let mut refuses = false;
        for log in others.iter().chain([log]) {
            // Catch up first, so that the sequence does not come from a deposed leader.
            log.catch_up().await?;
            let last = log.last_sequence(producer_id).await?;
            let there = last.and_then(|last| count_after(count, last));
            sent = sent.max(there.unwrap_or(0));
            has_latest |= there.is_some();
            // The target log comes last, so its value remains after the loop.
            refuses = last.is_some() && there.is_none();
            has_old |= refuses;
        }
        if !refuses && (has_latest || !has_old) {
            return Ok((generation, sent));
        }
    }
    Err(JobError::Permanent(
        "the topics for late records and dead letters were changed too often".to_owned(),
    ))
}

/// Scans a log from offset `from` for a producer's last sequence number.
async fn find_last_sequence(
    log: &Arc<dyn JobLog>,
    producer_id: i64,
    from: i64,
) -> Result<Option<i32>, JobError> {
    log.catch_up().await?;
    let end = log.high_watermark();
    let mut offset = from.max(log.start_offset());
    let mut last = None;
    while offset < end {
        let chunk = log.read(offset, READ_BYTES_MAX).await?;
        for slice in &chunk.slices {
            for batch in BatchIter::new(slice.clone()) {
                let (header, _) =
                    batch.map_err(|error| JobError::retry("outputs cannot be read", error))?;
                if header.producer_id == producer_id && header.has_producer_id() {
                    last = Some(header.last_sequence());
                }
            }
        }
        if chunk.next_offset <= offset {
            break;
        }
        offset = chunk.next_offset;
        tokio::task::yield_now().await;
    }
    Ok(last)
}

fn late_headers(late: &LateRecord) -> [(&'static str, String); 5] {
    [
        (
            "streamgauge.reason",
            "late: its window had closed".to_owned(),
        ),
        ("streamgauge.event.time", late.event_time.to_string()),
        ("streamgauge.window.start", late.window.start().to_string()),
        ("streamgauge.window.end", late.window.end().to_string()),
        ("streamgauge.watermark", late.watermark.to_string()),
    ]
}

/// Adds the source's record as it was, with headers that say where it came from and why it is here.
fn push_source_record(
    builder: &mut BatchBuilder,
    source_topics: &[String],
    record: &SourceRecord,
    reasons: &[(&str, String)],
) {
    let (input, partition) = split_source(record.source_partition);
    let source_topic = source_topics.get(input).map_or("", String::as_str);
    let partition = partition.to_string();
    let offset = record.offset.to_string();
    // Header names are UTF-8 by Kafka's rules. An invalid one is repaired, because its record would
    // be lost otherwise.
    let names: Vec<_> = record
        .headers
        .iter()
        .map(|(name, _)| String::from_utf8_lossy(name))
        .collect();
    let mut headers: Vec<Header<'_>> = Vec::with_capacity(names.len() + reasons.len() + 3);
    for (name, (_, value)) in names.iter().zip(&record.headers) {
        headers.push(Header {
            key: name,
            value: value.as_deref(),
        });
    }
    for (name, text) in reasons {
        headers.push(text_header(name, text));
    }
    headers.push(text_header("streamgauge.source.topic", source_topic));
    headers.push(text_header("streamgauge.source.partition", &partition));
    headers.push(text_header("streamgauge.source.offset", &offset));
    builder.push(
        record.timestamp,
        record.key.as_ref().map(Bytes::as_ref),
        record.value.as_ref().map(Bytes::as_ref),
        &headers,
    );
}

fn text_header<'a>(key: &'a str, text: &'a str) -> Header<'a> {
    Header {
        key,
        value: Some(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_stream::merge::ResultRecord;

    use super::*;
    use crate::test_util::memory::{MemoryCluster, MemoryLog};

    fn results(sequences: std::ops::Range<u64>) -> Outputs {
        let result = |sequence: u64| ResultRecord {
            key: Some(Bytes::from_static(b"k")),
            headers: Vec::new(),
            target: 0,
            value: Some(Bytes::from(sequence.to_string())),
            timestamp: 1,
            sequence,
        };
        Outputs {
            results: sequences.map(result).collect(),
            ..Outputs::default()
        }
    }

    async fn writer(log: &MemoryLog) -> OutputWriter {
        let target: Arc<dyn JobLog> = Arc::new(log.clone());
        let others = Vec::new();
        let logs = [Some(OutputLogs { target, others }), None, None];
        let counters = vec![0; OUTPUT_KINDS];
        OutputWriter::open(logs.to_vec(), 7, 0, Vec::new(), counters, None)
            .await
            .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn what_follows_a_first_batch_that_is_lost_is_not_taken_in_its_place() {
        let cluster = MemoryCluster::new();
        cluster.create("derived", 1, None);
        let log = cluster.partition("derived", 0);
        let mut outputs = writer(&log).await;
        cluster.crash.arm_failure(1);
        for sequence in 0..3 {
            outputs.send(results(sequence..sequence + 1)).unwrap();
        }
        assert!(outputs.drain().await.is_err());
        assert_eq!(log.high_watermark(), 0);

        let mut outputs = writer(&log).await;
        for sequence in 0..5 {
            outputs.send(results(sequence..sequence + 1)).unwrap();
        }
        outputs.drain().await.unwrap();
        let values: Vec<_> = log
            .records()
            .into_iter()
            .map(|record| record.value.unwrap())
            .collect();
        assert_eq!(values, ["0", "1", "2", "3", "4"].map(Bytes::from));
    }

    #[tokio::test(start_paused = true)]
    async fn the_results_after_staged_ones_are_written_once_through_replays() {
        let cluster = MemoryCluster::new();
        cluster.create("derived", 1, None);
        let log = cluster.partition("derived", 0);
        for end in [3, 5, 6] {
            let (mut outputs, mut staged) = (writer(&log).await, results(0..3));
            outputs.skip_results(&mut staged);
            outputs.send(staged).unwrap();
            outputs.send(results(3..end)).unwrap();
            outputs.drain().await.unwrap();
        }
        let values = Vec::from_iter(log.records().into_iter().filter_map(|it| it.value));
        assert_eq!(values, ["3", "4", "5"].map(Bytes::from));
    }

    #[test]
    fn the_count_is_found_from_the_sequence_beyond_its_wrap() {
        const WRAP: u64 = 1 << 31;
        for (at_least, count) in [
            (0, 1),
            (5, 5),
            (5, 9),
            (WRAP - 3, WRAP),
            (WRAP - 3, WRAP + 4),
            (3 * WRAP + 1, 3 * WRAP + 1),
            (3 * WRAP + WRAP / 2 + 1, 4 * WRAP),
        ] {
            let last = sequence_of(count - 1);
            assert_eq!(
                count_after(at_least, last),
                Some(count),
                "{at_least} {count}"
            );
        }
        assert_eq!(count_after(5, 2), None);
    }
}
