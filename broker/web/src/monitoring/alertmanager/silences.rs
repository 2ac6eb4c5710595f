//! The silences of `/api/silences`, in Alertmanager's form.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};
use streamgauge_alerting::alert::Time;
use streamgauge_alerting::matcher::Matcher;
use streamgauge_alerting::silence::{Silence, Unstored};
use streamgauge_node::services::Broker;
use streamgauge_process::clock;

use super::{TIME_MAX, body, filter, flag, matchers, quoted, refuse_on_standby, time};
use crate::monitoring::alert_json::silence_state;
use crate::monitoring::alerts::{ask, elsewhere, need_notifier};
use crate::monitoring::reply::Items;
use crate::monitoring::silences::{TOO_MANY, check_bounds, kept, unknown};
use crate::monitoring::{Answer, ApiRequest, Problem, json};

/// Clients require silence ids to be UUIDs, so an id is this prefix plus the silence's number.
const UUID_PREFIX: &str = "00000000-0000-4000-8000-";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewSilence {
    id: Option<String>,
    matchers: Vec<NewMatcher>,
    #[serde(default, deserialize_with = "time")]
    starts_at: Option<i64>,
    #[serde(default, deserialize_with = "time")]
    ends_at: Option<i64>,
    created_by: Option<String>,
    comment: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewMatcher {
    name: String,
    value: String,
    is_regex: Option<bool>,
    is_equal: Option<bool>,
}

impl NewSilence {
    fn checked(self, now_ms: i64) -> Result<Silence, String> {
        let texts: Result<Vec<_>, _> = self.matchers.iter().map(NewMatcher::text).collect();
        let silence = Silence {
            matchers: matchers(&texts?)?,
            starts_at: self.starts_at.unwrap_or(now_ms),
            ends_at: self.ends_at.ok_or("needs endsAt")?,
            by: self.created_by.unwrap_or_default(),
            comment: self.comment.unwrap_or_default(),
        };
        // As in Alertmanager, any negative matcher counts as restricting the silence.
        if silence.is_boundless() && silence.matchers.iter().all(is_equal) {
            return Err("needs a matcher that does not match the empty string".to_owned());
        }
        check_bounds(&silence, now_ms)?;
        Ok(silence)
    }
}

impl NewMatcher {
    fn text(&self) -> Result<String, String> {
        let name = &self.name;
        // Reject names that could not be parsed back from the matcher's stored form.
        if name.is_empty() || name.contains(['=', '!']) || name.trim() != name {
            return Err(format!("{name:?} is not a label name"));
        }
        let operator = match (
            self.is_equal.unwrap_or(true),
            self.is_regex.unwrap_or(false),
        ) {
            (true, false) => "=",
            (true, true) => "=~",
            (false, false) => "!=",
            (false, true) => "!~",
        };
        Ok(format!("{}{operator}{}", quoted(name), quoted(&self.value)))
    }
}

/// `GET /api/v2/silences`: lists active silences (earliest end first), then pending, then expired.
pub(super) async fn list(broker: &Broker, request: &ApiRequest) -> Result<Answer, Problem> {
    let (filter, all) = (filter(request)?, kept(broker).await?);
    let (now_ms, mut found) = (clock::now_ms(), Vec::new());
    for (id, silence) in all {
        if flag(request, silence_state(&silence, now_ms))?
            && filter.iter().all(|it| silence.matchers.contains(it))
        {
            found.push((id, silence));
        }
    }
    found.sort_by_key(|(_, silence)| match silence.is_active(now_ms) {
        true => (0, silence.ends_at),
        false if now_ms < silence.ends_at => (1, silence.starts_at),
        false => (2, -silence.ends_at),
    });
    json(&Items(
        &found.iter().map(|(id, it)| to_json(*id, it, now_ms)),
    ))
}

/// `GET /api/v2/silence/ID`
pub(super) async fn describe(broker: &Broker, id: &str) -> Result<Answer, Problem> {
    let (number, silence) = find(broker, id).await?;
    json(&to_json(number, &silence, clock::now_ms()))
}

/// `DELETE /api/v2/silence/ID`. It also succeeds for a silence that has expired.
pub(super) async fn end(broker: &Broker, id: &str) -> Result<Answer, Problem> {
    refuse_on_standby(broker)?;
    let (number, _) = find(broker, id).await?;
    ask(|| broker.notifier.end_silence(number)).await?;
    json(&json!({}))
}

/// `POST /api/v2/silences`: adds a silence, or changes the one with its `id`.
pub(super) async fn put(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    let mut new: NewSilence = body(request, "a silence")?;
    let id = new.id.take().filter(|id| !id.is_empty());
    let silence = new.checked(clock::now_ms());
    let silence = silence.map_err(|it| Problem::bad_request(format!("this silence: {it}")))?;
    let number = id.as_deref().map(number).transpose()?;
    need_notifier(broker).await?;
    if let Some(answer) = elsewhere(broker, request, TIME_MAX).await? {
        return Ok(answer);
    }
    if number.is_some() {
        refuse_on_standby(broker)?;
    }
    match ask(|| broker.notifier.put_silence(number, silence.clone())).await? {
        Ok(number) => json(&json!({ "silenceID": uuid(number) })),
        Err(Unstored::Unknown) => Err(unknown(&id.unwrap_or_default())),
        Err(Unstored::TooMany) => Err(Problem::bad_request(TOO_MANY)),
    }
}

pub(super) fn uuid(number: u64) -> String {
    format!("{UUID_PREFIX}{number:012}")
}

fn number(id: &str) -> Result<u64, Problem> {
    let digits = id.strip_prefix(UUID_PREFIX).unwrap_or(id);
    digits.parse().map_err(|_| unknown(id))
}

async fn find(broker: &Broker, id: &str) -> Result<(u64, Silence), Problem> {
    let found = kept(broker).await?.remove_entry(&number(id)?);
    found.ok_or_else(|| unknown(id))
}

fn is_equal(matcher: &Matcher) -> bool {
    matcher.operator().starts_with('=')
}

fn to_json(id: u64, silence: &Silence, now_ms: i64) -> Value {
    let matchers = silence.matchers.iter().map(|matcher| {
        json!({
            "name": matcher.label_name(),
            "value": matcher.value,
            "isRegex": matcher.operator().ends_with('~'),
            "isEqual": is_equal(matcher),
        })
    });
    // Clamp the start, because a silence may have been ended before it started.
    let starts_at = silence.starts_at.min(silence.ends_at);
    json!({
        "id": uuid(id),
        "status": { "state": silence_state(silence, now_ms) },
        "matchers": Vec::from_iter(matchers),
        "startsAt": Time::new(starts_at),
        "endsAt": Time::new(silence.ends_at),
        // Clients require this field. The time of a change is not stored, so use the start.
        "updatedAt": Time::new(starts_at.min(now_ms)),
        "createdBy": silence.by,
        "comment": silence.comment,
    })
}
