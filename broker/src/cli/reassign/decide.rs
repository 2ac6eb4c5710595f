//! Derives a command's partition moves from the cluster state, or an error with a hint. No I/O or
//! clock.

use indicatif::HumanBytes;
use streamgauge_client::TopicPartition;
use streamgauge_cluster::controller::cordon::Assigned;
use streamgauge_replica::topics::METRICS_TOPIC;

use super::Options;
use super::admin::Quorum;
use super::cluster_state::ClusterState;
use super::plan::{self, Move, Obstacle};
use super::state::Task;

/// Plans the moves of the command. Those that copy data are ordered first.
pub(super) fn moves(cluster: &ClusterState, options: &Options) -> Result<Vec<Move>, String> {
    let brokers = cluster.plan_brokers(options.free_percent_min);
    let partitions = cluster.plan_partitions();
    let mut moves = match options.task {
        Task::Rebalance => {
            if let Some(id) = first_down(cluster, None) {
                return Err(format!(
                    "broker {id} is down. Start it, or remove it with {}",
                    Task::Remove(id)
                ));
            }
            plan::rebalance(&brokers, &partitions)
        }
        Task::Remove(id) => {
            if !brokers.iter().any(|it| it.id != id && it.takes_replicas()) {
                return Err(format!(
                    "no other broker can take over. {}",
                    more_brokers(cluster, id)
                ));
            }
            if let Some(partition) = leaderless(cluster, id) {
                return Err(format!(
                    "{partition} has no leader, so its replica on broker {id} cannot be replaced. \
                     Start its brokers. If they are lost, delete the topic or use `streamgauge \
                     recover`"
                ));
            }
            plan::remove(&brokers, &partitions, id, options.ignore_racks)
                .map_err(|obstacle| explain(&obstacle, cluster, id, options))?
        }
    };
    moves.sort_by_key(|it| !it.copies());
    Ok(moves)
}

/// Finds a leaderless partition with a replica on `broker`. Ignores the metrics topic if its only
/// replica is there, since the controller drops that topic when it unregisters the broker.
pub(super) fn leaderless(cluster: &ClusterState, broker: i32) -> Option<&TopicPartition> {
    let found = cluster.partitions.iter().find(|(id, it)| {
        let is_dropped = id.topic == METRICS_TOPIC && it.replicas == [broker];
        it.leader.is_none() && it.replicas.contains(&broker) && !is_dropped
    });
    found.map(|(id, _)| id)
}

fn explain(obstacle: &Obstacle, cluster: &ClusterState, id: i32, options: &Options) -> String {
    let more = more_brokers(cluster, id);
    match obstacle {
        Obstacle::Brokers(partition) => format!(
            "too few brokers would be left: each other available broker already has a replica of \
             {partition}. {more}, or lower the replication factor with kafka-reassign-partitions.sh"
        ),
        Obstacle::Witness(partition) => format!(
            "too few brokers would be left: {partition} has two replicas, and needs a third broker \
             as its witness. {more}"
        ),
        Obstacle::Racks(partition) => format!(
            "the replicas of {partition} would be spread worse over the racks. {more} in the rack \
             of broker {id} or in a new rack, or accept that with --ignore-racks"
        ),
        Obstacle::Space(partition, bytes) => format!(
            "no suitable broker has room for {partition} ({}) if {}% of each disk stays free. \
             {more}, free disk space, or lower --min-free-percent",
            HumanBytes(*bytes),
            options.free_percent_min
        ),
    }
}

fn more_brokers(cluster: &ClusterState, leaving: i32) -> String {
    match first_down(cluster, Some(leaving)) {
        Some(down) => format!("Start broker {down}, or add a broker"),
        None => "Add a broker".to_owned(),
    }
}

fn first_down(cluster: &ClusterState, except: Option<i32>) -> Option<i32> {
    let mut ids = cluster.brokers.keys().copied();
    ids.find(|id| !cluster.is_up(*id) && !cluster.is_cordoned(*id) && Some(*id) != except)
}

/// What to do with a leaving broker's vote in the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vote {
    None,
    PassTo(i32),
    Drop,
}

