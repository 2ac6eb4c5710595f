//! The status of each job, for operators: state and reason, watermarks, lag, counters, and examples
//! of the records that are in no result.
//!
//! [`JobStatus`] is the full status of one job, and [`JobSummary`] a one-line summary. Both are
//! also the JSON that brokers send to each other and to clients. Brokers may run different
//! releases, so fields are only added and never change their meaning, and readers ignore unknown
//! fields.

mod advice;
mod ahead;
mod blind_spots;
mod dropped;
mod health;
mod lag;
pub mod limits;
pub mod overview;
pub(crate) mod pauses;
pub mod progress;
pub mod recall;
mod reminder;
pub(crate) mod requests;
pub mod verdict;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use serde::{Deserialize, Serialize};
use streamgauge_batch::remedy::{Evidence, is_missing_time};
use streamgauge_cluster::controller::job_gaps::JobGaps;
use streamgauge_diagnostics::{
    Conditions, Counts, InputHealth, SampledFields, Warning, WarningKind, failing_rules, of_records,
};
use streamgauge_physical_plan::alert::Forecast;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::{clock, logging};
use streamgauge_stream::combine::CombinerCounters;
use streamgauge_stream::combine::broadcast::Fallback;
use streamgauge_stream::combine::offset_counts::Disorder;
use streamgauge_stream::combine::partitioner::partition_for_key;
use streamgauge_stream::merge::{LateRecord, MergeObserved};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};

use crate::clock::progress_ms;
pub use crate::offset_stats::{Account, LateShare, RecordExample, UnreadableRecords};
use crate::offset_stats::{Ledger, Losses, OffsetTracker, count_reason, missed_warning};
use crate::partitions::log::Outage;
pub(crate) use crate::status::advice::reset_advice;
use crate::status::advice::{
    advice, on_fallback, on_lost_records, on_parallelism, on_replicated_tables,
};
use crate::status::limits::LimitStatus;
use crate::status::progress::{MergeProgress, Progress, Sample, Tracker};
use crate::status::reminder::{Reminder, Reminding};
use crate::status::requests::{ForecastRequest, Inbox};
pub use blind_spots::BlindRule;
pub use health::Blindness;
use health::Health;
pub use limits::LimitUse;

/// Whether a job runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    Running,
    /// The job has failed for the given reason, and is retried automatically.
    Restarting,
    /// The job is waiting for something that it needs, which the reason names.
    #[default]
    Waiting,
    /// The job has stopped for the given reason, and needs an operator's action.
    Failed,
    /// The job was paused by an operator, or by a broker that it may have crashed.
    Paused,
    /// The broker that runs the job does not answer.
    Unknown,
    /// Another broker runs the job: the leader of its internal topic's first partition.
    Elsewhere,
}

