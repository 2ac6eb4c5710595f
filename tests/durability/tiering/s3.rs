//! Tiered storage in MinIO, which listens on the loopback interface.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};
use streamgauge_tests::broker::{Broker, empty_directory, free_port, only_streamgauge};
use streamgauge_tests::fetch::{missing, on_path};
use streamgauge_tests::process::spawn_logged;

use super::{Client, EARLIEST, EARLIEST_LOCAL, SETTINGS, TIERED, count_objects, until};

const KEY: &str = "example-key";
const SECRET: &str = "example-secret";

struct Minio(Child);

impl Minio {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn records_go_to_s3_and_a_frozen_server_holds_back_no_other_partition() {
    if only_streamgauge("the S3 store") {
        return;
    }
    if !on_path("minio") {
        missing::<()>("MinIO", "the tests of tiered storage in S3");
        return;
    }
    let (directory, port) = (empty_directory("e2e", "minio"), free_port());
    let (address, bucket) = (format!("127.0.0.1:{port}"), directory.join("data/archive"));
    fs::create_dir_all(&bucket).unwrap();
    let mut server = Command::new("minio");
    server.args(["server", "--address", &address, "--certs-dir"]);
    server.args([directory.join("certs"), directory.join("data")]);
    server.envs([
        ("MINIO_ROOT_USER", KEY),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let minio = Minio(spawn_logged(server, &directory.join("minio.log")));
    until("MinIO listens", || TcpStream::connect(&address).is_ok());
    let store = [
        "streamgauge.remote.url=s3://archive/some/prefix",
        &format!("streamgauge.remote.endpoint=http://{address}"),
        &format!("streamgauge.remote.access.key.id={KEY}"),
        &format!("streamgauge.remote.secret.access.key={SECRET}"),
    ];
    let mut broker = Broker::start_with("tiering-s3", &[&SETTINGS[..], &store].concat());
    let client = Client(broker.address());
    client.run(&format!("topic create events {TIERED}"), "");
    client.run("topic create plain -c retention.ms=-1", "");
    client.write("plain", 0..1);
    client.write("events", 0..5_000);
    client.await_offset("events", EARLIEST_LOCAL, 5_000);
    assert!(count_objects(&bucket.join("some/prefix")) > 0);

    minio.signal(Signal::STOP);
    let answers = client.fetch(&["events", "plain"], 0);
    assert_eq!(answers, [(0, None), (0, Some(1))]);
    client.write("events", 5_000..5_100);
    assert_eq!(client.offset("events", super::FIRST_MS), None);
    assert_eq!(client.offset("events", EARLIEST_LOCAL), Some(5_000));
    // An upload is under way, and no entry will name it.
    broker.kill_and_restart();
    minio.signal(Signal::CONT);
    client.await_offset("events", EARLIEST, 0);
    client.await_offset("events", EARLIEST_LOCAL, 5_100);
    client.expect_records("events", 0..5_100);

    client.delete_records("events", 5_000);
    until("expired objects go", || count_objects(&bucket) == 1);
    client.expect_records("events", 5_000..5_100);
    client.run("topic delete events", "");
    until("the topic's objects go", || count_objects(&bucket) == 0);
}
