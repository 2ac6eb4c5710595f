//! Chooses the replica that a consumer should read from (KIP-392), like Kafka's
//! `RackAwareReplicaSelector`.

use std::cmp::Reverse;

use streamgauge_replica::shard::view::PartitionView;

use crate::api::Context;

/// An in-sync replica and its rack.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    broker: i32,
    rack: Option<String>,
}

/// The preferred read replica for a consumer in `client_rack`: a follower that it can reach. `None`
/// if it may keep reading from this broker. Only the leader redirects consumers.
pub fn preferred(context: &Context, view: &PartitionView, client_rack: &str) -> Option<i32> {
    let broker = &context.broker;
    if !broker.node.config.selects_replicas_by_rack || client_rack.is_empty() || !view.is_serving()
    {
        return None;
    }
    let in_sync = view.in_sync();
    let candidates: Vec<Candidate> = in_sync
        .iter()
        .filter(|replica| broker.node.cluster.is_alive(**replica))
        .filter_map(|replica| broker.node.address_of(*replica, &context.peer.listener))
        .map(|known| Candidate {
            broker: known.node_id,
            rack: known.rack,
        })
        .collect();
    select(broker.node.id(), &candidates, client_rack)
}

fn select(leader: i32, candidates: &[Candidate], client_rack: &str) -> Option<i32> {
    let near = candidates
        .iter()
        .filter(|candidate| candidate.rack.as_deref() == Some(client_rack));
    // Prefer the leader if it is in the rack, else the lowest id, so all consumers get the same.
    let chosen = near.min_by_key(|near| (Reverse(near.broker == leader), near.broker))?;
    (chosen.broker != leader).then_some(chosen.broker)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(racks: &[&str]) -> Vec<Candidate> {
        (1..)
            .zip(racks)
            .map(|(broker, rack)| Candidate {
                broker,
                rack: (!rack.is_empty()).then(|| (*rack).to_owned()),
            })
            .collect()
    }

    #[test]
    fn a_replica_in_the_clients_rack_is_preferred_and_the_leader_above_all() {
        let racks = candidates(&["a", "b", "b"]);
        assert_eq!(select(1, &racks, "b"), Some(2));
        assert_eq!(select(3, &racks, "b"), None, "the leader is near enough");
        assert_eq!(select(2, &racks, "a"), Some(1));
        assert_eq!(select(1, &racks, "c"), None, "nobody is near");
        assert_eq!(select(1, &candidates(&["", ""]), "a"), None);
    }
}
