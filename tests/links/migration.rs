//! A Java consumer group and a producer move from Apache Kafka to a promoted mirror.

use serde_json::json;
use streamgauge_client::{Client, ClientOptions, CommittedOffset, TopicPartition};

use crate::driver::numbered;
use crate::kafka::Kafka;
use crate::local::{by_topic, command};
use crate::wait::until;

const TOPIC: &str = "invoices";
const GROUP: &str = "accounting-eu";

pub fn a_group_moves_without_a_gap_or_a_repeat(kafka: &Kafka) {
    let source = &kafka.source;
    source.create_topic(TOPIC, &[&[1], &[2]], json!({}));
    let both = |from, to| [numbered(0, from..to), numbered(1, from..to)].concat();
    let configs = json!({ "transactional.id": "invoicing" });
    let producer = source.producer(configs.clone());
    producer.begin(TOPIC, &both(0, 5)).unwrap();
    producer.abort().unwrap();
    producer.begin(TOPIC, &both(5, 25)).unwrap();
    producer.commit().unwrap();
    let (mut local, here) = kafka.link("migration", "mirror: [invoices], groups: 'accounting-.*'");
    let member = source.join(GROUP, TOPIC);
    let mut consumed = member.take(13);
    local.await_link(|link| link["lag"] == 0 && link["groups"] == json!([GROUP]));

    let time_out = || {
        let finished = local.try_run("link promote invoices --timeout 5s", "");
        let output = finished.stdout + &finished.stderr;
        assert_eq!(finished.status.code(), Some(1), "{output}");
        output
    };
    until(time_out, |output| output.contains(GROUP));

    // The promotion must copy these last records and offsets too.
    source.write(TOPIC, &both(25, 30));
    consumed.extend(member.take(14));
    drop(member);
    let output = local.run("link promote invoices", "");
    assert!(output.contains("topic invoices: promoted"), "{output}");
    assert_eq!(here.read(TOPIC), source.read(TOPIC));

    here.write(TOPIC, &both(30, 32));
    local.broker.kill_and_restart();
    let producer = here.producer(configs);
    producer.begin(TOPIC, &both(32, 35)).unwrap();
    producer.commit().unwrap();
    consumed.extend(here.join(GROUP, TOPIC).take(60 - 27));
    consumed.sort_by_key(|record| record["partition"].as_i64());
    assert_eq!(consumed, here.read(TOPIC));
    local.await_link(|link| {
        link["state"] != "failing" && by_topic(&link["mirrors"], TOPIC)["state"] == "promoted"
    });

    // A producer that was left behind is reported, and its records are not copied.
    source.write(TOPIC, &numbered(0, 100..101));
    local.await_link(|link| {
        link["state"] == "failing" && link["errors"].to_string().contains(TOPIC)
    });
    assert_eq!(consumed, here.read(TOPIC));
}

/// Flink's consumers, for example, commit offsets without joining their group.
#[tokio::main(flavor = "current_thread")]
pub async fn a_promotion_waits_for_offsets_that_still_move(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "assigned");
    source.create_topic(topic, &[&[1]], json!({}));
    let (local, _) = kafka.link(topic, "mirror: [assigned], groups: assigned");
    local.await_mirror(topic, "running", 0);
    let mut client = Client::connect(ClientOptions::new(&source.bootstrap))
        .await
        .unwrap();
    let mut commit = async |offset| {
        let committed = CommittedOffset {
            offset,
            metadata: String::new(),
        };
        client
            .commit_offsets(topic, &[(TopicPartition::new(topic, 0), committed)])
            .await
            .unwrap();
    };
    commit(0).await;
    let bootstrap = local.broker.bootstrap();
    // A busy source may not answer within one attempt, which then sees no group.
    let promoting = std::thread::spawn(move || {
        let promote = || {
            let finished = command(&bootstrap, "link promote assigned --timeout 1s", "");
            finished.stdout + &finished.stderr
        };
        until(promote, |output| {
            !output.contains("does not answer in time")
        })
    });
    for offset in (1..).take_while(|_| !promoting.is_finished()) {
        commit(offset).await;
    }
    let output = promoting.join().unwrap();
    assert!(output.contains("group 'assigned' still reads"), "{output}");
}
