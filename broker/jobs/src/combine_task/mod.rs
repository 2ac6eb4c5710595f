//! A job's combine task: reads committed records from the source partitions, and appends partial
//! aggregates to the internal partitions.

mod ahead;
mod backpressure;
mod floor;
mod history;
mod lookups;
mod lost_groups;
mod pacing;
mod producers;
mod progress;
mod read_ahead;
mod reading;
mod revisions;
mod sending;
mod store_wait;
mod time;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, FuturesOrdered, StreamExt};
use streamgauge_aggregates::emission::Emission;
use streamgauge_catalog::version::{Gate, Scope};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::{clock, logging};
use streamgauge_protocol::batch::pieces::WHOLE_BYTES_MAX;
use streamgauge_replica::shard::derived_times::DerivedTimes;
use streamgauge_stream::combine::due::Due;
use streamgauge_stream::combine::{CombineError, Combiner, CombinerConfig};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::config::Clock;
use crate::error::JobError;
use crate::merge::merge_links::{MergeHandle, MergeState, states};
use crate::partitions::log::{JobLog, LogError, Outage};
use crate::remote::delegation::Delegation;
use crate::safeguards::crashes::Activity;
use crate::source::losses::Losses;
use crate::source::mirrors::Mirrors;
use crate::source::rewind::{Progress, SourcePartition};
use crate::source::shared_reads::{self, Readers};
use crate::source::source_time::SourceTimes;
use crate::spec::{JobContext, JobSpec, RESULT_INTERVAL_MS, begin_anew};
use crate::state::internal::StartMark;
use crate::status::StatusCell;
use crate::status::pauses::Pauses;

/// Reading pauses while this many bytes of appended partials are unacknowledged.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// The batch size limit for jobs that emit more than once a second. It is smaller than usual,
/// because merge emits no results while it applies a batch of partials.
const PACED_PENDING_BYTES_MAX: usize = 1 << 20;
/// During a backlog, a table's rows are held back only while its state has room to double and to
/// grow by at least this much.
const HEADROOM_BYTES: usize = 64 << 20;
const HEADROOM_GROUPS: usize = 1_000_000;
/// The flush interval of a job without new records, unless its next deadline is known.
const QUIET_TICK_MS: i64 = 250;
/// The maximum time that the task sleeps at once.
const WAIT_MS_MAX: i64 = 1_000;
/// How many source partitions are checked for a rewind at a time.
const CHECKS_IN_FLIGHT_MAX: usize = 32;

/// The inputs and dependencies of a combine task.
pub struct CombineTask {
    pub plan: Arc<Plan>,
    pub job: JobContext,
    pub spec: Arc<JobSpec>,
    pub scope: Scope,
    /// The task neither reads nor flushes while its watermark exceeds this; see [`Gate`].
    pub watermark_max: watch::Receiver<i64>,
    pub start: Arc<StartMark>,
    /// The logs of all source topics, by [`streamgauge_physical_plan::events::source_id`].
    pub sources: BTreeMap<i32, Arc<dyn JobLog>>,
    pub readers: Readers,
    /// The logs of the first stage, by internal partition.
    pub internals: Vec<Arc<dyn JobLog>>,
    pub merges: Vec<MergeHandle>,
    /// The logs and tasks of the later stages.
    pub later: Vec<(Arc<dyn JobLog>, MergeHandle)>,
    pub times: SourceTimes,
    /// For flows: the event time that each merge task is waiting for.
    pub awaited: watch::Receiver<Vec<Option<i64>>>,
    /// For operator trees: the next watermark that each merge task needs. Polled on every tick.
    pub next_final: watch::Receiver<Vec<Option<i64>>>,
    /// Receives requests from downstream jobs to advance this job's watermark to a given time.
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
    /// The combiner may be out of sync with merge. A new one starts from merge's state.
    StartAnew(String),
    /// A source topic has more partitions than the job reads.
    Outgrown,
}

