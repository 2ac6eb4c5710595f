//! The position of an export: where it resumes, and since when it may have missed tombstones. This
//! module does no I/O and reads no clock.
//!
//! The source stores the position as a group's committed offsets. Their metadata is the target's
//! topic id and the time at which the export was last complete, as in `q1Sh-9_ISia_zwGINzRvyQ
//! 1767268800000`. For the results of a job, the two numbers of [`Oldest`] follow. A cluster that
//! was restored from the remote store adds its epoch, as in `epoch=1-5f0c9d27a1b3e864`.

use std::collections::BTreeMap;

use streamgauge_client::{CommittedOffset, TopicPartition};
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_process::ids;

use crate::early_expiry::Oldest;
use crate::link::offset_of;
use crate::target::{Overlap, Target};

const EPOCH_PREFIX: &str = "epoch=";

pub struct Position {
    /// The next local offset to export, by partition.
    pub offsets: Vec<i64>,
    /// True if the source has no committed position for this export.
    pub is_new: bool,
    /// The oldest record at its export. Tracked only for a topic whose retention uses write time.
    pub oldest: Option<Oldest>,
    /// True if the position was committed in another restore epoch than this cluster's. Its offsets
    /// may then refer to other records, even if they are below the local end.
    pub is_of_other_epoch: bool,
    /// This cluster's restore epoch; `None` unless it was restored.
    epoch: Option<Epoch>,
    target_id: String,
    /// The time up to which all locally committed records have been exported; 0 if unknown.
    complete_at_ms: i64,
    /// A time, and the end offsets at that time. Reaching them advances `complete_at_ms` to it.
    goal: Option<(i64, Vec<i64>)>,
}

impl Position {
    /// Restores the position from the source's `committed` offsets. `starts` are the local log
    /// start offsets. Returns `None` if it is unknown where a new export must begin.
    pub fn resume(
        target: &Target,
        mut committed: BTreeMap<TopicPartition, CommittedOffset>,
        starts: &[i64],
        epoch: Option<Epoch>,
        now_ms: i64,
    ) -> Option<Position> {
        let target_id = ids::to_base64(target.id);
        let nil = ids::to_base64(uuid::Uuid::nil());
        committed.retain(|partition, it| {
            let is_other = parse(&it.metadata)
                .is_some_and(|(id, _)| id != target_id && id != nil && target_id != nil);
            partition.topic == target.name && !is_other
        });
        let is_new = committed.is_empty();
        let (firsts, new_at_ms) = match &target.overlap {
            Overlap::Below(ends) => (&ends[..], 0),
            Overlap::Unknown if is_new => return None,
            // A new export has missed no tombstones, since compaction removes a key's records
            // before its tombstone.
            Overlap::None if is_new => (starts, now_ms),
            Overlap::None | Overlap::Unknown => (&[][..], 0),
        };
        // Partitions that were added later begin at 0.
        let offsets = (0..).take(starts.len()).map(|index| {
            let known = committed.get(&TopicPartition::new(&target.name, index));
            known.map_or_else(|| offset_of(firsts, index).unwrap_or(0), |it| it.offset)
        });
        let time_of = |it: &CommittedOffset| parse(&it.metadata).map_or(0, |(_, time)| time);
        let epoch = epoch.filter(|it| it.number > 0);
        let is_of_other_epoch = committed
            .values()
            .any(|it| parse(&it.metadata).is_some() && parse_epoch(&it.metadata) != epoch);
        Some(Position {
            offsets: offsets.collect(),
            is_new,
            oldest: committed
                .values()
                .filter_map(|it| parse_oldest(&it.metadata))
                .max(),
            is_of_other_epoch,
            epoch,
            target_id,
            complete_at_ms: committed.values().map(time_of).min().unwrap_or(new_at_ms),
            goal: None,
        })
    }

    pub fn metadata(&self) -> String {
        let oldest = self
            .oldest
            .map(|it| format!(" {} {}", it.age_ms, it.exported_ms));
        let epoch = self.epoch.map(|it| format!(" {EPOCH_PREFIX}{it}"));
        format!(
            "{} {}{}{}",
            self.target_id,
            self.complete_at_ms,
            oldest.unwrap_or_default(),
            epoch.unwrap_or_default()
        )
    }

