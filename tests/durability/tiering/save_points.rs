//! Restored jobs go on from a save point, and the operator hears if there is no new one.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::Value;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::fetch::{missing, on_path};
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::requests;

use super::restore::{
    RESTORE, await_logged, await_save_point, await_saved, commit, committed, find,
};
use super::s3::{PREFIX, minio, with_common};
use super::{
    Client, FIRST_MS, LATEST, SUM, Store, TIERED, TIME_MAX, await_alert, await_page, metric, until,
};

const SAVES_ALL: [&str; 4] = [
    "streamgauge.remote.backup=true",
    "streamgauge.remote.upload.interval.ms=1000",
    "log.retention.ms=-1",
    "streamgauge.shards=1",
];
const TOTAL: &str = "group_by: [kind]\naggregate: { n: count(*) }\n";
const MINUTES: &str = "time: record\nwindow: { tumbling: 1m }\n";
const COUNT: &str = "aggregate: { n: count(*) }\n";

fn declare(client: Client, topic: &str, source: &str, query: &str) {
    client.run(
        "apply -f -",
        &format!("topic: {topic}\nfrom: {{ topic: {source} }}\n{query}"),
    );
}

/// Writes a version of the table's row, with the time of the event at `offset`.
fn put_row(leader: Client, table: &str, offset: i64, row: &str) {
    until("the table", || leader.offset(table, LATEST).is_some());
    let batch = BatchBuilder::new().record(
        FIRST_MS + offset * 1_000,
        Some(b"all"),
        Some(row.as_bytes()),
    );
    let request = requests::produce(table, 0, batch.build().unwrap());
    let answer = leader.wire().ask(9, &request).unwrap();
    assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
}

/// Waits until the column `n` of the current results adds up to this.
fn await_figure(client: Client, topic: &str, expected: i64) {
    let (query, mut found) = (format!("SELECT sum(n) AS n FROM {topic}"), Value::Null);
    poll(TIME_MAX, || {
        found = client
            .try_run(&["sql", &query], "")
            .stdout
            .parse()
            .unwrap_or_default();
        (found["n"] == expected).then_some(())
    });
    assert_eq!(
        found["n"],
        expected,
        "{topic}: {}",
        client.run("job list", "")
    );
}

