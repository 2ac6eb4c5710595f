//! Handles the rejoin request of a broker with an empty data directory, whose node id may already
//! be registered. [`crate::controller::rejoin`] explains how such a broker rejoins.
//!
//! After a rejoin, the former directory is rejected permanently. So the controller allows it only
//! if no committed record depends on that directory: all its partitions must have a leader
//! elsewhere.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamgauge_process::ids::base64;
use streamgauge_process::logging;
use uuid::Uuid;

use super::node::Node;
use super::request::{REJOIN, decode_json, encode_json};
use crate::controller::Controller;
use crate::controller::image::Image;
use crate::controller::rejoin::{granted, is_expendable, readmit, replace};

/// The minimum downtime before a broker may rejoin. By then, leaders that needed it for a majority
/// have stepped down.
const DOWN_MS_MIN: i64 = 3_000;
const FORWARD_TIME_MAX: Duration = Duration::from_secs(4);
const PARTITIONS_NAMED: usize = 5;

const NO_CONTROLLER: &str = "the cluster has no controller; start a majority of the other voters, \
    or see docs/operations/recovery.md if their disks are lost too";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Request {
    node_id: i32,
    #[serde(with = "base64")]
    nonce: Uuid,
}

/// The answer to a [`request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The responding broker has no record of this node id.
    Unknown,
    /// The node id is registered, but the broker must retry later, for the given reason.
    Wait(String),
    /// The node id is registered, and the broker may not rejoin.
    Refused(String),
    /// The broker may start, once it has saved these ids.
    Admitted {
        cluster_id: String,
        #[serde(with = "base64")]
        directory_id: Uuid,
    },
}

impl Answer {
    /// Decodes a response. An unreadable one is treated as `Unknown`.
    pub fn decode(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or(Self::Unknown)
    }
}

/// Encodes the rejoin request of a broker with an empty data directory. The nonce is random, and
/// the same in all requests of one process.
pub fn request(node_id: i32, nonce: Uuid) -> Bytes {
    encode_json(REJOIN, &Request { node_id, nonce })
}

/// Handles `payload` if it is a rejoin request. `node` is `None` while this broker starts.
pub async fn serve(
    controller: &Controller,
    node: Option<&Arc<Node>>,
    from: i32,
    payload: &Bytes,
) -> Option<Bytes> {
    let request: Request = decode_json(REJOIN, payload)?;
    let answer = match (controller.read(|image| precheck(image, request)), node) {
        (Some(answer), _) => Some(answer),
        (None, Some(node)) if controller.is_active() => node.rejoin(request).await,
        (None, Some(node)) if from == request.node_id => node.forward_rejoin(payload).await,
        (None, _) => None,
    };
    let answer = answer.unwrap_or_else(|| Answer::Wait(NO_CONTROLLER.to_owned()));
    // Strings cannot fail to serialise.
    Some(serde_json::to_vec(&answer).unwrap_or_default().into())
}

/// Returns `Unknown` for an unknown node id. Any broker can give this response by itself.
fn precheck(image: &Image, Request { node_id, .. }: Request) -> Option<Answer> {
    image
        .directory_of(node_id)
        .is_none()
        .then_some(Answer::Unknown)
}

impl Node {
    async fn forward_rejoin(&self, payload: &Bytes) -> Option<Answer> {
        let (peers, leader) = (self.cluster.peers()?, self.controller.leader());
        if leader < 0 || leader == self.id() {
            return None;
        }
        let answer = peers.request(leader, payload.clone(), FORWARD_TIME_MAX);
        serde_json::from_slice(&answer.await.ok()?).ok()
    }

    /// Advances the rejoin of broker `node_id`. `None` if this broker is no longer the controller.
    async fn rejoin(&self, Request { node_id, nonce }: Request) -> Option<Answer> {
        let controller = &self.controller;
        let is_new = controller.read(|image| granted(image, node_id, nonce).is_none());
        if is_new && let Some(obstacle) = self.obstacle(node_id) {
            return Some(Answer::Wait(obstacle));
        }
        let replaced = controller.write(move |image| replace(image, node_id, nonce));
        let directory_id = replaced.await.ok()?;
        if is_new {
            logging::warn!(
                broker = node_id,
                "a broker has lost its data directory; its replicas will be rebuilt"
            );
        }
        let settled = controller.log().view().settled();
        let readmitted =
            controller.write(move |image| readmit(image, node_id, directory_id, settled));
        Some(match readmitted.await.ok()? {
            true => Answer::Admitted {
                cluster_id: controller.read(|image| image.cluster_id().to_owned()),
                directory_id,
            },
            false => Answer::Wait("the metadata quorum is removing the former member".to_owned()),
        })
    }

    /// Returns the reason, if any, why the broker's former directory cannot be replaced yet.
    fn obstacle(&self, broker: i32) -> Option<String> {
        if self.cluster.is_there(broker) || self.cluster.was_alive_within(broker, DOWN_MS_MIN) {
            return Some(format!(
                "broker {broker} is running, or has only just stopped"
            ));
        }
        let topics: Vec<_> = (self.controller).read(|image| image.topics().cloned().collect());
        let needed = topics.iter().filter(|topic| !is_expendable(topic, broker));
        let mut leaderless = needed.flat_map(|topic| {
            let partitions = (0..).zip(&topic.partitions);
            let leaderless = partitions.filter(move |(index, replicas)| {
                let is_led = || {
                    let leadership = self.leadership(topic.topic_id, *index);
                    leadership.is_some_and(|known| self.cluster.is_there(known.leader))
                };
                replicas.contains(&broker) && !is_led()
            });
            leaderless.map(move |(index, _)| (&topic.name, index))
        });
        let first = leaderless.by_ref().take(PARTITIONS_NAMED);
        let first: Vec<_> = first.map(|(name, at)| format!("{name}-{at}")).collect();
        let count = first.len() + leaderless.count();
        (count > 0).then(|| {
            format!(
                "partitions that have no leader without broker {broker}: {count}, such as {}; \
                 start their other replicas, or this broker on its former disk; if their records \
                 are lost, delete the topics or see docs/operations/recovery.md",
                first.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ClusterAnswer;
    use crate::controller::image::Piece;

    #[test]
    fn only_a_known_broker_can_rejoin() {
        let (mut image, nonce) = (Image::default(), Uuid::from_u128(3));
        let ask = |image: &Image, node_id| precheck(image, Request { node_id, nonce });
        image.add(Piece::FormerBroker {
            node_id: 2,
            directory_id: Uuid::from_u128(7),
        });
        assert_eq!(ask(&image, 4), Some(Answer::Unknown));
        assert_eq!(Answer::decode(&ClusterAnswer::not_done()), Answer::Unknown);
        assert_eq!(ask(&image, 2), None);
    }
}
