//! The part of Prometheus' HTTP API that Grafana's data source uses, so that Grafana shows derived
//! topics and alerts without a plugin.
//!
//! Responses, including errors, use Prometheus' format. Times are fractional seconds since the
//! epoch.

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
use streamgauge_alerting::topics::alert_topics;
use streamgauge_jobs::log::Outage;
use streamgauge_node::services::Broker;
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_process::clock;
use streamgauge_results::ResultsError;
use streamgauge_results::promql::lookup::{Found, Lookup};
use streamgauge_results::promql::memory::Memory;
use streamgauge_results::promql::metrics::{Metric, metrics};
use streamgauge_results::promql::{
    ALERTS, Labels, METRIC_NAME, PromqlError, QueryPermit, Selector, duration_ms, parse_selectors,
};

use super::memory::retry_in_turn;
use super::reply::{self, Fragments, Reply};
use super::{Answer, ApiRequest, JSON, PATIENCE, Problem, alertmanager, alerts};
use admission::{Admitted, admit};
use query::Kind;

/// How far before `end` a series lookup begins, if the request has no `start`.
const LOOK_BACK_MS: i64 = 3_600_000;
const TIME_MAX: Duration = Duration::from_secs(60);
/// How long a query is retried while it fails for lack of memory.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);

/// The Prometheus version to report. Clients detect features by it: from 2.24 on, `labels` accepts
/// `match[]`.
const LIKE_VERSION: &str = "2.24.0";

struct Failure {
    status: StatusCode,
    /// Prometheus' name for the kind of error.
    kind: &'static str,
    reason: String,
    /// True if the query failed because other work held the working memory, so it may be retried.
    lacks_memory: bool,
}

impl Failure {
    fn of_query(error: PromqlError, permit: &QueryPermit) -> Failure {
        let lacks_memory = match (Memory::of(permit).shortage(), &error) {
            (Some(shortage), _) => shortage.is_temporary(),
            (None, PromqlError::Results(ResultsError::Unreadable { error, .. })) => {
                error.outage() == Some(Outage::WorkingMemory)
            }
            (None, PromqlError::Results(_)) => false,
            (None, _) => return error.into(),
        };
        Failure {
            lacks_memory,
            ..Problem::unavailable(error.to_string()).into()
        }
    }

    fn bad(reason: impl Into<String>) -> Failure {
        Failure {
            status: StatusCode::BAD_REQUEST,
            kind: "bad_data",
            reason: reason.into(),
            lacks_memory: false,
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
            lacks_memory: false,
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
            lacks_memory: false,
        }
    }
}

type Answered = Result<Reply, Failure>;

fn success(data: impl Serialize, warnings: Vec<String>) -> Answered {
    #[derive(Serialize)]
    struct Success<T> {
        status: &'static str,
        data: T,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
    }
    let status = "success";
    Ok(Reply::Whole(reply::json(&Success {
        status,
        data,
        warnings,
    })?))
}

fn streamed(data: Fragments, warnings: &[String], permit: &QueryPermit) -> Reply {
    let tail = match warnings {
        [] => "}".to_owned(),
        _ => format!(",\"warnings\":{}}}", json!(warnings)),
    };
    let text = reply::enclosed("{\"status\":\"success\",\"data\":", data, tail);
    Reply::of(text, Memory::of(permit))
}

fn as_json(value: &impl Serialize) -> Fragments {
    // Strings and numbers cannot fail to serialise.
    reply::text(serde_json::to_string(value).unwrap_or_default())
}

/// Answers `/api/v1/…`.
pub(super) async fn answer(broker: &Arc<Broker>, path: &[&str], request: &ApiRequest) -> Reply {
    if request.posts_alerts() {
        let posted = alertmanager::post(broker, request).await;
        return answer_with(posted.map(Reply::Whole).map_err(Failure::from));
    }
    if let ["rules" | "alerts"] = path {
        match alerts::elsewhere(broker, request, PATIENCE * 2).await {
            Ok(None) => {}
            Ok(Some(answer)) => return Reply::Whole(answer),
            Err(problem) => return answer_with(Err(problem.into())),
        }
    }
    let answered = match path {
        ["rules"] => rules::rules(broker, request).await,
        ["alerts"] => rules::alerts(broker).await,
        ["query"] => within(request, || query::answer(broker, request, Kind::Instant)).await,
        ["query_range"] => within(request, || query::answer(broker, request, Kind::Range)).await,
        ["series"] => within(request, || series(broker, request)).await,
        ["labels"] => within(request, || labels(broker, request)).await,
        ["label", label, "values"] => within(request, || values(broker, request, label)).await,
        ["metadata"] => metadata(broker, request),
        ["status", "buildinfo"] => build_info(),
        // Results have no exemplars.
        ["query_exemplars"] => success([(); 0], Vec::new()),
        _ => Err(Failure {
            status: StatusCode::NOT_FOUND,
            kind: "not_found",
            lacks_memory: false,
            reason: format!(
                "there is no /api/v1/{} here; this is the part of Prometheus' API that Grafana \
                 needs to show results and alerts",
                path.join("/")
            ),
        }),
    };
    answer_with(answered)
}

