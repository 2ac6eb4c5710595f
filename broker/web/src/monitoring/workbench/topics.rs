//! The configs and records of a topic, new topics, and the offsets of groups.

use std::ops::ControlFlow;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{
    ClientError, Consumer, ConsumerOptions, Fetched, Producer, ProducerOptions, ProducerRecord,
    StartOffset, TopicPartition,
};
use streamgauge_cluster::controller::decide::check_topic_name;
use streamgauge_node::services::records::ShownRecord;
use streamgauge_operations::offsets::{self, Reset};
use streamgauge_process::clock;

use super::super::{Answer, Problem, audit, json, schemas};
use super::call::{Call, Failure, OPERATION_TIME_MAX};

const RECORDS_MAX: usize = 100;
/// The most fetches for them. Aborted transactions can fill some.
const FETCHES_MAX: usize = 50;

/// `GET /api/topics/TOPIC/configs`
pub(super) async fn configs(call: &Call) -> Result<Answer, Failure> {
    let configs = call
        .client()
        .await?
        .describe_topic_configs(call.name())
        .await?
        .into_iter();
    let configs =
        configs.map(|it| json!({ "name": it.name, "value": it.value, "is_own": it.is_own }));
    Ok(json(&json!({ "configs": Vec::from_iter(configs) }))?)
}

/// `GET /api/topics/TOPIC/records?partition=&offset=` or `?time=`: the first records from there on.
pub(super) async fn records(call: &Call) -> Result<Answer, Failure> {
    let (topic, question) = (call.name(), &call.question);
    let start = match (
        question.number("offset")?,
        question.time("time", clock::now_ms())?,
    ) {
        (Some(offset @ 0..), None) => StartOffset::At(offset),
        (None, Some(time)) => StartOffset::Time(time),
        _ => return Err(Problem::bad_request("give either an offset or a time").into()),
    };
    let (only, mut client) = (question.number("partition")?, call.client().await?);
    let mut partitions = Vec::from_iter(client.describe_topic(topic).await?.partitions.into_keys());
    partitions.retain(|it| only.is_none_or(|only| only == i64::from(*it)));
    if partitions.is_empty() {
        return Err(Problem::not_found(format!("topic '{topic}' has no such partition")).into());
    }
    let options = ConsumerOptions {
        partition_bytes_max: 256 << 10,
        reset: Some(StartOffset::Earliest),
        reads_committed: true,
        ..ConsumerOptions::default()
    };
    let (mut consumer, mut shown) = (Consumer::new(client, options), Vec::new());
    for index in partitions {
        let partition = TopicPartition::new(topic, index);
        shown.extend(first_records(&mut consumer, partition, start).await?);
        if only.is_none() {
            shown.sort_by_key(|record| record.time_ms);
        }
        shown.truncate(RECORDS_MAX);
    }
    schemas::show_as_json(&call.broker, topic, &mut shown).await;
    Ok(json(&json!({ "records": shown }))?)
}

async fn first_records(
    consumer: &mut Consumer,
    partition: TopicPartition,
    start: StartOffset,
) -> Result<Vec<ShownRecord>, Failure> {
    let (end, mut shown) = (consumer.end_offset(&partition).await?, Vec::new());
    consumer.unassign_all();
    consumer.assign(partition.clone(), start).await?;
    for _ in 0..FETCHES_MAX {
        if shown.len() >= RECORDS_MAX || consumer.position(&partition) >= Some(end) {
            break;
        }
        for fetched in consumer.poll_batches(Duration::ZERO).await? {
            let more = tokio::task::spawn_blocking(move || show(&fetched)).await;
            shown.extend(more.map_err(|error| Problem::unavailable(error.to_string()))??);
        }
    }
    Ok(shown)
}

fn show(fetched: &Fetched) -> Result<Vec<ShownRecord>, ClientError> {
    let mut shown = Vec::new();
    let _ = fetched.visit(|_, record| {
        shown.push(ShownRecord::new(fetched.partition.partition, record));
        Ok(match shown.len() < RECORDS_MAX {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })
    })?;
    Ok(shown)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    key: Option<String>,
    value: String,
}

/// `POST /api/topics/TOPIC/records`
pub(super) async fn produce(call: &Call) -> Result<Answer, Failure> {
    call.check_ingest()?;
    let (Record { key, value }, mut client) = (call.body()?, call.client().await?);
    // A producer would wait for an unknown topic.
    client.describe_topic(call.name()).await?;
    let options = ProducerOptions {
        delivery_timeout: OPERATION_TIME_MAX,
        ..ProducerOptions::default()
    };
    let record = ProducerRecord {
        topic: call.name(),
        timestamp: clock::now_ms(),
        key: key.as_deref().map(str::as_bytes),
        value: Some(value.as_bytes()),
        ..ProducerRecord::default()
    };
    let mut producer = Producer::new(client, options);
    producer.send(&record).await?;
    producer.flush().await?;
    // Readers of the audit need not be allowed to read the topic.
    audit(&call.broker, &call.caller, &call.question, &[]);
    Ok(json(&json!({ "done": "produced" }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToCreate {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    configs: std::collections::BTreeMap<String, String>,
}

/// `POST /api/topics`
pub(super) async fn create(call: &Call) -> Result<Answer, Failure> {
    let ToCreate {
        name,
        partitions,
        replication_factor,
        configs,
    } = call.body()?;
    // A very long name does not fit into Kafka's request.
    check_topic_name(&name).map_err(|refusal| Problem::bad_request(refusal.message))?;
    let topic = NewTopic {
        name,
        partitions,
        replication_factor,
        configs: configs.into_iter().collect(),
    };
    call.client().await?.create_topic(&topic, false).await?;
    call.audit();
    Ok(json(&json!({ "done": "created" }))?)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToReset {
    to: String,
    #[serde(default)]
    topics: Vec<String>,
    #[serde(default)]
    dry_run: bool,
}

/// `POST /api/groups/GROUP/offsets`
pub(super) async fn reset_offsets(call: &Call) -> Result<Answer, Failure> {
    let ToReset {
        to,
        topics,
        dry_run,
    } = call.body()?;
    let to =
        offsets::position(&to).map_err(|reason| Problem::bad_request(format!("to {reason}")))?;
    let reset = Reset {
        group: call.name(),
        to,
        topics: &topics,
        partition: None,
        dry_run,
    };
    let partitions = reset.run(call.client().await?).await?;
    if !dry_run {
        call.audit();
    }
    Ok(json(&json!({ "partitions": partitions }))?)
}
