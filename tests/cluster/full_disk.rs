//! Brokers whose disks are full for a while.

use std::time::Duration;

use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::poll;
use streamgauge_tests::replica;
use streamgauge_tests::small_disk::{mount, unmount, where_disks_can_be_mounted};

use crate::faults::{ALL, Fault, send_through};
use crate::workload::Clients;

/// Enough for all that clients write within an hour.
const DISK_BYTES: usize = 256 << 20;
const TIME_MAX: Duration = Duration::from_secs(4_000);

/// The cluster goes on. A broker with a full disk keeps running and takes part again once there is
/// room. Nothing is lost. Without a floor, every kind of write meets the full disk.
#[test]
fn a_history_through_full_disks_is_true() {
    let name = "full_disk::a_history_through_full_disks_is_true";
    through_full_disks(
        name,
        "cluster-full-disk",
        &["streamgauge.disk.free.min.bytes=0"],
    );
}

#[test]
fn a_history_through_disks_below_the_floor_is_true() {
    let name = "full_disk::a_history_through_disks_below_the_floor_is_true";
    through_full_disks(name, "cluster-low-disk", &[]);
}

fn through_full_disks(name: &str, directory: &str, settings: &[&str]) {
    where_disks_can_be_mounted(name, TIME_MAX, || {
        let mount = |_, directory: &std::path::Path| mount(directory, DISK_BYTES);
        let mut cluster = Cluster::start_prepared(directory, settings, mount);
        let faults = [
            Fault::FillLeader,
            Fault::FillAndKillLeader,
            Fault::KillLeader,
            Fault::FillLeader,
        ];
        let more = [&faults[..3], &ALL].concat();
        send_through(&mut cluster, Clients::Librdkafka, &faults, &more);
        for id in NODES {
            unmount(&cluster.data_dir(id));
        }
    });
}

/// The check at the end of a history must not compare the logs while such a follower catches up.
#[test]
fn a_follower_that_lags_while_listed_as_in_sync_is_waited_for() {
    const TOPIC: &str = "lagging";
    const WAIT_MAX: Duration = Duration::from_secs(40);
    let mut cluster = Cluster::start("cluster-lagging");
    cluster.create_topic(TOPIC, 1);
    cluster.wait_until_in_sync(TOPIC, WAIT_MAX);
    let leader = cluster.leader(TOPIC, 0);
    let follower = leader % 3 + 1;
    cluster.slow_down(follower, Duration::from_millis(500));
    let written = poll(WAIT_MAX, || {
        cluster.write(cluster.leader(TOPIC, 0), TOPIC, 0)?.ok()
    });
    assert!(written.is_some());
    cluster.wait_until_caught_up(TOPIC, WAIT_MAX);
    let records = [follower, leader].map(|id| {
        cluster.kill(id);
        replica::records(&cluster.data_dir(id).join(format!("{TOPIC}-0")))
    });
    assert!(!records[0].is_empty());
    assert_eq!(records[0], records[1]);
}
