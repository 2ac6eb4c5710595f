//! The shops' producers, and the jobs and rules that read their sales.
//!
//! ```text
//! sales -> revised -> revised-alerts      late records revise their windows
//!       -> bounded -> bounded-alerts      late records are dropped
//! ```

use std::time::Duration;

use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use streamgauge_protocol::messages::{ProduceRequest, TopicName};
use tokio::time::timeout;

use super::Shared;
use crate::client::{Client, text};
use crate::host::{sleep_ms, world_ms};
use crate::world::World;
use crate::{topics, windows};

pub const SOURCE: &str = "sales";
/// Each has the partition of its position.
pub const SHOPS: [&str; 3] = ["amber", "birch", "cedar"];
pub const REVISED: &str = "revised";
pub const BOUNDED: &str = "bounded";
pub const JOBS: [&str; 2] = [REVISED, BOUNDED];
pub const SPIKE: &str = "Spike";
pub const SILENT: &str = "Silent";
/// Each shop has two producers. They wait for a vanished leader as Java's and librdkafka's do.
pub const REQUEST_TIMEOUTS_MS: [u64; 2] = [31_000, 62_000];
const INTERVAL_MS: i64 = 700;

pub async fn create(mut client: Client) {
    topics::ensure(&mut client, SOURCE, SHOPS.len() as i32, &[]).await;
    for (job, lateness) in [(REVISED, "auto"), (BOUNDED, "0s")] {
        let windows = format!(
            "\
topic: {job}
from: {{ topic: {SOURCE} }}
time: {{ field: t, unit: ms, max_out_of_orderness: 3s }}
allowed_lateness: {lateness}
parallelism: 1
group_by: [shop]
window: {{ tumbling: 2s }}
aggregate: {{ n: count(*), m: max(v) }}
"
        );
        topics::ensure(&mut client, job, 1, &[("aggregation", &windows)]).await;
        let alerts = format!("{job}-alerts");
        let rules = format!(
            "\
topic: {alerts}
from: {{ topic: {job} }}
rules:
  - {{ alert: {SPIKE}, expr: m > 5, labels: {{ job: {job} }} }}
  - {{ alert: {SILENT}, expr: n < 4, for: 6s, labels: {{ job: {job} }} }}
notify: [ops]
"
        );
        topics::ensure(&mut client, &alerts, 1, &[("aggregation", &rules)]).await;
    }
}

/// The records that a job has counted in the windows that end by this time.
pub fn counted_before(world: &World, job: &str, end_ms: i64) -> usize {
    let results = world.read_current(job).into_iter();
    let counts = results.filter(|(_, time_ms)| *time_ms < end_ms).map(|it| {
        let result: serde_json::Value = serde_json::from_str(&it.0).expect("a result");
        result["n"].as_u64().expect("a count") as usize
    });
    counts.sum()
}

/// An idempotent producer with a sale at each interval. Those that wait are sent together.
pub async fn produce(mut client: Client, model: Shared, shop: usize, timeout_ms: u64) {
    let producer_id = windows::producer_id(&mut client).await;
    let (mut sequence, mut next_ms, mut leader) = (0, world_ms(), client.any_broker());
    // With the padding, a throttle holds a replica back for long.
    let (name, padding) = (SHOPS[shop], "x".repeat(4_000));
    loop {
        sleep_ms(1 + (next_ms - world_ms()).max(0) as u64).await;
        let mut batch = BatchBuilder::new().producer(producer_id, 0, sequence);
        let mut sales = Vec::new();
        while next_ms <= world_ms() {
            let t = next_ms;
            next_ms += INTERVAL_MS;
            if let Some(v) = model.lock().next_value(shop, t) {
                let sale = format!(r#"{{"shop":"{name}","v":{v},"t":{t},"note":"{padding}"}}"#);
                batch = batch.record(t, None, Some(sale.as_bytes()));
                sales.push((t, v));
            }
        }
        if sales.is_empty() {
            continue;
        }
        let data = PartitionProduceData::default()
            .with_index(shop as i32)
            .with_records(Some(batch.build().expect("a batch of valid records")));
        let offset = send(&mut client, &mut leader, data, timeout_ms).await;
        sequence += sales.len() as i32;
        model.lock().acknowledged(shop, offset, &sales, world_ms());
    }
}

/// Retries until the batch is acknowledged, and returns its offset if the answer has one.
async fn send(
    client: &mut Client,
    leader: &mut usize,
    data: PartitionProduceData,
    timeout_ms: u64,
) -> Option<i64> {
    let partition = data.index;
    let topic = TopicProduceData::default()
        .with_name(TopicName(text(SOURCE)))
        .with_partition_data(vec![data]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![topic]);
    loop {
        let answer = (client.call_within(*leader, 9, &request, timeout_ms)).await;
        let mut partitions = answer.iter().flat_map(|it| &it.responses);
        if let Some(answer) = partitions.find_map(|it| it.partition_responses.first()) {
            match ErrorCode::try_from_code(answer.error_code) {
                None => return Some(answer.base_offset),
                Some(ErrorCode::DuplicateSequenceNumber) => return None,
                Some(_) => {}
            }
        }
        let before = *leader;
        loop {
            sleep_ms(50).await;
            let asking = windows::leader(client, SOURCE, partition);
            if let Ok(Some(found)) = timeout(Duration::from_millis(100), asking).await
                && (found != before || answer.is_some() || client.reaches(found))
            {
                *leader = found;
                break;
            }
        }
    }
}
