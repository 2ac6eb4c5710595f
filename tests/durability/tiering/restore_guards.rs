//! Neither a restore, nor a drill, nor a copy of a broker destroys records or results.

use std::fs;
use std::process::Command;

use streamgauge_tests::broker::{Broker, Peer, only_streamgauge};

use super::restore::{BACKED_UP, RESTORE, UPLOADS_SOON, await_logged, await_saved, find, refusal};
use super::{
    Client, EARLIEST, EARLIEST_LOCAL, LATEST, SETTINGS, Store, TIERED, await_alert, until,
};

/// A broker with 300 records in `events`, which only the store has.
fn original(name: &str, configs: &str, more: &[&str]) -> Option<(Store, Broker, Client)> {
    if only_streamgauge("the folder store") {
        return None;
    }
    let store = Store::new();
    let (broker, client) = store.broker(name, &[&[UPLOADS_SOON], more].concat());
    client.run(&format!("topic create events {configs}"), "");
    client.write("events", 0..300);
    client.await_offset("events", EARLIEST_LOCAL, 300);
    await_saved(&store.path(), &broker.data_dir(), client, &["events"]);
    Some((store, broker, client))
}

fn restore_without_the_retention_setting(name: &str, is_saved: bool) {
    let configs = "-c remote.storage.enable=true -c local.retention.ms=1";
    let Some((store, lost, _)) = original(name, configs, &["log.retention.hours=1000000"]) else {
        return;
    };
    drop(lost);
    if !is_saved {
        // As in a store of metadata.version 32.
        find(&store.path(), &["/heartbeats"])
            .first()
            .map(fs::remove_dir_all);
    }
    let (broker, client) = store.broker(name, &[UPLOADS_SOON, RESTORE]);
    // Retention runs before each upload.
    client.write("events", 300..400);
    client.await_offset("events", EARLIEST_LOCAL, 400);
    assert_eq!(client.offset("events", EARLIEST), Some(0));
    client.expect_records("events", 0..400);
    let confirm = "topic alter events --delete-config retention.ms --delete-config retention.bytes";
    let warning = if is_saved {
        "retention.ms=3600000000000"
    } else {
        confirm
    };
    await_logged(broker.scratch_dir(), &["WARN", warning]);
    client.run(confirm, "");
    client.await_offset("events", EARLIEST, 400);
}

#[test]
fn the_retention_of_the_lost_brokers_stays_in_force() {
    restore_without_the_retention_setting("restore-retention", true);
}

#[test]
fn an_unknown_retention_deletes_nothing_until_it_is_confirmed() {
    restore_without_the_retention_setting("restore-unknown-retention", false);
}

#[test]
fn a_running_cluster_allows_a_drill_and_no_restore() {
    let Some((store, mut live, there)) = original("drill-live", TIERED, &[]) else {
        return;
    };
    there.run(
        "topic create tail -c remote.storage.enable=true -c retention.ms=-1",
        "",
    );
    there.write("tail", 0..10);
    await_saved(&store.path(), &live.data_dir(), there, &["tail"]);
    assert!(refusal(&store, &[]).contains("is running"));

    let setting = format!(
        "streamgauge.remote.drill.dir={}/drill",
        store.0.path().display()
    );
    let (mut drill, here) = store.broker("drill", &[UPLOADS_SOON, &setting]);
    here.await_offset("tail", LATEST, 10);
    there.write("tail", 10..20);
    let first_tail = format!("/{:020}-{:020}-", 0, 10);
    until("the tail is replaced", || {
        find(&store.path(), &[&first_tail]).is_empty()
    });
    here.expect_records("tail", 0..10);
    here.write("events", 300..400);
    here.await_offset("events", EARLIEST_LOCAL, 400);
    drill.kill_and_restart();
    here.expect_records("events", 0..400);
    here.run("topic delete events", "");
    await_logged(drill.scratch_dir(), &["deleted topic were removed"]);

    assert!(find(&store.path(), &["/epochs/1-"]).is_empty());
    there.write("events", 300..320);
    there.await_offset("events", EARLIEST_LOCAL, 320);
    there.expect_records("events", 0..320);
    assert!(refusal(&store, &[&setting]).contains("needs an empty directory"));
    live.assert_alive();
}

#[test]
fn a_copy_of_a_broker_deletes_nothing_of_the_original() {
    let Some((store, mut broker, there)) = original("copy-original", TIERED, &[]) else {
        return;
    };
    broker.kill();
    let (url, objects) = (store.setting(), store.objects());
    let settings = [&SETTINGS[..], &[url.as_str(), UPLOADS_SOON]].concat();
    let mut copy = Broker::start_prepared(Peer::chosen(), "copy", &settings, |data| {
        let mut cp = Command::new("cp");
        assert!(
            cp.arg("-R")
                .arg(broker.data_dir().join("."))
                .arg(data)
                .status()
                .unwrap()
                .success()
        );
    });
    Client(copy.address()).run("topic delete events", "");
    await_logged(copy.scratch_dir(), &["deleted topics", "is a copy of"]);

    // The original's directory is out of sight, as on another machine.
    broker.restart();
    there.write("events", 300..400);
    there.await_offset("events", EARLIEST_LOCAL, 400);
    fs::remove_file(broker.data_dir().join("meta.properties")).unwrap();
    copy.kill_and_restart();
    await_logged(
        copy.scratch_dir(),
        &["is a copy of that of a running broker"],
    );
    await_alert(&copy, "RemoteStoreFailing");
    assert!(store.objects() > objects);
    there.expect_records("events", 0..400);
}