/// The status of one job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The derived topic.
    #[serde(rename = "topic")]
    pub name: String,
    pub source_topic: String,
    /// The topics of the job's joins. In this status, partition numbers are offset by 1,000,000 for
    /// the first joined topic, by 2,000,000 for the second, and so on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub joined_topics: Vec<String>,
    pub late_topic: Option<String>,
    pub dead_letter_topic: Option<String>,
    /// The number of the version that this status is about.
    pub version: u32,
    /// A description of this version's role in an ongoing change or reset.
    pub handover: Option<String>,
    /// True if the topic may have results of earlier versions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_earlier_results: bool,
    /// A former source topic, deleted or no longer read, from which the job may still have results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_source: Option<String>,
    /// True if this version has read `former_source`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_read_former_source: bool,
    /// True if this is a secondary version of the job: one that does not write the newest results.
    pub is_aside: bool,
    /// The job's other versions that are running at the same time.
    pub other_versions: Vec<JobStatus>,
    pub state: JobState,
    /// Why the job is not running, or why a running job cannot close its windows.
    pub reason: Option<String>,
    /// The broker that reported this status, and its clock at that moment.
    pub broker: Option<i32>,
    pub reported_at_ms: i64,
    /// How often the job was restarted after a failure.
    pub restarts: u64,
    pub last_failure: Option<Failure>,
    /// The status of each source partition, keyed by source id.
    pub sources: BTreeMap<i32, SourceStatus>,
    /// The status of each merge task, keyed by internal partition.
    pub merges: BTreeMap<i32, MergeStatus>,
    pub combine: CombineStatus,
    /// What became of the offsets of all source partitions. `None` while the job does not read.
    pub account: Option<Account>,
    /// What became of the offsets of each source partition, keyed by source id.
    pub accounts: BTreeMap<i32, Account>,
    /// See [`JobSummary::missed_records`].
    pub missed_records: u64,
    /// The unreadable records of [`JobStatus::account`], by reason.
    pub unreadable: BTreeMap<String, UnreadableRecords>,
    /// The latest record that came too late since this broker began to run the job.
    pub latest_late: Option<LateExample>,
    /// How far the records of this version were out of order.
    pub disorder: Disorder,
    /// True if the results that [`MergeObserved::left_out_by_having`] counts were left out by the
    /// WHERE of an outer query.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_outer_where: bool,
    /// True for an alert topic, whose filtered records are events that met no rule.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_rules: bool,
    /// Whether the job can use its recent records. `RuleBlind` alerts are based on this.
    #[serde(rename = "sight")]
    pub input_health: InputHealth,
    /// Set while most recent records are unreadable or late.
    pub blindness: Option<Blindness>,
    /// Signs that the results are probably not what the user intended, the most serious first.
    pub warnings: Vec<Warning>,
    /// Advice for the operator.
    pub advice: Vec<String>,
    /// The job's delays and blindness; `None` if no broker has reported the job.
    pub progress: Option<Progress>,
}

/// Why a job stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    pub at_ms: i64,
    pub reason: String,
}

/// The status of one source partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceStatus {
    pub next_offset: i64,
    /// The offset after the last committed record.
    pub end_offset: i64,
    /// Committed records that have not been read.
    pub lag: i64,
    /// The partition's own watermark; `i64::MIN`, in JSON null, before the first record.
    #[serde(with = "watermark")]
    pub watermark_ms: i64,
    /// True if the partition does not hold back the job's watermark, because it has been quiet.
    pub idle: bool,
    /// True if this partition holds back the job's watermark while another partition is ahead.
    pub holds_back: bool,
    /// False while the partition has no leader, so that it cannot be read.
    pub has_leader: bool,
    /// True if the next records belong to a transaction that is still open, or follow it.
    pub awaits_transaction: bool,
}

/// Counts of the combine stage since it was last started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CombineStatus {
    pub records_in: u64,
    pub filtered: u64,
    /// The filtered records that had no time, or no row: headers, blank lines, empty lists.
    pub skipped: u64,
    pub late_candidates: u64,
    pub rows_out: u64,
    /// Values that `bad_values: null` has made NULL.
    pub bad_values: u64,
    /// The number of records that other brokers have pre-aggregated, keyed by broker id.
    pub delegated: BTreeMap<i32, u64>,
    /// The job's watermark: the minimum over the active source partitions.
    #[serde(with = "watermark")]
    pub watermark_ms: i64,
}

/// The status of the merge stage for one internal partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MergeStatus {
    /// The broker that merges the partition.
    pub broker: Option<i32>,
    #[serde(with = "watermark")]
    pub watermark_ms: i64,
    /// All windows that end by this time have been emitted, by the watermark or by the wall clock.
    #[serde(with = "watermark")]
    pub reported_to_ms: i64,
    /// Internal records that have not been applied.
    pub lag: i64,
    pub windows_open: usize,
    pub groups: usize,
    /// The size of all state, as if it were in memory.
    pub state_bytes: usize,
    /// How the state is split between memory and disk; `None` if it is all in memory, as for
    /// windows.
    pub storage: Option<limits::StateStorage>,
    pub limits: LimitStatus,
    /// This and the following counters count from the job's creation.
    pub results: u64,
    pub late: u64,
    pub dead_letters: u64,
    pub rows_for_closed_windows: u64,
    /// Counts since the merge task began.
    pub observed: MergeObserved,
    pub progress: MergeProgress,
}

