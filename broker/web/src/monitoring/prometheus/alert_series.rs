//! The series `ALERTS`, from the notifier's current alerts and its history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use streamgauge_alerting::alert::{AlertId, Change};
use streamgauge_alerting::history::{Phase, Span};
use streamgauge_alerting::overview::Shown;
use streamgauge_node::services::Broker;
use streamgauge_process::clock;
use streamgauge_results::promql::{
    AlertSpan, Labels, QueryPermit, Selector, missing_alerts_warning,
};

use super::Failure;
use super::admission::blocking;
use super::rules::going_on;

/// All known intervals in which alerts were pending or firing.
pub(super) struct Known {
    pub spans: Vec<AlertSpan>,
    /// Spans may be missing before this time.
    pub complete_from_ms: Option<i64>,
}

pub(super) async fn known(
    broker: &Arc<Broker>,
    permit: &QueryPermit,
    now_ms: i64,
    warnings: &mut Vec<String>,
) -> Result<Known, Failure> {
    let (current, missing) = going_on(broker).await?;
    warnings.extend(missing);
    if broker.notifier.standby_broker().is_some() {
        warnings.push("the notifier is down, so ALERTS lacks the alerts of rules".to_owned());
    }
    let broker = Arc::clone(broker);
    let building = blocking(permit, move || {
        let (history, complete_from_ms) = (broker.notifier)
            .look_back(|history| (history.spans(i64::MIN, i64::MAX), history.complete_from()));
        Known {
            spans: merge(history.into_values().flatten(), &current, now_ms),
            complete_from_ms,
        }
    });
    Ok(building.await?)
}

/// Combines the history and the current alerts into spans. Only `current` decides which alerts are
/// ongoing: the history may have dropped the start of an old alert, and lacks the end of one whose
/// topic was deleted.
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
        // Clamp the start to now, because event time may be ahead of the clock.
        spans.push(span(change, from_ms.min(now_ms), None));
    }
    spans
}

/// Returns the labels of the alert series that match a selector and have a value in `time_ms`.
pub(super) async fn labels(
    broker: &Arc<Broker>,
    permit: &QueryPermit,
    selectors: &[Selector],
    time_ms: RangeInclusive<i64>,
    warnings: &mut Vec<String>,
) -> Result<BTreeSet<Labels>, Failure> {
    let selectors = Vec::from_iter(selectors.iter().filter(|it| it.names_alerts()).cloned());
    if selectors.is_empty() {
        return Ok(BTreeSet::new());
    }
    let now_ms = clock::now_ms();
    let known = known(broker, permit, now_ms, warnings).await?;
    let selecting = blocking(permit, move || known.labels(&selectors, &time_ms, now_ms));
    let (labels, warning) = selecting.await?;
    warnings.extend(warning);
    Ok(labels)
}

impl Known {
    /// Returns the labels of matching series, and a warning if the history is too short for
    /// `time_ms`.
    fn labels(
        mut self,
        selectors: &[Selector],
        time_ms: &RangeInclusive<i64>,
        now_ms: i64,
    ) -> (BTreeSet<Labels>, Option<String>) {
        self.spans.retain(|span| {
            span.from_ms <= *time_ms.end()
                && span.to_ms.is_none_or(|to_ms| to_ms > *time_ms.start())
                && selectors.iter().any(|it| it.takes(&span.labels))
        });
        let warning = missing_alerts_warning(*time_ms.start(), self.complete_from_ms, now_ms);
        let labels = self.spans.into_iter().map(|span| span.labels);
        (labels.collect(), warning)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use streamgauge_alerting::alert::Time;
    use streamgauge_alerting::history::History;

    use super::*;

    fn change(alert: &str, state: &str, time_ms: i64) -> Arc<Change> {
        let time = Time::new(time_ms).to_string();
        let change = json!({ "alert": alert, "state": state, "window_end": time, "since": time });
        Arc::new(serde_json::from_value(change).unwrap())
    }

    #[test]
    fn series_before_the_start_of_the_history_get_a_warning() {
        let selectors = [Selector::parse("ALERTS").unwrap()];
        for (complete_from_ms, start_ms, is_warned) in [
            (None, i64::MIN, false),
            (Some(50), i64::MIN, true),
            (Some(50), 49, true),
            (Some(50), 50, false),
        ] {
            let known = Known {
                spans: vec![AlertSpan::new([("alertname", "Low")], "firing", 60, None)],
                complete_from_ms,
            };
            let (labels, warning) = known.labels(&selectors, &(start_ms..=100), 100);
            assert_eq!((labels.len(), warning.is_some()), (1, is_warned));
        }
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
            can_dismiss: false,
            topic: "alerts".to_owned(),
            change,
            silence: None,
            notified: BTreeMap::new(),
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
