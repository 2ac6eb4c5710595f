//! Tests that loss marks have the exact counts of their windows, through crashes and failovers.

use std::sync::Arc;

use serde_json::{Value, json};

use super::brokers::{Lives, runtime, seeds_with_quick};
use super::convergence::{FIRST_MS, SUMS, send, world};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::runs::Seed;
use crate::partitions::cluster::JobCluster;

#[test]
fn each_mark_has_the_counts_of_its_window() {
    for seed in seeds_with_quick(3) {
        let _seed = Seed(seed);
        let mut world = world(seed, (1, 1 + seed as usize % 3), SUMS, "");
        let cluster = Arc::clone(&world.cluster);
        cluster.delete("totals");
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&cluster), BROKERS, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let mut expected = Vec::new();
            for window in 0..6 {
                let (from, lost) = (FIRST_MS + window * 2_000, world.random.below(4).pow(3));
                let good = 100 + world.random.below(200);
                let event = |at| json!({ "t": from, "k": at % 7, "v": 1 });
                let mut events = Vec::from_iter((0..good).map(event));
                // Some have no time, and all have a record timestamp far from their window.
                events.splice(
                    1..1,
                    (0..lost).map(|at| match at % 2 {
                        0 => json!("no object"),
                        _ => json!({ "t": from, "k": at, "v": "text" }),
                    }),
                );
                for part in events.chunks(90) {
                    send(&cluster, 0, part);
                }
                let to = from + 1_000;
                let size = json!({ "lost": lost, "records": good + lost });
                let mark = json!({ "cause": "unreadable", "from": from, "to": to, "size": size });
                expected.extend((lost > 0).then_some(mark));
                lives.have_trouble(&mut world.random).await;
                (1..=BROKERS).for_each(|id| lives.start(id));
            }
            brokers.heal();
            let (topic_id, expected) = (
                cluster.topic("sums").unwrap().topic_id,
                Value::from(expected),
            );
            let marks = || json!(cluster.job_gaps(topic_id).incomplete());
            lives
                .wait_until(&format!("the marks {expected}"), |_| marks() == expected)
                .await;
        });
    }
}
