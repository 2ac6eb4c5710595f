//! Measures the time up to which a job has turned its input into results. This determines whether
//! alert rules are blind.
//!
//! A job is modelled as a series of queues: the sources, combine's appends, the internal partitions
//! and merge's appends. Combine samples them about once a second. If combine stops for any reason,
//! so do the samples, and all delays grow with the clock. Event time counts as one more queue,
//! whose end is the time up to which results are due.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use streamgauge_catalog::version::flow_reach_ms;
use streamgauge_diagnostics::Conditions;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::merge::{ChangeFaults, Failures, Merger};

use super::JobStatus;
pub(crate) use super::lag::Cursor;
use super::lag::{Advance, Lag};

const SAMPLE_INTERVAL_MS: i64 = 900;
/// A job has caught up once its delay is at most this. It has stopped catching up if its delay has
/// grown by more than an eighth plus this since it finished its first backlog.
const CAUGHT_UP_MS: i64 = 15_000;
/// The minimum time that a job and its downstream jobs get to process a transaction's records.
const WORK_OFF_MS_MIN: i64 = 60_000;

/// A job's delays and blindness. Durations are as of the time of the report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// How long some stage has had pending work without progress. `None` until the job starts
    /// reading.
    pub stalled_ms: Option<i64>,
    /// The processing lag: the job has processed everything that its sources had this long ago.
    pub delay_ms: i64,
    /// The result lag: the job has written all results that were due this long ago.
    pub result_delay_ms: i64,
    /// The delay that is expected from the job's windows and time settings, and from open and
    /// recent transactions in its sources.
    pub expected_delay_ms: i64,
    /// How far the clock is past the time of the job's next result; 0 if it awaits none.
    pub overdue_ms: Option<i64>,
    /// True if only records close the job's windows, so that no result is due by the wall clock.
    pub waits_for_records: bool,
    /// True while the job works off the backlog that it found when it started on its broker.
    pub is_catching_up: bool,
    /// True if no record has arrived since the job started on its broker. Always false for alert
    /// rules and rollups, whose source is normally silent between windows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_only_backlog: bool,
    /// A message that describes the job's bottleneck; empty if there is none.
    pub bottleneck: String,
    /// The alert rules that do not fit their source, each with the cause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped_rules: BTreeMap<String, String>,
    /// The alert rules that fail on all recent results. `None` until there are enough results to
    /// decide.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_rules: Option<Vec<String>>,
    /// Why the job is blind, such as `dropped results`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub blind_causes: BTreeSet<String>,
    /// The causes of blindness that the job has not ruled out since it started on its broker. Each
    /// entry is a prefix that matches all causes that start with it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub possible_causes: BTreeSet<String>,
    /// The first few groups whose recent records were all lost, as JSON.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub blind_groups: Vec<String>,
    /// The alert rules that cannot be evaluated for some groups. `None` until that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blind_rules: Option<BTreeMap<String, super::BlindRule>>,
    /// Set if the job has dropped late records in the last hour, and has no topic for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recently_late: Option<super::LateShare>,
    /// True if the job declares a bound on out-of-orderness or lateness, and so expects a few late
    /// records.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tolerates_late_records: bool,
    /// The record counts for the hour before the job's last record.
    pub(crate) latest: crate::offset_stats::RecentCounts,
    /// A copy of [`JobStatus::account`], since a job summary has no field for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<super::Account>,
    /// The counts of filtered records, for the same period as `account`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) filtered: Option<crate::offset_stats::Filtered>,
    /// [`JobStatus::reason`] with its commands in backticks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    #[serde(skip)]
    pub(crate) unreadable_here: u64,
}

/// The unreadable records since this broker began to run the job, for a Prometheus counter.
pub fn unreadable_here(job: &JobStatus) -> u64 {
    job.progress.as_ref().map_or(0, |it| it.unreadable_here)
}

impl Progress {
    /// The prefix of the blindness cause for a vanished field. The field's name follows in
    /// backticks.
    pub const MISSING_FIELD: &str = "missing field ";

