//! ElectLeaders, versions 0 to 2 (KIP-183, KIP-460).
//!
//! A partition's leader transfers leadership to the preferred replica, the first in its replica
//! list, if that replica is in sync. The response is sent when the preferred replica leads, or with
//! PREFERRED_LEADER_NOT_AVAILABLE after `timeout_ms`. A request without a partition list applies to
//! all partitions, and its response omits those that need no election. Unclean elections are never
//! held, since a leader needs a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::leaders::Leadership;
use streamgauge_cluster::controller::image::Topic;
use streamgauge_node::services::Broker;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_security::{Operation, Resource};
use tokio::time::Instant;

use super::Context;
use super::kafka::elect_leaders_request::TopicPartitions;
use super::kafka::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use super::kafka::{ElectLeadersRequest, ElectLeadersResponse};
use super::metadata::topic_name;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// The interval for polling whether a leader has changed.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// The retry interval for a leadership transfer, which Raft abandons after an election timeout.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// The next step for one partition.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    /// Leadership must be transferred from broker `from` to broker `to`.
    Transfer {
        from: i32,
        to: i32,
    },
    Refused(ErrorCode, &'static str),
}

/// A partition whose election is under way.
struct Election {
    key: PartitionKey,
    to: i32,
    topic: Arc<str>,
}

pub async fn handle(context: Context, request: ElectLeadersRequest) -> ElectLeadersResponse {
    if let Err(code) = context.rights.check(Operation::Alter, Resource::Cluster) {
        return denied(context.version, request, code);
    }
    let broker = &context.broker;
    let election_type = match context.version {
        0 => PREFERRED,
        _ => request.election_type,
    };
    if !matches!(election_type, PREFERRED | UNCLEAN) {
        return ElectLeadersResponse::default().with_error_code(ErrorCode::InvalidRequest.code());
    }
    let asks_for_all = request.topic_partitions.is_none();
    let wait = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let wanted = wanted(broker, request);
    let mut results: BTreeMap<Arc<str>, Vec<PartitionResult>> = BTreeMap::new();
    let mut elections = Vec::new();
    for (topic, indexes) in wanted {
        let mut refused = Vec::new();
        for index in indexes {
            match need(broker, &topic, index, election_type) {
                (Some(key), Need::Transfer { from, to }) => {
                    broker.node.hand_over(from, to, vec![key]).await;
                    let topic = Arc::clone(&topic);
                    elections.push(Election { key, to, topic });
                }
                (_, Need::Refused(ErrorCode::ElectionNotNeeded, _)) if asks_for_all => {}
                (_, Need::Refused(code, message)) => refused.push(result(index, code, message)),
                (None, Need::Transfer { .. }) => {}
            }
        }
        if !refused.is_empty() {
            results.insert(topic, refused);
        }
    }
    for (election, elected) in wait_for(broker, elections, wait).await {
        let result = match elected {
            true => PartitionResult::default().with_partition_id(election.key.index),
            false => result(
                election.key.index,
                ErrorCode::PreferredLeaderNotAvailable,
                "The preferred leader did not take over in time.",
            ),
        };
        results.entry(election.topic).or_default().push(result);
    }
    let results = results.into_iter().map(|(topic, mut partitions)| {
        partitions.sort_by_key(|partition| partition.partition_id);
        ReplicaElectionResult::default()
            .with_topic(topic_name(&topic))
            .with_partition_result(partitions)
    });
    ElectLeadersResponse::default().with_replica_election_results(results.collect())
}

/// The requested partitions by topic, without duplicates. All partitions if the request has no
/// list.
fn wanted(broker: &Broker, request: ElectLeadersRequest) -> BTreeMap<Arc<str>, BTreeSet<i32>> {
    match request.topic_partitions {
        Some(topics) => named(topics),
        None => broker.node.controller.read(|image| {
            let topics = image.topics().map(|topic| {
                let indexes = (0..).zip(&topic.partitions).map(|(index, _)| index);
                (Arc::from(topic.name.as_str()), indexes.collect())
            });
            topics.collect()
        }),
    }
}

fn named(topics: Vec<TopicPartitions>) -> BTreeMap<Arc<str>, BTreeSet<i32>> {
    let mut named: BTreeMap<Arc<str>, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        let indexes = named.entry(Arc::from(topic.topic.as_str())).or_default();
        indexes.extend(topic.partitions);
    }
    named
}

fn result(index: i32, code: ErrorCode, message: &'static str) -> PartitionResult {
    PartitionResult::default()
        .with_partition_id(index)
        .with_error_code(code.code())
        .with_error_message(Some(StrBytes::from_static_str(message)))
}

fn need(broker: &Broker, topic: &str, index: i32, kind: i8) -> (Option<PartitionKey>, Need) {
    let unknown = |message| Need::Refused(ErrorCode::UnknownTopicOrPartition, message);
    let Some(topic): Option<Arc<Topic>> = broker
        .node
        .controller
        .read(|image| image.topic(topic).cloned())
    else {
        return (None, unknown("No such topic."));
    };
    let at = usize::try_from(index).ok();
    let Some(replicas) = at.and_then(|at| topic.partitions.get(at)) else {
        return (None, unknown("No such partition."));
    };
    let key = PartitionKey {
        topic_id: topic.topic_id,
        index,
    };
    let led = broker
        .node
        .leadership(topic.topic_id, index)
        .filter(|led| broker.node.cluster.is_there(led.leader));
    (Some(key), decide(led.as_ref(), replicas, kind))
}