struct Running<'a> {
    task: &'a mut CombineTask,
    combiner: Combiner,
    activity: Arc<Activity>,
    /// See `JobCluster::result_bytes_max`. It is looked up again when `settings` changes.
    result_bytes_max: Option<usize>,
    settings: watch::Receiver<u64>,
    delegation: Delegation,
    ahead: ahead::ReadAhead,
    mirrors: Mirrors,
    pacing: pacing::Pacing,
    producers: &'a mut producers::Producers,
    /// Whether several partitions may be read in one block. False if a table, a mirror or an
    /// earlier version requires choosing the partition again after each chunk.
    reads_blocks: bool,
    losses: Losses,
    /// Set if the job has broadcast joins.
    lookups: Option<lookups::Lookups>,
    epochs: Vec<i32>,
    /// The high watermarks of the source partitions at the last check.
    ends: Vec<i64>,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<usize, LogError>>>,
    in_flight_bytes: usize,
    /// The number of batches that were sent to the internal partitions.
    appended: i64,
    started_at: Instant,
    /// [`clock::jumps`] at the start. Another clock jump invalidates the combiner's timeouts.
    jumps: u64,
    flushed_at_ms: i64,
    published_at_ms: i64,
    /// The number of bad records already published to the job's status, by reason.
    bad_published: BTreeMap<Cow<'static, str>, u64>,
    /// The combiner's watermark at the last flush.
    flushed_watermark: i64,
    /// True if records were read since the last flush.
    dirty: bool,
    /// True once a source topic has gained partitions; see [`Running::take_batches`].
    is_outgrown: bool,
    /// True if an earlier combiner has sent records.
    is_resumed: bool,
    is_scanning_times: bool,
    store_wait: Option<store_wait::StoreWait>,
    /// When the next window closes by the clock, or the next request for a source's time is due.
    time_due_ms: Option<i64>,
}

