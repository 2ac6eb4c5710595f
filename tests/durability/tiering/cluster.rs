//! A tiered partition on three brokers.

use std::fs;

use streamgauge_tests::broker::{only_streamgauge, streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::process::run;

use super::{Client, EARLIEST, EARLIEST_LOCAL, SETTINGS, SUM, Store, TIERED, TIME_MAX, until};

/// The leader, once it has nothing below this offset on its disk.
pub fn leader_from(cluster: &Cluster, offset: i64) -> (i32, Client) {
    let mut found = None;
    until("a leader with that local start", || {
        let id = cluster.leader("events", 0);
        let client = Client(cluster.address(id));
        found = Some((id, client));
        cluster.ready().contains(&id) && client.offset("events", EARLIEST_LOCAL) == Some(offset)
    });
    found.unwrap()
}

#[test]
fn a_replica_that_was_away_gets_only_the_local_part_and_can_lead_and_be_recovered() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let url = store.setting();
    let settings = [&SETTINGS[..], &[&url, "auto.leader.rebalance.enable=false"]].concat();
    let mut cluster = Cluster::start_prepared("tiering-cluster", &settings, |_, _| ());
    let create = format!("topic create events --replication-factor 3 {TIERED}");
    Client(cluster.address(1)).run(&create, "");
    cluster.wait_until_in_sync("events", TIME_MAX);
    let (first, client) = leader_from(&cluster, 0);
    let late = first % 3 + 1;
    cluster.kill(late);
    client.write("events", 0..2_000);
    leader_from(&cluster, 2_000);
    cluster.launch(late);
    cluster.wait_until_whole();
    cluster.wait_until_in_sync("events", TIME_MAX);
    assert!(
        cluster
            .log_tail(late)
            .contains("begins where the leader's log does")
    );
    let files = fs::read_dir(cluster.data_dir(late).join("events-0")).unwrap();
    let sizes = files.flatten().flat_map(|it| it.metadata());
    assert!(sizes.map(|it| it.len()).sum::<u64>() < 100_000);
    assert!(Client(cluster.address(late)).fetch(&["events"], 0)[0].1 > Some(0));

    // The next leader goes on with the uploads, wherever the kill has interrupted them.
    let (id, client) = leader_from(&cluster, 2_000);
    client.write("events", 2_000..2_500);
    cluster.kill(id);
    let (_, client) = leader_from(&cluster, 2_500);
    client.expect_records("events", 0..2_500);
    cluster.launch(id);
    cluster.wait_until_whole();
    cluster.wait_until_in_sync("events", TIME_MAX);

    // Now the replica that began late is all that is left.
    let lost = Vec::from_iter((1..=3).filter(|id| *id != late));
    until("the late replica has all uploads", || {
        let segment = format!("events-0/{:020}.log", 2_500);
        cluster.data_dir(late).join(segment).exists()
    });
    cluster.kill(late);
    lost.iter().for_each(|id| cluster.lose(*id));
    let mut recover = streamgauge();
    recover.args([
        "recover",
        "--execute",
        "--lost",
        &format!("{},{}", lost[0], lost[1]),
    ]);
    recover.arg(cluster.data_dir(late));
    run(recover, TIME_MAX).expect_success("recover");
    cluster.launch(late);
    until("the broker serves", || {
        cluster.metadata(late, None).is_some()
    });
    let client = Client(cluster.address(late));
    client.await_offset("events", EARLIEST, 0);
    client.write("events", 2_500..2_600);
    client.await_offset("events", EARLIEST_LOCAL, 2_600);
    client.expect_records("events", 0..2_600);
}

#[test]
fn a_job_reads_the_remote_records_of_a_partition_on_another_broker() {
    if only_streamgauge("jobs") {
        return;
    }
    let store = Store::new();
    let url = store.setting();
    let settings = [&SETTINGS[..], &[&url]].concat();
    let cluster = Cluster::start_prepared("tiering-job", &settings, |_, _| ());
    let create = format!("topic create events --replication-factor 1 {TIERED}");
    Client(cluster.address(1)).run(&create, "");
    let (holder, client) = leader_from(&cluster, 0);
    client.write("events", 0..3_000);
    leader_from(&cluster, 3_000);
    // The new replica is the only one, and has never seen these records.
    cluster.reassign("events", 0, Some(&[holder % 3 + 1]));
    cluster.wait_until_moved(TIME_MAX);
    client.run("apply -f -", SUM);
    client.await_sum(0..3_000);
}