    /// Removes the group keys, which quote record data, for a user who may not read the records.
    pub fn hide_groups(&mut self) {
        self.blind_groups.clear();
        self.blind_rules
            .iter_mut()
            .flatten()
            .for_each(|(_, it)| it.groups.clear());
    }
}

/// A merge task's part of [`Progress`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MergeProgress {
    /// The watermark at which the task next has something to emit.
    pub due_ms: Option<i64>,
    /// The watermark at which a tree next emits final results or drops state. `due_ms` omits those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) final_ms: Option<i64>,
    /// The number of output batches sent and committed since the task began.
    pub batches_sent: i64,
    pub batches_committed: i64,
    /// The values in the task's outputs that could not be computed.
    pub failures: Failures,
    pub conditions: Conditions,
    pub change_faults: ChangeFaults,
    /// The zero-based index of the task's stage.
    pub stage: usize,
    /// The sum, over all source partitions, of the offsets up to which the task has processed
    /// records.
    pub source_position: u64,
    /// The size of the rows that are buffered until slower tasks of earlier stages catch up.
    pub exchange_bytes: usize,
    /// The size of the lookup tables that the task keeps whole, as if they were in memory.
    pub replicated_table_bytes: usize,
    /// Set while the task waits for keys to expire: the internal offset from which backpressure is
    /// measured, since only later batches can bring the watermark that it needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub examined_to: Option<i64>,
    /// The size of the closed windows that late records can revise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_bytes: Option<usize>,
    /// The floor: only windows that end by this time are final. `None` while no window is final.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floor_ms: Option<i64>,
    /// The floor that the task needs, while it waits for combine to raise it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wanted_floor_ms: Option<i64>,
}

impl MergeProgress {
    pub(crate) fn new(merger: &Merger, (committed, unanswered): (i64, usize)) -> Self {
        let after_reported = merger.reported_to().saturating_add(1);
        MergeProgress {
            due_ms: merger.next_due().map(|due_ms| due_ms.max(after_reported)),
            final_ms: merger.next_final(),
            batches_sent: committed + unanswered as i64,
            batches_committed: committed,
            failures: merger.failures(),
            conditions: Conditions::of(merger),
            change_faults: merger.change_faults(),
            stage: 0,
            source_position: merger.source_position(),
            exchange_bytes: merger.exchange_bytes(),
            replicated_table_bytes: merger.replicated_table_bytes(),
            examined_to: None,
            closed_bytes: merger.floor().map(|_| merger.closed_bytes()),
            floor_ms: merger.floor().filter(|floor| *floor > i64::MIN),
            wanted_floor_ms: None,
        }
    }
}

/// Combine's sample of the positions and ends of the job's queues.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    /// The wall clock.
    pub clock_ms: i64,
    /// For each source partition: a cursor that ends at the last stable offset, and the high
    /// watermark.
    pub sources: Vec<(Cursor, i64)>,
    /// How long ago the mirrors among the sources were complete; `None` if one has not been yet.
    pub mirror_age_ms: Option<i64>,
    /// Like `mirror_age_ms`, but only up to the last stable offsets of the mirrors' sources.
    pub mirror_stable_age_ms: Option<i64>,
    /// For how long the streams have waited for a transaction on the source of a mirrored table.
    pub table_wait_ms: Option<i64>,
    /// How long the watermark has waited for the producers of a failed broker.
    pub producer_wait_ms: Option<i64>,
    /// True if combine has just read part of the job's history for a scan of its event times.
    pub is_scanning_times: bool,
    /// The longest time for which a producer may keep a transaction open.
    pub transaction_ms_max: i64,
    pub appends: Cursor,
    /// A cursor for each internal partition.
    pub merges: Vec<Cursor>,
}

/// Turns samples into [`Progress`]. All instants use the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    pub confirmed_at_ms: Option<i64>,
    pub failing_rules: Option<Vec<String>>,
    /// The instants of the first and of the last sample.
    sampled: Option<(i64, i64)>,
    /// When each queue last advanced. All sources share one entry, since a backlog is read in event
    /// time order.
    advances: Vec<Advance>,
    /// The lag behind the sources' high watermarks.
    offsets: Lag,
    /// The lag behind the sources' last stable offsets.
    stable_offsets: Lag,
    transactions: Transactions,
    event_time: Lag,
    start: Start,
    /// The sum of the sources' end offsets: its first known value and its latest.
    source_ends: Option<(i64, i64)>,
    bottleneck: &'static str,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Start {
    #[default]
    Backlog,
    /// The job finished its initial backlog with this delay, and is reading what has arrived since.
    CatchingUp(i64),
    Over,
}

