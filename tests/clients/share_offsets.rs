//! The offsets of share groups: their APIs, the commands, the metrics and the JSON API.

use std::time::Duration;

use serde_json::json;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages as m;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::{get, get_json};
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::consumer_protocol::command;

pub const TIME_MAX: Duration = Duration::from_secs(60);

/// The share group `g` is at offset 1 of the topic `t`, which has three records.
pub fn start(name: &str) -> Broker {
    let settings = [
        "offsets.topic.num.partitions=1",
        "share.coordinator.state.topic.num.partitions=1",
    ];
    let broker = Broker::start_with(name, &settings);
    for topic in ["t", "other"] {
        command(&broker, &format!("topic create {topic} --partitions 1"), "").unwrap();
    }
    command(&broker, "produce t", "a\nb\nc\n").unwrap();
    let reset = "group reset-offsets g --share --topic t --to 1";
    assert!(command(&broker, reset, "").unwrap().contains("t 0 - 1"));
    broker
}

pub fn heartbeat(wire: &mut Wire, epoch: i32) -> m::ShareGroupHeartbeatResponse {
    let request = m::ShareGroupHeartbeatRequest::default()
        .with_group_id(text("g"))
        .with_member_id(text("m"))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names(Some(vec![text("t")]));
    wire.ask(1, &request).unwrap()
}

#[test]
fn a_share_group_is_described_measured_reset_and_deleted() {
    if only_streamgauge("the JSON API") {
        return;
    }
    let broker = start("share-commands");
    let group = |arguments: &str| command(&broker, &format!("group {arguments}"), "");
    assert!(group("list").unwrap().ends_with("g Empty share"));
    let mut wire = Wire::connect(broker.address());
    let assigned = poll(TIME_MAX, || {
        heartbeat(&mut wire, 0).assignment?.topic_partitions.pop()
    });
    assert!(assigned.is_some());
    let described = group("describe g").unwrap();
    for part in ["type: share", "t 0 1 3 2 1", "PARTITIONS m "] {
        assert!(described.contains(part), "{described}");
    }

    let shown = get_json(broker.http_address(), "/api/groups/g");
    let figures = ["type", "members", "lag", "unknown_lags"].map(|name| &shown[name]);
    assert_eq!(json!(figures), json!(["share", 1, 2, 0]), "{shown}");
    let figures = ["committed", "end", "member"].map(|name| &shown["partitions"][0][name]);
    assert_eq!(json!(figures), json!([1, 3, "m"]), "{shown}");
    let metrics = get(broker.http_address(), "/metrics", &[]).body;
    for line in [
        "kafka_consumergroup_lag_sum{consumergroup=\"g\",topic=\"t\"} 2",
        "kafka_consumergroup_members{consumergroup=\"g\"} 1",
        "streamgauge_share_group_unknown_lags{consumergroup=\"g\"} 0",
        "kafka_coordinator_group_groupmetadatamanager_numgroups 0",
    ] {
        assert!(metrics.lines().any(|it| it == line), "{line}\n{metrics}");
    }

    for arguments in ["reset-offsets g --to 0", "delete g"] {
        let error = group(arguments).unwrap_err();
        assert!(error.contains("stop its consumers first"), "{error}");
    }
    heartbeat(&mut wire, -1);
    for (arguments, row) in [
        ("--to latest --dry-run", "t 0 1 3"),
        ("--to 99", "t 0 1 3"),
        ("--to earliest", "t 0 3 0"),
    ] {
        let reset = group(&format!("reset-offsets g {arguments}")).unwrap();
        assert!(reset.contains(row), "{arguments}: {reset}");
    }
    assert!(group("describe g").unwrap().ends_with("t 0 0 3 3 0"));
    group("delete g").unwrap();
    group("reset-offsets g --topic t --to 0").unwrap();
    let error = group("reset-offsets g --share --topic t --to 0").unwrap_err();
    assert!(error.contains("not a share group"), "{error}");
}

/// The start offset and the lag of a partition.
fn describe(wire: &mut Wire, topic: &str, partition: i32) -> (i64, i64) {
    use m::describe_share_group_offsets_request as request;
    let topic = request::DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(text(topic))
        .with_partitions(vec![partition]);
    let group = request::DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(text("g"))
        .with_topics(Some(vec![topic]));
    let request = m::DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let response = wire.ask(1, &request).unwrap();
    let described = &response.groups[0].topics[0].partitions[0];
    assert_eq!(described.error_code, 0);
    (described.start_offset, described.lag)
}

fn alter(wire: &mut Wire, topic: &str, partition: i32, offset: i64) -> i16 {
    use m::alter_share_group_offsets_request as request;
    let partition = request::AlterShareGroupOffsetsRequestPartition::default()
        .with_partition_index(partition)
        .with_start_offset(offset);
    let topic = request::AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(text(topic))
        .with_partitions(vec![partition]);
    let request = m::AlterShareGroupOffsetsRequest::default()
        .with_group_id(text("g"))
        .with_topics(vec![topic]);
    wire.ask(0, &request).unwrap().responses[0].partitions[0].error_code
}

/// The error of the group, or else that of the topic.
fn delete(wire: &mut Wire, group: &str, topic: &str) -> i16 {
    use m::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
    let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(text(topic));
    let request = m::DeleteShareGroupOffsetsRequest::default()
        .with_group_id(text(group))
        .with_topics(vec![topic]);
    let response = wire.ask(0, &request).unwrap();
    let of_topic = response.responses.first();
    of_topic.map_or(response.error_code, |it| it.error_code)
}

#[test]
fn what_is_unknown_has_no_offset_and_no_lag() {
    if only_streamgauge("metrics") {
        return;
    }
    let broker = start("share-offsets");
    let wire = &mut Wire::connect(broker.address());
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    assert_eq!(describe(wire, "t", 0), (1, 2));
    assert_eq!(describe(wire, "other", 0), (-1, -1));
    for (topic, partition) in [("missing", 0), ("t", 1), ("t", -1)] {
        assert_eq!(describe(wire, topic, partition), (-1, -1));
        assert_eq!(alter(wire, topic, partition, 0), unknown);
    }
    assert_eq!(alter(wire, "t", 0, i64::MAX), 0);
    assert_eq!(describe(wire, "t", 0), (i64::MAX, 0));

    assert_eq!(alter(wire, "t", 0, -1), 0);
    assert_eq!(describe(wire, "t", 0), (-1, -1));
    let metrics = get(broker.http_address(), "/metrics", &[]).body;
    let blind = "streamgauge_share_group_unknown_lags{consumergroup=\"g\"} 1\n";
    assert!(metrics.contains(blind), "{metrics}");
    assert!(!metrics.contains("kafka_consumergroup_lag"), "{metrics}");

    assert_eq!(alter(wire, "t", 0, 2), 0);
    assert_eq!(delete(wire, "none", "t"), ErrorCode::GroupIdNotFound.code());
    assert_eq!(delete(wire, "", "t"), ErrorCode::InvalidGroupId.code());
    heartbeat(wire, 0);
    assert_eq!(delete(wire, "g", "t"), ErrorCode::NonEmptyGroup.code());
    heartbeat(wire, -1);
    let errors = ["missing", "other", "t", "t"].map(|topic| delete(wire, "g", topic));
    assert_eq!(errors, [unknown, unknown, 0, unknown]);
    assert_eq!(describe(wire, "t", 0), (-1, -1));
}
