//! Finds the tombstones that a source may have removed before its mirror had copied them.
//!
//! A leader that made the last fetch itself can measure the length of an outage. After a restart or
//! a leader change, the outage is taken to start at the mirror's newest record. An idle topic has
//! old records too, so in that case a gap also requires offsets that the source has compacted.
//!
//! A mirror can also lag by more than `delete.retention.ms` without an outage. Compacted offsets
//! then count as a gap.
//!
//! A tombstone's retention begins with the compaction that removes its key's earlier records. If
//! the mirror has such a record, that compaction came after the mirror's creation. So a mirror that
//! is younger than the retention has missed nothing, however old its records are.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_cluster::controller::gaps::GapKind;
use streamgauge_process::clock;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_replica::shard::mirror::{Reached, SourceEnd};
use streamgauge_replica::shard::read::offset_at;
use streamgauge_replica::shard::view::{PartitionKey, PartitionView};
use tokio::time::Instant;

use crate::gaps::{self, OpenGap};
use crate::link::{Error, Link};
use crate::padding::is_compacted;

/// The minimum time between two fetches that counts as an outage, and the minimum lag for a gap.
const OUTAGE_MIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct MissedTombstones {
    /// For each mirror that is catching up: the offsets that become a gap if any of them was
    /// compacted.
    backlogs: HashMap<PartitionKey, Range<i64>>,
    /// The lag of each mirrored partition of a compacted topic.
    lags: HashMap<PartitionKey, Lag>,
}

/// How far a mirror is behind its source, as observed by one fetcher.
#[derive(Default)]
struct Lag {
    reached: Reached,
    /// The source's end offset at the last fetch. A mirror that is past it has had another fetcher
    /// since.
    source_end: Option<i64>,
    /// The end of the last stored gap, so that later fetches of its offsets do not store it again.
    reported_to: i64,
}

impl Lag {
    fn is_known(&self, mirror_end: i64) -> bool {
        Some(mirror_end) <= self.source_end
    }

    /// Records a fetch. Returns true if the first offset of `backlog` may be older than the
    /// retention.
    fn is_overdue(&mut self, backlog: &Range<i64>, retention_ms: i64, at: Instant) -> bool {
        if !self.is_known(backlog.start) {
            self.reached = Reached::default();
            let offset = backlog.start;
            self.reached.note(SourceEnd { offset, at });
        }
        let offset = backlog.end;
        self.source_end = Some(offset);
        self.reached.note(SourceEnd { offset, at });
        let lag = at - self.reached.update(backlog.start).unwrap_or(at);
        lag > OUTAGE_MIN && lag.as_millis() as i64 > retention_ms
    }
}

