//! Publishes the positions and counters of a combine task in the job's status.

use std::collections::BTreeMap;

use streamgauge_aggregates::watermark::least_active;
use streamgauge_cluster::cluster::vanished::STUCK_MS_MAX;

use super::Running;
use crate::offset_stats::Sent;
use crate::status::progress::{Cursor, Sample};
use crate::status::{CombineStatus, JobState, RecordExample, SourceStatus};

/// How long after its first flush a restarted job must run before its disk-full status is cleared.
/// It retries refused writes at once, so a full disk would have refused them by then.
const REFUSED_WITHIN_MS: i64 = 2_000;

impl Running<'_> {
    pub(super) fn publish(&mut self, now_ms: i64) {
        self.published_at_ms = now_ms;
        self.task.readers.expire(now_ms);
        self.ahead.expire();
        self.publish_bad_records();
        self.forget_disorder();
        let running_ms = self.started_at.elapsed().as_millis() as i64;
        if running_ms - REFUSED_WITHIN_MS > self.task.job.config.flush_interval_ms {
            self.task.pauses.set_of_disk(None);
        }
        let counters = self.combiner.counters();
        let states: BTreeMap<_, _> = self.combiner.source_watermarks().collect();
        let least = least_active(states.values().copied());
        let greatest = states.values().map(|state| state.watermark).max();
        let mut sources = BTreeMap::new();
        for (&partition, source) in &self.task.sources {
            if let Some(state) = states.get(&partition) {
                let next_offset = self.combiner.next_offset(partition).unwrap_or(0);
                let end_offset = source.high_watermark().max(next_offset);
                let is_least = !state.idle && Some(state.watermark) == least;
                let status = SourceStatus {
                    next_offset,
                    end_offset,
                    lag: end_offset - next_offset,
                    watermark_ms: state.watermark,
                    idle: state.idle,
                    holds_back: is_least && Some(state.watermark) < greatest,
                    has_leader: source.is_serving(),
                    awaits_transaction: next_offset < end_offset
                        && next_offset >= source.stable_offset(),
                };
                sources.insert(partition, status);
            }
        }
        let combine = CombineStatus {
            records_in: counters.records_in,
            filtered: counters.filtered,
            skipped: counters.observed.skipped,
            late_candidates: counters.late_candidates,
            rows_out: counters.rows_out,
            bad_values: counters.observed.bad_values,
            delegated: self.delegation.records(),
            watermark_ms: self.combiner.watermark(),
        };
        self.task.status.update(|job| {
            job.sources = sources;
            job.combine = combine;
        });
        self.publish_reason();
        if let Some(bytes_max) = self.result_bytes_max {
            self.task.status.note_result_bytes_max(bytes_max);
        }
        self.task.status.note_observed(&self.task.plan, counters);
        let sample = || self.sample(now_ms);
        self.task.status.note_progress(&self.task.plan, sample);
    }

    /// Publishes the reason why a running job's results are delayed, if there is one.
    pub(super) fn publish_reason(&self) {
        let of_table = self.mirrors.table_wait().map(|(_, reason)| reason);
        let of_producers = self.producers.awaited().map(|(partition, _)| {
            format!(
                "the leader of source partition {partition} has vanished, and its producers get \
                 up to {} s to find the new one",
                STUCK_MS_MAX / 1_000
            )
        });
        let reason = self.task.times.refusal().or(of_table).or(of_producers);
        self.task.status.update(|job| {
            if job.state == JobState::Running {
                job.reason = reason;
            }
        });
    }

    fn sample(&self, now_ms: i64) -> Sample {
        let task = &*self.task;
        let table_wait_ms = self
            .mirrors
            .table_wait()
            .map(|(wait, _)| wait.as_millis() as i64);
        let sources = task.sources.iter().map(|(partition, log)| {
            let position = self.combiner.next_offset(*partition).unwrap_or(0);
            let end = self.combiner.end_offset(*partition);
            let readable = Cursor::new(position, log.stable_offset().min(end));
            // While waiting for a table, report the end offset as of the time up to which the table
            // is complete, since that is the sample's time.
            let held_from = table_wait_ms.and(self.mirrors.held_from(*partition));
            (readable, held_from.unwrap_or(log.high_watermark()).min(end))
        });
        let answered = self.appended - self.in_flight.len() as i64;
        Sample {
            clock_ms: now_ms,
            sources: sources.collect(),
            mirror_age_ms: self.mirrors.age().map(|age| age.as_millis() as i64),
            mirror_stable_age_ms: self.mirrors.stable_age().map(|age| age.as_millis() as i64),
            table_wait_ms,
            producer_wait_ms: self.producers.awaited().map(|(_, waited_ms)| waited_ms),
            is_scanning_times: self.is_scanning_times,
            transaction_ms_max: task.job.cluster.transaction_timeout_ms_max(),
            appends: Cursor::new(answered, self.appended),
            merges: task.merge_cursors().collect(),
        }
    }

    /// Publishes the flushed source offsets to the offset tracker. Call this after a flush.
    pub(super) fn publish_sent(&self) {
        let sent = self.task.sources.keys().filter_map(|source| {
            let sent = Sent {
                flushed_to: self.combiner.next_offset(*source)?,
                covered_to: self.combiner.sent_offsets(*source),
            };
            Some((*source, sent))
        });
        let sent = sent.collect();
        self.task
            .status
            .offset_tracker(|offset_tracker| offset_tracker.sent = sent);
    }

    /// Adds the combiner's newly counted bad records to the job's status. Only the increase is
    /// added, because a new combiner counts from 0 while the status keeps its totals.
    fn publish_bad_records(&mut self) {
        for (reason, bad) in &self.combiner.counters().bad {
            let published = match self.bad_published.get_mut(reason) {
                Some(published) => published,
                None => self.bad_published.entry(reason.clone()).or_default(),
            };
            if bad.count > *published {
                let latest = RecordExample::from(&bad.latest);
                let more = bad.count - *published;
                self.task.status.note_unreadable(reason, more, latest);
                *published = bad.count;
            }
        }
    }
}
