//! Groups of the consumer protocol (KIP-848), from level 31 on. Their members continue after the
//! upgrade with the epochs and partitions that the release gave them, and without joining again.
//!
//! | group | state at the upgrade |
//! |---|---|
//! | `stable` | Two members share a topic, and have committed offsets. |
//! | `moving` | A member has not yet revoked the partitions that a second one waits for. |
//! | `static` | A static member has left, and its partitions are reserved for its successor. |
//! | `pattern` | A member subscribes by a regular expression. |
//! | `empty` | The only member has committed an offset and left. |

use streamgauge_protocol::codec::{Decodable, HeaderVersion, Request};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::consumer_group_describe_response::Assignment;
use streamgauge_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest as Heartbeat,
    ConsumerGroupHeartbeatResponse, FindCoordinatorRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::{metadata, text};
use streamgauge_tests::wire::Wire;

use crate::scenario::Scenario;
use crate::{TIME_MAX, kept_level, levels_from, say};

const FIRST_LEVEL: i16 = 31;

/// Offsets do not expire. A session starts again with the broker, and outlasts any test.
const SETTINGS: [&str; 6] = [
    "streamgauge.shards=1",
    "offsets.topic.num.partitions=1",
    "offsets.retention.minutes=2147483647",
    "group.consumer.session.timeout.ms=3600000",
    "group.consumer.max.session.timeout.ms=3600000",
    "http.listeners=127.0.0.1:0",
];
const REBALANCE_TIMEOUT_MS: i32 = 3_600_000;

const GROUPS: [&str; 5] = ["stable", "moving", "static", "pattern", "empty"];
const TOPIC: &str = "work";
const ALL: [i32; 4] = [0, 1, 2, 3];

/// The member epochs with a meaning of their own.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const LEAVE_STATIC: i32 = -2;
/// The epoch of a group with its first member, and with its second one.
const ALONE: i32 = 1;
const SHARED: i32 = 2;

fn scenario(level: i16) -> Scenario {
    Scenario {
        name: format!("{level}-groups"),
        settings: &SETTINGS,
        outputs: |broker| GROUPS.map(|group| describe(broker, group)).concat(),
        first,
        second,
        rest: |broker| rest(broker),
    }
}

fn first(broker: &Broker) {
    say(broker, "topic create work --partitions 4", "");
    say(broker, "topic create logs --partitions 1", "");
    begin_to_share(broker, "stable");
    finish_sharing(broker, "stable");
    assert_eq!(commit(broker, ("stable", "a", SHARED), 0, 10), 0);
    assert_eq!(commit(broker, ("stable", "a", SHARED), 1, 11), 0);

    let by_pattern = joining("pattern", "a")
        .with_subscribed_topic_names(Some(Vec::new()))
        .with_subscribed_topic_regex(Some(text("wo.*")));
    expect(broker, &by_pattern, ALONE, &ALL);

    expect(broker, &joining("empty", "a"), ALONE, &ALL);
    assert_eq!(commit(broker, ("empty", "a", ALONE), 3, 43), 0);
    assert_eq!(send(broker, &heartbeat("empty", "a", LEAVE)).error_code, 0);
}

fn second(broker: &Broker) {
    assert_eq!(commit(broker, ("stable", "a", SHARED), 1, 21), 0);
    assert_eq!(commit(broker, ("stable", "b", SHARED), 2, 22), 0);
    begin_to_share(broker, "moving");

    let instance = Some(text("host-1"));
    let join = joining("static", "a").with_instance_id(instance.clone());
    expect(broker, &join, ALONE, &ALL);
    let leave = heartbeat("static", "a", LEAVE_STATIC).with_instance_id(instance);
    assert_eq!(send(broker, &leave).error_code, 0);
}

