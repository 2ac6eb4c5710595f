//! The readers inside the broker and the commands, over records that are only in the store, and
//! not in its cache.

use std::fs;
use std::ops::Range;

use serde_json::Value;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{FindCoordinatorRequest, OffsetCommitRequest};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::send;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::{self, text};

use super::{
    Client, EARLIEST, EARLIEST_LOCAL, FIRST_MS, LATEST, SUM, Store, TIERED, TIME_MAX, until,
};

/// A broker with 3,000 remote records in the topic `events`.
fn archive(store: &Store, name: &str, more: &[&str]) -> (Broker, Client) {
    let (broker, client) = store.broker(name, more);
    client.run(&format!("topic create events {TIERED}"), "");
    client.write("events", 0..3_000);
    client.await_offset("events", EARLIEST_LOCAL, 3_000);
    (broker, client)
}

fn restart(broker: &mut Broker, topic: &str) {
    broker.kill_and_restart();
    Client(broker.address()).await_offset(topic, EARLIEST, 0);
}

/// `None` unless the request succeeds.
fn try_get(broker: &Broker, path: &str) -> Option<Value> {
    let (status, answer) = send(broker.http_address(), "GET", path, &[], b"");
    (status == 200).then(|| serde_json::from_str(&answer.body).unwrap())
}

#[test]
fn a_query_detects_the_format_of_remote_records() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = store.broker("tiering-query", &[]);
    client.run(&format!("topic create tiered {TIERED}"), "");
    client.run("topic create plain -c retention.ms=-1", "");
    let mut lines = BatchBuilder::new().record(FIRST_MS, None, Some(b"shop,amount"));
    for n in 0..200 {
        let line = format!("shop-{},{n}", n % 3);
        lines = lines.record(FIRST_MS, None, Some(line.as_bytes()));
    }
    let lines = lines.build().unwrap();
    for topic in ["tiered", "plain"] {
        client.await_offset(topic, LATEST, 0);
        let request = requests::produce(topic, 0, lines.clone());
        client.wire().ask(9, &request).unwrap();
    }
    client.await_offset("tiered", EARLIEST_LOCAL, 201);
    restart(&mut broker, "tiered");
    for topic in ["tiered", "plain"] {
        let query = format!("SELECT sum(amount) AS s FROM {topic}");
        let said = client.try_run(&["sql", "-o", "csv", &query], "");
        let said = said.expect_success(&query);
        let sum = said.lines().last().and_then(|it| it.parse::<f64>().ok());
        assert_eq!(sum, Some(19_900.0), "{topic}: {said}");
    }
}

#[test]
fn a_job_is_backfilled_from_a_time_in_the_store() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = archive(&store, "tiering-backfill", &[]);
    client.run("apply -f -", SUM);
    client.await_sum(0..3_000);
    restart(&mut broker, "events");
    // The time of offset 600.
    client.run("job reset total --from 2023-11-14T22:24:00Z --force", "");
    client.await_sum(600..3_000);
}

#[test]
fn the_lag_of_a_group_has_the_age_of_a_remote_record() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (broker, client) = archive(&store, "tiering-lag", &[]);
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(1_200);
    let topic = OffsetCommitRequestTopic::default().with_name(text("events"));
    let commit = OffsetCommitRequest::default()
        .with_group_id(text("slow"))
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let find = FindCoordinatorRequest::default().with_key(text("slow"));
    until("the commit", || {
        let mut wire = client.wire();
        wire.ask(2, &find).unwrap();
        wire.ask(6, &commit).unwrap().topics[0].partitions[0].error_code == 0
    });
    let before_ms = now_ms();
    let found = poll(TIME_MAX, || {
        let group = try_get(&broker, "/api/groups/slow")?;
        let partition = &group["partitions"][0];
        partition["lag"]
            .as_i64()
            .zip(partition["behind_ms"].as_i64())
    });
    let (lag, behind_ms) = found.expect("the lag in records and in time");
    assert_eq!(lag, 1_800);
    let asked_at_ms = FIRST_MS + 1_200_000 + behind_ms;
    assert!((before_ms..=now_ms()).contains(&asked_at_ms), "{behind_ms}");
}

/// Waits until the chart of these minutes has the sum of each one's offsets.
fn await_chart(broker: &Broker, minutes: Range<i64>) {
    let [from, to] = [minutes.start, minutes.end].map(|it| FIRST_MS + it * 60_000);
    let path = format!("/api/topics/minutes/chart?column=n&from={from}&to={to}");
    let sums = Value::from_iter(minutes.map(|it| (it * 60..it * 60 + 60).sum::<i64>()));
    until(&format!("{sums} in {path}"), || {
        try_get(broker, &path).is_some_and(|chart| chart["groups"][0]["values"] == sums)
    });
}

#[test]
fn charts_read_remote_results_and_those_of_local_ones_need_no_store() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = Store::new();
    let (mut broker, client) = store.broker("tiering-chart", &[]);
    client.run("topic create events -c retention.ms=-1", "");
    let job = "topic: minutes\npartitions: 1\nfrom: { topic: events }\ntime: record\n\
               group_by: [kind]\nwindow: { tumbling: 1m }\naggregate: { n: sum(n) }\n";
    client.run("apply -f -", job);
    client.run(&format!("topic alter minutes {TIERED}"), "");
    client.write("events", 0..630);
    until("ten results are remote", || {
        client.offset("minutes", EARLIEST_LOCAL) >= Some(10)
    });
    client.run("topic alter minutes -c local.retention.ms=-2", "");
    client.write("events", 630..1_230);
    until("twenty results", || {
        client.offset("minutes", LATEST) >= Some(20)
    });

    store.unmount();
    restart(&mut broker, "minutes");
    await_chart(&broker, 15..20);
    let path = format!(
        "/api/topics/minutes/chart?from={FIRST_MS}&to={}",
        FIRST_MS + 600_000
    );
    assert_eq!(try_get(&broker, &path), None);
    store.mount();
    await_chart(&broker, 0..10);
    await_chart(&broker, 15..20);
}

#[test]
fn an_export_begins_in_the_store() {
    if only_streamgauge("links") {
        return;
    }
    let (store, target) = (Store::new(), Broker::start("tiering-export-target"));
    let links = store.0.path().join("links.yaml");
    let servers = target.bootstrap();
    let link = format!("links:\n  there:\n    bootstrap.servers: {servers}\n");
    fs::write(&links, format!("{link}    mirror: [nothing]\n")).unwrap();
    let setting = format!("streamgauge.links.file={}", links.display());
    let (mut broker, _) = archive(&store, "tiering-export", &[&setting]);
    broker.kill();
    fs::write(&links, format!("{link}    export: [events]\n")).unwrap();
    broker.restart();
    let row = Ok(format!("3000,{}", (0..3_000).sum::<i64>()));
    let there = Client(target.address());
    until("the export", || there.count_and_sum("events") == row);
}
