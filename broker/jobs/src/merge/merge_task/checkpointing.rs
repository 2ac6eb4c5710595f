//! Restores the state from a checkpoint, and writes new ones.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::blocking;
use streamgauge_stream::merge::Merger;
use streamgauge_stream::merge::snapshot::SnapshotError;
use streamgauge_stream::state::size::Extent;
use tokio::time::Instant;
use uuid::Uuid;

use super::cleaning::Cleaning;
use super::runs::{Runs, random_seed};
use super::{MergeTask, Running};
use crate::error::JobError;
use crate::merge::output::{OutputWriter, output_counts};
use crate::offset_stats::LedgerWriter;
use crate::state::checkpoint::Checkpoints;
use crate::state::disk::replicas;
use crate::state::internal::{CheckpointMeta, Fence, StartMark};
use crate::state::run_reader::RunReader;
use crate::state::scan::Found;
use crate::status::limits::DiskUse;

impl MergeTask {
    fn layout_hash(&self, plan: &Plan, fence: &Fence) -> Option<(u64, u64)> {
        plan.layout_hash(&[
            &self.version.declaration,
            &fence.declaration.clone().unwrap_or_default(),
        ])
    }

    /// Fails if this release plans the same query with a different state layout than the checkpoint
    /// has. State is stored by position, so it would be misread.
    fn check_layout(&self, plan: &Plan, checkpoint: &CheckpointMeta) -> Result<(), JobError> {
        match checkpoint
            .layout
            .zip(self.layout_hash(plan, &checkpoint.fence))
        {
            Some((stored, own)) if stored.0 == own.0 && stored.1 != own.1 => {
                Err(JobError::Waits(format!(
                    "this release plans the query with another state layout than its checkpoint \
                 has; the state is kept: run the release that wrote it, or: `streamgauge job \
                 reset {} --from earliest`",
                    plan.topic
                )))
            }
            _ => Ok(()),
        }
    }
}

