//! A link that is down is not a quiet stream.
//!
//! Only Kafka's broker 2 is cut off. It has one of the two partitions of `cut-sales`, the table
//! that `cut-clicks` is joined with, and the heartbeats whose absence is an alert.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};
use streamgauge_tests::web_server::WebServer;

use crate::driver::{Client, event};
use crate::kafka::Kafka;
use crate::local::{Local, by_topic, links_file};
use crate::wait::{now_ms, retry, until, until_equal};

const JOBS: &str = "\
topic: revenue
partitions: 1
from: { topic: cut-sales, start: earliest }
time: { field: time, idle_timeout: 1s }
window: { tumbling: 1s }
aggregate: { sales: count(*), revenue: sum(amount) }
---
topic: located
partitions: 1
from: { topic: cut-clicks, as: c, start: earliest }
join: [{ table: cut-users, as: u, on: c.visitor = u.key, type: left }]
time: { field: time, idle_timeout: 1s }
select: [country: u.country]
";
const SILENCE: &str = "\
topic: pulse
partitions: 1
from: { topic: cut-beats, start: earliest }
time: { field: time, idle_timeout: 1s }
window: { tumbling: 1s }
group_by: [host]
aggregate: { beats: count(*) }
---
topic: pulse-alerts
partitions: 1
from: { topic: pulse }
rules: [{ alert: Silent, expr: beats = 0 }]
";
const MIRROR: &str = "mirror: ['cut-.*']";
const FAILING: &str = r#"streamgauge_link_failing{link="main"}"#;

pub fn jobs_wait_for_a_cut_link(kafka: &Kafka) {
    let source = &kafka.source;
    source.create_topic("cut-sales", &[&[1], &[2]], json!({}));
    source.create_topic("cut-clicks", &[&[1]], json!({}));
    source.create_topic("cut-users", &[&[2]], json!({ "cleanup.policy": "compact" }));
    source.create_topic("cut-beats", &[&[2]], json!({}));
    let start = now_ms() / 1_000 - 600;
    write_trade(source, start..start + 5, "NL");
    let hook = WebServer::accepting();
    let local = start_behind_proxies(kafka, &hook);
    let here = kafka.driver.client(&local.broker.bootstrap());
    apply(&local, JOBS);
    apply(&local, SILENCE);
    await_results(&here, &["NL"]);

    // The heartbeats run ahead of the clock, so that the cut comes before they end.
    let beats_end = now_ms() / 1_000 + 3;
    write_beats(source, beats_end - 6..beats_end);
    local.await_mirror("cut-beats", "running", 6);
    let proxy = &kafka.brokers[1].proxy;
    proxy.there.cut();
    proxy.back.cut();
    let cut_ms = now_ms();
    write_trade(source, start + 5..start + 10, "SE");
    until(|| here.end_offset("cut-sales", 0), |end| *end == 10);
    until(|| here.end_offset("cut-clicks", 0), |end| *end == 10);
    await_reported_outage(&local, &hook);

    let silence_start = now_ms() / 1_000 + 1;
    write_beats(source, beats_end..silence_start);
    proxy.there.heal();
    proxy.back.heal();
    let (control, uncut) = kafka.link("uncut", MIRROR);
    apply(&control, JOBS);
    for (broker, client) in [(&local, &here), (&control, &uncut)] {
        await_results(client, &["NL", "SE"]);
        for topic in ["revenue", "located"] {
            let job = until(|| job(broker, topic), |job| job["state"] == "running");
            assert_eq!(job["late"], 0, "{job}");
        }
    }
    await_link_down(&hook, "resolved");
    local.await_metric(FAILING, |failing| failing == 0.0);
    assert_silence_fires_only_after(&here, cut_ms..silence_start * 1_000);
    // A window that was emitted without the cut partition shows here, with its revision.
    for topic in ["located", "revenue"] {
        assert_eq!(here.read_json(topic), uncut.read_json(topic), "{topic}");
    }
}

