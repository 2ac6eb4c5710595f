//! Waits until a job version has completed its handover phase, and reports that to the controller.
//! The engine's `version/mod.rs` explains phases and steps.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use streamgauge_aggregates::watermark::{UNORDERED, WATERMARK_MIN};
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_catalog::catalogue;
use streamgauge_catalog::version::{
    Begin, Cut, Gate, HandoverPhase, Offsets, Position, Scope, Standing, Step, cut, flow_reach_ms,
};
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_replica::topics::aggregation_topic;
use tokio::sync::watch;
use tokio::time::Instant;

use super::clear::replace_rows;
use super::copies::Copies;
use super::gaps;
use super::sweep::{newest_stale_ms, replace_windows};
use crate::error::JobError;
use crate::merge::merge_links::{MergeHandle, MergeLinks, MergeState, written_states};
use crate::merge::opening::later_stages;
use crate::spec::{JobContext, JobSpec, TimeSpec};
use crate::state::internal::StartMark;
use crate::status::{JobState, JobStatus};

const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const STEP_RETRY: Duration = Duration::from_millis(500);
const LAST_STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// A reset stops waiting for earlier versions that report no progress for this long.
const EARLIER_PATIENCE: Duration = Duration::from_secs(10);

/// A reset waits at most this long, plus the idle timeout, to replace the newest results.
const REPLACING_PATIENCE: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The task that completes the handover phase of one version.
pub struct HandoverTask {
    pub job: JobContext,
    pub spec: Arc<JobSpec>,
    pub start: Arc<StartMark>,
    pub scope: Scope,
    pub merges: Vec<MergeHandle>,
    pub links: MergeLinks,
    /// The highest watermark that combine may send to merge.
    pub watermark_max: watch::Sender<i64>,
}

