//! The part of Prometheus' HTTP API that Grafana's data source uses, so that Grafana shows derived
//! topics and alerts without a plugin.
//!
//! Answers have Prometheus' form, errors too. Times are seconds since the epoch with a fraction.

mod admission;
mod alert_series;
mod query;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use streamgauge_aggregator::plan::read_timestamp;
use streamgauge_alerting::topics::alert_topics;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::promql::metrics::{Metric, metrics};
use streamgauge_results::promql::{
    ALERTS, Labels, METRIC_NAME, PromqlError, QueryPermit, Selector, duration_ms,
};

use self::admission::{Admitted, admit};
use self::query::Kind;
use super::{Answer, JSON, PATIENCE, Problem, Question, alerts};

/// Without a `start`, series are looked for in this time.
const LOOK_BACK_MS: i64 = 3_600_000;
const TIME_MAX: Duration = Duration::from_secs(60);

/// Clients go by this to know what the API can do. Since this version, `labels` takes `match[]`.
const LIKE_VERSION: &str = "2.24.0";

struct Failure {
    status: StatusCode,
    /// Prometheus' name for the kind of error.
    kind: &'static str,
    reason: String,
}

impl Failure {
    fn bad(reason: impl Into<String>) -> Failure {
        Failure {
            status: StatusCode::BAD_REQUEST,
            kind: "bad_data",
            reason: reason.into(),
        }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        let kind = match problem.status {
            StatusCode::BAD_REQUEST => "bad_data",
            StatusCode::SERVICE_UNAVAILABLE => "unavailable",
            _ => "execution",
        };
        Failure {
            status: problem.status,
            kind,
            reason: problem.reason,
        }
    }
}

