//! The routes that list, preview, add and end silences, and that dismiss alerts by the same
//! matchers. Requests are handled by the broker that runs the notifier.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};
use streamgauge_alerting::matcher::Matcher;
use streamgauge_alerting::silence::{Matched, Silence};
use streamgauge_common::regexp::RegexBudget;
use streamgauge_node::services::Broker;
use streamgauge_node::services::alerts::NotifierPlace;
use streamgauge_physical_plan::plan::read_timestamp;
use streamgauge_process::clock;

use super::alerts::{ask, elsewhere, need_notifier};
use super::{Answer, ApiRequest, PATIENCE, Problem, alert_json, json};

const HOUR_MS: i64 = 3_600_000;
/// How far in the future a silence may end.
const SILENCE_MS_MAX: i64 = 366 * 24 * HOUR_MS;
const MATCHERS_MAX: usize = 100;
/// The limit for the total size of the matchers. A regular expression expands to 2,000 times its
/// length before its compiled size is known.
const MATCHERS_BYTES_MAX: usize = 32 << 10;
const COMMENT_BYTES_MAX: usize = 4_096;
pub(super) const TOO_MANY: &str = "there are too many silences; help: end some of them first";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSilence {
    /// An object of labels and their values, or a list of conditions such as `shop=~"a.*"`.
    matchers: Value,
    /// The duration. Alternatively, `until` is the end, in epoch milliseconds or as ISO 8601 text.
    hours: Option<f64>,
    until: Option<Value>,
    /// The start time, which defaults to now.
    from: Option<Value>,
    #[serde(default)]
    by: String,
    #[serde(default)]
    comment: String,
}

impl NewSilence {
    fn read(body: &[u8], now_ms: i64) -> Result<Silence, String> {
        let new: NewSilence = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let starts_at = new.from.map_or(Ok(now_ms), |from| time("from", &from))?;
        let ends_at = match (new.hours, new.until) {
            (Some(hours), None) if hours.is_finite() => {
                starts_at.saturating_add((hours * HOUR_MS as f64) as i64)
            }
            (None, Some(until)) => time("until", &until)?,
            _ => return Err("needs hours or until, the time at which the silence ends".to_owned()),
        };
        let silence = Silence {
            matchers: matchers(&new.matchers)?,
            starts_at,
            ends_at,
            by: new.by,
            comment: new.comment,
        };
        if silence.is_boundless() {
            let reason = "would silence every alert without its labels; help: add a matcher that \
                          needs a label, such as alert=~\".+\"";
            return Err(reason.to_owned());
        }
        check_bounds(&silence, now_ms)?;
        Ok(silence)
    }
}

fn matchers(given: &Value) -> Result<Vec<Matcher>, String> {
    let text = |value: &Value| match value.as_str() {
        Some(text) => Ok(text.to_owned()),
        None => Err(format!("{value} is not a string")),
    };
    let count = given.as_array().map(Vec::len);
    let count = count.or(given.as_object().map(|labels| labels.len()));
    check_size(count.unwrap_or(0), given.to_string().len())?;
    let mut regexes = RegexBudget::for_request();
    match given {
        Value::Object(labels) => labels
            .iter()
            .map(|(name, value)| Ok(Matcher::equal(name, &text(value)?)))
            .collect(),
        Value::Array(conditions) => conditions
            .iter()
            .map(|condition| Matcher::parse_within(&text(condition)?, &mut regexes))
            .collect(),
        _ => Err("matchers is neither an object nor a list".to_owned()),
    }
}

/// Checks the number and total size of matchers. Call it before they are compiled.
pub(super) fn check_size(count: usize, bytes: usize) -> Result<(), String> {
    if count > MATCHERS_MAX || bytes > MATCHERS_BYTES_MAX {
        return Err(format!(
            "has more than {MATCHERS_MAX} matchers, or they are longer than {MATCHERS_BYTES_MAX} \
             bytes together; help: split it into several"
        ));
    }
    Ok(())
}

