//! The share coordinator's rules, and its formats.

use std::sync::Arc;

use streamgauge_coordinators::coordinator::batch;
use streamgauge_coordinators::coordinator::machine::Machine;
use streamgauge_coordinators::group::topics::TopicLookup;
use streamgauge_replica::shard::view::PartitionKey;
use uuid::Uuid;

use super::machine::{CLEANUP_INTERVAL_MS, ShareCoordinator};
use super::messages::{Fence, Operation, Record, Reply, Request};
use crate::snapshot::{Cause, NO_START_OFFSET, Run, RunState, ShareKey, Snapshot};

const NOW_MS: i64 = 1_000;
const LIVE_TOPIC: u128 = 1;
const METADATA_OFFSET: i64 = 50;

/// An image up to [`METADATA_OFFSET`] with one topic.
struct Topics;

impl TopicLookup for Topics {
    fn topic_id(&self, _: &str) -> Option<Uuid> {
        None
    }

    fn topic_name(&self, id: Uuid) -> Option<String> {
        (id.as_u128() == LIVE_TOPIC).then(|| "orders".to_owned())
    }

    fn partition_count(&self, _: &str) -> Option<i32> {
        None
    }

    fn version(&self) -> i64 {
        METADATA_OFFSET
    }
}

fn key(topic: u128) -> ShareKey {
    let topic_id = Uuid::from_u128(topic);
    ShareKey::new("workers", PartitionKey { topic_id, index: 3 })
}

/// Each request meets a new coordinator, which has only the log.
#[derive(Default)]
struct Log(Vec<Record>);

impl Log {
    fn coordinator(&self) -> ShareCoordinator {
        let mut coordinator = ShareCoordinator::new(Arc::new(Topics), NOW_MS);
        let batches = batch::encode(&self.0, NOW_MS, 1 << 20).unwrap();
        for entry in batch::decode::<Record>(batches.concat().into()).unwrap() {
            coordinator.replay(entry, NOW_MS);
        }
        coordinator
    }

    fn ask_for(&mut self, key: ShareKey, operation: Operation) -> Reply {
        let request = Request { key, operation };
        assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
        let mut decision = self.coordinator().handle(request, 7, NOW_MS);
        self.0.extend(decision.records);
        let (_, reply) = decision.replies.pop().unwrap();
        assert_eq!(Reply::decode(&reply.encode()).as_ref(), Ok(&reply));
        reply
    }

    fn ask(&mut self, operation: Operation) -> Reply {
        self.ask_for(key(LIVE_TOPIC), operation)
    }

    fn initialize(&mut self) -> i64 {
        match self.ask(Operation::Initialize { metadata_offset: 1 }) {
            Reply::Done(state_epoch) => state_epoch,
            other => panic!("{other:?}"),
        }
    }

    fn snapshot(&mut self) -> Option<Snapshot> {
        match self.ask(Operation::Read) {
            Reply::State(state) => Some(state.snapshot),
            _ => None,
        }
    }

    fn write(&mut self, state_epoch: i64, writer: Fence, version: i64, start: i64) -> Reply {
        self.ask(Operation::Write {
            state_epoch,
            writer,
            version,
            snapshot: snapshot(start),
        })
    }
}

fn fence(leader_epoch: i32, load: i64) -> Fence {
    Fence { leader_epoch, load }
}

fn snapshot(start_offset: i64) -> Snapshot {
    let runs = [
        (2, RunState::Available, 4),
        (1 << 40, RunState::Finished, 0),
        (1, RunState::Archiving(Cause::Rejected), 1),
        (300, RunState::Archiving(Cause::DeliveryLimit), i16::MAX),
    ];
    let runs = Vec::from(runs.map(|(length, state, deliveries)| Run {
        length,
        state,
        deliveries,
    }));
    Snapshot { start_offset, runs }
}

