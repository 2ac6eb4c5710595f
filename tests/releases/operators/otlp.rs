//! The format `otlp` and the default topics of the OTLP routes, from level 34 on. Each request goes
//! to its route, and whole to a topic, as from the Collector's Kafka exporter.

use std::collections::BTreeMap;

use serde_json::json;
use streamgauge_tests::broker::{Broker, only_streamgauge};

use super::counters::{post, time_ms};
use super::{Suite, outputs, wait_until_read};
use crate::scenario::{Scenario, records};
use crate::{SETTINGS, kept_level, levels_from, say};

const FIRST_LEVEL: i16 = 34;
const JOBS: &str = include_str!("otlp.yaml");

struct Otlp;

impl Suite for Otlp {
    const NAME: &str = "otlp";
    const JOBS: &[&str] = &[JOBS];

    /// The compressed records of `otlp_logs` stay, and are compared.
    fn sources() -> BTreeMap<&'static str, i32> {
        BTreeMap::from([("collected", 1), ("otlp_metrics", 1), ("otlp_spans", 1)])
    }

    fn outputs(broker: &Broker) -> String {
        outputs::read(broker, Self::JOBS) + &records(broker, "otlp_logs").concat()
    }

    /// The routes create their topics.
    fn first(broker: &Broker) {
        say(broker, "topic create collected", "");
        Self::produce(broker, "first", |_| ());
        say(broker, "apply -f -", JOBS);
        wait_until_read(broker);
        let outputs = Self::outputs(broker);
        assert!(outputs.contains("otlp_logs"), "{outputs}");
    }

    fn produce(broker: &Broker, phase: &str, after_batch: fn(&Broker)) {
        let minutes: &[u32] = match phase {
            "first" => &[1, 6],
            "second" => &[7],
            "third" => &[8],
            _ => &[11, 120],
        };
        for &minute in minutes {
            export(broker, minute);
            after_batch(broker);
        }
    }
}

fn scenario(level: i16) -> Scenario {
    Scenario {
        settings: &SETTINGS,
        ..Otlp::scenario(level)
    }
}

/// Sends a reading of a counter, a span and a log record.
fn export(broker: &Broker, minute: u32) {
    let [start, now] = [0, minute].map(|it| time_ms(it) * 1_000_000);
    let point = json!({ "startTimeUnixNano": start, "timeUnixNano": now, "asInt": minute.pow(2) });
    let sum = json!({ "aggregationTemporality": 2, "isMonotonic": true, "dataPoints": [point] });
    let metric = json!({ "name": "requests", "sum": sum });
    let span = json!({
        "name": "pay",
        "traceId": format!("{minute:032x}"),
        "spanId": format!("{minute:016x}"),
        "startTimeUnixNano": now - u64::from(minute) * 1_000_000,
        "endTimeUnixNano": now,
    });
    let log = json!({ "timeUnixNano": now, "body": { "stringValue": "paid" } });
    let service = json!({ "key": "service.name", "value": { "stringValue": "shop" } });
    for (route, signal, list, item) in [
        ("metrics", "Metrics", "metrics", metric),
        ("traces", "Spans", "spans", span),
        ("logs", "Logs", "logRecords", log),
    ] {
        let request = json!({ format!("resource{signal}"): [{
            "resource": { "attributes": [service] },
            format!("scope{signal}"): [{ list: [item] }],
        }] });
        let (request, headers) = (format!("{request}\n"), ["Content-Type: application/json"]);
        post(
            broker,
            &format!("/v1/{route}"),
            &headers,
            request.as_bytes(),
        );
        say(broker, "produce collected", &request);
    }
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn jobs_on_requests_and_on_the_default_topics_continue() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