impl CombineTask {
    /// Runs until it is stopped. Restarts the combiner after errors that a restart fixes.
    pub async fn run(mut self) -> Result<(), JobError> {
        let mut stop = self.stop.clone();
        let mut is_job_start = true;
        let mut producers = producers::Producers::new(&self);
        let expects_values = lost_groups::expects_values(&self.plan, &*self.job.cluster);
        self.status
            .blind_spots(|it| it.expects_values = Some(expects_values));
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
            // Ignore batches that merge has refused so far: the previous combiner sent them.
            self.refusals.mark_unchanged();
            let tables = Vec::from_iter(states.iter().flat_map(|state| state.tables.clone()));
            let mut running = Running::start(&mut self, &mut producers, states)?;
            running.restore_tables(&tables).await?;
            let ended = running.run().await;
            running.drain().await;
            match ended? {
                End::Stopped => return Ok(()),
                End::Outgrown => {
                    logging::info!(topic = %self.plan.topic, "aggregation waits to read new partitions");
                    // Wait for the supervisor to restart the job with the new partitions.
                    drop(stop.wait_for(|stop| *stop).await);
                    return Ok(());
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

    fn losses(&self, states: &[MergeState], now_ms: i64) -> Losses {
        let offset_ranges = states.iter().flat_map(|state| &state.offset_ranges);
        let begun = BTreeSet::from_iter(offset_ranges.map(|(source, _)| *source));
        let new = self.sources.keys().filter(|source| !begun.contains(source));
        let stored = states.iter().flat_map(|state| &state.current_at_ms);
        Losses::new(
            &self.job.cluster,
            &self.plan,
            self.spec.inputs.iter().map(|input| input.topic.topic_id),
            self.scope.history_to.clone(),
            stored.copied().chain(new.map(|source| (*source, now_ms))),
        )
    }

    /// Fails if a source partition was rewound to before the job's state. This must precede the
    /// first flush, whose offset ranges overwrite the leader epochs that reveal a rewind. At a
    /// job's start, it also waits for the local replicas of tables to catch up, since a lagging
    /// replica would look like a shorter table.
    fn check_sources(
        &self,
        states: &[MergeState],
        is_job_start: bool,
    ) -> BoxFuture<'_, Result<(), JobError>> {
        let (topics, mut checks) = (self.plan.source_topics(), Vec::new());
        let offset_ranges = states
            .iter()
            .map(|state| state.offset_ranges.iter().copied());
        let offset_ranges = Vec::from_iter(offset_ranges.map(BTreeMap::from_iter));
        for (&source, log) in &self.sources {
            let input = split_source(source).0;
            let (Some(&topic), Some(spec)) = (topics.get(input), self.spec.inputs.get(input))
            else {
                continue;
            };
            let offset_ranges = offset_ranges
                .iter()
                .filter_map(|of| of.get(&source).copied());
            let partition = SourcePartition {
                topic,
                topic_id: spec.topic.topic_id,
                source,
                log: Arc::clone(log),
                progress: Progress::new(self.start.start_offset(source), offset_ranges),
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
        let is_awaited = |source: &i32| is_job_start && self.plan.lookup_depth(*source) > 0;
        let tables = self.sources.iter().filter(|(source, _)| is_awaited(source));
        let tables = Vec::from_iter(tables.map(|(_, log)| log.catch_up()));
        Box::pin(async move {
            for table in tables {
                table.await?;
            }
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
    fn start(
        task: &'a mut CombineTask,
        producers: &'a mut producers::Producers,
        states: Vec<MergeState>,
    ) -> Result<Running<'a>, JobError> {
        let count = |logs: usize| i32::try_from(logs).unwrap_or(i32::MAX);
        let usual = CombinerConfig::new(count(task.internals.len()), count(task.sources.len()));
        let config = CombinerConfig {
            combiner_id: task.job.config.broker_id,
            // Larger batches are decompressed in pieces, and never by a remote worker.
            decompressed_bytes_max: WHOLE_BYTES_MAX,
            pending_bytes_max: match task.plan.emission {
                Emission::Every(..1_000) => PACED_PENDING_BYTES_MAX,
                _ => usual.pending_bytes_max,
            },
            empty_range_interval_ms: WAIT_MS_MAX - WAIT_MS_MAX / pacing::PHASES,
            ..usual
        };
        let mut combiner = Combiner::new(Arc::clone(&task.plan), config);
        combiner.set_scope(task.scope.clone());
        if task.spec.gate != Gate::Open {
            combiner.report_only_by_watermark();
        }
        let (jumps, now_ms) = (clock::jumps(), (task.clock)());
        combiner.track_losses(now_ms);
        let losses = task.losses(&states, now_ms);
        // Estimate when the job last ran. The reported time of alert rules follows the clock unless
        // their records are old, so the time of the last batch is used too.
        let last_ms = (states.iter().map(|it| it.reported_to.max(it.batch_at_ms))).max();
        let ran_at_ms = &mut producers.recovery.ran_at_ms;
        *ran_at_ms = ran_at_ms.or(last_ms.filter(|it| *it > 0));
        let reached_ms = states.iter().map(|state| state.watermark).max();
        let mut offset_ranges = states.iter().flat_map(|state| &state.offset_ranges);
        let is_resumed = offset_ranges
            .any(|(at, offset_range)| offset_range.to_offset > task.start.start_offset(*at));
        let newest = producers::newest_of_all(&states);
        let furthest = Vec::from_iter(states.iter().flat_map(|it| it.newest_by_source.clone()));
        for (index, state) in (0..).zip(states) {
            combiner.restore_floor(state.floor.unwrap_or(i64::MIN));
            combiner
                .set_internal_state(
                    index,
                    state.offset_ranges,
                    state.watermark,
                    state.open_panes,
                )
                .map_err(combine_error)?;
        }
        let mut epochs = Vec::with_capacity(task.sources.len());
        for (&partition, source) in &task.sources {
            let start_offset = task.start.start_offset(partition);
            let leader_epoch = source.leader_epoch();
            combiner.assign_source(partition, leader_epoch, start_offset, now_ms);
            task.times
                .begin(&mut combiner, partition, reached_ms)
                .map_err(combine_error)?;
            combiner.set_history(partition, task.start.stored_to(partition));
            epochs.push(leader_epoch);
        }
        producers.resume(task, &mut combiner, &newest);
        revisions::mark(task, &mut combiner, &furthest);
        let mut settings = task.job.cluster.changes();
        settings.mark_changed();
        task.pauses.set_of_store(None);
        let mirrors = Mirrors::new(&task.plan, &task.job.cluster, &task.sources);
        let is_looked_up = |it: &i32| task.plan.is_table(*it) || task.plan.lookup_depth(*it) > 0;
        let has_tables = task.sources.keys().any(is_looked_up);
        Ok(Running {
            pacing: pacing::Pacing::new(task, &combiner, !mirrors.is_empty(), now_ms),
            reads_blocks: !has_tables && mirrors.is_empty() && task.spec.gate == Gate::Open,
            activity: task
                .job
                .cluster
                .crash_detector()
                .activity(&task.plan.topic, task.spec.first_producer_id),
            result_bytes_max: None,
            settings,
            delegation: Delegation::new(task.job.clone(), Arc::clone(&task.spec)),
            ahead: ahead::ReadAhead::default(),
            mirrors,
            losses,
            lookups: None,
            ends: vec![0; epochs.len()],
            task,
            producers,
            combiner,
            epochs,
            in_flight: FuturesOrdered::new(),
            in_flight_bytes: 0,
            appended: 0,
            started_at: Instant::now(),
            jumps,
            flushed_at_ms: i64::MIN,
            published_at_ms: i64::MIN,
            bad_published: BTreeMap::new(),
            flushed_watermark: i64::MIN,
            dirty: false,
            is_outgrown: false,
            is_resumed,
            is_scanning_times: false,
            store_wait: None,
            time_due_ms: None,
        })
    }

    async fn run(&mut self) -> Result<End, JobError> {
        let (notify, woken) = (Arc::new(Notify::new()), self.pacing.woken());
        let mut stop = self.task.stop.clone();
        let derived_times = Arc::clone(&self.task.derived_times);
        let mut read_at_ms = i64::MIN;
        if self.is_resumed && !self.scan_times_if_needed().await? {
            return Ok(End::Stopped);
        }
        loop {
            if *stop.borrow_and_update() {
                // Send what was read, so that the next start has little to read again.
                self.combiner.send_all_ranges();
                self.losses.store_next();
                self.flush().await?;
                return Ok(End::Stopped);
            }
            if self.is_outgrown {
                return Ok(End::Outgrown);
            }
            if !self.pacing.is_asleep {
                self.task.sources.values().for_each(|it| it.wake(&notify));
            }
            if let Some(reason) = self.lost_leadership().or_else(|| self.receded_end()) {
                return Ok(End::StartAnew(reason));
            }
            let held_back = self.is_held_back();
            let progressed = !held_back && self.read_next().await?;
            let now_ms = (self.task.clock)();
            if clock::jumps() != self.jumps {
                return Ok(End::StartAnew("the clock has jumped".to_owned()));
            }
            self.advance_time(now_ms)?;
            self.close_at_the_end().map_err(combine_error)?;
            if !held_back && now_ms >= self.flush_at_ms(progressed) {
                self.note_lag();
                self.flush().await?;
            } else if now_ms.saturating_sub(self.published_at_ms) >= QUIET_TICK_MS {
                // Publish the status even without a flush, since the lag grows under backpressure.
                self.publish(now_ms);
            }
            if progressed {
                read_at_ms = now_ms;
                // Let other tasks run between two chunks.
                tokio::task::yield_now().await;
            }
            if !progressed && self.pace(held_back, now_ms) {
                continue;
            }
            let is_asleep = self.pacing.is_asleep;
            let flush_at_ms = match held_back {
                true => now_ms.saturating_add(RESULT_INTERVAL_MS),
                false => self.flush_at_ms(progressed),
            };
            let grace_ends_at_ms = self
                .combiner
                .grace_ends_at_ms()
                .filter(|at_ms| *at_ms > now_ms && !is_asleep);
            let lookups = self.lookups.as_ref().filter(|_| !held_back);
            let due_ms = [
                self.time_due_ms,
                grace_ends_at_ms,
                Some(self.pacing.closes_at_ms).filter(|it| *it > now_ms),
                lookups.and_then(|it| it.due_ms),
            ];
            let wake_at_ms = due_ms.into_iter().flatten().fold(flush_at_ms, i64::min);
            // Cap the wait, so that a clock that is set back cannot stall the task.
            let wait_ms = wake_at_ms.saturating_sub(now_ms).clamp(1, WAIT_MS_MAX);
            tokio::select! {
                biased;
                changed = stop.changed() => if changed.is_err() { return Ok(End::Stopped); },
                Ok(()) = self.task.refusals.changed() => {
                    return Ok(End::StartAnew("merge has refused a batch".to_owned()));
                }
                Some(answer) = self.in_flight.next() => match answer {
                    Ok(bytes) => self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes),
                    // Fail the whole job, which then waits for disk space and reports that.
                    Err(error) if error.outage() == Some(Outage::DiskSpace) => {
                        return Err(JobError::retry("partials cannot be appended", error));
                    }
                    Err(error) => return Ok(End::StartAnew(format!("partials cannot be appended: {error}"))),
                },
                Some(answer) = self.task.times.next_answer() => {
                    self.take_time(answer)?;
                }
                Some(()) = self.delegation.next_answer() => {}
                () = self.mirrors.follow() => {}
                () = std::future::ready(()), if progressed => {}
                Ok(()) = self.task.awaited.changed() => {}
                () = shared_reads::more_records(&notify, read_at_ms, now_ms), if !held_back && !is_asleep => {}
                () = woken.notified(), if is_asleep => {}
                () = derived_times.wanted.notified(), if !held_back => {}
                () = tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs())) => {}
            }
        }
    }

    /// The time of the next flush, if nothing changes. `is_busy` means that records are unread.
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
            _ => return self.tick_at_ms(),
        };
        self.flushed_at_ms
            .saturating_add(after_ms)
            .min(self.tick_at_ms())
    }

    /// Passes the source lag to the combiner, so that a table's rows can be held back during a
    /// backlog. Call this before a flush after which reading continues.
    fn note_lag(&mut self) {
        if !self.task.plan.holds_back_backlogs() || self.may_reach_limit() {
            return;
        }
        let lags = self.task.sources.iter().map(|(partition, source)| {
            let end = self.combiner.end_offset(*partition);
            let end = source.stable_offset().min(end);
            let next = self.combiner.next_offset(*partition).unwrap_or(end);
            end.saturating_sub(next).max(0).unsigned_abs()
        });
        let lag = lags.fold(0, u64::saturating_add);
        self.combiner.note_lag(lag);
    }

    /// True if merge could reach a state limit before the batch that releases held rows arrives.
    fn may_reach_limit(&self) -> bool {
        let (groups, bytes) = self.task.status.update(|status| {
            status.merges.values().fold((0, 0), |(groups, bytes), it| {
                (it.groups.max(groups), it.state_bytes.max(bytes))
            })
        });
        let is_near = |used: usize, limit: Option<usize>, headroom: usize| {
            limit.is_some_and(|limit| used.saturating_add(used.max(headroom)) > limit)
        };
        let limits = self.limits();
        is_near(groups, limits.groups, HEADROOM_GROUPS)
            || is_near(bytes, limits.state_bytes, HEADROOM_BYTES)
    }

    fn is_at_gate(&self) -> bool {
        self.combiner.watermark() > *self.task.watermark_max.borrow()
    }

    /// Waits for all in-flight appends, ignoring errors, so that none of them completes after the
    /// next combiner has started.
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

    /// Returns a reason to restart if a source's high watermark has decreased. A partition that is
    /// restored while the job runs may keep its leader epoch, so the epoch does not show this.
    fn receded_end(&mut self) -> Option<String> {
        let mut sources = self.task.sources.iter().zip(&mut self.ends);
        sources.find_map(|((partition, source), end)| {
            let before = std::mem::replace(end, source.high_watermark());
            (*end < before)
                .then(|| format!("source partition {partition} ends at {end} after {before}"))
        })
    }

    /// True while reading must pause: merge lags, the gate is reached, or appends are backed up.
    fn is_held_back(&self) -> bool {
        let lags = self.task.is_merge_behind();
        lags || self.is_at_gate() || self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
    }
}

fn combine_error(error: CombineError) -> JobError {
    JobError::Retry(error.to_string())
}
