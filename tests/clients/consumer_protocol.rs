//! Groups of the consumer protocol (KIP-848): Java's and librdkafka's consumers, outsized
//! heartbeats, and the commands for groups.

use std::process::Command;
use std::time::Duration;

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use streamgauge_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use streamgauge_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, FindCoordinatorRequest,
    IncrementalAlterConfigsRequest,
};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::{clients_dir, java, java_of, python};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(300);

fn start(name: &str) -> Broker {
    let settings = [
        "group.consumer.heartbeat.interval.ms=100",
        "group.consumer.min.heartbeat.interval.ms=100",
        "offsets.topic.num.partitions=1",
    ];
    Broker::start_with(name, &settings)
}

#[test]
fn java_consumers_work() {
    let Some(mut java) = java() else { return };
    let broker = start("kip-848-java");
    java.arg(clients_dir().join("java/Groups.java"))
        .arg(broker.bootstrap());
    println!("{}", run(java, TIME_MAX).expect_success("Groups.java"));
}

#[test]
fn the_api_versions_of_kafka_4_4_are_served() {
    if only_streamgauge("versions that it does not have") {
        return;
    }
    let Some(mut java) = java_of("4.4.0") else {
        return;
    };
    let broker = start("newest-versions");
    java.arg(clients_dir().join("java/NewestVersions.java"))
        .arg(broker.bootstrap());
    let done = run(java, TIME_MAX).expect_success("NewestVersions.java");
    assert!(done.contains("Stop its members first"), "{done}");
}

#[test]
fn librdkafkas_consumers_work() {
    let Some(python) = python() else { return };
    let broker = start("kip-848-python");
    let mut command = Command::new(python);
    command
        .arg("-B")
        .arg(clients_dir().join("python/consumer_protocol.py"))
        .arg(broker.bootstrap());
    println!(
        "{}",
        run(command, TIME_MAX).expect_success("consumer_protocol.py")
    );
}

fn joining(group: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(group))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![text("t")]))
        .with_topic_partitions(Some(Vec::new()))
}

/// Sends a heartbeat until the coordinator is there.
fn beat(
    wire: &mut Wire,
    request: &ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let absent = [
        ErrorCode::NotCoordinator,
        ErrorCode::CoordinatorLoadInProgress,
    ]
    .map(|it| it.code());
    let answered = poll(TIME_MAX, || {
        wire.ask(1, &FindCoordinatorRequest::default().with_key(text("g")));
        Some(wire.ask(1, request).expect("a response"))
            .filter(|it| !absent.contains(&it.error_code))
    });
    answered.expect("a coordinator")
}

/// Returns the output of a command, or its error message.
pub fn command(broker: &Broker, arguments: &str, input: &str) -> Result<String, String> {
    let mut command = streamgauge();
    command
        .args(arguments.split(' '))
        .args(["-b", &broker.bootstrap()]);
    let done = run_with_input(command, input.as_bytes(), TIME_MAX);
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    match done.status.success() {
        true => Ok(words(&done.stdout)),
        false => Err(done.stderr),
    }
}

#[test]
fn an_outsized_heartbeat_is_refused_and_harms_no_other_group() {
    if only_streamgauge("the limits") {
        return;
    }
    let broker = start("kip-848-limits");
    let mut wire = Wire::connect(broker.address());
    let epoch = beat(&mut wire, &joining("other")).member_epoch;
    let by_pattern = |pattern: &str| joining("g").with_subscribed_topic_regex(Some(text(pattern)));
    let topics = (0..50_000).map(|number| text(&format!("topic-{number}")));
    let owned = TopicPartitions::default().with_partitions((0..150_000).collect());
    for (request, error) in [
        (by_pattern("a)|(b"), ErrorCode::InvalidRegularExpression),
        (
            by_pattern("(\\w{500}){500}"),
            ErrorCode::InvalidRegularExpression,
        ),
        (
            by_pattern(&"a".repeat(10_000)),
            ErrorCode::InvalidRegularExpression,
        ),
        (
            joining("g").with_subscribed_topic_names(Some(topics.collect())),
            ErrorCode::InvalidRequest,
        ),
        (
            joining("g")
                .with_member_epoch(1)
                .with_topic_partitions(Some(vec![owned])),
            ErrorCode::InvalidRequest,
        ),
        (
            joining("g").with_member_id(text(&"m".repeat(2_000))),
            ErrorCode::InvalidRequest,
        ),
        (
            joining("g").with_server_assignor(Some(text("sticky"))),
            ErrorCode::UnsupportedAssignor,
        ),
    ] {
        let response = beat(&mut wire, &request);
        assert_eq!(response.error_code, error.code(), "{response:?}");
        assert!(response.error_message.is_some());
    }
    let other = beat(&mut wire, &joining("other").with_member_epoch(epoch));
    assert_eq!((other.error_code, other.member_epoch), (0, epoch));
    let listed = command(&broker, "group list", "").unwrap();
    assert_eq!(listed, "GROUP STATE PROTOCOL TYPE other Stable consumer");
}