/// A record that came after its window had closed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateExample {
    pub partition: i32,
    pub offset: i64,
    pub event_time_ms: i64,
    /// The watermark that had closed the record's window.
    pub watermark_ms: i64,
}

/// A one-line summary of a job's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobSummary {
    /// The derived topic.
    pub topic: String,
    pub state: JobState,
    pub reason: Option<String>,
    /// The broker that runs the job.
    pub broker: Option<i32>,
    pub source_topic: String,
    /// Committed source records that have not been read, or wait for merge.
    pub lag: i64,
    /// True if the broker has not started reading the source, so that `lag` is unknown.
    pub lag_unknown: bool,
    /// How far the job's watermark is behind its broker's clock; `None` before the first record.
    pub watermark_delay_ms: Option<i64>,
    /// True if the job has read all records, and none has arrived for a while or since it started.
    /// The watermark then stands still, so its age does not indicate a delay.
    pub is_quiet: bool,
    /// Results since the job was created.
    pub results: u64,
    /// The sum of [`JobStatus::unreadable`].
    pub unreadable: u64,
    /// Late records since the job was created.
    pub late: u64,
    /// The number of source records that were removed before the job read them. It is cleared when
    /// an operator accepts the gap or resets the job.
    pub missed_records: u64,
    /// The limit that the job is closest to, among those that would pause it.
    pub limit_use: Option<LimitUse>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub joined_topics: Vec<String>,
    #[serde(rename = "sight")]
    pub input_health: InputHealth,
    pub blindness: Option<Blindness>,
    /// The serious warnings, without any quoted record data: a user who may list a job may lack
    /// permission to read its source.
    pub warnings: Vec<Warning>,
    /// See [`JobStatus::progress`].
    pub progress: Option<Progress>,
}

impl JobStatus {
    /// Completes the status with the reporting broker, the current time and the advice.
    pub(super) fn reported(mut self, broker: i32, now_ms: i64) -> JobStatus {
        self.broker = Some(broker);
        self.reported_at_ms = now_ms;
        // Keep any advice that the supervisor has already added.
        self.advice = [advice(&self), self.advice].concat();
        self
    }

    /// Resolves a source id in this status to its topic and partition.
    pub fn source(&self, source: i32) -> (&str, i32) {
        let (input, partition) = split_source(source);
        let joined = input
            .checked_sub(1)
            .and_then(|join| self.joined_topics.get(join));
        (joined.unwrap_or(&self.source_topic), partition)
    }

    /// Formats a source partition for display, with its topic if the job reads several.
    pub fn partition_text(&self, source: i32) -> String {
        match (self.source(source), self.joined_topics.is_empty()) {
            ((_, partition), true) => partition.to_string(),
            ((topic, partition), false) => format!("{topic}-{partition}"),
        }
    }

    /// The records of a source partition that have not been read, or wait for merge.
    pub fn lag(&self, source: i32) -> i64 {
        match self.accounts.get(&source) {
            Some(account) => i64::try_from(account.waiting).unwrap_or(i64::MAX),
            None => self.sources.get(&source).map_or(0, |source| source.lag),
        }
    }

    fn show_gaps(&mut self, gaps: &JobGaps, may_reset: bool) {
        self.missed_records = gaps.records();
        let warning = missed_warning(&self.name, gaps, may_reset);
        self.warnings.splice(..0, warning);
    }

    pub fn summary(&self) -> JobSummary {
        let merges = || self.merges.values();
        let serious = self
            .warnings
            .iter()
            .filter(|it| it.kind.is_serious() || it.is_frequent);
        let warnings = serious.map(|warning| Warning {
            text: warning.summary.clone(),
            ..warning.clone()
        });
        JobSummary {
            topic: self.name.clone(),
            state: self.state,
            reason: self.reason.clone(),
            broker: self.broker,
            source_topic: self.source_topic.clone(),
            lag: self.sources.keys().map(|source| self.lag(*source)).sum(),
            lag_unknown: self.sources.is_empty(),
            watermark_delay_ms: self.delay_ms(self.combine.watermark_ms),
            is_quiet: self.is_quiet() || self.has_read_only_backlog(),
            results: merges().map(|merge| merge.results).sum(),
            unreadable: self.unreadable.values().map(|records| records.count).sum(),
            late: merges().map(|merge| merge.late).sum(),
            missed_records: self.missed_records,
            limit_use: limits::nearest(self),
            joined_topics: self.joined_topics.clone(),
            input_health: self.input_health,
            blindness: self.blindness.clone(),
            warnings: warnings.collect(),
            progress: self.progress.clone(),
        }
    }

