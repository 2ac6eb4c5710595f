//! `/api/v1/query` and `/api/v1/query_range`.

use std::fmt::Write as _;
use std::sync::Arc;

use serde_json::json;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::promql::metrics::Times;
use streamgauge_results::promql::{Data, Labels, Query, Request, Series, Value};

use super::admission::{Admitted, admit};
use super::{Answered, Failure, alert_series, milliseconds, streamed, time};
use crate::monitoring::ApiRequest;
use crate::monitoring::reply::{Fragments, Reply, array, enclosed, text};

/// The most points of a range query. Prometheus allows 11,000 steps between them.
const TIMES_MAX: i64 = 11_001;
const SAMPLES_PER_FRAGMENT: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Instant,
    Range,
}

pub(super) async fn answer(broker: &Arc<Broker>, request: &ApiRequest, kind: Kind) -> Answered {
    let now_ms = clock::now_ms();
    let text = request.parameter("query").unwrap_or_default().to_owned();
    let parse = move || Query::parse(&text);
    let (permit, query) = match admit(broker, request, parse, Query::names_alerts).await? {
        Admitted::Here(permit, query) => (permit, query),
        Admitted::Elsewhere(answer) => return Ok(Reply::Whole(answer)),
    };
    let mut execution = match kind {
        Kind::Instant => instant_request(request, now_ms)?,
        Kind::Range => range_request(request, now_ms)?,
    };
    let (times, mut warnings) = (execution.times, Vec::new());
    if query.names_alerts() {
        let known = alert_series::known(broker, &permit, now_ms, &mut warnings).await?;
        (execution.alerts, execution.alerts_from_ms) = (known.spans, known.complete_from_ms);
    }
    let executing = broker.results.execute_with(&permit, &query, execution);
    let mut evaluation = executing
        .await
        .map_err(|it| Failure::of_query(it, &permit))?;
    warnings.append(&mut evaluation.warnings);
    Ok(streamed(
        data(evaluation.data, kind, times)?,
        &warnings,
        &permit,
    ))
}

fn instant_request(request: &ApiRequest, now_ms: i64) -> Result<Request, Failure> {
    let times = Times {
        start_ms: time(request, "time")?.unwrap_or(now_ms),
        step_ms: 1,
        count: 1,
    };
    Ok(Request::new(times, now_ms))
}

fn range_request(request: &ApiRequest, now_ms: i64) -> Result<Request, Failure> {
    let missing = |name: &str| Failure::bad(format!("the parameter {name} is missing"));
    let start_ms = time(request, "start")?.ok_or_else(|| missing("start"))?;
    let end_ms = time(request, "end")?.ok_or_else(|| missing("end"))?;
    let step = request.parameter("step").ok_or_else(|| missing("step"))?;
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
            "the result would have {count} values for each series, and {TIMES_MAX} are allowed; \
             increase the step"
        )));
    }
    let times = Times {
        start_ms,
        step_ms,
        count: usize::try_from(count).unwrap_or(1),
    };
    let mut execution = Request::new(times, now_ms);
    execution.end_ms = end_ms;
    Ok(execution)
}

fn data(data: Data, kind: Kind, times: Times) -> Result<Fragments, Failure> {
    let sample = move |value: f64| {
        let mut sample = String::new();
        write_value(times.start_ms, value, &mut sample);
        text(sample)
    };
    let (result_type, result) = match (data, kind) {
        (Data::Instant(Value::Scalar(number)), Kind::Instant) => ("scalar", sample(number)),
        (Data::Instant(Value::Vector(vector)), Kind::Instant) => {
            let vector = vector
                .into_iter()
                .filter_map(move |Series { labels, values }| {
                    Some(series(&labels, "value", sample((*values.first()?)?)))
                });
            ("vector", array(vector))
        }
        (Data::Instant(Value::Scalar(number)), Kind::Range) => {
            let samples = times.iter().map(move |time_ms| (time_ms, number));
            ("matrix", enclosed("[", range(&Labels::new(), samples), "]"))
        }
        (Data::Instant(Value::Vector(vector)), Kind::Range) => {
            let matrix = vector.into_iter().map(move |Series { labels, values }| {
                let steps = times.iter().zip(values);
                range(
                    &labels,
                    steps.filter_map(|(time_ms, value)| Some((time_ms, value?))),
                )
            });
            ("matrix", array(matrix))
        }
        (Data::Range(matrix), Kind::Instant) => {
            let matrix = matrix
                .into_iter()
                .map(|it| range(&it.labels, it.times_ms.into_iter().zip(it.values)));
            ("matrix", array(matrix))
        }
        (Data::String(string), Kind::Instant) => {
            let seconds = times.start_ms as f64 / 1000.0;
            ("string", text(format!("[{seconds},{}]", json!(string))))
        }
        _ => {
            let reason = "a range query needs a scalar or an instant vector";
            return Err(Failure::bad(reason));
        }
    };
    Ok(enclosed(
        format!("{{\"resultType\":\"{result_type}\",\"result\":"),
        result,
        "}",
    ))
}

fn series(labels: &Labels, member: &str, samples: Fragments) -> Fragments {
    let labels = serde_json::to_string(labels).unwrap_or_default();
    enclosed(format!("{{\"metric\":{labels},\"{member}\":"), samples, "}")
}

fn range(
    labels: &Labels,
    mut samples: impl Iterator<Item = (i64, f64)> + Send + 'static,
) -> Fragments {
    let parts = std::iter::from_fn(move || {
        let mut part = String::new();
        for (time_ms, value) in samples.by_ref().take(SAMPLES_PER_FRAGMENT) {
            write_value(time_ms, value, &mut part);
            part.push(',');
        }
        part.pop().map(|_| text(part))
    });
    series(labels, "values", array(parts))
}

fn write_value(time_ms: i64, value: f64, out: &mut String) {
    let seconds = time_ms as f64 / 1000.0;
    _ = match value {
        f64::INFINITY => write!(out, "[{seconds},\"+Inf\"]"),
        f64::NEG_INFINITY => write!(out, "[{seconds},\"-Inf\"]"),
        _ if value.abs() >= 1e21 || (value != 0.0 && value.abs() < 1e-6) => {
            // Format the exponent as Go does, with a sign and at least two digits.
            let short = format!("{value:e}");
            let (digits, exponent) = short.split_once('e').unwrap_or_default();
            let exponent: i32 = exponent.parse().unwrap_or_default();
            write!(out, "[{seconds},\"{digits}e{exponent:+03}\"]")
        }
        _ => write!(out, "[{seconds},\"{value}\"]"),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_as_prometheus_writes_them() {
        let mut out = String::new();
        for value in [
            1.0,
            1e-6,
            -1.5e-7,
            1e21,
            f64::INFINITY,
            f64::NEG_INFINITY,
            f64::NAN,
        ] {
            write_value(1_763_805_600_123, value, &mut out);
        }
        let time = "1763805600.123";
        let texts = ["1", "0.000001", "-1.5e-07", "1e+21", "+Inf", "-Inf", "NaN"];
        assert_eq!(
            out,
            texts.map(|text| format!("[{time},\"{text}\"]")).concat()
        );
    }
}