/// Tracks the delay that is expected because of transactions. A producer such as Flink commits only
/// every few minutes. The coordinator aborts a transaction at its timeout, so only one that stays
/// open longer than the maximum timeout counts as hung.
#[derive(Debug, Default)]
struct Transactions {
    /// The expected delays, each with the instant at which it expires. A sample adds at most one.
    allowances: Vec<(i64, i64)>,
}

impl Transactions {
    /// Records that transactions have held back the input for `open_ms`. If they began before the
    /// first sample, their age is unknown, so downstream jobs may have waited for all of
    /// `bound_ms`.
    fn note(&mut self, open_ms: i64, is_age_known: bool, bound_ms: i64, now_ms: i64) {
        let open_ms = open_ms.min(bound_ms).max(0);
        let delay_ms = if is_age_known { open_ms } else { bound_ms };
        // A commit releases all records at once, so allow the same time again to process them.
        let expires_ms = now_ms + open_ms.max(WORK_OFF_MS_MIN);
        self.allowances.retain(|&(other_ms, until_ms)| {
            until_ms > now_ms && (other_ms > delay_ms || until_ms > expires_ms)
        });
        self.allowances.push((delay_ms, expires_ms));
    }

    fn expected_ms(&self) -> i64 {
        let delays_ms = self.allowances.iter().map(|(delay_ms, _)| *delay_ms);
        delays_ms.max().unwrap_or(0)
    }
}

impl Tracker {
    pub fn wants_sample(&self, now_ms: i64) -> bool {
        let sampled = self.sampled;
        sampled.is_none_or(|(_, last_ms)| now_ms - last_ms >= SAMPLE_INTERVAL_MS)
    }

