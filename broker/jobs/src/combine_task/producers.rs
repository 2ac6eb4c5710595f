//! Decides how long a job waits for the producers of a partition whose leader is unreachable.
//!
//! The job waits for the partition's next record, and then for twice that time again: other
//! producers time out a little later, and the first producer's backlog would make their records
//! late. Short producer timeouts thus give a short wait. `cluster::vanished` sets the upper bound.

use std::collections::BTreeMap;

use streamgauge_physical_plan::events::split_source;
use streamgauge_process::clock;
use streamgauge_stream::combine::Combiner;

use super::{CombineTask, Running};
use crate::merge::merge_links::MergeState;
use crate::partitions::reader::PartitionReader;
use crate::safeguards::uptime::Recovery;

/// A job's waits for producers. They outlive its combiners, which restart on leader changes.
pub(super) struct Producers {
    /// A reader of one source partition, used only to check whether any broker has vanished.
    first: Option<PartitionReader>,
    /// The current waits, keyed by source partition.
    waits: BTreeMap<i32, Wait>,
    pub recovery: Recovery,
}

/// The wait for one partition's producers. Times are from the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Wait {
    since_ms: i64,
    /// The end offset at the failover. Records after it were sent to the new leader.
    end_offset: i64,
    until_ms: Option<i64>,
}

impl Wait {
    fn new(end_offset: i64, now_ms: i64) -> Wait {
        Wait {
            since_ms: now_ms,
            end_offset,
            until_ms: None,
        }
    }

    fn note(&mut self, end_offset: i64, has_leader: bool, now_ms: i64) {
        if !has_leader {
            self.end_offset = end_offset;
        } else if end_offset > self.end_offset || end_offset == 0 {
            // A partition that has never had a record has no producers.
            let waited_ms = now_ms - self.since_ms;
            self.until_ms.get_or_insert(now_ms + 2 * waited_ms);
        }
    }

    fn holds(self, now_ms: i64) -> bool {
        self.until_ms.is_none_or(|it| now_ms < it)
    }
}

impl Producers {
    pub(super) fn new(task: &CombineTask) -> Producers {
        let first = task.spec.inputs.first();
        Producers {
            first: first.map(|it| task.job.cluster.reader(it.topic.topic_id, 0)),
            waits: BTreeMap::new(),
            recovery: Recovery::default(),
        }
    }

    /// Resumes the watermark holds of an earlier combiner, given the `newest` event time of each
    /// source. The next [`Running::await_producers`] releases them, even if no further record
    /// arrives.
    pub(super) fn resume(
        &mut self,
        task: &CombineTask,
        combiner: &mut Combiner,
        newest: &[(i32, i64)],
    ) {
        for &(source, newest_ms) in newest.iter().filter(|_| task.plan.rules.is_none()) {
            if let Some(log) = task.sources.get(&source)
                && task.times.is_by_records(source)
                && !task.plan.is_table(source)
                && combiner.resume_hold(source, newest_ms)
            {
                let wait = Wait::new(log.high_watermark(), clock::steady_ms());
                self.waits.entry(source).or_insert(wait);
            }
        }
    }

    /// The partition with the longest current wait for producers, and that wait so far in ms.
    pub(super) fn awaited(&self) -> Option<(i32, i64)> {
        let now_ms = clock::steady_ms();
        let waits = self.waits.iter().filter(|(_, it)| it.holds(now_ms));
        let waits = waits.map(|(source, it)| (split_source(*source).1, now_ms - it.since_ms));
        waits.max_by_key(|(_, waited_ms)| *waited_ms)
    }

    pub(super) fn are_awaited(&self, source: i32) -> bool {
        (self.waits.get(&source)).is_some_and(|it| it.holds(clock::steady_ms()))
    }
}

/// For each source partition, the latest event time that all merge tasks have reached. Records that
/// only some tasks have applied are read again, and must not count as late.
pub(super) fn newest_of_all(states: &[MergeState]) -> Vec<(i32, i64)> {
    let newest = |state: &MergeState| BTreeMap::from_iter(state.newest_by_source.iter().copied());
    let common = states.iter().map(newest).reduce(|all, next| {
        let both = |(source, ms): (i32, i64)| Some((source, ms.min(*next.get(&source)?)));
        all.into_iter().filter_map(both).collect()
    });
    common.into_iter().flatten().collect()
}

impl Running<'_> {
    /// Holds or releases watermarks while producers find a new leader. Call this before reading.
    pub(super) fn await_producers(&mut self, clock_ms: i64) {
        let (
            task,
            Producers {
                first,
                waits,
                recovery,
            },
        ) = (&*self.task, &mut *self.producers);
        let is_outage = (first.as_ref()).is_some_and(|it| it.has_stuck_clients(false));
        if task.plan.rules.is_some() {
            let has_controller = task.job.cluster.has_controller();
            let up_since_ms = task.job.config.uptime.since(has_controller, clock_ms);
            let is_recovering = recovery.goes_on(up_since_ms, clock_ms);
            return self.combiner.await_producers(is_outage || is_recovering);
        }
        if !is_outage && waits.is_empty() {
            return;
        }
        // If late records revise the job's windows, only the alert rules on them need to wait.
        let revises = task.plan.keeps_closed_windows();
        let must_wait = is_outage && !revises;
        let now_ms = clock::steady_ms();
        for (&source, log) in &task.sources {
            let (input, index) = split_source(source);
            let is_stuck = |topic_id| {
                task.job
                    .cluster
                    .reader(topic_id, index)
                    .has_stuck_clients(true)
            };
            if must_wait
                && task.times.is_by_records(source)
                && !task.plan.is_table(source)
                && (task.spec.inputs.get(input)).is_some_and(|it| is_stuck(it.topic.topic_id))
            {
                let wait = waits.entry(source);
                let wait = wait.or_insert_with(|| Wait::new(log.high_watermark(), now_ms));
                wait.note(log.high_watermark(), log.is_serving(), now_ms);
                (self.combiner).hold_watermark(source, wait.holds(now_ms), clock_ms);
            } else if waits.remove(&source).is_some() {
                self.combiner.hold_watermark(source, false, clock_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_lasts_three_times_as_long_as_the_first_producer_takes() {
        let mut wait = Wait::new(7, 1_000);
        // The replica here learns of the old leader's last records.
        wait.note(9, false, 1_500);
        wait.note(9, true, 2_000);
        assert!(wait.holds(i64::MAX));
        wait.note(10, true, 11_000);
        wait.note(11, true, 12_000);
        assert!(wait.holds(30_999) && !wait.holds(31_000));
    }

    #[test]
    fn an_empty_partition_is_not_awaited() {
        let mut wait = Wait::new(0, 1_000);
        wait.note(0, true, 1_000);
        assert!(!wait.holds(1_000));
    }
}
