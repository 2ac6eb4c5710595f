//! The record of what an unfinished command has changed. It is saved in the cluster-wide dynamic
//! configs before each change, so that a later run can continue or undo those changes, and
//! distinguish them from other people's.
//!
//! A separate config identifies the process that owns the state. That process writes it only once,
//! so it cannot overwrite a takeover or a cancellation, and detects either in its next read of the
//! cluster state.

use std::fmt;

use serde::{Deserialize, Serialize};
use streamgauge_client::{Client, ClientError, TopicPartition};
use streamgauge_config::{CORDONED_BROKERS, REASSIGNMENT_OWNER, REASSIGNMENT_STATE};

use super::super::error::CommandError;
use super::admin::{self, Edit, Edits, Resource};
use super::cluster_state::ClusterState;
use super::throttle::{self, RATES};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Task {
    Remove(i32),
    Rebalance,
}

impl fmt::Display for Task {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Task::Remove(id) => write!(formatter, "`streamgauge broker remove {id}`"),
            Task::Rebalance => formatter.write_str("`streamgauge broker rebalance`"),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub task: Task,
    /// The number of metadata voters at the start.
    pub voters: usize,
    /// The throttle rate in bytes per second.
    pub throttle: Option<u64>,
    /// For each of [`RATES`], whether the command has set it.
    pub owns_rates: [bool; 2],
    /// The moves in progress, at most `--max-moves`.
    pub moves: Vec<Started>,
}

/// A reassignment that has been started, or is about to be.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Started {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    /// The elements that the command adds to the topic's two lists of throttled replicas.
    pub throttled: Option<[Vec<String>; 2]>,
}

impl Started {
    pub fn id(&self) -> TopicPartition {
        TopicPartition::new(&self.topic, self.partition)
    }

    pub fn is_moving(&self, cluster: &ClusterState) -> bool {
        cluster.moving_to(&self.id(), &self.to).is_some()
    }

    /// Whether the partition is being reassigned to another target.
    pub fn is_retargeted(&self, cluster: &ClusterState) -> bool {
        let now = cluster.partitions.get(&self.id());
        now.is_some_and(|it| it.reassignment.is_some()) && !self.is_moving(cluster)
    }
}

impl State {
    pub fn new(task: Task, voters: usize) -> State {
        State {
            task,
            voters,
            throttle: None,
            owns_rates: [false; 2],
            moves: Vec::new(),
        }
    }

    pub fn load(cluster: &ClusterState) -> Result<Option<State>, CommandError> {
        let text = cluster.defaults.get(REASSIGNMENT_STATE);
        let state = text.map(|text| serde_json::from_str(text)).transpose();
        state.map_err(|error| {
            CommandError::Refused(format!(
                "the brokers' default {REASSIGNMENT_STATE} cannot be read: {error}. Use the \
                 version of streamgauge that wrote it, or delete it with kafka-configs.sh"
            ))
        })
    }

    /// Whether the cluster-wide rate at index `side` of [`RATES`] still has the value that this
    /// command set.
    pub fn owns_rate(&self, cluster: &ClusterState, side: usize) -> bool {
        let own = self.throttle.map(|rate| rate.to_string());
        self.owns_rates[side] && cluster.defaults.get(RATES[side]) == own.as_ref()
    }

    /// Returns the config edits that make `owner` the process that runs the command, and set
    /// `throttle` if given.
    pub fn claim(&mut self, cluster: &ClusterState, owner: &str, throttle: Option<u64>) -> Edits {
        let mut edits = vec![(REASSIGNMENT_OWNER, Edit::Set(owner.to_owned()))];
        if let Some(rate) = throttle {
            for (side, name) in RATES.into_iter().enumerate() {
                let is_free = !cluster.defaults.contains_key(name) || self.owns_rate(cluster, side);
                self.owns_rates[side] = is_free;
                edits.extend(is_free.then(|| (name, Edit::Set(rate.to_string()))));
            }
            self.throttle = Some(rate);
        }
        if let Task::Remove(id) = self.task {
            edits.push((CORDONED_BROKERS, Edit::Append(id.to_string())));
        }
        edits.push(self.edit());
        edits
    }

    pub fn edit(&self) -> (&'static str, Edit) {
        // Strings and numbers cannot fail to serialize.
        let text = serde_json::to_string(self).unwrap_or_default();
        (REASSIGNMENT_STATE, Edit::Set(text))
    }

    /// Cancels the command's reassignments, and removes its throttles and its state.
    pub async fn release(
        &self,
        client: &mut Client,
        cluster: &ClusterState,
    ) -> Result<(), ClientError> {
        revert(client, cluster, &self.moves).await?;
        let rates = (0..2).filter(|side| self.owns_rate(cluster, *side));
        let names = rates.map(|side| RATES[side]);
        let names = names.chain([REASSIGNMENT_OWNER, REASSIGNMENT_STATE]);
        let edits = Vec::from_iter(names.map(|name| (name, Edit::Delete)));
        admin::alter(client, Resource::Defaults, edits).await
    }
}

/// Cancels any of `moves` that are in progress, and removes the throttles of all of them.
pub(super) async fn revert(
    client: &mut Client,
    cluster: &ClusterState,
    moves: &[Started],
) -> Result<(), ClientError> {
    let moving = moves.iter().filter(|it| it.is_moving(cluster));
    admin::reassign(
        client,
        &Vec::from_iter(moving.map(|it| (it.id(), None))),
        false,
    )
    .await?;
    throttle::lift(client, cluster, moves).await
}

pub(super) async fn uncordon(
    client: &mut Client,
    cluster: &ClusterState,
    id: i32,
) -> Result<(), ClientError> {
    match throttle::without(cluster.defaults.get(CORDONED_BROKERS), &[id.to_string()]) {
        Some(edit) => {
            admin::alter(client, Resource::Defaults, vec![(CORDONED_BROKERS, edit)]).await
        }
        None => Ok(()),
    }
}
