//! Keeps the results of topics used by dashboards in memory, even while nobody views them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use streamgauge_node::services::Broker;
use streamgauge_process::{clock, logging};
use streamgauge_results::{NoSeries, ResultsError};
use tokio::task::JoinSet;

use super::dashboards;

/// The most topics to preload. Others are loaded on their first request.
const TOPICS_MAX: usize = 100;
const INTERVAL: Duration = Duration::from_secs(5);
/// The initial retry interval. It is short, since partitions briefly lack a leader at startup.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// For each charted topic, the time shifts of its charts' `compare` options, in milliseconds.
type Charted = BTreeMap<String, BTreeSet<i64>>;

/// Keeps a preload task running for each topic of the stored dashboards, until it is dropped.
pub(crate) async fn preload_dashboards(broker: Arc<Broker>) {
    let controller = &broker.node.controller;
    let mut changes = controller.changes();
    let mut known: Vec<Arc<str>> = Vec::new();
    let mut tasks = JoinSet::new();
    loop {
        let texts = controller
            .read(|image| Vec::from_iter(image.dashboards().map(|(_, text)| Arc::clone(text))));
        if texts != known {
            known.clone_from(&texts);
            let parsing = tokio::task::spawn_blocking(move || charted(&texts));
            let topics = parsing.await.unwrap_or_default();
            if topics.len() > TOPICS_MAX {
                logging::info!(
                    topics = topics.len(),
                    preloaded = TOPICS_MAX,
                    "dashboards name more topics than are preloaded"
                );
            }
            // Restart all tasks. The new ones resume where the cancelled ones stopped.
            tasks.shutdown().await;
            for (topic, compares_ms) in topics.into_iter().take(TOPICS_MAX) {
                let compares_ms = Vec::from_iter(compares_ms);
                tasks.spawn(keep_loaded(Arc::clone(&broker), topic, compares_ms));
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

fn charted(texts: &[Arc<str>]) -> Charted {
    let mut topics = Charted::new();
    let dashboards = texts.iter().filter_map(|text| dashboards::read(text).ok());
    for chart in dashboards.flat_map(|dashboard| dashboard.charts) {
        let compares_ms = topics.entry(chart.topic).or_default();
        compares_ms.extend(chart.compare_ms);
    }
    topics
}

async fn keep_loaded(broker: Arc<Broker>, topic: String, compares_ms: Vec<i64>) {
    let mut retry = RETRY_INTERVAL;
    loop {
        let loading = (broker.results).preload(&topic, &compares_ms, clock::now_ms());
        let pause = match loading.await {
            Err(NoSeries::Results(error @ ResultsError::Unreadable { .. })) => {
                // Log only at debug level, since the chart's own request shows the error to the
                // user.
                logging::debug!(%error, "cannot preload the results of a dashboard");
                let pause = retry;
                retry = INTERVAL.min(retry * 2);
                pause
            }
            // Keep trying after other errors too: a topic may be created after its dashboard.
            Ok(()) | Err(_) => INTERVAL,
        };
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_is_preloaded_once_with_the_shifts_of_all_its_charts() {
        let texts = [
            "{ dashboard: a, charts: [{ topic: t, compare: 1s }, { topic: u }, { topic: t }] }",
            "not a dashboard",
            "{ dashboard: b, charts: [{ topic: t, compare: 1m }] }",
        ];
        let found = charted(&texts.map(Arc::from));
        assert_eq!(format!("{found:?}"), r#"{"t": {1000, 60000}, "u": {}}"#);
    }
}
