//! Executes a removal or a rebalance. Each step reads the cluster state and does what is due, so a
//! step that fails halfway can be repeated, by this process or by another.

use std::collections::{BTreeSet, VecDeque};

use streamgauge_client::{Client, ClientError, TopicPartition};
use streamgauge_cluster::controller::cordon::Assigned;
use streamgauge_config::REASSIGNMENT_OWNER;
use streamgauge_protocol::error::ErrorCode;

use super::super::ask::{call_with, parse};
use super::super::error::CommandError;
use super::admin::{self, Resource};
use super::cluster_state::ClusterState;
use super::decide::{self, Vote};
use super::output::{Outcome, Status};
use super::plan::{self, Move};
use super::state::{self, Started, State, Task};
use super::{Options, throttle};

/// A rebalance stops after this many plans have run without interference, since partition sizes
/// keep changing.
const PLANS_MAX: usize = 3;
const ELECTION_ROUNDS_MAX: usize = 8;
/// The maximum number of preferred leader changes in one request.
const REORDERS_MAX: usize = 500;

pub(super) enum Step {
    Working(Status),
    /// No plan is currently possible, for this reason.
    Blocked(String),
    /// Another process has cancelled the command or taken it over.
    Disowned(&'static str),
    Done(Outcome, ClusterState),
}

pub(super) struct Mover<'a> {
    client: &'a mut Client,
    options: &'a Options,
    owner: String,
    state: State,
    /// Whether the stored state or the topics' throttles may differ from `state`.
    is_dirty: bool,
    is_releasing: bool,
    queue: VecDeque<Move>,
    plans: usize,
    election_rounds: usize,
    /// The moves that this process has seen complete.
    pub done: Vec<Move>,
    /// Notes to print for the operator at the end.
    pub notes: BTreeSet<String>,
}

