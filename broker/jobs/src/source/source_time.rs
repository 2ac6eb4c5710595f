//! Advances a source partition's watermark without records, when it is known that no earlier event
//! times will follow. Windows then fire without a further record, and no record is late.
//!
//! - `time: append`: the partition's leader promises it, see `shard/partition/append_times.rs`. The
//!   job asks when its clock has passed the end of a window, and has read all records.
//! - `time: processing`: the job's own clock tells.
//! - The source has the results of another job, and their times count: that job tells how far they
//!   are complete, see `shard/derived_times.rs`. Alert rules do not wait for that. They are
//!   evaluated once the job has reported a window, and again if it revises the result.
//!
//! In all other cases, only records advance the watermark, and idle partitions do not hold it back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use streamgauge_aggregates::watermark::UNORDERED;
use streamgauge_physical_plan::events::{source_id, split_source};
use streamgauge_physical_plan::plan::Finality;
use streamgauge_replica::shard::derived_times::DerivedTime;
use streamgauge_replica::shard::event::TimeBound;
use streamgauge_stream::combine::{CombineError, Combiner};

use crate::partitions::log::{JobLog, LogError};

/// The minimum and maximum retry backoff when a response does not reach the requested time.
const RETRY_MS_MIN: i64 = 2;
const RETRY_MS_MAX: i64 = 250;
const LOST_GROUPS_TIMEOUT: Duration = Duration::from_millis(250);

/// Clock skew up to this is ignored, since it may be just the latency of a response.
const CLOCK_DIFFERENCE_MS_MIN: i64 = 50;

/// How long a leader's clock is assumed to stay behind. After that, the leader is queried again,
/// because its clock may have been corrected.
const CLOCK_BEHIND_MS_MAX: i64 = 5_000;

/// Where the job gets a lower bound on a source partition's future event times.
#[derive(Clone, Default)]
pub enum SourceTime {
    #[default]
    Records,
    Append,
    Processing,
    /// The upstream job that writes the source topic. `job` is partition 0 of its internal topic.
    Results {
        job: Arc<dyn JobLog>,
        /// The maximum out-of-orderness of the upstream job's results.
        disorder_ms: i64,
        /// How far the results' event times may lie behind the time that the upstream job reports.
        slack_ms: i64,
    },
    /// Several tasks of the upstream job write to each partition, and the event time is a field
    /// that need not be the result's time. The watermark follows the records, but never passes the
    /// upstream job's watermark.
    Interleaved {
        job: Arc<dyn JobLog>,
        /// The bound on out-of-orderness.
        slack_ms: i64,
    },
    /// The upstream job whose results this job's alert rules evaluate.
    Reports(Arc<dyn JobLog>, Finality),
}

/// A guarantee that all records at or after `end_offset` have event times after `time_ms`.
#[derive(Debug, Clone)]
pub struct Promise {
    /// The groups whose records the upstream job has lost, as JSON.
    lost_groups: Bytes,
    end_offset: i64,
    time_ms: i64,
    /// For alert rules: the time up to which the upstream job has emitted windows by the wall
    /// clock.
    reported_ms: Option<i64>,
    /// True if no new results are expected until the upstream job receives records again.
    is_quiet: bool,
}

type PendingRequest = BoxFuture<'static, Result<Promise, LogError>>;

fn of_appends(bound: BoxFuture<'static, Result<TimeBound, LogError>>) -> PendingRequest {
    Box::pin(async move {
        let TimeBound {
            end_offset,
            time_ms,
        } = bound.await?;
        Ok(Promise {
            end_offset,
            time_ms,
            lost_groups: Bytes::new(),
            reported_ms: None,
            is_quiet: false,
        })
    })
}

fn of_results(
    time: BoxFuture<'static, Result<(DerivedTime, Bytes), LogError>>,
    slack_ms: i64,
) -> PendingRequest {
    Box::pin(async move {
        let (time, lost_groups) = time.await?;
        Ok(Promise {
            end_offset: time.end_offset,
            lost_groups,
            time_ms: time.time_ms.saturating_sub(slack_ms),
            reported_ms: None,
            is_quiet: time.is_quiet,
        })
    })
}

fn of_reports(
    time: BoxFuture<'static, Result<(DerivedTime, Bytes), LogError>>,
    finality: Finality,
) -> PendingRequest {
    Box::pin(async move {
        let (time, lost_groups) = time.await?;
        let (time_ms, reported_ms) = finality.complete_to(time.watermark_ms, time.reported_ms);
        Ok(Promise {
            end_offset: time.end_offset,
            lost_groups,
            time_ms,
            reported_ms: Some(reported_ms),
            is_quiet: false,
        })
    })
}

