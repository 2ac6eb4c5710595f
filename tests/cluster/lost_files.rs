//! Each kind of file and directory in a data directory is flipped, emptied, cut and removed. Either
//! all acknowledged records are served, or the broker names the cause and deletes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::{Broker, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{Finished, poll, run, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);
const SETTINGS: [&str; 2] = ["num.partitions=1", "streamgauge.shards=1"];
const RECORDS: usize = 600;
const JOB: &str = "{ topic: total, from: { topic: kept }, aggregate: { n: count(*) } }";

#[derive(Debug, Clone, Copy)]
enum Damage {
    Flip,
    Empty,
    Cut,
    Remove,
}

impl Damage {
    fn apply(self, path: &Path) {
        if path.is_dir() {
            fs::remove_dir_all(path).expect("removed");
            if matches!(self, Self::Empty) {
                fs::create_dir(path).expect("created");
            }
            return;
        }
        let mut bytes = fs::read(path).expect("a file");
        let length = bytes.len();
        match self {
            Self::Remove => return fs::remove_file(path).expect("removed"),
            Self::Flip => (bytes.iter_mut().skip(length * 3 / 4).take(1)).for_each(|it| *it ^= 2),
            Self::Empty => bytes.clear(),
            Self::Cut => bytes.truncate(length / 2),
        }
        fs::write(path, bytes).expect("written");
    }
}

/// All files and directories below `root`, relative to it.
fn paths(root: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let mut found = Vec::from_iter(entries.flat_map(|entry| {
        let name = PathBuf::from(entry.file_name());
        let below = paths(&entry.path()).into_iter().map(|it| name.join(it));
        Vec::from_iter(below.chain([name.clone()]))
    }));
    found.sort();
    found
}

/// Each damage, for the first and last path of each kind that is `wanted`.
fn cases(data: &Path, wanted: fn(&str) -> bool) -> Vec<(PathBuf, Damage)> {
    let mut kinds = BTreeMap::<String, Vec<PathBuf>>::new();
    for path in paths(data) {
        let kind = path.to_string_lossy().replace(char::is_numeric, "");
        // The files of other partitions are of the same kinds as those of `kept`.
        let is_repeated = ["__", "total-"].iter().any(|it| kind.starts_with(it))
            && !kind.starts_with("__cluster_metadata")
            && kind.contains('/');
        if wanted(&kind) && !is_repeated {
            kinds.entry(kind).or_default().push(path);
        }
    }
    let mut cases = Vec::new();
    for mut paths in kinds.into_values() {
        paths.drain(1..paths.len().max(2) - 1);
        for path in paths {
            let damages = [Damage::Empty, Damage::Remove, Damage::Flip, Damage::Cut];
            let count = if data.join(&path).is_dir() { 2 } else { 4 };
            cases.extend(damages[..count].iter().map(|it| (path.clone(), *it)));
        }
    }
    assert!(!cases.is_empty());
    cases
}

fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    let mut copy = Command::new("cp");
    copy.arg("-a").args([from, to]);
    run(copy, TIME_MAX).expect_success("cp");
}