impl<'a> Mover<'a> {
    pub fn new(
        client: &'a mut Client,
        options: &'a Options,
        owner: String,
        state: State,
        moves: Vec<Move>,
    ) -> Mover<'a> {
        Mover {
            client,
            options,
            owner,
            is_dirty: !state.moves.is_empty(),
            is_releasing: false,
            state,
            queue: moves.into(),
            plans: 1,
            election_rounds: 0,
            done: Vec::new(),
            notes: BTreeSet::new(),
        }
    }

    pub async fn step(&mut self) -> Result<Step, CommandError> {
        let cluster = ClusterState::take(self.client).await?;
        let stored = State::load(&cluster)?.map_or_else(Vec::new, |it| it.moves);
        match cluster.defaults.get(REASSIGNMENT_OWNER) {
            Some(owner) if *owner == self.owner => {
                // Adopt unknown stored moves: the previous owner may have started them after the
                // takeover.
                let unknown = |it: &Started| self.state.moves.iter().all(|own| own.id() != it.id());
                let adopted = stored
                    .into_iter()
                    .filter(|it| unknown(it) && it.is_moving(&cluster));
                let mut adopted = Vec::from_iter(adopted);
                self.state.moves.append(&mut adopted);
            }
            Some(_) => {
                // Another process has taken over, and may have overwritten the state of this one's
                // last step. Revert the moves that the stored state lacks.
                let moves = &mut self.state.moves;
                moves.retain(|own| stored.iter().all(|it| it.id() != own.id()));
                state::revert(self.client, &cluster, moves).await?;
                return Ok(Step::Disowned("has been taken over by another process"));
            }
            // This process has released the state, and the response was lost.
            None if self.is_releasing => {}
            None => {
                // The command was cancelled. Release again, since the last step may have started
                // moves that the cancellation missed.
                self.state.release(self.client, &cluster).await?;
                return Ok(Step::Disowned("has been ended by another process"));
            }
        }
        self.collect(&cluster).await?;
        if self.queue.is_empty() && self.state.moves.is_empty() {
            if self.options.task != Task::Rebalance || self.plans < PLANS_MAX {
                match decide::moves(&cluster, self.options) {
                    Ok(moves) => self.queue = moves.into(),
                    Err(reason) => return Ok(Step::Blocked(reason)),
                }
            }
            if self.queue.is_empty() {
                return self.finish(cluster).await;
            }
            self.plans += 1;
        }
        self.start(&cluster).await?;
        Ok(Step::Working(self.status(&cluster)))
    }

    /// Removes the moves that have ended, successfully or not, from the state, and lifts their
    /// throttles.
    async fn collect(&mut self, cluster: &ClusterState) -> Result<(), ClientError> {
        let all = self.state.moves.iter().cloned();
        let (moving, ended): (Vec<_>, Vec<_>) = all.partition(|it| it.is_moving(cluster));
        throttle::lift(self.client, cluster, &ended).await?;
        self.state.moves = moving;
        for it in ended {
            if it.throttled.is_some() && it.is_retargeted(cluster) {
                self.notes.insert(format!(
                    "Somebody else has reassigned {}, so its throttled replicas stay listed. \
                     kafka-reassign-partitions.sh --verify removes them.",
                    it.id()
                ));
            }
            self.is_dirty = true;
            match cluster.partitions.get(&it.id()) {
                Some(now) if now.replicas == it.to => self.done.push(as_move(&it, cluster)),
                _ => self.plans = 0,
            }
        }
        Ok(())
    }

    /// Starts queued moves up to the limit. Drops those that are no longer possible; the next plan
    /// replaces them.
    async fn start(&mut self, cluster: &ClusterState) -> Result<(), ClientError> {
        let mut brokers = cluster.plan_brokers(self.options.free_percent_min);
        let (mut targets, mut reorders) = (Vec::new(), Vec::new());
        while self.state.moves.len() < self.options.moves_max
            && reorders.len() < REORDERS_MAX
            && let Some(next) = self.queue.pop_front()
        {
            if !admit(&next, cluster, &mut brokers) {
                self.plans = 0;
                continue;
            }
            targets.push((next.partition.clone(), Some(next.to.clone())));
            if !next.copies() {
                reorders.push(next);
                continue;
            }
            self.is_dirty = true;
            self.state.moves.push(Started {
                topic: next.partition.topic,
                partition: next.partition.partition,
                from: next.from,
                to: next.to,
                throttled: None,
            });
        }
        if self.is_dirty {
            if self.state.throttle.is_some() {
                throttle::choose(self.client, &mut self.state.moves).await?;
            }
            admin::alter(self.client, Resource::Defaults, vec![self.state.edit()]).await?;
            throttle::impose(self.client, &self.state.moves).await?;
            self.is_dirty = false;
        }
        if !targets.is_empty() {
            admin::reassign(self.client, &targets, false).await?;
        }
        self.done.append(&mut reorders);
        Ok(())
    }

    async fn finish(&mut self, cluster: ClusterState) -> Result<Step, CommandError> {
        let misled = self.misled(&cluster);
        let waiting = if !misled.is_empty() && self.election_rounds < ELECTION_ROUNDS_MAX {
            self.election_rounds += 1;
            admin::elect(self.client, &misled).await?;
            Some("electing the preferred leaders".to_owned())
        } else if let Task::Remove(id) = self.options.task {
            self.retire(&cluster, id).await?
        } else {
            None
        };
        if let Some(note) = waiting {
            let note = Some(note);
            return Ok(Step::Working(Status {
                note,
                ..self.status(&cluster)
            }));
        }
        let outcome = match self.options.task {
            Task::Rebalance => Outcome::Balanced,
            Task::Remove(id) if cluster.brokers.contains_key(&id) => Outcome::Drained,
            Task::Remove(id) => {
                // Confirm that the broker is unregistered: DescribeCluster omits brokers that lack
                // the client's listener.
                let target = assignment_path(id);
                let answer = self.client.ask_monitoring("GET", &target, None).await?;
                if answer.status != 404 {
                    return Ok(Step::Blocked(format!(
                        "broker {id} is not listed on this listener, but may still be registered. \
                         Use a --bootstrap-server on a listener that all brokers have"
                    )));
                }
                state::uncordon(self.client, &cluster, id).await?;
                Outcome::Removed
            }
        };
        if self.options.task != Task::Rebalance {
            let now = admin::quorum(self.client).await?.voters.len();
            if now < self.state.voters {
                self.notes.insert(format!(
                    "The metadata quorum now has {now} voters instead of {}. Add a voter with \
                     kafka-metadata-quorum.sh.",
                    self.state.voters
                ));
            }
        }
        self.is_releasing = true;
        self.state.release(self.client, &cluster).await?;
        Ok(Step::Done(outcome, cluster))
    }

    /// The partitions that need a preferred leader election: all in a rebalance, otherwise only
    /// moved ones.
    fn misled(&self, cluster: &ClusterState) -> Vec<TopicPartition> {
        let moved = BTreeSet::from_iter(self.done.iter().map(|it| &it.partition));
        let own = |id: &&TopicPartition| self.options.task == Task::Rebalance || moved.contains(id);
        cluster.misled().filter(own).cloned().collect()
    }

    /// Takes the next step to move the broker's quorum vote, and to unregister the broker if it is
    /// down. Returns what is being waited for, or `None` when done.
    async fn retire(
        &mut self,
        cluster: &ClusterState,
        id: i32,
    ) -> Result<Option<String>, CommandError> {
        if !cluster.brokers.contains_key(&id) {
            return Ok(None);
        }
        let quorum = admin::quorum(self.client).await?;
        let brokers = cluster.plan_brokers(0);
        let (note, result) = match decide::vote(&brokers, &quorum, id, self.state.voters) {
            Err(reason) => return Ok(Some(reason)),
            Ok(Vote::PassTo(next)) => {
                let directory = quorum.observers.get(&next).copied().unwrap_or_default();
                let added = admin::add_voter(self.client, next, directory).await;
                (format!("making broker {next} a voter"), added)
            }
            Ok(Vote::Drop) => {
                let directory = quorum.voters.get(&id).copied().unwrap_or_default();
                let removed = admin::remove_voter(self.client, id, directory).await;
                (format!("removing the vote of broker {id}"), removed)
            }
            Ok(Vote::None) => {
                let body = call_with(self.client, "GET", &assignment_path(id), None).await?;
                let assigned: Assigned = parse(&body)?;
                let remains = decide::remains(&assigned, id, cluster.is_up(id));
                if remains.is_some() || cluster.is_up(id) {
                    return Ok(remains);
                }
                let unregistered = admin::unregister(self.client, id).await;
                (format!("unregistering broker {id}"), unregistered)
            }
        };
        // These errors are not fatal: the request is a duplicate, or the broker still has replicas.
        let too_late_or_early = [
            ErrorCode::DuplicateVoter,
            ErrorCode::VoterNotFound,
            ErrorCode::BrokerIdNotRegistered,
            ErrorCode::InvalidRequest,
        ];
        match result {
            Ok(()) => Ok(Some(note)),
            Err(error)
                if error
                    .code()
                    .is_some_and(|it| too_late_or_early.contains(&it)) =>
            {
                Ok(Some(error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn status(&self, cluster: &ClusterState) -> Status {
        let started = Vec::from_iter(self.state.moves.iter().map(|it| as_move(it, cluster)));
        let all = || self.done.iter().chain(&started).chain(&self.queue);
        let lacking = started.iter().flat_map(|it| {
            it.adding()
                .map(move |broker| cluster.lacking_bytes(&it.partition, broker))
        });
        Status {
            moves_done: self.done.len(),
            moves: all().count(),
            bytes: all().map(Move::copied_bytes).sum(),
            bytes_left: lacking
                .chain(self.queue.iter().map(Move::copied_bytes))
                .sum(),
            note: started.iter().find_map(|it| hindrance(it, cluster)),
        }
    }
}

/// The API path for what is assigned to a broker. Unlike Kafka's APIs, it covers witnesses, and
/// replicas that a cancelled reassignment has yet to remove.
fn assignment_path(id: i32) -> String {
    format!("/api/brokers/{id}/assignment")
}

fn as_move(started: &Started, cluster: &ClusterState) -> Move {
    let partition = started.id();
    Move {
        bytes: cluster.partitions.get(&partition).map_or(0, |it| it.bytes),
        partition,
        from: started.from.clone(),
        to: started.to.clone(),
    }
}

/// Whether a planned move is still possible. If so, reserves disk space on its new brokers.
fn admit(next: &Move, cluster: &ClusterState, brokers: &mut [plan::Broker]) -> bool {
    let Some(now) = cluster.partitions.get(&next.partition) else {
        return false;
    };
    let takes = |it: &plan::Broker| it.takes_replicas() && plan::fits(now.bytes, it.room);
    let is_possible = now.reassignment.is_none()
        && now.replicas == next.from
        && next
            .adding()
            .all(|id| brokers.iter().any(|it| it.id == id && takes(it)));
    for broker in brokers.iter_mut() {
        if is_possible && next.adding().any(|id| id == broker.id) {
            broker.room = broker.room.saturating_sub(now.bytes);
        }
    }
    is_possible
}

fn hindrance(started: &Move, cluster: &ClusterState) -> Option<String> {
    let id = &started.partition;
    if cluster.partitions.get(id)?.leader.is_none() {
        return Some(format!("{id} has no leader"));
    }
    let down = started.to.iter().find(|broker| !cluster.is_up(**broker))?;
    Some(format!("broker {down}, a target of {id}, is down"))
}
