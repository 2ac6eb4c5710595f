//! The remaining copies of one Raft group, and how one of them becomes its only voter.
//!
//! Ordinary membership changes are appended to the chosen log in a new term, so replicas that are
//! added later learn the membership in the usual way. The new membership is also written directly
//! to the saved state of every remaining replica, as a snapshot would do, so that no other replica
//! can be elected under the old one.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use streamgauge_protocol::batch::StampedBatch;
use streamgauge_replica::replication::log_storage::InternalKind;
use streamgauge_replica::replication::witness::Testimony;
use streamgauge_replica::replication::{broker_id, membership, raft_id, witness_id};
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_storage::disk::real::RealDisk;
use streamgauge_storage::hard_state::SavedState;
use streamgauge_storage::log::{Entry, Log, LogConfig, LogStart};
use streamgauge_storage::{RaftIndex, StorageError, Term};
use uuid::Uuid;

use super::survivor::Survivor;
use super::{Fate, RecoverError, refused};

/// How far a recovery raises the Raft term. The lost brokers may have reached later terms, and
/// clients ignore a leader whose epoch is below one that they have seen.
const SKIPPED_TERMS: u64 = 1_000;
const STUBS_AT_ONCE_MAX: usize = 4096;

pub struct Group {
    /// The name of the partition's directories.
    pub name: String,
    key: PartitionKey,
    /// The usable copies, the best one first.
    copies: Vec<Replica>,
    /// For each remaining broker: its Raft id as a witness, and its saved witness state.
    testimonies: Vec<(u64, Testimony)>,
    has_unusable: bool,
    now_ms: i64,
}

pub struct Replica {
    pub broker: i32,
    pub log: Log,
    state: SavedState,
    /// The membership changes in the log that `state` does not include.
    changes: Vec<ConfChangeV2>,
}

impl Group {
    pub fn open(
        survivors: &[Survivor],
        topic: &str,
        topic_id: Uuid,
        index: i32,
        now_ms: i64,
    ) -> Result<Self, RecoverError> {
        let mut group = Self {
            name: format!("{topic}-{index}"),
            key: PartitionKey { topic_id, index },
            copies: Vec::new(),
            testimonies: Vec::new(),
            has_unusable: false,
            now_ms,
        };
        for survivor in survivors {
            let testimony = survivor.testimony(group.key);
            group.testimonies.push((witness_id(survivor.id), testimony));
            match group.open_copy(survivor) {
                Ok(copy) => group.copies.extend(copy),
                Err(
                    error @ (RecoverError::Storage(StorageError::Corrupt(_))
                    | RecoverError::Refused(_)),
                ) => {
                    let (partition, broker) = (&group.name, survivor.id);
                    tracing::warn!(partition, broker, %error, "a copy cannot be used");
                    group.has_unusable = true;
                }
                Err(error) => return Err(error),
            }
        }
        rank(&mut group.copies);
        group.check_remote_logs(survivors)?;
        Ok(group)
    }

