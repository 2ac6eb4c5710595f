//! Applies the batches of the internal partition, and pauses while the state is full.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_process::logging;
use streamgauge_protocol::batch::{BatchHeader, BatchIter};
use streamgauge_stream::combine::BadRecord;
use streamgauge_stream::combine::offset_counts::OffsetCounts;
use streamgauge_stream::merge::{MergeError, Merger, Outputs};

use super::Running;
use crate::error::JobError;
use crate::partitions::log::JobLog;
use crate::state::internal::{Entry, Fence, classify};
use crate::status::RecordExample;

const READ_BYTES_MAX: usize = 256 * 1024;
/// Applying pauses while a checkpoint in progress uses this much memory, which happens if groups
/// change faster than they are written.
const CHECKPOINT_BYTES_MAX: usize = 16 << 20;

/// The longest wait for other jobs to restore their state, since some may never start.
const RESTORES_TIME_MAX: Duration = Duration::from_secs(10);

impl Running {
    /// Applies one chunk of the log. Returns false if there is none, if outputs or a checkpoint
    /// must be sent first, or if the state is full and no window can close.
    pub(super) async fn apply_available(&mut self) -> Result<bool, JobError> {
        self.awaits_restores = self.restored_at.elapsed() < RESTORES_TIME_MAX
            && self
                .share
                .awaits_restores(self.task.cluster.memory_bytes_max());
        if self.awaits_restores {
            return Ok(false);
        }
        if !self.merger.is_done() {
            return self.send_more();
        }
        self.task
            .links
            .applied
            .store(self.position, Ordering::Release);
        let end = self.task.log.stable_offset();
        if self.position >= end
            || self.outputs.is_full()
            || self.is_behind_with_runs()
            || self.merger.snapshot_bytes() >= CHECKPOINT_BYTES_MAX
        {
            return Ok(false);
        }
        let limits = self.update_limits();
        if let Some(pause) = &self.pause
            && !limits.supersedes(pause.limits)
        {
            let searched_to = pause.searched_to;
            return match searched_to < end {
                true => self.look_for_relief(searched_to, end).await,
                false => Ok(false),
            };
        }
        if self.is_held_back() {
            return Ok(false);
        }
        if self.skip_runs(end) {
            return Ok(true);
        }
        let (batches, next_offset) = read_batches(&*self.task.log, self.position).await?;
        for (header, batch) in &batches {
            let entry = classify(header, batch)
                .map_err(|error| JobError::corrupt(header.base_offset, error))?;
            if let Entry::Rules(mark) = &entry {
                self.take_rules(mark)?;
                self.checkpoints.note_applied(batch.len());
            }
            if let Entry::Checkpoint(meta) = &entry {
                let is_live = header.base_offset >= self.live_from;
                (self.checkpoints).note_read(meta, is_live, (self.task.clock)());
            }
            if let Entry::Fence(fence) = &entry {
                if self.may_convert_at(fence) {
                    if self.checkpoints.is_writing() {
                        return Ok(false);
                    }
                    self.take_plan(fence, header.max_timestamp)?;
                    self.checkpoints.note_applied(batch.len());
                }
                self.take_fence(fence)?;
            }
            if let Entry::Partials {
                epoch,
                result_bytes_max,
                offset_counts,
                is_exchange,
            } = entry
                && (epoch >= self.fence.epoch || is_exchange && self.takes_exchange(batch))
            {
                self.result_bytes_max = result_bytes_max;
                self.merger.set_result_bytes_max(result_bytes_max);
                self.merger
                    .set_relieved(header.base_offset < self.relief_at);
                self.merger.set_draining(header.base_offset < self.drain_to);
                if !self.apply(header, batch, offset_counts)? {
                    self.begin_pause(limits);
                    return Ok(true);
                }
                self.end_pause();
            }
            self.position = header.last_offset() + 1;
            if !self.merger.is_done() {
                return Ok(true);
            }
        }
        // Normally this changes nothing: only compaction leaves offsets without batches, and
        // internal topics are not compacted.
        self.position = self.position.max(next_offset);
        self.task
            .links
            .applied
            .store(self.position, Ordering::Release);
        Ok(true)
    }

