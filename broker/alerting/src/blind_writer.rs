//! Polls the jobs of the cluster, and appends what [`super::blind`] decides to the alert topics.
//!
//! The notifier reads these records back like all others, so its state shows which blind alerts
//! fire. A change is written once two consecutive polls have produced it, and the notifier has read
//! its partition up to the end offset of the first poll. So a new leader does not repeat what the
//! last one wrote, and a job that passes through a bad part of its backlog pages nobody.
//!
//! The alert topic itself may have failed. So all waits for it have short timeouts, and each change
//! is also sent directly to the notifier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::{BrokerCluster, StatusRegistry, overview};
use streamgauge_process::{clock, logging};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::combine::partitioner::partition_for_key;
use tokio::time::timeout;

use super::alert::{AlertId, Change};
use super::blind::{self, Causes, Jobs, Monitor, Plans};
use super::machine::{Mailbox, Reply, Request};
use super::reader::{Resigned, request};
use super::records::Place;
use super::refresh::Refresher;
use super::state::Event;
use super::topics::{AlertTopic, with_rules};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for a request to a partition of an alert topic.
const LOG_TIME_MAX: Duration = Duration::from_secs(4);
/// How long a change waits for the notifier to read its partition.
const READ_MS_MAX: i64 = 8_000;
/// The same change is not written again within this time, even if the notifier's limits rejected
/// it.
const REWRITE_AFTER_MS: i64 = 600_000;

/// Identifies a desired change: the alert and, if it is to fire, its job, `expr` and causes.
type Wish = (AlertId, Option<(String, String, Causes)>);

/// A change that is to be written.
struct Wanted {
    wish: Wish,
    topic: String,
    place: Place,
    change: Change,
    /// The key and the value of the change's record.
    record: (String, String),
}

/// The state of the polling task. Its times are from the monotonic clock.
struct Writer {
    node: Arc<Node>,
    cluster: BrokerCluster,
    statuses: Arc<StatusRegistry>,
    mailbox: Mailbox,
    refresher: Arc<Refresher>,
    monitor: Monitor,
    /// The changes that the last poll produced, each with the time when it first appeared and the
    /// offset that the notifier must reach before it is written.
    wished: BTreeMap<Wish, (i64, Option<i64>)>,
    written: BTreeMap<Wish, i64>,
}

