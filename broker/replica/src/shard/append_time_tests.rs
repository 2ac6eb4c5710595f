//! Append times in a partition with three replicas, whose leaders change and whose clocks are set
//! back.

use std::sync::Arc;

use streamgauge_config::{ConfigLoader, TimestampType, TopicConfig};
use streamgauge_protocol::batch::BatchBuilder;
use tokio::sync::oneshot;

use super::event::{Event, TimeBound, TimeBoundError};
use super::replica_tests::Trio;

type Answer = oneshot::Receiver<Result<TimeBound, TimeBoundError>>;

impl Trio {
    fn with_append_times() -> Trio {
        let mut trio = Trio::start(1);
        let defaults = ConfigLoader::new().finish("test").unwrap().topic_defaults;
        let config = Arc::new(TopicConfig {
            message_timestamp_type: TimestampType::LogAppendTime,
            ..defaults
        });
        for node in &mut trio.nodes {
            let event = Event::Configure {
                partition: node.id,
                config: Arc::clone(&config),
            };
            node.shard.handle(event, trio.now_ms);
        }
        trio
    }

    fn bound_time(&mut self, node: usize, wanted_ms: i64) -> Answer {
        let (reply, answer) = oneshot::channel();
        let event = Event::BoundTime {
            partition: self.nodes[node].id,
            wanted_ms,
            reply,
        };
        self.nodes[node].shard.handle(event, self.now_ms);
        self.run(0);
        answer
    }

    /// Appends a record, and returns its time.
    fn stamp(&mut self, node: usize) -> i64 {
        let batch = BatchBuilder::new().record(5, None, Some(b"value"));
        let mut answer = self.append_to(node, batch.build().unwrap(), |_| {});
        answer.try_recv().unwrap().unwrap().log_append_time_ms
    }

    /// Cuts off the leader, and waits until another one serves.
    fn depose(&mut self, leader: usize) -> usize {
        self.nodes[leader].is_cut_off = true;
        self.run(5_000);
        let mut others = (0..self.nodes.len()).filter(|node| *node != leader);
        let serves = |node: &usize| self.nodes[*node].view.is_serving();
        others.find(serves).expect("another leader")
    }
}

#[test]
fn a_later_leader_keeps_to_the_times_and_promises_of_the_last_one() {
    for promises in [false, true] {
        let mut trio = Trio::with_append_times();
        trio.now_ms = 1_000_000;
        assert_eq!(trio.stamp(0), 1_000_000);
        trio.now_ms = 999_000;
        assert_eq!(trio.stamp(0), 1_000_000, "the clock was set back");
        let mut least_ms = 1_000_000;
        if promises {
            trio.now_ms = 1_500_000;
            let bound = trio.bound_time(0, 1_499_999).try_recv().unwrap().unwrap();
            assert_eq!((bound.end_offset, bound.time_ms), (2, 1_499_999));
            least_ms = 1_500_000;
        }
        let leader = trio.depose(0);
        trio.now_ms = 800_000;
        assert_eq!(trio.stamp(leader), least_ms);
    }
}

#[test]
fn a_bound_that_is_known_is_not_logged_again() {
    let mut trio = Trio::with_append_times();
    let known = trio.bound_time(0, 5).try_recv().unwrap().unwrap();
    trio.now_ms += 1_000;
    trio.stamp(0);
    let again = trio.bound_time(0, known.time_ms).try_recv().unwrap();
    assert_eq!(again, Ok(known));
    let later = trio.bound_time(0, known.time_ms + 1).try_recv().unwrap();
    assert_eq!(later.unwrap().end_offset, 1);
}

#[test]
fn a_bound_is_forgotten_when_the_times_go_back_to_the_clock() {
    let mut trio = Trio::with_append_times();
    trio.now_ms = 10_000_000;
    let broken = trio.bound_time(0, 9_999_999).try_recv().unwrap().unwrap();
    assert_eq!(broken.time_ms, 9_999_999);
    trio.now_ms = 5_000_000;
    assert_eq!(trio.stamp(0), 5_000_000);
    let bound = trio.bound_time(0, 5_000_000).try_recv().unwrap().unwrap();
    assert_eq!((bound.end_offset, bound.time_ms), (1, 4_999_999));
}

#[test]
fn a_leader_that_was_deposed_without_knowing_it_promises_nothing() {
    let mut trio = Trio::with_append_times();
    trio.nodes[0].is_cut_off = true;
    let mut answer = trio.bound_time(0, 0);
    assert!(answer.try_recv().is_err(), "nobody else has heard of it");
    let leader = trio.depose(0);
    trio.stamp(leader);
    trio.nodes[0].is_cut_off = false;
    trio.run(3_000);
    assert_eq!(answer.try_recv(), Ok(Err(TimeBoundError::NotLeader)));
}

#[test]
fn a_topic_without_append_times_promises_nothing() {
    let mut trio = Trio::start(1);
    let mut answer = trio.bound_time(0, 0);
    assert_eq!(answer.try_recv(), Ok(Err(TimeBoundError::NoAppendTimes)));
}

#[test]
fn a_promise_outlasts_the_segment_that_holds_it() {
    // Broker 1 removes the segment itself. Broker 2 is away, and is told where to begin.
    for successor in [1, 2] {
        let mut trio = Trio::with_append_times();
        trio.nodes[2].is_cut_off = true;
        trio.stamp(0);
        trio.now_ms = 500_000;
        trio.bound_time(0, 499_999).try_recv().unwrap().unwrap();
        let partition = trio.nodes[0].id;
        let deletion = Event::DeleteRecords {
            partition,
            before_offset: -1,
            reply: oneshot::channel().0,
        };
        trio.nodes[0].shard.handle(deletion, trio.now_ms);
        trio.run(0);
        // Retention comes by.
        trio.now_ms = 1_000_000;
        trio.run(500);
        assert_eq!(trio.nodes[0].view.reader().size_in_bytes(), 0);
        trio.nodes[2].is_cut_off = false;
        trio.run(3_000);
        let to = Some(successor);
        trio.nodes[0]
            .shard
            .handle(Event::Transfer { partition, to }, trio.now_ms);
        trio.run(500);
        trio.now_ms = 100_000;
        assert_eq!(trio.stamp(successor as usize), 500_000, "{successor}");
    }
}
