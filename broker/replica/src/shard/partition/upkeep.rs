//! Log maintenance: deleting records, writing checkpoints and removing segments.

use std::sync::Arc;

use streamgauge_config::{TimestampType, TopicConfig};
use streamgauge_process::{clock, logging};
use streamgauge_storage::log::Log;
use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_storage::{RaftIndex, StorageError};

use super::append_times::last_time;
use super::{DeleteReply, EARLIER_FAILURE, Life, Partition};
use crate::replication::group::GroupError;
use crate::shard::event::DeleteRecordsError;

/// Applies the segment ageing settings that Kafka does not have to a log.
pub(super) fn configure_ages(log: &mut Log, config: &TopicConfig) {
    log.age_by_write_time(config.ages_by_write_time);
    log.age_by_newest_record(config.ages_by_newest_record);
    log.await_uploads(config.tiering.uploads());
    log.roll_early(config.ages_by_write_time && config.cleanup_policy.compact);
}

impl Partition {
    /// Saves the position up to which the log is durable, for a later recovery.
    pub fn write_recovery_point(&mut self) {
        let topic = Arc::clone(&self.topic);
        if let Some(log) = self.log_mut()
            && let Err(error) = log.write_recovery_point()
        {
            logging::warn!(%topic, %error, "recovery point could not be written");
        }
    }