fn rest(broker: &Broker) {
    let owning = |group, member, epoch, owned: &[i32]| {
        with_owned(broker, heartbeat(group, member, epoch), owned)
    };
    expect_no_change(broker, &owning("stable", "a", SHARED, &[0, 1]));
    expect_no_change(broker, &owning("stable", "b", SHARED, &[2, 3]));
    expect_no_change(broker, &owning("pattern", "a", ALONE, &ALL));
    assert_eq!(commit(broker, ("stable", "b", SHARED), 3, 33), 0);
    // The member has held partition 0 since its earlier epoch, but not partition 2.
    assert_eq!(commit(broker, ("stable", "a", ALONE), 0, 30), 0);
    let stale = ErrorCode::StaleMemberEpoch.code();
    assert_eq!(commit(broker, ("stable", "a", ALONE), 2, 99), stale);

    expect_no_change(broker, &owning("moving", "b", SHARED, &[]));
    assert_eq!(commit(broker, ("moving", "a", ALONE), 2, 52), 0);
    finish_sharing(broker, "moving");

    // The successor takes over without a rebalance, which would raise the epoch.
    let successor = joining("static", "b").with_instance_id(Some(text("host-1")));
    expect(broker, &successor, ALONE, &ALL);
}

/// Member `b` joins member `a`, which is told to revoke two partitions.
fn begin_to_share(broker: &Broker, group: &str) {
    expect(broker, &joining(group, "a"), ALONE, &ALL);
    expect(broker, &joining(group, "b"), SHARED, &[]);
    let owning_all = with_owned(broker, heartbeat(group, "a", ALONE), &ALL);
    expect(broker, &owning_all, ALONE, &[0, 1]);
}

/// Member `a` revokes the partitions, and member `b` gets them.
fn finish_sharing(broker: &Broker, group: &str) {
    let revoked = with_owned(broker, heartbeat(group, "a", ALONE), &[0, 1]);
    let response = send(broker, &revoked);
    assert_eq!((response.error_code, response.member_epoch), (0, SHARED));
    expect(broker, &heartbeat(group, "b", SHARED), SHARED, &[2, 3]);
}

fn heartbeat(group: &str, member: &str, epoch: i32) -> Heartbeat {
    Heartbeat::default()
        .with_group_id(text(group))
        .with_member_id(text(member))
        .with_member_epoch(epoch)
}

fn joining(group: &str, member: &str) -> Heartbeat {
    heartbeat(group, member, JOIN)
        .with_rack_id(Some(text("rack-1")))
        .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
        .with_server_assignor(Some(text("range")))
        .with_subscribed_topic_names(Some(vec![text(TOPIC)]))
        .with_topic_partitions(Some(Vec::new()))
}

fn with_owned(broker: &Broker, heartbeat: Heartbeat, partitions: &[i32]) -> Heartbeat {
    let described = ask(broker, 12, &metadata(Some(TOPIC)), |it| {
        it.topics[0].error_code
    });
    let owned = TopicPartitions::default()
        .with_topic_id(described.topics[0].topic_id)
        .with_partitions(partitions.to_vec());
    heartbeat.with_topic_partitions(Some(vec![owned]))
}

fn send(broker: &Broker, heartbeat: &Heartbeat) -> ConsumerGroupHeartbeatResponse {
    ask(broker, 1, heartbeat, |response| response.error_code)
}

/// The partitions that a response assigns; `None` if it leaves them as they are.
fn partitions(response: &ConsumerGroupHeartbeatResponse) -> Option<Vec<i32>> {
    let topics = response.assignment.as_ref()?.topic_partitions.iter();
    let mut partitions: Vec<i32> = topics.flat_map(|it| it.partitions.clone()).collect();
    partitions.sort_unstable();
    Some(partitions)
}

#[track_caller]
fn expect(broker: &Broker, heartbeat: &Heartbeat, epoch: i32, assigned: &[i32]) {
    let response = send(broker, heartbeat);
    assert_eq!((response.error_code, response.member_epoch), (0, epoch));
    assert_eq!(partitions(&response).as_deref(), Some(assigned));
}