impl Running {
    pub(super) async fn restore(task: MergeTask, found: Found) -> Result<Running, JobError> {
        if let Some(unreadable) = &found.unreadable {
            return Err(JobError::level(&task.plan.topic, unreadable.error));
        }
        let now_ms = (task.clock)();
        let log = Arc::clone(&task.log);
        let checkpoints = Checkpoints::new(task.policy, log, found.chain.as_ref(), now_ms);
        let detector = task.cluster.crash_detector();
        let [activity, checkpoint_activity] =
            [(); 2].map(|()| detector.activity(&task.plan.topic, task.first_producer_id));
        let latest = found.chain.as_ref().map(|chain| &chain.latest().meta);
        let places = latest.and_then(|meta| meta.runs.as_deref());
        let (log, chunk_bytes) = (Arc::clone(&task.log), task.policy.run_chunk_bytes());
        let reader = RunReader::new(log, places.unwrap_or_default(), chunk_bytes);
        let run_count = places.map_or(0, <[_]>::len);
        let mut rules = None;
        let (mut merger, checkpoint) = match found.chain {
            Some(chain) => {
                let checkpoint = chain.latest().meta.clone();
                let mut plan = task.plan_after(&checkpoint.fence)?;
                if plan.rules.is_some() {
                    plan = task.plan_of(&checkpoint.start)?;
                    rules = Some(checkpoint.start.clone());
                }
                task.check_layout(&plan, &checkpoint)?;
                let partition = task.internal_partition;
                let (config, snapshots) = (task.config, chain.into_snapshots());
                let restore = || match checkpoint.runs {
                    Some(_) => {
                        let (source, seed) = (Arc::clone(&reader), random_seed());
                        Merger::restore_with_runs(plan, partition, config, snapshots, source, seed)
                    }
                    None => Merger::restore(plan, partition, config, snapshots),
                };
                let merger = activity
                    .during("restore", partition, checkpoint.state_offset, || {
                        blocking::in_place(restore)
                    })
                    .map_err(|error| match error {
                        SnapshotError::Level(error) => JobError::level(&task.plan.topic, error),
                        error => JobError::Permanent(error.to_string()),
                    })?;
                (merger, Some(checkpoint))
            }
            None => {
                if found.start_offset > 0 {
                    return Err(JobError::Permanent(format!(
                        "internal partition {} begins at offset {} without a checkpoint: records were deleted from it",
                        task.internal_partition, found.start_offset
                    )));
                }
                let merger = Merger::new(
                    task.plan_after(&Fence::default())?,
                    task.internal_partition,
                    task.source_partitions,
                    task.config,
                );
                (merger, None)
            }
        };
        if let Some(error) = merger.run_error().cloned() {
            return Err(reader.failure(&error).await);
        }
        let mut checkpoint = checkpoint;
        if let Some(it) = checkpoint.as_mut().filter(|it| it.fence.is_staging) {
            // Discard the output end offsets, since they may refer to the staging topic.
            it.output_ends.clear();
        }
        let outputs = OutputWriter::open(
            task.output_logs.clone(),
            task.first_producer_id,
            task.internal_partition,
            task.plan
                .source_topics()
                .into_iter()
                .map(str::to_owned)
                .collect(),
            output_counts(&merger),
            checkpoint.as_ref(),
        )
        .await?
        .with_schema(task.result_schema.clone())
        .with_exchange(task.exchange_logs.clone());
        let state_offset = checkpoint.as_ref().map_or(0, |it| it.state_offset);
        let position = merger.next_offset().max(state_offset);
        let ledger = checkpoint.as_ref().map(|it| it.ledger.clone());
        let mut ledger_writer = LedgerWriter::new(ledger.unwrap_or_default());
        if let Some(checkpoint) = &checkpoint {
            ledger_writer.losses.clone_from(&checkpoint.losses);
        }
        ledger_writer.finish(merger.offset_ranges(), |source| {
            task.start.start_offset(source)
        });
        let batch_at_ms = checkpoint.as_ref().map_or(0, |it| it.batch_at_ms);
        let fence = checkpoint
            .map(|checkpoint| *checkpoint.fence)
            .unwrap_or_default();
        merger.set_scope(fence.scope.clone());
        // Apply the task's limits, since the merger's plan may be from earlier alert rules.
        merger.set_limits(task.limits);
        Ok(Running {
            checkpointed_rows: merger.counters().rows,
            fence,
            result_bytes_max: usize::MAX,
            live_from: task.log.stable_offset(),
            merger,
            outputs,
            checkpoints,
            runs: Runs::new(&task, reader, run_count),
            cleaning: Cleaning::default(),
            replicas: replicas(&*task.cluster, &task.plan.topic),
            cache_bytes_max: usize::MAX,
            disk: DiskUse::default(),
            ledger_writer,
            position,
            batch_at_ms,
            covered_at_ms: i64::MIN,
            waiting: Vec::new(),
            pause: None,
            is_interrupted: false,
            share: task.cluster.state_budget().join(&task.plan.topic),
            restored_at: Instant::now(),
            awaits_restores: false,
            activity,
            checkpoint_activity,
            relief_at: 0,
            drain_to: 0,
            rules,
            changing_rules: None,
            rules_pause: Duration::ZERO,
            task,
        })
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        let (bytes, now_ms) = (self.merger.state_bytes(), (self.task.clock)());
        let is_due = match bytes.disk > 0 || bytes.changed > 0 {
            true => {
                let rows = (self.merger.counters().rows).saturating_sub(self.checkpointed_rows);
                self.checkpoints.is_due_with_runs(bytes.disk, now_ms)
                    && (self.checkpoints).is_worth_a_flush(rows, bytes.changed, bytes.disk, now_ms)
            }
            false => (self.checkpoints).is_due(self.merger.state_size().bytes, now_ms),
        };
        // Let a large cache be flushed first, so that batches are applied between the flushes.
        (is_due || self.checkpoints.is_due_early())
            && self.merger.is_done()
            && !self.merger.wants_flush()
    }

