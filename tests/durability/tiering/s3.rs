//! Tiered storage in MinIO, which listens on the loopback interface.

use std::fs;

use streamgauge_protocol::error::ErrorCode;
use streamgauge_tests::broker::{Broker, empty_directory, free_port, only_streamgauge};
use streamgauge_tests::cluster::Cluster;
use streamgauge_tests::link::Link;
use streamgauge_tests::minio::Minio;
use streamgauge_transport::tls::authority::{AUTHORITY_FILE, Authority};

use super::cluster::leader_from;
use super::{
    Client, EARLIEST, EARLIEST_LOCAL, FIRST_MS, LATEST_TIERED, SETTINGS, TIERED, TIME_MAX,
    await_alert, await_page, until,
};

pub(super) const PREFIX: &str = "some/prefix";

pub(super) fn minio(name: &str) -> Option<Minio> {
    if only_streamgauge("the S3 store") {
        return None;
    }
    Minio::start(empty_directory("e2e", &format!("minio-{name}")))
}

pub(super) fn with_common(store: &[String]) -> Vec<&str> {
    let mut settings = SETTINGS.to_vec();
    settings.extend(store.iter().map(String::as_str));
    settings
}

/// A broker with the tiered topic `events`.
fn broker(name: &str, store: &[String]) -> (Broker, Client) {
    let broker = Broker::start_with(&format!("tiering-s3-{name}"), &with_common(store));
    let client = Client(broker.address());
    client.run(&format!("topic create events {TIERED}"), "");
    (broker, client)
}

#[test]
fn records_go_to_s3_and_a_frozen_server_holds_back_no_other_partition() {
    let Some(minio) = minio("frozen") else { return };
    let (mut broker, client) = broker("frozen", &minio.settings(PREFIX));
    client.run("topic create plain -c retention.ms=-1", "");
    client.write("plain", 0..1);
    client.write("events", 0..5_000);
    client.await_offset("events", EARLIEST_LOCAL, 5_000);
    assert!(!minio.objects(PREFIX).is_empty());

    minio.freeze();
    let answers = client.fetch(&["events", "plain"], 0);
    assert_eq!(answers, [(0, None), (0, Some(1))]);
    client.write("events", 5_000..5_100);
    assert_eq!(client.offset("events", FIRST_MS), None);
    assert_eq!(client.offset("events", EARLIEST_LOCAL), Some(5_000));
    client.await_storage_error("events", 0);
    await_alert(&broker, "RemoteStoreFailing");
    assert_eq!(client.fetch(&["events", "plain"], 0)[1], (0, Some(1)));
    assert_eq!(client.fetch(&["events"], 5_000), [(0, Some(5_100))]);

    // An upload is under way, and no entry will name it.
    broker.kill_and_restart();
    minio.thaw();
    client.await_offset("events", EARLIEST, 0);
    client.await_offset("events", EARLIEST_LOCAL, 5_100);
    client.expect_records("events", 0..5_100);

    client.delete_records("events", 5_000);
    until("expired objects go", || minio.objects(PREFIX).len() == 1);
    client.expect_records("events", 5_000..5_100);
    client.run("topic delete events", "");
    until("the topic's objects go", || minio.objects("").is_empty());
}

#[test]
fn a_leader_that_is_killed_between_object_and_entry_leaves_no_gap_and_no_orphan() {
    let Some(minio) = minio("kill") else { return };
    let proxy = Link::open(free_port(), minio.port());
    let mut store = Minio::settings_for(&format!("http://127.0.0.1:{}", proxy.port()), PREFIX);
    store.push("auto.leader.rebalance.enable=false".to_owned());
    let mut cluster = Cluster::start_prepared("tiering-s3-kill", &with_common(&store), |_, _| ());
    let create = format!("topic create events --replication-factor 3 {TIERED}");
    Client(cluster.address(1)).run(&create, "");
    cluster.wait_until_in_sync("events", TIME_MAX);
    leader_from(&cluster, 0).1.write("events", 0..1_000);
    let (id, client) = leader_from(&cluster, 1_000);

    // The server stores the next object, and the leader never hears of it.
    let end = format!("-{:020}-", 1_100);
    proxy.cut_back_at(&end);
    client.write("events", 1_000..1_100);
    let of_last_batch = || {
        let mut objects = minio.objects(PREFIX);
        objects.retain(|it| it.to_string_lossy().contains(&end));
        objects
    };
    until("the object", || !of_last_batch().is_empty());
    let orphan = of_last_batch().remove(0);
    assert_eq!(client.offset("events", LATEST_TIERED), Some(999));
    assert_eq!(client.offset("events", EARLIEST_LOCAL), Some(1_000));
    cluster.kill(id);
    proxy.back.heal();

    let (_, client) = leader_from(&cluster, 1_100);
    until("the orphan goes", || !orphan.exists());
    assert_eq!(of_last_batch().len(), 1);
    client.expect_records("events", 0..1_100);
}

