//! Responses that are made of parts from several brokers. Each names the brokers whose part is
//! missing in `silent`, so that no reader takes an outage for zero or for an empty list.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use streamgauge_node::services::Broker;

use super::{Answer, ApiRequest, Problem, Scope, ask_others, json};
use crate::availability::live_leader;

/// Broker ids.
pub(super) type Silent = BTreeSet<i32>;

/// The parts of the other brokers, and the brokers that gave none or an error. A broker that
/// answers for itself alone asks nobody.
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

/// The brokers for want of which a partition of the topic is missing. A silent broker is not among
/// them once others lead all its partitions.
pub(super) fn missing_for(broker: &Broker, topic: &str, silent: &Silent) -> Silent {
    let (node, mut missing) = (&broker.node, Silent::new());
    let Some(topic) = node.controller.read(|image| image.topic(topic).cloned()) else {
        return missing;
    };
    for (index, replicas) in (0..).zip(&topic.partitions) {
        let needed = match live_leader(node, &topic, index) {
            Some(led) => vec![led.leader],
            // All replicas answer during an election, but none has the partition's part.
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

/// The partitions of a topic, or the `only` one, that a query can read, and the brokers for want of
/// which it cannot read the others. It can wait for an election among live brokers.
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

/// Responds with the members of an object, and `silent`.
pub(super) fn partial(value: &impl Serialize, silent: &Silent) -> Result<Answer, Problem> {
    #[derive(Serialize)]
    struct Partial<'p, T> {
        #[serde(flatten)]
        value: &'p T,
        silent: &'p Silent,
    }
    json(&Partial { value, silent })
}