#[test]
fn jobs_on_three_brokers_keep_their_figures_and_alerts() {
    let Some(minio) = minio("points") else { return };
    let store = minio.settings(PREFIX);
    let mut settings = [
        &with_common(&store)[..],
        &SAVES_ALL,
        &["auto.leader.rebalance.enable=false"],
    ]
    .concat();
    let leader = |cluster: &Cluster, topic| Client(cluster.address(cluster.leader(topic, 0)));
    let lost = Cluster::start_prepared("points-lost", &settings, |_, _| ());
    let (client, minutes) = (Client(lost.address(1)), format!("{MINUTES}{COUNT}"));
    let unsaved = "-c streamgauge.remote.backup=false";
    client.run(&format!("topic create events {TIERED}"), "");
    client.run(&format!("topic create unsaved {unsaved}"), "");
    client.run("topic create prices -c cleanup.policy=compact", "");
    client.run(
        &format!("topic create shops -c cleanup.policy=compact {unsaved}"),
        "",
    );
    put_row(leader(&lost, "prices"), "prices", -1, r#"{"price":1}"#);
    put_row(leader(&lost, "shops"), "shops", -1, r#"{"country":"NL"}"#);
    leader(&lost, "events").write("events", 0..500);
    leader(&lost, "unsaved").write("unsaved", 0..600);
    declare(client, "large", "events", "where: n >= 0");
    let lookup = |table| {
        format!(
            "join: [{{ table: {table}, as: t, on: events.kind = t._key, type: left }}]\n{MINUTES}"
        )
    };
    // Each with its figure before the loss, and after 60 more records.
    let jobs = [
        ("total", "events", TOTAL, 600, 660),
        ("unsaved_total", "unsaved", TOTAL, 600, 660),
        ("by_minute", "events", &minutes, 600, 660),
        ("large_total", "large", TOTAL, 600, 660),
        ("large_minutes", "large", &minutes, 600, 660),
        (
            "revenue",
            "events",
            &(lookup("prices") + "aggregate: { n: sum(t.price) }"),
            600,
            780,
        ),
        (
            "countries",
            "events",
            &(lookup("shops") + COUNT + "group_by: [t.country]"),
            600,
            660,
        ),
        ("changed", "events", &minutes, 600, 660),
        ("recent", "events, start: latest", TOTAL, 100, 160),
    ];
    jobs.iter().for_each(|it| declare(client, it.0, it.1, it.2));
    declare(
        client,
        "alerts",
        "total",
        "rules: [{ alert: Few, expr: n < 650 }]",
    );
    await_figure(client, "changed", 500);
    declare(
        client,
        "changed",
        "events",
        &format!("{minutes}group_by: [kind]"),
    );
    leader(&lost, "events").write("events", 500..600);
    jobs.iter().for_each(|it| await_figure(client, it.0, it.3));
    put_row(leader(&lost, "prices"), "prices", 600, r#"{"price":3}"#);
    leader(&lost, "events").delete_records("events", 450);
    let fires = |client: Client| {
        client
            .try_run(&["alert", "list"], "")
            .stdout
            .contains("Few")
    };
    until("the alert", || fires(client));
    await_save_point(client, "total");
    assert!(
        client
            .run("topic describe unsaved", "")
            .contains("\nsaved: no\n")
    );
    drop(lost);

    settings.push(RESTORE);
    let cluster = Cluster::start_prepared("points", &settings, |_, _| ());
    let client = Client(cluster.address(1));
    jobs.iter().for_each(|it| await_figure(client, it.0, it.3));
    until("the alert", || fires(client));
    for topic in ["events", "unsaved"] {
        leader(&cluster, topic).write(topic, 600..660);
    }
    jobs.iter().for_each(|it| await_figure(client, it.0, it.4));
    leader(&cluster, "large").await_offset("large", LATEST, 660);
    until("the alert resolves", || !fires(client));
}

#[test]
fn a_backup_that_falls_behind_raises_an_alert_and_is_not_restored_in_silence() {
    if only_streamgauge("the folder store") {
        return;
    }
    let (store, throttle) = (
        Store::new(),
        "remote.log.manager.copy.max.bytes.per.second=100",
    );
    let (broker, client) = store.broker(
        "points-behind",
        &[
            &SAVES_ALL[..],
            &[throttle, "offsets.topic.num.partitions=1"],
        ]
        .concat(),
    );
    client.run("topic create events", "");
    client.run("topic create quiet", "");
    client.write("events", 0..100);
    await_save_point(client, "events");
    assert!(metric(&broker, "streamgauge_remote_bytes{topic=\"events") > Some(100_000.0));
    client.write("events", 100..200);
    await_alert(&broker, "BackupBehind");
    await_page(&broker, "/api/alerts", "events-0 is not uploaded yet");
    let saved = |topic| {
        metric(
            &broker,
            &format!("streamgauge_remote_saved_timestamp_seconds{{topic=\"{topic}"),
        )
    };
    let point = metric(&broker, "streamgauge_remote_save_point_timestamp_seconds");
    assert!(Some(0.0) < point && point <= saved("events") && saved("events") < saved("quiet"));

    commit(client, &[("events", 70)]);
    await_saved(
        &store.path(),
        &broker.data_dir(),
        client,
        &["__consumer_offsets"],
    );
    drop(broker);
    let (broker, client) = store.broker("points-overdue", &[&SAVES_ALL[..], &[RESTORE]].concat());
    for warning in [
        "billing was at 70 in events-0",
        "the save point is overdue",
        ".held",
    ] {
        await_logged(broker.scratch_dir(), &[warning]);
    }
    assert!(committed(client).is_empty());
    drop(broker);
    let without = [
        RESTORE,
        "streamgauge.remote.restore.save.point.enable=false",
    ];
    let (_broker, client) = store.broker("points-ignored", &without);
    assert_eq!(committed(client)["events"], 70);
}

#[test]
fn a_job_reports_the_accepted_gap_that_it_had_not_read() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (lost, client) = store.broker("points-gap-lost", &SAVES_ALL);
    client.run(&format!("topic create events {TIERED}"), "");
    client.write("events", 0..100);
    declare(client, "total", "events", TOTAL);
    await_figure(client, "total", 100);
    client.run("job pause total", "");
    for first in [100, 200] {
        await_save_point(client, "total");
        client.write("events", first..first + 100);
    }
    await_save_point(client, "total");
    drop(lost);
    for object in find(&store.path(), &[&format!("/{:020}-{:020}-", 100, 200)]) {
        std::fs::remove_file(object).unwrap();
    }
    let settings = [RESTORE, "streamgauge.remote.restore.accept.gaps=true"];
    let (_broker, client) = store.broker("points-gap", &settings);
    client.run("job resume total", "");
    await_figure(client, "total", 200);
    until("the job reports the gap", || {
        client.run("job list", "").contains("missed")
    });
}

#[test]
fn a_job_that_lacks_an_object_stays_paused() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (lost, client) = store.broker("points-missing-lost", &SAVES_ALL);
    client.run("topic create events", "");
    client.write("events", 0..100);
    client.run("apply -f -", SUM);
    client.await_sum(0..100);
    (0..3).for_each(|_| await_save_point(client, "total"));
    drop(lost);
    for object in find(&store.path(), &["/points/objects/"]) {
        if String::from_utf8_lossy(&std::fs::read(&object).unwrap()).contains("derived_topic_id") {
            std::fs::remove_file(object).unwrap();
        }
    }
    let (broker, client) = store.broker("points-missing", &[RESTORE]);
    await_logged(
        broker.scratch_dir(),
        &["cannot go on from the save point", "total"],
    );
    client.await_sum(0..100);
    until("the job is paused", || {
        client.run("job list", "").contains("paused")
    });
    assert!(
        client
            .run("topic describe events", "")
            .contains("remote.backup: true")
    );
}

#[test]
fn a_slow_copy_of_a_live_store_restores() {
    if only_streamgauge("the folder store") {
        return;
    }
    if !on_path("rclone") {
        return missing("rclone", "the copy of a live store").unwrap_or_default();
    }
    let (store, copy, is_copied) = (Store::new(), Store::new(), AtomicBool::new(false));
    let settings = [&SAVES_ALL[..], &["log.segment.delete.delay.ms=60000"]].concat();
    let (_live, client) = store.broker("points-live", &settings);
    client.run("topic create events", "");
    client.run("apply -f -", SUM);
    client.write("events", 0..5_000);
    await_save_point(client, "total");
    thread::scope(|scope| {
        scope.spawn(|| {
            for next in (5_000..5_100).take_while(|_| !is_copied.load(Ordering::Relaxed)) {
                client.write("events", next..next + 1);
                await_save_point(client, "total");
            }
        });
        let mut rclone = Command::new("rclone");
        rclone.args("copy --config /dev/null --bwlimit 1M --transfers 1 --retries 1".split(' '));
        rclone.arg(store.path()).arg(copy.path());
        // It may report heartbeats that have gone.
        run(rclone, TIME_MAX);
        is_copied.store(true, Ordering::Relaxed);
    });
    let (_broker, client) = copy.broker("points-copy", &[&settings[..], &[RESTORE]].concat());
    let end = poll(TIME_MAX, || client.offset("events", LATEST)).unwrap();
    assert!(end >= 5_000, "{end}");
    client.write("events", end..end + 10);
    client.await_sum(0..end + 10);
    await_save_point(client, "total");
}