/// Chooses the action for a partition, like Kafka's `ReplicationControlManager.electLeader`.
fn decide(led: Option<&Leadership>, replicas: &[i32], kind: i8) -> Need {
    let preferred = replicas.first().copied().unwrap_or(-1);
    match led {
        Some(led) if kind == UNCLEAN || led.leader == preferred => Need::Refused(
            ErrorCode::ElectionNotNeeded,
            "Leader election not needed for topic partition.",
        ),
        None if kind == UNCLEAN => Need::Refused(
            ErrorCode::EligibleLeadersNotAvailable,
            "A leader needs a majority of the replicas, and there is none.",
        ),
        Some(led) if led.in_sync.contains(&preferred) => Need::Transfer {
            from: led.leader,
            to: preferred,
        },
        _ => Need::Refused(
            ErrorCode::PreferredLeaderNotAvailable,
            "The preferred leader is not in sync, or there is no leader to hand over.",
        ),
    }
}

/// Waits for the elections. Returns each with whether the preferred replica became leader in time.
async fn wait_for(
    broker: &Arc<Broker>,
    mut elections: Vec<Election>,
    wait: Duration,
) -> Vec<(Election, bool)> {
    let deadline = Instant::now() + wait;
    let mut ask_at = Instant::now() + ASK_INTERVAL;
    let mut ended = Vec::with_capacity(elections.len());
    loop {
        let (won, open): (Vec<_>, Vec<_>) = elections.into_iter().partition(|election| {
            broker
                .node
                .leadership(election.key.topic_id, election.key.index)
                .is_some_and(|led| led.leader == election.to)
        });
        ended.extend(won.into_iter().map(|election| (election, true)));
        elections = open;
        if elections.is_empty() || Instant::now() >= deadline {
            break;
        }
        if Instant::now() >= ask_at {
            ask_at = Instant::now() + ASK_INTERVAL;
            for Election { key, to, .. } in &elections {
                if let Some(led) = broker.node.leadership(key.topic_id, key.index) {
                    broker.node.hand_over(led.leader, *to, vec![*key]).await;
                }
            }
        }
        tokio::select! {
            biased;
            () = broker.node.stopping() => break,
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
        }
    }
    ended.extend(elections.into_iter().map(|election| (election, false)));
    ended
}

fn denied(version: i16, request: ElectLeadersRequest, code: ErrorCode) -> ElectLeadersResponse {
    let topics = request.topic_partitions.into_iter().flatten().map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .map(|index| result(*index, code, "Cluster authorization failed."));
        ReplicaElectionResult::default()
            .with_topic(topic.topic)
            .with_partition_result(partitions.collect())
    });
    ElectLeadersResponse::default()
        .with_error_code(if version >= 1 { code.code() } else { 0 })
        .with_replica_election_results(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led(leader: i32, in_sync: &[i32]) -> Leadership {
        Leadership {
            leader,
            leader_epoch: 3,
            in_sync: in_sync.to_vec(),
        }
    }

    fn code(need: Need) -> Option<ErrorCode> {
        match need {
            Need::Refused(code, _) => Some(code),
            Need::Transfer { .. } => None,
        }
    }

    #[test]
    fn the_preferred_replica_is_elected_if_it_is_in_sync_and_does_not_lead() {
        let replicas = [1, 2, 3];
        let elected = decide(Some(&led(2, &[1, 2])), &replicas, PREFERRED);
        assert_eq!(elected, Need::Transfer { from: 2, to: 1 });
        let refused = |led: Option<&Leadership>| code(decide(led, &replicas, PREFERRED)).unwrap();
        assert_eq!(refused(Some(&led(1, &[1]))), ErrorCode::ElectionNotNeeded);
        let not_there = ErrorCode::PreferredLeaderNotAvailable;
        assert_eq!(refused(Some(&led(2, &[2, 3]))), not_there);
        assert_eq!(refused(None), not_there);
    }

    #[test]
    fn a_partition_that_is_named_again_is_elected_once() {
        let topic = |name, partitions| {
            TopicPartitions::default()
                .with_topic(topic_name(name))
                .with_partitions(partitions)
        };
        let named = named(vec![
            topic("t", vec![1, 0, 1]),
            topic("u", vec![0]),
            topic("t", vec![1, 2]),
        ]);
        let expected = [("t".into(), [0, 1, 2].into()), ("u".into(), [0].into())];
        assert_eq!(named, BTreeMap::from(expected));
    }

    #[test]
    fn an_unclean_election_is_not_needed_or_not_possible() {
        let refused = |led: Option<&Leadership>| code(decide(led, &[1, 2], UNCLEAN)).unwrap();
        assert_eq!(
            refused(Some(&led(2, &[1, 2]))),
            ErrorCode::ElectionNotNeeded
        );
        assert_eq!(refused(None), ErrorCode::EligibleLeadersNotAvailable);
    }
}
