//! A save point in a remote store, from level 33 on. This version lists it, restores jobs, alerts
//! and offsets from it, and takes the next one on top of it.
//!
//! The records behind the state of the jobs are deleted, so no restore can compute it again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde_json::{Deserializer, Value};
use streamgauge_tests::broker::Broker;
use streamgauge_tests::process::poll;
use tempfile::TempDir;

use crate::links::{expect, produce};
use crate::operators::inputs::delete_records;
use crate::operators::wait_until_read;
use crate::scenario::{ENDINGS, end};
use crate::tiers::{self, for_each_archive};
use crate::{TIME_MAX, here, kept_level, level, pack, pack_folder, say, unpack, values};

const FIRST_LEVEL: i16 = 33;

/// A broker takes a save point when it starts or a job changes, and no other during a test.
const SETTINGS: [&str; 3] = [
    "streamgauge.remote.backup=true",
    "streamgauge.remote.upload.interval.ms=3600000",
    "streamgauge.metrics.topic.interval.ms=0",
];
const RESTORE: &str = "streamgauge.remote.restore=true";
/// The upload of `notes` then takes hours, and the next save point waits for it.
const THROTTLE: &str = "remote.log.manager.copy.max.bytes.per.second=1";

/// At the save point, the first window has fired the alert, and the second has three records.
const JOBS: &str = "\
topic: totals
from: { topic: orders }
time: { field: at, max_out_of_orderness: 0s, idle_timeout: 36500d }
window: { tumbling: 10m }
aggregate: { n: count(*) }
---
topic: total-alerts
from: { topic: totals }
rules: [{ alert: Busy, expr: n > 5 }]
";
const LAST: i64 = 12;

/// The archives of the data directory and of the store.
fn archives(level: i16, ending: &str) -> [PathBuf; 2] {
    ["points", "points-store"].map(|name| here().join(format!("{level}-{name}-{ending}.tar.gz")))
}

fn start(name: &str, store: &TempDir, more: &[&str], prepare: impl FnOnce(&Path)) -> Broker {
    let name = format!("releases-points-{name}");
    tiers::start(&name, store.path(), &[&SETTINGS, more].concat(), prepare)
}

fn unpack_store(level: i16, ending: &str) -> TempDir {
    let ([_, of_store], store) = (archives(level, ending), tempfile::tempdir());
    let store = store.expect("a directory");
    unpack(&of_store, store.path());
    store
}

/// The time of the newest save point in the store that a release has written.
fn point_time(store: &TempDir) -> Timestamp {
    let entries = |folder: &Path| {
        let entries = fs::read_dir(folder).expect("a folder");
        entries.map(|entry| entry.expect("an entry").path())
    };
    let cluster = entries(store.path()).next().expect("a cluster");
    let epochs = entries(&cluster.join("points")).filter(|it| !it.ends_with("objects"));
    let times = epochs.flat_map(|epoch| entries(&epoch)).map(|point| {
        // A checksum follows the JSON.
        let bytes = fs::read(point).expect("a file");
        let point = Deserializer::from_slice(&bytes).into_iter::<Value>().next();
        let point = point.expect("a value").expect("JSON");
        point["time_ms"].as_i64().expect("a number")
    });
    Timestamp::from_millisecond(times.max().expect("a save point")).expect("a time")
}

/// Waits until the broker lists a save point of this time or a later one, and returns its time.
fn wait_for_point(broker: &Broker, from: Timestamp) -> Timestamp {
    let mut described = String::new();
    let found = poll(TIME_MAX, || {
        described = say(broker, "topic describe orders", "");
        let (_, rest) = described.split_once("cluster saved: up to ")?;
        let time: Timestamp = rest.split_whitespace().next()?.parse().ok()?;
        (time >= from).then_some(time)
    });
    found.unwrap_or_else(|| panic!("no save point from {from} on: {described}"))
}

/// Restarts the broker, and waits for the save point that it takes then.
fn take_point(broker: &mut Broker) {
    broker.stop();
    let now = Timestamp::now();
    broker.restart();
    wait_for_point(broker, now);
}

fn list(level: i16, ending: &str) {
    let ([of_data, _], store) = (archives(level, ending), unpack_store(level, ending));
    let time = point_time(&store);
    let mut broker = start("list", &store, &[THROTTLE], |data| unpack(&of_data, data));
    level::raise_if_stopped(&mut broker, ending);
    assert_eq!(wait_for_point(&broker, time), time);
}

fn restore(level: i16, ending: &str) {
    let store = unpack_store(level, ending);
    let mut broker = start("restore", &store, &[RESTORE], |_| ());
    level::raise_if_stopped(&mut broker, ending);
    check(&broker, 4);
}

/// The later save points can name objects that the release has uploaded.
fn continue_and_restore(level: i16, ending: &str) {
    let ([of_data, _], store) = (archives(level, ending), unpack_store(level, ending));
    let mut broker = start("continue", &store, &[], |data| unpack(&of_data, data));
    level::raise_if_stopped(&mut broker, ending);
    produce(&broker, "orders", LAST + 1..=LAST + 1);
    wait_until_read(&broker);
    delete_orders(&broker);
    take_point(&mut broker);
    drop(broker);
    let broker = start("continued", &store, &[RESTORE], |_| ());
    check(&broker, 5);
    expect(&broker, "notes", 0..=59);
}

fn delete_orders(broker: &Broker) {
    delete_records(broker, BTreeMap::from([("orders", 1)]));
}

/// Checks a restored cluster. With one more record, its open window must have `count`.
fn check(broker: &Broker, count: i64) {
    // A job that the save point lacks would be paused.
    wait_until_read(broker);
    let read = say(broker, "consume stock --group readers -n 1", "");
    assert!(read.contains(r#""n":3}"#), "the group goes on: {read}");
    produce(broker, "orders", 19..=20);
    expect(broker, "totals", [10, count]);
    let changes = values(broker, "total-alerts", 2);
    let states = Vec::from_iter(changes.iter().map(|change| &change["state"]));
    assert_eq!(states, ["firing", "resolved"]);
    assert_eq!(changes[0]["since"], changes[1]["since"]);
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    for ending in ENDINGS {
        let store = tempfile::tempdir().expect("a directory");
        let mut broker = tiers::start_original(store.path(), &SETTINGS);
        for topic in ["orders -c remote.storage.enable=true", "stock", "notes"] {
            say(&broker, &format!("topic create {topic}"), "");
        }
        say(&broker, "apply -f -", JOBS);
        produce(&broker, "orders", 0..=LAST);
        produce(&broker, "stock", 0..=5);
        let read = "consume stock --group readers --from-beginning -n 3";
        say(&broker, read, "");
        values(&broker, "total-alerts", 1);
        wait_until_read(&broker);
        delete_orders(&broker);
        take_point(&mut broker);
        // These records are only in the data directory.
        produce(&broker, "notes", 0..=59);
        end(&mut broker, ending);
        let [of_data, of_store] = archives(kept_level(), ending);
        pack(&broker, &of_data);
        pack_folder(store.path(), &of_store);
        drop(broker);
        for test in [list, restore, continue_and_restore] {
            test(kept_level(), ending);
        }
    }
}

#[test]
fn the_save_point_of_a_release_is_listed() {
    for_each_archive(FIRST_LEVEL, list);
}

#[test]
fn jobs_are_restored_from_the_save_point_of_a_release() {
    for_each_archive(FIRST_LEVEL, restore);
}

#[test]
fn a_cluster_is_restored_from_its_first_save_points_after_the_upgrade() {
    for_each_archive(FIRST_LEVEL, continue_and_restore);
}
