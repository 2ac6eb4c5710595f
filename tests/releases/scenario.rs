//! Jobs that an upgrade interrupts, compared with the same jobs without an upgrade.
//!
//! A release runs a scenario up to the upgrade, and its data directory is kept: once after SIGTERM
//! and once after SIGKILL. The release then runs the rest itself, and all outputs are kept as
//! `<name>.expected`. This version must get to the same outputs from either directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use streamgauge_tests::broker::Broker;
use streamgauge_tests::process::poll;

use crate::{TIME_MAX, here, level, pack, say, unpack};

pub const ENDINGS: [&str; 2] = ["stopped", "killed"];

/// The outputs of a release count as complete once they have not changed for this long. Only `keep`
/// waits in this way, because a test knows which outputs to wait for.
const STEADY_TIME: Duration = Duration::from_secs(3);

pub struct Scenario {
    pub name: String,
    pub settings: &'static [&'static str],
    /// Reads the outputs to compare, as lines.
    pub outputs: fn(&Broker) -> String,
    /// Runs before a restart, so its state is in checkpoints.
    pub first: fn(&Broker),
    /// Runs before the upgrade. After SIGKILL, its state is only in partial aggregates.
    pub second: fn(&Broker),
    /// Runs after the upgrade.
    pub rest: fn(&mut Broker),
}

impl Scenario {
    /// Writes the files, with the program under test as the release.
    pub fn keep(&self) {
        let outputs = ENDINGS.map(|ending| {
            let name = format!("releases-keep-{}", self.name);
            let mut broker = Broker::start_with(&name, self.settings);
            (self.first)(&broker);
            steady(&broker, self.outputs);
            broker.stop();
            broker.restart();
            (self.second)(&broker);
            steady(&broker, self.outputs);
            end(&mut broker, ending);
            pack(&broker, &self.archive(ending));
            broker.restart();
            (self.rest)(&mut broker);
            steady(&broker, self.outputs)
        });
        let [stopped, killed] = &outputs;
        assert!(
            stopped == killed,
            "the scenario is not deterministic; stopped:\n{}\nkilled:\n{}",
            only_in(stopped, killed),
            only_in(killed, stopped),
        );
        fs::write(self.expected(), stopped).expect("the outputs can be written");
    }

    /// Upgrades both directories side by side. `check` runs once the outputs are complete.
    pub fn upgrade(&self, check: impl Fn(&Broker) + Sync) {
        self.upgrade_as("upgraded", &ENDINGS, level::raise_if_stopped, check);
    }

    /// The same, for one of several tests of a scenario. `label` tells their brokers apart, and
    /// `begin` gets each broker and its ending before the rest of the scenario.
    pub fn upgrade_as(
        &self,
        label: &str,
        endings: &[&str],
        begin: fn(&mut Broker, &str),
        check: impl Fn(&Broker) + Sync,
    ) {
        thread::scope(|scope| {
            for ending in endings {
                let check = &check;
                let named = thread::Builder::new().name(format!("{}-{ending}", self.name));
                let upgrade = named.spawn_scoped(scope, move || {
                    let mut broker = self.open(label, ending);
                    begin(&mut broker, ending);
                    self.finish(&mut broker);
                    check(&broker);
                });
                upgrade.expect("a thread");
            }
        });
    }

    /// Starts this version on the directory of one of the [`ENDINGS`].
    pub fn open(&self, label: &str, ending: &str) -> Broker {
        let unpack = |data: &Path| unpack(&self.archive(ending), data);
        let name = format!("releases-{}-{ending}-{label}", self.name);
        let settings = [self.settings, &["http.listeners=127.0.0.1:0"]].concat();
        level::open(&name, &settings, unpack)
    }

    fn finish(&self, broker: &mut Broker) {
        (self.rest)(broker);
        self.expect_outputs(broker);
        // From a log that has both formats, and then from this version's checkpoints.
        broker.kill_and_restart();
        self.expect_outputs(broker);
        level::raise_and_restart(broker);
        self.expect_outputs(broker);
    }

