//! The merge task of one internal partition: restores the state, replays the log, applies what
//! commits, sends outputs and makes checkpoints.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use streamgauge_aggregator::check::{SourceTopic, compile_skipping_rules};
use streamgauge_aggregator::combine::BadRecord;
use streamgauge_aggregator::combine::partitioner::partition_for_key;
use streamgauge_aggregator::combine::tally::Tallies;
use streamgauge_aggregator::declaration::Limits;
use streamgauge_aggregator::job::Job;
use streamgauge_aggregator::merge::operator::Extent;
use streamgauge_aggregator::merge::{MergeError, Merger, MergerConfig, Outputs};
use streamgauge_aggregator::partial::Cover;
use streamgauge_aggregator::plan::Plan;
use streamgauge_aggregator::snapshot::SnapshotError;
use streamgauge_process::logging;
use streamgauge_protocol::batch::{BatchHeader, BatchIter};
use streamgauge_replica::shard::derived_times::DerivedTime;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use uuid::Uuid;

use super::merge_links::{MergeLinks, MergeState};
use super::output::{OutputLogs, OutputWriter, output_counts};
use crate::account::Bookkeeper;
use crate::config::Clock;
use crate::error::JobError;
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::{JobLog, LogError};
use crate::safeguards::budget::Share;
use crate::safeguards::crashes::Activity;
use crate::source::schemas::ResultSchema;
use crate::state::checkpoint::{CheckpointPolicy, Checkpoints};
use crate::state::internal::{CheckpointMeta, Entry, Fence, StartMark, classify};
use crate::state::scan::{Found, scan};
use crate::status::limits::{BrokerLimits, LimitStatus, full_state};
use crate::status::progress::MergeProgress;
use crate::status::requests::UsualQuestion;
use crate::status::{MergeStatus, RecordExample};

const READ_BYTES_MAX: usize = 256 * 1024;
/// Applying pauses while a checkpoint needs more memory than this, because its groups change faster
/// than it is written.
const CHECKPOINT_BYTES_MAX: usize = 16 << 20;

/// How often a task that waits for memory checks whether other jobs have freed some.
const BUDGET_INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for other jobs to restore their states. Some may never start.
const RESTORES_TIME_MAX: Duration = Duration::from_secs(10);

/// Between two tries to put the task's own rules in force.
const RULES_PAUSE: Duration = Duration::from_secs(1);

/// Everything that a merge task is given.
pub struct MergeTask {
    pub plan: Arc<Plan>,
    pub internal_partition: i32,
    pub internal_partitions: i32,
    pub source_partitions: i32,
    pub start: Arc<StartMark>,
    pub log: Arc<dyn JobLog>,
    /// The logs for results, late records and dead letters.
    pub output_logs: Vec<Option<OutputLogs>>,
    pub(super) result_schema: Option<ResultSchema>,
    pub first_producer_id: i64,
    pub config: MergerConfig,
    /// Says how much memory the state may take.
    pub cluster: Arc<dyn JobCluster>,
    pub policy: CheckpointPolicy,
    pub clock: Clock,
    pub requests: mpsc::Receiver<oneshot::Sender<MergeState>>,
    /// From people who look at charts.
    pub questions: mpsc::Receiver<UsualQuestion>,
    pub links: MergeLinks,
    pub limits: Limits,
    pub broker_id: i32,
    /// The task also tells the time of these derived partitions, which only later versions write.
    pub later_partitions: Range<i32>,
    pub stop: watch::Receiver<bool>,
}

struct Running {
    task: MergeTask,
    merger: Merger<Plan>,
    outputs: OutputWriter,
    checkpoints: Checkpoints,
    bookkeeper: Bookkeeper,
    /// The next internal offset to read.
    position: i64,
    /// Batches below this offset are replayed; nobody is notified if they are refused.
    live_from: i64,
    fence: Fence,
    waiting: Vec<(i64, oneshot::Sender<MergeState>)>,
    /// Set while the state is too large for the next batch.
    pause: Option<Pause>,
    /// True while the state is too large for the rest of the last batch.
    is_interrupted: bool,
    share: Share,
    restored_at: Instant,
    /// See [`Share::awaits_restores`].
    awaits_restores: bool,
    activity: Arc<Activity>,
    /// Checkpoints are written between the portions of a batch.
    checkpoint_activity: Arc<Activity>,
    /// Batches below this offset are applied even if the state is full, because the last of them
    /// ends a window.
    relief_at: i64,
    /// Which alert rules the merger judges by. `None` if there are none, or before the log names
    /// them.
    rules: Option<StartMark>,
    /// Set while the task's own rules are on their way to the log.
    changing_rules: Option<BoxFuture<'static, Result<i64, LogError>>>,
    /// How long to wait before they are written.
    rules_pause: Duration,
}

