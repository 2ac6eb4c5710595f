//! `GET /api/alerts/history`: when alerts fired, as far back as the notifier's history reaches.

use std::cmp::Reverse;
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};
use streamgauge_alerting::history::{Phase, Span};
use streamgauge_alerting::topics::alert_topics;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;

use super::alert_json::{described, span};
use super::alerts::elsewhere;
use super::reply::WithArray;
use super::{Answer, ApiRequest, PATIENCE, Problem, json};

const HOUR_MS: i64 = 3_600_000;
const HOURS_DEFAULT: i64 = 6;
/// The maximum number of state changes in a response.
const CHANGES_MAX: i64 = 500;

/// An interval in which one or more alerts of a rule were firing.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Period {
    from: i64,
    to: i64,
    /// How many times an alert fired.
    count: usize,
}

/// Returns the alert history, with one lane per rule. The range is `hours`, or `from` and `to`;
/// times that are not positive are relative to now. `topic` selects one alert topic. With `points`,
/// a lane's spans are merged into at most about that many periods.
pub(super) async fn find(broker: &Arc<Broker>, request: &ApiRequest) -> Result<Answer, Problem> {
    if let Some(answer) = elsewhere(broker, request, PATIENCE).await? {
        return Ok(answer);
    }
    let now_ms = clock::now_ms();
    let hours = request.number("hours")?.unwrap_or(HOURS_DEFAULT);
    let to = request.time("to", now_ms)?.unwrap_or(now_ms);
    let from = request.time("from", now_ms)?;
    let from = from.unwrap_or_else(|| to.saturating_sub(hours.saturating_mul(HOUR_MS)));
    let limit = request.number("limit")?.unwrap_or(CHANGES_MAX);
    let limit = usize::try_from(limit.clamp(0, CHANGES_MAX)).unwrap_or(0);
    let points = request.number("points")?;
    let gap_ms = points.map(|points| to.saturating_sub(from) / points.max(1));

    let notifier = &broker.notifier;
    let (mut lanes, complete_from) =
        notifier.look_back(|history| (history.spans(from, to), history.complete_from()));
    // Add an empty lane for each rule that has not fired.
    for topic in alert_topics(&broker.node, &notifier.receivers().topics) {
        for rule in topic.rules {
            lanes.entry((topic.name.clone(), rule)).or_default();
        }
    }
    if let Some(wanted) = request.parameter("topic") {
        lanes.retain(|(topic, _), _| topic == wanted);
    }
    let (changes, more) = changes(lanes.values().flatten(), (from, to), limit);
    let name = "lanes";
    let others = json!({ "from": from, "to": to, "complete_from": complete_from, "changes": changes, "more": more });
    let Some(gap_ms) = gap_ms else {
        let items = lanes.iter().map(|((topic, alert), spans)| WithArray {
            name: "spans",
            items: spans.iter().map(|found| span(found, to)),
            others: json!({ "alert": alert, "topic": topic }),
        });
        return json(&WithArray {
            name,
            items,
            others,
        });
    };
    let items = lanes.iter().map(|((topic, alert), spans)| {
        let firing = spans.iter().filter(|it| it.phase == Phase::Firing);
        let times = firing.map(|it| (it.from, it.to.unwrap_or(to.min(now_ms))));
        json!({ "alert": alert, "topic": topic, "periods": periods(times, gap_ms) })
    });
    json(&WithArray {
        name,
        items,
        others,
    })
}

/// Returns the newest `limit` starts and ends of firing alerts in a range, and how many are
/// omitted.
fn changes<'s>(
    spans: impl Iterator<Item = &'s Span>,
    (from, to): (i64, i64),
    limit: usize,
) -> (Vec<Value>, usize) {
    let mut all = Vec::new();
    for span in spans.filter(|span| span.phase == Phase::Firing) {
        all.push((span.from, Phase::Firing, span, &span.first));
        let end = span.to.zip(span.last.as_ref());
        all.extend(end.map(|(at, last)| (at, Phase::Over, span, last)));
    }
    all.retain(|(at, ..)| (from..=to).contains(at));
    all.sort_by_key(|(at, ..)| Reverse(*at));
    let more = all.len().saturating_sub(limit);
    let newest = all.into_iter().take(limit);
    let newest = newest.map(|(at, phase, span, change)| {
        let mut entry = described(change, &span.topic, span.to.unwrap_or(to));
        entry.insert("t".to_owned(), json!(at));
        let state = if change.is_event {
            "event"
        } else {
            phase.name()
        };
        entry.insert("state".to_owned(), json!(state));
        entry.insert("summary".to_owned(), json!(change.summary()));
        if let Some(reason) = &change.reason {
            entry.insert("reason".to_owned(), json!(reason));
        }
        Value::Object(entry)
    });
    (newest.collect(), more)
}

/// Merges intervals that are at most `gap_ms` apart. They must be sorted by start time.
fn periods(times: impl Iterator<Item = (i64, i64)>, gap_ms: i64) -> Vec<Period> {
    let mut periods: Vec<Period> = Vec::new();
    for (from, to) in times {
        let to = to.max(from);
        match periods.last_mut() {
            Some(last) if from.saturating_sub(last.to) <= gap_ms => {
                last.to = last.to.max(to);
                last.count += 1;
            }
            _ => periods.push(Period { from, to, count: 1 }),
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_that_overlap_or_nearly_touch_become_one_period() {
        let times = [(0, 50), (10, 20), (55, 60), (66, 70)];
        let period = |from, to, count| Period { from, to, count };
        let expected = [period(0, 60, 3), period(66, 70, 1)];
        assert_eq!(periods(times.into_iter(), 5), expected);
    }
}
