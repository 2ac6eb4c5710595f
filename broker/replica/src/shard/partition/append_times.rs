//! The append times of a partition's records, which never decrease.
//!
//! On a topic with `message.timestamp.type=LogAppendTime`, each batch is stamped with the leader's
//! clock. There are two guarantees about these times:
//!
//! - No batch has an earlier time than the one before it.
//! - After a [`TimeBound`], every further batch has a later time than the bound's.
//!
//! Every later leader keeps both guarantees, even if its clock is behind or was set back, because
//! they are stored in the log: a bound is an entry without records, and a new leader continues from
//! the last time in the log. A stale leader cannot commit such an entry, and so cannot issue a
//! bound.
//!
//! Before segments are removed, the last append time is saved beside the log. It is also sent with
//! Raft snapshots.

use std::collections::VecDeque;

use streamgauge_config::TimestampType;
use streamgauge_process::logging;
use streamgauge_protocol::batch::TimestampType as BatchTimestampType;
use streamgauge_storage::RaftIndex;
use streamgauge_storage::log::Log;
use tokio::sync::oneshot;

use super::{EARLIER_FAILURE, Life, Partition};
use crate::replication::group::GroupError;
use crate::replication::log_storage::logged_time;
use crate::shard::event::{TimeBound, TimeBoundError};

/// Append times that are further ahead of the clock than this are reset to the clock, so that a
/// clock that was once wrong does not affect the partition for ever.
const AHEAD_MS_MAX: i64 = 3_600_000;

/// How many entries to search backwards for the last append time. Each change of leader or
/// membership adds a few entries that have no time.
const ENTRIES_SEARCHED_MAX: usize = 100;

pub type BoundReply = oneshot::Sender<Result<TimeBound, TimeBoundError>>;

/// The append times and time bounds that a leader issues in its term.
#[derive(Default)]
pub struct AppendTimes {
    /// The earliest time that the next batch may have. `None` until it has been read from the log.
    least_ms: Option<i64>,
    /// The last bound that is committed.
    bound: Option<TimeBound>,
    /// Proposed bounds, each with the entry whose commit its reply waits for.
    pending: VecDeque<(RaftIndex, TimeBound, BoundReply)>,
}

impl AppendTimes {
    /// Resets the state at the start of a leader's term.
    pub fn begin_term(&mut self) {
        self.least_ms = None;
        self.bound = None;
    }

    /// Returns the append time for the next entry.
    pub fn next(&mut self, log: &Log, now_ms: i64) -> i64 {
        let least_ms = self
            .least_ms
            .or_else(|| last_time(log, log.last_index()))
            .unwrap_or(i64::MIN);
        let next_ms = not_before(least_ms, now_ms);
        if next_ms < least_ms {
            // The time was reset to the clock, which invalidates the cached bound.
            self.bound = None;
        }
        self.least_ms = Some(next_ms);
        next_ms
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn refuse_pending(&mut self, error: &TimeBoundError) {
        for (_, _, reply) in self.pending.drain(..) {
            drop(reply.send(Err(error.clone())));
        }
    }

    pub fn answer(&mut self, committed: RaftIndex) {
        while let Some((_, bound, reply)) =
            self.pending.pop_front_if(|(index, ..)| *index <= committed)
        {
            // Cache the bound only if the append time has not been reset since it was proposed.
            let is_kept = self.least_ms > Some(bound.time_ms);
            self.bound = is_kept.then_some(bound);
            drop(reply.send(Ok(bound)));
        }
    }
}

fn not_before(least_ms: i64, now_ms: i64) -> i64 {
    match least_ms.saturating_sub(now_ms) > AHEAD_MS_MAX {
        true => now_ms,
        false => least_ms.max(now_ms),
    }
}

/// The last append time in a log up to an entry; `None` if the last records have none.
pub(super) fn last_time(log: &Log, up_to: RaftIndex) -> Option<i64> {
    let (first, last) = (log.first_index().0, up_to.0);
    let searched = (first..=last).rev().take(ENTRIES_SEARCHED_MAX);
    for index in searched {
        let entries = match log.entries(RaftIndex(index), RaftIndex(index + 1), 1) {
            Ok(entries) => entries,
            Err(error) => {
                logging::warn!(%error, "the last append time cannot be read; the clock counts");
                return None;
            }
        };
        let entry = entries.first()?;
        if let Some(time_ms) = logged_time(&entry.batch) {
            return Some(time_ms);
        }
        let header = entry.batch.header();
        if !header.is_internal() {
            return match header.timestamp_type() {
                BatchTimestampType::LogAppendTime => Some(header.max_timestamp),
                BatchTimestampType::CreateTime => None,
            };
        }
    }
    log.kept_time()
}

impl Partition {
    /// Replies with a time bound once it is committed. The bound is at least `wanted_ms` if the
    /// clock is past that, and otherwise follows the clock.
    pub fn bound_time(&mut self, wanted_ms: i64, now_ms: i64, reply: BoundReply) {
        let checked = self.check_reserve().map_err(TimeBoundError::LowDisk);
        match checked.and_then(|()| self.propose_bound(wanted_ms, now_ms)) {
            Ok(Bounding::Known(bound)) => drop(reply.send(Ok(bound))),
            Ok(Bounding::AtCommit(index, bound)) => {
                self.append_times.pending.push_back((index, bound, reply));
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn propose_bound(&mut self, wanted_ms: i64, now_ms: i64) -> Result<Bounding, TimeBoundError> {
        let group = match &mut self.life {
            Life::Running(group) if self.leads && group.may_serve() => group,
            Life::Running(_) => return Err(TimeBoundError::NotLeader),
            _ => return Err(TimeBoundError::Storage(EARLIER_FAILURE.to_owned())),
        };
        if self.config.message_timestamp_type != TimestampType::LogAppendTime {
            return Err(TimeBoundError::NoAppendTimes);
        }
        // Reuse the committed bound, since several jobs may request the same window end.
        if let Some(known) = self.append_times.bound
            && known.time_ms >= wanted_ms
        {
            return Ok(Bounding::Known(known));
        }
        let next_ms = self.append_times.next(group.log(), now_ms);
        let index = group
            .propose_append_time(next_ms)
            .map_err(|error| match error {
                GroupError::NotLeader => TimeBoundError::NotLeader,
                other => TimeBoundError::Storage(other.to_string()),
            })?;
        let bound = TimeBound {
            end_offset: self.next_offset,
            time_ms: next_ms.saturating_sub(1),
        };
        Ok(Bounding::AtCommit(index, bound))
    }
}

enum Bounding {
    Known(TimeBound),
    AtCommit(RaftIndex, TimeBound),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_follow_the_clock_and_never_go_back() {
        assert_eq!(not_before(i64::MIN, 1_000), 1_000);
        assert_eq!(not_before(1_000, 1_001), 1_001);
        assert_eq!(not_before(1_000, 400), 1_000, "the clock was set back");
    }

    #[test]
    fn times_from_a_clock_that_was_far_ahead_do_not_last() {
        let now_ms = 1_000;
        let ahead_ms = now_ms + AHEAD_MS_MAX;
        assert_eq!(not_before(ahead_ms, now_ms), ahead_ms);
        assert_eq!(not_before(ahead_ms + 1, now_ms), now_ms);
    }
}
