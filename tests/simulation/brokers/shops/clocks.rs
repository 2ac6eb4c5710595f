//! Wall clocks that are wrong for half a minute. Beside what the model checks:
//!
//! - No replica loses a record or a tombstone, and no silence is lost.
//! - `ClockSkewed` is heard while one clock is wrong, and resolves afterwards.
//! - After the correction, retention goes on, and a shop that closes is paged.

use streamgauge_alerting::matcher::Matcher;
use streamgauge_alerting::silence::Silence;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::messages::produce_request::PartitionProduceData;
use streamgauge_replica::shard::handle::PartitionHandle;

use super::model::Model;
use super::pipeline::{JOBS, SILENT, SOURCE};
use super::{NODES, Run};
use crate::alerts::note;
use crate::host::world_ms;
use crate::world::World;
use crate::{topics, windows};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 1_440 * MINUTE_MS;
const YEAR_MS: i64 = 365 * DAY_MS;
const WRONG_FOR_MS: i64 = 30_000;
const SKEWED: &str = "ClockSkewed";
/// A compacted topic that keeps its tombstones for a day.
const TABLE: &str = "table";
/// A topic that keeps its records for a second.
const BRIEF: &str = "brief";
/// A topic that ages by write times, and is written only while a clock is wrong.
const NEW: &str = "new";

pub(super) fn jump_five_minutes_ahead(run: &mut Run, node: usize) {
    jump(run, &[node], 5 * MINUTE_MS);
}

pub(super) fn jump_two_hours_back(run: &mut Run, node: usize) {
    jump(run, &[node], -120 * MINUTE_MS);
}

pub(super) fn jump_a_year_ahead(run: &mut Run, node: usize) {
    jump(run, &[node], YEAR_MS);
}

/// The brokers follow this jump and its correction, as a single broker does.
pub(super) fn jump_together(run: &mut Run, _: usize) {
    jump(run, &Vec::from_iter(0..NODES), 5 * MINUTE_MS);
}

pub(super) fn start_a_year_ahead(run: &mut Run, node: usize) {
    start_wrong(run, node, YEAR_MS);
}

pub(super) fn start_a_year_back(run: &mut Run, node: usize) {
    start_wrong(run, node, -YEAR_MS);
}

fn jump(run: &mut Run, nodes: &[usize], by_ms: i64) {
    run.prepare_clocks(nodes);
    run.set_clocks(nodes, by_ms);
    run.live(WRONG_FOR_MS);
    run.correct_clocks(nodes, by_ms);
    run.model.lock().close(nodes[0]);
    run.within(30_000, "the closed shop is paged", |_, model| {
        model.firing(SILENT) == JOBS.len()
    });
    run.check_recovery();
}

fn start_wrong(run: &mut Run, node: usize, by_ms: i64) {
    run.prepare_clocks(&[node]);
    run.world.take_down(node, 1_000);
    run.set_clocks(&[node], by_ms);
    run.live(WRONG_FOR_MS / 2);
    // Each broker begins as the leader of one partition of a new topic.
    run.operate(|mut client| async move {
        topics::ensure(
            &mut client,
            NEW,
            NODES as i32,
            &[("retention.clock", "write")],
        )
        .await;
    });
    run.write_tombstone(NEW);
    run.live(WRONG_FOR_MS / 2);
    for topic in [NEW, SOURCE] {
        for index in 0..NODES as i32 {
            let leader = run.world.leading_node(topic, index);
            assert_ne!(leader, Some(node), "a wrong clock leads {topic}-{index}");
        }
    }
    run.correct_clocks(&[node], by_ms);
    run.check_recovery();
    run.check_start(NEW);
}

/// The first partition of a topic, on each broker.
fn replicas(world: &World, topic: &str) -> Vec<PartitionHandle> {
    let brokers = world.brokers();
    Vec::from_iter(brokers.filter_map(|it| it.node.topics.by_name(topic)?.partition(0)))
}

