//! Writes the records of a file to the source topics. `inputs.txt` describes the format.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::DeleteRecordsRequest;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_tests::broker::Broker;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::{self, text};
use streamgauge_tests::wire::Wire;

use crate::{TIME_MAX, say};

const START: &str = "2026-01-01T00:00:00Z";

const PRODUCE: i16 = 9;
const DELETE_RECORDS: i16 = 1;
/// The offset in DeleteRecords that stands for the high watermark.
const ALL_RECORDS: i64 = -1;
/// A partition refuses records with these errors until it has a leader. A retry is then safe.
const WITHOUT_LEADER: [ErrorCode; 3] = [
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::LeaderNotAvailable,
    ErrorCode::NotLeaderOrFollower,
];

/// Consecutive records of one partition.
pub struct Batch {
    topic: &'static str,
    partition: i32,
    records: Vec<Record>,
}

struct Record {
    time: Timestamp,
    key: Option<&'static str>,
    value: Option<String>,
}

/// The batches of a phase, in the order of the file.
pub fn batches(file: &'static str, phase: &str) -> Vec<Batch> {
    batches_later(file, phase, 0)
}

/// The same batches, with all times so many hours later.
pub fn batches_later(file: &'static str, phase: &str, hours: i64) -> Vec<Batch> {
    let heading = format!("[{phase}]");
    let lines = file.lines().skip_while(|line| *line != heading).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    let mut batches: Vec<Batch> = Vec::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [target, time, key, value] = Vec::from_iter(line.split_whitespace())[..] else {
            panic!("a line needs four words: {line}");
        };
        let (topic, partition) = target.split_once('/').unwrap_or((target, "0"));
        let partition = partition.parse().expect("a partition");
        let record = Record::parse(time, hours, key, value);
        match batches.last_mut() {
            Some(last) if (last.topic, last.partition) == (topic, partition) => {
                last.records.push(record);
            }
            _ => batches.push(Batch {
                topic,
                partition,
                records: vec![record],
            }),
        }
    }
    assert!(!batches.is_empty(), "there is no phase {heading}");
    batches
}

impl Record {
    fn parse(time: &str, later_hours: i64, key: &'static str, value: &str) -> Record {
        let parts = time.split(':').zip([3_600, 60, 1]);
        let seconds = parts.map(|(part, unit)| part.parse::<i64>().expect("a number") * unit);
        let start: Timestamp = START.parse().expect("a time");
        let time = start + SignedDuration::from_secs(later_hours * 3_600 + seconds.sum::<i64>());
        let value = (value != "-").then(|| {
            let mut value: Value = serde_json::from_str(value).expect("JSON");
            value["at"] = time.to_string().into();
            value.to_string()
        });
        let key = (key != "-").then_some(key);
        Record { time, key, value }
    }
}

impl Batch {
    pub fn produce(&self, broker: &Broker) {
        let mut builder = BatchBuilder::new();
        for Record { time, key, value } in &self.records {
            let (key, value) = (key.map(str::as_bytes), value.as_deref().map(str::as_bytes));
            builder.push(time.as_millisecond(), key, value, &[]);
        }
        let batch = builder.build().expect("a batch");
        let request = requests::produce(self.topic, self.partition, batch);
        let mut wire = Wire::connect_for(broker.address(), TIME_MAX);
        let error = poll(TIME_MAX, || {
            let response = wire.ask(PRODUCE, &request).expect("a response");
            let error = response.responses[0].partition_responses[0].error_code;
            (!WITHOUT_LEADER.map(|it| it.code()).contains(&error)).then_some(error)
        });
        assert_eq!(error, Some(0), "producing to {}", self.topic);
    }
}

/// The number of partitions of each source topic. The first phase writes to all of them.
pub fn topics(file: &'static str) -> BTreeMap<&'static str, i32> {
    let batches = batches(file, "first").into_iter();
    batches.map(|it| (it.topic, it.partition + 1)).collect()
}

pub fn create_topics(broker: &Broker, topics: BTreeMap<&str, i32>) {
    for (topic, partitions) in topics {
        let command = format!("topic create {topic} --partitions {partitions}");
        say(broker, &command, "");
    }
}

/// Deletes all records of the source topics, as retention would.
pub fn delete_records(broker: &Broker, topics: BTreeMap<&str, i32>) {
    let topics = topics.into_iter().map(|(topic, partitions)| {
        let partitions = (0..partitions).map(|index| {
            DeleteRecordsPartition::default()
                .with_partition_index(index)
                .with_offset(ALL_RECORDS)
        });
        DeleteRecordsTopic::default()
            .with_name(text(topic))
            .with_partitions(partitions.collect())
    });
    let request = DeleteRecordsRequest::default()
        .with_timeout_ms(10_000)
        .with_topics(topics.collect());
    let response = Wire::connect_for(broker.address(), TIME_MAX).ask(DELETE_RECORDS, &request);
    for topic in response.expect("a response").topics {
        let mut partitions = topic.partitions.iter();
        assert!(partitions.all(|it| it.error_code == 0), "{topic:?}");
    }
}
