//! The cache of results on disk, from level 33 on. Charts and PromQL get the same answers from the
//! release's file as the release got from the topic.
//!
//! A broker that cannot use the file reads the topic and replaces the file. So the file was used if
//! it is unchanged. A version with a new format may ignore it, and must then change that assertion.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde_json::json;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use crate::operators::inputs::delete_records;
use crate::operators::wait_until_read;
use crate::reader::Reader;
use crate::{SETTINGS, TIME_MAX, here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 33;

/// Each record counts in 400 windows, so a few of them give the 20,000 results that a file needs.
const JOB: &str = "\
topic: load
from: { topic: readings }
time: { field: at, idle_timeout: 36500d }
group_by: [host]
window: { hopping: 400m, every: 1m }
allowed_lateness: 0s
aggregate: { total: sum(x), mean: avg(x) }
";
const HOSTS: usize = 48;
/// The results that the file has, and those that the topic gets after the file is written.
const CACHED: usize = HOSTS * 420;
const LATER: usize = 400;

/// Only a long range that reaches the present uses the cache. Shorter ones then share its table.
const LONG_RANGE: &str = "from=2026-01-01T00:00:00Z&to=2100-01-01T00:00:00Z";

fn archive(level: i16) -> PathBuf {
    here().join(format!("{level}-cache-stopped.tar.gz"))
}

fn expected(level: i16) -> PathBuf {
    here().join(format!("{level}-cache.expected"))
}

fn reading(time: &str, host: usize, x: usize) -> String {
    let reading = json!({ "at": format!("2026-01-{time}:00Z"), "host": host, "x": x });
    format!("{reading}\n")
}

fn wait_for_results(broker: &Broker, count: usize) {
    let (mut reader, mut found) = (Reader::connect(broker), 0);
    poll(TIME_MAX, || {
        found = reader.records("load").len();
        (found >= count).then_some(())
    });
    assert_eq!(found, count, "the number of results");
}

/// The bytes of the cache's only file.
fn cached(broker: &Broker) -> Vec<u8> {
    let files = fs::read_dir(broker.data_dir().join("results.cache")).expect("a cache");
    let files = Vec::from_iter(files.map(|file| file.expect("a file").path()));
    assert_eq!(files.len(), 1, "{files:?}");
    fs::read(&files[0]).expect("the file can be read")
}

fn answers(broker: &Broker) -> String {
    let get = |path: &str| get_json(broker.http_address(), &format!("/api/{path}"));
    let mut lines = String::new();
    let whole = get(&format!("topics/load/chart?{LONG_RANGE}&top=1"));
    lines += &format!("{} and {} more\n", whole["groups"][0]["key"], whole["more"]);
    // The windows in which values change, the last ones in the file, and the first ones after it.
    for (column, from, to) in [
        ("total", "01T00:15", "01T00:25"),
        ("mean", "01T06:35", "01T07:05"),
        ("total", "02T00:00", "02T00:05"),
    ] {
        let range = format!("from=2026-01-{from}:00Z&to=2026-01-{to}:00Z");
        let chart = get(&format!("topics/load/chart?column={column}&top=3&{range}"));
        for group in chart["groups"].as_array().expect("a list") {
            lines += &format!("{column} {from} {} {}\n", group["key"], group["values"]);
        }
    }
    for function in ["count_over_time", "sum_over_time"] {
        let query = format!("sum({function}(load_total%5B3d%5D))");
        let answer = get(&format!("v1/query?query={query}&time=2026-01-03T00:00:00Z"));
        lines += &format!("{function} {}\n", answer["data"]["result"][0]["value"][1]);
    }
    lines
}

/// Opens the archive, and returns the answers that come from its cache.
fn upgrade(level: i16) -> String {
    let mut broker = level::open("releases-cache", &SETTINGS, |data| {
        unpack(&archive(level), data);
    });
    let before = cached(&broker);
    wait_until_read(&broker);
    let first = answers(&broker);
    level::raise_and_restart(&mut broker);
    wait_until_read(&broker);
    assert_eq!(answers(&broker), first, "at the highest level");
    assert!(cached(&broker) == before, "the file was not used");
    first
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let mut broker = Broker::start_with("releases-keep-cache", &SETTINGS);
    say(&broker, "topic create readings", "");
    say(&broker, "apply -f -", JOB);
    let mut readings = String::new();
    for (time, x) in [("01T00:00", 1), ("01T00:20", 100)] {
        readings.extend((0..HOSTS).map(|host| reading(time, host, x + host)));
    }
    // This reading closes the windows before it.
    readings += &reading("02T00:00", 0, 7);
    say(&broker, "produce readings", &readings);
    wait_for_results(&broker, CACHED);
    answers(&broker);
    let written = cached(&broker);

    say(&broker, "produce readings", &reading("03T00:00", 0, 9));
    wait_for_results(&broker, CACHED + LATER);
    wait_until_read(&broker);
    delete_records(&broker, BTreeMap::from([("readings", 1)]));
    broker.stop();
    assert!(cached(&broker) == written, "the file has the later results");
    pack(&broker, &archive(kept_level()));

    // The expected answers come from the topic. This also shows that an unused file is replaced.
    fs::remove_dir_all(broker.data_dir().join("results.cache")).expect("a cache");
    broker.restart();
    wait_until_read(&broker);
    let from_topic = answers(&broker);
    assert!(cached(&broker) != written, "a new file equals the old one");
    assert_eq!(upgrade(kept_level()), from_topic);
    fs::write(expected(kept_level()), from_topic).expect("the outputs can be written");
}

#[test]
fn charts_and_promql_read_the_results_cache_of_a_release() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        let expected = fs::read_to_string(expected(level)).expect("the outputs of the release");
        assert_eq!(upgrade(level), expected, "{level}");
    }
}
