//! The series `ALERTS`, from the notifier's current alerts and its history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use streamgauge_alerting::alert::{AlertId, Change};
use streamgauge_alerting::history::{History, Phase, Span};
use streamgauge_alerting::overview::Shown;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::promql::{AlertSpan, Labels, Selector};

use super::rules::going_on;
use super::{Failure, TIME_MAX};
use crate::monitoring::{Answer, Problem, Question, alerts};

/// Passes a request on if another broker has the notifier. That broker can read all results too.
pub(super) async fn elsewhere(
    broker: &Broker,
    question: &Question,
) -> Result<Option<Answer>, Problem> {
    alerts::elsewhere(broker, question, TIME_MAX).await
}

/// The time before which [`spans`] may be incomplete. Ask afterwards, since the history moves on.
pub(super) fn complete_from(broker: &Broker) -> Option<i64> {
    broker.notifier.look_back(History::complete_from)
}

/// All known times in which alerts were pending or firing.
pub(super) async fn spans(
    broker: &Broker,
    now_ms: i64,
    warnings: &mut Vec<String>,
) -> Result<Vec<AlertSpan>, Failure> {
    let (current, missing) = going_on(broker).await?;
    warnings.extend(missing);
    if broker.notifier.standby_broker().is_some() {
        warnings.push("the notifier is down, so ALERTS lacks the alerts of rules".to_owned());
    }
    let history = (broker.notifier).look_back(|history| history.spans(i64::MIN, i64::MAX));
    Ok(merge(history.into_values().flatten(), &current, now_ms))
}

/// The history may have dropped the start of an old alert, and lacks the end of one whose topic was
/// deleted. So `current` decides which alerts last.
fn merge(history: impl Iterator<Item = Span>, current: &[Shown], now_ms: i64) -> Vec<AlertSpan> {
    let span = |change: &Change, from_ms, to_ms| {
        let state = Phase::of(change.state).name();
        AlertSpan::new(change.all_labels(), state, from_ms, to_ms)
    };
    let mut spans = Vec::new();
    let mut open = BTreeMap::new();
    for past in history {
        match past.to {
            Some(_) => spans.push(span(&past.first, past.from, past.to)),
            None => drop(open.insert(AlertId::new(&past.topic, &past.first), past)),
        }
    }
    for Shown { topic, change, .. } in current {
        let known = open.get(&AlertId::new(topic, change));
        let known = known.filter(|known| known.phase == Phase::of(change.state));
        let from_ms = known.map_or(change.began_at().milliseconds(), |known| known.from);
        // Event time may be ahead of the clock.
        spans.push(span(change, from_ms.min(now_ms), None));
    }
    spans
}

/// The series of alerts that one of the selectors takes, and that have a value in this time.
pub(super) async fn labels(
    broker: &Broker,
    selectors: &[Selector],
    time_ms: RangeInclusive<i64>,
    warnings: &mut Vec<String>,
) -> Result<BTreeSet<Labels>, Failure> {
    let selectors = Vec::from_iter(selectors.iter().filter(|it| it.names_alerts()));
    if selectors.is_empty() {
        return Ok(BTreeSet::new());
    }
    let mut spans = spans(broker, clock::now_ms(), warnings).await?;
    spans.retain(|span| {
        span.from_ms <= *time_ms.end()
            && span.to_ms.is_none_or(|to_ms| to_ms > *time_ms.start())
            && selectors.iter().any(|it| it.takes(&span.labels))
    });
    Ok(spans.into_iter().map(|span| span.labels).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use streamgauge_alerting::alert::Time;

    use super::*;

    fn change(alert: &str, state: &str, time_ms: i64) -> Arc<Change> {
        let time = Time::new(time_ms).to_string();
        let change = json!({ "alert": alert, "state": state, "window_end": time, "since": time });
        Arc::new(serde_json::from_value(change).unwrap())
    }

    #[test]
    fn the_notifier_decides_which_alerts_last() {
        let mut history = History::default();
        history.note("alerts", &change("Low", "pending", 10));
        history.note("alerts", &change("Low", "firing", 20));
        history.note("deleted", &change("Gone", "firing", 30));
        let current = [
            change("Low", "recovering", 40),
            change("Forgotten", "firing", 5),
            change("Ahead", "pending", 900),
        ];
        let current = current.map(|change| Shown {
            recipients: Default::default(),
            runbook: None,
            topic: "alerts".to_owned(),
            change,
            silence: None,
            told: BTreeMap::new(),
        });
        let history = history.spans(i64::MIN, i64::MAX).into_values().flatten();
        let expected = [
            ("Low", "pending", 10, Some(20)),
            ("Low", "firing", 20, None),
            ("Forgotten", "firing", 5, None),
            ("Ahead", "pending", 100, None),
        ];
        let expected = expected.map(|(name, state, from_ms, to_ms)| {
            AlertSpan::new([("alertname", name)], state, from_ms, to_ms)
        });
        assert_eq!(merge(history, &current, 100), expected);
    }
}
