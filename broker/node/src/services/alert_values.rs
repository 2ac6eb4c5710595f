//! Looks up the newest values of alerts in the results that their rules are evaluated on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::Value;
use streamgauge_alerting::alert::{AlertId, Change, text};
use streamgauge_alerting::refresh::Alerts;
use streamgauge_physical_plan::alert::Rules;
use streamgauge_physical_plan::alert::bounds::{LABEL_BYTES_MAX, label};
use streamgauge_process::clock;
use streamgauge_results::filter::GroupFilter;
use streamgauge_results::list::{ListQuery, Order};
use streamgauge_results::topic::ResultTopic;

use super::Broker;

/// The maximum number of individual lookups per topic. With more alerts, the results are listed
/// once first.
const SEARCHES_MAX: usize = 10;
const LISTED_MAX: usize = 20_000;
/// The maximum number of results per lookup, since its filter may match other groups too.
const CANDIDATES_MAX: usize = 100;

impl Broker {
    /// Gives the notifier access to the results. Call this once.
    pub fn connect_alert_values(self: &Arc<Self>) {
        let broker = Arc::downgrade(self);
        let refresher = self.notifier.refresher();
        refresher.connect(Box::new(move |alerts, time_max| {
            let broker = broker.upgrade();
            Box::pin(async move {
                match broker {
                    Some(broker) => newest(&broker, alerts, time_max).await,
                    None => Vec::new(),
                }
            })
        }));
    }
}

async fn newest(broker: &Broker, mut alerts: Alerts, time_max: Duration) -> Alerts {
    let mut lookups = Vec::new();
    for topic in broker.derived_topics().alerts {
        let Some(derived) = broker.derived(&topic) else {
            continue;
        };
        let own = Vec::from_iter(alerts.extract_if(.., |(id, change)| {
            change.source == derived.plan.source.topic && AlertId::new(&topic, change) == *id
        }));
        let (Some(rules), false) = (derived.plan.rules.clone(), own.is_empty()) else {
            continue;
        };
        // Skip sources with several rows at one time: the newest need not be the one that fired the
        // alert.
        if !rules.source().has_simultaneous_rows()
            && let Ok(results) = broker.results.charted(&derived.plan.source.topic)
        {
            let lookup = of_topic(broker, rules, results, own);
            lookups.push(tokio::time::timeout(time_max, lookup));
        }
    }
    join_all(lookups)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

async fn of_topic(
    broker: &Broker,
    rules: Arc<Rules>,
    topic: Arc<ResultTopic>,
    alerts: Alerts,
) -> Alerts {
    let source = Source {
        end_ms: broker.results.newest_window_end(&topic).await,
        broker,
        topic,
    };
    let since_record = |change: &Change| change.window_end.milliseconds();
    let in_newest = source.end_ms.map(|end_ms| end_ms - 1);
    let mut listed = None;
    if alerts.len() > SEARCHES_MAX {
        let oldest_ms = alerts.iter().map(|(_, change)| since_record(change)).min();
        let after_ms = in_newest.or(oldest_ms).unwrap_or(0);
        listed = source
            .list(GroupFilter::default(), after_ms, LISTED_MAX)
            .await;
    }
    let (mut found, mut searches) = (Vec::new(), 0);
    for (id, mut change) in alerts {
        if source
            .end_ms
            .is_some_and(|end_ms| end_ms < since_record(&change))
        {
            continue;
        }
        let silent_end_ms = (source.end_ms).filter(|it| rules.evaluates_silence(&change, *it));
        let group = source.group_of(&change);
        let mut result = listed.as_ref().and_then(|listed| listed.get(&group));
        if result.is_none() && searches < SEARCHES_MAX {
            searches += 1;
            let after_ms = silent_end_ms
                .and(in_newest)
                .unwrap_or(since_record(&change) - 1);
            let candidates = source
                .list(filter_of(&group), after_ms, CANDIDATES_MAX)
                .await;
            result = candidates.and_then(|candidates| candidates.get(&group));
        }
        match (result, silent_end_ms) {
            (Some(Some(result)), _) => {
                rules.refresh(
                    Arc::make_mut(&mut change),
                    &String::from_utf8_lossy(&result),
                );
            }
            (Some(None), Some(end_ms)) => rules.refresh_silent(Arc::make_mut(&mut change), end_ms),
            _ => continue,
        }
        found.push((id, change));
    }
    found
}

/// The group columns as text; `None` is NULL.
type Group = Vec<Option<String>>;

/// The newest result of each group in a listing.
struct Listed {
    newest: BTreeMap<Group, Bytes>,
    is_complete: bool,
}

impl Listed {
    /// The group's newest result. `Some(None)` if it has none, and `None` if the listing was cut
    /// short.
    fn get(&self, group: &Group) -> Option<Option<Bytes>> {
        let result = self.newest.get(group).cloned();
        (result.is_some() || self.is_complete).then_some(result)
    }
}

fn filter_of(group: &Group) -> GroupFilter {
    // The filter may omit NULL and truncated labels, since the results are matched by group
    // afterwards.
    let labels = group.iter().enumerate();
    let labels = labels.filter_map(|(at, label)| Some((at, label.clone()?)));
    GroupFilter {
        values: labels
            .filter(|(_, label)| label.len() < LABEL_BYTES_MAX / 2)
            .collect(),
        part: None,
    }
}

/// The topic of results on which an alert topic's rules are evaluated.
struct Source<'b> {
    broker: &'b Broker,
    topic: Arc<ResultTopic>,
    /// The end of the newest window.
    end_ms: Option<i64>,
}

impl Source<'_> {
    fn group_of(&self, change: &Change) -> Group {
        let label = |name| change.group.get(name).filter(|_| !change.is_null(name));
        self.topic
            .group_columns()
            .map(|name| label(name).cloned())
            .collect()
    }

    /// Lists each group's current row for a table, or else its newest result in a window that ends
    /// after `after_ms`.
    async fn list(&self, filter: GroupFilter, after_ms: i64, results_max: usize) -> Option<Listed> {
        let (results, now_ms) = (&self.broker.results, clock::now_ms());
        let mut query = ListQuery {
            after_ms,
            until_ms: self.end_ms.unwrap_or(now_ms),
            order: Order::NewestFirst,
            results_max,
            place: None,
            filter,
        };
        let list = if self.topic.is_table() {
            (query.after_ms, query.until_ms) = (i64::MIN, i64::MAX);
            results
                .list_rows(&self.topic, query, now_ms)
                .await
                .ok()?
                .list
        } else {
            results.list(&self.topic, query).await.ok()?
        };
        let mut newest = BTreeMap::new();
        for result in list.results {
            let mut columns: Value = serde_json::from_slice(&result).ok()?;
            let group = self.topic.group_columns().map(|name| {
                let value = columns.get_mut(name)?.take();
                (!value.is_null()).then(|| label(&text(value)))
            });
            newest.entry(group.collect()).or_insert(result);
        }
        Some(Listed {
            newest,
            is_complete: list.next.is_none(),
        })
    }
}
