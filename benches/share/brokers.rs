//! One broker or three, of either system.

use streamgauge_benches::cluster::{Cluster, NODES};
use streamgauge_benches::server::{Peer, Server, cpu_seconds_without_jit};
use streamgauge_tests::fetch::kafka_4_4_jars;

pub enum Brokers {
    One(Server),
    Three(Cluster),
}

impl Brokers {
    pub fn start(peer: Peer, count: usize) -> Brokers {
        assert!(count == 1 || count == NODES, "BENCH_BROKERS takes 1 and 3");
        let settings = [
            "group.share.heartbeat.interval.ms=1000".to_owned(),
            "group.share.min.heartbeat.interval.ms=1000".to_owned(),
            // The leader of this partition is the share coordinator of every group.
            "share.coordinator.state.topic.num.partitions=1".to_owned(),
            format!("share.coordinator.state.topic.replication.factor={count}"),
            format!("share.coordinator.state.topic.min.isr={}", count.min(2)),
        ];
        let jars = (peer == Peer::Kafka).then(|| kafka_4_4_jars().expect("the clients run"));
        match (count, jars) {
            (NODES, jars) => Brokers::Three(Cluster::start_with(jars, &settings)),
            (_, Some(jars)) => Brokers::One(Server::start_kafka_of(jars, "share", &settings)),
            (_, None) => Brokers::One(Server::start_with(peer, &settings).expect("a broker")),
        }
    }

    pub fn peer(&self) -> Peer {
        match self {
            Brokers::One(server) => server.peer,
            Brokers::Three(cluster) => cluster.peer,
        }
    }

    pub fn bootstrap(&self) -> String {
        match self {
            Brokers::One(server) => server.address().to_string(),
            Brokers::Three(cluster) => {
                Vec::from_iter((1..=NODES).map(|id| cluster.address(id).to_string())).join(",")
            }
        }
    }

    /// The CPU time of all brokers so far, without that of Java's compilers.
    pub fn cpu_seconds(&self) -> f64 {
        let processes = match self {
            Brokers::One(server) => vec![server.process_id()],
            Brokers::Three(cluster) => cluster.process_ids(),
        };
        processes.into_iter().map(cpu_seconds_without_jit).sum()
    }

    /// A single broker restarts at once. One of three stays down until [`Brokers::restore`].
    pub fn kill(&mut self, id: usize) {
        match self {
            Brokers::One(server) => {
                server.kill();
                server.start_again();
            }
            Brokers::Three(cluster) => cluster.kill(id),
        }
    }

    /// Waits until the killed broker is back, and in sync with the share groups' state.
    pub fn restore(&mut self, id: usize) {
        let Brokers::Three(cluster) = self else {
            return;
        };
        cluster.launch(id);
        cluster.wait_until_whole();
        cluster.time_until(|cluster| {
            let state = cluster.partitions("__share_group_state");
            state.first().is_some_and(|it| it.isr_nodes.len() == NODES)
        });
    }
}
