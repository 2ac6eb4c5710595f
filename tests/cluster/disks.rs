//! Brokers that come back with an empty data directory, or with an old copy of it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use streamgauge_protocol::messages::DeleteTopicsRequest;
use streamgauge_tests::broker::{empty_directory, free_port, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{latest_output, poll, run, run_with_input, spawn_logged, wait};
use streamgauge_tests::requests::text;
use streamgauge_tests::{http, replica};

const TIME_MAX: Duration = Duration::from_secs(120);
const TOPIC: &str = "kept";

#[test]
fn every_step_of_the_guide_works() {
    streamgauge_tests::guide::follow("operations/lost-disk.md");
}

/// Only brokers 1 and 2 have the records. With the vote of an old or empty broker 1, broker 3 would
/// lead without them.
#[test]
fn neither_an_old_copy_nor_an_empty_disk_elects_a_leader_that_lacks_records() {
    let mut cluster = Cluster::start("cluster-old-copy");
    cluster.create_topic(TOPIC, 1);
    // Broker 1 has a replica of one partition, and witnesses the other. Paired with broker 3, it
    // could become the only in-sync replica, and could not rejoin.
    cluster.create_topic("pairs", 2);
    cluster.reassign("pairs", 0, Some(&[1, 2]));
    cluster.reassign("pairs", 1, Some(&[2, 3]));
    cluster.wait_until_moved(TIME_MAX);
    wait_until_seen(&cluster, 1, 3, &Value::Null);
    cluster.stop(1);
    let copy = copy_of(&cluster, 1);
    cluster.launch(1);
    wait_until_seen(&cluster, 1, 3, &generation_in(&copy));
    cluster.kill(3);
    produce(&cluster, 300);
    cluster.kill(2);
    cluster.kill(1);

    restore(&cluster, 1, &copy);
    cluster.launch(3);
    cluster.launch(1);
    assert_ends_with(&mut cluster, 1, "the data directory is an old copy");

    wipe(&cluster, 1);
    cluster.launch(1);
    wait_for_line(&cluster, 1, "the cluster has no controller");
    cluster.launch(2);
    wait_until_ready(&mut cluster, 1);
    assert_replaces(&mut cluster, 2, "pairs");
    assert_holds(&mut cluster, 1, 300);
}

#[test]
fn a_snapshot_of_a_running_broker_is_refused_by_a_broker_that_starts_later() {
    let mut cluster = Cluster::start("cluster-snapshot");
    cluster.create_topic(TOPIC, 1);
    wait_until_seen(&cluster, 2, 3, &Value::Null);
    cluster.pause(2);
    let copy = copy_of(&cluster, 2);
    cluster.resume(2);
    wait_until_seen(&cluster, 2, 3, &generation_in(&copy));
    NODES.into_iter().for_each(|id| cluster.kill(id));
    let original = cluster.scratch_dir().join("original");
    fs::rename(cluster.data_dir(2), &original).expect("moved");
    fs::rename(&copy, cluster.data_dir(2)).expect("moved");
    cluster.launch(2);
    cluster.launch(3);
    assert_ends_with(&mut cluster, 2, "broker 3 has seen a later state");

    // The refusal has changed nothing, and a majority starts without the third broker.
    restore(&cluster, 2, &original);
    cluster.launch(2);
    produce(&cluster, 1);
}

#[test]
fn the_only_replica_is_not_given_up_and_the_former_disk_stays_valid_meanwhile() {
    let mut cluster = Cluster::start("cluster-only-replica");
    cluster.create_topic(TOPIC, 1);
    cluster.reassign(TOPIC, 0, Some(&[3]));
    cluster.wait_until_moved(TIME_MAX);
    produce(&cluster, 5);
    cluster.stop(3);
    let former = copy_of(&cluster, 3);
    let refusal = "no leader without broker 3: 1, such as kept-0";
    wipe(&cluster, 3);
    cluster.launch(3);
    wait_for_line(&cluster, 3, refusal);
    cluster.kill(3);
    restore(&cluster, 3, &former);
    cluster.launch(3);
    wait_until_ready(&mut cluster, 3);
    assert_holds(&mut cluster, 3, 5);

    let former = copy_of(&cluster, 3);
    wipe(&cluster, 3);
    cluster.launch(3);
    wait_for_line(&cluster, 3, refusal);
    let request = DeleteTopicsRequest::default().with_topic_names(vec![text(TOPIC)]);
    assert!(cluster.ask(1, 4, &request.with_timeout_ms(2_000)).is_some());
    wait_until_ready(&mut cluster, 3);
    cluster.kill(3);
    restore(&cluster, 3, &former);
    cluster.launch(3);
    assert_ends_with(&mut cluster, 3, "is known with another data directory");
}

/// Broker 4 has joined later, and does not vote on the metadata.
#[test]
fn the_rejoin_survives_crashes_and_another_loss() {
    let mut cluster = Cluster::start("cluster-rejoin-crashes");
    cluster.join(4);
    cluster.wait_until_whole();
    cluster.create_topic(TOPIC, 1);
    cluster.reassign(TOPIC, 0, Some(&[4, 2, 3]));
    cluster.wait_until_moved(TIME_MAX);
    produce(&cluster, 300);
    for id in [4, 2] {
        for line in ["it copies its replicas", "listening"] {
            cluster.kill(id);
            wipe(&cluster, id);
            cluster.launch(id);
            wait_for_line(&cluster, id, line);
            cluster.kill(id);
            cluster.launch(id);
        }
        wait_until_ready(&mut cluster, id);
    }
    assert_replaces(&mut cluster, 3, TOPIC);
    assert_holds(&mut cluster, 4, 301);
}

#[test]
fn two_empty_brokers_found_no_cluster_and_rejoin_after_a_recovery() {
    let mut cluster = Cluster::start("cluster-two-disks");
    cluster.create_topic(TOPIC, 1);
    produce(&cluster, 300);
    cluster.wait_until_caught_up(TOPIC, TIME_MAX);
    for id in [1, 2] {
        cluster.kill(id);
        wipe(&cluster, id);
    }
    for id in [1, 2] {
        cluster.launch(id);
    }
    for id in [1, 2] {
        wait_for_line(&cluster, id, "the cluster has no controller");
    }
    cluster.kill(3);
    let mut recover = streamgauge();
    recover.args(["recover", "--lost", "1,2", "--execute"]);
    recover.arg(cluster.data_dir(3));
    run(recover, TIME_MAX).expect_success("recover");
    cluster.launch(3);
    cluster.wait_until_whole();
    cluster.reassign(TOPIC, 0, Some(&NODES));
    cluster.wait_until_moved(TIME_MAX);
    cluster.wait_until_caught_up(TOPIC, TIME_MAX);
    assert_holds(&mut cluster, 1, 300);
}

#[test]
fn the_only_initial_voter_does_not_found_a_second_cluster() {
    let directory = empty_directory("e2e", "cluster-only-founder");
    let peers = format!("1@127.0.0.1:{}", free_port());
    let start = |id: &str, options: &[&str]| {
        let mut serve = streamgauge();
        serve.args(["serve", "--node-id", id, "--peers", &peers]);
        serve.args(["--listen", "127.0.0.1:0", "--data-dir"]);
        serve.arg(directory.join(id)).args(options);
        spawn_logged(serve, &directory.join(format!("{id}.log")))
    };
    let mut initial_voter = start("1", &[]);
    let address = format!("127.0.0.1:{}", free_port());
    let mut joined = start("2", &["--peer-listen", &address]);
    let said = |id: &str| latest_output(&directory.join(format!("{id}.log")));
    let has_joined = poll(TIME_MAX, || said("2").contains("listening").then_some(()));
    initial_voter.kill().expect("killed");
    initial_voter.wait().expect("reaped");
    fs::remove_dir_all(directory.join("1")).expect("removed");
    let mut empty = start("1", &[]);
    let status = wait(&mut empty, TIME_MAX);
    for child in [&mut empty, &mut joined] {
        let _ = child.kill();
        child.wait().expect("reaped");
    }
    assert!(has_joined.is_some(), "{}", said("2"));
    assert!(status.is_some_and(|status| !status.success()));
    let said = said("1");
    assert!(said.contains("would found a new cluster"), "{said}");
}

fn produce(cluster: &Cluster, count: usize) {
    let lines: String = (0..count).map(|n| format!("value-{n}\n")).collect();
    let ready = cluster.ready().into_iter();
    let ready: Vec<String> = ready.map(|id| cluster.address(id).to_string()).collect();
    let mut produce = streamgauge();
    produce.args(["produce", TOPIC, "-b", &ready.join(",")]);
    run_with_input(produce, lines.as_bytes(), TIME_MAX).expect_success("produce");
}

/// Kills another broker, so that the metadata and the topic need the votes of the one that is back.
fn assert_replaces(cluster: &mut Cluster, other: i32, topic: &str) {
    cluster.wait_until_moved(TIME_MAX);
    cluster.kill(other);
    cluster.replication_factor = 2;
    cluster.create_topic("later", 1);
    for partition in cluster.partitions(topic) {
        let index = partition.partition_index;
        let write = || {
            cluster
                .write(cluster.leader(topic, index), topic, index)?
                .ok()
        };
        assert!(poll(TIME_MAX, write).is_some(), "{topic}-{index}");
    }
}

/// Stops the broker, and checks that its replica has at least that many records.
fn assert_holds(cluster: &mut Cluster, id: i32, count: usize) {
    cluster.stop(id);
    let held = replica::records(&cluster.data_dir(id).join(format!("{TOPIC}-0")));
    assert!(held.len() >= count, "{} records", held.len());
}

fn assert_ends_with(cluster: &mut Cluster, id: i32, reason: &str) {
    let status = cluster.wait_for_end(id, TIME_MAX);
    let said = output(cluster, id);
    assert!(status.is_some_and(|status| !status.success()), "{said}");
    assert!(said.contains(reason), "{said}");
}

/// The log of the broker's last start.
fn output(cluster: &Cluster, id: i32) -> String {
    latest_output(&cluster.data_dir(id).with_file_name("broker.log"))
}

fn wait_for_line(cluster: &Cluster, id: i32, text: &str) {
    let found = poll(TIME_MAX, || {
        output(cluster, id).contains(text).then_some(())
    });
    assert!(found.is_some(), "broker {id} does not log '{text}'");
}

fn wait_until_ready(cluster: &mut Cluster, id: i32) {
    wait_for_line(cluster, id, "the page is at");
    let mut last = String::new();
    let ready = poll(TIME_MAX, || {
        cluster.assert_runs(id);
        let (status, answer) = http::send(cluster.http_address(id), "GET", "/readyz", &[], b"");
        last = answer.body;
        (status == 200).then_some(())
    });
    assert!(ready.is_some(), "broker {id} is not ready: {last}");
}

fn generations(directory: &Path) -> Value {
    let bytes = fs::read(directory.join("generations")).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn generation_in(directory: &Path) -> Value {
    let runs = &generations(directory)["runs"];
    let last = runs.as_array().and_then(|runs| runs.last());
    last.expect("a generation").clone()
}

/// Waits until broker `by` has saved a generation of broker `of` that is later than `after`.
fn wait_until_seen(cluster: &Cluster, of: i32, by: i32, after: &Value) {
    let order = |generation: &Value| (generation["run"].as_u64(), generation["step"].as_u64());
    let seen = poll(TIME_MAX, || {
        let seen = &generations(&cluster.data_dir(by))["seen"];
        (order(&seen[of.to_string()]["generation"]) > order(after)).then_some(())
    });
    assert!(seen.is_some(), "broker {by} has not heard from {of}");
}

fn copy_of(cluster: &Cluster, id: i32) -> PathBuf {
    let copy = cluster.scratch_dir().join("copy");
    let mut cp = Command::new("cp");
    cp.arg("-a").arg(cluster.data_dir(id)).arg(&copy);
    run(cp, TIME_MAX).expect_success("cp");
    copy
}

fn wipe(cluster: &Cluster, id: i32) {
    fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
}

fn restore(cluster: &Cluster, id: i32, copy: &Path) {
    wipe(cluster, id);
    fs::rename(copy, cluster.data_dir(id)).expect("moved");
}
