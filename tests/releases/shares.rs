//! A share group (KIP-932), from level 32 on. Its member continues without joining again.
//!
//! | offsets | state at the upgrade |
//! |---|---|
//! | 0, 2, 4 | accepted |
//! | 3, 7 | rejected, with dead letters |
//! | 1, 5 | released twice, so the next delivery is the last |
//! | 6 | released once |
//! | 8 | not delivered |

use streamgauge_protocol::messages as m;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::{metadata, text};
use streamgauge_tests::wire::Wire;
use uuid::Uuid;

use crate::groups::ask;
use crate::reader::Reader;
use crate::scenario::Scenario;
use crate::{TIME_MAX, kept_level, levels_from, say};

const FIRST_LEVEL: i16 = 32;

/// Nothing expires. A session starts again with the broker, and outlasts any test.
const SETTINGS: [&str; 9] = [
    "streamgauge.shards=1",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "offsets.retention.minutes=2147483647",
    "log.retention.ms=-1",
    "group.share.session.timeout.ms=3600000",
    "group.share.max.session.timeout.ms=3600000",
    "http.listeners=127.0.0.1:0",
];
const GROUP_CONFIGS: [(&str, &str); 4] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.delivery.count.limit", "3"),
    ("errors.deadletterqueue.topic.name", "dlq.work"),
    ("errors.deadletterqueue.copy.record.enable", "true"),
];
const GROUP: &str = "workers";
const MEMBER: &str = "a";

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

/// An offset, its expected delivery count, and how the member acknowledges it.
type Delivery = (i64, i16, i8);

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-shares"),
        settings: &SETTINGS,
        outputs,
        first: |broker| {
            create_group(broker);
            say(broker, "produce work", "0\n1\n2\n3\n4\n5\n");
            let kinds = [ACCEPT, RELEASE, ACCEPT, REJECT, RELEASE, RELEASE];
            let deliveries = (0..).zip(kinds).map(|(offset, kind)| (offset, 1, kind));
            consume(broker, &Vec::from_iter(deliveries));
        },
        second: |broker| {
            say(broker, "produce work", "6\n7\n");
            consume(
                broker,
                &[
                    (1, 2, RELEASE),
                    (4, 2, ACCEPT),
                    (5, 2, RELEASE),
                    (6, 1, RELEASE),
                    (7, 1, REJECT),
                ],
            );
            say(broker, "produce work", "8\n");
        },
        rest: |broker| {
            heartbeat(broker, member(broker).member_epoch);
            consume(
                broker,
                &[
                    (1, 3, RELEASE),
                    (5, 3, ACCEPT),
                    (6, 2, RELEASE),
                    (8, 1, ACCEPT),
                ],
            );
        },
    }
}

fn create_group(broker: &Broker) {
    use m::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    const GROUP_RESOURCE: i8 = 32;
    for topic in [
        "work",
        "dlq.work -c errors.deadletterqueue.group.enable=true",
    ] {
        say(broker, &format!("topic create {topic}"), "");
    }
    let configs = GROUP_CONFIGS.map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(GROUP))
        .with_configs(configs.to_vec());
    let request = m::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = Wire::connect(broker.address()).ask(1, &request);
    assert_eq!(response.expect("a response").responses[0].error_code, 0);
    let mut epoch = 0;
    let assigned = poll(TIME_MAX, || {
        let response = heartbeat(broker, epoch);
        epoch = response.member_epoch;
        response.assignment?.topic_partitions.pop()
    });
    assert!(assigned.is_some(), "the member gets no partition");
}

fn heartbeat(broker: &Broker, epoch: i32) -> m::ShareGroupHeartbeatResponse {
    let request = m::ShareGroupHeartbeatRequest::default()
        .with_group_id(text(GROUP))
        .with_member_id(text(MEMBER))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names((epoch == 0).then(|| vec![text("work")]));
    let response = ask(broker, 1, &request, |it| it.error_code);
    assert_eq!(response.error_code, 0);
    response
}