    /// The advice on late records for a job with this plan.
    pub fn on_late_records(&self, plan: &Plan) -> Option<String> {
        let late: u64 = self.merges.values().map(|merge| merge.late).sum();
        // Take the greater count, since a merge task reports its ledger and its counters
        // separately.
        let late = late.max(self.account.map_or(0, |account| account.late));
        streamgauge_diagnostics::on_late_records(plan, late, &self.disorder)
    }

    /// The counters from which warnings are derived, summed over all partitions.
    pub fn counts(&self) -> Counts {
        let counts = Counts {
            results: self.merges.values().map(|merge| merge.results).sum(),
            bad_values: self.combine.bad_values,
            ..Counts::default()
        };
        let merges = self.merges.values();
        merges.fold(counts, |counts, merge| counts.with(&merge.observed))
    }

    pub(super) fn is_quiet(&self) -> bool {
        let mut sources = self.sources.values();
        !self.sources.is_empty() && sources.all(|source| source.idle && source.lag == 0)
    }

    fn has_read_only_backlog(&self) -> bool {
        let is_read = |it: &SourceStatus| it.lag == 0 && it.has_leader && !it.awaits_transaction;
        self.progress.as_ref().is_some_and(|it| it.has_only_backlog)
            && !self.sources.is_empty()
            && self.sources.values().all(is_read)
    }

    /// How far a watermark is behind the clock of the job's broker; `None` before the first record.
    pub fn delay_ms(&self, watermark_ms: i64) -> Option<i64> {
        let is_known = watermark_ms != i64::MIN && !self.sources.is_empty();
        is_known.then(|| self.reported_at_ms.saturating_sub(watermark_ms))
    }
}

/// Serialises the initial watermark, `i64::MIN`, as null, since few JSON parsers can read that
/// value.
mod watermark {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    // serde requires this signature.
    #[allow(clippy::trivially_copy_pass_by_ref)]
    pub fn serialize<S: Serializer>(watermark: &i64, serializer: S) -> Result<S::Ok, S::Error> {
        let known = (*watermark != i64::MIN).then_some(*watermark);
        known.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
        let known: Option<i64> = Deserialize::deserialize(deserializer)?;
        Ok(known.unwrap_or(i64::MIN))
    }
}

/// Channels to the merge tasks of a local job, for forecast requests.
#[derive(Debug, Clone)]
pub(super) struct Askable {
    pub plan: Arc<Plan>,
    /// Indexed by internal partition.
    pub merges: Vec<mpsc::Sender<ForecastRequest>>,
}

/// The status of a job, shared by its tasks.
#[derive(Debug, Default)]
pub struct StatusCell {
    kept: Mutex<Kept>,
    missed_more: Notify,
    marked_more: Notify,
}

#[derive(Debug, Default)]
struct Kept {
    /// `status.unreadable` counts the records seen on this broker, including those read twice.
    status: JobStatus,
    /// The unreadable and the late records that have not been logged yet.
    unreadable: Reminder,
    late: Reminder,
    askable: Option<Askable>,
    health: Health,
    offset_tracker: OffsetTracker,
    tracker: Tracker,
    /// The tables of which combine has no copy, each as its input number and the cause.
    fallbacks: Vec<(usize, Fallback)>,
    /// A declared parallelism that takes effect only with the job's next version.
    pending_parallelism: Option<i32>,
    /// The start of the first window that a reset could recompute whole.
    first_whole_ms: Option<i64>,
    /// The latest storage outage that made the job wait, with the status reason for it.
    outage: Option<(Outage, String)>,
}