    /// Updates `complete_at_ms` from the local end offsets as of `at_ms` or later. Returns true if
    /// the export has reached them or an earlier sample, since under steady load it may never be at
    /// the end.
    pub fn compare_with(&mut self, ends: Vec<i64>, at_ms: i64) -> bool {
        if self.lag(&ends) == 0 {
            (self.complete_at_ms, self.goal) = (at_ms, None);
            return true;
        }
        match &self.goal {
            Some((_, goal)) if self.lag(goal) > 0 => false,
            _ => {
                let reached = self.goal.replace((at_ms, ends)).map(|(time, _)| time);
                self.complete_at_ms = reached.unwrap_or(self.complete_at_ms);
                reached.is_some()
            }
        }
    }

    pub fn lag(&self, ends: &[i64]) -> i64 {
        let lags = ends.iter().zip(&self.offsets);
        lags.map(|(end, offset)| (end - offset).max(0)).sum()
    }

    /// True if the export was last complete at least `delete.retention.ms` ago, which is how long a
    /// tombstone is guaranteed to stay.
    pub fn may_miss_tombstones(&self, delete_retention_ms: i64, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.complete_at_ms) >= delete_retention_ms
    }
}

/// Parses the target id and the time from offset metadata. `None` for offsets that an earlier
/// release or an operator has committed.
fn parse(metadata: &str) -> Option<(&str, i64)> {
    let mut fields = metadata.split(' ');
    Some((fields.next()?, fields.next()?.parse().ok()?))
}

fn parse_epoch(metadata: &str) -> Option<Epoch> {
    Epoch::parse(metadata.rsplit_once(EPOCH_PREFIX)?.1)
}

fn parse_oldest(metadata: &str) -> Option<Oldest> {
    let mut fields = metadata.split(' ').skip(2);
    Some(Oldest {
        age_ms: fields.next()?.parse().ok()?,
        exported_ms: fields.next()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn resume(overlap: Overlap, committed: &[i64], metadata: &str) -> Option<Position> {
        resume_in(None, overlap, committed, metadata)
    }

    fn resume_in(
        epoch: Option<Epoch>,
        overlap: Overlap,
        committed: &[i64],
        metadata: &str,
    ) -> Option<Position> {
        let target = Target {
            name: "t".to_owned(),
            id: Uuid::from_u128(1),
            overlap,
        };
        let committed = (0..).zip(committed).map(|(index, &offset)| {
            let metadata = metadata.to_owned();
            let partition = TopicPartition::new("t", index);
            (partition, CommittedOffset { offset, metadata })
        });
        Position::resume(&target, committed.collect(), &[3, 4], epoch, 1_000)
    }

    #[test]
    fn an_export_continues_after_its_commit_or_the_promotion_or_at_the_start() {
        let other_target = format!("{} 5", ids::to_base64(Uuid::from_u128(2)));
        for (overlap, committed, metadata, expected) in [
            (Overlap::None, &[][..], "", Some([3, 4])),
            (Overlap::None, &[7], "", Some([7, 0])),
            (Overlap::None, &[7, 8], &*other_target, Some([3, 4])),
            (Overlap::Below(vec![5]), &[], "", Some([5, 0])),
            (Overlap::Below(vec![5, 6]), &[7], "", Some([7, 6])),
            (Overlap::Unknown, &[], "", None),
            (Overlap::Unknown, &[7, 8], "", Some([7, 8])),
        ] {
            let offsets = resume(overlap, committed, metadata).map(|it| it.offsets);
            assert_eq!(offsets, expected.map(Vec::from), "{committed:?}");
        }
    }

    #[test]
    fn a_position_does_not_outlast_a_restore_unless_an_operator_has_set_it() {
        let resume = |number: u64, metadata: &str| {
            let epoch = Some(Epoch { number, id: 9 });
            resume_in(epoch, Overlap::None, &[7, 8], metadata).unwrap()
        };
        for writer in 0..3 {
            let set_by_operator = resume(writer, "");
            assert!(!set_by_operator.is_of_other_epoch);
            for reader in 0..3 {
                let position = resume(reader, &set_by_operator.metadata());
                assert_eq!(position.is_of_other_epoch, reader != writer);
                assert!(position.oldest.is_none());
            }
        }
    }

    #[test]
    fn a_steady_lag_misses_no_tombstones_but_an_outage_may() {
        let mut position = resume(Overlap::None, &[], "").unwrap();
        for step in 1..100 {
            position.offsets = vec![10 * step, 4];
            position.compare_with(vec![10 * step + 15, 4], 1_000 + step);
            assert!(!position.may_miss_tombstones(5, 1_000 + step));
        }
        let resumed = resume(Overlap::None, &[990, 4], &position.metadata()).unwrap();
        assert!(!resumed.may_miss_tombstones(5, 1_100));
        assert!(resumed.may_miss_tombstones(5, 1_105));
    }
}
