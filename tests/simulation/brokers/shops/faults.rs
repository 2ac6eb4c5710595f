//! Maintenance and faults of the network.

use streamgauge_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use streamgauge_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId, TopicName};

use super::pipeline::{BOUNDED, JOBS, SHOPS, SILENT, SOURCE};
use super::{NODES, Run};
use crate::alerts::note;
use crate::changes;
use crate::client::text;
use crate::host::world_ms;
use crate::network::broker_id;

/// Longer than the idle timeout and the `for` of the rule on silence together.
const FAULT_MS: i64 = 24_000;
/// The stated bound on the wait for the clients of a vanished broker.
const CLIENT_WAIT_MS: i64 = 75_000;
/// The built-in alerts about a broker that is gone.
const OF_LOST_BROKER: &[&str] = &["BrokerDown", "PartitionsUnderReplicated"];

/// Two brokers cannot reach each other. Both reach the third, and all clients.
pub(super) fn cut_a_link(run: &mut Run, node: usize) {
    let other = (node + 1) % NODES;
    note(format_args!("the link of nodes {node} and {other} is cut"));
    run.world.cut_link(node, other);
    run.live(FAULT_MS);
}

/// A broker that runs jobs gets new replicas of their source, under a throttle.
pub(super) fn move_replicas_slowly(run: &mut Run, node: usize) {
    let node = run.node_of_job(node);
    let all = Vec::from_iter((1..=NODES).map(|it| (node + it) % NODES));
    for shop in 0..SHOPS.len() {
        run.reassign(shop, &all[..NODES - 1]);
    }
    run.await_moves();
    run.throttle("1");
    // The job follows its other partitions, and only these would pass for idle.
    for shop in 1..SHOPS.len() {
        run.reassign(shop, &all);
    }
    run.live(FAULT_MS);
    run.throttle("1000000000");
    run.await_moves();
}

/// A broker gets its jobs back after a restart, while its replicas of their source still lag.
pub(super) fn catch_up_slowly(run: &mut Run, node: usize) {
    let node = run.node_of_job(node);
    run.throttle("1");
    note(format_args!("node {node} restarts"));
    run.world.take_down(node, 12_000);
    run.live(12_000 + 8_000 + FAULT_MS);
    run.throttle("1000000000");
}

/// A machine vanishes without closing its connections. A shop really closes meanwhile.
pub(super) fn lose_a_machine(run: &mut Run, node: usize) {
    note(format_args!("node {node} vanishes"));
    let mut model = run.model.lock();
    // The half-filled windows of such a shop wait, and its incidents behind them.
    for (partition, shop) in (0..).zip(SHOPS) {
        if run.world.leading_node(SOURCE, partition) == Some(node) {
            model.excuse(shop, world_ms() + CLIENT_WAIT_MS);
        }
    }
    run.world.blackhole(node);
    model.explain(OF_LOST_BROKER);
    model.excuse(BOUNDED, world_ms() + CLIENT_WAIT_MS);
    drop(model);
    let end_ms = world_ms() + CLIENT_WAIT_MS;
    run.live(65_000);
    run.model.lock().close(node);
    run.until("the silence is paged", |_, model| {
        assert!(world_ms() < end_ms + 25_000, "the wait has no end");
        model.firing(SILENT) == JOBS.len()
    });
}

/// The only replica of a source partition is out of reach, so that the rules are blind.
pub(super) fn lose_a_partition(run: &mut Run, node: usize) {
    run.reassign(0, &[node]);
    run.await_moves();
    note(format_args!("node {node} is cut off"));
    run.world.isolate(node);
    let mut model = run.model.lock();
    model.explain(OF_LOST_BROKER);
    model.explain(&["RuleBlind", "PartitionsOffline", "JobStopped"]);
    JOBS.iter().for_each(|job| model.excuse(job, i64::MAX));
    drop(model);
    let end_ms = world_ms() + 60_000;
    run.until("the rules are blind", |_, model| {
        assert!(world_ms() < end_ms, "RuleBlind is not heard");
        model.firing("RuleBlind") == 2 * JOBS.len()
    });
    let mut model = run.model.lock();
    JOBS.iter().for_each(|job| model.excuse(job, world_ms()));
}

impl Run {
    /// The node that runs one of the jobs.
    fn node_of_job(&self, choice: usize) -> usize {
        let internal = format!("__aggregation-{}", JOBS[choice % JOBS.len()]);
        self.world.leading_node(&internal, 0).expect("the job runs")
    }

    fn reassign(&mut self, shop: usize, nodes: &[usize]) {
        note(format_args!("partition {shop} moves to nodes {nodes:?}"));
        let replicas = nodes.iter().map(|node| BrokerId(broker_id(*node)));
        let partition = ReassignablePartition::default()
            .with_partition_index(shop as i32)
            .with_replicas(Some(replicas.collect()));
        let topic = ReassignableTopic::default()
            .with_name(TopicName(text(SOURCE)))
            .with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
        self.operate(|mut client| async move {
            let answer = client.call(0, 0, &request).await.expect("an answer");
            let mut partitions = answer.responses.iter().flat_map(|it| &it.partitions);
            let is_accepted = answer.error_code == 0 && partitions.all(|it| it.error_code == 0);
            assert!(is_accepted, "{answer:?}");
        });
    }

    fn await_moves(&mut self) {
        self.until("the moves are complete", |world, _| {
            world.images_differ().is_none() && world.damaged().is_none()
        });
    }

    /// Limits the bytes per second with which replicas of the source catch up.
    fn throttle(&mut self, rate: &'static str) {
        self.operate(|mut client| async move {
            let replicas = "leader.replication.throttled.replicas";
            assert!(changes::set(&mut client, SOURCE, replicas, "*").await);
            for node in 0..NODES {
                let name = "leader.replication.throttled.rate";
                assert!(changes::set_of_broker(&mut client, node, name, rate).await);
            }
        });
    }
}