    /// Whether to apply an exchange batch. The first stage has already checked its epoch. Exchanges
    /// from peers are ignored after the version's last fence: nothing waits for them, so they must
    /// not produce results.
    fn takes_exchange(&self, batch: &Bytes) -> bool {
        !self.fence.is_last || !self.merger.is_from_peer(batch)
    }

    /// True while this task must pause because a later stage lags.
    pub(super) fn is_held_back(&self) -> bool {
        self.task.internal_partition < *self.task.links.held_below.borrow()
    }

    fn take_fence(&mut self, fence: &Fence) -> Result<(), JobError> {
        if fence.epoch <= self.fence.epoch {
            return Ok(());
        }
        if fence.is_last && !self.fence.is_last {
            self.outputs.send(self.merger.end_alerts())?;
        }
        self.merger.set_scope(fence.scope.clone());
        self.fence = fence.clone();
        Ok(())
    }

    pub(super) fn end_pause(&mut self) {
        if self.pause.take().is_some() {
            self.task
                .links
                .pauses
                .set(self.task.internal_partition, None);
        }
    }

    /// Sends the next results of a batch that produces very many. Returns false if earlier outputs
    /// or a checkpoint must be sent first, or if the state is full.
    pub(super) fn send_more(&mut self) -> Result<bool, JobError> {
        if self.outputs.is_full()
            || self.is_held_back()
            || self.is_behind_with_runs()
            || self.merger.snapshot_bytes() >= CHECKPOINT_BYTES_MAX
        {
            self.activity.end();
            return Ok(false);
        }
        let limits = self.update_limits();
        let outputs = match self.work(Merger::go_on) {
            Ok(outputs) => outputs,
            Err(MergeError::StateFull { .. }) => {
                self.is_interrupted = true;
                self.show_full_state(limits);
                return Ok(false);
            }
            Err(error) => return Err(JobError::Retry(error.to_string())),
        };
        if std::mem::take(&mut self.is_interrupted) {
            self.task
                .links
                .pauses
                .set(self.task.internal_partition, None);
        }
        self.send(outputs)?;
        Ok(true)
    }

    /// Runs one portion of a batch on the merger. The activity stays marked until the last portion.
    fn work(
        &mut self,
        portion: impl FnOnce(&mut Merger) -> Result<Outputs, MergeError>,
    ) -> Result<Outputs, MergeError> {
        if !self.is_interrupted {
            self.activity
                .begin("merge", self.task.internal_partition, self.position);
        }
        let outputs = self.may_read_runs(portion);
        if outputs.is_err() || self.merger.is_done() {
            self.activity.end();
        }
        outputs
    }

