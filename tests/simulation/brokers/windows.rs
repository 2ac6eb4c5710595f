//! Producers of records with event times, and the expected results of an aggregation of these
//! records.
//!
//! Each partition has one producer, whose event times only grow. So no record is ever late, and
//! every committed record of the source counts exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::metadata_request::MetadataRequestTopic;
use streamgauge_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use streamgauge_protocol::messages::{MetadataRequest, ProduceRequest, TopicName};

use crate::client::{Client, text};
use crate::network::broker_index;
use crate::topics::new_producer_id;

pub const SOURCE: &str = "orders";
pub const SOURCE_PARTITIONS: i32 = 2;
pub const DERIVED: &str = "orders-per-window";
/// The same windows over the times at which the orders were stored. They end by the brokers'
/// clocks.
pub const STORED: &str = "orders-as-stored";
pub const DERIVED_PARTITIONS: i32 = 2;
pub const TIME: &str = "{ field: t, unit: ms, max_out_of_orderness: 500ms, idle_timeout: 1h }";

/// The windows of a run. Each seed has one kind.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Tumbling,
    Hopping,
    Session,
}

const SIZE_MS: i64 = 2_000;
const EVERY_MS: i64 = 700;
/// An order of a key comes every 300 ms or so.
const GAP_MS: i64 = 600;

impl Kind {
    pub fn of(seed: u64) -> Kind {
        match seed % 3 {
            0 => Kind::Tumbling,
            1 => Kind::Hopping,
            _ => Kind::Session,
        }
    }

    /// The declarations of the two derived topics.
    pub fn declarations(self) -> [(&'static str, String); 2] {
        [(DERIVED, TIME), (STORED, "append")]
            .map(|(topic, time)| (topic, self.declaration(topic, time)))
    }

    pub fn declaration(self, topic: &str, time: &str) -> String {
        let window = match self {
            Kind::Tumbling => format!("tumbling: {SIZE_MS}ms"),
            Kind::Hopping => format!("hopping: {SIZE_MS}ms, every: {EVERY_MS}ms"),
            Kind::Session => format!("session: {GAP_MS}ms"),
        };
        format!(
            "\
topic: {topic}
partitions: {DERIVED_PARTITIONS}
from: {{ topic: {SOURCE}, format: json }}
time: {time}
group_by: [k]
window: {{ {window} }}
aggregate:
  n: count(*)
  total: sum(v)
late: {{ topic: orders-late }}
dead_letter: {{ topic: orders-bad }}
"
        )
    }

    /// The ends of the windows to which the orders of one key belong, each with its orders' sums.
    /// The orders are in the order of their times. `was_reported` tells of a session that ends then
    /// whether it was reported before the next one began at the same time.
    fn windows(self, orders: &[&Order], was_reported: impl Fn(i64) -> bool) -> BTreeMap<i64, Sums> {
        let mut windows: BTreeMap<i64, Sums> = BTreeMap::new();
        let mut add = |end_ms: i64, order: &Order| {
            let (count, sum) = windows.entry(end_ms).or_default();
            *count += 1;
            *sum += order.value;
        };
        let (size_ms, every_ms) = match self {
            Kind::Tumbling => (SIZE_MS, SIZE_MS),
            Kind::Hopping => (SIZE_MS, EVERY_MS),
            Kind::Session => {
                let close = |left: &&Order, right: &&Order| {
                    let end_ms = left.time_ms + GAP_MS;
                    right.time_ms < end_ms || right.time_ms == end_ms && !was_reported(end_ms)
                };
                for session in orders.chunk_by(close) {
                    let end_ms = session.last().map_or(0, |last| last.time_ms) + GAP_MS;
                    session.iter().for_each(|order| add(end_ms, order));
                }
                return windows;
            }
        };
        for order in orders {
            let mut start_ms = order.time_ms - order.time_ms.rem_euclid(every_ms);
            while start_ms + size_ms > order.time_ms {
                add(start_ms + size_ms, order);
                start_ms -= every_ms;
            }
        }
        windows
    }
}

/// Topics that must stay empty.
pub const SIDE_TOPICS: [&str; 2] = ["orders-late", "orders-bad"];

const KEYS: [&str; 3] = ["a", "b", "c"];

/// Key of the records that close all earlier windows.
pub const CLOSING: &str = "end";

/// How much later the event times of the closing records are, in milliseconds.
const CLOSING_MS: i64 = 15_000;

/// A record of the source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Order {
    pub id: i64,
    pub key: String,
    pub value: i64,
    pub time_ms: i64,
}