    pub fn note(&mut self, plan: &Plan, status: &JobStatus, sample: &Sample, now_ms: i64) {
        let first_ms = self.sampled.map_or(now_ms, |(first_ms, _)| first_ms);
        self.sampled = Some((first_ms, now_ms));
        let mirrored_at_ms = sample.mirror_stable_age_ms.map(|age_ms| now_ms - age_ms);
        let ends_at_ms = self.confirmed_at_ms.min(mirrored_at_ms);
        let written_at_ms = ends_at_ms.min(sample.mirror_age_ms.map(|age_ms| now_ms - age_ms));

        let mut inner = vec![(sample.appends, "its internal topic takes no writes")];
        let merges = sample.merges.iter();
        inner.extend(merges.map(|cursor| (*cursor, "its merge stage is behind")));
        inner.extend(status.merges.values().map(|merge| {
            let progress = merge.progress;
            let outputs = Cursor::new(progress.batches_committed, progress.batches_sent);
            (outputs, "its results cannot be written")
        }));
        inner.extend(exchanges(status).map(|it| (it, "a later stage waits for an earlier one")));
        let inner_cursors = || inner.iter().map(|(cursor, _)| *cursor);

        // An open transaction does not count as a stall (`read`), but does count as delay
        // (`written`).
        let mut read = Cursor::default();
        let mut written = Vec::new();
        for (readable, high_watermark) in &sample.sources {
            read.position = read.position.saturating_add(readable.position);
            read.end = read.end.saturating_add(readable.end.max(readable.position));
            written.push(Cursor::new(readable.position, *high_watermark));
        }
        if ends_at_ms.is_some() {
            let first = self.source_ends.map_or(read.end, |(first, _)| first);
            self.source_ends = Some((first, read.end));
        }
        let table_wait_ms = sample.table_wait_ms;
        let awaits_table = table_wait_ms.is_some_and(|it| it <= sample.transaction_ms_max);
        if awaits_table || sample.is_scanning_times {
            read.end = read.position;
        }
        let known = inner_cursors().map(|cursor| (cursor, Some(now_ms)));
        for (at, (cursor, end_at_ms)) in [(read, ends_at_ms)].into_iter().chain(known).enumerate() {
            match self.advances.get_mut(at) {
                Some(advance) => advance.note(cursor, end_at_ms, now_ms),
                None => self.advances.push(Advance::new(cursor, now_ms)),
            }
        }
        let has_unread =
            written_at_ms < ends_at_ms || written.iter().any(|cursor| !cursor.is_at_end());
        written.extend(inner_cursors());
        self.offsets.note(&written, written_at_ms);
        let stable = sample.sources.iter().map(|(readable, _)| *readable);
        let stable = Vec::from_iter(stable.chain(inner_cursors()));
        self.stable_offsets.note(&stable, ends_at_ms);
        let stable_at_ms = self.stable_offsets.complete_at_ms();
        let complete_at_ms = self.offsets.complete_at_ms();
        let open_ms = stable_at_ms.map_or(0, |at_ms| at_ms - complete_at_ms.unwrap_or(first_ms));
        let is_stale = |at_ms: i64| now_ms - at_ms > CAUGHT_UP_MS;
        // Do not count the wait for producers as expected delay while a partition is unreadable.
        let are_read = !self.confirmed_at_ms.is_none_or(is_stale);
        let producer_wait_ms = sample.producer_wait_ms.filter(|_| are_read);
        let open_ms = open_ms.max(table_wait_ms.max(producer_wait_ms).unwrap_or(0));
        let is_age_known = stable_at_ms.or(table_wait_ms).is_none() || complete_at_ms.is_some();
        self.transactions
            .note(open_ms, is_age_known, sample.transaction_ms_max, now_ms);
        let event_time = event_time(plan, status, sample.clock_ms);
        self.event_time.note(&[event_time], Some(now_ms));

        let mut stages = inner.iter().zip(self.advances.iter().skip(1));
        self.bottleneck = match stages.rfind(|(_, advance)| is_stale(advance.at_ms)) {
            Some(((_, stage), _)) => stage,
            None if !are_read => {
                "a source partition has no leader, or the job's replica of it lags"
            }
            None if mirrored_at_ms.is_none_or(is_stale) => "the link of its source lags",
            None if sample.is_scanning_times => "it checks the order of its stored records",
            None if !read.is_at_end() => "it has unread records",
            None if has_unread => "an open transaction in its source holds back records",
            None if !event_time.is_at_end() => {
                "its watermark is held back; check whether a sender's clock stands still or lags"
            }
            None => "",
        };

        // Use the lag behind the last stable offsets: waiting for a transaction is not a backlog.
        self.start = match (self.start, stable_at_ms.map(|at_ms| now_ms - at_ms)) {
            (start, None) => start,
            (_, Some(..=CAUGHT_UP_MS)) => Start::Over,
            (Start::Backlog, Some(delay_ms)) => Start::CatchingUp(delay_ms),
            (Start::CatchingUp(first_ms), Some(delay_ms))
                if delay_ms > first_ms + first_ms / 8 + CAUGHT_UP_MS =>
            {
                Start::Over
            }
            (start, Some(_)) => start,
        };
    }

    pub fn progress(&self, plan: Option<&Plan>, now_ms: i64) -> Progress {
        let (Some(plan), Some((first_ms, _))) = (plan, self.sampled) else {
            return Progress::default();
        };
        let delay_ms = |lag: &Lag| now_ms - lag.complete_at_ms().unwrap_or(first_ms);
        let advanced_at_ms = self.advances.iter().map(|advance| advance.at_ms).min();
        let skipped = plan.rules.as_ref().map(|rules| rules.skipped().clone());
        let reads_results = plan.rules.is_some() || plan.latest.is_some();
        Progress {
            stalled_ms: advanced_at_ms.map(|at_ms| now_ms - at_ms),
            delay_ms: delay_ms(&self.offsets),
            result_delay_ms: delay_ms(&self.event_time),
            expected_delay_ms: expected_delay_ms(plan)
                .saturating_add(self.transactions.expected_ms()),
            waits_for_records: !plan.reports_by_clock(),
            is_catching_up: self.start != Start::Over,
            has_only_backlog: !reads_results
                && self.source_ends.is_none_or(|(first, last)| first == last),
            bottleneck: self.bottleneck.to_owned(),
            skipped_rules: skipped.unwrap_or_default(),
            failing_rules: self.failing_rules.clone(),
            ..Progress::default()
        }
    }
}

