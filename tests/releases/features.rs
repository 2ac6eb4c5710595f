//! Everything that a release from level 30 on can store: every kind of job with open state, a
//! handover between two versions, alerts, silences, schemas, users, ACLs and quotas.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, UNIX_EPOCH};

use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use streamgauge_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;
use streamgauge_tests::wire::Wire;

use crate::scenario::{Scenario, all_records};
use crate::{TIME_MAX, levels_from, say, values};

const FIRST_LEVEL: i16 = 30;

const SETTINGS: [&str; 8] = [
    "streamgauge.shards=1",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "log.retention.ms=-1",
    "streamgauge.aggregation.combine.interval.ms=20",
    "http.listeners=127.0.0.1:0",
    "authorizer.class.name=StandardAuthorizer",
    "super.users=User:ANONYMOUS",
];

const JOBS: &str = include_str!("features.yaml");

/// Gets another aggregate while its window is open.
const CHANGED: &str = "\
topic: changed
from: { topic: events }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 5m }
aggregate: { n: count(*) }
";

const TOPICS: [&str; 20] = [
    "aggregates",
    "aggregates-late",
    "aggregates-dead",
    "minutes",
    "revised",
    "hopping",
    "cumulative",
    "calendar",
    "sessions",
    "statement",
    "filtered",
    "unpaid",
    "paired",
    "countries",
    "matches",
    "in-avro",
    "from-avro",
    "paused",
    "changed",
    "alerts",
];

/// The subject, the type and the text of each schema.
const SCHEMAS: [(&str, &str, &str); 3] = [
    ("avro-value", "AVRO", r#""long""#),
    ("json-value", "JSON", r#"{"type":"string"}"#),
    (
        "proto-value",
        "PROTOBUF",
        "syntax = \"proto3\"; message Sale { int64 amount = 1; }",
    ),
];
const QUOTA: f64 = 1_000_000.0;
/// A silence cannot last longer than a year.
const SILENCE_DAYS: u64 = 364;

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-features"),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            for topic in ["events", "payments", "readings"] {
                say(broker, &format!("topic create {topic}"), "");
            }
            say(
                broker,
                "topic create customers --config cleanup.policy=compact",
                "",
            );
            let customers = "ann={\"country\":\"NL\"}\nbob={\"country\":\"JP\"}\n";
            say(broker, "produce customers --key-separator =", customers);
            say(broker, "apply -f -", &format!("{JOBS}---\n{CHANGED}"));
            produce(broker, &[0, 1, 2], |_| ());
            store_the_rest(broker);
        },
        second: |broker| {
            say(broker, "job pause paused", "");
            produce(broker, &[3, 4, 5, 6], |_| ());
            // The next version takes over after what the first has read, which must be certain.
            let has_read = || say(broker, "consume changed --from-beginning -n 1", "");
            assert!(has_read().contains("window_start"));
            say(
                broker,
                "apply -f -",
                &CHANGED.replace("n: count(*)", "high: max(amount)"),
            );
            say(broker, "produce events", "not JSON\n");
        },
        rest: match level {
            ..34 => |broker| rest(broker, |_| ()),
            // The late event and the late payment each revise this join, unless they share a batch.
            _ => |broker| rest(broker, |broker| drop(values(broker, "paired", 2))),
        },
    }
}

fn rest(broker: &Broker, after_events: fn(&Broker)) {
    say(broker, "job resume paused", "");
    // From level 33 on, the late minute revises this result, or else would be part of it.
    values(broker, "paused", 1);
    produce(broker, &[7, 1, 8, 11, 2_000], after_events);
}

fn outputs(broker: &Broker) -> String {
    let records = all_records(broker, &TOPICS);
    // This alert is about the last hour of the clock, and the earlier releases lack it.
    let lines = records.split_inclusive('\n');
    String::from_iter(lines.filter(|line| !line.contains("ResultsIncomplete")))
}

