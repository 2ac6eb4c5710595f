//! ListConfigResources, versions 0 to 1 (KIP-714, KIP-1142): lists the resources that have configs.
//! Version 0 was called ListClientMetricsResources, and lists only client metrics subscriptions.

use streamgauge_cluster::controller::image::Image;
use streamgauge_config::ConfigImage;
use streamgauge_protocol::codec::StrBytes;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource};

use super::Context;
use super::describe_configs::{
    RESOURCE_BROKER, RESOURCE_BROKER_LOGGER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP,
    RESOURCE_TOPIC,
};
use super::kafka::list_config_resources_response::ConfigResource;
use super::kafka::{ListConfigResourcesRequest, ListConfigResourcesResponse};

const TYPES: [i8; 5] = [
    RESOURCE_TOPIC,
    RESOURCE_BROKER,
    RESOURCE_BROKER_LOGGER,
    RESOURCE_CLIENT_METRICS,
    RESOURCE_GROUP,
];

pub async fn handle(
    context: Context,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    if let Err(code) = context
        .rights
        .check(Operation::DescribeConfigs, Resource::Cluster)
    {
        return ListConfigResourcesResponse::default().with_error_code(code.code());
    }
    let types = match (context.version, request.resource_types.as_slice()) {
        (0, _) => &[RESOURCE_CLIENT_METRICS][..],
        (_, []) => &TYPES,
        (_, wanted) => wanted,
    };
    if types.iter().any(|wanted| !TYPES.contains(wanted)) {
        return ListConfigResourcesResponse::default()
            .with_error_code(ErrorCode::UnsupportedVersion.code());
    }
    let controller = &context.broker.node.controller;
    let resources = controller.read(|image| {
        // Iterate over the known types, so that a type requested twice is listed once.
        let wanted = TYPES.iter().filter(|known| types.contains(known));
        wanted.flat_map(|known| resources(image, *known)).collect()
    });
    ListConfigResourcesResponse::default().with_config_resources(resources)
}

fn resources(image: &Image, resource_type: i8) -> Vec<ConfigResource> {
    let names: Vec<String> = match resource_type {
        RESOURCE_TOPIC => image.topics().map(|topic| topic.name.clone()).collect(),
        RESOURCE_BROKER | RESOURCE_BROKER_LOGGER => {
            let brokers = image.broker_ids().into_iter();
            brokers.map(|broker| broker.to_string()).collect()
        }
        RESOURCE_CLIENT_METRICS => image.client_metrics().keys().cloned().collect(),
        _ => image.group_overrides().keys().cloned().collect(),
    };
    let resources = names.into_iter().map(|name| {
        ConfigResource::default()
            .with_resource_name(StrBytes::from_string(name))
            .with_resource_type(resource_type)
    });
    resources.collect()
}