impl Kept {
    fn settle_offsets(&mut self) {
        let merges = &self.status.merges;
        self.offset_tracker
            .settle(|it| Some(merges.get(&it)?.progress.source_position));
    }
}

impl StatusCell {
    pub fn read(&self) -> JobStatus {
        self.change(|kept| {
            kept.settle_offsets();
            let mut status = kept.status.clone();
            if let Some(Askable { plan, .. }) = &kept.askable {
                status.warnings = kept.health.warnings(&status, plan);
            }
            let accounts = status.sources.iter().filter_map(|(source, position)| {
                Some((
                    *source,
                    kept.offset_tracker.account(*source, position.end_offset)?,
                ))
            });
            status.accounts = accounts.collect();
            status.account = Account::total(status.accounts.values());
            let total = status.account.map_or(u64::MAX, |it| it.unreadable);
            status.unreadable = kept.offset_tracker.reasons(total);
            let may_reset = (kept.askable.as_ref()).is_none_or(|it| it.plan.rules.is_none());
            status.show_gaps(&kept.offset_tracker.gaps(status.version), may_reset);
            let plan = kept.askable.as_ref().map(|askable| &*askable.plan);
            status.disorder = kept.offset_tracker.disorder();
            if let Some(plan) = plan {
                status.has_outer_where = plan.result_filter() == "where";
                status.has_rules = plan.rules.is_some();
                let account = status.account.unwrap_or_default();
                for (reason, records) in &mut status.unreadable {
                    let evidence = Evidence {
                        plan,
                        reason,
                        count: records.count,
                        read: account.processed
                            + account.filtered
                            + account.late
                            + account.unreadable,
                        filtered: account.filtered,
                        source: records.latest.partition,
                        example: records.latest.value.as_deref().map(str::as_bytes),
                    };
                    // Omit the remedy if there is a missing-field warning, whose remedy is better.
                    let lacks_field = status
                        .warnings
                        .iter()
                        .any(|it| it.kind == WarningKind::MissingField);
                    records.remedy = match lacks_field && is_missing_time(reason) {
                        true => String::new(),
                        false => evidence.help(),
                    };
                }
                status.reported_at_ms = clock::now_ms();
                let lost = on_lost_records(&status, plan);
                status.advice.splice(..0, lost);
                let fallbacks = kept.fallbacks.iter();
                (status.advice).extend(fallbacks.map(|it| on_fallback(plan, it.0, it.1)));
                let replicated = on_replicated_tables(&status, plan);
                status.advice.extend(replicated);
                status
                    .advice
                    .extend(kept.first_whole_ms.map(advice::on_skipped_windows));
                let pending = kept.pending_parallelism;
                status
                    .advice
                    .extend(pending.map(|count| on_parallelism(plan, count)));
            }
            let mut progress = kept.tracker.progress(plan, progress_ms());
            if let Some(plan) = plan {
                kept.health.report_causes(&mut progress, plan);
                progress.blind_groups = kept.health.blind_spots.named_groups();
                progress.blind_rules = kept
                    .health
                    .blind_spots
                    .blind_rules(plan, status.merges.len());
                let is_watched = plan.rules.is_none() && plan.late_topic.is_none();
                progress.recently_late =
                    Some(kept.offset_tracker.recently_late(status.reported_at_ms))
                        .filter(|it| is_watched && it.late > 0);
                progress.tolerates_late_records =
                    plan.declares_bound() && !plan.keeps_closed_windows();
                status
                    .advice
                    .extend(advice::on_dropped(kept.offset_tracker.dropped(), plan));
            }
            (progress.latest, progress.account) = (kept.offset_tracker.latest(), status.account);
            progress.filtered = Some(kept.offset_tracker.filtered());
            if plan.is_some_and(|it| it.rules.is_some()) {
                // Report no late records for alert rules: they ignore revisions of windows already
                // evaluated.
                progress.latest.late = 0;
            }
            progress.overdue_ms = plan.map(|_| progress::overdue_ms(&status));
            progress.unreadable_here = kept.status.unreadable.values().map(|it| it.count).sum();
            progress.reason.clone_from(&status.reason);
            let failure = status.last_failure.as_mut().map(|it| &mut it.reason);
            let texts = status.reason.iter_mut().chain(failure);
            texts
                .chain(&mut status.advice)
                .for_each(verdict::unmark_commands);
            status.progress = Some(progress);
            status
        })
    }

