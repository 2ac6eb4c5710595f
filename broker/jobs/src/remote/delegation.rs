//! Delegates pre-aggregation to the leaders of busy source partitions, so that the job leader
//! receives partial aggregates instead of records. The aggregator's
//! `stream/combine/pre_aggregate.rs` explains why the results are the same.
//!
//! Each broker gets one request at a time, covering all partitions that it leads. The job leader
//! reads the other partitions itself: its own, those with little traffic, and those whose request
//! has failed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::events::split_source;
use streamgauge_process::logging;
use streamgauge_stream::combine::pre_aggregate::{PreAggregate, PreAggregateStart};
use streamgauge_stream::combine::{CombineError, Combiner};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::worker::fold::{FoldRequest, Hold};
use super::worker::{self, Request};
use crate::partitions::log::JobLog;
use crate::source::source_time::SourceTimes;
use crate::spec::{JobContext, JobSpec, RESULT_INTERVAL_MS, TimeSpec};

/// The time over which traffic is measured, and after which leaders are looked up again.
const PERIOD: Duration = Duration::from_secs(1);

pub struct Delegation {
    job: JobContext,
    spec: Arc<JobSpec>,
    workers: BTreeMap<i32, Worker>,
    looked_at: Option<Instant>,
    answers: JoinSet<(i32, Result<Bytes, String>)>,
}

/// Another broker that leads source partitions.
#[derive(Default)]
struct Worker {
    partitions: Vec<i32>,
    /// The sum of these partitions' stable offsets at the start of the period.
    ends: Option<i64>,
    is_busy: bool,
    /// True if the last pre-aggregate reached the ends of the logs.
    is_live: bool,
    rests_until: Option<Instant>,
    asked: Option<Asked>,
    records: u64,
}

struct Asked {
    partitions: Vec<i32>,
    start: PreAggregateStart,
    is_held: bool,
    pre_aggregate: Option<PreAggregate>,
}

/// How the combiner gets the next records of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    Read,
    /// Add the pre-aggregate that the broker with this id has returned.
    Add(i32),
    /// Wait for an imminent pre-aggregate. Later event times of other partitions wait too.
    Await,
    /// Skip the partition for now: its leader is batching records in a long poll.
    Held,
}

impl Delegation {
    pub fn new(job: JobContext, spec: Arc<JobSpec>) -> Delegation {
        Delegation {
            job,
            spec,
            workers: BTreeMap::new(),
            looked_at: None,
            answers: JoinSet::new(),
        }
    }

    pub fn turn(&self, partition: i32) -> Turn {
        let mut asked = self
            .workers
            .iter()
            .filter_map(|(broker, worker)| Some((*broker, worker.asked.as_ref()?)));
        match asked.find(|(_, asked)| asked.partitions.binary_search(&partition).is_ok()) {
            None => Turn::Read,
            Some((broker, asked)) if asked.pre_aggregate.is_some() => Turn::Add(broker),
            Some((_, asked)) if asked.is_held => Turn::Held,
            Some(_) => Turn::Await,
        }
    }

    /// True while another broker reads some partitions for the job.
    pub fn is_active(&self) -> bool {
        self.workers.values().any(|it| it.asked.is_some())
    }

    /// True if a backlog of this partition would be delegated to another broker.
    pub fn has_worker(&self, partition: i32) -> bool {
        let mut workers = self.workers.values();
        workers.any(|it| it.partitions.binary_search(&partition).is_ok())
    }

    /// The number of records that each other broker has pre-aggregated.
    pub fn records(&self) -> BTreeMap<i32, u64> {
        let records = self
            .workers
            .iter()
            .map(|(broker, worker)| (*broker, worker.records));
        records.filter(|(_, records)| *records > 0).collect()
    }

    /// Requests pre-aggregates from brokers that have enough records and no pending request.
    /// Partitions that wait for their producers are read locally, since a pre-aggregate does not
    /// show how far a held watermark may advance later.
    pub fn ask(
        &mut self,
        combiner: &mut Combiner,
        sources: &BTreeMap<i32, Arc<dyn JobLog>>,
        times: &SourceTimes,
        is_awaited: impl Fn(i32) -> bool,
        now_ms: i64,
    ) -> Result<(), CombineError> {
        if self.looked_at.is_none_or(|at| at.elapsed() >= PERIOD) {
            self.look(sources);
        }
        for (&broker, worker) in &mut self.workers {
            if worker.asked.is_some()
                || worker
                    .rests_until
                    .is_some_and(|until| Instant::now() < until)
            {
                continue;
            }
            let mut partitions = worker.partitions.clone();
            partitions.retain(|it| {
                combiner.may_delegate(*it) && times.may_delegate(*it) && !is_awaited(*it)
            });
            let lag_of = |partition: &i32| {
                let end = sources.get(partition)?.stable_offset();
                let end = end.min(combiner.end_offset(*partition));
                Some((end - combiner.next_offset(*partition)?).max(0))
            };
            let lag: i64 = partitions.iter().filter_map(lag_of).sum();
            let has_backlog = lag >= self.job.config.delegated_records_min;
            let is_live = lag > 0 && worker.is_busy && (worker.is_live || !has_backlog);
            let hold = is_live
                .then(|| hold(&self.job, &self.spec, combiner, &partitions, now_ms))
                .flatten();
            let (hold, permit) = hold
                .and_then(|hold| Some((hold, self.job.cluster.hold_request()?)))
                .unzip();
            if hold.is_none() && !has_backlog {
                continue;
            }
            partitions
                .iter()
                .try_for_each(|partition| times.begin_read(combiner, *partition, now_ms))?;
            let start = combiner.pre_aggregate_start(&partitions);
            let request = Request::Fold(Box::new(FoldRequest {
                topic: self.spec.name.clone(),
                declaration: self.spec.version.declaration.clone(),
                inputs: self.spec.inputs.iter().map(|input| input.topic).collect(),
                internal: Some(self.spec.internal),
                start: start.clone(),
                now_ms,
                hold: hold.unwrap_or_default(),
            }));
            let asking = worker::ask(
                &*self.job.cluster,
                broker,
                &request,
                hold.unwrap_or_default().time,
            );
            self.answers.spawn(async move {
                let _permit = permit;
                (broker, asking.await)
            });
            worker.asked = Some(Asked {
                partitions,
                start,
                is_held: hold.is_some(),
                pre_aggregate: None,
            });
        }
        Ok(())
    }

