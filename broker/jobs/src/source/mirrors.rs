//! Tracks up to which time the mirrors among a job's sources are complete, so that the job does not
//! take a link that lags for a quiet stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use streamgauge_aggregator::combine::Combiner;
use streamgauge_aggregator::flow::split_source;
use streamgauge_aggregator::plan::Plan;
use streamgauge_replica::shard::mirror::SourceEnd;
use tokio::time::{Instant, sleep_until};

use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;
use crate::spec::JobContext;

const POLL_INTERVAL_MS: u64 = 250;
/// A mirror that is further behind ends its partition's idleness. The jobs that read this one's
/// results then stop going by the clock, too.
const LAG_MAX: Duration = Duration::from_secs(5);

pub struct Mirrors {
    cluster: Arc<dyn JobCluster>,
    partitions: BTreeMap<i32, Mirrored>,
    polls: FuturesUnordered<BoxFuture<'static, (i32, Option<SourceEnd>)>>,
    started_at: Instant,
}

struct Mirrored {
    topic: String,
    /// `None` after a promotion.
    link: Option<String>,
    log: Arc<dyn JobLog>,
    /// The oldest end that the log has not reached. A busy mirror may never reach the newest one.
    awaited: Option<SourceEnd>,
    complete_at: Option<Instant>,
}

impl Mirrors {
    pub fn new(job: &JobContext, sources: &BTreeMap<i32, Arc<dyn JobLog>>) -> Mirrors {
        let topics = job.plan.source_topics();
        let partitions = sources.iter().filter_map(|(source, log)| {
            let topic = *topics.get(split_source(*source).0)?;
            let mirrored = Mirrored {
                link: Some(job.cluster.mirror_link(topic)?),
                topic: topic.to_owned(),
                log: Arc::clone(log),
                awaited: None,
                complete_at: None,
            };
            Some((*source, mirrored))
        });
        let mirrors = Mirrors {
            cluster: Arc::clone(&job.cluster),
            partitions: partitions.collect(),
            polls: FuturesUnordered::new(),
            started_at: Instant::now(),
        };
        mirrors
            .partitions
            .keys()
            .for_each(|source| mirrors.poll(*source));
        mirrors
    }

    /// All partitions are polled at the same ticks.
    fn poll(&self, source: i32) {
        let Some(log) = self.partitions.get(&source).map(|it| Arc::clone(&it.log)) else {
            return;
        };
        let tick = self.started_at.elapsed().as_millis() as u64 / POLL_INTERVAL_MS + 1;
        let at = self.started_at + Duration::from_millis(tick * POLL_INTERVAL_MS);
        self.polls.push(Box::pin(async move {
            sleep_until(at).await;
            (source, log.source_end().await)
        }));
    }

    /// Polls the leaders of the mirrors. Never returns, and is safe to cancel.
    pub async fn follow(&mut self) {
        while let Some((source, end)) = self.polls.next().await {
            if let Some(mirrored) = self.partitions.get_mut(&source) {
                mirrored.link = self.cluster.mirror_link(&mirrored.topic);
                mirrored.awaited = mirrored.awaited.or(end);
                if mirrored.link.is_some() {
                    self.poll(source);
                }
            }
        }
        std::future::pending().await
    }

    /// Call this before looking for unread records. Returns why the job waits, if a mirror lags.
    pub fn update(&mut self, combiner: &mut Combiner<Plan>, now_ms: i64) -> Option<String> {
        let mut lagging = None;
        for (source, mirrored) in &mut self.partitions {
            let Some(link) = &mirrored.link else {
                combiner.set_complete_at(*source, i64::MAX);
                continue;
            };
            let is_reached = |end: &mut SourceEnd| end.offset <= mirrored.log.stable_offset();
            let reached = mirrored.awaited.take_if(is_reached);
            mirrored.complete_at = mirrored.complete_at.max(reached.map(|end| end.at));
            let age = mirrored.complete_at.map(|at| at.elapsed());
            let time_ms = age.map(|age| now_ms.saturating_sub(age.as_millis() as i64));
            combiner.set_complete_at(*source, time_ms.unwrap_or(i64::MIN));
            if age.unwrap_or_else(|| self.started_at.elapsed()) > LAG_MAX {
                // The source's producers may have been cut off too, and need time to retry.
                drop(combiner.expect_records(*source, now_ms));
                lagging.get_or_insert((link, &mirrored.topic));
            }
        }
        lagging.map(|(link, topic)| {
            format!(
                "link '{link}' lags or is down, so topic '{topic}' may lack records; see: \
                 streamgauge link describe {link}"
            )
        })
    }
}