#[test]
fn only_an_initialized_state_loads_and_initializing_again_keeps_it() {
    let (mut log, writer) = (Log::default(), fence(0, 1));
    assert_eq!(log.ask(Operation::Load(writer)), Reply::Missing);
    let epoch = log.initialize();
    assert_eq!(log.snapshot(), Some(Snapshot::at(NO_START_OFFSET)));
    log.ask(Operation::Load(writer));
    assert_eq!(log.write(epoch, writer, 1, 10), Reply::Done(epoch));
    assert_eq!(log.initialize(), epoch);
    assert_eq!(log.snapshot(), Some(snapshot(10)));
    assert_eq!(snapshot(10).finished_count(), 1 << 40);
}

#[test]
fn a_later_load_fences_earlier_ones_and_late_requests_change_nothing() {
    for (old, new) in [(fence(4, 9), fence(5, 1)), (fence(4, 1), fence(4, 2))] {
        let mut log = Log::default();
        let epoch = log.initialize();
        log.ask(Operation::Load(old));
        log.write(epoch, old, 8, 10);
        log.ask(Operation::Load(new));
        assert_eq!(log.write(epoch, old, 9, 99), Reply::Fenced(epoch));
        assert_eq!(log.ask(Operation::Load(old)), Reply::Fenced(epoch));
        assert_eq!(log.write(epoch, new, 2, 20), Reply::Done(epoch));
        log.ask(Operation::Load(new));
        assert_eq!(log.write(epoch, new, 1, 15), Reply::Done(epoch));
        assert_eq!(log.snapshot(), Some(snapshot(20)));
    }
}

#[test]
fn a_reset_or_a_deletion_fences_the_writer_and_happens_once() {
    let (mut log, writer) = (Log::default(), fence(0, 1));
    let first = log.initialize();
    log.ask(Operation::Load(writer));
    let reset = Operation::Reset {
        state_epoch: first,
        metadata_offset: 1,
        start_offset: 5,
    };
    let second = first + 1;
    assert_eq!(log.ask(reset.clone()), Reply::Done(second));
    log.ask(Operation::Load(writer));
    assert_eq!(log.write(first, writer, 1, 99), Reply::Fenced(second));
    assert_eq!(log.snapshot(), Some(Snapshot::at(5)));
    assert_eq!(log.ask(reset), Reply::Fenced(second));

    let delete = |state_epoch| Operation::Delete { state_epoch };
    assert_eq!(log.ask(delete(first)), Reply::Fenced(second));
    assert_eq!(log.ask(delete(second)), Reply::Done(second + 1));
    assert_eq!(log.write(second, writer, 1, 99), Reply::Missing);
    let third = log.initialize();
    log.ask(Operation::Load(writer));
    assert_eq!(log.write(second, writer, 1, 99), Reply::Fenced(third));
}

#[test]
fn the_state_of_a_deleted_topic_goes_and_that_of_a_topic_not_yet_known_stays() {
    let mut log = Log::default();
    for (topic, metadata_offset) in [(LIVE_TOPIC, 1), (2, 1), (3, METADATA_OFFSET + 1)] {
        log.ask_for(key(topic), Operation::Initialize { metadata_offset });
    }
    let mut coordinator = log.coordinator();
    assert_eq!(coordinator.next_deadline(), NOW_MS + CLEANUP_INTERVAL_MS);
    let decision = coordinator.tick(NOW_MS + CLEANUP_INTERVAL_MS);
    assert_eq!(decision.records, [Record(key(2), None)]);
}

#[test]
fn a_request_that_is_cut_short_is_an_error() {
    let operation = Operation::Write {
        state_epoch: 1,
        writer: fence(2, 3),
        version: 4,
        snapshot: snapshot(5),
    };
    let key = key(LIVE_TOPIC);
    let bytes = Request { key, operation }.encode();
    assert!((0..bytes.len()).all(|length| Request::decode(&bytes[..length]).is_err()));
}
