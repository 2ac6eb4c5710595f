//! Appends the combiner's partials to the internal partitions.

use futures_util::StreamExt;
use streamgauge_aggregates::partial::PartialBatch;

use super::Running;
use crate::error::JobError;
use crate::state::internal::partials_batch;

impl Running<'_> {
    /// True if the current chunk has dead letters for unknown schema ids. After a crash, these
    /// records may turn out readable, because the registry may have the ids by then.
    pub(super) fn has_doubtful_dead_letters(&self) -> bool {
        let plan = &self.task.plan;
        plan.dead_letter_topic.is_some() && plan.schemas.has_unknown()
    }

    /// Flushes, committing any doubtful dead letters before the other internal partitions get their
    /// offsets. Otherwise, after a crash, such a record could be neither counted nor dead-lettered.
    pub(super) async fn flush_in_order(&mut self, source_partition: i32) -> Result<(), JobError> {
        if self.has_doubtful_dead_letters() && self.may_flush().await? {
            let now_ms = (self.task.clock)();
            let first = self.combiner.dead_letter_partition(source_partition);
            let mut batches = self.take_batches(now_ms).await;
            batches.sort_by_key(|batch| batch.internal_partition != first);
            for batch in batches {
                self.append(&batch, now_ms)?;
                if batch.internal_partition == first {
                    self.await_commits().await?;
                }
            }
        }
        self.flush().await
    }

    pub(super) async fn await_commits(&mut self) -> Result<(), JobError> {
        while let Some(answer) = self.in_flight.next().await {
            answer.map_err(|error| JobError::retry("partials cannot be appended", error))?;
        }
        self.in_flight_bytes = 0;
        Ok(())
    }

    /// Runs any time scan that must precede a flush. Returns false if the watermark has reached the
    /// gate, or if the job is stopped first.
    pub(super) async fn may_flush(&mut self) -> Result<bool, JobError> {
        Ok(self.scan_times_if_needed().await? && !self.is_at_gate())
    }

    /// Sends everything pending, one batch to each internal partition.
    pub(super) async fn flush(&mut self) -> Result<(), JobError> {
        let may_flush = self.may_flush().await?;
        let now_ms = (self.task.clock)();
        if !may_flush {
            self.publish(now_ms);
            return Ok(());
        }
        (self.losses).follow(&mut self.combiner, &self.task.sources, now_ms);
        let batches = self.take_batches(now_ms).await;
        self.publish_sent();
        for batch in batches {
            self.append(&batch, now_ms)?;
        }
        self.flushed_at_ms = now_ms;
        self.flushed_watermark = self.combiner.watermark();
        self.dirty = false;
        self.publish(now_ms);
        Ok(())
    }

    /// Takes the pending batches out of the combiner. Drops them, and all later ones, if a source
    /// topic has gained partitions: their watermarks and clock-driven results would overtake the
    /// new partitions' records. The next combiner reads the dropped offsets again.
    ///
    /// The metadata is checked after the records were read, so it includes every partition that
    /// their producers knew of.
    async fn take_batches(&mut self, now_ms: i64) -> Vec<PartialBatch> {
        self.follow_floor();
        self.combiner.omit_unchanged_ranges();
        let spare_bytes = self.limits().state_bytes.unwrap_or(0);
        self.combiner.deduplicate(spare_bytes / 4);
        self.collect_losses(now_ms).await;
        let batches = self.combiner.flush(now_ms);
        self.publish_lost_groups(now_ms);
        if !batches.is_empty() && !self.is_outgrown {
            let cluster = &self.task.job.cluster;
            cluster.catch_up().await;
            let names = self.task.plan.source_topics();
            self.is_outgrown = names
                .iter()
                .zip(&self.task.spec.inputs)
                .any(|(name, read)| {
                    cluster.topic(name).is_some_and(|now| {
                        now.topic_id == read.topic.topic_id
                            && now.partitions > read.topic.partitions
                    })
                });
        }
        match self.is_outgrown {
            true => Vec::new(),
            false => batches,
        }
    }

    fn append(&mut self, partials: &PartialBatch, now_ms: i64) -> Result<(), JobError> {
        let log = usize::try_from(partials.internal_partition)
            .ok()
            .and_then(|at| self.task.internals.get(at))
            .ok_or_else(|| {
                JobError::Permanent(format!(
                    "no internal partition {}",
                    partials.internal_partition
                ))
            })?;
        if self.settings.has_changed().unwrap_or(false) {
            self.settings.mark_unchanged();
            self.result_bytes_max = self.task.job.cluster.result_bytes_max(&self.task.spec.name);
        }
        let epoch = self.task.spec.version.epoch;
        let offset_counts = self
            .combiner
            .flushed_offset_counts(partials.internal_partition);
        let batch = partials_batch(
            &partials.records,
            offset_counts,
            epoch,
            self.result_bytes_max,
            now_ms,
        )?;
        let bytes = batch.len();
        let answer = log.append(batch);
        self.in_flight_bytes += bytes;
        self.appended += 1;
        self.in_flight
            .push_back(Box::pin(async move { answer.await.map(|_| bytes) }));
        Ok(())
    }
}