impl MissedTombstones {
    /// Stores a gap if tombstones may have been missed. Call this before a verified fetch is
    /// appended and published. `backlog` spans from the mirror's end to the source's, and `batches`
    /// are its first batches.
    pub async fn record(
        &mut self,
        link: &Link,
        topic: &str,
        view: &PartitionView,
        backlog: Range<i64>,
        batches: &[Bytes],
    ) -> Result<(), Error> {
        let (key, mirror) = (view.key(), view.log_start_offset()..backlog.start);
        let mut missed: Option<Range<i64>> = None;
        let seen = view.source_end();
        let outage = seen.map(|it| it.at.elapsed());
        let retention_ms = delete_retention_ms(link, key);
        let lag = self.lags.get(&key);
        let is_known = lag.is_some_and(|it| it.is_known(backlog.start));
        let is_unmeasured = !is_known && seen.is_some_and(|it| backlog.start < it.offset);
        if (is_unmeasured || outage.is_none_or(|it| it > OUTAGE_MIN))
            && !mirror.is_empty()
            && !backlog.is_empty()
            && let Some(retention_ms) = retention_ms
        {
            let written =
                seen.and_then(|it| gaps::written_in_outage(mirror.clone(), it.offset, backlog.end));
            if let Some((offsets, outage)) = written.zip(outage.filter(|it| *it > OUTAGE_MIN)) {
                missed = (outage.as_millis() as i64 > retention_ms).then_some(offsets);
            } else {
                let horizon_ms = clock::now_ms().saturating_sub(retention_ms).max(0);
                if offset_at(view, horizon_ms, backlog.start).await?.is_none() {
                    self.backlogs.retain(|it, _| link.is_active(it.topic_id));
                    self.backlogs.insert(key, backlog.clone());
                }
            }
        }
        if let Some(offsets) = self.backlogs.get(&key).cloned() {
            let mut headers = batches.iter().filter_map(|it| BatchHeader::parse(it).ok());
            if backlog.start >= offsets.end {
                self.backlogs.remove(&key);
            } else if headers.any(|it| it.base_offset < offsets.end && is_compacted(&it))
                && !is_young(link, key)
            {
                missed = missed.or(Some(offsets));
            }
        }
        if let Some(retention_ms) = retention_ms {
            if !is_known && self.lags.len().is_power_of_two() {
                self.lags.retain(|it, _| link.is_active(it.topic_id));
            }
            let lag = self.lags.entry(key).or_default();
            let mut headers = batches.iter().filter_map(|it| BatchHeader::parse(it).ok());
            if lag.is_overdue(&backlog, retention_ms, Instant::now())
                && !mirror.is_empty()
                && headers.any(|it| it.last_offset() >= lag.reported_to && is_compacted(&it))
            {
                missed = Some(missed.map_or(backlog.start, |it| it.start)..backlog.end);
            }
        }
        let Some(offsets) = missed else {
            return Ok(());
        };
        let reported_to = offsets.end;
        let gap = OpenGap {
            topic: topic.to_owned(),
            topic_id: key.topic_id,
            partition: key.index,
            kind: GapKind::MirrorTombstones,
            offsets,
        };
        gaps::record(link, gap).await?;
        self.backlogs.remove(&key);
        if let Some(lag) = self.lags.get_mut(&key) {
            lag.reported_to = reported_to;
        }
        Ok(())
    }
}

/// True if the mirror was created less than `delete.retention.ms` ago.
fn is_young(link: &Link, key: PartitionKey) -> bool {
    let controller = &link.node.controller;
    let created_ms = controller.read(|image| image.mirror(key.topic_id)?.created_ms);
    let age_ms = created_ms.map(|at_ms| clock::now_ms().saturating_sub(at_ms));
    let known = age_ms.zip(delete_retention_ms(link, key));
    known.is_some_and(|(age_ms, retention_ms)| age_ms < retention_ms)
}

/// The topic's `delete.retention.ms`; `None` if it is not compacted.
fn delete_retention_ms(link: &Link, key: PartitionKey) -> Option<i64> {
    let topic = link.node.topics.by_id(key.topic_id)?;
    let config = topic.config();
    let is_compacted = config.cleanup_policy.compact;
    is_compacted.then_some(config.delete_retention_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which a mirror is overdue, with a retention of 1,000 seconds. The source
    /// gets a record each second, and the mirror fetches at the given seconds.
    fn overdue_at(
        mut seconds: impl Iterator<Item = i64>,
        mirror_end: impl Fn(i64) -> i64,
    ) -> Option<i64> {
        let (mut lag, start) = (Lag::default(), Instant::now());
        seconds.find(|&second| {
            let at = start + Duration::from_secs(second.unsigned_abs());
            lag.is_overdue(&(mirror_end(second)..second), 1_000_000, at)
        })
    }

    #[test]
    fn a_mirror_that_fetches_without_a_break_is_overdue_once_it_lags_by_the_retention() {
        assert_eq!(overdue_at(0..9_000, |second| (second - 950).max(0)), None);
        let slow = overdue_at(0..9_000, |second| second / 2).unwrap();
        assert!((1_950..=2_002).contains(&slow), "{slow}");
    }

    #[test]
    fn the_time_in_which_another_fetcher_has_copied_is_no_lag() {
        let seconds = (0..100).chain(5_000..5_100);
        assert_eq!(overdue_at(seconds, |second| (second - 5).max(0)), None);
    }
}