    /// Advances the log start offset to `before_offset`; -1 means the high watermark. The change is
    /// replicated through the log, and the reply is sent once it is committed and applied here.
    pub fn delete_records(&mut self, before_offset: i64, reply: DeleteReply) {
        match self.propose_log_start(before_offset) {
            Ok(index) => self.pending_deletes.push_back((index, reply)),
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn propose_log_start(&mut self, before_offset: i64) -> Result<RaftIndex, DeleteRecordsError> {
        let high_watermark = self.view.high_watermark();
        let group = match &mut self.life {
            Life::Running(group) if self.leads && group.may_serve() => group,
            Life::Running(_) => return Err(DeleteRecordsError::NotLeader),
            _ => return Err(DeleteRecordsError::Storage(EARLIER_FAILURE.to_owned())),
        };
        let target = match before_offset {
            -1 => high_watermark,
            offset => offset,
        };
        if target < 0 || target > high_watermark {
            return Err(DeleteRecordsError::OffsetOutOfRange);
        }
        group
            .propose_log_start(target)
            .map_err(|error| match error {
                GroupError::NotLeader => DeleteRecordsError::NotLeader,
                other => DeleteRecordsError::Storage(other.to_string()),
            })
    }

    /// Proposes a new state of the remote store; see
    /// [`Event::ProposeRemote`](crate::shard::event::Event::ProposeRemote).
    pub(crate) fn propose_remote(&mut self, remote: &RemoteLog, reply: DeleteReply) {
        let proposed = match &mut self.life {
            Life::Running(group) if self.leads && group.may_serve() => {
                // Refuse while the last proposal is unapplied: it may be in the log even if its
                // reply was an error.
                let unapplied = group.committed().next()..group.next_index();
                let follows = !unapplied.contains(&self.remote_proposed)
                    && remote.revision == group.log().remote().map_or(0, |it| it.revision);
                follows.then(|| group.propose_remote(remote).ok()).flatten()
            }
            _ => None,
        };
        match proposed {
            Some(index) => {
                self.remote_proposed = index;
                self.pending_deletes.push_back((index, reply));
            }
            None => drop(reply.send(Err(DeleteRecordsError::NotLeader))),
        }
    }

    pub(super) fn answer_deletes(&mut self, committed: RaftIndex) {
        while let Some((_, reply)) = self
            .pending_deletes
            .pop_front_if(|(index, _)| *index <= committed)
        {
            drop(reply.send(Ok(self.view.log_start_offset())));
        }
    }

    /// Whether whole segments lie below the log start offset and can be removed. Returns true only
    /// once for each first segment, so that a failed removal is left to the periodic retention
    /// check.
    pub(crate) fn take_deleted_segments(&mut self, now_ms: i64) -> bool {
        let Life::Running(group) = &self.life else {
            return false;
        };
        let (log, start) = (group.log(), self.view.log_start_offset());
        let base_offset = log.start().offset;
        let is_new = base_offset < start
            && base_offset != self.deleted_base_offset
            && log.reader().parts().bytes_before(start) > 0
            && log.has_expired(
                clock::expiry_ms(now_ms),
                self.view.high_watermark(),
                group.committed(),
            );
        if is_new {
            self.deleted_base_offset = base_offset;
        }
        is_new
    }

    /// Expires the state of producers that have been inactive for `expiration_ms`.
    pub fn forget_producers(&mut self, now_ms: i64, expiration_ms: i64) {
        self.producers.expire(now_ms, expiration_ms);
        self.verifications.expire(now_ms, expiration_ms);
    }

    /// Whether [`Self::maintain`] has anything to do. Reads no file.
    pub fn needs_maintenance(&self, now_ms: i64) -> bool {
        let Life::Running(group) = &self.life else {
            return false;
        };
        let (log, limit) = (group.log(), self.view.high_watermark());
        log.has_postponed_roll()
            || (self.config.cleanup_policy.compact && log.is_old(now_ms))
            || self.snapshot_offset.max(0) < limit.min(log.active_base_offset())
            || log.has_expired(
                clock::expiry_ms(now_ms),
                self.retention_limit(now_ms),
                group.committed(),
            )
            || log.has_unsaved_write_times(limit)
            || self.urgent_log_start().is_some()
    }

    /// The offset at and above which retention must not delete records.
    fn retention_limit(&self, now_ms: i64) -> i64 {
        let limit = self.view.high_watermark();
        let has_expired = || match &self.life {
            Life::Running(it) => {
                (it.log()).has_expired(clock::expiry_ms(now_ms), limit, it.committed())
            }
            _ => false,
        };
        if !self.config.awaits_jobs || self.disk_use.is_tight() || !has_expired() {
            return limit;
        }
        limit.min((self.view.ask_read_by_jobs()).max(self.view.log_start_offset()))
    }

    /// Removes expired segments, and rolls the active one if that is overdue. Blocks on the disk.
    pub fn maintain(&mut self, now_ms: i64) {
        self.move_log_start_if_urgent();
        self.roll_and_expire(now_ms);
        self.save_write_times(self.view.high_watermark());
        if self.log().is_some_and(Log::has_failed) {
            // Fail the partition here: the kernel reports an error only once, so a concurrent sync
            // may appear to succeed.
            self.fail("a segment could not be synced");
        }
    }

    /// Whether this leader must replicate the log start offset that its retention has advanced. A
    /// follower that copied the log has later write times, and would keep the records for longer.
    pub(crate) fn dictates_log_start(&self) -> bool {
        let Life::Running(group) = &self.life else {
            return false;
        };
        self.leads
            && self.config.ages_by_write_time
            && !group.membership().is_sole_voter(self.raft_id)
    }

    fn save_write_times(&mut self, high_watermark: i64) {
        let topic = Arc::clone(&self.topic);
        if let Some(log) = self.log_mut()
            && let Err(error) = log.save_write_times(high_watermark)
        {
            logging::warn!(%topic, %error, "write times could not be saved");
        }
    }

    fn roll_and_expire(&mut self, now_ms: i64) {
        let (limit, deletable) = (self.view.high_watermark(), self.retention_limit(now_ms));
        let topic = Arc::clone(&self.topic);
        let expired = match &mut self.life {
            Life::Running(group) => {
                let committed = group.committed();
                let log = group.log_mut();
                if let Err(error) = log.roll_if_postponed(now_ms) {
                    logging::warn!(%topic, %error, "an old segment could not be ended");
                }
                if self.config.cleanup_policy.compact
                    && let Err(error) = log.roll_if_old(now_ms)
                {
                    logging::warn!(%topic, %error, "a segment could not be ended for compaction");
                }
                let expiry_ms = clock::expiry_ms(now_ms);
                let expires = log.expired_count(expiry_ms, deletable, committed) > 0;
                // Write a producer snapshot, so that the state outlives the batches that it came
                // from and a restart need not read the whole log. (Kafka writes one at every roll.)
                if (expires || log.active_base_offset() > self.snapshot_offset)
                    && self.snapshot_offset < limit
                {
                    if let Err(error) = log.write_producer_snapshot(&self.producers, limit) {
                        logging::warn!(%topic, %error, "producer snapshot could not be written");
                        return;
                    }
                    self.snapshot_offset = limit;
                }
                if expires && self.config.message_timestamp_type == TimestampType::LogAppendTime {
                    log.keep_time(last_time(log, committed));
                }
                log.expire_committed(expiry_ms, deletable, committed)
            }
            // Retention is postponed until the group runs again.
            Life::Suspended { .. } | Life::Failed | Life::Moving => return,
        };
        match expired {
            Ok(deleted) if deleted.is_empty() => {}
            Ok(deleted) => {
                logging::info!(%topic, segments = deleted.len(), "retention removed segments");
                self.view.publish_change();
            }
            Err(error) => logging::warn!(%topic, %error, "retention could not remove segments"),
        }
    }

    /// Writes the producers' snapshot and marks the log clean. Everything must have been synced.
    pub fn close(&mut self) -> Result<(), StorageError> {
        self.save_write_times(self.view.high_watermark());
        let Life::Running(group) = &mut self.life else {
            return Ok(());
        };
        let high_watermark = group.log().offset_after(group.committed())?;
        let log = group.log_mut();
        log.write_producer_snapshot(&self.producers, high_watermark)?;
        log.close()
    }
}
