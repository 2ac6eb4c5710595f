//! `/api/v1/query` and `/api/v1/query_range`.

use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::promql::metrics::Times;
use streamgauge_results::promql::{Data, Labels, Query, Request, Series, Value};

use super::admission::{Admitted, admit, blocking};
use super::{Answered, Failure, alert_series, milliseconds, time};
use crate::monitoring::Question;

/// The most points of a range query. Prometheus allows 11,000 steps between them.
const TIMES_MAX: i64 = 11_001;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Instant,
    Range,
}

pub(super) async fn answer(broker: &Arc<Broker>, question: &Question, kind: Kind) -> Answered {
    let now_ms = clock::now_ms();
    let text = question.parameter("query").unwrap_or_default().to_owned();
    let parse = move || Query::parse(&text);
    let (permit, query) = match admit(broker, question, parse, Query::names_alerts).await? {
        Admitted::Here(permit, query) => (permit, query),
        Admitted::Elsewhere(answer) => return Ok(answer),
    };
    let mut request = match kind {
        Kind::Instant => instant_request(question, now_ms)?,
        Kind::Range => range_request(question, now_ms)?,
    };
    let (times, mut warnings) = (request.times, Vec::new());
    if query.names_alerts() {
        let known = alert_series::known(broker, &permit, now_ms, &mut warnings).await?;
        (request.alerts, request.alerts_from_ms) = (known.spans, known.complete_from_ms);
    }
    let executing = broker.results.execute_with(&permit, &query, request);
    let mut evaluation = executing.await?;
    warnings.append(&mut evaluation.warnings);
    let writing = move || body(evaluation.data, kind, times, &warnings);
    Ok(super::ok(blocking(&permit, writing).await??))
}

fn instant_request(question: &Question, now_ms: i64) -> Result<Request, Failure> {
    let times = Times {
        start_ms: time(question, "time")?.unwrap_or(now_ms),
        step_ms: 1,
        count: 1,
    };
    Ok(Request::new(times, now_ms))
}

fn range_request(question: &Question, now_ms: i64) -> Result<Request, Failure> {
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
    let mut request = Request::new(times, now_ms);
    request.end_ms = end_ms;
    Ok(request)
}

fn body(data: Data, kind: Kind, times: Times, warnings: &[String]) -> Result<Bytes, Failure> {
    let mut result = String::new();
    let result_type = match (data, kind) {
        (Data::Instant(Value::Scalar(number)), Kind::Instant) => {
            write_value(times.start_ms, number, &mut result);
            "scalar"
        }
        (Data::Instant(Value::Vector(vector)), Kind::Instant) => {
            write_vector(&vector, times.start_ms, &mut result);
            "vector"
        }
        (Data::Instant(Value::Scalar(number)), Kind::Range) => {
            let samples = times.iter().map(|time_ms| (time_ms, number));
            write_matrix([(&Labels::new(), samples)].into_iter(), &mut result);
            "matrix"
        }
        (Data::Instant(Value::Vector(vector)), Kind::Range) => {
            let matrix = vector.iter().map(|Series { labels, values }| {
                let steps = times.iter().zip(values);
                let samples = steps.filter_map(|(time_ms, value)| Some((time_ms, (*value)?)));
                (labels, samples)
            });
            write_matrix(matrix, &mut result);
            "matrix"
        }
        (Data::Range(matrix), Kind::Instant) => {
            let matrix = matrix.iter().map(|series| {
                let times = series.times_ms.iter().copied();
                (&series.labels, times.zip(series.values.iter().copied()))
            });
            write_matrix(matrix, &mut result);
            "matrix"
        }
        (Data::String(text), Kind::Instant) => {
            let seconds = times.start_ms as f64 / 1000.0;
            _ = write!(result, "[{seconds},{}]", json!(text));
            "string"
        }
        _ => {
            let reason = "a range query needs a scalar or an instant vector";
            return Err(Failure::bad(reason));
        }
    };
    let warnings = match warnings {
        [] => String::new(),
        _ => format!(",\"warnings\":{}", json!(warnings)),
    };
    Ok(Bytes::from(format!(
        "{{\"status\":\"success\",\"data\":{{\"resultType\":\"{result_type}\",\
         \"result\":{result}}}{warnings}}}"
    )))
}

fn write_vector(vector: &[Series], time_ms: i64, out: &mut String) {
    out.push('[');
    for Series { labels, values } in vector {
        if let Some(Some(value)) = values.first() {
            begin_series(labels, out);
            out.push_str("\"value\":");
            write_value(time_ms, *value, out);
            out.push('}');
        }
    }
    out.push(']');
}

fn write_matrix<'l>(
    matrix: impl Iterator<Item = (&'l Labels, impl Iterator<Item = (i64, f64)>)>,
    out: &mut String,
) {
    out.push('[');
    for (labels, samples) in matrix {
        begin_series(labels, out);
        out.push_str("\"values\":[");
        for (time_ms, value) in samples {
            if out.ends_with(']') {
                out.push(',');
            }
            write_value(time_ms, value, out);
        }
        out.push_str("]}");
    }
    out.push(']');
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

#[cfg(test)]
mod tests {
    use super::*;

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
