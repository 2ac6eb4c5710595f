//! A broker's save point status, and the channel that delivers the controller's save point requests
//! to the local participant task. `broker/tiering` has that task, and defines the requests.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamgauge_physical_plan::plan::timestamp_text;
use streamgauge_process::ids::to_base64;
use tokio::sync::{mpsc, oneshot};
use uuid::Uuid;

use super::node::Node;
use super::request::{SAVE_POINT, encode_json};
use super::{Cluster, ClusterAnswer};

const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
const REQUESTS_MAX: usize = 16;
/// The minimum age at which a save point is overdue, however short the upload interval is.
const OVERDUE_MS_MIN: i64 = 5_000;

/// A request in JSON, and the sender for its response.
pub type Call = (Bytes, oneshot::Sender<Vec<u8>>);

#[derive(Default)]
pub(super) struct SavePoints {
    participant: OnceLock<mpsc::Sender<Call>>,
    progress: Mutex<Progress>,
    /// When this process first found that the cluster should have save points.
    expected_since_ms: OnceLock<i64>,
}

/// The times up to which a restore would be complete. The controller sends this to all brokers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The time of the last save point.
    pub cluster_ms: Option<i64>,
    /// The time up to which each topic is saved, by topic id. `None` until its first save.
    pub topics: BTreeMap<String, Option<i64>>,
    /// Why the last attempt to take a save point failed, or what the current one waits for.
    pub obstacle: Option<String>,
}

impl Progress {
    pub fn of_topic(&self, topic_id: Uuid) -> Option<Option<i64>> {
        self.topics.get(&to_base64(topic_id)).copied()
    }

    pub fn advance(&mut self, topic_id: Uuid, time_ms: Option<i64>) {
        let known = self.topics.entry(to_base64(topic_id)).or_default();
        *known = time_ms.max(*known);
    }
}

pub fn progress(node: &Node) -> MutexGuard<'_, Progress> {
    let progress = node.cluster.save_points.progress.lock();
    progress.unwrap_or_else(PoisonError::into_inner)
}

/// Whether this broker has a store for save points.
pub fn are_expected(node: &Node) -> bool {
    node.config.remote().store.is_some()
}

pub fn overdue_after_ms(node: &Node) -> i64 {
    let interval_ms = node.config.remote().upload_interval_ms;
    interval_ms.saturating_mul(3).max(OVERDUE_MS_MIN)
}

/// Returns a warning if the last save point is overdue. Each broker checks this itself, so that it
/// is noticed even if the controller has failed.
pub fn overdue(node: &Node, now_ms: i64) -> Option<String> {
    let since = are_expected(node).then_some(&node.cluster.save_points.expected_since_ms)?;
    let (since_ms, progress) = (*since.get_or_init(|| now_ms), progress(node));
    let age_ms = now_ms - progress.cluster_ms.map_or(since_ms, |it| it.max(since_ms));
    (age_ms > overdue_after_ms(node)).then(|| {
        let obstacle = progress.obstacle.as_deref();
        let obstacle = obstacle.unwrap_or(
            "the controller or the store does not respond, or the controller has no \
             streamgauge.remote.url",
        );
        match progress.cluster_ms.map(timestamp_text) {
            Some(time) => format!("The cluster is saved only up to {time}: {obstacle}"),
            None => format!("The cluster has no known save point: {obstacle}"),
        }
    })
}

/// Returns the receiver of this broker's save point requests. Only the first caller gets any.
pub fn requests(node: &Node) -> mpsc::Receiver<Call> {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    drop(node.cluster.save_points.participant.set(sender));
    receiver
}

/// Sends a request to any broker, including this one. `None` if there is no response.
pub async fn ask<T: DeserializeOwned>(
    node: &Node,
    broker: i32,
    request: &(impl Serialize + Sync),
) -> Option<T> {
    let (cluster, request) = (&node.cluster, encode_json(SAVE_POINT, request));
    let answer = match broker == node.id() {
        true => serve(cluster, &request).await?,
        false => cluster
            .ask_encoded(broker, request, REQUEST_TIME_MAX)
            .await
            .ok()?,
    };
    serde_json::from_slice(&ClusterAnswer::decode(answer)?.payload).ok()
}

/// Passes a save point request to the participant task, and returns its response. `None` for a
/// request of another kind.
pub async fn serve(cluster: &Cluster, request: &Bytes) -> Option<Bytes> {
    let request = request.slice_ref(request.strip_prefix(&[SAVE_POINT])?);
    let (sender, response) = oneshot::channel();
    let participant = cluster.save_points.participant.get();
    drop(participant.map(move |it| it.try_send((request, sender))));
    Some(match response.await {
        Ok(response) => ClusterAnswer::done(0, &response),
        Err(_) => ClusterAnswer::not_done(),
    })
}
