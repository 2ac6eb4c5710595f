//! The jobs that are measured, and the client that starts them and checks their results.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions, Consumer, ConsumerOptions, StartOffset};

use crate::events::{Event, Stream, TOPIC};

pub const TIME_MAX: Duration = Duration::from_secs(180);
/// Questions cost the broker CPU too, so they are rare.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub struct Job {
    pub name: &'static str,
    pub window: &'static str,
    pub group_by: &'static str,
    pub condition: Option<&'static str>,
    /// The columns after `n`, which is `count(*)`.
    pub aggregates: &'static [(&'static str, &'static str)],
    /// In how many results an event counts.
    pub counts: fn(&Event) -> u64,
}

const TOTAL: (&str, &str) = ("total", "sum(amount)");
const MEAN: (&str, &str) = ("mean", "avg(amount)");
const HIGHEST: (&str, &str) = ("highest", "max(amount)");

pub const BY_SHOP: Job = Job {
    name: "by_shop",
    window: "tumbling: 1m",
    group_by: "shop",
    condition: None,
    aggregates: &[TOTAL, ("lowest", "min(amount)"), HIGHEST, MEAN],
    counts: |_| 1,
};

pub const FILTERED: Job = Job {
    condition: Some("currency = 'EUR' AND amount < 400"),
    counts: |event| (event.currency == "EUR" && event.cents < 40_000).into(),
    ..BY_SHOP
};

pub const REVENUE: Job = Job {
    name: "revenue",
    aggregates: &[TOTAL],
    ..BY_SHOP
};

/// The charts of a dashboard.
pub const TWELVE: [Job; 12] = [
    BY_SHOP,
    Job {
        window: "tumbling: 10s",
        group_by: "currency",
        ..REVENUE
    },
    Job {
        name: "traffic",
        window: "tumbling: 1s",
        group_by: "",
        aggregates: &[],
        ..BY_SHOP
    },
    Job {
        name: "by_city",
        group_by: "country: geo.country, city: geo.city",
        aggregates: &[TOTAL, MEAN],
        ..BY_SHOP
    },
    Job {
        name: "by_agent",
        group_by: "agent",
        aggregates: &[],
        ..BY_SHOP
    },
    Job {
        name: "by_page",
        window: "tumbling: 1h",
        group_by: "page",
        ..REVENUE
    },
    Job {
        name: "small_orders",
        window: "tumbling: 15m",
        ..FILTERED
    },
    Job {
        name: "large_orders",
        group_by: "country: geo.country",
        condition: Some("amount >= 450"),
        aggregates: &[HIGHEST],
        counts: |event| (event.cents >= 45_000).into(),
        ..BY_SHOP
    },
    Job {
        name: "failures",
        window: "tumbling: 5m",
        condition: Some("NOT ok"),
        counts: |event| (!event.is_ok).into(),
        ..REVENUE
    },
    Job {
        name: "failure_rate",
        window: "hopping: 5m, every: 1m",
        group_by: "country: geo.country",
        aggregates: &[
            ("failed", "count(*) filter (where NOT ok)"),
            ("rate", "failed / n"),
        ],
        counts: |_| 5,
        ..BY_SHOP
    },
    Job {
        name: "active_shops",
        window: "tumbling: 5m",
        group_by: "currency",
        aggregates: &[("shops", "approx_count_distinct(shop)")],
        ..BY_SHOP
    },
    Job {
        name: "abroad",
        window: "tumbling: 5m",
        group_by: "country: geo.country",
        condition: Some("geo.country IN ('GB', 'US')"),
        aggregates: &[("p99", "approx_percentile(amount, 0.99)")],
        counts: |event| matches!(event.country, "GB" | "US").into(),
    },
];

impl Job {
    pub fn topic(&self, round: usize) -> String {
        format!("{}_{round}", self.name)
    }

