//! A source that no longer continues a mirror stops it, and the mirror keeps its records.

use std::fs;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::process::run;

use crate::driver::numbered;
use crate::kafka::Kafka;
use crate::local::Local;
use crate::wait::TIME_MAX;

pub fn a_recreated_topic_stops_its_mirror(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "recreated");
    source.create_topic(topic, &[&[1]], json!({}));
    source.write(topic, &numbered(0, 0..5));
    let original = source.read(topic);
    let (mut local, here) = kafka.link(topic, "mirror: [recreated]");
    local.await_mirror(topic, "running", 5);

    source.call("delete_topic", json!({ "topic": topic }));
    local.await_link(|link| link["state"] == "failing");
    source.create_topic(topic, &[&[1]], json!({}));
    source.write(topic, &numbered(0, 100..110));
    await_stop(&local, topic, 5);
    local.broker.kill_and_restart();
    await_stop(&local, topic, 5);
    assert_eq!(here.read(topic), original);

    here.call("delete_topic", json!({ "topic": topic }));
    local.await_mirror(topic, "running", 10);
    kafka.await_copy(&here, topic, 10);
}

#[test]
fn a_source_that_is_restored_from_a_backup_stops_the_mirrors_that_were_ahead() {
    if only_streamgauge("links") {
        return;
    }
    let diverged = ["shrunk", "regrown"];
    let mut source = Local::start("restored", &[], &[]);
    for topic in ["shrunk", "regrown", "intact"] {
        source.run(&format!("topic create {topic} --partitions 1"), "");
        source.run(&format!("produce {topic}"), "a\nb\n");
    }
    source.broker.stop();
    let data = source.broker.data_dir();
    let backup = data.with_extension("backup");
    let mut copy = Command::new("cp");
    copy.arg("-a").args([&data, &backup]);
    run(copy, TIME_MAX).expect_success("cp");
    source.broker.restart();
    for topic in diverged {
        source.run(&format!("produce {topic}"), "c\nd\n");
    }
    let records = |broker: &Local| diverged.map(|topic| broker.consume(topic, 4));
    let original = records(&source);
    let [paused, mut killed] = ["paused", "killed"].map(|name| {
        let local = Local::linked(name, &source.broker.bootstrap(), "mirror: ['.*']", &[]);
        for topic in diverged {
            local.await_mirror(topic, "running", 4);
        }
        local
    });

    // Neither broker sees `regrown` while it is short. One keeps its memory, and one loses it.
    let pid = Pid::from_raw(paused.broker.pid().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    killed.broker.kill();
    source.broker.kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&backup, &data).unwrap();
    source.broker.restart();
    source.run("produce regrown", "w\nx\n");
    source.run("produce regrown", "y\nz\n");
    kill_process(pid, Signal::CONT).unwrap();
    killed.broker.restart();
    for topic in diverged {
        await_stop(&paused, topic, 4);
        await_stop(&killed, topic, 4);
    }

    source.run("produce shrunk", "c\nd\ne\n");
    killed.broker.kill_and_restart();
    source.run("produce intact", "c\n");
    for local in [&paused, &killed] {
        local.await_mirror("intact", "running", 3);
        for topic in diverged {
            await_stop(local, topic, 4);
        }
        assert_eq!(records(local), original);
    }

    let refused = killed.try_run("link promote shrunk --timeout 1s", "");
    assert_eq!(refused.status.code(), Some(1), "{}", refused.stdout);
    source.broker.kill();
    let forced = killed.try_run("link promote shrunk --force", "");
    assert!(
        forced.stderr.contains("no consumer offsets"),
        "{}",
        forced.stderr
    );
    forced.expect_success("link promote");
    killed.run("produce shrunk", "own\n");
    let values = killed.run("consume shrunk --from-beginning -n 5", "");
    assert_eq!(values, "a\nb\nc\nd\nown\n");
}

#[track_caller]
fn await_stop(local: &Local, topic: &str, end_offset: i64) {
    let link = local.await_mirror(topic, "stopped", end_offset);
    assert_eq!(link["state"], "stopped", "{link}");
    assert!(link["errors"].to_string().contains(topic), "{link}");
}
