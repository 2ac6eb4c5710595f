//! Counters and histograms, from level 32 on. The readings come by OTLP and remote write, because a
//! series continues only if a later version gives its records the same key and attributes.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::send;

use super::Suite;
use crate::{kept_level, levels_from};

const FIRST_LEVEL: i16 = 32;
/// 2026-01-01T00:00:00Z.
const START_MS: u64 = 1_767_225_600_000;

struct Counters;

impl Suite for Counters {
    const NAME: &str = "counters";
    const JOBS: &[&str] = &[include_str!("counters.yaml")];

    fn sources() -> BTreeMap<&'static str, i32> {
        BTreeMap::from([("metrics", 1), ("samples", 1)])
    }

    fn produce(broker: &Broker, phase: &str, after_batch: fn(&Broker)) {
        // Minute 7 is sent again after the upgrade, and its delta must count once.
        let minutes: &[u32] = match phase {
            "first" => &[1, 3, 6],
            "second" => &[7],
            "third" => &[7, 8],
            _ => &[11, 120, 240],
        };
        for &minute in minutes {
            export(broker, minute);
            remote_write(broker, minute);
            after_batch(broker);
        }
    }
}

pub fn time_ms(minute: u32) -> u64 {
    START_MS + u64::from(minute) * 60_000
}

/// Sends two counters and three histograms by OTLP. Host `b` restarts at the upgrade.
fn export(broker: &Broker, minute: u32) {
    const DELTA: u8 = 1;
    const CUMULATIVE: u8 = 2;
    let metric = |name: &str, kind: &str, temporality: u8, start: u32, mut point: Value| {
        point["startTimeUnixNano"] = json!(time_ms(start) * 1_000_000);
        point["timeUnixNano"] = json!(time_ms(minute) * 1_000_000);
        let data = json!({ "aggregationTemporality": temporality, "dataPoints": [point] });
        json!({ "name": name, kind: data })
    };
    let counter = |host: &str, start: u32, value: u32| {
        let host = json!({ "key": "host", "value": { "stringValue": host } });
        let point = json!({ "attributes": [host], "asInt": value });
        metric("requests", "sum", CUMULATIVE, start, point)
    };
    let buckets = [minute, minute * minute, 2 * minute];
    let (count, sum) = (buckets.iter().sum::<u32>(), 10 * minute);
    let explicit =
        json!({ "count": count, "sum": sum, "explicitBounds": [1, 5], "bucketCounts": buckets });
    let positive = json!({ "offset": -1, "bucketCounts": buckets });
    let scaled = json!({ "count": count, "sum": sum, "scale": 1, "positive": positive });
    let metrics = [
        counter("a", 0, minute),
        counter("b", if minute > 7 { 7 } else { 0 }, 1_000 * minute),
        metric("explicit", "histogram", CUMULATIVE, 0, explicit.clone()),
        metric("delta", "histogram", DELTA, minute - 1, explicit),
        metric("scaled", "exponentialHistogram", CUMULATIVE, 0, scaled),
    ];
    let body = json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": metrics }] }] });
    let headers = ["Content-Type: application/json"];
    post(broker, "/v1/metrics", &headers, body.to_string().as_bytes());
}

/// Sends a classic histogram, and a counter that has no reading in the window that is open at the
/// upgrade.
fn remote_write(broker: &Broker, minute: u32) {
    let series = |name: &str, other: (&str, &str), value: u32| {
        let labels = [("__name__", name), other].map(|(name, value)| {
            field(
                1,
                &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat(),
            )
        });
        // A double as field 1, and a varint as field 2.
        let value = f64::from(value).to_le_bytes();
        let sample = [&[0x09][..], &value, &[0x10], &varint(time_ms(minute))].concat();
        field(1, &[labels.concat(), field(2, &sample)].concat())
    };
    let mut request = series("seconds_bucket", ("le", "1"), minute);
    request.extend(series("seconds_bucket", ("le", "+Inf"), minute * minute));
    if !(5..10).contains(&minute) {
        request.extend(series("rare_total", ("job", "node"), 100 * minute));
    }
    // A Snappy block of one literal, whose length takes a byte.
    let last = u8::try_from(request.len() - 1).expect("a short request");
    let body = [varint(request.len() as u64), vec![60 << 2, last], request].concat();
    let headers = [
        "Content-Type: application/x-protobuf",
        "Content-Encoding: snappy",
    ];
    post(broker, "/api/v1/write", &headers, &body);
}

/// A length-delimited field of Protobuf.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2][..], &varint(bytes.len() as u64), bytes].concat()
}

fn varint(number: u64) -> Vec<u8> {
    let low = number.to_le_bytes()[0];
    match number >> 7 {
        0 => vec![low],
        rest => [vec![low | 0x80], varint(rest)].concat(),
    }
}

pub fn post(broker: &Broker, path: &str, headers: &[&str], body: &[u8]) {
    let (status, answer) = send(broker.http_address(), "POST", path, headers, body);
    assert!(matches!(status, 200 | 204), "{path}: {}", answer.body);
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    Counters::scenario(kept_level()).keep();
}

#[test]
fn counters_and_histograms_continue_from_their_last_readings() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        Counters::scenario(level).upgrade(|_| ());
    }
}
