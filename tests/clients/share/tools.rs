//! `kafka-share-groups.sh`, `kafka-groups.sh` and `kafka-console-share-consumer.sh` of Kafka 4.4.

use std::time::Duration;

use streamgauge_tests::fetch::java_4_4;
use streamgauge_tests::process::{poll, run_with_input};

use super::{Brokers, FAST_HEARTBEATS, Size, kafka_java};

const TIME_MAX: Duration = Duration::from_secs(90);

#[test]
fn kafkas_tools_read_describe_reset_and_delete() {
    if java_4_4().is_none() {
        return;
    }
    let brokers = Brokers::start("tools", Size::One, &FAST_HEARTBEATS);
    let tool = |class: &str, arguments: &str| run_tool(&brokers, class, arguments, "");
    let groups = |arguments: &str| tool("consumer.group.ShareGroupCommand", arguments);
    tool("TopicCommand", "--create --topic tasks --partitions 1");
    run_tool(&brokers, "ConsoleProducer", "--topic tasks", "one\ntwo\n");
    tool(
        "ConfigCommand",
        "--alter --entity-type groups --entity-name workers \
         --add-config share.auto.offset.reset=earliest",
    );
    let consume = |option: &str, delivery: u8| {
        let arguments = format!(
            "--topic tasks --group workers --max-messages 2 --timeout-ms 30000 {option} \
             --formatter-property print.offset=true --formatter-property print.delivery=true"
        );
        assert_eq!(
            tool("consumer.ConsoleShareConsumer", &arguments),
            format!("Offset:0 Delivery:{delivery} one\nOffset:1 Delivery:{delivery} two")
        );
    };
    consume("--release", 1);
    consume("", 2);

    assert_eq!(groups("--list"), "workers");
    let listed = tool("GroupsCommand", "--list --share");
    assert_eq!(listed, "GROUP TYPE PROTOCOL\nworkers Share share");
    let is_empty = poll(TIME_MAX, || {
        let state = groups("--describe --state --group workers");
        state.ends_with("(1) Empty 0").then_some(())
    });
    assert!(is_empty.is_some(), "the consumers have not left");

    assert_eq!(
        groups("--reset-offsets --to-earliest --topic tasks --group workers --execute"),
        "GROUP TOPIC PARTITION NEW-OFFSET\nworkers tasks 0 0"
    );
    assert_eq!(
        groups("--describe --group workers"),
        "GROUP TOPIC PARTITION START-OFFSET LAG\nworkers tasks 0 0 2"
    );
    consume("--reject", 1);
    assert_eq!(
        groups("--delete-offsets --topic tasks --group workers"),
        "TOPIC STATUS\ntasks Successful"
    );
    let deleted = groups("--delete --group workers");
    assert!(deleted.ends_with("was successful."), "{deleted}");
    assert_eq!(groups("--list"), "");
}

/// The output, without empty lines and with one space between columns.
fn run_tool(brokers: &Brokers, class: &str, arguments: &str, input: &str) -> String {
    let mut java = kafka_java();
    java.arg(format!("org.apache.kafka.tools.{class}"));
    java.args(["--bootstrap-server", &brokers.bootstrap]);
    java.args(arguments.split_whitespace());
    let finished = run_with_input(java, input.as_bytes(), TIME_MAX);
    let output = finished.expect_success(&format!("{class} {arguments}"));
    let rows = output.lines().filter(|line| !line.trim().is_empty());
    let rows = rows.map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    Vec::from_iter(rows).join("\n")
}