/// The next batch is applied once the limit is another one, or a later batch ends a window.
struct Pause {
    limits: BrokerLimits,
    /// No batch from the next one up to this offset ends a window.
    searched_to: i64,
    /// How far these batches lead, by source partition.
    covers: BTreeMap<i32, Cover>,
}

impl MergeTask {
    /// Runs until it is told to stop. `found` is what [`crate::state::scan::scan`] has found in the
    /// log, if that was scanned already.
    pub fn run(self, found: Option<Found>) -> impl Future<Output = Result<(), JobError>> {
        let restoring = self.cluster.state_budget().begin_restore();
        self.restore_and_run(found, restoring)
    }

    async fn restore_and_run(
        self,
        found: Option<Found>,
        restoring: Arc<()>,
    ) -> Result<(), JobError> {
        let found = match found {
            Some(found) => found,
            None => {
                self.log.catch_up().await?;
                scan(&self.log).await?
            }
        };
        let mut running = Running::restore(self, found).await?;
        running.share.set(running.merger.memory_bytes());
        drop(restoring);
        let result = running.run().await;
        // Everything sent must be answered before another task begins. Otherwise that one could not
        // be sure of the last sequences.
        let drained = running.outputs.drain().await;
        result.and(drained)
    }
}

impl MergeTask {
    /// True if the task's rules need a result even before the first one, and their only group
    /// belongs to this partition.
    fn expects_result(&self, now_ms: i64) -> bool {
        let rules = self.plan.rules.as_ref();
        rules.is_some_and(|rules| rules.first_expected_window(now_ms).is_some())
            && self.cluster.may_write_rule_marks()
            && partition_for_key(
                self.plan.group_key(&[]).as_bytes(),
                self.internal_partitions,
            ) == self.internal_partition
    }

    /// The plan under which the state of a mark was made.
    fn plan_of(&self, mark: &StartMark) -> Result<Arc<Plan>, JobError> {
        if mark.has_rules_of(&self.start) {
            return Ok(Arc::clone(&self.plan));
        }
        let source = mark.source_declaration.as_deref();
        let source = source.or(self.start.source_declaration.as_deref());
        let find = |_: &str| SourceTopic::of(source);
        let plan = compile_skipping_rules(&self.plan.topic, &mark.declaration, find);
        let mut plan = plan.map_err(|failure| {
            JobError::Permanent(format!(
                "earlier rules, by which the log still has to be judged, cannot be read: {failure}"
            ))
        })?;
        if let Some(allowed_lateness_ms) = mark.allowed_lateness_ms {
            plan.allowed_lateness_ms = allowed_lateness_ms;
        }
        let upserts = self.plan.latest.as_ref().map(|latest| latest.upserts);
        Ok(Arc::new(plan.with_upserts(upserts)))
    }
}

