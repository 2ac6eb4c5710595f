//! The events: JSON of about 200 bytes, the same in every run.

use std::net::SocketAddr;
use std::ops::Range;

use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_tests::process::poll;

use crate::jobs::TIME_MAX;

pub const TOPIC: &str = "events";
/// 2025-01-01T00:00:00Z.
pub const START_MS: i64 = 1_735_689_600_000;
/// The time of a last event, which ends all windows.
pub const CLOSING_MS: i64 = START_MS + 10 * 86_400_000;
pub const IN_FLIGHT: usize = 5;
pub const EVENTS_PER_BATCH: usize = 300;

const PLACES: [(&str, &str, &str); 8] = [
    ("NL", "Utrecht", "EUR"),
    ("NL", "Amsterdam", "EUR"),
    ("DE", "Berlin", "EUR"),
    ("DE", "Köln", "EUR"),
    ("FR", "Lyon", "EUR"),
    ("ES", "Valencia", "EUR"),
    ("GB", "Leeds", "GBP"),
    ("US", "San Francisco", "USD"),
];
const AGENTS: [&str; 3] = [
    "Mozilla/5.0 (X11; Linux x86_64)",
    "Mozilla/5.0 (Windows NT 10.0; Win64)",
    "Mozilla/5.0 (iPhone)",
];

#[derive(Clone, Copy)]
pub struct Stream {
    pub shops: usize,
    /// True if the shops take turns, so that each has equally many events.
    pub is_even: bool,
    /// Events in a millisecond of event time.
    pub per_ms: usize,
    /// True if places, agents, outcomes and the scales of amounts vary.
    pub is_varied: bool,
    pub has_iso_times: bool,
}

pub const PLAIN: Stream = Stream {
    shops: 1_000,
    is_even: false,
    per_ms: 1,
    is_varied: false,
    has_iso_times: false,
};
pub const VARIED: Stream = Stream {
    is_varied: true,
    ..PLAIN
};
pub const ISO: Stream = Stream {
    has_iso_times: true,
    ..VARIED
};

pub struct Event {
    shop: u64,
    page: u64,
    city: &'static str,
    agent: &'static str,
    pub country: &'static str,
    pub currency: &'static str,
    pub cents: u64,
    pub is_ok: bool,
}

impl Stream {
    pub fn event(&self, number: usize) -> Event {
        const PRIME: u64 = 2_654_435_761;
        let hash = mix(number);
        let choice = if self.is_varied {
            (hash >> 48) as usize
        } else {
            0
        };
        let (country, city, currency) = PLACES[choice % PLACES.len()];
        let shop = if self.is_even {
            number as u64 * PRIME
        } else {
            hash >> 32
        };
        Event {
            shop: shop % self.shops as u64,
            page: (hash >> 24) % 10_000,
            city,
            agent: AGENTS[choice % AGENTS.len()],
            country,
            currency,
            cents: (hash >> 16) % 50_000,
            is_ok: choice % 19 != 1,
        }
    }

    pub fn time_ms(&self, number: usize) -> i64 {
        START_MS + (number / self.per_ms) as i64
    }

    pub fn json(&self, number: usize, time_ms: i64) -> Vec<u8> {
        let Event {
            shop,
            page,
            city,
            agent,
            country,
            currency,
            cents,
            is_ok,
        } = self.event(number);
        let amount = match (cents / 100, cents % 100) {
            (whole, 0) if self.is_varied => whole.to_string(),
            (whole, part) if self.is_varied && part % 10 == 0 => format!("{whole}.{}", part / 10),
            (whole, part) => format!("{whole}.{part:02}"),
        };
        let time = match self.has_iso_times {
            true => format!("\"{}\"", timestamp_text(time_ms)),
            false => time_ms.to_string(),
        };
        format!(
            "{{\"id\":{number},\"shop\":\"u-{shop}\",\"amount\":{amount},\"currency\":\"{currency}\",\
             \"ts\":{time},\"page\":\"/shop/items/{page}\",\"agent\":\"{agent}\",\
             \"geo\":{{\"country\":\"{country}\",\"city\":\"{city}\"}},\"ok\":{is_ok}}}"
        )
        .into_bytes()
    }

    /// A produce request with the events of these numbers.
    pub fn request(&self, partition: usize, numbers: Range<usize>) -> Vec<u8> {
        let events = batch(numbers.len(), self.time_ms(numbers.start), |at| {
            self.json(numbers.start + at, self.time_ms(numbers.start + at))
        });
        produce_request(TOPIC, partition as i32, &events)
    }

    /// Spreads events over the partitions, which have these leaders.
    pub fn write(&self, leaders: &[SocketAddr], count: usize) {
        for (partition, leader) in leaders.iter().enumerate() {
            let starts = (0..count).step_by(EVENTS_PER_BATCH);
            let starts: Vec<_> = starts.skip(partition).step_by(leaders.len()).collect();
            let mut connection = connect(*leader, TOPIC, partition);
            for starts in starts.chunks(100) {
                let requests: Vec<_> = starts
                    .iter()
                    .map(|start| {
                        self.request(partition, *start..count.min(start + EVENTS_PER_BATCH))
                    })
                    .collect();
                connection.produce(TOPIC, requests.iter().map(Vec::as_slice), IN_FLIGHT);
            }
        }
    }

    /// Ends all windows.
    pub fn close(&self, leaders: &[SocketAddr]) {
        let last = batch(1, CLOSING_MS, |_| self.json(0, CLOSING_MS));
        for (partition, leader) in leaders.iter().enumerate() {
            let request = produce_request(TOPIC, partition as i32, &last);
            connect(*leader, TOPIC, partition).produce(TOPIC, [&request[..]], 1);
        }
    }
}

/// A pseudo-random number.
pub fn mix(number: usize) -> u64 {
    const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
    let hash = (number as u64).wrapping_add(1).wrapping_mul(ODD);
    (hash ^ hash >> 32).wrapping_mul(ODD)
}

pub fn connect(leader: SocketAddr, topic: &str, partition: usize) -> Connection {
    let mut connection = Connection::open(leader);
    let serves = || connection.serves(topic, partition as i32).then_some(());
    poll(TIME_MAX, serves).expect("the partition is served");
    connection
}
