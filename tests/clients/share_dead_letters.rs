//! A dead letter that cannot be written raises an alert and is counted.

use streamgauge_protocol::messages as m;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::http::get;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;
use uuid::Uuid;

use crate::consumer_protocol::command;
use crate::share_offsets::{TIME_MAX, heartbeat, start};

fn set_dead_letter_topic(wire: &mut Wire, topic: &str) {
    use m::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    const GROUP: i8 = 32;
    let config = AlterableConfig::default()
        .with_name(text("errors.deadletterqueue.topic.name"))
        .with_value(Some(text(topic)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name(text("g"))
        .with_configs(vec![config]);
    let request = m::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(wire.ask(1, &request).unwrap().responses[0].error_code, 0);
}

/// Opens a session, and acquires the records of partition 0.
fn acquire(wire: &mut Wire, topic_id: Uuid) {
    use m::share_fetch_request::{FetchPartition, FetchTopic};
    let topic = FetchTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![FetchPartition::default()]);
    let request = m::ShareFetchRequest::default()
        .with_group_id(Some(text("g")))
        .with_member_id(Some(text("m")))
        .with_max_wait_ms(20_000)
        .with_min_bytes(1)
        .with_max_records(10)
        .with_topics(vec![topic]);
    let answer = wire.ask(1, &request).unwrap();
    let acquired = &answer.responses[0].partitions[0].acquired_records[0];
    assert_eq!((acquired.first_offset, acquired.last_offset), (1, 2));
}

fn reject(wire: &mut Wire, topic_id: Uuid, session_epoch: i32, offset: i64) {
    use m::share_acknowledge_request as request;
    const REJECT: i8 = 3;
    let batch = request::AcknowledgementBatch::default()
        .with_first_offset(offset)
        .with_last_offset(offset)
        .with_acknowledge_types(vec![REJECT]);
    let partition =
        request::AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
    let topic = request::AcknowledgeTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![partition]);
    let request = m::ShareAcknowledgeRequest::default()
        .with_group_id(Some(text("g")))
        .with_member_id(Some(text("m")))
        .with_share_session_epoch(session_epoch)
        .with_topics(vec![topic]);
    let answer = wire.ask(1, &request).unwrap();
    assert_eq!(answer.responses[0].partitions[0].error_code, 0);
}

#[test]
fn a_missing_topic_raises_an_alert_and_gets_later_letters_once_it_exists() {
    if only_streamgauge("alerts") {
        return;
    }
    let broker = start("share-dead-letters");
    let wire = &mut Wire::connect_for(broker.address(), TIME_MAX);
    set_dead_letter_topic(wire, "dlq.t");
    let assigned = poll(TIME_MAX, || {
        heartbeat(wire, 0).assignment?.topic_partitions.pop()
    });
    let topic_id = assigned.unwrap().topic_id;
    acquire(wire, topic_id);

    reject(wire, topic_id, 1, 1);
    let page = |path| get(broker.http_address(), path, &[]).body;
    let dropped = "\nstreamgauge_share_dropped_dead_letters_total 1\n";
    poll(TIME_MAX, || {
        page("/metrics").contains(dropped).then_some(())
    })
    .expect(dropped);

    let create = "topic create dlq.t -p 1 -c errors.deadletterqueue.group.enable=true";
    command(&broker, create, "").unwrap();
    reject(wire, topic_id, 2, 2);
    let consume = "consume dlq.t --from-beginning -n 1 --format json";
    let letter = command(&broker, consume, "").unwrap();
    assert!(letter.contains(r#"errors.offset","value":"2""#), "{letter}");

    // The loss is reported although its cause is gone.
    let alerts = poll(TIME_MAX, || {
        Some(page("/api/alerts")).filter(|it| it.contains("\"DeadLettersFailing\""))
    });
    let alerts = alerts.expect("the alert");
    let cause = "share group g from t to dlq.t are dropped: the topic dlq.t does not exist";
    assert!(alerts.contains(cause), "{alerts}");
    assert!(page("/metrics").contains(dropped));
}

#[test]
fn pending_letters_are_written_after_a_restart_without_a_fetch() {
    if only_streamgauge("the commands") {
        return;
    }
    let mut broker = start("share-dead-letters-restart");
    let create = "topic create dlq.t -p 1 -c errors.deadletterqueue.group.enable=true";
    command(&broker, &format!("{create} -c min.insync.replicas=2"), "").unwrap();
    let wire = &mut Wire::connect_for(broker.address(), TIME_MAX);
    set_dead_letter_topic(wire, "dlq.t");
    let assigned = poll(TIME_MAX, || {
        heartbeat(wire, 0).assignment?.topic_partitions.pop()
    });
    let topic_id = assigned.unwrap().topic_id;
    acquire(wire, topic_id);
    reject(wire, topic_id, 1, 1);

    broker.kill_and_restart();
    command(&broker, "topic alter dlq.t -c min.insync.replicas=1", "").unwrap();
    let letter = command(
        &broker,
        "consume dlq.t --from-beginning -n 1 --format json",
        "",
    )
    .unwrap();
    assert!(letter.contains(r#"errors.offset","value":"1""#), "{letter}");
}
