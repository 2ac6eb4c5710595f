//! Alertmanager's API v2, for Prometheus, amtool and other Alertmanager clients. Requests are
//! handled by the broker that runs the notifier. An error is a JSON string, as those clients
//! expect.

mod alerts;
mod posting;
mod silences;

use std::sync::Arc;
use std::time::Duration;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::json;
use streamgauge_alerting::alert::Time;
use streamgauge_alerting::alertmanager::{outline, parse_matchers};
use streamgauge_alerting::matcher::Matcher;
use streamgauge_common::regexp::RegexBudget;
use streamgauge_node::services::Broker;
use streamgauge_physical_plan::plan::read_timestamp;

use super::alerts::elsewhere;
use super::silences::check_size;
use super::{Answer, ApiRequest, JSON, Problem, json};
pub(super) use posting::post;

/// The Alertmanager version to report. amtool warns if it differs from its own.
const LIKE_VERSION: &str = "0.25.0";
/// The timeout for the broker that runs the notifier. Prometheus gives up after 10 s.
const TIME_MAX: Duration = Duration::from_secs(8);

/// Answers `/api/v2/…`.
pub(super) async fn answer(broker: &Arc<Broker>, path: &[&str], request: &ApiRequest) -> Answer {
    route(broker, path, request).await.unwrap_or_else(refusal)
}

fn refusal(problem: Problem) -> Answer {
    Answer {
        status: problem.status,
        content_type: JSON,
        body: json!(problem.reason).to_string().into(),
    }
}

async fn route(
    broker: &Arc<Broker>,
    path: &[&str],
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let method = request.method.as_str();
    // POST handlers forward the request themselves, as they may have to create the notifier first.
    if method != "POST"
        && let Some(answer) = elsewhere(broker, request, TIME_MAX).await?
    {
        return Ok(answer);
    }
    match (method, path) {
        ("POST", ["alerts"]) => post(broker, request).await,
        ("GET", ["alerts"]) => alerts::list(broker, request).await,
        ("GET", ["alerts", "groups"]) => alerts::groups(broker, request).await,
        ("GET", ["silences"]) => silences::list(broker, request).await,
        ("POST", ["silences"]) => silences::put(broker, request).await,
        ("GET", ["silence", id]) => silences::describe(broker, id).await,
        ("DELETE", ["silence", id]) => silences::end(broker, id).await,
        ("GET", ["receivers"]) => receivers(broker),
        ("GET", ["status"]) => status(broker),
        _ => Err(Problem::not_found(format!(
            "there is no {method} /api/v2/{}",
            path.join("/")
        ))),
    }
}

fn receivers(broker: &Broker) -> Result<Answer, Problem> {
    let receivers = broker.notifier.receivers();
    let names = receivers.names().into_iter();
    json(&Vec::from_iter(names.map(|name| json!({ "name": name }))))
}

fn status(broker: &Broker) -> Result<Answer, Problem> {
    json(&json!({
        // Report Alertmanager's gossip as disabled: to a client, all brokers are one instance.
        "cluster": { "status": "disabled", "peers": [] },
        "config": { "original": outline(&broker.notifier.receivers()) },
        "uptime": Time::new(broker.meters.started_at_ms),
        "versionInfo": {
            "version": format!("{LIKE_VERSION}+streamgauge.{}", env!("CARGO_PKG_VERSION")),
            "revision": "",
            "branch": "",
            "buildUser": "",
            "buildDate": "",
            "goVersion": "",
        },
    }))
}

/// Fails with 503 while a standby replaces the notifier. A standby has only the built-in alerts,
/// and of its silences only new ones are passed back to the notifier.
fn refuse_on_standby(broker: &Broker) -> Result<(), Problem> {
    match broker.notifier.standby_broker() {
        Some(_) => Err(Problem::unavailable(
            "the notifier is down; `alert list` shows why",
        )),
        None => Ok(()),
    }
}

/// Parses the matchers in all `filter` parameters.
fn filter(request: &ApiRequest) -> Result<Vec<Matcher>, Problem> {
    let texts = request.parameters.iter().filter(|it| it.0 == "filter");
    let matchers = matchers(&Vec::from_iter(texts.map(|it| it.1.clone())));
    matchers.map_err(|reason| Problem::bad_request(format!("the filter: {reason}")))
}

fn matchers(texts: &[String]) -> Result<Vec<Matcher>, String> {
    check_size(texts.len(), texts.iter().map(String::len).sum())?;
    let mut budget = RegexBudget::for_request();
    let lists = texts.iter().map(|text| parse_matchers(text, &mut budget));
    Ok(lists.collect::<Result<Vec<_>, _>>()?.concat())
}

/// Quotes and escapes a value for use in a matcher.
fn quoted(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', r"\\").replace('"', "\\\""))
}

/// Parses a boolean parameter that defaults to true.
fn flag(request: &ApiRequest, name: &str) -> Result<bool, Problem> {
    match request
        .parameter(name)
        .map(str::to_ascii_lowercase)
        .as_deref()
    {
        None | Some("" | "true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(Problem::bad_request(format!(
            "{name} is {other:?}, expected true or false"
        ))),
    }
}

fn body<T: DeserializeOwned>(request: &ApiRequest, expected: &str) -> Result<T, Problem> {
    // Replace invalid UTF-8 instead of failing, as forwarding a request does too.
    let text = String::from_utf8_lossy(&request.body);
    let read = serde_json::from_str(text.trim_start_matches('\u{feff}'));
    read.map_err(|error| Problem::bad_request(format!("the body is not {expected}: {error}")))
}

/// Deserialises an optional time. Year 1 means none, because Go's clients send that for no time.
fn time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    let read = |text: String| match read_timestamp(&text) {
        Some(time_ms) => Ok(Time::new(time_ms).milliseconds()),
        None => Err(D::Error::custom(
            "expected a time such as 2027-01-31T22:00:00Z",
        )),
    };
    let text = text.filter(|it| !it.is_empty() && !it.starts_with("0001-01-01"));
    text.map(read).transpose()
}
