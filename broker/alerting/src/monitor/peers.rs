//! Requests between the brokers' monitors, sent as JSON in `ClusterRequest::Health`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamgauge_cluster::cluster::ClusterRequest;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_coordinators::coordinator::machine::LogRecord;

use crate::built_in::Machine;
use crate::records::Record;

/// The timeout for a request to another broker.
const PATIENCE: Duration = Duration::from_secs(2);
/// The maximum size of the notifier's records in one message. Records beyond it are omitted, so a
/// standby may repeat a notification or miss a silence.
const RECORDS_BYTES_MAX: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerRequest {
    /// Requests the broker's [`Health`].
    Health,
    /// Transfers a standby's state to the notifier. The response is whether it was committed.
    Adopt(Records),
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The broker's latest machine sample, or `None` before the first one.
    pub machine: Option<Machine>,
    /// The state from which to start a standby. Set only by a notifier leader that can commit.
    pub notifier: Option<Records>,
    pub is_standby: bool,
}

/// Key-value pairs, encoded as in the notifier's log.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Records(Vec<(String, String)>);

impl Records {
    pub fn encode(records: &[Record]) -> Records {
        let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        let mut room = RECORDS_BYTES_MAX;
        let fitting = records.iter().map_while(|record| {
            let (key, value) = (record.encode_key(), record.encode_value()?);
            room = room.checked_sub(key.len() + value.len())?;
            Some((text(key), text(value)))
        });
        Records(fitting.collect())
    }

    pub fn decode(&self) -> Vec<Record> {
        let records = self.0.iter().filter_map(|(key, value)| {
            Record::decode(key.as_bytes(), Some(value.as_bytes())).ok()?
        });
        records.collect()
    }
}

pub enum Peer {
    /// The broker is disconnected or does not respond.
    Down,
    Up(Health),
}

/// Requests the health of all other brokers, including voters that have never registered.
pub async fn poll(node: &Node) -> BTreeMap<i32, Peer> {
    let mut others = node.controller.read(|image| image.broker_ids());
    others.extend(node.voters());
    others.sort_unstable();
    others.dedup();
    others.retain(|id| *id != node.id());
    let asked = others.into_iter().map(|id| async move {
        let peer = match node.cluster.is_there(id) {
            true => ask(node, id, &PeerRequest::Health).await.map(Peer::Up),
            false => None,
        };
        (id, peer.unwrap_or(Peer::Down))
    });
    join_all(asked).await.into_iter().collect()
}

pub async fn ask<T: DeserializeOwned>(
    node: &Node,
    broker: i32,
    peer_request: &PeerRequest,
) -> Option<T> {
    let request = ClusterRequest::Health(serde_json::to_vec(peer_request).ok()?.into());
    let answer = node.cluster.ask(broker, &request, PATIENCE).await.ok()?;
    serde_json::from_slice(&answer).ok()
}
