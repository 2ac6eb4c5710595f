//! Alerts, their history, silences and receivers. One broker of the cluster knows them: the one
//! that leads the notifier's partition. The others pass questions on to it.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use streamgauge_aggregator::regexp::RegexBudget;
use streamgauge_alerting::TestError;
use streamgauge_alerting::alert::{AlertId, Time};
use streamgauge_alerting::matcher::Matcher;
use streamgauge_alerting::overview::Overview;
use streamgauge_alerting::recipients::imagined;
use streamgauge_alerting::silence::Silence;
use streamgauge_alerting::topics::alert_topics;
use streamgauge_node::services::Broker;
use streamgauge_node::services::alerts::NotifierPlace;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;

use super::alert_json::{History, Now};
use super::{Answer, PATIENCE, Problem, Question, Scope, ask_one, json};

/// A list has this many alerts unless the question says otherwise.
const ALERTS_DEFAULT: i64 = 500;
pub(super) const ALERTS_MAX: i64 = 10_000;
const HISTORY_MS_DEFAULT: i64 = 6 * HOUR_MS;
const HOUR_MS: i64 = 3_600_000;
/// The longest silence.
const SILENCE_MS_MAX: i64 = 366 * 24 * HOUR_MS;
const MATCHERS_MAX: usize = 100;
/// A regular expression is expanded to 2,000 times its length before its compiled size is known.
const MATCHERS_BYTES_MAX: usize = 32 << 10;
const COMMENT_BYTES_MAX: usize = 4_096;
/// A test may take as long as the receiver does, twice.
const TEST_TIME_MAX: Duration = Duration::from_secs(65);
/// A list of alerts waits this long for their newest values.
const REFRESH_TIME_MAX: Duration = Duration::from_millis(500);
/// How often a new notifier is asked whether it is there.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Passes a question on if another broker has the answer. `None`: it is for this broker.
pub(super) async fn elsewhere(
    broker: &Broker,
    question: &Question,
    time_max: Duration,
) -> Result<Option<Answer>, Problem> {
    let changing = || Problem::unavailable("the notifier of alerts is moving to another broker");
    match broker.notifier_place() {
        NotifierPlace::Nowhere | NotifierPlace::Here => Ok(None),
        NotifierPlace::On(other) if question.scope == Scope::Cluster => {
            ask_one(broker, other, question, time_max).await.map(Some)
        }
        NotifierPlace::On(_) | NotifierPlace::Lost => Err(changing()),
    }
}

/// Asks the notifier of this broker, which may just be starting.
async fn ask<T, F: Future<Output = Result<T, ErrorCode>>>(
    question: impl Fn() -> F,
) -> Result<T, Problem> {
    let asking = async {
        loop {
            match question().await {
                Ok(answer) => return answer,
                Err(_) => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        }
    };
    let answer = tokio::time::timeout(PATIENCE, asking).await;
    answer.map_err(|_| Problem::unavailable("the notifier of alerts is starting; ask again"))
}

/// The alerts of the moment, at most so many, if the notifier is not [`elsewhere`].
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

/// `GET /api/alerts?limit=`: the alerts of the moment, silences and receivers.
pub(super) async fn list(broker: &Arc<Broker>, question: &Question) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, question, PATIENCE).await? {
        return Ok(answer);
    }
    let limit = question.number("limit")?.unwrap_or(ALERTS_DEFAULT);
    let limit = usize::try_from(limit.clamp(0, ALERTS_MAX)).unwrap_or(0);
    let overview = overview(broker, limit).await?;
    let notifier = &broker.notifier;
    let receivers = notifier.receivers();
    let topics = alert_topics(&broker.node, &receivers.topics);
    let now = Now {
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

/// `GET /api/alerts/history?hours=` or `?from=&to=`: when alerts fired. Times that are not positive
/// are relative to now. `topic=` leaves only the alerts of one alert topic.
pub(super) async fn history(broker: &Arc<Broker>, question: &Question) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, question, PATIENCE).await? {
        return Ok(answer);
    }
    let now_ms = clock::now_ms();
    let absolute = |time: i64| match time > 0 {
        true => time,
        false => now_ms.saturating_add(time),
    };
    let hours = question.number("hours")?;
    let span_ms = hours.map_or(HISTORY_MS_DEFAULT, |hours| hours.saturating_mul(HOUR_MS));
    let to = absolute(question.number("to")?.unwrap_or(0));
    let from = question.number("from")?.map(absolute);
    let from = from.unwrap_or_else(|| to.saturating_sub(span_ms));
    let notifier = &broker.notifier;
    let mut history = History {
        spans: notifier.look_back(|history| history.spans(from, to)),
        topics: alert_topics(&broker.node, &notifier.receivers().topics),
        from,
        to,
    };
    if let Some(wanted) = question.parameter("topic") {
        history.spans.retain(|(topic, _), _| topic == wanted);
        history.topics.retain(|topic| topic.name == wanted);
    }
    json(&history.into_json())
}