/// Polls the jobs and writes blind alerts until the notifier stops.
pub(super) async fn run(
    node: Arc<Node>,
    statuses: Arc<StatusRegistry>,
    mailbox: Mailbox,
    refresher: Arc<Refresher>,
) {
    let mut writer = Writer {
        cluster: BrokerCluster::new(Arc::clone(&node)),
        node,
        statuses,
        mailbox,
        refresher,
        monitor: Monitor::default(),
        wished: BTreeMap::new(),
        written: BTreeMap::new(),
    };
    while writer.poll().await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Writer {
    async fn poll(&mut self) -> Result<(), Resigned> {
        let wished = std::mem::take(&mut self.wished);
        let topics: Vec<_> = self.node.controller.read(|it| with_rules(it).collect());
        if topics.is_empty() {
            return Ok(());
        }
        let jobs = overview::list(&self.node, &self.statuses).await.into_iter();
        let jobs: Jobs = jobs.map(|job| (job.topic.clone(), job)).collect();
        let now_ms = clock::steady_ms();
        self.monitor.observe(&jobs, now_ms);
        let chains = (topics.iter()).flat_map(|(topic, _)| blind::chain(&topic.name, &jobs));
        let declarations = chains.filter_map(|job| {
            let stored = (self.node.controller).read(|it| it.topic(&job.topic)?.configs.job());
            Some((job.topic.clone(), stored?))
        });
        let plans = Plans::of(declarations);
        self.monitor.misfits = plans.misfits();
        let needed = topics.iter().flat_map(|(topic, rules)| {
            plans.needed_fields(rules, &blind::chain(&topic.name, &jobs))
        });
        self.monitor.needed_fields = needed.collect();
        self.written
            .retain(|_, at_ms| now_ms - *at_ms < REWRITE_AFTER_MS);
        // Request the positions first, so that the alerts are at least as recent as they are.
        let (Reply::Positions(positions, _), Reply::BlindAlerts(mut firing)) = (
            request(&self.mailbox, || Request::Positions).await?,
            request(&self.mailbox, || Request::BlindAlerts).await?,
        ) else {
            return Err(Resigned);
        };
        let (mut faults, mut new, mut due) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (topic, declaration) in topics {
            let firing = firing.remove(&topic.topic_id).unwrap_or_default();
            let found = blind::assess(&self.monitor, &declaration, &jobs, &firing, clock::now_ms());
            for change in found.changes {
                let wanted = Wanted::new(&topic, change, &firing);
                match wished.get(&wanted.wish).copied() {
                    _ if self.written.contains_key(&wanted.wish) => {}
                    Some((since_ms, end))
                        if positions.get(&wanted.place).copied() < end
                            && now_ms - since_ms < READ_MS_MAX =>
                    {
                        self.wished.insert(wanted.wish, (since_ms, end));
                    }
                    Some(_) => due.push(wanted),
                    None => new.push(wanted),
                }
            }
            faults.insert(topic.name, found.faults);
        }
        self.refresher.set_faults(faults);
        let ends = join_all(new.iter().map(|wanted| self.end_of(wanted.place)));
        let writes = join_all(due.iter().map(|wanted| self.write(wanted)));
        let (ends, writes) = futures_util::future::join(ends, writes).await;
        for (wanted, end) in new.into_iter().zip(ends) {
            self.wished.insert(wanted.wish, (now_ms, end));
        }
        for Wanted { wish, .. } in due {
            self.written.retain(|(id, _), _| *id != wish.0);
            self.written.insert(wish, now_ms);
        }
        writes.into_iter().collect()
    }

    /// A partition's end offset. `None` if it is unreachable, or is empty, in which case the
    /// notifier has no position in it.
    async fn end_of(&self, place: Place) -> Option<i64> {
        let log = self.cluster.log(place.topic, place.partition)?;
        timeout(LOG_TIME_MAX, log.catch_up()).await.ok()?.ok()?;
        Some(log.stable_offset()).filter(|end| *end > log.start_offset())
    }

    async fn write(&self, wanted: &Wanted) -> Result<(), Resigned> {
        let summary = wanted.change.summary();
        match self.append(wanted).await {
            Ok(()) => logging::info!(topic = wanted.topic, summary, "a blind alert has changed"),
            Err(error) => logging::warn!(
                topic = wanted.topic,
                summary,
                error,
                "a blind alert is notified, but cannot be written to its topic"
            ),
        }
        let event = || Event::Raised {
            topic: wanted.topic.clone(),
            topic_id: wanted.place.topic,
            change: Box::new(wanted.change.clone()),
        };
        request(&self.mailbox, || Request::Event(event()))
            .await
            .map(drop)
    }

    async fn append(&self, wanted: &Wanted) -> Result<(), String> {
        let (key, value) = (wanted.record.0.as_bytes(), wanted.record.1.as_bytes());
        let timestamp = wanted.change.window_end.milliseconds();
        let batch = BatchBuilder::new().record(timestamp, Some(key), Some(value));
        let batch = batch.build().map_err(|error| error.to_string())?;
        let log = self.cluster.log(wanted.place.topic, wanted.place.partition);
        let log = log.ok_or("the partition is offline")?;
        let appended = timeout(LOG_TIME_MAX, log.append(batch)).await;
        let appended = appended.map_err(|elapsed| elapsed.to_string())?;
        appended.map(drop).map_err(|error| error.to_string())
    }
}

impl Wanted {
    fn new(topic: &AlertTopic, change: Change, firing: &[Arc<Change>]) -> Wanted {
        let was_firing = firing
            .iter()
            .any(|it| it.alert == change.alert && it.labels == change.labels);
        let record = blind::record(&change, was_firing);
        let cause = (
            change.source.clone(),
            change.expr.clone(),
            Causes::of(&change),
        );
        let id = AlertId::new(&topic.name, &change);
        Wanted {
            wish: (id, change.state.is_firing().then_some(cause)),
            topic: topic.name.clone(),
            place: Place {
                topic: topic.topic_id,
                partition: partition_for_key(record.0.as_bytes(), topic.partitions),
            },
            change,
            record,
        }
    }
}
