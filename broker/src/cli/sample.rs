//! Reads the newest records of a job's sources, and runs the job over them in memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use streamgauge_batch::dry_run::{DryRun, Outcome};
use streamgauge_client::{ConsumedRecord, Consumer, ConsumerOptions, StartOffset};
use streamgauge_formats::decode::{DecodeError, Schemas, split_schema_id};
use streamgauge_formats::schema::SchemaText;
use streamgauge_logical_plan::declaration::Format;
use streamgauge_physical_plan::events::source_id;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::{BatchBuilder, Header};

use super::error::CommandError;
use super::{ConnectArgs, ask, decoding};

/// Limits on how much of each topic is read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    /// The number of newest records to read from a stream.
    pub records: u32,
    /// A table is read whole, unless a partition has more records than this.
    pub table_records_max: u32,
    /// Reading more bytes than this from one topic is an error.
    pub bytes_max: usize,
}

/// Records keyed by partition, or by [`source_id`] for the inputs of a job.
pub(super) type Records = BTreeMap<i32, VecDeque<ConsumedRecord>>;

/// The sampled source records for a dry run of a job.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub records: Records,
    /// True if only the end of a table was read, so that lookups miss more than they should.
    pub has_partial_table: bool,
}

/// Samples the sources of a plan, and adds the schemas of their records to `plan.schemas`.
pub(super) async fn read(
    connect: &ConnectArgs,
    plan: &Plan,
    bounds: Bounds,
) -> Result<Sample, CommandError> {
    Sampler::default()
        .read(connect, plan, bounds, |_| true)
        .await
}

/// Caches samples, so that a topic is read only once for the dry runs of several jobs.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// The results of `ends`, keyed by topic and record limit, up to `Bounds::bytes_max` in total.
    ends: BTreeMap<(String, u32), (Records, bool)>,
    bytes: usize,
}

