//! Data of earlier releases: each release leaves a small data directory here, and this version must
//! open it and find everything. [`keep`] writes such a directory, and `earlier.sh` runs it with the
//! release's own program. [`legacy`], [`features`] and [`operators`] do the same for jobs of every
//! kind, and the other scenarios for one feature each.

mod cache;
mod dashboards;
mod features;
mod groups;
mod imports;
mod journal;
mod legacy;
mod level;
mod links;
mod losses;
mod operators;
mod posted;
mod reader;
mod routes;
mod save_points;
mod scenario;
mod shared_journal;
mod shares;
mod templates;
mod tiers;
mod unfinished_import;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::process::{poll, run, run_with_input};

/// On a busy machine, an unoptimised broker takes most of a minute to start a hundred jobs.
const TIME_MAX: Duration = Duration::from_secs(180);

/// The variable with the level of the release whose data `earlier.sh` keeps.
const KEPT_LEVEL: &str = "STREAMGAUGE_KEPT_LEVEL";

/// Only a full run opens the directories of these releases for the scenarios that began earlier.
const FULL_RUN: [i16; 1] = [33];

/// One partition of everything keeps the directory small. Nothing in it gets too old.
const SETTINGS: [&str; 6] = [
    "streamgauge.shards=1",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "offsets.retention.minutes=2147483647",
    "log.retention.ms=-1",
    "http.listeners=127.0.0.1:0",
];

/// Orders of two minutes, of which the first is over. The times are in the past, so that the clock
/// does not matter, and the job waits for ever for records that end the second minute.
const JOBS: &str = "\
topic: orders-per-minute
from: { topic: orders }
time: { field: at, max_out_of_orderness: 0s, idle_timeout: 36500d }
group_by: [shop]
window: { tumbling: 1m }
aggregate: { orders: count(*), revenue: sum(amount) }
---
topic: shop-alerts
from: { topic: orders-per-minute }
rules:
- alert: Busy
  expr: revenue > 100
---
dashboard: shop
charts:
- { topic: orders-per-minute, column: revenue }
";
const ORDERS: [(&str, u32); 4] = [
    ("2026-01-01T00:00:10Z", 70),
    ("2026-01-01T00:00:20Z", 50),
    ("2026-01-01T00:01:10Z", 5),
    ("2026-01-01T00:01:20Z", 6),
];
/// From level 30 on, the directory also has a rollup. Level 30 has counted a revision twice.
const ROLLUP: &str = "\
topic: minutes
from: { topic: sales }
time: { field: at, idle_timeout: 36500d }
window: { tumbling: 1m }
allowed_lateness: 5m
aggregate: { total: sum(x) }
---
topic: hours
from: { topic: minutes }
time: { idle_timeout: 36500d }
window: { tumbling: 1h }
aggregate: { total: sum(total) }
";
/// The third sale revises the first minute, and the last ends the hour.
const SALES: [(&str, u32); 4] = [
    ("00:00:01", 10),
    ("00:01:10", 50),
    ("00:00:30", 20),
    ("03:00:00", 1),
];
const READ_BY_GROUP: &str = "3";

fn say(broker: &Broker, arguments: &str, input: &str) -> String {
    let mut command = streamgauge();
    command.args(arguments.split(' '));
    command.args(["--bootstrap-server", &broker.bootstrap()]);
    // A file becomes one batch, while a pipe is cut wherever its reader stalls. The batches decide
    // whether a revision precedes the next window's result. Files came with level 31.
    let takes_files = !matches!(env::var(KEPT_LEVEL).as_deref(), Ok("legacy" | "29" | "30"));
    if arguments.starts_with("produce ") && takes_files {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        fs::write(&file, input).expect("the file can be written");
        command.arg(file.path());
        return run(command, TIME_MAX).expect_success(arguments);
    }
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments)
}

fn produce(broker: &Broker, orders: &[(&str, u32)]) {
    let lines: Vec<String> = orders
        .iter()
        .map(|(at, amount)| format!("{{\"at\":\"{at}\",\"shop\":\"amber\",\"amount\":{amount}}}\n"))
        .collect();
    say(broker, "produce orders", &lines.concat());
}

fn sell(broker: &Broker, (time, x): (&str, u32)) {
    say(
        broker,
        "produce sales",
        &format!("{{\"at\":\"2026-01-01T{time}Z\",\"x\":{x}}}\n"),
    );
}

/// The values of a topic, once there are `count`.
fn values(broker: &Broker, topic: &str, count: usize) -> Vec<Value> {
    let arguments = format!("consume {topic} --from-beginning --timeout 300ms");
    let mut values = Vec::new();
    let found = poll(TIME_MAX, || {
        let lines = say(broker, &arguments, "");
        let read = lines.lines().filter(|line| !line.is_empty());
        values = read
            .map(|line| serde_json::from_str(line).expect("JSON"))
            .collect();
        (values.len() >= count).then_some(())
    });
    assert!(found.is_some(), "{topic} has only {values:#?}");
    values
}

/// Writes the data directory of a broker that has ended as an archive.
fn pack(broker: &Broker, archive: &Path) {
    pack_folder(&broker.data_dir(), archive);
}

