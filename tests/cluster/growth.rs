//! A cluster that began as one broker.

use std::fs;
use std::time::Duration;

use streamgauge_protocol::messages::{FindCoordinatorRequest, MetadataRequest};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port, only_streamgauge};
use streamgauge_tests::process::poll;
use streamgauge_tests::wire::Wire;

const TIME_MAX: Duration = Duration::from_secs(120);

#[test]
fn internal_topics_get_more_replicas_when_brokers_join() {
    if only_streamgauge("clusters of its own") {
        return;
    }
    let voters = format!("controller.quorum.voters=1@127.0.0.1:{}", free_port());
    let start = |id: i32| {
        let (node, peer) = (
            format!("node.id={id}"),
            format!("streamgauge.peer.listener=127.0.0.1:{}", free_port()),
        );
        let settings = [
            &voters,
            &node,
            &peer,
            "offsets.topic.num.partitions=2",
            "transaction.state.log.num.partitions=2",
            "streamgauge.metrics.topic.interval.ms=1000",
            NO_DISK_ALERT,
        ];
        Broker::start_with(&format!("growth-{id}"), &settings)
    };
    let founder = start(1);
    let mut wire = Wire::connect_for(founder.address(), TIME_MAX);
    for kind in [0, 1] {
        wire.ask(2, &FindCoordinatorRequest::default().with_key_type(kind));
    }
    let mut all_have = |replicas: usize| {
        let topics = wire
            .ask(9, &MetadataRequest::default().with_topics(None))?
            .topics;
        let in_sync = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.isr_nodes.len());
        // The fifth partition is that of the metrics topic.
        in_sync.eq([replicas; 5]).then_some(())
    };
    poll(TIME_MAX, || all_have(1)).expect("one replica each");
    let _joined = [start(2), start(3)];
    poll(TIME_MAX, || all_have(3)).expect("three replicas each");
    let saved = || fs::read_to_string(founder.data_dir().join("peer-addresses")).ok();
    poll(TIME_MAX, || saved().filter(|saved| saved.contains("\"3\"")))
        .expect("the addresses are saved");
}
