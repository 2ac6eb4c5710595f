//! Writes a local topic to the source exactly once.
//!
//! Each transaction has records and the local offsets after them. After any error a new session
//! fences the old producer, and continues from the offsets that the source has committed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use streamgauge_client::admin::NewTopic;
use streamgauge_client::consumer::FirstRecords;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_client::transaction::TransactionalProducer;
use streamgauge_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, StartOffset, TopicPartition,
};
use streamgauge_process::ids;
use streamgauge_protocol::error::ErrorCode;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::board::{Failure, Report, Reporter};
use crate::link::{Error, Link, RETRY_BACKOFF};

const POLL_WAIT: Duration = Duration::from_millis(250);
/// Offsets expire on the source, so a quiet export commits them again.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(30);
/// Bounds the records of a transaction, for each local broker and before decompression.
const FETCH_BYTES_MAX: i32 = 1 << 20;
/// Bounds them after decompression.
const RECORD_BYTES_MAX: usize = 8 << 20;

pub async fn run(link: &Link, topic: &str, topic_id: Uuid) {
    let reporter = link.board.reporter();
    loop {
        let Err(error) = session(link, topic, topic_id, &reporter).await;
        reporter.fail(Failure::of_topic(
            topic,
            format!("the export fails: {error}"),
        ));
        sleep(2 * RETRY_BACKOFF).await;
    }
}

async fn session(
    link: &Link,
    topic: &str,
    topic_id: Uuid,
    reporter: &Reporter,
) -> Result<Infallible, Error> {
    let handle = link.node.topics.by_id(topic_id).ok_or("it was deleted")?;
    let partitions = handle.partition_count();
    // The source may have to create the topics of its coordinators first.
    let operation_timeout = Duration::from_secs(15);
    let mut source = Client::connect(ClientOptions {
        operation_timeout,
        ..link.options()
    })
    .await?;
    let cluster_id = source
        .metadata(Some(&[]))
        .await?
        .cluster_id
        .unwrap_or_default();
    let is_loop = link.node.controller.read(|image| {
        let origin = image
            .mirror(topic_id)
            .map(|it| it.source_cluster_id.as_str());
        [Some(image.cluster_id()), origin].contains(&Some(cluster_id.as_str()))
    });
    if is_loop {
        return Err("its records come from that cluster; remove it from `export`".into());
    }
    let mut local = link.connect_locally().await?;
    prepare_target(&mut source, &mut local, topic, partitions).await?;
    let id = format!("streamgauge-export-{topic}-{}", ids::to_base64(topic_id));
    let mut producer = TransactionalProducer::start(source, &id).await?;
    let committed = producer.client().fetch_offsets(&id, true).await?;

    let starts = local
        .list_offsets(topic, 0..partitions, EARLIEST_TIMESTAMP, true)
        .await?;
    let options = ConsumerOptions {
        fetch_bytes_max: FETCH_BYTES_MAX,
        partition_bytes_max: FETCH_BYTES_MAX / partitions.max(1),
        reset: None,
        reads_committed: true,
    };
    let mut consumer = Consumer::new(local, options);
    for (index, start) in (0..).zip(starts) {
        let partition = TopicPartition::new(topic, index);
        let offset = committed.get(&partition).map_or(start, |it| it.offset);
        if offset < start {
            let lost = format!(
                "offsets {offset} to {} of partition {index} were deleted before they were exported",
                start - 1
            );
            link.board.note(&Failure::of_topic(topic, lost));
        }
        consumer
            .assign(partition, StartOffset::At(offset.max(start)))
            .await?;
    }
    let mut commit_at = Instant::now();
    while handle.partition_count() == partitions {
        let fetched = consumer.poll_batches(POLL_WAIT).await?;
        let first = spawn_blocking(move || FirstRecords::of(&fetched, RECORD_BYTES_MAX)).await??;
        for (partition, offset) in first.rest {
            consumer.assign(partition, StartOffset::At(offset)).await?;
        }
        let (mut records, _memory) = (BTreeMap::<_, Vec<_>>::new(), first.memory);
        for record in first.records {
            records.entry(record.partition).or_default().push(record);
        }
        let assigned = consumer.assigned().into_iter();
        let positions =
            Vec::from_iter(assigned.filter_map(|it| Some((it.partition, consumer.position(&it)?))));
        if records.is_empty() && Instant::now() < commit_at {
            continue;
        }
        producer.commit(topic, &records, &positions).await?;
        let ends = consumer
            .client()
            .list_offsets(topic, 0..partitions, LATEST_TIMESTAMP, true)
            .await?;
        let lag = ends
            .iter()
            .zip(&positions)
            .map(|(end, (_, at))| (end - at).max(0))
            .sum();
        commit_at = Instant::now()
            + if lag > 0 {
                Duration::ZERO
            } else {
                RECOMMIT_INTERVAL
            };
        reporter.set(Report {
            export_lag: Some((topic.to_owned(), lag)),
            ..Report::default()
        });
    }
    Err("it has new partitions".into())
}

/// Creates the topic on the source, or checks that it has enough partitions.
async fn prepare_target(
    source: &mut Client,
    local: &mut Client,
    topic: &str,
    partitions: i32,
) -> Result<(), Error> {
    match source.describe_topic(topic).await {
        Ok(found) if found.partitions.contains_key(&(partitions - 1)) => return Ok(()),
        Ok(_) => {
            return Err(
                format!("it needs {partitions} partitions on the source; add them there").into(),
            );
        }
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
        Err(error) => return Err(error.into()),
    }
    let configs = local.describe_topic_configs(topic).await?.into_iter();
    let configs = configs.filter(|it| {
        matches!(
            &*it.name,
            "cleanup.policy" | "max.message.bytes" | "retention.ms"
        )
    });
    let mut new = NewTopic {
        name: topic.to_owned(),
        partitions: Some(partitions),
        replication_factor: None,
        configs: configs
            .filter_map(|it| Some((it.name, it.value?)))
            .collect(),
    };
    // Early results have the timestamp of their window's end. Kafka 3.5 lacks this config.
    new.configs.push((
        "message.timestamp.after.max.ms".to_owned(),
        i64::MAX.to_string(),
    ));
    if source.create_topic(&new, false).await.is_err() {
        new.configs.pop();
        source.create_topic(&new, false).await?;
    }
    // Waits for the leaders.
    source
        .list_offsets(topic, 0..partitions, LATEST_TIMESTAMP, false)
        .await?;
    Ok(())
}
