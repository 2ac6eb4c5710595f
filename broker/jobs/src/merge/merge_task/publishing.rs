//! Publishes the task's progress to combine, to downstream jobs and in the job's status.

use streamgauge_replica::shard::derived_times::DerivedTime;
use streamgauge_stream::merge::Lookahead;

use super::{MergeTask, Running};
use crate::merge::merge_links::MergeState;
use crate::status::MergeStatus;
use crate::status::progress::MergeProgress;

impl Running {
    pub(super) fn answer_requests(&mut self) {
        // Respond once the task's own rules are active, or if it is paused, which may block them.
        let may_begin = self.has_own_rules() || self.pause.is_some();
        if !self.merger.is_done() || !may_begin {
            return;
        }
        // While paused, use the searched offset, since only a new combiner's batches may end the
        // pause. If the waiting batches are applied after all, the new combiner's are refused, and
        // it restarts.
        let searched_to = self.pause.as_ref().map(|pause| pause.searched_to);
        let position = searched_to.unwrap_or(self.position);
        let (ready, waiting) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|(end, _)| *end <= position);
        self.waiting = waiting;
        for (_, reply) in ready {
            let state = MergeState {
                offset_ranges: self.merger.offset_ranges().collect(),
                watermark: self.merger.watermark(),
                reported_to: self
                    .merger
                    .reported_to()
                    .saturating_sub(self.task.plan.result_delay_ms()),
                open_panes: self.merger.open_panes(),
                newest_result_ms: self.merger.newest_result_ms(),
                epoch: self.fence.epoch,
                is_written: self.outputs.is_drained(),
                current_at_ms: self.ledger_writer.ledger().current_at_ms(),
                tables: self.ledger_writer.ledger().tables(),
                source_position: self.merger.source_position(),
                floor: self.merger.floor(),
                newest_ms: self.ledger_writer.ledger().newest_ms(),
                newest_by_source: self.ledger_writer.ledger().newest_by_source(),
                batch_at_ms: self.batch_at_ms,
            };
            drop(reply.send(state));
        }
    }

    /// Publishes the time up to which results are complete, once all of them are committed.
    fn publish_time(&self) {
        if !self.merger.is_done() {
            return;
        }
        let MergeTask {
            plan,
            internal_partition,
            links,
            ..
        } = &self.task;
        let has_group_time = plan.rules.as_ref().is_some_and(|it| it.has_group_time());
        if plan.sends_events() || self.task.is_later_stage || has_group_time {
            let expiry = self.pause.as_ref().and_then(|pause| pause.expiry.as_ref());
            let next_final = expiry.map(Lookahead::expires_at);
            let next_final = next_final.or_else(|| self.merger.next_final());
            links.set_awaited(*internal_partition, self.merger.next_due(), next_final);
        }
        // Publish no time yet, or downstream jobs would treat the outstanding rows as late.
        if self.merger.holds_back_rows() || self.task.version.is_staging() {
            return;
        }
        let time_max = self
            .fence
            .next_result_ms
            .map_or(i64::MAX, |next| next.saturating_sub(1));
        let delayed = |time_ms: i64| time_ms.saturating_sub(plan.result_delay_ms()).min(time_max);
        let is_quiet = self.merger.are_sources_idle();
        let targets = self.task.targets.clone().enumerate();
        let times = targets.map_while(|(target, partition)| {
            let time = DerivedTime {
                end_offset: self.outputs.results_end(target)?,
                time_ms: delayed(plan.late_at(self.merger.watermark())),
                watermark_ms: delayed(self.merger.watermark()),
                reported_ms: delayed(self.merger.reported_to()),
                is_quiet,
            };
            Some((partition, time))
        });
        links.times.report(*internal_partition, times);
    }

    /// Publishes the alert rules' coverage of their groups, less often if there are many groups.
    pub(super) fn publish_coverage(&mut self) {
        const GROUPS_PER_MS: usize = 20;
        if self.task.plan.rules.is_none() || !self.has_own_rules() {
            return;
        }
        let (now_ms, interval_ms) = (
            (self.task.clock)(),
            self.merger.state_size().groups / GROUPS_PER_MS,
        );
        if now_ms.abs_diff(self.covered_at_ms) >= interval_ms as u64 {
            self.covered_at_ms = now_ms;
            let (partition, coverage) = (self.task.internal_partition, self.merger.coverage());
            self.task
                .links
                .status
                .blind_spots(|it| it.set_coverage(partition, coverage));
        }
    }

    pub(super) fn publish(&self) {
        self.publish_time();
        let counters = self.merger.counters();
        let size = self.merger.state_size();
        let mut status = MergeStatus {
            broker: Some(self.task.broker_id),
            watermark_ms: self.merger.watermark(),
            reported_to_ms: self
                .merger
                .reported_to()
                .saturating_sub(self.task.plan.result_delay_ms()),
            lag: self.task.log.high_watermark().saturating_sub(self.position),
            windows_open: size.windows,
            groups: size.groups,
            state_bytes: size.bytes,
            storage: self.storage_status(),
            limits: self.limit_status(),
            results: counters.results,
            late: counters.late,
            dead_letters: counters.dead_letters,
            rows_for_closed_windows: counters.rows_for_closed_windows,
            observed: self.merger.observed(),
            progress: MergeProgress {
                examined_to: self.pause.as_ref().and_then(|pause| pause.examined_to),
                wanted_floor_ms: self.wanted_floor(),
                ..MergeProgress::new(&self.merger, self.outputs.batches())
            },
        };
        let layout = self.task.plan.layout();
        status.progress.stage = layout.map_or(0, |it| it.stage_of(self.task.internal_partition));
        self.task.links.status.update(|job| {
            if !self.merger.is_done() {
                // Mid-batch, keep the published times, since the merger's are ahead of its results.
                let shown = job.merges.get(&self.task.internal_partition);
                status.progress.wanted_floor_ms = shown.and_then(|it| it.progress.wanted_floor_ms);
                status.watermark_ms = shown.map_or(i64::MIN, |it| it.watermark_ms);
                status.reported_to_ms = shown.map_or(i64::MIN, |it| it.reported_to_ms);
            }
            job.merges.insert(self.task.internal_partition, status);
        });
        self.task.links.published.notify_one();
    }
}