fn answer_with(answered: Answered) -> Reply {
    answered.unwrap_or_else(|failure| {
        let body = json!({ "status": "error", "errorType": failure.kind, "error": failure.reason });
        Reply::Whole(Answer {
            status: failure.status,
            content_type: JSON,
            body: Bytes::from(body.to_string()),
        })
    })
}

/// Runs `attempt`, and retries it if memory is short. Times out after `TIME_MAX`, or after the
/// client's `timeout` if that is shorter.
async fn within<F: Future<Output = Answered>>(
    request: &ApiRequest,
    attempt: impl Fn() -> F,
) -> Answered {
    let answering = retry_in_turn(RETRY_TIME_MAX, attempt, |it| it.lacks_memory);
    let wanted = request.parameter("timeout").and_then(milliseconds);
    let wanted = wanted.and_then(|wanted| u64::try_from(wanted).ok());
    let time_max = wanted.map_or(TIME_MAX, |wanted| {
        TIME_MAX.min(Duration::from_millis(wanted))
    });
    match tokio::time::timeout(time_max, answering).await {
        Ok(answered) => answered,
        Err(_) => Err(Failure {
            status: StatusCode::SERVICE_UNAVAILABLE,
            kind: "timeout",
            lacks_memory: false,
            reason: format!("no answer within {} s", time_max.as_secs_f64()),
        }),
    }
}

async fn series(broker: &Arc<Broker>, request: &ApiRequest) -> Answered {
    let (permit, selectors) = match selectors(broker, request, Selector::names_alerts).await? {
        Admitted::Here(permit, selectors) => (permit, selectors),
        Admitted::Elsewhere(answer) => return Ok(Reply::Whole(answer)),
    };
    if selectors.is_empty() {
        return Err(Failure::bad("the parameter match[] is missing"));
    }
    let lookup = lookup(request, selectors)?;
    let found = lookup.series(&broker.results, &permit).await;
    with_alerts(broker, request, &permit, &lookup, found, Some).await
}

fn lookup(request: &ApiRequest, selectors: Vec<Selector>) -> Result<Lookup, Failure> {
    let now_ms = clock::now_ms();
    let to_ms = time(request, "end")?.unwrap_or(now_ms);
    Ok(Lookup {
        selectors: selectors.into(),
        from_ms: time(request, "start")?.unwrap_or(to_ms - LOOK_BACK_MS),
        to_ms,
        now_ms,
        // Fetch one extra item to detect whether the limit truncates the list.
        items_max: limit(request)?.saturating_add(1),
    })
}

/// Responds with the items that a lookup found in results, plus the matching ones of `ALERTS`.
async fn with_alerts<T: Ord + Serialize + Send + 'static>(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    permit: &QueryPermit,
    lookup: &Lookup,
    found: Found<T>,
    item_of: impl Fn(Labels) -> Option<T>,
) -> Answered {
    let (mut items, failures) = found.map_err(|error| Failure::of_query(error, permit))?;
    let mut warnings = Vec::new();
    for failure in failures {
        match Failure::of_query(failure.into(), permit) {
            failure if failure.lacks_memory => return Err(failure),
            failure => warnings.push(failure.reason),
        }
    }
    let time_ms = lookup.from_ms..=lookup.to_ms;
    let alerts = alert_series::labels(broker, permit, &lookup.selectors, time_ms, &mut warnings);
    items.extend(alerts.await?.into_iter().filter_map(item_of));
    let items = limited(items, request, &mut warnings)?.into_iter();
    Ok(streamed(
        reply::array(items.map(|it| as_json(&it))),
        &warnings,
        permit,
    ))
}

