//! UnregisterBroker, version 0 (KIP-631): removes a stopped broker from the cluster.
//!
//! Unlike in Kafka, the broker must have stopped, or it would keep serving while unregistered. It
//! must also hold no replicas, because they would count towards Raft majorities although they never
//! return. The broker may later rejoin, but only with its former data directory, since it has voted
//! on the metadata.

use streamgauge_cluster::controller::decide::unregister_broker;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::kafka::{UnregisterBrokerRequest, UnregisterBrokerResponse};

pub async fn handle(
    context: Context,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    if let Err(code) = context.rights.check(Operation::Alter, Resource::Cluster) {
        return UnregisterBrokerResponse::default()
            .with_error_code(code.code())
            .with_error_message(None);
    }
    let broker = &context.broker;
    let node_id = request.broker_id.0;
    broker.node.evacuate(node_id).await;
    let is_alive = broker.node.cluster.is_alive(node_id);
    let decided = context
        .write(
            move |image| match unregister_broker(image, node_id, is_alive) {
                Ok(record) => (vec![record], Ok(())),
                Err(refusal) => (Vec::new(), Err(refusal)),
            },
        )
        .await;
    match decided.unwrap_or_else(Err) {
        Ok(()) => UnregisterBrokerResponse::default(),
        Err(refusal) => UnregisterBrokerResponse::default()
            .with_error_code(refusal.code.code())
            .with_error_message(Some(StrBytes::from_string(refusal.message))),
    }
}
