//! `POST /api/v2/alerts` and `POST /api/v1/alerts`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::json;
use streamgauge_alerting::posted::{Posted, Receipt};
use streamgauge_node::services::Broker;
use tokio::time::{Instant, sleep, timeout_at};

use super::{TIME_MAX, body, time};
use crate::monitoring::alerts::{elsewhere, need_notifier};
use crate::monitoring::{Answer, ApiRequest, Problem, Scope, json};

const RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Alert {
    labels: Option<Texts>,
    annotations: Option<Texts>,
    #[serde(deserialize_with = "time")]
    starts_at: Option<i64>,
    #[serde(deserialize_with = "time")]
    ends_at: Option<i64>,
    #[serde(rename = "generatorURL", alias = "generatorUrl")]
    generator_url: Option<String>,
}

/// Labels or annotations. As in Go, a null value is read as the empty string.
type Texts = BTreeMap<String, Option<String>>;

impl From<Alert> for Posted {
    fn from(alert: Alert) -> Posted {
        let [labels, annotations] = [alert.labels, alert.annotations].map(|texts| {
            let texts = texts.into_iter().flatten();
            texts
                .map(|(name, text)| (name, text.unwrap_or_default()))
                .collect()
        });
        Posted {
            labels,
            annotations,
            starts_at: alert.starts_at,
            ends_at: alert.ends_at,
            generator_url: alert.generator_url.unwrap_or_default(),
        }
    }
}

/// Stores posted alerts. It retries for up to `TIME_MAX` to outlast a leader election, because
/// Prometheus does not retry before its next resend.
pub(in crate::monitoring) async fn post(
    broker: &Arc<Broker>,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let alerts: Vec<Alert> = body(request, "a JSON array of alerts")?;
    let alerts = Arc::from_iter(alerts.into_iter().map(Posted::from));
    let deadline = Instant::now() + TIME_MAX;
    loop {
        let answered = timeout_at(deadline, attempt(broker, request, &alerts)).await;
        let answered = answered.unwrap_or_else(|_| Err(unavailable()));
        let status = answered
            .as_ref()
            .map_or_else(|it| it.status, |it| it.status);
        if status != StatusCode::SERVICE_UNAVAILABLE
            || request.scope == Scope::Broker
            || deadline <= Instant::now() + RETRY_BACKOFF
        {
            return answered;
        }
        sleep(RETRY_BACKOFF).await;
    }
}

async fn attempt(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    alerts: &Arc<[Posted]>,
) -> Result<Answer, Problem> {
    need_notifier(broker).await?;
    // Forward with half the timeout, so that there is time to retry if the leader has failed.
    if let Some(answer) = elsewhere(broker, request, TIME_MAX / 2).await? {
        return Ok(answer);
    }
    let receipt = broker.notifier.post(Arc::clone(alerts)).await;
    acknowledge(&receipt.map_err(|_| unavailable())?)
}

fn unavailable() -> Problem {
    Problem::unavailable("the notifier cannot store alerts now; send them again")
}

fn acknowledge(receipt: &Receipt) -> Result<Answer, Problem> {
    if receipt.left_out > 0 {
        return Err(Problem {
            status: StatusCode::TOO_MANY_REQUESTS,
            reason: format!(
                "the cluster has too many alerts, and refused {} of these; alert on fewer series",
                receipt.left_out
            ),
        });
    }
    if let Some((index, error)) = receipt.invalid.first() {
        let count = receipt.invalid.len();
        return Err(Problem::bad_request(format!(
            "the alert at index {index}: {error} ({count} invalid in all; any others were taken)"
        )));
    }
    let mut answer = json!({ "status": "success" });
    if receipt.unrouted > 0 {
        answer["warnings"] = json!([format!(
            "nobody is notified of {} of these alerts; set alert.receivers.file to a file with a \
             route",
            receipt.unrouted
        )]);
    }
    json(&answer)
}
