//! The controller collects the end offsets of a save point from the replicas, round by round.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use streamgauge_cluster::cluster::node::Node;

use super::messages::{Key, PARTITIONS_MAX, Position, Request, try_ask};
use super::order::{FIRST_ROUND, LAST_ROUND, Order, OrderedTopic};
use super::point::Keeping;

#[derive(Debug, Clone, Copy)]
pub struct Noted {
    pub leader: i32,
    pub position: Position,
    /// See [`super::messages::Task`].
    pub needs_proof: bool,
    pub checkpoints_to: Option<i64>,
}

/// A partition whose end offset is requested in a round.
struct Wanted<'a> {
    topic: &'a OrderedTopic,
    key: Key,
    replicas: &'a [i32],
}

/// Collects the end offsets of all partitions, round by round. Fails if a change between rounds,
/// such as a new leader or a starting job, could make them inconsistent.
pub async fn note(
    node: &Node,
    order: &Order,
    attempt: u64,
) -> Result<BTreeMap<Key, Noted>, String> {
    let (mut all, mut silent) = (BTreeMap::<Key, Noted>::new(), BTreeSet::new());
    for round in rounds(order).into_values() {
        let mut positions = ask_replicas(node, &round, attempt, &mut silent).await?;
        for Wanted {
            topic,
            key,
            replicas,
        } in round
        {
            let failure = |what| format!("partition {}-{} {what}", topic.topic.name, key.1);
            let positions = positions.remove(&key).unwrap_or_default();
            let mut noted =
                of_leader(&positions, replicas.len()).ok_or_else(|| failure("has no leader"))?;
            if let Some(first) = all.get(&key) {
                let (before, now) = (first.position, noted.position);
                if before.leader_epoch != now.leader_epoch {
                    return Err(failure("has changed its leader"));
                }
                if topic.must_stand_still && before.end_offset != now.end_offset {
                    return Err(failure("is written by a change or a reset of its job"));
                }
                noted.checkpoints_to = topic.is_job_state.then_some(before.end_offset);
            }
            all.insert(key, noted);
        }
    }
    // Fail if a job's internal topic has records, but lacked its start mark (the first record of
    // partition 0) in the first round. Like a checkpoint, the mark depends on outputs.
    let lacks_mark = |key: &Key| {
        all.get(&Key(key.0, 0))
            .is_some_and(|it| it.checkpoints_to == Some(0))
    };
    match all
        .iter()
        .any(|(key, it)| it.position.end_offset > 0 && lacks_mark(key))
    {
        true => Err("a job is starting".to_owned()),
        false => Ok(all),
    }
}

fn rounds(order: &Order) -> BTreeMap<usize, Vec<Wanted<'_>>> {
    let mut rounds: BTreeMap<usize, Vec<Wanted<'_>>> = BTreeMap::new();
    for topic in &order.topics {
        let again = topic.is_job_state.then_some(FIRST_ROUND);
        let again = again.or(topic.must_stand_still.then_some(LAST_ROUND));
        for (index, (own, replicas)) in (0..).zip(topic.rounds.iter().zip(&topic.topic.partitions))
        {
            let key = Key(topic.topic.topic_id, index);
            for round in again.into_iter().chain([*own]) {
                rounds.entry(round).or_default().push(Wanted {
                    topic,
                    key,
                    replicas,
                });
            }
        }
    }
    rounds
}

/// Requests the position of every replica, and returns the responses with their broker ids. Skips
/// the brokers in `silent`, and adds those that do not respond to it.
async fn ask_replicas(
    node: &Node,
    round: &[Wanted<'_>],
    attempt: u64,
    silent: &mut BTreeSet<i32>,
) -> Result<BTreeMap<Key, Vec<(i32, Position)>>, String> {
    let mut positions: BTreeMap<Key, Vec<(i32, Position)>> = BTreeMap::new();
    for chunk in round.chunks(PARTITIONS_MAX) {
        let mut brokers = BTreeSet::from_iter(chunk.iter().flat_map(|it| it.replicas).copied());
        brokers.retain(|id| !silent.contains(id) && node.cluster.is_there(*id));
        let partitions: Vec<(Key, Keeping)> =
            chunk.iter().map(|it| (it.key, it.topic.keeping)).collect();
        let request = Request::Note {
            attempt,
            partitions,
        };
        let asking = Vec::from_iter(
            brokers
                .iter()
                .map(|id| try_ask::<Vec<Option<Position>>>(node, *id, &request)),
        );
        for (response, broker) in join_all(asking).await.into_iter().zip(brokers) {
            let Some(response) = response else {
                silent.insert(broker);
                continue;
            };
            for (wanted, position) in chunk.iter().zip(response?) {
                let position = position.filter(|_| wanted.replicas.contains(&broker));
                positions
                    .entry(wanted.key)
                    .or_default()
                    .extend(position.map(|it| (broker, it)));
            }
        }
    }
    Ok(positions)
}

/// Returns the leader's position, or `None` if no replica leads the highest epoch. A deposed leader
/// lacks committed records, and is ruled out only if all replicas have responded.
fn of_leader(positions: &[(i32, Position)], replicas: usize) -> Option<Noted> {
    let &(leader, position) = positions
        .iter()
        .max_by_key(|(_, it)| (it.leader_epoch, it.is_leader))?;
    position.is_leader.then_some(Noted {
        leader,
        position,
        needs_proof: positions.len() < replicas,
        checkpoints_to: None,
    })
}