fn member(broker: &Broker) -> m::share_group_describe_response::Member {
    let request = m::ShareGroupDescribeRequest::default().with_group_ids(vec![text(GROUP)]);
    let mut response = ask(broker, 1, &request, |it| it.groups[0].error_code);
    response.groups[0].members.pop().expect("a member")
}

/// Opens a session, expects these deliveries and no others, and acknowledges them.
fn consume(broker: &Broker, deliveries: &[Delivery]) {
    use m::share_fetch_request::{FetchPartition, FetchTopic};
    let mut wire = Wire::connect_for(broker.address(), TIME_MAX);
    let described = wire.ask(12, &metadata(Some("work")));
    let topic_id = described.expect("a response").topics[0].topic_id;
    let topic = FetchTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![FetchPartition::default()]);
    let request = m::ShareFetchRequest::default()
        .with_group_id(Some(text(GROUP)))
        .with_member_id(Some(text(MEMBER)))
        .with_max_wait_ms(500)
        .with_min_bytes(1)
        .with_max_records(100)
        .with_topics(vec![topic]);
    let mut fetch = request;
    let mut acquired = Vec::new();
    // A last delivery takes a fetch of its own.
    poll(TIME_MAX, || {
        let response = wire.ask(1, &fetch).expect("a response");
        assert_eq!(response.error_code, 0);
        fetch.share_session_epoch += 1;
        for range in &response.responses.first()?.partitions[0].acquired_records {
            let offsets = range.first_offset..=range.last_offset;
            acquired.extend(offsets.map(|offset| (offset, range.delivery_count)));
        }
        (acquired.len() >= deliveries.len()).then_some(())
    });
    acquired.sort_unstable();
    let expected = deliveries.iter().map(|&(offset, count, _)| (offset, count));
    assert_eq!(acquired, Vec::from_iter(expected));
    acknowledge(&mut wire, topic_id, deliveries);
}

/// This also closes the session.
fn acknowledge(wire: &mut Wire, topic_id: Uuid, deliveries: &[Delivery]) {
    use m::share_acknowledge_request::{
        AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
    };
    let batches = deliveries.iter().map(|&(offset, _, kind)| {
        AcknowledgementBatch::default()
            .with_first_offset(offset)
            .with_last_offset(offset)
            .with_acknowledge_types(vec![kind])
    });
    let partition = AcknowledgePartition::default().with_acknowledgement_batches(batches.collect());
    let topic = AcknowledgeTopic::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![partition]);
    let request = m::ShareAcknowledgeRequest::default()
        .with_group_id(Some(text(GROUP)))
        .with_member_id(Some(text(MEMBER)))
        .with_share_session_epoch(-1)
        .with_topics(vec![topic]);
    let response = wire.ask(1, &request).expect("a response");
    assert_eq!(response.responses[0].partitions[0].error_code, 0);
}

/// A line for the member, for its partition and for each dead letter.
fn outputs(broker: &Broker) -> String {
    let mut lines = format!("member epoch {}\n", member(broker).member_epoch);
    let group = get_json(broker.http_address(), &format!("/api/groups/{GROUP}"));
    let [start, lag, member] = ["committed", "lag", "member"].map(|it| &group["partitions"][0][it]);
    lines += &format!("start offset {start}, lag {lag}, assigned to {member}\n");
    for letter in Reader::connect(broker).records("dlq.work") {
        let mut headers = letter.headers.into_iter();
        let count = headers.find(|it| it.key == "__dlq.errors.delivery.count");
        let [value, count] = [letter.value, count.and_then(|it| it.value)]
            .map(|bytes| bytes.unwrap_or_default().escape_ascii().to_string());
        lines += &format!("dead letter {value}, delivery count {count}\n");
    }
    lines
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn a_share_group_continues_with_its_acknowledgements_and_delivery_counts() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|broker| consume(broker, &[(6, 3, ACCEPT)]));
    }
}
