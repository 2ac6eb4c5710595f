//! The share coordinator: the states of the share-partitions that belong to one partition of
//! `__share_group_state`.
//!
//! Each record is the whole state of a share-partition, so compaction keeps exactly what is needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_coordinators::coordinator::machine::{Decision, DecisionOf, Entry, Machine, Token};
use streamgauge_coordinators::group::topics::TopicLookup;

use super::messages::{Fence, Operation, Record, Reply, Request, State};
use crate::snapshot::{NO_START_OFFSET, RunState, ShareKey, Snapshot};

/// How often the states of deleted topics are removed, and pending dead letters resumed.
pub const CLEANUP_INTERVAL_MS: i64 = 10_000;

pub struct ShareCoordinator {
    topics: Arc<dyn TopicLookup>,
    states: BTreeMap<ShareKey, State>,
    highest_state_epoch: i64,
    cleanup_at_ms: i64,
}

/// What an operation does to a state.
enum Change {
    None,
    Put(State),
    Remove,
}

impl ShareCoordinator {
    fn decide(&self, key: &ShareKey, operation: Operation, now_ms: i64) -> (Change, Reply) {
        // Base the epoch on the clock, so that it is not reused: compaction drops the epochs of
        // deleted states.
        let next_epoch = now_ms.max(self.highest_state_epoch + 1);
        let create = |metadata_offset, start_offset| {
            let state = State {
                state_epoch: next_epoch,
                metadata_offset,
                writer: Fence::NONE,
                version: 0,
                snapshot: Snapshot::at(start_offset),
            };
            (Change::Put(state), Reply::Done(next_epoch))
        };
        match (operation, self.states.get(key)) {
            (
                Operation::Reset { state_epoch, .. }
                | Operation::Delete { state_epoch }
                | Operation::Write { state_epoch, .. },
                Some(state),
            ) if state_epoch != state.state_epoch => {
                (Change::None, Reply::Fenced(state.state_epoch))
            }
            (
                Operation::Reset {
                    metadata_offset,
                    start_offset,
                    ..
                },
                _,
            ) => create(metadata_offset, start_offset),
            // `Delete` and `Initialize` write even if nothing changes, so that a deposed
            // coordinator cannot confirm them.
            (Operation::Delete { .. }, _) => (Change::Remove, Reply::Done(next_epoch)),
            (Operation::Initialize { .. }, Some(state)) => {
                (Change::Put(state.clone()), Reply::Done(state.state_epoch))
            }
            (Operation::Initialize { metadata_offset }, None) => {
                create(metadata_offset, NO_START_OFFSET)
            }
            (Operation::Invalidate { .. } | Operation::Resume, _) | (_, None) => {
                (Change::None, Reply::Missing)
            }
            (Operation::Read, Some(state)) => (Change::None, Reply::State(state.clone())),
            (Operation::Load(writer), Some(state)) => load(state, writer),
            (
                Operation::Write {
                    writer,
                    version,
                    snapshot,
                    ..
                },
                Some(state),
            ) => write(state, writer, version, snapshot),
        }
    }

    fn apply(&mut self, Record(key, state): Record) {
        match state {
            Some(state) => {
                self.highest_state_epoch = self.highest_state_epoch.max(state.state_epoch);
                self.states.insert(key, state);
            }
            None => drop(self.states.remove(&key)),
        }
    }

    fn append(&mut self, records: Vec<Record>) -> DecisionOf<Self> {
        for record in &records {
            self.apply(record.clone());
        }
        Decision {
            records,
            ..Decision::default()
        }
    }
}

fn load(state: &State, writer: Fence) -> (Change, Reply) {
    if writer < state.writer {
        return (Change::None, Reply::Fenced(state.state_epoch));
    }
    let mut loaded = state.clone();
    if writer > state.writer {
        (loaded.writer, loaded.version) = (writer, 0);
    }
    (Change::Put(loaded.clone()), Reply::State(loaded))
}

fn write(state: &State, writer: Fence, version: i64, snapshot: Snapshot) -> (Change, Reply) {
    if writer != state.writer {
        return (Change::None, Reply::Fenced(state.state_epoch));
    }
    let change = match version > state.version {
        true => Change::Put(State {
            version,
            snapshot,
            ..*state
        }),
        false => Change::None,
    };
    (change, Reply::Done(state.state_epoch))
}

impl Machine for ShareCoordinator {
    const NAME: &'static str = "share coordinator";
    type Settings = Arc<dyn TopicLookup>;
    type Request = Request;
    type Reply = Reply;
    type Record = Record;
    /// A share-partition with pending dead letters, which its leader is asked to load. A new leader
    /// would otherwise load it only for a fetch.
    type Effect = ShareKey;

    fn new(topics: Self::Settings, now_ms: i64) -> Self {
        Self {
            topics,
            states: BTreeMap::new(),
            highest_state_epoch: 0,
            cleanup_at_ms: now_ms + CLEANUP_INTERVAL_MS,
        }
    }

    fn replay(&mut self, entry: Entry<Record>, _now_ms: i64) {
        if let Entry::Record(record) = entry {
            self.apply(record);
        }
    }

    fn handle(&mut self, request: Request, token: Token, now_ms: i64) -> DecisionOf<Self> {
        let Request { key, operation } = request;
        let (change, reply) = self.decide(&key, operation, now_ms);
        let mut decision = self.append(match change {
            Change::None => Vec::new(),
            Change::Put(state) => vec![Record(key, Some(state))],
            Change::Remove => vec![Record(key, None)],
        });
        decision.replies.push((token, reply));
        decision
    }

    fn tick(&mut self, now_ms: i64) -> DecisionOf<Self> {
        if now_ms < self.cleanup_at_ms {
            return Decision::default();
        }
        self.cleanup_at_ms = now_ms + CLEANUP_INTERVAL_MS;
        // A lagging image also lacks new topics, so a topic counts as deleted only once the image
        // has reached the state's `metadata_offset`.
        let known_to = self.topics.version();
        let deleted = self.states.iter().filter(|(key, state)| {
            state.metadata_offset <= known_to
                && self.topics.topic_name(key.partition.topic_id).is_none()
        });
        let tombstones = deleted.map(|(key, _)| Record(key.clone(), None)).collect();
        let mut decision = self.append(tombstones);
        let is_archiving = |state: &State| {
            state
                .snapshot
                .runs
                .iter()
                .any(|it| matches!(it.state, RunState::Archiving(_)))
        };
        let archiving = self.states.iter().filter(|(_, state)| is_archiving(state));
        decision
            .effects
            .extend(archiving.map(|(key, _)| key.clone()));
        decision
    }

    fn next_deadline(&self) -> i64 {
        match self.states.is_empty() {
            true => i64::MAX,
            false => self.cleanup_at_ms,
        }
    }

    fn waits_for_loading(_request: &Request) -> bool {
        true
    }
}