/// `GET /api/alerts/route?label=NAME=VALUE&notify=&time=`: who would be notified of such an alert.
pub(super) async fn route(broker: &Arc<Broker>, question: &Question) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, question, PATIENCE).await? {
        return Ok(answer);
    }
    let all = |wanted: &str| {
        let found = question.parameters.iter().filter(|it| it.0 == wanted);
        Vec::from_iter(found.map(|(_, value)| value.as_str()))
    };
    let mut names = question.parameters.iter().map(|(name, _)| name.as_str());
    if let Some(name) = names.find(|name| !["label", "notify", "time"].contains(name)) {
        let reason = format!("unknown parameter {name}; write a label as label={name}=VALUE");
        return Err(Problem::bad_request(reason));
    }
    let now_ms = clock::now_ms();
    let at_ms = Time::new(question.time("time", now_ms)?.unwrap_or(now_ms)).milliseconds();
    let change = imagined(&all("label"), &all("notify"), at_ms).map_err(Problem::bad_request)?;
    json(&match broker.notifier_place() {
        NotifierPlace::Nowhere => broker.notifier.receivers().preview(&change, at_ms),
        _ => ask(|| broker.notifier.preview(change.clone(), at_ms)).await?,
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSilence {
    /// An object of labels and their values, or a list of conditions such as `shop=~"a.*"`.
    matchers: Value,
    /// How long it lasts; or when it ends, in milliseconds since the epoch.
    hours: Option<f64>,
    until: Option<i64>,
    /// When it begins; by default now.
    from: Option<i64>,
    #[serde(default)]
    by: String,
    #[serde(default)]
    comment: String,
}

impl NewSilence {
    fn read(body: &[u8], now_ms: i64) -> Result<Silence, String> {
        let new: NewSilence = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let text = |value: &Value| match value.as_str() {
            Some(text) => Ok(text.to_owned()),
            None => Err(format!("{value} is no text")),
        };
        let count = new.matchers.as_array().map(Vec::len);
        let count = count.or(new.matchers.as_object().map(|labels| labels.len()));
        if count > Some(MATCHERS_MAX) || new.matchers.to_string().len() > MATCHERS_BYTES_MAX {
            return Err(format!(
                "has more than {MATCHERS_MAX} matchers, or they are longer than \
                 {MATCHERS_BYTES_MAX} bytes together; split it into several silences"
            ));
        }
        let mut regexes = RegexBudget::for_request();
        let matchers: Result<Vec<Matcher>, String> = match &new.matchers {
            Value::Object(labels) => labels
                .iter()
                .map(|(name, value)| Ok(Matcher::equal(name, &text(value)?)))
                .collect(),
            Value::Array(conditions) => conditions
                .iter()
                .map(|condition| Matcher::parse_within(&text(condition)?, &mut regexes))
                .collect(),
            _ => Err("matchers is neither an object nor a list".to_owned()),
        };
        let starts_at = new.from.unwrap_or(now_ms);
        let ends_at = match (new.hours, new.until) {
            (Some(hours), None) if hours.is_finite() => {
                starts_at.saturating_add((hours * HOUR_MS as f64) as i64)
            }
            (None, Some(until)) => until,
            _ => return Err("needs hours or until, the time at which the silence ends".to_owned()),
        };
        let silence = Silence {
            matchers: matchers?,
            starts_at,
            ends_at,
            by: new.by,
            comment: new.comment,
        };
        if silence.is_boundless() {
            return Err("would silence every alert; name a label that it must have".to_owned());
        }
        if ends_at <= now_ms.max(starts_at) {
            return Err("would end before it begins".to_owned());
        }
        if ends_at.saturating_sub(now_ms) > SILENCE_MS_MAX {
            return Err("would last for more than a year".to_owned());
        }
        if silence.comment.len() + silence.by.len() > COMMENT_BYTES_MAX {
            return Err(format!(
                "the comment is longer than {COMMENT_BYTES_MAX} bytes"
            ));
        }
        Ok(silence)
    }
}

/// `POST /api/silences`: tells nobody of some alerts for a while.
pub(super) async fn silence(broker: &Arc<Broker>, question: &Question) -> Result<Answer, Problem> {
    let silence = NewSilence::read(&question.body, clock::now_ms());
    let silence =
        silence.map_err(|reason| Problem::bad_request(format!("this silence: {reason}")))?;
    if broker.notifier_place() == NotifierPlace::Nowhere {
        let created = broker.create_notifier().await;
        created.map_err(|refusal| Problem::unavailable(refusal.message))?;
    }
    if let Some(answer) = elsewhere(broker, question, PATIENCE).await? {
        return Ok(answer);
    }
    match ask(|| broker.notifier.silence(silence.clone())).await? {
        Some(id) => json(&super::alert_json::silence(id, &silence)),
        None => Err(Problem::bad_request(
            "there are too many silences; end some of them first",
        )),
    }
}

/// `DELETE /api/silences/ID`.
pub(super) async fn end_silence(
    broker: &Arc<Broker>,
    question: &Question,
    id: &str,
) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, question, PATIENCE).await? {
        return Ok(answer);
    }
    let unknown = || Problem::not_found(format!("there is no silence {id}"));
    let number: u64 = id.parse().map_err(|_| unknown())?;
    let was_there = match broker.notifier_place() {
        NotifierPlace::Nowhere => false,
        _ => ask(|| broker.notifier.end_silence(number)).await?,
    };
    match was_there {
        true => json(&json!({ "ended": number })),
        false => Err(unknown()),
    }
}