    /// Waits until no job is behind and the outputs are those of the release.
    pub fn expect_outputs(&self, broker: &Broker) {
        let expected = fs::read_to_string(self.expected()).expect("the outputs of the release");
        let (mut jobs, mut outputs) = (String::new(), String::new());
        let done = poll(TIME_MAX, || {
            jobs = say(broker, "job list", "");
            outputs = (self.outputs)(broker);
            let mut states = jobs
                .lines()
                .skip(1)
                .map(|job| job.split_whitespace().nth(1));
            let all_run = states.all(|state| matches!(state, Some("running" | "paused")));
            (all_run && outputs == expected).then_some(())
        });
        assert!(
            done.is_some(),
            "{} of {} outputs; missing:\n{}\nunexpected:\n{}\nfirst difference: {:?}\n{jobs}",
            outputs.lines().count(),
            expected.lines().count(),
            only_in(&expected, &outputs),
            only_in(&outputs, &expected),
            (outputs.lines().zip(expected.lines())).find(|(got, wanted)| got != wanted),
        );
    }

    pub fn archive(&self, ending: &str) -> PathBuf {
        here().join(format!("{}-{ending}.tar.gz", self.name))
    }

    fn expected(&self) -> PathBuf {
        here().join(format!("{}.expected", self.name))
    }
}

/// Ends a broker in one of the [`ENDINGS`].
pub fn end(broker: &mut Broker, ending: &str) {
    match ending {
        "stopped" => broker.stop(),
        _ => broker.kill(),
    }
}

/// Returns the outputs once they have stopped changing.
pub fn steady(broker: &Broker, outputs: impl Fn(&Broker) -> String) -> String {
    let (mut last, mut since) = (outputs(broker), Instant::now());
    let steady = poll(TIME_MAX, || {
        let is_long_enough = since.elapsed() >= STEADY_TIME;
        let read = outputs(broker);
        if read != last {
            (last, since) = (read, Instant::now());
            return None;
        }
        is_long_enough.then_some(())
    });
    assert!(steady.is_some(), "the outputs keep changing");
    last
}

/// The lines of `one` that `other` lacks, or has less often.
fn only_in(one: &str, other: &str) -> String {
    let mut lines: Vec<&str> = one.lines().collect();
    for line in other.lines() {
        if let Some(at) = lines.iter().position(|it| *it == line) {
            lines.remove(at);
        }
    }
    lines.join("\n")
}

/// The [`records`] of several topics. A topic that does not exist yet has none.
pub fn all_records(broker: &Broker, topics: &[&str]) -> String {
    let listed = say(broker, "topic list", "");
    let exists = |topic: &&str| listed.split_whitespace().any(|word| word == *topic);
    thread::scope(|scope| {
        let read = |topic| scope.spawn(move || records(broker, topic));
        let readers: Vec<_> = topics.iter().copied().filter(exists).map(read).collect();
        let lines = readers.into_iter();
        lines
            .flat_map(|lines| lines.join().expect("the records"))
            .collect()
    })
}

/// A line for each record of a topic, by partition and in its order.
pub fn records(broker: &Broker, topic: &str) -> Vec<String> {
    let arguments = format!("consume {topic} --from-beginning --format json --timeout 500ms");
    let printed = say(broker, &arguments, "");
    let records = printed.lines().filter(|line| !line.is_empty());
    let mut records: Vec<Value> = records
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    records.sort_by_key(|record| record["partition"].as_u64());
    let text = |field: &Value| field.as_str().map_or(field.to_string(), str::to_owned);
    let line = |record: &Value| {
        let [partition, key, value] = ["partition", "key", "value"].map(|name| text(&record[name]));
        format!("{topic} {partition} {key} {}\n", value.replace('\n', "\\n"))
    };
    let mut lines: Vec<String> = records.iter().map(line).collect();
    // Several merge tasks write to a side output, in no fixed order.
    if topic.ends_with("-late") || topic.ends_with("-dead") {
        lines.sort();
    }
    lines
}