fn command(bootstrap: &str, arguments: &str, input: &str) -> Finished {
    let mut command = streamgauge();
    command.args(arguments.split(' ')).args(["-b", bootstrap]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

fn line(number: usize) -> String {
    let padding = "x".repeat(4_000);
    format!("{{\"n\":{number},\"padding\":\"{padding}\"}}\n")
}

fn produce(bootstrap: &str, numbers: std::ops::Range<usize>) {
    let lines = String::from_iter(numbers.map(line));
    command(bootstrap, "produce kept", &lines).expect_success("produce");
}

/// Creates a topic that comes to have several segments, and a job on it.
fn prepare(bootstrap: &str) {
    let create = "topic create kept --config segment.bytes=1048576";
    command(bootstrap, create, "").expect_success("a topic");
    command(bootstrap, "apply -f -", JOB).expect_success("a job");
    produce(bootstrap, 0..RECORDS / 2);
}

/// Whether all records are served, or the consumer names a corrupt batch. As in Kafka, the broker
/// does not verify what it sends.
fn serves_all(bootstrap: &str, damage: Damage) -> bool {
    let consume = format!("consume kept --from-beginning -n {RECORDS} --timeout 2s");
    let read = command(bootstrap, &consume, "");
    read.stdout == String::from_iter((0..RECORDS).map(line))
        || matches!(damage, Damage::Flip) && read.stderr.contains("kept-0: the batch at offset")
}

fn counts(bootstrap: &str, count: usize) -> bool {
    let results = command(
        bootstrap,
        "consume total --from-beginning --timeout 200ms",
        "",
    )
    .stdout;
    let last = results.lines().last();
    last.is_some_and(|last| last.contains(&format!("\"n\":{count}")))
}

/// Whether an error in the broker's log names the top-level entry that holds the damage.
fn names_cause(data: &Path, damaged: &Path) -> bool {
    let log = fs::read_to_string(data.with_file_name("broker.log")).expect("a log");
    let name = damaged.iter().next().expect("a name").to_string_lossy();
    // Without its generations, a directory cannot prove that it is no old copy.
    let is_named =
        |line: &str| line.contains(&*name) || name == "generations" && line.contains("old copy");
    (log.lines()).any(|line| line.to_lowercase().contains("error") && is_named(line))
}

fn segments(data: &Path) -> BTreeMap<PathBuf, u64> {
    let mut paths = paths(data);
    paths.retain(|path| path.extension().is_some_and(|it| it == "log"));
    let length = |path: &PathBuf| Some(data.join(path).metadata().ok()?.len());
    BTreeMap::from_iter((paths.iter()).filter_map(|path| Some((path.clone(), length(path)?))))
}

fn on_one_broker(name: &str, wanted: fn(&str) -> bool) {
    let mut broker = Broker::start_with(name, &SETTINGS);
    let (bootstrap, data) = (broker.bootstrap(), broker.data_dir());
    prepare(&bootstrap);
    produce(&bootstrap, RECORDS / 2..RECORDS);
    poll(TIME_MAX, || counts(&bootstrap, RECORDS).then_some(())).expect("a result");
    broker.stop();
    let sound = data.with_extension("sound");
    copy(&data, &sound);
    for (path, damage) in cases(&sound, wanted) {
        println!("{name}: {damage:?} {}", path.display());
        copy(&sound, &data);
        fs::write(data.with_file_name("broker.log"), "").expect("emptied");
        damage.apply(&data.join(&path));
        let before = segments(&data);
        let is_running = broker.try_restart();
        let mut has_produced = false;
        let outcome = poll(TIME_MAX, || {
            let job = || command(&bootstrap, "job describe total", "").stdout;
            if names_cause(&data, &path) {
                let is_of_job = ["__aggregation", "total-"].map(|it| path.to_str()?.find(it));
                let is_honest = is_of_job == [None; 2] || !job().contains("healthy");
                return is_honest.then_some(());
            }
            assert!(is_running, "{}", broker.log_tail());
            if !has_produced && serves_all(&bootstrap, damage) {
                produce(&bootstrap, RECORDS..RECORDS + 1);
                has_produced = true;
            }
            (has_produced && counts(&bootstrap, RECORDS + 1)).then_some(())
        });
        let job = || command(&bootstrap, "job describe total", "").stdout;
        assert!(outcome.is_some(), "{}", job());
        if is_running {
            broker.kill();
        }
        let after = segments(&data);
        for (segment, length) in before {
            assert!(
                after.get(&segment) >= Some(&length),
                "{}",
                segment.display()
            );
        }
    }
}

/// Broker 3 lacks half of the records. It starts with the damaged broker 2, and they must not
/// overrule broker 1, which has the only sound copy.
fn on_three_brokers(name: &str, wanted: fn(&str) -> bool) {
    let mut cluster = Cluster::start_prepared(name, &SETTINGS, |_, _| ());
    let bootstrap = cluster.bootstrap();
    prepare(&bootstrap);
    cluster.wait_until_caught_up("kept", TIME_MAX);
    cluster.stop(3);
    produce(&bootstrap, RECORDS / 2..RECORDS);
    cluster.stop(2);
    cluster.stop(1);
    let directories = NODES.map(|id| cluster.data_dir(id));
    for data in &directories {
        copy(data, &data.with_extension("sound"));
    }
    let damaged = cluster.data_dir(2);
    for (path, damage) in cases(&damaged, wanted) {
        println!("{name}: {damage:?} {}", path.display());
        for data in &directories {
            copy(&data.with_extension("sound"), data);
        }
        fs::write(damaged.with_file_name("broker.log"), "").expect("emptied");
        damage.apply(&damaged.join(&path));
        cluster.launch(2);
        cluster.launch(3);
        let decided = poll(TIME_MAX, || {
            let is_led = |id| matches!(cluster.write(id, "kept", 0), Some(Ok(())));
            (names_cause(&damaged, &path) || is_led(2) || is_led(3)).then_some(())
        });
        assert!(decided.is_some(), "{}", cluster.log_tail(2));
        cluster.launch(1);
        let served = poll(TIME_MAX, || serves_all(&bootstrap, damage).then_some(()));
        assert!(served.is_some(), "{}", cluster.log_tail(2));
        NODES.into_iter().for_each(|id| cluster.kill(id));
    }
}

#[test]
fn one_broker_keeps_a_log_whose_topic_id_is_damaged() {
    on_one_broker("lost-id", |kind| kind == "kept-/partition.metadata");
}

#[test]
fn one_broker_serves_all_or_names_the_cause_and_deletes_nothing() {
    on_one_broker("lost-files", |_| true);
}

#[test]
fn a_replica_without_its_directory_does_not_vote_as_empty() {
    on_three_brokers("cluster-lost-directory", |kind| kind == "kept-");
}

#[test]
fn three_brokers_serve_all_whatever_one_has_lost() {
    on_three_brokers("cluster-lost-files", |_| true);
}
