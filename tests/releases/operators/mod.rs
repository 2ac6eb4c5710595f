//! Open state in every operator of the job engine, from level 31 on.
//!
//! The YAML files beside this one declare the jobs, and `inputs.txt` has their records in four
//! phases. The release reads the first two, and the version under test the others. The results of
//! each job depend on state that the release has written.
//!
//! [`counters`], [`planner`] and [`stages`] need level 32, [`lateness`] needs level 33, and
//! [`otlp`] and [`revisions`] need level 34. So they have directories of their own.

mod counters;
mod in_place;
pub mod inputs;
mod lateness;
mod migration;
mod otlp;
mod outputs;
mod planner;
mod revisions;
mod stages;

use std::collections::BTreeMap;

use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use crate::scenario::{Scenario, steady};
use crate::{TIME_MAX, kept_level, levels_from, say};

const FIRST_LEVEL: i16 = 31;

/// No record is deleted or compacted, however old the directories get.
const SETTINGS: [&str; 10] = [
    "streamgauge.shards=1",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "log.retention.ms=-1",
    "log.cleaner.enable=false",
    "streamgauge.aggregation.combine.interval.ms=20",
    "http.listeners=127.0.0.1:0",
    "streamgauge.ingest.otlp.metrics.topic=metrics",
    "streamgauge.ingest.prometheus.topic=samples",
    // The metrics of so many jobs would be most of an archive.
    "streamgauge.metrics.topic.interval.ms=0",
];
/// The release of level 31 gets only the first settings, because it does not know all.
const SETTINGS_OF_LEVEL_31: usize = 7;

/// The `description` of each job says how its outputs are compared; see [`outputs`].
const JOBS: [&str; 7] = [
    include_str!("windows.yaml"),
    include_str!("joins.yaml"),
    include_str!("rollups.yaml"),
    include_str!("tables.yaml"),
    include_str!("ranks.yaml"),
    include_str!("trees.yaml"),
    ALERTS,
];
const ALERTS: &str = include_str!("alerts.yaml");

/// This rule is added after the upgrade. It fires for rows that only the job's state has.
const NEW_RULE: &str = "  - { alert: Plenty, expr: level > 40 }\n";

const INPUTS: &str = include_str!("inputs.txt");

/// Jobs that share a data directory, with their source records.
trait Suite {
    const NAME: &str;
    const JOBS: &[&str];
    const INPUTS: &str = INPUTS;

    fn scenario(level: i16) -> Scenario {
        Scenario {
            name: format!("{level}-{}", Self::NAME),
            settings: match level {
                31 => &SETTINGS[..SETTINGS_OF_LEVEL_31],
                _ => &SETTINGS,
            },
            outputs: Self::outputs,
            first: Self::first,
            second: Self::second,
            rest: Self::rest,
        }
    }

    fn outputs(broker: &Broker) -> String {
        outputs::read(broker, Self::JOBS)
    }

    fn first(broker: &Broker) {
        inputs::create_topics(broker, Self::sources());
        for jobs in Self::JOBS {
            say(broker, "apply -f -", jobs);
        }
        // A lookup by processing time needs its table before its stream.
        Self::produce(broker, "first", wait_until_read);
    }

    fn second(broker: &Broker) {
        Self::produce(broker, "second", wait_until_read);
        steady(broker, Self::outputs);
        // A version that lost the state must not be able to compute it again.
        inputs::delete_records(broker, Self::sources());
    }

    /// The last records meet the state after a replay of both versions' logs, and after this
    /// version has written it as a checkpoint of its own.
    fn rest(broker: &mut Broker) {
        Self::produce(broker, "third", |_| ());
        wait_until_read(broker);
        broker.kill_and_restart();
        wait_until_read(broker);
        broker.stop();
        broker.restart();
        Self::produce(broker, "fourth", |_| ());
    }

    /// The number of partitions of each source topic.
    fn sources() -> BTreeMap<&'static str, i32> {
        inputs::topics(Self::INPUTS)
    }

    fn produce(broker: &Broker, phase: &str, after_batch: fn(&Broker)) {
        for batch in inputs::batches(Self::INPUTS, phase) {
            batch.produce(broker);
            after_batch(broker);
        }
    }
}

struct Operators;

impl Suite for Operators {
    const NAME: &str = "operators";
    const JOBS: &[&str] = &JOBS;
}

fn scenario(level: i16) -> Scenario {
    Scenario {
        rest: |broker| {
            Operators::rest(broker);
            say(
                broker,
                "apply -f - --from latest",
                &format!("{ALERTS}{NEW_RULE}"),
            );
        },
        ..Operators::scenario(level)
    }
}

/// Waits until all jobs run and report no lag.
pub fn wait_until_read(broker: &Broker) {
    let mut behind = Vec::new();
    let done = poll(TIME_MAX, || {
        let jobs = get_json(broker.http_address(), "/api/jobs");
        behind = jobs["items"].as_array().expect("a list").clone();
        behind.retain(|job| {
            job["state"] != "running" || job["lag"] != 0 || job["lag_unknown"] == true
        });
        behind.is_empty().then_some(())
    });
    assert!(done.is_some(), "these jobs are behind: {behind:#?}");
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn every_operator_continues_from_its_state() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