fn pack_folder(folder: &Path, archive: &Path) {
    let mut tar = Command::new("tar");
    // The reserve is filler that does not compress, and a broker writes it again.
    tar.arg("--exclude=disk.reserve");
    tar.args(["--sort=name", "-czSf"]).arg(archive);
    tar.arg("-C").arg(folder).arg(".");
    run(tar, TIME_MAX).expect_success("tar");
}

fn unpack(archive: &Path, data_dir: &Path) {
    fs::create_dir_all(data_dir).expect("a directory");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(data_dir);
    run(tar, TIME_MAX).expect_success("tar");
}

/// The folder with the data of all releases.
fn here() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

/// The `metadata.version` of each release that has one.
fn levels() -> Vec<i16> {
    let commits = fs::read_to_string(here().join("commits")).expect("the list of releases");
    let levels = commits
        .lines()
        .map(|line| line.split(' ').next()?.parse().ok());
    levels.flatten().collect()
}

/// The levels of the releases from `first` on.
fn levels_from(first: i16) -> impl Iterator<Item = i16> {
    let is_wanted = move |level: &i16| {
        *level == first || *level > first && (test_scale::is_full() || !FULL_RUN.contains(level))
    };
    levels().into_iter().filter(is_wanted)
}

/// The level of the release whose data is to be written.
fn kept_level() -> i16 {
    let level = env::var(KEPT_LEVEL).expect("STREAMGAUGE_KEPT_LEVEL is set");
    level.parse().expect("a level")
}

/// Writes the data directory of the program under test as a file for later versions.
#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let kept = here().join(format!("{}.tar.gz", kept_level()));
    let mut broker = Broker::start_with("releases-keep", &SETTINGS);
    say(&broker, "topic create orders", "");
    say(&broker, "apply -f -", JOBS);
    produce(&broker, &ORDERS);
    let group = format!("consume orders --group readers --from-beginning -n {READ_BY_GROUP}");
    say(&broker, &group, "");
    assert_eq!(values(&broker, "shop-alerts", 1)[0]["state"], "firing");
    say(&broker, "topic create sales", "");
    say(&broker, "apply -f -", ROLLUP);
    for (sale, minutes) in SALES.into_iter().zip([0, 1, 2, 3]) {
        sell(&broker, sale);
        values(&broker, "minutes", minutes);
    }
    values(&broker, "hours", 1);
    broker.stop();
    pack(&broker, &kept);
}

#[test]
fn what_earlier_releases_have_written_is_there() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels() {
        println!("metadata.version {level}");
        let kept = here().join(format!("{level}.tar.gz"));
        let name = format!("releases-{level}");
        let mut broker = level::open(&name, &SETTINGS, |data| unpack(&kept, data));
        assert_eq!(level::current(&broker), Some(level.max(level::OLDEST)));
        check(&broker);
        match level {
            29 => {}
            30 => check_rollup_of_level_30(&broker),
            _ => check_rollup(&broker),
        }
        // Then once more, from what this version has made of it.
        level::raise_and_restart(&mut broker);
        produce(&broker, &[("2026-01-01T02:00:00Z", 2)]);
        let minutes = values(&broker, "orders-per-minute", 3);
        let revenues = Vec::from_iter(minutes.iter().map(|minute| &minute["revenue"]));
        assert_eq!(revenues, [120, 18, 1]);
    }
}

fn check(broker: &Broker) {
    let orders = values(broker, "orders", ORDERS.len());
    let amounts = orders.iter().map(|order| order["amount"].as_u64());
    assert!(amounts.eq(ORDERS.map(|(_, amount)| Some(amount.into()))));
    let rest = say(broker, "consume orders --group readers -n 1", "");
    assert!(rest.contains("\"amount\":6"), "the group goes on: {rest}");
    let dashboard = say(broker, "dashboard show shop", "");
    assert!(dashboard.contains("column: revenue"), "{dashboard}");

    let first = &values(broker, "orders-per-minute", 1)[0];
    assert_eq!(
        (&first["orders"], &first["revenue"]),
        (&2.into(), &120.into())
    );
    let firing = values(broker, "shop-alerts", 1).swap_remove(0);
    produce(
        broker,
        &[("2026-01-01T00:01:30Z", 7), ("2026-01-01T01:00:00Z", 1)],
    );
    let second = &values(broker, "orders-per-minute", 2)[1];
    let sums = (&second["orders"], &second["revenue"]);
    assert_eq!(sums, (&3.into(), &18.into()), "the open window was kept");
    let resolved = &values(broker, "shop-alerts", 2)[1];
    assert_eq!(resolved["state"], "resolved");
    assert_eq!(resolved["since"], firing["since"]);
}

fn check_rollup(broker: &Broker) {
    sell(broker, ("06:00:00", 2));
    let hours = values(broker, "hours", 2);
    let totals: Vec<_> = hours.iter().map(|hour| &hour["total"]).collect();
    assert_eq!(totals, [80, 1]);
}

/// The release's wrong result stays in the topic, and a new version corrects it without a command.
fn check_rollup_of_level_30(broker: &Broker) {
    assert_eq!(values(broker, "hours", 1)[0]["total"], 90);
    let corrected = &values(broker, "hours", 2)[1];
    assert_eq!(corrected["window_start"], "2026-01-01T00:00:00.000Z");
    assert_eq!(corrected["total"], 80);
    sell(broker, ("06:00:00", 2));
    assert_eq!(values(broker, "hours", 3)[2]["total"], 1);
}
