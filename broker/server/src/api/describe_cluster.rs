//! DescribeCluster, versions 0 to 2 (KIP-700, KIP-919).

use streamgauge_cluster::controller::image::BrokerInfo;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;

use super::Context;
use super::kafka::describe_cluster_response::DescribeClusterBroker;
use super::kafka::{BrokerId, DescribeClusterRequest, DescribeClusterResponse};
use super::metadata::{OPERATIONS_NOT_ASKED, cluster_operations};

/// The endpoint type that requests brokers, as opposed to controllers.
const ENDPOINT_TYPE_BROKERS: i8 = 1;

pub async fn handle(context: Context, request: DescribeClusterRequest) -> DescribeClusterResponse {
    let broker = &context.broker;
    if context.version >= 1 && request.endpoint_type != ENDPOINT_TYPE_BROKERS {
        let code = match request.endpoint_type {
            2 => ErrorCode::MismatchedEndpointType,
            _ => ErrorCode::UnsupportedEndpointType,
        };
        return DescribeClusterResponse::default()
            .with_error_code(code.code())
            .with_error_message(Some(StrBytes::from_static_str(
                "this listener is that of a broker",
            )));
    }
    let cluster_id = broker
        .node
        .controller
        .read(|image| image.cluster_id().to_owned());
    let with_fenced = context.version >= 2 && request.include_fenced_brokers;
    let known: Vec<BrokerInfo> = broker
        .node
        .controller
        .read(|image| image.brokers().cloned().collect());
    let listener = &context.peer.listener;
    let addresses = known.iter().filter_map(|known| known.address_for(listener));
    let brokers = addresses.filter_map(|known| {
        let is_fenced = !broker.node.cluster.is_there(known.node_id);
        let answer = DescribeClusterBroker::default()
            .with_is_fenced(is_fenced)
            .with_broker_id(BrokerId(known.node_id))
            .with_host(StrBytes::from_string(known.host))
            .with_port(i32::from(known.port))
            .with_rack(known.rack.map(StrBytes::from_string));
        (with_fenced || !is_fenced).then_some(answer)
    });
    let operations = match request.include_cluster_authorized_operations {
        true => cluster_operations(&context),
        false => OPERATIONS_NOT_ASKED,
    };
    DescribeClusterResponse::default()
        .with_endpoint_type(ENDPOINT_TYPE_BROKERS)
        .with_cluster_id(StrBytes::from_string(cluster_id))
        .with_controller_id(BrokerId(broker.node.controller.leader()))
        .with_brokers(brokers.collect())
        .with_cluster_authorized_operations(operations)
}
