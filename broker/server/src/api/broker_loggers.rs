//! Alters the config resource BROKER_LOGGER (KIP-412). Each broker changes its own log levels.

use bytes::Bytes;
use streamgauge_cluster::controller::decide::Refusal;
use streamgauge_process::log_levels;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame;

use super::alter_configs::{DELETE, SET};
use super::describe_configs::RESOURCE_BROKER_LOGGER;
use super::kafka::IncrementalAlterConfigsRequest;
use super::kafka::incremental_alter_configs_request::AlterConfigsResource;

/// Whether an IncrementalAlterConfigs request names loggers, and so must not be forwarded.
pub(super) fn are_altered_by(mut frame: Bytes) -> bool {
    let request = frame::take_request_header(&mut frame).and_then(|(header, api)| {
        frame::decode_request::<IncrementalAlterConfigsRequest>(api, header.api_version, frame)
    });
    let mut resources = request.iter().flat_map(|request| &request.resources);
    resources.any(|resource| resource.resource_type == RESOURCE_BROKER_LOGGER)
}

pub(super) fn alter(
    resource: &AlterConfigsResource,
    node_id: i32,
    validate_only: bool,
) -> Result<(), Refusal> {
    let invalid = |message: String| Refusal::new(ErrorCode::InvalidRequest, message);
    if resource.resource_name.parse() != Ok(node_id) {
        let name = &resource.resource_name;
        return Err(invalid(format!(
            "Unexpected broker id, expected {node_id}, but received {name}"
        )));
    }
    let changes = resource.configs.iter().map(|config| {
        match (config.config_operation, config.value.as_deref()) {
            (SET, Some(level)) => Ok((config.name.as_str(), Some(level))),
            (DELETE, _) => Ok((config.name.as_str(), None)),
            _ => Err(invalid("A log level can only be set or deleted".to_owned())),
        }
    });
    let changes = changes.collect::<Result<Vec<_>, _>>()?;
    let changed = log_levels::of_process().change(changes, validate_only);
    changed.map_err(|message| Refusal::new(ErrorCode::InvalidConfig, message))
}