    /// Applies a batch. Returns false if the state is full.
    fn apply(
        &mut self,
        header: &BatchHeader,
        batch: &Bytes,
        offset_counts: Option<OffsetCounts>,
    ) -> Result<bool, JobError> {
        let refused_before = self.merger.counters().batches_refused;
        let is_new = header.last_offset() >= self.merger.next_offset();
        let by_lateness = self.task.plan.late_at(self.merger.watermark());
        let late_at_ms = self.merger.floor().unwrap_or(by_lateness);
        let first_ms = &mut self.ledger_writer.losses.first_ms;
        self.merger.note_first_time(*first_ms);
        *first_ms = (self.merger)
            .note_first_time(offset_counts.as_ref().and_then(OffsetCounts::first_time_ms));
        let outputs = match self.work(|merger| merger.apply_batch(batch)) {
            Ok(outputs) => outputs,
            Err(MergeError::StateFull { .. }) => return Ok(false),
            Err(MergeError::Level(error)) => {
                return Err(JobError::level(&self.task.plan.topic, error));
            }
            Err(error) => return Err(JobError::Retry(error.to_string())),
        };
        self.checkpoints.note_applied(batch.len());
        if is_new && outputs.refused.is_none() {
            // Use empty counts for an exchange, since its rows may still be late or unreadable.
            let of_exchange = self.task.is_later_stage.then(OffsetCounts::default);
            self.ledger_writer
                .begin(offset_counts.or(of_exchange), late_at_ms);
            self.batch_at_ms = header.max_timestamp;
        }
        if self.merger.counters().batches_refused > refused_before
            && header.base_offset >= self.live_from
            && let Some((sender, item)) = self.merger.exchange_gap()
        {
            logging::info!(
                topic = %self.task.plan.topic, internal_partition = self.task.internal_partition, sender, item,
                "a stage waits until an earlier one sends a lost exchange again"
            );
        }
        if let Some(refusal) = &outputs.refused
            && header.base_offset >= self.live_from
        {
            logging::debug!(
                topic = %self.task.plan.topic, internal_partition = self.task.internal_partition, ?refusal,
                "a batch of partials was refused"
            );
            self.task.links.note_refusal();
        }
        self.send(outputs)?;
        Ok(true)
    }

    /// Sends outputs, and accounts for the records that were late, unreadable or dropped.
    fn send(&mut self, mut outputs: Outputs) -> Result<(), JobError> {
        (self.checkpoints).note_work(self.disk.bytes as u64, (self.task.clock)());
        if outputs.results.len() + outputs.late.len() + outputs.dead_letters.len() > 0 {
            self.follow_compression();
        }
        self.ledger_writer.note(&self.task.plan, &outputs);
        if self.merger.is_done() {
            let dropped = self.merger.take_dropped();
            (self.ledger_writer).note_filtered_results(self.merger.observed().left_out_by_having);
            self.ledger_writer.enter_losses(
                &self.task.plan,
                &dropped,
                self.merger.watermark(),
                self.batch_at_ms,
            );
            let start_offset = |source| self.task.start.start_offset(source);
            self.ledger_writer
                .finish(self.merger.offset_ranges(), start_offset);
        }
        let status = &self.task.links.status;
        if let Some(latest) = outputs.late.last() {
            status.note_late(outputs.late.len() as u64, latest);
        }
        for dead in outputs
            .dead_letters
            .iter()
            .filter(|dead| dead.is_from_merge)
        {
            let example = RecordExample::from(&BadRecord::from(&dead.letter.record));
            status.note_unreadable(&dead.letter.reason, 1, example);
            status.blind_spots(|it| it.note_lost_in_merge());
        }
        for batch in self.merger.take_exchanged() {
            let now_ms = (self.task.clock)();
            (self.outputs).send_exchange(&batch, self.result_bytes_max, now_ms)?;
        }
        match (self.fence.is_staging, self.task.version.is_staging()) {
            // Skip replayed results: they were already copied from the staging topic.
            (true, false) => self.outputs.skip_results(&mut outputs),
            // Fail, since a checkpoint would count results that the derived topic lacks.
            (false, true) if !outputs.results.is_empty() => {
                let reason = "another broker has replaced the earlier results";
                return Err(JobError::Retry(reason.to_owned()));
            }
            _ => {}
        }
        self.outputs.send(outputs)
    }
}

/// Reads the next batches starting at `offset`. Returns them with the offset that follows.
pub(super) async fn read_batches(
    log: &dyn JobLog,
    offset: i64,
) -> Result<(Vec<(BatchHeader, Bytes)>, i64), JobError> {
    let chunk = log.read(offset, READ_BYTES_MAX).await?;
    let mut batches = Vec::new();
    for slice in &chunk.slices {
        for batch in BatchIter::new(slice.clone()) {
            let batch = batch.map_err(|error| JobError::corrupt(offset, error))?;
            if batch.0.last_offset() >= offset {
                batches.push(batch);
            }
        }
    }
    Ok((batches, chunk.next_offset))
}
