//! Brokers with empty disks get a lost cluster back from its store.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{
    AlterClientQuotasRequest, DescribeClientQuotasRequest, FindCoordinatorRequest,
    InitProducerIdRequest, OffsetCommitRequest, OffsetFetchRequest, ProducerId,
};
use streamgauge_tests::broker::{Broker, Peer, free_port, only_streamgauge, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::guide::follow_with;
use streamgauge_tests::http::{get, get_json, send};
use streamgauge_tests::process::{latest_output, poll, run};
use streamgauge_tests::requests::{self, text};

use super::s3::{PREFIX, minio, with_common};
use super::{
    Client, EARLIEST, EARLIEST_LOCAL, LATEST, SETTINGS, SUM, Store, TIERED, TIME_MAX, until,
};

pub const RESTORE: &str = "streamgauge.remote.restore=true";
pub const UPLOADS_SOON: &str = "streamgauge.remote.upload.interval.ms=100";
pub const BACKED_UP: &str = "-c streamgauge.remote.backup=true -c retention.ms=-1";

/// The files and folders below a folder, without unfinished uploads. MinIO keeps a folder for each
/// object.
fn paths(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut found = Vec::from_iter(entries.map(|entry| entry.path()));
    found.retain(|path| !name(path).contains('#'));
    let below = Vec::from_iter(found.iter().flat_map(|path| paths(path)));
    [found, below].concat()
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Those whose path has all of these parts.
pub fn find(folder: &Path, parts: &[&str]) -> Vec<PathBuf> {
    let mut found = paths(folder);
    found.retain(|path| parts.iter().all(|it| path.to_str().unwrap().contains(it)));
    found
}

/// Waits until a restore would have the metadata, and the records of these topics, as they are now.
pub fn await_saved(store: &Path, data: &Path, client: Client, topics: &[&str]) {
    for topic in topics {
        let end = poll(TIME_MAX, || client.offset(topic, LATEST)).unwrap();
        let metadata = fs::read_to_string(data.join(format!("{topic}-0/partition.metadata")));
        let metadata = metadata.unwrap();
        let id = metadata.split_whitespace().last().unwrap();
        until(&format!("a manifest of {topic} up to {end}"), || {
            let manifests = find(store, &[&format!("/{id}/0/manifests/")]);
            let mut ends = manifests.iter().map(|it| name(it).split('-').nth(2));
            ends.any(|it| it.and_then(|it| it.parse::<i64>().ok()) >= Some(end))
        });
    }
    let last = format!("last-{}", free_port());
    client.run(&format!("topic create {last}"), "");
    until("an image with the last topic", || {
        let images = find(store, &["/image-"]).into_iter().flat_map(fs::read);
        let mut texts = images.map(|image| String::from_utf8_lossy(&image).into_owned());
        texts.any(|text| text.contains(&last))
    });
}

/// Waits until `topic describe` says that the topic and the cluster are saved as they are now.
pub fn await_save_point(client: Client, topic: &str) {
    let now = timestamp_text(now_ms());
    until("a new save point", || {
        let described = client.run(&format!("topic describe {topic}"), "");
        let times = described
            .lines()
            .filter_map(|it| it.split_once("saved: up to "));
        times.filter(|it| it.1 > now.as_str()).count() == 2
    });
}

/// Waits for a line that has all of these parts.
pub fn await_logged(directory: &Path, parts: &[&str]) {
    until(&format!("a line of the log with {parts:?}"), || {
        let log = latest_output(&directory.join("broker.log"));
        (log.lines()).any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

fn lose_disk_and_restart(broker: &mut Broker) {
    broker.kill();
    fs::remove_dir_all(broker.data_dir()).unwrap();
    broker.restart();
}

/// Why a broker does not begin to restore from this store.
pub fn refusal(store: &Store, more: &[&str]) -> String {
    let (directory, url) = (tempfile::tempdir().unwrap(), store.setting());
    let (mut serve, listen) = (streamgauge(), format!("127.0.0.1:{}", free_port()));
    serve.args(["serve", "--listen", &listen, "--data-dir"]);
    serve.arg(directory.path());
    for setting in [&SETTINGS[..], &[url.as_str(), RESTORE], more].concat() {
        serve.args(["--set", setting]);
    }
    let finished = run(serve, TIME_MAX);
    assert!(!finished.status.success());
    finished.stderr
}

pub fn commit(client: Client, offsets: &[(&str, i64)]) {
    let topics = offsets.iter().map(|(topic, offset)| {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(*offset);
        let topic = OffsetCommitRequestTopic::default().with_name(text(topic));
        topic.with_partitions(vec![partition])
    });
    let request = OffsetCommitRequest::default().with_group_id(text("billing"));
    let request = request.with_topics(topics.collect());
    let search = FindCoordinatorRequest::default().with_key(text("billing"));
    until("the offsets are committed", || {
        client.wire().ask(2, &search).unwrap();
        let answer = client.wire().ask(6, &request).unwrap();
        (answer.topics.iter()).all(|topic| topic.partitions[0].error_code == 0)
    });
}

/// The first answer without an error.
pub fn committed(client: Client) -> BTreeMap<String, i64> {
    let request = OffsetFetchRequest::default().with_group_id(text("billing"));
    let request = request.with_topics(None);
    let ask = || client.wire().ask(5, &request);
    let answer = poll(TIME_MAX, || ask().filter(|it| it.error_code == 0)).unwrap();
    let topics = answer.topics.iter();
    let offsets = topics.map(|it| (it.name.0.to_string(), it.partitions[0].committed_offset));
    offsets.collect()
}

fn new_producer_id(client: Client) -> i64 {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    let ask = || client.wire().ask(4, &request);
    let answer = poll(TIME_MAX, || ask().filter(|it| it.error_code == 0));
    answer.unwrap().producer_id.0
}

fn store_the_rest(broker: &Broker, client: Client) {
    let dashboard = "dashboard: shop\ncharts: [{ topic: total, type: table, column: n }]\n";
    client.run("apply -f -", dashboard);
    client.run("alert silence add Busy shop=elm --for 1d --by ann", "");
    client.run("user set alice", "a long password\n");
    client.run("acl add alice read --topic shop-*", "");
    let (path, json) = ("/subjects/sales/versions", "Content-Type: application/json");
    let schema = br#"{"schema":"\"long\""}"#;
    let (status, answer) = send(broker.http_address(), "POST", path, &[json], schema);
    assert_eq!(status, 200, "{}", answer.body);
    let user = EntityData::default().with_entity_type(text("user"));
    let user = user.with_entity_name(Some(text("alice")));
    let rate = OpData::default().with_key(text("producer_byte_rate"));
    let entry = EntryData::default().with_entity(vec![user]);
    let entry = entry.with_ops(vec![rate.with_value(5_000.0)]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let answer = client.wire().ask(1, &request).unwrap();
    assert_eq!(answer.entries[0].error_code, 0);
}

fn check_the_rest(broker: &Broker, client: Client) {
    for (command, part) in [
        ("dashboard show shop", "total"),
        ("alert silence list", "elm"),
        ("user list", "alice"),
        ("acl list", "shop-"),
        ("job list", "running"),
        ("consume customers --from-beginning -n 2", "Japan"),
    ] {
        let arguments = Vec::from_iter(command.split(' '));
        until(command, || {
            client.try_run(&arguments, "").stdout.contains(part)
        });
    }
    let schema = get_json(broker.http_address(), "/subjects/sales/versions/1");
    assert_eq!(schema["schema"], "\"long\"");
    let answer = client
        .wire()
        .ask(1, &DescribeClientQuotasRequest::default());
    let quotas = answer.unwrap().entries.unwrap();
    assert_eq!(quotas[0].values[0].value, 5_000.0);
    let offsets = [("customers", 1), ("events", 300), ("plain", 0)];
    let offsets = offsets.map(|(topic, offset)| (topic.to_owned(), offset));
    assert_eq!(committed(client), BTreeMap::from(offsets));
}

#[test]
fn an_empty_broker_gets_everything_back_and_can_be_restored_again() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    assert!(refusal(&store, &[]).contains("the store has no cluster"));
    let (source, there) = store.broker("restore-source", &["streamgauge.shards=1"]);
    there.run("topic create orders -c retention.ms=-1", "");
    there.write("orders", 0..10);
    let (links, servers) = (store.0.path().join("links.yaml"), source.bootstrap());
    let link =
        format!("links:\n  there:\n    bootstrap.servers: {servers}\n    mirror: [orders]\n");
    fs::write(&links, link).unwrap();
    let links = format!("streamgauge.links.file={}", links.display());
    let settings = [
        UPLOADS_SOON,
        links.as_str(),
        "streamgauge.shards=1",
        "offsets.topic.num.partitions=1",
        "authorizer.class.name=StandardAuthorizer",
        "super.users=User:ANONYMOUS",
    ];

    let (lost, client) = store.broker("restore-lost", &settings);
    client.run(&format!("topic create events {TIERED}"), "");
    client.run("topic create plain -c retention.ms=-1", "");
    let compacted = format!("topic create customers {BACKED_UP} -c cleanup.policy=compact");
    client.run(&compacted, "");
    client.run(
        "produce customers --key-separator =",
        "ann=Chile\nbob=Japan\n",
    );
    client.write("events", 0..300);
    client.write("plain", 0..5);
    client.await_offset("orders", LATEST, 10);
    client.run("topic alter orders -c streamgauge.remote.backup=true", "");
    let job = format!("{SUM}configs: {{ streamgauge.remote.backup: 'true' }}\n");
    client.run("apply -f -", &job);
    client.await_sum(0..300);
    commit(client, &[("customers", 1), ("events", 350), ("plain", 5)]);
    store_the_rest(&lost, client);
    let producer_id = new_producer_id(client);
    let internal = ["_schemas", "__consumer_offsets", "__alert_state"];
    let topics = [&["events", "customers", "orders", "total"][..], &internal].concat();
    await_saved(&store.path(), &lost.data_dir(), client, &topics);
    await_save_point(client, "events");
    let metadata = client.wire().ask(9, &requests::metadata(None)).unwrap();
    let cluster_id = metadata.cluster_id.unwrap().to_string();
    drop(lost);

    until("both clusters", || {
        find(&store.path(), &[".active"]).len() == 2
    });
    let several = refusal(&store, &[]);
    assert!(several.contains("several clusters") && several.contains(&cluster_id));
    let unknown = refusal(&store, &["cluster.id=AAAAAAAAAAAAAAAAAAAAAQ"]);
    assert!(unknown.contains("no cluster with the id"), "{unknown}");
    let id = format!("cluster.id={cluster_id}");
    let settings = [&settings[..], &[RESTORE, id.as_str()]].concat();
    let (mut broker, client) = store.broker("restore", &settings);
    client.await_offset("events", LATEST, 300);
    let reach = "topic=events partition=0 start_offset=0 end_offset=300";
    await_logged(broker.scratch_dir(), &[reach, "2023-11-14T22:18:59"]);
    await_logged(broker.scratch_dir(), &["comes back empty topic=plain"]);
    check_the_rest(&broker, client);
    assert!(new_producer_id(client) > producer_id + (1 << 31));
    there.write("orders", 10..20);
    client.await_offset("orders", LATEST, 20);
    client.expect_records("orders", 0..20);
    client.run("job resume total", "");
    client.write("events", 300..400);
    client.await_sum(0..400);

    // The setting has no effect on a cluster that exists.
    client.write("plain", 0..1);
    broker.kill_and_restart();
    client.await_offset("plain", LATEST, 1);

    await_saved(&store.path(), &broker.data_dir(), client, &topics);
    lose_disk_and_restart(&mut broker);
    client.await_offset("events", LATEST, 400);
    check_the_rest(&broker, client);
    client.run("job reset total --from earliest", "");
    client.run("job resume total", "");
    client.write("events", 400..500);
    client.await_sum(0..500);
    client.expect_records("events", 0..500);
}

#[test]
fn a_forgotten_restore_setting_is_reported_and_can_be_made_up_for() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (lost, client) = store.broker("restore-forgotten-lost", &[UPLOADS_SOON]);
    client.run(&format!("topic create events {TIERED}"), "");
    client.write("events", 0..100);
    await_saved(&store.path(), &lost.data_dir(), client, &["events"]);
    let metadata = client.wire().ask(9, &requests::metadata(None)).unwrap();
    let cluster_id = metadata.cluster_id.unwrap().to_string();
    drop(lost);

    let (mut new, _) = store.broker("restore-forgotten-new", &[]);
    await_logged(new.scratch_dir(), &["has other clusters", &cluster_id]);
    until("both clusters", || {
        find(&store.path(), &[".active"]).len() == 2
    });
    new.kill();
    let url = store.setting();
    let settings = [&SETTINGS[..], &[url.as_str(), RESTORE]].concat();
    let late = Broker::start_prepared(Peer::chosen(), "restore-late", &settings, |data| {
        fs::rename(new.data_dir(), data).unwrap();
    });
    await_logged(late.scratch_dir(), &["nothing is restored"]);
    drop(late);

    let id = format!("cluster.id={cluster_id}");
    let (_broker, client) = store.broker("restore-forgotten", &[RESTORE, &id]);
    client.await_offset("events", LATEST, 100);
    client.expect_records("events", 0..100);
}

#[test]
fn an_old_cluster_that_runs_on_and_deletes_does_no_harm() {
    if only_streamgauge("the folder store") {
        return;
    }
    let (store, topics) = (Store::new(), ["events", "deleted"]);
    let (old, there) = store.broker("restore-old", &[UPLOADS_SOON]);
    for topic in topics {
        there.run(&format!("topic create {topic} {TIERED}"), "");
        there.write(topic, 0..300);
    }
    await_saved(&store.path(), &old.data_dir(), there, &topics);
    let force = "streamgauge.remote.restore.force=true";
    let (mut new, here) = store.broker("restore-new", &[UPLOADS_SOON, RESTORE, force]);
    here.await_offset("events", LATEST, 300);

    there.write("events", 300..400);
    there.delete_records("events", 350);
    there.run("topic delete deleted", "");
    for subject in ["partition events-0", "deleted topics"] {
        await_logged(old.scratch_dir(), &[subject, "a restore has taken over"]);
    }
    until("the old cluster's alert", || {
        let alerts = get(old.http_address(), "/api/alerts", &[]).body;
        alerts.contains("RemoteStoreFailing")
    });
    here.write("events", 300..320);
    await_saved(&store.path(), &new.data_dir(), here, &topics);
    lose_disk_and_restart(&mut new);
    here.await_offset("events", LATEST, 320);
    here.expect_records("events", 0..320);
    here.expect_records("deleted", 0..300);
}

#[test]
fn a_missing_object_shortens_a_partition_until_it_is_put_back() {
    if only_streamgauge("the folder store") {
        return;
    }
    let store = Store::new();
    let (lost, client) = store.broker("restore-gap-lost", &[]);
    client.run(&format!("topic create events {TIERED}"), "");
    for end in [100, 200, 300] {
        client.write("events", end - 100..end);
        client.await_offset("events", EARLIEST_LOCAL, end);
    }
    await_saved(&store.path(), &lost.data_dir(), client, &["events"]);
    drop(lost);
    let second = format!("/{:020}-{:020}-", 100, 200);
    let object = find(&store.path(), &[&second, ".log"]).remove(0);
    let aside = store.0.path().join("aside");
    fs::rename(&object, &aside).unwrap();

    let (mut broker, client) = store.broker("restore-gap", &[RESTORE]);
    client.await_offset("events", LATEST, 100);
    client.expect_records("events", 0..100);
    await_logged(broker.scratch_dir(), &["is incomplete", name(&object)]);
    await_logged(broker.scratch_dir(), &["the remote store fails", ".held"]);
    client.delete_records("events", 100);

    fs::rename(&aside, &object).unwrap();
    lose_disk_and_restart(&mut broker);
    client.await_offset("events", LATEST, 300);
    client.expect_records("events", 0..300);

    drop(broker);
    fs::remove_file(&object).unwrap();
    let settings = [
        RESTORE,
        UPLOADS_SOON,
        "streamgauge.remote.restore.accept.gaps=true",
    ];
    let (_broker, client) = store.broker("restore-gap-accepted", &settings);
    client.write("events", 300..310);
    await_save_point(client, "events");
    let count = client.try_run(&["sql", "SELECT count(*) AS n FROM events"], "");
    assert_eq!(count.stdout.trim(), r#"{"n":210}"#, "{}", count.stderr);
}

/// Checks that both topics end at `end`, appends to them, and waits until a restore has that too.
fn go_on(cluster: &Cluster, bucket: &Path, end: i64) {
    for topic in ["events", "kept"] {
        cluster.wait_until_in_sync(topic, TIME_MAX);
        let leader = cluster.leader(topic, 0);
        let client = Client(cluster.address(leader));
        client.await_offset(topic, EARLIEST, 0);
        client.write(topic, end..end + 2_000);
        client.expect_records(topic, 0..end + 2_000);
        await_saved(bucket, &cluster.data_dir(leader), client, &[topic]);
    }
}

#[test]
fn three_brokers_restore_from_s3_however_often_they_are_killed() {
    let Some(minio) = minio("restore") else {
        return;
    };
    let (bucket, store) = (&minio.bucket(), minio.settings(PREFIX));
    let mut settings = with_common(&store);
    settings.extend([UPLOADS_SOON, "auto.leader.rebalance.enable=false"]);
    let lost = Cluster::start_prepared("restore-s3-lost", &settings, |_, _| ());
    Client(lost.address(1)).run(&format!("topic create events {TIERED}"), "");
    Client(lost.address(1)).run(&format!("topic create kept {BACKED_UP}"), "");
    go_on(&lost, bucket, 0);
    drop(lost);

    settings.push(RESTORE);
    let mut cluster = Cluster::start_prepared("restore-s3", &settings, |_, _| ());
    go_on(&cluster, bucket, 2_000);

    for id in NODES {
        cluster.kill(id);
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
    }
    // A majority forms the cluster, but does not begin.
    let mut running = &NODES[..2];
    running.iter().for_each(|id| cluster.launch(*id));
    until("the controller waits", || {
        let mut logs = running.iter().map(|id| cluster.log_tail(*id));
        logs.any(|log| log.contains("it waits for the brokers [3]"))
    });
    for step in [".claimed", "/plan-", "/ready-"] {
        running.iter().for_each(|id| cluster.kill(*id));
        running = &NODES[..];
        running.iter().for_each(|id| cluster.launch(*id));
        // The kill lands at some point after the step, at the latest after the restore.
        until(step, || {
            let has = |part| !find(bucket, &["/2-", part]).is_empty();
            has(step) || has(".active")
        });
    }
    cluster.kill(1);
    cluster.launch(1);
    cluster.wait_until_whole();
    go_on(&cluster, bucket, 4_000);

    // Neither a broker that loses its disk nor a new one restores anything.
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.launch(2);
    cluster.wait_until_whole();
    cluster.join(4);
    cluster.wait_until_whole();
    cluster.wait_until_moved(TIME_MAX);
    Client(cluster.address(4)).expect_records("kept", 0..6_000);
    assert!(find(bucket, &["/epochs/3-"]).is_empty());
    drop(cluster);

    let alone = Broker::start_with("restore-s3-alone", &settings);
    let client = Client(alone.address());
    for topic in ["events", "kept"] {
        client.write(topic, 6_000..6_100);
        client.expect_records(topic, 0..6_100);
    }
    await_logged(alone.scratch_dir(), &["replication factor is 1", "kept"]);
}

const BEFORE_GUIDE: &str = r#"
```sh
export STREAMGAUGE_BOOTSTRAP_SERVER=127.0.0.1:9091
start() {
  streamgauge serve --node-id $1 --data-dir broker-$1 --listen 127.0.0.1:909$1 \
    --peers 1@127.0.0.1:9191,2@127.0.0.1:9192,3@127.0.0.1:9193 --set streamgauge.shards=1 \
    --set http.listeners=127.0.0.1:0 --set default.replication.factor=3 \
    --set remote.log.storage.system.enable=true --set streamgauge.remote.url=file://$PWD/store \
    --set streamgauge.remote.backup=true --set streamgauge.remote.upload.interval.ms=500 \
    "${@:2}" >broker-$1.log 2>&1 &
  echo $! >broker-$1.pid
}
send() { seq $1 | sed 's/.*/{"item":"nut","n":1}/' | streamgauge produce orders; }
for n in 1 2 3; do start $n; done
until [ "$(grep -ls listening broker-?.log | wc -l)" = 3 ]; do sleep 0.1; done
streamgauge topic create orders --partitions 1
streamgauge apply -f - <<END
topic: stock
from: { topic: orders }
group_by: [item]
aggregate: { n: sum(n) }
END
send 1200
until streamgauge topic rows stock | grep -qw 1200; do sleep 0.1; done
now="cluster saved: up to $(date -u +%FT%T.999Z)"
until [[ $(streamgauge topic describe stock | grep ^cluster) > $now ]]; do sleep 0.1; done
```
"#;

const LOSS: &str = r#"
```sh
kill -9 $(cat broker-?.pid); wait
rm -r broker-? broker-?.log
```
"#;

const AFTER_GUIDE: &str = r#"
```sh
send 34
until streamgauge topic rows stock | grep -qw 1234; do sleep 0.1; done
```
"#;

#[test]
fn every_step_of_the_guide_works() {
    let Some(minio) = minio("guide") else { return };
    let store = minio.settings(PREFIX).join(" --set ");
    let steps = [
        ("## Preparing", BEFORE_GUIDE),
        ("## Restoring", LOSS),
        ("## What can be lost", AFTER_GUIDE),
        ("streamgauge.remote.url=file://$PWD/store", &store),
    ];
    let page = include_str!("../../../docs/operations/restore.md");
    for (place, _) in steps {
        assert_eq!(page.matches(place).count(), 1, "{place}");
    }
    follow_with("operations/restore.md", &steps);
}
