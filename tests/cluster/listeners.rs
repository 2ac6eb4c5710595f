//! Brokers with several listeners: clients are told the addresses that the listener they use has on
//! each broker (KIP-103).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use streamgauge_protocol::messages::{MetadataRequest, MetadataResponse};
use streamgauge_tests::broker::free_port;
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::process::poll;
use streamgauge_tests::wire::Wire;

const TOPIC: &str = "listeners";
const TIME_MAX: Duration = Duration::from_secs(30);
const LISTENER_NOT_FOUND: i16 = 72;

#[test]
fn clients_are_told_where_their_listener_is_on_each_broker_that_has_it() {
    let (outside, own) = (free_port(), free_port());
    let listeners = format!(
        "listeners=INSIDE://127.0.0.1:{{port}},OUTSIDE://127.0.0.{{id}}:{outside},\
         OWN{{id}}://127.0.0.{{id}}:{own}"
    );
    let settings = [
        "listener.security.protocol.map=INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,OWN{id}:PLAINTEXT",
        "advertised.listeners=OUTSIDE://broker-{id}.example:909{id}",
        &listeners,
    ];
    let cluster = Cluster::start_prepared("cluster-listeners", &settings, |_, _| ());
    cluster.create_topic(TOPIC, 6);
    cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    let local = |id: i32, port| SocketAddr::from(([127, 0, 0, id.to_le_bytes()[0]], port));
    for id in NODES {
        let inside: BTreeSet<_> = NODES
            .map(|id| {
                (
                    "127.0.0.1".to_owned(),
                    i32::from(cluster.address(id).port()),
                )
            })
            .into();
        let outside_of = |id| (format!("broker-{id}.example"), 9090 + id);
        assert_eq!(brokers(&metadata(cluster.address(id))), inside);
        let told = metadata(local(id, outside));
        assert_eq!(brokers(&told), NODES.map(outside_of).into());
        // The other brokers lack this listener, so its clients see no leader where those lead.
        let alone = poll(TIME_MAX, || {
            let told = metadata(local(id, own));
            assert_eq!(
                brokers(&told),
                BTreeSet::from([(format!("127.0.0.{id}"), i32::from(own))])
            );
            let mut partitions = told.topics.iter().flat_map(|topic| {
                let name = topic.name.as_ref().expect("a name");
                topic.partitions.iter().map(move |it| (name.as_str(), it))
            });
            let all_known = partitions.all(|(topic, partition)| {
                match cluster.leader(topic, partition.partition_index) == id {
                    true => partition.leader_id.0 == id,
                    false => partition.error_code == LISTENER_NOT_FOUND,
                }
            });
            all_known.then_some(())
        });
        assert!(alone.is_some(), "{:?}", metadata(local(id, own)));
    }
}

fn metadata(address: SocketAddr) -> MetadataResponse {
    let all = MetadataRequest::default().with_topics(None);
    let answer = Wire::connect(address).ask(9, &all);
    answer.expect("an answer")
}

fn brokers(told: &MetadataResponse) -> BTreeSet<(String, i32)> {
    let brokers = told.brokers.iter();
    brokers
        .map(|broker| (broker.host.to_string(), broker.port))
        .collect()
}