impl Run {
    /// Stores what a wrong clock could delete.
    fn prepare_clocks(&mut self, nodes: &[usize]) {
        if nodes.len() == 1 {
            self.model.lock().explain(&[SKEWED]);
        }
        let brokers = Vec::from_iter(self.world.brokers());
        self.operate(|mut client| async move {
            let day = DAY_MS.to_string();
            let table = [("cleanup.policy", "compact"), ("delete.retention.ms", &day)];
            topics::ensure(&mut client, TABLE, 1, &table).await;
            topics::ensure(&mut client, BRIEF, 1, &[("retention.ms", "1000")]).await;
            let silence = Silence {
                matchers: vec![Matcher::parse("shop=other").expect("a matcher")],
                starts_at: world_ms(),
                ends_at: world_ms() + DAY_MS,
                by: String::new(),
                comment: String::new(),
            };
            for broker in brokers {
                if broker.notifier.silence(silence.clone()).await.is_ok() {
                    return;
                }
            }
            panic!("no broker takes the silence");
        });
        self.write_tombstone(TABLE);
        // Compaction notes when it has first seen the tombstone.
        self.live(5_000);
    }

    fn write_tombstone(&mut self, topic: &'static str) {
        let batch = BatchBuilder::new().record(world_ms(), Some(b"key"), None);
        let data = PartitionProduceData::default().with_records(batch.build().ok());
        self.operate(|mut client| async move { windows::send(&mut client, topic, data).await });
    }

    fn set_clocks(&mut self, nodes: &[usize], by_ms: i64) {
        note(format_args!(
            "the clocks of nodes {nodes:?} move by {by_ms} ms"
        ));
        for node in nodes {
            self.world.set_clock(*node, by_ms);
        }
    }

    fn correct_clocks(&mut self, nodes: &[usize], by_ms: i64) {
        self.check_nothing_is_deleted();
        let expected = usize::from(nodes.len() == 1);
        assert_eq!(self.model.lock().firing(SKEWED), expected, "{SKEWED}");
        self.set_clocks(nodes, -by_ms);
    }

    fn check_recovery(&mut self) {
        self.write_tombstone(BRIEF);
        self.within(20_000, "retention goes on", |world, _| {
            let replicas = replicas(world, BRIEF);
            replicas.iter().all(|it| it.view().log_start_offset() > 0)
        });
        self.within(45_000, "the alert on the clock resolves", |_, model| {
            model.firing(SKEWED) == 0
        });
        self.check_nothing_is_deleted();
        let brokers = Vec::from_iter(self.world.brokers());
        self.operate(|_| async move {
            for broker in brokers {
                if let Ok(silences) = broker.notifier.silences().await {
                    return assert_eq!(silences.len(), 1, "the silence is deleted");
                }
            }
            panic!("no broker lists the silences");
        });
    }

    fn check_nothing_is_deleted(&self) {
        for topic in JOBS.into_iter().chain([SOURCE]) {
            self.check_start(topic);
        }
        for replica in replicas(&self.world, TABLE) {
            let read = replica.view().reader().read(0, 1 << 20, 1, true);
            let bytes = read.expect("a log can be read").slices.concat();
            let has_key = bytes.windows(3).any(|it| it == b"key");
            assert!(has_key, "a tombstone is deleted");
        }
    }

    fn check_start(&self, topic: &str) {
        let replicas = replicas(&self.world, topic);
        let starts = Vec::from_iter(replicas.iter().map(|it| it.view().log_start_offset()));
        assert_eq!(starts, [0; NODES], "records of {topic} are deleted");
    }

    fn within(&mut self, time_ms: i64, what: &str, is_so: impl Fn(&World, &Model) -> bool) {
        let end_ms = world_ms() + time_ms;
        self.until(what, |world, model| {
            assert!(world_ms() < end_ms, "it is not so in time that {what}");
            is_so(world, model)
        });
    }
}