impl Order {
    fn to_json(&self) -> String {
        format!(
            r#"{{"id":{},"k":"{}","v":{},"t":{}}}"#,
            self.id, self.key, self.value, self.time_ms
        )
    }

    /// Reads what [`Self::to_json`] wrote.
    pub fn from_json(json: &str) -> Option<Self> {
        Some(Self {
            id: number_field(json, "id")?,
            key: text_field(json, "k")?,
            value: number_field(json, "v")?,
            time_ms: number_field(json, "t")?,
        })
    }
}

fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    rest.split([',', '}']).next()
}

fn number_field(json: &str, name: &str) -> Option<i64> {
    field(json, name)?.parse().ok()
}

fn text_field(json: &str, name: &str) -> Option<String> {
    Some(field(json, name)?.trim_matches('"').to_owned())
}

/// A window and its key, by the window's end.
pub type Window = (i64, String);

/// Count and sum.
pub type Sums = (i64, i64);

/// Reads a result from the derived topic. Its timestamp is the last millisecond of its window.
pub fn result(json: &str, timestamp_ms: i64) -> Option<(Window, Sums)> {
    let sums = (number_field(json, "n")?, number_field(json, "total")?);
    Some(((timestamp_ms + 1, text_field(json, "k")?), sums))
}

/// The expected results for these orders. Windows that nothing has closed are left out.
pub fn expected(kind: Kind, orders: &[Order]) -> BTreeMap<Window, Sums> {
    let orders = orders.iter().filter(|order| order.key != CLOSING);
    windows_of(kind, orders, |_, _| false)
}

/// The expected results for these orders by the times at which they were stored. `found` are the
/// results that there are.
///
/// An order that is stored exactly when a session ends still belongs to that session, unless the
/// session has been reported. Both are right, as in Flink, and `found` says which it was.
pub fn expected_as_stored(
    kind: Kind,
    orders: &[(Order, i64)],
    found: &BTreeMap<Window, Sums>,
) -> BTreeMap<Window, Sums> {
    let as_stored = orders.iter().map(|(order, stored_ms)| Order {
        time_ms: *stored_ms,
        ..order.clone()
    });
    let as_stored: Vec<_> = as_stored.collect();
    let was_reported = |key: &str, end_ms| found.contains_key(&(end_ms, key.to_owned()));
    windows_of(kind, &as_stored, was_reported)
}

fn windows_of<'a>(
    kind: Kind,
    orders: impl IntoIterator<Item = &'a Order>,
    was_reported: impl Fn(&str, i64) -> bool,
) -> BTreeMap<Window, Sums> {
    let mut keys: BTreeMap<&str, Vec<&Order>> = BTreeMap::new();
    for order in orders {
        keys.entry(&order.key).or_default().push(order);
    }
    let mut windows = BTreeMap::new();
    for (key, mut orders) in keys {
        orders.sort_by_key(|order| order.time_ms);
        for (end_ms, sums) in kind.windows(&orders, |end_ms| was_reported(key, end_ms)) {
            windows.insert((end_ms, key.to_owned()), sums);
        }
    }
    windows
}

#[derive(Default)]
pub struct Orders(Mutex<BTreeSet<i64>>);

impl Orders {
    fn acknowledged(&self) -> MutexGuard<'_, BTreeSet<i64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged().len()
    }

    /// Checks that every acknowledged order is in the source, and none is there twice.
    pub fn check(&self, committed: &[Order]) -> Result<(), String> {
        let mut ids = BTreeSet::new();
        for order in committed {
            if !ids.insert(order.id) {
                return Err(format!("{order:?} is in the source twice"));
            }
        }
        match self.acknowledged().iter().find(|id| !ids.contains(id)) {
            Some(lost) => Err(format!("order {lost} was acknowledged and is lost")),
            None => Ok(()),
        }
    }
}