/// Records for each of these minutes of 2026.
fn produce(broker: &Broker, minutes: &[u32], after_events: fn(&Broker)) {
    let [mut events, mut payments, mut readings] = [const { String::new() }; 3];
    for minute in minutes {
        let (day, hour) = (1 + minute / 1_440, minute % 1_440 / 60);
        let at = |second: u32| format!("2026-01-{day:02}T{hour:02}:{:02}:{second}Z", minute % 60);
        for (second, shop, who) in [(10, "elm", "ann"), (20, "amber", "bob"), (30, "elm", "cy")] {
            let (id, amount) = (minute * 100 + second, (minute * 37 + second) % 100);
            events += &format!(
                r#"{{"at":"{}","id":{id},"shop":"{shop}","who":"{who}","amount":{amount}}}"#,
                at(second)
            );
            events.push('\n');
        }
        let paid = minute.saturating_sub(1) * 100 + 10;
        payments += &format!("{{\"at\":\"{}\",\"id\":{paid}}}\n", at(40));
        readings += &format!("{},{minute}\n", at(50));
    }
    say(broker, "produce events", &events);
    after_events(broker);
    say(broker, "produce payments", &payments);
    say(broker, "produce readings", &readings);
}

fn store_the_rest(broker: &Broker) {
    say(
        broker,
        &format!("alert silence add Busy shop=elm --for {SILENCE_DAYS}d --by ann"),
        "",
    );
    say(broker, "user set alice", "a long password\n");
    say(
        broker,
        "acl add alice read --topic shop-* --group readers",
        "",
    );
    say(broker, "acl add alice write --topic events --deny", "");
    for (subject, kind, schema) in SCHEMAS {
        let body = serde_json::json!({ "schemaType": kind, "schema": schema }).to_string();
        let (address, length) = (broker.http_address(), body.len());
        let mut stream = TcpStream::connect(address).expect("the port is open");
        let request = format!(
            "POST /subjects/{subject}/versions HTTP/1.0\r\nHost: {address}\r\n\
             Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).expect("a request");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("a response");
        assert!(answer.contains("{\"id\":"), "{answer}");
    }
    let text = StrBytes::from_static_str;
    let user = EntityData::default()
        .with_entity_type(text("user"))
        .with_entity_name(Some(text("alice")));
    let rate = OpData::default()
        .with_key(text("producer_byte_rate"))
        .with_value(QUOTA);
    let entry = EntryData::default()
        .with_entity(vec![user])
        .with_ops(vec![rate]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let answer = Wire::connect(broker.address()).ask(1, &request);
    assert_eq!(answer.expect("a response").entries[0].error_code, 0);
}

/// The age of the data directory, by the timestamp of a topic's first record.
pub fn age_in_days(broker: &Broker, topic: &str) -> u64 {
    let first = say(
        broker,
        &format!("consume {topic} --from-beginning --format json -n 1"),
        "",
    );
    let first: serde_json::Value = serde_json::from_str(&first).expect("JSON");
    let written = UNIX_EPOCH + Duration::from_millis(first["timestamp"].as_u64().expect("a time"));
    written.elapsed().unwrap_or_default().as_secs() / 86_400
}

fn check_the_rest(broker: &Broker) {
    let silence: &[&str] = match age_in_days(broker, "events") < SILENCE_DAYS {
        true => &["Busy", "elm", "ann"],
        false => &[],
    };
    for (command, parts) in [
        ("alert silence list", silence),
        ("user list", &["alice"]),
        ("acl list", &["shop-", "readers", "events"]),
        ("dashboard show shop", &["column: total"]),
    ] {
        let mut shown = String::new();
        let found = poll(TIME_MAX, || {
            shown = say(broker, command, "");
            parts.iter().all(|part| shown.contains(part)).then_some(())
        });
        assert!(found.is_some(), "{command}: {shown}");
    }
    for (subject, kind, schema) in SCHEMAS {
        let path = format!("/subjects/{subject}/versions/1");
        let stored = get_json(broker.http_address(), &path);
        assert_eq!(stored["schemaType"].as_str().unwrap_or("AVRO"), kind);
        let words = |text: &str| text.split_whitespace().collect::<String>();
        assert_eq!(stored["schema"].as_str().map(words), Some(words(schema)));
    }
    let answer = Wire::connect(broker.address()).ask(1, &DescribeClientQuotasRequest::default());
    let quotas = answer.expect("a response").entries.expect("quotas");
    assert_eq!(quotas[0].values[0].value, QUOTA);
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(crate::kept_level()).keep();
}

#[test]
fn all_that_a_release_can_store_goes_on_as_if_there_were_no_upgrade() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(check_the_rest);
    }
}
