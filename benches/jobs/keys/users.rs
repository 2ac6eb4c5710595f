//! A topic of small records with keys of 14 bytes, and the totals that they must give.

use std::time::{Duration, Instant};

use streamgauge_benches::load::{batch, produce_request};
use streamgauge_benches::server::{Server, settle};
use streamgauge_client::{Consumer, ConsumerOptions, StartOffset, TopicPartition};

use super::assert_in_time;
use crate::backlog::merges_at;
use crate::events::{self, IN_FLIGHT, START_MS, TOPIC, mix};
use crate::jobs::{POLL_INTERVAL, connect, create};
use crate::loads::{Input, Size};
use crate::topics;

pub const TOTALS: &str = "SELECT usr, count(*) AS n, sum(amount) AS total FROM events GROUP BY usr";
pub const DEDUPLICATION: &str = "SELECT usr, 1 AS n, amount AS total FROM (SELECT *, ROW_NUMBER() \
                                 OVER (PARTITION BY usr ORDER BY PROCTIME()) AS place FROM events) \
                                 WHERE place = 1";

/// Each record has a new key.
pub const INPUT: Input = Input {
    topic: TOPIC,
    columns: "usr String, amount Int64, ts Int64",
    size: Size::Every(1),
    value: json,
};

const BATCH_RECORDS: usize = 2_000;
/// The resolution of the measured pauses.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

fn amount(key: usize) -> usize {
    key % 500
}

fn json(key: usize, time_ms: i64) -> Vec<u8> {
    let amount = amount(key);
    format!(r#"{{"usr":"u-{key:012}","amount":{amount},"ts":{time_ms}}}"#).into_bytes()
}

/// The key and the count of a result, whose total must fit them.
fn parse(result: &[u8]) -> (usize, u32) {
    let text = std::str::from_utf8(result).expect("text");
    let number = |before: &str| -> Option<usize> {
        let (_, rest) = text.split_once(before)?;
        rest.split([',', '}', '"']).next()?.parse().ok()
    };
    let numbers = ["\"u-", "\"n\":", "\"total\":"].map(|it| number(it).expect(text));
    let [key, count, total] = numbers;
    assert_eq!(total, count * amount(key), "{text}");
    (key, count as u32)
}

/// A broker with such a topic in one partition.
pub struct Users {
    pub server: Server,
    /// The number of records of each key.
    counts: Vec<u32>,
    records: usize,
}

impl Users {
    /// Writes a record for each key.
    pub async fn new(server: Server, keys: usize) -> Users {
        create(server.address(), TOPIC, 1, &[]).await;
        let mut users = Users {
            server,
            counts: vec![0; keys],
            records: 0,
        };
        users.write(keys, |number| number);
        settle();
        users
    }

    pub fn keys(&self) -> usize {
        self.counts.len()
    }

    /// Writes records of keys that are chosen uniformly.
    pub fn update(&mut self, count: usize) {
        let keys = self.keys();
        self.write(count, |number| (mix(number) >> 16) as usize % keys);
    }

    fn write(&mut self, count: usize, key_of: impl Fn(usize) -> usize) {
        let mut connection = events::connect(self.server.address(), TOPIC, 0);
        let end = self.records + count;
        let firsts = Vec::from_iter((self.records..end).step_by(BATCH_RECORDS));
        for firsts in firsts.chunks(100) {
            let requests = Vec::from_iter(firsts.iter().map(|first| {
                let time_ms = START_MS + *first as i64;
                let records = batch(BATCH_RECORDS.min(end - first), time_ms, |at| {
                    let key = key_of(first + at);
                    self.counts[key] += 1;
                    json(key, time_ms + at as i64)
                });
                produce_request(TOPIC, 0, &records)
            }));
            connection.produce(TOPIC, requests.iter().map(Vec::as_slice), IN_FLIGHT);
        }
        self.records = end;
    }

    /// The watermark of a job that has read all records.
    pub fn watermark_ms(&self) -> i64 {
        START_MS + self.records as i64 - 1 - 1_001
    }

    /// `more` are further lines of the declaration.
    pub async fn start(&self, sql: &str, more: &str, topic: &str) {
        let declaration = topics::declaration((sql, topics::BOUND), topic) + more;
        topics::declare(self.server.address(), &declaration, topic, None).await;
    }

    async fn consumer(&self) -> Consumer {
        let client = connect(self.server.address()).await;
        Consumer::new(client, ConsumerOptions::default())
    }

    /// Waits until a topic has exactly `count` results. `note` often gets their number so far.
    pub async fn await_results(&self, topic: &str, count: usize, mut note: impl FnMut(usize)) {
        let (mut consumer, begun) = (self.consumer().await, Instant::now());
        loop {
            let written = end_of(&mut consumer, topic).await as usize;
            note(written);
            if written >= count {
                return assert_eq!(written, count, "results in {topic}");
            }
            assert_in_time(begun, topic);
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Waits until the job has read all records, and its topic has stopped growing.
    pub async fn await_quiet(&self, topic: &str) {
        merges_at(self.server.address(), topic, self.watermark_ms()).await;
        let (mut consumer, mut last) = (self.consumer().await, -1);
        loop {
            let written = end_of(&mut consumer, topic).await;
            if std::mem::replace(&mut last, written) == written && written >= self.keys() as i64 {
                return;
            }
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
    }

    /// Updates one key, and waits for its result, which needs the key's state.
    pub async fn probe(&mut self, topic: &str) {
        // After a restart, this waits for the partition.
        events::connect(self.server.address(), topic, 0);
        let (mut consumer, begun) = (self.consumer().await, Instant::now());
        let assigning = consumer.assign_topic(topic, StartOffset::Latest);
        assigning.await.expect("a derived topic");
        let key = (mix(self.records) >> 16) as usize % self.keys();
        self.write(1, |_| key);
        loop {
            let results = consumer.poll(POLL_INTERVAL).await.expect("results");
            let mut results = results.iter().filter_map(|it| it.value.as_deref());
            if results.any(|result| parse(result) == (key, self.counts[key])) {
                return;
            }
            assert_in_time(begun, topic);
        }
    }

    /// Checks the last results of a topic that has one for each key.
    pub async fn check_end(&self, topic: &str) {
        let from = self.keys().saturating_sub(10_000) as i64;
        let found = self.last_counts(topic, StartOffset::At(from)).await;
        let counted = found.iter().filter(|count| **count == 1).count();
        assert_eq!(counted, self.keys().min(10_000), "keys in {topic}");
    }

    /// Checks the last result of each key.
    pub async fn check_all(&self, topic: &str) {
        let found = self.last_counts(topic, StartOffset::Earliest).await;
        assert!(found == self.counts, "{topic} has wrong totals");
    }

    async fn last_counts(&self, topic: &str, from: StartOffset) -> Vec<u32> {
        let (mut consumer, begun) = (self.consumer().await, Instant::now());
        let assigning = consumer.assign_topic(topic, from);
        assigning.await.expect("a derived topic");
        let (end, mut counts) = (end_of(&mut consumer, topic).await, vec![0; self.keys()]);
        while consumer.position(&TopicPartition::new(topic, 0)) < Some(end) {
            for result in consumer.poll(POLL_INTERVAL).await.expect("results") {
                let (key, count) = parse(&result.value.expect("a value"));
                counts[key] = count;
            }
            assert_in_time(begun, topic);
        }
        counts
    }
}

async fn end_of(consumer: &mut Consumer, topic: &str) -> i64 {
    let partition = TopicPartition::new(topic, 0);
    consumer.end_offset(&partition).await.expect("an offset")
}
