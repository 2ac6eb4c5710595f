//! A promoted topic is its source, or the command says how it differs.

use std::fs;

use serde_json::{Value, json};
use streamgauge_client::{Client, ClientOptions, CommittedOffset, TopicPartition};
use streamgauge_tests::broker::{empty_directory, only_streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http;

use crate::driver::numbered;
use crate::kafka::Kafka;
use crate::local::{Local, by_topic, command, links_file};
use crate::wait::{TIME_MAX, now_ms, retry, until, until_equal};

pub fn configs_are_taken_or_named(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "tuned");
    let taken = json!({
        "compression.type": "zstd", "segment.ms": "600000", "min.cleanable.dirty.ratio": "0.05",
        "message.timestamp.after.max.ms": i64::MAX.to_string(), "min.insync.replicas": "2",
    });
    let mut configs = taken.clone();
    configs["unclean.leader.election.enable"] = json!("true");
    source.create_topic(topic, &[&[1, 2]], configs);
    let (local, here) = kafka.link(topic, "mirror: [tuned]");
    local.await_mirror(topic, "running", 0);
    let configs = || here.call("configs", json!({ "topic": topic }));
    let differences = ["unclean.leader", "factor is 1 here and 2 on the source"];

    let before = configs();
    let report = settled(&local, "tuned --dry-run", 0);
    assert_mentions(&report, &differences);
    assert_mentions(&report, &["min.insync.replicas becomes 2"]);
    assert_eq!(configs(), before);
    local.await_mirror(topic, "running", 0);

    assert_mentions(&promote(&local, topic, 0), &differences);
    let after = configs();
    for (name, value) in taken.as_object().unwrap() {
        assert_eq!(after[name], *value, "{name}");
    }
    let tomorrow = json!({ "partition": 0, "value": "v", "timestamp": now_ms() + 86_400_000 });
    here.write(topic, &[tomorrow]);
}

pub fn missing_records_stop_it_unless_they_are_meant(kafka: &Kafka) {
    let source = &kafka.source;
    let topics = ["ends-lost", "ends-purged", "ends-latest", "ends-equal"];
    for topic in topics {
        source.create_topic(topic, &[&[1]], json!({}));
        source.write(topic, &numbered(0, 0..10));
    }
    let fields = "mirror: [{ topics: ends-latest, from: latest }, 'ends-.*']";
    let (local, here) = kafka.link("ends", fields);
    for topic in topics {
        local.await_mirror(topic, "running", 10);
    }
    here.call(
        "delete_records",
        json!({ "topic": "ends-lost", "offset": 4 }),
    );
    source.call(
        "delete_records",
        json!({ "topic": "ends-purged", "offset": 6 }),
    );

    assert_mentions(&promote(&local, "ends.equal", 1), &["there is no mirror"]);
    let lost = "offsets 0 to 3 of partition 0 are only on the source";
    let expected = [
        lost,
        "starts at offset 0 here and at 6",
        "from: latest",
        "topic ends-purged: promoted",
        "topic ends-latest: promoted",
        "topic ends-equal: promoted",
    ];
    let output = promote(&local, "ends-.*", 1);
    assert_mentions(&output, &expected);
    assert!(!output.contains("warning: topic ends-equal"), "{output}");
    local.await_mirror("ends-lost", "running", 10);
    let (address, path) = (
        local.broker.http_address(),
        "/api/mirrors/ends-lost/promote",
    );
    until(
        || http::send(address, "POST", path, &[], b"").1.body,
        |it| it.contains(r#""promoted":false"#) && it.contains(lost),
    );

    let forced = promote(&local, "ends-lost --force", 0);
    assert_mentions(&forced, &["topic ends-lost: promoted"]);
    // On a busy machine, a forced promotion may give up on the source.
    assert!(
        forced.contains(lost) || forced.contains("was not compared"),
        "{forced}"
    );
    here.write("ends-lost", &numbered(0, 10..11));
}

pub fn a_rewound_group_is_rewound_here_too(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "rewound");
    source.create_topic(topic, &[&[1]], json!({}));
    source.write(topic, &numbered(0, 0..100));
    let (mut local, here) = kafka.link(topic, "mirror: [rewound], groups: 'rewound-.*'");
    local.await_mirror(topic, "running", 100);
    let groups = ["rewound-live", "rewound-unseen", "rewound-moved"];
    for group in groups {
        commit(&source.bootstrap, group, topic, 80, "stream-time");
    }
    let positions = || {
        groups
            .map(|group| position(&here.bootstrap, group, topic))
            .to_vec()
    };
    until_equal(|| (positions(), vec![80, 80, 80]));

    // A broker that was down cannot tell its copy from the commit of a local consumer.
    local.broker.kill();
    commit(&source.bootstrap, "rewound-unseen", topic, 20, "");
    local.broker.restart();
    local.await_link(|link| link["groups"].as_array().is_some_and(|it| it.len() == 3));
    commit(&here.bootstrap, "rewound-moved", topic, 90, "member-1");
    commit(&source.bootstrap, "rewound-live", topic, 20, "");
    let expected = ["group 'rewound-unseen' is at offset 80 of partition 0 here and at 20"];
    assert_mentions(&promote(&local, topic, 1), &expected);

    local.run("group reset-offsets rewound-unseen --to 20", "");
    assert_mentions(
        &promote(&local, topic, 0),
        &["group 'rewound-moved' is at offset 90"],
    );
    assert_eq!(positions(), [20, 20, 90]);
}