impl From<PromqlError> for Failure {
    fn from(error: PromqlError) -> Failure {
        let (status, kind) = match error {
            PromqlError::Bad(_) => (StatusCode::BAD_REQUEST, "bad_data"),
            PromqlError::Failed(_) => (StatusCode::UNPROCESSABLE_ENTITY, "execution"),
            PromqlError::Results(_) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        Failure {
            status,
            kind,
            reason: error.to_string(),
        }
    }
}

/// What an answer says, and what it lacks.
#[derive(Serialize)]
struct Success<T> {
    status: &'static str,
    data: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

type Answered = Result<Answer, Failure>;

fn success(data: impl Serialize, warnings: Vec<String>) -> Answered {
    let success = Success {
        status: "success",
        data,
        warnings,
    };
    let body = serde_json::to_vec(&success);
    // Strings and numbers cannot fail to serialise.
    Ok(ok(Bytes::from(body.unwrap_or_default())))
}

fn ok(body: Bytes) -> Answer {
    Answer {
        status: StatusCode::OK,
        content_type: JSON,
        body,
    }
}

/// Answers `/api/v1/…`.
pub(super) async fn answer(broker: &Arc<Broker>, path: &[&str], question: &Question) -> Answer {
    if let ["rules" | "alerts"] = path {
        match alerts::elsewhere(broker, question, PATIENCE * 2).await {
            Ok(None) => {}
            Ok(Some(answer)) => return answer,
            Err(problem) => return answer_with(Err(problem.into())),
        }
    }
    let answered = match path {
        ["rules"] => rules::rules(broker, question).await,
        ["alerts"] => rules::alerts(broker).await,
        ["query"] => within(question, query::answer(broker, question, Kind::Instant)).await,
        ["query_range"] => within(question, query::answer(broker, question, Kind::Range)).await,
        ["series"] => within(question, series(broker, question)).await,
        ["labels"] => within(question, labels(broker, question)).await,
        ["label", label, "values"] => within(question, values(broker, question, label)).await,
        ["metadata"] => metadata(broker, question),
        ["status", "buildinfo"] => build_info(),
        // Results have no exemplars.
        ["query_exemplars"] => success([(); 0], Vec::new()),
        _ => Err(Failure {
            status: StatusCode::NOT_FOUND,
            kind: "not_found",
            reason: format!(
                "there is no /api/v1/{} here; this is the part of Prometheus' API that Grafana \
                 needs to show results and alerts",
                path.join("/")
            ),
        }),
    };
    answer_with(answered)
}

fn answer_with(answered: Answered) -> Answer {
    answered.unwrap_or_else(|failure| {
        let body = json!({ "status": "error", "errorType": failure.kind, "error": failure.reason });
        Answer {
            status: failure.status,
            content_type: JSON,
            body: Bytes::from(body.to_string()),
        }
    })
}

/// Gives up after a while, or after the client's `timeout`.
async fn within(question: &Question, answering: impl Future<Output = Answered>) -> Answered {
    let wanted = question.parameter("timeout").and_then(milliseconds);
    let wanted = wanted.and_then(|wanted| u64::try_from(wanted).ok());
    let time_max = wanted.map_or(TIME_MAX, |wanted| {
        TIME_MAX.min(Duration::from_millis(wanted))
    });
    match tokio::time::timeout(time_max, answering).await {
        Ok(answered) => answered,
        Err(_) => Err(Failure {
            status: StatusCode::SERVICE_UNAVAILABLE,
            kind: "timeout",
            reason: format!("no answer within {} s", time_max.as_secs_f64()),
        }),
    }
}

async fn series(broker: &Arc<Broker>, question: &Question) -> Answered {
    let (permit, selectors) = match selectors(broker, question, Selector::names_alerts).await? {
        Admitted::Here(permit, selectors) => (permit, selectors),
        Admitted::Elsewhere(answer) => return Ok(answer),
    };
    if selectors.is_empty() {
        return Err(Failure::bad("the parameter match[] is missing"));
    }
    let mut warnings = Vec::new();
    let found = find_series(broker, &permit, question, &selectors, &mut warnings).await?;
    success(limited(found, question, &mut warnings)?, warnings)
}

async fn find_series(
    broker: &Arc<Broker>,
    permit: &QueryPermit,
    question: &Question,
    selectors: &[Selector],
    warnings: &mut Vec<String>,
) -> Result<BTreeSet<Labels>, Failure> {
    let now_ms = clock::now_ms();
    let end_ms = time(question, "end")?.unwrap_or(now_ms);
    let start_ms = time(question, "start")?.unwrap_or(end_ms - LOOK_BACK_MS);
    let finding = (broker.results).series_with(permit, selectors, start_ms, end_ms, now_ms);
    let (mut found, failures) = finding.await;
    warnings.extend(failures.iter().map(ToString::to_string));
    let time_ms = start_ms..=end_ms;
    found.extend(alert_series::labels(broker, permit, selectors, time_ms, warnings).await?);
    Ok(found)
}

/// The labels of results follow from the declarations, so no topic is read.
async fn labels(broker: &Arc<Broker>, question: &Question) -> Answered {
    let (permit, selectors) = match selectors(broker, question, Selector::names_alerts).await? {
        Admitted::Here(permit, selectors) => (permit, selectors),
        Admitted::Elsewhere(answer) => return Ok(answer),
    };
    let mut warnings = Vec::new();
    let start_ms = time(question, "start").ok().flatten();
    let time_ms = start_ms.unwrap_or(i64::MIN)..=i64::MAX;
    let alerts = alert_series::labels(broker, &permit, &selectors, time_ms, &mut warnings);
    let mut labels = BTreeSet::from_iter(alerts.await?.into_iter().flat_map(Labels::into_keys));
    for metric in matching(broker, &selectors) {
        labels.insert(METRIC_NAME.to_owned());
        labels.extend(metric.label_names().map(str::to_owned));
    }
    success(limited(labels, question, &mut warnings)?, warnings)
}

async fn values(broker: &Arc<Broker>, question: &Question, label: &str) -> Answered {
    let mut warnings = Vec::new();
    let needs_alerts = |selector: &Selector| label != METRIC_NAME && selector.names_alerts();
    let (permit, mut selectors) = match selectors(broker, question, needs_alerts).await? {
        Admitted::Here(permit, selectors) => (permit, selectors),
        Admitted::Elsewhere(answer) => return Ok(answer),
    };
    if label == METRIC_NAME {
        let names = metric_names(broker, &selectors);
        return success(limited(names, question, &mut warnings)?, warnings);
    }
    if selectors.is_empty() {
        selectors.push(Selector::with_label(label));
    }
    let found = find_series(broker, &permit, question, &selectors, &mut warnings).await?;
    let values = found
        .into_iter()
        .filter_map(|mut labels| labels.remove(label));
    let values: BTreeSet<String> = values.collect();
    success(limited(values, question, &mut warnings)?, warnings)
}

fn metric_names(broker: &Broker, selectors: &[Selector]) -> BTreeSet<String> {
    let has_alerts = match selectors {
        [] => !alert_topics(&broker.node, &broker.notifier.receivers().topics).is_empty(),
        _ => selectors.iter().any(Selector::names_alerts),
    };
    let names = matching(broker, selectors).into_iter();
    let names = names.map(|metric| metric.name);
    names.chain(has_alerts.then(|| ALERTS.to_owned())).collect()
}

fn metadata(broker: &Arc<Broker>, question: &Question) -> Answered {
    let wanted = question
        .parameter("metric")
        .filter(|wanted| !wanted.is_empty());
    let known = metrics(&broker.results.topics()).into_iter();
    let known = known.filter(|metric| wanted.is_none_or(|wanted| metric.name == wanted));
    let known = known.map(|metric| {
        let about = json!([{ "type": "gauge", "help": metric.help(), "unit": "" }]);
        (metric.name, about)
    });
    let known: BTreeMap<String, Value> = known.collect();
    let mut warnings = Vec::new();
    let known = limited(known, question, &mut warnings)?;
    success(known.into_iter().collect::<BTreeMap<_, _>>(), warnings)
}

fn build_info() -> Answered {
    let version = env!("CARGO_PKG_VERSION");
    let data = json!({
        "version": format!("{LIKE_VERSION}+streamgauge.{version}"),
        "revision": "",
        "branch": "",
        "buildUser": "",
        "buildDate": "",
        "goVersion": "",
    });
    success(data, Vec::new())
}

/// The metrics that the parameters `match[]` allow.
fn matching(broker: &Broker, selectors: &[Selector]) -> Vec<Metric> {
    let mut known = metrics(&broker.results.topics());
    if !selectors.is_empty() {
        known.retain(|metric| selectors.iter().any(|selector| metric.may_match(selector)));
    }
    known
}

/// Parses the parameters `match[]`.
async fn selectors(
    broker: &Broker,
    question: &Question,
    needs_alerts: impl Fn(&Selector) -> bool,
) -> Result<Admitted<Vec<Selector>>, Failure> {
    let texts = selector_texts(question);
    let any = |all: &Vec<Selector>| all.iter().any(needs_alerts);
    admit(broker, question, move || parse_selectors(&texts), any).await
}

fn selector_texts(question: &Question) -> Vec<String> {
    let parameters = question.parameters.iter();
    let selectors = parameters.filter(|(name, _)| matches!(&**name, "match[]" | "match"));
    selectors.map(|(_, text)| text.clone()).collect()
}

fn parse_selectors(texts: &[String]) -> Result<Vec<Selector>, PromqlError> {
    texts.iter().map(|text| Selector::parse(text)).collect()
}

/// Keeps as many as the parameter `limit` allows, and says if there are more.
fn limited<T>(
    found: impl IntoIterator<Item = T>,
    question: &Question,
    warnings: &mut Vec<String>,
) -> Result<Vec<T>, Failure> {
    let limit = question
        .number("limit")
        .map_err(|problem| Failure::bad(problem.reason))?;
    let limit = usize::try_from(limit.unwrap_or(0))
        .ok()
        .filter(|limit| *limit > 0);
    let mut found: Vec<T> = found.into_iter().collect();
    if let Some(limit) = limit
        && found.len() > limit
    {
        found.truncate(limit);
        warnings.push("results truncated due to limit".to_owned());
    }
    Ok(found)
}

fn time(question: &Question, name: &str) -> Result<Option<i64>, Failure> {
    let Some(text) = question.parameter(name).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let time_ms = seconds(text).or_else(|| read_timestamp(text));
    let wrong = || {
        Failure::bad(format!(
            "{name} is {text:?}, expected seconds or an RFC 3339 time"
        ))
    };
    time_ms.map(Some).ok_or_else(wrong)
}

/// Reads a number of seconds, or a duration such as `1m`.
fn milliseconds(text: &str) -> Option<i64> {
    seconds(text).or_else(|| duration_ms(text))
}

fn seconds(text: &str) -> Option<i64> {
    /// Far beyond every time, and still exact.
    const SECONDS_MAX: f64 = 1e12;
    let seconds: f64 = text.parse().ok()?;
    (seconds.abs() < SECONDS_MAX).then(|| (seconds * 1000.0).round() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_seconds_or_texts() {
        assert_eq!(milliseconds("1763805600.123"), Some(1_763_805_600_123));
        assert_eq!(
            (milliseconds("15"), milliseconds("1m")),
            (Some(15_000), Some(60_000))
        );
        for text in ["", "NaN", "inf", "1e300", "soon"] {
            assert_eq!(milliseconds(text), None, "{text}");
        }
    }
}