impl HandoverTask {
    /// Runs until it is stopped, which happens once the controller has committed the step.
    pub async fn run(self, mut stop: watch::Receiver<bool>) -> Result<(), JobError> {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            failed = self.report() => failed?,
            failed = self.keep_copies_current() => failed?,
            () = self.gaps().keep_stored() => {}
        }
        // Store the gaps, so that a paused job shows its losses. On failure, its next start does.
        drop(tokio::time::timeout(LAST_STORE_TIMEOUT, self.gaps().store()).await);
        Ok(())
    }

    /// Repeats revisions in the partitions that have a copy of a window; see `copies.rs`. Returns
    /// only after an error. A reset in progress writes the copies itself, and an ending version
    /// updates them as part of its step.
    async fn keep_copies_current(&self) -> Result<(), JobError> {
        if !self.spec.version.is_replacing_results()
            && self.spec.phase != HandoverPhase::End
            && let Some(mut copies) = Copies::open(&self.job, &self.spec)?
        {
            copies.keep_current().await?;
        }
        std::future::pending().await
    }

    fn gaps(&self) -> gaps::Gaps<'_> {
        gaps::Gaps {
            job: &self.job,
            spec: &self.spec,
            start: &self.start,
            status: &self.links.status,
        }
    }

    async fn report(&self) -> Result<(), JobError> {
        let (spec, step) = (&self.spec, self.step().await?);
        loop {
            let cluster = &*self.job.cluster;
            let taking = async {
                // Store the gaps first: the version's ledgers are deleted with its internal topic.
                self.gaps().store().await?;
                let step = step.clone();
                cluster
                    .step(spec.derived.topic_id, &spec.version, step)
                    .await
            };
            if let Err(reason) = taking.await {
                let reason = format!(
                    "the controller does not take the next step between versions: {reason}"
                );
                self.links
                    .status
                    .update(|status| status.reason = Some(reason));
            }
            tokio::time::sleep(STEP_RETRY).await;
        }
    }

    async fn step(&self) -> Result<Step, JobError> {
        let end = self.spec.version.end.as_ref();
        let last_result_ms = self.scope.last_end_ms.saturating_sub(1);
        match &self.spec.phase {
            HandoverPhase::CatchUp if self.spec.version.has_caught_up() => {
                self.read_to_ends().await?;
                if !self.spec.version.clears_topic() {
                    self.reach_stale_results().await?;
                }
                return Ok(Step::Offsets(Offsets::default()));
            }
            HandoverPhase::CatchUp if self.spec.version.clears_topic() => {
                let states = self.read_to_ends().await?;
                let newest_ms = states.iter().filter_map(|it| it.newest_ms).max();
                if let Some(newest_ms) = newest_ms.filter(|_| self.job.plan.waits_for_event_time())
                {
                    self.reach_soon(newest_ms).await?;
                }
            }
            HandoverPhase::CatchUp if self.spec.version.is_staging() => {
                drop(self.read_to_ends().await?)
            }
            HandoverPhase::CatchUp if self.spec.gate == Gate::Open => {
                self.read_to_ends().await?;
                if self.reach_stale_results().await? && self.newest_stale_ms().await?.is_some() {
                    return Ok(Step::Offsets(Offsets::default()));
                }
            }
            // A copy of staged results that has begun must be completed. Otherwise a deposed leader
            // could continue it after the next version's copy.
            HandoverPhase::End if self.is_copying() => self.replace().await?,
            HandoverPhase::Wait if self.spec.version.is_sweeping() => self.replace().await?,
            HandoverPhase::Run | HandoverPhase::Wait => std::future::pending().await,
            HandoverPhase::NameCut(next) => {
                return Ok(Step::Cut(self.cut(next, &self.states(|_| true).await?)));
            }
            HandoverPhase::NameOffsets => {
                return Ok(Step::Offsets(self.offsets(&self.states(|_| true).await?)));
            }
            HandoverPhase::Pass => {
                // If a group's results share one key, wait for all, so that none follows the next
                // version's.
                let next = end.filter(|_| !self.job.plan.keeps_latest_only());
                let time_ms = next.map_or(last_result_ms, |cut| {
                    cut.first_result_ms.min(last_result_ms)
                });
                self.reach(time_ms, |_| true).await?;
            }
            HandoverPhase::Close => {
                let plan = &self.job.plan;
                let closed_at = last_result_ms.saturating_add(plan.allowed_lateness_ms);
                // A join still accepts records that are behind the watermark by a part of its
                // interval.
                let delay_ms = plan.result_delay_ms().saturating_add(flow_reach_ms(plan));
                let is_closed = |watermark: i64| {
                    let has_dried_up = end.is_some_and(|cut| cut.is_new_stream)
                        && self.links.status.read().is_quiet();
                    has_dried_up || watermark.saturating_sub(delay_ms) >= closed_at
                };
                self.reach(closed_at, is_closed).await?;
            }
            HandoverPhase::Finish => {
                let close_ms = end.and_then(|cut| cut.close_ms);
                self.states(|state| close_ms <= Some(state.watermark))
                    .await?;
            }
            HandoverPhase::End => {
                self.states(|_| true).await?;
                if let Some(mut copies) = Copies::open(&self.job, &self.spec)? {
                    copies.update().await?;
                }
            }
            HandoverPhase::CatchUp => self.catch_up().await,
        }
        Ok(Step::Done)
    }

    /// True once the results in the staging topic are to replace the earlier ones.
    fn is_copying(&self) -> bool {
        self.spec.staging.is_some() && self.spec.version.is_sweeping()
    }

    /// Leaves only this version's results in the derived topic.
    async fn replace(&self) -> Result<(), JobError> {
        let (job, spec) = (&self.job, &*self.spec);
        self.states(|_| true).await?;
        match spec.staging.filter(|_| spec.version.clears_topic()) {
            Some(staging) => replace_rows(job, spec, staging).await,
            None => replace_windows(job, spec, self.start.replaced).await,
        }
    }

    async fn newest_stale_ms(&self) -> Result<Option<i64>, JobError> {
        newest_stale_ms(&self.job, &self.spec, self.start.replaced).await
    }

    /// Waits until the version has processed the records that its sources have now.
    async fn read_to_ends(&self) -> Result<Vec<MergeState>, JobError> {
        // Clear the previous epoch's source statuses, so that new ones prove a flush in this epoch.
        self.links.status.update(|status| status.sources.clear());
        let mut ends = Vec::new();
        for source in self.sources() {
            let (input, partition) = split_source(source);
            let log = self
                .job
                .cluster
                .reader(self.spec.inputs[input].topic.topic_id, partition);
            // A partition without a leader must not block the job.
            ends.push((source, log.offset_at(i64::MAX).await.unwrap_or(0)));
        }
        let has_read = |status: JobStatus| {
            ends.iter().all(|(source, end)| {
                let (Some(read), Some(account)) =
                    (status.sources.get(source), status.accounts.get(source))
                else {
                    return false;
                };
                let end = if read.awaits_transaction {
                    read.next_offset.min(*end)
                } else {
                    *end
                };
                // Check what was applied, not read: a task paused at a limit has input left.
                account.end_offset.saturating_sub(account.waiting) >= end.unsigned_abs()
            })
        };
        while !has_read(self.links.status.read()) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        self.states(|_| true).await
    }

    /// Waits a limited time for this version to pass the newest stale result of earlier versions.
    /// Returns false if no stale results are left.
    async fn reach_stale_results(&self) -> Result<bool, JobError> {
        let Some(newest_ms) = self.newest_stale_ms().await? else {
            return Ok(false);
        };
        self.reach_soon(newest_ms).await.map(|()| true)
    }

    /// Like `reach`, but with a timeout, since the earlier version may have emitted results up to
    /// `time_ms` by the clock.
    async fn reach_soon(&self, time_ms: i64) -> Result<(), JobError> {
        let idle = Duration::from_millis(self.job.plan.idle_timeout_ms.unsigned_abs());
        let patience = REPLACING_PATIENCE
            + if idle <= IDLE_TIMEOUT_MAX {
                idle
            } else {
                Duration::ZERO
            };
        let reaching = tokio::time::timeout(patience, self.reach(time_ms, |_| true));
        reaching.await.unwrap_or(Ok(()))
    }

    /// Waits until every merge task is in this epoch, has written its outputs, and satisfies
    /// `is_wanted`. Returns the states of the first stage, which alone has offset ranges.
    async fn states(
        &self,
        is_wanted: impl Fn(&MergeState) -> bool,
    ) -> Result<Vec<MergeState>, JobError> {
        let first_stage = self.first_stage();
        let is_ready = |before: &[MergeState], state: &MergeState| {
            // Compare source positions, since a task paused at a limit responds with input left.
            let has_all = || {
                let positions = before.iter().map(|it| it.source_position);
                positions.take(first_stage).min() <= Some(state.source_position)
            };
            let is_finishing = self.spec.phase == HandoverPhase::Finish;
            let is_through = match before.len() < first_stage {
                true => !is_finishing || self.has_read_all(state),
                false => !is_finishing && !self.is_copying() || has_all(),
            };
            state.epoch == self.spec.version.epoch && is_through && is_wanted(state)
        };
        let mut found = written_states(&self.merges, is_ready).await?;
        found.truncate(first_stage);
        Ok(found)
    }

    /// The number of merge tasks that combine sends to.
    fn first_stage(&self) -> usize {
        let later = later_stages(&self.job.plan, self.spec.internal.partitions);
        later.start.unsigned_abs() as usize
    }

    /// Waits until all results up to this time are written, and the watermarks satisfy `suffices`.
    async fn reach(&self, time_ms: i64, suffices: impl Fn(i64) -> bool) -> Result<(), JobError> {
        // Poll the status first: this may take hours, and polling the tasks costs more.
        loop {
            if time_ms < (self.job.config.clock)() {
                self.links.derived_times.ask(0, time_ms);
            }
            let merges = self.links.status.update(|status| status.merges.clone());
            let there = merges
                .values()
                .filter(|merge| merge.reported_to_ms >= time_ms && suffices(merge.watermark_ms));
            if there.count() == self.merges.len() {
                break;
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        self.states(|state| state.reported_to >= time_ms)
            .await
            .map(drop)
    }

    fn sources(&self) -> impl Iterator<Item = i32> {
        let inputs = self.spec.inputs.iter().enumerate();
        inputs.flat_map(|(at, input)| {
            (0..input.topic.partitions).map(move |partition| source_id(at, partition))
        })
    }

    fn covered(&self, state: &MergeState, source: i32) -> i64 {
        let offset_range = state
            .offset_ranges
            .iter()
            .find(|(covered, _)| *covered == source);
        offset_range.map_or_else(
            || self.start.start_offset(source),
            |(_, offset_range)| offset_range.to_offset,
        )
    }

    fn has_read_all(&self, state: &MergeState) -> bool {
        self.sources()
            .all(|source| Some(self.covered(state, source)) >= self.scope.reads_to.of(source))
    }

    /// For each source partition, the highest offset that any internal partition has reached.
    fn offsets(&self, states: &[MergeState]) -> Offsets {
        let (topic_ids, mut offsets) = (self.spec.input_ids(), Offsets::default());
        for (source, state) in self
            .sources()
            .flat_map(|source| states.iter().map(move |state| (source, state)))
        {
            let (input, partition) = split_source(source);
            offsets.raise(
                &topic_ids[input],
                partition.unsigned_abs() as usize,
                self.covered(state, source),
            );
        }
        offsets
    }

    fn cut(&self, next: &StoredJob, states: &[MergeState]) -> Cut {
        let old = &*self.job.plan;
        // Alert rules do not compile without their source, but the cut does not depend on them.
        let new = catalogue::plan(next).unwrap_or_else(|| Arc::clone(&self.job.plan));
        let mut offsets = self.offsets(states);
        if let (Begin::Cut(own), 1..) = (&self.spec.version.begin, old.look_back_ms()) {
            // Keep the offsets at or past this version's own cut, as it may still be reading before
            // it.
            let mut handed_over = own.offsets.clone();
            handed_over.0.retain(|id, _| offsets.0.contains_key(id));
            offsets = offsets.max(&handed_over);
        }
        // Take the maximum, since each task of a rollup reads the results of only some keys.
        let newest_ms = states.iter().filter_map(|it| it.newest_result_ms).max();
        let standing = Standing {
            offsets,
            watermark: states
                .iter()
                .map(|state| state.watermark)
                .max()
                .unwrap_or(WATERMARK_MIN),
            latest_ms: states
                .iter()
                .filter_map(|state| self.latest_ms(state, newest_ms))
                .max()
                .unwrap_or(i64::MIN),
            from_ms: self.scope.times.start,
        };
        let mut cut = cut(old, &new, standing, (self.job.config.clock)());
        for (name, id) in old.source_topics().into_iter().zip(self.spec.input_ids()) {
            // The old version stays responsible for a topic that the new one does not read.
            if cut.time_ms.is_some() && !new.source_topics().contains(&name) {
                cut.offsets.0.remove(&id);
            }
        }
        cut
    }

    /// The latest event time that a merge task may have seen.
    fn latest_ms(&self, state: &MergeState, newest_result_ms: Option<i64>) -> Option<i64> {
        let plan = &self.job.plan;
        let now_ms = (self.job.config.clock)();
        let of_watermarks = state
            .offset_ranges
            .iter()
            .filter_map(|(source, offset_range)| {
                let watermark = Some(offset_range.state.watermark)
                    .filter(|watermark| *watermark > WATERMARK_MIN);
                let after =
                    |bound_ms: i64| Some(watermark?.saturating_add(bound_ms).saturating_add(1));
                // An upstream job's progress also raises the watermark, so this is only an upper
                // bound.
                let of_results = match self.spec.inputs.get(split_source(*source).0)?.time {
                    TimeSpec::Results {
                        disorder_ms: UNORDERED,
                        ..
                    }
                    | TimeSpec::Interleaved { .. } => Some(now_ms),
                    TimeSpec::Results { disorder_ms, .. } => after(disorder_ms).min(Some(now_ms)),
                    _ => None,
                };
                // A result's `window_end` is a millisecond after its timestamp.
                let of_results = newest_result_ms
                    .map(|newest_ms| newest_ms.saturating_add(1))
                    .or(of_results);
                // Assume the current time while history is unread: the watermark may be far behind
                // the records that were read, and events have no panes.
                let is_held =
                    plan.sends_events() && offset_range.to_offset < self.start.stored_to(*source);
                let of_history = is_held.then_some(now_ms);
                after(plan.max_out_of_orderness_ms).max(of_results.max(of_history))
            });
        // Include open panes: the out-of-orderness bound may have been greater when they were read.
        let of_panes = state.open_panes.iter().map(|pane| match plan.window {
            WindowAssigner::Session(_) => pane.end().saturating_sub(plan.window.reach_ms()),
            _ => pane.start(),
        });
        // Include `newest_ms`, since the watermark ignores records that are ahead of the clock.
        of_watermarks.chain(of_panes).chain(state.newest_ms).max()
    }

    /// Holds combine's watermark behind that of the earlier versions. Returns once this version has
    /// caught up with them or has read its sources to the end.
    async fn catch_up(&self) {
        // The windows that end before the time of a reset are left to the earlier versions.
        let theirs_to_ms = match self.spec.version.begin {
            Begin::Reset(Position::Time(time_ms)) => {
                self.job
                    .plan
                    .window
                    .pane_at(time_ms)
                    .map_or(time_ms, |pane| pane.span.start())
                    - 1
            }
            _ => i64::MIN,
        };
        let whole_from_ms = self.start.replaced.and_then(|it| it.whole_from_ms);
        let wanted_ms = theirs_to_ms.max(whole_from_ms.map_or(i64::MIN, |it| it - 1));
        let (mut reported_ms, mut advanced_at) = (i64::MIN, Instant::now());
        let mut heard_at = Instant::now();
        while heard_at.elapsed() < EARLIER_PATIENCE {
            let status = self.links.status.read();
            if let Some(earlier) = self.earlier(wanted_ms).await {
                heard_at = Instant::now();
                self.watermark_max
                    .send_modify(|max| *max = earlier.complete_ms.max(*max));
                let is_at_end = status
                    .sources
                    .values()
                    .all(|source| source.lag == 0 || source.awaits_transaction);
                let has_read = !status.sources.is_empty()
                    && (is_at_end || status.combine.watermark_ms > earlier.complete_ms);
                let has_merged = status.state == JobState::Running
                    && status.merges.values().all(|merge| merge.lag == 0);
                if earlier.reported_ms > reported_ms || (self.job.config.clock)() < wanted_ms {
                    (reported_ms, advanced_at) = (earlier.reported_ms, Instant::now());
                }
                // If an earlier version is stuck, stop waiting for the windows before the first
                // complete one, since it will never write them.
                let is_stuck = advanced_at.elapsed() > IDLE_TIMEOUT_MAX + EARLIER_PATIENCE;
                let needed_ms = if is_stuck { theirs_to_ms } else { wanted_ms };
                if has_read && has_merged && earlier.reported_ms >= needed_ms {
                    return;
                }
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    async fn earlier(&self, wanted_ms: i64) -> Option<Earlier> {
        let Gate::Behind(numbers) = &self.spec.gate else {
            return None;
        };
        let versions = self.job.cluster.derived_topic(&self.spec.name)?.versions;
        let mut earlier = Earlier {
            complete_ms: i64::MAX,
            reported_ms: i64::MIN,
        };
        for number in numbers {
            let internal = self
                .job
                .cluster
                .topic(&aggregation_topic(&self.spec.name, *number))?;
            let job = self.job.cluster.reader(internal.topic_id, 0);
            let partitions = internal.partitions.min(versions.get(*number)?.partitions);
            let times = (0..partitions).map(|partition| job.derived_time(partition, wanted_ms));
            let times = try_join_all(times).await.ok()?;
            let before_own_ms = versions.get(*number)?.times().start.saturating_sub(1);
            let complete_ms = times
                .iter()
                .map(|time| time.time_ms)
                .min()?
                .max(before_own_ms);
            earlier.complete_ms = earlier.complete_ms.min(complete_ms);
            earlier.reported_ms = earlier
                .reported_ms
                .max(times.iter().map(|time| time.reported_ms).min()?);
        }
        Some(earlier)
    }
}

/// The progress of the versions before a reset.
struct Earlier {
    /// The earlier versions write no more results up to this time.
    complete_ms: i64,
    /// The earlier versions have emitted all windows up to this time.
    reported_ms: i64,
}
