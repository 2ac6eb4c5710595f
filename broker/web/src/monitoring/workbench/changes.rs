//! Validates a sequence of topic changes against a copy of the metadata image.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::json;
use streamgauge_client::ClientError;
use streamgauge_cluster::controller::image::Image;
use streamgauge_operations::changes::{TopicChange, validate_each};
use streamgauge_process::blocking;
use streamgauge_protocol::error::ErrorCode;

use super::super::{Answer, Problem, json};
use super::call::{Call, Failure};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ToValidate {
    changes: Vec<TopicChange>,
}

/// `POST /api/changes/validate`
pub(super) async fn validate(call: &Call) -> Result<Answer, Failure> {
    let ToValidate { changes } = call.body()?;
    let errors = errors_of(call, changes).await?.into_iter();
    let errors =
        Vec::from_iter(errors.map(|error| error.map(|it| streamgauge_client::without_code(&it))));
    Ok(json(&json!({ "errors": errors }))?)
}

/// Returns the error, if any, that each change would get after the earlier ones are applied.
pub(super) async fn errors_of(
    call: &Call,
    changes: Vec<TopicChange>,
) -> Result<Vec<Option<ClientError>>, Failure> {
    // First validate each change through the Kafka API, which checks the caller's permissions.
    let mut errors = validate_each(&mut call.client().await?, &Vec::from_iter(&changes)).await;
    let node = Arc::clone(&call.broker.node);
    node.catch_up()
        .await
        .map_err(|it| Problem::unavailable(it.message))?;
    let validating = blocking::run(move || {
        let present = node.controller.read(Image::clone);
        let mut image = present.clone();
        for (change, error) in changes.iter().zip(&mut errors) {
            let depends_on_metadata = |error: &ClientError| {
                matches!(
                    error.code(),
                    Some(ErrorCode::InvalidConfig | ErrorCode::PolicyViolation)
                ) && change.decide(&node, &present).is_err()
            };
            if change.is_empty() || !error.as_ref().is_none_or(depends_on_metadata) {
                continue;
            }
            let decided = change.decide(&node, &image);
            let applied = decided.map(|records| records.into_iter().for_each(|it| image.apply(it)));
            *error = applied.err().map(|message| ClientError::Refused {
                what: format!("topic {}", change.topic),
                code: ErrorCode::InvalidConfig,
                message: Some(message),
            });
        }
        errors
    });
    Ok(validating
        .await
        .map_err(|it| Problem::unavailable(it.to_string()))?)
}
