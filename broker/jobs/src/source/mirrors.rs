//! Tracks the time up to which each mirror among a job's sources is complete, so that the job does
//! not mistake a lagging link for an idle stream.
//!
//! A record is looked up in a mirrored table only once the table is complete up to the record's
//! arrival time. Until then, the record stays unread in its topic and takes no memory. It also
//! waits for open transactions on the table's source, which do not count as lag of the link.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_replica::shard::mirror::{Reached, SourceEnd};
use streamgauge_stream::combine::Combiner;
use tokio::time::{Instant, sleep_until};

use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;

const POLL_INTERVAL_MS: u64 = 250;
/// If a mirror lags by more than this, its partition is no longer idle. Downstream jobs then also
/// stop advancing by the wall clock.
const LAG_MAX: Duration = Duration::from_secs(5);
/// Limit on `stream_ends`. At one entry per [`LAG_MAX`], it covers a transaction of over an hour.
const STREAM_ENDS_MAX: usize = 1_024;

/// A pending request for a source partition's [`JobLog::source_ends`].
type Poll = BoxFuture<'static, (i32, Option<(SourceEnd, i64)>)>;

pub struct Mirrors {
    cluster: Arc<dyn JobCluster>,
    partitions: BTreeMap<i32, Mirrored>,
    polls: FuturesUnordered<Poll>,
    started_at: Instant,
    /// The source partitions that are not tables; empty unless a table is a mirror.
    streams: BTreeMap<i32, Stream>,
    /// Past end offsets of `streams`, oldest first. The job may read up to an entry's offsets once
    /// the mirrored tables are complete up to the entry's time.
    stream_ends: VecDeque<(Instant, Vec<i64>)>,
}

struct Stream {
    log: Arc<dyn JobLog>,
    readable_to: i64,
}

struct Mirrored {
    topic: String,
    is_table: bool,
    /// The name of the mirror's link; `None` after a promotion.
    link: Option<String>,
    log: Arc<dyn JobLog>,
    /// Tracks when the mirror last had all records up to the source's high watermark.
    complete: Reached,
    /// Likewise for the source's last stable offset, which is as far as the link can copy.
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
            };
            (*source, stream)
        });
        let mut mirrors = Mirrors {
            cluster: Arc::clone(cluster),
            partitions: partitions.collect(),
            polls: FuturesUnordered::new(),
            started_at: Instant::now(),
            streams: streams.collect(),
            stream_ends: VecDeque::new(),
        };
        mirrors.note_stream_ends();
        mirrors
            .partitions
            .keys()
            .for_each(|source| mirrors.poll(*source));
        mirrors
    }

    /// Schedules a poll of the partition for the next tick. All partitions share the same ticks.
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

    /// Passes the time up to which each mirror is complete to the combiner. Call this before
    /// looking for unread records. If a mirror lags, returns the reason why the job waits.
    pub fn update(&mut self, combiner: &mut Combiner, now_ms: i64) -> Option<String> {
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
                // Keep the partition active: the source's producers may have been disconnected too,
                // and need time to retry.
                drop(combiner.expect_records(*source, now_ms));
            }
            if stable_age.unwrap_or_else(|| self.started_at.elapsed()) > LAG_MAX {
                lagging.get_or_insert((link, &mirrored.topic));
            }
        }
        let reason = lagging.map(|(link, topic)| {
            format!(
                "link '{link}' lags or is down, so topic '{topic}' may lack records; see: \
                 `streamgauge link describe {link}`"
            )
        });
        self.admit_records(combiner);
        reason
    }

    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// How long ago all mirrors were complete; `None` if one has not been yet.
    pub fn age(&self) -> Option<Duration> {
        self.oldest(|mirrored| mirrored.complete.at())
    }

    /// Like `age`, but ignores the records that open transactions on the source hold back.
    pub fn stable_age(&self) -> Option<Duration> {
        self.oldest(|mirrored| mirrored.stable.at())
    }

    /// How long the streams have waited for an open transaction on a table's source, with a status
    /// message. `None` if the wait is short, or if the table's link lags.
    pub fn table_wait(&self) -> Option<(Duration, String)> {
        let age = |reached: &Reached| reached.at().unwrap_or(self.started_at).elapsed();
        let tables = self.partitions.values();
        let tables = tables.filter(|it| it.is_table && age(&it.stable) <= LAG_MAX);
        let waits = tables.filter_map(|it| Some((age(&it.complete), it.link.as_ref()?, &it.topic)));
        let (wait, link, topic) = waits.max().filter(|(wait, ..)| *wait > LAG_MAX)?;
        let reason = format!(
            "lookups wait for an open transaction in topic '{topic}' on the source of link '{link}'"
        );
        Some((wait, reason))
    }

    /// The offset from which the records of a partition wait for a mirrored table, if any do.
    pub fn held_from(&self, source: i32) -> Option<i64> {
        let stream = self.streams.get(&source)?;
        (stream.readable_to < stream.log.stable_offset()).then_some(stream.readable_to)
    }

    fn oldest(&self, at: impl Fn(&Mirrored) -> Option<Instant>) -> Option<Duration> {
        let mut linked = self.partitions.values().filter(|it| it.link.is_some());
        linked.try_fold(Duration::ZERO, |age, mirrored| {
            Some(age.max(at(mirrored)?.elapsed()))
        })
    }

    fn admit_records(&mut self, combiner: &mut Combiner) {
        let tables = self
            .partitions
            .values()
            .filter(|it| it.is_table && it.link.is_some());
        let Some(complete_at) = tables.map(|table| table.complete.at()).min() else {
            return self.streams.clear();
        };
        let passed = (self.stream_ends).partition_point(|(at, _)| Some(*at) <= complete_at);
        for (_, ends) in self.stream_ends.drain(..passed) {
            for (stream, end) in self.streams.values_mut().zip(ends) {
                stream.readable_to = end;
            }
        }
        self.note_stream_ends();
        // A read can overshoot `readable_to`. In that case, keep the tables holding back the
        // watermark.
        let mut streams = self.streams.iter();
        if streams.all(|(source, it)| combiner.next_offset(*source) <= Some(it.readable_to)) {
            combiner.release_tables();
        }
    }

    /// Samples the streams' end offsets. A long wait adds further samples, so that a transaction's
    /// commit releases the stream records that arrived before it.
    fn note_stream_ends(&mut self) {
        let newest = self.stream_ends.back();
        if newest.is_none_or(|(at, _)| at.elapsed() > LAG_MAX)
            && self.stream_ends.len() < STREAM_ENDS_MAX
        {
            let ends = Vec::from_iter(self.streams.values().map(|it| it.log.stable_offset()));
            self.stream_ends.push_back((Instant::now(), ends));
        }
    }

    /// False while the next record of a partition waits for a mirrored table.
    pub fn may_read(&self, combiner: &Combiner, source: i32) -> bool {
        let stream = self.streams.get(&source);
        stream.is_none_or(|it| combiner.next_offset(source) < Some(it.readable_to))
    }
}