/// Produces to one partition until told to stop, and then closes all windows.
pub async fn produce(mut client: Client, orders: Arc<Orders>, partition: i32) {
    let producer_id = producer_id(&mut client).await;
    let (mut sequence, mut last_ms, mut next_id) = (0, 0, i64::from(partition) << 32);
    let mut is_closing = false;
    while !is_closing {
        client.pause(250).await;
        is_closing = client.is_to_stop();
        let count = match is_closing {
            true => 1,
            false => 1 + client.random.below(4),
        };
        let mut batch = Vec::new();
        for _ in 0..count {
            last_ms = now_ms().max(last_ms + client.random.below(40) as i64);
            next_id += 1;
            batch.push(Order {
                id: next_id,
                key: KEYS[client.random.below(KEYS.len() as u64) as usize].to_owned(),
                value: client.random.below(100) as i64,
                time_ms: last_ms,
            });
        }
        if let (true, Some(last)) = (is_closing, batch.last_mut()) {
            CLOSING.clone_into(&mut last.key);
            last.time_ms += CLOSING_MS;
            // No watermark passes the clock.
            tokio::time::sleep(Duration::from_millis(CLOSING_MS.unsigned_abs())).await;
        }
        let mut records = BatchBuilder::new().producer(producer_id, 0, sequence);
        for order in &batch {
            let timestamp = now_ms();
            records = records.record(timestamp, None, Some(order.to_json().as_bytes()));
        }
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(records.build().expect("a batch of valid records")));
        send(&mut client, SOURCE, data).await;
        sequence += batch.len() as i32;
        let mut acknowledged = orders.acknowledged();
        acknowledged.extend(batch.iter().map(|order| order.id));
    }
}

/// Asks for a producer id until a broker gives one.
pub async fn producer_id(client: &mut Client) -> i64 {
    loop {
        let broker = client.any_broker();
        match new_producer_id(client, broker).await {
            Some(id) => return id,
            None => client.pause(300).await,
        }
    }
}

/// Sends the batch again and again until it is acknowledged.
pub async fn send(client: &mut Client, topic: &str, data: PartitionProduceData) {
    let partition = data.index;
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![
            TopicProduceData::default()
                .with_name(TopicName(text(topic)))
                .with_partition_data(vec![data]),
        ]);
    let mut broker = client.any_broker();
    loop {
        let doubted = client.leaders_doubted();
        let answer = client.call(broker, 9, &request).await;
        let answered = answer.as_ref().and_then(|answer| {
            let topic = answer.responses.first()?;
            topic.partition_responses.first()
        });
        match answered.map(|answer| {
            (
                answer.error_code,
                ErrorCode::try_from_code(answer.error_code),
            )
        }) {
            Some((0, _)) => return,
            Some((_, Some(ErrorCode::DuplicateSequenceNumber))) => return,
            Some((_, Some(ErrorCode::OutOfOrderSequenceNumber)))
                if client.leaders_doubted() == doubted =>
            {
                client.violation(format!(
                    "the producer of partition {partition} is told of a gap: what came before was acknowledged"
                ));
                return;
            }
            _ => {}
        }
        client.pause(150).await;
        broker = match leader(client, topic, partition).await {
            Some(leader) => leader,
            None => client.any_broker(),
        };
    }
}

pub async fn leader(client: &mut Client, topic: &str, partition: i32) -> Option<usize> {
    let request = MetadataRequest::default().with_topics(Some(vec![
        MetadataRequestTopic::default().with_name(Some(TopicName(text(topic)))),
    ]));
    let broker = client.any_broker();
    let answer = client.call(broker, 9, &request).await?;
    let topic = answer.topics.first()?;
    let found = topic
        .partitions
        .iter()
        .find(|known| known.partition_index == partition)?;
    (found.leader_id.0 > 0).then(|| broker_index(found.leader_id.0))
}

/// The clients' clock.
pub fn now_ms() -> i64 {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH);
    passed.map_or(0, |passed| passed.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_and_results_are_read_as_they_are_written() {
        let order = Order {
            id: 7,
            key: "b".into(),
            value: 12,
            time_ms: 5_001,
        };
        assert_eq!(Order::from_json(&order.to_json()), Some(order.clone()));
        let json = r#"{"window_start":"1970-01-01T00:00:04.000Z","window_end":"1970-01-01T00:00:06.000Z","k":"b","n":1,"total":12}"#;
        let read = result(json, 5_999).expect("a result");
        let expected = expected(Kind::Tumbling, &[order]);
        assert_eq!(expected.into_iter().collect::<Vec<_>>(), [read]);
    }
}
