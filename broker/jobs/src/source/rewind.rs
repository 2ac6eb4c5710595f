//! Detects a source partition that is older than the job's state, as after `recover` or an
//! inconsistent restore. New records reuse the lost offsets, so the job would skip them silently.
//!
//! The state has an offset and a leader epoch for each partition. Three things prove a rewind:
//!
//! - The leader's log ends before the offset.
//! - The leader's epoch is below that of the state.
//! - The last record before the offset was appended in a later epoch than that of the state. This
//!   still holds once new records have passed the offset.
//!
//! A follower or a deposed leader may also show the first two signs. So they count only if the
//! leader reports them and then remains the leader.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_physical_plan::events::split_source;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_stream::combine::SourceRange;

use crate::error::JobError;
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::{JobLog, LogError};
use crate::partitions::partition_request::Positions;
use crate::partitions::reader::PartitionReader;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many polls a leader must survive to be trusted; a deposed one steps down much sooner. Polls
/// are counted rather than timed, because time also passes while a process is frozen.
const CONFIRMATION_POLLS: usize = 100;
/// After this many failed attempts, the job restarts and waits for a leader.
const ATTEMPTS_MAX: usize = 50;
/// How many leader epochs the state may lag in a cluster, where combine can read a new leader's
/// records before it learns of the election. `recover` skips 1,000 epochs.
const EPOCH_LAG_MAX: i32 = 100;

/// How far a job's state has got in a source partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    offset: i64,
    /// The latest leader epoch that was read; -1 if the state has no offset range of the partition.
    leader_epoch: i32,
    /// False if `offset` is the job's start offset, so that the state contains no records.
    has_records: bool,
}

impl Progress {
    /// `offset_ranges` are the source partition's ranges as recorded in the internal partitions.
    pub(crate) fn new(
        start_offset: i64,
        offset_ranges: impl Iterator<Item = SourceRange>,
    ) -> Progress {
        let (offset, leader_epoch) =
            offset_ranges.fold((start_offset, -1), |(offset, epoch), offset_range| {
                (
                    offset.max(offset_range.to_offset),
                    epoch.max(offset_range.leader_epoch),
                )
            });
        Progress {
            offset,
            leader_epoch,
            has_records: offset > start_offset,
        }
    }

    /// If a log with these positions is older than the job's state, returns a description of how.
    fn excess_over(&self, log: Positions) -> Option<String> {
        // A replica that has started on a full disk serves reads without an epoch.
        if log.leader_epoch < 0 {
            return None;
        }
        if log.high_watermark < self.offset {
            return Some(format!(
                "the job's offset {} is past the partition's end offset {}",
                self.offset, log.high_watermark
            ));
        }
        (log.leader_epoch < self.leader_epoch).then(|| {
            format!(
                "the job has read leader epoch {}, but the partition is back in epoch {}",
                self.leader_epoch, log.leader_epoch
            )
        })
    }

    /// True if the state cannot contain a record that was appended in this epoch.
    fn predates(&self, leader_epoch: i32, epoch_lag_max: i32) -> bool {
        self.has_records && leader_epoch > self.leader_epoch.saturating_add(epoch_lag_max)
    }
}

/// A source partition to check.
pub(crate) struct SourcePartition<'a> {
    pub(crate) topic: &'a str,
    pub(crate) topic_id: uuid::Uuid,
    /// See [`streamgauge_physical_plan::events::source_id`].
    pub(crate) source: i32,
    pub(crate) log: Arc<dyn JobLog>,
    pub(crate) progress: Progress,
}

impl SourcePartition<'_> {
    /// Returns the job's failure reason if the partition was rewound. `is_job_start` is false if
    /// the state may come from a combiner that was just stopped by a leader election.
    pub(crate) async fn find_rewind(
        self,
        cluster: &dyn JobCluster,
        is_job_start: bool,
    ) -> Result<Option<String>, JobError> {
        // Skip mirrors: the link copies missing records to the same offsets, and a job at `latest`
        // starts at the end of the link's source.
        if cluster.mirror_link(self.topic).is_some() {
            return Ok(None);
        }
        let partition = split_source(self.source).1;
        let has_one_broker = cluster.has_one_broker();
        let check = Check {
            log: &*self.log,
            leader: cluster.reader(self.topic_id, partition),
            progress: self.progress,
            may_be_deposed: !has_one_broker,
            epoch_lag_max: match has_one_broker && is_job_start {
                true => 0,
                false => EPOCH_LAG_MAX,
            },
        };
        let name = format!("partition {partition} of source topic '{}'", self.topic);
        let evidence = check.run().await;
        let evidence = evidence.map_err(|error| JobError::retry(&name, error))?;
        Ok(evidence.map(|evidence| {
            format!(
                "{name} is older than the job's state, as after an inconsistent restore, \
                 streamgauge recover, or a power failure with deferred syncs: {evidence}"
            )
        }))
    }
}

struct Check<'a> {
    /// The log as the job sees it, which may be a follower's.
    log: &'a dyn JobLog,
    leader: PartitionReader,
    progress: Progress,
    may_be_deposed: bool,
    epoch_lag_max: i32,
}

