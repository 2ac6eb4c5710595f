//! The combine task of a job: reads what commits in the source partitions, and appends partials to
//! the internal partitions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, FuturesOrdered, StreamExt};
use streamgauge_aggregator::combine::due::Due;
use streamgauge_aggregator::combine::{Added, CombineError, Combiner, CombinerConfig};
use streamgauge_aggregator::flow::split_source;
use streamgauge_aggregator::job::Emission;
use streamgauge_aggregator::job::Job as _;
use streamgauge_aggregator::partial::PartialBatch;
use streamgauge_aggregator::plan::Plan;
use streamgauge_aggregator::version::{Duty, Gate, Scope};
use streamgauge_aggregator::watermark::least_active;
use streamgauge_process::logging;
use streamgauge_protocol::batch::BatchIter;
use streamgauge_protocol::batch::pieces::{Pieces, WHOLE_BYTES_MAX};
use streamgauge_replica::shard::derived_times::DerivedTimes;
use tokio::sync::{Notify, watch};

use super::error::JobError;
use super::spec::RESULT_INTERVAL_MS;
use super::status::{CombineStatus, JobState, RecordExample, SourceStatus, StatusCell};
use crate::config::Clock;
use crate::merge::merge_links::{MergeHandle, MergeState, states};
use crate::partitions::log::{JobLog, LogError};
use crate::remote::delegation::{Delegation, Turn};
use crate::safeguards::crashes::Activity;
use crate::source::mirrors::Mirrors;
use crate::source::rewind::{Progress, SourcePartition};
use crate::source::schemas;
use crate::source::shared_reads::{self, JobColumns, Readers};
use crate::source::source_time::{Answer, SourceTimes};
use crate::spec::{JobContext, JobSpec, begin_anew};
use crate::state::internal::{StartMark, partials_batch};
use crate::status::pauses::Pauses;

/// Reading pauses while more bytes of partials than this are unanswered.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// Reading pauses while a merge task is this many internal records behind.
const MERGE_LAG_MAX: i64 = 8192;
/// How often a job without new records flushes, to mark idle sources and to send covers without
/// rows.
const QUIET_TICK_MS: i64 = 250;
/// The longest wait for the clock.
const WAIT_MS_MAX: i64 = 1_000;
/// How many source partitions are checked for a rewind at a time.
const CHECKS_IN_FLIGHT_MAX: usize = 32;

/// Everything that a combine task is given.
pub struct CombineTask {
    pub plan: Arc<Plan>,
    pub job: JobContext,
    pub spec: Arc<JobSpec>,
    pub scope: Scope,
    /// Nothing is read or passed on while the watermark is above this; see [`Gate`].
    pub watermark_max: watch::Receiver<i64>,
    pub start: Arc<StartMark>,
    /// The logs of all source topics, by [`streamgauge_aggregator::flow::source_id`].
    pub sources: BTreeMap<i32, Arc<dyn JobLog>>,
    pub readers: Readers,
    /// The internal topic's logs, by partition.
    pub internals: Vec<Arc<dyn JobLog>>,
    pub merges: Vec<MergeHandle>,
    pub times: SourceTimes,
    /// For flows: the time that each merge task waits for.
    pub awaited: watch::Receiver<Vec<Option<i64>>>,
    /// For trees: the watermark that merge needs next. It is looked at with every tick.
    pub next_final: watch::Receiver<Option<i64>>,
    /// Jobs that read this one's results ask here for a time that its watermark is to reach.
    pub derived_times: Arc<DerivedTimes>,
    pub pauses: Arc<Pauses>,
    pub clock: Clock,
    pub status: Arc<StatusCell>,
    pub refusals: watch::Receiver<u64>,
    pub stop: watch::Receiver<bool>,
}

/// Why a combiner has ended.
enum End {
    Stopped,
    /// The combiner no longer knows what merge has. A new one asks for it.
    StartAnew(String),
    /// A source topic has more partitions than the job reads.
    Outgrown,
}

