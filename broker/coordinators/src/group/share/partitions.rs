//! The partitions for which a share group has state, and the changes to that state.
//!
//! ```text
//! a record marks partitions as pending -> a job changes their state in the store
//!   -> a record marks them as ready, or forgets them after a deletion
//! ```
//!
//! So at any failover, the group's log lists every partition that may have state. A group runs one
//! job at a time, because a delayed deletion could otherwise remove state that is in use again. For
//! the same reason, a coordinator that loads pending partitions waits until its predecessor's job
//! has timed out. A deletion still in flight after that is harmless: it carries the state epoch
//! that the job read before its deadline, and newer state has a different epoch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::members::ShareGroup;
use super::records::{Part, Topic, Topics};
use crate::coordinator::machine::Token;
use crate::group::consumer::{Partition, Refusal};
use crate::group::topics::Catalog;

/// The limit on a group's partitions, counting both subscribed ones and those with state.
pub const PARTITIONS_MAX: usize = 10_000;
/// How long a job may run. It includes the commit that precedes the job.
const JOB_TIME_MS_MAX: i64 = 10_000;
/// The time after which the coordinator treats a job without a result as ended.
pub const JOB_TIMEOUT_MS: i64 = 15_000;
/// The retry delay after a job that made no progress.
pub const RETRY_MS: i64 = 1_000;

/// A change to the state of one partition. Every change is safe to repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Creates the state unless it exists. The start offset follows `share.auto.offset.reset`.
    Initialize,
    /// Like `Initialize`, for a partition added to its topic after the group first used the topic.
    /// As in Kafka, it is read from the beginning.
    InitializeAdded,
    /// Replaces the state by one with this start offset.
    Reset(i64),
    Delete,
}

pub type Changes = BTreeMap<Partition, Change>;
/// The result of each change in a job. A missing partition has timed out.
/// UNKNOWN_TOPIC_OR_PARTITION means that the topic was deleted.
pub type Outcomes = BTreeMap<Partition, Result<(), ErrorCode>>;
/// The errors of failed changes, which may or may not have taken effect.
pub type Failures = BTreeMap<Partition, ErrorCode>;

/// A caller that waits for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    Offsets(Token),
    /// A DeleteGroups request: the group is removed once its state is deleted.
    Deletion(Token),
}

#[derive(Debug)]
struct Job {
    /// The job's start time, which also serves as its id.
    started_ms: i64,
    changes: Changes,
    waiter: Option<Waiter>,
}

#[derive(Debug, Default)]
pub struct KnownPartitions {
    pub topics: Topics,
    job: Option<Job>,
    /// When a deletion that has failed is tried again.
    retry_ms: Option<i64>,
    /// The changes of a job that has just started, for the coordinator to pass to the store.
    pub started: Option<Changes>,
    /// The waiter and failures of a job that has just ended, for the coordinator to reply with.
    pub ended: Option<(Waiter, Failures)>,
}

impl KnownPartitions {
    pub fn loaded(&mut self, now_ms: i64) {
        let has_pending = self.topics.values().any(|it| !it.pending.is_empty());
        self.job = has_pending.then(|| Job {
            started_ms: now_ms,
            changes: Changes::new(),
            waiter: None,
        });
    }

    pub fn is_busy(&self) -> bool {
        self.job.is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.topics.is_empty() && !self.is_busy()
    }

    pub fn next_deadline(&self) -> i64 {
        match &self.job {
            Some(job) => job.started_ms.saturating_add(JOB_TIMEOUT_MS),
            None => self.retry_ms.unwrap_or(i64::MAX),
        }
    }

    pub fn ready(&self, id: Uuid) -> impl Iterator<Item = Partition> {
        let indexes = self.topics.get(&id).into_iter().flat_map(|it| &it.ready);
        indexes.map(move |index| (id, *index))
    }

