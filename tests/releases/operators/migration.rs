//! The jobs of a release leave its planner by themselves when this version starts, with open state
//! and without the records behind that state.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;

use super::{FIRST_LEVEL, INPUTS, JOBS, inputs, outputs, scenario, wait_until_read};
use crate::scenario::ENDINGS;
use crate::{TIME_MAX, say};

const IN_PLACE: [&str; 5] = ["tumbling", "sessions", "table", "rollup", "window-alerts"];
/// These write nothing for the last records of the scenario, which have no partners.
const INNER_JOINS: [&str; 4] = [
    "interval-inner",
    "partitioned-windows",
    "partitioned-window-join",
    "tree-interval-inner",
];
const STAYING: [&str; 6] = [
    "lookup",
    "two-joins",
    "pattern",
    "regular-full",
    "all-aggregates",
    "table-aggregates",
];
/// These get runs whether they move or stay.
const ON_DISK: [&str; 8] = [
    "table",
    "table-aggregates",
    "upserts",
    "top",
    "distinct",
    "over",
    "lookup",
    "regular-full",
];

#[test]
fn every_operator_continues_while_it_leaves_its_planner() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    let begin = |broker: &mut Broker, _: &str| {
        wait_until_read(broker);
        wait_until_on_disk(broker);
        wait_until_moved(broker);
    };
    let endings = test_scale::sample(1, ENDINGS.into_iter().rev());
    scenario(FIRST_LEVEL).upgrade_as("moved", &endings, begin, |broker| {
        wait_until_read(broker);
        check_unchanged(broker);
        wait_until_on_disk(broker);
        check_new_versions(broker);
    });
}

fn status(broker: &Broker, job: &str) -> Value {
    get_json(broker.http_address(), &format!("/api/jobs/{job}"))
}

fn disk_bytes(broker: &Broker, job: &str) -> u64 {
    let merges = status(broker, job)["merges"].take();
    let merges = merges.as_object().into_iter().flat_map(|it| it.values());
    let sizes = merges.filter_map(|merge| merge["storage"]["disk_bytes"].as_u64());
    sizes.sum()
}

/// The state that the release has written goes to disk without any new record.
fn wait_until_on_disk(broker: &Broker) {
    for job in ON_DISK {
        let has_runs = poll(TIME_MAX, || (disk_bytes(broker, job) > 0).then_some(()));
        assert!(has_runs.is_some(), "{job}: {}", status(broker, job));
    }
}

/// Neither a job that has moved nor one that stays differs from its declaration, which now states
/// its lateness.
fn check_unchanged(broker: &Broker) {
    let folder = broker.scratch_dir().join("exported");
    let folder = folder.display();
    say(broker, &format!("export declarations {folder}"), "");
    let tumbling = fs::read_to_string(format!("{folder}/job-tumbling.yaml")).expect("a file");
    assert!(tumbling.contains("allowed_lateness: 0s"), "{tumbling}");
    let applied = say(broker, &format!("apply -f {folder}"), "");
    let mut lines = applied.lines();
    assert!(lines.all(|line| line.ends_with("unchanged")), "{applied}");
    for command in ["topic describe lookup", "topic describe interval-inner"] {
        let described = say(broker, command, "");
        assert!(!described.contains("# streamgauge"), "{described}");
    }
}

/// The jobs that the metadata log has given the current planner.
fn moved(broker: &Broker) -> BTreeSet<String> {
    // The release's segment is old enough to be rolled.
    let files = fs::read_dir(broker.data_dir().join("__cluster_metadata-0")).expect("the log");
    let files = files.flatten().map(|it| it.path());
    let segments = files.filter(|it| it.extension().is_some_and(|it| it == "log"));
    let log = Vec::from_iter(segments.flat_map(|it| fs::read(it).expect("a segment")));
    let log = String::from_utf8_lossy(&log);
    let jobs = log.split(r#""aggregation":"#).skip(1).filter_map(|rest| {
        let mut jobs = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
        let job = jobs.next()?.ok()?;
        // Below level 35, a job is a text with a comment.
        let text = job.as_str().or(job["text"].as_str())?;
        let topic = text.lines().find_map(|line| line.strip_prefix("topic: "))?;
        let has_moved = text.contains(r#""planner":"#) || job["state_format"].as_u64() > Some(1);
        has_moved.then(|| topic.to_owned())
    });
    jobs.collect()
}

/// Waits until each job has either moved or says why it stays.
fn wait_until_moved(broker: &Broker) {
    let stays = |job: &str| {
        status(broker, job)["advice"]
            .to_string()
            .contains("job reset")
    };
    let lines = JOBS.iter().flat_map(|file| file.lines());
    let mut open = Vec::from_iter(lines.filter_map(|line| line.strip_prefix("topic: ")));
    // Jobs move one at a time, so the time limit is for the next one.
    while !open.is_empty() {
        let before = open.len();
        let has_progress = poll(TIME_MAX, || {
            let moved = moved(broker);
            open.retain(|job| !moved.contains(*job) && !stays(job));
            (open.len() < before).then_some(())
        });
        assert!(
            has_progress.is_some(),
            "these neither move nor stay: {open:?}"
        );
    }
    let moved = moved(broker);
    println!("moved: {moved:?}");
    for job in IN_PLACE.iter().chain(&INNER_JOINS) {
        assert!(moved.contains(*job), "{job}: {}", status(broker, job));
    }
    for job in STAYING {
        assert!(!moved.contains(job), "{job}");
    }
    // A cut after the last record would never be passed.
    let is_cut = |job: &&str| {
        let others = &status(broker, job)["other_versions"];
        others
            .to_string()
            .contains("takes over with the results that begin at")
    };
    let are_cut = poll(TIME_MAX, || INNER_JOINS.iter().all(is_cut).then_some(()));
    assert!(are_cut.is_some(), "{}", say(broker, "job list", ""));
}

/// The same records, three days later, give the new versions as many results again.
fn check_new_versions(broker: &Broker) {
    let counts = || {
        let outputs = outputs::read(broker, &JOBS);
        let is_of = |job: &str, line: &str| line.split(' ').next() == Some(job);
        INNER_JOINS.map(|job| outputs.lines().filter(|line| is_of(job, line)).count())
    };
    let twice = counts().map(|count| 2 * count);
    for phase in ["first", "second", "third", "fourth"] {
        for batch in inputs::batches_later(INPUTS, phase, 72) {
            batch.produce(broker);
        }
        wait_until_read(broker);
    }
    let done = poll(TIME_MAX, || (counts() == twice).then_some(()));
    assert!(done.is_some(), "{:?}, not {twice:?}", counts());
    for (jobs, version) in [(&IN_PLACE[..], 1), (&INNER_JOINS, 2)] {
        for job in jobs {
            assert_eq!(status(broker, job)["version"], version, "{job}");
        }
    }
}
