//! Sets the shards' replication quotas for lagging replicas (KIP-73), from the brokers' dynamic
//! settings and the current leaders. Also sets the minimum catch-up rate for backlogs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_config::{
    CATCH_UP_RATE_MIN, FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE, TopicConfig, dynamic_long,
};
use streamgauge_process::clock;
use streamgauge_replica::replication::throttle::Rates;

use super::node::Node;

/// How often the quotas are recomputed from the current leaders while any follower is throttled.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the replication quotas up to date until the broker stops.
pub async fn follow(node: Arc<Node>) {
    let mut metadata = node.controller.changes();
    loop {
        metadata.borrow_and_update();
        let rate_min = node
            .controller
            .read(|image| dynamic_long(image, node.id(), CATCH_UP_RATE_MIN))
            .unwrap_or(node.config.catch_up_rate_min);
        node.cluster.backlogs.set_rate_min(rate_min.unsigned_abs());
        let rates = rates(&node);
        node.cluster.quotas.set_rates(&rates, clock::now_ms());
        let shares = !rates.followers.is_empty();
        tokio::select! {
            biased;
            () = node.stopping() => return,
            changed = metadata.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = tokio::time::sleep(LOOK_INTERVAL), if shares => {}
        }
    }
}

fn rates(node: &Node) -> Rates {
    let own = node.id();
    let (leader, followers) = node.controller.read(|image| {
        let rate = |id, name| dynamic_long(image, id, name).filter(|rate| *rate < i64::MAX);
        let followers = image.broker_ids().into_iter().filter_map(|id| {
            let rate = rate(id, FOLLOWER_THROTTLED_RATE).filter(|_| id != own)?;
            Some((id, rate))
        });
        let followers: BTreeMap<i32, i64> = followers.collect();
        (rate(own, LEADER_THROTTLED_RATE), followers)
    });
    let mut senders: BTreeMap<i32, BTreeSet<i32>> = BTreeMap::new();
    if !followers.is_empty() {
        for topic in node.topics.all() {
            note_senders(node, topic.topic_id, &topic.config(), &mut senders);
        }
    }
    let followers = followers.into_iter().map(|(id, rate)| {
        let mut others = senders.remove(&id).unwrap_or_default();
        // Always count this broker as a sender, since it may start sending at any time.
        others.insert(own);
        let share = rate / i64::try_from(others.len()).unwrap_or(i64::MAX);
        (id, share.max(1))
    });
    Rates {
        leader,
        followers: followers.collect(),
    }
}

/// For each follower with a throttled and lagging replica of the topic, adds the leaders that send
/// to it to `senders`.
fn note_senders(
    node: &Node,
    topic_id: uuid::Uuid,
    config: &TopicConfig,
    senders: &mut BTreeMap<i32, BTreeSet<i32>>,
) {
    let topic = node
        .controller
        .read(|image| image.topic_by_id(topic_id).cloned());
    let Some(topic) = topic else {
        return;
    };
    for (index, replicas) in (0..).zip(&topic.partitions) {
        let throttled = replicas
            .iter()
            .filter(|id| config.follower_throttled.contains(index, **id));
        for id in throttled {
            if let Some(leadership) = node.leadership(topic_id, index)
                && !leadership.in_sync.contains(id)
            {
                senders.entry(*id).or_default().insert(leadership.leader);
            }
        }
    }
}
