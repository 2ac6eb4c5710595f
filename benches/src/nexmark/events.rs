//! Writes Nexmark's events to the topics `person`, `auction` and `bid`.

use nexmark::EventGenerator;
use nexmark::config::NexmarkConfig;
use nexmark::event::Event;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Producer, ProducerOptions, ProducerRecord};

use super::connect;
use crate::server::Server;

const DAY_MS: i64 = 86_400_000;
/// 2025-01-01T07:59:40Z, so that even a short stream crosses an hour.
pub const START_MS: i64 = 1_735_718_380_000;
/// All results of the events have earlier times, and those of the closing records later ones.
pub const END_MS: i64 = START_MS + 10 * DAY_MS;
/// The time of a last record in each topic, which ends all windows.
const CLOSING_MS: i64 = END_MS + 10 * DAY_MS;
const STREAMS: [&str; 3] = ["person", "auction", "bid"];

/// The same endless stream for the same rate.
pub fn generate(per_second: usize) -> impl Iterator<Item = Event> {
    EventGenerator::new(NexmarkConfig {
        base_time: START_MS as u64,
        first_rate: per_second,
        next_rate: per_second,
        ..NexmarkConfig::default()
    })
}

/// Creates the topics with one partition each, and fills them and the table `side_input`.
pub async fn write(server: &Server, events: impl Iterator<Item = Event>) {
    for topic in STREAMS.into_iter().chain(["side_input"]) {
        create_topic(server, topic).await;
    }
    let mut producer = Producer::new(connect(server).await, ProducerOptions::default());
    let mut send = async |topic, timestamp, key: Option<String>, value: String| {
        let record = ProducerRecord {
            topic,
            timestamp,
            key: key.as_deref().map(str::as_bytes),
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };
        producer.send(&record).await.expect("a record is taken");
    };
    for key in 0..10_000 {
        send(
            "side_input",
            START_MS,
            Some(key.to_string()),
            format!(r#"{{"value":"{key}"}}"#),
        )
        .await;
    }
    for event in events {
        let (topic, value) = match &event {
            Event::Person(person) => ("person", serde_json::to_string(person)),
            Event::Auction(auction) => ("auction", serde_json::to_string(auction)),
            Event::Bid(bid) => ("bid", serde_json::to_string(bid)),
        };
        send(topic, event.timestamp() as i64, None, value.expect("JSON")).await;
    }
    for topic in STREAMS {
        send(
            topic,
            CLOSING_MS,
            None,
            format!(r#"{{"date_time":{CLOSING_MS}}}"#),
        )
        .await;
    }
    producer.flush().await.expect("all records are written");
}

pub async fn create_topic(server: &Server, name: &str) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        ..NewTopic::default()
    };
    connect(server)
        .await
        .create_topic(&topic, false)
        .await
        .expect("a topic");
}