    /// Finds the leaders, and measures their traffic.
    fn look(&mut self, sources: &BTreeMap<i32, Arc<dyn JobLog>>) {
        self.looked_at = Some(Instant::now());
        let mut ends = BTreeMap::<i32, i64>::new();
        self.workers
            .values_mut()
            .for_each(|worker| worker.partitions.clear());
        for (&source, log) in sources {
            if let Some(leader) = self.other_leader(source) {
                self.workers
                    .entry(leader)
                    .or_default()
                    .partitions
                    .push(source);
                *ends.entry(leader).or_default() += log.stable_offset();
            }
        }
        for (broker, worker) in &mut self.workers {
            let before = std::mem::replace(&mut worker.ends, ends.get(broker).copied());
            let records = worker.ends.zip(before).map(|(now, before)| now - before);
            worker.is_busy = records >= Some(self.job.config.delegated_records_min);
        }
    }

    fn other_leader(&self, source: i32) -> Option<i32> {
        let (plan, (input, partition)) = (&self.job.plan, split_source(source));
        if plan.lookup_depth(source) > 0 || plan.rules.is_some() {
            return None;
        }
        let leader = self
            .job
            .cluster
            .worker(self.spec.inputs.get(input)?.topic.topic_id, partition)?;
        (leader != self.job.config.broker_id).then_some(leader)
    }

    /// Waits for the next response, and stores it. Returns `None` if no request is pending.
    pub async fn next_answer(&mut self) -> Option<()> {
        let Ok((broker, answer)) = self.answers.join_next().await? else {
            // Reset everything, since a failed task does not identify its broker.
            *self = Delegation::new(self.job.clone(), Arc::clone(&self.spec));
            return Some(());
        };
        let worker = self.workers.get_mut(&broker)?;
        let pre_aggregate = answer.and_then(|mut answer| {
            worker.is_live = answer.try_get_u8() == Ok(0);
            PreAggregate::decode(&answer).map_err(|error| error.to_string())
        });
        match pre_aggregate {
            Ok(pre_aggregate) => worker.asked.as_mut()?.pre_aggregate = Some(pre_aggregate),
            Err(reason) => {
                logging::debug!(
                    topic = self.spec.name,
                    broker,
                    reason,
                    "a broker does not fold"
                );
                worker.asked = None;
                worker.rests_until = Some(Instant::now() + 5 * PERIOD);
            }
        }
        Some(())
    }

    /// Carries out [`Turn::Add`].
    pub fn add(
        &mut self,
        broker: i32,
        combiner: &mut Combiner,
        now_ms: i64,
    ) -> Result<(), CombineError> {
        if let Some(worker) = self.workers.get_mut(&broker)
            && let Some(Asked {
                start,
                pre_aggregate: Some(pre_aggregate),
                ..
            }) = worker.asked.take()
        {
            let (saves_work, records) = (pre_aggregate.saves_work(), pre_aggregate.records());
            let is_taken = combiner.add_pre_aggregate(&start, pre_aggregate, now_ms)?;
            worker.records += if is_taken { records } else { 0 };
            worker.rests_until = (!is_taken || !saves_work).then(|| Instant::now() + PERIOD);
        }
        Ok(())
    }
}

/// How long a broker may batch records without delaying a result. `None` if the watermarks of these
/// partitions could be advanced meanwhile, which would invalidate the pre-aggregate.
fn hold(
    job: &JobContext,
    spec: &JobSpec,
    combiner: &Combiner,
    partitions: &[i32],
    now_ms: i64,
) -> Option<Hold> {
    let plan = &job.plan;
    let has_panes = !plan.sends_events() && !matches!(plan.window, WindowAssigner::Session(_));
    let own = combiner
        .source_watermarks()
        .filter(|(partition, _)| partitions.contains(partition));
    let watermark = own.map(|(_, state)| state.watermark).min()?;
    let next = (has_panes && watermark > i64::MIN)
        .then(|| plan.window.next_ending_after(watermark + 1))
        .flatten();
    let mut hold_ms = match (next, plan.emission) {
        (None, _) | (_, Emission::OnChange) => RESULT_INTERVAL_MS,
        (_, Emission::Every(interval_ms)) => interval_ms / 2,
        (_, Emission::OnClose) => PERIOD.as_millis() as i64,
    };
    for input in &spec.inputs {
        match input.time {
            TimeSpec::Records => {}
            TimeSpec::Append => hold_ms = hold_ms.min(next?.end().saturating_sub(now_ms)),
            _ => return None,
        }
    }
    (hold_ms > 0).then(|| Hold {
        time: Duration::from_millis(hold_ms.min(job.config.flush_interval_ms).unsigned_abs())
            .min(PERIOD),
        to_watermark: next.map(|window| window.max_timestamp()),
    })
}