/// Requests and applies the `Promise`s about future event times for a job's source partitions.
pub struct SourceTimes {
    partitions: BTreeMap<i32, PartitionTime>,
    answers: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// For each input: the upstream job's lost groups, as last passed to the combiner.
    lost_groups: BTreeMap<usize, Bytes>,
}

pub type Answer = (i32, Result<Promise, LogError>);

#[derive(Default)]
struct PartitionTime {
    time: SourceTime,
    is_asked: bool,
    /// A received promise. It applies once all records below its `end_offset` have been read.
    promise: Option<Promise>,
    is_quiet: bool,
    /// The time up to which the upstream job has emitted its windows.
    reported_ms: Option<i64>,
    asked_at_ms: i64,
    wanted_ms: i64,
    /// How far the partition leader's clock is ahead of this broker's; 0 if the skew is small.
    ahead_ms: i64,
    /// When `ahead_ms` was measured.
    ahead_at_ms: i64,
    /// When to retry after a request that failed or did not reach `wanted_ms`.
    ask_at_ms: i64,
    retry_ms: i64,
    refusal: Option<LogError>,
}

impl SourceTimes {
    /// `sources` has the source id and the kind of time of each source partition.
    pub fn new(sources: impl IntoIterator<Item = (i32, SourceTime)>) -> SourceTimes {
        let partition = |(source, time)| {
            (
                source,
                PartitionTime {
                    time,
                    ..PartitionTime::default()
                },
            )
        };
        SourceTimes {
            partitions: sources.into_iter().map(partition).collect(),
            answers: FuturesUnordered::new(),
            lost_groups: BTreeMap::new(),
        }
    }

    /// True if the watermark of some partition can advance without further records.
    pub fn are_known(&self) -> bool {
        self.partitions
            .values()
            .any(|state| !matches!(state.time, SourceTime::Records))
    }

    /// True if a partition without new records may be idle.
    pub fn may_be_idle(&self, partition: i32) -> bool {
        self.partitions
            .get(&partition)
            .is_some_and(|state| match state.time {
                SourceTime::Records | SourceTime::Interleaved { .. } => true,
                SourceTime::Append | SourceTime::Processing | SourceTime::Reports(..) => false,
                SourceTime::Results { .. } => state.is_quiet,
            })
    }

    /// True if only the partition's records move its watermark.
    pub(crate) fn is_by_records(&self, partition: i32) -> bool {
        let time = self.partitions.get(&partition).map(|state| &state.time);
        matches!(time, Some(SourceTime::Records))
    }

    /// False if the partition's watermark needs event times that a pre-aggregate does not have.
    pub fn may_delegate(&self, partition: i32) -> bool {
        let time = self.partitions.get(&partition).map(|state| &state.time);
        !matches!(time, Some(SourceTime::Interleaved { .. }))
    }

    /// A status message if the last request for some partition's time bound failed.
    pub fn refusal(&self) -> Option<String> {
        self.partitions.iter().find_map(|(source, partition)| {
            let (_, index) = split_source(*source);
            let refusal = partition.refusal.as_ref()?;
            Some(format!(
                "the time of source partition {index} is not known: {refusal}"
            ))
        })
    }

    /// Initialises a partition in a new combiner. `reached_ms` is merge's greatest watermark. With
    /// `time: processing`, all records get later times, even if the clock has been set back.
    pub fn begin(
        &mut self,
        combiner: &mut Combiner,
        partition: i32,
        reached_ms: Option<i64>,
    ) -> Result<(), CombineError> {
        let Some(state) = self.partitions.get_mut(&partition) else {
            return Ok(());
        };
        // Forget the clock skew and the backoff, since the partition's leader may have changed.
        (state.ahead_ms, state.ask_at_ms) = (0, 0);
        // The new combiner has not received the reported time yet.
        state.reported_ms = None;
        self.lost_groups.clear();
        match (&state.time, reached_ms) {
            (SourceTime::Processing, Some(reached_ms)) => {
                combiner.advance_watermark(partition, reached_ms)?
            }
            (SourceTime::Results { disorder_ms, .. }, _) => {
                combiner.set_disorder(partition, *disorder_ms)
            }
            (SourceTime::Interleaved { .. }, _) => combiner.set_disorder(partition, UNORDERED),
            _ => {}
        }
        Ok(())
    }

