//! Fills the topics of a load, and runs its job.

use std::net::SocketAddr;
use std::time::Instant;

use serde_json::json;
use streamgauge_benches::load::produce_request;
use streamgauge_client::{Consumer, ConsumerOptions, TopicPartition};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::DescribeLogDirsRequest;
use streamgauge_tests::cluster::ask;

use crate::events::{self, CLOSING_MS, EVENTS_PER_BATCH, IN_FLIGHT};
use crate::jobs::{POLL_INTERVAL, TIME_MAX, connect, create_with};
use crate::loads::{Input, Size, is_yaml};

pub const BOUND: &str = "max_out_of_orderness: 1s,";

/// Writes an input to partitions with these leaders, which take turns. Each partition of a stream
/// gets a last record that ends all windows.
pub fn fill(leaders: &[SocketAddr], input: &Input, events: usize) {
    let count = input.size.records(events);
    for (partition, leader) in leaders.iter().enumerate() {
        let firsts = (0..count).step_by(EVENTS_PER_BATCH);
        let batches = firsts.skip(partition).step_by(leaders.len()).map(|first| {
            let numbers = first..count.min(first + EVENTS_PER_BATCH);
            numbers.fold(BatchBuilder::new(), |batch, number| {
                let (time_ms, key) = (input.size.time_ms(number), input.size.key(number));
                let value = (input.value)(number, time_ms);
                batch.record(time_ms, key.as_deref().map(str::as_bytes), Some(&value))
            })
        });
        let closing = matches!(input.size, Size::Every(_)).then(|| {
            let value = (input.value)(partition, CLOSING_MS);
            BatchBuilder::new().record(CLOSING_MS, None, Some(&value))
        });
        let requests = Vec::from_iter(batches.chain(closing).map(|batch| {
            produce_request(
                input.topic,
                partition as i32,
                &batch.build().expect("a batch"),
            )
        }));
        let mut connection = events::connect(*leader, input.topic, partition);
        connection.produce(input.topic, requests.iter().map(Vec::as_slice), IN_FLIGHT);
    }
}

/// `bound` is [`BOUND`] or empty.
pub fn declaration((query, bound): (&str, &str), topic: &str) -> String {
    let fields = match is_yaml(query) {
        true => query.to_owned(),
        false => format!("sql: {}", json!(query)),
    };
    format!("topic: {topic}\n{fields}\ntime: {{ field: ts, unit: ms, {bound} idle_timeout: 1h }}\n")
}

pub async fn declare(broker: SocketAddr, declaration: &str, topic: &str, partitions: Option<i32>) {
    create_with(broker, topic, partitions, &[("aggregation", declaration)]).await;
}

pub async fn start(broker: SocketAddr, job: (&str, &str), topic: &str, partitions: i32) {
    let declaration = format!("{}partitions: {partitions}\n", declaration(job, topic));
    declare(broker, &declaration, topic, Some(partitions)).await;
}

/// Starts a job with default settings, and waits until it has written `count` results. Its derived
/// topic has one partition.
pub async fn run(broker: SocketAddr, query: &str, topic: &str, count: i64) {
    let mut consumer = Consumer::new(connect(broker).await, ConsumerOptions::default());
    let (begun, partition) = (Instant::now(), TopicPartition::new(topic, 0));
    declare(broker, &declaration((query, BOUND), topic), topic, None).await;
    while consumer.end_offset(&partition).await.expect("an offset") < count {
        assert!(begun.elapsed() < TIME_MAX, "{topic} lacks results");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The size of the logs of the topics with such names.
pub fn bytes(broker: SocketAddr, is_counted: impl Fn(&str) -> bool) -> f64 {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let answer = ask(broker, "bench", TIME_MAX, 2, &request).expect("the sizes of the logs");
    let topics = answer.results.iter().flat_map(|it| &it.topics);
    let topics = topics.filter(|topic| is_counted(&topic.name));
    let partitions = topics.flat_map(|topic| &topic.partitions);
    partitions.map(|it| it.partition_size as f64).sum()
}

pub async fn delete(broker: SocketAddr, topic: &str) {
    let deleted = connect(broker).await.delete_topic(topic).await;
    deleted.expect("a deletion");
}