pub fn groups_that_cannot_move_stop_it(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "readers");
    source.create_topic(topic, &[&[1]], json!({}));
    source.create_topic("readers-none", &[&[1]], json!({}));
    source.write(topic, &numbered(0, 0..10));
    let (local, _) = kafka.link(topic, "mirror: ['readers.*'], groups: 'readers-.*'");
    local.await_mirror(topic, "running", 10);
    local.await_mirror("readers-none", "running", 0);
    let (matched, other) = (
        source.join("readers-own", topic),
        source.join("other-team", topic),
    );
    matched.take(2);
    other.take(3);
    commit(&source.bootstrap, "nightly", topic, 4, "");
    let request = json!({ "topic": topic, "configs": { "group.id": "readers-queue" } });
    source.call("share", request);
    for group in ["other-queue", "readers-reset"] {
        let reset = format!("group reset-offsets {group} --share --topic {topic} --to 4");
        command(&source.bootstrap, &reset, "").expect_success(&reset);
    }

    let named = [
        "group 'other-team'",
        "group 'nightly'",
        "group 'other-queue' reads",
    ];
    let moves = "share group 'readers-queue' moves";
    let report = settled(&local, "readers --dry-run", 1);
    assert_mentions(&report, &named);
    assert_mentions(&report, &["group 'readers-own' still reads", moves]);
    let unread = promote(&local, "readers-none", 0);
    assert!(!unread.contains("group '"), "{unread}");

    drop(matched);
    assert_mentions(&promote(&local, topic, 1), &named);
    let ignoring = "readers --ignore-group other-.*|nightly";
    assert_mentions(
        &promote(&local, ignoring, 0),
        &["group 'other-team' is ignored", moves],
    );
    let moved = local.run("group describe readers-reset", "");
    let moved = Vec::from_iter(moved.split_whitespace()).join(" ");
    assert_mentions(&moved, &["type: share", "readers 0 4 10 6 0"]);
}

pub fn a_prefix_separates_two_sources(kafka: &Kafka) {
    let (source, topic, group) = (&kafka.source, "twice", "twice-reader");
    for topic in [topic, "twice-secret"] {
        source.create_topic(topic, &[&[1]], json!({}));
        source.write(topic, &numbered(0, 0..10));
    }
    commit(&source.bootstrap, group, topic, 7, "");
    let second = Local::start("twice-second", &[], &[]);
    second.run("topic create twice -p 1", "");
    second.run("produce twice", "a\nb\nc\n");
    commit(&second.broker.bootstrap(), group, topic, 2, "");
    let fields = "mirror: ['twice.*'], exclude: '.*-secret', groups: twice-reader";
    let links = format!(
        "{}  us: {{ bootstrap.servers: '{}', {fields} }}\n",
        links_file(&source.bootstrap, &format!("{fields}, prefix: eu.")),
        second.broker.bootstrap()
    );
    let mut local = Local::start(topic, &[("links.yaml", &links)], &[]);
    let here = kafka.driver.client(&local.broker.bootstrap());
    local.await_mirror("eu.twice", "running", 10);
    let positions = || {
        ["eu.twice", topic]
            .map(|it| position(&here.bootstrap, group, it))
            .to_vec()
    };
    until_equal(|| (positions(), vec![7, 2]));
    assert!(!local.run("topic list", "").contains("secret"));

    local.broker.kill_and_restart();
    source.write(topic, &numbered(0, 10..12));
    commit(&source.bootstrap, group, topic, 11, "");
    let expected = ["topic eu.twice: promoted", "topic twice: promoted"];
    assert_mentions(&promote(&local, ".*twice", 0), &expected);
    assert_eq!(positions(), [11, 2]);
    assert_eq!(here.read("eu.twice"), source.read(topic));
    assert_eq!(here.read(topic).len(), 3);
    source.write(topic, &numbered(0, 12..13));
    local.await_link(|link| {
        link["errors"]
            .to_string()
            .contains("'eu.twice': the source got")
    });
}

