//! Producers are refused before the disk is full, and a full disk frees itself.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use streamgauge_client::{Client, ClientOptions, TopicPartition};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::error::{ErrorCode, ParseResponseErrorCode};
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsTopic,
};
use streamgauge_protocol::messages::{
    DeleteRecordsRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ListOffsetsRequest,
};
use streamgauge_tests::broker::{Broker, Peer, only_streamgauge, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::requests::text;
use streamgauge_tests::small_disk::{ballast, mount, unmount, where_disks_can_be_mounted};
use streamgauge_tests::wire::Wire;
use streamgauge_tests::{http, requests};

const TOPIC: &str = "filling";
const MIB: usize = 1 << 20;
const DISK_BYTES: usize = 16 * MIB;
const TIME_MAX: Duration = Duration::from_secs(60);
const TEST_TIME_MAX: Duration = Duration::from_secs(600);
const CAUSE: &str = "is low on disk space";

/// The ways to free a disk.
#[derive(Debug, Clone, Copy)]
enum Remedy {
    RetentionMs,
    RetentionBytes,
    DeleteRecords,
    DeleteTopic,
}

const REMEDIES: [Remedy; 4] = [
    Remedy::RetentionMs,
    Remedy::RetentionBytes,
    Remedy::DeleteRecords,
    Remedy::DeleteTopic,
];

fn with_a_broker(name: &str, disk_bytes: usize, settings: &[&str], test: impl FnOnce(&mut Broker)) {
    if only_streamgauge("Apache Kafka stops when its log directory fails") {
        return;
    }
    where_disks_can_be_mounted(&format!("low_disk::{name}"), TEST_TIME_MAX, || {
        let few = [
            "offsets.topic.num.partitions=2",
            "transaction.state.log.num.partitions=2",
        ];
        let settings = [&few, settings].concat();
        let mount = |directory: &Path| mount(directory, disk_bytes);
        let mut broker = Broker::start_prepared(Peer::Streamgauge, name, &settings, mount);
        command(broker.address(), "topic create filling --partitions 1");
        test(&mut broker);
        broker.stop();
        unmount(&broker.data_dir());
    });
}

#[test]
fn below_the_floor_producers_and_jobs_wait_and_all_else_goes_on() {
    let name = "below_the_floor_producers_and_jobs_wait_and_all_else_goes_on";
    with_a_broker(name, DISK_BYTES, &[], |broker| {
        let (address, page) = (broker.address(), broker.http_address());
        let post = || http::send(page, "POST", "/topics/moves", &[], b"{\"n\":5}\n");
        let is_low = || {
            http::get(page, "/metrics", &[])
                .body
                .contains("\nstreamgauge_disk_low 1")
        };
        let says = |words, text| wait_for(text, || command(address, words).contains(text));
        command(address, "topic create moves --partitions 1");
        assert_eq!([post().0, post().0], [200, 200]);
        let mut apply = streamgauge();
        apply.args([
            "apply",
            "-f",
            "-",
            "--bootstrap-server",
            &broker.bootstrap(),
        ]);
        let job = "topic: stock\nfrom: { topic: moves, start: earliest }\n\
                   aggregate: { total: sum(n * 1000) }\n";
        run_with_input(apply, job.as_bytes(), TIME_MAX).expect_success("apply");
        says("topic rows stock", "10000");
        command(address, "job pause stock");
        says("job describe stock", "paused");
        assert_eq!(post().0, 200);
        assert!(!is_low());

        let end_transaction = begin_transaction(address);
        let refusal = fill(|| address, DISK_BYTES);
        assert!(
            refusal.contains(CAUSE) && refusal.contains("retention"),
            "{refusal}"
        );
        assert!(free_bytes(&broker.data_dir()) > MIB);
        assert!(is_low() && broker.log_tail().contains("refuses producers"));
        let (status, answer) = post();
        assert!(
            status == 503 && answer.body.contains(CAUSE),
            "{}",
            answer.body
        );
        command(address, "job resume stock");
        says("job describe stock", CAUSE);
        says("job describe stock", "waiting");
        command(address, "consume moves --from-beginning -n 3 --timeout 60s");
        commit_offset(address, 2);
        end_transaction();
        ballast(&broker.data_dir().join("ballast"), DISK_BYTES);
        // Enough for new pages in the log of offsets.
        (0..100).for_each(|offset| commit_offset(address, offset));

        command(address, "topic delete filling");
        wait_for("a record over HTTP", || post().0 == 200);
        assert!(!is_low() && broker.log_tail().contains("accepts producers"));
        says("topic rows stock", "20000");
    });
}

#[test]
fn a_burst_stops_at_the_floor_and_compaction_frees_the_disk() {
    let name = "a_burst_stops_at_the_floor_and_compaction_frees_the_disk";
    with_a_broker(
        name,
        DISK_BYTES,
        &["log.cleaner.backoff.ms=200"],
        |broker| {
            let (address, disk) = (broker.address(), broker.data_dir());
            let accepted = thread::scope(|scope| {
                let writers = [(); 32].map(|()| scope.spawn(|| write(address, 900_000)));
                let answers = writers.map(|writer| writer.join().expect("an answer"));
                for (_, message) in answers.iter().filter_map(|it| it.as_ref().err()) {
                    assert!(message.contains(CAUSE), "{message}");
                }
                answers.iter().flatten().count()
            });
            assert!(accepted > 10 && free_bytes(&disk) > MIB / 2, "{accepted}");
            command(
                address,
                "topic alter filling --config cleanup.policy=compact",
            );
            wait_for("compaction", || free_bytes(&disk) > DISK_BYTES / 2);
            wait_for("a write", || write(address, 10).is_ok());
        },
    );
}

#[test]
fn a_mirror_waits_for_space_and_then_copies_every_record() {
    let name = "low_disk::a_mirror_waits_for_space_and_then_copies_every_record";
    where_disks_can_be_mounted(name, TEST_TIME_MAX, || {
        let source = Broker::start_peer(Peer::Streamgauge, "low-disk-source", &[]);
        let post = |body: &str| {
            let page = source.http_address();
            assert_eq!(
                http::send(page, "POST", "/topics/m", &[], body.as_bytes()).0,
                200
            );
        };
        command(source.address(), "topic create m --partitions 1");
        post("{\"n\":1}\n");
        let link = format!("streamgauge.mirror={}/m", source.bootstrap());
        let mount = |directory: &Path| mount(directory, DISK_BYTES);
        let mut broker = Broker::start_prepared(Peer::Streamgauge, "low-mirror", &[&link], mount);
        let (address, disk) = (broker.address(), broker.data_dir());
        wait_for("the mirror", || disk.join("m-0").exists());
        ballast(&disk.join("ballast"), DISK_BYTES);
        wait_for("the floor", || {
            broker.log_tail().contains("refuses producers")
        });
        post("{\"n\":2}\n{\"n\":3}\n");
        wait_for("the reason", || {
            command(address, "link list").contains(CAUSE)
        });
        post("{\"n\":4}\n");
        fs::remove_file(disk.join("ballast")).expect("the ballast can be removed");
        let mut read = command(address, "consume m --from-beginning -n 4 --timeout 60s");
        read.retain(|letter| letter.is_ascii_digit());
        assert_eq!(read, "1234");
        broker.stop();
        unmount(&disk);
    });
}

#[test]
fn a_disk_that_is_full_to_the_last_byte_frees_itself() {
    let name = "a_disk_that_is_full_to_the_last_byte_frees_itself";
    with_a_broker(name, DISK_BYTES, &[], |broker| {
        let disks = [broker.data_dir()];
        for restarts in [false, true] {
            for remedy in REMEDIES {
                fill(|| broker.address(), DISK_BYTES);
                ballast(&disks[0].join("ballast"), DISK_BYTES);
                if restarts {
                    broker.kill_and_restart();
                }
                free(remedy, || broker.address(), &disks);
            }
        }
    });
}

#[test]
fn retention_frees_a_log_whose_only_segment_is_the_active_one() {
    let name = "retention_frees_a_log_whose_only_segment_is_the_active_one";
    with_a_broker(name, 64 * MIB, &[], |broker| {
        let (address, disk) = (broker.address(), broker.data_dir());
        (0..35).for_each(|_| write(address, 100_000).expect("there is space"));
        ballast(&disk.join("ballast"), 64 * MIB);
        command(address, "topic alter filling --config retention.ms=1");
        wait_for("the removal", || free_bytes(&disk) > 2 * MIB);
        fs::remove_file(disk.join("ballast")).expect("the ballast can be removed");
        wait_for("a write", || write(address, 10).is_ok());
    });
}

#[test]
fn three_full_disks_free_themselves() {
    let name = "low_disk::three_full_disks_free_themselves";
    where_disks_can_be_mounted(name, TEST_TIME_MAX, || {
        let mount = |_, directory: &Path| mount(directory, DISK_BYTES);
        let mut cluster = Cluster::start_prepared("three-full-disks", &[], mount);
        let disks = NODES.map(|id| cluster.data_dir(id));
        cluster.create_topic(TOPIC, 1);
        for remedy in REMEDIES {
            cluster.wait_until_caught_up(TOPIC, TIME_MAX);
            let refusal = fill(|| leader(&cluster), DISK_BYTES);
            assert!(refusal.contains(CAUSE), "{refusal}");
            for disk in &disks {
                ballast(&disk.join("ballast"), DISK_BYTES);
            }
            if matches!(remedy, Remedy::DeleteRecords) {
                NODES.into_iter().for_each(|id| cluster.kill(id));
                NODES.into_iter().for_each(|id| cluster.launch(id));
                cluster.wait_until_whole();
            }
            free(remedy, || leader(&cluster), &disks);
        }

        // A leader with less space than the others hands over, and later catches up.
        cluster.wait_until_caught_up(TOPIC, TIME_MAX);
        let small = cluster.leader(TOPIC, 0);
        let ballast_file = cluster.data_dir(small).join("ballast");
        ballast(&ballast_file, DISK_BYTES - 5 * MIB);
        for _ in 0..70 {
            wait_for("a write", || write(leader(&cluster), 100_000).is_ok());
        }
        assert!(free_bytes(&cluster.data_dir(small)) > MIB / 4);
        fs::remove_file(ballast_file).expect("the ballast can be removed");
        cluster.wait_until_caught_up(TOPIC, TIME_MAX);
        for id in NODES {
            cluster.kill(id);
            unmount(&cluster.data_dir(id));
        }
    });
}

fn leader(cluster: &Cluster) -> SocketAddr {
    cluster.address(cluster.leader(TOPIC, 0))
}

/// Writes large records and then small ones until they are refused. Returns the last message.
fn fill(leader: impl Fn() -> SocketAddr, disk_bytes: usize) -> String {
    let mut refusal = String::new();
    for bytes in [100_000, 3_000] {
        let mut attempts = 0..disk_bytes / bytes * 2;
        let refused = attempts.find_map(|_| match write(leader(), bytes) {
            Err((ErrorCode::KafkaStorageError, message)) => Some(message),
            _ => None,
        });
        refusal = refused.expect("the disk is never full");
    }
    refusal
}

/// Frees the disks while their ballast stays, and expects writes to succeed again. Then restores
/// the topic's settings and removes the ballast.
fn free(remedy: Remedy, leader: impl Fn() -> SocketAddr, disks: &[PathBuf]) {
    let command = |words| drop(command(leader(), words));
    match remedy {
        Remedy::RetentionMs => command("topic alter filling --config retention.ms=1"),
        Remedy::RetentionBytes => command("topic alter filling --config retention.bytes=100000"),
        Remedy::DeleteRecords => wait_for("DeleteRecords", || delete_records(leader())),
        Remedy::DeleteTopic => {
            let address = leader();
            self::command(address, "topic delete filling");
            wait_for("the removal", || disks.iter().all(|it| free_bytes(it) > 0));
            let create = format!(
                "topic create filling -p 1 --replication-factor {}",
                disks.len()
            );
            self::command(address, &create);
        }
    }
    for disk in disks {
        wait_for(&format!("{remedy:?}"), || free_bytes(disk) > DISK_BYTES / 2);
        wait_for("a whole reserve", || {
            fs::metadata(disk.join("disk.reserve")).is_ok_and(|it| it.len() >= 512 << 10)
        });
    }
    wait_for("a write", || write(leader(), 10).is_ok());
    command("topic alter filling --delete-config retention.ms --delete-config retention.bytes");
    for disk in disks {
        fs::remove_file(disk.join("ballast")).expect("the ballast can be removed");
    }
}

fn write(address: SocketAddr, bytes: usize) -> Result<(), (ErrorCode, String)> {
    let now_ms = streamgauge_process::clock::now_ms();
    let batch = BatchBuilder::new().record(now_ms, Some(b"key"), Some(&vec![7; bytes]));
    let request = requests::produce(TOPIC, 0, batch.build().expect("a good batch"));
    let response = Wire::connect(address).ask(9, &request.with_timeout_ms(5_000));
    let answer = &response.expect("an answer").responses[0].partition_responses[0];
    let message = answer.error_message.as_deref().unwrap_or_default();
    let error = answer.error_code.err();
    error.map_or(Ok(()), |code| Err((code, message.to_owned())))
}

fn delete_records(address: SocketAddr) -> bool {
    let topic = DeleteRecordsTopic::default()
        .with_name(text(TOPIC))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(-1)]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(5_000);
    let response = Wire::connect(address).ask(2, &request);
    response.is_some_and(|response| response.topics[0].partitions[0].error_code == 0)
}