#[test]
fn a_job_without_a_save_point_resumes_only_if_its_results_stay_right() {
    const TOTAL: &str = "group_by: [kind]\naggregate: { n: count(*) }\n";
    const MINUTES: &str = "time: record\nwindow: { tumbling: 1m }\naggregate: { n: count(*) }\n";
    let Some((store, lost, client)) = original("resume-lost", TIERED, &[]) else {
        return;
    };
    for (topic, configs) in [
        ("short", TIERED),
        ("behind", TIERED),
        ("unsaved", "-c retention.ms=-1"),
    ] {
        client.run(&format!("topic create {topic} {configs}"), "");
        client.write(topic, 0..300);
    }
    client.run(
        &format!("topic create prices {BACKED_UP} -c cleanup.policy=compact"),
        "",
    );
    client.run("produce prices --key-separator =", "all={\"price\":1}\n");
    let lookup = format!(
        "join: [{{ table: prices, as: p, on: events.kind = p._key, type: left }}]\n{MINUTES}"
    );
    let jobs = [
        ("total", "events", TOTAL, ""),
        ("minutes", "events", MINUTES, ""),
        ("short-total", "short", TOTAL, "lacks earlier records"),
        ("short-minutes", "short", MINUTES, "lacks earlier records"),
        ("ahead", "behind", TOTAL, "has lost its last records"),
        ("unsaved-total", "unsaved", TOTAL, "has come back empty"),
        (
            "filter",
            "events",
            "where: n >= 0\n",
            "write its records twice",
        ),
        ("filtered-total", "filter", TOTAL, ""),
        ("lookup", "events", &lookup, "'prices' is a table"),
        ("upserts", "prices", TOTAL, ""),
        ("compacted", "prices", MINUTES, "'prices' is compacted"),
        ("changed", "events", MINUTES, "query was changed"),
        (
            "latest",
            "events, start: latest",
            TOTAL,
            "before the job began",
        ),
        (
            "alerts",
            "minutes",
            "rules: [{ alert: Any, expr: n > 0 }]\n",
            "notify again",
        ),
    ];
    let text = |topic: &str, source: &str, query: &str| {
        format!(
            "---\ntopic: {topic}\nfrom: {{ topic: {source} }}\n{query}configs: {{ streamgauge.remote.backup: true }}\n"
        )
    };
    client.run(
        "apply -f -",
        &jobs.map(|it| text(it.0, it.1, it.2)).concat(),
    );
    client.write("events", 300..400);
    for (topic, ..) in jobs {
        until(topic, || client.offset(topic, LATEST) > Some(0));
    }
    client.await_offset("filter", LATEST, 400);
    let has = |client: Client, topic: &str, count: &str| {
        until(topic, || {
            client
                .run(&format!("topic rows {topic}"), "")
                .contains(count)
        });
    };
    has(client, "short-total", "300");
    client.run(
        "apply -f -",
        &text("changed", "events", &format!("{MINUTES}group_by: [kind]\n")),
    );
    client.await_offset("behind", EARLIEST_LOCAL, 300);
    client.run(
        "topic alter behind -c remote.log.copy.disable=true -c local.retention.ms=-2",
        "",
    );
    client.write("behind", 300..333);
    has(client, "ahead", "333");
    until("a heartbeat with the new end", || {
        let mut beats = find(&store.path(), &["/heartbeats/"])
            .into_iter()
            .flat_map(fs::read);
        beats.any(|it| String::from_utf8_lossy(&it).contains("/0\":333"))
    });
    client.delete_records("short", 200);
    until("the start is saved", || {
        !find(&store.path(), &["/manifests/", "-200-300-"]).is_empty()
    });
    let topics = [&jobs.map(|it| it.0)[..], &["events", "prices"]].concat();
    await_saved(&store.path(), &lost.data_dir(), client, &topics);
    drop(lost);
    // As in a store of metadata.version 32.
    find(&store.path(), &["/points"])
        .first()
        .map(fs::remove_dir_all);

    let (_broker, client) = store.broker("resume", &[RESTORE]);
    for (topic, _, _, reason) in jobs {
        let resumed = client.try_run(&["job", "resume", topic], "");
        let is_right =
            resumed.status.success() == reason.is_empty() && resumed.stderr.contains(reason);
        assert!(is_right, "{topic}: {}", resumed.stderr);
    }
    assert!(
        client
            .refusal("topic alter filter -c aggregation.paused=false")
            .contains("twice")
    );
    has(client, "short-total", "300");
    for reset in ["short-total --from latest", "lookup --from earliest"] {
        assert!(
            client
                .refusal(&format!("job reset {reset}"))
                .contains("So would this reset")
        );
    }
    client.run("job resume short-total --force", "");
    has(client, "short-total", "100");
    client.run("job reset filter --from latest", "");
    client.run("job resume filter", "");
    client.write("events", 400..450);
    has(client, "total", "450");
    has(client, "filtered-total", "450");
}