/// See [`Progress::overdue_ms`].
pub(super) fn overdue_ms(status: &JobStatus) -> i64 {
    let merges = status.merges.values();
    let times = merges.flat_map(|merge| [merge.progress.due_ms, merge.progress.final_ms]);
    times.flatten().min().map_or(0, |due_ms| {
        status.reported_at_ms.saturating_sub(due_ms).max(0)
    })
}

/// A cursor from the later stages' source position to the first stage's. It reveals rows that wait
/// in an exchange although no log has a lag.
fn exchanges(status: &JobStatus) -> Option<Cursor> {
    let positions = |is_later: bool| {
        let all = status.merges.values().map(|merge| merge.progress);
        let all = all.filter(move |it| (it.stage > 0) == is_later);
        all.map(|it| i64::try_from(it.source_position).unwrap_or(i64::MAX))
    };
    Some(Cursor::new(positions(true).min()?, positions(false).min()?))
}

/// Event time as a queue: the position is the time up to which everything has been emitted, and the
/// end is the time up to which results are due.
///
/// Records may all be hours old, so while they arrive, the wall clock is only an upper bound on the
/// end. The job must then keep up with its fastest partition, and must close its next window.
fn event_time(plan: &Plan, status: &JobStatus, clock_ms: i64) -> Cursor {
    let merges = status.merges.values();
    let due_ms = merges.filter_map(|merge| merge.progress.due_ms).min();
    let due_ms = due_ms.unwrap_or(i64::MAX);
    let sources = status.sources.iter();
    let streams = sources.filter(|(partition, _)| !plan.is_table(**partition));
    let fastest_ms = streams.map(|(_, source)| source.watermark_ms).max();
    let end_ms = match plan.event_time.follows_clock() || status.is_quiet() {
        true => clock_ms,
        false => clock_ms.min(fastest_ms.map_or(due_ms, |fastest_ms| fastest_ms.max(due_ms))),
    };
    Cursor::new(due_ms.saturating_sub(1), end_ms)
}