impl Running {
    async fn restore(task: MergeTask, found: Found) -> Result<Running, JobError> {
        if let Some(unreadable) = &found.unreadable {
            return Err(JobError::level(&task.plan.topic, unreadable.error));
        }
        let now_ms = (task.clock)();
        let log = Arc::clone(&task.log);
        let checkpoints = Checkpoints::new(task.policy, log, found.chain.as_ref(), now_ms);
        let detector = task.cluster.crash_detector();
        let [activity, checkpoint_activity] =
            [(); 2].map(|()| detector.activity(&task.plan.topic, task.first_producer_id));
        let mut rules = None;
        let (mut merger, checkpoint) = match found.chain {
            Some(chain) => {
                let checkpoint = chain.latest().meta.clone();
                let mut plan = Arc::clone(&task.plan);
                if plan.rules.is_some() {
                    plan = task.plan_of(&checkpoint.start)?;
                    rules = Some(checkpoint.start.clone());
                }
                let partition = task.internal_partition;
                let restore =
                    || Merger::restore(plan, partition, task.config, chain.into_snapshots());
                let merger = activity
                    .during("restore", partition, checkpoint.state_offset, restore)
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
                    Arc::clone(&task.plan),
                    task.internal_partition,
                    task.source_partitions,
                    task.config,
                );
                (merger, None)
            }
        };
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
        .with_schema(task.result_schema.clone());
        let position = merger.next_offset();
        let ledger = checkpoint.as_ref().map(|it| it.ledger.clone());
        let mut bookkeeper = Bookkeeper::new(ledger.unwrap_or_default());
        bookkeeper.finish(merger.covers(), |source| task.start.start_offset(source));
        let fence = checkpoint
            .map(|checkpoint| *checkpoint.fence)
            .unwrap_or_default();
        merger.set_scope(fence.scope.clone());
        // The merger's own plan may be that of earlier alert rules.
        merger.set_limits(task.limits);
        Ok(Running {
            fence,
            live_from: task.log.stable_offset(),
            merger,
            outputs,
            checkpoints,
            bookkeeper,
            position,
            waiting: Vec::new(),
            pause: None,
            is_interrupted: false,
            share: task.cluster.state_budget().join(&task.plan.topic),
            restored_at: Instant::now(),
            awaits_restores: false,
            activity,
            checkpoint_activity,
            relief_at: 0,
            rules,
            changing_rules: None,
            rules_pause: Duration::ZERO,
            task,
        })
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let notify = Arc::new(Notify::new());
        let mut stop = self.task.stop.clone();
        let mut settings = self.task.cluster.changes();
        loop {
            if *stop.borrow_and_update() {
                return self.finish().await;
            }
            settings.borrow_and_update();
            self.task.log.wake(&notify);
            let progressed = self.apply_available().await?;
            if !progressed {
                self.change_rules()?;
            }
            // A handover that follows the answer must find the version's gaps.
            if let Some(ledger) = self.bookkeeper.take_change() {
                let status = &self.task.links.status;
                status.set_ledger(self.task.internal_partition, ledger);
            }
            self.answer_requests();
            self.publish();
            let state_bytes = self.merger.state_size().bytes;
            self.share.set(self.merger.memory_bytes());
            if self.merger.is_done() && self.checkpoints.is_due(state_bytes, (self.task.clock)()) {
                self.begin_checkpoint().await?;
            }
            self.write_chunks()?;
            if progressed {
                // Let other tasks run between two chunks.
                tokio::task::yield_now().await;
            }
            let due_in = self.checkpoints.due_at_ms() - (self.task.clock)();
            let due = Duration::from_millis(due_in.max(1).unsigned_abs());
            tokio::select! {
                biased;
                changed = stop.changed() => if changed.is_err() { return self.finish().await; },
                Some(reply) = self.task.requests.recv() => {
                    self.waiting.retain(|(_, reply)| !reply.is_closed());
                    // All appends that combine has had answers for are below this offset.
                    self.waiting.push((self.task.log.appended_end(), reply));
                }
                Some(question) = self.task.questions.recv() => {
                    let UsualQuestion { group, alert, starts_ms, reply } = question;
                    // Whoever has asked may be gone.
                    drop(reply.send(self.merger.usual_at(&group, &alert, &starts_ms)));
                }
                answered = self.outputs.next_answer(), if !self.outputs.is_drained() => answered?,
                changed = answer_of(&mut self.changing_rules), if self.changing_rules.is_some() => {
                    // The batch comes back with the log.
                    changed?;
                }
                written = self.checkpoints.advance(), if self.checkpoints.is_writing() => written?,
                () = std::future::ready(()), if progressed => {}
                () = notify.notified() => {}
                Ok(()) = settings.changed() => {}
                () = tokio::time::sleep(BUDGET_INTERVAL), if self.pause.is_some() || self.is_interrupted || self.awaits_restores => {}
                () = tokio::time::sleep(due), if self.checkpoints.is_wanted() && !self.checkpoints.is_writing() => {}
            }
        }
    }

    /// Applies one chunk of the log. Returns false if there is none, if outputs or a checkpoint
    /// must be sent first, or if the state is full and no window ends.
    async fn apply_available(&mut self) -> Result<bool, JobError> {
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
        let (batches, next_offset) = read_batches(&*self.task.log, self.position).await?;
        for (header, batch) in &batches {
            let entry = classify(header, batch)
                .map_err(|error| JobError::corrupt(header.base_offset, error))?;
            if let Entry::Rules(mark) = &entry {
                self.take_rules(mark)?;
                self.checkpoints.note_applied(batch.len());
            }
            if let Entry::Fence(fence) = &entry {
                self.take_fence(fence)?;
            }
            if let Entry::Partials {
                epoch,
                result_bytes_max,
                tallies,
            } = entry
                && epoch >= self.fence.epoch
            {
                self.merger.set_result_bytes_max(result_bytes_max);
                self.merger
                    .set_relieved(header.base_offset < self.relief_at);
                if !self.apply(header, batch, tallies)? {
                    self.pause = Some(Pause {
                        limits,
                        searched_to: self.position,
                        covers: BTreeMap::new(),
                    });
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

    /// Looks in one chunk of the log for a batch that ends a window. The state is then too large
    /// only for a moment, so everything up to there can be applied. The job's status says that the
    /// job pauses only if there is no such batch up to the log's end.
    async fn look_for_relief(&mut self, from: i64, end: i64) -> Result<bool, JobError> {
        let (batches, next_offset) = read_batches(&*self.task.log, from).await?;
        let Some(pause) = &mut self.pause else {
            return Ok(true);
        };
        for (header, batch) in &batches {
            if self.merger.is_relief(batch, &mut pause.covers) {
                self.relief_at = header.last_offset() + 1;
                self.end_pause();
                return Ok(true);
            }
        }
        pause.searched_to = next_offset;
        if next_offset >= end {
            let limits = pause.limits;
            self.show_full_state(limits);
        }
        Ok(true)
    }

    /// Gives the merger the limits that the broker has now.
    fn update_limits(&mut self) -> BrokerLimits {
        self.share.set(self.merger.memory_bytes());
        let of_all_jobs = self.task.cluster.memory_bytes_max();
        let limits = BrokerLimits {
            of_partition: self.task.cluster.state_bytes_max(),
            of_all_jobs,
            share: self.share.bytes_max(of_all_jobs),
        };
        self.merger.set_state_bytes_max(limits.of_partition);
        self.merger.set_memory_bytes_max(limits.share);
        limits
    }

    fn show_full_state(&self, limits: BrokerLimits) {
        let partition = self.task.internal_partition;
        let reason = full_state(
            partition,
            self.merger.state_size(),
            self.task.limits,
            limits,
        );
        self.task.links.pauses.set(partition, Some(reason));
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

    /// Judges by the rules of a mark from here on.
    fn take_rules(&mut self, mark: &StartMark) -> Result<(), JobError> {
        let rules = self.rules.as_ref();
        let is_same = rules.is_some_and(|rules| rules.has_rules_of(mark));
        if self.task.plan.rules.is_none() || is_same || self.fence.is_last {
            return Ok(());
        }
        let plan = self.task.plan_of(mark)?;
        let has_no_group = self.merger.state_size().groups == 0;
        let outputs = self.merger.change_rules(plan);
        self.outputs.send(outputs)?;
        if let Some(after_ms) = mark.expects_result_after_ms.filter(|_| has_no_group) {
            let expecting = self.merger.expect_result(after_ms);
            expecting.map_err(|error| JobError::retry("no result can be expected", error))?;
        }
        self.rules = Some(mark.clone());
        Ok(())
    }

    /// True if the merger judges by the rules that the task was given.
    fn has_own_rules(&self) -> bool {
        let rules = self.rules.as_ref();
        self.task.plan.rules.is_none()
            || self.fence.is_last
            || rules.is_some_and(|rules| rules.has_rules_of(&self.task.start))
    }

    /// Writes the task's own rules to the log if others are in force at its end.
    fn change_rules(&mut self) -> Result<(), JobError> {
        let is_at_end = self.position >= self.task.log.appended_end() && self.merger.is_done();
        if self.has_own_rules() || !is_at_end || self.changing_rules.is_some() {
            return Ok(());
        }
        let now_ms = (self.task.clock)();
        let mark = StartMark {
            expects_result_after_ms: self.task.expects_result(now_ms).then_some(now_ms),
            ..StartMark::clone(&self.task.start)
        };
        let batch = mark.to_rules_batch(now_ms)?;
        let log = Arc::clone(&self.task.log);
        // For a moment, another broker may run the job with other rules, and write these again.
        let pause = std::mem::replace(&mut self.rules_pause, RULES_PAUSE);
        self.changing_rules = Some(Box::pin(async move {
            tokio::time::sleep(pause).await;
            log.append(batch).await
        }));
        Ok(())
    }

    fn end_pause(&mut self) {
        if self.pause.take().is_some() {
            self.task
                .links
                .pauses
                .set(self.task.internal_partition, None);
        }
    }

    /// Sends the next results of a batch that has very many. Returns false if others or a
    /// checkpoint must be sent first, or if the state is full.
    fn send_more(&mut self) -> Result<bool, JobError> {
        if self.outputs.is_full() || self.merger.snapshot_bytes() >= CHECKPOINT_BYTES_MAX {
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

    /// Has the merger do a portion of a batch. The task is at work until the batch's last portion.
    fn work(
        &mut self,
        portion: impl FnOnce(&mut Merger<Plan>) -> Result<Outputs, MergeError>,
    ) -> Result<Outputs, MergeError> {
        if !self.is_interrupted {
            self.activity
                .begin("merge", self.task.internal_partition, self.position);
        }
        let outputs = portion(&mut self.merger);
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
        tallies: Option<Tallies>,
    ) -> Result<bool, JobError> {
        let is_new = header.last_offset() >= self.merger.next_offset();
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
            self.bookkeeper.begin(tallies);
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

    /// Sends outputs, and notes the records among them that are in no result.
    fn send(&mut self, outputs: Outputs) -> Result<(), JobError> {
        self.bookkeeper.note(&outputs);
        if self.merger.is_done() {
            let start_offset = |source| self.task.start.start_offset(source);
            self.bookkeeper.finish(self.merger.covers(), start_offset);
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
        }
        self.outputs.send(outputs)
    }

    fn answer_requests(&mut self) {
        // A pause may have to end before the task's own rules can count.
        let may_begin = self.has_own_rules() || self.pause.is_some();
        if !self.merger.is_done() || !may_begin {
            return;
        }
        // A pause may end only with what a new combiner sends, so its request cannot wait for that.
        // If the log's next batches are applied after all, the new combiner's are refused, and it
        // starts anew.
        let searched_to = self.pause.as_ref().map(|pause| pause.searched_to);
        let position = searched_to.unwrap_or(self.position);
        let (ready, waiting) = std::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|(end, _)| *end <= position);
        self.waiting = waiting;
        for (_, reply) in ready {
            let state = MergeState {
                covers: self.merger.covers().collect(),
                watermark: self.merger.watermark(),
                reported_to: self
                    .merger
                    .reported_to()
                    .saturating_sub(self.task.plan.result_delay_ms()),
                open_panes: self.merger.open_panes(),
                newest_result_ms: self.merger.newest_result_ms(),
                epoch: self.fence.epoch,
                is_written: self.outputs.is_drained(),
                current_at_ms: self.bookkeeper.ledger().current_at_ms(),
            };
            drop(reply.send(state));
        }
    }

    /// Waits until all outputs so far are committed. Otherwise a restored state could skip an
    /// output that was never appended.
    async fn begin_checkpoint(&mut self) -> Result<(), JobError> {
        self.outputs.drain().await?;
        let now_ms = (self.task.clock)();
        let after = self.checkpoints.predecessor();
        let after = after.filter(|_| self.merger.can_save_changes());
        self.merger.begin_snapshot(match after {
            Some(_) => Extent::Changes,
            None => Extent::Everything,
        });
        let meta = CheckpointMeta {
            // Not made from the clock, which may go back between two starts.
            id: Uuid::new_v4().as_u128() as u64,
            after,
            state_offset: self.merger.next_offset(),
            start: match &self.rules {
                Some(rules) => rules.clone(),
                None => StartMark::clone(&self.task.start),
            },
            output_ends: self.outputs.ends(),
            output_generations: self.outputs.generations(),
            fence: Box::new(self.fence.clone()),
            ledger: self.bookkeeper.ledger().clone(),
        };
        self.checkpoints.begin(&meta, now_ms)
    }

    /// Passes on as many chunks of the snapshot as the checkpoint can take now.
    fn write_chunks(&mut self) -> Result<(), JobError> {
        let (partition, offset) = (self.task.internal_partition, self.position);
        while self.checkpoints.wants_chunk()
            && let Some(chunk) =
                self.checkpoint_activity
                    .during("checkpoint", partition, offset, || self.merger.next_chunk())
        {
            self.checkpoints.add_chunk(&chunk, (self.task.clock)())?;
        }
        Ok(())
    }

    async fn write_checkpoint(&mut self) -> Result<(), JobError> {
        while self.checkpoints.is_writing() {
            self.write_chunks()?;
            self.checkpoints.advance().await?;
        }
        Ok(())
    }

    /// Leaves a checkpoint of everything applied, so that the next start replays little and nothing
    /// twice.
    async fn finish(&mut self) -> Result<(), JobError> {
        while !self.merger.is_done() {
            if self.send_more()? {
                // A batch may take very long, and the task is dropped if it does not end in time.
                tokio::task::yield_now().await;
            } else if self.is_interrupted {
                // No checkpoint can begin within a batch. The next task replays it.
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

    /// Says how far the results are complete: once all that were made are in their log.
    fn publish_time(&self) {
        if !self.merger.is_done() {
            return;
        }
        let MergeTask {
            plan,
            internal_partition,
            config,
            ..
        } = &self.task;
        if plan.sends_events() {
            self.task
                .links
                .set_awaited(*internal_partition, self.merger.next_due());
            self.task
                .links
                .next_final
                .send_replace(self.merger.next_final());
        }
        let time_max = self
            .fence
            .next_result_ms
            .map_or(i64::MAX, |next| next.saturating_sub(1));
        let delayed = |time_ms: i64| time_ms.saturating_sub(plan.result_delay_ms()).min(time_max);
        let is_quiet = self.merger.covers().all(|(_, cover)| cover.state.idle);
        for (partition, target) in (*internal_partition..).zip(0..config.targets) {
            let Some(end_offset) = self.outputs.results_end(target) else {
                return;
            };
            let time = DerivedTime {
                end_offset,
                time_ms: delayed(plan.late_at(self.merger.watermark())),
                watermark_ms: delayed(self.merger.watermark()),
                reported_ms: delayed(self.merger.reported_to()),
                is_quiet,
            };
            self.task.links.derived_times.report(partition, time);
            for later in self.task.later_partitions.clone() {
                self.task.links.derived_times.report(
                    later,
                    DerivedTime {
                        end_offset: 0,
                        ..time
                    },
                );
            }
        }
    }

    fn publish(&self) {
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
            limits: LimitStatus {
                memory_bytes: self.merger.memory_bytes(),
                memory_share_bytes: Some(self.task.cluster.memory_bytes_max())
                    .filter(|budget| *budget < usize::MAX)
                    .map(|budget| self.share.bytes_max(budget)),
                ..LimitStatus::new(self.task.limits, self.task.cluster.state_bytes_max())
            },
            results: counters.results,
            late: counters.late,
            dead_letters: counters.dead_letters,
            rows_for_closed_windows: counters.rows_for_closed_windows,
            observed: self.merger.observed(),
            progress: MergeProgress::new(&self.merger, self.outputs.batches()),
        };
        self.task.links.status.update(|job| {
            if !self.merger.is_done() {
                // The merger's times are ahead of its results.
                let shown = job.merges.get(&self.task.internal_partition);
                status.watermark_ms = shown.map_or(i64::MIN, |it| it.watermark_ms);
                status.reported_to_ms = shown.map_or(i64::MIN, |it| it.reported_to_ms);
            }
            job.merges.insert(self.task.internal_partition, status);
        });
        self.task.links.published.notify_one();
    }
}

/// Waits for an append, if there is one.
async fn answer_of(
    append: &mut Option<BoxFuture<'static, Result<i64, LogError>>>,
) -> Result<(), JobError> {
    if let Some(appending) = append {
        let answer = appending.await;
        *append = None;
        answer.map_err(|error| JobError::retry("the rules cannot be appended", error))?;
    }
    Ok(())
}

/// Reads the next batches from an offset on. Returns the offset after them as well.
async fn read_batches(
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
