//! The replicas and witnesses assigned to a broker. Kafka's APIs do not show witnesses, so `broker
//! remove` uses this route to check whether a broker can be shut down.

use streamgauge_cluster::controller::cordon::Assigned;
use streamgauge_node::services::Broker;

use super::{Answer, Problem, json};

/// `GET /api/brokers/ID/assignment`
pub(super) fn describe(broker: &Broker, id: &str) -> Result<Answer, Problem> {
    let assigned = broker.node.controller.read(|image| {
        let known = image.broker(id.parse().ok()?)?;
        Some(Assigned::to(image, known.node_id))
    });
    json(&assigned.ok_or_else(|| Problem::not_found(format!("broker {id} does not exist")))?)
}
