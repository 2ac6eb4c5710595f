//! Coordinators of consumer groups on several brokers.

use std::process::Command;
use std::time::Duration;

use streamgauge_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use streamgauge_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use streamgauge_protocol::messages::{
    DeleteTopicsRequest, FindCoordinatorRequest, GroupId, OffsetCommitRequest, OffsetFetchRequest,
    TopicName,
};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::fetch::python;
use streamgauge_tests::process::{poll, run};
use streamgauge_tests::requests::text;

const TIME_MAX: Duration = Duration::from_secs(60);
const TOPIC: &str = "read";
const GROUPS: usize = 12;

fn coordinator(cluster: &Cluster, group: &str) -> i32 {
    let request = FindCoordinatorRequest::default().with_key(text(group));
    let found = poll(TIME_MAX, || {
        let answer = cluster.ask(1, 2, &request)?;
        (answer.error_code == 0).then_some(answer.node_id.0)
    });
    found.expect("a coordinator")
}

fn commit(cluster: &Cluster, group: &str, offset: i64) {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(text(TOPIC)))
                .with_partitions(vec![partition]),
        ]);
    let done = poll(TIME_MAX, || {
        let answer = cluster.ask(coordinator(cluster, group), 6, &request)?;
        let partition = answer.topics.first()?.partitions.first()?;
        (partition.error_code == 0).then_some(())
    });
    assert!(done.is_some(), "{group} cannot commit");
}

fn committed(cluster: &Cluster, group: &str) -> Option<i64> {
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![
            OffsetFetchRequestTopic::default()
                .with_name(TopicName(text(TOPIC)))
                .with_partition_indexes(vec![0]),
        ]));
    let answer = cluster.ask(coordinator(cluster, group), 5, &request)?;
    let partition = answer.topics.first()?.partitions.first()?;
    (answer.error_code == 0 && partition.error_code == 0).then_some(partition.committed_offset)
}

#[test]
fn all_coordinators_forget_the_offsets_of_a_deleted_topic() {
    let cluster = Cluster::start("cluster-deleted-offsets");
    cluster.create_topic(TOPIC, 1);
    let groups: Vec<String> = (0..GROUPS)
        .map(|number| format!("group-{number}"))
        .collect();
    for group in &groups {
        commit(&cluster, group, 7);
        assert_eq!(poll(TIME_MAX, || committed(&cluster, group)), Some(7));
    }
    let coordinators = groups.iter().map(|group| coordinator(&cluster, group));
    let mut coordinators: Vec<i32> = coordinators.collect();
    coordinators.sort_unstable();
    coordinators.dedup();
    assert_eq!(coordinators, NODES, "every broker has groups");
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![TopicName(text(TOPIC))])
        .with_timeout_ms(30_000);
    let answer = cluster.ask(1, 4, &request).expect("an answer");
    assert_eq!(answer.responses[0].error_code, 0);
    for group in &groups {
        let forgotten = poll(TIME_MAX, || {
            (committed(&cluster, group) == Some(-1)).then_some(())
        });
        assert!(
            forgotten.is_some(),
            "{group} has an offset of a topic that is gone"
        );
    }
}

#[test]
fn librdkafka_sends_offsets_to_a_transaction_after_the_loss_of_their_coordinator() {
    let Some(python) = python() else {
        return;
    };
    // The grace must outlast the test, however slow the machine is.
    let grace = ["streamgauge.lost.broker.grace.ms=600000"];
    let mut cluster = Cluster::start_prepared("cluster-lost-coordinator", &grace, |_, _| ());
    cluster.create_topic(TOPIC, 1);
    let mut groups = (0..GROUPS).map(|number| format!("group-{number}"));
    let group = groups.find(|group| coordinator(&cluster, group) == 2);
    let group = group.expect("every broker has groups");
    let mut client = Command::new(python);
    client
        .arg("-B")
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/cluster/lost_coordinator.py"
        ))
        .args([&cluster.bootstrap(), TOPIC, &group, "2"])
        .arg(cluster.process_id(2).to_string());
    run(client, TIME_MAX).expect_success("the producer");
    cluster
        .wait_for_end(2, TIME_MAX)
        .expect("the broker is killed");
    assert_eq!(poll(TIME_MAX, || committed(&cluster, &group)), Some(2));
    let is_left_out = || (cluster.metadata(1, None)?.brokers.len() == 2).then_some(());
    poll(TIME_MAX, is_left_out).expect("other clients are not sent to the lost broker");
}