    /// Ends the idleness of inputs from upstream jobs that have `unread` partitions. Call this
    /// before reading.
    pub fn note_unread(
        &mut self,
        combiner: &mut Combiner,
        unread: &[i32],
        now_ms: i64,
    ) -> Result<(), CombineError> {
        let inputs = unread.chunk_by(|one, other| split_source(*one).0 == split_source(*other).0);
        inputs
            .filter_map(<[i32]>::first)
            .try_for_each(|source| self.end_quiet(combiner, *source, now_ms))
    }

    /// Call this before reading a partition. With `time: processing`, its records get `now_ms`.
    pub fn begin_read(
        &self,
        combiner: &mut Combiner,
        partition: i32,
        now_ms: i64,
    ) -> Result<(), CombineError> {
        match self.partitions.get(&partition).map(|state| &state.time) {
            Some(SourceTime::Processing) => combiner.advance_watermark(partition, now_ms - 1),
            _ => Ok(()),
        }
    }

    /// Advances the source partitions' watermarks by the promises received. Requests a new promise
    /// for each partition whose clock has passed one of the `targets`. Returns when to call this
    /// again, unless a response arrives earlier.
    pub fn advance(
        &mut self,
        combiner: &mut Combiner,
        sources: &BTreeMap<i32, Arc<dyn JobLog>>,
        targets: &[i64],
        now_ms: i64,
    ) -> Result<Option<i64>, CombineError> {
        let watermarks: Vec<(i32, i64)> = combiner
            .source_watermarks()
            .map(|(partition, state)| (partition, state.watermark))
            .collect();
        // Take the newest time per input: results may be ahead of the clock in only some
        // partitions.
        let mut newest_by_input: BTreeMap<usize, i64> = BTreeMap::new();
        for (partition, _) in &watermarks {
            let newest = newest_by_input.entry(split_source(*partition).0);
            let newest = newest.or_insert(i64::MIN);
            *newest = combiner.newest_ms(*partition).max(*newest);
        }
        let mut again_at_ms: Option<i64> = None;
        let mut call_again = |at_ms: i64| {
            again_at_ms = Some(again_at_ms.map_or(at_ms, |other| other.min(at_ms)));
        };
        for ((partition, mut watermark), state) in
            watermarks.into_iter().zip(self.partitions.values_mut())
        {
            let next_offset = combiner.next_offset(partition).unwrap_or(0);
            let newest_ms = combiner.newest_ms(partition);
            if let Some(promise) = state
                .promise
                .take_if(|promise| next_offset >= promise.end_offset)
            {
                let time_ms = match state.time {
                    // Cap the promise, since the leader's clock may be wrong and the watermark
                    // never goes back.
                    SourceTime::Append => promise.time_ms.min(now_ms.max(state.wanted_ms)),
                    SourceTime::Interleaved { slack_ms, .. } => {
                        let of_records = newest_ms.saturating_sub(slack_ms).saturating_sub(1);
                        promise.time_ms.min(of_records)
                    }
                    _ => promise.time_ms,
                };
                // Cap the time, since the upstream job may run on a broker whose clock is ahead.
                let time_max = combiner.source_time_max(now_ms);
                let time_ms = time_ms.min(time_max);
                combiner.advance_watermark(partition, time_ms)?;
                if let Some(reported_ms) = promise.reported_ms.map(|it| it.min(time_max)) {
                    combiner.note_reported(partition, reported_ms)?;
                    state.reported_ms = state.reported_ms.max(Some(reported_ms));
                }
                match time_ms.max(state.reported_ms.unwrap_or(watermark)) >= state.wanted_ms {
                    true => state.retry_ms = 0,
                    false => state.retry_later(now_ms),
                }
                watermark = watermark.max(time_ms);
            }
            watermark = watermark.max(state.reported_ms.unwrap_or(watermark));
            if matches!(state.time, SourceTime::Append) {
                state.note_clock(watermark.saturating_add(1), now_ms, false);
            }
            state.forget_slow_clock(now_ms);
            let clock_ms = match state.time {
                // Interleaved records do not advance the watermark by themselves, and may be ahead
                // of the clock.
                SourceTime::Interleaved { .. } => now_ms.max(newest_ms.saturating_add(1)),
                SourceTime::Results { .. } | SourceTime::Reports(..) => {
                    let newest_ms = newest_by_input.get(&split_source(partition).0);
                    now_ms.max(newest_ms.map_or(now_ms, |it| it.saturating_add(1)))
                }
                _ => now_ms.saturating_add(state.ahead_ms),
            };
            let to_come = || targets.iter().filter(|target| **target > watermark);
            if let Some(next) = to_come().filter(|target| **target >= clock_ms).min() {
                call_again(next.saturating_add(1).saturating_sub(state.ahead_ms));
            }
            let Some(wanted_ms) = to_come().filter(|target| **target < clock_ms).max() else {
                continue;
            };
            if state.is_asked || state.promise.is_some() {
                continue;
            }
            if (now_ms + 1..=now_ms + RETRY_MS_MAX).contains(&state.ask_at_ms) {
                call_again(state.ask_at_ms);
                continue;
            }
            let Some(source) = sources.get(&partition) else {
                continue;
            };
            let request = match &state.time {
                SourceTime::Records => continue,
                SourceTime::Processing => {
                    combiner.advance_watermark(partition, now_ms - 1)?;
                    continue;
                }
                // No request is needed: the unread records will advance the watermark. If none is
                // readable, the next commit wakes the job.
                SourceTime::Append if next_offset < source.high_watermark() => continue,
                SourceTime::Append => of_appends(source.time_bound(*wanted_ms)),
                SourceTime::Results { job, slack_ms, .. }
                | SourceTime::Interleaved { job, slack_ms } => {
                    // Request no future time: the upstream job keeps only the latest requested
                    // time, which its clock must reach.
                    let wanted_ms = now_ms.min(*wanted_ms).saturating_add(*slack_ms);
                    of_results(
                        job.derived_progress(split_source(partition).1, wanted_ms),
                        *slack_ms,
                    )
                }
                SourceTime::Reports(job, finality) => {
                    // Request wall-clock results from the upstream job only for times in the past.
                    let past_ms = to_come().copied().filter(|target| *target < now_ms).max();
                    let needed_ms = past_ms.map(|it| finality.needed_ms(it));
                    let wish_ms = needed_ms.filter(|it| *it < now_ms).or(past_ms);
                    let time = job.derived_progress(partition, wish_ms.unwrap_or(i64::MIN));
                    of_reports(time, *finality)
                }
            };
            state.is_asked = true;
            state.asked_at_ms = now_ms;
            state.wanted_ms = *wanted_ms;
            self.answers
                .push(Box::pin(async move { (partition, request.await) }));
        }
        Ok(again_at_ms)
    }