#[test]
fn a_missing_object_is_named_and_never_skipped() {
    let Some(minio) = minio("missing") else {
        return;
    };
    let (mut broker, client) = broker("missing", &minio.settings(PREFIX));
    for end in [100, 200, 300] {
        client.write("events", end - 100..end);
        client.await_offset("events", EARLIEST_LOCAL, end);
    }
    let object = minio.objects(PREFIX).remove(1);
    let away = broker.scratch_dir().join("away");
    fs::rename(&object, &away).unwrap();
    broker.kill_and_restart();
    client.await_offset("events", EARLIEST, 0);

    client.await_storage_error("events", 150);
    let name = object.file_name().unwrap().to_str().unwrap();
    await_page(&broker, "/api/alerts", name);
    assert_eq!(client.offset("events", FIRST_MS + 150_000), None);
    assert_eq!(client.fetch(&["events"], 0), [(0, Some(100))]);
    assert_eq!(client.fetch(&["events"], 200), [(0, Some(300))]);

    fs::rename(&away, &object).unwrap();
    client.await_offset("events", FIRST_MS + 150_000, 150);
    client.expect_records("events", 0..300);
    await_page(&broker, "/metrics", "streamgauge_remote_failing 0");
}

#[test]
fn retention_deletes_objects_by_size_and_by_age() {
    let Some(minio) = minio("retention") else {
        return;
    };
    let (_broker, client) = broker("retention", &minio.settings(PREFIX));
    for end in [100, 200, 300] {
        client.write("events", end - 100..end);
        client.await_offset("events", EARLIEST_LOCAL, end);
    }
    // An object has about 100 KB, and goes if the later ones reach the limit.
    client.run("topic alter events -c retention.bytes=150000", "");
    client.await_offset("events", EARLIEST, 100);
    until("one object goes", || minio.objects(PREFIX).len() == 2);
    let out_of_range = (ErrorCode::OffsetOutOfRange.code(), None);
    assert_eq!(client.fetch(&["events"], 99), [out_of_range]);
    client.expect_records("events", 100..300);

    client.run("topic alter events -c retention.ms=1000", "");
    client.await_offset("events", EARLIEST, 300);
    until("all objects go", || minio.objects(PREFIX).is_empty());
}

#[test]
fn a_server_with_a_private_authority_is_trusted_only_if_the_settings_say_so() {
    if only_streamgauge("the S3 store") {
        return;
    }
    let directory = empty_directory("e2e", "minio-tls");
    let (authority, certs) = (directory.join("authority"), directory.join("certs"));
    let issued = Authority::open(&authority).unwrap();
    let issued = issued.broker(1, &["127.0.0.1".to_owned()], 1).unwrap();
    let pem = fs::read_to_string(issued).unwrap();
    let (key, certificate) = pem.split_at(pem.find("-----BEGIN CERTIFICATE").unwrap());
    fs::create_dir(&certs).unwrap();
    fs::write(certs.join("private.key"), key).unwrap();
    fs::write(certs.join("public.crt"), certificate).unwrap();
    let Some(minio) = Minio::start(directory) else {
        return;
    };
    let endpoint = format!("https://127.0.0.1:{}", minio.port());

    let mut store = Minio::settings_for(&endpoint, PREFIX);
    let trusted = authority.join(AUTHORITY_FILE);
    store.extend([
        format!(
            "streamgauge.remote.ssl.truststore.location={}",
            trusted.display()
        ),
        "streamgauge.remote.payload.signing.enable=true".to_owned(),
    ]);
    let (_trusting, client) = broker("tls", &store);
    client.write("events", 0..3_000);
    client.await_offset("events", EARLIEST_LOCAL, 3_000);
    client.expect_records("events", 0..3_000);

    let (wary, client) = broker("untrusted", &Minio::settings_for(&endpoint, "other"));
    client.write("events", 0..100);
    await_alert(&wary, "RemoteStoreFailing");
    assert_eq!(client.offset("events", EARLIEST_LOCAL), Some(0));
    assert!(minio.objects("other").is_empty());
}
