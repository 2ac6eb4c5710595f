//! Sectors that a disk cannot read. The broker's disk is btrfs in a file. The test changes bytes of
//! that file, btrfs finds its checksum wrong, and the kernel fails as it does for a bad sector: EIO
//! for reads, SIGBUS for mappings.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use streamgauge_tests::broker::streamgauge;
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::fetch::{debian, report_skipped};
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::{replica, small_disk};

use crate::workload::{Clients, TOPIC, Workload};

const TIME_MAX: Duration = Duration::from_secs(90);
const VICTIM: i32 = 1;
const DISK_BYTES: u64 = 64 << 20;
/// Records are written in parts of 200 KB, so five parts fill the first segment.
const PARTS: usize = 8;
const PART_RECORDS: usize = 200;

#[test]
fn replicas_with_unreadable_sectors_are_replaced_while_their_broker_goes_on() {
    on_btrfs(
        "sectors::replicas_with_unreadable_sectors_are_replaced_while_their_broker_goes_on",
        lose_sectors,
    );
}

#[test]
fn a_history_through_unreadable_sectors_is_true() {
    on_btrfs(
        "sectors::a_history_through_unreadable_sectors_is_true",
        lose_sectors_under_load,
    );
}

/// Runs a test with a cluster whose victim has its data in an image of btrfs.
fn on_btrfs(name: &str, test: fn(Cluster, &Path)) {
    let has_btrfs = fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("btrfs"));
    if !has_btrfs || File::open("/dev/loop-control").is_err() {
        report_skipped("unreadable sectors need root, loop devices and btrfs");
        return;
    }
    let Some(tools) = debian("btrfs-progs") else {
        return;
    };
    small_disk::where_disks_can_be_mounted(name, 4 * TIME_MAX, || {
        let image = tempfile::NamedTempFile::new().expect("a file for the disk");
        image.as_file().set_len(DISK_BYTES).expect("room for it");
        test(start(&tools, image.path()), image.path());
    });
}

fn start(tools: &Path, image: &Path) -> Cluster {
    let places = ["sbin", "usr/sbin"].map(|place| tools.join(place).join("mkfs.btrfs"));
    let mut format = Command::new(places.iter().find(|it| it.exists()).expect("mkfs.btrfs"));
    format
        .args(["--mixed", "-d", "single", "-m", "single"])
        .arg(image);
    run(format, TIME_MAX).expect_success("mkfs.btrfs");
    let settings = [
        "log.segment.bytes=1048576",
        "leader.imbalance.check.interval.seconds=1",
        "offsets.topic.num.partitions=4",
    ];
    Cluster::start_prepared("cluster-sectors", &settings, |id, directory| {
        if id == VICTIM {
            mount(image, directory);
        }
    })
}

/// The broker dies, and finds sectors of its logs and its journals unreadable when it starts.
fn lose_sectors_under_load(mut cluster: Cluster, image: &Path) {
    let Some(mut workload) = Workload::start(&cluster, Clients::Librdkafka) else {
        return;
    };
    let directory = cluster.data_dir(VICTIM);
    // Values are producer, partition and number.
    let lost = [(0, "1:0:0"), (3, "2:3:1"), (5, "1:5:20")];
    let can_read = |(partition, value): &(i32, &str)| {
        let segment = directory.join(format!("{TOPIC}-{partition}/{:020}.log", 0));
        fs::read(segment).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(value))
    };
    let can_read_all = || lost.iter().all(can_read).then_some(());
    poll(TIME_MAX, can_read_all).expect("the broker gets the records");
    cluster.kill(VICTIM);
    small_disk::unmount(&directory);
    for (_, value) in lost {
        spoil(image, value.as_bytes());
    }
    mount(image, &directory);
    assert!(!lost.iter().any(can_read));
    workload.wait_until_written("kill -9");

    cluster.launch(VICTIM);
    let replaced = poll(TIME_MAX, can_read_all);
    assert!(replaced.is_some(), "{}", cluster.log_tail(VICTIM));
    cluster.wait_until_moved(TIME_MAX);
    cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    // Now each commit needs the new replicas.
    cluster.kill(2);
    workload.wait_until_written("kill -9 of another broker");
    cluster.launch(2);
    cluster.wait_until_whole();
    workload.finish(&mut cluster);
    small_disk::unmount(&directory);
}

