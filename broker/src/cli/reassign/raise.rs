//! `topic alter --replication-factor`: starts the reassignments that add replicas.

use std::collections::BTreeMap;

use streamgauge_client::Client;
use streamgauge_common::message::with_help;

use super::super::error::CommandError;
use super::cluster_state::ClusterState;
use super::plan::{Broker, Partition, fits};
use super::{FREE_PERCENT_MIN, admin};

/// Raises the topic's replication factor. Returns the number of partitions that get more replicas.
pub(in crate::cli) async fn raise(
    client: &mut Client,
    topic: &str,
    factor: usize,
) -> Result<usize, CommandError> {
    client.describe_topic(topic).await?;
    let cluster = ClusterState::take(client).await?;
    let mut brokers = cluster.plan_brokers(FREE_PERCENT_MIN);
    let grown = plan(&mut brokers, cluster.plan_partitions(), topic, factor);
    let grown = grown.map_err(CommandError::Refused)?.into_iter();
    let targets = Vec::from_iter(grown.map(|it| (it.id, Some(it.replicas))));
    admin::reassign(client, &targets, true).await?;
    Ok(targets.len())
}

/// Chooses brokers for the new replicas: in another rack if possible, and then the broker with the
/// fewest replicas.
fn plan(
    brokers: &mut [Broker],
    mut partitions: Vec<Partition>,
    topic: &str,
    factor: usize,
) -> Result<Vec<Partition>, String> {
    let racks = BTreeMap::from_iter(brokers.iter().map(|it| (it.id, it.rack.clone())));
    let mut counts = BTreeMap::<i32, usize>::new();
    for id in partitions.iter().flat_map(|it| &it.replicas) {
        *counts.entry(*id).or_default() += 1;
    }
    partitions.retain(|it| it.id.topic == topic && it.replicas.len() != factor);
    for Partition {
        id,
        replicas,
        bytes,
        ..
    } in &mut partitions
    {
        if replicas.len() > factor {
            let cause = format!("{id} already has {} replicas", replicas.len());
            return Err(with_help(
                cause,
                "remove replicas with kafka-reassign-partitions.sh",
            ));
        }
        while replicas.len() < factor {
            let is_free = |it: &&mut Broker| {
                it.takes_replicas() && !replicas.contains(&it.id) && fits(*bytes, it.room)
            };
            let chosen = brokers.iter_mut().filter(is_free).min_by_key(|broker| {
                let beside = replicas
                    .iter()
                    .filter(|it| racks.get(it) == Some(&broker.rack));
                (beside.count(), counts.get(&broker.id).copied())
            });
            let Some(chosen) = chosen else {
                return Err(format!(
                    "{id} cannot have {factor} replicas: only {} running brokers have it or have \
                     room for it",
                    replicas.len()
                ));
            };
            chosen.room = chosen.room.saturating_sub(*bytes);
            *counts.entry(chosen.id).or_default() += 1;
            replicas.push(chosen.id);
        }
    }
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use streamgauge_client::TopicPartition;

    use super::*;

    fn planned(factor: usize, room: u64) -> Result<Vec<Vec<i32>>, String> {
        let mut brokers = [(1, "a"), (2, "a"), (3, "b"), (4, "b")].map(|(id, rack)| Broker {
            id,
            rack: Some(rack.to_owned()),
            is_up: true,
            is_cordoned: false,
            room,
        });
        let partition = |index| Partition {
            id: TopicPartition::new("t", index),
            replicas: vec![1],
            bytes: 1 << 30,
            is_fixed: false,
        };
        let grown = plan(&mut brokers, vec![partition(0), partition(1)], "t", factor)?;
        Ok(grown.into_iter().map(|it| it.replicas).collect())
    }

    #[test]
    fn new_replicas_go_to_other_racks_and_brokers_with_room() {
        assert_eq!(planned(2, u64::MAX).unwrap(), [[1, 3], [1, 4]]);
        assert!(planned(1, u64::MAX).unwrap().is_empty());
        assert!(planned(5, u64::MAX).unwrap_err().contains("only 4"));
        assert!(planned(3, 1 << 30).unwrap_err().starts_with("t-1"));
    }
}
