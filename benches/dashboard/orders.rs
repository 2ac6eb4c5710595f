//! The orders of each minute and group, and what their results must be.

use std::net::SocketAddr;

use streamgauge_benches::load::{Connection, produce_request};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::process::poll;

use crate::TIME_MAX;

pub const MINUTE_MS: i64 = 60_000;
pub const DAY_MS: i64 = 1_440 * MINUTE_MS;
const COUNTRIES: [&str; 5] = ["DE", "ES", "FR", "NL", "PL"];
const BATCH_MINUTES: usize = 30;

/// They lie from one whole minute to another.
pub struct Orders {
    from_ms: i64,
    pub until_ms: i64,
    /// The shop and the country of each group.
    pub groups: Vec<(String, &'static str)>,
}

struct Order {
    cents: u64,
    quantity: u64,
}

impl Orders {
    pub fn new(from_ms: i64, until_ms: i64, groups: i64) -> Orders {
        let group = |at: usize| (format!("shop-{}", at / 5), COUNTRIES[at % 5]);
        Orders {
            from_ms,
            until_ms,
            groups: (0..groups as usize).map(group).collect(),
        }
    }

    /// The starts of the minutes between two whole minutes.
    fn minutes(&self, from_ms: i64, until_ms: i64) -> impl Iterator<Item = i64> {
        (from_ms.max(self.from_ms)..until_ms.min(self.until_ms)).step_by(MINUTE_MS as usize)
    }

    pub fn results(&self) -> usize {
        let minutes = self.minutes(i64::MIN, i64::MAX);
        let groups = |start_ms| {
            (0..self.groups.len()).filter(move |at| orders(start_ms, *at).next().is_some())
        };
        minutes.flat_map(groups).count()
    }

    /// A column over the orders of some groups between two times; `None` if it has no value.
    pub fn value(&self, column: &str, groups: &[usize], from_ms: i64, to_ms: i64) -> Option<f64> {
        let (mut count, mut items, mut cents, mut largest) = (0_u64, 0, 0, 0);
        for start_ms in self.minutes(from_ms, to_ms) {
            for order in groups.iter().flat_map(|group| orders(start_ms, *group)) {
                count += 1;
                items += order.quantity;
                cents += order.cents;
                largest = largest.max(order.cents);
            }
        }
        match column {
            "orders" => Some(count as f64),
            "items" => Some(items as f64),
            "revenue" => Some(cents as f64 / 100.0),
            "largest" => (count > 0).then_some(largest as f64 / 100.0),
            "mean" => (count > 0).then_some(cents as f64 / 100.0 / count as f64),
            other => panic!("there is no column {other}"),
        }
    }

    /// Creates the topic `orders` and fills it.
    pub fn produce(&self, address: SocketAddr) {
        create_topic(address);
        let mut connection = Connection::open(address);
        let served = poll(TIME_MAX, || connection.serves("orders", 0).then_some(()));
        served.expect("the topic is served");
        let minutes = Vec::from_iter(self.minutes(i64::MIN, i64::MAX));
        for minutes in minutes.chunks(BATCH_MINUTES) {
            let request = produce_request("orders", 0, &self.batch(minutes));
            connection.produce("orders", [&request[..]], 1);
        }
    }

    fn batch(&self, minutes: &[i64]) -> bytes::Bytes {
        let mut batch = BatchBuilder::new();
        for start_ms in minutes {
            for (group, (shop, country)) in self.groups.iter().enumerate() {
                for Order { cents, quantity } in orders(*start_ms, group) {
                    let (whole, rest) = (cents / 100, cents % 100);
                    let value = format!(
                        "{{\"shop\":\"{shop}\",\"country\":\"{country}\",\
                         \"amount\":{whole}.{rest:02},\"quantity\":{quantity}}}"
                    );
                    batch.push(*start_ms, None, Some(value.as_bytes()), &[]);
                }
            }
        }
        batch.build().expect("a small batch can be built")
    }
}

/// One to three random orders. Every tenth group has minutes without any.
fn orders(start_ms: i64, group: usize) -> impl Iterator<Item = Order> {
    let seed = mix(mix(start_ms as u64) ^ group as u64);
    let count = if group % 10 == 9 {
        seed % 4
    } else {
        1 + seed % 3
    };
    (0..count as u32).map(move |number| {
        let random = mix(seed.wrapping_add(u64::from(number)));
        Order {
            cents: 100 + random % 40_000,
            quantity: 1 + (random >> 32) % 20,
        }
    })
}

fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (value ^ (value >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 8
}

fn create_topic(address: SocketAddr) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let options = ClientOptions::new(&address.to_string());
        let mut client = Client::connect(options).await.expect("a client connects");
        let topic = NewTopic {
            name: "orders".to_owned(),
            partitions: Some(1),
            replication_factor: None,
            configs: Vec::new(),
        };
        let made = client.create_topic(&topic, false).await;
        made.expect("a topic is made");
    });
}
