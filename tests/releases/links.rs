//! A link with a mirror, a promoted mirror and two exports, from level 31 on. The link's source is
//! a second broker of the release. Its directory is kept too, because it has the exports' offsets.
//!
//! At the upgrade, each broker has records that the link has yet to copy to the other.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run_with_input};

use crate::reader::Reader;
use crate::scenario::{ENDINGS, end};
use crate::{TIME_MAX, here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 31;

/// Neither records nor the exports' offsets expire.
const SETTINGS: [&str; 7] = [
    "streamgauge.shards=1",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "offsets.retention.minutes=2147483647",
    "log.retention.ms=-1",
    "http.listeners=127.0.0.1:0",
];

const LINK: &str = "mirror: [orders, moved], export: [notes, totals]";

/// This job reads the mirror, and its results are exported.
const JOB: &str = "\
topic: totals
from: { topic: orders }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 4m }
aggregate: { n: sum(n) }
";

/// The archives of the source and of the broker with the link.
fn archives(level: i16, ending: &str) -> [PathBuf; 2] {
    ["links-source", "links"].map(|name| here().join(format!("{level}-{name}-{ending}.tar.gz")))
}

/// Starts the broker that has the link. The source's port differs from run to run.
fn start_linked(name: &str, source: &Broker, prepare: impl FnOnce(&Path)) -> Broker {
    let (file, servers) = (source.scratch_dir().join("links.yaml"), source.bootstrap());
    let links = format!("links:\n  main: {{ bootstrap.servers: '{servers}', {LINK} }}\n");
    fs::write(&file, links).expect("the links can be written");
    let setting = format!("streamgauge.links.file={}", file.display());
    let settings = [&SETTINGS[..], &[&setting]].concat();
    level::open(name, &settings, prepare)
}

/// Record `n` has the offset `n`, and the time of minute `n`.
pub fn produce(broker: &Broker, topic: &str, numbers: RangeInclusive<i64>) {
    let lines = numbers.map(|n| format!("{{\"at\":\"2026-01-01T00:{n:02}:00Z\",\"n\":{n}}}\n"));
    let lines = String::from_iter(lines);
    say(broker, &format!("produce {topic}"), &lines);
}

/// Waits until a topic has enough records, and compares their field `n`. Returns their offsets.
#[track_caller]
pub fn expect(broker: &Broker, topic: &str, numbers: impl IntoIterator<Item = i64>) -> Vec<i64> {
    let numbers = Vec::from_iter(numbers);
    let mut reader = Reader::connect(broker);
    let mut records = Vec::new();
    poll(TIME_MAX, || {
        records = reader.records(topic);
        (records.len() >= numbers.len()).then_some(())
    });
    let found = records.iter().map(|record| {
        let value = serde_json::from_slice::<Value>(record.value.as_ref().expect("a value"));
        value.expect("JSON")["n"].as_i64().expect("a number")
    });
    assert_eq!(Vec::from_iter(found), numbers, "the records of {topic}");
    records.iter().map(|record| record.offset).collect()
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    for ending in ENDINGS {
        let mut source = Broker::start_with("releases-keep-source", &SETTINGS);
        for topic in ["orders", "moved"] {
            say(&source, &format!("topic create {topic}"), "");
            produce(&source, topic, 0..=5);
        }
        let mut linked = start_linked("releases-keep-linked", &source, |_| ());
        expect(&linked, "orders", 0..=5);
        expect(&linked, "moved", 0..=5);
        say(&linked, "link promote moved", "");
        say(&linked, "apply -f -", JOB);
        say(&linked, "topic create notes", "");
        produce(&linked, "notes", 0..=2);
        expect(&source, "notes", 0..=2);
        expect(&source, "totals", [6]);

        // Each broker gets its last records while the other one is down.
        source.stop();
        produce(&linked, "notes", 3..=4);
        end(&mut linked, ending);
        source.restart();
        produce(&source, "orders", 6..=6);
        end(&mut source, ending);
        let [of_source, of_linked] = archives(kept_level(), ending);
        pack(&source, &of_source);
        pack(&linked, &of_linked);

        source.restart();
        linked.restart();
        check(&source, &mut linked);
    }
}

#[test]
fn mirrors_and_exports_continue_without_a_gap_or_a_duplicate() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        for ending in ENDINGS {
            let [of_source, of_linked] = archives(level, ending);
            let name = format!("releases-{level}-source-{ending}");
            let mut source = level::open(&name, &SETTINGS, |data| {
                unpack(&of_source, data);
            });
            level::raise_if_stopped(&mut source, ending);
            let name = format!("releases-{level}-linked-{ending}");
            let mut linked = start_linked(&name, &source, |data| unpack(&of_linked, data));
            check(&source, &mut linked);
        }
    }
}

fn check(source: &Broker, linked: &mut Broker) {
    produce(source, "orders", 7..=8);
    produce(linked, "notes", 5..=6);
    expect(linked, "orders", 0..=8);
    expect(source, "notes", 0..=6);
    // The second window has records from before and after the upgrade.
    expect(source, "totals", [6, 4 + 5 + 6 + 7]);

    // The link then continues from what this version has written.
    level::raise_and_restart(linked);
    produce(source, "orders", 9..=12);
    produce(linked, "notes", 7..=7);
    assert_eq!(expect(linked, "orders", 0..=12), Vec::from_iter(0..=12));
    expect(source, "notes", 0..=7);
    expect(source, "totals", [6, 22, 8 + 9 + 10 + 11]);

    // Clients can write to the promoted topic, and still not to the mirror.
    produce(linked, "moved", 6..=6);
    expect(linked, "moved", 0..=6);
    let mut command = streamgauge();
    command.args(["produce", "orders", "-b", &linked.bootstrap()]);
    let refused = run_with_input(command, b"{}\n", TIME_MAX);
    assert!(refused.stderr.contains("mirror"), "{}", refused.stderr);
}
