//! Appends this broker's metrics to the metrics topic, where jobs and queries read them.
//!
//! A sample has the series of `/metrics`, except per-partition series, summaries, and metrics that
//! clients push. A sample that cannot be appended is dropped, because the next one supersedes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_alerting::overview::Health;
use streamgauge_jobs::BrokerCluster;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_node::services::Broker;
use streamgauge_node::services::group_progress::{self, GroupProgress};
use streamgauge_process::{clock, logging};
use streamgauge_replica::topics::METRICS_TOPIC;
use tokio::time::{sleep, timeout};

use super::points::{Points, SERIES_MAX};
use super::text::{Format, Text};
use super::{NOTIFIER_PATIENCE, PATIENCE, Topics, groups, health, jobs, links, receivers};

const SAMPLE_TIME_MAX: Duration = Duration::from_secs(15);
/// Sampling pauses if the free disk space is below both this and 5% of the disk. The remaining
/// space is kept for the topics that the cluster needs in order to recover.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Log a warning once this many samples in a row have failed. A leader change costs one or two.
const FAILURES_LOGGED_AT: usize = 3;

/// Appends a sample at every interval until the broker stops.
pub async fn run(broker: Arc<Broker>) {
    let config = broker.node.config.self_monitoring();
    let interval_ms = config.metrics_topic_interval_ms;
    if interval_ms == 0 {
        return;
    }
    let (mut failures, mut was_complete) = (0, true);
    // Wait at least one interval before the first sample, so that groups and jobs have loaded.
    let mut earliest_ms = interval_ms;
    loop {
        // Sample at multiples of the interval, so a window has equally many from each broker.
        let wait_ms = earliest_ms + (-clock::now_ms() - earliest_ms).rem_euclid(interval_ms);
        earliest_ms = interval_ms / 2;
        tokio::select! {
            biased;
            () = broker.node.stopping() => return,
            () = sleep(Duration::from_millis(wait_ms.unsigned_abs())) => {}
        }
        let recorded = timeout(SAMPLE_TIME_MAX, record(&broker)).await;
        match recorded.unwrap_or_else(|_| Err("the append has timed out".to_owned())) {
            Ok(left_out) => {
                if left_out > 0 && was_complete {
                    logging::warn!(
                        left_out,
                        series_max = SERIES_MAX,
                        "{METRICS_TOPIC} lacks series that are too many or have too long a label; \
                         /metrics has all"
                    );
                }
                (failures, was_complete) = (0, left_out == 0);
            }
            Err(reason) => {
                failures += 1;
                if failures == FAILURES_LOGGED_AT {
                    logging::warn!(reason, "metrics are not written to {METRICS_TOPIC}");
                }
            }
        }
    }
}

/// Takes a sample and appends it. Returns the number of series that were left out.
async fn record(broker: &Arc<Broker>) -> Result<usize, String> {
    let (node, now_ms) = (&broker.node, clock::now_ms());
    if let Some(disk) = broker.notifier.machine().disk
        && disk.available_bytes < (disk.size_bytes() / 20).min(RESERVE_BYTES_MAX)
    {
        return Err("the disk is almost full".to_owned());
    }
    if node.topics.by_name(METRICS_TOPIC).is_none() {
        let created = broker.create_metrics_topic().await;
        created.map_err(|refusal| refusal.message)?;
    }
    let not_open = "the topic is not open yet";
    let topic = node.topics.by_name(METRICS_TOPIC).ok_or(not_open)?;
    if !topic.is_internal() {
        return Err("a user's topic has this name; delete it, or set \
                    streamgauge.metrics.topic.interval.ms to 0"
            .to_owned());
    }
    // Ignore timeouts: the other metrics matter most when a coordinator or the notifier hangs.
    let groups = timeout(PATIENCE, group_progress::of_groups_here(broker)).await;
    let groups = groups.unwrap_or_default();
    let receivers = timeout(NOTIFIER_PATIENCE, broker.notifier.health()).await;
    let receivers = receivers.ok().and_then(Result::ok).unwrap_or_default();
    let here = Arc::clone(broker);
    let sampling = tokio::task::spawn_blocking(move || sample(&here, &groups, &receivers, now_ms));
    let (batches, left_out) = sampling.await.map_err(|error| error.to_string())??;
    let log = BrokerCluster::new(Arc::clone(node)).log(topic.topic_id, 0);
    let log = log.ok_or(not_open)?;
    for batch in batches {
        log.append(batch).await.map_err(|error| error.to_string())?;
    }
    Ok(left_out)
}

/// Encodes the metrics as record batches. Series that grow with the number of groups, jobs and
/// topics come last, so that they are the ones dropped at `SERIES_MAX`.
fn sample(
    broker: &Broker,
    groups: &[GroupProgress],
    receivers: &BTreeMap<String, Health>,
    now_ms: i64,
) -> Result<(Vec<Bytes>, usize), String> {
    let node = &broker.node;
    let mut points = Points::new(node.id(), broker.meters.started_at_ms, now_ms);
    let mut no_sink = |_: Bytes| false;
    let text = &mut Text::new(Format::Prometheus, false, &mut no_sink).diverted_to(&mut points);
    health::write_as_exporter(text, node);
    health::write_as_kafka(text, broker);
    health::write(text, broker);
    receivers::write(text, receivers);
    groups::write_as_kafka(text, groups);
    groups::write_as_exporter(text, groups, now_ms);
    jobs::write(text, broker.jobs.all(), now_ms);
    links::write(text, broker);
    let topics = Topics::read(node);
    topics.write_as_kafka(text);
    topics.write_as_exporter(text, node.id());
    points.finish()
}