struct Running<'a> {
    task: &'a mut CombineTask,
    combiner: Combiner<Plan>,
    activity: Arc<Activity>,
    /// See `JobCluster::result_bytes_max`. It is looked up again when `settings` changes.
    result_bytes_max: Option<usize>,
    settings: watch::Receiver<u64>,
    delegation: Delegation,
    mirrors: Mirrors,
    epochs: Vec<i32>,
    /// The high watermarks of the sources when they were last looked at.
    ends: Vec<i64>,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<usize, LogError>>>,
    in_flight_bytes: usize,
    flushed_at_ms: i64,
    published_at_ms: i64,
    /// How many of the combiner's bad records the job's status has, by reason.
    bad_published: BTreeMap<Cow<'static, str>, u64>,
    /// The combiner's watermark at the last flush.
    flushed_watermark: i64,
    /// True if records were read since the last flush.
    dirty: bool,
    /// See [`Running::take_batches`].
    is_outgrown: bool,
    /// When the clock ends the next window, or when somebody is to be asked again whether it has.
    time_due_ms: Option<i64>,
}

impl CombineTask {
    /// Runs until it is told to stop. Starts anew by itself where that solves the problem.
    pub async fn run(mut self) -> Result<(), JobError> {
        let mut stop = self.stop.clone();
        let mut is_job_start = true;
        loop {
            let states = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                states = states(&self.merges) => states?,
            };
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                checked = self.check_sources(&states, is_job_start) => checked?,
            }
            is_job_start = false;
            // Refusals up to now concern the previous combiner.
            self.refusals.mark_unchanged();
            let mut running = Running::start(&mut self, states)?;
            let ended = running.run().await;
            running.drain().await;
            match ended? {
                End::Stopped => return Ok(()),
                End::Outgrown => {
                    logging::info!(topic = %self.plan.topic, "aggregation waits to read new partitions");
                    // The supervisor restarts the job with them.
                    drop(stop.wait_for(|stop| *stop).await);
                    return Ok(());
                }
                // The whole job waits for disk space, and says so.
                End::StartAnew(reason) if streamgauge_replica::space::is_refusal(&reason) => {
                    return Err(JobError::Retry(reason));
                }
                End::StartAnew(reason) => {
                    logging::info!(topic = %self.plan.topic, reason, "combining starts anew");
                }
            }
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                () = tokio::time::sleep(Duration::from_millis(100)) => {}
            }
        }
    }

    /// Fails if a source partition is older than the state. This must precede the first flush,
    /// whose covers replace the leader epochs that show it.
    fn check_sources(
        &self,
        states: &[MergeState],
        is_job_start: bool,
    ) -> BoxFuture<'_, Result<(), JobError>> {
        let (topics, mut checks) = (self.plan.source_topics(), Vec::new());
        let covers = states.iter().map(|state| state.covers.iter().copied());
        let covers = Vec::from_iter(covers.map(BTreeMap::from_iter));
        for (&source, log) in &self.sources {
            let input = split_source(source).0;
            let (Some(&topic), Some(spec)) = (topics.get(input), self.spec.inputs.get(input))
            else {
                continue;
            };
            let covers = covers.iter().filter_map(|of| of.get(&source).copied());
            let partition = SourcePartition {
                topic,
                topic_id: spec.topic.topic_id,
                source,
                log: Arc::clone(log),
                progress: Progress::new(self.start.start_offset(source), covers),
            };
            checks.push(
                partition
                    .find_rewind(&*self.job.cluster, is_job_start)
                    .boxed(),
            );
        }
        let remedy = begin_anew(&self.spec, &self.plan);
        let checks = stream::iter(checks).buffer_unordered(CHECKS_IN_FLIGHT_MAX);
        let mut checks = checks.boxed();
        Box::pin(async move {
            while let Some(rewind) = checks.next().await {
                if let Some(cause) = rewind? {
                    return Err(JobError::Permanent(format!("{cause}; {remedy}")));
                }
            }
            Ok(())
        })
    }
}

