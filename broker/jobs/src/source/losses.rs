//! Decides which [holes](super::holes) in a source partition are input that a job has missed.
//!
//! - Holes below the partition's end at the job's start are no loss: the job began with what was
//!   there.
//! - Of a stream, every removed record is missed. Compaction also removes aborted records and old
//!   markers, and leaves no trace of what it has removed, so the count is an upper bound.
//! - Of a changelog, only tombstones are missed, since any other record has a successor. A
//!   tombstone stays for at least `delete.retention.ms`. So holes count only if the job has not
//!   been current for that long, which is the bound that Kafka gives every consumer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use streamgauge_catalog::changelog::Changelog;
use streamgauge_catalog::check::SourceTopic;
use streamgauge_catalog::version::Bounds;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::Combiner;
use streamgauge_stream::combine::offset_counts::Cause;
use tokio::sync::watch;
use uuid::Uuid;

use super::holes::{Hole, holes};
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::{Chunk, JobLog};

/// Extra time, beyond `delete.retention.ms`, that a job gets to read a changelog's history. Without
/// it, no reset could clear the warning if that setting is very short.
const HISTORY_GRACE_MS: i64 = 60_000;
/// How many times per `delete.retention.ms` a job stores the time at which it was last caught up,
/// with the interval clamped to the bounds below. It also stores that time when it stops. After a
/// crash, the downtime is overestimated by at most one interval.
const STORES_PER_RETENTION: i64 = 8;
const STORE_INTERVAL_MS_MIN: i64 = 1_000;
const STORE_INTERVAL_MS_MAX: i64 = 60_000;

/// The offset ranges whose records were removed, in order, each with the cause.
pub type Lost = Vec<(Range<i64>, Cause)>;

/// The ways in which a topic can lose records before its log's end.
#[derive(Debug, Clone, Copy)]
pub struct Exposure {
    topic_id: Uuid,
    /// `delete.retention.ms`, if the topic is compacted.
    tombstones_ms: Option<i64>,
    /// True if the topic is a mirror, or was one before its promotion.
    is_mirror: bool,
    was_restored: bool,
}

impl Exposure {
    pub fn of(cluster: &dyn JobCluster, topic: &str, topic_id: Uuid) -> Exposure {
        Exposure {
            topic_id,
            tombstones_ms: cluster.tombstone_retention_ms(topic),
            is_mirror: cluster.mirror_start(topic_id, 0).is_some(),
            was_restored: cluster.was_restored(),
        }
    }

    /// Returns the offsets in a chunk that were lost to compaction, a link or a restore, whether or
    /// not a job needs them.
    pub async fn lost(
        self,
        cluster: &dyn JobCluster,
        partition: i32,
        chunk: &Chunk,
        offset: i64,
    ) -> Lost {
        let cause = match self.tombstones_ms.is_some() || self.is_mirror {
            true => Cause::Compacted,
            false if self.was_restored => Cause::Deleted,
            false => return Vec::new(),
        };
        let (holes, mut gaps) = (holes(chunk, offset).await, Vec::new());
        if self.is_mirror && !holes.is_empty() {
            // Refresh the metadata: a link records a gap there before it appends the padding.
            cluster.catch_up().await;
            gaps = cluster.mirror_gaps(self.topic_id, partition);
        }
        let mut lost = Vec::new();
        for (offsets, hole) in holes {
            let overlaps = gaps
                .iter()
                .map(|gap| gap.start.max(offsets.start)..gap.end.min(offsets.end));
            let before = lost.len();
            let overlaps = overlaps.filter(|overlap| !overlap.is_empty());
            lost.extend(overlaps.map(|overlap| (overlap, Cause::NotMirrored)));
            if lost.len() == before && hole == Hole::Compacted {
                lost.push((offsets, cause));
            }
        }
        lost
    }
}

/// Detects missed records in the source partitions of one combiner.
pub struct Losses {
    cluster: Arc<dyn JobCluster>,
    settings: watch::Receiver<u64>,
    inputs: Vec<Input>,
    history_to: Bounds,
    /// For each source partition of a compacted changelog, when the job was last caught up.
    currency: BTreeMap<i32, Currency>,
}

struct Input {
    topic: String,
    /// True if the job needs only the last record of each key.
    is_changelog: bool,
    exposure: Exposure,
}

/// Tracks the latest time at which a partition held only records that the job has since read.
#[derive(Default)]
struct Currency {
    at_ms: Option<i64>,
    stored_ms: Option<i64>,
    /// An end offset that the job has yet to reach, and the time at which it was sampled.
    awaited: Option<(i64, i64)>,
}

impl Currency {
    /// Returns how long ago the first unread tombstone may have expired. Checkpoints of earlier
    /// releases store no time. That is no evidence of a loss, so the time of the first read is
    /// used.
    fn overdue_ms(&mut self, retention_ms: i64, now_ms: i64) -> i64 {
        let at_ms = *self.at_ms.get_or_insert(now_ms);
        now_ms.saturating_sub(at_ms).saturating_sub(retention_ms)
    }
}

impl Losses {
    /// `current_at_ms` gives, for each source partition, when the job was last caught up: the times
    /// that merge has stored, or the current time for a partition that the job starts to read.
    pub fn new(
        cluster: &Arc<dyn JobCluster>,
        plan: &Plan,
        topic_ids: impl Iterator<Item = Uuid>,
        history_to: Bounds,
        current_at_ms: impl Iterator<Item = (i32, i64)>,
    ) -> Losses {
        let inputs = plan.inputs().into_iter().zip(topic_ids);
        let inputs = inputs.map(|((source, time), topic_id)| Input {
            topic: source.topic.clone(),
            is_changelog: time.is_none() || is_changelog(&**cluster, plan, &source.topic),
            exposure: Exposure::of(&**cluster, &source.topic, topic_id),
        });
        let mut currency = BTreeMap::<i32, Currency>::new();
        for (source, at_ms) in current_at_ms {
            let known = &mut currency.entry(source).or_default().at_ms;
            *known = Some(known.map_or(at_ms, |known| known.min(at_ms)));
        }
        Losses {
            cluster: Arc::clone(cluster),
            settings: cluster.changes(),
            inputs: inputs.collect(),
            history_to,
            currency,
        }
    }

