//! Propagates leadership updates between brokers. [`super::leaders`] explains the tables.
//!
//! Each broker long-polls every other broker, which responds as soon as its table changes. So
//! updates arrive at once, and idle brokers exchange one request and response per [`WAIT_MAX`]. A
//! response also has the broker's clock, and is sent at once when that clock jumps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use streamgauge_config::BrokerConfig;
use streamgauge_process::clock;
use streamgauge_replica::shard::view::PartitionKey;
use streamgauge_replica::topics::TopicRegistry;

use super::leaders::{Page, Position, State};
use super::{Cluster, ClusterRequest};
use crate::controller::Controller;

/// A broker without updates responds after this time.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The request timeout. A lost connection is detected immediately, independently of this.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);

/// The retry interval after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Keeps this broker's leader table in step with its local partitions. Never returns.
pub async fn announce(cluster: Arc<Cluster>, topics: Arc<TopicRegistry>) {
    let mut changes = cluster.changes.subscribe();
    loop {
        changes.mark_unchanged();
        let changed = cluster.changes.take().into_iter();
        let states: Vec<_> = changed.map(|key| (key, state(&topics, key))).collect();
        cluster.table.send_if_modified(|table| {
            let mut has_changed = false;
            for (key, state) in states {
                has_changed |= table.set(key, state);
            }
            has_changed
        });
        // This cannot fail: the sender lives as long as the cluster does.
        drop(changes.changed().await);
    }
}

/// The state of a local partition, as it is published to the other brokers.
fn state(topics: &TopicRegistry, key: PartitionKey) -> Option<State> {
    let topic = topics.by_id(key.topic_id)?;
    if topic.is_closed(key.index) {
        return Some(State::Offline);
    }
    let partition = topic.partition(key.index)?;
    let view = partition.view();
    view.is_serving().then(|| State::Led {
        epoch: view.leader_epoch(),
        in_sync: view.in_sync().as_ref().clone(),
    })
}

/// Polls all other brokers to maintain copies of their leader tables, until the controller stops.
pub async fn listen(cluster: Arc<Cluster>, controller: Controller, config: Arc<BrokerConfig>) {
    let mut metadata = controller.changes();
    let mut asked = BTreeSet::new();
    let mut answers = FuturesUnordered::new();
    loop {
        metadata.borrow_and_update();
        // Include the initial voters, which a new cluster has before any broker is registered.
        let mut others = BTreeSet::from_iter(config.voters());
        others.extend(controller.read(|image| image.broker_ids()));
        others.remove(&config.node_id);
        clock::current().compare_with(&others);
        for other in &others {
            if asked.insert(*other) {
                answers.push(ask(&cluster, *other));
            }
        }
        loop {
            tokio::select! {
                biased;
                changed = metadata.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
                Some((other, page)) = answers.next() => {
                    if !others.contains(&other) {
                        asked.remove(&other);
                        cluster.write_copies(|copies| copies.forget(other));
                        continue;
                    }
                    if let Some(page) = page {
                        clock::current().hear(other, page.clock_ms);
                        cluster.write_copies(|copies| copies.take(other, page));
                    } else if controller.read(|it| it.voters().is_some_and(|it| *it == [config.node_id])) {
                        // This is the only voter, as after `recover`. Stop waiting for the clocks
                        // of lost brokers, which are still registered.
                        clock::current().stop_waiting();
                    }
                    answers.push(ask(&cluster, other));
                }
            }
        }
    }
}

/// Polls a broker for updates. Returns no page if the request failed and should be retried.
async fn ask(cluster: &Cluster, broker: i32) -> (i32, Option<Page>) {
    let mut own = cluster.table.subscribe();
    let known = cluster.read_copies(|copies| copies.position(broker));
    // Numbers and strings cannot fail to serialise.
    let known = serde_json::to_vec(&known).unwrap_or_default();
    let request = ClusterRequest::LeaderUpdates(known.into());
    let asked_at = Instant::now();
    let answer = cluster.ask(broker, &request, ANSWER_TIME_MAX).await;
    let page = answer
        .ok()
        // Discard a late response: if this process was frozen, the peer's clock would look slow.
        .filter(|_| asked_at.elapsed() <= ANSWER_TIME_MAX)
        .and_then(|page| serde_json::from_slice(&page).ok());
    if page.is_none() {
        // A new connection changes this broker's own table, and so ends the delay early.
        drop(tokio::time::timeout(RETRY_DELAY, own.changed()).await);
    }
    (broker, page)
}

impl Cluster {
    /// Serves a long poll of another broker for updates. `known` is a [`Position`] in JSON.
    pub async fn leader_updates(&self, known: &[u8]) -> Bytes {
        // Without a readable position the other broker gets the whole table.
        let known: Position = serde_json::from_slice(known).unwrap_or_default();
        let mut table = self.table.subscribe();
        let newer = table.wait_for(|table| table.is_newer_than(known));
        tokio::select! {
            biased;
            _ = tokio::time::timeout(WAIT_MAX, newer) => {}
            () = clock::current().was_set.notified() => {}
        }
        let mut page = self.table.borrow().newer_than(known);
        page.clock_ms = clock::system_ms();
        serde_json::to_vec(&page).unwrap_or_default().into()
    }
}
