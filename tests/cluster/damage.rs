//! A disk that does not return what was written to it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::log::Log;
use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::{http, replica};

const TIME_MAX: Duration = Duration::from_secs(60);
const TOPIC: &str = "damaged";

fn produce(cluster: &Cluster, from: usize) {
    let lines: String = (from..from + 500).map(|n| format!("value-{n}\n")).collect();
    let mut produce = streamgauge();
    produce.args(["produce", TOPIC, "--bootstrap-server", &cluster.bootstrap()]);
    run_with_input(produce, lines.as_bytes(), TIME_MAX).expect_success("produce");
}

/// Flips a bit in the middle of the part that is known to be synced.
fn flip_a_bit(directory: &Path) {
    // With the log's key, the journal would put the bit right.
    for file in std::fs::read_dir(directory).expect("a replica").flatten() {
        if file.file_name().to_string_lossy().starts_with("journal-") {
            std::fs::remove_file(file.path()).expect("removed");
        }
    }
    let synced = Log::recovery_point(&RealDisk, directory);
    let path = directory.join(format!("{:020}.log", synced.base_offset));
    let file = File::options().read(true).write(true).open(path);
    let file = file.expect("the last segment");
    let mut byte = [0];
    file.read_exact_at(&mut byte, synced.position / 2)
        .expect("a byte");
    file.write_all_at(&[byte[0] ^ 4], synced.position / 2)
        .expect("written");
}

#[test]
fn a_damaged_replica_is_replaced_by_a_new_one() {
    damage_one_of(3);
}

#[test]
fn the_witness_helps_to_replace_one_of_two_replicas() {
    damage_one_of(2);
}

fn damage_one_of(replicas: u8) {
    let mut cluster = Cluster::start("cluster-damage");
    cluster.replication_factor = replicas;
    cluster.create_topic(TOPIC, 1);
    produce(&cluster, 0);
    cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    let holders = cluster.partitions(TOPIC).remove(0).replica_nodes;
    let directory = format!("{TOPIC}-0");
    let victim = cluster.leader(TOPIC, 0);
    let damaged = cluster.data_dir(victim).join(&directory);
    let noted = poll(TIME_MAX, || {
        let synced = Log::recovery_point(&RealDisk, &damaged);
        (synced.position > 0).then_some(())
    });
    assert!(noted.is_some(), "it is noted every second");
    cluster.kill(victim);
    flip_a_bit(&damaged);
    produce(&cluster, 500);
    cluster.launch(victim);
    let seen = poll(TIME_MAX, || {
        let log = cluster.log_tail(victim);
        log.contains("is corrupt at position").then_some(())
    });
    assert!(seen.is_some(), "the damage is not seen");
    cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    cluster.wait_until_moved(TIME_MAX);
    produce(&cluster, 1_000);
    cluster.wait_until_caught_up(TOPIC, TIME_MAX);
    for id in NODES {
        cluster.stop(id);
    }
    let expected: Vec<String> = (0..1_500).map(|n| format!("value-{n}")).collect();
    for id in holders.into_iter().map(|id| id.0) {
        let held = replica::records(&cluster.data_dir(id).join(&directory));
        let held: Vec<String> = held.into_iter().map(|record| record.value).collect();
        assert!(held == expected, "broker {id} holds {} records", held.len());
    }
}

#[test]
fn a_flipped_bit_in_the_leader_and_an_empty_disk_are_both_mended_from_the_third_replica() {
    let http = "http.listeners=127.0.0.1:0";
    let mut cluster = Cluster::start_prepared("cluster-two-faults", &[http], |_, _| ());
    cluster.create_topic(TOPIC, 1);
    produce(&cluster, 0);
    cluster.wait_until_caught_up(TOPIC, TIME_MAX);
    let victim = cluster.leader(TOPIC, 0);
    let directory = format!("{TOPIC}-0");
    let path = cluster.data_dir(victim).join(&directory);
    let path = path.join(format!("{:020}.log", 0));
    let stored = std::fs::read(&path).expect("a segment");
    let at = stored.windows(9).position(|it| it == b"value-100");
    let file = File::options().write(true).open(path).expect("a segment");
    file.write_all_at(b"value-900", at.expect("a record") as u64)
        .expect("written");
    let mut sql = streamgauge();
    sql.args(["sql", &format!("SELECT count(*) FROM {TOPIC}")]);
    sql.args(["-b", &cluster.bootstrap()]);
    let said = run(sql, TIME_MAX).stderr;
    assert!(said.contains("damaged-0: the batch at offset"), "{said}");

    let emptied = victim % 3 + 1;
    cluster.kill(emptied);
    std::fs::remove_dir_all(cluster.data_dir(emptied)).expect("removed");
    cluster.launch(emptied);
    let repaired = poll(3 * TIME_MAX, || {
        let metrics = http::get(cluster.http_address(victim), "/metrics", &[]).body;
        let line = "\nstreamgauge_replica_repairs_total 1\n";
        metrics.contains(line).then_some(())
    });
    assert!(repaired.is_some(), "{}", cluster.log_tail(victim));
    cluster.wait_until_moved(TIME_MAX);
    produce(&cluster, 500);
    cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    cluster.wait_until_caught_up(TOPIC, TIME_MAX);
    let expected: Vec<String> = (0..1_000).map(|n| format!("value-{n}")).collect();
    for id in NODES {
        cluster.stop(id);
        let held = replica::records(&cluster.data_dir(id).join(&directory));
        let held: Vec<String> = held.into_iter().map(|record| record.value).collect();
        assert!(held == expected, "broker {id} holds {} records", held.len());
    }
}

#[test]
fn a_replica_that_could_not_be_made_is_made_later() {
    let cluster = Cluster::start("cluster-blocked");
    let in_the_way = cluster.data_dir(3).join("blocked-0");
    std::fs::write(&in_the_way, "").expect("written");
    cluster.create_topic("blocked", 1);
    let shown = |offline: &[i32]| {
        let shown = poll(TIME_MAX, || {
            NODES
                .into_iter()
                .all(|id| {
                    let partitions = cluster.metadata(id, Some("blocked"));
                    let topics = partitions.map(|answer| answer.topics).unwrap_or_default();
                    let mut partitions = topics.into_iter().flat_map(|topic| topic.partitions);
                    partitions.any(|partition| {
                        let ids: Vec<i32> =
                            partition.offline_replicas.iter().map(|id| id.0).collect();
                        ids == offline
                    })
                })
                .then_some(())
        });
        assert!(shown.is_some(), "{offline:?}\n{}", cluster.log_tail(3));
    };
    shown(&[3]);
    std::fs::remove_file(in_the_way).expect("removed");
    shown(&[]);
    cluster.wait_until_in_sync("blocked", TIME_MAX);
}
