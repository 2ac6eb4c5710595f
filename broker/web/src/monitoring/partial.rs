//! Responses that combine parts from several brokers. Their field `silent` lists the brokers whose
//! part is missing, so that no client mistakes an outage for zero or for an empty list.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use streamgauge_node::services::Broker;

use super::{Answer, ApiRequest, Problem, Scope, ask_others, json};
use crate::availability::live_leader;

/// The ids of the brokers whose part of a response is missing.
pub(super) type Silent = BTreeSet<i32>;

/// Collects the other brokers' parts of a response. Also returns the brokers that failed or did not
/// respond. A request with `Scope::Broker` is not forwarded.
pub(super) async fn gather<T: DeserializeOwned>(
    broker: &Broker,
    request: &ApiRequest,
) -> (Vec<T>, Silent) {
    let (answers, silent) = match request.scope {
        Scope::Cluster => ask_others(broker, request).await,
        Scope::Broker => Default::default(),
    };
    let (mut parts, mut silent) = (Vec::new(), Silent::from_iter(silent));
    for (other, answer) in answers {
        match serde_json::from_slice(&answer.body) {
            Ok(part) if answer.status.is_success() => parts.push(part),
            _ => drop(silent.insert(other)),
        }
    }
    (parts, silent)
}

/// Returns the brokers whose absence leaves a partition of the topic without data. A silent broker
/// is not included once other brokers lead all its partitions.
pub(super) fn missing_for(broker: &Broker, topic: &str, silent: &Silent) -> Silent {
    let (node, mut missing) = (&broker.node, Silent::new());
    let Some(topic) = node.controller.read(|image| image.topic(topic).cloned()) else {
        return missing;
    };
    for (index, replicas) in (0..).zip(&topic.partitions) {
        let needed = match live_leader(node, &topic, index) {
            Some(led) => vec![led.leader],
            // During an election all replicas respond, but none reports the partition as leader.
            None if replicas.iter().all(|id| !silent.contains(id)) => {
                missing.extend(replicas);
                continue;
            }
            None => replicas.clone(),
        };
        missing.extend(needed.into_iter().filter(|id| silent.contains(id)));
    }
    missing
}

/// Returns the partitions of a topic (or just `only`) that a query can read, and the unreachable
/// brokers that hold the rest. A leaderless partition is readable if all its replicas are
/// reachable, since a query can wait for the election.
pub(super) fn readable_partitions(
    broker: &Broker,
    name: &str,
    only: Option<i64>,
) -> Result<(Vec<i32>, Silent), Problem> {
    let node = &broker.node;
    let topic = node.controller.read(|image| image.topic(name).cloned());
    let topic =
        topic.ok_or_else(|| Problem::not_found(format!("topic '{name}' does not exist")))?;
    let is_absent = |id: &&i32| **id != node.id() && !node.cluster.is_there(**id);
    let (mut readable, mut silent) = (Vec::new(), Silent::new());
    for (index, replicas) in (0..).zip(&topic.partitions) {
        if only.is_some_and(|only| only != i64::from(index)) {
            continue;
        }
        let absent = Vec::from_iter(replicas.iter().filter(is_absent));
        match absent.is_empty() || live_leader(node, &topic, index).is_some() {
            true => readable.push(index),
            false => silent.extend(absent),
        }
    }
    if readable.is_empty() && silent.is_empty() {
        return Err(Problem::not_found(format!(
            "topic '{name}' has no such partition"
        )));
    }
    Ok((readable, silent))
}

/// Responds with the fields of `value`, plus the field `silent`.
pub(super) fn partial(value: &impl Serialize, silent: &Silent) -> Result<Answer, Problem> {
    #[derive(Serialize)]
    struct Partial<'p, T> {
        #[serde(flatten)]
        value: &'p T,
        silent: &'p Silent,
    }
    json(&Partial { value, silent })
}