    /// Checks the partition limit for the `wanted` topics, the `present` ones and those with state
    /// together. Both arguments yield topic ids with partition counts. Never fails if `wanted` adds
    /// no new topic.
    pub fn check_room(
        &self,
        present: impl Iterator<Item = (Uuid, i32)>,
        wanted: impl Iterator<Item = (Uuid, i32)>,
    ) -> Result<(), Refusal> {
        let size = |(id, count): (Uuid, i32)| (id, usize::try_from(count).unwrap_or(0));
        let known = self.topics.iter();
        let known = known.map(|(id, it)| (*id, it.ready.len() + it.pending.len()));
        let mut counts = BTreeMap::from_iter(known);
        counts.extend(present.map(size));
        let topics_before = counts.len();
        counts.extend(wanted.map(size));
        if counts.len() == topics_before || counts.values().sum::<usize>() <= PARTITIONS_MAX {
            return Ok(());
        }
        let message = format!(
            "the share group would have more than {PARTITIONS_MAX} partitions; split it, or \
             delete the offsets of topics that it no longer reads"
        );
        Err(Refusal(ErrorCode::GroupMaxSizeReached, message))
    }

    fn initializations(&self, topics: impl Iterator<Item = (Uuid, i32)>) -> Changes {
        let mut changes = Changes::new();
        for (id, count) in topics {
            let known = self.topics.get(&id);
            let first_count = known.map_or(count, |it| it.first_count);
            let lacks =
                |index: &i32| known.is_none_or(|it| !it.is_deleting && !it.ready.contains(index));
            changes.extend(
                (0..count)
                    .filter(lacks)
                    .map(|index| match index < first_count {
                        true => ((id, index), Change::Initialize),
                        false => ((id, index), Change::InitializeAdded),
                    }),
            );
        }
        changes
    }

    fn deletions(&self, is_chosen: impl Fn(&Uuid, &Topic) -> bool) -> Changes {
        let mut changes = Changes::new();
        for (id, topic) in self.topics.iter().filter(|(id, it)| is_chosen(id, it)) {
            let indexes = topic.ready.union(&topic.pending);
            changes.extend(indexes.map(|index| ((*id, *index), Change::Delete)));
        }
        changes
    }
}

impl ShareGroup {
    /// Starts a job that initialises the missing state of `topics`, given as ids with partition
    /// counts. Does nothing while a job is running; the end of that job triggers another call.
    pub fn initialize(
        &mut self,
        topics: impl Iterator<Item = (Uuid, i32)>,
        catalog: &Catalog,
        now_ms: i64,
    ) {
        let changes = self.known.initializations(topics);
        if !changes.is_empty() && !self.known.is_busy() {
            self.start(changes, None, catalog, now_ms);
        }
    }

    /// Starts a job that sets the start offsets of these partitions. The group must be empty.
    pub fn reset(
        &mut self,
        offsets: BTreeMap<Partition, i64>,
        token: Token,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        self.check_idle()?;
        let mut topics = BTreeMap::new();
        for (id, index) in offsets.keys() {
            let count = catalog.by_id(*id).map_or(0, |(_, count)| count);
            if !(0..count).contains(index) {
                let message = "a topic or a partition does not exist".to_owned();
                return Err(Refusal(ErrorCode::UnknownTopicOrPartition, message));
            }
            if self.known.topics.get(id).is_some_and(|it| it.is_deleting) {
                return Err(busy());
            }
            topics.insert(*id, count);
        }
        self.known
            .check_room(std::iter::empty(), topics.into_iter())?;
        self.raise_epoch(now_ms);
        let changes = offsets.into_iter().map(|(at, it)| (at, Change::Reset(it)));
        let waiter = Waiter::Offsets(token);
        self.start(changes.collect(), Some(waiter), catalog, now_ms);
        Ok(())
    }

    /// Starts a job that deletes the state of `topics`, or of all topics if that is `None`.
    pub fn delete(
        &mut self,
        topics: Option<&BTreeSet<Uuid>>,
        waiter: Waiter,
        catalog: &Catalog,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        self.check_idle()?;
        let changes = self
            .known
            .deletions(|id, _| topics.is_none_or(|it| it.contains(id)));
        self.start(changes, Some(waiter), catalog, now_ms);
        Ok(())
    }

    fn check_idle(&self) -> Result<(), Refusal> {
        if !self.is_empty() {
            let message = "The group is not empty. Stop its members first.".to_owned();
            return Err(Refusal(ErrorCode::NonEmptyGroup, message));
        }
        match self.known.is_busy() {
            true => Err(busy()),
            false => Ok(()),
        }
    }