    /// Returns the missed offsets when the job's position is `offsets.start`, but the partition's
    /// start offset has moved to `offsets.end`.
    pub fn deleted(&self, source: i32, offsets: Range<i64>) -> Lost {
        let (input, partition) = split_source(source);
        let input = self.inputs.get(input);
        // Ignore offsets before a mirror's first copied offset: a new mirror deletes those.
        let first = input.and_then(|it| self.cluster.mirror_start(it.exposure.topic_id, partition));
        let missed = offsets.start.max(first.unwrap_or(0))..offsets.end;
        Vec::from_iter((!missed.is_empty()).then_some((missed, Cause::Deleted)))
    }

    /// The missed offsets of a chunk that was read from `offset`.
    pub async fn in_chunk(&mut self, source: i32, chunk: &Chunk, offset: i64, now_ms: i64) -> Lost {
        self.follow_settings();
        let (input, partition) = split_source(source);
        let Some(input) = self.inputs.get(input) else {
            return Vec::new();
        };
        let finding = input
            .exposure
            .lost(&*self.cluster, partition, chunk, offset);
        let mut lost = finding.await;
        let history_to = self.history_to.of(source).unwrap_or(0);
        let retention_ms = input.exposure.tombstones_ms.filter(|_| input.is_changelog);
        let overdue_ms = retention_ms.map(|retention_ms| {
            let currency = self.currency.entry(source).or_default();
            currency.overdue_ms(retention_ms, now_ms)
        });
        lost.retain_mut(|(offsets, cause)| {
            if input.is_changelog && *cause == Cause::Compacted {
                *cause = Cause::Tombstones;
                match overdue_ms {
                    None | Some(..0) => return false,
                    Some(HISTORY_GRACE_MS..) => return true,
                    Some(_) => {}
                }
            }
            offsets.start = offsets.start.max(history_to);
            !offsets.is_empty()
        });
        lost
    }

    /// Records when the job was last caught up on each compacted changelog, and periodically passes
    /// that time to the combiner for merge to store.
    pub fn follow(
        &mut self,
        combiner: &mut Combiner,
        sources: &BTreeMap<i32, Arc<dyn JobLog>>,
        now_ms: i64,
    ) {
        self.follow_settings();
        for (source, log) in sources {
            let input = self.inputs.get(split_source(*source).0);
            let input = input.filter(|input| input.is_changelog);
            let Some(retention_ms) = input.and_then(|it| it.exposure.tombstones_ms) else {
                continue;
            };
            let currency = self.currency.entry(*source).or_default();
            if currency.awaited.is_none() && log.is_serving() {
                currency.awaited = Some((log.high_watermark(), now_ms));
            }
            let is_reached =
                |(end, _): &mut (i64, i64)| combiner.next_offset(*source) >= Some(*end);
            let reached = currency.awaited.take_if(is_reached);
            currency.at_ms = currency.at_ms.max(reached.map(|(_, at_ms)| at_ms));
            let interval_ms = (retention_ms / STORES_PER_RETENTION)
                .clamp(STORE_INTERVAL_MS_MIN, STORE_INTERVAL_MS_MAX);
            let due_ms = currency.stored_ms.map(|ms| ms.saturating_add(interval_ms));
            if let Some(at_ms) = currency.at_ms.filter(|at_ms| Some(*at_ms) >= due_ms) {
                combiner.note_current(*source, at_ms);
                currency.stored_ms = Some(at_ms);
            }
        }
    }

    /// Makes the next [`Losses::follow`] store the catch-up times even if they are not due.
    pub fn store_next(&mut self) {
        for currency in self.currency.values_mut() {
            currency.stored_ms = None;
        }
    }

    fn follow_settings(&mut self) {
        if self.settings.has_changed().unwrap_or(false) {
            self.settings.mark_unchanged();
            for input in &mut self.inputs {
                input.exposure =
                    Exposure::of(&*self.cluster, &input.topic, input.exposure.topic_id);
            }
        }
    }
}

/// True if a later record of `topic` supersedes an earlier one with the same key. This does not
/// hold with `key: group`, where such records are the results of different windows.
fn is_changelog(cluster: &dyn JobCluster, plan: &Plan, topic: &str) -> bool {
    let find = |topic: &str| {
        let derived = cluster.derived_topic(topic);
        SourceTopic::of(derived.as_ref().map(|derived| &derived.declaration))
    };
    let reads_results = plan.latest.is_some() || plan.rules.is_some();
    plan.reads_as_changelog(topic)
        || reads_results && !Changelog::of(topic, &find).is_some_and(|it| it.is_keyed_by_group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_stored_time_the_retention_counts_from_the_first_read() {
        let mut upgraded = Currency::default();
        assert_eq!(upgraded.overdue_ms(1_000, 50_000), -1_000);
        assert_eq!(upgraded.overdue_ms(1_000, 51_500), 500);
        let mut stored = Currency {
            at_ms: Some(10_000),
            ..Currency::default()
        };
        assert_eq!(stored.overdue_ms(1_000, 50_000), 39_000);
    }
}
