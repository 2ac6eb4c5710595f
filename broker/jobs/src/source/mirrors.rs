//! Tracks up to which time the mirrors among a job's sources are complete, so that the job does not
//! take a link that lags for a quiet stream.
//!
//! A record is looked up in a mirrored table only once the table is complete up to its arrival. It
//! waits for that in its topic, where it takes no memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use streamgauge_aggregator::combine::Combiner;
use streamgauge_aggregator::flow::split_source;
use streamgauge_aggregator::job::Job;
use streamgauge_aggregator::plan::Plan;
use streamgauge_replica::shard::mirror::{Reached, SourceEnd};
use tokio::time::{Instant, sleep_until};

use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;

const POLL_INTERVAL_MS: u64 = 250;
/// A mirror that is further behind ends its partition's idleness. The jobs that read this one's
/// results then stop going by the clock, too.
const LAG_MAX: Duration = Duration::from_secs(5);

/// A source partition with its [`JobLog::source_ends`].
type Poll = BoxFuture<'static, (i32, Option<(SourceEnd, i64)>)>;

pub struct Mirrors {
    cluster: Arc<dyn JobCluster>,
    partitions: BTreeMap<i32, Mirrored>,
    polls: FuturesUnordered<Poll>,
    started_at: Instant,
    /// The partitions that are no tables; empty unless a table is a mirror.
    streams: BTreeMap<i32, Stream>,
    /// When [`Stream::end`] was taken.
    ends_at: Instant,
}

struct Stream {
    log: Arc<dyn JobLog>,
    readable_to: i64,
    /// The next value of `readable_to`.
    end: i64,
}

struct Mirrored {
    topic: String,
    is_table: bool,
    /// `None` after a promotion.
    link: Option<String>,
    log: Arc<dyn JobLog>,
    /// Up to the source's high watermark.
    complete: Reached,
    /// Up to its last stable offset, which is all that the link can copy.
    stable: Reached,
}

impl Mirrors {
    pub fn new(
        plan: &Plan,
        cluster: &Arc<dyn JobCluster>,
        sources: &BTreeMap<i32, Arc<dyn JobLog>>,
    ) -> Mirrors {
        let topics = plan.source_topics();
        let partitions = sources.iter().filter_map(|(source, log)| {
            let topic = *topics.get(split_source(*source).0)?;
            let mirrored = Mirrored {
                link: Some(cluster.mirror_link(topic)?),
                topic: topic.to_owned(),
                is_table: plan.is_table(*source),
                log: Arc::clone(log),
                complete: Reached::default(),
                stable: Reached::default(),
            };
            Some((*source, mirrored))
        });
        let streams = sources
            .iter()
            .filter(|(source, _)| !plan.is_table(**source));
        let streams = streams.map(|(source, log)| {
            let stream = Stream {
                log: Arc::clone(log),
                readable_to: 0,
                end: log.stable_offset(),
            };
            (*source, stream)
        });
        let mirrors = Mirrors {
            cluster: Arc::clone(cluster),
            partitions: partitions.collect(),
            polls: FuturesUnordered::new(),
            started_at: Instant::now(),
            streams: streams.collect(),
            ends_at: Instant::now(),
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
            (source, log.source_ends().await)
        }));
    }

    /// Polls the leaders of the mirrors. Returns after a poll of a table, and is safe to cancel.
    pub async fn follow(&mut self) {
        while let Some((source, ends)) = self.polls.next().await {
            if let Some(mirrored) = self.partitions.get_mut(&source) {
                mirrored.link = self.cluster.mirror_link(&mirrored.topic);
                if let Some((end, offset)) = ends {
                    mirrored.complete.note(end);
                    mirrored.stable.note(SourceEnd { offset, at: end.at });
                }
                let is_table = mirrored.is_table;
                if mirrored.link.is_some() {
                    self.poll(source);
                }
                if is_table {
                    return;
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
            let mirror_end = mirrored.log.stable_offset();
            let age = mirrored.complete.update(mirror_end).map(|at| at.elapsed());
            let stable_age = mirrored.stable.update(mirror_end).map(|at| at.elapsed());
            let time_ms = age.map(|age| now_ms.saturating_sub(age.as_millis() as i64));
            combiner.set_complete_at(*source, time_ms.unwrap_or(i64::MIN));
            if age.unwrap_or_else(|| self.started_at.elapsed()) > LAG_MAX {
                // The source's producers may have been cut off too, and need time to retry.
                drop(combiner.expect_records(*source, now_ms));
            }
            // An open transaction is no lag of the link, but in a table it stops the whole job.
            let lag = if mirrored.is_table { age } else { stable_age };
            if lag.unwrap_or_else(|| self.started_at.elapsed()) > LAG_MAX {
                lagging.get_or_insert((link, &mirrored.topic));
            }
        }
        let reason = lagging.map(|(link, topic)| {
            format!(
                "link '{link}' lags or is down, so topic '{topic}' may lack records; see: \
                 streamgauge link describe {link}"
            )
        });
        self.admit_records(combiner);
        reason
    }

    /// How long ago all mirrors were complete; `None` if one has not been yet.
    pub fn age(&self) -> Option<Duration> {
        self.oldest(|mirrored| mirrored.complete.at())
    }

    /// The same, but for the records that open transactions on the source hold back.
    pub fn stable_age(&self) -> Option<Duration> {
        self.oldest(|mirrored| mirrored.stable.at())
    }

    fn oldest(&self, at: impl Fn(&Mirrored) -> Option<Instant>) -> Option<Duration> {
        let mut linked = self.partitions.values().filter(|it| it.link.is_some());
        linked.try_fold(Duration::ZERO, |age, mirrored| {
            Some(age.max(at(mirrored)?.elapsed()))
        })
    }

    fn admit_records(&mut self, combiner: &mut Combiner<Plan>) {
        let tables = self
            .partitions
            .values()
            .filter(|it| it.is_table && it.link.is_some());
        let Some(complete_at) = tables.map(|table| table.complete.at()).min() else {
            return self.streams.clear();
        };
        if complete_at >= Some(self.ends_at) {
            for stream in self.streams.values_mut() {
                stream.readable_to = std::mem::replace(&mut stream.end, stream.log.stable_offset());
            }
            self.ends_at = Instant::now();
        }
        // A read can go past `readable_to`. The tables then hold back the watermark.
        let mut streams = self.streams.iter();
        if streams.all(|(source, it)| combiner.next_offset(*source) <= Some(it.readable_to)) {
            combiner.release_tables();
        }
    }

    /// False while the next record of a partition waits for a mirrored table.
    pub fn may_read(&self, combiner: &Combiner<Plan>, source: i32) -> bool {
        let stream = self.streams.get(&source);
        stream.is_none_or(|it| combiner.next_offset(source) < Some(it.readable_to))
    }
}
