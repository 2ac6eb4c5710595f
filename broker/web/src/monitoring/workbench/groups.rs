//! Resets the offsets of groups, and deletes groups.

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use streamgauge_operations::offsets::{self, Reset};
use streamgauge_protocol::error::ErrorCode;

use super::super::{Answer, Problem, json};
use super::call::{Call, Failure};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToReset {
    to: String,
    #[serde(default)]
    topics: Vec<String>,
    partition: Option<i32>,
    #[serde(default)]
    dry_run: bool,
}

/// `POST /api/groups/GROUP/offsets`
pub(super) async fn reset_offsets(call: &Call) -> Result<Answer, Failure> {
    let ToReset {
        to,
        topics,
        partition,
        dry_run,
    } = call.body()?;
    if partition.is_some() && topics.is_empty() {
        return Err(Problem::bad_request("partition needs topics").into());
    }
    let to =
        offsets::position(&to).map_err(|reason| Problem::bad_request(format!("to {reason}")))?;
    let reset = Reset {
        group: call.name(),
        to,
        topics: &topics,
        partition,
        dry_run,
    };
    let partitions = reset.run(call.client().await?).await?;
    if !dry_run {
        call.audit();
    }
    Ok(json(&json!({ "partitions": partitions }))?)
}

/// `DELETE /api/groups/GROUP`
pub(super) async fn delete(call: &Call) -> Result<Answer, Failure> {
    call.check_no_body()?;
    let group = call.name();
    let deleted = call.client().await?.delete_group(group).await;
    deleted.map_err(|error| match error.code() {
        Some(ErrorCode::NonEmptyGroup) => Failure::from(Problem {
            status: StatusCode::CONFLICT,
            reason: format!("group {group} has members; help: stop its consumers first"),
        }),
        Some(ErrorCode::GroupIdNotFound) => {
            Problem::not_found(format!("group '{group}' does not exist")).into()
        }
        _ => error.into(),
    })?;
    call.audit();
    Ok(json(&json!({ "done": "deleted" }))?)
}