/// Decides the next quorum change for removing broker `leaving`. Keeps `wanted` voters if an
/// observer can take over, preferably in a rack without a voter. The error describes what to wait
/// for.
pub(super) fn vote(
    brokers: &[plan::Broker],
    quorum: &Quorum,
    leaving: i32,
    wanted: usize,
) -> Result<Vote, String> {
    if !quorum.voters.contains_key(&leaving) {
        return Ok(Vote::None);
    }
    let others = brokers.iter().filter(|it| it.id != leaving);
    let staying = Vec::from_iter(
        others
            .clone()
            .filter(|it| quorum.voters.contains_key(&it.id)),
    );
    let candidate = others
        .clone()
        .find(|it| !it.is_cordoned && !quorum.voters.contains_key(&it.id))
        .filter(|_| quorum.voters.len() <= wanted);
    let successor = others
        .filter(|it| it.takes_replicas() && quorum.observers.contains_key(&it.id))
        .min_by_key(|it| staying.iter().filter(|voter| voter.rack == it.rack).count())
        .filter(|_| quorum.voters.len() <= wanted);
    if let (None, Some(absent)) = (successor, candidate) {
        return Err(format!(
            "broker {} must take over the metadata vote, but is down or still starting. Start it. \
             If it is lost, cancel any unfinished removal and run {} first",
            absent.id,
            Task::Remove(absent.id)
        ));
    }
    let added = usize::from(successor.is_some());
    let voters = quorum.voters.len() - 1 + added;
    let up = staying.iter().filter(|it| it.is_up).count() + added;
    if up <= voters / 2 {
        return Err(format!(
            "without broker {leaving}, only {up} of {voters} metadata voters would be up. Start \
             the others, or add a broker"
        ));
    }
    Ok(successor.map_or(Vote::Drop, |it| Vote::PassTo(it.id)))
}

/// Describes what still depends on the broker, if anything. Replicas on a broker that is down are
/// ignored: on unregistration, the controller drops the metrics topic and refuses if there are
/// others.
pub(super) fn remains(assigned: &Assigned, id: i32, is_up: bool) -> Option<String> {
    let witnesses = assigned.witnesses + assigned.changing_witnesses;
    if assigned.is_drained() || (!is_up && witnesses == 0) {
        return None;
    }
    Some(if !assigned.cordoned {
        format!("broker {id} is not cordoned; run the command again")
    } else if is_up && assigned.replicas > 0 {
        format!(
            "waiting for other reassignments of {} replicas on broker {id}",
            assigned.replicas
        )
    } else if assigned.reassigning > 0 {
        format!(
            "waiting for other reassignments of {} partitions whose witness may be broker {id}. \
             Raise their throttle, or cancel them with kafka-reassign-partitions.sh",
            assigned.reassigning
        )
    } else {
        format!(
            "waiting for the witnesses of {witnesses} partitions to move, which needs both of \
             their brokers and a third one up and not cordoned"
        )
    })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// What becomes of the vote of broker 1, of three. A capital letter is the rack of a broker
    /// that is down.
    fn vote_of(racks: &str, voters: i32) -> Option<Vote> {
        let brokers = Vec::from_iter((1..).zip(racks.chars()).map(|(id, rack)| plan::Broker {
            id,
            rack: Some(rack.to_lowercase().to_string()),
            is_up: rack.is_lowercase(),
            ..plan::Broker::default()
        }));
        let members = brokers.iter().map(|it| (it.id, Uuid::nil()));
        let (voters, observers) = members.partition(|(id, _)| *id <= voters);
        vote(&brokers, &Quorum { voters, observers }, 1, 3).ok()
    }

    #[test]
    fn a_broker_that_is_down_waits_for_its_witnesses_and_names_the_cause() {
        let mut assigned = Assigned::default();
        (assigned.cordoned, assigned.replicas) = (true, 1);
        assert_eq!(remains(&assigned, 1, false), None);
        assert!(remains(&assigned, 1, true).unwrap().contains("1 replicas"));
        assigned.witnesses = 2;
        assert!(
            remains(&assigned, 1, false)
                .unwrap()
                .contains("witnesses of 2")
        );
        assigned.reassigning = 1;
        assert!(remains(&assigned, 1, false).unwrap().contains("throttle"));
    }

    #[test]
    fn a_vote_passes_once_to_a_running_broker_and_keeps_a_majority() {
        assert_eq!(vote_of("abcba", 3), Some(Vote::PassTo(5)));
        assert_eq!(vote_of("AbcbA", 3), Some(Vote::PassTo(4)));
        assert_eq!(vote_of("abcba", 4), Some(Vote::Drop), "it has been passed");
        assert_eq!(vote_of("abc", 3), Some(Vote::Drop));
        assert_eq!(vote_of("abC", 3), None);
        assert_eq!(vote_of("abcD", 3), None, "the observer may be restarting");
        assert_eq!(vote_of("abcdE", 4), Some(Vote::Drop));
    }
}