impl Sampler {
    /// Like [`read`], but only for the source topics that `is_wanted` accepts.
    pub async fn read(
        &mut self,
        connect: &ConnectArgs,
        plan: &Plan,
        bounds: Bounds,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Sample, CommandError> {
        let mut sample = Sample::default();
        for (input, (source, time)) in plan.inputs().into_iter().enumerate() {
            if !is_wanted(&source.topic) {
                continue;
            }
            let is_table = time.is_none();
            let last = match is_table {
                true => bounds.table_records_max,
                false => bounds.records,
            };
            let key = (source.topic.clone(), last);
            let (mut records, is_whole) = match self.ends.get(&key) {
                Some(known) => known.clone(),
                None => {
                    let (read, bytes) =
                        ends(connect, &source.topic, last, bounds.bytes_max).await?;
                    if self.bytes + bytes <= bounds.bytes_max {
                        self.bytes += bytes;
                        self.ends.insert(key, read.clone());
                    }
                    read
                }
            };
            match is_table {
                true => sample.has_partial_table |= !is_whole,
                false => keep_newest(&mut records, last as usize),
            }
            // The keys of a changelog may have the format of its values.
            let of_values = plan
                .reads_as_changelog(&source.topic)
                .then_some(&source.format);
            let key_format = source.key_format.as_ref().or(of_values);
            let has_key_schemas = key_format.is_some_and(needs_schemas) || plan.decodes_keys(input);
            for (partition, records) in records {
                for record in &records {
                    if needs_schemas(&source.format) {
                        decoding::fetch_schema(record, &plan.schemas, connect).await?;
                    }
                    if has_key_schemas {
                        fetch_key_schema(record, &plan.schemas, connect).await?;
                    }
                }
                sample.records.insert(source_id(input, partition), records);
            }
        }
        Ok(sample)
    }
}

fn needs_schemas(format: &Format) -> bool {
    matches!(format, Format::Avro | Format::Protobuf)
}

/// Fetches the schema of a record's key into `schemas`, if the key has a schema id that is missing.
async fn fetch_key_schema(
    record: &ConsumedRecord,
    schemas: &Schemas,
    connect: &ConnectArgs,
) -> Result<(), CommandError> {
    let Some(Ok((id @ 1.., _))) = record.key.as_deref().map(split_schema_id) else {
        return Ok(());
    };
    if let Err(DecodeError::NeedsSchema { .. }) = schemas.get(id) {
        let (topic, partition, offset) =
            (ask::encoded(&record.topic), record.partition, record.offset);
        let target =
            format!("/api/topics/{topic}/schema?partition={partition}&offset={offset}&part=key");
        match ask::parse::<Option<SchemaText>>(&ask::get(connect, &target).await?)? {
            Some(text) => drop(schemas.add(id, &text)),
            None => schemas.insert_unknown(id),
        }
    }
    Ok(())
}

/// Reads the `last` records of each partition of a topic. Returns the records, whether they are the
/// whole topic, and their size in bytes.
async fn ends(
    connect: &ConnectArgs,
    topic: &str,
    last: u32,
    bytes_max: usize,
) -> Result<((Records, bool), usize), CommandError> {
    let options = ConsumerOptions {
        reset: Some(StartOffset::Earliest),
        reads_committed: true,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(connect.connect_briefly().await?, options);
    consumer.assign_topic(topic, StartOffset::Earliest).await?;
    let (mut ranges, mut is_whole) = (Vec::new(), true);
    for partition in consumer.assigned() {
        let end = consumer.end_offset(&partition).await?;
        let start = consumer.position(&partition).unwrap_or(0);
        is_whole &= end - start <= i64::from(last);
        ranges.push((partition, start.max(end - i64::from(last))..end));
    }
    let (mut records, mut bytes) = (Records::new(), 0);
    for (partition, range) in ranges {
        consumer.unassign_all();
        consumer
            .assign(partition.clone(), StartOffset::At(range.start))
            .await?;
        while consumer.position(&partition) < Some(range.end) {
            let read = consumer.poll(Duration::from_millis(500)).await?;
            for record in read
                .into_iter()
                .filter(|record| range.contains(&record.offset))
            {
                bytes += size_of_val(&record) + record.value.as_ref().map_or(0, Bytes::len);
                records
                    .entry(record.partition)
                    .or_default()
                    .push_back(record);
            }
            if bytes > bytes_max {
                return Err(CommandError::Refused(format!(
                    "that would take more than {} MiB of topic '{topic}'",
                    bytes_max >> 20
                )));
            }
        }
    }
    Ok(((records, is_whole), bytes))
}

fn keep_newest(records: &mut Records, wanted: usize) {
    let count: usize = records.values().map(VecDeque::len).sum();
    for _ in wanted..count {
        let partitions = records.values_mut();
        let oldest = partitions
            .min_by_key(|records| records.front().map_or(i64::MAX, |first| first.timestamp));
        oldest.and_then(VecDeque::pop_front);
    }
}

/// Runs a job over the records in memory, and then closes all its windows.
pub(super) fn run(plan: &Plan, mut sources: Records) -> Result<Outcome, String> {
    let mut unread: Vec<i32> = sources.keys().copied().collect();
    let mut dry_run =
        DryRun::with_empty_windows(plan.clone(), &unread, streamgauge_process::clock::now_ms());
    while let Some(source) = dry_run.pick(&unread) {
        match sources.get_mut(&source).and_then(VecDeque::pop_front) {
            Some(record) => dry_run.add(source, &batch_of(&record)?)?,
            None => {
                dry_run.end(source)?;
                unread.retain(|other| *other != source);
            }
        }
    }
    dry_run.conclude()
}

pub(super) fn batch_of(record: &ConsumedRecord) -> Result<Bytes, String> {
    let headers: Vec<_> = record
        .headers
        .iter()
        .map(|header| Header {
            key: std::str::from_utf8(&header.key).unwrap_or_default(),
            value: header.value.as_deref(),
        })
        .collect();
    let mut builder = BatchBuilder::new().base_offset(record.offset);
    builder.push(
        record.timestamp,
        record.key.as_deref(),
        record.value.as_deref(),
        &headers,
    );
    builder.build().map_err(|error| error.to_string())
}