    fn start(&mut self, changes: Changes, waiter: Option<Waiter>, catalog: &Catalog, now_ms: i64) {
        let mut topics = self.known.topics.clone();
        for ((id, index), change) in &changes {
            let topic = match (topics.entry(*id), catalog.by_id(*id)) {
                (Entry::Occupied(known), _) => known.into_mut(),
                (Entry::Vacant(_), None) => continue,
                (Entry::Vacant(new), Some((name, first_count))) => new.insert(Topic {
                    name: name.to_owned(),
                    first_count,
                    ..Topic::default()
                }),
            };
            topic.ready.remove(index);
            topic.pending.insert(*index);
            topic.is_deleting = *change == Change::Delete;
        }
        // Write the record even if it is unchanged. The job starts only after the commit, so a
        // deposed coordinator cannot start it.
        self.write(Part::Topics(Some(topics)), now_ms);
        self.known.started = Some(changes.clone());
        self.known.job = Some(Job {
            started_ms: now_ms,
            changes,
            waiter,
        });
    }

    /// Applies the outcomes of the job that began at `started_ms`, unless it has timed out.
    pub fn finish(&mut self, started_ms: i64, outcomes: &Outcomes, now_ms: i64) {
        let Some(job) = self.known.job.take_if(|it| it.started_ms == started_ms) else {
            return;
        };
        let (mut topics, mut failures) = (self.known.topics.clone(), Failures::new());
        for (partition, change) in &job.changes {
            let outcome = outcomes.get(partition).copied();
            if let Err(error) = outcome.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable)) {
                failures.insert(*partition, error);
                // The job was based on a catalog from before the topic's deletion, so drop the
                // topic.
                if error == ErrorCode::UnknownTopicOrPartition {
                    topics.remove(&partition.0);
                }
            } else if let Some(topic) = topics.get_mut(&partition.0) {
                topic.pending.remove(&partition.1);
                if *change != Change::Delete {
                    topic.ready.insert(partition.1);
                }
            }
        }
        topics.retain(|_, it| !it.ready.is_empty() || !it.pending.is_empty());
        let retry_ms = now_ms.saturating_add(RETRY_MS);
        self.known.retry_ms = topics.values().any(|it| it.is_deleting).then_some(retry_ms);
        let has_progress = topics != self.known.topics;
        self.reassign_from(if has_progress { now_ms } else { retry_ms });
        if has_progress {
            self.write(Part::Topics(Some(topics)), now_ms);
        }
        // Complete a group deletion, unless a member has joined in the meantime.
        let is_deletion = matches!(job.waiter, Some(Waiter::Deletion(_)));
        if is_deletion && self.is_empty() && self.known.is_empty() {
            self.erase(now_ms);
        }
        self.known.ended = job.waiter.map(|waiter| (waiter, failures));
    }

    /// Ends a job that has timed out, or continues a deletion.
    pub fn resume_changes(&mut self, catalog: &Catalog, now_ms: i64) {
        if now_ms < self.known.next_deadline() {
            return;
        }
        match self.known.job.as_ref().map(|job| job.started_ms) {
            Some(started_ms) => self.finish(started_ms, &Outcomes::new(), now_ms),
            None => {
                let mut changes = self.known.deletions(|_, topic| topic.is_deleting);
                // Include the initialisations, which a deletion that keeps failing would starve.
                let subscribed = self.subscribers(catalog).into_keys();
                changes.extend(self.known.initializations(subscribed));
                self.start(changes, None, catalog, now_ms);
            }
        }
    }

    /// Forgets topics that are deleted. The store removes their state by itself.
    pub fn forget_topics(&mut self, ids: &BTreeSet<Uuid>, now_ms: i64) {
        if self.known.topics.keys().any(|id| ids.contains(id)) {
            let mut topics = self.known.topics.clone();
            topics.retain(|id, _| !ids.contains(id));
            self.write(Part::Topics(Some(topics)), now_ms);
        }
    }
}

/// The time that a job has left. It counts from the decision to start the job, not from the commit,
/// which this coordinator may see late. The decision always precedes the loading of a successor.
pub fn time_left(started_ms: i64, now_ms: i64) -> Duration {
    let left_ms = JOB_TIME_MS_MAX.saturating_sub(now_ms.saturating_sub(started_ms));
    Duration::from_millis(left_ms.max(0).unsigned_abs())
}

/// The refusal while an earlier change is in progress. Admin clients retry on its error code.
fn busy() -> Refusal {
    let message = "an earlier change to the group's state is still under way; retry";
    Refusal(ErrorCode::CoordinatorLoadInProgress, message.to_owned())
}
