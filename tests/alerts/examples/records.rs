//! The records of a web shop, in which some groups have incidents that last beyond the present.
//!
//! The records end in the future, so that no window ends by the clock while a slow test runs.

use std::ops::Range;

use jiff::Timestamp;
use serde_json::{Value, json};

pub const MINUTE_MS: i64 = 60_000;
pub const HOUR_MS: i64 = 60 * MINUTE_MS;
/// In minutes from now.
const MINUTES: Range<i64> = -70..25;
pub const INCIDENT: i64 = -30;

/// Each method returns lines for `produce --format json`, unless it says otherwise.
pub struct Records {
    /// A whole minute.
    pub now_ms: i64,
}

fn time(time_ms: i64) -> String {
    let time = Timestamp::from_millisecond(time_ms);
    time.expect("a time").to_string()
}

fn line(key: &str, time_ms: i64, value: &Value) -> String {
    let record = json!({ "key": key, "timestamp": time_ms, "value": value.to_string() });
    format!("{record}\n")
}

impl Records {
    /// So many times in each minute, each with that minute and its number in it.
    fn times(&self, count: i64) -> impl Iterator<Item = (i64, i64, i64)> {
        MINUTES.flat_map(move |minute| {
            let start_ms = self.now_ms + minute * MINUTE_MS;
            (0..count).map(move |at| (start_ms + at * MINUTE_MS / count, minute, at))
        })
    }

    /// `blip` burns its budget fast for five minutes, but not over the hour.
    pub fn requests(&self) -> String {
        let mut lines = String::new();
        for (time_ms, minute, at) in self.times(12) {
            let is_incident = minute >= INCIDENT;
            for (service, fails, is_slow) in [
                ("checkout", is_incident && at % 2 == 0, false),
                ("search", false, is_incident),
                ("blip", (-10..-5).contains(&minute) && at == 0, false),
            ] {
                let request = json!({
                    "service": service,
                    "status": if fails { 503 } else { 200 },
                    "duration_ms": if is_slow { 3_500 } else { 40 },
                });
                lines += &line(service, time_ms, &request);
            }
        }
        lines
    }

    pub fn payments(&self) -> String {
        let mut lines = String::new();
        for (time_ms, minute, at) in self.times(6) {
            for (country, declined) in [("Norway", 4), ("Sweden", 1), ("Denmark", 0)] {
                let is_declined = minute >= INCIDENT && at < declined || minute % 5 == 0 && at == 5;
                let payment =
                    json!({ "country": country, "approved": !is_declined, "time": time(time_ms) });
                lines += &line(country, time_ms, &payment);
            }
        }
        lines
    }

    /// Samples of node exporter, as remote write stores them.
    pub fn samples(&self) -> String {
        let mut lines = String::new();
        for (time_ms, minute, _) in self.times(1) {
            for host in ["host-well", "host-swapping", "host-filling", "host-dead"] {
                let has = |name: &str| host == name && minute >= INCIDENT;
                let available = if has("host-swapping") { 5 } else { 60 };
                let written = if has("host-filling") {
                    minute - INCIDENT
                } else {
                    0
                };
                let samples = [
                    ("up", i64::from(!has("host-dead"))),
                    ("node_exporter_build_info", 1),
                    ("node_memory_MemTotal_bytes", 100 << 20),
                    ("node_memory_MemAvailable_bytes", available << 20),
                    ("node_filesystem_avail_bytes", (100 - written) << 30),
                ];
                for (name, value) in samples
                    .iter()
                    .filter(|it| it.0 == "up" || !has("host-dead"))
                {
                    let sample = json!({
                        "service": "node", "name": name, "time": time(time_ms), "value": value,
                        "attributes": { "instance": host, "mountpoint": "/", "fstype": "ext4" },
                    });
                    lines += &line(&format!("{name} {host}"), time_ms, &sample);
                }
            }
        }
        lines
    }

    /// The body of an OTLP request with cumulative histograms.
    pub fn histograms(&self) -> String {
        let start = ((self.now_ms - 2 * HOUR_MS) * 1_000_000).to_string();
        let reports = self.times(1).flat_map(|(time_ms, minute, _)| {
            let slow = 5 * (minute - INCIDENT).max(0);
            [("api-slow", slow), ("api-fast", 0)].map(|(service, slow)| {
                let count = 100 * (minute - MINUTES.start);
                let point = json!({
                    "startTimeUnixNano": start, "timeUnixNano": (time_ms * 1_000_000).to_string(),
                    "count": count, "explicitBounds": [0.1, 1, 5],
                    "bucketCounts": [count - slow, 0, slow, 0],
                });
                let name = json!({ "key": "service.name", "value": { "stringValue": service } });
                let metric = json!({
                    "name": "http.server.request.duration",
                    "histogram": { "aggregationTemporality": 2, "dataPoints": [point] },
                });
                json!({
                    "resource": { "attributes": [name] },
                    "scopeMetrics": [{ "metrics": [metric] }],
                })
            })
        });
        json!({ "resourceMetrics": Vec::from_iter(reports) }).to_string()
    }

    /// The hour from which on `dune` has a quarter of its orders.
    pub fn halved_since_ms(&self) -> i64 {
        (self.now_ms / HOUR_MS - 2) * HOUR_MS
    }

    /// Eight days of orders from 08:00 to 21:00 local time, so that a week is not 168 rows.
    pub fn orders(&self, offset_hours: i64) -> String {
        const STEP_MS: i64 = 150_000;
        let first_ms = self.now_ms - 8 * 24 * HOUR_MS;
        let mut lines = String::new();
        for step in first_ms / STEP_MS..(self.now_ms + MINUTES.end * MINUTE_MS) / STEP_MS {
            let time_ms = step * STEP_MS;
            let is_open = (8..21).contains(&((time_ms / HOUR_MS + offset_hours) % 24));
            let is_before = time_ms < self.now_ms + INCIDENT * MINUTE_MS;
            let shops = [
                ("amber", is_before && step % 4 == 0),
                ("test-shop", is_before && step % 4 == 0),
                ("birch", true),
                ("dune", time_ms < self.halved_since_ms() || step % 4 == 0),
            ];
            for (shop, _) in shops.iter().filter(|(_, orders)| is_open && *orders) {
                let order = json!({ "shop": shop, "status": "paid", "order_time": time(time_ms) });
                lines += &line(shop, time_ms, &order);
            }
        }
        lines
    }
}