/// `POST /api/receivers/NAME/test`: sends a message that says it is a test.
pub(super) async fn test(
    broker: &Arc<Broker>,
    question: &Question,
    name: &str,
) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, question, TEST_TIME_MAX).await? {
        return Ok(answer);
    }
    match broker.notifier.test(name, clock::now_ms()).await {
        Ok(()) => json(&json!({ "sent": name })),
        Err(TestError::Unknown) => {
            let receivers = broker.notifier.receivers();
            let names: Vec<&str> = receivers.by_name.keys().map(String::as_str).collect();
            let there = match names.is_empty() {
                true => "alert.receivers.file names none".to_owned(),
                false => format!("there are {}", names.join(", ")),
            };
            Err(Problem::not_found(format!(
                "there is no receiver {name}; {there}"
            )))
        }
        Err(TestError::Failed(reason)) => Err(Problem {
            status: hyper::StatusCode::BAD_GATEWAY,
            reason: format!("receiver {name}: {reason}"),
        }),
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
    fn a_silence_that_makes_no_sense_is_refused_with_a_reason() {
        for (body, reason) in [
            ("", "EOF"),
            (r#"{"matchers":{},"hours":1}"#, "every alert"),
            (r#"{"matchers":["shop=~\".*\""],"hours":1}"#, "every alert"),
            (r#"{"matchers":{"shop":5},"hours":1}"#, "no text"),
            (r#"{"matchers":{"shop":"a"}}"#, "needs hours or until"),
            (r#"{"matchers":{"shop":"a"},"hours":-1}"#, "end before"),
            (
                r#"{"matchers":{"shop":"a"},"hours":1e300}"#,
                "more than a year",
            ),
            (r#"{"matchers":{"shop":"a"},"hour":1}"#, "unknown field"),
        ] {
            let refusal = read(body).unwrap_err();
            assert!(refusal.contains(reason), "{body}: {refusal}");
        }
    }
}
