//! Sends any number of alerts in requests of a size that receivers accept.

use hyper::StatusCode;
use serde_json::Value;

use super::attempt::{Attempt, Progress, part_of};
use super::post::{Posted, post_json};
use crate::receivers::Endpoint;
use crate::state::Reported;

const ALERTS_PER_REQUEST_MAX: usize = 200;
/// The maximum request size. Only a request with a single alert may exceed it.
const REQUEST_BYTES_MAX: usize = 512 << 10;

/// Posts the undelivered alerts in batches. Halves a batch that is too large, and continues after a
/// batch whose content is rejected. Any other failure ends the attempt.
pub async fn post_all(
    endpoint: &Endpoint,
    alerts: &[Reported],
    format: impl Fn(&[&Reported]) -> Value,
    progress: &mut Progress,
) -> Attempt {
    let pending = progress.pending(alerts.iter(), part_of);
    let mut stack: Vec<&[&Reported]> = pending.chunks(ALERTS_PER_REQUEST_MAX).rev().collect();
    let mut outcome = Attempt::delivered();
    while let Some(batch) = stack.pop() {
        let (first, second) = batch.split_at(batch.len() / 2);
        let can_halve = !first.is_empty();
        let body = format(batch).to_string();
        if can_halve && body.len() > REQUEST_BYTES_MAX {
            stack.extend([second, first]);
            continue;
        }
        let Posted { status, attempt } = post_json(endpoint, body).await;
        match status {
            _ if attempt.result.is_ok() => {
                batch.iter().for_each(|alert| progress.add(part_of(alert)));
            }
            Some(StatusCode::PAYLOAD_TOO_LARGE) if can_halve => stack.extend([second, first]),
            Some(
                StatusCode::BAD_REQUEST
                | StatusCode::PAYLOAD_TOO_LARGE
                | StatusCode::UNPROCESSABLE_ENTITY,
            ) => outcome = attempt,
            _ => return attempt,
        }
    }
    outcome
}