/// `/api/v1/labels`. The label names of results come from the declarations, so no topic is read.
async fn labels(broker: &Arc<Broker>, request: &ApiRequest) -> Answered {
    let (permit, selectors) = match selectors(broker, request, Selector::names_alerts).await? {
        Admitted::Here(permit, selectors) => (permit, selectors),
        Admitted::Elsewhere(answer) => return Ok(Reply::Whole(answer)),
    };
    let mut warnings = Vec::new();
    let start_ms = time(request, "start").ok().flatten();
    let time_ms = start_ms.unwrap_or(i64::MIN)..=i64::MAX;
    let alerts = alert_series::labels(broker, &permit, &selectors, time_ms, &mut warnings);
    let mut labels = BTreeSet::from_iter(alerts.await?.into_iter().flat_map(Labels::into_keys));
    for metric in matching(broker, &selectors) {
        labels.insert(METRIC_NAME.to_owned());
        labels.extend(metric.label_names().map(str::to_owned));
    }
    success(limited(labels, request, &mut warnings)?, warnings)
}

async fn values(broker: &Arc<Broker>, request: &ApiRequest, label: &str) -> Answered {
    let mut warnings = Vec::new();
    let needs_alerts = |selector: &Selector| label != METRIC_NAME && selector.names_alerts();
    let (permit, mut selectors) = match selectors(broker, request, needs_alerts).await? {
        Admitted::Here(permit, selectors) => (permit, selectors),
        Admitted::Elsewhere(answer) => return Ok(Reply::Whole(answer)),
    };
    if label == METRIC_NAME {
        let names = metric_names(broker, &selectors);
        return success(limited(names, request, &mut warnings)?, warnings);
    }
    if selectors.is_empty() {
        selectors.push(Selector::with_label(label));
    }
    let lookup = lookup(request, selectors)?;
    let found = lookup.values(&broker.results, &permit, label).await;
    with_alerts(broker, request, &permit, &lookup, found, |mut it| {
        it.remove(label)
    })
    .await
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

fn metadata(broker: &Arc<Broker>, request: &ApiRequest) -> Answered {
    let wanted = request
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
    let known = limited(known, request, &mut warnings)?;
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

/// Returns the metrics that may match one of the selectors, or all if there are no selectors.
fn matching(broker: &Broker, selectors: &[Selector]) -> Vec<Metric> {
    let mut known = metrics(&broker.results.topics());
    if !selectors.is_empty() {
        known.retain(|metric| selectors.iter().any(|selector| metric.may_match(selector)));
    }
    known
}

/// Acquires a query permit and parses the `match[]` parameters, or forwards the request.
async fn selectors(
    broker: &Broker,
    request: &ApiRequest,
    needs_alerts: impl Fn(&Selector) -> bool,
) -> Result<Admitted<Vec<Selector>>, Failure> {
    let texts = selector_texts(request);
    let any = |all: &Vec<Selector>| all.iter().any(needs_alerts);
    admit(broker, request, move || parse_selectors(&texts), any).await
}

fn selector_texts(request: &ApiRequest) -> Vec<String> {
    let parameters = request.parameters.iter();
    let selectors = parameters.filter(|(name, _)| matches!(&**name, "match[]" | "match"));
    selectors.map(|(_, text)| text.clone()).collect()
}

fn limit(request: &ApiRequest) -> Result<usize, Failure> {
    let limit = request.number("limit")?.filter(|limit| *limit > 0);
    Ok(limit
        .and_then(|it| it.try_into().ok())
        .unwrap_or(usize::MAX))
}

/// Truncates to the parameter `limit`, and adds a warning if items were dropped.
fn limited<T>(
    found: impl IntoIterator<Item = T>,
    request: &ApiRequest,
    warnings: &mut Vec<String>,
) -> Result<Vec<T>, Failure> {
    let (limit, mut found) = (limit(request)?, Vec::from_iter(found));
    if found.len() > limit {
        found.truncate(limit);
        warnings.push("results truncated due to limit".to_owned());
    }
    Ok(found)
}

fn time(request: &ApiRequest, name: &str) -> Result<Option<i64>, Failure> {
    let Some(text) = request.parameter(name).filter(|text| !text.is_empty()) else {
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

/// Parses a number of seconds, or a duration such as `1m`, into milliseconds.
fn milliseconds(text: &str) -> Option<i64> {
    seconds(text).or_else(|| duration_ms(text))
}

fn seconds(text: &str) -> Option<i64> {
    /// Larger than any real time, but small enough that milliseconds are exact in an `f64`.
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
