//! `job test` and `job explain`: show what a declaration would do, and change nothing.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use streamgauge_aggregator::check::compile;
use streamgauge_aggregator::combine::CombinerCounters;
use streamgauge_aggregator::declaration::{Clock, Declaration, Format};
use streamgauge_aggregator::flow::{source_id, split_source};
use streamgauge_aggregator::merge::Outputs;
use streamgauge_aggregator::plan::Plan;
use streamgauge_aggregator::trial::Trial;
use streamgauge_protocol::batch::{BatchBuilder, Header};

use super::apply::read_documents;
use super::error::CommandError;
use super::terminal::print;
use super::{ConnectArgs, decoding, life};
use crate::client::{ConsumedRecord, Consumer, ConsumerOptions, StartOffset};

/// The most that is read of one topic.
const SAMPLE_BYTES_MAX: usize = 512 << 20;

#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// A file, a directory of *.yaml files, or - for stdin; may be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    /// How many of the newest records of each source topic to take. Tables are read whole.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    last: u32,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// The topic that a job makes.
    #[arg(required_unless_present = "files", conflicts_with = "files")]
    topic: Option<String>,
    /// Declarations in place of a topic; this needs no broker.
    #[arg(short, long = "file", num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn explain(args: &ExplainArgs) -> Result<(), CommandError> {
    let declarations = match &args.topic {
        None => read_documents(&args.files)?.declarations,
        Some(topic) => {
            let text =
                life::declaration_of(&mut args.connect.connect_briefly().await?, topic).await?;
            let has_mistakes = |_| {
                CommandError::Refused(format!(
                    "the declaration has mistakes; see streamgauge job describe {topic}"
                ))
            };
            Declaration::parse_all(&text, topic).map_err(has_mistakes)?
        }
    };
    let mut plans = Vec::new();
    for job in &declarations {
        plans.push(match job.rules.len() {
            0 => streamgauge_aggregator::explain::explain(job, &plan_of(job)?),
            rules => format!(
                "judge {rules} rules on each result in {}\nwrite {}\n",
                job.from.topic, job.topic
            ),
        });
    }
    print(&plans.join("\n"))
}

fn plan_of(job: &Declaration) -> Result<Plan, CommandError> {
    compile(&job.topic, &job.text).map_err(CommandError::Refused)
}

pub(super) async fn test(args: &TestArgs) -> Result<(), CommandError> {
    for mut job in read_documents(&args.files)?.declarations {
        if !job.rules.is_empty() {
            eprintln!(
                "{}: has rules; try them with streamgauge alert test",
                job.topic
            );
            continue;
        }
        // A job would have read each record at about the time of its timestamp.
        job.time.clock = job.time.clock.and(Some(Clock::Append));
        let plan = Plan::compile(&job).map_err(|_| CommandError::Told)?;
        let mut sources = BTreeMap::new();
        for (input, (source, time)) in plan.inputs().into_iter().enumerate() {
            let last = time.map(|_| args.last);
            for (partition, records) in newest(&args.connect, &source.topic, last).await? {
                for record in records
                    .iter()
                    .filter(|_| matches!(source.format, Format::Avro | Format::Protobuf))
                {
                    decoding::fetch_schema(record, &plan.schemas, &args.connect).await?;
                }
                sources.insert(source_id(input, partition), records);
            }
        }
        let (outputs, counters) = run(&plan, sources).map_err(CommandError::Refused)?;
        for value in outputs
            .results
            .iter()
            .filter_map(|result| result.value.as_deref())
        {
            print(&format!("{}\n", String::from_utf8_lossy(value)))?;
        }
        sum_up(&plan, &outputs, &counters);
    }
    Ok(())
}

type Records = BTreeMap<i32, VecDeque<ConsumedRecord>>;

/// The `last` records of a topic, or all of them, by partition.
async fn newest(
    connect: &ConnectArgs,
    topic: &str,
    last: Option<u32>,
) -> Result<Records, CommandError> {
    let options = ConsumerOptions {
        reset: Some(StartOffset::Earliest),
        reads_committed: true,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(connect.connect_briefly().await?, options);
    consumer.assign_topic(topic, StartOffset::Earliest).await?;
    let mut ranges = Vec::new();
    for partition in consumer.assigned() {
        let end = consumer.end_offset(&partition).await?;
        let start = consumer.position(&partition).unwrap_or(0);
        ranges.push((
            partition,
            start.max(last.map_or(0, |last| end - i64::from(last)))..end,
        ));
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
            if bytes > SAMPLE_BYTES_MAX {
                return Err(CommandError::Refused(format!(
                    "that would take more than 512 MiB of topic '{topic}'"
                )));
            }
        }
    }
    let count: usize = records.values().map(VecDeque::len).sum();
    for _ in last.map_or(count, |last| last as usize)..count {
        let partitions = records.values_mut();
        let oldest = partitions
            .min_by_key(|records| records.front().map_or(i64::MAX, |first| first.timestamp));
        oldest.and_then(VecDeque::pop_front);
    }
    Ok(records)
}

fn run(plan: &Plan, mut sources: Records) -> Result<(Outputs, CombinerCounters), String> {
    let mut unread: Vec<i32> = sources.keys().copied().collect();
    let mut trial = Trial::new(plan.clone(), &unread, crate::clock::now_ms());
    while let Some(source) = trial.pick(&unread) {
        match sources.get_mut(&source).and_then(VecDeque::pop_front) {
            Some(record) => trial.add(source, &batch_of(&record)?)?,
            None => {
                trial.end(source)?;
                unread.retain(|other| *other != source);
            }
        }
    }
    trial.finish()
}

fn batch_of(record: &ConsumedRecord) -> Result<Bytes, String> {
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

/// Says on stderr what became of the records.
fn sum_up(plan: &Plan, outputs: &Outputs, counters: &CombinerCounters) {
    let bad = counters.bad.iter();
    let mut reasons: BTreeMap<&str, _> = bad
        .map(|(reason, bad)| {
            (
                &**reason,
                (bad.count, bad.latest.source_partition, bad.latest.offset),
            )
        })
        .collect();
    for dead in outputs
        .dead_letters
        .iter()
        .filter(|dead| dead.is_from_merge)
    {
        let record = &dead.letter.record;
        reasons
            .entry(&dead.letter.reason)
            .or_insert((0, record.source_partition, record.offset))
            .0 += 1;
    }
    eprintln!(
        "{}: {} results of {} records; {} left out by where, {} late, {} unreadable",
        plan.topic,
        outputs.results.len(),
        counters.records_in,
        counters.filtered,
        outputs.late.len(),
        reasons.values().map(|(count, ..)| count).sum::<u64>()
    );
    for (reason, (count, source, offset)) in reasons {
        let (input, partition) = split_source(source);
        eprintln!(
            "  {reason} ({count}), such as offset {offset} of {}-{partition}",
            plan.source_topics()[input]
        );
    }
}