pub(super) fn check_bounds(silence: &Silence, now_ms: i64) -> Result<(), String> {
    let (starts_at, ends_at) = (silence.starts_at, silence.ends_at);
    if ends_at <= starts_at {
        return Err("would end before it begins".to_owned());
    }
    if ends_at <= now_ms {
        return Err("would end in the past".to_owned());
    }
    if ends_at.saturating_sub(now_ms) > SILENCE_MS_MAX {
        return Err("would end more than a year from now".to_owned());
    }
    if silence.comment.len() + silence.by.len() > COMMENT_BYTES_MAX {
        return Err(format!(
            "the comment is longer than {COMMENT_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

pub(super) fn unknown(id: &str) -> Problem {
    Problem::not_found(format!("silence '{id}' does not exist"))
}

/// Returns all silences. Call it only after [`elsewhere`] returned `None`.
pub(super) async fn kept(broker: &Broker) -> Result<BTreeMap<u64, Silence>, Problem> {
    match broker.notifier_place() {
        NotifierPlace::Nowhere => Ok(BTreeMap::new()),
        _ => ask(|| broker.notifier.silences()).await,
    }
}

fn time(field: &str, value: &Value) -> Result<i64, String> {
    let time_ms = value.as_i64().or_else(|| read_timestamp(value.as_str()?));
    time_ms.ok_or_else(|| {
        format!(
            "{field} is {value}, expected milliseconds since 1970, or a text such as \
             2026-01-31T22:00:00+01:00"
        )
    })
}

fn requested(request: &ApiRequest) -> Result<Silence, Problem> {
    let silence = NewSilence::read(&request.body, clock::now_ms());
    silence.map_err(|reason| Problem::bad_request(format!("this silence: {reason}")))
}

/// `GET /api/silences`: the pending, the active and the recently expired silences.
pub(super) async fn list(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let silences = kept(broker).await?;
    let now_ms = clock::now_ms();
    let silences = silences.iter();
    let silences = silences.map(|(id, silence)| alert_json::silence(*id, silence, now_ms));
    json(&json!({ "silences": Vec::from_iter(silences) }))
}

/// `POST /api/silences/preview`: checks a silence, and lists the active alerts that it matches.
pub(super) async fn preview(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let silence = requested(request)?;
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let matched = match broker.notifier_place() {
        NotifierPlace::Nowhere => Matched::default(),
        _ => ask(|| broker.notifier.matched_by(silence.clone())).await?,
    };
    json(&json!({
        "from": silence.starts_at,
        "until": silence.ends_at,
        "matched": matched.count,
        "alerts": listed(&matched),
    }))
}

fn listed(matched: &Matched) -> Value {
    let alerts = matched.alerts.iter();
    (alerts.map(|it| json!({ "alert": it.alert, "state": it.state, "labels": it.labels })))
        .collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Dismissal {
    matchers: Value,
    #[serde(default)]
    by: String,
}

/// `POST /api/alerts/dismiss`: ends the firing rule alerts that match the given matchers.
pub(super) async fn dismiss(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let refusal = |reason: String| Problem::bad_request(format!("this dismissal: {reason}"));
    let wanted = serde_json::from_slice::<Dismissal>(&request.body);
    let wanted = wanted.map_err(|error| refusal(error.to_string()))?;
    let matchers = matchers(&wanted.matchers).map_err(refusal)?;
    if matchers.iter().all(Matcher::matches_nothing) {
        return Err(refusal(
            "would end every alert; help: name the alert".to_owned(),
        ));
    }
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let dismissed = match broker.notifier_place() {
        NotifierPlace::Nowhere => Matched::default(),
        _ => ask(|| broker.notifier.dismiss(matchers.clone(), wanted.by.clone())).await?,
    };
    match dismissed.count {
        0 => Err(Problem::not_found(
            "no firing alert of a rule matches; help: see streamgauge alert list",
        )),
        count => json(&json!({ "dismissed": count, "alerts": listed(&dismissed) })),
    }
}

/// `POST /api/silences`: suppresses the notifications of some alerts for a while.
pub(super) async fn add(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let silence = requested(request)?;
    need_notifier(broker).await?;
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    match ask(|| broker.notifier.silence(silence.clone())).await? {
        Some(id) => json(&alert_json::silence(id, &silence, clock::now_ms())),
        None => Err(Problem::bad_request(TOO_MANY)),
    }
}

/// `DELETE /api/silences/ID`.
pub(super) async fn end(
    broker: &Arc<Broker>,
    request: &ApiRequest,
    id: &str,
) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let number: u64 = id.parse().map_err(|_| unknown(id))?;
    let was_there = match broker.notifier_place() {
        NotifierPlace::Nowhere => false,
        _ => ask(|| broker.notifier.end_silence(number)).await?,
    };
    match was_there {
        true => json(&json!({ "ended": number })),
        false => Err(unknown(id)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_000_000;

    fn read(body: &str) -> Result<Silence, String> {
        NewSilence::read(body.as_bytes(), NOW_MS)
    }

    #[test]
    fn a_silence_is_given_by_labels_or_conditions() {
        let silence = read(r#"{"matchers":{"alert":"Low","shop":"elm"},"hours":0.5}"#).unwrap();
        assert_eq!(silence.ends_at, NOW_MS + HOUR_MS / 2);
        let matchers: Vec<String> = silence.matchers.iter().map(Matcher::to_string).collect();
        assert_eq!(matchers, ["alert=\"Low\"", "shop=\"elm\""]);
        let until = NOW_MS + 5;
        let silence = read(&format!(
            r#"{{"matchers":["shop=~\"e.*\""],"until":{until}}}"#
        ));
        assert_eq!(silence.unwrap().ends_at, until);
    }

    #[test]
    fn times_are_numbers_or_texts_with_an_offset() {
        let body =
            r#"{"matchers":{"shop":"a"},"from":"1970-01-01T03:00:00+02:00","until":7200000}"#;
        let silence = read(body).unwrap();
        assert_eq!((silence.starts_at, silence.ends_at), (HOUR_MS, 2 * HOUR_MS));
    }

    #[test]
    fn a_silence_that_makes_no_sense_is_refused_with_a_reason() {
        for (body, reason) in [
            ("", "EOF"),
            (r#"{"matchers":{},"hours":1}"#, "every alert"),
            (r#"{"matchers":["shop=~\".*\""],"hours":1}"#, "every alert"),
            (r#"{"matchers":{"shop":5},"hours":1}"#, "not a string"),
            (r#"{"matchers":{"shop":"a"}}"#, "needs hours or until"),
            (r#"{"matchers":{"shop":"a"},"hours":-1}"#, "end before"),
            (
                r#"{"matchers":{"shop":"a"},"hours":1e300}"#,
                "more than a year",
            ),
            (
                r#"{"matchers":{"a":"b"},"from":1,"until":2}"#,
                "in the past",
            ),
            (
                r#"{"matchers":{"a":"b"},"until":"soon"}"#,
                "until is \"soon\"",
            ),
            (r#"{"matchers":{"shop":"a"},"hour":1}"#, "unknown field"),
        ] {
            let refusal = read(body).unwrap_err();
            assert!(refusal.contains(reason), "{body}: {refusal}");
        }
    }
}