pub fn three_brokers_take_the_replication_factor(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "replicated");
    source.create_topic(
        topic,
        &[&[1, 2], &[2, 1]],
        json!({ "min.insync.replicas": "2" }),
    );
    source.write(topic, &[numbered(0, 0..5), numbered(1, 0..5)].concat());
    let file = empty_directory("e2e", "links-replicated-file").join("links.yaml");
    fs::write(&file, links_file(&source.bootstrap, "mirror: [replicated]")).unwrap();
    let links = format!("streamgauge.links.file={}", file.display());
    let settings = [&*links, "default.replication.factor=1"];
    let cluster = Cluster::start_prepared("links-replicated", &settings, |_, _| ());
    let here = kafka.driver.client(&cluster.bootstrap());
    kafka.await_copy(&here, topic, 10);

    let other = NODES.into_iter().find(|id| *id != cluster.controller());
    let address = cluster.address(other.unwrap()).to_string();
    let finished = command(&address, "link promote replicated", "");
    assert_mentions(&finished.stderr, &["grows from 1 to 2"]);
    finished.expect_success("link promote");
    cluster.wait_until_moved(TIME_MAX);
    let in_sync = || {
        Vec::from_iter(
            cluster
                .partitions(topic)
                .iter()
                .map(|it| it.isr_nodes.len()),
        )
    };
    until_equal(|| (in_sync(), vec![2, 2]));
    here.write(topic, &numbered(0, 5..6));
}

#[test]
fn one_attempt_promotes_many_topics_and_a_forced_one_needs_no_source() {
    if only_streamgauge("links") {
        return;
    }
    let mut source = Local::start("many-source", &[], &[]);
    let topics = Vec::from_iter((0..16).map(|number| format!("many-{number}")));
    for topic in topics.iter().map(String::as_str).chain(["last"]) {
        source.run(&format!("topic create {topic} -p 1"), "");
    }
    source.run("produce last", "a\nb\n");
    let local = Local::linked("many", &source.broker.bootstrap(), "mirror: ['.*']", &[]);
    local.await_mirror("last", "running", 2);
    for topic in &topics {
        local.await_mirror(topic, "running", 0);
    }
    // At 2 s for each topic, an attempt would run out of time.
    let (address, json) = (
        local.broker.http_address(),
        ["Content-Type: application/json"],
    );
    let body = br#"{"topics": ["many-.*"]}"#;
    let (_, answer) = http::send(address, "POST", "/api/mirrors/promote", &json, body);
    let report: Value = serde_json::from_str(&answer.body).expect("JSON");
    for topic in &topics {
        assert_eq!(
            by_topic(&report["topics"], topic)["promoted"],
            true,
            "{report}"
        );
    }

    source.broker.kill();
    assert_mentions(
        &promote(&local, "last --dry-run", 1),
        &["could not be compared"],
    );
    assert_mentions(&promote(&local, "last --force", 0), &["was not compared"]);
    local.run("produce last", "own\n");
    // The source may differ after a forced promotion, and the link does not report that.
    source.broker.restart();
    source.run("produce last", "c\n");
    source.run("produce many-9", "c\n");
    let link = local.await_link(|link| link["errors"].to_string().contains("'many-9'"));
    assert!(!link["errors"].to_string().contains("'last'"), "{link}");
}

/// Runs `link promote`, checks its exit code, and returns all its output.
#[track_caller]
fn promote(local: &Local, arguments: &str, code: i32) -> String {
    let finished = local.try_run(&format!("link promote {arguments} --timeout 90s"), "");
    let output = finished.stdout + &finished.stderr;
    assert_eq!(finished.status.code(), Some(code), "{output}");
    output
}

/// Repeats a dry run until the source has answered.
#[track_caller]
fn settled(local: &Local, arguments: &str, code: i32) -> String {
    retry(|| {
        let finished = local.try_run(&format!("link promote {arguments}"), "");
        match finished.status.code() == Some(code) && !finished.stdout.contains("not be compared") {
            true => Ok(finished.stdout),
            false => Err(finished.stdout + &finished.stderr),
        }
    })
}

#[track_caller]
fn assert_mentions(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "no \"{part}\" in:\n{output}");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn commit(bootstrap: &str, group: &str, topic: &str, offset: i64, metadata: &str) {
    let mut client = Client::connect(ClientOptions::new(bootstrap))
        .await
        .unwrap();
    let metadata = metadata.to_owned();
    let offsets = [(
        TopicPartition::new(topic, 0),
        CommittedOffset { offset, metadata },
    )];
    client.commit_offsets(group, &offsets).await.unwrap();
}

/// The committed offset of the first partition, or -1.
#[tokio::main(flavor = "current_thread")]
async fn position(bootstrap: &str, group: &str, topic: &str) -> i64 {
    let mut client = Client::connect(ClientOptions::new(bootstrap))
        .await
        .unwrap();
    let offsets = client.fetch_offsets(group, false).await.unwrap();
    offsets
        .get(&TopicPartition::new(topic, 0))
        .map_or(-1, |it| it.offset)
}