    pub(super) fn offset_tracker<T>(&self, change: impl FnOnce(&mut OffsetTracker) -> T) -> T {
        self.change(|kept| change(&mut kept.offset_tracker))
    }

    pub(super) fn set_ledger(&self, internal_partition: i32, ledger: Ledger) {
        let has_missed = self.change(|kept| {
            kept.settle_offsets();
            kept.offset_tracker.set_ledger(internal_partition, ledger)
        });
        if has_missed {
            self.missed_more.notify_one();
        }
    }

    pub(super) fn set_losses(&self, internal_partition: i32, losses: Losses) {
        if self
            .offset_tracker(|offset_tracker| offset_tracker.set_losses(internal_partition, losses))
        {
            self.marked_more.notify_one();
        }
    }

    pub(super) fn blind_spots<T>(
        &self,
        change: impl FnOnce(&mut blind_spots::BlindSpots) -> T,
    ) -> T {
        self.change(|kept| change(&mut kept.health.blind_spots))
    }

    pub(super) fn set_first_whole_window(&self, start_ms: i64) {
        self.change(|kept| kept.first_whole_ms = Some(start_ms));
    }

    pub(super) fn note_outage(&self, outage: Outage, reason: &str) {
        self.change(|kept| kept.outage = Some((outage, reason.to_owned())));
    }

    /// The last storage outage, if it is still the reason in the job's status.
    pub(super) fn outage(&self) -> Option<(Outage, String)> {
        self.change(|Kept { status, outage, .. }| {
            (outage.clone()).filter(|(_, reason)| status.reason.as_ref() == Some(reason))
        })
    }

    pub(super) fn set_pending_parallelism(&self, count: Option<i32>) {
        self.change(|kept| kept.pending_parallelism = count);
    }

    pub(super) fn set_fallbacks(&self, fallbacks: Vec<(usize, Fallback)>) {
        self.change(|kept| kept.fallbacks = fallbacks);
    }

    /// Resolves once the windows that a merge task marks as incomplete may have changed.
    pub(super) async fn marked_more(&self) {
        self.marked_more.notified().await;
    }