/// Writes the first record of a topic in a transaction. Returns a function that commits it, and
/// waits for its marker.
fn begin_transaction(address: SocketAddr) -> impl FnOnce() {
    let (mut wire, id) = (Wire::connect(address), "open");
    let find = FindCoordinatorRequest::default()
        .with_key(text(id))
        .with_key_type(1);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(id)))
        .with_transaction_timeout_ms(600_000);
    let producer = poll(TIME_MAX, || {
        wire.ask(3, &find)?;
        wire.ask(4, &init).filter(|answer| answer.error_code == 0)
    });
    let producer = producer.expect("a producer id");
    let batch = BatchBuilder::new()
        .producer(producer.producer_id.0, producer.producer_epoch, 0)
        .transactional()
        .record(streamgauge_process::clock::now_ms(), None, Some(b"value"));
    command(address, "topic create held --partitions 1");
    let produce = requests::produce("held", 0, batch.build().expect("a good batch"));
    let produce = produce.with_transactional_id(Some(text(id)));
    // From this version on, the request adds its partition to the transaction.
    wait_for("a transactional write", || {
        let answer = wire.ask(12, &produce).expect("an answer");
        answer.responses[0].partition_responses[0].error_code == 0
    });
    move || {
        let end = EndTxnRequest::default()
            .with_transactional_id(text(id))
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(producer.producer_epoch)
            .with_committed(true);
        assert_eq!(wire.ask(5, &end).expect("an answer").error_code, 0);
        let topic = ListOffsetsTopic::default()
            .with_name(text("held"))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
        let stable = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(1)
            .with_topics(vec![topic]);
        wait_for("the marker", || {
            wire.ask(3, &stable).expect("an answer").topics[0].partitions[0].offset == 2
        });
    }
}

fn commit_offset(address: SocketAddr, offset: i64) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().expect("a runtime");
    let committed = runtime.block_on(async {
        let mut client = Client::connect(ClientOptions::new(&address.to_string())).await?;
        let offsets = [(TopicPartition::new("moves", 0), offset)];
        client.set_offsets("billing", &offsets).await
    });
    committed.expect("offsets are committed");
}

fn command(address: SocketAddr, words: &str) -> String {
    let mut command = streamgauge();
    command.args(words.split(' '));
    command.args(["--bootstrap-server", &address.to_string()]);
    run(command, TIME_MAX).expect_success(words)
}

fn free_bytes(disk: &Path) -> usize {
    let space = rustix::fs::statvfs(disk).expect("the disk is mounted");
    (space.f_bavail * space.f_frsize) as usize
}

#[track_caller]
fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let held = poll(TIME_MAX, || holds().then_some(()));
    assert!(held.is_some(), "waited in vain for {what}");
}
