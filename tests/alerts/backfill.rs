//! Stored incidents are history to new rules and to a reset. Those in new records never are.

use jiff::Timestamp;
use serde_json::json;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::http::send;
use streamgauge_tests::requests;
use streamgauge_tests::wire::Wire;

use super::events::{labels, open};
use super::hook::Hook;
use super::shop::{run_on, write_receivers};

const WINDOWS: &str = "\
topic: temps
from: { topic: readings, format: FORMAT }
time: { field: at, unit: ms, max_out_of_orderness: 0s, idle_timeout: 1h }
group_by: [host]
window: { tumbling: 1m }
aggregate: { temp: max(temp) }
";
const FILTER: &str = "\
topic: temps
from: { topic: readings, format: FORMAT }
time: { field: at, unit: ms }
where: temp > 50
";
const RULES: &str = "---
topic: alerts
from: { topic: temps }
rules: [{ alert: Hot, expr: temp > 100 }]
";
const TIMING: &str = "group_wait: 2s, group_interval: 1ms, send_resolved: false";

/// Sends an incident that is over: a high reading, and normal ones in the next minutes.
fn incident(bootstrap: &str, format: &str, host: &str, minutes_ago: i64) {
    let now_ms = Timestamp::now().as_millisecond();
    for (minute, temp) in (0..).zip([131, 1, 1, 1]) {
        let at = now_ms - (minutes_ago - minute) * 60_000;
        if format == "json" {
            let line = json!({ "at": at, "host": host, "temp": temp }).to_string();
            run_on(bootstrap, &["produce", "readings"], &line).expect_success("produce");
            continue;
        }
        let batch = BatchBuilder::new().record(now_ms, None, Some(&avro(at, host, temp)));
        let request = requests::produce("readings", 0, batch.build().expect("a batch"));
        let answer = Wire::connect(bootstrap.parse().expect("one address")).ask(9, &request);
        let answer = answer.expect("an answer");
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    }
}

fn avro(at: i64, host: &str, temp: i64) -> Vec<u8> {
    let long = |number: i64| {
        let mut bytes = Vec::new();
        let mut rest = number * 2;
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        [bytes, vec![rest as u8]].concat()
    };
    let host = [long(host.len() as i64), host.into()].concat();
    [vec![0, 0, 0, 0, 1], long(at), host, long(temp)].concat()
}

/// Each message must have the newest incident and no other.
fn check(bootstrap: &str, hook: &Hook, job: &str, format: &str) {
    let run = |arguments: &[&str], input: &str| {
        run_on(bootstrap, arguments, input).expect_success(&arguments.join(" "))
    };
    run(&["topic", "create", "readings", "--partitions", "1"], "");
    incident(bootstrap, format, "stored", 300);
    run(
        &["apply", "-f", "-"],
        &(job.replace("FORMAT", format) + RULES),
    );
    incident(bootstrap, format, "after-apply", 50);
    assert_eq!(labels(&hook.next(), "host"), ["after-apply"]);

    if job == FILTER {
        // Until a reset takes over, both versions of a filter write a new row.
        return;
    }
    run(&["job", "reset", "temps", "--from", "earliest"], "");
    incident(bootstrap, format, "after-reset", 30);
    assert_eq!(labels(&hook.next(), "host"), ["after-reset"]);
}

#[test]
fn only_new_records_notify_after_an_apply_and_a_reset() {
    if only_streamgauge("alerts") {
        return;
    }
    for (at, (job, format)) in [(WINDOWS, "avro"), (FILTER, "json")].iter().enumerate() {
        let hook = Hook::start();
        let shop = open(&format!("alerts-backfill-{at}"), &hook, TIMING);
        let fields = [("at", "long"), ("host", "string"), ("temp", "long")];
        let fields = fields.map(|(name, kind)| json!({ "name": name, "type": kind }));
        let schema = json!({ "type": "record", "name": "Reading", "fields": fields });
        let (status, answer) = send(
            shop.broker.http_address(),
            "POST",
            "/subjects/readings-value/versions",
            &["Content-Type: application/json"],
            json!({ "schema": schema.to_string() })
                .to_string()
                .as_bytes(),
        );
        assert_eq!(status, 200, "{}", answer.body);
        check(&shop.broker.bootstrap(), &hook, job, format);
    }
}

#[test]
fn only_new_records_notify_in_a_cluster() {
    if only_streamgauge("alerts") {
        return;
    }
    let (hook, directory) = (Hook::start(), tempfile::tempdir().expect("a directory"));
    let ops = format!(
        "  ops: {{ webhook: 'http://{}', {TIMING} }}\n",
        hook.address
    );
    write_receivers(&directory, &ops);
    let file = directory.path().join("receivers.yaml");
    let setting = format!("alert.receivers.file={}", file.display());
    let cluster = Cluster::start_prepared("alerts-backfill", &[&setting], |_, _| ());
    check(&cluster.bootstrap(), &hook, WINDOWS, "json");
}
