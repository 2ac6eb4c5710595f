//! A broker with a remote store in a folder, from level 32 on. The store is kept beside the data
//! directory. This version continues with both, and restores a new cluster from the store alone.

use std::path::{Path, PathBuf};
use std::process::Command;

use streamgauge_protocol::messages::ListOffsetsRequest;
use streamgauge_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsTopic,
};
use streamgauge_tests::broker::{Broker, Peer, only_streamgauge, streamgauge};
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::links::{expect, produce};
use crate::reader::Reader;
use crate::scenario::{ENDINGS, end, steady};
use crate::{
    SETTINGS, TIME_MAX, here, kept_level, level, levels_from, pack, pack_folder, say, unpack,
};

const FIRST_LEVEL: i16 = 32;
/// Below this level, a store has no state of jobs, so they are restored as paused.
const SAVE_POINTS_LEVEL: i16 = 33;

const REMOTE_SETTINGS: [&str; 7] = [
    "remote.log.storage.system.enable=true",
    "remote.log.manager.task.interval.ms=50",
    "streamgauge.remote.upload.interval.ms=500",
    "log.retention.check.interval.ms=50",
    "log.segment.delete.delay.ms=0",
    "share.coordinator.state.topic.num.partitions=1",
    "streamgauge.aggregation.combine.interval.ms=20",
];

/// Each record before this offset is only in the store, in an object of its own. The first 32
/// objects fill a page of the index.
const LOCAL_START: i64 = 36;
/// The last record that the release has written.
const LAST: i64 = 39;
/// The timestamp in ListOffsets that stands for the first local offset.
const EARLIEST_LOCAL: i64 = -4;

/// The first record after the upgrade closes the window.
const DECLARATIONS: &str = "\
topic: totals
from: { topic: orders }
time: { field: at, max_out_of_orderness: 0s, idle_timeout: 36500d }
window: { tumbling: 40m }
aggregate: { n: count(*) }
---
dashboard: shop
charts: [{ topic: totals, type: figure }]
";

/// The archives of the data directory and of the store.
fn archives(level: i16, ending: &str) -> [PathBuf; 2] {
    ["tiers", "tiers-store"].map(|name| here().join(format!("{level}-{name}-{ending}.tar.gz")))
}

fn settings(store: &Path, more: &[&str]) -> Vec<String> {
    let url = format!("streamgauge.remote.url=file://{}", store.display());
    let settings = [&SETTINGS[..], &REMOTE_SETTINGS, &[&url], more].concat();
    settings.into_iter().map(str::to_owned).collect()
}

pub fn start(name: &str, store: &Path, more: &[&str], prepare: impl FnOnce(&Path)) -> Broker {
    let settings = settings(store, more);
    let settings = Vec::from_iter(settings.iter().map(String::as_str));
    level::open(name, &settings, prepare)
}

/// Starts the broker whose store is kept. From level 33 on, the store has the path of its data
/// directory, which therefore lies outside the checkout. Drop the broker before its archives are
/// opened: a copy uploads nothing while the original directory exists.
pub fn start_original(store: &Path, more: &[&str]) -> Broker {
    let directory = tempfile::tempdir_in("/tmp").expect("a directory").keep();
    let settings = settings(
        store,
        &[more, &["group.initial.rebalance.delay.ms=0"]].concat(),
    );
    Broker::start_in(
        directory,
        Peer::Streamgauge,
        Box::new(streamgauge),
        settings,
    )
}

/// Waits until ListOffsets finds this offset of `orders` for a timestamp.
#[track_caller]
fn expect_offset(broker: &Broker, timestamp: i64, offset: i64) {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(text("orders"))
        .with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic]);
    let mut wire = Wire::connect_for(broker.address(), TIME_MAX);
    let mut found = -1;
    poll(TIME_MAX, || {
        found = wire.ask(8, &request).expect("a response").topics[0].partitions[0].offset;
        (found == offset).then_some(())
    });
    assert_eq!(found, offset, "the offset for {timestamp}");
}