impl Check<'_> {
    /// Returns the evidence of a rewind, if there is any.
    async fn run(&self) -> Result<Option<String>, LogError> {
        for _ in 1..ATTEMPTS_MAX {
            match self.attempt().await {
                Ok(evidence) => return Ok(evidence),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        self.attempt().await
    }

    async fn attempt(&self) -> Result<Option<String>, LogError> {
        let mut positions = Positions::of(self.log);
        if self.progress.excess_over(positions).is_some() {
            positions = self.leader.positions().await?;
        }
        if let Some(excess) = self.progress.excess_over(positions) {
            if self.may_be_deposed {
                self.confirm_leader(positions.leader_epoch).await?;
            }
            return Ok(Some(excess));
        }
        let predates = |epoch: i32| self.progress.predates(epoch, self.epoch_lag_max);
        if !predates(positions.leader_epoch) {
            return Ok(None);
        }
        let is_replaced = self.epoch_of_last_record().await?.is_some_and(predates);
        Ok(is_replaced.then(|| {
            format!(
                "the job's offset {} was past the partition's end, and new records have reused \
                 the lost offsets",
                self.progress.offset
            )
        }))
    }

    /// Fails if the leader epoch changes within `CONFIRMATION_POLLS` polls.
    async fn confirm_leader(&self, leader_epoch: i32) -> Result<(), LogError> {
        for _ in 0..CONFIRMATION_POLLS {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Check that the shard thread responds, since a hung shard would not step down.
            self.log.last_sequence(-1).await?;
            if self.leader.positions().await?.leader_epoch != leader_epoch {
                return Err(LogError::NotLeader);
            }
        }
        Ok(())
    }

    /// The leader epoch of the record before the state's offset. `None` if that record is deleted
    /// or unreadable, which must not stop the job, since it no longer needs the record.
    async fn epoch_of_last_record(&self) -> Result<Option<i32>, LogError> {
        let offset = self.progress.offset;
        let chunk = match self.log.read(offset.saturating_sub(1), 1).await {
            Ok(chunk) => chunk,
            Err(LogError::NotLeader) => return Err(LogError::NotLeader),
            Err(_) => return Ok(None),
        };
        let batches = chunk.slices.into_iter().flat_map(BatchIter::new);
        let mut headers = batches.map_while(Result::ok).map(|(header, _)| header);
        let last = headers.find(|header| !header.is_internal() && header.base_offset < offset);
        Ok(last.map(|header| header.partition_leader_epoch))
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;
    use crate::test_util::memory::{MemoryCluster, MemoryLog};

    /// A partition in leader epoch 1, with one record of each of these epochs.
    fn partition(epochs: &[i32]) -> (MemoryLog, PartitionReader) {
        let cluster = MemoryCluster::new();
        cluster.create("t", 1, None);
        let log = cluster.partition("t", 0);
        epochs.iter().for_each(|epoch| append(&log, *epoch));
        (log, cluster.reader(cluster.topic("t").unwrap().topic_id, 0))
    }

    fn append(log: &MemoryLog, epoch: i32) {
        let batch = BatchBuilder::new().leader_epoch(epoch);
        log.append_committed(batch.record(0, None, None).build().unwrap());
    }

    fn check(log: &MemoryLog, leader: PartitionReader, offset: i64, epoch: i32) -> Check<'_> {
        Check {
            log,
            leader,
            progress: Progress {
                offset,
                leader_epoch: epoch,
                has_records: true,
            },
            may_be_deposed: true,
            epoch_lag_max: 0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_and_the_epochs_of_a_log_show_a_rewind() {
        for (epochs, offset, epoch, evidence) in [
            (&[0, 0, 1][..], 2, 0, None),
            (&[0, 0, 1], 3, 1, None),
            (
                &[0, 0],
                3,
                0,
                Some("3 is past the partition's end offset 2"),
            ),
            (&[0, 1, 1], 2, 0, Some("reused the lost offsets")),
            (&[0, 1, 1], 2, 2, Some("back in epoch 1")),
        ] {
            let (log, leader) = partition(epochs);
            let found = check(&log, leader, offset, epoch).run().await.unwrap();
            assert_eq!(found.is_some(), evidence.is_some(), "{epochs:?}: {found:?}");
            let found = found.unwrap_or_default();
            assert!(found.contains(evidence.unwrap_or_default()), "{found}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_epoch_proves_nothing_of_unread_deleted_or_just_elected_records() {
        let (log, leader) = partition(&[1, 1]);
        let mut check = check(&log, leader, 2, 0);
        check.progress.has_records = false;
        assert_eq!(check.run().await, Ok(None));
        (check.progress.has_records, check.epoch_lag_max) = (true, EPOCH_LAG_MAX);
        assert_eq!(check.run().await, Ok(None));
        check.epoch_lag_max = 0;
        log.delete_records(2).await.unwrap();
        assert_eq!(check.run().await, Ok(None));
    }

    #[tokio::test]
    async fn a_replica_without_an_epoch_is_no_rewind() {
        let (log, leader) = partition(&[1]);
        let positions = Positions {
            leader_epoch: -1,
            ..Positions::of(&log)
        };
        let progress = check(&log, leader, 1, 1).progress;
        assert_eq!(progress.excess_over(positions), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lagging_follower_is_no_rewind() {
        let (follower, (_, leader)) = (partition(&[1]).0, partition(&[1, 1, 1]));
        assert_eq!(check(&follower, leader, 3, 1).run().await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_deposed_leader_and_an_election_are_no_rewind() {
        let (log, leader) = partition(&[1]);
        let election = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            log.set_leaderless(true);
            tokio::time::sleep(Duration::from_secs(2)).await;
            append(&log, 1);
            log.set_leaderless(false);
        };
        let check = check(&log, leader, 2, 1);
        assert_eq!(tokio::join!(check.run(), election).0, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn records_that_arrive_while_the_leader_is_confirmed_hide_nothing() {
        let (log, leader) = partition(&[1]);
        let producing = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            append(&log, 1);
        };
        let check = check(&log, leader, 2, 1);
        assert!(tokio::join!(check.run(), producing).0.unwrap().is_some());
    }
}
