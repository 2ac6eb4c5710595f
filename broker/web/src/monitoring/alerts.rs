//! The routes for alerts and receivers. Only the broker that leads the notifier's partition has
//! their state, so other brokers forward requests to it.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use streamgauge_alerting::TestError;
use streamgauge_alerting::alert::{AlertId, Time};
use streamgauge_alerting::overview::Overview;
use streamgauge_alerting::posted::{GeneratorUrls, is_posted};
use streamgauge_alerting::topics::alert_topics;
use streamgauge_node::services::Broker;
use streamgauge_node::services::alerts::NotifierPlace;
use streamgauge_operations::receivers::unknown_receiver;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;

use super::alert_json::Now;
use super::{Answer, ApiRequest, PATIENCE, Problem, Scope, ask_one, json};

/// The default for the `limit` of an alert list.
const ALERTS_DEFAULT: i64 = 500;
pub(super) const ALERTS_MAX: i64 = 10_000;
/// The timeout for forwarding a receiver test, which may have to deliver two messages.
const TEST_TIME_MAX: Duration = Duration::from_secs(65);
/// How long a request for alerts waits for their values to be refreshed.
pub(super) const REFRESH_TIME_MAX: Duration = Duration::from_millis(500);
/// Retry interval for requests to this broker's notifier while it is starting.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Forwards a request if another broker runs the notifier. Returns `None` to handle it locally.
pub(super) async fn elsewhere(
    broker: &Broker,
    request: &ApiRequest,
    time_max: Duration,
) -> Result<Option<Answer>, Problem> {
    let changing = || Problem::unavailable("the notifier of alerts is moving to another broker");
    match broker.notifier_place() {
        NotifierPlace::Nowhere | NotifierPlace::Here => Ok(None),
        NotifierPlace::On(other) if request.scope == Scope::Cluster => {
            ask_one(broker, other, request, time_max).await.map(Some)
        }
        NotifierPlace::On(_) | NotifierPlace::Lost => Err(changing()),
    }
}

/// Creates the notifier if the cluster has none yet.
pub(super) async fn need_notifier(broker: &Arc<Broker>) -> Result<(), Problem> {
    if broker.notifier_place() == NotifierPlace::Nowhere {
        let created = broker.create_notifier().await;
        created.map_err(|refusal| Problem::unavailable(refusal.message))?;
    }
    Ok(())
}

/// Sends a request to this broker's notifier, and retries while the notifier is starting.
pub(super) async fn ask<T, F: Future<Output = Result<T, ErrorCode>>>(
    request: impl Fn() -> F,
) -> Result<T, Problem> {
    let asking = async {
        loop {
            match request().await {
                Ok(answer) => return answer,
                Err(_) => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        }
    };
    let answer = tokio::time::timeout(PATIENCE, asking).await;
    answer.map_err(|_| Problem::unavailable("the notifier of alerts is starting; retry"))
}

/// Returns up to `alerts_max` current alerts. Call it only after [`elsewhere`] returned `None`.
pub(super) async fn overview(broker: &Broker, alerts_max: usize) -> Result<Overview, Problem> {
    let mut overview = match broker.notifier_place() {
        NotifierPlace::Nowhere => Overview::default(),
        _ => ask(|| broker.notifier.overview(alerts_max)).await?,
    };
    let alerts = Vec::from_iter(overview.alerts.iter_mut().map(|shown| {
        let id = AlertId::new(&shown.topic, &shown.change);
        (id, &mut shown.change)
    }));
    let refresher = broker.notifier.refresher();
    refresher.refresh(alerts, REFRESH_TIME_MAX).await;
    Ok(overview)
}

/// `GET /api/alerts?limit=`: the current alerts, silences and receivers.
pub(super) async fn list(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let limit = request.number("limit")?.unwrap_or(ALERTS_DEFAULT);
    let limit = usize::try_from(limit.clamp(0, ALERTS_MAX)).unwrap_or(0);
    let overview = overview(broker, limit).await?;
    let notifier = &broker.notifier;
    let receivers = notifier.receivers();
    let topics = alert_topics(&broker.node, &receivers.topics);
    let generator_urls = match overview.alerts.iter().any(|it| is_posted(&it.change)) {
        true => ask(|| notifier.generator_urls()).await?,
        false => GeneratorUrls::default(),
    };
    let now = Now {
        generator_urls,
        faults: notifier.refresher().faults(&topics),
        overview,
        topics,
        receivers,
        problem: notifier.problem(),
        has_file: broker.node.config.alert_receivers_file.is_some(),
        last: notifier.look_back(|history| {
            let spans = history.spans(i64::MIN, i64::MAX).into_values().flatten();
            spans
                .filter(|span| span.to.is_some())
                .max_by_key(|span| span.to)
        }),
        now_ms: clock::now_ms(),
    };
    json(&now.to_json())
}

/// `GET /api/alerts/route?label=NAME=VALUE&notify=&time=`: previews which receivers would be
/// notified of an alert with these labels.
pub(super) async fn route(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let all = |wanted: &str| {
        let found = request.parameters.iter().filter(|it| it.0 == wanted);
        Vec::from_iter(found.map(|(_, value)| value.as_str()))
    };
    let mut names = request.parameters.iter().map(|(name, _)| name.as_str());
    if let Some(name) = names.find(|name| !["label", "notify", "time"].contains(name)) {
        let reason = format!("unknown parameter {name}; write a label as label={name}=VALUE");
        return Err(Problem::bad_request(reason));
    }
    let now_ms = clock::now_ms();
    let at_ms = Time::new(request.time("time", now_ms)?.unwrap_or(now_ms)).milliseconds();
    let receivers = broker.notifier.receivers();
    let change = receivers.imagine(&all("label"), &all("notify"), at_ms);
    let change = change.map_err(Problem::bad_request)?;
    json(&match broker.notifier_place() {
        NotifierPlace::Nowhere => receivers.preview(&change, at_ms),
        _ => ask(|| broker.notifier.preview(change.clone(), at_ms)).await?,
    })
}

/// `POST /api/receivers/NAME/test`: sends a test notification to the receiver.
pub(super) async fn test(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    name: &str,
) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, request, TEST_TIME_MAX).await? {
        return Ok(answer);
    }
    match broker.notifier.test(name, clock::now_ms()).await {
        Ok(()) => json(&json!({ "sent": name })),
        Err(TestError::Unknown) => {
            let receivers = broker.notifier.receivers();
            let names: Vec<&str> = receivers.by_name.keys().map(String::as_str).collect();
            Err(Problem::not_found(unknown_receiver(name, &names)))
        }
        Err(TestError::Failed(reason)) => Err(Problem {
            status: hyper::StatusCode::BAD_GATEWAY,
            reason: format!("receiver {name}: {reason}"),
        }),
    }
}