#[test]
fn members_get_the_heartbeat_interval_of_their_group() {
    let broker = start("kip-848-settings");
    let mut wire = Wire::connect(broker.address());
    let config = AlterableConfig::default()
        .with_name(text("consumer.heartbeat.interval.ms"))
        .with_value(Some(text("700")));
    let group = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text("g"))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    assert_eq!(wire.ask(1, &request).unwrap().responses[0].error_code, 0);
    let mut interval = |group| beat(&mut wire, &joining(group)).heartbeat_interval_ms;
    assert!(poll(TIME_MAX, || (interval("g") == 700).then_some(())).is_some());
    assert_eq!(interval("other"), 100);
}

#[test]
fn a_group_outlives_a_kill_and_is_described_reset_and_deleted() {
    if only_streamgauge("kills") {
        return;
    }
    let mut broker = start("kip-848-commands");
    command(&broker, "topic create t --partitions 1", "").unwrap();
    command(&broker, "produce t", "a\nb\nc\n").unwrap();
    let mut wire = Wire::connect(broker.address());
    let joined = poll(TIME_MAX, || {
        let response = beat(&mut wire, &joining("g"));
        (!response.assignment.as_ref()?.topic_partitions.is_empty()).then_some(response)
    });
    let joined = joined.expect("a partition");
    broker.kill_and_restart();
    let mut wire = Wire::connect(broker.address());
    assert_eq!(
        beat(
            &mut wire,
            &joining("g").with_member_epoch(joined.member_epoch)
        ),
        joined
    );

    let group = |arguments: &str| command(&broker, &format!("group {arguments}"), "");
    let described = group("describe g").unwrap();
    assert!(
        described.contains("Stable assignor: uniform") && described.contains("t 0 - 3 - m /"),
        "{described}"
    );
    let shown = get_json(broker.http_address(), "/api/groups/g");
    assert_eq!(shown["partitions"][0]["member"], "m", "{shown}");
    for arguments in ["reset-offsets g --to 1 --topic t", "delete g"] {
        assert!(
            group(arguments)
                .unwrap_err()
                .contains("stop its consumers first")
        );
    }
    beat(&mut wire, &joining("g").with_member_epoch(-1));
    assert!(
        group("reset-offsets g --to 1")
            .unwrap_err()
            .contains("--topic")
    );
    for (arguments, row) in [
        ("--to 1 --topic t", "t 0 - 1"),
        ("--to latest --dry-run", "t 0 1 3"),
        ("--to 99", "t 0 1 3"),
        ("--to 2020-01-01T00:00:00Z", "t 0 3 0"),
        (
            "--to 2999-01-01T00:00:00Z --topic t --partition 0",
            "t 0 0 3",
        ),
        ("--to earliest", "t 0 3 0"),
    ] {
        let reset = group(&format!("reset-offsets g {arguments}")).unwrap();
        assert!(reset.contains(row), "{arguments}: {reset}");
    }
    assert!(group("describe g").unwrap().contains("t 0 0 3 3 -"));
    group("delete g").unwrap();
    assert!(group("delete g").unwrap_err().contains("does not exist"));
}
