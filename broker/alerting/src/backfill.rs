//! Distinguishes historical incidents from those in newly arrived records.
//!
//! After new rules are declared, or a job upstream of them is reset, the stored records are
//! processed first. During this backfill, incidents that had ended before the declaration are not
//! notified, unless they may stem from records that have arrived since (`new_records.rs`).
//! Afterwards, every incident is notified, however old its event time. Rules whose topics were all
//! empty have no backfill.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_cluster::cluster::node::Node;
use streamgauge_jobs::cluster::JobCluster;
use streamgauge_jobs::status::{JobState, JobSummary};
use streamgauge_jobs::{BrokerCluster, StatusRegistry, overview};
use streamgauge_logical_plan::declaration::IDLE_TIMEOUT_MS;
use streamgauge_process::{clock, logging};
use tokio::time::timeout;
use uuid::Uuid;

use super::blind::{Jobs, chain};
use super::machine::{Mailbox, Reply, Request};
use super::reader::{Resigned, request};
use super::records::Place;
use super::state::Event;
use super::topics::{AlertTopic, history_to_ms, versions, with_rules};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A backfill that has taken this long is polled at [`SLOW_POLL_INTERVAL`].
const SHORT_MS: i64 = 30_000;
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for a job that has read its history to close its last windows, which it does
/// once its partitions are idle. If they never are, the old times are in new records, not history.
const IDLE_MS_MAX: i64 = IDLE_TIMEOUT_MS + 3_000;

/// Tracks the backfill through the jobs that feed one alert topic, upstream first. It does no I/O.
#[derive(Debug)]
struct Backfill {
    history_to_ms: i64,
    /// The number of jobs that have finished their backfill.
    done: usize,
    /// The next job must process what its sources had at this time.
    input_at_ms: i64,
    /// When that job was first observed to have processed that input.
    read_at_ms: Option<i64>,
    /// The end offsets of the alert topic, set once all jobs have finished.
    ends: Option<BTreeMap<Place, i64>>,
}

impl Backfill {
    fn new(history_to_ms: i64) -> Backfill {
        Backfill {
            history_to_ms,
            done: 0,
            input_at_ms: history_to_ms,
            read_at_ms: None,
            ends: None,
        }
    }

    /// Advances by the jobs' progress. Returns true once all results of the history are written.
    /// `chain` begins with the job of the rules.
    fn advance(&mut self, chain: &[&JobSummary], now_ms: i64) -> bool {
        let Some(job) = chain.iter().rev().nth(self.done) else {
            return !chain.is_empty();
        };
        let progress = job.progress.as_ref().filter(|it| {
            job.state == JobState::Running
                && it.stalled_ms.is_some()
                && !it.is_catching_up
                && now_ms - it.delay_ms >= self.input_at_ms
        });
        let Some(progress) = progress else {
            return false;
        };
        let read_for_ms = now_ms - *self.read_at_ms.get_or_insert(now_ms);
        let is_written = (progress.overdue_ms).is_some_and(|it| now_ms - it >= self.history_to_ms);
        if is_written || progress.waits_for_records || read_for_ms > IDLE_MS_MAX {
            (self.done, self.input_at_ms, self.read_at_ms) = (self.done + 1, now_ms, None);
        }
        self.done == chain.len()
    }
}

