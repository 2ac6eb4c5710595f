//! Routes what other brokers send: Raft messages to the shards, requests to their handler.

use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use streamgauge_cluster::cluster::{Cluster, ClusterAnswer, rejoin, save_points, vanished};
use streamgauge_cluster::controller::{Controller, Placed};
use streamgauge_node::services::Broker;
use streamgauge_process::logging;
use streamgauge_replica::peers::handshake::Verdict;
use streamgauge_replica::peers::{GroupMessage, Inbox};
use streamgauge_replica::replication::hibernation::Mark;
use streamgauge_replica::replication::is_witness;
use streamgauge_replica::shard::event::Event;
use streamgauge_replica::shard::runner::Outbound;
use streamgauge_replica::shard::view::PartitionKey;
use uuid::Uuid;

use crate::api::for_brokers;

/// Sends the shards' messages to other brokers.
pub struct ShardOutbound(pub Arc<Cluster>);

impl Outbound for ShardOutbound {
    fn send(&self, to: i32, messages: Vec<GroupMessage>) {
        // Until the transport is connected, drop the messages. Raft resends them.
        if let Some(peers) = self.0.peers() {
            peers.send(to, messages);
        }
    }

    fn shard_heartbeat(&self, to: i32, mark: Mark) {
        if let Some(peers) = self.0.peers() {
            peers.shard_heartbeat(to, mark);
        }
    }
}

/// Receives the messages and requests of other brokers.
pub struct ClusterInbox {
    pub cluster: Arc<Cluster>,
    pub placed: Placed,
    pub controller: Controller,
    /// Set once the broker runs; before, only requests about data directories are served.
    pub broker: OnceLock<Weak<Broker>>,
}

impl ClusterInbox {
    /// Groups `items` by the shard that owns their partition, preserving their order.
    fn by_shard<T>(&self, items: Vec<T>, key: impl Fn(&T) -> PartitionKey) -> Vec<Vec<T>> {
        let mut split: Vec<Vec<T>> = self.placed.shards.iter().map(|_| Vec::new()).collect();
        for item in items {
            if let Some(part) = split.get_mut(self.placed.shard_number(key(&item))) {
                part.push(item);
            }
        }
        split
    }

    fn send_each<T>(&self, split: Vec<Vec<T>>, event: impl Fn(Vec<T>) -> Event) {
        for (shard, part) in self.placed.shards.iter().zip(split) {
            if !part.is_empty() {
                shard.send(event(part));
            }
        }
    }
}

impl Inbox for ClusterInbox {
    fn raft(&self, from: i32, mut messages: Vec<GroupMessage>) {
        vanished::note_heard(&self.cluster, from);
        // Dropping the messages is safe, because Raft resends them.
        if !self.cluster.accepts_raft_from(from) {
            return;
        }
        messages
            .retain(|it| !is_witness(it.message.to) || self.controller.may_witness(it.group, from));
        let split = self.by_shard(messages, |message| message.group);
        self.send_each(split, |messages| Event::Raft { messages });
    }

    fn unreachable(&self, to: i32, groups: Vec<PartitionKey>) {
        let split = self.by_shard(groups, |group| *group);
        self.send_each(split, |groups| Event::Unreachable { broker: to, groups });
    }

    /// Forwards the heartbeat to all shards: a Raft group may be on a different shard on each
    /// broker.
    fn shard_heartbeat(&self, from: i32, mark: Mark) {
        vanished::note_heard(&self.cluster, from);
        for shard in &self.placed.shards {
            shard.send(Event::ShardHeartbeat { broker: from, mark });
        }
    }

    fn request(&self, from: i32, payload: Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>> {
        vanished::note_heard(&self.cluster, from);
        let broker = self.broker.get().and_then(Weak::upgrade);
        let (cluster, controller) = (Arc::clone(&self.cluster), self.controller.clone());
        Box::pin(async move {
            if let Some(answer) = cluster.serve_generation(from, &payload) {
                return answer;
            }
            if let Some(answer) = save_points::serve(&cluster, &payload).await {
                return answer;
            }
            let node = broker.as_ref().map(|broker| &broker.node);
            if let Some(answer) = rejoin::serve(&controller, node, from, &payload).await {
                return answer;
            }
            match broker {
                Some(broker) => for_brokers::serve(broker, from, payload).await,
                None => ClusterAnswer::not_done(),
            }
        })
    }

    fn directory_of(&self, broker: i32) -> Option<Uuid> {
        self.controller.read(|image| image.directory_of(broker))
    }

    fn check_earlier(&self, peer: i32) -> Verdict {
        self.controller
            .read(|image| self.cluster.earlier_peers.check_peer(image, peer))
    }

    fn disowned(&self, by: i32, reason: &str) {
        logging::error!(by, %reason, "the cluster refuses this broker");
        self.cluster.disown(reason);
    }

    fn connected(&self, peer: i32) {
        logging::info!(peer, "connected to another broker");
        self.cluster.reaches(peer, true);
    }

    fn disconnected(&self, peer: i32) {
        logging::info!(peer, "connection to another broker lost");
        self.cluster.reaches(peer, false);
        for shard in &self.placed.shards {
            shard.send(Event::Disconnected { broker: peer });
        }
    }
}
