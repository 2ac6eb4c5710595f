//! The part of Prometheus' HTTP API that Grafana's data source uses, so that Grafana shows derived
//! topics and alerts without a plugin.
//!
//! Answers have Prometheus' form, errors too. Times are seconds since the epoch with a fraction.

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use streamgauge_aggregator::plan::read_timestamp;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::ResultsError;
use streamgauge_results::promql::metrics::{Metric, Times, metrics};
use streamgauge_results::promql::{
    self, Labels, METRIC_NAME, PromqlError, Query, Selector, Series, duration_ms,
};

use super::{Answer, JSON, PATIENCE, Problem, Question, alerts};

/// The most points of a range query. Prometheus allows 11,000 steps between them.
const TIMES_MAX: i64 = 11_001;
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

type Answered = Result<Bytes, Failure>;

fn success(data: impl Serialize, warnings: Vec<String>) -> Answered {
    let success = Success {
        status: "success",
        data,
        warnings,
    };
    let body = serde_json::to_vec(&success);
    // Strings and numbers cannot fail to serialise.
    Ok(Bytes::from(body.unwrap_or_default()))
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
        ["query"] => within(question, query(broker, question)).await,
        ["query_range"] => within(question, query_range(broker, question)).await,
        ["series"] => within(question, series(broker, question)).await,
        ["labels"] => labels(broker, question),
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
    let (status, body) = match answered {
        Ok(body) => (StatusCode::OK, body),
        Err(Failure {
            status,
            kind,
            reason,
        }) => {
            let body = json!({ "status": "error", "errorType": kind, "error": reason });
            (status, Bytes::from(body.to_string()))
        }
    };
    Answer {
        status,
        content_type: JSON,
        body,
    }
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

async fn query(broker: &Arc<Broker>, question: &Question) -> Answered {
    let now_ms = clock::now_ms();
    let parsed = Query::parse(question.parameter("query").unwrap_or_default())?;
    let time_ms = time(question, "time")?.unwrap_or(now_ms);
    let times = Times {
        start_ms: time_ms,
        step_ms: 1,
        count: 1,
    };
    let value = broker.results.evaluate(&parsed, times, now_ms).await?;
    let mut result = String::new();
    let kind = match value {
        promql::Value::Scalar(number) => {
            write_value(time_ms, number, &mut result);
            "scalar"
        }
        promql::Value::Vector(series) => {
            result.push('[');
            for Series { labels, values } in series {
                if let Some(Some(value)) = values.first() {
                    begin_series(&labels, &mut result);
                    result.push_str("\"value\":");
                    write_value(time_ms, *value, &mut result);
                    result.push('}');
                }
            }
            result.push(']');
            "vector"
        }
    };
    Ok(result_of(kind, &result))
}

async fn query_range(broker: &Arc<Broker>, question: &Question) -> Answered {
    let parsed = Query::parse(question.parameter("query").unwrap_or_default())?;
    let missing = |name: &str| Failure::bad(format!("the parameter {name} is missing"));
    let start_ms = time(question, "start")?.ok_or_else(|| missing("start"))?;
    let end_ms = time(question, "end")?.ok_or_else(|| missing("end"))?;
    let step = question.parameter("step").ok_or_else(|| missing("step"))?;
    let step_ms = milliseconds(step).filter(|step_ms| *step_ms > 0);
    let step_ms = step_ms.ok_or_else(|| {
        Failure::bad(format!(
            "step is {step:?}, expected seconds or a duration such as 1m"
        ))
    })?;
    let count = end_ms
        .saturating_sub(start_ms)
        .div_euclid(step_ms)
        .saturating_add(1);
    if count < 1 {
        return Err(Failure::bad("end is before start"));
    }
    if count > TIMES_MAX {
        return Err(Failure::bad(format!(
            "the answer would have {count} values for each series, and {TIMES_MAX} are allowed; \
             take longer steps"
        )));
    }
    let times = Times {
        start_ms,
        step_ms,
        count: usize::try_from(count).unwrap_or(1),
    };
    let value = broker
        .results
        .evaluate(&parsed, times, clock::now_ms())
        .await?;
    let series = match value {
        promql::Value::Vector(series) => series,
        promql::Value::Scalar(number) => vec![Series {
            labels: Labels::new(),
            values: vec![Some(number); times.count],
        }],
    };
    let mut result = String::from("[");
    for Series { labels, values } in series {
        if values.iter().all(Option::is_none) {
            continue;
        }
        begin_series(&labels, &mut result);
        result.push_str("\"values\":[");
        let mut is_first = true;
        for (time_ms, value) in times.iter().zip(values) {
            let Some(value) = value else { continue };
            if !std::mem::take(&mut is_first) {
                result.push(',');
            }
            write_value(time_ms, value, &mut result);
        }
        result.push_str("]}");
    }
    result.push(']');
    Ok(result_of("matrix", &result))
}

fn result_of(kind: &str, result: &str) -> Bytes {
    let data = format!("{{\"resultType\":\"{kind}\",\"result\":{result}}}");
    Bytes::from(format!("{{\"status\":\"success\",\"data\":{data}}}"))
}

/// Begins the object of a series, after the one before.
fn begin_series(labels: &Labels, out: &mut String) {
    if out.ends_with('}') {
        out.push(',');
    }
    let labels = serde_json::to_string(labels).unwrap_or_default();
    // Writing to a String cannot fail.
    _ = write!(out, "{{\"metric\":{labels},");
}

fn write_value(time_ms: i64, value: f64, out: &mut String) {
    let seconds = time_ms as f64 / 1000.0;
    _ = match value {
        f64::INFINITY => write!(out, "[{seconds},\"+Inf\"]"),
        f64::NEG_INFINITY => write!(out, "[{seconds},\"-Inf\"]"),
        _ => write!(out, "[{seconds},\"{value}\"]"),
    };
}

async fn series(broker: &Arc<Broker>, question: &Question) -> Answered {
    let selectors = selectors(question)?;
    if selectors.is_empty() {
        return Err(Failure::bad("the parameter match[] is missing"));
    }
    let (found, failures) = find_series(broker, question, &selectors).await?;
    let mut warnings = texts(&failures);
    success(limited(found, question, &mut warnings)?, warnings)
}

async fn find_series(
    broker: &Arc<Broker>,
    question: &Question,
    selectors: &[Selector],
) -> Result<(BTreeSet<Labels>, Vec<ResultsError>), Failure> {
    let now_ms = clock::now_ms();
    let end_ms = time(question, "end")?.unwrap_or(now_ms);
    let start_ms = time(question, "start")?.unwrap_or(end_ms - LOOK_BACK_MS);
    let results = &broker.results;
    Ok(results.series(selectors, start_ms, end_ms, now_ms).await)
}

/// The labels follow from the declarations, so nothing is read.
fn labels(broker: &Arc<Broker>, question: &Question) -> Answered {
    let mut labels = BTreeSet::new();
    for metric in matching(broker, question)? {
        labels.insert(METRIC_NAME.to_owned());
        labels.extend(metric.label_names().map(str::to_owned));
    }
    let mut warnings = Vec::new();
    success(limited(labels, question, &mut warnings)?, warnings)
}

async fn values(broker: &Arc<Broker>, question: &Question, label: &str) -> Answered {
    let mut warnings = Vec::new();
    if label == METRIC_NAME {
        let names = matching(broker, question)?;
        let names: BTreeSet<String> = names.into_iter().map(|metric| metric.name).collect();
        return success(limited(names, question, &mut warnings)?, warnings);
    }
    let mut selectors = selectors(question)?;
    if selectors.is_empty() {
        selectors.push(Selector::with_label(label));
    }
    let (found, failures) = find_series(broker, question, &selectors).await?;
    warnings.extend(texts(&failures));
    let values = found
        .into_iter()
        .filter_map(|mut labels| labels.remove(label));
    let values: BTreeSet<String> = values.collect();
    success(limited(values, question, &mut warnings)?, warnings)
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
fn matching(broker: &Arc<Broker>, question: &Question) -> Result<Vec<Metric>, Failure> {
    let selectors = selectors(question)?;
    let mut known = metrics(&broker.results.topics());
    if !selectors.is_empty() {
        known.retain(|metric| selectors.iter().any(|selector| metric.may_match(selector)));
    }
    Ok(known)
}

fn selectors(question: &Question) -> Result<Vec<Selector>, Failure> {
    let parameters = question.parameters.iter();
    let selectors = parameters.filter(|(name, _)| matches!(&**name, "match[]" | "match"));
    let selectors = selectors.map(|(_, selector)| Ok(Selector::parse(selector)?));
    selectors.collect()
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

fn texts(failures: &[ResultsError]) -> Vec<String> {
    failures.iter().map(ToString::to_string).collect()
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

    #[test]
    fn values_are_written_as_prometheus_writes_them() {
        let mut out = String::new();
        for value in [1.0, 0.1, 1e21, f64::INFINITY, f64::NEG_INFINITY, f64::NAN] {
            write_value(1_763_805_600_123, value, &mut out);
        }
        let time = "1763805600.123";
        let texts = ["1", "0.1", "1000000000000000000000", "+Inf", "-Inf", "NaN"];
        assert_eq!(
            out,
            texts.map(|text| format!("[{time},\"{text}\"]")).concat()
        );
    }
}
