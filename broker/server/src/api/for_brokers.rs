//! Serves the requests of other brokers ([`ClusterRequest`]).

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_cluster::cluster::auto_upgrade::Readiness;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_cluster::cluster::{ClusterAnswer, ClusterRequest, UnreadableRequest, quorum};
use streamgauge_cluster::controller::command::{Command, CommandAnswer};
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_jobs::{overview, partition_request};
use streamgauge_node::services::{Broker, lag, markers, verify};
use streamgauge_process::logging;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::Caller;
use streamgauge_web::monitoring;

use super::{Peer, handle_here, is_for_controller};

/// Handles a request from the broker `from`, and returns the encoded response.
pub async fn serve(broker: Arc<Broker>, from: i32, payload: Bytes) -> Bytes {
    let node = &broker.node;
    let request = ClusterRequest::decode(payload).inspect_err(|error| {
        logging::warn!(from, %error, "a request of another broker is not served");
    });
    match request {
        Ok(ClusterRequest::HandOver(hand_over)) => {
            node.hand_over_here(&hand_over);
            done(node, &[])
        }
        Ok(ClusterRequest::Partition(request)) => partition_request::serve(node, request).await,
        Ok(ClusterRequest::Marker(request)) => markers::serve(&broker, request).await,
        Ok(ClusterRequest::Verify(request)) => verify::serve(&broker, request).await,
        Ok(ClusterRequest::Relay(request)) => node.cluster.relay(request).await,
        Ok(ClusterRequest::LeaderUpdates(known)) => node.cluster.leader_updates(&known).await,
        Ok(ClusterRequest::Jobs(topic)) => overview::serve(node, &broker.jobs, &topic),
        Ok(ClusterRequest::JobWork(request)) => broker.jobs.inbox.serve(request).await,
        Ok(ClusterRequest::Monitoring(question)) => monitoring::serve(&broker, &question).await,
        Ok(ClusterRequest::Registry(question)) => broker.registry.serve(&question).await,
        Ok(ClusterRequest::Health(question)) => broker.notifier.serve_monitor(&question).await,
        Ok(ClusterRequest::Share(request)) => broker.share_partitions.serve(&request).await,
        Ok(ClusterRequest::Lag(offsets)) => lag::serve(&broker, offsets).await,
        Ok(ClusterRequest::Links) => streamgauge_links::status::serve(node, &broker.links),
        Ok(ClusterRequest::Levels) => done(
            node,
            &serde_json::to_vec(&Readiness::of(node)).unwrap_or_default(),
        ),
        Ok(ClusterRequest::Kafka(caller, frame))
            if node.controller.is_active() || !is_for_controller(&frame) =>
        {
            let response = kafka(&broker, caller, frame).await;
            response.map_or_else(ClusterAnswer::not_done, |response| done(node, &response))
        }
        // Any broker serves these two commands, since a joining broker may not know the controller.
        Ok(ClusterRequest::Command(Command::TellCluster)) => {
            let told = node.controller.read(quorum::tell_cluster);
            told.map_or_else(ClusterAnswer::not_done, |told| done(node, &told))
        }
        Ok(request @ ClusterRequest::Command(Command::RegisterBroker(_)))
            if !node.controller.is_active() =>
        {
            let answer = node.ask_controller(&request).await;
            answer.map_or_else(|_| ClusterAnswer::not_done(), |answer| done(node, &answer))
        }
        // Only the controller serves the remaining requests.
        _ if !node.controller.is_active() => ClusterAnswer::not_done(),
        Ok(ClusterRequest::CatchUp) => done(node, &[]),
        Ok(ClusterRequest::Command(command)) => {
            let answer = node.run_command(command).await;
            done(node, &encode(&answer))
        }
        Err(UnreadableRequest::Command(error)) => {
            let refusal = Refusal::new(ErrorCode::InvalidRequest, error.to_string());
            done(node, &encode(&CommandAnswer::refused(refusal)))
        }
        Ok(ClusterRequest::Kafka(..)) | Err(_) => ClusterAnswer::not_done(),
    }
}

fn done(node: &Node, payload: &[u8]) -> Bytes {
    ClusterAnswer::done(node.controller.applied_offset(), payload)
}

/// Encodes a response as JSON. This cannot fail, since it has only strings and numbers.
fn encode(answer: &CommandAnswer) -> Vec<u8> {
    serde_json::to_vec(answer).unwrap_or_default()
}

/// Handles a client's Kafka request that another broker has forwarded.
async fn kafka(broker: &Arc<Broker>, caller: Caller, frame: Bytes) -> Option<Vec<u8>> {
    let peer = Peer::without_connection(Arc::new(caller));
    let answer = handle_here(broker, &peer, frame).ok()?.answer.await;
    Some(answer.ok()?.pieces.concat())
}