fn lose_sectors(mut cluster: Cluster, image: &Path) {
    let directory = cluster.data_dir(VICTIM);
    let cases = [("sealed", 500), ("active", 1_300), ("at-start", 1_300)];
    for (topic, _) in cases {
        cluster.create_topic(topic, 1);
        cluster.reassign(topic, 0, Some(&[VICTIM, 2, 3]));
        for part in values(topic).chunks(PART_RECORDS) {
            let mut produce = streamgauge();
            produce.args(["produce", topic, "-b", &cluster.bootstrap()]);
            run_with_input(produce, part.join("\n").as_bytes(), TIME_MAX).expect_success("produce");
        }
    }
    // The last record of each topic is there, and every byte can be read.
    let is_whole = |topic: &str| {
        let files = fs::read_dir(directory.join(format!("{topic}-0"))).ok()?;
        let files = files.map(|file| fs::read(file.ok()?.path()).ok());
        let bytes = files.collect::<Option<Vec<_>>>()?.concat();
        let last = label(topic, PARTS * PART_RECORDS - 1);
        String::from_utf8_lossy(&bytes)
            .contains(&last)
            .then_some(())
    };
    for (topic, _) in cases {
        poll(TIME_MAX, || is_whole(topic)).expect("the replica catches up");
    }
    cluster.stop(VICTIM);
    // Without its entry indexes, a log is scanned as after a crash.
    for file in fs::read_dir(directory.join("at-start-0")).expect("a replica") {
        let path = file.expect("a file").path();
        if path.extension().is_some_and(|it| it == "ridx") {
            fs::remove_file(path).expect("removed");
        }
    }
    small_disk::unmount(&directory);
    for (topic, record) in cases {
        spoil(image, label(topic, record).as_bytes());
    }
    mount(image, &directory);
    assert!(cases.iter().all(|(topic, _)| is_whole(topic).is_none()));

    cluster.launch(VICTIM);
    // Consumers find the damage once the broker leads again.
    let replaced = poll(TIME_MAX, || {
        cluster.assert_runs(VICTIM);
        for (topic, _) in cases {
            let mut consume = streamgauge();
            consume.args([
                "consume",
                topic,
                "--from-beginning",
                "-b",
                &cluster.bootstrap(),
            ]);
            consume.args(["-n", &(PARTS * PART_RECORDS).to_string()]);
            let read = run(consume, TIME_MAX).expect_success("consume");
            assert!(read.lines().eq(&values(topic)), "{topic}");
        }
        cases.iter().try_for_each(|(topic, _)| is_whole(topic))
    });
    assert!(replaced.is_some(), "{}", cluster.log_tail(VICTIM));
    cluster.stop(VICTIM);
    for (topic, _) in cases {
        let held = replica::records(&directory.join(format!("{topic}-0")));
        assert!(
            held.into_iter()
                .map(|record| record.value)
                .eq(values(topic))
        );
    }
    small_disk::unmount(&directory);
}

fn label(topic: &str, record: usize) -> String {
    format!("<{topic} {record:05}>")
}

/// Each value repeats its label, so that one of them lies within a sector.
fn values(topic: &str) -> Vec<String> {
    let labels = (0..PARTS * PART_RECORDS).map(|record| label(topic, record));
    labels
        .map(|label| label.repeat(1_000 / label.len()))
        .collect()
}

fn mount(image: &Path, at: &Path) {
    fs::create_dir_all(at).expect("a mount point can be made");
    let mut mount = Command::new("mount");
    // Small files would otherwise lie among the file system's own data.
    mount.args(["-o", "loop,max_inline=0"]).arg(image).arg(at);
    run(mount, TIME_MAX).expect_success("mounting btrfs");
}

/// Changes all sectors of the disk that hold a text.
fn spoil(image: &Path, text: &[u8]) {
    let bytes = fs::read(image).expect("the disk");
    let file = File::options().write(true).open(image).expect("the disk");
    for (position, window) in (0..).zip(bytes.windows(text.len())) {
        if window[0] == text[0] && window == text {
            file.write_all_at(b"?", position).expect("written");
        }
    }
}