fn start_behind_proxies(kafka: &Kafka, hook: &WebServer) -> Local {
    let bootstrap = format!("127.0.0.1:{}", kafka.brokers[0].proxy.port());
    let links = links_file(
        &bootstrap,
        &format!("{MIRROR}, notify: [ops], alert_after: 1s"),
    );
    let receivers = format!(
        "receivers:\n  ops: {{ webhook: 'http://{}', group_wait: 1ms, group_interval: 1ms }}\n",
        hook.address
    );
    let files = [("links.yaml", &*links), ("receivers.yaml", &receivers)];
    Local::start(
        "cut",
        &files,
        &["alert.receivers.file={dir}/receivers.yaml"],
    )
}

fn apply(local: &Local, jobs: &str) {
    local.await_link(|link| link["mirrors"].as_array().is_some_and(|all| all.len() == 4));
    local.run("apply -f -", jobs);
}

/// Moves the user to `country`. Each second then has a click, and a sale in each partition.
fn write_trade(source: &Client, seconds: Range<i64>, country: &str) {
    let mut user = event(0, json!({ "country": country, "time": seconds.start }));
    user["key"] = json!("ada");
    source.write("cut-users", &[user]);
    let click = |time| event(0, json!({ "visitor": "ada", "time": time }));
    source.write("cut-clicks", &Vec::from_iter(seconds.clone().map(click)));
    let sales =
        |time| [0, 1].map(|index| event(index, json!({ "amount": index + 1, "time": time })));
    source.write("cut-sales", &Vec::from_iter(seconds.flat_map(sales)));
}

fn write_beats(source: &Client, seconds: Range<i64>) {
    let beat = |time| event(0, json!({ "host": "elm", "time": time }));
    source.write("cut-beats", &Vec::from_iter(seconds.map(beat)));
}

/// Waits for the results of five seconds of trade in each country.
#[track_caller]
fn await_results(client: &Client, countries: &[&str]) {
    let five = |country| vec![json!({ "country": country }); 5];
    let located: Vec<Value> = countries.iter().flat_map(five).collect();
    until_equal(|| (client.read_json("located"), located.clone()));
    let totals = vec![json!([2, 3]); located.len()];
    until_equal(|| (revenue(client).into_values().collect(), totals.clone()));
}

/// The latest sales and revenue of each window.
fn revenue(client: &Client) -> BTreeMap<String, Value> {
    let mut windows = BTreeMap::new();
    for result in client.read_json("revenue") {
        let totals = json!([result["sales"], result["revenue"]]);
        windows.insert(result["window_start"].to_string(), totals);
    }
    windows
}

fn job(local: &Local, topic: &str) -> Value {
    by_topic(&local.api("/api/jobs")["items"], topic).clone()
}

fn await_reported_outage(local: &Local, hook: &WebServer) {
    for topic in ["revenue", "located", "pulse"] {
        until(
            || job(local, topic),
            |job| job["state"] == "waiting" && job["reason"].to_string().contains("link 'main'"),
        );
    }
    local.await_link(|link| link["state"] == "failing");
    local.await_metric(FAILING, |failing| failing == 1.0);
    local.await_metric(r#"streamgauge_link_errors_total{link="main"}"#, |errors| {
        errors > 0.0
    });
    await_link_down(hook, "firing");
}

#[track_caller]
fn await_link_down(hook: &WebServer, status: &str) {
    let message = retry(|| {
        // The receiver gets the alerts of the rules too.
        let mut messages = hook.received().into_iter().map(|request| request.json());
        let latest = messages.rfind(|it| it["alerts"][0]["labels"]["alertname"] == "LinkDown");
        let latest = latest.filter(|message| message["status"] == status);
        latest.ok_or(format!("no notification is {status}"))
    });
    let labels = &message["alerts"][0]["labels"];
    assert_eq!(labels["link"], "main", "{message}");
    assert_eq!(labels["severity"], "critical", "{message}");
}

/// The heartbeats really end after the outage, which shows that the rule can fire.
fn assert_silence_fires_only_after(here: &Client, outage_ms: Range<i64>) {
    retry(|| {
        let alerts = here.read_json("pulse-alerts");
        for alert in alerts.iter().filter(|alert| alert["state"] == "firing") {
            let start: jiff::Timestamp = alert["window_start"].as_str().unwrap().parse().unwrap();
            let start_ms = start.as_millisecond();
            assert!(!outage_ms.contains(&start_ms), "the outage fired {alert}");
            if start_ms >= outage_ms.end {
                return Ok(());
            }
        }
        Err(format!("real silence fires no alert: {}", json!(alerts)))
    });
}