/// Reports the end of each backfill. Runs as long as the notifier does.
pub(super) async fn run(
    node: Arc<Node>,
    statuses: Arc<StatusRegistry>,
    mailbox: Mailbox,
) -> Result<(), Resigned> {
    let cluster = BrokerCluster::new(Arc::clone(&node));
    let (mut metadata, mut backfills) = (cluster.changes(), BTreeMap::<Uuid, Backfill>::new());
    loop {
        metadata.borrow_and_update();
        let Reply::Positions(positions, ended) = request(&mailbox, || Request::Positions).await?
        else {
            return Err(Resigned);
        };
        let open = node.controller.read(|image| {
            Vec::from_iter(with_rules(image).filter_map(|(topic, _)| {
                let to_ms = history_to_ms(image, &topic.name)?;
                let is_reset = (versions(image, &topic.name).iter()).any(|it| it.all().len() > 1);
                (ended.get(&topic.topic_id) < Some(&to_ms)).then_some((topic, to_ms, is_reset))
            }))
        });
        let Some(newest_ms) = open.iter().map(|(_, to_ms, _)| *to_ms).max() else {
            metadata.changed().await.map_err(|_| Resigned)?;
            continue;
        };
        let jobs = overview::list(&node, &statuses).await.into_iter();
        let jobs: Jobs = jobs.map(|job| (job.topic.clone(), job)).collect();
        let (mut known, now_ms) = (std::mem::take(&mut backfills), clock::now_ms());
        // Skip topics with a reset in progress: their status is still that of the old version.
        for (topic, to_ms, _) in open.into_iter().filter(|(.., is_reset)| !is_reset) {
            let known = (known.remove(&topic.topic_id)).filter(|it| it.history_to_ms == to_ms);
            let mut backfill = known.unwrap_or_else(|| Backfill::new(to_ms));
            if backfill.ends.is_none() && backfill.advance(&chain(&topic.name, &jobs), now_ms) {
                backfill.ends = ends(&cluster, &topic).await;
            }
            let is_read = |(place, end): (&Place, &i64)| positions.get(place) >= Some(end);
            if (backfill.ends.as_ref()).is_some_and(|ends| ends.iter().all(is_read)) {
                let event = || Request::Event(Event::Backfilled(topic.topic_id, to_ms));
                request(&mailbox, event).await?;
                logging::info!(
                    topic = topic.name,
                    "alert rules have evaluated their history"
                );
            }
            backfills.insert(topic.topic_id, backfill);
        }
        let is_new = now_ms - newest_ms < SHORT_MS;
        tokio::time::sleep(if is_new {
            POLL_INTERVAL
        } else {
            SLOW_POLL_INTERVAL
        })
        .await;
    }
}

/// The end offsets of the topic's non-empty partitions. `None` if a partition does not respond.
async fn ends(cluster: &BrokerCluster, topic: &AlertTopic) -> Option<BTreeMap<Place, i64>> {
    let mut ends = BTreeMap::new();
    for partition in 0..topic.partitions {
        let (topic, log) = (topic.topic_id, cluster.log(topic.topic_id, partition)?);
        timeout(SLOW_POLL_INTERVAL, log.catch_up())
            .await
            .ok()?
            .ok()?;
        if log.stable_offset() > log.start_offset() {
            ends.insert(Place { topic, partition }, log.stable_offset());
        }
    }
    Some(ends)
}

#[cfg(test)]
mod tests {
    use streamgauge_jobs::status::progress::Progress;

    use super::*;

    fn job(delay_ms: i64, overdue_ms: i64) -> JobSummary {
        let mut progress = Progress::default();
        (progress.stalled_ms, progress.delay_ms) = (Some(0), delay_ms);
        progress.overdue_ms = Some(overdue_ms);
        JobSummary {
            state: JobState::Running,
            progress: Some(progress),
            ..JobSummary::default()
        }
    }

    #[test]
    fn each_job_must_process_what_the_one_before_it_has_written() {
        let mut backfill = Backfill::new(1_000);
        let mut advance = |rules, source, now_ms| backfill.advance(&[&rules, &source], now_ms);
        assert!(!advance(job(0, 0), job(1_500, 0), 2_000), "not read");
        assert!(
            !advance(job(0, 0), job(0, 60_000), 3_000),
            "an old window is open"
        );
        assert!(!advance(job(0, 0), job(0, 0), 4_000));
        assert!(
            !advance(job(600, 0), job(0, 0), 4_500),
            "the results are not read"
        );
        assert!(advance(job(600, 0), job(0, 0), 5_000));
    }

    #[test]
    fn a_replay_of_old_records_that_never_pauses_is_no_history() {
        let (mut backfill, behind) = (Backfill::new(1_000), job(0, 60_000));
        assert!(!backfill.advance(&[&behind], 2_000));
        assert!(backfill.advance(&[&behind], 2_001 + IDLE_MS_MAX));
    }
}