    /// Starts a checkpoint once all outputs so far are committed. Otherwise a restored state could
    /// skip an output that was never appended.
    pub(super) async fn begin_checkpoint(&mut self) -> Result<(), JobError> {
        self.outputs.drain().await?;
        // Flush run by run first, since the snapshot would flush all changed cells at once.
        let flushed_before = self.runs.flushed_bytes;
        while self.flush()? {
            while self.awaits_commits() {
                let written = self.runs.writer.next().await?;
                self.take_run(written)?;
            }
        }
        let now_ms = (self.task.clock)();
        let after = self.checkpoints.predecessor();
        let after = after.filter(|_| self.merger.can_save_changes());
        let extent = match after {
            Some(_) => Extent::Changes,
            None => Extent::Everything,
        };
        self.may_read_runs(|merger| merger.begin_snapshot(extent));
        self.write_flushed()?;
        let meta = CheckpointMeta {
            // The id is random, since the clock may go back between two starts.
            id: Uuid::new_v4().as_u128() as u64,
            after,
            // With runs, use the read position, or the runs after the last applied batch would stay
            // in an idle job's log. Earlier releases, which have no runs, resume from that batch.
            state_offset: match self.merger.uses_runs() {
                true => self.position,
                false => self.merger.next_offset(),
            },
            start: match &self.rules {
                Some(rules) => rules.clone(),
                None => StartMark::clone(&self.task.start),
            },
            batch_at_ms: self.batch_at_ms,
            output_ends: self.outputs.ends(),
            output_generations: self.outputs.generations(),
            fence: Box::new(self.fence.clone()),
            ledger: self.ledger_writer.ledger().clone(),
            losses: Box::new(self.ledger_writer.losses.clone()),
            layout: self.task.layout_hash(self.merger.plan(), &self.fence),
            runs: None,
        };
        let runs = self.merger.uses_runs().then(|| self.runs.live().to_vec());
        (self.checkpoints).note_flushed(self.runs.flushed_bytes - flushed_before);
        (self.checkpoints).begin(meta, runs, self.runs.compacting_from(), now_ms);
        self.checkpointed_rows = self.merger.counters().rows;
        Ok(())
    }

    /// Writes as many snapshot chunks as the checkpoint writer currently accepts.
    pub(super) fn write_chunks(&mut self) -> Result<(), JobError> {
        let (partition, offset) = (self.task.internal_partition, self.position);
        (self.checkpoints).list_runs(&self.runs.reader, (self.task.clock)())?;
        while self.checkpoints.wants_chunk()
            && let Some(chunk) =
                self.checkpoint_activity
                    .during("checkpoint", partition, offset, || self.merger.next_chunk())
        {
            self.checkpoints.add_chunk(&chunk, (self.task.clock)())?;
        }
        self.check_reads()
    }

    async fn write_checkpoint(&mut self) -> Result<(), JobError> {
        while self.checkpoints.is_writing() {
            self.write_chunks()?;
            if self.checkpoints.is_appending() {
                self.checkpoints.advance((self.task.clock)()).await?;
            } else {
                let written = self.runs.writer.next().await?;
                self.take_run(written)?;
            }
        }
        Ok(())
    }

    /// Writes a final checkpoint of everything applied, so that the next start replays little and
    /// nothing twice.
    pub(super) async fn finish(&mut self) -> Result<(), JobError> {
        self.runs.writer.cancel_maintenance();
        if !self.runs.live().is_empty() {
            self.checkpoints.keep_log();
        }
        while !self.merger.is_done() {
            self.flush_if_due()?;
            if self.send_more()? {
                // Yield, so that the task can be aborted if a long batch exceeds the stop timeout.
                tokio::task::yield_now().await;
            } else if self.runs.writer.is_flushing() {
                let written = self.runs.writer.next().await?;
                self.take_run(written)?;
            } else if self.is_interrupted || self.is_held_back() || self.runs.is_obstructed() {
                // Stop without a new checkpoint: none can begin mid-batch. The next task replays
                // it.
                return self.write_checkpoint().await;
            } else {
                self.outputs.next_answer().await?;
                self.write_checkpoint().await?;
            }
        }
        self.write_checkpoint().await?;
        if self.checkpoints.is_wanted() {
            self.begin_checkpoint().await?;
            self.write_checkpoint().await?;
        }
        Ok(())
    }
}
