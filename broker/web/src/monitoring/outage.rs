//! Reports what an outage affects: the cluster's majority, and the partitions of each topic. A
//! broker responds from its local state, since the others may be down.

use std::sync::Arc;

use serde::Serialize;
use streamgauge_node::services::Broker;
use streamgauge_process::blocking;

use super::listing::{Listed, Wanted};
use super::{Answer, ApiRequest, Problem, json};
use crate::availability::{Trouble, all_topics};

/// `GET /api/quorum`
pub(super) fn quorum(broker: &Broker) -> Result<Answer, Problem> {
    json(&serde_json::json!({ "has_majority": broker.node.reaches_majority() }))
}

#[derive(Debug, Serialize)]
struct TroubledTopic {
    name: String,
    is_internal: bool,
    offline: Vec<i32>,
    under_replicated: Vec<i32>,
}

#[derive(Debug, Serialize)]
struct TroubledPartitions {
    /// The total number of offline partitions. Both totals include topics omitted from the list.
    offline: usize,
    under_replicated: usize,
    #[serde(flatten)]
    topics: Listed<TroubledTopic>,
}

/// `GET /api/partitions?filter=&limit=`: the topics with offline or under-replicated partitions.
/// Topics with offline ones come first, and within each class user topics precede internal ones.
pub(super) async fn partitions(
    broker: &Arc<Broker>,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let (wanted, node) = (Wanted::of(request)?, Arc::clone(&broker.node));
    let listing = blocking::run(move || {
        let topics = all_topics(&node).into_iter().map(|topic| {
            let trouble = Trouble::of(&node, &topic);
            TroubledTopic {
                name: topic.name.clone(),
                is_internal: node.topics.is_internal(&topic.name),
                offline: trouble.offline,
                under_replicated: trouble.under_replicated,
            }
        });
        let mut topics =
            Vec::from_iter(topics.filter(|it| it.offline.len() + it.under_replicated.len() > 0));
        topics.sort_by_key(|it| (it.offline.is_empty(), it.is_internal));
        json(&TroubledPartitions {
            offline: topics.iter().map(|it| it.offline.len()).sum(),
            under_replicated: topics.iter().map(|it| it.under_replicated.len()).sum(),
            topics: wanted.take(topics, |it| &it.name),
        })
    });
    let listed = listing.await;
    listed.map_err(|error| Problem::unavailable(error.to_string()))?
}