    /// Fetches the groups whose records the upstream jobs have lost. Upstream results advance the
    /// watermark past those groups' empty windows, so call this between reading and flushing.
    pub async fn fetch_lost_groups(&mut self, combiner: &mut Combiner) {
        let firsts = self
            .partitions
            .iter()
            .filter(|(at, _)| split_source(**at).1 == 0);
        let requests = Vec::from_iter(firsts.filter_map(|(at, state)| match &state.time {
            SourceTime::Results { job, .. } | SourceTime::Reports(job, _) => {
                Some((*at, job.derived_progress(0, i64::MIN)))
            }
            _ => None,
        }));
        for (source, request) in requests {
            // Use a timeout, so that an unresponsive upstream job does not delay the results it has
            // written.
            if let Ok(Ok((_, groups))) = tokio::time::timeout(LOST_GROUPS_TIMEOUT, request).await {
                inherit(&mut self.lost_groups, source, &groups, combiner);
            }
        }
    }

    /// Waits for the next response to a time request; `None` if no request is in flight.
    pub async fn next_answer(&mut self) -> Option<Answer> {
        self.answers.next().await
    }

    /// Handles the response to a time request: stores its promise, or schedules a retry.
    pub fn take(
        &mut self,
        (at, answer): Answer,
        combiner: &mut Combiner,
        now_ms: i64,
    ) -> Result<(), CombineError> {
        let Some(partition) = self.partitions.get_mut(&at) else {
            return Ok(());
        };
        partition.is_asked = false;
        match answer {
            Ok(promise) => {
                if matches!(partition.time, SourceTime::Append) {
                    // A promise that reaches `wanted_ms` may be old, so it is only a lower bound on
                    // the leader's clock.
                    let is_exact = promise.time_ms < partition.wanted_ms;
                    let leader_ms = promise.time_ms.saturating_add(1);
                    partition.note_clock(leader_ms, partition.asked_at_ms, is_exact);
                }
                partition.refusal = None;
                let is_quiet = promise.is_quiet;
                inherit(&mut self.lost_groups, at, &promise.lost_groups, combiner);
                partition.promise = Some(promise);
                match (&partition.time, is_quiet) {
                    (SourceTime::Results { .. }, false) => self.end_quiet(combiner, at, now_ms)?,
                    (_, is_quiet) => partition.is_quiet = is_quiet,
                }
            }
            Err(refusal) => {
                partition.refusal = Some(refusal);
                partition.retry_later(now_ms);
            }
        }
        Ok(())
    }

