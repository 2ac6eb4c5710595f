//! Polls the jobs of the cluster, and appends what [`super::blind`] decides to the alert topics.
//!
//! The notifier reads these records back like all others, so its state says which blind alerts
//! fire. A change is written once two polls in a row have asked for it, and once the notifier has
//! read its partition as far as it went at the first of them. So a new leader does not repeat what
//! the last one wrote, and a job that passes through a bad stretch of its backlog pages nobody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_aggregator::check::parse;
use streamgauge_aggregator::combine::partitioner::partition_for_key;
use streamgauge_aggregator::declaration::Declaration;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::{BrokerCluster, StatusRegistry, overview};
use streamgauge_process::clock;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchBuilder;
use tokio::time::{Instant, timeout};

use super::alert::{AlertId, Change};
use super::blind::{self, Jobs};
use super::machine::{Reply, Request};
use super::reader::{Mailbox, Resigned, ask};
use super::records::Place;
use super::topics::{AlertTopic, alert_topics};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a partition of an alert topic may take to answer.
const LOG_TIME_MAX: Duration = Duration::from_secs(5);
/// The same change is not written again within this time, even if the notifier had no room for it.
const REWRITE_AFTER: Duration = Duration::from_secs(600);

/// An alert, and whether it is to fire.
type Wish = (AlertId, bool);

struct Writer {
    node: Arc<Node>,
    cluster: BrokerCluster,
    statuses: Arc<StatusRegistry>,
    mailbox: Mailbox,
    /// The declarations of the alert topics, by name.
    declarations: BTreeMap<String, Arc<Declaration>>,
    /// What the last poll asked for, each with the offset that the notifier must have reached.
    wished: BTreeMap<Wish, Option<i64>>,
    written: BTreeMap<Wish, Instant>,
}

/// Runs as long as the notifier does.
pub(super) async fn run(node: Arc<Node>, statuses: Arc<StatusRegistry>, mailbox: Mailbox) {
    let mut writer = Writer {
        cluster: BrokerCluster::new(Arc::clone(&node)),
        node,
        statuses,
        mailbox,
        declarations: BTreeMap::new(),
        wished: BTreeMap::new(),
        written: BTreeMap::new(),
    };
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Err(Resigned) = writer.poll().await {
            return;
        }
    }
}

impl Writer {
    async fn poll(&mut self) -> Result<(), Resigned> {
        let wished = std::mem::take(&mut self.wished);
        self.written.retain(|_, at| at.elapsed() < REWRITE_AFTER);
        let topics = self.declared_topics();
        if topics.is_empty() {
            return Ok(());
        }
        let jobs = overview::list(&self.node, &self.statuses).await.into_iter();
        let jobs: Jobs = jobs.map(|job| (job.topic.clone(), job)).collect();
        // The positions come first: the alerts are then at least as new.
        let (Reply::Positions(positions), Reply::BlindAlerts(mut firing)) = (
            ask(&self.mailbox, || Request::Positions).await?,
            ask(&self.mailbox, || Request::BlindAlerts).await?,
        ) else {
            return Err(Resigned);
        };
        for (topic, declaration) in topics {
            let firing = firing.remove(&topic.topic_id).unwrap_or_default();
            for change in blind::decide(&declaration, &jobs, &firing, clock::now_ms()) {
                let wish = (AlertId::new(&topic.name, &change), change.state.is_firing());
                if self.written.contains_key(&wish) {
                    continue;
                }
                let was_firing = firing.iter().any(|before| before.labels == change.labels);
                let (key, value) = blind::record(&change, was_firing);
                let place = Place {
                    topic: topic.topic_id,
                    partition: partition_for_key(key.as_bytes(), topic.partitions),
                };
                match wished.get(&wish).copied() {
                    Some(end) if positions.get(&place).copied() < end => {
                        self.wished.insert(wish, end);
                    }
                    Some(_) => self.write(place, wish, &change, (key, value)).await,
                    None => self.wish(place, wish).await,
                }
            }
        }
        Ok(())
    }

    /// The topics with rules. A declaration is parsed only when it has changed.
    fn declared_topics(&mut self) -> Vec<(AlertTopic, Arc<Declaration>)> {
        let mut known = std::mem::take(&mut self.declarations);
        let topics = alert_topics(&self.node, &[]).into_iter();
        let declared = topics.filter_map(|topic| {
            let config = self.node.topics.by_name(&topic.name)?.config();
            let text = config.aggregation.as_deref()?;
            let declaration = match known.remove(&topic.name) {
                Some(known) if known.text == text => known,
                _ => Arc::new(parse(text).ok()?),
            };
            self.declarations
                .insert(topic.name.clone(), Arc::clone(&declaration));
            Some((topic, declaration))
        });
        declared.collect()
    }

    /// Notes a change for the next poll, unless its partition cannot be reached.
    async fn wish(&mut self, place: Place, wish: Wish) {
        let Some(log) = self.cluster.log(place.topic, place.partition) else {
            return;
        };
        if let Ok(Ok(())) = timeout(LOG_TIME_MAX, log.catch_up()).await {
            // The notifier has no position in an empty partition.
            let end = Some(log.stable_offset()).filter(|end| *end > log.start_offset());
            self.wished.insert(wish, end);
        }
    }

    /// After a failure, later polls find out whether the record is there.
    async fn write(&mut self, place: Place, wish: Wish, change: &Change, record: (String, String)) {
        let (key, value) = (record.0.as_bytes(), record.1.as_bytes());
        let timestamp = change.window_end.milliseconds();
        let batch = BatchBuilder::new().record(timestamp, Some(key), Some(value));
        let log = self.cluster.log(place.topic, place.partition);
        let (Ok(batch), Some(log)) = (batch.build(), log) else {
            return;
        };
        let error = match timeout(LOG_TIME_MAX, log.append(batch)).await {
            Ok(Ok(_)) => {
                self.written.remove(&(wish.0, !wish.1));
                self.written.insert(wish, Instant::now());
                return;
            }
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        let rule = change.label(blind::RULE);
        logging::warn!(rule, error, "the alert of a blind rule cannot be written");
    }
}