impl<'a> Running<'a> {
    fn start(task: &'a mut CombineTask, states: Vec<MergeState>) -> Result<Running<'a>, JobError> {
        let count = |logs: usize| i32::try_from(logs).unwrap_or(i32::MAX);
        let config = CombinerConfig {
            combiner_id: task.job.config.broker_id,
            // Larger batches are read in pieces, and by no remote worker.
            decompressed_bytes_max: WHOLE_BYTES_MAX,
            ..CombinerConfig::new(count(task.internals.len()), count(task.sources.len()))
        };
        let mut combiner = Combiner::new(Arc::clone(&task.plan), config);
        combiner.set_scope(task.scope.clone());
        if task.spec.gate != Gate::Open {
            combiner.report_only_by_watermark();
        }
        let reached_ms = states.iter().map(|state| state.watermark).max();
        for (index, state) in (0..).zip(states) {
            combiner
                .set_internal_state(index, state.covers, state.watermark, state.open_panes)
                .map_err(combine_error)?;
        }
        let now_ms = (task.clock)();
        let mut epochs = Vec::with_capacity(task.sources.len());
        for (&partition, source) in &task.sources {
            let start_offset = task.start.start_offset(partition);
            let leader_epoch = source.leader_epoch();
            combiner.assign_source(partition, leader_epoch, start_offset, now_ms);
            task.times
                .begin(&mut combiner, partition, reached_ms)
                .map_err(combine_error)?;
            epochs.push(leader_epoch);
        }
        let mut settings = task.job.cluster.changes();
        settings.mark_changed();
        Ok(Running {
            activity: task
                .job
                .cluster
                .crash_detector()
                .activity(&task.plan.topic, task.spec.first_producer_id),
            result_bytes_max: None,
            settings,
            delegation: Delegation::new(task.job.clone(), Arc::clone(&task.spec)),
            mirrors: Mirrors::new(&task.plan, &task.job.cluster, &task.sources),
            ends: vec![0; epochs.len()],
            task,
            combiner,
            epochs,
            in_flight: FuturesOrdered::new(),
            in_flight_bytes: 0,
            flushed_at_ms: i64::MIN,
            published_at_ms: i64::MIN,
            bad_published: BTreeMap::new(),
            flushed_watermark: i64::MIN,
            dirty: false,
            is_outgrown: false,
            time_due_ms: None,
        })
    }

    async fn run(&mut self) -> Result<End, JobError> {
        let notify = Arc::new(Notify::new());
        let mut stop = self.task.stop.clone();
        let derived_times = Arc::clone(&self.task.derived_times);
        let mut read_at_ms = i64::MIN;
        loop {
            if *stop.borrow_and_update() {
                // Send what was read, so that the next start has little to read again.
                self.flush().await?;
                return Ok(End::Stopped);
            }
            if self.is_outgrown {
                return Ok(End::Outgrown);
            }
            for source in self.task.sources.values() {
                source.wake(&notify);
            }
            if let Some(reason) = self.lost_leadership().or_else(|| self.receded_end()) {
                return Ok(End::StartAnew(reason));
            }
            let held_back = self.is_held_back();
            let progressed = !held_back && self.read_next().await?;
            let now_ms = (self.task.clock)();
            self.advance_time(now_ms)?;
            self.close_at_the_end().map_err(combine_error)?;
            if !held_back && now_ms >= self.flush_at_ms(progressed) {
                self.flush().await?;
            } else if now_ms.saturating_sub(self.published_at_ms) >= QUIET_TICK_MS {
                // The lag grows while the job is held back.
                self.publish(now_ms);
            }
            if progressed {
                read_at_ms = now_ms;
                // Let other tasks run between two chunks.
                tokio::task::yield_now().await;
            }
            let flush_at_ms = match held_back {
                true => now_ms.saturating_add(RESULT_INTERVAL_MS),
                false => self.flush_at_ms(progressed),
            };
            let grace_ends_at_ms = self
                .combiner
                .grace_ends_at_ms()
                .filter(|at_ms| *at_ms > now_ms);
            let due_ms = [self.time_due_ms, grace_ends_at_ms].into_iter().flatten();
            let wake_at_ms = due_ms.fold(flush_at_ms, i64::min);
            // Without a limit, a clock that is set back would hold up everything.
            let wait_ms = wake_at_ms.saturating_sub(now_ms).clamp(1, WAIT_MS_MAX);
            tokio::select! {
                biased;
                changed = stop.changed() => if changed.is_err() { return Ok(End::Stopped); },
                Ok(()) = self.task.refusals.changed() => {
                    return Ok(End::StartAnew("merge has refused a batch".to_owned()));
                }
                Some(answer) = self.in_flight.next() => match answer {
                    Ok(bytes) => self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes),
                    Err(error) => return Ok(End::StartAnew(format!("partials cannot be appended: {error}"))),
                },
                Some(answer) = self.task.times.next_answer() => {
                    self.take_time(answer)?;
                }
                Some(()) = self.delegation.next_answer() => {}
                () = self.mirrors.follow() => {}
                () = std::future::ready(()), if progressed => {}
                Ok(()) = self.task.awaited.changed() => {}
                () = shared_reads::more_records(&notify, read_at_ms, now_ms), if !held_back => {}
                () = derived_times.wanted.notified(), if !held_back => {}
                () = tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs())) => {}
            }
        }
    }

    /// When to flush next, if nothing else happens. `is_busy` says that there are unread records.
    fn flush_at_ms(&self, is_busy: bool) -> i64 {
        let hold_ms = match self.task.plan.emission {
            Emission::Every(interval_ms) => interval_ms.min(self.task.job.config.flush_interval_ms),
            Emission::OnClose | Emission::OnChange => self.task.job.config.flush_interval_ms,
        };
        let after_ms = match self.combiner.due() {
            _ if self.combiner.is_full() => return i64::MIN,
            Due::Result if !is_busy && self.combiner.watermark() > self.flushed_watermark => {
                return i64::MIN;
            }
            Due::Result | Due::Refinement if self.dirty => RESULT_INTERVAL_MS.min(hold_ms),
            _ if self.dirty => hold_ms,
            _ => QUIET_TICK_MS,
        };
        self.flushed_at_ms.saturating_add(after_ms)
    }

    /// Ends the windows that are over by the clock, if the job's event times allow that.
    fn advance_time(&mut self, now_ms: i64) -> Result<(), JobError> {
        self.time_due_ms = None;
        for (partition, time) in self.task.awaited.borrow_and_update().iter().enumerate() {
            self.combiner.note_awaited(partition, *time);
        }
        let wanted_ms = self.task.derived_times.wanted_ms();
        let wanted_ms = wanted_ms.map(|time| time.saturating_add(self.task.plan.result_delay_ms()));
        if let Some(wanted_ms) = wanted_ms {
            self.combiner.want_report(wanted_ms);
        }
        if !self.task.times.are_known() {
            return Ok(());
        }
        let reached_ms = self.reached_ms();
        let of_window = self.combiner.first_end().map(|end| end.saturating_sub(1));
        let mut targets = Vec::from_iter(of_window);
        targets.extend(wanted_ms);
        targets.extend(*self.task.next_final.borrow());
        targets.retain(|target| *target > reached_ms);
        if targets.is_empty() {
            return Ok(());
        }
        let (sources, times) = (&self.task.sources, &mut self.task.times);
        self.time_due_ms = times
            .advance(&mut self.combiner, sources, &targets, now_ms)
            .map_err(combine_error)?;
        let reached_ms = self.reached_ms();
        let is_reached = targets.iter().any(|target| *target <= reached_ms);
        if is_reached && self.combiner.due() == Due::Nothing {
            // Another job waits for this time. Nothing else would pass it on before the next tick.
            self.flushed_at_ms = i64::MIN;
        }
        Ok(())
    }

    /// The watermark that a flush would give merge. The combiner's own is higher if it has passed
    /// an idle partition that became active again before the flush.
    fn reached_ms(&self) -> i64 {
        let sources = self.combiner.source_watermarks().map(|(_, state)| state);
        let least_ms = least_active(sources).unwrap_or(i64::MAX);
        least_ms.min(self.combiner.watermark())
    }

    /// A version that ends at offsets reports all its windows once it is there.
    fn close_at_the_end(&mut self) -> Result<(), CombineError> {
        let (combiner, mut sources) = (&mut self.combiner, self.task.sources.keys());
        if let Some(close_ms) = self
            .task
            .spec
            .version
            .end
            .as_ref()
            .and_then(|cut| cut.close_ms)
            && sources
                .clone()
                .all(|source| combiner.next_offset(*source) >= Some(combiner.end_offset(*source)))
        {
            sources.try_for_each(|source| combiner.advance_watermark(*source, close_ms))?;
        }
        Ok(())
    }

    fn is_at_gate(&self) -> bool {
        self.combiner.watermark() > *self.task.watermark_max.borrow()
    }

    fn take_time(&mut self, answer: Answer) -> Result<(), JobError> {
        let now_ms = (self.task.clock)();
        let times = &mut self.task.times;
        times
            .take(answer, &mut self.combiner, now_ms)
            .map_err(combine_error)?;
        let refusal = times.refusal();
        self.task.status.update(|job| {
            if job.state == JobState::Running {
                job.reason = refusal;
            }
        });
        Ok(())
    }

    /// Waits until everything sent is answered, whatever the answers are. Otherwise a late append
    /// could surprise the next combiner.
    async fn drain(&mut self) {
        while self.in_flight.next().await.is_some() {}
    }

    fn lost_leadership(&self) -> Option<String> {
        let mut sources = self.task.sources.iter().zip(&self.epochs);
        sources.find_map(|((partition, source), epoch)| {
            let now = source.leader_epoch();
            (now != *epoch).then(|| {
                format!("source partition {partition} is in leader epoch {now} after {epoch}")
            })
        })
    }

    /// A partition that was restored while the job ran may come back in the same leader epoch.
    fn receded_end(&mut self) -> Option<String> {
        let mut sources = self.task.sources.iter().zip(&mut self.ends);
        sources.find_map(|((partition, source), end)| {
            let before = std::mem::replace(end, source.high_watermark());
            (*end < before)
                .then(|| format!("source partition {partition} ends at {end} after {before}"))
        })
    }

    /// True while the internal logs or the merge tasks cannot take more.
    fn is_held_back(&self) -> bool {
        let lags = self
            .task
            .internals
            .iter()
            .zip(&self.task.merges)
            .any(|(log, merge)| {
                let applied = merge.applied.load(Ordering::Acquire);
                log.high_watermark().saturating_sub(applied) > MERGE_LAG_MAX
            });
        lags || self.is_at_gate() || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
    }

    /// Reads a chunk of the partition with the lowest watermark. Returns false if all partitions
    /// have been read to their ends.
    async fn read_next(&mut self) -> Result<bool, JobError> {
        let now_ms = (self.task.clock)();
        let lagging = self.mirrors.update(&mut self.combiner, now_ms);
        self.task.pauses.set_of_link(lagging);
        let mut available = Vec::new();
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
            } else if next_offset < source.high_watermark() || !source.is_serving() {
                // Records may wait behind an open transaction, or in a producer until there is a
                // leader. The rows of a table hold back nothing until they can be read.
                if !self.is_table(partition) {
                    self.combiner.has_unread(partition).map_err(combine_error)?;
                }
            } else if self.task.times.may_be_idle(partition) {
                self.combiner
                    .caught_up(partition, now_ms)
                    .map_err(combine_error)?;
            }
        }
        self.task
            .times
            .note_unread(&mut self.combiner, &available, now_ms)
            .map_err(combine_error)?;
        if self.task.spec.duty != Duty::Finish {
            self.delegation
                .ask(
                    &mut self.combiner,
                    &self.task.sources,
                    &self.task.times,
                    now_ms,
                )
                .map_err(combine_error)?;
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
                // A record with an unknown schema is read here; see `has_doubtful_dead_letters`.
                self.task.plan.schemas.forget_unknown();
                self.delegation
                    .add(broker, &mut self.combiner, now_ms)
                    .map_err(combine_error)?;
                return Ok(true);
            }
        }
        let end_offset = self
            .task
            .sources
            .get(&partition)
            .map(|source| source.high_watermark());
        self.read_from(partition, now_ms).await?;
        // A busy table would otherwise hold back the time in every flush that its records cause.
        if self.is_table(partition) && self.combiner.next_offset(partition) >= end_offset {
            self.combiner
                .caught_up(partition, now_ms)
                .map_err(combine_error)?;
        }
        Ok(true)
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
        let offset = self.combiner.next_offset(partition).unwrap_or(0);
        let read = self.task.readers.read(&*source, partition, offset, now_ms);
        let (chunk, decoded) = match read.await {
            Ok(read) => read,
            Err(LogError::OutOfRange { start_offset, .. }) if start_offset > offset => {
                let (input, index) = split_source(partition);
                let source = self.task.plan.source_topics().get(input).copied();
                logging::warn!(
                    topic = %self.task.plan.topic, source, partition = index, offset, start_offset,
                    "records were deleted from the source before they were read"
                );
                self.dirty = true;
                return self
                    .combiner
                    .skip_to(partition, start_offset)
                    .map_err(combine_error);
            }
            Err(error) => return Err(JobError::retry("the source cannot be read", error)),
        };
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

    async fn add_batch(
        &mut self,
        partition: i32,
        batch: &Bytes,
        now_ms: i64,
    ) -> Result<bool, JobError> {
        let add = |combiner: &mut Combiner<Plan>| combiner.add_batch(partition, batch, now_ms);
        match self.add(partition, add) {
            Err(error) if error.is_too_large() => {}
            added => return added.map_err(combine_error),
        }
        // The pieces are dropped before a flush, which can wait for as long as merge does.
        let unreadable = |error: &dyn std::fmt::Display| {
            JobError::Retry(format!("source partition {partition}: {error}"))
        };
        let pieces = Pieces::open_waiting(batch).await;
        let pieces = pieces.map_err(|error| unreadable(&error))?;
        let held_bytes = pieces.reserved_bytes();
        for piece in pieces {
            let piece = piece.map_err(|error| unreadable(&error))?;
            let copies = self
                .task
                .plan
                .reserve_for_copies(partition, &piece, held_bytes);
            let _copies = copies.map_err(|error| unreadable(&error))?;
            let add = |combiner: &mut Combiner<Plan>| combiner.add_piece(partition, &piece, now_ms);
            if !self.add(partition, add).map_err(combine_error)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds records of a partition to the combiner. Returns false if it stopped before the end.
    fn add(
        &mut self,
        partition: i32,
        add: impl FnOnce(&mut Combiner<Plan>) -> Result<Added, CombineError>,
    ) -> Result<bool, CombineError> {
        let offset = self.combiner.next_offset(partition).unwrap_or(0);
        let added = self
            .activity
            .during("combine", partition, offset, || add(&mut self.combiner));
        Ok(added?.complete)
    }

    /// Does what the combiner has stopped for. Returns false if the job is stopped first.
    async fn unblock(&mut self, partition: i32, now_ms: &mut i64) -> Result<bool, JobError> {
        match self.combiner.missing_schema() {
            None if self.is_at_gate() => return Ok(false),
            None => self.flush_in_order(partition).await?,
            Some(id) if self.wait_for_schema(id, partition).await? => *now_ms = (self.task.clock)(),
            Some(_) => return Ok(false),
        }
        self.dirty = true;
        Ok(true)
    }

    /// Asks for a schema until the registry answers. Returns false if the job is stopped first. No
    /// partition is read meanwhile, and the clock ends no window.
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
            // The records before this one may have ended windows.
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

    /// True if the current chunk has dead letters that may be readable after a crash, because the
    /// registry may know their ids by then.
    fn has_doubtful_dead_letters(&self) -> bool {
        let plan = &self.task.plan;
        plan.dead_letter_topic.is_some() && plan.schemas.has_unknown()
    }

    /// Flushes, and lets doubtful dead letters commit before the other internal partitions cover
    /// their offsets. After a crash, such a record could otherwise be neither counted nor kept.
    async fn flush_in_order(&mut self, source_partition: i32) -> Result<(), JobError> {
        if self.has_doubtful_dead_letters() && !self.is_at_gate() {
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

    async fn await_commits(&mut self) -> Result<(), JobError> {
        while let Some(answer) = self.in_flight.next().await {
            answer.map_err(|error| JobError::retry("partials cannot be appended", error))?;
        }
        self.in_flight_bytes = 0;
        Ok(())
    }

    /// Sends everything pending, one batch to each internal partition.
    async fn flush(&mut self) -> Result<(), JobError> {
        let now_ms = (self.task.clock)();
        if self.is_at_gate() {
            self.publish(now_ms);
            return Ok(());
        }
        for batch in self.take_batches(now_ms).await {
            self.append(&batch, now_ms)?;
        }
        self.flushed_at_ms = now_ms;
        self.flushed_watermark = self.combiner.watermark();
        self.dirty = false;
        self.publish(now_ms);
        Ok(())
    }

    /// Takes the pending batches out of the combiner. Drops them, and all later ones, if a source
    /// topic has grown: their watermark and their reports by the clock would pass the records of
    /// the new partitions. The next combiner reads again what they covered.
    ///
    /// The metadata is checked after the records were read. So it has every partition that their
    /// producers knew of.
    async fn take_batches(&mut self, now_ms: i64) -> Vec<PartialBatch> {
        let batches = self.combiner.flush(now_ms);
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
        let batch = partials_batch(&partials.records, epoch, self.result_bytes_max, now_ms)?;
        let bytes = batch.len();
        let answer = log.append(batch);
        self.in_flight_bytes += bytes;
        self.in_flight
            .push_back(Box::pin(async move { answer.await.map(|_| bytes) }));
        Ok(())
    }

    fn publish(&mut self, now_ms: i64) {
        self.published_at_ms = now_ms;
        self.task.readers.expire(now_ms);
        self.publish_bad_records();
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
        self.task.status.note_observed(&self.task.plan, counters);
    }

    /// Adds the combiner's new bad records to those of the job. A new combiner counts from 0, but
    /// the job's status goes on.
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

fn combine_error(error: CombineError) -> JobError {
    JobError::Retry(error.to_string())
}
