//! Chooses the source partitions to read next, and aggregates a chunk of each.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_catalog::version::HandoverPhase;
use streamgauge_physical_plan::events::split_source;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::batch::pieces::Pieces;
use streamgauge_protocol::memory::{BUDGET, Shortage};
use streamgauge_stream::combine::{Added, CombineError, Combiner};
use tokio::time::Instant;

use super::{Running, combine_error};
use crate::error::JobError;
use crate::partitions::log::LogError;
use crate::remote::delegation::Turn;
use crate::source::losses::Lost;
use crate::source::schemas;
use crate::source::shared_reads::JobColumns;

/// Limits on one `read_block` call, in records and in time, so that it delays no flush.
const BLOCK_RECORDS_MAX: i64 = 2_048;
const BLOCK_TIME_MAX: Duration = Duration::from_millis(5);

impl Running<'_> {
    /// Reads the next records, from partitions in watermark order. Returns false if every partition
    /// is fully read or has to wait.
    pub(super) async fn read_next(&mut self) -> Result<bool, JobError> {
        let now_ms = (self.task.clock)();
        let lagging = self.mirrors.update(&mut self.combiner, now_ms);
        self.task.pauses.set_of_link(lagging);
        self.await_producers(now_ms);
        if self.lacks_table() {
            for source in self.task.sources.keys() {
                self.combiner.has_unread(*source).map_err(combine_error)?;
            }
            return Ok(false);
        }
        self.look_ahead(now_ms).await;
        self.admit_records(now_ms).map_err(combine_error)?;
        let (mut available, mut caught_up, mut short) = (Vec::new(), Vec::new(), None);
        for (&partition, source) in &self.task.sources {
            let next_offset = self.combiner.next_offset(partition).unwrap_or(0);
            if self.delegation.turn(partition) != Turn::Read
                || next_offset
                    < source
                        .stable_offset()
                        .min(self.combiner.end_offset(partition))
            {
                available.push(partition);
                self.combiner.has_unread(partition).map_err(combine_error)?;
            } else if next_offset < source.high_watermark()
                || !source.is_serving()
                || self.producers.are_awaited(partition)
            {
                // Count the partition as unread: records may be behind an open transaction, or in a
                // producer that has yet to find the leader. A table's rows count only once they are
                // readable.
                if !self.is_table(partition) {
                    self.combiner.has_unread(partition).map_err(combine_error)?;
                }
            } else if self.combiner.unread_history(partition).is_some() {
                short = Some((partition, Arc::clone(source)));
            } else if self.task.times.may_be_idle(partition) {
                caught_up.push(partition);
            }
        }
        self.combiner
            .all_caught_up(&caught_up, now_ms)
            .map_err(combine_error)?;
        if let Some((partition, source)) = short {
            self.confirm_end_of_history(partition, &*source).await;
        }
        self.task
            .times
            .note_unread(&mut self.combiner, &available, now_ms)
            .map_err(combine_error)?;
        if self.task.spec.phase != HandoverPhase::Finish {
            self.delegation
                .ask(
                    &mut self.combiner,
                    &self.task.sources,
                    &self.task.times,
                    |partition| self.producers.are_awaited(partition),
                    now_ms,
                )
                .map_err(combine_error)?;
        }
        if self.awaits_store() {
            return Ok(false);
        }
        available.retain(|partition| self.delegation.turn(*partition) != Turn::Held);
        available.retain(|partition| self.mirrors.may_read(&self.combiner, *partition));
        let Some(partition) = self.combiner.pick(&available) else {
            return Ok(false);
        };
        match self.delegation.turn(partition) {
            Turn::Read => {}
            Turn::Await | Turn::Held => return Ok(false),
            Turn::Add(broker) => {
                self.dirty = true;
                // Look up unknown schema ids again for leftovers; see `has_doubtful_dead_letters`.
                self.task.plan.schemas.forget_unknown();
                self.delegation
                    .add(broker, &mut self.combiner, now_ms)
                    .map_err(combine_error)?;
                return Ok(true);
            }
        }
        self.read_block(partition, available, now_ms).await?;
        Ok(true)
    }

    /// Reads a chunk of `partition`, then of the other `available` ones until one has a backlog.
    async fn read_block(
        &mut self,
        mut partition: i32,
        available: Vec<i32>,
        now_ms: i64,
    ) -> Result<(), JobError> {
        let others = available.into_iter().filter(|it| *it != partition);
        let mut queue = BTreeSet::from_iter(others.map(|it| (self.combiner.reading_order(it), it)));
        let (mut records, began) = (0, Instant::now());
        while let Some(log) = self.task.sources.get(&partition) {
            let end_offset = log.high_watermark();
            let readable_to = log.stable_offset().min(self.combiner.end_offset(partition));
            let from = self.combiner.next_offset(partition).unwrap_or(0);
            self.read_from(partition, now_ms).await?;
            let to = self.combiner.next_offset(partition).unwrap_or(0);
            self.note_read(partition, from..to, now_ms);
            // Mark a fully read table as caught up at once. Otherwise a busy table would hold back
            // the watermark in every flush that its records cause.
            if self.is_table(partition) && to >= end_offset {
                self.combiner
                    .caught_up(partition, now_ms)
                    .map_err(combine_error)?;
            } else if to >= end_offset {
                self.combiner.note_end(partition);
            }
            records += to - from;
            if to == from
                || self.ahead.has_backlog(partition)
                || records >= BLOCK_RECORDS_MAX
                || began.elapsed() >= BLOCK_TIME_MAX
                || *self.task.stop.borrow()
                || !self.reads_blocks
                || self.delegation.is_active()
            {
                break;
            }
            // Queue the partition again if the (possibly shared) chunk ended before the log.
            if to < readable_to {
                queue.insert((self.combiner.reading_order(partition), partition));
            }
            match queue.pop_first() {
                Some((_, next)) => partition = next,
                None => break,
            }
        }
        Ok(())
    }

    /// True while a table's end offset is unknown, so a lookup could return a stale row.
    fn lacks_table(&self) -> bool {
        let mut sources = self.task.sources.iter();
        !self.reads_blocks && sources.any(|(at, log)| self.is_table(*at) && !log.is_serving())
    }

    fn is_table(&self, partition: i32) -> bool {
        self.task.plan.is_table(partition)
    }

    async fn read_from(&mut self, partition: i32, mut now_ms: i64) -> Result<(), JobError> {
        let Some(source) = self.task.sources.get(&partition) else {
            return Ok(());
        };
        let source = Arc::clone(source);
        self.task
            .times
            .begin_read(&mut self.combiner, partition, now_ms)
            .map_err(combine_error)?;
        if self
            .add_pre_aggregate_ahead(&*source, partition, now_ms)
            .await?
        {
            return Ok(());
        }
        let offset = self.combiner.next_offset(partition).unwrap_or(0);
        let read = self.read_chunk(&*source, partition, offset, now_ms);
        let (chunk, decoded) = match read.await {
            Ok(read) => read,
            Err(LogError::OutOfRange { start_offset, .. }) if start_offset > offset => {
                let missed = self.losses.deleted(partition, offset..start_offset);
                self.expect_missed(partition, missed);
                self.dirty = true;
                return self
                    .combiner
                    .skip_to(partition, start_offset)
                    .map_err(combine_error);
            }
            Err(error) if error.is_of_remote_store() => {
                self.begin_store_wait(partition);
                return Ok(());
            }
            Err(error) => return Err(JobError::retry("the source cannot be read", error)),
        };
        let missed = self.losses.in_chunk(partition, &chunk, offset, now_ms);
        let missed = missed.await;
        self.expect_missed(partition, missed);
        self.dirty = true;
        self.task.plan.schemas.forget_unknown();
        let mut slices = &chunk.slices[..];
        if let Some(JobColumns { columns, places }) = &decoded {
            while !self
                .add(partition, |combiner| {
                    combiner.add_columns(partition, columns, places, now_ms)
                })
                .map_err(combine_error)?
            {
                if !self.unblock(partition, &mut now_ms).await? {
                    return Ok(());
                }
            }
            slices = columns.rest();
        }
        for slice in slices {
            for batch in BatchIter::new(slice.clone()) {
                let (_, batch) = batch.map_err(|error| {
                    JobError::Retry(format!(
                        "source partition {partition} at offset {offset}: {error}"
                    ))
                })?;
                // A large batch may fill the combiner several times: flush each time.
                while !self.add_batch(partition, &batch, now_ms).await? {
                    if !self.unblock(partition, &mut now_ms).await? {
                        return Ok(());
                    }
                }
            }
        }
        if self.has_doubtful_dead_letters() {
            self.flush_in_order(partition).await?;
        }
        self.combiner
            .skip_to(partition, chunk.read_to(offset))
            .map_err(combine_error)
    }

    fn expect_missed(&mut self, partition: i32, missed: Lost) {
        if let (Some((first, cause)), Some((last, _))) = (missed.first(), missed.last()) {
            let (input, index) = split_source(partition);
            let source = self.task.plan.source_topics().get(input).copied();
            logging::warn!(
                topic = %self.task.plan.topic, source, partition = index, offset = first.start,
                to_offset = last.end, ?cause,
                "records were deleted from the source before they were read"
            );
        }
        self.combiner.expect_missed(partition, missed);
    }

    async fn add_batch(
        &mut self,
        partition: i32,
        batch: &Bytes,
        now_ms: i64,
    ) -> Result<bool, JobError> {
        let add = |combiner: &mut Combiner| combiner.add_batch(partition, batch, now_ms);
        match self.add(partition, add) {
            Err(error) if error.is_too_large() => {}
            added => return added.map_err(combine_error),
        }
        // Add the oversized batch in pieces. Their memory is released before any flush, which can
        // block for as long as merge does.
        let unreadable = |error: &dyn std::fmt::Display| {
            JobError::Retry(format!("source partition {partition}: {error}"))
        };
        loop {
            let pieces = Pieces::open_waiting(batch).await;
            let pieces = pieces.map_err(|error| unreadable(&error))?;
            let (held_bytes, mut wanted_bytes) = (pieces.reserved_bytes(), None);
            for piece in pieces {
                let piece = piece.map_err(|error| unreadable(&error))?;
                let copies = self
                    .task
                    .plan
                    .reserve_for_copies(partition, &piece, held_bytes);
                let _copies = match copies {
                    Ok(copies) => copies,
                    Err(Shortage::Busy { bytes, .. }) => {
                        wanted_bytes = Some(held_bytes + bytes);
                        break;
                    }
                    // Treat the record as oversized: one that Produce accepted must not stop a job.
                    Err(Shortage::TooLarge { .. }) => {
                        self.combiner.add_oversized(partition, &piece, now_ms);
                        BUDGET.nothing()
                    }
                    Err(error) => return Err(unreadable(&error)),
                };
                let add = |combiner: &mut Combiner| combiner.add_piece(partition, &piece, now_ms);
                if !self.add(partition, add).map_err(combine_error)? {
                    return Ok(false);
                }
            }
            let Some(bytes) = wanted_bytes else {
                return Ok(true);
            };
            // Wait for memory, which is safe while holding none. On the retry, the combiner skips
            // the records that it has already added.
            let reserved = BUDGET.reserve(bytes).await;
            drop(reserved.map_err(|error| unreadable(&error))?);
        }
    }

    /// Adds records of a partition to the combiner. Returns false if it stopped before the end.
    fn add(
        &mut self,
        partition: i32,
        add: impl FnOnce(&mut Combiner) -> Result<Added, CombineError>,
    ) -> Result<bool, CombineError> {
        let offset = self.combiner.next_offset(partition).unwrap_or(0);
        let added = self
            .activity
            .during("combine", partition, offset, || add(&mut self.combiner));
        Ok(added?.complete)
    }

    /// Unblocks the combiner by flushing it or fetching its missing schema. Returns false if the
    /// job is stopped first.
    async fn unblock(&mut self, partition: i32, now_ms: &mut i64) -> Result<bool, JobError> {
        match self.combiner.missing_schema() {
            None => {
                if !self.may_flush().await? {
                    return Ok(false);
                }
                self.note_lag();
                self.flush_in_order(partition).await?;
            }
            Some(id) if self.wait_for_schema(id, partition).await? => *now_ms = (self.task.clock)(),
            Some(_) => return Ok(false),
        }
        self.dirty = true;
        Ok(true)
    }

    /// Fetches a schema, retrying until the registry responds. Returns false if the job is stopped
    /// first. Meanwhile no partition is read, and no window closes by the clock.
    async fn wait_for_schema(&mut self, id: i32, source_partition: i32) -> Result<bool, JobError> {
        let mut stop = self.task.stop.clone();
        let mut has_failed = false;
        loop {
            let (registry, known) = (&*self.task.job.config.registry, &self.task.plan.schemas);
            let fetching = async {
                if has_failed {
                    tokio::time::sleep(schemas::RETRY_INTERVAL).await;
                }
                schemas::fetch(registry, id, known).await
            };
            let failure = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => None,
                fetched = fetching => match fetched {
                    Ok(()) => break,
                    Err(reason) => Some(reason),
                },
            };
            // Flush while waiting, since the preceding records may have closed windows.
            self.flush_in_order(source_partition).await?;
            if failure.is_none() {
                return Ok(false);
            }
            self.task.pauses.set_of_combine(failure);
            self.await_commits().await?;
            has_failed = true;
        }
        if has_failed {
            self.task.pauses.set_of_combine(None);
        }
        Ok(true)
    }
}