    /// Resolves once a merge task has missed more records since the last call.
    pub(super) async fn missed_more(&self) {
        self.missed_more.notified().await;
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut JobStatus) -> T) -> T {
        self.change(|kept| change(&mut kept.status))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Kept) -> T) -> T {
        change(&mut self.kept.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn name_topics(&self, plan: &Plan) {
        self.update(|status| {
            status.name.clone_from(&plan.topic);
            status.source_topic.clone_from(&plan.source.topic);
            status.joined_topics = plan
                .source_topics()
                .into_iter()
                .skip(1)
                .map(str::to_owned)
                .collect();
            status.late_topic.clone_from(&plan.late_topic);
            status.dead_letter_topic.clone_from(&plan.dead_letter_topic);
        });
    }

    pub(super) fn set_askable(&self, askable: Askable) {
        self.change(|kept| kept.askable = Some(askable));
    }

    /// Sets state and reason. Returns true if either has changed.
    pub(super) fn set(&self, state: JobState, reason: Option<&str>) -> bool {
        self.update(|status| {
            let news = status.state != state || status.reason.as_deref() != reason;
            status.state = state;
            status.reason = reason.map(str::to_owned);
            news
        })
    }

    /// Records a failure and sets `state`. Returns true if the state or the reason has changed.
    pub(super) fn fail(&self, state: JobState, reason: &str, at_ms: i64) -> bool {
        self.update(|status| {
            status.last_failure = Some(Failure {
                at_ms,
                reason: reason.to_owned(),
            });
        });
        self.set(state, Some(reason))
    }

    /// Counts records that could not be read.
    pub(super) fn note_unreadable(&self, reason: &str, count: u64, latest: RecordExample) {
        self.change(|kept| {
            let place = (latest.partition, latest.offset);
            let reason = count_reason(&mut kept.status.unreadable, reason, count, latest);
            kept.unreadable.note(reason, count, place);
            kept.health.note_unreadable(reason, count);
        });
    }

    /// Updates the job's warnings and health from its combiner's counters, which restart at 0 with
    /// each new combiner.
    pub(super) fn note_observed(&self, plan: &Plan, counters: &CombinerCounters) {
        let now_ms = progress_ms();
        let (is_due, conditions) = self.change(|kept| {
            let merges = kept.status.merges.values();
            let conditions = Conditions::total(merges.map(|merge| merge.progress.conditions));
            let is_due = kept.health.is_examination_due(counters, conditions, now_ms);
            (is_due, conditions)
        });
        // This decodes records, so it is done outside the lock.
        let examined = is_due.then(|| {
            let with_merge = conditions.added_to(counters);
            of_records(plan, with_merge.as_ref().unwrap_or(counters))
        });
        let sampled = is_due.then(|| SampledFields::new(plan, counters));
        if is_due && let Some(failing) = failing_rules(plan, counters) {
            self.change(|kept| kept.tracker.failing_rules = Some(failing));
        }
        self.change(|Kept { status, health, .. }| {
            if let Some(warnings) = examined {
                health.note_examination(warnings, counters.records_in, conditions, now_ms);
            }
            if let Some(sampled) = sampled {
                health.vanished.note(sampled, now_ms);
            }
            health.update(status, plan, counters, now_ms);
        });
    }

    /// Records the size limit above which results are dropped.
    pub(super) fn note_result_bytes_max(&self, bytes_max: usize) {
        self.change(|kept| kept.health.dropped.set_bytes_max(bytes_max));
    }

    /// Takes a progress sample if one is due, which also shows that combine is still running.
    pub(super) fn note_progress(&self, plan: &Plan, sample: impl FnOnce() -> Sample) {
        let now_ms = progress_ms();
        if self.change(|kept| kept.tracker.wants_sample(now_ms)) {
            let sample = sample();
            self.change(|kept| kept.tracker.note(plan, &kept.status, &sample, now_ms));
        }
    }

    /// Records that the local source logs had everything that their leaders had at `at_ms`, by the
    /// monotonic clock.
    pub(super) fn note_sources_confirmed(&self, at_ms: i64) {
        self.change(|kept| kept.tracker.confirmed_at_ms = Some(at_ms));
    }

    /// Counts records that came too late.
    pub(super) fn note_late(&self, count: u64, latest: &LateRecord) {
        let latest = LateExample {
            partition: latest.record.source_partition,
            offset: latest.record.offset,
            event_time_ms: latest.event_time,
            watermark_ms: latest.watermark,
        };
        self.change(|kept| {
            kept.status.latest_late = Some(latest);
            if kept.status.late_topic.is_none() {
                let place = (latest.partition, latest.offset);
                kept.late.note("their windows had closed", count, place);
            }
        });
    }

    /// Clears the unreadable and late records seen under an earlier declaration, or during an
    /// earlier run of the job on this broker.
    pub(super) fn forget_unused_records(&self) {
        self.change(|kept| kept.tracker = Tracker::default());
        self.change(|Kept { status, health, .. }| {
            status.unreadable.clear();
            status.latest_late = None;
            (status.input_health, status.blindness) = (InputHealth::Unknown, None);
            // Without positions, the job counts as not yet started.
            status.sources.clear();
            *health = Health::default();
        });
    }

    /// Logs a warning about unreadable and late records, at most once a minute.
    pub(super) fn remind(&self, now_ms: i64) {
        let (status, unreadable, late) = self.change(|kept| {
            let unreadable = kept.unreadable.due(now_ms);
            let late = kept.late.due(now_ms);
            let is_due = unreadable.is_some() || late.is_some();
            let topics = (kept.status.name.clone(), kept.status.source_topic.clone());
            (is_due.then_some(topics), unreadable, late)
        });
        let Some((topic, source)) = status else {
            return;
        };
        if let Some(Reminding { count, reasons }) = unreadable {
            logging::warn!(topic, source, count, reasons, "records cannot be read");
        }
        if let Some(Reminding { count, reasons }) = late {
            logging::warn!(
                topic,
                source,
                count,
                reasons,
                "records came too late and are in no result; the declaration has no late topic"
            );
        }
    }
}

/// A derived topic, and the number of a version of its job.
pub(super) type JobKey = (String, u32);

/// All jobs of this broker.
#[derive(Debug)]
pub struct StatusRegistry {
    jobs: RwLock<BTreeMap<JobKey, Arc<StatusCell>>>,
    /// The queue for requests in which other brokers delegate their jobs' work to this one.
    pub inbox: Inbox,
    /// Limits the number of concurrent job status requests that this broker forwards to other
    /// brokers.
    pub(super) forwarded_requests: Semaphore,
}

const FORWARDED_REQUESTS_MAX: usize = 8;

impl Default for StatusRegistry {
    fn default() -> StatusRegistry {
        StatusRegistry {
            jobs: RwLock::default(),
            inbox: Inbox::default(),
            forwarded_requests: Semaphore::new(FORWARDED_REQUESTS_MAX),
        }
    }
}

impl StatusRegistry {
    /// Every job's status in the order of their names.
    pub fn all(&self) -> Vec<JobStatus> {
        self.jobs
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .map(|cell| cell.read())
            .filter(|status| !status.is_aside)
            .collect()
    }

    /// The status of the job that makes a derived topic.
    pub fn job(&self, derived_topic: &str) -> Option<JobStatus> {
        self.versions(derived_topic)
            .into_iter()
            .find(|status| !status.is_aside)
    }

    /// The status of each version of the job that writes a derived topic.
    pub fn versions(&self, derived_topic: &str) -> Vec<JobStatus> {
        let jobs = self.jobs.read().unwrap_or_else(PoisonError::into_inner);
        let key = |number| (derived_topic.to_owned(), number);
        jobs.range(key(0)..=key(u32::MAX))
            .map(|(_, cell)| cell.read())
            .collect()
    }

    /// An anomaly rule's forecasts for a group, for the windows that start at `starts_ms`. `group`
    /// has the group's columns as a JSON object. `None` if the job does not run on this broker, the
    /// rule uses no forecast, or the group is unknown.
    pub async fn usual(
        &self,
        alert_topic: &str,
        alert: &str,
        group: &str,
        starts_ms: &[i64],
    ) -> Option<Vec<Forecast>> {
        let askable = {
            let jobs = self.jobs.read().unwrap_or_else(PoisonError::into_inner);
            let (_, cell) = jobs.iter().find(|((topic, _), _)| topic == alert_topic)?;
            cell.change(|kept| kept.askable.clone())?
        };
        let group = askable.plan.group_of_columns(group)?;
        let count = i32::try_from(askable.merges.len()).ok()?;
        let partition = partition_for_key(askable.plan.group_key(&group).as_bytes(), count);
        let merge = askable.merges.get(usize::try_from(partition).ok()?)?;
        let (reply, answer) = oneshot::channel();
        let forecast_request = ForecastRequest {
            group,
            alert: alert.to_owned(),
            starts_ms: starts_ms.to_owned(),
            reply,
        };
        merge.send(forecast_request).await.ok()?;
        answer.await.ok()?
    }

    pub(super) fn cell(&self, key: &JobKey) -> Arc<StatusCell> {
        let mut jobs = self.jobs.write().unwrap_or_else(PoisonError::into_inner);
        let new = || {
            let cell = StatusCell::default();
            cell.update(|status| (status.name, status.version) = key.clone());
            Arc::new(cell)
        };
        Arc::clone(jobs.entry(key.clone()).or_insert_with(new))
    }

    fn cells(&self) -> Vec<Arc<StatusCell>> {
        let jobs = self.jobs.read().unwrap_or_else(PoisonError::into_inner);
        jobs.values().cloned().collect()
    }

    pub(super) fn remove(&self, key: &JobKey) {
        self.jobs
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(key);
    }
}
