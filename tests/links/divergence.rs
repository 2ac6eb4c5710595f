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
use crate::wait::{TIME_MAX, retry, until};
use crate::writer::Writer;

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

pub fn a_log_that_is_cut_inside_an_aborted_transaction_stops_its_mirror(kafka: &Kafka) {
    let (source, topic, broker) = (&kafka.source, "cut-short", &kafka.brokers[1]);
    retry(|| {
        let request = json!({ "topic": topic, "replicas": [[2]], "configs": {} });
        source.try_call("create_topic", request)
    });
    let producer = source.producer(json!({ "transactional.id": topic }));
    producer.begin(topic, &numbered(0, 0..5)).unwrap();
    producer.commit().unwrap();
    until(|| source.end_offset(topic, 0), |end| *end == 6);
    let kept_bytes = fs::metadata(broker.segment(topic)).unwrap().len();
    producer.begin(topic, &numbered(0, 6..16)).unwrap();
    producer.abort().unwrap();
    let (mut local, _) = kafka.link(topic, "mirror: [cut-short]");
    local.await_mirror(topic, "running", 17);

    local.broker.kill();
    kafka.restart(broker, || {
        let segment = fs::File::options().write(true).open(broker.segment(topic));
        segment.unwrap().set_len(kept_bytes).unwrap();
    });
    until(|| source.end_offset(topic, 0), |end| *end == 6);
    source.write(topic, &numbered(0, 100..120));
    local.broker.restart();
    await_stop(&local, topic, 17);
}

#[test]
fn a_source_that_lost_only_aborted_records_and_markers_stops_a_mirror_that_would_skip_records() {
    if only_streamgauge("links") {
        return;
    }
    let topics = ["overwritten", "never-committed", "aborted-again"];
    let mut source = Local::start("lost-aborts", &[], &[]);
    let mut writer = Writer::start(source.broker.address());
    for topic in topics {
        source.run(&format!("topic create {topic} --partitions 1"), "");
        writer.transaction(topic, &["a"; 5], topic != "never-committed");
    }
    back_up(&mut source);
    let mut writer = Writer::start(source.broker.address());
    let mut local = Local::linked("aborts", &source.broker.bootstrap(), "mirror: ['.*']", &[]);
    for topic in topics {
        writer.transaction(topic, &["b"; 10], false);
        local.await_mirror(topic, "running", 17);
    }

    local.broker.kill();
    restore(&mut source);
    Writer::start(source.broker.address()).transaction("aborted-again", &["c"; 12], false);
    for topic in topics {
        source.run(&format!("produce {topic}"), &"d\n".repeat(20));
    }
    local.broker.restart();
    await_stop(&local, "overwritten", 17);
    await_stop(&local, "never-committed", 17);
    local.await_mirror("aborted-again", "running", 39);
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
    back_up(&mut source);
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
    restore(&mut source);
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

fn back_up(source: &mut Local) {
    source.broker.stop();
    let data = source.broker.data_dir();
    let backup = data.with_extension("backup");
    let mut copy = Command::new("cp");
    copy.arg("-a").args([&data, &backup]);
    run(copy, TIME_MAX).expect_success("cp");
    source.broker.restart();
}

fn restore(source: &mut Local) {
    let data = source.broker.data_dir();
    source.broker.kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(data.with_extension("backup"), &data).unwrap();
    source.broker.restart();
}

#[track_caller]
fn await_stop(local: &Local, topic: &str, end_offset: i64) {
    let link = local.await_mirror(topic, "stopped", end_offset);
    assert_eq!(link["state"], "stopped", "{link}");
    assert!(link["errors"].to_string().contains(topic), "{link}");
}