fn fill(broker: &Broker) {
    for topic in [
        "orders -c remote.storage.enable=true -c local.retention.ms=1",
        "stock -c streamgauge.remote.backup=true -c cleanup.policy=compact",
    ] {
        say(broker, &format!("topic create {topic}"), "");
    }
    for n in 0..LOCAL_START {
        produce(broker, "orders", n..=n);
        expect_offset(broker, EARLIEST_LOCAL, n + 1);
    }
    say(broker, "topic alter orders -c local.retention.ms=-2", "");
    produce(broker, "orders", LOCAL_START..=LAST);
    for (command, input) in [
        ("produce stock --key-separator =", "bolt={\"n\":1}\n"),
        ("apply -f -", DECLARATIONS),
        ("consume orders --group readers --from-beginning -n 3", ""),
        (
            "group reset-offsets workers --share --topic orders --to 5",
            "",
        ),
        ("user set alice", "a long password\n"),
    ] {
        say(broker, command, input);
    }
    let (path, schema) = ("/subjects/ids/versions", br#"{"schema":"\"long\""}"#);
    let headers = ["Content-Type: application/json"];
    let (status, answer) = send(broker.http_address(), "POST", path, &headers, schema);
    assert_eq!(status, 200, "{}", answer.body);
}

fn upgrade(level: i16, ending: &str) {
    let [of_data, of_store] = archives(level, ending);
    let store = tempfile::tempdir().expect("a directory");
    unpack(&of_store, store.path());
    let mut broker = start("releases-tiers", store.path(), &[], |data| {
        unpack(&of_data, data)
    });
    expect_offset(&broker, EARLIEST_LOCAL, LOCAL_START);
    level::raise_if_stopped(&mut broker, ending);
    check(&mut broker);
}

fn restore(level: i16, ending: &str) {
    let [_, of_store] = archives(level, ending);
    let store = tempfile::tempdir().expect("a directory");
    unpack(&of_store, store.path());
    let restore = ["streamgauge.remote.restore=true"];
    let mut broker = start("releases-restore", store.path(), &restore, |_| ());
    if level < SAVE_POINTS_LEVEL {
        say(&broker, "job resume totals", "");
    }
    level::raise_if_stopped(&mut broker, ending);
    check(&mut broker);
}

fn check(broker: &mut Broker) {
    expect(broker, "orders", 0..=LAST);
    let records = Reader::connect(broker).records("orders");
    expect_offset(broker, records[20].timestamp, 20);
    for (command, part) in [
        ("consume orders --group readers -n 1", "\"n\":3}"),
        ("group describe workers", "orders 0 5 40"),
        ("dashboard show shop", "type: figure"),
        ("user list", "alice"),
    ] {
        let shown = Vec::from_iter(say(broker, command, "").split_whitespace()).join(" ");
        assert!(shown.contains(part), "{command}: {shown}");
    }
    let schema = get_json(broker.http_address(), "/subjects/ids/versions/1");
    assert_eq!(schema["schema"], "\"long\"");

    // This version adds objects to those of the release, and then reads both.
    let next = LAST + 1;
    say(broker, "produce stock --key-separator =", "nut={\"n\":2}\n");
    produce(broker, "orders", next..=next);
    expect(broker, "totals", [40]);
    say(broker, "topic alter orders -c local.retention.ms=1", "");
    expect_offset(broker, EARLIEST_LOCAL, next + 1);
    broker.kill_and_restart();
    assert_eq!(expect(broker, "orders", 0..=next), Vec::from_iter(0..=next));
    expect(broker, "stock", [1, 2]);
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    for ending in ENDINGS {
        let store = tempfile::tempdir().expect("a directory");
        let mut broker = start_original(store.path(), &[]);
        fill(&broker);
        let objects = steady(&broker, |_| {
            let mut find = Command::new("find");
            find.arg(store.path());
            // These are replaced for as long as the broker runs.
            for folder in ["heartbeats", "points"] {
                find.args(["-name", folder, "-prune", "-o"]);
            }
            find.arg("-print");
            run(find, TIME_MAX).stdout
        });
        assert!(objects.contains(".page"), "{objects}");
        end(&mut broker, ending);
        let [of_data, of_store] = archives(kept_level(), ending);
        pack(&broker, &of_data);
        pack_folder(store.path(), &of_store);
        drop(broker);
        upgrade(kept_level(), ending);
        restore(kept_level(), ending);
    }
}

/// Runs a test for both endings of each release from a level on.
pub fn for_each_archive(first_level: i16, test: fn(i16, &str)) {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(first_level) {
        for ending in ENDINGS {
            test(level, ending);
        }
    }
}

#[test]
fn a_tiered_topic_continues_with_its_store() {
    for_each_archive(FIRST_LEVEL, upgrade);
}

#[test]
fn a_new_cluster_is_restored_from_the_store_of_a_release() {
    for_each_archive(FIRST_LEVEL, restore);
}
