//! Answers about topics as Kafka gives them, byte by byte where client libraries would smooth them
//! out.

use std::time::Duration;

use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::messages::CreatePartitionsRequest;
use streamgauge_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use streamgauge_protocol::messages::metadata_response::MetadataResponseTopic;
use streamgauge_tests::broker::{Broker, Peer, only_streamgauge, shared};
use streamgauge_tests::process::poll;
use streamgauge_tests::requests::{self, text};
use streamgauge_tests::wire::Wire;

const METADATA_VERSION: i16 = 9;
const CREATE_PARTITIONS_VERSION: i16 = 3;
const TIME_MAX: Duration = Duration::from_secs(30);

/// What is told of a topic that may be created.
fn metadata(wire: &mut Wire, topic: &'static str) -> MetadataResponseTopic {
    let request = requests::metadata(Some(topic)).with_allow_auto_topic_creation(true);
    let mut answer = wire.ask(METADATA_VERSION, &request).expect("an answer");
    answer.topics.remove(0)
}

fn wait_until_there(wire: &mut Wire, topic: &'static str) -> MetadataResponseTopic {
    poll(TIME_MAX, || {
        let told = metadata(wire, topic);
        (told.error_code == 0).then_some(told)
    })
    .expect("the topic is created")
}

#[test]
fn a_topic_has_no_leader_for_the_one_who_makes_it_by_asking() {
    let broker = shared("clients");
    let mut wire = Wire::connect(broker.address());
    let first = metadata(&mut wire, "asked-for");
    let expected = match Peer::chosen() {
        Peer::Streamgauge => ErrorCode::LeaderNotAvailable,
        _ => ErrorCode::UnknownTopicOrPartition,
    };
    assert_eq!(first.error_code, expected.code(), "{first:?}");
    assert_eq!(wait_until_there(&mut wire, "asked-for").partitions.len(), 4);
}

#[test]
fn what_can_never_be_created_by_asking_is_told_at_once() {
    if only_streamgauge("Apache Kafka has it in its log") {
        return;
    }
    let settings = ["default.replication.factor=3"];
    let broker = Broker::start_peer(Peer::Streamgauge, "asked-in-vain", &settings);
    let mut wire = Wire::connect(broker.address());
    let code = |wire: &mut Wire, topic| metadata(wire, topic).error_code;
    assert_eq!(
        code(&mut wire, "orders"),
        ErrorCode::InvalidReplicationFactor.code()
    );
    assert_eq!(
        code(&mut wire, "no/name"),
        ErrorCode::InvalidTopicException.code()
    );
}

#[test]
fn create_partitions_refuses_a_topic_that_it_names_twice() {
    let broker = shared("clients");
    let mut wire = Wire::connect(broker.address());
    metadata(&mut wire, "grown-twice");
    metadata(&mut wire, "grown-once");
    wait_until_there(&mut wire, "grown-twice");
    wait_until_there(&mut wire, "grown-once");
    let wanted = [("grown-twice", 5), ("grown-once", 5), ("grown-twice", 6)];
    let topics = wanted.map(|(topic, count)| {
        CreatePartitionsTopic::default()
            .with_name(text(topic))
            .with_count(count)
            .with_assignments(None)
    });
    let request = CreatePartitionsRequest::default()
        .with_topics(topics.to_vec())
        .with_timeout_ms(30_000);
    let answer = wire.ask(CREATE_PARTITIONS_VERSION, &request);
    let answer = answer.expect("an answer");
    let mut results: Vec<_> = answer
        .results
        .iter()
        .map(|result| {
            let message = result.error_message.as_deref().unwrap_or_default();
            (result.name.as_str(), result.error_code, message)
        })
        .collect();
    results.sort_unstable();
    let refused = ErrorCode::InvalidRequest.code();
    assert_eq!(
        results,
        [
            ("grown-once", 0, ""),
            ("grown-twice", refused, "Duplicate topic name.")
        ]
    );
    let partitions = poll(TIME_MAX, || {
        let grown = metadata(&mut wire, "grown-once").partitions.len() == 5;
        grown.then(|| metadata(&mut wire, "grown-twice").partitions.len())
    });
    assert_eq!(partitions, Some(4), "it stays as it was");
}