    /// Fails if a replica's remote log state is newer than the best remaining log, as it can be
    /// after a Raft snapshot. That replica would serve lost records at offsets that new records
    /// reuse.
    fn check_remote_logs(&self, survivors: &[Survivor]) -> Result<(), RecoverError> {
        let last = self.copies.first().map_or(0, |it| it.log.last_index().0);
        for survivor in survivors {
            let path = survivor.path(&self.name);
            let topic_id = streamgauge_process::ids::to_base64(self.key.topic_id);
            // Ignore an unreadable state, since a corrupt replica is replaced anyway.
            if let Ok(Some(remote)) = Log::saved_remote(&RealDisk, &path)
                && remote.revision > last
                && !self.copies.is_empty()
                && Log::topic_id(&RealDisk, &path)? == Some(topic_id)
            {
                return Err(refused(format!(
                    "{} knows of records in the remote store that no usable copy reaches; move \
                     that directory out of the data directory, and run this command again",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn open_copy(&self, survivor: &Survivor) -> Result<Option<Replica>, RecoverError> {
        let (path, state) = (survivor.path(&self.name), survivor.state(self.key));
        let topic_id = streamgauge_process::ids::to_base64(self.key.topic_id);
        if state.is_some_and(SavedState::has_progress) {
            Log::expect(&RealDisk, &path, &topic_id)?;
        }
        if state.is_some_and(was_removed) || Log::topic_id(&RealDisk, &path)? != Some(topic_id) {
            return Ok(None);
        }
        for unrestored in &survivor.unrestored {
            unrestored.restore(&RealDisk, &path)?;
        }
        let (log, report) =
            Log::open(Arc::new(RealDisk), &path, LogConfig::default(), self.now_ms)?;
        if let Some(damage) = report.corruption {
            return Err(StorageError::Corrupt(damage).into());
        }
        let end = log.next_offset();
        if log
            .recover_producers(end, self.now_ms)?
            .committed_end_offset()
            > end
        {
            return Err(refused("the replica had begun anew, and had not caught up"));
        }
        Replica::new(survivor.id, log, state.cloned().unwrap_or_default()).map(Some)
    }

    pub fn best(&self) -> Result<&Replica, RecoverError> {
        let none = || refused(format!("no usable copy of {} is left", self.name));
        self.copies.first().ok_or_else(none)
    }

    /// Returns the outcome that a recovery has for this group. `assigned` has the Raft ids of the
    /// voters according to the metadata.
    pub fn fate(&self, assigned: &[u64]) -> Fate {
        let Some(best) = self.copies.first() else {
            return if self.has_unusable {
                Fate::Unusable
            } else {
                Fate::Emptied
            };
        };
        let voters = &best.state.voters;
        let is_steady = best.changes.is_empty()
            && best.state.voters_outgoing.is_empty()
            && voters.len() == assigned.len();
        let left = self.copies.iter().filter(|copy| {
            voters.contains(&raft_id(copy.broker)) && copy.state.settled >= copy.state.joins_after
        });
        // Count the witnesses that would vote for the best copy, since it has all that they
        // acknowledged.
        let (index, term) = best.last();
        let vouching = self
            .testimonies
            .iter()
            .filter(|(id, testimony)| voters.contains(id) && testimony.last <= (term, index));
        Fate::Restored {
            from: best.broker,
            end_offset: best.log.next_offset(),
            // If half of the voters remain, every majority that committed a record includes one.
            is_complete: is_steady && 2 * (left.count() + vouching.count()) >= voters.len(),
        }
    }

    /// Creates an empty replica on `broker`, for a group that has no copy left.
    pub fn create_on(&mut self, survivors: &[Survivor], broker: i32) -> Result<(), RecoverError> {
        for survivor in survivors.iter().filter(|survivor| survivor.id == broker) {
            let path = survivor.path(&self.name);
            if path.exists() {
                // These are leftovers of a deleted topic or of a removed replica.
                Log::remove(&RealDisk, &path)?;
            }
            let (start, topic_id) = (
                LogStart::of_new_partition(),
                streamgauge_process::ids::to_base64(self.key.topic_id),
            );
            let log = Log::create(
                Arc::new(RealDisk),
                &path,
                LogConfig::default(),
                start,
                &topic_id,
                self.now_ms,
            )?;
            self.copies
                .push(Replica::new(broker, log, SavedState::default())?);
        }
        Ok(())
    }

    /// Makes the best copy the only voter, and appends `batches` to it. `epoch` and `members` are
    /// the epoch and the brokers of the last known assignment. Returns the epoch that the next
    /// assignment must exceed.
    pub fn force(
        &mut self,
        survivors: &mut [Survivor],
        initial_voters: &[u64],
        members: &[i32],
        epoch: u64,
        batches: Vec<Bytes>,
    ) -> Result<u64, RecoverError> {
        let (key, best) = (self.key, self.best()?);
        let states = survivors.iter().filter_map(|survivor| survivor.state(key));
        let (mut term, mut epoch) = (best.last().1.0, epoch.max(best.state.settled));
        for state in states {
            term = term.max(state.term);
            epoch = epoch.max(state.settled).max(state.joins_after);
        }
        for (_, testimony) in &self.testimonies {
            term = term.max(testimony.term);
        }
        let (term, chosen) = (Term(term + SKIPPED_TERMS), best.broker);
        let entries = best.last_entries(initial_voters, term, epoch, batches)?;
        let log = &mut self.copies[0].log;
        log.append(&entries, self.now_ms)?;
        log.sync_ticket().map_or(Ok(()), |ticket| ticket.run())?;
        for survivor in survivors {
            let old = survivor.state(key);
            let takes_part = old.map_or(members.contains(&survivor.id), |old| !was_removed(old));
            if !takes_part && survivor.id != chosen {
                continue;
            }
            let old = old.cloned().unwrap_or_default();
            let mut state = SavedState {
                term: term.0,
                vote: raft_id(chosen),
                commit: old.commit,
                conf_index: log.last_index().0,
                voters: vec![raft_id(chosen)],
                settled: old.settled,
                joins_after: old.joins_after,
                ..SavedState::default()
            };
            if survivor.id == chosen {
                // Raise the epochs, so that earlier assignments that arrive later cannot remove
                // this copy.
                (state.settled, state.joins_after) = (epoch, epoch);
            }
            survivor.save(key, state)?;
        }
        Ok(epoch)
    }

    /// Closes the logs cleanly, so that the brokers need not scan them at startup.
    pub fn close(mut self) -> Result<(), StorageError> {
        self.copies.iter_mut().try_for_each(|copy| copy.log.close())
    }
}

fn was_removed(state: &SavedState) -> bool {
    state.voters.is_empty()
}

/// Sorts copies, best first. Those that hold the latest entry known to be committed come first,
/// since without a majority a later term does not prove that. Ties are broken by last term and last
/// index, as in a Raft election.
fn rank(copies: &mut [Replica]) {
    let (index, term) = copies
        .iter()
        .map(Replica::committed)
        .max()
        .unwrap_or_default();
    copies.sort_by_key(|copy| {
        let (last_index, last_term) = copy.last();
        Reverse((copy.log.term(index) == Ok(term), last_term, last_index))
    });
}

impl Replica {
    fn new(broker: i32, log: Log, state: SavedState) -> Result<Self, RecoverError> {
        let mut copy = Self {
            broker,
            log,
            state,
            changes: Vec::new(),
        };
        let (first, end) = (copy.committed().0.next().0, copy.log.last_index().next().0);
        for from in (first..end).step_by(STUBS_AT_ONCE_MAX) {
            let to = end.min(from + STUBS_AT_ONCE_MAX as u64);
            for stub in copy.log.entry_stubs(RaftIndex(from), RaftIndex(to))? {
                let Some((kind, payload)) = stub.internal else {
                    continue;
                };
                match (InternalKind::from_byte(kind), payload.first_chunk()) {
                    (Some(InternalKind::ConfChange), _) if stub.index.0 > copy.state.conf_index => {
                        copy.changes
                            .push(ConfChangeV2::parse_from_bytes(&payload).map_err(refused)?);
                    }
                    (Some(InternalKind::Settled), Some(epoch)) => {
                        copy.state.settled = copy.state.settled.max(u64::from_be_bytes(*epoch));
                    }
                    _ => {}
                }
            }
        }
        Ok(copy)
    }

    pub fn voters(&self) -> Vec<i32> {
        self.state.voters.iter().copied().map(broker_id).collect()
    }

    fn last(&self) -> (RaftIndex, Term) {
        let index = self.log.last_index();
        (index, self.log.term(index).unwrap_or_default())
    }

    fn committed(&self) -> (RaftIndex, Term) {
        let index =
            RaftIndex(self.state.commit).clamp(self.log.start().index, self.log.last_index());
        (index, self.log.term(index).unwrap_or_default())
    }

    /// The entries that a recovery appends to this copy.
    fn last_entries(
        &self,
        initial_voters: &[u64],
        term: Term,
        epoch: u64,
        batches: Vec<Bytes>,
    ) -> Result<Vec<Entry>, RecoverError> {
        let (mut offset, leader_epoch) = (self.log.next_offset(), term.leader_epoch());
        let internal = |kind: InternalKind, payload: &[u8]| {
            StampedBatch::internal(kind as u8, payload, offset, leader_epoch)
        };
        let mut frames = Vec::new();
        for change in self.changes_to_be_alone(initial_voters) {
            let payload = membership::encode(&change).map_err(refused)?;
            frames.push(internal(InternalKind::ConfChange, &payload));
        }
        frames.push(internal(InternalKind::Settled, &epoch.to_be_bytes()));
        for batch in batches {
            let batch = StampedBatch::stamp(batch, offset, leader_epoch).map_err(refused)?;
            offset = batch.header().next_offset();
            frames.push(batch);
        }
        let indexes = (self.log.last_index().next().0..).map(RaftIndex);
        Ok(indexes
            .zip(frames)
            .map(|(index, batch)| Entry { index, term, batch })
            .collect())
    }

    /// Returns the membership changes that make this replica the only member, starting from the
    /// membership at the log's end. Raft ignores the removal of a non-member.
    fn changes_to_be_alone(&self, initial_voters: &[u64]) -> Vec<ConfChangeV2> {
        let (own, state) = (raft_id(self.broker), &self.state);
        let mut others: BTreeSet<u64> = initial_voters.iter().copied().collect();
        others.extend(
            [&state.voters, &state.voters_outgoing, &state.learners]
                .into_iter()
                .flatten(),
        );
        let singles = self.changes.iter().flat_map(ConfChangeV2::get_changes);
        others.extend(singles.map(|single| single.node_id));
        others.remove(&own);
        let is_joint = match self.changes.last() {
            Some(last) => last.enter_joint().is_some(),
            None => !state.voters_outgoing.is_empty(),
        };
        // If the group is in joint consensus, exit it first with an empty change.
        let mut changes = Vec::from_iter(is_joint.then(ConfChangeV2::default));
        changes.push(change(ConfChangeType::AddNode, own));
        changes.extend(
            others
                .into_iter()
                .map(|id| change(ConfChangeType::RemoveNode, id)),
        );
        changes
    }
}

fn change(change_type: ConfChangeType, node_id: u64) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    change.mut_changes().push(ConfChangeSingle {
        change_type,
        node_id,
        ..ConfChangeSingle::default()
    });
    change
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::ConfState;
    use raft::storage::MemStorage;
    use streamgauge_storage::disk::sim::SimDisk;

    use super::*;
    use streamgauge_replica::replication::membership::{Step, Target, next_step};

    /// A copy with one entry for each term, of which the first `committed` are known to be.
    fn copy(broker: i32, terms: &[u64], committed: u64) -> Replica {
        let (disk, start) = (Arc::new(SimDisk::new()), LogStart::of_new_partition());
        let mut log =
            Log::create(disk, "/t-0".as_ref(), LogConfig::default(), start, "", 0).unwrap();
        for term in terms.iter().copied().map(Term) {
            let batch = StampedBatch::internal(0, &[], 0, term.leader_epoch());
            let index = log.last_index().next();
            log.append(&[Entry { index, term, batch }], 0).unwrap();
        }
        let state = SavedState {
            commit: start.index.0 + committed,
            ..SavedState::default()
        };
        Replica::new(broker, log, state).unwrap()
    }

    #[test]
    fn known_commits_count_before_terms_and_terms_before_length() {
        let best = |mut copies: [Replica; 2]| {
            rank(&mut copies);
            copies[0].broker
        };
        assert_eq!(best([copy(1, &[1], 1), copy(2, &[1, 1], 0)]), 2);
        assert_eq!(best([copy(1, &[1, 1, 1], 1), copy(2, &[1, 2], 1)]), 2);
        assert_eq!(best([copy(1, &[1, 3], 1), copy(2, &[1, 2], 2)]), 2);
    }

    #[test]
    fn any_replica_is_left_alone_at_any_step_of_a_move() {
        let target = Target {
            epoch: 1,
            voters: vec![1, 4, 5],
            learners: Vec::new(),
        };
        for (broker, steps) in (0..5).flat_map(|broker| (0..5).map(move |steps| (broker, steps))) {
            let mut conf = ConfState::from((vec![1, 2, 3], vec![]));
            let storage = MemStorage::new_with_conf_state(conf.clone());
            let logger = slog::Logger::root(slog::Discard, slog::o!());
            let mut later = raft::RawNode::new(&raft::Config::new(9), storage, &logger).unwrap();
            let mut copy = copy(broker, &[], 0);
            for _ in 0..steps {
                let Some(Step::Change(change)) = next_step(1, &conf, 0, &target, |_| true) else {
                    panic!("the move has four changes");
                };
                conf = later.apply_conf_change(&change).unwrap();
                copy.changes.push(change);
            }
            for change in copy.changes_to_be_alone(&[1, 2, 3]) {
                conf = later.apply_conf_change(&change).unwrap();
            }
            assert_eq!(conf, ConfState::from((vec![raft_id(broker)], vec![])));
        }
    }
}