/// The member must keep the epoch and the partitions that its heartbeat names.
#[track_caller]
fn expect_no_change(broker: &Broker, heartbeat: &Heartbeat) {
    let response = send(broker, heartbeat);
    let epoch = heartbeat.member_epoch;
    assert_eq!((response.error_code, response.member_epoch), (0, epoch));
    let owned = &heartbeat.topic_partitions.as_ref().expect("partitions")[0].partitions;
    assert_eq!(partitions(&response).as_ref().unwrap_or(owned), owned);
}

/// Commits an offset as a member of a group at an epoch, and returns the error code.
fn commit(broker: &Broker, by: (&str, &str, i32), partition: i32, offset: i64) -> i16 {
    let (group, member, epoch) = by;
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text(member)));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text(TOPIC))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group))
        .with_member_id(text(member))
        .with_generation_id_or_member_epoch(epoch)
        .with_topics(vec![topic]);
    let response = ask(broker, 9, &request, |it| {
        it.topics[0].partitions[0].error_code
    });
    response.topics[0].partitions[0].error_code
}

/// A line for the group, for each of its members and for each committed offset.
fn describe(broker: &Broker, group: &str) -> String {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(group)]);
    let response = ask(broker, 1, &request, |it| it.groups[0].error_code);
    let found = &response.groups[0];
    let mut lines = vec![format!(
        "is {}, epoch {}, assignment epoch {}, error {}",
        found.group_state, found.group_epoch, found.assignment_epoch, found.error_code
    )];
    let listed = |assignment: &Assignment| {
        let topics = assignment.topic_partitions.iter();
        String::from_iter(topics.map(|it| format!("{}{:?}", it.topic_name.0, it.partitions)))
    };
    for member in &found.members {
        let topics = member.subscribed_topic_names.iter();
        lines.push(format!(
            "member {}, epoch {}, instance {:?}, rack {:?}, topics {:?}, pattern {:?}, \
             assigned {}, target {}",
            member.member_id,
            member.member_epoch,
            member.instance_id.as_deref().unwrap_or_default(),
            member.rack_id.as_deref().unwrap_or_default(),
            Vec::from_iter(topics.map(|topic| topic.as_str())),
            member.subscribed_topic_regex.as_deref().unwrap_or_default(),
            listed(&member.assignment),
            listed(&member.target_assignment),
        ));
    }
    let request = OffsetFetchRequest::default()
        .with_group_id(text(group))
        .with_topics(None);
    for topic in ask(broker, 7, &request, |it| it.error_code).topics {
        lines.extend(topic.partitions.iter().map(|it| {
            let (index, offset) = (it.partition_index, it.committed_offset);
            let metadata = it.metadata.as_deref().unwrap_or_default();
            format!("offset {}-{index} {offset} {metadata}", topic.name.0)
        }));
    }
    lines.sort();
    String::from_iter(lines.iter().map(|line| format!("{group} {line}\n")))
}

/// Repeats a request until the coordinator has loaded its groups.
pub fn ask<R: Request>(
    broker: &Broker,
    version: i16,
    request: &R,
    error_of: impl Fn(&R::Response) -> i16,
) -> R::Response
where
    R::Response: Decodable + HeaderVersion,
{
    let absent = [
        ErrorCode::NotCoordinator,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::CoordinatorLoadInProgress,
    ]
    .map(|error| error.code());
    let mut wire = Wire::connect_for(broker.address(), TIME_MAX);
    let response = poll(TIME_MAX, || {
        // This request creates the coordinator's topic.
        wire.ask(1, &FindCoordinatorRequest::default().with_key(text("any")));
        let response = wire.ask(version, request).expect("a response");
        (!absent.contains(&error_of(&response))).then_some(response)
    });
    response.expect("a coordinator")
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    scenario(kept_level()).keep();
}

#[test]
fn members_of_consumer_groups_continue_without_joining_again() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        scenario(level).upgrade(|_| ());
    }
}