fn expected_delay_ms(plan: &Plan) -> i64 {
    // Alert rules add no expected delay: the upstream jobs account for the windows.
    if plan.rules.is_some() {
        return 0;
    }
    let step_ms = plan.window.step_ms(0);
    let delays_ms = [
        step_ms.unwrap_or_else(|| plan.window.reach_ms()),
        flow_reach_ms(plan),
        plan.max_out_of_orderness_ms,
        plan.idle_timeout_ms().unwrap_or(0),
        plan.allowed_lateness_ms,
    ];
    delays_ms.into_iter().fold(0, i64::saturating_add)
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;

    use super::*;
    use crate::status::{MergeStatus, SourceStatus};

    /// Samples a job with one-minute windows each second. `at` gives the sample for a second, and
    /// may change the status.
    fn after(seconds: i64, mut at: impl FnMut(i64, &mut JobStatus) -> Sample) -> Progress {
        let text = "topic: t\nfrom: { topic: s }\ntime: record\nwindow: { tumbling: 1m }\n\
                    aggregate: { n: count(*) }\n";
        let plan = compile("t", text).unwrap();
        let (mut tracker, mut status) = (Tracker::default(), JobStatus::default());
        for second in 0..=seconds {
            let sample = at(second, &mut status);
            let sample = Sample {
                clock_ms: second * 1_000,
                mirror_age_ms: sample.mirror_age_ms.or(Some(0)),
                mirror_stable_age_ms: sample.mirror_stable_age_ms.or(Some(0)),
                transaction_ms_max: 900_000,
                ..sample
            };
            tracker.confirmed_at_ms = Some(second * 1_000);
            tracker.note(&plan, &status, &sample, second * 1_000);
        }
        tracker.progress(Some(&plan), seconds * 1_000)
    }

    fn source(position: i64, end: i64) -> Sample {
        Sample {
            sources: vec![(Cursor::new(position.min(end), end), end)],
            ..Sample::default()
        }
    }

    #[test]
    fn a_final_result_that_waits_for_the_watermark_is_overdue() {
        for (due_ms, final_ms, expected_ms) in [
            (None, None, 0),
            (Some(70_000), None, 30_000),
            (None, Some(60_000), 40_000),
            (Some(120_000), Some(60_000), 40_000),
            (None, Some(120_000), 0),
        ] {
            let mut merge = MergeStatus::default();
            (merge.progress.due_ms, merge.progress.final_ms) = (due_ms, final_ms);
            let status = JobStatus {
                reported_at_ms: 100_000,
                merges: [(0, merge)].into(),
                ..JobStatus::default()
            };
            assert_eq!(overdue_ms(&status), expected_ms);
        }
    }

    #[test]
    fn a_quiet_job_has_no_delay() {
        let progress = after(600, |_, _| source(7, 7));
        assert_eq!((progress.stalled_ms, progress.delay_ms), (Some(0), 0));
        assert!(progress.result_delay_ms == 0 && !progress.is_catching_up);
    }

    #[test]
    fn a_stage_that_stands_still_is_not_hidden_by_those_that_go_on() {
        let progress = after(40, |second, _| Sample {
            merges: vec![Cursor::new(second, second), Cursor::new(0, 1)],
            ..source(second, second)
        });
        assert_eq!(progress.stalled_ms, Some(40_000));
        assert_eq!(progress.bottleneck, "its merge stage is behind");
    }

    #[test]
    fn a_later_stage_that_gets_no_further_stalls_the_job() {
        let progress = after(40, |second, status| {
            for (stage, source_position) in [(0, second.unsigned_abs()), (1, 0)] {
                let merge = status.merges.entry(stage as i32).or_default();
                (merge.progress.stage, merge.progress.source_position) = (stage, source_position);
            }
            source(second, second)
        });
        assert_eq!(
            (progress.stalled_ms, progress.delay_ms),
            (Some(40_000), 40_000)
        );
        assert!(progress.bottleneck.contains("later stage"));
    }

    #[test]
    fn a_backfill_is_catching_up_only_as_long_as_it_gains() {
        for (seconds, speed, is_catching_up, is_behind) in [
            (90, 20, true, true),
            (150, 20, true, true),
            (300, 20, false, false),
            (300, 8, true, true),
            (600, 8, false, true),
        ] {
            let progress = after(seconds, |at, _| source(speed * at, 2_000 + 10 * at));
            let found = (progress.is_catching_up, progress.delay_ms > CAUGHT_UP_MS);
            assert_eq!(found, (is_catching_up, is_behind), "{seconds} s at {speed}");
            assert_eq!(progress.stalled_ms, Some(0));
        }
    }

    /// A source that gets a record each second, and is read up to its last stable offset.
    fn in_transaction(stable: i64, second: i64) -> Sample {
        Sample {
            sources: vec![(Cursor::new(stable, stable), second + 1)],
            ..Sample::default()
        }
    }

    #[test]
    fn a_transaction_that_is_open_at_the_start_is_no_backfill() {
        let progress = after(600, |second, _| in_transaction(0, second));
        assert!(!progress.is_catching_up);
        assert_eq!(progress.delay_ms, 600_000);
        // It may have begun long before, and the jobs downstream have waited since then.
        let young = after(1, |second, _| in_transaction(0, second));
        assert!(young.expected_delay_ms >= 900_000);
    }

    #[test]
    fn regular_transactions_are_expected_from_the_first_one_on() {
        for period in [60, 300, 890] {
            for begins in [0, 20] {
                let stable = |second: i64| match second < begins {
                    true => second + 1,
                    false => second - (second - begins) % period,
                };
                for seconds in (0..2 * period + 40).step_by(37) {
                    let progress = after(seconds, |at, _| in_transaction(stable(at), at));
                    let is_expected = progress.delay_ms < progress.expected_delay_ms;
                    assert!(is_expected, "{seconds} s, every {period} s from {begins} s");
                }
            }
        }
    }

    #[test]
    fn a_transaction_that_outlasts_the_longest_timeout_is_not_expected() {
        for begins in [0, 100] {
            let stable = |second: i64| (second + 1).min(begins);
            let progress = after(1_500, |at, _| in_transaction(stable(at), at));
            assert!(progress.delay_ms - progress.expected_delay_ms > 60_000);
            assert!(progress.bottleneck.contains("open transaction"));
        }
    }

    #[test]
    fn a_transaction_explains_a_delay_only_while_its_records_are_worked_off() {
        let quiet_ms = after(1, |_, _| source(7, 7)).expected_delay_ms;
        let allowed_ms = |seconds: i64, open: std::ops::Range<i64>| {
            let progress = after(seconds, |at, _| match open.contains(&at) {
                true => in_transaction(open.start, at),
                false => source(at + 1, at + 1),
            });
            progress.expected_delay_ms - quiet_ms
        };
        assert_eq!(allowed_ms(600, 100..400), 300_000);
        assert_eq!(allowed_ms(800, 100..400), 0);
        assert_eq!(allowed_ms(100, 0..2), 0);
    }

    #[test]
    fn a_transaction_on_the_source_of_a_mirror_is_expected_but_a_link_that_is_down_is_not() {
        let mirror = |is_link_up: bool| {
            after(300, |second, _| Sample {
                mirror_age_ms: Some(second * 1_000),
                mirror_stable_age_ms: Some(if is_link_up { 0 } else { second * 1_000 }),
                ..source(7, 7)
            })
        };
        let (up, down) = (mirror(true), mirror(false));
        assert_eq!((up.stalled_ms, up.delay_ms), (Some(0), 300_000));
        assert!(up.expected_delay_ms > 300_000 && up.bottleneck.contains("open transaction"));
        assert_eq!(down.stalled_ms, Some(300_000));
        assert!(down.expected_delay_ms < 300_000 && down.bottleneck.contains("link"));
    }

    #[test]
    fn transactions_on_the_source_of_a_mirrored_table_are_expected_unless_they_hang() {
        // The stream gets a record each second, and is read up to the table's last commit.
        let lookups = |seconds: i64, period: i64| {
            after(seconds, |second, _| {
                let (open, read) = (second % period, second - second % period);
                let table_wait_ms = (open > 5).then_some(open * 1_000);
                let end = table_wait_ms.map_or(second + 1, |_| read);
                Sample {
                    sources: vec![(Cursor::new(read, second + 1), end)],
                    mirror_age_ms: Some(open * 1_000),
                    table_wait_ms,
                    ..Sample::default()
                }
            })
        };
        for seconds in (0..2_500).step_by(89) {
            let progress = lookups(seconds, 800);
            assert!(progress.stalled_ms < Some(CAUGHT_UP_MS), "{seconds} s");
            assert!(
                progress.delay_ms < progress.expected_delay_ms,
                "{seconds} s"
            );
        }
        assert_eq!(lookups(1_000, 9_000).stalled_ms, Some(100_000));
    }

    #[test]
    fn old_records_are_no_delay_but_a_clock_that_stands_still_is() {
        let result_delay_ms = |speed: i64| {
            let progress = after(600, |second, status| {
                let watermark_ms = speed * second * 1_000 - 7_200_000;
                let partition = SourceStatus {
                    watermark_ms,
                    ..SourceStatus::default()
                };
                let mut merge = MergeStatus::default();
                merge.progress.due_ms = Some((watermark_ms.div_euclid(60_000) + 1) * 60_000);
                (status.sources, status.merges) = ([(0, partition)].into(), [(0, merge)].into());
                source(second, second)
            });
            assert!(speed > 0 || progress.bottleneck.contains("sender's clock"));
            progress.result_delay_ms - progress.expected_delay_ms
        };
        assert!(result_delay_ms(1) < 0);
        assert!(result_delay_ms(0) > 500_000);
    }
}
