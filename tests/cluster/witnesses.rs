//! Topics with two replicas, for which a third broker is the witness.

use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{poll, run};

use crate::workload::{Clients, TOPIC, Workload};

const TIME_MAX: Duration = Duration::from_secs(60);
const SETTINGS: [&str; 1] = ["offsets.topic.replication.factor=2"];

/// Each broker leads some partitions, follows in others, and is the witness of the rest.
#[test]
fn a_history_of_two_replicas_through_the_death_of_each_broker_is_true() {
    let mut cluster = Cluster::start_prepared("cluster-witnesses", &SETTINGS, |_, _| ());
    cluster.replication_factor = 2;
    let Some(mut workload) = Workload::start(&cluster, Clients::Librdkafka) else {
        return;
    };
    // In one partition, the witness and the leader change places.
    let leader = cluster.leader(TOPIC, 0);
    let others: Vec<i32> = NODES.into_iter().filter(|id| *id != leader).collect();
    cluster.reassign(TOPIC, 0, Some(&others));
    cluster.wait_until_moved(TIME_MAX);
    for id in NODES {
        for topic in [TOPIC, "__consumer_offsets"] {
            cluster.wait_until_in_sync(topic, TIME_MAX);
        }
        cluster.kill(id);
        workload.wait_until_written(&format!("kill -9 of broker {id}"));
        for partition in cluster.partitions(TOPIC) {
            let replicas = &partition.replica_nodes;
            let mut named = partition
                .isr_nodes
                .iter()
                .chain(&partition.offline_replicas);
            assert!(
                replicas.len() == 2 && named.all(|id| replicas.contains(id)),
                "clients are told of a witness: {partition:?}"
            );
        }
        cluster.launch(id);
        cluster.wait_until_whole();
    }
    workload.finish(&mut cluster);
}

#[test]
fn a_topic_of_two_brokers_is_warned_of_and_gets_its_witness_when_a_third_comes() {
    let mut cluster = Cluster::start_without("cluster-third", 3);
    cluster.replication_factor = 2;
    let is_warned = |cluster: &Cluster, topic| {
        let mut create = streamgauge();
        create.args(["topic", "create", topic, "--replication-factor", "2", "-b"]);
        create.arg(cluster.address(1).to_string());
        let finished = run(create, TIME_MAX);
        assert!(finished.status.success(), "{}", finished.stderr);
        finished
            .stderr
            .contains("stops when either of its brokers does")
    };
    assert!(is_warned(&cluster, "early"));
    cluster.launch(3);
    cluster.wait_until_whole();
    assert!(!is_warned(&cluster, "late"));
    // Only the metadata log shows the end of a move that brings a witness.
    let metadata = format!("__cluster_metadata-0/{:020}.log", 0);
    let has_moved = poll(TIME_MAX, || {
        let bytes = std::fs::read(cluster.data_dir(1).join(&metadata)).ok()?;
        String::from_utf8_lossy(&bytes).find("partition-reassigned")
    });
    assert!(has_moved.is_some(), "{}", cluster.log_tail(1));
    cluster.wait_until_in_sync("early", TIME_MAX);
    let leader = cluster.leader("early", 0);
    cluster.kill(leader);
    let written = poll(TIME_MAX, || cluster.write(3 - leader, "early", 0)?.ok());
    assert!(written.is_some(), "{}", cluster.log_tail(3 - leader));
}