    fn declaration(&self, round: usize, time: &str, partitions: i32) -> String {
        let mut text = format!(
            "topic: {}\npartitions: {partitions}\n\
             from: {{ topic: {TOPIC}, format: json, start: earliest }}\ntime: {time}\n\
             window: {{ {} }}\ngroup_by: [{}]\naggregate:\n  n: count(*)\n",
            self.topic(round),
            self.window,
            self.group_by
        );
        text.extend(
            self.aggregates
                .iter()
                .map(|(name, call)| format!("  {name}: {call}\n")),
        );
        text.extend(
            self.condition
                .map(|condition| format!("where: {condition}\n")),
        );
        text
    }
}

/// The declaration of a stream's event time.
pub fn time_of(stream: Stream) -> String {
    let unit = if stream.has_iso_times {
        ""
    } else {
        "unit: ms,"
    };
    format!("{{ field: ts, {unit} max_out_of_orderness: 1s, idle_timeout: 1h }}")
}

/// The sum of `n` over all results of these jobs.
pub fn count(jobs: &[Job], stream: Stream, events: usize) -> u64 {
    let events = (0..events).map(|number| stream.event(number));
    events
        .map(|event| jobs.iter().map(|job| (job.counts)(&event)).sum::<u64>())
        .sum()
}

pub async fn connect(broker: SocketAddr) -> Client {
    let client = Client::connect(ClientOptions::new(&broker.to_string())).await;
    client.expect("a connection")
}

pub async fn create(broker: SocketAddr, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    create_with(broker, name, Some(partitions), configs).await;
}

/// Without `partitions`, the topic gets the default number.
pub async fn create_with(
    broker: SocketAddr,
    name: &str,
    partitions: Option<i32>,
    configs: &[(&str, &str)],
) {
    let configs = configs.iter().chain(&[("retention.ms", "-1")]);
    let topic = NewTopic {
        name: name.to_owned(),
        partitions,
        replication_factor: None,
        configs: configs
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
    };
    connect(broker)
        .await
        .create_topic(&topic, false)
        .await
        .expect("a topic");
}

/// Jobs that were started.
pub struct Running {
    broker: SocketAddr,
    topics: Vec<String>,
}

impl Running {
    /// Creates the jobs one after the other, as `apply` does.
    pub async fn start(
        broker: SocketAddr,
        jobs: &[Job],
        round: usize,
        time: &str,
        partitions: i32,
    ) -> Running {
        for job in jobs {
            let declaration = job.declaration(round, time, partitions);
            create(
                broker,
                &job.topic(round),
                partitions,
                &[("aggregation", &declaration)],
            )
            .await;
        }
        let topics = jobs.iter().map(|job| job.topic(round)).collect();
        Running { broker, topics }
    }

    pub async fn consumer(&self) -> Consumer {
        let mut consumer = Consumer::new(connect(self.broker).await, ConsumerOptions::default());
        for topic in &self.topics {
            consumer
                .assign_topic(topic, StartOffset::Earliest)
                .await
                .expect("a derived topic");
        }
        consumer
    }

    /// Reads results until they have this [`count`].
    pub async fn finish(&self, count: u64) {
        let (mut consumer, begun, mut counted) = (self.consumer().await, Instant::now(), 0);
        while counted < count {
            assert!(
                begun.elapsed() < TIME_MAX,
                "{counted} of {count} are counted"
            );
            let results = consumer
                .poll(Duration::from_secs(1))
                .await
                .expect("results");
            for result in &results {
                counted += result.value.as_deref().and_then(count_in).expect("a count");
            }
            if results.len() < 2_000 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        assert_eq!(
            counted, count,
            "each event counts once in each of its windows"
        );
    }

    pub async fn delete(self) {
        let mut client = connect(self.broker).await;
        for topic in &self.topics {
            client.delete_topic(topic).await.expect("a deletion");
        }
    }
}

fn count_in(result: &[u8]) -> Option<u64> {
    let (_, rest) = std::str::from_utf8(result).ok()?.rsplit_once("\"n\":")?;
    rest.split([',', '}']).next()?.parse().ok()
}
