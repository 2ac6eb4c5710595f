//! The present values of alerts. An alert's last record has the value with which its state changed,
//! which may be an hour old.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use streamgauge_aggregator::plan::read_timestamp;
use streamgauge_alerting::overview::Shown;
use streamgauge_node::services::Broker;
use streamgauge_results::filter::GroupFilter;
use streamgauge_results::list::{ListQuestion, Order};

/// So many of the most important alerts get a present value. Each costs a read of recent results.
const ALERTS_MAX: usize = 10;
/// The list of alerts does not wait longer than this for results.
const TIME_MAX: Duration = Duration::from_millis(500);

/// For the first alerts: the rule's value in the group's newest result, if that is newer than the
/// alert's last record.
pub(super) async fn present(broker: &Broker, alerts: &[Shown], now_ms: i64) -> Vec<Option<Value>> {
    let values = alerts.iter().take(ALERTS_MAX).map(|shown| async move {
        let value = tokio::time::timeout(TIME_MAX, newest(broker, shown, now_ms));
        value.await.ok().flatten()
    });
    join_all(values).await
}

async fn newest(broker: &Broker, shown: &Shown, now_ms: i64) -> Option<Value> {
    let change = &shown.change;
    let derived = broker.derived(&shown.topic)?;
    let rules = derived.plan.rules.as_ref()?;
    rules.iter().find(|rule| rule.alert == change.alert)?;
    let topic = broker.results.topic(&derived.plan.source.topic).ok()?;
    let labels = topic.group_columns().enumerate().map(|(at, column)| {
        let label = change.group.get(column)?;
        Some((at, label.to_owned()))
    });
    let filter = GroupFilter {
        values: labels.collect::<Option<_>>()?,
        part: None,
    };
    let value_in = |result: &[u8]| {
        let value = rules.value_in(&change.alert, std::str::from_utf8(result).ok()?)?;
        serde_json::from_str(&value.to_json()).ok()
    };
    if topic.is_table() {
        let row = broker.results.cached_row(&topic, &filter, now_ms).await;
        return value_in(&row.ok()??);
    }
    let topic = &*topic;
    let newest_after = |after_ms, filter| async move {
        let question = ListQuestion {
            after_ms,
            until_ms: now_ms,
            order: Order::NewestFirst,
            results_max: 1,
            place: None,
            filter,
        };
        broker
            .results
            .list(topic, question)
            .await
            .ok()?
            .results
            .pop()
    };
    let changed_ms = change.window_end.milliseconds();
    let of_any_group = newest_after(changed_ms, GroupFilter::default()).await?;
    let of_any_group: Value = serde_json::from_slice(&of_any_group).ok()?;
    let end_ms = read_timestamp(of_any_group.get("window_end")?.as_str()?)?;
    // A group without a result in the last two windows is silent, and is not searched for.
    let recent_ms = end_ms.saturating_sub(topic.step_ms(end_ms)?.saturating_mul(2));
    let result = newest_after(changed_ms.max(recent_ms), filter).await?;
    value_in(&result)
}