    /// Marks all partitions of an input as active, because its upstream job has resumed. That job
    /// writes a window's results to one partition after another, so none may count as idle.
    fn end_quiet(
        &mut self,
        combiner: &mut Combiner,
        source: i32,
        now_ms: i64,
    ) -> Result<(), CombineError> {
        let (input, _) = split_source(source);
        let of_input = self
            .partitions
            .range_mut(source_id(input, 0)..source_id(input + 1, 0));
        for (index, partition) in
            of_input.take_while(|(_, state)| matches!(state.time, SourceTime::Results { .. }))
        {
            partition.is_quiet = false;
            combiner.expect_records(*index, now_ms)?;
        }
        Ok(())
    }
}

fn inherit(
    known: &mut BTreeMap<usize, Bytes>,
    source: i32,
    groups: &Bytes,
    combiner: &mut Combiner,
) {
    let (input, _) = split_source(source);
    if known.insert(input, groups.clone()).unwrap_or_default() != groups {
        combiner.inherit_lost_groups(input, serde_json::from_slice(groups).unwrap_or_default());
    }
}

impl PartitionTime {
    /// Updates the estimated clock skew, so that windows close on time despite it. The leader's
    /// clock read `leader_ms` when the local one read `now_ms`; unless `is_exact`, that is a lower
    /// bound.
    fn note_clock(&mut self, leader_ms: i64, now_ms: i64, is_exact: bool) {
        let ahead_ms = leader_ms.saturating_sub(now_ms);
        if is_exact || ahead_ms > self.ahead_ms {
            self.ahead_ms = match ahead_ms.saturating_abs() > CLOCK_DIFFERENCE_MS_MIN {
                true => ahead_ms,
                false => 0,
            };
            self.ahead_at_ms = now_ms;
        }
    }

    /// Expires an estimate that the leader's clock is behind. That estimate postpones requests, so
    /// a corrected clock would go unnoticed. The job's waits are short, so it calls this often
    /// enough.
    fn forget_slow_clock(&mut self, now_ms: i64) {
        let age_ms = now_ms.saturating_sub(self.ahead_at_ms).saturating_abs();
        if age_ms >= CLOCK_BEHIND_MS_MAX {
            self.ahead_ms = self.ahead_ms.max(0);
        }
    }

    fn retry_later(&mut self, now_ms: i64) {
        self.retry_ms = (self.retry_ms * 2).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
        self.ask_at_ms = now_ms + self.retry_ms;
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;
    use streamgauge_stream::combine::CombinerConfig;

    use super::*;
    use crate::test_util::memory::MemoryLog;

    #[test]
    fn no_partition_is_idle_once_one_of_them_has_new_results() {
        let text = "topic: minutes\nfrom: { topic: seconds }\ntime: record\n\
                    window: { tumbling: 1m }\naggregate: { n: count(*) }\n";
        let plan = Arc::new(compile("minutes", text).unwrap());
        let mut combiner = Combiner::new(plan, CombinerConfig::new(1, 2));
        let job = Arc::new(MemoryLog::default());
        let time = SourceTime::Results {
            job,
            disorder_ms: 0,
            slack_ms: 0,
        };
        let mut times = SourceTimes::new([(0, time.clone()), (1, time)]);
        let quiet = Promise {
            lost_groups: Bytes::new(),
            end_offset: 0,
            time_ms: 5,
            reported_ms: None,
            is_quiet: true,
        };
        for partition in 0..2 {
            combiner.assign_source(partition, 1, 0, 0);
            let answer = (partition, Ok(quiet.clone()));
            times.take(answer, &mut combiner, 0).unwrap();
        }
        let now_ms = 3_600_000;
        let are_idle = |combiner: &mut Combiner, times: &SourceTimes| {
            for partition in (0..2).filter(|partition| times.may_be_idle(*partition)) {
                combiner.caught_up(partition, now_ms).unwrap();
            }
            let states = combiner.source_watermarks();
            Vec::from_iter(states.map(|(_, state)| state.idle))
        };
        assert_eq!(are_idle(&mut combiner, &times), [true, true]);
        times.note_unread(&mut combiner, &[0], now_ms).unwrap();
        assert_eq!(are_idle(&mut combiner, &times), [false, false]);
        // This answer was on its way when the results came.
        times.take((0, Ok(quiet)), &mut combiner, now_ms).unwrap();
        assert_eq!(are_idle(&mut combiner, &times), [false, false]);
    }
}
